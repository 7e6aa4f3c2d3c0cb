//! The waits of messages. A message waits for the earlier ones of its publisher, but not for so
//! long that the message list drops it. A subscriber that wants only new messages does not wait for
//! the history.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{
    DeliveryOrder, DeliveryQueue, Due, Item, Kind, LACKS_WRITES, PlaceInQueue, QueueId,
    REPAIR_AFTER, Sources, Waiting, wait_limit,
};
use crate::proto::base::planted::OrderFlaw;
use crate::proto::base::time::Time;
use crate::proto::flow::Flow;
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
/// Time that the request for new messages may spend on an empty link. Without it the first of them
/// could count as old.
const REQUEST_DELAY: Duration = Duration::from_secs(1);
const OUT_OF_TURN: &str = "a message of its publisher has not arrived in its turn";

impl DeliveryOrder {
    /// Takes a message that has just entered the message list. It is delivered once this peer has
    /// its publisher's earlier messages and its [past](Ordered). Own messages do not wait, and nor
    /// do unordered ones, whose past is None.
    pub(crate) fn add_message(
        &mut self,
        cx: &mut Context,
        sources: Sources<'_>,
        mut arrival: Arrival,
    ) {
        let tag = arrival.tag;
        let past = arrival.past.take();
        self.unchecked_bytes += share_of(arrival.gossip.weight());

        // The message may show at which number this peer's deliveries of its publisher start.
        let is_later_run = self.is_of_later_run(&arrival);
        self.sequences.arrived(cx, sources.gossip, &arrival, is_later_run);

        let is_own = arrival.from.is_none();
        let id = QueueId::Publisher(tag);
        match past {
            Some(past) if !is_own => {
                let item = Item::Message(arrival, Audience::All);
                self.add(cx, sources, id, Waiting { item, past, since: cx.now() });
            }
            _ => {
                self.due.push_back(Due::Message {
                    arrival,
                    incomplete: None,
                    audience: Audience::All,
                });
                // Later messages may have waited for this number.
                self.advance(cx, sources, id);
            }
        }

        // Arriving messages push older ones out of the list, and those may still be waiting here.
        // That is checked only after many bytes.
        if self.unchecked_bytes >= RISK_CHECK_BYTES {
            self.unchecked_bytes = 0;
            self.release_at_risk(cx, sources);
        }
    }

    /// Whether a message's publisher has started after this peer, and so recently that none of its
    /// messages is too old to be kept. All messages of that run are then owed to this peer.
    fn is_of_later_run(&self, arrival: &Arrival) -> bool {
        let since_start = u64::try_from(arrival.gossip.offset).unwrap_or(u64::MAX);
        let run_age = Duration::from_millis(arrival.gossip.age.saturating_add(since_start));
        run_age <= arrival.at.since(self.started).min(MAX_AGE)
    }

    /// The publishers whose messages wait. The senders are slowed down for those that make
    /// progress.
    pub(crate) fn undelivered(
        &self,
        cx: &Context,
        gossip: &Plumtree,
        flow: &Flow,
    ) -> BTreeMap<Tag, Undelivered> {
        let firsts = self.queues.values().filter_map(|queue| {
            let message = queue.messages().next()?;
            let makes_progress = self.is_advancing(cx, gossip, flow, queue, message);
            Some((message.tag, Undelivered { first: message.gossip.number, makes_progress }))
        });
        firsts.collect()
    }

    /// Whether a queue of messages has advanced lately, and can go on doing so. `first` is its
    /// first message.
    fn is_advancing(
        &self,
        cx: &Context,
        gossip: &Plumtree,
        flow: &Flow,
        queue: &DeliveryQueue,
        first: &Arrival,
    ) -> bool {
        let is_awaited_message_gone = self.sequences.next(&first.tag).is_some_and(|next| {
            next < first.gossip.number && gossip.is_gone(cx.now(), flow, first.tag, next)
        });

        // A replica that is not synced may need its whole snapshot before it delivers anything.
        // And a peer that has been left behind will not close its next gap either.
        if cx.is_starting || (is_awaited_message_gone && queue.has_lost) {
            return false;
        }

        // Another neighbour may still send a dropped message. The wait is short, because a sender
        // leaves a stalled peer behind. That peer would lose messages.
        let patience = if is_awaited_message_gone { REPAIR_AFTER } else { MAX_STALL / 2 };
        cx.now() < queue.advanced + wait_limit(cx).min(patience)
    }

