//! Reads the lines of an export ([`super::export`]) for an import.
//!
//! Lines are streamed, so the size of the body does not matter. A tree of JSON takes up to a hundred
//! times the bytes of its text. So a line is split without one.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use axum::body::{Body, BodyDataStream};
use bytes::{Buf, BytesMut};
use serde::de::IgnoredAny;
use serde_json::Value;
use tokio::time::timeout;
use tokio_stream::StreamExt;

use super::export::{BEGIN, END, EXPIRES, MAX_SIBLINGS};
use crate::http::answer::{ApiError, BodyCharge};
use crate::http::guards::request_body::{MAX_BODY, discard, without_mark};
use crate::json::{self, NotExactly, TTL};
use crate::proto::base::sorted::SortedMap;
use crate::proto::kv::value::Value as StoredValue;

/// Maximum length of a line: a value has at most 1 MiB, and JSON may need six bytes for one.
pub const MAX_LINE: usize = 6 * MAX_BODY + 4_096;
/// Longest pause in the body.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum bytes of JSON structure in a field that is not a value: a time for each sibling.
const MAX_FIELD: usize = 4 * MAX_SIBLINGS;
/// The fields of a line with a key.
const FIELDS: [&str; 6] = ["key", "value", "siblings", "add", TTL, EXPIRES];

pub enum ImportLine {
    Key(KeyLine),
    /// The first line of a framed export.
    Begin,
    /// Its last line, with the number of keys.
    End(u64),
    Blank,
}

/// The values of one line.
pub struct KeyLine {
    pub key: Arc<str>,
    /// Whether they become siblings of the present values. Otherwise they replace those.
    pub adds: bool,
    /// The values, oldest first, without those whose deadline has passed.
    pub values: Vec<StoredValue>,
    /// Number of values whose deadline has passed.
    pub expired: usize,
}

/// Splits a line into the texts of its fields.
fn fields_of(line: &[u8]) -> Result<SortedMap<&'static str, &[u8]>, String> {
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
    format!("unknown field {name:?}; a line has key, value, siblings, add, ttl and expires")
}

fn tree_of(text: &[u8]) -> Result<Value, String> {
    json::exactly(text).map_err(|error| format!("it {error}"))
}

/// Reads a value with its times. None if its deadline has passed.
fn value_of(text: &[u8], ttl: &Value, expires: &Value) -> Result<Option<StoredValue>, String> {
    if text == b"null" {
        return Err("it has no value".to_owned());
    }
    let value = json::value_of_text(text, Some(ttl))?;
    if json::is_unset(expires) {
        return Ok(Some(value));
    }
    let deadline = expires.as_str().and_then(|text| humantime::parse_rfc3339(text).ok());
    let deadline =
        deadline.ok_or("expires has to be a time in UTC, such as \"2030-01-31T12:00:00Z\"")?;
    let Ok(left) = deadline.duration_since(SystemTime::now()) else { return Ok(None) };
    // A clock that is behind the exporter's gives the value no more time than it had left.
    let left = value.ttl().map_or(left, |ttl| ttl.min(left));
    Ok(Some(value.with_ttl(left)))
}

