//! Durable state: a seed's registry and a peer's replica, each in a redb file under `--data-dir`.
//!
//! A writer reports a change as durable only when it is on disk. All pending changes share one
//! commit. A file that is damaged, foreign or in use is refused, and never overwritten. Each writer
//! has a thread of its own, because the task that runs the protocol must never wait for the disk.

mod addresses;
mod given_seeds;
#[cfg(feature = "encryption")]
mod identity;
mod journal;
mod last_keys;
mod lineage;
mod logged;
mod memory;
mod migrations;
mod own_name;
mod registry;
mod replica;
mod seed_notes;
mod small_file;
mod tags;
mod volume;

use std::panic::{self, AssertUnwindSafe};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, mpsc};
use std::thread::JoinHandle;
use std::{fs, io};

use crate::os;
use crate::proto::base::mutex::lock;
use crate::proto::machine::{Batch, DiskRoom};
use redb::{Builder, Database, DatabaseError, ReadableTable, TableDefinition, WriteTransaction};

pub(crate) use addresses::{AddressesFile, DataDisksFile};
pub(crate) use given_seeds::GivenSeedsFile;
#[cfg(feature = "encryption")]
pub(crate) use identity::open_security;
#[cfg(feature = "programs")]
pub(crate) use identity::secret_file;
#[cfg(feature = "encryption")]
pub(crate) use identity::{has_secret, open_secret};
pub(crate) use last_keys::LastKeys;
pub(crate) use lineage::LineageFile;
pub(crate) use logged::LoggedFile;
pub(crate) use memory::{MemoryDisk, MemoryWriter};
pub(crate) use own_name::{keep_own_name, read_own_name};
pub use registry::OpenStore;
pub(crate) use registry::RegistryState;
pub use replica::OpenReplica;
#[cfg(feature = "programs")]
pub(crate) use replica::has_unused_keys;
pub(crate) use seed_notes::{SeedNotesFile, foreign_data};
pub(crate) use small_file::Directory;
pub(crate) use tags::{Cover, TagsFile};

/// The table that every file has, with the version of its format and other numbers.
const META: TableDefinition<'_, &str, u64> = TableDefinition::new("meta");
/// Key of the format's version in `META`.
const VERSION_KEY: &str = "format";
/// Name of a replica's journal in the data directory.
const JOURNAL: &str = "store.journal";
/// Bytes of a file that redb may cache. This is small, because a process reads the whole file at
/// its start and holds the content in memory.
const CACHE: usize = 128 << 10;

/// Why the state on disk cannot be opened or used.
///
/// Requires the `durable` feature.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// The data directory cannot be created.
    #[error("cannot make the data directory {}: {source}; {}", dir.display(), os::access_advice(dir, source).unwrap_or("choose another with --data-dir".into()))]
    Directory {
        /// The data directory.
        dir: PathBuf,
        /// The system's error.
        source: std::io::Error,
    },
    /// Another process has the file open.
    #[error("{} is in use by another process; stop it, or choose another --data-dir", .0.display())]
    InUse(PathBuf),
    /// The file is damaged, or was not written by this program.
    #[error("{} is damaged or not ours ({what}); it was left as it is: {}", file.display(), advice_for_damage(file))]
    Damaged {
        /// The file.
        file: PathBuf,
        /// Why the file cannot be read.
        what: String,
    },
    /// Other users can read a file that contains a secret.
    #[error("{} can be read by others, so it proves nothing any more; make a new one by moving it away, or chmod 600 it if nobody has read it", .0.display())]
    Exposed(PathBuf),
    /// This program cannot read the file's format.
    #[error("{} has format {found}, this version reads {reads}; use the version that wrote it", file.display())]
    Version {
        /// The file.
        file: PathBuf,
        /// The format version of the file.
        found: u64,
        /// The format version that this program writes.
        reads: u64,
    },
    /// The system does not allow this program to read or write the file.
    #[error("cannot use {}: {source}; {}", file.display(), advice_for(file, source))]
    Disk {
        /// The file.
        file: PathBuf,
        /// The system's error.
        source: std::io::Error,
    },
    /// The system cannot start the writer thread.
    #[error("cannot start the writer of the data directory: {0}")]
    Thread(std::io::Error),
}

