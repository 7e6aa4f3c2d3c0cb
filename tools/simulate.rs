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
use rumormill::internals::proto::machine::commands::PeerCommand;
use rumormill::internals::proto::peer::SharedMembers;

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

    /// The peers that run.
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

    /// Mean number of bytes that a peer has sent since the last call. The count then begins anew.
    fn take_bytes_sent(&mut self) -> u64 {
        let sent = self.world.watch.as_mut().and_then(|watch| watch.sent.replace(0));
        sent.unwrap_or(0) / self.up().len().max(1) as u64
    }

    /// The number of members according to the first seed.
    fn members(&self) -> usize {
        let seed = self.seeds.first().and_then(|id| self.world.nodes[*id].seed());
        seed.map_or(0, |seed| seed.registry().size())
    }
}

/// Waits for up to a minute until all peers are members, and prints the network that they form.
fn join(run: &mut Run, out: &mut impl Write) -> io::Result<()> {
    let limit = run.simulated() + Duration::from_secs(60);
    while run.members() < run.peers.len() && run.simulated() < limit {
        run.world.run_for(Duration::from_millis(100));
    }
    run.world.run_for(Duration::from_secs(5));

    let lines = run.world.logged("registration committed");
    writeln!(out, "members           {} of {} peers", run.members(), run.peers.len())?;
    writeln!(out, "registrations     {lines} lines at {} seeds", run.seeds.len())?;
    shape(run, out)
}

/// Replaces the conditions under which the peers have joined by those of the options.
fn set_conditions(run: &mut Run, options: &Options) {
    // The latency of nodes that are far apart follows from their distances.
    let latency = if options.far_apart {
        Delay::between(Duration::ZERO, Duration::from_micros(1))
    } else {
        let longest = options.latency_to.max(options.latency_from);
        Delay::between(Duration::from_millis(options.latency_from), Duration::from_millis(longest))
    };
    run.world.conditions = Conditions {
        loss: options.loss,
        latency,
        far_apart: options.far_apart,
        ..Conditions::default()
    };
}

/// Prints the shape of the overlay: its links, its pieces, and the power law that its degrees
/// follow.
fn shape(run: &Run, out: &mut impl Write) -> io::Result<()> {
    let graph = run.graph();
    let degrees: Vec<u64> = graph.iter().map(|neighbours| neighbours.len() as u64).collect();
    let links = degrees.iter().sum::<u64>() / 2;
    let most = degrees.iter().max().unwrap_or(&0);
    let pieces = overlay::components(&graph).len();
    writeln!(out, "overlay           {links} links, greatest degree {most}, {pieces} piece(s)")?;

    match fit(&degrees) {
        Some(law) => writeln!(
            out,
            "degree fit        P(k) ~ k^-{:.2} from k = {} on, {} peers in the tail",
            law.alpha, law.xmin, law.tail
        ),
        None => writeln!(out, "degree fit        too few peers to fit"),
    }
}

/// Publishes ten messages a second, each at another peer, and prints how they have spread after 30
/// s more.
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
    let sent = watch.messages.len();
    let everywhere = watch.messages.values().filter(|spread| spread.took.len() == peers).count();
    writeln!(out, "messages          {everywhere} of {sent} reached all {peers} peers")?;

    // The first delivery of each message is at its publisher, and does not count.
    let mut took: Vec<Duration> =
        watch.messages.values().flat_map(|spread| spread.took.iter().skip(1)).copied().collect();
    took.sort_unstable();
    if let Some(last) = took.last() {
        let expected = sent * peers.saturating_sub(1);
        let percent = took.len() as f64 / expected as f64 * 100.0;
        writeln!(out, "coverage          {percent:.4} % of {expected} deliveries")?;

        let median = took[took.len() / 2];
        let late = took[took.len() * 99 / 100];
        writeln!(out, "latency           {median:?} median, {late:?} p99, {last:?} greatest")?;
    }

    let mut payloads = 0;
    let mut resent = 0;
    for peer in run.up().into_iter().filter_map(|id| run.world.nodes[id].peer()) {
        payloads += peer.counters().payloads_sent;
        resent += peer.counters().resent;
    }
    let copies = payloads as f64 / took.len().max(1) as f64;
    writeln!(out, "copies            {copies:.2} a delivery, {resent} sent again by anti-entropy")
}

