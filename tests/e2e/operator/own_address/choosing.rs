//! Machines with several networks. `eth0` leads to the other machines, as a VPN would. `lan0` has
//! the default route, and leads nowhere.

use std::process::Stdio;
use std::thread::sleep;
use std::time::Duration;

use super::wait_for_line;
use crate::harness::{Running, Sandbox, fresh_key};
use crate::support::namespaces::Namespaces;
use crate::support::process::{PEER, SEED};
use crate::support::require::require;
use crate::support::wait::until;

const COMMON: &str = "--key-file key --http 127.0.0.1:8000";
const FAST_TIMERS: &str = "--ping-interval 500ms --suspect-timeout 2s";

struct Machines(Sandbox);

impl Machines {
    /// Machines whose `eth0` has no address yet. `config` is the text of CONFIG.
    fn new(count: u8, config: &str) -> Self {
        let machines = Self(Sandbox::on(Namespaces::make(count).unwrap(), &[]));
        machines.0.write("c", config);
        machines.0.write("hosts", "");
        machines.0.write("resolv", "nameserver 127.0.0.1\noptions attempts:1\n");
        machines.0.write_as("key", &fresh_key(), 0o600);

        for place in 0..count.into() {
            machines.run(place, "ip -4 address flush dev eth0");
            machines.run(
                place,
                "ip link add lan0 up arp off type veth peer name lan1; ip link set lan1 up",
            );
        }
        machines
    }

    fn hosts(&self) -> &Namespaces {
        self.0.hosts.as_ref().unwrap()
    }

    /// The output of a line of the shell, if it succeeds.
    fn try_run(&self, place: usize, line: &str) -> Option<String> {
        let mut command = self.0.command_on(Some(place), "sh", &["-ec", line]);
        let output = command.stdout(Stdio::piped()).output().unwrap();
        output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
    }

    fn run(&self, place: usize, line: &str) {
        self.try_run(place, line).expect(line);
    }

    /// Gives `lan0` an address, and the default route.
    fn connect_lan(&self, place: usize, address: &str) {
        self.run(
            place,
            &format!("ip address add {address} dev lan0; ip route add default dev lan0"),
        );
    }

    /// Gives `eth0` the address [`Namespaces::host`].
    fn connect_vpn(&self, place: usize) {
        self.hosts().renumber(place, Namespaces::host(place));
    }

    /// Gives `eth0` an IPv6 address that ends like its [`Namespaces::host`].
    fn connect_ipv6(&self, place: usize) {
        self.run(place, &format!("ip address add fd00::{}/64 dev eth0 nodad", place + 1));
    }

    /// Gives `eth0` an IPv6 address whose check for duplicates takes hours.
    fn add_tentative(&self, place: usize, address: &str) {
        self.run(place, "echo 10000 > /proc/sys/net/ipv6/conf/eth0/dad_transmits");
        self.run(place, &format!("ip address add {address} dev eth0"));
    }

    /// Starts a node that resolves names with the file `hosts`.
    fn start(&self, place: usize, line: &str) -> Running {
        let mount = "mount --bind hosts /etc/hosts; mount --bind resolv /etc/resolv.conf";
        let line = format!("{mount}; exec env {line} {COMMON} --data-dir data{place}");
        Running::start(&mut self.0.command_on(Some(place), "unshare", &["-m", "sh", "-ec", &line]))
    }

    /// Starts a peer with `--advertise auto`, and waits until it has chosen `expected`.
    fn start_auto(&self, place: usize, options: &str, expected: &str) -> Running {
        let peer = self.start(place, &format!("{PEER} 0.0.0.0 6000 {options} --advertise auto"));
        self.wait_for(&format!("peer {expected}:6000 listening"));
        peer
    }

    /// Repeats a command of the console until it succeeds.
    fn ask(&self, place: usize, command: &str) -> String {
        let line = format!("{PEER} --attach 127.0.0.1:8000 {command}");
        until(command, || self.try_run(place, &line))
    }

    fn wait_for(&self, text: &str) {
        wait_for_line(&self.0, text);
    }

    fn count(&self, text: &str) -> usize {
        self.0.log().matches(text).count()
    }
}

