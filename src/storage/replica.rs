//! A peer's replica of the key-value store, on disk.
//!
//! A write and its update to the context (the version vector) become durable together. So after a
//! crash, the context names exactly the writes that the replica holds. The replica never gives the
//! same dot to two writes.
//!
//! Changes are first written to a journal ([`super::journal`]), which is faster. They are applied
//! to the database later, in bulk.

mod database;
mod pending;
mod siblings;
mod writer;

use std::io;
use std::path::Path;

pub(super) use self::database::FORMAT;
use self::database::{Meta, ReadError, Recovered};
use self::pending::Pending;
use self::writer::ReplicaWriter;
use super::journal::Journal;
use super::volume::Volume;
use super::{
    JOURNAL, OpenDatabase, SharedRoom, StorageError, Writer, WriterEnd, catch_panic,
    classify_error, open,
};
use crate::proto::kv::request::StoreChange;
use crate::proto::kv::store::StoreState;

/// The handle for the writer of the replica.
pub(crate) type ReplicaStore = Writer<StoreChange>;

/// A peer's replica of the store on disk.
#[derive(Debug)]
pub struct OpenReplica {
    writer: ReplicaWriter,
    store: StoreState,
    /// Why confirmed writes may be missing.
    warning: Option<String>,
}

impl OpenReplica {
    /// Opens the replica in a directory and reads all of it. Creates the directory and the files if
    /// they are missing.
    ///
    /// # Errors
    ///
    /// If a file is in use, damaged, foreign, or of another format, or if the journal of a peer
    /// that has crashed is missing. The files then keep their content.
    pub fn open(dir: &Path) -> Result<Self, StorageError> {
        let damaged = |what| StorageError::Damaged { file: dir.join(FORMAT.name), what };
        catch_panic(|| Self::read(dir), damaged)
    }

    /// Recovers the replica from its database and its journal, and prepares the writer. The
    /// database has the state of the last checkpoint, and the journal has the changes since then.
    fn read(dir: &Path) -> Result<Self, StorageError> {
        // Opening a database after a crash may write to it. On a full volume, make room by
        // shrinking the reserve, a file that holds space for such cases. 0 requests room for one
        // commit that adds no data.
        if dir.join(FORMAT.name).exists() {
            Volume::of(dir).release_for(0);
        }
        let (database, file) = open(dir, FORMAT.name)?;
        let database = OpenDatabase(Some(database));
        let database_error = |error| classify_error(&file, error);

        // A new database has no format yet.
        let meta = database.get().and_then(database::read_meta).map_err(database_error)?;
        if let Some(found) = meta.format
            && found != FORMAT.version
            && !FORMAT.older.contains(&found)
        {
            return Err(StorageError::Version { file, found, reads: FORMAT.version });
        }

        let journal_file = dir.join(JOURNAL);
        let OpenJournal { journal, pending, warning } = read_journal(&journal_file, &meta)
            .map_err(|error| classify_error(&journal_file, redb::Error::Io(error)))?;

        let recovered =
            database::read_all(database.get().map_err(database_error)?, &pending, &meta.timeline);
        let Recovered { store, content_bytes } = recovered.map_err(|error| match error {
            ReadError::Database(error) => database_error(error),
            ReadError::Damaged(what) => StorageError::Damaged { file: file.clone(), what },
        })?;

        // `prepare` moves the changes of the journal into the database, and starts an empty journal
        // for this run.
        let volume = Volume::of(dir);
        let writer = ReplicaWriter::new(
            database,
            file.clone(),
            journal,
            pending,
            meta.timeline,
            volume,
            content_bytes,
        );
        let mut writer = writer.map_err(|error| database_error(error.into()))?;
        writer.prepare(meta.has_journal()).map_err(database_error)?;

        Ok(Self { writer, store, warning })
    }

    /// The stored replica. Its name is empty if the file is new.
    #[cfg(feature = "planted")]
    pub fn store(&self) -> &StoreState {
        &self.store
    }

