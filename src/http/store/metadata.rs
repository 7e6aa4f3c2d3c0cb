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
use axum::http::{HeaderName, HeaderValue, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde_json::{Value, json};

use crate::http::answer::{ApiError, bad, is_import, json_of, parameters_of};
use crate::http::guards::request_body::{Tree, body_in, split_body, take_field};
use crate::http::route::{Lane, Route};
use crate::json::is_unset;
use crate::node::PeerHandle;
use crate::proto::base::version_vector::{FLOOR_SIGN, MetadataError, Seen, VersionVector, is_name};
use crate::proto::kv::metadata::{MAX_METADATA, PACKED, Packed};
use crate::proto::kv::request::{KeyError, StoreError};
use crate::proto::peer::PeerMachine;

/// The field, header and query parameter with the metadata.
pub const METADATA: &str = "causal-metadata";
const HEADER: HeaderName = HeaderName::from_static(METADATA);
/// The metadata in the header or the query of a request, and the lane of its route.
pub struct RequestMetadata(Tree, Lane);

impl RequestMetadata {
    fn read(
        lane: Lane,
        uri: &Uri,
        headers: impl IntoIterator<Item: Borrow<HeaderValue>>,
    ) -> Result<Self, ApiError> {
        let mut texts = vec![parameters_of(uri)?.remove(METADATA).unwrap_or_default()];
        for header in headers {
            texts.push(String::from_utf8_lossy(header.borrow().as_bytes()).into_owned());
        }
        let mut brought = Self(Tree::NULL, lane);
        for text in texts.iter().filter(|text| !text.trim().is_empty()) {
            let advice = "; send it as the last answer had it";
            let mut tree = Tree::of(lane, text.as_bytes(), METADATA)
                .map_err(|error| error.advising(advice))?;
            tree.json = brought.beside(tree.json.take())?;
            brought.0 = tree;
        }
        Ok(brought)
    }

    /// Reconciles this metadata with `other`, from elsewhere in the request. Fails if both are
    /// present and differ.
    fn beside(&self, other: Value) -> Result<Value, ApiError> {
        match (&self.0.json, without_null(other)) {
            (Value::Null, other) => Ok(other),
            (brought, other) if other.is_null() || *brought == other => Ok(brought.clone()),
            _ => Err(bad(format!(
                "the request has {METADATA} twice, and not the same; send the one that you were given \
                 last, in the body, the header or the query"
            ))),
        }
    }

    /// Parses a request body that may contain only the `known` fields. Metadata from the header or
    /// the query is inserted into the result.
    ///
    /// # Errors
    ///
    /// As [`body_in`], and if the body has metadata that differs from that in the header or the
    /// query.
    pub fn with_body(&self, bytes: &[u8], known: &[&str]) -> Result<Tree, ApiError> {
        let mut body = body_in(self.1, bytes, known)?;
        match &mut body.json {
            Value::Null if !self.0.is_null() => body.json = json!({ METADATA: self.0.json }),
            Value::Object(fields) => {
                let metadata = self.beside(fields.remove(METADATA).unwrap_or_default())?;
                fields.insert(METADATA.to_owned(), metadata);
            }
            // A body that is not an object is refused later, by `seen_of` and `clock_of`.
            _ => {}
        }
        Ok(body)
    }

    /// Parses the metadata of a request whose body may have no other field.
    pub async fn seen(&self, peer: &PeerHandle, body: &[u8]) -> Result<Option<Seen>, ApiError> {
        seen_of(peer, &self.with_body(body, &[METADATA])?.json).await
    }
}

/// Removes what clients of similar stores send before they have metadata: an unset field, the string `"null"`,
/// or a key `null` without a packed list. Metadata with no other key counts as none.
fn without_null(mut metadata: Value) -> Value {
    let is_none = match &mut metadata {
        Value::Object(counts) => {
            !counts.get(PACKED).is_some_and(Packed::is_one)
                && counts.remove(PACKED).is_some()
                && counts.is_empty()
        }
        other => *other == "null" || is_unset(other),
    };
    if is_none { Value::Null } else { metadata }
}

impl<S: Sync> FromRequestParts<S> for RequestMetadata {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        Self::read(
            Route::of(&parts.method, &parts.uri).lane,
            &parts.uri,
            parts.headers.get_all(HEADER),
        )
    }
}

