//! The tables of `store.redb`.

use std::sync::Arc;
use std::time::Duration;

use redb::{
    AccessGuard, Database, Durability, Key, ReadOnlyTable, ReadTransaction, ReadableDatabase,
    ReadableTable, ReadableTableMetadata, Table, TableDefinition, TableError, WriteTransaction,
};

use super::pending::{Bookkeeping, Pending};
use super::siblings::{self, SIBLINGS, TextKey};
use crate::clock::Clock;
use crate::proto::base::replica_name::Replica;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::kv::store::StoreState;
use crate::proto::kv::write::{Version, Write};
use crate::storage::migrations;
use crate::storage::{FileFormat, META, VERSION_KEY};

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
/// Key in `META` for the epoch of the journal.
const EPOCH_KEY: &str = "epoch";
/// Key in `META` for the microseconds by which the wall clock is ahead of the [`Timeline`].
const OFFSET_KEY: &str = "timeline offset";
/// Key in `META` for the time of the timeline at the last checkpoint.
const TIME_KEY: &str = "timeline now";
/// Key in `META` for the time at which the timeline began.
const BEGIN_KEY: &str = "timeline begin";

/// Format of the file.
pub(in crate::storage) const FORMAT: FileFormat = FileFormat {
    name: "store.redb",
    version: 6,
    older: migrations::store::FORMATS,
    make_tables: |transaction| {
        transaction.open_table(VERSIONS)?;
        transaction.open_table(CONTEXT)?;
        transaction.open_table(SEALS)?;
        transaction.open_table(NAME)?;
        Ok(())
    },
};

/// The clock of the deadlines on disk. It counts the time that passes while the peer runs, whatever
/// the wall clock is set to. Between two runs it follows the wall clock, but never backwards.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timeline {
    clock: Clock,
    /// Microseconds by which the time of this process is ahead of the timeline.
    offset: i64,
    /// The start of the times to live of values that were stored without a deadline.
    begin: Time,
    /// Time between the last checkpoint and the start of this run.
    downtime: Duration,
}

impl Timeline {
    /// Starts the clock of this run, and continues the stored timeline.
    fn read(transaction: &ReadTransaction) -> Result<Self, redb::Error> {
        let clock = Clock::start();
        let started = clock.now();

        // The stored offset makes the timeline follow the wall clock. If that clock was set back,
        // the offset is lowered, so that the timeline continues at its last checkpoint.
        let last_checkpoint = number(transaction, TIME_KEY)?.unwrap_or(0);
        let greatest_offset = started.micros().wrapping_sub(last_checkpoint).cast_signed();
        let stored_offset = number(transaction, OFFSET_KEY)?.unwrap_or(0).cast_signed();
        let offset = stored_offset.min(greatest_offset);

        let now = clock.now().shifted(offset.saturating_neg());
        let begin = number(transaction, BEGIN_KEY)?.map_or(now, Time::from_micros);
        let downtime = now.since(Time::from_micros(last_checkpoint));
        Ok(Self { clock, offset, begin, downtime })
    }

    /// Stores the timeline, so that the next run can continue it.
    fn write(&self, meta: &mut Table<'_, &'static str, u64>) -> Result<(), redb::Error> {
        // The clock of the next run starts from the wall clock, which may have been set since this
        // run began.
        let offset = self.offset.saturating_add(self.ahead());
        meta.insert(OFFSET_KEY, offset.cast_unsigned())?;

        meta.insert(TIME_KEY, self.clock.now().shifted(self.shift()).micros())?;
        meta.insert(BEGIN_KEY, self.begin.micros())?;
        Ok(())
    }

    /// Microseconds by which a deadline of this process is moved for the disk.
    pub(crate) fn shift(&self) -> i64 {
        self.offset.saturating_neg()
    }

    /// Microseconds by which the wall clock was set forward since the start.
    pub(crate) fn ahead(&self) -> i64 {
        self.clock.ahead()
    }

