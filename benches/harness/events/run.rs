//! One run: start the network, apply the load, let the event happen, and collect the figures.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use harness::figures::millis;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout_at};

use crate::cases::{Case, Event};
use crate::clients::{self, Shared};
use crate::network::{MEMBER, Network, PEERS, peer_at};
use crate::tally::{Figure, Tally};

/// Time of the load after the event.
const AFTERMATH: Duration = Duration::from_millis(1_500);
/// Length of each repeated pause, and of the time after it.
const PAUSE: Duration = Duration::from_millis(500);
const PAUSES: usize = 5;
/// Maximum wait after the load for the last answers, messages and reports of gaps.
const PATIENCE: Duration = Duration::from_secs(15);
/// Interval of the checks during that wait.
const POLL: Duration = Duration::from_millis(20);
/// Time in which the last lines of the log reach its file.
const LOG_LAG: Duration = Duration::from_millis(50);

/// Returns the values of the figures, in the order of [`row_names`].
pub async fn measure(programs: &Path, case: Case) -> Vec<f64> {
    let mut run = Run::start(programs, case).await;

    sleep(case.warm_up).await;
    run.shared.end_warm_up();
    let log_before = run.network.cluster.log().len();

    run.apply(case.event).await;
    sleep(AFTERMATH).await;
    run.finish().await;

    sleep(LOG_LAG).await;
    let tallies = &run.shared.tallies;
    for line in run.network.cluster.log()[log_before..].lines() {
        record_log_line(tallies, line);
    }
    let groups = [&tallies[..MEMBER], &tallies[MEMBER..]];
    groups.iter().flat_map(|group| Figure::ALL.map(|(figure, _)| figure.of_all(group))).collect()
}

pub fn row_names() -> Vec<String> {
    let groups = ["others", "member"];
    groups
        .iter()
        .flat_map(|group| Figure::ALL.map(|(_, name)| format!("{group}: {name}")))
        .collect()
}

struct Run {
    network: Network,
    shared: Arc<Shared>,
    /// For each peer that has started, the clients that end with the load.
    clients: Vec<Vec<JoinHandle<()>>>,
}

impl Run {
    async fn start(programs: &Path, case: Case) -> Self {
        let network = Network::start(programs, &case).await;
        let mut run = Self { network, shared: Arc::new(Shared::new(case)), clients: Vec::new() };
        for peer in 0..run.network.cluster.peers.len() {
            run.start_clients(peer).await;
        }
        run
    }

    async fn start_clients(&mut self, peer: usize) {
        let shared = Arc::clone(&self.shared);
        let start = async move { clients::start(&shared, peer) };
        self.clients.push(self.network.spaces[peer].host.run(start).await);
    }

    /// Returns once the member is gone, or ready.
    async fn apply(&mut self, event: Event) {
        match event {
            Event::Join => {
                self.network.add_peer();
                self.start_clients(MEMBER).await;
                self.wait_for_member().await;
            }
            Event::Restart => {
                self.stop_member();
                self.network.restart(MEMBER);
                self.wait_for_member().await;
            }
            Event::Leave => self.stop_member(),
            Event::Freeze(length) => {
                self.pause_member(length).await;
                self.wait_for_member().await;
            }
            Event::Pauses => {
                for _ in 0..PAUSES {
                    self.pause_member(PAUSE).await;
                    sleep(PAUSE).await;
                }
            }
            Event::Kill => self.network.member().kill(),
        }
    }

    async fn wait_for_member(&self) {
        let began = Instant::now();
        self.network.wait_until_ready(MEMBER).await;
        self.shared.tallies[MEMBER].raise(Figure::UntilReady, millis(began.elapsed()));
    }

    fn stop_member(&mut self) {
        let began = Instant::now();
        self.network.member().terminate();
        self.shared.tallies[MEMBER].raise(Figure::UntilStopped, millis(began.elapsed()));
    }

    async fn pause_member(&mut self, length: Duration) {
        self.network.member().hang();
        sleep(length).await;
        self.network.member().resume();
    }

    /// Ends the load, and counts the answers and messages that do not arrive.
    async fn finish(&mut self) {
        self.shared.end_load();
        let deadline = Instant::now() + PATIENCE;
        let running = if self.network.member().is_running() { PEERS } else { MEMBER };

        for peer in 0..running {
            for client in &mut self.clients[peer] {
                match timeout_at(deadline.into(), client).await {
                    Ok(ended) => ended.expect("a client has failed"),
                    Err(_) => self.shared.tallies[peer].add(Figure::StuckClients, 1),
                }
            }
        }

        for peer in 0..running {
            while !self.is_settled(peer) && Instant::now() < deadline {
                sleep(POLL).await;
            }
            let lacking = self.shared.holes(peer) + self.shared.outstanding(peer);
            self.shared.tallies[peer].add(Figure::Lacking, lacking);
        }
    }

    /// Whether a subscriber has the last message, and a report for each of its holes. A peer
    /// reports a gap only after some seconds, in which a neighbour may still fill it.
    fn is_settled(&self, peer: usize) -> bool {
        let tally = &self.shared.tallies[peer];
        let are_holes_counted = tally.get(Figure::MissedInStream) >= self.shared.holes(peer) as f64;
        let has_open_report = tally.get(Figure::GapsOfUnknownSize) > 0.0;
        self.shared.outstanding(peer) == 0 && (are_holes_counted || has_open_report)
    }
}

/// Records the flag or the gap that a line of the log reports, if any.
fn record_log_line(tallies: &[Tally], line: &str) {
    // A line has a time, a level, the program and its address, and then the event with its keys.
    let words: Vec<&str> = line.split_whitespace().collect();
    let [_, _, _, author, event @ ..] = words.as_slice() else { return };
    let key = |name| event.iter().find_map(|word| word.strip_prefix(name)).unwrap();
    let tally_at = |address| &tallies[peer_at(address).expect("a peer's address")];

    match event {
        ["suspected", ..] => tally_at(key("peer=")).flag(Figure::Suspect),
        ["dead-node", "committed", ..] => tally_at(key("peer=")).flag(Figure::Dead),
        ["claim", "lost", ..] => tally_at(author).flag(Figure::LockLost),
        ["gossip", "missed", ..] => {
            tally_at(author).add(Figure::MissedInLog, key("count=").parse().unwrap());
        }
        _ => {}
    }
}
