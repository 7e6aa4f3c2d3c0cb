//! The identifiers and votes that the parts of a seed pass to each other.

use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::identity::Identity;
use crate::proto::base::signature::Signature;
use crate::proto::machine::Conn;
use crate::proto::membership::change::{Change, ChangeKind};

/// Identifies a change: proposals with equal keys propose the same change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct ChangeKey {
    pub kind: ChangeKind,
    pub peer: Addr,
    pub incarnation: Incarnation,
    pub identity: Option<Identity>,
}

/// Returns the key of a change.
pub(super) fn key(change: &Change) -> ChangeKey {
    let Change { kind, peer, incarnation, identity, .. } = *change;
    ChangeKey { kind, peer, incarnation, identity }
}

/// Identifies a peer's request that waits for a ballot, by connection and the peer's request
/// number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct RequestId {
    pub conn: Conn,
    pub request: u64,
}

/// Identifies a ballot among those of all seeds: its proposer, and the proposer's number for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct BallotId {
    pub proposer: Addr,
    pub ballot: u64,
}

/// A vote for a change.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Accept {
    pub reason: String,
    /// The voter's signature; none over plain links.
    pub signature: Option<Signature>,
}

/// An accept, or the reason for a rejection.
pub(super) type Vote = Result<Accept, String>;