    /// Converts the deadlines of stored versions to the time of this process.
    fn load(&self, versions: &mut [Version], now: Time) {
        for Version { value, at, .. } in versions {
            let Some(ttl) = value.ttl() else { continue };
            let deadline = match value.deadline() {
                Some(deadline) => deadline.shifted(self.offset),
                None => migrations::store::deadline(self.begin.shifted(self.offset), *at, ttl),
            };

            // No value has more time left than its whole time to live.
            value.set_deadline(deadline.min(now + ttl));
        }
    }
}

/// The numbers that decide how a database and its journal are read.
#[derive(Debug)]
pub(super) struct Meta {
    /// None in a new database.
    pub format: Option<u64>,
    /// The epoch of the journal. None after a clean stop, and in formats without epochs.
    pub epoch: Option<u64>,
    /// Number of the last journal record applied to the database.
    pub known: u64,
    pub timeline: Timeline,
}

impl Meta {
    /// Whether the database is of a format that has a journal. A new database is not.
    pub(crate) fn has_journal(&self) -> bool {
        self.format.is_some_and(migrations::store::has_journal)
    }
}

/// Opens a table. None if the file is new, or of a format without that table.
fn table<K: Key, V: redb::Value>(
    transaction: &ReadTransaction,
    table: TableDefinition<'_, K, V>,
) -> Result<Option<ReadOnlyTable<K, V>>, redb::Error> {
    match transaction.open_table(table) {
        Err(TableError::TableDoesNotExist(_)) => Ok(None),
        table => Ok(Some(table?)),
    }
}

/// Reads a number from `META`.
fn number(transaction: &ReadTransaction, key: &str) -> Result<Option<u64>, redb::Error> {
    let Some(meta) = table(transaction, META)? else { return Ok(None) };
    Ok(meta.get(key)?.map(|stored| stored.value()))
}

pub(super) fn read_meta(database: &Database) -> Result<Meta, redb::Error> {
    let transaction = database.begin_read()?;
    let format = number(&transaction, VERSION_KEY)?;
    let timeline = Timeline::read(&transaction)?;

    let has_epoch = format.is_some_and(migrations::store::has_epoch);
    let epoch = if has_epoch { number(&transaction, EPOCH_KEY)? } else { None };
    let known = number(&transaction, JOURNAL_KEY)?.unwrap_or(0);
    Ok(Meta { format, epoch, known, timeline })
}

/// Whether a database has keys, or needs its journal, which may have some.
#[cfg(feature = "programs")]
pub(super) fn may_have_keys(database: &redb::ReadOnlyDatabase) -> Result<bool, redb::Error> {
    let transaction = database.begin_read()?;
    let needs_journal = number(&transaction, EPOCH_KEY)?.is_some();
    Ok(needs_journal || !transaction.open_table(VERSIONS)?.is_empty()?)
}

/// A replica as it was read from its files.
pub(super) struct Recovered {
    pub store: StoreState,
    /// Bytes of the keys and versions in the database.
    pub content_bytes: u64,
}

/// Why a replica cannot be read.
pub(super) enum ReadError {
    Database(redb::Error),
    /// An entry is unreadable, or the entries do not fit together. The text describes the damage.
    Damaged(String),
}

impl From<redb::Error> for ReadError {
    fn from(error: redb::Error) -> Self {
        Self::Database(error)
    }
}

impl From<redb::StorageError> for ReadError {
    fn from(error: redb::StorageError) -> Self {
        Self::Database(error.into())
    }
}

