//! The table of all messages: the first protocol version that can carry each, and its place in a connection's queue.
//!
//! Each match is exhaustive, so a new message does not compile without its row. Messages about liveness, membership and flow
//! go ahead of payloads. A message stays in turn if its meaning depends on the data before it.

use super::call::Call;
use super::custody::Custody;
use super::order::Ordered;
use super::progress::Progress;
use super::signal::{Exchange, Signal};
use super::{Envelope, Message};
use crate::proto::base::protocol_version::{
    LOWEST, ProtocolVersion, VERSION_12, VERSION_13, VERSION_14, VERSION_15, VERSION_16,
};

/// Whether a message may pass those that wait in the queue of its connection.
const AHEAD: bool = true;
const IN_TURN: bool = false;

/// The version of a message that versions 9 and 10 send in another form, if they have one (`compat::version_10`).
const CONVERTED: ProtocolVersion = LOWEST;

impl Envelope {
    /// The first protocol version that can carry this message. An older process would close the link on receiving it.
    pub(crate) fn since(&self) -> ProtocolVersion {
        self.row().0
    }

    /// Whether this message may jump the connection's send queue.
    pub fn goes_ahead(&self) -> bool {
        self.row().1
    }

    fn row(&self) -> (ProtocolVersion, bool) {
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
                | Message::Claims(_) => (CONVERTED, AHEAD),
                // `Parting` ends the connection, so earlier data has to arrive first.
                Message::Parting(_)
                | Message::Broadcast(_)
                | Message::AntiEntropy(_)
                | Message::StoreSync(_)
                | Message::Inspection(_)
                | Message::Calls(_)
                | Message::Tags(_) => (CONVERTED, IN_TURN),
            },
            Self::Flow(signal) => match signal {
                Signal::Hello
                | Signal::Receipt(..)
                | Signal::Offer(_)
                | Signal::Answer(_)
                | Signal::Fetching(..)
                | Signal::Evicted(_)
                | Signal::Stream(_) => (CONVERTED, AHEAD),
                Signal::Mark { .. } => (CONVERTED, IN_TURN),
                Signal::Busy | Signal::RoundTrip(_) => (VERSION_12, AHEAD),
            },
            Self::Exchange(step) => match step {
                Exchange::Accept(_) | Exchange::Decline(_) => (CONVERTED, AHEAD),
                Exchange::Offer(_) | Exchange::End | Exchange::NoSnapshot(_) => {
                    (CONVERTED, IN_TURN)
                }
            },
            Self::Call(call) => match call {
                Call::Request { .. } | Call::Reply { .. } => (CONVERTED, IN_TURN),
                Call::Dropped { .. } => (VERSION_12, IN_TURN),
            },
            // The codec gives the claims of an earlier version their earlier form.
            Self::ToVoter { .. }
            | Self::ToClaimant(_)
            | Self::Members { .. }
            | Self::ProbeMe { .. }
            | Self::Inquiry(_)
            | Self::EarlierRun { .. } => (CONVERTED, AHEAD),
            Self::MemberSum(_)
            | Self::NotReached { .. }
            | Self::DiskStalled(_)
            | Self::KeyProof(_)
            | Self::ListNews(_) => (VERSION_12, AHEAD),
            Self::TagSync(_) | Self::Burst(_) | Self::SyncDeclined | Self::Expiring(..) => {
                (VERSION_12, IN_TURN)
            }
            Self::Custody(message) => match message {
                // It asks whether the payloads before it have arrived.
                Custody::Question { .. } => (VERSION_12, IN_TURN),
                Custody::State(..)
                | Custody::Answer { .. }
                | Custody::AwaitCopy(..)
                | Custody::Copied(..) => (VERSION_12, AHEAD),
                Custody::Blocked(_) | Custody::Unconfirmed(_) | Custody::History(_) => {
                    (VERSION_15, AHEAD)
                }
                Custody::Recovered => (VERSION_16, AHEAD),
            },
            Self::Numbered(message) => (VERSION_12, message.goes_ahead()),
            Self::Progress(message) => match message {
                Progress::Raised(_) | Progress::Heads { .. } => (VERSION_12, IN_TURN),
                // A replica needs the anchors before it serves clients, and the size before the offer.
                Progress::Anchors(_) => (VERSION_13, AHEAD),
                Progress::Size { .. } => (VERSION_14, AHEAD),
                Progress::AskSize => (VERSION_14, IN_TURN),
            },
            Self::Poll(_) | Self::Slow(_) | Self::EarlierIncarnation(_) => (VERSION_16, AHEAD),
            Self::Needs(_) => (VERSION_13, AHEAD),
            Self::ListLookup(_) => (VERSION_13, IN_TURN),
            Self::Ordered(message) => match **message {
                Ordered::Gossip(..) | Ordered::Call(..) | Ordered::Tags(_) => (VERSION_13, IN_TURN),
                Ordered::AskStart(_) | Ordered::Start(..) | Ordered::Moving(_) => {
                    (VERSION_13, AHEAD)
                }
                Ordered::Unordered(_) | Ordered::PromptTags(_) => (VERSION_14, IN_TURN),
                Ordered::WantsNew(_) | Ordered::FirstNew(..) => (VERSION_14, AHEAD),
            },
        }
    }
}
