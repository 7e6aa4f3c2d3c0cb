//! Three seeds in one namespace, and four durable peers with a namespace each. All have a key.

use std::net::SocketAddr;
use std::path::Path;
use std::thread;

use harness::client::{fill, wait_for_answer};
use harness::spaces::{HTTP, Space};
use harness::{Cluster, Launch, Running};

use crate::cases::{Case, Event};

pub const PEERS: usize = 4;
/// The peer with the load of messages and writes.
pub const PUBLISHER: usize = 0;
/// The peer to which the event happens. Those before it are *the others*.
pub const MEMBER: usize = PEERS - 1;

/// The port of the first peer. The next peer has the next port, so an address shows its peer.
const FIRST_PORT: u16 = 6000;
/// Bytes of each value with which the store is filled.
const VALUE_BYTES: usize = 10_000;

/// The peer with an address such as `10.77.0.1:6000`. None for a seed.
pub fn peer_at(address: &str) -> Option<usize> {
    let port = address.parse::<SocketAddr>().ok()?.port();
    port.checked_sub(FIRST_PORT).map(usize::from)
}

pub struct Network {
    pub cluster: Cluster,
    /// The namespace of each peer.
    pub spaces: Vec<Space>,
    _of_seeds: Space,
}

impl Network {
    /// Returns once the peers are ready and have the store. A member that will join is not started.
    pub async fn start(programs: &Path, case: &Case) -> Self {
        let mut network = Self::of_seeds(programs).await;
        let running = if matches!(case.event, Event::Join) { MEMBER } else { PEERS };

        // The first peer gets the store before the links have their limit, which saves time.
        network.add_peer();
        network.wait_until_ready(PUBLISHER).await;
        let keys = case.store_bytes / VALUE_BYTES;
        network.spaces[PUBLISHER].host.run(fill(HTTP, keys, VALUE_BYTES)).await;

        // A new peer is ready once it has the store.
        for _ in 1..running {
            network.add_peer();
        }
        for peer in 1..running {
            network.wait_until_ready(peer).await;
        }

        if let Some(mbit) = case.mbit {
            network.limit_links(mbit).await;
        }
        network
    }

    async fn of_seeds(programs: &Path) -> Self {
        let of_seeds = Space::new(100).await;
        let launch = Launch::new(programs, env!("CARGO_TARGET_TMPDIR")).with_key();
        let cluster = Cluster::of_seeds_in(&launch, &of_seeds);
        cluster.wait_until_seeds_connect();

        let mut spaces = Vec::new();
        for number in 1..=PEERS {
            spaces.push(Space::new(number as u8).await);
        }
        Self { cluster, spaces, _of_seeds: of_seeds }
    }

    /// Limits the links while the peers are stopped. Otherwise the peers would have measured fast
    /// links, and the run would show how they react to links that have become thin.
    async fn limit_links(&mut self, mbit: f64) {
        // A stop takes half a second, so all peers stop at once.
        thread::scope(|scope| {
            for peer in &mut self.cluster.peers {
                scope.spawn(|| peer.process.terminate());
            }
        });
        for space in &self.spaces {
            space.limit(mbit).await;
        }
        for peer in 0..self.cluster.peers.len() {
            self.restart(peer);
        }
        for peer in 0..self.cluster.peers.len() {
            self.wait_until_ready(peer).await;
        }
    }

    /// Starts the next peer. It logs only warnings, and so no line for each message.
    pub fn add_peer(&mut self) {
        let peer = self.cluster.peers.len();
        let space = &self.spaces[peer];
        let addr = SocketAddr::new(space.ip, FIRST_PORT + peer as u16);
        let options = [&format!("--http={HTTP}"), "--gossip-count=0", "--log-level=warn"];
        space.enter(|| self.cluster.add_peer(addr, &options));
    }

    pub fn restart(&mut self, peer: usize) {
        self.spaces[peer].enter(|| self.cluster.peers[peer].restart());
    }

    pub async fn wait_until_ready(&self, peer: usize) {
        self.spaces[peer].host.run(wait_for_answer(HTTP, "/ready")).await;
    }

    /// The process of the member.
    pub fn member(&mut self) -> &mut Running {
        &mut self.cluster.peers[MEMBER].process
    }
}
