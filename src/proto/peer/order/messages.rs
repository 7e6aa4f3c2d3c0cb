//! The waits of messages: for their turn, behind a history that a subscriber does not want, and not for so long that the
//! list drops them.

use std::time::Duration;

use super::new_messages::HistoryEnd;
use super::{
    DeliveryOrder, Due, Item, Kind, LACKS_WRITES, LineId, OriginQueue, REPAIR_AFTER, Sources,
    Waiting, wait_limit,
};
use crate::proto::base::planted::OrderFlaw;
use crate::proto::base::protocol_version::Ability;
use crate::proto::base::sorted::{SortedMap, sort};
use crate::proto::base::time::Time;
use crate::proto::gossip::delivered::{Arrival, Undelivered};
use crate::proto::gossip::list::share_of;
use crate::proto::gossip::plumtree::Plumtree;
use crate::proto::gossip::{MAX_AGE, MAX_STALL};
use crate::proto::machine::Conn;
use crate::proto::machine::delivery::{Audience, Incomplete};
use crate::proto::message::Tag;
use crate::proto::message::order::Ordered;
use crate::proto::peer::context::Context;
use crate::proto::peer::pings::ping;

/// Bytes of arriving messages after which the waiting ones are checked for being dropped soon.
const RISK_CHECK_BYTES: usize = 1 << 20;
/// Maximum number of publishers whose new messages can pass their history at a time.
const MAX_HISTORIES: usize = 4_096;
/// Time that the request for new messages may spend on an empty link. Without it the first of them could count as old.
const REQUEST_DELAY: Duration = Duration::from_secs(1);

impl DeliveryOrder {
    /// Takes a message. Own ones do not wait, and nor do those without a past.
    pub fn add_message(&mut self, cx: &mut Context, from: Sources<'_>, mut arrival: Arrival) {
        let ((tag, number), past) = ((arrival.tag, arrival.gossip.number), arrival.past.take());
        self.unchecked_bytes += share_of(arrival.gossip.payload.len());
        if let Some(link) = arrival.from {
            // All messages of a run that began after this peer's start are owed to it, unless they are too old to be kept.
            let since_start = u64::try_from(arrival.gossip.offset).unwrap_or(u64::MAX);
            let run_age = Duration::from_millis(arrival.gossip.age.saturating_add(since_start));
            let is_later_run = run_age <= arrival.at.since(self.started).min(MAX_AGE);
            self.sequences.arrived(cx, from.gossip, (tag, number), link.conn, is_later_run);
        }
        match past.filter(|_| arrival.from.is_some()) {
            Some(past) => {
                self.add(
                    cx,
                    from,
                    (LineId::Publisher(tag), number),
                    Item::Message(arrival, Audience::All),
                    past,
                );
            }
            None => {
                self.due.push_back(Due::Message(arrival, None, Audience::All));
                self.advance(cx, from, LineId::Publisher(tag));
            }
        }
        if self.unchecked_bytes >= RISK_CHECK_BYTES {
            self.unchecked_bytes = 0;
            self.release_at_risk(cx, from);
        }
    }

    /// The publishers whose messages wait.
    pub fn undelivered(&self, cx: &Context, gossip: &Plumtree) -> SortedMap<Tag, Undelivered> {
        let of_line = |line: &OriginQueue| {
            let (tag, first) =
                line.messages().next().map(|first| (first.tag, first.gossip.number))?;
            let is_gone = self
                .sequences
                .next(&tag)
                .is_some_and(|next| next < first && gossip.is_gone(cx.now(), tag, next));
            // Another neighbour may still send a dropped message. The wait is short, because a sender leaves a
            // stalled peer behind. That peer would lose messages.
            let patience = if is_gone { REPAIR_AFTER } else { MAX_STALL / 2 };
            let makes_progress = cx.now() < line.advanced + wait_limit(cx).min(patience);
            Some((tag, Undelivered { first, makes_progress }))
        };
        self.lines.values().filter_map(of_line).collect()
    }

    /// Delivers the messages that the list will drop soon. Streams read them from there, and need some time for that.
    fn release_at_risk(&mut self, cx: &mut Context, from: Sources<'_>) {
        let list = from.gossip.list();
        let share = |first: &Arrival| list.share_between(&first.tag, first.gossip.number..u64::MAX);
        let firsts =
            self.lines.iter().filter_map(|(id, line)| Some((share(line.messages().next()?), *id)));
        let mut lines: Vec<_> = firsts.collect();
        let mut of_others: usize = lines.iter().map(|(share, _)| share).sum();
        // The longest lines make room first.
        sort(&mut lines);
        for (before, id) in lines.into_iter().rev() {
            of_others -= before;
            while let Some(first) = self.lines.get(&id).and_then(|line| line.messages().next()) {
                if !list.is_at_risk(
                    &first.tag,
                    first.gossip.number,
                    first.position,
                    of_others + share(first),
                ) {
                    of_others += share(first);
                    break;
                }
                self.release_first(cx, from, id);
            }
            self.advance(cx, from, id);
        }
    }

