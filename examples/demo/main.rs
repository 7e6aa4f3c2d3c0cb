//! A whole network in a few seconds, with real processes: `cargo run -p demo`.
//!
//! Three seeds and eight peers register, link and gossip. One peer is killed and voted out, another
//! one leaves. Everything shown is read from `outputfile.txt`, which is kept. All processes are
//! this same binary: with `seed` or `peer` as its first argument it is that program.
//!
//! With `--http 127.0.0.1:8080` the dashboard shows the network, which then runs until Ctrl-C.

mod dashboard;
mod network;
mod screen;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use dashboard::Options;
use network::{HAS_SIGNALS, LOG, Line, Network, OLD_LOG, between};
use rumormill::cli;
use screen::{Screen, Style, time};

const SEEDS: usize = 3;
const PEERS: usize = 8;
/// Messages that each peer publishes, one a second.
const MESSAGES: usize = 3;
const OPTIONS: [&str; 4] = ["--gossip-interval", "1s", "--gossip-count", "3"];
/// Neighbours that a peer wants, the default of `--links`.
const LINKS: usize = 3;
/// The pause between two steps, which gives time to read.
const PAUSE: Duration = Duration::from_millis(500);
/// Rows of one kind that are shown. The others are only counted.
const ROWS: usize = 3;

fn main() -> ExitCode {
    let args: Vec<_> = std::env::args_os().skip(1).collect();
    match args.first().and_then(|first| first.to_str()) {
        Some("seed") => return cli::seed_main_from(args),
        Some("peer") => return cli::peer_main_from(args),
        _ => {}
    }
    let options = Options::parse();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let outcome = match runtime {
        Ok(runtime) => runtime.block_on(run_until_signal(options)),
        Err(error) => Err(format!("cannot start: {error}")),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("\ndemo: {error}; {LOG} has the log up to here");
            ExitCode::FAILURE
        }
    }
}

/// Runs the demo. No process stays behind if it fails, because dropping the network ends them all.
async fn run_until_signal(options: Options) -> Result<(), String> {
    let no_signal = |error| format!("cannot handle signals: {error}");
    #[cfg(unix)]
    let (interrupt, terminate, hangup) = {
        use tokio::signal::unix::{SignalKind, signal};
        (
            signal(SignalKind::interrupt()),
            signal(SignalKind::terminate()),
            signal(SignalKind::hangup()),
        )
    };
    #[cfg(windows)]
    let (interrupt, terminate, hangup) = {
        use tokio::signal::windows::{ctrl_break, ctrl_c, ctrl_close};
        (ctrl_c(), ctrl_break(), ctrl_close())
    };
    let mut interrupt = interrupt.map_err(no_signal)?;
    let mut terminate = terminate.map_err(no_signal)?;
    let mut hangup = hangup.map_err(no_signal)?;
    tokio::select! {
        // After the last step, Ctrl-C is the normal end and not an interruption.
        biased;
        outcome = Demo::run(options) => outcome,
        _ = interrupt.recv() => Err("interrupted".to_owned()),
        _ = terminate.recv() => Err("terminated".to_owned()),
        _ = hangup.recv() => Err("the terminal was closed".to_owned()),
    }
}

type Overlay = BTreeMap<SocketAddr, BTreeSet<SocketAddr>>;

struct Demo {
    options: Options,
    network: Network,
    screen: Screen,
    /// Number of log lines that have been handled.
    handled: usize,
    summary: Vec<(&'static str, String)>,
}

impl Demo {
    async fn run(options: Options) -> Result<(), String> {
        let (network, renamed) = Network::new(SEEDS, PEERS)?;
        let mut demo =
            Self { options, network, screen: Screen::new(), handled: 0, summary: Vec::new() };
        demo.screen.line(&format!(
            "rumormill: {SEEDS} seeds and {PEERS} peers, each a process of its own on 127.0.0.1"
        ));
        let former =
            if renamed { format!(" (the previous log is now {OLD_LOG})") } else { String::new() };
        demo.screen.line(&format!(
            "All of them log to {LOG}{former}.\nThe rows below are read from that log."
        ));
        demo.seeds().await?;
        demo.first_peer().await?;
        demo.other_peers().await?;
        let overlay = demo.overlay().await?;
        demo.gossip().await?;
        let left = demo.death(&overlay).await?;
        let killed = demo.network.peers.iter().find(|peer| !left.contains(peer)).copied();
        let leaver = left.last().copied();
        demo.leave(left).await?;
        if demo.options.http.is_some() {
            demo.keep_running(killed.into_iter().chain(leaver).collect()).await?;
        }
        demo.network.kill_all();
        demo.print_summary();
        Ok(())
    }

