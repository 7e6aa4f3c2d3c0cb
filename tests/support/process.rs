//! The two programs, and what a process inherits from its test.

#[allow(unused_imports)] // only `e2e` starts processes
pub use ::harness::clean_command;

pub const SEED: &str = env!("CARGO_BIN_EXE_seed");
pub const PEER: &str = env!("CARGO_BIN_EXE_peer");

/// Lets this process open thousands of connections. The limit only rises, so no other test depends
/// on when that happens.
#[cfg(unix)]
pub fn allow_many_files() {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    let (soft_limit, hard_limit) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    let wanted = hard_limit.min(65_536).max(soft_limit);
    setrlimit(Resource::RLIMIT_NOFILE, wanted, hard_limit).unwrap();
}
