//! The waits of messages: for their turn, behind a history that a subscriber does not want, and not for so long that the
//! list drops them.

use std::time::Duration;

use super::{
    DeliveryOrder, Due, Item, Kind, LACKS_WRITES, LineId, NewMessages, REPAIR_AFTER, Sources,
    Waiting,
};
use crate::proto::base::planted::OrderFlaw;
use crate::proto::base::protocol_version::VERSION_14;
use crate::proto::base::time::Time;
use crate::proto::gossip::MAX_AGE;
use crate::proto::gossip::delivered::Arrival;
use crate::proto::gossip::list::share_of;
use crate::proto::machine::Conn;
use crate::proto::machine::delivery::{Audience, Incomplete};
use crate::proto::message::Tag;
use crate::proto::message::order::Ordered;
use crate::proto::peer::context::Context;

/// Bytes of arriving messages after which the waiting ones are checked for being dropped soon.
const RISK_CHECK_BYTES: usize = 1 << 20;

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

    /// Delivers the messages that the list will drop soon. Streams read them from there, and need some time for that.
    fn release_at_risk(&mut self, cx: &mut Context, from: Sources<'_>) {
        let (list, mut ends) = (from.gossip.list(), Vec::new());
        let all = self.lines.values().flat_map(|line| line.messages());
        let last_position =
            all.map(|message| message.position).min().and_then(|first| list.last_at_risk(first));
        for (id, line) in &self.lines {
            let Some(first) = line.messages().next() else { continue };
            let oldest = line.messages().filter(|message| Some(message.position) <= last_position);
            let last = oldest.map(|message| message.gossip.number).max();
            ends.extend(
                last.max(list.last_at_risk_of(&first.tag, first.gossip.number))
                    .map(|last| (*id, last)),
            );
        }
        for (id, last) in ends {
            while self
                .lines
                .get(&id)
                .and_then(|line| line.messages().next())
                .is_some_and(|first| first.gossip.number <= last)
            {
                self.release_first(cx, from, id);
            }
            self.advance(cx, from, id);
        }
    }

    /// Makes a message due, and marks it if something is missing.
    pub(super) fn release_message(
        &mut self,
        cx: &mut Context,
        from: Sources<'_>,
        (arrival, audience): (Arrival, Audience),
        lacks_writes: bool,
    ) {
        let is_owed = self.started <= arrival.published();
        let is_in_turn = match self.sequences.next(&arrival.tag) {
            Some(next) if arrival.gossip.number < next => false,
            next => next == Some(arrival.gossip.number) || !is_owed,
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
        self.sequences.start(cx, from.gossip, tag, number);
        self.advance(cx, from, LineId::Publisher(tag));
    }
}

/// The subscribers that want only new messages.
impl DeliveryOrder {
    /// Notes that these subscribers have all begun at this time or later.
    pub fn set_new_since(&mut self, time: Time) {
        self.new_since = Some(time);
    }

    /// Asks the neighbours for the first new message of each publisher whose new messages may wait behind old ones.
    pub(super) fn ask_for_new(&mut self, cx: &mut Context) {
        let Some(since) = self.new_since.filter(|_| self.flaw != OrderFlaw::AwaitsHistory) else {
            return;
        };
        for line in self.lines.values_mut() {
            let Some(newest) =
                line.messages().next_back().filter(|newest| since <= newest.published())
            else {
                continue;
            };
            let (tag, sender) = (newest.tag, newest.from.map(|link| link.conn));
            // By the origin's clock. The age of a message may be too low, and that only adds messages.
            let later_by =
                i64::try_from(newest.published().since(since).as_millis()).unwrap_or(i64::MAX);
            let offset = newest.gossip.offset.saturating_sub(later_by).saturating_sub(1);
            let mut links = match &line.new {
                _ if self.sequences.has_reached(&tag, since) => continue,
                None => Vec::from_iter(sender),
                Some(new) if !new.has_begun && cx.now().since(new.asked) >= REPAIR_AFTER => {
                    cx.links()
                }
                Some(_) => continue,
            };
            let new = line.new.get_or_insert(NewMessages {
                since,
                offset,
                next: None,
                has_begun: false,
                asked: cx.now(),
            });
            new.asked = cx.now();
            links.retain(|conn| {
                cx.connections.is_link(*conn) && cx.connections.speaks(*conn, VERSION_14)
            });
            cx.turn().send_many(links, Ordered::AskNew(tag, new.offset));
        }
    }

    /// Handles the answer.
    pub fn first_new_received(
        &mut self,
        cx: &mut Context,
        from: Sources<'_>,
        tag: Tag,
        offset: i64,
        number: u64,
    ) {
        let new = self.lines.get_mut(&LineId::Publisher(tag)).and_then(|line| line.new.as_mut());
        if let Some(new) = new.filter(|new| new.offset == offset) {
            new.next = new.next.max(Some(number));
            self.advance(cx, from, LineId::Publisher(tag));
        }
    }

    /// Gives those subscribers the new messages of a publisher that wait only for old ones.
    pub(super) fn deliver_new(&mut self, cx: &Context, from: Sources<'_>, tag: Tag) {
        let Some(line) = self.lines.get_mut(&LineId::Publisher(tag)) else { return };
        let Some(NewMessages { since, next: Some(next), has_begun, .. }) = &mut line.new else {
            return;
        };
        loop {
            *next =
                from.gossip.skip_unordered(&tag, self.sequences.next(&tag).unwrap_or(0).max(*next));
            let key =
                line.waiting.range((*next, 0)..=(*next, u64::MAX)).next().map(|(key, _)| *key);
            let Some(Waiting { item: Item::Message(arrival, audience), past, .. }) =
                key.and_then(|key| line.waiting.get_mut(&key))
            else {
                return;
            };
            if cx.config.store.replicates && !from.replica.store().covers(past) {
                return;
            }
            self.due.push_back(Due::Message(arrival.clone(), None, Audience::Since(*since)));
            (*audience, arrival.was_logged) = (Audience::Before(*since), true);
            (*next, *has_begun) = (*next + 1, true);
        }
    }
}
