//! By default a write is confirmed once a second machine has it, and the store stays available
//! (invariant 11).

use std::collections::BTreeMap;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use rumormill::internals::proto::base::address::Addr;
use rumormill::internals::proto::base::time::Time;
use rumormill::internals::proto::kv::request::{ClientRequest, Copies, Reply, Request, StoreError};
use rumormill::internals::proto::machine::claims::{Fence, HeldName};
use rumormill::internals::proto::machine::commands::ToHost;
use rumormill::internals::proto::machine::config::{Overlay, PeerConfig};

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

/// Clients at one peer, each of which begins its next write at the answer to its last one.
struct Writers {
    peer: NodeId,
    count: usize,
    bytes: usize,
    copies: Copies,
    fences: Vec<Fence>,
    /// The start of each write that has no answer yet.
    open: BTreeMap<u64, Time>,
}

impl Writers {
    fn new(peer: NodeId, count: usize, bytes: usize) -> Self {
        Self {
            peer,
            count,
            bytes,
            copies: Copies::Default,
            fences: Vec::new(),
            open: BTreeMap::new(),
        }
    }

    fn under(peer: NodeId, held: &HeldName) -> Self {
        Self { fences: vec![held.clone().into()], ..Self::new(peer, 1, 1) }
    }

    fn begin_writes(&mut self, load: &mut Workload) {
        while self.open.len() < self.count {
            // Writers with values of different sizes may work side by side.
            let place = self.bytes % 97 * 100 + self.open.len();
            let token = load.world.now.micros() * 10_000 + place as u64;
            let request = Request::put(token.to_string(), value(self.bytes));
            let plain = ClientRequest::plain(token, request, None);
            let request =
                ClientRequest { copies: self.copies, fences: self.fences.clone(), ..plain };
            load.world.command(self.peer, request);
            self.open.insert(token, load.world.now);
        }
    }

    fn step(&mut self, load: &mut Workload) -> Vec<Answered> {
        self.begin_writes(load);
        load.world.run_for(MS);
        self.read_answers(&load.world.take_replies())
    }

    fn read_answers(&mut self, replies: &[Replied]) -> Vec<Answered> {
        let mut answered = Vec::new();
        for Replied { at, reply, .. } in replies {
            if let ToHost::Stored { token, reply } = reply
                && let Some(began) = self.open.remove(token)
            {
                let took = at.since(began);
                answered.push(Answered { key: token.to_string(), took, reply: reply.clone() });
            }
        }
        answered
    }

