//! One signature for the messages that an origin has published together. Since protocol version 12.

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::id::MessageId;
use crate::proto::base::signature::{Signature, Statement};

/// Maximum number of messages in a burst.
pub(crate) const MAX_BURST: usize = 64;

/// The first half of a SHA-256 over the id of a message and its own signature.
pub type Stamp = [u8; 16];

/// It is sent before its messages, and holds for that link until the next one.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Burst {
    /// The number of the first message. The others follow without a gap.
    pub first: u64,
    pub stamps: Vec<Stamp>,
    pub signature: Signature,
}

pub(crate) fn stamp(id: &MessageId, signature: Option<&Signature>) -> Stamp {
    let signature = signature.map(Signature::to_bytes);
    let hash = Sha256::new()
        .chain_update(id.0)
        .chain_update(signature.as_ref().map_or(&[][..], |bytes| bytes));
    hash.finalize().first_chunk().copied().unwrap_or_default()
}

/// The statement that an origin signs. Each id names the origin.
pub(crate) fn statement(network: &str, first: u64, stamps: &[Stamp]) -> Statement {
    Statement::new("burst", network, |hash| {
        hash.update(first.to_le_bytes());
        hash.update(stamps.as_flattened());
    })
}

impl Burst {
    /// The stamp of the message with this number, if that is one of the burst.
    pub(crate) fn stamp_of(&self, number: u64) -> Option<&Stamp> {
        self.stamps.get(usize::try_from(number.checked_sub(self.first)?).ok()?)
    }
}
