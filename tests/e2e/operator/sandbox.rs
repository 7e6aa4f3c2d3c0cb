//! Runs the two programs in a directory of their own, with a CONFIG of one seed.

use std::fs;
use std::io::Read;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::support::ports::Reserved;
use crate::support::process::{
    PEER, SEED, clean_command, kill_and_reap, send_signal, wait_for_exit,
};
use crate::support::wait::until;

pub struct Sandbox {
    dir: tempfile::TempDir,
    pub seed: SocketAddr,
}

impl Sandbox {
    pub fn new() -> Self {
        let seed = free_address();
        let sandbox = Self { dir: tempfile::tempdir().unwrap(), seed };
        fs::write(sandbox.path("c"), format!("{seed}\n")).unwrap();
        sandbox
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// The present content of the shared log.
    pub fn log(&self) -> String {
        fs::read_to_string(self.path("outputfile.txt")).unwrap_or_default()
    }

    /// Runs a shell command in this directory, without the tester's environment variables.
    pub fn sh(&self, line: &str) -> Command {
        let mut command = clean_command("sh");
        command.args(["-c", line]).current_dir(self.dir.path()).stdin(Stdio::null());
        command.stdout(Stdio::null()).stderr(Stdio::piped());
        command
    }

    pub fn seed_line(&self, options: &str) -> String {
        format!("exec {SEED} {} {} c {options}", self.seed.ip(), self.seed.port())
    }

    /// Starts the seed and waits until its log shows that it listens.
    pub fn start_seed(&self, options: &str) -> Running {
        let running = Running(self.sh(&self.seed_line(options)).spawn().unwrap());
        let listening = format!("seed {} listening", self.seed);
        until("it listens", || self.log().contains(&listening).then_some(()));
        running
    }

    /// Starts a peer at that address and waits until it is registered.
    pub fn start_peer(&self, at: SocketAddr, options: &str) -> Running {
        let line = format!("exec {PEER} {} {} c --gossip-count 0 {options}", at.ip(), at.port());
        let running = Running(self.sh(&line).spawn().unwrap());
        let registered = format!("registration committed peer={at} ");
        until("it is registered", || self.log().contains(&registered).then_some(()));
        running
    }
}

/// An address that is returned only once and that no other program gets. So log lines about it are
/// always about the same process.
pub fn free_address() -> SocketAddr {
    static HAD: Mutex<Vec<Reserved>> = Mutex::new(Vec::new());
    let reserved = Reserved::new();
    let address = reserved.addr;
    HAD.lock().unwrap().push(reserved);
    address
}

/// A process, which is killed at the end of the test.
pub struct Running(pub Child);

impl Running {
    /// Sends signals such as "TERM" and "INT", one right after the other.
    pub fn signal(&self, names: &[&str]) {
        names.iter().for_each(|name| send_signal(&self.0, name));
    }

    /// Waits for the end. Returns the exit code, stderr, and how long the end took.
    pub fn end(&mut self) -> (Option<i32>, String, Duration) {
        let start = Instant::now();
        let code = wait_for_exit(&mut self.0, "the end");
        let mut said = String::new();
        self.0.stderr.take().unwrap().read_to_string(&mut said).unwrap();
        (code, said, start.elapsed())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        kill_and_reap(&mut self.0);
    }
}
