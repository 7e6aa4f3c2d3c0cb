//! The messages between replicas of the store, and those of a peer that inspects another one.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use super::numbered::Numbered;
use super::numbered::ValueTtl;
use super::value::Value;
use super::write::{Version, Write};
use crate::proto::base::frames::frames;
use crate::proto::base::replica_name::Replica;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::message::gossip::Runs;
use crate::proto::message::progress::Progress;
use crate::proto::message::signal::Exchange;

/// Approximate bytes of writes or versions in one frame. It is far below the longest frame, so that
/// other messages can be sent in between.
pub(crate) const FRAME: usize = 256 << 10;

/// Messages that keep replicas of the store up to date.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum StoreSync {
    /// A write, pushed. The classic name is `PUSH_UPDATE`.
    Write(Arc<Write>),
    /// The writes that the sender has seen.
    Context {
        context: VersionVector,
        /// Whether a receiver that lacks writes must reply with its context, even if it sent one
        /// just before.
        answer: bool,
    },
    /// Writes that the receiver lacks, in an order in which they can be applied.
    Writes(Vec<Arc<Write>>),
    /// The receiver is too far behind for the sender's write log, and may request a snapshot.
    SnapshotOffer,
    /// With `seen`, requests a new snapshot of everything beyond that context. Without `seen`,
    /// requests the next part.
    SnapshotAsk {
        /// The sender's number for this snapshot, the same for all parts.
        round: u64,
        seen: Option<VersionVector>,
    },
    /// A part of the store as it was at one moment.
    SnapshotPart {
        /// The `round` of the `SnapshotAsk`. Below, "seen by the receiver" refers to that request's
        /// `seen`.
        round: u64,
        /// Number of this part, from 0. None may be missing.
        part: u64,
        /// The writes that the sender had seen at that moment.
        context: VersionVector,
        /// The Lamport time of the sender at that moment.
        lamport: u64,
        /// Seals (clock compaction writes) not seen by the receiver, in dependency order.
        seals: Vec<Arc<Write>>,
        /// Dots of the versions seen by the receiver that the sender still holds, by replica.
        standing: Vec<(Replica, Runs)>,
        /// Keys with the versions that the receiver has not seen.
        entries: Vec<(Arc<str>, Vec<Version>)>,
        /// Whether more parts follow.
        more: bool,
    },
}

/// Any message of a neighbour's replica.
#[derive(Debug)]
pub(crate) enum ReplicaMessage {
    Sync(StoreSync),
    Exchange(Exchange),
    Progress(Progress),
}

impl From<StoreSync> for ReplicaMessage {
    fn from(message: StoreSync) -> Self {
        Self::Sync(message)
    }
}

impl From<Exchange> for ReplicaMessage {
    fn from(step: Exchange) -> Self {
        Self::Exchange(step)
    }
}

impl StoreSync {
    /// Approximate bytes of the writes or versions in this message.
    pub(crate) fn payload_bytes(&self) -> usize {
        match self {
            Self::Write(write) => write.size(),
            Self::Writes(writes) => writes.iter().map(|write| write.size()).sum(),
            Self::SnapshotPart { entries, .. } => {
                entries.iter().flat_map(|(_, versions)| versions).map(Version::size).sum()
            }
            Self::Context { .. } | Self::SnapshotOffer | Self::SnapshotAsk { .. } => 0,
        }
    }

    /// The messages that carry these writes, which have to be in an order in which they can be
    /// applied.
    pub(super) fn of(mut writes: Vec<Arc<Write>>) -> impl Iterator<Item = Self> {
        let is_single = matches!(&writes[..], [only] if !only.more);
        let only = if is_single { writes.pop() } else { None };
        let many = frames(writes, FRAME, |write: &Arc<Write>| write.size());
        only.map(Self::Write).into_iter().chain(many.map(Self::Writes))
    }

    /// The TTLs of the expiring values in this message, each with its value's index. If a part of a
    /// TTL has passed, a second entry with the same index has the time that is left. A receiver
    /// that knows only one entry for each value keeps the last one, so it expires the value in time
    /// too.
    pub(crate) fn ttls(&self) -> Vec<ValueTtl> {
        let values: Vec<Option<&Value>> = match self {
            Self::Write(write) => vec![write.value.as_ref()],
            Self::Writes(writes) => writes.iter().map(|write| write.value.as_ref()).collect(),
            Self::SnapshotPart { entries, .. } => {
                let versions = entries.iter().flat_map(|(_, versions)| versions);
                versions.map(|version| Some(&version.value)).collect()
            }
            Self::Context { .. } | Self::SnapshotOffer | Self::SnapshotAsk { .. } => Vec::new(),
        };

        let mut ttls = Vec::new();
        for (index, value) in (0..).zip(values) {
            let Some(value) = value else { continue };
            if let Some(ttl) = value.ttl() {
                ttls.push((index, ttl));
            }
            if let Some(left) = value.time_left() {
                ttls.push((index, left));
            }
        }
        ttls
    }

    /// Applies the TTLs that follow this message on the wire. Returns false if an index does not
    /// refer to a value.
    pub(crate) fn set_ttls(&mut self, ttls: Vec<ValueTtl>) -> bool {
        let mut values: Vec<Option<&mut Value>> = match self {
            Self::Write(write) => vec![value_of(write)],
            Self::Writes(writes) => writes.iter_mut().map(value_of).collect(),
            Self::SnapshotPart { entries, .. } => {
                let versions = entries.iter_mut().flat_map(|(_, versions)| versions);
                versions.map(|version| Some(&mut version.value)).collect()
            }
            Self::Context { .. } | Self::SnapshotOffer | Self::SnapshotAsk { .. } => Vec::new(),
        };

        for (index, time) in ttls {
            let slot = usize::try_from(index).ok().and_then(|index| values.get_mut(index));
            let Some(Some(value)) = slot else { return false };

            // The first entry of a value is its whole time to live. A second one is the time that
            // is left.
            match value.ttl() {
                None => **value = value.clone().with_ttl(time),
                Some(_) => value.set_time_left(time),
            }
        }
        true
    }
}

/// Mutable access to a freshly decoded write's value. None if it has no value or the `Arc` is
/// shared.
fn value_of(write: &mut Arc<Write>) -> Option<&mut Value> {
    Arc::get_mut(write)?.value.as_mut()
}

/// Requests for the data of a peer, and their answers.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Inspection {
    /// Requests the versions of this key or, without a key, all keys. The classic names are
    /// `GET_VALUE` and `GET_KEYS`.
    Ask(Option<Arc<str>>),
    /// The versions of the requested key, in frames.
    Versions {
        /// The versions. The default version to display comes first.
        versions: Vec<Version>,
        /// Whether more follow.
        more: bool,
    },
    /// The keys, in frames.
    Keys {
        keys: Vec<Arc<str>>,
        /// Whether more follow.
        more: bool,
    },
    /// Requests the context of the replica.
    AskWrites,
    /// The writes that the replica has seen.
    Writes(VersionVector),
    /// Requests the time at which the message with this identity arrived.
    AskArrival([u8; 32]),
    /// Time of arrival of the requested message, in microseconds since the Unix epoch by the clock
    /// of the answering peer.
    Arrival {
        /// None if the message is not held.
        received: Option<u64>,
        /// Time of this answer.
        now: u64,
    },
}
