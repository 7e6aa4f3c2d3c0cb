//! Values and small tools that all other parts of the protocol use.

pub mod address;
pub(crate) mod advice;
#[cfg(feature = "planted")]
pub mod bound;
#[cfg(not(feature = "planted"))]
pub(super) mod bound;
pub(super) mod cow_map;
pub(super) mod frames;
pub mod hex;
pub mod identity;
pub(super) mod ignored_in_eq;
pub mod limits;
pub(crate) mod mutex;
#[cfg(feature = "planted")]
pub mod planted;
#[cfg(not(feature = "planted"))]
pub(super) mod planted;
pub mod protocol_version;
pub mod replica_name;
pub(crate) mod round_trip;
pub mod signature;
pub mod sorted;
pub mod time;
pub mod timers;
pub mod version_vector;