    /// Waits a moment, and returns the new lines of the log.
    async fn new_lines(&mut self, waiting: &str) -> Result<std::ops::Range<usize>, String> {
        self.screen.progress(waiting);
        self.network.poll(waiting).await?;
        let new = self.handled..self.network.lines.len();
        self.handled = new.end;
        Ok(new)
    }

    /// Pauses and prints the title of the next step.
    async fn begin_step(&mut self, title: &str, explanation: &str) -> Result<(), String> {
        let begin = tokio::time::Instant::now() + PAUSE;
        while tokio::time::Instant::now() < begin {
            self.network.poll(title).await?;
        }
        self.screen.title(title, explanation);
        // Lines from here on belong to this step.
        self.handled = self.network.lines.len();
        Ok(())
    }

    /// Prints a line below the columns of the rows.
    fn below(&mut self, style: Style, text: &str) {
        let line = self.screen.paint(style, &format!("{:>15} {text}", ""));
        self.screen.line(&line);
    }

    fn since_start(&self, line: &Line) -> String {
        format!("{:.3} s", between(self.network.began, line.time).as_secs_f64())
    }

    fn names(&self, addrs: impl IntoIterator<Item = SocketAddr>) -> String {
        let names: Vec<String> = addrs.into_iter().map(|addr| self.network.name(addr)).collect();
        if names.is_empty() { "none".to_owned() } else { names.join(" ") }
    }

    fn row(&mut self, when: &str, node: SocketAddr, style: Style, what: &str) {
        let node = self.network.name(node);
        self.screen.row(when, &node, style, what);
    }

    async fn seeds(&mut self) -> Result<(), String> {
        self.screen.title(
            "1. Three seeds",
            "They keep the member list. A change needs the votes of two of the three.",
        );
        let dashboard = self.dashboard_options(self.options.http);
        for (index, seed) in self.network.seeds.clone().into_iter().enumerate() {
            self.network.start(seed, if index == 0 { &dashboard } else { &[] })?;
        }
        while self.network.events("seed connected").count() < SEEDS * (SEEDS - 1) {
            for i in self.new_lines("the seeds to connect").await? {
                let line = &self.network.lines[i];
                let (node, when) = (line.node, self.since_start(line));
                if line.event == "listening" {
                    let text = format!(
                        "listens on {node}, process {}; quorum {} of {}",
                        self.network.pid(node),
                        line.get("quorum"),
                        line.get("of")
                    );
                    self.row(&when, node, Style::Plain, &text);
                } else if line.event == "seed connected" {
                    let text = format!("is connected to {}", self.network.names(line.get("seed")));
                    self.row(&when, node, Style::Dim, &text);
                }
            }
        }
        Ok(())
    }

    /// True if every seed has logged this event about a peer.
    fn all_seeds_logged(&self, event: &str, peer: SocketAddr) -> bool {
        let seeds: BTreeSet<SocketAddr> = self
            .network
            .lines
            .iter()
            .filter(|line| line.is_about(event, peer))
            .map(|line| line.node)
            .collect();
        seeds.len() == SEEDS
    }

    /// The time at which a quorum had registered a peer, and the time since its start.
    fn registered(&self, peer: SocketAddr) -> Option<(i64, Duration)> {
        let mine = |event| self.network.events(event).filter(move |line| line.node == peer);
        let began = mine("listening").next()?.time;
        let quorum = mine("registered").find(|line| {
            line.get("count").split_once('/').is_some_and(|(count, quorum)| count == quorum)
        })?;
        Some((quorum.time, between(began, quorum.time)))
    }

