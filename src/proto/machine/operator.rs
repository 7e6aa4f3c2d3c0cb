//! Commands of an operator to a peer, other than those for gossip and the store, and their results.

use std::sync::Arc;

use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::kv::write::Version;
use crate::proto::message::id::MessageId;

/// An operator command.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum OperatorCommand {
    /// Request data from another peer.
    Ask {
        /// The peer to ask.
        peer: Addr,
        /// The requested data.
        topic: Topic,
    },
    /// Start a round of anti-entropy now.
    Sync,
    /// Without seeds: add this peer to the network, even if it is not running yet.
    Admit(Addr),
    /// Without seeds: remove this peer from the network.
    Remove(Addr),
    /// With seeds: report this member as dead without any evidence, to demonstrate how the seeds
    /// react.
    Accuse(Addr),
}

/// Data that can be requested from a peer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Topic {
    /// The keys of its replica.
    Keys,
    /// The versions that its replica holds of a key.
    Key(Arc<str>),
    /// The writes that its replica has seen.
    Writes,
    /// The time at which this message arrived.
    Message(MessageId),
}

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum OperatorReply {
    /// The other peer's response, or the reason why there is none.
    Asked(Result<Holding, String>),
    /// A comparison with this many peers has started.
    Synced(usize),
    /// The peer was added.
    Admitted,
    /// The peer to add was already a member.
    AlreadyMember,
    /// The peer was removed.
    Removed,
    /// The report was sent to the seeds.
    Accused,
    /// The peer to remove or to accuse was not a member.
    NoMember,
    /// The command does not apply to this peer: it needs seeds and the network has none, or the
    /// reverse, or the member list is fixed.
    NotOurs,
}

/// Data that a peer has reported.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Holding {
    /// The versions of a key. The version to display by default comes first. Empty if the key does
    /// not exist.
    Versions(Vec<Version>),
    /// The peer's keys, in order.
    Keys(Vec<Arc<str>>),
    /// The writes that the peer has seen.
    Writes(VersionVector),
    /// The arrival of a message.
    Arrival(Arrival),
}

/// When a message arrived at a peer, according to that peer's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Arrival {
    /// `None` if the peer does not hold the message.
    pub received: Option<Time>,
    /// The time of the response.
    pub now: Time,
}
