//! JSON formatting for HTTP and the console, and a strict parser that rejects JSON that would not
//! survive a round trip.

use std::time::Duration;

use serde_json::{Map, Number, Value, json};

use crate::proto::base::address::Addr;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::kv::value::{self, Literal};
use crate::proto::kv::write::Version;
use crate::proto::membership::registry::Status;
use crate::proto::membership::tags::TagMap;
use crate::proto::message::slowness::Slowness;
use crate::views::{LinkView, MemberView, MessageView, SeedView, SeedsView};

/// Formats microseconds since the Unix epoch as RFC 3339.
pub fn rfc3339(micros: u64) -> Option<String> {
    let time = chrono::DateTime::from_timestamp_micros(i64::try_from(micros).ok()?)?;
    Some(time.to_rfc3339_opts(chrono::SecondsFormat::Micros, true))
}

/// The fields of a member, in the order of the console's tables. `openapi.json` has their types.
pub const MEMBER_FIELDS: [&str; 5] = ["address", "status", "incarnation", "joined", "gone"];

/// Formats the record of a current or former member.
pub fn member(member: &MemberView) -> Value {
    let record = &member.record;
    let status = if member.suspected { json!("suspect") } else { json!(record.status) };

    // For a former member, `at` is when it left or died, not when it joined.
    let at = rfc3339(record.at.saturating_mul(1_000));
    let (joined, gone) = if record.status == Status::Alive { (at, None) } else { (None, at) };

    // The values are in the order of `MEMBER_FIELDS`.
    let values =
        [json!(member.address), status, json!(record.incarnation), json!(joined), json!(gone)];
    let mut object: Map<_, _> = MEMBER_FIELDS.into_iter().map(str::to_owned).zip(values).collect();
    if !member.tags.is_empty() {
        object.insert("tags".to_owned(), tags(&member.tags));
    }
    object.into()
}

/// Formats the members that lag, or have a slow disk.
pub(crate) fn slow_members(members: &[(Addr, Slowness)]) -> Value {
    let members = members.iter().map(|(address, slowness)| slow_member(address, slowness));
    json!({ "members": members.collect::<Value>() })
}

fn slow_member(address: &Addr, slowness: &Slowness) -> Value {
    json!({
        "address": address,
        "lag_ms": millis(slowness.lag),
        "unsent_ms": millis(slowness.unsent),
        "sync_ms": millis(slowness.sync),
    })
}

/// A time in whole milliseconds, and at most `u32::MAX`.
fn millis(time: Duration) -> u32 {
    u32::try_from(time.as_millis()).unwrap_or(u32::MAX)
}

/// Formats the tags of a member as an object.
pub fn tags(tags: &TagMap) -> Value {
    tags.iter().map(|(name, value)| (name.to_string(), json!(value))).collect::<Map<_, _>>().into()
}

/// Formats the current seed list, with the state of each.
pub fn seeds(view: &SeedsView) -> Value {
    json!({ "number": view.number, "seeds": view.seeds.iter().map(seed).collect::<Value>() })
}

fn seed(seed: &SeedView) -> Value {
    json!({
        "address": seed.address.to_string(),
        "identity": seed.identity.map(|identity| identity.to_string()),
        "reachable": seed.reachable,
        "number": seed.number,
    })
}

/// Formats a link of a peer, with the number of queued bytes.
pub fn link(link: &LinkView, waiting: usize) -> Value {
    json!({
        "address": link.address,
        "opened_here": link.picked,
        "since": rfc3339(link.flow.since.micros()),
        "pushes": link.flow.pushes,
        "parent": link.flow.parent,
        "congested": link.flow.congested,
        "round_trip_us": round_trip(link),
        "waiting_bytes": waiting,
    })
}

/// The round trip of a link in microseconds, once it is measured.
pub(crate) fn round_trip(link: &LinkView) -> Option<u64> {
    link.flow.round_trip.map(|time| time.as_micros().min(u64::MAX.into()) as u64)
}

/// Formats a gossip message. Bytes of its payload that are not UTF-8 are replaced.
pub fn message(message: &MessageView) -> Value {
    let mut shown = json!({
        "id": message.id.to_string(),
        "message": String::from_utf8_lossy(&message.payload),
        "origin": message.origin,
        "received": rfc3339(message.received.micros()),
    });
    if let Some(topic) = &message.topic {
        shown["topic"] = topic.as_str().into();
    }
    shown
}

/// Adds the flag of a delivery whose earlier writes or messages are missing.
#[cfg_attr(not(feature = "http"), allow(dead_code))]
pub(crate) fn marked(mut shown: Value, is_incomplete: bool) -> Value {
    if is_incomplete {
        shown["incomplete"] = true.into();
    }
    shown
}

