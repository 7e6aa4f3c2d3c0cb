//! A Maelstrom node: the peer's machine on stdin and stdout (docs/reference/maelstrom.md).
//!
//! [`Node`] does no I/O, like the protocol machines: it takes lines and the time, and returns
//! lines, so that whole networks run in simulated time. It answers clients, and transports the
//! messages of its machine: `links` opens connections, and `delivery` retransmits lost messages.
//! Only the machine decides what to send.
//!
//! [`run`] does the I/O: one thread reads stdin, and another owns the node. Stdout carries only
//! messages, with consecutive `msg_id`s. Input errors and the log go to stderr. Invalid input never
//! stops the node.

use std::io::{self, BufRead, Write};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use crate::clock::Clock;
use crate::encoding::decoded;
use crate::proto::base::time::Time;
use crate::proto::machine::event::Severity;

mod body;
mod delivery;
mod links;
mod node;
mod outbox;
mod sightings;
mod workload;

#[cfg(feature = "planted")]
pub use self::node::DEFAULT_BATCH;
pub use self::node::{Node, Options, Out};
pub use self::workload::Workload;

/// Capacity of the input queue in lines. When it is full, the reader blocks, which blocks
/// Maelstrom.
const WAITING: usize = 4_096;
/// Maximum length of a line in bytes: room for the longest message, in hex.
const MAX_LINE: u64 = 64 << 20;
/// How long the node waits for input when no timer is set.
const IDLE: Duration = Duration::from_secs(3_600);

/// Runs a node on stdin and stdout, until its input has ended and all its output is written. Events
/// of the severity `least` or a graver one are logged to stderr.
///
/// # Errors
///
/// If stdin cannot be read or stdout cannot be written.
pub fn run(options: Options, rng_seed: u64, least: Severity) -> io::Result<()> {
    let clock = Clock::start();
    let batch_time = options.batch;
    let mut node = Node::new(options, rng_seed);
    let lines = read_lines()?;

    let mut out = Vec::new();
    loop {
        match lines.recv_timeout(time_until_wake(&node, clock.now())) {
            Ok(line) => node.line(clock.now(), &line?, &mut out),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => break,
        }

        // Timers are checked after a line too, so that steady input cannot hold them up.
        let now = clock.now();
        if node.wake_at().is_some_and(|at| at <= now) {
            node.tick(now, &mut out);
        }
        write(&node, &mut out, least)?;
    }

    send_remaining_gossip(&mut node, &clock, batch_time, least)
}

/// Called when stdin has ended, so that the node does not exit with gossip unsent. Runs its timers
/// until two kinds of gossip are sent:
///
/// - A batch, which the machine still collects. The node waits for it for at most `batch_time`.
/// - Payloads that the rate limit holds back. Clients already have an acknowledgement for them, so
///   the node waits for all of them (`has_unsaid`).
///
/// `least` is the least severity that is logged meanwhile.
fn send_remaining_gossip(
    node: &mut Node,
    clock: &Clock,
    batch_time: Duration,
    least: Severity,
) -> io::Result<()> {
    let mut out = Vec::new();
    let mut deadline = clock.now() + batch_time;
    loop {
        // `end` sends all queued frames, and returns false while a batch is being collected.
        let is_batching = !node.end(clock.now(), &mut out);
        let awaits_batch = is_batching && clock.now() < deadline;
        if !awaits_batch && !node.has_unsaid() {
            break;
        }

        write(node, &mut out, least)?;
        std::thread::sleep(pause_before_exit(node, clock.now(), deadline));

        // A payload that was held back may start a new batch in this tick, which gets its own time.
        let had_held_back = node.has_unsaid();
        node.tick(clock.now(), &mut out);
        if had_held_back {
            deadline = clock.now() + batch_time;
        }
    }

    // Before the exit, send what has become due meanwhile, and all frames that are still queued.
    node.tick(clock.now(), &mut out);
    node.end(clock.now(), &mut out);
    write(node, &mut out, least)
}

/// How long a node whose input has ended sleeps before its next tick. `deadline` ends its wait for
/// a batch.
fn pause_before_exit(node: &Node, now: Time, deadline: Time) -> Duration {
    let until_wake = time_until_wake(node, now);

    // The wait for payloads that are held back outlasts the deadline, which may have passed.
    if node.has_unsaid() { until_wake } else { until_wake.min(deadline.since(now)) }
}

fn time_until_wake(node: &Node, now: Time) -> Duration {
    node.wake_at().map_or(IDLE, |at| at.since(now))
}

/// Starts the thread that reads stdin, so that the node can wait for a line with a timeout. Returns
/// the queue of its lines, which closes at the end of the input, or after a read error. A line
/// beyond `MAX_LINE` arrives in several parts.
fn read_lines() -> io::Result<mpsc::Receiver<io::Result<String>>> {
    let (sender, lines) = mpsc::sync_channel(WAITING);
    std::thread::Builder::new().name("stdin".to_owned()).spawn(move || {
        let mut stdin = decoded(io::stdin());
        loop {
            let mut line = Vec::new();
            let read = io::Read::take(&mut stdin, MAX_LINE).read_until(b'\n', &mut line);
            let line = match read {
                Ok(0) => return,
                // Replace invalid UTF-8. If the result is not JSON, the parser reports it.
                Ok(_) => Ok(String::from_utf8_lossy(&line).into_owned()),
                Err(error) => Err(error),
            };

            let has_failed = line.is_err();
            let has_node_ended = sender.send(line).is_err();
            if has_failed || has_node_ended {
                return;
            }
        }
    })?;
    Ok(lines)
}

/// Writes the node's output, and empties `out`. Messages go to stdout. Input errors go to stderr,
/// and so do events of the severity `least` or a graver one.
fn write(node: &Node, out: &mut Vec<Out>, least: Severity) -> io::Result<()> {
    let mut messages = String::new();
    let mut log = String::new();
    for item in out.drain(..) {
        let (buffer, line) = match item {
            Out::Message(message) => (&mut messages, message),
            Out::Complaint(complaint) => (&mut log, complaint),
            Out::Event(event) if event.severity() <= least => (&mut log, node.format_event(&event)),
            Out::Event(_) => continue,
        };
        buffer.push_str(&line);
        buffer.push('\n');
    }

    if !log.is_empty() {
        // This may fail if stderr has no reader. The node goes on without its log.
        let _ = io::stderr().write_all(log.as_bytes());
    }

    if !messages.is_empty() {
        let mut stdout = io::stdout().lock();
        stdout.write_all(messages.as_bytes())?;
        stdout.flush()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_node_without_batching_sleeps_while_payloads_are_held_back() {
        let now = Clock::start().now();
        let mut node = Node::new(Options::new(Duration::ZERO), 1);
        let request = |node: &mut Node, body: Value| {
            let line = json!({"src": "c1", "dest": "n1", "body": body});
            node.line(now, &line.to_string(), &mut Vec::new());
        };

        request(&mut node, json!({"type": "init", "node_id": "n1", "node_ids": ["n1"]}));
        let is_held_back = (0..100_000).any(|message| {
            // The rate limit counts batches, and each tick ends one.
            request(&mut node, json!({"type": "broadcast", "message": message}));
            node.tick(now, &mut Vec::new());
            node.has_unsaid()
        });
        assert!(is_held_back);
        node.tick(now, &mut Vec::new());

        // Without batching, the deadline for a batch is always the present.
        assert!(pause_before_exit(&node, now, now) > Duration::ZERO);
    }
}
