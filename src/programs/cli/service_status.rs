//! Reports to systemd: the node's status, its first readiness, and the pings of the watchdog. See
//! `contrib/systemd` for unit files.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::os::{notify, watchdog_period};
use crate::proto::peer::PeerMachine;
use crate::proto::seed::SeedMachine;

/// Interval for polling a node that has not been ready yet. No single event signals readiness.
const STARTING_INTERVAL: Duration = Duration::from_millis(100);
/// The same interval afterwards.
const RUNNING_INTERVAL: Duration = Duration::from_secs(1);
/// Number of pings in each period of the watchdog, so that a late one does no harm.
const PINGS: u32 = 4;

/// The state of a node, as systemd gets it.
pub(super) struct Readiness {
    pub is_ready: bool,
    /// The line that `systemctl status` shows. It has the reason if the node is not ready.
    pub status: String,
}

pub(super) fn of_peer(machine: &PeerMachine) -> Readiness {
    let state = machine.readiness();
    let status = if state.of == 0 {
        state.reason
    } else {
        format!("{}; {} of {} seeds", state.reason, state.seeds_reachable, state.of)
    };
    Readiness { is_ready: state.ready, status }
}

pub(super) fn of_seed(machine: &SeedMachine) -> Readiness {
    let state = machine.readiness();
    let obstacle = if state.ready {
        String::new()
    } else if machine.has_quorum() {
        format!("; {}", state.reason)
    } else {
        format!("; no quorum: {}", state.reason)
    };
    let status = format!("connected to {} of {} seeds{obstacle}", state.seeds_reachable, state.of);
    Readiness { is_ready: state.ready, status }
}

/// Polls `read`, and reports each change to systemd, until `read` returns `None`.
///
/// The watchdog is pinged only when `read` has returned, so systemd restarts a node that hangs. A
/// node that is not ready is left running.
pub(super) async fn report<F: Future<Output = Option<Readiness>>>(read: impl Fn() -> F) {
    // Without this variable no service manager waits for reports.
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        return;
    }

    let ping_interval = watchdog_period().map(|period| period / PINGS);
    let mut next_ping = Instant::now();
    let mut last_status = String::new();
    let mut was_ready = false;
    while let Some(Readiness { is_ready, status }) = read().await {
        // Only the first readiness is reported as such. Later changes show in the status.
        let status_line = format!("STATUS={}", status.replace(char::is_control, " "));
        if is_ready && !was_ready {
            notify(&["READY=1", &status_line]);
        } else if status != last_status {
            notify(&[&status_line]);
        }
        last_status = status;
        was_ready |= is_ready;

        if let Some(interval) = ping_interval
            && next_ping <= Instant::now()
        {
            next_ping = Instant::now() + interval;
            notify(&["WATCHDOG=1"]);
        }

        let interval = if was_ready { RUNNING_INTERVAL } else { STARTING_INTERVAL };
        sleep(ping_interval.map_or(interval, |ping| ping.min(interval))).await;
    }
}