/// Whether an optional field counts as left out: it is null, an empty text or an empty list.
/// Generated clients send those for fields that their program has not set. An empty object is no
/// such case, because it is valid metadata.
pub(crate) fn is_unset(field: &Value) -> bool {
    field.is_null() || field == "" || field.as_array().is_some_and(Vec::is_empty)
}

/// An optional field of an object, unless it is missing or [unset](is_unset).
#[cfg(feature = "http")]
pub(crate) fn optional<'a>(object: &'a Value, name: &str) -> Option<&'a Value> {
    object.get(name).filter(|field| !is_unset(field))
}

/// The field with the time to live of a value, such as `30s`.
pub const TTL: &str = "ttl";

/// The field with the part of the time to live that is left.
pub(crate) const EXPIRES_IN: &str = "expires_in";

/// Formats a time to live, as [`parse_value`] reads it.
pub fn format_ttl(ttl: Duration) -> Value {
    humantime::format_duration(ttl).to_string().into()
}

/// Parses a time with its units, such as `1h 30m`. The terms are added here, because humantime
/// panics if their sum is exactly 2^64 s.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, humantime::DurationError> {
    let mut rest = text.trim();
    let mut sum = Duration::ZERO;

    loop {
        let (term, after) = rest.split_at(first_term_length(rest));
        let time = humantime::parse_duration(term)?;
        sum = sum.checked_add(time).ok_or(humantime::DurationError::NumberOverflow)?;

        if after.is_empty() {
            return Ok(sum);
        }
        rest = after;
    }
}

/// Bytes of the first term of a time, such as `1h ` in `1h 30m`. The next term begins with the
/// first digit after a unit.
fn first_term_length(text: &str) -> usize {
    let unit_start = text.find(char::is_alphabetic).unwrap_or(text.len());
    let next_number =
        text.char_indices().find(|(at, character)| *at > unit_start && character.is_ascii_digit());
    next_number.map_or(text.len(), |(at, _)| at)
}

/// The fields `ttl` and `expires_in` of a value that expires.
pub(crate) fn lifetime(value: &value::Value) -> impl Iterator<Item = (String, Value)> + use<> {
    let times = [(TTL, value.ttl()), (EXPIRES_IN, value.time_left())];
    times.into_iter().filter_map(|(name, time)| Some((name.to_owned(), format_ttl(time?))))
}

/// Parses a value and its time to live, if it has one.
///
/// # Errors
///
/// If the value cannot be stored or the time to live is invalid.
pub fn parse_value(json: &Value, ttl: Option<&Value>) -> Result<value::Value, String> {
    let value = value::Value::new(json).map_err(|error| error.to_string())?;
    with_ttl(value, ttl)
}

/// Gives a value the time to live in a field, if there is one.
fn with_ttl(value: value::Value, ttl: Option<&Value>) -> Result<value::Value, String> {
    const HOW: &str = "ttl has to be a time to live with its unit, such as \"30s\" or \"12h\"";

    let Some(field) = ttl.filter(|field| !is_unset(field)) else { return Ok(value) };
    let ttl = field.as_str().and_then(|text| parse_duration(text).ok()).ok_or(HOW)?;

    if ttl < Duration::from_millis(1) {
        return Err(format!("{HOW}; at least 1ms"));
    }
    if ttl > value::MAX_TTL {
        return Err("ttl is over 100 years; leave it out".to_owned());
    }
    Ok(value.with_ttl(ttl))
}

/// Formats a version with its metadata (docs/reference/console.md).
pub fn version(version: &Version) -> Value {
    let mut shown = about_version(version);
    shown["value"] = version.value.json();
    shown
}

/// Formats a version without its value.
pub(crate) fn about_version(version: &Version) -> Value {
    let mut shown = json!({
        "vc": clock(&version.clock()),
        "lamport": version.lamport,
        "node_id": version.dot.replica,
        "ts": version.at.to_string(),
        "cid": version.value.cid().to_string(),
    });
    for (name, time) in lifetime(&version.value) {
        shown[name] = time;
    }
    shown
}

/// Formats a clock as an object with the count of each replica.
pub fn clock(clock: &VersionVector) -> Value {
    let entries = clock.iter().map(|(name, count)| (name.to_string(), count.into()));
    Value::Object(entries.collect::<Map<_, _>>())
}

