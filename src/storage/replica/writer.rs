//! The thread that writes a replica: changes go to the journal at once, and to the database later.
//!
//! Clients wait only for the journal. A [checkpoint](ReplicaWriter::checkpoint_step) is written in
//! [slices](ReplicaWriter::write_slice) with the next changes in between, and the file is compacted
//! by a further thread. Only the last slice is durable, so the database on disk is always the state
//! of one checkpoint. The exception is a snapshot for which the volume has no second room.
//!
//! A full volume does not stop the writer. The journal keeps what the database has no room for, and
//! the machine refuses further values until deletes or the operator have made room.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use std::{fs, io};

use rand::TryRng;
use rand::rngs::SysRng;
use redb::Database;

use super::database::{self, Ending, Timeline};
use super::pending::{Entry, Pending};
use super::siblings::StoredTexts;
use crate::proto::kv::request::StoreChange;
use crate::proto::machine::{Batch, DiskRoom};
use crate::storage::journal::Journal;
use crate::storage::volume::{Volume, is_full};
use crate::storage::{OpenDatabase, builder, catch_panic};

/// Bytes of changes from which a record of the journal takes no further ones. A record is in memory
/// twice while it is written, and no budget covers that.
const RECORD_BYTES: usize = 16 << 20;
/// Journal size in bytes at which a checkpoint begins on a small volume.
const MAX_JOURNAL: u64 = 1 << 20;
/// That size on a roomy volume. The more keys a checkpoint has, the more of them share a page, and
/// a burst below this size waits for no checkpoint. A start after a crash has to apply it all.
const MAX_JOURNAL_WHEN_ROOMY: u64 = 32 << 20;
/// Free bytes of the volume for each byte of the journal, between those two sizes.
const FREE_PER_JOURNAL_BYTE: u64 = 64;
/// Journal size in bytes at which a checkpoint begins on a nearly full volume, where the journal
/// may have to fit into the reserve.
const MAX_JOURNAL_WHEN_FULL: u64 = 64 << 10;
/// Age of the journal's first record at which a checkpoint begins, although the writer is not idle.
/// So only a burst makes the journal long. A checkpoint also stores the time, and a start after a
/// crash takes all later time for downtime.
const MAX_JOURNAL_AGE: Duration = Duration::from_secs(5);
/// Maximum number of keys in one slice of a checkpoint. The next write waits for the slice.
const SLICE_KEYS: usize = 256;
/// Maximum bytes of the keys in one slice.
const SLICE_BYTES: u64 = 2 << 20;
/// Maximum number of deleted keys in one commit on a nearly full volume. Each may copy a few pages,
/// and all have to fit into the reserve.
const MAX_DELETES_WHEN_FULL: usize = 64;
/// Number of slices after which the file is synced, so that the last one has little to wait for.
const SYNC_EVERY: u64 = 8;
/// Idle time after which a checkpoint begins. The free space is measured at this interval too.
const IDLE: Duration = Duration::from_secs(1);
/// The idle time while clients may be waiting for room, or a compaction runs.
const URGENT: Duration = Duration::from_millis(20);
/// Interval at which a checkpoint that had no room is tried without a sign of more room. A quota
/// does not show in the free space.
const RETRY: Duration = Duration::from_secs(30);
/// Smallest change of the wall clock, in microseconds, that is stored at once.
const CLOCK_STEP: u64 = 1_000_000;

/// Minimum free bytes for which a file is compacted. Smaller amounts are soon reused anyway.
const MIN_FREED: u64 = 16 << 20;
/// Minimum ratio of file size to live data for compaction, which moves about 40 MB per second.
const SPARSE: u64 = 4;
/// Maximum bytes of live data to compact after the start, because a stop waits for it. That takes a
/// second or two. Larger files are compacted at the next start.
const MAX_MOVED_WHILE_RUNNING: u64 = 64 << 20;

