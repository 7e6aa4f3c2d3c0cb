//! The commands of the console and their syntax.

use std::time::Duration;

use serde_json::Value;

use crate::http::json::{self, NotExactly};
use crate::programs::config::words::unquoted;
use crate::proto::base::address::Addr;
use crate::proto::kv::store::MAX_KEY;

/// The text of `help`.
pub(crate) const HELP: &str = "\
put KEY JSON          write a value; a KEY with spaces is quoted as JSON is
put --text KEY TEXT   write a text as it is
put --ttl DUR KEY ... write a value that is deleted after that time
get KEY               the value of a key; with --versions each version and its metadata
delete KEY            delete it
keys [PREFIX]         the keys of this replica, or those that begin so
getpeer IP:PORT KEY   the versions that that peer has
getpeer IP:PORT       ask that peer for its keys
peers, members        the members, which of them are neighbours, and when the gone went
                      --tag NAME=VALUE shows only the present members with that tag
publish TEXT          gossip a text to everybody; publish --topic NAME TEXT gives it a topic
tag                   the tags of this peer; tag set NAME=VALUE... [--ttl DUR] and tag unset NAME... change them
query NAME [TEXT]     ask all members; --tag NAME=VALUE selects them, --timeout DUR limits the wait
                      --unordered lets publish, tag and query pass this peer's earlier writes
messages [N]          the messages held, the newest last; with N the last N
claim NAME            take the lock with that name while this prompt is open; with --ttl DUR for that time
release NAME [TOKEN]  release a lock that claim has taken; --force takes any lock from its holder
claims                who holds which lock, and which peers wait for it
lock NAME -- COMMAND  from a shell, after peer --attach ADDR: run a command under that lock
accuse IP:PORT        report a living member as dead, to see that the seeds keep it
sync                  one anti-entropy round now
watch [PREFIX]        changes of keys as they come, until Ctrl-C
events                the log as it comes, until Ctrl-C
seeds                 the seed list in force
links                 each neighbour, how data goes to it, and what waits for it
fingerprints          the fingerprints of the network keys
ready                 whether this process can be relied on, and why; waits a moment until it can
member IP:PORT        at a seed: its record and history, with reasons
topology              at a seed: the overlay as both ends of each link report it
help, quit";

/// The first words of all commands.
pub(crate) const WORDS: [&str; 20] = [
    "accuse", "claims", "delete", "events", "get", "getpeer", "help", "keys", "member", "members",
    "messages", "peers", "publish", "put", "quit", "ready", "seeds", "sync", "topology", "watch",
];

/// A command of the console, with its arguments.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)] // `HELP` describes each command
pub(crate) enum Command {
    /// An empty line.
    Nothing,
    Help,
    Quit,
    /// The classic name is `PUT_VALUE`.
    Put(String, Value),
    Get(String),
    /// `get KEY --versions`.
    Versions(String),
    Delete(String),
    Keys(String),
    /// The data of another peer: a key, or all keys.
    GetPeer(Addr, Option<String>),
    Members,
    Member(Addr),
    Seeds,
    Ready,
    Topology,
    Watch(String),
    Events,
    Publish(String),
    /// The last messages, or all.
    Messages(Option<usize>),
    Accuse(Addr),
    Sync,
    Claims,
}

impl Command {
    /// Parses a line of the console: the name of a command, and its arguments.
    ///
    /// # Errors
    ///
    /// The mistake in the line.
    pub(crate) fn parse(line: &str) -> Result<Self, String> {
        let line = line.trim();
        let (name, rest) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
        let rest = rest.trim();

        if let Some(command) = Self::without_arguments(name) {
            if !rest.is_empty() {
                return Err(format!("{name} takes nothing after it"));
            }
            return Ok(command);
        }

        match name {
            "put" => parse_put(rest),
            "get" => parse_get(rest),
            "delete" => only_key(rest).map(Self::Delete),
            "keys" => prefix_of(rest).map(Self::Keys),
            "watch" => prefix_of(rest).map(Self::Watch),
            "getpeer" => {
                let (address, rest) = rest.split_once(char::is_whitespace).unwrap_or((rest, ""));
                let key = if rest.trim().is_empty() { None } else { Some(only_key(rest)?) };
                Ok(Self::GetPeer(address_of(name, address)?, key))
            }
            "member" => address_of(name, rest).map(Self::Member),
            "accuse" => address_of(name, rest).map(Self::Accuse),
            "lock" => {
                Err("lock runs from a shell: peer --attach ADDR lock NAME -- COMMAND".to_owned())
            }
            "on" | "answer" | "export" | "import" | "give-up" => {
                Err(format!("{name} runs from a shell: see peer --attach ADDR {name} --help"))
            }
            "publish" if rest.is_empty() => Err("a TEXT is missing: publish TEXT".to_owned()),
            "publish" => Ok(Self::Publish(rest.to_owned())),
            "messages" if rest.is_empty() => Ok(Self::Messages(None)),
            "messages" => match rest.parse() {
                Ok(last) => Ok(Self::Messages(Some(last))),
                Err(_) => Err(format!("{rest:?} is no number of messages")),
            },
            other => Err(format!("there is no command {other:?}; try help")),
        }
    }

