//! The processes that this one has started, and all that those have started.
//!
//! A program never runs an operator's command itself. It starts a guard for it
//! (`programs::cli::supervisor::Guard`).

use std::io;
use std::net::TcpStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, ChildStdout, Command};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use nix::sys::signal::{SigSet, Signal as UnixSignal, kill, raise};
use nix::unistd::{AccessFlags, Pid, access, getpgid, getppid};
use rustix::process::{WaitOptions, WaitStatus, wait};
use tokio::sync::mpsc;

use super::terminal::{is_ignored, number_of};
use crate::os::signal::Signal;

/// Whether a signal reports that a child has ended.
pub(crate) const SIGNALS_CHILD_END: bool = true;

/// Least number of the descriptor by which a command inherits a connection. Scripts redirect lower
/// ones, which would close it.
const INHERITED_FD: i32 = 100;
/// Time in which a guard sends a process no second SIGTERM. One stop may reach a guard in several
/// ways.
const SAME_STOP: Duration = Duration::from_secs(1);
/// The start of the first argument of each guard.
const GUARD_ARGUMENT: &[u8] = b"--guard-";

/// Whether a file is a program that this user may run.
pub(crate) fn is_runnable(file: &Path) -> bool {
    file.is_file() && access(file, AccessFlags::X_OK).is_ok()
}

/// The file of this program. An upgrade may have replaced it since the start.
pub(crate) fn own_program() -> io::Result<PathBuf> {
    let file = std::env::current_exe()?;
    Ok(if file.exists() { file } else { "/proc/self/exe".into() })
}

/// Whether this process has a controlling terminal, whatever its streams are.
pub(crate) fn has_terminal() -> bool {
    std::fs::File::open("/dev/tty").is_ok()
}

/// Receives SIGINT without a handler, so that this process can still end by it.
pub(crate) struct Interrupts(mpsc::UnboundedReceiver<Signal>);

impl Interrupts {
    /// Blocks the interrupts, and starts a thread that receives them. Must be called before other
    /// threads are started. A guard inherits the blocked signals, so none ends it before it has its
    /// handlers. Nothing is received if this process was started with SIGINT ignored.
    pub(crate) fn new() -> io::Result<Self> {
        interrupts().thread_block()?;
        let (sender, received) = mpsc::unbounded_channel();
        if is_ignored(Signal::Interrupt) == Some(true) {
            return Ok(Self(received));
        }

        std::thread::Builder::new().name("interrupts".to_owned()).spawn(move || {
            while let Ok(interrupt) = next_interrupt() {
                if sender.send(interrupt).is_err() {
                    return;
                }
            }
        })?;
        Ok(Self(received))
    }

    /// Waits for `Interrupt` or `TerminalInterrupt`. Cancel safe.
    pub(crate) async fn recv(&mut self) -> Option<Signal> {
        self.0.recv().await
    }

    /// Ends this process by SIGINT, because a shell leaves its loop only then. Returns if the
    /// signal is ignored.
    pub(crate) fn end_process(&self) {
        let _ = SigSet::from(UnixSignal::SIGINT).thread_unblock();
        let _ = raise(UnixSignal::SIGINT);
    }
}

fn interrupts() -> SigSet {
    UnixSignal::SIGINT | number_of(Signal::TerminalInterrupt)
}

/// Waits for the next SIGINT. If the kernel has sent it, it is the Ctrl-C of a terminal.
#[cfg(target_os = "linux")]
fn next_interrupt() -> nix::Result<Signal> {
    use nix::sys::signalfd::{SfdFlags, SignalFd};

    let source = SignalFd::with_flags(&UnixSignal::SIGINT.into(), SfdFlags::SFD_CLOEXEC)?;
    loop {
        match source.read_signal() {
            Ok(Some(signal)) if signal.ssi_code == nix::libc::SI_KERNEL => {
                return Ok(Signal::TerminalInterrupt);
            }
            Err(Errno::EINTR) => {}
            read => return read.map(|_| Signal::Interrupt),
        }
    }
}

