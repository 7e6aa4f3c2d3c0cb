//! `peer --attach ADDR lock NAME -- COMMAND...`: a command that runs while its peer holds a name
//! (docs/reference/console.md).
//!
//! The guard (`supervisor`) holds the name over one connection. It and its parent each end the command and
//! its children if the other one is killed. The command inherits the connection, so the name is not released
//! while it runs even if both are killed.

use std::ffi::OsString;
use std::net::Shutdown;
use std::pin::pin;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::exit_reason::{ExitReason, warn};
use super::supervisor::{
    CHECK, End, Guard, INTERRUPTED, Permit, RARE_CHECK, Rules, exit_with, guard_command,
};
use super::{input_check, job};
use crate::client::{Client, ClientError, Event, Events, encoded};
use crate::clock::Clock;
use crate::config::{
    CLAIM_FENCE, CLAIM_INCOMPLETE, CLAIM_KEEPS_CHILDREN, CLAIM_LAST_HOLDER, CLAIM_OUTER,
    CLAIM_TOKEN, LockArgs,
};
use crate::console::Failure;
use crate::os::{Interrupts, Signal, SignalListener, start_guard};
use crate::outer_lock::OuterLock;
use crate::proto::base::time::Time;
use crate::proto::machine::claims::{MissingWrites, Work};
use crate::proto::message::claims::LEASES;

/// Time in which the children of a command that has ended may finish, such as a `gzip` of its output.
const LINGER: Duration = Duration::from_secs(1);
/// Time for the release of a name that may be lost. The peer may hang.
const LAST_RELEASE: Duration = Duration::from_millis(500);
/// Time for the answer to the request of [`try_store`]. The peer holds it back while a member is silent.
const FIRST_REFUSAL: Duration = Duration::from_millis(500);
/// Longest time between SIGTERM and SIGKILL.
const GRACE: Duration = Duration::from_secs(2);
/// Shares of the lease that are left when the command gets SIGTERM, and SIGKILL. With working seeds
/// more than two thirds are left.
const TERMINATE_SHARE: u32 = 4;
const KILL_SHARE: u32 = 8;
/// Factor by which this machine's clock may be faster than the peer's.
const MAX_DRIFT: f64 = 1.05;
/// Time in which the peer has to answer a request that needs no seed.
const ANSWER: Duration = Duration::from_secs(5);
/// Interval of the checks that the peer runs, while a claim takes longer than `--wait`.
const HEALTH_CHECK: Duration = Duration::from_secs(1);
/// Longest time by which a claim may exceed `--wait`, unless it waits for data. A peer at the greatest distance from its
/// seeds needs up to 26 s for the grant, and as long to confirm it.
const LATE_ANSWER: Duration = Duration::from_secs(60);
/// The start of the error with which a peer of an earlier release refuses a parameter.
const UNKNOWN_PARAMETER: &str = "unknown query parameter";
/// Words in the peer's errors: about a claim that waits for data, and about one that waits no longer.
const WAITS_FOR_DATA: &str = "waits for data";
const LACKS_DATA: &str = "this peer may lack writes";
const LACKS_WHAT: &str = "the peer may lack what was written by the last holders of";
/// The way on after `--require-data` has refused a run, if waiting does not help.
const GIVE_UP: &str = "run lock once without --require-data to give those writes up";
/// The way on for a process that has only inherited the variables of a lock.
const LEAVE_FENCE: &str =
    "unset RUMORMILL_CLAIM_FENCE if this process is no part of that lock's work";

/// Runs the command under the lock. `words` are the arguments of this process.
///
/// Only the guard makes the `client`, because the token may come from a pipe, which can be read once.
pub(super) fn run(
    args: &LockArgs,
    words: &[OsString],
    client: impl FnOnce() -> Result<Client, Failure>,
) -> Result<(), ExitReason> {
    exit_with(async {
        match args.guard_of {
            None => wait_for_guard(words).await,
            Some(parent) => {
                let this = Guard::new(parent)?;
                guard(args, this, client().map_err(ExitReason::of_failure)?).await
            }
        }
    })
}

