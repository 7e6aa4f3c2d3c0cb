//! The steps with which each node starts, in a [`Setup`](super::Setup) and in the programs: lock
//! the data directory, read the identity, load the machine, and run it.
//!
//! Another thread reads the disk, and only the caller starts the node. So a caller that gives up
//! leaves no node behind. That thread may still hold the directory for a while, and the next start
//! waits for it.

#[cfg(feature = "encryption")]
use crate::net::secure::NetworkKeys;
use crate::net::secure::Security;
use crate::node::{CarriedState, Hosted, Loaded, Node, Peer, PlaceGuard, Port, Seed, StartError};
#[cfg(feature = "durable")]
use crate::node::{Disk, Platform};
use crate::proto::machine::config::{PeerConfig, SeedConfig};
use crate::proto::machine::network::Network;
use crate::proto::peer::PeerMachine;
use crate::proto::seed::SeedMachine;
#[cfg(feature = "durable")]
use crate::storage::{Directory, keep_own_name};

/// The keys and the data directory of a node that is about to start.
#[derive(Default)]
pub(crate) struct Launch {
    /// The network keys. None if the links are plain, or if the port has the security of an earlier
    /// node of this process.
    #[cfg(feature = "encryption")]
    pub keys: Option<NetworkKeys>,
    #[cfg(feature = "durable")]
    pub dir: Option<Directory>,
    /// Keeps other starts with the same data directory or address waiting.
    pub _guard: Option<PlaceGuard>,
}

/// A node that only has to be run.
pub(crate) struct Prepared<M: Hosted> {
    /// The node's port, which has its identity by now.
    pub port: Port,
    start: Loaded<M>,
    /// This comes last, so that an abandoned start closes the disk before the next one begins.
    _launch: Launch,
}

impl<M: Hosted> Prepared<M> {
    pub(crate) fn run(self) -> Result<Node<M>, StartError> {
        (self.start)(self.port)
    }
}

impl Launch {
    /// Prepares a peer: loads its identity and its replica from the data directory, on another
    /// thread. Without a data directory, the peer begins with the `carried_state` of an earlier
    /// peer of this process.
    pub(crate) async fn peer(
        self,
        port: Port,
        config: PeerConfig,
        carried_state: CarriedState,
    ) -> Result<Prepared<PeerMachine>, StartError> {
        #[cfg(feature = "durable")]
        if let Some(dir) = self.dir.clone() {
            let load = move |launch: &Self, platform: &Platform, earlier_security| {
                // The data is opened first, because that locks the directory. So no other node
                // creates an identity there while `security` reads or creates this one's.
                let disk = Disk::open_replica(&dir)?;
                let security = launch.security(earlier_security, &config.network)?;
                Ok((Peer::load(config, platform, security.as_ref(), disk)?, security))
            };
            return self.on_other_thread(port, load).await;
        }

        let network = config.network.clone();
        let start: Loaded<PeerMachine> =
            Box::new(|port| Ok(Peer::start_with(port, config, carried_state)?));
        self.without_disk(port, &network, start)
    }

    /// Prepares a seed: loads its identity and its registry from the data directory, if there is
    /// one, on another thread.
    ///
    /// With `is_new_name`, its address in `config` is a host name that the disk does not have yet.
    /// That name is then stored, so that the next start does not depend on DNS.
    #[cfg_attr(not(feature = "durable"), expect(unused_variables))]
    pub(crate) async fn seed(
        self,
        port: Port,
        config: SeedConfig,
        is_new_name: bool,
    ) -> Result<Prepared<SeedMachine>, StartError> {
        #[cfg(feature = "durable")]
        if let Some(dir) = self.dir.clone() {
            let load = move |launch: &Self, platform: &Platform, earlier_security| {
                // The data is opened first, because that locks the directory. So no other node
                // creates an identity there while `security` reads or creates this one's.
                let disk = Disk::open_registry(&dir)?;
                let security = launch.security(earlier_security, &config.network)?;
                if is_new_name {
                    keep_own_name(&dir, config.me)?;
                }
                Ok((Seed::load(config, platform, security.as_ref(), disk)?, security))
            };
            return self.on_other_thread(port, load).await;
        }

        // The caller has checked that the user allows a seed without a disk.
        let network = config.network.clone();
        self.without_disk(port, &network, Box::new(|port| Ok(Seed::start_ephemeral(port, config)?)))
    }

    /// Prepares a node that has nothing to load. With keys it gets a new identity.
    fn without_disk<M: Hosted>(
        self,
        mut port: Port,
        network: &Network,
        start: Loaded<M>,
    ) -> Result<Prepared<M>, StartError> {
        port.security = self.security(port.security.take(), network)?;
        Ok(Prepared { port, start, _launch: self })
    }

    /// Runs `load`, which reads a node from its disk, on a thread that may block. A `Security` is
    /// the keys and the identity for the links. `load` gets the one that an earlier node of this
    /// process has left in the port, and returns the one to use now.
    #[cfg(feature = "durable")]
    async fn on_other_thread<M: Hosted>(
        self,
        mut port: Port,
        load: impl FnOnce(
            &Self,
            &Platform,
            Option<Security>,
        ) -> Result<(Loaded<M>, Option<Security>), StartError>
        + Send
        + 'static,
    ) -> Result<Prepared<M>, StartError> {
        let platform = port.platform.clone();
        let earlier = port.security.take();

        // This `Launch` holds the lock that keeps the next start with this directory waiting. It
        // moves to the thread, so the lock lasts even if this future is dropped. A tuple drops its
        // fields in order, so an unused result closes the disk before it frees the lock.
        let loading = port.platform.unblock(move || (load(&self, &platform, earlier), self));
        let (loaded, launch) = loading.await.map_err(not_read)?;

        let (start, security) = loaded?;
        port.security = security;
        Ok(Prepared { port, start, _launch: launch })
    }

    /// The keys and the identity for the node's links. The identity is that in the data directory,
    /// or without one a new identity. Without keys, the `earlier` security stays.
    #[cfg_attr(not(feature = "encryption"), expect(unused_variables))]
    fn security(
        &self,
        earlier: Option<Security>,
        network: &Network,
    ) -> Result<Option<Security>, StartError> {
        #[cfg(feature = "encryption")]
        if let Some(keys) = self.keys.clone() {
            #[cfg(feature = "durable")]
            let security = crate::storage::open_security(keys, self.dir.as_ref(), network);
            #[cfg(not(feature = "durable"))]
            let security = Security::fresh(keys, network);
            return security.map(Some).map_err(StartError::Setup);
        }
        Ok(earlier)
    }
}

/// The error for a thread that has ended before it had read the data directory.
#[cfg(feature = "durable")]
pub(super) fn not_read(error: tokio::task::JoinError) -> StartError {
    StartError::Setup(format!("the data directory was not read: {error}"))
}
