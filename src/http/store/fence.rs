//! The query parameters with which a request to the store names the claim that it depends on, the
//! refusal for missing writes, and the way out of it.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::State;
use axum::http::Uri;
use serde_json::json;

use super::store_routes::StoreRoutes;
use crate::http::answer::{ApiError, Served, bad, flag_of, ok, parameters_of};
use crate::http::code::Code;
use crate::http::outer_lock::{OuterLock, give_up_line};
use crate::http::routes::claims::{token_of, with_missing};
use crate::node::Store;
use crate::proto::kv::request::StoreError;
use crate::proto::machine::claims::{self, HeldName, MissingWrites};
use crate::proto::message::claims::FencingToken;
use crate::proto::peer::PeerMachine;

/// The grants that a request names: the one of `?claim=` and `&token=`, and those of `&outer=`.
#[derive(Default)]
pub(crate) struct Fence {
    own: Option<HeldName>,
    /// The grants of the further locks inside which the client has taken its own.
    outer: Vec<OuterLock>,
}

impl Fence {
    /// Removes its parameters from a query.
    pub(crate) fn take(parameters: &mut BTreeMap<String, String>) -> Result<Self, ApiError> {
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
    /// [grant](crate::proto::machine::claims::ClaimReply::Claimed). None if the grant of an outer
    /// lock is over.
    ///
    /// The store checks a grant atomically with the request. That is impossible for a lock at
    /// another peer, so such a lock is checked here, just before the request.
    async fn apply(&self, mut store: Store) -> Result<Option<Store>, ApiError> {
        let mut own = self.own.clone().map(claims::Fence::from);
        for OuterLock { name, token, keeps_children } in self.outer.iter().cloned() {
            let held = HeldName { name: Arc::clone(&name), token: FencingToken(token) };

            // An entry for the client's own grant only says that the client may outlive it.
            if let Some(own) = own.as_mut().filter(|own| own.held == held) {
                own.outlives_release = keeps_children;
                continue;
            }

            // Only the loss of a lock with `--keep-children` stops the client, and only the peer of
            // that lock knows of a loss.
            let peer = &store.peer;
            let lock = Arc::clone(&name);
            let is_held_here =
                move |machine: &PeerMachine| machine.claim_token(&lock) == Some(token);
            if keeps_children || peer.look(is_held_here).await? {
                store = store.for_holder(claims::Fence { held, outlives_release: keeps_children });
                continue;
            }

            // The seeds, which decide about locks, have to confirm that another peer has the grant.
            let holder = peer.holder_of(name).await?;
            let is_held_elsewhere = holder
                .is_some_and(|claim| claim.token == token && claim.holder != Some(peer.address()));
            if !is_held_elsewhere {
                return Ok(None);
            }
        }

        if let Some(own) = own {
            store = store.for_holder(own);
        }
        Ok(Some(store))
    }

    /// Answers `DELETE /lost-writes`: gives up the lost writes of one claim's last holders, or
    /// those of all locks. The store then serves the holders again.
    pub(crate) async fn give_up(State(routes): State<Arc<StoreRoutes>>, uri: Uri) -> Served {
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

    pub(crate) fn names_claim(&self) -> bool {
        self.own.is_some()
    }

    /// Makes a request to the store. If the client names a lock that it holds, the request is
    /// served only while it still does, as with [`Claim::store`](crate::Claim::store).
    ///
    /// The inner error is that of the store. The outer error is a 503: this replica lacks writes
    /// that the lock's earlier holders have made, or the peer has stopped.
    pub(crate) async fn run<T, F: Future<Output = Result<T, StoreError>>>(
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
    pub(crate) fn refuse(&self, request: &str) -> Result<(), ApiError> {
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
            "writes of the last holders of {name:?} are lost: {missing}. {go_on} without them, with the holder's \
             DELETE /lost-writes or this command: {}",
            give_up_line("ADDR", name)
        )
    } else if awaits_only_silent_members {
        format!(
            "this peer may lack writes of the last holders of {name:?}: {missing}. The writes of a member cannot be \
             given up. This ends when it answers, or when the seeds have removed it"
        )
    } else {
        format!("this peer may lack writes of the last holders of {name:?}: {missing}")
    };

    let failure = ApiError::new(Code::HolderWritesMissing, StoreError::Behind.to_string());
    with_missing(failure.with("reason", reason), missing)
}
