//! Messages between peers about links, suspects and, without seeds, members.

use serde::{Deserialize, Serialize};

use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::version_vector::VersionVector;
use crate::proto::membership::registry::Record;

/// The last message over a link.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Parting {
    /// The sender leaves the network, and should not be suspected.
    Leaving,
    /// The sender keeps running, and closes only this link.
    Unlink,
}

/// Messages about a member that does not answer.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Detection {
    /// A *suspect notice*: the sender suspects `peer`, and requests the receiver to probe it. The
    /// classic name is `SUSPECT_NOTICE`.
    SuspectNotice { peer: Addr, incarnation: Incarnation },
    /// The sender is a *witness*: it has probed the suspect `peer` without an answer.
    Witness { peer: Addr, incarnation: Incarnation },
    /// `peer` is alive in `incarnation`. It has answered the sender, or is the sender.
    Refute { peer: Addr, incarnation: Incarnation },
}

/// Messages about members in a network without seeds.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Members {
    /// The first message over a link: all records of the sender, those of past members included.
    /// The classic name is `HANDSHAKE`.
    Handshake(Vec<(Addr, Record)>),
    /// The answer to a handshake.
    Peers {
        /// All records of the sender, those of past members included.
        records: Vec<(Addr, Record)>,
        /// The writes in the sender's store. If the sender has caught up, a new replica that has
        /// all of them has caught up as well.
        context: VersionVector,
        /// Whether the sender's replica has caught up.
        caught_up: bool,
    },
    /// Changed records.
    Changed(Vec<(Addr, Record)>),
}
