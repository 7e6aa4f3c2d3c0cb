//! Host names in CONFIG, in `--peers` and in `VIEW`. Each process has a mount namespace in which a
//! file of the test maps names to addresses. Making one takes root.

use std::fmt::Write as _;
use std::fs;
use std::net::{SocketAddr, TcpListener};

use serde_json::Value;

use super::follow::{self, http_of};
use crate::harness::{Running, Sandbox, free_address};
use crate::support::http;
use crate::support::process::{PEER, SEED};
use crate::support::require::require;
use crate::support::wait::{TIMEOUT, until};

/// Local addresses that no other test uses.
fn ip(last: u8) -> String {
    format!("127.0.77.{last}")
}

/// A directory, a port that is the same at all addresses, and the map of names.
struct Hosts {
    sandbox: Sandbox,
    port: u16,
}

impl Hosts {
    /// Lists seeds of these names in CONFIG.
    fn new(seeds: &[&str]) -> Self {
        let hosts = Self { sandbox: Sandbox::new(), port: free_address().port() };
        // Names that the file lacks are not looked up anywhere else.
        fs::write(hosts.sandbox.path("resolv"), "nameserver 127.0.0.1\noptions attempts:1\n")
            .unwrap();
        let list: String = seeds.iter().map(|name| format!("{name}:{}\n", hosts.port)).collect();
        fs::write(hosts.sandbox.path("c"), list).unwrap();
        let key = format!("umask 077; exec {PEER} --generate-key > key");
        assert!(hosts.sandbox.sh(&key).status().unwrap().success());
        hosts.lead(&[]);
        hosts
    }

    /// From now on these names have these addresses, and all other names have none.
    fn lead(&self, names: &[(&str, u8)]) {
        let mut text = String::new();
        for (name, last) in names {
            writeln!(text, "{} {name}", ip(*last)).unwrap();
        }
        // The file is changed in place, because the file itself is mounted.
        fs::write(self.sandbox.path("hosts"), text).unwrap();
    }

    /// Runs a command line that resolves names with the file.
    fn run(&self, line: &str) -> Running {
        let mount = "mount --bind hosts /etc/hosts && mount --bind resolv /etc/resolv.conf";
        let line = format!("exec unshare -m sh -c '{mount} && {line}'");
        self.sandbox.start(&line)
    }

    fn seed(&self, last: u8) -> Running {
        self.run(&format!("exec {SEED} {} {} c --key-file key", ip(last), self.port))
    }

    fn wait_for_line(&self, line: &str) {
        until(line, || self.sandbox.log().contains(line).then_some(()));
    }

    /// Starts a peer and waits until the seeds have registered it.
    fn register(&self, last: u8) -> Running {
        let peer = self.run(&format!("exec {PEER} {} {} c --key-file key", ip(last), self.port));
        self.wait_for_line(&format!("peer {}:{} registered ", ip(last), self.port));
        self.wait_for_line(&format!("registration committed peer={}:{} ", ip(last), self.port));
        peer
    }

    /// A peer without seeds that is configured by its environment.
    fn replica(&self, last: u8, view: &str) -> Running {
        let (ip, port) = (ip(last), self.port);
        self.run(&format!("SOCKET_ADDRESS={ip}:{port} VIEW={view} exec {PEER}"))
    }

    fn at(&self, last: u8) -> SocketAddr {
        format!("{}:{}", ip(last), self.port).parse().unwrap()
    }
}

/// The answer to a request, if there is one.
fn ask(to: SocketAddr, request: &str, body: &str) -> Option<Value> {
    let headers = [&format!("Host: {to}"), "Content-Type: application/json"];
    let response = http::send(to, request, &headers, body.as_bytes(), TIMEOUT);
    serde_json::from_str(&response.ok()?.body).ok()
}

