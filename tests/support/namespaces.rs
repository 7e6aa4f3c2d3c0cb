//! Network namespaces: each process has a host of its own on a bridge, and the clients are on the
//! bridge's host. In a partition two hosts lose all packets to each other without any error, and
//! the clients still reach both. Making namespaces takes root.

use std::net::IpAddr;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use super::require::{Need, available};

/// The number of sets made, since several tests of one process may each have one.
static MADE: AtomicU32 = AtomicU32::new(0);

/// Runs `ip` with these arguments, and returns whether it has succeeded.
fn ip(args: &str) -> bool {
    let done = Command::new("ip").args(args.split(' ')).stderr(Stdio::null()).status();
    done.is_ok_and(|status| status.success())
}

/// A function that moves its thread into the namespace with this name.
#[cfg(target_os = "linux")]
fn entry(name: String) -> impl Fn() + Send + Sync + 'static {
    use nix::sched::{CloneFlags, setns};
    move || {
        let space = std::fs::File::open(format!("/run/netns/{name}")).unwrap();
        setns(space, CloneFlags::CLONE_NEWNET).unwrap();
    }
}

#[cfg(not(target_os = "linux"))]
fn entry(name: String) -> impl Fn() + Send + Sync + 'static {
    move || unreachable!("only Linux can have made the namespace {name}")
}

/// Some hosts, and the namespace of their clients. A host is identified by its *place*, which
/// counts from 0.
pub struct Namespaces {
    /// The name of each host's namespace.
    hosts: Vec<String>,
    /// The name of the namespace with the bridge and the clients.
    hub: String,
}

impl Namespaces {
    /// Makes hosts, or returns `None` after a notice if this machine does not allow it. With
    /// `CI=true` that is a failure.
    pub fn make(count: u8) -> Option<Self> {
        if !available(&[Need::Namespaces], "the partitions") {
            return None;
        }

        // The names differ between processes, and between the tests of one process.
        let set = MADE.fetch_add(1, Ordering::Relaxed);
        let name = |what: &str| format!("rumormill-{}-{set}-{what}", std::process::id());
        let made = Self {
            hosts: (1..=count).map(|place| name(&place.to_string())).collect(),
            hub: name("hub"),
        };

        // If a step fails, dropping `made` removes the finished parts.
        let done = made.add_hub() && (0..made.hosts.len()).all(|place| made.add_host(place));
        assert!(done, "`ip netns` works where namespaces can be made");
        Some(made)
    }

    /// Makes the namespace of the clients, with the bridge. Returns false if a step fails.
    fn add_hub(&self) -> bool {
        let hub = &self.hub;
        ip(&format!("netns add {hub}"))
            && ip(&format!("-n {hub} link add bridge type bridge"))
            && ip(&format!("-n {hub} addr add 10.77.0.254/24 dev bridge"))
            && ip(&format!("-n {hub} link set bridge up"))
            && ip(&format!("-n {hub} link set lo up"))
    }

    /// Makes the namespace of a host, and joins it to the bridge by a veth pair. The host's end is
    /// `eth0`, and the bridge's end is `v1` for place 0. Returns false if a step fails.
    fn add_host(&self, place: usize) -> bool {
        let hub = &self.hub;
        let space = &self.hosts[place];
        let port = format!("v{}", place + 1);
        ip(&format!("netns add {space}"))
            && ip(&format!("-n {hub} link add {port} type veth peer name eth0 netns {space}"))
            && ip(&format!("-n {hub} link set {port} master bridge up"))
            && ip(&format!("-n {space} addr add {}/24 dev eth0", Self::host(place)))
            && ip(&format!("-n {space} link set eth0 up"))
            && ip(&format!("-n {space} link set lo up"))
    }

    /// The address of a host.
    pub fn host(place: usize) -> IpAddr {
        let last = u8::try_from(place + 1).unwrap();
        [10, 77, 0, last].into()
    }

