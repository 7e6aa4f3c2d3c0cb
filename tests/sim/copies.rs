//! By default a write is confirmed once a second peer has it, and the store stays available
//! (invariant 11).

use std::collections::BTreeMap;
use std::time::Duration;

use rumormill::internals::proto::base::time::Time;
use rumormill::internals::proto::kv::request::{ClientRequest, Reply, Request, StoreError};
use rumormill::internals::proto::machine::claims::{Fence, HeldName};
use rumormill::internals::proto::machine::commands::ToHost;

use super::bandwidth::Rates;
use super::chaos::{for_all, numbers};
use super::distance::Regions;
use super::node::NodeId;
use super::order::{network, release, take};
use super::workload::{Job, Workload, value};
use super::world::Replied;

const SECOND: Duration = Duration::from_secs(1);
const MS: Duration = Duration::from_millis(1);
/// The time of a write that waits only for its own disk.
const AT_ONCE: Duration = Duration::from_millis(3);

/// A write that was answered.
#[derive(Debug)]
struct Answered {
    key: String,
    took: Duration,
    reply: Reply,
}

impl Answered {
    fn copies(&self) -> usize {
        self.reply.as_ref().unwrap().copies
    }
}

/// Clients at one peer that write with the default copies. Each begins its next write at the answer
/// to its last one.
struct Writers {
    peer: NodeId,
    count: usize,
    bytes: usize,
    fences: Vec<Fence>,
    /// The start of each write that has no answer yet.
    open: BTreeMap<u64, Time>,
}

impl Writers {
    fn new(peer: NodeId, count: usize, bytes: usize) -> Self {
        Self { peer, count, bytes, fences: Vec::new(), open: BTreeMap::new() }
    }

    fn under(peer: NodeId, held: &HeldName) -> Self {
        Self { fences: vec![held.clone().into()], ..Self::new(peer, 1, 1) }
    }

    fn begin_writes(&mut self, load: &mut Workload) {
        while self.open.len() < self.count {
            let token = load.world.now.micros() * 100 + self.open.len() as u64;
            let request = Request::put(token.to_string(), value(self.bytes));
            let plain = ClientRequest::plain(token, request, None);
            load.world.command(self.peer, ClientRequest { fences: self.fences.clone(), ..plain });
            self.open.insert(token, load.world.now);
        }
    }

    fn step(&mut self, load: &mut Workload) -> Vec<Answered> {
        self.begin_writes(load);
        load.world.run_for(MS);

        let mut answered = Vec::new();
        for Replied { at, reply, .. } in load.world.take_replies() {
            if let ToHost::Stored { token, reply } = reply
                && let Some(began) = self.open.remove(&token)
            {
                answered.push(Answered { key: token.to_string(), took: at.since(began), reply });
            }
        }
        answered
    }

    fn run_for(&mut self, load: &mut Workload, time: Duration) -> Vec<Answered> {
        let end = load.world.now + time;
        let mut answered = Vec::new();
        while load.world.now < end {
            answered.extend(self.step(load));
        }
        answered
    }

    fn next(&mut self, load: &mut Workload) -> Answered {
        loop {
            if let Some(answered) = self.step(load).pop() {
                return answered;
            }
        }
    }
}

/// A settled network with seeds, whose nodes are all of this release. It has no checks of each step,
/// which would be slow for thousands of writes.
fn unchecked(number: u64, peers: usize) -> Workload {
    let mut load = Workload::new(2 * number, 3, peers);
    load.world.checks = None;
    load
}

fn median(writes: &[Answered]) -> Duration {
    let mut times: Vec<Duration> = writes.iter().map(|write| write.took).collect();
    times.sort();
    times[times.len() / 2]
}

fn assert_two_copies(writes: &[Answered]) {
    let single = writes.iter().filter(|write| write.copies() < 2).count();
    assert!(!writes.is_empty() && single == 0, "{single} of {} have one copy", writes.len());
}

