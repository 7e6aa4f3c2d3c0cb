//! The liveness mode with members that half work, and so stay members (Do and others, "Limplock",
//! 2013).
//!
//! A number draws a load and a trouble. The network runs twice, and only the second time with the
//! trouble. The healthy members may then wait only a little longer for each other.

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use rumormill::internals::proto::kv::request::Copies;
use rumormill::internals::proto::machine::OpenError;

use super::bandwidth::Rates;
use super::chaos::{for_all, numbers};
use super::conditions::Unaccepting;
use super::deployment::{Deployment, Listing, STEP};
use super::node::NodeId;
use super::processors::Processors;
use super::services::Posting;
use super::workload::drawn_copies;
use crate::support::depth::quick_or_deep;

const SECOND: Duration = Duration::from_secs(1);
/// Time by which a write, a message or a turn at a lock may take longer than without the trouble.
const TOLERATED: Duration = Duration::from_secs(2);
/// Time by which a newcomer may take longer to get ready. It waits for a while for the writes that
/// only a limping member has.
const TOLERATED_AT_START: Duration = Duration::from_secs(15);
/// Time in which healthy members link up, if each way between them has led through limping ones.
const NEW_LINKS: Duration = Duration::from_secs(40);
/// It takes the place of `TOLERATED` for such members. They link up only once a member is so late
/// that it is named.
const TOLERATED_WITHOUT_LINK: Duration = Duration::from_secs(5);
/// One run in this many may exceed its tolerated time, by `RARE_DELAY` at most. Such a delay earns
/// no rule of flow control.
const RARE: usize = 200;
const RARE_DELAY: Duration = Duration::from_secs(8);
/// If at least half of the peers limp, one run in this many may harm the healthy ones. They cannot
/// always tell then whose fault a delay is (docs/CONTRACT.md).
const HARMED_BY_HALF: usize = 10;
/// Time within which a limping member has to give a write and to get one. Its requests may wait
/// behind its own data for many seconds.
const EXCHANGE_TIME: Duration = Duration::from_secs(120);
const HEALTHY: Rates = Rates::mbit(100.0);

/// The trouble of a limping member.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Limp {
    /// The link carries this share of what it needs.
    Downlink(f64),
    Uplink(f64),
    /// All work takes this many times as long.
    Processor(f64),
    Disk(Duration),
    LosesLargePackets {
        incoming: bool,
        outgoing: bool,
    },
    TakesNoConnections,
}

/// A network, its load and its trouble.
#[derive(Clone, Debug)]
struct Case {
    seeds: u8,
    peers: usize,
    posting: Posting,
    copies: Copies,
    limp: Limp,
    /// The places of the limping peers. The oldest member has place 0.
    limping: Vec<usize>,
}

impl Case {
    /// The case that follows from a number. Up to all but two peers limp.
    fn draw(number: u64) -> Self {
        Self::draw_with(number, |peers| peers - 2)
    }

    /// `most_of` gives the greatest number of limping peers, from the number of all.
    fn draw_with(number: u64, most_of: fn(usize) -> usize) -> Self {
        let rng = &mut SmallRng::seed_from_u64(number ^ 0x6c69_6d70);
        let peers = rng.random_range(4..=8);

        let incoming = rng.random();
        let limps = [
            Limp::Downlink(rng.random_range(0.3..0.95)),
            Limp::Uplink(rng.random_range(0.3..0.95)),
            Limp::Processor(rng.random_range(20.0..200.0)),
            Limp::Disk(Duration::from_millis(rng.random_range(200..2_000))),
            Limp::LosesLargePackets { incoming, outgoing: !incoming || rng.random() },
            Limp::TakesNoConnections,
        ];
        // Odd numbers have a key, so two in a row share a trouble.
        let limp = limps[number as usize / 2 % limps.len()];

        // The oldest peers limp, or random ones. A world has only one node that takes no
        // connections.
        let mut limping: Vec<usize> = (0..peers).collect();
        if rng.random() {
            limping.shuffle(rng);
        }
        let most = if limp == Limp::TakesNoConnections { 1 } else { most_of(peers) };
        limping.truncate(rng.random_range(1..=most));

        let posting = Posting {
            interval: Duration::from_millis(rng.random_range(400..2_000)),
            value_bytes: *[2_000, 4_000, 10_000, 40_000].choose(rng).unwrap(),
            padding: *[0, 0, 2_000, 10_000].choose(rng).unwrap(),
        };
        let seeds = *[0, 3, 3].choose(rng).unwrap();
        Self { seeds, peers, posting, copies: drawn_copies(number), limp, limping }
    }

