//! Detects the hangup of the terminal at which the process was started.
//!
//! SIGHUP has two meanings: an operator requests a reload, or the terminal has closed. It is a
//! hangup if the terminal is lost at about the same time. A process that outlives its terminal
//! without a SIGHUP, as after `disown` or `setsid`, is a daemon from then on.

use std::io::{self, IsTerminal};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::os;

/// Longest time between the loss of the terminal and its SIGHUP, in either order. A shell passes
/// the signal on after the loss, and some terminal emulators send it before.
const HANGUP_WINDOW: Duration = Duration::from_secs(1);
/// Interval for checking the terminal, whose loss no event reports.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The same interval shortly after a SIGHUP, so that the port is free soon.
const QUICK_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The state of stdin, stdout and stderr, in this order. It changes when the terminal is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Streams {
    is_terminal: [bool; 3],
    /// Whether the stream is the controlling terminal of this process.
    is_controlling: [bool; 3],
}

impl Streams {
    fn now() -> Self {
        Self {
            is_terminal: [
                io::stdin().is_terminal(),
                io::stdout().is_terminal(),
                io::stderr().is_terminal(),
            ],
            is_controlling: os::controlling_streams(),
        }
    }
}

/// The terminal of the process. The default is that of a process without one.
#[derive(Debug, Default)]
pub(super) struct Terminal {
    /// The streams at the start. None if no terminal is watched.
    open: Option<Streams>,
    /// When the loss of the terminal was first noticed.
    lost: Option<Instant>,
    /// When the last SIGHUP arrived.
    sighup: Option<Instant>,
}

impl Terminal {
    /// The terminal whose hangup stops this process, if there is one.
    pub(crate) fn of_process() -> Self {
        let streams = Streams::now();
        let has_terminal = streams.is_terminal.contains(&true) && !os::outlives_terminal();
        Self { open: has_terminal.then_some(streams), ..Self::default() }
    }

    /// Notes a SIGHUP. Returns whether the terminal has hung up.
    pub(crate) fn sighup_received(&mut self) -> bool {
        self.sighup = Some(Instant::now());
        self.check()
    }

    /// Waits until the terminal has hung up. Cancel safe.
    pub(crate) async fn hung_up(&mut self) {
        while !self.check() {
            if self.open.is_none() {
                return std::future::pending().await;
            }
            let interval =
                if self.has_recent_sighup() { QUICK_CHECK_INTERVAL } else { CHECK_INTERVAL };
            sleep(interval).await;
        }
    }

    fn has_recent_sighup(&self) -> bool {
        self.sighup.is_some_and(|at| at.elapsed() < HANGUP_WINDOW)
    }

    /// Whether the terminal has hung up: it is lost, and a SIGHUP has arrived at about that time.
    fn check(&mut self) -> bool {
        let has_recent_sighup = self.has_recent_sighup();
        let is_lost = self.open.is_some_and(|at_start| Streams::now() != at_start);
        if !is_lost {
            return false;
        }
        if has_recent_sighup {
            return true;
        }

        // The SIGHUP may still follow. If it does not, the process is a daemon from now on.
        let lost_at = self.lost.get_or_insert_with(Instant::now);
        if lost_at.elapsed() >= HANGUP_WINDOW {
            self.open = None;
        }
        false
    }
}
