//! All messages that are sent over a link.
//!
//! A connection opens with a [`Hello`], and the other side returns an [`Answer`]. After a welcome,
//! [`Message`]s flow both ways. Only `net::codec` converts them to bytes (docs/design/security.md).

mod breach;
pub mod claims;
pub mod gossip;
mod hello;
pub mod id;
pub(crate) mod lineage;
pub mod peer;
pub mod seed;
pub(crate) mod signal;
pub mod tags;
pub mod topic;

use serde::{Deserialize, Serialize};

pub use self::breach::Breach;
pub use self::claims::Claims;
pub use self::gossip::{
    AntiEntropy, Broadcast, FANOUT, Gossip, Parts, Prefix, Print, Ranges, Runs, Salt, Tag,
};
pub use self::hello::{Answer, Hello, Purpose, Refusal, Refused, Role, Welcome};
pub use self::peer::{Calls, Detection, Members, Parting};
pub use self::seed::{Council, Reconfiguration, Records, Round, ToPeer, ToSeed};
use self::signal::Signal;
pub use self::tags::Tags;
pub use super::kv::message::{Inspection, StoreSync};
pub use crate::compat::proto::message::*;

/// A message over an open connection. Each variant holds the messages of one protocol.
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
    /// Peers claim exclusive names. Since protocol version 10.
    Claims(Claims),
    /// Requests and replies between the applications on two peers. Since protocol version 10.
    Calls(Calls),
    /// Members exchange their tags. Since protocol version 10.
    Tags(Tags),
}

macro_rules! envelope {
    ($($protocol:ident)*) => {$(
        impl From<$protocol> for Message {
            fn from(said: $protocol) -> Self {
                Message::$protocol(said)
            }
        }
    )*};
}

envelope! {
    Parting Broadcast AntiEntropy Detection ToSeed ToPeer Council StoreSync Members Inspection
    Reconfiguration Claims Calls Tags
}

impl From<Signal> for Message {
    fn from(signal: Signal) -> Self {
        Message::Broadcast(signal.into())
    }
}

impl Message {
    /// Whether this message may jump the connection's send queue, as messages about liveness,
    /// membership and flow do. `Parting` may not: it ends the connection, so earlier data must arrive first.
    pub fn goes_ahead(&self) -> bool {
        match self {
            Message::Ping(_)
            | Message::Pong(_)
            | Message::Detection(_)
            | Message::Members(_)
            | Message::ToSeed(_)
            | Message::ToPeer(_)
            | Message::Council(_)
            | Message::Reconfiguration(_)
            | Message::Claims(_) => true,
            Message::Broadcast(Broadcast::Have(have)) => Signal::goes_ahead(have),
            Message::StoreSync(message) if message.goes_ahead() => true,
            Message::Parting(_)
            | Message::Broadcast(_)
            | Message::AntiEntropy(_)
            | Message::StoreSync(_)
            | Message::Inspection(_)
            | Message::Calls(_)
            | Message::Tags(_) => false,
        }
    }
}
