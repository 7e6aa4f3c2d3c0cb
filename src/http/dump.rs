//! Streams responses with many keys in chunks. Building the JSON of a large store at once would
//! take many times the store's memory. The chunks form one JSON object, taken from a single view.

use std::borrow::Cow;
use std::convert::Infallible;
use std::iter::once;

use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use serde_json::Value as Json;
use tokio_stream::StreamExt;

use super::metadata::METADATA;
use crate::json;
use crate::proto::base::version_vector::Seen;
use crate::proto::kv::store::{Entry, Listing};
use crate::proto::kv::view::View;
use crate::proto::kv::write::Version;

/// Approximate size of a chunk in bytes.
const PIECE: usize = 64 << 10;
/// Maximum number of keys visited for one chunk. Many keys may add nothing to it.
const MAX_VISITED: usize = 4_096;

/// Answers `GET /kvs/sync` with a copy of the store.
pub fn answer_all(view: &View) -> Response {
    let clock = json::clock(view.context());
    let all = || view.entries(&Listing { values: true, ..Listing::default() });
    let parts = once("{\"store\":".to_owned())
        .chain(joined(all(), ["{", "}"], value))
        .chain(once(format!(",\"vector_clock\":{clock},\"versions\":")))
        .chain(joined(all(), ["{", "}"], |(key, versions)| {
            let versions: Json = versions.iter().map(json::version).collect();
            Some(named(key, &versions.to_string()))
        }))
        .chain(once("}".to_owned()));
    in_pieces("application/json", parts)
}

/// Answers `GET /kvs` with keys, with their values if `values` is set, and with the client's
/// metadata if it is given. Each call of `entries` begins the same list.
pub fn answer_list<I: Iterator<Item = Entry> + Send + 'static>(
    entries: impl Fn() -> I,
    values: bool,
    seen: Option<&Seen>,
) -> Response {
    let with_values = values.then(|| {
        once(",\"values\":".to_owned())
            .chain(joined(entries(), ["{", "}"], value))
            .chain(once(",\"siblings\":".to_owned()))
            .chain(joined(entries(), ["{", "}"], siblings))
    });
    let seen = seen.map(|seen| format!(",\"{METADATA}\":{}", seen.to_metadata()));
    let parts = once("{\"keys\":".to_owned())
        .chain(joined(entries(), ["[", "]"], |(key, _)| Some(quoted(key))))
        .chain(with_values.into_iter().flatten())
        .chain(seen)
        .chain(once("}".to_owned()));
    in_pieces("application/json", parts)
}

/// Formats `"key":value` with the key's first version.
fn value((key, versions): &Entry) -> Option<String> {
    Some(named(key, &text_of(versions.first()?)))
}

/// Formats `"key":[values]` if the key has more than one version.
fn siblings((key, versions): &Entry) -> Option<String> {
    (versions.len() > 1).then(|| named(key, &list_of(versions)))
}

/// The JSON of a value on one line. Only another implementation can have stored a line break.
pub fn text_of(Version { value, .. }: &Version) -> Cow<'_, str> {
    let text = String::from_utf8_lossy(value.text());
    if text.contains('\n') || text.contains('\r') { value.json().to_string().into() } else { text }
}

/// The JSON array with these values.
pub fn list_of(versions: &[Version]) -> String {
    format!("[{}]", versions.iter().map(text_of).collect::<Vec<_>>().join(","))
}

pub fn quoted(key: &str) -> String {
    Json::from(key).to_string()
}

fn named(key: &str, json: &str) -> String {
    format!("{}:{json}", quoted(key))
}

/// Formats the entries with `write`, separated by commas, in brackets.
fn joined<I: Iterator<Item = Entry>>(
    entries: I,
    [open, close]: [&str; 2],
    write: fn(&Entry) -> Option<String>,
) -> impl Iterator<Item = String> + use<I> {
    let mut comma = "";
    let written = entries.map(move |entry| {
        let text = write(&entry);
        text.map(|text| format!("{}{text}", std::mem::replace(&mut comma, ","))).unwrap_or_default()
    });
    once(open.to_owned()).chain(written).chain(once(close.to_owned()))
}

/// Answers with these parts as a body of this content type. Other tasks run after each chunk.
pub fn in_pieces(
    kind: &'static str,
    parts: impl Iterator<Item = String> + Send + 'static,
) -> Response {
    let mut parts = parts.fuse();
    let pieces = std::iter::from_fn(move || {
        let mut piece = parts.next()?;
        for _ in 1..MAX_VISITED {
            let Some(part) = (piece.len() < PIECE).then(|| parts.next()).flatten() else { break };
            piece.push_str(&part);
        }
        Some(piece)
    });
    let pieces = tokio_stream::iter(pieces).then(|piece| async {
        tokio::task::yield_now().await;
        Ok::<_, Infallible>(piece)
    });
    ([(header::CONTENT_TYPE, kind)], Body::from_stream(pieces)).into_response()
}
