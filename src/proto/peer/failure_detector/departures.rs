//! The members that have announced their leave.
//!
//! Such a member may stop answering before the seeds have committed its leave. It must not be
//! suspected in between.

use std::time::Duration;

use super::FailureDetector;
use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::time::Time;
use crate::proto::peer::context::Context;
use crate::proto::peer::membership::own_state::SeedQuorum;

/// Time for which a member that announced its leave is not suspected. With a quorum of seeds the
/// leave is committed by then.
pub(super) const DEPARTURE: Duration = Duration::from_secs(5);
/// Time for which a member that announced its leave gets no requests.
pub(super) const DEPARTURE_KEPT: Duration = Duration::from_secs(60);
/// Grace period after a seed quorum is reachable again. It gives the seeds time to find members
/// that left during the outage.
pub(super) const SEEDS_SEARCH: Duration = Duration::from_secs(10);
/// Maximum number of remembered leaves of peers that are not members. A malicious peer could
/// announce any number under fake addresses.
pub(super) const MAX_DEPARTURES: usize = 4_096;

/// Time within which two leaves show that a group stops.
const GROUP_STOP: Duration = Duration::from_secs(1);

/// A leave that a peer has announced.
#[derive(Clone, Copy, Debug)]
pub(super) struct Departure {
    /// The incarnation that leaves.
    pub incarnation: Incarnation,
    announced: Time,
}

impl Departure {
    /// Whether the leave was announced less than `span` ago, or may still wait for a quorum of
    /// seeds.
    fn is_current(&self, cx: &Context, span: Duration) -> bool {
        cx.now().since(self.announced) < span || self.waits_for_quorum(cx)
    }

    /// Whether the seeds may not have had the chance to commit the leave: their quorum is missing,
    /// or has only just returned.
    fn waits_for_quorum(&self, cx: &Context) -> bool {
        match cx.own.seed_quorum() {
            SeedQuorum::Missing => true,
            SeedQuorum::Since(back) => self.announced < back && cx.now().since(back) < SEEDS_SEARCH,
        }
    }
}

impl FailureDetector {
    /// Notes that a member announced its leave. `given` defaults to the incarnation in the member
    /// list.
    pub(crate) fn departs(&mut self, cx: &Context, peer: Addr, given: Option<Incarnation>) {
        let incarnation = given.unwrap_or_else(|| listed_incarnation(cx, &peer));

        // A full table first drops the old leaves.
        if self.departing.len() >= MAX_DEPARTURES {
            self.departing
                .retain(|_, departure| cx.now().since(departure.announced) < DEPARTURE_KEPT);
        }

        // The limit is against fake addresses, so it does not apply to a member.
        let is_member = cx.members.alive(&peer).is_some();
        if is_member || self.departing.len() < MAX_DEPARTURES {
            self.departing.insert(peer, Departure { incarnation, announced: cx.now() });
        }
    }

    /// Notes that the record of a leave has arrived.
    pub(crate) fn leave_recorded(&mut self, now: Time) {
        self.last_leaves = [self.last_leaves[1], Some(now)];
    }

    /// Whether a member that does not answer may have left, with its record still on the way. In a
    /// group stop the survivors dial many members just as those end, and no seed checks a death.
    pub(super) fn may_leave_be_under_way(&self, cx: &Context, peer: &Addr) -> bool {
        let [second_to_last, _] = self.last_leaves;
        let is_group_stop = second_to_last.is_some_and(|at| cx.now().since(at) < GROUP_STOP);
        cx.peers_decide() && is_group_stop && !self.without_leave.contains(peer)
    }

    /// Notes that it is useless to wait for a member's leave, should its probe fail.
    pub(crate) fn expect_no_leave(&mut self, cx: &Context, peer: Addr) {
        if cx.peers_decide() && cx.members.alive(&peer).is_some() {
            self.without_leave.insert(peer);
        }
    }

    /// Forgets whether a peer announced its leave, because it is gone or back.
    pub(crate) fn forget_departure(&mut self, peer: &Addr) {
        self.departing.remove(peer);
        self.without_leave.remove(peer);
    }

    /// Whether a member has announced its leave in its present incarnation, and the seeds may still
    /// commit it.
    pub(crate) fn is_departing(&self, cx: &Context, peer: &Addr) -> bool {
        let Some(departure) = self.departing.get(peer) else { return false };
        departure.incarnation >= listed_incarnation(cx, peer) && departure.is_current(cx, DEPARTURE)
    }

    /// Whether a member has announced its leave within the last minute, or since a quorum of seeds
    /// was last connected.
    pub(crate) fn has_announced_leave(&self, cx: &Context, peer: &Addr) -> bool {
        self.departing.get(peer).is_some_and(|departure| departure.is_current(cx, DEPARTURE_KEPT))
    }
}

/// The incarnation of a peer in the member list, or 0 if it has no record.
fn listed_incarnation(cx: &Context, peer: &Addr) -> Incarnation {
    cx.members.get(peer).map_or(0, |record| record.incarnation)
}