    fn is_half_limping(&self) -> bool {
        2 * self.limping.len() >= self.peers
    }

    /// Five peers, each of which writes 4 kB and publishes a note every 0.7 s.
    fn of_five(limp: Limp, limping: &[usize]) -> Self {
        let posting = Posting { interval: 14 * STEP, value_bytes: 4_000, padding: 0 };
        Self {
            seeds: 3,
            peers: 5,
            posting,
            copies: Copies::Default,
            limp,
            limping: limping.to_vec(),
        }
    }
}

/// How much longer the healthy members of a run have waited than without the trouble.
struct Delay {
    number: u64,
    longer: Duration,
    tolerated: Duration,
}

struct Run<'a> {
    case: &'a Case,
    net: Deployment,
    /// The longest wait of a healthy member that `watch` has seen.
    longest_wait: Duration,
}

impl<'a> Run<'a> {
    /// A network whose programs have worked for 2 s, without the trouble.
    fn new(number: u64, case: &'a Case) -> Self {
        let mut net = Deployment::new(number, case.seeds, Listing::Addresses, case.peers);
        net.services.posting = case.posting;
        net.services.copies = case.copies;

        // All peers post. Only the healthy ones have to get the posts, and two of them take turns
        // at a lock if there are seeds.
        for (place, id) in net.peers.clone().into_iter().enumerate() {
            net.world.set_rates(id, HEALTHY);
            net.services.add_poster(id);
            if !case.limping.contains(&place) {
                net.services.audience.push(id);
                if case.seeds > 0 && net.services.lockers.len() < 2 {
                    net.services.add_worker(id);
                }
            }
        }

        // There is a core for each node, and one for the newcomer.
        if matches!(case.limp, Limp::Processor(_)) {
            net.world.processors = Some(Box::new(Processors::new(net.world.nodes.len() + 1, 1.0)));
        }

        net.run_for(2 * SECOND);
        Self { case, net, longest_wait: Duration::ZERO }
    }

    fn limping(&self) -> Vec<NodeId> {
        self.case.limping.iter().map(|place| self.net.peers[*place]).collect()
    }

    /// Whether a healthy member has a link to one on another machine, for the second copy of its
    /// writes. It needs none if there is no such member.
    fn reaches_other_machine(&self, id: NodeId) -> bool {
        let nodes = &self.net.world.nodes;
        let healthy = self.net.services.audience.iter().map(|other| nodes[*other].addr);
        let elsewhere: Vec<_> =
            healthy.filter(|addr| !addr.shares_machine(&nodes[id].addr)).collect();
        let neighbours = nodes[id].peer().unwrap().neighbours();
        elsewhere.is_empty() || elsewhere.iter().any(|addr| neighbours.contains(addr))
    }

    /// Whether the healthy members are connected by links among themselves, which also give their
    /// writes a second copy.
    fn are_healthy_linked(&self) -> bool {
        if !self.net.services.audience.iter().all(|id| self.reaches_other_machine(*id)) {
            return false;
        }

        let world = &self.net.world;
        let mut unreached = self.net.services.audience.clone();
        let mut reached = vec![unreached.remove(0)];
        while let Some(id) = reached.pop() {
            let neighbours = world.nodes[id].peer().unwrap().neighbours();
            reached.extend(
                unreached.extract_if(.., |other| neighbours.contains(&world.nodes[*other].addr)),
            );
        }
        unreached.is_empty()
    }

    /// Lets the limping peers limp from now on. `sent` has the bytes a second that each node sends
    /// without the trouble, from which the rate of a thin link follows.
    fn begin_trouble(&mut self, sent: &[f64]) {
        // The mean of what the peers send stands for what each one receives.
        let received =
            self.net.peers.iter().map(|id| sent[*id]).sum::<f64>() / self.case.peers as f64;

        for id in self.limping() {
            let world = &mut self.net.world;
            match self.case.limp {
                Limp::Downlink(share) => {
                    world.set_rates(id, Rates { down: share * received, ..HEALTHY })
                }
                Limp::Uplink(share) => {
                    world.set_rates(id, Rates { up: share * sent[id], ..HEALTHY })
                }
                Limp::Processor(slowness) => {
                    world.processors.as_mut().unwrap().slow_down(id, slowness)
                }
                Limp::Disk(time) => _ = world.slow_disks.insert(id, time),
                Limp::LosesLargePackets { incoming, outgoing } => {
                    world.conditions.black_hole |= u64::from(incoming) << id;
                    world.conditions.outgoing_hole |= u64::from(outgoing) << id;
                }
                Limp::TakesNoConnections => {
                    world.conditions.unaccepting =
                        Some(Unaccepting { node: id, error: OpenError::TimedOut })
                }
            }
        }
    }