/// Waits for the next SIGINT. Systems other than Linux do not show its sender. If this process is
/// in the foreground of a terminal, the sender is taken to be that terminal.
#[cfg(not(target_os = "linux"))]
fn next_interrupt() -> nix::Result<Signal> {
    use nix::unistd::{getpgrp, tcgetpgrp};

    SigSet::from(UnixSignal::SIGINT).wait()?;
    let is_in_front =
        std::fs::File::open("/dev/tty").is_ok_and(|terminal| tcgetpgrp(&terminal) == Ok(getpgrp()));
    Ok(if is_in_front { Signal::TerminalInterrupt } else { Signal::Interrupt })
}

/// Starts a guard in a process group of its own. So a signal to the group of this process, such as
/// that of `timeout`, does not reach it. If this process `adopts`, it gets the processes that a
/// killed guard leaves behind.
pub(crate) fn start_guard(command: &mut Command, adopts: bool) -> io::Result<Descendants> {
    // A shell may have left children to this process, as for `> >(gzip)`. They are not the guard's.
    let unrelated = if adopts { processes_below(&[], &|_| false) } else { Vec::new() };

    let mut guard = Descendants::spawn(command.process_group(0), adopts, true)?;
    guard.unrelated = unrelated;
    Ok(guard)
}

/// The process that has started this guard.
pub(crate) struct GuardedParent(Pid);

impl GuardedParent {
    /// Prepares the signals of a guard whose parent has this `id`. The guard must have installed
    /// its handlers of signals, because the interrupts are unblocked here.
    pub(crate) fn new(id: i32) -> io::Result<Self> {
        // The guard is in the background of a terminal, which may stop it for printing an error.
        SigSet::from(UnixSignal::SIGTTOU).thread_block()?;
        interrupts().thread_unblock()?;
        Ok(Self(Pid::from_raw(id)))
    }

    pub(crate) fn has_ended(&self) -> bool {
        getppid() != self.0
    }

    /// Lets later commands inherit a connection, which then stays open while one of them runs.
    pub(crate) fn pass_on(&self, socket: &TcpStream) -> io::Result<()> {
        // A duplicate of the descriptor stays open across `exec`. If no high number is available,
        // any is taken.
        fcntl(socket, FcntlArg::F_DUPFD(INHERITED_FD))
            .or_else(|_| fcntl(socket, FcntlArg::F_DUPFD(0)))?;
        Ok(())
    }

    /// Starts an operator's command from a guard, the helper process that supervises it. The
    /// command runs in the process group of the guard's parent if it `shares` that, and otherwise
    /// in its own. The guard adopts the orphans below the command.
    pub(crate) fn spawn(&self, command: &mut Command, shares: bool) -> io::Result<Descendants> {
        let shared_group = if shares { Some(getpgid(Some(self.0))?) } else { None };
        // The number 0 gives a process a new group.
        let group = shared_group.map_or(0, Pid::as_raw);

        // The guard blocks SIGTTOU, so that a terminal does not stop it for printing. The command
        // must not inherit that. The arguments `true, false` mean that this process adopts orphans,
        // and that the child is no guard itself.
        SigSet::from(UnixSignal::SIGTTOU).thread_unblock()?;
        let spawned = match Descendants::spawn(command.process_group(group), true, false) {
            // A script without `#!` cannot be executed directly. It is given to a shell, as
            // `execvp` would do.
            Err(error) if error.raw_os_error() == Some(Errno::ENOEXEC as i32) => {
                Descendants::spawn(through_shell(command).process_group(group), true, false)
            }
            spawned => spawned,
        };
        SigSet::from(UnixSignal::SIGTTOU).thread_block()?;

        let mut spawned = spawned?;
        spawned.shared_group = shared_group;
        Ok(spawned)
    }
}

/// A command in which `/bin/sh` runs the program of `command`, with the same arguments and
/// variables.
fn through_shell(command: &Command) -> Command {
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", r#"exec "$0" "$@""#]).arg(command.get_program());
    shell.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
    shell.args(command.get_args());
    shell
}

/// A child that this process has started, until its `Descendants` is dropped.
struct Started {
    pid: Pid,
    /// Whether it is continued after a stop. A stopped guard could not end its command in time.
    is_guard: bool,
    /// None while it runs.
    end: Option<WaitStatus>,
}

fn started() -> MutexGuard<'static, Vec<Started>> {
    static STARTED: Mutex<Vec<Started>> = Mutex::new(Vec::new());
    STARTED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Reaps all children that have ended, also adopted orphans, without blocking. It records the exit
