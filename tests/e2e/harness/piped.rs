//! A process that a test talks to over its pipes.

use std::io::{BufRead, BufReader, Write};
use std::process::{ChildStdout, Command, Stdio};
use std::thread;

use serde_json::Value;

use super::Running;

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
