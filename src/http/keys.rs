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
use super::event_stream::{self, Followers, last_of, numbered};
use super::metadata::{
    METADATA, RequestMetadata, answer, explained, seen_of, shown, told, wait_for_past,
};
use crate::json::{TTL, parse_value};
use crate::node::{News, PeerHandle, Store};
use crate::proto::kv::condition::Condition;
use crate::proto::kv::request::{KeyChange, Request};
use crate::proto::kv::store::Listing;
use crate::proto::kv::write::{Edit, Edited};

/// The kind of the event that follows the initial keys of a watch.
const SYNCED: &str = "synced";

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
        return Ok(told(answer, seen.to_json()));
    }
    let view = peer.store().view(seen.clone()).await?;
    let seen = Store::seen_with(&view, &listing, seen).await?;
    Ok(told(
        dump::answer_list(|| view.entries(&listing), values, is_shown.then_some(&seen)),
        seen.to_json(),
    ))
}

/// Answers with an event for each change of a key with this prefix. If `initial` is set, the keys
/// that exist come first. They are skipped for a resuming client, which already has them.
async fn watch(
    peer: &PeerHandle,
    followers: &Followers,
    prefix: String,
    initial: bool,
    last: Option<u64>,
) -> Served {
    let follower = peer.store().changes(last).await?;
    // Send an event id now, so that a client can resume even if it disconnects before the first
    // change.
    let mut start = Event::default().id((follower.number() - 1).to_string());
    let (mut first, mut listed) = (None, None);
    if initial && last.is_none() {
        let listing = Listing { prefix: prefix.clone(), values: true, ..Listing::default() };
        let view = peer.store().view(None).await?;
        let seen = Store::seen_with(&view, &listing, None).await?;
        // Browsers deliver no event without data.
        start = start.event(SYNCED).data(json!({ METADATA: seen.to_json() }).to_string());
        listed = Some(view.context().clone());
        first = Some(view.entries(&listing).map(move |(key, versions)| {
            let change = KeyChange { key, versions, seen: seen.clone() };
            Event::default().data(change_json(&change).to_string())
        }));
    }
    let first = first.into_iter().flatten().chain([start]);
    followers.answer(follower, first, move |News { missed, items }| {
        let missed = event_stream::missed_event_of(missed);
        let changes = items.iter().filter(|(_, change)| change.key.starts_with(&prefix));
        // The first changes may be older than the initial keys.
        let is_listed =
            |change: &KeyChange| listed.as_ref().is_some_and(|it| change.seen.is_within(it));
        let changes = changes.filter(|(_, change)| !is_listed(change));
        let changes = changes.map(|(number, change)| numbered(*number, &change_json(change)));
        missed.into_iter().chain(changes).collect()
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
    let mut body = json!({ "results": results, METADATA: done.seen.to_json() });
    if !done.beside.is_empty() {
        body["siblings"] = done.beside.iter().map(|key| Value::from(&**key)).collect();
    }
    Ok(answer(StatusCode::OK, &body))
}
