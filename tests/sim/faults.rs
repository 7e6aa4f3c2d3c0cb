//! Random faults of a run: crashes, partitions, hanging processes, bad networks.
//!
//! At most a minority of the seeds is without its disk at the same time; a seed counts as such
//! until it votes again. With more losses the network could keep no promise.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rumormill::proto::base::address::Addr;
use rumormill::proto::base::sorted::{SortedMap, SortedSet};
use rumormill::proto::base::time::Time;
use rumormill::proto::kv::request::Request;
use rumormill::proto::kv::value::Value;
use rumormill::proto::kv::write::Edit;
use rumormill::proto::machine::commands::PeerCommand;
use rumormill::proto::membership::change::BootstrapStage;

use super::conditions::{Conditions, Delay};
use super::node::{Kind, NodeId, State};
use super::stores::ReplicaDisk;
use super::world::World;

/// The fewest peers that run at any time.
const FEWEST: usize = 3;

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// How a fault ends.
#[derive(Clone, Copy, Debug)]
enum Undo {
    Start(NodeId),
    Resume(NodeId),
    Heal,
}

/// The generator of faults.
pub struct FaultInjector {
    rng: SmallRng,
    /// The weight of each kind of fault, in the order of [`FaultInjector::strike`].
    weights: Vec<u32>,
    undo: Vec<(Time, Undo)>,
    pub seeds: Vec<NodeId>,
    leaving: SortedSet<NodeId>,
    /// An earlier copy of some peers' disks.
    backups: SortedMap<NodeId, ReplicaDisk>,
    tokens: u64,
    /// The token of the last request of each client of the store.
    clients: [u64; CLIENTS],
    /// A node that is always started at the end, because others need it.
    pub anchor: Option<NodeId>,
}

const KINDS: usize = 14;

/// Keys of the store. There are few, so that writes conflict.
const KEYS: [&str; 4] = ["a", "b", "c", "d"];

/// Clients of the store. Each one sends the metadata of its earlier answers.
const CLIENTS: usize = 4;

impl FaultInjector {
    pub fn new(number: u64, seeds: Vec<NodeId>) -> Self {
        let mut rng = SmallRng::seed_from_u64(number ^ 0x7472_6f75_626c_6521);
        // Each run has its own mixture, in which some kinds of faults are missing.
        let weights = (0..KINDS).map(|_| *[0, 1, 1, 2, 5].choose(&mut rng).unwrap_or(&1)).collect();
        Self {
            rng,
            weights,
            undo: Vec::new(),
            seeds,
            leaving: SortedSet::new(),
            backups: SortedMap::new(),
            tokens: 0,
            clients: [0; CLIENTS],
            anchor: None,
        }
    }

    /// Injects faults until `until`.
    pub fn inject_until(&mut self, world: &mut World, until: Time) {
        let pause = ms(self.rng.random_range(150..1_500));
        let mut next = world.now;
        while world.now < until {
            let at = self.undo.iter().map(|(at, _)| *at).fold(next, Time::min).min(until);
            world.run_until(at);
            self.relent(world);
            if world.now >= next {
                self.strike(world);
                next = world.now + self.rng.random_range(Duration::ZERO..pause * 2);
            }
        }
    }

    /// Ends the faults that are due, and injects another one with this probability. It takes the
    /// place of [`inject_until`](Self::inject_until) if the caller has steps of its own.
    pub fn step(&mut self, world: &mut World, probability: f64) {
        self.relent(world);
        if self.rng.random_bool(probability) {
            self.strike(world);
        }
    }

    /// Ends all faults. The network must heal afterwards.
    pub fn end(&mut self, world: &mut World) {
        self.undo.retain(|(_, undo)| matches!(undo, Undo::Start(_)));
        while !world.conditions.cuts.is_empty() {
            world.heal();
        }
        world.conditions = Conditions::default();
        for id in 0..world.nodes.len() {
            world.resume(id);
        }
        for id in self.seeds.clone() {
            self.start(world, id);
        }
        for id in 0..world.nodes.len() {
            let due =
                self.undo.iter().any(|(_, undo)| matches!(undo, Undo::Start(up) if *up == id));
            let due = due || self.anchor == Some(id);
            if world.nodes[id].is_peer() && (due || self.running(world).len() < FEWEST) {
                self.start(world, id);
            }
        }
        self.undo.clear();
    }

