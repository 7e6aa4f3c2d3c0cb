//! The door to the private modules, for the simulator, the model checker, the benchmarks and the
//! fuzz targets. It exists only with the feature `planted`, and may change in any release.

#[cfg(feature = "durable")]
use crate::node::StartError;
use crate::node::{CarriedState, Handle, Hosted, Peer, Port, Seed, Stopped};
use crate::proto::machine::config::{InvalidConfig, PeerConfig, SeedConfig};
#[cfg(feature = "durable")]
use crate::storage::{OpenReplica, OpenStore};

#[cfg(feature = "programs")]
pub mod config {
    pub use crate::programs::config::*;
}

pub mod logging {
    pub use crate::logging::*;
}

#[cfg(feature = "programs")]
pub mod maelstrom {
    pub use crate::programs::maelstrom::*;
}

pub mod net {
    pub use crate::net::*;
}

pub mod proto {
    pub use crate::proto::*;
}

#[cfg(feature = "durable")]
pub mod storage {
    pub use crate::storage::*;
}

// Unlike a `Setup`, the next functions take all settings as they are, and do not wait.

impl Peer {
    /// Starts a peer without a disk on the current tokio runtime.
    pub fn start(port: impl Into<Port>, config: PeerConfig) -> Result<Self, InvalidConfig> {
        Self::start_with(port.into(), config, CarriedState::default())
    }

    /// Starts a peer that keeps its replica on disk.
    #[cfg(feature = "durable")]
    pub fn start_durable(
        port: impl Into<Port>,
        config: PeerConfig,
        replica: OpenReplica,
    ) -> Result<Self, StartError> {
        let port = port.into();
        Self::load(config, &port.platform, port.security.as_ref(), replica.into())?(port)
    }
}

impl Seed {
    /// Starts a seed without a disk on the current tokio runtime.
    pub fn start(port: impl Into<Port>, config: SeedConfig) -> Result<Self, InvalidConfig> {
        Self::start_ephemeral(port.into(), config)
    }

    /// Starts a seed that keeps its registry on disk.
    #[cfg(feature = "durable")]
    pub fn start_durable(
        port: impl Into<Port>,
        config: SeedConfig,
        store: OpenStore,
    ) -> Result<Self, StartError> {
        let port = port.into();
        Self::load(config, &port.platform, port.security.as_ref(), store.into())?(port)
    }
}

impl<M: Hosted> Handle<M> {
    /// Runs a read-only closure on the state machine, between two of its inputs.
    pub async fn look_inside<T: Send + 'static>(
        &self,
        look: impl FnOnce(&M) -> T + Send + 'static,
    ) -> Result<T, Stopped> {
        self.look(look).await
    }
}

impl Port {
    /// Encrypts all links with these keys and this identity.
    #[cfg(feature = "encryption")]
    #[must_use]
    pub fn with_security(mut self, security: crate::net::secure::Security) -> Self {
        self.security = Some(security);
        self
    }

    /// Also adds all lines of the node's log to this event log.
    #[must_use]
    pub fn with_log(mut self, log: crate::node::EventLog) -> Self {
        self.log.followed = Some(log);
        self
    }
}
