//! The tables of `store.redb`.

use std::sync::Arc;

use redb::{
    Database, Durability, Key, ReadOnlyTable, ReadTransaction, ReadableDatabase, ReadableTable,
    ReadableTableMetadata, Table, TableDefinition, TableError, WriteTransaction,
};

use super::pending::{Head, Pending};
use super::siblings::{self, SIBLINGS};
use crate::clock::Clock;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::kv::store::StoreState;
use crate::proto::kv::write::{Version, Write};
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
/// Keys in `META` for the [`Timeline`]: by how much the wall clock is ahead of it, its time at the
/// last checkpoint, and its time when it began.
const OFFSET_KEY: &str = "timeline offset";
const TIME_KEY: &str = "timeline now";
const BEGIN_KEY: &str = "timeline begin";

/// Format of the file. Version 2 had no seals, version 3 no journal, version 4 no epoch, and version 5 no
/// table of siblings.
pub(in crate::storage) const FORMAT: FileFormat = FileFormat {
    name: "store.redb",
    version: 6,
    older: &[2, 3, WITHOUT_EPOCH, 5],
    make_tables: |transaction| {
        transaction.open_table(VERSIONS)?;
        transaction.open_table(CONTEXT)?;
        transaction.open_table(SEALS)?;
        transaction.open_table(NAME)?;
        Ok(())
    },
};
/// The format with a journal but no epoch. A replica that has stopped cleanly has it too, because
/// its journal is empty, and its siblings have their texts. So the previous release can take over.
pub(super) const WITHOUT_EPOCH: u64 = 4;

/// The clock of the deadlines on disk. It counts the time that passes while the peer runs, whatever
/// the wall clock is set to. Between two runs it follows the wall clock, but never backwards.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timeline {
    clock: Clock,
    /// Microseconds by which the time of this process is ahead of the timeline.
    offset: i64,
    /// The start of the times to live of values that were stored without a deadline.
    begin: Time,
}

impl Timeline {
    /// Microseconds by which a deadline of this process is moved for the disk.
    pub fn shift(&self) -> i64 {
        self.offset.saturating_neg()
    }

    /// Microseconds by which the wall clock was set forward since the start.
    pub fn ahead(&self) -> i64 {
        self.clock.ahead()
    }

    /// Converts the deadlines of stored versions to the time of this process.
    fn load(&self, versions: &mut [Version], now: Time) {
        for Version { value, at, .. } in versions {
            let Some(ttl) = value.ttl() else { continue };
            let undated = || self.begin.shifted(self.offset).max(*at) + ttl;
            let deadline =
                value.deadline().map_or_else(undated, |deadline| deadline.shifted(self.offset));
            value.set_deadline(deadline.min(now + ttl));
        }
    }
}