/// Starts the guard, passes signals on to it, and returns its exit code.
async fn wait_for_guard(words: &[OsString]) -> Result<u8, ExitReason> {
    let (mut interrupts, mut is_interrupted) = (Interrupts::new()?, false);
    let (mut terminate, mut child) =
        (SignalListener::new(Signal::Terminate)?, SignalListener::new(Signal::ChildEnded)?);
    let mut command = guard_command()?;
    command.arg(format!("--guard-of={}", std::process::id())).args(words.iter().skip(1));
    let mut guard = start_guard(&mut command, true)?;
    loop {
        guard.reap();
        // A guard that was killed has left the command behind.
        if let Some(code) = guard.code
            && !(guard.was_killed && guard.signal_all(Signal::Kill))
        {
            if is_interrupted && code == INTERRUPTED {
                interrupts.end_process();
            }
            return Ok(code);
        }
        tokio::select! {
            biased;
            Some(interrupt) = interrupts.recv() => {
                is_interrupted = true;
                guard.signal_child(interrupt);
            }
            _ = terminate.recv() => guard.signal_child(Signal::Terminate),
            _ = child.recv() => {}
            () = sleep(if guard.was_killed { CHECK } else { RARE_CHECK }) => {}
        }
    }
}

/// Makes one request to the store under the grant and the `outer` locks. Returns the status if that is refused soon.
async fn try_store(
    client: &mut Client,
    name: &str,
    outer: &[OuterLock],
    grant: &mut GrantStream,
) -> Option<u16> {
    let mut path = format!("/kvs/-?claim={}&token={}", encoded(name), grant.token);
    if !outer.is_empty() {
        path += &format!("&outer={}", encoded(&text_of(outer)));
    }
    let mut request = pin!(timeout(FIRST_REFUSAL, client.ask("GET", &path, &Value::Null)));
    while grant.loss.is_none() {
        tokio::select! {
            answer = &mut request => return answer.ok()?.err()?.status(),
            () = grant.follow() => {}
        }
    }
    None
}

/// The fenced locks under which this process runs.
fn outer_locks() -> Result<Vec<OuterLock>, ExitReason> {
    let variable = |name| std::env::var_os(name).unwrap_or_default().to_string_lossy().into_owned();
    let garbled = |name| {
        ExitReason::running(format!(
            "the command was not run, because {name} is {:?}; pass it on as lock has set it, or {LEAVE_FENCE}",
            variable(name)
        ))
    };
    let (name, outer, mut locks) = (variable(CLAIM_FENCE), variable(CLAIM_OUTER), Vec::new());
    if name.is_empty() {
        return Ok(locks);
    }
    if !outer.is_empty() {
        locks = serde_json::from_str(&outer).map_err(|_| garbled(CLAIM_OUTER))?;
    }
    let token = variable(CLAIM_TOKEN).parse().map_err(|_| garbled(CLAIM_TOKEN))?;
    locks.push(OuterLock {
        name: name.into(),
        token,
        keeps_children: variable(CLAIM_KEEPS_CHILDREN) == "true",
    });
    Ok(locks)
}

/// The value of [`CLAIM_OUTER`] for these locks.
fn text_of(locks: &[OuterLock]) -> String {
    let entry = |OuterLock { name, token, keeps_children }: &OuterLock| match keeps_children {
        true => json!([name, token, true]),
        false => json!([name, token]),
    };
    if locks.is_empty() {
        String::new()
    } else {
        locks.iter().map(entry).collect::<Value>().to_string()
    }
}

