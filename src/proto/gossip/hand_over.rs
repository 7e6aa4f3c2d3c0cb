//! The messages that a peer has to pass on before it stops (`peer::hand_over`).
//!
//! At the stop, all held messages are *open*: a neighbour that has left before may have relied on
//! this peer. A message is passed on once a neighbour that stays has answered that it holds it. Its
//! arrival is not enough, because the neighbour may be unable to check it.

use super::MAX_AGE;
use super::authenticity::KnownMembers;
use super::custody::Evidence;
use super::list::{MAX_MESSAGES, MessageList};
use super::owed::Debt;
use super::plumtree::Plumtree;
use crate::proto::base::address::Addr;
use crate::proto::base::runs::{self, gather};
use crate::proto::base::sorted::{SortedMap, SortedSet, sort};
use crate::proto::base::time::Time;
use crate::proto::flow::Flow;
use crate::proto::flow::uplink::Uplink;
use crate::proto::machine::Conn;
use crate::proto::machine::turn::PeerTurn;
use crate::proto::message::custody::MessageNumbers;
use crate::proto::message::{Breach, Tag};

/// The messages of a question to a neighbour.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AskedMessages {
    /// The question has named the open messages before this log position.
    before: u64,
}

/// The messages that are not passed on yet, for a question.
pub(crate) struct OpenMessages {
    /// What the answer to that question covers.
    pub asked: AskedMessages,
    pub numbers: MessageNumbers,
}

impl MessageList {
    /// The messages of a stopping neighbour's question that this peer lacks. Those that it has had
    /// and dropped are left out, with all lower ones. Returns a breach if the question is
    /// malformed.
    pub(crate) fn lacking_of(&self, messages: &MessageNumbers) -> Result<MessageNumbers, Breach> {
        check(messages)?;
        let lacking = messages.iter().map(|(tag, runs)| {
            let index = self.by_tag(tag);
            let origin = index.and_then(|index| self.origin(index));
            let held_from = index.map_or(0, |index| self.lowest_held(index));

            let numbers = runs.iter().flat_map(|(first, many)| *first..first + many);
            let lacking = numbers.filter(|number| {
                *number >= held_from && origin.is_none_or(|origin| !origin.seen.contains(*number))
            });
            (*tag, gather(lacking))
        });
        Ok(lacking.filter(|(_, runs)| !runs.is_empty()).collect())
    }
}

