//! One seed in the model: its process, its clock, its disk and its connections.
//!
//! Each process has a clock of its own, which moves only when a timer fires. So two orders of the
//! same inputs end in the same state. After each step a fingerprint is taken over all of it, which
//! stands for the process in the hash of the whole state. The fingerprint leaves out only the
//! generator of the pauses before a redial.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, Hash, Hasher};
use std::time::Duration;

use ahash::RandomState;
use rumormill::internals::proto::base::address::{Addr, Incarnation};
use rumormill::internals::proto::base::planted::{ClaimFlaw, Flaw};
use rumormill::internals::proto::base::time::Time;
use rumormill::internals::proto::machine::commands::{KeptLists, SeedChange, SeedCommand};
use rumormill::internals::proto::machine::config::SeedConfig;
use rumormill::internals::proto::machine::network::Network;
use rumormill::internals::proto::machine::{self, Conn};
use rumormill::internals::proto::membership::change::BootstrapStage;
use rumormill::internals::proto::membership::registry::{Facts, Registry, Status};
use rumormill::internals::proto::seed::SeedMachine;

use super::disk::Disk;
use super::scenario::{PEERS, SEEDS};

/// An input of a seed.
pub type Input = machine::interface::Input<SeedCommand>;

/// Start of every model: some day in 2026.
const BEGINNING: Time = Time::from_millis(1_795_206_851_000);
/// Minimum time between two runs of a process. It keeps the numbers of their ballots apart.
const RESTART: Duration = Duration::from_secs(1);
/// Number of processes that may call a seed.
const CALLERS: usize = SEEDS + PEERS;

pub fn seed_addr(seed: usize) -> Addr {
    ([127, 0, 0, 1], 5000 + seed as u16).into()
}

pub fn peer_addr(peer: usize) -> Addr {
    ([127, 0, 0, 1], 6000 + peer as u16).into()
}

pub fn seed_at(addr: Addr) -> Option<usize> {
    (0..SEEDS).find(|seed| seed_addr(*seed) == addr)
}

pub fn peer_at(addr: Addr) -> Option<usize> {
    (0..PEERS).find(|peer| peer_addr(*peer) == addr)
}

/// The network with these seeds as its first list.
pub fn network(seeds: &[usize]) -> Network {
    Network::new("model", seeds.iter().copied().map(seed_addr))
}

/// A record that became durable.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DurableRecord {
    peer: Addr,
    incarnation: Incarnation,
    status: Status,
    at: u64,
    voters: Vec<u16>,
}

/// One seed, running or not. Two of them are equal if their fingerprints are.
#[derive(Clone, Debug)]
pub struct SeedProcess {
    config: SeedConfig,
    claim_flaw: ClaimFlaw,
    /// The running process; none if the seed is down.
    pub machine: Option<SeedMachine>,
    pub now: Time,
    pub disk: Disk,
    /// Probes under way, each with its peer.
    pub probes: BTreeMap<Conn, usize>,
    /// The connection of each peer to this seed.
    pub clients: [Option<Conn>; PEERS],
    /// Number of connections so far from each seed, and then from each peer.
    incoming: [Conn; CALLERS],
    /// Every record that became durable since the disk was new.
    pub durable_records: BTreeSet<DurableRecord>,
    /// Whether the process is no seed any more, and has stopped for good.
    pub is_retired: bool,
    /// The hash of the state, or 0 from a change until the next [`Self::seal`].
    fingerprint: u64,
}

impl SeedProcess {
    /// A seed that is down and has an empty disk. `config` has the seeds in its CONFIG.
    pub fn new(seed: usize, config: &[usize], flaw: Flaw, claim_flaw: ClaimFlaw) -> Self {
        let config = SeedConfig::new(seed_addr(seed), network(config));
        Self {
            config: config.with_flaw(flaw),
            claim_flaw,
            machine: None,
            now: BEGINNING,
            disk: Disk::default(),
            probes: BTreeMap::new(),
            clients: [None; PEERS],
            incoming: [0; CALLERS],
            durable_records: BTreeSet::new(),
            is_retired: false,
            fingerprint: 0,
        }
    }

    /// Replaces the CONFIG that each later start reads.
    pub fn write_config(&mut self, seeds: &[usize], written: u64) {
        self.config.network = network(seeds);
        self.config.written = written;
    }

