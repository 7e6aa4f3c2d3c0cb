//! Registry changes: the seeds' proposals, votes and decisions, and whether a seed may vote yet.

use serde::{Deserialize, Serialize};

use super::registry::Status;
use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::identity::Identity;

/// A seed's bootstrap *stage*: whether its registry is known to hold every change acknowledged to a
/// peer. The value is persisted. A seed that has lost its disk is [`BootstrapStage::Fresh`] again.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub enum BootstrapStage {
    /// The seed's disk is empty. It may be new, or may have lost its data.
    #[default]
    Fresh,
    /// The seed has reached a quorum of seeds, counting itself, none of which had ever voted.
    Founding,
    /// The seed holds every acknowledged change, and votes.
    Voting,
}

impl BootstrapStage {
    /// The bootstrap stage in one word.
    pub const fn words(self) -> &'static str {
        match self {
            BootstrapStage::Fresh => "fresh",
            BootstrapStage::Founding => "founding",
            BootstrapStage::Voting => "voting",
        }
    }
}

/// The first 12 bytes of a SHA-256 over a record, or over the fingerprints below a node of the hash
/// tree. In a tree of a hundred thousand records, the probability that any two match by chance is 1
/// in 10^19.
pub type Fingerprint = [u8; 12];

/// The decision on a proposal, with its votes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Decision {
    /// The proposed change, which names the reporters.
    pub change: Change,
    /// The seed that proposed it.
    pub proposer: Addr,
    /// Time of the decision, in Unix milliseconds by the proposer's clock.
    pub decided: u64,
    /// The votes that had arrived by then.
    pub votes: Vec<CastVote>,
    /// Whether the change was committed.
    pub committed: bool,
}

/// The vote of one seed, and its reason.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CastVote {
    pub seed: Addr,
    /// Whether the seed accepts the change.
    pub accept: bool,
    pub reason: String,
}

/// The links that a peer has reported.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LinkReport {
    pub peer: Addr,
    /// The incarnation that reports.
    pub incarnation: Incarnation,
    /// Sequence number of the report within this incarnation.
    pub number: u64,
    pub neighbours: Vec<Addr>,
}

/// The kind of change to a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ChangeKind {
    /// The peer joins, or rejoins.
    Join,
    /// The peer leaves gracefully.
    Leave,
    /// The peer is dead.
    Dead,
}

impl ChangeKind {
    /// The value of `on=` in the log.
    pub const fn words(self) -> &'static str {
        match self {
            ChangeKind::Join => "registration",
            ChangeKind::Leave => "leave",
            ChangeKind::Dead => "dead-node",
        }
    }

    /// The kind of change that leads to this status.
    pub const fn to(status: Status) -> Self {
        match status {
            Status::Alive => ChangeKind::Join,
            Status::Left => ChangeKind::Leave,
            Status::Dead => ChangeKind::Dead,
        }
    }

    /// The record's status after a change of this kind is committed.
    pub const fn status(self) -> Status {
        match self {
            ChangeKind::Join => Status::Alive,
            ChangeKind::Leave => Status::Left,
            ChangeKind::Dead => Status::Dead,
        }
    }
}

/// A proposed change to one record.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Change {
    pub kind: ChangeKind,
    /// The peer whose record changes.
    pub peer: Addr,
    /// The incarnation of that peer.
    pub incarnation: Incarnation,
    /// When the proposer received the request, in Unix milliseconds. For a join, this becomes the
    /// join time.
    pub at: u64,
    /// For a death, the peers that reported it. For a leave caused by a move, the member's new
    /// address. Empty for a leave that the member requested.
    pub reporters: Vec<Addr>,
    /// Identity of the joining peer, if it registers over an encrypted link.
    pub identity: Option<Identity>,
}

impl Change {
    /// Whether this leave retires the old address of a member that rejoined at a new address.
    pub fn is_move(&self) -> bool {
        self.kind == ChangeKind::Leave && !self.reporters.is_empty()
    }
}
