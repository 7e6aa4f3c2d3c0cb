//! `peer --attach ADDR lock NAME -- COMMAND...`: a command that runs while its peer holds the lock
//! with that name (docs/reference/console.md).
//!
//! The user's process starts a [guard](Guard). The guard holds the lock over one HTTP connection,
//! and runs the command. The guard and its parent each end the command and its children if the
//! other one is killed. The command inherits the connection, so the lock is not released while the
//! command runs, even if both are killed.

use std::ffi::OsString;
use std::net::{Shutdown, TcpStream};
use std::pin::pin;
use std::time::Duration;

use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::exit_reason::ExitReason;
use super::supervisor::{
    CHECK, End, Guard, INTERRUPTED, Permit, RARE_CHECK, Rules, exit_with, guard_command,
};
use super::{input_check, job};
use crate::client::{Client, ClientError, Event, Events, encoded};
use crate::clock::Clock;
use crate::http::code::Code;
use crate::http::outer_lock::{OuterLock, give_up_line, text_of};
use crate::os::{Interrupts, Signal, SignalListener, start_guard};
use crate::programs::config::{
    CLAIM_FENCE, CLAIM_INCOMPLETE, CLAIM_KEEPS_CHILDREN, CLAIM_LAST_HOLDER, CLAIM_OUTER,
    CLAIM_TOKEN, LockArgs, variable,
};
use crate::programs::console::{Failure, all, failure_of, fence, has_code};
use crate::programs::warning::warn;
use crate::proto::base::time::Time;
use crate::proto::machine::claims::{MissingWrites, Work};
use crate::proto::message::claims::{LONGEST_LEASE, SHORTEST_LEASE};

/// Time in which the children of a command that has ended may finish, such as a `gzip` of its
/// output.
const LINGER: Duration = Duration::from_secs(1);
/// Time for the release of a lock that may be lost. It is short, because the peer may hang.
const LAST_RELEASE: Duration = Duration::from_millis(500);
/// Time for the answer to the request of [`HeldLock::try_store`]. The peer holds that answer back
/// while a member is silent.
const FIRST_REFUSAL: Duration = Duration::from_millis(500);
/// Longest time between SIGTERM and SIGKILL.
const GRACE: Duration = Duration::from_secs(2);
/// The command gets SIGTERM when only the lease divided by this number is left. With working seeds
/// more than two thirds are left.
const TERMINATE_SHARE: u32 = 4;
/// The same for SIGKILL.
const KILL_SHARE: u32 = 8;
/// Factor by which this machine's clock may be faster than the peer's.
const MAX_DRIFT: f64 = 1.05;
/// Time in which the peer has to answer a request that needs no seed.
const ANSWER: Duration = Duration::from_secs(5);
/// Interval of the checks that the peer runs, while a claim takes longer than `--wait`.
const HEALTH_CHECK: Duration = Duration::from_secs(1);
/// Longest time by which a claim may exceed `--wait`, unless it waits for data. A peer at the
/// greatest distance from its seeds needs up to 26 s for the grant, and as long to confirm it.
const LATE_ANSWER: Duration = Duration::from_secs(60);
/// The words for a claim that lacks the writes of the last holders. The name of the lock follows.
const LACKS_WHAT: &str = "the peer may lack what was written by the last holders of";

/// Runs the command under the lock. `words` are the arguments of this process.
///
/// Only the guard makes the `client`, because the token may come from a pipe, which can be read
/// once.
pub(super) fn run(
    args: &LockArgs,
    words: &[OsString],
    client: impl FnOnce() -> Result<Client, Failure>,
) -> Result<(), ExitReason> {
    exit_with(async {
        match args.guard_of {
            None => wait_for_guard(words).await,
            Some(parent) => {
                let guard = Guard::new(parent)?;
                let client = client().map_err(ExitReason::from)?;
                run_as_guard(args, guard, client).await
            }
        }
    })
}