    /// Lets each peer publish once more. A network that only seems to have healed does not deliver
    /// all of these messages.
    pub fn publish_at_all(&mut self, world: &mut World) {
        for id in world.peers_up() {
            self.publish(world, id);
            self.ask_store(world, id);
        }
    }

    fn relent(&mut self, world: &mut World) {
        let now = world.now;
        let due: Vec<Undo> =
            self.undo.iter().filter(|(at, _)| *at <= now).map(|(_, undo)| *undo).collect();
        self.undo.retain(|(at, _)| *at > now);
        for undo in due {
            match undo {
                Undo::Start(id) => self.start(world, id),
                Undo::Resume(id) => world.resume(id),
                Undo::Heal => world.heal(),
            }
        }
    }

    fn later(&mut self, world: &World, millis: std::ops::Range<u64>, undo: Undo) {
        let at = world.now + ms(self.rng.random_range(millis));
        self.undo.push((at, undo));
    }

    fn start(&mut self, world: &mut World, id: NodeId) {
        if world.nodes[id].state == State::Down && world.nodes[id].is_listed() {
            if world.nodes[id].life > 0 {
                world.tally.one("restarts");
            }
            self.leaving.remove(&id);
            world.start(id);
        }
    }

    /// Peers that run and are not about to leave.
    fn running(&self, world: &World) -> Vec<NodeId> {
        let mut peers: Vec<NodeId> = (0..world.nodes.len())
            .filter(|id| world.nodes[*id].is_peer() && world.nodes[*id].state != State::Down)
            .collect();
        peers.retain(|id| !self.leaving.contains(id));
        peers
    }

    fn a_peer(&mut self, world: &World) -> Option<NodeId> {
        self.running(world).choose(&mut self.rng).copied()
    }

    /// A peer that may stop without leaving too few.
    fn a_spare_peer(&mut self, world: &World) -> Option<NodeId> {
        let running = self.running(world);
        if running.len() <= FEWEST { None } else { running.choose(&mut self.rng).copied() }
    }

    fn strike(&mut self, world: &mut World) {
        let total: u32 = self.weights.iter().sum();
        let mut drawn = self.rng.random_range(0..total.max(1));
        let kind = self.weights.iter().position(|weight| {
            let hit = drawn < *weight;
            drawn = drawn.saturating_sub(*weight);
            hit
        });
        match kind {
            Some(0) => self.change_conditions(world),
            Some(1) => self.cut(world),
            Some(2) => {
                let Some(id) = self.a_spare_peer(world) else { return };
                world.tally.one("crashes");
                world.crash(id);
                if self.rng.random_bool(0.2) {
                    world.lose_replica_disk(id);
                }
                if self.rng.random_bool(0.7) {
                    self.later(world, 1..8_000, Undo::Start(id));
                }
            }
            Some(3) => self.crash_a_seed(world),
            Some(4) => {
                let id = self.rng.random_range(0..world.nodes.len());
                if world.nodes[id].is_up() {
                    world.tally.one("hangs");
                    world.hang(id);
                    self.later(world, 200..8_000, Undo::Resume(id));
                }
            }
            Some(5) => {
                let Some(id) = self.a_spare_peer(world) else { return };
                self.leaving.insert(id);
                world.tally.one("leaves asked for");
                world.command(id, PeerCommand::Leave);
                if self.rng.random_bool(0.4) {
                    self.later(world, 3_000..9_000, Undo::Start(id));
                }
            }
            Some(6) => {
                let Some(id) = self.a_peer(world) else { return };
                self.publish(world, id);
            }
            Some(7) => self.congest(world),
            Some(8) => {
                let Some(id) = self.a_peer(world) else { return };
                let links = world.links_of(id);
                if let Some(link) = links.choose(&mut self.rng) {
                    world.tally.one("links broken");
                    world.break_link(*link);
                }
            }
            Some(9) => {
                let fresh: Vec<NodeId> = (0..world.nodes.len())
                    .filter(|id| world.nodes[*id].is_peer() && world.nodes[*id].life == 0)
                    .collect();
                if let Some(id) = fresh.first() {
                    world.start(*id);
                }
            }
            Some(10) => {
                for _ in 0..self.rng.random_range(1..=5) {
                    let Some(id) = self.a_peer(world) else { return };
                    self.ask_store(world, id);
                }
            }
            Some(11) => self.cut_power(world),
            Some(12) => {
                let Some(id) = self.a_peer(world) else { return };
                for _ in 0..self.rng.random_range(2..=12) {
                    self.publish(world, id);
                }
            }
            _ => {
                // The restart is so fast that perhaps no node notices. But it takes at least a
                // millisecond, the unit of incarnations.
                let Some(id) = self.a_peer(world) else { return };
                world.tally.one("crashes");
                world.crash(id);
                self.later(world, 3..50, Undo::Start(id));
            }
        }
    }

