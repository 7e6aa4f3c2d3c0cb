//! Writes of other replicas that wait for a later turn.
//!
//! During an import or a mass expiry, several links deliver thousands of writes at once. A turn
//! applies only some hundred. The others wait here in their order, with the contexts between them.

use std::collections::VecDeque;
use std::sync::Arc;

use super::{Breach, Conn, Limit, OpenPaths, PeerTurn, Replication, StoreSync, Time, Write};
use crate::proto::base::bound::Bound;
use crate::proto::base::sorted::SortedSet;
use crate::proto::flow::Flow;
use crate::proto::kv::message::ReplicaMessage;
use crate::proto::message::signal::Exchange;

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
struct Waiting {
    conn: Conn,
    message: ReplicaMessage,
    bytes: usize,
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
    breached: SortedSet<Conn>,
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
    pub fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Number of writes that the turn at `now` may still apply.
    pub fn allowance(&self, now: Time) -> usize {
        let applied = self.applied_at(now);
        Bound::Applied.applied_to(applied + 1, MAX_APPLIED).saturating_sub(applied)
    }

    fn applied_at(&self, now: Time) -> usize {
        if self.last_turn == now { self.applied } else { 0 }
    }

    /// Counts writes that were applied or buffered.
    pub fn count(&mut self, now: Time, writes: usize) {
        self.applied = self.applied_at(now) + writes;
        self.last_turn = now;
    }

    /// Makes these writes the next ones to be handled.
    pub fn put_back(&mut self, conn: Conn, writes: Vec<Arc<Write>>) {
        if !writes.is_empty() {
            let message = StoreSync::Writes(writes).into();
            let bytes = size_of(&message).unwrap_or(0);
            self.bytes += bytes;
            self.messages.push_front(Waiting { conn, message, bytes });
        }
    }

    /// The writes of a link that has ended stay, because they may be the last ones of a leaving
    /// peer.
    pub fn link_down(&mut self, conn: Conn) {
        self.breached.remove(&conn);
    }
}

impl Replication {
    /// Puts a received message at the end of the backlog, so that it does not overtake waiting
    /// writes. Returns the message if it can be handled at once: the backlog is empty, or the
    /// message is of a kind that never waits.
    pub(super) fn defer(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        message: ReplicaMessage,
    ) -> Result<Option<ReplicaMessage>, Breach> {
        let backlog = &mut self.backlog;

        // A message from the backlog was invalid. A link can be closed only while one of its
        // messages arrives, so that happens now.
        if backlog.breached.remove(&conn) {
            return Err(Breach);
        }

        if backlog.is_empty() {
            return Ok(Some(message));
        }
        let Some(bytes) = size_of(&message) else { return Ok(Some(message)) };

        // A full backlog drops the message. Anti-entropy brings its writes again.
        if backlog.bytes + bytes > MAX_BACKLOG {
            turn.over_limit(Limit::Unwritten, None);
        } else {
            backlog.bytes += bytes;
            backlog.messages.push_back(Waiting { conn, message, bytes });
        }
        Ok(None)
    }

    /// Receives the writes again that wait for their causal past, which a snapshot may have
    /// brought.
    pub(super) fn retry_waiting(
        &mut self,
        turn: &mut PeerTurn<'_>,
        flow: &mut Flow,
        paths: &OpenPaths,
    ) {
        let waiting = self.store.take_waiting();
        // They were checked when they arrived, so the result is of no use.
        let _ = self.on_writes(turn, flow, NO_LINK, waiting, paths);
    }

    /// Handles the first messages of the backlog, as many as one turn allows.
    pub(super) fn continue_backlog(
        &mut self,
        turn: &mut PeerTurn<'_>,
        flow: &mut Flow,
        paths: &OpenPaths,
    ) {
        let mut handled = 0;
        while handled < MAX_HANDLED
            && self.backlog.allowance(turn.now) > 0
            && let Some(Waiting { conn, message, bytes }) = self.backlog.messages.pop_front()
        {
            self.backlog.bytes -= bytes;
            handled += bytes;

            // Of a link that has ended, only the writes still count. They may be the last ones of a
            // leaving peer.
            let is_up = paths.all.contains(&conn);
            let has_writes =
                matches!(message, ReplicaMessage::Sync(StoreSync::Write(_) | StoreSync::Writes(_)));
            if !is_up && !has_writes {
                continue;
            }

            // Handling the message may create the rate limits of an ended link anew, so they are
            // removed again. A link with an invalid message is closed at its next message.
            let result = self.dispatch(turn, flow, conn, message, paths);
            if !is_up {
                self.neighbours.link_down(conn);
            } else if result.is_err() {
                self.backlog.breached.insert(conn);
            }
        }
    }
}
