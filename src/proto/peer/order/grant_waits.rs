//! The waits of grants: for the answers of the members, and then for the writes that those have.

use std::time::Duration;

use super::grants::{CaughtUp, DataWaiter, Inherited};
use super::poll::EndedPoll;
use super::{
    CHECK_INTERVAL, DeliveryOrder, Due, Item, Kind, LACKS_WRITES, QueueId, Sources, Waiting,
    is_at_neighbour, wait_limit,
};
use crate::proto::base::address::Addr;
use crate::proto::base::planted::OrderFlaw;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::kv::store::StoreState;
use crate::proto::machine::claims::MissingWrites;
use crate::proto::message::claims::FencingToken;
use crate::proto::peer::context::Context;
use crate::proto::peer::event::WonName;

impl DeliveryOrder {
    /// Notes that the replica has all writes that the network had at this peer's start.
    pub(crate) fn mark_synced(&mut self, store: &StoreState) {
        self.caught_up
            .get_or_insert_with(|| CaughtUp { at: self.started, writes: store.cover().clone() });
    }

    /// Takes a lock for which the seeds have voted, and begins the wait for the writes of its last
    /// holders. The wait ends with a `Due::Grant`.
    pub(crate) fn add_grant(&mut self, cx: &mut Context, sources: Sources<'_>, mut won: WonName) {
        // Only tests plant flaws, to show that the checkers find them.
        if self.planted_flaw == OrderFlaw::AwaitsStrangers && !won.needed.lost_holders.is_empty() {
            won.needed.all = true;
        }
        let store = sources.replica.store();
        let grant = DataWaiter::new(cx, store, won, self.caught_up.as_ref());

        if !cx.config.store.replicates {
            // A peer without a replica waits for no writes.
            self.due.push_back(Due::Grant(grant.held.clone(), Box::new(grant.pass_through())));
        } else if !grant.waits() {
            self.end_grant(cx, store, grant);
        } else if self.planted_flaw != OrderFlaw::SkipsPoll && needs_poll(cx, sources, &grant) {
            // The needed writes may be unknown or lost. So the members are first asked which ones
            // they have.
            self.poll.add(cx.now(), grant);
            self.advance_poll(cx, sources);
        } else {
            self.await_grant(cx, sources, grant, Duration::ZERO);
        }
    }

    /// Delays the grant of a lock to the program until the last holders' writes have arrived. The
    /// seeds have voted for it, and the members were asked which writes they have, if that was
    /// needed.
    ///
    /// `stalled` is the time for which the missing writes are known to have made no progress. It
    /// counts as time that the grant has waited.
    fn await_grant(
        &mut self,
        cx: &mut Context,
        sources: Sources<'_>,
        grant: DataWaiter,
        mut stalled: Duration,
    ) {
        // Some waits are only to find out which writes the members have (a `Poll`). That is known
        // by now.
        if grant.only_polls() {
            return self.end_grant(cx, sources.replica.store(), grant);
        }

        // A claim does not wait in full a second time for the same writes. Two check intervals are
        // left to it, in which any progress of those writes prolongs the wait.
        if grant.has_waited_in_vain(sources.replica.store()) {
            stalled = stalled.max(wait_limit(cx).saturating_sub(2 * CHECK_INTERVAL));
        }

        let id = QueueId::Grant(grant.held.token);
        let past = grant.past().clone();
        let since = cx.now().saturating_sub(stalled);
        self.add(cx, sources, id, Waiting { item: Item::Grant(Box::new(grant)), past, since });
    }

    /// Ends the wait of a grant, complete or not, and makes the grant due.
    pub(super) fn end_grant(&mut self, cx: &Context, store: &StoreState, grant: DataWaiter) {
        let held = grant.held.clone();
        let mut inherited = grant.end(cx, store, &mut self.caught_up);
        if self.planted_flaw == OrderFlaw::HidesMark {
            inherited = Inherited::default();
        }
        self.due.push_back(Due::Grant(held, Box::new(inherited)));
    }

    /// Ends the wait of a grant that no claim needs any more.
    pub(crate) fn remove_grant(&mut self, token: FencingToken) {
        self.poll.retain(|grant| grant.held.token != token);
        if let Some(queue) = self.queues.remove(&QueueId::Grant(token)) {
            self.bytes -= queue.waiting.values().map(|waiting| waiting.item.bytes()).sum::<usize>();
        }
    }

    /// The writes for which a grant still waits.
    pub(crate) fn missing_for(
        &self,
        cx: &Context,
        store: &StoreState,
        token: FencingToken,
    ) -> MissingWrites {
        let queue = self.queues.get(&QueueId::Grant(token));
        if let Some(Waiting { item: Item::Grant(grant), .. }) =
            queue.and_then(|queue| queue.first())
        {
            return grant.missing(cx, store, Vec::new());
        }

        // A grant that is in no queue may still wait for the answers of the members.
        match self.poll.waiters().find(|(grant, _)| grant.held.token == token) {
            Some((grant, silent)) => grant.missing(cx, store, silent),
            None => MissingWrites::default(),
        }
    }

    pub(crate) fn count_incomplete_grant(&mut self, cx: &mut Context, lacks_writes: bool) {
        let silence = "a member that may have writes of the last holder does not answer";
        let reason = if lacks_writes { LACKS_WRITES } else { silence };
        self.count_incomplete(cx, Kind::Grant, 1, Some(reason));
    }

    /// Handles the answer of a member that was asked for its writes. `writes` is None if the member
    /// has failed to answer.
    pub(crate) fn answered(
        &mut self,
        cx: &mut Context,
        sources: Sources<'_>,
        peer: Addr,
        writes: Option<&VersionVector>,
    ) {
        self.poll.answered(peer, writes);
        self.advance_poll(cx, sources);
    }

    /// Advances the poll of the members. When one ends, its grants begin to wait for the writes
    /// that it has found.
    pub(super) fn advance_poll(&mut self, cx: &mut Context, sources: Sources<'_>) {
        while let Some(EndedPoll { waiters, mut findings }) =
            self.poll.advance(cx, sources.has_member_list)
        {
            // This peer may be the lost holder itself. If it is back with its disk, it answers for
            // its own writes.
            if sources.replica.runs.is_recovered() {
                findings.recovered.push(cx.me());
                findings.writes.merge(&sources.replica.own_past());
            }

            for mut grant in waiters {
                let stalled = grant.add_findings(cx, sources.replica.store(), &findings);
                self.await_grant(cx, sources, grant, stalled);
            }
        }
    }
}

/// Whether the members have to be asked for their writes before a grant waits. That is so if its
/// past may not be all that is needed, or may be lost.
fn needs_poll(cx: &Context, sources: Sources<'_>, grant: &DataWaiter) -> bool {
    if !grant.is_whole() || grant.only_polls() {
        return true;
    }

    // A missing write may be lost if its writer has ended, and no neighbour has it.
    sources.has_member_list
        && grant.lacks_ended_run(cx, sources.replica.store())
        && !is_at_neighbour(cx, sources, grant.past())
}
