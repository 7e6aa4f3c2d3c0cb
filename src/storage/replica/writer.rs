//! The thread that writes a replica: changes go to the journal at once, and to the database later.
//!
//! Clients wait only for the journal. So a checkpoint is written in slices with the next changes in
//! between, and the file is compacted by a further thread. Only the last slice is durable, so the
//! database on disk is always the state of one checkpoint.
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

/// Bytes of changes from which a record of the journal takes no further ones. It is in memory twice while it is written,
/// and no budget covers that.
const RECORD_BYTES: usize = 16 << 20;
/// Journal size in bytes at which a checkpoint begins.
const MAX_JOURNAL: u64 = 1 << 20;
/// The same on a volume with `ROOMY` free bytes. The more keys a checkpoint has, the more of them share a page.
const MAX_JOURNAL_WHEN_ROOMY: u64 = 4 << 20;
const ROOMY: u64 = 256 << 20;
/// The same on a nearly full volume, where the journal may have to fit into the reserve.
const MAX_JOURNAL_WHEN_FULL: u64 = 64 << 10;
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
/// The same while clients may be waiting for room, or a compaction runs.
const URGENT: Duration = Duration::from_millis(20);
/// Interval at which a checkpoint that had no room is tried without a sign of more room. A quota does
/// not show in the free space.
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

/// Whether a file of `length` bytes with `content` bytes of live data is worth compacting.
fn is_sparse(content: u64, length: u64) -> bool {
    length.saturating_sub(content) >= MIN_FREED && content.saturating_mul(SPARSE) <= length
}

/// Adds the waiting batches that share a record with `group`.
fn with_waiting(
    mut group: Vec<Batch<StoreChange>>,
    waiting: &Receiver<Vec<Batch<StoreChange>>>,
) -> Vec<Batch<StoreChange>> {
    let size_of = |batches: &[Batch<StoreChange>]| {
        batches.iter().flat_map(|(_, changes)| changes).map(StoreChange::size).sum::<usize>()
    };
    let mut bytes = size_of(&group);
    while bytes < RECORD_BYTES
        && let Ok(next) = waiting.try_recv()
    {
        bytes += size_of(&next);
        group.extend(next);
    }
    group
}

/// When to compact the file.
#[derive(Clone, Copy, Debug)]
enum Compact {
    Always,
    /// If it is mostly free space, and its live data does not exceed this many bytes.
    IfSparse(u64),
}

/// Compaction uses normal commits, so a crash loses nothing.
fn compact(database: &mut Database, file: &Path, when: Compact) -> Result<(), redb::Error> {
    if let Compact::IfSparse(most) = when {
        let length = fs::metadata(file)?.len();
        let transaction = database.begin_write()?;
        let stats = transaction.stats()?;
        transaction.abort()?;
        let content = stats.allocated_pages().saturating_mul(stats.page_size() as u64);
        if content > most || !is_sparse(content, length) {
            return Ok(());
        }
    }
    database.compact()?;
    Ok(())
}

/// The circumstances of the last checkpoint that had no room.
#[derive(Debug)]
struct Stuck {
    since: Instant,
    usable: u64,
    deleted: usize,
}

#[derive(Debug)]
pub(super) struct ReplicaWriter {
    /// Empty while `compaction` has it.
    database: OpenDatabase,
    compaction: Option<JoinHandle<(OpenDatabase, Result<(), redb::Error>)>>,
    file: PathBuf,
    /// The file of the database, for syncing it. Windows syncs only a file that is open for writing.
    handle: File,
    journal: Journal,
    pending: Pending,
    timeline: Timeline,
    volume: Volume,
    /// Number of volatile slices of the checkpoint under way, if there is one.
    slices: Option<u64>,
    stuck: Option<Stuck>,
    /// Whether the journal has an epoch of this run.
    has_own_epoch: bool,
    /// Whether it is prepared, and has not run.
    is_unused: bool,
    /// Entries that precede the next record.
    preface: Vec<Entry>,
    stored_texts: StoredTexts,
    /// Number of keys deleted since the last compaction was considered.
    deleted: u64,
    /// Approximate bytes of the versions in the database, and their peak since the last compaction was considered.
    content: u64,
    peak_content: u64,
    next_compaction: Option<Compact>,
    /// The usable bytes of the volume when the last compaction had no room.
    failed_compaction: Option<u64>,
    /// The change of the wall clock that the database has.
    ahead: i64,
}