#[test]
fn seeds_are_found_when_their_names_resolve_late_or_change() {
    let names = ["one.test", "two.test", "three.test"];
    require!(Mounts);
    let hosts = Hosts::new(&names);
    hosts.lead(&[("one.test", 1), ("two.test", 2)]);
    let port = hosts.port;
    let (one, two, _three) = (hosts.seed(1), hosts.seed(2), hosts.seed(3));
    for name in ["one.test", "two.test"] {
        hosts.wait_for_line(&format!("seed {name}:{port} listening quorum=2 of=3"));
    }
    // The third name has no address yet. That seed logs that it waits, and the others log it too.
    hosts.wait_for_line(&format!("waiting for a name that leads here names=three.test:{port}"));
    hosts.wait_for_line(&format!("seed not reached seed=three.test:{port} reason="));
    let _first = hosts.register(11);
    hosts.lead(&[("one.test", 1), ("two.test", 2), ("three.test", 3)]);
    hosts.wait_for_line(&format!("seed three.test:{port} listening"));
    hosts.wait_for_line(&format!("seed three.test:{port} voting from now on"));
    // The first seed moves to another machine with its disk. Then the second one is lost.
    drop(one);
    hosts.lead(&[("one.test", 9), ("two.test", 2), ("three.test", 3)]);
    let dir = |last| hosts.sandbox.path(&format!("data/seed-{}-{port}", ip(last)));
    fs::rename(dir(1), dir(9)).unwrap();
    let before = hosts.sandbox.log().len();
    let _one = hosts.seed(9);
    let again = format!("seed three.test:{port} seed connected seed=one.test:{port}");
    until(&again, || hosts.sandbox.log()[before..].contains(&again).then_some(()));
    drop(two);
    let _second = hosts.register(12);
    let known = fs::read_to_string(dir(3).join("known-seeds")).unwrap();
    assert!(known.contains(&format!("one.test:{port} ")), "{known}");
    let log = hosts.sandbox.log();
    assert!(!log.contains(" suspected "), "a name says nothing of any peer: {log}");
}

#[test]
fn a_starting_peer_leaves_a_frozen_seed_for_the_successor_under_its_name() {
    require!(Mounts);
    let hosts = Hosts::new(&["one.test"]);
    hosts.lead(&[("one.test", 1)]);
    let frozen = hosts.seed(1);
    hosts.wait_for_line(&format!("seed one.test:{} listening", hosts.port));
    frozen.signal("STOP");
    let _peer = hosts.run(&format!("exec {PEER} {} {} c --key-file key", ip(11), hosts.port));
    hosts.wait_for_line("not registered yet");
    hosts.lead(&[("one.test", 9)]);
    let _successor = hosts.seed(9);
    hosts.wait_for_line(&format!("peer {} registered ", hosts.at(11)));
}

