//! The whole store as JSON lines: `GET /kvs/export` writes them, and `POST /kvs/import` reads them.
//!
//! A line has a key and its value, such as `{"key": "colour", "value": "blue"}`. If clients have
//! written several values concurrently, `siblings` has all of them. `ttl` is the time to live, or
//! a list with that of each sibling. Lines are streamed, so the size of the store does not matter.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, BodyDataStream};
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use bytes::{Buf, BytesMut};
use serde_json::{Value, json};
use tokio::time::timeout;
use tokio_stream::StreamExt;

use super::answer::{ApiError, MAX_BODY, Served, discard, without_mark};
use super::metadata::{METADATA, answer};
use crate::json::{self, TTL, parse_value};
use crate::node::PeerHandle;
use crate::proto::kv::clock::Seen;
use crate::proto::kv::replica::{Edit, StoreError};
use crate::proto::kv::store::{Entry, Listing};

/// The content type of a backup.
pub const KIND: &str = "application/x-ndjson";
/// The name of the export. It may also be that of a key. Then only a client that accepts nothing but
/// lines gets the backup.
pub const EXPORT: &str = "export";
/// Number of lines that are written at a time, and maximum bytes of them.
const TOGETHER: (usize, usize) = (500, 1 << 20);
/// Maximum length of a line: a value has at most 1 MiB, and JSON may need six bytes for one.
const MAX_LINE: usize = 6 * MAX_BODY + 4_096;
/// Longest pause in the body.
const PATIENCE: Duration = Duration::from_secs(30);

/// Streams all keys with their values, as they are at one moment.
pub async fn export(peer: &PeerHandle) -> Served {
    let (entries, _) =
        peer.store().list(Listing { values: true, ..Listing::default() }, None).await?;
    let lines = entries.into_iter().map(|entry| Ok::<_, Infallible>(line_of(&entry)));
    let body = Body::from_stream(tokio_stream::iter(lines));
    Ok(([(header::CONTENT_TYPE, KIND)], body).into_response())
}

fn line_of((key, versions): &Entry) -> String {
    let values: Vec<Value> = versions.iter().map(|version| version.value.json()).collect();
    let mut line = json!({ "key": key, "value": values.first() });
    if values.len() > 1 {
        line["siblings"] = values.into();
    }
    let ttls: Vec<_> = versions.iter().map(|it| it.value.ttl().map(json::format_ttl)).collect();
    match &ttls[..] {
        _ if ttls.iter().all(Option::is_none) => {}
        [ttl] => line[TTL] = json!(ttl),
        _ => line[TTL] = json!(ttls),
    }
    format!("{line}\n")
}

/// Parses a line into its writes, oldest first. The first one replaces what the key has, and the
/// others stand beside it.
fn parse(line: &[u8]) -> Result<Vec<Edit>, String> {
    if line.starts_with(b"\xff\xfe") || line.starts_with(b"\xfe\xff") {
        return Err("it is UTF-16; save the file as UTF-8".to_owned());
    }
    let line = json::exactly(line).map_err(|error| format!("it {error}"))?;
    let mut names = line.as_object().into_iter().flatten().map(|(name, _)| name.as_str());
    if let Some(name) = names.find(|name| !["key", "value", "siblings", TTL].contains(name)) {
        return Err(format!("unknown field {name:?}; a line has key, value, siblings and ttl"));
    }
    let key: Arc<str> = line["key"].as_str().ok_or("it has no key that is a text")?.into();
    let values = match line["siblings"].as_array() {
        Some(siblings) if !siblings.is_empty() => siblings,
        _ => std::slice::from_ref(&line["value"]),
    };
    let edit = |(index, json): (usize, &Value)| match json {
        Value::Null => Err("it has no value".to_owned()),
        json => {
            let value = parse_value(json, line[TTL].get(index).or(line.get(TTL)))?;
            Ok(Edit { key: Arc::clone(&key), value: Some(value) })
        }
    };
    values.iter().enumerate().rev().map(edit).collect()
}

/// Splits a body into lines.
struct Lines {
    body: BodyDataStream,
    buffer: BytesMut,
    /// Bytes at the start of the buffer that have no end of a line.
    searched: usize,
}

