//! A value: JSON text, and the SHA-256 of its canonical form. Every replica reads the same JSON
//! from the text of a value.

use std::fmt;
use std::num::NonZeroU64;
use std::time::Duration;

use super::normal_form::{Form, RAW, Rewritten, rewrite};
use crate::proto::base::ignored_in_eq::IgnoredInEq;
use crate::proto::base::time::Time;
use bytes::Bytes;
use serde::de::{Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Map;
use sha2::{Digest, Sha256};

/// Maximum nesting of a value, because reading and comparing it is recursive.
pub(crate) const MAX_DEPTH: usize = 64;
/// Longest value as text, in bytes. It has to fit an HTTP body and a frame.
pub const MAX_VALUE: usize = 1 << 20;

/// SHA-256 over a value's canonical JSON (RFC 8785).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Cid(pub [u8; 32]);

impl fmt::Display for Cid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", const_hex::display(self.0))
    }
}

impl fmt::Debug for Cid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Longest time to live of a value: about a hundred years.
pub(crate) const MAX_TTL: Duration = Duration::from_secs(100 * 365 * 24 * 3_600);

/// A JSON value as it is stored and sent.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Value {
    text: Bytes,
    cid: Cid,
    /// None if the value never expires.
    lifetime: Option<Box<Lifetime>>,
    /// Whether this process has made the value from JSON, so that it needs no check.
    is_checked: IgnoredInEq<bool>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Lifetime {
    /// Milliseconds from the write until the value expires.
    ttl: NonZeroU64,
    /// It differs between the replicas of one value, so it is not compared.
    end: IgnoredInEq<End>,
}

/// When a value expires.
#[derive(Clone, Copy, Debug)]
enum End {
    /// No replica has counted any time yet.
    Unknown,
    /// Within a replica: a time of its own clock.
    At(Time),
    /// On the way to a client or another replica, which has another clock: the time that is left.
    After(Duration),
}

/// The JSON form of a value on disk, with its TTL inline. On the wire, TTLs follow the message
/// instead, because a value has no field for them there.
#[derive(Serialize, Deserialize)]
struct ValueOnDisk {
    #[serde(serialize_with = "as_string")]
    text: Bytes,
    cid: Cid,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ttl: Option<NonZeroU64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    deadline: Option<Time>,
}

/// Serializes the bytes as a string. An array of numbers also deserializes, but is four times as
/// long.
fn as_string<S: Serializer>(text: &Bytes, serializer: S) -> Result<S::Ok, S::Error> {
    match str::from_utf8(text) {
        Ok(text) => serializer.serialize_str(text),
        Err(_) => serializer.serialize_bytes(text),
    }
}

impl Serialize for Value {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { text, cid, lifetime, .. } = self;
        if serializer.is_human_readable() {
            let ttl = lifetime.as_ref().map(|lifetime| lifetime.ttl);
            let deadline = self.deadline();
            ValueOnDisk { text: text.clone(), cid: *cid, ttl, deadline }.serialize(serializer)
        } else {
            (text, cid).serialize(serializer)
        }
    }
}

impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        if from.is_human_readable() {
            let ValueOnDisk { text, cid, ttl, deadline } = Deserialize::deserialize(from)?;
            let end = IgnoredInEq(deadline.map_or(End::Unknown, End::At));
            let lifetime = ttl.map(|ttl| Box::new(Lifetime { ttl, end }));
            Ok(Self { lifetime, ..Self::from_parts(text, cid) })
        } else {
            let (text, cid) = Deserialize::deserialize(from)?;
            Ok(Self::from_parts(text, cid))
        }
    }
}

/// Why something is not a valid value.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum ValueError {
    /// The value is not JSON, or replicas might parse it differently.
    #[error("the value cannot be kept as JSON: {0}")]
    NotJson(String),
    /// The value is nested too deeply.
    #[error("the value is nested deeper than {MAX_DEPTH}")]
    TooDeep,
    /// The value is too long.
    #[error("the value is longer than {MAX_VALUE} bytes")]
    TooLong,
    /// The `cid` does not match the value.
    #[error("the cid does not match the value")]
    WrongCid,
}

impl Value {
    /// Creates a value from JSON.
    ///
    /// # Errors
    ///
    /// Fails if the JSON is too deep or too long, or cannot be written as canonical JSON and read
    /// back.
    pub fn new(json: &serde_json::Value) -> Result<Self, ValueError> {
        // `from_text` checks the depth too, but its parser reports 128 levels or more as `NotJson`.
        if depth(json) > MAX_DEPTH {
            return Err(ValueError::TooDeep);
        }
        Self::from_text(&serde_json::to_vec(json).map_err(not_json)?)
    }

