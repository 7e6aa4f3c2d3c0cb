//! `peer --attach ADDR on ...`: commands that run at the events of a peer
//! (docs/reference/console.md).

use super::exit_reason::ExitReason;
use super::followed_state::Subject;
use super::job::{self, Event};
use super::state_handlers;
use crate::client::Client;
use crate::os::{Signal, SignalListener, collect_children};
use crate::programs::config::attach_args::{Program, Topics, Trigger};
use crate::programs::console::message_feed::{Arrival, Batch, Message, MessageFeed, warn_of_gap};
use crate::programs::warning::warn;

/// Runs `on` until a signal stops it.
pub(super) async fn on(client: Client, trigger: &Trigger) -> Result<(), ExitReason> {
    match trigger {
        Trigger::Members { filter, run } => {
            let subject = Subject::Members(filter);
            until_stopped(&run.program, state_handlers::follow(client, &subject, run)).await
        }
        Trigger::Key { key, run } => {
            let subject = Subject::Key(key);
            until_stopped(&run.program, state_handlers::follow(client, &subject, run)).await
        }
        Trigger::Prefix { prefix, run } => {
            let subject = Subject::Prefix(prefix);
            until_stopped(&run.program, state_handlers::follow(client, &subject, run)).await
        }
        Trigger::Topic { topic, program } => {
            until_stopped(program, on_topic(client, topic, program)).await
        }
    }
}

/// Runs a handler until SIGINT or SIGTERM. The handler is then dropped, which ends its running
/// commands. Fails at once if its `program` does not exist.
pub(super) async fn until_stopped(
    program: &Program,
    handler: impl Future<Output = Result<(), ExitReason>>,
) -> Result<(), ExitReason> {
    job::check(program)?;
    let mut interrupt = SignalListener::unless_ignored(Signal::Interrupt)?;
    let mut terminate = SignalListener::new(Signal::Terminate)?;

    // As process 1 of a container, a handler becomes the parent of the processes that its commands
    // leave behind. It has to reap them, or they would stay as zombies.
    let mut children = SignalListener::new(Signal::ChildEnded)?;
    let collect = async {
        while children.recv().await.is_some() {
            collect_children();
        }
    };

    tokio::select! {
        ended = handler => ended,
        () = collect => Ok(()),
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
    }
}

/// `on topic`: runs the command for each message with this topic, one run at a time. Messages that
/// arrive meanwhile wait at the peer.
async fn on_topic(client: Client, topic: &str, program: &Program) -> Result<(), ExitReason> {
    let topics = Topics { names: vec![topic.to_owned()], prefixes: Vec::new() };
    let mut feed = MessageFeed::new(client, &topics);
    loop {
        match feed.next().await? {
            Arrival::Gap(missed) => warn_of_gap(missed),
            Arrival::Batch(batch) => {
                for message in &batch.messages {
                    run_for_message(program, &batch, message).await;
                }
            }
        }
    }
}

/// Runs the command with the payload of a message on stdin, and its other fields in variables. A
/// failure is reported on stderr.
async fn run_for_message(program: &Program, batch: &Batch, message: &Message) {
    let details = [
        ("TOPIC", message.topic.as_deref().unwrap_or_default()),
        ("ID", message.id.as_str()),
        ("ORIGIN", batch.origin.as_str()),
        ("PUBLISHED", batch.published.as_str()),
        ("REASON", batch.reason.as_deref().unwrap_or_default()),
        incomplete(batch.is_incomplete),
    ];

    let event = Event { kind: "message", details: &details };
    if let Err(error) = job::run(program, &event, &message.payload()).await {
        warn("peer", &error.to_string());
    }
}

/// The detail that shows whether earlier writes or messages of an event's sender are missing.
pub(super) fn incomplete(is_incomplete: bool) -> (&'static str, &'static str) {
    ("INCOMPLETE", if is_incomplete { "true" } else { "false" })
}