/// Whether a file of `length` bytes with `content` bytes of live data is *sparse*: it is mostly
/// free space, and worth compacting.
fn is_sparse(content: u64, length: u64) -> bool {
    let frees_enough = length.saturating_sub(content) >= MIN_FREED;
    let is_mostly_free = content.saturating_mul(SPARSE) <= length;
    frees_enough && is_mostly_free
}

/// Whether an operation has failed because the volume is full.
fn had_no_room(result: &Result<(), redb::Error>) -> bool {
    result.as_ref().is_err_and(is_full)
}

/// Adds the waiting batches that share a record with `group`.
fn with_waiting(
    mut group: Vec<Batch<StoreChange>>,
    waiting: &Receiver<Vec<Batch<StoreChange>>>,
) -> Vec<Batch<StoreChange>> {
    let mut bytes = bytes_of(&group);
    while bytes < RECORD_BYTES
        && let Ok(next) = waiting.try_recv()
    {
        bytes += bytes_of(&next);
        group.extend(next);
    }
    group
}

/// Upper bound on the bytes of the changes in these batches.
fn bytes_of(batches: &[Batch<StoreChange>]) -> usize {
    batches.iter().flat_map(|(_, changes)| changes).map(StoreChange::size).sum()
}

/// When to compact the file.
#[derive(Clone, Copy, Debug)]
enum Compact {
    Always,
    /// If it is mostly free space, and its live data does not exceed this many bytes.
    IfSparse(u64),
}

/// Shrinks the file of a database. Compaction uses normal commits, so a crash loses nothing.
fn compact(database: &mut Database, file: &Path, when: Compact) -> Result<(), redb::Error> {
    if let Compact::IfSparse(max_content) = when {
        let length = fs::metadata(file)?.len();

        // Only a write transaction has the statistics of the pages.
        let transaction = database.begin_write()?;
        let stats = transaction.stats()?;
        transaction.abort()?;

        let content = stats.allocated_pages().saturating_mul(stats.page_size() as u64);
        if content > max_content || !is_sparse(content, length) {
            return Ok(());
        }
    }

    database.compact(redb::CompactionMode::Balanced)?;
    Ok(())
}

/// The end of a compaction's thread, which gives the database back.
#[derive(Debug)]
struct Compacted {
    database: OpenDatabase,
    result: Result<(), redb::Error>,
}

/// The circumstances of the last checkpoint that had no room. The writer is *stuck* after it, and
/// reports no room until a checkpoint succeeds.
#[derive(Debug)]
struct Stuck {
    since: Instant,
    /// The usable bytes of the volume at that time.
    usable: u64,
    /// Number of deleted keys that were pending at that time.
    pending_deletes: usize,
}

/// Writes the changes of a replica to its journal and its database.
///
/// After [`prepare`](Self::prepare), a thread calls [`run`](Self::run). Each turn of its loop does
/// one step of a checkpoint or a compaction if one is due, and then appends the waiting batches to
/// the journal.
///
/// If a checkpoint has no room, the writer is [stuck](Stuck). It falls back to the last checkpoint
/// and the journal, and reports that no room is left. It tries again after deletes, or when the
/// volume has more room.
#[derive(Debug)]
pub(super) struct ReplicaWriter {
    /// Empty while `compaction` has it.
    database: OpenDatabase,
    compaction: Option<JoinHandle<Compacted>>,
    file: PathBuf,
    /// The file of the database, for syncing it. Windows syncs only a file that is open for
    /// writing.
    handle: File,
    journal: Journal,
    pending: Pending,
    /// The time of the first write since the last checkpoint.
    first_write: Option<Instant>,
    timeline: Timeline,
    volume: Volume,
    /// Number of volatile slices of the checkpoint under way, if there is one.
    slices: Option<u64>,
    stuck: Option<Stuck>,
    /// Whether the journal has an epoch of this run.
    has_own_epoch: bool,
    /// Whether the writer is prepared, and has not run. Then nothing else closes its files.
    closes_on_drop: bool,
    /// Entries that precede the next record. They discard an incomplete snapshot of the last run.
    preface: Vec<Entry>,
    stored_texts: StoredTexts,
    /// Number of keys deleted from the database since the last compaction was considered.
    committed_deletes: u64,
    /// Approximate bytes of the versions in the database.
    content: u64,
    /// The peak of `content` since the last compaction was considered.
    peak_content: u64,
    next_compaction: Option<Compact>,
    /// The usable bytes of the volume when the last compaction had no room.
    failed_compaction: Option<u64>,
    /// The change of the wall clock that the database has, in microseconds.
    stored_clock_change: i64,
}

