//! Refuses requests that a browser sends for pages of other sites.
//!
//! Listening on loopback would not keep them out, because any open page can make the user's browser
//! send requests to localhost.

use std::net::IpAddr;

use axum::body::HttpBody;
use axum::extract::Request;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, header};

use super::cors::usual_port;
use crate::http::answer::{ApiError, LINES};
use crate::http::code::Code;
use crate::http::route::Route;

/// The headers in which a browser reports the origin and the purpose of a request.
const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
const FETCH_MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");
const FETCH_DEST: HeaderName = HeaderName::from_static("sec-fetch-dest");

fn forbidden(what: impl Into<String>) -> ApiError {
    ApiError::new(Code::Forbidden, what)
}

/// Guards against DNS rebinding: `Host` must be an IP address, `localhost` or one of `names`. A
/// request without `Host` does not come from a browser, so it is allowed.
pub(crate) fn check_name(headers: &HeaderMap, names: &[String]) -> Result<(), ApiError> {
    if headers.get_all(header::HOST).iter().all(|host| is_allowed_host(host, names)) {
        return Ok(());
    }
    Err(forbidden(
        "the header Host has to be an IP address or localhost, since this listens on a loopback \
         address and asks for no token, or has --http-allow-host; that option allows other names",
    ))
}

/// Whether the value of a `Host` header is an IP address, `localhost` or one of `names`, with any
/// port.
fn is_allowed_host(host: &HeaderValue, names: &[String]) -> bool {
    let Some(host) = host.to_str().ok().and_then(|text| text.parse::<Authority>().ok()) else {
        return false;
    };
    let name = host.host();

    let mut known_names = names.iter().map(String::as_str).chain(["localhost"]);
    if known_names.any(|known| name.eq_ignore_ascii_case(known)) {
        return true;
    }

    // An IPv6 address stands in brackets.
    let bare = name.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    bare.unwrap_or(name).parse::<IpAddr>().is_ok()
}

/// Refuses requests that a browser sends for pages of other sites. Following a link to the
/// dashboard is allowed. A link to anything else is not, because a GET can take over a query or
/// hold a stream.
pub(crate) fn check_site(request: &Request) -> Result<(), ApiError> {
    let headers = request.headers();
    if let Some(origin) = headers.get(header::ORIGIN)
        && !is_own(origin, headers.get(header::HOST))
    {
        return Err(forbidden(
            "requests from pages of other sites are refused (Origin differs from Host); see --http-allow-origin",
        ));
    }

    let is_of_other_site = is_one_of(headers, &FETCH_SITE, &["cross-site", "same-site"]);
    if is_of_other_site && !follows_link_to_dashboard(request) {
        return Err(forbidden(
            "requests from pages of other sites are refused (Sec-Fetch-Site); see --http-allow-origin",
        ));
    }
    Ok(())
}

/// Whether a browser opens the dashboard as a page of its own.
fn follows_link_to_dashboard(request: &Request) -> bool {
    let headers = request.headers();
    let is_dashboard = *request.method() == Method::GET && request.uri().path() == "/";
    let is_navigation = is_one_of(headers, &FETCH_MODE, &["navigate"]);
    // Frames are refused, to prevent clickjacking. Browsers send `Sec-Fetch-Dest: document` only
    // for top-level pages.
    let is_top_level =
        !headers.contains_key(&FETCH_DEST) || is_one_of(headers, &FETCH_DEST, &["document"]);
    is_dashboard && is_navigation && is_top_level
}

/// Refuses a request that a browser may have sent without a script, as for a link or an image. The
/// route of a program that answers queries calls this, because opening that route takes the queries
/// from the present program.
pub(crate) fn refuse_navigation(headers: &HeaderMap) -> Result<(), ApiError> {
    // Over plain HTTP to another machine, a browser does not report for which site it sends a
    // request. Only a Bearer token then shows that a script has sent it.
    let names_site = headers.contains_key(FETCH_SITE) || headers.contains_key(header::ORIGIN);
    let has_bearer_token = headers
        .get(header::AUTHORIZATION)
        .is_some_and(|value| value.as_bytes().starts_with(b"Bearer"));
    let is_unexplained = is_of_a_browser(headers) && !names_site && !has_bearer_token;

    if is_unexplained || is_one_of(headers, &FETCH_MODE, &["navigate"]) {
        return Err(forbidden(
            "this is no page: opening it would take the queries from their program",
        ));
    }
    Ok(())
}

/// Whether the header `name` is present, and has one of these values.
fn is_one_of(headers: &HeaderMap, name: &HeaderName, words: &[&str]) -> bool {
    headers.get(name).is_some_and(|value| words.iter().any(|word| value == word))
}

/// Whether `Origin` has the same host and port as `Host`. Both `http` and `https` are accepted,
/// because a proxy may terminate TLS.
fn is_own(origin: &HeaderValue, host: Option<&HeaderValue>) -> bool {
    let lowercase = |value: &HeaderValue| value.to_str().ok().map(str::to_ascii_lowercase);
    let Some(origin) = lowercase(origin) else { return false };
    let Some(host) = host.and_then(lowercase) else { return false };
    let Some((scheme, origin)) = origin.split_once("://") else { return false };

    // Each header may omit the usual port of the scheme.
    let Some(port) = usual_port(scheme) else { return false };
    origin.strip_suffix(port).unwrap_or(origin) == host.strip_suffix(port).unwrap_or(&host)
}

/// Whether a page in a browser may have sent the request. Browsers that run scripts set
/// `User-Agent`, and newer ones name the origin of the page. Pages can remove neither.
fn may_be_of_a_page(headers: &HeaderMap) -> bool {
    let names = [header::ORIGIN, header::REFERER, FETCH_SITE, FETCH_MODE, FETCH_DEST];
    is_of_a_browser(headers) || names.iter().any(|name| headers.contains_key(name))
}

fn is_of_a_browser(headers: &HeaderMap) -> bool {
    headers.get(header::USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"Mozilla/"))
}

/// Refuses a body from a browser that is not declared as JSON. Browsers send forms and plain text
/// to other sites without a preflight, but not JSON or JSON lines. Other clients may declare any
/// type: `curl -d` and many libraries label JSON as form data by default.
pub(crate) fn check_content_type(request: &Request) -> Result<(), ApiError> {
    let headers = request.headers();
    let takes_lines = Route::of(request.method(), request.uri()).streams_body;
    let has_body = !request.body().is_end_stream();
    let is_json =
        headers.get_all(header::CONTENT_TYPE).iter().all(|kind| is_json_type(kind, takes_lines));

    if has_body && !is_json && may_be_of_a_page(headers) {
        return Err(ApiError::new(
            Code::UnsupportedMediaType,
            "a body has to be JSON: send it with Content-Type: application/json",
        ));
    }
    Ok(())
}

/// Whether a `Content-Type` is JSON or, if the route `takes_lines`, JSON lines. Parameters such as
/// the charset are ignored.
fn is_json_type(content_type: &HeaderValue, takes_lines: bool) -> bool {
    let text = content_type.to_str().unwrap_or_default();
    let kind = text.split(';').next().unwrap_or_default().trim();

    let lines: &[&str] = if takes_lines { &[LINES, "application/jsonl"] } else { &[] };
    let mut known = ["application/json", "application/merge-patch+json"].iter().chain(lines);
    known.any(|json| kind.eq_ignore_ascii_case(json))
}
