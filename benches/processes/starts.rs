//! Measures the processor time of each peer when all start at once. It compares a small fleet with a large one.
//!
//! The programs of each FOLDER take turns; by default those of this tree run alone. All links have a key. A first start
//! has `--ephemeral`. A restart follows `kill -9` of all processes, whose disks have the writes of ten peers.

use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use super::usage::processor_time;

const SIZES: [u16; 2] = [100, 800];
const SEEDS: u16 = 3;
const WRITERS: u16 = 10;
const GIVE_UP: Duration = Duration::from_secs(150);

/// Seeds and peers, each at an address of its own on loopback. The seeds come first.
struct Fleet<'a> {
    programs: &'a Path,
    dir: tempfile::TempDir,
    port: u16,
    peers: u16,
    processes: Vec<Child>,
}

impl<'a> Fleet<'a> {
    fn new(programs: &'a Path, peers: u16) -> Self {
        // A port below those of outgoing connections is still free after a restart.
        let port =
            (20_000..30_000).find(|port| TcpListener::bind(("127.1.0.1", *port)).is_ok()).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let fleet = Self { programs, dir, port, peers, processes: Vec::new() };
        let seeds: Vec<String> = (0..SEEDS).map(|seed| fleet.address(seed).to_string()).collect();
        fs::write(fleet.dir.path().join("config.txt"), seeds.join("\n")).unwrap();
        let key = Command::new(programs.join("peer")).arg("--generate-key").output().unwrap();
        let file = fleet.dir.path().join("key");
        fs::write(&file, key.stdout).unwrap();
        fs::set_permissions(file, fs::Permissions::from_mode(0o600)).unwrap();
        fleet
    }

    fn address(&self, node: u16) -> SocketAddr {
        (Ipv4Addr::from_bits(0x7f01_0001 + u32::from(node)), self.port).into()
    }

    fn spawn(&mut self, node: u16, options: &[&str]) {
        let (address, is_seed) = (self.address(node), node < SEEDS);
        let mut command = Command::new(self.programs.join(if is_seed { "seed" } else { "peer" }));
        command.args([address.ip().to_string(), address.port().to_string()]);
        command
            .args(["config.txt", "--key-file", "key", "--http", &address.to_string()])
            .args(options);
        if !is_seed {
            command.args(["--gossip-count", "0"]);
        }
        command.current_dir(self.dir.path()).stdin(Stdio::null()).stdout(Stdio::null());
        self.processes.push(command.spawn().unwrap());
    }

    /// Returns whether the request has succeeded.
    fn request(&self, node: u16, line: &str, body: &str) -> bool {
        let Ok(mut stream) = TcpStream::connect(self.address(node)) else { return false };
        let head = format!(
            "Host: localhost\r\nContent-Type: application/json\r\nContent-Length: {}",
            body.len()
        );
        let (request, mut status) = (format!("{line} HTTP/1.1\r\n{head}\r\n\r\n{body}"), [0; 10]);
        stream.write_all(request.as_bytes()).and_then(|()| stream.read_exact(&mut status)).is_ok()
            && status == *b"HTTP/1.1 2"
    }

    /// Starts all processes. Returns the time until each peer has been ready. One peer is asked at a time, so that
    /// the questions cost little.
    fn start(&mut self, options: &[&str]) -> Option<Duration> {
        let (began, nodes) = (Instant::now(), 0..SEEDS + self.peers);
        fs::write(self.dir.path().join("outputfile.txt"), "").unwrap();
        nodes.clone().for_each(|node| self.spawn(node, options));
        for node in nodes {
            while !self.request(node, "GET /ready", "") {
                assert_eq!(self.processes[usize::from(node)].try_wait().unwrap(), None);
                GIVE_UP.checked_sub(began.elapsed())?;
                sleep(Duration::from_millis(50));
            }
        }
        Some(began.elapsed())
    }

    fn restart_with_data(&mut self) -> Option<Duration> {
        self.start(&[])?;
        for node in SEEDS..SEEDS + WRITERS {
            assert!(self.request(node, &format!("PUT /kvs/key-{node}"), r#"{"value": 1}"#));
        }
        sleep(Duration::from_secs(5));
        self.kill();
        self.start(&[])
    }

    fn kill(&mut self) {
        self.processes.iter_mut().for_each(|process| drop(process.kill()));
        self.processes.drain(..).for_each(|mut process| drop(process.wait()));
    }
}

impl Drop for Fleet<'_> {
    fn drop(&mut self) {
        self.kill();
    }
}

pub fn measure(folders: &[String]) {
    let own = Path::new(env!("CARGO_BIN_EXE_peer")).parent().unwrap().to_owned();
    let mut folders: Vec<PathBuf> =
        folders.iter().map(|it| fs::canonicalize(it).unwrap()).collect();
    folders.extend(folders.is_empty().then_some(own));
    println!(
        "{:<10}{:>6}{:>14}{:>14}{:>8}{:>10}  programs",
        "start", "peers", "ready after", "ms for each", "ratio", "warnings"
    );
    for (kind, has_data) in [("first", false), ("with data", true)] {
        for programs in &folders {
            let mut smallest = None;
            for peers in SIZES {
                let mut fleet = Fleet::new(programs, peers);
                let took = if has_data {
                    fleet.restart_with_data()
                } else {
                    fleet.start(&["--ephemeral"])
                };
                let used: f64 = fleet.processes.iter().map(|it| processor_time(it.id())).sum();
                fleet.kill();
                let each = used * 1e3 / f64::from(peers);
                let ratio = each / *smallest.get_or_insert(each);
                let log = fs::read_to_string(fleet.dir.path().join("outputfile.txt")).unwrap();
                let warnings = log.matches(" WARN ").count();
                let took = took.map_or("never".to_owned(), |took| format!("{took:.1?}"));
                println!(
                    "{kind:<10}{peers:>6}{took:>14}{each:>14.1}{ratio:>8.2}{warnings:>10}  {}",
                    programs.display()
                );
            }
        }
    }
}