/// Why `exactly` rejects its input.
#[derive(Debug, thiserror::Error)]
pub enum NotExactly {
    /// The text is not JSON, or an object in it has a duplicate key.
    #[error("is not JSON: {0}")]
    NotJson(serde_json::Error),
    /// A number would change in a round trip.
    #[error("has the number {0}, which would come back as {1}; write it as a text")]
    Number(String, String),
}

/// Parses JSON, rejecting input that would lose data. That means an integer that would be rounded,
/// a number that would underflow to 0, or a duplicate object key.
///
/// # Errors
///
/// If the text is not JSON, or would lose something.
pub fn exactly(text: &[u8]) -> Result<Value, NotExactly> {
    let Literal(value) = serde_json::from_slice(text).map_err(NotExactly::NotJson)?;
    check_numbers(text)?;
    Ok(value)
}

/// Checks that each number of a valid JSON text survives parsing. It reads the text, because a
/// parsed tree has only the rounded numbers.
fn check_numbers(text: &[u8]) -> Result<(), NotExactly> {
    let mut rest = text;
    while let Some((first, after)) = rest.split_first() {
        match first {
            b'"' => rest = after_string(after),
            // Outside strings a digit or `-` always starts a number.
            b'-' | b'0'..=b'9' => {
                let (number, after_number) = split_number(rest);
                if !is_short(number) {
                    check_number(&String::from_utf8_lossy(number))?;
                }
                rest = after_number;
            }
            _ => rest = after,
        }
    }

    Ok(())
}

/// Splits a text into the number with which it begins, and the rest.
fn split_number(text: &[u8]) -> (&[u8], &[u8]) {
    let end = text
        .iter()
        .position(|byte| !matches!(byte, b'0'..=b'9' | b'+' | b'-' | b'.' | b'e' | b'E'));
    text.split_at(end.unwrap_or(text.len()))
}

/// Whether a number is so short that it needs no check. Up to 18 digits fit an integer, and a short
/// fraction without an exponent cannot underflow.
fn is_short(number: &[u8]) -> bool {
    number.len() <= 18 && !number.iter().any(|byte| matches!(byte, b'e' | b'E'))
}

/// Splits a valid JSON array into the texts of its items, without building a tree. For an object,
/// names and values alternate.
pub(crate) fn items(json: &[u8]) -> impl Iterator<Item = &[u8]> {
    // The items are between the two outer brackets.
    let json = json.trim_ascii();
    let mut rest = json.get(1..json.len().saturating_sub(1)).unwrap_or_default().trim_ascii();

    std::iter::from_fn(move || {
        let from_item = rest;
        let mut depth = 0_usize;

        // An item ends at the next separator that is outside of strings and nested brackets.
        while let Some((first, after)) = rest.split_first() {
            rest = after;
            match first {
                b'"' => rest = after_string(after),
                b'[' | b'{' => depth += 1,
                b']' | b'}' => depth = depth.saturating_sub(1),
                b',' | b':' if depth == 0 => {
                    let item_length = from_item.len() - rest.len() - 1;
                    return from_item.get(..item_length).map(<[u8]>::trim_ascii);
                }
                _ => {}
            }
        }

        // The last item has no separator after it. Then nothing is left, which ends the iteration.
        let last = from_item.trim_ascii();
        if last.is_empty() { None } else { Some(last) }
    })
}

/// The text of a field if there is one, and the JSON with null in its place.
#[cfg(feature = "http")]
pub(crate) type Taken<'a> = (Option<&'a [u8]>, std::borrow::Cow<'a, [u8]>);

/// Takes a field out of valid JSON, without building a tree.
#[cfg(feature = "http")]
pub(crate) fn take_field<'a>(json: &'a [u8], name: &str) -> Taken<'a> {
    let Some((_, text)) = fields(json).find(|(field, _)| field == name) else {
        return (None, json.into());
    };

    // `text` is a slice of `json`, so the two addresses give its offset.
    let start = text.as_ptr().addr() - json.as_ptr().addr();
    let end = start + text.len();
    let without_field = [&json[..start], b"null", &json[end..]].concat();
    (Some(text), without_field.into())
}

/// The name and the text of each field, if valid JSON is an object.
#[cfg(feature = "http")]
pub(crate) fn fields(json: &[u8]) -> impl Iterator<Item = (String, &[u8])> {
    let is_object = json.trim_ascii().starts_with(b"{");
    let mut items = items(if is_object { json } else { b"" });

    std::iter::from_fn(move || {
        let name = serde_json::from_slice(items.next()?).ok()?;
        let text = items.next()?;
        Some((name, text))
    })
}

