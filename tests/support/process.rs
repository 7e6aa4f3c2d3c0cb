//! The two programs, and what a process inherits from its test.

use std::ffi::OsStr;
use std::process::Command;

use nix::sys::resource::{Resource, getrlimit, setrlimit};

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
