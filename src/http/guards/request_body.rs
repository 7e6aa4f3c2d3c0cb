//! Reads the body of a request within the limits and the budget, and parses it.
//!
//! A request with an undocumented body, parameter or field gets an error and changes nothing
//! (docs/reference/http.md).

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, BodyDataStream, Bytes, HttpBody};
use axum::extract::{MatchedPath, Request};
use axum::http::{StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use serde_json::Value;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_stream::StreamExt;

use super::budget::{BUDGET, Budget, Charge};
use crate::http::answer::{
    ApiError, BodyCharge, OverLimit, bad, is_import, out_of_memory, parameters_of, prefix_of,
    reserve,
};
use crate::http::code::Code;
use crate::http::json::{self, NotExactly, Structure, Taken};
use crate::http::openapi;
use crate::http::route::Route;
use crate::http::server::lanes::{Lane, WantedLane};
use crate::proto::base::limits::Limit;

/// Maximum size of a body in bytes. It is the maximum size of a value and of a message.
pub(crate) const MAX_BODY: usize = 1 << 20;
/// Further bytes of a valid body, for the key, the metadata and the other fields around a value of
/// the greatest size.
const AROUND_VALUE: usize = 16 << 10;
/// Bytes of a body that are read at most.
const MAX_READ_BODY: usize = MAX_BODY + AROUND_VALUE;
/// The same for `POST /gossip`, whose payload may be in Base64.
const MAX_READ_MESSAGE: usize = MAX_BODY.div_ceil(3) * 4 + AROUND_VALUE;
/// Byte and time limits for draining an oversized body before the error is sent.
const MAX_DRAINED: usize = 32 << 20;
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// Time that a client has to send the body of its request. Each `SLOWEST_RATE` bytes that arrive
/// add a second.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);
const SLOWEST_RATE: f64 = 4_096.0;
/// Number of copies of its body that a request holds once that is whole: the body, and its value or
/// payload.
const BODY_COPIES: usize = 2;
/// Maximum number of objects in a request outside of its values. An object takes 600 bytes in a
/// tree, and no field but the metadata has one.
const MAX_OBJECTS: usize = 16;
/// Maximum bytes of a request outside of its values. The metadata of 10,000 replicas has half as
/// many.
const MAX_STRUCTURE_BYTES: usize = 128 << 10;
/// Bytes that a tree of JSON and its copies may take for each byte of its structure.
const TREE_BYTES: usize = 200;
/// Bytes of structure up to which the budget refuses no tree of a claim. The longest metadata has
/// fewer.
const CLAIM_STRUCTURE_BYTES: usize = 1 << 10;

pub(crate) fn too_long() -> ApiError {
    ApiError::new(Code::BodyTooLarge, format!("a body has at most {MAX_BODY} bytes"))
}

/// A request whose body is charged to the budget until `charge` is dropped.
pub(crate) struct ChargedRequest {
    pub request: Request,
    pub charge: BodyCharge,
}

/// A request whose body has arrived, and a copy of that body.
pub(crate) struct BufferedRequest {
    pub request: Request,
    pub body: Bytes,
}

/// Reads the whole body of a request before its handler runs, and charges it to the clients'
/// budget of memory. The body of an import is left unread, because its handler streams it.
/// `over_limit` counts a body that is too long.
pub(crate) async fn with_whole_body(
    over_limit: &OverLimit,
    request: Request,
) -> Result<ChargedRequest, ApiError> {
    let mut charge = BodyCharge::default();
    if Route::of(request.method(), request.uri()).streams_body {
        return Ok(ChargedRequest { request, charge });
    }

    let buffered = read_body(request, &mut charge).await;
    if buffered.as_ref().is_err_and(|failure| failure.status() == StatusCode::PAYLOAD_TOO_LARGE) {
        over_limit(Limit::Body);
    }
    let BufferedRequest { request, body } = buffered?;

    // The handler copies the value or payload out of the body, so the charge covers that copy too.
    // The argument 0 means that no more of the body will arrive. A short body is covered by the
    // fixed charge of its connection.
    if body.len() > BodyCharge::SHORT {
        charge.raise_to(BODY_COPIES * body.len(), 0).await?;
    }
    Ok(ChargedRequest { request, charge })
}

/// Returns the request and a copy of its body.
///
/// # Errors
///
/// If the body is too long, ends too early or arrives too slowly.
pub(crate) async fn split_body(request: Request) -> Result<BufferedRequest, ApiError> {
    read_body(request, &mut BodyCharge::default()).await
}

/// Reads the whole body of a request into memory. `charge` grows as the bytes arrive. Fails if the
/// body is too long, ends too early or arrives too slowly, or if the budget of memory has no room
/// for it.
async fn read_body(request: Request, charge: &mut BodyCharge) -> Result<BufferedRequest, ApiError> {
    if request.body().is_end_stream() {
        return Ok(BufferedRequest { request, body: Bytes::new() });
    }

    // A body that is too long is normally read to its end, so that its client gets the error. One
    // that declares more than would ever be read is refused at once.
    let (parts, body) = request.into_parts();
    let declared = parts.headers.get(header::CONTENT_LENGTH);
    let declared = declared.and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
    if declared.is_some_and(|length| length > (MAX_BODY + MAX_DRAINED) as u64) {
        return Err(too_long());
    }

    let most = if parts.uri.path().ends_with("/gossip") { MAX_READ_MESSAGE } else { MAX_READ_BODY };
    let length = body.size_hint().exact().map(|length| length.min(most as u64) as usize);
    let mut body = body.into_data_stream();

    // The first read sends `100 Continue` to a client that waits for it. If the budget is nearly
    // used up, `reserve(0)` waits for room before that, so that a refusal comes before the body.
    let awaits_continue = parts.headers.contains_key(header::EXPECT);
    let is_long = length > Some(BodyCharge::SHORT);
    if awaits_continue && is_long && BUDGET.is_short() {
        reserve(0).await?;
    }

    match read_parts(&mut body, length, most, parts.extensions.get(), charge).await {
        Ok(bytes) => {
            let request = Request::from_parts(parts, Body::from(bytes.clone()));
            Ok(BufferedRequest { request, body: bytes })
        }
        Err(failure) => {
            // The bytes so far are gone, so their charge ends.
            *charge = BodyCharge::default();
            // Many clients read the answer only after they have sent the whole body. A body that
            // has timed out gets no more time.
            if failure.status() != StatusCode::REQUEST_TIMEOUT {
                discard(&mut body).await;
            }
            Err(failure)
        }
    }
}

/// Collects the parts of a body within the limits on its size and time. `charge`, its share of the
/// clients' budget of memory, grows with them.
///
/// `length` is that of the whole body, if it is known, and `most` its limit. `lane` is set if the
/// request runs on the threads that are reserved for locks or health checks, which take only short
/// bodies.
async fn read_parts(
    body: &mut BodyDataStream,
    length: Option<usize>,
    most: usize,
    lane: Option<&Arc<WantedLane>>,
    charge: &mut BodyCharge,
) -> Result<Bytes, ApiError> {
    let mut bytes = Vec::new();
    let mut deadline = Instant::now() + BODY_TIMEOUT;
    let late = |_| ApiError::new(Code::RequestTimeout, "the body did not come");

    while let Some(part) = timeout_at(deadline, body.next()).await.map_err(late)? {
        let part = part.map_err(|_| bad("the body ends too early"))?;
        let arrived = bytes.len() + part.len();
        let paused = Instant::now();
        if arrived > most {
            return Err(too_long());
        }

        // A body in one part needs no copy.
        let is_whole = bytes.is_empty() && Some(arrived) == length && body.is_end_stream();
        if is_whole {
            return Ok(part);
        }

        // A long body moves to the threads for ordinary requests. The charge may wait for room.
        if let Some(lane) = lane
            && !lane.get().takes_body(arrived as u64)
        {
            lane.enter(Lane::Bulk).await;
        }
        charge.raise_to(arrived, BODY_COPIES * length.unwrap_or(most)).await?;

        // Those waits do not count against the client, and each part earns it more time.
        deadline += paused.elapsed() + Duration::from_secs_f64(part.len() as f64 / SLOWEST_RATE);

        // The buffer gets its whole length at once. The pages that no byte has reached take no
        // memory.
        bytes.reserve_exact(length.unwrap_or(0).saturating_sub(bytes.len()));
        bytes.extend_from_slice(&part);
    }
    Ok(bytes.into())
}

/// Discards the rest of a body, up to a limit. Many clients read the answer only after they have
/// sent the whole body.
pub(crate) async fn discard(body: &mut BodyDataStream) {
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
pub(crate) async fn as_documented(request: Request, next: Next) -> Response {
    match without_unknown(request).await {
        Ok(request) => next.run(request).await,
        Err(failure) => failure.into_response(),
    }
}

/// Checks a request against the OpenAPI description of its operation. Returns the request, unless
/// it has an unknown query parameter, or fields in a body that the operation does not take.
async fn without_unknown(request: Request) -> Result<Request, ApiError> {
    // The description lists an operation under the pattern of its route, such as `/kvs/{*key}`,
    // without the path below which a program has nested the routes.
    let pattern = request.extensions().get::<MatchedPath>();
    let pattern = pattern.and_then(|pattern| pattern.as_str().strip_prefix(prefix_of(&request)));
    let of_route = pattern.and_then(|pattern| openapi::takes(request.method(), pattern));
    // `/kvs/export` and `/kvs/import` match that pattern too, but the description lists their own
    // parameters under the exact path.
    let of_path = openapi::takes(request.method(), request.uri().path());

    let parameters = parameters_of(request.uri())?;
    for name in parameters.keys() {
        let is_known = of_route.iter().chain(&of_path).any(|input| input.query.contains(name));
        if !is_known {
            return Err(ApiError::new(
                Code::UnknownParameter,
                format!("unknown query parameter {name:?}"),
            ));
        }
    }

    // If the operation takes a body, its handler checks the fields. Otherwise no field is allowed.
    if of_route.is_some_and(|input| input.body) || is_import(&request) {
        return Ok(request);
    }
    let BufferedRequest { request, body } = split_body(request).await?;
    body_of(&body, &[])?;
    Ok(request)
}

/// Removes the byte order mark that some editors and programs add.
pub(crate) fn without_mark(text: &[u8]) -> &[u8] {
    text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(text)
}

/// Parses a body as JSON. An empty body is null.
///
/// # Errors
///
/// 400 if it is not JSON, if `json::exactly` rejects it, or if a field is not in `known`.
pub(crate) fn body_of(bytes: &[u8], known: &[&str]) -> Result<Tree, ApiError> {
    body_in(Lane::Bulk, bytes, known)
}

/// As [`body_of`], for a request in this lane.
pub(crate) fn body_in(lane: Lane, bytes: &[u8], known: &[&str]) -> Result<Tree, ApiError> {
    let text = without_mark(bytes);
    if text.is_empty() {
        return Ok(Tree::NULL);
    }

    // The names of the fields are checked before the size of the tree, because a misspelt `value`
    // may have any structure.
    let mut unknown = None;
    let checked = json::each_field(text, &mut |name, _| {
        if !known.contains(&name.as_str()) {
            unknown.get_or_insert(name);
        }
    });
    checked.map_err(not_json)?;

    match unknown {
        Some(name) => Err(ApiError::new(Code::UnknownField, format!("unknown field {name:?}"))),
        None => Tree::of(lane, text, "the body"),
    }
}

/// The error for a body with wrong syntax.
pub(crate) fn not_json(error: serde_json::Error) -> ApiError {
    bad(format!("the body {}", NotExactly::NotJson(error)))
}

/// A tree of JSON that is charged to the budget.
#[derive(Debug)]
pub(crate) struct Tree {
    pub json: Value,
    _charge: Option<Charge>,
}

impl Tree {
    /// Parses JSON as [`json::exactly`] does. `what` names the text in an error.
    pub(crate) fn of(lane: Lane, text: &[u8], what: &str) -> Result<Self, ApiError> {
        let _charge = Self::charge(lane, text, what)?;
        let json = json::exactly(text).map_err(|error| bad(format!("{what} {error}")))?;
        Ok(Self { json, _charge })
    }

    /// Charges the tree of a text that is about to be parsed.
    pub(crate) fn charge(lane: Lane, text: &[u8], what: &str) -> Result<Option<Charge>, ApiError> {
        Self::charge_to(&BUDGET, lane, text, what)
    }

    /// Charges the clients' `budget` of memory for parsing a text of JSON, whose tree takes many
    /// times the bytes of the text. None if the tree is so small that the fixed charge of its
    /// connection covers it. Fails if the text has too much structure, or the budget has no room.
    fn charge_to(
        budget: &'static Budget,
        lane: Lane,
        text: &[u8],
        what: &str,
    ) -> Result<Option<Charge>, ApiError> {
        // `bytes` leaves out white space, and the content of strings and numbers. The field `value`
        // of a write to the store may have any structure, because the caller has taken it out of
        // the text.
        let Structure { objects, bytes } = Structure::of(text);
        if objects > MAX_OBJECTS || bytes > MAX_STRUCTURE_BYTES {
            return Err(bad(format!(
                "{what} has too many objects or items outside of a value; split a long list into several requests"
            )));
        }

        let tree_bytes = TREE_BYTES * bytes;
        if tree_bytes <= BodyCharge::SHORT {
            return Ok(None);
        }

        // A request that takes, renews or releases a lock must not fail because of other clients.
        // So its small tree is charged even if that exceeds the budget.
        if lane == Lane::Claims && bytes <= CLAIM_STRUCTURE_BYTES {
            return Ok(Some(budget.charge(tree_bytes)));
        }
        budget.try_charge(tree_bytes).map(Some).ok_or_else(out_of_memory)
    }

    pub(crate) const NULL: Self = Self { json: Value::Null, _charge: None };
}

impl Deref for Tree {
    type Target = Value;

    fn deref(&self) -> &Value {
        &self.json
    }
}

/// Takes a field out of a body, so that no tree is built of it. Returns its text, and the body with
/// null in its place.
///
/// # Errors
///
/// 400 if the body is not JSON.
pub(crate) fn take_field<'a>(body: &'a [u8], name: &str) -> Result<Taken<'a>, ApiError> {
    let body = without_mark(body);
    if body.is_empty() {
        return Ok(Taken { text: None, rest: body.into() });
    }
    json::take_field(body, name).map_err(not_json)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::kv::metadata::MAX_METADATA;

    #[test]
    fn an_exhausted_budget_refuses_no_metadata_of_a_claim() {
        let exhausted: &Budget = Box::leak(Box::new(Budget::new(0)));
        let takes = |lane, entries: usize| {
            let metadata: Value =
                (0..entries).map(|run| (format!("1.2.3.4:5@{run:03}"), 1)).collect();
            Tree::charge_to(exhausted, lane, metadata.to_string().as_bytes(), "it").is_ok()
        };
        let most = MAX_METADATA / r#""1.2.3.4:5@678":1,"#.len();
        assert!(takes(Lane::Claims, most) && !takes(Lane::Bulk, most));
        assert!(!takes(Lane::Claims, 2 * most));
    }
}
