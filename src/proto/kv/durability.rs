//! Actions that wait until the changes that they depend on are on disk.
//!
//! Actions run in the order in which they were requested. Each waits until all changes submitted
//! before it are durable.

use std::collections::VecDeque;
use std::sync::Arc;

use super::renumbering::Renumbering;
use super::request::{Copies, KeyChange, Reply, StoreChange, StoreError};
use super::shown::Shown;
use super::write::Write;
use crate::proto::base::version_vector::{Dot, VersionVector};
use crate::proto::flow::payloads::Payloads;
use crate::proto::machine::claims::Fence;
use crate::proto::machine::operator::OperatorReply;
use crate::proto::machine::turn::PeerTurn;
use crate::proto::machine::{Conn, DiskRoom};
use crate::proto::message::{Envelope, StoreSync};

/// Maximum bytes queued for the disk. Beyond it, writes from other replicas are dropped and later
/// recovered by anti-entropy. Clients are throttled anyway, because they wait for their answers.
const MAX_UNWRITTEN: usize = 64 << 20;
/// Bytes of room below which a disk counts as full before it has refused a write. A short value
/// takes half of them.
const LEAST_ROOM: u64 = 1 << 10;
/// Bytes of room with which a disk does not count as full, whatever it has refused. The longest
/// value fits.
const AMPLE_ROOM: u64 = 3 << 20;
/// Free bytes that a snapshot leaves while it replaces the stored values. The database needs them
/// for the commits that free the pages of those values.
const ROOM_TO_REPLACE: u64 = 16 << 20;

/// The answer to a client's write, which leaves once enough replicas have the write.
#[derive(Debug)]
pub(crate) struct Uncopied {
    pub token: u64,
    pub reply: Reply,
    pub copies: Copies,
    pub fences: Vec<Fence>,
}

/// An action that runs once the changes that it depends on are durable.
#[derive(Debug)]
pub(crate) enum DeferredAction {
    /// Push own writes to the neighbours. It follows the batch with these writes, so it always
    /// waits. The replica performs it.
    PushWrites(Vec<Arc<Write>>),
    /// Send a message that shows the state of this replica, and carries no writes.
    Show(Conn, Envelope),
    /// Send a message of the store.
    Send(Conn, StoreSync),
    /// Signal that the writes of an accepted offer have been sent.
    EndOffer(Conn),
    Close(Conn),
    /// Answer the client's request with this token.
    Answer(u64, Reply),
    /// Begin the wait of a client's write for further copies.
    AwaitCopies(Box<Uncopied>),
    /// Answer the operator's command with this token.
    Operated(u64, OperatorReply),
    /// Report changes to the program that follows the store, with the number of omitted changes.
    NotifyFollower(Vec<KeyChange>, u64),
}

impl DeferredAction {
    /// If this action pushes writes, adds the first one of each replica name that `firsts` has no
    /// entry for.
    fn add_first_writes(&self, firsts: &mut VersionVector) {
        let Self::PushWrites(writes) = self else { return };
        for write in writes {
            if firsts.get(&write.dot.replica) == 0 {
                firsts.add(&write.dot);
            }
        }
    }

    /// Gives up an action that waits for the disk, because the disk has stopped answering. A client
    /// or operator gets an error. Returns true if the action is dealt with, and false if it has to
    /// stay in the queue.
    fn refuse(&self, turn: &mut PeerTurn<'_>, sent: &mut Payloads) -> bool {
        match self {
            Self::Answer(token, reply) => {
                turn.stored(*token, Err(StoreError::DiskStalled.instead_of(reply)));
            }
            Self::AwaitCopies(write) => {
                turn.stored(write.token, Err(StoreError::DiskStalled.instead_of(&write.reply)));
            }
            Self::Operated(token, _) => {
                turn.operated(
                    *token,
                    OperatorReply::Asked(Err(StoreError::DiskStalled.to_string())),
                );
            }
            // These are dropped. Otherwise each round of anti-entropy would add another one to the
            // queue.
            Self::Send(_, StoreSync::Context { .. } | StoreSync::Writes(_)) => {}
            // This signal ends a transfer of writes. It is sent at once, because the neighbour
            // fetches from no other replica until it arrives.
            Self::EndOffer(conn) => sent.send_end(turn, *conn),
            _ => return false,
        }
        true
    }
}

#[derive(Debug)]
struct Deferred {
    /// The batch that has to be on disk first.
    batch: u64,
    action: DeferredAction,
}

