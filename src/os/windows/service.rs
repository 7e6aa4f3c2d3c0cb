//! The programs are no Windows services, so they have no service manager.

use std::time::Duration;

pub fn notify(_: &[&str]) {}

pub fn watchdog_period() -> Option<Duration> {
    None
}