/// Takes the name, runs the command, and gives the name up. Returns the command's exit code.
async fn guard(args: &LockArgs, mut guard: Guard, mut client: Client) -> Result<u8, ExitReason> {
    let path = format!("/claims/{}", encoded(&args.name));
    let mut outer = outer_locks()?;
    let hangs = until_silent(client.clone(), &path, args.wait);
    let (mut grant, socket, is_outdated) = tokio::select! {
        granted = take(args, &path, &mut client) => granted?,
        () = hangs => {
            let text = format!("cannot lock {:?}: the peer does not answer", args.name);
            return Err(ExitReason::running(text));
        }
        code = guard.cancelled() => return Ok(code),
    };
    let token = grant.token;
    let was_lost = grant.last_holder == "lost";
    let ask = async |client: &mut Client, method, query: &str, work: Work| {
        let path = format!("{path}?{query}token={token}");
        let is_finished = work == Work::Finished || work == Work::NotBegun && !was_lost;
        let unused = (work == Work::NotBegun).then(|| format!("{path}&used=false"));
        // Release 0.1.3 knows only `finished`, and earlier ones know no last holder.
        for path in unused.into_iter().chain([format!("{path}&finished={is_finished}")]) {
            match client.ask(method, &path, &Value::Null).await {
                Err(error) if is_unknown_parameter(&error) => {}
                answer => return answer,
            }
        }
        client.ask(method, &path, &Value::Null).await
    };
    // A peer of release 0.1.3 gives a claim that requires the data an incomplete grant all the same.
    let obstacle = if is_outdated {
        Some("the handler's state has changed during the wait for")
    } else {
        (args.require_data && grant.is_incomplete).then_some(LACKS_WHAT)
    };
    if let Some(obstacle) = obstacle {
        let _ = timeout(ANSWER, ask(&mut client, "DELETE", "", Work::NotBegun)).await;
        return Err(ExitReason::running(format!(
            "the command was not run, because {obstacle} {:?}",
            args.name
        )));
    }
    if !outer.is_empty() {
        match try_store(&mut client, &args.name, &outer, &mut grant).await {
            // A peer of release 0.1.6 knows no lock that keeps children.
            Some(400) => outer.iter_mut().for_each(|lock| lock.keeps_children = false),
            Some(412) => {
                let _ = timeout(ANSWER, ask(&mut client, "DELETE", "", Work::NotBegun)).await;
                let names: Vec<String> =
                    outer.iter().map(|lock| format!("{:?}", lock.name)).collect();
                return Err(ExitReason::running(format!(
                    "the command was not run, because it is inside the lock {}, and the grant is over or of another network; {LEAVE_FENCE}",
                    names.join(" and ")
                )));
            }
            _ => {}
        }
    }
    // A lock inside a fenced one is fenced too.
    let is_fenced = args.fenced || !outer.is_empty();
    if grant.is_incomplete && !args.unordered {
        let (name, lacks) = (&args.name, "the peer may lack what the last holders of");
        let then = match is_fenced {
            true => "the store refuses the command meanwhile",
            false => "this run gives up those writes that no member has",
        };
        warn("peer", &format!("{lacks} {name:?} wrote; {then}; --require-data runs nothing then"));
        if is_fenced {
            // Otherwise a command that ends before its first request would give the missing writes up. The request
            // counts once it has arrived.
            try_store(&mut client, name, &[], &mut grant).await;
        }
    }
    guard.parent.pass_on(&socket)?;
    let (linger, ends_leftovers) =
        if args.keep_children { (job::LINGER, false) } else { (LINGER, true) };
    let rules = Rules { grace: GRACE, passes_signals: true, linger, ends_leftovers };
    let fence = if is_fenced { args.name.clone() } else { String::new() };
    // A lock inside the command is a part of a run that has begun.
    let check = input_check::variable();
    let mut variables = vec![
        (CLAIM_TOKEN, token.to_string()),
        (CLAIM_FENCE, fence),
        (CLAIM_OUTER, text_of(&outer)),
        (CLAIM_LAST_HOLDER, grant.last_holder.clone()),
        (CLAIM_INCOMPLETE, grant.is_incomplete.to_string()),
        (&check, String::new()),
    ];
    // A program of release 0.1.6 warns of this variable, so it is set only if needed.
    if is_fenced && args.keep_children || std::env::var_os(CLAIM_KEEPS_CHILDREN).is_some() {
        variables.push((CLAIM_KEEPS_CHILDREN, args.keep_children.to_string()));
    }
    let End { code, was_revoked, work } =
        guard.run(&args.command, &variables, &rules, &mut grant).await;
    // A time to live keeps the name without this process, but only for as long as a lease.
    let at_least = if work == Work::NotBegun { Duration::ZERO } else { args.at_least };
    let (clock, kept_until) = (grant.clock, grant.since + at_least);
    let rest = || kept_until.since(clock.now());
    while rest() > LEASES.1 && grant.loss.is_none() {
        tokio::select! {
            () = grant.follow() => {}
            _ = guard.signalled() => break,
        }
    }
    if grant.loss.is_none() && !rest().is_zero() {
        let ttl = rest().clamp(LEASES.0, LEASES.1).as_millis() + 1;
        let ttl = ttl.min(LEASES.1.as_millis());
        if let Err(error) = ask(&mut client, "PUT", &format!("ttl={ttl}ms&"), work).await {
            warn("peer", &format!("{:?} is not kept for --at-least: {error}", args.name));
        }
    } else if rest().is_zero() {
        let limit = grant.loss.map_or(ANSWER, |_| LAST_RELEASE);
        let _ = timeout(limit, ask(&mut client, "DELETE", "", work)).await;
    }
    let _ = socket.shutdown(Shutdown::Both);
    match grant.loss {
        Some(why) if was_revoked => Err(ExitReason::running(format!(
            "the command was ended, because {:?} is lost: {why}",
            args.name
        ))),
        _ => Ok(code),
    }
}

