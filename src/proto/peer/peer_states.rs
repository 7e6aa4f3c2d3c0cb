//! The state that neighbours report to each other: whether a peer stops, and whether its replica
//! has the data of the network.

use std::collections::BTreeSet;
use std::time::Duration;

use super::context::Context;
use crate::proto::machine::{Conn, Remote};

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
    /// The state that the neighbours were last sent.
    sent: OwnReport,
}

impl PeerStates {
    pub(crate) fn mark_stopping(&mut self, conn: Conn) {
        self.stopping.insert(conn);
    }

    pub(crate) fn link_down(&mut self, conn: Conn) {
        self.stopping.remove(&conn);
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
