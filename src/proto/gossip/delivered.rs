//! The messages that wait for their delivery, and the order of the deliveries for the clients that read the list.

use std::collections::VecDeque;
use std::ops::Range;

use super::list::{HeldMessage, MessageList};
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::machine::Remote;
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

    pub(super) fn add(&mut self, list: &MessageList, position: u64, is_incomplete: bool) {
        while self.positions.front().is_some_and(|(position, _)| list.entry(*position).is_none()) {
            self.positions.pop_front();
            self.first += 1;
        }
        self.positions.push_back((position, is_incomplete));
    }
}