/// Advice for the operator about a file that cannot be read.
fn advice_for_damage(file: &Path) -> &'static str {
    if file.ends_with(JOURNAL) {
        "restore it together with its store.redb, or give up the writes in it, which then come back \
         only from other replicas: move it away and create an empty file of that name"
    } else if file.ends_with(lineage::FILE) {
        "restore it, or move it away: the peer then joins the first network that it reaches"
    } else {
        "move it away, or choose another --data-dir"
    }
}

/// Advice for the operator about a disk error.
fn advice_for(file: &Path, error: &std::io::Error) -> String {
    use std::io::ErrorKind::{
        FileTooLarge, NotFound, PermissionDenied, QuotaExceeded, StorageFull,
    };

    let advice = match error.kind() {
        NotFound if file.ends_with(JOURNAL) => {
            "put it back, or give up the writes in it, which then come back only from other \
             replicas: create an empty file of that name"
        }
        StorageFull | QuotaExceeded | FileTooLarge => {
            "free some space there and start it again: nothing that was answered is lost"
        }
        PermissionDenied => "make it readable and writable for this user, and start it again",
        _ => "see to that disk and start it again: nothing that was answered is lost",
    };

    // If another user owns the file, there is more exact advice.
    os::access_advice(file, error).unwrap_or_else(|| advice.to_owned())
}

/// Classifies a redb error as a locked file, a disk failure or a damaged file.
fn classify_error(file: &Path, error: redb::Error) -> StorageError {
    use std::io::ErrorKind::{InvalidData, InvalidInput, UnexpectedEof};

    let file = file.to_owned();
    match error {
        redb::Error::DatabaseAlreadyOpen => StorageError::InUse(file),
        redb::Error::Io(source)
            if !matches!(source.kind(), InvalidData | InvalidInput | UnexpectedEof) =>
        {
            StorageError::Disk { file, source }
        }
        error => StorageError::Damaged { file, what: error.to_string() },
    }
}

/// Suffix of a file's name while the file is being created.
const UNFINISHED: &str = ".new";

/// The settings with which every database is opened.
fn builder() -> Builder {
    let mut builder = Database::builder();
    // All pages are read and compared with their checksums. Without this, redb trusts a file that
    // was closed properly. If such a file was damaged later, redb panics at some point, and a
    // second panic during unwinding aborts the process. One case is still not detected: a seed was
    // killed, and a page of its very last commit is damaged too. Then redb treats that commit as
    // unfinished. A replica rules that out by commits in two phases.
    builder.set_cache_size(CACHE).set_check_integrity_on_open(true);
    builder
}

/// Creates the directory of a node if it is missing, and closes it to other users.
fn create_own_dir(dir: &Path) -> Result<(), StorageError> {
    fs::create_dir_all(dir)
        .map_err(|source| StorageError::Directory { dir: dir.to_owned(), source })?;

    // Some mounts refuse that, and so does a directory of another user.
    let _ = os::make_private(dir);
    Ok(())
}

/// Opens a database in `dir`, creating the directory and the file if needed. Also returns the path
/// of the file.
///
/// A new database has a temporary name until it is complete. Otherwise a crash during creation
/// would leave a partial file that blocks every later start.
fn open(dir: &Path, name: &str) -> Result<(Database, PathBuf), StorageError> {
    create_own_dir(dir)?;

    let file = dir.join(name);
    let unfinished = dir.join(format!("{name}{UNFINISHED}"));
    let builder = builder();
    let database_error = |error: DatabaseError| classify_error(&file, error.into());
    let disk_error = |source| StorageError::Disk { file: file.clone(), source };

    // An empty file is refused and not replaced, because it may be all that is left of a registry
    // or replica.
    if fs::metadata(&file).is_ok_and(|found| found.len() == 0) {
        return Err(StorageError::Damaged { file, what: "it has no bytes".to_owned() });
    }

    if !file.try_exists().map_err(disk_error)? {
        let database = create_empty(&builder, &unfinished).map_err(database_error)?;
        put_in_place(&unfinished, &file).map_err(disk_error)?;
        drop(database);
    }
    let database = builder.open(&file).map_err(database_error)?;

    // This process holds the lock, so no other is creating the database. Any temporary file is a
    // leftover and can be removed.
    remove_if_there(&unfinished).map_err(disk_error)?;
    Ok((database, file))
}

