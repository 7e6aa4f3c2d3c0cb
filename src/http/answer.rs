//! JSON responses, errors as `{"code": "...", "error": "..."}`, and the parameters of a request.

pub(super) mod accept;
pub(super) mod sse;
pub(super) mod text;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::rejection::PathRejection;
use axum::extract::{NestedPath, Path, Query, Request, State};
use axum::http::{HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use serde_json::{Map, Value};
use tokio::time::timeout;

use self::text::Text;
use super::code::Code;
use super::guards::budget::{BUDGET, Charge, Overload};
use super::openapi;
use crate::node::{Handle, Hosted, PeerHandle, Stopped};
use crate::proto::base::limits::Limit;
use crate::proto::kv::condition::ETag;
use crate::proto::kv::write::Version;
use crate::proto::message::Role;
use crate::proto::peer::Readiness;

/// Time for which new work waits for the budget, before its client gets 503. Clients that do not
/// read are disconnected well within it.
const BUDGET_WAIT: Duration = Duration::from_secs(5);

/// The field that marks an error whose request may have taken effect.
const UNCERTAIN: &str = "uncertain";

/// Callback that counts a request or connection rejected because of a limit.
pub type OverLimit = Arc<dyn Fn(Limit) + Send + Sync>;

/// Returns an `OverLimit` callback that reports to this node's log and metrics.
pub fn over_limits_of<M: Hosted>(node: &Handle<M>) -> OverLimit {
    let log = node.log().clone();
    Arc::new(move |limit| log.over_limit(limit, None))
}

/// Builds a JSON response. A 503 gets `Retry-After: 1`, because the condition is temporary.
pub(crate) fn json_of(status: StatusCode, body: &Value) -> Response {
    let mut text = Text::with_capacity(128);
    text.json(body);
    text_of(status, text)
}

/// Like [`json_of`], for JSON that is text already.
pub(crate) fn text_of(status: StatusCode, mut text: Text) -> Response {
    // End with a newline, so that the shell prompt after `curl` starts on its own line.
    text.push("\n");

    let kind = [(header::CONTENT_TYPE, HeaderValue::from_static("application/json"))];
    let is_temporary = status == StatusCode::SERVICE_UNAVAILABLE;
    let retry_after = is_temporary.then_some([(header::RETRY_AFTER, "1")]);
    (status, kind, retry_after, Body::from(text)).into_response()
}

/// Returns a JSON answer with status 200.
pub(crate) fn ok(body: &Value) -> Response {
    json_of(StatusCode::OK, body)
}

/// Formats the value of an `ETag` header.
pub(crate) fn etag(tag: ETag) -> HeaderValue {
    // Hexadecimal digits and quotes are valid in a header, so this cannot fail.
    HeaderValue::try_from(format!("\"{tag}\"")).unwrap_or(HeaderValue::from_static("\"\""))
}

/// The liveness check. It ignores parameters and body fields, which load balancers may add.
pub(crate) async fn health() -> &'static str {
    "OK"
}

/// Answers with the fingerprints of a node's network keys. The node uses the first key for outgoing
/// connections.
pub(crate) async fn fingerprints<M: Hosted>(State(node): State<Handle<M>>) -> Response {
    let key = |(index, text)| serde_json::json!({ "fingerprint": text, "outgoing": index == 0 });
    let keys: Value = node.key_fingerprints().into_iter().enumerate().map(key).collect();
    ok(&serde_json::json!({ "keys": keys }))
}

/// Answers whether a node is ready, and why. `code` is for a node that is not ready.
pub(crate) fn readiness(state: &Readiness, code: Code, is_disk_full: bool) -> Response {
    let mut body = serde_json::json!({
        "ready": state.ready,
        "reason": state.reason,
        "seeds_reachable": state.seeds_reachable,
        "of": state.of,
    });
    if is_disk_full {
        body["disk_full"] = true.into();
    }
    if state.ready {
        return ok(&body);
    }

    body["code"] = code.name().into();
    json_of(code.status(), &body)
}

/// An error of the API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ApiError {
    code: Code,
    /// The fields `code` and `error`, and any further ones.
    body: Map<String, Value>,
    /// The versions of a key that the answer shows after those fields.
    versions: Vec<Version>,
    /// Whether the load of other clients is the cause.
    is_overload: bool,
}

impl ApiError {
    pub(crate) fn new(code: Code, what: impl Into<String>) -> Self {
        let error = Self { code, body: Map::new(), versions: Vec::new(), is_overload: false };
        error.with("code", code.name()).with("error", what.into())
    }

