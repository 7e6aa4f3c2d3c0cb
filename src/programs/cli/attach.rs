//! `peer --attach`: the commands that use another process through its HTTP API.

use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::path::Path;
use std::time::Duration;

use clap::CommandFactory;
use tokio::runtime::Builder;

use super::exit_reason::{ExitReason, parse};
use super::{answerer, backup, give_up, handlers, lock, one_command, spellings};
use crate::client::Client;
use crate::http::outer_lock::text_of;
use crate::programs::config::attach_args::{AttachArgs, Command, ShellCommand};
use crate::programs::config::syntax::{ESCAPE, Words};
use crate::programs::config::{
    CLAIM_FENCE, CLAIM_KEEPS_CHILDREN, CLAIM_OUTER, CLAIM_TOKEN, variable,
};
use crate::programs::console::{self, Failure, Style, half_done};
use crate::secret_files::read_token;

/// How long `peer --attach` retries a failed request. Zero, because a user is waiting.
const ATTACH_RETRY_TIME: Duration = Duration::ZERO;

/// Runs the one command of `peer --attach`, or else its prompt (docs/reference/console.md). This
/// starts no part of a node, so a single command takes a few milliseconds.
pub(super) fn run(words: Vec<OsString>) -> Result<(), ExitReason> {
    let AttachArgs { attach, http_token_file, json, command } = parse_attach(words.clone())?;
    let style = if json { Style::Json } else { Style::People };
    let plain_client =
        || client_of(attach.as_deref().unwrap_or_default(), http_token_file.as_deref());
    let client = || plain_client().map(with_fence).map_err(ExitReason::from);

    // A script may have a command with batches in any line.
    let has_batches = command.as_ref().is_some_and(Command::has_batches);
    let is_script = command.is_none() && !io::stdin().is_terminal();
    if has_batches || is_script {
        half_done::set(has_batches);
        half_done::report_at_ctrl_c()?;
    }

    let Some(Command::Shell(command)) = &command else {
        return run_console(command, client()?, style);
    };
    let done = match command {
        ShellCommand::Lock(lock) => return lock::run(lock, &words, plain_client),
        ShellCommand::On(trigger) => return block_on(handlers::on(client()?, trigger))?,
        ShellCommand::Answer { query, program } => {
            let answer = answerer::run(client()?, query, program);
            return block_on(handlers::until_stopped(program, answer))?;
        }
        ShellCommand::Export { prefix } => block_on(backup::export(client()?, prefix))?,
        ShellCommand::Import(import) => {
            let client = client()?;
            let client = console::confirming(&client, import.confirmation).unwrap_or(client);
            block_on(backup::import(client, import, style))?
        }
        ShellCommand::GiveUp { name, all } => {
            block_on(give_up::run(client()?, name.as_deref(), *all, style))?
        }
    };
    done.map_err(ExitReason::from)
}

/// Runs one command of the console, or those of stdin.
fn run_console(
    command: Option<Command>,
    mut client: Client,
    style: Style,
) -> Result<(), ExitReason> {
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let done = match command {
        Some(command) => runtime.block_on(one_command::run(client, command, style)),
        // `/health` comes first, so that an unreachable process is reported before the prompt.
        None => match runtime.block_on(client.ask("GET", "/health", &serde_json::Value::Null)) {
            Ok(_) => console::attached(runtime.handle().clone(), client, style),
            Err(error) => Err(error.into()),
        },
    };
    done.map_err(ExitReason::from)
}

/// Runs the work of a command on this thread alone.
fn block_on<T>(work: impl Future<Output = T>) -> io::Result<T> {
    Ok(Builder::new_current_thread().enable_all().build()?.block_on(work))
}

/// Whether the arguments name a command of the console.
pub(super) fn has_command(args: &[OsString]) -> bool {
    let grammar = AttachArgs::command();
    let first = args.get(spellings::first_positional(args, &grammar));
    first.is_some_and(|name| grammar.find_subcommand(name).is_some())
}

/// Parses the arguments. If a `--` may be missing, the error points that out.
fn parse_attach(mut args: Vec<OsString>) -> Result<AttachArgs, ExitReason> {
    let grammar = AttachArgs::command();
    spellings::command_first(&mut args, &grammar);
    let needs_command = args.get(1).is_some_and(|name| name == "on" || name == "answer");
    let lacks_command = needs_command && !args.iter().any(|arg| arg == "--");

    let words = Words::of(&grammar, args.get(1..).unwrap_or_default());
    if let Some(escaped) = words.with_escaped_numbers() {
        args.splice(1.., escaped);
    }

    parse(args).map_err(|error| match error {
        ExitReason::Usage(text) if lacks_command => {
            ExitReason::Usage(format!("{text}; the command to run follows --"))
        }
        ExitReason::Usage(text) if words.may_need_escape() => {
            ExitReason::Usage(format!("{text}; {ESCAPE}"))
        }
        ExitReason::Help(_) => words.check_help().map_or_else(ExitReason::Usage, |()| error),
        error => error,
    })
}

/// The client for `peer --attach`.
fn client_of(address: &str, token_file: Option<&Path>) -> Result<Client, Failure> {
    let client = Client::new([address]).retry_for(ATTACH_RETRY_TIME).explaining();
    let Some(file) = token_file else { return Ok(client) };
    let token = read_token(file).map_err(|error| Failure::mistake(error.to_string()))?;
    client.token(token.text()).map_err(|error| Failure::mistake(error.to_string()))
}

/// Inside the command of `lock`, adds the grants of the surrounding locks to the client's requests
/// to the store. The store then refuses them once a grant is over. `lock` itself does not use this,
/// because it names its grants on its own.
fn with_fence(client: Client) -> Client {
    let name = variable(CLAIM_FENCE);
    if name.is_empty() {
        return client;
    }

    // Only the list of outer locks can say that this process may outlive a grant, so the own lock
    // joins that list. A garbled variable is passed on as it is, and the peer refuses each request.
    let outer = match lock::outer_locks() {
        Ok(locks) if variable(CLAIM_KEEPS_CHILDREN) == "true" => text_of(&locks),
        _ => variable(CLAIM_OUTER),
    };
    client.fenced(&name, &variable(CLAIM_TOKEN), &outer)
}
