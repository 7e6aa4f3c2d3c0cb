//! The one grammar of the console's commands: after `peer --attach ADDR`, at a prompt and in a pipe.
//! The doc comment of a command or an option is its help text.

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
Without COMMAND it reads commands from a prompt, where Tab completes them, members and keys.
Exit codes: 0 if it was done, 1 if not (a missing key too), 2 for a mistake.

Examples:
  peer --attach 127.0.0.1:8000
  peer --attach 127.0.0.1:8000 put colour '\"blue\"'
  peer --attach 127.0.0.1:8000 get colour --json
  peer --attach 127.0.0.1:8000 get --prefix app/              delete, export and import take --prefix too
  peer --attach 127.0.0.1:8000 members --tag role=web
  peer --attach 127.0.0.1:8000 export > store.jsonl           import store.jsonl writes it back
  peer --attach 127.0.0.1:8000 give-up --all                  after a restore, so that no lock waits for lost writes
  peer --attach 127.0.0.1:8000 publish --topic purge /index.html
  peer --attach 127.0.0.1:8000 publish -- --this begins like an option
  peer --attach 127.0.0.1:8000 lock backup -- ./backup.sh     see lock --help
  peer --attach 127.0.0.1:8000 on members -- ./reload.sh      see on, answer, query and tag with --help";

/// Opens the console of a peer or a seed that runs elsewhere or in the background.
#[derive(Parser, Clone, Debug)]
#[command(name = "peer", bin_name = "peer --attach <HTTP-ADDR>", version,
          disable_help_subcommand = true, after_help = ATTACH_AFTER_HELP, mut_args = switch,
          mut_subcommands = last_use_counts)]
pub struct AttachArgs {
    /// HOST:PORT at which the process serves HTTP, as in its --http
    #[arg(long, global = true, overrides_with = "attach", env = "RUMORMILL_ATTACH", value_name = "HTTP-ADDR", value_parser = address)]
    pub(crate) attach: Option<String>,

    /// File with the token that the process requires
    #[arg(
        long,
        global = true,
        overrides_with = "http_token_file",
        env = "RUMORMILL_HTTP_TOKEN_FILE",
        hide_env_values = true,
        value_name = "FILE"
    )]
    pub(crate) http_token_file: Option<PathBuf>,

    /// Answer in JSON, one line for each answer or event
    #[arg(long, global = true, overrides_with = "json", env = "RUMORMILL_JSON")]
    pub(crate) json: bool,

    #[command(subcommand)]
    pub(crate) command: Option<Command>,
}

