//! Gives messages to the program, and remembers their order for the clients that read the list.
//!
//! The peer decides when a message is delivered (`peer::order`). Gossip only reports its arrival, and forwards it at once.

use std::collections::VecDeque;
use std::ops::Range;

use super::list::{HeldMessage, MessageList};
use super::plumtree::Plumtree;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::machine::Remote;
use crate::proto::machine::commands::{Delivery, PeerReply, ToHost};
use crate::proto::machine::event::Event;
use crate::proto::machine::turn::PeerTurn;
use crate::proto::message::id::MessageId;
use crate::proto::message::{Gossip, Tag};

/// A new message that is not delivered yet.
#[derive(Debug)]
pub(crate) struct Arrival {
    pub id: MessageId,
    pub tag: Tag,
    pub gossip: Gossip,
    pub past: VersionVector,
    /// None for an own message.
    pub from: Option<Remote>,
    /// Its position in the list.
    pub position: u64,
    pub at: Time,
    pub(super) was_logged: bool,
}

/// The deliveries of the messages that the list still holds. They are numbered from 0.
#[derive(Debug, Default)]
pub struct Deliveries {
    first: u64,
    /// The position of each message in the list, and whether its delivery was incomplete.
    positions: VecDeque<(u64, bool)>,
}

impl Deliveries {
    /// The numbers of the deliveries that are remembered.
    pub fn numbers(&self) -> Range<u64> {
        self.first..self.first + self.positions.len() as u64
    }

    /// A message, and whether its delivery was incomplete. None if the list has dropped it.
    pub fn get<'a>(&self, list: &'a MessageList, number: u64) -> Option<(HeldMessage<'a>, bool)> {
        let index = usize::try_from(number.checked_sub(self.first)?).ok()?;
        let (position, is_incomplete) = self.positions.get(index)?;
        Some((list.entry(*position)?, *is_incomplete))
    }

    fn add(&mut self, list: &MessageList, position: u64, is_incomplete: bool) {
        while self.positions.front().is_some_and(|(position, _)| list.entry(*position).is_none()) {
            self.positions.pop_front();
            self.first += 1;
        }
        self.positions.push_back((position, is_incomplete));
    }
}

impl Plumtree {
    /// The order in which the messages were delivered.
    #[doc(hidden)]
    pub fn deliveries(&self) -> &Deliveries {
        &self.deliveries
    }

    /// The next message that has arrived.
    pub(crate) fn next_arrival(&mut self) -> Option<Arrival> {
        self.arrivals.pop_front()
    }

    /// Logs a message, and gives it to the program.
    pub(crate) fn deliver(
        &mut self,
        turn: &mut PeerTurn<'_>,
        arrival: Arrival,
        is_incomplete: bool,
    ) {
        let Arrival { id, mut gossip, from, position, at, was_logged, .. } = arrival;
        let waited = u64::try_from(turn.now.since(at).as_millis()).unwrap_or(u64::MAX);
        gossip.age = gossip.age.saturating_add(waited);
        self.deliveries.add(&self.list, position, is_incomplete);
        if std::mem::replace(&mut self.delivered_at, turn.now) != turn.now {
            turn.reply(ToHost::DeliveriesAt(turn.now));
        }
        if is_incomplete {
            turn.reply(ToHost::Incomplete(id));
        }
        let from = from.map(|from| from.addr);
        match from {
            Some(_) if was_logged => {}
            Some(from) => turn.log(Event::GossipReceived { message: gossip.payload.clone(), from }),
            None => turn.log(Event::GossipSent { message: gossip.payload.clone() }),
        }
        turn.reply(PeerReply::Deliver(Delivery { id, gossip, from }));
    }

    /// Whether a neighbour has a missing message for this peer, and transfers are moving.
    pub(crate) fn is_coming(&self, now: Time, tag: Tag, number: u64) -> bool {
        let origin = self.list.by_tag(&tag).and_then(|index| self.list.origin(index));
        let is_offered = origin.is_some_and(|origin| origin.is_offered(now, number));
        (is_offered || self.source_of(now, (tag, number)).is_some()) && self.is_receiving(now)
    }

    /// The lowest number of an origin that a new neighbour gets from this peer.
    pub(crate) fn lowest_compared(&self, tag: &Tag) -> Option<u64> {
        self.list.lowest_compared(self.list.by_tag(tag)?)
    }
}
