//! A process that ends with its test or benchmark.

#[cfg(unix)]
use std::fs;
use std::io::Read;
use std::process::{Child, Command, Output, Stdio};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

#[cfg(unix)]
use nix::sys::signal::{Signal, kill, killpg};
#[cfg(unix)]
use nix::unistd::Pid;

#[cfg(unix)]
use crate::wait::poll;
use crate::wait::until;

/// A process, which is killed when it is dropped.
pub struct Running(pub Child);

impl Running {
    pub fn start(command: &mut Command) -> Self {
        let child = command.spawn();
        Self(
            child.unwrap_or_else(|error| {
                panic!("cannot run {command:?}: {error}; is it installed?")
            }),
        )
    }

    pub fn pid(&self) -> u32 {
        self.0.id()
    }

    #[cfg(unix)]
    fn unix_pid(&self) -> Pid {
        Pid::from_raw(self.pid().cast_signed())
    }

    /// Sends a signal such as "TERM". After "STOP" it waits until the process has stopped: `kill`
    /// returns earlier, and on a busy machine the process may still answer a request.
    #[cfg(unix)]
    pub fn signal(&self, name: &str) {
        let signal: Signal = format!("SIG{name}").parse().unwrap();
        kill(self.unix_pid(), signal).unwrap();
        if signal == Signal::SIGSTOP {
            until("the process stops", || (!has_running_thread(self.pid())).then_some(()));
        }
    }

    /// Kills the process with `kill -9`, also a stopped one, and waits for its end.
    pub fn kill(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }

    /// Kills the group that the process leads. On Linux it waits for all its processes, which may hold a port after the leader
    /// has ended.
    #[cfg(unix)]
    pub fn kill_group(mut self) {
        let _ = killpg(self.unix_pid(), Signal::SIGKILL);
        self.kill();
        let group = self.pid().to_string();
        let remains =
            |stat: String| !stat.starts_with(['Z', 'X']) && stat.split(' ').nth(2) == Some(&group);
        let ended = poll(|| {
            let all = fs::read_dir("/proc").into_iter().flatten().flatten();
            let mut threads =
                all.flat_map(|entry| threads_of(&entry.file_name().to_string_lossy()));
            (!threads.any(remains)).then_some(())
        });
        assert!(ended.is_some() || thread::panicking(), "the group {group} has outlived SIGKILL");
    }

    pub fn is_running(&mut self) -> bool {
        self.0.try_wait().unwrap().is_none()
    }

    /// Waits for the end, and returns the exit code. A process that a signal has ended has none.
    #[track_caller]
    pub fn exit_code(&mut self) -> Option<i32> {
        until("the process ends", || self.0.try_wait().unwrap()).code()
    }

    /// Closes stdin, waits for the end, and returns what the process has written to its pipes.
    #[track_caller]
    pub fn output(mut self) -> Output {
        self.0.stdin = None;
        let (stdout, stderr) = (drain(self.0.stdout.take()), drain(self.0.stderr.take()));
        let status = until("the process ends", || self.0.try_wait().unwrap());
        Output { status, stdout: stdout.join().unwrap(), stderr: stderr.join().unwrap() }
    }

    /// Waits for the end. Returns the exit code, the text of a piped stderr, and how long the end took.
    #[track_caller]
    pub fn end(&mut self) -> (Option<i32>, String, Duration) {
        let start = Instant::now();
        let code = self.exit_code();
        let (took, mut said) = (start.elapsed(), String::new());
        if let Some(mut stderr) = self.0.stderr.take() {
            stderr.read_to_string(&mut said).unwrap();
        }
        (code, said, took)
    }

    /// Sends a signal, and waits for the [`end`](Self::end).
    #[track_caller]
    #[cfg(unix)]
    pub fn stop(&mut self, signal: &str) -> (Option<i32>, String, Duration) {
        self.signal(signal);
        self.end()
    }
}

/// Signals for the benchmarks. These methods do not poll, so they add no delay to a measured time.
#[cfg(unix)]
impl Running {
    fn send(&mut self, signal: Signal) {
        if self.is_running() {
            kill(self.unix_pid(), signal).unwrap();
        }
    }

    /// Stops the process from running, and leaves its sockets open.
    pub fn hang(&mut self) {
        self.send(Signal::SIGSTOP);
    }

    /// Lets the process run again after [`Self::hang`].
    pub fn resume(&mut self) {
        self.send(Signal::SIGCONT);
    }

    /// Sends SIGTERM, and waits for the end without a time limit.
    pub fn terminate(&mut self) {
        self.send(Signal::SIGTERM);
        self.0.wait().unwrap();
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.kill();
    }
}

#[cfg(unix)]
fn has_running_thread(pid: u32) -> bool {
    threads_of(&pid.to_string()).any(|stat| !stat.starts_with(['T', 'Z', 'X']))
}

/// The line in `/proc` of each thread, from its state on.
#[cfg(unix)]
fn threads_of(pid: &str) -> impl Iterator<Item = String> + use<> {
    fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten().filter_map(|task| {
        let stat = fs::read_to_string(task.path().join("stat")).ok()?;
        Some(stat.rsplit_once(") ")?.1.to_owned())
    })
}

/// Reads a pipe to its end on another thread, so that its writer never blocks.
fn drain(pipe: Option<impl Read + Send + 'static>) -> JoinHandle<Vec<u8>> {
    thread::spawn(move || {
        let mut bytes = Vec::new();
        if let Some(mut pipe) = pipe {
            pipe.read_to_end(&mut bytes).unwrap();
        }
        bytes
    })
}

/// Runs a program that should end by itself.
#[track_caller]
pub fn output(command: &mut Command) -> Output {
    Running::start(command.stdout(Stdio::piped()).stderr(Stdio::piped())).output()
}
