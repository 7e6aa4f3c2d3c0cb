//! The messages that wait for their delivery, and the order of the deliveries for the clients that
//! read the list.
//!
//! The peer decides when a message is delivered (`peer::order`). Gossip only reports its arrival,
//! and forwards it at once.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use super::list::{HeldMessage, MessageList};
use super::logged::Logged;
use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::machine::Remote;
use crate::proto::machine::commands::ToHost;
use crate::proto::machine::delivery::{Audience, Delivered, DeliveredGossip, Incomplete};
use crate::proto::machine::event::{CostlyLines, Event};
use crate::proto::machine::turn::PeerTurn;
use crate::proto::message::id::{MessageId, message_id, tag};
use crate::proto::message::topic::split_topic;
use crate::proto::message::{Gossip, Tag};

/// A new message that is not delivered yet.
#[derive(Clone, Debug)]
pub(crate) struct Arrival {
    pub id: MessageId,
    pub tag: Tag,
    pub gossip: Gossip,
    /// The writes that its delivery waits for. None if it is unordered.
    pub past: Option<VersionVector>,
    /// None for an own message.
    pub from: Option<Remote>,
    /// Its position in the list.
    pub position: u64,
    pub at: Time,
    /// Whether an earlier run of this peer has logged it.
    pub was_logged: bool,
}

impl Arrival {
    /// The time of its publication, counted back by its age.
    pub(crate) fn published(&self) -> Time {
        self.at.saturating_sub(Duration::from_millis(self.gossip.age))
    }
}

/// The messages of one origin that wait for their delivery.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Undelivered {
    pub first: u64,
    /// Whether the origin's earlier messages are still being delivered. Only then do the senders
    /// wait too.
    pub makes_progress: bool,
}

/// The delivery of one message or batch.
#[derive(Debug)]
struct DeliveredMessage {
    /// The number of the delivery of its first message.
    first: u64,
    /// Its position in the list.
    position: u64,
    /// Its flag `incomplete`.
    mark: Option<Incomplete>,
}

/// An earlier delivery of a message or a batch.
#[derive(Clone, Debug)]
pub struct PastDelivery<'a> {
    /// The numbers of the deliveries of its messages.
    pub numbers: Range<u64>,
    /// None if the list has dropped it.
    pub held: Option<HeldMessage<'a>>,
    /// Its flag `incomplete`.
    pub mark: Option<Incomplete>,
    pub audience: Audience,
}

/// The messages that are to be delivered, and the deliveries of those that the list still holds.
/// The deliveries are numbered from 0, and each message of a batch has a number.
#[derive(Debug, Default)]
pub struct Deliveries {
    /// The number of the next delivery.
    end: u64,
    messages: VecDeque<DeliveredMessage>,
    /// The audience of each delivery that is not for all subscribers, by its number.
    audiences: BTreeMap<u64, Audience>,
    /// The origins whose messages wait for their delivery.
    pub(super) undelivered: BTreeMap<Tag, Undelivered>,
    /// The new messages that the part `order` has not taken yet.
    arrivals: VecDeque<Arrival>,
    pub(crate) logged: Logged,
    pub(crate) lines: CostlyLines,
}

impl Deliveries {
    /// The numbers of the deliveries that are remembered.
    pub fn numbers(&self) -> Range<u64> {
        self.messages.front().map_or(self.end, |oldest| oldest.first)..self.end
    }

