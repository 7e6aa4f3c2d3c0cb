//! The programs are no Windows services, so they have no service manager.

use std::time::Duration;

pub(crate) fn notify(_: &[&str]) {}

pub(crate) fn watchdog_period() -> Option<Duration> {
    None
}
