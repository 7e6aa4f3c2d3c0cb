//! Decides when the request of a client is served. `clients` then serves it.
//!
//! A client must never see time run backwards. So its request is *blocked* until this replica has
//! all writes that the client's metadata names, for at most `causal_wait`. All requests are blocked
//! while the replica is *on hold*: it has just started, and other replicas may have newer writes.

use super::{
    DeferredAction, Limit, OpenPaths, PeerTurn, ReplicaTimer, Replication, Request, Seen,
    StoreError,
};
use crate::proto::base::sorted::sort;

/// Maximum number of requests that wait for writes at the same time: as many as there may be HTTP
/// connections.
const MAX_BLOCKED: usize = 1_024;

/// A client's request that waits until this replica has the writes that it needs, or has begun to
/// serve.
#[derive(Debug)]
pub(super) struct BlockedRequest {
    request: Request,
    seen: Option<Seen>,
}

impl Replication {
    /// Handles a request from a client that has seen `seen`. The request is served at once if this
    /// replica has all those writes, and otherwise waits for them. Its answer carries the `token`.
    pub(crate) fn on_request(
        &mut self,
        turn: &mut PeerTurn<'_>,
        token: u64,
        request: Request,
        seen: Option<Seen>,
        paths: &OpenPaths,
    ) {
        // An invalid request is refused in its turn, after the answers that wait for the disk.
        if let Err(error) = request.check(self.config.max_key) {
            let refused = DeferredAction::Answer(token, Err(error));
            return self.disk.when_durable(turn, refused);
        }
        if self.disk.is_stalled() {
            return turn.stored(token, Err(StoreError::DiskStalled));
        }
        if !self.is_ready_for(&request, seen.as_ref()) {
            return self.block(turn, token, BlockedRequest { request, seen }, paths);
        }

        // A relayed write comes from a replica of another implementation. Like any write of another
        // replica, it may be the one for which blocked requests wait.
        let is_relayed = matches!(request, Request::Relayed(..));
        self.serve(turn, token, request, seen.as_ref());
        if is_relayed {
            self.serve_blocked(turn);
        }
    }

    /// Makes a request wait for up to `causal_wait`, because this replica lacks writes that the
    /// client has seen, or serves no clients yet. Refuses it if waiting is turned off, or too many
    /// requests wait.
    fn block(
        &mut self,
        turn: &mut PeerTurn<'_>,
        token: u64,
        request: BlockedRequest,
        paths: &OpenPaths,
    ) {
        let is_full = self.blocked.len() >= MAX_BLOCKED;
        if is_full {
            turn.over_limit(Limit::Waiting, None);
        }
        if is_full || self.config.causal_wait.is_zero() {
            return self.refuse_not_ready(turn, token);
        }

        self.blocked.insert(token, request);
        self.timers.set(ReplicaTimer::RequestTimeout(token), turn.now + self.config.causal_wait);

        // Each neighbour finds from this replica's context (its version vector) which writes are
        // missing here, and sends those that it has.
        for &conn in &paths.all {
            self.exchange_contexts(turn, conn);
        }
    }

    /// Serves the blocked requests whose writes have arrived. It is called whenever this replica
    /// gets writes of others, or begins to serve.
    pub(super) fn serve_blocked(&mut self, turn: &mut PeerTurn<'_>) {
        // Serve relayed writes first, in causal order, because other blocked requests may depend on
        // them. The sum of a version vector grows with causality.
        let mut in_order: Vec<(u64, u64)> = Vec::with_capacity(self.blocked.len());
        for (token, blocked) in self.blocked.iter() {
            let place = match &blocked.request {
                Request::Relayed(_, _, clock) => clock.total(),
                _ => u64::MAX,
            };
            in_order.push((place, *token));
        }
        sort(&mut in_order);

        for (_, token) in in_order {
            let blocked = self.blocked.get(&token);
            let is_ready = blocked
                .is_some_and(|blocked| self.is_ready_for(&blocked.request, blocked.seen.as_ref()));
            if is_ready && let Some(BlockedRequest { request, seen }) = self.blocked.remove(&token)
            {
                self.timers.cancel(&ReplicaTimer::RequestTimeout(token));
                self.serve(turn, token, request, seen.as_ref());
            }
        }
    }

    /// Refuses a request that has waited for `causal_wait`, unless it was served meanwhile.
    pub(super) fn time_out_request(&mut self, turn: &mut PeerTurn<'_>, token: u64) {
        if self.blocked.remove(&token).is_some() {
            turn.timed_out("writes that a client needs");
            self.refuse_not_ready(turn, token);
        }
    }

    /// Answers a request that this replica cannot serve yet, and that does not wait any longer.
    fn refuse_not_ready(&mut self, turn: &mut PeerTurn<'_>, token: u64) {
        self.counters.behind += 1;
        let refusal = DeferredAction::Answer(token, Err(self.not_ready_error()));
        self.disk.when_durable(turn, refusal);
    }

    /// Whether this replica has a request's causal dependencies: everything that the client has
    /// seen. For a relayed write, they are its version vector minus the write itself.
    fn is_ready_for(&self, request: &Request, seen: Option<&Seen>) -> bool {
        if self.is_on_hold {
            return false;
        }
        match request {
            Request::Relayed(_, _, clock) => {
                let past = self.store.relayed_past(clock);
                past.is_some_and(|past| self.store.is_as_far_as(&Seen::of(past)))
            }
            _ => seen.is_none_or(|seen| self.store.is_as_far_as(seen)),
        }
    }

    /// Fails if a request would have to wait.
    pub(crate) fn check_ready(
        &self,
        request: &Request,
        seen: Option<&Seen>,
    ) -> Result<(), StoreError> {
        if self.is_ready_for(request, seen) { Ok(()) } else { Err(self.not_ready_error()) }
    }

    /// Why a request cannot be served now.
    fn not_ready_error(&self) -> StoreError {
        if self.is_on_hold { StoreError::Joining } else { StoreError::Behind }
    }

    /// Whether requests fail neither with [`StoreError::Joining`] nor with
    /// [`StoreError::DiskStalled`].
    pub(crate) fn serves(&self) -> bool {
        !self.is_on_hold && !self.disk.is_stalled()
    }

    /// Whether client requests are blocked because other replicas may have newer writes.
    pub fn is_on_hold(&self) -> bool {
        self.is_on_hold
    }

    /// Makes requests wait from now on, because other replicas may hold newer writes.
    pub(crate) fn hold_requests(&mut self) {
        self.is_on_hold = true;
    }

    /// Serves requests from now on.
    pub(crate) fn release_requests(&mut self, turn: &mut PeerTurn<'_>) {
        if !self.is_on_hold {
            return;
        }
        self.is_on_hold = false;

        // A replica on hold makes no writes of its own, so deletes and anchors may be due.
        self.expiries.resume(turn.now);
        self.expiries.schedule(&mut self.timers, &self.store, self.transfer_progress_at);
        self.upkeep.schedule_anchor(turn.now, &mut self.timers, &self.store);

        self.serve_blocked(turn);
    }

    /// Refuses all writes that still wait, and declines the offers of other replicas from now on.
    /// Their links are better used for replicas that stay.
    pub(crate) fn begin_stop(&mut self, turn: &mut PeerTurn<'_>) {
        self.is_stopping = true;
        self.blocked.retain(|token, blocked| {
            let is_write = blocked.request.writes();
            if is_write {
                self.timers.cancel(&ReplicaTimer::RequestTimeout(*token));
                turn.stored(*token, Err(StoreError::Stopped));
            }
            !is_write
        });
    }
}
