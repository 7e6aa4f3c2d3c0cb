//! The client: a session that keeps the metadata of its last answer.
//!
//! The causal metadata of each response is sent with the next request. Among error responses, only
//! 404 and 412 update the metadata.

use std::collections::VecDeque;
use std::time::Duration;

use hyper::body::Incoming;
use hyper::header::{self, HeaderMap, HeaderName};
use hyper::{Method, Response, StatusCode};
use serde_json::{Map, Value, json};
#[cfg(feature = "programs")]
use tokio::io::DuplexStream;

use super::connection::{ANSWER_TIMEOUT, Server, whole};
use super::error::ClientError;
use super::events::Events;
use super::servers::{ApiRequest, Servers};

/// Maximum number of single writes that changes add to the metadata between two requests.
const MAX_LEARNT: usize = 256;

/// Number of keys in one page.
const PAGE: usize = 10_000;
/// Bytes of metadata that proxies accept in a header.
#[cfg(feature = "programs")]
const HEADER_ROOM: usize = 3_000;
/// Name of the JSON field that holds the causal metadata.
pub(super) const METADATA: &str = "causal-metadata";

/// The values of a key.
///
/// Needs the feature `client`.
#[derive(Clone, Debug, PartialEq)]
pub struct Found {
    /// The key's value. If there are siblings, this is the first of them.
    pub value: Value,
    /// All values, if there are several; otherwise empty. The next write of this client replaces
    /// all of them.
    pub siblings: Vec<Value>,
    /// The ETag of these versions, for [`Client::put_if`].
    pub tag: String,
}

/// The result of a write.
///
/// Needs the feature `client`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Written {
    /// Whether the key is new.
    pub created: bool,
    /// Whether the key has other values as well, because this client had not seen them. The next
    /// [`Client::get`] returns them.
    pub siblings: bool,
    /// The ETag of this version, for [`Client::put_if`].
    pub tag: String,
}

/// The result of a conditional write.
///
/// Needs the feature `client`.
#[derive(Clone, Debug, PartialEq)]
pub enum Attempt {
    /// The write was made.
    Done(Written),
    /// The condition failed. Contains the key's current values, or `None` if it does not exist.
    Holds(Option<Found>),
}

/// An answer.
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
            siblings: taken(&mut self.body, "siblings"),
            value: self.body.get_mut("value").map(Value::take).unwrap_or_default(),
        }
    }

    fn written(&self) -> Written {
        let siblings = self.body.get("siblings").is_some();
        Written { created: self.status == StatusCode::CREATED, siblings, tag: self.tag() }
    }

    /// Returns the answer, or an error if it is a refusal.
    fn done(self) -> Result<Self, ClientError> {
        if self.status.is_success() { Ok(self) } else { Err(self.refused()) }
    }

    pub(super) fn refused(&self) -> ClientError {
        let said = |name| self.body.get(name).and_then(Value::as_str);
        let reason = match (said("error"), said("reason")) {
            // The error says to try again, which does not help.
            (_, Some(more)) if self.explains && self.body["lost_writes"] == true => more.to_owned(),
            (Some(error), Some(more)) if self.explains => format!("{error}: {more}"),
            (Some(error), Some(_)) => error.to_owned(),
            (Some(reason), None) | (None, Some(reason)) => reason.to_owned(),
            (None, None) => format!("the answer is {}", self.status),
        };
        ClientError::Refused { status: self.status.as_u16(), reason }
    }
}

/// A client of the store. A clone is a separate session that starts with what this one has seen.
///
/// Needs the feature `client`.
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
    /// The single writes that changes have added to it since, oldest first.
    learnt: VecDeque<String>,
    /// The number of replicas that need a write, and the time to wait for them.
    copies: Option<(usize, Duration)>,
    /// Whether errors include the server's advice. Off by default, because programs match on the
    /// exact error text.
    explains: bool,
    /// The query parameters that name the claim on which each request to the store depends.
    pub(super) fence: Option<String>,
}