    /// Describes a log line about a peer's membership in words.
    fn describe(&self, line: &Line) -> Option<(Style, String)> {
        let peer = line.peer().map(|peer| self.network.name(peer)).unwrap_or_default();
        let votes = line.get("votes").replace('/', " of ");
        let reason = line.get("reason");
        let words = match line.event.as_str() {
            "registration proposed" => (Style::Plain, format!("proposes to register {peer}")),
            "vote" if line.get("accept") == "true" => (
                Style::Good,
                format!("votes yes on the {} of {peer}: {reason}", vote_subject(line)),
            ),
            "vote" => {
                (Style::Bad, format!("votes no on the {} of {peer}: {reason}", vote_subject(line)))
            }
            "registration committed" => {
                (Style::Good, format!("commits: {peer} is a member, with the votes of {votes}"))
            }
            "registration rejected" => (Style::Bad, format!("rejects {peer}: {reason}")),
            "registered" => {
                let count = line.get("count").replace('/', " of the ");
                let seed = self.network.names(line.get("seed"));
                (Style::Good, format!("is registered at {seed}: {count} seeds that it needs"))
            }
            "suspected" => (Style::Bad, format!("suspects {peer}: {reason}")),
            "suspect notice" => {
                let from = self.network.names(line.get("from"));
                (Style::Plain, format!("receives a suspect notice about {peer} from {from}"))
            }
            "peer-level consensus" => {
                let witnesses = self.network.names(line.get("witnesses"));
                (Style::Plain, format!("has {witnesses} as witness: consensus among peers"))
            }
            event if event.starts_with("Dead Node:") => {
                (Style::Bad, format!("reports to the seeds: {event}"))
            }
            "dead-node proposed" => {
                let reporters = self.network.names(line.get("reporters"));
                (Style::Plain, format!("proposes to remove {peer}, reported by {reporters}"))
            }
            "dead-node committed" => {
                (Style::Good, format!("commits: {peer} is dead, with the votes of {votes}"))
            }
            "dead-node rejected" => (Style::Bad, format!("keeps {peer}: {reason}")),
            "dead node confirmed" => {
                let seed = self.network.names(line.get("seed"));
                (Style::Plain, format!("receives the removal of {peer} from {seed}"))
            }
            "leave committed" => {
                (Style::Good, format!("commits: {peer} has left, with the votes of {votes}"))
            }
            "neighbour down" => (Style::Dim, format!("loses its link to {peer}")),
            _ => return None,
        };
        Some(words)
    }

    async fn first_peer(&mut self) -> Result<(), String> {
        self.begin_step(
            "2. A first peer registers",
            "It sends its request to one seed, which proposes it to all. Each seed probes the\n\
             peer at the address that it claims, and votes.",
        )
        .await?;
        let Some(&peer) = self.network.peers.first() else { return Ok(()) };
        let dashboard =
            self.dashboard_options(self.options.http.map(|http| SocketAddr::new(http.ip(), 0)));
        self.network.start(peer, &[&OPTIONS.map(str::to_owned)[..], &dashboard].concat())?;
        self.print_dashboards();
        while self.registered(peer).is_none()
            || !self.all_seeds_logged("registration committed", peer)
        {
            for i in self.new_lines("P1 to be registered").await? {
                let line = &self.network.lines[i];
                let Some((style, text)) = self.describe(line) else { continue };
                let (node, when) = (line.node, self.since_start(line));
                self.row(&when, node, style, &text);
            }
        }
        Ok(())
    }

    async fn other_peers(&mut self) -> Result<(), String> {
        self.begin_step("3. Seven more peers register at once", "Each row is one registration.")
            .await?;
        self.below(Style::Dim, "took     proposed by  yes from  committed at");
        let mut waiting: Vec<SocketAddr> = self.network.peers.iter().skip(1).copied().collect();
        for peer in &waiting {
            self.network.start(*peer, &OPTIONS.map(str::to_owned))?;
        }
        while !waiting.is_empty() {
            let done = PEERS - waiting.len();
            self.new_lines(&format!("registration: {done} of {PEERS}")).await?;
            let (ready, rest): (Vec<_>, Vec<_>) = waiting.into_iter().partition(|peer| {
                self.registered(*peer).is_some()
                    && self.all_seeds_logged("registration committed", *peer)
            });
            waiting = rest;
            let mut ready: Vec<_> =
                ready.into_iter().map(|peer| (self.registered(peer), peer)).collect();
            ready.sort();
            for (_, peer) in ready {
                self.registration_row(peer);
            }
        }
        let slowest =
            self.network.peers.iter().filter_map(|peer| self.registered(*peer)).map(|r| r.1);
        let slowest = slowest.max().unwrap_or_default();
        let text = format!("all {PEERS}, the slowest within {}", time(slowest));
        self.summary.push(("registered at a quorum", text));
        Ok(())
    }

