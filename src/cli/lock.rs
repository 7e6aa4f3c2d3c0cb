//! `peer --attach ADDR lock NAME -- COMMAND...`: a command that runs while its peer holds a name
//! (docs/reference/console.md).
//!
//! The process that the user has started only waits for a second one, the guard. The guard holds the
//! name over one connection, and runs the command. Each of the two ends the command and its children if
//! the other one is killed. The command inherits the connection, so the name is not released while it
//! runs even if both are killed.

use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::net::Shutdown;
use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::exit_reason::{ExitReason, warn};
use crate::client::{Client, ClientError, Event, Events, encoded};
use crate::clock::Clock;
use crate::config::{CLAIM_TOKEN, LockArgs};
use crate::console::Failure;
use crate::os::{GuardedParent, Signal, SignalListener, start_guard};
use crate::proto::base::time::Time;
use crate::proto::message::claims::LEASES;

/// Interval at which the guard checks its deadlines and its parent. A timer would not count the time
/// for which the machine sleeps.
const CHECK: Duration = Duration::from_millis(10);
/// Longest time between SIGTERM and SIGKILL.
const GRACE: Duration = Duration::from_secs(2);
/// Shares of the lease that are left when the command gets SIGTERM, and SIGKILL. With working seeds
/// more than two thirds are left.
const TERMINATE_SHARE: u32 = 4;
const KILL_SHARE: u32 = 8;
/// Factor by which this machine's clock may be faster than the peer's.
const MAX_DRIFT: f64 = 1.05;
/// Time after `--wait` in which the peer has to answer.
const ANSWER: Duration = Duration::from_secs(5);

/// Runs the command under the lock. `words` are the arguments of this process.
pub(super) fn run(args: &LockArgs, words: &[OsString], client: Client) -> Result<(), ExitReason> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let code = runtime.block_on(async {
        let signals = Signals::new()?;
        match args.guard_of {
            None => wait_for_guard(words, signals).await,
            Some(parent) => guard(args, &GuardedParent::new(parent)?, client, signals).await,
        }
    })?;
    if code == 0 { Ok(()) } else { Err(ExitReason::Code(code)) }
}

struct Signals {
    terminate: SignalListener,
    interrupt: SignalListener,
    child: SignalListener,
}

impl Signals {
    fn new() -> io::Result<Self> {
        Ok(Self {
            terminate: SignalListener::new(Signal::Terminate)?,
            interrupt: SignalListener::new(Signal::Interrupt)?,
            child: SignalListener::new(Signal::ChildEnded)?,
        })
    }

    /// Waits for a signal to pass on. None if a child has ended, or it is time for a check.
    async fn next(&mut self) -> Option<Signal> {
        tokio::select! {
            _ = self.terminate.recv() => Some(Signal::Terminate),
            _ = self.interrupt.recv() => Some(Signal::Interrupt),
            _ = self.child.recv() => None,
            () = sleep(CHECK) => None,
        }
    }

    /// Waits for a signal, or for the end of `parent`. Returns the exit code for it.
    async fn cancelled(&mut self, parent: &GuardedParent) -> u8 {
        loop {
            // A shell reports 128 and the number of SIGINT, SIGTERM or SIGHUP.
            match self.next().await {
                Some(Signal::Interrupt) => return 130,
                Some(_) => return 143,
                None if parent.has_ended() => return 129,
                None => {}
            }
        }
    }
}

/// Starts the guard, passes signals on to it, and returns its exit code.
async fn wait_for_guard(words: &[OsString], mut signals: Signals) -> Result<u8, ExitReason> {
    let mut command = Command::new(std::env::current_exe()?);
    command.arg(format!("--guard-of={}", std::process::id())).args(words.iter().skip(1));
    let mut guard = start_guard(&mut command)?;
    while guard.reap() {
        if guard.code.is_some() {
            // The guard was killed, and has left the command behind.
            guard.signal_all(Signal::Kill);
        }
        if let Some(signal) = signals.next().await {
            guard.signal_child(signal);
        }
    }
    Ok(guard.code.unwrap_or(1))
}

/// Takes the name, runs the command, and gives the name up. Returns the command's exit code.
async fn guard(
    args: &LockArgs,
    parent: &GuardedParent,
    mut client: Client,
    mut signals: Signals,
) -> Result<u8, ExitReason> {
    let path = format!("/claims/{}", encoded(&args.name));
    let silent =
        |_| ExitReason::running(format!("cannot lock {:?}: the peer does not answer", args.name));
    let (mut grant, socket) = tokio::select! {
        granted = timeout(args.wait + ANSWER, take(args, &path, &mut client)) => {
            granted.map_err(silent)??
        }
        code = signals.cancelled(parent) => return Ok(code),
    };
    parent.pass_on(&socket)?;
    let outcome = run_command(args, parent, &mut grant, &mut signals).await;
    // A time to live keeps the name without this process, but only for as long as a lease.
    let (clock, kept_until) = (grant.clock, grant.since + args.at_least);
    let rest = || kept_until.since(clock.now());
    while rest() > LEASES.1 && grant.loss.is_none() {
        tokio::select! {
            () = grant.follow() => {}
            _ = signals.terminate.recv() => break,
            _ = signals.interrupt.recv() => break,
        }
    }
    let token = grant.token;
    if grant.loss.is_none() && !rest().is_zero() {
        let ttl = rest().clamp(LEASES.0, LEASES.1).as_millis() + 1;
        let ttl = ttl.min(LEASES.1.as_millis());
        if let Err(error) =
            client.ask("PUT", &format!("{path}?ttl={ttl}ms&token={token}"), &Value::Null).await
        {
            warn("peer", &format!("{:?} is not kept for --at-least: {error}", args.name));
        }
    } else if grant.loss.is_none() {
        // Closing the connection releases the name too, but perhaps after this process has ended.
        let _ = client.ask("DELETE", &format!("{path}?token={token}"), &Value::Null).await;
    }
    let _ = socket.shutdown(Shutdown::Both);
    outcome
}

