//! `peer --attach ADDR publish --lines`: publishes each line of stdin. Lines that are there at once
//! share a request.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::time::Duration;

use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::client::{Client, ClientError, Unpublished};
use crate::encoding::decoded;
use crate::programs::config::attach_args::Order;
use crate::programs::console::fleet::in_order;
use crate::programs::console::{Failure, Style, failure_of};
use crate::programs::warning::warn;
use crate::proto::gossip::MAX_PAYLOAD;

/// Bytes of a line that ends its request. So the lines of one read fit into a request, even if JSON
/// escapes each byte.
const LONG_LINE: usize = 16 << 10;
/// Maximum number of lines in one request.
const MAX_LINES: usize = 1_000;
/// Time for which lines are sent again while the peer accepts none. It outlasts a restart of the
/// peer.
const PATIENCE: Duration = Duration::from_secs(30);
/// Pause before lines are sent again, as the peer's `Retry-After` requests.
const PAUSE: Duration = Duration::from_secs(1);

/// The lines of an input, without their endings.
struct Lines<R> {
    input: BufReader<R>,
    /// The number of the last line that was read.
    number: usize,
}

impl<R: Read> Lines<R> {
    /// Waits for a line. None at the end of the input. An error continues a sentence that begins
    /// with "line N".
    fn next(&mut self) -> Result<Option<String>, String> {
        self.number += 1;
        let limit = MAX_PAYLOAD + "\r\n".len();
        let mut line = Vec::new();
        let read = self.input.by_ref().take(limit as u64).read_until(b'\n', &mut line);
        let length = read.map_err(|error| format!("cannot be read: {error}"))?;
        if length == 0 {
            return Ok(None);
        }

        line.pop_if(|last| *last == b'\n');
        line.pop_if(|last| *last == b'\r');
        if line.len() > MAX_PAYLOAD {
            return Err(format!("is too long: a message has at most {MAX_PAYLOAD} bytes"));
        }

        let line = String::from_utf8(line).map_err(
            |_| "is not valid UTF-8: save text as UTF-8, and encode binary data, as with base64",
        )?;
        Ok(Some(line))
    }

    /// Adds the lines for one request to `batch`, and waits only for the first. Empty lines are
    /// skipped. Returns whether more lines may follow.
    fn fill(&mut self, batch: &mut Vec<String>) -> Result<bool, String> {
        loop {
            let Some(line) = self.next()? else { return Ok(false) };
            let is_long = line.len() > LONG_LINE;
            if !line.is_empty() {
                batch.push(line);
            }

            let is_full = is_long || batch.len() == MAX_LINES;
            let would_wait = !self.input.buffer().contains(&b'\n');
            if !batch.is_empty() && (is_full || would_wait) {
                return Ok(true);
            }
        }
    }
}

/// Publishes these lines, and adds their number to `published`.
///
/// Lines that the peer is known not to have are sent again, until it has accepted none for
/// [`PATIENCE`]. A request without an answer is an error: the peer may have published its lines,
/// and a retry would duplicate them.
async fn publish(
    client: &mut Client,
    path: &str,
    topic: Option<&str>,
    mut lines: &[String],
    published: &mut usize,
) -> Result<(), Failure> {
    let mut last_progress = Instant::now();
    let mut has_warned = false;
    while !lines.is_empty() {
        let (accepted, error) = match client.publish_all(path, topic, lines).await {
            Ok(()) => break,
            Err(Unpublished::Rest { accepted, error }) => (accepted, error),
            Err(Unpublished::Failed(error @ ClientError::Unanswered { .. })) => {
                let text = format!("the next {} are in doubt: {error}", lines.len());
                return Err(Failure { text, is_mistake: false });
            }
            Err(Unpublished::Failed(error)) => return Err(failure_of(&error)),
        };

        // The peer has accepted only the first lines, or none. It may be restarting, or lack room.
        lines = &lines[accepted..];
        *published += accepted;

        let failure = failure_of(&error);
        if accepted > 0 {
            last_progress = Instant::now();
        } else if last_progress.elapsed() >= PATIENCE {
            return Err(failure);
        }

        if !has_warned {
            has_warned = true;
            warn("peer", &format!("waiting up to {PATIENCE:?} for the peer: {}", failure.text));
        }
        sleep(PAUSE).await;
    }

    *published += lines.len();
    Ok(())
}

/// Publishes each line of stdin as a message, until the input ends, and prints their number. An
/// error has the number of messages that were published before it.
pub(super) async fn run(
    mut client: Client,
    topic: Option<&str>,
    order: Order,
    style: Style,
) -> Result<(), Failure> {
    let path = in_order("/gossip", order);
    let mut lines = Lines { input: decoded(io::stdin()), number: 0 };

    let mut published = 0;
    loop {
        // This thread also drives the HTTP connection, and has to notice if the peer closes it
        // while stdin is quiet. So another thread takes the reader, and returns it with the batch.
        let read = tokio::task::spawn_blocking(move || {
            let mut batch = Vec::new();
            let has_more = lines.fill(&mut batch);
            (lines, batch, has_more)
        });
        let (returned_lines, batch, has_more) =
            read.await.map_err(|_| Failure::mistake("stdin cannot be read"))?;
        lines = returned_lines;

        // The lines before a faulty one are still published.
        if let Err(failure) = publish(&mut client, &path, topic, &batch, &mut published).await {
            let text = format!("after {published} messages: {}", failure.text);
            return Err(Failure { text, is_mistake: failure.is_mistake });
        }

        match has_more {
            Ok(true) => {}
            Ok(false) => break,
            Err(why) => {
                let text = format!("after {published} messages: line {} {why}", lines.number);
                return Err(Failure::mistake(text));
            }
        }
    }

    let _ = match style {
        Style::People => writeln!(io::stdout(), "published messages={published}"),
        _ => writeln!(io::stdout(), "{}", json!({ "accepted": published })),
    };
    Ok(())
}