    /// The host that has this address from the start.
    pub fn place_of(ip: IpAddr) -> Option<usize> {
        (0..253).find(|place| Self::host(*place) == ip)
    }

    /// The address of the clients.
    pub const fn clients() -> IpAddr {
        IpAddr::V4(std::net::Ipv4Addr::new(10, 77, 0, 254))
    }

    /// The words of a command that runs a program on a host.
    pub fn wrapper(&self, place: usize) -> [&str; 4] {
        ["ip", "netns", "exec", &self.hosts[place]]
    }

    /// A function that moves its thread into the clients' namespace.
    pub fn entry(&self) -> impl Fn() + Send + 'static {
        entry(self.hub.clone())
    }

    /// A function that moves its thread to a host.
    pub fn entry_to(&self, place: usize) -> impl Fn() + Send + Sync + 'static {
        entry(self.hosts[place].clone())
    }

    /// Limits the uplink and the downlink of a host.
    pub fn limit(&self, place: usize, mbit: u32) {
        let rate = format!("root tbf rate {mbit}mbit burst 32kb latency 100ms");
        let uplink = format!("netns exec {} tc qdisc replace dev eth0 {rate}", self.hosts[place]);
        let downlink =
            format!("netns exec {} tc qdisc replace dev v{} {rate}", self.hub, place + 1);
        let done = ip(&uplink) && ip(&downlink);
        assert!(done, "links can be limited where hosts were made");
    }

    /// Lets a host send only packets without data, or all again. Its connections open meanwhile,
    /// and their bytes are lost.
    pub fn lose_bytes(&self, place: usize, are_lost: bool) {
        // The token bucket drops each packet that is larger than its burst.
        let burst = if are_lost { "80" } else { "32kb" };
        let rate = format!("root tbf rate 10mbit burst {burst} limit 32kb");
        let done =
            ip(&format!("netns exec {} tc qdisc replace dev eth0 {rate}", self.hosts[place]));
        assert!(done, "links can be limited where hosts were made");
    }

    /// Disconnects a host from all others.
    pub fn unplug(&self, place: usize) {
        self.set_link(place, "down");
    }

    /// Connects a host again after [`Self::unplug`].
    pub fn plug(&self, place: usize) {
        self.set_link(place, "up");
    }

    fn set_link(&self, place: usize, state: &str) {
        let done = ip(&format!("-n {} link set v{} {state}", self.hub, place + 1));
        assert!(done, "links can be set where hosts were made");
    }

    /// Replaces the IP of a host.
    pub fn renumber(&self, place: usize, new: IpAddr) {
        let done = ip(&format!("-n {} -4 addr flush dev eth0", self.hosts[place]))
            && ip(&format!("-n {} addr add {new}/24 dev eth0", self.hosts[place]));
        assert!(done, "addresses can be set where hosts were made");
    }

    /// Separates two hosts, or connects them again. Each sends its packets for the other to a MAC
    /// address that no host has. A route would make `connect` fail at once, unlike a real cut.
    pub fn cut(&self, one: usize, other: usize, apart: bool) {
        let action = if apart { "replace" } else { "del" };
        let mac = if apart { " lladdr 02:00:00:00:00:01 nud permanent" } else { "" };
        let set = |from: usize, to: usize| {
            ip(&format!("-n {} neigh {action} {} dev eth0{mac}", self.hosts[from], Self::host(to)))
        };

        let is_set_at_one = set(one, other);
        let is_set_at_other = set(other, one);
        assert!(is_set_at_one && is_set_at_other, "neighbours can be set where hosts were made");
    }

    /// Gives a host a route of this kind to another, such as `blackhole`.
    pub fn route(&self, from: usize, to: usize, kind: &str) {
        let done = ip(&format!("-n {} route add {kind} {}/32", self.hosts[from], Self::host(to)));
        assert!(done, "routes can be set where hosts were made");
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        for space in self.hosts.iter().chain([&self.hub]) {
            ip(&format!("netns del {space}"));
        }
    }
}
