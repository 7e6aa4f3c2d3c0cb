//! Finds the messages that this peer has missed, because its neighbours dropped them before it
//! could fetch them.
//!
//! Each offer names the lowest number that its sender still holds. A gap below that number is
//! reported once no other neighbour offers anything from it. The report does not keep a message
//! out, so a neighbour that lies about the messages that it holds suppresses nothing.
//!
//! A peer that was away gets no offers. So each link begins with the messages that either side had
//! no room for, and their ages. A member has missed those that were published since it started, or
//! since its earlier run ended. The same holds for messages that arrive, and that it can never
//! check.

use std::time::Duration;

use super::list::MessageList;
use super::origins::MAX_GROUPS;
use super::{MAX_AGE, MAX_STALL};
use crate::proto::base::address::Addr;
use crate::proto::base::advice;
use crate::proto::base::sorted::SortedMap;
use crate::proto::base::time::Time;
use crate::proto::machine::commands::ToHost;
use crate::proto::machine::event::Severity;
use crate::proto::machine::turn::PeerTurn;
use crate::proto::message::signal::{Evicted, Offer};
use crate::proto::message::{Breach, Tag};

/// Time for other neighbours to offer a message that one has dropped. It is also the least time
/// between two reports about one origin.
const GRACE: Duration = Duration::from_secs(3);
/// Ages travel in whole milliseconds.
const AGE_ERROR: Duration = Duration::from_millis(1);
/// Maximum number of origins without a message here whose dropped messages are remembered.
pub(super) const MAX_UNKNOWN_ORIGINS: usize = 256;

/// The messages of one origin that some neighbour has dropped.
#[derive(Debug)]
struct Dropped {
    /// Lower numbers were reported already, or published before this peer took part.
    from: u64,
    below: u64,
    /// The lowest number that was offered and needed since the last check.
    offered: u64,
    /// The needed number of the latest offer within the gap, and its time. The next such offer may
    /// take longer than `GRACE` under load.
    closing: (u64, Time),
    /// The number at which the first report began.
    reported_from: Option<u64>,
    /// The last notice of evictions, and when it arrived.
    notice: Option<(Evicted, Time)>,
}

impl Dropped {
    fn new(from: u64, below: u64) -> Self {
        Self {
            from,
            below,
            offered: u64::MAX,
            closing: (u64::MAX, Time::default()),
            reported_from: None,
            notice: None,
        }
    }

    /// The lowest evicted number that may have been published at `since` or later.
    fn first_since(&self, since: Time) -> Option<u64> {
        let (evicted, arrived) = self.notice.as_ref()?;
        let recent =
            evicted.groups.iter().filter(|(_, age)| since + (*age).min(MAX_AGE) <= *arrived);
        recent.map(|(first, _)| (*first).max(1)).min()
    }
}

/// Why a message that may be genuine cannot be checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Unprovable {
    Unsigned,
    LostIdentity,
}

