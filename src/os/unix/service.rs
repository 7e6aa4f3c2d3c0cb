//! The service manager that has started this process, which is systemd.

use std::time::Duration;

use sd_notify::NotifyState;

/// Sends lines such as `READY=1` in one message. Does nothing without `NOTIFY_SOCKET`.
pub fn notify(lines: &[&str]) {
    let states: Vec<_> = lines.iter().map(|line| NotifyState::Custom(line)).collect();
    // If this fails, the node continues all the same.
    let _ = sd_notify::notify(&states);
}

/// The time without `WATCHDOG=1` after which the manager kills this process.
pub fn watchdog_period() -> Option<Duration> {
    sd_notify::watchdog_enabled()
}
