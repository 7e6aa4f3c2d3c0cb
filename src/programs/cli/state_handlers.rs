//! `on members`, `on key` and `on prefix`: handlers that bring a machine to the present state
//! (docs/reference/console.md).
//!
//! An event only calls for a run. Each run gets the whole state, so no order of events and no gap
//! in them can leave a machine behind.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::exit_reason::ExitReason;
use super::followed_state::{State, Streamed, Subject};
use super::input_check::{self, InputCheck};
use super::job::{self, Event};
use crate::client::Client;
use crate::programs::config::attach_args::StateRun;
use crate::programs::console::feed::{RETRY, fail_if_lasting, text_of};
use crate::programs::warning::warn;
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

/// The main loop of a handler: runs the user's command whenever the state differs from that of the
/// last run. A failed run is repeated after a growing pause.
/// `changes` wakes this loop at each event of the peer. Returns only with an error that a retry
/// cannot mend.
async fn converge(
    mut client: Client,
    subject: &Subject<'_>,
    run: &StateRun,
    mut changes: watch::Receiver<Streamed>,
) -> Result<(), ExitReason> {
    let mut last_state: Option<State> = None;
    let mut retry_at: Option<Instant> = None;
    let mut repeats = 0;
    loop {
        // Wait for a change, or for the repetition of a failed run. With `--quiet-period` a burst
        // of changes has to end first, except before the first run.
        tokio::select! {
            _ = changes.changed() => if let Some(period) = run.quiet_period && last_state.is_some() {
                wait_for_quiet(&mut changes, period).await;
            },
            () = sleep_until(retry_at.unwrap_or_else(Instant::now)), if retry_at.is_some() => {}
        }

        let state = read_state(&mut client, subject, &mut changes).await?;
        // Concurrent values of the key cause one warning for each new state.
        if let Some(conflict) = state.conflict.as_ref()
            && last_state.as_ref() != Some(&state)
        {
            warn("peer", conflict);
        }

        // The same state needs no run, unless its last run has failed and the pause is over. Only
        // the last run is compared: a failed one may have half undone an earlier success.
        let is_same =
            last_state.as_ref().is_some_and(|last| last.compared_part == state.compared_part);
        let state = last_state.insert(state);
        let is_retry_due = retry_at.is_some_and(|at| at <= Instant::now());
        if is_same && !is_retry_due {
            continue;
        }

        // The pause grows with each repetition, and begins anew for a new state.
        repeats = if is_same { repeats + 1 } else { 0 };
        retry_at = match run_once(&mut client, subject, run, state, &changes).await {
            Ok(()) => None,
            Err(error) => {
                let pause = PAUSES.after(repeats);
                warn("peer", &format!("{error}; it runs again in {pause:?}"));
                Some(Instant::now() + pause)
            }
        };
    }
}

/// Waits until nothing has changed for `period`, but at most for [`MAX_QUIET_PERIODS`] of them.
async fn wait_for_quiet(changes: &mut watch::Receiver<Streamed>, period: Duration) {
    let quiet = async { while timeout(period, changes.changed()).await.is_ok() {} };
    let _ = timeout(period * MAX_QUIET_PERIODS, quiet).await;
}

/// Reads the present state. It waits for a peer that is not running or not ready.
async fn read_state(
    client: &mut Client,
    subject: &Subject<'_>,
    changes: &mut watch::Receiver<Streamed>,
) -> Result<State, ExitReason> {
    loop {
        // This read covers all changes so far, so they call for no further run.
        changes.mark_unchanged();
        match subject.read(client, changes).await {
            Ok(state) => return Ok(state),
            Err(error) => fail_if_lasting(&error)?,
        }
        sleep(RETRY).await;
    }
}

/// Runs the command once, with `state` on its stdin.
///
/// A `lock` inside the command may wait for a long time. Once it has its grant, it checks with this
/// handler whether `state` is still the present one (`input_check`). If it is not, the run counts
/// as failed.
async fn run_once(
    client: &mut Client,
    subject: &Subject<'_>,
    run: &StateRun,
    state: &State,
    changes: &watch::Receiver<Streamed>,
) -> std::io::Result<()> {
    // The command's environment gets the kind of the event, and the member, the key or the prefix.
    let change = changes.borrow().last.clone();
    let key_exists = state.compared_part.is_some();
    let kind = match subject {
        Subject::Members(_) => change["change"].as_str().unwrap_or("list"),
        Subject::Key(_) | Subject::Prefix(_) if key_exists => "value",
        Subject::Key(_) | Subject::Prefix(_) => "absent",
    };
    let detail = match subject {
        Subject::Members(_) => ("MEMBER", text_of(&change, "address")),
        Subject::Key(key) => ("KEY", *key),
        Subject::Prefix(prefix) => ("PREFIX", *prefix),
    };
    let input = state.input.as_bytes();

    // `lock` asks over a loopback port, whose address it gets in a variable. Without loopback the
    // command runs without the check.
    let Some(check) = InputCheck::start().await else {
        return job::run(&run.program, &Event { kind, details: &[detail] }, input).await;
    };
    let address = check.address()?;
    let event = Event { kind, details: &[detail, (input_check::DETAIL, &address)] };

    let mut was_outdated = false;
    let answer_checks = async {
        loop {
            // A state that cannot be read counts as changed.
            let is_outdated = async {
                let present = subject.read(client, changes).await;
                !present.is_ok_and(|present| present.compared_part == state.compared_part)
            };
            match check.answer(is_outdated).await {
                Ok(is_outdated) => was_outdated |= is_outdated,
                Err(_) => sleep(RETRY).await,
            }
        }
    };
    tokio::select! {
        ended = job::run(&run.program, &event, input) => ended?,
        () = answer_checks => {}
    }

    // `lock` refuses to run with an outdated input, but a script around it may hide that and
    // succeed. So the handler reports the failure itself.
    if was_outdated { Err(std::io::Error::other("its input was outdated")) } else { Ok(()) }
}