    /// Makes a value from JSON text, like [`Value::new`]. It also refuses an object that has a name
    /// twice.
    pub(crate) fn from_text(text: &[u8]) -> Result<Self, ValueError> {
        let Rewritten { text, depth, forms_differ, begins_with_raw, .. } =
            rewrite(text, Form::Stored).map_err(not_json)?;
        if depth > MAX_DEPTH {
            return Err(ValueError::TooDeep);
        }
        if text.len() > MAX_VALUE {
            return Err(ValueError::TooLong);
        }
        // serde_json would read an object that begins with this magic name as another value.
        if begins_with_raw {
            let what = format!("an object has the reserved name {RAW:?}; use another name");
            return Err(ValueError::NotJson(what));
        }

        // The cid is the hash of the canonical form. For most values that is the stored text, which
        // saves a second pass.
        let cid = if forms_differ { cid_of(&canonical(&text)?.text) } else { cid_of(&text) };

        // The text is long-lived, so drop the vector's spare capacity.
        let text = text.into_boxed_slice().into();
        Ok(Self { text, cid, lifetime: None, is_checked: IgnoredInEq(true) })
    }

    /// Checks that a received value matches its `cid`, the SHA-256 of its canonical JSON. A value
    /// that this process created from JSON needs no check.
    ///
    /// # Errors
    ///
    /// Fails if the value is too long or too deep, or the `cid` does not match it.
    pub fn check(&self) -> Result<(), ValueError> {
        if *self.is_checked {
            return Ok(());
        }
        if self.text.len() > MAX_VALUE {
            return Err(ValueError::TooLong);
        }

        let canonical = match canonical(&self.text) {
            Ok(canonical) if !canonical.has_raw => canonical,
            // The quick rewrite fails if an object has a name twice, and does not interpret `RAW`,
            // a magic name at which serde_json parses a string as JSON. Such a text is parsed in
            // full, so that the hash is of the JSON that readers get.
            _ => canonical_of(&read(&self.text)?)?,
        };
        if canonical.depth > MAX_DEPTH {
            return Err(ValueError::TooDeep);
        }

        if cid_of(&canonical.text) == self.cid { Ok(()) } else { Err(ValueError::WrongCid) }
    }

    /// Replaces a value that other replicas refuse with one that they accept. Up to store format 3,
    /// a client could write an object with the key [`RAW`]. Such a write blocked all later ones of
    /// its replica. The replacement is the JSON that clients of that replica were shown. If that is
    /// not valid JSON, it is the text itself.
    pub(super) fn make_readable(&mut self) {
        let Ok(text) = std::str::from_utf8(&self.text) else { return };
        if !text.contains(RAW) || self.check().is_ok() {
            return;
        }

        // The cid has to match the literal reading of the text. Otherwise the value is invalid for
        // another reason, and stays so.
        let Ok(Literal(literal)) = serde_json::from_str(text) else { return };
        let readable = read(&self.text).unwrap_or_else(|_| text.into());
        if cid(&literal).is_ok_and(|cid| cid == self.cid)
            && let Ok(readable) = Self::new(&readable)
        {
            *self = Self { lifetime: self.lifetime.take(), ..readable };
        }
    }

    pub fn json(&self) -> serde_json::Value {
        // This cannot fail, because the text was checked when it arrived.
        read(&self.text).unwrap_or_default()
    }

    /// Whether the text is known to have no white space outside of strings.
    #[cfg(feature = "http")]
    pub(crate) fn is_normal(&self) -> bool {
        *self.is_checked
    }

    pub fn text(&self) -> &Bytes {
        &self.text
    }

    /// Replaces the text, for a disk that stores it apart from the rest.
    #[cfg(feature = "durable")]
    pub(crate) fn set_text(&mut self, text: Bytes) {
        self.text = text;
        *self.is_checked = false;
    }

    pub fn cid(&self) -> Cid {
        self.cid
    }

    /// Rebuilds a value that was stored or received. Use [`Value::check`] to validate it.
    pub fn from_parts(text: Bytes, cid: Cid) -> Self {
        Self { text, cid, lifetime: None, is_checked: IgnoredInEq(false) }
    }

