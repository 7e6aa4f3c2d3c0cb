//! The query parameters with which a write chooses its copies, and the field that reports them.

use std::time::Duration;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use serde_json::Value;

use super::fence::Fence;
use super::store_routes::StoreRoutes;
use crate::http::answer::{ApiError, bad, parameters_of, time_of};
use crate::http::code::Code;
use crate::http::server::client_socket::ClientSocket;
use crate::node::Store;
use crate::proto::kv::request::{Done, Request, StoreError};

/// Maximum number of copies that a write may request. Only neighbours confirm one, and a peer has
/// at least two of them by default.
const MAX_COPIES: usize = 3;
/// Time for which a write with `?copies=` waits for them, unless it has a `timeout`.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The client of a write, with the copies that it requests by `?copies=` and `&timeout=`, and its
/// claim.
#[derive(Default)]
pub(crate) struct Writer {
    /// None for the default rule.
    copies: Option<usize>,
    timeout: Duration,
    client: Option<ClientSocket>,
    fence: Fence,
}

impl<S: Sync> FromRequestParts<S> for Writer {
    type Rejection = ApiError;

    /// Reads the query of a write. `copies` is the number of replicas that must have the write
    /// before its answer, this one included.
    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        let mut parameters = parameters_of(&parts.uri)?;
        let timeout = time_of(&mut parameters, "timeout")?;
        let copies = match (parameters.remove("copies").map(|text| text.parse()), timeout) {
            (None, None) => None,
            (None, Some(_)) => {
                return Err(bad("timeout is the time to wait for copies; add copies=2"));
            }
            (Some(Ok(copies @ 1..=MAX_COPIES)), _) => Some(copies),
            (Some(_), _) => return Err(bad(format!("copies is a number from 1 to {MAX_COPIES}"))),
        };

        Ok(Self {
            copies,
            timeout: timeout.unwrap_or(TIMEOUT),
            client: parts.extensions.get().cloned(),
            fence: Fence::take(&mut parameters)?,
        })
    }
}

impl Writer {
    /// Runs `write` with a store that waits for the copies, and only while the client's grant lasts
    /// if it names one. The inner error is that of the store.
    pub(crate) async fn write<T, F: Future<Output = Result<T, StoreError>>>(
        &self,
        routes: &StoreRoutes,
        write: impl FnOnce(Store) -> F,
    ) -> Result<F::Output, ApiError> {
        let store = match self.copies {
            Some(copies) => routes.store().copies(copies, self.timeout),
            None => routes.store(),
        };
        let written = self.fence.run(store, write);

        // The default wait ends within seconds. One that the client has chosen is a long request.
        if self.copies.is_none_or(|copies| copies == 1) {
            return written.await;
        }
        Box::pin(routes.long_requests.wait(self.client.as_ref(), written)).await?
    }

    /// As [`write`](Self::write), but waits for no further copy. The caller has to confirm the
    /// write later.
    pub(crate) async fn write_ahead<T, F: Future<Output = Result<T, StoreError>>>(
        &self,
        routes: &StoreRoutes,
        write: impl FnOnce(Store) -> F,
    ) -> Result<F::Output, ApiError> {
        self.fence.run(routes.store().copies(1, Duration::ZERO), write).await
    }

    /// Fails if the client has closed its connection, as after Ctrl-C. A request with many batches
    /// checks this between them.
    pub(crate) async fn check_connected(&self) -> Result<(), ApiError> {
        match &self.client {
            Some(client) if client.is_closed().await => Err(ApiError::new(
                Code::Cancelled,
                "the request was cancelled, and only a part is done; keep both sides of the connection open until the answer",
            )),
            _ => Ok(()),
        }
    }

    /// Reads the keys that a write is about to change, only while the client's grant lasts if it
    /// names one.
    pub(crate) async fn read(
        &self,
        routes: &StoreRoutes,
        request: Request,
    ) -> Result<Done, ApiError> {
        let read = |store: Store| async move { store.ask(request, None).await };
        Ok(self.fence.run(routes.peer.store(), read).await??)
    }

    /// Waits until all writes of this replica have the client's copies, and returns their number.
    pub(crate) async fn confirm_present_state(
        &self,
        routes: &StoreRoutes,
    ) -> Result<usize, ApiError> {
        let present = self.read(routes, Request::no_key()).await?.seen;
        if present.bound().is_empty() {
            return Ok(0);
        }

        let nothing = Request::All(Vec::new());
        let confirm = |store: Store| async move { store.ask(nothing, Some(present)).await };
        Ok(self.write(routes, confirm).await??.copies)
    }
}

/// Adds `"copies": 1` to the answer to a write that no second replica is known to have.
pub(crate) fn note_one_copy(answer: &mut Value, copies: usize) {
    if copies == 1 {
        answer["copies"] = 1.into();
    }
}
