//! Keeps the network running behind the dashboard until Ctrl-C, with some activity.

use std::net::SocketAddr;
use std::time::Duration;

use clap::Parser;
use tokio::time::{Instant, sleep_until};

use super::Demo;
use super::screen::Ink;

/// Options of a peer that starts after the last scene: a message every two seconds.
const TALKS: [&str; 4] = ["--gossip-interval", "2s", "--gossip-count", "1000000"];
/// The time after which a killed peer is started again.
const AWAY: Duration = Duration::from_secs(5);

/// A story of three seeds and eight peers, told by their log.
#[derive(Parser)]
#[command(name = "demo")]
pub struct Options {
    /// Serve the dashboard of a seed at this address, that of a peer at any free port, and keep the network up
    /// until Ctrl-C.
    #[arg(long, value_name = "ADDR")]
    pub http: Option<SocketAddr>,
    /// Then kill a peer this often, and start it again a little later.
    #[arg(long, value_name = "DUR", requires = "http", value_parser = humantime::parse_duration)]
    pub kill_every: Option<Duration>,
}

impl Demo {
    /// Options with which a process serves the dashboard at this address.
    pub fn page_at(&self, http: Option<SocketAddr>) -> Vec<String> {
        http.map(|http| vec!["--http".to_owned(), http.to_string()]).unwrap_or_default()
    }

    /// Prints the addresses of the dashboards.
    pub fn tell_pages(&mut self) {
        let pages = self.stage.events("http listening");
        let pages: Vec<_> = pages.map(|line| (line.who, line.get("http").to_owned())).collect();
        for (who, http) in pages {
            let shows = if self.stage.seeds.contains(&who) {
                "who is in, how they are linked, who voted what"
            } else {
                "messages going round, the store, its links"
            };
            let address = self.screen.ink(Ink::Good, &format!("http://{http}/"));
            let name = self.stage.name(who);
            self.screen.line(&format!("  {address}  {name}: {shows}"));
        }
    }

    /// Keeps the network running until Ctrl-C.
    pub async fn stay(&mut self, gone: Vec<SocketAddr>) -> Result<(), String> {
        self.stage.has_time();
        self.screen.title("The network stays up until Ctrl-C", "");
        self.tell_pages();
        for peer in gone {
            self.stage.start(peer, &TALKS.map(str::to_owned))?;
        }
        let stop = tokio::signal::ctrl_c();
        tokio::pin!(stop);
        let mut next = self.options.kill_every.map(|pause| Instant::now() + pause);
        let (mut away, mut killed) = (None, 0);
        loop {
            let back: Option<Instant> = away.map(|(at, _)| at);
            let due = back.or(next).unwrap_or_else(|| Instant::now() + Duration::from_secs(3600));
            tokio::select! {
                _ = &mut stop => return Ok(()),
                () = sleep_until(due) => {}
            }
            if let Some((_, peer)) = away.take() {
                self.stage.start(peer, &TALKS.map(str::to_owned))?;
                self.say(peer, "is started again");
            } else if let Some(pause) = self.options.kill_every {
                next = Some(Instant::now() + pause);
                // The first peer serves a dashboard. The others are killed in turn.
                let others = self.stage.peers.get(1..).unwrap_or_default();
                let Some(victim) = others.get(killed % others.len().max(1)).copied() else {
                    continue;
                };
                killed += 1;
                self.stage.kill(victim)?;
                away = Some((Instant::now() + AWAY, victim));
                self.say(victim, "is killed");
            }
        }
    }

    fn say(&mut self, peer: SocketAddr, what: &str) {
        let when = chrono::Local::now().format("%H:%M:%S").to_string();
        self.row(&when, peer, Ink::Plain, what);
    }
}
