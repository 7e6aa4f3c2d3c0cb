//! The client: a session that keeps the metadata of its last answer.
//!
//! The causal metadata of each response is sent with the next request. Among error responses, only
//! 404, 412 and 504 update the metadata.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::time::Duration;

use hyper::body::Incoming;
use hyper::header::{self, HeaderMap, HeaderName};
use hyper::{Method, Response, StatusCode};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Map, Value, json};
#[cfg(feature = "programs")]
use tokio::io::DuplexStream;

use super::connection::{ANSWER_TIMEOUT, Server, read_body};
use super::error::ClientError;
use super::events::Events;
use super::servers::{ApiRequest, ExtraHeader, Servers};

/// Maximum number of single writes that changes add to the metadata between two requests.
const MAX_ADDED_SINGLE_WRITES: usize = 256;

/// Number of keys in one page.
const PAGE: usize = 10_000;
/// Bytes of metadata that proxies accept in a header.
#[cfg(feature = "programs")]
const HEADER_ROOM: usize = 3_000;
/// Name of the JSON field that holds the causal metadata.
pub(super) const METADATA: &str = "causal-metadata";

/// The values of a key.
///
/// Requires the `client` feature.
#[derive(Clone, Debug, PartialEq)]
pub struct Found {
    /// The key's value. If there are siblings, this is the first of them.
    pub value: Value,
    /// All values if there are several, and otherwise empty. This client's next write replaces all
    /// of them.
    pub siblings: Vec<Value>,
    /// The ETag of these versions, for [`Client::put_if`].
    pub tag: String,
}

/// The result of a write.
///
/// Requires the `client` feature.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Written {
    /// Whether the key is new.
    pub created: bool,
    /// Whether the key also has other values, which this client had not seen. The next
    /// [`Client::get`] returns them.
    pub siblings: bool,
    /// The ETag of this version, for [`Client::put_if`].
    pub tag: String,
    /// Whether only one replica is known to have the write, for example because the peer is cut
    /// off.
    pub has_one_copy: bool,
}

/// The result of a conditional write.
///
/// Requires the `client` feature.
#[derive(Clone, Debug, PartialEq)]
pub enum Attempt {
    /// The write succeeded.
    Done(Written),
    /// The condition failed. Contains the key's current values, or `None` if it does not exist.
    Holds(Option<Found>),
}

/// A server's answer that has been read to its end.
pub(super) struct HttpAnswer {
    status: StatusCode,
    headers: HeaderMap,
    pub(super) body: Value,
    /// Whether error messages include the server's hint.
    explains: bool,
}

impl HttpAnswer {
    fn tag(&self) -> String {
        let tag = self.headers.get(header::ETAG).and_then(|tag| tag.to_str().ok());
        tag.unwrap_or_default().to_owned()
    }

    fn found(mut self) -> Found {
        Found {
            tag: self.tag(),
            siblings: take_list(&mut self.body, "siblings"),
            value: self.body.get_mut("value").map(Value::take).unwrap_or_default(),
        }
    }

    fn written(&self) -> Written {
        Written {
            created: self.status == StatusCode::CREATED,
            siblings: self.body.get("siblings").is_some(),
            tag: self.tag(),
            has_one_copy: self.body["copies"] == 1,
        }
    }

    /// Returns the answer, or an error if it is a refusal.
    fn done(self) -> Result<Self, ClientError> {
        if self.status.is_success() { Ok(self) } else { Err(self.refused()) }
    }

    /// The end of an error's text, if a delete by prefix has made progress before it.
    fn about_deleted(&self) -> String {
        match self.body["deleted"].as_u64() {
            None | Some(0) => String::new(),
            Some(count) => format!("; the first {count} keys are deleted"),
        }
    }

