//! The state machines: everything that decides, without sockets, files, clocks, threads or global
//! randomness (docs/architecture.md). So `proto` imports nothing from the rest of the crate.

pub mod address;
pub(crate) mod calls;
pub mod change;
pub mod claims;
pub mod clocks;
pub mod commands;
pub mod config;
mod cow_map;
pub mod event;
mod frames;
pub mod gossip;
pub mod hex;
pub mod identity;
mod ignored_in_eq;
pub mod kv;
pub mod limits;
pub(crate) mod log_dedup;
pub mod machine;
pub mod message;
pub mod network;
pub mod operator;
pub mod peer;
#[cfg(feature = "planted")]
#[doc(hidden)]
pub mod planted;
#[cfg(not(feature = "planted"))]
mod planted;
pub mod registry;
pub mod seed;
pub mod seed_list;
pub mod signature;
pub mod tags;
pub mod time;
pub mod timers;
pub mod topology;
mod turn;

#[doc(hidden)] // the names of these modules in earlier releases
pub use {commands as roles, operator as order};
