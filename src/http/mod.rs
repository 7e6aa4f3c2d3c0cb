//! The HTTP API (docs/reference/http.md): JSON over one listener. Routes decide nothing. Each
//! copies data from a node or sends it a command, and formats the result.
//!
//! | module | job |
//! | --- | --- |
//! | `server` | accepts connections, limits them, reads and writes each |
//! | `auth` | which requests are allowed; pages of other sites |
//! | `answer`, `openapi` | JSON answers and errors; the description of the API |
//! | `peer`, `seed`, `metrics`, `dashboard` | the routes of the two programs |
//! | `store`, `keys`, `dump`, `backup` | the key-value store |
//! | `claims` | names that one member holds at a time |
//! | `metadata`, `condition` | causal metadata; conditional requests |
//! | `event_stream` | the log, and any other stream of events |

mod accept;
mod answer;
mod auth;
mod claims;
mod condition;
mod dashboard;
mod dump;
mod event_stream;
mod export;
mod import;
mod keys;
mod metadata;
mod metrics;
mod openapi;
mod peer;
mod seed;
mod server;
mod store;

pub use answer::{OverLimit, over_limits_of};
pub use auth::{Gate, NoOrigin, Origin, Origins};
pub use openapi::description;
pub use peer::routes as peer_routes;
pub use seed::routes as seed_routes;
pub use server::{Source, serve, within};
