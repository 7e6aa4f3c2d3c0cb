//! The routes for many keys: list them, and write several at once.

use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::State;
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use serde_json::{Value, json};

use super::condition::condition_of;
use super::copies::Writer;
use super::dump;
use super::fence::Fence;
use super::key_watch::{self, WatchQuery};
use super::metadata::{
    METADATA, RequestMetadata, advise_on_siblings, answer, explained, seen_of, told, wait_for_past,
};
use super::store_routes::StoreRoutes;
use crate::http::answer::{ApiError, Served, bad, flag_of, out_of_memory, parameters_of};
use crate::http::guards::budget::BUDGET;
use crate::http::guards::request_body::{Tree, take_field};
use crate::http::route::Lane;
use crate::json::{self, TTL};
use crate::node::Store;
use crate::proto::base::sorted::SortedMap;
use crate::proto::kv::condition::Condition;
use crate::proto::kv::request::{MAX_EDITS, Request, StoreError};
use crate::proto::kv::store::Listing;
use crate::proto::kv::write::{Edit, Edited, size_of};

/// Maximum bytes of a list that is answered from a copy of its entries. A longer one is read from a view.
const MAX_COPIED: usize = 256 << 10;

/// Bytes that a write of a batch takes beyond its key and value, until it is on disk: the request, the write, its
/// version, and its result.
const EDIT_BYTES: usize = 1 << 10;

/// The query of `GET /kvs`.
enum KeysQuery {
    /// With `conflicts`, the list also names its keys that have siblings.
    List {
        listing: Listing,
        conflicts: bool,
    },
    Watch(WatchQuery),
}

fn asked_of(mut parameters: SortedMap<String, String>) -> Result<KeysQuery, ApiError> {
    parameters.remove(METADATA);
    let mut flag = |name| flag_of(&mut parameters, name);
    let (values, watch, initial, changed) =
        (flag("values")?, flag("watch")?, flag("initial")?, flag("changed")?);
    let prefix = parameters.remove("prefix").unwrap_or_default();
    if watch {
        return match parameters.keys().next().map(String::as_str).or(values.then_some("values")) {
            Some(name) => Err(bad(format!("{name} does not go with watch=true"))),
            None => Ok(KeysQuery::Watch(WatchQuery { prefix, initial, changed })),
        };
    }
    if initial || changed {
        return Err(bad(format!(
            "{} goes with watch=true",
            if initial { "initial" } else { "changed" }
        )));
    }
    let limit = parameters.remove("limit").map(|limit| {
        let limit = limit.parse().ok().filter(|limit| *limit > 0);
        limit.ok_or_else(|| bad("limit is a number of keys, at least 1"))
    });
    let (after, limit) = (parameters.remove("after"), limit.transpose()?);
    let conflicts = flag_of(&mut parameters, "conflicts")?;
    Ok(KeysQuery::List { listing: Listing { prefix, after, limit, values }, conflicts })
}

/// Lists keys, or follows their changes.
pub async fn read(
    State(routes): State<Arc<StoreRoutes>>,
    uri: Uri,
    headers: HeaderMap,
    brought: RequestMetadata,
    body: Bytes,
) -> Served {
    let mut parameters = parameters_of(&uri)?;
    let fence = Fence::take(&mut parameters)?;
    let (peer, body) = (&routes.peer, brought.with_body(&body, &[METADATA])?);
    let (listing, conflicts) = match asked_of(parameters)? {
        KeysQuery::List { listing, conflicts } => (listing, conflicts),
        KeysQuery::Watch(query) => {
            fence.refuse("a watch")?;
            wait_for_past(peer, &body).await?;
            return key_watch::answer(&routes, query, &headers).await;
        }
    };
    let seen = seen_of(peer, &body).await?;
    let (values, brings_metadata) = (listing.values, seen.is_some());
    let is_shown = values || brings_metadata;
    // This request also checks the claim of a list that is read from a view.
    let (listed, brought) = (&listing, seen.clone());
    let list = |store: Store| async move { store.short_list(listed, brought).await };
    if let Some((entries, seen)) = fence.run(peer.store(), list).await??
        && !conflicts
        && entries.iter().map(|(key, versions)| size_of(key, versions)).sum::<usize>() <= MAX_COPIED
    {
        let answer = dump::answer_short_list(&entries, values, is_shown.then_some(&seen));
        return Ok(told(answer, seen.to_metadata()));
    }
    let open = routes.views.open(peer, seen.clone()).await?;
    let seen = Store::seen_with(&open.view, &listing, seen).await?;
    let answer = dump::answer_list(open, &listing, conflicts, is_shown.then_some(&seen));
    Ok(told(answer, seen.to_metadata()))
}

/// Parses the `if-match` and `if-none-match` fields of one write in a batch. They have the same
/// syntax as the HTTP headers. Only null counts as left out: an empty text may be a script's unset variable, and the
/// write would lose its guard.
fn condition_in(write: &Value) -> Result<Condition, String> {
    const ADVICE: &str = "for a write without a condition, leave the field out or send null";
    let mut headers = HeaderMap::new();
    for name in [header::IF_MATCH, header::IF_NONE_MATCH] {
        if let Some(tags) = write.get(name.as_str()).filter(|tags| !tags.is_null()) {
            let tags = tags.as_str().and_then(|tags| HeaderValue::from_str(tags).ok());
            headers.insert(&name, tags.ok_or_else(|| format!("has no text as {name}; {ADVICE}"))?);
        }
    }
    condition_of(&headers)
        .map_err(|_| format!("has a condition that is neither * nor an ETag; {ADVICE}"))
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
    let value = match (value.filter(|text| *text != b"null"), json::optional(write, "delete")) {
        (None, Some(Value::Bool(true))) if json::optional(write, TTL).is_none() => None,
        (None, Some(Value::Bool(true))) => {
            return Err(
                "has a ttl, but a delete is done at once; write the value with that ttl".to_owned()
            );
        }
        (Some(text), None | Some(Value::Bool(false))) => {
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
        let edit = edit_of(&Tree::of(Lane::Bulk, &rest, "a write")?.json, value);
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
