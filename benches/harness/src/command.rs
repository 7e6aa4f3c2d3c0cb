//! Keeps the settings of the caller's shell away from the processes that it starts.

use std::ffi::OsStr;
use std::process::Command;

/// A command that inherits no option of `seed` or `peer`, and no ignored signal, from the shell
/// that runs the tests or the benchmark.
pub fn clean_command(program: impl AsRef<OsStr>) -> Command {
    #[cfg(target_os = "linux")]
    {
        static SIGNALS: std::sync::Once = std::sync::Once::new();
        SIGNALS.call_once(catch_ignored_signals);
    }

    // These variables set options of the programs.
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("RUMORMILL_") || text == "SOCKET_ADDRESS" || text == "VIEW" {
            command.env_remove(&name);
        }
    }
    command
}

/// Gives each signal that this process was started to ignore a handler that does nothing.
///
/// `nohup` ignores SIGHUP, and a script ignores SIGINT and SIGQUIT for its background jobs. A child
/// inherits that, and would outlive the signal of its test. A handler is not inherited, so the
/// child gets the default action.
#[cfg(target_os = "linux")]
fn catch_ignored_signals() {
    use tokio::runtime::Builder;
    use tokio::signal::unix::{SignalKind, signal};

    // The kernel shows the ignored signals as a mask, in which signal 1 is the lowest bit.
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:\t"));
    let ignored = mask.map_or(0, |mask| u64::from_str_radix(mask, 16).unwrap());

    let runtime = Builder::new_current_thread().enable_io().build().unwrap();
    for kind in [SignalKind::hangup(), SignalKind::interrupt(), SignalKind::quit()] {
        let is_ignored = ignored & (1 << (kind.as_raw_value() - 1)) != 0;
        if is_ignored {
            let _context = runtime.enter();
            // Tokio never removes a handler.
            drop(signal(kind).unwrap());
        }
    }

    // The caller may be an async test, in which a plain drop panics.
    runtime.shutdown_background();
}