/// status of those that this process has started. Returns whether any child is left.
pub(crate) fn collect_children() -> bool {
    let mut started = started();
    loop {
        let (pid, status) = match wait(WaitOptions::NOHANG | WaitOptions::UNTRACED) {
            Ok(Some((pid, status))) => (Pid::from_raw(pid.as_raw_pid()), status),
            // This process has no children.
            Err(rustix::io::Errno::CHILD) => return false,
            Ok(None) | Err(_) => return true,
        };

        // An adopted child is not in the list, and only has to be collected.
        let child = started.iter_mut().find(|child| child.end.is_none() && child.pid == pid);
        let Some(child) = child else { continue };

        if !status.stopped() {
            child.end = Some(status);
        } else if child.is_guard {
            // A guard is the helper process that supervises a command. While it is suspended it
            // cannot end that command in time, so it is resumed.
            let _ = kill(pid, UnixSignal::SIGCONT);
        }
    }
}

/// A child, and the processes below it. On Linux this process can adopt their orphans, so none
/// escapes by a double fork or a new session. macOS shows only the direct child, and its process
/// group.
pub(crate) struct Descendants {
    child: Pid,
    /// The child's exit code, as a shell reports it. None while it runs.
    pub code: Option<u8>,
    /// Whether a signal has ended the child.
    pub was_killed: bool,
    pub stdin: Option<ChildStdin>,
    pub stdout: Option<ChildStdout>,
    is_guard: bool,
    /// The group of the guard's parent, if the child has begun in it.
    shared_group: Option<Pid>,
    /// The processes that were below this one before the child. They get no signals.
    unrelated: Vec<Pid>,
    /// When the child last got SIGTERM.
    terminated: Option<Instant>,
}

impl Descendants {
    /// Starts a child, and adds it to the list in which `collect_children` notes its end. On Linux,
    /// this process becomes the parent of the orphans below it if it `adopts` them. `is_guard`
    /// means that the child is a helper process that supervises a command, and not the command
    /// itself.
    #[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
    fn spawn(command: &mut Command, adopts: bool, is_guard: bool) -> io::Result<Self> {
        #[cfg(target_os = "linux")]
        nix::sys::prctl::set_child_subreaper(adopts)?;

        // The list is locked before the child starts, so that no other thread collects the child
        // before it is listed.
        let mut started = started();
        let mut spawned = command.spawn()?;
        let child = Pid::from_raw(spawned.id().cast_signed());
        started.push(Started { pid: child, is_guard, end: None });

        Ok(Self {
            child,
            code: None,
            was_killed: false,
            stdin: spawned.stdin.take(),
            stdout: spawned.stdout.take(),
            is_guard,
            shared_group: None,
            unrelated: Vec::new(),
            terminated: None,
        })
    }

    /// Collects the processes that have ended, and sets `code` if the child is among them. Returns
    /// whether this process has any child left.
    pub(crate) fn reap(&mut self) -> bool {
        let is_any_left = collect_children();

        let end =
            started().iter().find(|child| child.pid == self.child).and_then(|child| child.end);
        if let Some(end) = end {
            // A shell reports the end by a signal as 128 plus the number of that signal.
            let code = end.exit_status().or(end.terminating_signal().map(|signal| 128 + signal));
            self.code = Some(code.and_then(|code| code.try_into().ok()).unwrap_or(u8::MAX));
            self.was_killed = end.signaled();
        }
        is_any_left
    }

    /// Sends a signal to the child, if it still runs. A command gets Ctrl-C only if the terminal
    /// has not sent it one.
    pub(crate) fn signal_child(&mut self, mut signal: Signal) {
        if signal == Signal::TerminalInterrupt && !self.is_guard {
            // The terminal sends Ctrl-C to the whole group of the guard's parent.
            let is_in_shared_group = getpgid(Some(self.child)).ok() == self.shared_group;
            if is_in_shared_group {
                return;
            }
            signal = Signal::Interrupt;
        }

        if self.code.is_none() && !self.is_repeated(signal) {
            let _ = kill(self.child, number_of(signal));
        }
    }