/// Rebuilds a replica in memory at the start. The database has the state of the last checkpoint,
/// and `pending` has the later changes from the journal.
pub(super) fn read_all(
    database: &Database,
    pending: &Pending,
    timeline: &Timeline,
) -> Result<Recovered, ReadError> {
    let transaction = database.begin_read().map_err(redb::Error::from)?;
    let later = &pending.bookkeeping;

    let name = read_name(&transaction, later.name.as_ref())?.unwrap_or_default();
    let lamport = number(&transaction, LAMPORT_KEY)?.unwrap_or(0).max(later.lamport);
    let mut context = read_context(&transaction)?;
    context.retain(|name, _| !later.cut_back.iter().any(|replica| **replica == *name));
    context.merge(&later.context);
    let mut seals = read_seals(&transaction)?;
    seals.extend(later.seals.iter().cloned());

    // Long siblings (concurrent values of one key) have their texts in the table `SIBLINGS`, and a
    // version in the journal may refer to one. That text is gone if a later delete of the key has
    // reached the database, and the end of the journal with that delete is lost. So a missing text
    // only drops its version here.
    let versions = table(&transaction, VERSIONS)?;
    let texts = table(&transaction, SIBLINGS)?;
    let mut later_keys = Vec::new();
    for (key, versions) in pending.keys.written() {
        let mut versions = versions.clone();
        load_texts(texts.as_ref(), key, &mut versions)?;
        later_keys.push((key.clone(), versions));
    }

    // The stored keys go straight into the store, because a list of all of them would double its
    // memory. So an error only ends this iterator, and is returned afterwards.
    let mut content_bytes = 0;
    let mut failure = None;
    let rows = versions.as_ref().map(ReadableTable::iter).transpose()?.into_iter().flatten();
    let stored_keys = rows.map_while(|row| match read_key(row, texts.as_ref()) {
        Ok(StoredKey { key, versions, bytes }) => {
            content_bytes += bytes;
            Some((key, versions))
        }
        Err(error) => {
            failure = Some(error);
            None
        }
    });

    // A key that the journal has written or deleted replaces the stored one. All deadlines are
    // converted to the clock of this process.
    let now = timeline.clock.now();
    let unchanged_keys = stored_keys.filter(|(key, _)| !pending.keys.has(key));
    let keys = unchanged_keys.chain(later_keys).map(|(key, mut versions)| {
        timeline.load(&mut versions, now);
        (key, versions)
    });
    let seal_count = seals.len();
    let mut store = StoreState::recovered(name, context, lamport, seals, keys);
    store.downtime = Some(timeline.downtime);

    // A seal is a write that removes stopped replicas from the version vector, and it builds on
    // earlier seals. The store ignores one that does not fit them, so a lower count shows damage.
    if store.seals().len() != seal_count {
        return Err(ReadError::Damaged("seals that do not follow on each other".to_owned()));
    }
    match failure {
        Some(error) => Err(error),
        None => Ok(Recovered { store, content_bytes }),
    }
}

/// The replica's name. A name in the journal is newer than that in the database.
fn read_name(
    transaction: &ReadTransaction,
    in_journal: Option<&Replica>,
) -> Result<Option<Replica>, redb::Error> {
    let names = table(transaction, NAME)?;
    if let Some(name) = in_journal {
        return Ok(Some(name.clone()));
    }

    let Some(names) = names else { return Ok(None) };
    Ok(names.get(NAME_KEY)?.map(|name| name.value().into()))
}

fn read_context(transaction: &ReadTransaction) -> Result<VersionVector, redb::Error> {
    let mut context = VersionVector::new();
    if let Some(table) = table(transaction, CONTEXT)? {
        for entry in table.iter()? {
            let (replica, count) = entry?;
            context.raise(&replica.value().into(), count.value());
        }
    }
    Ok(context)
}

/// Reads the seals in the order of their arrival.
fn read_seals(transaction: &ReadTransaction) -> Result<Vec<Arc<Write>>, ReadError> {
    let Some(table) = table(transaction, SEALS)? else { return Ok(Vec::new()) };

    let mut seals = Vec::new();
    for entry in table.iter()? {
        let (key, json) = entry?;
        let Ok(seal) = serde_json::from_slice(json.value()) else {
            let (_, replica) = key.value();
            return Err(ReadError::Damaged(format!("unreadable seal of {replica:?}")));
        };
        seals.push(Arc::new(seal));
    }
    Ok(seals)
}

/// The table with the texts of long siblings.
type Texts = ReadOnlyTable<TextKey, &'static [u8]>;

/// One row of `VERSIONS`: a key, and its versions as JSON.
type Row<'a> = (AccessGuard<'a, &'static str>, AccessGuard<'a, &'static [u8]>);

