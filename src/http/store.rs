//! The routes of a single key.

pub(super) mod condition;
pub(super) mod copies;
pub(super) mod dump;
pub(super) mod errors;
pub(super) mod export;
pub(super) mod fence;
pub(super) mod import;
mod import_batch;
pub(super) mod import_lines;
mod import_report;
pub(super) mod key_watch;
pub(super) mod keys;
pub(super) mod metadata;
mod prefixes;
mod progress;
mod pruning;
pub(super) mod store_routes;

use std::cmp::Ordering;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, Request, State};
use axum::http::{HeaderMap, HeaderName, StatusCode, Uri, header};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, put};
use bytes::Bytes;
use serde_json::{Value, json};

use self::condition::condition_of;
use self::copies::{Writer, note_one_copy};
use self::errors::explained;
use self::export::{EXPORT, export};
use self::fence::Fence;
use self::metadata::{
    METADATA, RequestMetadata, advise_on_siblings, answer, attach_metadata, seen_of, with_metadata,
};
use self::store_routes::StoreRoutes;
use super::answer::accept;
use super::answer::text::Text;
use super::answer::{
    ApiError, IMPORT, LINES, Served, bad, etag, flag_of, is_import, is_of_key, ok, parameters_of,
    path_of, text_of, wrong_method,
};
use super::guards::request_body::{as_documented, discard, take_field};
use crate::http::code::Code;
use crate::http::json::{self, TTL, Taken};
use crate::node::{PeerHandle, Store};
use crate::proto::base::version_vector::{Seen, VersionVector};
use crate::proto::kv::condition::{Condition, ETag};
use crate::proto::kv::request::{KeyError, Reply, StoreError, check_key, check_new_key};
use crate::proto::kv::store::{MAX_KEY, RESERVED_KEY};
use crate::proto::kv::write::Edit;
use crate::proto::kv::{request, value};
use crate::proto::machine::event::Severity;

type KeyPath = Result<Path<String>, PathRejection>;

/// Headers that make a request conditional. `If-Match` and `If-None-Match` are supported for single
/// keys, and `If-Range` nowhere. Conditions on dates are ignored, as HTTP requires for resources
/// without dates (RFC 9110, sections 13.1.3 and 13.1.4).
const CONDITIONS: [HeaderName; 3] = [header::IF_MATCH, header::IF_NONE_MATCH, header::IF_RANGE];

/// Returns all routes of the store.
pub(crate) fn routes() -> Router<Arc<StoreRoutes>> {
    let key = put(write).get(read).delete(delete_key).post(post_to_key);
    // Each answer of these routes gets causal metadata, also a refusal of the request's form.
    let keys = Router::new()
        .route("/kvs", get(keys::read).post(keys::write).delete(prefixes::delete))
        .route("/kvs/sync", get(whole).put(reserved).delete(delete_reserved))
        .route("/kvs/{*key}", key)
        .route("/replica/kvs/{*key}", put(relayed_write).delete(relayed_delete))
        .route_layer(from_fn(move |request, next| {
            with_metadata(request, |request| check_form(request, next))
        }));

    let lost_writes = Router::new()
        .route("/lost-writes", delete(Fence::give_up))
        .route_layer(from_fn(as_documented));
    keys.merge(lost_writes)
}

/// Passes a request on, unless it has a condition, parameter or body that its path does not take.
async fn check_form(request: Request, next: Next) -> Response {
    let is_of_one_key = is_of_key(request.uri().path()) && !is_import(&request);
    if let Err(failure) = refuse_conditions(request.headers(), is_of_one_key) {
        // The body of an import is not read yet.
        discard(&mut request.into_body().into_data_stream()).await;
        return failure.into_response();
    }
    as_documented(request, next).await
}

/// Refuses unsupported conditions. If they were ignored, a write could happen that the client
/// wanted to prevent.
fn refuse_conditions(headers: &HeaderMap, is_of_one_key: bool) -> Result<(), ApiError> {
    for condition in CONDITIONS {
        let is_supported = is_of_one_key && condition != header::IF_RANGE;
        if !is_supported && headers.contains_key(&condition) {
            let what = format!("{condition} is not served; nothing was done");
            return Err(ApiError::new(Code::UnsupportedCondition, what));
        }
    }
    Ok(())
}

