//! Linux, macOS and other Unix systems.

pub mod access;
pub mod files;
pub mod net;
#[cfg(feature = "programs")]
pub mod process;
pub mod runtime;
#[cfg(feature = "programs")]
pub mod service;
#[cfg(target_os = "linux")]
mod tcp_state;
#[cfg(feature = "programs")]
pub mod terminal;
