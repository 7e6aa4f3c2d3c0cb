//! What some member needs of all others (`peer::member_needs`). Since protocol version 13.

use serde::{Deserialize, Serialize};

use crate::proto::base::address::{Addr, Incarnation};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Need {
    /// Metadata that is spelled out, because the member speaks no later protocol version than 11.
    PlainMetadata,
    /// Metadata without anchors, because the member speaks no later protocol version than 12.
    PackedMetadata,
    /// Signed messages, because the member checks signatures or may do so.
    Signatures,
}

impl Need {
    pub(crate) const ALL: [Self; 3] = [Self::PlainMetadata, Self::PackedMetadata, Self::Signatures];
}

/// A member that has a need in this incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NeedyMember {
    pub need: Need,
    pub peer: Addr,
    pub incarnation: Incarnation,
}
