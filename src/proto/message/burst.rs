//! One signature for the messages that an origin has published together.

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::id::MessageId;
use crate::proto::base::signature::{Signature, Statement};

/// Maximum number of messages in a burst.
pub(crate) const MAX_BURST: usize = 64;

/// The first half of a SHA-256 over the id of a message and its own signature.
pub type Stamp = [u8; 16];

/// A *burst*: one signature of an origin over consecutive messages. It is sent before those
/// messages, and holds for that link until the next burst.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Burst {
    /// The number of the first message. The others follow without a gap.
    pub first: u64,
    /// One stamp for each message, in order.
    pub stamps: Vec<Stamp>,
    pub signature: Signature,
}

/// The stamp that stands for a message in a burst. `signature` is the message's own, if it has one.
pub(crate) fn stamp(id: &MessageId, signature: Option<&Signature>) -> Stamp {
    let mut hash = Sha256::new();
    hash.update(id.0);
    if let Some(signature) = signature {
        hash.update(signature.to_bytes());
    }

    hash.finalize().first_chunk().copied().unwrap_or_default()
}

/// The statement that an origin signs for a burst. It leaves the origin out, because the id in each
/// stamp covers that.
pub(crate) fn statement(network: &str, first: u64, stamps: &[Stamp]) -> Statement {
    Statement::new("burst", network, |hash| {
        hash.update(first.to_le_bytes());
        hash.update(stamps.as_flattened());
    })
}

impl Burst {
    /// The stamp of the message with this number, if that is one of the burst.
    pub(crate) fn stamp_of(&self, number: u64) -> Option<&Stamp> {
        let index = number.checked_sub(self.first)?;
        self.stamps.get(usize::try_from(index).ok()?)
    }
}
