//! `peer --attach ADDR publish --lines`: publishes each line of stdin. Lines that are there at once share a request.

use std::io::{self, BufRead, BufReader, Read, Write};

use serde_json::json;

use crate::client::Client;
use crate::config::fleet_args::Order;
use crate::console::fleet::{check_topic, failure_of, in_order};
use crate::console::{Failure, Style};
use crate::proto::gossip::MAX_PAYLOAD;
use crate::task;

/// Bytes of stdin that are read at once. Their lines fit into one request, even if JSON escapes each byte.
const BUFFER: usize = 128 << 10;
/// Maximum number of lines in one request.
const MAX_LINES: usize = 1_000;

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
        if !batch.is_empty() {
            let body = json!({ "topic": topic, "payloads": batch });
            client.ask("POST", &path, &body).await.map_err(|error| {
                let Failure { text, is_mistake } = failure_of(&error);
                Failure { text: format!("after {published} messages: {text}"), is_mistake }
            })?;
            published += batch.len();
        }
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