impl ReplicaWriter {
    /// A writer for the files that a start has read. `pending` has the changes of the journal that
    /// the database lacks, and `content` is the bytes of the versions in the database.
    pub(crate) fn new(
        database: OpenDatabase,
        file: PathBuf,
        journal: Journal,
        mut pending: Pending,
        timeline: Timeline,
        volume: Volume,
        content: u64,
    ) -> io::Result<Self> {
        // The last run may have ended while it received a snapshot, the copy of another replica's
        // keys. The parts that had arrived are discarded here. The `preface` of the next record
        // discards them in the journal too, by an empty `Piece`.
        let preface =
            if pending.is_in_snapshot() { vec![Entry::Piece(Vec::new())] } else { Vec::new() };
        pending.abandon_snapshot();

        // Plan a compaction if space is short, or the file is sparse. While the peer runs, a sparse
        // file is compacted only up to a limit on its live bytes. At a start there is no such
        // limit.
        let next_compaction = if volume.is_nearly_full() {
            Some(Compact::Always)
        } else if is_sparse(content, fs::metadata(&file)?.len()) {
            Some(Compact::IfSparse(u64::MAX))
        } else {
            None
        };

        Ok(Self {
            database,
            compaction: None,
            handle: File::options().read(true).write(true).open(&file)?,
            file,
            journal,
            pending,
            first_write: None,
            timeline,
            volume,
            slices: None,
            stuck: None,
            has_own_epoch: false,
            closes_on_drop: false,
            preface,
            stored_texts: StoredTexts::default(),
            committed_deletes: 0,
            content,
            peak_content: content,
            next_compaction,
            failed_compaction: None,
            stored_clock_change: 0,
        })
    }

    pub(crate) fn file(&self) -> &Path {
        &self.file
    }

    /// The room for further changes. A stuck writer has none.
    pub(crate) fn room(&self) -> DiskRoom {
        let used = self.file_length() + self.journal.length();
        let room = self.volume.room(self.pending.bytes(), used);
        match self.stuck {
            Some(_) => DiskRoom { for_clients: 0, for_replicas: 0, free: 0, ..room },
            None => room,
        }
    }

    fn file_length(&self) -> u64 {
        self.handle.metadata().map_or(0, |file| file.len())
    }

    /// Notes by how many bytes a commit has changed the database's content.
    fn content_changed(&mut self, growth: i64) {
        self.content = self.content.saturating_add_signed(growth);
        self.peak_content = self.peak_content.max(self.content);
    }

    /// Applies the journal of the last run and begins a new epoch. On a full volume both may have
    /// to wait. But a database of a format without a journal cannot continue from one, so there a
    /// full volume is an error.
    pub(crate) fn prepare(&mut self, has_journal: bool) -> Result<(), redb::Error> {
        match self.checkpoint() {
            Err(error) if has_journal => {
                self.recover_if_full(Err(error))?;

                // The pages of the attempt may be all the space that there is for the journal.
                self.start_compaction()?;
                self.finish_compaction()?;
            }
            result => result?,
        }

        self.refill_reserve();
        self.closes_on_drop = true;
        Ok(())
    }

