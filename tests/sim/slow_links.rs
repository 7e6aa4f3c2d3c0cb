//! The promises of gossip and of the store over links with limited bandwidth: no accepted message
//! is lost, a payload crosses the network about once for each peer, and a slow member delays no
//! other one.
//!
//! A link time is the size of the payload divided by the rate of a link. Copies are all bytes that
//! were sent, divided by the bytes that had to be delivered.

use std::ops::Range;
use std::time::Duration;

use rumormill::internals::proto::base::time::Time;

use super::bandwidth::{FULL_QUEUES, PAYLOAD_COPIES, Rates};
use super::chaos::{for_all, numbers};
use super::node::NodeId;
use super::workload::{Accepted, Job, Workload, missed, value};

const SECOND: Duration = Duration::from_secs(1);
const MB: usize = 1_000_000;

/// Numbers over which the median of a timing goal is taken.
const TIMED_RUNS: u64 = 3;
/// Numbers of a test with a flood. Each peer hashes tens of megabytes in one.
const FLOOD_RUNS: u64 = 1;
/// Time after which a delivery counts as never happening.
const NEVER: Duration = Duration::from_secs(300);
/// Time after the last delivery in which late copies and suspicions are still counted.
const AFTERMATH: Duration = Duration::from_secs(20);

const FLOOD_RATES: Rates = Rates::mbit(50.0);
const FLOOD_PAYLOAD: usize = 250_000;

/// The greatest value that a figure may have.
#[derive(Clone, Copy)]
pub enum Goal {
    /// In the median of the numbers.
    Median(f64),
    /// With each number.
    Always(f64),
    /// The figure is only printed.
    None,
}

