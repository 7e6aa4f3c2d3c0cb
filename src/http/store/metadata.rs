//! Causal metadata: what each client of the store has seen. It is read from requests and added to
//! every answer.
//!
//! A request may carry it in the body, a header or the query. Browsers need the last two, because
//! they cannot send a GET with a body. Clients send back the metadata they last received. So
//! responses carry it in a header, and errors also in a body field.

use std::borrow::Borrow;
use std::fmt::Write;

use axum::extract::{FromRequestParts, Request};
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde_json::{Value, json};

use crate::http::answer::{ApiError, bad, is_import, json_of, parameters_of};
use crate::http::guards::request_body::{BufferedRequest, Tree, body_in, split_body, take_field};
use crate::http::json::{Taken, is_unset};
use crate::http::route::{Lane, Route};
use crate::node::PeerHandle;
use crate::proto::base::version_vector::{FLOOR_SIGN, MetadataError, Seen, VersionVector, is_name};
use crate::proto::kv::metadata::{MAX_METADATA, PACKED, Packed};
use crate::proto::peer::PeerMachine;

/// The field, header and query parameter with the metadata.
pub(crate) const METADATA: &str = "causal-metadata";
const HEADER: HeaderName = HeaderName::from_static(METADATA);
const NO_STORE: HeaderValue = HeaderValue::from_static("no-store");

/// The metadata in the header or the query of a request.
pub(crate) struct RequestMetadata {
    /// Null if the request has none there.
    tree: Tree,
    /// The lane of the request's route, which decides how trees of JSON are charged.
    lane: Lane,
}

impl RequestMetadata {
    /// Reads a client's causal metadata from the query, and from these values of its header. It may
    /// be given several times. Fails if one is not JSON, or if two differ. `lane` is the kind of
    /// the request, which decides whether a lack of memory may refuse it.
    fn read(
        lane: Lane,
        uri: &Uri,
        headers: impl IntoIterator<Item: Borrow<HeaderValue>>,
    ) -> Result<Self, ApiError> {
        let mut texts = vec![parameters_of(uri)?.remove(METADATA).unwrap_or_default()];
        for header in headers {
            texts.push(String::from_utf8_lossy(header.borrow().as_bytes()).into_owned());
        }

        let mut found = Self { tree: Tree::NULL, lane };
        for text in texts.iter().filter(|text| !text.trim().is_empty()) {
            let advice = "; send it as the last answer had it";
            let mut tree = Tree::of(lane, text.as_bytes(), METADATA)
                .map_err(|error| error.advising(advice))?;
            tree.json = found.reconcile(tree.json.take())?;
            found.tree = tree;
        }
        Ok(found)
    }

    /// Reconciles this metadata with `other`, from elsewhere in the request. Returns the one that
    /// is present. Fails if both are present and differ.
    fn reconcile(&self, other: Value) -> Result<Value, ApiError> {
        let own = &self.tree.json;
        let other = without_null(other);
        if own.is_null() {
            return Ok(other);
        }
        if other.is_null() || *own == other {
            return Ok(own.clone());
        }

        Err(bad(format!(
            "the request has {METADATA} twice, and not the same; send the one that you were given \
             last, in the body, the header or the query"
        )))
    }

    /// Parses a request body that may contain only the `known` fields. Metadata from the header or
    /// the query is inserted into the result.
    ///
    /// # Errors
    ///
    /// As [`body_in`], and if the body has metadata that differs from that in the header or the
    /// query.
    pub(crate) fn with_body(&self, bytes: &[u8], known: &[&str]) -> Result<Tree, ApiError> {
        let mut body = body_in(self.lane, bytes, known)?;
        match &mut body.json {
            Value::Null if !self.tree.is_null() => body.json = json!({ METADATA: self.tree.json }),
            Value::Object(fields) => {
                let metadata = self.reconcile(fields.remove(METADATA).unwrap_or_default())?;
                fields.insert(METADATA.to_owned(), metadata);
            }
            // A body that is not an object is refused later, by `seen_of` and `clock_of`.
            _ => {}
        }
        Ok(body)
    }

    /// Parses the metadata of a request whose body may have no other field.
    pub(crate) async fn seen(
        &self,
        peer: &PeerHandle,
        body: &[u8],
    ) -> Result<Option<Seen>, ApiError> {
        seen_of(peer, &self.with_body(body, &[METADATA])?.json).await
    }
}

/// Removes what clients of similar stores send before they have metadata: an unset field, the
/// string `"null"`, or a key `null` without a packed list. Metadata with no other key counts as
/// none.
fn without_null(mut metadata: Value) -> Value {
    let is_none = match &mut metadata {
        Value::Object(counts) => {
            // This store uses the key `null` too, for the packed list of long metadata.
            let has_packed_list = counts.get(PACKED).is_some_and(Packed::is_one);
            let removed = if has_packed_list { None } else { counts.remove(PACKED) };
            removed.is_some() && counts.is_empty()
        }
        other => *other == "null" || is_unset(other),
    };
    if is_none { Value::Null } else { metadata }
}

