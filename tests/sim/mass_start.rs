//! All peers start at once, on a fast machine and on a slow one. Delay must not turn into work.
//!
//! `RUMORMILL_CROWD=N` sets the number of peers.

use std::time::Duration;

use rumormill::internals::proto::kv::request::Request;
use rumormill::internals::proto::machine::OpenError;
use rumormill::internals::proto::machine::commands::PeerCommand;
use rumormill::internals::proto::machine::network::Network;

use super::chaos::for_all;
use super::conditions::{Delay, Unaccepting};
use super::distance::Regions;
use super::large::{add_peer, join};
use super::node::{NodeId, seed_addr};
use super::processors::Processors;
use super::watch::Watch;
use super::workload::{Job, Workload, value};
use super::world::World;
use crate::support::depth::{from_env, quick_or_deep};

const SECOND: Duration = Duration::from_secs(1);
const STEP: Duration = Duration::from_millis(100);
const GIVE_UP: Duration = Duration::from_secs(120);
/// Time after the last peer is ready whose work counts too, so that work which is only put off
/// shows.
const AFTERMATH: Duration = Duration::from_secs(15);
/// A number whose network has only nodes of this release.
const NUMBER: u64 = 7;
/// Number of peers that have written before a restart. They are enough for a seal.
const WRITERS: u64 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Machine {
    /// A turn takes no time.
    Fast,
    /// Each peer has as much of it as one of a thousand has of two cores.
    Slow,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// The seeds run, and the peers are new.
    First,
    /// After a power cut, all processes start with their disks.
    WithData,
}

/// Seeds and peers with a key. No peer runs.
pub struct Fleet {
    pub world: World,
    seeds: Vec<NodeId>,
    peers: Vec<NodeId>,
    /// The joins that restarted seeds have rejected before they had found each other. A seed
    /// without a quorum has to.
    early_rejections: u64,
}

impl Fleet {
    pub fn new(members: u32, start: Start) -> Self {
        let mut world = World::new(NUMBER);
        (world.keyed, world.disks_survive, world.conditions.is_orderly) = (true, true, true);
        let (seeds, _) = join(&mut world, 3, 0);
        let network = Network::new("simulated", (0..3).map(seed_addr));
        let peers = (0..members).map(|place| add_peer(&mut world, &network, place)).collect();
        let mut fleet = Self { world, seeds, peers, early_rejections: 0 };
        if start == Start::WithData {
            fleet.start(Machine::Fast, Watch::default());
            for (token, id) in (0..WRITERS).zip(&fleet.peers) {
                let request = Request::put(format!("key {token}"), value(100));
                fleet.world.command(*id, PeerCommand::store(token, request, None));
            }
            fleet.world.run_for(SECOND);
            (0..fleet.world.nodes.len()).for_each(|id| fleet.world.crash(id));
            fleet.world.run_for(60 * SECOND);
        }
        fleet
    }

    /// Starts all processes, and runs until the aftermath is over. Returns the time until all peers
    /// were ready and listed each other.
    pub fn start(&mut self, machine: Machine, watch: Watch) -> Option<Duration> {
        let slowness = 1_000.0 / self.peers.len() as f64;
        let processors = (machine == Machine::Slow).then(|| Box::new(Processors::new(2, slowness)));
        (self.world.processors, self.world.watch) = (processors, Some(Box::new(watch)));
        let do_seeds_start = !self.world.nodes[self.seeds[0]].is_up();
        self.seeds.iter().chain(&self.peers).for_each(|id| self.world.start(*id));
        let began = self.world.now;
        while !self.is_settled() && self.world.now.since(began) < GIVE_UP {
            let are_seeds_apart = do_seeds_start && self.world.logged("seed connected") < 6;
            self.world.run_for(STEP);
            if are_seeds_apart {
                self.early_rejections = self.world.logged("registration rejected");
            }
        }
        let took = self.is_settled().then(|| self.world.now.since(began));
        self.world.run_for(AFTERMATH);
        took
    }

    fn is_settled(&self) -> bool {
        self.peers.iter().all(|id| {
            let peer = self.world.nodes[*id].peer().unwrap();
            peer.is_ready() && peer.members().size() == self.peers.len()
        })
    }

    /// The greatest number of writes that a replica has.
    fn writes(&self) -> u64 {
        let store = |id: &NodeId| self.world.nodes[*id].peer().unwrap().replica().store();
        self.peers.iter().map(|id| store(id).context().total()).max().unwrap()
    }
}

