//! Rewrites JSON text in a normal form: without white space, and with the members of each object in
//! order.
//!
//! No tree is built, because a tree takes up to a hundred times the bytes of its text, and most of
//! the time.

use std::fmt;
use std::ops::Range;

use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};

/// A magic name in serde_json: `{RAW: "[1]"}` is parsed as `[1]` if this name comes first. A
/// dependency turns this on (serde_json's feature `raw_value`).
pub(super) const RAW: &str = "$serde_json::private::RawValue";
/// The name under which serde_json passes the digits of a number, if any crate of the program turns
/// on its feature `arbitrary_precision`.
const DIGITS: &str = "$serde_json::private::Number";
/// Greatest integer up to which a double represents each integer exactly.
const EXACT_INTEGERS: u64 = 1 << 53;

/// The two normal forms. They are the same for most values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// The text of a stored value, as serde_json prints it. Names are in the order of their bytes.
    Stored,
    /// The text that is hashed (RFC 8785). Numbers are doubles, and names are in the order of
    /// UTF-16.
    Canonical,
}

/// A text in a normal form, with the facts that were found on the way.
#[derive(Debug, Default)]
pub(super) struct Rewritten {
    pub text: Vec<u8>,
    /// Greatest number of lists and objects within each other.
    pub depth: usize,
    /// Whether the other form may have another text.
    pub forms_differ: bool,
    /// Whether an object has the name [`RAW`].
    pub has_raw: bool,
    /// Whether that name comes first in an object of `text`.
    pub begins_with_raw: bool,
}

/// Rewrites one JSON value.
///
/// # Errors
///
/// If the text is not JSON, or an object has a name twice.
pub(super) fn rewrite(text: &[u8], form: Form) -> Result<Rewritten, serde_json::Error> {
    let output = Rewritten { text: Vec::with_capacity(text.len()), ..Rewritten::default() };
    let mut rewriter = Rewriter {
        form,
        output,
        depth: 0,
        members: Vec::new(),
        names: String::new(),
        unsorted: Vec::new(),
    };

    let mut parser = serde_json::Deserializer::from_slice(text);
    parser.deserialize_any(&mut rewriter)?;
    parser.end()?;
    Ok(rewriter.output)
}

/// Whether serde_json was built with its feature `arbitrary_precision`. Only then does it accept a
/// number beyond the range of a double.
fn has_arbitrary_precision() -> bool {
    "1e999".parse::<serde_json::Number>().is_ok()
}

/// A member of an object that is being read.
struct Member {
    /// Its name in `Rewriter::names`.
    name: Range<usize>,
    /// Its name, value and final comma in the output.
    text: Range<usize>,
}

/// A visitor that prints each part of a JSON value as the parser finds it, and sorts the members of
/// an object at its end.
struct Rewriter {
    form: Form,
    output: Rewritten,
    depth: usize,
    /// The members of all open objects, those of the innermost one last.
    members: Vec<Member>,
    /// The names of those members, without escapes.
    names: String,
    /// A copy of the object that is being sorted.
    unsorted: Vec<u8>,
}

impl Rewriter {
    fn print<E: Error>(&mut self, scalar: &(impl serde::Serialize + ?Sized)) -> Result<(), E> {
        serde_json::to_writer(&mut self.output.text, scalar).map_err(E::custom)
    }

    /// Prints a number that the two forms may spell differently.
    fn print_inexact<E: Error>(
        &mut self,
        number: &impl serde::Serialize,
        double: f64,
    ) -> Result<(), E> {
        let start = self.output.text.len();
        let mut buffer = ryu_js::Buffer::new();
        let canonical = buffer.format_finite(double).as_bytes();
        match self.form {
            Form::Stored => self.print(number)?,
            Form::Canonical => self.output.text.extend_from_slice(canonical),
        }

        // The stored spelling is not made for the canonical form, so there it counts as different.
        self.output.forms_differ |=
            self.form == Form::Canonical || self.output.text[start..] != *canonical;
        Ok(())
    }