impl<S: Sync> FromRequestParts<S> for RequestMetadata {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        let lane = Route::of(&parts.method, &parts.uri).lane;
        Self::read(lane, &parts.uri, parts.headers.get_all(HEADER))
    }
}

/// The client's new metadata, on its way from the handler to the header.
#[derive(Clone)]
struct AnswerMetadata(Value);

/// Attaches the client's new metadata to an answer. [`with_metadata`] puts it into the header.
pub(crate) fn attach_metadata(mut response: Response, seen: Value) -> Response {
    response.extensions_mut().insert(AnswerMetadata(seen));
    response
}

/// Builds a JSON response, and passes the metadata in `body` on to the response header.
pub(crate) fn answer(status: StatusCode, body: &Value) -> Response {
    attach_metadata(json_of(status, body), body.get(METADATA).cloned().unwrap_or_default())
}

/// The header with the causal metadata for a client that was granted a lock. Such metadata counts
/// the writes of each replica that a client has seen. This one covers the metadata that the client
/// has `sent`, and `past`, the writes of the lock's earlier holders. With it, the client sees those
/// writes at any replica. None if there are neither.
pub(crate) async fn header_of_grant(
    peer: &PeerHandle,
    sent: &Value,
    past: &VersionVector,
) -> Result<Option<(HeaderName, HeaderValue)>, ApiError> {
    let metadata = match sent.clone() {
        // The entries with `FLOOR_SIGN` are the floor (`Seen::floor`). `past` is added to those.
        Value::Object(mut entries) => {
            for (replica, count) in past.iter() {
                let floor = entries.entry(format!("{replica}{FLOOR_SIGN}")).or_insert(Value::Null);
                *floor = floor.as_u64().unwrap_or(0).max(count).into();
            }
            entries.into()
        }
        _ if past.is_empty() => return Ok(None),
        // A client without metadata counts as having seen these writes, so it may replace them.
        _ => Seen::of(past.clone()).to_json(),
    };
    if let Some(header) = header_of(&metadata) {
        return Ok(Some((HEADER, header)));
    }

    // The metadata is too long for a header, and only the store can shorten it. `settle` returns
    // short metadata that requires all writes of this replica, and those include `past`.
    let seen = seen_of(peer, &json!({ METADATA: sent })).await?;
    let seen = seen.unwrap_or_else(|| Seen::of(past.clone()));
    let seen = peer.store().settle(Some(seen)).await?;
    Ok(header_of(&seen.to_metadata()).map(|header| (HEADER, header)))
}

/// Formats metadata for a header. `None` if it is too long.
fn header_of(metadata: &Value) -> Option<HeaderValue> {
    let json = serde_json::to_string(metadata).ok()?;
    let is_printable = json.bytes().all(|byte| matches!(byte, b' '..=b'~'));
    let text = if is_printable { json } else { in_ascii(&json) };
    if text.len() > MAX_METADATA {
        return None;
    }
    HeaderValue::try_from(text).ok()
}

/// Escapes each character of JSON that is no printable ASCII. A header is ASCII, but other
/// implementations may use any name for a replica.
fn in_ascii(json: &str) -> String {
    let mut text = String::with_capacity(json.len());
    for c in json.chars() {
        if matches!(c, ' '..='~') {
            text.push(c);
        } else {
            for unit in c.encode_utf16(&mut [0; 2]) {
                let _ = write!(text, "\\u{unit:04x}");
            }
        }
    }
    text
}

/// Parses the causal metadata in a request body: the writes that the client has seen. None if the
/// client has sent no metadata.
///
/// Long metadata has a [packed](crate::proto::kv::metadata::Packed) list, which only a replica with
/// the client's writes can read. If this replica lacks those writes, the call waits for them, and
/// fails if they do not arrive.
pub(crate) async fn seen_of(peer: &PeerHandle, body: &Value) -> Result<Option<Seen>, ApiError> {
    let mut metadata = match body {
        Value::Null => return Ok(None),
        Value::Object(body) => body.get(METADATA).cloned().unwrap_or_default(),
        _ => return Err(bad("the body has to be a JSON object")),
    };
    if metadata.is_null() {
        return Ok(None);
    }

    let packed = metadata.as_object_mut().and_then(|counts| counts.remove(PACKED));
    let damaged = || bad(format!("{METADATA} is damaged; send it as the last answer had it"));
    let packed = packed.map(|text| Packed::read(&text).ok_or_else(damaged)).transpose()?;

    // Only a packed list, or the name of a foreign replica, needs the replica to be read.
    if packed.is_none()
        && let Ok(seen) = Seen::from_json(&metadata, is_name)
    {
        return Ok(seen);
    }

    let parsed = peer.look(move |machine| ParsedMetadata::of(machine, &metadata, packed)).await?;
    // `unread` is the packed list, if this replica could not read it yet.
    let ParsedMetadata { seen, unread } = parsed.map_err(|error| bad(error.to_string()))?;
    let Some(mut seen) = seen else { return Ok(None) };
    let Some(packed) = unread else { return Ok(Some(seen)) };

    // The list does not spell out the names of replicas. This replica knows them once it has the
    // client's writes, for which `settle` waits.
    peer.store().settle(Some(seen.clone())).await?;
    let unpack = move |machine: &PeerMachine| {
        machine.replica().store().unpack(&packed, &mut seen);
        Some(seen)
    };
    Ok(peer.look(unpack).await?)
}

