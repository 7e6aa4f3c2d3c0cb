//! `peer --attach ADDR on ...` and `answer ...`: commands that run at the events of a peer
//! (docs/reference/console.md).

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};
use tokio::sync::{Notify, Semaphore};
use tokio::time::timeout;

use super::backup;
use super::exit_reason::{ExitReason, warn};
use super::feed::{Feed, text_of};
use super::followed_state::Subject;
use super::job::{self, Event, Job};
use super::one_command;
use super::publish_lines;
use super::{give_up, state_handlers};
use crate::client::{Client, encoded};
use crate::config::fleet_args::{FleetArgs, FleetCommand, Program, ShellCommand, Trigger};
use crate::console::{AnyCommand, Style};
use crate::os::{Signal, SignalListener, collect_children};
use crate::proto::gossip::{AGE_ERROR, MAX_AGE, MAX_PAYLOAD};
use crate::task::Tasks;

/// Maximum number of commands that answer queries at the same time. Further queries wait.
const MAX_ANSWERING: usize = 32;

/// Runs the command in the arguments.
pub(super) fn run(args: &FleetArgs, client: Client) -> Result<(), ExitReason> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let style = if args.json { Style::Json } else { Style::People };
    runtime.block_on(async {
        let (subject, run) = match &args.command {
            ShellCommand::On(Trigger::Members { filter, run }) => (Subject::Members(filter), run),
            ShellCommand::On(Trigger::Key { key, run }) => (Subject::Key(key), run),
            ShellCommand::On(Trigger::Topic { topic, program }) => {
                return until_stopped(program, on_topic(client, topic, program)).await;
            }
            ShellCommand::Answer { query, program } => {
                return until_stopped(program, answer(client, query, program)).await;
            }
            ShellCommand::Export => {
                return backup::export(client).await.map_err(ExitReason::of_failure);
            }
            ShellCommand::Import { file } => {
                return backup::import(client, file.as_deref(), style)
                    .await
                    .map_err(ExitReason::of_failure);
            }
            ShellCommand::GiveUp { all } => {
                return give_up::run(client, *all, style).await.map_err(ExitReason::of_failure);
            }
            ShellCommand::Once(FleetCommand::Publish { lines: true, topic, order, .. }) => {
                let done = publish_lines::run(client, topic.as_deref(), *order, style).await;
                return done.map_err(ExitReason::of_failure);
            }
            ShellCommand::Once(command) => {
                let (wait, command) = (command.wait(), AnyCommand::Fleet(command.clone()));
                let done = one_command::run(client, &command, style, wait).await;
                return done.map_err(ExitReason::of_failure);
            }
        };
        until_stopped(&run.program, state_handlers::follow(client, &subject, run)).await
    })
}

