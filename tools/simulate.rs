//! A whole network in simulated time: the real machines, on a network that delays and loses
//! messages.
//!
//!     cargo run --release -p tools --bin simulate -- --peers 1000 --seed 7 --loss 0.2
//!
//! The same options always give the same run, because every random choice follows from `--seed`.
//! The simulator is that of the tests (`tests/sim`).

#[allow(dead_code, unreachable_pub)] // the tests use the rest
#[path = "../tests/sim/main.rs"]
mod sim;

use std::io::{self, Write};
use std::time::{Duration, Instant};

use clap::Parser;
use rand::seq::SliceRandom;
use rumormill::proto::machine::commands::PeerCommand;
use rumormill::proto::peer::SharedMembers;

use sim::conditions::{Conditions, Delay};
use sim::distance;
use sim::fit::fit;
use sim::large::{self, Reach};
use sim::node::NodeId;
use sim::overlay::{self, Graph};
use sim::watch::Watch;
use sim::world::{START, World};

/// Simulate a network of the real machines and print its measurements.
#[derive(Parser)]
#[command(name = "simulate")]
struct Options {
    /// Number of peers.
    #[arg(long, default_value = "100", value_parser = clap::value_parser!(u32).range(2..=200_000))]
    peers: u32,
    /// Number of seeds.
    #[arg(long, default_value = "3", value_parser = clap::value_parser!(u8).range(1..=15))]
    seeds: u8,
    /// Seed of the random generator. The same number gives the same run.
    #[arg(long, default_value = "1")]
    seed: u64,
    /// Probability that a single message between two processes is lost, once all have joined.
    #[arg(long, default_value = "0", value_parser = probability)]
    loss: f64,
    /// Lowest latency of a message in milliseconds.
    #[arg(long, default_value = "1")]
    latency_from: u64,
    /// Highest latency of a message in milliseconds.
    #[arg(long, default_value = "20")]
    latency_to: u64,
    /// Spread the processes over ten regions of a public cloud, and compare the time that a message
    /// takes with the shortest possible one. The latency then follows from the distances.
    #[arg(long)]
    far_apart: bool,
    /// Number of messages to publish, ten a second.
    #[arg(long, default_value = "100")]
    messages: u64,
    /// Seconds for which half of the processes are cut off from the rest, after the messages.
    #[arg(long, default_value = "0")]
    cut: u64,
    /// Fraction of the peers that is killed at once, after that.
    #[arg(long, default_value = "0.1", value_parser = probability)]
    deaths: f64,
    /// Seconds of simulated time after the deaths, and the longest wait for the end of a partition.
    #[arg(long, default_value = "40")]
    calm: u64,
    /// File for a line about everything that happens. It grows by gigabytes.
    #[arg(long)]
    trace: Option<std::path::PathBuf>,
}

fn probability(text: &str) -> Result<f64, String> {
    match text.parse() {
        Ok(part) if (0.0..1.0).contains(&part) => Ok(part),
        _ => Err("a number from 0 to below 1".to_owned()),
    }
}

/// The network after its processes have started.
struct Run {
    world: World,
    seeds: Vec<NodeId>,
    peers: Vec<NodeId>,
}

impl Run {
    fn new(options: &Options) -> Self {
        let mut world = World::new(options.seed);
        if options.trace.is_some() {
            world.trace.in_words();
        }
        world.watch = Some(Box::new(Watch::default()));
        world.shared = Some(SharedMembers::default());
        let (seeds, peers) = large::join(&mut world, options.seeds, options.peers);
        Self { world, seeds, peers }
    }

    /// The simulated time that has passed.
    fn simulated(&self) -> Duration {
        self.world.now.since(START)
    }

    fn up(&self) -> Vec<NodeId> {
        self.peers.iter().copied().filter(|id| self.world.nodes[*id].is_up()).collect()
    }

    /// True if each running peer knows this many members.
    fn all_know(&self, members: usize) -> bool {
        let known = |id: NodeId| self.world.nodes[id].peer().map(|peer| peer.members().size());
        self.up().into_iter().all(|id| known(id) == Some(members))
    }

    fn graph(&self) -> Graph {
        overlay::graph(&self.world.neighbours_of(&self.up()))
    }

    /// Mean number of bytes that a peer has sent since the last call.
    fn sent(&mut self) -> u64 {
        let sent = self.world.watch.as_mut().and_then(|watch| watch.sent.replace(0));
        sent.unwrap_or(0) / self.up().len().max(1) as u64
    }

