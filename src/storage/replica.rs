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
use self::database::{Meta, WITHOUT_EPOCH};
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
pub type ReplicaStore = Writer<StoreChange>;

/// A peer's replica of the store on disk, for [`Peer::start_durable`](crate::Peer::start_durable).
///
/// Needs the feature `durable`.
///
/// ```
#[doc = include_str!("../example_setup.txt")]
/// use rumormill::{OpenReplica, Peer, PeerConfig, bind};
///
/// # let folder = tempfile::tempdir()?;
/// # let data_dir = folder.path();
/// let listener = bind("127.0.0.1:0".parse()?).await?;
/// let config = PeerConfig::new(listener.local_addr()?.into(), network.clone());
/// let peer = Peer::start_durable(listener, config, OpenReplica::open(data_dir)?)?;
/// peer.leave().await;
/// # Ok(()) }
/// ```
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
    /// If a file is in use, damaged, foreign, or of another format, or if the journal of a peer that
    /// has crashed is missing. The files then keep their content.
    pub fn open(dir: &Path) -> Result<Self, StorageError> {
        let damaged = |what| StorageError::Damaged { file: dir.join(FORMAT.name), what };
        catch_panic(|| Self::read(dir), damaged)
    }

    fn read(dir: &Path) -> Result<Self, StorageError> {
        // Opening a database after a crash may write to it.
        if dir.join(FORMAT.name).exists() {
            Volume::of(dir).release_for(0);
        }
        let (database, file) = open(dir, FORMAT.name)?;
        let database = OpenDatabase(Some(database));
        let wrong = |error| classify_error(&file, error);
        let meta = database.get().and_then(database::read_meta).map_err(wrong)?;
        let is_read = |format: &u64| *format == FORMAT.version || FORMAT.older.contains(format);
        if let Some(found) = meta.format.filter(|format| !is_read(format)) {
            return Err(StorageError::Version { file, found, reads: FORMAT.version });
        }
        let path = dir.join(JOURNAL);
        let (journal, pending, warning) = read_journal(&path, &meta)
            .map_err(|error| classify_error(&path, redb::Error::Io(error)))?;
        let read =
            database.get().and_then(|opened| database::read_all(opened, &pending, &meta.timeline));
        let damaged = |what| StorageError::Damaged { file: file.clone(), what };
        let (store, content) = read.map_err(wrong)?.map_err(damaged)?;
        let (files, journal) = ((database, file.clone()), (journal, pending));
        let writer = ReplicaWriter::new(files, journal, (meta.timeline, Volume::of(dir)), content);
        let mut writer = writer.map_err(|error| wrong(error.into()))?;
        writer.prepare(meta.format >= Some(WITHOUT_EPOCH)).map_err(wrong)?;
        Ok(Self { writer, store, warning })
    }

    /// The stored replica. Its name is empty if the file is new.
    #[doc(hidden)]
    pub fn store(&self) -> &StoreState {
        &self.store
    }

    /// The directory of the file.
    pub(crate) fn directory(&self) -> &Path {
        self.writer.file().parent().unwrap_or(Path::new("."))
    }

    /// Moves the loaded state out, to avoid keeping a second copy in memory.
    #[doc(hidden)]
    pub fn take_store(&mut self) -> StoreState {
        std::mem::replace(&mut self.store, StoreState::new("".into()))
    }

    /// Starts the writer. It calls `durable` with the number of the last batch on disk, and
    /// `failed` if the disk fails.
    ///
    /// # Errors
    ///
    /// If the writer thread cannot be spawned.
    #[doc(hidden)]
    pub fn start(
        self,
        mut durable: impl FnMut(u64) + Send + 'static,
        failed: impl FnOnce(String) + Send + 'static,
    ) -> Result<ReplicaStore, StorageError> {
        let Self { mut writer, warning, .. } = self;
        let (file, room) = (writer.file().to_owned(), SharedRoom::new(writer.room()));
        let reported = room.clone();
        let write = move |batches| {
            let needs_no_journal = writer.run(&batches, |room, batch| {
                reported.set(room);
                batch.into_iter().for_each(&mut durable);
            })?;
            Ok(if needs_no_journal { WriterEnd::Clean } else { WriterEnd::WithJournal })
        };
        let mut handle = Writer::spawn(file, "store", write, failed)?;
        (handle.room, handle.warning) = (room, warning);
        Ok(handle)
    }
}

/// Opens the journal of a database, and reads the changes that the database lacks. Also returns a
/// warning if confirmed ones may be missing.
fn read_journal(path: &Path, meta: &Meta) -> io::Result<(Journal, Pending, Option<String>)> {
    let (exists, has_journal) = (path.try_exists()?, meta.format >= Some(WITHOUT_EPOCH));
    if !exists && meta.epoch.is_some() {
        let what = "it is missing, and may have confirmed writes: the peer did not stop cleanly";
        return Err(io::Error::new(io::ErrorKind::NotFound, what));
    }
    let (mut journal, replay) = Journal::open(path, meta.epoch, meta.known)?;
    if !has_journal && !replay.records.is_empty() {
        let what = "it belongs to another database, or to a newer copy of this one";
        return Err(io::Error::new(io::ErrorKind::InvalidData, what));
    }
    let warning = match (exists, replay.is_cut) {
        (false, _) if has_journal => Some("is missing; after a clean stop it has no writes"),
        (_, true) => Some("ends early; after a crash only an unconfirmed write is missing"),
        _ => None,
    };
    let advice = "otherwise its writes come back only from other replicas";
    let warning = warning.map(|what| format!("{} {what}, {advice}", path.display()));
    let pending = Pending::of(&mut journal, replay)?;
    Ok((journal, pending, warning))
}

#[cfg(test)]
mod tests;