/// A client's metadata, as far as this replica can read it now.
struct ParsedMetadata {
    seen: Option<Seen>,
    /// The packed list, if the replica lacks writes that it needs to read it.
    unread: Option<Packed>,
}

impl ParsedMetadata {
    fn of(
        machine: &PeerMachine,
        metadata: &Value,
        packed: Option<Packed>,
    ) -> Result<Self, MetadataError> {
        // The metadata may name an unknown replica, whose writes the client has seen elsewhere. The
        // request then waits for those writes.
        let store = machine.replica().store();
        let mut seen = Seen::from_json(metadata, |name| is_name(name) || store.count(name) > 0)?;

        let unread = match (&mut seen, packed) {
            (Some(seen), Some(packed)) if store.is_as_far_as(seen) => {
                store.unpack(&packed, seen);
                None
            }
            (_, packed) => packed,
        };
        Ok(Self { seen, unread })
    }
}

/// Adds advice to the answer of a write that has left siblings, if the `request` had metadata that
/// may have been full.
pub(crate) fn advise_on_siblings(answer: &mut Value, request: &Value) {
    if request[METADATA].get(PACKED).is_some() {
        answer["advice"] = "long metadata forgets the values that its client has used least recently; to replace them, \
                            read the key first, or write without causal-metadata"
            .into();
    }
}

/// Waits until this replica serves clients, and has everything that the client has seen.
pub(crate) async fn wait_for_past(peer: &PeerHandle, body: &Value) -> Result<(), ApiError> {
    let seen = seen_of(peer, body).await?;
    peer.store().settle(seen).await?;
    Ok(())
}

/// Adds `causal-metadata`, the record of the writes that a client has seen, to each answer as a
/// header, and to each error as a field. Clients send back what they last received. So if the
/// handler sets none, the request's metadata is echoed, or the client would lose it.
pub(crate) async fn with_metadata<F: Future<Output = Response>>(
    request: Request,
    next: impl FnOnce(Request) -> F,
) -> Response {
    // The body and the headers are kept for the echo. The body of an import is not: it has no
    // limit, and contains no causal metadata.
    let buffered = if is_import(&request) {
        Ok(BufferedRequest { request, body: Bytes::new() })
    } else {
        split_body(request).await
    };
    let BufferedRequest { request, body } = match buffered {
        Ok(buffered) => buffered,
        Err(failure) => return failure.into_response(),
    };
    let uri = request.uri().clone();
    let headers: Vec<HeaderValue> = request.headers().get_all(HEADER).iter().cloned().collect();
    let echo = || metadata_to_echo(&body, &uri, &headers);

    let mut response = next(request).await;

    let attached = response.extensions_mut().remove::<AnswerMetadata>();
    let failure = response.extensions_mut().remove::<ApiError>();
    let header = match (failure, attached) {
        // The body of an error is made anew with the field. `with` keeps a field that the error has
        // already. If an echo is too long, the answer has no such header.
        (Some(failure), _) => {
            let own_header = failure.field(METADATA).map(header_of);
            let failure = failure.with(METADATA, echo());
            let header = own_header.unwrap_or_else(|| header_of(&echo()));
            response = failure.into_response();
            header
        }
        (None, Some(AnswerMetadata(seen))) => header_of(&seen),
        (None, None) => header_of(&echo()),
    };
    if let Some(header) = header {
        response.headers_mut().insert(HEADER, header);
    }

    // An ETag names only the versions of a key, and not the metadata in the body. After a 304, a
    // browser's cache would give its page the metadata of an earlier answer.
    response.headers_mut().entry(header::CACHE_CONTROL).or_insert(NO_STORE);
    response
}

/// The metadata that a request has in its body, or else in its query or `headers`. Null if it has
/// none that is a JSON object.
fn metadata_to_echo(body: &[u8], uri: &Uri, headers: &[HeaderValue]) -> Value {
    if let Ok(Taken { text: Some(text), .. }) = take_field(body, METADATA)
        && let Ok(tree) = Tree::of(Lane::Bulk, text, METADATA)
    {
        let in_body = without_null(tree.json);
        if in_body.is_object() {
            return in_body;
        }
    }

    match RequestMetadata::read(Lane::Bulk, uri, headers) {
        Ok(RequestMetadata { tree, .. }) if tree.is_object() => tree.json,
        _ => Value::Null,
    }
}
