//! Keys, names and tags, as users type them and as commands print them.
//!
//! A word that is a JSON string stands for its content. Commands print it in that form whenever it
//! would otherwise be read as something else.

use serde_json::Value;

use crate::http::json::printable;

/// The names and values of the tags in one argument.
pub(crate) type Tags = Vec<(String, String)>;

const NO_TAG: &str = "no tag; write NAME=VALUE, such as role=web, with a comma between several";

/// Splits off the JSON string at the start of `text`. Returns its content and the text after it.
pub(crate) fn split_quoted(text: &str) -> Option<(String, &str)> {
    if !text.starts_with('"') {
        return None;
    }
    let mut strings = serde_json::Deserializer::from_str(text).into_iter();
    let content = strings.next()?.ok()?;
    Some((content, &text[strings.byte_offset()..]))
}

/// The content of a word that is a JSON string, or else the word itself.
pub(crate) fn unquoted(word: &str) -> String {
    match split_quoted(word) {
        Some((content, "")) => content,
        _ => word.to_owned(),
    }
}

/// Parses the name of a lock, a query, a topic or a tag. An empty one may be an unset variable of a
/// script.
pub(super) fn name(word: &str) -> Result<String, &'static str> {
    let name = unquoted(word);
    if name.is_empty() { Err("it is empty") } else { Ok(name) }
}

pub(crate) fn quoted(text: &str) -> String {
    printable(&Value::from(text).to_string())
}

/// Formats a key or a name, so that a command reads it as the same one.
pub(crate) fn as_word(text: &str) -> String {
    let is_plain = !text.starts_with('-') && is_one_word(text);
    if is_plain { text.to_owned() } else { quoted(text) }
}

fn is_one_word(text: &str) -> bool {
    !text.contains(|c: char| c.is_whitespace() || c == '"') && printable(text) == text
}

/// Formats a tag, so that [`tags`] reads it as the same one.
pub(crate) fn as_tag(name: &str, value: &str) -> String {
    let is_plain = |part: &str| is_one_word(part) && !part.contains(',') && doubt(part).is_none();
    let name = if is_plain(name) { as_word(name) } else { quoted(name) };
    let value = if is_plain(value) { value.to_owned() } else { quoted(value) };
    format!("{name}={value}")
}

/// Parses one or several tags, such as `role=web, state=up` or `note="a, b=c"`.
pub(super) fn tags(text: &str) -> Result<Tags, String> {
    // Docker passes on the quotes that an environment file has around its value.
    let text = unquoted(text.trim());
    let mut rest = text.as_str();

    let mut tags = Vec::new();
    loop {
        let (name, after_name) = split_part(rest, rest.find(['=', ',']).unwrap_or(rest.len()))?;
        let is_name = !name.is_empty() && !name.contains('=');
        let Some(text) = after_name.strip_prefix('=').filter(|_| is_name) else {
            return Err(NO_TAG.to_owned());
        };
        let (value, after_value) = split_part(text, value_length(text))?;
        tags.push((name, value));

        if matches!(after_value, "" | ",") {
            return Ok(tags);
        }
        rest = after_value.strip_prefix(',').ok_or(NO_TAG)?;
    }
}

/// Bytes of the value at the start of `text`, if it has no quotes. A comma ends it only before
/// another tag or at the end, so `zones=a,b` is one tag.
fn value_length(text: &str) -> usize {
    let mut pieces = text.split(',');
    let first = pieces.next().unwrap_or_default();
    let further = pieces.take_while(|piece| !piece.is_empty() && !piece.contains('='));
    first.len() + further.map(|piece| ",".len() + piece.len()).sum::<usize>()
}

/// Splits off the name or the value of a tag: a JSON string, or else `length` bytes without the
/// spaces around them. Also returns the text after it.
fn split_part(text: &str, length: usize) -> Result<(String, &str), String> {
    if let Some((content, rest)) = split_quoted(text.trim_start()) {
        return Ok((content, rest.trim()));
    }

    let (part, rest) = text.split_at(length);
    match doubt(part) {
        Some(doubt) => Err(format!(
            "{doubt}; a value that is meant so needs double quotes: NAME=\"VALUE\", in a shell 'NAME=\"VALUE\"'"
        )),
        None => Ok((part.trim().to_owned(), rest)),
    }
}

/// Why a name or a value without quotes may not be meant as it is written.
fn doubt(part: &str) -> Option<&'static str> {
    let before_last_equals = part.trim().rsplit_once('=').unwrap_or_default().0;
    if part.trim_start().starts_with(['"', '\'', '“', '‘']) {
        Some("a quote does not end, or is not a double one")
    } else if part.split(char::is_whitespace).skip(1).any(|word| word.starts_with('#')) {
        Some("# may begin a comment")
    } else if before_last_equals.contains(|c: char| c.is_whitespace() || c == ';') {
        Some("a further NAME=VALUE has no comma before it")
    } else if part.trim().contains(char::is_control) {
        Some("a character cannot be printed")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn pairs(pairs: &[(&str, &str)]) -> Result<Tags, String> {
        Ok(pairs.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    #[test]
    fn tags_are_read_as_people_write_them() {
        for text in [
            "role=web,state=up",
            "role=web, state=up",
            " role = web , state=up,\r",
            r#""role=web,state=up""#,
            r#"role="web", "state"="up""#,
        ] {
            assert_eq!(tags(text), pairs(&[("role", "web"), ("state", "up")]), "{text}");
        }
        for value in ["", "a,b", "web 1", "#fff", "it's", "YQ==", r#"{"a":1,"b":2}"#] {
            assert_eq!(tags(&format!("n={value}")), pairs(&[("n", value)]));
        }
    }

    #[test]
    fn an_ambiguous_tag_is_refused_with_its_cause() {
        for (text, says) in [
            ("role=web state=up", "no comma"),
            ("role=web;state=up", "no comma"),
            ("role=web # nginx", "comment"),
            ("role= # none", "comment"),
            ("role='web'", "quote"),
            ("'role=web'", "quote"),
            ("role=\"web", "quote"),
            ("role=\"web\" state=up", "comma"),
            ("role=a\u{1b}b", "printed"),
            ("web,state=up", "NAME=VALUE"),
            ("=web", "NAME=VALUE"),
            ("", "NAME=VALUE"),
        ] {
            let error = tags(text).unwrap_err();
            assert!(error.contains(says), "{text}: {error}");
        }
    }

    proptest! {
        #[test]
        fn a_printed_tag_is_read_as_the_same(
            name in "[-a ,;#'\"\\\\\n\u{200b}]{1,4}",
            value in "[-a ,;#'\"\\\\\n\u{200b}=]{0,5}",
        ) {
            prop_assert_eq!(tags(&as_tag(&name, &value)), Ok(vec![(name, value)]));
        }
    }
}