    /// The loop of the writer's thread. It writes batches until their sender is dropped, and then
    /// closes the files. `report` gets the room that is left, and the number of a batch that has
    /// become durable. Returns whether the database has all changes in the end, and so needs no
    /// journal.
    pub(crate) fn run(
        &mut self,
        batches: &Receiver<Vec<Batch<StoreChange>>>,
        mut report: impl FnMut(DiskRoom, Option<u64>),
    ) -> Result<bool, redb::Error> {
        // From here on, only the end of the loop closes the files. After an error they stay as they
        // are, and the next start recovers as after a crash.
        self.closes_on_drop = false;

        let mut new_keys = 0;
        let mut is_idle = false;

        loop {
            // The work that no client waits for is done in steps, between the writes. A step grows
            // with the `new_keys` of the last write, so that it keeps up under any load. That work
            // may take space from the reserve, a file that holds space for a full volume.
            self.maintain(new_keys, is_idle)?;
            self.refill_reserve();
            report(self.room(), None);

            // The pause is zero while a checkpoint moves the journal into the database. A timeout
            // then does not show that the writer is idle.
            let pause = self.pause();
            let next = batches.recv_timeout(pause);
            is_idle = next.is_err() && !pause.is_zero();

            match next {
                Ok(first) => {
                    let group = with_waiting(first, batches);
                    let last = group.last().map(|(number, _)| *number);
                    new_keys = self.write(group)?;
                    report(self.room(), last);
                }
                Err(RecvTimeoutError::Timeout) => new_keys = 0,
                Err(RecvTimeoutError::Disconnected) => return self.close(),
            }
        }
    }

    /// How long to wait for the next batch.
    fn pause(&self) -> Duration {
        // A checkpoint continues at once, unless only the pieces of an incomplete snapshot are
        // left.
        let awaits_snapshot = !self.pending.has_keys() && self.pending.has_pieces();
        if self.is_in_checkpoint() && !awaits_snapshot {
            return Duration::ZERO;
        }

        let can_make_room = self.volume.is_nearly_full() && self.has_deletes();
        if self.compaction.is_some() || can_make_room { URGENT } else { IDLE }
    }

    /// Whether a checkpoint has begun, and not ended.
    fn is_in_checkpoint(&self) -> bool {
        self.slices.is_some()
    }

    /// Whether there are deletes that have not made room yet: pending ones that no checkpoint has
    /// tried, or committed ones that no compaction has followed.
    fn has_deletes(&self) -> bool {
        let tried = self.stuck.as_ref().map_or(0, |stuck| stuck.pending_deletes);
        self.pending.keys.deleted() > tried || self.committed_deletes > 0
    }

    /// Measures the volume, and fills the reserve again unless a checkpoint or a compaction is
    /// under way.
    fn refill_reserve(&mut self) {
        self.volume.measure();
        if !self.is_in_checkpoint() && self.compaction.is_none() {
            self.volume.refill();
        }
    }

    /// Frees the part of the reserve that the database needs, or all of it if a part was too
    /// little.
    fn make_room(&mut self) {
        match self.stuck {
            Some(_) => self.volume.release(),
            None => self.volume.release_for(self.pending.bytes()),
        }
    }

    /// Makes batches durable, as one record of the journal. If the journal has no room, they go
    /// straight to the database. Returns the number of keys that they change.
    fn write(&mut self, group: Vec<Batch<StoreChange>>) -> Result<usize, redb::Error> {
        let entries = self.entries_of(group);
        if entries.is_empty() {
            return Ok(0);
        }

        let record = bincode::serde::encode_to_vec(&entries, bincode::config::standard());
        let record = record.map_err(io::Error::other)?;
        let appended = self.append(&record);

        // Without room in the journal, the changes go to the database below. A compaction's thread
        // may have that, so wait for it.
        let is_journal_full = had_no_room(&appended);
        if is_journal_full {
            self.finish_compaction()?;
        }

        // The changes now wait for a checkpoint, which moves them into the database.
        self.first_write.get_or_insert_with(Instant::now);
        let keys = entries.iter().map(Entry::keys).sum();
        let has_piece =
            entries.iter().any(|entry| matches!(entry, Entry::Piece(keys) if !keys.is_empty()));
        self.pending.add(entries, self.journal.last_place(record.len()));

        // On a full volume the database may still have free pages, so a whole checkpoint can
        // replace the record. That is impossible while a snapshot of another replica arrives: its
        // pieces are kept only in the journal until it is complete.
        let needs_journal = has_piece || self.pending.is_in_snapshot();
        if is_journal_full && !needs_journal {
            while self.pending.load_piece(&mut self.journal)? {}
            self.write_slice(usize::MAX, u64::MAX)?;
        } else {
            appended?;
        }

        self.volume.measure();
        Ok(keys)
    }