#[derive(Subcommand, Clone, Debug)]
pub(crate) enum Command {
    /// Writes a value: JSON, or with --text a text; --ttl DUR deletes it later
    Put(Put),
    /// Prints the value of a key; with --prefix all values below it as one JSON object
    #[command(mut_arg("key", |key| key.required_unless_present("prefix")))]
    Get {
        #[command(flatten)]
        keys: Keys,
        /// Print each version of the key and its metadata
        #[arg(long, conflicts_with = "prefix")]
        versions: bool,
        /// On the command line: print a text as it is, without quotes and a newline
        #[arg(long, conflicts_with_all = ["versions", "prefix"])]
        raw: bool,
    },
    /// Deletes a key, or with --prefix all keys that begin so
    #[command(mut_arg("key", |key| key.required_unless_present_any(["prefix", "all"])))]
    Delete {
        #[command(flatten)]
        keys: Keys,
        /// Without a prefix, delete every key of the store
        #[arg(long, conflicts_with = "key")]
        all: bool,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Prints the keys of this replica, or those that begin so
    Keys(Prefix),
    /// Prints the versions of a key at another peer, or the keys of that peer
    #[command(name = "getpeer")]
    GetPeer {
        #[command(flatten)]
        peer: Member,
        /// The key
        #[arg(allow_negative_numbers = true, value_parser = key)]
        key: Option<String>,
    },
    /// Prints the changes of keys as they come, until Ctrl-C
    Watch(Prefix),
    /// Prints the members; with --tag NAME=VALUE the present ones with that tag
    #[command(visible_alias = "peers")]
    Members {
        #[command(flatten)]
        filter: Filter,
    },
    /// Gossips a text to all peers; --topic NAME gives it a topic
    Publish {
        /// The topic
        #[arg(long, value_name = "NAME", value_parser = name)]
        topic: Option<String>,
        /// The text; on the command line, - reads it from stdin
        #[arg(
            id = FREE_TEXT, value_name = "TEXT",
            required_unless_present = "lines",
            allow_negative_numbers = true
        )]
        text: Vec<String>,
        /// On the command line: publish each line of stdin as a message, in order, but no empty ones
        #[arg(long, conflicts_with_all = [FREE_TEXT, "wait"])]
        lines: bool,
        /// Fail unless another peer has the message within this time
        #[arg(long, value_name = "DUR", value_parser = values::duration)]
        wait: Option<Duration>,
        #[command(flatten)]
        order: Order,
    },
    /// Prints the messages that the peer keeps, the newest last
    Messages {
        /// Only the last N
        #[arg(value_name = "N")]
        last: Option<usize>,
    },
    /// Prints the tags of the peer; tag set NAME=VALUE... and tag unset NAME... change them
    #[command(alias = "tags")]
    Tag {
        #[command(subcommand)]
        change: Option<TagChange>,
    },
    /// Asks all matching members, and prints their answers; exits with 1 if one gave none
    Query {
        /// The name of the query
        #[arg(value_name = "NAME", value_parser = name)]
        query: String,
        /// The text that each command gets on stdin; on the command line, - reads it from stdin
        #[arg(id = FREE_TEXT, value_name = "TEXT", allow_negative_numbers = true)]
        text: Vec<String>,
        #[command(flatten)]
        filter: Filter,
        /// Time for all answers
        #[arg(long, value_name = "DUR", default_value = "5s", value_parser = values::duration)]
        timeout: Duration,
        #[command(flatten)]
        order: Order,
    },
    /// Takes a lock while this prompt is open or for --ttl DUR, and prints its token
    Claim {
        /// The name of the lock
        #[arg(value_name = "NAME", allow_hyphen_values = true, value_parser = name)]
        name: String,
        /// The time after which the lock ends, from 500ms to 10m; a prompt needs none
        #[arg(long, value_name = "DUR", value_parser = values::duration)]
        ttl: Option<Duration>,
    },
    /// Releases a lock that claim has taken; --force takes any lock of this peer
    Release {
        /// The name of the lock
        #[arg(value_name = "NAME", allow_hyphen_values = true, value_parser = name)]
        name: String,
        /// The token that claim has printed; a prompt remembers it
        #[arg(value_name = "TOKEN")]
        token: Option<u64>,
        /// Take the lock from any holder, which loses it
        #[arg(long, conflicts_with = "token")]
        force: bool,
    },
    /// Prints who holds which lock, and which peers wait for it
    Claims,
    /// Reports a living member as dead, to see that the seeds keep it
    Accuse(Member),
    /// Runs one anti-entropy round now
    Sync,
    /// Prints the log as it comes, until Ctrl-C
    Events,
    /// Prints the seed list in force
    Seeds,
    /// Prints each link of the peer, with its mode and the data that waits for it
    Links,
    /// Prints the fingerprints of the network keys that the node has
    Fingerprints,
    /// Prints whether the process is ready, and why; waits a moment until it is
    Ready,
    /// At a seed: prints the record and the history of a member, with reasons
    Member(Member),
    /// At a seed: prints the overlay as both ends of each link report it
    Topology,
    /// Lists the commands
    Help,
    /// Ends the console
    #[command(visible_alias = "exit")]
    Quit,
    #[command(flatten)]
    Shell(ShellCommand),
}

