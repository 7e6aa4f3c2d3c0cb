#![doc = include_str!("guide.md")]
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]
// Only the modules that the documentation shows describe every item. The others omit comments that
// would only repeat a name.
#![allow(missing_docs)]
// An item is `pub` only for an application, or for a test that reaches it through `internals`.
#![cfg_attr(all(feature = "planted", feature = "programs"), warn(unreachable_pub))]
// The programs use all features. With fewer, some helpers have no caller.
#![cfg_attr(not(feature = "programs"), allow(dead_code, unused_imports))]

#[cfg(feature = "client")]
#[warn(missing_docs)]
pub mod client;
#[cfg(feature = "http")]
#[warn(missing_docs)]
pub mod http;
#[warn(missing_docs)]
pub mod testing;
pub mod types;

#[cfg(doc)]
#[doc = include_str!("../docs/classic.md")]
pub mod classic {}

#[cfg(feature = "planted")]
#[doc(hidden)]
pub mod internals;

// The private modules (docs/architecture.md).
mod clock;
#[cfg(feature = "durable")]
mod encoding;
mod logging;
mod net;
mod node;
mod os;
#[cfg(feature = "programs")]
mod programs;
mod proto;
#[cfg(feature = "programs")]
mod secret_files;
#[warn(missing_docs)]
mod setup;
#[cfg(feature = "durable")]
mod storage;

#[doc(no_inline)]
pub use bytes::Bytes;
#[doc(no_inline)]
pub use futures_core::Stream;

// The types that an application names.
#[cfg(feature = "client")]
#[doc(inline)]
pub use self::client::{Client, ClientError};
#[cfg(feature = "encryption")]
#[doc(inline)]
pub use self::net::secure::{NetworkKey, NetworkKeys};
#[cfg(feature = "programs")]
#[doc(inline)]
pub use self::programs::cli;
pub use self::setup::Setup;
#[doc(inline)]
pub use self::{
    node::{
        Claim, Filter, Found, Handle, Member, Members, Messages, Metric, MetricKind, Node, Peer,
        PeerHandle, Received, Request, RequestError, Requests, Seed, SeedHandle, StartError,
        Stopped, Store, Values, Written,
    },
    proto::base::address::Addr,
    proto::kv::request::StoreError,
    proto::kv::value::Value,
    proto::kv::write::Edit,
    proto::machine::claims::{ClaimError, ClaimRequest, DataWait, LastHolder, MissingWrites},
    proto::machine::commands::Delivery,
    proto::machine::config::PeerConfig,
    proto::machine::delivery::Incomplete,
    proto::membership::tags::TagMap,
};

// These types can be named at the root too, but its page does not list them.
#[doc(hidden)]
pub use self::types::*;
