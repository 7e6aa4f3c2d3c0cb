//! Refuses requests that a browser sends for pages of other sites.
//!
//! Listening on loopback would not keep them out, because any open page can make the user's browser
//! send requests to localhost.

use std::net::IpAddr;

use axum::body::HttpBody;
use axum::extract::Request;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};

use super::cors::usual_port;
use crate::http::answer::{ApiError, LINES};
use crate::http::route::Route;

/// The headers in which a browser reports the origin and the purpose of a request.
const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
const FETCH_MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");
const FETCH_DEST: HeaderName = HeaderName::from_static("sec-fetch-dest");

fn forbidden(what: impl Into<String>) -> ApiError {
    ApiError::new(StatusCode::FORBIDDEN, what)
}

/// Guards against DNS rebinding: `Host` must be an IP address, `localhost` or one of `names`. A request without
/// `Host` does not come from a browser, so it is allowed.
pub fn check_name(headers: &HeaderMap, names: &[String]) -> Result<(), ApiError> {
    let is_local = |host: &HeaderValue| {
        let host = host.to_str().ok().and_then(|text| text.parse::<Authority>().ok());
        host.is_some_and(|host| {
            let name = host.host();
            let bare = name.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
            names
                .iter()
                .map(String::as_str)
                .chain(["localhost"])
                .any(|known| name.eq_ignore_ascii_case(known))
                || bare.unwrap_or(name).parse::<IpAddr>().is_ok()
        })
    };
    if headers.get_all(header::HOST).iter().all(is_local) {
        return Ok(());
    }
    Err(forbidden(
        "the header Host has to be an IP address or localhost, since this listens on a loopback \
         address and asks for no token, or has --http-allow-host; that option allows other names",
    ))
}

/// Refuses requests that a browser sends for pages of other sites. Following a link to the dashboard
/// is allowed. A link to anything else is not, because a GET can take over a query or hold a stream.
pub fn check_site(request: &Request) -> Result<(), ApiError> {
    let headers = request.headers();
    if let Some(origin) = headers.get(header::ORIGIN)
        && !is_own(origin, headers.get(header::HOST))
    {
        return Err(forbidden(
            "requests from pages of other sites are refused (Origin differs from Host); see --http-allow-origin",
        ));
    }
    let follows_a_link = *request.method() == Method::GET
        && request.uri().path() == "/"
        && says(headers, &FETCH_MODE, &["navigate"])
        // Refuse frames, to prevent clickjacking. Browsers send `Sec-Fetch-Dest: document` only for
        // top-level pages.
        && (!headers.contains_key(&FETCH_DEST) || says(headers, &FETCH_DEST, &["document"]));
    if says(headers, &FETCH_SITE, &["cross-site", "same-site"]) && !follows_a_link {
        return Err(forbidden(
            "requests from pages of other sites are refused (Sec-Fetch-Site); see --http-allow-origin",
        ));
    }
    Ok(())
}

/// Refuses a request that a browser may have sent without a script, as for a link or an image. The route of a program that answers
/// queries calls this.
pub fn refuse_navigation(headers: &HeaderMap) -> Result<(), ApiError> {
    // Over plain HTTP to another machine, a browser does not say for which site it asks.
    let is_unexplained = is_of_a_browser(headers)
        && [FETCH_SITE, header::ORIGIN].iter().all(|name| !headers.contains_key(name))
        && !headers
            .get(header::AUTHORIZATION)
            .is_some_and(|value| value.as_bytes().starts_with(b"Bearer"));
    if is_unexplained || says(headers, &FETCH_MODE, &["navigate"]) {
        return Err(forbidden(
            "this is no page: opening it would take the queries from their program",
        ));
    }
    Ok(())
}

fn says(headers: &HeaderMap, name: &HeaderName, words: &[&str]) -> bool {
    headers.get(name).is_some_and(|value| words.iter().any(|word| value == word))
}

/// Whether `Origin` has the same host and port as `Host`. Both `http` and `https` are accepted,
/// because a proxy may terminate TLS.
fn is_own(origin: &HeaderValue, host: Option<&HeaderValue>) -> bool {
    let text = |value: &HeaderValue| value.to_str().ok().map(str::to_ascii_lowercase);
    let (Some(origin), Some(host)) = (text(origin), host.and_then(text)) else { return false };
    let Some((scheme, origin)) = origin.split_once("://") else { return false };
    let Some(usual) = usual_port(scheme) else { return false };
    let short = |text: &str| text.strip_suffix(usual).unwrap_or(text).to_owned();
    short(origin) == short(&host)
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
/// to other sites without a preflight, but not JSON or JSON lines. Other clients may declare any type: `curl -d`
/// and many libraries label JSON as form data by default.
pub fn check_kind(request: &Request) -> Result<(), ApiError> {
    let (headers, body) = (request.headers(), request.body());
    let lines: &[&str] = if Route::of(request.method(), request.uri()).streams_body {
        &[LINES, "application/jsonl"]
    } else {
        &[]
    };
    let is_json = |kind: &HeaderValue| {
        let kind = kind.to_str().unwrap_or_default();
        let kind = kind.split(';').next().unwrap_or_default();
        ["application/json", "application/merge-patch+json"]
            .iter()
            .chain(lines)
            .any(|json| kind.trim().eq_ignore_ascii_case(json))
    };
    if body.is_end_stream()
        || headers.get_all(header::CONTENT_TYPE).iter().all(is_json)
        || !may_be_of_a_page(headers)
    {
        return Ok(());
    }
    Err(ApiError::new(
        StatusCode::UNSUPPORTED_MEDIA_TYPE,
        "a body has to be JSON: send it with Content-Type: application/json",
    ))
}