/// A key as it was read from the database.
struct StoredKey {
    key: Arc<str>,
    versions: Vec<Version>,
    /// Bytes that it takes in the database, with the texts of its siblings.
    bytes: u64,
}

/// Decodes the versions of one key from its row, at the start. If the key has
/// [siblings](crate::proto::kv::write::Version), the long ones have their texts in the table
/// `texts`, and get them back here.
fn read_key(
    row: Result<Row<'_>, redb::StorageError>,
    texts: Option<&Texts>,
) -> Result<StoredKey, ReadError> {
    let (key, json) = row?;
    let key = key.value();
    let json = json.value();
    let Ok(mut versions) = serde_json::from_slice::<Vec<Version>>(json) else {
        return Err(ReadError::Damaged(format!("unreadable versions of {key:?}")));
    };

    let text_bytes_in_json = text_bytes(&versions);
    let has_all_texts = load_texts(texts, key, &mut versions)?;
    if !has_all_texts {
        return Err(ReadError::Damaged(format!("a sibling of {key:?} has no text")));
    }

    let text_bytes_apart = text_bytes(&versions) - text_bytes_in_json;
    let bytes = (key.len() + json.len() + text_bytes_apart) as u64;
    Ok(StoredKey { key: key.into(), versions, bytes })
}

/// As [`siblings::load_texts`]. In a format without the table, all versions have their texts.
fn load_texts(
    texts: Option<&Texts>,
    key: &str,
    versions: &mut Vec<Version>,
) -> Result<bool, redb::StorageError> {
    match texts {
        Some(texts) => siblings::load_texts(texts, key, versions),
        None => Ok(true),
    }
}

fn text_bytes(versions: &[Version]) -> usize {
    versions.iter().map(|version| version.value.text().len()).sum()
}

/// How a commit ends.
pub(super) enum Ending<'a> {
    /// A crash undoes the commit.
    Volatile,
    /// The commit is durable, but the journal is still needed.
    Durable,
    /// The commit is durable and ends a checkpoint at the journal record `last`.
    Checkpoint { bookkeeping: &'a Bookkeeping, last: u64, timeline: &'a Timeline },
}

/// Replaces the versions of a key, or removes the key if it has none. Returns the bytes by which
/// the table has grown.
fn write_versions(
    table: &mut Table<'_, &'static str, &'static [u8]>,
    key: &str,
    versions: &[Version],
) -> Result<i64, redb::Error> {
    let size = |json: &[u8]| (key.len() + json.len()) as i64;
    if versions.is_empty() {
        let removed = table.remove(key)?.map_or(0, |before| size(before.value()));
        return Ok(-removed);
    }

    // Versions hold strings, numbers and bytes only, so writing them as JSON cannot fail.
    let json = serde_json::to_vec(versions).map_err(std::io::Error::other)?;
    let replaced = table.insert(key, json.as_slice())?.map_or(0, |before| size(before.value()));
    Ok(size(&json) - replaced)
}

/// Begins a commit in two phases: its pages are synced before it counts as the last one.
///
/// With one phase, redb cannot tell a damaged page of the last commit from one that a power cut has
/// torn. It then falls back to the commit before, although the journal no longer has the changes
/// since. The second sync costs little, because clients wait only for the journal.
fn begin_write(database: &Database) -> Result<WriteTransaction, redb::Error> {
    let mut transaction = database.begin_write()?;
    transaction.set_two_phase_commit(true);
    Ok(transaction)
}

/// Writes the versions of some keys in one commit. `ending` decides whether a crash may undo it,
/// and whether it completes a checkpoint, which moves all changes of the journal into the database.
/// Returns the bytes by which the stored versions have grown.
pub(super) fn commit(
    database: &Database,
    keys: &[(Arc<str>, Vec<Version>)],
    ending: &Ending<'_>,
) -> Result<i64, redb::Error> {
    let mut transaction = begin_write(database)?;
    let growth = write_keys(&transaction, keys)?;

    match ending {
        Ending::Volatile => transaction.set_durability(Durability::None)?,
        Ending::Durable => {}
        // The database now has all changes up to the record `last`, so the next start replays only
        // later records.
        Ending::Checkpoint { bookkeeping, last, timeline } => {
            write_bookkeeping(&transaction, bookkeeping)?;

            let mut meta = transaction.open_table(META)?;
            let lamport = meta.get(LAMPORT_KEY)?.map_or(0, |stored| stored.value());
            meta.insert(LAMPORT_KEY, lamport.max(bookkeeping.lamport))?;
            meta.insert(JOURNAL_KEY, last)?;
            timeline.write(&mut meta)?;
        }
    }

    transaction.commit()?;
    Ok(growth)
}