    /// Ends a peer right after some writes, without closing its connections. It returns within
    /// seconds: with its disk, an old copy of it, or none.
    fn cut_power(&mut self, world: &mut World) {
        let Some(id) = self.a_spare_peer(world) else { return };
        if world.conditions.cuts.len() >= 2 {
            return;
        }
        let backup = world.copy_replica_disk(id);
        let backup = self.backups.insert(id, backup.clone()).unwrap_or(backup);
        for _ in 0..self.rng.random_range(0..=3) {
            self.ask_store(world, id);
        }
        world.run_for(ms(self.rng.random_range(0..120)));
        if world.nodes[id].state == State::Down {
            return;
        }
        world.tally.one("power cuts");
        world.cut(1 << id);
        world.crash(id);
        match self.rng.random_range(0..3) {
            0 => world.lose_replica_disk(id),
            1 => world.restore_replica_disk(id, backup),
            _ => {}
        }
        let back = world.now + ms(self.rng.random_range(500..5_000));
        self.undo.extend([(back, Undo::Heal), (back, Undo::Start(id))]);
    }

    fn publish(&mut self, world: &mut World, id: NodeId) {
        self.tokens += 1;
        let payload = Bytes::from(format!("payload {}", self.tokens));
        world.command(id, PeerCommand::Publish { token: self.tokens, payload });
    }

    /// A client reads or writes at some replica, mostly with the metadata of another one.
    fn ask_store(&mut self, world: &mut World, id: NodeId) {
        self.tokens += 1;
        let token = self.tokens;
        let key: Arc<str> = (*KEYS.choose(&mut self.rng).unwrap_or(&"a")).into();
        let value = Value::new(&token.into()).expect("a number is a value");
        let mut keys = vec![key.clone()];
        let request = match self.rng.random_range(0..12) {
            0..=2 => Request::Get(key),
            3..=4 => Request::delete(key),
            5..=6 => {
                keys = KEYS.iter().map(|key| Arc::from(*key)).collect();
                keys.retain(|_| self.rng.random_bool(0.7));
                let edits = keys.iter().map(|key| {
                    let value = self.rng.random_bool(0.7).then(|| value.clone());
                    Edit { key: key.clone(), value }
                });
                Request::All(edits.collect())
            }
            _ => Request::put(key, value),
        };
        let client = self.rng.random_range(0..CLIENTS);
        let before = self.clients[client];
        let seen = match self.rng.random_bool(0.8) {
            true => world.sessions.get(&before).cloned(),
            false => None,
        };
        self.clients[client] = token;
        if let Some(checks) = &mut world.checks {
            checks.stores.asks(token, keys, seen.is_some().then_some(before));
        }
        world.command(id, PeerCommand::Store { token, request, seen });
    }

