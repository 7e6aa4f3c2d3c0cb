//! Starts the processes of all tests, and ends them with the test.
//!
//! A [`Sandbox`] is the launcher of one test: it has the directory, and makes the commands. A test keeps each process
//! as a [`Running`], or leaves them to a [`Network`], which knows them by their addresses.
//!
//! Only [`Running`] spawns, signals and kills a process that runs beside its test, so a test that fails leaves
//! none behind. The folders add the setups of their subjects, such as replicas without seeds, on top of these types.
//!
//! The launcher and [`Running`] are in the crate `benches/harness`, because the benchmarks use them too.

#[cfg(target_os = "linux")]
mod disk;
pub mod log;
mod network;
mod piped;
mod sandbox;

pub use ::harness::{CONFIG, Running, output};
#[cfg(target_os = "linux")]
pub use disk::StalledDisk;
pub use network::{Network, ask, ask_json, is_open, metric, wait_until_ready};
pub use piped::Piped;
pub use sandbox::{Sandbox, free_address, fresh_key};