    /// The directory of the file.
    pub(crate) fn directory(&self) -> &Path {
        self.writer.file().parent().unwrap_or(Path::new("."))
    }

    /// Moves the loaded state out, to avoid keeping a second copy in memory.
    pub fn take_store(&mut self) -> StoreState {
        std::mem::replace(&mut self.store, StoreState::new("".into()))
    }

    /// Starts the writer. It calls `durable` with the number of the last batch on disk, and
    /// `failed` if the disk fails.
    ///
    /// # Errors
    ///
    /// If the writer thread cannot be spawned.
    pub fn start(
        self,
        mut durable: impl FnMut(u64) + Send + 'static,
        failed: impl FnOnce(String) + Send + 'static,
    ) -> Result<ReplicaStore, StorageError> {
        let Self { mut writer, warning, .. } = self;
        let file = writer.file().to_owned();

        // The thread measures the room on the disk, and the handle reads it.
        let room = SharedRoom::new(writer.room());
        let room_of_thread = room.clone();
        let write_all = move |batches| {
            let needs_no_journal = writer.run(&batches, |room_left, durable_batch| {
                room_of_thread.set(room_left);
                if let Some(number) = durable_batch {
                    durable(number);
                }
            })?;
            Ok(if needs_no_journal { WriterEnd::Clean } else { WriterEnd::WithJournal })
        };

        let mut handle = Writer::spawn(file, "store", write_all, failed)?;
        handle.room = room;
        handle.warning = warning;
        Ok(handle)
    }
}

/// Whether the replica in `dir` may have keys, and no peer has it open. It changes no file.
#[cfg(feature = "programs")]
pub(crate) fn has_unused_keys(dir: &Path) -> bool {
    let file = dir.join(FORMAT.name);
    match redb::ReadOnlyDatabase::open(&file) {
        Ok(database) => database::may_have_keys(&database).unwrap_or(true),
        Err(redb::DatabaseError::DatabaseAlreadyOpen) => false,
        // After a crash, only a peer that starts can read the file.
        Err(_) => file.exists(),
    }
}

/// A journal that was read at the start.
struct OpenJournal {
    journal: Journal,
    /// The changes in it that the database lacks.
    pending: Pending,
    /// Why confirmed changes may be missing.
    warning: Option<String>,
}

/// Opens the journal of a database, and reads the changes that the database lacks. Fails if the
/// journal is damaged, belongs to another database, or is missing after a crash.
fn read_journal(path: &Path, meta: &Meta) -> io::Result<OpenJournal> {
    // A running peer stores an epoch, a random number that ties the database to its journal, and a
    // clean stop removes it. So a database with an epoch needs its journal.
    let exists = path.try_exists()?;
    if !exists && meta.epoch.is_some() {
        let what = "it is missing, and may have confirmed writes: the peer did not stop cleanly";
        return Err(io::Error::new(io::ErrorKind::NotFound, what));
    }

    // A database that is new, or older than journals, cannot have written any record.
    let (mut journal, replay) = Journal::open(path, meta.epoch, meta.known)?;
    if !meta.has_journal() && !replay.records.is_empty() {
        let what = "it belongs to another database, or to a newer copy of this one";
        return Err(io::Error::new(io::ErrorKind::InvalidData, what));
    }

    // These two findings may be harmless, so they cause only a warning.
    let finding = if !exists && meta.has_journal() {
        Some("is missing; after a clean stop it has no writes")
    } else if replay.is_cut {
        Some("ends early; after a crash only an unconfirmed write is missing")
    } else {
        None
    };
    let advice = "otherwise its writes come back only from other replicas";
    let warning = finding.map(|what| format!("{} {what}, {advice}", path.display()));

    let pending = Pending::of(&mut journal, replay)?;
    Ok(OpenJournal { journal, pending, warning })
}

#[cfg(test)]
mod tests;
