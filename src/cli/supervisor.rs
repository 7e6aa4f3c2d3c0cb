//! Runs every command of an operator: under a lock, for a handler, or for a query
//! (docs/reference/console.md).
//!
//! The process that the user has started never runs a command itself. It starts a second process, the
//! *guard*, whose only child is the command. So the guard knows all that the command has started, and
//! outlives a `kill -9` of the first process to end it.

use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::process::Command;
use std::time::Duration;

use tokio::time::sleep;

use super::exit_reason::{ExitReason, warn};
use crate::clock::Clock;
use crate::os::{GuardedParent, SIGNALS_CHILD_END, Signal, SignalListener, has_terminal};
use crate::proto::machine::claims::Work;

/// Interval at which a guard checks its deadlines and its parent. A timer would not count the time
/// for which the machine sleeps.
pub(super) const CHECK: Duration = Duration::from_millis(10);
/// Interval of checks while no deadline runs, so that hundreds of waiters cost little.
pub(super) const RARE_CHECK: Duration =
    Duration::from_millis(if SIGNALS_CHILD_END { 500 } else { 50 });
/// The exit codes by which a shell reports SIGHUP, SIGINT and SIGTERM.
const HUNG_UP: u8 = 129;
pub(super) const INTERRUPTED: u8 = 130;
const TERMINATED: u8 = 143;
const LEFTOVERS_ENDED: &str =
    "ending the processes that the command has left behind; --keep-children lets them go on";

/// How a guard treats its command.
pub(super) struct Rules {
    /// Time between SIGTERM and SIGKILL.
    pub grace: Duration,
    /// Whether a signal is passed on to the command. Otherwise it ends all processes.
    pub passes_signals: bool,
    /// Time in which the processes that the command leaves behind may end by themselves.
    pub linger: Duration,
    /// Whether they are ended after that time. Otherwise they go on.
    pub ends_leftovers: bool,
}

/// A condition for a command to go on, such as a lock.
pub(super) trait Permit {
    /// The signal that all processes have to get now, if the permit runs out.
    fn check(&mut self) -> Option<Signal> {
        None
    }

    /// Waits for news of the permit. Cancel safe.
    async fn follow(&mut self) {
        std::future::pending().await
    }
}

impl Permit for () {}

/// How a command has ended.
pub(super) struct End {
    /// As a shell reports it.
    pub code: u8,
    /// Whether the permit ran out while the command ran.
    pub was_revoked: bool,
    pub work: Work,
}

/// The guard's side.
pub(super) struct Guard {
    pub parent: GuardedParent,
    listeners: [SignalListener; 5],
}

impl Guard {
    pub fn new(parent: i32) -> io::Result<Self> {
        let listen = SignalListener::new;
        let listeners = [
            listen(Signal::Terminate)?,
            listen(Signal::TerminateAll)?,
            SignalListener::unless_ignored(Signal::Interrupt)?,
            listen(Signal::TerminalInterrupt)?,
            listen(Signal::ChildEnded)?,
        ];
        Ok(Self { listeners, parent: GuardedParent::new(parent)? })
    }

    /// Waits for a signal of the parent. None if a child has ended, or it is time for a check.
    async fn next_signal(&mut self, check: Duration) -> Option<Signal> {
        let [terminate, all, interrupt, key, child] = &mut self.listeners;
        tokio::select! {
            _ = terminate.recv() => Some(Signal::Terminate),
            _ = all.recv() => Some(Signal::TerminateAll),
            _ = interrupt.recv() => Some(Signal::Interrupt),
            _ = key.recv() => Some(Signal::TerminalInterrupt),
            _ = child.recv() => None,
            () = sleep(check) => None,
        }
    }

    /// Waits for a signal. Returns the exit code for it.
    pub async fn signalled(&mut self) -> u8 {
        self.stopped(false).await
    }

    /// As [`Guard::signalled`], but also ends with the parent.
    pub async fn cancelled(&mut self) -> u8 {
        self.stopped(true).await
    }