    /// Runs for `time`, and records the longest wait. Fails if a healthy member is unready, or
    /// waits for longer than `limit`.
    fn watch(&mut self, time: Duration, limit: Duration) -> Result<(), String> {
        let net = &mut self.net;
        let began = net.world.now;
        while net.world.now < began + time {
            net.run_for(STEP);
            self.longest_wait = self.longest_wait.max(net.services.longest_wait(net.world.now));

            let mut fault = net.services.audience.iter().find_map(|id| net.obstacle(*id));
            if self.longest_wait > limit {
                fault = net.services.overdue(&net.world, limit);
            }
            if let Some(fault) = fault {
                return Err(format!("after {:?} {fault}", net.world.now.since(began)));
            }
        }
        Ok(())
    }

    /// Starts a new peer, and returns the time after which it is ready. Fails after `limit`.
    fn add_newcomer(&mut self, limit: Duration) -> Result<Duration, String> {
        let healthy = (0..).find(|place| !self.case.limping.contains(place)).unwrap();
        let id = self.net.add_peer(&[0, healthy]);
        let took = self.net.run_until(limit, |net| net.are_ready(&[id]));
        took.ok_or_else(|| format!("the newcomer {}", self.net.obstacle(id).unwrap()))
    }

    /// For each limping peer: the number of its writes at a healthy one, and of the others' writes
    /// that it has. A part of a snapshot counts as one.
    fn exchanged(&self) -> Vec<u64> {
        let store = |id: NodeId| self.net.world.nodes[id].peer().unwrap().replica().store();
        let healthy = store(self.net.services.audience[0]).context();
        let parts = &self.net.world.bandwidth.as_ref().unwrap().snapshot_parts;

        let mut counts = Vec::new();
        for id in self.limping() {
            let own = store(id);
            let given = healthy.get(own.name());
            let taken = own.context().without(own.name()).total() + parts.get(&id).unwrap_or(&0);
            counts.extend([given, taken]);
        }
        counts
    }

    /// Whether the trouble leaves a way for writes. A processor may be so slow that its peer is
    /// declared dead.
    fn can_exchange(&self) -> bool {
        let nodes = &self.net.world.nodes;
        let members = nodes[self.net.services.audience[0]].peer().unwrap().members();
        match self.case.limp {
            Limp::LosesLargePackets { .. } => false,
            Limp::Processor(_) => {
                self.limping().iter().all(|id| members.alive(&nodes[*id].addr).is_some())
            }
            _ => true,
        }
    }

    /// Runs this network with the trouble, and compares it with `usual`, the same network without
    /// it. Fails if a healthy member waits for longer than even a rare run may.
    fn compare(&mut self, number: u64, mut usual: Self) -> Result<Delay, String> {
        // The usual run shows the waits and the traffic. With the 2 s of its start, it has sent for
        // 10 s.
        assert_eq!(usual.watch(8 * SECOND, 8 * SECOND), Ok(()), "number {number}");
        let world = &usual.net.world;
        let sent: Vec<f64> = (0..world.nodes.len()).map(|id| world.bytes_sent(id) / 10.0).collect();
        self.begin_trouble(&sent);

        // If only limping members connect the healthy ones, those get time to link up. The waits
        // until then do not count.
        if !self.are_healthy_linked() {
            self.watch(NEW_LINKS, NEW_LINKS)?;
            self.longest_wait = Duration::ZERO;
        }
        let tolerated = if self.are_healthy_linked() { TOLERATED } else { TOLERATED_WITHOUT_LINK };
        let limit = usual.longest_wait + tolerated + RARE_DELAY;
        self.watch(10 * SECOND, limit)?;

        // A limping member may be slow, but it has to go on exchanging writes in both directions.
        let before = self.exchanged();
        let deadline = self.net.world.now + EXCHANGE_TIME;
        self.watch(40 * SECOND, limit)?;
        while self.can_exchange() && before.iter().zip(self.exchanged()).any(|(a, b)| *a == b) {
            assert!(
                self.net.world.now < deadline,
                "number {number}: the exchanged writes went from {before:?} to {:?}",
                self.exchanged()
            );
            self.watch(SECOND, limit)?;
        }

        // A new peer has to get ready in spite of the trouble.
        let usual_start = usual.add_newcomer(10 * SECOND)?;
        self.add_newcomer(usual_start + TOLERATED_AT_START)?;

        Ok(Delay {
            number,
            longer: self.longest_wait.saturating_sub(usual.longest_wait),
            tolerated,
        })
    }
}

