//! The messages that a peer has to pass on before it stops (`peer::hand_over`).
//!
//! At the stop, all held messages are [open](field@super::custody::Custody::open): a neighbour that
//! has left before may have relied on this peer. A message is passed on once a neighbour that stays
//! has answered that it holds it. Its arrival is not enough, because the neighbour may be unable to
//! check it.

use std::collections::BTreeSet;

use super::authenticity::KnownMembers;
use super::lazy_push::within_bounds;
use super::link::owed::Debt;
use super::list::{MAX_MESSAGES, MessageList};
use super::plumtree::Plumtree;
use crate::proto::base::runs::without;
use crate::proto::flow::Flow;
use crate::proto::machine::Conn;
use crate::proto::machine::turn::PeerTurn;
use crate::proto::message::custody::MessageNumbers;
use crate::proto::message::{Breach, Runs};

impl MessageList {
    /// The messages of a stopping neighbour's question that this peer lacks. Those that it has had
    /// and dropped are left out, with all lower ones. Returns a breach if the question is
    /// malformed.
    pub(crate) fn lacking_of(&self, messages: &MessageNumbers) -> Result<MessageNumbers, Breach> {
        check(messages)?;
        let lacking = messages.iter().map(|(tag, runs)| {
            let held_from = self.by_tag(tag).map_or(0, |index| self.lowest_held(index));
            let unseen: Runs = self.seen(tag).lacking(runs).collect();
            (*tag, without(&unseen, &[(0, held_from)]))
        });
        Ok(lacking.filter(|(_, runs)| !runs.is_empty()).collect())
    }
}

impl Plumtree {
    /// Before this peer stops, it asks a neighbour that stays which of its messages that one lacks.
    /// This handles the answer. The question has named the open messages before the log position
    /// `asked_before`. The neighbour holds all of them except `lacking`, so those count as passed
    /// on, and it is sent the rest. Returns a breach if the answer is malformed.
    pub(crate) fn pass_on_lacking(
        &mut self,
        turn: &mut PeerTurn<'_>,
        flow: &Flow,
        conn: Conn,
        asked_before: u64,
        lacking: &MessageNumbers,
        members: &impl KnownMembers,
    ) -> Result<(), Breach> {
        check(lacking)?;
        let Some(evidence) = self.links.evidence(flow, conn) else { return Ok(()) };

        // The stop does not wait for messages that the neighbour will never take: `evidence` shows
        // that they have reached it, but it cannot verify their origin. Or its protocol version has
        // no batches. In both cases it has reported them as missed.
        let Some(link) = self.links.get(conn) else { return Ok(()) };
        let positions = lacking.iter().flat_map(|(tag, runs)| self.list.positions_of(tag, runs));
        let is_wanted = |position: &u64| {
            !evidence.was_refused(&self.list, *position, members)
                && self.list.entry(*position).is_some_and(|held| link.can_get(&held))
        };
        let lacking: BTreeSet<u64> = positions.filter(is_wanted).collect();

        // The answer shows nothing about the messages that came after the question, so those still
        // have to be passed on too.
        let stays_open = |position: &u64| *position >= asked_before || lacking.contains(position);
        let open = self.custody.open(&self.list).filter(stays_open);
        self.keep_open(turn, conn, open.collect());
        Ok(())
    }

    /// Updates the [open](field@super::custody::Custody::open) messages. The ones that a neighbour
    /// lacks stay `open`, and are sent or offered to it. The others are done, because the neighbour
    /// can spread them.
    fn keep_open(&mut self, turn: &PeerTurn<'_>, conn: Conn, open: Vec<u64>) {
        let Some(link) = self.links.get(conn) else { return };

        // Messages that were sent or are owed already are on their way.
        let is_under_way = |position| link.sent.get(position) || link.owes(position);
        let due: Vec<u64> = open.iter().copied().filter(|&due| !is_under_way(due)).collect();
        self.custody.set_open(open);

        // The neighbour requests only those messages of an offer that it still lacks.
        self.owe_lacking(turn.now, conn, &due, Debt::Offer);
    }
}

/// Checks that a list names no more messages than a peer can hold.
fn check(messages: &MessageNumbers) -> Result<(), Breach> {
    let is_sane = messages.len() <= MAX_MESSAGES && within_bounds(messages, MAX_MESSAGES as u64);
    if is_sane { Ok(()) } else { Err(Breach) }
}
