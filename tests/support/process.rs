//! Starts, signals and awaits processes.

use std::ffi::OsStr;
use std::fs;
use std::process::{Child, Command};

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;

use super::wait::{TIMEOUT, poll, until};

pub const SEED: &str = env!("CARGO_BIN_EXE_seed");
pub const PEER: &str = env!("CARGO_BIN_EXE_peer");

/// A command that inherits no option of `seed` or `peer` from the shell that runs the tests.
pub fn clean_command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("RUMORMILL_") || text == "SOCKET_ADDRESS" || text == "VIEW" {
            command.env_remove(&name);
        }
    }
    command
}

/// Lets this process open thousands of connections. The limit only rises, so no other test depends on when that happens.
pub fn allow_many_files() {
    let (now, most) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, most.min(65_536).max(now), most).unwrap();
}

/// Sends a signal such as "TERM". After "STOP" it waits until the process has stopped: `kill`
/// returns earlier, and on a busy machine the process may still answer a request.
pub fn send_signal(child: &Child, name: &str) {
    let signal: Signal = format!("SIG{name}").parse().unwrap();
    kill(Pid::from_raw(child.id().cast_signed()), signal).unwrap();
    if signal == Signal::SIGSTOP {
        until("the process stops", || (!has_running_thread(child.id())).then_some(()));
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

/// Kills the process group of a child. Waits for all its processes, which may hold a port after the child has ended.
pub fn kill_group(child: &mut Child) {
    let _ = killpg(Pid::from_raw(child.id().cast_signed()), Signal::SIGKILL);
    let _ = child.wait();
    let group = child.id().to_string();
    let remains =
        |stat: String| !stat.starts_with(['Z', 'X']) && stat.split(' ').nth(2) == Some(&group);
    let ended = poll(|| {
        let all = fs::read_dir("/proc").unwrap().flatten();
        let mut threads = all.flat_map(|it| threads_of(&it.file_name().to_string_lossy()));
        (!threads.any(remains)).then_some(())
    });
    assert!(ended.is_some() || std::thread::panicking(), "the group {group} has outlived SIGKILL");
}

/// Waits for the end of a process and returns its exit code. Kills it and fails the test if it does
/// not end.
#[track_caller]
pub fn wait_for_exit(child: &mut Child, what: &str) -> Option<i32> {
    let Some(status) = poll(|| child.try_wait().unwrap()) else {
        kill_and_reap(child);
        panic!("{what}: the process still runs after {TIMEOUT:?}");
    };
    status.code()
}

/// Ends a process with SIGKILL, also a stopped one, and waits for its end.
pub fn kill_and_reap(child: &mut Child) {
    let _ = child.kill();
    let _ = child.wait();
}