fn parse(line: &[u8]) -> Result<ImportLine, String> {
    let fields = fields_of(line)?;
    let text = |name| fields.get(name).copied().unwrap_or(b"null");
    let field = |name| match json::Structure::of(text(name)).bytes {
        0..=MAX_FIELD => tree_of(text(name)),
        _ => Err(format!("{name} is too long")),
    };
    match [BEGIN, END].into_iter().find(|name| fields.contains_key(name)) {
        Some(name) if fields.len() > 1 => return Err(unknown(name)),
        Some(BEGIN) => return Ok(ImportLine::Begin),
        Some(end) => {
            let keys = field(end)?.get("keys").and_then(Value::as_u64);
            return keys.map(ImportLine::End).ok_or_else(|| format!("{end} has no number of keys"));
        }
        None => {}
    }
    let key: Arc<str> = field("key")?.as_str().ok_or("it has no key that is a text")?.into();
    let mut values: Vec<&[u8]> = match text("siblings") {
        b"null" | b"\"\"" => Vec::new(),
        list if list.starts_with(b"[") => json::items(list).take(MAX_SIBLINGS + 1).collect(),
        _ => return Err("siblings has to be a list of values".to_owned()),
    };
    match values.len() {
        0 => values.push(text("value")),
        1..=MAX_SIBLINGS => {}
        _ => return Err(format!("it has more than {MAX_SIBLINGS} siblings")),
    }
    let [ttl, expires] = [TTL, EXPIRES].map(|name| match field(name)? {
        Value::Array(times) if !times.is_empty() && times.len() != values.len() => {
            Err(format!("a list in {name} needs one entry for each sibling"))
        }
        time => Ok(time),
    });
    let (ttl, expires) = (ttl?, expires?);
    let add = field("add")?;
    let adds = !json::is_unset(&add) && add.as_bool().ok_or("add has to be true or false")?;
    let oldest_first = values.into_iter().enumerate().rev().map(|(index, text)| {
        value_of(text, ttl.get(index).unwrap_or(&ttl), expires.get(index).unwrap_or(&expires))
    });
    let values: Vec<Option<StoredValue>> = oldest_first.collect::<Result<_, _>>()?;
    let expired = values.iter().filter(|value| value.is_none()).count();
    Ok(ImportLine::Key(KeyLine {
        key,
        adds,
        values: values.into_iter().flatten().collect(),
        expired,
    }))
}

/// Splits a body into lines.
pub struct Lines {
    body: BodyDataStream,
    buffer: BytesMut,
    /// Bytes at the start of the buffer that have no end of a line.
    searched: usize,
    charge: BodyCharge,
}

/// Why the rest of a body cannot be read.
pub enum Unreadable {
    Body(&'static str),
    NoMemory(ApiError),
}

impl Lines {
    pub fn new(body: Body) -> Self {
        Self {
            body: body.into_data_stream(),
            buffer: BytesMut::new(),
            searched: 0,
            charge: BodyCharge::default(),
        }
    }

    /// The next line, or why it is invalid. None at the end of the body. The caller holds `held` bytes of earlier lines.
    pub async fn next(
        &mut self,
        held: usize,
    ) -> Result<Option<Result<ImportLine, String>>, Unreadable> {
        let mut is_too_long = false;
        let line = loop {
            if let Some(more) = self.buffer[self.searched..].iter().position(|byte| *byte == b'\n')
            {
                let line = self.buffer.split_to(self.searched + more);
                self.buffer.advance(1);
                break line;
            }
            if self.buffer.len() > MAX_LINE {
                is_too_long = true;
                self.buffer.clear();
            }
            self.searched = self.buffer.len();
            match timeout(STALL_TIMEOUT, self.body.next()).await {
                Err(_) => return Err(Unreadable::Body("the rest of the body did not come")),
                Ok(Some(Err(_))) => return Err(Unreadable::Body("the body ends too early")),
                Ok(Some(Ok(part))) => {
                    self.buffer.extend_from_slice(&part);
                    // A line is there twice: in the buffer, and as its values.
                    let bytes = held + 2 * self.buffer.len();
                    self.charge
                        .cover(bytes, held + 2 * MAX_LINE)
                        .await
                        .map_err(Unreadable::NoMemory)?;
                }
                Ok(None) if self.buffer.is_empty() && !is_too_long => return Ok(None),
                Ok(None) => break self.buffer.split(),
            }
        };
        self.searched = 0;
        let line = without_mark(&line);
        if line.starts_with(b"\xff\xfe") || line.starts_with(b"\xfe\xff") {
            return Err(Unreadable::Body("it is UTF-16; save the file as UTF-8"));
        }
        Ok(Some(if is_too_long {
            Err(format!("it has more than {MAX_LINE} bytes; put one key on each line"))
        } else if line.trim_ascii().is_empty() {
            Ok(ImportLine::Blank)
        } else {
            parse(line)
        }))
    }

    /// Reads the rest of the body, so that the client gets the answer.
    pub async fn discard(&mut self) {
        discard(&mut self.body).await;
    }
}
