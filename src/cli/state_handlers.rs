//! `on members` and `on key`: handlers that bring a machine to the present state
//! (docs/reference/console.md).
//!
//! An event only calls for a run. Each run gets the whole state, so no order of events and no gap in them
//! can leave a machine behind.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::exit_reason::{ExitReason, warn};
use super::feed::{RETRY, fail_if_lasting, text_of};
use super::followed_state::{State, Streamed, Subject};
use super::input_check::{self, InputCheck};
use super::job::{self, Event};
use crate::client::Client;
use crate::config::fleet_args::StateRun;
use crate::proto::base::time::Backoff;

/// First and longest pause before a failed run is repeated.
const PAUSES: Backoff =
    Backoff { first: Duration::from_millis(250), longest: Duration::from_secs(30) };
/// Number of quiet periods after which a run begins even if the changes go on.
const MAX_QUIET_PERIODS: u32 = 10;

/// Runs the command with the present state, at the start and after each change. The stream is read
/// meanwhile.
pub(super) async fn follow(
    client: Client,
    subject: &Subject<'_>,
    run: &StateRun,
) -> Result<(), ExitReason> {
    let (streamed, changes) = watch::channel(Streamed::default());
    tokio::select! {
        ended = subject.follow(client.clone(), streamed) => ended,
        ended = converge(client, subject, run, changes) => ended,
    }
}

async fn converge(
    mut client: Client,
    subject: &Subject<'_>,
    run: &StateRun,
    mut changes: watch::Receiver<Streamed>,
) -> Result<(), ExitReason> {
    let (mut last, mut retry_at, mut failures): (Option<State>, Option<Instant>, _) =
        (None, None, 0);
    loop {
        tokio::select! {
            _ = changes.changed() => if let Some(period) = run.quiet_period && last.is_some() {
                let quiet = async { while timeout(period, changes.changed()).await.is_ok() {} };
                let _ = timeout(period * MAX_QUIET_PERIODS, quiet).await;
            },
            () = sleep_until(retry_at.unwrap_or_else(Instant::now)), if retry_at.is_some() => {}
        }
        let state = loop {
            changes.mark_unchanged();
            match subject.read(&mut client, &changes).await {
                Ok(state) => break state,
                Err(error) => fail_if_lasting(&error)?,
            }
            sleep(RETRY).await;
        };
        if let Some(conflict) = state.conflict.as_ref()
            && last.as_ref() != Some(&state)
        {
            warn("peer", conflict);
        }
        // A failed run may have done half of its work, so an earlier success does not count after it.
        let is_same = last.as_ref().is_some_and(|last| last.essence == state.essence);
        let state = last.insert(state);
        if is_same && retry_at.is_none_or(|at| Instant::now() < at) {
            continue;
        }
        failures = if is_same { failures + 1 } else { 0 };
        retry_at = run_once(&mut client, subject, run, state, &changes).await.err().map(|error| {
            let pause = PAUSES.after(failures);
            warn("peer", &format!("{error}; it runs again in {pause:?}"));
            Instant::now() + pause
        });
    }
}

async fn run_once(
    client: &mut Client,
    subject: &Subject<'_>,
    run: &StateRun,
    state: &State,
    changes: &watch::Receiver<Streamed>,
) -> std::io::Result<()> {
    let change = changes.borrow().last.clone();
    let (kind, detail) = match subject {
        Subject::Members(_) => {
            (change["change"].as_str().unwrap_or("list"), ("MEMBER", text_of(&change, "address")))
        }
        Subject::Key(key) => {
            (if state.essence.is_some() { "value" } else { "absent" }, ("KEY", *key))
        }
    };
    let input = state.input.as_bytes();
    let Some(check) = InputCheck::start().await else {
        return job::run(&run.program, &Event { kind, details: &[detail] }, input).await;
    };
    let address = check.address()?;
    let event = Event { kind, details: &[detail, (input_check::DETAIL, &address)] };
    let mut was_outdated = false;
    let answer = async {
        loop {
            let is_outdated = async {
                let now = subject.read(client, changes).await;
                !now.is_ok_and(|now| now.essence == state.essence)
            };
            match check.answer(is_outdated).await {
                Ok(is_outdated) => was_outdated |= is_outdated,
                Err(_) => sleep(RETRY).await,
            }
        }
    };
    tokio::select! {
        ended = job::run(&run.program, &event, input) => ended?,
        () = answer => {}
    }
    // A shell around `lock` may hide its exit code.
    if was_outdated { Err(std::io::Error::other("its input was outdated")) } else { Ok(()) }
}