#[test]
fn a_peer_that_starts_before_its_vpn_moves_there_with_its_data() {
    require!(Namespaces, Mounts);
    let machines = Machines::new(2, "10.77.0.1:5000\n");
    // The seed's probes of a wrong address get no answer at all.
    machines.connect_lan(0, "192.168.0.1/24");
    machines.connect_vpn(0);
    let _seed = machines.start(0, &format!("{SEED} 10.77.0.1 5000 c"));

    // An earlier run leaves a key on the disk.
    machines.connect_vpn(1);
    let mut earlier = machines.start_auto(1, "c", "10.77.0.2");
    machines.ask(1, "ready");
    machines.ask(1, "put colour 7");
    assert_eq!(earlier.stop("TERM").0, Some(0));

    machines.run(1, "ip -4 address flush dev eth0");
    machines.connect_lan(1, "192.168.1.2/24");
    let _peer = machines.start_auto(1, "c", "192.168.1.2");
    machines.connect_vpn(1);

    machines.wait_for("peer 192.168.1.2:6000 address changed to=10.77.0.2:6000");
    machines.ask(1, "ready");
    assert!(machines.ask(1, "get colour").contains('7'));
    assert_eq!(machines.count("address changed"), 1);
}

#[test]
fn without_seeds_a_peer_that_starts_before_its_vpn_moves_there() {
    require!(Namespaces, Mounts);
    let machines = Machines::new(2, "");
    let options = format!("--peers 10.77.0.1:6000 --ephemeral {FAST_TIMERS}");
    machines.connect_lan(0, "192.168.0.1/24");
    machines.connect_vpn(0);
    let _first = machines.start_auto(0, &options, "10.77.0.1");
    machines.ask(0, "put colour 7");

    machines.connect_lan(1, "192.168.1.2/24");
    let _second = machines.start_auto(1, &options, "192.168.1.2");
    machines.connect_vpn(1);

    machines.wait_for("member joined peer=10.77.0.2:6000");
    machines.ask(1, "ready");
    assert!(machines.ask(1, "get colour").contains('7'));
    assert_eq!(machines.count("address changed"), 1);
}

#[test]
fn without_seeds_peers_that_all_start_before_their_vpn_find_each_other() {
    require!(Namespaces, Mounts);
    let machines = Machines::new(2, "");
    let options = format!("--peers 10.77.0.1:6000 --ephemeral {FAST_TIMERS}");
    let _peers = [(0, "192.168.1.1"), (1, "192.168.2.1")].map(|(place, ip)| {
        machines.connect_lan(place, &format!("{ip}/24"));
        machines.start_auto(place, &options, ip)
    });
    machines.ask(0, "put colour 7");

    (0..2).for_each(|place| machines.connect_vpn(place));
    machines.wait_for("peer 10.77.0.1:6000 member joined peer=10.77.0.2:6000");
    assert!(machines.ask(1, "get colour").contains('7'));
}

#[test]
fn nodes_with_an_unrelated_ipv4_address_join_seeds_with_ipv6_names() {
    require!(Namespaces, Mounts);
    let machines = Machines::new(3, "seed.test:5000\n");
    (0..3).for_each(|place| machines.connect_ipv6(place));
    machines.connect_lan(0, "169.254.0.1/16");
    machines.connect_lan(1, "169.254.0.2/16");
    machines.run(2, "ip address add 172.17.0.1/16 dev lan0");

    // The seed and one peer start before the name exists, so both guess IPv4.
    let _seed = machines.start(0, &format!("{SEED} 0.0.0.0 5000 c --advertise auto"));
    machines.wait_for("waiting for a name that leads here");
    let _early = machines.start_auto(1, "c", "169.254.0.2");
    machines.0.write("hosts", "fd00::1 seed.test\n");

    let _late = machines.start_auto(2, "c", "[fd00::3]");
    machines.wait_for("registration committed peer=[fd00::2]:6000");
    machines.wait_for("registration committed peer=[fd00::3]:6000");
}

