//! The past: the names and types of earlier releases, and the encoding of earlier protocol
//! versions.
//!
//! | file | job |
//! | --- | --- |
//! | `version_10` | converts messages, hellos and answers to and from protocol versions 9 and 10 |
//! | `machine`, `hosted`, `replies` | the released interface of a machine, and its conversion |
//! | `client`, `net`, `node`, `proto` | the released names and functions of these modules |
//!
//! A *released* item is one that an earlier release has made public. *The product's* types are
//! those that the code uses now.
//!
//! A module re-exports its released names with a single `pub use crate::compat::…::*`. The codec
//! uses `version_10`. No other code imports anything from here; `tests/api/architecture.rs` checks
//! it. But `node` relies on the `From` conversions of `PeerCommand` and `CallError`, which need no
//! import.

#[cfg(feature = "client")]
mod client;
mod hosted;
pub(crate) mod machine;
pub(crate) mod net;
mod node;
pub(crate) mod proto;
mod replies;
pub(crate) mod version_10;
