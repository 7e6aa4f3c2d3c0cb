//! Which replicas count as copies of a write (docs/design/turnover.md).
//!
//! The rule: **the second copy is on another machine whenever the network has one.** A *machine* is
//! an IP address, and all of loopback is one machine. For example, `10.0.0.1:6000` writes, and only
//! `10.0.0.1:6001` has the write so far. It has two copies if these are the only members, and one
//! copy if `10.0.0.2:6000` is a member too.
//!
//! `copy_waits` lets writes wait for such copies, and `overlay` opens the link that they need.

use super::context::Context;
use super::overlay::neighbours::{Neighbour, NeighbourReplica};
use super::peer_states::PeerStates;
use crate::proto::base::address::Addr;
use crate::proto::machine::Remote;

/// The rule for the current members. It is made anew for each decision.
#[derive(Clone, Copy, Debug)]
pub(super) struct CopyRule {
    me: Addr,
    has_other_machine: bool,
}

/// The replicas that have a write on disk.
#[derive(Clone, Copy, Debug)]
pub(super) struct Holders {
    /// Their number, this replica included.
    pub peers: usize,
    /// The number of copies that they count as: 1 unless one of them is a valid second copy.
    pub copies: usize,
}

impl CopyRule {
    pub(super) fn of(cx: &Context) -> Self {
        Self { me: cx.me(), has_other_machine: has_other_machine(cx) }
    }

    /// Whether the replica at `peer` is a valid second copy.
    fn is_second_copy(self, peer: &Addr) -> bool {
        !self.has_other_machine || !peer.shares_machine(&self.me)
    }

    /// Counts this replica and the `others` that have a write.
    pub(super) fn count<'a>(self, others: impl Iterator<Item = &'a Addr>) -> Holders {
        let mut peers = 1;
        let mut has_second_copy = false;
        for peer in others {
            peers += 1;
            has_second_copy |= self.is_second_copy(peer);
        }
        Holders { peers, copies: if has_second_copy { peers } else { 1 } }
    }

    /// The *candidates*: the neighbours for whose copy a write waits by default. They are valid
    /// second copies, take writes, and are no newcomers.
    pub(super) fn candidates<'a>(
        self,
        cx: &'a Context,
        states: &'a PeerStates,
    ) -> impl Iterator<Item = Remote> + 'a {
        let able = cx.neighbours.iter().filter(move |(peer, link)| {
            link.replica == NeighbourReplica::Established
                && takes_writes(states, link)
                && self.is_second_copy(peer)
        });
        able.map(|(addr, link)| Remote { conn: link.conn, addr: *addr })
    }
}

/// Whether a neighbour can store a write: it has a replica with a working disk, and stays.
pub(super) fn takes_writes(states: &PeerStates, link: &Neighbour) -> bool {
    link.replica != NeighbourReplica::Absent && !link.is_blocked && !states.is_stopping(link.conn)
}

/// Whether the network has a second member, which a fenced write has to reach. A peer without a
/// replica does not count, nor does a newcomer.
pub(super) fn has_second_member(cx: &Context) -> bool {
    // A peer may open its link before its record has arrived.
    let members = cx.members.members().map(|(peer, _)| peer);
    let mut others = members.chain(cx.neighbours.keys()).filter(|peer| **peer != cx.me());
    others.any(|peer| {
        !matches!(replica_of(cx, peer), NeighbourReplica::Absent | NeighbourReplica::New)
    })
}

/// Whether a link to `peer` can bring a copy on another machine.
pub(super) fn leads_to_other_machine(cx: &Context, peer: &Addr, link: &Neighbour) -> bool {
    // If this peer is slow itself, a further link would only add to its load.
    let is_slower = cx.is_slow(peer) && !cx.is_slow(&cx.me());
    let is_broken = link.is_blocked || link.is_hanging || is_slower;
    !peer.shares_machine(&cx.me()) && link.replica != NeighbourReplica::Absent && !is_broken
}

/// Whether this peer's writes get no further than its own machine, although the network has
/// another one.
pub(super) fn lacks_link_to_other_machine(cx: &Context) -> bool {
    let me = cx.me();
    cx.config.store.replicates
        && !cx.neighbours.iter().any(|(peer, link)| leads_to_other_machine(cx, peer, link))
        && cx.neighbours.keys().any(|peer| peer.shares_machine(&me))
        && has_other_machine(cx)
}

/// Whether a member on another machine may have a replica.
fn has_other_machine(cx: &Context) -> bool {
    let me = cx.me();
    let is_elsewhere =
        |peer: &Addr| !peer.shares_machine(&me) && replica_of(cx, peer) != NeighbourReplica::Absent;
    if cx.neighbours.keys().any(is_elsewhere) {
        return true;
    }

    // The records are sorted by address. So a network on one machine needs no scan for each write.
    let is_here = |index| cx.members.nth(index).is_none_or(|(peer, _)| peer.shares_machine(&me));
    if is_here(0) && is_here(cx.members.len().saturating_sub(1)) {
        return false;
    }

    cx.members.iter().any(|(peer, record)| is_elsewhere(peer) && cx.may_run(peer, record))
}

/// The replica of a member, which only a neighbour reports.
fn replica_of(cx: &Context, peer: &Addr) -> NeighbourReplica {
    cx.neighbours.get(peer).map_or(NeighbourReplica::Unknown, |link| link.replica)
}
