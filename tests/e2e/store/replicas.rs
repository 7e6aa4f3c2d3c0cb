//! Runs replicas without seeds in a directory of their own, with links and HTTP at one port.

use std::fs::{self, File, OpenOptions};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};

use crate::support::http::{self, Response};
use crate::support::namespaces::Namespaces;
use crate::support::ports::Reserved;
use crate::support::process::{PEER, clean_command, kill_and_reap, send_signal, wait_for_exit};
use crate::support::wait::{TIMEOUT, until};

/// The port of replicas that have a host each.
const PORT: u16 = 8_085;

pub struct Replicas {
    pub addrs: Vec<SocketAddr>,
    pub namespaces: Option<Namespaces>,
    dir: tempfile::TempDir,
    running: Vec<Option<Child>>,
    _reserved: Vec<Reserved>,
}

impl Replicas {
    /// Replicas on loopback, not started yet.
    pub fn on_loopback(count: usize) -> Self {
        let reserved: Vec<Reserved> = (0..count).map(|_| Reserved::new()).collect();
        let addrs = reserved.iter().map(|reserved| reserved.addr).collect();
        Self::of(addrs, None, reserved)
    }

    /// Replicas with a host each if possible, not started yet.
    pub fn apart(count: u8) -> Self {
        let Some(namespaces) = Namespaces::make(count) else {
            return Self::on_loopback(count.into());
        };
        let hosts = (0..usize::from(count)).map(Namespaces::host);
        let addrs = hosts.map(|ip| SocketAddr::new(ip, PORT)).collect();
        Self::of(addrs, Some(namespaces), Vec::new())
    }

    fn of(addrs: Vec<SocketAddr>, namespaces: Option<Namespaces>, reserved: Vec<Reserved>) -> Self {
        let running = addrs.iter().map(|_| None).collect();
        let dir = tempfile::tempdir().unwrap();
        Self { addrs, namespaces, dir, running, _reserved: reserved }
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
        let mut command = match &self.namespaces {
            Some(namespaces) => namespaces.command(place, PEER),
            None => clean_command(PEER),
        };
        command
            .args([&addr.ip().to_string(), &addr.port().to_string()])
            .args(["--peers", &peers.join(","), "--http", &addr.to_string(), "--insecure"])
            .args(["--gossip-count", "0"])
            .args(options);
        self.spawn(place, command);
    }

    /// Starts all replicas. Each has all addresses as contacts.
    pub fn start_all(&mut self, options: &[&str]) {
        let named = self.addrs.clone();
        (0..named.len()).for_each(|place| self.start(place, &named, options));
    }

    /// Starts a replica that gets its address and its contacts only from its environment.
    pub fn start_by_environment(&mut self, place: usize, view: &str) {
        let mut command = clean_command(PEER);
        command.env("SOCKET_ADDRESS", self.addrs[place].to_string()).env("VIEW", view);
        self.spawn(place, command);
    }

    fn spawn(&mut self, place: usize, mut command: Command) {
        let errors = OpenOptions::new().create(true).append(true).open(self.path("stderr"));
        command
            .current_dir(self.dir.path())
            .stdin(Stdio::null())
            .stdout(File::create(self.path(&format!("stdout-{place}"))).unwrap())
            .stderr(errors.unwrap());
        self.running[place] = Some(command.spawn().unwrap());
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.path("outputfile.txt")).unwrap_or_default()
    }

    pub fn kill(&mut self, place: usize) {
        if let Some(mut child) = self.running[place].take() {
            kill_and_reap(&mut child);
        }
    }

    /// Waits until a replica ends by itself. Returns its exit code, and takes what is on stderr.
    pub fn end(&mut self, place: usize) -> (Option<i32>, String) {
        let child = self.running[place].as_mut().unwrap();
        let code = wait_for_exit(child, "a replica that ends by itself");
        self.running[place] = None;
        let errors = fs::read_to_string(self.path("stderr")).unwrap();
        fs::write(self.path("stderr"), "").unwrap();
        (code, errors)
    }

    pub fn signal(&self, place: usize, name: &str) {
        send_signal(self.running[place].as_ref().unwrap(), name);
    }

    /// Ends a replica with a signal that it handles. Returns its exit code.
    pub fn stop(&mut self, place: usize, signal: &str) -> Option<i32> {
        self.signal(place, signal);
        wait_for_exit(&mut self.running[place].take().unwrap(), signal)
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

impl Drop for Replicas {
    fn drop(&mut self) {
        (0..self.running.len()).for_each(|place| self.kill(place));
        if std::thread::panicking() {
            // The name is unique, since several tests or runs may fail at the same time.
            let name = format!("store-{}-{}.log", std::process::id(), self.addrs[0].port());
            let kept = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(name);
            if fs::copy(self.path("outputfile.txt"), &kept).is_ok() {
                eprintln!("the log is kept in {}", kept.display());
            }
            // The errors of a replica that should run and does not.
            let errors = fs::read_to_string(self.path("stderr")).unwrap_or_default();
            eprintln!("on stderr: {errors}");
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
