//! Reports to the peers nearby that a slow transfer is moving.
//!
//! A large write or message is forwarded only once it is whole. So a peer that is some links away,
//! or that waits in line at the same sender, sees no progress of its own for many seconds. A
//! [notice](Notice) gives it that sign of progress, and names the [cargo](Cargo) that is moving.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::proto::base::time::Time;
use crate::proto::message::order::{Cargo, MAX_HOPS, MAX_NOTICES, Notice, Ordered};
use crate::proto::peer::context::Context;

/// Least time between two messages with notices.
const SEND_INTERVAL: Duration = Duration::from_millis(250);
/// Least time between two notices of one cargo.
const REPEAT: Duration = Duration::from_secs(1);
/// Maximum number of cargoes that are remembered.
const MAX_REMEMBERED: usize = 256;

/// The last notice of a cargo.
#[derive(Debug)]
struct LastNotice {
    /// The time at which the cargo was known to move.
    at: Time,
    is_passed_on: bool,
}

#[derive(Debug, Default)]
pub(super) struct Notices {
    recent: BTreeMap<Cargo, LastNotice>,
    unsent: Vec<Notice>,
    last_sent: Time,
}

impl Notices {
    pub(crate) fn wake_at(&self) -> Option<Time> {
        (!self.unsent.is_empty()).then(|| self.last_sent + SEND_INTERVAL)
    }

    /// Notes that a cargo is arriving at this peer.
    pub(crate) fn add_own(&mut self, now: Time, cargo: Cargo) {
        self.note(now, cargo, Some(0));
    }

    /// Handles a neighbour's notice. It spreads among the peers that lack the cargo.
    ///
    /// It also passes the direct neighbours of the transfer's receiver. One of them is the sender,
    /// at which other peers wait in line.
    pub(crate) fn received(&mut self, now: Time, Notice { cargo, hops }: Notice, is_lacking: bool) {
        let is_from_receiver = hops == 0;
        let has_hops_left = hops < MAX_HOPS - 1;
        let spreads = (is_lacking || is_from_receiver) && has_hops_left;
        self.note(now, cargo, spreads.then(|| hops + 1));
    }

    /// The last time at which one of these cargoes was known to move.
    pub(crate) fn last_of(&self, is_wanted: impl Fn(&Cargo) -> bool) -> Option<Time> {
        self.recent.iter().filter(|(cargo, _)| is_wanted(cargo)).map(|(_, last)| last.at).max()
    }

    /// Sends the notices, if it is time for that.
    pub(crate) fn send(&mut self, cx: &mut Context) {
        if self.wake_at().is_some_and(|at| at <= cx.now()) {
            self.last_sent = cx.now();
            let links = cx.links();
            cx.turn().send_many(links, Ordered::Moving(std::mem::take(&mut self.unsent)));
        }
    }

    /// Notes that a cargo moves. With `hops` this peer passes the notice on, at most once in
    /// `REPEAT`.
    fn note(&mut self, now: Time, cargo: Cargo, hops: Option<u8>) {
        self.recent.retain(|_, last| now.since(last.at) < REPEAT);

        // An earlier notice that was not passed on must not keep this one from spreading.
        let is_news = match self.recent.get(&cargo) {
            Some(last) => hops.is_some() && !last.is_passed_on,
            None => self.recent.len() < MAX_REMEMBERED,
        };
        if !is_news {
            return;
        }

        self.recent.insert(cargo.clone(), LastNotice { at: now, is_passed_on: hops.is_some() });
        if let Some(hops) = hops
            && self.unsent.len() < MAX_NOTICES
        {
            self.unsent.push(Notice { cargo, hops });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cargo_is_passed_on_once_whatever_was_heard_of_it_before() {
        let (now, cargo) = (Time::from_millis(1_000), Cargo::Message(Default::default(), 1));
        for (hops, is_lacking) in [(MAX_HOPS, true), (MAX_HOPS - 1, true), (1, false)] {
            let mut notices = Notices::default();
            notices.received(now, Notice { cargo: cargo.clone(), hops }, is_lacking);
            assert_eq!((notices.unsent.len(), notices.last_of(|_| true)), (0, Some(now)));
            for at in [now, now + REPEAT / 2] {
                notices.received(at, Notice { cargo: cargo.clone(), hops: 0 }, is_lacking);
                assert_eq!(notices.unsent, [Notice { cargo: cargo.clone(), hops: 1 }]);
            }
        }
    }
}
