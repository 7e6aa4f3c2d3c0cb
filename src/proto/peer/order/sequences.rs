//! Knows which message of each publisher is the next one to be delivered.
//!
//! The first message that arrives from an origin need not be its first one, and the earlier ones
//! may be gone. So this peer asks its sender where to start. A sender that does not know that yet
//! itself answers once it does.

use std::collections::BTreeMap;

use crate::proto::gossip::delivered::Arrival;
use crate::proto::gossip::plumtree::Plumtree;
use crate::proto::machine::Conn;
use crate::proto::message::Tag;
use crate::proto::message::order::Ordered;
use crate::proto::peer::connections::Session;
use crate::proto::peer::context::Context;

/// Number of origins from which those that the list has forgotten are dropped.
const FEW_ORIGINS: usize = 64;
/// The answer of a neighbour that has no message of an origin.
const NO_START: u64 = u64::MAX;

/// The order of one publisher's messages. Its *start* is the number from which this peer delivers
/// them.
#[derive(Debug, Default)]
struct Sequence {
    /// The number of the next message. None until the start is known.
    next: Option<u64>,
    /// The lowest number that has arrived.
    lowest: u64,
    /// Whether a message was delivered in this sequence.
    has_delivered: bool,
    /// The links that wait for the start.
    askers: Vec<Conn>,
    /// The link over which the first message has arrived, while another one is asked for the start.
    unasked_sender: Option<Conn>,
}

#[derive(Debug, Default)]
pub(super) struct Sequences {
    origins: BTreeMap<Tag, Sequence>,
    /// Number of origins after the last removal of forgotten ones.
    kept: usize,
}

impl Sequences {
    /// The number of an origin's next message, if that is known.
    pub(crate) fn next(&self, tag: &Tag) -> Option<u64> {
        self.origins.get(tag)?.next
    }

    pub(crate) fn has_delivered(&self, tag: &Tag) -> bool {
        self.origins.get(tag).is_some_and(|sequence| sequence.has_delivered)
    }

    /// Notes a message that has arrived, and finds the [start](Sequence) of its publisher. A peer
    /// that joins late cannot get all of that publisher's messages, so it asks a neighbour.
    /// `is_later_run` is set if the publisher started after this peer.
    pub(crate) fn arrived(
        &mut self,
        cx: &mut Context,
        gossip: &Plumtree,
        message: &Arrival,
        is_later_run: bool,
    ) {
        // An own message has come over no link, and needs no start.
        let Some(from) = message.from.map(|link| link.conn) else { return };
        let tag = message.tag;
        let number = message.gossip.number;

        if let Some(sequence) = self.origins.get_mut(&tag) {
            sequence.lowest = sequence.lowest.min(number);
            if let Some(next) = sequence.next {
                // The start is known. Unordered messages are delivered at once, so their numbers
                // are skipped.
                sequence.next = Some(gossip.list().skip_unordered(&tag, next));

                // The sender has earlier messages than the neighbour that was asked. A comparison
                // finds those in any order, so this one need not be its first.
                if number < next && !sequence.has_delivered {
                    sequence.next = None;
                    if number == 1 || !self.ask(cx, tag, from) {
                        self.start(cx, gossip, tag, number);
                    }
                }
                return;
            }
            // A neighbour was asked for the start already. Only message 1 makes its answer
            // needless.
            if number > 1 {
                return;
            }
        } else {
            self.forget_old(gossip);
            self.origins.insert(tag, Sequence { lowest: number, ..Sequence::default() });
        }

        // This peer has to get all messages of a publisher that started after it, whatever a
        // neighbour has.
        if number == 1 || is_later_run {
            return self.start(cx, gossip, tag, 1);
        }

        // A neighbour that keeps messages for longer may have earlier ones than the sender, so it
        // is asked first. The sender is the fallback.
        if let Some(conn) = gossip.links.with_longer_history(from)
            && self.ask(cx, tag, conn)
        {
            self.origins.entry(tag).and_modify(|sequence| sequence.unasked_sender = Some(from));
            return;
        }

        // If the sender's release cannot answer either, the deliveries start with this message.
        let can_answer = self.ask(cx, tag, from);
        if !can_answer {
            self.start(cx, gossip, tag, number);
        }
    }

