//! Reserves ports that must be known in advance. Each has a socket that is bound and never listens.
//! The system then gives the port to no other program and refuses connections to it, but a process
//! may still listen there, as often as the test wants.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU16, Ordering};

use tokio::net::TcpSocket;

/// A reserved loopback address.
pub struct Reserved {
    pub addr: SocketAddr,
    _socket: TcpSocket,
}

impl Reserved {
    pub fn new() -> Self {
        Self::on(Ipv4Addr::LOCALHOST)
    }

    pub fn on(host: Ipv4Addr) -> Self {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_reuseaddr(true).unwrap();
        socket.bind((host, 0).into()).unwrap();
        Self { addr: socket.local_addr().unwrap(), _socket: socket }
    }
}

/// A loopback IP that no other test uses. A network still calls a peer that was killed, and at a
/// shared IP that port may belong to another test by then.
pub fn own_host() -> Ipv4Addr {
    static TAKEN: AtomicU16 = AtomicU16::new(1);
    let [high, low] = TAKEN.fetch_add(1, Ordering::Relaxed).to_be_bytes();
    // Two suites may run side by side.
    let suite = u8::try_from(1 + std::process::id() % 254).unwrap();
    Ipv4Addr::new(127, suite, high, low)
}
