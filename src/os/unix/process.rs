//! The processes that this one has started, and all that those have started.

use std::io;
use std::net::TcpStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use nix::sys::signal::{SigSet, Signal as UnixSignal, kill, killpg};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{AccessFlags, Pid, access, getpgid, getpgrp, getppid, tcgetpgrp};

use super::terminal::number_of;
use crate::os::signal::Signal;

/// Least number of the descriptor by which a command inherits a connection. Scripts redirect lower
/// ones, which would close it.
const INHERITED_FD: i32 = 100;

/// Whether a file is a program that this user may run.
pub fn is_runnable(file: &Path) -> bool {
    file.is_file() && access(file, AccessFlags::X_OK).is_ok()
}

/// The processes of one command. They go on if this is dropped.
pub struct ProcessGroup(Pid);

impl ProcessGroup {
    /// Starts a command in a group of its own.
    pub fn spawn(
        command: &mut tokio::process::Command,
    ) -> io::Result<(tokio::process::Child, Self)> {
        let child = command.process_group(0).spawn()?;
        let id = child.id().ok_or(io::ErrorKind::NotFound)?;
        Ok((child, Self(Pid::from_raw(id.cast_signed()))))
    }

    pub fn signal(&mut self, signal: Signal) {
        let _ = killpg(self.0, number_of(signal));
    }

    /// Whether all processes have ended, and their parents have waited for them.
    pub fn is_empty(&self) -> bool {
        killpg(self.0, None).is_err()
    }
}

/// Starts the guard of a locked command. A signal to this process group, such as that of `timeout`, does
/// not reach it.
pub fn start_guard(command: &mut Command) -> io::Result<Descendants> {
    let guard = Descendants::spawn(command.process_group(0))?;
    Ok(Descendants { is_guard: true, ..guard })
}

/// The process that has started this guard.
pub struct GuardedParent(Pid);

impl GuardedParent {
    pub fn new(id: i32) -> io::Result<Self> {
        // The guard is in the background of a terminal, which may stop it for printing an error.
        SigSet::from(UnixSignal::SIGTTOU).thread_block()?;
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

    /// Starts a command in the parent's process group, where it can use the terminal.
    pub fn spawn(&self, command: &mut Command) -> io::Result<Descendants> {
        command.process_group(getpgid(Some(self.0))?.as_raw());
        SigSet::from(UnixSignal::SIGTTOU).thread_unblock()?;
        let spawned = Descendants::spawn(command);
        SigSet::from(UnixSignal::SIGTTOU).thread_block()?;
        spawned
    }

    /// Whether the terminal sends its Ctrl-C to that command too.
    pub fn shares_interrupts(&self) -> bool {
        getpgid(Some(self.0))
            .is_ok_and(|group| tcgetpgrp(io::stdin()) == Ok(group) && group != getpgrp())
    }
}

/// A child, and the processes below it. On Linux this process adopts their orphans, so none escapes by
/// a double fork or a new session. macOS shows only the direct child.
pub struct Descendants {
    child: Pid,
    /// The child's exit code, as a shell reports it. None while it runs.
    pub code: Option<u8>,
    /// Whether the child is continued after a stop. A stopped guard could not end its command in time.
    is_guard: bool,
}

impl Descendants {
    fn spawn(command: &mut Command) -> io::Result<Self> {
        #[cfg(target_os = "linux")]
        nix::sys::prctl::set_child_subreaper(true)?;
        let child = Pid::from_raw(command.spawn()?.id().cast_signed());
        Ok(Self { child, code: None, is_guard: false })
    }

    /// Collects the processes that have ended. Returns whether any is left.
    pub fn reap(&mut self) -> bool {
        loop {
            let (pid, code) =
                match waitpid(None, Some(WaitPidFlag::WNOHANG | WaitPidFlag::WUNTRACED)) {
                    Ok(WaitStatus::Exited(pid, code)) => (pid, code),
                    Ok(WaitStatus::Signaled(pid, signal, _)) => (pid, 128 + signal as i32),
                    Ok(WaitStatus::Stopped(pid, _)) => {
                        if self.is_guard && pid == self.child {
                            let _ = kill(pid, UnixSignal::SIGCONT);
                        }
                        continue;
                    }
                    Err(Errno::ECHILD) => return false,
                    _ => return true,
                };
            if pid == self.child {
                self.code = Some(u8::try_from(code).unwrap_or(u8::MAX));
            }
        }
    }

    /// Sends a signal to the child, if it still runs.
    pub fn signal_child(&mut self, signal: Signal) {
        if self.code.is_none() {
            let _ = kill(self.child, number_of(signal));
        }
    }

    /// Sends a signal to each process, parents first.
    pub fn signal_all(&mut self, signal: Signal) {
        self.signal_child(signal);
        let (mut parents, all) = (vec![Pid::this()], processes());
        while let Some(parent) = parents.pop() {
            for &(pid, _) in all.iter().filter(|(_, of)| *of == parent) {
                if pid != self.child || self.code.is_some() {
                    let _ = kill(pid, number_of(signal));
                }
                parents.push(pid);
            }
        }
    }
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
    std::fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(with_parent).collect()
}
