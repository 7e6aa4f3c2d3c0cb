//! All messages that are sent over a link.
//!
//! A connection opens with a [`Hello`], and the other side returns a [`Response`]. After a
//! welcome, [`Envelope`]s flow both ways. Only `net::codec` converts them to bytes (SECURITY.md).

pub mod batch;
mod breach;
pub mod call;
pub mod claims;
pub mod custody;
pub mod data_disks;
mod fencing_token;
pub mod gossip;
mod hello;
pub mod id;
pub mod inquiry;
pub mod last_holders;
pub mod lineage;
pub mod needs;
pub mod order;
pub mod peer;
pub mod poll;
pub mod progress;
mod retired;
pub mod seed;
pub mod seed_lists;
pub mod signal;
pub mod slowness;
pub mod tags;
pub(crate) mod topic;
mod transport;

use std::time::Duration;

use serde::{Deserialize, Serialize};

pub(crate) use self::breach::Breach;
use self::call::Call;
pub use self::claims::Claims;
use self::claims::{ToClaimant, ToVoter};
use self::custody::Custody;
pub(crate) use self::gossip::FANOUT;
pub use self::gossip::{
    AntiEntropy, Broadcast, Gossip, Parts, Prefix, Print, Ranges, Runs, Salt, Tag,
};
pub use self::hello::{Answer, Hello, Purpose, Refusal, Refused, Response, Role, Welcome};
use self::inquiry::Inquiry;
use self::lineage::Founding;
use self::needs::NeedyMember;
use self::order::Ordered;
pub use self::peer::{Detection, Members, Parting};
use self::progress::Progress;
pub use self::retired::Burst;
pub(crate) use self::retired::Retired;
#[cfg(feature = "planted")]
pub use self::seed::Round;
pub use self::seed::{Council, Reconfiguration, Records, ToPeer, ToSeed};
use self::seed_lists::{ListLookup, ListNews};
use self::signal::{Exchange, Signal};
use self::tags::TagSync;
pub use self::tags::Tags;
use super::kv::message::Numbered;
pub use super::kv::message::{Inspection, StoreSync};
use crate::proto::base::address;

/// A message over an open connection. The position of a variant is its number on the wire, so a new
/// one is added at the end (CONTRIBUTING.md). A [`Message`] has a second number after that of
/// `Base`, so the two enums cannot be one.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Envelope {
    /// Membership, gossip and the store.
    Base(Message),
    /// Controls the flow of gossip over a link.
    Flow(Signal),
    /// Controls the flow of writes over a link.
    Exchange(Exchange),
    /// A message about claims from a peer to a seed.
    ToVoter {
        /// Number of the seed list by which the peer counts the quorum.
        list: u64,
        message: ToVoter,
    },
    /// A message about claims from a seed to a peer.
    ToClaimant(ToClaimant),
    /// Members of a network without seeds, together with foundings of that network.
    Members { message: Members, foundings: Vec<Founding> },
    /// A neighbour without seeds requests a probe of its own address.
    ProbeMe { address: address::Addr, incarnation: address::Incarnation },
    /// A direct request or its reply.
    Call(Call),
    /// A seed's question about a member that it does not reach, or the answer.
    Inquiry(Inquiry),
    /// The receiver was a member in an earlier run, which may have ended this long ago.
    EarlierRun { ended: Duration },
    /// Shows which data is at the sender.
    Custody(Custody),
    /// Whether the disk of the sending seed has stopped answering.
    DiskStalled(bool),
    /// Shows which writes the sender has.
    Progress(Progress),
    /// A message of the store in its short form.
    Numbered(Numbered),
    /// Announces and compares tags.
    TagSync(TagSync),
    /// The sum of the present members in a network without seeds.
    MemberSum(u64),
    /// Proves the network keys of the sender. The host handles it.
    KeyProof(Vec<[u8; 16]>),
    /// Keeps the seed lists of all nodes equal.
    ListNews(ListNews),
    /// Only protocol 17 sends this, and it is ignored.
    Burst(Box<Burst>),
    /// The probe that `ProbeMe` has requested has failed.
    NotReached { address: address::Addr, incarnation: address::Incarnation },
    /// The sender has no room for a comparison now, and closes the connection.
    SyncDeclined,
    /// A message of the store with the times to live of its values. Only the codec uses it.
    Expiring(StoreSync, Vec<(u32, Duration)>),
    /// One member for each need that the sender knows of. Sent first on a link, and after each
    /// change.
    Needs(Vec<NeedyMember>),
    /// Keeps deliveries in order.
    Ordered(Box<Ordered>),
    /// Brings the seed list in force to a peer that has missed it.
    ListLookup(ListLookup),
    /// Asks members for their writes over the links, if new connections fail.
    Poll(Box<poll::RelayedPoll>),
    /// A member lags or has a slow disk, or has recovered.
    Slow(Box<slowness::SlowReport>),
    /// The incarnation that a seed has known before the one that registers.
    EarlierIncarnation(address::Incarnation),
    /// The members that have the data on their disks.
    DataDisks(data_disks::DataDisks),
    /// The sender's vote on a death, for the operators of other seeds.
    DeathVote(Box<seed::DeathVote>),
    /// A failed ballot of the sender, for the operators of other seeds. Since protocol version 18.
    Rejection(Box<seed::Rejection>),
}

