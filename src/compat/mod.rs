//! Names and paths of earlier releases, so that programs written against them still compile.
//!
//! Each module here has what one module of the crate once had. That module re-exports it with a single
//! `pub use crate::compat::…::*`. No other code uses these names; `tests/api/architecture.rs` checks it.

#[cfg(feature = "client")]
mod client;
pub(crate) mod net;
pub(crate) mod proto;
