//! How a node reaches others: over TCP and the system's DNS, or over the network of a test.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::memory::{Endpoint, Switch};
use super::partners::Partners;
use super::stream::{Stream, Traffic};
use super::{interfaces, names};
use crate::os;
use crate::proto::base::address::Addr;
use crate::proto::machine::OpenError;

/// The default is TCP. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Transport {
    /// Set if the node runs in the network of a test.
    pub in_memory: Option<InMemory>,
    pub traffic: Arc<Traffic>,
    /// Set if the node may choose another address.
    pub partners: Option<Arc<Partners>>,
}

/// The network of a test, and this node's host in it.
#[derive(Clone, Debug)]
pub(crate) struct InMemory {
    pub switch: Switch,
    pub host: IpAddr,
}

/// A port that takes connections.
#[derive(Debug)]
pub(crate) enum Listener {
    Tcp(TcpListener),
    Memory(mpsc::UnboundedReceiver<Endpoint>),
}

impl Transport {
    /// Waits for an incoming connection.
    pub(crate) async fn accept(&self, listener: &mut Listener) -> io::Result<Stream> {
        match listener {
            Listener::Tcp(listener) => {
                let (stream, from) = listener.accept().await?;
                Ok(Stream::tcp(stream, from, &self.traffic))
            }
            Listener::Memory(incoming) => match incoming.recv().await {
                Some(accepted) => Ok(Stream::in_memory(accepted, &self.traffic)),
                // The node has crashed.
                None => std::future::pending().await,
            },
        }
    }

    /// Opens a connection, without a handshake.
    pub(crate) async fn connect(&self, to: SocketAddr, is_probe: bool) -> io::Result<Stream> {
        if let Some(InMemory { switch, host }) = &self.in_memory {
            let end = switch.connect(*host, to).await?;
            return Ok(Stream::in_memory(end, &self.traffic));
        }

        let stream = connect(to, is_probe, os::LOCAL_REFUSAL_TIME).await?;
        Ok(Stream::tcp(stream, to, &self.traffic))
    }

    /// The addresses of a `HOST:PORT` that a user has given.
    pub(crate) async fn resolve(&self, text: &str) -> io::Result<Vec<SocketAddr>> {
        if self.in_memory.is_none() {
            return Ok(tokio::net::lookup_host(text).await?.collect());
        }

        let address = Addr::listed(text).map_err(io::Error::other)?;
        match address.socket() {
            Some(socket) => Ok(vec![socket]),
            None => Ok(self.look_up(address).await.unwrap_or_default()),
        }
    }

    /// As [`names::look_up`].
    pub(crate) async fn look_up(&self, to: Addr) -> Result<Vec<SocketAddr>, OpenError> {
        let Some(InMemory { switch, .. }) = &self.in_memory else {
            return names::look_up(to).await;
        };
        let host = to.name().and_then(|name| switch.look_up(&name)).ok_or(OpenError::Unresolved)?;
        Ok(vec![SocketAddr::new(host, to.port())])
    }
}

/// Connects over TCP. A probe delays its TCP ACKs, which saves two of eight packets. That matters
/// because a seed probes every newcomer.
///
/// `local_refusal` is for a system that is slow to refuse a connect to a closed port, as Windows
/// is. A connect to this machine counts as refused after that time.
pub(super) async fn connect(
    to: SocketAddr,
    is_probe: bool,
    local_refusal: Option<Duration>,
) -> io::Result<TcpStream> {
    let socket = if to.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if is_probe {
        os::delay_acks(&socket);
    }

    let connecting = socket.connect(to);
    match local_refusal {
        Some(limit) if interfaces::is_own(to.ip()) => {
            timeout(limit, connecting).await.map_err(|_| io::ErrorKind::ConnectionRefused)?
        }
        _ => connecting.await,
    }
}