impl ReplicaWriter {
    pub fn new(
        (database, file): (OpenDatabase, PathBuf),
        (journal, mut pending): (Journal, Pending),
        (timeline, volume): (Timeline, Volume),
        content: u64,
    ) -> io::Result<Self> {
        // The last run may have ended in the middle of a snapshot.
        let preface =
            pending.is_in_snapshot().then(|| Entry::Piece(Vec::new())).into_iter().collect();
        pending.abandon_snapshot();
        let next_compaction = match volume.is_nearly_full() {
            true => Some(Compact::Always),
            false => is_sparse(content, fs::metadata(&file)?.len())
                .then_some(Compact::IfSparse(u64::MAX)),
        };
        Ok(Self {
            database,
            compaction: None,
            handle: File::options().read(true).write(true).open(&file)?,
            file,
            journal,
            pending,
            timeline,
            volume,
            slices: None,
            stuck: None,
            has_own_epoch: false,
            is_unused: false,
            preface,
            stored_texts: StoredTexts::default(),
            deleted: 0,
            content,
            peak_content: content,
            next_compaction,
            failed_compaction: None,
            ahead: 0,
        })
    }

    pub fn file(&self) -> &Path {
        &self.file
    }

    pub fn room(&self) -> DiskRoom {
        let promised = if self.stuck.is_some() { u64::MAX } else { self.pending.bytes() };
        self.volume.room(promised, self.file_length() + self.journal.length())
    }

    fn file_length(&self) -> u64 {
        self.handle.metadata().map_or(0, |file| file.len())
    }

    /// Notes by how many bytes a commit has changed the database's content.
    fn content_changed(&mut self, growth: i64) {
        self.content = self.content.saturating_add_signed(growth);
        self.peak_content = self.peak_content.max(self.content);
    }

    /// Applies the journal of the last run and begins a new epoch. On a full volume both may have to
    /// wait, unless the database has a format without a journal.
    pub fn prepare(&mut self, has_journal: bool) -> Result<(), redb::Error> {
        match self.checkpoint() {
            Err(error) if has_journal => {
                self.survive(Err(error))?;
                // The pages of the attempt may be all the space that there is for the journal.
                self.start_compaction()?;
                self.finish_compaction()?;
            }
            result => result?,
        }
        self.rest();
        self.is_unused = true;
        Ok(())
    }

