//! Peers without seeds whose contacts are not the addresses of members: the name of a headless
//! Service, and further addresses of a machine. Each machine is a network namespace.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use serde_json::{Value, json};

use crate::harness::{Running, Sandbox, fresh_key};
use crate::support::http::{self, Response};
use crate::support::namespaces::Namespaces;
use crate::support::process::PEER;
use crate::support::require::require;
use crate::support::wait::{TIMEOUT, until};

/// The options of all peers here, beside their addresses and contacts.
const OPTIONS: &str = "--http 0.0.0.0:8000 --insecure --ephemeral --suspect-timeout 3s";
/// Places without a machine. Their addresses are silent, as those of deleted pods are.
const VANISHED: [usize; 2] = [200, 201];

/// The address that the peer on a machine advertises.
fn address(place: usize) -> String {
    format!("{}:6000", Namespaces::host(place))
}

/// Machines that share a directory and the addresses of the name `peers`.
struct Machines(Sandbox);

impl Machines {
    fn new(count: u8) -> Self {
        let sandbox = Sandbox::on(Namespaces::make(count).unwrap(), &[]);
        // Names that the file lacks are not looked up anywhere else.
        sandbox.write("resolv", "nameserver 127.0.0.1\noptions attempts:1\n");
        sandbox.write("hosts", "");
        Self(sandbox)
    }

    /// From now on the name `peers` has the addresses of these places.
    fn publish(&self, places: &[usize]) {
        let lines = places.iter().map(|place| format!("{} peers\n", Namespaces::host(*place)));
        self.0.write("hosts", &lines.collect::<Vec<_>>().concat());
    }

    /// Runs a line of the shell on a machine.
    fn run(&self, place: usize, line: &str) -> Running {
        let mount = "mount --bind hosts /etc/hosts && mount --bind resolv /etc/resolv.conf";
        let line = format!("{mount} && {line}");
        Running::start(&mut self.0.command_on(Some(place), "unshare", &["-m", "sh", "-c", &line]))
    }

    /// Starts a peer with the arguments that the manual gives for a pod without seeds.
    fn start_pod(&self, place: usize) -> Running {
        let manual = Path::new(env!("CARGO_MANIFEST_DIR")).join("contrib/kubernetes/README.md");
        let manual = fs::read_to_string(manual).unwrap();
        let args = manual.lines().find_map(|line| line.strip_prefix("    args: [peer,")).unwrap();
        let ip = Namespaces::host(place).to_string();
        let args = args.replace([',', ']'], "").replace("$(IP)", &ip);
        self.run(place, &format!("exec {PEER} {args} {OPTIONS}"))
    }

    /// The answer of the peer on a machine, if it listens.
    fn ask(&self, place: usize, request: &str, body: &str) -> Option<Response> {
        self.ask_at(SocketAddr::new(Namespaces::host(place), 8_000), request, body)
    }

    fn ask_at(&self, to: SocketAddr, request: &str, body: &str) -> Option<Response> {
        let enter = self.0.hosts.as_ref().unwrap().entry();
        let send = move || {
            enter();
            http::send(to, request, &["Host: localhost"], body.as_bytes(), TIMEOUT).ok()
        };
        std::thread::scope(|scope| scope.spawn(send).join().unwrap())
    }

    /// Sends `PUT /view` or `DELETE /view`, and returns the status.
    fn change_view(&self, place: usize, method: &str, contact: &str) -> u16 {
        let body = json!({ "socket-address": contact }).to_string();
        self.ask(place, &format!("{method} /view"), &body).unwrap().status
    }

    /// Waits until the peer is not ready for a reason with these words.
    fn wait_for_reason(&self, place: usize, words: &str) {
        until(words, || {
            let answer = self.ask(place, "GET /ready", "")?;
            assert_ne!(answer.status, 200, "it is ready, and should wait with: {words}");
            answer.body.contains(words).then_some(())
        });
    }

    fn wait_until_ready(&self, place: usize) {
        until("it is ready", || self.ask(place, "GET /ready", "").filter(|got| got.status == 200));
    }

