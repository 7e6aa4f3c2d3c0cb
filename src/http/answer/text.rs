//! The text of an answer. It refers to the bytes of long stored values, so they are neither parsed
//! nor copied.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::fmt::Display;
use std::io::Write;
use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use hyper::body::{Frame, SizeHint};
use serde::Serialize;

use crate::http::guards::budget::BUDGET;
use crate::http::json;
use crate::proto::kv::value::Value;
use crate::proto::kv::write::Version;

/// Length in bytes from which a value is shared. A shorter one is cheaper to copy.
const SHARED_FROM: usize = 16 << 10;

/// A text that is being written.
#[derive(Debug, Default)]
pub(crate) struct Text {
    /// The finished parts. They are charged to the budget.
    parts: VecDeque<Bytes>,
    /// The part that is being written. It is not charged yet.
    last: Vec<u8>,
}

impl Text {
    pub(crate) fn with_capacity(bytes: usize) -> Self {
        Self { parts: VecDeque::new(), last: Vec::with_capacity(bytes.min(SHARED_FROM)) }
    }

    pub(crate) fn len(&self) -> usize {
        self.last.len() + self.parts.iter().map(Bytes::len).sum::<usize>()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.last.is_empty() && self.parts.is_empty()
    }

    /// Makes room for this many further bytes.
    pub(crate) fn reserve(&mut self, bytes: usize) {
        self.last.reserve(bytes);
    }

    /// Appends text that needs no escapes.
    pub(crate) fn push(&mut self, text: &str) -> &mut Self {
        self.last.extend_from_slice(text.as_bytes());
        self
    }

    pub(crate) fn display(&mut self, value: impl Display) -> &mut Self {
        // Writing to memory cannot fail.
        let _ = write!(self.last, "{value}");
        self
    }

    pub(crate) fn json(&mut self, value: &(impl Serialize + ?Sized)) -> &mut Self {
        // Writing JSON to memory cannot fail.
        let _ = serde_json::to_writer(&mut self.last, value);
        self
    }

    /// As [`Text::json`], but much faster for a string that needs no escapes.
    pub(crate) fn string(&mut self, text: &str) -> &mut Self {
        // Without an early exit the compiler tests many bytes at once.
        let needs_escape = |byte: &u8| *byte < b' ' || *byte == b'"' || *byte == b'\\';
        let mut chunks = text.as_bytes().chunks(256);
        if chunks.any(|chunk| chunk.iter().fold(false, |any, byte| any | needs_escape(byte))) {
            return self.json(text);
        }
        self.push("\"").push(text).push("\"")
    }

    /// Appends a hash as a string of hexadecimal digits.
    pub(crate) fn hex(&mut self, hash: &[u8; 32]) -> &mut Self {
        self.push("\"").push(const_hex::Buffer::<32>::new().format(hash)).push("\"")
    }

    /// Appends the name of an object's member, after a comma unless it is the first.
    pub(crate) fn name(&mut self, name: &str) -> &mut Self {
        self.comma_unless_after(b'{').string(name).push(":")
    }

    /// Adds `"more": true` to the object with which this text ends.
    pub(crate) fn with_more(mut self) -> Self {
        self.last.pop_if(|byte| *byte == b'}');
        self.name("more").push("true}");
        self
    }

    /// Begins an item of a list.
    pub(crate) fn item(&mut self) -> &mut Self {
        self.comma_unless_after(b'[')
    }

    fn comma_unless_after(&mut self, bracket: u8) -> &mut Self {
        if self.last.last() == Some(&bracket) { self } else { self.push(",") }
    }

    /// Appends a stored value, on one line. A short value is copied, and a long one is shared with
    /// the store.
    pub(crate) fn value(&mut self, value: &Value) -> &mut Self {
        let text = value.text();
        // Only another implementation can have stored a line break. Such a value is formatted anew.
        let has_line_break = !value.is_normal() && memchr::memchr2(b'\n', b'\r', text).is_some();
        if has_line_break {
            self.json(&value.json());
        } else if text.len() < SHARED_FROM {
            self.last.reserve(text.len() + "}\n\n".len());
            self.last.extend_from_slice(text);
        } else {
            self.finish_part();
            self.parts.push_back(BUDGET.share(text));
        }
        self
    }

