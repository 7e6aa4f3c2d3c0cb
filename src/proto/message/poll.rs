//! The question for a member's writes and its answer, as they cross the overlay
//! (`peer::poll_relay`).

use serde::{Deserialize, Serialize};

use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::VersionVector;

/// Maximum number of members that a poll waits for at a time. Each takes a connection.
pub(crate) const MAX_POLLED: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RelayedPoll {
    pub asker: Addr,
    /// The asker's incarnation, and its time at the question. A later question has a greater
    /// serial.
    pub serial: (Incarnation, Time),
    pub step: PollStep,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum PollStep {
    /// The members that have not answered over connections of their own.
    Question(Vec<Addr>),
    /// The fields are those of `Inspection::Writes`, `Custody::Unconfirmed` and
    /// `Custody::Recovered`.
    Answer { member: Addr, writes: VersionVector, unconfirmed: VersionVector, is_recovered: bool },
}

impl PollStep {
    pub(crate) fn is_sane(&self) -> bool {
        match self {
            Self::Question(members) => members.len() <= MAX_POLLED,
            Self::Answer { writes, unconfirmed, .. } => writes.is_sane() && unconfirmed.is_sane(),
        }
    }
}
