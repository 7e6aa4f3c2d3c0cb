//! The processes that this one has started, and all that those have started.
//!
//! On Linux this process adopts their orphans, so none escapes by a double fork or a new session.
//! Other systems show only the direct child.

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;

/// A child, and the processes below it.
pub(super) struct Descendants {
    child: Pid,
    /// The child's exit code, as a shell reports it. None while it runs.
    pub code: Option<u8>,
    /// Whether a signal has stopped the child since this was last cleared.
    pub was_stopped: bool,
}

impl Descendants {
    /// Starts the child.
    pub fn spawn(command: &mut std::process::Command) -> std::io::Result<Self> {
        #[cfg(target_os = "linux")]
        nix::sys::prctl::set_child_subreaper(true)?;
        let child = Pid::from_raw(command.spawn()?.id().cast_signed());
        Ok(Self { child, code: None, was_stopped: false })
    }

    /// Collects the processes that have ended. Returns whether any is left.
    pub fn reap(&mut self) -> bool {
        loop {
            let (pid, code) =
                match waitpid(None, Some(WaitPidFlag::WNOHANG | WaitPidFlag::WUNTRACED)) {
                    Ok(WaitStatus::Exited(pid, code)) => (pid, code),
                    Ok(WaitStatus::Signaled(pid, signal, _)) => (pid, 128 + signal as i32),
                    Ok(WaitStatus::Stopped(pid, _)) => {
                        self.was_stopped |= pid == self.child;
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
    pub fn signal_child(&self, signal: Signal) {
        if self.code.is_none() {
            let _ = kill(self.child, signal);
        }
    }

    /// Sends a signal to each process, parents first.
    pub fn signal_all(&self, signal: Signal) {
        self.signal_child(signal);
        let (mut parents, all) = (vec![Pid::this()], processes());
        while let Some(parent) = parents.pop() {
            for &(pid, _) in all.iter().filter(|(_, of)| *of == parent) {
                if pid != self.child || self.code.is_some() {
                    let _ = kill(pid, signal);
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