/// Makes a value of the text of the field `value`, and the other fields of the body.
fn value_of(text: Option<&[u8]>, body: &Value) -> Result<value::Value, ApiError> {
    match text {
        None | Some(b"null") => Err(bad("PUT request does not specify a value").with(
            "reason",
            "the body has to be JSON with the field value, which is anything but null, such as \
             {\"value\": \"blue\"}",
        )),
        Some(text) => json::value_of_text(text, body.get(TTL)).map_err(bad),
    }
}

/// Sets the `ETag` header of a response.
fn tagged(mut response: Response, tag: ETag) -> Response {
    response.headers_mut().insert(header::ETAG, etag(tag));
    response
}

/// Answers `PUT /kvs/KEY`: writes a value, which replaces the versions of the key that the client
/// has seen. The client's causal metadata names those. Other versions stay beside the new one as
/// siblings.
async fn write(
    State(routes): State<Arc<StoreRoutes>>,
    writer: Writer,
    headers: HeaderMap,
    key: KeyPath,
    sent_metadata: RequestMetadata,
    body: Bytes,
) -> Served {
    // The value is taken out as text, because a tree of JSON would take many times its bytes.
    let Taken { text, rest } = take_field(&body, "value")?;
    let body = sent_metadata.with_body(&rest, &["value", TTL, METADATA])?;
    let value = value_of(text, &body)?;
    let key = path_of(key)?;
    let condition = condition_of(&headers)?;

    // Only the limit of all peers is checked here. The store itself checks this peer's own limit
    // (`--max-key-bytes`). `explained` adds that limit to the error of a long key.
    if let Err(error) = check_new_key(&key, MAX_KEY) {
        return Err(explained(&routes.peer, error, &key).await);
    }

    let seen = seen_of(&routes.peer, &body).await?;
    let name = key.as_str();
    let put = |store: Store| async move { store.put_if(condition, name, value, seen).await };
    let written = match writer.write(&routes, put).await? {
        Ok(written) => written,
        Err(error) => return Err(explained(&routes.peer, error, &key).await),
    };

    let status = if written.created { StatusCode::CREATED } else { StatusCode::OK };
    let result = if written.created { "created" } else { "replaced" };
    let mut outcome = json!({ "result": result, METADATA: written.seen.to_metadata() });
    note_one_copy(&mut outcome, written.copies);
    if written.siblings {
        outcome["siblings"] = true.into();
        advise_on_siblings(&mut outcome, &body);
    }
    Ok(tagged(answer(status, &outcome), written.tag))
}

