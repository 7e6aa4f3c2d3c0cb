//! The routes for many keys: list them, and write several at once.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::State;
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use serde_json::{Value, json};

use super::condition::condition_of;
use super::copies::{Writer, note_one_copy};
use super::dump::{self, SiblingOptions};
use super::errors::explained;
use super::fence::Fence;
use super::key_watch::{self, WatchQuery};
use super::metadata::{
    METADATA, RequestMetadata, advise_on_siblings, answer, attach_metadata, seen_of, wait_for_past,
};
use super::progress::EDIT_BYTES;
use super::store_routes::StoreRoutes;
use crate::http::answer::{ApiError, Served, bad, flag_of, out_of_memory, parameters_of};
use crate::http::guards::budget::BUDGET;
use crate::http::guards::request_body::{Tree, not_json, take_field};
use crate::http::json::{self, TTL, Taken};
use crate::http::route::Lane;
use crate::node::Store;
use crate::proto::kv::condition::Condition;
use crate::proto::kv::request::{MAX_EDITS, Request, StoreError};
use crate::proto::kv::store::{Entry, Listing};
use crate::proto::kv::write::{Edit, Edited, size_of};

/// Maximum bytes of a list that is answered from a copy of its entries. A longer one is read from a
/// view.
const MAX_COPIED: usize = 256 << 10;

/// The query of `GET /kvs`.
enum KeysQuery {
    List { listing: Listing, siblings: SiblingOptions },
    Watch(WatchQuery),
}

impl KeysQuery {
    /// Parses the query of `GET /kvs`, which requests either a list of keys or a stream of their
    /// changes (`watch`). The caller has removed the parameters that name a lock. Fails with 400 if
    /// one is invalid, or if those of a list and of a watch are mixed.
    fn of(mut parameters: BTreeMap<String, String>) -> Result<Self, ApiError> {
        // The causal metadata is read elsewhere, and must not be taken for a parameter of a list.
        parameters.remove(METADATA);
        let values = flag_of(&mut parameters, "values")?;
        let watch = flag_of(&mut parameters, "watch")?;
        let initial = flag_of(&mut parameters, "initial")?;
        let changed = flag_of(&mut parameters, "changed")?;
        let prefix = parameters.remove("prefix").unwrap_or_default();

        if watch {
            // Each parameter that is left belongs to a list, and so does `values`.
            let of_list = parameters.keys().next().map(String::as_str);
            if let Some(name) = of_list.or(values.then_some("values")) {
                return Err(bad(format!("{name} does not go with watch=true")));
            }
            return Ok(Self::Watch(WatchQuery { prefix, initial, changed }));
        }
        if initial || changed {
            let name = if initial { "initial" } else { "changed" };
            return Err(bad(format!("{name} goes with watch=true")));
        }

        let limit = match parameters.remove("limit").map(|text| text.parse()) {
            None => None,
            Some(Ok(limit @ 1..)) => Some(limit),
            Some(_) => return Err(bad("limit is a number of keys, at least 1")),
        };
        let after = parameters.remove("after");
        let siblings = SiblingOptions {
            are_alone: flag_of(&mut parameters, "siblings")?,
            are_named: flag_of(&mut parameters, "conflicts")?,
        };
        if siblings.are_alone && values {
            return Err(bad("values does not go with siblings=true; read each listed key"));
        }
        Ok(Self::List { listing: Listing { prefix, after, limit, values }, siblings })
    }
}

