//! Three seeds with a key, and peers that are processes or run in the library.

use std::net::{SocketAddr, TcpStream};
use std::ops::Range;
use std::process::Command;
use std::thread;

use rumormill::{Peer, Setup};
use serde_json::{Value, json};
use tokio::runtime::{Builder, Runtime};

use crate::harness::{Network, ask, fresh_key, output, wait_until_ready};
use crate::http::openapi::judge;
use crate::support::namespaces::Namespaces;
use crate::support::process::PEER;
use crate::support::wait::{NEVER, TIMEOUT, until};

/// Rate of each host's link in Mbit/s. A write of 200 kB takes it 16 ms, which is longer than a handover.
const MBIT: u32 = 100;
/// The port of a peer that has a host of its own.
const PORT: u16 = 6_000;
/// The name of the key file.
pub const KEY: &str = "key";

pub struct Cluster {
    pub network: Network,
    /// `--delivery-wait` of the peers that start from here on. It does not run out unless a test sets it, so a busy
    /// machine causes no marks.
    pub delivery_wait: &'static str,
}

/// A peer of the library, with a thread of its own on its host.
pub struct Embedded {
    pub peer: Peer,
    _runtime: Runtime,
}

impl Cluster {
    pub fn on_loopback() -> Self {
        Self::with_seeds(Network::of_seeds(3))
    }

    /// Runs a test with this many hosts on limited links. The seeds and the test are on one more host, which no cut affects.
    pub fn on_hosts(count: usize, test: impl FnOnce(Self) + Send) {
        let Some(hosts) = Namespaces::make(count.try_into().unwrap()) else { return };
        (0..count).for_each(|host| hosts.limit(host, MBIT));
        thread::scope(|scope| {
            scope.spawn(|| test(Self::with_seeds(Network::at_hub_of(hosts))));
        });
    }

    /// Runs a test on loopback, and then with this many hosts.
    pub fn on_loopback_and_hosts(count: usize, test: impl Fn(Self) + Send) {
        println!("on loopback");
        test(Self::on_loopback());
        println!("on limited links");
        Self::on_hosts(count, test);
    }

    fn with_seeds(mut network: Network) -> Self {
        network.give_keys(KEY, &[&fresh_key()]);
        network.start_three_seeds();
        network.wait_for_three_voters();
        Self { network, delivery_wait: NEVER }
    }

    fn address_on(&mut self, host: usize) -> SocketAddr {
        match self.network.hosts() {
            Some(_) => SocketAddr::new(Namespaces::host(host), PORT),
            None => self.network.sandbox.reserve(self.network.host),
        }
    }

    /// Starts a process on each of these hosts, and waits until all are ready and linked. Each serves HTTP at its address.
    pub fn start_processes(&mut self, hosts: Range<usize>) -> Vec<SocketAddr> {
        let peers: Vec<SocketAddr> = hosts.map(|host| self.address_on(host)).collect();
        self.start_at(&peers);
        self.network.wait_for_overlay(&peers);
        peers
    }

    /// Starts a process at each of these addresses, with the data that it had there. Waits until all are ready.
    pub fn start_at(&mut self, peers: &[SocketAddr]) {
        for &peer in peers {
            let options = ["--http", &peer.to_string(), "--insecure", "--gossip-count", "0"];
            let mut command = self.network.sandbox.node(PEER, peer, &options);
            command.env("RUMORMILL_DELIVERY_WAIT", self.delivery_wait);
            self.network.start_by(command, peer);
            self.network.http_of(peer);
        }
        peers.iter().copied().for_each(wait_until_ready);
    }

    /// Starts one process on loopback with further options, and waits until it is ready. `wrapper` is a command that
    /// runs it, if there is one. It need not write the shared log.
    pub fn start_process_with(&mut self, wrapper: &[&str], options: &[&str]) -> SocketAddr {
        let peer = self.address_on(0);
        let mut command = self.network.sandbox.node_command(wrapper, PEER, peer);
        command.args(["--http", &peer.to_string(), "--gossip-count", "0"]).args(options);
        self.network.launch(command, peer);
        until("it listens", || TcpStream::connect(peer).ok());
        wait_until_ready(peer);
        peer
    }

    /// Starts a peer of the library on each of these hosts, and waits until each is ready.
    pub fn start_embedded(&mut self, hosts: Range<usize>) -> Vec<Embedded> {
        hosts.map(|host| self.embed(host)).collect()
    }