/// Ends if the peer hangs once `wait` is over. A peer that runs ends the claim itself, after a time that
/// follows its distance to the seeds. [`LATE_ANSWER`] covers a proxy that holds the claim back.
async fn until_silent(mut client: Client, path: &str, wait: Duration) {
    sleep(wait).await;
    let mut halves = 0;
    while halves < 2 {
        let is_silent = async {
            loop {
                sleep(HEALTH_CHECK).await;
                let health = client.ask("GET", "/health", &Value::Null);
                if timeout(ANSWER - HEALTH_CHECK, health).await.is_err() {
                    break;
                }
            }
        };
        if timeout(LATE_ANSWER / 2, is_silent).await.is_ok() {
            return;
        }
        let holder = timeout(ANSWER, client.ask("GET", path, &Value::Null)).await;
        let waits_for_data =
            matches!(holder, Ok(Err(error)) if error.to_string().contains(WAITS_FOR_DATA));
        halves = if waits_for_data { 0 } else { halves + 1 };
    }
}

fn is_unknown_parameter(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused { status: 400, reason } if reason.starts_with(UNKNOWN_PARAMETER))
}

/// The parameters that say how the claim waits for the writes of the last holders.
fn data_parameters(args: &LockArgs) -> String {
    let flags = [(args.unordered, "&unordered=true"), (args.require_data, "&require-data=true")];
    let flags = flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag.to_owned());
    flags.chain(args.data_wait.map(|limit| format!("&data-wait={}ms", limit.as_millis()))).collect()
}

