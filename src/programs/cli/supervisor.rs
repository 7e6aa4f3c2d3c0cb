//! Runs every command of an operator: under a lock, for a handler, or for a query
//! (docs/reference/console.md).
//!
//! The process that the user has started never runs a command itself. It starts a [guard](Guard)
//! for it.

use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::process::Command;
use std::time::Duration;

use tokio::time::sleep;

use super::exit_reason::ExitReason;
use crate::clock::Clock;
use crate::os::{
    Descendants, GuardedParent, SIGNALS_CHILD_END, Signal, SignalListener, has_terminal,
};
use crate::programs::warning::warn;
use crate::proto::base::time::Time;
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
/// The exit codes by which a shell reports a command that cannot be run, and one that is not found.
const NOT_RUNNABLE: u8 = 126;
const NOT_FOUND: u8 = 127;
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
    /// Whether those processes are ended after that time. Otherwise they go on.
    pub ends_leftovers: bool,
}

/// A condition for a command to go on, such as a lock.
pub(super) trait Permit {
    /// The signal that all processes have to get now, if the permit runs out.
    fn check(&mut self) -> Option<Signal> {
        None
    }

    /// Waits for the next update of the permit, and applies it. Cancel safe.
    async fn follow(&mut self) {
        std::future::pending().await
    }
}

/// The permit of a command that needs none. It never runs out.
impl Permit for () {}

/// How a command has ended.
pub(super) struct End {
    /// The exit code, as a shell reports it.
    pub code: u8,
    /// Whether the permit ran out while the command ran.
    pub was_revoked: bool,
    /// Whether the command has finished its work, was cut short, or has not begun.
    pub work: Work,
}

/// A *guard*: a second process of this program, whose only child is an operator's command. So the
/// guard knows all that the command has started, and outlives a `kill -9` of the first process to
/// end it.
///
/// This is the state of that process: its parent, and its signal handlers.
pub(super) struct Guard {
    pub parent: GuardedParent,
    terminate: SignalListener,
    terminate_all: SignalListener,
    interrupt: SignalListener,
    terminal_interrupt: SignalListener,
    child_ended: SignalListener,
}

impl Guard {
    /// Installs the signal handlers. `parent` is the id of the process that has started this guard.
    pub(crate) fn new(parent: i32) -> io::Result<Self> {
        Ok(Self {
            terminate: SignalListener::new(Signal::Terminate)?,
            terminate_all: SignalListener::new(Signal::TerminateAll)?,
            interrupt: SignalListener::unless_ignored(Signal::Interrupt)?,
            terminal_interrupt: SignalListener::new(Signal::TerminalInterrupt)?,
            child_ended: SignalListener::new(Signal::ChildEnded)?,
            parent: GuardedParent::new(parent)?,
        })
    }

    /// Waits for a signal of the parent. None if a child has ended, or it is time for a check.
    async fn next_signal(&mut self, check: Duration) -> Option<Signal> {
        tokio::select! {
            _ = self.terminate.recv() => Some(Signal::Terminate),
            _ = self.terminate_all.recv() => Some(Signal::TerminateAll),
            _ = self.interrupt.recv() => Some(Signal::Interrupt),
            _ = self.terminal_interrupt.recv() => Some(Signal::TerminalInterrupt),
            _ = self.child_ended.recv() => None,
            () = sleep(check) => None,
        }
    }

    /// Waits for a signal. Returns the exit code for it.
    pub(crate) async fn signalled(&mut self) -> u8 {
        self.stopped(false).await
    }