/// Replaces the versions of these keys. If a key has [siblings](crate::proto::kv::write::Version),
/// the texts of the long ones go to a table of their own, so that a change of the key does not
/// write them all again. Returns the bytes by which both tables have grown.
fn write_keys(
    transaction: &WriteTransaction,
    keys: &[(Arc<str>, Vec<Version>)],
) -> Result<i64, redb::Error> {
    let format = transaction.open_table(META)?.get(VERSION_KEY)?.map(|format| format.value());
    let mut table = transaction.open_table(VERSIONS)?;

    // Only the current format has the table of texts.
    let has_texts = format == Some(FORMAT.version);
    let mut texts = if has_texts { Some(transaction.open_table(SIBLINGS)?) } else { None };

    let mut growth = 0;
    for (key, versions) in keys {
        // A key with one value or none may have had siblings before, whose texts have to be
        // removed. That is needless while the table is empty.
        if let Some(texts) = &mut texts
            && (versions.len() > 1 || !texts.is_empty()?)
        {
            let shortened = siblings::store_texts(texts, key, versions)?;
            growth += shortened.growth + write_versions(&mut table, key, &shortened.versions)?;
        } else {
            growth += write_versions(&mut table, key, versions)?;
        }
    }
    Ok(growth)
}

/// Stores the changes other than those of keys, when the journal is moved into the database: the
/// replica's name, the entries of its version vector that have changed, and the new
/// [seals](crate::proto::kv::seal::Seals).
fn write_bookkeeping(
    transaction: &WriteTransaction,
    changes: &Bookkeeping,
) -> Result<(), redb::Error> {
    if let Some(name) = &changes.name {
        transaction.open_table(NAME)?.insert(NAME_KEY, &**name)?;
    }

    let mut context = transaction.open_table(CONTEXT)?;
    for replica in &changes.cut_back {
        context.remove(&**replica)?;
    }
    for (replica, count) in changes.context.iter() {
        context.insert(&**replica, count)?;
    }

    let mut seals = transaction.open_table(SEALS)?;
    for seal in &changes.seals {
        // Seals are numbered as they arrive, so that each is read after those that it depends on.
        let json = serde_json::to_vec(seal).map_err(std::io::Error::other)?;
        let last_number = seals.last()?.map_or(0, |(key, _)| {
            let (number, _) = key.value();
            number
        });
        seals.insert((last_number.saturating_add(1), &*seal.dot.replica), json.as_slice())?;

        // The seal names the last write of each stopped replica, and replaces its entry. An entry
        // stays if its replica has written again.
        for ended in &seal.replaces {
            let count = context.get(&*ended.replica)?.map(|stored| stored.value());
            if count.is_some_and(|count| count <= ended.count) {
                context.remove(&*ended.replica)?;
            }
        }
    }
    Ok(())
}

/// Stores the epoch of the journal, and the current format. A clean stop passes None, because the
/// database then needs no journal.
pub(super) fn commit_epoch(database: &Database, epoch: Option<u64>) -> Result<(), redb::Error> {
    let transaction = begin_write(database)?;
    (FORMAT.make_tables)(&transaction)?;

    let mut meta = transaction.open_table(META)?;
    meta.insert(VERSION_KEY, FORMAT.version)?;
    match epoch {
        Some(epoch) => meta.insert(EPOCH_KEY, epoch)?,
        None => meta.remove(EPOCH_KEY)?,
    };
    drop(meta);

    Ok(transaction.commit()?)
}
