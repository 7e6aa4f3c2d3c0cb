//! A client of the key-value store over HTTP, for programs without a replica
//! (docs/reference/http.md). Needs the feature `client`.
//!
//! A [`Client`] is one session. Each request carries causal metadata: the writes that the client
//! has seen. So no replica returns older data to it, and its writes replace only values that it has
//! seen. A write that may have been applied is never retried.

#[cfg(feature = "programs")]
mod bulk;
mod connection;
mod error;
mod events;
#[cfg(feature = "programs")]
mod own_socket;
#[cfg(feature = "programs")]
mod publish;
mod servers;
mod store;
mod watch;

pub use self::error::ClientError;
pub use self::events::{Event, Events};
#[cfg(feature = "programs")]
pub(crate) use self::publish::Unpublished;
pub use self::store::{Attempt, Client, Found, Written};
#[cfg(feature = "programs")]
pub(crate) use self::store::{encoded, path_of, with_query};
pub use self::watch::{Change, Watch};
