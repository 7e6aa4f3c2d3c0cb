//! The versions of the protocol. Each connection has one, which its host gives to the machine when
//! it opens.

use std::fmt;

pub const VERSION_9: ProtocolVersion = ProtocolVersion(9);
/// Adds claims, direct requests, tags and times to live.
pub const VERSION_10: ProtocolVersion = ProtocolVersion(10);
/// Sends an `Envelope`, a `Greeting` and a `Response` as they are. Earlier versions need a
/// conversion.
pub const VERSION_11: ProtocolVersion = ProtocolVersion(11);
/// Adds the hand-over at a stop, copies of writes, and the state of a node.
pub const VERSION_12: ProtocolVersion = ProtocolVersion(12);
/// Adds the needs of members, and the anchors of a large store.
pub const VERSION_13: ProtocolVersion = ProtocolVersion(13);
/// Adds deliveries without an order, and names the writes that a lost holder may have left.
pub const VERSION_14: ProtocolVersion = ProtocolVersion(14);
/// Adds the unconfirmed writes of a release, and the report of a disk that takes no writes.
pub const VERSION_15: ProtocolVersion = ProtocolVersion(15);
/// Adds longer offers, polls over the links, and the reports of slow members.
pub const VERSION_16: ProtocolVersion = ProtocolVersion(16);

/// Lowest version that this build speaks.
pub const LOWEST: ProtocolVersion = VERSION_9;
/// Highest version that this build speaks. Code that means one version names that version instead.
pub const HIGHEST: ProtocolVersion = VERSION_16;

/// A feature that the other end of a connection has from some protocol version on. The machines
/// check abilities, and compare no versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ability {
    /// Accepts or declines offers of messages and writes.
    TakesOffers,
    /// Checks one signature for a burst of messages.
    TakesBursts,
    /// Understands that a pong is late because its sender is busy, and takes a longer round trip
    /// from the other end.
    TakesDelayHints,
    /// Sends and takes `NotReached` after a failed `ProbeMe`.
    ReportsNotReached,
    /// Compares members by the sum of the present ones.
    SumsMembers,
    /// Reports whether it has the data, and which writes.
    ReportsState,
    /// Compares tags by their sums, announces changes, and marks the end of its table.
    SyncsTags,
    /// Keeps its links during a stop, and reports which data it has.
    AnswersHandOver,
    /// Takes the messages of the store in their short form.
    ReadsNumberedReplicas,
    /// Reads the packed form of a client's metadata.
    ReadsPackedMetadata,
    /// Reports what it needs of all members, and reads metadata with anchors.
    ReportsNeeds,
    /// Passes the pasts of deliveries on, and answers questions about their order.
    KeepsOrder,
    /// Sends the seed list in force to a member that requests it.
    AnswersListLookup,
    /// Offers new messages before a history, if it is asked to.
    OffersNewFirst,
    /// Reports where the messages of an origin start, also to a *guest*: a peer that is connected
    /// for one comparison only.
    AnswersGuests,
    /// Accepts offers of up to `MAX_OFFERED` messages.
    TakesLongOffers,
}

/// A protocol version that this process speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProtocolVersion(pub(crate) u8);

impl ProtocolVersion {
    /// Whether a process with this version has an ability.
    pub(crate) fn has(self, ability: Ability) -> bool {
        use Ability::*;

        let first_version = match ability {
            TakesOffers => VERSION_11,
            TakesBursts
            | TakesDelayHints
            | ReportsNotReached
            | SumsMembers
            | ReportsState
            | SyncsTags
            | AnswersHandOver
            | ReadsNumberedReplicas
            | ReadsPackedMetadata => VERSION_12,
            ReportsNeeds | KeepsOrder | AnswersListLookup => VERSION_13,
            OffersNewFirst => VERSION_14,
            AnswersGuests => VERSION_15,
            TakesLongOffers => VERSION_16,
        };
        self >= first_version
    }

    /// The version number, as sent in the answer to a hello.
    pub const fn number(self) -> u8 {
        self.0
    }
}

impl fmt::Display for ProtocolVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
