//! The commands of `peer --attach ADDR` that have options of their own: handlers, queries and tags.

use std::borrow::Cow;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, CommandFactory, Parser, Subcommand};

use super::args::AttachArgs;
use super::lock_args::LockArgs;
use super::values;
use super::words::{self, Tags, unquoted};
use crate::proto::kv::request::{StoreError, check_new_key};
use crate::proto::kv::store::MAX_KEY;

/// The variable that has the kind of event for a handler's command. The names of the variables with
/// the event's details begin with this name.
pub(crate) const EVENT_VARIABLE: &str = "RUMORMILL_EVENT";

/// Runs a command at a peer that runs elsewhere or in the background.
#[derive(Parser, Clone, Debug)]
#[command(
    name = "peer --attach HTTP-ADDR COMMAND",
    bin_name = "peer --attach <HTTP-ADDR>",
    args_override_self = true,
    disable_help_subcommand = true
)]
pub(crate) struct FleetArgs {
    /// HOST:PORT at which the peer serves HTTP, as in its --http
    #[arg(long, global = true, env = "RUMORMILL_ATTACH", value_name = "HTTP-ADDR", value_parser = super::args::address)]
    pub attach: Option<String>,

    /// File with the token that the peer requires
    #[arg(
        long,
        global = true,
        env = "RUMORMILL_HTTP_TOKEN_FILE",
        hide_env_values = true,
        value_name = "FILE"
    )]
    pub http_token_file: Option<PathBuf>,

    /// Answer in JSON
    #[arg(long, global = true, env = "RUMORMILL_JSON", value_parser = clap::builder::BoolishValueParser::new())]
    pub json: bool,

    #[command(subcommand)]
    pub command: ShellCommand,
}

#[derive(Subcommand, Clone, Debug)]
pub(crate) enum ShellCommand {
    /// Runs a command at each event, one run at a time, until it is stopped
    #[command(subcommand, arg_required_else_help = false)]
    On(Trigger),
    /// Answers the queries of this name with the output of a command, until it is stopped
    ///
    /// The text of the query arrives on stdin. RUMORMILL_EVENT_ORIGIN has the member that asks. A
    /// command that fails gives no answer.
    Answer {
        /// The name of the query
        #[arg(value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
        query: String,
        #[command(flatten)]
        program: Program,
    },
    /// Prints the whole store as lines of JSON, for a backup; exits with 1 unless all of it was
    /// printed
    Export,
    /// Writes the keys of an export, and leaves all others; exits with 1 if it is empty or cut, or
    /// lines were left out
    Import {
        /// The output of export; without it, stdin
        #[arg(value_name = "FILE")]
        file: Option<PathBuf>,
        #[command(flatten)]
        copies: Copies,
    },
    /// Lets the holders of locks go on without the writes of their last holders that no member has
    ///
    /// After a restore of the store, run it once with --all.
    GiveUp {
        /// The lock; inside lock it may be left out
        #[arg(value_name = "NAME", conflicts_with = "all", value_parser = NonEmptyStringValueParser::new())]
        name: Option<String>,
        /// All locks, and all their holders so far
        #[arg(long)]
        all: bool,
    },
    #[command(flatten)]
    Once(FleetCommand),
}

#[derive(Subcommand, Clone, Debug)]
pub(crate) enum Trigger {
    /// At the start, and when a member joins, leaves, dies or changes its tags
    ///
    /// The answer of GET /members arrives on stdin. RUMORMILL_EVENT has the kind of the last
    /// change, and RUMORMILL_EVENT_MEMBER its member. Changes during a run lead to one more run,
    /// and a failed run is repeated.
    Members {
        #[command(flatten)]
        filter: Filter,
        #[command(flatten)]
        run: StateRun,
    },
    /// At the start, and when the value of a key changes
    ///
    /// The value arrives on stdin without a final newline, a JSON string as plain text; read it
    /// with $(cat). RUMORMILL_EVENT is value, or absent if there is no such key. Changes during a
    /// run lead to one more run, and a failed run is repeated.
    Key {
        /// The key
        #[arg(value_name = "KEY", value_parser = key)]
        key: String,
        #[command(flatten)]
        run: StateRun,
    },
    /// For each message with this topic that is published from now on
    ///
    /// The payload arrives on stdin. RUMORMILL_EVENT_TOPIC, _ID, _ORIGIN and _PUBLISHED have the
    /// rest.
    Topic {
        /// The topic
        #[arg(value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
        topic: String,
        #[command(flatten)]
        program: Program,
    },
}

/// The command of a handler that follows a state.
#[derive(Args, Clone, Debug)]
pub(crate) struct StateRun {
    /// Run only once nothing has changed for this time, but after ten such times at the latest
    #[arg(long, value_name = "DUR", value_parser = values::wait)]
    pub quiet_period: Option<Duration>,
    #[command(flatten)]
    pub program: Program,
}

/// Parses the key of `on key`, and refuses one that no store can have.
fn key(word: &str) -> Result<String, StoreError> {
    let key = unquoted(word);
    check_new_key(&key, MAX_KEY)?;
    Ok(key)
}