    /// The 503 for a request that is refused because of the load. The metrics count it.
    pub(crate) fn overloaded(overload: Overload, what: &str) -> Self {
        BUDGET.count_refusal(overload);
        Self { is_overload: true, ..Self::new(Code::Overloaded, what) }
    }

    /// Adds a field, unless the body has one with this name.
    #[must_use]
    pub(crate) fn with(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.body.entry(name).or_insert(value.into());
        self
    }

    /// Marks the error of a request that may have taken effect. Its answer does not invite a
    /// repetition.
    #[must_use]
    pub(crate) fn uncertain(self) -> Self {
        self.with(UNCERTAIN, true)
    }

    /// Adds advice to the text of a 400.
    #[must_use]
    pub(crate) fn advising(mut self, advice: &str) -> Self {
        if self.status() == StatusCode::BAD_REQUEST
            && let Some(Value::String(what)) = self.body.get_mut("error")
        {
            what.push_str(advice);
        }
        self
    }

    pub(crate) fn status(&self) -> StatusCode {
        self.code.status()
    }

    pub(crate) fn code(&self) -> Code {
        self.code
    }

    /// The fields of the error, for an event or for an item of a list.
    pub(crate) fn into_json(self) -> Value {
        self.body.into()
    }

    pub(crate) fn field(&self, name: &str) -> Option<&Value> {
        self.body.get(name)
    }

    /// Adds the values of a key, and their ETag.
    #[must_use]
    pub(crate) fn showing(self, versions: Vec<Version>) -> Self {
        Self { versions, ..self }
    }
}

/// Whether a request was refused because of the load.
pub(crate) fn is_overloaded(response: &Response) -> bool {
    response.extensions().get::<ApiError>().is_some_and(|error| error.is_overload)
}

/// The error for a request that finds no room in the budget.
pub(crate) fn out_of_memory() -> ApiError {
    let what = "other clients take all the memory that this process has for them; try again, or ask another peer";
    ApiError::overloaded(Overload::Memory, what)
}

/// Charges the bytes of new work to the clients' budget of memory. While that is nearly used up,
/// this waits, and fails with 503 after `BUDGET_WAIT`. With 0 bytes it only waits.
pub(crate) async fn reserve(bytes: usize) -> Result<Charge, ApiError> {
    timeout(BUDGET_WAIT, BUDGET.reserve(bytes)).await.map_err(|_| out_of_memory())
}

/// The charge of a body, which grows as its bytes arrive.
#[derive(Debug, Default)]
pub(crate) struct BodyCharge(Option<Charge>);

impl BodyCharge {
    /// Bytes up to which a body needs no charge, because that of its connection covers it.
    pub(crate) const SHORT: usize = 4 << 10;

    /// Raises the charge to `bytes`, waiting for room as [`reserve`] does. The body will need at
    /// most `whole` bytes in the end.
    pub(crate) async fn raise_to(&mut self, bytes: usize, whole: usize) -> Result<(), ApiError> {
        if bytes <= Self::SHORT {
            return Ok(());
        }

        match &mut self.0 {
            None => self.0 = Some(reserve(bytes).await?),
            Some(charge) => {
                let raised = BUDGET.raise(charge, bytes, whole);
                timeout(BUDGET_WAIT, raised).await.map_err(|_| out_of_memory())?;
            }
        }
        Ok(())
    }
}

impl From<Stopped> for ApiError {
    fn from(stopped: Stopped) -> Self {
        Self::new(Code::Stopping, stopped.to_string())
    }
}

impl IntoResponse for ApiError {
    /// Writes the error as a JSON object. If a request has failed because of the present values of
    /// its key (`versions`), the answer also shows those and their ETag.
    fn into_response(self) -> Response {
        let mut text = Text::default();
        text.push("{").members(&Value::Object(self.body.clone()));
        if !self.versions.is_empty() {
            // `siblings` is there even for a single value, because the client must review all
            // values to resolve the conflict.
            text.key_values(&self.versions, true);
        }
        text.push("}");

        let mut response = text_of(self.status(), text);
        // A request that may have taken effect must not be repeated.
        if self.body.contains_key(UNCERTAIN) {
            response.headers_mut().remove(header::RETRY_AFTER);
        }
        if !self.versions.is_empty() {
            response.headers_mut().insert(header::ETAG, etag(ETag::of(&self.versions)));
        }

        // The error is attached, so that an outer layer can add a field to it.
        response.extensions_mut().insert(self);
        response
    }
}

/// A 400 Bad Request error.
pub(crate) fn bad(what: impl Into<String>) -> ApiError {
    ApiError::new(Code::InvalidRequest, what)
}

/// The result of a handler.
pub(crate) type Served = Result<Response, ApiError>;

