//! Reserves ports that must be known in advance. Each has a socket that is bound and never listens.
//! The system then gives the port to no other program and refuses connections to it, but a process
//! may still listen there, as often as the test wants.

use std::net::SocketAddr;

use tokio::net::TcpSocket;

/// A reserved loopback address.
pub struct Reserved {
    pub addr: SocketAddr,
    _socket: TcpSocket,
}

impl Reserved {
    pub fn new() -> Self {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_reuseaddr(true).unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        Self { addr: socket.local_addr().unwrap(), _socket: socket }
    }
}
