//! Windows.

pub(crate) mod access;
pub(crate) mod files;
pub(crate) mod net;
#[cfg(feature = "programs")]
pub(crate) mod process;
pub(crate) mod runtime;
#[cfg(feature = "programs")]
pub(crate) mod service;
#[cfg(feature = "programs")]
pub(crate) mod terminal;
