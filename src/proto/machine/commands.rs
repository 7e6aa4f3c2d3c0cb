//! Commands to the peer and seed machines, their replies, and the changes that a seed persists.
//! They fill in the associated types of [`StateMachine`](super::interface::StateMachine).

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use super::RequestId;
pub use super::calls::ReplyTo;
use super::calls::{CallCommand, CallReply};
use super::claims::{ClaimCommand, ClaimReply, HeldName, MissedHolders, StoredClaim};
use super::delivery::Delivered;
pub use super::delivery::Delivery;
use super::members::MemberDiff;
pub use super::members::MemberEvent;
use super::operator::{OperatorCommand, OperatorReply};
use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::identity::Identity;
use crate::proto::base::time::Time;
#[cfg(any(test, feature = "planted"))]
use crate::proto::base::version_vector::Seen;
#[cfg(any(test, feature = "planted"))]
use crate::proto::kv::request::Request;
use crate::proto::kv::request::{ClientRequest, KeyChange, Reply};
use crate::proto::machine::network::listed::SeedEntry;
use crate::proto::membership::change::BootstrapStage;
use crate::proto::membership::registry::Record;
use crate::proto::membership::seed_list::SeedList;
use crate::proto::membership::tags::TagMap;
use crate::proto::message::id::MessageId;
use crate::proto::message::last_holders::LastHolders;
use crate::proto::message::seed::AcceptorState;

/// A command to a peer. A reply repeats the `token` of its command.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum PeerCommand {
    /// Publish a payload. Answered with [`ToHost::Published`].
    Publish {
        token: u64,
        payload: Bytes,
    },
    /// Set the tags of this peer.
    Tag(TagMap),
    /// A command of an operator. Answered with [`ToHost::Operated`].
    Operate {
        token: u64,
        order: OperatorCommand,
    },
    Claim(ClaimCommand),
    Call(CallCommand),
    /// Leave the network and stop. This many messages that the program has posted are still to be
    /// published.
    Leave {
        posted: u64,
    },
    /// This process will start a peer with the same store, so the next leave needs to hand over no
    /// writes.
    KeepStore,
    /// Ends the hand-over of a stop, with a warning about what is left.
    LeaveNow,
    /// Read or write the store. Answered with [`ToHost::Stored`].
    Store(ClientRequest),
    /// The client of the write with this token no longer waits for its copies.
    StopAwaitingCopies(u64),
    /// Lets the holder of this name go on without the writes of its last holders that no member
    /// has. Answered with [`ToHost::Stored`].
    GiveUpLostWrites {
        held: HeldName,
        token: u64,
    },
    /// As `GiveUpLostWrites`, for all names and their holders so far.
    GiveUpAllLostWrites {
        token: u64,
    },
    /// Publish these payloads in their order, up to the first that has no room. Answered with
    /// [`ToHost::Accepted`].
    PublishAll {
        request: RequestId,
        payloads: Vec<Bytes>,
        /// False for messages that wait for no writes and no earlier message.
        is_ordered: bool,
    },
    /// Send the messages that wait for others to share their batch.
    SendBatch,
    /// As [`PeerCommand::Tag`], but the changes wait for no writes.
    TagUnordered(TagMap),
    /// The subscribers that want only new messages have all begun at this time or later.
    NewSince(Time),
    /// Report each change of the store from now on, as [`ToHost::Changed`]. A client is shown only
    /// the changes of keys with this prefix, or none. A client that `resumes` also gets earlier
    /// ones.
    Watch {
        prefix: Option<Arc<str>>,
        resumes: bool,
    },
    /// One watcher of this prefix has ended.
    Unwatch(Arc<str>),
    /// Report each change of a member from now on, as [`ToHost::Member`].
    FollowMembers,
    Seeds(AboutSeeds),
    /// A host name in the settings of a peer without seeds has these addresses now.
    Resolved {
        name: Addr,
        addresses: Vec<Addr>,
    },
}

