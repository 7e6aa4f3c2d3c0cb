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

#[derive(Debug, Default)]
pub(super) struct Notices {
    /// When each cargo was last known to move.
    heard: SortedMap<Cargo, Time>,
    unsent: Vec<Notice>,
    last_sent: Time,
}

impl Notices {
    pub fn wake_at(&self) -> Option<Time> {
        (!self.unsent.is_empty()).then(|| self.last_sent + SEND_INTERVAL)
    }

    /// Notes that a cargo is arriving at this peer.
    pub fn add_own(&mut self, now: Time, cargo: Cargo) {
        if self.remember(now, &cargo) {
            self.pass_on(Notice { cargo, hops: 0 });
        }
    }

    /// Handles a neighbour's notice. It spreads among the peers that lack the cargo, and past the sender of the transfer.
    pub fn received(&mut self, now: Time, Notice { cargo, hops }: Notice, is_lacking: bool) {
        if self.remember(now, &cargo) && (is_lacking || hops == 0) && hops < MAX_HOPS - 1 {
            self.pass_on(Notice { cargo, hops: hops + 1 });
        }
    }

    /// The last time at which one of these cargoes was known to move.
    pub fn last_of(&self, is_wanted: impl Fn(&Cargo) -> bool) -> Option<Time> {
        self.heard.iter().filter(|(cargo, _)| is_wanted(cargo)).map(|(_, at)| *at).max()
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

    /// Returns whether this is news.
    fn remember(&mut self, now: Time, cargo: &Cargo) -> bool {
        self.heard.retain(|_, at| now.since(*at) < REPEAT);
        let is_news = self.heard.len() < MAX_HEARD && !self.heard.contains_key(cargo);
        if is_news {
            self.heard.insert(cargo.clone(), now);
        }
        is_news
    }

    fn pass_on(&mut self, notice: Notice) {
        if self.unsent.len() < MAX_NOTICES {
            self.unsent.push(notice);
        }
    }
}
