//! Reads a line of a prompt or a pipe as a [`Command`].
//!
//! No shell has split such a line. So this file does that, and clap then parses the words with the
//! grammar of the command line. The words keep their quotes, which the parsers of keys, names and
//! tags remove. A value or a text is one word, up to the options at the end of the line: the value
//! in `put score {"user": "a"} --ttl 1h` is `{"user": "a"}`.

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::{FromArgMatches, Subcommand};
use serde_json::Value;

use super::answer::aligned;
use super::failure::Failure;
use crate::http::json::{self, NotExactly};
use crate::programs::config::attach_args::{Command, ShellCommand};
use crate::programs::config::syntax::{
    self, FREE_TEXT, Words, last_use_counts, one_line, takes_next_word,
};
use crate::programs::config::words::split_quoted;

/// Advice for a text in which a word is taken for an option.
const ESCAPE: &str = "if that belongs to the text, write -- before the text";

/// The content of a line.
#[derive(Debug)]
pub(super) enum Line {
    Empty,
    Command(Command),
    /// The answer to `COMMAND --help`.
    Help(String),
}

/// The commands without the options of `peer --attach`.
pub(super) fn grammar() -> clap::Command {
    let root = clap::Command::new("").multicall(true).disable_help_subcommand(true);
    let mut grammar = last_use_counts(Command::augment_subcommands(root));
    grammar.build();
    grammar
}

/// The text of `help`.
pub(super) fn help() -> String {
    let mut rows = Vec::new();
    let mut shell_names = Vec::new();
    let grammar = grammar();
    for command in grammar.get_subcommands() {
        if ShellCommand::has_subcommand(command.get_name()) {
            shell_names.push(command.get_name());
            continue;
        }

        let mut usage = command.get_name_and_visible_aliases().join(", ");
        for argument in command.get_positionals() {
            usage += &format!(" {argument}").replace(['<', '>', '.'], "");
        }
        rows.push(vec![usage, command.get_about().unwrap_or_default().to_string()]);
    }

    format!(
        "{}\nOnly after peer --attach ADDR: {}. COMMAND --help shows a command's options.",
        aligned(&rows),
        shell_names.join(", ")
    )
}

/// Parses a line with the [`grammar`].
///
/// # Errors
///
/// The mistake in the line.
pub(super) fn parse(grammar: &mut clap::Command, line: &str) -> Result<Line, String> {
    if line.trim().is_empty() {
        return Ok(Line::Empty);
    }

    let words: Vec<OsString> = split(grammar, line.trim())?.into_iter().map(Into::into).collect();
    let matches = grammar.try_get_matches_from_mut(&words);
    match matches.and_then(|mut matches| Command::from_arg_matches_mut(&mut matches)) {
        Ok(command) => match shell_feature(&command) {
            Some(feature) => Err(only_from_shell(feature)),
            None => Ok(Line::Command(command)),
        },
        Err(help) if help.kind() == ErrorKind::DisplayHelp => {
            Words::of(grammar, &words).check_help()?;
            Ok(Line::Help(help.to_string()))
        }
        Err(error) if Words::of(grammar, &words).may_need_escape() => {
            Err(format!("{}; {}; try help", one_line(&error), syntax::ESCAPE))
        }
        Err(error) => Err(format!("{}; try help", one_line(&error))),
    }
}

/// The part of a command that needs stdin or stdout for itself, if there is one.
fn shell_feature(command: &Command) -> Option<&'static str> {
    match command {
        Command::Get { raw: true, .. } => Some("--raw"),
        Command::Publish { lines: true, .. } => Some("--lines"),
        Command::Put(put) if put.value == ["-"] => Some("the value -"),
        Command::Publish { text, .. } | Command::Query { text, .. } if *text == ["-"] => {
            Some("the text -")
        }
        _ => None,
    }
}

fn only_from_shell(feature: &str) -> String {
    format!("{feature} works only on the command line, after peer --attach ADDR")
}

