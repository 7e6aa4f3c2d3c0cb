//! A seed's registry on disk: member records, seed lists, claims and bootstrap state
//! (`BootstrapStage` and founder marks).
//!
//! Records have the same order of precedence on disk as in memory. Batches may have several records
//! of one peer, so the writer compares each record with the stored one.

mod record;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use redb::{
    Database, ReadOnlyTable, ReadTransaction, ReadableDatabase, ReadableTable, Table,
    TableDefinition, WriteTransaction,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use self::record::{decode, encode};
use super::{
    Backend, FileFormat, Loaded, META, OpenDatabase, StorageError, Writer, open_and_read,
    put_in_place,
};
use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::machine::Batch;
use crate::proto::machine::claims::{MissedHolders, StoredClaim, forgotten_claims};
use crate::proto::machine::commands::{KeptLists, SeedChange};
use crate::proto::membership::change::BootstrapStage;
use crate::proto::membership::registry::{Record, Status};
use crate::proto::message::last_holders::LastHolders;

/// Name of the file in the data directory.
const FILE: &str = "registry.redb";
/// The record of each member, by its address.
const RECORDS: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("records");
/// Founder marks: a unique number for each seed that founded this registry.
const FOUNDERS: TableDefinition<'_, u64, ()> = TableDefinition::new("founders");
/// Seed lists by number. There are few, so they are stored as JSON. Key 0 holds the Paxos acceptor
/// state for the next list.
const LISTS: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("lists");
/// The seed's votes on claims, as JSON, keyed by the claimed name.
pub(super) const CLAIMS: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("claims");
/// The last holders of names, each a `HoldersRow` as JSON.
pub(super) const LAST_HOLDERS: TableDefinition<'_, &str, &[u8]> =
    TableDefinition::new("last holders");
/// Key of the Paxos acceptor state in `LISTS`.
const VOW: u64 = 0;
/// Format of the file. `migrations::registry` converts the older ones.
pub(super) const FORMAT: FileFormat = FileFormat {
    name: FILE,
    version: 5,
    older: &[1, 4],
    make_tables: |transaction| {
        transaction.open_table(RECORDS)?;
        transaction.open_table(FOUNDERS)?;
        transaction.open_table(LISTS)?;
        transaction.open_table(CLAIMS)?;
        Ok(())
    },
};
/// Key in `META` for the seed's bootstrap stage. Without this key and without records, the stage is
/// `Fresh`.
const STANDING_KEY: &str = "standing";
/// Key in `META` for the modification time of the last CONFIG read, in Unix milliseconds.
const CONFIG_KEY: &str = "config";
/// The two fields of [`MissedHolders`].
pub(super) const MISSED_TOKEN_KEY: &str = "missed holders: token";
pub(super) const MISSED_UNTIL_KEY: &str = "missed holders: until";

/// The handle for the writer of the registry.
pub(crate) type RegistryStore = Writer<SeedChange>;

/// A seed's registry on disk.
#[derive(Debug)]
pub struct OpenStore {
    database: OpenDatabase,
    file: PathBuf,
    state: RegistryState,
}

/// All that a seed has stored.
#[derive(Debug, Default)]
pub(crate) struct RegistryState {
    pub standing: BootstrapStage,
    pub founders: Vec<u64>,
    pub records: Vec<(Addr, Record)>,
    pub lists: KeptLists,
    pub claims: Vec<StoredClaim>,
    pub last_holders: Vec<(Arc<str>, LastHolders)>,
    pub missed_holders: MissedHolders,
}

/// The last holders of a name.
#[derive(Serialize, Deserialize)]
pub(super) struct HoldersRow {
    holders: LastHolders,
    /// The unconfirmed writes of the release, which are not serialised with it.
    unconfirmed: VersionVector,
}

impl HoldersRow {
    pub(crate) fn of(holders: &LastHolders) -> Self {
        let mut holders = holders.clone();
        let unconfirmed = holders.take_unconfirmed();
        Self { holders, unconfirmed }
    }