/// Makes a value of valid JSON text, as [`exactly`] and [`parse_value`] would together.
#[cfg(feature = "http")]
pub(crate) fn value_of_text(text: &[u8], ttl: Option<&Value>) -> Result<value::Value, String> {
    let value = value::Value::from_text(text).map_err(|error| error.to_string())?;
    check_numbers(text).map_err(|error| format!("the value {error}"))?;
    with_ttl(value, ttl)
}

/// The measures of a JSON text that bound the size of its tree.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Structure {
    /// Number of its objects, nested ones included.
    pub objects: usize,
    /// Its length without white space, and without the content of strings and numbers.
    pub bytes: usize,
}

impl Structure {
    /// Measures a JSON text without parsing it. A tree takes much more memory than its text, so the
    /// caller checks these measures before it builds one.
    pub fn of(mut json: &[u8]) -> Self {
        let mut structure = Self::default();
        let mut is_in_word = false;

        while let Some((first, after)) = json.split_first() {
            json = if *first == b'"' { after_string(after) } else { after };
            if *first == b'{' {
                structure.objects += 1;
            }

            // A string counts as its two quotes. A *word*, which is a number or a literal such as
            // `true`, counts as one byte.
            let is_word = first.is_ascii_alphanumeric() || matches!(first, b'+' | b'-' | b'.');
            let continues_word = is_word && is_in_word;
            if *first == b'"' {
                structure.bytes += 2;
            } else if !continues_word && !first.is_ascii_whitespace() {
                structure.bytes += 1;
            }
            is_in_word = is_word;
        }

        structure
    }
}

/// Returns the rest of the text after a string whose opening quote was read.
fn after_string(mut text: &[u8]) -> &[u8] {
    while let Some((first, after)) = text.split_first() {
        match first {
            b'"' => return after,
            b'\\' => text = after.get(1..).unwrap_or_default(),
            _ => text = after,
        }
    }
    text
}

/// Checks that a number survives parsing. Integers must stay exact, because they may be
/// identifiers. A number with a fraction or exponent may round to the nearest double (RFC 8259,
/// section 6). Programs often print doubles with more digits than necessary.
fn check_number(text: &str) -> Result<(), NotExactly> {
    let number: Number = serde_json::from_str(text).map_err(NotExactly::NotJson)?;
    let returned = number.to_string();

    // The spelling may change, as from `1e2` to `100.0`, so the values are compared too.
    let before = decimal(text);
    let after = decimal(&returned);
    if returned == text || before == after {
        return Ok(());
    }

    // A double may be rounded, but not to 0.
    let is_double = text.contains(['.', 'e', 'E']);
    let was_zero = before.as_ref().is_some_and(Decimal::is_zero);
    let is_zero = after.as_ref().is_some_and(Decimal::is_zero);
    if is_double && was_zero == is_zero {
        return Ok(());
    }

    // An error shows only the first digits.
    let shown = text.chars().take(40).collect();
    Err(NotExactly::Number(shown, returned))
}

/// A number in the one form that all its spellings share. `-1.50` is negative, with the digits `15`
/// and the exponent -1.
#[derive(Debug, PartialEq, Eq)]
struct Decimal {
    is_negative: bool,
    /// The digits without zeros at either end. Empty for 0.
    digits: String,
    /// The power of ten by which the digits are multiplied.
    exponent: i64,
}

impl Decimal {
    fn is_zero(&self) -> bool {
        self.digits.is_empty()
    }
}

/// Splits a JSON number into its sign, its digits without zeros at either end, and an exponent of
/// ten. So two spellings of one number, such as `1.50` and `15e-1`, give equal results. None if the
/// exponent does not fit an `i64`.
fn decimal(text: &str) -> Option<Decimal> {
    let is_negative = text.starts_with('-');
    let unsigned = text.strip_prefix('-').unwrap_or(text);
    let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));

    // Zero has one form, whatever its sign and its exponent.
    let all_digits = [whole, fraction].concat();
    let without_trailing_zeros = all_digits.trim_end_matches('0');
    let digits = without_trailing_zeros.trim_start_matches('0');
    if digits.is_empty() {
        return Some(Decimal { is_negative: false, digits: String::new(), exponent: 0 });
    }

    // Without the point, each digit of the fraction lowers the exponent by one. Each trailing zero
    // that was dropped raises it by one.
    let fraction_digits = i64::try_from(fraction.len()).ok()?;
    let trailing_zeros = i64::try_from(all_digits.len() - without_trailing_zeros.len()).ok()?;
    let exponent: i64 = exponent.parse().ok()?;
    let exponent = exponent.checked_sub(fraction_digits)?.checked_add(trailing_zeros)?;

    Some(Decimal { is_negative, digits: digits.to_owned(), exponent })
}

