//! Reads the lines of an export ([`mod@super::export`]) for an import.
//!
//! Lines are streamed, so the size of the body does not matter. A tree of JSON takes up to a
//! hundred times the bytes of its text. So a line is split without one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use axum::body::{Body, BodyDataStream};
use bytes::{Buf, BytesMut};
use serde_json::Value;
use tokio::time::timeout;
use tokio_stream::StreamExt;

use super::export::{BEGIN, END, EXPIRES, MAX_SIBLINGS};
use crate::http::answer::{ApiError, BodyCharge};
use crate::http::guards::request_body::{MAX_BODY, discard, without_mark};
use crate::http::json::{self, NotExactly, TTL};
use crate::proto::kv::value::Value as StoredValue;

/// Maximum length of a line: a value has at most 1 MiB, and JSON may need six bytes for one.
pub(crate) const MAX_LINE: usize = 6 * MAX_BODY + 4_096;
/// Longest pause in the body.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum bytes of JSON structure in a field that is not a value: a time for each sibling.
const MAX_FIELD: usize = 4 * MAX_SIBLINGS;
/// The fields of a line with a key.
const FIELDS: [&str; 6] = ["key", "value", "siblings", "add", TTL, EXPIRES];
const BARE_RETURN: &str = "; a carriage return ends no line, so end each one with a line feed";

pub(crate) enum ImportLine {
    Key(KeyLine),
    /// The first line of a framed export of the keys with this prefix.
    Begin {
        prefix: String,
    },
    /// Its last line, with the number of keys. `is_partial` if the first line has a prefix.
    End {
        keys: u64,
        is_partial: bool,
    },
    Blank,
}

/// The values of one line.
pub(crate) struct KeyLine {
    pub key: Arc<str>,
    /// Whether they become siblings of the present values. Otherwise they replace those.
    pub adds: bool,
    /// The values, oldest first, without those whose deadline has passed.
    pub values: Vec<StoredValue>,
    /// Number of values whose deadline has passed.
    pub expired: usize,
}

/// The fields of a line by their names, each as its text of JSON.
struct Fields<'a>(BTreeMap<&'static str, &'a [u8]>);

impl<'a> Fields<'a> {
    /// Splits one line of a backup into the texts of its fields. It builds no tree of JSON, which
    /// would take many times the line's bytes. JSON that is no object has no fields. Fails if the
    /// line is not JSON, or has a field that is unknown or repeated.
    fn of(line: &'a [u8]) -> Result<Self, String> {
        let not_json = |error| {
            // A file whose lines end with a bare carriage return arrives as one line.
            let advice = if line.trim_ascii().contains(&b'\r') { BARE_RETURN } else { "" };
            format!("it {}{advice}", NotExactly::NotJson(error))
        };

        let mut fields = Self(BTreeMap::new());
        let mut added = Ok(());
        let checked = json::each_field(line, &mut |name, text| {
            if added.is_ok() {
                added = fields.add(&name, text);
            }
        });
        checked.map_err(not_json)?;
        added.map(|()| fields)
    }

    /// Adds a field. Fails if it is unknown or repeated.
    fn add(&mut self, name: &str, text: &'a [u8]) -> Result<(), String> {
        let known = FIELDS.into_iter().chain([BEGIN, END]).find(|known| *known == name);
        match self.0.insert(known.ok_or_else(|| unknown(name))?, text) {
            Some(_) => Err(format!("it has {name:?} twice")),
            None => Ok(()),
        }
    }

    /// The text of a field. A missing field is null.
    fn text(&self, name: &'static str) -> &'a [u8] {
        self.0.get(name).copied().unwrap_or(b"null")
    }

    /// Parses a field that is not a value. Its structure is measured first, because a tree takes
    /// many times the bytes of its text.
    fn tree(&self, name: &'static str) -> Result<Value, String> {
        let text = self.text(name);
        if json::Structure::of(text).bytes > MAX_FIELD {
            return Err(format!("{name} is too long"));
        }
        json::exactly(text).map_err(|error| format!("it {error}"))
    }

    /// The texts of the line's values, newest first: its `siblings`, or its `value` if it has no
    /// siblings.
    fn values(&self) -> Result<Vec<&'a [u8]>, String> {
        let mut values: Vec<&[u8]> = match self.text("siblings") {
            b"null" | b"\"\"" => Vec::new(),
            list => json::items(list, MAX_SIBLINGS + 1)
                .map_err(|_| "siblings has to be a list of values")?,
        };

        match values.len() {
            0 => values.push(self.text("value")),
            1..=MAX_SIBLINGS => self.check_value_is(values[0])?,
            _ => return Err(format!("it has more than {MAX_SIBLINGS} siblings")),
        }
        Ok(values)
    }

    /// Fails if the line has a `value` other than its first sibling, as after an edit of only one
    /// of the two.
    fn check_value_is(&self, first_sibling: &[u8]) -> Result<(), String> {
        let Some(&value) = self.0.get("value") else { return Ok(()) };
        let is_same = value == first_sibling
            || (value != b"null"
                && json::value_of_text(value, None)? == json::value_of_text(first_sibling, None)?);
        if is_same {
            return Ok(());
        }
        Err("value is not the first of siblings; remove siblings to write only value".to_owned())
    }

    /// Parses a field with one time for all values, or a list with a time for each of `count`
    /// values.
    fn times(&self, name: &'static str, count: usize) -> Result<Value, String> {
        match self.tree(name)? {
            Value::Array(times) if !times.is_empty() && times.len() != count => {
                Err(format!("a list in {name} needs one entry for each sibling"))
            }
            times => Ok(times),
        }
    }
}

