//! Starts a node from its data directory, without blocking the caller's thread.
//!
//! Another thread reads the disk, and only the caller starts the node. So a caller that gives up leaves no node
//! behind. That thread may still hold the directory for a while, and the next start waits for it.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};

use super::{Setup, own_entry};
use crate::net::secure::Security;
use crate::node::own_entry::Memory;
use crate::node::{Disk, Hosted, Loaded, Node, Peer, Port, Seed, StartError};
use crate::proto::machine::config::{PeerConfig, SeedConfig};
use crate::proto::machine::network::Network;
use crate::proto::message::Role;
use crate::storage::{Directory, keep_own_name};

/// The directories from which this process is starting a node.
static STARTING: Mutex<Vec<(PathBuf, Weak<AsyncMutex<()>>)>> = Mutex::new(Vec::new());

/// The right to start a node from a directory.
pub(super) struct Turn {
    dir: Directory,
    _guard: Option<OwnedMutexGuard<()>>,
}

fn lock_of(dir: &PathBuf) -> Arc<AsyncMutex<()>> {
    let mut starting = STARTING.lock().unwrap_or_else(PoisonError::into_inner);
    starting.retain(|(_, lock)| lock.strong_count() > 0);
    let known =
        starting.iter().filter(|(other, _)| other == dir).find_map(|(_, lock)| lock.upgrade());
    known.unwrap_or_else(|| {
        let lock = Arc::default();
        starting.push((dir.clone(), Arc::downgrade(&lock)));
        lock
    })
}

impl Setup {
    /// Waits until no earlier start reads the data directory. None if there is no directory.
    pub(super) async fn wait_for_data_dir(&self) -> Option<Turn> {
        let dir = self.data_dir.clone()?;
        let _guard = match &dir {
            Directory::Path(path) => Some(lock_of(path).lock_owned().await),
            Directory::Memory(_) => None,
        };
        Some(Turn { dir, _guard })
    }

    pub(super) async fn start_durable_peer(
        self,
        turn: Turn,
        port: Port,
        config: PeerConfig,
    ) -> Result<Peer, StartError> {
        self.start_durable(turn, port, |setup, dir| {
            // Opening the data locks the directory, so that no other node creates an identity there.
            let disk = Disk::open_replica(dir)?;
            let security = setup.stored_security(dir, &config.network)?;
            Ok((Peer::load(config, &setup.platform, security.as_ref(), disk)?, security))
        })
        .await
    }

    pub(super) async fn start_durable_seed(
        self,
        turn: Turn,
        network: Network,
    ) -> Result<Seed, StartError> {
        let (port, me) = self.listen(Role::Seed, &network).await?;
        let dir = turn.dir.clone();
        let memory =
            self.platform.unblock(move || Memory::read(Some(&dir))).await.map_err(aborted)??;
        let entry = own_entry(&port, me, &network, &memory).await?;
        let is_new_name = entry != me && memory.former_entry(me) != Some(entry);
        self.start_durable(turn, port, move |setup, dir| {
            let disk = Disk::open_registry(dir)?;
            let security = setup.stored_security(dir, &network)?;
            if is_new_name {
                keep_own_name(dir, entry)?;
            }
            let config = SeedConfig::new(entry, network);
            Ok((Seed::load(config, &setup.platform, security.as_ref(), disk)?, security))
        })
        .await
    }

    async fn start_durable<M: Hosted>(
        self,
        turn: Turn,
        mut port: Port,
        load: impl FnOnce(&Self, &Directory) -> Result<(Loaded<M>, Option<Security>), StartError>
        + Send
        + 'static,
    ) -> Result<Node<M>, StartError> {
        let platform = self.platform.clone();
        // The turn comes last, so that an abandoned result closes the disk before the turn ends.
        let (loaded, _turn) =
            platform.unblock(move || (load(&self, &turn.dir), turn)).await.map_err(aborted)?;
        let (start, security) = loaded?;
        port.security = security;
        start(port)
    }

    #[cfg_attr(not(feature = "encryption"), expect(unused_variables))]
    fn stored_security(
        &self,
        dir: &Directory,
        network: &Network,
    ) -> Result<Option<Security>, StartError> {
        #[cfg(feature = "encryption")]
        if let Some(keys) = self.keys.clone() {
            let security =
                keys.and_then(|keys| crate::storage::open_security(keys, Some(dir), network));
            return security.map(Some).map_err(StartError::Setup);
        }
        Ok(None)
    }
}

fn aborted(error: crate::task::Aborted) -> StartError {
    StartError::Setup(format!("the data directory was not read: {error}"))
}
