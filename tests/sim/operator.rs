//! An operator changes the seeds of a network under faults: adds one, removes one, or replaces one.
//!
//! The operator writes a new CONFIG, for most runs at all seeds, and sends SIGHUP to some of them.
//! Other seeds read it at their next start, or never.

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rumormill::internals::proto::base::address::Addr;
use rumormill::internals::proto::base::planted::Flaw;
use rumormill::internals::proto::base::time::Time;
use rumormill::internals::proto::machine::commands::{AboutSeeds, ConfiguredSeeds, PeerCommand};
use rumormill::internals::proto::machine::config::SeedConfig;
use rumormill::internals::proto::machine::network::Network;

use super::faults::FaultInjector;
use super::node::{Kind, NodeId, State, seed_addr};
use super::world::World;

/// The greatest number of seeds, running or not.
const SEEDS: u8 = 7;

/// The operator.
pub struct Operator {
    rng: SmallRng,
    pause: Duration,
}

impl Operator {
    /// Adds the seeds that may be used later. They must be added before any peer.
    pub fn new(world: &mut World, number: u64, flaw: Flaw) -> Self {
        let mut rng = SmallRng::seed_from_u64(number ^ 0x6f70_6572_6174_6f72);
        world.keeps_identities = true;
        for place in u8::try_from(world.nodes.len()).unwrap()..SEEDS {
            let mut config = SeedConfig::new(seed_addr(place), Network::new("simulated", []));
            config.probe_timeout = Duration::from_millis(300);
            world.add(seed_addr(place), Kind::Seed(config.with_flaw(flaw)));
        }
        let pause = Duration::from_millis(rng.random_range(500..6_000));
        Self { rng, pause }
    }

    /// The time of the next change.
    pub fn next(&mut self, now: Time) -> Time {
        now + self.rng.random_range(Duration::ZERO..self.pause * 2)
    }

    /// The seed list in force, as running seeds or their disks have it.
    fn in_force(world: &World) -> Option<Vec<Addr>> {
        let kept = world.disks.values().filter_map(|disk| disk.kept.lists.lists.last());
        let known = world.seed_list_in_force().into_iter().chain(kept);
        known.max_by_key(|list| list.number).map(|list| list.seeds.clone())
    }

    /// Adds, removes or replaces one seed.
    pub fn change(&mut self, world: &mut World, injector: &mut FaultInjector) {
        let Some(mut seeds) = Self::in_force(world) else { return };
        let unused: Vec<Addr> =
            (0..SEEDS).map(seed_addr).filter(|seed| !seeds.contains(seed)).collect();
        let (add, remove) = match self.rng.random_range(0..3) {
            0 if seeds.len() < 5 => (true, false),
            1 if seeds.len() > 1 => (false, true),
            _ => (true, seeds.len() > 1),
        };
        if remove {
            seeds.remove(self.rng.random_range(0..seeds.len()));
        }
        let added = if add { unused.choose(&mut self.rng).copied() } else { None };
        seeds.extend(added);
        seeds.sort();
        // A majority of seeds with empty disks would found a new network, because none of them has
        // data of the old one.
        let is_fresh = |seed: &&Addr| !injector.has_disk(world, seed);
        if seeds.iter().filter(is_fresh).count() > seeds.len() / 2 {
            return;
        }
        world.tally.one("changes of seeds");
        self.write(world, &seeds, added);
        injector.seeds =
            (0..usize::from(SEEDS)).filter(|id| world.nodes[*id].is_listed()).collect();
    }

    /// Writes the list in force into every CONFIG and sends SIGHUP to all running nodes.
    pub fn finish_changes(&mut self, world: &mut World, injector: &mut FaultInjector) {
        let Some(seeds) = Self::in_force(world) else { return };
        self.write(world, &seeds, None);
        for id in 0..world.nodes.len() {
            self.give(world, id, &seeds);
        }
        injector.seeds =
            (0..usize::from(SEEDS)).filter(|id| world.nodes[*id].is_listed()).collect();
    }

    fn give(&mut self, world: &mut World, id: NodeId, seeds: &[Addr]) {
        let written = world.now.millis();
        if let Kind::Seed(config) = &mut world.nodes[id].kind {
            config.network = Network::new("simulated", seeds.iter().copied());
            config.written = written;
        }
        let read = ConfiguredSeeds { seeds: seeds.to_vec(), written };
        world.command(id, PeerCommand::Seeds(AboutSeeds::Config { read, identities: None }));
    }