    /// The command with this name, if it is one that takes no arguments.
    fn without_arguments(name: &str) -> Option<Self> {
        Some(match name {
            "" => Self::Nothing,
            "help" => Self::Help,
            "quit" | "exit" => Self::Quit,
            "peers" | "members" => Self::Members,
            "seeds" => Self::Seeds,
            "ready" => Self::Ready,
            "topology" => Self::Topology,
            "events" => Self::Events,
            "sync" => Self::Sync,
            "claims" => Self::Claims,
            _ => return None,
        })
    }

    /// Parses the words that a shell has split.
    ///
    /// # Errors
    ///
    /// The mistake in the words.
    pub(crate) fn of_words(words: &[String]) -> Result<Self, String> {
        let key_index = match words.first().map(String::as_str) {
            Some("put" | "get" | "delete" | "keys" | "watch") => Some(1),
            Some("getpeer") => Some(2),
            _ => None,
        };

        // The words are joined into a line. The key is quoted in it, because any spaces in that
        // word belong to the key.
        let line = words.iter().enumerate().map(|(index, word)| {
            let is_key = Some(index) == key_index && !word.is_empty();
            if is_key { Value::from(unquoted(word)).to_string() } else { word.clone() }
        });
        Self::parse(&line.collect::<Vec<_>>().join(" "))
    }

    /// Whether the command runs until it is ended.
    pub(crate) fn is_stream(&self) -> bool {
        matches!(self, Self::Watch(_) | Self::Events)
    }

    /// The kind of process that supports the command. `None` if both do.
    pub(crate) fn asks_only(&self) -> Option<&'static str> {
        match self {
            Self::Member(_) | Self::Topology => Some("seed"),
            Self::Members | Self::Seeds | Self::Ready | Self::Events => None,
            _ => Some("peer"),
        }
    }
}

