//! A whole network in a few seconds, with real processes: `cargo run -p demo`.
//!
//! Three seeds and eight peers register, link and gossip. One peer is accused falsely and stays,
//! one is killed and voted out, and one leaves. Everything shown is read from `outputfile.txt`,
//! which is kept. All processes are this same binary: with `seed` or `peer` as its first argument
//! it is that program.
//!
//! With `--http 127.0.0.1:8080` the dashboard shows the network, which then runs until Ctrl-C.

mod accusation;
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
/// The options with which a peer publishes those messages.
const GOSSIP_OPTIONS: [&str; 4] = ["--gossip-interval", "1s", "--gossip-count", "3"];
/// Neighbours that a peer wants, the default of `--links`.
const LINKS: usize = 3;
/// The pause between two steps, which gives time to read.
const PAUSE: Duration = Duration::from_millis(500);
/// Rows of one kind that are shown. The others are only counted.
const ROWS: usize = 3;

fn main() -> ExitCode {
    // The demo starts its seeds and peers by running this binary with their role as the first
    // argument.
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

/// Runs the demo until its end or a signal. No process stays behind if it fails or is interrupted,
/// because dropping the network ends them all.
async fn run_until_signal(options: Options) -> Result<(), String> {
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
    let no_signal = |error| format!("cannot handle signals: {error}");
    let mut interrupt = interrupt.map_err(no_signal)?;
    let mut terminate = terminate.map_err(no_signal)?;
    let mut hangup = hangup.map_err(no_signal)?;

    tokio::select! {
        // With a dashboard, the demo itself waits for Ctrl-C as its normal end. It is polled first,
        // so that this Ctrl-C does not count as an interruption.
        biased;
        outcome = Demo::run(options) => outcome,
        _ = interrupt.recv() => Err("interrupted".to_owned()),
        _ = terminate.recv() => Err("terminated".to_owned()),
        _ = hangup.recv() => Err("the terminal was closed".to_owned()),
    }
}

/// The neighbours of each peer.
type Overlay = BTreeMap<SocketAddr, BTreeSet<SocketAddr>>;

/// The result of a step, for the table at the end.
struct SummaryRow {
    what: &'static str,
    result: String,
}

/// A log line in words.
struct Description {
    style: Style,
    text: String,
}

/// The registration of a peer at a quorum of seeds.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Registration {
    /// The time at which the quorum was reached.
    at: i64,
    /// The time from the start of the peer until then.
    took: Duration,
}

/// A gossip message, as the log shows it.
struct Message {
    sent: i64,
    publisher: SocketAddr,
    /// The time of each delivery to another peer.
    deliveries: Vec<i64>,
}

/// A row for a message that has reached all peers. Rows are sorted by their last delivery.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct MessageRow {
    last_delivery: i64,
    publisher: SocketAddr,
    text: String,
}

/// A link that was opened after the kill. Links are sorted by their time.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct NewLink {
    at: i64,
    /// The end that has logged the link first.
    node: SocketAddr,
    neighbour: SocketAddr,
}

/// The steps of the demo. A step starts or ends processes, follows their log until the expected
/// lines are there, and prints those lines as rows.
///
/// A time of type `i64` is in microseconds since the Unix epoch, like that of a log line.
struct Demo {
    options: Options,
    network: Network,
    screen: Screen,
    /// Number of log lines that have been handled.
    handled: usize,
    summary: Vec<SummaryRow>,
}

impl Demo {
    /// Runs all steps, ends the processes, and prints the summary.
    async fn run(options: Options) -> Result<(), String> {
        let network = Network::new(SEEDS, PEERS)?;
        let mut demo =
            Self { options, network, screen: Screen::new(), handled: 0, summary: Vec::new() };
        demo.print_introduction();

        demo.start_seeds().await?;
        demo.register_first_peer().await?;
        demo.register_other_peers().await?;
        let overlay = demo.show_overlay().await?;
        demo.show_gossip().await?;
        demo.show_false_accusation(&overlay).await?;

        let survivors = demo.kill_hub(&overlay).await?;
        let killed = demo.network.peers.iter().find(|peer| !survivors.contains(peer)).copied();
        let leaver = survivors.last().copied();
        if let Some(leaver) = leaver {
            demo.show_leave(leaver).await?;
        }

        // With a dashboard the network stays up, and the two peers that have ended are started
        // again.
        if demo.options.http.is_some() {
            demo.keep_running(killed.into_iter().chain(leaver).collect()).await?;
        }

        demo.network.kill_all();
        demo.print_summary();
        Ok(())
    }

