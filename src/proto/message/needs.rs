//! What some member needs of all others (`peer::member_needs`).

use serde::{Deserialize, Serialize};

use crate::proto::base::address::{Addr, Incarnation};

/// A *need*: what one member requires of all others because of its release or settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Need {
    /// This and the next are not sent. They keep the number of `Signatures`.
    Retired0,
    Retired1,
    /// Signed messages, because the member checks signatures or may do so.
    Signatures,
}

impl Need {
    /// The number of variants.
    pub(crate) const COUNT: usize = 3;
}

/// A member that has a need in this incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NeedyMember {
    pub need: Need,
    pub peer: Addr,
    pub incarnation: Incarnation,
}
