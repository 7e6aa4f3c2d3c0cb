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

/// Whether a node is ready, and why.
pub(super) type Readiness = (bool, String);

pub(super) fn of_peer(machine: &PeerMachine) -> Readiness {
    let state = machine.readiness();
    let seeds = format!("; {} of {} seeds", state.seeds_reachable, state.of);
    (state.ready, format!("{}{}", state.reason, if state.of == 0 { "" } else { &seeds }))
}

pub(super) fn of_seed(machine: &SeedMachine) -> Readiness {
    let state = machine.readiness();
    let lack = match state.ready {
        true => String::new(),
        false if machine.has_quorum() => format!("; {}", state.reason),
        false => format!("; no quorum: {}", state.reason),
    };
    (state.ready, format!("connected to {} of {} seeds{lack}", state.seeds_reachable, state.of))
}

/// Reports each change until `read` returns `None`. The watchdog is pinged only when `read` has
/// returned, so systemd restarts a node that hangs. A node that is not ready is left running.
pub(super) async fn report<F: Future<Output = Option<Readiness>>>(read: impl Fn() -> F) {
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        return;
    }
    let ping_interval = watchdog_period().map(|period| period / PINGS);
    let (mut reported, mut was_ready, mut next_ping) = (String::new(), false, Instant::now());
    while let Some((is_ready, why)) = read().await {
        let status = format!("STATUS={}", why.replace(char::is_control, " "));
        if is_ready && !was_ready {
            notify(&["READY=1", &status]);
        } else if why != reported {
            notify(&[&status]);
        }
        (reported, was_ready) = (why, was_ready || is_ready);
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
