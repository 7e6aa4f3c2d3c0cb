//! A directory with a CONFIG, in which the programs run on loopback or on hosts of their own.

use std::fs::{self, Permissions};
use std::net::{Ipv4Addr, SocketAddr};
#[cfg(unix)]
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::sync::Mutex;

use super::process::{Running, output};
use crate::support::namespaces::Namespaces;
use crate::support::ports::Reserved;
use crate::support::process::{PEER, SEED, clean_command};
use crate::support::require::name_omitted_tests;
use crate::support::wait::until;

/// The name of the file with the seeds.
pub const CONFIG: &str = "c";

pub struct Sandbox {
    /// The seeds that the test may start.
    pub seeds: Vec<SocketAddr>,
    pub hosts: Option<Namespaces>,
    dir: tempfile::TempDir,
    reserved: Vec<Reserved>,
}

impl Sandbox {
    /// A directory whose CONFIG has one seed on loopback.
    pub fn new() -> Self {
        Self::of_seeds(Ipv4Addr::LOCALHOST, 1)
    }

    /// A directory whose CONFIG has that many seeds at this IP.
    pub fn of_seeds(ip: Ipv4Addr, count: usize) -> Self {
        name_omitted_tests();
        let dir = tempfile::tempdir().unwrap();
        let mut sandbox = Self { seeds: Vec::new(), hosts: None, dir, reserved: Vec::new() };
        sandbox.seeds = (0..count).map(|_| sandbox.reserve(ip)).collect();
        sandbox.write_config(&sandbox.seeds);
        sandbox
    }

    /// A directory that these hosts share, with these seeds in CONFIG.
    pub fn on(hosts: Namespaces, seeds: &[SocketAddr]) -> Self {
        let mut sandbox = Self::of_seeds(Ipv4Addr::LOCALHOST, 0);
        (sandbox.seeds, sandbox.hosts) = (seeds.to_vec(), Some(hosts));
        sandbox.write_config(seeds);
        sandbox
    }

    /// The first seed.
    pub fn seed(&self) -> SocketAddr {
        self.seeds[0]
    }

    /// An address that no other program gets until the end of the test.
    pub fn reserve(&mut self, ip: Ipv4Addr) -> SocketAddr {
        self.reserved.push(Reserved::on(ip));
        self.reserved.last().unwrap().addr
    }

    // Files.

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).unwrap();
    }

    /// Writes a file with these permissions, such as a key or a script.
    #[cfg_attr(windows, expect(unused_variables, reason = "Windows has no such permissions"))]
    pub fn write_as(&self, name: &str, text: &str, mode: u32) {
        self.write(name, text);
        #[cfg(unix)]
        fs::set_permissions(self.path(name), Permissions::from_mode(mode)).unwrap();
    }

    pub fn write_config(&self, seeds: &[SocketAddr]) {
        self.write(CONFIG, &seeds.iter().map(|seed| format!("{seed}\n")).collect::<String>());
    }

    /// The present content of the shared log.
    pub fn log(&self) -> String {
        fs::read_to_string(self.path("outputfile.txt")).unwrap_or_default()
    }

    // Commands.

    /// A command in this directory, without the tester's environment variables. It runs on a host, if
    /// one is named. Its stderr is a pipe.
    pub fn command_on(&self, host: Option<usize>, program: &str, args: &[&str]) -> Command {
        let mut command = match self.hosts.as_ref().zip(host) {
            Some((hosts, host)) => hosts.command(host, program),
            None => clean_command(program),
        };
        command.args(args).current_dir(self.dir.path());
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        command
    }

    pub fn command(&self, program: &str, args: &[&str]) -> Command {
        self.command_on(None, program, args)
    }

    pub fn sh(&self, line: &str) -> Command {
        self.command("sh", &["-c", line])
    }

    /// The command for a seed or a peer with CONFIG. It runs on the host of that address.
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
        let (ip, port) = (addr.ip().to_string(), addr.port().to_string());
        self.command_on(host, program, &[&[&ip, &port, CONFIG], options].concat())
    }

    pub fn seed_line(&self, options: &str) -> String {
        format!("exec {SEED} {} {} {CONFIG} {options}", self.seed().ip(), self.seed().port())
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
        let (ip, port) = (at.ip(), at.port());
        let running =
            self.start(&format!("exec {PEER} {ip} {port} {CONFIG} --gossip-count 0 {options}"));
        let registered = format!("registration committed peer={at} ");
        until("it is registered", || self.log().contains(&registered).then_some(()));
        running
    }
}

impl Drop for Sandbox {
    /// Keeps the log of a failed test.
    fn drop(&mut self) {
        let name = format!("e2e{}.log", self.dir.path().file_name().unwrap().display());
        let kept = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(name);
        if std::thread::panicking() && fs::copy(self.path("outputfile.txt"), &kept).is_ok() {
            eprintln!("the log is kept in {}", kept.display());
        }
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

/// A new key as `peer --generate-key` prints it.
pub fn fresh_key() -> String {
    let output = output(clean_command(PEER).arg("--generate-key"));
    assert!(output.status.success() && output.stderr.is_empty());
    let key = String::from_utf8(output.stdout).unwrap();
    assert!(key.trim_end().len() == 64 && key.ends_with('\n'), "{key:?}");
    key
}