    /// Handles a neighbour's answer where to start. If that neighbour has no message of the origin
    /// yet, the sender of the first message is asked instead.
    pub(crate) fn answered(&mut self, cx: &mut Context, gossip: &Plumtree, tag: Tag, number: u64) {
        let sender = self.origins.get_mut(&tag).and_then(|sequence| sequence.unasked_sender.take());
        let is_asked_again =
            number == NO_START && sender.is_some_and(|conn| self.ask(cx, tag, conn));
        if !is_asked_again {
            self.start(cx, gossip, tag, number);
        }
    }

    /// Asks a neighbour at which number the messages of an origin start, unless one was delivered.
    /// Returns false if the connection is of another kind, so that the caller should not wait.
    pub(crate) fn ask(&self, cx: &mut Context, tag: Tag, conn: Conn) -> bool {
        // If that link has ended, any other one is asked. Without a link the start stays unknown,
        // and the stalled wait asks again.
        let is_open = cx.connections.get(conn).is_some();
        let open_link = if is_open { Some(conn) } else { cx.links().first().copied() };
        let Some(conn) = open_link else { return true };

        let can_answer =
            matches!(cx.connections.get(conn), Some(Session::Neighbour(_) | Session::Sync { .. }));
        let can_wait = !cx.config.delivery_wait.is_zero();
        let needs_start = self.origins.get(&tag).is_some_and(|sequence| !sequence.has_delivered);
        if can_answer && can_wait && needs_start {
            cx.turn().send(conn, Ordered::AskStart(tag));
        }
        can_answer
    }

    /// Handles a neighbour's question where to start. The answer is the lowest number that this
    /// peer can pass on.
    pub(crate) fn asked(&mut self, cx: &mut Context, gossip: &Plumtree, tag: Tag, conn: Conn) {
        let next = match self.origins.get_mut(&tag) {
            // This peer does not know the start itself, and answers once it does.
            Some(Sequence { next: None, askers, .. }) => {
                askers.retain(|asker| *asker != conn && cx.connections.get(*asker).is_some());
                return askers.push(conn);
            }
            Some(sequence) => sequence.next,
            None => None,
        };

        let lowest = gossip.start_for(cx.now(), conn, &tag).into_iter().chain(next).min();
        cx.turn().send(conn, Ordered::Start(tag, lowest.unwrap_or(NO_START)));
    }

    /// Sets the first number of an origin, unless a message was delivered.
    fn start(&mut self, cx: &mut Context, gossip: &Plumtree, tag: Tag, number: u64) {
        if let Some(sequence) = self.origins.get_mut(&tag)
            && !sequence.has_delivered
        {
            sequence.next = Some(gossip.list().skip_unordered(&tag, number.min(sequence.lowest)));
            self.answer_askers(cx, gossip, tag);
        }
    }

    /// Notes a delivery. A late message does not move the next number back.
    pub(crate) fn delivered(&mut self, cx: &mut Context, gossip: &Plumtree, message: &Arrival) {
        let tag = message.tag;
        let after = message.gossip.end();
        let sequence = self.origins.entry(tag).or_default();
        sequence.next = sequence.next.max(Some(gossip.list().skip_unordered(&tag, after)));
        sequence.has_delivered = true;

        if !sequence.askers.is_empty() {
            self.answer_askers(cx, gossip, tag);
        }
    }

    /// Answers the neighbours that have asked for the start before it was known here.
    fn answer_askers(&mut self, cx: &mut Context, gossip: &Plumtree, tag: Tag) {
        let Some(sequence) = self.origins.get_mut(&tag) else { return };
        for conn in std::mem::take(&mut sequence.askers) {
            if cx.connections.get(conn).is_some() {
                self.asked(cx, gossip, tag, conn);
            }
        }
    }

    /// Drops the origins that the message list has forgotten, whenever the number of origins has
    /// doubled.
    fn forget_old(&mut self, gossip: &Plumtree) {
        if self.origins.len() >= FEW_ORIGINS.max(2 * self.kept) {
            self.origins.retain(|tag, _| gossip.list().by_tag(tag).is_some());
            self.kept = self.origins.len();
        }
    }
}