    /// Converts a refusal into an error. The body's field `error` names the problem, and its field
    /// `reason` may add advice.
    pub(super) fn refused(&self) -> ClientError {
        let error = self.body["error"].as_str();
        let advice = self.body["reason"].as_str();
        let has_lost_writes = self.body["lost_writes"] == true;

        let mut reason = match (error, advice) {
            // The error's text suggests another attempt, which does not help if writes are lost.
            (_, Some(advice)) if self.explains && has_lost_writes => advice.to_owned(),
            (Some(error), Some(advice)) if self.explains => format!("{error}: {advice}"),
            (Some(error), _) => error.to_owned(),
            (None, Some(advice)) => advice.to_owned(),
            (None, None) => format!("the answer is {}", self.status),
        };
        reason += &self.about_deleted();
        let status = self.status.as_u16();
        ClientError::Refused { status, reason, code: self.code(), body: self.body.clone() }
    }

    pub(super) fn code(&self) -> Option<String> {
        self.body["code"].as_str().map(str::to_owned)
    }
}

/// The copies that a write or delete waits for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Copies {
    /// The number of replicas that must have it on disk.
    count: usize,
    /// The longest time that the server waits for them.
    within: Duration,
}

impl Copies {
    pub(super) fn query(self) -> String {
        format!("copies={}&timeout={}ms", self.count, self.within.as_millis())
    }
}

/// A client for the store. A clone is a separate session that starts with this client's metadata.
///
/// Requires the `client` feature.
///
/// ```
#[doc = include_str!("../example_setup.txt")]
/// # use rumormill::http::{Gate, Source, over_limits_of, peer_routes, serve};
/// # let listener = rumormill::bind("127.0.0.1:0".parse()?).await?;
/// # let (http, routes) = (listener.local_addr()?, peer_routes(peer.handle(), Default::default()));
/// # let (gate, counter) = (Gate::new(None, http.ip()), over_limits_of(&peer.handle()));
/// # tokio::spawn(serve(Source::Own(listener), routes, gate, counter, std::future::pending()));
/// // `http` is the address of a peer's HTTP API. With several addresses, the client fails over.
/// let mut client = rumormill::Client::new([http.to_string()]);
/// client.put("colour", "blue").await?;
/// let found = client.get("colour").await?;
/// assert_eq!(found.map(|found| found.value), Some("blue".into()));
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Client {
    pub(super) servers: Servers,
    /// The metadata of the last answer.
    seen: Value,
    /// The names of the single writes that [`Client::learn`] has added to `seen` since that answer,
    /// oldest first.
    added_single_writes: VecDeque<String>,
    /// Set by [`Client::copies`].
    pub(super) copies: Option<Copies>,
    /// Whether errors include the server's advice. Off by default, because programs for 0.2.0 match
    /// on the exact error text.
    explains: bool,
    /// The query parameters that name the claim on which each request to the store depends.
    fence: Option<String>,
}

impl Client {
    /// Creates a client for these replicas, each given as the `HOST:PORT` of its `--http` option.
    /// The client starts with the first replica and fails over to the others.
    pub fn new<A: Into<String>>(addresses: impl IntoIterator<Item = A>) -> Self {
        let servers = addresses.into_iter().map(|address| Server::Tcp(address.into()));
        Self {
            servers: Servers::new(servers.collect()),
            seen: Value::Null,
            added_single_writes: VecDeque::new(),
            copies: None,
            explains: false,
            fence: None,
        }
    }

    /// Creates a client of a node in this process.
    #[cfg(feature = "programs")]
    pub(crate) fn within(connect: impl Fn() -> DuplexStream + Send + Sync + 'static) -> Self {
        let server = Server::Within(std::sync::Arc::new(connect));
        // There is only one node, so there is no other one to try.
        let servers = Servers::new(vec![server]);
        Self { servers, ..Self::new([""; 0]) }.explaining().retry_for(Duration::ZERO)
    }

    /// Makes errors include the advice of the server.
    #[cfg(feature = "programs")]
    pub(crate) fn explaining(mut self) -> Self {
        self.explains = true;
        self
    }

