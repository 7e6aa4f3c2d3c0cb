//! A peer's replica of the key-value store, on disk.
//!
//! A write and its update to the context (the version vector) become durable together. So after a
//! crash, the context names exactly the writes that the replica holds. The replica never gives the
//! same dot to two writes.
//!
//! Changes are first written to a journal ([`super::journal`]), which is faster. They are applied
//! to the database later, in bulk.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use redb::{Database, ReadableDatabase, ReadableTable, ReadableTableMetadata, TableDefinition};
use serde::{Deserialize, Serialize};

use super::journal::Journal;
use super::{
    Backend, FileFormat, MAX_MOVED_WHILE_RUNNING, META, OpenDatabase, SPARSE, StorageError, Writer,
    classify_error, is_sparse, open_of, shrink,
};
use crate::proto::kv::clock::{Dot, Replica, VersionVector};
use crate::proto::kv::replica::StoreChange;
use crate::proto::kv::store::{StoreState, Version, Write};
use crate::proto::machine::Batch;

/// Name of the file in the data directory.
const FILE: &str = "store.redb";
/// Maps each key to its versions, as JSON.
const VERSIONS: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("versions");
/// The version vector: maps each replica to the number of its writes seen. Entries removed by clock
/// compaction are left out.
const CONTEXT: TableDefinition<'_, &str, u64> = TableDefinition::new("context");
/// Seals (clock compaction writes) as JSON, keyed by arrival order and the name of the sealing
/// replica. This order ensures that a seal is read after the seals it depends on.
const SEALS: TableDefinition<'_, (u64, &str), &[u8]> = TableDefinition::new("seals");
/// The replica's name.
const NAME: TableDefinition<'_, &str, &str> = TableDefinition::new("name");
const NAME_KEY: &str = "name";
const LAMPORT_KEY: &str = "lamport";
/// Key in `META` for the number of the last journal record applied to the database.
const JOURNAL_KEY: &str = "journal";
/// Name of the journal in the data directory.
const JOURNAL: &str = "store.journal";
/// Journal size in bytes at which its records are applied to the database. It is small, because
/// that commit blocks client writes.
const MAX_JOURNAL: u64 = 1 << 20;
/// Format of the file. Version 2 had no seals, and version 3 no journal.
pub(super) const FORMAT: FileFormat = FileFormat {
    name: FILE,
    version: 4,
    older: &[2, 3],
    make_tables: |transaction| {
        transaction.open_table(VERSIONS)?;
        transaction.open_table(CONTEXT)?;
        transaction.open_table(SEALS)?;
        transaction.open_table(NAME)?;
        Ok(())
    },
};

/// The handle for the writer of the replica.
pub type ReplicaStore = Writer<StoreChange>;

/// An open replica whose writer does not run yet.
#[derive(Debug)]
pub struct OpenReplica {
    database: OpenDatabase,
    file: PathBuf,
    journal: Journal,
    store: StoreState,
    /// Whether the file seems to be mostly free space.
    is_sparse: bool,
}

impl OpenReplica {
    /// Opens the replica in a directory and reads all of it. Creates the directory and the file if
    /// they are missing.
    ///
    /// # Errors
    ///
    /// If the file is in use, damaged, foreign, or of another format. It is then left unchanged.
    pub fn open(dir: &Path) -> Result<Self, StorageError> {
        let read = |database: &Database, file: &Path| {
            let wrong = |error| classify_error(file, error);
            let known = last_known(database).map_err(wrong)?;
            let path = file.with_file_name(JOURNAL);
            let (mut journal, records) = Journal::open(&path, known)
                .map_err(|error| classify_error(&path, redb::Error::Io(error)))?;
            take_over(database, &mut journal, &records).map_err(wrong)?;
            let store = read_all(database).map_err(wrong)?;
            let read =
                store.map_err(|what| StorageError::Damaged { file: file.to_owned(), what })?;
            Ok((journal, read))
        };
        let (database, file, (journal, (store, content))) = open_of(dir, &FORMAT, read)?;
        let length = fs::metadata(&file).map_or(0, |file| file.len());
        Ok(Self { database, file, journal, store, is_sparse: is_sparse(content, length) })
    }

    /// The stored replica. Its name is empty if the file is new.
    pub fn store(&self) -> &StoreState {
        &self.store
    }