    fn read(self) -> LastHolders {
        self.holders.with_unconfirmed(self.unconfirmed)
    }
}

impl OpenStore {
    /// Opens the registry in a directory and reads all of it. Creates the directory and the file if
    /// they are missing.
    ///
    /// # Errors
    ///
    /// If the file is in use, damaged, foreign, or of another format. It is then left unchanged.
    pub fn open(dir: &Path) -> Result<Self, StorageError> {
        let Loaded { database, file, content: state } = open_and_read(dir, &FORMAT, read_all)?;
        Ok(Self { database, file, state })
    }

    /// Moves the loaded state out, to avoid keeping a second copy in memory.
    pub(crate) fn take_state(&mut self) -> RegistryState {
        std::mem::take(&mut self.state)
    }

    pub(crate) fn directory(&self) -> &Path {
        self.file.parent().unwrap_or(Path::new(""))
    }

    /// The bootstrap stage that the seed has stored last.
    #[cfg(test)]
    pub(crate) fn standing(&self) -> BootstrapStage {
        self.state.standing
    }

    /// The founder marks: a unique number for each seed that founded this registry.
    #[cfg(test)]
    pub(crate) fn founders(&self) -> &[u64] {
        &self.state.founders
    }

    /// The stored seed lists, and the Paxos acceptor state for the next list.
    pub fn lists(&self) -> &KeptLists {
        &self.state.lists
    }

    /// The stored votes on claims.
    #[cfg(feature = "planted")]
    pub fn claims(&self) -> &[StoredClaim] {
        &self.state.claims
    }

    /// The stored records, in order of address.
    #[cfg(feature = "planted")]
    pub fn records(&self) -> &[(Addr, Record)] {
        &self.state.records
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
    ) -> Result<RegistryStore, StorageError> {
        Writer::start(self.database, self.file, "registry", RegistryWriter, durable, failed)
    }
}

/// Writes all pending batches in one commit, unless a `SetAside` backup splits them. It never
/// compacts the file. A death or leave only overwrites the member's record, so little space becomes
/// free.
struct RegistryWriter;

impl Backend<SeedChange> for RegistryWriter {
    /// Makes all changes of these batches durable, in their order. A `SetAside` among them copies
    /// the registry into a backup file beside `file`.
    fn write(
        &mut self,
        database: &Database,
        file: &Path,
        group: &[Batch<SeedChange>],
    ) -> Result<(), redb::Error> {
        if group.iter().all(|(_, changes)| changes.is_empty()) {
            return Ok(());
        }

        // A backup has the changes before its `SetAside`, and none after it. So each `SetAside`
        // ends a commit.
        let changes: Vec<&SeedChange> = group.iter().flat_map(|(_, changes)| changes).collect();
        let parts = changes.split_inclusive(|change| matches!(change, SeedChange::SetAside(_)));

        for part in parts {
            write(database, part)?;
            if let Some(SeedChange::SetAside(number)) = part.last() {
                set_aside(database, &file.with_file_name(format!("registry-{number}.redb")))?;
            }
        }
        Ok(())
    }
}

/// Writes changes in one transaction.
pub(super) fn write(database: &Database, changes: &[&SeedChange]) -> Result<(), redb::Error> {
    let transaction = database.begin_write()?;

    let mut tables = Tables::open(&transaction)?;
    for change in changes {
        tables.apply(change)?;
    }
    drop(tables);

    transaction.commit()?;
    Ok(())
}

/// All tables of the registry, within a write transaction.
struct Tables<'a> {
    last_holders: Table<'a, &'static str, &'static [u8]>,
    claims: Table<'a, &'static str, &'static [u8]>,
    lists: Table<'a, u64, &'static [u8]>,
    records: Table<'a, &'static str, &'static [u8]>,
    founders: Table<'a, u64, ()>,
    meta: Table<'a, &'static str, u64>,
}