    fn embed(&mut self, host: usize) -> Embedded {
        let mut builder = Builder::new_multi_thread();
        if let Some(hosts) = self.network.hosts() {
            builder.on_thread_start(hosts.entry_to(host));
        }
        let runtime = builder.worker_threads(1).enable_all().build().unwrap();
        let setup = Setup::at(self.address_on(host))
            .seeds(self.network.seeds())
            .key_file(self.network.path(KEY));
        let wait = humantime::parse_duration(self.delivery_wait).unwrap();
        let start = runtime.spawn(setup.peer_with(move |config| config.delivery_wait(wait)));
        let peer = runtime.block_on(start).unwrap().unwrap();
        runtime.block_on(in_time("the peer is ready", peer.ready())).unwrap();
        Embedded { peer, _runtime: runtime }
    }

    /// Separates a host from these others, or connects it again.
    pub fn cut(&self, host: usize, others: Range<usize>, apart: bool) {
        others.for_each(|other| self.network.hosts().unwrap().cut(host, other, apart));
    }

    /// The command `peer --attach` with these words. A script that it runs finds the same command in `$ATTACH`.
    pub fn attach(&self, peer: SocketAddr, words: &[&str]) -> Command {
        let mut command = self.network.sandbox.command(PEER, &["--attach", &peer.to_string()]);
        command.args(words).env("ATTACH", format!("{PEER} --attach {peer}"));
        command
    }

    /// Runs a script under the lock `job`. Returns the exit code, stdout and stderr.
    pub fn lock(&self, peer: SocketAddr, options: &[&str], script: &str) -> (i32, String, String) {
        let words = [&["lock", "job", "--wait", NEVER], options, &["--", "sh", "-ec", script]];
        let output = output(&mut self.attach(peer, &words.concat()));
        let text = |bytes| String::from_utf8(bytes).unwrap();
        (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
    }
}

/// Runs a program that uses the library. The peers run on threads of their own.
pub fn run<T>(program: impl Future<Output = T>) -> T {
    Builder::new_current_thread().enable_all().build().unwrap().block_on(program)
}

/// Waits for an event, and fails the test after [`TIMEOUT`].
pub async fn in_time<T>(what: &str, event: impl Future<Output = T>) -> T {
    let result = tokio::time::timeout(TIMEOUT, event).await;
    result.unwrap_or_else(|_| panic!("{what}: not within {TIMEOUT:?}"))
}

/// Sends a request without causal metadata, and checks the answer against the API's description.
pub fn request(peer: SocketAddr, request: &str, body: &Value) -> (u16, Value) {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let (head, body) = ask(peer, request, &body);
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    judge(request.split_once(' ').unwrap(), status, &head, &body);
    (status, serde_json::from_str(&body).unwrap())
}

/// The value of a key, or null if it is absent.
pub fn get(peer: SocketAddr, key: &str) -> Value {
    let (status, mut body) = request(peer, &format!("GET /kvs/{key}"), &Value::Null);
    assert!(matches!(status, 200 | 404), "{status} {body}");
    body["value"].take()
}

pub fn put(peer: SocketAddr, key: &str, value: impl Into<Value>) {
    let body = json!({ "value": value.into() });
    let (status, body) = request(peer, &format!("PUT /kvs/{key}"), &body);
    assert!(matches!(status, 200 | 201), "{status} {body}");
}

/// Waits until each of these peers has this value.
pub fn wait_for_value(peers: &[SocketAddr], key: &str, value: impl Into<Value>) {
    let value = value.into();
    for &peer in peers {
        until(&format!("{key} is {value} at {peer}"), || (get(peer, key) == value).then_some(()));
    }
}

/// Waits for the name `job`, and returns the grant. `options` are further query parameters, each after a `&`.
pub fn claim(peer: SocketAddr, options: &str) -> Value {
    let ttl = if options.contains("ttl=") { "" } else { "&ttl=1m" };
    let claim = format!("PUT /claims/job?wait={NEVER}{ttl}{options}");
    let (status, grant) = request(peer, &claim, &Value::Null);
    assert_eq!(status, 200, "{grant}");
    grant
}

pub fn release(peer: SocketAddr, grant: &Value) {
    let release = format!("DELETE /claims/job?token={}", grant["token"]);
    let (status, body) = request(peer, &release, &Value::Null);
    assert_eq!(status, 200, "{body}");
}
