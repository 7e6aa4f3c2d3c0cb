//! Admits or refuses each request before its body is read.
//!
//! If a token is configured, everything but `GET /health` requires it. `cross_site` has the checks
//! for web pages, and `cors` the exceptions to them.

use std::convert::Infallible;
use std::net::IpAddr;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Version, header};
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use sha2::{Digest, Sha256};
use tokio::time::timeout;
use tokio_stream::StreamExt;
use tower::{Layer, ServiceExt, service_fn};
use tower_http::cors::CorsLayer;

use super::cors::{Origins, is_preflight};
use super::cross_site::{check_content_type, check_name, check_site};
use super::request_body::MAX_BODY;
use crate::http::answer::ApiError;
use crate::http::answer::accept;
use crate::http::code::Code;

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
    checks_host_name: bool,
    /// The other names that it may be then.
    names: Vec<String>,
    origins: Origins,
    cors: Option<CorsLayer>,
}

impl Gate {
    /// Creates the access rules. Without a token, all requests that reach `listen` are allowed,
    /// except that on a loopback address `Host` must be an IP address or `localhost`. Otherwise a
    /// web page could point its own name at 127.0.0.1 (DNS rebinding) and count as the same site.
    pub fn new(token: Option<&str>, listen: IpAddr) -> Self {
        let token = token.map(|token| Sha256::digest(token).into());
        let checks_host_name = token.is_none() && listen.to_canonical().is_loopback();
        Self { checks_host_name, names: Vec::new(), token, origins: Origins::default(), cors: None }
    }

    /// Allows cross-origin requests from these origins.
    #[must_use]
    pub fn open_to(mut self, origins: Origins) -> Self {
        self.cors = origins.layer();
        self.origins = origins;
        self
    }

    /// Checks `Host` at any address, and allows these names too. Without names nothing changes.
    #[cfg(feature = "programs")]
    pub(crate) fn named(self, names: &[String]) -> Self {
        let checks_host_name = self.checks_host_name || !names.is_empty();
        Self { checks_host_name, names: names.to_vec(), ..self }
    }

    /// Applies all access rules to a request. The error is that of the first rule that it breaks.
    fn check(&self, request: &Request) -> Result<(), ApiError> {
        // This keeps out a page that has pointed its own name at this server (DNS rebinding).
        if self.checks_host_name {
            check_name(request.headers(), &self.names)?;
        }

        // A browser's request for a page of another site is refused, unless CORS allows that
        // origin.
        let same_site = check_site(request);
        let is_allowed = self.origins.allow(request.headers()).is_some();
        if !is_allowed {
            same_site.clone()?;
        }

        // This checks only the number of `Host` headers. With several, a reverse proxy and this
        // server might each use a different one.
        check_host(request)?;

        if is_allowed && is_preflight(request) {
            // The browser sends a preflight by itself, without the token.
            return Ok(());
        }
        // Browsers attach Basic credentials for any page, so those count only from the same site.
        self.check_token(request, same_site.is_ok())?;
        check_content_type(request)
    }

    /// Checks the token. `/health` is exempt, because load balancers have no token. Basic
    /// credentials count only for same-origin requests (`is_own`), because browsers attach them
    /// automatically for any page.
    fn check_token(&self, request: &Request, is_own: bool) -> Result<(), ApiError> {
        let Some(expected) = &self.token else { return Ok(()) };
        let only_reads = matches!(*request.method(), Method::GET | Method::HEAD);
        if only_reads && request.uri().path() == "/health" {
            return Ok(());
        }

        match token_of(request.headers(), is_own) {
            None => Err(unauthorized("this needs the header Authorization: Bearer TOKEN")),
            Some(token) if is_same(&Sha256::digest(&token).into(), expected) => Ok(()),
            Some(_) => Err(unauthorized("that is not the token of this process")),
        }
    }
}

fn unauthorized(what: &str) -> ApiError {
    ApiError::new(Code::Unauthorized, what)
}

/// Extracts the token from the `Authorization` header: a Bearer token or, if `takes_basic`, the
/// Basic password. None unless the request has that header exactly once.
fn token_of(headers: &HeaderMap, takes_basic: bool) -> Option<Vec<u8>> {
    let mut fields = headers.get_all(header::AUTHORIZATION).iter();
    let field = fields.next()?.as_bytes();
    if fields.next().is_some() {
        return None;
    }

    let space = field.iter().position(|byte| *byte == b' ')?;
    let (scheme, credentials) = field.split_at_checked(space)?;
    let credentials = credentials.trim_ascii();
    if scheme.eq_ignore_ascii_case(b"bearer") {
        return Some(credentials.to_vec());
    }
    if !takes_basic || !scheme.eq_ignore_ascii_case(b"basic") {
        return None;
    }

    // Basic credentials are `NAME:PASSWORD` in Base64. The name is ignored.
    let pair = BASE64_STANDARD.decode(credentials).ok()?;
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
    Err(ApiError::new(Code::InvalidRequest, what))
}

/// Passes a request on to `next`, or refuses it. A preflight of an allowed origin is answered here.
/// Each answer gets the CORS headers.
pub(crate) async fn guarded<F: Future<Output = Response>>(
    gate: &Gate,
    request: Request,
    next: impl Fn(Request) -> F,
) -> Response {
    let checked = gate.check(&request);
    let answer = |request| async {
        Ok::<_, Infallible>(match checked.clone() {
            Ok(()) => next(request).await,
            Err(failure) => refuse(request, failure).await,
        })
    };

    // tower-http answers each OPTIONS with 200, so it gets only the preflights that have access.
    let is_allowed_preflight = is_preflight(&request) && checked.is_ok();
    let needs_cors = request.method() != Method::OPTIONS || is_allowed_preflight;
    let Ok(response) = match &gate.cors {
        // The box keeps this large future out of each request without CORS.
        Some(cors) if needs_cors => Box::pin(cors.layer(service_fn(answer)).oneshot(request)).await,
        _ => answer(request).await,
    };
    response
}

/// Answers a request that has no access with its `failure`. A 401 names the ways in which the
/// client can send the token.
async fn refuse(request: Request, failure: ApiError) -> Response {
    let opens_a_page = opens_a_page(request.headers());

    // Closing with an unread body would reset the connection, and the client might never see the
    // answer. A client that waits for `100 Continue` has not sent its body, so there is nothing to
    // discard.
    if !request.headers().contains_key(header::EXPECT) {
        let _ = timeout(DISCARDING, discard(request.into_body())).await;
    }

    let mut response = failure.into_response();
    if response.status() == StatusCode::UNAUTHORIZED {
        let bearer = HeaderValue::from_static("Bearer realm=\"rumormill\"");
        response.headers_mut().insert(header::WWW_AUTHENTICATE, bearer);
        if opens_a_page {
            // This answer makes the browser show a login dialog. After that it sends the token with
            // each request of the page.
            let basic =
                HeaderValue::from_static("Basic realm=\"rumormill: the token is the password\"");
            response.headers_mut().append(header::WWW_AUTHENTICATE, basic);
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
