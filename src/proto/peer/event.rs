//! The events that the parts of a peer report to each other. Each states a fact. `reactions.rs`
//! decides which parts act on it.

use std::ops::Range;
use std::sync::Arc;

use super::membership::seed_reports::{Changes, SeedReport};
use crate::proto::base::address::{Addr, Incarnation, MemberId};
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::machine::claims::HeldName;
use crate::proto::machine::{Conn, OpenError, Remote, RequestId};
use crate::proto::membership::registry::Record;
use crate::proto::message::Tag;
use crate::proto::message::claims::{FencingToken, ToVoter};
use crate::proto::message::last_holders::NeededWrites;
use crate::proto::message::tags::TaggedMember;

/// A fact that a part reports.
#[derive(Clone, Debug)]
pub(super) enum PeerEvent {
    // Links.
    /// A link has been opened, by this peer or by the other side.
    LinkUp { link: Remote, opened_here: bool },
    /// A new link to the same peer has replaced this one.
    LinkReplaced(Remote),
    /// A link has closed. `unexpected` is set if it broke without a `Parting` message. `since` is
    /// when the link came up, or when the neighbour ceased to be a member. `was_used` is set if the
    /// neighbour has sent a message over it.
    LinkDown {
        link: Remote,
        incarnation: Incarnation,
        since: Time,
        unexpected: bool,
        was_used: bool,
    },
    /// A link could not be opened.
    LinkFailed { peer: Addr, error: OpenError },
    /// An attempt to link has ended, with or without a link.
    LinkAttemptEnded,
    /// A peer gave no answer to an attempt to link.
    NotLinked(Addr),
    /// The path to the root of the gossip tree through an older neighbour has changed.
    PathChanged,
    /// The round trip to a neighbour has become known, or shorter.
    DistanceChanged,
    /// The gossip parent has stopped sending.
    NeighbourStalled,
    /// No neighbour has sent anything for longer than a ping interval.
    NeighboursSilent,

    // Failure detection.
    /// A member has answered a probe.
    Answered(MemberId),
    /// A probe has not found a member, and no link with it shows that it runs.
    NotFound(Addr),
    /// A member that is no neighbour has accepted a comparison of messages.
    SyncPartnerAnswered(MemberId),
    /// A suspicion has ended, because the suspect has answered.
    Refuted(MemberId),
    /// A peer does not answer, and no vote will remove it.
    Unreachable(Addr),
    /// This peer and a witness have found a member dead, and the seeds have not decided yet. `text`
    /// is the `Dead Node:` line.
    DeathWitnessed { member: MemberId, text: String },
    /// This peer and its witnesses have found a member dead, and there are no seeds.
    DeathAgreed { member: MemberId, witnesses: usize },
    /// A neighbour lists a member as dead, while this peer lists it as alive.
    DeathReported { by: Remote, member: MemberId },
    /// A peer has answered that it is leaving.
    Departing(Addr),
    /// The settings name a peer that has never been seen.
    Expected(Addr),
    /// A member that had left was drawn at random, to find out whether it is back.
    PastMemberDrawn(MemberId),

    // This peer itself.
    /// This peer got a suspect notice about itself. `by` is the sender, if that is a member.
    Accused { conn: Conn, by: Option<Addr>, incarnation: Incarnation },
    /// This peer has reacted to a suspect notice about itself. `has_raised` is set if it has a new
    /// incarnation now.
    Defended { conn: Conn, has_raised: bool },
    /// A single member suspects this peer, which may have missed news of the seeds.
    FirstAccusation,
    /// `by` refused a connection, because it lists this peer as dead or removed.
    TakenForDead { by: Addr },
    /// A record of this peer itself has arrived.
    OwnRecord(Record),
    /// This peer has a higher incarnation, which no other node knows yet.
    IncarnationRaised,
    /// Own writes have got new dots, so all that the links have carried about them is wrong.
    WritesRenumbered,
    /// This peer is no member any more: an operator has removed it, or its address is lost.
    Withdrawn,
    /// All neighbours have failed to reach this peer at its address for a suspect timeout.
    AddressLost { witnesses: Vec<Addr> },
    /// The hand-over has ended. `is_cut_off` is set if it has waited in vain for any answer.
    HandOverEnded { is_cut_off: bool },
    /// Without seeds: members that stay have the leave, or none was found.
    LeavePassedOn,
    /// The seeds have granted the leave, or cannot.
    LeaveEnded,

