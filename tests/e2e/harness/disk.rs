//! A disk that does not answer.

use std::fs;

use nix::sys::ptrace;
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::Pid;

/// Holds the thread that writes a node's data, as a disk that does not answer would.
pub struct StalledDisk(Pid);

impl StalledDisk {
    pub fn of(pid: u32, thread: &str) -> Self {
        let mut threads = fs::read_dir(format!("/proc/{pid}/task")).unwrap().map(|it| it.unwrap());
        let writer = threads.find(|it| {
            fs::read_to_string(it.path().join("comm")).is_ok_and(|it| it.trim() == thread)
        });
        let writer = Pid::from_raw(writer.unwrap().file_name().to_str().unwrap().parse().unwrap());
        ptrace::seize(writer, ptrace::Options::empty()).unwrap();
        ptrace::interrupt(writer).unwrap();
        waitpid(writer, Some(WaitPidFlag::__WALL)).unwrap();
        Self(writer)
    }
}

impl Drop for StalledDisk {
    fn drop(&mut self) {
        // The process of a traced thread that has ended cannot be reaped before the thread.
        if ptrace::detach(self.0, None).is_err() {
            let _ = waitpid(self.0, Some(WaitPidFlag::__WALL));
        }
    }
}
