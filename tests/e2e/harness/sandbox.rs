//! A directory with a CONFIG, in which the programs run on loopback or on hosts of their own.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::{Deref, DerefMut};
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

use ::harness::{Launch, Launcher, Running, generate_key, output};

use crate::support::namespaces::Namespaces;
use crate::support::ports::Reserved;
use crate::support::process::{PEER, SEED};
use crate::support::require::name_omitted_tests;
use crate::support::wait::until;

/// A [`Launcher`] with the hosts of one test. The stderr of its commands is a pipe.
pub struct Sandbox {
    pub hosts: Option<Namespaces>,
    launcher: Launcher,
}

impl Sandbox {
    /// A directory whose CONFIG has one seed on loopback.
    pub fn new() -> Self {
        Self::of_seeds(Ipv4Addr::LOCALHOST, 1)
    }

    /// A directory whose CONFIG has that many seeds at this IP.
    pub fn of_seeds(ip: Ipv4Addr, count: usize) -> Self {
        let mut sandbox = Self::prepare(None, &[]);
        let seeds: Vec<_> = (0..count).map(|_| sandbox.reserve_seed(ip)).collect();
        sandbox.write_config(&seeds);
        sandbox
    }

    /// A directory that these hosts share, with these seeds in CONFIG.
    pub fn on(hosts: Namespaces, seeds: &[SocketAddr]) -> Self {
        Self::prepare(Some(hosts), seeds)
    }

    fn prepare(hosts: Option<Namespaces>, seeds: &[SocketAddr]) -> Self {
        name_omitted_tests();
        let launch = Launch { scratch: std::env::temp_dir(), ..Launch::default() };
        Self { hosts, launcher: Launcher::new(launch, seeds) }
    }

    /// The first seed.
    pub fn seed(&self) -> SocketAddr {
        self.seed_address(0)
    }

    // Commands.

    /// The words that run a program on a host. There are none on loopback.
    fn wrapper(&self, host: Option<usize>) -> Vec<&str> {
        self.hosts.iter().zip(host).flat_map(|(hosts, host)| hosts.wrapper(host)).collect()
    }

    /// A command in this directory. It runs on a host, if one is named.
    pub fn command_on(&self, host: Option<usize>, program: &str, args: &[&str]) -> Command {
        let mut command = self.wrapped(&self.wrapper(host), program);
        command.args(args).stderr(Stdio::piped());
        command
    }

    pub fn command(&self, program: &str, args: &[&str]) -> Command {
        self.command_on(None, program, args)
    }

    pub fn sh(&self, line: &str) -> Command {
        self.command("sh", &["-c", line])
    }

    /// The command for a seed or a peer. It runs on the host of that address.
    pub fn node(&self, program: &str, addr: SocketAddr, options: &[&str]) -> Command {
        self.node_on(Namespaces::place_of(addr.ip()), program, addr, options)
    }

    pub fn node_on(
        &self,
        host: Option<usize>,
        program: &str,
        addr: SocketAddr,
        options: &[&str],
    ) -> Command {
        let mut command = self.node_command(&self.wrapper(host), program, addr);
        command.args(options).stderr(Stdio::piped());
        command
    }

    /// A line of the shell that runs a seed or a peer.
    pub fn node_line(&self, program: &str, addr: SocketAddr, options: &str) -> String {
        format!("exec {program} {} {options}", self.node_arguments(addr).join(" "))
    }

    pub fn seed_line(&self, options: &str) -> String {
        self.node_line(SEED, self.seed(), options)
    }

    // Processes.

    /// Runs a program that should end by itself.
    pub fn run(&self, program: &str, args: &[&str]) -> Output {
        output(&mut self.command(program, args))
    }

    /// Starts a line of the shell.
    pub fn start(&self, line: &str) -> Running {
        Running::start(&mut self.sh(line))
    }

    /// Starts the seed and waits until its log shows that it listens.
    pub fn start_seed(&self, options: &str) -> Running {
        let running = self.start(&self.seed_line(options));
        let listening = format!("seed {} listening", self.seed());
        until("it listens", || self.log().contains(&listening).then_some(()));
        running
    }

    /// Starts a peer at that address and waits until it is registered.
    pub fn start_peer(&self, at: SocketAddr, options: &str) -> Running {
        let running = self.start(&self.node_line(PEER, at, &format!("--gossip-count 0 {options}")));
        let registered = format!("registration committed peer={at} ");
        until("it is registered", || self.log().contains(&registered).then_some(()));
        running
    }
}

impl Deref for Sandbox {
    type Target = Launcher;

    fn deref(&self) -> &Launcher {
        &self.launcher
    }
}

impl DerefMut for Sandbox {
    fn deref_mut(&mut self) -> &mut Launcher {
        &mut self.launcher
    }
}

impl Drop for Sandbox {
    /// Keeps the log of a failed test.
    fn drop(&mut self) {
        let name = format!("e2e{}.log", self.root().file_name().unwrap().display());
        let kept = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(name);
        if std::thread::panicking() && fs::copy(self.path("outputfile.txt"), &kept).is_ok() {
            eprintln!("the log is kept in {}", kept.display());
        }
    }
}

/// An address that is returned only once and that no other program gets. So log lines about it are
/// always about the same process.
pub fn free_address() -> SocketAddr {
    Box::leak(Box::new(Reserved::new())).addr
}

/// A new key as `peer --generate-key` prints it.
pub fn fresh_key() -> String {
    generate_key(PEER.as_ref())
}