    /// Lets each read and write of the store fail unless the grant of the lock `name` with this
    /// token lasts. `outer` is the JSON list of the locks around that one, or empty.
    #[cfg(feature = "programs")]
    pub(crate) fn fenced(self, name: &str, token: &str, outer: &str) -> Self {
        let mut fence = format!("claim={}&token={}", encoded(name), encoded(token));
        if !outer.is_empty() {
            fence += &format!("&outer={}", encoded(outer));
        }
        Self { fence: Some(fence), ..self }
    }

    /// The query parameters that name the claim of a [fenced](Client::fenced) client.
    #[cfg(feature = "programs")]
    pub(crate) fn fence(&self) -> Option<&str> {
        self.fence.as_deref()
    }

    /// Sets the token to send with each request. You can pass the entire contents of
    /// `--http-token-file`. As in the programs, a byte order mark and surrounding whitespace are
    /// stripped.
    ///
    /// # Errors
    ///
    /// Fails if the token contains characters that are invalid in an HTTP header.
    pub fn token(mut self, token: &str) -> Result<Self, ClientError> {
        self.servers.set_token(token)?;
        Ok(self)
    }

    /// Sets how long a request is retried. The default is 10 s. With zero, each replica is tried
    /// once.
    #[must_use]
    pub fn retry_for(mut self, retry_time: Duration) -> Self {
        self.servers.retry_time = retry_time;
        self
    }

    /// Clears this client's causal metadata. The next request is treated as if the client had seen
    /// everything in the replica that serves it.
    pub fn forget(&mut self) {
        self.seen = Value::Null;
    }

    /// Makes each write and delete wait until `copies` replicas (1, 2 or 3) have it on disk. After
    /// `within`, the write fails with status 504, but is not rolled back. By default a write waits
    /// for a second copy, and is acknowledged with one copy if no other peer is accepting it.
    #[must_use]
    pub fn copies(mut self, copies: usize, within: Duration) -> Self {
        self.copies = Some(Copies { count: copies, within });
        self
    }

    /// Reads a key. Returns `None` if the key does not exist.
    ///
    /// # Errors
    ///
    /// Fails if no replica responds in time, or a replica rejects the request.
    pub async fn get(&mut self, key: &str) -> Result<Option<Found>, ClientError> {
        let answer = self.store(Method::GET, &path_of(key), Map::new(), None).await?;
        if answer.status == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        Ok(Some(answer.done()?.found()))
    }

    /// Writes a value. It replaces all values of the key that this client has seen. Other values
    /// remain as siblings.
    ///
    /// # Errors
    ///
    /// Fails if no replica responds in time, a replica rejects the request, or the outcome of the
    /// write is unknown.
    pub async fn put(
        &mut self,
        key: &str,
        value: impl Into<Value>,
    ) -> Result<Written, ClientError> {
        Ok(self.put_with(key, value.into(), None).await?.done()?.written())
    }

    /// Writes a value that expires after `ttl`, such as a login session. To keep the value, write
    /// it again before it expires.
    ///
    /// # Errors
    ///
    /// Same as [`Client::put`].
    pub async fn put_for(
        &mut self,
        key: &str,
        value: impl Into<Value>,
        ttl: Duration,
    ) -> Result<Written, ClientError> {
        let ttl = format!("{}ms", ttl.as_millis()).into();
        let body = Map::from_iter([("value".to_owned(), value.into()), ("ttl".to_owned(), ttl)]);
        Ok(self.store(Method::PUT, &path_of(key), body, None).await?.done()?.written())
    }

    /// Writes a value only if the key's ETag still equals `tag`. With `None`, writes only if the
    /// key does not exist. This prevents overwriting a value that the client has not read. It is
    /// not a lock: only the serving replica checks, so another client may succeed concurrently at
    /// another replica.
    ///
    /// # Errors
    ///
    /// Same as [`Client::put`].
    pub async fn put_if(
        &mut self,
        key: &str,
        value: impl Into<Value>,
        tag: Option<&str>,
    ) -> Result<Attempt, ClientError> {
        let condition = match tag {
            Some(tag) => ExtraHeader { name: &header::IF_MATCH, value: tag },
            None => ExtraHeader { name: &header::IF_NONE_MATCH, value: "*" },
        };
        let answer = self.put_with(key, value.into(), Some(condition)).await?;

        if answer.status == StatusCode::PRECONDITION_FAILED {
            let key_exists = answer.body.get("value").is_some();
            return Ok(Attempt::Holds(key_exists.then(|| answer.found())));
        }
        Ok(Attempt::Done(answer.done()?.written()))
    }

