//! Membership and gossip for a network of peers: which nodes belong to it, and messages to all
//! of them.
//!
//! A few seeds decide by majority which peers are members. The peers form a power-law overlay,
//! gossip messages to all, and watch each other. No single node can admit or remove a member.
//!
//! The programs `seed` and `peer` are thin shells around this library, and any program can embed a
//! peer:
//!
//! ```
//! use rumormill::{Received, Setup};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! // A network without seeds. With them, each node gets `.seeds(["seed-0:5000", ...])`.
//! let first = Setup::at("127.0.0.1:0").peer().await?;
//! let peer = Setup::at("127.0.0.1:0").contacts([first.address()]).peer().await?;
//! peer.ready().await?;
//! let mut messages = peer.messages().await?;
//!
//! let id = peer.publish("anything, up to 1 MiB").await?;
//! match messages.next().await {
//!     Some(Received::Message(delivery)) => assert_eq!(delivery.id, id),
//!     other => panic!("a peer receives its own messages, too: {other:?}"),
//! }
//!
//! peer.leave().await;
//! # Ok(())
//! # }
//! ```
//!
//! # Where to start
//!
//! The crate root has every type that a peer, a seed or a client needs.
//!
//! | task | begin with |
//! | --- | --- |
//! | start a peer or a seed in one call, with a key and a data directory | `Setup` |
//! | run a peer, and use it from any task | [`Peer`], [`PeerConfig`], [`PeerHandle`] |
//! | run a seed | [`Seed`], [`SeedConfig`], [`SeedHandle`] |
//! | send messages to all members, and receive them | [`Publisher`], [`Messages`] |
//! | follow the members and their tags | [`Members`], or each change: [`MemberEvents`], [`TagChanges`] |
//! | send a request to one member, and serve those of others | [`Peer::request`], [`Requests`] |
//! | read, write and follow the key-value store | [`Store`], [`Store::put_as`], [`Values`], [`Follower`] |
//! | elect a leader, or take a lock | [`Claim`] |
//! | read or redirect the log | [`EventLog`], [`Sink`] |
//!
//! Each subscription is a [`Stream`]. It also has a method `next`, so a loop needs no other crate.
//!
//! # Features
//!
//! All are on by default. With `default-features = false` the crate has the tasks above, in memory and over
//! plain TCP.
//!
//! | feature | adds |
//! | --- | --- |
//! | `durable` | state on disk: `Peer::start_durable` with `OpenReplica`, `Seed::start_durable` with `OpenStore` |
//! | `encryption` | encrypted links and signed messages: `Security` |
//! | `http` | the HTTP API, dashboard and metrics of an embedded node: the module `http` |
//! | `client` | `Client`, which uses the store over HTTP without a replica |
//! | `programs` | all of these, the programs `seed` and `peer`, and their entry points in the module `cli` |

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

#[cfg(doc)]
#[doc = include_str!("../docs/classic.md")]
pub mod classic {}

// The insides (docs/architecture.md). They are public for the simulator, the model checker and the
// benchmarks, and their released paths keep compiling.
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

// The root has a `Found`, a `Written`, a `Change` and an `Event` of its own.
#[cfg(feature = "client")]
#[doc(no_inline)]
pub use self::client::{
    Attempt, Change as ClientChange, Event as ClientEvent, Events as ClientEvents,
    Found as ClientFound, Watch, Written as ClientWritten,
};
#[cfg(feature = "client")]
#[doc(inline)]
pub use self::client::{Client, ClientError};
#[cfg(feature = "encryption")]
#[doc(inline)]
pub use self::net::secure::{
    BadKeys, KnownSeeds, NetworkKey, NetworkKeys, NotKept, Secret, SecretError, Security,
};
pub use self::setup::Setup;
// The parameters of `Node` and `Handle`.
#[doc(hidden)]
pub use self::proto::{peer::PeerMachine, seed::SeedMachine};
#[cfg(feature = "durable")]
#[doc(inline)]
pub use self::storage::{OpenReplica, OpenStore, StorageError};
#[doc(inline)]
pub use self::{
    logging::Sink,
    node::{
        ChangeError, Claim, EventLog, Follower, Found, Handle, Logged, Member, MemberEvents,
        Members, Messages, Metric, MetricKind, Missed, News, Node, Peer, PeerHandle, PeerStatus,
        Port, Publisher, Received, Reply, Request, RequestError, Requests, Seed, SeedHandle,
        SeedStatus, StartError, Stopped, Store, TagChanges, Values, Written, bind,
    },
    proto::base::address::{Addr, BadAddr, Incarnation},
    proto::base::identity::{Identity, NoIdentity},
    proto::base::limits::Limit,
    proto::base::replica_name::Replica,
    proto::base::signature::Signature,
    proto::base::time::Time,
    proto::base::version_vector::{Dot, MetadataError, Seen, VersionVector},
    proto::gossip::{Counters, SyncCounters},
    proto::kv::condition::{Condition, ETag, NoTag, Tags},
    proto::kv::request::{KeyChange, KeyError, StoreError},
    proto::kv::store::{Entry, Listing},
    proto::kv::value::{Cid, Value, ValueError},
    proto::kv::write::{Edit, Edited, Version},
    proto::machine::claims::{ClaimError, ClaimRequest, LastHolder},
    proto::machine::commands::{
        ConfiguredSeeds, Delivery, LeaveReport, MemberEvent, PublishError, TopicError,
    },
    proto::machine::config::{
        BroadcastConfig, DetectionConfig, InvalidConfig, Membership, Overlay, PeerConfig,
        SeedConfig, StoreConfig, SyncConfig, TopologyConfig,
    },
    proto::machine::event::{Event, Field, Named, Severity},
    proto::machine::network::Network,
    proto::machine::operator::{Arrival, Holding, OperatorCommand, OperatorReply, Topic},
    proto::machine::readiness::Readiness,
    proto::membership::change::{BootstrapStage, CastVote, Change, ChangeKind, Decision},
    proto::membership::registry::{Facts, Record, SeedIndices, Status},
    proto::membership::tags::TagMap,
    proto::membership::topology::{Topology, TopologyNode},
    proto::message::claims::NamedClaim,
    proto::message::gossip::Gossip,
    proto::message::id::MessageId,
    proto::message::{Records, Role},
};
