//! The query parameters with which a request to the store names the claim that it depends on, the
//! refusal for missing writes, and the way out of it.

use std::sync::Arc;

use axum::extract::State;
use axum::http::{StatusCode, Uri};
use serde_json::json;

use super::store_routes::StoreRoutes;
use crate::http::answer::{ApiError, Served, bad, flag_of, ok, parameters_of};
use crate::http::routes::claims::{token_of, with_missing};
use crate::node::Store;
use crate::outer_lock::OuterLock;
use crate::proto::base::sorted::SortedMap;
use crate::proto::kv::request::StoreError;
use crate::proto::machine::claims::{HeldName, MissingWrites};
use crate::proto::message::claims::FencingToken;

/// The grants that a request names: the one of `?claim=` and `&token=`, and those of `&outer=`.
pub struct Fence {
    own: Option<HeldName>,
    /// The grants of the further locks inside which the client has taken its own.
    outer: Vec<OuterLock>,
}

/// What this peer knows about the grant of an outer lock.
struct GrantState {
    is_held_here: bool,
    /// Whether it has lately ended here against the will of its holder.
    is_lost: bool,
    /// Whether this replica lacks writes of the lock's last holders.
    is_behind: bool,
}

impl Fence {
    /// Removes its parameters from a query.
    pub fn take(parameters: &mut SortedMap<String, String>) -> Result<Self, ApiError> {
        let outer = parameters.remove("outer");
        match (parameters.remove("claim"), token_of(parameters)?) {
            (None, None) if outer.is_none() => Ok(Self { own: None, outer: Vec::new() }),
            (Some(name), Some(token)) => {
                let outer = outer.as_deref().map_or(Ok(Vec::new()), outer_locks)?;
                Ok(Self {
                    own: Some(HeldName { name: name.into(), token: FencingToken(token) }),
                    outer,
                })
            }
            _ => Err(bad(
                "claim and token go together: the name that is held, and the token of its grant",
            )),
        }
    }

    /// Returns a store that serves requests only while the client still holds its locks: its `own`,
    /// and the `outer` ones, inside which it has taken that. Each is named with the token of its
    /// *grant*, the successful claim. None if the grant of an outer lock is over.
    ///
    /// With `for_holder` the store checks a grant atomically with the request. That is impossible
    /// for a lock at another peer, and for one that may be released meanwhile. So those are checked
    /// here, just before the request.
    async fn apply(&self, mut store: Store) -> Result<Option<Store>, ApiError> {
        for OuterLock { name, token, keeps_children } in self.outer.iter().cloned() {
            let held = HeldName { name: Arc::clone(&name), token: FencingToken(token) };
            let grant = held.clone();
            let peer = &store.peer;
            let state = peer
                .look_now(move |machine, now| GrantState {
                    is_held_here: machine.claim_token(&grant.name) == Some(token),
                    is_lost: machine.has_lost(now, &grant),
                    is_behind: machine.missing_for_holder(&grant).is_some(),
                })
                .await?;

            // The store checks a grant that has to last at this peer. It also gets one that is
            // lost, or for which this replica lacks writes of earlier holders, so that it refuses
            // the request.
            let has_to_last_here = state.is_held_here && !keeps_children;
            if state.is_lost || state.is_behind || has_to_last_here {
                store = store.for_holder(held);
                continue;
            }

            // With `--keep-children` the processes that were started under a lock may go on after
            // its release. Only its loss stops them, which was checked above.
            if keeps_children {
                continue;
            }

            // The grant is not at this peer. The seeds, which decide about locks, have to confirm
            // that another peer has it.
            let holder = peer.holder_of(name).await?;
            let is_held_elsewhere = holder
                .is_some_and(|claim| claim.token == token && claim.holder != Some(peer.address()));
            if !is_held_elsewhere {
                return Ok(None);
            }
        }

        if let Some(own) = &self.own {
            store = store.for_holder(own.clone());
        }
        Ok(Some(store))
    }