    /// Sets the time to live, which starts when the value is written. Each replica measures it with
    /// its own clock, so clocks need not be synchronised. The time is rounded to milliseconds, and
    /// ranges from 1 ms to `MAX_TTL`.
    #[must_use]
    pub fn with_ttl(mut self, ttl: Duration) -> Self {
        let millis = u64::try_from(ttl.min(MAX_TTL).as_millis()).unwrap_or(u64::MAX);
        let ttl = NonZeroU64::new(millis).unwrap_or(NonZeroU64::MIN);
        self.lifetime = Some(Box::new(Lifetime { ttl, end: IgnoredInEq(End::Unknown) }));
        self
    }

    /// Returns the time to live, or `None` if the value never expires.
    pub fn ttl(&self) -> Option<Duration> {
        self.lifetime.as_ref().map(|lifetime| Duration::from_millis(lifetime.ttl.get()))
    }

    /// Returns the remaining time to live as of when the value was read from the store, at least
    /// 1 ms. Returns `None` if the value never expires, or was not read from a running peer.
    pub fn time_left(&self) -> Option<Duration> {
        match *self.lifetime.as_ref()?.end {
            End::After(left) => Some(left),
            End::Unknown | End::At(_) => None,
        }
    }

    /// The time at which the value expires, by the clock of the replica that holds it.
    pub(crate) fn deadline(&self) -> Option<Time> {
        match *self.lifetime.as_ref()?.end {
            End::At(deadline) => Some(deadline),
            End::Unknown | End::After(_) => None,
        }
    }

    /// Sets the deadline of a value that expires.
    pub(crate) fn set_deadline(&mut self, deadline: Time) {
        if let Some(lifetime) = &mut self.lifetime {
            *lifetime.end = End::At(deadline);
        }
    }

    /// Sets the time that is left of a value that expires, in whole milliseconds.
    pub(super) fn set_time_left(&mut self, left: Duration) {
        if let Some(lifetime) = &mut self.lifetime {
            let millis = u64::try_from(left.as_millis()).unwrap_or(u64::MAX);
            *lifetime.end = End::After(Duration::from_millis(millis.clamp(1, lifetime.ttl.get())));
        }
    }

    /// Begins the whole time to live at `now`.
    pub(super) fn begin_ttl(&mut self, now: Time) {
        self.set_deadline(now + self.ttl().unwrap_or_default());
    }

    /// Takes the value into a replica: the time that is left becomes a deadline.
    pub(super) fn import(&mut self, now: Time) {
        self.set_deadline(now + self.time_left().or(self.ttl()).unwrap_or_default());
    }

    /// Takes the value out of a replica: its deadline becomes the time that is left.
    pub(super) fn export(&mut self, now: Time) {
        if let Some(deadline) = self.deadline() {
            self.set_time_left(deadline.since(now));
        }
    }
}

/// Reads the text of a value, as every replica does.
fn read(text: &[u8]) -> Result<serde_json::Value, ValueError> {
    serde_json::from_slice(text).map_err(not_json)
}

fn not_json(error: serde_json::Error) -> ValueError {
    ValueError::NotJson(error.to_string())
}

fn canonical(text: &[u8]) -> Result<Rewritten, ValueError> {
    rewrite(text, Form::Canonical).map_err(not_json)
}

fn canonical_of(json: &serde_json::Value) -> Result<Rewritten, ValueError> {
    canonical(&serde_json::to_vec(json).map_err(not_json)?)
}

fn cid_of(canonical: &[u8]) -> Cid {
    Cid(Sha256::digest(canonical).into())
}

fn cid(json: &serde_json::Value) -> Result<Cid, ValueError> {
    Ok(cid_of(&canonical_of(json)?.text))
}

fn depth(json: &serde_json::Value) -> usize {
    // This recursion ends, because serde_json reads at most 128 levels.
    match json {
        serde_json::Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        serde_json::Value::Object(entries) => 1 + entries.values().map(depth).max().unwrap_or(0),
        _ => 0,
    }
}

/// JSON parsed literally: `RAW` is an ordinary key, and duplicate keys are an error.
pub(crate) struct Literal(pub serde_json::Value);

impl<'de> Deserialize<'de> for Literal {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(AnyJson).map(Literal)
    }
}

/// Builds the JSON of a [`Literal`].
struct AnyJson;

