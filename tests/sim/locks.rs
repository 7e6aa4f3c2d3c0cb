//! Programs that take turns under a lock, and get it in time while the faults last: partial and
//! one-way cuts, restart loops, stalled disks, reused addresses, and clients that die.

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rumormill::internals::proto::base::bound::Bound;
use rumormill::internals::proto::base::planted::{ClaimFlaw, Flaw};
use rumormill::internals::proto::base::time::Time;
use rumormill::internals::proto::machine::claims::{ClaimRequest, ClaimTerm};

use super::chaos::{fast_config, for_all, numbers, peer_addr, with_seeds};
use super::claims::{assert_clean, keep_log, write_log};
use super::conditions::Traffic;
use super::node::{Kind, NodeId, State};
use super::programs::{Programs, Stage};
use super::world::LEAVE;
use super::world::World;

const STEP: Duration = Duration::from_millis(50);
const STEPS: u32 = 500;
const PEERS: u8 = 4;

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// A later step of a fault.
#[derive(Clone, Copy, Debug)]
enum PendingStep {
    Start(NodeId),
    Resume(NodeId),
    Heal(u64, u64),
    /// A seed crashes, and again after this time.
    Restart {
        seed: NodeId,
        every: Duration,
        until: Time,
    },
}

struct Run {
    world: World,
    rng: SmallRng,
    seeds: Vec<NodeId>,
    /// The process that has each address now.
    peers: Vec<NodeId>,
    lease: Duration,
    later: Vec<(Time, PendingStep)>,
}

impl Run {
    fn after(&mut self, millis: std::ops::Range<u64>, step: PendingStep) {
        self.later.push((self.world.now + ms(self.rng.random_range(millis)), step));
    }

    /// Some of the seeds, as bits.
    fn some_seeds(&mut self) -> u64 {
        self.rng.random_range(1..1 << self.seeds.len())
    }

    /// Blocks the messages from one side to the other, and mostly those back as well.
    fn cut(&mut self, one: u64, other: u64) {
        let ways = [[(one, other), (other, one)], [(one, other); 2], [(other, one); 2]];
        let until = self.world.now + ms(self.rng.random_range(300..15_000));
        for (from, to) in ways[self.rng.random_range(0..4) % 3] {
            self.world.conditions.one_way.push(Traffic::from_to(from, to));
            self.later.push((until, PendingStep::Heal(from, to)));
        }
    }

    fn strike(&mut self) {
        let place = self.rng.random_range(0..self.peers.len());
        let (peer, seed) = (self.peers[place], *self.seeds.choose(&mut self.rng).unwrap());
        match self.rng.random_range(0..10) {
            0..=1 => {
                let seeds = self.some_seeds();
                self.cut(1 << peer, seeds);
            }
            2 => self.cut(1 << seed | 1 << peer, !(1 << seed | 1 << peer)),
            3 => {
                let (every, until) =
                    (ms(self.rng.random_range(300..4_000)), self.world.now + ms(20_000));
                self.after(0..1, PendingStep::Restart { seed, every, until });
            }
            4 => {
                self.world.crash(seed);
                self.after(100..15_000, PendingStep::Start(seed));
            }
            5 => {
                let stall = ms(self.rng.random_range(300..8_000));
                let disk = self.world.disks.entry(seed).or_default();
                disk.busy_until = disk.busy_until.max(self.world.now + stall);
            }
            6 => {
                let node = if self.rng.random() { peer } else { seed };
                self.world.hang(node);
                self.after(200..6_000, PendingStep::Resume(node));
            }
            7 => {
                self.world.crash(peer);
                self.after(3..3_000, PendingStep::Start(peer));
            }
            8 => {
                self.world.command(peer, LEAVE);
                self.after(2_000..4_000, PendingStep::Start(peer));
            }
            _ if self.world.nodes[peer].is_up() => {
                // Its machine is cut off for good, and a replacement takes its address.
                self.world.cut(1 << peer);
                let (address, kind) =
                    (self.world.nodes[peer].addr, self.world.nodes[peer].kind.clone());
                self.peers[place] = self.world.add(address, kind);
                self.world.start(self.peers[place]);
            }
            _ => {}
        }
    }

