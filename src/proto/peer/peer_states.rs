//! The state that neighbours report to each other: whether a peer stops, and whether its replica has the
//! data of the network.

use super::context::Context;
use crate::proto::base::sorted::SortedMap;
use crate::proto::machine::{Conn, Remote};

#[derive(Debug, Default)]
pub(super) struct PeerStates {
    /// Whether each neighbour stops. One of an earlier release has an entry only at the end of its link.
    is_stopping: SortedMap<Conn, bool>,
    /// Whether this peer stops and whether it is synced, as the neighbours were last sent it.
    sent: (bool, bool),
}

impl PeerStates {
    pub fn set_stopping(&mut self, conn: Conn, is_stopping: bool) {
        *self.is_stopping.entry(conn).or_default() |= is_stopping;
    }

    pub fn link_down(&mut self, conn: Conn) {
        self.is_stopping.remove(&conn);
    }

    /// Whether a neighbour reports its state, and so speaks protocol version 12.
    pub fn is_known(&self, conn: Conn) -> bool {
        self.is_stopping.contains_key(&conn)
    }

    /// These links, split into those of version 12 and those of earlier releases.
    pub fn split(&self, conns: Vec<Conn>) -> (Vec<Conn>, Vec<Conn>) {
        conns.into_iter().partition(|conn| self.is_known(*conn))
    }

    pub fn is_stopping(&self, conn: Conn) -> bool {
        self.is_stopping.get(&conn) == Some(&true)
    }

    /// The neighbours that are not known to stop.
    pub fn staying(&self, cx: &Context) -> Vec<Remote> {
        let links = cx.neighbours.iter().map(|(addr, it)| Remote { conn: it.conn, addr: *addr });
        links.filter(|link| !self.is_stopping(link.conn)).collect()
    }

    /// Notes the own state. Returns whether the neighbours have to be sent it.
    pub fn update(&mut self, is_stopping: bool, is_synced: bool) -> bool {
        std::mem::replace(&mut self.sent, (is_stopping, is_synced)) != self.sent
    }
}
