//! The one grammar of the console's commands: after `peer --attach ADDR`, at a prompt and in a pipe.
//! The doc comment of a command or an option is its help text.

use std::convert::Infallible;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};

use super::args::{address, switch};
use super::lock_args::LockArgs;
use super::syntax::{FREE_TEXT, last_use_counts};
use super::values;
use super::words::{self, Tags, name, unquoted};
use crate::proto::base::address::Addr;
use crate::proto::kv::request::{StoreError, check_new_key};
use crate::proto::kv::store::MAX_KEY;

/// The variable that has the kind of event for a handler's command. The names of the variables with
/// the event's details begin with this name.
pub(crate) const EVENT_VARIABLE: &str = "RUMORMILL_EVENT";

const ATTACH_AFTER_HELP: &str = "\
Without COMMAND, opens a prompt where Tab completes commands, members and keys.
Exit codes: 0 on success, 1 on failure (including a missing key), 2 on a usage error.

Examples:
  peer --attach 127.0.0.1:8000
  peer --attach 127.0.0.1:8000 put colour '\"blue\"'
  peer --attach 127.0.0.1:8000 get colour --json
  peer --attach 127.0.0.1:8000 get --prefix app/              delete, export and import take --prefix too
  peer --attach 127.0.0.1:8000 members --tag role=web
  peer --attach 127.0.0.1:8000 export > store.jsonl           import store.jsonl restores it
  peer --attach 127.0.0.1:8000 give-up --all                  after a restore, so that no lock waits for lost writes
  peer --attach 127.0.0.1:8000 publish --topic purge /index.html
  peer --attach 127.0.0.1:8000 publish -- --this looks like an option
  peer --attach 127.0.0.1:8000 subscribe purge                prints each new message as a line
  peer --attach 127.0.0.1:8000 lock backup -- ./backup.sh     see lock --help
  peer --attach 127.0.0.1:8000 on members -- ./reload.sh      see on, answer, query and tag with --help";

/// Opens the console of a running peer or seed.
#[derive(Parser, Clone, Debug)]
#[command(name = "peer", bin_name = "peer --attach <HTTP-ADDR>", version,
          disable_help_subcommand = true, after_help = ATTACH_AFTER_HELP, mut_args = switch,
          mut_subcommands = last_use_counts)]
pub struct AttachArgs {
    /// HTTP address of the process (its --http), as HOST:PORT
    #[arg(long, global = true, overrides_with = "attach", env = "RUMORMILL_ATTACH", value_name = "HTTP-ADDR", value_parser = address)]
    pub(crate) attach: Option<String>,

    /// File with the process's HTTP token
    #[arg(
        long,
        global = true,
        overrides_with = "http_token_file",
        env = "RUMORMILL_HTTP_TOKEN_FILE",
        hide_env_values = true,
        value_name = "FILE"
    )]
    pub(crate) http_token_file: Option<PathBuf>,

    /// Print JSON, one line per result or event
    #[arg(long, global = true, overrides_with = "json", env = "RUMORMILL_JSON")]
    pub(crate) json: bool,

    #[command(subcommand)]
    pub(crate) command: Option<Command>,
}

