//! Programs that use locks, messages, tags and the store together (docs/design/order.md). All networks have a key.

pub mod cluster;
mod conflicts;
mod counters;
mod defaults;
mod fences;
mod last_holders;
mod lost_writes;
mod machines;
mod notices;
mod one_server;
mod python;