/// Runs `lock` in the process that the user has started. Its [guard](Guard) takes the lock and runs
/// the command, so that either process can end the command if the other is killed.
///
/// This starts the guard, passes SIGINT and SIGTERM on to it, and returns its exit code. `words`
/// are the arguments of this process.
async fn wait_for_guard(words: &[OsString]) -> Result<u8, ExitReason> {
    let mut interrupts = Interrupts::new()?;
    let mut terminate = SignalListener::new(Signal::Terminate)?;
    let mut child_ended = SignalListener::new(Signal::ChildEnded)?;

    // The guard is this program again, with the same arguments and `--guard-of`.
    let mut command = guard_command()?;
    command.arg(format!("--guard-of={}", std::process::id())).args(words.iter().skip(1));
    let adopts_orphans = true;
    let mut guard = start_guard(&mut command, adopts_orphans)?;

    let mut is_interrupted = false;
    loop {
        guard.reap();
        if let Some(code) = guard.code {
            // A guard that was killed has left the command behind. This process kills all that is
            // left, and waits until nothing runs.
            let has_leftovers = guard.was_killed && guard.signal_all(Signal::Kill);
            if !has_leftovers {
                // Ctrl-C stops a shell's loop around `lock` only if this process dies of SIGINT. An
                // exit code is not enough.
                if is_interrupted && code == INTERRUPTED {
                    interrupts.end_process();
                }
                return Ok(code);
            }
        }

        tokio::select! {
            biased;
            Some(interrupt) = interrupts.recv() => {
                is_interrupted = true;
                guard.signal_child(interrupt);
            }
            _ = terminate.recv() => guard.signal_child(Signal::Terminate),
            _ = child_ended.recv() => {}
            () = sleep(if guard.was_killed { CHECK } else { RARE_CHECK }) => {}
        }
    }
}

/// Runs `lock` in the [guard](Guard): takes the lock, runs the command, and releases the lock, or
/// keeps it for the rest of `--at-least`. Returns the command's exit code.
///
/// # Errors
///
/// If the command was not run, or was ended because the lock is lost.
async fn run_as_guard(
    args: &LockArgs,
    mut guard: Guard,
    mut client: Client,
) -> Result<u8, ExitReason> {
    let path = format!("/claims/{}", encoded(&args.name));
    let outer = outer_locks()?;

    // The wait for the lock also ends if the peer hangs, at a signal, and with the parent.
    let peer_hangs = until_silent(client.clone(), &path, args.wait);
    let mut lock = tokio::select! {
        taken = HeldLock::take(args, &path, &mut client) => taken?,
        () = peer_hangs => {
            let text = format!("cannot lock {:?}: the peer does not answer", args.name);
            return Err(ExitReason::running(text));
        }
        code = guard.cancelled() => return Ok(code),
    };

    // The command must not run without data that it requires, or after a surrounding lock has
    // ended. Nor must it if a handler such as `on key` has started this `lock` for a state that has
    // changed during the wait. Each check releases the lock if it fails.
    lock.check_input().await?;
    lock.check_outer_locks(&outer).await?;

    // A command with `--unordered` does not use the store.
    if lock.grant.is_incomplete && !args.unordered {
        let warning = format!(
            "{LACKS_WHAT} {:?}; the store refuses the command meanwhile; if those writes are gone \
             for good: {}",
            args.name,
            give_up_line(&args.attach, &args.name)
        );
        warn("peer", &warning);
    }

    // The command inherits the connection, so the lock stays taken even if the guard is killed.
    guard.parent.pass_on(&lock.socket)?;
    let check_variable = input_check::variable();
    let variables = lock.command_variables(&outer, &check_variable);
    let End { code, was_revoked, work } =
        guard.run(&args.command, &variables, &rules_of(args), &mut lock.grant).await;

    // The next holder learns from `work` whether the command has finished, or was cut short.
    lock.release_or_keep(&mut guard, work).await;
    let _ = lock.socket.shutdown(Shutdown::Both);

    match lock.grant.loss {
        Some(why) if was_revoked => Err(ExitReason::running(format!(
            "the command was ended, because {:?} is lost: {why}",
            args.name
        ))),
        _ => Ok(code),
    }
}

/// How the guard treats a command under a lock.
fn rules_of(args: &LockArgs) -> Rules {
    Rules {
        grace: GRACE,
        passes_signals: true,
        linger: if args.keep_children { job::LINGER } else { LINGER },
        ends_leftovers: !args.keep_children,
    }
}

/// A lock that the peer has granted to this guard.
struct HeldLock<'a> {
    /// A second handle of the connection over which the grant's events arrive.
    socket: TcpStream,
    grant: GrantStream,
    /// Whether a handler has started this process for a state that has changed during the wait.
    is_input_outdated: bool,
    args: &'a LockArgs,
    /// The lock's path in the HTTP API.
    path: &'a str,
    client: &'a mut Client,
}

