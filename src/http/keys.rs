//! The routes for many keys: list them, follow their changes, and write several at once.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Extension;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use axum::response::sse::Event;
use serde_json::{Value, json};

use super::answer::{ApiError, Served, bad, flag_of, parameters_of};
use super::condition::condition_of;
use super::dump;
use super::event_stream::{self, Followers, last_of, numbered};
use super::metadata::{
    METADATA, RequestMetadata, answer, explained, seen_of, shown, told, wait_for_past,
};
use crate::json::{TTL, parse_value};
use crate::node::{Missed, News, PeerHandle};
use crate::proto::kv::replica::{Edit, Edited, KeyChange, Request};
use crate::proto::kv::request::{Condition, ETag};
use crate::proto::kv::store::{Entry, Listing};

/// How long a watch remembers its initial keys. By then every listed write is on disk, and its
/// change event has been emitted.
const SETTLED: Duration = Duration::from_secs(30);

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
    Extension(followers): Extension<Followers>,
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
        return self::watch(&peer, &followers, (listing.prefix, initial), last).await;
    }
    let seen = seen_of(&peer, &body).await?;
    let (values, brings_metadata) = (listing.values, seen.is_some());
    let (entries, seen) = peer.store().list(listing, seen).await?;
    let shown = (values || brings_metadata).then_some(&seen);
    Ok(told(dump::answer_list(entries, values, shown), seen.to_json()))
}

/// ETags of the keys sent at the start of a watch, each kept until the key's first change event.
/// The listing may include a write that is not on disk yet. Its change event arrives later, and
/// would be a duplicate.
struct InitialKeys {
    tags: HashMap<Arc<str>, ETag>,
    since: Instant,
}

impl InitialKeys {
    fn of(entries: &[Entry]) -> Self {
        let tag = |(key, versions): &Entry| (Arc::clone(key), ETag::of(versions));
        Self { tags: entries.iter().map(tag).collect(), since: Instant::now() }
    }

    /// Whether the initial listing already contained exactly these versions.
    fn were_told(&mut self, KeyChange { key, versions, .. }: &KeyChange) -> bool {
        if self.since.elapsed() > SETTLED {
            self.tags = HashMap::new();
        }
        self.tags.remove(key).is_some_and(|tag| tag == ETag::of(versions))
    }
}

/// Answers with an event for each change of a key with this prefix. If `initial` is set, the keys
/// that exist come first. They are skipped for a resuming client, which already has them.
async fn watch(
    peer: &PeerHandle,
    followers: &Followers,
    (prefix, initial): (String, bool),
    last: Option<u64>,
) -> Served {
    let follower = peer.store().changes(last).await?;
    let (entries, seen) = match initial && last.is_none() {
        true => {
            let listing = Listing { prefix: prefix.clone(), values: true, ..Listing::default() };
            peer.store().list(listing, None).await?
        }
        false => Default::default(),
    };
    let mut known = InitialKeys::of(&entries);
    let first = entries.into_iter().map(move |(key, versions)| {
        let change = KeyChange { key, versions, seen: seen.clone() };
        Event::default().data(change_json(&change).to_string())
    });
    // Send an event id now, so that a client can resume even if it disconnects before the first
    // change.
    let start = Event::default().id((follower.number() - 1).to_string());
    followers.answer(follower, first.chain([start]), move |News { missed, items }| {
        let missed = match missed {
            Missed::Nothing => None,
            Missed::Some(count) => Some(event_stream::missed_event(Some(count))),
            Missed::Unknown => Some(event_stream::missed_event(None)),
        };
        let changes = items.iter().filter(|(_, change)| change.key.starts_with(&prefix));
        let changes = changes.filter(|(_, change)| !known.were_told(change));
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
        (None, Some(Value::Bool(true))) => None,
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
    brought: RequestMetadata,
    body: Bytes,
) -> Served {
    let body = brought.with_body(&body, &["writes", METADATA])?;
    let Some(writes) = body.get("writes").and_then(Value::as_array) else {
        return Err(bad(
            "writes has to be a list of {\"key\", \"value\"} or {\"key\", \"delete\": true}",
        ));
    };
    let edit = |(place, write)| edit_of(write).map_err(|why| bad(format!("writes[{place}] {why}")));
    let edits = writes.iter().enumerate().map(edit).collect::<Result<Vec<_>, _>>()?;
    let seen = seen_of(&peer, &body).await?;
    let done = match peer.store().ask(Request::AllIf(edits), seen).await {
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
