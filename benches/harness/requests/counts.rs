//! Counts the work of processes: switches of context, system calls and instructions.

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// Runs a process under callgrind, and counts only the instructions of its machine.
pub const CALLGRIND: [&str; 4] =
    ["valgrind", "-q", "--tool=callgrind", "--toggle-collect=*StateMachine*::handle"];

/// Switches of context of all threads of a process so far.
pub fn switches(pid: u32) -> f64 {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
    let statuses: String = threads
        .filter_map(|thread| fs::read_to_string(thread.path().join("status")).ok())
        .collect();
    let counts = statuses.lines().filter_map(|line| line.split_once("voluntary_ctxt_switches:"));
    counts.map(|(_, count)| count.trim().parse::<f64>().unwrap()).sum()
}

/// Counts the system calls of some processes with `perf`, which hardly slows them.
pub struct SystemCalls(Child);

impl SystemCalls {
    /// None if `perf` is not installed.
    pub fn begin(pids: &[u32]) -> Option<Self> {
        let pids: Vec<String> = pids.iter().map(u32::to_string).collect();
        let mut perf = Command::new("perf");
        perf.args(["stat", "-x,", "-e", "raw_syscalls:sys_enter", "-p", &pids.join(",")]);
        perf.stderr(Stdio::piped()).spawn().ok().map(Self)
    }

    /// None if `perf` may not count.
    pub fn end(self) -> Option<f64> {
        kill(Pid::from_raw(self.0.id().cast_signed()), Signal::SIGINT).ok()?;
        let output = String::from_utf8(self.0.wait_with_output().ok()?.stderr).ok()?;
        output.trim().split(',').next()?.parse().ok()
    }
}

/// Sends a command such as `--zero` to processes that run under callgrind.
pub fn control_callgrind(command: &str, pids: &[u32]) {
    for pid in pids {
        let output = Command::new("callgrind_control").args([command, &pid.to_string()]).output();
        assert!(output.unwrap().status.success());
    }
}

/// The instructions in the dumps that callgrind has written into a folder.
pub fn dumped_instructions(dir: &Path) -> f64 {
    let files = fs::read_dir(dir).unwrap().flatten();
    let dumps =
        files.filter(|file| file.file_name().to_string_lossy().starts_with("callgrind.out"));
    let total = |dump: fs::DirEntry| -> Option<f64> {
        let text = fs::read_to_string(dump.path()).ok()?;
        text.lines().find_map(|line| line.strip_prefix("totals:"))?.trim().parse().ok()
    };
    dumps.filter_map(total).sum()
}
