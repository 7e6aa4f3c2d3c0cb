//! `POST /kvs/import`: writes the lines of an export ([`super::export`]).
//!
//! Lines are streamed, so the size of the body does not matter. A tree of JSON takes up to a hundred
//! times the bytes of its text. So a line is split without one, and each value is measured first.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, BodyDataStream};
use axum::http::StatusCode;
use bytes::{Buf, Bytes, BytesMut};
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use tokio::time::timeout;
use tokio_stream::StreamExt;

use super::answer::{ApiError, MAX_BODY, Served, discard, without_mark};
use super::export::{BEGIN, END};
use super::metadata::{METADATA, RequestMetadata, answer, wait_for_past};
use crate::json::{self, NotExactly, TTL, parse_value};
use crate::node::PeerHandle;
use crate::proto::base::sorted::{SortedMap, sort_by_key};
use crate::proto::base::version_vector::Seen;
use crate::proto::kv::request::StoreError;
use crate::proto::kv::value::{MAX_VALUE, Value as StoredValue, ValueError};
use crate::proto::kv::write::Edit;

/// Number of lines that are written at a time, and maximum bytes of them.
const TOGETHER: (usize, usize) = (500, 1 << 20);
/// Maximum length of a line: a value has at most 1 MiB, and JSON may need six bytes for one.
const MAX_LINE: usize = 6 * MAX_BODY + 4_096;
/// Longest pause in the body.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum number of siblings in a line. The store takes a quarter of that from one client.
const MAX_SIBLINGS: usize = 1_024;
/// Maximum bytes of JSON structure in a field that is not a value: a time for each sibling.
const MAX_FIELD: usize = 4 * MAX_SIBLINGS;
/// The fields of a line with a key.
const FIELDS: [&str; 5] = ["key", "value", "siblings", "add", TTL];

enum Line {
    Key(KeyLine),
    /// The first line of a framed export.
    Begin,
    /// Its last line, with the number of keys.
    End(u64),
}

/// The writes of one line.
struct KeyLine {
    key: Arc<str>,
    /// The value that replaces all present ones. None if the line only adds siblings.
    first: Option<StoredValue>,
    /// The further values, oldest first.
    siblings: Vec<StoredValue>,
}

/// Splits a line into the texts of its fields.
fn fields_of(line: &[u8]) -> Result<SortedMap<&'static str, &[u8]>, String> {
    if line.starts_with(b"\xff\xfe") || line.starts_with(b"\xfe\xff") {
        return Err("it is UTF-16; save the file as UTF-8".to_owned());
    }
    let not_json = |error| format!("it {}", NotExactly::NotJson(error));
    serde_json::from_slice::<IgnoredAny>(line).map_err(not_json)?;
    let (mut fields, mut items) = (SortedMap::new(), json::items(line));
    while line.trim_ascii().starts_with(b"{")
        && let (Some(name), Some(text)) = (items.next(), items.next())
    {
        let name: String = serde_json::from_slice(name).map_err(not_json)?;
        let Some(known) = FIELDS.into_iter().chain([BEGIN, END]).find(|known| *known == name)
        else {
            return Err(unknown(&name));
        };
        if fields.insert(known, text).is_some() {
            return Err(format!("it has {name:?} twice"));
        }
    }
    Ok(fields)
}

fn unknown(name: &str) -> String {
    let name: String = name.chars().take(50).collect();
    format!("unknown field {name:?}; a line has key, value, siblings, add and ttl")
}

fn tree_of(text: &[u8]) -> Result<Value, String> {
    json::exactly(text).map_err(|error| format!("it {error}"))
}

fn value_of(text: &[u8], ttl: Option<&Value>) -> Result<StoredValue, String> {
    if json::least_size(text) > MAX_VALUE {
        return Err(ValueError::TooLong.to_string());
    }
    match tree_of(text)? {
        Value::Null => Err("it has no value".to_owned()),
        json => parse_value(&json, ttl),
    }
}

