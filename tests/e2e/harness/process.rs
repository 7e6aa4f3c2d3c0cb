//! A process that ends with its test.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, ChildStdout, Command, Output, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::support::process::{kill_and_reap, send_signal, wait_for_exit};

/// A process, which is killed at the end of the test.
pub struct Running(pub Child);

impl Running {
    pub fn start(command: &mut Command) -> Self {
        Self(command.spawn().unwrap())
    }

    /// Sends a signal such as "TERM".
    pub fn signal(&self, name: &str) {
        send_signal(&self.0, name);
    }

    /// Kills the process with `kill -9`, and waits for its end.
    pub fn kill(&mut self) {
        kill_and_reap(&mut self.0);
    }

    pub fn is_running(&mut self) -> bool {
        self.0.try_wait().unwrap().is_none()
    }

    /// Waits for the end. Returns the exit code, the text of a piped stderr, and how long the end took.
    #[track_caller]
    pub fn end(&mut self) -> (Option<i32>, String, Duration) {
        let start = Instant::now();
        let code = wait_for_exit(&mut self.0, "the end");
        let (took, mut said) = (start.elapsed(), String::new());
        if let Some(mut stderr) = self.0.stderr.take() {
            stderr.read_to_string(&mut said).unwrap();
        }
        (code, said, took)
    }

    /// Sends a signal, and waits for the [`end`](Self::end).
    #[track_caller]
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

/// Runs a program that should end by itself.
pub fn output(command: &mut Command) -> Output {
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    wait_for_exit(&mut child, "a program that was to end by itself");
    child.wait_with_output().unwrap()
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

    pub fn ask_json(&mut self, command: &str) -> Value {
        let answer = self.ask(command);
        serde_json::from_str(&answer).unwrap_or_else(|_| panic!("{command}: {answer}"))
    }

    /// Discards the further output, so that the process never blocks on a full pipe.
    pub fn unheard(self) -> Running {
        std::thread::spawn(move || self.out.lines().map_while(Result::ok).for_each(drop));
        self.process
    }
}