/// Answers `GET /kvs` with a list of keys, or with `watch=true` with a stream of their changes. The
/// replica first waits for the writes that the client has seen, which its causal metadata names.
/// If the client names a lock that it holds (`fence`), a list fails once that lock is lost.
pub(crate) async fn read(
    State(routes): State<Arc<StoreRoutes>>,
    uri: Uri,
    headers: HeaderMap,
    sent_metadata: RequestMetadata,
    body: Bytes,
) -> Served {
    let mut parameters = parameters_of(&uri)?;
    let fence = Fence::take(&mut parameters)?;
    let peer = &routes.peer;
    let body = sent_metadata.with_body(&body, &[METADATA])?;
    let (listing, siblings) = match KeysQuery::of(parameters)? {
        KeysQuery::List { listing, siblings } => (listing, siblings),
        KeysQuery::Watch(query) => {
            fence.refuse("a watch")?;
            wait_for_past(peer, &body).await?;
            return key_watch::answer(&routes, query, &headers).await;
        }
    };

    // For a client that requests no values and sends no metadata, the body is only `{"keys": ..}`.
    // The header has the new metadata in any case.
    let seen = seen_of(peer, &body).await?;
    let has_metadata_field = listing.values || seen.is_some();

    // A short list is answered from a copy of its entries, unless it has to know which keys have
    // siblings. This request is made for other lists too, because it checks the lock.
    let listed = &listing;
    let seen_before = seen.clone();
    let list = |store: Store| async move { store.short_list(listed, seen_before).await };
    if let Some((entries, seen)) = fence.run(peer.store(), list).await??
        && siblings == SiblingOptions::default()
        && bytes_of(&entries) <= MAX_COPIED
    {
        let answer =
            dump::answer_short_list(&entries, listing.values, has_metadata_field.then_some(&seen));
        return Ok(attach_metadata(answer, seen.to_metadata()));
    }

    // Any other list is streamed from a view, which shows the store at one moment.
    let open = routes.views.open(peer, seen.clone()).await?;
    let seen = Store::seen_with(&open.view, &listing, seen).await?;
    let answer = dump::answer_list(open, &listing, siblings, has_metadata_field.then_some(&seen));
    Ok(attach_metadata(answer, seen.to_metadata()))
}

fn bytes_of(entries: &[Entry]) -> usize {
    entries.iter().map(|(key, versions)| size_of(key, versions)).sum()
}

/// Parses the `if-match` and `if-none-match` fields of one write in a batch. They have the same
/// syntax as the HTTP headers. Only null counts as left out: an empty text may be a script's unset
/// variable, and the write would lose its guard.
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

/// Parses one write of a batch, which sets or deletes a key. `value` is the text of its field
/// `value`, and `write` has its other fields. The error continues a sentence that begins with the
/// write, as in `writes[3] has no key`.
fn edit_of(write: &Value, value: Option<&[u8]>) -> Result<(Edit, Condition), String> {
    const FIELDS: [&str; 6] = ["key", "value", TTL, "delete", "if-match", "if-none-match"];
    let Some(fields) = write.as_object() else { return Err("is no JSON object".to_owned()) };
    if let Some(name) = fields.keys().find(|name| !FIELDS.contains(&name.as_str())) {
        return Err(format!("has the unknown field {name:?}"));
    }

    let key = fields.get("key").and_then(Value::as_str).filter(|key| !key.is_empty());
    let key = key.ok_or("has no key that is a string")?;

    // A delete is an edit without a value.
    let text = value.filter(|text| *text != b"null");
    let value = match (text, json::optional(write, "delete")) {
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

/// Answers `POST /kvs`: makes all writes in the list `writes`, or none. The answer has the result
/// of each write, and the keys that have kept values which the client had not seen.
pub(crate) async fn write(
    State(routes): State<Arc<StoreRoutes>>,
    writer: Writer,
    sent_metadata: RequestMetadata,
    body: Bytes,
) -> Served {
    // The list is taken out as text, because a tree of JSON would take many times its bytes.
    let Taken { text: writes, rest } = take_field(&body, "writes")?;
    let peer = &routes.peer;
    let body = sent_metadata.with_body(&rest, &["writes", METADATA])?;
    let Some(writes) = writes.filter(|writes| writes.starts_with(b"[")) else {
        return Err(bad(
            "writes has to be a list of {\"key\", \"value\"} or {\"key\", \"delete\": true}",
        ));
    };

    // The writes are counted and charged to the budget of memory before any is parsed.
    let writes = json::items(writes, MAX_EDITS + 1).map_err(not_json)?;
    let count = writes.len();
    if count > MAX_EDITS {
        return Err(StoreError::TooManyEdits.into());
    }
    let _charge = BUDGET.try_charge(count * EDIT_BYTES).ok_or_else(out_of_memory)?;

    let mut edits = Vec::with_capacity(count);
    for (index, write) in writes.into_iter().enumerate() {
        let Taken { text: value, rest } = take_field(write, "value")?;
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
    note_one_copy(&mut outcome, done.copies);
    if !done.beside.is_empty() {
        outcome["siblings"] = done.beside.iter().map(|key| Value::from(&**key)).collect();
        advise_on_siblings(&mut outcome, &body);
    }
    Ok(answer(StatusCode::OK, &outcome))
}