    /// The number of members according to the first seed.
    fn members(&self) -> usize {
        let seed = self.seeds.first().and_then(|id| self.world.nodes[*id].seed());
        seed.map_or(0, |seed| seed.registry().size())
    }

    fn told(&self, words: &str) -> u64 {
        let lines = self.world.watch.as_ref().map(|watch| &watch.lines);
        lines.and_then(|lines| lines.get(words)).copied().unwrap_or(0)
    }
}

fn join(run: &mut Run, out: &mut impl Write) -> io::Result<()> {
    let most = run.simulated() + Duration::from_secs(60);
    while run.members() < run.peers.len() && run.simulated() < most {
        run.world.run_for(Duration::from_millis(100));
    }
    run.world.run_for(Duration::from_secs(5));
    let (seeds, told) = (run.seeds.len() as u64, run.told("registration committed"));
    writeln!(out, "members           {} of {} peers", run.members(), run.peers.len())?;
    writeln!(out, "registrations     {told} lines at {seeds} seeds")?;
    shape(run, out)
}

fn shape(run: &Run, out: &mut impl Write) -> io::Result<()> {
    let graph = run.graph();
    let degrees: Vec<u64> = graph.iter().map(|neighbours| neighbours.len() as u64).collect();
    let (all, most) = (degrees.iter().sum::<u64>(), degrees.iter().max().unwrap_or(&0));
    let components = overlay::components(&graph);
    let parts = components.len();
    writeln!(out, "overlay           {} links, greatest degree {most}, {parts} piece(s)", all / 2)?;
    match fit(&degrees) {
        Some(law) => writeln!(
            out,
            "degree fit        P(k) ~ k^-{:.2} from k = {} on, {} peers in the tail",
            law.alpha, law.xmin, law.tail
        ),
        None => writeln!(out, "degree fit        too few peers to fit"),
    }
}

fn publish(run: &mut Run, options: &Options, out: &mut impl Write) -> io::Result<()> {
    for number in 0..options.messages {
        let ids = run.up();
        let from = ids[(number as usize * 37) % ids.len()];
        let payload = format!("message {number}").into();
        run.world.command(from, PeerCommand::Publish { token: number, payload });
        run.world.run_for(Duration::from_millis(100));
    }
    run.world.run_for(Duration::from_secs(30));
    let Some(watch) = &run.world.watch else { return Ok(()) };
    let peers = run.peers.len();
    let mut took: Vec<Duration> = Vec::new();
    let mut whole = 0;
    for spread in watch.messages.values() {
        whole += usize::from(spread.took.len() == peers);
        took.extend(spread.took.iter().skip(1));
    }
    took.sort_unstable();
    let sent = watch.messages.len();
    let expected = sent * peers.saturating_sub(1);
    writeln!(out, "messages          {whole} of {sent} reached all {peers} peers")?;
    if let (Some(median), Some(late), Some(last)) =
        (took.get(took.len() / 2), took.get(took.len() * 99 / 100), took.last())
    {
        let part = took.len() as f64 / expected as f64 * 100.0;
        writeln!(out, "coverage          {part:.4} % of {expected} deliveries")?;
        writeln!(out, "latency           {median:?} median, {late:?} p99, {last:?} greatest")?;
    }
    let counters = run.up().into_iter().filter_map(|id| run.world.nodes[id].peer());
    let (payloads, resent) = counters.fold((0, 0), |(payloads, resent), peer| {
        (payloads + peer.counters().payloads_sent, resent + peer.counters().resent)
    });
    let copies = payloads as f64 / took.len().max(1) as f64;
    writeln!(out, "copies            {copies:.2} a delivery, {resent} sent again by anti-entropy")
}

/// Measures how far messages travel, and the traffic of idle peers.
fn reach(run: &mut Run, out: &mut impl Write) -> io::Result<()> {
    const MESSAGES: usize = 10;
    run.sent();
    run.world.run_for(Duration::from_secs(10));
    let idle = run.sent() / 10;
    let peers = run.up();
    let Reach { hops, everywhere, diameter } = large::reach(&mut run.world, &peers, MESSAGES);
    writeln!(
        out,
        "hops              {hops:.1} until the last peer had one of {MESSAGES} messages, {everywhere} of which \
         came to all; the overlay's diameter is {diameter}"
    )?;
    writeln!(out, "idle              {idle} bytes a second sent by a peer")
}