fn unknown(name: &str) -> String {
    let name: String = name.chars().take(50).collect();
    format!("unknown field {name:?}; a line has key, value, siblings, add, ttl and expires")
}

/// Reads a value with its time to live and its deadline by the wall clock, which may both be unset.
/// None if the deadline has passed.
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

/// Parses a line that is not blank. The error is the reason why it is invalid.
fn parse(line: &[u8]) -> Result<ImportLine, String> {
    let fields = Fields::of(line)?;
    let frame_field = [BEGIN, END].into_iter().find(|name| fields.0.contains_key(name));
    match frame_field {
        None => key_line_of(&fields).map(ImportLine::Key),
        // The first and the last line of a framed export have no other field.
        Some(name) if fields.0.len() > 1 => Err(unknown(name)),
        Some(BEGIN) => {
            let prefix = fields.tree(BEGIN)?["prefix"].as_str().unwrap_or_default().to_owned();
            Ok(ImportLine::Begin { prefix })
        }
        Some(end) => {
            let frame = fields.tree(end)?;
            let keys =
                frame["keys"].as_u64().ok_or_else(|| format!("{end} has no number of keys"))?;
            Ok(ImportLine::End { keys, is_partial: frame["partial"] == true })
        }
    }
}

/// Reads the key and its values from one line of a backup. With the field `add`, the values will
/// be kept beside the key's present ones. Values whose deadline has passed are only counted.
fn key_line_of(fields: &Fields<'_>) -> Result<KeyLine, String> {
    let key: Arc<str> =
        fields.tree("key")?.as_str().ok_or("it has no key that is a string")?.into();
    let texts = fields.values()?;
    let ttls = fields.times(TTL, texts.len())?;
    let deadlines = fields.times(EXPIRES, texts.len())?;
    let add = fields.tree("add")?;
    let adds = !json::is_unset(&add) && add.as_bool().ok_or("add has to be true or false")?;

    // An export lists the newest value first. It has to be written last, to be the newest again.
    let mut values = Vec::new();
    let mut expired = 0;
    for (index, text) in texts.into_iter().enumerate().rev() {
        // A time that is no list applies to each value.
        let ttl = ttls.get(index).unwrap_or(&ttls);
        let deadline = deadlines.get(index).unwrap_or(&deadlines);
        match value_of(text, ttl, deadline)? {
            Some(value) => values.push(value),
            None => expired += 1,
        }
    }
    Ok(KeyLine { key, adds, values, expired })
}

/// Splits a body into lines.
pub(crate) struct Lines {
    body: BodyDataStream,
    buffer: BytesMut,
    /// Bytes at the start of the buffer that have no end of a line.
    searched: usize,
    charge: BodyCharge,
}

/// Why the rest of a body cannot be read.
pub(crate) enum Unreadable {
    Body(&'static str),
    NoMemory(ApiError),
}

impl Lines {
    pub(crate) fn new(body: Body) -> Self {
        Self {
            body: body.into_data_stream(),
            buffer: BytesMut::new(),
            searched: 0,
            charge: BodyCharge::default(),
        }
    }

    /// Reads and parses the next line of a backup that is being imported. None at the end of the
    /// body. The inner error is the reason why this line is invalid, after which the caller can go
    /// on. The outer error means that the rest of the body cannot be read.
    ///
    /// The caller holds `held` bytes of earlier lines, which count against the clients' budget of
    /// memory together with the buffer.
    pub(crate) async fn next(
        &mut self,
        held: usize,
    ) -> Result<Option<Result<ImportLine, String>>, Unreadable> {
        let mut is_too_long = false;
        let line = loop {
            let unsearched = &self.buffer[self.searched..];
            if let Some(offset) = memchr::memchr(b'\n', unsearched) {
                let line = self.buffer.split_to(self.searched + offset);
                self.buffer.advance(1);
                break line;
            }

            // A line that is too long is dropped as it arrives, and refused at its end.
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
                    let most_bytes = held + 2 * MAX_LINE;
                    self.charge.raise_to(bytes, most_bytes).await.map_err(Unreadable::NoMemory)?;
                }
                Ok(None) if self.buffer.is_empty() && !is_too_long => return Ok(None),
                // The last line needs no line break.
                Ok(None) => break self.buffer.split(),
            }
        };
        self.searched = 0;

        let line = without_mark(&line);
        let parsed = if is_too_long {
            Err(format!("it has more than {MAX_LINE} bytes; put one key on each line"))
        } else if str::from_utf8(line).is_err() {
            Err("it is not UTF-8; save the file as UTF-8".to_owned())
        } else if line.trim_ascii().is_empty() {
            Ok(ImportLine::Blank)
        } else {
            parse(line)
        };
        Ok(Some(parsed))
    }

    /// Reads the rest of the body, so that the client gets the answer.
    pub(crate) async fn discard(&mut self) {
        discard(&mut self.body).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_that_end_with_a_bare_carriage_return_are_refused_for_that_reason() {
        let names_it = |line: &[u8]| Fields::of(line).err().unwrap().contains("carriage return");
        assert!(names_it(b"{\"key\":\"a\",\"value\":1}\r{\"key\":\"b\",\"value\":2}\r"));
        assert!(!names_it(b"{\"key\":\r"));
    }
}