    /// Appends the list of the values of these versions.
    pub(crate) fn values(&mut self, versions: &[Version]) -> &mut Self {
        self.push("[");
        for version in versions {
            self.item().value(&version.value);
        }
        self.push("]")
    }

    /// Appends the members that show a key to the open object: its first `value` with the time to
    /// live, and all its values as `siblings` if there are several or `has_list` is set.
    pub(crate) fn key_values(&mut self, versions: &[Version], has_list: bool) -> &mut Self {
        let Some(first) = versions.first() else { return self.name("value").push("null") };

        for (name, time) in json::lifetime(&first.value) {
            self.name(&name).json(&time);
        }
        if has_list || versions.len() > 1 {
            self.name("siblings").values(versions);
        }
        self.name("value").value(&first.value)
    }

    /// Appends the list of these versions, each with its metadata.
    pub(crate) fn versions(&mut self, versions: &[Version]) -> &mut Self {
        self.push("[");
        for version in versions {
            self.item().push("{").members(&json::about_version(version));
            self.name("value").value(&version.value).push("}");
        }
        self.push("]")
    }

    /// Appends the members of an object to the open one.
    pub(crate) fn members(&mut self, object: &serde_json::Value) -> &mut Self {
        for (name, value) in object.as_object().into_iter().flatten() {
            self.name(name).json(value);
        }
        self
    }

    /// Appends another text. Its finished parts are moved, and not copied.
    pub(crate) fn append(&mut self, mut other: Self) -> &mut Self {
        if other.parts.is_empty() && !self.last.is_empty() {
            self.last.append(&mut other.last);
        } else {
            self.finish_part();
            self.parts.append(&mut other.parts);
            self.last = other.last;
        }
        self
    }

    fn finish_part(&mut self) {
        if !self.last.is_empty() {
            self.parts.push_back(BUDGET.own(std::mem::take(&mut self.last)));
        }
    }

    /// Charges the whole text to the budget.
    pub(crate) fn finish(mut self) -> Parts {
        self.finish_part();
        Parts(self.parts)
    }
}

impl From<String> for Text {
    fn from(text: String) -> Self {
        Self { parts: VecDeque::new(), last: text.into_bytes() }
    }
}

impl From<Text> for Body {
    fn from(text: Text) -> Self {
        Self::new(text.finish())
    }
}

/// The parts of a finished text.
#[derive(Debug, Default)]
pub(crate) struct Parts(VecDeque<Bytes>);

impl Iterator for Parts {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        self.0.pop_front()
    }
}

impl HttpBody for Parts {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Poll::Ready(self.0.pop_front().map(|part| Ok(Frame::data(part))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.0.iter().map(|part| part.len() as u64).sum())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_value_has_the_same_text_whether_it_is_copied_or_shared() {
        for length in [1, SHARED_FROM] {
            let value = Value::new(&json!(["x".repeat(length)])).unwrap();
            let mut text = Text::default();
            text.push("{").name("a").value(&value).name("b\"").value(&value).push("}");
            let parts: Vec<Bytes> = text.finish().collect();
            let is_shared = parts.iter().any(|part| part.as_ptr() == value.text().as_ptr());
            assert_eq!(is_shared, length == SHARED_FROM);
            assert_eq!(
                parts.concat(),
                json!({ "a": value.json(), "b\"": value.json() }).to_string().as_bytes()
            );
        }
    }

    #[test]
    fn a_foreign_line_break_does_not_end_a_line() {
        let cid = Value::new(&json!([1, 2])).unwrap().cid();
        let mut text = Text::default();
        text.value(&Value::from_parts(Bytes::from_static(b"[1,\r\n\n2]"), cid));
        assert_eq!(text.finish().collect::<Vec<_>>().concat(), b"[1,2]");
    }
}