fn remove_if_there(file: &Path) -> io::Result<()> {
    match fs::remove_file(file) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Runs an operation on a database file, and turns a panic of redb into an error. redb checks most
/// of the data that it reads, but panics if pages are inconsistent. That happens after a disk
/// fault, or if another program has written to them. The error names the file, as for any other
/// damage.
fn catch_panic<T, E>(
    work: impl FnOnce() -> Result<T, E>,
    damaged: impl FnOnce(String) -> E,
) -> Result<T, E> {
    let done = panic::catch_unwind(AssertUnwindSafe(work));
    done.unwrap_or_else(|_| Err(damaged("its pages contradict each other".to_owned())))
}

/// An open database that is safe to drop. redb writes when it closes a file, and panics if it finds
/// inconsistent pages. `Drop` catches that panic, even after an earlier one. The next start reports
/// the damage.
///
/// It is None while the file is closed, or lent to another thread.
#[derive(Debug)]
struct OpenDatabase(Option<Database>);

impl OpenDatabase {
    /// The database, or an error while it is closed.
    fn get(&self) -> Result<&Database, redb::Error> {
        self.0.as_ref().ok_or(redb::Error::DatabaseClosed)
    }

    /// The database, for exclusive use.
    fn get_mut(&mut self) -> Result<&mut Database, redb::Error> {
        self.0.as_mut().ok_or(redb::Error::DatabaseClosed)
    }
}

impl Drop for OpenDatabase {
    fn drop(&mut self) {
        let database = self.0.take();
        let _ = panic::catch_unwind(AssertUnwindSafe(|| drop(database)));
    }
}

/// One kind of file: its name, version and tables.
struct FileFormat {
    /// Name in the data directory.
    name: &'static str,
    /// Version that this program writes.
    version: u64,
    /// Older versions that released programs wrote. They are read, and brought up to `version`.
    older: &'static [u64],
    /// Creates the tables that are missing.
    make_tables: fn(&WriteTransaction) -> Result<(), redb::Error>,
}

/// One line for each kind of file: the format that this program writes, and the older ones that it
/// reads.
#[cfg(feature = "programs")]
pub(crate) fn formats() -> [String; 2] {
    [("registry", &registry::FORMAT), ("store", &replica::FORMAT)].map(|(kind, format)| {
        let older: Vec<String> = format.older.iter().map(u64::to_string).collect();
        format!("{kind} format {} (also reads {})", format.version, older.join(", "))
    })
}

/// An open database, with all that was read from it.
struct Loaded<T> {
    database: OpenDatabase,
    file: PathBuf,
    content: T,
}

/// Opens a database of this format and reads all of it. A new one, or one of an older version that
/// can be read, is brought up to the current version.
fn open_and_read<T>(
    dir: &Path,
    format: &FileFormat,
    read: impl FnOnce(&Database, &Path) -> Result<T, StorageError>,
) -> Result<Loaded<T>, StorageError> {
    let work = || {
        let (database, file) = open(dir, format.name)?;
        let database = OpenDatabase(Some(database));
        let database_error = |error| classify_error(&file, error);

        let upgraded = database.get().and_then(|database| upgrade(database, format));
        let version = upgraded.map_err(database_error)?;
        if version != format.version {
            return Err(StorageError::Version { file, found: version, reads: format.version });
        }

        let content = read(database.get().map_err(database_error)?, &file)?;
        Ok(Loaded { database, file, content })
    };

    // redb panics on some damaged files.
    catch_panic(work, |what| StorageError::Damaged { file: dir.join(format.name), what })
}

/// Upgrades a new or supported older registry and creates missing tables. Returns the resulting
/// format version. A database with an unsupported version is left unchanged.
fn upgrade(database: &Database, format: &FileFormat) -> Result<u64, redb::Error> {
    let transaction = database.begin_write()?;

    let stored = transaction.open_table(META)?.get(VERSION_KEY)?.map(|version| version.value());
    let is_older = stored.is_some_and(|stored| format.older.contains(&stored));
    if let Some(stored) = stored
        && stored != format.version
        && !is_older
    {
        transaction.abort()?;
        return Ok(stored);
    }

    if stored != Some(format.version) {
        transaction.open_table(META)?.insert(VERSION_KEY, format.version)?;
    }
    (format.make_tables)(&transaction)?;
    if is_older {
        migrations::registry::migrate(&transaction)?;
    }

    transaction.commit()?;
    Ok(format.version)
}

/// Creates an empty database, in place of any file that a killed process left under this name.
fn create_empty(builder: &Builder, file: &Path) -> Result<Database, DatabaseError> {
    match builder.create(file) {
        // Another process is creating the database now.
        Err(DatabaseError::DatabaseAlreadyOpen) => return Err(DatabaseError::DatabaseAlreadyOpen),
        // The file may be new, or incomplete, or complete but without its final name. It may also
        // be a hard link to a database that the operator has moved away. These cases cannot be
        // distinguished, so the file is deleted and recreated.
        made => drop(made),
    }

    // If the file could not be created, the second attempt reports the cause.
    remove_if_there(file).map_err(redb::StorageError::from)?;
    builder.create(file)
}

/// Gives a file its final name, unless a file of that name exists by now.
fn put_in_place(unfinished: &Path, file: &Path) -> io::Result<()> {
    // Unlike a rename, a hard link never replaces a file.
    match fs::hard_link(unfinished, file) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Ok(()),
        // Some file systems have no hard links.
        Err(_) => fs::rename(unfinished, file)?,
        Ok(()) => {}
    }

    // The new name is durable only once its directory is synced.
    let Some(dir) = file.parent() else { return Ok(()) };
    os::sync_dir(dir)
}

