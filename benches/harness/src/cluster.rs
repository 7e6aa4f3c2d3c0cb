//! The seeds and peers of a benchmark.

use std::net::SocketAddr;
use std::ops::Deref;
use std::process::Command;
use std::time::Duration;

use crate::client::{START_TIME, wait_for_answer};
use crate::launcher::{Launch, Launcher};
use crate::ports::free_addresses;
use crate::running::Running;
use crate::spaces::Space;
use crate::wait::poll_beyond;

/// The usual number of seeds.
pub const SEEDS: usize = 3;
/// Time in which new links find the shortest paths. Until then some data is sent twice.
const SETTLING: Duration = Duration::from_millis(500);

/// A seed or a peer, which can be restarted.
pub struct Node {
    pub addr: SocketAddr,
    pub process: Running,
    command: Command,
}

impl Node {
    pub fn start(addr: SocketAddr, mut command: Command) -> Self {
        Self { addr, process: Running::start(&mut command), command }
    }

    /// Runs the same command again. A process that still runs is killed first.
    pub fn restart(&mut self) {
        self.process.kill();
        self.process = Running::start(&mut self.command);
    }
}

/// A [`Launcher`] with the processes that it has started.
pub struct Cluster {
    pub seeds: Vec<Node>,
    pub peers: Vec<Node>,
    launcher: Launcher,
}

impl Cluster {
    /// A cluster in which nothing runs yet.
    pub fn prepare(launch: &Launch, seeds: &[SocketAddr]) -> Self {
        let launcher = Launcher::new(launch.clone(), seeds);
        Self { seeds: Vec::new(), peers: Vec::new(), launcher }
    }

    /// Three seeds that are connected with each other.
    pub fn of_seeds(launch: &Launch) -> Self {
        let mut cluster = Self::prepare(launch, &free_addresses(SEEDS));
        cluster.start_seeds();
        cluster.wait_until_seeds_connect();
        cluster
    }

    /// Three seeds in a namespace, which may not be connected yet.
    pub fn of_seeds_in(launch: &Launch, space: &Space) -> Self {
        let seeds = [5000, 5001, 5002].map(|port| SocketAddr::new(space.ip, port));
        let mut cluster = Self::prepare(launch, &seeds);
        space.enter(|| cluster.start_seeds());
        cluster
    }

    /// Three seeds, and peers that are ready for requests.
    pub async fn start(launch: &Launch, peers: usize) -> Self {
        let addresses = free_addresses(SEEDS + peers);
        let mut cluster = Self::prepare(launch, &addresses[..SEEDS]);
        cluster.start_seeds();
        for &addr in &addresses[SEEDS..] {
            cluster.add_http_peer(addr, &[]);
            wait_for_answer(addr, "/ready").await;
        }
        tokio::time::sleep(SETTLING).await;
        cluster
    }

    pub fn start_seeds(&mut self) {
        self.seeds =
            self.seed_addresses().iter().map(|addr| self.run("seed", *addr, &[])).collect();
    }

    pub fn wait_until_seeds_connect(&self) {
        let connections = self.seeds.len() * (self.seeds.len() - 1);
        self.wait_for_log(|log| log.matches(" seed connected ").count() >= connections);
    }

    pub fn add_peer(&mut self, addr: SocketAddr, options: &[&str]) {
        self.peers.push(self.run("peer", addr, options));
    }

    /// Starts a peer that serves HTTP at its own address, and publishes nothing by itself.
    pub fn add_http_peer(&mut self, addr: SocketAddr, options: &[&str]) {
        let http = addr.to_string();
        self.add_peer(addr, &[&["--http", &http, "--gossip-count", "0"], options].concat());
    }

    fn run(&self, program: &str, addr: SocketAddr, options: &[&str]) -> Node {
        let mut command = self.node_command(&[], program, addr);
        command.args(options);
        Node::start(addr, command)
    }

    pub fn peer_addresses(&self) -> Vec<SocketAddr> {
        self.peers.iter().map(|peer| peer.addr).collect()
    }

    /// The seeds, and then the peers.
    pub fn nodes(&mut self) -> impl Iterator<Item = &mut Node> {
        self.seeds.iter_mut().chain(&mut self.peers)
    }

    /// The ids of the processes, seeds first.
    pub fn pids(&self) -> Vec<u32> {
        self.seeds.iter().chain(&self.peers).map(|node| node.process.pid()).collect()
    }

    /// Ends all processes as a power cut does: none notices the end of another.
    pub fn kill_all(&mut self) {
        self.nodes().for_each(|node| node.process.hang());
        self.nodes().for_each(|node| node.process.kill());
    }

    /// Returns the log once it meets a condition.
    pub fn wait_for_log(&self, is_done: impl Fn(&str) -> bool) -> String {
        let log = poll_beyond(START_TIME, || {
            let log = self.log();
            is_done(&log).then_some(log)
        });
        log.unwrap_or_else(|| panic!("the log lacks the awaited lines:\n{}", self.log()))
    }
}

impl Deref for Cluster {
    type Target = Launcher;

    fn deref(&self) -> &Launcher {
        &self.launcher
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.kill_all();
    }
}
