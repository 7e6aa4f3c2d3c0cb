//! Actions that wait until the changes that they depend on are on disk.
//!
//! Answers and reports wait until all changes before them are durable, and keep their order. So no
//! client sees a write that this replica's disk lacks, and no neighbour counts it as a copy.
//!
//! Writes for the neighbours wait in a queue of their own, and only for the last *held* batch. A
//! client's write is usually not held. It travels while this disk syncs, so the client waits for
//! two disks at once, as with a leader in Raft (Ongaro, 2014, section 10.2.1). For example, A sends
//! `A:5` to B, and crashes before its sync. The client gets no answer. If B has synced `A:5`, the
//! write takes effect, and A fetches it after its restart. Otherwise no client has seen it.
//!
//! So a replica may have a write of another one that is on no disk. A lock's next holder must not
//! depend on such a write (`first_unwritten`).

use std::collections::VecDeque;
use std::sync::Arc;

use super::renumbering::Renumbering;
use super::request::{Copies, KeyChange, Reply, StoreChange, StoreError};
use super::shown::Shown;
use super::unwritten::UnwrittenWrites;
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

/// The origin of a batch of writes, which decides when they may be sent to the neighbours.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// Another replica has made them. They are sent at once.
    Received,
    /// This replica has made them. They are sent while its disk syncs.
    Own,
    /// This replica has made them. Neither they nor later writes are sent before they are on disk.
    Held,
}

/// An action that runs once the changes that it depends on are durable.
#[derive(Debug)]
pub(crate) enum DeferredAction {
    /// Push own writes to the neighbours. The replica performs it (`DurableQueue::next_push`).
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

/// A batch of changes on its way to the disk.
#[derive(Debug)]
struct UnwrittenBatch {
    bytes: usize,
    /// Its last write under each name.
    writes: VersionVector,
}

/// The batches that are not on disk yet, and the actions that wait for them.
#[derive(Debug, Default)]
pub(crate) struct DurableQueue {
    /// Number of the last batch that is on disk.
    durable: u64,
    /// Number of the last batch that has to be on disk before any write is sent.
    held: u64,
    unwritten_batches: VecDeque<UnwrittenBatch>,
    /// The bytes of `unwritten_batches`.
    unwritten_bytes: usize,
    /// The writes of `unwritten_batches`.
    unwritten: UnwrittenWrites,
    /// Those of them that this replica has made.
    unconfirmed: UnwrittenWrites,
    /// The actions that wait for all earlier batches.
    deferred: VecDeque<Deferred>,
    /// The actions that send writes, and wait only for held batches.
    outgoing: VecDeque<Deferred>,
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
    /// The last write of the present turn that is sent before its sync, and will wait for copies.
    pub sent_ahead: Option<Dot>,
    is_stalled: bool,
}

impl DurableQueue {
    /// Submits changes other than writes to the disk, as one held batch.
    pub(super) fn persist(&mut self, turn: &mut PeerTurn<'_>, changes: Vec<StoreChange>) {
        self.persist_writes(turn, changes, Origin::Held);
    }

    /// Submits writes and the changes that they cause to the disk, as one batch.
    pub(super) fn persist_writes(
        &mut self,
        turn: &mut PeerTurn<'_>,
        changes: Vec<StoreChange>,
        origin: Origin,
    ) {
        let mut batch = UnwrittenBatch { bytes: 0, writes: VersionVector::new() };
        for change in &changes {
            batch.bytes += change.size();
            let StoreChange::Write(write) = change else { continue };
            batch.writes.add(&write.dot);
            self.unwritten.add(&write.dot);
            if origin != Origin::Received {
                self.unconfirmed.add(&write.dot);
            }
        }

        self.unwritten_bytes += batch.bytes;
        self.unwritten_batches.push_back(batch);
        if origin == Origin::Held {
            self.held = self.last_batch();
        }
        turn.persist(self.last_batch(), changes);
    }

    /// Records that all batches up to `batch` are on disk. `next_push` and `run_deferred` have to
    /// follow.
    pub(super) fn mark_durable(&mut self, batch: u64) {
        while self.durable < batch
            && let Some(written) = self.unwritten_batches.pop_front()
        {
            self.durable += 1;
            self.unwritten_bytes -= written.bytes;
            self.unwritten.remove(&written.writes);
            self.unconfirmed.remove(&written.writes);
        }
    }

    /// Runs the actions whose batches are on disk.
    pub(super) fn run_deferred(&mut self, turn: &mut PeerTurn<'_>) {
        while let Some(due) = self.deferred.pop_front_if(|first| first.batch <= self.durable) {
            self.perform(turn, due.action);
        }
    }

    /// Sends the writes that no longer wait for a held batch. Only the caller can push writes to
    /// the neighbours. So at a push it returns the writes, and has to be called again until it
    /// returns None.
    pub(super) fn next_push(&mut self, turn: &mut PeerTurn<'_>) -> Option<Vec<Arc<Write>>> {
        while let Some(due) = self.outgoing.pop_front_if(|first| first.batch <= self.durable) {
            if let Some(writes) = self.perform(turn, due.action) {
                return Some(writes);
            }
        }
        None
    }

    /// Whether `next_push` has work.
    pub(crate) fn has_due_push(&self) -> bool {
        self.outgoing.front().is_some_and(|first| self.is_durable(first.batch))
    }

    /// Changes the dots in all that waits for the disk. Waiting pushes are dropped, because the
    /// neighbours get renumbered writes in a snapshot.
    pub(super) fn renumber(&mut self, renumbering: &Renumbering) {
        self.shown.renumber(renumbering);
        self.unconfirmed = UnwrittenWrites::default();
        self.sent_ahead = None;
        self.outgoing.retain(|deferred| !matches!(deferred.action, DeferredAction::PushWrites(_)));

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
        self.unconfirmed.first()
    }

    /// The first write that waits for the disk, for each name of any replica. It may be on no disk
    /// at all, because its writer has sent it before its own sync.
    pub(crate) fn first_unwritten(&self) -> &VersionVector {
        self.unwritten.first()
    }

    /// The *confirmed* writes: the store's `context` without the own writes that wait for the disk.
    pub(crate) fn confirmed(&self, context: &VersionVector) -> VersionVector {
        let mut context = context.clone();
        let first_unconfirmed = self.first_unconfirmed().iter();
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
            self.outgoing.retain(|deferred| !deferred.action.refuse(turn, &mut self.sent));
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

    /// Number of the last batch that has to be on disk before any write is sent.
    pub(super) fn last_held_batch(&self) -> u64 {
        self.held
    }

    pub(crate) fn is_durable(&self, batch: u64) -> bool {
        batch <= self.durable
    }

    /// Whether any message for this link waits for the disk.
    pub(crate) fn has_messages_for(&self, link: Conn) -> bool {
        let mut actions =
            self.deferred.iter().chain(&self.outgoing).map(|deferred| &deferred.action);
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

        self.deferred.push_back(Deferred { batch: self.last_batch(), action });
    }

    /// Runs an action that sends writes or ends their transfer, once no batch is held. A push waits
    /// at least for the next call of `next_push`.
    pub(super) fn when_unheld(&mut self, turn: &mut PeerTurn<'_>, action: DeferredAction) {
        let is_push = matches!(action, DeferredAction::PushWrites(_));
        if !is_push && self.outgoing.is_empty() && self.is_durable(self.held) {
            self.perform(turn, action);
            return;
        }
        if self.is_stalled && action.refuse(turn, &mut self.sent) {
            return;
        }

        self.outgoing.push_back(Deferred { batch: self.held, action });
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
