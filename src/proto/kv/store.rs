//! The state of one replica of the store.
//!
//! A write takes the next dot of its replica and carries its causal past. It names the versions
//! that it replaces: those of its key that the writer had seen. A write is never applied before its
//! past. Until then it waits, within limits. If a write was dropped or lost on the way, a
//! comparison of contexts finds it. The writes of a batch are applied in one step, so no context
//! ends inside a batch.
//!
//! The newest writes are kept in the order in which they were applied, so that another replica gets
//! just those that it lacks. A replica that lacks older ones gets a snapshot ([`super::snapshot`]).

use std::collections::VecDeque;
use std::sync::Arc;

use super::anchors::Anchors;
use super::causal_buffer::CausalBuffer;
use super::checksums::LastWrites;
use super::metadata::Bounds;
use super::seal::Seals;
use super::table::Table;
use super::unfinished::UnfinishedBatches;
use super::value::{Value, ValueError};
use super::write::{Edited, sort_versions};
pub use super::write::{Version, Write};
use crate::proto::base::bound::Bound;
use crate::proto::base::cow_map::Cursor;
use crate::proto::base::replica_name;
use crate::proto::base::replica_name::Replica;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::{Dot, MAX_COUNT, Seen, VersionVector};

/// Longest key in characters that replicas accept from each other. A peer may set a lower limit,
/// which applies only to its own clients.
pub const MAX_KEY: usize = 1_024;
/// Not a valid key: HTTP serves the whole store at this path.
pub(crate) const RESERVED_KEY: &str = "sync";
/// Maximum number of writes that are kept for replicas that lack them.
const MAX_LOG_WRITES: usize = 16_384;
/// Maximum bytes of the writes that are kept for replicas that lack them.
const MAX_LOG_BYTES: usize = 16 << 20;
/// Microseconds by which the Lamport time may be ahead of this replica's clock. A later one comes
/// from a wrong clock or a forged write. If it were followed, the time of later writes would no
/// longer order them.
const MAX_LAMPORT_AHEAD: u64 = 10_000_000;
/// Up to this many missing writes are sent from the log, even if a snapshot would be smaller.
const MIN_SNAPSHOT_WRITES: usize = 512;

/// The result of receiving a write from another replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReceiveResult {
    /// The write was applied with the rest of its batch, and so were those that waited for it. They
    /// are in the order of application.
    Applied(Vec<Arc<Write>>),
    /// It waits for its causal past.
    Held,
    /// It waits for the last write of its batch.
    Unfinished,
    /// It was seen before.
    Known,
    /// The write was buffered, evicting the oldest buffered write. Anti-entropy will resend the
    /// evicted write.
    Dropped,
}

/// Why a write from another replica was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// Its value is invalid, or does not match its `cid`.
    #[error("{0}")]
    Value(#[from] ValueError),
    /// Its key is too long.
    #[error("the key is longer than {MAX_KEY} characters")]
    Key,
    /// Its metadata is malformed or inconsistent.
    #[error("its metadata is invalid")]
    Metadata,
    /// There is no room for one more replica.
    #[error("there are too many replicas, or its name is too long")]
    Replica,
}

/// The latest writes, for replicas that lack only a few.
#[derive(Clone, Debug)]
struct WriteLog {
    writes: VecDeque<Arc<Write>>,
    /// Bytes of the logged writes.
    size: usize,
    /// The log holds every applied write that this version vector does not cover.
    starts_after: VersionVector,
}

impl WriteLog {
    /// An empty log of a replica that has this context.
    fn starting_after(context: &VersionVector) -> Self {
        Self { writes: VecDeque::new(), size: 0, starts_after: context.clone() }
    }

    /// Adds a write that was applied, and drops the oldest writes beyond the limits.
    fn push(&mut self, write: &Arc<Write>, seals: &Seals) {
        self.size += write.size();
        self.writes.push_back(write.clone());

        while (Bound::WriteLog.is_exceeded(self.writes.len(), MAX_LOG_WRITES)
            || self.size > MAX_LOG_BYTES)
            && let Some(oldest) = self.writes.pop_front()
        {
            self.size -= oldest.size();
            self.starts_after.add(&oldest.dot);
            if oldest.is_seal() {
                seals.compact(&mut self.starts_after);
            }
        }
    }
}

