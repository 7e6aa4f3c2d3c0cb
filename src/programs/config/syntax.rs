//! Helpers around clap that the command line and the prompt share.

use std::error::Error;
use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{ArgAction, Command};

/// The id of an argument that is a text of several words. At a prompt it stays as it was typed.
pub(crate) const FREE_TEXT: &str = "free_text";
/// Advice for an argument that was taken for an option.
pub(crate) const ESCAPE: &str = "write -- before an argument that begins with -";
/// The options that select or name data. If the last use won, the data of the others would be left
/// out without an error.
const DATA_OPTIONS: [&str; 2] = ["prefix", "topic"];

/// Whether the option with this long name has its value in the next word. The option may be one of
/// a subcommand.
pub(crate) fn takes_next_word(command: &Command, name: &str) -> bool {
    match command.get_arguments().find(|option| option.get_long() == Some(name)) {
        Some(option) => option.get_action().takes_values() && !option.is_require_equals_set(),
        None => command.get_subcommands().any(|command| takes_next_word(command, name)),
    }
}

/// Lets the last use of an option count, in this command and its subcommands. One of the
/// [`DATA_OPTIONS`] is refused if it is repeated.
pub(crate) fn last_use_counts(command: Command) -> Command {
    let command = command.mut_args(|arg| {
        let has_one_value = matches!(arg.get_action(), ArgAction::Set | ArgAction::SetTrue);
        let may_repeat = arg.get_long().is_some_and(|name| !DATA_OPTIONS.contains(&name));
        let id = arg.get_id().clone();
        if has_one_value && may_repeat { arg.overrides_with(id) } else { arg }
    });
    command.mut_subcommands(last_use_counts)
}

/// The words of one console command, sorted by their role.
pub(crate) struct Words<'a> {
    /// The command, or its subcommand if the words name one.
    command: &'a Command,
    /// The names that lead to it, such as `tag` and `set`.
    path: Vec<&'a str>,
    /// The names of the command and the subcommand, and the options with their values.
    head: Vec<OsString>,
    arguments: Vec<OsString>,
    /// Whether there is an option other than the help and those that all commands have.
    has_own_option: bool,
    has_unknown_option: bool,
    has_negative_number: bool,
}

impl<'a> Words<'a> {
    /// Sorts `words`, which begin with the name of one of the commands of `root`.
    pub(crate) fn of(root: &'a Command, words: &[OsString]) -> Self {
        let mut sorted = Self {
            command: root,
            path: Vec::new(),
            head: Vec::new(),
            arguments: Vec::new(),
            has_own_option: false,
            has_unknown_option: false,
            has_negative_number: false,
        };

        let mut words = words.iter().cloned();
        while let Some(word) = words.next() {
            let text = word.to_string_lossy().into_owned();
            let has_hyphen = text.starts_with('-') && text != "-";

            if text == "--" {
                sorted.arguments.extend(words.by_ref());
            } else if has_hyphen && text.parse::<f64>().is_err() {
                sorted.head.push(word);
                sorted.note_option(root, &text);
                if text.strip_prefix("--").is_some_and(|name| takes_next_word(root, name)) {
                    sorted.head.extend(words.next());
                }
            } else if let Some(subcommand) = sorted.command.find_subcommand(&word) {
                sorted.command = subcommand;
                sorted.path.push(subcommand.get_name());
                sorted.head.push(word);
            } else {
                sorted.has_negative_number |= has_hyphen;
                sorted.arguments.push(word);
            }
        }
        sorted
    }

    fn note_option(&mut self, root: &Command, word: &str) {
        let name = word.strip_prefix("--").and_then(|option| option.split('=').next());
        let is_option_of = |command: &Command| {
            name.is_some() && command.get_arguments().any(|option| option.get_long() == name)
        };

        if !matches!(word, "-h" | "--help") && !is_option_of(root) {
            self.has_own_option = true;
            self.has_unknown_option |= !is_option_of(self.command);
        }
    }

    /// Whether `--` may stand before the arguments. For `lock` and the handlers it begins the
    /// command to run.
    fn can_escape(&self) -> bool {
        self.takes_arguments() && !self.command.get_positionals().any(clap::Arg::is_last_set)
    }

