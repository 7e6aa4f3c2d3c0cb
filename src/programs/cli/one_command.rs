//! One command of `peer --attach`. After a message it checks whether another peer has that.

use std::io::{self, Read, Write};
use std::time::Duration;

use serde_json::Value;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::exit_reason::warn;
use crate::client::{Client, ClientError, path_of};
use crate::encoding::decoded;
use crate::programs::config::fleet_args::{ConsoleArgs, Copies, FleetCommand};
use crate::programs::console::fleet::failure_of;
use crate::programs::console::{self, AnyCommand, Command, Failure, Style};
use crate::proto::kv::value::{MAX_VALUE, ValueError};

/// Pause between two rounds of requests to the neighbours.
const PAUSE: Duration = Duration::from_millis(50);
/// Longest time for a round. The neighbours are then listed again, because a silent one may be
/// replaced.
const ROUND: Duration = Duration::from_secs(2);
/// Maximum number of neighbours that are asked in one round.
const MAX_ASKED: usize = 16;
/// Time for which a write with `--copies` waits for them, unless it has `--wait`.
const COPIES_TIMEOUT: Duration = Duration::from_secs(5);

/// Reads the value for `put KEY -` from stdin. A text keeps each byte, so only JSON is decoded.
fn input(is_text: bool) -> Result<String, Failure> {
    let stdin: &mut dyn Read = if is_text { &mut io::stdin() } else { &mut decoded(io::stdin()) };

    // One byte beyond the limit shows that the value is too long.
    let mut bytes = Vec::new();
    let read = stdin.take(MAX_VALUE as u64 + 1).read_to_end(&mut bytes);
    read.map_err(|error| Failure::mistake(format!("cannot read the value: {error}")))?;

    // The length comes first, because the limit may have cut a character in two.
    if bytes.len() > MAX_VALUE {
        return Err(Failure::mistake(ValueError::TooLong.to_string()));
    }
    String::from_utf8(bytes).map_err(|_| {
        Failure::mistake("cannot read the value: it is not valid UTF-8; save text as UTF-8, and encode binary data, as with base64")
    })
}

/// Parses the command in the arguments of `peer --attach`, and refuses options that do not go with
/// it.
pub(super) fn command_of(console: &ConsoleArgs) -> Result<Command, Failure> {
    let args = &console.args;

    // The value of `put` may be several words, or `-` for stdin. It becomes one word of JSON.
    let mut words = args.command.clone();
    let mut warning = None;
    if let [put, key, value @ ..] = &args.command[..]
        && put == "put"
        && !value.is_empty()
    {
        let value = if value == ["-"] { input(console.text)? } else { value.join(" ") };
        let json = if console.text { Value::from(value).to_string() } else { value };
        // The store changes the spelling of a number such as 1.10, and the user is warned of that.
        warning = console::respelling(&format!("put key {json}"));
        words = vec![put.clone(), key.clone(), json];
    }

    let command = Command::of_words(&words).map_err(Failure::mistake)?;
    if let Some(text) = &warning {
        warn("peer", text);
    }

    let is_get = matches!(command, Command::Get(_));
    let is_put = matches!(command, Command::Put(..));
    let is_write = is_put || matches!(command, Command::Delete(_));
    match command {
        Command::Get(key) if args.versions => Ok(Command::Versions(key)),
        _ if args.versions => Err(Failure::mistake("--versions goes only with get KEY")),
        _ if console.raw && !is_get => Err(Failure::mistake("--raw goes only with get KEY")),
        _ if console.text && !is_put => Err(Failure::mistake("--text goes only with put")),
        _ if console.copies.copies.is_some() && !is_write => {
            Err(Failure::mistake("--copies goes only with put, delete and import"))
        }
        // `tag set` has a parser of its own, and never comes here.
        _ if console.ttl.is_some() && !is_put => {
            Err(Failure::mistake("--ttl goes only with put and tag set"))
        }
        command => Ok(command),
    }
}

/// Prints the first value of a key: a text as it is, and anything else as JSON.
pub(super) async fn print_raw(mut client: Client, key: &str) -> Result<(), Failure> {
    let found = client
        .ask("GET", &path_of(key), &Value::Null)
        .await
        .map_err(|error| Failure::from(&error))?;
    if let Some(warning) = console::about_siblings(&found["siblings"]) {
        warn("peer", &warning);
    }

    // A reader that has closed the pipe is no failure.
    let text = found["value"].as_str().map_or_else(|| found["value"].to_string(), str::to_owned);
    match io::stdout().write_all(text.as_bytes()).and_then(|()| io::stdout().flush()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(Failure { text: format!("cannot write the answer: {error}"), is_mistake: false })
        }
        _ => Ok(()),
    }
}