#[derive(Subcommand, Clone, Debug)]
pub(crate) enum Command {
    /// Writes a JSON value, or a string with --text; --ttl DUR makes it expire
    Put(Put),
    /// Prints a key's value, or with --prefix all matching values as one JSON object
    #[command(mut_arg("key", |key| key.required_unless_present("prefix")))]
    Get {
        #[command(flatten)]
        keys: Keys,
        /// Print each version of the key and its metadata
        #[arg(long, conflicts_with = "prefix")]
        versions: bool,
        /// Command line only: print a string verbatim, without quotes or a newline
        #[arg(long, conflicts_with_all = ["versions", "prefix"])]
        raw: bool,
    },
    /// Deletes a key, or with --prefix all matching keys
    #[command(mut_arg("key", |key| key.required_unless_present_any(["prefix", "all"])))]
    Delete {
        #[command(flatten)]
        keys: Keys,
        /// Delete every key if no prefix is given
        #[arg(long, conflicts_with = "key")]
        all: bool,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Lists this replica's keys, or those that start with PREFIX
    Keys(Prefix),
    /// Prints a key's versions on another peer, or lists that peer's keys
    #[command(name = "getpeer")]
    GetPeer {
        #[command(flatten)]
        peer: Member,
        /// The key
        #[arg(allow_negative_numbers = true, value_parser = key)]
        key: Option<String>,
    },
    /// Prints key changes as they happen, until Ctrl-C
    Watch(Prefix),
    /// Lists the members; --tag NAME=VALUE selects current members with that tag
    #[command(visible_alias = "peers")]
    Members {
        #[command(flatten)]
        filter: Filter,
    },
    /// Publishes a message to all peers; --topic NAME sets its topic
    Publish {
        /// The topic
        #[arg(long, value_name = "NAME", value_parser = name)]
        topic: Option<String>,
        /// The message; on the command line, - publishes all of stdin unchanged
        #[arg(
            id = FREE_TEXT, value_name = "TEXT",
            required_unless_present = "lines",
            allow_negative_numbers = true
        )]
        text: Vec<String>,
        /// The bytes of stdin, once they have been read for the TEXT `-`.
        #[arg(skip)]
        input: Option<Vec<u8>>,
        /// Command line only: publish each non-empty line of stdin as a message, in order
        #[arg(long, conflicts_with_all = [FREE_TEXT, "wait"])]
        lines: bool,
        /// Fail unless another peer has the message within this time
        #[arg(long, value_name = "DUR", value_parser = values::duration)]
        wait: Option<Duration>,
        #[command(flatten)]
        order: Order,
    },
    /// Prints each new message on these topics as a line, until Ctrl-C; --prefix P selects more
    ///
    /// Without a topic or a prefix, it prints all messages. A pipe or a file gets each payload
    /// unchanged, followed by a newline. Use --json for topics, and for payloads with line breaks.
    Subscribe(Topics),
    /// Lists the peer's stored messages, newest last
    Messages {
        /// Only the last N
        #[arg(value_name = "N")]
        last: Option<usize>,
    },
    /// Prints the peer's tags; tag set NAME=VALUE... and tag unset NAME... change them
    #[command(alias = "tags")]
    Tag {
        #[command(subcommand)]
        change: Option<TagChange>,
    },
    /// Queries all matching members and prints their answers; exits with 1 if any is missing
    Query {
        /// The name of the query
        #[arg(value_name = "NAME", value_parser = name)]
        query: String,
        /// The payload that each command gets on stdin; on the command line, - reads it from stdin
        #[arg(id = FREE_TEXT, value_name = "TEXT", allow_negative_numbers = true)]
        text: Vec<String>,
        #[command(flatten)]
        filter: Filter,
        /// How long to wait for answers
        #[arg(long, value_name = "DUR", default_value = "5s", value_parser = values::duration)]
        timeout: Duration,
        #[command(flatten)]
        order: Order,
    },
    /// Acquires a lock until this prompt closes or for --ttl DUR, and prints its token
    Claim {
        /// The name of the lock
        #[arg(value_name = "NAME", allow_hyphen_values = true, value_parser = name)]
        name: String,
        /// Time until the lock expires, from 500ms to 10m; optional at a prompt
        #[arg(long, value_name = "DUR", value_parser = values::duration)]
        ttl: Option<Duration>,
    },
    /// Releases a lock acquired with claim; --force revokes any lock on this peer
    Release {
        /// The name of the lock
        #[arg(value_name = "NAME", allow_hyphen_values = true, value_parser = name)]
        name: String,
        /// The token that claim printed; a prompt remembers it
        #[arg(value_name = "TOKEN")]
        token: Option<u64>,
        /// Revoke the lock from its current holder
        #[arg(long, conflicts_with = "token")]
        force: bool,
    },
    /// Lists held locks, their holders and the waiting peers
    Claims,
    /// Reports a live member as dead, to show that the seeds keep it
    Accuse(Member),
    /// Runs one anti-entropy round now
    Sync,
    /// Follows the log until Ctrl-C
    Events,
    /// Prints the active seed list
    Seeds,
    /// Lists the peer's links, with their mode and queued data
    Links,
    /// Prints the fingerprints of the node's network keys
    Fingerprints,
    /// Shows whether the process is ready, and why; waits briefly for it to become ready
    Ready,
    /// Seeds only: prints a member's record and history, with reasons
    Member(Member),
    /// Seeds only: prints the overlay, as reported by both ends of each link
    Topology,
    /// Lists the commands
    Help,
    /// Closes the console
    #[command(visible_alias = "exit")]
    Quit,
    #[command(flatten)]
    Shell(ShellCommand),
}

impl Command {
    /// Whether the command runs until it is ended.
    pub(crate) fn is_stream(&self) -> bool {
        matches!(self, Self::Watch(_) | Self::Events | Self::Subscribe(_))
    }

    /// Whether the command changes the store in several batches, so that it can end half done.
    pub(crate) fn has_batches(&self) -> bool {
        match self {
            Self::Delete { keys, .. } => keys.key.is_none(),
            Self::Shell(ShellCommand::Import(import)) => !import.dry_run,
            _ => false,
        }
    }
}