#[test]
fn a_peer_with_a_default_route_over_ipv4_moves_to_ipv6_only_once_it_is_refused() {
    require!(Namespaces, Mounts);
    let machines = Machines::new(2, "seed.test:5000\n");
    machines.0.write("hosts", "fd00::1 seed.test\n");
    (0..2).for_each(|place| machines.connect_ipv6(place));
    machines.connect_lan(0, "192.168.0.1/24");
    machines.connect_lan(1, "192.168.1.2/24");

    // The seed has such a route too, but its name decides.
    let _peer = machines.start_auto(1, "c", "192.168.1.2");
    let _seed = machines.start(0, &format!("{SEED} 0.0.0.0 5000 c --advertise auto"));
    machines.wait_for("registration committed peer=[fd00::2]:6000");
}

#[test]
fn host_names_open_ipv6_only_if_they_have_no_ipv4_route() {
    require!(Namespaces, Mounts);
    let machines = Machines::new(2, "");
    machines.0.write("hosts", "fd00::1 six.test\nfd00::2 both.test\n10.77.0.2 both.test\n");
    (0..2).for_each(|place| machines.connect_ipv6(place));
    machines.connect_lan(0, "169.254.0.1/16");
    machines.connect_vpn(1);

    let _ipv6 = machines.start_auto(0, "--peers six.test:6000", "[fd00::1]");
    let _ipv4 = machines.start_auto(1, "--peers both.test:6000", "10.77.0.2");
    assert_eq!(machines.try_run(1, "ss -Htln6").unwrap(), "");
}

#[test]
fn a_name_without_an_address_opens_no_ipv6_on_a_machine_with_ipv4() {
    require!(Namespaces, Mounts);
    let machines = Machines::new(1, "");
    machines.connect_ipv6(0);
    machines.connect_lan(0, "192.168.1.1/24");

    let _peer = machines.start_auto(0, "--peers late.test:6000", "192.168.1.1");
    assert_eq!(machines.try_run(0, "ss -Htln6").unwrap(), "");
}

/// Makes the machine at place 1 open its connections from a second address.
fn prefer_another_source(machines: &Machines) {
    machines.run(1, "ip address add 10.77.0.12/24 dev eth0");
    machines.run(1, "ip route add 10.77.0.1 dev eth0 src 10.77.0.12");
}

/// Gives a peer more time than it takes for a move. No event shows that it stays.
fn give_time_to_move() {
    sleep(Duration::from_secs(5));
}

#[test]
fn a_member_keeps_its_address_while_its_seed_is_down_or_cut_off() {
    require!(Namespaces, Mounts);
    let machines = Machines::new(3, "10.77.0.1:5000\n");
    (0..3).for_each(|place| machines.connect_vpn(place));
    let start_seed = || machines.start(0, &format!("{SEED} 10.77.0.1 5000 c"));
    let mut seed = start_seed();
    let _peer = machines.start_auto(1, &format!("c {FAST_TIMERS}"), "10.77.0.2");
    let _witness = machines.start_auto(2, &format!("c {FAST_TIMERS}"), "10.77.0.3");
    machines.wait_for("neighbour up peer=10.77.0.2:6000");
    prefer_another_source(&machines);

    seed.kill();
    machines.wait_for("peer 10.77.0.2:6000 no quorum of seeds");
    let _seed = start_seed();

    machines.hosts().unplug(1);
    machines.wait_for("dead-node committed peer=10.77.0.2:6000");
    give_time_to_move();
    machines.hosts().plug(1);
    until("it is a member again", || {
        (machines.count("registration committed peer=10.77.0.2:6000") > 1).then_some(())
    });
    assert_eq!(machines.count("address changed"), 0);
}

#[test]
fn without_seeds_a_member_keeps_its_address_while_it_is_cut_off() {
    require!(Namespaces, Mounts);
    let machines = Machines::new(2, "");
    let options = format!("--peers 10.77.0.1:6000 {FAST_TIMERS}");
    let _peers = [0, 1].map(|place| {
        machines.connect_vpn(place);
        machines.start_auto(place, &options, &Namespaces::host(place).to_string())
    });
    machines.ask(1, "ready");
    prefer_another_source(&machines);

    machines.hosts().unplug(0);
    machines.wait_for("peer 10.77.0.2:6000 alone");
    give_time_to_move();
    machines.hosts().plug(0);
    machines.ask(1, "ready");
    assert_eq!(machines.count("address changed"), 0);
}

