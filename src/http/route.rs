//! The kinds of routes that the server treats apart before a request reaches its handler.
//!
//! A program may nest the routes below a path of its own, which the server does not know. So a route is recognised by the rest of
//! its path. That decides only costs and limits. A rule of access is checked by its own handler, or needs the exact path.

use axum::http::{Method, Uri};

use super::answer::IMPORT;

/// The first segments of the routes whose further segments are chosen by clients.
const TREES: [&str; 7] = ["kvs", "claims", "queries", "answers", "view", "gossip", "replica"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// A probe of health or readiness. It is served in the front lane.
    Health,
    Ready,
    /// These two are served in the front lane, unless they are many.
    Metrics,
    Holder,
    /// Takes, renews or releases a name. It is served in the lane of claims.
    Claim,
    /// A stream that may wait for its node.
    Watch,
    /// The same for the stream of a program that answers queries, which notices the end of its client by itself.
    Answerer,
    /// Its body is streamed, and has no limit.
    Import,
    Other,
}

impl Route {
    pub fn of(method: &Method, uri: &Uri) -> Self {
        let mut segments = uri.path().split('/');
        let root = segments.find(|segment| TREES.contains(segment));
        let tree = if segments.next().is_some() { root } else { None };
        let last = uri.path().rsplit('/').next().unwrap_or_default();
        let is_watch =
            uri.query().is_some_and(|query| query.split('&').any(|pair| pair == "watch=true"));
        match (method, tree, last) {
            // If this is a key after all, its route applies the limits.
            (&Method::POST, ..) if uri.path().ends_with(IMPORT) => Self::Import,
            (_, None, "health") => Self::Health,
            (_, None, "ready") => Self::Ready,
            (_, None, "metrics") => Self::Metrics,
            (&Method::PUT | &Method::DELETE, Some("claims"), _) => Self::Claim,
            (&Method::GET, Some("claims"), _) if uri.query().is_none() => Self::Holder,
            (&Method::GET, Some("queries"), _) => Self::Answerer,
            (&Method::GET, None, "events") => Self::Watch,
            (&Method::GET, ..) if is_watch => Self::Watch,
            _ => Self::Other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_route_is_the_same_below_any_path_and_no_key_is_taken_for_another_route() {
        for (request, route) in [
            ("GET /health", Route::Health),
            ("GET /metrics", Route::Metrics),
            ("PUT /claims/kvs/health?ttl=1s", Route::Claim),
            ("GET /claims/health", Route::Holder),
            ("GET /claims/job?watch=true", Route::Watch),
            ("GET /claims", Route::Other),
            ("GET /queries/ready", Route::Answerer),
            ("POST /kvs/import", Route::Import),
            ("GET /kvs/health", Route::Other),
            ("PUT /kvs/claims/job", Route::Other),
        ] {
            let (method, path) = request.split_once(' ').unwrap();
            for prefix in ["", "/cluster", "/a/b"] {
                let uri = format!("{prefix}{path}").parse().unwrap();
                assert_eq!(Route::of(&method.parse().unwrap(), &uri), route, "{prefix} {request}");
            }
        }
    }
}
