//! Authentication, and protection against cross-site requests. Each request is checked here before
//! its body is read.
//!
//! If a token is configured, everything but `GET /health` requires it. By default, web pages from
//! other sites cannot read or write this node's data. Listening on loopback would not ensure that,
//! because any open page can make the user's browser send requests to localhost.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Version, header};
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use sha2::{Digest, Sha256};
use tokio::time::timeout;
use tokio_stream::StreamExt;

use super::accept;
use super::answer::{ApiError, LINES, MAX_BODY, is_import};

/// The headers in which a browser reports the origin and the purpose of a request.
const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
const FETCH_MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");
const FETCH_DEST: HeaderName = HeaderName::from_static("sec-fetch-dest");
/// Idle timeout while draining the body of a refused request. Draining also stops after
/// [`MAX_BODY`] bytes or [`DISCARDING`]. Closing with unread bytes would reset the connection, and
/// a client that is still sending would never see the response.
const DISCARD_PAUSE: Duration = Duration::from_millis(50);
const DISCARDING: Duration = Duration::from_secs(1);

/// Access rules for HTTP requests.
#[derive(Clone)]
pub struct Gate {
    /// SHA-256 of the token that requests need.
    token: Option<[u8; 32]>,
    /// Whether `Host` has to be an IP address or `localhost`.
    local_names: bool,
    origins: Origins,
}

impl Gate {
    /// Creates the access rules. Without a token all requests that reach `listen` are allowed. On a
    /// loopback address, though, `Host` has to be an IP address or `localhost`. Otherwise a page
    /// could point its own name to 127.0.0.1 (DNS rebinding) and count as the same site.
    pub fn new(token: Option<&str>, listen: IpAddr) -> Self {
        let token = token.map(|token| Sha256::digest(token).into());
        let local_names = token.is_none() && listen.to_canonical().is_loopback();
        Self { local_names, token, origins: Origins::default() }
    }

    /// Allows cross-origin requests from these origins.
    #[must_use]
    pub fn open_to(mut self, origins: Origins) -> Self {
        self.origins = origins;
        self
    }

    fn check(&self, request: &Request) -> Result<(), ApiError> {
        if self.local_names {
            check_name(request.headers())?;
        }
        let site = check_site(request);
        let is_allowed = self.origins.allow(request.headers()).is_some();
        if !is_allowed {
            site.clone()?;
        }
        check_host(request)?;
        if is_allowed && is_preflight(request) {
            // The browser sends a preflight by itself, without the token.
            return Ok(());
        }
        self.check_token(request, site.is_ok())?;
        check_kind(request)
    }

    /// Checks the token. `/health` is exempt, because load balancers have no token. Basic
    /// credentials count only for same-origin requests (`is_own`), because browsers attach them
    /// automatically for any page.
    fn check_token(&self, request: &Request, is_own: bool) -> Result<(), ApiError> {
        let Some(expected) = &self.token else { return Ok(()) };
        let (method, path) = (request.method(), request.uri().path());
        if matches!(*method, Method::GET | Method::HEAD) && path == "/health" {
            return Ok(());
        }
        match shown(request.headers(), is_own) {
            None => Err(unauthorized("this needs the header Authorization: Bearer TOKEN")),
            Some(token) if is_same(&Sha256::digest(&token).into(), expected) => Ok(()),
            Some(_) => Err(unauthorized("that is not the token of this process")),
        }
    }
}

fn unauthorized(what: &str) -> ApiError {
    ApiError::new(StatusCode::UNAUTHORIZED, what)
}

fn forbidden(what: impl Into<String>) -> ApiError {
    ApiError::new(StatusCode::FORBIDDEN, what)
}

/// Extracts the token from the `Authorization` header: a Bearer token or, if `takes_basic`, the
/// Basic password.
fn shown(headers: &HeaderMap, takes_basic: bool) -> Option<Vec<u8>> {
    let mut all = headers.get_all(header::AUTHORIZATION).iter();
    let (Some(only), None) = (all.next(), all.next()) else { return None };
    let space = only.as_bytes().iter().position(|byte| *byte == b' ')?;
    let (scheme, said) = only.as_bytes().split_at_checked(space)?;
    let said = said.trim_ascii();
    if scheme.eq_ignore_ascii_case(b"bearer") {
        return Some(said.to_vec());
    }
    let is_pair = takes_basic && scheme.eq_ignore_ascii_case(b"basic");
    let pair = is_pair.then(|| BASE64_STANDARD.decode(said).ok())??;
    let colon = pair.iter().position(|byte| *byte == b':')?;
    pair.get(colon + 1..).map(<[u8]>::to_vec)
}

/// Whether a browser requests a whole page, and not data for a script.
fn opens_a_page(headers: &HeaderMap) -> bool {
    accept::names(headers, "text/html")
}

/// Compares two digests in constant time, so that the time of an answer reveals nothing.
fn is_same(one: &[u8; 32], other: &[u8; 32]) -> bool {
    one.iter().zip(other).fold(0, |differs, (one, other)| differs | (one ^ other)) == 0
}

