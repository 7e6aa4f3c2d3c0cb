//! The promises over distance (docs/design/distance.md): a payload enters a region about once, long
//! links are kept full, a far peer joins, and a free name takes two round trips.

use std::time::Duration;

use rumormill::internals::proto::machine::claims::{ClaimRequest, ClaimTerm, DEFAULT_LEASE};

use super::bandwidth::{CROSSINGS, Rates};
use super::distance::Regions;
use super::node::NodeId;
use super::slow_links::{Figure, Goal, ZERO, deliver, ratio, replicate, suspicions};
use super::workload::{Accepted, Job, Workload, value};

const MS: Duration = Duration::from_millis(1);
/// The longest way between the three regions.
const LONGEST: Duration = Duration::from_millis(110);
const RATES: Rates = Rates::mbit(1_000.0);

/// Three seeds and some peers in three regions. The oldest peer's region follows from the number.
fn three_regions(number: u64, peers: usize) -> Workload {
    let of = (0..3 + peers).map(|node| (node + number as usize) % 3).collect();
    let one_way = [[0, 40, 75], [40, 0, 110], [75, 110, 0]].map(|row| row.map(|it| it * MS));
    let mut load = Workload::apart(number, 3, peers, Some(Regions { of, one_way, loss: 0.0 }));
    load.set_all_rates(RATES);
    load
}

/// Runs a scenario in networks of this release, which have the even numbers.
fn judge(name: &str, runs: u64, scenario: impl Fn(u64) -> (Workload, Vec<Figure>) + Sync) {
    super::slow_links::judge(name, runs, |number| scenario(2 * number));
}

fn crossings(load: &Workload, payloads: u32) -> Figure {
    let copies = load.world.tally.get(CROSSINGS) as f64 / f64::from(payloads);
    ("copies between regions", copies, Goal::Always(2.5))
}

#[test]
fn a_message_reaches_its_own_region_first_and_enters_each_other_one_once() {
    judge("regions, single messages", 6, |number| {
        let mut load = three_regions(number, 21);
        let (peers, publisher) = (load.peers.clone(), load.peers[20 - number as usize % 7]);
        load.offer(publisher, &Job::Publish(128), 1, Duration::ZERO);
        let own: Vec<NodeId> = peers.iter().copied().filter(|id| id % 3 == publisher % 3).collect();
        let near = deliver(&mut load, &own).and_then(|_| {
            let (message, Accepted { due, .. }) = load.accepted.first_key_value()?;
            own.iter().map(|id| load.delivered[id][message].since(*due)).max()
        });
        let mut figures = vec![("own region, ms", ratio(near, MS), Goal::Always(10.0))];
        for (what, bytes) in [("16 kB, direct times", 16_000), ("1 MB, direct times", 1_000_000)] {
            load.offer(publisher, &Job::Publish(bytes), 1, Duration::ZERO);
            let direct = LONGEST + RATES.link_time(bytes);
            figures.push((what, ratio(deliver(&mut load, &peers), direct), Goal::Always(3.0)));
        }
        load.run_for(Duration::from_secs(12));
        figures.extend([crossings(&load, 3), suspicions(&load)]);
        (load, figures)
    });
}

#[test]
fn a_newcomer_has_a_near_neighbour_soon_after_its_start() {
    judge("regions, near links", 6, |number| {
        let mut load = three_regions(number, 21);
        let mut longest = Duration::ZERO;
        for _ in 0..9 {
            let id = load.world.nodes.len();
            let regions = load.world.conditions.regions.as_mut().unwrap();
            regions.of.push(regions.of[id - 3]);
            let near = (3..id).filter(|other| other % 3 == id % 3);
            let near: Vec<_> = near.map(|other| load.world.nodes[other].addr).collect();
            load.add_peer();
            let took = load.run_until(Duration::from_secs(60), |load| {
                let neighbours = load.world.nodes[id].peer().unwrap().neighbours();
                neighbours.iter().any(|neighbour| near.contains(neighbour))
            });
            longest = longest.max(took.unwrap_or(Duration::MAX));
        }
        (load, vec![("slowest, s", longest.as_secs_f64(), Goal::Always(15.0))])
    });
}

