//! Random networks with limited links, regions, large payloads and some faults. Afterwards each
//! member has every accepted message. One that was much slower than the rest, or had a fault of its
//! own, may report a gap instead. Runs without a fault also check how long the messages took.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use super::clients::Clients;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rumormill::internals::proto::base::bound::Bound;
use rumormill::internals::proto::gossip::MAX_PAYLOAD;

use super::bandwidth::{FULL_QUEUES_OF_READERS, Rates};
use super::bounds;
use super::chaos::{for_all, must_cover, numbers, panic_message};
use super::distance::Regions;
use super::node::NodeId;
use super::settle::unsettled_except;
use super::tally::Tally;
use super::workload::{Job, Workload, drawn_copies, value};

/// Runs at the quick size and in the deep suite.
const QUICK_RUNS: u64 = 10;
const DEEP_RUNS: u64 = 60;

/// Each multiple of this number has a flood. Hashing its payloads takes as long as ten other runs.
const FLOOD_EVERY: u64 = 12;
/// Bytes of a flood: more than the 16 MiB that a peer keeps of one origin.
const FLOOD_BYTES: std::ops::Range<usize> = 18 << 20..24 << 20;
/// The bounds of what crosses a link in one round trip. A flood keeps their usual values: with tiny
/// ones, each member is so slow that it may miss messages.
const RATE_BOUNDS: [Bound; 2] = [Bound::Offered, Bound::Answered];
/// Bytes of the smallest payload or value.
const SMALLEST: usize = 100;
/// Bytes of the largest value.
const LARGEST_VALUE: usize = 300_000;

/// The longest that a calm network may take to settle: first with its rates, then as long without
/// limits. The second part keeps a link that is merely slow from failing a run.
const SETTLES_WITHIN: Duration = Duration::from_secs(90);

/// Without a fault, no message takes longer than this multiple of what the links need. The usual
/// one is 1.
const MAX_SLOWNESS: f64 = 20.0;

/// Kinds of events that must occur at least once in all runs together.
const COVERED: [&str; 13] = [
    "changed routes",
    "runs with a timed delivery",
    "runs in regions",
    "floods",
    "slow peers",
    "runs without seeds",
    "crashes",
    "hangs",
    "cuts",
    "links broken",
    "congestions",
    "deliveries",
    "writes",
];

/// How a fault ends.
#[derive(Clone, Copy)]
enum Undo {
    Start(NodeId),
    Resume(NodeId),
    Heal,
}

struct Run {
    rng: SmallRng,
    load: Workload,
    /// Peers that may miss messages, if they report them.
    excused: BTreeSet<NodeId>,
    undo: Vec<Undo>,
    /// Bytes of all requests, and the lowest rate of any peer in bytes a second.
    offered: usize,
    lowest_rate: f64,
    has_faults: bool,
    /// Draws the changes of routes, apart from the rest.
    routes: SmallRng,
    /// The least rates of each peer, and the longest way between two regions before a change.
    rates: Vec<(NodeId, Rates)>,
    longest: Duration,
}

/// Spreads nodes over three regions that are 10 to 150 ms apart one way.
pub fn draw_regions(rng: &mut SmallRng, nodes: usize) -> Regions {
    let [a, b, c] = [(); 3].map(|()| Duration::from_millis(rng.random_range(10..=150)));
    let one_way = [[Duration::ZERO, a, b], [a, Duration::ZERO, c], [b, c, Duration::ZERO]];
    let of = (0..nodes).map(|_| rng.random_range(0..3)).collect();
    Regions { of, one_way, loss: *[0.0, 0.002, 0.02].choose(rng).unwrap() }
}

impl Run {
    fn new(number: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(number ^ 0x736c_6f77);
        let seeds = if rng.random_bool(0.6) { 3 } else { 0 };
        let peers = rng.random_range(4..=10);
        let regions =
            (number % 5 % 2 == 1).then(|| draw_regions(&mut rng, usize::from(seeds) + peers));
        let mut load = Workload::apart(number, seeds, peers, regions);
        load.copies = drawn_copies(number);
        load.world.tally.add("runs in regions", u64::from(load.world.conditions.regions.is_some()));
        load.world.tally.add("runs without seeds", u64::from(seeds == 0));
        let latency = *[2, 2, 10, 40].choose(&mut rng).unwrap();
        load.world.conditions.latency.max = Duration::from_millis(latency);
        let (excused, undo, offered, lowest_rate, has_faults, rates, longest) = Default::default();
        let routes = SmallRng::seed_from_u64(number);
        Self { rng, load, excused, undo, offered, lowest_rate, has_faults, routes, rates, longest }
    }

