//! The messages that name their *past*: the writes that a receiver needs before its program gets them
//! (docs/design/order.md). Since protocol version 13.

use serde::{Deserialize, Serialize};

use super::call::Call;
use super::gossip::{Gossip, Tag};
use super::tags::TaggedMember;
use crate::proto::base::version_vector::{Dot, VersionVector};

/// Maximum number of entries in the past of a grant.
pub(crate) const MAX_PAST: usize = 64;
/// Number of entries above which the heads of a replica take the place of a past. Two such pasts fit into a release.
pub(crate) const SHORT_PAST: usize = MAX_PAST / 2;
/// Maximum number of entries in any other past. It has one for each of its sender's last runs.
pub(crate) const MAX_OWN_PAST: usize = 6;

/// Maximum number of notices in a message.
pub(crate) const MAX_NOTICES: usize = 16;

/// Whether the past of a grant is valid.
pub(crate) fn is_past(past: &VersionVector) -> bool {
    past.len() <= MAX_PAST && past.is_sane()
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Ordered {
    Gossip(Gossip, VersionVector),
    /// A request or a reply.
    Call(Call, VersionVector),
    Tags(Vec<(TaggedMember, VersionVector)>),
    /// Requests the lowest number of this origin that the receiver can still pass on.
    AskStart(Tag),
    /// The answer.
    Start(Tag, u64),
    /// Names slow transfers that are moving.
    Moving(Vec<Notice>),
}

/// A write or a message in a transfer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Cargo {
    Write(Dot),
    /// Its origin and its number.
    Message(Tag, u64),
}

/// Says that a cargo is arriving at some peer.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Notice {
    pub cargo: Cargo,
    /// Number of links between that peer and the sender.
    pub hops: u8,
}

impl Notice {
    fn is_sane(&self) -> bool {
        match &self.cargo {
            Cargo::Write(dot) => dot.is_sane(),
            Cargo::Message(..) => true,
        }
    }
}

impl Ordered {
    pub(crate) fn is_sane(&self) -> bool {
        let is_valid = |past: &VersionVector| past.len() <= MAX_OWN_PAST && past.is_sane();
        match self {
            Self::Gossip(_, past) | Self::Call(_, past) => is_valid(past),
            Self::Tags(tagged) => tagged.iter().all(|(_, past)| is_valid(past)),
            Self::AskStart(_) | Self::Start(..) => true,
            Self::Moving(notices) => {
                notices.len() <= MAX_NOTICES && notices.iter().all(Notice::is_sane)
            }
        }
    }
}