fn assert_a_slow_machine_makes_no_further_work(start: Start) {
    let members = from_env("RUMORMILL_CROWD").unwrap_or(quick_or_deep(100, 1_000)) as u32;
    let outcomes = for_all(0..2, |place| {
        let machine = [Machine::Fast, Machine::Slow][place as usize];
        let mut fleet = Fleet::new(members, start);
        let took = fleet.start(machine, Watch::default());
        let watch = fleet.world.watch.as_ref().unwrap();
        println!("{machine:?}: ready after {took:?}, connections {:?}", watch.dials);
        assert!(took.is_some(), "{machine:?}: {:?}", watch.lines);
        let denied = fleet.world.logged("registration denied");
        assert!(denied <= fleet.early_rejections, "{machine:?}: {denied} joins were denied");
        assert_eq!(fleet.world.logged("dead-node committed"), 0, "{machine:?}");
        (watch.connections(), fleet.writes())
    });
    let [(fast, fast_writes), (slow, slow_writes)] = outcomes[..] else { unreachable!() };
    assert!(2 * slow <= 3 * fast, "{slow} connections instead of {fast}");
    // The oldest replicas may each make a seal. The others make none.
    assert!(slow_writes <= fast_writes + 3, "{slow_writes} writes instead of {fast_writes}");
}

#[test]
fn a_slow_start_opens_at_most_half_as_many_connections_again_as_a_fast_one() {
    assert_a_slow_machine_makes_no_further_work(Start::First);
}

#[test]
fn the_same_holds_for_a_restart_with_data() {
    assert_a_slow_machine_makes_no_further_work(Start::WithData);
}

fn is_ready(load: &Workload, id: NodeId) -> bool {
    load.world.nodes[id].peer().unwrap().is_ready()
}

fn dials(load: &Workload, kind: &str) -> u64 {
    load.world.watch.as_ref().unwrap().dials.get(kind).copied().unwrap_or(0)
}

/// Keeps some processes from running for a while.
fn pause(load: &mut Workload, nodes: &[NodeId], time: Duration) {
    nodes.iter().for_each(|id| load.world.hang(*id));
    load.run_for(time);
    nodes.iter().for_each(|id| load.world.resume(*id));
}

#[test]
fn a_join_waits_for_a_peer_that_is_only_slow() {
    let mut load = Workload::new(NUMBER, 3, 3);
    load.world.conditions.latency = Delay::exactly(STEP / 10);
    let id = load.add_peer();
    load.run_until(SECOND, |load| load.logged("registration proposed") > 0).unwrap();
    load.world.hang(id);
    load.run_for(8 * SECOND);
    load.world.resume(id);
    assert!(load.run_until(SECOND, |load| is_ready(load, id)).is_some());
    assert_eq!(load.logged("registration rejected"), 0);
    assert_eq!(dials(&load, "Seed Probe"), 3);

    // The seeds have taken the delay for distance. It must not put off the member's death.
    load.run_for(30 * SECOND);
    let removal = |load: &mut Workload, id| {
        let before = load.logged("dead-node committed");
        load.world.hang(id);
        load.run_until(60 * SECOND, |load| load.logged("dead-node committed") == before + 3)
            .unwrap()
    };
    let other = load.peers[2];
    let (slow, usual) = (removal(&mut load, id), removal(&mut load, other));
    assert!(slow < usual + 5 * SECOND, "{slow:?} instead of {usual:?}");
}

#[test]
fn a_starting_peer_keeps_its_place_in_the_queues_of_busy_seeds() {
    let mut load = Workload::new(NUMBER, 3, 1);
    load.crash(load.peers[0]);
    load.run_for(30 * SECOND);
    (0..3).for_each(|seed| load.world.hang(seed));
    let id = load.add_peer();
    load.run_for(150 * SECOND);
    assert_eq!(load.logged("not registered yet"), 1);
    (0..3).for_each(|seed| load.world.resume(seed));
    assert!(load.run_until(2 * SECOND, |load| is_ready(load, id)).is_some());
    assert_eq!(dials(&load, "Peer Membership"), 3);
}

#[test]
fn seeds_that_pause_together_stay_connected() {
    let mut load = Workload::new(NUMBER, 3, 1);
    pause(&mut load, &[0, 1, 2], 20 * SECOND);
    load.run_for(10 * SECOND);
    assert_eq!(load.logged("seed lost"), 0);
}

#[test]
fn only_a_large_fleet_on_busy_machines_keeps_its_connections_to_slow_seeds() {
    let new_connections = |size, is_busy| {
        let mut load = Workload::new(NUMBER, 3, size);
        load.run_for(30 * SECOND);
        let (before, peers) = (dials(&load, "Peer Membership"), load.peers.clone());
        if is_busy {
            pause(&mut load, &peers, 6 * SECOND);
        }
        pause(&mut load, &[0, 1, 2], 25 * SECOND);
        dials(&load, "Peer Membership") - before
    };
    assert_eq!(new_connections(17, true), 0);
    assert!(new_connections(17, false) >= 3 * 17 && new_connections(16, true) >= 3 * 16);
}

