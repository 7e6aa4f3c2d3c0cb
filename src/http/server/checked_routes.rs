//! Passes each request through the access checks and the body limit to its route.

use std::convert::Infallible;
use std::sync::Arc;

use axum::Router;
use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use tokio::io::DuplexStream;
use tokio::runtime::Handle;

use crate::http::answer::{ApiError, OverLimit, no_such_path, out_of_memory, wrong_method};
use crate::http::guards::auth::{Gate, guarded};
use crate::http::guards::budget::{BUDGET, MAX_CLIENT_BYTES, Overload};
use crate::http::guards::connection_limits::too_many_requests;
use crate::http::guards::request_body::{
    ChargedRequest, MAX_BODY, discard, too_long, with_whole_body,
};
use crate::http::openapi;
use crate::http::route::Route;
use crate::proto::base::limits::Limit;

/// Size in bytes of the buffer for connections within this process.
const PIPE: usize = 64 << 10;

/// Length in bytes from which an answer is refused while the budget is exhausted.
const LONG_ANSWER: u64 = 16 << 10;

/// Marks a request that exceeds the limit on requests under way.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TooManyRequests;

/// The routes, and the checks that every request passes first. These are calls and not layers of
/// axum, because each layer copies all inner ones for each request.
pub(crate) struct CheckedRoutes {
    routes: TowerToHyperService<Router>,
    /// None for requests from this process.
    gate: Option<Gate>,
    pub over_limit: OverLimit,
}

impl CheckedRoutes {
    pub(crate) fn new(routes: Router, gate: Option<Gate>, over_limit: OverLimit) -> Arc<Self> {
        let routes = routes.fallback(no_such_path).method_not_allowed_fallback(wrong_method);
        Arc::new(Self { routes: TowerToHyperService::new(routes), gate, over_limit })
    }

    /// Answers a request, after the access checks if there is a gate.
    pub(crate) async fn answer(self: Arc<Self>, request: Request) -> Response {
        match &self.gate {
            Some(gate) => guarded(gate, request, |request| self.route(request)).await,
            None => self.route(request).await,
        }
    }

    /// Passes a request that has access to its handler, within the limits on requests, bodies and
    /// memory.
    async fn route(&self, request: Request) -> Response {
        if request.extensions().get::<TooManyRequests>().is_some() {
            // Many clients read the answer only after they have sent the whole body.
            discard(&mut request.into_body().into_data_stream()).await;
            return ApiError::overloaded(Overload::Requests, &too_many_requests()).into_response();
        }

        let uri = request.uri().clone();
        let only_reads = request.method().is_safe();
        let route = Route::of(request.method(), &uri);
        let mut response = match with_whole_body(&self.over_limit, request).await {
            Ok(ChargedRequest { request, charge: _charge }) => {
                let is_long = request.body().size_hint().exact() > Some(MAX_BODY as u64);
                let answer = self.routes.call(request).await.into_response();

                // A body may exceed `MAX_BODY` a little, for the fields around a value of the
                // greatest size. If the handler refuses such a body, the client gets the error of
                // that limit.
                if is_long && answer.status() == StatusCode::BAD_REQUEST && !route.streams_body {
                    (self.over_limit)(Limit::Body);
                    too_long().into_response()
                } else {
                    answer
                }
            }
            Err(failure) => failure.into_response(),
        };

        // The length of an answer is known only now. A long answer is replaced by a 503 if other
        // clients have exhausted the budget of memory. That invites a repetition, so it is done
        // only if the request has changed nothing. The budget already counts this answer.
        let length = response.body().size_hint().lower();
        let used_by_others = (BUDGET.used() as u64).saturating_sub(length);
        let lacks_memory = length >= LONG_ANSWER && used_by_others >= MAX_CLIENT_BYTES as u64;
        let is_repeatable = only_reads || response.status().is_client_error();
        if lacks_memory && is_repeatable && !route.ignores_budget {
            return out_of_memory().into_response();
        }

        // Paths such as `/kvs/import` share the route of keys, so the router cannot name the
        // methods that one of them allows. They are taken from the OpenAPI description.
        if response.status() == StatusCode::METHOD_NOT_ALLOWED
            && let Some(Ok(methods)) = openapi::allowed(uri.path()).map(HeaderValue::try_from)
        {
            response.headers_mut().insert(header::ALLOW, methods);
        }
        response
    }
}

/// Returns a function that opens a new in-memory HTTP connection to `routes` on each call. The
/// requests come from this process itself, so they skip the access checks of `Gate`.
pub fn within(
    routes: Router,
    over_limit: OverLimit,
) -> impl Fn() -> DuplexStream + Send + Sync + 'static {
    let api = CheckedRoutes::new(routes, None, over_limit);
    within_changing(move || Arc::clone(&api))
}

/// As [`within`], with the routes that `current` returns at each request.
pub(super) fn within_changing(
    current: impl Fn() -> Arc<CheckedRoutes> + Clone + Send + Sync + 'static,
) -> impl Fn() -> DuplexStream + Send + Sync + 'static {
    let runtime = Handle::current();
    move || {
        let (client, server) = tokio::io::duplex(PIPE);
        let current = current.clone();
        let routes = service_fn(move |request: Request<Incoming>| {
            let answer = current().answer(request.map(Body::new));
            async { Ok::<_, Infallible>(answer.await) }
        });

        let connection = http1::Builder::new().serve_connection(TokioIo::new(server), routes);
        // The task ends when the client drops its side.
        runtime.spawn(async { _ = connection.await });
        client
    }
}
