//! JSON responses, errors as `{"error": "..."}`, and the checks that run before each route handler.
//!
//! A request with an undocumented body, parameter or field gets an error and changes nothing
//! (docs/reference/http.md).

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, BodyDataStream, Bytes};
use axum::extract::rejection::PathRejection;
use axum::extract::{MatchedPath, NestedPath, Path, Query, Request, State};
use axum::http::{HeaderValue, Method, StatusCode, Uri, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use bytes::BytesMut;
use serde_json::{Map, Value};
use tokio::time::timeout;
use tokio_stream::StreamExt;

use super::openapi;
use crate::json;
use crate::node::{Handle, Hosted, Stopped};
use crate::proto::base::limits::Limit;
use crate::proto::base::sorted::SortedMap;
use crate::proto::kv::condition::ETag;
use crate::proto::message::Role;
use crate::proto::peer::Readiness;

/// Maximum size of a body in bytes. It is the maximum size of a value and of a message.
pub const MAX_BODY: usize = 1 << 20;
/// Byte and time limits for draining an oversized body before the error is sent.
const MAX_DRAINED: usize = 32 << 20;
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// Time that a client has to send the body of its request.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// Callback that counts a request or connection rejected because of a limit.
pub type OverLimit = Arc<dyn Fn(Limit) + Send + Sync>;

/// Returns an `OverLimit` callback that reports to this node's log and metrics.
pub fn over_limits_of<M: Hosted>(node: &Handle<M>) -> OverLimit {
    let log = node.log().clone();
    Arc::new(move |limit| log.over_limit(limit, None))
}

/// Builds a JSON response. A 503 gets `Retry-After: 1`, because the condition is temporary.
pub fn json_of(status: StatusCode, body: &Value) -> Response {
    // Writing a JSON value to memory cannot fail.
    let mut text = serde_json::to_vec(body).unwrap_or_default();
    // End with a newline, so that the shell prompt after `curl` starts on its own line.
    text.push(b'\n');
    let kind = [(header::CONTENT_TYPE, HeaderValue::from_static("application/json"))];
    let again = (status == StatusCode::SERVICE_UNAVAILABLE).then_some([(header::RETRY_AFTER, "1")]);
    (status, kind, again, Body::from(text)).into_response()
}

/// Returns a JSON answer with status 200.
pub fn ok(body: &Value) -> Response {
    json_of(StatusCode::OK, body)
}

/// Formats the value of an `ETag` header.
pub fn etag(tag: ETag) -> HeaderValue {
    // Hexadecimal digits and quotes are valid in a header, so this cannot fail.
    HeaderValue::try_from(format!("\"{tag}\"")).unwrap_or(HeaderValue::from_static("\"\""))
}

/// The liveness check. It ignores parameters and body fields, which load balancers may add.
pub async fn health() -> &'static str {
    "OK"
}

/// Answers with the fingerprints of a node's network keys.
pub async fn fingerprints<M: Hosted>(State(node): State<Handle<M>>) -> Response {
    let key = |(index, text)| serde_json::json!({ "fingerprint": text, "outgoing": index == 0 });
    let keys: Value = node.key_fingerprints().into_iter().enumerate().map(key).collect();
    ok(&serde_json::json!({ "keys": keys }))
}

/// Answers whether a node is ready, and why.
pub fn readiness(Readiness { ready, reason, seeds_reachable, of }: &Readiness) -> Response {
    let body = serde_json::json!({
        "ready": ready,
        "reason": reason,
        "seeds_reachable": seeds_reachable,
        "of": of,
    });
    json_of(if *ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }, &body)
}

/// An error of the API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApiError {
    status: StatusCode,
    /// The field `error`, and any further ones.
    body: Map<String, Value>,
    /// The ETag of the versions in the body, if it shows any.
    tag: Option<ETag>,
}

impl ApiError {
    pub fn new(status: StatusCode, what: impl Into<String>) -> Self {
        let error = Value::String(what.into());
        Self { status, body: [("error".to_owned(), error)].into_iter().collect(), tag: None }
    }

    /// Adds a field, unless the body has one with this name.
    #[must_use]
    pub fn with(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.body.entry(name).or_insert(value.into());
        self
    }

    pub fn status(&self) -> StatusCode {
        self.status
    }

    pub fn field(&self, name: &str) -> Option<&Value> {
        self.body.get(name)
    }

    /// Adds the ETag of the versions in the body.
    #[must_use]
    pub fn tagged(mut self, tag: ETag) -> Self {
        self.tag = Some(tag);
        self
    }
}

