//! `peer --attach`: the commands that use another process through its HTTP API.

use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

use super::exit_reason::{ExitReason, parse};
use super::{handlers, lock, one_command};
use crate::client::Client;
use crate::config::fleet_args::{AttachSyntax, ConsoleArgs, FleetArgs};
use crate::config::{CLAIM_FENCE, CLAIM_OUTER, CLAIM_TOKEN, LockArgs, read_token};
use crate::console::{self, AnyCommand, Command, Failure, Style};

/// How long `peer --attach` retries a failed request. Zero, because a user is waiting.
const ATTACH_RETRY_TIME: Duration = Duration::ZERO;

pub(super) fn run(args: Vec<OsString>) -> Result<(), ExitReason> {
    match AttachSyntax::of(&args) {
        AttachSyntax::Console => attached(&parse(args)?).map_err(ExitReason::of_failure),
        AttachSyntax::Lock => {
            let lock: LockArgs = parse(args.clone())?;
            lock::run(&lock, &args, || client_of(&lock.attach, lock.http_token_file.as_deref()))
        }
        AttachSyntax::Fleet => {
            let has_command = args.iter().any(|arg| arg == "--")
                || !args.iter().any(|arg| arg == "on" || arg == "answer");
            let fleet: FleetArgs = parse(args).map_err(|error| match error {
                ExitReason::Usage(text) if !has_command => {
                    ExitReason::Usage(format!("{text}; the command to run follows --"))
                }
                error => error,
            })?;
            let address = fleet.attach.as_deref().unwrap_or_default();
            let client = client_of(address, fleet.http_token_file.as_deref()).map(with_fence);
            handlers::run(&fleet, client.map_err(ExitReason::of_failure)?)
        }
    }
}

/// The client for `peer --attach`.
fn client_of(address: &str, token_file: Option<&Path>) -> Result<Client, Failure> {
    let client = Client::new([address]).retry_for(ATTACH_RETRY_TIME).explaining();
    let Some(file) = token_file else { return Ok(client) };
    let token = read_token(file).map_err(|error| Failure::mistake(error.to_string()))?;
    client.token(token.text()).map_err(|error| Failure::mistake(error.to_string()))
}

/// Lets the requests to the store depend on the locks under which this process runs. `lock` names its grants itself.
fn with_fence(client: Client) -> Client {
    let variable = |name| std::env::var_os(name).unwrap_or_default().to_string_lossy().into_owned();
    // A fence without its token stays a fence, so the peer refuses each request to the store.
    match variable(CLAIM_FENCE) {
        name if name.is_empty() => client,
        name => client.fenced(&name, &variable(CLAIM_TOKEN), &variable(CLAIM_OUTER)),
    }
}

/// Runs the one command of `peer --attach`, or starts its prompt (docs/reference/console.md). This
/// starts no part of a node, so a single command takes a few milliseconds.
fn attached(console: &ConsoleArgs) -> Result<(), Failure> {
    let (ConsoleArgs { args, wait, .. }, command) = (console, one_command::command_of(console)?);
    let mut client = with_fence(client_of(&args.attach, args.http_token_file.as_deref())?);
    let style = if args.json { Style::Json } else { Style::People };
    let running = |error: std::io::Error| Failure { text: error.to_string(), is_mistake: false };
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.worker_threads(1).enable_all().build().map_err(running)?;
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
        return runtime.block_on(one_command::run(client, &command, style, *wait));
    }
    // Check `/health` first, so that an unreachable process is reported before the prompt appears.
    let health = runtime.block_on(client.ask("GET", "/health", &serde_json::Value::Null));
    match health {
        Ok(_) => console::attached(runtime.handle().clone(), client, style).map_err(running),
        Err(error) => Err(Failure::from(&error)),
    }
}
