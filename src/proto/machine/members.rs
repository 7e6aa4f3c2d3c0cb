//! What a peer shows of a member, and the changes of that. All events about members that a host gives
//! to programs are derived from these changes.

use crate::proto::base::address::Addr;
use crate::proto::membership::registry::{Record, Status};
use crate::proto::membership::tags::TagMap;

/// All that a peer shows of one address.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct MemberState {
    pub record: Option<Record>,
    pub is_suspected: bool,
    /// The tags of its present run. They may arrive before the record of that run.
    pub tags: TagMap,
    /// The tags with which it has left or died. Empty while it is a member.
    pub former_tags: TagMap,
}

impl MemberState {
    /// The record, while it is that of a member.
    pub fn alive(&self) -> Option<&Record> {
        self.record.as_ref().filter(|record| record.status == Status::Alive)
    }
}

/// A change of what a peer shows of one address.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct MemberDiff {
    pub address: Addr,
    pub before: MemberState,
    pub after: MemberState,
    /// Whether this is the peer's own start, or a rise of its own incarnation. Neither is a join for
    /// its program.
    pub is_own_start: bool,
}