/// Splits a line into the words for clap: the command, its options, `--` and its arguments. In that
/// order, clap takes no argument such as `-a` for an option.
fn split<'a>(grammar: &clap::Command, line: &'a str) -> Result<Vec<&'a str>, String> {
    let mut rest = line;
    let name = take_word(&mut rest)?;
    if ShellCommand::has_subcommand(name) {
        return Err(only_from_shell(name));
    }
    let Some(mut command) = grammar.find_subcommand(name) else {
        return Err(format!("there is no command {name:?}; try help"));
    };

    let mut words = vec![name];
    let mut arguments = Vec::new();
    let mut may_have_options = true;
    while !rest.is_empty() {
        let text_place = command.get_positionals().position(|arg| arg.get_id() == FREE_TEXT);
        let is_after_text = text_place.is_some_and(|place| arguments.len() > place);

        if may_have_options && rest.split_whitespace().next() == Some("--") {
            take_word(&mut rest)?;
            may_have_options = false;
        } else if may_have_options && is_option(rest) {
            let option = take_word(&mut rest)?;
            words.push(option);

            let name = option[2..].split('=').next().unwrap_or_default();
            let is_known = command.get_arguments().any(|arg| arg.get_long() == Some(name));
            if text_place.is_some() && !is_known {
                return Err(format!("{} has no option --{name}; {ESCAPE}", command.get_name()));
            }

            // Help would drop the text without an error. And on the command line, `--` would make
            // the option a part of the text.
            let ends_options = |text: &&str| text.split_whitespace().any(|word| word == "--");
            if is_after_text && (name == "help" || arguments.last().is_some_and(ends_options)) {
                return Err(format!("--{name} follows the text; {ESCAPE}"));
            }
            if takes_next_word(command, &option[2..]) && !rest.is_empty() {
                words.push(take_word(&mut rest)?);
            }
        } else if is_after_text {
            return Err(format!("an option stands inside the text; {ESCAPE}"));
        } else if text_place == Some(arguments.len()) {
            arguments.push(take_until(&mut rest, |next| may_have_options && is_option(next)));
        } else if command.has_subcommands() {
            let name = take_word(&mut rest)?;
            words.push(name);
            command = command.find_subcommand(name).unwrap_or(command);
        } else {
            arguments.push(take_word(&mut rest)?);
        }
    }

    if !arguments.is_empty() {
        words.push("--");
    }
    words.extend(arguments);
    Ok(words)
}

/// Whether a text begins with two hyphens and a letter.
fn is_option(text: &str) -> bool {
    text.strip_prefix("--").is_some_and(|name| name.starts_with(|c: char| c.is_ascii_alphabetic()))
}

/// Removes the first word from `rest`, and returns it with its quotes.
fn take_word<'a>(rest: &mut &'a str) -> Result<&'a str, String> {
    if rest.starts_with('"') && split_quoted(rest).is_none() {
        return Err("the quotes do not end, or their content is not a JSON string".to_owned());
    }
    Ok(take_until(rest, |_| true))
}

/// Removes at least one word from `rest`, and returns the removed text. It ends before the first
/// later word at which `is_end` holds. The spaces in a JSON string end no word.
fn take_until<'a>(rest: &mut &'a str, is_end: impl Fn(&str) -> bool) -> &'a str {
    let text = *rest;
    let mut previous = '=';
    while let Some(letter) = rest.chars().next() {
        if previous.is_whitespace() && !letter.is_whitespace() && is_end(rest) {
            break;
        }

        // The quote in `5" disk` begins no string.
        let may_begin_string = !previous.is_alphanumeric() && previous != '\\';
        *rest = match may_begin_string.then(|| split_quoted(rest)).flatten() {
            Some((_, after_string)) => after_string,
            None => &rest[letter.len_utf8()..],
        };
        previous = letter;
    }
    text[..text.len() - rest.len()].trim_end()
}

/// Parses the JSON of `put`.
pub(super) fn value_of(value: &str) -> Result<Value, Failure> {
    // JSON that would lose something when it is parsed, such as a duplicate object key, is refused.
    let json: Value = json::exactly(value.as_bytes()).map_err(|error| Failure::mistake(match error {
        NotExactly::NotJson(error) => {
            format!("that is no JSON ({error}); write a string in quotes, as \"blue\", or use put --text")
        }
        other => format!("the value {other}"),
    }))?;
    if json.is_null() {
        return Err(Failure::mistake("null is no value; delete KEY deletes"));
    }
    Ok(json)
}

