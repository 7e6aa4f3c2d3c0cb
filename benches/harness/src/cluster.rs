//! Seeds and peers of any build, as processes in one folder.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::client::{START_TIME, wait_for_answer};
use crate::process::{Process, free_addresses};

/// The usual number of seeds.
pub const SEEDS: usize = 3;
/// Time in which new links find the shortest paths. Until then some data is sent twice.
const SETTLING: Duration = Duration::from_millis(500);

/// How the processes are started.
#[derive(Clone)]
pub struct Launch {
    /// The folder with `seed` and `peer`.
    pub programs: PathBuf,
    /// A folder on a disk for their files. `/tmp` may be in memory.
    pub scratch: PathBuf,
    /// A command that runs each process, or nothing.
    pub wrapper: &'static [&'static str],
    /// The options of all seeds and peers.
    pub options: &'static [&'static str],
    /// The text of the network's key file.
    pub key: Option<String>,
}

/// The [`Launch`] of the programs that cargo has built for the calling benchmark.
#[macro_export]
macro_rules! this_build {
    () => {
        $crate::Launch::new(
            std::path::Path::new(env!("CARGO_BIN_EXE_peer")).parent().unwrap(),
            env!("CARGO_TARGET_TMPDIR"),
        )
    };
}

impl Launch {
    pub fn new(programs: impl AsRef<Path>, scratch: impl Into<PathBuf>) -> Self {
        let programs = programs.as_ref().canonicalize().expect("a folder with seed and peer");
        Self { programs, scratch: scratch.into(), wrapper: &[], options: &[], key: None }
    }

    pub fn with_key(self) -> Self {
        let output = Command::new(self.programs.join("peer")).arg("--generate-key").output();
        Self { key: Some(String::from_utf8(output.unwrap().stdout).unwrap()), ..self }
    }
}

/// A seed or a peer.
pub struct Node {
    pub addr: SocketAddr,
    pub process: Process,
}

pub struct Cluster {
    pub seeds: Vec<Node>,
    pub peers: Vec<Node>,
    launch: Launch,
    /// The seeds in CONFIG. Without any, each peer needs `--peers`.
    listed: Vec<SocketAddr>,
    dir: tempfile::TempDir,
}

impl Cluster {
    /// Makes the folder with CONFIG and the key, and starts nothing.
    pub fn prepare(launch: &Launch, seeds: &[SocketAddr]) -> Self {
        let dir = tempfile::tempdir_in(&launch.scratch).unwrap();
        let config: String = seeds.iter().map(|seed| format!("{seed}\n")).collect();
        fs::write(dir.path().join("config.txt"), config).unwrap();
        if let Some(key) = &launch.key {
            fs::write(dir.path().join("key"), key).unwrap();
            fs::set_permissions(dir.path().join("key"), fs::Permissions::from_mode(0o600)).unwrap();
        }
        let (launch, listed) = (launch.clone(), seeds.to_vec());
        Self { seeds: Vec::new(), peers: Vec::new(), launch, listed, dir }
    }

    /// Three seeds that are connected with each other.
    pub fn of_seeds(launch: &Launch) -> Self {
        let mut cluster = Self::prepare(launch, &free_addresses(SEEDS));
        cluster.start_seeds();
        cluster.wait_until_seeds_connect();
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
        self.seeds = self.listed.iter().map(|addr| self.run("seed", *addr, &[])).collect();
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
        let wrapper = self.launch.wrapper.iter().map(PathBuf::from);
        let mut words = wrapper.chain([self.launch.programs.join(program)]);
        let mut command = Command::new(words.next().unwrap());
        command.args(words).args([addr.ip().to_string(), addr.port().to_string()]);
        if !self.listed.is_empty() {
            command.arg("config.txt");
        }
        if self.launch.key.is_some() {
            command.args(["--key-file", "key"]);
        }
        command.args(self.launch.options).args(options);
        command.current_dir(&self.dir).stdin(Stdio::null()).stdout(Stdio::null());
        Node { addr, process: Process::start(command) }
    }

    pub fn seed_addresses(&self) -> &[SocketAddr] {
        &self.listed
    }

    /// The address of a seed. Rising numbers give each seed in turn.
    pub fn seed_address(&self, number: usize) -> SocketAddr {
        self.listed[number % self.listed.len()]
    }

    pub fn peer_addresses(&self) -> Vec<SocketAddr> {
        self.peers.iter().map(|peer| peer.addr).collect()
    }

    /// The processes, seeds first.
    pub fn processes(&mut self) -> impl Iterator<Item = &mut Process> {
        self.seeds.iter_mut().chain(&mut self.peers).map(|node| &mut node.process)
    }

    /// The ids of the processes, seeds first.
    pub fn pids(&self) -> Vec<u32> {
        self.seeds.iter().chain(&self.peers).map(|node| node.process.pid()).collect()
    }

    /// Ends all processes as a power cut does: none notices the end of another.
    pub fn kill_all(&mut self) {
        self.processes().for_each(Process::hang);
        self.processes().for_each(Process::kill);
    }

    /// The folder in which all processes run.
    pub fn folder(&self) -> &Path {
        self.dir.path()
    }

    /// The data directory of the `seed` or the `peer` at an address.
    pub fn data(&self, program: &str, addr: SocketAddr) -> PathBuf {
        self.folder().join(format!("data/{program}-{}-{}", addr.ip(), addr.port()))
    }

    /// The shared log so far.
    pub fn log(&self) -> String {
        fs::read_to_string(self.folder().join("outputfile.txt")).unwrap_or_default()
    }

    /// Returns the log once it meets a condition.
    pub fn wait_for_log(&self, is_done: impl Fn(&str) -> bool) -> String {
        let began = Instant::now();
        loop {
            let log = self.log();
            if is_done(&log) {
                return log;
            }
            assert!(began.elapsed() < START_TIME, "the log lacks the awaited lines:\n{log}");
            // A file offers no event to wait for, so it is read repeatedly.
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.kill_all();
    }
}
