//! `subscribe`: prints each new message of some topics as a line.

use std::future::ready;
use std::io::{self, BufWriter, IsTerminal, Write};
use std::pin::pin;

use serde::Serialize;
use serde_json::json;

use super::answer::Style;
use super::failure::{Failure, check_printed};
use super::feed::while_stdout_is_read;
use super::message_feed::{Arrival, Batch, Message, MessageFeed, warn_of_gap};
use crate::client::Client;
use crate::http::json::printable;
use crate::programs::config::attach_args::Topics;

/// Bytes of output that are collected for one write while messages keep arriving: as many as a pipe
/// holds.
const BUFFER: usize = 64 << 10;

/// The form of a message's line.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Format {
    /// The bytes of the payload, for a pipe or a file.
    Raw,
    /// The payload as text without control characters, for a terminal.
    Escaped,
    Json,
}

impl Format {
    fn of(style: Style) -> Self {
        match style {
            Style::Json | Style::Lines => Self::Json,
            Style::People if !io::stdout().is_terminal() => Self::Raw,
            Style::People | Style::Screen => Self::Escaped,
        }
    }
}

/// A message in JSON, with the fields that it has in a stream without batches.
#[derive(Serialize)]
struct JsonLine<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    base64: Option<&'a str>,
    id: &'a str,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    incomplete: bool,
    message: &'a str,
    origin: &'a str,
    published: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'a str>,
    received: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    topic: Option<&'a str>,
}

/// Prints the messages until stdout has lost its reader. The peer has to run at the start. Later
/// the feed waits for it.
pub(crate) async fn run(client: Client, topics: &Topics, style: Style) -> Result<(), Failure> {
    let mut feed = MessageFeed::new(client, topics);
    feed.open_now().await?;
    while_stdout_is_read(print_all(&mut feed, Format::of(style))).await
}

async fn print_all(feed: &mut MessageFeed, format: Format) -> Result<(), Failure> {
    let mut output = BufWriter::with_capacity(BUFFER, io::stdout());
    loop {
        // The output is flushed before each wait, so a lone message appears at once.
        let mut next = pin!(feed.next());
        let arrival = tokio::select! {
            biased;
            arrival = &mut next => arrival?,
            () = ready(()) => match output.flush() {
                Ok(()) => next.await?,
                failed => return check_printed(failed),
            },
        };

        let printed = match arrival {
            Arrival::Batch(batch) => print_batch(&mut output, &batch, format),
            Arrival::Gap(missed) => print_gap(&mut output, missed, format),
        };
        if printed.is_err() {
            return check_printed(printed);
        }
    }
}

fn print_batch(output: &mut impl Write, batch: &Batch, format: Format) -> io::Result<()> {
    for message in &batch.messages {
        match format {
            Format::Raw => output.write_all(&message.payload())?,
            Format::Escaped => output.write_all(escaped(&message.payload()).as_bytes())?,
            Format::Json => output.write_all(json_line(batch, message)?.as_bytes())?,
        }
        output.write_all(b"\n")?;
    }
    Ok(())
}

/// Reports a gap on stderr, after the messages before it. Only JSON can also mark it in the output.
fn print_gap(output: &mut impl Write, missed: Option<u64>, format: Format) -> io::Result<()> {
    if format == Format::Json {
        writeln!(output, "{}", json!({ "missed": missed }))?;
    }
    output.flush()?;
    warn_of_gap(missed);
    Ok(())
}

fn json_line(batch: &Batch, message: &Message) -> io::Result<String> {
    let line = JsonLine {
        base64: message.base64.as_deref(),
        id: &message.id,
        incomplete: batch.is_incomplete,
        message: &message.text,
        origin: &batch.origin,
        published: &batch.published,
        reason: batch.reason.as_deref(),
        received: &batch.received,
        topic: message.topic.as_deref(),
    };
    Ok(printable(&serde_json::to_string(&line)?))
}

/// Formats a payload for a terminal. A line break becomes `\u000a`, as in other answers, and a byte
/// that is not UTF-8 becomes `\xff`.
fn escaped(payload: &[u8]) -> String {
    let mut text = String::new();
    for chunk in payload.utf8_chunks() {
        text += &printable(chunk.valid());
        text += &chunk.invalid().escape_ascii().to_string();
    }
    text
}