/// How a store without a journal writes its changes.
trait Backend<T>: Send + 'static {
    /// Makes all batches in `group` durable.
    fn write(
        &mut self,
        database: &Database,
        file: &Path,
        group: &[Batch<T>],
    ) -> Result<(), redb::Error>;
}

/// The room on a disk, as its writer has last measured it.
#[derive(Clone, Debug)]
struct SharedRoom(Arc<Mutex<DiskRoom>>);

impl SharedRoom {
    fn new(room: DiskRoom) -> Self {
        Self(Arc::new(Mutex::new(room)))
    }

    fn get(&self) -> DiskRoom {
        *lock(&self.0)
    }

    fn set(&self, room: DiskRoom) {
        *lock(&self.0) = room;
    }
}

/// How a writer has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriterEnd {
    Clean,
    /// All is written, but the volume had no room to move the journal into the database.
    WithJournal,
    /// The writer has reported its error.
    Failed,
}

/// The handle for a thread that makes changes durable.
#[derive(Debug)]
pub struct Writer<T> {
    batches: Option<mpsc::Sender<Vec<Batch<T>>>>,
    thread: Option<JoinHandle<WriterEnd>>,
    room: SharedRoom,
    warning: Option<String>,
}

impl<T: Send + 'static> Writer<T> {
    /// Starts a thread with this `name`, which writes the submitted batches through `backend`. It
    /// calls `durable` with the number of the last batch on disk, and `failed` if the disk fails.
    fn start(
        database: OpenDatabase,
        file: PathBuf,
        name: &str,
        mut backend: impl Backend<T>,
        mut durable: impl FnMut(u64) + Send + 'static,
        failed: impl FnOnce(String) + Send + 'static,
    ) -> Result<Self, StorageError> {
        let path = file.clone();
        let write_all = move |batches: mpsc::Receiver<Vec<Batch<T>>>| {
            while let Ok(mut group) = batches.recv() {
                // All batches that wait share one commit.
                group.extend(batches.try_iter().flatten());
                backend.write(database.get()?, &file, &group)?;

                if let Some((last, _)) = group.last() {
                    durable(*last);
                }
            }
            Ok(WriterEnd::Clean)
        };

        Self::spawn(path, name, write_all, failed)
    }

    /// Starts a thread with this `name`, in which `write_all` receives the submitted batches. If
    /// that ends with an error or a panic, the thread calls `failed` with a text that names `file`.
    fn spawn(
        file: PathBuf,
        name: &str,
        write_all: impl FnOnce(mpsc::Receiver<Vec<Batch<T>>>) -> Result<WriterEnd, redb::Error>
        + Send
        + 'static,
        failed: impl FnOnce(String) + Send + 'static,
    ) -> Result<Self, StorageError> {
        // The channel is unbounded to avoid a deadlock: the host could block on it while the writer
        // blocks on the host's inbox. Instead, the machines limit the changes that wait for the
        // disk. A seed limits the number of simultaneous votes, and a replica has `MAX_UNWRITTEN`.
        let (sender, batches) = mpsc::channel::<Vec<Batch<T>>>();

        // A disk that has failed once may fail to store the next change too, so the writer stops.
        let write = move || match catch_panic(|| write_all(batches), redb::Error::Corrupted) {
            Ok(end) => end,
            Err(error) => {
                failed(classify_error(&file, error).to_string());
                WriterEnd::Failed
            }
        };
        let thread = std::thread::Builder::new()
            .name(name.to_owned())
            .spawn(write)
            .map_err(StorageError::Thread)?;

        // The writer of a replica replaces this with the room that it measures.
        let room = SharedRoom::new(DiskRoom::UNLIMITED);
        Ok(Self { batches: Some(sender), thread: Some(thread), room, warning: None })
    }

    /// The room that is left on the disk.
    pub(crate) fn room(&self) -> DiskRoom {
        self.room.get()
    }

    /// Why confirmed changes may be missing from the files that were opened.
    pub(crate) fn warning(&self) -> Option<String> {
        self.warning.clone()
    }

    /// Submits a batch. The numbers have to ascend. Returns false if the writer has failed.
    #[cfg(feature = "planted")]
    pub fn submit(&self, number: u64, changes: Vec<T>) -> bool {
        self.submit_together(vec![(number, changes)])
    }

    /// Submits several batches, which are written in one commit. Returns false if the writer has
    /// failed.
    pub(crate) fn submit_together(&self, group: Vec<Batch<T>>) -> bool {
        self.batches.as_ref().is_some_and(|batches| batches.send(group).is_ok())
    }
}

