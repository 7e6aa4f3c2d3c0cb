//! How the server treats each route before a request reaches its handler: the lane, the waits and
//! the streaming.
//!
//! The server needs this before axum has matched the request, so it cannot be a part of the router.
//! A program may nest the routes below a path of its own, which the server does not know. So a
//! route is recognised by the rest of its path. That decides only costs and limits. A rule of
//! access is checked by its own handler, or needs the exact path.

use std::sync::LazyLock;
use std::time::Duration;

use axum::http::{Method, Uri};

use super::answer::IMPORT;
use crate::node::timings::Timings;

/// The first segments of the routes whose further segments are chosen by clients, such as `kvs` in
/// `/kvs/health`.
const ROOTS: [&str; 7] = ["kvs", "claims", "queries", "answers", "view", "gossip", "replica"];

/// The times that this process has taken for the requests that [are timed](Route::is_timed).
pub(crate) static REQUEST_TIMES: LazyLock<Timings> = LazyLock::new(Timings::default);

/// A *lane*: the threads that serve one kind of request, so that it does not wait for the others
/// (`lanes`). The limits on requests apply only to the bulk lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    /// New connections until their first request is known, and probes of health.
    Front,
    /// The requests that take, hold or release a lock.
    Claims,
    /// All others.
    Bulk,
}

/// The treatment of the requests of one route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Route {
    pub lane: Lane,
    /// Whether only a few requests get that lane at a time. Further ones are bulk work.
    pub is_lookup: bool,
    /// Longest time for which a request is held while the process loads its data.
    pub hold: Duration,
    /// Whether the body of the request is streamed, and has no limit.
    pub streams_body: bool,
    /// Whether a stream of events is opened at once, and waits until the node serves it.
    pub waits_for_node: bool,
    /// Whether the handler notices the end of its client by itself. Only one task can do that.
    pub watches_client: bool,
    /// Whether a long answer is sent even while the budget of memory is exhausted.
    pub ignores_budget: bool,
    /// Whether the time until the answer goes into the metrics, where a late answer is a sign of
    /// trouble. A request that waits on purpose is left out.
    pub is_timed: bool,
}

impl Route {
    const OTHER: Self = Self {
        lane: Lane::Bulk,
        is_lookup: false,
        // Most starts are shorter, and their clients then see no error.
        hold: Duration::from_secs(10),
        streams_body: false,
        waits_for_node: false,
        watches_client: false,
        ignores_budget: false,
        is_timed: true,
    };
    /// Waits on purpose, for as long as its client chooses.
    const WAITING: Self = Self { is_timed: false, ..Self::OTHER };
    const HEALTH: Self = Self { lane: Lane::Front, hold: Duration::ZERO, ..Self::OTHER };
    /// Its callers have short timeouts.
    const READY: Self = Self { lane: Lane::Front, hold: Duration::from_millis(750), ..Self::OTHER };
    const HOLDER: Self = Self { lane: Lane::Front, is_lookup: true, ..Self::OTHER };
    const METRICS: Self = Self { ignores_budget: true, ..Self::HOLDER };
    /// Takes, renews or releases a lock.
    const CLAIM: Self = Self { lane: Lane::Claims, watches_client: true, ..Self::WAITING };
    const RENEWALS: Self = Self { lane: Lane::Claims, ..Self::WAITING };
    const WATCH: Self = Self { waits_for_node: true, ..Self::WAITING };
    /// The stream of a program that answers queries.
    const ANSWERER: Self = Self { watches_client: true, ..Self::WATCH };
    const IMPORT: Self = Self { streams_body: true, ..Self::WAITING };

    /// Finds out how the server has to treat a request before the router has matched it: on which
    /// threads, and with which limits. The routes may be nested below any path of a program.
    pub(crate) fn of(method: &Method, uri: &Uri) -> Self {
        // After one of the `ROOTS` the client chooses the rest of the path. So `/kvs/health` is a
        // key, and no health check.
        let mut segments = uri.path().split('/');
        let root = segments.find(|segment| ROOTS.contains(segment));
        let below_root = if segments.next().is_some() { root } else { None };

        let last = uri.path().rsplit('/').next().unwrap_or_default();
        let pairs = || uri.query().unwrap_or_default().split('&');
        let is_watch = pairs().any(|pair| pair == "watch=true");
        let awaits_copies = pairs().any(|pair| pair.starts_with("copies=") && pair != "copies=1");

        match (method, below_root, last) {
            // An import has no limit on its body. A key such as `a/kvs/import` matches here too,
            // but the route of keys then applies that limit itself.
            (&Method::POST, ..) if uri.path().ends_with(IMPORT) => Self::IMPORT,
            (_, None, "health") => Self::HEALTH,
            (_, None, "ready") => Self::READY,
            (_, None, "metrics") => Self::METRICS,
            (&Method::PUT | &Method::DELETE, Some("claims"), _) => Self::CLAIM,
            (&Method::POST, None, "claims") => Self::RENEWALS,
            (&Method::GET, Some("claims"), _) if uri.query().is_none() => Self::HOLDER,
            (&Method::GET, Some("queries"), _) => Self::ANSWERER,
            (&Method::GET, None, "events") => Self::WATCH,
            (&Method::GET, ..) if is_watch => Self::WATCH,
            (&Method::POST, Some("queries"), _) => Self::WAITING,
            // A delete by prefix takes as long as its keys need.
            (&Method::DELETE, None, "kvs") => Self::WAITING,
            _ if awaits_copies => Self::WAITING,
            _ => Self::OTHER,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_route_is_the_same_below_any_path_and_no_key_is_taken_for_another_route() {
        for (request, route) in [
            ("GET /health", Route::HEALTH),
            ("GET /metrics", Route::METRICS),
            ("PUT /claims/kvs/health?ttl=1s", Route::CLAIM),
            ("GET /claims/health", Route::HOLDER),
            ("GET /claims/job?watch=true", Route::WATCH),
            ("GET /claims", Route::OTHER),
            ("POST /claims", Route::RENEWALS),
            ("POST /queries/claims", Route::WAITING),
            ("GET /queries/ready", Route::ANSWERER),
            ("POST /kvs/import", Route::IMPORT),
            ("POST /kvs?copies=2", Route::WAITING),
            ("DELETE /kvs?prefix=a", Route::WAITING),
            ("PUT /kvs/queries/load?copies=1", Route::OTHER),
            ("GET /kvs/health", Route::OTHER),
            ("PUT /kvs/claims/job", Route::OTHER),
        ] {
            let (method, path) = request.split_once(' ').unwrap();
            for prefix in ["", "/cluster", "/a/b"] {
                let uri = format!("{prefix}{path}").parse().unwrap();
                assert_eq!(Route::of(&method.parse().unwrap(), &uri), route, "{prefix} {request}");
            }
        }
    }
}
