//! The healthy part of a network goes on working, whatever stays broken (invariant 15).
//!
//! The method is that of TigerBeetle's "Simulation Testing For Liveness" (2023). After random
//! faults, a run draws a *core*: a quorum of seeds, and some peers that have the data. Only the
//! core is healed. Each other node stays broken in a way of its own, and no operator helps.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

use super::chaos::{for_all, must_cover, numbers, panic_message};
use super::conditions::{Delay, Traffic};
use super::deployment::{Deployment, Listing, STEP, Trouble};
use super::faults::FaultInjector;
use super::node::{NodeId, State};
use super::tally::Tally;

const SECOND: Duration = Duration::from_secs(1);
/// The time within which the core has to work, as docs/CONTRACT.md states it.
const WORKS_WITHIN: Duration = Duration::from_secs(60);
/// Time after that for which it has to keep working.
const WATCHED: Duration = Duration::from_secs(30);
/// Longest time that a write or a message may take, and a program may wait for its turn, in a core
/// that works.
const LAG: Duration = Duration::from_secs(10);

const TROUBLES: [(Trouble, &str); 7] = [
    (Trouble::Frozen, "frozen nodes"),
    (Trouble::FullVolume, "full volumes"),
    (Trouble::HungDisk, "hung disks"),
    (Trouble::CannotSend, "nodes that cannot send"),
    (Trouble::CannotReceive, "nodes that cannot receive"),
    (Trouble::LosesBytes, "nodes that lose all bytes"),
    (Trouble::HeavyLoss, "nodes with a heavy loss"),
];
const REPLACED: &str = "seeds replaced while they hang";
const RESTARTED: &str = "restarts of the core";

/// Runs until the core has worked for [`WATCHED`] or has missed its time. Returns the time after
/// which it worked, or else what it was waiting for.
pub fn time_to_work(net: &mut Deployment, core: &[NodeId]) -> Result<Duration, String> {
    let began = net.world.now;
    net.services.audience = core.iter().copied().filter(|id| net.peers.contains(id)).collect();
    let mut took = Duration::ZERO;
    while net.world.now < began + WORKS_WITHIN + WATCHED {
        net.run_for(STEP);
        let obstacle = core.iter().find_map(|id| net.obstacle(*id));
        if let Some(obstacle) = obstacle.or_else(|| net.services.overdue(&net.world, LAG)) {
            took = net.world.now.since(began);
            if took > WORKS_WITHIN {
                return Err(format!("after {took:?} {obstacle}"));
            }
        }
    }
    Ok(took)
}

struct Run {
    net: Deployment,
    rng: SmallRng,
    listing: Listing,
}

impl Run {
    fn new(number: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(number ^ 0x6c69_7665);
        let seeds = *[0, 3, 3, 3, 5].choose(&mut rng).unwrap();
        let listing = if rng.random() { Listing::Names } else { Listing::Addresses };
        let peers = if rng.random_bool(0.1) { 20 } else { rng.random_range(4..=10) };
        let mut net = Deployment::new(number, seeds, listing, peers);
        for id in net.peers.clone() {
            net.services.add_poster(id);
            if seeds > 0 && rng.random_bool(3.0 / peers as f64) {
                net.services.add_worker(id);
            }
        }
        Self { net, rng, listing }
    }

    /// Injects the faults of the other random runs, perhaps with a minute in which the whole
    /// network loses packets.
    fn disturb(&mut self, number: u64) -> FaultInjector {
        let mut injector = FaultInjector::new(number, self.net.seeds.clone());
        let mut time = self.rng.random_range(10..30) * SECOND;
        let loss = [(1.0, true), (0.7, false)].choose(&mut self.rng).unwrap();
        if self.rng.random_bool(0.3) {
            self.net.lose_packets(Traffic::from_to(u64::MAX, u64::MAX), loss.0, loss.1);
            time += 40 * SECOND;
        }
        let (end, rate) = (self.net.world.now + time, self.rng.random_range(0.01..0.1));
        while self.net.world.now < end {
            injector.step(&mut self.net.world, rate);
            if self.rng.random_bool(0.005) {
                self.net.world.conditions.disk = Delay::exactly(SECOND / 5);
            }
            self.net.run_for(STEP);
        }
        injector
    }

    /// Draws a quorum of the seeds, and at least two peers. All of them have their data.
    fn draw_core(&mut self, injector: &FaultInjector) -> Option<Vec<NodeId>> {
        let (net, world) = (&self.net, &self.net.world);
        let mut seeds = net.seeds.clone();
        seeds.retain(|id| injector.has_disk(world, &world.nodes[*id].addr));
        seeds.shuffle(&mut self.rng);
        seeds.truncate(net.seeds.len() / 2 + 1);
        let mut peers = net.peers.clone();
        peers.retain(|id| {
            let node = &world.nodes[*id];
            node.is_up()
                && node.disks_lost == 0
                && !node.peer().unwrap().readiness().reason.contains("leaving")
        });
        if self.rng.random() {
            peers.shuffle(&mut self.rng);
        }
        // Without the shuffle, the oldest members are the broken ones.
        let size = self.rng.random_range(2..=peers.len().max(2));
        seeds.extend(peers.drain(peers.len().checked_sub(size)?..));
        Some(seeds)
    }

