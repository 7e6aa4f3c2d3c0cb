//! The messages with which peers make sure that data is at another member
//! (docs/design/turnover.md). Since protocol version 12.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::gossip::{Runs, Tag};
use crate::proto::base::version_vector::{Dot, VersionVector};

/// Numbers of messages, by origin.
pub type MessageNumbers = Vec<(Tag, Runs)>;

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Custody {
    /// Sent first on a link, after each change, and before the answer to `Inspection::AskWrites`.
    State(PeerState),
    /// The sender stops, and holds these messages.
    Question { serial: u64, messages: MessageNumbers },
    /// The sender stays, and lacks these messages of the question. A peer that stops too sends its
    /// state instead.
    Answer { serial: u64, lacking: MessageNumbers },
    /// Requests `Copied` as the writes of this replica up to this one reach the receiver's disk.
    AwaitCopy(Dot),
    /// The sender has this write on disk, and the earlier ones of its replica.
    Copied(Dot),
    /// Whether the sender's disk is stalled, or has no room for the writes of others. The sender
    /// passes no writes on meanwhile. A link begins with false. Since protocol version 15.
    Blocked(bool),
    /// Comes before `Inspection::Writes`: the sender's writes under this dot's name wait for its
    /// disk from this one on. Since protocol version 15.
    Unconfirmed(Dot),
    /// Comes before the first comparison of a connection: the sender wants only the messages of
    /// this much time. Since protocol version 15.
    History(Duration),
    /// Comes before `Inspection::Writes`: the sender has started with its disk, and so has all
    /// writes of its address. Since protocol version 16.
    Recovered,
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
