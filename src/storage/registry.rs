//! A seed's registry on disk: member records, seed lists, claims and bootstrap state (`BootstrapStage`
//! and founder marks).
//!
//! Records have the same order of precedence on disk as in memory. Batches may have several records
//! of one peer, so the writer compares each record with the stored one.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use redb::{Database, ReadTransaction, ReadableDatabase, ReadableTable, TableDefinition};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{Backend, FileFormat, META, OpenDatabase, StorageError, Writer, open_of, put_in_place};
use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::identity::{IDENTITY, Identity};
use crate::proto::base::signature::{SIGNATURE, Signature};
use crate::proto::base::sorted::sort_by_key;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::machine::Batch;
use crate::proto::machine::claims::{MissedHolders, StoredClaim, forgotten_claims};
use crate::proto::machine::commands::{KeptLists, SeedChange, SeedWrite};
use crate::proto::membership::change::BootstrapStage;
use crate::proto::membership::registry::{Facts, Record, Status};
use crate::proto::message::last_holders::{LastHolders, LastHolders13};

/// Name of the file in the data directory.
const FILE: &str = "registry.redb";
const RECORDS: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("records");
/// Founder marks: a unique number for each seed that founded this registry.
const FOUNDERS: TableDefinition<'_, u64, ()> = TableDefinition::new("founders");
/// Seed lists by number. There are few, so they are stored as JSON. Key 0 holds the Paxos acceptor
/// state for the next list.
const LISTS: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("lists");
/// The seed's votes on claims, as JSON, keyed by the claimed name. Files of earlier releases do not
/// have this table.
const CLAIMS: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("claims");
/// The last holders of names, each a `HoldersRow` as JSON. Releases up to 0.1.2 ignore this table.
const LAST_HOLDERS: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("last holders");
/// Key of the Paxos acceptor state in `LISTS`.
const VOW: u64 = 0;
/// Format of the file.
pub(super) const FORMAT: FileFormat = FileFormat {
    name: FILE,
    version: 4,
    older: &[1],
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
const MISSED_TOKEN_KEY: &str = "missed holders: token";
const MISSED_UNTIL_KEY: &str = "missed holders: until";

/// The handle for the writer of the registry.
pub type RegistryStore = Writer<SeedChange>;

/// A seed's registry on disk, for [`Seed::start_durable`](crate::Seed::start_durable).
///
/// Needs the feature `durable`.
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

/// The last holders of a name, in a form that release 0.1.3 reads too.
#[derive(Serialize, Deserialize)]
struct HoldersRow {
    #[serde(flatten)]
    earlier: LastHolders13,
    /// The whole record, unless `earlier` has all of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    exact: Option<LastHolders>,
    /// Releases up to 0.1.5 ignore it, and take these writes for confirmed.
    #[serde(default, skip_serializing_if = "VersionVector::is_empty")]
    unconfirmed: VersionVector,
}

impl HoldersRow {
    fn of(holders: &LastHolders) -> Self {
        let (earlier, mut holders) = (LastHolders13::of(holders, None), holders.clone());
        let unconfirmed = holders.take_unconfirmed();
        let exact = (earlier.clone().read().0 != holders).then_some(holders);
        Self { earlier, exact, unconfirmed }
    }

    fn read(self) -> LastHolders {
        self.exact.unwrap_or_else(|| self.earlier.read().0).with_unconfirmed(self.unconfirmed)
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
        let (database, file, state) = open_of(dir, &FORMAT, read_all)?;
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
    #[doc(hidden)]
    pub fn standing(&self) -> BootstrapStage {
        self.state.standing
    }

    /// The founder marks: a unique number for each seed that founded this registry.
    #[doc(hidden)]
    pub fn founders(&self) -> &[u64] {
        &self.state.founders
    }

    /// The stored seed lists, and the Paxos acceptor state for the next list.
    #[doc(hidden)]
    pub fn lists(&self) -> &KeptLists {
        &self.state.lists
    }

    /// The stored votes on claims.
    #[doc(hidden)]
    pub fn claims(&self) -> &[StoredClaim] {
        &self.state.claims
    }

    /// The stored records, in order of address.
    #[doc(hidden)]
    pub fn records(&self) -> &[(Addr, Record)] {
        &self.state.records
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
        durable: impl FnMut(u64) + Send + 'static,
        failed: impl FnOnce(String) + Send + 'static,
    ) -> Result<RegistryStore, StorageError> {
        Writer::start((self.database, self.file), "registry", RegistryWriter, durable, failed)
    }

    /// As [`start`](Self::start), for all changes of today's seed.
    pub(crate) fn start_writer(
        self,
        durable: impl FnMut(u64) + Send + 'static,
        failed: impl FnOnce(String) + Send + 'static,
    ) -> Result<Writer<SeedWrite>, StorageError> {
        Writer::start((self.database, self.file), "registry", RegistryWriter, durable, failed)
    }
}

/// Writes all pending batches in one commit, unless a `SetAside` backup splits them. It never
/// compacts the file. A death or leave only overwrites the member's record, so little space becomes
/// free.
struct RegistryWriter;

impl Backend<SeedChange> for RegistryWriter {
    fn write(
        &mut self,
        database: &Database,
        file: &Path,
        group: &[Batch<SeedChange>],
    ) -> Result<(), redb::Error> {
        let writes = |(batch, changes): &Batch<SeedChange>| {
            (*batch, changes.iter().cloned().map(SeedWrite::Base).collect())
        };
        Backend::<SeedWrite>::write(
            self,
            database,
            file,
            &group.iter().map(writes).collect::<Vec<_>>(),
        )
    }
}

impl Backend<SeedWrite> for RegistryWriter {
    fn write(
        &mut self,
        database: &Database,
        file: &Path,
        group: &[Batch<SeedWrite>],
    ) -> Result<(), redb::Error> {
        if group.iter().all(|(_, changes)| changes.is_empty()) {
            return Ok(());
        }
        let changes: Vec<&SeedWrite> = group.iter().flat_map(|(_, changes)| changes).collect();
        for part in changes
            .split_inclusive(|change| matches!(change, SeedWrite::Base(SeedChange::SetAside(_))))
        {
            write(database, part)?;
            if let Some(SeedWrite::Base(SeedChange::SetAside(number))) = part.last() {
                set_aside(database, &file.with_file_name(format!("registry-{number}.redb")))?;
            }
        }
        Ok(())
    }
}

/// Writes changes in one transaction.
pub(super) fn write(database: &Database, changes: &[&SeedWrite]) -> Result<(), redb::Error> {
    let transaction = database.begin_write()?;
    {
        let mut meta = transaction.open_table(META)?;
        let mut founders = transaction.open_table(FOUNDERS)?;
        let mut table = transaction.open_table(RECORDS)?;
        let mut lists = transaction.open_table(LISTS)?;
        let mut claims = transaction.open_table(CLAIMS)?;
        let mut last_holders = transaction.open_table(LAST_HOLDERS)?;
        for change in changes {
            let change = match change {
                SeedWrite::Base(change) => change,
                SeedWrite::LastHolders(name, Some(holders)) => {
                    last_holders.insert(&**name, json(&HoldersRow::of(holders)).as_slice())?;
                    continue;
                }
                SeedWrite::LastHolders(name, None) => {
                    last_holders.remove(&**name)?;
                    continue;
                }
                SeedWrite::HoldersMissed(MissedHolders { token, until }) => {
                    meta.insert(MISSED_TOKEN_KEY, token)?;
                    meta.insert(MISSED_UNTIL_KEY, until.micros())?;
                    continue;
                }
            };
            match change {
                SeedChange::Standing(standing) => {
                    meta.insert(STANDING_KEY, encode_standing(*standing))?;
                }
                SeedChange::Founders(marks) => {
                    for mark in marks {
                        founders.insert(mark, ())?;
                    }
                }
                SeedChange::SetAside(_) => {}
                SeedChange::Lists(kept) => {
                    for list in kept {
                        lists.insert(list.number, json(list).as_slice())?;
                    }
                }
                SeedChange::Vow(vow) => {
                    lists.insert(VOW, json(vow).as_slice())?;
                }
                SeedChange::Config(written) => {
                    meta.insert(CONFIG_KEY, written)?;
                }
                SeedChange::Retire => {
                    for key in [STANDING_KEY, MISSED_TOKEN_KEY, MISSED_UNTIL_KEY] {
                        meta.remove(key)?;
                    }
                    founders.retain(|_, ()| false)?;
                    table.retain(|_, _| false)?;
                    lists.retain(|_, _| false)?;
                    claims.retain(|_, _| false)?;
                    last_holders.retain(|_, _| false)?;
                }
                SeedChange::Claim(claim) => {
                    claims.insert(&*claim.name, json(claim).as_slice())?;
                }
                SeedChange::ForgetClaim { name, floor } => {
                    claims.remove(&**name)?;
                    let row = forgotten_claims(*floor);
                    claims.insert(&*row.name, json(&row).as_slice())?;
                }
                SeedChange::Record(peer, record) => merge(&mut table, peer, record)?,
                SeedChange::Forget(peer, incarnation) => forget(&mut table, peer, *incarnation)?,
            }
        }
    }
    transaction.commit()?;
    Ok(())
}

/// The records table within a write transaction.
type RecordTable<'a> = redb::Table<'a, &'static str, &'static [u8]>;

/// Stores a record, unless the stored one takes precedence. Records of one peer may arrive out of
/// precedence order.
fn merge(table: &mut RecordTable<'_>, peer: &Addr, record: &Record) -> Result<(), redb::Error> {
    let key = peer.to_string();
    let kept = table.get(key.as_str())?.and_then(|kept| decode(kept.value()));
    if kept.is_none_or(|kept| kept.precedence(record) != std::cmp::Ordering::Greater) {
        table.insert(key.as_str(), encode(record).as_slice())?;
    }
    Ok(())
}

/// Removes the record of a member that is gone, unless the member has come back since.
fn forget(
    table: &mut RecordTable<'_>,
    peer: &Addr,
    incarnation: Incarnation,
) -> Result<(), redb::Error> {
    let key = peer.to_string();
    let kept = table.get(key.as_str())?.and_then(|kept| decode(kept.value()));
    let is_gone = |kept: Record| kept.incarnation == incarnation && kept.status != Status::Alive;
    if kept.is_some_and(is_gone) {
        table.remove(key.as_str())?;
    }
    Ok(())
}

/// Copies the registry into another file, from which a seed can be started. The file gets its final
/// name only once complete, so an operator cannot pick up a partial copy.
fn set_aside(database: &Database, file: &Path) -> Result<(), redb::Error> {
    let unfinished = file.with_extension("new");
    // A process that was killed may have left an unfinished file.
    let _ = fs::remove_file(&unfinished);
    let copied = copy(database, &unfinished).and_then(|()| Ok(put_in_place(&unfinished, file)?));
    let _ = fs::remove_file(&unfinished);
    copied
}

fn copy(database: &Database, file: &Path) -> Result<(), redb::Error> {
    let (from, copy) = (database.begin_read()?, Database::create(file)?);
    let to = copy.begin_write()?;
    {
        let mut meta = to.open_table(META)?;
        for entry in from.open_table(META)?.iter()? {
            let (key, value) = entry?;
            meta.insert(key.value(), value.value())?;
        }
        let mut records = to.open_table(RECORDS)?;
        for entry in from.open_table(RECORDS)?.iter()? {
            let (key, value) = entry?;
            records.insert(key.value(), value.value())?;
        }
        let mut founders = to.open_table(FOUNDERS)?;
        for entry in from.open_table(FOUNDERS)?.iter()? {
            founders.insert(entry?.0.value(), ())?;
        }
        let mut lists = to.open_table(LISTS)?;
        for entry in from.open_table(LISTS)?.iter()? {
            let (number, list) = entry?;
            lists.insert(number.value(), list.value())?;
        }
        let mut claims = to.open_table(CLAIMS)?;
        for entry in from.open_table(CLAIMS)?.iter()? {
            let (name, claim) = entry?;
            claims.insert(name.value(), claim.value())?;
        }
    }
    to.commit()?;
    Ok(())
}

/// Serialises a seed list, acceptor state or claim as JSON. This cannot fail for those types.
fn json(kept: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(kept).unwrap_or_default()
}

fn read_lists(transaction: &ReadTransaction, config: Option<u64>) -> Result<KeptLists, String> {
    let table = transaction.open_table(LISTS).map_err(|e| e.to_string())?;
    let mut kept = KeptLists { config, ..KeptLists::default() };
    for entry in table.iter().map_err(|e| e.to_string())? {
        let (number, value) = entry.map_err(|e| e.to_string())?;
        let unreadable = |_| format!("unreadable seed list {}", number.value());
        if number.value() == VOW {
            kept.vow = serde_json::from_slice(value.value()).map_err(unreadable)?;
        } else {
            kept.lists.push(serde_json::from_slice(value.value()).map_err(unreadable)?);
        }
    }
    Ok(kept)
}

/// Reads a table that files of earlier releases lack.
fn read_by_name<T: DeserializeOwned>(
    transaction: &ReadTransaction,
    table: TableDefinition<'_, &str, &[u8]>,
) -> Result<Vec<(Arc<str>, T)>, String> {
    let table = match transaction.open_table(table) {
        Err(redb::TableError::TableDoesNotExist(_)) => return Ok(Vec::new()),
        table => table.map_err(|e| e.to_string())?,
    };
    let mut claims = Vec::new();
    for entry in table.iter().map_err(|e| e.to_string())? {
        let (name, value) = entry.map_err(|e| e.to_string())?;
        let claim = serde_json::from_slice(value.value());
        let claim = claim.map_err(|_| format!("unreadable claim of {:?}", name.value()))?;
        claims.push((name.value().into(), claim));
    }
    Ok(claims)
}

pub(super) fn read_all(database: &Database, file: &Path) -> Result<RegistryState, StorageError> {
    let damaged = |what: String| StorageError::Damaged { file: file.to_owned(), what };
    let transaction = database.begin_read().map_err(|e| damaged(e.to_string()))?;
    let table = transaction.open_table(RECORDS).map_err(|e| damaged(e.to_string()))?;
    let mut records = Vec::new();
    for entry in table.iter().map_err(|e| damaged(e.to_string()))? {
        let (key, value) = entry.map_err(|e| damaged(e.to_string()))?;
        let record = key.value().parse().ok().zip(decode(value.value()));
        let unreadable = || damaged(format!("unreadable record of {:?}", key.value()));
        records.push(record.ok_or_else(unreadable)?);
    }
    sort_by_key(&mut records, |(addr, _)| *addr);
    let meta = transaction.open_table(META).map_err(|e| damaged(e.to_string()))?;
    let kept = meta.get(STANDING_KEY).map_err(|e| damaged(e.to_string()))?;
    let standing = match kept.map(|kept| kept.value()) {
        Some(kept) => {
            decode_standing(kept).ok_or_else(|| damaged(format!("unreadable standing {kept}")))?
        }
        // A seed that holds records has voted, even if it has never stored its bootstrap stage.
        None if !records.is_empty() => BootstrapStage::Voting,
        None => BootstrapStage::Fresh,
    };
    let config = meta.get(CONFIG_KEY).map_err(|e| damaged(e.to_string()))?;
    let lists = read_lists(&transaction, config.map(|kept| kept.value())).map_err(damaged)?;
    let table = transaction.open_table(FOUNDERS).map_err(|e| damaged(e.to_string()))?;
    let mut founders = Vec::new();
    for entry in table.iter().map_err(|e| damaged(e.to_string()))? {
        founders.push(entry.map_err(|e| damaged(e.to_string()))?.0.value());
    }
    let claims = read_by_name(&transaction, CLAIMS).map_err(damaged)?;
    let claims = claims.into_iter().map(|(_, claim)| claim).collect();
    let rows = read_by_name(&transaction, LAST_HOLDERS).map_err(damaged)?;
    let last_holders = rows.into_iter().map(|(name, row)| (name, HoldersRow::read(row))).collect();
    let number = |key| match meta.get(key) {
        Ok(kept) => Ok(kept.map_or(0, |kept| kept.value())),
        Err(error) => Err(damaged(error.to_string())),
    };
    let missed_holders = MissedHolders {
        token: number(MISSED_TOKEN_KEY)?,
        until: Time::from_micros(number(MISSED_UNTIL_KEY)?),
    };
    Ok(RegistryState { standing, founders, records, lists, claims, last_holders, missed_holders })
}

fn encode_standing(standing: BootstrapStage) -> u64 {
    match standing {
        BootstrapStage::Fresh => 0,
        BootstrapStage::Founding => 1,
        BootstrapStage::Voting => 2,
    }
}

fn decode_standing(kept: u64) -> Option<BootstrapStage> {
    [BootstrapStage::Fresh, BootstrapStage::Founding, BootstrapStage::Voting]
        .into_iter()
        .find(|standing| encode_standing(*standing) == kept)
}

/// Set in the status byte if an identity follows the time.
const HAS_IDENTITY: u8 = 0x80;

/// Set in the status byte if the voters' signatures follow the voters.
const HAS_SIGNATURES: u8 = 0x40;
/// Set in the status byte if the number of the seed list follows the time. Otherwise the list
/// number is 1.
const HAS_LIST: u8 = 0x20;
/// Bytes of a voter's number.
const VOTER: usize = 2;

/// Encodes a record for the disk, little-endian: incarnation, status, time, number of the seed
/// list, identity, the voters, and, if the record is signed, one signature per voter.
fn encode(record: &Record) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(
        17 + IDENTITY + VOTER * record.voters.len() + SIGNATURE * record.signatures.len(),
    );
    bytes.extend_from_slice(&record.incarnation.to_le_bytes());
    let mut status: u8 = match record.status {
        Status::Alive => 0,
        Status::Left => 1,
        Status::Dead => 2,
    };
    // A record has a signature of each voter or none at all.
    let is_signed = !record.signatures.is_empty() && record.signatures.len() == record.voters.len();
    status |= if record.identity.is_some() { HAS_IDENTITY } else { 0 };
    status |= if is_signed { HAS_SIGNATURES } else { 0 };
    status |= if record.list == 1 { 0 } else { HAS_LIST };
    bytes.push(status);
    bytes.extend_from_slice(&record.at.to_le_bytes());
    if record.list != 1 {
        bytes.extend_from_slice(&record.list.to_le_bytes());
    }
    if let Some(identity) = &record.identity {
        bytes.extend_from_slice(&identity.0);
    }
    for voter in &record.voters {
        bytes.extend_from_slice(&voter.to_le_bytes());
    }
    if is_signed {
        for signature in &record.signatures {
            bytes.extend_from_slice(&signature.to_bytes());
        }
    }
    bytes
}

fn decode(bytes: &[u8]) -> Option<Record> {
    let (incarnation, rest) = bytes.split_first_chunk::<8>()?;
    let (status, rest) = rest.split_first()?;
    let (at, rest) = rest.split_first_chunk::<8>()?;
    let (list, rest) = match status & HAS_LIST {
        0 => (1, rest),
        _ => rest.split_first_chunk().map(|(list, rest)| (u64::from_le_bytes(*list), rest))?,
    };
    let (identity, rest) = if status & HAS_IDENTITY == 0 {
        (None, rest)
    } else {
        let (identity, rest) = rest.split_first_chunk()?;
        (Some(Identity(*identity)), rest)
    };
    let voters = if status & HAS_SIGNATURES == 0 {
        rest.len()
    } else {
        rest.len() / (VOTER + SIGNATURE) * VOTER
    };
    let (voters, signatures) = rest.split_at_checked(voters)?;
    let voters = voters.chunks(VOTER).map(|voter| Some(u16::from_le_bytes(voter.try_into().ok()?)));
    let signatures = signatures
        .chunks(SIGNATURE)
        .map(|signature| Some(Signature::from_bytes(signature.try_into().ok()?)));
    let facts = Facts {
        incarnation: u64::from_le_bytes(*incarnation),
        status: match status & !(HAS_IDENTITY | HAS_SIGNATURES | HAS_LIST) {
            0 => Status::Alive,
            1 => Status::Left,
            2 => Status::Dead,
            _ => return None,
        },
        at: u64::from_le_bytes(*at),
        list,
        voters: voters.collect::<Option<_>>()?,
        identity,
        signatures: signatures.collect::<Option<_>>()?,
    };
    Some(facts.into())
}

#[cfg(test)]
mod tests {
    use super::*;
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

    /// The rows are from a seed of that release.
    #[test]
    fn the_last_holders_of_0_1_3_keep_their_meaning_and_their_form() {
        let released = r#"{"release":{"token":1798681084643,"past":[["10.9.0.2:6000@1798681084573",1]],"is_whole":true,"is_finished":true},"lost":0,"unknown":0,"forgotten":[],"is_partial":false}"#;
        let lost = r#"{"release":null,"lost":1798681084647,"unknown":0,"forgotten":[],"is_partial":false}"#;
        let read = |row: &[u8]| serde_json::from_slice::<HoldersRow>(row).unwrap().read();
        let holders = read(released.as_bytes());
        let needed = &holders.release.as_ref().unwrap().needed;
        assert!(needed.is_whole() && needed.past.get("10.9.0.2:6000@1798681084573") == 1);
        assert_eq!(json(&HoldersRow::of(&holders)), released.as_bytes());
        let holders = holders.clone().with_unconfirmed(needed.past.clone());
        assert_eq!(read(&json(&HoldersRow::of(&holders))), holders);

        let mut holders = read(lost.as_bytes());
        assert_eq!((holders.lost, holders.unknown), (1798681084647, 1798681084647));
        holders.add_lost(addr(6000), 1798681084650);
        let row = json(&HoldersRow::of(&holders));
        assert_eq!(read(&row), holders);
        assert_eq!(serde_json::from_slice::<LastHolders13>(&row).unwrap().lost, 1798681084650);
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
