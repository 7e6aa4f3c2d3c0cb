//! Processes that are known by their addresses, and their shared log.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs::{self, File, OpenOptions};
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use super::log::{Line, Log, PAGE};
use super::{Running, Sandbox};
use crate::support::http;
use crate::support::namespaces::Namespaces;
use crate::support::ports::own_host;
use crate::support::process::{PEER, SEED};
use crate::support::wait::{TIMEOUT, poll};

/// Log lines that a failure shows.
const SHOWN_LINES: usize = 60;

/// The seeds and the peers that a test starts. None of them may write to stderr.
pub struct Network {
    running: BTreeMap<SocketAddr, Running>,
    pub sandbox: Sandbox,
    pub log: Log,
    /// The IP of the processes for which the test names no address.
    pub host: Ipv4Addr,
    started: usize,
    /// Environment variables for the processes that start from here on.
    pub env: Vec<(&'static str, String)>,
}

impl Network {
    /// A network in which nothing runs yet.
    pub fn of_seeds(count: usize) -> Self {
        Self::of_seeds_on(own_host(), count)
    }

    /// The same, with the seeds at this IP.
    pub fn of_seeds_on(host: Ipv4Addr, count: usize) -> Self {
        Self::within(Sandbox::of_seeds(host, count), host)
    }

    /// The same, on hosts of its own.
    pub fn on(hosts: Namespaces, seeds: &[SocketAddr]) -> Self {
        Self::within(Sandbox::on(hosts, seeds), Ipv4Addr::LOCALHOST)
    }

    /// Moves this thread to the clients of these hosts, and lists three seeds there. No cut affects those.
    pub fn at_hub_of(hosts: Namespaces) -> Self {
        hosts.entry()();
        let IpAddr::V4(hub) = Namespaces::clients() else { unreachable!() };
        let mut network = Self::of_seeds_on(hub, 3);
        network.sandbox.hosts = Some(hosts);
        network
    }

    fn within(sandbox: Sandbox, host: Ipv4Addr) -> Self {
        let log = Log::of(sandbox.path("outputfile.txt"));
        Self { running: BTreeMap::new(), sandbox, log, host, started: 0, env: Vec::new() }
    }

    /// Three running seeds that are connected and vote. A seed that is killed earlier has nothing
    /// on disk, and does not vote without both others.
    pub fn with_three_seeds() -> Self {
        Self::with_three_seeds_and(&[])
    }