/// Waits for the name. Also returns whether the input from a handler is outdated by then.
async fn take(
    args: &LockArgs,
    path: &str,
    client: &mut Client,
) -> Result<(GrantStream, std::net::TcpStream, bool), ExitReason> {
    let refused = |error: ClientError| {
        let Failure { text, is_mistake } = Failure::from(&error);
        if let Some((_, missing)) =
            text.strip_prefix(LACKS_DATA).and_then(|rest| rest.split_once(": "))
        {
            let advice = match args.require_data {
                true if missing.contains(MissingWrites::WRITERS_BACK) => GIVE_UP.to_owned(),
                true => format!("try again once that member is back, or {GIVE_UP}"),
                false => "a longer --data-wait waits for it".to_owned(),
            };
            let text = format!(
                "the command was not run, because {LACKS_WHAT} {:?}: {missing}; {advice}",
                args.name
            );
            return ExitReason::running(text);
        }
        let is_held = error.status() == Some(409) && !text.contains("no seeds");
        let advice = if is_held && args.wait.is_zero() { "; --wait waits for it" } else { "" };
        let text = format!("cannot lock {:?}: {text}{advice}", args.name);
        match args.conflict_exit_code {
            // cron would send a mail for each line.
            0 if is_held => ExitReason::Code(0),
            code if is_held => {
                warn("peer", &text);
                ExitReason::Code(code)
            }
            _ => ExitReason::of_failure(Failure { text, is_mistake }),
        }
    };
    let (wait, lease) = (args.wait.as_millis(), args.lease().as_millis());
    let request = |hold| format!("{path}?hold={hold}&wait={wait}ms&lease={lease}ms");
    let mut granted = client.put_for_events(&(request("lease") + &data_parameters(args))).await;
    if granted.as_ref().is_err_and(is_unknown_parameter) {
        granted = client.put_for_events(&request("lease")).await;
    }
    // A peer of an earlier release frees the name when the connection closes.
    if granted.as_ref().is_err_and(|error| error.to_string() == "hold can only be connection") {
        granted = client.put_for_events(&request("connection")).await;
    }
    let (events, socket) = granted.map_err(refused)?;
    let mut grant = GrantStream::new(events, args.lease());
    while grant.token == 0 && grant.loss.is_none() {
        grant.follow().await;
    }
    let mut check = pin!(input_check::is_outdated());
    let is_outdated = loop {
        tokio::select! {
            is_outdated = &mut check => break is_outdated,
            () = grant.follow() => {}
        }
    };
    // This process may have been stopped while the grant waited in its socket.
    if grant.loss.is_some()
        || client.ask("GET", path, &Value::Null).await.map_err(refused)?["token"] != grant.token
    {
        return Err(ExitReason::running(format!(
            "{:?} was lost before the command began; try again",
            args.name
        )));
    }
    Ok((grant, socket, is_outdated))
}

/// The claim, as its stream of events shows it.
struct GrantStream {
    /// None once the stream has ended.
    events: Option<Events>,
    clock: Clock,
    lease: Duration,
    /// 0 before the first event.
    token: u64,
    /// The field `last_holder` of the first event.
    last_holder: String,
    is_incomplete: bool,
    /// Time of the first event.
    since: Time,
    /// The latest time at which the last event can have been sent, and its `held_ms`.
    sent: Option<(Time, Duration)>,
    valid_until: Time,
    /// Why the name is lost.
    loss: Option<&'static str>,
}

impl GrantStream {
    fn new(events: Events, lease: Duration) -> Self {
        let (clock, never) = (Clock::start(), Time::default());
        Self {
            events: Some(events),
            clock,
            lease,
            token: 0,
            last_holder: String::new(),
            is_incomplete: false,
            since: never,
            sent: None,
            valid_until: never,
            loss: None,
        }
    }

    fn apply(&mut self, event: &Event) {
        let data: Value = serde_json::from_str(&event.data).unwrap_or_default();
        let (Some(token), Some(left), Some(held)) =
            (data["token"].as_u64(), data["left_ms"].as_u64(), data["held_ms"].as_u64())
        else {
            return;
        };
        let (now, held) = (self.clock.now(), Duration::from_millis(held));
        // An event that has waited in a buffer is older than it seems. The one before it shows that.
        let after = |(sent, before): (Time, Duration)| {
            sent + (held.saturating_sub(before) + Duration::from_millis(1)).mul_f64(MAX_DRIFT)
        };
        let sent = self.sent.map_or(now, after).min(now);
        if self.sent.replace((sent, held)).is_none() {
            (self.token, self.since) = (token, now);
            self.last_holder = data["last_holder"].as_str().unwrap_or("unknown").to_owned();
            self.is_incomplete = data["incomplete"] == true;
        }
        self.valid_until = sent + Duration::from_millis(left);
        if event.kind == "lost" {
            self.loss.get_or_insert("the peer has lost or released it");
        }
    }
}

impl Permit for GrantStream {
    fn check(&mut self) -> Option<Signal> {
        let left = self.valid_until.since(self.clock.now());
        if left <= self.lease / TERMINATE_SHARE {
            self.loss.get_or_insert(
                "its lease was not renewed; are the peer and a quorum of seeds running?",
            );
        }
        self.loss
            .map(|_| if left <= self.lease / KILL_SHARE { Signal::Kill } else { Signal::Terminate })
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