impl From<Stopped> for ApiError {
    fn from(stopped: Stopped) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, stopped.to_string())
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let mut response = json_of(self.status, &Value::Object(self.body.clone()));
        if let Some(tag) = self.tag {
            response.headers_mut().insert(header::ETAG, etag(tag));
        }
        // The error is attached, so that an outer layer can add a field to it.
        response.extensions_mut().insert(self);
        response
    }
}

/// A 400 Bad Request error.
pub fn bad(what: impl Into<String>) -> ApiError {
    ApiError::new(StatusCode::BAD_REQUEST, what)
}

/// The result of a handler.
pub type Served = Result<Response, ApiError>;

/// Fallback handler for unknown paths (404).
pub async fn no_such_path() -> ApiError {
    ApiError::new(StatusCode::NOT_FOUND, "no such path")
}

/// Fallback handler for a method that the path does not support (405).
pub async fn wrong_method() -> ApiError {
    ApiError::new(StatusCode::METHOD_NOT_ALLOWED, "this path does not take that method")
}

/// The content type of a backup.
pub const LINES: &str = "application/x-ndjson";
/// The path for importing a backup. The request body is streamed and has no size limit.
pub const IMPORT: &str = "/kvs/import";

/// Whether the request imports a backup, and so is exempt from `MAX_BODY`.
pub fn is_import(request: &Request) -> bool {
    request.uri().path() == IMPORT && request.method() == Method::POST
}

fn too_long() -> ApiError {
    ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, format!("a body has at most {MAX_BODY} bytes"))
}

/// Buffers the whole request body as [`split_body`] does, except for imports.
pub async fn with_whole_body(
    over_limit: &OverLimit,
    request: Request,
) -> Result<Request, ApiError> {
    // The routes may be nested below any path. If this is a key after all, its route applies the limits.
    if request.uri().path().ends_with(IMPORT) && request.method() == Method::POST {
        return Ok(request);
    }
    let split = split_body(request).await;
    if split.as_ref().is_err_and(|failure| failure.status == StatusCode::PAYLOAD_TOO_LARGE) {
        over_limit(Limit::Body);
    }
    Ok(split?.0)
}

/// Returns the request and a copy of its body.
///
/// # Errors
///
/// If the body is too long, ends too early or arrives too slowly.
pub async fn split_body(request: Request) -> Result<(Request, Bytes), ApiError> {
    let (parts, body) = request.into_parts();
    let declared = parts.headers.get(header::CONTENT_LENGTH);
    let declared = declared.and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
    if declared.is_some_and(|length| length > (MAX_BODY + MAX_DRAINED) as u64) {
        return Err(too_long());
    }
    let mut body = body.into_data_stream();
    let read = async {
        let mut bytes = BytesMut::new();
        while let Some(part) = body.next().await {
            bytes.extend_from_slice(&part?);
            if bytes.len() > MAX_BODY {
                break;
            }
        }
        Ok::<_, axum::Error>(bytes.freeze())
    };
    match timeout(BODY_TIMEOUT, read).await {
        Ok(Ok(bytes)) if bytes.len() <= MAX_BODY => {
            Ok((Request::from_parts(parts, Body::from(bytes.clone())), bytes))
        }
        Ok(Ok(_)) => {
            discard(&mut body).await;
            Err(too_long())
        }
        Ok(Err(_)) => Err(bad("the body ends too early")),
        Err(_) => Err(ApiError::new(StatusCode::REQUEST_TIMEOUT, "the body did not come")),
    }
}

/// Discards the rest of a body, up to a limit. Many clients read the answer only after they have sent
/// the whole body.
pub async fn discard(body: &mut BodyDataStream) {
    let read = async {
        let mut left = MAX_DRAINED;
        while let Some(Ok(part)) = body.next().await
            && let Some(less) = left.checked_sub(part.len())
        {
            left = less;
        }
    };
    let _ = timeout(DRAIN_TIMEOUT, read).await;
}

/// Refuses parameters and bodies that a path does not take. An unknown name is most likely
/// misspelt. If it were ignored, the request would do something other than what the client
/// intended.
pub async fn as_documented(request: Request, next: Next) -> Response {
    match without_unknown(request).await {
        Ok(request) => next.run(request).await,
        Err(failure) => failure.into_response(),
    }
}

/// Whether a path belongs to a single key.
pub fn is_of_key(path: &str) -> bool {
    path.starts_with("/kvs/") && path != "/kvs/sync"
}