// The arguments of the console, and those that `AttachArgs` cannot gain. A doc comment would
// replace the first line of the help.
#[derive(Parser, Clone, Debug)]
#[command(name = "peer")]
pub(crate) struct ConsoleArgs {
    #[command(flatten)]
    pub args: AttachArgs,
    /// With put, delete and publish: fail unless another peer has it within this time
    #[arg(long, value_name = "DUR", requires = "command", value_parser = values::duration)]
    pub wait: Option<Duration>,
    #[command(flatten)]
    pub copies: Copies,
    /// With put: store the value as a text, and not as JSON. The value - is read from stdin
    #[arg(long, requires = "command")]
    pub text: bool,
    /// With put: delete the value after this time, unless it is written again
    #[arg(long, value_name = "DUR", requires = "command", value_parser = values::duration)]
    pub ttl: Option<Duration>,
    /// With get: print a text as it is, without quotes and a newline
    #[arg(long, requires = "command", conflicts_with = "versions")]
    pub raw: bool,
}

#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Copies {
    /// With put, delete and import: fail unless this many peers have it on disk; 1 is the fastest
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=3))]
    pub copies: Option<u8>,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct Program {
    /// The program and its arguments; no shell reads them
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub words: Vec<OsString>,
}

#[derive(Args, Clone, Debug, PartialEq)]
pub(crate) struct Filter {
    /// Only members with this tag; several must all match
    #[arg(long = "tag", value_name = "NAME=VALUE", value_parser = words::tags)]
    pub tags: Vec<Tags>,
}

#[derive(Args, Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Order {
    /// Do not wait for this peer's earlier writes or messages to reach the receivers
    #[arg(long)]
    pub unordered: bool,
}

/// The commands that give one answer. They also work at a prompt.
#[derive(Subcommand, Clone, Debug, PartialEq)]
pub(crate) enum FleetCommand {
    /// Asks all matching members, and prints their answers; exits with 1 if one gave none
    Query {
        /// The name of the query
        #[arg(value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
        query: String,
        /// The text that each command gets on stdin
        #[arg(value_name = "TEXT", allow_negative_numbers = true)]
        text: Vec<String>,
        #[command(flatten)]
        filter: Filter,
        /// Time for all answers
        #[arg(long, value_name = "DUR", default_value = "5s", value_parser = values::duration)]
        timeout: Duration,
        #[command(flatten)]
        order: Order,
    },
    /// Prints the tags of the peer, or changes them; changes without --ttl outlast a restart
    #[command(alias = "tags")]
    Tag {
        #[command(subcommand)]
        change: Option<TagChange>,
    },
    /// Gossips a text, or each line of stdin
    Publish {
        /// The topic
        #[arg(long, value_name = "NAME")]
        topic: Option<String>,
        /// The text
        #[arg(
            value_name = "TEXT",
            required_unless_present = "lines",
            allow_negative_numbers = true
        )]
        text: Vec<String>,
        /// Publish each line of stdin as a message, in order; empty lines are skipped
        #[arg(long, conflicts_with_all = ["text", "wait"])]
        lines: bool,
        /// Fail unless another peer has the message within this time
        #[arg(long, value_name = "DUR", value_parser = values::duration)]
        wait: Option<Duration>,
        #[command(flatten)]
        order: Order,
    },
    /// Prints the present members that have these tags
    #[command(alias = "peers")]
    Members {
        #[command(flatten)]
        filter: Filter,
    },
    /// Takes a lock for a time, and prints its token; lock runs a command under one
    Claim {
        /// The name of the lock
        #[arg(value_name = "NAME", allow_hyphen_values = true, value_parser = NonEmptyStringValueParser::new())]
        name: String,
        /// The time after which the lock ends, from 500ms to 10m; a prompt needs none
        #[arg(long, value_name = "DUR", value_parser = values::duration)]
        ttl: Option<Duration>,
    },
    /// Releases a lock that this peer holds
    Release {
        /// The name of the lock
        #[arg(value_name = "NAME", allow_hyphen_values = true, value_parser = NonEmptyStringValueParser::new())]
        name: String,
        /// The token that claim has printed; a prompt remembers it
        #[arg(value_name = "TOKEN")]
        token: Option<u64>,
        /// Take the lock from any holder, which loses it
        #[arg(long, conflicts_with = "token")]
        force: bool,
    },
    /// Prints the fingerprints of the network keys that the node has
    Fingerprints,
    /// Prints each link of the peer, with its mode and the data that waits for it
    Links,
}

#[derive(Subcommand, Clone, Debug, PartialEq)]
pub(crate) enum TagChange {
    /// Sets these tags, and leaves the others
    Set {
        #[arg(value_name = "NAME=VALUE", required = true, value_parser = words::tags)]
        tags: Vec<Tags>,
        /// Remove them after this time, unless they are set again; a lasting tag of that name then
        /// returns
        #[arg(long, value_name = "DUR", value_parser = values::duration)]
        ttl: Option<Duration>,
        #[command(flatten)]
        order: Order,
    },
    /// Removes these tags
    Unset {
        #[arg(value_name = "NAME", required = true)]
        names: Vec<String>,
        #[command(flatten)]
        order: Order,
    },
}

