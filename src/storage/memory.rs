//! A data directory in memory, for the network of an application's tests ([`crate::testing`]).
//!
//! Each change is durable at once. The registry is the real database, without a file. The replica
//! needs no journal, so it is only the sum of its changes.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};

use redb::Database;
use redb::backends::InMemoryBackend;

use super::registry::{self, RegistryState};
use super::{StorageError, classify_error, upgrade};
use crate::proto::base::mutex::lock;
use crate::proto::base::replica_name::Replica;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::kv::request::StoreChange;
use crate::proto::kv::store::StoreState;
use crate::proto::kv::write::{Version, Write};
use crate::proto::machine::commands::SeedChange;

/// Clones share the content.
#[derive(Clone, Debug, Default)]
pub(crate) struct MemoryDisk(Arc<Mutex<Content>>);

#[derive(Debug, Default)]
struct Content {
    files: BTreeMap<&'static str, String>,
    replica: StoredReplica,
    registry: Option<Database>,
}

/// Stores the changes of one node.
pub(crate) struct MemoryWriter<C> {
    disk: MemoryDisk,
    apply: fn(&mut Content, Vec<C>),
}

impl<C> MemoryWriter<C> {
    pub(crate) fn keep(&self, batch: Vec<C>) {
        (self.apply)(&mut self.disk.content(), batch);
    }
}

impl<C> fmt::Debug for MemoryWriter<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MemoryWriter")
    }
}

impl MemoryDisk {
    fn content(&self) -> MutexGuard<'_, Content> {
        lock(&self.0)
    }

    pub(super) fn read(&self, name: &str) -> Option<String> {
        self.content().files.get(name).cloned()
    }

    pub(super) fn write(&self, name: &'static str, text: &str) {
        self.content().files.insert(name, text.to_owned());
    }

    /// The stored replica, and a writer for its further changes.
    pub(crate) fn open_replica(&self) -> (StoreState, MemoryWriter<StoreChange>) {
        let apply = |content: &mut Content, batch| content.replica.apply(batch);
        let store = self.content().replica.open();
        (store, MemoryWriter { disk: self.clone(), apply })
    }

    /// The stored registry, and a writer for its further changes. The first call creates the
    /// database.
    pub(crate) fn open_registry(
        &self,
    ) -> Result<(RegistryState, MemoryWriter<SeedChange>), StorageError> {
        // There is no file, but an error has to name one.
        let file = Path::new(registry::FORMAT.name);

        let mut content = self.content();
        let database = match &mut content.registry {
            Some(database) => database,
            none => none.insert(new_registry().map_err(|error| classify_error(file, error))?),
        };

        let state = registry::read_all(database, file)?;
        Ok((state, MemoryWriter { disk: self.clone(), apply: write_registry }))
    }
}

fn new_registry() -> Result<Database, redb::Error> {
    let database = Database::builder().create_with_backend(InMemoryBackend::new())?;
    upgrade(&database, &registry::FORMAT)?;
    Ok(database)
}

fn write_registry(content: &mut Content, batch: Vec<SeedChange>) {
    let changes: Vec<&SeedChange> = batch.iter().collect();
    let written = content.registry.as_ref().map(|database| registry::write(database, &changes));
    debug_assert!(matches!(written, Some(Ok(()))), "memory does not fail: {written:?}");
}

/// The sum of all changes that a replica has stored.
#[derive(Debug, Default)]
struct StoredReplica {
    name: Replica,
    context: VersionVector,
    lamport: u64,
    seals: Vec<Arc<Write>>,
    keys: BTreeMap<Arc<str>, Vec<Version>>,
    /// The keys of a snapshot that has not taken effect yet ([`StoreChange::piece_mark`]).
    pieces: Vec<(Arc<str>, Vec<Version>)>,
}

impl StoredReplica {
    /// The replica as a restart finds it. An incomplete snapshot is lost.
    fn open(&mut self) -> StoreState {
        self.pieces.clear();
        StoreState::recovered(
            self.name.clone(),
            self.context.clone(),
            self.lamport,
            self.seals.clone(),
            self.keys.clone(),
        )
    }

    /// Adds one batch of a replica's changes to the state that this in-memory disk keeps for a
    /// restart.
    fn apply(&mut self, batch: Vec<StoreChange>) {
        // Each piece of a snapshot is a batch with a marker as its first change. The pieces take
        // effect together with the batch that has the snapshot's version vector.
        if batch.first() == Some(&StoreChange::piece_mark()) {
            return self.add_piece(batch);
        }
        let ends_snapshot = batch.iter().any(|change| matches!(change, StoreChange::Seen(..)));
        if ends_snapshot {
            for (key, versions) in std::mem::take(&mut self.pieces) {
                self.set(key, versions);
            }
        }

        for change in batch {
            match change {
                StoreChange::Named(name) => self.name = name,
                // The new versions of the write's key are a separate change.
                StoreChange::Write(write) => {
                    self.context.raise(&write.dot.replica, write.dot.count);
                    self.lamport = self.lamport.max(write.lamport);
                    if write.is_seal() {
                        self.seals.push(write);
                    }
                }
                StoreChange::Versions(key, versions) => self.set(key, versions),
                StoreChange::Seen(context, lamport) => {
                    self.context.merge(&context);
                    self.lamport = self.lamport.max(lamport);
                }
                StoreChange::CutBack(last) => self.context.set_all(vec![last]),
            }
        }
    }

    /// Keeps the keys of a piece until their snapshot takes effect.
    fn add_piece(&mut self, batch: Vec<StoreChange>) {
        // A batch with nothing but the mark of a piece discards the earlier pieces.
        if batch.len() == 1 {
            self.pieces.clear();
        }

        for change in batch {
            if let StoreChange::Versions(key, versions) = change {
                self.pieces.push((key, versions));
            }
        }
    }

    /// Replaces the versions of a key. A key without versions is deleted.
    fn set(&mut self, key: Arc<str>, versions: Vec<Version>) {
        if versions.is_empty() {
            self.keys.remove(&key);
        } else {
            self.keys.insert(key, versions);
        }
    }
}
