//! The state machines: everything that decides, without sockets, files, clocks, threads or global
//! randomness (docs/architecture.md). So `proto` imports nothing from the rest of the crate.
//!
//! The folders are layers, and each imports only from those before it: `base`, `membership`,
//! `message`, `machine`, `flow`, then `gossip` and `kv`, and then `peer` and `seed`.

pub mod base;
pub(crate) mod flow;
pub mod gossip;
pub mod kv;
pub mod machine;
pub mod membership;
pub mod message;
pub mod peer;
pub mod seed;