    /// Prints a number that has arrived under the name [`DIGITS`].
    fn print_digits<E: Error>(&mut self, digits: &str) -> Result<(), E> {
        let number: serde_json::Number = digits.parse().map_err(E::custom)?;
        let double = number.as_f64().ok_or_else(|| E::custom("number out of range"))?;
        self.print_inexact(&number, double)
    }

    fn open(&mut self, bracket: u8) {
        self.depth += 1;
        self.output.depth = self.output.depth.max(self.depth);
        self.output.text.push(bracket);
    }

    /// Replaces the comma after the last item with a bracket.
    fn close(&mut self, bracket: u8) {
        self.depth -= 1;
        self.output.text.pop_if(|last| *last == b',');
        self.output.text.push(bracket);
    }

    /// Sorts the members of the object that has just been read. They are `members[first..]`, and
    /// their text is the end of the output. Fails if the object has a name twice.
    fn sort_members<E: Error>(&mut self, first: usize) -> Result<(), E> {
        let Self { form, output, members, names, unsorted, .. } = self;
        let members = &mut members[first..];
        let name = |member: &Member| &names[member.name.clone()];
        // The stored form sorts by bytes, as serde_json does. RFC 8785 sorts by UTF-16.
        let order = |one: &Member, other: &Member| match form {
            Form::Stored => name(one).cmp(name(other)),
            Form::Canonical => name(one).encode_utf16().cmp(name(other).encode_utf16()),
        };

        // The test is strict, so an object with two equal names counts as unsorted.
        if !members.is_sorted_by(|one, other| order(one, other).is_lt()) {
            let start = members[0].text.start;
            members.sort_unstable_by(order);
            if let Some(pair) = members.windows(2).find(|pair| name(&pair[0]) == name(&pair[1])) {
                return Err(E::custom(format!("it has {:?} twice", name(&pair[0]))));
            }

            // The text of the members is moved aside, and copied back in the new order.
            unsorted.clear();
            unsorted.extend_from_slice(&output.text[start..]);
            output.text.truncate(start);
            for Member { text, .. } in &*members {
                output.text.extend_from_slice(&unsorted[text.start - start..text.end - start]);
            }
        }

        // serde_json misreads an object whose first name is `RAW`, so the caller has to know.
        output.begins_with_raw |= members.first().is_some_and(|member| name(member) == RAW);
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for &mut Rewriter {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<(), D::Error> {
        parser.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &mut Rewriter {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any JSON")
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        self.print(&())
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<(), E> {
        self.print(&value)
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<(), E> {
        if value.unsigned_abs() <= EXACT_INTEGERS {
            self.print(&value)
        } else {
            self.print_inexact(&value, value as f64)
        }
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<(), E> {
        if value <= EXACT_INTEGERS {
            self.print(&value)
        } else {
            self.print_inexact(&value, value as f64)
        }
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<(), E> {
        self.print_inexact(&value, value)
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<(), E> {
        self.print(value)
    }

    /// The parser lends a string only if it has no escape. Both forms then spell it as it is.
    fn visit_borrowed_str<E: Error>(self, value: &'de str) -> Result<(), E> {
        self.output.text.push(b'"');
        self.output.text.extend_from_slice(value.as_bytes());
        self.output.text.push(b'"');
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        self.open(b'[');
        while items.next_element_seed(&mut *self)?.is_some() {
            self.output.text.push(b',');
        }
        self.close(b']');
        Ok(())
    }

    /// Prints an object. Its members are printed as they arrive, and sorted at its end.
    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        let object_start = self.output.text.len();
        let deepest_before = self.output.depth;
        self.open(b'{');

        // `members` and `names` are stacks that all open objects share.
        let first_member = self.members.len();
        let first_name = self.names.len();
        loop {
            let member_start = self.output.text.len();
            let name_start = self.names.len();
            if entries.next_key_seed(Name(self))?.is_none() {
                break;
            }
            let name = name_start..self.names.len();

            // With `arbitrary_precision`, serde_json passes a number as an object with the name
            // `DIGITS`. The begun object is then taken back, and the number is printed in its
            // place.
            if self.names[name.clone()] == *DIGITS && has_arbitrary_precision() {
                self.names.truncate(first_name);
                self.output.text.truncate(object_start);
                self.depth -= 1;
                self.output.depth = deepest_before;
                return self.print_digits(&entries.next_value::<String>()?);
            }

            self.output.text.push(b':');
            entries.next_value_seed(&mut *self)?;
            self.output.text.push(b',');
            self.members.push(Member { name, text: member_start..self.output.text.len() });
        }

        self.sort_members(first_member)?;
        self.members.truncate(first_member);
        self.names.truncate(first_name);
        self.close(b'}');
        Ok(())
    }
}

/// Reads the name of a member.
struct Name<'a>(&'a mut Rewriter);

impl<'de> DeserializeSeed<'de> for Name<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<(), D::Error> {
        parser.deserialize_str(self)
    }
}

impl Visitor<'_> for Name<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a name")
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<(), E> {
        let Self(rewriter) = self;
        rewriter.names.push_str(name);
        rewriter.output.has_raw |= name == RAW;
        // The order of bytes and that of UTF-16 differ only for characters that take two units of
        // UTF-16. In UTF-8 those take four bytes, of which the first is at least 0xf0.
        rewriter.output.forms_differ |= name.bytes().any(|byte| byte >= 0xf0);
        rewriter.print(name)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::Value;

    use super::*;

    /// JSON text with unsorted names and white space.
    fn any_text() -> impl Strategy<Value = String> {
        let text = || {
            "[ab,\"\\\\/\u{0}\n\u{7f}ü\u{ff61}😀]{0,3}"
                .prop_map(|text| Value::from(text).to_string())
        };
        let scalar = prop_oneof![
            "null|true|-0|1\\.0|1e21|0\\.0000001|9007199254740993|\"\\\\u00fc\"",
            any::<i64>().prop_map(|number| number.to_string()),
            any::<u64>().prop_map(|number| number.to_string()),
            any::<f64>().prop_map(|number| Value::from(number).to_string()),
            text(),
        ];
        scalar.prop_recursive(4, 40, 5, move |item| {
            let object =
                proptest::collection::hash_map(text(), item.clone(), 0..5).prop_map(|members| {
                    let members = members.iter().map(|(name, value)| format!("{name} :{value}"));
                    format!("{{{}}}", members.collect::<Vec<_>>().join(",\n"))
                });
            let list = proptest::collection::vec(item, 0..5)
                .prop_map(|items| format!("[ {}]", items.join(",")));
            prop_oneof![object, list]
        })
    }

    proptest! {
        #[test]
        fn both_forms_are_those_of_the_libraries(text in any_text()) {
            let tree: Value = serde_json::from_str(&text).unwrap();
            let stored = rewrite(text.as_bytes(), Form::Stored).unwrap();
            let canonical = rewrite(text.as_bytes(), Form::Canonical).unwrap();
            prop_assert_eq!(&stored.text, &serde_json::to_vec(&tree).unwrap());
            prop_assert_eq!(&canonical.text, &serde_json_canonicalizer::to_vec(&tree).unwrap());
            prop_assert!(stored.forms_differ || stored.text == canonical.text);
        }
    }

    #[test]
    fn a_name_twice_or_a_rest_is_refused() {
        for text in [r#"{"a":1,"a":1}"#, r#"[{"b":1,"a":2,"\u0062":3}]"#, "1 2", ""] {
            assert!(rewrite(text.as_bytes(), Form::Stored).is_err(), "{text}");
        }
    }
}