    /// Draws a number such that each order of magnitude is equally likely.
    fn log_uniform(&mut self, low: f64, high: f64) -> f64 {
        self.rng.random_range(low.ln()..=high.ln()).exp()
    }

    fn size(&mut self, low: usize, high: usize) -> usize {
        (self.log_uniform(low as f64, high as f64) as usize).clamp(low, high)
    }

    fn a_peer(&mut self) -> NodeId {
        *self.load.world.peers_up().choose(&mut self.rng).expect("faults leave a peer running")
    }

    /// Draws the rates, and excuses each peer with less than a quarter of the median.
    fn limit_links(&mut self) {
        let usual = Rates::mbit(self.log_uniform(5.0, 200.0));
        self.load.set_all_rates(usual);
        let mut lower = Vec::new();
        for id in self.load.peers.clone() {
            let slowdown =
                if self.rng.random_bool(0.12) { self.log_uniform(3.0, 50.0) } else { 1.0 };
            let [up, down] = [usual.up; 2].map(|rate| rate * self.log_uniform(0.5, 2.0) / slowdown);
            let rates = Rates { up, down };
            self.load.world.note(id, || format!("== has {rates:.0?} in bytes a second"));
            self.load.world.set_rates(id, rates);
            self.rates.push((id, rates));
            lower.push((rates.lower(), id));
        }
        lower.sort_by(|one, other| one.0.total_cmp(&other.0));
        self.lowest_rate = lower[0].0;
        let (median, _) = lower[lower.len() / 2];
        self.excused.extend(lower.iter().filter(|(rate, _)| *rate < median / 4.0).map(|of| of.1));
        self.load.world.tally.add("slow peers", self.excused.len() as u64);
    }

    /// Offers a few messages or writes of one size at one peer.
    fn offer_burst(&mut self) {
        let id = self.a_peer();
        let (job, bytes) = if self.rng.random_bool(0.7) {
            let bytes = self.size(SMALLEST, MAX_PAYLOAD);
            (Job::Publish(bytes), bytes)
        } else {
            let bytes = self.size(SMALLEST, LARGEST_VALUE);
            (Job::Write(value(bytes)), bytes)
        };
        let count = self.rng.random_range(1..=(500_000 / bytes).clamp(1, 8));
        let interval = Duration::from_millis(*[0, 0, 20, 200].choose(&mut self.rng).unwrap());
        self.offered += count * bytes;
        self.load.offer(id, &job, count as u32, interval);
    }

    fn offer_flood(&mut self) {
        let (id, bytes) = (self.a_peer(), self.size(50_000, MAX_PAYLOAD));
        let count = self.rng.random_range(FLOOD_BYTES).div_ceil(bytes);
        self.load.world.tally.one("floods");
        self.load.world.note(id, || format!("== floods with {count} messages of {bytes} bytes"));
        self.offered += count * bytes;
        self.load.offer(id, &Job::Publish(bytes), count as u32, Duration::ZERO);
    }

    /// Sometimes changes the delays between the regions, and the rates of a peer, up or down.
    fn change_routes(&mut self) {
        if !self.routes.random_bool(0.15) {
            return;
        }
        let (rng, world) = (&mut self.routes, &mut self.load.world);
        world.tally.one("changed routes");
        if let Some(regions) = &mut world.conditions.regions {
            self.longest = regions.one_way.into_iter().flatten().fold(self.longest, Duration::max);
            regions.one_way = draw_regions(rng, 0).one_way;
        }
        let (id, Rates { up, down }) = *self.rates.choose(rng).unwrap();
        let [up, down] = [up, down].map(|rate| rate * rng.random_range(1.0..2.0));
        world.set_rates(id, Rates { up, down });
    }