    /// The entries of the next record, which has these batches.
    fn entries_of(&mut self, group: Vec<Batch<StoreChange>>) -> Vec<Entry> {
        let mut entries = std::mem::take(&mut self.preface);
        let shift = self.timeline.shift();
        entries.extend(group.into_iter().flat_map(|(_, changes)| Entry::of(changes, shift)));

        // The texts of siblings that are stored already are left out. But before its own epoch, the
        // database may have a format without a table of siblings.
        if self.has_own_epoch {
            for entry in &mut entries {
                entry.shorten(&mut self.stored_texts);
            }
        }
        entries
    }

    /// Appends a record to the journal. On a full volume it frees a part of the reserve and tries
    /// again, and at last frees all of it.
    fn append(&mut self, record: &[u8]) -> Result<(), redb::Error> {
        let mut appended = self.journal.append(record).map_err(redb::Error::Io);
        if had_no_room(&appended) {
            self.volume.release_for(record.len() as u64);
            appended = self.journal.append(record).map_err(redb::Error::Io);
        }
        if had_no_room(&appended) {
            self.volume.release();
            appended = self.journal.append(record).map_err(redb::Error::Io);
        }
        appended
    }

    /// Does one step of the work that no client waits for: a part of a checkpoint, which moves the
    /// journal's changes into the database, or the start or end of a compaction. `new_keys` is the
    /// number of keys that the last write has changed. `is_idle` means that no batch arrived during
    /// the last pause.
    fn maintain(&mut self, new_keys: usize, is_idle: bool) -> Result<(), redb::Error> {
        // The thread of a compaction has the database until it ends.
        if self.compaction.as_ref().is_some_and(|thread| !thread.is_finished()) {
            return Ok(());
        }
        self.finish_compaction()?;

        // Continue or begin a checkpoint. All else waits for its end.
        if self.is_in_checkpoint() || self.is_checkpoint_due(is_idle) {
            let stepped = self.checkpoint_step(new_keys);
            self.recover_if_full(stepped)?;
        }
        if self.is_in_checkpoint() {
            return Ok(());
        }

        // Truncate the file of an empty journal, but only when idle. Under load it is overwritten
        // in place, which makes syncing faster.
        if is_idle && self.journal.length() == 0 {
            self.journal.clear()?;
        }

        // On a nearly full volume, compact after deletes, or if there is more room than the last
        // failed compaction had.
        let has_more_room = self.failed_compaction.is_some_and(|then| self.volume.usable() > then);
        let may_free_space = self.committed_deletes > 0 || has_more_room;
        if is_idle && self.volume.is_nearly_full() && may_free_space {
            self.next_compaction = Some(Compact::Always);
        }
        self.start_compaction()
    }

    /// Whether to begin moving the changes of the journal into the database.
    fn is_checkpoint_due(&self, is_idle: bool) -> bool {
        if let Some(stuck) = &self.stuck {
            return self.is_retry_due(stuck, is_idle);
        }

        let max_journal = if self.volume.is_nearly_full() {
            MAX_JOURNAL_WHEN_FULL
        } else {
            (self.volume.usable() / FREE_PER_JOURNAL_BYTE)
                .clamp(MAX_JOURNAL, MAX_JOURNAL_WHEN_ROOMY)
        };
        let is_old = self.first_write.is_some_and(|first| first.elapsed() >= MAX_JOURNAL_AGE);
        if self.journal.length() >= max_journal || is_old {
            return true;
        }

        // An idle writer stores any change, also one of the wall clock.
        is_idle && (self.journal.length() > 0 || self.was_clock_set())
    }