/// Prints the time in which a message reaches all peers round the world, beside the shortest
/// possible one.
fn study_distances(run: &mut Run, out: &mut impl Write) -> io::Result<()> {
    let peers = run.up();
    match distance::study(&mut run.world, &peers, 40) {
        Some(study) => writeln!(out, "round the world   everybody after {study}"),
        None => writeln!(out, "round the world   not everybody has every message"),
    }
}

/// Measures how far messages travel, and the traffic of idle peers.
fn reach(run: &mut Run, out: &mut impl Write) -> io::Result<()> {
    const MESSAGES: usize = 10;

    // The bytes of the earlier steps do not count.
    run.take_bytes_sent();
    run.world.run_for(Duration::from_secs(10));
    let idle = run.take_bytes_sent() / 10;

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
    let peers = run.up().len();
    let rejoined_before = run.world.logged("rejoining");
    run.world.cut(large::EVERY_OTHER);
    run.world.run_for(Duration::from_secs(options.cut));
    let members = run.members();

    // The network has healed once each peer knows all others, and the overlay is connected.
    run.world.heal();
    let cut_ended = run.simulated();
    while run.simulated() - cut_ended < Duration::from_secs(options.calm) {
        run.world.run_for(Duration::from_millis(500));
        if run.all_know(peers) && overlay::is_one_piece(&run.world, &run.up()) {
            break;
        }
    }

    let took = run.simulated() - cut_ended;
    writeln!(
        out,
        "cut in halves     {members} of {peers} were members after {} s; {} {took:?} after its end, \
         {} had to rejoin",
        options.cut,
        if run.all_know(peers) { "each knew all" } else { "not each knew all" },
        run.world.logged("rejoining") - rejoined_before
    )?;
    shape(run, out)
}

/// Kills a random part of the peers at once. Prints how long the first seed and the other peers
/// take to remove them.
fn kill(run: &mut Run, options: &Options, out: &mut impl Write) -> io::Result<()> {
    let mut dying = run.up();
    dying.shuffle(&mut run.world.rng);
    dying.truncate((dying.len() as f64 * options.deaths) as usize);
    for id in &dying {
        run.world.crash(*id);
    }

    let dead = dying.len();
    let left = run.peers.len() - dead;
    let killed_at = run.simulated();
    // The bytes are counted from here.
    run.take_bytes_sent();

    // The run goes on for the whole calm time, also after both moments were found.
    let mut removed_after = None;
    let mut known_after = None;
    while run.simulated() - killed_at < Duration::from_secs(options.calm) {
        run.world.run_for(Duration::from_millis(100));
        let passed = run.simulated() - killed_at;
        if removed_after.is_none() && run.members() <= left {
            removed_after = Some(passed);
        }
        if known_after.is_none() && run.all_know(left) {
            known_after = Some((passed, run.take_bytes_sent()));
        }
    }

    let members = run.members();
    let after = removed_after.map_or("not".to_owned(), |took| format!("after {took:?}"));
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

    // These lines of the log are counted since the start of the run.
    for words in ["suspected", "suspicion refuted", "Dead Node", "dead-node committed", "rejoining"]
    {
        writeln!(out, "  {words:<22} {}", run.world.logged(words))?;
    }
    shape(run, out)
}

/// Lets one network join, publish, heal a partition and lose peers. Each step prints its
/// measurements.
fn main() -> io::Result<()> {
    let options = Options::parse();
    let out = &mut io::stdout().lock();
    let began = Instant::now();

    let mut run = Run::new(&options);
    run.world.conditions.far_apart = options.far_apart;
    join(&mut run, out)?;

    // Counting bytes is slow. It begins, like the losses, only once all peers have joined.
    run.world.watch.get_or_insert_default().sent = Some(0);
    set_conditions(&mut run, &options);

    publish(&mut run, &options, out)?;
    if options.far_apart {
        study_distances(&mut run, out)?;
    }
    reach(&mut run, out)?;
    if options.cut > 0 {
        cut(&mut run, &options, out)?;
    }
    kill(&mut run, &options, out)?;

    // The last line has the speed of the simulator itself.
    let took = began.elapsed().as_secs_f64();
    let seconds = run.simulated().as_secs_f64();
    let peer_seconds = seconds * run.peers.len() as f64 / took;
    writeln!(
        out,
        "simulated         {seconds:.1} s in {took:.1} s: {:.3} s a simulated second, {peer_seconds:.0} peer-seconds a second",
        took / seconds
    )?;

    if let Some(path) = &options.trace {
        std::fs::write(path, run.world.trace.words())?;
    }
    Ok(())
}