pub type Figure = (&'static str, f64, Goal);

pub const ZERO: Goal = Goal::Always(0.0);

/// Judges `runs` runs of a scenario at the deep size, and a third of them at the quick size.
pub fn judge(name: &str, runs: u64, scenario: impl Fn(u64) -> (Workload, Vec<Figure>) + Sync) {
    judge_numbers(name, numbers(runs.div_ceil(3), runs), scenario);
}

/// Runs a scenario with each number, prints its figures, and asserts their goals and the
/// invariants.
pub fn judge_numbers(
    name: &str,
    numbers: Range<u64>,
    scenario: impl Fn(u64) -> (Workload, Vec<Figure>) + Sync,
) {
    let runs = for_all(numbers, |number| {
        let (load, mut figures) = scenario(number);
        load.write_trace(&format!("{}-{number}", name.replace([' ', '/'], "-")));
        let violations = &load.world.checks.as_ref().unwrap().violations;
        violations.iter().for_each(|violation| println!("{name}, number {number}: {violation}"));
        figures.push(("broken invariants", violations.len() as f64, ZERO));
        (number, figures)
    });
    for (number, figures) in &runs {
        let round = |value: f64| (value * 100.0).round() / 100.0;
        let shown = figures.iter().map(|(what, value, _)| format!("{what} {}", round(*value)));
        println!("{name}, RUMORMILL_SIM_SEED={number}: {}", shown.collect::<Vec<_>>().join(", "));
    }
    let (mut failed, mut medians) = (Vec::new(), Vec::new());
    for (place, (what, _, goal)) in runs[0].1.iter().enumerate() {
        let mut values: Vec<_> = runs.iter().map(|(number, of)| (of[place].1, number)).collect();
        values.sort_by(|one, other| one.0.total_cmp(&other.0));
        let (median, greatest) = (values[values.len() / 2].0, values[values.len() - 1].0);
        medians.extend((greatest != 0.0).then(|| format!("{what} {median:.2} ({greatest:.2})")));
        let ((value, number), most) = match goal {
            Goal::Median(most) => (values[values.len() / 2], most),
            Goal::Always(most) => (values[values.len() - 1], most),
            Goal::None => continue,
        };
        if value > *most || value.is_nan() {
            failed.push(format!("{what}: {value:.2}, at most {most} (number {number})"));
        }
    }
    println!("{name}, medians (greatest): {}", medians.join(", "));
    assert!(failed.is_empty(), "{name}: {}", failed.join("; "));
}

fn network(number: u64, peers: usize, rates: Rates) -> Workload {
    let mut load = Workload::new(number, 3, peers);
    load.set_all_rates(rates);
    load
}

/// A peer other than the oldest, chosen by the number.
fn younger_peer(load: &Workload, number: u64) -> NodeId {
    load.peers[1 + (number as usize * 7 + 4) % (load.peers.len() - 1)]
}

/// The oldest peer, the newest, or one in the middle.
fn any_peer(load: &Workload, number: u64) -> NodeId {
    let count = load.peers.len();
    load.peers[[0, count - 1, count / 2][number as usize % 3]]
}

fn peers_except(load: &Workload, except: NodeId) -> Vec<NodeId> {
    load.peers.iter().copied().filter(|id| *id != except).collect()
}

/// Runs until all requests are accepted and these peers have every message.
pub fn deliver(load: &mut Workload, peers: &[NodeId]) -> Option<Duration> {
    load.run_until(NEVER, |load| load.unaccepted() == 0 && load.undelivered(peers) == 0)
}

/// Runs until all requests are accepted and every replica has `keys` keys.
pub fn replicate(load: &mut Workload, keys: usize) -> Option<Duration> {
    load.run_until(NEVER, |load| {
        let mut peers = load.peers.iter().filter_map(|id| load.world.nodes[*id].peer());
        load.unaccepted() == 0 && peers.all(|peer| peer.replica().store().keys().len() == keys)
    })
}

/// A time as a multiple of a unit. It is infinite for an event that never happened.
pub fn ratio(time: Option<Duration>, unit: Duration) -> f64 {
    time.map_or(f64::INFINITY, |time| time.div_duration_f64(unit))
}

fn copies(load: &Workload, needed: usize) -> f64 {
    (0..load.world.nodes.len()).map(|id| load.world.bytes_sent(id)).sum::<f64>() / needed as f64
}

fn tallied(load: &Workload, what: &'static str, goal: Goal) -> Figure {
    (what, load.world.tally.get(what) as f64, goal)
}

pub fn suspicions(load: &Workload) -> Figure {
    ("suspicions", load.logged("suspected") as f64, ZERO)
}

/// The figures which state that every message was accepted and has reached these peers.
fn losses(load: &Workload, peers: &[NodeId]) -> Vec<Figure> {
    vec![
        ("accepted", load.accepted.len() as f64, Goal::None),
        ("never accepted", load.unaccepted() as f64, ZERO),
        ("lost deliveries", load.undelivered(peers) as f64, ZERO),
        tallied(load, FULL_QUEUES, Goal::None),
    ]
}

/// The 99th percentile of the milliseconds from a message's due time to its delivery at these
/// peers.
fn p99(load: &Workload, peers: &[NodeId]) -> f64 {
    let mut latencies = Vec::new();
    for (message, Accepted { publisher, due }) in &load.accepted {
        for id in peers.iter().filter(|id| *id != publisher) {
            let took = load.delivered[id].get(message).map(|at| at.since(*due));
            latencies.push(ratio(took, Duration::from_millis(1)));
        }
    }
    latencies.sort_by(f64::total_cmp);
    latencies.get(latencies.len() * 99 / 100).copied().unwrap_or(f64::INFINITY)
}

/// Offers messages that are all due now, so that they are published as fast as they are accepted.
fn flood(load: &mut Workload, publisher: NodeId, messages: u32) {
    load.offer(publisher, &Job::Publish(FLOOD_PAYLOAD), messages, Duration::ZERO);
}

/// Runs until every peer has every message, and returns the figures of that.
pub fn deliver_to_all(mut load: Workload) -> (Workload, Vec<Figure>) {
    let peers = load.peers.clone();
    let took = deliver(&mut load, &peers);
    let mut figures = losses(&load, &peers);
    figures.push(("seconds", ratio(took, SECOND), Goal::None));
    (load, figures)
}

/// The runs of a stream. With a slow oldest member, one in four has a p99 of about 1.5 s. Any new
/// message changes each run, so the median needs many.
const STREAM_RUNS: u64 = 21;
const STREAM_PAYLOAD: usize = 16_000;

/// Publishes messages of 16 kB for 10 s at a quarter of the rate of 10 Mbit/s. The oldest of the 20
/// peers may have other rates, and is then not waited for.
fn stream(number: u64, oldest: Option<Rates>) -> (Workload, Vec<Figure>) {
    let rates = Rates::mbit(10.0);
    let mut load = network(number, 20, rates);
    load.world.set_rates(load.peers[0], oldest.unwrap_or(rates));
    let peers = load.peers[usize::from(oldest.is_some())..].to_vec();
    let publisher = if oldest.is_some() { younger_peer } else { any_peer }(&load, number);
    load.offer(publisher, &Job::Publish(STREAM_PAYLOAD), 200, rates.link_time(STREAM_PAYLOAD) * 4);
    deliver(&mut load, &peers);
    load.run_for(AFTERMATH);
    let deliveries = load.delivered.values().map(|of| of.len()).sum::<usize>();
    let needed = (deliveries - load.accepted.len()) * STREAM_PAYLOAD;
    let mut figures = losses(&load, &peers);
    let goal = Goal::Median(if oldest.is_some() { 500.0 } else { 150.0 });
    figures.push(("p99 in ms", p99(&load, &peers), goal));
    figures.push(("copies", copies(&load, needed), Goal::Median(1.2)));
    (load, figures)
}

#[test]
fn a_flood_loses_no_accepted_message() {
    judge("flood", FLOOD_RUNS, |number| {
        let mut load = network(number, 10, FLOOD_RATES);
        let publisher = younger_peer(&load, number);
        flood(&mut load, publisher, 200);
        deliver_to_all(load)
    });
}

#[test]
fn a_large_message_reaches_all_in_six_link_times_and_about_once() {
    // About one run in four needs a further hop, so the median needs many runs.
    judge("large message", 7 * TIMED_RUNS, |number| {
        let rates = Rates::mbit(20.0);
        let mut load = network(number, 20, rates);
        let peers = load.peers.clone();
        load.offer(younger_peer(&load, number), &Job::Publish(MB), 1, Duration::ZERO);
        let took = deliver(&mut load, &peers);
        load.run_for(AFTERMATH);
        let busiest = peers.iter().map(|id| load.world.bytes_sent(*id)).fold(0.0, f64::max);
        let figures = vec![
            ("link times", ratio(took, rates.link_time(MB)), Goal::Median(6.0)),
            ("copies", copies(&load, 19 * MB), Goal::Median(1.2)),
            ("copies from the busiest peer", busiest / MB as f64, Goal::None),
            tallied(&load, PAYLOAD_COPIES, Goal::None),
            ("lost deliveries", load.undelivered(&peers) as f64, ZERO),
        ];
        (load, figures)
    });
}

#[test]
fn a_stream_at_a_quarter_of_the_rate_arrives_in_150_ms_and_about_once() {
    judge("stream", STREAM_RUNS, |number| {
        let (load, mut figures) = stream(number, None);
        let sent = load.peers.iter().map(|id| load.world.bytes_sent(*id));
        let busiest = sent.fold(0.0, f64::max) / (load.accepted.len() * STREAM_PAYLOAD) as f64;
        figures.push(("copies of the busiest peer", busiest, Goal::Median(3.0)));
        (load, figures)
    });
}

fn large_message_to_slow_member(name: &str, rates: Rates) {
    judge(name, TIMED_RUNS, |number| {
        let mut load = network(number, 20, Rates::mbit(100.0));
        let (publisher, slow) = (younger_peer(&load, number), younger_peer(&load, number + 1));
        load.world.set_rates(slow, rates);
        load.offer(publisher, &Job::Publish(MB), 1, Duration::ZERO);
        let took = deliver(&mut load, &[slow]);
        load.run_for(AFTERMATH);
        let figures = vec![
            ("link times", ratio(took, rates.link_time(MB)), Goal::Median(1.5)),
            suspicions(&load),
            ("lost deliveries", load.undelivered(&load.peers) as f64, ZERO),
        ];
        (load, figures)
    });
}

#[test]
fn a_large_message_reaches_a_slow_member_in_time_and_without_suspicions() {
    large_message_to_slow_member("member with 1 Mbit/s", Rates::mbit(1.0));
}

/// The frame takes longer than the suspect timeout.
#[test]
fn a_large_message_reaches_a_very_slow_member_in_time_and_without_suspicions() {
    large_message_to_slow_member("member with 0.5 Mbit/s", Rates::mbit(0.5));
}

#[test]
fn a_slow_oldest_member_does_not_delay_the_others() {
    judge("slow oldest member", STREAM_RUNS, |number| {
        let (load, mut figures) = stream(number, Some(Rates::mbit(0.25)));
        figures.push(suspicions(&load));
        figures.push(("clock warnings", load.logged("clock skew") as f64, ZERO));
        (load, figures)
    });
}

/// Offers 8 MB of writes at one replica, and runs until all replicas have them.
fn write_8_mb(load: &mut Workload, number: u64) -> Option<Duration> {
    load.offer(younger_peer(load, number), &Job::Write(value(MB / 10)), 80, Duration::ZERO);
    replicate(load, 80)
}

#[test]
fn writes_reach_all_replicas_in_six_link_times_and_about_once() {
    judge("writes", TIMED_RUNS, |number| {
        let rates = Rates::mbit(40.0);
        let mut load = network(number, 20, rates);
        let took = write_8_mb(&mut load, number);
        load.run_for(AFTERMATH);
        let figures = vec![
            ("link times", ratio(took, rates.link_time(8 * MB)), Goal::Median(6.0)),
            ("copies", copies(&load, 19 * 8 * MB), Goal::Median(1.3)),
            tallied(&load, FULL_QUEUES, ZERO),
            ("unfinished", f64::from(took.is_none()), ZERO),
        ];
        (load, figures)
    });
}

#[test]
fn writes_are_no_slower_on_links_on_which_a_frame_takes_half_a_second() {
    judge_thin_writes("thin imports", &Job::Import(value(MB / 10)), 2.5);
    // Each write waits for its second copy, and the link is idle while that is confirmed.
    judge_thin_writes("thin writes", &Job::Write(value(MB / 10)), 3.2);
}

fn judge_thin_writes(name: &str, job: &Job, link_times: f64) {
    judge(name, TIMED_RUNS, |number| {
        let rates = Rates::mbit(5.0);
        let mut load = network(number, 20, rates);
        load.offer(any_peer(&load, number), job, 80, Duration::ZERO);
        let took = replicate(&mut load, 80);
        let figures = vec![
            ("link times", ratio(took, rates.link_time(8 * MB)), Goal::Median(link_times)),
            ("copies", copies(&load, 19 * 8 * MB), Goal::Median(1.3)),
            ("unready peers", load.logged("store is behind") as f64, ZERO),
        ];
        (load, figures)
    });
}

#[test]
fn a_new_replica_fetches_the_store_about_once() {
    judge("new replica", TIMED_RUNS, |number| {
        let rates = Rates::mbit(10.0);
        let mut load = Workload::new(number, 3, 19);
        write_8_mb(&mut load, number).expect("links without a limit carry the writes");
        load.run_for(SECOND * 5);
        load.add_peer();
        load.set_all_rates(rates);
        let took = replicate(&mut load, 80);
        load.run_for(AFTERMATH);
        let figures = vec![
            ("link times", ratio(took, rates.link_time(8 * MB)), Goal::Median(1.5)),
            ("copies", copies(&load, 8 * MB), Goal::Median(1.3)),
            tallied(&load, FULL_QUEUES, ZERO),
            ("unfinished", f64::from(took.is_none()), ZERO),
        ];
        (load, figures)
    });
}

#[test]
fn a_slow_member_does_not_delay_a_flood_and_reports_what_it_missed() {
    judge("flood with a slow member", FLOOD_RUNS, |number| {
        let run = |rates: Rates| {
            let mut load = network(number, 10, FLOOD_RATES);
            let (publisher, slow) = (younger_peer(&load, number), younger_peer(&load, number + 1));
            load.world.set_rates(slow, rates);
            flood(&mut load, publisher, 200);
            let others = peers_except(&load, slow);
            (deliver(&mut load, &others), load, slow)
        };
        let (usual, ..) = run(FLOOD_RATES);
        let (took, mut load, slow) = run(Rates::mbit(1.0));
        let mut figures = losses(&load, &peers_except(&load, slow));
        load.world.set_rates(slow, FLOOD_RATES);
        load.run_for(SECOND * 30);
        let reported = missed(load.world.nodes[slow].peer().unwrap());
        let unreported = (load.undelivered(&[slow]) as u64).saturating_sub(reported);
        let slowdown = usual.map_or(f64::INFINITY, |usual| ratio(took, usual));
        figures.extend([
            ("seconds without it", ratio(usual, SECOND), Goal::None),
            ("slowdown", slowdown, Goal::Median(1.5)),
            ("reported as missed", reported as f64, Goal::None),
            ("missed and not reported", unreported as f64, ZERO),
        ]);
        (load, figures)
    });
}

#[test]
fn a_publisher_with_a_slow_link_loses_no_accepted_message() {
    judge("slow publisher", FLOOD_RUNS, |number| {
        let mut load = network(number, 5, FLOOD_RATES);
        let publisher = younger_peer(&load, number);
        load.world.set_rates(publisher, Rates::mbit(5.0));
        flood(&mut load, publisher, 100);
        deliver_to_all(load)
    });
}

#[test]
fn a_publisher_whose_only_neighbour_is_slow_loses_no_accepted_message() {
    judge("slow only neighbour", FLOOD_RUNS, |number| {
        let mut load = network(number, 2, FLOOD_RATES);
        let (publisher, slow) = (number as usize % 2, (number as usize + 1) % 2);
        let (publisher, slow) = (load.peers[publisher], load.peers[slow]);
        load.world.set_rates(slow, Rates::mbit(2.0));
        flood(&mut load, publisher, 100);
        deliver_to_all(load)
    });
}

#[test]
fn members_with_slow_uplinks_receive_a_whole_flood() {
    judge("slow uplinks", FLOOD_RUNS, |number| {
        let rates = Rates::mbit(16.0);
        let mut load = network(number, 5, rates);
        for id in load.peers.clone().into_iter().skip(2) {
            load.world.set_rates(id, Rates { up: Rates::mbit(0.5).up, ..rates });
        }
        let publisher = load.peers[0];
        flood(&mut load, publisher, 130);
        deliver_to_all(load)
    });
}

/// Each origin exceeds its own share of the message list, and together they exceed the whole list.
#[test]
fn simultaneous_floods_lose_nothing_and_do_not_block_each_other() {
    judge("four floods", FLOOD_RUNS, |number| {
        let mut load = network(number, 6, FLOOD_RATES);
        for place in 0..4 {
            let publisher = load.peers[(number as usize + place) % 6];
            flood(&mut load, publisher, 80);
        }
        deliver_to_all(load)
    });
}

#[test]
fn a_neighbour_that_hangs_during_a_flood_stops_the_others_for_seconds_at_most() {
    judge("flood with a hung neighbour", FLOOD_RUNS, |number| {
        let mut load = network(number, 8, FLOOD_RATES);
        let publisher = younger_peer(&load, number);
        flood(&mut load, publisher, 140);
        load.run_for(SECOND);
        // The oldest neighbour is the nearest to the root of the tree.
        let neighbours = load.world.nodes[publisher].peer().unwrap().neighbours();
        let hung = neighbours.iter().map(|addr| load.world.places[addr]).min().unwrap();
        load.world.hang(hung);
        let (since, others) = (load.world.now, peers_except(&load, hung));
        deliver(&mut load, &others);
        let longest_pause = |id: &NodeId| {
            let mut times: Vec<Time> = load.delivered[id].values().copied().collect();
            times.retain(|at| *at > since);
            times.push(since);
            times.sort();
            times.windows(2).map(|pair| pair[1].since(pair[0])).max()
        };
        // The publisher's own deliveries pause whenever it is busy.
        let pause = others.iter().filter(|id| **id != publisher).filter_map(longest_pause).max();
        let mut figures = losses(&load, &others);
        figures.push(("longest pause in seconds", ratio(pause, SECOND), Goal::Always(5.0)));
        (load, figures)
    });
}
