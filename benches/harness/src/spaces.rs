//! Network namespaces with one thread each: on a bridge whose links can be limited, or at a router with delay.
//!
//! The namespaces have no names. The kernel removes them when the process ends, however it ends.

use std::fs::{self, File};
use std::io::{self, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use nix::sched::{CloneFlags, setns, unshare};
use tappers::{Interface, Tun};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::host::Host;
use crate::router::Router;

/// The router of this process. Without one, namespaces are on the bridge.
pub static ROUTER: OnceLock<Router> = OnceLock::new();

/// The address of a peer's API in its own namespace. The requests of its clients use no link.
pub const HTTP: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 8000);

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
    pub number: u8,
    /// The bridge's end of the link.
    device: String,
    /// The folder of the namespace's thread in `/proc`.
    thread: PathBuf,
}

impl Space {
    /// Makes a namespace with an unlimited link. `number` is the last byte of its address.
    pub async fn new(number: u8) -> Self {
        let (ip, device) = (IpAddr::from([10, 77, 0, number]), format!("v{number}"));
        let veth =
            format!("link add eth0 type veth peer name {device} netns {}", std::process::id());
        let host = Host::alone();
        let enter = async move {
            unshare(CloneFlags::CLONE_NEWNET)?;
            if let Some(router) = ROUTER.get() {
                router.attach(number, Tun::new_named(Interface::new("eth0")?)?);
                batch("ip", "link set eth0 txqueuelen 20000")?;
            } else {
                batch("ip", &veth)?;
            }
            batch("ip", &format!("addr add {ip}/24 dev eth0\nlink set eth0 up\nlink set lo up"))?;
            fs::read_link("/proc/thread-self")
        };
        let thread = Path::new("/proc").join(host.run(enter).await.unwrap());
        if ROUTER.get().is_none() {
            batch("ip", &format!("link set {device} master bridge up")).unwrap();
        }
        Self { host, ip, number, device, thread }
    }

    /// Calls a function in this namespace. The processes that the function starts stay there.
    pub fn enter(&self, function: impl FnOnce()) {
        let outside = File::open("/proc/thread-self/ns/net").unwrap();
        let inside = File::open(self.thread.join("ns/net")).unwrap();
        setns(inside, CloneFlags::CLONE_NEWNET).unwrap();
        function();
        setns(outside, CloneFlags::CLONE_NEWNET).unwrap();
    }

    /// Limits both directions of the link to this rate in Mbit/s. At a router only the uplink has a limit.
    pub async fn limit(&self, mbit: f64) {
        if ROUTER.get().is_none() {
            limit(&self.device, mbit).unwrap();
        }
        self.host.run(async move { limit("eth0", mbit) }).await.unwrap();
    }

    /// The time that this many bytes take to another namespace, over a TCP connection that is open.
    pub async fn transfer_time(&self, to: &Self, bytes: usize) -> Duration {
        let listener = to.host.run(TcpListener::bind((to.ip, 0))).await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut sender = self.host.run(TcpStream::connect(address)).await.unwrap();
        let (mut receiver, _) = listener.accept().await.unwrap();
        sender.set_nodelay(true).unwrap();
        let (sent, mut received, start) = (vec![0; bytes], vec![0; bytes], Instant::now());
        tokio::try_join!(sender.write_all(&sent), receiver.read_exact(&mut received)).unwrap();
        start.elapsed()
    }
}

/// The interface counters of these namespaces.
pub fn traffic(spaces: &[Space]) -> Vec<Traffic> {
    let of = |space: &Space| {
        let devices = fs::read_to_string(space.thread.join("net/dev")).unwrap();
        let line = devices.lines().find_map(|line| line.trim().strip_prefix("eth0:")).unwrap();
        let column = |place| line.split_whitespace().nth(place).unwrap().parse().unwrap();
        Traffic { received: column(0), sent: column(8) }
    };
    spaces.iter().map(of).collect()
}
