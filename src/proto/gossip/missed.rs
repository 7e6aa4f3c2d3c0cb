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

use std::collections::BTreeMap;
use std::time::Duration;

use super::list::MessageList;
use super::origins::{MAX_GROUPS, OfferedNumber};
use super::{MAX_AGE, MAX_STALL};
use crate::proto::base::address::Addr;
use crate::proto::base::advice;
use crate::proto::base::runs::RunSet;
use crate::proto::base::time::Time;
use crate::proto::machine::commands::ToHost;
use crate::proto::machine::event::Severity;
use crate::proto::machine::turn::PeerTurn;
use crate::proto::message::id::tag;
use crate::proto::message::signal::{Evicted, Offer};
use crate::proto::message::{Breach, Gossip, Tag};

/// Time for other neighbours to offer a message that one has dropped. It is also the least time
/// between two reports about one origin.
const GRACE: Duration = Duration::from_secs(3);
/// Ages travel in whole milliseconds.
const AGE_ROUNDING: Duration = Duration::from_millis(1);
/// Maximum number of origins without a message here whose dropped messages are remembered.
pub(super) const MAX_UNKNOWN_ORIGINS: usize = 256;

/// A neighbour's notice of the messages that it has evicted.
#[derive(Debug)]
struct Notice {
    evicted: Evicted,
    arrived: Time,
}

/// The messages of one origin that some neighbour has dropped.
#[derive(Debug)]
struct Dropped {
    /// Lower numbers were reported already, or published before this peer took part.
    unreported_from: u64,
    /// The highest number that has arrived, and was published before this peer took part.
    last_of_history: u64,
    /// Some neighbour has dropped the messages below this number.
    below: u64,
    /// The lowest number that was offered and needed since the last check.
    lowest_offered: u64,
    /// The needed number of the latest offer within the gap, and its time. The next such offer may
    /// take longer than `GRACE` under load.
    last_offer_in_gap: OfferedNumber,
    /// The number at which the first report began.
    reported_from: Option<u64>,
    /// The last notice of evictions.
    notice: Option<Notice>,
}

impl Dropped {
    fn new(from: u64, below: u64) -> Self {
        Self {
            unreported_from: from,
            last_of_history: 0,
            below,
            lowest_offered: u64::MAX,
            last_offer_in_gap: OfferedNumber { number: u64::MAX, at: Time::default() },
            reported_from: None,
            notice: None,
        }
    }

    /// The lowest evicted number that may have been published at `since` or later.
    fn first_since(&self, since: Time) -> Option<u64> {
        let Notice { evicted, arrived } = self.notice.as_ref()?;
        let recent =
            evicted.groups.iter().filter(|(_, age)| since + (*age).min(MAX_AGE) <= *arrived);
        recent.map(|(first, _)| (*first).max(1)).min()
    }

