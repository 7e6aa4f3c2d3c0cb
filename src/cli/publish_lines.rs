//! `peer --attach ADDR publish --lines`: publishes each line of stdin. Lines that are there at once share a request.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::time::Duration;

use serde_json::json;
use tokio::time::{Instant, sleep};

use super::exit_reason::warn;
use crate::client::{Client, ClientError, Unpublished};
use crate::config::fleet_args::Order;
use crate::console::fleet::{check_topic, failure_of, in_order};
use crate::console::{Failure, Style};
use crate::proto::gossip::MAX_PAYLOAD;
use crate::task;

/// Bytes of stdin that are read at once. Their lines fit into one request, even if JSON escapes each byte.
const BUFFER: usize = 128 << 10;
/// Maximum number of lines in one request.
const MAX_LINES: usize = 1_000;
/// Time for which lines are sent again while the peer accepts none. It outlasts a restart of the peer.
const PATIENCE: Duration = Duration::from_secs(30);
/// Pause before that, as the peer's `Retry-After` requests.
const PAUSE: Duration = Duration::from_secs(1);

/// The lines of an input, without their endings.
struct Lines<R> {
    input: BufReader<R>,
    /// The number of the last line that was read.
    number: usize,
}

impl<R: Read> Lines<R> {
    /// Waits for a line. None at the end of the input.
    fn next(&mut self) -> Result<Option<String>, String> {
        let (mut line, limit) = (Vec::new(), MAX_PAYLOAD + "\r\n".len());
        self.number += 1;
        let read = self.input.by_ref().take(limit as u64).read_until(b'\n', &mut line);
        if read.map_err(|error| format!("cannot be read: {error}"))? == 0 {
            return Ok(None);
        }
        line.pop_if(|last| *last == b'\n');
        line.pop_if(|last| *last == b'\r');
        if line.len() > MAX_PAYLOAD {
            return Err(format!("is too long: a message has at most {MAX_PAYLOAD} bytes"));
        }
        let mut line = String::from_utf8(line)
            .map_err(|_| "is not valid UTF-8: save UTF-16 text as UTF-8, and encode binary data, as with base64")?;
        if self.number == 1 && line.starts_with('\u{feff}') {
            line.remove(0);
        }
        Ok(Some(line))
    }

    /// Adds the lines for one request, and waits only for the first. Returns whether more may follow.
    fn fill(&mut self, batch: &mut Vec<String>) -> Result<bool, String> {
        loop {
            let Some(line) = self.next()? else { return Ok(false) };
            let is_long = line.len() > BUFFER / 8;
            batch.extend((!line.is_empty()).then_some(line));
            let has_more = self.input.buffer().contains(&b'\n');
            if !batch.is_empty() && (is_long || !has_more || batch.len() == MAX_LINES) {
                return Ok(true);
            }
        }
    }
}

/// Publishes these lines, and counts them. Lines that the peer is known not to have are sent again, and no others.
async fn publish(
    client: &mut Client,
    (path, topic): (&str, Option<&str>),
    mut lines: &[String],
    published: &mut usize,
) -> Result<(), Failure> {
    let (mut progress, mut has_warned) = (Instant::now(), false);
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
        (lines, *published) = (&lines[accepted..], *published + accepted);
        let failure = failure_of(&error);
        if accepted > 0 {
            progress = Instant::now();
        } else if progress.elapsed() >= PATIENCE {
            return Err(failure);
        }
        if !std::mem::replace(&mut has_warned, true) {
            warn("peer", &format!("waiting up to {PATIENCE:?} for the peer: {}", failure.text));
        }
        sleep(PAUSE).await;
    }
    *published += lines.len();
    Ok(())
}

/// Publishes until the input ends. An error says how many messages were published before it.
pub(super) async fn run(
    mut client: Client,
    topic: Option<&str>,
    order: Order,
    style: Style,
) -> Result<(), Failure> {
    check_topic(topic)?;
    let mut lines = Lines { input: BufReader::with_capacity(BUFFER, io::stdin()), number: 0 };
    let (path, mut published) = (in_order("/gossip", order), 0);
    loop {
        let mut batch = Vec::new();
        // The connection has to see its end while the input is quiet, so this thread must not block.
        let read = task::spawn_blocking(move || (lines.fill(&mut batch), lines, batch));
        let has_more;
        (has_more, lines, batch) =
            read.await.map_err(|_| Failure::mistake("stdin cannot be read"))?;
        publish(&mut client, (&path, topic), &batch, &mut published).await.map_err(
            |Failure { text, is_mistake }| Failure {
                text: format!("after {published} messages: {text}"),
                is_mistake,
            },
        )?;
        let mistake = |why| {
            Failure::mistake(format!("after {published} messages: line {} {why}", lines.number))
        };
        if !has_more.map_err(mistake)? {
            break;
        }
    }
    let _ = match style {
        Style::People => writeln!(io::stdout(), "published messages={published}"),
        _ => writeln!(io::stdout(), "{}", json!({ "accepted": published })),
    };
    Ok(())
}
