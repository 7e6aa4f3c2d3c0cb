//! The line editor, with a history and completion of commands, members and keys.

use std::borrow::Cow;
use std::time::Duration;

use clap::Subcommand;
use rustyline::completion::Completer;
use rustyline::highlight::{CmdKind, Highlighter};
use rustyline::hint::Hinter;
use rustyline::history::MemHistory;
use rustyline::validate::Validator;
use rustyline::{ColorMode, CompletionType, Config, Context, Editor, Helper};
use serde_json::Value;
use tokio::runtime::Handle;
use tokio::time::timeout;

use super::above_prompt;
use super::answer::all;
use super::command::grammar;
use crate::client::{Client, encoded};
use crate::os::{TerminalModes, terminal_modes};
use crate::programs::config::attach_args::ShellCommand;
use crate::programs::config::words::{as_word, quoted};

/// Number of commands in the history.
const REMEMBERED: usize = 1_000;
/// Maximum number of keys that are suggested.
const SHOWN: usize = 100;
/// Longest time that Tab waits for suggestions.
const COMPLETION_TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) type Prompt = Editor<Completion, MemHistory>;

/// Creates the line editor. Also returns the original terminal settings.
pub(crate) fn prompt() -> rustyline::Result<(Prompt, TerminalModes)> {
    let modes = terminal_modes()?;
    let config = Config::builder()
        .max_history_size(REMEMBERED)?
        .auto_add_history(true)
        // Nothing is coloured, but only in this mode does the editor report moves of the cursor.
        .color_mode(ColorMode::Forced)
        .completion_type(CompletionType::List)
        .build();
    let history = MemHistory::with_config(&config);
    Ok((Editor::with_history(config, history)?, modes))
}

/// Tab completion. Member addresses and keys are fetched from the node.
pub(crate) struct Completion {
    client: Client,
    runtime: Handle,
}

impl Completion {
    pub(crate) fn new(client: Client, runtime: Handle) -> Self {
        Self { client: client.retry_for(Duration::ZERO), runtime }
    }

    /// Fetches the array in field `name` from `path`. Empty if the request fails or times out.
    fn ask(&self, path: &str, name: &str) -> Vec<Value> {
        let mut client = self.client.clone();
        let request = client.ask("GET", path, &Value::Null);
        match self.runtime.block_on(async { timeout(COMPLETION_TIMEOUT, request).await }) {
            Ok(Ok(answer)) => all(&answer[name]).to_vec(),
            _ => Vec::new(),
        }
    }

    fn members(&self) -> Vec<String> {
        let members = self.ask("/members", "members");
        members.iter().filter_map(|member| Some(member["address"].as_str()?.to_owned())).collect()
    }

    /// Fetches the keys that may complete the word `begun`, each as the user has to type it.
    fn keys(&self, begun: &str) -> Vec<String> {
        // A quote starts a JSON string.
        let prefix = begun.strip_prefix('"').unwrap_or(begun);
        let keys = self.ask(&format!("/kvs?limit={SHOWN}&prefix={}", encoded(prefix)), "keys");

        let words = keys.iter().filter_map(|key| {
            let text = key.as_str()?;
            Some(if begun.starts_with('"') { quoted(text) } else { as_word(text) })
        });
        words.collect()
    }
}

/// The names of the commands that work at a prompt.
fn commands() -> Vec<String> {
    let grammar = grammar();
    let names = grammar.get_subcommands().flat_map(clap::Command::get_name_and_visible_aliases);
    names.filter(|name| !ShellCommand::has_subcommand(name)).map(str::to_owned).collect()
}

/// The place of the last word of a line.
struct LastWord {
    /// The byte offset at which it begins.
    start: usize,
    /// The number of words before it.
    index: usize,
}

/// Finds the last word of a line. A quoted string counts as one word. After a final space, the last
/// word is empty.
fn last_word(line: &str) -> LastWord {
    let mut word = LastWord { start: 0, index: 0 };
    let mut is_quoted = false;
    let mut previous = ' ';
    for (at, letter) in line.char_indices() {
        if letter == '"' && previous != '\\' {
            is_quoted = !is_quoted;
        }

        if letter.is_whitespace() && !is_quoted {
            // Several spaces in a row end only one word.
            if !previous.is_whitespace() {
                word.index += 1;
            }
            word.start = at + letter.len_utf8();
        }
        previous = letter;
    }
    word
}

impl Completer for Completion {
    type Candidate = String;

    /// Called at Tab. Returns the byte offset of the word before the cursor, and the words that may
    /// replace it.
    fn complete(
        &self,
        line: &str,
        cursor: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<String>)> {
        let line = line.get(..cursor).unwrap_or_default().trim_start();
        let leading_space = cursor - line.len();
        let LastWord { start, index } = last_word(line);
        let begun = line.get(start..).unwrap_or_default();

        // The first word is a command. It determines which of the later words are keys or members.
        let command = line.split_whitespace().next().unwrap_or_default();
        let mut words = match (index, command) {
            (0, _) => commands(),
            (1, "get" | "put" | "delete" | "keys" | "watch") | (2, "getpeer") => self.keys(begun),
            (1, "getpeer" | "member" | "accuse") => self.members(),
            _ => Vec::new(),
        };
        words.retain(|word| word.starts_with(begun));
        Ok((leading_space + start, words))
    }
}

// The editor calls these before it draws. They change nothing, and only note what will be shown.
impl Hinter for Completion {
    type Hint = String;

    fn hint(&self, line: &str, cursor: usize, _: &Context<'_>) -> Option<String> {
        above_prompt::set_line(line, cursor);
        None
    }
}

impl Highlighter for Completion {
    fn highlight_prompt<'b, 's: 'b, 'p: 'b>(&'s self, prompt: &'p str, _: bool) -> Cow<'b, str> {
        above_prompt::set_prompt(prompt);
        Cow::Borrowed(prompt)
    }

    fn highlight_char(&self, line: &str, cursor: usize, _: CmdKind) -> bool {
        above_prompt::set_line(line, cursor);
        false
    }
}

impl Validator for Completion {}
impl Helper for Completion {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn completion_finds_the_word_at_the_cursor() {
        for (line, expected) in [
            ("", (0, 0)),
            ("ge", (0, 0)),
            ("get ", (4, 1)),
            ("get  a", (5, 1)),
            ("get \"two wo", (4, 1)),
            ("put \"a \\\" b\" 1", (13, 2)),
            ("getpeer 127.0.0.1:1 k", (20, 2)),
        ] {
            let LastWord { start, index } = last_word(line);
            assert_eq!((start, index), expected, "{line}");
        }
    }
}
