//! The routes for many keys: list them, follow their changes, and write several at once.

use axum::body::Bytes;
use axum::extract::State;
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use axum::response::sse::Event;
use serde_json::{Value, json};

use super::answer::{ApiError, Served, bad, flag_of, parameters_of};
use super::condition::condition_of;
use super::copies::store_for;
use super::dump;
use super::event_stream::{Followers, last_of, missed_event_of, opening, position};
use super::metadata::{
    METADATA, RequestMetadata, advise_on_siblings, answer, explained, seen_of, shown, told,
    wait_for_past,
};
use crate::json::{TTL, parse_value};
use crate::node::{Missed, PeerHandle, Store};
use crate::proto::kv::condition::Condition;
use crate::proto::kv::request::{KeyChange, Request};
use crate::proto::kv::store::Listing;
use crate::proto::kv::write::{Edit, Edited};

/// The kind of the event that follows the initial keys of a watch.
const SYNCED: &str = "synced";
/// The id of a client that has only a part of the initial keys. No change has this number.
const UNSYNCED: u64 = 0;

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
    if let Some(name) = other.filter(|_| watch) {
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
    State(peer): State<PeerHandle>,
    followers: Followers,
    uri: Uri,
    headers: HeaderMap,
    brought: RequestMetadata,
    body: Bytes,
) -> Served {
    let body = brought.with_body(&body, &[METADATA])?;
    let ListQuery { listing, watch, initial } = asked_of(&uri)?;
    if watch {
        wait_for_past(&peer, &body).await?;
        let last = last_of(&headers);
        return self::watch(&peer, &followers, listing.prefix, initial, last).await;
    }
    let seen = seen_of(&peer, &body).await?;
    let (values, brings_metadata) = (listing.values, seen.is_some());
    let is_shown = values || brings_metadata;
    if let Some((entries, seen)) = peer.store().short_list(&listing, seen.clone()).await? {
        let answer =
            dump::answer_list(|| entries.clone().into_iter(), values, is_shown.then_some(&seen));
        return Ok(told(answer, seen.to_metadata()));
    }
    let view = peer.store().view(seen.clone()).await?;
    let seen = Store::seen_with(&view, &listing, seen).await?;
    Ok(told(
        dump::answer_list(|| view.entries(&listing), values, is_shown.then_some(&seen)),
        seen.to_metadata(),
    ))
}

/// Answers with an event for each change of a key with this prefix. If `initial` is set, the keys
/// that exist come first. They are skipped for a resuming client that has had them all.
async fn watch(
    peer: &PeerHandle,
    followers: &Followers,
    prefix: String,
    initial: bool,
    last: Option<u64>,
) -> Served {
    let listing = Listing { prefix: prefix.clone(), values: true, ..Listing::default() };
    let show =
        move |change: &KeyChange| change.key.starts_with(&prefix).then(|| change_json(change));
    if !initial || last.is_some_and(|id| id != UNSYNCED) {
        let follower = peer.store().changes(last).await?;
        let first = opening(&follower);
        return followers.answer(follower, first, show);
    }
    let follower = peer.store().changes(None).await?;
    let view = peer.store().view(None).await?;
    let seen = Store::seen_with(&view, &listing, None).await?;
    // Keys of an interrupted listing may have been deleted since.
    let gap = last.and_then(|_| missed_event_of(Missed::Unknown));
    // Browsers deliver no event without data.
    let synced = json!({ METADATA: seen.to_metadata() }).to_string();
    let synced = position(follower.number()).event(SYNCED).data(synced);
    let keys = view.entries(&listing).enumerate().map(move |(index, (key, versions))| {
        let change = change_json(&KeyChange { key, versions, seen: seen.clone() });
        let event = if index == 0 { position(UNSYNCED + 1) } else { Event::default() };
        event.data(change.to_string())
    });
    let listed = view.context().clone();
    followers.answer(follower, gap.into_iter().chain(keys).chain([synced]), move |change| {
        // The first changes may be older than the initial keys.
        if change.seen.is_within(&listed) { None } else { show(change) }
    })
}

fn change_json(KeyChange { key, versions, seen }: &KeyChange) -> Value {
    let mut change = shown(versions, seen);
    change.insert("key".to_owned(), (**key).into());
    Value::Object(change)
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

/// Parses one write of a batch.
fn edit_of(write: &Value) -> Result<(Edit, Condition), String> {
    let Some(fields) = write.as_object() else { return Err("is no JSON object".to_owned()) };
    let known = |name: &&String| {
        matches!(name.as_str(), "key" | "value" | TTL | "delete" | "if-match" | "if-none-match")
    };
    if let Some(name) = fields.keys().find(|name| !known(name)) {
        return Err(format!("has the unknown field {name:?}"));
    }
    let key = fields.get("key").and_then(Value::as_str).filter(|key| !key.is_empty());
    let key = key.ok_or("has no key that is a text")?;
    let value = match (fields.get("value"), fields.get("delete")) {
        (None, Some(Value::Bool(true))) if fields.get(TTL).is_none_or(Value::is_null) => None,
        (None, Some(Value::Bool(true))) => {
            return Err(
                "has a ttl, but a delete is done at once; write the value with that ttl".to_owned()
            );
        }
        (Some(json), None | Some(Value::Bool(false))) if !json.is_null() => {
            let value = parse_value(json, fields.get(TTL));
            Some(value.map_err(|error| format!("cannot be done: {error}"))?)
        }
        _ => return Err("needs either a value or \"delete\": true".to_owned()),
    };
    Ok((Edit { key: key.into(), value }, condition_in(write)?))
}

/// Makes all writes of a request, or none.
pub async fn write(
    State(peer): State<PeerHandle>,
    uri: Uri,
    brought: RequestMetadata,
    body: Bytes,
) -> Served {
    let mut body = brought.with_body(&body, &["writes", METADATA])?;
    let Some(Value::Array(writes)) = body.get_mut("writes").map(Value::take) else {
        return Err(bad(
            "writes has to be a list of {\"key\", \"value\"} or {\"key\", \"delete\": true}",
        ));
    };
    let edit =
        |(index, write)| edit_of(&write).map_err(|why| bad(format!("writes[{index}] {why}")));
    let edits = writes.into_iter().enumerate().map(edit).collect::<Result<Vec<_>, _>>()?;
    let seen = seen_of(&peer, &body).await?;
    let done = match store_for(&peer, &uri)?.ask(Request::AllIf(edits), seen).await {
        Ok(done) => done,
        Err(error) => return Err(explained(&peer, error, "").await),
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
