//! The messages that name their [past](Ordered) (docs/design/order.md).

use std::num::NonZeroU16;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::batch::Packed;
use super::call::Call;
use super::gossip::{Gossip, Tag};
use super::tags::TaggedMember;
use crate::proto::base::version_vector::{Dot, VersionVector};
use crate::proto::membership::tags::MAX_TAGS;

/// Maximum number of entries in the past of a grant.
pub(crate) const MAX_PAST: usize = 64;
/// Number of entries above which the heads of a replica take the place of a past. Two such pasts
/// fit into a release.
pub(crate) const SHORT_PAST: usize = MAX_PAST / 2;
/// Maximum number of entries in any other past. It has one for each of its sender's last runs.
pub(crate) const MAX_OWN_PAST: usize = 6;

/// Maximum number of notices in a message.
pub(crate) const MAX_NOTICES: usize = 16;
/// Number of links that a notice crosses. So it dies out in a circle of peers.
pub(crate) const MAX_HOPS: u8 = 8;

/// Maximum bytes of [`TagOrder::prompt`]. It has room for all present names, and as many removed
/// ones.
pub(crate) const MAX_PROMPT: usize = 2 * MAX_TAGS;

/// Whether the past of a grant is valid.
pub(crate) fn is_past(past: &VersionVector) -> bool {
    past.len() <= MAX_PAST && past.is_sane()
}

/// Whether the past of a message, a request, a reply or a change of tags is valid.
fn is_own_past(past: &VersionVector) -> bool {
    past.len() <= MAX_OWN_PAST && past.is_sane()
}

/// A delivery with its past, or a message that helps the receiver to keep deliveries in order.
///
/// The *past* of a delivery is the writes that it depends on. The receiver needs them before its
/// program gets the delivery.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Ordered {
    Gossip(Gossip, VersionVector),
    /// A request or a reply.
    Call(Call, VersionVector),
    Tags(Vec<(TaggedMember, VersionVector)>),
    /// Requests the lowest number of this origin that the receiver can still pass on.
    AskStart(Tag),
    /// Answers `AskStart` with that number, or with `u64::MAX` if there is none.
    Start(Tag, u64),
    /// Names slow transfers that are moving.
    Moving(Vec<Notice>),
    /// A message that waits for nothing.
    Unordered(Gossip),
    /// As `Tags`, if some changes wait for nothing.
    PromptTags(Vec<(TaggedMember, TagOrder)>),
    /// The subscribers of the sender want only the messages up to this age, so these should not
    /// wait for older ones.
    WantsNew(Duration),
    /// The lower numbers of this origin are older than the age in `WantsNew`. It precedes an offer
    /// of them.
    FirstNew(Tag, u64),
    /// A batch, with the number of its messages. Since protocol version 18.
    Batch(Gossip, NonZeroU16, VersionVector),
}

/// When a receiver shows the tags of a member. The name of a tag is *prompt* if its last change was
/// unordered, and so waits for no writes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TagOrder {
    /// The member's writes before its last ordered change.
    pub past: VersionVector,
    /// The names whose last change does without the order, oldest first. That change may be a
    /// removal.
    pub prompt: Vec<Arc<str>>,
}

impl TagOrder {
    /// Bytes of `prompt`. Each name counts one more, so that their number is bounded too.
    pub(crate) fn prompt_bytes(&self) -> usize {
        self.prompt.iter().map(|name| name.len() + 1).sum()
    }
}

/// A *cargo*: the write or the message that a slow transfer is moving.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Cargo {
    Write(Dot),
    /// Its origin and its number.
    Message(Tag, u64),
}

/// A *notice*: a report that a write or message is arriving at some peer, or is in line for the
/// receiver. A delivery that waits for it goes on waiting.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Notice {
    pub cargo: Cargo,
    /// Number of links between that peer and the sender, or `MAX_HOPS` if the notice is only for
    /// its receiver.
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
    /// The same entries without their `prompt` names.
    pub(super) fn tags_with_pasts(tagged: Vec<(TaggedMember, TagOrder)>) -> Self {
        Self::Tags(tagged.into_iter().map(|(tagged, order)| (tagged, order.past)).collect())
    }

    /// Whether the pasts, names and notices of a received message are within their limits.
    pub(crate) fn is_sane(&self) -> bool {
        match self {
            Self::Gossip(_, past) | Self::Call(_, past) => is_own_past(past),
            Self::Batch(gossip, count, past) => {
                is_own_past(past) && Packed::is_valid(&gossip.payload, count.get().into())
            }
            Self::Tags(tagged) => tagged.iter().all(|(_, past)| is_own_past(past)),
            Self::PromptTags(tagged) => tagged
                .iter()
                .all(|(_, order)| is_own_past(&order.past) && order.prompt_bytes() <= MAX_PROMPT),
            Self::AskStart(_)
            | Self::Start(..)
            | Self::Unordered(_)
            | Self::FirstNew(..)
            | Self::WantsNew(_) => true,
            Self::Moving(notices) => {
                notices.len() <= MAX_NOTICES && notices.iter().all(Notice::is_sane)
            }
        }
    }
}