/// Waits for the name.
async fn take(
    args: &LockArgs,
    path: &str,
    client: &mut Client,
) -> Result<(Grant, std::net::TcpStream), ExitReason> {
    let refused = |error: ClientError| {
        let Failure { text, is_mistake } = Failure::from(&error);
        let advice = if error.status() == Some(409) && args.wait.is_zero() {
            "; --wait waits for it"
        } else {
            ""
        };
        let advice = if text.contains("no seeds") { "" } else { advice };
        ExitReason::of_failure(Failure {
            text: format!("cannot lock {:?}: {text}{advice}", args.name),
            is_mistake,
        })
    };
    let (wait, lease) = (args.wait.as_millis(), args.lease().as_millis());
    let request = format!("{path}?hold=connection&wait={wait}ms&lease={lease}ms");
    let (events, socket) = client.put_for_events(&request).await.map_err(refused)?;
    let mut grant = Grant::new(events);
    while grant.token == 0 && grant.loss.is_none() {
        grant.follow().await;
    }
    // This process may have been stopped while the grant waited in its socket.
    if grant.loss.is_some()
        || client.ask("GET", path, &Value::Null).await.map_err(refused)?["token"] != grant.token
    {
        return Err(ExitReason::running(format!(
            "{:?} was lost before the command began; try again",
            args.name
        )));
    }
    Ok((grant, socket))
}

/// Runs the command until it and all its children have ended. They are ended if the name is about to be
/// lost, if `parent` is killed, or if the command leaves children behind.
async fn run_command(
    args: &LockArgs,
    parent: &GuardedParent,
    grant: &mut Grant,
    signals: &mut Signals,
) -> Result<u8, ExitReason> {
    let Some((program, arguments)) = args.command.split_first() else { return Ok(0) };
    let mut command = Command::new(program);
    command.args(arguments).env(CLAIM_TOKEN, grant.token.to_string());
    let mut running = match parent.spawn(&mut command) {
        Ok(running) => running,
        Err(error) => {
            warn("peer", &format!("cannot run {}: {error}", program.display()));
            return Ok(if error.kind() == ErrorKind::NotFound { 127 } else { 126 });
        }
    };
    let (mut kill_at, mut loss) = (None, None);
    while running.reap() {
        let (now, left) = (grant.clock.now(), grant.left());
        if left <= args.lease() / TERMINATE_SHARE {
            grant.loss.get_or_insert(
                "its lease was not renewed; are the peer and a quorum of seeds running?",
            );
        }
        if kill_at.is_none()
            && (grant.loss.is_some() || running.code.is_some() || parent.has_ended())
        {
            loss = grant.loss.filter(|_| running.code.is_none());
            kill_at = Some(now + GRACE);
            running.signal_all(Signal::Terminate);
        }
        if kill_at.is_some_and(|at| at <= now) || left <= args.lease() / KILL_SHARE {
            running.signal_all(Signal::Kill);
        }
        tokio::select! {
            () = grant.follow() => {}
            signal = signals.next() => match signal {
                Some(Signal::Interrupt) if parent.shares_interrupts() => {}
                Some(signal) => running.signal_child(signal),
                None => {}
            },
        }
    }
    match loss {
        Some(why) => Err(ExitReason::running(format!(
            "the command was ended, because {:?} is lost: {why}",
            args.name
        ))),
        None => Ok(running.code.unwrap_or(1)),
    }
}

/// The claim, as its stream of events shows it.
struct Grant {
    /// None once the stream has ended.
    events: Option<Events>,
    clock: Clock,
    /// 0 before the first event.
    token: u64,
    /// Time of the first event.
    since: Time,
    /// The latest time at which the last event can have been sent, and its `held_ms`.
    sent: Option<(Time, Duration)>,
    valid_until: Time,
    /// Why the name is lost.
    loss: Option<&'static str>,
}

impl Grant {
    fn new(events: Events) -> Self {
        let (clock, never) = (Clock::start(), Time::default());
        Self {
            events: Some(events),
            clock,
            token: 0,
            since: never,
            sent: None,
            valid_until: never,
            loss: None,
        }
    }

    fn left(&self) -> Duration {
        self.valid_until.since(self.clock.now())
    }

    /// Waits for the next event, and applies it. No event is lost if the future is dropped.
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
        }
        self.valid_until = sent + Duration::from_millis(left);
        if event.kind == "lost" {
            self.loss.get_or_insert("the peer has lost or released it");
        }
    }
}