impl<'a> Tables<'a> {
    fn open(transaction: &'a WriteTransaction) -> Result<Self, redb::Error> {
        Ok(Self {
            meta: transaction.open_table(META)?,
            founders: transaction.open_table(FOUNDERS)?,
            records: transaction.open_table(RECORDS)?,
            lists: transaction.open_table(LISTS)?,
            claims: transaction.open_table(CLAIMS)?,
            last_holders: transaction.open_table(LAST_HOLDERS)?,
        })
    }

    /// Writes one change of a seed's durable state to its table.
    fn apply(&mut self, change: &SeedChange) -> Result<(), redb::Error> {
        match change {
            // The standing is the seed's bootstrap stage: fresh, founding or voting.
            SeedChange::Standing(standing) => {
                self.meta.insert(STANDING_KEY, encode_standing(*standing))?;
            }
            // Each seed that has founded the network is known by a unique number.
            SeedChange::Founders(numbers) => {
                for number in numbers {
                    self.founders.insert(number, ())?;
                }
            }
            // This requests a backup, which `RegistryWriter` makes after the commit.
            SeedChange::SetAside(_) => {}
            SeedChange::Lists(lists) => {
                for list in lists {
                    self.lists.insert(list.number, json(list).as_slice())?;
                }
            }
            // This is the Paxos acceptor state for the next seed list.
            SeedChange::Vow(vow) => {
                self.lists.insert(VOW, json(vow).as_slice())?;
            }
            // From the modification time of CONFIG, the next start detects an edit.
            SeedChange::Config(modified) => {
                self.meta.insert(CONFIG_KEY, modified)?;
            }
            // This process is no longer a seed, so its state is deleted.
            SeedChange::Retire => self.retire()?,
            SeedChange::Claim(claim) => {
                self.claims.insert(&*claim.name, json(claim).as_slice())?;
            }
            // A row without a name keeps the highest fencing token of all deleted claims, so that
            // tokens go on rising.
            SeedChange::ForgetClaim { name, floor: highest_token } => {
                self.claims.remove(&**name)?;
                let row = forgotten_claims(*highest_token);
                self.claims.insert(&*row.name, json(&row).as_slice())?;
            }
            SeedChange::Record(peer, record) => self.merge_record(peer, record)?,
            SeedChange::Forget(peer, incarnation) => self.forget_record(peer, *incarnation)?,
            SeedChange::LastHolders(name, Some(holders)) => {
                self.last_holders.insert(&**name, json(&HoldersRow::of(holders)).as_slice())?;
            }
            SeedChange::LastHolders(name, None) => {
                self.last_holders.remove(&**name)?;
            }
            SeedChange::HoldersMissed(MissedHolders { token, until }) => {
                self.meta.insert(MISSED_TOKEN_KEY, token)?;
                self.meta.insert(MISSED_UNTIL_KEY, until.micros())?;
            }
        }
        Ok(())
    }

    /// Deletes the state of a process that is no longer a seed. The modification time of CONFIG
    /// stays, because the next start needs it to detect edits.
    fn retire(&mut self) -> Result<(), redb::Error> {
        for key in [STANDING_KEY, MISSED_TOKEN_KEY, MISSED_UNTIL_KEY] {
            self.meta.remove(key)?;
        }

        self.founders.retain(|_, ()| false)?;
        self.records.retain(|_, _| false)?;
        self.lists.retain(|_, _| false)?;
        self.claims.retain(|_, _| false)?;
        self.last_holders.retain(|_, _| false)?;
        Ok(())
    }