    fn registration_row(&mut self, peer: SocketAddr) {
        let Some((at, took)) = self.registered(peer) else { return };
        let by = |event: &str, wanted: fn(&Line) -> bool| {
            let lines = self.network.lines.iter();
            let seeds = lines.filter(|line| line.is_about(event, peer) && wanted(line));
            self.names(seeds.map(|line| line.node).collect::<BTreeSet<_>>())
        };
        let text = format!(
            "{:<8} {:<12} {:<9} {}",
            time(took),
            by("registration proposed", |_| true),
            by("vote", |line| line.get("accept") == "true"),
            by("registration committed", |_| true)
        );
        let when = format!("{:.3} s", between(self.network.began, at).as_secs_f64());
        self.row(&when, peer, Style::Good, &text);
    }

    /// Waits until these peers have enough links and both ends list each one. Returns the overlay.
    async fn linked(&mut self, peers: &[SocketAddr]) -> Result<Overlay, String> {
        loop {
            let overlay = self.network.overlay(peers);
            let is_linked = |(peer, links): (&SocketAddr, &BTreeSet<SocketAddr>)| {
                let agreed = |other| overlay.get(other).is_some_and(|of| of.contains(peer));
                links.len() >= LINKS && links.iter().all(agreed)
            };
            let ready = overlay.iter().filter(|entry| is_linked(*entry)).count();
            if ready == peers.len() {
                return Ok(overlay);
            }
            self.new_lines(&format!("links: {ready} of {} peers are linked", peers.len())).await?;
        }
    }

    fn overlay_table(&mut self, overlay: &Overlay) {
        self.below(Style::Dim, "links        with");
        for peer in self.network.peers.clone() {
            let Some(links) = overlay.get(&peer) else { continue };
            let in_order = self.network.peers.iter().filter(|other| links.contains(other)).copied();
            let bar = "*".repeat(links.len());
            let text = format!("{:>2} {bar:<9} {}", links.len(), self.names(in_order));
            self.row("", peer, Style::Plain, &text);
        }
    }

    async fn overlay(&mut self) -> Result<Overlay, String> {
        self.begin_step(
            "4. The overlay",
            "Each peer has chosen three neighbours, and prefers older members. In a large\n\
             network this gives a few hubs with many links (a power law), and short paths.",
        )
        .await?;
        let peers = self.network.peers.clone();
        let overlay = self.linked(&peers).await?;
        self.overlay_table(&overlay);
        Ok(overlay)
    }

    /// Each published message with its time, its publisher, and the times of all deliveries.
    fn messages(&self) -> BTreeMap<&str, (i64, SocketAddr, Vec<i64>)> {
        let mut messages: BTreeMap<&str, (i64, SocketAddr, Vec<i64>)> = BTreeMap::new();
        for line in self.network.events("gossip sent") {
            messages.entry(line.get("message")).or_insert((line.time, line.node, Vec::new()));
        }
        for line in self.network.events("gossip received") {
            if let Some((_, _, deliveries)) = messages.get_mut(line.get("message")) {
                deliveries.push(line.time);
            }
        }
        messages
    }

