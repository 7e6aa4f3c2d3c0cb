//! The routes of a process before its node runs and while it stops, and the change to those of the
//! node.

// Only the programs have stages.
#![cfg_attr(not(feature = "programs"), allow(dead_code))]

use std::sync::Arc;

use axum::Router;
use axum::http::header;
use axum::routing::{any, get};
use tokio::io::DuplexStream;
use tokio::sync::watch;
use tokio::time::timeout;

use super::checked_routes::{CheckedRoutes, within_changing};
use crate::http::answer::{ApiError, OverLimit, health, readiness};
use crate::http::code::Code;
use crate::http::guards::auth::Gate;
use crate::http::route::Route;
use crate::proto::peer::Readiness;

/// The routes for one part of a process's life: while it waits, loads its data, runs or stops.
#[derive(Clone)]
struct Stage {
    routes: Arc<CheckedRoutes>,
    /// Whether the next stage comes by itself, so that requests wait for it.
    holds: bool,
}

/// The routes that a server uses at present.
#[derive(Clone)]
pub(crate) struct CurrentRoutes(watch::Receiver<Stage>);

impl CurrentRoutes {
    pub(super) fn fixed(routes: Arc<CheckedRoutes>) -> Self {
        let (_, stage) = watch::channel(Stage { routes, holds: false });
        Self(stage)
    }

    pub(in crate::http) fn now(&self) -> Arc<CheckedRoutes> {
        Arc::clone(&self.0.borrow().routes)
    }

    /// The routes for a request of this kind. While the process loads its data, this first waits
    /// for the next stage, for at most the time that the route allows.
    pub(super) async fn for_route(mut self, route: Route) -> Arc<CheckedRoutes> {
        if self.0.borrow().holds && !route.hold.is_zero() {
            let _ = timeout(route.hold, self.0.wait_for(|stage| !stage.holds)).await;
        }
        self.now()
    }
}

/// The reason why a process that does not wait is not ready yet.
pub(crate) const LOADING: &str = "loading its data";

/// Changes the routes of a server. It begins with those of [`Stages::hold_requests`].
pub(crate) struct Stages {
    stage: watch::Sender<Stage>,
    /// The routes of the last node, without the gate.
    own: watch::Sender<Arc<CheckedRoutes>>,
    gate: Gate,
    /// The number of seeds, for `/ready`.
    seeds: usize,
}

impl Stages {
    pub(crate) fn new(gate: Gate, seeds: usize) -> Self {
        let routes = starting(&gate, seeds, LOADING);
        let own = watch::Sender::new(Arc::clone(&routes));
        Self { stage: watch::Sender::new(Stage { routes, holds: true }), own, gate, seeds }
    }

    pub(crate) fn current(&self) -> CurrentRoutes {
        CurrentRoutes(self.stage.subscribe())
    }

    /// Refuses requests at once, with this reason.
    pub(crate) fn refuse_requests(&self, why: &str) {
        let routes = starting(&self.gate, self.seeds, why);
        self.stage.send_replace(Stage { routes, holds: false });
    }

    /// Holds requests until the node runs.
    pub(crate) fn hold_requests(&self) {
        let routes = starting(&self.gate, self.seeds, LOADING);
        self.stage.send_replace(Stage { routes, holds: true });
    }

    /// Serves the routes of a node that has started.
    pub(crate) fn serve_node(&self, routes: Router, over_limit: OverLimit) {
        self.own.send_replace(CheckedRoutes::new(routes.clone(), None, Arc::clone(&over_limit)));
        let routes = CheckedRoutes::new(routes, Some(self.gate.clone()), over_limit);
        self.stage.send_replace(Stage { routes, holds: false });
    }

    /// The routes of a shared port while its node stops. They refuse all requests, also those for
    /// `/health`.
    pub(crate) fn stopping(&self) -> CurrentRoutes {
        let routes = refusing(self.seeds, Code::Stopping, "it was asked to stop");
        CurrentRoutes::fixed(CheckedRoutes::new(routes, Some(self.gate.clone()), Arc::new(|_| {})))
    }

    /// Opens connections from this process to the node that runs.
    pub(crate) fn within(&self) -> impl Fn() -> DuplexStream + Send + Sync + use<> {
        let own = self.own.subscribe();
        within_changing(move || Arc::clone(&own.borrow()))
    }
}

/// Answers `/health`, and all other requests with 503.
fn starting(gate: &Gate, seeds: usize, why: &str) -> Arc<CheckedRoutes> {
    let routes = refusing(seeds, Code::Starting, why).route("/health", get(health));
    // There is no node yet that could count what a limit keeps out.
    CheckedRoutes::new(routes, Some(gate.clone()), Arc::new(|_| {}))
}

/// Answers each request with 503, because the process is in this `state`.
fn refusing(seeds: usize, state: Code, why: &str) -> Router {
    let what = format!("this process is {}: {why}", state.name());
    let error = ApiError::new(state, what);
    let refuse = any(move || async move { ([(header::RETRY_AFTER, "1")], error) });

    let reason = why.to_owned();
    let not_ready = move || async move {
        readiness(
            &Readiness { ready: false, reason, seeds_reachable: 0, of: seeds },
            Code::NotReady,
            false,
        )
    };

    Router::new()
        .route("/ready", get(not_ready))
        .route("/", refuse.clone())
        .route("/{*path}", refuse)
}
