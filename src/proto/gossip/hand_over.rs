//! The messages that a peer has to pass on before it stops (`peer::hand_over`).
//!
//! At the stop, all held messages are *open*: a neighbour that has left before may have relied on this peer.
//! A message is passed on once a neighbour that stays has shown that it has it.

use std::collections::VecDeque;

use super::list::{MAX_MESSAGES, MessageList};
use super::plumtree::{Link, Plumtree};
use super::runs::{self, gather};
use crate::proto::base::sorted::{SortedMap, SortedSet, sort};
use crate::proto::base::time::Time;
use crate::proto::machine::Conn;
use crate::proto::machine::turn::PeerTurn;
use crate::proto::message::custody::MessageNumbers;
use crate::proto::message::{Breach, Tag};

/// The messages of a question to a neighbour: the open ones before this log position.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AskedMessages(u64);

impl Plumtree {
    /// Notes a new own message, and forgets those that the list has dropped.
    pub(super) fn add_unconfirmed(&mut self, position: u64) {
        let unconfirmed = &mut self.handed.unconfirmed;
        while unconfirmed.front().is_some_and(|first| self.list.entry(*first).is_none()) {
            unconfirmed.pop_front();
        }
        unconfirmed.push_back(position);
        self.handed.open.iter_mut().for_each(|open| open.push(position));
    }

    /// Forgets the own messages that a neighbour has confirmed, before its link ends.
    pub(crate) fn collect_confirmations(&mut self, conn: Conn) {
        let mut unconfirmed: VecDeque<u64> = std::mem::take(&mut self.handed.unconfirmed);
        if let Some(link) = self.links.get(&conn) {
            unconfirmed.retain(|position| !self.is_confirmed(conn, link, *position));
        }
        self.handed.unconfirmed = unconfirmed;
    }

    /// Whether the neighbour has shown that it has a message. Links deliver in order, so the answers to a
    /// ping and to all marks confirm what was sent before.
    fn is_confirmed(&self, conn: Conn, link: &Link, position: u64) -> bool {
        let Some(entry) = self.list.entry(position) else { return true };
        let has_arrived =
            !self.uplink.awaits_receipt(conn) && entry.received() < link.answered_ping;
        position < link.backpressure.synced_before
            || link.known.get(position) && (has_arrived || !link.sent.get(position))
    }

    fn is_own_unconfirmed(&self, position: u64) -> bool {
        self.handed.unconfirmed.binary_search(&position).is_ok()
    }

    /// Whether a neighbour that was not asked may lack a message. One that was only announced a message of
    /// another member has other sources.
    fn may_lack(&self, conn: Conn, position: u64) -> bool {
        self.links.get(&conn).is_none_or(|link| {
            let depends_on_this_peer =
                self.is_own_unconfirmed(position) || link.owes(position) || link.sent.get(position);
            depends_on_this_peer && !self.is_confirmed(conn, link, position)
        })
    }

    /// Opens all messages that other members still accept.
    pub(crate) fn begin_hand_over(&mut self, now: Time) {
        let young = self.list.iter().filter(|(_, it)| !MessageList::is_near_age_limit(now, it));
        self.handed.open = Some(young.map(|(position, _)| position).collect());
    }

    fn open(&self) -> impl Iterator<Item = u64> {
        let open = self.handed.open.iter().flatten().copied();
        open.filter(|position| self.list.entry(*position).is_some())
    }

    /// Number of messages that are not passed on yet.
    pub(crate) fn count_open(&self) -> u64 {
        self.open().count() as u64
    }

    /// The open messages, for a question.
    pub(crate) fn open_messages(&self) -> (AskedMessages, MessageNumbers) {
        let mut numbers: SortedMap<Tag, Vec<u64>> = SortedMap::new();
        for entry in self.open().filter_map(|position| self.list.entry(position)) {
            numbers.entry(entry.origin.tag).or_default().push(entry.number());
        }
        let runs = numbers.into_iter().map(|(tag, mut numbers)| {
            sort(&mut numbers);
            (tag, gather(numbers))
        });
        (AskedMessages(self.list.next_position()), runs.collect())
    }

