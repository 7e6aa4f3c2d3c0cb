//! An in-memory network for testing your application, on tokio's paused clock.
//!
//! It runs real nodes. Only their connections, clock and disk are replaced, so it needs no sockets,
//! files or privileges. A minute of waiting takes a fraction of a second. See the
//! [guide](crate#testing) for an example.
//!
//! Tests need tokio's `test-util` feature and `#[tokio::test(start_paused = true)]`. The network
//! also works without pausing, but then runs in real time.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use crate::clock::Clock;
use crate::net::memory::{Route, Switch};
use crate::node::{Platform, Seed, StartError};
use crate::proto::base::address::Addr;
use crate::proto::base::mutex::lock;
use crate::proto::base::time::Time;
use crate::setup::Setup;
#[cfg(feature = "durable")]
use crate::storage::MemoryDisk;

/// The time at which each network begins: 1 January 2026, 00:00 UTC.
const BEGINNING: Time = Time::from_micros(1_767_225_600_000_000);
/// The address of the first seed. The others follow, each on a machine of its own.
const FIRST_SEED: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(10, 0, 0, 1), 5000);
/// The same for peers.
const FIRST_PEER: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(10, 1, 0, 1), 6000);

/// The machines in a test, and the faults between them. Cheap to clone.
///
/// Each node has its own machine, with a disk that survives a [crash](Self::crash). Start with
/// [`strict`](Self::strict), which finds more bugs than [`new`](Self::new). To inject a fault,
/// identify a machine by its node's address.
///
/// On a single-threaded runtime with paused time, the same random seed (`number`) gives the same
/// run. The test itself must be deterministic too: use no random numbers of your own, do not depend
/// on `HashMap` order, and put `biased` in every `select!`. Only keys and identities use the
/// system's randomness, and they do not affect the run.
///
/// ```
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use rumormill::testing::TestNetwork;
///
/// let network = TestNetwork::strict(1).with_seeds(3);
/// network.start_seeds().await?;
/// let peer = network.peer(0).data_dir("data").peer().await?;
/// peer.store().put_as("colour", "blue").await?;
///
/// network.crash(peer.address());
/// let peer = network.peer(0).data_dir("data").peer().await?;
/// peer.ready().await?;
/// assert_eq!(peer.store().get_as::<String>("colour").await?.as_deref(), Some("blue"));
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct TestNetwork {
    number: u64,
    seeds: u16,
    is_strict: bool,
    /// Whether `start_seeds` has started the seeds, which then have no keys.
    has_plain_seeds: Arc<AtomicBool>,
    clock: Clock,
    switch: Switch,
    machines: Arc<Mutex<BTreeMap<Addr, Machine>>>,
}

/// A simulated computer, which outlasts the nodes that run on it.
#[derive(Debug)]
struct Machine {
    platform: Platform,
    #[cfg(feature = "durable")]
    disk: MemoryDisk,
}

/// The address whose IP is `index` places after that of `first`, with the same port.
fn nth(first: SocketAddrV4, index: u16) -> Addr {
    let ip = Ipv4Addr::from_bits(first.ip().to_bits() + u32::from(index));
    (ip, first.port()).into()
}

fn socket_of(node: Addr) -> SocketAddr {
    SocketAddr::new(node.ip(), node.port())
}

impl TestNetwork {
    /// Creates a network without seeds, whose peers join through peer 0. `number` is the random
    /// seed for all of its nodes' choices. Call this inside the test's runtime.
    ///
    /// A message takes 1 ms to reach another machine, and each node uses its machine's disk.
    pub fn new(number: u64) -> Self {
        Self {
            number,
            seeds: 0,
            is_strict: false,
            has_plain_seeds: Arc::default(),
            clock: Clock::start_virtual(BEGINNING),
            switch: Switch::default(),
            machines: Arc::default(),
        }
    }

