//! The dashboard at `/`. It is plain HTML, CSS and JavaScript modules in `dashboard/`, compiled
//! into the program, and uses the API of its own node. `dashboard/state.js` explains how its views
//! are drawn.
//!
//! The page loads nothing from other hosts, runs no other scripts, and cannot be embedded in
//! another page.

use axum::Router;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, Request};
use axum::http::{HeaderName, header};
use axum::middleware::from_fn;
use axum::response::{IntoResponse, Response};
use axum::routing::get;

use super::answer::{ApiError, Served, path_of, prefix_of};
use super::guards::request_body::as_documented;
use crate::http::code::Code;
use crate::proto::base::address::Addr;
use crate::proto::message::Role;

const PAGE: &str = include_str!("dashboard/index.html");

/// A file that the page loads.
struct File {
    name: &'static str,
    media_type: &'static str,
    text: &'static str,
}

/// Compiles a file of `dashboard/` into the program.
macro_rules! embed {
    ($name:literal, $media_type:expr) => {
        File {
            name: $name,
            media_type: $media_type,
            text: include_str!(concat!("dashboard/", $name)),
        }
    };
}

const FILES: &[File] = &[
    embed!("icon.svg", SVG),
    embed!("style.css", CSS),
    embed!("action.js", JS),
    embed!("api.js", JS),
    embed!("camera.js", JS),
    embed!("card.js", JS),
    embed!("charts.js", JS),
    embed!("choice.js", JS),
    embed!("decisions.js", JS),
    embed!("dom.js", JS),
    embed!("events.js", JS),
    embed!("graph.js", JS),
    embed!("header.js", JS),
    embed!("keeping.js", JS),
    embed!("layout.js", JS),
    embed!("links.js", JS),
    embed!("locks.js", JS),
    embed!("log.js", JS),
    embed!("main.js", JS),
    embed!("messages.js", JS),
    embed!("network.js", JS),
    embed!("overlay.js", JS),
    embed!("painter.js", JS),
    embed!("picture.js", JS),
    embed!("power_law.js", JS),
    embed!("replicas.js", JS),
    embed!("siblings.js", JS),
    embed!("spread.js", JS),
    embed!("state.js", JS),
    embed!("store.js", JS),
    embed!("stored.js", JS),
    embed!("text.js", JS),
    embed!("versions.js", JS),
    embed!("votes.js", JS),
    embed!("widgets.js", JS),
];
const SVG: &str = "image/svg+xml";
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

fn answer(media_type: &'static str, text: impl Into<String>) -> Response {
    (HEADERS, [(header::CONTENT_TYPE, media_type)], text.into()).into_response()
}

/// Returns the routes of the page.
pub(crate) fn routes(role: Role, me: &Addr) -> Router {
    let role = if role == Role::Seed { "seed" } else { "peer" };
    let page = PAGE
        .replace("{role}", role)
        .replace("{address}", &me.to_string())
        .replace("{version}", env!("CARGO_PKG_VERSION"));

    // A program may nest the routes. At `/cluster`, a browser resolves relative links against `/`,
    // so they have to begin with `./cluster/`.
    let page = async move |request: Request| {
        let base = prefix_of(&request).rsplit_once('/').map(|(_, last)| format!("./{last}/"));
        answer(HTML, page.replace("{base}", &base.unwrap_or_default()))
    };

    Router::new()
        .route("/", get(page))
        .route("/dashboard/{file}", get(file))
        .route_layer(from_fn(as_documented))
}

async fn file(name: Result<Path<String>, PathRejection>) -> Served {
    let name = path_of(name)?;
    match FILES.iter().find(|file| file.name == name) {
        Some(file) => Ok(answer(file.media_type, file.text)),
        None => Err(ApiError::new(Code::UnknownPath, "the page has no such file")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_dashboard_loads_nothing_external_and_parses_no_html() {
        for text in FILES.iter().map(|file| file.text).chain([PAGE]) {
            let elsewhere = text.replace("http://www.w3.org/2000/svg", "");
            assert!(!elsewhere.contains("://"), "an address of another site");
            for way in ["innerHTML", "outerHTML", "insertAdjacentHTML", "document.write", "eval("] {
                assert!(!text.contains(way), "what others wrote could run as code through {way}");
            }
        }
    }

    #[test]
    fn each_referenced_dashboard_file_exists() {
        for text in FILES.iter().map(|file| file.text).chain([PAGE]) {
            let quoted = text.split(['"', '\'']).filter(|part| part.len() < 40);
            for named in quoted.filter(|part| part.ends_with(".js") || part.ends_with(".css")) {
                let name = named.rsplit('/').next().unwrap_or_default();
                assert!(FILES.iter().any(|file| file.name == name), "{named}");
            }
        }
    }
}