#[test]
fn nodes_wait_for_their_interface_or_subnet_and_a_peer_follows_it() {
    require!(Namespaces, Mounts);
    let machines = Machines::new(3, "10.77.0.1:5000\n");
    (0..3).for_each(|place| machines.connect_lan(place, "192.168.1.1/24"));
    let _nodes = [
        machines.start(0, &format!("{SEED} 0.0.0.0 5000 c --advertise 10.77.0.0/24")),
        machines.start(1, &format!("RUMORMILL_ADVERTISE=interface:eth0 {PEER} 0.0.0.0 6000 c")),
        machines.start(2, &format!("{PEER} :: 6000 c --advertise 10.77.0.0/24:6000")),
    ];
    until("all wait", || (machines.count("waiting for an address") == 3).then_some(()));
    machines.wait_for("matches --advertise interface:eth0, this machine has 192.168.1.1 on lan0");

    (0..3).for_each(|place| machines.connect_vpn(place));
    machines.wait_for("registration committed peer=10.77.0.2:6000");
    machines.wait_for("registration committed peer=10.77.0.3:6000");

    machines.hosts().renumber(1, Namespaces::host(8));
    machines.wait_for("registration committed peer=10.77.0.9:6000");
}

#[test]
fn an_interface_or_subnet_gives_the_address_that_fits_an_ipv6_network() {
    require!(Namespaces, Mounts);
    let machines = Machines::new(3, "[fd00::1]:5000\n");
    for place in 0..3 {
        machines.connect_vpn(place);
        machines.connect_ipv6(place);
    }

    let _nodes = [
        machines.start(0, &format!("{SEED} 0.0.0.0 5000 c --advertise interface:eth0")),
        machines.start(1, &format!("{PEER} 0.0.0.0 6000 c --advertise fd00::/64")),
        machines.start(2, &format!("{PEER} 0.0.0.0 6000 c --advertise interface:eth0:16000")),
    ];
    machines.wait_for("registration committed peer=[fd00::2]:6000");
    machines.wait_for("peer [fd00::3]:16000 listening");
}

#[test]
fn a_signal_stops_a_node_that_waits_for_its_interface() {
    require!(Namespaces, Mounts);
    let machines = Machines::new(1, "10.77.0.1:5000\n");
    for (program, role) in [(SEED, "seed"), (PEER, "peer")] {
        let mut node =
            machines.start(0, &format!("{program} 0.0.0.0 5000 c --advertise interface:wg0"));
        machines.wait_for(&format!("{role} 0.0.0.0:5000 waiting for an address to advertise"));
        assert_eq!(node.stop("TERM").0, Some(0));
    }
}

#[test]
fn a_node_on_all_ipv6_addresses_listens_on_the_ipv4_address_that_it_advertises() {
    require!(Namespaces, Mounts);
    let machines = Machines::new(2, "10.77.0.1:5000\n");
    (0..2).for_each(|place| machines.connect_vpn(place));
    machines.run(1, "echo 1 > /proc/sys/net/ipv6/bindv6only");

    let _seed = machines.start(0, &format!("{SEED} 10.77.0.1 5000 c"));
    let _peer = machines.start(1, &format!("{PEER} :: 6000 c --advertise auto"));
    machines.wait_for("registration committed peer=10.77.0.2:6000");
}

#[test]
fn auto_takes_no_other_address_while_the_right_one_is_missing_or_tentative() {
    require!(Namespaces, Mounts);
    let machines = Machines::new(1, "[fd00::7]:5000\n");
    machines.run(0, "ip address add 172.17.0.1/16 dev lan0; ip route add fd00::/64 dev eth0");
    let _peer = machines.start(0, &format!("{PEER} 0.0.0.0 6000 c --advertise auto"));
    machines.wait_for("no route leads to a listed node");

    machines.add_tentative(0, "fd00::1/64");
    machines.run(0, "ip address add fd17::1/64 dev lan0 nodad");
    machines.wait_for("still checks that no other machine has fd00::1 on eth0");

    machines.run(0, "ip address add fd00::2/64 dev eth0 nodad");
    machines.run(0, "ip address delete fd00::1/64 dev eth0");
    machines.wait_for("peer [fd00::2]:6000 listening");
    assert_eq!(machines.count("address changed"), 0);
}

