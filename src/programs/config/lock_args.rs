//! The options of `peer --attach ADDR lock`.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;

use super::{values, words};
use crate::proto::message::claims::{LONGEST_LEASE, SHORTEST_LEASE};

/// The variable in which the command gets the fencing token.
pub(crate) const CLAIM_TOKEN: &str = "RUMORMILL_CLAIM_TOKEN";
/// The variable with the name of the lock on which `peer --attach` lets its requests to the store
/// depend.
pub(crate) const CLAIM_FENCE: &str = "RUMORMILL_CLAIM_FENCE";
/// The variable with the locks around that lock, in the form of the parameter `outer`. Empty
/// if there are none.
pub(crate) const CLAIM_OUTER: &str = "RUMORMILL_CLAIM_OUTER";
/// The variable that is `true` if the lock of [`CLAIM_FENCE`] has `--keep-children`.
pub(crate) const CLAIM_KEEPS_CHILDREN: &str = "RUMORMILL_CLAIM_KEEPS_CHILDREN";
/// The variable that shows how the last holder has ended.
pub(crate) const CLAIM_LAST_HOLDER: &str = "RUMORMILL_CLAIM_LAST_HOLDER";
/// The variable that is `true` if writes of the last holders may be missing.
pub(crate) const CLAIM_INCOMPLETE: &str = "RUMORMILL_CLAIM_INCOMPLETE";

/// The value of an environment variable. Empty if it is not set.
pub(crate) fn variable(name: &str) -> String {
    std::env::var_os(name).unwrap_or_default().to_string_lossy().into_owned()
}

const AFTER_HELP: &str = "\
COMMAND gets the fencing token in RUMORMILL_CLAIM_TOKEN. RUMORMILL_CLAIM_LAST_HOLDER is released, lost or unknown.
RUMORMILL_CLAIM_INCOMPLETE is true if previous holders' writes may be missing, and false otherwise.
If the lock is lost, COMMAND and its children get SIGTERM and then SIGKILL before another member gets the lock.
Exit codes: COMMAND's exit code; 1 if the lock was not granted or was lost; 2 on a usage error;
--conflict-exit-code if the lock is already held.

Examples:
  peer --attach 127.0.0.1:8000 lock migration --wait 10m -- ./migrate.sh
  peer --attach 127.0.0.1:8000 lock backup --at-least 1m -- ./backup.sh     from cron on several machines";

#[derive(Args, Clone, Debug)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct LockArgs {
    #[arg(from_global)]
    pub attach: String,

    /// The name of the lock
    #[arg(value_name = "NAME", value_parser = words::name)]
    pub name: String,

    /// How long to wait if the lock is already held
    #[arg(long, value_name = "DUR", default_value = "0s", value_parser = values::wait)]
    pub wait: Duration,

    /// How long the lock stays held after the peer crashes
    #[arg(long, value_name = "DUR", default_value = "5s", value_parser = lease)]
    lease: Duration,

    /// Hold the lock for at least this long after the grant, even if COMMAND exits earlier
    #[arg(long, value_name = "DUR", default_value = "0s", value_parser = values::wait)]
    pub at_least: Duration,

    /// Exit code if the lock is already held; with 0, nothing is printed
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub conflict_exit_code: u8,

    /// Let processes that COMMAND leaves behind, such as a server, keep running
    #[arg(long)]
    pub keep_children: bool,

    /// Exit with 1 without running COMMAND if previous holders' writes may still be missing when
    /// --wait runs out
    #[arg(long)]
    pub require_data: bool,

    /// Exit with 1 without running COMMAND if previous holders' writes take longer than this to
    /// arrive
    #[arg(long, value_name = "DUR", value_parser = values::wait)]
    pub data_wait: Option<Duration>,

    /// For commands that do not use the store: wait for no writes, and do not make later holders
    /// wait for this peer's writes
    #[arg(long, conflicts_with_all = ["require_data", "data_wait"])]
    pub unordered: bool,

    /// The default: the store rejects COMMAND's requests once the lock is lost, and while previous
    /// holders' writes may be missing
    #[arg(long)]
    fenced: bool,

    /// The program and its arguments, run without a shell
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub command: Vec<OsString>,

    /// The process that has started this one as its guard.
    #[arg(long, hide = true)]
    pub guard_of: Option<i32>,
}

impl LockArgs {
    /// The lease to request. It covers `--at-least`, which has to outlast a crash of the peer too.
    pub(crate) fn lease(&self) -> Duration {
        self.lease.max(self.at_least.min(LONGEST_LEASE))
    }
}

/// Parses a lease within the bounds that a peer accepts.
fn lease(text: &str) -> Result<Duration, String> {
    let lease = values::duration(text)?;
    if !(SHORTEST_LEASE..=LONGEST_LEASE).contains(&lease) {
        return Err("write a time from 500ms to 10m".to_owned());
    }
    Ok(lease)
}