    /// The same, with these environment variables for all processes.
    pub fn with_three_seeds_and(env: &[(&'static str, &str)]) -> Self {
        let mut network = Self::of_seeds(3);
        network.env.extend(env.iter().map(|(name, value)| (*name, (*value).to_owned())));
        network.start_three_seeds();
        network.wait_for_three_voters();
        network
    }

    /// Three connected seeds. They and all later processes have this key, in the file `key`.
    pub fn with_key(key: &str) -> Self {
        let mut network = Self::of_seeds(3);
        network.give_keys("key", &[key]);
        network.start_three_seeds();
        network
    }

    /// Starts the three seeds and waits until they are connected.
    pub fn start_three_seeds(&mut self) {
        for seed in self.seeds() {
            self.start_seed(seed);
        }
        self.wait_for("three connected seeds", |log| {
            (log.events("seed connected").count() == 6).then_some(())
        });
    }

    pub fn wait_for_three_voters(&mut self) {
        self.wait_for("three seeds that vote", |log| {
            (log.events("voting from now on").count() == 3).then_some(())
        });
    }

    /// Three seeds, and peers that are registered at every seed.
    pub fn with_peers(count: usize, options: &[&str]) -> (Self, Vec<SocketAddr>) {
        let mut network = Self::with_three_seeds();
        let peers = network.start_peers(count, options);
        network.wait_for_members(&peers);
        (network, peers)
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.sandbox.path(name)
    }

    pub fn seeds(&self) -> Vec<SocketAddr> {
        self.sandbox.seed_addresses().to_vec()
    }

    pub fn hosts(&self) -> Option<&Namespaces> {
        self.sandbox.hosts.as_ref()
    }

    /// Reserves the address of another seed, which CONFIG does not list yet.
    pub fn one_more_seed(&mut self) -> SocketAddr {
        self.sandbox.reserve_seed(self.host)
    }

    /// Writes a key file for all processes that start from here on.
    pub fn give_keys(&mut self, name: &str, keys: &[&str]) {
        self.sandbox.write_as(name, &keys.concat(), 0o600);
        self.env.retain(|(option, _)| *option != "RUMORMILL_KEY_FILE");
        self.env.push(("RUMORMILL_KEY_FILE", self.path(name).to_str().unwrap().to_owned()));
    }

    pub fn start_seed(&mut self, seed: SocketAddr) {
        self.start_by(self.sandbox.node(SEED, seed, &[]), seed);
    }

    /// Starts a peer on any free port, and returns its address.
    pub fn start_peer(&mut self, options: &[&str]) -> SocketAddr {
        self.start_peers(1, options)[0]
    }

    /// Starts peers at the same time.
    pub fn start_peers(&mut self, count: usize, options: &[&str]) -> Vec<SocketAddr> {
        let any = SocketAddr::from((self.host, 0));
        let spawn = |_| self.spawn(self.sandbox.node(PEER, any, options));
        let consoles: Vec<_> = (0..count).map(spawn).collect();
        consoles.into_iter().map(|console| self.wait_for_start(console, "listening").addr).collect()
    }

    pub fn start_peer_on(&mut self, addr: SocketAddr, options: &[&str]) {
        self.start_by(self.sandbox.node(PEER, addr, options), addr);
    }

    /// Starts a command, and waits until it listens as the process of this address.
    pub fn start_by(&mut self, command: Command, addr: SocketAddr) {
        let console = self.spawn(command);
        assert_eq!(self.wait_for_start(console, "listening").addr, addr);
    }

    /// Starts a command, and waits until it serves HTTP. Returns the address of the node, and that of its API.
    pub fn start_with_http(&mut self, command: Command) -> (SocketAddr, SocketAddr) {
        let console = self.spawn(command);
        let line = self.wait_for_start(console, "http listening");
        (line.addr, line.value("http").parse().unwrap())
    }

    /// Starts a command as the process of this address, and does not wait.
    pub fn launch(&mut self, command: Command, addr: SocketAddr) {
        let (process, _) = self.spawn(command);
        self.running.insert(addr, process);
    }

    /// Returns the process, and the file of its stdout.
    fn spawn(&mut self, mut command: Command) -> (Running, PathBuf) {
        self.started += 1;
        let console = self.path(&format!("console-{}", self.started));
        let stderr = OpenOptions::new().create(true).append(true).open(self.path("stderr"));
        command.stdout(File::create(&console).unwrap()).stderr(stderr.unwrap());
        command.envs(self.env.iter().map(|(name, value)| (name, value)));
        (Running::start(&mut command), console)
    }

    /// Waits until a process prints this event, and keeps the process under the address in that line.
    fn wait_for_start(&mut self, (process, console): (Running, PathBuf), event: &str) -> Line {
        let line = poll(|| {
            let text = fs::read_to_string(&console).unwrap();
            let (whole, _) = text.rsplit_once('\n')?;
            let mut lines = whole.lines().filter_map(|line| Line::parse(line).ok());
            lines.find(|line| line.event == event)
        });
        let line = line.unwrap_or_else(|| {
            panic!("a process does not listen; its stderr: {:?}", self.errors());
        });
        self.running.insert(line.addr, process);
        line
    }

    fn errors(&self) -> String {
        fs::read_to_string(self.path("stderr")).unwrap_or_default()
    }

    /// The programs print only failures and panics on stderr.
    pub fn assert_no_errors(&self) {
        assert_eq!(self.errors(), "", "nothing is to be on stderr");
    }

    pub fn pid(&self, addr: SocketAddr) -> u32 {
        self.running[&addr].pid()
    }

    /// Memory of a process in bytes, without the pages of its program. The system loads and drops those at any time.
    pub fn resident(&self, addr: SocketAddr) -> u64 {
        let statm = fs::read_to_string(format!("/proc/{}/statm", self.pid(addr))).unwrap();
        let pages = |column| statm.split(' ').nth(column).unwrap().parse::<u64>().unwrap();
        (pages(1) - pages(2)) * PAGE
    }

    /// The HTTP address of a process.
    pub fn http_of(&mut self, addr: SocketAddr) -> SocketAddr {
        self.wait_for("where HTTP is", |log| {
            let mut lines = log.events("http listening").filter(|line| line.addr == addr);
            lines.next()?.get("http")?.parse().ok()
        })
    }

    pub fn is_running(&mut self, addr: SocketAddr) -> bool {
        self.running.get_mut(&addr).is_some_and(Running::is_running)
    }

    #[cfg(unix)]
    pub fn signal(&self, addr: SocketAddr, name: &str) {
        self.running[&addr].signal(name);
    }

    /// Kills a process with `kill -9` and waits for its end. Returns a time just before.
    pub fn kill(&mut self, addr: SocketAddr) -> i64 {
        let time = chrono::Utc::now().timestamp_micros();
        self.running.remove(&addr).unwrap().kill();
        time
    }

    /// Ends a process with a signal that it handles. Returns its exit code and how long that took.
    #[cfg(unix)]
    pub fn stop(&mut self, addr: SocketAddr, signal: &str) -> (Option<i32>, Duration) {
        let (code, _, took) = self.running.remove(&addr).unwrap().stop(signal);
        (code, took)
    }

    /// Waits until a process ends by itself. Returns its exit code, and takes what is on stderr.
    pub fn end(&mut self, addr: SocketAddr) -> (Option<i32>, String) {
        let (code, ..) = self.running.remove(&addr).unwrap().end();
        let errors = self.errors();
        self.sandbox.write("stderr", "");
        (code, errors)
    }

    /// Waits until `seen` finds something in the log.
    pub fn wait_for<T>(&mut self, what: &str, mut seen: impl FnMut(&Log) -> Option<T>) -> T {
        let found = poll(|| {
            self.log.read_more();
            seen(&self.log)
        });
        found.unwrap_or_else(|| {
            let lines = self.log.lines();
            let mut end = String::new();
            for line in &lines[lines.len().saturating_sub(SHOWN_LINES)..] {
                let _ = writeln!(end, "{}", line.raw);
            }
            panic!("{what}: not within {TIMEOUT:?}; stderr {:?}; log:\n{end}", self.errors())
        })
    }

    /// Waits until these peers are registered, and every seed lists exactly them.
    pub fn wait_for_members(&mut self, peers: &[SocketAddr]) {
        let (seeds, size) = (self.seeds(), u64::try_from(peers.len()).unwrap());
        self.wait_for(&format!("{size} registered peers at every seed"), |log| {
            let registered = peers.iter().all(|peer| log.is_registered(*peer));
            (registered && seeds.iter().all(|seed| log.size_at(*seed) == size)).then_some(())
        });
    }

    /// Waits until each of these peers has enough links, both ends list each link, and the overlay
    /// is connected.
    pub fn wait_for_overlay(
        &mut self,
        peers: &[SocketAddr],
    ) -> BTreeMap<SocketAddr, BTreeSet<SocketAddr>> {
        let enough = 3.min(peers.len() - 1);
        self.wait_for("a connected overlay of links known at both ends", |log| {
            let overlay = log.overlay(peers);
            let sound = overlay.iter().all(|(peer, neighbours)| {
                let agreed = |other| overlay.get(other).is_some_and(|of| of.contains(peer));
                neighbours.len() >= enough && neighbours.iter().all(agreed)
            });
            (sound && is_connected(&overlay)).then_some(overlay)
        })
    }

    /// Waits until these peers have published `count` messages in all, and each peer has received
    /// each message once. Two peers of one IP may publish the same text in the same microsecond.
    /// That text then has to arrive twice.
    pub fn wait_for_messages(&mut self, peers: &[SocketAddr], count: usize) -> Vec<String> {
        self.wait_for(&format!("{count} messages at every peer"), |log| {
            let had = |peer: &SocketAddr| log.messages_at(*peer).values().sum::<usize>();
            peers.iter().all(|peer| had(peer) >= count).then_some(())
        });
        let sent = self.log.messages_sent();
        assert_eq!(sent.values().sum::<usize>(), count, "messages sent: {sent:#?}");
        for peer in peers {
            assert_eq!(self.log.messages_at(*peer), sent, "each message once, at {peer}");
        }
        sent.into_keys().map(str::to_owned).collect()
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.running.clear();
        if std::thread::panicking() {
            eprintln!("on stderr: {}", self.errors());
        } else {
            self.assert_no_errors();
        }
    }
}

fn is_connected(overlay: &BTreeMap<SocketAddr, BTreeSet<SocketAddr>>) -> bool {
    let mut reached = BTreeSet::new();
    let mut open: Vec<SocketAddr> = overlay.keys().next().copied().into_iter().collect();
    while let Some(peer) = open.pop() {
        if reached.insert(peer) {
            open.extend(overlay.get(&peer).into_iter().flatten());
        }
    }
    reached.len() == overlay.len()
}

/// Whether the other side has neither closed a connection nor sent anything.
pub fn is_open(stream: &TcpStream) -> bool {
    stream.set_nonblocking(true).unwrap();
    stream.peek(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}

/// Sends an HTTP request. Returns the head of the answer in lower case, and its body.
pub fn ask(to: SocketAddr, request: &str, body: &str) -> (String, String) {
    let headers = [&format!("Host: {to}"), "Content-Type: application/json"];
    let response = http::send(to, request, &headers, body.as_bytes(), TIMEOUT).unwrap();
    assert!(response.is_complete, "{request}: no whole answer from {to}");
    (response.head, response.body)
}

/// Sends an HTTP request, and returns the status and the JSON of the answer.
pub fn ask_json(to: SocketAddr, request: &str, body: &str) -> (u16, serde_json::Value) {
    let (head, body) = ask(to, request, body);
    (
        head.split(' ').nth(1).unwrap().parse().unwrap(),
        serde_json::from_str(&body).unwrap_or_default(),
    )
}

/// The value of a metric, by its name without the prefix and with its labels.
pub fn metric(http: SocketAddr, name: &str) -> usize {
    let (_, text) = ask(http, "GET /metrics", "");
    let value = text.lines().find_map(|line| line.strip_prefix(&format!("rumormill_{name} ")));
    value.unwrap_or_else(|| panic!("no metric {name}")).parse().unwrap()
}

/// Waits until a process is ready.
pub fn wait_until_ready(http: SocketAddr) {
    let is_ready = poll(|| (ask_json(http, "GET /ready", "").0 == 200).then_some(()));
    assert!(is_ready.is_some(), "{http}: {}", ask_json(http, "GET /ready", "").1);
}