    fn inject_fault(&mut self) {
        let id = self.a_peer();
        self.has_faults = true;
        let world = &mut self.load.world;
        match self.rng.random_range(0..4) {
            // Two faults at a time leave two peers of the smallest network running.
            0..=2 if self.undo.len() >= 2 => return,
            0 => {
                world.tally.one("crashes");
                self.load.crash(id);
                self.undo.push(Undo::Start(id));
            }
            1 => {
                world.tally.one("hangs");
                world.hang(id);
                self.undo.push(Undo::Resume(id));
            }
            2 => {
                world.note(id, || "== is cut off".to_owned());
                world.cut(1 << id);
                self.undo.push(Undo::Heal);
            }
            _ => {
                let links = world.links_of(id);
                if let Some(link) = links.choose(&mut self.rng) {
                    world.tally.one("links broken");
                    world.note(id, || "== loses a connection".to_owned());
                    world.break_link(*link);
                }
                return;
            }
        }
        self.excused.insert(id);
    }

    fn end_oldest_fault(&mut self) {
        match self.undo.remove(0) {
            Undo::Start(id) => {
                self.load.world.start(id);
                // No two processes start at one address within a millisecond.
                self.load.run_for(Duration::from_millis(2));
            }
            Undo::Resume(id) => self.load.world.resume(id),
            Undo::Heal => self.load.world.heal(),
        }
    }

    /// Offers requests and injects faults at random times, then ends the faults.
    fn stress(&mut self, has_flood: bool) {
        let steps = self.rng.random_range(3..=8);
        let flood_at = has_flood.then(|| self.rng.random_range(0..steps));
        let fault_chance = *[0.0, 0.2, 0.5].choose(&mut self.rng).unwrap();
        for step in 0..steps {
            if flood_at == Some(step) {
                self.offer_flood();
            }
            self.offer_burst();
            self.change_routes();
            // Short pauses let a fault hit a frame on its way, long ones let timeouts expire.
            let pause = Duration::from_secs_f64(self.log_uniform(0.01, 10.0));
            self.load.run_for(pause);
            if !self.undo.is_empty() && self.rng.random_bool(0.4) {
                self.end_oldest_fault();
            }
            if self.rng.random_bool(fault_chance) {
                self.inject_fault();
            }
        }
        // Some crashed peers stay down. The oldest one is the contact of a network without seeds.
        let oldest = self.load.peers[0];
        self.undo.retain(|undo| match undo {
            Undo::Start(id) => *id == oldest || self.rng.random(),
            Undo::Resume(_) | Undo::Heal => true,
        });
        while !self.undo.is_empty() {
            self.end_oldest_fault();
        }
    }

    /// The promises that do not hold yet.
    fn unsettled(&self) -> Vec<String> {
        let violations = unsettled_except(&self.load.world, &self.excused);
        let mut found: Vec<String> = violations.iter().map(ToString::to_string).collect();
        if self.load.unaccepted() > 0 {
            found.push(format!("blocked: {} requests are not accepted", self.load.unaccepted()));
        }
        found
    }

    /// The longest time from the first delivery of a message to its last. `None` after a fault.
    /// The unit is the time of all requests on the slowest link, plus the longest round trip.
    fn slowness(&self) -> Option<f64> {
        let conditions = &self.load.world.conditions;
        let distances = conditions.regions.iter().flat_map(|it| it.one_way.as_flattened());
        let round_trip =
            2 * (distances.copied().fold(self.longest, Duration::max) + conditions.latency.max);
        let of_clients = self.load.world.clients.as_ref().map_or(0, |clients| clients.offered);
        let unit = (self.offered + of_clients) as f64 / self.lowest_rate + round_trip.as_secs_f64();
        let times = self.load.accepted.keys().filter_map(|message| {
            let arrivals = self.load.delivered.values().filter_map(|of| of.get(message));
            Some(arrivals.clone().max()?.since(*arrivals.min()?))
        });
        times.max().filter(|_| !self.has_faults).map(|longest| longest.as_secs_f64() / unit)
    }

    /// Runs until the network has settled. Returns false if it has not in time.
    fn settle(&mut self) -> bool {
        let end = self.load.world.now + SETTLES_WITHIN;
        let mut pause = Duration::from_secs(1);
        while self.load.world.now < end {
            self.load.run_for(pause.min(end.since(self.load.world.now)));
            if self.load.unaccepted() == 0 && self.unsettled().is_empty() {
                return true;
            }
            pause += Duration::from_secs(1);
        }
        false
    }
}