/// Returns a warning if this JSON has a number that is stored in another spelling. For example,
/// 1.10 is stored as 1.1.
pub(super) fn respelling(json: &str) -> Option<String> {
    let mut rest = json;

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

#[cfg(test)]
mod tests {
    use clap::Parser;
    use proptest::prelude::*;

    use super::*;
    use crate::programs::config::AttachArgs;
    use crate::programs::config::words::as_word;

    fn command_of(line: &str) -> Result<Command, String> {
        match parse(&mut grammar(), line)? {
            Line::Command(command) => Ok(command),
            other => panic!("{line}: {other:?}"),
        }
    }

    fn from_shell(words: &[&str]) -> Command {
        AttachArgs::try_parse_from([&["peer"], words].concat()).unwrap().command.unwrap()
    }

    #[test]
    fn a_line_means_what_its_words_mean_on_the_command_line() {
        for (line, words) in [
            ("put --text k abc --ttl 1h", &["put", "--text", "--ttl=1h", "k", "abc"][..]),
            (r#"put --ttl "90d 1h" "a b" -5"#, &["put", "a b", "-5", "--ttl=2161h"]),
            (r#"put k {"a":  "b --ttl 1h"}"#, &["put", "k", r#"{"a":  "b --ttl 1h"}"#]),
            ("put --text k -- a --ttl 1h", &["put", "--text", "k", "a --ttl 1h"]),
            ("delete\t-a --copies 2", &["delete", "--copies=2", "--", "-a"]),
            (r#"get --versions "--raw""#, &["get", "--versions", "--", "--raw"]),
            ("publish --topic=news a -- b", &["publish", "--topic", "news", "a -- b"]),
            (r#"publish 5" disk --topic "a b""#, &["publish", "--topic=a b", "5\" disk"]),
            (r#"query q "a"  b --tag c="d e""#, &["query", "q", "\"a\"  b", "--tag=c=d e"]),
            (r#"tag set a="b c" "d=e f" --ttl 1s"#, &["tag", "set", "a=b c", "d=e f", "--ttl=1s"]),
            (r#"delete --prefix "a b/""#, &["delete", "--prefix=a b/"]),
            ("peers", &["members"]),
            ("put k 1 --ttl 1s --ttl 2s", &["put", "k", "1", "--ttl=3s", "--ttl=2s"]),
        ] {
            let expected = format!("{:?}", from_shell(words));
            assert_eq!(format!("{:?}", command_of(line).unwrap()), expected, "{line}");
        }
    }

    #[test]
    fn a_line_that_could_mean_something_else_is_refused() {
        for (line, says) in [
            ("put --text k abc --tll 1h", "no option --tll"),
            ("publish a --unordered b", "inside the text"),
            ("put --text k see --help", "follows the text"),
            ("put --text k a -- b --ttl 1h", "follows the text"),
            ("query q --tag role=web, state=up", "ends with a comma"),
            ("tag unset role,state", "comma"),
            ("put k 1 --ttl", "--ttl"),
            ("put --text k --help", "write --"),
            ("put --text k --ttl=1h", "write --"),
            ("delete --prefix a --prefix b", "multiple times"),
            ("publish --topic a --topic b text", "multiple times"),
            ("publish -", "command line"),
            ("put --text k -", "command line"),
            ("get k --raw", "command line"),
            ("get k --prefix a", "cannot be used with"),
            ("delete k --all", "cannot be used with"),
            ("publish --lines", "command line"),
            ("lock a -- true", "command line"),
            ("get \"open", "quotes"),
            ("get \"\"", "empty"),
            ("tag set role", "NAME=VALUE"),
            ("tag put a=b", "put"),
            (&format!("get {}", "x".repeat(1025)), "more than 1024"),
        ] {
            let error = command_of(line).unwrap_err();
            assert!(error.contains(says) && !error.contains('\n'), "{line}: {error}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn a_printed_key_is_read_as_the_same(key in "[-a =\"\\\\\n\u{200b}]{1,5}") {
            let word = as_word(&key);
            for command in [command_of(&format!("get {word}")).unwrap(), from_shell(&["get", &word])] {
                let is_same = matches!(&command, Command::Get { keys, .. } if keys.key.as_ref() == Some(&key));
                prop_assert!(is_same, "{command:?}");
            }
        }
    }

    #[test]
    fn a_number_that_changes_its_spelling_is_reported() {
        for (json, given) in [("1.10", "1.10"), (r#"{"1.10": [2, -1e2]}"#, "-1e2")] {
            assert!(respelling(json).unwrap().starts_with(&format!("the number {given} ")));
        }
        for json in ["1.1", r#""1.10""#] {
            assert_eq!(respelling(json), None, "{json}");
        }
    }
}