/// The heads that a neighbour has reported, and the context for which they stand.
#[derive(Clone, Debug)]
pub(super) struct NeighbourHeads {
    pub context: VersionVector,
    pub heads: VersionVector,
}

/// The state of one replica.
#[derive(Clone, Debug)]
pub struct StoreState {
    pub(super) me: Replica,
    pub(super) lamport: u64,
    /// The writes that this replica has seen. Entries removed by clock compaction are in `seals`.
    pub(super) context: VersionVector,
    pub(super) seals: Seals,
    pub(super) table: Arc<Table>,
    buffer: CausalBuffer,
    pub(super) unfinished: UnfinishedBatches,
    log: WriteLog,
    pub(super) last_writes: LastWrites,
    /// Writes that stand for each delete that was seen, and perhaps for more. It is not kept on
    /// disk. After a start or a snapshot, deletes cannot be distinguished from other writes, so it
    /// then covers all writes that were seen.
    pub(super) deletes: VersionVector,
    /// The *heads*: the writes on which no other one is known to depend. They stand for the whole
    /// context. After a start or a snapshot, these are the last ones of all replicas.
    pub(super) heads: VersionVector,
    /// The last report of a neighbour's heads, until this replica has those writes.
    pub(super) neighbour_heads: Option<NeighbourHeads>,
    pub(super) anchors: Arc<Anchors>,
    /// The entries of the context that no anchor names, with those of the anchors (`anchors`).
    pub(super) unanchored: VersionVector,
    pub(super) bounds: Bounds,
    /// Time for which the replica was down before its recovery, by the wall clock, if that is
    /// known.
    pub(crate) downtime: Option<std::time::Duration>,
}

impl StoreState {
    pub fn new(me: Replica) -> Self {
        Self::recovered(me, VersionVector::new(), 0, [], [])
    }

    /// Rebuilds a replica from its disk. `context` is the version vector of all writes that it has
    /// seen. `seals` are writes that each replace the entries of stopped replicas in that vector,
    /// and must be in dependency order.
    pub fn recovered(
        me: Replica,
        mut context: VersionVector,
        lamport: u64,
        seals: impl IntoIterator<Item = Arc<Write>>,
        versions: impl IntoIterator<Item = (Arc<str>, Vec<Version>)>,
    ) -> Self {
        let mut recovered_seals = Seals::default();
        for seal in seals {
            recovered_seals.insert(&seal);
        }
        recovered_seals.compact(&mut context);

        let mut table = Table::default();
        let mut last_writes = LastWrites::default();
        for (key, mut versions) in versions {
            for version in &mut versions {
                version.intern(&context);
                // An earlier release may have stored JSON that other replicas refuse. It is
                // converted.
                version.value.make_readable();
            }
            sort_versions(&mut versions);
            last_writes.note_versions(&key, &versions);
            table.set(&key, versions);
        }

        // Three vectors normally name only a few writes: `deletes` covers all deletes, `heads` the
        // writes on which no other depends, and `unanchored` those that no anchor (a write that
        // names a whole vector) stands for. The disk does not record them. Each may name too much
        // but not too little, so each starts as the whole context.
        Self {
            me,
            lamport,
            log: WriteLog::starting_after(&context),
            last_writes,
            deletes: context.clone(),
            heads: context.clone(),
            neighbour_heads: None,
            anchors: Arc::default(),
            unanchored: context.clone(),
            bounds: Bounds::default(),
            downtime: None,
            context,
            seals: recovered_seals,
            table: Arc::new(table),
            buffer: CausalBuffer::default(),
            unfinished: UnfinishedBatches::default(),
        }
    }

    /// The same store with other bounds or a planted defect.
    #[cfg(feature = "planted")]
    #[must_use]
    pub fn with_bounds(self, bounds: Bounds) -> Self {
        Self { bounds, ..self }
    }

