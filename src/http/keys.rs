//! The routes for many keys: list them, follow their changes, and write several at once.

use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::State;
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use serde_json::{Value, json};

use super::answer::{ApiError, Served, bad, flag_of, out_of_memory, parameters_of};
use super::budget::BUDGET;
use super::condition::condition_of;
use super::copies::Writer;
use super::dump;
use super::event_stream::{last_of, missed_event_of, opening, pass_on, position};
use super::metadata::{
    METADATA, RequestMetadata, advise_on_siblings, answer, explained, seen_of, told, wait_for_past,
};
use super::request_body::{Tree, take_field};
use super::sse::StreamEnd;
use super::store_routes::StoreRoutes;
use super::text::Text;
use crate::json::{self, TTL};
use crate::node::{Missed, Store};
use crate::proto::kv::condition::Condition;
use crate::proto::kv::request::{KeyChange, MAX_EDITS, Request, StoreError};
use crate::proto::kv::store::Listing;
use crate::proto::kv::write::{Edit, Edited, size_of};

/// The kind of the event that follows the initial keys of a watch.
const SYNCED: &str = "synced";
/// The id of a client that has only a part of the initial keys. No change has this number.
const UNSYNCED: u64 = 0;

/// Maximum bytes of a list that is answered from a copy of its entries. A longer one is read from a view.
const MAX_COPIED: usize = 256 << 10;

/// Bytes that a write of a batch takes beyond its key and value, until it is on disk: the request, the write, its
/// version, and its result.
const EDIT_BYTES: usize = 1 << 10;

/// The query of `GET /kvs`.
struct ListQuery {
    listing: Listing,
    watch: bool,
    /// Whether a watch begins with the keys that exist.
    initial: bool,
}

fn asked_of(uri: &Uri) -> Result<ListQuery, ApiError> {
    let mut parameters = parameters_of(uri)?;
    parameters.remove(METADATA);
    let values = flag_of(&mut parameters, "values")?;
    let watch = flag_of(&mut parameters, "watch")?;
    let initial = flag_of(&mut parameters, "initial")?;
    if initial && !watch {
        return Err(bad("initial goes with watch=true"));
    }
    let prefix = parameters.remove("prefix").unwrap_or_default();
    let other = parameters.keys().next().map(String::as_str).or(values.then_some("values"));
    if let Some(name) = other
        && watch
    {
        return Err(bad(format!("{name} does not go with watch=true")));
    }
    let limit = parameters.remove("limit").map(|limit| {
        let limit = limit.parse().ok().filter(|limit| *limit > 0);
        limit.ok_or_else(|| bad("limit is a number of keys, at least 1"))
    });
    let (after, limit) = (parameters.remove("after"), limit.transpose()?);
    Ok(ListQuery { listing: Listing { prefix, after, limit, values }, watch, initial })
}

/// Lists keys, or follows their changes.
pub async fn read(
    State(routes): State<Arc<StoreRoutes>>,
    uri: Uri,
    headers: HeaderMap,
    brought: RequestMetadata,
    body: Bytes,
) -> Served {
    let (peer, body) = (&routes.peer, brought.with_body(&body, &[METADATA])?);
    let ListQuery { listing, watch, initial } = asked_of(&uri)?;
    if watch {
        wait_for_past(peer, &body).await?;
        return self::watch(&routes, listing.prefix, initial, last_of(&headers)).await;
    }
    let seen = seen_of(peer, &body).await?;
    let (values, brings_metadata) = (listing.values, seen.is_some());
    let is_shown = values || brings_metadata;
    if let Some((entries, seen)) = peer.store().short_list(&listing, seen.clone()).await?
        && entries.iter().map(|(key, versions)| size_of(key, versions)).sum::<usize>() <= MAX_COPIED
    {
        let answer = dump::answer_short_list(&entries, values, is_shown.then_some(&seen));
        return Ok(told(answer, seen.to_metadata()));
    }
    let open = routes.views.open(peer, seen.clone()).await?;
    let seen = Store::seen_with(&open.view, &listing, seen).await?;
    let answer = dump::answer_list(open, &listing, is_shown.then_some(&seen));
    Ok(told(answer, seen.to_metadata()))
}

/// Answers with an event for each change of a key with this prefix. If `initial` is set, the keys
/// that exist come first. They are skipped for a resuming client that has had them all.
async fn watch(routes: &StoreRoutes, prefix: String, initial: bool, last: Option<u64>) -> Served {
    let StoreRoutes { peer, long_requests, views } = routes;
    let listing = Listing { prefix: prefix.clone(), values: true, ..Listing::default() };
    let watched = prefix.as_str().into();
    let show =
        move |change: &KeyChange| change.key.starts_with(&prefix).then(|| change_text(change));
    if !initial || last.is_some_and(|id| id != UNSYNCED) {
        let (follower, wakeup) = peer.store().changes_of(watched, last).await?;
        return long_requests.stream(|client| async move {
            client.send_all(opening(&follower)).await?;
            pass_on(follower, Some(wakeup), show, client).await
        });
    }
    let (follower, wakeup) = peer.store().changes_of(watched, None).await?;
    let open = views.open(peer, None).await?;
    let seen = Store::seen_with(&open.view, &listing, None).await?;
    long_requests.stream(|client| async move {
        // Keys of an interrupted listing may have been deleted since.
        client.send_all(last.and_then(|_| missed_event_of(Missed::Unknown))).await?;
        let mut event = position(UNSYNCED + 1);
        let entries = open.view.entries(&listing).take_while(|_| !open.has_to_end());
        let events = entries.map(|(key, versions)| {
            let change = KeyChange { seen: open.view.seen_with_key(&key), key, versions };
            std::mem::take(&mut event).text(change_text(&change))
        });
        client.send_all(events).await?;
        if open.has_to_end() {
            return Err(StreamEnd::Slow);
        }
        let listed = open.view.context().clone();
        drop(open);
        // Browsers deliver no event without data.
        let synced = json!({ METADATA: seen.to_metadata() });
        client.send(position(follower.number()).event(SYNCED).data(&synced)).await?;
        // The first changes may be older than the initial keys.
        let show_later = move |change: &KeyChange| {
            if change.seen.is_within(&listed) { None } else { show(change) }
        };
        pass_on(follower, Some(wakeup), show_later, client).await
    })
}