    /// Runs these writers beside the `bulk` ones. Returns the answers of these, and of those.
    fn run_beside(
        &mut self,
        bulk: &mut Self,
        load: &mut Workload,
        time: Duration,
    ) -> [Vec<Answered>; 2] {
        let end = load.world.now + time;
        let mut answered = [Vec::new(), Vec::new()];
        while load.world.now < end {
            self.begin_writes(load);
            bulk.begin_writes(load);
            load.world.run_for(10 * MS);

            let replies = load.world.take_replies();
            answered[0].extend(self.read_answers(&replies));
            answered[1].extend(bulk.read_answers(&replies));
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

/// A settled network with seeds, and with each peer on a machine of its own.
fn unchecked(number: u64, peers: u8) -> Workload {
    on_machines(number, 3, &Vec::from_iter(0..peers), |config| config)
}

/// A settled network with a peer on each of these `machines`, which may repeat. It has no checks of
/// each step, which would be slow for thousands of writes. So all its nodes are of this release.
fn on_machines(
    number: u64,
    seeds: u8,
    machines: &[u8],
    configure: impl Fn(PeerConfig) -> PeerConfig + 'static,
) -> Workload {
    let mut load = Workload::new(2 * number, seeds, 0);
    load.world.checks = None;
    load.configure = Box::new(move |_, config| configure(config));

    let address = |(machine, port): (&u8, u16)| Addr::from(([10, 0, 2, machine + 1], port));
    let addresses: Vec<Addr> = machines.iter().zip(6000..).map(address).collect();
    for me in &addresses {
        load.add_peer_at(*me, vec![addresses[0]]);
        load.world.run_for(20 * MS);
    }
    load.run_for(5 * SECOND);
    load
}

/// Takes a lock at a peer, and returns a writer that holds it.
fn holder_at(load: &mut Workload, peer: NodeId) -> Writers {
    load.other_replies = Some(Vec::new());
    let (held, ..) = take(load, peer, "job");
    Writers::under(peer, &held)
}

fn as_bits(nodes: &[NodeId]) -> u64 {
    nodes.iter().map(|id| 1 << id).sum()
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

#[test]
fn a_write_with_two_copies_survives_its_machine_in_each_overlay() {
    for_all(numbers(6, 24), |number| {
        let rng = &mut SmallRng::seed_from_u64(number);
        let mut machines = vec![0; rng.random_range(2..=6)];
        machines.extend([1, 1, 2].iter().take(rng.random_range(1..=3)));
        if rng.random() {
            machines.shuffle(rng);
        }
        let overlay = [Overlay::ScaleFree, Overlay::Hub, Overlay::Full][number as usize % 3];
        let links = *[1, 3].choose(rng).unwrap();
        let seeds = *[0, 3].choose(rng).unwrap();
        let configure = move |config: PeerConfig| config.overlay(overlay).links(links);
        let mut load = on_machines(number, seeds, &machines, configure);

        // Each peer has found a link to another machine, and keeps it.
        for id in load.peers.clone() {
            assert_two_copies(&Writers::new(id, 1, 100).run_for(&mut load, SECOND / 10));
        }
        let closed_links = load.logged("neighbour down");
        load.run_for(5 * SECOND);
        assert_eq!(load.logged("neighbour down"), closed_links, "number {number}");

        // The cut lasts until the members on both sides have given each other up.
        let placed = load.peers.iter().zip(&machines);
        let lost: Vec<NodeId> = placed.filter(|(_, at)| **at == 0).map(|(id, _)| *id).collect();
        let writer = *lost.choose(rng).unwrap();
        let mut confirmed = Writers::new(writer, 4, 100).run_for(&mut load, SECOND / 10);
        load.world.cut(as_bits(&lost));
        for _ in 0..40 {
            let write = Writers::new(writer, 1, 10).next(&mut load);
            assert!(write.copies() == 1 && write.took < SECOND, "number {number}: {write:?}");
            load.run_for(SECOND);
        }

        let copies = Copies::Exactly { count: 2, within: SECOND };
        let write = Writers { copies, ..Writers::new(writer, 1, 10) }.next(&mut load);
        assert!(matches!(write.reply, Err(StoreError::FewCopies { copies: 1, .. })), "{write:?}");

        for id in lost {
            load.world.crash(id);
        }
        load.run_for(20 * SECOND);
        confirmed.retain(|write| {
            let has_it = |id: &NodeId| {
                !load.world.nodes[*id].peer().unwrap().replica().store().get(&write.key).is_empty()
            };
            !load.world.peers_up().iter().any(has_it)
        });
        assert!(confirmed.is_empty(), "number {number}: {} are lost", confirmed.len());
    });
}

#[test]
fn a_network_that_has_shrunk_to_one_machine_counts_its_peers() {
    for seeds in [0, 3] {
        let mut load = on_machines(0, seeds, &[0, 0, 1], |config| config);
        load.world.crash(load.peers[2]);
        load.run_for(10 * SECOND);
        for id in [load.peers[0], load.peers[1]] {
            assert_eq!(Writers::new(id, 1, 10).next(&mut load).copies(), 2, "{seeds} seeds");
        }
    }
}

#[test]
fn copies_count_peers_once_one_of_them_is_on_another_machine() {
    for machines in [[0, 0, 0], [0, 0, 1]] {
        let mut load = on_machines(0, 3, &machines, |config| config);
        let copies = Copies::Exactly { count: 3, within: SECOND };
        let write = Writers { copies, ..Writers::new(load.peers[0], 1, 10) }.next(&mut load);
        assert_eq!(write.copies(), 3, "{machines:?}");
    }
}

#[test]
fn a_fenced_write_waits_for_another_machine_and_then_does_with_a_peer_on_its_own() {
    let mut load = on_machines(0, 3, &[0, 0, 1], |config| config);
    let [writer, beside, elsewhere] = load.peers[..] else { unreachable!() };
    let mut holder = holder_at(&mut load, writer);
    assert!(holder.next(&mut load).copies() >= 2);

    load.world.hang(elsewhere);
    let write = holder.next(&mut load);
    assert!(write.copies() == 1 && (SECOND / 2..SECOND).contains(&write.took), "{write:?}");

    load.world.hang(beside);
    let write = holder.next(&mut load);
    assert!(matches!(write.reply, Err(StoreError::FewCopies { copies: 1, .. })), "{write:?}");
}

#[test]
fn a_backlog_beyond_the_log_shrinks_at_the_rate_of_the_link() {
    for_all(numbers(2, 2), |number| {
        let mut load = unchecked(number, 2 + number as u8);
        let writer = load.peers[0];
        let rates = Rates::mbit(2.0);
        load.world.set_rates(writer, rates);
        let mut writers = Writers::new(writer, 2, 10_000);
        writers.run_for(&mut load, SECOND);

        load.world.cut(1 << writer);
        let mut uncopied = writers.run_for(&mut load, 3 * SECOND);
        load.world.heal();
        uncopied.extend(writers.run_for(&mut load, 5 * SECOND));
        let bytes = 10_000 * uncopied.len();
        assert!(bytes > 16 << 20, "the log has all {bytes} bytes");

        // Each neighbour may fetch the backlog by itself.
        let neighbours = load.peers.len() as u32 - 1;
        let time = (neighbours * rates.link_time(bytes)).mul_f64(1.2);
        let paced = writers.run_for(&mut load, time);
        assert!(paced.iter().all(|write| write.took < 9 * SECOND && write.reply.is_ok()));
        assert_two_copies(&writers.run_for(&mut load, 5 * SECOND));
    });
}

#[test]
fn a_holder_does_not_wait_for_a_newcomer() {
    let mut load = unchecked(0, 1);
    let writer = load.peers[0];
    load.offer(writer, &Job::Write(value(100_000)), 200, Duration::ZERO);
    load.run_until(10 * SECOND, |load| load.unaccepted() == 0).unwrap();
    let mut holder = holder_at(&mut load, writer);

    let newcomer = load.add_peer();
    load.world.set_rates(newcomer, Rates::mbit(8.0));
    while !load.world.nodes[newcomer].peer().unwrap().is_ready() {
        let write = holder.next(&mut load);
        assert!(write.reply.is_ok() && write.took < SECOND, "{write:?}");
        load.run_for(SECOND / 10);
    }
    load.run_for(SECOND);
    assert_eq!(holder.next(&mut load).copies(), 2);
}

#[test]
fn a_holder_outwaits_the_backlog_of_a_bulk_writer_which_is_throttled_only_meanwhile() {
    let mut load = unchecked(0, 3);
    let writer = load.peers[0];
    let mut holder = holder_at(&mut load, writer);
    load.world.set_rates(writer, Rates::mbit(8.0));

    let mut bulk = Writers { copies: Copies::One, ..Writers::new(writer, 1, 500_000) };
    let mut unthrottled = Vec::new();
    while unthrottled.len() < 60 {
        unthrottled.extend(bulk.step(&mut load));
        load.world.run_for(100 * MS);
    }
    assert!(unthrottled.iter().all(|write| write.took < AT_ONCE));

    // The bulk writer goes on, as fast as it may.
    let [fenced, throttled] = holder.run_beside(&mut bulk, &mut load, 200 * SECOND);
    assert_two_copies(&fenced);
    assert!(fenced[0].took > 15 * SECOND, "{:?}", fenced[0].took);
    assert!(throttled.iter().all(|write| write.copies() == 1 && write.took < 9 * SECOND));

    holder.count = 0;
    bulk.count = 0;
    holder.run_beside(&mut bulk, &mut load, 150 * SECOND);
    bulk.count = 1;
    assert!(
        bulk.run_for(&mut load, 20 * MS).iter().filter(|write| write.took < AT_ONCE).count() > 5
    );
}

#[test]
fn a_frozen_neighbour_throttles_no_writer_with_one_copy() {
    let mut load = unchecked(0, 2);
    let [writer, other] = load.peers[..] else { unreachable!() };
    let mut holder = holder_at(&mut load, writer);
    load.world.hang(other);

    let mut bulk = Writers { copies: Copies::One, ..Writers::new(writer, 1, 10_000) };
    let [fenced, single] = holder.run_beside(&mut bulk, &mut load, 5 * SECOND);
    assert!(fenced.is_empty() && single.len() > 400, "{} writes", single.len());
}
