//! Waits for the effect of SIGSTOP. `kill` returns before it, and on a busy machine the process may still
//! answer a request.

use std::fs;
use std::time::Duration;

/// Waits until no thread of a process runs any more.
pub fn wait_until_stopped(pid: u32) {
    let runs = |task: fs::DirEntry| {
        let stat = fs::read_to_string(task.path().join("stat")).unwrap_or_default();
        stat.rsplit_once(") ").is_some_and(|(_, state)| !state.starts_with(['T', 'Z', 'X']))
    };
    while fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten().any(runs) {
        std::thread::sleep(Duration::from_millis(1));
    }
}