    /// Whether to try again after a checkpoint had no room. Many new deletes are a reason at once.
    /// Fewer deletes, more room and the passing of time count only while the writer is idle.
    fn is_retry_due(&self, stuck: &Stuck, is_idle: bool) -> bool {
        let deletes = self.pending.keys.deleted();
        if deletes > stuck.pending_deletes + SLICE_KEYS {
            return true;
        }

        let has_more_room = self.volume.usable() > stuck.usable.saturating_add(MAX_JOURNAL);
        let has_new_deletes = deletes > stuck.pending_deletes;
        is_idle && (has_more_room || has_new_deletes || stuck.since.elapsed() >= RETRY)
    }

    /// Whether the wall clock was set since the last checkpoint.
    fn was_clock_set(&self) -> bool {
        self.timeline.ahead().abs_diff(self.stored_clock_change) >= CLOCK_STEP
    }

    /// Writes all pending changes to the database.
    fn checkpoint(&mut self) -> Result<(), redb::Error> {
        self.checkpoint_step(0)?;
        while self.is_in_checkpoint() {
            self.checkpoint_step(0)?;
        }
        Ok(())
    }

    /// Begins or continues a *checkpoint*, which moves the journal's changes into the database in
    /// [slices](Self::write_slice). A step writes more keys than the `new_keys` that have just been
    /// added, so that the checkpoint ends under any load.
    fn checkpoint_step(&mut self, new_keys: usize) -> Result<(), redb::Error> {
        self.make_room();
        let slices_written = *self.slices.get_or_insert(0);

        // On a nearly full volume, all deletes come before the first slice, because they make room
        // for it.
        if slices_written == 0 && self.volume.is_nearly_full() && self.pending.keys.deleted() > 0 {
            let commits = 1 + 2 * new_keys / MAX_DELETES_WHEN_FULL;
            for _ in 0..commits {
                self.commit_deletes()?;
            }
            if self.pending.keys.deleted() > 0 {
                return Ok(());
            }
        }

        let max_keys = SLICE_KEYS + 2 * new_keys;
        let max_bytes = SLICE_BYTES.saturating_mul(1 + new_keys as u64);
        self.write_slice(max_keys, max_bytes)
    }

    /// Removes some deleted keys from the database, ahead of the rest of their checkpoint.
    fn commit_deletes(&mut self) -> Result<(), redb::Error> {
        let deleted = std::iter::from_fn(|| self.pending.keys.pop_deleted());
        let deleted: Vec<_> = deleted.take(MAX_DELETES_WHEN_FULL).collect();
        if deleted.is_empty() {
            return Ok(());
        }

        // Only a durable commit frees pages. If the journal is lost after this one, keys are
        // missing that were deleted anyway.
        let growth = database::commit(self.database.get()?, &deleted, &Ending::Durable)?;
        self.content_changed(growth);
        self.committed_deletes += deleted.len() as u64;
        Ok(())
    }

    /// Moves one *slice* of the journal's changes into the database: up to this many keys and
    /// bytes. The slice that leaves nothing pending ends the checkpoint. Unless room is short, only
    /// that last slice is durable, so the database on disk is the state of one checkpoint.
    fn write_slice(&mut self, max_keys: usize, max_bytes: u64) -> Result<(), redb::Error> {
        // A snapshot of another replica is as large as the store. So its pieces are read from the
        // journal one at a time, when a slice has room.
        let has_room = self.pending.keys.len() < max_keys && self.pending.keys.bytes() < max_bytes;
        if has_room {
            self.pending.load_piece(&mut self.journal)?;
        }

        let keys = self.pending.keys.take(max_keys, max_bytes);
        let deletes = keys.iter().filter(|(_, versions)| versions.is_empty()).count();
        self.committed_deletes += deletes as u64;
        let database = self.database.get()?;

        // The end of the checkpoint lets the journal be overwritten. So it has to wait while any
        // piece is only in the journal.
        let is_last = self.pending.keys.is_empty() && !self.pending.has_pieces();
        if !is_last {
            if !keys.is_empty() {
                // Only a durable commit frees the pages of replaced values. After a crash, the
                // journal completes such a checkpoint.
                let frees_pages = self.volume.needs_reuse(self.pending.bytes());
                let ending = if frees_pages { Ending::Durable } else { Ending::Volatile };
                let growth = database::commit(database, &keys, &ending)?;
                self.content_changed(growth);
                self.count_slice()?;
            }
            return Ok(());
        }

        let ending = Ending::Checkpoint {
            bookkeeping: &self.pending.bookkeeping,
            last: self.journal.last(),
            timeline: &self.timeline,
        };
        // The commit also records by how much the wall clock has been adjusted since this process
        // started. The next run needs that to convert the stored deadlines. The field notes the
        // amount, so that only a further adjustment calls for another checkpoint.
        self.stored_clock_change = self.timeline.ahead();
        let growth = database::commit(database, &keys, &ending)?;
        self.content_changed(growth);
        self.end_checkpoint()
    }