    /// Writes a CONFIG for all seeds or for most, and lets most of them read it.
    fn write(&mut self, world: &mut World, seeds: &[Addr], added: Option<Addr>) {
        let (written, all) = (world.now.millis(), world.keyed || self.rng.random_bool(0.8));
        // Peers read it at their next start. Until then they follow their seeds.
        for node in &mut world.nodes {
            if let Kind::Peer(config) = &mut node.kind {
                config.network = Network::new("simulated", seeds.iter().copied());
            }
        }
        for id in 0..usize::from(SEEDS) {
            let is_new = Some(world.nodes[id].addr) == added;
            if !all && !is_new && self.rng.random_bool(0.3) {
                continue;
            }
            if let Kind::Seed(config) = &mut world.nodes[id].kind {
                config.network = Network::new("simulated", seeds.iter().copied());
                config.written = written;
            }
            if world.nodes[id].is_up() && (all || self.rng.random_bool(0.5)) {
                let read = ConfiguredSeeds { seeds: seeds.to_vec(), written };
                world
                    .command(id, PeerCommand::Seeds(AboutSeeds::Config { read, identities: None }));
            }
            self.start_if_new(world, id, is_new);
        }
    }

    fn start_if_new(&mut self, world: &mut World, id: NodeId, is_new: bool) {
        if is_new && world.nodes[id].state == State::Down {
            world.start(id);
        }
    }
}

/// The remaining seed is no quorum of the old list, so it cannot finish the change alone.
#[test]
fn one_of_two_seeds_retires_only_when_the_other_has_the_new_list() {
    for number in 0..40 {
        let (mut world, _, seeds) = super::chaos::with_seeds(number, 2, Flaw::None);
        (world.checks, world.disks_survive) = (None, true);
        let (mut operator, remaining) =
            (Operator::new(&mut world, number, Flaw::None), seed_addr(0));
        world.run_for(Duration::from_secs(5));
        seeds.iter().for_each(|id| operator.give(&mut world, *id, &[remaining]));
        let stored = |world: &World| world.disks[&seeds[0]].kept.lists.clone();
        let has_accepted = (0..100_000).any(|_| {
            world.run_for(Duration::from_micros(100));
            stored(&world).vow.accepted.is_some()
        });
        assert!(has_accepted, "number {number}");
        world.hang(seeds[0]);
        world.run_for(Duration::from_secs(1));
        world.crash(seeds[0]);
        world.start(seeds[0]);
        world.run_for(Duration::from_secs(15));
        assert_eq!(stored(&world).lists.last().unwrap().seeds, [remaining], "number {number}");
    }
}

/// Such a seed has nobody to get the list in force from. A network of its own would grant the same
/// locks again.
#[test]
fn a_removed_seed_whose_config_names_only_itself_stops_at_each_start() {
    let (mut world, _, seeds) = super::chaos::with_seeds(0, 3, Flaw::None);
    (world.checks, world.disks_survive) = (None, true);
    let (mut operator, removed) = (Operator::new(&mut world, 0, Flaw::None), seeds[2]);
    let runs_later = |world: &mut World| {
        world.run_for(Duration::from_secs(10));
        world.nodes[removed].is_up()
    };
    assert!(runs_later(&mut world));
    operator.give(&mut world, removed, &[seed_addr(2)]);
    seeds[..2].iter().for_each(|id| operator.give(&mut world, *id, &[0, 1].map(seed_addr)));
    assert!(!runs_later(&mut world), "it is removed");
    for start in 0..2 {
        world.start(removed);
        assert!(!runs_later(&mut world), "start {start}");
        assert!(world.disks[&removed].kept.lists.lists.is_empty(), "start {start}");
    }
    operator.give(&mut world, removed, &[seed_addr(2)]);
    world.start(removed);
    assert!(runs_later(&mut world), "its CONFIG was written again");
}

/// The two are a quorum of their old CONFIG, but the seed that is down has the registry.
#[test]
fn a_removed_seed_never_founds_a_network_with_an_empty_seed() {
    let (mut world, _, seeds) = super::chaos::with_seeds(0, 3, Flaw::None);
    (world.checks, world.disks_survive) = (None, true);
    let (mut operator, empty, removed) =
        (Operator::new(&mut world, 0, Flaw::None), seeds[1], seeds[2]);
    world.run_for(Duration::from_secs(10));
    seeds[..2].iter().for_each(|id| operator.give(&mut world, *id, &[0, 1].map(seed_addr)));
    world.run_for(Duration::from_secs(10));
    assert!(!world.nodes[removed].is_up(), "it is removed");
    seeds[..2].iter().for_each(|id| world.crash(*id));
    world.lose_disk(empty);
    operator.give(&mut world, empty, &[0, 1, 2].map(seed_addr));
    world.trace.in_words();
    world.start(empty);
    world.start(removed);
    world.run_for(Duration::from_secs(700));
    assert!(!world.nodes[empty].seed().unwrap().is_voting());
    assert!(!world.nodes[removed].is_up());
    let line = "no seed any more number=0 in-force=unknown";
    assert_eq!(world.trace.words().matches(line).count(), 1);
}