/// The client's new metadata, on its way from the handler to the header.
#[derive(Clone)]
struct AnswerMetadata(Value);

/// Adds the client's new metadata to an answer.
pub fn told(mut response: Response, seen: Value) -> Response {
    response.extensions_mut().insert(AnswerMetadata(seen));
    response
}

/// Builds a JSON response, and passes the metadata in `body` on to the response header.
pub fn answer(status: StatusCode, body: &Value) -> Response {
    told(json_of(status, body), body.get(METADATA).cloned().unwrap_or_default())
}

/// The header with the metadata of a grant: what the client has `brought`, and the writes of the last holders. None if
/// there are neither.
pub async fn header_of_grant(
    peer: &PeerHandle,
    brought: &Value,
    past: &VersionVector,
) -> Result<Option<(HeaderName, HeaderValue)>, ApiError> {
    let metadata = match brought.clone() {
        Value::Object(mut brought) => {
            for (replica, count) in past.iter() {
                let floor = brought.entry(format!("{replica}{FLOOR_SIGN}")).or_insert(Value::Null);
                *floor = floor.as_u64().unwrap_or(0).max(count).into();
            }
            brought.into()
        }
        _ if past.is_empty() => return Ok(None),
        // A client without metadata counts as having seen these writes, so it may replace them.
        _ => Seen::of(past.clone()).to_json(),
    };
    if let Some(header) = header_of(&metadata) {
        return Ok(Some((HEADER, header)));
    }
    // Only the store can shorten metadata. Its answer requires all that this replica has, and so the past.
    let seen = seen_of(peer, &json!({ METADATA: brought })).await?;
    let seen = peer.store().settle(seen.or_else(|| Some(Seen::of(past.clone())))).await?;
    Ok(own_header_of(&seen.to_metadata()).map(|header| (HEADER, header)))
}

/// Formats the metadata of an own answer for a header. While a member of release 0.1.1 runs, long metadata is spelled
/// out and may not fit. Its floor requires all its writes, so the header leaves other entries out.
fn own_header_of(metadata: &Value) -> Option<HeaderValue> {
    header_of(metadata).or_else(|| {
        let (floor, others): (Vec<_>, Vec<_>) =
            metadata.as_object()?.iter().partition(|(name, _)| name.ends_with(FLOOR_SIGN));
        let mut room = MAX_METADATA - "{}".len();
        let fitting = floor.into_iter().chain(others).take_while(|(name, count)| {
            let bytes = name.len() + count.to_string().len() + "\"\":,".len();
            room.checked_sub(bytes).map(|left| room = left).is_some()
        });
        header_of(&fitting.map(|(name, count)| (name.clone(), count.clone())).collect())
    })
}

/// Formats metadata for a header. `None` if it is too long, as that of release 0.1.1 may be.
fn header_of(metadata: &Value) -> Option<HeaderValue> {
    let json = serde_json::to_string(metadata).ok()?;
    let text =
        if json.bytes().all(|byte| matches!(byte, b' '..=b'~')) { json } else { in_ascii(&json) };
    (text.len() <= MAX_METADATA).then(|| HeaderValue::try_from(text).ok())?
}

fn in_ascii(json: &str) -> String {
    let mut text = String::with_capacity(json.len());
    for c in json.chars() {
        match c {
            ' '..='~' => text.push(c),
            // A header is ASCII, but other implementations may use any name for a replica. So other
            // characters are escaped.
            _ => c
                .encode_utf16(&mut [0; 2])
                .iter()
                .for_each(|unit| _ = write!(text, "\\u{unit:04x}")),
        }
    }
    text
}