/// Applies `--copies` and `--wait` to the writes of a client. `--wait` alone asks for two copies.
pub(super) fn with_copies(client: Client, copies: Copies, wait: Option<Duration>) -> Client {
    match (copies.copies, wait) {
        (None, None) => client,
        (count, wait) => client.copies(count.unwrap_or(2).into(), wait.unwrap_or(COPIES_TIMEOUT)),
    }
}

/// Runs the command and prints its answer. With `wait` it fails unless another peer has the result
/// in time.
pub(super) async fn run(
    client: Client,
    command: &AnyCommand,
    style: Style,
    wait: Option<Duration>,
) -> Result<(), Failure> {
    console::unless_silent(client.clone(), run_and_confirm(client, command, style, wait)).await
}

/// Runs the command and prints its answer. After a message it checks that this spreads:
/// with `wait` another peer has to have it within that time, and otherwise a peer without
/// neighbours only causes a warning.
async fn run_and_confirm(
    mut client: Client,
    command: &AnyCommand,
    style: Style,
    wait: Option<Duration>,
) -> Result<(), Failure> {
    let is_write = matches!(
        command,
        AnyCommand::Basic(Command::Put(..) | Command::Delete(_)) | AnyCommand::PutFor(..)
    );
    let is_message = matches!(
        command,
        AnyCommand::Basic(Command::Publish(_)) | AnyCommand::Fleet(FleetCommand::Publish { .. })
    );
    if wait.is_some() && !is_write && !is_message {
        return Err(Failure::mistake("--wait goes only with put, delete, publish and lock"));
    }

    // The peer itself waits for the copies of a write.
    let answer = console::run_any(&mut client, command, style).await?;
    if !is_message {
        return Ok(());
    }
    let Some(id) = answer["id"].as_str() else { return Ok(()) };

    match wait {
        Some(wait) => wait_until_elsewhere(&mut client, id, wait).await,
        None => {
            warn_if_alone(&mut client).await;
            Ok(())
        }
    }
}

/// Warns if the peer reports that it has no neighbour.
async fn warn_if_alone(client: &mut Client) {
    if let Ok(Some(neighbours)) = timeout(ROUND, neighbours(client)).await
        && neighbours.is_empty()
    {
        warn(
            "peer",
            "no other peer has it yet, because this peer has no neighbour; --wait DUR waits for one",
        );
    }
}

/// Implements `--wait`: polls the peer's neighbours until one has the message, so that it no
/// longer depends on one peer. Fails after `wait`.
async fn wait_until_elsewhere(
    client: &mut Client,
    id: &str,
    wait: Duration,
) -> Result<(), Failure> {
    let confirmed = async {
        loop {
            // A silent neighbour could hold a round up, so each has a time limit. The next round
            // lists the neighbours again.
            let round = timeout(ROUND, is_elsewhere(client, id)).await;
            if round.unwrap_or(Ok(false))? {
                return Ok(());
            }
            sleep(PAUSE).await;
        }
    };

    timeout(wait, confirmed).await.unwrap_or_else(|_| {
        let text = format!(
            "no other peer has it after {wait:?}; it is not taken back, and spreads once this peer reaches others"
        );
        Err(Failure { text, is_mistake: false })
    })
}

/// The addresses of the peer's neighbours. None if the peer does not answer. They are taken from
/// its links, because a peer has links before it knows its members.
async fn neighbours(client: &mut Client) -> Option<Vec<String>> {
    let answer = client.ask("GET", "/links", &Value::Null).await.ok()?;
    let links = answer["links"].as_array()?.iter();
    links.map(|link| link["address"].as_str().map(str::to_owned)).collect()
}

/// Whether a neighbour reports that it has the message. Only a request that the peer
/// refuses as a mistake is an error.
async fn is_elsewhere(client: &mut Client, id: &str) -> Result<bool, Failure> {
    let mut requests = JoinSet::new();
    for neighbour in neighbours(client).await.unwrap_or_default().into_iter().take(MAX_ASKED) {
        requests.spawn(neighbour_has(client.clone(), neighbour, id.to_owned()));
    }

    while let Some(Ok(answer)) = requests.join_next().await {
        match answer {
            Ok(true) => return Ok(true),
            Err(error) if error.status() == Some(400) => return Err(failure_of(&error)),
            _ => {}
        }
    }
    Ok(false)
}

/// Whether one neighbour has the message with this id, for `--wait`. The attached peer passes the
/// request on to that neighbour.
async fn neighbour_has(
    mut client: Client,
    neighbour: String,
    id: String,
) -> Result<bool, ClientError> {
    let path = format!("/gossip/{id}/spread?member={}", crate::client::encoded(&neighbour));
    let spread = client.ask("GET", &path, &Value::Null).await?;

    // `arrivals` lists those of the requested members that have received the message.
    Ok(spread["arrivals"].get(0).is_some())
}
