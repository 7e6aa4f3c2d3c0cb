//! Starts a node from its data directory, without blocking the caller's thread.
//!
//! Another thread reads the disk, and only the caller starts the node. So a caller that gives up leaves no node
//! behind. That thread may still hold the directory for a while, and the next start waits for it.

use std::sync::Arc;

use super::{Setup, own_entry};
use crate::net::secure::Security;
use crate::node::own_entry::Memory;
use crate::node::{Disk, Hosted, Loaded, Node, Peer, PlaceGuard, Port, Seed, StartError};
use crate::proto::base::address::Addr;
use crate::proto::machine::config::{PeerConfig, SeedConfig};
use crate::proto::machine::network::Network;
use crate::storage::{Directory, GivenSeedsFile, keep_own_name};

impl Setup {
    /// Takes the seeds that were given to the last node, if they are newer than these settings. Returns their file.
    pub(super) async fn recall_seeds(&mut self) -> Result<Option<Arc<GivenSeedsFile>>, StartError> {
        let (Some(dir), Some(settings)) = (self.data_dir.clone(), self.seeds.clone()) else {
            return Ok(None);
        };
        let opened = self.platform.unblock(move || GivenSeedsFile::open(&dir, settings));
        let (file, seeds) = opened.await.map_err(aborted)??;
        self.seeds = Some(seeds);
        Ok(Some(Arc::new(file)))
    }

    pub(super) async fn start_durable_peer(
        self,
        place: (Directory, PlaceGuard),
        port: Port,
        config: PeerConfig,
    ) -> Result<Peer, StartError> {
        self.start_durable(place, port, |setup, dir| {
            // Opening the data locks the directory, so that no other node creates an identity there.
            let disk = Disk::open_replica(dir)?;
            let security = setup.stored_security(dir, &config.network)?;
            Ok((Peer::load(config, &setup.platform, security.as_ref(), disk)?, security))
        })
        .await
    }

    pub(super) async fn start_durable_seed(
        self,
        place: (Directory, PlaceGuard),
        (port, me): (Port, Addr),
        network: Network,
    ) -> Result<Seed, StartError> {
        let dir = place.0.clone();
        let memory =
            self.platform.unblock(move || Memory::read(Some(&dir))).await.map_err(aborted)??;
        let entry = own_entry(&port, me, &network, &memory).await?;
        let is_new_name = entry != me && memory.former_entry(me) != Some(entry);
        self.start_durable(place, port, move |setup, dir| {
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
        (dir, guard): (Directory, PlaceGuard),
        mut port: Port,
        load: impl FnOnce(&Self, &Directory) -> Result<(Loaded<M>, Option<Security>), StartError>
        + Send
        + 'static,
    ) -> Result<Node<M>, StartError> {
        let platform = self.platform.clone();
        // The guard comes last, so that an abandoned result closes the disk before the next start begins.
        let (loaded, _guard) =
            platform.unblock(move || (load(&self, &dir), guard)).await.map_err(aborted)?;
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