impl<'a> HeldLock<'a> {
    /// Claims the lock at `path`, and waits for its grant.
    ///
    /// # Errors
    ///
    /// If the peer refuses the claim, or the lock is lost at once.
    async fn take(
        args: &'a LockArgs,
        path: &'a str,
        client: &'a mut Client,
    ) -> Result<Self, ExitReason> {
        let granted = request_grant(args, path, client).await;
        let (events, socket) = granted.map_err(|error| refusal(args, &error))?;

        // The fencing token is 0 until the first event has arrived.
        let mut grant = GrantStream::new(events, args.lease());
        while grant.token == 0 && grant.loss.is_none() {
            grant.follow().await;
        }

        // If `on members` or `on key` has started this process, the command's input may have become
        // outdated during the wait, so that handler is asked. The lease's events are read
        // meanwhile.
        let mut check = pin!(input_check::is_outdated());
        let is_input_outdated = loop {
            tokio::select! {
                is_outdated = &mut check => break is_outdated,
                () = grant.follow() => {}
            }
        };

        // This process may have been suspended while the grant lay unread in its socket, and the
        // lock may have passed on since. So the peer has to confirm the grant.
        if grant.loss.is_none() {
            let holder = client.ask("GET", path, &Value::Null).await;
            if holder.map_err(|error| refusal(args, &error))?["token"] == grant.token {
                return Ok(Self { socket, grant, is_input_outdated, args, path, client });
            }
        }
        Err(ExitReason::running(format!(
            "{:?} was lost before the command began; try again",
            args.name
        )))
    }

    /// Releases the lock and fails if the command's input is outdated.
    async fn check_input(&mut self) -> Result<(), ExitReason> {
        if !self.is_input_outdated {
            return Ok(());
        }

        self.release(Work::NotBegun, ANSWER).await;
        Err(ExitReason::running(format!(
            "the command was not run, because the handler's state has changed during the wait for {:?}",
            self.args.name
        )))
    }

    /// Checks that the `outer` locks, inside whose commands this `lock` runs, are still held. It
    /// sends one request to the store with their grants, which the peer refuses with 412 if one is
    /// over. Then this releases its own lock, and fails.
    ///
    /// After any other answer, or none, the command runs. Its own requests to the store carry the
    /// outer grants too, so the peer checks them again each time.
    async fn check_outer_locks(&mut self, outer: &[OuterLock]) -> Result<(), ExitReason> {
        if outer.is_empty() || self.try_store(outer).await != Some(412) {
            return Ok(());
        }

        self.release(Work::NotBegun, ANSWER).await;
        let names: Vec<String> = outer.iter().map(|lock| format!("{:?}", lock.name)).collect();
        Err(ExitReason::running(format!(
            "the command was not run, because it is inside the lock {}, and the grant is over or of another network; {}",
            names.join(" and "),
            fence::about_locks()
        )))
    }

    /// Makes one request to the store under the grant and the `outer` locks. Returns the HTTP
    /// status if the request is refused soon. None after a success, without an answer, or if the
    /// lock is lost.
    async fn try_store(&mut self, outer: &[OuterLock]) -> Option<u16> {
        let path = format!(
            "/kvs/-?claim={}&token={}&outer={}",
            encoded(&self.args.name),
            self.grant.token,
            encoded(&text_of(outer))
        );

        let mut request = pin!(timeout(FIRST_REFUSAL, self.client.ask("GET", &path, &Value::Null)));
        while self.grant.loss.is_none() {
            tokio::select! {
                answer = &mut request => {
                    let Ok(Err(error)) = answer else { return None };
                    return error.status();
                }
                () = self.grant.follow() => {}
            }
        }
        None
    }