    /// The directory of the file.
    pub(crate) fn directory(&self) -> &Path {
        self.file.parent().unwrap_or(Path::new("."))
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
        durable: impl FnMut(u64) + Send + 'static,
        failed: impl FnOnce(String) + Send + 'static,
    ) -> Result<ReplicaStore, StorageError> {
        let writer = ReplicaWriter {
            journal: self.journal,
            rest: Vec::new(),
            deleted: if self.is_sparse { u64::MAX } else { 0 },
            has_started: false,
        };
        Writer::start((self.database, self.file), "store", writer, durable, failed)
    }
}

/// Writes changes to the journal, and later applies them to the database in bulk.
struct ReplicaWriter {
    journal: Journal,
    /// Changes that are in the journal but not yet in the database.
    rest: Vec<Entry>,
    /// Number of keys deleted since the file's free space was last measured.
    deleted: u64,
    has_started: bool,
}

impl Backend<StoreChange> for ReplicaWriter {
    fn write(
        &mut self,
        _: &Database,
        _: &Path,
        group: &[Batch<StoreChange>],
    ) -> Result<(), redb::Error> {
        let changes = group.iter().flat_map(|(_, changes)| changes);
        let entries: Vec<Entry> = changes.map(Entry::of).collect();
        if !entries.is_empty() {
            let record = bincode::serde::encode_to_vec(&entries, bincode::config::standard());
            self.journal.append(&record.map_err(std::io::Error::other)?)?;
            self.rest.extend(entries);
        }
        Ok(())
    }

    fn has_rest(&self) -> bool {
        !self.rest.is_empty()
    }

    fn write_rest(&mut self, database: &Database, is_idle: bool) -> Result<(), redb::Error> {
        if self.rest.is_empty() || !is_idle && self.journal.length() < MAX_JOURNAL {
            return Ok(());
        }
        let gone = |entry: &&Entry| matches!(entry, Entry::Versions { versions, .. } if versions.is_empty());
        let gone = self.rest.iter().filter(gone).count();
        self.deleted = self.deleted.saturating_add(u64::try_from(gone).unwrap_or(u64::MAX));
        commit(database, &self.rest, self.journal.last())?;
        self.rest.clear();
        if is_idle {
            self.journal.clear()?;
        } else {
            self.journal.rewind();
        }
        Ok(())
    }

    fn tidy(&mut self, database: &mut Database, file: &Path) -> Result<(), redb::Error> {
        // At startup no client is waiting, so compaction has no size limit.
        let is_start = !std::mem::replace(&mut self.has_started, true);
        // Measuring free space takes time proportional to the key count, so do it only after many
        // deletes.
        if self.rest.is_empty() && self.deleted > 0 && self.deleted / SPARSE >= keys_of(database)? {
            self.deleted = 0;
            shrink(database, file, if is_start { u64::MAX } else { MAX_MOVED_WHILE_RUNNING })?;
        }
        Ok(())
    }
}

/// A change as stored in the journal.
#[derive(Debug, Serialize, Deserialize)]
enum Entry {
    Named(Replica),
    /// A write was applied.
    Write {
        dot: Dot,
        lamport: u64,
    },
    Seal(Arc<Write>),
    /// The versions that a key has now, and their times to live.
    Versions {
        key: Arc<str>,
        versions: Vec<Version>,
        ttls: Vec<Option<Duration>>,
    },
    Seen(VersionVector, u64),
}

impl Entry {
    fn of(change: &StoreChange) -> Self {
        match change {
            StoreChange::Named(name) => Self::Named(name.clone()),
            StoreChange::Write(write) if write.is_seal() => Self::Seal(write.clone()),
            StoreChange::Write(write) => {
                Self::Write { dot: write.dot.clone(), lamport: write.lamport }
            }
            StoreChange::Versions(key, versions) => Self::Versions {
                key: key.clone(),
                ttls: versions.iter().map(|version| version.value.ttl()).collect(),
                versions: versions.clone(),
            },
            StoreChange::Seen(seen, lamport) => Self::Seen(seen.clone(), *lamport),
        }
    }

    /// Copies `ttls` back into the values, whose binary encoding omits the time to live.
    fn restored(mut self) -> Self {
        if let Self::Versions { versions, ttls, .. } = &mut self {
            for (version, ttl) in versions.iter_mut().zip(ttls) {
                if let Some(ttl) = ttl {
                    version.value = version.value.clone().with_ttl(*ttl);
                }
            }
        }
        self
    }
}

/// Number of the last journal record applied to the database.
fn last_known(database: &Database) -> Result<u64, redb::Error> {
    let meta = database.begin_read()?.open_table(META)?;
    Ok(meta.get(JOURNAL_KEY)?.map_or(0, |kept| kept.value()))
}