/// The first words of the commands in [`FleetCommand`], except `publish`.
pub(crate) const FLEET_WORDS: [&str; 7] =
    ["claim", "fingerprints", "links", "query", "release", "tag", "tags"];

impl FleetCommand {
    /// The value of `--wait`.
    pub(crate) fn wait(&self) -> Option<Duration> {
        if let Self::Publish { wait, .. } = self { *wait } else { None }
    }

    /// Parses the words of a line at a prompt.
    pub(crate) fn of_words(words: Vec<String>) -> Result<Self, String> {
        #[derive(Parser)]
        #[command(no_binary_name = true, disable_help_flag = true, disable_help_subcommand = true)]
        struct PromptLine {
            #[command(subcommand)]
            command: FleetCommand,
        }

        PromptLine::try_parse_from(words).map(|line| line.command).map_err(|error| {
            // The first paragraph of clap's message has the cause.
            let text = error.to_string();
            let cause: Vec<&str> =
                text.lines().take_while(|line| !line.is_empty()).map(str::trim).collect();
            format!("{}; try help", cause.join(" ").trim_start_matches("error: "))
        })
    }
}

/// The definition that parses the arguments of `peer --attach`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AttachSyntax {
    /// [`ConsoleArgs`]: the prompt, or one of its plain commands.
    Console,
    /// [`LockArgs`].
    Lock,
    /// [`FleetArgs`]: a command with options of its own.
    Fleet,
}

impl AttachSyntax {
    /// Chooses which of three clap definitions parses the arguments of `peer --attach`: that of the
    /// console's plain commands, that of `lock`, or that of the other commands with options of
    /// their own (`Fleet`). The command decides, which is the first word that is neither an option
    /// nor the value of one.
    pub(crate) fn of(args: &[OsString]) -> Self {
        // The words after `--` belong to the user's program or text.
        let words: Vec<Cow<'_, str>> = args
            .iter()
            .skip(1)
            .map(|word| word.to_string_lossy())
            .take_while(|word| word != "--")
            .collect();
        let Some(command) = command_word(&words) else { return Self::Console };

        // `members` and `publish` are also plain commands of the console. They need `Fleet` only
        // with an option that the console lacks.
        let has_tag = words.iter().any(|word| word == "--tag" || word.starts_with("--tag="));
        let has_publish_option = words.iter().any(|word| {
            ["--topic", "--unordered", "--lines"].contains(&&**word) || word.starts_with("--topic=")
        });

        // The prompt takes the commands of `FLEET_WORDS` too. The five before them work only on the
        // command line.
        match command {
            "lock" => Self::Lock,
            "members" | "peers" if has_tag => Self::Fleet,
            "publish" if has_publish_option => Self::Fleet,
            "on" | "answer" | "export" | "import" | "give-up" => Self::Fleet,
            _ if FLEET_WORDS.contains(&command) => Self::Fleet,
            _ => Self::Console,
        }
    }
}

/// Finds the command among the arguments of `peer --attach`, so that the caller can choose its
/// parser. It is the first word that is neither a long option nor the value of one.
fn command_word<'a>(words: &'a [Cow<'_, str>]) -> Option<&'a str> {
    // The options whose value is the next word. Those that neither definition has are added by
    // name.
    let commands = [AttachArgs::command(), LockArgs::command()];
    let mut with_value: Vec<&str> = commands
        .iter()
        .flat_map(clap::Command::get_opts)
        // `get_opts` also returns the flags of a command that clap has not built yet.
        .filter(|option| option.get_action().takes_values())
        .filter(|option| !option.is_require_equals_set())
        .filter_map(clap::Arg::get_long)
        .collect();
    with_value.extend(["topic", "tag", "ttl", "copies"]);

    let mut words = words.iter();
    while let Some(word) = words.next() {
        let Some(option) = word.strip_prefix("--") else { return Some(word) };
        if with_value.contains(&option) {
            words.next();
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arguments(line: &str) -> Vec<OsString> {
        format!("peer --attach 127.0.0.1:8000 {line}").split(' ').map(OsString::from).collect()
    }

    #[test]
    fn options_before_the_command_do_not_hide_it() {
        for option in ["--fenced", "--unordered", "--keep-children", "--require-data", "--wait 1s"]
        {
            let args = arguments(&format!("{option} lock name -- true"));
            LockArgs::try_parse_from(&args).unwrap();
            assert_eq!(AttachSyntax::of(&args), AttachSyntax::Lock, "{option}");
        }

        // The key has the name of another command.
        for option in ["--versions", "--raw", "--json"] {
            let args = arguments(&format!("{option} get links"));
            ConsoleArgs::try_parse_from(&args).unwrap();
            assert_eq!(AttachSyntax::of(&args), AttachSyntax::Console, "{option}");
        }
    }
}
