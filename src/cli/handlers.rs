//! `peer --attach ADDR on ...` and `answer ...`: commands that run at the events of a peer
//! (docs/reference/console.md).

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::exit_reason::{ExitReason, warn};
use super::feed::{Feed, RETRY, fail_if_lasting};
use super::job::{self, Job};
use crate::client::{Client, encoded};
use crate::config::fleet_args::{Filter, FleetArgs, Program, ShellCommand, Trigger};
use crate::console::fleet::parameters_of;
use crate::console::{self, AnyCommand, Style};
use crate::os::{Signal, SignalListener};
use crate::proto::gossip::{AGE_ERROR, MAX_AGE, MAX_PAYLOAD};
use crate::task::Tasks;

/// Maximum number of commands that answer queries at the same time. Further queries are refused.
const MAX_ANSWERING: usize = 32;

/// Runs the command in the arguments.
pub(super) fn run(args: &FleetArgs, mut client: Client) -> Result<(), ExitReason> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        match &args.command {
            ShellCommand::On(Trigger::Members { filter, program }) => {
                until_stopped(program, on_members(client, filter, program)).await
            }
            ShellCommand::On(Trigger::Topic { topic, program }) => {
                until_stopped(program, on_topic(client, topic, program)).await
            }
            ShellCommand::Answer { query, program } => {
                until_stopped(program, answer(client, query, program)).await
            }
            ShellCommand::Once(command) => {
                let style = if args.json { Style::Json } else { Style::People };
                let command = AnyCommand::Fleet(command.clone());
                console::run_any(&mut client, &command, style).await.map_err(ExitReason::of_failure)
            }
        }
    })
}

/// Runs a handler until SIGINT or SIGTERM. Dropping it ends its running commands.
async fn until_stopped(
    program: &Program,
    handler: impl Future<Output = Result<(), ExitReason>>,
) -> Result<(), ExitReason> {
    job::check(program)?;
    let (mut interrupt, mut terminate) =
        (SignalListener::new(Signal::Interrupt)?, SignalListener::new(Signal::Terminate)?);
    tokio::select! {
        ended = handler => ended,
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
    }
}

fn text_of<'a>(event: &'a Value, field: &str) -> &'a str {
    event[field].as_str().unwrap_or_default()
}

/// Runs the command with the present members after each change. The stream is read meanwhile, and only
/// its last event is kept.
async fn on_members(
    mut client: Client,
    filter: &Filter,
    program: &Program,
) -> Result<(), ExitReason> {
    let path = |watch: bool| format!("/members?watch={watch}{}", parameters_of(filter));
    let mut feed = Feed::new(client.clone(), path(true), "following the members".to_owned());
    let (last_change, mut changes) = watch::channel(Value::Null);
    let follow = async {
        loop {
            match feed.next().await? {
                (kind, _) if kind == "missed" => {}
                (kind, _) if kind == "list" => {
                    drop(last_change.send_replace(json!({ "change": kind })))
                }
                (_, change) => drop(last_change.send_replace(change)),
            }
        }
    };
    let run = async {
        while changes.changed().await.is_ok() {
            let change = changes.borrow_and_update().clone();
            match client.ask("GET", &path(false), &Value::Null).await {
                Ok(list) => {
                    let details = [("MEMBER", text_of(&change, "address"))];
                    let event = (text_of(&change, "change"), &details[..]);
                    job::run(program, event, format!("{list}\n").as_bytes()).await;
                }
                Err(error) => {
                    fail_if_lasting(&error)?;
                    changes.mark_changed();
                    sleep(RETRY).await;
                }
            }
        }
        Ok(())
    };
    tokio::select! {
        ended = follow => ended,
        ended = run => ended,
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
        if let Some(count) = message["missed"].as_u64() {
            warn(
                "peer",
                &format!(
                    "missed {count} messages, of any topic: the command or the peer was too slow"
                ),
            );
        }
        if kind == "missed" || !handled.insert(text_of(&message, "id")) {
            continue;
        }
        let binary = message["base64"].as_str().and_then(|text| BASE64_STANDARD.decode(text).ok());
        let payload = binary.as_deref().unwrap_or(text_of(&message, "message").as_bytes());
        let details =
            [("TOPIC", "topic"), ("ID", "id"), ("ORIGIN", "origin"), ("PUBLISHED", "published")];
        let details = details.map(|(variable, field)| (variable, text_of(&message, field)));
        job::run(program, ("message", &details), payload).await;
    }
}

/// Answers each query with the output of the command.
async fn answer(client: Client, name: &str, program: &Program) -> Result<(), ExitReason> {
    let path = format!("/queries/{}", encoded(name));
    let mut feed = Feed::new(client.clone(), path, format!("answering the query {name}"));
    let mut running = Tasks::new();
    loop {
        let (kind, query) = feed.next().await?;
        if !kind.is_empty() {
            continue;
        }
        running.forget_ended();
        let details = [("QUERY", name), ("ORIGIN", text_of(&query, "from"))];
        if running.len() < MAX_ANSWERING {
            let job = Job::start(program, ("query", &details), true);
            running.spawn(answer_one(client.clone(), query, job));
        } else {
            let busy =
                std::io::Error::other(format!("its program runs {MAX_ANSWERING} commands already"));
            answer_one(client.clone(), query, Err(busy)).await;
        }
    }
}

async fn answer_one(mut client: Client, query: Value, job: std::io::Result<Job>) {
    let left = Duration::from_millis(query["left_ms"].as_u64().unwrap_or_default());
    let finished = async { job?.finish(text_of(&query, "payload").as_bytes(), MAX_PAYLOAD).await };
    let mut body = match timeout(left, finished).await {
        Ok(Ok((status, output))) if status.success() => {
            json!({ "answer": String::from_utf8_lossy(&output) })
        }
        Ok(Ok((status, _))) => json!({ "error": format!("the command has failed: {status}") }),
        Ok(Err(error)) => json!({ "error": error.to_string() }),
        Err(_) => return warn("peer", "the command was killed, because the query's time is over"),
    };
    if body.to_string().len() > MAX_PAYLOAD {
        body = json!({ "error": format!("its output is longer than {MAX_PAYLOAD} bytes as JSON") });
    }
    if let Some(error) = body["error"].as_str() {
        warn("peer", &format!("no answer: {error}"));
    }
    let path = format!("/answers/{}", encoded(text_of(&query, "id")));
    if let Err(error) = client.ask("PUT", &path, &body).await {
        warn("peer", &format!("an answer was not sent: {error}"));
    }
}
