//! The events that the parts of a seed report to each other.

use super::ballot::{BallotId, ChangeKey, RequestId, Vote};
use super::pending_writes::PendingWrite;
use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::membership::change::{Change, ChangeKind, Decision};
use crate::proto::membership::registry::Record;
use crate::proto::membership::seed_list::SeedList;
use crate::proto::message::seed::DeathVote;

/// An event that one part of a seed reports for another part to handle.
#[derive(Clone, Debug)]
pub(super) enum SeedEvent {
    /// A change has to be put to the vote. `request` waits for the outcome.
    Propose { change: Change, request: Option<RequestId> },
    /// This seed has to vote on a change.
    Judge { change: Change, ballot: BallotId },
    /// This seed has proposed a change that its registry has already.
    NeedsNoVote(ChangeKey),
    /// This seed has voted. `known` is the greatest incarnation of the peer in its records.
    Voted { ballot: BallotId, vote: Vote, known: Incarnation },
    /// This seed has logged its vote on a death.
    VotedOnDeath(DeathVote),
    /// A probe for one of this seed's votes has ended, so a queued probe may begin.
    VoteProbeEnded,
    /// A ballot has ended without a quorum, for this reason.
    Rejected { decision: Box<Decision>, reason: String },
    /// A peer has requested a change that is committed already.
    AlreadyCommitted { request: RequestId, kind: ChangeKind, peer: Addr },
    /// A request is granted: a quorum has the change on disk.
    Granted { request: RequestId, kind: ChangeKind, votes: usize },
    /// A write has become durable.
    Persisted(PendingWrite),
    /// The registry has a new record. `ballot` waits for the acknowledgement.
    RecordStored { peer: Addr, record: Record, ballot: BallotId, decision: Option<Box<Decision>> },
    /// Recheck this suspected death: it has a new report, or may now need fewer reporters.
    DeathReported { peer: Addr, incarnation: Incarnation },
    /// Liveness probes of members are queued.
    ProbesWaiting,
    /// This seed may vote from now on.
    VotingBegins,
    /// This seed has persisted a new bootstrap stage.
    StageChanged,
    /// Another seed has reported its bootstrap stage, or all its records have been stored here.
    SeedCompared,
    /// A founding no longer needs all seeds.
    WaitForSeedsEnded,
    /// Records of members that left or died long ago may be removed.
    RemovalDue,
    /// The seed list has changed, so open ballots need new votes.
    ListChanged,
    /// The seeds have lost data, and learn a list again from others.
    LossNoticed,
    /// The open changes are proposed again under the new list.
    VotesReopened,
    /// CONFIG has to be compared with the seed list in force.
    CheckConfig,
    /// This seed was removed while it was stopped, and a later CONFIG lists it again.
    ReturnRequested,
    /// This seed abandons its network for the earlier or forced one of seed `holder`.
    GiveUpNetwork { holder: Addr, lists: Vec<SeedList> },
}