/// Parses the causal metadata in a request body.
pub async fn seen_of(peer: &PeerHandle, body: &Value) -> Result<Option<Seen>, ApiError> {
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
    // The metadata may name an unknown replica, whose writes the client has seen elsewhere. The
    // request then waits for those writes.
    let read = move |machine: &PeerMachine| {
        let store = machine.replica().store();
        let mut seen = Seen::from_json(&metadata, |name| is_name(name) || store.count(name) > 0)?;
        let unread = match (&mut seen, packed) {
            (Some(seen), Some(packed)) if store.is_as_far_as(seen) => {
                store.unpack(&packed, seen);
                None
            }
            (_, packed) => packed,
        };
        Ok((seen, unread))
    };
    match peer.look(read).await?.map_err(|error: MetadataError| bad(error.to_string()))? {
        (Some(mut seen), Some(packed)) => {
            // Only a replica that has the writes knows the names of their replicas.
            peer.store().settle(Some(seen.clone())).await?;
            let read = move |machine: &PeerMachine| {
                machine.replica().store().unpack(&packed, &mut seen);
                Some(seen)
            };
            Ok(peer.look(read).await?)
        }
        (seen, _) => Ok(seen),
    }
}

impl From<StoreError> for ApiError {
    fn from(error: StoreError) -> Self {
        let status = match &error {
            StoreError::NotFound(_) => StatusCode::NOT_FOUND,
            StoreError::Unseen { .. } | StoreError::TooManySiblings => StatusCode::CONFLICT,
            StoreError::Changed { .. } | StoreError::ClaimLost => StatusCode::PRECONDITION_FAILED,
            StoreError::TooManyReplicas | StoreError::Full | StoreError::DiskFull => {
                StatusCode::INSUFFICIENT_STORAGE
            }
            StoreError::Key(_)
            | StoreError::NoKey
            | StoreError::Value(_)
            | StoreError::Step
            | StoreError::Type { .. }
            | StoreError::TooManyEdits
            | StoreError::SameKey => StatusCode::BAD_REQUEST,
            StoreError::Behind
            | StoreError::Joining
            | StoreError::Stopped
            | StoreError::NoReplica
            | StoreError::DiskStalled => StatusCode::SERVICE_UNAVAILABLE,
            StoreError::FewCopies { .. } | StoreError::CopiedLate => StatusCode::GATEWAY_TIMEOUT,
            StoreError::Unconfirmed(error) => {
                return Self::from(StoreError::clone(error)).uncertain();
            }
            StoreError::OneOf { key, error } => {
                return Self::from(StoreError::clone(error)).with("key", &**key);
            }
        };
        let failure = match error {
            // `explained` adds the limit.
            StoreError::Key(KeyError::TooLong) => ApiError::new(status, "Key is too long"),
            _ => ApiError::new(status, error.to_string()),
        };
        match error {
            StoreError::NotFound(seen) => failure.with(METADATA, seen.to_metadata()),
            StoreError::FewCopies { copies, seen, .. } => {
                failure.with("copies", copies).with(METADATA, seen.to_metadata())
            }
            StoreError::Unseen { versions, seen } | StoreError::Changed { versions, seen } => {
                failure.with(METADATA, seen.to_metadata()).showing(versions)
            }
            StoreError::ClaimLost => failure
                .with("claim", "lost")
                .with("reason", "the grant is over, or another peer has made it; nothing was done"),
            StoreError::Behind => failure.with(
                "reason",
                "this replica lacks writes that the client has seen; if they are lost for good, \
                 as after all peers were restored from a backup, send the request without \
                 causal-metadata",
            ),
            _ => failure,
        }
    }
}

/// Adds advice to the answer of a write that has left siblings, if the `request` had metadata that may have been full.
pub fn advise_on_siblings(answer: &mut Value, request: &Value) {
    if request[METADATA].get(PACKED).is_some() {
        answer["advice"] = "long metadata forgets the values that its client has used least recently; to replace them, \
                            read the key first, or write without causal-metadata"
            .into();
    }
}

/// Waits until this replica serves clients, and has everything that the client has seen.
pub async fn wait_for_past(peer: &PeerHandle, body: &Value) -> Result<(), ApiError> {
    Ok(peer.store().settle(seen_of(peer, body).await?).await.map(drop)?)
}