/// Runs a case with and without its trouble. Returns how much longer the healthy members have
/// waited, or how they were harmed.
fn run(number: u64, case: &Case) -> Result<Delay, String> {
    let mut run = Run::new(number, case);
    let result = run.compare(number, Run::new(number, case));
    run.net.world.trace.write_file(&format!("limping-{number}"));
    result.map_err(|what| format!("number {number}: {what}; {case:.2?}"))
}

fn assert_unharmed(results: Vec<Result<Delay, String>>) {
    let mut waits: Vec<_> = results.iter().flatten().map(|delay| delay.longer).collect();
    waits.sort();
    println!("longer by {:?} (median), {:?} (at most)", waits.get(waits.len() / 2), waits.last());

    let harmed: Vec<_> =
        results.iter().filter_map(|result| result.as_ref().err().cloned()).collect();
    assert!(harmed.is_empty(), "RUMORMILL_SIM_SEED repeats a number:\n{}", harmed.join("\n"));

    let delayed = results.iter().flatten().filter(|delay| delay.longer > delay.tolerated);
    let delayed: Vec<_> = delayed.map(|delay| (delay.number, delay.longer)).collect();
    println!("longer than is tolerated: {delayed:.1?}");
    assert!(delayed.len() <= results.len() / RARE, "these numbers wait too long: {delayed:.1?}");
}

fn assert_mostly_unharmed(results: Vec<Result<Delay, String>>) {
    let runs = results.len();
    let mut harmed = Vec::new();
    for result in results {
        match result {
            Ok(Delay { number, longer, tolerated }) if longer > tolerated => {
                harmed.push(format!("number {number}: longer by {longer:.1?}"));
            }
            Ok(_) => {}
            Err(what) => harmed.push(what),
        }
    }

    let report = format!("{} of {runs} runs do harm:\n{}", harmed.len(), harmed.join("\n"));
    println!("with at least half of the peers limping, {report}");
    assert!(harmed.len() <= runs / HARMED_BY_HALF, "{report}");
}

#[test]
fn a_limping_member_harms_only_itself() {
    let results = for_all(numbers(12, 12), |number| {
        let case = Case::draw(number);
        (case.is_half_limping(), run(number, &case))
    });

    let (of_half, of_fewer): (Vec<_>, Vec<_>) =
        results.into_iter().partition(|(is_half, _)| *is_half);
    assert_mostly_unharmed(of_half.into_iter().map(|(_, result)| result).collect());
    assert_unharmed(of_fewer.into_iter().map(|(_, result)| result).collect());
}

#[test]
fn healthy_members_link_up_although_most_lag_behind_thin_uplinks() {
    let numbers = [63, 710, 794];
    assert_unharmed(for_all(0..numbers.len() as u64, |place| {
        let number = numbers[place as usize];
        run(number, &Case { copies: Copies::Default, ..Case::draw(number) })
    }));
}