    /// Delivers waiting messages early, complete or not, if the message list will drop them soon.
    ///
    /// Only that list shows which numbers belong to unordered messages. Once it has dropped one,
    /// that number looks like a gap, and each such gap would cost a whole wait.
    fn release_at_risk(&mut self, cx: &mut Context, sources: Sources<'_>) {
        // Each publisher's messages wait in one queue. The list has to keep the first waiting
        // message and all later ones of that publisher, so their bytes are the queue's share.
        let list = sources.gossip.list();
        let share_from =
            |first: &Arrival| list.share_between(&first.tag, first.gossip.number..u64::MAX);
        let shares = self
            .queues
            .iter()
            .filter_map(|(id, queue)| Some((share_from(queue.messages().next()?), *id)));
        let mut shares: Vec<_> = shares.collect();
        let mut share_of_others: usize = shares.iter().map(|(share, _)| share).sum();

        // The queues with the largest shares give up messages first, until their first one is safe.
        shares.sort();
        for (share_before, id) in shares.into_iter().rev() {
            share_of_others -= share_before;

            while let Some(first) = self.queues.get(&id).and_then(|queue| queue.messages().next()) {
                let needed = share_of_others + share_from(first);
                if !list.is_at_risk(&first.tag, first.gossip.number, first.position, needed) {
                    // The rest of this queue goes on waiting, and counts against the next queues.
                    share_of_others += share_from(first);
                    break;
                }
                self.release_first(cx, sources, id);
            }
            self.advance(cx, sources, id);
        }
    }

    /// Ends the wait of a message, and makes it due for the program. It is flagged as incomplete if
    /// the replica `lacks_writes` that it depends on, or if it is not the next one of its
    /// publisher.
    pub(super) fn release_message(
        &mut self,
        cx: &mut Context,
        sources: Sources<'_>,
        arrival: Arrival,
        audience: Audience,
        lacks_writes: bool,
    ) {
        // Subscribers that want only new messages do not get an old one. Nor do they wait for old
        // ones: a new message that was queued behind its publisher's old ones may have been
        // delivered to them early. Its audience is then no longer `All`, and excludes them already.
        let audience =
            if audience == Audience::All { self.new.audience_of(&arrival) } else { audience };

        // This peer is owed the messages that were published since its start. Older ones are
        // history (see `HistoryEnd`). Only tests plant flaws, to show that the checkers find them.
        let is_owed = self.started <= arrival.published();
        let is_in_turn = self.is_in_turn(&arrival, is_owed);
        let flag = if lacks_writes {
            Some(Incomplete::Writes)
        } else if is_in_turn || self.planted_flaw == OrderFlaw::IgnoresNumbers {
            None
        } else if is_owed {
            Some(Incomplete::OutOfTurn)
        } else {
            Some(Incomplete::Old)
        };
        self.sequences.delivered(cx, sources.gossip, &arrival);

        // An incomplete message of the history is counted, but causes no warning.
        if flag.is_some() {
            let reason = if lacks_writes { LACKS_WRITES } else { OUT_OF_TURN };
            let count = arrival.gossip.count();
            self.count_incomplete(cx, Kind::Message, count, is_owed.then_some(reason));
        }

        let flag = if self.planted_flaw == OrderFlaw::HidesMark { None } else { flag };
        self.due.push_back(Due::Message { arrival, incomplete: flag, audience });
    }

    /// Whether a message is the next one of its publisher. `is_owed` is false for a message from
    /// before this peer's start.
    fn is_in_turn(&self, arrival: &Arrival, is_owed: bool) -> bool {
        match self.sequences.next(&arrival.tag) {
            Some(next) if arrival.gossip.number < next => false,
            Some(next) if arrival.gossip.number == next => true,
            // A history may begin anywhere.
            _ => !is_owed && !self.sequences.has_delivered(&arrival.tag),
        }
    }

    /// Handles a neighbour's question where the messages of an origin start.
    pub(crate) fn start_asked(
        &mut self,
        cx: &mut Context,
        sources: Sources<'_>,
        tag: Tag,
        conn: Conn,
    ) {
        self.sequences.asked(cx, sources.gossip, tag, conn);
    }

    /// Handles a neighbour's answer that the messages of an origin start at `number`.
    pub(crate) fn start_received(
        &mut self,
        cx: &mut Context,
        sources: Sources<'_>,
        tag: Tag,
        number: u64,
    ) {
        self.sequences.answered(cx, sources.gossip, tag, number);
        self.advance(cx, sources, QueueId::Publisher(tag));
    }
}

