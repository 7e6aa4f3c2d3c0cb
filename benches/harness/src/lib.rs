//! Starts the processes of the tests and the benchmarks, and loads and measures those of the
//! benchmarks.
//!
//! A [`Launcher`] has the folder of a network, and makes the commands of its seeds and peers. [`Running`] starts,
//! signals and ends each process. These parts work on each system, as do [`ports`] and [`wait`].
//!
//! The rest serves the benchmarks, and needs Linux. A `Cluster` keeps the seeds and peers of a launcher, and `Servers`
//! keeps the processes of a rival such as etcd. Each kills its processes when it is dropped.

mod command;
mod launcher;
pub mod ports;
mod running;
pub mod wait;

pub use self::command::clean_command;
pub use self::launcher::{CONFIG, Launch, Launcher, generate_key};
pub use self::ports::free_addresses;
pub use self::running::{Running, output};

#[cfg(target_os = "linux")]
pub mod client;
#[cfg(target_os = "linux")]
mod cluster;
#[cfg(target_os = "linux")]
pub mod figures;
#[cfg(target_os = "linux")]
pub mod host;
#[cfg(target_os = "linux")]
pub mod load;
#[cfg(target_os = "linux")]
pub mod router;
#[cfg(target_os = "linux")]
mod servers;
#[cfg(target_os = "linux")]
pub mod spaces;
#[cfg(target_os = "linux")]
pub mod subscribers;
#[cfg(target_os = "linux")]
pub mod usage;

#[cfg(target_os = "linux")]
pub use self::{
    cluster::{Cluster, Node, SEEDS},
    servers::Servers,
};