/// The only query parameter that may be given several times.
pub const TAG: &str = "tag";

/// Returns the query parameters in their order.
///
/// # Errors
///
/// 400 if the query is malformed.
pub fn pairs_of(uri: &Uri) -> Result<Vec<(String, String)>, ApiError> {
    if uri.query().is_none() {
        return Ok(Vec::new());
    }
    Query::try_from_uri(uri).map(|Query(all)| all).map_err(|_| bad("that is no query"))
}

/// Returns the query parameters by name.
///
/// # Errors
///
/// 400 if the query is malformed or has a name twice.
pub fn parameters_of(uri: &Uri) -> Result<SortedMap<String, String>, ApiError> {
    let mut parameters = SortedMap::new();
    for (name, value) in pairs_of(uri)? {
        if parameters.contains_key(&name) && name != TAG {
            return Err(bad(format!("query parameter {name:?} is there twice")));
        }
        parameters.insert(name, value);
    }
    Ok(parameters)
}

/// Removes a time from a query.
///
/// # Errors
///
/// If it is no time with a unit.
pub fn time_of(
    parameters: &mut SortedMap<String, String>,
    name: &str,
) -> Result<Option<Duration>, ApiError> {
    let time = parameters.remove(name).map(|text| crate::json::parse_duration(&text));
    time.transpose().map_err(|error| bad(format!("{name} is a time such as 30s: {error}")))
}

/// Removes a boolean parameter from a query. The default is false.
///
/// # Errors
///
/// 400 if it is neither true nor false.
pub fn flag_of(parameters: &mut SortedMap<String, String>, name: &str) -> Result<bool, ApiError> {
    match parameters.remove(name).as_deref() {
        None | Some("false") => Ok(false),
        Some("true") => Ok(true),
        Some(_) => Err(bad(format!("{name} is true or false"))),
    }
}

/// The path below which a program serves the routes, without a final slash.
pub fn prefix_of(request: &Request) -> &str {
    request.extensions().get::<NestedPath>().map_or("", |it| it.as_str().trim_end_matches('/'))
}

/// Answers `GET /openapi.json`.
pub async fn describe(role: Role, request: Request) -> Served {
    let (mut document, prefix) = (openapi::description(role), prefix_of(&request));
    if !prefix.is_empty() {
        document["servers"][0]["url"] = prefix.into();
    }
    Ok(ok(&document))
}

async fn without_unknown(request: Request) -> Result<Request, ApiError> {
    let route = request.extensions().get::<MatchedPath>();
    let route = route.and_then(|route| route.as_str().strip_prefix(prefix_of(&request)));
    let takes = route.and_then(|route| openapi::takes(request.method(), route));
    // The export and the import share the route of keys, and have parameters of their own.
    let own = openapi::takes(request.method(), request.uri().path());
    let parameters = parameters_of(request.uri())?;
    let is_known = |name: &String| takes.iter().chain(&own).any(|it| it.query.contains(name));
    if let Some(name) = parameters.keys().find(|name| !is_known(name)) {
        return Err(bad(format!("unknown query parameter {name:?}")));
    }
    // The handler checks the fields of the body.
    if takes.is_some_and(|takes| takes.body) || is_import(&request) {
        return Ok(request);
    }
    let (request, body) = split_body(request).await?;
    body_of(&body, &[])?;
    Ok(request)
}

/// Returns the parameters in a path.
///
/// # Errors
///
/// 400 if the decoded text is not UTF-8.
pub fn path_of<T>(path: Result<Path<T>, PathRejection>) -> Result<T, ApiError> {
    path.map(|Path(parts)| parts).map_err(|_| bad("the path is not UTF-8"))
}

/// Removes the byte order mark that some editors and programs add.
pub fn without_mark(text: &[u8]) -> &[u8] {
    text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(text)
}

/// Parses a body as JSON. An empty body is null.
///
/// # Errors
///
/// 400 if it is not JSON, if `json::exactly` rejects it, or if a field is not in `known`.
pub fn body_of(bytes: &Bytes, known: &[&str]) -> Result<Value, ApiError> {
    let text = without_mark(bytes);
    if text.is_empty() {
        return Ok(Value::Null);
    }
    let body = json::exactly(text).map_err(|error| bad(format!("the body {error}")))?;
    let mut names = body.as_object().into_iter().flatten().map(|(name, _)| name);
    match names.find(|name| !known.contains(&name.as_str())) {
        Some(name) => Err(bad(format!("unknown field {name:?}"))),
        None => Ok(body),
    }
}