fn change_text(KeyChange { key, versions, seen }: &KeyChange) -> Text {
    let mut text = Text::with_capacity(128);
    text.push("{").name(METADATA).json(&seen.to_metadata()).name("key").json(key);
    text.key_values(versions, false).push("}");
    text
}

/// Parses the `if-match` and `if-none-match` fields of one write in a batch. They have the same
/// syntax as the HTTP headers.
fn condition_in(write: &Value) -> Result<Condition, String> {
    let mut headers = HeaderMap::new();
    for name in [header::IF_MATCH, header::IF_NONE_MATCH] {
        if let Some(tags) = write.get(name.as_str()) {
            let tags = tags.as_str().and_then(|tags| HeaderValue::from_str(tags).ok());
            headers.insert(&name, tags.ok_or_else(|| format!("has no text as {name}"))?);
        }
    }
    condition_of(&headers).map_err(|_| "has a condition that is neither * nor an ETag".to_owned())
}

/// Parses one write of a batch: its other fields, and the text of its value.
fn edit_of(write: &Value, value: Option<&[u8]>) -> Result<(Edit, Condition), String> {
    let Some(fields) = write.as_object() else { return Err("is no JSON object".to_owned()) };
    let known = |name: &&String| {
        matches!(name.as_str(), "key" | "value" | TTL | "delete" | "if-match" | "if-none-match")
    };
    if let Some(name) = fields.keys().find(|name| !known(name)) {
        return Err(format!("has the unknown field {name:?}"));
    }
    let key = fields.get("key").and_then(Value::as_str).filter(|key| !key.is_empty());
    let key = key.ok_or("has no key that is a text")?;
    let value = match (value, fields.get("delete")) {
        (None, Some(Value::Bool(true))) if fields.get(TTL).is_none_or(Value::is_null) => None,
        (None, Some(Value::Bool(true))) => {
            return Err(
                "has a ttl, but a delete is done at once; write the value with that ttl".to_owned()
            );
        }
        (Some(text), None | Some(Value::Bool(false))) if text != b"null" => {
            let value = json::value_of_text(text, fields.get(TTL));
            Some(value.map_err(|error| format!("cannot be done: {error}"))?)
        }
        _ => return Err("needs either a value or \"delete\": true".to_owned()),
    };
    Ok((Edit { key: key.into(), value }, condition_in(write)?))
}

/// Makes all writes of a request, or none.
pub async fn write(
    State(routes): State<Arc<StoreRoutes>>,
    writer: Writer,
    brought: RequestMetadata,
    body: Bytes,
) -> Served {
    let (writes, rest) = take_field(&body, "writes")?;
    let (peer, body) = (&routes.peer, brought.with_body(&rest, &["writes", METADATA])?);
    let Some(writes) = writes.filter(|writes| writes.starts_with(b"[")) else {
        return Err(bad(
            "writes has to be a list of {\"key\", \"value\"} or {\"key\", \"delete\": true}",
        ));
    };
    let count = json::items(writes).take(MAX_EDITS + 1).count();
    if count > MAX_EDITS {
        return Err(StoreError::TooManyEdits.into());
    }
    let _charge = BUDGET.try_charge(count * EDIT_BYTES).ok_or_else(out_of_memory)?;
    let mut edits = Vec::with_capacity(count);
    for (index, write) in json::items(writes).enumerate() {
        let (value, rest) = json::take_field(write, "value");
        let edit = edit_of(&Tree::of(&rest, "a write")?.json, value);
        edits.push(edit.map_err(|why| bad(format!("writes[{index}] {why}")))?);
    }
    let seen = seen_of(peer, &body).await?;
    let write_all = |store: Store| async move { store.ask(Request::AllIf(edits), seen).await };
    let done = match writer.write(&routes, write_all).await? {
        Ok(done) => done,
        Err(error) => return Err(explained(peer, error, "").await),
    };
    let results = done.edited.iter().map(|edited| match edited {
        Edited::Created(_) => "created",
        Edited::Replaced(_) => "replaced",
        Edited::Deleted(_) => "deleted",
        Edited::Absent => "absent",
    });
    let results: Vec<&str> = results.collect();
    let mut outcome = json!({ "results": results, METADATA: done.seen.to_metadata() });
    if !done.beside.is_empty() {
        outcome["siblings"] = done.beside.iter().map(|key| Value::from(&**key)).collect();
        advise_on_siblings(&mut outcome, &body);
    }
    Ok(answer(StatusCode::OK, &outcome))
}
