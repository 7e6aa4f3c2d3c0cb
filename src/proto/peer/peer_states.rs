//! The state that neighbours report to each other: whether a peer stops, and whether its replica
//! has the data of the network.

use std::collections::BTreeSet;
use std::time::Duration;

use super::context::Context;
use crate::proto::machine::{Conn, Remote};
use crate::proto::message::custody::ReplicaState;

/// This peer's own state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct OwnReport {
    is_stopping: bool,
    is_synced: bool,
}

#[derive(Debug, Default)]
pub(super) struct PeerStates {
    /// The links to neighbours that stop.
    stopping: BTreeSet<Conn>,
    /// The links to neighbours whose replicas have the data of the network.
    synced: BTreeSet<Conn>,
    /// The links to neighbours that hold no replica.
    without_replica: BTreeSet<Conn>,
    /// The state that the neighbours were last sent.
    sent: OwnReport,
}

impl PeerStates {
    pub(crate) fn mark_stopping(&mut self, conn: Conn) {
        self.stopping.insert(conn);
    }

    pub(crate) fn set_replica(&mut self, conn: Conn, replica: &ReplicaState) {
        match replica {
            ReplicaState::Synced(_) => self.synced.insert(conn),
            ReplicaState::Fetching => self.synced.remove(&conn),
            ReplicaState::Absent => self.without_replica.insert(conn),
        };
    }

    pub(crate) fn link_down(&mut self, conn: Conn) {
        self.stopping.remove(&conn);
        self.synced.remove(&conn);
        self.without_replica.remove(&conn);
    }

    pub(crate) fn is_stopping(&self, conn: Conn) -> bool {
        self.stopping.contains(&conn)
    }

    /// The neighbours that are not known to stop.
    pub(crate) fn staying(&self, cx: &Context) -> Vec<Remote> {
        let links =
            cx.neighbours.iter().map(|(addr, link)| Remote { conn: link.conn, addr: *addr });
        links.filter(|link| !self.is_stopping(link.conn)).collect()
    }

    /// The neighbours that can take a second copy of a write soon: they have the data of the
    /// network, stay, and have a working disk.
    pub(crate) fn copy_candidates<'a>(
        &'a self,
        cx: &'a Context,
    ) -> impl Iterator<Item = Remote> + 'a {
        let able = cx.neighbours.iter().filter(|(_, link)| {
            self.synced.contains(&link.conn) && !self.is_stopping(link.conn) && !link.is_blocked
        });
        able.map(|(addr, link)| Remote { conn: link.conn, addr: *addr })
    }

    /// Whether the network has another member that is not known to be without a replica.
    pub(crate) fn may_have_second_replica(&self, cx: &Context) -> bool {
        let lacks_replica = |peer| {
            cx.neighbours.get(peer).is_some_and(|link| self.without_replica.contains(&link.conn))
        };

        // A newcomer may open its link before its record has arrived.
        let mut others = cx.members.members().map(|(peer, _)| peer).chain(cx.neighbours.keys());
        others.any(|peer| *peer != cx.me() && !lacks_replica(peer))
    }

    /// The extra time that a stop gives to distant members that stay. Their allowance counts twice,
    /// because a newly dialled member needs a handshake, and then a question.
    pub(crate) fn stop_allowance(&self, cx: &Context) -> Duration {
        let allowances = self.staying(cx).into_iter().map(|link| cx.limits.allowance(&link.addr));
        2 * allowances.max().unwrap_or_else(|| cx.limits.least_allowance())
    }

    /// Notes the own state. Returns whether the neighbours have to be sent it.
    pub(crate) fn update(&mut self, is_stopping: bool, is_synced: bool) -> bool {
        let report = OwnReport { is_stopping, is_synced };
        let has_changed = report != self.sent;
        self.sent = report;
        has_changed
    }
}
