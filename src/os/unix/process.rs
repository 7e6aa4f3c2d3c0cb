//! The processes that this one has started, and all that those have started.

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
pub const SIGNALS_CHILD_END: bool = true;

/// Least number of the descriptor by which a command inherits a connection. Scripts redirect lower
/// ones, which would close it.
const INHERITED_FD: i32 = 100;
/// Time in which a guard sends a process no second SIGTERM. One stop may reach a guard on several ways.
const SAME_STOP: Duration = Duration::from_secs(1);
/// The start of the first argument of each guard.
const GUARD_ARGUMENT: &[u8] = b"--guard-";

/// Whether a file is a program that this user may run.
pub fn is_runnable(file: &Path) -> bool {
    file.is_file() && access(file, AccessFlags::X_OK).is_ok()
}

/// The file of this program. An upgrade may have replaced it since the start.
pub fn own_program() -> io::Result<PathBuf> {
    Ok(Some(std::env::current_exe()?)
        .filter(|file| file.exists())
        .unwrap_or("/proc/self/exe".into()))
}

/// Whether this process has a controlling terminal, whatever its streams are.
pub fn has_terminal() -> bool {
    std::fs::File::open("/dev/tty").is_ok()
}

/// Receives SIGINT without a handler, so that this process can still end by it.
pub struct Interrupts(mpsc::UnboundedReceiver<Signal>);

impl Interrupts {
    /// Must be called before other threads are started. A guard inherits the blocked signals, so none
    /// ends it before it has its handlers. Nothing is received if the caller ignores SIGINT.
    pub fn new() -> io::Result<Self> {
        interrupts().thread_block()?;
        let (sender, received) = mpsc::unbounded_channel();
        if is_ignored(Signal::Interrupt) == Some(true) {
            return Ok(Self(received));
        }
        let receive =
            move || while next_interrupt().is_ok_and(|interrupt| sender.send(interrupt).is_ok()) {};
        std::thread::Builder::new().name("interrupts".to_owned()).spawn(receive)?;
        Ok(Self(received))
    }

    /// Waits for `Interrupt` or `TerminalInterrupt`. Cancel safe.
    pub async fn recv(&mut self) -> Option<Signal> {
        self.0.recv().await
    }

    /// Ends this process by SIGINT, because a shell leaves its loop only then. Returns if the signal is ignored.
    pub fn end_process(&self) {
        let _ = SigSet::from(UnixSignal::SIGINT).thread_unblock();
        let _ = raise(UnixSignal::SIGINT);
    }
}

fn interrupts() -> SigSet {
    UnixSignal::SIGINT | number_of(Signal::TerminalInterrupt)
}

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

/// Other systems do not show the sender. In the foreground of a terminal it is taken to be the terminal.
#[cfg(not(target_os = "linux"))]
fn next_interrupt() -> nix::Result<Signal> {
    use nix::unistd::{getpgrp, tcgetpgrp};
    SigSet::from(UnixSignal::SIGINT).wait()?;
    let is_in_front =
        std::fs::File::open("/dev/tty").is_ok_and(|terminal| tcgetpgrp(&terminal) == Ok(getpgrp()));
    Ok(if is_in_front { Signal::TerminalInterrupt } else { Signal::Interrupt })
}

/// Starts a guard. A signal to this process group, such as that of `timeout`, does not reach it. If this
/// process `adopts`, it gets the processes that a killed guard leaves behind.
pub fn start_guard(command: &mut Command, adopts: bool) -> io::Result<Descendants> {
    // A shell may have left children to this process, as for `> >(gzip)`.
    let foreign = if adopts { below(&[], &|_| false) } else { Vec::new() };
    let mut guard = Descendants::spawn(command.process_group(0), adopts, true)?;
    guard.foreign = foreign;
    Ok(guard)
}

/// The process that has started this guard.
pub struct GuardedParent(Pid);

