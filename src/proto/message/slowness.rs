//! A peer's report that it [limps](Slowness) (`peer::lag`).

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::time::Time;

/// The ways in which a peer *limps*: it runs, but lags or has a slow disk. Each time is zero unless
/// it is long enough to matter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Slowness {
    /// Time by which it is behind the writes or messages of the others.
    pub lag: Duration,
    /// Age of its oldest write or message that has reached no neighbour.
    pub unsent: Duration,
    /// Time that its disk takes for a sync.
    pub sync: Duration,
}

impl Slowness {
    pub(crate) fn is_slow(&self) -> bool {
        *self != Self::default()
    }

    /// Whether data is held up on its way to or from the peer.
    pub(crate) fn is_late(&self) -> bool {
        !self.lag.is_zero() || !self.unsent.is_zero()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SlowReport {
    pub peer: Addr,
    /// The peer's incarnation, and its time at the report. A later report has a greater serial.
    pub serial: (Incarnation, Time),
    pub slowness: Slowness,
    /// Number of peers that have passed it on.
    pub hops: u8,
}