    async fn put_with(
        &mut self,
        key: &str,
        value: Value,
        condition: Option<ExtraHeader<'_>>,
    ) -> Result<HttpAnswer, ClientError> {
        let body = Map::from_iter([("value".to_owned(), value)]);
        self.store(Method::PUT, &path_of(key), body, condition).await
    }

    /// Deletes the values of a key that this client has seen. Returns `false` if the key does not
    /// exist.
    ///
    /// # Errors
    ///
    /// Same as [`Client::put`]. Also fails if the key has only values that this client has not
    /// seen.
    pub async fn delete(&mut self, key: &str) -> Result<bool, ClientError> {
        Ok(self.remove(key).await?.is_some())
    }

    /// As [`Client::delete`], with the whole result. None if there is no such key.
    pub(crate) async fn remove(&mut self, key: &str) -> Result<Option<Written>, ClientError> {
        let answer = self.store(Method::DELETE, &path_of(key), Map::new(), None).await?;
        if answer.status == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        Ok(Some(answer.done()?.written()))
    }

    /// Whether [`Client::copies`] has replaced the default rule.
    #[cfg(feature = "programs")]
    pub(crate) fn has_chosen_copies(&self) -> bool {
        self.copies.is_some()
    }

    /// Writes and deletes several keys atomically. A value of `None` deletes its key. Returns the
    /// result for each key: `created`, `replaced`, `deleted` or `absent`.
    ///
    /// # Errors
    ///
    /// Same as [`Client::put`] and [`Client::delete`], for any of the keys.
    pub async fn write_all<K: Into<String>>(
        &mut self,
        writes: impl IntoIterator<Item = (K, Option<Value>)>,
    ) -> Result<Vec<String>, ClientError> {
        let writes = writes.into_iter().map(|(key, value)| match value {
            Some(value) => json!({ "key": key.into(), "value": value }),
            None => json!({ "key": key.into(), "delete": true }),
        });
        let body = Map::from_iter([("writes".to_owned(), writes.collect())]);

        let mut answer = self.store(Method::POST, "/kvs", body, None).await?.done()?;
        let results = take_list(&mut answer.body, "results").into_iter();
        Ok(results.filter_map(|result| Some(result.as_str()?.to_owned())).collect())
    }

    /// Lists all keys with this prefix, in order.
    ///
    /// # Errors
    ///
    /// Fails if no replica responds in time, or a replica rejects the request.
    pub async fn keys(&mut self, prefix: &str) -> Result<Vec<String>, ClientError> {
        let mut keys: Vec<String> = Vec::new();
        loop {
            // Each page continues after the last key of the page before it.
            let mut path = format!("/kvs?limit={PAGE}&prefix={}", encoded(prefix));
            if let Some(last) = keys.last() {
                path += &format!("&after={}", encoded(last));
            }

            let mut answer = self.store(Method::GET, &path, Map::new(), None).await?.done()?;
            let page = take_list(&mut answer.body, "keys");
            keys.extend(page.iter().filter_map(|key| Some(key.as_str()?.to_owned())));

            let is_last_page = page.len() < PAGE;
            if is_last_page {
                return Ok(keys);
            }
        }
    }

    /// Sends any other request, such as `GET /members`. Pass null for an empty body. Returns the
    /// response as JSON, or as a string if it is not valid JSON.
    ///
    /// # Errors
    ///
    /// Fails if no replica responds in time, the server rejects the request, or its outcome is
    /// unknown.
    pub async fn ask(
        &mut self,
        method: &str,
        path: &str,
        body: &Value,
    ) -> Result<Value, ClientError> {
        let method = method.parse();
        let method = method.map_err(|_| ClientError::Nonsense("that is no method".to_owned()))?;
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let request = ApiRequest { method: &method, path, body: &body, header: None };
        Ok(self.send(request).await?.done()?.body)
    }

