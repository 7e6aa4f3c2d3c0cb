#![doc = include_str!("guide.md")]
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]
// Only the modules that the documentation shows describe every item. The others omit comments that
// would only repeat a name.
#![allow(missing_docs)]

#[cfg(feature = "programs")]
#[warn(missing_docs)]
pub mod cli;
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

// The internal modules (docs/architecture.md). They are public for the simulator, the model checker
// and the benchmarks, and their released paths keep compiling.
mod clock;
mod compat;
#[cfg(feature = "programs")]
#[doc(hidden)]
pub mod config;
#[cfg(feature = "programs")]
#[doc(hidden)]
pub mod console;
#[cfg(feature = "http")]
#[doc(hidden)]
pub mod json;
#[doc(hidden)]
pub mod logging;
#[cfg(feature = "programs")]
#[doc(hidden)]
pub mod maelstrom;
#[doc(hidden)]
pub mod net;
#[doc(hidden)]
pub mod node;
mod os;
#[cfg(feature = "http")]
mod outer_lock;
#[doc(hidden)]
pub mod proto;
#[warn(missing_docs)]
mod setup;
#[cfg(feature = "durable")]
#[doc(hidden)]
pub mod storage;
mod task;
#[cfg(feature = "http")]
#[doc(hidden)]
pub mod views;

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
pub use self::setup::Setup;
#[doc(inline)]
pub use self::{
    node::{
        Claim, Found, Handle, Member, Members, Messages, Metric, MetricKind, Node, Peer,
        PeerHandle, Publisher, Received, Request, RequestError, Requests, Seed, SeedHandle,
        StartError, Stopped, Store, TopicMessages, Values, Written,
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

// These types can be named at the root too, but its page does not list them. Some are renamed,
// because the root has a `Found`, a `Written`, a `Change` and an `Event` of its own.
#[cfg(feature = "client")]
#[doc(hidden)]
pub use self::client::{
    Attempt, Change as ClientChange, Event as ClientEvent, Events as ClientEvents,
    Found as ClientFound, Watch, Written as ClientWritten,
};
#[doc(hidden)]
pub use self::types::*;
// The parameters of `Node` and `Handle`.
#[doc(hidden)]
pub use self::proto::{peer::PeerMachine, seed::SeedMachine};
