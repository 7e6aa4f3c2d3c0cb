//! The messages with which the seeds remember where the data is.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;

/// Maximum number of members that a seed lists. Any one of them shows that the network has data.
pub(crate) const MAX_DISKS: usize = 16;

/// A *data disk* is a member that has keys on its disk. It stays one when it ends, even after a
/// hand-over, because the member that has taken its data may lose it. Empty peers wait for it if no
/// running replica has the data.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum DataDisks {
    /// The list of a seed. It comes first on a peer's connection, unless it has always been empty,
    /// and again after each removal.
    Listed(Vec<Addr>),
    /// The sending peer is a data disk, and has had the data. `Holds` replaces it in version 18.
    Add,
    /// The sending peer is none any more, or an operator has given up the data of these members.
    Remove(Vec<Addr>),
    /// The sending peer is a data disk. `time_left` is set if all its keys expire. A replica that
    /// has never had the data has only some writes. Since protocol version 18.
    Holds { time_left: Option<Duration>, has_had_data: bool },
    /// The seed has granted locks. It comes first on a peer's connection. Since protocol version
    /// 18.
    LocksUsed,
}

/// A data disk, as a seed keeps it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ListedDisk {
    pub(crate) member: Addr,
    /// The time by which all its keys have expired.
    pub(crate) until: Option<Time>,
}