#[test]
fn writers_get_the_pace_of_a_thin_link_and_lose_nothing_with_their_machine() {
    for_all(numbers(4, 12), |number| {
        let mut load = unchecked(number, 4);
        let writer = load.peers[number as usize % 4];
        let (mbit, bytes) = [(20.0, 10_000), (1.0, 10_000), (1.0, 500)][number as usize % 3];
        load.world.set_rates(writer, Rates::mbit(mbit));

        let confirmed = Writers::new(writer, 16, bytes).run_for(&mut load, 5 * SECOND);
        load.world.break_links_of(writer);
        load.world.crash(writer);
        load.run_for(5 * SECOND);

        assert_two_copies(&confirmed);
        let share = (confirmed.len() * bytes) as f64 / (5.0 * Rates::mbit(mbit).up);
        println!("number {number}: {} writes, {share:.2} of the link", confirmed.len());
        assert!(share > 0.15, "number {number}: the writers get {share:.2} of the link");
        for id in load.world.peers_up() {
            let store = load.world.nodes[id].peer().unwrap().replica().store();
            assert!(confirmed.iter().all(|write| !store.get(&write.key).is_empty()), "{number}");
        }
    });
}

#[test]
fn frozen_or_thin_neighbours_beside_a_healthy_one_cost_nothing() {
    let rates = for_all(numbers(12, 48), |number| {
        let mut load = unchecked(number, 4);
        let place = number as usize;
        let writer = load.peers[place % 4];
        let healthy = load.peers[(place + 1 + place / 4 % 3) % 4];
        let bytes = [200, 10_000][place / 12 % 2];
        let are_frozen = place / 24 % 2 == place % 2;

        // The measure is a network that has only the two healthy peers.
        let mut pair = unchecked(number, 2);
        let alone = Writers::new(pair.peers[0], 1, bytes).run_for(&mut pair, SECOND);

        let mut writers = Writers::new(writer, 1, bytes);
        writers.run_for(&mut load, SECOND);
        for id in load.peers.clone().into_iter().filter(|id| ![writer, healthy].contains(id)) {
            if are_frozen {
                load.world.hang(id);
            } else {
                load.world.set_rates(id, Rates::mbit(0.2));
            }
        }

        // The writes first have to find the healthy neighbour.
        let first = writers.run_for(&mut load, 2 * SECOND);
        let after = writers.run_for(&mut load, 5 * SECOND);

        assert_two_copies(&first);
        assert_two_copies(&after);
        let rate = after.len() as f64 / (5 * alone.len()) as f64;
        let longest = first.iter().chain(&after).map(|write| write.took).max().unwrap();
        println!("number {number}: {rate:.2} of the rate, at most {longest:?}");
        // A large value is offered to one neighbour after another, which costs some of the rate.
        let least = if bytes < 1_000 { 0.9 } else { 0.75 };
        assert!(rate > least && longest < SECOND / 2, "number {number}: {rate:.2}, {longest:?}");
        rate
    });

    // Any new message changes each run, so the mean has the closer bound.
    let mean = rates.iter().sum::<f64>() / rates.len() as f64;
    assert!(mean > 0.95, "{mean:.3}");
}

#[test]
fn without_progress_one_write_waits_under_a_second_and_the_next_ones_not_until_a_neighbour_is_back()
{
    let troubles: [fn(&mut Workload, NodeId); 3] = [
        |load, id| load.world.hang(id),
        |load, id| load.world.cut(1 << id),
        |load, id| {
            load.world.replica_disks.get_mut(&id).unwrap().busy_until = load.world.now + 4 * SECOND
        },
    ];
    for trouble in troubles {
        let mut load = unchecked(0, 2);
        let [writer, other] = load.peers[..] else { unreachable!() };
        let mut writers = Writers::new(writer, 1, 100);
        assert_eq!(writers.next(&mut load).copies(), 2);

        trouble(&mut load, other);
        let first = writers.next(&mut load);
        assert!(first.copies() == 1 && (SECOND / 2..SECOND).contains(&first.took), "{first:?}");
        let later = writers.run_for(&mut load, 3 * SECOND);
        assert!(later.iter().all(|write| write.copies() == 1 && write.took < AT_ONCE));
        assert_eq!(load.logged("writes have one copy"), 1);

        load.world.resume(other);
        load.world.heal();
        writers.run_for(&mut load, 5 * SECOND);
        assert_two_copies(&writers.run_for(&mut load, SECOND));
    }
}