    /// A copy without the log and the waiting writes. It shares the versions, so it is cheap.
    pub(super) fn fork(&self) -> Self {
        Self {
            me: self.me.clone(),
            lamport: self.lamport,
            context: self.context.clone(),
            seals: self.seals.clone(),
            table: self.table.clone(),
            buffer: CausalBuffer::default(),
            unfinished: UnfinishedBatches::default(),
            log: WriteLog::starting_after(&self.context),
            last_writes: self.last_writes.clone(),
            deletes: self.deletes.clone(),
            heads: self.heads.clone(),
            neighbour_heads: None,
            anchors: self.anchors.clone(),
            unanchored: self.unanchored.clone(),
            bounds: self.bounds,
            downtime: None,
        }
    }

    /// Continues with a fork that has all writes of this state. Returns the state that it replaces.
    pub(super) fn adopt(&mut self, mut fork: Self) -> Self {
        // A fork lacks the waiting writes, and whatever has changed here without a write since it
        // was made.
        fork.me = self.me.clone();
        fork.lamport = fork.lamport.max(self.lamport);
        fork.buffer = std::mem::take(&mut self.buffer);
        self.unfinished.remove_all(|dot| fork.has(dot));
        fork.unfinished = std::mem::take(&mut self.unfinished);
        fork.neighbour_heads = self.neighbour_heads.take();
        fork.anchors = std::mem::take(&mut self.anchors);

        fork.shorten_summary();
        fork.shorten_covers();
        std::mem::replace(self, fork)
    }

    pub fn name(&self) -> &Replica {
        &self.me
    }

    /// Sets the name for future writes. Used when the old name's next dots may already be taken.
    pub fn rename(&mut self, me: Replica) {
        self.me = me;
    }

    /// The *context*: the version vector of all writes that this replica has applied. It lacks the
    /// entries that clock compaction removed.
    pub fn context(&self) -> &VersionVector {
        &self.context
    }

    /// The seals that this replica has seen. A seal is a write that replaces the context entries of
    /// ended incarnations.
    pub fn seals(&self) -> &Seals {
        &self.seals
    }

    /// Number of writes of a replica that were seen.
    pub fn count(&self, replica: &str) -> u64 {
        match self.context.get(replica) {
            0 => self.seals.count(replica),
            count => count,
        }
    }

    /// The dot of the next write under a name.
    pub(super) fn next_dot(&self, replica: Replica) -> Dot {
        Dot { count: self.count(&replica) + 1, replica }
    }

    pub fn has(&self, dot: &Dot) -> bool {
        dot.count <= self.count(&dot.replica)
    }

    /// Whether this replica has seen every write in `clock`.
    pub fn covers(&self, clock: &VersionVector) -> bool {
        self.missing_of(clock).is_none()
    }

    /// A write in `clock` that this replica has not seen, if any.
    fn missing_of(&self, clock: &VersionVector) -> Option<Dot> {
        let mut counts = self.context.zip_counts(clock);
        let lacking = counts
            .find(|(replica, count, here)| here < count && self.seals.count(replica) < *count);
        lacking.map(|(replica, count, _)| Dot { replica: replica.clone(), count })
    }

    /// Whether this replica has seen everything that a client has.
    pub fn is_as_far_as(&self, seen: &Seen) -> bool {
        self.covers(&seen.clock)
            && self.covers(&seen.floor)
            && seen.extra.iter().all(|single| self.has(single))
    }

    /// Whether a replica with this context has everything that this one has.
    pub(crate) fn is_covered_by(&self, context: &VersionVector) -> bool {
        self.seals.view(context).covers(&self.context)
    }

    /// Whether a replica with context `one` has everything that a replica with context `other` has.
    pub(crate) fn is_as_far(&self, one: &VersionVector, other: &VersionVector) -> bool {
        self.seals.view(one).covers(other)
    }

    /// Whether a replica with this context has seen a write.
    pub(crate) fn is_known_with(&self, context: &VersionVector, dot: &Dot) -> bool {
        self.seals.view(context).contains(dot)
    }

