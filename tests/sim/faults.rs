//! Random faults of a run: crashes, partitions, hanging processes, bad networks.
//!
//! At most a minority of the seeds is without its disk at the same time; a seed counts as such
//! until it votes again. With more losses the network could keep no promise.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rumormill::internals::proto::base::address::Addr;
use rumormill::internals::proto::base::time::Time;
use rumormill::internals::proto::kv::request::Request;
use rumormill::internals::proto::kv::value::Value;
use rumormill::internals::proto::kv::write::Edit;
use rumormill::internals::proto::machine::commands::PeerCommand;
use rumormill::internals::proto::membership::change::BootstrapStage;

use super::conditions::{Conditions, Delay};
use super::harmless::draw_vacancy;
use super::node::{Kind, NodeId, State};
use super::stores::ReplicaDisk;
use super::world::LEAVE;
use super::world::World;

/// The fewest peers that run at any time.
const FEWEST: usize = 3;

/// The most partitions at the same time.
const MAX_CUTS: usize = 2;

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// A kind of fault, or of work for the network, that a run can draw.
#[derive(Clone, Copy)]
enum Fault {
    NewConditions,
    Partition,
    PeerCrash,
    SeedCrash,
    Hang,
    Leave,
    Message,
    Congestion,
    BrokenLink,
    Newcomer,
    StoreRequests,
    PowerCut,
    Burst,
    QuickRestart,
    ForgottenConnections,
    GroupStop,
    NewVacancy,
}

/// Their order decides which faults a number draws.
const FAULTS: [Fault; 14] = [
    Fault::NewConditions,
    Fault::Partition,
    Fault::PeerCrash,
    Fault::SeedCrash,
    Fault::Hang,
    Fault::Leave,
    Fault::Message,
    Fault::Congestion,
    Fault::BrokenLink,
    Fault::Newcomer,
    Fault::StoreRequests,
    Fault::PowerCut,
    Fault::Burst,
    Fault::QuickRestart,
];

/// The further faults of a network without seeds.
const SEEDLESS_FAULTS: [Fault; 3] =
    [Fault::ForgottenConnections, Fault::GroupStop, Fault::NewVacancy];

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
    /// The kinds of faults, each with its weight.
    weights: Vec<(Fault, u32)>,
    /// The ends of the present faults, each with its time.
    undo: Vec<(Time, Undo)>,
    pub seeds: Vec<NodeId>,
    /// The peers that have got the command to leave since their last start.
    leaving: BTreeSet<NodeId>,
    /// An earlier copy of some peers' disks.
    backups: BTreeMap<NodeId, ReplicaDisk>,
    /// The token of the last request.
    tokens: u64,
    /// The token of the last request of each client of the store.
    clients: [u64; CLIENTS],
    /// A node that is always started at the end, because others need it.
    pub anchor: Option<NodeId>,
}

/// Keys of the store. There are few, so that writes conflict.
const KEYS: [&str; 4] = ["a", "b", "c", "d"];

/// Bytes of a value of which one message carries only one.
const LONG_VALUE: usize = 140_000;

/// Clients of the store. Each one sends the metadata of its earlier answers.
const CLIENTS: usize = 4;

/// Draws the mixture of a run, in which some of these kinds of faults are missing.
fn draw_weights(rng: &mut SmallRng, faults: &[Fault]) -> Vec<(Fault, u32)> {
    faults.iter().map(|fault| (*fault, *[0, 1, 1, 2, 5].choose(rng).unwrap_or(&1))).collect()
}

impl FaultInjector {
    pub fn new(number: u64, seeds: Vec<NodeId>) -> Self {
        let mut rng = SmallRng::seed_from_u64(number ^ 0x7472_6f75_626c_6521);
        let weights = draw_weights(&mut rng, &FAULTS);
        Self {
            rng,
            weights,
            undo: Vec::new(),
            seeds,
            leaving: BTreeSet::new(),
            backups: BTreeMap::new(),
            tokens: 0,
            clients: [0; CLIENTS],
            anchor: None,
        }
    }

