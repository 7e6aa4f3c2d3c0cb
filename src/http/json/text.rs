//! Reads JSON as text. A strict parser rejects JSON that would not survive a round trip. Other
//! functions split and measure a text without building its tree.
//!
//! Two scanners are ours, [`check_numbers`] and [`Structure::of`]. serde_json shows the digits of a
//! number only with a feature that would change all numbers of the embedding program. And a text is
//! measured before any parser takes memory for it.

use std::borrow::Cow;
use std::fmt;

use serde::Deserializer;
use serde::de::{IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;
use serde_json::{Number, Value};

use crate::proto::kv::value::Literal;

/// Why `exactly` rejects its input.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NotExactly {
    /// The text is not JSON, or an object in it has a duplicate key.
    #[error("is not JSON: {0}")]
    NotJson(serde_json::Error),
    /// A number would change in a round trip.
    #[error("has the number {0}, which would come back as {1}; write it as a string")]
    Number(String, String),
}

/// Parses JSON, rejecting input that would lose data. That means an integer that would be rounded,
/// a number that would underflow to 0, or a duplicate object key.
///
/// # Errors
///
/// If the text is not JSON, or would lose something.
pub(crate) fn exactly(text: &[u8]) -> Result<Value, NotExactly> {
    let Literal(value) = serde_json::from_slice(text).map_err(NotExactly::NotJson)?;
    check_numbers(text)?;
    Ok(value)
}

/// Checks that each number of a valid JSON text survives parsing. It reads the text, because a
/// parsed tree has only the rounded numbers.
pub(super) fn check_numbers(text: &[u8]) -> Result<(), NotExactly> {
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

/// The texts of the first items of a JSON list, at most `most`.
pub(crate) fn items(json: &[u8], most: usize) -> serde_json::Result<Vec<&[u8]>> {
    struct Items(usize);

    impl<'a> Visitor<'a> for Items {
        type Value = Vec<&'a [u8]>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a list")
        }

        fn visit_seq<L: SeqAccess<'a>>(self, mut list: L) -> Result<Self::Value, L::Error> {
            let mut items = Vec::new();
            while let Some(item) = list.next_element::<&RawValue>()? {
                if items.len() < self.0 {
                    items.push(item.get().as_bytes());
                }
            }
            Ok(items)
        }
    }

    serde_json::Deserializer::from_slice(json).deserialize_seq(Items(most))
}

/// Checks the syntax of a JSON text, and calls `visit` with the name and the text of each field.
/// JSON that is no object has no fields. They are not collected, because a list of many tiny fields
/// would take many times the bytes of their text.
pub(crate) fn each_field<'a>(
    json: &'a [u8],
    visit: &mut dyn FnMut(String, &'a [u8]),
) -> serde_json::Result<()> {
    struct Fields<'a, 'v>(&'v mut dyn FnMut(String, &'a [u8]));

    impl<'a> Visitor<'a> for Fields<'a, '_> {
        type Value = ();

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an object")
        }

        fn visit_map<O: MapAccess<'a>>(self, mut object: O) -> Result<(), O::Error> {
            while let Some((name, text)) = object.next_entry::<String, &RawValue>()? {
                (self.0)(name, text.get().as_bytes());
            }
            Ok(())
        }
    }

    if !json.trim_ascii_start().starts_with(b"{") {
        return serde_json::from_slice::<IgnoredAny>(json).map(drop);
    }
    let mut parser = serde_json::Deserializer::from_slice(json);
    parser.deserialize_map(Fields(visit))?;
    parser.end()
}

/// A JSON text from which one field was taken out.
pub(crate) struct Taken<'a> {
    /// The text of the field's value. None if there is no such field.
    pub text: Option<&'a [u8]>,
    /// The JSON with null in place of that value.
    pub rest: Cow<'a, [u8]>,
}

/// Takes a field out of a JSON text, without building a tree.
pub(crate) fn take_field<'a>(json: &'a [u8], name: &str) -> serde_json::Result<Taken<'a>> {
    let mut found = None;
    each_field(json, &mut |field, text| {
        if field == name {
            found.get_or_insert(text);
        }
    })?;
    let Some(text) = found else { return Ok(Taken { text: None, rest: json.into() }) };

    // `text` is a slice of `json`, so the two addresses give its offset.
    let start = text.as_ptr().addr() - json.as_ptr().addr();
    let end = start + text.len();
    let without_field = [&json[..start], b"null", &json[end..]].concat();
    Ok(Taken { text: Some(text), rest: without_field.into() })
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
    /// Counts the objects and the structural bytes of a JSON text, without parsing it. A tree takes
    /// many times the memory of those bytes, so the caller checks them against its limits before it
    /// builds one.
    pub(crate) fn of(mut json: &[u8]) -> Self {
        let mut structure = Self::default();
        let mut is_in_word = false;

        while let Some((first, after)) = json.split_first() {
            json = if *first == b'"' { after_string(after) } else { after };
            if *first == b'{' {
                structure.objects += 1;
            }

            // Content does not count, because it adds no nodes to the tree. So a string counts as
            // its two quotes, and a number or a literal such as `true` as one byte.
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
    while let Some(at) = memchr::memchr2(b'"', b'\\', text) {
        if text[at] == b'"' {
            return &text[at + 1..];
        }
        // The byte after a backslash ends no string.
        text = text.get(at + 2..).unwrap_or_default();
    }
    &[]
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

    // A double may be rounded. An underflow to 0, as of `1e-999`, would lose the whole value.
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

#[cfg(test)]
mod tests {
    use super::*;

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
    fn json_is_split_and_measured_without_a_tree() {
        let text = br#" { "a,\":" : [1.50, {"b": "]"}] , "c":null } "#;
        let Taken { text: list, rest } = take_field(text, "a,\":").unwrap();
        assert_eq!(*rest, *br#" { "a,\":" : null , "c":null } "#);
        assert_eq!(items(list.unwrap(), 3).unwrap(), [&b"1.50"[..], br#"{"b": "]"}"#]);
        assert_eq!(items(list.unwrap(), 1).unwrap(), [b"1.50"]);
        assert!(take_field(b"[1]", "a").unwrap().text.is_none());
        for wrong in [&br#"{"a": 1} 2"#[..], br#"{"a": 1,}"#, b"[1", b"{\"a\": \"\xff\"}"] {
            assert!(take_field(wrong, "a").is_err(), "{wrong:?}");
        }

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