    /// The address of the current server.
    #[cfg(feature = "programs")]
    pub(crate) fn address(&self) -> String {
        self.servers.address()
    }

    /// A client for requests whose answer has to begin within this time.
    #[cfg(feature = "programs")]
    pub(crate) fn waiting_for(&self, answer_time: Duration) -> Self {
        let mut client = self.clone();
        client.servers.answer_time = answer_time;
        client
    }

    /// Opens an event stream, such as `/events`. To resume a stream, pass the id of the last
    /// received event as `last`.
    ///
    /// # Errors
    ///
    /// Fails if no replica responds in time, or the server rejects the request.
    pub async fn follow(&mut self, path: &str, last: Option<&str>) -> Result<Events, ClientError> {
        let name = HeaderName::from_static("last-event-id");
        let header = last.map(|last| ExtraHeader { name: &name, value: last });
        let request = ApiRequest { method: &Method::GET, path, body: "", header };
        let answer = self.servers.ask(request).await?;
        if !answer.status().is_success() {
            return Err(self.read(answer).await?.refused());
        }

        // The stream keeps this connection, so the next request needs a new one.
        self.servers.drop_connection();
        Ok(Events::new(answer.into_body()).after(last))
    }

    /// Reads the versions of a key: each concurrent value with the record of its write. None if
    /// there is no such key. The request carries this client's causal metadata, which names the
    /// writes that it has seen, so the answer is not older than those.
    #[cfg(feature = "programs")]
    pub(crate) async fn versions(&mut self, key: &str) -> Result<Option<Value>, ClientError> {
        let path = format!("{}?versions=true", path_of(key));
        let mut request = ApiRequest { method: &Method::GET, path: &path, body: "", header: None };

        // Short metadata goes in a header, because some balancers refuse a GET with a body.
        let metadata = self.seen.to_string();
        let name = HeaderName::from_static(METADATA);
        let body;
        if metadata.is_ascii() && metadata.len() <= HEADER_ROOM {
            request.header = Some(ExtraHeader { name: &name, value: &metadata });
        } else {
            body = json!({ METADATA: self.seen }).to_string();
            request.body = &body;
        }

        let answer = self.send_in_session(request).await?;
        if answer.status == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        Ok(answer.done()?.body.get_mut("versions").map(Value::take))
    }

    /// Merges the causal metadata of a change from a watch stream into this client's own. Later
    /// reads then return that change or a newer one, and later writes replace it.
    ///
    /// Metadata is a JSON object that names the writes seen, mostly by a replica and a write's
    /// number:
    ///
    /// - `REPLICA` covers all writes of that replica up to the number (the version vector).
    /// - A field with `#` in its name is a single write beyond those (`Seen::extra`).
    /// - `REPLICA^` is that replica's entry in the [floor](crate::types::Seen::floor).
    /// - A field with a text is a list of writes that the server has packed.
    pub(crate) fn learn(&mut self, change: &Value) {
        let mut seen = match std::mem::take(&mut self.seen) {
            Value::Object(seen) => seen,
            _ => Map::new(),
        };

        for (name, count) in change.as_object().into_iter().flatten() {
            if count.is_string() {
                // This client cannot read packed lists, so two cannot be merged here. The earlier
                // stays.
                seen.entry(name).or_insert_with(|| count.clone());
            } else if seen.get(name).and_then(Value::as_u64) < count.as_u64() {
                seen.insert(name.clone(), count.clone());
                if name.contains('#') {
                    self.added_single_writes.push_back(name.clone());
                }
            }
        }

        // The metadata is sent with each request, so it must not grow with each change. The oldest
        // single writes are folded into their replica's floor, which is one field.
        let excess = self.added_single_writes.len().saturating_sub(MAX_ADDED_SINGLE_WRITES);
        for name in self.added_single_writes.drain(..excess) {
            move_to_floor(&mut seen, &name);
        }

        // Single writes and floors that the version vector includes are redundant.
        drop_covered_fields(&mut seen);
        self.seen = Value::Object(seen);
    }