    async fn stopped(&mut self, with_parent: bool) -> u8 {
        loop {
            match self.next_signal(RARE_CHECK).await {
                Some(Signal::Terminate | Signal::TerminateAll) => return TERMINATED,
                Some(_) => return INTERRUPTED,
                None if with_parent && self.parent.has_ended() => return HUNG_UP,
                None => {}
            }
        }
    }

    /// Runs a command to its end. It is ended with all its processes if the permit runs out, or if the
    /// parent is killed.
    pub async fn run(
        &mut self,
        words: &[OsString],
        variables: &[(&str, String)],
        rules: &Rules,
        permit: &mut impl Permit,
    ) -> End {
        let (program, arguments) = match words.split_first() {
            Some(command) if !self.parent.has_ended() => command,
            _ => return End { code: HUNG_UP, was_revoked: false, work: Work::NotBegun },
        };
        let mut command = Command::new(program);
        command.args(arguments).envs(variables.iter().cloned());
        // Only a terminal needs the command in the parent's process group. Elsewhere the end of the command
        // could orphan that group, and the system would send it SIGHUP if one of its processes is stopped.
        let mut running = match self.parent.spawn(&mut command, has_terminal()) {
            Ok(running) => running,
            Err(error) => {
                warn("peer", &format!("cannot run {}: {error}", program.display()));
                let code = if error.kind() == ErrorKind::NotFound { 127 } else { 126 };
                return End { code, was_revoked: false, work: Work::NotBegun };
            }
        };
        let (clock, mut is_stopped, mut was_revoked) = (Clock::start(), false, false);
        let (mut linger_until, mut kill_at, mut are_all_told) = (None, None, false);
        // Whether the command was told to end while it ran: by this guard, or by a signal that was passed on.
        let (mut was_ended, mut was_signalled) = (false, false);
        while running.reap() {
            let (now, due) = (clock.now(), permit.check());
            let has_lingered = running.code.is_some()
                && (running.was_killed || *linger_until.get_or_insert(now + rules.linger) <= now);
            let must_end = is_stopped || due.is_some() || self.parent.has_ended();
            if kill_at.is_none() && (must_end || has_lingered) {
                if !(must_end || rules.ends_leftovers || running.was_killed) {
                    break;
                }
                if !(must_end || running.was_killed || are_all_told) {
                    warn("peer", LEFTOVERS_ENDED);
                }
                was_revoked = due.is_some() && running.code.is_none();
                was_ended |= running.code.is_none();
                kill_at = Some(now + rules.grace);
                if !std::mem::replace(&mut are_all_told, true) {
                    running.signal_all(Signal::Terminate);
                }
            }
            if kill_at.is_some_and(|at| at <= now) || due == Some(Signal::Kill) {
                running.signal_all(Signal::Kill);
            }
            tokio::select! {
                () = permit.follow() => {}
                signal = self.next_signal(CHECK) => match signal {
                    // The outer guard sets the time until SIGKILL.
                    Some(Signal::TerminateAll) => if !std::mem::replace(&mut are_all_told, true) {
                        was_ended |= running.code.is_none();
                        running.signal_all(Signal::Terminate);
                    },
                    Some(signal) if rules.passes_signals => {
                        was_signalled |= running.code.is_none();
                        running.signal_child(signal);
                    }
                    signal => is_stopped |= signal.is_some(),
                },
            }
        }
        let code = running.code.unwrap_or(1);
        // A command may catch a signal that is passed on, and finish its work.
        let is_cut_short = was_ended || running.was_killed || was_signalled && code != 0;
        End {
            code,
            was_revoked,
            work: if is_cut_short { Work::Unfinished } else { Work::Finished },
        }
    }
}

/// The command that starts this program again, as a guard.
pub(super) fn guard_command() -> io::Result<Command> {
    crate::os::own_program().map(Command::new)
}

/// Runs one side on a runtime of its own, and makes its result the exit code.
pub(super) fn exit_with(
    side: impl Future<Output = Result<u8, ExitReason>>,
) -> Result<(), ExitReason> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    match runtime.block_on(side)? {
        0 => Ok(()),
        code => Err(ExitReason::Code(code)),
    }
}