    /// Writes batches until their sender is dropped. `report` gets the room that is left, and the
    /// number of a batch that has become durable. Returns what [`Self::close`] does.
    pub fn run(
        &mut self,
        batches: &Receiver<Vec<Batch<StoreChange>>>,
        mut report: impl FnMut(DiskRoom, Option<u64>),
    ) -> Result<bool, redb::Error> {
        self.is_unused = false;
        let (mut keys, mut is_idle) = (0, false);
        loop {
            self.maintain(keys, is_idle)?;
            self.rest();
            report(self.room(), None);
            let pause = self.pause();
            let next = batches.recv_timeout(pause);
            (keys, is_idle) = (0, next.is_err() && !pause.is_zero());
            match next {
                Ok(first) => {
                    let group = with_waiting(first, batches);
                    let last = group.last().map(|(number, _)| *number);
                    keys = self.write(group)?;
                    report(self.room(), last);
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return self.close(),
            }
        }
    }

    /// How long to wait for the next batch.
    fn pause(&self) -> Duration {
        if self.slices.is_some() && (self.pending.has_keys() || !self.pending.has_pieces()) {
            Duration::ZERO
        } else if self.compaction.is_some() || self.volume.is_nearly_full() && self.has_deletes() {
            URGENT
        } else {
            IDLE
        }
    }

    /// Whether there are deletes that have not made room yet.
    fn has_deletes(&self) -> bool {
        let tried = self.stuck.as_ref().map_or(0, |stuck| stuck.deleted);
        self.pending.keys.deleted() > tried || self.deleted > 0
    }

    /// Measures the volume, and takes the reserve back unless work is under way.
    fn rest(&mut self) {
        self.volume.measure();
        if self.slices.is_none() && self.compaction.is_none() {
            self.volume.refill();
        }
    }

    /// Frees the part of the reserve that the database needs, or all of it if a part was too little.
    fn make_room(&mut self) {
        match self.stuck {
            Some(_) => self.volume.release(),
            None => self.volume.release_for(self.pending.bytes()),
        }
    }

    /// Makes batches durable. Returns the number of keys that they change.
    fn write(&mut self, group: Vec<Batch<StoreChange>>) -> Result<usize, redb::Error> {
        let mut entries = std::mem::take(&mut self.preface);
        let shift = self.timeline.shift();
        entries.extend(group.into_iter().flat_map(|(_, changes)| Entry::of(changes, shift)));
        if entries.is_empty() {
            return Ok(0);
        }
        // Before its own epoch, the database may have a format without a table of siblings.
        if self.has_own_epoch {
            for entry in &mut entries {
                entry.shorten(&mut self.stored_texts);
            }
        }
        let record = bincode::serde::encode_to_vec(&entries, bincode::config::standard());
        let record = record.map_err(io::Error::other)?;
        let mut appended = self.journal.append(&record).map_err(redb::Error::Io);
        for is_last_try in [false, true] {
            match appended.as_ref().is_err_and(is_full) {
                false => break,
                true if is_last_try => self.volume.release(),
                true => self.volume.release_for(record.len() as u64),
            }
            appended = self.journal.append(&record).map_err(redb::Error::Io);
        }
        let is_stranded = appended.as_ref().is_err_and(is_full);
        if is_stranded {
            self.finish_compaction()?;
        }
        let keys = entries.iter().map(Entry::keys).sum();
        let has_piece =
            entries.iter().any(|entry| matches!(entry, Entry::Piece(keys) if !keys.is_empty()));
        self.pending.add(entries, self.journal.last_place(record.len()));
        if is_stranded && !has_piece && !self.pending.is_in_snapshot() {
            // The database may still have free pages.
            while self.pending.load_piece(&mut self.journal)? {}
            self.slice(usize::MAX, u64::MAX)?;
        } else {
            appended?;
        }
        self.volume.measure();
        Ok(keys)
    }

    /// Does one step of the work that no client waits for. `keys` have just been changed.
    fn maintain(&mut self, keys: usize, is_idle: bool) -> Result<(), redb::Error> {
        if self.compaction.as_ref().is_some_and(|thread| !thread.is_finished()) {
            return Ok(());
        }
        self.finish_compaction()?;
        if self.slices.is_some() || self.is_checkpoint_due(is_idle) {
            let stepped = self.step(keys);
            self.survive(stepped)?;
        }
        if self.slices.is_some() {
            return Ok(());
        }
        if is_idle && self.journal.length() == 0 {
            self.journal.clear()?;
        }
        let has_more = self.failed_compaction.is_some_and(|then| self.volume.usable() > then);
        if is_idle && self.volume.is_nearly_full() && (self.deleted > 0 || has_more) {
            self.next_compaction = Some(Compact::Always);
        }
        self.start_compaction()
    }

    fn is_checkpoint_due(&self, is_idle: bool) -> bool {
        if let Some(Stuck { since, usable, deleted }) = &self.stuck {
            let has_room = self.volume.usable() > usable.saturating_add(MAX_JOURNAL);
            let has_deletes = self.pending.keys.deleted() > *deleted;
            let is_long = self.pending.keys.deleted() > deleted + SLICE_KEYS;
            return is_long || is_idle && (has_room || has_deletes || since.elapsed() >= RETRY);
        }
        let most = match self.volume.usable() {
            _ if self.volume.is_nearly_full() => MAX_JOURNAL_WHEN_FULL,
            ROOMY.. => MAX_JOURNAL_WHEN_ROOMY,
            _ => MAX_JOURNAL,
        };
        let is_clock_set = || self.timeline.ahead().abs_diff(self.ahead) >= CLOCK_STEP;
        self.journal.length() >= most || is_idle && (self.journal.length() > 0 || is_clock_set())
    }

    /// Writes all pending changes to the database.
    fn checkpoint(&mut self) -> Result<(), redb::Error> {
        self.step(0)?;
        while self.slices.is_some() {
            self.step(0)?;
        }
        Ok(())
    }

    /// Begins or continues a checkpoint. It writes more than the `keys` that have just been added, so
    /// that it ends under any load.
    fn step(&mut self, keys: usize) -> Result<(), redb::Error> {
        self.make_room();
        let slices = *self.slices.get_or_insert(0);
        // Only a durable commit frees pages. If the journal is lost after one of these, keys are
        // missing that were deleted anyway.
        if slices == 0 && self.volume.is_nearly_full() && self.pending.keys.deleted() > 0 {
            for _ in 0..=2 * keys / MAX_DELETES_WHEN_FULL {
                let deleted = std::iter::from_fn(|| self.pending.keys.pop_deleted());
                let deleted: Vec<_> = deleted.take(MAX_DELETES_WHEN_FULL).collect();
                if !deleted.is_empty() {
                    let growth =
                        database::commit(self.database.get()?, &deleted, &Ending::Durable)?;
                    self.content_changed(growth);
                    self.deleted += deleted.len() as u64;
                }
            }
            if self.pending.keys.deleted() > 0 {
                return Ok(());
            }
        }
        self.slice(SLICE_KEYS + 2 * keys, SLICE_BYTES.saturating_mul(1 + keys as u64))
    }

    /// Writes up to `count` keys and `bytes`, and ends the checkpoint if no more are pending.
    fn slice(&mut self, count: usize, bytes: u64) -> Result<(), redb::Error> {
        if self.pending.keys.len() < count && self.pending.keys.bytes() < bytes {
            self.pending.load_piece(&mut self.journal)?;
        }
        let keys = self.pending.keys.take(count, bytes);
        self.deleted += keys.iter().filter(|(_, versions)| versions.is_empty()).count() as u64;
        let database = self.database.get()?;
        // The pieces of a snapshot are only in the journal, so it cannot be rewound before their end.
        if !self.pending.keys.is_empty() || self.pending.has_pieces() {
            if !keys.is_empty() {
                let growth = database::commit(database, &keys, &Ending::Volatile)?;
                self.content_changed(growth);
                let slices = self.slices.get_or_insert(0);
                *slices += 1;
                if slices.is_multiple_of(SYNC_EVERY) {
                    self.handle.sync_data()?;
                }
            }
            return Ok(());
        }
        let (head, last, timeline) = (&self.pending.head, self.journal.last(), &self.timeline);
        self.ahead = timeline.ahead();
        let growth =
            database::commit(database, &keys, &Ending::Checkpoint { head, last, timeline })?;
        self.content_changed(growth);
        (self.pending, self.slices, self.stuck) = (Pending::default(), None, None);
        self.journal.rewind();
        // Measuring the free pages takes time proportional to the content, so an eighth of it has to be gone.
        if self.content < self.peak_content - self.peak_content / 8 {
            if self.volume.is_nearly_full() {
                self.next_compaction = Some(Compact::Always);
            } else if is_sparse(self.content, self.file_length()) {
                self.next_compaction.get_or_insert(Compact::IfSparse(MAX_MOVED_WHILE_RUNNING));
            }
        }
        if !self.has_own_epoch {
            self.change_epoch(Some(SysRng.try_next_u64().map_err(io::Error::other)?))?;
            self.has_own_epoch = true;
        }
        Ok(())
    }

    /// Gives the database and its journal another epoch. The database has all records.
    fn change_epoch(&mut self, epoch: Option<u64>) -> Result<(), redb::Error> {
        self.journal.end_epoch()?;
        database::commit_epoch(self.database.get()?, epoch)?;
        Ok(self.journal.begin_epoch(epoch)?)
    }

    /// Continues from the last checkpoint and the journal if the volume was full. redb refuses all
    /// work after an error, until the file is opened again.
    fn survive(&mut self, result: Result<(), redb::Error>) -> Result<(), redb::Error> {
        if !result.as_ref().is_err_and(is_full) {
            return result;
        }
        self.database = OpenDatabase(None);
        self.volume.release_for(0);
        self.database = OpenDatabase(Some(builder().open(&self.file)?));
        let meta = database::read_meta(self.database.get()?)?;
        let (mut journal, replay) = Journal::open(self.journal.path(), meta.epoch, meta.known)?;
        (self.pending, self.journal) = (Pending::of(&mut journal, replay)?, journal);
        if !self.preface.is_empty() {
            self.pending.abandon_snapshot();
        }
        self.volume.measure();
        let (usable, deleted) = (self.volume.usable(), self.pending.keys.deleted());
        (self.slices, self.stuck) = (None, Some(Stuck { since: Instant::now(), usable, deleted }));
        self.next_compaction = Some(Compact::Always);
        Ok(())
    }

    /// Lends the database to a thread that compacts it, if that is due.
    fn start_compaction(&mut self) -> Result<(), redb::Error> {
        let Some(when) = self.next_compaction.take() else { return Ok(()) };
        (self.deleted, self.peak_content, self.failed_compaction) = (0, self.content, None);
        self.make_room();
        let (mut database, file) = (OpenDatabase(self.database.0.take()), self.file.clone());
        let work = move || {
            let work = || compact(database.get_mut()?, &file, when);
            let result = catch_panic(work, redb::Error::Corrupted);
            (database, result)
        };
        self.compaction = Some(std::thread::Builder::new().name("compact".to_owned()).spawn(work)?);
        Ok(())
    }

    /// Waits for the end of a compaction.
    fn finish_compaction(&mut self) -> Result<(), redb::Error> {
        let Some(thread) = self.compaction.take() else { return Ok(()) };
        let (database, result) = thread.join().map_err(|_| redb::Error::DatabaseClosed)?;
        self.database = database;
        // Other errors are ignored. If the disk is at fault, the next commit fails too and reports it.
        if result.as_ref().is_err_and(is_full) {
            let has_reserve = self.volume.has_reserve();
            self.survive(result)?;
            if !has_reserve {
                self.next_compaction = None;
            }
            self.failed_compaction = Some(self.volume.usable());
        }
        Ok(())
    }

    /// Leaves a database that needs no journal, if there is room for that. Returns whether there was.
    fn close(&mut self) -> Result<bool, redb::Error> {
        self.finish_compaction()?;
        self.pending.abandon_snapshot();
        self.has_own_epoch = true;
        let detached = self.checkpoint().and_then(|()| self.change_epoch(None));
        let is_detached = detached.is_ok();
        let closed = detached.and_then(|()| {
            self.start_compaction()?;
            self.finish_compaction()
        });
        self.database = OpenDatabase(None);
        self.slices = None;
        self.rest();
        match closed {
            Err(error) if !is_full(&error) => Err(error),
            _ => Ok(is_detached),
        }
    }
}

impl Drop for ReplicaWriter {
    /// Closes a replica that was only read, and waits for a compaction, which has the lock of the file.
    fn drop(&mut self) {
        if self.is_unused {
            self.next_compaction = None;
            // After an error the next start recovers as after a crash.
            let _ = catch_panic(|| self.close(), redb::Error::Corrupted);
        }
        drop(self.compaction.take().map(JoinHandle::join));
    }
}