/// The numbers that decide how a database and its journal are read.
#[derive(Debug)]
pub(super) struct Meta {
    /// None in a new database.
    pub format: Option<u64>,
    pub epoch: Option<u64>,
    /// Number of the last journal record applied to the database.
    pub known: u64,
    pub timeline: Timeline,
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

fn number(transaction: &ReadTransaction, key: &str) -> Result<Option<u64>, redb::Error> {
    let Some(meta) = table(transaction, META)? else { return Ok(None) };
    Ok(meta.get(key)?.map(|kept| kept.value()))
}

pub(super) fn read_meta(database: &Database) -> Result<Meta, redb::Error> {
    let transaction = database.begin_read()?;
    let number = |key| number(&transaction, key);
    let (format, clock) = (number(VERSION_KEY)?, Clock::start());
    let since_last = clock.now().micros().wrapping_sub(number(TIME_KEY)?.unwrap_or(0));
    let offset = number(OFFSET_KEY)?.unwrap_or(0).cast_signed().min(since_last.cast_signed());
    let now = clock.now().shifted(offset.saturating_neg());
    let begin = number(BEGIN_KEY)?.map_or(now, Time::from_micros);
    Ok(Meta {
        format,
        epoch: if format > Some(WITHOUT_EPOCH) { number(EPOCH_KEY)? } else { None },
        known: number(JOURNAL_KEY)?.unwrap_or(0),
        timeline: Timeline { clock, offset, begin },
    })
}

/// Reads the replica with the changes of its journal, and the size in bytes of its stored versions.
/// The inner error describes any unreadable entry.
pub(super) fn read_all(
    database: &Database,
    Pending { head, keys, .. }: &Pending,
    timeline: &Timeline,
) -> Result<Result<(StoreState, u64), String>, redb::Error> {
    let transaction = database.begin_read()?;
    let mut name = head.name.clone();
    if let (None, Some(names)) = (&name, table(&transaction, NAME)?) {
        name = names.get(NAME_KEY)?.map(|name| name.value().into());
    }
    let lamport = number(&transaction, LAMPORT_KEY)?.unwrap_or(0).max(head.lamport);
    let mut context = VersionVector::new();
    if let Some(table) = table(&transaction, CONTEXT)? {
        for entry in table.iter()? {
            let (replica, count) = entry?;
            context.raise(&replica.value().into(), count.value());
        }
    }
    context.merge(&head.context);
    let mut seals: Vec<Arc<Write>> = Vec::new();
    if let Some(table) = table(&transaction, SEALS)? {
        for entry in table.iter()? {
            let (key, kept) = entry?;
            let Ok(seal) = serde_json::from_slice(kept.value()) else {
                return Ok(Err(format!("unreadable seal of {:?}", key.value().1)));
            };
            seals.push(Arc::new(seal));
        }
    }
    seals.extend(head.seals.iter().cloned());
    // The keys go straight into the store, because a list of all of them would double its memory.
    let versions = table(&transaction, VERSIONS)?;
    let texts = table(&transaction, SIBLINGS)?;
    let (mut content, mut failure) = (0_u64, Ok(Ok(())));
    // The versions that are stored, and those of the journal, may have their texts apart.
    let load_texts = |key: &str, versions: &mut Vec<Version>| match &texts {
        Some(texts) => siblings::load_texts(texts, key, versions),
        None => Ok(true),
    };
    let mut later = Vec::new();
    for (key, versions) in keys.written() {
        let mut versions = versions.clone();
        // A text is missing only if the end of the journal is lost, which had a delete of its key.
        load_texts(key, &mut versions)?;
        later.push((key.clone(), versions));
    }
    let stored = versions.as_ref().map(ReadableTable::iter).transpose()?.into_iter().flatten();
    let stored = stored.map_while(|entry| {
        let (key, kept) = entry.map_err(|error| failure = Err(error)).ok()?;
        let unreadable = |_| failure = Ok(Err(format!("unreadable versions of {:?}", key.value())));
        let mut of =
            serde_json::from_slice::<Vec<Version>>(kept.value()).map_err(unreadable).ok()?;
        let inline = text_bytes(&of);
        if !load_texts(key.value(), &mut of).map_err(|error| failure = Err(error)).ok()? {
            failure = Ok(Err(format!("a sibling of {:?} has no text", key.value())));
            return None;
        }
        content += (key.value().len() + kept.value().len() + text_bytes(&of) - inline) as u64;
        Some((Arc::<str>::from(key.value()), of))
    });
    let now = timeline.clock.now();
    let all = stored.filter(|(key, _)| !keys.has(key)).chain(later).map(|(key, mut versions)| {
        timeline.load(&mut versions, now);
        (key, versions)
    });
    let kept = seals.len();
    let store = StoreState::recovered(name.unwrap_or_default(), context, lamport, seals, all);
    if store.seals().len() != kept {
        return Ok(Err("seals that do not follow on each other".to_owned()));
    }
    Ok(failure?.map(|()| (store, content)))
}

fn text_bytes(versions: &[Version]) -> usize {
    versions.iter().map(|version| version.value.text().len()).sum()
}

/// How a commit ends.
pub(super) enum Ending<'a> {
    /// A crash undoes it.
    Volatile,
    /// It is durable, but the journal is still needed.
    Durable,
    /// It is durable and ends a checkpoint at the journal record `last`.
    Checkpoint { head: &'a Head, last: u64, timeline: &'a Timeline },
}

/// Replaces the versions of a key. Returns the bytes by which the table has grown.
fn write_versions(
    table: &mut Table<'_, &'static str, &'static [u8]>,
    key: &str,
    versions: &[Version],
) -> Result<i64, redb::Error> {
    let size = |bytes: &[u8]| (key.len() + bytes.len()) as i64;
    if versions.is_empty() {
        return Ok(table.remove(key)?.map_or(0, |before| -size(before.value())));
    }
    // Versions hold strings, numbers and bytes only, so writing them as JSON cannot fail.
    let bytes = serde_json::to_vec(versions).map_err(std::io::Error::other)?;
    let before = table.insert(key, bytes.as_slice())?.map_or(0, |before| size(before.value()));
    Ok(size(&bytes) - before)
}