    async fn gossip(&mut self) -> Result<(), String> {
        self.begin_step(
            "5. Gossip",
            "Each peer publishes three messages, a second apart: <timestamp>:<IP>:<Msg#>.\n\
             Peers that joined after the first message fetch it from their neighbours.",
        )
        .await?;
        self.below(
            Style::Dim,
            &format!("{:<30}  {:<8}  last delivery after", "message", "reached"),
        );
        let (others, all) = (PEERS - 1, PEERS * MESSAGES);
        let expected = all * others;
        let mut shown = BTreeSet::new();
        loop {
            let messages = self.messages();
            let mut rows = Vec::new();
            for (text, (sent, by, deliveries)) in &messages {
                let last = deliveries.iter().max().copied().unwrap_or_default();
                if deliveries.len() >= others && text.ends_with(":1") && !shown.contains(*text) {
                    let took = time(between(*sent, last));
                    let words = format!("{text:<30}  {others} of {others}    {took}");
                    rows.push((last, *by, words, (*text).to_owned()));
                }
            }
            let delivered: usize =
                messages.values().map(|(_, _, deliveries)| deliveries.len()).sum();
            let sent = self.network.events("gossip sent").count();
            rows.sort();
            for (at, by, words, text) in rows {
                let when = format!("{:.3} s", between(self.network.began, at).as_secs_f64());
                self.row(&when, by, Style::Plain, &words);
                shown.insert(text);
            }
            if sent == all && delivered >= expected {
                break;
            }
            let share = delivered * 100 / expected;
            self.new_lines(&format!(
                "gossip: {sent} of {all} messages published, {delivered} of {expected} deliveries ({share} %)"
            ))
            .await?;
        }
        let mut times: Vec<Duration> = Vec::new();
        let mut delivered = 0;
        for (text, (sent, _, deliveries)) in self.messages() {
            delivered += deliveries.len();
            if !text.ends_with(":1") {
                times.extend(deliveries.iter().map(|at| between(sent, *at)));
            }
        }
        times.sort();
        let median = times.get(times.len() / 2).copied().unwrap_or_default();
        let slowest = times.last().copied().unwrap_or_default();
        let text = format!(
            "{all} messages, {delivered} of {expected} deliveries ({} %), {} duplicates",
            delivered.min(expected) * 100 / expected,
            delivered - expected
        );
        self.below(Style::Good, &text);
        self.summary.push(("gossip", text));
        let text = format!("half within {}, all within {}", time(median), time(slowest));
        self.summary.push(("gossip on the complete overlay", text));
        Ok(())
    }

    async fn death(&mut self, overlay: &Overlay) -> Result<Vec<SocketAddr>, String> {
        // The first peer may serve the dashboard.
        let dashboard = self.network.peers.first().filter(|_| self.options.http.is_some()).copied();
        let others = overlay.iter().filter(|(peer, _)| Some(**peer) != dashboard);
        let hub = others.max_by_key(|(_, links)| links.len());
        let Some((victim, links)) = hub.map(|(peer, links)| (*peer, links.clone())) else {
            return Err("no peer has a link".to_owned());
        };
        let name = self.network.name(victim);
        self.begin_step(
            &format!(
                "6. kill -9 {} ({name}, a peer with the most links)",
                self.network.pid(victim)
            ),
            "Each neighbour probes it, and asks other peers to do the same. A peer that has a\n\
             witness reports the death. After two reports a seed proposes the removal. Each\n\
             seed probes the peer, and votes. Times are since the kill.",
        )
        .await?;
        let so_far = self.network.lines.len();
        let killed = self.network.kill(victim)?;
        self.row("0.0 ms", victim, Style::Bad, &format!("is dead; it had {} links", links.len()));
        let mut count: BTreeMap<String, usize> = BTreeMap::new();
        loop {
            for i in self.new_lines(&format!("{name} to be removed")).await? {
                let line = &self.network.lines[i];
                let kind = line.event.split(':').next().unwrap_or_default().to_owned();
                let is_about_victim = line.peer() == Some(victim) || kind == "Dead Node";
                let Some((style, text)) = self.describe(line).filter(|_| is_about_victim) else {
                    continue;
                };
                let shown = count.entry(kind).or_default();
                *shown += 1;
                // The few lines of the seeds are all shown.
                if *shown > ROWS && !self.network.seeds.contains(&line.node) {
                    continue;
                }
                let (node, when) = (line.node, time(between(killed, line.time)));
                self.row(&when, node, style, &text);
            }
            let reporters = self.network.events("peer-level consensus").count();
            let confirmed = self.network.events("dead node confirmed").count();
            if self.all_seeds_logged("dead-node committed", victim) && confirmed >= reporters {
                break;
            }
        }
        let more = |kind: &str| count.get(kind).map_or(0, |all| all.saturating_sub(ROWS));
        let text = format!(
            "not shown: {} lost links, {} suspicions, {} suspect notices, {} reports",
            more("neighbour down"),
            more("suspected"),
            more("suspect notice"),
            more("Dead Node")
        );
        self.below(Style::Dim, &text);
        for (what, event, wanted) in [
            ("kill -9 to the first suspicion", "suspected", 1),
            ("kill -9 to consensus among peers", "peer-level consensus", 1),
            ("kill -9 to removal at all seeds", "dead-node committed", SEEDS),
        ] {
            let at = self.network.events(event).nth(wanted - 1).map_or(killed, |line| line.time);
            self.summary.push((what, time(between(killed, at))));
        }

        let left: Vec<_> = self.network.peers.iter().copied().filter(|p| *p != victim).collect();
        self.healed(&left, so_far, killed).await?;
        Ok(left)
    }

