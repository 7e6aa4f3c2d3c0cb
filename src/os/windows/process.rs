//! The processes that this one has started, and all that those have started.
//!
//! A job object holds the processes of a command. The system kills them when the job is closed,
//! also if this process is killed. Windows cannot request a process to end, so every signal but
//! Ctrl-C kills.

use std::io;
use std::net::TcpStream;
use std::os::windows::io::{AsRawHandle, RawHandle};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command};

use win32job::{ExtendedLimitInfo, Job};

use super::terminal::SignalListener;
use crate::os::signal::Signal;

/// Whether a signal reports that a child has ended.
pub(crate) const SIGNALS_CHILD_END: bool = false;

pub(crate) fn is_runnable(file: &Path) -> bool {
    let mut program = file.as_os_str().to_owned();
    program.push(".exe");
    file.is_file() || Path::new(&program).is_file()
}

/// The job of a command. None once it is closed.
struct ProcessGroup(Option<Job>);

impl ProcessGroup {
    fn of(process: RawHandle) -> io::Result<Self> {
        let job = Job::create_with_limit_info(ExtendedLimitInfo::new().limit_kill_on_job_close())?;
        job.assign_process(process as isize)?;
        Ok(Self(Some(job)))
    }

    /// Kills all processes by closing the job, unless the signal is Ctrl-C.
    fn signal(&mut self, signal: Signal) {
        // The console has sent its Ctrl-C to all of its processes.
        if signal != Signal::Interrupt {
            self.0 = None;
        }
    }

    fn is_empty(&self) -> bool {
        self.0.as_ref().is_none_or(|job| {
            job.query_process_id_list().is_ok_and(|processes| processes.is_empty())
        })
    }
}

impl Drop for ProcessGroup {
    /// Lifts the limit that kills at the close, so the processes that are left keep running.
    fn drop(&mut self) {
        if let Some(job) = &self.0 {
            let _ = job.set_extended_limit_info(&ExtendedLimitInfo::new());
        }
    }
}

pub(crate) fn own_program() -> io::Result<PathBuf> {
    std::env::current_exe()
}

/// All processes of a console may use it.
pub(crate) fn has_terminal() -> bool {
    false
}

/// Windows keeps no ended process for its parent.
pub(crate) fn collect_children() -> bool {
    false
}

pub(crate) struct Interrupts(SignalListener);

impl Interrupts {
    pub(crate) fn new() -> io::Result<Self> {
        SignalListener::new(Signal::Interrupt).map(Self)
    }

    pub(crate) async fn recv(&mut self) -> Option<Signal> {
        self.0.recv().await.map(|()| Signal::Interrupt)
    }

    /// The exit code is enough.
    pub(crate) fn end_process(&self) {}
}

pub(crate) fn start_guard(command: &mut Command, _: bool) -> io::Result<Descendants> {
    Descendants::spawn(command)
}

/// The guard and its command are in the job of the parent, and end with it.
pub(crate) struct GuardedParent;

impl GuardedParent {
    pub(crate) fn new(_: i32) -> io::Result<Self> {
        Ok(Self)
    }

    pub(crate) fn has_ended(&self) -> bool {
        false
    }

    /// No command outlives the guard and its connection.
    pub(crate) fn pass_on(&self, _: &TcpStream) -> io::Result<()> {
        Ok(())
    }

    pub(crate) fn spawn(&self, command: &mut Command, _: bool) -> io::Result<Descendants> {
        Descendants::spawn(command)
    }
}

pub(crate) struct Descendants {
    child: Child,
    group: ProcessGroup,
    pub code: Option<u8>,
    pub was_killed: bool,
    pub stdin: Option<ChildStdin>,
    pub stdout: Option<ChildStdout>,
}

impl Descendants {
    fn spawn(command: &mut Command) -> io::Result<Self> {
        let mut child = command.spawn()?;
        let group = ProcessGroup::of(child.as_raw_handle()).inspect_err(|_| drop(child.kill()))?;

        let stdin = child.stdin.take();
        let stdout = child.stdout.take();
        Ok(Self { child, group, code: None, was_killed: false, stdin, stdout })
    }

    pub(crate) fn reap(&mut self) -> bool {
        let waited = self.child.try_wait();
        if self.code.is_none()
            && let Ok(Some(status)) = waited
        {
            // A process that ends with its job may have the code 0. So the code counts only while
            // the job is open.
            let code = if self.group.0.is_some() { status.code() } else { None };
            self.code = Some(code.and_then(|code| code.try_into().ok()).unwrap_or(u8::MAX));
        }

        self.code.is_none() || !self.group.is_empty()
    }

    pub(crate) fn signal_child(&mut self, signal: Signal) {
        self.group.signal(signal);
    }

    pub(crate) fn signal_all(&mut self, signal: Signal) -> bool {
        self.group.signal(signal);
        !self.group.is_empty()
    }
}