#[test]
fn a_peer_searches_for_a_near_member_only_once_its_own_delays_have_faded() {
    let one_way = [[0, 40, 40], [40, 0, 40], [40, 40, 0]].map(|row| row.map(Duration::from_millis));
    let of = [vec![0; 3 + 8], vec![1]].concat();
    let mut load = Workload::apart(NUMBER, 3, 8, Some(Regions { of, one_way, loss: 0.0 }));
    let far = load.add_peer();
    load.run_until(10 * SECOND, |load| is_ready(load, far)).unwrap();
    pause(&mut load, &[far], 6 * SECOND);
    let waited = load.run_until(90 * SECOND, |load| dials(load, "Near") > 0).unwrap();
    assert!((75 * SECOND..90 * SECOND).contains(&waited), "{waited:?}");
}

#[test]
fn the_wait_for_a_hung_seed_does_not_delay_a_registration_at_the_others() {
    let mut load = Workload::new(NUMBER, 3, 1);
    load.world.disks_survive = true;
    load.world.hang(0);
    load.crash(1);
    let id = load.add_peer();
    load.run_for(20 * SECOND);
    load.world.start(1);
    assert!(load.run_until(10 * SECOND, |load| is_ready(load, id)).is_some());
}

#[test]
fn seeds_do_not_vote_on_members_that_are_still_returning_after_a_power_cut() {
    let Fleet { mut world, seeds, peers, .. } = Fleet::new(60, Start::WithData);
    world.watch = Some(Box::default());
    seeds.iter().for_each(|id| world.start(*id));
    // The older half returns at once, and the others in order, so that no peer misses its
    // neighbours. The youngest stays away.
    let mut returning = peers.clone();
    let registry = world.nodes[seeds[0]].seed().unwrap().registry();
    returning.sort_by_key(|id| {
        let addr = world.nodes[*id].addr;
        (registry.alive(&addr).unwrap().at, addr)
    });
    returning.pop();
    returning.drain(..peers.len() / 2).for_each(|id| world.start(id));
    for id in returning {
        world.start(id);
        world.run_for(2 * STEP);
    }
    let early = world.logged("dead-node committed") / 3;
    assert!(early <= 5, "{early} deaths; only the peers' random probes may cause a few");
    world.run_for(10 * SECOND);
    assert_eq!(world.nodes[seeds[0]].seed().unwrap().registry().size(), peers.len() - 1);
}

#[test]
fn a_join_that_cannot_succeed_is_denied() {
    let time_to_denial = |fault: fn(&mut World)| {
        let mut load = Workload::new(NUMBER, 3, 1);
        fault(&mut load.world);
        load.add_peer();
        load.run_until(60 * SECOND, |load| load.logged("registration denied") > 0).unwrap()
    };
    let behind_a_firewall = time_to_denial(|world| {
        world.conditions.unaccepting =
            Some(Unaccepting { node: world.nodes.len(), error: OpenError::TimedOut });
    });
    assert!(behind_a_firewall < 2 * SECOND, "{behind_a_firewall:?}");
    let without_quorum = time_to_denial(|world| [1, 2].into_iter().for_each(|id| world.crash(id)));
    assert!(without_quorum < SECOND, "{without_quorum:?}");
    let while_seeds_hang = time_to_denial(|world| [1, 2].into_iter().for_each(|id| world.hang(id)));
    assert!(while_seeds_hang < 10 * SECOND, "{while_seeds_hang:?}");
}

#[test]
fn an_old_member_that_never_gets_the_data_keeps_no_other_from_being_ready() {
    for_all(0..3, |rank| {
        let mut load = Workload::new(NUMBER, 3, 24);
        (load.world.checks, load.world.disks_survive) = (None, true);
        let mut others = load.peers.clone();
        let stuck = others.remove(rank as usize);
        load.world.conditions.black_hole = 1 << stuck;
        load.offer(others[5], &Job::Write(value(100_000)), 1, Duration::ZERO);
        load.run_for(2 * SECOND);
        let all = 0..load.world.nodes.len();
        all.clone().for_each(|id| load.crash(id));
        load.run_for(SECOND);
        all.for_each(|id| load.world.start(id));
        let took = load.run_until(15 * SECOND, |load| others.iter().all(|id| is_ready(load, *id)));
        assert!(took.is_some() && !is_ready(&load, stuck), "rank {rank}: {took:?}");
    });
}
