//! One command of the console, on the command line. Only there may it use stdin, or print other
//! things than lines.

use std::io::{self, Read, Write};

use serde_json::Value;

use super::publish_lines;
use crate::client::{Client, path_of};
use crate::encoding::decoded;
use crate::programs::config::attach_args::{Command, Keys};
use crate::programs::console::{self, Failure, Output, Style, check_printed, subscribe};
use crate::programs::warning::warn;
use crate::proto::kv::value::{MAX_VALUE, ValueError};

/// Runs the command, and prints its answers to stdout and its warnings to stderr.
pub(super) async fn run(
    mut client: Client,
    mut command: Command,
    style: Style,
) -> Result<(), Failure> {
    match &mut command {
        Command::Get { keys: Keys { key: Some(key), .. }, raw: true, .. } => {
            return print_raw(client, key).await;
        }
        Command::Publish { lines: true, topic, order, .. } => {
            return publish_lines::run(client, topic.as_deref(), *order, style).await;
        }
        Command::Put(put) if put.value == ["-"] => put.value = vec![input("value", put.text)?],
        Command::Query { text, .. } if *text == ["-"] => *text = vec![input("text", true)?],
        Command::Publish { text, input, .. } if *text == ["-"] => {
            *input = Some(read_all("message", &mut io::stdin())?);
        }
        Command::Publish { text, .. } => *text = vec![text.join(" ").trim().to_owned()],
        _ => {}
    }

    // A stream continues only while its answers can be printed.
    let mut printed = Ok(());
    let mut show = |answer: Output| {
        printed = answer.print(style, "peer");
        printed.is_ok()
    };

    // A stream has no end of its own, so Ctrl-C ends it with success.
    let probed = client.clone();
    let work = async {
        match &command {
            Command::Subscribe(topics) => subscribe::run(client.clone(), topics, style).await,
            _ => console::execute(&mut client, &command, &mut show).await,
        }
    };
    tokio::select! {
        done = console::while_answering(probed, &command, work) => done?,
        _ = tokio::signal::ctrl_c(), if command.is_stream() => {}
    }

    if matches!(command, Command::Publish { wait: None, .. })
        && console::is_alone(&mut client).await
    {
        warn(
            "peer",
            "no other peer has it yet, because this peer has no neighbour; --wait DUR waits for one",
        );
    }
    check_printed(printed)
}

/// Reads the argument `-` from stdin. A text keeps each byte, so only JSON is decoded. `what` names
/// the argument in an error.
fn input(what: &str, is_text: bool) -> Result<String, Failure> {
    let stdin: &mut dyn Read = if is_text { &mut io::stdin() } else { &mut decoded(io::stdin()) };
    String::from_utf8(read_all(what, stdin)?).map_err(|_| {
        Failure::mistake(format!("cannot read the {what}: it is not valid UTF-8; save text as UTF-8, and encode binary data, as with base64"))
    })
}

/// Reads an input to its end. Fails if it is longer than a value or a message may be.
fn read_all(what: &str, input: &mut dyn Read) -> Result<Vec<u8>, Failure> {
    // One byte beyond the limit shows that the input is too long.
    let mut bytes = Vec::new();
    let read = input.take(MAX_VALUE as u64 + 1).read_to_end(&mut bytes);
    read.map_err(|error| Failure::mistake(format!("cannot read the {what}: {error}")))?;

    if bytes.len() > MAX_VALUE {
        return Err(Failure::mistake(ValueError::TooLong.to_string()));
    }
    Ok(bytes)
}

/// Prints the first value of a key: a text as it is, and anything else as JSON.
async fn print_raw(mut client: Client, key: &str) -> Result<(), Failure> {
    let found = client.ask("GET", &path_of(key), &Value::Null).await?;
    if let Some(warning) = console::about_siblings(&found["siblings"]) {
        warn("peer", &warning);
    }

    let text = found["value"].as_str().map_or_else(|| found["value"].to_string(), str::to_owned);
    check_printed(io::stdout().write_all(text.as_bytes()).and_then(|()| io::stdout().flush()))
}
