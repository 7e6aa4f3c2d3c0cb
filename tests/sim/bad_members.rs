//! Loads beyond what a peer keeps for its neighbours. Any number of bad members is left behind, and
//! members that only share a bottleneck are waited for.

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rumormill::internals::proto::base::time::Time;

use super::bandwidth::Rates;
use super::chaos::numbers;
use super::conditions::Traffic;
use super::node::NodeId;
use super::slow_links::{Goal, ZERO, deliver, deliver_to_all, judge_numbers, ratio};
use super::workload::{Job, Workload};

const SECOND: Duration = Duration::from_secs(1);
const HEALTHY: Rates = Rates::mbit(1_000.0);
/// The bytes of a payload, and how many of them are twice the quota of a publisher.
const LOADS: [(usize, u32); 5] =
    [(10_000, 3_200), (200, 32_000), (2_000, 13_000), (100_000, 330), (1_000_000, 34)];
/// The time over which a stream publishes its load.
const STREAM: Duration = Duration::from_secs(20);
/// Seconds that a healthy member may wait.
const TOLERATED: f64 = 2.0;
/// Further seconds for each bad member and each megabyte of a payload, until the rates of the links
/// are known (docs/CONTRACT.md).
const TOLERATED_AT_FIRST: f64 = 4.0;

#[derive(Clone, Copy, Debug)]
enum Trouble {
    /// Mbit/s in both directions, or only towards the member.
    ThinLink(f64),
    ThinDownlink(f64),
    Frozen,
    CutOff,
    LosesLargePackets,
}

impl Trouble {
    fn draw(rng: &mut SmallRng) -> Self {
        let mbit = rng.random_range(0.5..2.0);
        let troubles = [
            Self::ThinLink(mbit),
            Self::ThinLink(mbit),
            Self::ThinDownlink(mbit),
            Self::Frozen,
            Self::CutOff,
            Self::LosesLargePackets,
        ];
        *troubles.choose(rng).unwrap()
    }

    fn begin(self, load: &mut Workload, id: NodeId) {
        let world = &mut load.world;
        match self {
            Self::ThinLink(mbit) => world.set_rates(id, Rates::mbit(mbit)),
            Self::ThinDownlink(mbit) => {
                world.set_rates(id, Rates { down: Rates::mbit(mbit).down, ..HEALTHY })
            }
            Self::Frozen => world.hang(id),
            Self::CutOff => {
                world.conditions.cuts.push(Traffic { senders: 1 << id, receivers: !(1 << id) })
            }
            Self::LosesLargePackets => world.conditions.black_hole |= 1 << id,
        }
    }
}

/// Draws this many peers that have links among themselves.
fn linked_peers(load: &Workload, count: usize, rng: &mut SmallRng) -> Vec<NodeId> {
    let mut linked = vec![*load.peers.choose(rng).unwrap()];
    while linked.len() < count {
        let neighbours =
            load.world.nodes[*linked.choose(rng).unwrap()].peer().unwrap().neighbours();
        let next = load.world.places[neighbours.choose(rng).unwrap()];
        if !linked.contains(&next) {
            linked.push(next);
        }
    }
    linked
}

/// The longest time from a message's due time to its delivery at one of these peers, for the
/// messages that are due `from` then on.
fn longest_wait(load: &Workload, peers: &[NodeId], from: Time) -> Option<Duration> {
    let deliveries = peers.iter().flat_map(|id| &load.delivered[id]);
    let times = deliveries.map(|(message, at)| (load.accepted[message].due, at));
    times.filter(|(due, _)| *due >= from).map(|(due, at)| at.since(due)).max()
}

#[test]
fn healthy_members_do_not_wait_however_many_others_are_bad() {
    judge_numbers("bad members", numbers(2, 15), |number| {
        let rng = &mut SmallRng::seed_from_u64(number);
        let peers = rng.random_range(4..=7);
        // These worlds have only nodes of this release, and those with an odd number have a key.
        let mut load = Workload::new(8 * number + 7 * (number % 2), 3, peers);
        load.set_all_rates(HEALTHY);

        // In every second run only two peers stay healthy.
        let count = if number % 2 == 0 { 2 } else { rng.random_range(2..peers) };
        let healthy = linked_peers(&load, count, rng);
        let mut trouble = Trouble::draw(rng);
        let are_alike = rng.random();
        for id in load.peers.clone().into_iter().filter(|id| !healthy.contains(id)) {
            println!("number {number}: node {id} has {trouble:.1?}");
            trouble.begin(&mut load, id);
            trouble = if are_alike { trouble } else { Trouble::draw(rng) };
        }

        // With long frames, only the queue before a thin link tells it from a shared bottleneck.
        let (bytes, messages) = LOADS[number as usize % LOADS.len()];
        if bytes > 64 << 10 {
            for id in load.peers.clone().into_iter().filter(|id| !healthy.contains(id)) {
                load.world.add_router_queue(id);
            }
        }

        // The stream goes on for its whole time after the first transfers.
        let at_first = TOLERATED_AT_FIRST * ((peers - count) * bytes) as f64 / 1e6;
        let (began, interval) = (load.world.now, STREAM / messages);
        let measured = began + Duration::from_secs_f64(at_first);
        let messages = messages + (at_first / interval.as_secs_f64()) as u32;
        load.offer(healthy[0], &Job::Publish(bytes), messages, interval);
        deliver(&mut load, &healthy);

        let wait_from = |from| ratio(longest_wait(&load, &healthy, from), SECOND);
        let figures = vec![
            ("never accepted", load.unaccepted() as f64, ZERO),
            ("lost deliveries", load.undelivered(&healthy) as f64, ZERO),
            ("longest wait", wait_from(began), Goal::None),
            ("beyond the first transfers", wait_from(began) - at_first, Goal::Always(TOLERATED)),
            ("in the last quarter", wait_from(measured + STREAM * 3 / 4), Goal::Always(TOLERATED)),
        ];
        (load, figures)
    });
}

#[test]
fn members_that_share_a_bottleneck_miss_nothing() {
    judge_numbers("shared bottleneck", numbers(1, 10), |number| {
        let rng = &mut SmallRng::seed_from_u64(number);
        let mut load = Workload::new(number, 3, rng.random_range(5..=6));
        load.set_all_rates(HEALTHY);

        let on_host = linked_peers(&load, 2, rng);
        let mbit = *[20.0, 20.0, 5.0].choose(rng).unwrap();
        println!("number {number}: the host has {mbit} Mbit/s");
        load.world.share_link(&on_host, Rates::mbit(mbit));

        let (bytes, messages) = LOADS[number as usize % LOADS.len()];
        load.offer(on_host[0], &Job::Publish(bytes), messages, Duration::ZERO);
        deliver_to_all(load)
    });
}