/// The batches that are not on disk yet, and the actions that wait for them.
#[derive(Debug, Default)]
pub(crate) struct DurableQueue {
    /// Number of the last batch that is on disk.
    durable: u64,
    /// Bytes of each batch that is not durable yet.
    unwritten_batches: VecDeque<usize>,
    /// The sum of `unwritten_batches`.
    unwritten_bytes: usize,
    deferred: VecDeque<Deferred>,
    /// For each name, the first own write in `deferred`.
    first_unconfirmed: VersionVector,
    /// None if the host does not report it.
    room: Option<DiskRoom>,
    /// Bytes of the last write of a client that the disk has refused, until it has room for them.
    refused: u64,
    /// The payloads of the present turn.
    pub sent: Payloads,
    /// The writes in the answers and changes that have left this queue.
    pub shown: Shown,
    /// The writes that have reached the disk in the present turn, and now wait for their copies.
    pub uncopied: Vec<Uncopied>,
    is_stalled: bool,
}

impl DurableQueue {
    /// Submits changes to the disk as one batch.
    pub(super) fn persist(&mut self, turn: &mut PeerTurn<'_>, changes: Vec<StoreChange>) {
        let bytes = changes.iter().map(StoreChange::size).sum();
        self.unwritten_batches.push_back(bytes);
        self.unwritten_bytes += bytes;
        turn.persist(self.last_batch(), changes);
    }

    /// Records that all batches up to `batch` are on disk, and runs the actions that waited for
    /// them. Only the caller can push writes to the neighbours. So at such an action it returns the
    /// writes, and has to be called again until it returns None.
    pub(crate) fn persisted(
        &mut self,
        turn: &mut PeerTurn<'_>,
        batch: u64,
    ) -> Option<Vec<Arc<Write>>> {
        while self.durable < batch.min(self.last_batch()) {
            self.durable += 1;
            self.unwritten_bytes -= self.unwritten_batches.pop_front().unwrap_or(0);
        }

        while self.deferred.front().is_some_and(|first| first.batch <= self.durable) {
            let Deferred { action, .. } = self.deferred.pop_front()?;
            if let Some(writes) = self.perform(turn, action) {
                return Some(writes);
            }
        }

        // The pushes that are still queued have exactly the own writes that are not on disk yet. So
        // the record of the first such write under each name is rebuilt from them.
        self.first_unconfirmed = VersionVector::new();
        for Deferred { action, .. } in &self.deferred {
            action.add_first_writes(&mut self.first_unconfirmed);
        }
        None
    }

    /// Changes the dots in all that waits for the disk. Waiting pushes are dropped, because the
    /// neighbours get renumbered writes in a snapshot.
    pub(super) fn renumber(&mut self, renumbering: &Renumbering) {
        self.shown.renumber(renumbering);
        self.first_unconfirmed = VersionVector::new();
        self.deferred.retain(|deferred| !matches!(deferred.action, DeferredAction::PushWrites(_)));

        for Deferred { action, .. } in &mut self.deferred {
            match action {
                DeferredAction::Answer(_, reply) => renumbering.change_reply(reply),
                DeferredAction::AwaitCopies(write) => renumbering.change_reply(&mut write.reply),
                DeferredAction::NotifyFollower(changes, _) => {
                    for change in changes {
                        renumbering.change_seen(&mut change.seen);
                    }
                }
                _ => {}
            }
        }
    }

    /// The first own write that waits for the disk, for each of this replica's names. Anchors and
    /// seals have names of their own, and as heads of the store they may stand for the writes of a
    /// release.
    pub(crate) fn first_unconfirmed(&self) -> &VersionVector {
        &self.first_unconfirmed
    }

    /// The *confirmed* writes: the store's `context` without the own writes that wait for the disk.
    /// No neighbour can get the waiting writes yet.
    pub(crate) fn confirmed(&self, context: &VersionVector) -> VersionVector {
        let mut context = context.clone();
        let first_unconfirmed = self.first_unconfirmed.iter();
        let last_confirmed =
            first_unconfirmed.map(|(name, first)| Dot { replica: name.clone(), count: first - 1 });
        context.set_all(last_confirmed.collect());
        context
    }

    /// The writes of the store's `context` that a neighbour can get. An own write that waits for
    /// the disk counts, because it may still be confirmed. It no longer counts once the disk has
    /// stalled, because its client has got an error then.
    pub(crate) fn deliverable(&self, context: &VersionVector) -> VersionVector {
        if self.is_stalled { self.confirmed(context) } else { context.clone() }
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.is_stalled
    }

    /// Notes whether the disk has stopped answering. Meanwhile no caller waits for it.
    pub(super) fn set_stalled(&mut self, turn: &mut PeerTurn<'_>, is_stalled: bool) {
        self.is_stalled = is_stalled;
        if is_stalled {
            self.deferred.retain(|deferred| !deferred.action.refuse(turn, &mut self.sent));
        }
    }

    /// Whether the disk backlog exceeds `MAX_UNWRITTEN`, so that replicated writes should be
    /// dropped.
    pub(crate) fn is_far_behind(&self) -> bool {
        self.unwritten_bytes > MAX_UNWRITTEN
    }

    pub(crate) fn unwritten_bytes(&self) -> usize {
        self.unwritten_bytes
    }

