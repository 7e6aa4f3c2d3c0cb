//! The data with which peers without seeds distinguish their own network from another one.

use serde::{Deserialize, Serialize};

use crate::proto::base::address::Addr;
use crate::proto::membership::registry::{Record, Status};

/// A *founding*: the first start of a network, by a peer that found no existing one. It identifies
/// the network. Older foundings sort first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Founding {
    /// The founder's wall clock, in Unix milliseconds.
    pub at: u64,
    pub by: Addr,
}

impl Founding {
    pub fn fingerprint(self) -> u64 {
        fingerprint(self.by, self.at)
    }
}

/// The network and the intent of a caller without seeds.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Introduction {
    /// Whether the caller wants the connection also with a member of another network.
    pub joins: bool,
    /// Fingerprint of the dialled address.
    pub to: u64,
    /// Fingerprints of the foundings of the caller's network. Empty if it has none yet.
    pub foundings: Vec<u64>,
}

impl Introduction {
    pub fn new(to: Addr, joins: bool, foundings: impl Iterator<Item = Founding>) -> Self {
        let foundings = foundings.map(Founding::fingerprint).collect();
        Self { joins, to: fingerprint(to, 0), foundings }
    }

    /// Whether the caller has dialled this address, and not a host name or another address of the
    /// same host.
    pub(crate) fn is_sent_to(&self, address: Addr) -> bool {
        self.to == fingerprint(address, 0)
    }
}

/// The *origin* of a peer: the description of its network, with which it refuses a caller of
/// another one. `known` are the addresses that the peer knows, its own among them.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Origin {
    /// The peer has just started, and waits for the answers of its contacts.
    Undecided,
    /// The peer belongs to no network yet.
    Blank { known: Vec<Addr> },
    /// `founding` is the first one of the peer's network.
    Founded { founding: Founding, known: Vec<Addr> },
}

/// A 64-bit hash of an address and a time. It is the hash that a record with that time as its
/// incarnation adds to the sum of a registry.
pub(crate) fn fingerprint(address: Addr, time: u64) -> u64 {
    Record::plain(time, Status::Alive, 0, []).summand(&address)
}