impl Client {
    /// Creates a client for these replicas, each given as the `HOST:PORT` of its `--http` option.
    /// The client starts with the first replica and fails over to the others.
    pub fn new<A: Into<String>>(addresses: impl IntoIterator<Item = A>) -> Self {
        let servers = addresses.into_iter().map(|address| Server::Tcp(address.into()));
        Self {
            servers: Servers::new(servers.collect()),
            seen: Value::Null,
            learnt: VecDeque::new(),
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

    /// Lets each read and write of the store fail unless the grant with this token lasts.
    #[cfg(feature = "programs")]
    pub(crate) fn fenced(self, name: &str, token: &str, outer: &str) -> Self {
        let outer =
            if outer.is_empty() { String::new() } else { format!("&outer={}", encoded(outer)) };
        Self {
            fence: Some(format!("claim={}&token={}{outer}", encoded(name), encoded(token))),
            ..self
        }
    }

    /// The query parameters that name that claim.
    #[cfg(feature = "programs")]
    pub(crate) fn fence(&self) -> Option<&str> {
        self.fence.as_deref()
    }

    /// Sets the token to send with each request. It may be the whole text of `--http-token-file`: a byte order
    /// mark and white space around the token are left out, as the programs do.
    ///
    /// # Errors
    ///
    /// If the token contains characters that are invalid in an HTTP header.
    pub fn token(mut self, token: &str) -> Result<Self, ClientError> {
        self.servers.set_token(token)?;
        Ok(self)
    }

    /// Sets how long a request is retried. With zero, each replica is tried once. The default is 10
    /// s.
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

    /// Lets each write and delete end only once `copies` replicas have it on disk: 2 or 3. After `within` it
    /// fails with the status 504, and is not taken back.
    #[must_use]
    pub fn copies(mut self, copies: usize, within: Duration) -> Self {
        self.copies = Some((copies, within));
        self
    }

    /// Reads a key. `None` if there is no such key.
    ///
    /// # Errors
    ///
    /// If no replica answers in time, or one refuses.
    pub async fn get(&mut self, key: &str) -> Result<Option<Found>, ClientError> {
        let answer = self.store(Method::GET, &path_of(key), Map::new(), None).await?;
        match answer.status {
            StatusCode::NOT_FOUND => Ok(None),
            _ => answer.done().map(|answer| Some(answer.found())),
        }
    }

    /// Writes a value. It replaces all values of the key that this client has seen. Other values
    /// remain as siblings.
    ///
    /// # Errors
    ///
    /// If no replica answers in time, if one refuses, or if it is unknown whether the value was
    /// written.
    pub async fn put(
        &mut self,
        key: &str,
        value: impl Into<Value>,
    ) -> Result<Written, ClientError> {
        Ok(self.put_with(key, value.into(), None).await?.done()?.written())
    }

    /// Writes a value that expires after `ttl`. To keep it alive, as for a login session, write it
    /// again before then.
    ///
    /// # Errors
    ///
    /// As [`Client::put`].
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
    /// As [`Client::put`].
    pub async fn put_if(
        &mut self,
        key: &str,
        value: impl Into<Value>,
        tag: Option<&str>,
    ) -> Result<Attempt, ClientError> {
        let condition = match tag {
            Some(tag) => (&header::IF_MATCH, tag),
            None => (&header::IF_NONE_MATCH, "*"),
        };
        let answer = self.put_with(key, value.into(), Some(condition)).await?;
        Ok(match answer.status {
            StatusCode::PRECONDITION_FAILED => {
                let is_there = answer.body.get("value").is_some();
                Attempt::Holds(is_there.then(|| answer.found()))
            }
            _ => Attempt::Done(answer.done()?.written()),
        })
    }

    async fn put_with(
        &mut self,
        key: &str,
        value: Value,
        condition: Option<(&HeaderName, &str)>,
    ) -> Result<HttpAnswer, ClientError> {
        let body = Map::from_iter([("value".to_owned(), value)]);
        self.store(Method::PUT, &path_of(key), body, condition).await
    }

    /// Deletes the values of a key that this client has seen. Returns false if there is no such
    /// key.
    ///
    /// # Errors
    ///
    /// As [`Client::put`]; also if the key has only values that this client has not seen.
    pub async fn delete(&mut self, key: &str) -> Result<bool, ClientError> {
        let answer = self.store(Method::DELETE, &path_of(key), Map::new(), None).await?;
        match answer.status {
            StatusCode::NOT_FOUND => Ok(false),
            _ => answer.done().map(|_| true),
        }
    }

    /// Writes and deletes several keys, all or none. `None` stands for a delete. Returns the result
    /// of each: `created`, `replaced`, `deleted` or `absent`.
    ///
    /// # Errors
    ///
    /// As [`Client::put`] and [`Client::delete`], for any of them.
    pub async fn write_all<K: Into<String>>(
        &mut self,
        writes: impl IntoIterator<Item = (K, Option<Value>)>,
    ) -> Result<Vec<String>, ClientError> {
        let write = |(key, value): (K, Option<Value>)| match value {
            Some(value) => json!({ "key": key.into(), "value": value }),
            None => json!({ "key": key.into(), "delete": true }),
        };
        let writes = writes.into_iter().map(write).collect();
        let body = Map::from_iter([("writes".to_owned(), writes)]);
        let mut answer = self.store(Method::POST, "/kvs", body, None).await?.done()?;
        let results = taken(&mut answer.body, "results").into_iter();
        Ok(results.filter_map(|result| Some(result.as_str()?.to_owned())).collect())
    }

    /// Lists all keys with this prefix, in order.
    ///
    /// # Errors
    ///
    /// If no replica answers in time, or one refuses.
    pub async fn keys(&mut self, prefix: &str) -> Result<Vec<String>, ClientError> {
        let mut keys: Vec<String> = Vec::new();
        loop {
            let after = keys.last().map(|last| format!("&after={}", encoded(last)));
            let path = format!(
                "/kvs?limit={PAGE}&prefix={}{}",
                encoded(prefix),
                after.unwrap_or_default()
            );
            let mut answer = self.store(Method::GET, &path, Map::new(), None).await?.done()?;
            let page = taken(&mut answer.body, "keys");
            let is_last = page.len() < PAGE;
            keys.extend(page.iter().filter_map(|key| Some(key.as_str()?.to_owned())));
            if is_last {
                return Ok(keys);
            }
        }
    }

    /// Sends any other request, such as `GET /members`. Null stands for an empty body. Returns the
    /// answer as JSON, or as a string if it is not valid JSON.
    ///
    /// # Errors
    ///
    /// If no replica answers in time, if the server refuses, or if it is unknown whether the
    /// request was carried out.
    pub async fn ask(
        &mut self,
        method: &str,
        path: &str,
        body: &Value,
    ) -> Result<Value, ClientError> {
        let method = method.parse();
        let method = method.map_err(|_| ClientError::Nonsense("that is no method".to_owned()))?;
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let asked = ApiRequest { method: &method, path, body: &body, header: None };
        Ok(self.send(asked).await?.done()?.body)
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

    /// Follows a stream of events, such as `/events`. `last` is the id of the last event that was
    /// received, to resume after it.
    ///
    /// # Errors
    ///
    /// If no replica answers in time, or the server refuses.
    pub async fn follow(&mut self, path: &str, last: Option<&str>) -> Result<Events, ClientError> {
        let header = HeaderName::from_static("last-event-id");
        let header = last.map(|last| (&header, last));
        let answer =
            self.servers.ask(ApiRequest { method: &Method::GET, path, body: "", header }).await?;
        if !answer.status().is_success() {
            return Err(self.read(answer).await?.refused());
        }
        // The stream keeps this connection.
        self.servers.drop_connection();
        Ok(Events::new(answer.into_body()).after(last))
    }

    /// Reads the versions of a key. None if there is no such key. Short metadata goes in the header,
    /// because some balancers refuse a GET with a body.
    #[cfg(feature = "programs")]
    pub(crate) async fn versions(&mut self, key: &str) -> Result<Option<Value>, ClientError> {
        let (path, text) = (format!("{}?versions=true", path_of(key)), self.seen.to_string());
        let (name, mut body) = (HeaderName::from_static(METADATA), String::new());
        let header = (text.is_ascii() && text.len() <= HEADER_ROOM).then_some((&name, &*text));
        if header.is_none() {
            body = json!({ METADATA: self.seen }).to_string();
        }
        let asked = ApiRequest { method: &Method::GET, path: &path, body: &body, header };
        match self.send_in_session(asked).await? {
            answer if answer.status == StatusCode::NOT_FOUND => Ok(None),
            answer => Ok(answer.done()?.body.get_mut("versions").map(Value::take)),
        }
    }

    /// The metadata of the last answer.
    #[cfg(feature = "programs")]
    pub(crate) fn metadata(&self) -> &Value {
        &self.seen
    }

    /// Adds metadata to what this client has seen.
    pub(crate) fn learn(&mut self, change: &Value) {
        let seen = std::mem::take(&mut self.seen);
        let mut seen = if let Value::Object(seen) = seen { seen } else { Map::new() };
        for (name, count) in change.as_object().into_iter().flatten() {
            if count.is_string() {
                // Two packed lists cannot be merged here, so an earlier one stays.
                seen.entry(name).or_insert_with(|| count.clone());
            } else if seen.get(name).and_then(Value::as_u64) < count.as_u64() {
                seen.insert(name.clone(), count.clone());
                self.learnt.extend(name.contains('#').then(|| name.clone()));
            }
        }
        // The next replica still needs the oldest ones, but a write no longer replaces them.
        for name in self.learnt.drain(..self.learnt.len().saturating_sub(MAX_LEARNT)) {
            let Some(((replica, _), count)) = name.split_once('#').zip(seen.remove(&name)) else {
                continue;
            };
            let floor = seen.entry(format!("{replica}^")).or_insert(Value::Null);
            if floor.as_u64() < count.as_u64() {
                *floor = count;
            }
        }
        // A field with `#` names a single write (`Seen::extra`), and one with `^` a required
        // minimum (`Seen::floor`). Drop those that the replica's version vector entry already
        // covers.
        let counts: Map<String, Value> = seen
            .iter()
            .filter(|(name, _)| !name.contains(['#', '^']))
            .map(|(name, count)| (name.clone(), count.clone()))
            .collect();
        seen.retain(|name, count| {
            let all = name.split(['#', '^']).next().filter(|replica| replica.len() < name.len());
            count.is_string()
                || all.and_then(|replica| counts.get(replica)?.as_u64()) < count.as_u64()
        });
        self.seen = Value::Object(seen);
    }

    /// Sends a request to the store with this client's causal metadata.
    async fn store(
        &mut self,
        method: Method,
        path: &str,
        mut body: Map<String, Value>,
        header: Option<(&HeaderName, &str)>,
    ) -> Result<HttpAnswer, ClientError> {
        if !self.seen.is_null() {
            body.insert(METADATA.to_owned(), self.seen.clone());
        }
        let body = if body.is_empty() { String::new() } else { Value::Object(body).to_string() };
        let (query, delay) = match self.copies {
            Some((copies, within)) if method != Method::GET => {
                (format!("?copies={copies}&timeout={}ms", within.as_millis()), within)
            }
            _ => Default::default(),
        };
        let path = &format!("{path}{query}");
        self.servers.answer_time = ANSWER_TIMEOUT + delay;
        let answer =
            self.send_in_session(ApiRequest { method: &method, path, body: &body, header }).await;
        self.servers.answer_time = ANSWER_TIMEOUT;
        answer
    }

    /// Sends a request, and keeps the metadata of its answer.
    async fn send_in_session(&mut self, asked: ApiRequest<'_>) -> Result<HttpAnswer, ClientError> {
        let mut answer = self.send(asked).await?;
        // Keep metadata only from a success, 404, 412, or a write with too few copies. Other errors may cover values that the
        // caller never receives. If those counted as seen, the next write would replace them.
        let is_told = answer.status.is_success()
            || matches!(
                answer.status,
                StatusCode::NOT_FOUND
                    | StatusCode::PRECONDITION_FAILED
                    | StatusCode::GATEWAY_TIMEOUT
            );
        let seen = answer.body.get_mut(METADATA);
        if let Some(seen) = seen.filter(|seen| is_told && seen.is_object()) {
            self.seen = seen.take();
            self.learnt.clear();
        }
        Ok(answer)
    }

    async fn send(&mut self, asked: ApiRequest<'_>) -> Result<HttpAnswer, ClientError> {
        let fence = if asked.path.starts_with("/kvs") { self.fence.as_ref() } else { None };
        let sign = if asked.path.contains('?') { '&' } else { '?' };
        let fenced = fence.map(|fence| format!("{}{sign}{fence}", asked.path));
        let answer = self
            .servers
            .ask(ApiRequest { path: fenced.as_deref().unwrap_or(asked.path), ..asked })
            .await?;
        let answer = self.read(answer).await?;
        if answer.body["uncertain"] == true {
            let reason = answer.body["error"].as_str().unwrap_or_default().to_owned();
            return Err(ClientError::Unanswered { address: self.servers.address(), reason });
        }
        Ok(answer)
    }

    /// Reads an answer to its end.
    pub(super) async fn read(
        &mut self,
        answer: Response<Incoming>,
    ) -> Result<HttpAnswer, ClientError> {
        let (head, body) = answer.into_parts();
        let bytes = whole(body).await.map_err(|reason| {
            self.servers.drop_connection();
            ClientError::Unanswered { address: self.servers.address(), reason }
        })?;
        let text = || Value::from(String::from_utf8_lossy(&bytes));
        let body = serde_json::from_slice(&bytes).unwrap_or_else(|_| text());
        let (status, headers, explains) = (head.status, head.headers, self.explains);
        Ok(HttpAnswer { status, headers, body, explains })
    }
}

/// Takes a list out of an answer.
pub(super) fn taken(body: &mut Value, name: &str) -> Vec<Value> {
    match body.get_mut(name).map(Value::take) {
        Some(Value::Array(items)) => items,
        _ => Vec::new(),
    }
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
    let mut encoded = String::with_capacity(text.len());
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            encoded.push(char::from(byte));
        } else {
            encoded.push_str(&format!("%{byte:02X}"));
        }
    }
    encoded
}
