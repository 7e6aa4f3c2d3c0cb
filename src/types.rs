//! Less commonly used types: parts of results and settings, additional errors, and the pieces that
//! [`Setup`](crate::Setup) uses to start a node.
//!
//! Each is also available at the crate root, for example as `rumormill::MemberEvent`.

#[cfg(feature = "encryption")]
#[doc(inline)]
pub use crate::net::secure::BadKeys;
#[cfg(feature = "durable")]
#[doc(inline)]
pub use crate::storage::StorageError;
#[doc(inline)]
pub use crate::{
    logging::Sink,
    node::{
        ChangeError, EventLog, Follower, Logged, MemberEvents, Missed, News, PeerStatus, Port,
        PublishManyError, Reply, SeedStatus, TagChanges, bind,
    },
    proto::base::address::{BadAddr, Incarnation},
    proto::base::identity::{Identity, NoIdentity},
    proto::base::limits::Limit,
    proto::base::replica_name::Replica,
    proto::base::signature::Signature,
    proto::base::time::Time,
    proto::base::version_vector::{Dot, MetadataError, Seen, VersionVector},
    proto::gossip::{Counters, SyncCounters},
    proto::kv::condition::{Condition, ETag, NoTag, Tags},
    proto::kv::request::{KeyChange, KeyError},
    proto::kv::store::{Entry, Listing},
    proto::kv::value::{Cid, ValueError},
    proto::kv::write::{Edited, Version},
    proto::machine::commands::{ConfiguredSeeds, LeaveReport, MemberEvent, PublishError},
    proto::machine::config::{
        BroadcastConfig, DetectionConfig, InvalidConfig, Membership, Overlay, SeedConfig,
        StoreConfig, SyncConfig, TopologyConfig,
    },
    proto::machine::event::{Event, Field, Named, Severity},
    proto::machine::network::Network,
    proto::machine::operator::{Arrival, Holding, OperatorCommand, OperatorReply, Topic},
    proto::machine::readiness::Readiness,
    proto::membership::change::{BootstrapStage, CastVote, Change, ChangeKind, Decision},
    proto::membership::registry::{Facts, Record, SeedIndices, Status},
    proto::membership::topology::{Topology, TopologyNode},
    proto::message::claims::NamedClaim,
    proto::message::id::MessageId,
    proto::message::{Records, Role},
};