/// Escapes characters that would move a terminal's cursor, hide text or change its direction. The
/// JSON keeps its meaning, because such characters occur only in strings.
pub fn printable(json: &str) -> String {
    let mut out = String::with_capacity(json.len());
    for character in json.chars() {
        if character.is_control() || is_invisible_formatting(character) {
            out.push_str(&format!("\\u{:04x}", u32::from(character)));
        } else {
            out.push(character);
        }
    }
    out
}

/// Whether a character shows nothing itself, but can hide text, break a line or change the
/// direction of writing.
fn is_invisible_formatting(character: char) -> bool {
    matches!(character,
        '\u{ad}' | '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}'
        | '\u{2060}'..='\u{206f}' | '\u{feff}' | '\u{fff9}'..='\u{fffb}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printed_json_is_equivalent_and_escapes_control_characters() {
        let value = json!({"k\u{9b}31m": "\u{1b}[2J \u{202e}abc\u{2066} ü \u{7f}"});
        let shown = printable(&value.to_string());
        assert!(shown.chars().all(|c| !c.is_control() && c != '\u{202e}'), "{shown}");
        assert!(shown.contains('ü'));
        assert_eq!(serde_json::from_str::<Value>(&shown).unwrap(), value);
    }

    #[test]
    fn numbers_round_trip_or_are_refused() {
        for kept in [
            "0",
            "-0",
            "1",
            "-1.50",
            "1e2",
            "100E-2",
            "0.1",
            "1e300",
            "5e-324",
            "2.2250738585072014e-308",
            "18446744073709551615",
            "-9223372036854775808",
            "123456789012345680000",
            "0.0e-999",
        ] {
            let value = exactly(kept.as_bytes()).unwrap_or_else(|error| panic!("{kept}: {error}"));
            assert_eq!(decimal(&value.to_string()), decimal(kept), "{kept} is {value}");
        }
        for lost in [
            "18446744073709551617",
            "1e-400",
            "1e400",
            "-9223372036854775809",
            "1e-99999999999999999999",
        ] {
            for text in [lost.to_owned(), format!("{{\"a\\\"\": [1, {lost}]}}")] {
                assert!(exactly(text.as_bytes()).is_err(), "{text}");
            }
        }
        // The first is the example of RFC 8785, section 3.2.2.
        for (digits, double) in [
            ("333333333.33333329", "333333333.3333333"),
            ("0.10000000000000001", "0.1"),
            ("3.14159265358979323846", "3.141592653589793"),
        ] {
            assert_eq!(exactly(digits.as_bytes()).unwrap().to_string(), double);
        }
        let quoted = r#"{"1e-400": "18446744073709551617\\"}"#;
        assert_eq!(
            exactly(quoted.as_bytes()).unwrap().to_string(),
            r#"{"1e-400":"18446744073709551617\\"}"#
        );
    }

    #[test]
    fn durations_sum_their_terms_and_overflow_is_an_error() {
        for text in
            ["30s", " 1h 30m ", "1h30m", "1.5h", "2days 1ms", "5µs", "0", "", "s", "5", "1s 5"]
        {
            assert_eq!(
                parse_duration(text).ok(),
                humantime::parse_duration(text.trim()).ok(),
                "{text}"
            );
        }
        let most = u64::MAX;
        for rest in ["1000000000ns", "1000ms", "500ms 500ms", "0.5s 0.5s", "1s"] {
            assert!(parse_duration(&format!("{most}s {rest}")).is_err(), "{rest}");
        }
    }

    #[test]
    fn json_is_split_and_measured_without_a_tree() {
        let text = br#" { "a,\":" : [1.50, {"b": "]"}] , "c":null } "#;
        let found: Vec<&[u8]> = items(text).collect();
        assert_eq!(found, [&br#""a,\":""#[..], br#"[1.50, {"b": "]"}]"#, br#""c""#, b"null"]);
        assert_eq!(items(b"[ ]").count(), 0);
        let bytes = r#"[1,{"":""}]"#.len();
        assert_eq!(Structure::of(br#" [ 1.50 , {"b": "{"} ] "#), Structure { objects: 1, bytes });
    }

    #[test]
    fn a_duplicate_member_name_is_refused() {
        for twice in [r#"{"a": 1, "a": 2}"#, r#"[{"b": {"a": 1, "\u0061": 1}}]"#] {
            let error = exactly(twice.as_bytes()).unwrap_err().to_string();
            assert!(error.contains("\"a\" twice"), "{error}");
        }
    }
}