#[test]
fn rare_troubles_harm_no_healthy_member() {
    let numbers = [
        361,  // A hub's downlink carries a frame of writes in a minute.
        733,  // It is full of pushes.
        854,  // The source is slow, and the rates of the other neighbours are unknown.
        434,  // It has limped since its link began, so it seems far.
        471,  // A message is requested from a limping neighbour just before a healthy one has it.
        480,  // Limping members fetch snapshots from a healthy one, and all its links are in doubt.
        627,  // Two limping neighbours send messages at the same time.
        746,  // All older neighbours limp, and only their receivers lag.
        933,  // Two members are cut off together.
        69,   // A newcomer has only neighbours that report a lag.
        519,  // Its three neighbours limp, and only one of them reports that.
        266,  // A thin uplink gets requests for the same writes over four links.
        711,  // Repeated requests and offers fill it.
        303,  // It owes each neighbour the messages of all others.
        949,  // The answer to an offer waits before a thin downlink.
        975,  // A lazy link has limped since it began, so it seems far.
        579,  // A requested message waits behind the writes of a limping neighbour.
        445, // Its messages take each turn, while the answers to its offers of writes wait before a thin downlink.
        410, // A newcomer begins to fetch its snapshot over a thin uplink, of which no member knows.
        2103, // A newcomer begins its snapshot at 2 Mbit/s, beside neighbours that have proved fast.
        3122, // All neighbours of a newcomer limp, and one of them never reports that.
        1033, // Each neighbour pushes its queue of the same messages into a thin downlink.
    ];
    // These numbers lead to their troubles only with the traffic of writes that have one copy, and
    // if fewer than half of the peers limp. The deep size also runs them with the default copies.
    for copies in quick_or_deep(vec![Copies::One], vec![Copies::One, Copies::Default]) {
        assert_unharmed(for_all(0..numbers.len() as u64, |place| {
            let number = numbers[place as usize];
            let case = Case::draw_with(number, |peers| peers / 2 - 1);
            run(number, &Case { copies, ..case })
        }));
    }
}

#[test]
fn one_of_five_with_a_thin_downlink_delays_no_other() {
    assert_unharmed(for_all(0..5, |place| {
        run(place, &Case::of_five(Limp::Downlink(0.8), &[place as usize]))
    }));
}

#[test]
fn most_writers_lose_large_packets_and_the_others_stay_ready() {
    let limp = Limp::LosesLargePackets { incoming: true, outgoing: true };
    let places: [&[usize]; 4] = [&[0, 1], &[3, 4], &[0, 1, 2], &[1, 2, 4]];
    assert_unharmed(for_all(0..4, |number| {
        run(number, &Case::of_five(limp, places[number as usize]))
    }));
}

/// Starts a leader at `next`, right after the last holder's crash. It has to write through its
/// fenced store within 7 s.
fn assert_next_holder_is_served(net: &mut Deployment, next: NodeId, case: u64) {
    let crashed = net.world.now;
    net.services.add_leader(next);
    let took = net.run_until(7 * SECOND, |net| net.services.lockers[0].served > crashed);
    assert!(took.is_some(), "{case}: {}", net.services.lockers[0].failure);
}

#[test]
fn the_store_serves_after_a_lost_holder_although_a_member_cannot_be_asked() {
    for_all(0..8, |number| {
        let mut net = Deployment::new(number, 3, Listing::Addresses, 12);
        let (holder, next, member) = (net.peers[9], net.peers[10], net.peers[11]);
        net.services.add_leader(holder);
        net.run_for(3 * SECOND);
        net.world.conditions.unaccepting =
            Some(Unaccepting { node: member, error: OpenError::TimedOut });
        net.world.crash(holder);
        net.services.lockers.clear();
        // A holder that stays away leaves the answer to the member. One that is back answers even
        // for a deaf member.
        if number >= 4 {
            net.world.start(holder);
            net.world.set_rates(member, Rates { down: 10.0, ..HEALTHY });
        }
        assert_next_holder_is_served(&mut net, next, number);
    });
}

#[test]
fn a_holder_answers_alone_although_it_has_once_rejoined_or_stopped_before_its_registration() {
    for_all(0..2, |case| {
        let mut net = Deployment::new(0, 3, Listing::Addresses, 4);
        let (holder, next, member) = (net.peers[1], net.peers[2], net.peers[3]);
        if case == 0 {
            net.world.hang(holder);
            net.run_for(60 * SECOND);
            net.world.resume(holder);
        } else {
            net.world.crash(holder);
            (0..3).for_each(|seed| net.world.hang(seed));
            net.world.start(holder);
            net.run_for(SECOND);
            net.world.crash(holder);
            (0..3).for_each(|seed| net.world.resume(seed));
            net.run_for(SECOND);
            net.world.start(holder);
        }
        net.run_for(10 * SECOND);
        net.services.add_leader(holder);
        net.run_for(3 * SECOND);
        net.world.hang(member);
        net.world.crash(holder);
        net.world.start(holder);
        net.services.lockers.clear();
        assert_next_holder_is_served(&mut net, next, case);
    });
}