    /// Sends a request to the store with this client's causal metadata, which names the writes that
    /// it has seen. If [`Client::copies`] was called, a write or delete also makes the server wait
    /// until that many replicas have it on disk.
    async fn store(
        &mut self,
        method: Method,
        path: &str,
        mut body: Map<String, Value>,
        header: Option<ExtraHeader<'_>>,
    ) -> Result<HttpAnswer, ClientError> {
        if !self.seen.is_null() {
            body.insert(METADATA.to_owned(), self.seen.clone());
        }
        let body = if body.is_empty() { String::new() } else { Value::Object(body).to_string() };

        // The server answers only after its wait for the copies, so this request gets that much
        // more time.
        let mut path = path.to_owned();
        let mut answer_time = ANSWER_TIMEOUT;
        if let Some(copies) = self.copies
            && method != Method::GET
        {
            path = with_query(&path, &copies.query());
            answer_time += copies.within;
        }

        // A fenced write waits for as long as a backlog before it shrinks. Only the shell sets a
        // fence, and its probes notice a peer that has stopped answering.
        if self.fence.is_some() && method != Method::GET {
            answer_time = Duration::MAX;
        }

        let request = ApiRequest { method: &method, path: &path, body: &body, header };
        self.servers.answer_time = answer_time;
        let guard = AnswerTimeGuard { client: self };
        guard.client.send_in_session(request).await
    }

    /// Sends a request, and keeps the causal metadata of its answer for the next request. That
    /// metadata names the writes that this client has seen, which its next write replaces.
    async fn send_in_session(
        &mut self,
        request: ApiRequest<'_>,
    ) -> Result<HttpAnswer, ClientError> {
        let mut answer = self.send(request).await?;

        // After a success, a missing key (404), a failed condition (412), or a write that was made
        // but has too few copies (504), the caller knows the key's state. The metadata of other
        // errors may cover values that the caller never receives, and the next write would replace
        // those unseen.
        let counts_as_seen = answer.status.is_success()
            || matches!(
                answer.status,
                StatusCode::NOT_FOUND
                    | StatusCode::PRECONDITION_FAILED
                    | StatusCode::GATEWAY_TIMEOUT
            );
        if counts_as_seen
            && let Some(metadata) = answer.body.get_mut(METADATA)
            && metadata.is_object()
        {
            self.seen = metadata.take();
            // This list described the old metadata.
            self.added_single_writes.clear();
        }
        Ok(answer)
    }

    /// Sends a request with failover, and reads its answer. The caller checks the status.
    async fn send(&mut self, request: ApiRequest<'_>) -> Result<HttpAnswer, ClientError> {
        let path = self.with_fence(request.path);
        let answer = self.servers.ask(ApiRequest { path: &path, ..request }).await?;
        let answer = self.read(answer).await?;

        // `uncertain` means that the write had begun when the server gave up, for example on a
        // stalled disk. It may still take effect, so it must not be reported as refused.
        if answer.body["uncertain"] == true {
            let reason = answer.body["error"].as_str().unwrap_or_default().to_owned()
                + &answer.about_deleted();
            return Err(self.unanswered(reason, answer.code()));
        }
        Ok(answer)
    }

    /// The error of a request whose answer does not show whether it has taken effect.
    pub(super) fn unanswered(&self, reason: String, code: Option<String>) -> ClientError {
        ClientError::Unanswered { address: self.servers.address(), reason, is_timeout: false, code }
    }

