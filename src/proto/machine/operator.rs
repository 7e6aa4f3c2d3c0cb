//! Commands of an operator to a peer, other than those for gossip and the store, and their results.

use std::sync::Arc;

use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::kv::write::Version;
use crate::proto::message::id::MessageId;

/// A command of an operator.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum OperatorCommand {
    /// Request data of another peer.
    Ask {
        /// The peer that gets the request.
        peer: Addr,
        /// The requested data.
        topic: Topic,
    },
    /// Begin a round of anti-entropy now.
    Sync,
    /// Without seeds: add this peer to the network, whether or not it runs yet.
    Admit(Addr),
    /// Without seeds: remove this peer from the network.
    Remove(Addr),
    /// With seeds: report this member as dead without any evidence, to show what they do then.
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
    /// The answer of the other peer, or why there is none.
    Asked(Result<Holding, String>),
    /// A comparison with this many peers has begun.
    Synced(usize),
    /// The peer was added.
    Admitted,
    /// The peer to add was a member already.
    AlreadyMember,
    /// The peer was removed.
    Removed,
    /// The report was sent to the seeds.
    Accused,
    /// The peer to remove or to accuse was not a member.
    NoMember,
    /// This peer cannot do that: it has seeds and the command needs none, or the reverse, or the
    /// members are fixed.
    NotOurs,
}

/// Data of a peer, as it reports it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Holding {
    /// The versions of a key. The default version to display comes first. Empty if there is no such
    /// key.
    Versions(Vec<Version>),
    /// Its keys, in order.
    Keys(Vec<Arc<str>>),
    /// The writes that it has seen.
    Writes(VersionVector),
    /// The arrival of a message.
    Arrival(Arrival),
}

/// Time at which a message arrived at a peer, by the clock of that peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Arrival {
    /// None if the peer does not hold the message.
    pub received: Option<Time>,
    /// Time of the answer.
    pub now: Time,
}