    /// The context to send to a replica whose context is `theirs`. Entries removed by clock
    /// compaction are added back if `theirs` still lists them. That replica may lack the seal that
    /// replaces them.
    pub(crate) fn context_for(&self, theirs: &VersionVector) -> VersionVector {
        let only_theirs = self.context.zip_counts(theirs).filter(|(_, _, here)| *here == 0);
        let sealed = only_theirs.map(|(replica, ..)| (replica.clone(), self.seals.count(replica)));
        let context = self.context.with_entries(sealed.filter(|(_, count)| *count > 0));

        // The added entries may make the context larger than the receiver accepts.
        if context.is_sane() { context } else { self.context.clone() }
    }

    pub fn lamport(&self) -> u64 {
        self.lamport
    }

    /// Keys in order.
    pub fn keys(&self) -> impl ExactSizeIterator<Item = &Arc<str>> {
        self.table.iter().map(|(key, _)| key)
    }

    /// Keys and their versions, in order of key.
    pub fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &[Version])> {
        self.table.iter()
    }

    /// The versions of a key, by descending Lamport time, then replica name. The first is the
    /// default version to display.
    pub fn get(&self, key: &str) -> &[Version] {
        self.table.get(key)
    }

    /// The causal past of a relayed write with this version vector. None unless the write is the
    /// next one of exactly one replica, or was seen before.
    pub(super) fn relayed_past(&self, clock: &VersionVector) -> Option<VersionVector> {
        let mut ahead = clock.iter().filter(|(name, count)| self.count(name) < *count);
        let Some((name, count)) = ahead.next() else { return Some(clock.clone()) };

        let is_only_one_ahead = ahead.next().is_none();
        let is_next_write = self.count(name) + 1 == count;
        if !is_only_one_ahead || !is_next_write || replica_name::is_seal_name(name) {
            return None;
        }

        let mut past = clock.without(name);
        past.raise(name, count - 1);
        Some(past)
    }

    /// Applies a write that a replica of another program relays with its own version vector. None
    /// if it was seen before, or if earlier writes are missing, which the caller rules out by
    /// waiting.
    ///
    /// Such a write has no Lamport time, so the sum of its version vector is used instead. That sum
    /// grows with causality too, and is the same at every replica. It is far below the clock times
    /// of other writes, so a relayed write ranks behind its siblings.
    pub(super) fn apply_relayed(
        &mut self,
        now: Time,
        key: &str,
        value: Option<Value>,
        clock: &VersionVector,
    ) -> Option<Arc<Write>> {
        // The entry that is ahead of this replica is the dot of the write. `relayed_past` returns
        // None unless exactly one entry is ahead, and by exactly one write.
        let (replica, count) = clock.iter().find(|(name, count)| self.count(name) < *count)?;
        let past = self.relayed_past(clock)?;

        // The write replaces the versions of its key that are in its past. That includes all
        // earlier writes of its own replica, whose number is kept in `own` and not in `past`.
        let view = self.seals.view(&past);
        let replaced = self.get(key).iter().filter(|version| view.contains(&version.dot));
        let write = Arc::new(Write {
            dot: Dot { replica: replica.clone(), count },
            replaces: replaced.map(|version| version.dot.clone()).collect(),
            past: Seen::of(past.without(replica)),
            own: count - 1,
            lamport: clock.total().min(MAX_COUNT),
            at: now,
            key: key.into(),
            value,
            more: false,
        });
        self.apply(&write);
        Some(write)
    }

    /// Receives a write from another replica.
    ///
    /// # Errors
    ///
    /// If the write is invalid, its value does not match its `cid`, or there is no room for its
    /// replica.
    pub fn receive(&mut self, write: Arc<Write>) -> Result<ReceiveResult, WriteError> {
        self.receive_some(write, usize::MAX, &mut Vec::new())
    }

    /// Checks a write of another replica, and applies it, or buffers it until its causal past has
    /// arrived.
    ///
    /// Unlike [`Self::receive`], it applies at most `most` of the writes that waited for this one.
    /// Further ones that are ready leave the buffer for `ready`, and have to be received again.
    pub(super) fn receive_some(
        &mut self,
        mut write: Arc<Write>,
        most: usize,
        ready: &mut Vec<Arc<Write>>,
    ) -> Result<ReceiveResult, WriteError> {
        // Separate copies of the replicas' names would take more memory than the values.
        if let Some(write) = Arc::get_mut(&mut write) {
            self.context.intern(&mut write.dot.replica);
            write.past.intern(&self.context);
        }

        if write.key.chars().count() > MAX_KEY {
            return Err(WriteError::Key);
        }
        if !write.is_sane() {
            return Err(WriteError::Metadata);
        }

        if self.has(&write.dot) {
            return Ok(ReceiveResult::Known);
        }
        let mut batch = if write.more { Vec::new() } else { self.unfinished.before(&write) };
        let cause = self.missing_cause(&batch, &write);
        // A write that is ready is applied even if the buffer holds the same dot, because the
        // buffered write may be forged.
        if cause.is_some() && self.buffer.contains(&write.dot) {
            return Ok(ReceiveResult::Known);
        }

        // Applying a new write gives its replica an entry in the context, even after clock
        // compaction.
        if !self.context.has_room_for(&write.dot.replica) {
            return Err(WriteError::Replica);
        }
        check_value(&mut write)?;

        if write.more {
            self.unfinished.insert(write);
            return Ok(ReceiveResult::Unfinished);
        }
        if let Some(cause) = cause {
            let dropped = self.buffer.insert(write, cause);
            return Ok(if dropped == 0 { ReceiveResult::Held } else { ReceiveResult::Dropped });
        }

        batch.push(write);
        self.apply_batch(&batch, ready)?;

        batch.extend(self.apply_ready(ready, most));
        Ok(ReceiveResult::Applied(batch))
    }

    /// Applies all writes of a batch whose causal past is here, or none if one is invalid. A single
    /// write is a batch too. The buffered writes that have waited for them go to `ready`.
    fn apply_batch(
        &mut self,
        batch: &[Arc<Write>],
        ready: &mut Vec<Arc<Write>>,
    ) -> Result<(), WriteError> {
        // This check needs the past of the writes, so it cannot be made earlier.
        if !batch.iter().all(|write| self.replaces_only_seen(write)) {
            return Err(WriteError::Metadata);
        }

        for write in batch {
            self.apply(write);
            ready.extend(self.buffer.take_ready(&write.dot));
        }
        Ok(())
    }

    /// Bytes of the writes that wait for their causal past, or for the end of their batch.
    pub(super) fn waiting_bytes(&self) -> usize {
        self.buffer.bytes() + self.unfinished.bytes()
    }

    /// Bytes of the writes with values that are applied with a received write: itself, and the rest
    /// of the batch that it ends.
    pub(super) fn bytes_added_by(&self, write: &Arc<Write>) -> usize {
        if write.more || self.has(&write.dot) {
            return 0;
        }
        let earlier = self.unfinished.before(write);
        let with_values = earlier.iter().chain([write]).filter(|write| write.value.is_some());
        with_values.map(|write| write.size()).sum()
    }

    /// Whether the context has room for each replica that has unseen writes in a relayed write's
    /// `clock`.
    pub(super) fn has_room_for(&self, clock: &VersionVector) -> bool {
        let is_seen = |replica: &str, count| self.count(replica) >= count;
        clock.iter().all(|(name, count)| is_seen(name, count) || self.context.has_room_for(name))
    }

    /// A write that this replica lacks, and on which `last` or the `earlier` writes of its batch
    /// depend.
    fn missing_cause(&self, earlier: &[Arc<Write>], last: &Arc<Write>) -> Option<Dot> {
        // A batch depends on the previous write of its replica.
        let first = &earlier.first().unwrap_or(last).dot;
        let previous = Dot { replica: first.replica.clone(), count: first.count.saturating_sub(1) };
        if !self.has(&previous) {
            return Some(previous);
        }

        earlier.iter().chain([last]).find_map(|write| self.missing_past(write))
    }

    /// A write in the past of `write` that this replica lacks, if any.
    fn missing_past(&self, write: &Write) -> Option<Dot> {
        let past = &write.past;

        // A seal also depends on the last writes of the incarnations that it ends.
        let ended = if write.is_seal() { &write.replaces[..] } else { &[] };
        let mut singles = past.extra.iter().chain(ended);
        if let Some(missing) = singles.find(|single| !self.has(single)) {
            return Some(missing.clone());
        }

        self.missing_of(&past.clock).or_else(|| self.missing_of(&past.floor))
    }

    /// Whether a write replaces only versions that its writer had seen. The write's past must be
    /// applied already. For a seal, checks instead that this replica has all seals in its past.
    fn replaces_only_seen(&self, write: &Write) -> bool {
        if write.is_seal() {
            return self.seals.can_follow(write);
        }
        let past = self.seals.view(&write.past.clock);
        write.replaces.iter().all(|replaced| write.had_seen(|dot| past.contains(dot), replaced))
    }

    /// Applies the writes in `ready`, and those that waited for them, up to `most`. Returns the
    /// applied writes in their order.
    fn apply_ready(&mut self, ready: &mut Vec<Arc<Write>>, most: usize) -> Vec<Arc<Write>> {
        let mut applied = Vec::new();
        while applied.len() < most
            && let Some(write) = ready.pop()
        {
            if self.has(&write.dot) {
                continue;
            }

            // A buffered write waits for one dependency at a time, so it may lack a further one. An
            // invalid write is dropped.
            let mut batch = self.unfinished.before(&write);
            if let Some(cause) = self.missing_cause(&batch, &write) {
                self.buffer.insert(write, cause);
                continue;
            }
            batch.push(write);
            if self.apply_batch(&batch, ready).is_ok() {
                applied.extend(batch);
            }
        }
        applied
    }

    /// Applies all waiting writes whose past is now complete, after a snapshot.
    pub(super) fn apply_all_ready(&mut self) -> Vec<Arc<Write>> {
        let mut all = self.take_waiting();
        self.apply_ready(&mut all, usize::MAX)
    }

    /// Removes all writes that wait for their causal past.
    pub(super) fn take_waiting(&mut self) -> Vec<Arc<Write>> {
        self.buffer.take_all()
    }

    /// Applies a valid write whose causal past this replica has, and adds it to the log.
    pub(super) fn apply(&mut self, write: &Arc<Write>) {
        self.unfinished.remove(&write.dot);
        self.context.add(&write.dot);
        if write.is_seal() {
            self.apply_seal(write);
        } else if write.has_key() {
            self.apply_to_key(write);
        }

        self.advance_summary(write);
        self.advance_heads(write);
        debug_assert!(self.covers(&self.heads), "a head is no write of this replica's context");

        self.raise_lamport(write.lamport);
        self.last_writes.note_write(write);
        self.log.push(write, &self.seals);
    }

    /// The writes in the log, in the order in which they were applied.
    pub(super) fn logged(&self) -> impl DoubleEndedIterator<Item = &Write> {
        self.log.writes.iter().map(|write| &**write)
    }

    /// Removes the versions of a key that the writer had seen, and adds the new version, if any.
    /// The other versions stay as siblings.
    fn apply_to_key(&mut self, write: &Write) {
        let past = self.seals.view(&write.past.clock);
        let current = self.table.get(&write.key).iter();
        let siblings =
            current.filter(|version| !write.had_seen(|dot| past.contains(dot), &version.dot));
        let mut versions: Vec<Version> = siblings.cloned().chain(write.version()).collect();
        sort_versions(&mut versions);
        debug_assert!(
            versions.windows(2).all(|pair| pair[0].dot != pair[1].dot),
            "a key has one version twice"
        );
        Arc::make_mut(&mut self.table).set(&write.key, versions);

        if write.value.is_none() {
            self.deletes.add(&write.dot);
        }
    }

    /// The writes that a replica with this context lacks, in an order in which it can apply them.
    /// None if some of them are no longer kept, or if a snapshot would be smaller.
    pub fn since(&self, context: &VersionVector) -> Option<Vec<Arc<Write>>> {
        let theirs = self.seals.view(context);
        let is_log_enough = theirs.covers(&self.log.starts_after);
        if !is_log_enough {
            return None;
        }

        // The lacking writes are mostly the last ones, so the search goes back until it has them
        // all. A seal hides the number of the writes that it stands for.
        let counts = self.context.iter().map(|(name, count)| {
            match count.saturating_sub(theirs.count(name)) {
                1.. if replica_name::is_seal_name(name) => usize::MAX,
                lacking => lacking as usize,
            }
        });
        let most = counts.fold(0, usize::saturating_add);
        let all = self.log.writes.iter().rev().filter(|write| !theirs.contains(&write.dot));
        let mut lacking: Vec<Arc<Write>> = all.clone().take(most).cloned().collect();
        debug_assert_eq!(lacking.len(), all.count());
        lacking.reverse();

        let is_snapshot_smaller = lacking.len() > 2 * self.keys().len()
            && Bound::SnapshotWrites.is_exceeded(lacking.len(), MIN_SNAPSHOT_WRITES);
        (!is_snapshot_smaller).then_some(lacking)
    }

    /// Whether this replica lacks a write that both contexts have.
    pub(crate) fn lacks_common(&self, one: &VersionVector, other: &VersionVector) -> bool {
        one.iter().any(|(replica, count)| self.count(replica) < count.min(other.get(replica)))
    }

    /// Number of writes in a context that this replica lacks.
    pub(crate) fn count_missing(&self, context: &VersionVector) -> u64 {
        let missing =
            context.iter().map(|(replica, count)| count.saturating_sub(self.count(replica)));
        missing.fold(0, u64::saturating_add)
    }

    /// Counts how many of `writes` a replica with the context `theirs` lacks, as a measure of how
    /// far it is behind. Only writers for which `is_counted` holds are included.
    pub(crate) fn count_unseen(
        &self,
        writes: &VersionVector,
        theirs: &VersionVector,
        is_counted: impl Fn(&str) -> bool,
    ) -> u64 {
        // A seal is one entry that has replaced the entries of stopped replicas. If the other
        // replica lacks a seal in `writes`, it may lack their writes too, so they are put back.
        let wanted = self.seals.view(writes);
        let mut spelled_out = writes.clone();
        for seal in self.seals.writes(&self.seals.unseen_by(theirs)) {
            if wanted.contains(&seal.dot) {
                for last in &seal.replaces {
                    spelled_out.add(last);
                }
            }
        }

        // Seals and anchors are bookkeeping writes that change no key, so they do not count.
        let theirs = self.seals.view(theirs);
        let mut unseen: u64 = 0;
        for (name, count) in spelled_out.iter() {
            let is_keyless = replica_name::is_seal_name(name) || replica_name::is_anchor_name(name);
            if !is_keyless && is_counted(name) {
                unseen = unseen.saturating_add(count.saturating_sub(theirs.count(name)));
            }
        }
        unseen
    }

    /// Removes the entries of a version vector that its seals cover.
    pub(crate) fn compact(&self, clock: &mut VersionVector) {
        self.seals.compact(clock);
    }

    /// Whether a write waits for its causal past.
    #[cfg(test)]
    pub(crate) fn is_waiting(&self) -> bool {
        !self.buffer.is_empty()
    }

    /// Clears the log after a snapshot merge. The log lacks the merged changes, so replaying it
    /// could no longer bring another replica up to date.
    pub(super) fn clear_log(&mut self) {
        self.log.writes.clear();
        self.log.size = 0;
        self.log.starts_after = self.context.clone();
    }

    /// Sets `deletes`, `heads` and `unanchored` to the whole context, after a snapshot was merged.
    /// Any of its writes may be a delete, a head, or named by no anchor.
    pub(super) fn reset_deletes_and_heads(&mut self) {
        self.heads = self.context.clone();
        self.unanchored = self.context.clone();
        self.deletes = self.context.clone();
    }

    /// Increments the Lamport time, up to the `MAX_COUNT` that other replicas accept. Hitting the
    /// cap only affects the display order of siblings.
    pub(super) fn step_lamport(&mut self) {
        self.lamport = self.lamport.saturating_add(1).min(MAX_COUNT);
    }

    /// Advances to the Lamport time of a write or a snapshot.
    pub(super) fn raise_lamport(&mut self, lamport: u64) {
        self.lamport = self.lamport.max(lamport).min(MAX_COUNT);
    }

    /// Moves the Lamport time to the wall clock before a client's write, unless it is a little
    /// ahead of that. This makes it a hybrid logical clock (Kulkarni and others, 2014).
    pub(super) fn follow_clock(&mut self, now: Time) {
        let wall = now.micros();
        if !(wall..=wall.saturating_add(MAX_LAMPORT_AHEAD)).contains(&self.lamport) {
            self.lamport = wall.min(MAX_COUNT);
        }
    }
}

