//! Holds the places of the messages that are no longer sent.

use serde::{Deserialize, Serialize};

use crate::proto::base::signature::Signature;

/// The content of a variant that only keeps the numbers of the later ones on the wire. It has no
/// value, so such a variant cannot be made, and a frame with it is malformed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Retired {}

/// A common signature of the next messages on a link of protocol 17. Each of them has a signature
/// of its own too, and that one is checked.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Burst {
    pub first: u64,
    pub stamps: Vec<[u8; 16]>,
    pub signature: Signature,
}
