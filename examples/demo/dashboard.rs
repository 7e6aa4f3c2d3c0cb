//! Keeps the network running behind the dashboard until Ctrl-C, with some activity.

use std::net::SocketAddr;
use std::time::Duration;

use clap::Parser;
use tokio::time::{Instant, sleep_until};

use super::Demo;
use super::screen::Style;

/// Options of a peer that starts after the last step: a message every two seconds.
const STEADY_GOSSIP: [&str; 4] = ["--gossip-interval", "2s", "--gossip-count", "1000000"];
/// The time after which a killed peer is started again.
const RESTART_DELAY: Duration = Duration::from_secs(5);

/// Runs three seeds and eight peers, and explains their log.
#[derive(Parser)]
#[command(name = "demo")]
pub struct Options {
    /// Serve the dashboard of a seed at this address, that of a peer at any free port, and keep the
    /// network up until Ctrl-C.
    #[arg(long, value_name = "ADDR")]
    pub http: Option<SocketAddr>,
    /// Then kill a peer this often, and start it again a little later.
    #[arg(long, value_name = "DUR", requires = "http", value_parser = humantime::parse_duration)]
    pub kill_every: Option<Duration>,
}

/// A killed peer that waits for its new start.
#[derive(Clone, Copy)]
struct Restart {
    at: Instant,
    peer: SocketAddr,
}

impl Demo {
    /// Options with which a process serves the dashboard at this address.
    pub fn dashboard_options(&self, http: Option<SocketAddr>) -> Vec<String> {
        http.map(|http| vec!["--http".to_owned(), http.to_string()]).unwrap_or_default()
    }

    /// Prints the addresses of the dashboards.
    pub fn print_dashboards(&mut self) {
        let dashboards = self.network.events("http listening");
        let dashboards: Vec<_> =
            dashboards.map(|line| (line.node, line.get("http").to_owned())).collect();

        for (node, http) in dashboards {
            let shows = if self.network.seeds.contains(&node) {
                "members, overlay and votes"
            } else {
                "messages, store and links"
            };
            let address = self.screen.paint(Style::Good, &format!("http://{http}/"));
            let name = self.network.name(node);
            self.screen.line(&format!("  {address}  {name}: {shows}"));
        }
    }

    /// Keeps the network running until Ctrl-C. With `--kill-every` it kills one peer after another,
    /// and starts each again after [`RESTART_DELAY`].
    ///
    /// `stopped` has the peers that the steps of the demo have ended.
    pub async fn keep_running(&mut self, stopped: Vec<SocketAddr>) -> Result<(), String> {
        self.network.remove_deadline();
        self.screen.title("The network stays up until Ctrl-C", "");
        self.print_dashboards();

        // These peers go on publishing, so that the dashboard shows some activity.
        for peer in stopped {
            self.network.start(peer, &STEADY_GOSSIP.map(str::to_owned))?;
        }

        let stop = tokio::signal::ctrl_c();
        tokio::pin!(stop);
        let mut next_kill = self.options.kill_every.map(|pause| Instant::now() + pause);
        let mut restart: Option<Restart> = None;
        let mut kills = 0;
        loop {
            // A pending restart comes before the next kill, so at most one peer is down. With
            // neither, the loop only waits for Ctrl-C.
            let next_action = restart.map(|restart| restart.at).or(next_kill);
            let due = next_action.unwrap_or_else(|| Instant::now() + Duration::from_secs(3600));
            tokio::select! {
                _ = &mut stop => return Ok(()),
                () = sleep_until(due) => {}
            }

            if let Some(Restart { peer, .. }) = restart.take() {
                self.network.start(peer, &STEADY_GOSSIP.map(str::to_owned))?;
                self.print_row(peer, "is started again");
            } else if let Some(pause) = self.options.kill_every {
                next_kill = Some(Instant::now() + pause);
                let Some(victim) = self.next_victim(kills) else { continue };
                kills += 1;
                self.network.kill(victim)?;
                restart = Some(Restart { at: Instant::now() + RESTART_DELAY, peer: victim });
                self.print_row(victim, "is killed");
            }
        }
    }

    /// The peer to kill after this number of kills. The first peer serves a dashboard. The others
    /// are killed in turn.
    fn next_victim(&self, kills: usize) -> Option<SocketAddr> {
        let others = self.network.peers.get(1..).unwrap_or_default();
        others.get(kills % others.len().max(1)).copied()
    }

    /// Prints a row with the time of day.
    fn print_row(&mut self, peer: SocketAddr, what: &str) {
        let when = chrono::Local::now().format("%H:%M:%S").to_string();
        self.row(&when, peer, Style::Plain, what);
    }
}