    /// Makes a new process with the data on the disk. It does not start yet.
    pub fn boot(&mut self) {
        self.now = self.now + RESTART;

        let founders = self.disk.founders.iter().copied();
        let machine = SeedMachine::new(self.config.clone(), 1)
            .recovered(self.disk.standing, founders, self.disk.records())
            .with_lists(self.disk.lists.clone())
            .with_claims(self.disk.claims.values().cloned())
            .with_claim_flaw(self.claim_flaw);
        self.machine = Some(machine);
    }

    /// Ends the process.
    pub fn halt(&mut self) {
        self.machine = None;
        self.probes.clear();
        self.clients = [None; PEERS];
        self.incoming = [0; CALLERS];
    }

    /// Replaces the disk by an empty one.
    pub fn lose_disk(&mut self) {
        self.disk = Disk::default();
        self.durable_records.clear();
    }

    /// An odd number for an incoming connection. It does not depend on the calls of others, so that
    /// two orders of calls end in the same state. Peers are counted after the seeds.
    pub fn next_incoming(&mut self, caller: usize) -> Conn {
        self.incoming[caller] += 1;
        2 * (self.incoming[caller] * CALLERS as Conn + caller as Conn) + 1
    }

    /// Makes the oldest pending write durable. Returns the input that reports this to the machine.
    pub fn sync(&mut self) -> Option<Input> {
        let batch = self.disk.sync()?;
        self.note_durable(&batch.changes);
        Some(Input::Persisted { batch: batch.number })
    }

    /// Updates `durable_records` with changes that have reached the disk.
    fn note_durable(&mut self, changes: &[SeedChange]) {
        for change in changes {
            match change {
                SeedChange::Retire => self.durable_records.clear(),
                SeedChange::Record(peer, record) => {
                    let Facts { incarnation, status, at, voters, .. } = Facts::clone(record);
                    let voters = voters.to_vec();
                    self.durable_records.insert(DurableRecord {
                        peer: *peer,
                        incarnation,
                        status,
                        at,
                        voters,
                    });
                }
                _ => {}
            }
        }
    }

    /// Ends the process. The first `survive` pending writes are on disk.
    pub fn crash(&mut self, survive: usize) {
        let surviving: Vec<_> = self.disk.unsynced.iter().take(survive).cloned().collect();
        for batch in surviving {
            self.note_durable(&batch.changes);
        }
        self.disk.crash(survive);
        self.halt();
    }

    pub fn registry(&self) -> Option<&Registry> {
        self.machine.as_ref().map(SeedMachine::registry)
    }

    /// Whether the seed has a voting standing on its disk.
    pub fn is_relied_on(&self) -> bool {
        self.disk.standing == BootstrapStage::Voting
    }

    /// Whether the disk has a seed list with this number or a later one, in force or accepted.
    pub fn has_list(&self, number: u64) -> bool {
        let KeptLists { lists, vow, .. } = &self.disk.lists;
        let accepted = vow.accepted.iter().map(|(_, list)| list);
        lists.iter().chain(accepted).any(|list| list.number >= number)
    }

    /// Whether the process runs, and nothing is under way inside it.
    pub fn is_quiet(&self) -> bool {
        self.machine.is_some() && self.probes.is_empty() && self.disk.unsynced.is_empty()
    }

    /// Gives access for a change. [`Self::seal`] has to follow before states are compared.
    pub fn open(&mut self) -> &mut Self {
        self.fingerprint = 0;
        self
    }

    /// Takes the fingerprint, if the process has changed.
    pub fn seal(&mut self) {
        if self.is_sealed() {
            return;
        }

        // This is the hasher of stateright, with fixed keys. Hashing is a large part of a model's
        // cost.
        let mut hash = RandomState::with_seeds(1, 2, 3, 4).build_hasher();
        (&self.machine, self.now, &self.disk, &self.probes, self.config.written).hash(&mut hash);
        (&self.clients, self.incoming, &self.durable_records, self.is_retired).hash(&mut hash);

        // 0 stands for a process without a fingerprint.
        self.fingerprint = hash.finish().max(1);
    }

    pub fn is_sealed(&self) -> bool {
        self.fingerprint != 0
    }
}

impl PartialEq for SeedProcess {
    fn eq(&self, other: &Self) -> bool {
        self.fingerprint == other.fingerprint
    }
}

impl Eq for SeedProcess {}

impl Hash for SeedProcess {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.fingerprint);
    }
}