    fn print_introduction(&mut self) {
        self.screen.line(&format!(
            "rumormill: {SEEDS} seeds and {PEERS} peers, each a process of its own on 127.0.0.1"
        ));

        let former = if self.network.has_renamed_log {
            format!(" (the previous log is now {OLD_LOG})")
        } else {
            String::new()
        };
        self.screen.line(&format!(
            "All of them log to {LOG}{former}.\nThe rows below are read from that log."
        ));
    }

    /// Waits a moment, and returns the indices of the log lines that are not handled yet. `waiting`
    /// names the awaited event, for the progress line and for errors.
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

    /// Formats a time as seconds since the start of the demo.
    fn since_start(&self, at: i64) -> String {
        format!("{:.3} s", between(self.network.began, at).as_secs_f64())
    }

    fn names(&self, addrs: impl IntoIterator<Item = SocketAddr>) -> String {
        let names: Vec<String> = addrs.into_iter().map(|addr| self.network.name(addr)).collect();
        if names.is_empty() { "none".to_owned() } else { names.join(" ") }
    }

    fn row(&mut self, when: &str, node: SocketAddr, style: Style, what: &str) {
        let node = self.network.name(node);
        self.screen.row(when, &node, style, what);
    }

    fn add_to_summary(&mut self, what: &'static str, result: String) {
        self.summary.push(SummaryRow { what, result });
    }