    /// Number of the last batch that was given to the disk.
    pub(crate) fn last_batch(&self) -> u64 {
        self.durable + self.unwritten_batches.len() as u64
    }

    pub(crate) fn is_durable(&self, batch: u64) -> bool {
        batch <= self.durable
    }

    /// Whether any message for this link waits for the disk.
    pub(crate) fn has_messages_for(&self, link: Conn) -> bool {
        let mut actions = self.deferred.iter().map(|deferred| &deferred.action);
        actions.any(|action| matches!(action, DeferredAction::Send(conn, _) if *conn == link))
    }

    pub(crate) fn room(&self) -> Option<DiskRoom> {
        self.room
    }

    pub(crate) fn set_room(&mut self, room: DiskRoom) {
        self.room = Some(room);
        if self.refused <= room.for_clients {
            self.refused = 0;
        }
    }

    /// Whether the disk has room for changes of this many bytes that a client requests. Remembers a
    /// refusal.
    pub(crate) fn admit_for_client(&mut self, bytes: usize) -> bool {
        let fits =
            self.room.is_none_or(|room| (self.unwritten_bytes + bytes) as u64 <= room.for_clients);
        if !fits {
            self.refused = (bytes as u64).min(AMPLE_ROOM);
        }
        fits
    }

    /// Whether the disk has room for hardly any value of a client, or still has none for the last
    /// refused one.
    pub(crate) fn is_full(&self) -> bool {
        self.room.is_some_and(|room| room.for_clients < self.refused.max(LEAST_ROOM))
    }

    /// Whether the disk has room for changes of this many bytes that another replica has accepted.
    pub(crate) fn has_room_for_replica(&self, bytes: usize) -> bool {
        bytes as u64 <= self.room_for_replicas()
    }

    /// Whether the journal has room for `bytes` more of a snapshot, and the database for the
    /// `growth` of the store. The other new values take the pages of those that they replace.
    pub(crate) fn has_room_to_replace(&self, bytes: usize, growth: usize) -> bool {
        // The pages of the database may be half empty.
        let needed = (self.unwritten_bytes + bytes + 2 * growth) as u64 + ROOM_TO_REPLACE;
        needed <= self.room.unwrap_or(DiskRoom::UNLIMITED).free
    }

    /// Bytes that the disk can still take for the writes of other replicas, beyond the batches on
    /// their way to it.
    pub(crate) fn room_for_replicas(&self) -> u64 {
        let room = self.room.unwrap_or(DiskRoom::UNLIMITED).for_replicas;
        room.saturating_sub(self.unwritten_bytes as u64)
    }

    /// Runs an action once all batches given to the disk so far are durable.
    pub(crate) fn when_durable(&mut self, turn: &mut PeerTurn<'_>, action: DeferredAction) {
        if self.unwritten_batches.is_empty() {
            self.perform(turn, action);
            return;
        }
        if self.is_stalled && action.refuse(turn, &mut self.sent) {
            return;
        }

        action.add_first_writes(&mut self.first_unconfirmed);
        self.deferred.push_back(Deferred { batch: self.last_batch(), action });
    }

    /// Sends a message over a link once all batches given to the disk so far are durable.
    pub(crate) fn send_when_durable(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        message: StoreSync,
    ) {
        self.when_durable(turn, DeferredAction::Send(conn, message));
    }

    /// Sends a message now, and counts its writes or versions.
    pub(crate) fn send(&mut self, turn: &mut PeerTurn<'_>, conns: Vec<Conn>, message: StoreSync) {
        let bytes = message.payload_bytes();
        self.sent.send(turn, conns, message, bytes);
    }

    /// Runs an action that has waited for the disk. This queue does not know the neighbours, so it
    /// returns writes that are to be pushed, for the caller to send.
    ///
    /// `shown` records the writes that a program here gets to see, because its later messages and
    /// lock releases depend on them.
    fn perform(
        &mut self,
        turn: &mut PeerTurn<'_>,
        action: DeferredAction,
    ) -> Option<Vec<Arc<Write>>> {
        match action {
            DeferredAction::PushWrites(writes) => return Some(writes),
            DeferredAction::Show(conn, answer) => turn.send(conn, answer),
            DeferredAction::Send(conn, message) => self.send(turn, vec![conn], message),
            DeferredAction::EndOffer(conn) => self.sent.send_end(turn, conn),
            DeferredAction::Close(conn) => turn.close(conn),
            DeferredAction::Answer(token, reply) => {
                self.shown.add_answer(&reply);
                turn.stored(token, reply);
            }
            DeferredAction::AwaitCopies(write) => {
                self.shown.add_answer(&write.reply);
                self.uncopied.push(*write);
            }
            DeferredAction::Operated(token, outcome) => turn.operated(token, outcome),
            DeferredAction::NotifyFollower(changes, missed) => {
                self.shown.add_changes(&changes);
                turn.changed(changes, missed);
            }
        }
        None
    }
}
