//! The table of all messages: the first protocol version that can carry each, and its place in a
//! connection's queue.
//!
//! Each match is exhaustive, so a new message does not compile without its row. Messages about
//! liveness, membership and flow go ahead of payloads. A message stays in turn if its meaning
//! depends on the data before it.

use super::call::Call;
use super::custody::Custody;
use super::order::Ordered;
use super::progress::Progress;
use super::signal::{Exchange, Signal};
use super::{Envelope, Message};
use crate::proto::base::protocol_version::{
    LOWEST, ProtocolVersion, VERSION_12, VERSION_13, VERSION_14, VERSION_15, VERSION_16,
};

/// The row of one message in the table.
struct Row {
    /// The first protocol version that can carry the message.
    since: ProtocolVersion,
    /// Whether the message may pass those that wait in the queue of its connection.
    goes_ahead: bool,
}

/// The row of a message that may pass those that wait in the queue of its connection.
const fn ahead(since: ProtocolVersion) -> Row {
    Row { since, goes_ahead: true }
}

/// The row of a message that keeps its place in the queue.
const fn in_turn(since: ProtocolVersion) -> Row {
    Row { since, goes_ahead: false }
}

/// The version of a message that versions 9 and 10 send in another form, if they have one
/// (`compat::version_10`).
const CONVERTED: ProtocolVersion = LOWEST;

impl Envelope {
    /// The first protocol version that can carry this message. An older process would close the
    /// link on receiving it.
    pub(crate) fn since(&self) -> ProtocolVersion {
        self.row().since
    }

    /// Whether this message may jump the connection's send queue.
    pub fn goes_ahead(&self) -> bool {
        self.row().goes_ahead
    }

    /// The first protocol version that can carry this message, and its place in the send queue of a
    /// connection.
    ///
    /// Messages about liveness, membership and flow go `ahead` of payloads. A message stays
    /// `in_turn` if its meaning depends on the data before it. `CONVERTED` marks a message that
    /// every version can carry, or that the codec converts for the oldest ones.
    fn row(&self) -> Row {
        match self {
            Self::Base(message) => match message {
                Message::Ping(_)
                | Message::Pong(_)
                | Message::Detection(_)
                | Message::Members(_)
                | Message::ToSeed(_)
                | Message::ToPeer(_)
                | Message::Council(_)
                | Message::Reconfiguration(_)
                | Message::Claims(_) => ahead(CONVERTED),
                // `Parting` ends the connection, so earlier data has to arrive first.
                Message::Parting(_)
                | Message::Broadcast(_)
                | Message::AntiEntropy(_)
                | Message::StoreSync(_)
                | Message::Inspection(_)
                | Message::Calls(_)
                | Message::Tags(_) => in_turn(CONVERTED),
            },

            Self::Flow(signal) => match signal {
                Signal::Hello
                | Signal::Receipt(..)
                | Signal::Offer(_)
                | Signal::Answer(_)
                | Signal::Fetching(..)
                | Signal::Evicted(_)
                | Signal::Stream(_) => ahead(CONVERTED),
                // It requests a receipt for the payloads before it, so it must not pass them.
                Signal::Mark { .. } => in_turn(CONVERTED),
                Signal::Busy | Signal::RoundTrip(_) => ahead(VERSION_12),
            },

            Self::Exchange(step) => match step {
                Exchange::Accept(_) | Exchange::Decline(_) => ahead(CONVERTED),
                Exchange::Offer(_) | Exchange::End | Exchange::NoSnapshot(_) => in_turn(CONVERTED),
            },

            Self::Call(call) => match call {
                Call::Request { .. } | Call::Reply { .. } => in_turn(CONVERTED),
                Call::Dropped { .. } => in_turn(VERSION_12),
            },

            // The codec gives the claims of an earlier version their earlier form.
            Self::ToVoter { .. }
            | Self::ToClaimant(_)
            | Self::Members { .. }
            | Self::ProbeMe { .. }
            | Self::Inquiry(_)
            | Self::EarlierRun { .. } => ahead(CONVERTED),
            Self::MemberSum(_)
            | Self::NotReached { .. }
            | Self::DiskStalled(_)
            | Self::KeyProof(_)
            | Self::ListNews(_) => ahead(VERSION_12),
            Self::TagSync(_) | Self::Burst(_) | Self::SyncDeclined | Self::Expiring(..) => {
                in_turn(VERSION_12)
            }

            Self::Custody(message) => match message {
                // The question is whether the payloads before it have arrived.
                Custody::Question { .. } => in_turn(VERSION_12),
                Custody::State(..)
                | Custody::Answer { .. }
                | Custody::AwaitCopy(..)
                | Custody::Copied(..) => ahead(VERSION_12),
                Custody::Blocked(_) | Custody::Unconfirmed(_) | Custody::History(_) => {
                    ahead(VERSION_15)
                }
                Custody::Recovered => ahead(VERSION_16),
            },

            Self::Numbered(message) => Row { since: VERSION_12, goes_ahead: message.goes_ahead() },
            Self::Progress(message) => match message {
                Progress::Raised(_) | Progress::Heads { .. } => in_turn(VERSION_12),
                // A replica needs the anchors to read its clients' metadata. The size of a store
                // has to arrive before the offer of its snapshot.
                Progress::Anchors(_) => ahead(VERSION_13),
                Progress::Size { .. } => ahead(VERSION_14),
                Progress::AskSize => in_turn(VERSION_14),
            },

            Self::Poll(_) | Self::Slow(_) | Self::EarlierIncarnation(_) => ahead(VERSION_16),
            Self::Needs(_) => ahead(VERSION_13),
            Self::ListLookup(_) => in_turn(VERSION_13),

            Self::Ordered(message) => match **message {
                Ordered::Gossip(..) | Ordered::Call(..) | Ordered::Tags(_) => in_turn(VERSION_13),
                Ordered::AskStart(_) | Ordered::Start(..) | Ordered::Moving(_) => ahead(VERSION_13),
                Ordered::Unordered(_) | Ordered::PromptTags(_) => in_turn(VERSION_14),
                Ordered::WantsNew(_) | Ordered::FirstNew(..) => ahead(VERSION_14),
            },
        }
    }
}
