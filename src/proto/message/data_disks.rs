//! The messages with which the seeds remember where the data is.

use serde::{Deserialize, Serialize};

use crate::proto::base::address::Addr;

/// Maximum number of members that a seed lists. Any one of them shows that the network has data.
pub(crate) const MAX_DISKS: usize = 16;

/// A *data disk* is a member whose disk has a synced replica with keys. It stays one when it ends,
/// unless it has handed its data to a member that stays. Empty peers wait for it if no running
/// replica has the data.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum DataDisks {
    /// The list of a seed. It comes first on a peer's connection, unless it has always been empty,
    /// and again after each removal.
    Listed(Vec<Addr>),
    /// The sending peer is a data disk.
    Add,
    /// The sending peer is none any more, or an operator has given up the data of these members.
    Remove(Vec<Addr>),
}
