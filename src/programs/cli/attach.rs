//! `peer --attach`: the commands that use another process through its HTTP API.

use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

use super::exit_reason::{ExitReason, parse};
use super::{handlers, lock, one_command};
use crate::client::Client;
use crate::http::outer_lock::text_of;
use crate::programs::config::fleet_args::{AttachSyntax, ConsoleArgs, FleetArgs};
use crate::programs::config::{
    CLAIM_FENCE, CLAIM_KEEPS_CHILDREN, CLAIM_OUTER, CLAIM_TOKEN, LockArgs, read_token, variable,
};
use crate::programs::console::{self, AnyCommand, Command, Failure, Style};

/// How long `peer --attach` retries a failed request. Zero, because a user is waiting.
const ATTACH_RETRY_TIME: Duration = Duration::ZERO;

/// Runs `peer --attach`. The command in `args` decides which of three syntaxes parses them.
pub(super) fn run(args: Vec<OsString>) -> Result<(), ExitReason> {
    match AttachSyntax::of(&args) {
        AttachSyntax::Console => run_console(&parse(args)?).map_err(ExitReason::of_failure),
        AttachSyntax::Lock => {
            let lock: LockArgs = parse(args.clone())?;
            lock::run(&lock, &args, || client_of(&lock.attach, lock.http_token_file.as_deref()))
        }
        AttachSyntax::Fleet => {
            let fleet = parse_fleet(args)?;
            let address = fleet.attach.as_deref().unwrap_or_default();
            let client = client_of(address, fleet.http_token_file.as_deref()).map(with_fence);
            handlers::run(&fleet, client.map_err(ExitReason::of_failure)?)
        }
    }
}

/// Parses a command with options of its own. If `on` or `answer` lacks its `--`, the error points
/// that out.
fn parse_fleet(args: Vec<OsString>) -> Result<FleetArgs, ExitReason> {
    let needs_command = args.iter().any(|arg| arg == "on" || arg == "answer");
    let lacks_command = needs_command && !args.iter().any(|arg| arg == "--");

    parse(args).map_err(|error| match error {
        ExitReason::Usage(text) if lacks_command => {
            ExitReason::Usage(format!("{text}; the command to run follows --"))
        }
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

/// Runs the one command of `peer --attach`, or starts its prompt (docs/reference/console.md). This
/// starts no part of a node, so a single command takes a few milliseconds.
fn run_console(console: &ConsoleArgs) -> Result<(), Failure> {
    let args = &console.args;
    let command = one_command::command_of(console)?;
    let client = client_of(&args.attach, args.http_token_file.as_deref())?;
    // Inside `lock`, requests to the store work only while that lock is held.
    let mut client = with_fence(client);
    let style = if args.json { Style::Json } else { Style::People };

    let io_failure = |error: std::io::Error| Failure { text: error.to_string(), is_mistake: false };
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let runtime = builder.worker_threads(1).enable_all().build().map_err(io_failure)?;

    // A command in the arguments runs once. Without one, there is a prompt.
    if let Command::Get(key) = &command
        && console.raw
    {
        return runtime.block_on(one_command::print_raw(client, key));
    }
    if command != Command::Nothing {
        let command = match (command, console.ttl) {
            (Command::Put(key, value), Some(ttl)) => AnyCommand::PutFor(key, value, ttl),
            (command, _) => AnyCommand::Basic(command),
        };
        let client = one_command::with_copies(client, console.copies, console.wait);
        return runtime.block_on(one_command::run(client, &command, style, console.wait));
    }

    // Check `/health` first, so that an unreachable process is reported before the prompt appears.
    let health = runtime.block_on(client.ask("GET", "/health", &serde_json::Value::Null));
    match health {
        Ok(_) => console::attached(runtime.handle().clone(), client, style).map_err(io_failure),
        Err(error) => Err(Failure::from(&error)),
    }
}