    /// Answers `DELETE /lost-writes`: gives up the lost writes of one claim's last holders, or
    /// those of all locks. The store then serves the holders again.
    pub async fn give_up(State(routes): State<Arc<StoreRoutes>>, uri: Uri) -> Served {
        let mut parameters = parameters_of(&uri)?;
        let store = routes.peer.store();
        let fence = Self::take(&mut parameters)?;
        let is_for_all = flag_of(&mut parameters, "all")?;

        match (fence.names_claim(), is_for_all) {
            (true, false) => {
                fence.run(store, async |store| store.give_up_lost_writes().await).await??
            }
            (false, true) => store.give_up_all_lost_writes().await?,
            _ => {
                return Err(bad(
                    "name either one grant with claim and token, or all locks with all=true",
                ));
            }
        }
        Ok(ok(&json!({ "result": "given up" })))
    }

    pub fn names_claim(&self) -> bool {
        self.own.is_some()
    }

    /// Makes a request to the store. If the client names a lock that it holds, the request is
    /// served only while it still does, as with [`Claim::store`](crate::Claim::store).
    ///
    /// The inner error is that of the store. The outer error is a 503: this replica lacks writes
    /// that the lock's earlier holders have made, or the peer has stopped.
    pub async fn run<T, F: Future<Output = Result<T, StoreError>>>(
        &self,
        store: Store,
        request: impl FnOnce(Store) -> F,
    ) -> Result<F::Output, ApiError> {
        if !self.names_claim() {
            return Ok(request(store).await);
        }

        let Some(store) = self.apply(store).await? else { return Ok(Err(StoreError::ClaimLost)) };
        let result = request(store.clone()).await;

        // `Behind` has two causes: the replica lacks writes that the client has seen, or writes of
        // the earlier holders. For the second, the error is replaced by one that names those
        // writes.
        if matches!(result, Err(StoreError::Behind))
            && let Some((held, missing)) = store.missing_for_holder().await
        {
            return Err(refusal(&held, &missing));
        }
        Ok(result)
    }

    /// Refuses a request that cannot depend on a claim, if it names one.
    pub fn refuse(&self, request: &str) -> Result<(), ApiError> {
        if self.names_claim() {
            return Err(bad(format!(
                "{request} cannot depend on a claim; leave out claim and token"
            )));
        }
        Ok(())
    }
}

/// Reads the value of `outer`. It is JSON, because a name may have any character.
fn outer_locks(text: &str) -> Result<Vec<OuterLock>, ApiError> {
    serde_json::from_str(text).map_err(|_| {
        bad(r#"outer is a JSON list of names with their tokens, such as [["job",17]]"#)
    })
}

/// The 503 for the holder of a lock whose peer lacks writes of the last holders. Its `error` is
/// that of [`StoreError::Behind`], because programs compare it. Its `reason` names the way out, if
/// the client has one.
fn refusal(HeldName { name, .. }: &HeldName, missing: &MissingWrites) -> ApiError {
    let awaits_only_silent_members = missing.count == 0 && !missing.silent.is_empty();
    let reason = if missing.are_lost {
        let go_on = if missing.are_writers_back {
            "Go on"
        } else {
            "Start the writer again with its data, or go on"
        };
        format!(
            "writes of the last holders of {name:?} are lost: {missing}. {go_on} \
             without them: `peer --attach ADDR give-up` inside `lock --fenced` gives them up, and so do one lock without \
             that option, and a holder's DELETE /lost-writes with its claim and token. After a restore, `peer --attach ADDR give-up --all` does that \
             for all locks"
        )
    } else if awaits_only_silent_members {
        format!(
            "this peer may lack writes of the last holders of {name:?}: {missing}. The writes of a member cannot be \
             given up; if it stays silent, repair it or stop it"
        )
    } else {
        format!("this peer may lack writes of the last holders of {name:?}: {missing}")
    };

    let failure = ApiError::new(StatusCode::SERVICE_UNAVAILABLE, StoreError::Behind.to_string());
    with_missing(failure.with("reason", reason), missing)
}
