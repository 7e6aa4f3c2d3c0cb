//! One command of `peer --attach`. After a write or a message it says whether another peer has that.

use std::io::{self, Read, Write};
use std::time::Duration;

use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::exit_reason::warn;
use crate::client::{Client, ClientError, path_of};
use crate::config::fleet_args::{ConsoleArgs, FleetCommand};
use crate::console::fleet::failure_of;
use crate::console::{self, AnyCommand, Command, Failure, Style};
use crate::proto::kv::value::{MAX_VALUE, ValueError};
use crate::task::Tasks;

/// Pause between two rounds of questions to the neighbours.
const PAUSE: Duration = Duration::from_millis(50);
/// Longest time for a round. The neighbours are then listed again, because a silent one may be replaced.
const ROUND: Duration = Duration::from_secs(2);
/// Maximum number of neighbours that are asked in one round.
const MAX_ASKED: usize = 16;
/// The error with which a peer of release 0.1.1 refuses a write that asks for copies.
const UNKNOWN_COPIES: &str = "unknown query parameter \"copies\"";

/// The result of a command that another peer should get.
#[derive(Clone)]
enum Sent {
    /// A message, by its identity.
    Message(String),
    /// A write, by the metadata of its answer.
    Write(Value),
}

/// Reads a value from stdin. A text keeps each byte, and JSON may begin with a byte order mark.
fn input(is_text: bool) -> Result<String, Failure> {
    const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();
    let (mut bytes, limit) = (Vec::new(), BYTE_ORDER_MARK.len() + MAX_VALUE + 1);
    let read = io::stdin().take(limit as u64).read_to_end(&mut bytes);
    read.map_err(|error| Failure::mistake(format!("cannot read the value: {error}")))?;
    let bytes = match bytes.strip_prefix(BYTE_ORDER_MARK) {
        Some(json) if !is_text => json,
        _ => &bytes,
    };
    // The length comes first, because the limit may have cut a character in two.
    if bytes.len() > MAX_VALUE {
        return Err(Failure::mistake(ValueError::TooLong.to_string()));
    }
    let text = str::from_utf8(bytes).map_err(|_| {
        Failure::mistake(
            "cannot read the value: it is not valid UTF-8; save UTF-16 text as UTF-8, and encode binary data, as with base64"
                .to_owned(),
        )
    })?;
    Ok(text.to_owned())
}

/// The command that the arguments give, with its options.
pub(super) fn command_of(
    ConsoleArgs { args, text, raw, ttl, .. }: &ConsoleArgs,
) -> Result<Command, Failure> {
    let (mut words, mut warning) = (args.command.clone(), None);
    if let [put, key, value @ ..] = &args.command[..]
        && put == "put"
        && !value.is_empty()
    {
        let value = if value == ["-"] { input(*text)? } else { value.join(" ") };
        let json = if *text { Value::from(value).to_string() } else { value };
        warning = console::respelling(&format!("put key {json}"));
        words = vec![put.clone(), key.clone(), json];
    }
    let command = Command::of_words(&words).map_err(Failure::mistake)?;
    if let Some(text) = &warning {
        warn("peer", text);
    }
    match command {
        Command::Get(key) if args.versions => Ok(Command::Versions(key)),
        _ if args.versions => Err(Failure::mistake("--versions goes only with get KEY")),
        command if *raw && !matches!(command, Command::Get(_)) => {
            Err(Failure::mistake("--raw goes only with get KEY"))
        }
        command if *text && !matches!(command, Command::Put(..)) => {
            Err(Failure::mistake("--text goes only with put"))
        }
        command if ttl.is_some() && !matches!(command, Command::Put(..)) => {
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
    let text = found["value"].as_str().map_or_else(|| found["value"].to_string(), str::to_owned);
    match io::stdout().write_all(text.as_bytes()).and_then(|()| io::stdout().flush()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(Failure { text: format!("cannot write the answer: {error}"), is_mistake: false })
        }
        _ => Ok(()),
    }
}

/// Runs the command and prints its answer. With `wait` it fails unless another peer has the result in time.
pub(super) async fn run(
    client: Client,
    command: &AnyCommand,
    style: Style,
    wait: Option<Duration>,
) -> Result<(), Failure> {
    console::unless_silent(client.clone(), run_and_confirm(client, command, style, wait)).await
}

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
    if let Some(wait) = wait
        && is_write
    {
        match console::run_any(&mut client.clone().copies(2, wait), command, style).await {
            // A peer of release 0.1.1 has written nothing. Its neighbours are asked instead.
            Err(failure) if failure.text.contains(UNKNOWN_COPIES) => {}
            result => return result.map(drop),
        }
    }
    let answer = console::run_any(&mut client, command, style).await?;
    let sent = match answer["id"].as_str() {
        Some(id) if is_message => Sent::Message(id.to_owned()),
        _ if is_write => Sent::Write(client.metadata().clone()),
        _ => return Ok(()),
    };
    let Some(wait) = wait else {
        if timeout(ROUND, neighbours(&mut client)).await == Ok(Some(Vec::new())) {
            warn(
                "peer",
                "no other peer has it yet, because this peer has no neighbour; --wait DUR waits for one",
            );
        }
        return Ok(());
    };
    let confirmed = async {
        while !timeout(ROUND, is_elsewhere(&mut client, &sent)).await.unwrap_or(Ok(false))? {
            sleep(PAUSE).await;
        }
        Ok(())
    };
    timeout(wait, confirmed).await.unwrap_or_else(|_| {
        let text = format!(
            "no other peer has it after {wait:?}; it is not taken back, and spreads once this peer reaches others"
        );
        Err(Failure { text, is_mistake: false })
    })
}

/// None if the peer does not answer. A peer has links before it knows its members.
async fn neighbours(client: &mut Client) -> Option<Vec<String>> {
    let answer = client.ask("GET", "/links", &Value::Null).await.ok()?;
    let links = answer["links"].as_array()?.iter();
    links.map(|link| link["address"].as_str().map(str::to_owned)).collect()
}

/// Whether a neighbour says that it has the write or the message.
async fn is_elsewhere(client: &mut Client, sent: &Sent) -> Result<bool, Failure> {
    let mut asking = Tasks::new();
    for neighbour in neighbours(client).await.into_iter().flatten().take(MAX_ASKED) {
        asking.spawn(has(client.clone(), neighbour, sent.clone()));
    }
    while let Some(Ok(answer)) = asking.join_next().await {
        match answer {
            Ok(true) => return Ok(true),
            Err(error) if error.status() == Some(400) => return Err(failure_of(&error)),
            _ => {}
        }
    }
    Ok(false)
}

async fn has(mut client: Client, neighbour: String, sent: Sent) -> Result<bool, ClientError> {
    let neighbour = crate::client::encoded(&neighbour);
    match sent {
        Sent::Message(id) => {
            let path = format!("/gossip/{id}/spread?member={neighbour}");
            Ok(client.ask("GET", &path, &Value::Null).await?["arrivals"].get(0).is_some())
        }
        Sent::Write(seen) => {
            let answer = client.ask("GET", &format!("/view/{neighbour}"), &Value::Null).await?;
            // A name may end with the mark of a single write or of a floor.
            let theirs =
                |name: &str| answer["causal-metadata"][name.split(['#', '^']).next()?].as_u64();
            let mut writes = seen.as_object().into_iter().flatten();
            Ok(writes.all(|(name, count)| theirs(name) >= count.as_u64()))
        }
    }
}