    /// Like [`new`](Self::new), but closer to a real network.
    ///
    /// - A node uses its machine's disk only if its settings have a `data_dir`. Otherwise it loses
    ///   its data in a crash.
    /// - A message takes 1 to 25 ms. The delay depends on `number`, and varies by route and by
    ///   message. So to find races, run a test with many numbers.
    /// - A peer with keys fails to start alongside seeds from [`start_seeds`](Self::start_seeds),
    ///   because it could never join them.
    pub fn strict(number: u64) -> Self {
        let network = Self { is_strict: true, ..Self::new(number) };
        network.switch.draw_delays(number);
        network
    }

    /// Returns the same network with seeds 0 to `count - 1`. Locks require seeds.
    #[must_use]
    pub fn with_seeds(self, count: u16) -> Self {
        Self { seeds: count, ..self }
    }

    /// Returns the settings for a peer, to pass to your application's startup code. They include
    /// its address, its disk, and the seeds or the contact. The same index always gives the same
    /// machine, so use this for restarts too.
    pub fn peer(&self, index: u16) -> Setup {
        self.setup_of(self.peer_address(index))
    }

    /// Like [`peer`](Self::peer), but for a seed.
    pub fn seed(&self, index: u16) -> Setup {
        self.setup_of(self.seed_address(index))
    }

    /// Like [`peer`](Self::peer), but for the machine with this address.
    pub fn setup_of(&self, node: Addr) -> Setup {
        let mut setup = Setup::at(node).insecure().ephemeral();

        // The machine is created at its first use. A restart finds the same machine and disk.
        let mut machines = self.machines();
        let machine = machines.entry(node).or_insert_with(|| self.new_machine(node));
        setup.platform = machine.platform.clone();
        #[cfg(feature = "durable")]
        {
            setup.test_disk = Some(machine.disk.clone());
            // In a network from `strict`, only the application's own `data_dir` turns the disk on.
            // Otherwise it is always on, and as it is in memory, any path will do.
            if !self.is_strict {
                setup = setup.data_dir("");
            }
        }

        // Plain seeds have no keys, so a peer with keys could never join them. With this flag it
        // fails to start instead.
        setup.has_plain_seeds = self.is_strict && self.has_plain_seeds.load(Ordering::Relaxed);

        match self.seeds {
            0 => setup.contacts([self.peer_address(0)]),
            _ => setup.seeds(self.seed_addresses()),
        }
    }

    /// Starts all seeds, with disks and without keys. They keep running if you drop the result.
    ///
    /// # Errors
    ///
    /// Fails if one of them is already running.
    pub async fn start_seeds(&self) -> Result<Vec<Seed>, StartError> {
        let seeds = self.start_seeds_with(|setup| setup).await?;
        self.has_plain_seeds.store(!seeds.is_empty(), Ordering::Relaxed);
        Ok(seeds)
    }

    /// Like [`start_seeds`](Self::start_seeds), but with additional settings. Give the seeds the
    /// same keys and network name as the peers.
    ///
    /// # Errors
    ///
    /// Fails if one of them is already running, or a setting is invalid.
    pub async fn start_seeds_with(
        &self,
        change: impl Fn(Setup) -> Setup,
    ) -> Result<Vec<Seed>, StartError> {
        self.has_plain_seeds.store(false, Ordering::Relaxed);

        let mut seeds = Vec::new();
        for index in 0..self.seeds {
            let setup = self.seed(index);
            // The disk is in memory, so the path does not matter.
            #[cfg(feature = "durable")]
            let setup = setup.data_dir("");
            seeds.push(change(setup).seed().await?);
        }
        Ok(seeds)
    }

    /// Returns a peer's address, even before it has started.
    pub fn peer_address(&self, index: u16) -> Addr {
        nth(FIRST_PEER, index)
    }

    /// Returns a seed's address, even before it has started.
    pub fn seed_address(&self, index: u16) -> Addr {
        nth(FIRST_SEED, index)
    }

