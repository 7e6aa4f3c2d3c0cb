//! Network namespaces on a bridge, each with one thread and a link whose rate can be limited.
//!
//! The namespaces have no names. The kernel removes them when the process ends, however it ends.

use std::fs;
use std::io::{self, Write};
use std::net::IpAddr;
use std::process::{Command, Stdio};

use nix::sched::{CloneFlags, unshare};

use crate::host::Host;

/// The token bucket of each direction of a link, without its rate.
pub const BUCKET: &str = "burst 16k latency 50ms";

/// Runs `ip` or `tc` in the namespace of this thread, with one command a line.
fn batch(program: &str, commands: &str) -> io::Result<()> {
    let mut child = Command::new(program)
        .args(["-batch", "-"])
        .stdin(Stdio::piped())
        .spawn()
        .map_err(|error| io::Error::other(format!("{program}: {error}")))?;
    writeln!(child.stdin.take().unwrap(), "{commands}")?;
    match child.wait()?.success() {
        true => Ok(()),
        false => Err(io::Error::other(format!("{program} failed: {commands}"))),
    }
}

fn limit(device: &str, mbit: f64) -> io::Result<()> {
    batch("tc", &format!("qdisc replace dev {device} root tbf rate {mbit}mbit {BUCKET}"))
}

/// Moves this thread into a new namespace with a bridge. [`Space::new`] needs that of the main
/// thread.
pub fn make_bridge() -> io::Result<()> {
    unshare(CloneFlags::CLONE_NEWNET)?;
    batch("ip", "link add bridge type bridge\nlink set bridge up")
}

/// Checks that this process can make namespaces and limit links.
pub fn check() -> io::Result<()> {
    std::thread::spawn(|| make_bridge().and_then(|()| limit("bridge", 1.0))).join().unwrap()
}

/// The bytes that have crossed a link, as its node sees them.
#[derive(Clone, Copy)]
pub struct Traffic {
    pub sent: u64,
    pub received: u64,
}

/// The namespace of one node.
pub struct Space {
    pub host: Host,
    pub ip: IpAddr,
    /// The bridge's end of the link.
    device: String,
}

impl Space {
    /// Makes a namespace with an unlimited link. `number` is the last byte of its address.
    pub async fn new(number: u8) -> Self {
        let (ip, device) = (IpAddr::from([10, 77, 0, number]), format!("v{number}"));
        let commands = format!(
            "link add eth0 type veth peer name {device} netns {}
             addr add {ip}/24 dev eth0
             link set eth0 up
             link set lo up",
            std::process::id()
        );
        let host = Host::alone();
        let enter = async move {
            unshare(CloneFlags::CLONE_NEWNET)?;
            batch("ip", &commands)
        };
        host.run(enter).await.unwrap();
        batch("ip", &format!("link set {device} master bridge up")).unwrap();
        Self { host, ip, device }
    }

    /// Limits both directions of the link to this rate in Mbit/s.
    pub async fn limit(&self, mbit: f64) {
        limit(&self.device, mbit).unwrap();
        self.host.run(async move { limit("eth0", mbit) }).await.unwrap();
    }
}

/// The interface counters of these namespaces.
pub fn traffic(spaces: &[Space]) -> Vec<Traffic> {
    let devices = fs::read_to_string("/proc/thread-self/net/dev").unwrap();
    let of = |space: &Space| {
        let name = format!("{}:", space.device);
        let line = devices.lines().find_map(|line| line.trim().strip_prefix(&name)).unwrap();
        let column = |place| line.split_whitespace().nth(place).unwrap().parse().unwrap();
        // The bridge's end receives what the node sends.
        Traffic { sent: column(0), received: column(8) }
    };
    spaces.iter().map(of).collect()
}
