//! The routes of the two programs, except those of the store and the dashboard. `peer` and `seed`
//! put them together.

pub(super) mod answerers;
pub(super) mod claims;
pub(super) mod event_stream;
pub(super) mod gossip;
pub(super) mod member_feed;
pub(super) mod members;
mod message_events;
pub(super) mod metrics;
pub(super) mod peer;
mod publishing;
pub(super) mod queries;
pub(super) mod seed;
pub(super) mod spread;
pub(super) mod tags;