#[test]
fn writers_that_outrun_their_link_wait_again_after_a_pause_of_the_neighbour() {
    let mut load = unchecked(0, 2);
    let [writer, other] = load.peers[..] else { unreachable!() };
    load.world.set_rates(writer, Rates::mbit(20.0));
    let mut writers = Writers::new(writer, 1, 10_000);

    load.world.hang(other);
    writers.run_for(&mut load, 2 * SECOND);
    load.world.resume(other);
    writers.run_for(&mut load, 40 * SECOND);
    assert_two_copies(&writers.run_for(&mut load, 5 * SECOND));
}

#[test]
fn a_long_transfer_is_awaited_but_not_beyond_the_time_limits_of_clients() {
    for (mbit, copies) in [(2.0, 2), (0.3, 1)] {
        let mut load = unchecked(0, 2);
        load.world.set_rates(load.peers[0], Rates::mbit(mbit));
        let write = Writers::new(load.peers[0], 1, 1_000_000).next(&mut load);
        assert_eq!(write.copies(), copies, "{mbit} Mbit/s, after {:?}", write.took);
        assert!((3 * SECOND..9 * SECOND).contains(&write.took), "{:?}", write.took);
    }
}

#[test]
fn no_write_waits_at_a_lone_peer_or_for_the_snapshot_of_a_newcomer() {
    let mut load = unchecked(0, 1);
    let writer = load.peers[0];
    load.offer(writer, &Job::Write(value(100_000)), 100, Duration::ZERO);
    load.run_until(10 * SECOND, |load| load.unaccepted() == 0).unwrap();
    let mut writers = Writers::new(writer, 1, 10);
    let mut unawaited = writers.run_for(&mut load, SECOND / 10);

    let newcomer = load.add_peer();
    load.world.set_rates(newcomer, Rates::mbit(20.0));
    unawaited.extend(writers.run_for(&mut load, 3 * SECOND));
    assert!(!load.world.nodes[newcomer].peer().unwrap().is_ready());
    assert!(unawaited.iter().all(|write| write.copies() == 1 && write.took < AT_ONCE));

    writers.run_for(&mut load, 5 * SECOND);
    assert_two_copies(&writers.run_for(&mut load, SECOND));
}

#[test]
fn between_regions_the_nearest_neighbour_answers() {
    let far = 60 * MS;
    let one_way =
        [[Duration::ZERO, far, far], [far, Duration::ZERO, far], [far, far, Duration::ZERO]];
    for_all(numbers(3, 6), |number| {
        let regions = Regions { of: (0..9).map(|id| id % 3).collect(), one_way, loss: 0.0 };
        let mut load = Workload::apart(2 * number, 3, 6, Some(regions));
        load.world.checks = None;
        load.run_for(60 * SECOND);

        for bytes in [100, 10_000] {
            let writes =
                Writers::new(load.peers[number as usize], 1, bytes).run_for(&mut load, 2 * SECOND);
            assert_two_copies(&writes);
            assert!(median(&writes) < far / 3, "number {number}: {:?}", median(&writes));
        }
    });
}

#[test]
fn a_fenced_write_needs_two_copies_whenever_there_is_a_second_member() {
    let mut load = network(0, 2, None);
    let [writer, other] = load.peers[..] else { unreachable!() };
    let (held, ..) = take(&mut load, writer, "job");
    let mut holder = Writers::under(writer, &held);
    assert_eq!(holder.next(&mut load).copies(), 2);

    load.world.hang(other);
    let write = holder.next(&mut load);
    assert!(matches!(write.reply, Err(StoreError::FewCopies { copies: 1, .. })), "{write:?}");

    // The seeds remove the frozen peer.
    load.run_for(30 * SECOND);
    let write = holder.next(&mut load);
    assert!(write.copies() == 1 && write.took < AT_ONCE, "{write:?}");
}

#[test]
fn copies_count_neither_after_a_release_nor_after_the_loss_of_the_name() {
    for is_released in [true, false] {
        let mut load = network(0, 2, None);
        let [writer, other] = load.peers[..] else { unreachable!() };
        let (held, ..) = take(&mut load, writer, "job");
        let mut holder = Writers::under(writer, &held);

        load.world.hang(other);
        assert!(holder.run_for(&mut load, SECOND / 10).is_empty());
        if is_released {
            release(&mut load, writer, held);
        } else {
            load.world.cut_between(1 << writer, 0b111);
            assert!(holder.run_for(&mut load, 6 * SECOND).is_empty());
        }

        load.world.resume(other);
        assert_eq!(holder.next(&mut load).reply, Err(StoreError::CopiedLate));
    }
}
