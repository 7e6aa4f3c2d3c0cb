//! Defects that are planted on purpose to test the checkers. A checker that does not find them is
//! useless. Only a build with the feature `planted` can set one, as the tests of this crate do.

/// A defect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(not(feature = "planted"), allow(dead_code))] // only that feature constructs flaws
pub enum Flaw {
    /// No defect, as in every real process.
    #[default]
    None,
    /// A seed accepts every change without a check.
    AlwaysYes,
    /// A seed counts a quorum of the seeds that it can reach, instead of a quorum of all.
    ReachableQuorum,
    /// Records are not ordered by incarnation: the last one received wins.
    UnversionedRegistry,
    /// A seed whose disk is empty votes at once.
    EmptyVoter,
    /// A seed list takes effect with only a quorum of the previous list.
    OldQuorumAlone,
    /// Votes that were given under one seed list count under the next.
    StaleVotes,
    /// A peer forwards each message twice.
    ForwardTwice,
    /// A seed votes for a second holder of a claim while the first holder's lease still runs.
    TwoHolders,
    /// A peer takes a change for durable as soon as it has submitted it to the disk.
    SkipsSync,
}

/// A defect in the handling of claims.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(not(feature = "planted"), allow(dead_code))]
#[non_exhaustive]
pub enum ClaimFlaw {
    /// No defect, as in every real process.
    #[default]
    None,
    /// A seed takes a new process at the holder's address for the holder.
    TrustsAddress,
    /// A seed always adopts the votes of other seeds.
    SpreadsVotes,
    /// A peer stays in line although it cannot get a quorum.
    StandsWithoutQuorum,
    /// A peer takes the least ticket.
    JumpsTheLine,
    /// A peer sends a release only once.
    ReleasesOnce,
    /// A peer reports a grant however little of its lease is left.
    GrantsLate,
    /// A holder keeps the name although a quorum refuses it.
    IgnoresRefusals,
    /// A peer that leaves releases the names of clients in other processes.
    ReleasesAtLeave,
    /// A lookup reports each vote of any seed.
    ListsCandidates,
    /// A release names no past.
    ForgetsPast,
    /// A release names all writes of the replica.
    NamesStrangers,
    /// A waiter keeps the votes while it fetches writes.
    BlocksTheLine,
    /// A release leaves out the writes that still wait for the disk.
    ForgetsUnconfirmed,
    /// A holder's writes are sent before they are on its peer's disk.
    SendsUnsynced,
    /// A release names a received write as confirmed, although it may be on no disk.
    TrustsMemory,
}

/// A defect in the metadata of the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(not(feature = "planted"), allow(dead_code))]
#[non_exhaustive]
pub enum StoreFlaw {
    /// No defect, as in every real process.
    #[default]
    None,
    /// Long metadata forgets its newest writes first.
    ForgetsNewest,
    /// Forgotten writes are not required of the next replica either.
    LowersFloor,
    /// A single write in long metadata stands for all earlier ones of its replica.
    ClaimsUnseen,
    /// The deletes are forgotten when they are too many.
    ForgetsDeletes,
}

/// A defect in the order of deliveries (docs/design/order.md).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(not(feature = "planted"), allow(dead_code))]
#[non_exhaustive]
pub enum OrderFlaw {
    /// No defect.
    #[default]
    None,
    /// A delivery waits for no writes.
    IgnoresPast,
    /// A message waits for no earlier one.
    IgnoresNumbers,
    /// After the loss of a name, no member is asked for its writes.
    SkipsPoll,
    /// After the loss of a name, the next holder waits for all writes of all members.
    AwaitsStrangers,
    /// A new message waits for its publisher's history, which no subscriber wants.
    AwaitsHistory,
    /// An incomplete delivery lacks its flag.
    HidesMark,
}
