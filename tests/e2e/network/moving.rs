//! A member moves to another machine: its disk is used again at a new address. Each machine is a
//! network namespace, so that no closed connection informs the others.

use std::fs::{self, File, Permissions};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::process::{Child, Stdio};

use serde_json::Value;

use super::harness::ask;
use super::keys::fresh_key;
use super::log::Log;
use crate::support::namespaces::Namespaces;
use crate::support::process::{PEER, SEED, kill_and_reap};
use crate::support::require::require;
use crate::support::wait::poll;

/// The port of the peers on each machine.
const PORT: u16 = 6_000;

/// Processes on several machines that share a directory.
pub struct Machines {
    pub namespaces: Namespaces,
    dir: tempfile::TempDir,
    log: Log,
    running: Vec<Child>,
}

impl Machines {
    /// Hosts without processes, with a key and these seeds in the file `c`.
    pub fn new(hosts: u8, seeds: &[SocketAddr]) -> Self {
        let (namespaces, dir) = (Namespaces::make(hosts).unwrap(), tempfile::tempdir().unwrap());
        let list: String = seeds.iter().map(|seed| format!("{seed}\n")).collect();
        fs::write(dir.path().join("c"), list).unwrap();
        fs::write(dir.path().join("key"), fresh_key()).unwrap();
        fs::set_permissions(dir.path().join("key"), Permissions::from_mode(0o600)).unwrap();
        let log = Log::of(dir.path().join("outputfile.txt"));
        Self { namespaces, dir, log, running: Vec::new() }
    }

    pub fn start(&mut self, place: usize, program: &str, args: &[&str]) -> usize {
        let errors = File::options().create(true).append(true).open(self.dir.path().join("stderr"));
        let child = self
            .namespaces
            .command(place, program)
            .args(args)
            .args(["--key-file", "key"])
            .current_dir(self.dir.path())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(errors.unwrap())
            .spawn();
        self.running.push(child.unwrap());
        self.running.len() - 1
    }

    pub fn wait_for(&mut self, what: &str, seen: impl Fn(&Log) -> bool) {
        let log = &mut self.log;
        let found = poll(|| {
            log.read_more();
            seen(log).then_some(())
        });
        let text = || fs::read_to_string(self.dir.path().join("outputfile.txt"));
        assert!(found.is_some(), "{what}; log:\n{}", text().unwrap());
    }

    /// Writes a key at a peer. Returns the metadata of the answer.
    fn put(&self, peer: SocketAddr, key: &str) -> Value {
        let (enter, request) = (self.namespaces.entry(), format!("PUT /kvs/{key}"));
        let asking = std::thread::spawn(move || {
            enter();
            ask(SocketAddr::new(peer.ip(), 8_000), &request, r#"{"value": 1}"#)
        });
        let (head, body) = asking.join().unwrap();
        assert!(head.starts_with("http/1.1 201"), "{head}");
        serde_json::from_str::<Value>(&body).unwrap()["causal-metadata"].clone()
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        self.running.iter_mut().for_each(kill_and_reap);
    }
}

#[test]
fn a_member_keeps_its_identity_at_a_new_address_and_is_not_suspected() {
    require!(Namespaces);
    let seeds: Vec<_> =
        (5_000..5_003).map(|port| SocketAddr::new(Namespaces::host(0), port)).collect();
    let mut machines = Machines::new(3, &seeds);
    let home = Namespaces::host(0).to_string();
    for seed in &seeds {
        machines.start(0, SEED, &[&home, &seed.port().to_string(), "c"]);
    }
    let options = ["--gossip-count", "0", "--suspect-timeout", "4s"];
    let others: Vec<_> = (1..3).map(|n| SocketAddr::new(Namespaces::host(0), PORT + n)).collect();
    for other in &others {
        machines.start(
            0,
            PEER,
            &[&[&*home, &other.port().to_string(), "c"], &options[..]].concat(),
        );
    }
    // The operator passes the new address; the disk does not contain it.
    let port = PORT.to_string();
    let moves_in = |machines: &mut Machines, place: usize| {
        let ip = Namespaces::host(place).to_string();
        let own =
            ["0.0.0.0", &port, "c", "--advertise", &ip, "--http", "0.0.0.0:8000", "--insecure"];
        let process = machines.start(place, PEER, &[&own, &options[..]].concat());
        let at = SocketAddr::new(Namespaces::host(place), PORT);
        machines.wait_for("it is registered and linked", |log| {
            let linked =
                |other: &SocketAddr| log.of_node(*other, "neighbour up").any(|l| l.peer() == at);
            log.is_registered(at) && others.iter().all(linked)
        });
        (process, at)
    };
    let (process, former) = moves_in(&mut machines, 1);
    let before = machines.put(former, "before");
    machines.namespaces.unplug(1);
    machines.running[process].kill().unwrap();
    machines.running[process].wait().unwrap();
    let (_, present) = moves_in(&mut machines, 2);
    machines.wait_for("its former address has left, and is nobody's neighbour", |log| {
        let down = |other: &SocketAddr| {
            log.of_node(*other, "neighbour down").any(|line| line.peer() == former)
        };
        log.about(former, "leave committed").count() == 3 && others.iter().all(down)
    });
    for event in ["suspected", "dead-node proposed", "dead-node committed"] {
        assert_eq!(machines.log.events(event).count(), 0, "{event}");
    }
    let after = machines.put(present, "after");
    let (name, count) = before.as_object().unwrap().iter().next().unwrap();
    assert!(name.starts_with(&former.to_string()), "{before}");
    assert_eq!(after[name], *count, "{before}, {after}");
    let life = after.as_object().unwrap().keys().find(|other| *other != name).unwrap();
    assert!(life.starts_with(&present.to_string()), "{after}");
}

#[test]
fn a_peer_that_finds_its_address_follows_a_new_one_with_its_store() {
    require!(Namespaces);
    let seed = SocketAddr::new(Namespaces::host(0), 5_000);
    let mut machines = Machines::new(2, &[seed]);
    machines.start(0, SEED, &[&seed.ip().to_string(), "5000", "c"]);
    let options = ["--advertise", "auto", "--http", "0.0.0.0:8000", "--insecure", "--ephemeral"];
    machines.start(1, PEER, &[&["0.0.0.0", &PORT.to_string(), "c"], &options[..]].concat());
    let [former, present] = [1, 8].map(|place| SocketAddr::new(Namespaces::host(place), PORT));
    machines.wait_for("it is registered", |log| log.of_node(former, "registered").count() > 0);
    let before = machines.put(former, "before");
    machines.namespaces.renumber(1, present.ip());
    machines.wait_for("it has moved", |log| log.about(former, "leave committed").count() == 1);
    let (name, count) = before.as_object().unwrap().iter().next().unwrap();
    assert_eq!(machines.put(present, "after")[name], *count);
}
