//! The dashboard at `/`. It is plain HTML, CSS and JavaScript modules in `dashboard/`, compiled
//! into the program, and uses the API of its own node.
//!
//! The page loads nothing from other hosts, runs no other scripts, and cannot be embedded in
//! another page.

use axum::Router;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, Request};
use axum::http::{HeaderName, StatusCode, header};
use axum::middleware::from_fn;
use axum::response::{IntoResponse, Response};

use super::answer::{ApiError, Served, path_of, prefix_of};
use super::guards::request_body::as_documented;
use super::routes::routing::get;
use crate::proto::base::address::Addr;
use crate::proto::message::Role;

const PAGE: &str = include_str!("dashboard/index.html");

/// Name, media type and content of each file.
const FILES: [(&str, &str, &str); 12] = [
    ("icon.svg", "image/svg+xml", include_str!("dashboard/icon.svg")),
    ("style.css", CSS, include_str!("dashboard/style.css")),
    ("main.js", JS, include_str!("dashboard/main.js")),
    ("parts.js", JS, include_str!("dashboard/parts.js")),
    ("graph.js", JS, include_str!("dashboard/graph.js")),
    ("charts.js", JS, include_str!("dashboard/charts.js")),
    ("overlay.js", JS, include_str!("dashboard/overlay.js")),
    ("health.js", JS, include_str!("dashboard/health.js")),
    ("locks.js", JS, include_str!("dashboard/locks.js")),
    ("votes.js", JS, include_str!("dashboard/votes.js")),
    ("messages.js", JS, include_str!("dashboard/messages.js")),
    ("store.js", JS, include_str!("dashboard/store.js")),
];
const CSS: &str = "text/css; charset=utf-8";
const JS: &str = "text/javascript; charset=utf-8";
const HTML: &str = "text/html; charset=utf-8";

/// Security and caching headers sent with every dashboard file.
const HEADERS: [(HeaderName, &str); 4] = [
    (
        header::CONTENT_SECURITY_POLICY,
        "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    ),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::REFERRER_POLICY, "no-referrer"),
    // The browser has to check for new files each time, because the next version of the program
    // uses the same names.
    (header::CACHE_CONTROL, "no-cache"),
];

fn shown(kind: &'static str, text: impl Into<String>) -> Response {
    (HEADERS, [(header::CONTENT_TYPE, kind)], text.into()).into_response()
}

/// Returns the routes of the page.
pub fn routes(role: Role, me: &Addr) -> Router {
    let role = if role == Role::Seed { "seed" } else { "peer" };
    let page = PAGE
        .replace("{role}", role)
        .replace("{address}", &me.to_string())
        .replace("{version}", env!("CARGO_PKG_VERSION"));
    // At `/cluster`, a browser resolves relative links against `/`.
    let page = async move |request: Request| {
        let base = prefix_of(&request).rsplit_once('/').map(|(_, last)| format!("./{last}/"));
        shown(HTML, page.replace("{base}", &base.unwrap_or_default()))
    };
    Router::new()
        .route("/", get(page))
        .route("/dashboard/{file}", get(file))
        .route_layer(from_fn(as_documented))
}

async fn file(name: Result<Path<String>, PathRejection>) -> Served {
    let name = path_of(name)?;
    let found = FILES.iter().find(|(file, ..)| *file == name);
    let missing = || ApiError::new(StatusCode::NOT_FOUND, "the page has no such file");
    found.map(|(_, kind, text)| shown(kind, *text)).ok_or_else(missing)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Maximum size in bytes of the page with all its files, so that it loads fast over a slow
    /// connection.
    const MOST: usize = 72_000;

    #[test]
    fn the_dashboard_is_small_and_loads_nothing_external() {
        let all = || FILES.iter().map(|(.., text)| *text).chain([PAGE]);
        let bytes: usize = all().map(str::len).sum();
        assert!(bytes < MOST, "{bytes} bytes");
        for text in all() {
            let elsewhere = text.replace("http://www.w3.org/2000/svg", "");
            assert!(!elsewhere.contains("://"), "an address of another site");
            for way in ["innerHTML", "outerHTML", "insertAdjacentHTML", "document.write", "eval("] {
                assert!(!text.contains(way), "what others wrote could run as code through {way}");
            }
        }
    }

    #[test]
    fn each_referenced_dashboard_file_exists() {
        for text in FILES.iter().map(|(.., text)| *text).chain([PAGE]) {
            let quoted = text.split(['"', '\'']).filter(|part| part.len() < 40);
            for named in quoted.filter(|part| part.ends_with(".js") || part.ends_with(".css")) {
                let name = named.rsplit('/').next().unwrap_or_default();
                assert!(FILES.iter().any(|(file, ..)| *file == name), "{named}");
            }
        }
    }
}
