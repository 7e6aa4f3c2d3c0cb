//! A client of the key-value store over HTTP, for programs without a replica
//! (docs/reference/http.md).
//!
//! ```no_run
//! # async fn example() -> Result<(), rumormill::client::ClientError> {
//! use rumormill::client::Client;
//!
//! // Two replicas: if one is gone or lags behind, the client asks the other.
//! let mut store = Client::new(["127.0.0.1:8000", "127.0.0.1:8001"]);
//! store.put("colour", "blue").await?;
//! let found = store.get("colour").await?;
//! assert_eq!(found.map(|found| found.value), Some("blue".into()));
//! # Ok(())
//! # }
//! ```
//!
//! A [`Client`] is one session. Each request carries causal metadata: the writes that the client
//! has seen. So no replica returns older data to it, and its writes replace only values that it has
//! seen. A write that may have been applied is never retried.

#[cfg(feature = "programs")]
mod own_socket;
mod servers;
mod store;

pub use self::servers::{ClientError, Event, Events};
pub use self::store::{Attempt, Change, Client, Found, Watch, Written};
#[cfg(feature = "programs")]
pub(crate) use self::store::{encoded, path_of};