    fn write_key(&self, place: usize) {
        self.wait_until_ready(place);
        assert_eq!(self.ask(place, "PUT /kvs/k", r#"{"value": 1}"#).unwrap().status, 201);
    }

    /// Checks that a peer has the key as soon as it is ready.
    fn assert_ready_with_key(&self, place: usize) {
        self.wait_until_ready(place);
        assert_eq!(self.ask(place, "GET /kvs/k", "").unwrap().status, 200, "place {place}");
    }

    /// Waits until the peers on these machines list exactly each other.
    fn wait_for_network(&self, places: &[usize]) {
        let all: Vec<String> = places.iter().copied().map(address).collect();
        for place in places {
            until(&format!("place {place} lists {all:?}"), || {
                let view = self.ask(*place, "GET /view", "")?;
                let view: Value = serde_json::from_str(&view.body).ok()?;
                (view["view"] == json!(all)).then_some(())
            });
        }
    }
}

#[test]
fn pods_behind_a_headless_service_keep_their_data_while_all_are_replaced() {
    require!(Namespaces, Mounts);
    let machines = Machines::new(6);
    let mut published = vec![0, 1, 2];
    machines.publish(&published);
    let mut pods = [0, 1, 2].map(|place| machines.start_pod(place));
    machines.wait_for_network(&published);
    machines.write_key(0);

    // DNS is late: a new pod starts while the name still has the address of the deleted one.
    for (old, pod) in pods.iter_mut().enumerate() {
        pod.stop("TERM");
        machines.0.hosts.as_ref().unwrap().unplug(old);
        let new = old + 3;
        *pod = machines.start_pod(new);
        machines.assert_ready_with_key(new);

        published.remove(0);
        published.push(new);
        machines.publish(&published);
        machines.wait_for_network(&published);
    }
}

#[test]
fn empty_pods_wait_until_their_name_leads_to_running_peers() {
    require!(Namespaces, Mounts);
    let machines = Machines::new(4);
    let places = [0, 1, 2, 3];
    machines.publish(&VANISHED);
    let _pods = places.map(|place| machines.start_pod(place));
    for place in places {
        machines.wait_for_reason(place, "peers:6000 may have the data");
    }

    // The name has no address for more than two suspect timeouts, as when its name server fails.
    machines.publish(&[]);
    std::thread::sleep(std::time::Duration::from_secs(7));
    for place in places {
        machines.wait_for_reason(place, "peers:6000 may have the data");
    }

    machines.publish(&places);
    machines.wait_for_network(&places);
}

#[test]
fn the_advised_removal_of_a_silent_name_ends_the_wait() {
    require!(Namespaces, Mounts);
    let machines = Machines::new(1);
    machines.publish(&VANISHED);
    let _pod = machines.start_pod(0);
    machines.wait_for_reason(0, "peers:6000 may have the data");

    assert_eq!(machines.change_view(0, "DELETE", "other:6000"), 400);
    assert_eq!(machines.change_view(0, "DELETE", "peers:6001"), 400);
    assert_eq!(machines.change_view(0, "DELETE", "Peers.:6000"), 200);
    machines.wait_until_ready(0);
    assert_eq!(machines.change_view(0, "DELETE", "peers:6000"), 404);
}

/// A second address of the machine at place 0.
const SECOND: &str = "10.77.0.101";

impl Machines {
    /// Starts a peer that listens on all addresses of its machine.
    fn start(&self, place: usize, advertised: &str, options: &str) -> Running {
        let own = format!("0.0.0.0 6000 --advertise {advertised} --gossip-count 0");
        self.run(place, &format!("exec {PEER} {own} {OPTIONS} {options}"))
    }

    /// Starts a peer that advertises the first address of its machine.
    fn start_naming(&self, place: usize, contacts: &str, options: &str) -> Running {
        self.start(place, &address(place), &format!("--peers {contacts} {options}"))
    }

    /// Starts the first peer of a network at place 0, whose machine gets the [`SECOND`] address.
    /// The peer names itself by a third one, and has a key.
    fn start_first(&self, options: &str) -> Running {
        let add = ["addr", "add", &format!("{SECOND}/24"), "dev", "eth0"];
        assert!(self.0.command_on(Some(0), "ip", &add).status().unwrap().success());
        let first = self.start_naming(0, "127.0.0.1:6000", options);
        self.write_key(0);
        first
    }
}

#[test]
fn a_newcomer_follows_a_contact_from_its_second_address() {
    require!(Namespaces, Mounts);
    for options in ["", "--key-file key"] {
        let machines = Machines::new(2);
        machines.0.write_as("key", &fresh_key(), 0o600);
        let _first = machines.start_first(options);

        let _newcomer = machines.start_naming(1, &format!("{SECOND}:6000"), options);
        machines.assert_ready_with_key(1);
        machines.wait_for_network(&[0, 1]);

        let log = machines.0.log();
        let found = format!("named peer found peer={} name={SECOND}:6000", address(0));
        assert!(log.contains(&found) && !log.contains("suspected"), "{log}");
    }
}

#[test]
fn a_replica_follows_a_loopback_address_in_its_view() {
    require!(Namespaces, Mounts);
    let machines = Machines::new(1);
    let _first = machines.start_first("");

    let own = SocketAddr::new(Namespaces::host(0), 6_001);
    let _replica =
        machines.run(0, &format!("SOCKET_ADDRESS={own} VIEW=127.0.0.1:6000 exec {PEER}"));
    let status = |request| Some(machines.ask_at(own, request, "")?.status);
    until("it is ready", || (status("GET /ready")? == 200).then_some(()));
    assert_eq!(status("GET /kvs/k"), Some(200));
}

#[test]
fn admitting_a_second_address_lists_the_advertised_one() {
    require!(Namespaces, Mounts);
    let machines = Machines::new(2);
    let _first = machines.start_first("");
    let _other = machines.start_naming(1, &address(1), "");
    machines.wait_until_ready(1);

    let second = format!("{SECOND}:6000");
    assert_eq!(machines.change_view(1, "PUT", &second), 201);
    machines.wait_for_network(&[0, 1]);
    until("it has the key", || machines.ask(1, "GET /kvs/k", "").filter(|got| got.status == 200));
    assert_eq!(machines.change_view(1, "PUT", &second), 200);
}

#[test]
fn a_newcomer_waits_until_its_contact_advertises_an_address_that_it_reaches() {
    require!(Namespaces, Mounts);
    let machines = Machines::new(2);
    let mut first = machines.start(0, "127.0.0.1:7000", "--peers 127.0.0.1:7000");
    machines.write_key(0);

    // The wait outlasts the time after which the advertised address counts as dead.
    let _newcomer = machines.start_naming(1, &address(0), "");
    let dropped = "member dropped peer=127.0.0.1:7000";
    until(dropped, || machines.0.log().contains(dropped).then_some(()));
    machines.wait_for_reason(1, "no link to its address 127.0.0.1:7000 has opened");
    assert_eq!(machines.ask(1, "GET /kvs/k", "").unwrap().status, 503);
    let warning = format!("not reached peer=127.0.0.1:7000 name={} reason=", address(0));
    assert!(machines.0.log().contains(&warning), "{}", machines.0.log());

    // The advised step.
    first.stop("TERM");
    let _first = machines.start_naming(0, &address(0), "");
    machines.wait_until_ready(1);
    machines.wait_for_network(&[0, 1]);
}
