//! `peer --attach ADDR on ...`: commands that run at the events of a peer
//! (docs/reference/console.md).

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::time::Instant;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::Value;

use super::exit_reason::ExitReason;
use super::followed_state::Subject;
use super::job::{self, Event};
use super::state_handlers;
use crate::client::{Client, encoded};
use crate::os::{Signal, SignalListener, collect_children};
use crate::programs::config::attach_args::{Program, Trigger};
use crate::programs::console::feed::{Feed, FeedEvent, text_of};
use crate::programs::warning::warn;
use crate::proto::gossip::{AGE_ERROR, MAX_AGE};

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

/// The ids of the messages that a handler has run, for as long as a restarted peer may fetch them
/// again.
#[derive(Default)]
struct Handled {
    ids: HashSet<Arc<str>>,
    by_age: VecDeque<HandledMessage>,
}

struct HandledMessage {
    id: Arc<str>,
    at: Instant,
}

impl Handled {
    /// Adds the id of a message. Returns whether it is new.
    fn insert(&mut self, id: &str) -> bool {
        // No peer keeps older messages, so they cannot arrive again.
        while let Some(oldest) = self.by_age.front()
            && oldest.at.elapsed() > MAX_AGE + AGE_ERROR
        {
            self.ids.remove(&oldest.id);
            self.by_age.pop_front();
        }

        let id = Arc::from(id);
        let is_new = self.ids.insert(Arc::clone(&id));
        if is_new {
            self.by_age.push_back(HandledMessage { id, at: Instant::now() });
        }
        is_new
    }
}

/// `on topic`: runs the command for each message with this topic, one run at a time. Messages that
/// arrive meanwhile wait at the peer.
async fn on_topic(client: Client, topic: &str, program: &Program) -> Result<(), ExitReason> {
    let path = format!("/gossip?watch=true&repeats=true&topic={}", encoded(topic));
    let mut feed = Feed::new(client, path, format!("following the topic {topic}"));
    let mut handled = Handled::default();
    loop {
        // A message has no kind. The kind `missed` reports a gap in the stream.
        let FeedEvent { kind, data: message } = feed.next().await?;
        if kind == "missed" {
            warn_of_missed(&message);
        }
        if !kind.is_empty() {
            continue;
        }

        // With `repeats=true` a stream that resumes after a restart of the peer misses no message,
        // but may repeat some. Their ids show which.
        let is_new = handled.insert(text_of(&message, "id"));
        if is_new && let Err(error) = run_for_message(program, &message).await {
            warn("peer", &error.to_string());
        }
    }
}

/// Warns of a gap in the stream of messages. The event has their number, if the peer knows it.
fn warn_of_missed(event: &Value) {
    let text = match event["missed"].as_u64() {
        Some(count) => format!(
            "missed {count} messages, of any topic: the peer was down, or it or the command was too slow"
        ),
        None => "messages may be lost: the peer has restarted, or another one answers".to_owned(),
    };
    warn("peer", &text);
}

/// Runs the command with the payload of a message on stdin, and its other fields in variables.
async fn run_for_message(program: &Program, message: &Value) -> std::io::Result<()> {
    // A payload that is not text arrives in base64.
    let binary = message["base64"].as_str().and_then(|text| BASE64_STANDARD.decode(text).ok());
    let payload = binary.as_deref().unwrap_or(text_of(message, "message").as_bytes());

    let details = [
        ("TOPIC", text_of(message, "topic")),
        ("ID", text_of(message, "id")),
        ("ORIGIN", text_of(message, "origin")),
        ("PUBLISHED", text_of(message, "published")),
        ("REASON", text_of(message, "reason")),
        incomplete(message),
    ];
    job::run(program, &Event { kind: "message", details: &details }, payload).await
}

/// The detail that shows whether earlier writes or messages of an event's sender are missing.
pub(super) fn incomplete(event: &Value) -> (&'static str, &'static str) {
    ("INCOMPLETE", if event["incomplete"] == true { "true" } else { "false" })
}
