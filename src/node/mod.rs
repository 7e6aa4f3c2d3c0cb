//! The tokio hosts that run a machine, and the library's handles for them.
//!
//! `host` runs either machine, `connection` is one of its connections, and `listener` accepts new
//! ones. Programs use a [`Peer`] or a [`Seed`].

// These come first, so that rustdoc lists `start` before the other methods.
mod peer;
mod seed;

mod backlog;
mod claim;
mod claim_waiters;
mod connection;
mod connection_limits;
mod connections;
mod disk;
mod event_log;
mod handle;
mod history;
mod host;
mod in_flight;
mod inbox;
mod keeper;
mod kept_files;
mod latest;
mod listener;
mod log;
mod members;
#[cfg(feature = "http")]
pub(crate) mod message_feed;
mod metrics;
mod named_contacts;
pub(crate) mod own_entry;
mod peer_status;
mod peer_subscriptions;
mod place;
mod platform;
mod publisher;
mod queue;
#[cfg(feature = "http")]
mod read_marks;
mod recent;
mod reconfigure;
mod request_queue;
mod requests;
mod store;
mod subscription;
pub(crate) mod tag_keeper;
#[cfg(test)]
mod tests;
mod typed;
mod waiters;
#[cfg(feature = "http")]
pub(crate) mod wakers;

use std::io;
use std::net::SocketAddr;

use rand::TryRng;
use rand::rngs::SysRng;
use tokio::net::{TcpListener, TcpSocket};

pub use backlog::Received;
pub use claim::Claim;
#[cfg(feature = "durable")]
pub(crate) use disk::Disk;
pub use event_log::{EventLog, Logged};
pub(crate) use handle::Loaded;
pub use handle::{Handle, Node, StartError, Stopped};
pub(crate) use inbox::Hosted;
#[cfg(feature = "http")]
pub(crate) use listener::MAX_CLIENTS;
pub use listener::Port;
pub(crate) use log::{Log, NodeLog};
pub use members::{Member, Members};
pub use metrics::{Metric, MetricKind};
pub(crate) use peer::Belongings;
pub use peer::{Peer, PeerHandle};
pub use peer_status::PeerStatus;
#[cfg(feature = "http")]
pub(crate) use peer_subscriptions::MemberDiffs;
pub use peer_subscriptions::{MemberEvents, Messages, TagChanges};
pub(crate) use place::{Place, PlaceGuard};
pub(crate) use platform::Platform;
pub use publisher::Publisher;
#[cfg(feature = "http")]
pub(crate) use recent::Recent;
pub use recent::{Follower, Missed, News};
pub use reconfigure::ChangeError;
pub use request_queue::Reply;
pub use requests::{Request, RequestError, Requests};
pub use seed::{Seed, SeedHandle, SeedStatus};
pub use store::{Found, Store, Written};
pub use typed::Values;

/// Maximum number of connections that wait to be accepted.
const BACKLOG: u32 = 4_096;

/// Listens on an address. Port 0 takes any free port.
///
/// # Errors
///
/// If the address cannot be used, for example because the port is taken.
pub async fn bind(listen: SocketAddr) -> io::Result<TcpListener> {
    let socket = if listen.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    listen_at(socket, listen)
}

/// Listens on all IPv4 and IPv6 addresses, whatever the system's default for `::` is.
#[cfg(feature = "programs")]
pub(crate) fn bind_both_families(port: u16) -> io::Result<TcpListener> {
    let socket = TcpSocket::new_v6()?;
    socket2::SockRef::from(&socket).set_only_v6(false)?;
    listen_at(socket, (std::net::Ipv6Addr::UNSPECIFIED, port).into())
}

fn listen_at(socket: TcpSocket, listen: SocketAddr) -> io::Result<TcpListener> {
    crate::os::allow_rebinding(&socket)?;
    socket.bind(listen)?;
    socket.listen(BACKLOG)
}

/// The seed for the random numbers of a machine.
pub(crate) fn random_seed() -> u64 {
    // If the system's generator fails, any number will do. It drives only jitter and random
    // choices, never secrets.
    SysRng.try_next_u64().unwrap_or_else(|_| u64::from(std::process::id()))
}
