//! The neighbours of this peer. Every part reads them, and only `overlay` changes them.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::time::Duration;

use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::round_trip::{LOCAL, RoundTrip};
use crate::proto::base::time::Time;
use crate::proto::machine::Conn;

/// Whether a round trip leads to another region than the `nearest` one does.
pub(crate) fn is_far(round_trip: Duration, nearest: Duration) -> bool {
    round_trip > 2 * nearest + LOCAL
}

/// The replica of a neighbour, as far as it has reported that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NeighbourReplica {
    Unknown,
    /// The neighbour holds no replica.
    Absent,
    /// The neighbour is a *newcomer*: its replica has never had the data of the network.
    New,
    /// The replica has had the data, and may be behind now.
    Established,
}

/// A peer with which this one is linked.
#[derive(Clone, Debug)]
pub(crate) struct Neighbour {
    pub conn: Conn,
    pub incarnation: Incarnation,
    /// When the neighbour's last message arrived.
    pub last_received: Time,
    /// Whether the neighbour has sent a message over this link.
    pub(crate) was_used: bool,
    /// When the link came up, or when the neighbour ceased to be a member.
    pub unregistered_since: Time,
    /// Whether this peer opened the link.
    pub opened_here: bool,
    /// Whether this neighbour *hangs*: it stalled while it was the tree parent, and has sent
    /// nothing since.
    pub is_hanging: bool,
    /// Whether the neighbour has reported that it is *blocked*: its disk takes no writes, so that
    /// none arrive through it.
    pub is_blocked: bool,
    pub replica: NeighbourReplica,
    /// Whether this peer opened the link because the neighbour is near. It is none of the
    /// `--links`.
    pub is_near_link: bool,
    pub(crate) measured: RoundTrip,
}

impl Neighbour {
    /// The round trip without waits in queues. None until it is known.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        self.measured.distance()
    }
}

/// The links of the overlay that are up.
#[derive(Debug, Default)]
pub(crate) struct Neighbours(BTreeMap<Addr, Neighbour>);

impl Neighbours {
    /// The links that lead to another region than the nearest neighbour's.
    pub(crate) fn far_links(&self) -> Vec<Conn> {
        let nearest = self.values().filter_map(Neighbour::round_trip).min().unwrap_or_default();
        let far =
            self.values().filter(|link| link.round_trip().is_some_and(|own| is_far(own, nearest)));
        far.map(|neighbour| neighbour.conn).collect()
    }

    pub(super) fn edit(&mut self) -> &mut BTreeMap<Addr, Neighbour> {
        &mut self.0
    }
}

impl Deref for Neighbours {
    type Target = BTreeMap<Addr, Neighbour>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}