#[cfg(any(test, feature = "planted"))]
impl PeerCommand {
    /// A request to the store with the default copies, and without a lock.
    pub fn store(token: u64, request: Request, seen: Option<Seen>) -> Self {
        Self::Store(ClientRequest::plain(token, request, seen))
    }

    /// Report the changes of all keys.
    pub fn follow() -> Self {
        Self::Watch { prefix: Some("".into()), resumes: false }
    }
}

/// A command to a seed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum SeedCommand {
    /// Stop. Ends in [`Effect::Stopped`](super::interface::Effect::Stopped).
    Stop,
    Seeds(AboutSeeds),
}

/// News of the host about the seeds, for a peer or a seed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum AboutSeeds {
    /// CONFIG was read again. Without `identities`, those of the last one stay.
    Config { read: ConfiguredSeeds, identities: Option<Vec<(Addr, Identity)>> },
    /// The open connection with a seed that has a host name leads to this address.
    Reached { seed: Addr, at: Addr },
}

impl AboutSeeds {
    /// The news that the user has listed these seeds, at the time `written`.
    pub(crate) fn listing(seeds: &[SeedEntry], written: u64) -> Self {
        let identities = seeds.iter().filter_map(|seed| Some((seed.addr, seed.identity?)));
        Self::Config {
            read: ConfiguredSeeds::of(seeds, written),
            identities: Some(identities.collect()),
        }
    }
}

/// A peer's reply to a command, or a notification for its program. Each fact is one value.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ToHost {
    /// The identity of a published message, or why it was not published.
    Published {
        token: u64,
        result: Result<MessageId, PublishError>,
    },
    /// The answer to a request to the store.
    Stored {
        token: u64,
        reply: Reply,
    },
    /// Keys have changed in one step, and are on disk. If they are too many, `missed` has their
    /// number instead.
    Changed {
        changes: Vec<KeyChange>,
        missed: u64,
    },
    /// The answer to a command of an operator.
    Operated {
        token: u64,
        outcome: OperatorReply,
    },
    /// As [`MemberEvent::Registered`].
    Registered,
    /// The link to a neighbour has come up, or gone down.
    Neighbour {
        peer: Addr,
        is_up: bool,
    },
    Claim(ClaimReply),
    Call(CallReply),
    /// This many messages were dropped before this peer could fetch them.
    Missed(u64),
    /// A change of a member, after [`PeerCommand::FollowMembers`].
    Member(Arc<MemberDiff>),
    /// A message for the subscribers.
    Delivered(Delivered),
    /// The first payloads of the request have become these messages. `rest` is the reason why the
    /// others, which are `left`, have not.
    Accepted {
        request: RequestId,
        ids: Vec<MessageId>,
        rest: Result<(), PublishError>,
        left: Vec<Bytes>,
    },
    /// The peer is about to stop.
    Left(LeaveReport),
}

/// The data that a peer could not hand over to a remaining member before it stopped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct LeaveReport {
    /// Number of writes. They are still on the peer's disk, if it has one.
    pub writes: u64,
    /// Number of messages.
    pub messages: u64,
    /// Whether another member may still be running, and so be missing this data. False if the whole
    /// network is shutting down.
    pub may_others_stay: bool,
}

impl LeaveReport {
    /// Returns whether everything was handed over.
    pub fn is_complete(&self) -> bool {
        self.writes == 0 && self.messages == 0
    }
}

/// Implements `From` for the content of these variants.
macro_rules! into_variant {
    ($($outer:ident::$variant:ident($inner:ident))*) => {$(
        impl From<$inner> for $outer {
            fn from(inner: $inner) -> Self {
                Self::$variant(inner)
            }
        }
    )*};
}

into_variant! {
    PeerCommand::Claim(ClaimCommand) PeerCommand::Call(CallCommand)
    PeerCommand::Store(ClientRequest) PeerCommand::Seeds(AboutSeeds)
    SeedCommand::Seeds(AboutSeeds)
    ToHost::Claim(ClaimReply) ToHost::Call(CallReply)
}

