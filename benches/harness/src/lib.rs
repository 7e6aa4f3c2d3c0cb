//! Starts, loads and measures processes for the benchmarks.
//!
//! Three types start processes. A [`Process`] is one of any program. A [`Cluster`] has seeds and peers in one folder,
//! and [`Servers`] has those of a rival such as etcd. Each kills its processes when it is dropped.

#![cfg(target_os = "linux")]

pub mod client;
mod cluster;
pub mod figures;
pub mod host;
pub mod load;
mod process;
pub mod router;
mod servers;
pub mod spaces;
pub mod subscribers;
pub mod usage;

pub use self::cluster::{Cluster, Launch, Node, SEEDS};
pub use self::process::{Process, free_addresses};
pub use self::servers::Servers;
