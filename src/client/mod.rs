//! An HTTP client for the key-value store, for programs that have no replica
//! (docs/reference/http.md). Requires the `client` feature.
//!
//! A [`Client`] is one session. Each request carries causal metadata, which records the writes that
//! the client has seen. As a result, no replica returns older data to the client, and its writes
//! replace only values that it has seen. A write that may have taken effect is never retried.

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
pub(crate) use self::publish::{Payloads, Unpublished};
pub use self::store::{Attempt, Client, Found, Written};
#[cfg(feature = "programs")]
pub(crate) use self::store::{encoded, path_of, with_query};
pub use self::watch::{Change, Watch};
