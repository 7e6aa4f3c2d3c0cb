//! The whole store as JSON lines: `GET /kvs/export` writes them, and `POST /kvs/import` reads them.
//!
//! A line has a key and its value, such as `{"key": "colour", "value": "blue"}`. If clients have
//! written several values concurrently, `siblings` has all of them. `ttl` is the time to live, or
//! a list with that of each sibling. Large siblings get a line each, and `add` marks all but the first.
//! Lines are streamed, so the size of the store does not matter.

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
use crate::proto::kv::store::{Entry, Listing, Version};
use crate::proto::kv::value::Value as StoredValue;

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
    let lines = entries.into_iter().map(|entry| Ok::<_, Infallible>(lines_of(&entry)));
    let body = Body::from_stream(tokio_stream::iter(lines));
    Ok(([(header::CONTENT_TYPE, KIND)], body).into_response())
}

fn lines_of((key, versions): &Entry) -> String {
    let line = line_of(key, versions, false);
    if line.len() <= MAX_BODY {
        return line;
    }
    let oldest_first = versions.chunks(1).rev().enumerate();
    oldest_first.map(|(index, version)| line_of(key, version, index > 0)).collect()
}

fn line_of(key: &str, versions: &[Version], adds: bool) -> String {
    let values: Vec<Value> = versions.iter().map(|version| version.value.json()).collect();
    let mut line = json!({ "key": key, "value": values.first() });
    if values.len() > 1 {
        line["siblings"] = values.into();
    }
    if adds {
        line["add"] = true.into();
    }
    let ttls: Vec<_> = versions.iter().map(|it| it.value.ttl().map(json::format_ttl)).collect();
    match &ttls[..] {
        _ if ttls.iter().all(Option::is_none) => {}
        [ttl] => line[TTL] = json!(ttl),
        _ => line[TTL] = json!(ttls),
    }
    format!("{line}\n")
}

/// The writes of one line.
struct KeyLine {
    key: Arc<str>,
    /// The value that replaces all present ones. None if the line only adds siblings.
    first: Option<StoredValue>,
    /// The further values, oldest first.
    siblings: Vec<StoredValue>,
}

fn parse(line: &[u8]) -> Result<KeyLine, String> {
    if line.starts_with(b"\xff\xfe") || line.starts_with(b"\xfe\xff") {
        return Err("it is UTF-16; save the file as UTF-8".to_owned());
    }
    let line = json::exactly(line).map_err(|error| format!("it {error}"))?;
    let mut names = line.as_object().into_iter().flatten().map(|(name, _)| name.as_str());
    if let Some(name) = names.find(|name| !["key", "value", "siblings", "add", TTL].contains(name))
    {
        return Err(format!(
            "unknown field {name:?}; a line has key, value, siblings, add and ttl"
        ));
    }
    let key: Arc<str> = line["key"].as_str().ok_or("it has no key that is a text")?.into();
    let values = match &line["siblings"] {
        Value::Array(siblings) if !siblings.is_empty() => siblings,
        Value::Array(_) | Value::Null => std::slice::from_ref(&line["value"]),
        _ => return Err("siblings has to be a list of values".to_owned()),
    };
    if line[TTL].as_array().is_some_and(|ttls| ttls.len() != values.len()) {
        return Err("a list in ttl needs one entry for each sibling".to_owned());
    }
    let adds =
        line.get("add").map_or(Some(false), Value::as_bool).ok_or("add has to be true or false")?;
    let mut values = values.iter().enumerate().rev().map(|(index, json)| match json {
        Value::Null => Err("it has no value".to_owned()),
        json => parse_value(json, line[TTL].get(index).or(line.get(TTL))),
    });
    let first = if adds { None } else { values.next().transpose()? };
    Ok(KeyLine { key, first, siblings: values.collect::<Result<_, _>>()? })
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
                return Err(format!("it has more than {MAX_LINE} bytes; put one key on each line"));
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

/// An import under way.
struct Import<'a> {
    peer: &'a PeerHandle,
    /// Number of keys written so far.
    written: usize,
    /// The next writes with their line numbers. A key may occur only once among them.
    batch: Vec<(u64, Edit)>,
    batch_bytes: usize,
}

impl Import<'_> {
    /// Writes all lines, and returns the number of keys.
    async fn run(mut self, lines: &mut Lines) -> Result<usize, ApiError> {
        for number in 1.. {
            let invalid = |why: String| self.error(StatusCode::BAD_REQUEST, number, &why);
            let Some(line) = lines.next().await.map_err(invalid)? else { break };
            let line = without_mark(&line);
            if line.trim_ascii().is_empty() {
                continue;
            }
            let KeyLine { key, first, siblings } = parse(line).map_err(invalid)?;
            if first.is_some() {
                self.batch.push((number, Edit { key: Arc::clone(&key), value: first }));
                self.batch_bytes += line.len();
            }
            if !siblings.is_empty()
                || self.batch.len() >= TOGETHER.0
                || self.batch_bytes >= TOGETHER.1
            {
                self.flush().await?;
            }
            for value in siblings {
                // A write with empty metadata replaces nothing.
                let put =
                    self.peer.store().put(Arc::clone(&key), value, Some(Seen::default())).await;
                put.map_err(|error| self.refused(number, error))?;
            }
        }
        self.flush().await?;
        Ok(self.written)
    }

    async fn flush(&mut self) -> Result<(), ApiError> {
        let Some(&(first, _)) = self.batch.first() else { return Ok(()) };
        let edits = self.batch.iter().map(|(_, edit)| edit.clone()).collect();
        self.peer.store().edit_all(edits, None).await.map_err(|error| match error {
            StoreError::OneOf { key, error } => {
                let line = self.batch.iter().rfind(|(_, edit)| edit.key == key);
                self.refused(line.map_or(first, |(number, _)| *number), *error)
            }
            error => self.refused(first, error),
        })?;
        self.written += self.batch.len();
        (self.batch, self.batch_bytes) = Default::default();
        Ok(())
    }

    fn refused(&self, line: u64, error: StoreError) -> ApiError {
        let why = error.to_string();
        self.error(ApiError::from(error).status(), line, &why)
    }

    fn error(&self, status: StatusCode, line: u64, why: &str) -> ApiError {
        let written = self.written;
        ApiError::new(status, format!("line {line}: {why}; the first {written} keys are written"))
    }
}

/// Writes the keys of a body with JSON lines. Keys that it does not name stay as they are.
pub async fn import(State(peer): State<PeerHandle>, body: Body) -> Served {
    let mut lines = Lines { body: body.into_data_stream(), buffer: BytesMut::new(), searched: 0 };
    let import = Import { peer: &peer, written: 0, batch: Vec::new(), batch_bytes: 0 };
    match import.run(&mut lines).await {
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