/// The seeds listed in a CONFIG file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ConfiguredSeeds {
    /// The seeds, in sorted order.
    pub seeds: Vec<Addr>,
    /// Modification time of CONFIG, in Unix milliseconds. 0 if there is no file.
    pub written: u64,
}

impl ConfiguredSeeds {
    pub(crate) fn of(listed: &[SeedEntry], written: u64) -> Self {
        let seeds: BTreeSet<Addr> = listed.iter().map(|seed| seed.addr).collect();
        Self { seeds: seeds.into_iter().collect(), written }
    }
}

/// The seed lists on the disk of a seed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct KeptLists {
    /// The history of seed lists, oldest first. The last entry was in force when it was saved.
    pub lists: Vec<SeedList>,
    /// This seed's Paxos state for the next list: its promise and the list it accepted.
    pub vow: AcceptorState,
    /// Modification time of CONFIG when the seed last read it, in Unix milliseconds. `None` if the
    /// seed never read a CONFIG.
    pub config: Option<u64>,
}

#[cfg(any(test, feature = "planted"))]
impl KeptLists {
    /// Applies a change in memory, for tests that simulate a disk.
    pub fn keep(&mut self, change: &SeedChange) {
        match change {
            SeedChange::Lists(lists) => {
                for list in lists {
                    self.lists.retain(|kept| kept.number != list.number);
                    self.lists.push(list.clone());
                }
                self.lists.sort_by_key(|list| list.number);
            }
            SeedChange::Vow(vow) => self.vow = vow.clone(),
            SeedChange::Config(written) => self.config = Some(*written),
            SeedChange::Retire => *self = Self { config: self.config, ..Self::default() },
            _ => {}
        }
    }
}

/// One change of a seed's durable state.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum SeedChange {
    /// Store this record, unless the stored record of the peer takes precedence
    /// ([`Registry::merge`]).
    ///
    /// [`Registry::merge`]: crate::proto::membership::registry::Registry::merge
    Record(Addr, Record),
    /// Delete the record for this address, unless it has a later incarnation.
    Forget(Addr, Incarnation),
    /// Store the seed's bootstrap stage.
    Standing(BootstrapStage),
    /// Add these founder marks to the stored set. A mark is a unique number from a seed that
    /// founded the network.
    Founders(Vec<u64>),
    /// Back up all stored data to a file with this number in its name. Used when other seeds have
    /// founded the network again without this seed.
    SetAside(u64),
    /// Store these seed lists, overwriting any with the same number.
    Lists(Vec<SeedList>),
    /// Store the Paxos state for the next seed list: the promise and the accepted list.
    Vow(AcceptorState),
    /// Store the modification time of the CONFIG that was last read, in Unix milliseconds.
    Config(u64),
    /// Delete all stored data except [`SeedChange::Config`], because this process is no longer a
    /// seed. The next start needs CONFIG's stored modification time to detect edits.
    Retire,
    /// Store this seed's vote on which member holds a claim.
    Claim(StoredClaim),
    /// Delete a claim. Store `floor`, the highest fencing token of all deleted claims.
    ForgetClaim {
        name: Arc<str>,
        floor: u64,
    },
    /// Store the last holders of a name, or delete them.
    LastHolders(Arc<str>, Option<LastHolders>),
    HoldersMissed(MissedHolders),
}

/// Why a message could not be published.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
#[non_exhaustive]
pub enum PublishError {
    /// The topic is longer than 255 bytes.
    #[error("a topic has 1 to {limit} bytes", limit = crate::proto::message::topic::MAX_TOPIC)]
    TopicLength,
    /// The message exceeds 1 MiB. Contains its size in bytes. A topic counts with its length plus 9.
    #[error("the message has {0} bytes with its topic, which is over the limit of {limit}", limit = crate::proto::message::gossip::MAX_PAYLOAD)]
    TooLong(usize),
    /// The peer is leaving.
    #[error("the peer is leaving the network")]
    Leaving,
    /// The network has not yet forwarded enough of this peer's earlier messages, or this peer is
    /// over the rate limit that other peers enforce.
    #[error("the peer is busy; try again")]
    Busy,
}