impl Command {
    /// Whether the command runs until it is ended.
    pub(crate) fn is_stream(&self) -> bool {
        matches!(self, Self::Watch(_) | Self::Events)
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
    /// Runs a command under a lock, which no other member holds at the same time
    Lock(LockArgs),
    /// Runs a command at each event, one run at a time, until it is stopped
    #[command(subcommand, arg_required_else_help = false)]
    On(Trigger),
    /// Answers the queries of this name with the output of a command, until it is stopped
    ///
    /// The text of the query arrives on stdin. RUMORMILL_EVENT_ORIGIN has the member that asks. A
    /// command that fails gives no answer.
    Answer {
        /// The name of the query
        #[arg(value_name = "NAME", value_parser = name)]
        query: String,
        #[command(flatten)]
        program: Program,
    },
    /// Prints the store as lines of JSON, for a backup; exits with 1 unless all of it was printed
    Export {
        /// Only the keys that begin so
        #[arg(long, default_value = "", hide_default_value = true, value_parser = prefix)]
        prefix: String,
    },
    /// Writes the keys of an export that differ from the store's; exits with 1 if it is empty or
    /// cut, or lines were left out
    Import(Import),
    /// Lets the holders of locks go on without the writes of their last holders that no member has
    ///
    /// After a restore of the store, run it once with --all.
    GiveUp {
        /// The lock; inside lock it may be left out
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
    /// Store the value as a text, and not as JSON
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
    /// The key; one with spaces is quoted as in JSON
    #[arg(value_name = "KEY", allow_negative_numbers = true, value_parser = key)]
    pub name: String,
}

/// One key, or all keys with a prefix.
#[derive(Args, Clone, Debug)]
pub(crate) struct Keys {
    /// The key; one with spaces is quoted as in JSON
    #[arg(value_name = "KEY", allow_negative_numbers = true, value_parser = key)]
    pub key: Option<String>,
    /// In place of KEY: all keys that begin so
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
    /// The output of export; without it, stdin
    #[arg(value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// Write and prune only those keys of the file that begin so; no key is renamed
    #[arg(long, value_parser = prefix)]
    pub prefix: Option<String>,
    /// Delete the keys that the file lacks; it has to end with the closing line of an export
    #[arg(long)]
    pub prune: bool,
    /// Print the changes, and make none
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub confirmation: Confirmation,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct Prefix {
    /// Only the keys that begin so
    #[arg(default_value = "", hide_default_value = true, allow_negative_numbers = true, value_parser = prefix)]
    pub prefix: String,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct Member {
    /// The address of the member
    #[arg(value_name = "IP:PORT")]
    pub address: Addr,
}

#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Confirmation {
    /// Fail unless this many peers have it on disk; 1 is the fastest
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=3))]
    pub copies: Option<u8>,
    /// Fail unless another peer has it within this time
    #[arg(long, value_name = "DUR", value_parser = values::duration)]
    pub wait: Option<Duration>,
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
        #[arg(value_name = "KEY", value_parser = new_key)]
        key: String,
        #[command(flatten)]
        run: StateRun,
    },
    /// At the start, and when a key with this prefix changes
    ///
    /// All values arrive on stdin as one JSON object, by key. RUMORMILL_EVENT is value, or absent
    /// if there is no such key. Changes during a run lead to one more run, and a failed run is
    /// repeated.
    Prefix {
        /// The start of the keys
        #[arg(value_name = "PREFIX", value_parser = prefix)]
        prefix: String,
        #[command(flatten)]
        run: StateRun,
    },
    /// For each message with this topic that is published from now on
    ///
    /// The payload arrives on stdin. RUMORMILL_EVENT_TOPIC, _ID, _ORIGIN and _PUBLISHED have the
    /// rest.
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
    /// Run only once nothing has changed for this time, but after ten such times at the latest
    #[arg(long, value_name = "DUR", value_parser = values::wait)]
    pub quiet_period: Option<Duration>,
    #[command(flatten)]
    pub program: Program,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct Program {
    /// The program and its arguments; no shell reads them
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub words: Vec<OsString>,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct Filter {
    /// Only members with this tag; several must all match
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
