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
use crate::proto::machine::event::Severity;

mod body;
mod delivery;
mod links;
mod node;
mod outbox;
mod sightings;
mod workload;

pub use self::node::{DEFAULT_BATCH, Node, Options, Out};
pub use self::workload::Workload;

/// Capacity of the input queue in lines. When it is full, the reader blocks, which blocks
/// Maelstrom.
const WAITING: usize = 4_096;
/// Maximum length of a line in bytes: room for the longest message, in hex.
const MAX_LINE: u64 = 64 << 20;
/// How long the node waits for input when no timer is set.
const IDLE: Duration = Duration::from_secs(3_600);

/// Runs a node until its input has ended and all its output is written.
///
/// # Errors
///
/// If stdin cannot be read or stdout cannot be written.
pub fn run(options: Options, rng_seed: u64, least: Severity) -> io::Result<()> {
    let clock = Clock::start();
    let now = || clock.now();
    let batch_time = options.batch;
    let mut node = Node::new(options, rng_seed);
    let lines = read_lines()?;
    let mut out = Vec::new();
    loop {
        let wait = node.wake_at().map_or(IDLE, |at| at.since(now()));
        match lines.recv_timeout(wait) {
            Ok(line) => node.line(now(), &line?, &mut out),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => break,
        }
        let time = now();
        if node.wake_at().is_some_and(|at| at <= time) {
            node.tick(time, &mut out);
        }
        write(&node, &mut out, least)?;
    }
    // Stdin has ended. Before exiting, send the batched gossip as it becomes due.
    let mut last = now() + batch_time;
    while !node.end(now(), &mut out) && now() < last || node.has_unsaid() {
        write(&node, &mut out, least)?;
        std::thread::sleep(
            node.wake_at().map_or(IDLE, |at| at.since(now())).min(last.since(now())),
        );
        let had_unsaid = node.has_unsaid();
        node.tick(now(), &mut out);
        if had_unsaid {
            last = now() + batch_time;
        }
    }
    node.tick(now(), &mut out);
    node.end(now(), &mut out);
    write(&node, &mut out, least)
}

fn read_lines() -> io::Result<mpsc::Receiver<io::Result<String>>> {
    let (sender, lines) = mpsc::sync_channel(WAITING);
    std::thread::Builder::new().name("stdin".to_owned()).spawn(move || {
        let mut stdin = io::stdin().lock();
        loop {
            let mut line = Vec::new();
            let read = io::Read::take(&mut stdin, MAX_LINE).read_until(b'\n', &mut line);
            let line = match read {
                Ok(0) => return,
                // Replace invalid UTF-8. If the result is not JSON, the parser reports it.
                Ok(_) => Ok(String::from_utf8_lossy(&line).into_owned()),
                Err(error) => Err(error),
            };
            let failed = line.is_err();
            if sender.send(line).is_err() || failed {
                return;
            }
        }
    })?;
    Ok(lines)
}

fn write(node: &Node, out: &mut Vec<Out>, least: Severity) -> io::Result<()> {
    let (mut messages, mut words) = (String::new(), String::new());
    for out in out.drain(..) {
        let (to, line) = match out {
            Out::Message(message) => (&mut messages, message),
            Out::Complaint(complaint) => (&mut words, complaint),
            Out::Event(event) if event.severity() <= least => (&mut words, node.told(&event)),
            Out::Event(_) => continue,
        };
        to.push_str(&line);
        to.push('\n');
    }
    if !words.is_empty() {
        // This may fail if stderr has no reader.
        let _ = io::stderr().write_all(words.as_bytes());
    }
    if !messages.is_empty() {
        let mut stdout = io::stdout().lock();
        stdout.write_all(messages.as_bytes())?;
        stdout.flush()?;
    }
    Ok(())
}
