//! Reserves ports that must be known in advance. Each has a socket that is bound and never listens.
//! The system then gives the port to no other program and refuses connections to it, but a process
//! may still listen there, as often as the test wants.
//!
//! macOS and Windows let no process listen at such a port. There a test gets an unused port below
//! those that the system assigns by itself.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::ops::Range;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU16, Ordering};

use tokio::net::TcpSocket;

/// Ports that Linux, macOS and Windows by default give to no socket that asks for any port.
const UNASSIGNED: Range<u16> = 10_000..30_000;

/// Whether a process may listen at a port that another socket has bound.
static SHARES_PORTS: LazyLock<bool> = LazyLock::new(|| {
    let held = Reserved::held(Ipv4Addr::LOCALHOST);
    cfg!(target_os = "linux") && TcpListener::bind(held.addr).is_ok()
});

/// A reserved loopback address.
pub struct Reserved {
    pub addr: SocketAddr,
    _socket: Option<TcpSocket>,
}

impl Reserved {
    #[expect(clippy::new_without_default, reason = "each call takes another port")]
    pub fn new() -> Self {
        Self::on(Ipv4Addr::LOCALHOST)
    }

    pub fn on(host: Ipv4Addr) -> Self {
        if *SHARES_PORTS { Self::held(host) } else { Self::unassigned(host) }
    }

    /// Finds a port of [`UNASSIGNED`] that is free now. No socket holds it afterwards.
    fn unassigned(host: Ipv4Addr) -> Self {
        // All tests of a process share this count, so each gets another port.
        static TRIED: AtomicU16 = AtomicU16::new(0);
        // Two suites may run side by side, so the id of the process selects the first port.
        let first = std::process::id() as usize % 19 * 1_000;

        for _ in UNASSIGNED {
            let place = first + usize::from(TRIED.fetch_add(1, Ordering::Relaxed));
            let addr = SocketAddr::from((host, UNASSIGNED.cycle().nth(place).unwrap()));
            if can_bind(addr) {
                return Self { addr, _socket: None };
            }
        }
        panic!("a free port");
    }

    /// Lets the system choose a port, and holds it with a socket that does not listen.
    fn held(host: Ipv4Addr) -> Self {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_reuseaddr(true).unwrap();
        socket.bind((host, 0).into()).unwrap();
        Self { addr: socket.local_addr().unwrap(), _socket: Some(socket) }
    }
}

/// Addresses on loopback that were reserved until a moment ago, in ascending order.
pub fn free_addresses(count: usize) -> Vec<SocketAddr> {
    let held: Vec<_> = (0..count).map(|_| Reserved::new()).collect();
    let mut free: Vec<_> = held.iter().map(|reserved| reserved.addr).collect();
    free.sort();
    free
}

fn can_bind(addr: SocketAddr) -> bool {
    TcpSocket::new_v4().unwrap().bind(addr).is_ok()
}

/// A loopback IP that no other test uses. A network still calls a peer that was killed, and at a
/// shared IP that port may belong to another test by then. macOS has only 127.0.0.1, so its tests
/// share that.
pub fn own_host() -> Ipv4Addr {
    static TAKEN: AtomicU16 = AtomicU16::new(1);
    let [high, low] = TAKEN.fetch_add(1, Ordering::Relaxed).to_be_bytes();
    // Two suites may run side by side, so the id of the process selects the second byte.
    let suite = u8::try_from(1 + std::process::id() % 254).unwrap();

    let own = Ipv4Addr::new(127, suite, high, low);
    if can_bind((own, 0).into()) { own } else { Ipv4Addr::LOCALHOST }
}
