//! The neighbours of this peer. Every part reads them, and only `overlay` changes them.

use std::ops::Deref;

use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::sorted::SortedMap;
use crate::proto::base::time::Time;
use crate::proto::machine::Conn;

/// A peer with which this one is linked.
#[derive(Clone, Debug)]
pub struct Neighbour {
    pub conn: Conn,
    pub incarnation: Incarnation,
    /// When the last message from it arrived.
    pub heard: Time,
    /// When the link came up, or when the neighbour ceased to be a member.
    pub unregistered_since: Time,
    /// Whether this peer opened the link.
    pub opened_here: bool,
    /// Whether this neighbour stalled while it was the tree parent, and has sent nothing since
    /// `avoided_until`.
    pub is_hanging: bool,
    pub avoided_until: Time,
}

/// The links of the overlay that are up.
#[derive(Debug, Default)]
pub struct Neighbours(SortedMap<Addr, Neighbour>);

impl Neighbours {
    pub(super) fn edit(&mut self) -> &mut SortedMap<Addr, Neighbour> {
        &mut self.0
    }
}

impl Deref for Neighbours {
    type Target = SortedMap<Addr, Neighbour>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}