impl Unprovable {
    fn words(self) -> &'static str {
        match self {
            Self::Unsigned => advice::UNSIGNED,
            Self::LostIdentity => {
                "their publisher has lost the identity that signed them, and this peer never knew it"
            }
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct MissedMessages {
    /// Numbers of messages that could not be checked, and that are not reported yet.
    unprovable: SortedMap<(Addr, Unprovable), u64>,
    origins: SortedMap<Tag, Dropped>,
    /// Number of messages that were reported.
    pub count: u64,
    /// The time since which this peer expects every message.
    since: Option<Time>,
}

impl MissedMessages {
    /// Expects every message that was published less than `ago` before `now`.
    pub fn expect_since(&mut self, now: Time, ago: Duration) {
        let ago = u64::try_from(ago.min(MAX_AGE).as_micros()).unwrap_or(0);
        let since = Time::from_micros(now.micros().saturating_sub(ago));
        self.since = Some(self.since.map_or(since, |known| known.min(since)));
    }

    /// The number below which some neighbour has dropped the messages of an origin, or they are
    /// beyond the history.
    pub fn dropped_below(&self, tag: &Tag) -> u64 {
        self.origins.get(tag).map_or(0, |dropped| dropped.below)
    }

    /// Notes what a new neighbour has had no room for. Returns the time for `report`.
    pub fn note_evicted(
        &mut self,
        now: Time,
        list: &MessageList,
        tag: Tag,
        evicted: Evicted,
    ) -> Result<Option<Time>, Breach> {
        if evicted.groups.len() > MAX_GROUPS {
            return Err(Breach);
        }
        let origin = list.origin_of(&tag);
        if origin.is_none() && self.origins.len() >= MAX_UNKNOWN_ORIGINS {
            return Ok(None);
        }
        let first = origin.and_then(|origin| origin.seen.first()).unwrap_or(u64::MAX);
        let from = evicted.held_from.min(first).max(1);
        let dropped = self.origins.entry(tag).or_insert(Dropped::new(from, evicted.held_from));
        // The messages between two notices are no gap by themselves. Their times show which ones
        // were expected.
        if dropped.reported_from.is_none() && dropped.from >= dropped.below {
            dropped.from = dropped.from.max(from);
        }
        dropped.below = dropped.below.max(evicted.held_from);
        dropped.notice = Some((evicted, now));
        if let Some(origin) = origin.filter(|origin| origin.offered.number < dropped.below) {
            dropped.closing = (origin.offered.number, origin.offered.at);
        }
        Ok(Some(now + GRACE))
    }

    /// Notes what the sender of an offer has dropped. `needed` is the lowest offered number that
    /// this peer lacks. Returns the time for `report` if messages are missing that the sender has
    /// dropped.
    pub fn note_offer(
        &mut self,
        now: Time,
        list: &MessageList,
        &Offer { tag, held_from, dropped_from, .. }: &Offer,
        needed: Option<u64>,
    ) -> Option<Time> {
        let origin = list.origin_of(&tag);
        let first = origin.and_then(|origin| origin.seen.first()).unwrap_or(u64::MAX);
        let from = self.origins.get(&tag).map_or(dropped_from.min(first).max(1), |gap| gap.from);
        // Earlier messages may have arrived since the first gap was noted. The gaps between them
        // count too.
        let counted_from =
            self.origins.get(&tag).and_then(|gap| gap.reported_from).unwrap_or(from).min(held_from);
        let has_earlier_gap = first < counted_from
            && origin.is_some_and(|origin| {
                origin.seen.gaps(first, counted_from - first).next().is_some()
            });
        let has_gap = has_earlier_gap
            || from < held_from
                && match origin {
                    Some(origin) => origin.seen.gaps(from, held_from - from).next().is_some(),
                    None => self.origins.len() < MAX_UNKNOWN_ORIGINS,
                };
        if has_gap {
            let dropped = self.origins.entry(tag).or_insert(Dropped::new(from, held_from));
            dropped.below = dropped.below.max(held_from);
        }
        if let (Some(dropped), Some(needed)) = (self.origins.get_mut(&tag), needed) {
            dropped.offered = dropped.offered.min(needed);
            if needed < dropped.below {
                dropped.closing = (needed, now);
            }
        }
        has_gap.then(|| now + GRACE)
    }

    /// Reports the dropped messages of an origin that can no longer be expected. `requested` is its
    /// lowest number that is announced or on its way. Returns the time of the next report, if one
    /// is due.
    pub fn report(
        &mut self,
        turn: &mut PeerTurn<'_>,
        list: &MessageList,
        tag: Tag,
        requested: Option<u64>,
    ) -> Option<Time> {
        let dropped = self.origins.get_mut(&tag)?;
        let offered = std::mem::replace(&mut dropped.offered, u64::MAX);
        let closing = (turn.now < dropped.closing.1 + MAX_STALL).then_some(dropped.closing.0);
        let expected = requested.into_iter().chain(closing).fold(offered, u64::min);
        let origin = list.origin_of(&tag);
        let noticed = dropped.notice.as_ref().map(|(evicted, _)| evicted.origin);
        let Some(publisher) = origin.map(|origin| origin.addr).or(noticed) else {
            if expected == u64::MAX {
                self.origins.remove(&tag);
            }
            return (expected < u64::MAX).then(|| turn.now + GRACE);
        };
        let count_gaps = |from: u64, end: u64| match origin {
            Some(origin) => {
                origin.seen.gaps(from, end - from).map(|(first, last)| last - first + 1).sum()
            }
            None => end - from,
        };
        let noticed_first = self.since.and_then(|since| dropped.first_since(since));
        let first =
            noticed_first.into_iter().chain(origin.and_then(|origin| origin.seen.first())).min();
        let (mut count, mut has_earlier_gaps) = (0, false);
        match (first, dropped.reported_from) {
            (Some(first), None) => dropped.from = dropped.from.min(first),
            // A later notice or message may reach further back than the first report.
            (Some(first), Some(reported)) if first < reported && reported <= expected => {
                count = count_gaps(first, reported);
                dropped.reported_from = Some(first);
            }
            (Some(first), Some(reported)) => has_earlier_gaps = first < reported,
            (None, _) => {}
        }
        let end = dropped.below.min(expected).max(dropped.from);
        count += count_gaps(dropped.from, end);
        let from = std::mem::replace(&mut dropped.from, end);
        if count > 0 {
            dropped.reported_from.get_or_insert(from);
            self.count = self.count.saturating_add(count);
            warn(
                turn,
                publisher,
                count,
                "its neighbours dropped them before this peer could fetch them, or they are beyond the history",
            );
        }
        (end < dropped.below || has_earlier_gaps).then(|| turn.now + GRACE)
    }

    /// Notes a message that cannot be checked. Returns whether it was expected, so that a report is
    /// due.
    pub fn note_unprovable(&mut self, published: Time, origin: Addr, cause: Unprovable) -> bool {
        let is_expected = self.since.is_some_and(|since| since <= published + AGE_ERROR);
        if is_expected {
            *self.unprovable.entry((origin, cause)).or_default() += 1;
        }
        is_expected
    }

    pub fn report_unprovable(&mut self, turn: &mut PeerTurn<'_>) {
        for ((origin, cause), count) in std::mem::take(&mut self.unprovable) {
            self.count = self.count.saturating_add(count);
            warn(turn, origin, count, cause.words());
        }
    }

    /// Forgets the origins that have been reported on, and that neither the list nor a neighbour
    /// knows.
    pub fn forget_old(&mut self, now: Time, list: &MessageList) {
        self.origins.retain(|tag, gap| {
            let is_noticed = gap.notice.as_ref().is_some_and(|(_, at)| now.since(*at) < MAX_AGE);
            list.by_tag(tag).is_some() || gap.from < gap.below || is_noticed
        });
    }
}

/// Tells the log and the program that messages were missed.
fn warn(turn: &mut PeerTurn<'_>, origin: Addr, count: u64, reason: &str) {
    let keys = vec![
        ("origin", origin.to_string()),
        ("count", count.to_string()),
        ("reason", reason.to_owned()),
    ];
    turn.note(Severity::Warn, "gossip missed", keys);
    turn.reply(ToHost::Missed(count));
}
