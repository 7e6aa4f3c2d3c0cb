//! Starts the processes of all tests, and ends them with the test.
//!
//! A [`Sandbox`] is a directory with a CONFIG, and makes the commands. A test keeps each process as a
//! [`Running`], or leaves them to a [`Network`], which knows them by their addresses.
//!
//! Only [`Running`] spawns, signals and kills a process that runs beside its test, so a test that fails leaves
//! none behind. The folders add the setups of their subjects, such as replicas without seeds, on top of these types.

#[cfg(target_os = "linux")]
mod disk;
pub mod log;
mod network;
mod process;
mod sandbox;

#[cfg(target_os = "linux")]
pub use disk::StalledDisk;
pub use network::{Network, ask, ask_json, is_open, metric, wait_until_ready};
pub use process::{Piped, Running, output};
pub use sandbox::{CONFIG, Sandbox, free_address, fresh_key};
