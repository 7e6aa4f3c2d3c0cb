//! Member tags: short key-value labels, such as `role=web`.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::address::{Addr, Incarnation};

/// Maximum total bytes of one member's tags. Tags are meant for a role, zone or version, and every
/// member stores every other member's tags.
pub const MAX_TAGS: usize = 512;
/// The tags of one member, by name.
pub type TagMap = BTreeMap<Arc<str>, Arc<str>>;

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

/// Bytes of all names and values.
pub fn size_of(tags: &TagMap) -> usize {
    tags.iter().map(|(name, value)| name.len() + value.len()).sum()
}