    /// The lowest number that may still arrive, because it is `requested` or was offered lately.
    /// `u64::MAX` if there is none. The offers since the last call count only once.
    fn take_lowest_expected(&mut self, now: Time, requested: Option<u64>) -> u64 {
        let offered = std::mem::replace(&mut self.lowest_offered, u64::MAX);
        let mut expected = offered.min(requested.unwrap_or(u64::MAX));
        if now < self.last_offer_in_gap.at + MAX_STALL {
            expected = expected.min(self.last_offer_in_gap.number);
        }
        expected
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

/// The messages that this peer may have missed, until they are reported.
#[derive(Debug, Default)]
pub(super) struct MissedMessages {
    /// Numbers of messages that could not be checked, and that are not reported yet.
    unprovable: BTreeMap<(Addr, Unprovable), u64>,
    origins: BTreeMap<Tag, Dropped>,
    /// Number of messages that were reported.
    pub count: u64,
    /// The time since which this peer expects every message.
    since: Option<Time>,
}

impl MissedMessages {
    /// Expects every message that was published less than `ago` before `now`.
    pub(crate) fn expect_since(&mut self, now: Time, ago: Duration) {
        let since = now.saturating_sub(ago.min(MAX_AGE));
        self.since = Some(self.since.map_or(since, |known| known.min(since)));

        // The messages that have counted as history may be younger than that.
        for dropped in self.origins.values_mut() {
            dropped.last_of_history = 0;
        }
    }

    /// The number below which some neighbour has dropped the messages of an origin, or they are
    /// beyond the history.
    pub(crate) fn dropped_below(&self, tag: &Tag) -> u64 {
        self.origins.get(tag).map_or(0, |dropped| dropped.below)
    }

    /// Notes a message that has arrived. If it was published before this peer took part, no lower
    /// number can be missed. A full list drops such old messages while a newcomer is fetching it.
    pub(crate) fn note_arrival(&mut self, now: Time, gossip: &Gossip) {
        let published = now.saturating_sub(Duration::from_millis(gossip.age));
        let is_history = self.since.is_some_and(|since| published + AGE_ROUNDING < since);
        if is_history && let Some(dropped) = self.origins.get_mut(&tag(&gossip.origin, gossip.life))
        {
            let last = gossip.end() - 1;
            dropped.last_of_history = dropped.last_of_history.max(last);
            dropped.unreported_from = dropped.unreported_from.max(last);
        }
    }

    /// Records which messages of one origin a neighbour has dropped, so that `report` can count
    /// those that this peer has missed. They are not missed yet, because another neighbour may
    /// still offer them. The neighbour's [notice](Notice), `evicted`, has their numbers and ages.
    ///
    /// Returns the time at which `report` has to run, or None if the notice is ignored. Returns a
    /// breach if it is too long.
    pub(crate) fn note_evicted(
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

        // The neighbour has dropped all numbers below `held_from`. The next report counts those
        // that this peer never had in `unreported_from..below`. Messages before the first one that
        // it has had may be from before its start, so that range begins there. If it has had none
        // of the dropped ones, the range begins empty. Numbers begin at 1.
        let first_seen = origin.and_then(|origin| origin.seen.first()).unwrap_or(u64::MAX);
        let from = evicted.held_from.min(first_seen).max(1);
        let dropped = self.origins.entry(tag).or_insert(Dropped::new(from, evicted.held_from));

        // A later notice may reach higher numbers than an earlier one, and those too may be from
        // before this peer's start. So the range's start moves up, but only if no report was made
        // (`reported_from`) and the range is empty. Otherwise missed messages could be skipped.
        // `report` moves it back if the ages show that this peer should have got the messages.
        let has_no_gap =
            dropped.reported_from.is_none() && dropped.unreported_from >= dropped.below;
        if has_no_gap {
            dropped.unreported_from = dropped.unreported_from.max(from);
        }
        dropped.below = dropped.below.max(evicted.held_from);
        dropped.notice = Some(Notice { evicted, arrived: now });

        // `origin.offered` has the lowest needed number of the latest offer from any neighbour, and
        // its time. If that number is among the dropped ones, they may still arrive. So `report`
        // leaves out the numbers from there on while that offer is recent.
        if let Some(origin) = origin
            && origin.offered.number < dropped.below
        {
            dropped.last_offer_in_gap = origin.offered;
        }
        Ok(Some(now + GRACE))
    }

    /// Records which messages the sender of an offer has dropped, so that `report` can count those
    /// that this peer has missed. The sender has dropped all below `held_from`, and had yet to send
    /// this peer those from `dropped_from` on. `needed` is the lowest offered number that this peer
    /// lacks.
    ///
    /// Returns the time at which `report` has to run, if this peer lacks messages that the sender
    /// has dropped.
    pub(crate) fn note_offer(
        &mut self,
        now: Time,
        list: &MessageList,
        offer: &Offer,
        needed: Option<u64>,
    ) -> Option<Time> {
        let Offer { tag, held_from, dropped_from, .. } = *offer;
        let seen = list.seen(&tag);
        let known = self.origins.get(&tag);

        // Reports move upwards through the numbers, and `from` is where the next one would go on.
        // For the first gap of an origin, that is the first message that this peer has had or
        // should have been sent.
        let first_seen = seen.first().unwrap_or(u64::MAX);
        let from =
            known.map_or(dropped_from.min(first_seen).max(1), |dropped| dropped.unreported_from);

        // `counted_from` is where the first report began, or would begin. There is a gap if this
        // peer lacks a dropped message from `from` on. There is also one if a message below
        // `counted_from` has arrived late, and some between the two are lacking: no report has
        // counted those.
        let counted_from =
            known.and_then(|dropped| dropped.reported_from).unwrap_or(from).min(held_from);
        let is_lacking =
            lacks_any(seen, first_seen, counted_from) || lacks_any(seen, from, held_from);

        // The gap of an origin without a message here is ignored if too many origins are recorded
        // already, which bounds the memory.
        let has_room = list.by_tag(&tag).is_some() || self.origins.len() < MAX_UNKNOWN_ORIGINS;
        let has_gap = is_lacking && has_room;
        if has_gap {
            let dropped = self.origins.entry(tag).or_insert(Dropped::new(from, held_from));
            dropped.below = dropped.below.max(held_from);
        }

        // The offered messages may still arrive, so the next report ends below them. An offer of
        // messages that another neighbour has dropped holds reports back for longer, because the
        // next such offer may come late under load.
        if let Some(dropped) = self.origins.get_mut(&tag)
            && let Some(needed) = needed
        {
            dropped.lowest_offered = dropped.lowest_offered.min(needed);
            if needed < dropped.below {
                dropped.last_offer_in_gap = OfferedNumber { number: needed, at: now };
            }
        }

        has_gap.then(|| now + GRACE)
    }

    /// Reports to the log and the program how many messages of an origin this peer has missed:
    /// neighbours have dropped them, and they can no longer be expected. Each message is reported
    /// once. `requested` is the lowest number that is announced or on its way.
    ///
    /// Returns the time of the next call, if dropped messages remain that may still arrive.
    pub(crate) fn report(
        &mut self,
        turn: &mut PeerTurn<'_>,
        list: &MessageList,
        tag: Tag,
        requested: Option<u64>,
    ) -> Option<Time> {
        let dropped = self.origins.get_mut(&tag)?;
        let lowest_expected = dropped.take_lowest_expected(turn.now, requested);

        // A report names the publisher's address. That comes from one of its messages, or from a
        // neighbour's notice of dropped ones. Without either, wait for a message that is expected,
        // or else forget the origin.
        let origin = list.origin_of(&tag);
        let noticed = dropped.notice.as_ref().map(|notice| notice.evicted.origin);
        let Some(publisher) = origin.map(|origin| origin.addr).or(noticed) else {
            let expects_any = lowest_expected < u64::MAX;
            if expects_any {
                return Some(turn.now + GRACE);
            }
            self.origins.remove(&tag);
            return None;
        };

        // `first` is the number from which this peer should have every message. It is the lowest
        // one that it has had, or that by the notice was published while it was a member (`since`).
        // It is never below the end of the history.
        let first_noticed = self.since.and_then(|since| dropped.first_since(since));
        let seen = list.seen(&tag);
        let first = first_noticed.into_iter().chain(seen.first()).min();
        let first = first.map(|first| first.max(dropped.last_of_history));

        let mut count = 0;
        let mut has_earlier_gaps = false;
        match (first, dropped.reported_from) {
            // Nothing is reported yet, so the first report begins there.
            (Some(first), None) => dropped.unreported_from = dropped.unreported_from.min(first),
            // A later notice or message may reach further back than the first report began. The
            // numbers in between are counted once none of them can still arrive.
            (Some(first), Some(reported)) if first < reported && reported <= lowest_expected => {
                count = count_lacking(seen, first, reported);
                dropped.reported_from = Some(first);
            }
            (Some(first), Some(reported)) => has_earlier_gaps = first < reported,
            (None, _) => {}
        }

        // Count on from the last report, up to the first number that is not dropped or may still
        // arrive.
        let from = dropped.unreported_from;
        let end = dropped.below.min(lowest_expected).max(from);
        count += count_lacking(seen, from, end);
        dropped.unreported_from = end;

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

        let has_more = end < dropped.below || has_earlier_gaps;
        has_more.then(|| turn.now + GRACE)
    }

    /// Notes a message that cannot be checked. Returns whether it was expected, so that a report is
    /// due.
    pub(crate) fn note_unprovable(
        &mut self,
        published: Time,
        gossip: &Gossip,
        cause: Unprovable,
    ) -> bool {
        let is_expected = self.since.is_some_and(|since| since <= published + AGE_ROUNDING);
        if is_expected {
            *self.unprovable.entry((gossip.origin, cause)).or_default() += gossip.count();
        }
        is_expected
    }

    pub(crate) fn report_unprovable(&mut self, turn: &mut PeerTurn<'_>) {
        for ((origin, cause), count) in std::mem::take(&mut self.unprovable) {
            self.count = self.count.saturating_add(count);
            warn(turn, origin, count, cause.words());
        }
    }

    /// Forgets the origins that have been reported on, and that neither the list nor a neighbour
    /// knows.
    pub(crate) fn forget_old(&mut self, now: Time, list: &MessageList) {
        self.origins.retain(|tag, dropped| {
            let is_noticed =
                dropped.notice.as_ref().is_some_and(|notice| now.since(notice.arrived) < MAX_AGE);
            let is_unreported = dropped.unreported_from < dropped.below;
            list.by_tag(tag).is_some() || is_unreported || is_noticed
        });
    }
}

/// Whether this peer has never had some message with a number in `from..end`.
fn lacks_any(seen: &RunSet, from: u64, end: u64) -> bool {
    from < end && seen.gaps(from, end - from).next().is_some()
}

/// Counts the numbers in `from..end` that this peer has never had.
fn count_lacking(seen: &RunSet, from: u64, end: u64) -> u64 {
    seen.gaps(from, end - from).map(|(first, last)| last - first + 1).sum()
}

/// Reports missed messages to the log and the program.
fn warn(turn: &mut PeerTurn<'_>, origin: Addr, count: u64, reason: &str) {
    let keys = vec![
        ("origin", origin.to_string()),
        ("count", count.to_string()),
        ("reason", reason.to_owned()),
    ];
    turn.note(Severity::Warn, "gossip missed", keys);
    turn.reply(ToHost::Missed(count));
}