    /// Step 1: starts the seeds, and shows their log until each is connected to all others.
    async fn start_seeds(&mut self) -> Result<(), String> {
        self.screen.title(
            "1. Three seeds",
            "They keep the member list. A change needs the votes of two of the three.",
        );

        // Only the first seed serves a dashboard.
        let dashboard = self.dashboard_options(self.options.http);
        for (index, seed) in self.network.seeds.clone().into_iter().enumerate() {
            self.network.start(seed, if index == 0 { &dashboard } else { &[] })?;
        }

        // Each seed logs one line for each other seed.
        while self.network.events("seed connected").count() < SEEDS * (SEEDS - 1) {
            for i in self.new_lines("the seeds to connect").await? {
                let line = &self.network.lines[i];
                let node = line.node;
                let when = self.since_start(line.time);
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

    /// The registration of a peer, or `None` until it has logged that a quorum of seeds has
    /// accepted it.
    fn registration(&self, peer: SocketAddr) -> Option<Registration> {
        let logged_by_peer =
            |event| self.network.events(event).filter(move |line| line.node == peer);
        let began = logged_by_peer("listening").next()?.time;

        // The peer logs a line for each seed that accepts it. `count=2/2` is the second of the two
        // that it needs.
        let at_quorum = logged_by_peer("registered").find(|line| {
            line.get("count").split_once('/').is_some_and(|(count, quorum)| count == quorum)
        })?;
        Some(Registration { at: at_quorum.time, took: between(began, at_quorum.time) })
    }

    /// True once the peer has its quorum, and all seeds have committed its registration.
    fn is_registered_everywhere(&self, peer: SocketAddr) -> bool {
        self.registration(peer).is_some() && self.all_seeds_logged("registration committed", peer)
    }

    /// Describes a log line about a peer's membership in words, for the row of the node that has
    /// logged it. Returns `None` for an event that the demo does not show.
    fn describe(&self, line: &Line) -> Option<Description> {
        let peer = line.peer().map(|peer| self.network.name(peer)).unwrap_or_default();
        let votes = line.get("votes").replace('/', " of ");
        let reason = line.get("reason");

        let (style, text) = match line.event.as_str() {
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
            "accused on command" => (Style::Bad, format!("reports {peer} as dead, falsely")),
            "dead-node report waits" => {
                let reporters = self.network.names(line.get("reporters"));
                (Style::Plain, format!("has only the report of {reporters}: {reason}"))
            }
            "dead-node proposed" => {
                let reporters = self.network.names(line.get("reporters"));
                (Style::Plain, format!("proposes to remove {peer}, reported by {reporters}"))
            }
            "dead-node committed" => {
                (Style::Good, format!("commits: {peer} is dead, with the votes of {votes}"))
            }
            "dead-node rejected" => {
                (Style::Good, format!("keeps {peer}: the removal has the votes of {votes}"))
            }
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
        Some(Description { style, text })
    }

    /// Step 2: starts one peer, and shows each line of its registration.
    async fn register_first_peer(&mut self) -> Result<(), String> {
        self.begin_step(
            "2. A first peer registers",
            "It sends its request to one seed, which proposes it to all. Each seed probes the\n\
             peer at the address that it claims, and votes.",
        )
        .await?;

        // With `--http` this peer serves a dashboard too, at any free port.
        let Some(&peer) = self.network.peers.first() else { return Ok(()) };
        let http = self.options.http.map(|http| SocketAddr::new(http.ip(), 0));
        let mut options = GOSSIP_OPTIONS.map(str::to_owned).to_vec();
        options.extend(self.dashboard_options(http));
        self.network.start(peer, &options)?;
        self.print_dashboards();

        while !self.is_registered_everywhere(peer) {
            for i in self.new_lines("P1 to be registered").await? {
                let line = &self.network.lines[i];
                let Some(Description { style, text }) = self.describe(line) else { continue };
                let when = self.since_start(line.time);
                self.row(&when, line.node, style, &text);
            }
        }
        Ok(())
    }

    /// Step 3: starts all other peers at once, and prints a row for each when all seeds have
    /// registered it.
    async fn register_other_peers(&mut self) -> Result<(), String> {
        self.begin_step("3. Seven more peers register at once", "Each row is one registration.")
            .await?;
        self.below(Style::Dim, "took     proposed by  yes from  committed at");

        let mut waiting: Vec<SocketAddr> = self.network.peers.iter().skip(1).copied().collect();
        for peer in &waiting {
            self.network.start(*peer, &GOSSIP_OPTIONS.map(str::to_owned))?;
        }

        while !waiting.is_empty() {
            let done = PEERS - waiting.len();
            self.new_lines(&format!("registration: {done} of {PEERS}")).await?;
            let (mut registered, rest): (Vec<_>, Vec<_>) =
                waiting.into_iter().partition(|peer| self.is_registered_everywhere(*peer));
            waiting = rest;

            // The rows appear in the order in which the peers have reached their quorum.
            registered.sort_by_key(|peer| (self.registration(*peer), *peer));
            for peer in registered {
                self.print_registration(peer);
            }
        }

        let registrations = self.network.peers.iter().filter_map(|peer| self.registration(*peer));
        let slowest = registrations.map(|registration| registration.took).max().unwrap_or_default();
        let text = format!("all {PEERS}, the slowest within {}", time(slowest));
        self.add_to_summary("registered at a quorum", text);
        Ok(())
    }

    /// Prints how long the registration of a peer took, and which seeds proposed, accepted and
    /// committed it.
    fn print_registration(&mut self, peer: SocketAddr) {
        let Some(Registration { at, took }) = self.registration(peer) else { return };

        let about_peer =
            |event| self.network.events(event).filter(|line| line.peer() == Some(peer));
        let proposers = self.authors(about_peer("registration proposed"));
        let voters = self.authors(about_peer("vote").filter(|line| line.get("accept") == "true"));
        let committers = self.authors(about_peer("registration committed"));

        let text = format!("{:<8} {proposers:<12} {voters:<9} {committers}", time(took));
        let when = self.since_start(at);
        self.row(&when, peer, Style::Good, &text);
    }

    /// The names of the nodes that have logged these lines, each once.
    fn authors<'a>(&self, lines: impl Iterator<Item = &'a Line>) -> String {
        self.names(lines.map(|line| line.node).collect::<BTreeSet<_>>())
    }

    /// Waits until these peers have enough links and both ends list each one. Returns the overlay.
    async fn wait_for_links(&mut self, peers: &[SocketAddr]) -> Result<Overlay, String> {
        loop {
            let overlay = self.network.overlay(peers);
            let ready = overlay.keys().filter(|peer| is_linked(&overlay, peer)).count();
            if ready == peers.len() {
                return Ok(overlay);
            }
            self.new_lines(&format!("links: {ready} of {} peers are linked", peers.len())).await?;
        }
    }

    fn print_overlay(&mut self, overlay: &Overlay) {
        self.below(Style::Dim, "links        with");
        for peer in self.network.peers.clone() {
            let Some(links) = overlay.get(&peer) else { continue };
            let in_order = self.network.peers.iter().filter(|other| links.contains(other)).copied();
            let bar = "*".repeat(links.len());
            let text = format!("{:>2} {bar:<9} {}", links.len(), self.names(in_order));
            self.row("", peer, Style::Plain, &text);
        }
    }

    /// Step 4: waits until all peers are linked. Prints the overlay and returns it.
    async fn show_overlay(&mut self) -> Result<Overlay, String> {
        self.begin_step(
            "4. The overlay",
            "Each peer has chosen three neighbours, and prefers older members. In a large\n\
             network this gives a few hubs with many links (a power law), and short paths.",
        )
        .await?;

        let peers = self.network.peers.clone();
        let overlay = self.wait_for_links(&peers).await?;
        self.print_overlay(&overlay);
        Ok(overlay)
    }

    /// All messages that have been published so far, by their text.
    fn messages(&self) -> BTreeMap<&str, Message> {
        let mut messages = BTreeMap::new();
        for line in self.network.events("gossip sent") {
            let message = Message { sent: line.time, publisher: line.node, deliveries: Vec::new() };
            messages.entry(line.get("message")).or_insert(message);
        }

        for line in self.network.events("gossip received") {
            if let Some(message) = messages.get_mut(line.get("message")) {
                message.deliveries.push(line.time);
            }
        }
        messages
    }

    /// Step 5: waits until each message has reached all other peers. The peers publish by
    /// themselves, from their start on. Only the first message of each peer gets a row.
    async fn show_gossip(&mut self) -> Result<(), String> {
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

        let all = PEERS * MESSAGES;
        let expected = all * (PEERS - 1);
        let mut shown = BTreeSet::new();
        loop {
            self.print_first_messages(&mut shown);

            let sent = self.network.events("gossip sent").count();
            let delivered = self.count_deliveries();
            if sent == all && delivered >= expected {
                break;
            }

            let percent = delivered * 100 / expected;
            self.new_lines(&format!(
                "gossip: {sent} of {all} messages published, {delivered} of {expected} deliveries ({percent} %)"
            ))
            .await?;
        }

        let delivered = self.count_deliveries();
        let text = format!(
            "{all} messages, {delivered} of {expected} deliveries ({} %), {} duplicates",
            delivered.min(expected) * 100 / expected,
            delivered - expected
        );
        self.below(Style::Good, &text);
        self.add_to_summary("gossip", text);
        self.summarise_latency();
        Ok(())
    }

    fn count_deliveries(&self) -> usize {
        self.messages().values().map(|message| message.deliveries.len()).sum()
    }

    /// Prints a row for the first message of each peer, once it has reached all other peers.
    /// `shown` has the messages that already have a row.
    fn print_first_messages(&mut self, shown: &mut BTreeSet<String>) {
        let others = PEERS - 1;
        let mut rows = Vec::new();
        for (payload, message) in self.messages() {
            let has_reached_all = message.deliveries.len() >= others;
            if !has_reached_all || !is_first_message(payload) || shown.contains(payload) {
                continue;
            }
            shown.insert(payload.to_owned());

            let last_delivery = message.deliveries.iter().max().copied().unwrap_or_default();
            let took = time(between(message.sent, last_delivery));
            let text = format!("{payload:<30}  {others} of {others}    {took}");
            rows.push(MessageRow { last_delivery, publisher: message.publisher, text });
        }

        rows.sort();
        for row in rows {
            let when = self.since_start(row.last_delivery);
            self.row(&when, row.publisher, Style::Plain, &row.text);
        }
    }

    /// Adds the median and the longest time of a delivery to the summary.
    fn summarise_latency(&mut self) {
        // First messages are left out, because some peers join only after those were published.
        let mut latencies: Vec<Duration> = Vec::new();
        for (payload, message) in self.messages() {
            if !is_first_message(payload) {
                latencies.extend(message.deliveries.iter().map(|at| between(message.sent, *at)));
            }
        }
        latencies.sort();

        let median = latencies.get(latencies.len() / 2).copied().unwrap_or_default();
        let slowest = latencies.last().copied().unwrap_or_default();
        let text = format!("half within {}, all within {}", time(median), time(slowest));
        self.add_to_summary("gossip on the complete overlay", text);
    }

    /// Steps 7 and 8: kills a peer with the most links, shows how it is voted out, and how the
    /// overlay heals. Returns the peers that still run.
    async fn kill_hub(&mut self, overlay: &Overlay) -> Result<Vec<SocketAddr>, String> {
        // The first peer is spared if it serves a dashboard.
        let spared = if self.options.http.is_some() { self.network.peers.first() } else { None };
        let candidates = overlay.iter().filter(|(peer, _)| Some(*peer) != spared);
        let Some((&victim, links)) = candidates.max_by_key(|(_, links)| links.len()) else {
            return Err("no peer has a link".to_owned());
        };

        let name = self.network.name(victim);
        self.begin_step(
            &format!(
                "7. kill -9 {} ({name}, a peer with the most links)",
                self.network.pid(victim)
            ),
            "Each neighbour probes it, and asks other peers to do the same. A peer that has a\n\
             witness reports the death. After two reports a seed proposes the removal. Each\n\
             seed probes the peer, and votes. Times are since the kill.",
        )
        .await?;

        let lines_before_kill = self.network.lines.len();
        let killed_at = self.network.kill(victim)?;
        self.row("0.0 ms", victim, Style::Bad, &format!("is dead; it had {} links", links.len()));

        let counts = self.follow_removal(victim, killed_at).await?;
        self.print_omitted(&counts);
        self.summarise_removal(killed_at);

        let survivors: Vec<_> =
            self.network.peers.iter().copied().filter(|peer| *peer != victim).collect();
        self.show_healing(&survivors, lines_before_kill, killed_at).await?;
        Ok(survivors)
    }

    /// Prints the log lines about a killed peer until it is removed. Returns how many lines of each
    /// kind there were, shown or not.
    async fn follow_removal(
        &mut self,
        victim: SocketAddr,
        killed_at: i64,
    ) -> Result<BTreeMap<String, usize>, String> {
        let name = self.network.name(victim);
        let mut counts: BTreeMap<String, usize> = BTreeMap::new();
        loop {
            for i in self.new_lines(&format!("{name} to be removed")).await? {
                // A peer's report of a death has the event `Dead Node:IP:PORT:...` and no field
                // `peer`. Only the victim dies, so each report of this step is about it.
                let line = &self.network.lines[i];
                let kind = line.event.split(':').next().unwrap_or_default().to_owned();
                let is_about_victim = line.peer() == Some(victim) || kind == "Dead Node";
                if !is_about_victim {
                    continue;
                }
                let Some(Description { style, text }) = self.describe(line) else { continue };

                // Many peers log the same events, so only the first `ROWS` of each kind are
                // printed. The few lines of the seeds are all printed.
                let count = counts.entry(kind).or_default();
                *count += 1;
                if *count <= ROWS || self.network.seeds.contains(&line.node) {
                    let when = time(between(killed_at, line.time));
                    self.row(&when, line.node, style, &text);
                }
            }

            // A peer that reports the death logs `peer-level consensus` just before its `Dead Node`
            // line, and `dead node confirmed` when it receives the seeds' decision. The step waits
            // for all seeds, and for as many confirmations as there are reports.
            let reports = self.network.events("peer-level consensus").count();
            let confirmations = self.network.events("dead node confirmed").count();
            if self.all_seeds_logged("dead-node committed", victim) && confirmations >= reports {
                return Ok(counts);
            }
        }
    }

    /// Prints how many lines of each kind were beyond [`ROWS`], and so got no row.
    fn print_omitted(&mut self, counts: &BTreeMap<String, usize>) {
        let omitted = |kind: &str| counts.get(kind).map_or(0, |count| count.saturating_sub(ROWS));
        let text = format!(
            "not shown: {} lost links, {} suspicions, {} suspect notices, {} reports",
            omitted("neighbour down"),
            omitted("suspected"),
            omitted("suspect notice"),
            omitted("Dead Node")
        );
        self.below(Style::Dim, &text);
    }

    /// Adds the time from the kill to each stage of the removal to the summary. A stage is reached
    /// when the log has its event a certain number of times.
    fn summarise_removal(&mut self, killed_at: i64) {
        for (what, event, times) in [
            ("kill -9 to the first suspicion", "suspected", 1),
            ("kill -9 to consensus among peers", "peer-level consensus", 1),
            ("kill -9 to removal at all seeds", "dead-node committed", SEEDS),
        ] {
            let at = self.network.events(event).nth(times - 1).map_or(killed_at, |line| line.time);
            self.add_to_summary(what, time(between(killed_at, at)));
        }
    }

    /// Step 8: waits until the survivors have enough links again. Prints the links that are new
    /// since the kill, and the overlay.
    async fn show_healing(
        &mut self,
        survivors: &[SocketAddr],
        lines_before_kill: usize,
        killed_at: i64,
    ) -> Result<(), String> {
        self.begin_step(
            "8. The overlay heals",
            "A peer opens a new link if it has lost one that it opened, or has fewer than three.",
        )
        .await?;
        let overlay = self.wait_for_links(survivors).await?;

        let links = self.new_links(lines_before_kill);
        for link in &links {
            let text = format!("and {} have a new link", self.network.name(link.neighbour));
            self.row(&time(between(killed_at, link.at)), link.node, Style::Good, &text);
        }
        self.print_overlay(&overlay);

        let text = match links.last() {
            Some(last) => {
                format!("{} ({} new links)", time(between(killed_at, last.at)), links.len())
            }
            None => "no link had to be replaced".to_owned(),
        };
        self.add_to_summary("kill -9 to the overlay healed", text);
        Ok(())
    }

    /// The links that the log shows from the line with this index on, the oldest first.
    fn new_links(&self, first_line: usize) -> Vec<NewLink> {
        // Both ends log a link. The first of the two lines counts.
        let mut by_ends = BTreeMap::new();
        for line in
            self.network.lines.iter().skip(first_line).filter(|line| line.event == "neighbour up")
        {
            let Some(neighbour) = line.peer() else { continue };
            let ends = (line.node.min(neighbour), line.node.max(neighbour));
            by_ends.entry(ends).or_insert(NewLink { at: line.time, node: line.node, neighbour });
        }

        let mut links: Vec<_> = by_ends.into_values().collect();
        links.sort();
        links
    }

    /// Step 9: makes a peer leave, and shows the log until it has ended and all seeds have
    /// committed its leave. Fails unless its exit code is 0.
    async fn show_leave(&mut self, leaver: SocketAddr) -> Result<(), String> {
        let name = self.network.name(leaver);
        let how = if HAS_SIGNALS { "kill -TERM" } else { "End of input for process" };
        self.begin_step(
            &format!("9. {how} {} ({name} leaves)", self.network.pid(leaver)),
            "A leave is no death. The peer requests it, the seeds confirm it with a probe, and\n\
             no peer suspects it. Times are since the signal.",
        )
        .await?;

        let signalled_at = self.network.terminate(leaver)?;
        let status = loop {
            for i in self.new_lines(&format!("{name} to leave")).await? {
                let line = &self.network.lines[i];
                if line.peer() == Some(leaver)
                    && let Some(Description { style, text }) = self.describe(line)
                {
                    let when = time(between(signalled_at, line.time));
                    self.row(&when, line.node, style, &text);
                }
            }

            if let Some(status) = self.network.exit_status(leaver)
                && self.all_seeds_logged("leave committed", leaver)
            {
                break status;
            }
        };

        match status.code() {
            Some(0) => self.row("", leaver, Style::Good, "ends with exit code 0"),
            Some(code) => return Err(format!("{name} left with exit code {code}")),
            None => return Err(format!("{name} was killed while it left")),
        }

        self.summarise_leave(leaver, signalled_at);
        Ok(())
    }

    /// Adds to the summary how long the last seed took to commit the leave, and how often the peer
    /// was suspected.
    fn summarise_leave(&mut self, leaver: SocketAddr, signalled_at: i64) {
        let about_leaver =
            |event| self.network.events(event).filter(|line| line.peer() == Some(leaver));
        let commits = about_leaver("leave committed");
        let took = commits.map(|line| between(signalled_at, line.time)).max().unwrap_or_default();
        let suspected = about_leaver("suspected").count();

        let text = format!("{}, exit code 0, suspected by {suspected}", time(took));
        self.add_to_summary("a clean leave at all seeds", text);
    }

    fn print_summary(&mut self) {
        self.screen.title("Summary", "");
        for SummaryRow { what, result } in std::mem::take(&mut self.summary) {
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

/// True if a peer has enough neighbours, and each of them lists the peer too.
fn is_linked(overlay: &Overlay, peer: &SocketAddr) -> bool {
    let neighbours = &overlay[peer];
    let are_mutual = neighbours
        .iter()
        .all(|neighbour| overlay.get(neighbour).is_some_and(|theirs| theirs.contains(peer)));
    neighbours.len() >= LINKS && are_mutual
}

/// True for the first message of a peer. A payload has the form `<timestamp>:<IP>:<Msg#>`.
fn is_first_message(payload: &str) -> bool {
    payload.ends_with(":1")
}

/// The subject of a vote, as a noun.
fn vote_subject(line: &Line) -> &str {
    match line.get("on") {
        "dead-node" => "death",
        on => on,
    }
}