    /// Counts a volatile slice. The file is synced now and then, so that the last slice has little
    /// to wait for.
    fn count_slice(&mut self) -> io::Result<()> {
        let slices = self.slices.get_or_insert(0);
        *slices += 1;
        if slices.is_multiple_of(SYNC_EVERY) {
            self.handle.sync_data()?;
        }
        Ok(())
    }

    /// Starts afresh after the last commit of a checkpoint. The database now has all changes, so
    /// the journal may be overwritten.
    fn end_checkpoint(&mut self) -> Result<(), redb::Error> {
        self.pending = Pending::default();
        self.first_write = None;
        self.slices = None;
        self.stuck = None;
        self.journal.rewind();

        // Plan a compaction only if the content has shrunk by an eighth. Its check for free pages
        // takes time proportional to the content, so it must be rare.
        let has_shrunk = self.content < self.peak_content - self.peak_content / 8;
        if has_shrunk {
            if self.volume.is_nearly_full() {
                self.next_compaction = Some(Compact::Always);
            } else if is_sparse(self.content, self.file_length()) {
                self.next_compaction.get_or_insert(Compact::IfSparse(MAX_MOVED_WHILE_RUNNING));
            }
        }

        // The first checkpoint of a run gives both files a new random epoch, so that the journal
        // fits no other database and no backup of this one.
        if !self.has_own_epoch {
            let epoch = SysRng.try_next_u64().map_err(io::Error::other)?;
            self.change_epoch(Some(epoch))?;
            self.has_own_epoch = true;
        }
        Ok(())
    }

    /// Gives the database and its journal another epoch. The database must have all records.
    fn change_epoch(&mut self, epoch: Option<u64>) -> Result<(), redb::Error> {
        // The journal is emptied first, because records of another epoch would be refused after a
        // crash.
        self.journal.end_epoch()?;
        database::commit_epoch(self.database.get()?, epoch)?;
        Ok(self.journal.begin_epoch(epoch)?)
    }

    /// Recovers if `result` shows that a write to the database found the volume full. The database
    /// falls back to its last checkpoint, and the later changes stay in the journal. The writer is
    /// then [stuck](Stuck). Any other result is returned as it is.
    fn recover_if_full(&mut self, result: Result<(), redb::Error>) -> Result<(), redb::Error> {
        if !had_no_room(&result) {
            return result;
        }

        // redb refuses all work after an error, until the file is opened again. Opening may write
        // to the file, so reserved space is freed for one commit that adds no data (0 bytes).
        self.database = OpenDatabase(None);
        self.volume.release_for(0);
        self.database = OpenDatabase(Some(builder().open(&self.file)?));

        // The commits of an unfinished checkpoint were not durable, and are lost. So the pending
        // changes are read from the journal again.
        let meta = database::read_meta(self.database.get()?)?;
        let (mut journal, replay) = Journal::open(self.journal.path(), meta.epoch, meta.known)?;
        self.pending = Pending::of(&mut journal, replay)?;
        self.journal = journal;

        // The last run may have left a half-received snapshot in the journal. While the entry that
        // discards it still waits in `preface` to be written, the replay brings that snapshot back.
        if !self.preface.is_empty() {
            self.pending.abandon_snapshot();
        }

        // The next checkpoint waits for more free space, further deletes or some time, counted from
        // now. A compaction may make room before it.
        self.volume.measure();
        self.slices = None;
        self.stuck = Some(Stuck {
            since: Instant::now(),
            usable: self.volume.usable(),
            pending_deletes: self.pending.keys.deleted(),
        });
        self.next_compaction = Some(Compact::Always);
        Ok(())
    }

