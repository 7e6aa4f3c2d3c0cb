//! Peers without seeds whose contacts are not the addresses of members: the name of a headless
//! Service, and further addresses of a machine. Each machine is a network namespace.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use serde_json::{Value, json};

use crate::harness::{Running, Sandbox};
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
        let manual = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/operating.md");
        let manual = fs::read_to_string(manual).unwrap();
        let args = manual.lines().find_map(|line| line.strip_prefix("    args: [peer,")).unwrap();
        let ip = Namespaces::host(place).to_string();
        let args = args.replace([',', ']'], "").replace("$(IP)", &ip);
        self.run(place, &format!("exec {PEER} {args} {OPTIONS}"))
    }

    /// The answer of the peer on a machine, if it listens.
    fn ask(&self, place: usize, request: &str, body: &str) -> Option<Response> {
        let enter = self.0.hosts.as_ref().unwrap().entry();
        let to = SocketAddr::new(Namespaces::host(place), 8_000);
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
fn empty_pods_get_ready_after_their_name_has_lost_its_dead_addresses() {
    require!(Namespaces, Mounts);
    let machines = Machines::new(4);
    let places = [0, 1, 2, 3];
    machines.publish(&VANISHED);
    let _pods = places.map(|place| machines.start_pod(place));
    for place in places {
        machines.wait_for_reason(place, "peers:6000 may have the data");
    }

    // This Service publishes only the pods that are ready.
    machines.publish(&[]);
    for place in places {
        machines.wait_until_ready(place);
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