    /// Adds the grants of a client under a lock to a path of the store. With them the store refuses
    /// the request once a lock is lost.
    pub(super) fn with_fence<'a>(&self, path: &'a str) -> Cow<'a, str> {
        match &self.fence {
            Some(fence) if path.starts_with("/kvs") => Cow::Owned(with_query(path, fence)),
            _ => Cow::Borrowed(path),
        }
    }

    /// Reads an answer to its end. A body that is not JSON becomes a JSON string.
    pub(super) async fn read(
        &mut self,
        answer: Response<Incoming>,
    ) -> Result<HttpAnswer, ClientError> {
        let (head, body) = answer.into_parts();
        let bytes = match read_body(body).await {
            Ok(bytes) => bytes,
            Err(reason) => {
                // A connection with a partly read answer cannot carry the next request.
                self.servers.drop_connection();
                return Err(self.unanswered(reason, None));
            }
        };

        let mut body = serde_json::from_slice(&bytes)
            .unwrap_or_else(|_| Value::from(String::from_utf8_lossy(&bytes)));

        // The peer does not know at which address this client reaches it.
        if self.explains
            && !head.status.is_success()
            && let Some(Value::String(advice)) = body.get_mut("reason")
        {
            *advice =
                advice.replace("--attach ADDR", &format!("--attach {}", self.servers.address()));
        }
        Ok(HttpAnswer { status: head.status, headers: head.headers, body, explains: self.explains })
    }
}

/// Resets a client's time limit for answers when a request ends, also if the caller cancels it.
struct AnswerTimeGuard<'a> {
    client: &'a mut Client,
}

impl Drop for AnswerTimeGuard<'_> {
    fn drop(&mut self) {
        self.client.servers.answer_time = ANSWER_TIMEOUT;
    }
}

/// Removes the single write `name` from metadata, and raises its replica's floor to it. The next
/// replica still needs that write, but a write of this client no longer replaces it.
fn move_to_floor(seen: &mut Map<String, Value>, name: &str) {
    let Some(count) = seen.remove(name) else { return };
    let Some((replica, _)) = name.split_once('#') else { return };

    let floor = seen.entry(format!("{replica}^")).or_insert(Value::Null);
    if floor.as_u64() < count.as_u64() {
        *floor = count;
    }
}

/// Drops those single writes (`#`) and floors (`^`) from metadata that their replica's entry of the
/// version vector already covers.
fn drop_covered_fields(seen: &mut Map<String, Value>) {
    let version_vector: Map<String, Value> = seen
        .iter()
        .filter(|(name, _)| !name.contains(['#', '^']))
        .map(|(name, count)| (name.clone(), count.clone()))
        .collect();

    seen.retain(|name, count| {
        let covered = match name.split_once(['#', '^']) {
            Some((replica, _)) => version_vector.get(replica).and_then(Value::as_u64),
            None => None,
        };
        let is_packed_list = count.is_string();
        is_packed_list || covered < count.as_u64()
    });
}

/// Takes the list in the field `name` out of an answer. Empty if there is no such list.
pub(super) fn take_list(body: &mut Value, name: &str) -> Vec<Value> {
    match body.get_mut(name).map(Value::take) {
        Some(Value::Array(items)) => items,
        _ => Vec::new(),
    }
}

/// Adds parameters to a path, which may have some already.
pub(crate) fn with_query(path: &str, query: &str) -> String {
    let separator = if path.contains('?') { '&' } else { '?' };
    format!("{path}{separator}{query}")
}

/// Returns the path of a key.
pub(crate) fn path_of(key: &str) -> String {
    match key {
        // The plain path `/kvs/sync` returns the whole store, so the key is escaped.
        "sync" => "/kvs/%73ync".to_owned(),
        key => format!("/kvs/{}", encoded(key)),
    }
}

/// Percent-encodes a string for a URL path or query.
pub(crate) fn encoded(text: &str) -> String {
    /// All but the unreserved characters of RFC 3986.
    const ESCAPED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

    utf8_percent_encode(text, ESCAPED).to_string()
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn a_cancelled_write_leaves_the_time_limit_of_later_requests() {
        // The system accepts connections to this port, but no process answers them.
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = Client::new([silent.local_addr().unwrap().to_string()]);
        let mut client = client.copies(2, Duration::from_secs(3_600));

        assert!(timeout(Duration::from_millis(5), client.delete("key")).await.is_err());
        assert_eq!(client.servers.answer_time, ANSWER_TIMEOUT);
    }
}