impl<T> Writer<T> {
    /// Waits until everything submitted is written. Returns whether that succeeded.
    #[cfg(feature = "planted")]
    pub fn finish(mut self) -> bool {
        self.end() != WriterEnd::Failed
    }

    /// Lets the thread write all that was submitted, and waits for its end.
    pub(crate) fn end(&mut self) -> WriterEnd {
        // The thread ends when its channel is closed and empty.
        self.batches = None;

        match self.thread.take() {
            Some(thread) => thread.join().unwrap_or(WriterEnd::Failed),
            None => WriterEnd::Clean,
        }
    }
}

impl<T> Drop for Writer<T> {
    /// Waits until everything submitted is written, so that the next process finds it on disk and
    /// the lock free.
    fn drop(&mut self) {
        self.end();
    }
}

#[cfg(test)]
mod tests {
    use redb::ReadableTable;

    use super::*;

    const NAME: &str = "some.redb";

    #[test]
    fn an_unfinished_file_is_replaced_at_the_next_start() {
        let half = vec![0; 1 << 20];
        for left in [&b""[..], b"redb", &half] {
            let dir = tempfile::tempdir().unwrap();
            let unfinished = dir.path().join(format!("{NAME}{UNFINISHED}"));
            fs::write(&unfinished, left).unwrap();
            drop(open(dir.path(), NAME).unwrap());
            assert!(!unfinished.exists());
            drop(open(dir.path(), NAME).unwrap());
        }
    }

    #[test]
    fn a_moved_file_does_not_return_through_its_temporary_name() {
        let dir = tempfile::tempdir().unwrap();
        let (file, unfinished) = (dir.path().join(NAME), dir.path().join("some.redb.new"));
        let (database, _) = open(dir.path(), NAME).unwrap();
        let transaction = database.begin_write().unwrap();
        transaction.open_table(META).unwrap().insert("old", 1).unwrap();
        transaction.commit().unwrap();
        drop(database);
        // The process was killed after it had put the file in place, and before it removed the
        // temporary name.
        fs::hard_link(&file, unfinished).unwrap();
        fs::rename(&file, dir.path().join("away")).unwrap();
        let (database, _) = open(dir.path(), NAME).unwrap();
        let transaction = database.begin_write().unwrap();
        assert!(transaction.open_table(META).unwrap().get("old").unwrap().is_none());
    }

