//! `peer --attach ADDR publish --lines`: publishes each line of stdin.
//!
//! One request is under way at a time, which keeps the lines in order. Meanwhile another thread
//! reads and encodes the next lines, and those that are ready share the next request.

use std::io::{self, Write};
use std::time::Duration;

use serde_json::json;
use tokio::sync::mpsc::{self, Receiver, Sender};
use tokio::time::{Instant, sleep};

use super::line_blocks::{LineBlocks, MAX_LINES};
use crate::client::{Client, ClientError, Payloads, Unpublished};
use crate::programs::config::attach_args::Order;
use crate::programs::console::fleet::in_order;
use crate::programs::console::{Failure, Style, failure_of};
use crate::programs::warning::warn;

/// Bytes up to which blocks share a request. That is four full batches, beside which a round trip
/// costs little. A larger request could outlast its timeout while the peer is throttled.
const REQUEST_BYTES: usize = 256 << 10;
/// Number of blocks that are read ahead. A read of 64 KiB makes two, so they fill a request.
const BLOCKS_AHEAD: usize = 8;
/// Time for which lines are sent again while the peer accepts none. It outlasts a restart of the
/// peer.
const PATIENCE: Duration = Duration::from_secs(30);
/// Pause before lines are sent again, as the peer's `Retry-After` requests.
const PAUSE: Duration = Duration::from_secs(1);

/// Some lines of stdin, or the reason why no more can be read.
type Block = Result<Payloads, String>;

/// Sends the blocks of stdin, until it ends or the publisher has given up.
fn read_stdin(blocks: &Sender<Block>) -> Result<(), String> {
    let mut lines = LineBlocks::open(io::stdin())?;
    while let Some(payloads) = lines.next()? {
        if payloads.count() > 0 && blocks.blocking_send(Ok(payloads)).is_err() {
            break;
        }
    }
    Ok(())
}

/// Adds the blocks that are ready to a request. Returns the first one that does not fit into it.
fn fill(request: &mut Payloads, blocks: &mut Receiver<Block>) -> Option<Block> {
    loop {
        let block = blocks.try_recv().ok()?;
        let Ok(later) = &block else { return Some(block) };

        let has_room = request.count() + later.count() <= MAX_LINES
            && request.bytes() + later.bytes() <= REQUEST_BYTES;
        if !has_room || !request.try_extend(later) {
            return Some(block);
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
    mut lines: Payloads,
    published: &mut usize,
) -> Result<(), Failure> {
    let mut last_progress = Instant::now();
    let mut has_warned = false;
    loop {
        let (accepted, error) = match client.publish_all(path, topic, &lines).await {
            Ok(()) => break,
            Err(Unpublished::Rest { accepted, error }) => (accepted, error),
            Err(Unpublished::Failed(error @ ClientError::Unanswered { .. })) => {
                let text = format!("the next {} are in doubt: {error}", lines.count());
                return Err(Failure { text, is_mistake: false });
            }
            Err(Unpublished::Failed(error)) => return Err(failure_of(&error)),
        };

        // The peer has accepted only the first lines, or none. It may be restarting, or lack room.
        lines.remove_first(accepted);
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

    *published += lines.count();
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

    // A read from stdin cannot be cancelled, so nothing waits for this thread.
    let (sender, mut blocks) = mpsc::channel(BLOCKS_AHEAD);
    let reader = std::thread::Builder::new().name("stdin".to_owned()).spawn(move || {
        if let Err(why) = read_stdin(&sender) {
            let _ = sender.blocking_send(Err(why));
        }
    });
    reader.map_err(|error| Failure::running(format!("cannot start a thread: {error}")))?;

    let mut published = 0;
    let mut next = blocks.recv().await;
    while let Some(block) = next.take() {
        let done = match block {
            Ok(mut request) => {
                next = fill(&mut request, &mut blocks);
                publish(&mut client, &path, topic, request, &mut published).await
            }
            Err(why) => Err(Failure::mistake(why)),
        };
        if let Err(failure) = done {
            let text = format!("after {published} messages: {}", failure.text);
            return Err(Failure { text, is_mistake: failure.is_mistake });
        }

        if next.is_none() {
            next = blocks.recv().await;
        }
    }

    let _ = match style {
        Style::People => writeln!(io::stdout(), "published messages={published}"),
        _ => writeln!(io::stdout(), "{}", json!({ "accepted": published })),
    };
    Ok(())
}