/// Splits off the first word, which may be a JSON string. Returns the word and the text after it.
pub(super) fn word(text: &str) -> Result<(String, &str), String> {
    let text = text.trim_start();
    if text.starts_with('"') {
        let mut words = serde_json::Deserializer::from_str(text).into_iter::<String>();
        return match words.next() {
            Some(Ok(word)) => Ok((word, text[words.byte_offset()..].trim_start())),
            _ => Err("the quotes do not end, or their content is not a JSON string".to_owned()),
        };
    }

    let (word, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
    Ok((word.to_owned(), rest.trim_start()))
}

/// Splits off a key. Returns the key and the text after it.
fn key_of(text: &str) -> Result<(String, &str), String> {
    let (key, rest) = word(text)?;
    // Other peers may allow longer keys than this one. So only keys are refused that no peer takes.
    match key.chars().count() {
        0 => Err("a KEY is missing; try help".to_owned()),
        1..=MAX_KEY => Ok((key, rest)),
        length => Err(format!(
            "Key is too long: {length} characters, and no peer allows more than {MAX_KEY}"
        )),
    }
}

/// Parses a key at the end of a line.
fn only_key(text: &str) -> Result<String, String> {
    let (key, rest) = key_of(text)?;
    if rest.is_empty() { Ok(key) } else { Err(format!("unexpected text after the key: {rest:?}")) }
}

/// Parses a prefix of keys at the end of a line. It may be missing.
fn prefix_of(text: &str) -> Result<String, String> {
    if text.is_empty() { Ok(String::new()) } else { only_key(text) }
}

fn address_of(command: &str, text: &str) -> Result<Addr, String> {
    text.parse().map_err(|_| format!("{text:?} is no IP:PORT; such as {command} 127.0.0.1:6000"))
}

/// Returns a warning if the JSON of a line `put KEY JSON` has a number that is stored in another
/// spelling. For example, 1.10 is stored as 1.1.
pub(crate) fn respelling(line: &str) -> Option<String> {
    let put_with_ttl = split_off_ttl(line).ok()?;
    let line = put_with_ttl.as_ref().map_or(line, |put| &put.plain_line);
    let (first_word, mut rest) = key_of(line.trim().strip_prefix("put")?).ok()?;
    // A text is stored as it is.
    if first_word == "--text" {
        return None;
    }

    // Visit each number of the JSON. Strings are parsed too, so that the digits inside them are
    // skipped.
    while let Some(start) = rest.find(|c: char| c == '"' || c == '-' || c.is_ascii_digit()) {
        rest = &rest[start..];
        let mut values = serde_json::Deserializer::from_str(rest).into_iter::<Value>();
        let value = values.next()?.ok()?;
        let given = rest.get(..values.byte_offset())?;

        let stored = value.to_string();
        if value.is_number() && stored != given {
            return Some(format!(
                "the number {given} is stored as {stored}; put --text keeps it as it is"
            ));
        }
        rest = &rest[given.len()..];
    }
    None
}

/// A line `put --ttl DUR ...`, taken apart.
pub(super) struct PutWithTtl {
    pub ttl: Duration,
    /// The line without `--ttl DUR`.
    pub plain_line: String,
}

/// Takes `--ttl DUR` out of a line `put --ttl DUR ...` or `put --text --ttl DUR ...`. None for any
/// other line.
pub(super) fn split_off_ttl(line: &str) -> Result<Option<PutWithTtl>, String> {
    let Some(("put", rest)) = line.trim().split_once(char::is_whitespace) else { return Ok(None) };
    let mut rest = rest.trim_start();

    let mut text_option = "";
    if let Some(after_option) = rest.strip_prefix("--text ") {
        text_option = "--text";
        rest = after_option.trim_start();
    }

    let Some(rest) = rest.strip_prefix("--ttl ") else { return Ok(None) };
    let (time, rest) = word(rest)?;
    let ttl = json::parse_duration(&time)
        .map_err(|error| format!("--ttl takes a time such as 30s: {error}"))?;
    Ok(Some(PutWithTtl { ttl, plain_line: format!("put {text_option} {rest}") }))
}

/// Parses the arguments of `get`: `KEY` or `KEY --versions`.
fn parse_get(arguments: &str) -> Result<Command, String> {
    let (key, option) = key_of(arguments)?;
    if option == "--versions" {
        return Ok(Command::Versions(key));
    }

    // `--raw` by itself is a key.
    let is_raw_before_key = key == "--raw" && !option.is_empty();
    if option == "--raw" || is_raw_before_key {
        return Err("--raw works only on the command line, after peer --attach".to_owned());
    }
    only_key(arguments).map(Command::Get)
}

/// Parses the arguments of `put`: `KEY JSON` or `--text KEY TEXT`.
fn parse_put(arguments: &str) -> Result<Command, String> {
    let after_text_option =
        arguments.strip_prefix("--text").filter(|rest| rest.starts_with(char::is_whitespace));
    let (key, value) = key_of(after_text_option.unwrap_or(arguments))?;
    if value.is_empty() {
        return Err("a value is missing: put KEY JSON".to_owned());
    }
    if after_text_option.is_some() {
        return Ok(Command::Put(key, value.into()));
    }

    // JSON that would lose something when it is parsed, such as a duplicate object key, is refused.
    let json: Value = json::exactly(value.as_bytes()).map_err(|error| match error {
        NotExactly::NotJson(error) => {
            format!("that is no JSON ({error}); a text is written in quotes, as \"blue\", or with put --text")
        }
        other => format!("the value {other}"),
    })?;
    if json.is_null() {
        return Err("null is no value; delete KEY deletes".to_owned());
    }
    Ok(Command::Put(key, json))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn keys_are_words_or_quoted_texts() {
        assert_eq!(key_of("a {\"b\": 1}"), Ok(("a".into(), "{\"b\": 1}")));
        assert_eq!(key_of(r#""two words\u00fc" 7"#), Ok(("two wordsü".into(), "7")));
        assert_eq!(key_of("ü"), Ok(("ü".into(), "")));
        for wrong in ["", "\"open", "\"\" 1"] {
            assert!(key_of(wrong).is_err(), "{wrong:?}");
        }
        assert!(key_of(&"x".repeat(MAX_KEY + 1)).unwrap_err().contains("more than 1024"));
        assert!(only_key("a b").is_err());
    }

    #[test]
    fn shell_arguments_parse_like_a_console_line() {
        let parse = |words: &[&str]| {
            let words: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
            Command::of_words(&words)
        };
        let put = |key: &str, value| Ok(Command::Put(key.to_owned(), value));
        assert_eq!(parse(&["put", "k", "{\"a\": [1, 2]}"]), put("k", json!({"a": [1, 2]})));
        assert_eq!(parse(&["put", "two words", "-5"]), put("two words", json!(-5)));
        assert_eq!(parse(&["put", "\"two words\"", "1"]), put("two words", json!(1)));
        assert_eq!(parse(&["put", "\"open", "1"]), put("\"open", json!(1)));
        assert_eq!(parse(&["publish", "hear,", "hear"]), Ok(Command::Publish("hear, hear".into())));
        assert_eq!(parse(&["messages", "3"]), Ok(Command::Messages(Some(3))));
        assert_eq!(parse(&[]), Ok(Command::Nothing));
        assert!(parse(&["put", "k", "blue"]).unwrap_err().contains("in quotes"));
    }

    #[test]
    fn a_number_that_changes_its_spelling_is_reported() {
        for (line, given) in [("put v 1.10", "1.10"), (r#"put 1.0 {"1.10": [2, -1e2]}"#, "-1e2")] {
            assert!(
                respelling(line).unwrap().starts_with(&format!("the number {given} ")),
                "{line}"
            );
        }
        for line in ["put v 1.1", r#"put v "1.10""#, "put --text v 1.10", "get 1.10"] {
            assert_eq!(respelling(line), None, "{line}");
        }
        assert_eq!(
            Command::parse("put --text v 1.10"),
            Ok(Command::Put("v".into(), "1.10".into()))
        );
    }

    #[test]
    fn every_command_is_in_the_help_and_can_be_completed() {
        for word in WORDS {
            assert!(HELP.contains(word), "{word}");
            let unknown = Command::parse(word).is_err_and(|why| why.contains("no command"));
            assert!(!unknown, "{word}");
        }
    }
}