    /// Whether this is a SIGTERM for a command that has just had one. If it is a new SIGTERM, its
    /// time is noted, because the caller then sends it.
    fn is_repeated(&mut self, signal: Signal) -> bool {
        if signal != Signal::Terminate || self.is_guard {
            return false;
        }

        let is_repeated = self.terminated.is_some_and(|at| at.elapsed() < SAME_STOP);
        if !is_repeated {
            self.terminated = Some(Instant::now());
        }
        is_repeated
    }

    /// Sends a signal to the child and to each process below it, parents first. Returns whether
    /// there was any.
    ///
    /// One of them may be a nested guard: a helper process that supervises a command of its own. In
    /// place of SIGTERM it gets `TerminateAll`, and then sends SIGTERM to its own processes. Those
    /// are skipped here, so each gets it once.
    pub(crate) fn signal_all(&mut self, signal: Signal) -> bool {
        // The search starts at this process, so it also finds the adopted orphans of the child. It
        // skips the `unrelated` processes, which were there before the child.
        let passes_it_on = |pid: Pid| signal == Signal::Terminate && is_guard(pid);
        let mut targets = processes_below(&self.unrelated, &passes_it_on);

        // Without Linux's `/proc`, only the child is known. If it leads a process group, a negative
        // number reaches that whole group.
        let is_child_running = self.code.is_none();
        if targets.is_empty() && is_child_running {
            let is_leader = getpgid(Some(self.child)) == Ok(self.child);
            targets.push(if is_leader { Pid::from_raw(-self.child.as_raw()) } else { self.child });
        }

        for &pid in &targets {
            if passes_it_on(pid) {
                let _ = kill(pid, number_of(Signal::TerminateAll));
            } else if pid != self.child || !self.is_repeated(signal) {
                // The condition spares the child a second SIGTERM if it has just had one.
                let _ = kill(pid, number_of(signal));
            }

            // A suspended process acts on SIGTERM only once it is resumed.
            if signal == Signal::Terminate {
                let _ = kill(pid, UnixSignal::SIGCONT);
            }
        }

        !targets.is_empty()
    }
}

impl Drop for Descendants {
    fn drop(&mut self) {
        started().retain(|child| child.pid != self.child);
    }
}

/// Whether a process is a guard, by its first argument. False without Linux's `/proc`.
fn is_guard(pid: Pid) -> bool {
    let words = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    words.split(|byte| *byte == 0).nth(1).is_some_and(|word| word.starts_with(GUARD_ARGUMENT))
}

/// The processes below this one, parents first. Those in `except` are left out with all below them.
/// A process for which `is_leaf` holds is listed, but none below it.
fn processes_below(except: &[Pid], is_leaf: &dyn Fn(Pid) -> bool) -> Vec<Pid> {
    let all = processes();

    // The search is breadth-first, and `found` is its queue. It starts with this process.
    let mut found = vec![Pid::this()];
    let mut next = 0;
    while let Some(&parent) = found.get(next) {
        let is_this_process = next == 0;
        if is_this_process || !is_leaf(parent) {
            let children = all.iter().filter(|process| process.parent == parent);
            found.extend(children.map(|child| child.pid).filter(|pid| !except.contains(pid)));
        }
        next += 1;
    }

    found.split_off(1)
}

/// A process of this machine.
struct Process {
    pid: Pid,
    parent: Pid,
}

impl Process {
    /// Reads an entry of `/proc`. None if it is no process, or the process has ended.
    fn read(entry: &std::fs::DirEntry) -> Option<Self> {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let stat = std::fs::read(entry.path().join("stat")).ok()?;

        // The state and the parent follow the name, which may contain any byte.
        let stat = String::from_utf8_lossy(&stat);
        let (_, after_name) = stat.rsplit_once(')')?;
        let parent = after_name.split_whitespace().nth(1)?.parse().ok()?;
        Some(Self { pid: Pid::from_raw(pid), parent: Pid::from_raw(parent) })
    }
}

/// All processes of the machine. Empty without Linux's `/proc`.
fn processes() -> Vec<Process> {
    // In a new namespace of processes, `/proc` may still have the numbers of the outer one.
    let own_id = PathBuf::from(std::process::id().to_string());
    if std::fs::read_link("/proc/self").ok() != Some(own_id) {
        return Vec::new();
    }

    let Ok(entries) = std::fs::read_dir("/proc") else { return Vec::new() };
    entries.flatten().filter_map(|entry| Process::read(&entry)).collect()
}