    // Members.
    /// A record shows this member alive in this incarnation.
    MemberRenewed(MemberId),
    /// A record shows that this member has left or is dead. `seed` has completed the quorum for it.
    MemberGone { peer: Addr, record: Record, seed: Option<Addr> },
    /// The seeds lack this record, and its member does not run.
    MemberForgotten { peer: Addr, record: Record },
    /// The list of members has changed.
    MembersChanged,

    // Seeds.
    /// A seed has sent records, or compared its list with that of this peer.
    SeedReported { seed: Addr, report: SeedReport },
    /// The report of `seed` has completed a quorum for these changes.
    ChangesAccepted { seed: Addr, changes: Arc<Changes> },
    /// All parts know of these changes.
    ChangesDelivered(Arc<Changes>),
    /// Follows the `SeedReported` for a seed's full list.
    ListReceived,
    /// Follows the `SeedReported` for a seed's answer to a poll.
    PollAnswered(Addr),
    /// The set of seeds has changed.
    SeedsReplaced,
    /// A message about a claim waits to be sent to this seed.
    ClaimMessageQueued { seed: Addr, message: ToVoter },
    /// A quorum of seeds has accepted this peer.
    Registered,

    // Without seeds.
    /// The records that a neighbour sent are merged. The neighbour may wait for a reply.
    RecordsLearned { link: Remote, reply: AwaitedReply },
    /// A neighbour that has sent its records has its reply.
    RecordsExchanged(Addr),

    // The store.
    /// The context of the replica at this address is needed.
    ReplicaChosen(Addr),
    /// A replica has sent its context, or has failed to answer (`None`).
    ReplicaAnswered { peer: Addr, answer: Option<VersionVector> },
    /// Requests to the store need not wait any longer.
    StoreWaitEnded,
    /// This replica has the data of the network.
    Synced,

    // Deliveries.
    /// Tags have arrived, and have to wait for their past or for the member's earlier tags.
    TagsArrived(TaggedMember, VersionVector),
    /// Tags with this past were shown without a wait.
    TagsShownEarly(VersionVector),
    /// The seeds have given this peer a name, and the writes of its last holders are needed.
    NameWon(Box<WonName>),
    /// The writes of the last holders are no longer needed for this token.
    NameAbandoned(FencingToken),
    /// A claim has reached its bound on the wait for the writes of the last holders, and has no
    /// answer yet.
    ClaimBehind { request: RequestId, token: FencingToken },
    /// A program has got a name although writes are missing, or members that may have some are
    /// silent.
    GrantIncomplete { lacks_writes: bool },
    /// The data for which a delivery waits does not arrive by itself.
    DeliveryStalled,
    /// A stalled delivery waits for the messages with these `numbers` of the origin with this
    /// `tag`.
    GapStalled { tag: Tag, numbers: Range<u64> },
}

/// The reply to a neighbour that has sent its records.
#[derive(Clone, Debug)]
pub(super) enum AwaitedReply {
    /// No reply is needed.
    Nothing,
    /// Reply with the full member list.
    SendList,
    /// The neighbour sent the context of its store, which may have data to fetch.
    Fetch { context: VersionVector, caught_up: bool },
}

/// A name for which the seeds have voted, with what its last holders have left.
#[derive(Clone, Debug)]
pub(crate) struct WonName {
    pub held: HeldName,
    pub needed: NeededWrites,
    /// The time before which the seeds may have missed a holder.
    pub gap: Option<Time>,
    pub patience: Patience,
}

/// How long a grant waits for missing writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Patience {
    /// Not at all, and no member is asked.
    None,
    /// The members are asked, and their answers end the wait.
    PollOnly,
    /// The grant waits for the writes as any other delivery does.
    Full,
    /// An earlier wait for these writes was in vain. While they are missing, only progress prolongs
    /// this one.
    UsedUpFor(VersionVector),
}
