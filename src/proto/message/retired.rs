//! Holds the place of a message that is no longer sent.

use serde::{Deserialize, Serialize};

/// The content of a variant that only keeps the numbers of the later ones on the wire. It has no
/// value, so such a variant cannot be made, and a frame with it is malformed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Retired {}
