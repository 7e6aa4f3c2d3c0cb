//! A running seed in a program: start it, query it, and stop it.
//!
//! [`Seed`] is the running node, and a [`SeedHandle`] queries it from any task. A program can
//! inspect its seed and stop it, but cannot change what the seeds decide.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use super::handle::{Handle, Node, Stopped, also_on_node};
#[cfg(feature = "durable")]
use super::handle::{Loaded, StartError};
use crate::clock::Clock;
use crate::net::secure::Security;
#[cfg(feature = "durable")]
use crate::node::host::disk::Disk;
use crate::node::host::inbox::Hosted;
#[cfg(feature = "durable")]
use crate::node::host::kept_files;
use crate::node::host::listener::Port;
use crate::node::host::log::HostLog;
use crate::node::host::platform::Platform;
use crate::proto::base::address::Addr;
#[cfg(feature = "durable")]
use crate::proto::machine::commands::SeedChange;
use crate::proto::machine::commands::SeedCommand;
use crate::proto::machine::config::{InvalidConfig, SeedConfig};
use crate::proto::machine::network::Network;
use crate::proto::machine::network::notes::SeedNotes;
use crate::proto::machine::readiness::Readiness;
use crate::proto::membership::change::{BootstrapStage, Decision};
use crate::proto::membership::registry::Record;
use crate::proto::membership::topology::Topology;
use crate::proto::message::Role;
use crate::proto::seed::SeedMachine;
#[cfg(feature = "durable")]
use crate::storage::{DataDisksFile, RegistryState, SeedNotesFile};

/// A running seed.
///
/// It has all the methods of a [`SeedHandle`], plus those that stop the seed. Dropping it does not
/// stop the seed, which runs until its runtime shuts down.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let listener = rumormill::bind("127.0.0.1:0".parse()?).await?;
/// let seeds = [listener.local_addr()?];
/// let seed = rumormill::Setup::on(listener)?.seeds(seeds).ephemeral().seed().await?;
/// assert_eq!(seed.status().await?.members, 0);
/// seed.stop().await;
/// # Ok(()) }
/// ```
pub type Seed = Node<SeedMachine>;

/// A handle for querying a [`Seed`] from any task. Cheap to clone.
///
/// It has all the methods of the seed, except those that start or stop it.
///
/// ```
#[doc = include_str!("../../example_setup.txt")]
/// let handle = seed.handle();
/// let (record, _decisions) = handle.member(peer.address()).await?.ok_or("unknown peer")?;
/// assert_eq!(record.status, rumormill::Status::Alive);
/// # Ok(()) }
/// ```
pub type SeedHandle = Handle<SeedMachine>;

/// A snapshot of a seed's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SeedStatus {
    /// Whether the seed is connected to a quorum of seeds whose disks are responding, counting
    /// itself.
    pub has_quorum: bool,
    /// To what extent the seed's registry is known to contain every acknowledged change.
    pub standing: BootstrapStage,
    /// Whether the seed is voting.
    pub voting: bool,
    /// Number of members.
    pub members: usize,
    /// Number of records, including those of members that are gone.
    pub records: usize,
}

impl Hosted for SeedMachine {
    const ROLE: Role = Role::Seed;
    type Waiters = ();

    fn stop((): &mut ()) -> SeedCommand {
        SeedCommand::Stop
    }

    fn network(&self) -> &Network {
        SeedMachine::network(self)
    }

    fn suspect_timeout(&self) -> Duration {
        SeedMachine::suspect_timeout(self)
    }

    fn on_reply((): &mut (), _: &mut HostLog, _: Clock, reply: Infallible) {
        match reply {}
    }
}

/// Makes a seed, which signs its votes if the links of this port are encrypted.
fn machine(
    config: SeedConfig,
    platform: &Platform,
    security: Option<&Security>,
    notes: Option<SeedNotes>,
) -> SeedMachine {
    let machine = SeedMachine::new(config, platform.random());
    match security {
        Some(keys) => {
            machine.signing(Arc::new(keys.clone()), []).recalling(notes, keys.known_seeds())
        }
        None => machine.recalling(notes, []),
    }
}