/// Answers `GET /kvs/KEY` with the value of a key, and any concurrently written values (siblings).
/// The replica first waits for the writes that the client has seen. If the client names a lock that
/// it holds (`fence`), the read fails once that lock is lost.
///
/// The same route serves `GET /kvs/export`, the backup of the whole store.
async fn read(
    State(routes): State<Arc<StoreRoutes>>,
    uri: Uri,
    headers: HeaderMap,
    key: KeyPath,
    sent_metadata: RequestMetadata,
    body: Bytes,
) -> Served {
    let mut parameters = parameters_of(&uri)?;
    let fence = Fence::take(&mut parameters)?;
    let with_versions = flag_of(&mut parameters, "versions")?;
    // Only the frame shows an import that an export has left keys out.
    let prefix = parameters.remove("prefix");
    let is_framed = flag_of(&mut parameters, "framed")? || prefix.is_some();
    let condition = condition_of(&headers)?;
    let seen = sent_metadata.seen(&routes.peer, &body).await?;
    let key = path_of(key)?;

    // `/kvs/export` is both the backup path and a valid key. The client chooses the backup by
    // preferring JSON lines in `Accept`, with `prefix`, or with `framed`, which adds a first and a
    // last line to it. For any other key, a guard has already refused both as unknown parameters.
    let exported = prefix.as_deref().unwrap_or_default();
    let export = |seen| Box::pin(export(&routes, seen, exported, is_framed));
    let lines_or_json =
        (key == EXPORT).then(|| accept::compare(&headers, LINES, "application/json"));
    if is_framed || lines_or_json == Some(Ordering::Greater) {
        let settle = |store: Store| async move { store.settle(None).await };
        if fence.names_claim() {
            fence.run(routes.peer.store(), settle).await??;
        }
        return export(seen).await;
    }

    // If `Accept` does not decide, a client that sends metadata or names a lock means the key. Any
    // other client gets the key if it exists, and otherwise the backup.
    let may_export =
        lines_or_json == Some(Ordering::Equal) && seen.is_none() && !fence.names_claim();
    let get = |store: Store| async move { store.get(key, seen).await };
    let found = match fence.run(routes.peer.store(), get).await? {
        Err(StoreError::NotFound(_)) if may_export => return export(None).await,
        found => found?,
    };

    // A failed `If-Match` (`condition.is`) is a 412, and a failed `If-None-Match` a 304.
    let versions = found.versions;
    let seen = found.seen;
    let tag = ETag::of(&versions);
    if condition.is.as_ref().is_some_and(|tags| !tags.name(&versions)) {
        return Err(StoreError::Changed { versions, seen }.into());
    }
    if !condition.holds(&versions) {
        return Ok(tagged(
            attach_metadata(StatusCode::NOT_MODIFIED.into_response(), seen.to_metadata()),
            tag,
        ));
    }

    let metadata = seen.to_metadata();
    let mut text = Text::with_capacity(512);
    text.push("{").name(METADATA).json(&metadata);
    // With `false`, the list `siblings` is left out if the key has only one value.
    text.name("result").json("found").key_values(&versions, false);
    if with_versions {
        text.name("versions").versions(&versions);
    }
    text.push("}");
    Ok(tagged(attach_metadata(text_of(StatusCode::OK, text), metadata), tag))
}

/// Imports a backup. Among key paths, only `/kvs/import` accepts POST. For other methods, `import`
/// is an ordinary key.
async fn post_to_key(
    State(routes): State<Arc<StoreRoutes>>,
    uri: Uri,
    writer: Writer,
    sent_metadata: RequestMetadata,
    body: Body,
) -> Served {
    match uri.path() {
        IMPORT => import::import(&routes, &uri, &writer, &sent_metadata, body).await,
        _ => Err(wrong_method().await),
    }
}

/// Answers `DELETE /kvs/KEY`: deletes the versions of the key that the client has seen.
async fn delete_key(
    State(routes): State<Arc<StoreRoutes>>,
    writer: Writer,
    headers: HeaderMap,
    key: KeyPath,
    sent_metadata: RequestMetadata,
    body: Bytes,
) -> Served {
    let condition = condition_of(&headers)?;
    let seen = sent_metadata.seen(&routes.peer, &body).await?;
    let key = path_of(key)?;
    deleted(writer.write(&routes, |store| delete_if(store, condition, key, seen)).await?)
}

async fn delete_if(store: Store, condition: Condition, key: String, seen: Option<Seen>) -> Reply {
    let edit = Edit { key: key.into(), value: None };
    store.ask(request::Request::Edit(edit, condition), seen).await
}

/// The answer to a delete. `siblings` shows that values remain which the client had not seen.
fn deleted(reply: Reply) -> Served {
    let done = reply?;
    let mut body = json!({ "result": "deleted", METADATA: done.seen.to_metadata() });
    note_one_copy(&mut body, done.copies);
    if !done.beside.is_empty() {
        body["siblings"] = true.into();
    }
    Ok(answer(StatusCode::OK, &body))
}

/// Refuses to write the key `sync`. Its path answers with the whole store, so the key could not be
/// read.
async fn reserved() -> ApiError {
    StoreError::from(KeyError::Reserved).into()
}

/// Deletes the key `sync`, which an older version or another implementation may have written.
async fn delete_reserved(
    State(routes): State<Arc<StoreRoutes>>,
    sent_metadata: RequestMetadata,
    body: Bytes,
) -> Served {
    let seen = sent_metadata.seen(&routes.peer, &body).await?;
    let reply =
        delete_if(routes.store(), Condition::default(), RESERVED_KEY.to_owned(), seen).await;
    match deleted(reply) {
        Err(failure) if failure.status() == StatusCode::NOT_FOUND => Err(reserved().await),
        deleted => deleted,
    }
}

