//! JSON formatting for HTTP and the console, and the fields of their requests. `text` has the
//! strict parser, which rejects JSON that would not survive a round trip.

mod text;

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Map, Value, json};

use self::text::check_numbers;
pub(crate) use self::text::{NotExactly, Structure, Taken, each_field, exactly, items, take_field};
use crate::http::views::{LinkView, MemberView, MessageView, SeedView, SeedsView};
use crate::proto::base::address::Addr;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::kv::value;
use crate::proto::kv::write::Version;
use crate::proto::membership::registry::Status;
use crate::proto::membership::tags::TagMap;
use crate::proto::message::slowness::Slowness;

/// Formats microseconds since the Unix epoch as RFC 3339.
pub(crate) fn rfc3339(micros: u64) -> Option<String> {
    let time = chrono::DateTime::from_timestamp_micros(i64::try_from(micros).ok()?)?;
    Some(time.to_rfc3339_opts(chrono::SecondsFormat::Micros, true))
}

/// The fields of a member, in the order of the console's tables. `openapi.json` has their types.
pub(crate) const MEMBER_FIELDS: [&str; 5] = ["address", "status", "incarnation", "joined", "gone"];

/// Formats the status of a current or former member.
pub(crate) fn status(status: Status, is_suspected: bool) -> Value {
    if is_suspected { json!("suspect") } else { json!(status) }
}

/// Formats the record of a current or former member.
pub(crate) fn member(member: &MemberView) -> Value {
    let record = &member.record;
    let status = status(record.status, member.suspected);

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
pub(crate) fn tags(tags: &TagMap) -> Value {
    tags.iter().map(|(name, value)| (name.to_string(), json!(value))).collect::<Map<_, _>>().into()
}

/// Formats the current seed list, with the state of each.
pub(crate) fn seeds(view: &SeedsView) -> Value {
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
pub(crate) fn link(link: &LinkView, waiting: usize) -> Value {
    json!({
        "address": link.address,
        "opened_here": link.picked,
        "since": rfc3339(link.flow.since.micros()),
        "pushes": link.flow.pushes,
        "parent": link.flow.parent,
        "congested": link.is_congested,
        "round_trip_us": round_trip(link),
        "waiting_bytes": waiting,
    })
}

/// The round trip of a link in microseconds, once it is measured.
pub(crate) fn round_trip(link: &LinkView) -> Option<u64> {
    link.round_trip.map(|time| time.as_micros().min(u64::MAX.into()) as u64)
}

/// Formats a gossip message. Bytes of its payload that are not UTF-8 are replaced.
pub(crate) fn message(message: &MessageView) -> Value {
    let mut shown = json!({
        "id": message.id.to_string(),
        "message": String::from_utf8_lossy(&message.payload),
        "origin": message.origin,
        "received": rfc3339(message.received.micros()),
    });
    if str::from_utf8(&message.payload).is_err() {
        shown["base64"] = BASE64_STANDARD.encode(&message.payload).into();
    }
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
pub(crate) const TTL: &str = "ttl";

/// The field with the part of the time to live that is left.
pub(crate) const EXPIRES_IN: &str = "expires_in";

/// Formats a time to live, as a request may give it.
pub(crate) fn format_ttl(ttl: Duration) -> Value {
    humantime::format_duration(ttl).to_string().into()
}

/// Why a text is no time.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BadDuration {
    #[error("M may mean minutes or months; write 5m or 5months")]
    Ambiguous,
    #[error(transparent)]
    Invalid(#[from] humantime::DurationError),
}

/// Parses a time with its units, such as `1h 30m`. The terms are added here, because humantime
/// panics if their sum is exactly 2^64 s.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, BadDuration> {
    if text.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M") {
        return Err(BadDuration::Ambiguous);
    }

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

/// Gives a value the time to live in a field, if there is one.
fn with_ttl(value: value::Value, ttl: Option<&Value>) -> Result<value::Value, String> {
    const HOW: &str = "ttl has to be a time to live with its unit, such as \"30s\" or \"12h\"";

    let Some(field) = ttl.filter(|field| !is_unset(field)) else { return Ok(value) };
    let ttl = parse_duration(field.as_str().ok_or(HOW)?).map_err(|error| match error {
        BadDuration::Ambiguous => format!("{HOW}; {error}"),
        BadDuration::Invalid(_) => HOW.to_owned(),
    })?;

    if ttl < Duration::from_millis(1) {
        return Err(format!("{HOW}; at least 1ms"));
    }
    if ttl > value::MAX_TTL {
        return Err("ttl is over 100 years; leave it out".to_owned());
    }
    Ok(value.with_ttl(ttl))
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
pub(crate) fn clock(clock: &VersionVector) -> Value {
    let entries = clock.iter().map(|(name, count)| (name.to_string(), count.into()));
    Value::Object(entries.collect::<Map<_, _>>())
}

/// Makes a value of valid JSON text, with the numbers that [`exactly`] accepts.
#[cfg(feature = "http")]
pub(crate) fn value_of_text(text: &[u8], ttl: Option<&Value>) -> Result<value::Value, String> {
    let value = value::Value::from_text(text).map_err(|error| error.to_string())?;
    check_numbers(text).map_err(|error| format!("the value {error}"))?;
    with_ttl(value, ttl)
}

/// Escapes characters that would move a terminal's cursor, hide text or change its direction. The
/// JSON keeps its meaning, because such characters occur only in strings.
pub(crate) fn printable(json: &str) -> String {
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
}