/// Writes the versions of some keys in one commit. Returns the bytes by which the stored versions have grown.
pub(super) fn commit(
    database: &Database,
    keys: &[(Arc<str>, Vec<Version>)],
    ending: &Ending<'_>,
) -> Result<i64, redb::Error> {
    let mut transaction = database.begin_write()?;
    let format = transaction.open_table(META)?.get(VERSION_KEY)?.map(|format| format.value());
    let mut table = transaction.open_table(VERSIONS)?;
    let mut texts =
        (format == Some(FORMAT.version)).then(|| transaction.open_table(SIBLINGS)).transpose()?;
    let mut growth = 0;
    for (key, versions) in keys {
        if let Some(texts) = &mut texts
            && (versions.len() > 1 || !texts.is_empty()?)
        {
            let (shortened, of_texts) = siblings::store_texts(texts, key, versions)?;
            growth += of_texts + write_versions(&mut table, key, &shortened)?;
        } else {
            growth += write_versions(&mut table, key, versions)?;
        }
    }
    drop((table, texts));
    match ending {
        Ending::Volatile => transaction.set_durability(Durability::None)?,
        Ending::Durable => {}
        Ending::Checkpoint { head, last, timeline } => {
            write_head(&transaction, head)?;
            let mut meta = transaction.open_table(META)?;
            let lamport = meta.get(LAMPORT_KEY)?.map_or(0, |kept| kept.value());
            meta.insert(LAMPORT_KEY, lamport.max(head.lamport))?;
            meta.insert(JOURNAL_KEY, last)?;
            let offset = timeline.offset.saturating_add(timeline.ahead());
            meta.insert(OFFSET_KEY, offset.cast_unsigned())?;
            meta.insert(TIME_KEY, timeline.clock.now().shifted(timeline.shift()).micros())?;
            meta.insert(BEGIN_KEY, timeline.begin.micros())?;
        }
    }
    transaction.commit()?;
    Ok(growth)
}

fn write_head(transaction: &WriteTransaction, head: &Head) -> Result<(), redb::Error> {
    if let Some(name) = &head.name {
        transaction.open_table(NAME)?.insert(NAME_KEY, &**name)?;
    }
    let mut context = transaction.open_table(CONTEXT)?;
    for (replica, count) in head.context.iter() {
        context.insert(&**replica, count)?;
    }
    let mut seals = transaction.open_table(SEALS)?;
    for seal in &head.seals {
        let bytes = serde_json::to_vec(seal).map_err(std::io::Error::other)?;
        let last = seals.last()?.map_or(0, |(key, _)| key.value().0);
        seals.insert((last.saturating_add(1), &*seal.dot.replica), bytes.as_slice())?;
        for ended in &seal.replaces {
            let kept = context.get(&*ended.replica)?.map(|kept| kept.value());
            if kept.is_some_and(|count| count <= ended.count) {
                context.remove(&*ended.replica)?;
            }
        }
    }
    Ok(())
}

/// Gives all siblings their texts back, and removes the table of those.
fn join_texts(transaction: &WriteTransaction) -> Result<(), redb::Error> {
    let (mut table, texts) = (transaction.open_table(VERSIONS)?, transaction.open_table(SIBLINGS)?);
    let mut last_key = String::new();
    for entry in texts.iter()? {
        let (place, _) = entry?;
        let (key, ..) = place.value();
        if key == last_key {
            continue;
        }
        key.clone_into(&mut last_key);
        let stored = table.get(key)?.map(|stored| serde_json::from_slice(stored.value()));
        let mut versions: Vec<Version> =
            stored.transpose().map_err(std::io::Error::other)?.unwrap_or_default();
        siblings::load_texts(&texts, key, &mut versions)?;
        write_versions(&mut table, key, &versions)?;
    }
    transaction.delete_table(texts)?;
    Ok(())
}

/// Stores the epoch of the journal, and the format that follows from it.
pub(super) fn commit_epoch(database: &Database, epoch: Option<u64>) -> Result<(), redb::Error> {
    let transaction = database.begin_write()?;
    (FORMAT.make_tables)(&transaction)?;
    if epoch.is_none() {
        join_texts(&transaction)?;
    }
    let mut meta = transaction.open_table(META)?;
    meta.insert(VERSION_KEY, if epoch.is_some() { FORMAT.version } else { WITHOUT_EPOCH })?;
    meta.insert(EPOCH_KEY, epoch.unwrap_or(0))?;
    drop(meta);
    Ok(transaction.commit()?)
}