    #[test]
    fn an_empty_file_is_reported_as_damaged_and_a_locked_one_as_in_use() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(NAME);
        fs::write(&file, b"").unwrap();
        assert!(matches!(open(dir.path(), NAME), Err(StorageError::Damaged { .. })));
        assert_eq!(fs::metadata(&file).unwrap().len(), 0, "it is left as it is");
        fs::remove_file(&file).unwrap();
        let _held = open(dir.path(), NAME).unwrap();
        assert!(matches!(open(dir.path(), NAME), Err(StorageError::InUse(_))));
    }

    /// Each page in turn gets a type that does not exist.
    #[test]
    fn a_file_with_inconsistent_pages_is_reported_as_damaged_without_a_crash() {
        const PAGE: usize = 4_096;
        let made = tempfile::tempdir().unwrap();
        drop(OpenStore::open(made.path()).unwrap());
        drop(OpenReplica::open(made.path()).unwrap());
        for name in ["registry.redb", "store.redb"] {
            let sound = fs::read(made.path().join(name)).unwrap();
            let mut damaged = 0;
            for page in 0..(sound.len() / PAGE).min(64) {
                let dir = tempfile::tempdir().unwrap();
                let mut spoiled = sound.clone();
                spoiled[page * PAGE..page * PAGE + 2].fill(0xee);
                fs::write(dir.path().join(name), spoiled).unwrap();
                let found = match name {
                    "store.redb" => OpenReplica::open(dir.path()).map(drop),
                    _ => OpenStore::open(dir.path()).map(drop),
                };
                match found {
                    Ok(()) => {}
                    Err(StorageError::Damaged { file, .. }) if file.ends_with(name) => damaged += 1,
                    Err(error) => panic!("page {page} of {name}: {error}"),
                }
            }
            assert!(damaged > 2, "{damaged} pages of {name} matter");
        }
    }

    /// Makes a file of this format, closes it this many times, and changes some of its bytes. The
    /// file's layout depends on how often it was closed.
    fn spoiled(format: &FileFormat, closed: usize, bytes: &[(usize, u8)]) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        let (database, file) = open(dir.path(), format.name).unwrap();
        upgrade(&database, format).unwrap();
        drop(database);
        (1..closed).for_each(|_| drop(open(dir.path(), format.name).unwrap()));
        let mut content = fs::read(&file).unwrap();
        bytes.iter().for_each(|(offset, byte)| content[*offset] = *byte);
        fs::write(file, content).unwrap();
        dir
    }

    /// redb panicked when it closed this file, or only when it closed it again. Fuzzing found both.
    #[test]
    fn a_file_that_cannot_be_closed_is_reported_as_damaged_or_repaired() {
        let once = spoiled(&registry::FORMAT, 1, &[(0x1496, 0x09), (0x861b, 0x03), (0x213a, 0x00)]);
        let found = OpenStore::open(once.path());
        assert!(matches!(found, Err(StorageError::Damaged { .. })), "{found:?}");
        let again = spoiled(&registry::FORMAT, 2, &[(0x3100, 0x35), (0x9107, 0x09)]);
        for _ in 0..2 {
            let found = OpenStore::open(again.path());
            assert!(matches!(found, Ok(_) | Err(StorageError::Damaged { .. })), "{found:?}");
        }
    }

    /// redb panicked when it committed, and again when the file was closed because of that. Fuzzing
    /// found it.
    #[test]
    fn a_file_that_fails_to_commit_and_to_close_is_reported_as_damaged() {
        let dir = spoiled(&replica::FORMAT, 2, &[(0xc041, 0x09)]);
        let found = OpenReplica::open(dir.path());
        assert!(matches!(found, Err(StorageError::Damaged { .. })), "{found:?}");
    }

    #[test]
    fn released_formats_are_upgraded_and_others_are_left_alone() {
        for (format, released) in
            [(&registry::FORMAT, &[1, 4][..]), (&replica::FORMAT, &[2, 3, 4, 5])]
        {
            for version in 0..=format.version + 1 {
                let dir = tempfile::tempdir().unwrap();
                let (database, _) = open(dir.path(), format.name).unwrap();
                let transaction = database.begin_write().unwrap();
                transaction.open_table(META).unwrap().insert(VERSION_KEY, version).unwrap();
                transaction.commit().unwrap();
                let is_read = released.contains(&version);
                let expected = if is_read { format.version } else { version };
                assert_eq!(upgrade(&database, format).unwrap(), expected, "{}", format.name);
            }
        }
    }
}