    /// The environment variables that describe the grant to the command, and to each
    /// `peer --attach` inside it. Their requests to the store then work only while the grant lasts.
    /// `outer` are the locks around this one.
    fn command_variables<'name>(
        &self,
        outer: &[OuterLock],
        check_variable: &'name str,
    ) -> Vec<(&'name str, String)> {
        vec![
            (CLAIM_TOKEN, self.grant.token.to_string()),
            (CLAIM_FENCE, self.args.name.clone()),
            (CLAIM_OUTER, text_of(outer)),
            (CLAIM_KEEPS_CHILDREN, self.args.keep_children.to_string()),
            (CLAIM_LAST_HOLDER, self.grant.last_holder.clone()),
            (CLAIM_INCOMPLETE, self.grant.is_incomplete.to_string()),
            // This variable has the address at which `lock` asks a surrounding handler whether its
            // input is outdated. It is cleared, because a nested `lock` is part of work that has
            // begun.
            (check_variable, String::new()),
        ]
    }

    /// Releases the lock after the command has ended. `--at-least` is the shortest time for which
    /// the lock stays taken after its grant. If some of that time is left, the peer gets it as a
    /// time to live instead, unless the command never began.
    async fn release_or_keep(&mut self, guard: &mut Guard, work: Work) {
        let at_least = if work == Work::NotBegun { Duration::ZERO } else { self.args.at_least };
        let kept_until = self.grant.since + at_least;
        let clock = self.grant.clock;
        let time_left = || kept_until.since(clock.now());

        // A time to live keeps the lock without this process, but is at most `LONGEST_LEASE`. So
        // this process holds the lock until the rest is that short, or until a signal.
        while time_left() > LONGEST_LEASE && self.grant.loss.is_none() {
            tokio::select! {
                () = self.grant.follow() => {}
                _ = guard.signalled() => break,
            }
        }

        // A lost lock with time left gets no request, so its lease runs out by itself.
        if self.grant.loss.is_none() && !time_left().is_zero() {
            // The time to live is rounded up to whole milliseconds.
            let ttl = time_left().clamp(SHORTEST_LEASE, LONGEST_LEASE).as_millis() + 1;
            let ttl = ttl.min(LONGEST_LEASE.as_millis());
            if let Err(error) = self.report_work("PUT", &format!("ttl={ttl}ms&"), work).await {
                warn("peer", &format!("{:?} is not kept for --at-least: {error}", self.args.name));
            }
        } else if time_left().is_zero() {
            // A lock may be lost because its peer hangs, so its release gets less time.
            let limit = if self.grant.loss.is_some() { LAST_RELEASE } else { ANSWER };
            self.release(work, limit).await;
        }
    }

    /// Requests the release of the lock, and waits at most for `limit`. A failure is ignored.
    async fn release(&mut self, work: Work, limit: Duration) {
        let _ = timeout(limit, self.report_work("DELETE", "", work)).await;
    }

    /// Sends a request about the grant: a release (`DELETE`) or a time to live (`PUT`). `query` is
    /// empty, or has further parameters and a final `&`.
    ///
    /// The request reports whether the command has finished its `work`. The next holder sees that
    /// as its `last_holder`: `released` or `lost`.
    async fn report_work(
        &mut self,
        method: &str,
        query: &str,
        work: Work,
    ) -> Result<Value, ClientError> {
        let outcome = match work {
            Work::Finished => "finished=true",
            Work::Unfinished => "finished=false",
            // This grant does not count, so the next holder gets the same `last_holder` as this
            // one.
            Work::NotBegun => "used=false",
        };
        let path = format!("{}?{query}token={}&{outcome}", self.path, self.grant.token);
        self.client.ask(method, &path, &Value::Null).await
    }
}

/// The locks inside whose commands this process runs, the outermost first. The `lock` around
/// this one has passed them in environment variables.
pub(super) fn outer_locks() -> Result<Vec<OuterLock>, ExitReason> {
    let name = variable(CLAIM_FENCE);
    if name.is_empty() {
        return Ok(Vec::new());
    }

    // One variable lists the locks further out.
    let further_out = variable(CLAIM_OUTER);
    let mut locks = Vec::new();
    if !further_out.is_empty() {
        locks = serde_json::from_str(&further_out).map_err(|_| garbled(CLAIM_OUTER))?;
    }

    // The nearest lock has a variable for each of its fields.
    let token = variable(CLAIM_TOKEN).parse().map_err(|_| garbled(CLAIM_TOKEN))?;
    let keeps_children = variable(CLAIM_KEEPS_CHILDREN) == "true";
    locks.push(OuterLock { name: name.into(), token, keeps_children });
    Ok(locks)
}

/// The error for a variable of an outer lock that cannot be parsed.
fn garbled(name: &str) -> ExitReason {
    ExitReason::running(format!("the command was not run, because {}", fence::about_garbled(name)))
}

