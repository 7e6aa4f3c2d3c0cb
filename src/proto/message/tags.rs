//! The messages with which members exchange their tags.

use serde::{Deserialize, Serialize};

use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::membership::tags::TagMap;

/// The tags of one member, as members send them to each other.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TaggedMember {
    pub member: Addr,
    pub incarnation: Incarnation,
    /// Version of this member's tags, which increases with each change.
    pub number: u64,
    pub tags: TagMap,
}

/// Messages about tags, over links between neighbours.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Tags {
    /// The *sum*: a checksum over all tags that the sender has. A receiver with another sum sends
    /// its tags.
    Sum(u64),
    /// Tags that the receiver may lack. Without any entry, it ends an empty table.
    Changed(Vec<TaggedMember>),
}

/// Messages that find the few tags which a neighbour lacks.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum TagSync {
    /// The sender has these members' tags with these numbers, and has not pushed them.
    Have(Vec<(Addr, u64)>),
    /// Requests the tags of these members.
    Want(Vec<Addr>),
    /// Answers a different `Tags::Sum` with a sum for each part of the sender's table.
    Parts(Vec<u32>),
    /// Requests the marked parts.
    WantParts(Vec<bool>),
    /// All that a comparison has found was sent.
    End,
}
