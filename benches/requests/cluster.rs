//! Three seeds and some durable peers with a key, as processes of any build.

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tokio::net::TcpStream;

use crate::client::Client;

const SEEDS: usize = 3;
/// Time in which all peers have to be ready. It allows for callgrind.
const START_TIME: Duration = Duration::from_secs(120);
/// Time in which new links find the shortest paths. Until then some data is sent twice.
const SETTLING: Duration = Duration::from_millis(500);

/// How the processes are started.
#[derive(Clone, Copy)]
pub struct Launch<'a> {
    /// The folder with `seed` and `peer`.
    pub programs: &'a Path,
    /// A folder on a disk for their files. `/tmp` may be in memory.
    pub scratch: &'a Path,
    /// A command that runs each process, or nothing.
    pub wrapper: &'a [&'a str],
    pub log_level: &'a str,
}

pub struct Cluster {
    /// The peers, which serve HTTP at their addresses.
    pub peers: Vec<SocketAddr>,
    running: Vec<Child>,
    pub dir: tempfile::TempDir,
}

/// Addresses on loopback that were free a moment ago.
pub fn free_addresses(count: usize) -> Vec<SocketAddr> {
    let held: Vec<_> = (0..count).map(|_| TcpListener::bind("127.0.0.1:0").unwrap()).collect();
    held.iter().map(|listener| listener.local_addr().unwrap()).collect()
}

impl Cluster {
    pub async fn start(launch: Launch<'_>, peers: usize) -> Self {
        let dir = tempfile::tempdir_in(launch.scratch).unwrap();
        let key = Command::new(launch.programs.join("peer")).arg("--generate-key").output();
        fs::write(dir.path().join("key"), key.unwrap().stdout).unwrap();
        fs::set_permissions(dir.path().join("key"), fs::Permissions::from_mode(0o600)).unwrap();
        let mut seeds = free_addresses(SEEDS + peers);
        let peers = seeds.split_off(SEEDS);
        let config: String = seeds.iter().map(|seed| format!("{seed}\n")).collect();
        fs::write(dir.path().join("config.txt"), config).unwrap();
        let mut cluster = Self { peers: peers.clone(), running: Vec::new(), dir };
        for seed in seeds {
            cluster.run(launch, "seed", seed, &[]);
        }
        for peer in peers {
            cluster.run(
                launch,
                "peer",
                peer,
                &["--http", &peer.to_string(), "--gossip-count", "0"],
            );
            wait_until_ready(peer).await;
        }
        tokio::time::sleep(SETTLING).await;
        cluster
    }

    fn run(&mut self, launch: Launch<'_>, program: &str, addr: SocketAddr, options: &[&str]) {
        let mut command = Command::new("env");
        command.args(launch.wrapper).arg(launch.programs.join(program));
        command.args([&addr.ip().to_string(), &addr.port().to_string(), "config.txt"]);
        command.args(["--key-file", "key", "--log-level", launch.log_level]).args(options);
        command.current_dir(&self.dir).stdin(Stdio::null()).stdout(Stdio::null());
        self.running.push(command.spawn().unwrap());
    }

    /// The processes, seeds first.
    pub fn pids(&self) -> Vec<u32> {
        self.running.iter().map(Child::id).collect()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for child in &mut self.running {
            let _ = child.kill();
        }
        for child in &mut self.running {
            let _ = child.wait();
        }
    }
}

async fn wait_until_ready(peer: SocketAddr) {
    let deadline = Instant::now() + START_TIME;
    while TcpStream::connect(peer).await.is_err()
        || Client::connect(peer).await.ask("GET", "/ready", "").await.0 != 200
    {
        assert!(Instant::now() < deadline, "the peer at {peer} does not become ready");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
