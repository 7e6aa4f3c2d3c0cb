//! Which messages other members are known to hold, and which ones a stop still has to pass on
//! (`hand_over`).

use std::collections::{BTreeMap, VecDeque};

use super::MAX_AGE;
use super::authenticity::KnownMembers;
use super::link::Links;
use super::list::MessageList;
use crate::proto::base::address::Addr;
use crate::proto::base::runs::{BitWindow, gather};
use crate::proto::base::time::Time;
use crate::proto::flow::Flow;
use crate::proto::machine::Conn;
use crate::proto::message::Tag;
use crate::proto::message::custody::MessageNumbers;

/// Maximum number of former neighbours whose messages are remembered. A peer that is cut off then
/// still knows which messages are elsewhere.
const MAX_FORMER: usize = 8;

/// The messages that a neighbour has, as far as its link shows, by log position.
#[derive(Clone, Debug)]
pub(crate) struct Evidence {
    peer: Addr,
    /// Whether the neighbour checks signatures.
    is_checked: bool,
    /// The messages that the neighbour has or was sent.
    known: BitWindow,
    /// The messages that it was sent.
    pub sent: BitWindow,
    /// The messages that this peer had received before this time have arrived, if they were sent.
    arrived_before: Time,
    /// The neighbour had all messages before this position.
    synced_before: u64,
}

impl Links {
    /// The evidence of a link for the messages of its neighbour. Links deliver in order, so the
    /// answers to a ping and to all marks confirm what was sent before.
    pub(crate) fn evidence(&self, flow: &Flow, conn: Conn) -> Option<Evidence> {
        let link = self.get(conn)?;
        Some(Evidence {
            peer: link.peer,
            is_checked: link.is_checked,
            known: link.known.clone(),
            sent: link.sent.clone(),
            arrived_before: if flow.uplink.awaits_receipt(conn) {
                Time::default()
            } else {
                flow.downlink.link(conn)?.answered_ping
            },
            // With a short history, equal digests show nothing about older messages.
            synced_before: if link.history < MAX_AGE { 0 } else { link.synced_before },
        })
    }
}

impl Evidence {
    /// Whether the neighbour has had the message that this peer has received at this time.
    pub(crate) fn shows(&self, position: u64, received: Time) -> bool {
        // A message that was only sent may still be on its way.
        let may_be_under_way = self.sent.get(position) && received >= self.arrived_before;
        position < self.synced_before || (self.known.get(position) && !may_be_under_way)
    }

    /// Whether the neighbour has had the message at a log position. A message that is no longer
    /// held counts as passed on.
    pub(crate) fn has_had(&self, list: &MessageList, position: u64) -> bool {
        list.entry(position).is_none_or(|entry| self.shows(position, entry.received()))
    }

    /// Whether a message has reached a neighbour that can never check it. That neighbour will never
    /// take it, and has reported it as missed.
    pub(crate) fn was_refused(
        &self,
        list: &MessageList,
        position: u64,
        members: &impl KnownMembers,
    ) -> bool {
        let Some(held) = list.entry(position) else { return false };
        let is_unsigned = self.is_checked && !held.is_signed();
        let has_lost_identity = held.origin.identity.is_some()
            && held.origin.identity != members.owner(&held.origin.addr);

        (is_unsigned || has_lost_identity)
            && self.sent.get(position)
            && self.has_had(list, position)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Custody {
    /// The former neighbours that may still run, the latest last.
    former: VecDeque<Evidence>,
    /// Log positions of the *open* messages: those that this peer still has to pass on before it
    /// stops. None before the stop.
    open: Option<Vec<u64>>,
}

impl Custody {
    /// Notes a new own message.
    pub(crate) fn add_own(&mut self, position: u64) {
        if let Some(open) = &mut self.open {
            open.push(position);
        }
    }

    /// Remembers which messages a neighbour has, before its link ends.
    pub(crate) fn remember_holder(&mut self, evidence: Option<Evidence>) {
        self.former.extend(evidence);
        if self.former.len() > MAX_FORMER {
            self.former.pop_front();
        }
    }

    /// Stops relying on a former neighbour that stops, is gone, or has restarted.
    pub(crate) fn forget_holder(&mut self, peer: &Addr) {
        self.former.retain(|evidence| evidence.peer != *peer);
    }

    /// The `present` neighbours, and the former ones.
    pub(crate) fn holders<'a>(
        &'a self,
        present: &'a [Evidence],
    ) -> impl Iterator<Item = &'a Evidence> {
        present.iter().chain(&self.former)
    }

    /// Opens all messages that other members still accept.
    pub(crate) fn begin_hand_over(&mut self, now: Time, list: &MessageList) {
        let young = list.iter().filter(|(_, entry)| !MessageList::is_near_age_limit(now, entry));
        self.open = Some(young.map(|(position, _)| position).collect());
    }

    /// Log positions of the held messages that are not passed on yet.
    pub(crate) fn open(&self, list: &MessageList) -> impl Iterator<Item = u64> {
        let open = self.open.iter().flatten().copied();
        open.filter(|position| list.entry(*position).is_some())
    }

    pub(crate) fn set_open(&mut self, open: Vec<u64>) {
        self.open = Some(open);
    }

    /// The messages that are not passed on yet, for a question to a neighbour.
    pub(crate) fn open_messages(&self, list: &MessageList) -> MessageNumbers {
        let mut numbers: BTreeMap<Tag, Vec<u64>> = BTreeMap::new();
        for entry in self.open(list).filter_map(|position| list.entry(position)) {
            numbers.entry(entry.origin.tag).or_default().push(entry.number());
        }

        let runs = numbers.into_iter().map(|(tag, mut numbers)| {
            numbers.sort();
            (tag, gather(numbers))
        });
        runs.collect()
    }

    /// Number of open messages that neither these neighbours nor a former one were known to have.
    /// That is all that a peer knows if no neighbour has answered.
    pub(crate) fn count_only_here(&self, list: &MessageList, present: &[Evidence]) -> u64 {
        let is_elsewhere = |at| self.holders(present).any(|holder| holder.has_had(list, at));
        list.count_at(self.open(list).filter(|position| !is_elsewhere(*position)))
    }
}