/// Parses the version vector of a write that another replica relays, which is in the field for the
/// metadata. None if the body has no metadata.
fn clock_of(body: &Value) -> Result<Option<VersionVector>, ApiError> {
    if !body.is_object() && !body.is_null() {
        return Err(bad("the body has to be a JSON object"));
    }

    // Other implementations may use any name for a replica.
    match Seen::from_json(body.get(METADATA).unwrap_or(&Value::Null), |_| true) {
        Ok(Some(seen)) if !seen.clock.is_sane() => Err(bad("causal-metadata has no sane names")),
        // The other parts belong to the metadata of a client.
        Ok(Some(Seen { clock, extra, floor, .. }))
            if extra.is_empty() && floor.is_empty() && !clock.is_empty() =>
        {
            Ok(Some(clock))
        }
        Ok(None) => Ok(None),
        Ok(_) => Err(bad("a relayed write carries its own clock as causal-metadata")),
        Err(error) => Err(bad(error.to_string())),
    }
}

/// Checks the hash of a relayed value, if there is one.
fn check_cid(
    peer: &PeerHandle,
    key: &str,
    value: &value::Value,
    body: &Value,
) -> Result<(), ApiError> {
    if json::optional(body, "cid").is_none_or(|cid| *cid == value.cid().to_string()) {
        return Ok(());
    }

    let reason = "the cid is not that of the value";
    let keys = vec![("key", key.to_owned()), ("reason", reason.to_owned())];
    peer.log().note(Severity::Warn, "write refused", keys);
    Err(bad(reason))
}

/// Parses the key of a relayed write. It may exceed this peer's `--max-key-bytes`.
fn relayed_key_of(key: KeyPath) -> Result<String, ApiError> {
    let key = path_of(key)?;
    check_key(&key, MAX_KEY).map_err(StoreError::from)?;
    Ok(key)
}

/// Answers `PUT /replica/kvs/KEY`: applies a write that another replica relays with the write's own
/// version vector. Without one it becomes a write of this replica.
async fn relayed_write(
    State(routes): State<Arc<StoreRoutes>>,
    key: KeyPath,
    sent_metadata: RequestMetadata,
    body: Bytes,
) -> Served {
    let Taken { text, rest } = take_field(&body, "value")?;
    let body = sent_metadata.with_body(&rest, &["value", "cid", METADATA])?;
    let value = value_of(text, &body)?;
    let key = relayed_key_of(key)?;
    let clock = clock_of(&body)?;
    check_cid(&routes.peer, &key, &value, &body)?;

    match clock {
        Some(clock) => routes.store().relay(key, Some(value), clock).await?,
        None => _ = routes.store().put(key, value, None).await?,
    }
    Ok(ok(&json!({ "result": "updated" })))
}

/// Answers `DELETE /replica/kvs/KEY`: applies a delete that another replica relays with the
/// delete's own version vector. Without one it becomes a delete of this replica. A key that is
/// absent counts as deleted.
async fn relayed_delete(
    State(routes): State<Arc<StoreRoutes>>,
    key: KeyPath,
    sent_metadata: RequestMetadata,
    body: Bytes,
) -> Served {
    let body = sent_metadata.with_body(&body, &[METADATA])?;
    let key = relayed_key_of(key)?;
    let clock = clock_of(&body)?;

    let deleted = match clock {
        Some(clock) => routes.store().relay(key, None, clock).await,
        None => routes.store().delete(key, None).await.map(drop),
    };
    match deleted {
        Ok(()) | Err(StoreError::NotFound(_)) => Ok(ok(&json!({ "result": "deleted" }))),
        Err(error) => Err(error.into()),
    }
}

/// Answers `GET /kvs/sync` with the whole store.
async fn whole(
    State(routes): State<Arc<StoreRoutes>>,
    sent_metadata: RequestMetadata,
    body: Bytes,
) -> Served {
    let seen = sent_metadata.seen(&routes.peer, &body).await?;
    let open = routes.views.open(&routes.peer, seen).await?;
    let metadata = open.view.seen_with_all(None).to_metadata();
    Ok(attach_metadata(dump::answer_all(open), metadata))
}