impl Lines {
    /// The next line without its end. None at the end of the body.
    async fn next(&mut self) -> Result<Option<BytesMut>, String> {
        loop {
            let rest = self.buffer[self.searched..].iter();
            if let Some(more) = rest.copied().position(|byte| byte == b'\n') {
                let line = self.buffer.split_to(self.searched + more);
                self.buffer.advance(1);
                self.searched = 0;
                return Ok(Some(line));
            }
            self.searched = self.buffer.len();
            if self.buffer.len() > MAX_LINE {
                return Err("it is too long".to_owned());
            }
            match timeout(PATIENCE, self.body.next()).await {
                Err(_) => return Err("the rest of the body did not come".to_owned()),
                Ok(Some(Err(_))) => return Err("the body ends too early".to_owned()),
                Ok(Some(Ok(part))) => self.buffer.extend_from_slice(&part),
                Ok(None) if self.buffer.is_empty() => return Ok(None),
                Ok(None) => {
                    self.searched = 0;
                    return Ok(Some(self.buffer.split()));
                }
            }
        }
    }
}

/// Writes a batch of lines. A key may occur only once in it.
async fn write(peer: &PeerHandle, mut batch: Vec<Vec<Edit>>) -> Result<(), StoreError> {
    let firsts = batch.iter_mut().map(|edits| edits.remove(0)).collect();
    peer.store().edit_all(firsts, None).await?;
    for Edit { key, value } in batch.into_iter().flatten() {
        // A client that has seen nothing replaces nothing.
        if let Some(value) = value {
            peer.store().put(key, value, Some(Seen::default())).await?;
        }
    }
    Ok(())
}

/// Writes all lines, and returns their number. An error says which line it was.
async fn write_all(peer: &PeerHandle, lines: &mut Lines) -> Result<u64, ApiError> {
    let (mut number, mut written, mut batch, mut bytes) = (0_u64, 0_u64, Vec::new(), 0);
    // The line number of each key in the batch.
    let mut numbers: Vec<(Arc<str>, u64)> = Vec::new();
    loop {
        number += 1;
        let failed = move |status, number: u64, why: String| {
            ApiError::new(
                status,
                format!("line {number}: {why}; the first {written} keys are written"),
            )
        };
        let invalid = |why| failed(StatusCode::BAD_REQUEST, number, why);
        let line = lines.next().await.map_err(invalid)?;
        let is_last = line.is_none();
        if let Some(line) =
            line.as_deref().map(without_mark).filter(|line| !line.trim_ascii().is_empty())
        {
            bytes += line.len();
            let edits = parse(line).map_err(invalid)?;
            numbers.extend(edits.first().map(|edit| (Arc::clone(&edit.key), number)));
            batch.push(edits);
        }
        if is_last || batch.len() >= TOGETHER.0 || bytes >= TOGETHER.1 {
            if let Err(error) = write(peer, std::mem::take(&mut batch)).await {
                let line = match &error {
                    StoreError::OneOf { key, .. } => numbers.iter().rfind(|(of, _)| of == key),
                    _ => numbers.first(),
                };
                let why = error.to_string();
                return Err(failed(
                    ApiError::from(error).status(),
                    line.map_or(number, |line| line.1),
                    why,
                ));
            }
            (written, bytes) = (written + numbers.len() as u64, 0);
            numbers.clear();
        }
        if is_last {
            return Ok(written);
        }
    }
}

/// Writes the keys of a body with JSON lines. Keys that it does not name stay as they are.
pub async fn import(State(peer): State<PeerHandle>, body: Body) -> Served {
    let mut lines = Lines { body: body.into_data_stream(), buffer: BytesMut::new(), searched: 0 };
    match write_all(&peer, &mut lines).await {
        Ok(written) => {
            // A client that sends this metadata to another peer finds all keys there.
            let (_, seen) = peer.store().edit_all(Vec::new(), None).await?;
            let body = json!({ "written": written, METADATA: seen.to_json() });
            Ok(answer(StatusCode::OK, &body))
        }
        Err(failure) => {
            discard(&mut lines.body).await;
            Err(failure)
        }
    }
}