    fn take_later_steps(&mut self) {
        let now = self.world.now;
        for (_, step) in self.later.extract_if(.., |(at, _)| *at <= now).collect::<Vec<_>>() {
            match step {
                PendingStep::Start(node)
                    if self.seeds.contains(&node) || self.peers.contains(&node) =>
                {
                    self.world.start(node);
                }
                PendingStep::Start(_) => {}
                PendingStep::Resume(node) => self.world.resume(node),
                PendingStep::Heal(from, to) => {
                    self.world.conditions.one_way.retain(|cut| *cut != Traffic::from_to(from, to))
                }
                PendingStep::Restart { seed, every, until } => {
                    self.world.crash(seed);
                    self.after(1..200, PendingStep::Start(seed));
                    self.later.extend((now < until).then_some((now + every, step)));
                }
            }
        }
    }

    /// Starts programs, and lets others finish, renew or die.
    fn work(&mut self) {
        for id in self.world.programs().open() {
            let program = &self.world.programs().all[id];
            let (holds, term) = (program.stage != Stage::Waits, program.term);
            if self.rng.random_bool(if holds { 0.04 } else { 0.002 }) {
                self.world.finish_program(id);
            } else if holds && term != ClaimTerm::Program && self.rng.random_bool(0.05) {
                // A client that is not drawn in time has died.
                self.world.renew(id);
            }
        }
        let peer = *self.peers.choose(&mut self.rng).unwrap();
        let programs = self.world.programs();
        let open = programs.open().into_iter().filter(|id| programs.all[*id].node == peer).count();
        if open < 2 && self.world.nodes[peer].state == State::Up && self.rng.random_bool(0.2) {
            let terms = [ClaimTerm::Program, ClaimTerm::Client, ClaimTerm::Ttl(self.lease)];
            let wait = if self.rng.random_bool(0.9) { ms(60_000) } else { Duration::ZERO };
            let request = ClaimRequest { name: "job".into(), lease: self.lease, wait };
            self.world.claim(peer, request, *terms.choose(&mut self.rng).unwrap());
        }
    }
}

fn run(number: u64, flaw: ClaimFlaw) -> Programs {
    // A poll that asks silent members one after another would make each grant late.
    let _bounds = super::bounds::draw_except(number, &[Bound::Polled]);
    let mut rng = SmallRng::seed_from_u64(number);
    let (mut world, network, seeds) =
        with_seeds(number, if rng.random_bool(0.8) { 3 } else { 5 }, Flaw::None);
    (world.checks, world.disks_survive, world.conditions.is_orderly) = (None, true, true);
    world.plant(flaw);
    keep_log(&mut world);
    let mut peers = Vec::new();
    for me in (0..PEERS).map(peer_addr) {
        let config = fast_config(me, &network).sync_interval(Duration::from_secs(60));
        peers.push(world.add(me, Kind::Peer(config)));
        world.start(peers[peers.len() - 1]);
    }
    for node in &mut world.nodes {
        node.fast = rng.random_range(-10..=10);
    }
    let (lease, strikes) = (ms(rng.random_range(500..4_000)), rng.random_range(0.005..0.04));
    let mut run = Run { world, rng, seeds, peers, lease, later: Vec::new() };
    for _ in 0..STEPS {
        run.take_later_steps();
        if run.rng.random_bool(strikes) {
            run.strike();
        }
        run.world.check_waits(&run.seeds);
        run.work();
        // Faults strike at any moment of a handover.
        let step = run.rng.random_range(Duration::ZERO..STEP * 2);
        run.world.run_for(step);
        run.world.check_waits(&run.seeds);
    }
    write_log(&run.world, "locks", number);
    run.world.programs.take().unwrap_or_default()
}

#[test]
fn waiters_get_a_name_exclusively_in_order_and_in_time_during_faults() {
    assert_clean(&for_all(numbers(12, 200), |number| (number, run(number, ClaimFlaw::None))));
}

#[test]
fn the_checker_finds_each_planted_defect_of_locks() {
    // Each search begins at a number that has found its defect, which only saves time.
    for (flaw, words, known) in [
        (ClaimFlaw::TrustsAddress, "two holders", 971),
        (ClaimFlaw::ReleasesAtLeave, "two holders", 1),
        (ClaimFlaw::SpreadsVotes, "no grant", 11),
        (ClaimFlaw::StandsWithoutQuorum, "no grant", 72),
        (ClaimFlaw::JumpsTheLine, "out of order", 0),
    ] {
        let finds =
            |number: &u64| run(*number, flaw).violations.iter().any(|it| it.contains(words));
        let first = [known]
            .into_iter()
            .chain(0..1_000)
            .find(finds)
            .unwrap_or_else(|| panic!("{flaw:?} was not found"));
        println!("{flaw:?}: found with number {first}");
    }
}
