//! Messages about seed lists.

use serde::{Deserialize, Serialize};

use crate::proto::base::address::Addr;
use crate::proto::base::identity::Identity;
use crate::proto::membership::seed_list::SeedList;

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ListNews {
    /// Lists that the receiving seed has forgotten, from a peer or from a seed that a peer has
    /// taught.
    Forgotten(Vec<SeedList>),
    /// What the sending seed wants to be in force.
    Intent(Intent),
    /// The receiving seed has founded a network, although the sender, a seed of its list, had one.
    Earlier { founders: Vec<u64>, lists: Vec<SeedList> },
    /// Seeds with host names, each with the address at which the sending seed is connected with it.
    Addresses(Vec<(Addr, Addr)>),
}

/// A peer that reaches no quorum of its seeds requests the lists of a member.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ListLookup {
    /// The number of the list that the sender has.
    Request { known: u64 },
    /// The lists of the member. Empty unless it has a later one, and is connected with a quorum of
    /// those seeds.
    Lists(Vec<SeedList>),
}

/// A seed's *intent*: what it wants to be in force. That is the seeds in its CONFIG, and the
/// identities that it has pinned.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Intent {
    /// The seeds in its CONFIG, in sorted order.
    pub config: Vec<Addr>,
    /// The identities that it has pinned for the seeds in force.
    pub identities: Vec<(Addr, Identity)>,
}
