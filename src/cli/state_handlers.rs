//! `on members` and `on key`: handlers that bring a machine to the present state
//! (docs/reference/console.md).
//!
//! A stream only shows that the state may have changed. Each run reads the state itself, so no order of
//! events and no gap in them can leave a machine behind.

use std::time::Duration;

use serde_json::Value;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::exit_reason::{ExitReason, warn};
use super::feed::{CONNECTED, Feed, RETRY, fail_if_lasting, text_of};
use super::job::{self, Event};
use crate::client::{Client, ClientError, encoded, path_of};
use crate::config::fleet_args::{Filter, StateRun};
use crate::console::fleet::parameters_of;
use crate::proto::base::time::backoff;

/// First and longest pause before a failed run is repeated.
const PAUSES: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(30));
/// Number of quiet periods after which a run begins even if the changes go on.
const MAX_QUIET_PERIODS: u32 = 10;

/// The state that a handler follows.
pub(super) enum Subject<'a> {
    Members(&'a Filter),
    Key(&'a str),
}

/// The state as a command gets it.
#[derive(PartialEq)]
struct State {
    /// None if there is no such key.
    input: Option<String>,
    /// The line for stderr, if the key has several values.
    conflict: Option<String>,
}

impl Subject<'_> {
    fn feed(&self, client: Client) -> Feed {
        let (path, what) = match self {
            Self::Members(filter) => {
                (format!("/members?watch=true{}", parameters_of(filter)), "members".to_owned())
            }
            Self::Key(key) => {
                (format!("/kvs?watch=true&prefix={}", encoded(key)), format!("key {key}"))
            }
        };
        Feed::new(client, path, format!("following the {what}"))
    }

    /// Whether an event of the stream calls for a look at the state.
    fn is_change(&self, kind: &str, data: &Value) -> bool {
        match self {
            // A list follows each gap.
            Self::Members(_) => kind != CONNECTED && kind != "missed",
            Self::Key(key) => !kind.is_empty() || data["key"] == **key,
        }
    }

    async fn read(&self, client: &mut Client) -> Result<State, ClientError> {
        let mut get = async |path: &str| client.ask("GET", path, &Value::Null).await;
        let key = match self {
            Self::Key(key) => key,
            Self::Members(filter) => {
                let list = get(&format!("/members?watch=false{}", parameters_of(filter))).await?;
                return Ok(State { input: Some(format!("{list}\n")), conflict: None });
            }
        };
        let path = format!("{}?versions=true", path_of(key));
        let is_absent = |answer: &Result<_, ClientError>| {
            answer.as_ref().is_err_and(|error| error.status() == Some(404))
        };
        let mut answer = get(&path).await;
        if is_absent(&answer) {
            // A peer that is not ready may only lack the data of the others.
            get("/ready").await?;
            answer = get(&path).await;
        }
        if is_absent(&answer) {
            return Ok(State { input: None, conflict: None });
        }
        Ok(latest(key, &answer?["versions"]))
    }

    async fn run(&self, run: &StateRun, change: &Value, state: &State) -> std::io::Result<()> {
        let (kind, detail) = match self {
            Self::Members(_) => (
                change["change"].as_str().unwrap_or("list"),
                ("MEMBER", text_of(change, "address")),
            ),
            Self::Key(key) => {
                (if state.input.is_some() { "value" } else { "absent" }, ("KEY", *key))
            }
        };
        let input = state.input.as_deref().unwrap_or_default();
        job::run(&run.program, &Event { kind, details: &[detail] }, input.as_bytes()).await
    }
}

/// Chooses the version that was written last. Its time travels with it, so all replicas choose the same.
fn latest(key: &str, versions: &Value) -> State {
    let versions = versions.as_array().map_or(&[][..], Vec::as_slice);
    let micros = |version: &&Value| text_of(version, "ts").replace('.', "").parse::<u64>().ok();
    let chosen = versions.iter().rev().max_by_key(micros).map(|version| &version["value"]);
    let conflict = chosen.filter(|_| versions.len() > 1).map(|chosen| {
        let short = |value: &Value| format!("{:.60}", value.to_string());
        let all: Vec<String> = versions.iter().map(|version| short(&version["value"])).collect();
        format!(
            "conflict: the key {key} has the concurrent values {}; using the one written last, {}; \
             the next put replaces them all",
            all.join(", "),
            short(chosen)
        )
    });
    let input = chosen.map(|value| value.as_str().map_or_else(|| value.to_string(), str::to_owned));
    State { input, conflict }
}

/// Runs the command with the present state, at the start and after each change. The stream is read
/// meanwhile, and only its last event is kept.
pub(super) async fn follow(
    client: Client,
    subject: &Subject<'_>,
    run: &StateRun,
) -> Result<(), ExitReason> {
    let (mut feed, (last_change, changes)) =
        (subject.feed(client.clone()), watch::channel(Value::Null));
    let read = async {
        loop {
            let (kind, data) = feed.next().await?;
            if subject.is_change(&kind, &data) {
                last_change.send_replace(data);
            }
        }
    };
    tokio::select! {
        ended = read => ended,
        ended = converge(client, subject, run, changes) => ended,
    }
}

async fn converge(
    mut client: Client,
    subject: &Subject<'_>,
    run: &StateRun,
    mut changes: watch::Receiver<Value>,
) -> Result<(), ExitReason> {
    let (mut last, mut retry_at, mut failures): (Option<State>, Option<Instant>, _) =
        (None, None, 0);
    loop {
        tokio::select! {
            _ = changes.changed() => if let Some(period) = run.quiet_period.filter(|_| last.is_some()) {
                let quiet = async { while timeout(period, changes.changed()).await.is_ok() {} };
                let _ = timeout(period * MAX_QUIET_PERIODS, quiet).await;
            },
            () = sleep_until(retry_at.unwrap_or_else(Instant::now)), if retry_at.is_some() => {}
        }
        let (change, state) = loop {
            let change = changes.borrow_and_update().clone();
            match subject.read(&mut client).await {
                Ok(state) => break (change, state),
                Err(error) => fail_if_lasting(&error)?,
            }
            sleep(RETRY).await;
        };
        if let Some(conflict) = state.conflict.as_ref().filter(|_| last.as_ref() != Some(&state)) {
            warn("peer", conflict);
        }
        // A failed run may have done half of its work, so an earlier success does not count after it.
        let is_same = last.as_ref().is_some_and(|last| last.input == state.input);
        let state = last.insert(state);
        if is_same && retry_at.is_none_or(|at| Instant::now() < at) {
            continue;
        }
        failures = if is_same { failures + 1 } else { 0 };
        retry_at = subject.run(run, &change, state).await.err().map(|error| {
            let pause = backoff(PAUSES, failures);
            warn("peer", &format!("{error}; it runs again in {pause:?}"));
            Instant::now() + pause
        });
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_value_written_last_wins_whichever_is_shown_first() {
        let version = |value: Value, ts| json!({ "value": value, "ts": ts });
        let both = json!([version("v1".into(), "9.000002"), version("v2".into(), "10.000001")]);
        let State { input, conflict } = latest("version", &both);
        assert_eq!(input.unwrap(), "v2");
        assert!(
            conflict.unwrap().contains(r#"values "v1", "v2"; using the one written last, "v2""#)
        );
        let one = latest("config", &json!([version(json!({"a": "b"}), "1.000000")]));
        assert_eq!((one.input.unwrap(), one.conflict), (r#"{"a":"b"}"#.to_owned(), None));
    }
}