/// Checks the value of a received write, if it has one. A value that only an earlier release
/// accepted is first replaced by a readable one.
fn check_value(write: &mut Arc<Write>) -> Result<(), ValueError> {
    let Some(value) = &write.value else { return Ok(()) };
    let Err(error) = value.check() else { return Ok(()) };

    let Some(value) = &mut Arc::make_mut(write).value else { return Err(error) };
    value.make_readable();
    value.check()
}

/// The result of writes that were made for a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EditResult {
    /// The writes, which are already applied.
    pub writes: Vec<Arc<Write>>,
    /// The result of each edit.
    pub edited: Vec<Edited>,
    /// The new metadata of the client.
    pub seen: Seen,
}

/// Which keys to list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Listing {
    /// Only keys that start with this prefix.
    pub prefix: String,
    /// Only keys that come after this one.
    pub after: Option<String>,
    /// Maximum number of keys.
    pub limit: Option<usize>,
    /// Whether to include the keys' versions.
    pub values: bool,
}

impl Listing {
    /// The prefix, if a result with this number of keys has shown the values of all keys with that
    /// prefix.
    pub(super) fn whole_prefix(&self, keys: usize) -> Option<&str> {
        let is_whole = self.after.is_none() && self.limit.is_none_or(|limit| keys < limit);
        (self.values && is_whole).then_some(&self.prefix)
    }
}