// The commands that need a process of their own, and so work only on the command line.
#[derive(Subcommand, Clone, Debug)]
pub(crate) enum ShellCommand {
    /// Runs a command while holding an exclusive lock
    Lock(LockArgs),
    /// Runs a command on each event, one run at a time, until stopped
    #[command(subcommand, arg_required_else_help = false)]
    On(Trigger),
    /// Answers queries with this name using a command's output, until stopped
    ///
    /// The command gets the payload on stdin and the sender in RUMORMILL_EVENT_ORIGIN. If it fails,
    /// there is no answer.
    Answer {
        /// The name of the query
        #[arg(value_name = "NAME", value_parser = name)]
        query: String,
        #[command(flatten)]
        program: Program,
    },
    /// Prints the store as JSON lines, for a backup; exits with 1 if the output is incomplete
    Export {
        /// Only keys that start with this prefix
        #[arg(long, default_value = "", hide_default_value = true, value_parser = prefix)]
        prefix: String,
    },
    /// Imports an export, writing only keys that differ; exits with 1 if the file is empty or
    /// truncated, or lines were rejected
    Import(Import),
    /// Abandons writes by a lock's previous holders that no member has, so that new holders can
    /// continue
    ///
    /// After restoring the store, run it once with --all.
    GiveUp {
        /// The name of the lock; optional inside lock
        #[arg(value_name = "NAME", conflicts_with = "all", value_parser = name)]
        name: Option<String>,
        /// All locks, and all their holders so far
        #[arg(long)]
        all: bool,
    },
}

#[derive(Args, Clone, Debug)]
pub(crate) struct Put {
    #[command(flatten)]
    pub key: Key,
    /// The value; on the command line, - reads it from stdin
    #[arg(id = FREE_TEXT, value_name = "VALUE", required = true, allow_negative_numbers = true)]
    pub value: Vec<String>,
    /// Store the value as a string instead of parsing it as JSON
    #[arg(long)]
    pub text: bool,
    /// Delete the value after this time, unless it is written again
    #[arg(long, value_name = "DUR", value_parser = values::ttl)]
    pub ttl: Option<Duration>,
    #[command(flatten)]
    pub confirmation: Confirmation,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct Key {
    /// The key; quote it as in JSON if it contains spaces
    #[arg(value_name = "KEY", allow_negative_numbers = true, value_parser = key)]
    pub name: String,
}

/// One key, or all keys with a prefix.
#[derive(Args, Clone, Debug)]
pub(crate) struct Keys {
    /// The key; quote it as in JSON if it contains spaces
    #[arg(value_name = "KEY", allow_negative_numbers = true, value_parser = key)]
    pub key: Option<String>,
    /// Use all keys that start with this prefix instead of KEY
    #[arg(long, conflicts_with = "key", value_parser = prefix)]
    pub prefix: Option<String>,
}

impl Keys {
    pub(crate) fn prefix(&self) -> &str {
        self.prefix.as_deref().unwrap_or_default()
    }
}

#[derive(Args, Clone, Debug)]
pub(crate) struct Import {
    /// A file written by export; defaults to stdin
    #[arg(value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// Import and prune only keys that start with this prefix; keys are not renamed
    #[arg(long, value_parser = prefix)]
    pub prefix: Option<String>,
    /// Delete keys that are not in the file, which must end with an export's closing line
    #[arg(long)]
    pub prune: bool,
    /// Print the changes without making them
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub confirmation: Confirmation,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct Prefix {
    /// Only keys that start with this prefix
    #[arg(default_value = "", hide_default_value = true, allow_negative_numbers = true, value_parser = prefix)]
    pub prefix: String,
}

/// A selection of messages. If it is empty, it selects all.
#[derive(Args, Clone, Debug)]
pub(crate) struct Topics {
    /// The topics
    #[arg(value_name = "TOPIC", allow_negative_numbers = true, value_parser = name)]
    pub names: Vec<String>,
    /// Also all topics that start with this prefix; can be repeated
    #[arg(long = "prefix", value_name = "PREFIX", value_parser = topic_prefix)]
    pub prefixes: Vec<String>,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct Member {
    /// The address of the member
    #[arg(value_name = "IP:PORT")]
    pub address: Addr,
}

#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Confirmation {
    /// Fail unless this many peers have the write on disk; 1 is the fastest
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=3))]
    pub copies: Option<u8>,
    /// Fail unless another peer has the write within this time
    #[arg(long, value_name = "DUR", value_parser = values::duration)]
    pub wait: Option<Duration>,
}