/// Fallback handler for unknown paths (404).
pub(crate) async fn no_such_path() -> ApiError {
    ApiError::new(Code::UnknownPath, "no such path")
}

/// Fallback handler for a method that the path does not support (405).
pub(crate) async fn wrong_method() -> ApiError {
    ApiError::new(Code::MethodNotAllowed, "this path does not take that method")
}

/// The media type of a backup.
pub(crate) const LINES: &str = "application/x-ndjson";
/// The content type of an export. Without a charset, Python's `requests` guesses one.
pub(crate) const LINES_IN_UTF8: &str = "application/x-ndjson; charset=utf-8";
/// The path for importing a backup. The request body is streamed and has no size limit.
pub(crate) const IMPORT: &str = "/kvs/import";

/// Whether the request imports a backup, and so is exempt from `MAX_BODY`.
pub(crate) fn is_import(request: &Request) -> bool {
    request.uri().path() == IMPORT && request.method() == Method::POST
}

/// Whether a path belongs to a single key.
pub(crate) fn is_of_key(path: &str) -> bool {
    path.starts_with("/kvs/") && path != "/kvs/sync"
}

/// The query parameter that selects members by a tag.
pub(crate) const TAG: &str = "tag";
/// The query parameter that selects messages by their topic.
pub(crate) const TOPIC: &str = "topic";
/// The query parameter that selects messages by the start of their topic.
pub(crate) const TOPIC_PREFIX: &str = "topic-prefix";
/// The query parameters that may be given several times.
const REPEATABLE: [&str; 3] = [TAG, TOPIC, TOPIC_PREFIX];

/// Returns the query parameters in their order.
///
/// # Errors
///
/// 400 if the query is malformed.
pub(crate) fn pairs_of(uri: &Uri) -> Result<Vec<(String, String)>, ApiError> {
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
pub(crate) fn parameters_of(uri: &Uri) -> Result<BTreeMap<String, String>, ApiError> {
    let mut parameters = BTreeMap::new();
    for (name, value) in pairs_of(uri)? {
        if parameters.contains_key(&name) && !REPEATABLE.contains(&name.as_str()) {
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
pub(crate) fn time_of(
    parameters: &mut BTreeMap<String, String>,
    name: &str,
) -> Result<Option<Duration>, ApiError> {
    let time = parameters.remove(name).map(|text| crate::http::json::parse_duration(&text));
    time.transpose().map_err(|error| bad(format!("{name} is a time such as 30s: {error}")))
}

/// Removes a boolean parameter from a query. The default is false.
///
/// # Errors
///
/// 400 if it is neither true nor false.
pub(crate) fn flag_of(
    parameters: &mut BTreeMap<String, String>,
    name: &str,
) -> Result<bool, ApiError> {
    match parameters.remove(name).as_deref() {
        None | Some("false") => Ok(false),
        Some("true") => Ok(true),
        Some(_) => Err(bad(format!("{name} is true or false"))),
    }
}

/// Removes a parameter with a whole number from a query. `meaning` is for the error.
pub(crate) fn number_of<T: std::str::FromStr>(
    parameters: &mut BTreeMap<String, String>,
    name: &str,
    meaning: &str,
) -> Result<Option<T>, ApiError> {
    let number = parameters.remove(name).map(|text| text.parse());
    number.transpose().map_err(|_| bad(format!("{name} is {meaning}")))
}

/// Removes the parameter `unordered` from a query. Returns a handle whose messages, requests,
/// tags and grants are delivered only after the writes before them, unless the client has sent
/// `unordered=true`.
pub(crate) fn ordered_as_asked(
    peer: &PeerHandle,
    parameters: &mut BTreeMap<String, String>,
) -> Result<PeerHandle, ApiError> {
    Ok(peer.with_order(!flag_of(parameters, "unordered")?))
}

/// The path below which a program serves the routes, without a final slash.
pub(crate) fn prefix_of(request: &Request) -> &str {
    request
        .extensions()
        .get::<NestedPath>()
        .map_or("", |nested| nested.as_str().trim_end_matches('/'))
}

/// Answers `GET /openapi.json`.
pub(crate) async fn describe(role: Role, request: Request) -> Served {
    let mut document = openapi::description(role);
    let prefix = prefix_of(&request);
    if !prefix.is_empty() {
        document["servers"][0]["url"] = prefix.into();
    }
    Ok(ok(&document))
}

/// Returns the parameters in a path.
///
/// # Errors
///
/// 400 if the decoded text is not UTF-8.
pub(crate) fn path_of<T>(path: Result<Path<T>, PathRejection>) -> Result<T, ApiError> {
    path.map(|Path(parts)| parts).map_err(|_| bad("the path is not UTF-8"))
}
