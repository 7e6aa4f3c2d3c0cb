//! A process that ends with its test.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, ChildStdout, Command, Output, Stdio};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

#[cfg(unix)]
use nix::sys::signal::{Signal, kill, killpg};
#[cfg(unix)]
use nix::unistd::Pid;
use serde_json::Value;

use crate::support::wait::{poll, until};

/// A process, which is killed at the end of the test.
pub struct Running(pub Child);

impl Running {
    pub fn start(command: &mut Command) -> Self {
        Self(command.spawn().unwrap())
    }

    #[cfg(unix)]
    fn pid(&self) -> Pid {
        Pid::from_raw(self.0.id().cast_signed())
    }

    /// Sends a signal such as "TERM". After "STOP" it waits until the process has stopped: `kill`
    /// returns earlier, and on a busy machine the process may still answer a request.
    #[cfg(unix)]
    pub fn signal(&self, name: &str) {
        let signal: Signal = format!("SIG{name}").parse().unwrap();
        kill(self.pid(), signal).unwrap();
        if signal == Signal::SIGSTOP {
            until("the process stops", || (!has_running_thread(self.0.id())).then_some(()));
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
        let _ = killpg(self.pid(), Signal::SIGKILL);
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

impl Drop for Running {
    fn drop(&mut self) {
        self.kill();
    }
}

fn has_running_thread(pid: u32) -> bool {
    threads_of(&pid.to_string()).any(|stat| !stat.starts_with(['T', 'Z', 'X']))
}

/// The line in `/proc` of each thread, from its state on.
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

/// A process whose stdout the test reads line by line.
pub struct Piped {
    pub process: Running,
    pub out: BufReader<ChildStdout>,
    /// The lines that were read, each with its newline.
    pub heard: Vec<String>,
}

impl Piped {
    pub fn start(command: &mut Command) -> Self {
        let mut process = Running::start(command.stdout(Stdio::piped()));
        let out = BufReader::new(process.0.stdout.take().unwrap());
        Self { process, out, heard: Vec::new() }
    }

    /// Starts a seed or a peer, and waits until it listens.
    pub fn listening(command: &mut Command) -> Self {
        let mut piped = Self::start(command);
        piped.read_until(" listening ");
        piped
    }

    /// Starts a process that gets its commands from the test.
    pub fn console(command: &mut Command) -> Self {
        Self::start(command.stdin(Stdio::piped()))
    }

    pub fn say(&mut self, command: &str) {
        writeln!(self.process.0.stdin.as_mut().unwrap(), "{command}").unwrap();
    }

    pub fn end_input(&mut self) {
        self.process.0.stdin = None;
    }

    /// Reads the next line.
    pub fn hear(&mut self) -> String {
        let mut line = String::new();
        if self.out.read_line(&mut line).unwrap() == 0 {
            panic!("it has ended after {:?}, with {:?}", self.heard, self.process.end());
        }
        self.heard.push(line.clone());
        line.trim_end_matches('\n').to_owned()
    }

    /// Reads up to a line that contains this text, and returns that line.
    pub fn read_until(&mut self, what: &str) -> String {
        std::iter::repeat_with(|| self.hear()).find(|line| line.contains(what)).unwrap()
    }

    pub fn ask(&mut self, command: &str) -> String {
        self.say(command);
        self.hear()
    }

    /// Reads stderr up to a line that contains this text, and returns that line.
    pub fn read_stderr_until(&mut self, what: &str) -> String {
        // Without a buffer the later lines stay in the pipe.
        let stderr = BufReader::with_capacity(1, self.process.0.stderr.as_mut().unwrap());
        stderr.lines().map(Result::unwrap).find(|line| line.contains(what)).expect(what)
    }

    /// Sends a command that fails, and returns its error without the number of its line.
    pub fn error_of(&mut self, command: &str) -> String {
        self.say(command);
        self.read_stderr_until("error: line ").splitn(3, ": ").last().unwrap().to_owned()
    }

    pub fn ask_json(&mut self, command: &str) -> Value {
        let answer = self.ask(command);
        serde_json::from_str(&answer).unwrap_or_else(|_| panic!("{command}: {answer}"))
    }

    /// Discards the further output, so that the process never blocks on a full pipe.
    pub fn unheard(self) -> Running {
        thread::spawn(move || self.out.lines().map_while(Result::ok).for_each(drop));
        self.process
    }
}