#[derive(Subcommand, Clone, Debug)]
pub(crate) enum Trigger {
    /// At startup, and when a member joins, leaves, dies or changes its tags
    ///
    /// The command gets the response of GET /members on stdin. RUMORMILL_EVENT is the kind of the
    /// last change, and RUMORMILL_EVENT_MEMBER is the member. Changes during a run trigger one more
    /// run, and a failed run is retried.
    Members {
        #[command(flatten)]
        filter: Filter,
        #[command(flatten)]
        run: StateRun,
    },
    /// At startup, and when a key's value changes
    ///
    /// The command gets the value on stdin without a trailing newline, as plain text if it is a
    /// string; read it with $(cat). RUMORMILL_EVENT is value, or absent if there is no such key.
    /// Changes during a run trigger one more run, and a failed run is retried.
    Key {
        /// The key
        #[arg(value_name = "KEY", value_parser = new_key)]
        key: String,
        #[command(flatten)]
        run: StateRun,
    },
    /// At startup, and when a key with this prefix changes
    ///
    /// The command gets all keys and values on stdin as one JSON object. RUMORMILL_EVENT is value,
    /// or absent if there are no such keys. Changes during a run trigger one more run, and a failed
    /// run is retried.
    Prefix {
        /// The key prefix
        #[arg(value_name = "PREFIX", value_parser = prefix)]
        prefix: String,
        #[command(flatten)]
        run: StateRun,
    },
    /// For each new message on this topic
    ///
    /// The command gets the payload on stdin, and the details in RUMORMILL_EVENT_TOPIC, _ID,
    /// _ORIGIN and _PUBLISHED.
    Topic {
        /// The topic
        #[arg(value_name = "NAME", value_parser = name)]
        topic: String,
        #[command(flatten)]
        program: Program,
    },
}

/// The command of a handler that follows a state.
#[derive(Args, Clone, Debug)]
pub(crate) struct StateRun {
    /// Wait until nothing has changed for this period, but no longer than ten periods
    #[arg(long, value_name = "DUR", value_parser = values::wait)]
    pub quiet_period: Option<Duration>,
    #[command(flatten)]
    pub program: Program,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct Program {
    /// The program and its arguments, run without a shell
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub words: Vec<OsString>,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct Filter {
    /// Only members with this tag; if repeated, all must match
    #[arg(long = "tag", value_name = "NAME=VALUE", value_parser = wanted_tags)]
    pub tags: Vec<Tags>,
}

#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Order {
    /// Do not wait for this peer's earlier writes or messages to reach the receivers
    #[arg(long)]
    pub unordered: bool,
}

#[derive(Subcommand, Clone, Debug)]
pub(crate) enum TagChange {
    /// Sets these tags and keeps the others
    Set {
        #[arg(value_name = "NAME=VALUE", required = true, value_parser = words::tags)]
        tags: Vec<Tags>,
        /// Remove the tags after this time unless they are set again; a permanent tag with the same
        /// name is then restored
        #[arg(long, value_name = "DUR", value_parser = values::duration)]
        ttl: Option<Duration>,
        #[command(flatten)]
        order: Order,
    },
    /// Removes these tags
    Unset {
        #[arg(value_name = "NAME", required = true, value_parser = tag_name)]
        names: Vec<String>,
        #[command(flatten)]
        order: Order,
    },
}

/// Parses the start of a key. Other peers may allow longer keys than this one, so only a length is
/// refused that no peer takes.
fn prefix(word: &str) -> Result<String, String> {
    let prefix = unquoted(word);
    match prefix.chars().count() {
        ..=MAX_KEY => Ok(prefix),
        length => Err(format!(
            "Key is too long: {length} characters, and no peer allows more than {MAX_KEY}"
        )),
    }
}

/// Parses the start of a topic. The peer checks its length.
fn topic_prefix(word: &str) -> Result<String, Infallible> {
    Ok(unquoted(word))
}

fn key(word: &str) -> Result<String, String> {
    name(word)?;
    prefix(word)
}

/// Parses the key of `on key`, and refuses one that no store can have.
fn new_key(word: &str) -> Result<String, StoreError> {
    let key = unquoted(word);
    check_new_key(&key, MAX_KEY)?;
    Ok(key)
}

/// Parses the tags of a filter. After a comma and a space, the next tag would be taken for the text
/// of a query.
fn wanted_tags(word: &str) -> Result<Tags, String> {
    if word.trim_end().ends_with(',') {
        return Err("it ends with a comma; write no space between tags, as in a=1,b=2".to_owned());
    }
    words::tags(word)
}

/// Parses a name of `tag unset`. A comma separates tags in `tag set`, so it may be meant so here.
fn tag_name(word: &str) -> Result<String, &'static str> {
    if word.contains(',') && unquoted(word) == word {
        return Err("write spaces between names, and JSON's quotes around a name with a comma");
    }
    name(word)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn attach_arguments_pass_the_checks_of_clap() {
        AttachArgs::command().debug_assert();
    }
}