/// Refuses a request that does not have exactly one `Host` (RFC 9112, section 3.2). With several, a
/// reverse proxy and this server might each use a different one.
fn check_host(request: &Request) -> Result<(), ApiError> {
    let what = match request.headers().get_all(header::HOST).iter().count() {
        0 if request.version() < Version::HTTP_11 => return Ok(()),
        1 => return Ok(()),
        0 => "a request of HTTP/1.1 needs the header Host, such as Host: localhost",
        _ => "a request has the header Host just once",
    };
    Err(ApiError::new(StatusCode::BAD_REQUEST, what))
}

/// Guards against DNS rebinding: `Host` must be an IP address or `localhost`. A request without
/// `Host` does not come from a browser, so it is allowed.
fn check_name(headers: &HeaderMap) -> Result<(), ApiError> {
    let is_local = |host: &HeaderValue| {
        let host = host.to_str().ok().and_then(|text| text.parse::<Authority>().ok());
        host.is_some_and(|host| {
            let name = host.host();
            let bare = name.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
            name.eq_ignore_ascii_case("localhost") || bare.unwrap_or(name).parse::<IpAddr>().is_ok()
        })
    };
    if headers.get_all(header::HOST).iter().all(is_local) {
        return Ok(());
    }
    Err(forbidden(
        "the header Host has to be an IP address or localhost, since this listens on a loopback \
         address and asks for no token",
    ))
}

/// Refuses requests that a browser sends for pages of other sites. Following a link from elsewhere
/// is allowed, because the page with the link cannot read the answer.
fn check_site(request: &Request) -> Result<(), ApiError> {
    let headers = request.headers();
    if let Some(origin) = headers.get(header::ORIGIN)
        && !is_own(origin, headers.get(header::HOST))
    {
        return Err(forbidden(
            "requests from pages of other sites are refused (Origin differs from Host); see --http-allow-origin",
        ));
    }
    let says = |name: &HeaderName, words: &[&str]| {
        headers.get(name).is_some_and(|value| words.iter().any(|word| value == word))
    };
    let follows_a_link = *request.method() == Method::GET
        && says(&FETCH_MODE, &["navigate"])
        // Refuse frames, to prevent clickjacking. Browsers send `Sec-Fetch-Dest: document` only for
        // top-level pages.
        && (!headers.contains_key(&FETCH_DEST) || says(&FETCH_DEST, &["document"]));
    if says(&FETCH_SITE, &["cross-site", "same-site"]) && !follows_a_link {
        return Err(forbidden(
            "requests from pages of other sites are refused (Sec-Fetch-Site); see --http-allow-origin",
        ));
    }
    Ok(())
}

/// The port that browsers omit for this scheme.
fn usual_port(scheme: &str) -> Option<&'static str> {
    match scheme {
        "http" => Some(":80"),
        "https" => Some(":443"),
        _ => None,
    }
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
    let agent = headers.get(header::USER_AGENT).map(HeaderValue::as_bytes);
    agent.is_some_and(|agent| agent.starts_with(b"Mozilla/"))
        || names.iter().any(|name| headers.contains_key(name))
}

/// Refuses a body from a browser that is not declared as JSON. Browsers send forms and plain text
/// to other sites without a preflight, but not JSON or JSON lines. Other clients may declare any type: `curl -d`
/// and many libraries label JSON as form data by default.
fn check_kind(request: &Request) -> Result<(), ApiError> {
    let (headers, body) = (request.headers(), request.body());
    let lines: &[&str] = if is_import(request) { &[LINES, "application/jsonl"] } else { &[] };
    let is_json = |kind: &HeaderValue| {
        let kind = kind.to_str().unwrap_or_default();
        let kind = kind.split(';').next().unwrap_or_default();
        ["application/json"].iter().chain(lines).any(|json| kind.trim().eq_ignore_ascii_case(json))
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

/// Passes a request on, or refuses it.
pub async fn guarded<F: Future<Output = Response>>(
    gate: &Gate,
    request: Request,
    next: impl FnOnce(Request) -> F,
) -> Response {
    let allowed = gate.origins.allow(request.headers());
    let mut response = match gate.check(&request) {
        Ok(()) if allowed.is_some() && is_preflight(&request) => preflight(),
        Ok(()) => next(request).await,
        Err(failure) => refuse(request, failure).await,
    };
    gate.origins.mark(&mut response, allowed);
    response
}

async fn refuse(request: Request, failure: ApiError) -> Response {
    let opens_a_page = opens_a_page(request.headers());
    // A client that waits for `100 Continue` has not sent its body, so there is nothing to discard.
    if !request.headers().contains_key(header::EXPECT) {
        let _ = timeout(DISCARDING, discard(request.into_body())).await;
    }
    let mut response = failure.into_response();
    if response.status() == StatusCode::UNAUTHORIZED {
        let how = HeaderValue::from_static("Bearer realm=\"rumormill\"");
        response.headers_mut().insert(header::WWW_AUTHENTICATE, how);
        if opens_a_page {
            // This answer makes the browser show a login dialog. After that it sends the token with
            // each request of the page.
            let how =
                HeaderValue::from_static("Basic realm=\"rumormill: the token is the password\"");
            response.headers_mut().append(header::WWW_AUTHENTICATE, how);
        }
    }
    response
}

/// Drains a body until it ends, stalls for `DISCARD_PAUSE`, or exceeds `MAX_BODY`.
async fn discard(body: Body) {
    let mut body = body.into_data_stream();
    let mut left = MAX_BODY;
    while let Ok(Some(Ok(part))) = timeout(DISCARD_PAUSE, body.next()).await
        && let Some(less) = left.checked_sub(part.len())
    {
        left = less;
    }
}

/// Methods allowed in cross-origin requests.
const METHODS: HeaderValue = HeaderValue::from_static("GET, PUT, POST, DELETE");
const HEADERS: HeaderValue = HeaderValue::from_static(
    "authorization, causal-metadata, content-type, if-match, if-none-match, last-event-id",
);
/// Response headers exposed to cross-origin pages.
const SHOWN: HeaderValue = HeaderValue::from_static("causal-metadata, etag, retry-after");
/// Seconds for which a browser remembers a preflight.
const REMEMBERED: HeaderValue = HeaderValue::from_static("600");

/// A web origin: `https://name` or `http://name:port`. `*` stands for any site.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin(String);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "not an origin; write it as browsers do, such as https://example.com or http://localhost:3000, or * for any site"
)]
pub struct NoOrigin;