    /// Returns the addresses of all seeds.
    pub fn seed_addresses(&self) -> Vec<Addr> {
        (0..self.seeds).map(|index| self.seed_address(index)).collect()
    }

    /// Cuts a machine off from all others. As with an unplugged cable, no connection is closed or
    /// refused, and all traffic stalls.
    pub fn isolate(&self, node: Addr) {
        self.switch.change_routes(|routes| _ = routes.isolated.insert(node.ip()));
    }

    /// Partitions the network: cuts every machine on one side off from every machine on the other,
    /// in both directions.
    pub fn cut(
        &self,
        one_side: impl IntoIterator<Item = Addr>,
        other_side: impl IntoIterator<Item = Addr>,
    ) {
        let others: Vec<Addr> = other_side.into_iter().collect();
        let mut cuts = Vec::new();
        for one in one_side {
            for other in &others {
                cuts.extend(Route::both_ways(one.ip(), other.ip()));
            }
        }
        self.switch.change_routes(|routes| routes.cuts.extend(cuts));
    }

    /// Heals all partitions and isolations. Delays remain.
    pub fn heal(&self) {
        self.switch.change_routes(|routes| {
            routes.isolated.clear();
            routes.cuts.clear();
        });
    }

    /// Heals the isolation and all partitions of one machine.
    pub fn heal_node(&self, node: Addr) {
        self.switch.change_routes(|routes| {
            routes.isolated.remove(&node.ip());
            routes.cuts.retain(|cut| ![cut.from, cut.to].contains(&node.ip()));
        });
    }

    /// Sets the one-way latency between two machines, in both directions.
    pub fn delay(&self, one: Addr, other: Addr, one_way: Duration) {
        let both = Route::both_ways(one.ip(), other.ip());
        self.switch
            .change_routes(|routes| routes.delays.extend(both.map(|route| (route, one_way))));
    }

    /// Kills a node. Its connections close, its port refuses new ones, and its disk keeps all
    /// acknowledged writes. Anything it sent that has not yet arrived is lost. Its handles fail
    /// from then on. Your application's tasks keep running, so the test must stop them itself.
    ///
    /// To simulate a power loss, [`isolate`](Self::isolate) the machine first.
    pub fn crash(&self, node: Addr) {
        if let Some(machine) = self.machines().get(&node) {
            machine.platform.crash();
        }
        self.switch.crash(socket_of(node));
    }

    /// Like [`crash`](Self::crash), but the next settings for that machine have an empty disk.
    /// Without the `durable` feature there are no disks, so every crash erases the data.
    pub fn crash_and_erase(&self, node: Addr) {
        self.crash(node);
        #[cfg(feature = "durable")]
        if let Some(machine) = self.machines().get_mut(&node) {
            machine.disk = MemoryDisk::default();
        }
    }

    /// Makes a host name, given without a port, resolve to a node's machine. No other names resolve
    /// in this network.
    pub fn set_name(&self, name: &str, node: Addr) {
        self.switch.set_name(name, node.ip());
    }

    fn machines(&self) -> MutexGuard<'_, BTreeMap<Addr, Machine>> {
        lock(&self.machines)
    }

    /// Creates the machine of a node. Its random numbers follow from the network's number and its
    /// IP address, so they differ between machines and repeat between runs.
    fn new_machine(&self, node: Addr) -> Machine {
        let host = match node.ip() {
            std::net::IpAddr::V4(ip) => u64::from(ip.to_bits()),
            std::net::IpAddr::V6(ip) => ip.to_bits() as u64,
        };

        let rng_seed = self.number.rotate_left(32) ^ host;
        Machine {
            platform: Platform::simulated(
                self.switch.clone(),
                socket_of(node),
                self.clock,
                rng_seed,
            ),
            #[cfg(feature = "durable")]
            disk: MemoryDisk::default(),
        }
    }
}