#[test]
fn writes_and_messages_keep_long_links_full() {
    judge("regions, 10 MB", 3, |number| {
        let mut load = three_regions(number, 9);
        let (peers, writer) = (load.peers.clone(), load.peers[8 - number as usize % 5]);
        // A TCP window of 4 MiB needs this long.
        let direct = 5 * LONGEST;
        load.offer(writer, &Job::Write(value(100_000)), 100, Duration::ZERO);
        let writes = ratio(replicate(&mut load, 100), direct);
        load.offer(writer, &Job::Publish(100_000), 100, Duration::ZERO);
        let messages = ratio(deliver(&mut load, &peers), direct);
        let figures = vec![
            ("writes, direct times", writes, Goal::Always(3.0)),
            ("messages, direct times", messages, Goal::Always(3.0)),
            crossings(&load, 200),
        ];
        (load, figures)
    });
}

#[test]
fn small_writes_cross_without_a_wait() {
    judge("regions, small writes", 3, |number| {
        let mut load = three_regions(number, 9);
        let writer = load.peers[8];
        load.offer(writer, &Job::Write(value(100)), 100, 30 * MS);
        load.run_for(20 * 30 * MS);
        // Each write is due 30 ms after the one before.
        let start = load.world.now;
        let lags = (21..=100).map(|keys: u32| {
            let has_it = |id: &NodeId, load: &Workload| {
                load.world.nodes[*id].peer().unwrap().replica().store().keys().len()
                    >= keys as usize
            };
            load.run_until(LONGEST * 100, |load| load.peers.iter().all(|id| has_it(id, load)));
            load.world.now.since(start + (keys - 21) * 30 * MS)
        });
        let lag = ratio(lags.max(), LONGEST);
        (load, vec![("slowest write, direct times", lag, Goal::Always(2.0))])
    });
}

/// The seconds that 200 messages of 16 kB take between two peers whose round trip has changed 30 s
/// before. Meanwhile the link is idle, has a light load or is flooded, depending on the number.
fn after_a_change(number: u64, round_trips: [Duration; 2]) -> (Workload, f64) {
    let route = |round_trip: Duration| {
        let mut one_way = [[Duration::ZERO; 3]; 3];
        (one_way[0][1], one_way[1][0]) = (round_trip / 2, round_trip / 2);
        Some(Regions { of: vec![0, 0, 0, 0, 1], one_way, loss: 0.0 })
    };
    let mut load = Workload::apart(number, 3, 2, route(round_trips[0]));
    let (peers, publisher) = (load.peers.clone(), load.peers[number as usize / 2 % 2]);
    load.set_all_rates(RATES);
    load.offer(publisher, &Job::Publish(16_000), 20, Duration::ZERO);
    deliver(&mut load, &peers);
    load.world.conditions.regions = route(round_trips[1]);
    let rate = [20, 0, 200][number as usize % 3];
    load.offer(publisher, &Job::Publish(16_000), 30 * rate, 1_000 * MS / rate.max(1));
    load.run_for(30_000 * MS);
    load.offer(publisher, &Job::Publish(16_000), 200, Duration::ZERO);
    let took = ratio(deliver(&mut load, &peers), 1_000 * MS);
    (load, took)
}

#[test]
fn a_link_whose_route_has_changed_is_as_fast_as_a_new_one_within_30_s() {
    for (from, to) in [(0, 100), (100, 300), (300, 20)] {
        judge(&format!("from {from} to {to} ms"), 6, |number| {
            let (load, changed) = after_a_change(number, [from * MS, to * MS]);
            let (_, new) = after_a_change(number, [to * MS; 2]);
            (load, vec![("times a new link", changed / new, Goal::Always(1.3))])
        });
    }
}

#[test]
fn a_standing_queue_is_no_distance() {
    judge("standing queue", 3, |number| {
        let mut load = Workload::new(number, 3, 4);
        load.set_all_rates(Rates::mbit(2.0));
        load.offer(load.peers[3], &Job::Publish(100_000), 200, Duration::ZERO);
        load.run_for(60_000 * MS);
        let peers = load.peers.iter().filter_map(|id| load.world.nodes[*id].peer());
        let longest = peers.filter_map(|peer| peer.longest_distance()).max();
        (load, vec![("longest distance, ms", ratio(longest, MS), Goal::Always(10.0))])
    });
}