impl GuardedParent {
    /// The guard must have installed its handlers of signals.
    pub fn new(id: i32) -> io::Result<Self> {
        // The guard is in the background of a terminal, which may stop it for printing an error.
        SigSet::from(UnixSignal::SIGTTOU).thread_block()?;
        interrupts().thread_unblock()?;
        Ok(Self(Pid::from_raw(id)))
    }

    pub fn has_ended(&self) -> bool {
        getppid() != self.0
    }

    /// Lets later commands inherit a connection, which then stays open while one of them runs.
    pub fn pass_on(&self, socket: &TcpStream) -> io::Result<()> {
        fcntl(socket, FcntlArg::F_DUPFD(INHERITED_FD))
            .or_else(|_| fcntl(socket, FcntlArg::F_DUPFD(0)))?;
        Ok(())
    }

    /// Starts a command: in the parent's process group if it `shares` that, and otherwise in its own.
    pub fn spawn(&self, command: &mut Command, shares: bool) -> io::Result<Descendants> {
        let shared = shares.then(|| getpgid(Some(self.0))).transpose()?;
        let spawn = |command: &mut Command| {
            Descendants::spawn(command.process_group(shared.map_or(0, Pid::as_raw)), true, false)
        };
        SigSet::from(UnixSignal::SIGTTOU).thread_unblock()?;
        let spawned = match spawn(command) {
            // A shell runs a script without `#!` itself, as `execvp` would.
            Err(error) if error.raw_os_error() == Some(Errno::ENOEXEC as i32) => {
                let mut shell = Command::new("/bin/sh");
                shell.args(["-c", r#"exec "$0" "$@""#]).arg(command.get_program());
                shell.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
                spawn(shell.args(command.get_args()))
            }
            spawned => spawned,
        };
        SigSet::from(UnixSignal::SIGTTOU).thread_block()?;
        let mut spawned = spawned?;
        spawned.shared_group = shared;
        Ok(spawned)
    }
}

/// A child that this process has started, until its `Descendants` is dropped.
struct Started {
    pid: Pid,
    /// Whether it is continued after a stop. A stopped guard could not end its command in time.
    is_guard: bool,
    end: Option<WaitStatus>,
}

fn started() -> MutexGuard<'static, Vec<Started>> {
    static STARTED: Mutex<Vec<Started>> = Mutex::new(Vec::new());
    STARTED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Collects all children that have ended, also adopted ones. Returns whether any is left.
pub fn collect_children() -> bool {
    let mut started = started();
    loop {
        let (pid, status) = match wait(WaitOptions::NOHANG | WaitOptions::UNTRACED) {
            Ok(Some((pid, status))) => (Pid::from_raw(pid.as_raw_pid()), status),
            none => return none.err() != Some(rustix::io::Errno::CHILD),
        };
        match started.iter_mut().find(|child| child.end.is_none() && child.pid == pid) {
            Some(child) if !status.stopped() => child.end = Some(status),
            Some(Started { is_guard: true, .. }) => _ = kill(pid, UnixSignal::SIGCONT),
            _ => {}
        }
    }
}

/// A child, and the processes below it. On Linux this process can adopt their orphans, so none escapes by
/// a double fork or a new session. macOS shows only the direct child, and its process group.
pub struct Descendants {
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
    /// The processes that were below this one before the child.
    foreign: Vec<Pid>,
    /// When the child last got SIGTERM.
    terminated: Option<Instant>,
}

impl Descendants {
    #[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
    fn spawn(command: &mut Command, adopts: bool, is_guard: bool) -> io::Result<Self> {
        #[cfg(target_os = "linux")]
        nix::sys::prctl::set_child_subreaper(adopts)?;
        let mut started = started();
        let mut spawned = command.spawn()?;
        let (child, stdin, stdout) = (
            Pid::from_raw(spawned.id().cast_signed()),
            spawned.stdin.take(),
            spawned.stdout.take(),
        );
        started.push(Started { pid: child, is_guard, end: None });
        let (code, was_killed, shared_group, foreign, terminated) = Default::default();
        Ok(Self {
            child,
            code,
            was_killed,
            stdin,
            stdout,
            is_guard,
            shared_group,
            foreign,
            terminated,
        })
    }

    /// Collects the processes that have ended. Returns whether this process has any child left.
    pub fn reap(&mut self) -> bool {
        let is_any_left = collect_children();
        if let Some(end) =
            started().iter().find(|child| child.pid == self.child).and_then(|child| child.end)
        {
            self.was_killed = end.signaled();
            let code = end.exit_status().or(end.terminating_signal().map(|signal| 128 + signal));
            self.code = Some(code.and_then(|code| code.try_into().ok()).unwrap_or(u8::MAX));
        }
        is_any_left
    }

    /// Sends a signal to the child, if it still runs. A command gets Ctrl-C only if the terminal has not
    /// sent it one.
    pub fn signal_child(&mut self, mut signal: Signal) {
        if signal == Signal::TerminalInterrupt && !self.is_guard {
            if getpgid(Some(self.child)).ok() == self.shared_group {
                return;
            }
            signal = Signal::Interrupt;
        }
        if self.code.is_none() && !self.is_repeated(signal) {
            let _ = kill(self.child, number_of(signal));
        }
    }

    /// Whether the command has just had this SIGTERM.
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

    /// Sends a signal to each process, parents first. Returns whether there was any. A nested guard passes
    /// SIGTERM to its own processes, so each gets it once.
    pub fn signal_all(&mut self, signal: Signal) -> bool {
        let is_nested = |pid: Pid| signal == Signal::Terminate && is_guard(pid);
        let mut all = below(&self.foreign, &is_nested);
        if all.is_empty() && self.code.is_none() {
            let is_leader = getpgid(Some(self.child)) == Ok(self.child);
            all.push(if is_leader { Pid::from_raw(-self.child.as_raw()) } else { self.child });
        }
        for &pid in &all {
            if is_nested(pid) {
                let _ = kill(pid, number_of(Signal::TerminateAll));
            } else if pid != self.child || !self.is_repeated(signal) {
                let _ = kill(pid, number_of(signal));
            }
            // A stopped process acts on no request to end.
            if signal == Signal::Terminate {
                let _ = kill(pid, UnixSignal::SIGCONT);
            }
        }
        !all.is_empty()
    }
}

impl Drop for Descendants {
    fn drop(&mut self) {
        started().retain(|child| child.pid != self.child);
    }
}

fn is_guard(pid: Pid) -> bool {
    let words = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    words.split(|byte| *byte == 0).nth(1).is_some_and(|word| word.starts_with(GUARD_ARGUMENT))
}

/// The processes below this one, parents first, without those in and below `except`, and without those
/// below a leaf.
fn below(except: &[Pid], is_leaf: &dyn Fn(Pid) -> bool) -> Vec<Pid> {
    let (mut found, all, mut next) = (vec![Pid::this()], processes(), 0);
    while let Some(&parent) = found.get(next) {
        let children = all.iter().filter(|(pid, of)| *of == parent && !except.contains(pid));
        if next == 0 || !is_leaf(parent) {
            found.extend(children.map(|(pid, _)| *pid));
        }
        next += 1;
    }
    found.split_off(1)
}

/// Each process of the machine with its parent. Empty without Linux's `/proc`.
fn processes() -> Vec<(Pid, Pid)> {
    let with_parent = |entry: std::fs::DirEntry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let stat = std::fs::read(entry.path().join("stat")).ok()?;
        // The state and the parent follow the name, which may contain any byte.
        let stat = String::from_utf8_lossy(&stat);
        let parent = stat.rsplit_once(')')?.1.split_whitespace().nth(1)?.parse().ok()?;
        Some((Pid::from_raw(pid), Pid::from_raw(parent)))
    };
    // In a new namespace of processes, `/proc` may still have the numbers of the outer one.
    if std::fs::read_link("/proc/self").ok() != Some(std::process::id().to_string().into()) {
        return Vec::new();
    }
    std::fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(with_parent).collect()
}
