//! Writes of other replicas that wait for a later turn.
//!
//! During an import or a mass expiry, several links deliver thousands of writes at once. A turn
//! applies only some hundred. The others wait here in their order, with the contexts between them.

use std::collections::VecDeque;
use std::sync::Arc;

use super::{
    BTreeSet, Breach, Conn, Exchange, Limit, PeerTurn, ReplicaMessage, StoreSync, Time, Write,
};
use crate::proto::base::bound::Bound;

/// Maximum number of received writes that one turn applies or buffers. In a large store each takes
/// some microseconds.
const MAX_APPLIED: usize = 500;
/// Maximum bytes of received messages that wait. Further ones are dropped, and anti-entropy brings
/// their writes again.
const MAX_BACKLOG: usize = 32 << 20;
/// Maximum bytes of waiting messages that one turn handles. Duplicates do not count as applied.
const MAX_HANDLED: usize = 1 << 20;
/// Approximate bytes of a waiting message without its content.
const MESSAGE_BYTES: usize = 256;
/// The link of writes that have waited for their causal past. They have their deadlines already.
pub(super) const NO_LINK: Conn = Conn::MAX;

/// A message that waits for a later turn.
#[derive(Debug)]
pub(super) struct Waiting {
    pub conn: Conn,
    pub message: ReplicaMessage,
    pub bytes: usize,
}

#[derive(Debug, Default)]
pub(super) struct Backlog {
    messages: VecDeque<Waiting>,
    /// Bytes of all waiting messages.
    bytes: usize,
    /// The time of the last turn that has applied writes.
    last_turn: Time,
    /// Number of writes that that turn has applied or buffered.
    applied: usize,
    /// Links on which a waiting message was invalid. Their next message closes them.
    breached: BTreeSet<Conn>,
}

/// Approximate bytes of a message that may have to wait. None for those of snapshots, which have
/// steps of their own.
fn size_of(message: &ReplicaMessage) -> Option<usize> {
    let content = match message {
        ReplicaMessage::Sync(writes @ (StoreSync::Write(_) | StoreSync::Writes(_))) => {
            writes.payload_bytes()
        }
        // These wait too. An earlier answer to them would request the writes that wait before them.
        ReplicaMessage::Sync(StoreSync::Context { context, .. })
        | ReplicaMessage::Exchange(Exchange::Offer(context)) => context.size(),
        ReplicaMessage::Exchange(Exchange::End) => 0,
        _ => return None,
    };
    Some(MESSAGE_BYTES + content)
}

impl Backlog {
    pub(crate) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// The *allowance* of the turn at `now`: the number of writes that it may still apply.
    pub(crate) fn allowance(&self, now: Time) -> usize {
        let applied = self.applied_at(now);
        Bound::Applied.applied_to(applied + 1, MAX_APPLIED).saturating_sub(applied)
    }

    fn applied_at(&self, now: Time) -> usize {
        if self.last_turn == now { self.applied } else { 0 }
    }

    /// Counts writes that were applied or buffered.
    pub(crate) fn count(&mut self, now: Time, writes: usize) {
        self.applied = self.applied_at(now) + writes;
        self.last_turn = now;
    }

    /// Makes these writes the next ones to be handled.
    pub(crate) fn put_back(&mut self, conn: Conn, writes: Vec<Arc<Write>>) {
        if !writes.is_empty() {
            let message = StoreSync::Writes(writes).into();
            let bytes = size_of(&message).unwrap_or(0);
            self.bytes += bytes;
            self.messages.push_front(Waiting { conn, message, bytes });
        }
    }

    /// The writes of a link that has ended stay, because they may be the last ones of a leaving
    /// peer.
    pub(crate) fn link_down(&mut self, conn: Conn) {
        self.breached.remove(&conn);
    }

    /// Puts a received message at the end of the backlog, so that it does not overtake waiting
    /// writes. Returns the message if it can be handled at once: the backlog is empty, or the
    /// message is of a kind that never waits.
    pub(crate) fn defer(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        message: ReplicaMessage,
    ) -> Result<Option<ReplicaMessage>, Breach> {
        // A message from the backlog was invalid. A link can be closed only while one of its
        // messages arrives, so that happens now.
        if self.breached.remove(&conn) {
            return Err(Breach);
        }

        if self.is_empty() {
            return Ok(Some(message));
        }
        let Some(bytes) = size_of(&message) else { return Ok(Some(message)) };

        // A full backlog drops the message. Anti-entropy brings its writes again.
        if self.bytes + bytes > MAX_BACKLOG {
            turn.over_limit(Limit::Unwritten, None);
        } else {
            self.bytes += bytes;
            self.messages.push_back(Waiting { conn, message, bytes });
        }
        Ok(None)
    }

    /// Takes the first message, unless the turn at `now` has done its share. It has `handled`
    /// waiting messages of this many bytes so far.
    pub(crate) fn pop(&mut self, now: Time, handled: usize) -> Option<Waiting> {
        if handled >= MAX_HANDLED || self.allowance(now) == 0 {
            return None;
        }
        self.messages.pop_front().inspect(|first| self.bytes -= first.bytes)
    }

    /// Notes that a waiting message of this link was invalid.
    pub(crate) fn mark_breached(&mut self, conn: Conn) {
        self.breached.insert(conn);
    }
}