    fn takes_arguments(&self) -> bool {
        self.command.get_positionals().next().is_some()
    }

    /// The words with their arguments behind `--`, if one of those is a negative number. clap would
    /// take `-1e-7` for an option.
    pub(crate) fn with_escaped_numbers(&self) -> Option<Vec<OsString>> {
        let is_needed = self.has_negative_number && self.can_escape();
        is_needed.then(|| [&self.head[..], &["--".into()], &self.arguments].concat())
    }

    /// Whether a parse error may come from an argument that was taken for an option.
    pub(crate) fn may_need_escape(&self) -> bool {
        let text_place = self.command.get_positionals().position(|arg| arg.get_id() == FREE_TEXT);
        let lacks_text = text_place.is_some_and(|place| self.arguments.len() <= place);
        self.can_escape() && (self.has_unknown_option || lacks_text)
    }

    /// Checks words that clap has taken for a request for the help. Among other words, `-h` may be
    /// a script's value, and the help would end with success although nothing was done.
    pub(crate) fn check_help(&self) -> Result<(), String> {
        let has_other_words = self.has_own_option || !self.arguments.is_empty();
        if !has_other_words || !self.takes_arguments() {
            return Ok(());
        }

        let name = if self.path.is_empty() {
            self.command.get_name().to_owned()
        } else {
            self.path.join(" ")
        };
        let advice = if self.can_escape() { format!("; {ESCAPE}") } else { String::new() };
        Err(format!(
            "nothing was done, because -h or --help is among the arguments of {name}{advice}; use {name} --help alone for the help"
        ))
    }
}

/// Creates an error with a text of our own.
pub(crate) fn conflict(text: impl ToString) -> clap::Error {
    let mut error = clap::Error::new(ErrorKind::ArgumentConflict);
    error.insert(ContextKind::Custom, ContextValue::String(text.to_string()));
    error
}

/// Describes an error of clap in one line: what is wrong, and which name may be meant.
pub(crate) fn one_line(error: &clap::Error) -> String {
    let context = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let argument = context(ContextKind::InvalidArg);
    let value = context(ContextKind::InvalidValue);
    let subcommand = context(ContextKind::InvalidSubcommand);
    let prior = context(ContextKind::PriorArg);

    let mut line = match error.kind() {
        _ if error.get(ContextKind::Custom).is_some() => context(ContextKind::Custom),
        ErrorKind::UnknownArgument => format!("unexpected argument '{argument}' found"),
        ErrorKind::InvalidSubcommand => format!("unrecognized subcommand '{subcommand}'"),
        ErrorKind::MissingSubcommand => format!("'{subcommand}' requires a subcommand"),
        ErrorKind::MissingRequiredArgument => {
            format!("the following required arguments were not provided: {argument}")
        }
        ErrorKind::ArgumentConflict if prior == argument => {
            format!(
                "the argument '{argument}' cannot be used multiple times; run one command for each"
            )
        }
        ErrorKind::ArgumentConflict => {
            format!("the argument '{argument}' cannot be used with '{prior}'")
        }
        ErrorKind::InvalidValue if value.is_empty() => {
            format!("a value is required for '{argument}' but none was supplied")
        }
        ErrorKind::InvalidValue | ErrorKind::ValueValidation | ErrorKind::TooManyValues => {
            format!("invalid value '{value}' for '{argument}'")
        }
        kind => kind.as_str().unwrap_or("the arguments are invalid").to_owned(),
    };
    if let Some(cause) = error.source() {
        line += &format!(": {cause}");
    }

    for (kind, label) in [
        (ContextKind::ValidValue, "possible values"),
        (ContextKind::ValidSubcommand, "subcommands"),
        (ContextKind::SuggestedArg, "a similar argument exists"),
        (ContextKind::SuggestedSubcommand, "a similar subcommand exists"),
    ] {
        let names = context(kind);
        if !names.is_empty() {
            let is_suggestion =
                !matches!(kind, ContextKind::ValidValue | ContextKind::ValidSubcommand);
            line += &if is_suggestion {
                format!("; {label}: '{names}'")
            } else {
                format!("; {label}: {names}")
            };
        }
    }

    // A value may have line breaks.
    line.lines().collect::<Vec<_>>().join(" ")
}
