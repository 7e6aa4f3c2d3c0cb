//! Membership and gossip for a network of peers: who is in, and does every message reach everybody?
//!
//! A few seeds decide by majority who belongs to the network. The peers form a scale-free overlay,
//! gossip messages to all, and watch each other. No single node can admit or remove a member.
//!
//! The programs `seed` and `peer` are thin shells around this library, and any program can embed a
//! peer:
//!
//! ```
//! use rumormill::{Network, Peer, PeerConfig, Received, Seed, SeedConfig, bind};
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! // A network of one seed, in this process. The program `seed` runs one by itself.
//! let listener = bind("127.0.0.1:0".parse()?).await?;
//! let seed_address = listener.local_addr()?.into();
//! let network = Network::new("example", [seed_address]);
//! let seed = Seed::start(listener, SeedConfig::new(seed_address, network.clone()))?;
//!
//! let listener = bind("127.0.0.1:0".parse()?).await?;
//! let config = PeerConfig::new(listener.local_addr()?.into(), network);
//! let peer = Peer::start(listener, config.gossip_count(0))?;
//! let mut messages = peer.messages().await?;
//!
//! let id = peer.publish("anything, up to 1 MiB").await?;
//! match messages.next().await {
//!     Some(Received::Message(delivery)) => assert_eq!(delivery.id, id),
//!     other => panic!("a peer receives its own messages, too: {other:?}"),
//! }
//!
//! peer.leave().await;
//! seed.stop().await;
//! # Ok(())
//! # }
//! ```
//!
//! | module | content |
//! | --- | --- |
//! | [`proto`] | the protocol as state machines, without I/O |
//! | [`net`] | encoding, the handshake, encryption |
//! | [`node`] | the tokio hosts of the machines: [`node::Peer`], [`node::Seed`] |
//! | `http` (feature `http`) | the API: members, topology, gossip, the store, events, metrics |
//! | `client` (feature `client`) | a client of the store over HTTP, for programs without a replica |
//! | `json`, `views` (feature `http`) | formatting for HTTP and the console |
//! | `storage` (feature `durable`) | the state of seeds and replicas on disk |
//! | `console` (feature `programs`) | commands and their answers |
//! | `maelstrom` (feature `programs`) | the peer's machine as a Maelstrom node on stdin and stdout |
//! | `logging`, and with the feature `programs` `config` and `cli` | the log; arguments and exit codes of the programs |

#![forbid(unsafe_code)]
// Only modules marked `#[warn(missing_docs)]` below document every item. The others omit comments
// that would only repeat a name.
#![allow(missing_docs)]

#[cfg(feature = "programs")]
#[warn(missing_docs)]
pub mod cli;
#[cfg(feature = "client")]
#[warn(missing_docs)]
pub mod client;
mod clock;
mod compat;
#[cfg(feature = "programs")]
pub mod config;
#[cfg(feature = "programs")]
pub mod console;
#[cfg(feature = "http")]
pub mod http;
#[cfg(feature = "http")]
pub mod json;
pub mod logging;
#[cfg(feature = "programs")]
pub mod maelstrom;
pub mod net;
#[warn(missing_docs)]
pub mod node;
pub mod proto;
#[cfg(feature = "durable")]
pub mod storage;
#[cfg(feature = "http")]
pub mod views;

#[cfg(feature = "client")]
pub use client::{Client, ClientError};
#[cfg(feature = "encryption")]
pub use net::secure::{KnownSeeds, NetworkKey, NetworkKeys, Secret, Security};
#[cfg(feature = "durable")]
pub use node::StartError;
pub use node::{
    Claim, EventLog, Found, Logged, MemberEvents, Messages, Peer, PeerHandle, PeerStatus, Port,
    Publisher, Received, Request, RequestError, Requests, Seed, SeedHandle, SeedStatus, Stopped,
    Store, TagChanges, Written, bind,
};
pub use proto::base::address::Addr;
pub use proto::base::version_vector::Seen;
pub use proto::kv::condition::{Condition, ETag};
pub use proto::kv::request::{KeyChange, StoreError};
pub use proto::kv::store::Listing;
pub use proto::kv::value::Value;
pub use proto::kv::write::Edit;
pub use proto::machine::claims::{ClaimError, ClaimRequest};
pub use proto::machine::commands::{Delivery, MemberEvent, PublishError, TopicError};
pub use proto::machine::config::{InvalidConfig, Membership, Overlay, PeerConfig, SeedConfig};
pub use proto::machine::event::{Event, Severity};
pub use proto::machine::network::Network;
pub use proto::message::claims::NamedClaim;
#[cfg(feature = "durable")]
pub use storage::OpenReplica;