impl Plumtree {
    /// What a link shows about the messages of its neighbour. Links deliver in order, so the
    /// answers to a ping and to all marks confirm what was sent before.
    pub(super) fn evidence(&self, flow: &Flow, conn: Conn) -> Option<Evidence> {
        let link = self.links.get(conn)?;
        Some(Evidence {
            peer: link.peer,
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

    /// Remembers which messages a neighbour has, before its link ends.
    pub(crate) fn remember_holder(&mut self, flow: &Flow, conn: Conn) {
        if let Some(evidence) = self.evidence(flow, conn) {
            self.custody.remember(evidence);
        }
    }

    /// Stops relying on a former neighbour that stops, is gone, or has restarted.
    pub(crate) fn forget_holder(&mut self, peer: &Addr) {
        self.custody.former.retain(|evidence| evidence.peer != *peer);
    }

    /// Whether a neighbour has had the message at a log position. A message that is no longer held
    /// counts as passed on.
    fn is_shown_by(&self, evidence: &Evidence, position: u64) -> bool {
        self.list.entry(position).is_none_or(|entry| evidence.shows(position, entry.received()))
    }

    /// Opens all messages that other members still accept.
    pub(crate) fn begin_hand_over(&mut self, now: Time) {
        let young =
            self.list.iter().filter(|(_, entry)| !MessageList::is_near_age_limit(now, entry));
        self.custody.open = Some(young.map(|(position, _)| position).collect());
    }

    /// Log positions of the held messages that are not passed on yet.
    fn open(&self) -> impl Iterator<Item = u64> {
        let open = self.custody.open.iter().flatten().copied();
        open.filter(|position| self.list.entry(*position).is_some())
    }

    /// Number of messages that are not passed on yet.
    pub(crate) fn count_open(&self) -> u64 {
        self.open().count() as u64
    }

    pub(crate) fn open_messages(&self) -> OpenMessages {
        let mut numbers: SortedMap<Tag, Vec<u64>> = SortedMap::new();
        for entry in self.open().filter_map(|position| self.list.entry(position)) {
            numbers.entry(entry.origin.tag).or_default().push(entry.number());
        }

        let runs = numbers.into_iter().map(|(tag, mut numbers)| {
            sort(&mut numbers);
            (tag, gather(numbers))
        });
        let asked = AskedMessages { before: self.list.next_position() };
        OpenMessages { asked, numbers: runs.collect() }
    }

    /// Before this peer stops, it asks a neighbour that stays which of its messages that one lacks.
    /// This handles the answer. The neighbour holds all `asked` messages except `lacking`, so those
    /// count as passed on, and it is sent the rest. Returns a breach if the answer is malformed.
    pub(crate) fn pass_on_lacking(
        &mut self,
        turn: &mut PeerTurn<'_>,
        flow: &Flow,
        conn: Conn,
        asked: AskedMessages,
        lacking: &MessageNumbers,
        members: &impl KnownMembers,
    ) -> Result<(), Breach> {
        check(lacking)?;
        let Some(evidence) = self.evidence(flow, conn) else { return Ok(()) };
        let checks_signatures = self.links.get(conn).is_some_and(|link| link.is_checked);

        // The stop does not wait for messages that the neighbour will never take: `evidence` shows
        // that they have reached it, but it cannot verify their origin.
        let positions = lacking.iter().flat_map(|(tag, runs)| self.list.positions_of(tag, runs));
        let lacking: SortedSet<u64> = positions
            .filter(|position| !self.was_refused(&evidence, checks_signatures, *position, members))
            .collect();

        // The answer shows nothing about the messages that came after the question, so those still
        // have to be passed on too.
        self.keep_open(turn, &flow.uplink, conn, |_, position| {
            position >= asked.before || lacking.contains(&position)
        });
        Ok(())
    }

    /// Whether a message has reached a neighbour that can never check it. That neighbour will never
    /// take it, and has reported it as missed. `is_checked` if the neighbour checks signatures.
    fn was_refused(
        &self,
        evidence: &Evidence,
        is_checked: bool,
        position: u64,
        members: &impl KnownMembers,
    ) -> bool {
        let Some(held) = self.list.entry(position) else { return false };
        let is_unsigned = is_checked && !held.is_signed();
        let has_lost_identity = held.origin.identity.is_some()
            && held.origin.identity != members.owner(&held.origin.addr);

        (is_unsigned || has_lost_identity)
            && evidence.sent.get(position)
            && self.is_shown_by(evidence, position)
    }

    /// Handles a sign of life from a neighbour that stays, and whose release answers no questions.
    pub(crate) fn pass_on_unconfirmed(&mut self, turn: &mut PeerTurn<'_>, flow: &Flow, conn: Conn) {
        let Some(evidence) = self.evidence(flow, conn) else { return };
        self.keep_open(turn, &flow.uplink, conn, |plumtree, position| {
            // A neighbour that was only announced a message of another member has other sources.
            let entry = plumtree.list.entry(position);
            let is_own = entry.is_some_and(|entry| entry.origin.tag == plumtree.author.tag());
            let is_owed = plumtree.links.get(conn).is_some_and(|link| link.owes(position));
            let depends_on_this_peer = is_own || is_owed || evidence.sent.get(position);
            depends_on_this_peer && !plumtree.is_shown_by(&evidence, position)
        });
    }

    /// Updates the *open* messages: those that this peer still has to pass on before it stops. The
    /// ones that a neighbour `lacks` stay open, and are sent or offered to it. The others are done,
    /// because the neighbour can spread them.
    fn keep_open(
        &mut self,
        turn: &mut PeerTurn<'_>,
        uplink: &Uplink,
        conn: Conn,
        lacks: impl Fn(&Self, u64) -> bool,
    ) {
        let open: Vec<u64> = self.open().filter(|position| lacks(self, *position)).collect();
        let Some(link) = self.links.get(conn) else { return };

        // Messages that were sent or are owed already are on their way.
        let due = open
            .iter()
            .copied()
            .filter(|position| !link.sent.get(*position) && !link.owes(*position));
        let due: Vec<u64> = due.collect();
        self.custody.open = Some(open);

        // An *offer* names messages, and the neighbour requests those that it still lacks. The
        // uplink lists only the links that take offers. The others (guests and the oldest releases)
        // get the messages at once. `false` means that none is sent a second time.
        let takes_offers = uplink.has(conn);
        if takes_offers {
            self.owe_lacking(turn.now, conn, &due, Debt::Offer);
        } else {
            self.send_messages(turn, uplink, conn, &due, false);
        }
    }

    /// Number of open messages that neither these neighbours nor a former one were known to have.
    /// That is all that a peer knows if no neighbour has answered.
    pub(crate) fn count_only_here(&self, flow: &Flow, staying: &[Conn]) -> u64 {
        let present: Vec<Evidence> =
            staying.iter().filter_map(|conn| self.evidence(flow, *conn)).collect();
        let holders = || present.iter().chain(&self.custody.former);
        self.open()
            .filter(|position| !holders().any(|holder| self.is_shown_by(holder, *position)))
            .count() as u64
    }
}

/// Checks that a list names no more messages than a peer can hold.
fn check(messages: &MessageNumbers) -> Result<(), Breach> {
    let counts = messages.iter().flat_map(|(_, runs)| runs).map(|(_, many)| *many);
    let fits = messages.len() <= MAX_MESSAGES
        && counts.fold(0, u64::saturating_add) <= MAX_MESSAGES as u64;
    let is_sane = fits && messages.iter().all(|(_, runs)| runs::is_sane(runs));
    if is_sane { Ok(()) } else { Err(Breach) }
}