/// A listed key, with its versions if they were requested.
pub type Entry = (Arc<str>, Vec<Version>);

/// The position of a listing in a state that does not change.
#[derive(Clone, Debug)]
pub(super) struct ListCursor {
    cursor: Cursor,
    prefix: String,
    /// Number of keys that the limit still allows.
    left: usize,
}

impl ListCursor {
    pub(crate) fn new(table: &Table, Listing { prefix, after, limit, .. }: &Listing) -> Self {
        let is_before = |key: &Arc<str>| {
            **key < **prefix || after.as_deref().is_some_and(|after| **key <= *after)
        };
        let cursor = table.versions().seek(is_before);
        Self { cursor, prefix: prefix.clone(), left: limit.unwrap_or(usize::MAX) }
    }

    pub(crate) fn next<'a>(&mut self, table: &'a Table) -> Option<(&'a Arc<str>, &'a [Version])> {
        self.left = self.left.checked_sub(1)?;
        let (key, versions) = table.versions().advance(&mut self.cursor)?;
        key.starts_with(&self.prefix).then_some((key, versions))
    }
}

impl StoreState {
    /// Lists keys, in order.
    pub fn list(&self, listing: &Listing) -> Vec<Entry> {
        let mut cursor = ListCursor::new(&self.table, listing);
        let entry = |(key, versions): (&Arc<str>, &[Version])| {
            (key.clone(), if listing.values { versions.to_vec() } else { Vec::new() })
        };
        std::iter::from_fn(|| cursor.next(&self.table)).map(entry).collect()
    }

    /// Approximate bytes of the keys, and of the values and metadata of their versions.
    pub fn bytes(&self) -> usize {
        self.table.bytes()
    }
}

#[cfg(test)]
mod tests;
