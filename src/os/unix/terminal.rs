//! The terminal of this process, and the signals that it receives.

use std::fs;
use std::io::{self, IsTerminal};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal as UnixSignal, kill};
use nix::sys::termios::{self, SetArg, Termios};
use nix::unistd::{Pid, getpgrp, tcgetpgrp};
use tokio::signal::unix::{self, SignalKind};

use crate::os::signal::Signal;

pub(super) fn number_of(signal: Signal) -> UnixSignal {
    match signal {
        Signal::Interrupt => UnixSignal::SIGINT,
        Signal::TerminalInterrupt => UnixSignal::SIGUSR2,
        Signal::Terminate => UnixSignal::SIGTERM,
        Signal::TerminateAll => UnixSignal::SIGURG,
        Signal::Hangup => UnixSignal::SIGHUP,
        Signal::Reopen => UnixSignal::SIGUSR1,
        Signal::ChildEnded => UnixSignal::SIGCHLD,
        Signal::Kill => UnixSignal::SIGKILL,
    }
}

/// The handler of one signal. It has None if the signal stays ignored.
pub(crate) struct SignalListener(Option<unix::Signal>);

impl SignalListener {
    /// Installs the handler. The signal no longer ends the process.
    pub(crate) fn new(signal: Signal) -> io::Result<Self> {
        let handler = unix::signal(SignalKind::from_raw(number_of(signal) as i32))?;
        Ok(Self(Some(handler)))
    }

    /// As [`SignalListener::new`], but a signal that the caller ignores stays ignored, also for the
    /// children of this process. A shell ignores SIGINT for its background jobs.
    pub(crate) fn unless_ignored(signal: Signal) -> io::Result<Self> {
        if is_ignored(signal) == Some(true) { Ok(Self(None)) } else { Self::new(signal) }
    }

    /// Waits for the signal. None once the runtime has ended. Cancel safe.
    pub(crate) async fn recv(&mut self) -> Option<()> {
        let Some(signals) = &mut self.0 else { return std::future::pending().await };
        signals.recv().await
    }
}

/// For stdin, stdout and stderr: whether it is the controlling terminal.
pub(crate) fn controlling_streams() -> [bool; 3] {
    [tcgetpgrp(io::stdin()), tcgetpgrp(io::stdout()), tcgetpgrp(io::stderr())]
        .map(|group| group.is_ok())
}

/// Whether stdout is a pipe or a socket whose other end is closed.
pub(crate) fn has_stdout_lost_reader() -> bool {
    let stdout = io::stdout();
    let mut watched = [PollFd::new(stdout.as_fd(), PollFlags::POLLOUT)];
    let is_polled = poll(&mut watched, PollTimeout::ZERO).is_ok();
    let events = watched[0].revents().unwrap_or(PollFlags::empty());
    is_polled && events.intersects(PollFlags::POLLERR | PollFlags::POLLHUP)
}

/// Whether this process was started to outlive its terminal, as by `nohup`. It then ignores SIGHUP,
/// which cannot be seen once a handler of that signal is installed.
pub(crate) fn outlives_terminal() -> bool {
    // `nohup` also redirects both output streams.
    is_ignored(Signal::Hangup)
        .unwrap_or_else(|| !io::stdout().is_terminal() && !io::stderr().is_terminal())
}

/// Whether this process ignores a signal. Only Linux shows that.
pub(super) fn is_ignored(signal: Signal) -> Option<bool> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"))?;
    let mask = u64::from_str_radix(mask.trim(), 16).ok()?;

    // The lowest bit stands for signal 1.
    let bit = number_of(signal) as i32 - 1;
    Some(mask >> bit & 1 == 1)
}

/// Whether this process may read from its terminal. A background process would be stopped if it
/// tried.
pub(crate) fn is_at_terminal() -> bool {
    let stdin = io::stdin();
    if !stdin.is_terminal() {
        return false;
    }

    match tcgetpgrp(&stdin) {
        Ok(foreground) => foreground == getpgrp(),
        // Stdin is not this process's controlling terminal. If another session owns it, this
        // process is a daemon and must not read it. Otherwise a program created the terminal
        // for this process.
        Err(_) => !is_stdin_of_a_session(),
    }
}

/// Whether stdin is the controlling terminal of any session. This needs Linux's `/proc`, and
/// returns true on other systems.
fn is_stdin_of_a_session() -> bool {
    let Ok(stdin) = fs::metadata("/proc/self/fd/0") else { return true };
    let Ok(processes) = fs::read_dir("/proc") else { return true };
    processes.flatten().any(|process| terminal_of(&process) == Some(stdin.rdev()))
}

/// The device number of the controlling terminal of a process in `/proc`.
fn terminal_of(process: &fs::DirEntry) -> Option<u64> {
    let stat = fs::read_to_string(process.path().join("stat")).ok()?;

    // Skip the process name, which may contain any character. The fields after it are state,
    // parent, group, session and terminal.
    let (_, after_name) = stat.rsplit_once(')')?;
    after_name.split_whitespace().nth(4)?.parse().ok()
}

/// The settings of the terminal, which a line editor changes.
pub(crate) type TerminalModes = Termios;

pub(crate) fn terminal_modes() -> io::Result<TerminalModes> {
    Ok(termios::tcgetattr(io::stdin())?)
}

pub(crate) fn restore_terminal(modes: &TerminalModes) {
    let _ = termios::tcsetattr(io::stdin(), SetArg::TCSANOW, modes);
}

/// Blocks SIGINT and SIGWINCH in this thread, and in those that it starts later.
///
/// rustyline installs handlers for both while it reads a line. It notices a signal only if that
/// interrupts its own thread, and the system may choose any thread that does not block it. So
/// SIGWINCH is left to that thread, and SIGINT is received without a handler.
pub(crate) fn block_editor_signals() -> io::Result<()> {
    Ok((UnixSignal::SIGINT | UnixSignal::SIGWINCH).thread_block()?)
}

/// Lets a change of the window's size interrupt this thread.
pub(crate) fn receive_resizes() {
    // If this fails, the editor keeps the old width until the next line.
    let _ = SigSet::from(UnixSignal::SIGWINCH).thread_unblock();
}

/// Starts a thread that receives the blocked SIGINT. Each one calls `end_command`, which returns
/// whether it has ended a command. If it has not, the thread stops the peer with SIGTERM.
pub(crate) fn receive_interrupts(
    end_command: impl Fn() -> bool + Send + 'static,
) -> io::Result<()> {
    let receive = move || {
        while SigSet::from(UnixSignal::SIGINT).wait().is_ok() {
            if !end_command() {
                // A process may always signal itself.
                let _ = kill(Pid::this(), UnixSignal::SIGTERM);
            }
        }
    };
    std::thread::Builder::new().name("interrupts".to_owned()).spawn(receive).map(drop)
}