/// Replays journal records into the database, then clears the journal.
fn take_over(
    database: &Database,
    journal: &mut Journal,
    records: &[Vec<u8>],
) -> Result<(), redb::Error> {
    let mut entries: Vec<Entry> = Vec::new();
    for record in records {
        let read = bincode::serde::decode_from_slice(record, bincode::config::standard());
        let (read, _): (Vec<Entry>, _) = read.map_err(|error| {
            let what = format!("unreadable record in {}: {error}", journal.path().display());
            redb::Error::Corrupted(what)
        })?;
        entries.extend(read.into_iter().map(Entry::restored));
    }
    if !entries.is_empty() {
        commit(database, &entries, journal.last())?;
    }
    Ok(journal.clear()?)
}

fn keys_of(database: &Database) -> Result<u64, redb::Error> {
    Ok(database.begin_read()?.open_table(VERSIONS)?.len()?)
}

/// Reads the replica, and the size in bytes of its stored versions. The inner error describes any
/// unreadable entry.
fn read_all(database: &Database) -> Result<Result<(StoreState, u64), String>, redb::Error> {
    let transaction = database.begin_read()?;
    let name = transaction.open_table(NAME)?.get(NAME_KEY)?.map(|name| name.value().to_owned());
    let lamport = transaction.open_table(META)?.get(LAMPORT_KEY)?.map_or(0, |kept| kept.value());
    let mut context = VersionVector::new();
    for entry in transaction.open_table(CONTEXT)?.iter()? {
        let (replica, count) = entry?;
        context.raise(&replica.value().into(), count.value());
    }
    let mut versions: Vec<(Arc<str>, Vec<Version>)> = Vec::new();
    let mut content = 0_u64;
    for entry in transaction.open_table(VERSIONS)?.iter()? {
        let (key, kept) = entry?;
        let Ok(mut of) = serde_json::from_slice::<Vec<Version>>(kept.value()) else {
            return Ok(Err(format!("unreadable versions of {:?}", key.value())));
        };
        of.shrink_to_fit();
        content += (key.value().len() + kept.value().len()) as u64;
        versions.push((key.value().into(), of));
    }
    let mut seals: Vec<Arc<Write>> = Vec::new();
    for entry in transaction.open_table(SEALS)?.iter()? {
        let (key, kept) = entry?;
        let Ok(seal) = serde_json::from_slice(kept.value()) else {
            return Ok(Err(format!("unreadable seal of {:?}", key.value().1)));
        };
        seals.push(Arc::new(seal));
    }
    let name = name.unwrap_or_default().into();
    let kept = seals.len();
    let store = StoreState::recovered(name, context, lamport, seals, versions);
    if store.seals().len() != kept {
        return Ok(Err("seals that do not follow on each other".to_owned()));
    }
    Ok(Ok((store, content)))
}

/// Writes changes to the database in one commit. `last` is the number of the last journal record
/// included.
fn commit(database: &Database, entries: &[Entry], last: u64) -> Result<(), redb::Error> {
    let transaction = database.begin_write()?;
    {
        let mut meta = transaction.open_table(META)?;
        let mut names = transaction.open_table(NAME)?;
        let mut context = transaction.open_table(CONTEXT)?;
        let mut seals = transaction.open_table(SEALS)?;
        let mut table = transaction.open_table(VERSIONS)?;
        let mut lamport = meta.get(LAMPORT_KEY)?.map_or(0, |kept| kept.value());
        let (mut counts, mut latest) = (BTreeMap::new(), BTreeMap::new());
        for entry in entries {
            match entry {
                Entry::Named(name) => _ = names.insert(NAME_KEY, &**name)?,
                Entry::Write { dot: Dot { replica, count }, lamport: at } => {
                    counts.insert(replica, *count);
                    lamport = lamport.max(*at);
                }
                Entry::Seal(write) => {
                    // Write the pending counts first, because they decide which replicas the seal
                    // removes from the context.
                    write_counts(&mut context, &mut counts)?;
                    let Dot { replica, count } = &write.dot;
                    context.insert(&**replica, count)?;
                    lamport = lamport.max(write.lamport);
                    let bytes = serde_json::to_vec(write).map_err(std::io::Error::other)?;
                    let last = seals.last()?.map_or(0, |(key, _)| key.value().0);
                    seals.insert((last.saturating_add(1), &**replica), bytes.as_slice())?;
                    for ended in &write.replaces {
                        let kept = context.get(&*ended.replica)?.map(|kept| kept.value());
                        if kept.is_some_and(|count| count <= ended.count) {
                            context.remove(&*ended.replica)?;
                        }
                    }
                }
                Entry::Versions { key, versions, .. } => _ = latest.insert(key, versions),
                Entry::Seen(seen, at) => {
                    write_counts(&mut context, &mut counts)?;
                    for (replica, count) in seen.iter() {
                        context.insert(&**replica, count)?;
                    }
                    lamport = lamport.max(*at);
                }
            }
        }
        write_counts(&mut context, &mut counts)?;
        for (key, versions) in latest {
            put(&mut table, key, versions)?;
        }
        meta.insert(LAMPORT_KEY, lamport)?;
        meta.insert(JOURNAL_KEY, last)?;
    }
    transaction.commit()?;
    Ok(())
}