    /// As [`Guard::signalled`], but also ends with the parent.
    pub(crate) async fn cancelled(&mut self) -> u8 {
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

    /// Runs a command to its end. `words` are its program and arguments, and `variables` are added
    /// to its environment. `permit` is the condition for it to go on, such as a held lock. If that
    /// runs out, or the parent of this process is killed, the command is ended with all its
    /// processes.
    pub(crate) async fn run(
        &mut self,
        words: &[OsString],
        variables: &[(&str, String)],
        rules: &Rules,
        permit: &mut impl Permit,
    ) -> End {
        // Nothing is started if the parent has already ended.
        let (program, arguments) = match words.split_first() {
            Some(command) if !self.parent.has_ended() => command,
            _ => return End { code: HUNG_UP, was_revoked: false, work: Work::NotBegun },
        };
        let mut command = Command::new(program);
        command.args(arguments).envs(variables.iter().cloned());

        // The command joins the parent's process group only at a terminal, where it needs that
        // group to use the terminal. Under cron or `setsid` that group is orphaned: no member has
        // its parent in another group of the session. The command would be such a member, so its
        // end would orphan the group anew. The system then sends the group SIGHUP if any process in
        // it is stopped.
        let joins_parent_group = has_terminal();
        match self.parent.spawn(&mut command, joins_parent_group) {
            Ok(processes) => self.supervise(Run::new(processes), rules, permit).await,
            Err(error) => {
                warn("peer", &format!("cannot run {}: {error}", program.display()));
                let code =
                    if error.kind() == ErrorKind::NotFound { NOT_FOUND } else { NOT_RUNNABLE };
                End { code, was_revoked: false, work: Work::NotBegun }
            }
        }
    }

    /// Watches a running command until it and its child processes have ended, or until the rules
    /// let those children go on without it.
    ///
    /// It ends them all after a request to stop, after the end of the parent, or if the `permit`
    /// (such as a held lock) runs out. They get SIGTERM, and SIGKILL after `rules.grace`. The
    /// permit can demand SIGKILL earlier.
    async fn supervise(&mut self, mut run: Run, rules: &Rules, permit: &mut impl Permit) -> End {
        let clock = Clock::start();
        while run.processes.reap() {
            let now = clock.now();
            let permit_signal = permit.check();
            let is_permit_over = permit_signal.is_some();
            // Once the command has ended, its children get the time `rules.linger` to end by
            // themselves.
            let has_lingered = run.has_lingered(now, rules.linger);
            let must_end = run.is_stop_requested || is_permit_over || self.parent.has_ended();

            let is_ending = run.kill_at.is_some();
            if !is_ending && (must_end || has_lingered) {
                // The command has exited, and not by a signal, but some of its children still run.
                let has_only_leftovers = !must_end && !run.processes.was_killed;
                if has_only_leftovers && !rules.ends_leftovers {
                    break;
                }
                if has_only_leftovers && !run.has_terminated_all {
                    warn("peer", LEFTOVERS_ENDED);
                }

                run.was_revoked = is_permit_over && run.is_command_running();
                run.kill_at = Some(now + rules.grace);
                run.terminate_all();
            }

            let is_grace_over = run.kill_at.is_some_and(|at| at <= now);
            if is_grace_over || permit_signal == Some(Signal::Kill) {
                run.processes.signal_all(Signal::Kill);
            }

            tokio::select! {
                () = permit.follow() => {}
                signal = self.next_signal(CHECK) => if let Some(signal) = signal {
                    run.signal_received(signal, rules);
                },
            }
        }

        run.end()
    }
}

/// One run of a command: its processes, and what the guard has done to them.
struct Run {
    /// The command, and all that it has started.
    processes: Descendants,
    /// Whether the guard has got a signal that ends all processes.
    is_stop_requested: bool,
    /// The time until which the processes that the command has left behind may end by themselves.
    linger_until: Option<Time>,
    /// The time for SIGKILL. None until the guard has decided to end the processes.
    kill_at: Option<Time>,
    /// Whether all processes have got SIGTERM.
    has_terminated_all: bool,
    /// Whether the command still ran when all processes got SIGTERM.
    was_terminated: bool,
    /// Whether the guard has passed a signal on to the command while that ran.
    was_signalled: bool,
    /// Whether the permit ran out while the command ran.
    was_revoked: bool,
}

impl Run {
    fn new(processes: Descendants) -> Self {
        Self {
            processes,
            is_stop_requested: false,
            linger_until: None,
            kill_at: None,
            has_terminated_all: false,
            was_terminated: false,
            was_signalled: false,
            was_revoked: false,
        }
    }

    fn is_command_running(&self) -> bool {
        self.processes.code.is_none()
    }

    /// Whether the command has ended, and its other processes have had the time `linger` to end
    /// too. That time begins with the first call after the command's end. A command that a signal
    /// has ended gets no such time.
    fn has_lingered(&mut self, now: Time, linger: Duration) -> bool {
        if self.is_command_running() {
            return false;
        }
        if self.processes.was_killed {
            return true;
        }

        let linger_until = *self.linger_until.get_or_insert(now + linger);
        linger_until <= now
    }

    /// Sends SIGTERM to all processes, unless they have got it already.
    fn terminate_all(&mut self) {
        if self.has_terminated_all {
            return;
        }

        self.has_terminated_all = true;
        self.was_terminated = self.is_command_running();
        self.processes.signal_all(Signal::Terminate);
    }

    /// Handles a signal that the guard has got.
    fn signal_received(&mut self, signal: Signal, rules: &Rules) {
        if signal == Signal::TerminateAll {
            // This is the request of an outer guard, which also sets the time until SIGKILL.
            self.terminate_all();
        } else if rules.passes_signals {
            self.was_signalled |= self.is_command_running();
            self.processes.signal_child(signal);
        } else {
            self.is_stop_requested = true;
        }
    }

    /// How the command has ended.
    fn end(&self) -> End {
        let code = self.processes.code.unwrap_or(1);

        // A command may catch a signal that is passed on, and finish its work.
        let has_failed_after_signal = self.was_signalled && code != 0;
        let is_cut_short =
            self.was_terminated || self.processes.was_killed || has_failed_after_signal;

        let work = if is_cut_short { Work::Unfinished } else { Work::Finished };
        End { code, was_revoked: self.was_revoked, work }
    }
}

/// The command that starts this program again, as a guard.
pub(super) fn guard_command() -> io::Result<Command> {
    crate::os::own_program().map(Command::new)
}

/// Runs the work of a guard or of its parent on a runtime of its own, and makes its result the exit
/// code.
pub(super) fn exit_with(
    side: impl Future<Output = Result<u8, ExitReason>>,
) -> Result<(), ExitReason> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    match runtime.block_on(side)? {
        0 => Ok(()),
        code => Err(ExitReason::Code(code)),
    }
}
