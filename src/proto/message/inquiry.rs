//! A seed's question to a member about another member that the seed does not reach.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::proto::base::address::Addr;

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Inquiry {
    /// Requests a probe of `peer` with this time limit.
    Question {
        peer: Addr,
        within: Duration,
    },
    Answer {
        peer: Addr,
        sighting: Sighting,
    },
}

/// The result of a member's probe. Of several results the greatest counts.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub enum Sighting {
    /// The member has made no probe, or its failure proves nothing.
    #[default]
    Unknown,
    /// Nothing has answered in time.
    Silent,
    /// The host has refused the connection, or another process has answered.
    Gone,
    Reached,
}
