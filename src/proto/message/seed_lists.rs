//! Messages about seed lists, since protocol version 12.

use serde::{Deserialize, Serialize};

use crate::proto::base::address::Addr;
use crate::proto::base::identity::Identity;
use crate::proto::membership::seed_list::SeedList;

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ListNews {
    /// Lists that the receiving seed has forgotten, from a peer or from a seed that a peer has taught.
    Forgotten(Vec<SeedList>),
    /// What the sending seed wants to be in force.
    Intent(Intent),
    /// The receiving seed has founded a network, although the sender, a seed of its list, had one.
    Earlier { founders: Vec<u64>, lists: Vec<SeedList> },
    /// Seeds with host names, each with the address at which the sending seed is connected with it.
    Addresses(Vec<(Addr, Addr)>),
}

/// What a seed wants to be in force.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Intent {
    /// The seeds in its CONFIG, in sorted order.
    pub config: Vec<Addr>,
    /// The identities that it has pinned for the seeds in force.
    pub identities: Vec<(Addr, Identity)>,
}
