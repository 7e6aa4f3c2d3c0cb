//! The messages that a peer generates itself (`--gossip-count`), as `TIME:IP:NUMBER`.

use std::net::IpAddr;

use bytes::Bytes;

use super::context::Context;
use crate::proto::base::time::Time;
use crate::proto::base::timers::Alarm;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::flow::Flow;
use crate::proto::gossip::plumtree::Plumtree;

/// The generated messages of this peer.
#[derive(Debug, Default)]
pub(super) struct OwnMessages {
    published: u64,
    next: Alarm,
}

impl OwnMessages {
    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.next.next()
    }

    /// Publishes the first of this peer's own messages once it has a link.
    pub(crate) fn link_up(&mut self, cx: &mut Context, gossip: &mut Plumtree, flow: &mut Flow) {
        if self.published == 0 {
            self.wake(cx, gossip, flow);
        }
    }

    /// Publishes the next of the messages that the peer generates itself with `--gossip-count`, as
    /// `TIME:IP:NUMBER`, and schedules the one after it.
    pub(crate) fn wake(&mut self, cx: &mut Context, gossip: &mut Plumtree, flow: &mut Flow) {
        self.next.cancel();
        let count = cx.config.broadcast.gossip_count;
        if cx.own.is_stopping() || self.published >= count {
            return;
        }
        self.published += 1;

        // The text has no port. So the port goes into the microseconds, to tell peers of one host
        // apart.
        let at = moment_of(cx.config.me.port(), cx.wall());
        let ip = match cx.config.me.ip() {
            IpAddr::V4(ip) => ip.to_string(),
            // The brackets are needed, because readers split the message at its colons.
            IpAddr::V6(ip) => format!("[{ip}]"),
        };
        let text = format!("{at}:{ip}:{}", self.published);

        // The text is far below every limit, so it cannot be refused.
        let _ = gossip.publish(&mut cx.turn(), flow, Bytes::from(text), Some(VersionVector::new()));

        if self.published < count {
            self.next.set(cx.now() + cx.config.broadcast.gossip_interval);
        }
    }
}

/// Replaces the microseconds within the millisecond by the last digits of `port`. A generated
/// message contains the time and IP, but no port. So peers on near ports of one host generate no
/// identical texts.
fn moment_of(port: u16, now: Time) -> Time {
    let since = now.micros().saturating_sub(port.into()) % 1_000;
    Time::from_micros(now.micros().saturating_sub(since))
}

#[cfg(test)]
mod tests {

    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_timestamp_is_right_to_a_millisecond_and_differs_between_near_ports() {
        let now = 1_797_884_065_658_635;
        let moments: BTreeSet<u64> =
            (6000..7000).map(|port| moment_of(port, Time::from_micros(now)).micros()).collect();
        assert!(moments.into_iter().eq(now - 999..=now));
    }
}
