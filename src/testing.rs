//! A network for the tests of an application, in memory and in tokio's paused time.
//!
//! It runs the real nodes. Only their connections, clock and disk are replaced, so it needs no
//! socket, file or right. A minute of waiting takes a fraction of a second. The
//! [guide](crate#testing) has an example.
//!
//! A test needs tokio's feature `test-util`, and `#[tokio::test(start_paused = true)]`. Without the
//! pause it works too, in real time.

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

/// The machines of a test, and the faults between them. Cheap to clone.
///
/// Each node has a machine of its own, with a disk that outlasts a [crash](Self::crash). Begin with
/// [`strict`](Self::strict), which finds more mistakes than [`new`](Self::new). Faults name a
/// machine by the address of its node.
///
/// The same number gives the same run, on a runtime with one thread and paused time. That needs a
/// test that is repeatable itself: no random numbers of its own, no order from a `HashMap`, and
/// `biased` in each `select!`. Only keys and identities are drawn from the system. They do not
/// change what happens.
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
    /// A network without seeds, whose peers join through peer 0. All random choices of its nodes
    /// follow from `number`. Call this within the test's runtime.
    ///
    /// A message takes 1 ms to another machine, and each node uses its machine's disk.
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

    /// As [`new`](Self::new), but closer to a real network.
    ///
    /// - A node uses its machine's disk only if its settings have a `data_dir`. Otherwise a crash
    ///   loses its data.
    /// - A message takes 1 to 25 ms. That time follows from `number`, and differs between routes
    ///   and between messages. So run a test with many numbers to find a race.
    /// - A peer with keys fails to start beside the seeds of [`start_seeds`](Self::start_seeds),
    ///   which it could never join.
    pub fn strict(number: u64) -> Self {
        let network = Self { is_strict: true, ..Self::new(number) };
        network.switch.draw_delays(number);
        network
    }

    /// The same network with the seeds 0 to `count - 1`. Locks need seeds.
    #[must_use]
    pub fn with_seeds(self, count: u16) -> Self {
        Self { seeds: count, ..self }
    }

    /// The settings of a peer, for the start code of the application. They have its address, its
    /// disk, and the seeds or the contact. The same index gives the same machine, so this also
    /// serves for a restart.
    pub fn peer(&self, index: u16) -> Setup {
        self.setup_of(self.peer_address(index))
    }

    /// As [`peer`](Self::peer), for a seed.
    pub fn seed(&self, index: u16) -> Setup {
        self.setup_of(self.seed_address(index))
    }

    /// As [`peer`](Self::peer), for the machine with this address.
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

    /// Starts all seeds with a disk and without keys. They go on if the result is dropped.
    ///
    /// # Errors
    ///
    /// If one of them runs already.
    pub async fn start_seeds(&self) -> Result<Vec<Seed>, StartError> {
        let seeds = self.start_seeds_with(|setup| setup).await?;
        self.has_plain_seeds.store(!seeds.is_empty(), Ordering::Relaxed);
        Ok(seeds)
    }

    /// As [`start_seeds`](Self::start_seeds), with further settings. Give the seeds the keys and
    /// the network name that the peers have.
    ///
    /// # Errors
    ///
    /// If one of them runs already, or a setting cannot be used.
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

    /// The address of a peer, also before it has started.
    pub fn peer_address(&self, index: u16) -> Addr {
        nth(FIRST_PEER, index)
    }

    /// The address of a seed, also before it has started.
    pub fn seed_address(&self, index: u16) -> Addr {
        nth(FIRST_SEED, index)
    }

    /// The addresses of all seeds.
    pub fn seed_addresses(&self) -> Vec<Addr> {
        (0..self.seeds).map(|index| self.seed_address(index)).collect()
    }

    /// Cuts a machine off from all others. As with a pulled cable, nothing is closed or refused:
    /// all bytes wait.
    pub fn isolate(&self, node: Addr) {
        self.switch.change_routes(|routes| _ = routes.isolated.insert(node.ip()));
    }

    /// Cuts each machine of one side off from each of the other, in both directions.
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

    /// Ends all cuts and isolations. Delays stay.
    pub fn heal(&self) {
        self.switch.change_routes(|routes| {
            routes.isolated.clear();
            routes.cuts.clear();
        });
    }

    /// Ends the isolation and all cuts of one machine.
    pub fn heal_node(&self, node: Addr) {
        self.switch.change_routes(|routes| {
            routes.isolated.remove(&node.ip());
            routes.cuts.retain(|cut| ![cut.from, cut.to].contains(&node.ip()));
        });
    }

    /// Sets the time that bytes take between two machines, in each direction.
    pub fn delay(&self, one: Addr, other: Addr, one_way: Duration) {
        let both = Route::both_ways(one.ip(), other.ip());
        self.switch
            .change_routes(|routes| routes.delays.extend(both.map(|route| (route, one_way))));
    }

    /// Kills a node. Its connections close, its port refuses callers, and its disk keeps all
    /// confirmed writes. What it has sent is lost unless it has arrived. Its handles fail from now
    /// on. The tasks of the application go on, so the test has to end those itself.
    ///
    /// For a machine that loses power, [`isolate`](Self::isolate) it first.
    pub fn crash(&self, node: Addr) {
        if let Some(machine) = self.machines().get(&node) {
            machine.platform.crash();
        }
        self.switch.crash(socket_of(node));
    }

    /// As [`crash`](Self::crash), and the next settings for that machine have an empty disk.
    /// Without the feature `durable` there are no disks, so each crash does that.
    pub fn crash_and_erase(&self, node: Addr) {
        self.crash(node);
        #[cfg(feature = "durable")]
        if let Some(machine) = self.machines().get_mut(&node) {
            machine.disk = MemoryDisk::default();
        }
    }

    /// Leads a host name, without a port, to the machine of a node. No other name exists in this
    /// network.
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
