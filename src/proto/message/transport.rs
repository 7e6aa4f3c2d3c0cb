//! How each message travels: the first protocol version that can carry it, and its place in a
//! connection's queue.

use super::custody::Custody;
use super::data_disks::DataDisks;
use super::order::Ordered;
use super::progress::Progress;
use super::signal::{Exchange, Signal};
use super::{Envelope, Message};
use crate::proto::base::protocol_version::{LOWEST, ProtocolVersion, VERSION_18};

impl Envelope {
    /// The first protocol version that can carry this message. An older process would close the
    /// link on receiving it.
    pub(crate) fn since(&self) -> ProtocolVersion {
        match self {
            Self::Rejection(_)
            | Self::Flow(Signal::Standby(_))
            | Self::Exchange(Exchange::OfferedParts(_) | Exchange::HeldParts(_))
            | Self::Custody(
                Custody::Unheard(_)
                | Custody::Newcomer
                | Custody::TakingSnapshot
                | Custody::Unwritten(_),
            )
            | Self::DataDisks(DataDisks::Holds { .. } | DataDisks::LocksUsed) => VERSION_18,
            Self::Ordered(message) if matches!(**message, Ordered::Batch(..)) => VERSION_18,
            Self::Needs(members) if members.iter().any(|member| member.need.since() > LOWEST) => {
                VERSION_18
            }
            _ => LOWEST,
        }
    }

    /// Whether this message may pass those that wait in the send queue of its connection.
    ///
    /// Messages about liveness, membership and flow go ahead of payloads. A message stays in turn
    /// if its meaning depends on the data before it. Each match is exhaustive, so a new message
    /// does not compile without its place.
    pub fn goes_ahead(&self) -> bool {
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
                | Message::Claims(_) => true,
                // `Parting` ends the connection, so earlier data has to arrive first.
                Message::Parting(_)
                | Message::Broadcast(_)
                | Message::AntiEntropy(_)
                | Message::StoreSync(_)
                | Message::Inspection(_)
                | Message::Tags(_) => false,
                Message::Retired14(retired) => match *retired {},
            },

            Self::Flow(signal) => match signal {
                Signal::Hello
                | Signal::Receipt(..)
                | Signal::Offer(_)
                | Signal::Answer(_)
                | Signal::Evicted(_)
                | Signal::Stream(_)
                | Signal::Standby(_)
                | Signal::Busy
                | Signal::RoundTrip(_)
                | Signal::Limited(_) => true,
                // It requests a receipt for the payloads before it, so it must not pass them.
                Signal::Mark { .. } => false,
                Signal::Retired5(retired) => match *retired {},
            },

            Self::Exchange(step) => match step {
                Exchange::Accept(_) | Exchange::HeldParts(_) | Exchange::Decline(_) => true,
                Exchange::Offer(_)
                | Exchange::OfferedParts(_)
                | Exchange::End
                | Exchange::NoSnapshot(_) => false,
            },

            Self::Custody(message) => match message {
                // The question is whether the payloads before it have arrived.
                Custody::Question { .. } => false,
                // Their receiver needs the writes before them.
                Custody::Digest(_) | Custody::Versions(_) => false,
                Custody::State(..)
                | Custody::Answer { .. }
                | Custody::AwaitCopy(..)
                | Custody::Copied(..)
                | Custody::Blocked(_)
                | Custody::Unconfirmed(_)
                | Custody::Unwritten(_)
                | Custody::History(_)
                | Custody::Recovered
                | Custody::AskTimeLeft(_)
                | Custody::TimeLeft(_)
                | Custody::Unheard(_)
                | Custody::Recap(_)
                | Custody::Newcomer
                | Custody::TakingSnapshot => true,
            },

            Self::Numbered(message) => message.goes_ahead(),
            Self::Progress(message) => match message {
                Progress::Raised(_) | Progress::Heads { .. } | Progress::AskSize => false,
                // A replica needs the anchors to read its clients' metadata. The size of a store
                // has to arrive before the offer of its snapshot.
                Progress::Anchors(_) | Progress::Size { .. } => true,
            },

            Self::Ordered(message) => match **message {
                Ordered::Gossip(..)
                | Ordered::Batch(..)
                | Ordered::Call(..)
                | Ordered::Tags(_)
                | Ordered::Unordered(_)
                | Ordered::PromptTags(_) => false,
                Ordered::AskStart(_)
                | Ordered::Start(..)
                | Ordered::Moving(_)
                | Ordered::WantsNew(_)
                | Ordered::FirstNew(..) => true,
            },

            Self::ToVoter { .. }
            | Self::ToClaimant(_)
            | Self::Members { .. }
            | Self::ProbeMe { .. }
            | Self::Inquiry(_)
            | Self::EarlierRun { .. }
            | Self::MemberSum(_)
            | Self::NotReached { .. }
            | Self::DiskStalled(_)
            | Self::KeyProof(_)
            | Self::ListNews(_)
            | Self::Poll(_)
            | Self::Slow(_)
            | Self::EarlierIncarnation(_)
            | Self::DataDisks(_)
            | Self::DeathVote(_)
            | Self::Rejection(_)
            | Self::Needs(_) => true,
            Self::Call(_)
            | Self::TagSync(_)
            | Self::Burst(_)
            | Self::SyncDeclined
            | Self::Expiring(..)
            | Self::ListLookup(_) => false,
        }
    }
}