fn parse(line: &[u8]) -> Result<Line, String> {
    let fields = fields_of(line)?;
    let text = |name| fields.get(name).copied().unwrap_or(b"null");
    let field = |name| match json::least_size(text(name)) {
        0..=MAX_FIELD => tree_of(text(name)),
        _ => Err(format!("{name} is too long")),
    };
    match [BEGIN, END].into_iter().find(|name| fields.contains_key(name)) {
        Some(name) if fields.len() > 1 => return Err(unknown(name)),
        Some(BEGIN) => return Ok(Line::Begin),
        Some(end) => {
            let keys = field(end)?.get("keys").and_then(Value::as_u64);
            return keys.map(Line::End).ok_or_else(|| format!("{end} has no number of keys"));
        }
        None => {}
    }
    let key: Arc<str> = field("key")?.as_str().ok_or("it has no key that is a text")?.into();
    let mut values: Vec<&[u8]> = match text("siblings") {
        b"null" => Vec::new(),
        list if list.starts_with(b"[") => json::items(list).take(MAX_SIBLINGS + 1).collect(),
        _ => return Err("siblings has to be a list of values".to_owned()),
    };
    match values.len() {
        0 => values.push(text("value")),
        1..=MAX_SIBLINGS => {}
        _ => return Err(format!("it has more than {MAX_SIBLINGS} siblings")),
    }
    let ttl = field(TTL)?;
    if ttl.as_array().is_some_and(|ttls| ttls.len() != values.len()) {
        return Err("a list in ttl needs one entry for each sibling".to_owned());
    }
    let adds = fields.contains_key("add")
        && field("add")?.as_bool().ok_or("add has to be true or false")?;
    let values = values.into_iter().enumerate().rev();
    let mut values = values.map(|(index, text)| value_of(text, ttl.get(index).or(Some(&ttl))));
    let first = if adds { None } else { values.next().transpose()? };
    Ok(Line::Key(KeyLine { key, first, siblings: values.collect::<Result<_, _>>()? }))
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
            match timeout(STALL_TIMEOUT, self.body.next()).await {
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
    /// Number of keys written so far. A key counts once for each line that replaces its values.
    written: usize,
    /// The next writes by key, each with its line number.
    batch: SortedMap<Arc<str>, (u64, StoredValue)>,
    /// Number of lines in the batch, including those that a later one has replaced, and their bytes.
    batch_size: (usize, usize),
    /// Number of keys since the first line of a framed export, while its last line is missing.
    framed: Option<u64>,
    has_written: bool,
}

impl Import<'_> {
    /// Writes all lines.
    async fn run(&mut self, lines: &mut Lines) -> Result<(), ApiError> {
        const CUT: &str = "the export is cut off: it lacks keys or its last line; use a whole copy";
        for number in 1.. {
            let invalid = |why: String| self.error(StatusCode::BAD_REQUEST, number, &why);
            let Some(line) = lines.next().await.map_err(invalid)? else {
                return match self.framed {
                    Some(_) => Err(invalid(CUT.to_owned())),
                    None => self.flush().await,
                };
            };
            let line = without_mark(&line);
            if line.trim_ascii().is_empty() {
                continue;
            }
            match (parse(line).map_err(invalid)?, self.framed) {
                (Line::Key(key), _) => self.add(number, key, line.len()).await?,
                (Line::Begin, None) => self.framed = Some(0),
                (Line::End(keys), Some(found)) if keys == found => self.framed = None,
                (Line::Begin | Line::End(_), _) => return Err(invalid(CUT.to_owned())),
            }
        }
        Ok(())
    }

    async fn add(&mut self, number: u64, line: KeyLine, bytes: usize) -> Result<(), ApiError> {
        let KeyLine { key, first, siblings } = line;
        if let Some(value) = first {
            self.batch.insert(Arc::clone(&key), (number, value));
            self.batch_size = (self.batch_size.0 + 1, self.batch_size.1 + bytes);
            self.framed = self.framed.map(|keys| keys + 1);
        }
        if !siblings.is_empty()
            || self.batch_size.0 >= TOGETHER.0
            || self.batch_size.1 >= TOGETHER.1
        {
            self.flush().await?;
        }
        for value in siblings {
            // A write with empty metadata replaces nothing.
            let put = self.peer.store().put(Arc::clone(&key), value, Some(Seen::default())).await;
            put.map_err(|error| self.refused(number, error))?;
            self.has_written = true;
        }
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), ApiError> {
        let mut batch: Vec<_> = std::mem::take(&mut self.batch).into_iter().collect();
        sort_by_key(&mut batch, |(_, (number, _))| *number);
        let Some(&(_, (first, _))) = batch.first() else { return Ok(()) };
        let edits =
            batch.iter().map(|(key, (_, it))| Edit { key: key.clone(), value: Some(it.clone()) });
        self.peer.store().edit_all(edits.collect(), None).await.map_err(|error| match error {
            StoreError::OneOf { key, error } => {
                let line = batch.iter().find(|(of, _)| *of == key);
                self.refused(line.map_or(first, |(_, (number, _))| *number), *error)
            }
            error => self.refused(first, error),
        })?;
        self.written += std::mem::take(&mut self.batch_size).0;
        self.has_written = true;
        Ok(())
    }

    fn refused(&self, line: u64, error: StoreError) -> ApiError {
        let failure = ApiError::from(error.clone());
        let why = match error {
            StoreError::Key(_) => {
                failure.field("error").and_then(Value::as_str).unwrap_or_default().to_owned()
            }
            error => error.to_string(),
        };
        self.error(failure.status(), line, &why)
    }

    fn error(&self, status: StatusCode, line: u64, why: &str) -> ApiError {
        let written = self.written;
        ApiError::new(status, format!("line {line}: {why}; the first {written} keys are written"))
    }
}

/// Writes the keys of a body with JSON lines. Keys that it does not name stay as they are.
pub async fn import(peer: &PeerHandle, brought: &RequestMetadata, body: Body) -> Served {
    let mut lines = Lines { body: body.into_data_stream(), buffer: BytesMut::new(), searched: 0 };
    let (batch, batch_size) = Default::default();
    let mut import =
        Import { peer, written: 0, batch, batch_size, framed: None, has_written: false };
    let run = async {
        wait_for_past(peer, &brought.with_body(&Bytes::new(), &[])?).await?;
        import.run(&mut lines).await
    };
    let result = run.await;
    if let Err(failure) = &result {
        discard(&mut lines.body).await;
        if !import.has_written {
            return Err(failure.clone());
        }
    }
    // An import replaces all that this replica has, like a write without metadata. So its client has
    // seen the replica's context, which covers the import and the client's past.
    let seen = peer.store().view(None).await.map(|view| view.seen_with_all(None).to_metadata());
    match (result, seen) {
        (Ok(()), seen) => {
            Ok(answer(StatusCode::OK, &json!({ "written": import.written, METADATA: seen? })))
        }
        (Err(failure), Ok(seen)) => Err(failure.with(METADATA, seen)),
        (Err(failure), Err(_)) => Err(failure),
    }
}
