//! The waits of grants: for the answers of the members, and then for the writes that those have.

use std::time::Duration;

use super::grants::{CaughtUp, DataWaiter, Inherited};
use super::poll::EndedPoll;
use super::{
    CHECK_INTERVAL, DeliveryOrder, Due, Item, Kind, LACKS_WRITES, LineId, Sources, Waiting,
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
    pub fn mark_synced(&mut self, store: &StoreState) {
        self.caught_up
            .get_or_insert_with(|| CaughtUp { at: self.started, writes: store.cover().clone() });
    }

    /// Takes a name that was won. The members are asked first if its past may not be all that is needed, or may be lost.
    pub fn add_grant(&mut self, cx: &mut Context, from: Sources<'_>, mut won: WonName) {
        let store = from.replica.store();
        won.needed.all |=
            self.flaw == OrderFlaw::AwaitsStrangers && !won.needed.lost_holders.is_empty();
        let grant = DataWaiter::new(cx, store, won, self.caught_up.as_ref());
        let may_be_lost = || {
            from.has_member_list
                && grant.lacks_ended_run(cx, store)
                && !is_at_neighbour(cx, from, grant.past())
        };
        if !cx.config.store.replicates {
            self.due.push_back(Due::Grant(grant.held.clone(), Box::new(grant.pass_through())));
        } else if !grant.waits() {
            self.end_grant(cx, store, grant);
        } else if self.flaw != OrderFlaw::SkipsPoll
            && (!grant.is_whole() || grant.only_polls() || may_be_lost())
        {
            self.poll.add(cx.now(), grant);
            self.advance_poll(cx, from);
        } else {
            self.await_grant(cx, from, grant, Duration::ZERO);
        }
    }

    /// Waits for the past of a grant, whose missing writes have made no progress for the time `stalled`.
    fn await_grant(
        &mut self,
        cx: &mut Context,
        from: Sources<'_>,
        grant: DataWaiter,
        mut stalled: Duration,
    ) {
        if grant.only_polls() {
            return self.end_grant(cx, from.replica.store(), grant);
        }
        if grant.has_waited_in_vain(from.replica.store()) {
            // One more check shows whether they are on their way by now.
            stalled = stalled.max(wait_limit(cx).saturating_sub(2 * CHECK_INTERVAL));
        }
        let (id, past) = (LineId::Grant(grant.held.token), grant.past().clone());
        let waiting = Waiting {
            item: Item::Grant(Box::new(grant)),
            past,
            since: cx.now().saturating_sub(stalled),
        };
        self.add_waiting(cx, from, (id, 0), waiting);
    }

    pub(super) fn end_grant(&mut self, cx: &Context, store: &StoreState, grant: DataWaiter) {
        let held = grant.held.clone();
        let mut inherited = grant.end(cx, store, &mut self.caught_up);
        if self.flaw == OrderFlaw::HidesMark {
            inherited = Inherited::default();
        }
        self.due.push_back(Due::Grant(held, Box::new(inherited)));
    }

    /// Ends the wait of a grant that no claim needs any more.
    pub fn remove_grant(&mut self, token: FencingToken) {
        self.poll.retain(|grant| grant.held.token != token);
        if let Some(line) = self.lines.remove(&LineId::Grant(token)) {
            self.bytes -= line.waiting.values().map(|waiting| waiting.item.bytes()).sum::<usize>();
        }
    }

    /// The writes for which a grant still waits.
    pub fn missing_for(
        &self,
        cx: &Context,
        store: &StoreState,
        token: FencingToken,
    ) -> MissingWrites {
        let line = self.lines.get(&LineId::Grant(token));
        match line.and_then(|line| line.waiting.values().next()) {
            Some(Waiting { item: Item::Grant(grant), .. }) => grant.missing(cx, store, Vec::new()),
            _ => (self.poll.waiters().find(|(grant, _)| grant.held.token == token))
                .map_or_else(MissingWrites::default, |(grant, silent)| {
                    grant.missing(cx, store, silent)
                }),
        }
    }

    pub fn count_incomplete_grant(&mut self, cx: &mut Context, lacks_writes: bool) {
        let silence = "a member that may have writes of the last holder does not answer";
        self.count_incomplete(
            cx,
            Kind::Grant,
            Some(if lacks_writes { LACKS_WRITES } else { silence }),
        );
    }

    /// Handles the answer of a member that was asked for its writes. None if there is none.
    pub fn answered(
        &mut self,
        cx: &mut Context,
        from: Sources<'_>,
        peer: Addr,
        writes: Option<&VersionVector>,
    ) {
        self.poll.answered(peer, writes);
        self.advance_poll(cx, from);
    }

    pub(super) fn advance_poll(&mut self, cx: &mut Context, from: Sources<'_>) {
        while let Some(EndedPoll { waiters: grants, mut findings }) =
            self.poll.advance(cx, from.has_member_list)
        {
            if from.replica.is_recovered() {
                findings.recovered.push(cx.me());
                findings.writes.merge(&from.replica.own_past());
            }
            for mut grant in grants {
                let stalled = grant.add_findings(cx, from.replica.store(), &findings);
                self.await_grant(cx, from, grant, stalled);
            }
        }
    }
}
