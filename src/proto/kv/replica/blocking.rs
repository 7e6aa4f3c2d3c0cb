//! The requests of clients that cannot be served yet. `clients` [blocks](Blocked) them and serves
//! them.

use super::{
    BTreeMap, PeerTurn, ReplicaTimer, ReplicaTimers, Request, Seen, StoreError, StoreState,
};
use crate::proto::kv::request::ClientRequest;

/// Maximum number of requests that wait for writes at the same time: as many as there may be HTTP
/// connections.
const MAX_BLOCKED: usize = 1_024;

/// The requests that wait, by their token.
///
/// A client must never see time run backwards. So its request is *blocked* until this replica has
/// all writes that the client's metadata names, for at most `causal_wait`. All requests are blocked
/// while the replica is [on hold](super::Replication::hold_requests).
#[derive(Debug, Default)]
pub(super) struct Blocked(BTreeMap<u64, ClientRequest>);

impl Blocked {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.0.len() >= MAX_BLOCKED
    }

    pub(crate) fn insert(&mut self, request: ClientRequest) {
        self.0.insert(request.token, request);
    }

    pub(crate) fn get(&self, token: u64) -> Option<&ClientRequest> {
        self.0.get(&token)
    }

    /// None if the request no longer waits.
    pub(crate) fn remove(&mut self, token: u64) -> Option<ClientRequest> {
        self.0.remove(&token)
    }

    /// The tokens in the order in which their requests are served.
    pub(crate) fn in_order(&self) -> Vec<u64> {
        // Serve relayed writes first, in causal order, because other blocked requests may depend on
        // them. The sum of a version vector grows with causality.
        let mut in_order: Vec<(u64, u64)> = Vec::with_capacity(self.0.len());
        for (token, blocked) in self.0.iter() {
            let place = match &blocked.request {
                Request::Relayed(_, _, clock) => clock.total(),
                _ => u64::MAX,
            };
            in_order.push((place, *token));
        }
        in_order.sort();
        in_order.into_iter().map(|(_, token)| token).collect()
    }

    /// Refuses all writes that wait, because this peer stops.
    pub(crate) fn refuse_writes(&mut self, turn: &mut PeerTurn<'_>, timers: &mut ReplicaTimers) {
        self.0.retain(|token, blocked| {
            let is_write = blocked.request.writes();
            if is_write {
                timers.cancel(&ReplicaTimer::RequestTimeout(*token));
                turn.stored(*token, Err(StoreError::Stopped));
            }
            !is_write
        });
    }
}

/// Whether `store` has a request's causal dependencies: everything that the client has seen. For
/// a relayed write, they are its version vector minus the write itself.
pub(super) fn has_past(store: &StoreState, request: &Request, seen: Option<&Seen>) -> bool {
    match request {
        Request::Relayed(_, _, clock) => {
            let past = store.relayed_past(clock);
            past.is_some_and(|past| store.is_as_far_as(&Seen::of(past)))
        }
        _ => seen.is_none_or(|seen| store.is_as_far_as(seen)),
    }
}