/// Lets a peer with this round trip and loss join and claim free names.
fn far_peer(number: u64, round_trip: Duration, loss: f64) -> (Workload, Vec<Figure>) {
    let (of, mut one_way) = (vec![0, 0, 0, 0, 0, 0, 1], [[Duration::ZERO; 3]; 3]);
    (one_way[0][1], one_way[1][0]) = (round_trip / 2, round_trip / 2);
    let mut load = Workload::apart(number, 3, 3, Some(Regions { of, one_way, loss }));
    let far = load.add_peer();
    let is_ready = |load: &Workload| load.world.nodes[far].peer().unwrap().is_ready();
    let ready = load.run_until(Duration::from_secs(60), is_ready);
    let holds = |load: &Workload, name: &str, longer: Duration| {
        load.world.programs.as_ref().unwrap().token_of(name, load.world.now + longer).is_some()
    };
    let (mut times, mut nearly_lost) = (Vec::new(), 0.0);
    for place in 0..22 {
        let (name, wait) = (place.to_string(), Duration::ZERO);
        let (lease, term) = match place % 2 {
            0 => (DEFAULT_LEASE, ClaimTerm::Program),
            _ => (500 * MS, ClaimTerm::Ttl(6 * DEFAULT_LEASE)),
        };
        let request = ClaimRequest { name: name.as_str().into(), lease, wait };
        let program = load.world.claim(far, request, term);
        let took =
            load.run_until(Duration::from_secs(20), |load| holds(load, &name, Duration::ZERO));
        // With a quarter of the lease left, `lock` ends its command.
        let is_short = |load: &Workload| !holds(load, &name, lease / 4);
        nearly_lost += f64::from(load.run_until(2 * DEFAULT_LEASE, is_short).is_some());
        load.world.finish_program(program);
        times.push(ratio(took, round_trip));
    }
    load.run_for(Duration::from_secs(30));
    let median = |kind: usize| {
        let mut times: Vec<f64> = times.iter().copied().skip(kind).step_by(2).collect();
        times.sort_by(f64::total_cmp);
        times[times.len() / 2]
    };
    let figures = vec![
        ("ready, s", ratio(ready, 1_000 * MS), Goal::Always(30.0)),
        ("a free name, round trips", median(0), Goal::Always(2.2)),
        ("with a time to live", median(1), Goal::Always(2.2)),
        ("names that were nearly lost", nearly_lost, ZERO),
        ("refused claims", times.iter().filter(|time| time.is_infinite()).count() as f64, ZERO),
        suspicions(&load),
    ];
    (load, figures)
}

#[test]
fn a_far_peer_joins_and_gets_a_free_name_in_two_round_trips() {
    judge("300 ms and loss", 6, |number| far_peer(number, 300 * MS, 0.02));
    judge("600 ms", 6, |number| far_peer(number, 600 * MS, 0.0));
    judge("990 ms", 6, |number| far_peer(number, 990 * MS, 0.0));
    judge("1.5 s", 6, |number| far_peer(number, 1_500 * MS, 0.0));
}

#[test]
fn a_region_that_is_cut_off_removes_nobody_elsewhere_and_returns() {
    judge("a region is cut off", 3, |number| {
        let mut load = three_regions(number, 12);
        let members =
            |load: &Workload, id: &NodeId| load.world.nodes[*id].peer().unwrap().members().size();
        let rest: Vec<NodeId> = load.peers.iter().copied().filter(|id| id % 3 != 0).collect();
        load.world.cut((0..15).step_by(3).map(|id| 1 << id).sum());
        let has_removed = |load: &Workload| rest.iter().any(|id| members(load, id) < rest.len());
        let removed = load.run_until(Duration::from_secs(40), has_removed).is_some();
        load.world.heal();
        let is_whole = |load: &Workload| load.peers.iter().all(|id| members(load, id) == 12);
        let back = load.run_until(Duration::from_secs(60), is_whole);
        let figures = vec![
            ("removed elsewhere", f64::from(u8::from(removed)), ZERO),
            ("back, s", ratio(back, 1_000 * MS), Goal::Always(15.0)),
        ];
        (load, figures)
    });
}