/// Returns when the guard should stop waiting for the answer to its claim at `path`.
///
/// A peer that runs ends the claim itself, some time after `wait` that follows its distance to the
/// seeds. So once `wait` is over, this returns only if the peer hangs, or after [`LATE_ANSWER`].
/// That limit covers a proxy that holds the claim back.
async fn until_silent(mut client: Client, path: &str, wait: Duration) {
    sleep(wait).await;

    // The limit is counted in two halves, and the claim's state is read after each.
    let mut halves = 0;
    while halves < 2 {
        let hangs = timeout(LATE_ANSWER / 2, until_health_is_silent(&mut client)).await.is_ok();
        if hangs {
            return;
        }

        // A wait for the writes of the last holders does not count, so the limit begins anew.
        let holder = timeout(ANSWER, client.ask("GET", path, &Value::Null)).await;
        let waits_for_data = matches!(holder, Ok(Err(error)) if error.field("missing").is_some());
        halves = if waits_for_data { 0 } else { halves + 1 };
    }
}

/// Requests `/health` again and again. Returns when the peer does not answer in time.
async fn until_health_is_silent(client: &mut Client) {
    loop {
        sleep(HEALTH_CHECK).await;
        let health = client.ask("GET", "/health", &Value::Null);
        if timeout(ANSWER - HEALTH_CHECK, health).await.is_err() {
            return;
        }
    }
}

/// The parameters that set how the claim waits for the writes of the last holders.
fn data_parameters(args: &LockArgs) -> String {
    let mut parameters = String::new();
    if args.unordered {
        parameters += "&unordered=true";
    }
    if args.require_data {
        parameters += "&require-data=true";
    }
    if let Some(limit) = args.data_wait {
        parameters += &format!("&data-wait={}ms", limit.as_millis());
    }
    parameters
}

/// Requests the lock. Returns the stream of events about the grant, and a second handle of its
/// socket for the command to inherit. The peer renews the lock while that socket is open, even if
/// this process is killed.
async fn request_grant(
    args: &LockArgs,
    path: &str,
    client: &mut Client,
) -> Result<(Events, TcpStream), ClientError> {
    let wait = args.wait.as_millis();
    let lease = args.lease().as_millis();
    let data = data_parameters(args);

    // With `hold=lease` the lock outlasts a closed connection, because a proxy may close it while
    // the command still runs.
    client.put_for_events(&format!("{path}?hold=lease&wait={wait}ms&lease={lease}ms{data}")).await
}

/// Converts the error of a claim into the message and the exit code of `lock`. If another claim
/// holds the lock, it prints that message itself, and returns `--conflict-exit-code`.
fn refusal(args: &LockArgs, error: &ClientError) -> ExitReason {
    let Failure { text, is_mistake } = failure_of(error);

    // The peer has waited in vain for the writes of the lock's last holders.
    if error.status() == Some(503)
        && let Some(missing) = missing_writes(error)
    {
        let advice = advice_on_missing_writes(args, &missing);
        return ExitReason::running(format!(
            "the command was not run, because {LACKS_WHAT} {:?}: {missing}; {advice}",
            args.name
        ));
    }

    // A peer of 0.2.0 sends no code, but names the holder.
    let is_held = has_code(error, Code::LockHeld) || error.field("holder").is_some();
    let advice = if is_held && args.wait.is_zero() { "; --wait waits for it" } else { "" };
    let text = format!("cannot lock {:?}: {text}{advice}", args.name);
    if !is_held {
        return ExitReason::from(Failure { text, is_mistake });
    }

    // With the exit code 0 nothing is printed, because cron would send a mail for each line.
    if args.conflict_exit_code != 0 {
        warn("peer", &text);
    }
    ExitReason::Code(args.conflict_exit_code)
}

/// The writes of the last holders that the peer lacks, if its error lists any.
fn missing_writes(error: &ClientError) -> Option<MissingWrites> {
    let missing = error.field("missing")?;
    let addresses = |name: &str| {
        all(&missing[name]).iter().filter_map(|address| address.as_str()?.parse().ok()).collect()
    };
    Some(MissingWrites {
        count: missing["writes"].as_u64()?,
        writers: addresses("writers"),
        silent: addresses("silent"),
        are_lost: error.field("lost_writes").is_some(),
        are_writers_back: error.field("writers_back").is_some(),
    })
}