/// Writes how many writes of each replica were seen.
fn write_counts(
    context: &mut redb::Table<'_, &str, u64>,
    counts: &mut BTreeMap<&Replica, u64>,
) -> Result<(), redb::Error> {
    for (replica, count) in std::mem::take(counts) {
        context.insert(&**replica, count)?;
    }
    Ok(())
}

fn put(
    table: &mut redb::Table<'_, &str, &[u8]>,
    key: &str,
    versions: &[Version],
) -> Result<(), redb::Error> {
    if versions.is_empty() {
        table.remove(key)?;
    } else {
        // Versions hold strings, numbers and bytes only, so writing them as JSON cannot fail.
        let bytes = serde_json::to_vec(versions).map_err(std::io::Error::other)?;
        table.insert(key, bytes.as_slice())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::kv::value::Value;
    use crate::proto::time::Time;
    use serde_json::json;

    const NOW: Time = Time::from_millis(1_800_000_000_000);

    fn applied(store: &StoreState, write: Arc<Write>) -> Vec<StoreChange> {
        let versions = store.get(&write.key).to_vec();
        vec![StoreChange::Versions(write.key.clone(), versions), StoreChange::Write(write)]
    }

    #[test]
    fn a_replica_comes_back_with_what_it_had() {
        let dir = tempfile::tempdir().unwrap();
        let mut open = OpenReplica::open(dir.path()).unwrap();
        let mut store = open.take_store();
        assert_eq!(&**store.name(), "");
        let writer = open.start(|_| {}, |error| panic!("{error}")).unwrap();
        store.rename("127.0.0.1:6000@7".into());
        writer.submit(1, vec![StoreChange::Named(store.name().clone())]);
        for number in 0..100_u64 {
            let key = format!("key {}", number % 10);
            let value = Value::new(&json!({"number": number, "ü": [null, 1.5]})).unwrap();
            let (write, _) = store.put(NOW, &key, value, None);
            writer.submit(2 + number, applied(&store, write));
        }
        let (gone, _) = store.delete(NOW, "key 3", None).unwrap();
        writer.submit(102, applied(&store, gone));
        let mut other = StoreState::new("127.0.0.1:6001@8".into());
        other.put(NOW, "theirs", Value::new(&json!("x")).unwrap(), None);
        let changed = store.merge(other.snapshot(&VersionVector::new())).unwrap().changed;
        let mut changes: Vec<StoreChange> = changed
            .into_iter()
            .map(|key| StoreChange::Versions(key.clone(), store.get(&key).to_vec()))
            .collect();
        changes.push(StoreChange::Seen(store.context().clone(), store.lamport()));
        writer.submit(103, changes);
        // Once a seal ends an incarnation, the seal counts its writes and the context no longer
        // does.
        let last = [("127.0.0.1:6001@8".into(), 1)].into_iter().collect();
        let seal = store.seal(NOW, &last).unwrap();
        writer.submit(104, vec![StoreChange::Write(seal)]);
        assert_eq!(store.context().get("127.0.0.1:6001@8"), 0);
        drop(writer);
        let again = OpenReplica::open(dir.path()).unwrap();
        assert_eq!(again.store().name(), store.name());
        assert_eq!(
            again.store().snapshot(&VersionVector::new()),
            store.snapshot(&VersionVector::new())
        );
        assert_eq!(again.store().keys().count(), 10);
        assert_eq!(again.store().context(), store.context());
        assert_eq!(again.store().count("127.0.0.1:6001@8"), 1);
    }

    /// Copying both files while the writer runs simulates a crash.
    #[test]
    fn what_is_on_disk_is_there_after_a_kill_whichever_file_has_it() {
        let dir = tempfile::tempdir().unwrap();
        let mut open = OpenReplica::open(dir.path()).unwrap();
        let mut store = open.take_store();
        store.rename("127.0.0.1:6000@7".into());
        let (sender, durable) = std::sync::mpsc::channel();
        let writer = open
            .start(move |batch| sender.send(batch).unwrap(), |error| panic!("{error}"))
            .unwrap();
        let value = Value::new(&json!("x".repeat(20_000))).unwrap();
        for number in 1..=200_u64 {
            let value = value.clone().with_ttl(Duration::from_secs(number));
            let (write, _) = store.put(NOW, &(number % 90).to_string(), value, None);
            writer.submit(number, applied(&store, write));
            assert_eq!(durable.recv(), Ok(number));
            if number % 7 == 0 {
                let copy = tempfile::tempdir().unwrap();
                // The journal is copied first. A commit between the two copies must not matter.
                for name in [JOURNAL, FILE] {
                    fs::copy(dir.path().join(name), copy.path().join(name)).unwrap();
                }
                let again = OpenReplica::open(copy.path()).unwrap();
                let of = |store: &StoreState| store.snapshot(&VersionVector::new());
                assert_eq!(of(again.store()), of(&store), "after {number} writes");
            }
        }
        assert!(writer.finish());
        assert_eq!(fs::metadata(dir.path().join(JOURNAL)).unwrap().len(), 0);
        assert_eq!(OpenReplica::open(dir.path()).unwrap().store().keys().count(), 90);
    }

    #[test]
    fn the_space_of_deleted_keys_is_given_back_at_once_and_else_at_the_next_start() {
        for is_running in [true, false] {
            let dir = tempfile::tempdir().unwrap();
            let file = dir.path().join(FILE);
            let size = || fs::metadata(&file).unwrap().len();
            let mut open = OpenReplica::open(dir.path()).unwrap();
            let mut store = open.take_store();
            store.rename("127.0.0.1:6000@7".into());
            let value = Value::new(&json!("x".repeat(1_000_000))).unwrap();
            let commit_one = |open: &OpenReplica, changes| {
                let changes: Vec<StoreChange> = changes;
                let entries: Vec<Entry> = changes.iter().map(Entry::of).collect();
                commit(open.database.get().unwrap(), &entries, 0).unwrap();
            };
            for key in 0..40 {
                let (write, _) = store.put(NOW, &key.to_string(), value.clone(), None);
                commit_one(&open, applied(&store, write));
            }
            let mut deletes = Vec::new();
            for key in 0..39 {
                let (gone, _) = store.delete(NOW, &key.to_string(), None).unwrap();
                deletes.push(applied(&store, gone));
            }
            if is_running {
                let writer = open.start(|_| {}, |error| panic!("{error}")).unwrap();
                deletes.into_iter().for_each(|changes| assert!(writer.submit(1, changes)));
                assert!(writer.finish());
            } else {
                deletes.into_iter().for_each(|changes| commit_one(&open, changes));
                drop(open);
                assert!(size() > 20_000_000, "{}", size());
                let open = OpenReplica::open(dir.path()).unwrap();
                assert!(open.start(|_| {}, |error| panic!("{error}")).unwrap().finish());
            }
            assert!(size() < 20_000_000, "{}", size());
            let again = OpenReplica::open(dir.path()).unwrap();
            assert_eq!(
                again.store().snapshot(&VersionVector::new()),
                store.snapshot(&VersionVector::new())
            );
        }
    }

    #[test]
    fn seals_are_read_in_the_order_in_which_they_came_whatever_their_lamport_times() {
        let dir = tempfile::tempdir().unwrap();
        let mut open = OpenReplica::open(dir.path()).unwrap();
        let mut store = open.take_store();
        let writer = open.start(|_| {}, |error| panic!("{error}")).unwrap();
        store.rename("127.0.0.1:6000@7".into());
        let mut liar = StoreState::new("127.0.0.1:6001@7".into());
        for (number, time) in [(1, u64::MAX >> 11), (2, u64::MAX >> 11), (3, 1)] {
            let mut over = StoreState::new(format!("127.0.0.1:6002@{number}").into());
            let (write, _) = over.put(NOW, "k", Value::new(&json!(number)).unwrap(), None);
            let last = over.context().clone();
            liar.receive(write.clone()).unwrap();
            store.receive(write.clone()).unwrap();
            let mut seal = Write::clone(&liar.seal(NOW, &last).unwrap());
            seal.lamport = time;
            let seal = Arc::new(seal);
            store.receive(seal.clone()).unwrap();
            writer
                .submit(number, [applied(&store, write), vec![StoreChange::Write(seal)]].concat());
        }
        drop(writer);
        let again = OpenReplica::open(dir.path()).unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(again.store().seals().len(), 3);
        assert_eq!(again.store().context(), store.context());
    }
}
