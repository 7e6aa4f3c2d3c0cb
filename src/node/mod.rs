//! The tokio hosts that run a machine, and the library's handles for them.
//!
//! Programs use a [`Peer`] or a [`Seed`].

// | folder | job |
// | --- | --- |
// | `host` | runs either machine, with its connections, its disk and its log |
// | `library` | the types that an application uses |
// | `callers` | the callers that wait for answers, and the queues of subscribers |

pub(crate) mod callers;
pub(crate) mod host;
mod library;
#[cfg(test)]
mod tests;
pub(crate) mod timings;

use std::io;
use std::net::{Ipv6Addr, SocketAddr};

use rand::TryRng;
use rand::rngs::SysRng;
use tokio::net::{TcpListener, TcpSocket};

pub use callers::message_reader::Received;
#[cfg(feature = "http")]
pub(crate) use callers::publish_line::Accepted;
#[cfg(feature = "http")]
pub(crate) use callers::recent::{BatchLimit, Recent, SizedNews};
pub use callers::recent::{Follower, Missed, News};
pub use callers::request_queue::Reply;
#[cfg(feature = "durable")]
pub(crate) use host::disk::Disk;
pub(crate) use host::inbox::Hosted;
#[cfg(feature = "http")]
pub(crate) use host::listener::MAX_CLIENTS;
pub use host::listener::Port;
pub(crate) use host::log::{Log, NodeLog};
pub(crate) use host::place::{Place, PlaceGuard};
pub(crate) use host::platform::Platform;
pub use library::claim::Claim;
pub use library::event_log::{EventLog, Logged};
pub use library::filter::Filter;
pub(crate) use library::handle::Loaded;
pub use library::handle::{Handle, Node, StartError, Stopped};
pub use library::members::{Member, Members};
pub use library::metrics::{Metric, MetricKind};
pub(crate) use library::peer::CarriedState;
pub use library::peer::{Peer, PeerHandle};
pub use library::peer_status::PeerStatus;
#[cfg(feature = "http")]
pub(crate) use library::peer_subscriptions::MemberDiffs;
pub use library::peer_subscriptions::{MemberEvents, Messages, TagChanges};
pub use library::publisher::PublishManyError;
#[cfg(feature = "http")]
pub(crate) use library::publisher::whole_payload;
pub use library::reconfigure::ChangeError;
pub use library::requests::{Request, RequestError, Requests};
pub use library::seed::{Seed, SeedHandle, SeedStatus};
pub use library::store::{Found, Store, Written};
pub use library::typed::Values;

/// Maximum number of connections that wait to be accepted.
const BACKLOG: u32 = 4_096;

/// Listens on an address. Port 0 picks any free port, and `::` means all IPv4 and IPv6 addresses.
///
/// # Errors
///
/// Fails if the address cannot be used, for example because the port is in use.
pub async fn bind(listen: SocketAddr) -> io::Result<TcpListener> {
    let socket = if listen.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };

    // Windows, and Linux with `bindv6only`, would leave out IPv4, which a node may advertise.
    if listen.ip() == Ipv6Addr::UNSPECIFIED {
        socket2::SockRef::from(&socket).set_only_v6(false)?;
    }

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