/// The user's next step after a claim has failed for lack of writes.
fn advice_on_missing_writes(args: &LockArgs, missing: &MissingWrites) -> String {
    let give_up = give_up_line(&args.attach, &args.name);
    if !args.require_data {
        "a longer --data-wait waits for it".to_owned()
    } else if missing.are_writers_back {
        format!("go on without those writes: {give_up}")
    } else {
        format!("try again once that member is back, or go on without those writes: {give_up}")
    }
}

/// A grant, as the peer's stream of events shows it. Each event reports how long the lease lasts.
struct GrantStream {
    /// None once the stream has ended.
    events: Option<Events>,
    clock: Clock,
    lease: Duration,
    /// The fencing token. 0 before the first event.
    token: u64,
    /// The field `last_holder` of the first event.
    last_holder: String,
    /// Whether the peer may lack writes of the last holders.
    is_incomplete: bool,
    /// Time of the first event.
    since: Time,
    last_event: Option<EventTimes>,
    /// The end of the lease, by `clock`.
    valid_until: Time,
    /// Why the lock is lost. None while it is held.
    loss: Option<&'static str>,
}

/// The time of an event, by this machine's clock and by the peer's.
#[derive(Clone, Copy)]
struct EventTimes {
    /// The latest time at which the event can have been sent.
    sent: Time,
    /// Its field `held_ms`: how long the peer had held the lock then.
    held: Duration,
}

impl GrantStream {
    fn new(events: Events, lease: Duration) -> Self {
        Self {
            events: Some(events),
            clock: Clock::start(),
            lease,
            token: 0,
            last_holder: String::new(),
            is_incomplete: false,
            since: Time::default(),
            last_event: None,
            valid_until: Time::default(),
            loss: None,
        }
    }

    /// Updates the end of the lease from one of the peer's events about the held lock. The first
    /// event also describes the grant. An event without a token and times is ignored.
    fn apply(&mut self, event: &Event) {
        let data: Value = serde_json::from_str(&event.data).unwrap_or_default();
        let Some(token) = data["token"].as_u64() else { return };
        let Some(left) = data["left_ms"].as_u64().map(Duration::from_millis) else { return };
        let Some(held) = data["held_ms"].as_u64().map(Duration::from_millis) else { return };
        let now = self.clock.now();

        if self.last_event.is_none() {
            self.token = token;
            self.since = now;
            self.last_holder = data["last_holder"].as_str().unwrap_or("unknown").to_owned();
            self.is_incomplete = data["incomplete"] == true;
        }

        // `left` counts from the sending of the event, which may have waited in a buffer. `held`,
        // the peer's time since the grant, reveals such a delay.
        let sent = self.latest_sending_time(now, held);
        self.last_event = Some(EventTimes { sent, held });
        self.valid_until = sent + left;

        if event.kind == "lost" {
            self.loss.get_or_insert("the peer has lost or released it");
        }
    }

    /// The latest time at which the peer can have sent an event that arrives `now`.
    ///
    /// An event that has waited in a buffer is older than it seems. The event before it shows that:
    /// the difference of their `held` is the time that has passed between them at the peer.
    fn latest_sending_time(&self, now: Time, held: Duration) -> Time {
        let Some(last) = self.last_event else { return now };
        let gap = held.saturating_sub(last.held) + Duration::from_millis(1);
        (last.sent + gap.mul_f64(MAX_DRIFT)).min(now)
    }
}

impl Permit for GrantStream {
    /// Counts the lock as lost shortly before its lease ends, so that the command has ended before
    /// another claim gets the lock.
    fn check(&mut self) -> Option<Signal> {
        let left = self.valid_until.since(self.clock.now());
        if left <= self.lease / TERMINATE_SHARE {
            self.loss.get_or_insert(
                "its lease was not renewed; are the peer and a quorum of seeds running?",
            );
        }

        let signal = if left <= self.lease / KILL_SHARE { Signal::Kill } else { Signal::Terminate };
        self.loss.is_some().then_some(signal)
    }

    /// Waits for the next event, and applies it.
    async fn follow(&mut self) {
        let Some(events) = &mut self.events else { return std::future::pending().await };
        match events.next().await {
            Ok(Some(event)) => self.apply(&event),
            Ok(None) | Err(_) => {
                self.events = None;
                self.loss.get_or_insert("the connection to the peer has ended");
            }
        }
    }
}
