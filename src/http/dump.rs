//! Streams responses with many keys in chunks. Building the JSON of a large store at once would
//! take many times the store's memory. The chunks form one JSON object, taken from a single
//! snapshot.

use std::convert::Infallible;
use std::iter::once;
use std::sync::Arc;

use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use serde_json::Value as Json;

use super::metadata::METADATA;
use crate::json;
use crate::proto::kv::clock::Seen;
use crate::proto::kv::snapshot::Snapshot;
use crate::proto::kv::store::Entry;

/// Approximate size of a chunk in bytes.
const PIECE: usize = 64 << 10;

type Entries = Arc<Vec<Entry>>;

/// Answers `GET /kvs/sync` with a copy of the store.
pub fn answer_all(snapshot: Snapshot) -> Response {
    let clock = json::clock(&snapshot.context);
    let entries = Arc::new(snapshot.versions);
    let parts = once("{\"store\":".to_owned())
        .chain(joined(&entries, ["{", "}"], value))
        .chain(once(format!(",\"vector_clock\":{clock},\"versions\":")))
        .chain(joined(&entries, ["{", "}"], |(key, versions)| {
            let versions: Json = versions.iter().map(json::version).collect();
            Some(named(key, &versions.to_string()))
        }))
        .chain(once("}".to_owned()));
    in_pieces(parts)
}

/// Answers `GET /kvs` with keys, with their values if `values` is set, and with the client's
/// metadata if it is given.
pub fn answer_list(entries: Vec<Entry>, values: bool, seen: Option<&Seen>) -> Response {
    let entries = Arc::new(entries);
    let with_values = values.then(|| {
        once(",\"values\":".to_owned())
            .chain(joined(&entries, ["{", "}"], value))
            .chain(once(",\"siblings\":".to_owned()))
            .chain(joined(&entries, ["{", "}"], siblings))
    });
    let seen = seen.map(|seen| format!(",\"{METADATA}\":{}", seen.to_json()));
    let parts = once("{\"keys\":".to_owned())
        .chain(joined(&entries, ["[", "]"], |(key, _)| Some(quoted(key))))
        .chain(with_values.into_iter().flatten())
        .chain(seen)
        .chain(once("}".to_owned()));
    in_pieces(parts)
}

/// Formats `"key":value` with the key's first version.
fn value((key, versions): &Entry) -> Option<String> {
    let text = versions.first()?.value.text();
    Some(named(key, &String::from_utf8_lossy(text)))
}

/// Formats `"key":[values]` if the key has more than one version.
fn siblings((key, versions): &Entry) -> Option<String> {
    let values = || versions.iter().map(|version| version.value.json()).collect::<Json>();
    (versions.len() > 1).then(|| named(key, &values().to_string()))
}

fn quoted(key: &str) -> String {
    Json::from(key).to_string()
}

fn named(key: &str, json: &str) -> String {
    format!("{}:{json}", quoted(key))
}

/// Formats the entries with `write`, separated by commas, in brackets.
fn joined(
    entries: &Entries,
    [open, close]: [&str; 2],
    write: fn(&Entry) -> Option<String>,
) -> impl Iterator<Item = String> + use<> {
    let entries = Arc::clone(entries);
    let written = (0..entries.len()).filter_map(move |place| write(entries.get(place)?));
    let mut comma = "";
    let written = written.map(move |text| format!("{}{text}", std::mem::replace(&mut comma, ",")));
    once(open.to_owned()).chain(written).chain(once(close.to_owned()))
}

fn in_pieces(parts: impl Iterator<Item = String> + Send + 'static) -> Response {
    let mut parts = parts.fuse();
    let pieces = std::iter::from_fn(move || {
        let mut piece = String::new();
        while piece.len() < PIECE
            && let Some(part) = parts.next()
        {
            piece.push_str(&part);
        }
        (!piece.is_empty()).then_some(Ok::<_, Infallible>(piece))
    });
    let body = Body::from_stream(tokio_stream::iter(pieces));
    ([(header::CONTENT_TYPE, "application/json")], body).into_response()
}