#[test]
fn a_peer_waits_for_the_checks_at_its_interface_and_takes_no_temporary_address() {
    require!(Namespaces, Mounts);
    let machines = Machines::new(1, "[fd00::7]:5000\n");
    machines.run(0, "echo 2 > /proc/sys/net/ipv6/conf/eth0/use_tempaddr");

    // The temporary address is the source of connections.
    machines.run(0, "ip address add fd00::9/64 dev eth0 nodad mngtmpaddr");
    until("the temporary address works", || {
        let shown = machines.try_run(0, "ip -6 address show dev eth0 temporary -tentative");
        shown.filter(|shown| shown.contains("fd00:"))
    });
    machines.add_tentative(0, "fd00::1/64");
    let _peer = machines.start(0, &format!("{PEER} 0.0.0.0 6000 c --advertise interface:eth0"));
    machines.wait_for("still checks that no other machine has fd00::1 on eth0");

    machines.run(0, "ip address delete fd00::1/64 dev eth0");
    machines.wait_for("peer [fd00::9]:6000 listening");
}

#[test]
fn a_tentative_address_without_a_cable_holds_up_no_node() {
    require!(Namespaces, Mounts);
    let machines = Machines::new(1, "[fd00::7]:5000\n");
    machines.run(0, "ip link add docker0 up type veth; ip address add fd17::1/64 dev docker0");
    machines.connect_ipv6(0);
    let _peer = machines.start_auto(0, "c", "[fd00::1]");
}

#[test]
fn a_node_that_starts_before_its_cable_takes_the_ipv6_address_of_that_interface() {
    require!(Namespaces, Mounts);
    let machines = Machines::new(1, "seed.test:5000\n");
    machines.run(0, "ip link add wan0 up type veth peer name wan1");
    machines.run(0, "ip address add fd00::1/64 dev wan0");
    let _peer = machines.start(0, &format!("{PEER} 0.0.0.0 6000 c --advertise interface:wan0"));
    machines.wait_for("waiting for an address to advertise");

    machines.run(0, "ip link set wan1 up");
    machines.wait_for("peer [fd00::1]:6000 listening");
}

#[test]
fn seeds_wait_while_they_have_only_an_address_that_is_not_listed() {
    require!(Namespaces, Mounts);
    let machines = Machines::new(2, "[fd00::1]:5000\n[fd00::2]:5000\n");
    machines.connect_vpn(0);
    machines.connect_lan(1, "192.168.1.2/24");
    let _seeds = [(0, "interface:eth0"), (1, "auto")].map(|(place, advertise)| {
        machines.start(place, &format!("{SEED} 0.0.0.0 5000 c --advertise {advertise}"))
    });
    machines.wait_for("c: does not list 10.77.0.1:5000");
    machines.wait_for("c: does not list 192.168.1.2:5000");

    (0..2).for_each(|place| machines.connect_ipv6(place));
    machines.wait_for("seed [fd00::1]:5000 seed connected seed=[fd00::2]:5000");
}

#[test]
fn a_seed_waits_for_no_address_if_its_port_is_not_listed() {
    require!(Namespaces, Mounts);
    let machines = Machines::new(1, "10.77.0.1:5000\n");
    let line = format!("{SEED} 0.0.0.0 5002 c --advertise auto");
    let (code, said, _) = machines.start(0, &line).end();
    assert!(code == Some(2) && said.contains("c: does not list"), "{said}");
}

#[test]
fn an_alias_of_an_interface_is_named_with_a_port() {
    require!(Namespaces, Mounts);
    let machines = Machines::new(1, "10.77.0.7:5000\n");
    machines.connect_vpn(0);
    machines.run(0, "ip address add 10.77.0.11/24 dev eth0 label eth0:1");

    let line = format!("{PEER} 0.0.0.0 6000 c --advertise interface:eth0:1:6000");
    let _peer = machines.start(0, &line);
    machines.wait_for("peer 10.77.0.11:6000 listening");
}