    /// Makes a message due, and flags it if something is missing.
    pub(super) fn release_message(
        &mut self,
        cx: &mut Context,
        from: Sources<'_>,
        (arrival, audience): (Arrival, Audience),
        lacks_writes: bool,
    ) {
        let audience =
            if audience == Audience::All { self.new.audience_of(&arrival) } else { audience };
        let is_owed = self.started <= arrival.published();
        let is_in_turn = match self.sequences.next(&arrival.tag) {
            Some(next) if arrival.gossip.number < next => false,
            Some(next) if arrival.gossip.number == next => true,
            // A history may begin anywhere.
            _ => !is_owed && !self.sequences.has_delivered(&arrival.tag),
        };
        let (mark, reason) =
            match (lacks_writes, is_in_turn || self.flaw == OrderFlaw::IgnoresNumbers) {
                (true, _) => (Some(Incomplete::Writes), LACKS_WRITES),
                (false, true) => (None, ""),
                (false, false) => {
                    let mark = if is_owed { Incomplete::OutOfTurn } else { Incomplete::Old };
                    (Some(mark), "a message of its publisher has not arrived in its turn")
                }
            };
        self.sequences.delivered(cx, from.gossip, &arrival);
        if mark.is_some() {
            self.count_incomplete(cx, Kind::Message, is_owed.then_some(reason));
        }
        let mark = if self.flaw == OrderFlaw::HidesMark { None } else { mark };
        self.due.push_back(Due::Message(arrival, mark, audience));
    }

    /// Handles a neighbour's question where the messages of an origin start.
    pub fn start_asked(&mut self, cx: &mut Context, from: Sources<'_>, tag: Tag, conn: Conn) {
        self.sequences.asked(cx, from.gossip, tag, conn);
    }

    /// Handles the answer.
    pub fn start_received(&mut self, cx: &mut Context, from: Sources<'_>, tag: Tag, number: u64) {
        self.sequences.answered(cx, from.gossip, tag, number);
        self.advance(cx, from, LineId::Publisher(tag));
    }
}

/// The subscribers that want only new messages.
impl DeliveryOrder {
    /// Notes that the subscribers that want only new messages have all begun at this time or later.
    ///
    /// The time in force never moves back, because the neighbours have named the first new messages by it. A stream that
    /// resumes from an earlier time gets all messages in their turn. Nor does it move on while a history is fetched, so
    /// a stream that breaks meanwhile does not have to wait for that.
    pub fn set_new_since(&mut self, cx: &mut Context, time: Time) {
        let is_fetched = |(tag, end): (&Tag, &HistoryEnd)| {
            self.lines.contains_key(&LineId::Publisher(*tag))
                && self.sequences.next(tag).is_none_or(|next| next < end.first_new)
        };
        if self.new.since < Some(time) && !self.new.origins.iter().any(is_fetched) {
            self.new.since = Some(time);
            // It shows the neighbours how long the request has waited in queues. A new link begins with one anyway.
            ping(cx, cx.links());
            self.request_new_first(cx, cx.links());
        }
    }

    /// Lets these neighbours offer new messages without a wait for the old ones.
    pub fn request_new_first(&self, cx: &mut Context, mut links: Vec<Conn>) {
        let Some(since) = self.new.since.filter(|_| self.flaw != OrderFlaw::AwaitsHistory) else {
            return;
        };
        links.retain(|conn| cx.connections.has(*conn, Ability::OffersNewFirst));
        let age = cx.now().since(since) + REQUEST_DELAY;
        cx.turn().send_many(links, Ordered::WantsNew(age));
    }

    /// Handles a neighbour's word that the lower numbers of a publisher are old.
    pub fn first_new_received(
        &mut self,
        cx: &mut Context,
        from: Sources<'_>,
        tag: Tag,
        number: u64,
    ) {
        // A neighbour of an earlier release that got the request late takes some new messages for old ones. The subscribers may have had the first.
        let held = self.new.since.and_then(|since| from.gossip.lowest_after(&tag, since));
        let number = number.min(held.unwrap_or(u64::MAX));
        let origins = &mut self.new.origins;
        if origins.len() >= MAX_HISTORIES {
            origins.retain(|tag, end| {
                self.sequences.next(tag).is_some_and(|next| next < end.first_new)
            });
        }
        if origins.len() < MAX_HISTORIES {
            let end = origins.entry(tag).or_default();
            end.first_new = end.first_new.max(number);
            self.advance(cx, from, LineId::Publisher(tag));
        }
    }

    /// Gives those subscribers the new messages of a publisher that wait only for old ones.
    pub(super) fn deliver_new(&mut self, cx: &Context, from: Sources<'_>, tag: Tag) {
        let (Some(since), Some(end), Some(line)) = (
            self.new.since,
            self.new.origins.get_mut(&tag),
            self.lines.get_mut(&LineId::Publisher(tag)),
        ) else {
            return;
        };
        loop {
            let least = end.first_new.max(end.passed).max(self.sequences.next(&tag).unwrap_or(0));
            let next = from.gossip.skip_unordered(&tag, least);
            let key = line.waiting.range((next, 0)..=(next, u64::MAX)).next().map(|(key, _)| *key);
            let Some(Waiting { item: Item::Message(arrival, audience), past, .. }) =
                key.and_then(|key| line.waiting.get_mut(&key))
            else {
                return;
            };
            if cx.config.store.replicates && !from.replica.store().covers(past) {
                return;
            }
            self.due.push_back(Due::Message(arrival.clone(), None, Audience::Since(since)));
            (*audience, arrival.was_logged, end.passed) = (Audience::Before(since), true, next + 1);
        }
    }
}