/// Converts an error of the store. For a key that is too long it adds the length, the limit and the
/// fix. The field `error` keeps its text, because programs compare it.
pub async fn explained(peer: &PeerHandle, error: StoreError, key: &str) -> ApiError {
    let long = match &error {
        StoreError::Key(KeyError::TooLong) => Some(key.chars().count()),
        StoreError::OneOf { key, error } if **error == KeyError::TooLong.into() => {
            Some(key.chars().count())
        }
        _ => None,
    };
    let failure = ApiError::from(error);
    let Some(length) = long else { return failure };
    match peer.look(|machine| machine.replica().max_key()).await {
        Ok(most) => {
            failure.with("reason", format!("{length} characters, at most {most} (--max-key-bytes)"))
        }
        Err(_) => failure,
    }
}

/// Adds `causal-metadata` to each answer as a header, and to each error as a field. If the handler
/// sets none, the request's metadata is echoed, because clients send back what they last received.
pub async fn with_metadata<F: Future<Output = Response>>(
    request: Request,
    next: impl FnOnce(Request) -> F,
) -> Response {
    // Do not buffer the body of an import. A backup contains no causal metadata.
    let split = match is_import(&request) {
        true => Ok((request, Bytes::new())),
        false => split_body(request).await,
    };
    let (request, body) = match split {
        Ok(split) => split,
        Err(failure) => return failure.into_response(),
    };
    let uri = request.uri().clone();
    let headers: Vec<HeaderValue> = request.headers().get_all(HEADER).iter().cloned().collect();
    let mut response = next(request).await;
    let brought = || {
        let in_body = take_field(&body, METADATA)
            .ok()
            .and_then(|(text, _)| Tree::of(Lane::Bulk, text?, METADATA).ok());
        let in_body = in_body.map(|tree| without_null(tree.json)).filter(Value::is_object);
        let elsewhere =
            || RequestMetadata::read(Lane::Bulk, &uri, &headers).ok().map(|brought| brought.0.json);
        in_body.or_else(elsewhere).filter(Value::is_object).unwrap_or_default()
    };
    let told = response.extensions_mut().remove::<AnswerMetadata>();
    let header = match (response.extensions_mut().remove::<ApiError>(), told) {
        (Some(failure), _) => {
            let own = failure.field(METADATA).map(own_header_of);
            let failure = failure.with(METADATA, brought());
            let header = own.unwrap_or_else(|| header_of(&brought()));
            response = failure.into_response();
            header
        }
        (None, Some(AnswerMetadata(seen))) => own_header_of(&seen),
        (None, None) => header_of(&brought()),
    };
    if let Some(header) = header {
        response.headers_mut().insert(HEADER, header);
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn each_store_error_has_the_text_and_status_of_the_contract() {
        let contract = include_str!("../../../docs/reference/http.md");
        let seen = Seen::default;
        let errors = [
            (StoreError::NotFound(seen()), 404),
            (StoreError::Unseen { versions: Vec::new(), seen: seen() }, 409),
            (StoreError::Changed { versions: Vec::new(), seen: seen() }, 412),
            (StoreError::TooManyEdits, 400),
            (StoreError::SameKey, 400),
            (StoreError::TooManySiblings, 409),
            (StoreError::TooManyReplicas, 507),
            (StoreError::Full, 507),
            (StoreError::DiskFull, 507),
            (StoreError::Behind, 503),
            (StoreError::Joining, 503),
            (KeyError::TooLong.into(), 400),
            (KeyError::Reserved.into(), 400),
            (StoreError::NoKey, 400),
            (StoreError::Step, 400),
            (StoreError::Stopped, 503),
            (StoreError::CopiedLate, 504),
        ];
        for (error, status) in errors {
            // The library adds its own setting to this one.
            let text = if error == KeyError::TooLong.into() {
                "Key is too long".into()
            } else {
                error.to_string()
            };
            let row = format!("| {status} | `{text}` |");
            assert!(contract.contains(&row), "docs/reference/http.md has no row {row}");
            let response = ApiError::from(error).into_response();
            assert_eq!(response.status().as_u16(), status, "{row}");
        }
    }
}