    /// The delivery that includes the one with this number, if it is remembered.
    pub fn get<'a>(&self, list: &'a MessageList, number: u64) -> Option<PastDelivery<'a>> {
        let later = self.messages.partition_point(|delivered| delivered.first <= number);
        self.at(list, later.checked_sub(1)?).filter(|delivery| number < delivery.numbers.end)
    }

    /// The delivery at an index of `messages`.
    fn at<'a>(&self, list: &'a MessageList, index: usize) -> Option<PastDelivery<'a>> {
        let DeliveredMessage { first, position, mark } = *self.messages.get(index)?;
        let end = self.messages.get(index + 1).map_or(self.end, |next| next.first);
        let audience = self.audiences.get(&first).copied().unwrap_or_default();
        Some(PastDelivery { numbers: first..end, held: list.entry(position), mark, audience })
    }

    /// Each held message once with its flag `incomplete`, in the order for a subscriber that wants
    /// all.
    pub(crate) fn with_history<'a>(
        &'a self,
        list: &'a MessageList,
    ) -> impl DoubleEndedIterator<Item = (HeldMessage<'a>, Option<Incomplete>)> {
        let all = (0..self.messages.len()).filter_map(|index| self.at(list, index));
        let wanted = all.filter(|delivery| delivery.audience.has(Audience::WITH_HISTORY));
        wanted.filter_map(|delivery| Some((delivery.held?, delivery.mark)))
    }

    /// Queues a message for its delivery, after the list has accepted it at this log position.
    /// `from` is None for an own message. `past` has the writes that its delivery waits for, and is
    /// None if it is unordered.
    pub(super) fn arrived(
        &mut self,
        now: Time,
        list: &mut MessageList,
        from: Option<Remote>,
        gossip: &Gossip,
        past: Option<VersionVector>,
        position: u64,
    ) {
        list.add_past(position, past.as_ref());

        // The list has the ID and the tag, unless it has evicted the message at once.
        let entry = list.entry(position);
        let id = entry.map_or_else(|| message_id(gossip), |entry| *entry.id);
        let tag = entry.map_or_else(|| tag(&gossip.origin, gossip.life), |entry| entry.origin.tag);
        let was_logged = entry.is_some_and(|entry| self.logged.has(&entry));

        let gossip = gossip.clone();
        self.arrivals.push_back(Arrival {
            id,
            tag,
            gossip,
            past,
            from,
            position,
            at: now,
            was_logged,
        });
    }

    /// The next message that has arrived.
    pub(crate) fn next_arrival(&mut self) -> Option<Arrival> {
        self.arrivals.pop_front()
    }

    /// The writes that the delivery of the message at a log position waits for. None if it is
    /// unordered.
    pub(super) fn past_of(&self, list: &MessageList, position: u64) -> Option<VersionVector> {
        if let Some(entry) = list.entry(position) {
            return entry.origin.past_of(entry.number());
        }

        // A full list may have evicted the message on its arrival. Its past is then only in the
        // queue for deliveries, which it has just entered.
        let arrival = self.arrivals.back().filter(|arrival| arrival.position == position);
        arrival.map_or(Some(VersionVector::new()), |arrival| arrival.past.clone())
    }

    /// Logs a message that no longer waits for earlier messages or writes, and gives it to the
    /// program. `mark` is set if some of those may be missing, and `audience` names the subscribers
    /// that get it.
    pub(crate) fn deliver(
        &mut self,
        turn: &mut PeerTurn<'_>,
        list: &MessageList,
        arrival: Arrival,
        mark: Option<Incomplete>,
        audience: Audience,
    ) {
        let Arrival { id, mut gossip, from, position, at, was_logged, .. } = arrival;

        // The age includes the time for which the message has waited for its delivery.
        let waited = u64::try_from(turn.now.since(at).as_millis()).unwrap_or(u64::MAX);
        gossip.age = gossip.age.saturating_add(waited);

        // A subscriber that wants old messages gets them from the list, in this order. The oldest
        // are forgotten once the list has dropped their messages.
        let is_gone = |oldest: &mut DeliveredMessage| list.entry(oldest.position).is_none();
        while let Some(oldest) = self.messages.pop_front_if(is_gone) {
            self.audiences.remove(&oldest.first);
        }
        if audience != Audience::All {
            self.audiences.insert(self.end, audience);
        }
        self.messages.push_back(DeliveredMessage { first: self.end, position, mark });
        self.end += gossip.count();

        // A message without a sender is this peer's own. One that this peer has logged before a
        // restart is not logged again.
        let from = from.map(|from| from.addr);
        if from.is_none() || !was_logged {
            self.log(turn, &gossip, from);
        }

        let message = DeliveredGossip { id, gossip, from, incomplete: mark };
        let delivered = Delivered { message, at: turn.now, arrived: at, audience };
        turn.reply(ToHost::Delivered(delivered));
    }

    /// Logs a line for each message of `gossip`, which the neighbour `from` has passed on.
    fn log(&self, turn: &mut PeerTurn<'_>, gossip: &Gossip, from: Option<Addr>) {
        // A line about a message with a topic is only for debugging.
        let has_topic_lines = self.lines.has_batched_topics || gossip.batch.is_none();
        for payload in gossip.messages().iter() {
            if !has_topic_lines && split_topic(payload).0.is_some() {
                continue;
            }

            let message = gossip.payload.slice_ref(payload);
            turn.log(match from {
                Some(from) => Event::received(message, gossip.origin, from, self.lines),
                None => Event::GossipSent { message },
            });
        }
    }
}