    /// The messages of a neighbour's question that this peer lacks. Returns a breach if it is malformed.
    pub(crate) fn lacking_of(&self, messages: &MessageNumbers) -> Result<MessageNumbers, Breach> {
        check(messages)?;
        let lacking = messages.iter().map(|(tag, runs)| {
            let index = self.list.by_tag(tag);
            let origin = index.and_then(|index| self.list.origin(index));
            let floor = index.map_or(0, |index| self.list.floor_of(index));
            let numbers = runs.iter().flat_map(|(first, many)| *first..first + many);
            let is_new = |number: &u64| origin.is_none_or(|it| !it.seen.contains(*number));
            (*tag, gather(numbers.filter(|number| *number >= floor).filter(is_new)))
        });
        Ok(lacking.filter(|(_, runs)| !runs.is_empty()).collect())
    }

    /// Handles the answer of a neighbour that stays. Returns a breach if it is malformed.
    pub(crate) fn pass_on_lacking(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        asked: AskedMessages,
        lacking: &MessageNumbers,
    ) -> Result<(), Breach> {
        check(lacking)?;
        let numbers = lacking.iter().flat_map(|(tag, runs)| {
            let index = self.list.by_tag(tag).unwrap_or(usize::MAX);
            runs.iter().map(move |(first, many)| (index, *first, *many))
        });
        let lacking =
            numbers.flat_map(|(index, first, many)| self.list.positions_in(index, first, many));
        // A neighbour may refuse a message of another member, for example if it does not know its key.
        let is_refused = |position: u64| {
            let link = self.links.get(&conn).filter(|_| !self.is_own_unconfirmed(position));
            link.is_some_and(|it| it.sent.get(position) && self.is_confirmed(conn, it, position))
        };
        let lacking: SortedSet<u64> = lacking.filter(|position| !is_refused(*position)).collect();
        self.keep_open(turn, conn, |_, position| {
            position >= asked.0 || lacking.contains(&position)
        });
        Ok(())
    }

    /// Handles a sign of life from a neighbour that stays, and whose release answers no questions.
    pub(crate) fn pass_on_unconfirmed(&mut self, turn: &mut PeerTurn<'_>, conn: Conn) {
        self.keep_open(turn, conn, |gossip, position| gossip.may_lack(conn, position));
    }

    /// Closes the messages that a neighbour has, and sends it the others.
    fn keep_open(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        lacks: impl Fn(&Self, u64) -> bool,
    ) {
        let open: Vec<u64> = self.open().filter(|position| lacks(self, *position)).collect();
        let Some(link) = self.links.get(&conn) else { return };
        let is_due = |position: &u64| !link.sent.get(*position) && !link.owes(*position);
        let due: Vec<u64> = open.iter().copied().filter(is_due).collect();
        self.handed.open = Some(open);
        if self.uplink.has(conn) {
            self.owe_lacking(conn, &due, false);
        } else {
            self.send_messages(turn, conn, &due, false);
        }
    }

    /// Number of open messages that may be at none of the neighbours that stay. Without such a neighbour,
    /// only own messages count.
    pub(crate) fn count_at_risk(&self, staying: &[Conn]) -> u64 {
        let is_at_risk = |position: &u64| match staying {
            [] => self.is_own_unconfirmed(*position),
            _ => staying.iter().all(|conn| self.may_lack(*conn, *position)),
        };
        self.open().filter(is_at_risk).count() as u64
    }
}

/// Checks that a list names no more messages than a peer can hold.
fn check(messages: &MessageNumbers) -> Result<(), Breach> {
    let counts = messages.iter().flat_map(|(_, runs)| runs).map(|(_, many)| *many);
    let fits = messages.len() <= MAX_MESSAGES
        && counts.fold(0, u64::saturating_add) <= MAX_MESSAGES as u64;
    if fits && messages.iter().all(|(_, runs)| runs::is_sane(runs)) { Ok(()) } else { Err(Breach) }
}
