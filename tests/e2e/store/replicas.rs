//! Replicas without seeds, with links and HTTP at one port.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use serde_json::{Value, json};

use crate::harness::Network;
use crate::support::http::{self, Response};
use crate::support::namespaces::Namespaces;
use crate::support::process::PEER;
use crate::support::wait::{TIMEOUT, until};

/// The port of replicas that have a host each.
const PORT: u16 = 8_085;

/// A network whose processes are known by their places in `addrs`.
pub struct Replicas {
    pub addrs: Vec<SocketAddr>,
    pub network: Network,
}

impl Replicas {
    /// Replicas on loopback, not started yet.
    pub fn on_loopback(count: usize) -> Self {
        let mut network = Network::of_seeds_on(Ipv4Addr::LOCALHOST, 0);
        let addrs = (0..count).map(|_| network.sandbox.reserve(network.host)).collect();
        Self { addrs, network }
    }

    /// Replicas with a host each if possible, not started yet.
    pub fn apart(count: u8) -> Self {
        let Some(hosts) = Namespaces::make(count) else { return Self::on_loopback(count.into()) };
        let addrs = (0..count.into()).map(|place| SocketAddr::new(Namespaces::host(place), PORT));
        Self { addrs: addrs.collect(), network: Network::on(hosts, &[]) }
    }

    /// Starts a replica with these contacts and options.
    pub fn start(&mut self, place: usize, named: &[SocketAddr], options: &[&str]) {
        self.start_at(place, self.addrs[place], named, options);
    }

    /// As [`start`](Self::start), but the replica listens on all addresses of its host.
    pub fn start_on_any_ip(&mut self, place: usize, named: &[SocketAddr], options: &[&str]) {
        let (ip, port) = (self.addrs[place].ip().to_string(), self.addrs[place].port());
        let options = [options, &["--advertise", &ip]].concat();
        self.start_at(place, ([0, 0, 0, 0], port).into(), named, &options);
    }

    fn start_at(&mut self, place: usize, addr: SocketAddr, named: &[SocketAddr], options: &[&str]) {
        let peers: Vec<String> = named.iter().map(ToString::to_string).collect();
        let mut command = self.network.sandbox.node_on(Some(place), PEER, addr, &[]);
        command
            .args(["--peers", &peers.join(","), "--http", &addr.to_string(), "--insecure"])
            .args(["--gossip-count", "0"])
            .args(options);
        self.network.launch(command, self.addrs[place]);
    }

    /// Starts all replicas. Each has all addresses as contacts.
    pub fn start_all(&mut self, options: &[&str]) {
        let named = self.addrs.clone();
        (0..named.len()).for_each(|place| self.start(place, &named, options));
    }

    /// Starts a replica that gets its address and its contacts only from its environment.
    pub fn start_by_environment(&mut self, place: usize, view: &str) {
        let mut command = self.network.sandbox.command(PEER, &[]);
        command.env("SOCKET_ADDRESS", self.addrs[place].to_string()).env("VIEW", view);
        self.network.launch(command, self.addrs[place]);
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.network.path(name)
    }

    pub fn log(&self) -> String {
        self.network.sandbox.log()
    }

    pub fn kill(&mut self, place: usize) {
        self.network.kill(self.addrs[place]);
    }

    #[cfg(unix)]
    pub fn signal(&self, place: usize, name: &str) {
        self.network.signal(self.addrs[place], name);
    }

    /// Ends a replica with a signal that it handles. Returns its exit code.
    #[cfg(unix)]
    pub fn stop(&mut self, place: usize, signal: &str) -> Option<i32> {
        self.network.stop(self.addrs[place], signal).0
    }

    /// Waits until the running replicas are ready and each sees exactly these.
    pub fn wait_for_view(&self, places: &[usize]) {
        let mut view: Vec<String> = places.iter().map(|p| self.addrs[*p].to_string()).collect();
        view.sort();
        for place in places {
            let addr = self.addrs[*place];
            until(&format!("{addr} sees {view:?} and is ready"), || {
                let seen = get(addr, "/view").map(|(_, body)| body["view"].clone());
                let mut seen: Vec<String> = serde_json::from_value(seen?).ok()?;
                seen.sort();
                let is_ready = get(addr, "/ready")?.0 == 200;
                (seen == view && is_ready).then_some(())
            });
        }
    }
}

/// Sends a request over a new connection. Returns status and body, or `None` if there is no answer.
pub fn ask_within(
    addr: SocketAddr,
    method: &str,
    path: &str,
    body: &Value,
    timeout: Duration,
) -> Option<(u16, Value)> {
    let text = if body.is_null() { String::new() } else { body.to_string() };
    let request = format!("{method} {path}");
    let sent = http::send(addr, &request, &["Host: localhost"], text.as_bytes(), timeout);
    let Response { status, body, .. } = sent.ok().filter(|response| response.is_complete)?;
    Some((status, serde_json::from_str(&body).unwrap_or_else(|_| json!(body))))
}

pub fn ask(addr: SocketAddr, method: &str, path: &str, body: &Value) -> Option<(u16, Value)> {
    ask_within(addr, method, path, body, TIMEOUT)
}

pub fn get(addr: SocketAddr, path: &str) -> Option<(u16, Value)> {
    ask(addr, "GET", path, &Value::Null)
}

pub fn put(addr: SocketAddr, key: &str, value: Value) -> Value {
    let (status, body) =
        ask(addr, "PUT", &format!("/kvs/{key}"), &json!({ "value": value })).unwrap();
    assert!(status == 200 || status == 201, "{status} {body}");
    body["causal-metadata"].clone()
}
