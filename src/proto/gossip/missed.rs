//! Finds the messages that this peer has missed, because its neighbours dropped them before it could
//! fetch them.
//!
//! Each offer names the lowest number that its sender still holds. A gap below that number is reported
//! once no other neighbour offers anything from it. The report does not keep a message out, so a
//! neighbour that lies about its floor suppresses nothing.

use std::time::Duration;

use super::plumtree::{Plumtree, PlumtreeTimer};
use crate::proto::event::Severity;
use crate::proto::message::Tag;
use crate::proto::message::signal::Offer;
use crate::proto::time::Time;
use crate::proto::turn::PeerTurn;

/// Time for other neighbours to offer a message that one has dropped. It is also the least time between
/// two reports about one origin.
const GRACE: Duration = Duration::from_secs(3);
/// Maximum number of origins without a message here whose dropped messages are remembered.
const MAX_UNKNOWN_ORIGINS: usize = 256;

/// The messages of one origin that some neighbour has dropped.
#[derive(Clone, Copy, Debug)]
pub(super) struct Dropped {
    /// Lower numbers were reported already, or published before this peer took part.
    from: u64,
    below: u64,
    /// The lowest number that was offered and needed since the last check.
    offered: u64,
}

impl Plumtree {
    /// Number of messages that this peer has missed since its start.
    pub fn missed(&self) -> u64 {
        self.missed
    }

    /// Notes what the sender of an offer has dropped. `needed` is the lowest offered number that this
    /// peer lacks.
    pub(super) fn note_floor(&mut self, now: Time, offer: &Offer, needed: Option<u64>) {
        let Offer { tag, floor, dropped_from, .. } = *offer;
        let origin = self.list.by_tag(&tag).and_then(|index| self.list.origin(index));
        let first = origin.and_then(|origin| origin.seen.first()).unwrap_or(u64::MAX);
        let from = self.dropped.get(&tag).map_or(dropped_from.min(first).max(1), |it| it.from);
        let has_gap = from < floor
            && match origin {
                Some(origin) => origin.seen.gaps(from, floor - from).next().is_some(),
                None => self.dropped.len() < MAX_UNKNOWN_ORIGINS,
            };
        if has_gap {
            let new = Dropped { from, below: floor, offered: u64::MAX };
            let dropped = self.dropped.entry(tag).or_insert(new);
            dropped.below = dropped.below.max(floor);
            self.timers.set_if_unset(PlumtreeTimer::Missed(tag), now + GRACE);
        }
        if let (Some(dropped), Some(needed)) = (self.dropped.get_mut(&tag), needed) {
            dropped.offered = dropped.offered.min(needed);
        }
    }

    /// Reports the dropped messages of an origin that can no longer be expected.
    pub(super) fn report_missed(&mut self, turn: &mut PeerTurn<'_>, tag: Tag) {
        let requested = self.missing.range((tag, 0)..=(tag, u64::MAX)).next();
        let requested = requested.map_or(u64::MAX, |((_, number), _)| *number);
        let origin = self.list.by_tag(&tag).and_then(|index| self.list.origin(index));
        let Some(dropped) = self.dropped.get_mut(&tag) else { return };
        let expected = std::mem::replace(&mut dropped.offered, u64::MAX).min(requested);
        if expected < dropped.below || origin.is_none() && expected < u64::MAX {
            self.timers.set(PlumtreeTimer::Missed(tag), turn.now + GRACE);
        }
        let Some(origin) = origin else { return };
        let end = dropped.below.min(expected).max(dropped.from);
        let gaps = origin.seen.gaps(dropped.from, end - dropped.from);
        let count: u64 = gaps.map(|(first, last)| last - first + 1).sum();
        dropped.from = end;
        if count > 0 {
            self.missed = self.missed.saturating_add(count);
            let advice = "this peer fetches messages more slowly than they are published";
            let keys = vec![
                ("origin", origin.addr.to_string()),
                ("count", count.to_string()),
                ("advice", advice.to_owned()),
            ];
            turn.note(Severity::Warn, "gossip missed", keys);
        }
    }

    /// Forgets the dropped messages of origins that the list does not know.
    pub(super) fn forget_dropped(&mut self) {
        let (list, timers) = (&self.list, &self.timers);
        self.dropped.retain(|tag, _| {
            list.by_tag(tag).is_some() || timers.is_set(&PlumtreeTimer::Missed(*tag))
        });
    }
}
