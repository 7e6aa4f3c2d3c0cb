//! A process whose terminal is closed.

use std::net::TcpStream;
use std::os::fd::OwnedFd;

use nix::fcntl::{OFlag, open};
use nix::pty::{PtyMaster, grantpt, posix_openpt, ptsname_r, unlockpt};
use nix::sys::stat::Mode;

use crate::harness::{Running, Sandbox};
use crate::support::process::SEED;
use crate::support::require::require;
use crate::support::wait::until;

/// Starts the seed at a terminal that controls it. Dropping the returned end closes the terminal.
fn start_at_terminal(sandbox: &Sandbox, prefix: &str) -> (Running, PtyMaster) {
    // No process of another test may inherit the terminal, or it would stay open.
    let flags = OFlag::O_RDWR | OFlag::O_NOCTTY | OFlag::O_CLOEXEC;
    let master = posix_openpt(flags).unwrap();
    grantpt(&master).and_then(|()| unlockpt(&master)).unwrap();
    let line: OwnedFd = open(ptsname_r(&master).unwrap().as_str(), flags, Mode::empty()).unwrap();
    let (ip, port) = (sandbox.seed().ip(), sandbox.seed().port());
    let mut command = sandbox.sh(&format!("exec setsid --ctty {prefix} {SEED} {ip} {port} c"));
    let seed = Running::start(command.stdin(line.try_clone().unwrap()).stdout(line));
    until("it votes", || sandbox.log().contains("voting from now on").then_some(()));
    (seed, master)
}

fn wait_for_rereads(sandbox: &Sandbox, count: usize) {
    until("a reread", || (sandbox.log().matches("CONFIG reread").count() >= count).then_some(()));
}

#[test]
fn a_seed_ends_with_its_terminal_and_not_at_another_sighup() {
    require!(Program("setsid"));
    let sandbox = Sandbox::new();
    let (mut seed, terminal) = start_at_terminal(&sandbox, "");
    seed.signal("HUP");
    wait_for_rereads(&sandbox, 1);
    drop(terminal);
    assert_eq!(seed.end().0, Some(0));
    assert!(
        sandbox.log().contains("terminal closed") && TcpStream::connect(sandbox.seed()).is_err()
    );
}

#[test]
fn a_seed_that_was_started_to_ignore_sighup_outlives_its_terminal() {
    require!(Program("setsid"));
    let sandbox = Sandbox::new();
    let (seed, terminal) = start_at_terminal(&sandbox, r#"sh -c 'trap "" HUP; exec "$@"' sh"#);
    drop(terminal);
    wait_for_rereads(&sandbox, 1);
    seed.signal("HUP");
    wait_for_rereads(&sandbox, 2);
}