/// Runs a handler until SIGINT or SIGTERM. Dropping it ends its running commands.
async fn until_stopped(
    program: &Program,
    handler: impl Future<Output = Result<(), ExitReason>>,
) -> Result<(), ExitReason> {
    job::check(program)?;
    let (mut interrupt, mut terminate) = (
        SignalListener::unless_ignored(Signal::Interrupt)?,
        SignalListener::new(Signal::Terminate)?,
    );
    // As process 1 of a container, a handler gets the orphans of its commands.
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

/// The ids of the messages that a handler has run, for as long as a restarted peer may fetch them again.
#[derive(Default)]
struct Handled {
    ids: HashSet<Arc<str>>,
    by_age: VecDeque<(Instant, Arc<str>)>,
}

impl Handled {
    /// Returns whether the id is new.
    fn insert(&mut self, id: &str) -> bool {
        while let Some((_, old)) =
            self.by_age.front().filter(|(at, _)| at.elapsed() > MAX_AGE + AGE_ERROR)
        {
            self.ids.remove(old);
            self.by_age.pop_front();
        }
        let id = Arc::from(id);
        let is_new = self.ids.insert(Arc::clone(&id));
        self.by_age.extend(is_new.then(|| (Instant::now(), id)));
        is_new
    }
}

/// Runs the command for each message. Messages that arrive meanwhile wait at the peer.
async fn on_topic(client: Client, topic: &str, program: &Program) -> Result<(), ExitReason> {
    let path = format!("/gossip?watch=true&repeats=true&topic={}", encoded(topic));
    let mut feed = Feed::new(client, path, format!("following the topic {topic}"));
    let mut handled = Handled::default();
    loop {
        let (kind, message) = feed.next().await?;
        if kind == "missed" {
            let text = match message["missed"].as_u64() {
                Some(count) => format!(
                    "missed {count} messages, of any topic: the peer was down, or it or the command was too slow"
                ),
                None => "messages may be lost: the peer has restarted, or another one answers"
                    .to_owned(),
            };
            warn("peer", &text);
        }
        if !kind.is_empty() || !handled.insert(text_of(&message, "id")) {
            continue;
        }
        let binary = message["base64"].as_str().and_then(|text| BASE64_STANDARD.decode(text).ok());
        let payload = binary.as_deref().unwrap_or(text_of(&message, "message").as_bytes());
        let details = [
            ("TOPIC", "topic"),
            ("ID", "id"),
            ("ORIGIN", "origin"),
            ("PUBLISHED", "published"),
            ("REASON", "reason"),
        ];
        let details = details.map(|(variable, field)| (variable, text_of(&message, field)));
        let details = [&details[..], &[incomplete(&message)]].concat();
        if let Err(error) =
            job::run(program, &Event { kind: "message", details: &details }, payload).await
        {
            warn("peer", &error.to_string());
        }
    }
}

/// The detail that shows whether earlier writes or messages of an event's sender are missing.
fn incomplete(event: &Value) -> (&'static str, &'static str) {
    ("INCOMPLETE", if event["incomplete"] == true { "true" } else { "false" })
}

/// Answers each query with the output of the command.
async fn answer(client: Client, name: &str, program: &Program) -> Result<(), ExitReason> {
    let path = format!("/queries/{}", encoded(name));
    let mut feed = Feed::new(client.clone(), path, format!("answering the query {name}"));
    let (mut running, places) = (Tasks::new(), Arc::new(Semaphore::new(MAX_ANSWERING)));
    let refused = Arc::new(Notify::new());
    loop {
        let (kind, query) = tokio::select! {
            event = feed.next() => event?,
            // A balancer has moved this client to another peer than that of its stream.
            () = refused.notified() => {
                feed.begin_anew();
                continue;
            }
        };
        if !kind.is_empty() {
            continue;
        }
        running.forget_ended();
        let (program, name, places) = (program.clone(), name.to_owned(), Arc::clone(&places));
        running.spawn(answer_one(
            client.clone(),
            query,
            Arc::clone(&refused),
            move |query| async move {
                let _place = places.acquire().await;
                let details = [
                    ("QUERY", name.as_str()),
                    ("ORIGIN", text_of(&query, "from")),
                    incomplete(&query),
                ];
                let job = Job::start(&program, &Event { kind: "query", details: &details }, true)?;
                job.finish(text_of(&query, "payload").as_bytes(), MAX_PAYLOAD).await
            },
        ));
    }
}

/// Notifies `refused` if the peer does not know the query although its time is not over.
async fn answer_one<F>(
    mut client: Client,
    query: Value,
    refused: Arc<Notify>,
    run: impl FnOnce(Value) -> F,
) where
    F: Future<Output = std::io::Result<Vec<u8>>>,
{
    let left = Duration::from_millis(query["left_ms"].as_u64().unwrap_or_default());
    let began = Instant::now();
    let path = format!("/answers/{}", encoded(text_of(&query, "id")));
    let mut body = match timeout(left, run(query)).await {
        Ok(Ok(output)) => json!({ "answer": String::from_utf8_lossy(&output) }),
        Ok(Err(error)) => json!({ "error": error.to_string() }),
        Err(_) => return warn("peer", "the command was killed, because the query's time is over"),
    };
    if body.to_string().len() > MAX_PAYLOAD {
        body = json!({ "error": format!("its output is longer than {MAX_PAYLOAD} bytes as JSON") });
    }
    if let Some(error) = body["error"].as_str() {
        warn("peer", &format!("no answer: {error}"));
    }
    if let Err(error) = client.ask("PUT", &path, &body).await {
        warn("peer", &format!("an answer was not sent: {error}"));
        if error.status() == Some(404) && began.elapsed() < left / 2 {
            refused.notify_one();
        }
    }
}
