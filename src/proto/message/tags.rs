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
    /// A checksum over all tags that the sender has. A receiver with another sum sends its tags.
    Sum(u64),
    /// Tags that the receiver may lack.
    Changed(Vec<TaggedMember>),
}
