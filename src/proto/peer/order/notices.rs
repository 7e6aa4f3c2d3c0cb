//! Tells the peers nearby that a slow transfer is moving.
//!
//! A large write or message is forwarded only once it is whole. So a peer that is some links away, or that waits in
//! line at the same sender, sees no progress of its own for many seconds.

use std::time::Duration;

use crate::proto::base::protocol_version::Ability;
use crate::proto::base::sorted::SortedMap;
use crate::proto::base::time::Time;
use crate::proto::message::order::{Cargo, MAX_HOPS, MAX_NOTICES, Notice, Ordered};
use crate::proto::peer::context::Context;

/// Least time between two messages with notices.
const SEND_INTERVAL: Duration = Duration::from_millis(250);
/// Least time between two notices of one cargo.
const REPEAT: Duration = Duration::from_secs(1);
/// Maximum number of cargoes that are remembered.
const MAX_HEARD: usize = 256;

/// The last notice of a cargo.
#[derive(Debug)]
struct Heard {
    /// The time at which the cargo was known to move.
    at: Time,
    is_passed_on: bool,
}

#[derive(Debug, Default)]
pub(super) struct Notices {
    heard: SortedMap<Cargo, Heard>,
    unsent: Vec<Notice>,
    last_sent: Time,
}

impl Notices {
    pub fn wake_at(&self) -> Option<Time> {
        (!self.unsent.is_empty()).then(|| self.last_sent + SEND_INTERVAL)
    }

    /// Notes that a cargo is arriving at this peer.
    pub fn add_own(&mut self, now: Time, cargo: Cargo) {
        self.hear(now, cargo, Some(0));
    }

    /// Handles a neighbour's notice. It spreads among the peers that lack the cargo, and past the sender of the transfer.
    pub fn received(&mut self, now: Time, Notice { cargo, hops }: Notice, is_lacking: bool) {
        let spreads = (is_lacking || hops == 0) && hops < MAX_HOPS - 1;
        self.hear(now, cargo, spreads.then(|| hops + 1));
    }

    /// The last time at which one of these cargoes was known to move.
    pub fn last_of(&self, is_wanted: impl Fn(&Cargo) -> bool) -> Option<Time> {
        self.heard.iter().filter(|(cargo, _)| is_wanted(cargo)).map(|(_, heard)| heard.at).max()
    }

    /// Sends the notices, if it is time for that.
    pub fn send(&mut self, cx: &mut Context) {
        if self.wake_at().is_some_and(|at| at <= cx.now()) {
            self.last_sent = cx.now();
            let mut links = cx.links();
            links.retain(|conn| cx.connections.has(*conn, Ability::KeepsOrder));
            cx.turn().send_many(links, Ordered::Moving(std::mem::take(&mut self.unsent)));
        }
    }

    /// Notes that a cargo moves. With `hops` this peer passes the notice on, at most once in `REPEAT`.
    fn hear(&mut self, now: Time, cargo: Cargo, hops: Option<u8>) {
        self.heard.retain(|_, heard| now.since(heard.at) < REPEAT);
        let is_news = match self.heard.get(&cargo) {
            Some(heard) => hops.is_some() && !heard.is_passed_on,
            None => self.heard.len() < MAX_HEARD,
        };
        if !is_news {
            return;
        }
        self.heard.insert(cargo.clone(), Heard { at: now, is_passed_on: hops.is_some() });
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
