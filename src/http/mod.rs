//! The HTTP API (docs/reference/http.md), for a program that serves it for its own peer or seed. Needs
//! the feature `http`.
//!
//! [`peer_routes`] and [`seed_routes`] return the routes of a node, and [`serve`] serves them behind a
//! [`Gate`]. Routes decide nothing. Each copies data from a node or sends it a command, and formats the
//! result.
//!
//! ```
#![doc = include_str!("../example_setup.txt")]
//! use rumormill::http::{Gate, Source, over_limits_of, peer_routes, serve};
//!
//! let listener = rumormill::bind("127.0.0.1:0".parse()?).await?;
//! let gate = Gate::new(None, listener.local_addr()?.ip());
//! // `GET /events` shows this log. `Setup::with_log` or `Port::with_log` connects a node to it.
//! let routes = peer_routes(peer.handle(), rumormill::EventLog::default());
//! let (over_limit, stop) = (over_limits_of(&peer.handle()), std::future::pending());
//! tokio::spawn(serve(Source::Own(listener), routes, gate, over_limit, stop));
//! # Ok(()) }
//! ```

// | module | job |
// | --- | --- |
// | `server`, `connection_limits` | accept connections, and bound their number |
// | `lanes`, `long_requests`, `inquiries` | keep room for the node, for locks and for probes of health |
// | `budget`, `text`, `open_views` | bound the memory of all clients |
// | `client_stream`, `client_socket`, `sent_body` | read and write one connection |
// | `checked_routes`, `auth`, `cross_site`, `cors` | which requests reach a route |
// | `stages` | the answers of a process that is starting |
// | `routing` | one type for all handlers |
// | `request_body` | the body of a request, and the checks against the description |
// | `answer`, `openapi` | JSON answers and errors; the description of the API |
// | `peer`, `seed`, `metrics`, `dashboard` | the routes of the two programs |
// | `store`, `keys`, `key_watch`, `dump`, `export`, `import` | the key-value store |
// | `claims` | names that one member holds at a time |
// | `metadata`, `condition`, `fence` | causal metadata; conditional requests; requests of a holder |
// | `sse`, `event_stream` | the log, and any other stream of events |

mod accept;
mod answer;
mod answerers;
mod auth;
mod budget;
mod checked_routes;
mod claims;
mod client_socket;
mod client_stream;
mod condition;
mod connection_limits;
mod copies;
mod cors;
mod cross_site;
mod dashboard;
mod dump;
mod event_stream;
mod export;
mod fence;
mod gossip;
mod import;
mod import_lines;
mod inquiries;
mod key_watch;
mod keys;
mod lanes;
mod lasting_streams;
mod long_requests;
mod member_feed;
mod members;
mod metadata;
mod metrics;
mod open_views;
mod openapi;
mod peer;
mod queries;
mod request_body;
mod route;
mod routing;
mod seed;
mod sent_body;
mod server;
mod spread;
mod sse;
mod stages;
mod store;
mod store_routes;
mod tags;
mod text;

pub use answer::{OverLimit, over_limits_of};
pub use auth::Gate;
pub use checked_routes::within;
pub use cors::{NoOrigin, Origin, Origins};
pub use openapi::description;
pub use peer::routes as peer_routes;
pub use seed::routes as seed_routes;
pub use server::{Source, serve};
#[cfg(feature = "programs")]
pub(crate) use {
    lanes::Lanes,
    server::serve_stages,
    stages::{LOADING, Stages},
};