/// The subscribers that want only new messages.
impl DeliveryOrder {
    /// Notes that the subscribers that want only new messages have all begun at this time or later.
    ///
    /// The time in force never moves back, because the neighbours have named the first new messages
    /// by it. A stream that resumes from an earlier time gets all messages in their turn. Nor does
    /// it move on while a history is fetched, so a stream that breaks meanwhile does not have to
    /// wait for that.
    pub(crate) fn set_new_since(&mut self, cx: &mut Context, time: Time) {
        let is_later = self.new.since < Some(time);
        if !is_later || self.is_fetching_history() {
            return;
        }
        self.new.since = Some(time);

        // A ping shows the neighbours how long the request has waited in queues. A new link begins
        // with a ping anyway.
        ping(cx, cx.links());
        self.request_new_first(cx, cx.links());
    }

    /// Whether messages of some publisher wait for its old ones.
    fn is_fetching_history(&self) -> bool {
        self.new.origins.iter().any(|(tag, end)| {
            self.queues.contains_key(&QueueId::Publisher(*tag))
                && self.sequences.next(tag).is_none_or(|next| next < end.first_new)
        })
    }

    /// Lets these neighbours offer new messages without a wait for the old ones.
    pub(crate) fn request_new_first(&self, cx: &mut Context, links: Vec<Conn>) {
        let Some(since) = self.new.since else { return };
        if self.planted_flaw == OrderFlaw::AwaitsHistory {
            return;
        }

        let age = cx.now().since(since) + REQUEST_DELAY;
        cx.turn().send_many(links, Ordered::WantsNew(age));
    }

    /// Handles a neighbour's report that a publisher's messages below `number` are old. The later
    /// ones may then go to the subscribers that want only new messages, without a wait for the old
    /// ones.
    pub(crate) fn first_new_received(
        &mut self,
        cx: &mut Context,
        sources: Sources<'_>,
        tag: Tag,
        number: u64,
    ) {
        // A neighbour may name too high a number, if this peer's request
        // reached it late. The subscribers would then silently skip new messages. So the number is
        // lowered to that of the first new message that is here.
        let lowest_new_here =
            self.new.since.and_then(|since| sources.gossip.list().lowest_after(&tag, since));
        let number = number.min(lowest_new_here.unwrap_or(u64::MAX));

        // A full table keeps only the publishers whose old messages are still awaited, because only
        // their new ones have anything to overtake.
        let origins = &mut self.new.origins;
        if origins.len() >= MAX_HISTORIES {
            origins.retain(|tag, end| {
                self.sequences.next(tag).is_some_and(|next| next < end.first_new)
            });
        }

        if origins.len() < MAX_HISTORIES {
            let end = origins.entry(tag).or_default();
            end.first_new = end.first_new.max(number);
            self.advance(cx, sources, QueueId::Publisher(tag));
        }
    }

    /// Delivers a publisher's new messages ahead of its old ones that are still missing, but only
    /// to the subscribers that want only new messages. The earliest of these has begun at `since`.
    /// Each message also goes on waiting, for the other subscribers.
    pub(super) fn deliver_new(&mut self, cx: &Context, sources: Sources<'_>, tag: Tag) {
        let Some(since) = self.new.since else { return };
        let Some(end) = self.new.origins.get_mut(&tag) else { return };
        let Some(queue) = self.queues.get_mut(&QueueId::Publisher(tag)) else { return };

        loop {
            // New messages keep their order among each other, so only the next one may go ahead.
            // Unordered messages never wait, so their numbers are skipped.
            let least = end.first_new.max(end.passed).max(self.sequences.next(&tag).unwrap_or(0));
            let number = sources.gossip.list().skip_unordered(&tag, least);
            let places =
                PlaceInQueue { number, arrival: 0 }..=PlaceInQueue { number, arrival: u64::MAX };
            let place = queue.waiting.range(places).next().map(|(place, _)| *place);
            let waiting = place.and_then(|place| queue.waiting.get_mut(&place));
            let Some(Waiting { item: Item::Message(arrival, audience), past, .. }) = waiting else {
                return;
            };

            // It still has to wait for the writes that it depends on.
            if cx.config.store.replicates && !sources.replica.store().covers(past) {
                return;
            }

            self.due.push_back(Due::Message {
                arrival: arrival.clone(),
                incomplete: None,
                audience: Audience::Since(since),
            });
            end.passed = arrival.gossip.end();

            // Its second delivery is only for the other subscribers, and is not logged again.
            *audience = Audience::Before(since);
            arrival.was_logged = true;
        }
    }
}