    /// Stores a record, unless the stored one takes precedence. Records of one peer may arrive out
    /// of precedence order.
    fn merge_record(&mut self, peer: &Addr, record: &Record) -> Result<(), redb::Error> {
        let key = peer.to_string();
        let stored = self.records.get(key.as_str())?.and_then(|bytes| decode(bytes.value()));

        let is_outdated = stored.is_some_and(|stored| stored.precedence(record).is_gt());
        if !is_outdated {
            self.records.insert(key.as_str(), encode(record).as_slice())?;
        }
        Ok(())
    }

    /// Removes the record of a member that is gone, unless the member has come back since.
    fn forget_record(&mut self, peer: &Addr, incarnation: Incarnation) -> Result<(), redb::Error> {
        let key = peer.to_string();
        let stored = self.records.get(key.as_str())?.and_then(|bytes| decode(bytes.value()));

        let is_gone = stored.is_some_and(|stored| {
            stored.incarnation == incarnation && stored.status != Status::Alive
        });
        if is_gone {
            self.records.remove(key.as_str())?;
        }
        Ok(())
    }
}

/// Copies the registry into another file, from which a seed can be started. The file gets its final
/// name only once complete, so an operator cannot pick up a partial copy.
fn set_aside(database: &Database, file: &Path) -> Result<(), redb::Error> {
    // A process that was killed may have left an unfinished file.
    let unfinished = file.with_extension("new");
    let _ = fs::remove_file(&unfinished);

    // The temporary name is removed after an error too.
    let copied = copy(database, &unfinished).and_then(|()| Ok(put_in_place(&unfinished, file)?));
    let _ = fs::remove_file(&unfinished);
    copied
}

/// Copies all tables of the registry into a new database.
fn copy(database: &Database, file: &Path) -> Result<(), redb::Error> {
    let from = database.begin_read()?;
    let copy = Database::create(file)?;
    let to = copy.begin_write()?;

    copy_table(&from, &to, META)?;
    copy_table(&from, &to, RECORDS)?;
    copy_table(&from, &to, FOUNDERS)?;
    copy_table(&from, &to, LISTS)?;
    copy_table(&from, &to, CLAIMS)?;
    copy_table(&from, &to, LAST_HOLDERS)?;

    to.commit()?;
    Ok(())
}

fn copy_table<K: redb::Key + 'static, V: redb::Value + 'static>(
    from: &ReadTransaction,
    to: &WriteTransaction,
    table: TableDefinition<'_, K, V>,
) -> Result<(), redb::Error> {
    let mut copy = to.open_table(table)?;
    for entry in from.open_table(table)?.iter()? {
        let (key, value) = entry?;
        copy.insert(key.value(), value.value())?;
    }
    Ok(())
}

/// Serialises a seed list, acceptor state or claim as JSON. This cannot fail for those types.
pub(super) fn json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).unwrap_or_default()
}

/// Reads all that a seed has stored. Any error counts as damage of `file`.
pub(super) fn read_all(database: &Database, file: &Path) -> Result<RegistryState, StorageError> {
    read_state(database).map_err(|what| StorageError::Damaged { file: file.to_owned(), what })
}

