//! A network with the time limits that users have, and the ways in which its nodes can break for
//! good.

use std::time::Duration;

use rumormill::internals::proto::base::address::Addr;
use rumormill::internals::proto::machine::config::{Membership, PeerConfig, SeedConfig};
use rumormill::internals::proto::machine::network::Network;

use super::chaos::peer_addr;
use super::conditions::{PacketLoss, Traffic};
use super::node::{Kind, NodeId, seed_addr};
use super::services::Services;
use super::world::World;

/// Interval at which the services act, and a test looks at the network.
pub const STEP: Duration = Duration::from_millis(50);
/// Time in which a new network settles.
const SETTLING: Duration = Duration::from_secs(6);
/// Share of the packets that a node with a heavy loss loses in each direction.
const HEAVY_LOSS: f64 = 0.7;

/// How CONFIG lists the seeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listing {
    Addresses,
    Names,
}

/// A way in which a node stays broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// Its process does not run, and its kernel still accepts connections.
    Frozen,
    /// A peer's volume has no room for any write.
    FullVolume,
    HungDisk,
    CannotSend,
    CannotReceive,
    /// Its connections open, and all bytes on them are lost.
    LosesBytes,
    HeavyLoss,
}

/// A network with its programs. They act at each [`STEP`] while the deployment runs.
pub struct Deployment {
    pub world: World,
    pub seeds: Vec<NodeId>,
    /// The first one is the oldest.
    pub peers: Vec<NodeId>,
    pub services: Services,
    network: Network,
}

impl Deployment {
    /// A settled network. An odd number has a key, if there are seeds.
    pub fn new(number: u64, seeds: u8, listing: Listing, peers: usize) -> Self {
        let mut world = World::new(number);
        world.keyed = seeds > 0 && number % 2 == 1;
        world.keeps_identities = true;
        world.disks_survive = true;
        world.keeps_neighbours = true;
        world.conditions.is_orderly = true;
        world.replies = Some(Vec::new());
        world.watch = Some(Box::default());
        world.trace.in_words_if_replayed();

        let listed = |place| match listing {
            Listing::Addresses => seed_addr(place),
            Listing::Names => Addr::named(&format!("seed-{place}.test"), 5000).unwrap(),
        };
        let network = Network::new("simulated", (0..seeds).map(listed));
        let services = Services::default();
        let mut this = Self { world, seeds: Vec::new(), peers: Vec::new(), services, network };

        this.seeds = (0..seeds).map(|place| this.add_seed(listed(place))).collect();
        for id in &this.seeds {
            this.world.start(*id);
        }
        this.run_for(10 * STEP);

        // The peers start one after another. Without seeds the first two are the contacts of all.
        for _ in 0..peers {
            this.add_peer(&[0, 1]);
            this.run_for(STEP);
        }
        this.run_for(SETTLING);
        this
    }

    /// Adds a seed on a new machine, to which its name leads from now on.
    fn add_seed(&mut self, listed: Addr) -> NodeId {
        let world = &mut self.world;
        let id = world.add(listed, Kind::Seed(SeedConfig::new(listed, self.network.clone())));
        let machine = seed_addr(u8::try_from(id).unwrap());
        world.places.insert(machine, id);
        world.dns.of_seeds.insert(listed, machine);
        world.dns.of_peers.insert(listed, machine);
        id
    }

    /// Adds and starts a peer. Without seeds it names the peers with these places.
    pub fn add_peer(&mut self, contacts: &[usize]) -> NodeId {
        let addr = |place: &usize| peer_addr(u8::try_from(*place).unwrap());
        let me = addr(&self.peers.len());
        let mut config = PeerConfig::new(me, self.network.clone()).gossip_count(0);
        if self.seeds.is_empty() {
            config = config.membership(Membership::Open(contacts.iter().map(addr).collect()));
        }

        let id = self.world.add(me, Kind::Peer(config));
        self.world.start(id);
        self.peers.push(id);
        id
    }

    /// Starts the successor of a seed that is listed by name. It has the same data at another
    /// address.
    pub fn replace_seed(&mut self, old: NodeId) -> NodeId {
        let new = self.add_seed(self.world.nodes[old].addr);

        // The successor gets copies of the disk and the small files of the old seed.
        let world = &mut self.world;
        let data = world.disks[&old].kept.clone();
        world.disks.entry(new).or_default().kept = data;
        if let Some(network) = world.nodes[old].network() {
            let mut files = world.seed_files.get(&old).cloned().unwrap_or_default();
            files.keep(network);
            world.seed_files.insert(new, files);
        }

        world.start(new);
        self.seeds.retain(|id| *id != old);
        self.seeds.push(new);
        new
    }

    /// Gives a node a trouble that does not end by itself.
    pub fn break_node(&mut self, id: NodeId, trouble: Trouble) {
        self.world.note(id, || format!("== is broken: {trouble:?}"));
        let outgoing = Traffic::from_to(1 << id, u64::MAX);
        let incoming = outgoing.reversed();

        match trouble {
            Trouble::Frozen => self.world.hang(id),
            Trouble::FullVolume => self.world.resize_volume(id, 0),
            Trouble::HungDisk => self.world.hung_disks |= 1 << id,
            Trouble::CannotSend => self.lose_packets(outgoing, 1.0, false),
            Trouble::CannotReceive => self.lose_packets(incoming, 1.0, false),
            Trouble::LosesBytes => {
                self.lose_packets(outgoing, 1.0, true);
                self.lose_packets(incoming, 1.0, true);
            }
            Trouble::HeavyLoss => {
                self.lose_packets(outgoing, HEAVY_LOSS, false);
                self.lose_packets(incoming, HEAVY_LOSS, false);
            }
        }
    }

    /// Loses packets from some nodes to others, until `repair_network`.
    pub fn lose_packets(&mut self, traffic: Traffic, probability: f64, spares_empty: bool) {
        let loss = PacketLoss { traffic, probability, spares_empty };
        self.world.conditions.packet_losses.push(loss);
    }

    pub fn repair_network(&mut self) {
        self.world.conditions.packet_losses.clear();
    }

    /// Ends these nodes at once, and starts them in this order.
    pub fn restart(&mut self, nodes: &[NodeId]) {
        for id in nodes {
            self.world.crash(*id);
        }
        self.run_for(STEP);

        for id in nodes {
            self.world.run_for(Duration::from_millis(2));
            self.world.start(*id);
        }
    }

    /// Why a node is not ready. None if it is.
    pub fn obstacle(&self, id: NodeId) -> Option<String> {
        let node = &self.world.nodes[id];
        let readiness = match (node.peer(), node.seed()) {
            (Some(peer), _) => peer.readiness(),
            (_, Some(seed)) => seed.readiness(),
            _ => return Some(format!("{} does not run", node.addr)),
        };
        (!readiness.ready).then(|| format!("{} is not ready: {}", node.addr, readiness.reason))
    }

    pub fn are_ready(&self, nodes: &[NodeId]) -> bool {
        nodes.iter().all(|id| self.obstacle(*id).is_none())
    }

    pub fn run_for(&mut self, time: Duration) {
        self.run_until(time, |_| false);
    }

    /// Runs until `is_done`, and returns how long that took. None if `limit` has passed before.
    pub fn run_until(
        &mut self,
        limit: Duration,
        is_done: impl Fn(&Self) -> bool,
    ) -> Option<Duration> {
        let start = self.world.now;
        while !is_done(self) {
            if self.world.now.since(start) >= limit {
                return None;
            }
            self.world.run_for(STEP);
            self.services.step(&mut self.world);
        }
        Some(self.world.now.since(start))
    }
}