    /// Lends the database to a thread that compacts it, if that is due.
    fn start_compaction(&mut self) -> Result<(), redb::Error> {
        let Some(when) = self.next_compaction.take() else { return Ok(()) };

        // The reasons for the next compaction count from now on.
        self.committed_deletes = 0;
        self.peak_content = self.content;
        self.failed_compaction = None;
        self.make_room();

        let mut database = OpenDatabase(self.database.0.take());
        let file = self.file.clone();
        let thread = std::thread::Builder::new().name("compact".to_owned()).spawn(move || {
            let result =
                catch_panic(|| compact(database.get_mut()?, &file, when), redb::Error::Corrupted);
            Compacted { database, result }
        })?;
        self.compaction = Some(thread);
        Ok(())
    }

    /// Waits for the end of a compaction, if there is one, and takes the database back.
    fn finish_compaction(&mut self) -> Result<(), redb::Error> {
        let Some(thread) = self.compaction.take() else { return Ok(()) };
        let Compacted { database, result } =
            thread.join().map_err(|_| redb::Error::DatabaseClosed)?;
        self.database = database;

        // Other errors are ignored. If the disk is at fault, the next commit fails too and reports
        // it.
        if !had_no_room(&result) {
            return Ok(());
        }

        // The compaction has run out of space. The recovery plans another one, which may use the
        // whole reserve, a file that holds space for this case. If no reserve is left, that one
        // would have no more room, so it is cancelled. The recovery may shrink the reserve, so that
        // is checked first.
        let has_reserve = self.volume.has_reserve();
        self.recover_if_full(result)?;
        if !has_reserve {
            self.next_compaction = None;
        }

        // A further attempt is worthwhile once the volume has more usable space than now.
        self.failed_compaction = Some(self.volume.usable());
        Ok(())
    }

    /// Closes the files at a clean stop. It leaves a database that needs no journal, if the volume
    /// has room for that. Returns whether it had. A full volume is no error, because the journal
    /// then keeps the changes.
    fn close(&mut self) -> Result<bool, redb::Error> {
        self.finish_compaction()?;
        // A snapshot of another replica that has arrived only in part is discarded.
        self.pending.abandon_snapshot();

        // Write all changes to the database, and remove the epoch, the number that binds it to its
        // journal. A checkpoint would begin a new epoch unless `has_own_epoch` is set.
        self.has_own_epoch = true;
        let mut result = self.checkpoint().and_then(|()| self.change_epoch(None));
        let needs_no_journal = result.is_ok();

        if needs_no_journal {
            result = self.start_compaction().and_then(|()| self.finish_compaction());
        }

        // Also after an error, the database is closed, and disk space is reserved again for the
        // next start.
        self.database = OpenDatabase(None);
        self.slices = None;
        self.refill_reserve();

        match result {
            Err(error) if !is_full(&error) => Err(error),
            _ => Ok(needs_no_journal),
        }
    }
}

impl Drop for ReplicaWriter {
    /// Closes a replica that was only read, and waits for a compaction, which has the lock of the
    /// file.
    fn drop(&mut self) {
        if self.closes_on_drop {
            self.next_compaction = None;
            // After an error the next start recovers as after a crash.
            let _ = catch_panic(|| self.close(), redb::Error::Corrupted);
        }

        if let Some(thread) = self.compaction.take() {
            drop(thread.join());
        }
    }
}
