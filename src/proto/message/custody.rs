//! The messages with which peers make sure that data is at another member
//! (docs/design/turnover.md).

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::gossip::{Runs, Tag};
use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::version_vector::{Dot, VersionVector};

/// Numbers of messages, by origin.
pub(crate) type MessageNumbers = Vec<(Tag, Runs)>;

/// Up to [`MAX_SAMPLES`] values, each named by its key and its write.
pub(crate) type Samples = Vec<(Arc<str>, Dot)>;
/// Maximum number of values in one [`Custody::AskTimeLeft`].
pub(crate) const MAX_SAMPLES: usize = 32;
/// Maximum number of addresses in one [`Custody::Unheard`]. Any one of them refuses an export.
pub(crate) const MAX_UNHEARD: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Custody {
    /// Sent first on a link, after each change, and before the answer to `Inspection::AskWrites`.
    State(PeerState),
    /// The sender stops, and holds these messages. Without seeds, serial 0 follows the record of
    /// its leave, and requests a confirmation of that (`peer::leave_hand_over`).
    Question { serial: u64, messages: MessageNumbers },
    /// The sender stays, and lacks these messages of the question. A peer that stops too sends its
    /// state instead.
    Answer { serial: u64, lacking: MessageNumbers },
    /// Requests `Copied` as the writes of this replica up to this one reach the receiver's disk.
    AwaitCopy(Dot),
    /// The sender has this write on disk, and the earlier ones of its replica.
    Copied(Dot),
    /// Whether the sender's disk is stalled, or has no room for the writes of others. The sender
    /// passes no writes on meanwhile. A link begins with false.
    Blocked(bool),
    /// Comes before `Inspection::Writes`: the sender's writes under this dot's name wait for its
    /// disk from this one on.
    Unconfirmed(Dot),
    /// Comes before the first comparison of a connection: the sender wants only the messages of
    /// this much time.
    History(Duration),
    /// Comes before `Inspection::Writes`: the sender has started with its disk, and so has all
    /// writes of the holders at its address.
    Recovered,
    /// The sender has restarted, and requests the time that these values have left.
    AskTimeLeft(Samples),
    /// Those times, in the same order.
    TimeLeft(Vec<Duration>),
    /// Comes first on a link, unless it is empty.
    Recap(Box<Recap>),
    /// Comes in a round of anti-entropy, if it has changed.
    Digest(Digest),
    /// A step of the audit that follows a different digest.
    Versions(Box<VersionList>),
    /// Comes before `State`, unless it is empty: the sender's network has begun without these
    /// silent contacts, which may have older data. Since protocol version 18.
    Unheard(Vec<Addr>),
    /// Comes before the first `State` of a link: the sender's replica has never had the data of the
    /// network. That ends with the state `Synced`. Since protocol version 18.
    Newcomer,
    /// The sender has received or merged another part of a snapshot. Since protocol version 18.
    TakingSnapshot,
    /// As `Unconfirmed`, for the writes of any replica. They may be on no disk at all. Since
    /// protocol version 18.
    Unwritten(Dot),
}

/// A hash of a write, which tells it from another write with the same dot.
pub(crate) type Checksum = u64;
/// Maximum number of entries in each list of a [`Recap`]. It is enough for a peer that returns to
/// its state of 48 restarts ago.
pub(crate) const MAX_RECAP: usize = 64;

/// The last writes and messages that the sender has from the receiver's address. They show the
/// receiver whether it was put back to an earlier state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Recap {
    pub writes: Vec<(Dot, Checksum)>,
    /// Each incarnation that has published, with its highest number.
    pub messages: Vec<(Incarnation, u64)>,
}

impl Recap {
    pub(crate) fn is_sane(&self) -> bool {
        self.writes.len().max(self.messages.len()) <= MAX_RECAP
            && self.writes.iter().all(|(dot, _)| dot.is_sane())
    }
}

/// The checksums of a replica's context, and of all its versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Digest {
    pub context: Checksum,
    pub versions: Checksum,
}

/// The keys behind `after`, up to and including `last`. None stands for no bound.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KeyRange {
    pub after: Option<Arc<str>>,
    pub last: Option<Arc<str>>,
}

/// The versions that a replica with this context has in a range of keys.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct VersionList {
    pub context: VersionVector,
    pub range: KeyRange,
    pub checksums: Vec<Checksum>,
    /// Whether it answers the receiver's list. Otherwise it requests one.
    pub is_answer: bool,
}

/// How far other members can rely on a peer.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PeerState {
    /// Whether it hands its data over, and then leaves.
    pub is_stopping: bool,
    pub replica: ReplicaState,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ReplicaState {
    /// The peer holds no replica.
    Absent,
    /// The replica may lack data that others have.
    Fetching,
    /// The replica has the data of the network, which is these writes.
    Synced(VersionVector),
}
