//! Reads the formats that earlier releases have written. Each is converted when its directory
//! opens, and is never written again.
//!
//! `tests/fixtures/data` has a real directory of each format.

pub(super) mod registry;
pub(super) mod store;
