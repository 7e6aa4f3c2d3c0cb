//! The checks of a request. `auth`, `cross_site` and `cors` decide about access. The others bound
//! the memory, the connections and the work of clients (docs/design/load.md).

pub(super) mod auth;
pub(super) mod budget;
pub(super) mod connection_limits;
pub(super) mod cors;
pub(super) mod cross_site;
pub(super) mod inquiries;
pub(super) mod long_requests;
pub(super) mod open_views;
pub(super) mod request_body;
