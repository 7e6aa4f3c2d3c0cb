//! The HTTP API (docs/reference/http.md), for programs that serve it for an embedded peer or seed.
//! Requires the `http` feature.
//!
//! [`peer_routes`] and [`seed_routes`] return a node's routes, and [`serve`] serves them behind a
//! [`Gate`]. Routes make no decisions. Each one reads data from the node or sends it a command, and
//! formats the result.
//!
//! ```
#![doc = include_str!("../example_setup.txt")]
//! use rumormill::http::{Gate, Source, over_limits_of, peer_routes, serve};
//!
//! let listener = rumormill::bind("127.0.0.1:0".parse()?).await?;
//! let gate = Gate::new(None, listener.local_addr()?.ip());
//! // `GET /events` shows this log. `Setup::with_log` connects a node to it.
//! let routes = peer_routes(peer.handle(), rumormill::EventLog::default());
//! let over_limit = over_limits_of(&peer.handle());
//! let stop = std::future::pending();
//! tokio::spawn(serve(Source::Own(listener), routes, gate, over_limit, stop));
//!
//! // An embedded seed has routes too.
//! let routes = rumormill::http::seed_routes(seed.handle(), rumormill::EventLog::default());
//! # Ok(()) }
//! ```

// | module | job |
// | --- | --- |
// | `server` | accepts connections, and takes each request to its route |
// | `route` | the lane, the waits and the streaming of each route |
// | `guards` | access, and the limits on memory and work |
// | `routes`, `store`, `dashboard` | the handlers |
// | `answer`, `code` | JSON answers, streams of events, and errors with their codes |
// | `openapi` | the description of the API |

mod answer;
pub(crate) mod code;
mod dashboard;
mod guards;
pub(crate) mod json;
mod openapi;
pub(crate) mod outer_lock;
mod route;
mod routes;
mod server;
mod store;
pub(crate) mod views;

pub use answer::{OverLimit, over_limits_of};
pub use guards::auth::Gate;
pub use guards::cors::{NoOrigin, Origin, Origins};
pub use openapi::description;
pub use routes::peer::routes as peer_routes;
pub use routes::seed::routes as seed_routes;
pub use server::checked_routes::within;
pub use server::{Source, serve};
#[cfg(feature = "programs")]
pub(crate) use {
    guards::budget::wake_under_load,
    server::lanes::Lanes,
    server::serve_stages,
    server::stages::{LOADING, Stages},
};