#[test]
fn a_lost_holder_that_is_back_with_another_disk_does_not_answer_for_a_silent_member() {
    for_all(0..4, |case| return_with_another_disk(case % 2 == 0, case >= 2));
}

/// A holder crashes, and returns with a backup of an earlier run or with an empty disk. That disk
/// cannot show which writes the holder has made. So the next holder must not be served while a
/// member that may have them is silent.
fn return_with_another_disk(is_backup: bool, starts_twice: bool) {
    let mut net = Deployment::new(0, 3, Listing::Addresses, 4);
    let holder = net.peers[1];
    let next = net.peers[2];
    let member = net.peers[3];

    // The holder leads in a later run than that of the backup.
    let backup = net.world.copy_replica_disk(holder);
    net.restart(&[holder]);
    net.run_for(2 * SECOND);
    net.services.add_leader(holder);
    net.run_for(3 * SECOND);

    net.world.hang(member);
    net.world.crash(holder);
    if is_backup {
        net.world.restore_replica_disk(holder, backup);
    } else {
        net.world.lose_replica_disk(holder);
    }
    net.world.start(holder);
    net.services.lockers.clear();
    if starts_twice {
        net.run_for(3 * SECOND);
        net.world.crash(holder);
        net.world.start(holder);
    }

    // The next holder is served only once the member answers again.
    let crashed = net.world.now;
    net.services.add_leader(next);
    let is_served = |net: &Deployment| net.services.lockers[0].served > crashed;
    assert_eq!(net.run_until(10 * SECOND, is_served), None);
    net.world.resume(member);
    assert!(net.run_until(10 * SECOND, is_served).is_some());
}

/// A network in which each sync of each peer takes 0.3 s, and all of them write.
fn with_slow_disks(peers: usize) -> Deployment {
    let mut net = Deployment::new(0, 3, Listing::Addresses, peers);
    net.services.posting = Posting { interval: 14 * STEP, value_bytes: 4_000, padding: 0 };
    for id in net.peers.clone() {
        net.world.slow_disks.insert(id, Duration::from_millis(300));
        net.services.add_poster(id);
    }
    net
}

#[test]
fn slow_disks_at_all_peers_add_no_links() {
    let mut net = with_slow_disks(10);
    let links = |net: &Deployment| -> usize {
        net.world.neighbours_of(&net.peers).iter().map(|(_, neighbours)| neighbours.len()).sum()
    };
    let before = links(&net);
    net.run_for(40 * SECOND);
    assert!(links(&net) <= before + 4, "{} ends of links after {before}", links(&net));
}

#[test]
fn a_peer_that_gets_no_writes_is_unready_although_its_neighbours_have_slow_disks() {
    let mut net = with_slow_disks(4);
    net.run_for(10 * SECOND);
    let stuck = net.peers[3];
    net.world.conditions.black_hole |= 1 << stuck;
    let is_behind = |net: &Deployment| net.obstacle(stuck).is_some_and(|why| why.contains("write"));
    assert!(net.run_until(90 * SECOND, is_behind).is_some(), "{:?}", net.obstacle(stuck));
}

#[test]
fn each_node_names_only_the_member_with_the_slow_link_until_that_has_recovered() {
    for (number, limp) in [(0, Limp::Downlink(0.6)), (1, Limp::Uplink(0.3))] {
        let case = Case::of_five(limp, &[2]);
        let mut run = Run::new(number, &case);
        let slow = run.net.peers[2];
        let all_name = |net: &Deployment, expected: &[NodeId]| {
            net.world.nodes.iter().all(|node| {
                let now = node.clock(net.world.now);
                let named = node.peer().map_or_else(
                    || node.seed().unwrap().slow_members(now),
                    |peer| peer.slow_members(now),
                );
                named.iter().map(|(peer, _)| &net.world.places[peer]).eq(expected)
            })
        };
        assert_eq!(run.net.run_until(20 * SECOND, |net| !all_name(net, &[])), None);
        run.begin_trouble(&[25_000.0; 8]);
        assert!(run.net.run_until(30 * SECOND, |net| all_name(net, &[slow])).is_some(), "{limp:?}");
        run.net.world.set_rates(slow, HEALTHY);
        assert!(run.net.run_until(15 * SECOND, |net| all_name(net, &[])).is_some(), "{limp:?}");
        assert!(run.net.world.nodes[slow].peer().unwrap().lag() < SECOND);
    }
}
