//! What some member needs of all others (`peer::member_needs`).

use serde::{Deserialize, Serialize};

use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::protocol_version::{LOWEST, ProtocolVersion, VERSION_18};

/// A *need*: what one member requires of all others because of its release or settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Need {
    /// This and the next are not sent. They keep the number of `Signatures`.
    Retired0,
    Retired1,
    /// Signed messages, because the member checks signatures or may do so.
    Signatures,
    /// No batches, because the member runs protocol 17. Its neighbours report that for it.
    SingleMessages,
}

impl Need {
    /// The number of variants.
    pub(crate) const COUNT: usize = 4;

    /// The first protocol version that can name it.
    pub(crate) fn since(self) -> ProtocolVersion {
        if self == Self::SingleMessages { VERSION_18 } else { LOWEST }
    }
}

/// A member that has a need in this incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NeedyMember {
    pub need: Need,
    pub peer: Addr,
    pub incarnation: Incarnation,
}