impl Seed {
    /// Starts a seed without a disk.
    pub(crate) fn start_ephemeral(port: Port, config: SeedConfig) -> Result<Self, InvalidConfig> {
        config.check()?;

        let me = config.me;
        let network = config.network.clone();
        let machine = machine(config, &port.platform, port.security.as_ref(), None);
        Ok(Self::run(machine, port, me, network))
    }

    /// The part of a start that reads the disk, and so blocks. Returns the rest of the start, which
    /// needs the port.
    #[cfg(feature = "durable")]
    pub(crate) fn load(
        config: SeedConfig,
        platform: &Platform,
        security: Option<&Security>,
        Disk { dir, state, start_writer }: Disk<RegistryState, SeedChange>,
    ) -> Result<Loaded<SeedMachine>, StartError> {
        let RegistryState {
            standing,
            founders,
            records,
            lists,
            claims,
            last_holders,
            missed_holders,
        } = state;

        // A seed that CONFIG no longer lists starts if its last stored list has it. It is needed to
        // agree on its own removal.
        let last_list = if config.forces_new_network { None } else { lists.lists.last() };
        match config.check() {
            Err(InvalidConfig::NotASeed(me))
                if last_list.is_some_and(|list| list.contains(&me)) => {}
            checked => checked?,
        }

        let me = config.me;
        let network = config.network.clone();
        let (file, notes) = SeedNotesFile::open(&dir)?;
        let machine = machine(config, platform, security, notes)
            .recovered(standing, founders, records)
            .with_claims(claims)
            .with_last_holders(last_holders, missed_holders)
            .with_lists(lists);

        let disks_file = DataDisksFile::new(&dir);
        let machine = machine.with_data_disks(disks_file.read()?);
        let files = vec![kept_files::data_disks(disks_file)];

        Ok(Box::new(move |port| {
            Ok(Self::run_durable(machine, port, me, network, Some(file), files, start_writer)?)
        }))
    }

    /// Stops the seed. It sends its queued messages and then closes its connections. The port is
    /// then free.
    pub async fn stop(self) {
        let _ = self.end().await;
    }
}

also_on_node!(
    #[node(Seed)]
    impl SeedHandle {
        /// Returns the current state of the seed.
        ///
        /// # Errors
        ///
        /// Fails if the seed has stopped.
        pub async fn status(&self) -> Result<SeedStatus, Stopped> {
            self.look(|machine| SeedStatus {
                has_quorum: machine.has_quorum(),
                standing: machine.stage(),
                voting: machine.is_voting(),
                members: machine.registry().size(),
                records: machine.registry().len(),
            })
            .await
        }

        /// Returns whether the seed is ready, and why.
        ///
        /// # Errors
        ///
        /// Fails if the seed has stopped.
        pub async fn readiness(&self) -> Result<Readiness, Stopped> {
            self.look(SeedMachine::readiness).await
        }

        /// Returns all records, sorted by address, including those of members that are gone.
        ///
        /// # Errors
        ///
        /// Fails if the seed has stopped.
        pub async fn records(&self) -> Result<Vec<(Addr, Record)>, Stopped> {
            self.look(|machine| {
                machine.registry().iter().map(|(peer, record)| (*peer, record.clone())).collect()
            })
            .await
        }

        /// Returns a peer's record, and the decisions about that peer since this seed started,
        /// oldest first. Each decision lists its proposer, the reporters, and every vote with its
        /// reason.
        ///
        /// # Errors
        ///
        /// Fails if the seed has stopped.
        pub async fn member(&self, peer: Addr) -> Result<Option<(Record, Vec<Decision>)>, Stopped> {
            self.look(move |machine| {
                let record = machine.registry().get(&peer)?.clone();
                Some((record, machine.history(&peer).map(|outcome| outcome.decision).collect()))
            })
            .await
        }

        /// Returns the overlay as the peers report it. A link is included if both of its ends
        /// report it.
        ///
        /// # Errors
        ///
        /// Fails if the seed has stopped.
        pub async fn topology(&self) -> Result<Topology, Stopped> {
            self.look(SeedMachine::topology).await
        }
    }
);