impl<'de> Visitor<'de> for AnyJson {
    type Value = serde_json::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any JSON")
    }

    fn visit_unit<E>(self) -> Result<Self::Value, E> {
        Ok(serde_json::Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Self::Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Self::Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Self::Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Self::Value, E> {
        Ok(value.into())
    }

    fn visit_str<E>(self, value: &str) -> Result<Self::Value, E> {
        Ok(value.into())
    }

    fn visit_string<E>(self, value: String) -> Result<Self::Value, E> {
        Ok(value.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self::Value, A::Error> {
        let mut all = Vec::new();
        while let Some(Literal(item)) = items.next_element()? {
            all.push(item);
        }
        Ok(all.into())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Self::Value, A::Error> {
        let mut all = Map::new();
        while let Some((name, Literal(value))) = entries.next_entry::<String, Literal>()? {
            if all.contains_key(&name) {
                return Err(A::Error::custom(format!("it has {name:?} twice")));
            }
            all.insert(name, value);
        }
        Ok(all.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_value_is_stored_as_a_string_and_also_read_from_a_list_of_bytes() {
        let value = Value::new(&serde_json::json!({ "ä\"": "\\\n\u{0}😀" })).unwrap();
        let mut stored = serde_json::to_value(&value).unwrap();
        assert!(stored["text"].is_string());
        assert_eq!(serde_json::from_str::<Value>(&stored.to_string()).unwrap(), value);
        stored["text"] = value.text().to_vec().into();
        assert_eq!(serde_json::from_str::<Value>(&stored.to_string()).unwrap(), value);
    }

    #[test]
    fn equal_values_have_equal_cids_in_any_formatting() {
        let one: serde_json::Value =
            serde_json::from_str(r#"{"b": 1.0, "a": [1e2, "ü"]}"#).unwrap();
        let other: serde_json::Value =
            serde_json::from_str("{\"a\":[100,\"\\u00fc\"],\"b\":1}").unwrap();
        let (one, other) = (Value::new(&one).unwrap(), Value::new(&other).unwrap());
        assert_eq!(one.cid(), other.cid());
        // printf '{"a":[100,"ü"],"b":1}' | sha256sum
        let canonical = Sha256::digest("{\"a\":[100,\"ü\"],\"b\":1}".as_bytes());
        assert_eq!(one.cid().0, <[u8; 32]>::from(canonical));
        assert_eq!(one.check(), Ok(()));
    }

    #[test]
    fn a_value_with_a_wrong_cid_is_refused() {
        let (one, other) = (Value::new(&json!(1)).unwrap(), Value::new(&json!(2)).unwrap());
        let forged = Value::from_parts(one.text().clone(), other.cid());
        assert_eq!(forged.check(), Err(ValueError::WrongCid));
        let broken = Value::from_parts(Bytes::from_static(b"{"), one.cid());
        assert!(matches!(broken.check(), Err(ValueError::NotJson(_))));
    }

    /// A value as store format 3 may have it. Only its length was checked.
    fn unchecked(json: &serde_json::Value) -> Value {
        Value::from_parts(json.to_string().into(), cid(json).unwrap())
    }

    #[test]
    fn ambiguous_json_is_refused_and_replaced_if_already_stored() {
        let list = json!({ RAW: "[1,2]" });
        for (misread, readable) in [
            (list.clone(), json!([1, 2])),
            (json!({"a": [{ RAW: "true", "later": 1 }]}), json!(null)),
            (json!({ RAW: "no JSON" }), json!(null)),
            (json!({ RAW: 7 }), json!(null)),
        ] {
            let error = Value::new(&misread).unwrap_err().to_string();
            assert!(error.contains("reserved name") && error.contains(RAW), "{error}");
            let mut kept = unchecked(&misread);
            assert!(kept.check().is_err(), "{misread}");
            kept.make_readable();
            assert_eq!(kept.check(), Ok(()));
            let text = if readable.is_null() { misread.to_string().into() } else { readable };
            assert_eq!(kept.json(), text);
        }
        // The name has a special meaning only if it comes first in its object.
        let harmless = json!({"!": 1, RAW: "[1,2]"});
        assert_eq!(Value::new(&harmless).unwrap().json(), harmless);
        // A value with a wrong `cid` is forged, so `make_readable` must not repair it.
        let mut forged = Value::from_parts(list.to_string().into(), Cid([7; 32]));
        forged.make_readable();
        assert!(forged.check().is_err());
    }

    #[test]
    fn value_depth_and_length_are_bounded() {
        let nested = |depth: usize| (0..depth).fold(json!(1), |inner, _| json!([inner]));
        assert!(Value::new(&nested(MAX_DEPTH)).is_ok());
        assert_eq!(Value::new(&nested(MAX_DEPTH + 1)), Err(ValueError::TooDeep));
        assert_eq!(Value::new(&json!("x".repeat(MAX_VALUE))), Err(ValueError::TooLong));
    }
}