/// Reads all that a seed has stored, at its start, in one transaction. The error describes the
/// damage.
fn read_state(database: &Database) -> Result<RegistryState, String> {
    let transaction = database.begin_read().map_err(describe)?;
    let records = read_records(&transaction)?;

    // The standing is the bootstrap stage: how far the seed has come from an empty registry to
    // voting.
    let meta = transaction.open_table(META).map_err(describe)?;
    let standing = match read_number(&meta, STANDING_KEY)? {
        Some(stored) => {
            decode_standing(stored).ok_or_else(|| format!("unreadable standing {stored}"))?
        }
        // A seed that holds records has voted, even if it has never stored its bootstrap stage.
        None if !records.is_empty() => BootstrapStage::Voting,
        None => BootstrapStage::Fresh,
    };

    // The seed lists are kept with the time of the last edit of the file CONFIG. The founders are a
    // unique number of each seed that has founded the network.
    let config_modified = read_number(&meta, CONFIG_KEY)?;
    let lists = read_lists(&transaction, config_modified)?;
    let founders = read_founders(&transaction)?;

    // The rest is about locks: this seed's votes, the last holders of each lock, and bounds on the
    // fencing token and the time of the grants of which it has no record.
    let claims = read_by_name(&transaction, CLAIMS)?;
    let claims = claims.into_iter().map(|(_, claim)| claim).collect();
    let rows = read_by_name(&transaction, LAST_HOLDERS)?;
    let last_holders = rows.into_iter().map(|(name, row)| (name, HoldersRow::read(row))).collect();
    let missed_holders = MissedHolders {
        token: read_number(&meta, MISSED_TOKEN_KEY)?.unwrap_or(0),
        until: Time::from_micros(read_number(&meta, MISSED_UNTIL_KEY)?.unwrap_or(0)),
    };

    Ok(RegistryState { standing, founders, records, lists, claims, last_holders, missed_holders })
}

/// The text of one of redb's errors, which have several types.
fn describe(error: impl ToString) -> String {
    error.to_string()
}

fn read_number(meta: &ReadOnlyTable<&'static str, u64>, key: &str) -> Result<Option<u64>, String> {
    let stored = meta.get(key).map_err(describe)?;
    Ok(stored.map(|stored| stored.value()))
}

/// Reads the records of all members, in the order of their addresses.
fn read_records(transaction: &ReadTransaction) -> Result<Vec<(Addr, Record)>, String> {
    let table = transaction.open_table(RECORDS).map_err(describe)?;
    let mut records = Vec::new();
    for entry in table.iter().map_err(describe)? {
        let (key, value) = entry.map_err(describe)?;
        let unreadable = || format!("unreadable record of {:?}", key.value());
        let peer: Addr = key.value().parse().map_err(|_| unreadable())?;
        let record = decode(value.value()).ok_or_else(unreadable)?;
        records.push((peer, record));
    }

    // The table is ordered by the text of the addresses.
    records.sort_by_key(|(addr, _)| *addr);
    Ok(records)
}

/// Reads the seed lists, and the Paxos acceptor state for the next one. `config` is the stored
/// modification time of CONFIG.
fn read_lists(transaction: &ReadTransaction, config: Option<u64>) -> Result<KeptLists, String> {
    let table = transaction.open_table(LISTS).map_err(describe)?;
    let mut kept = KeptLists { config, ..KeptLists::default() };
    for entry in table.iter().map_err(describe)? {
        let (number, value) = entry.map_err(describe)?;
        let unreadable = |_| format!("unreadable seed list {}", number.value());
        if number.value() == VOW {
            kept.vow = serde_json::from_slice(value.value()).map_err(unreadable)?;
        } else {
            kept.lists.push(serde_json::from_slice(value.value()).map_err(unreadable)?);
        }
    }
    Ok(kept)
}

fn read_founders(transaction: &ReadTransaction) -> Result<Vec<u64>, String> {
    let table = transaction.open_table(FOUNDERS).map_err(describe)?;
    let mut founders = Vec::new();
    for entry in table.iter().map_err(describe)? {
        let (mark, _) = entry.map_err(describe)?;
        founders.push(mark.value());
    }
    Ok(founders)
}

/// Reads a table that maps the names of locks to JSON. The table of last holders is made by the
/// first write, so a missing one counts as empty.
fn read_by_name<T: DeserializeOwned>(
    transaction: &ReadTransaction,
    table: TableDefinition<'_, &str, &[u8]>,
) -> Result<Vec<(Arc<str>, T)>, String> {
    let table = match transaction.open_table(table) {
        Err(redb::TableError::TableDoesNotExist(_)) => return Ok(Vec::new()),
        table => table.map_err(describe)?,
    };

    let mut rows = Vec::new();
    for entry in table.iter().map_err(describe)? {
        let (name, value) = entry.map_err(describe)?;
        let row = serde_json::from_slice(value.value());
        let row = row.map_err(|_| format!("unreadable claim of {:?}", name.value()))?;
        rows.push((name.value().into(), row));
    }
    Ok(rows)
}