    fn change_conditions(&mut self, world: &mut World) {
        let rng = &mut self.rng;
        let latencies = [(1, 2), (1, 20), (20, 80), (1, 200)];
        let (low, high) = *latencies.choose(rng).unwrap_or(&(1, 2));
        world.conditions.latency = Delay::between(ms(low), ms(high));
        world.conditions.disk = Delay::between(ms(0), ms(*[1, 5, 60].choose(rng).unwrap_or(&1)));
        world.conditions.loss = *[0.0, 0.0, 0.01, 0.05, 0.15].choose(rng).unwrap_or(&0.0);
        world.conditions.twice = *[0.0, 0.0, 0.05].choose(rng).unwrap_or(&0.0);
        world.conditions.overtaken = *[0.0, 0.0, 0.05, 0.2].choose(rng).unwrap_or(&0.0);
    }

    fn cut(&mut self, world: &mut World) {
        if world.conditions.cuts.len() >= 2 {
            return;
        }
        let all = world.nodes.len();
        let side = if self.rng.random() {
            1 << self.rng.random_range(0..all) // one node alone
        } else {
            self.rng.random_range(1..(1_u64 << all) - 1)
        };
        world.cut(side);
        self.later(world, 300..10_000, Undo::Heal);
    }

    fn crash_a_seed(&mut self, world: &mut World) {
        let all = self.seeds.clone();
        if world.disks_survive && self.rng.random_bool(0.2) {
            world.tally.one("all seeds crashed");
            for id in all {
                world.crash(id);
                self.later(world, 200..8_000, Undo::Start(id));
            }
            return;
        }
        let Some(id) = self.seeds.choose(&mut self.rng).copied() else { return };
        let loses = !world.disks_survive || self.rng.random_bool(0.4);
        if world.nodes[id].state == State::Down || loses && !self.may_lose_disk(world, id) {
            return;
        }
        world.tally.one("seed crashes");
        world.crash(id);
        if loses && world.disks_survive {
            world.lose_disk(id);
        }
        self.later(world, 200..8_000, Undo::Start(id));
    }

    /// True if a seed has a disk with the confirmed registrations.
    pub fn has_disk(&self, world: &World, seed: &Addr) -> bool {
        let disk = world.places.get(seed).and_then(|id| world.disks.get(id));
        disk.is_some_and(|disk| disk.kept.standing == BootstrapStage::Voting)
    }

    /// True if this seed may lose its disk too: of every seed list that a node may follow, only a
    /// minority may be without disks.
    fn may_lose_disk(&self, world: &World, id: NodeId) -> bool {
        let whose = world.nodes[id].addr;
        let configs = world.nodes.iter().filter_map(|node| match &node.kind {
            Kind::Seed(config) => Some(config.network.seeds()),
            Kind::Peer(_) | Kind::Script => None,
        });
        let running = world.nodes.iter().filter_map(|node| node.seed());
        let in_force = running.map(|seed| &seed.seed_list().seeds[..]);
        // An accepted list may come into force at any moment, whatever the CONFIGs contain.
        let vows = world.disks.values().filter_map(|disk| disk.kept.lists.vow.accepted.as_ref());
        let mut lists = configs.chain(in_force).chain(vows.map(|(_, list)| &list.seeds[..]));
        let is_lost = |seed: &&Addr| **seed == whose || !self.has_disk(world, seed);
        lists.all(|list| {
            !list.contains(&whose) || list.iter().filter(is_lost).count() <= (list.len() - 1) / 2
        })
    }

    fn congest(&mut self, world: &mut World) {
        let Some(id) = self.a_peer(world) else { return };
        let conns = world.open_conns(id);
        if let Some(conn) = conns.choose(&mut self.rng) {
            world.tally.one("congestions");
            let relieved_after = ms(self.rng.random_range(100..2_000));
            world.congest(id, *conn, relieved_after);
        }
    }
}
