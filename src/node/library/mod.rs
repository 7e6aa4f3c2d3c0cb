//! The types that an application uses: a running node, its handles, and the handles of each
//! feature.

// These come first, so that rustdoc lists `start` before the other methods.
pub(super) mod peer;
pub(super) mod seed;

pub(super) mod claim;
pub(super) mod event_log;
pub(super) mod filter;
pub(super) mod handle;
pub(super) mod in_flight;
pub(super) mod members;
pub(super) mod metrics;
pub(super) mod peer_status;
pub(super) mod peer_subscriptions;
pub(super) mod publisher;
pub(super) mod reconfigure;
pub(super) mod requests;
pub(super) mod store;
pub(super) mod typed;