    async fn healed(
        &mut self,
        left: &[SocketAddr],
        so_far: usize,
        killed: i64,
    ) -> Result<(), String> {
        self.begin_step(
            "7. The overlay heals",
            "A peer opens a new link if it has lost one that it opened, or has fewer than three.",
        )
        .await?;
        let overlay = self.linked(left).await?;
        let mut pairs = BTreeMap::new();
        for line in self.network.lines.iter().skip(so_far).filter(|l| l.event == "neighbour up") {
            let Some(peer) = line.peer() else { continue };
            pairs
                .entry((line.node.min(peer), line.node.max(peer)))
                .or_insert((line.time, line.node, peer));
        }
        let mut rows: Vec<_> = pairs.into_values().collect();
        rows.sort();
        for (at, one, other) in &rows {
            let text = format!("and {} have a new link", self.network.name(*other));
            self.row(&time(between(killed, *at)), *one, Style::Good, &text);
        }
        self.overlay_table(&overlay);
        let text = match rows.last() {
            Some((at, ..)) => format!("{} ({} new links)", time(between(killed, *at)), rows.len()),
            None => "no link had to be replaced".to_owned(),
        };
        self.summary.push(("kill -9 to the overlay healed", text));
        Ok(())
    }

    async fn leave(&mut self, left: Vec<SocketAddr>) -> Result<(), String> {
        let Some(leaver) = left.last().copied() else { return Ok(()) };
        let name = self.network.name(leaver);
        let how = if HAS_SIGNALS { "kill -TERM" } else { "End of input for process" };
        self.begin_step(
            &format!("8. {how} {} ({name} leaves)", self.network.pid(leaver)),
            "A leave is no death. The peer requests it, the seeds confirm it with a probe, and\n\
             no peer suspects it. Times are since the signal.",
        )
        .await?;
        let signalled = self.network.terminate(leaver)?;
        let mut code = None;
        loop {
            for i in self.new_lines(&format!("{name} to leave")).await? {
                let line = &self.network.lines[i];
                let words = self.describe(line).filter(|_| line.peer() == Some(leaver));
                let Some((style, text)) = words else { continue };
                let (node, when) = (line.node, time(between(signalled, line.time)));
                self.row(&when, node, style, &text);
            }
            code = code.or_else(|| self.network.ended(leaver));
            if code.is_some() && self.all_seeds_logged("leave committed", leaver) {
                break;
            }
        }
        match code.flatten() {
            Some(0) => self.row("", leaver, Style::Good, "ends with exit code 0"),
            Some(code) => return Err(format!("{name} left with exit code {code}")),
            None => return Err(format!("{name} was killed while it left")),
        }
        let commits = self.network.events("leave committed").filter(|l| l.peer() == Some(leaver));
        let took = commits.map(|line| between(signalled, line.time)).max().unwrap_or_default();
        let suspected =
            self.network.events("suspected").filter(|l| l.peer() == Some(leaver)).count();
        let text = format!("{}, exit code 0, suspected by {suspected}", time(took));
        self.summary.push(("a clean leave at all seeds", text));
        Ok(())
    }

    fn print_summary(&mut self) {
        self.screen.title("Summary", "");
        for (what, result) in std::mem::take(&mut self.summary) {
            let line = format!("  {what:<33}  {}", self.screen.paint(Style::Good, &result));
            self.screen.line(&line);
        }
        self.screen.line("");
        let lines = self.network.lines.len();
        self.screen.line(&format!("{LOG} has the whole log, {lines} lines. For details:"));
        for pattern in ["vote on=dead-node", "registration committed", "gossip received"] {
            self.screen.line(&format!("  grep '{pattern}' {LOG}"));
        }
    }
}

/// The subject of a vote, as a noun.
fn vote_subject(line: &Line) -> &str {
    match line.get("on") {
        "dead-node" => "death",
        on => on,
    }
}