/// Cuts the network in two halves, and measures how it heals.
fn cut(run: &mut Run, options: &Options, out: &mut impl Write) -> io::Result<()> {
    let (peers, before) = (run.up().len(), run.told("rejoining"));
    run.world.cut(large::EVERY_OTHER);
    run.world.run_for(Duration::from_secs(options.cut));
    let left = run.members();
    run.world.heal();
    let (healed, most) = (run.simulated(), Duration::from_secs(options.calm));
    while run.simulated() - healed < most {
        run.world.run_for(Duration::from_millis(500));
        if run.all_know(peers) && overlay::is_one_piece(&run.world, &run.up()) {
            break;
        }
    }
    let (took, whole) = (run.simulated() - healed, run.all_know(peers));
    writeln!(
        out,
        "cut in halves     {left} of {peers} were members after {} s; {} {took:?} after its end, \
         {} had to rejoin",
        options.cut,
        if whole { "each knew all" } else { "not each knew all" },
        run.told("rejoining") - before
    )?;
    shape(run, out)
}

fn kill(run: &mut Run, options: &Options, out: &mut impl Write) -> io::Result<()> {
    let mut dying = run.up();
    dying.shuffle(&mut run.world.rng);
    dying.truncate((dying.len() as f64 * options.deaths) as usize);
    dying.iter().for_each(|id| run.world.crash(*id));
    let (dead, before) = (dying.len(), run.simulated());
    let left = run.peers.len() - dead;
    let (mut gone_after, mut known_after) = (None, None);
    run.sent();
    while run.simulated() - before < Duration::from_secs(options.calm) {
        run.world.run_for(Duration::from_millis(100));
        if run.members() <= left && gone_after.is_none() {
            gone_after = Some(run.simulated() - before);
        }
        if known_after.is_none() && run.all_know(left) {
            known_after = Some((run.simulated() - before, run.sent()));
        }
    }
    let members = run.members();
    let after = gone_after.map_or("not".to_owned(), |took| format!("after {took:?}"));
    writeln!(
        out,
        "deaths            {dead} killed at once, all removed {after}; {members} of {left} left are members"
    )?;
    match known_after {
        Some((took, sent)) => {
            writeln!(
                out,
                "  known to all left after {took:?}, for which each has sent {sent} bytes"
            )?;
        }
        None => writeln!(out, "  not known to all left")?,
    }
    for words in ["suspected", "suspicion refuted", "Dead Node", "dead-node committed", "rejoining"]
    {
        writeln!(out, "  {words:<22} {}", run.told(words))?;
    }
    shape(run, out)
}

fn main() -> io::Result<()> {
    let options = Options::parse();
    let out = &mut io::stdout().lock();
    let began = Instant::now();
    let mut run = Run::new(&options);
    run.world.conditions.far_apart = options.far_apart;
    join(&mut run, out)?;
    run.world.watch.get_or_insert_default().sent = Some(0);
    let far_apart = options.far_apart;
    let latency = if far_apart {
        Delay::between(Duration::ZERO, Duration::from_micros(1))
    } else {
        let longest = options.latency_to.max(options.latency_from);
        Delay::between(Duration::from_millis(options.latency_from), Duration::from_millis(longest))
    };
    run.world.conditions =
        Conditions { loss: options.loss, latency, far_apart, ..Conditions::default() };
    publish(&mut run, &options, out)?;
    if far_apart {
        let up = run.up();
        let study = distance::study(&mut run.world, &up, 40);
        match study {
            Some(study) => writeln!(out, "round the world   everybody after {study}")?,
            None => writeln!(out, "round the world   not everybody has every message")?,
        }
    }
    reach(&mut run, out)?;
    if options.cut > 0 {
        cut(&mut run, &options, out)?;
    }
    kill(&mut run, &options, out)?;
    let took = began.elapsed();
    let seconds = run.simulated().as_secs_f64();
    let peer_seconds = seconds * run.peers.len() as f64 / took.as_secs_f64();
    writeln!(
        out,
        "simulated         {seconds:.1} s in {:.1} s: {:.3} s a simulated second, {peer_seconds:.0} peer-seconds a second",
        took.as_secs_f64(),
        took.as_secs_f64() / seconds
    )?;
    if let Some(path) = &options.trace {
        std::fs::write(path, run.world.trace.words())?;
    }
    Ok(())
}