    /// Lets this run also draw the faults that a network without seeds must survive.
    pub fn add_seedless_faults(&mut self) {
        self.weights.extend(draw_weights(&mut self.rng, &SEEDLESS_FAULTS));
    }

    /// Runs the world until `until`, and meanwhile injects faults and ends those that are due.
    pub fn inject_until(&mut self, world: &mut World, until: Time) {
        let mean_pause = ms(self.rng.random_range(150..1_500));
        let mut next_fault = world.now;
        while world.now < until {
            let next_step = self.undo.iter().map(|(at, _)| *at).fold(next_fault, Time::min);
            world.run_until(next_step.min(until));

            self.end_due_faults(world);
            if world.now >= next_fault {
                self.inject(world);
                next_fault = world.now + self.rng.random_range(Duration::ZERO..mean_pause * 2);
            }
        }
    }

    /// Ends the faults that are due, and injects another one with this probability. It takes the
    /// place of [`inject_until`](Self::inject_until) if the caller has steps of its own.
    pub fn step(&mut self, world: &mut World, probability: f64) {
        self.end_due_faults(world);
        if self.rng.random_bool(probability) {
            self.inject(world);
        }
    }

    /// Ends all faults. The network must heal afterwards.
    pub fn end(&mut self, world: &mut World) {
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

        // A peer starts if it was going to return, or if the network needs it. The others stay
        // down.
        for id in 0..world.nodes.len() {
            let was_to_return =
                self.undo.iter().any(|(_, undo)| matches!(undo, Undo::Start(node) if *node == id));
            let is_needed = self.anchor == Some(id) || self.running(world).len() < FEWEST;
            if world.nodes[id].is_peer() && (was_to_return || is_needed) {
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

    fn end_due_faults(&mut self, world: &mut World) {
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

    /// Lets a fault end after a random time in this range of milliseconds.
    fn later(&mut self, world: &World, millis: std::ops::Range<u64>, undo: Undo) {
        let at = world.now + ms(self.rng.random_range(millis));
        self.undo.push((at, undo));
    }

    /// Starts a node, if it is down and may run.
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
        let is_running = |id: &NodeId| {
            let node = &world.nodes[*id];
            node.is_peer() && node.state != State::Down && !self.leaving.contains(id)
        };
        (0..world.nodes.len()).filter(is_running).collect()
    }

    fn a_peer(&mut self, world: &World) -> Option<NodeId> {
        self.running(world).choose(&mut self.rng).copied()
    }

    /// A peer that may stop without leaving too few.
    fn a_spare_peer(&mut self, world: &World) -> Option<NodeId> {
        let running = self.running(world);
        if running.len() <= FEWEST { None } else { running.choose(&mut self.rng).copied() }
    }

    /// Draws a kind of fault by the weights of this run.
    fn draw_fault(&mut self) -> Fault {
        let total: u32 = self.weights.iter().map(|(_, weight)| weight).sum();
        let mut drawn = self.rng.random_range(0..total.max(1));
        for &(fault, weight) in &self.weights {
            if drawn < weight {
                return fault;
            }
            drawn -= weight;
        }

        // All weights are zero.
        Fault::QuickRestart
    }

    /// Injects one random fault. Nothing happens if the drawn kind is impossible at the moment.
    fn inject(&mut self, world: &mut World) {
        match self.draw_fault() {
            Fault::NewConditions => self.change_conditions(world),
            Fault::Partition => self.cut(world),
            Fault::PeerCrash => self.crash_a_peer(world),
            Fault::SeedCrash => self.crash_a_seed(world),
            Fault::Hang => self.hang_a_node(world),
            Fault::Leave => self.stop_a_peer(world),
            Fault::Message => {
                let Some(id) = self.a_peer(world) else { return };
                self.publish(world, id);
            }
            Fault::Congestion => self.congest(world),
            Fault::BrokenLink => self.break_a_link(world),
            Fault::Newcomer => {
                let never_started =
                    world.nodes.iter().position(|node| node.is_peer() && node.life == 0);
                if let Some(id) = never_started {
                    world.start(id);
                }
            }
            Fault::StoreRequests => {
                for _ in 0..self.rng.random_range(1..=5) {
                    let Some(id) = self.a_peer(world) else { return };
                    self.ask_store(world, id);
                }
            }
            Fault::PowerCut => self.cut_power(world),
            Fault::Burst => {
                let Some(id) = self.a_peer(world) else { return };
                for _ in 0..self.rng.random_range(2..=12) {
                    self.publish(world, id);
                }
            }
            Fault::QuickRestart => self.restart_a_peer(world),
            Fault::ForgottenConnections => world.forget_connections(),
            Fault::GroupStop => {
                for _ in 0..self.rng.random_range(2..=7) {
                    self.stop_a_peer(world);
                }
            }
            Fault::NewVacancy => {
                let id = self.rng.random_range(0..world.nodes.len());
                draw_vacancy(world, id);
            }
        }
    }

    /// Crashes a peer. It sometimes loses its disk, and mostly returns.
    fn crash_a_peer(&mut self, world: &mut World) {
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

    /// Restarts a peer so fast that perhaps no node notices.
    fn restart_a_peer(&mut self, world: &mut World) {
        let Some(id) = self.a_peer(world) else { return };
        world.tally.one("crashes");
        world.crash(id);

        // The restart takes at least a millisecond, the unit of incarnations.
        self.later(world, 3..50, Undo::Start(id));
    }

    fn hang_a_node(&mut self, world: &mut World) {
        let id = self.rng.random_range(0..world.nodes.len());
        if world.nodes[id].is_up() {
            world.tally.one("hangs");
            world.hang(id);
            self.later(world, 200..8_000, Undo::Resume(id));
        }
    }

    /// Lets a peer leave the network. It sometimes returns.
    fn stop_a_peer(&mut self, world: &mut World) {
        let Some(id) = self.a_spare_peer(world) else { return };
        self.leaving.insert(id);
        world.tally.one("leaves asked for");
        world.command(id, LEAVE);

        if self.rng.random_bool(0.4) {
            self.later(world, 3_000..9_000, Undo::Start(id));
        }
    }

    fn break_a_link(&mut self, world: &mut World) {
        let Some(id) = self.a_peer(world) else { return };
        if let Some(link) = world.links_of(id).choose(&mut self.rng) {
            world.tally.one("links broken");
            world.break_link(*link);
        }
    }

    /// Ends a peer right after some writes, without closing its connections. It returns within
    /// seconds: with its disk, an old copy of it, or none.
    fn cut_power(&mut self, world: &mut World) {
        let Some(id) = self.a_spare_peer(world) else { return };
        if world.conditions.cuts.len() >= MAX_CUTS {
            return;
        }

        // The old copy is from the peer's last power cut, or from now if this is its first one.
        let present = world.copy_replica_disk(id);
        let old_copy = self.backups.insert(id, present.clone()).unwrap_or(present);

        for _ in 0..self.rng.random_range(0..=3) {
            self.ask_store(world, id);
        }
        world.run_for(ms(self.rng.random_range(0..120)));
        if world.nodes[id].state == State::Down {
            return;
        }

        // The partition keeps the closes of its connections from the other nodes.
        world.tally.one("power cuts");
        world.cut(1 << id);
        world.crash(id);

        match self.rng.random_range(0..3) {
            0 => world.lose_replica_disk(id),
            1 => world.restore_replica_disk(id, old_copy),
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

    /// Lets a random client read or write at this peer. It mostly sends the metadata of its last
    /// answer, which another replica may have given.
    fn ask_store(&mut self, world: &mut World, id: NodeId) {
        self.tokens += 1;
        let token = self.tokens;
        let (request, keys) = self.draw_request(token);

        let client = self.rng.random_range(0..CLIENTS);
        let last_token = self.clients[client];
        self.clients[client] = token;
        let sends_metadata = self.rng.random_bool(0.8);
        let seen = if sends_metadata { world.sessions.get(&last_token).cloned() } else { None };

        if let Some(checks) = &mut world.checks {
            checks.stores.asks(token, keys, seen.is_some().then_some(last_token));
        }
        world.command(id, PeerCommand::store(token, request, seen));
    }

    /// Draws a request to the store, and returns it with its keys. A write has the token as its
    /// value.
    fn draw_request(&mut self, token: u64) -> (Request, Vec<Arc<str>>) {
        let key: Arc<str> = (*KEYS.choose(&mut self.rng).unwrap_or(&"a")).into();
        let value = Value::new(&token.into()).expect("a number is a value");

        match self.rng.random_range(0..12) {
            0..=2 => (Request::Get(key.clone()), vec![key]),
            3..=4 => (Request::delete(key.clone()), vec![key]),
            // Several keys are written or deleted at once. Some batches take several messages, so
            // that a fault can come between them.
            5..=6 => {
                let long = || Value::new(&format!("{token}{}", " ".repeat(LONG_VALUE)).into());
                let value = if token.is_multiple_of(4) { long().unwrap() } else { value };
                let mut keys: Vec<Arc<str>> = KEYS.iter().map(|key| Arc::from(*key)).collect();
                keys.retain(|_| self.rng.random_bool(0.7));
                let edits = keys.iter().map(|key| {
                    let value = self.rng.random_bool(0.7).then(|| value.clone());
                    Edit { key: key.clone(), value }
                });
                (Request::All(edits.collect()), keys)
            }
            _ => (Request::put(key.clone(), value), vec![key]),
        }
    }

    /// Draws the latency, the speed of the disks, and how often messages are lost, doubled and
    /// overtaken.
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

    /// Partitions the network for some seconds. One side is a single node, or a random set of
    /// nodes.
    fn cut(&mut self, world: &mut World) {
        if world.conditions.cuts.len() >= MAX_CUTS {
            return;
        }

        let nodes = world.nodes.len();
        let is_single_node = self.rng.random();
        let side = if is_single_node {
            1 << self.rng.random_range(0..nodes)
        } else {
            self.rng.random_range(1..(1_u64 << nodes) - 1)
        };
        world.cut(side);
        self.later(world, 300..10_000, Undo::Heal);
    }

    /// Crashes one seed, or all of them, for some seconds. A single one may lose its disk.
    fn crash_a_seed(&mut self, world: &mut World) {
        // All seeds may crash at once only if they keep their data.
        if world.disks_survive && self.rng.random_bool(0.2) {
            world.tally.one("all seeds crashed");
            for id in self.seeds.clone() {
                world.crash(id);
                self.later(world, 200..8_000, Undo::Start(id));
            }
            return;
        }

        let Some(id) = self.seeds.choose(&mut self.rng).copied() else { return };
        let loses_disk = !world.disks_survive || self.rng.random_bool(0.4);
        if world.nodes[id].state == State::Down || loses_disk && !self.may_lose_disk(world, id) {
            return;
        }

        // Where disks do not survive, the crash itself loses this one.
        world.tally.one("seed crashes");
        world.crash(id);
        if loses_disk && world.disks_survive {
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
        let configured = world.nodes.iter().filter_map(|node| match &node.kind {
            Kind::Seed(config) => Some(config.network.seeds()),
            Kind::Peer(_) | Kind::Script => None,
        });
        let running = world.nodes.iter().filter_map(|node| node.seed());
        let in_force = running.map(|seed| &seed.seed_list().seeds[..]);

        // An accepted list may come into force at any moment, whatever the CONFIGs contain.
        let vows = world.disks.values().filter_map(|disk| disk.kept.lists.vow.accepted.as_ref());
        let accepted = vows.map(|(_, list)| &list.seeds[..]);

        let addr = world.nodes[id].addr;
        let lists = configured.chain(in_force).chain(accepted);
        lists.filter(|list| list.contains(&addr)).all(|list| {
            let without_disk =
                list.iter().filter(|seed| **seed == addr || !self.has_disk(world, seed));
            without_disk.count() <= (list.len() - 1) / 2
        })
    }

    /// Fills the send queue of one connection of a peer for a while.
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