fn encode_standing(standing: BootstrapStage) -> u64 {
    match standing {
        BootstrapStage::Fresh => 0,
        BootstrapStage::Founding => 1,
        BootstrapStage::Voting => 2,
    }
}

fn decode_standing(stored: u64) -> Option<BootstrapStage> {
    [BootstrapStage::Fresh, BootstrapStage::Founding, BootstrapStage::Voting]
        .into_iter()
        .find(|standing| encode_standing(*standing) == stored)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::base::identity::Identity;
    use crate::proto::base::signature::Signature;
    use crate::proto::membership::registry::Facts;
    use crate::storage::VERSION_KEY;
    use std::fs;
    use std::sync::mpsc::{self, channel};

    fn addr(port: u16) -> Addr {
        ([127, 0, 0, 1], port).into()
    }

    fn record(incarnation: u64, status: Status) -> Record {
        // Some records have an identity, and some have signatures.
        let identity = (status == Status::Alive).then_some(Identity([7; 32]));
        let signed = incarnation.is_multiple_of(2);
        let signatures =
            [3, 4].into_iter().filter(|_| signed).map(|byte| Signature::from_bytes(&[byte; 64]));
        let facts = Facts {
            list: 3,
            incarnation,
            status,
            at: 9,
            voters: [0, 300].iter().copied().collect(),
            identity,
            signatures: signatures.collect(),
        };
        facts.into()
    }

    fn keep(port: u16, incarnation: u64, status: Status) -> Vec<SeedChange> {
        vec![SeedChange::Record(addr(port), record(incarnation, status))]
    }

    fn start(store: OpenStore) -> (RegistryStore, mpsc::Receiver<u64>) {
        let (sender, durable) = channel();
        let store = store.start(
            move |number| sender.send(number).unwrap(),
            |error| panic!("the disk failed: {error}"),
        );
        (store.unwrap(), durable)
    }

    #[test]
    fn durable_changes_survive_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let (store, durable) = start(OpenStore::open(dir.path()).unwrap());
        for number in 1..=100 {
            assert!(store.submit(number, keep(6000 + number as u16, number, Status::Alive)));
        }
        store.submit(101, keep(6001, 1, Status::Dead));
        store.submit(102, keep(6001, 1, Status::Alive));
        store.submit(103, vec![SeedChange::Standing(BootstrapStage::Founding)]);
        while durable.recv().unwrap() < 103 {}
        drop(store);
        let again = OpenStore::open(dir.path()).unwrap();
        assert_eq!(again.standing(), BootstrapStage::Founding);
        assert_eq!(again.records().len(), 100);
        assert_eq!(again.records()[0], (addr(6001), record(1, Status::Dead)));
        assert_eq!(again.records()[99], (addr(6100), record(100, Status::Alive)));
    }

    #[test]
    fn only_records_that_ended_in_the_named_incarnation_are_forgotten() {
        let dir = tempfile::tempdir().unwrap();
        let open = OpenStore::open(dir.path()).unwrap();
        assert_eq!(open.standing(), BootstrapStage::Fresh);
        let (store, _durable) = start(open);
        store.submit(1, keep(6001, 1, Status::Dead));
        store.submit(2, keep(6002, 2, Status::Dead));
        store.submit(3, keep(6003, 1, Status::Alive));
        let forget = |port| SeedChange::Forget(addr(port), 1);
        store.submit(4, vec![forget(6001), forget(6002), forget(6003), forget(6004)]);
        drop(store);
        let again = OpenStore::open(dir.path()).unwrap();
        let left: Vec<u16> = again.records().iter().map(|(addr, _)| addr.port()).collect();
        assert_eq!(left, [6002, 6003]);
        assert_eq!(again.standing(), BootstrapStage::Voting, "whoever has records has voted");
    }

    #[test]
    fn a_registry_that_is_set_aside_opens_on_its_own() {
        let dir = tempfile::tempdir().unwrap();
        let (store, _durable) = start(OpenStore::open(dir.path()).unwrap());
        store.submit(1, keep(6001, 1, Status::Alive));
        store.submit(
            2,
            vec![SeedChange::Standing(BootstrapStage::Voting), SeedChange::Founders(vec![7, 9])],
        );
        store.submit(3, vec![SeedChange::Claim(forgotten_claims(42))]);
        store.submit(4, vec![SeedChange::SetAside(5)]);
        store.submit(5, keep(6002, 1, Status::Alive));
        drop(store);
        let again = OpenStore::open(dir.path()).unwrap();
        assert_eq!((again.records().len(), again.founders()), (2, &[7, 9][..]));
        let other = tempfile::tempdir().unwrap();
        fs::copy(dir.path().join("registry-5.redb"), other.path().join(FILE)).unwrap();
        let aside = OpenStore::open(other.path()).unwrap();
        assert_eq!((aside.records().len(), aside.founders()), (1, &[7, 9][..]));
        assert_eq!(aside.standing(), BootstrapStage::Voting);
        assert_eq!(aside.claims(), [forgotten_claims(42)]);
    }

    #[test]
    fn a_registry_that_is_set_aside_has_the_last_holders() {
        let mut holders = LastHolders::default();
        holders.add_lost(addr(6000), 42);
        let changes = vec![
            SeedChange::LastHolders("lock".into(), Some(holders.clone())),
            SeedChange::SetAside(5),
        ];

        let dir = tempfile::tempdir().unwrap();
        let open = OpenStore::open(dir.path()).unwrap();
        let store = open.start(|_| {}, |error| panic!("the disk failed: {error}")).unwrap();
        store.submit(1, changes);
        drop(store);

        let other = tempfile::tempdir().unwrap();
        fs::copy(dir.path().join("registry-5.redb"), other.path().join(FILE)).unwrap();
        let aside = OpenStore::open(other.path()).unwrap();
        assert_eq!(aside.state.last_holders, [("lock".into(), holders)]);
    }

    #[test]
    fn changes_that_wait_share_a_commit() {
        let dir = tempfile::tempdir().unwrap();
        let (store, durable) = start(OpenStore::open(dir.path()).unwrap());
        for number in 1..=1_000 {
            store.submit(number, keep(6000, number, Status::Alive));
        }
        drop(store);
        let commits = durable.iter().count();
        assert!(commits < 500, "{commits} commits for 1,000 batches");
    }

    #[test]
    fn a_directory_in_use_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let _first = OpenStore::open(dir.path()).unwrap();
        assert!(matches!(OpenStore::open(dir.path()), Err(StorageError::InUse(_))));
    }

    #[test]
    fn a_damaged_or_foreign_file_is_refused_and_left_alone() {
        let text = b"this is somebody's diary, and no database at all".repeat(100);
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(FILE);
        fs::write(&file, &text).unwrap();
        assert!(matches!(OpenStore::open(dir.path()), Err(StorageError::Damaged { .. })));
        assert_eq!(fs::read(&file).unwrap(), text);
    }

    #[test]
    fn a_file_of_another_format_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let store = OpenStore::open(dir.path()).unwrap();
        let transaction = store.database.get().unwrap().begin_write().unwrap();
        transaction.open_table(META).unwrap().insert(VERSION_KEY, FORMAT.version + 1).unwrap();
        transaction.commit().unwrap();
        drop(store);
        let opened = OpenStore::open(dir.path());
        assert!(
            matches!(opened, Err(StorageError::Version { found, .. }) if found > FORMAT.version)
        );
    }
}