#[test]
fn a_stale_or_missing_dns_answer_does_harm_only_while_it_lasts() {
    require!(Mounts);
    let hosts = Hosts::new(&["one.test", "two.test", "three.test"]);
    hosts.lead(&[("one.test", 1), ("two.test", 2), ("three.test", 3)]);
    let (port, swapped, _three) = (hosts.port, [hosts.seed(1), hosts.seed(2)], hosts.seed(3));
    let _first = hosts.register(11);
    for name in ["one", "two"] {
        hosts.wait_for_line(&format!("seed {name}.test:{port} voting from now on"));
    }
    // Two seeds come back with each other's IP, and a peer starts, before DNS has followed.
    drop(swapped);
    let dir = |last| hosts.sandbox.path(&format!("data/seed-{}-{port}", ip(last)));
    for (from, to) in [(1, 9), (2, 1), (9, 2)] {
        fs::rename(dir(from), dir(to)).unwrap();
    }
    let before = hosts.sandbox.log().len();
    let _swapped = [hosts.seed(1), hosts.seed(2)];
    let answered = format!("answered as one.test:{port}");
    until(&answered, || hosts.sandbox.log()[before..].contains(&answered).then_some(()));
    let start = || hosts.run(&format!("exec {PEER} {} {port} c --key-file key", ip(12)));
    let registrations =
        || hosts.sandbox.log().matches(&format!("{} registered", hosts.at(12))).count();
    let second = start();
    hosts.wait_for_line(&format!("peer {} listening", hosts.at(12)));
    hosts.lead(&[("one.test", 2), ("two.test", 1), ("three.test", 3)]);
    let notes = hosts.sandbox.path(&format!("data/peer-{}-{port}/seeds.json", ip(12)));
    until("the peer has registered, and has kept where two seeds are", || {
        let hints = fs::read_to_string(&notes).ok()?.matches(r#""reached":""#).count();
        (registrations() == 2 && hints >= 2).then_some(())
    });
    // The peer may have kept any two, so each seed needs its quorum before DNS fails.
    for name in ["one", "two"] {
        let linked = format!("seed three.test:{port} seed connected seed={name}.test:{port}");
        until(&linked, || hosts.sandbox.log()[before..].contains(&linked).then_some(()));
    }
    hosts.lead(&[]);
    drop(second);
    let _second = start();
    until("it registers without DNS", || (registrations() == 4).then_some(()));
}

#[test]
fn a_new_seed_gives_up_a_name_that_dns_corrects() {
    require!(Mounts);
    let hosts = Hosts::new(&["one.test", "two.test"]);
    hosts.lead(&[("one.test", 2)]);
    let _two = hosts.seed(2);
    hosts.wait_for_line(&format!("seed one.test:{} listening", hosts.port));
    hosts.lead(&[("one.test", 1), ("two.test", 2)]);
    hosts.wait_for_line(&format!("address changed to=two.test:{}", hosts.port));
    let _one = hosts.seed(1);
    hosts.register(11);
}

#[test]
fn a_seed_whose_name_resolves_elsewhere_waits_and_logs_the_address() {
    require!(Mounts);
    let hosts = Hosts::new(&["one.test", "two.test"]);
    // The old address, which a name server may still return for a while, and which a line of
    // /etc/hosts may have.
    hosts.lead(&[("one.test", 1), ("two.test", 8)]);
    let (_one, _two) = (hosts.seed(1), hosts.seed(2));
    hosts.wait_for_line(&format!("seed one.test:{} listening", hosts.port));
    hosts.wait_for_line("waiting for a name that leads here");
    let log = hosts.sandbox.log();
    let line = log.lines().find(|line| line.contains("waiting for a name")).unwrap();
    for part in [" WARN ", &ip(8), &ip(2), "/etc/hosts", "two.test"] {
        assert!(line.contains(part), "{part}: {line}");
    }
    hosts.lead(&[("one.test", 1), ("two.test", 2)]);
    hosts.wait_for_line(&format!("seed two.test:{} listening", hosts.port));
    hosts.wait_for_line(&format!("seed two.test:{} voting from now on", hosts.port));
}

#[test]
fn a_seed_that_waits_for_its_name_rereads_config_and_the_key_file() {
    require!(Mounts);
    let hosts = Hosts::new(&["one.test", "two.test"]);
    hosts.lead(&[("one.test", 1)]);
    let _one = hosts.seed(1);
    hosts.wait_for_line(&format!("seed one.test:{} listening", hosts.port));
    let key = fs::read_to_string(hosts.sandbox.path("key")).unwrap();
    let make = format!("umask 077; {PEER} --generate-key > other");
    assert!(hosts.sandbox.sh(&make).status().unwrap().success());
    let line = format!("exec {SEED} {} {} d --key-file other", ip(2), hosts.port);
    fs::write(hosts.sandbox.path("d"), format!("one.test:{0}\nwrong.test:{0}\n", hosts.port))
        .unwrap();
    let two = hosts.run(&line);
    hosts.wait_for_line("waiting for a name that leads here");
    // A mistake in the file changes nothing.
    fs::write(hosts.sandbox.path("d"), "nobody\n").unwrap();
    two.signal("HUP");
    hosts.wait_for_line("CONFIG not reread");
    hosts.lead(&[("one.test", 1), ("two.test", 2)]);
    fs::copy(hosts.sandbox.path("c"), hosts.sandbox.path("d")).unwrap();
    fs::write(hosts.sandbox.path("other"), key).unwrap();
    two.signal("HUP");
    hosts.wait_for_line("CONFIG reread");
    hosts.wait_for_line(&format!("seed two.test:{} voting from now on", hosts.port));
}

#[test]
fn a_seed_restarts_after_it_has_met_a_seed_whose_name_its_config_lacks() {
    require!(Mounts);
    let (hosts, connected, three, _others) =
        until("an identity is stored under a synthetic address", || {
            let hosts = Hosts::new(&["one.test", "two.test", "three.test"]);
            hosts.lead(&[("one.test", 1), ("two.test", 2), ("three.test", 3), ("four.test", 4)]);
            let port = hosts.port;
            let (edited, three) = ([hosts.seed(1), hosts.seed(2)], hosts.seed(3));
            for name in ["one", "two", "three"] {
                hosts.wait_for_line(&format!("seed {name}.test:{port} voting from now on"));
            }
            let config = fs::read_to_string(hosts.sandbox.path("c")).unwrap();
            hosts.sandbox.write("c", &format!("{config}four.test:{port}\n"));
            let four = hosts.seed(4);
            // The third seed does not reread CONFIG, so it usually stores the new identity before it has the name.
            for seed in &edited {
                seed.signal("HUP");
            }
            let connected = format!("seed three.test:{port} seed connected seed=four.test:{port}");
            hosts.wait_for_line(&connected);
            let known = hosts.sandbox.path(&format!("data/seed-{}-{port}/known-seeds", ip(3)));
            let is_synthetic = fs::read_to_string(known).unwrap().contains("[100::");
            is_synthetic.then_some((hosts, connected, three, (edited, four)))
        });
    drop(three);
    let before = hosts.sandbox.log().len();
    let mut three = hosts.seed(3);
    until(&connected, || {
        assert!(three.is_running(), "{:?}", three.end());
        hosts.sandbox.log()[before..].contains(&connected).then_some(())
    });
}

#[test]
fn a_seed_whose_port_is_not_listed_is_refused() {
    require!(Mounts);
    let hosts = Hosts::new(&["one.test", "two.test"]);
    // No name in the list has this seed's port, so the seed does not wait.
    let (code, said, _) = hosts.run(&format!("exec {SEED} {} 1 c --ephemeral", ip(1))).end();
    assert_eq!((code, said.lines().count()), (Some(2), 1), "{said}");
    assert!(said.contains("c: does not list"), "{said}");
    // The identity can be printed without an address.
    let line = format!("exec {SEED} {} {} c --print-identity > identity", ip(1), hosts.port);
    assert_eq!(hosts.run(&line).end().0, Some(0));
    assert_eq!(fs::read_to_string(hosts.sandbox.path("identity")).unwrap().trim().len(), 64);
    // A waiting seed can be stopped.
    let mut waiting = hosts.seed(1);
    hosts.wait_for_line("waiting for a name that leads here");
    waiting.signal("TERM");
    assert_eq!(waiting.end().0, Some(0));
}

#[test]
fn a_silent_address_of_a_name_does_not_block_the_next() {
    require!(Mounts);
    let hosts = Hosts::new(&["one.test"]);
    // The system accepts connections to these addresses, but no process answers them.
    let _silent = [7, 8].map(|last| TcpListener::bind(hosts.at(last)).unwrap());
    hosts.lead(&[("one.test", 7), ("one.test", 1), ("one.test", 8)]);
    let _seed = hosts.seed(1);
    hosts.wait_for_line(&format!("seed one.test:{} listening", hosts.port));
    let _peer = hosts.register(11);
}

#[test]
fn replicas_find_each_other_by_name_after_address_changes() {
    require!(Mounts);
    let hosts = Hosts::new(&["unused.test"]);
    hosts.lead(&[("a.test", 1)]);
    let port = hosts.port;
    let view = format!("a.test:{port},b.test:{port}");
    let _a = hosts.replica(1, &view);
    let (one, other, third) = (hosts.at(1), hosts.at(2), hosts.at(3));
    until("it takes a write", || ask(one, "PUT /kvs/k", r#"{"value": 7}"#)?.get("result").cloned());
    let sees = |at: SocketAddr, wanted: &[SocketAddr]| {
        let view = ask(at, "GET /view", "")?;
        let mut view: Vec<SocketAddr> = serde_json::from_value(view["view"].clone()).ok()?;
        view.sort();
        (view == wanted).then_some(())
    };
    until("a name is no replica", || sees(one, &[one]));
    // The second replica has no contact. The first finds it by name, once the name has an address.
    let b = hosts.replica(2, "");
    hosts.wait_for_line(&format!("peer {other} listening"));
    hosts.lead(&[("a.test", 1), ("b.test", 2)]);
    until("it is found", || sees(one, &[one, other]));
    let has = |at| ask(at, "GET /kvs/k", "").filter(|answer| answer["value"] == 7);
    until("it has what the first one had", || has(other));
    drop(b);
    hosts.lead(&[("a.test", 1), ("b.test", 3)]);
    let _c = hosts.replica(3, "");
    until("the one that took its name is found", || sees(one, &[one, third]));
    until("it has what the first one had", || has(third));
}

#[test]
fn a_node_that_waits_for_its_name_is_healthy_and_not_ready() {
    require!(Mounts);
    let hosts = Hosts::new(&["one.test"]);
    let port = hosts.port;
    let options = "c --key-file key --http 127.0.0.1:0";
    let _seed = hosts.run(&format!("exec {SEED} {} {port} {options}", ip(1)));
    let _peer = hosts.run(&format!("exec {PEER} {} {port} {options} --advertise two.test", ip(2)));
    let waits = [
        (format!("seed {}", hosts.at(1)), "waiting for a name"),
        (format!("peer {}", hosts.at(2)), "waiting for an address to advertise"),
    ];
    for (who, reason) in &waits {
        hosts.wait_for_line(&format!("{who} {reason}"));
        let http = http_of(&hosts.sandbox, who);
        assert_eq!(follow::ask(http, "GET", "/health", "").body, "OK");
        for path in ["/ready", "/members"] {
            let answer = follow::ask(http, "GET", path, "");
            assert!(answer.status == 503 && answer.body.contains(reason), "{}", answer.body);
        }
    }
    // A name of several containers stands for this one.
    hosts.lead(&[("one.test", 1), ("two.test", 3), ("two.test", 2)]);
    hosts.wait_for_line(&format!("registration committed peer={} ", hosts.at(2)));
    let http = http_of(&hosts.sandbox, &format!("seed one.test:{port}"));
    assert_eq!(follow::ask(http, "GET", "/members", "").status, 200);
}

#[test]
fn a_node_waits_for_an_advertised_name_that_the_resolver_calls_unknown() {
    require!(Mounts);
    let hosts = Hosts::new(&["one.test"]);
    // The last source decides the error, so a name server that is down looks like an unknown name.
    fs::write(hosts.sandbox.path("nsswitch"), "hosts: dns files\n").unwrap();
    let peer = format!("exec {PEER} {} {} c --advertise late.test", ip(2), hosts.port);
    let _peer = hosts.run(&format!("mount --bind nsswitch /etc/nsswitch.conf && {peer}"));
    hosts.wait_for_line("--advertise late.test has no address");

    // No event shows that the peer stays.
    std::thread::sleep(std::time::Duration::from_secs(4));
    hosts.lead(&[("late.test", 2)]);
    hosts.wait_for_line(&format!("peer {} listening", hosts.at(2)));
}