    /// Breaks each node outside of the core. Returns the peers that still run well enough to be
    /// restarted.
    fn break_others(&mut self, core: &mut [NodeId]) -> Vec<NodeId> {
        let net = &mut self.net;
        let shared = self.rng.random_bool(0.5).then(|| *TROUBLES.choose(&mut self.rng).unwrap());
        let mut restartable = Vec::new();
        for id in [net.seeds.clone(), net.peers.clone()].concat() {
            let (trouble, kind) = shared.unwrap_or(*TROUBLES.choose(&mut self.rng).unwrap());
            let is_seed = net.world.nodes[id].is_seed();
            if core.contains(&id) || net.world.nodes[id].state == State::Down {
                continue;
            } else if is_seed && trouble == Trouble::FullVolume {
                // A seed ends when a write fails.
                net.world.crash(id);
                continue;
            }
            net.break_node(id, trouble);
            net.world.tally.one(kind);
            if !is_seed && !matches!(trouble, Trouble::Frozen | Trouble::HungDisk) {
                restartable.push(id);
            }
            if trouble == Trouble::HeavyLoss {
                // Such a worker gets the lock now and then, and rightly holds the others up until
                // its writes arrive.
                net.services.end_lockers(&mut net.world, id);
            }
        }
        if self.listing == Listing::Names && !net.seeds.is_empty() && self.rng.random() {
            net.break_node(core[0], Trouble::Frozen);
            net.run_for(self.rng.random_range(0..12) * SECOND);
            core[0] = net.replace_seed(core[0]);
            net.world.tally.one(REPLACED);
        }
        restartable
    }

    /// Returns the time after which the core worked, or None if too few peers have kept their data
    /// for a core.
    fn run(&mut self, number: u64) -> Result<Option<Duration>, String> {
        let mut injector = self.disturb(number);
        injector.end(&mut self.net.world);
        self.net.world.conditions.is_orderly = true;
        let Some(mut core) = self.draw_core(&injector) else { return Ok(None) };
        let restartable = self.break_others(&mut core);
        let net = &mut self.net;
        if self.rng.random_bool(0.4) {
            net.run_for(self.rng.random_range(0..5) * SECOND);
            // The broken peers start first, and so become the oldest members again.
            let (seeds, peers): (Vec<_>, Vec<_>) =
                core.iter().partition(|id| net.seeds.contains(id));
            net.restart(&[seeds, restartable, peers].concat());
            net.world.tally.one(RESTARTED);
        }
        let healthy = *core.last().unwrap();
        let contact = net.peers.iter().position(|id| *id == healthy).unwrap();
        let newcomer = net.add_peer(&[0, contact]);
        net.services.add_poster(newcomer);
        if !net.seeds.is_empty() {
            net.services.add_leader(healthy);
            net.services.add_worker(newcomer);
        }
        core.push(newcomer);
        net.world.note(newcomer, || format!("== joins the core {core:?}"));
        time_to_work(net, &core).map(Some)
    }
}

fn run(number: u64) -> (Result<Option<Duration>, String>, Tally) {
    let mut run = Run::new(number);
    let result = catch_unwind(AssertUnwindSafe(|| run.run(number)));
    let result = result.unwrap_or_else(|panic| Err(panic_message(&*panic)));
    run.net.world.trace.write_file(&format!("liveness-{number}"));
    (result.map_err(|what| format!("number {number}: {what}")), run.net.world.tally)
}

#[test]
fn a_healthy_core_goes_on_working_whatever_stays_broken() {
    let (quick, deep) = (20, 40);
    let (mut tally, mut times, mut stuck) = (Tally::default(), Vec::new(), Vec::new());
    for (result, counts) in for_all(numbers(quick, deep), run) {
        tally.merge(&counts);
        match result {
            Ok(Some(time)) => times.push(time),
            Ok(None) => tally.one("runs without a core"),
            Err(what) => stuck.push(what),
        }
    }
    times.sort();
    println!("{tally}");
    println!(
        "worked after {:?} (median), {:?} (the slowest)",
        times.get(times.len() / 2),
        times.last()
    );
    assert!(stuck.is_empty(), "RUMORMILL_SIM_SEED repeats a number:\n{}", stuck.join("\n"));
    if must_cover(&numbers(quick, deep), quick, deep) {
        assert!(10 * tally.get("runs without a core") < times.len() as u64);
        for event in TROUBLES.map(|(_, kind)| kind).into_iter().chain([REPLACED, RESTARTED]) {
            assert!(tally.get(event) > 0, "no run has {event}");
        }
    }
}

/// In each run a peer's disk hangs. In the first two, only that peer has a needed write while the
/// others keep writing. In the rest it takes the lock, and has anchors that never reach its disk.
#[test]
#[ignore = "deep suite"]
fn a_hung_disk_holds_up_no_claim_of_the_core() {
    let numbers = [117, 457, 415, 469, 971];
    for result in for_all(0..numbers.len() as u64, |place| run(numbers[place as usize]).0) {
        assert!(result.unwrap().is_some());
    }
}
