//! Detects the hangup of the terminal at which the process was started.
//!
//! SIGHUP has two meanings: an operator requests a reload, or the terminal has closed. It is a
//! hangup if the terminal is lost at about the same time. A process that outlives its terminal
//! without a SIGHUP, as after `disown` or `setsid`, is a daemon from then on.

use std::io::{self, IsTerminal};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::os;

/// Longest time between the loss of the terminal and its SIGHUP, in either order. A shell passes the
/// signal on after the loss, and some terminal emulators send it before.
const HANGUP_WINDOW: Duration = Duration::from_secs(1);
/// Interval for checking the terminal, whose loss no event reports.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The same interval shortly after a SIGHUP, so that the port is free soon.
const QUICK_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// For stdin, stdout and stderr: whether it is a terminal, and whether it is the controlling one.
type Streams = ([bool; 3], [bool; 3]);

fn streams() -> Streams {
    let terminals =
        [io::stdin().is_terminal(), io::stdout().is_terminal(), io::stderr().is_terminal()];
    (terminals, os::controlling_streams())
}

/// The terminal of the process. The default is that of a process without one.
#[derive(Debug, Default)]
pub(super) struct Terminal {
    /// The streams at the start.
    open: Option<Streams>,
    lost: Option<Instant>,
    sighup: Option<Instant>,
}

impl Terminal {
    /// The terminal whose hangup stops this process, if there is one.
    pub fn of_process() -> Self {
        let streams = streams();
        let has_one = streams.0.contains(&true) && !os::outlives_terminal();
        Self { open: has_one.then_some(streams), ..Self::default() }
    }

    /// Notes a SIGHUP. Returns whether the terminal has hung up.
    pub fn sighup_received(&mut self) -> bool {
        self.sighup = Some(Instant::now());
        self.check()
    }

    /// Waits until the terminal has hung up. Cancel safe.
    pub async fn hung_up(&mut self) {
        while !self.check() {
            if self.open.is_none() {
                return std::future::pending().await;
            }
            let interval = if self.has_sighup() { QUICK_CHECK_INTERVAL } else { CHECK_INTERVAL };
            sleep(interval).await;
        }
    }

    fn has_sighup(&self) -> bool {
        self.sighup.is_some_and(|at| at.elapsed() < HANGUP_WINDOW)
    }

    /// Whether the terminal has hung up. Forgets a terminal that was lost without a SIGHUP.
    fn check(&mut self) -> bool {
        let has_sighup = self.has_sighup();
        if self.open.is_none_or(|at_start| streams() == at_start) {
            return false;
        }
        if !has_sighup && self.lost.get_or_insert_with(Instant::now).elapsed() >= HANGUP_WINDOW {
            self.open = None;
        }
        has_sighup
    }
}
