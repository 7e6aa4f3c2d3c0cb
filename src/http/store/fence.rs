//! The query parameters with which a request to the store names the claim that it depends on, the refusal for missing
//! writes, and the way out of it.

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
use crate::proto::message::claims::{FencingToken, NamedClaim};

/// The grants that a request names: the one of `?claim=` and `&token=`, and those of `&outer=`.
pub struct Fence {
    own: Option<HeldName>,
    outer: Vec<OuterLock>,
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

    /// Lets a store depend on the grants. None if an outer one is over.
    ///
    /// The peer checks a grant in the same turn as the request. That is impossible for a lock at another peer, and for one
    /// that may be released meanwhile. So those are checked here, just before the request.
    async fn apply(&self, mut store: Store) -> Result<Option<Store>, ApiError> {
        for OuterLock { name, token, keeps_children } in self.outer.iter().cloned() {
            let held = HeldName { name: Arc::clone(&name), token: FencingToken(token) };
            let (grant, peer) = (held.clone(), &store.peer);
            let (is_held_here, is_lost, is_behind) = peer
                .look_now(move |peer, now| {
                    let is_held = peer.claim_token(&grant.name) == Some(token);
                    (is_held, peer.has_lost(now, &grant), peer.missing_for_holder(&grant).is_some())
                })
                .await?;
            let is_held_elsewhere =
                |claim: NamedClaim| claim.token == token && claim.holder != Some(peer.address());
            if is_lost || is_behind || is_held_here && !keeps_children {
                store = store.for_holder(held);
            } else if !keeps_children && !peer.holder_of(name).await?.is_some_and(is_held_elsewhere)
            {
                return Ok(None);
            }
        }
        Ok(Some(self.own.iter().cloned().fold(store, Store::for_holder)))
    }

    /// `DELETE /lost-writes`: gives up the lost writes of one claim's last holders, or those of all names.
    pub async fn give_up(State(routes): State<Arc<StoreRoutes>>, uri: Uri) -> Served {
        let (mut parameters, store) = (parameters_of(&uri)?, routes.peer.store());
        let fence = Self::take(&mut parameters)?;
        match (fence.names_claim(), flag_of(&mut parameters, "all")?) {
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

    /// Makes a request only while the grant lasts, as [`Claim::store`](crate::Claim::store) does. The outer error is the
    /// refusal for missing writes of the last holders.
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

/// The 503 for a holder that lacks writes. Its `error` is that of [`StoreError::Behind`], because programs compare it.
fn refusal(HeldName { name, .. }: &HeldName, missing: &MissingWrites) -> ApiError {
    let go_on = match missing.are_writers_back {
        true => "Go on",
        false => "Start the writer again with its data, or go on",
    };
    let reason = match missing.are_lost {
        true => format!(
            "writes of the last holders of {name:?} are lost: {missing}. {go_on} \
             without them: `peer --attach ADDR give-up` inside `lock --fenced` gives them up, and so do one lock without \
             that option, and a holder's DELETE /lost-writes with its claim and token. After a restore, `peer --attach ADDR give-up --all` does that \
             for all locks"
        ),
        false if missing.count == 0 && !missing.silent.is_empty() => format!(
            "this peer may lack writes of the last holders of {name:?}: {missing}. The writes of a member cannot be \
             given up; if it stays silent, repair it or stop it"
        ),
        false => format!("this peer may lack writes of the last holders of {name:?}: {missing}"),
    };
    let failure = ApiError::new(StatusCode::SERVICE_UNAVAILABLE, StoreError::Behind.to_string());
    with_missing(failure.with("reason", reason), missing)
}