impl FromStr for Origin {
    type Err = NoOrigin;

    fn from_str(text: &str) -> Result<Self, NoOrigin> {
        let text = text.trim().trim_end_matches('/').to_ascii_lowercase();
        if text == "*" {
            return Ok(Self(text));
        }
        let (scheme, name) = text.split_once("://").ok_or(NoOrigin)?;
        let is_scheme = |c: char| c.is_ascii_alphanumeric() || "+-.".contains(c);
        let is_name = |c: char| c.is_ascii_graphic() && !"/?#@,*".contains(c);
        if scheme.is_empty()
            || name.is_empty()
            || !scheme.chars().all(is_scheme)
            || !name.chars().all(is_name)
        {
            return Err(NoOrigin);
        }
        // Browsers omit the default port.
        let name = name.strip_suffix(usual_port(scheme).unwrap_or_default()).unwrap_or(name);
        Ok(Self(format!("{scheme}://{name}")))
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The origins allowed by CORS (`--http-allow-origin`). The default is none.
///
/// The browser first checks a cross-origin request with a preflight. It then exposes the response
/// to the page only if the response allows that origin. For unlisted origins, both steps fail.
#[derive(Clone, Debug, Default)]
pub struct Origins(Vec<Origin>);

impl Origins {
    pub fn new(all: impl IntoIterator<Item = Origin>) -> Self {
        Self(all.into_iter().collect())
    }

    /// Returns the value for `Access-Control-Allow-Origin`. `None` if the request's `Origin` is
    /// missing or not allowed.
    pub fn allow(&self, headers: &HeaderMap) -> Option<HeaderValue> {
        let asking = headers.get(header::ORIGIN)?;
        if self.0.iter().any(|origin| origin.0 == "*") {
            return Some(HeaderValue::from_static("*"));
        }
        let is_asking =
            |origin: &Origin| asking.as_bytes().eq_ignore_ascii_case(origin.0.as_bytes());
        self.0.iter().any(is_asking).then(|| asking.clone())
    }

    /// Adds the CORS headers to a response.
    pub fn mark(&self, response: &mut Response, allowed: Option<HeaderValue>) {
        if self.0.is_empty() {
            return;
        }
        let headers = response.headers_mut();
        // A cache must not give the answer for one site to another.
        headers.append(header::VARY, HeaderValue::from_static("origin"));
        if let Some(allowed) = allowed {
            headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, allowed);
            headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, SHOWN);
        }
    }
}

/// Whether a request is a preflight.
pub fn is_preflight(request: &Request) -> bool {
    *request.method() == Method::OPTIONS
        && request.headers().contains_key(header::ACCESS_CONTROL_REQUEST_METHOD)
}

/// Answers a preflight.
pub fn preflight() -> Response {
    let headers = [
        (header::ACCESS_CONTROL_ALLOW_METHODS, METHODS),
        (header::ACCESS_CONTROL_ALLOW_HEADERS, HEADERS),
        (header::ACCESS_CONTROL_MAX_AGE, REMEMBERED),
    ];
    (StatusCode::NO_CONTENT, headers).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_site_is_named_as_browsers_do() {
        for (text, expected) in [
            ("https://Example.com/", "https://example.com"),
            ("http://localhost:3000", "http://localhost:3000"),
            ("http://a:80", "http://a"),
            ("https://a:80", "https://a:80"),
            ("http://[::1]:3000", "http://[::1]:3000"),
            (" * ", "*"),
        ] {
            assert_eq!(
                text.parse::<Origin>().map(|origin| origin.to_string()),
                Ok(expected.into())
            );
        }
        for wrong in
            ["", "null", "example.com", "https://", "https://a/b", "https://*.a", "https://a b"]
        {
            assert_eq!(wrong.parse::<Origin>(), Err(NoOrigin), "{wrong}");
        }
    }
}