/// The most basic messages. Each variant holds those of one conversation.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Message {
    /// Checks whether the other side is there. [`Message::Pong`] repeats the number.
    Ping(u64),
    /// Answers a ping.
    Pong(u64),
    /// Announces how a link between neighbours ends.
    Parting(Parting),
    /// Spreads messages over a link of the overlay.
    Broadcast(Broadcast),
    /// Two peers compare the messages that they hold.
    AntiEntropy(AntiEntropy),
    /// Messages of peers about a member that does not answer.
    Detection(Detection),
    /// Messages from a peer to a seed.
    ToSeed(ToSeed),
    /// Messages from a seed to a peer.
    ToPeer(ToPeer),
    /// Messages between seeds.
    Council(Council),
    /// Keeps replicas of the store up to date.
    StoreSync(StoreSync),
    /// Exchanges the members of a network without seeds.
    Members(Members),
    /// Requests to inspect a peer's store, and their responses.
    Inspection(Inspection),
    /// Seeds agree on the next list of seeds.
    Reconfiguration(Reconfiguration),
    /// Seeds compare their votes on exclusive names.
    Claims(Claims),
    Retired14(Retired),
    /// Members exchange their tags.
    Tags(Tags),
}

/// Implements `From` for the type of each conversation, so that a machine sends it without naming
/// the envelope. The types after `base:` are variants of [`Message`].
macro_rules! into_envelope {
    (base: $($base:ident)*; $($variant:ident($conversation:ident))*) => {
        $(impl From<$base> for Message {
            fn from(message: $base) -> Self {
                Message::$base(message)
            }
        }

        impl From<$base> for Envelope {
            fn from(message: $base) -> Self {
                Envelope::Base(Message::$base(message))
            }
        })*

        $(impl From<$conversation> for Envelope {
            fn from(message: $conversation) -> Self {
                Envelope::$variant(message)
            }
        })*
    };
}

into_envelope! {
    base: Parting Broadcast AntiEntropy Detection ToSeed ToPeer Council StoreSync Members Inspection
        Reconfiguration Claims Tags;
    Base(Message) Flow(Signal) Exchange(Exchange) ToClaimant(ToClaimant) Call(Call)
        Inquiry(Inquiry) Custody(Custody) Progress(Progress) TagSync(TagSync) ListNews(ListNews)
        ListLookup(ListLookup)
}

impl From<Ordered> for Envelope {
    /// Wraps a message in the shortest form that can express it. A message without a past needs no
    /// `Ordered`. Tags of which no change is unordered need no
    /// `PromptTags`.
    fn from(message: Ordered) -> Self {
        match message {
            Ordered::Gossip(gossip, past) if past.is_empty() => Broadcast::Gossip(gossip).into(),
            Ordered::Call(call, past) if past.is_empty() => call.into(),
            Ordered::Tags(tagged) if tagged.iter().all(|(_, past)| past.is_empty()) => {
                Tags::Changed(tagged.into_iter().map(|(member, _)| member).collect()).into()
            }
            Ordered::PromptTags(tagged)
                if tagged.iter().all(|(_, order)| order.prompt.is_empty()) =>
            {
                Ordered::tags_with_pasts(tagged).into()
            }
            message => Self::Ordered(Box::new(message)),
        }
    }
}

impl Envelope {
    /// The message or batch of gossip in this envelope.
    pub fn gossip(&self) -> Option<&Gossip> {
        match self {
            Self::Base(Message::Broadcast(Broadcast::Gossip(gossip))) => Some(gossip),
            Self::Ordered(message) => match &**message {
                Ordered::Gossip(gossip, _)
                | Ordered::Unordered(gossip)
                | Ordered::Batch(gossip, ..) => Some(gossip),
                _ => None,
            },
            _ => None,
        }
    }

    /// A message about members, with the foundings if there are any.
    pub(crate) fn members(message: Members, foundings: Vec<Founding>) -> Self {
        if foundings.is_empty() { message.into() } else { Self::Members { message, foundings } }
    }
}