/// Runs one number, and returns its tally and the broken promises.
fn run(number: u64) -> (Tally, Vec<String>) {
    let mut run = Run::new(number);
    run.limit_links();
    run.load.world.clients = Clients::draw(number);
    run.stress(number.is_multiple_of(FLOOD_EVERY));
    run.load.world.stop_clients();
    if !run.settle() {
        run.load.world.tally.one("runs unsettled with their rates");
        run.load.set_all_rates(Rates::UNLIMITED);
        run.settle();
    }
    let mut broken = run.unsettled();
    if let Some(slowness) = run.slowness() {
        run.load.world.tally.one("runs with a timed delivery");
        // Tiny windows cost time.
        if slowness > MAX_SLOWNESS && bounds::are_usual(number) {
            broken.push(format!("slow: a message took {slowness:.1} times what the links need"));
        }
    }
    run.load.write_trace(&format!("slow-chaos-{number}"));
    let mut world = run.load.world;
    broken.extend(world.checks.iter().flat_map(|of| &of.violations).map(ToString::to_string));
    let closed = world.tally.get(FULL_QUEUES_OF_READERS);
    if closed > 0 {
        broken.push(format!("full queue: {closed} links to reading neighbours were closed"));
    }
    (0..world.nodes.len()).for_each(|id| world.tally_counters(id));
    bounds::add_reached(&mut world.tally);
    (world.tally, broken)
}

/// In this run a slow peer requests a message that all its announcers have dropped.
#[test]
fn a_request_for_a_dropped_message_does_not_hold_back_the_report_of_a_gap() {
    assert_eq!(run(2_952).1, Vec::<String>::new());
}

/// In this run a restarted peer floods before the first signal of its only neighbour has arrived.
#[test]
fn a_publisher_keeps_what_a_new_link_had_no_room_for() {
    assert_eq!(run(1_608).1, Vec::<String>::new());
}

/// In this run a notice of evictions reaches further back than a report that was already made.
#[test]
fn a_slow_peer_reports_each_message_that_it_has_missed() {
    let _bounds = bounds::draw_except(1_164, &RATE_BOUNDS);
    assert_eq!(run(1_164).1, Vec::<String>::new());
}

/// In this run a slow peer notes its first gap before any message of that origin has arrived.
#[test]
fn a_gap_below_the_first_one_that_was_noted_is_reported_too() {
    let _bounds = bounds::draw_except(6_468, &RATE_BOUNDS);
    assert_eq!(run(6_468).1, Vec::<String>::new());
}

#[test]
fn networks_with_limited_links_lose_no_accepted_message() {
    let numbers = numbers(QUICK_RUNS, DEEP_RUNS);
    let outcomes = for_all(numbers.clone(), |number| {
        let kept: &[_] = if number.is_multiple_of(FLOOD_EVERY) { &RATE_BOUNDS } else { &[] };
        let _bounds = bounds::draw_except(number, kept);
        let outcome = catch_unwind(AssertUnwindSafe(|| run(number)));
        outcome.unwrap_or_else(|panic| (Tally::default(), vec![panic_message(&*panic)]))
    });
    let (mut tally, mut failed) = (Tally::default(), Vec::new());
    for (number, (of_run, broken)) in numbers.clone().zip(&outcomes) {
        tally.merge(of_run);
        // A promise is named before the first colon. Only its first breach is printed.
        let mut named = BTreeSet::new();
        for breach in broken.iter().filter(|breach| named.insert(breach.split(':').next())) {
            println!("RUMORMILL_SIM_SEED={number}: {breach:.300}");
        }
        failed.extend((!broken.is_empty()).then_some(number));
    }
    let runs = outcomes.len();
    println!("{runs} runs from number {}:\n{tally}", numbers.start);
    assert!(failed.is_empty(), "{} of {runs} runs broke a promise: {failed:?}", failed.len());
    let missing: Vec<_> = COVERED.iter().filter(|what| tally.get(what) == 0).collect();
    let must_cover = must_cover(&numbers, QUICK_RUNS, DEEP_RUNS);
    assert!(!must_cover || missing.is_empty(), "never happened: {missing:?}");
}
