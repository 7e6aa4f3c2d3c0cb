//! Windows.

pub mod access;
pub mod files;
pub mod net;
#[cfg(feature = "programs")]
pub mod process;
pub mod runtime;
#[cfg(feature = "programs")]
pub mod service;
#[cfg(feature = "programs")]
pub mod terminal;
