//! Finds the messages that this peer has missed, because its neighbours dropped them before it could
//! fetch them.
//!
//! Each offer names the lowest number that its sender still holds. A gap below that number is reported
//! once no other neighbour offers anything from it. The report does not keep a message out, so a
//! neighbour that lies about its floor suppresses nothing.

use std::time::Duration;

use super::list::MessageList;
use crate::proto::base::sorted::SortedMap;
use crate::proto::base::time::Time;
use crate::proto::machine::commands::ToHost;
use crate::proto::machine::event::Severity;
use crate::proto::machine::turn::PeerTurn;
use crate::proto::message::Tag;
use crate::proto::message::signal::Offer;

/// Time for other neighbours to offer a message that one has dropped. It is also the least time between
/// two reports about one origin.
const GRACE: Duration = Duration::from_secs(3);
/// Maximum number of origins without a message here whose dropped messages are remembered.
const MAX_UNKNOWN_ORIGINS: usize = 256;

/// The messages of one origin that some neighbour has dropped.
#[derive(Clone, Copy, Debug)]
struct Dropped {
    /// Lower numbers were reported already, or published before this peer took part.
    from: u64,
    below: u64,
    /// The lowest number that was offered and needed since the last check.
    offered: u64,
}

#[derive(Debug, Default)]
pub(super) struct MissedMessages {
    origins: SortedMap<Tag, Dropped>,
    /// Number of messages that were reported.
    pub count: u64,
}

impl MissedMessages {
    /// Notes what the sender of an offer has dropped. `needed` is the lowest offered number that this
    /// peer lacks. Returns the time for `report` if messages are missing below the sender's floor.
    pub fn note_floor(
        &mut self,
        now: Time,
        list: &MessageList,
        &Offer { tag, floor, dropped_from, .. }: &Offer,
        needed: Option<u64>,
    ) -> Option<Time> {
        let origin = list.by_tag(&tag).and_then(|index| list.origin(index));
        let first = origin.and_then(|origin| origin.seen.first()).unwrap_or(u64::MAX);
        let from = self.origins.get(&tag).map_or(dropped_from.min(first).max(1), |it| it.from);
        let has_gap = from < floor
            && match origin {
                Some(origin) => origin.seen.gaps(from, floor - from).next().is_some(),
                None => self.origins.len() < MAX_UNKNOWN_ORIGINS,
            };
        if has_gap {
            let new = Dropped { from, below: floor, offered: u64::MAX };
            let dropped = self.origins.entry(tag).or_insert(new);
            dropped.below = dropped.below.max(floor);
        }
        if let (Some(dropped), Some(needed)) = (self.origins.get_mut(&tag), needed) {
            dropped.offered = dropped.offered.min(needed);
        }
        has_gap.then(|| now + GRACE)
    }

    /// Reports the dropped messages of an origin that can no longer be expected. `requested` is its
    /// lowest number that is announced or on its way. Returns the time of the next report, if one is due.
    pub fn report(
        &mut self,
        turn: &mut PeerTurn<'_>,
        list: &MessageList,
        tag: Tag,
        requested: Option<u64>,
    ) -> Option<Time> {
        let dropped = self.origins.get_mut(&tag)?;
        let offered = std::mem::replace(&mut dropped.offered, u64::MAX);
        let expected = offered.min(requested.unwrap_or(u64::MAX));
        let Some(origin) = list.by_tag(&tag).and_then(|index| list.origin(index)) else {
            if expected == u64::MAX {
                self.origins.remove(&tag);
            }
            return (expected < u64::MAX).then(|| turn.now + GRACE);
        };
        let end = dropped.below.min(expected).max(dropped.from);
        let gaps = origin.seen.gaps(dropped.from, end - dropped.from);
        let count: u64 = gaps.map(|(first, last)| last - first + 1).sum();
        dropped.from = end;
        if count > 0 {
            self.count = self.count.saturating_add(count);
            let reason = "its neighbours dropped them before this peer could fetch them";
            let keys = vec![
                ("origin", origin.addr.to_string()),
                ("count", count.to_string()),
                ("reason", reason.to_owned()),
            ];
            turn.note(Severity::Warn, "gossip missed", keys);
            turn.reply(ToHost::Missed(count));
        }
        (end < dropped.below).then(|| turn.now + GRACE)
    }

    /// Forgets the origins that have been reported on, and that the list no longer knows.
    pub fn forget_old(&mut self, list: &MessageList) {
        self.origins.retain(|tag, it| list.by_tag(tag).is_some() || it.from < it.below);
    }
}
