//! How long a starting replica holds all requests of clients, because others may have newer writes.
//!
//! Mostly a time limit ends that wait, because the store has to stay available in a partition. The
//! `rule` then still holds the requests whose answers would report a key as absent.

use super::questions::ANSWER_TIMEOUT;
use crate::proto::base::time::Time;
use crate::proto::peer::context::Context;
use crate::proto::peer::event::PeerEvent;

/// What a starting replica does with the requests of clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Service {
    Wait,
    /// They are served while the seeds are unreachable, and wait again after the registration.
    ServedForNow,
    Served,
}

#[derive(Debug)]
pub(super) struct Clients {
    service: Service,
    /// The start, or the registration. Time limits count from here.
    pub since: Time,
}

impl Clients {
    pub(crate) fn new(now: Time) -> Self {
        Self { service: Service::Wait, since: now }
    }

    /// Notes that the seeds have accepted this peer. Returns whether its clients have to wait
    /// again.
    pub(crate) fn registered(&mut self, now: Time) -> bool {
        if self.service == Service::Served {
            return false;
        }
        *self = Self::new(now);
        true
    }

    /// The time by which the members that run have reported. Each report needs a handshake first.
    pub(crate) fn answers_due(&self, cx: &Context) -> Time {
        let farthest = cx.neighbours.keys().map(|peer| cx.limits.allowance(peer)).max();
        self.since + ANSWER_TIMEOUT + 2 * farthest.unwrap_or_else(|| cx.limits.least_allowance())
    }

    pub(crate) fn wait(&self) -> bool {
        self.service == Service::Wait
    }

    /// Ends the wait.
    pub(crate) fn serve(&mut self, cx: &mut Context) {
        // Before its registration this peer could not learn which members have data. So clients
        // that are served now wait again after it.
        self.service = if cx.own.is_registered() { Service::Served } else { Service::ServedForNow };
        cx.report(PeerEvent::StoreWaitEnded);
    }
}
