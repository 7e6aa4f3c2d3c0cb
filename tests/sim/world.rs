//! Time, the nodes, and the queue of events.

use std::collections::HashMap;
use std::time::Duration;

use super::clients::Clients;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rumormill::net::codec::{ProtocolVersion, VERSION_13};
use rumormill::proto::base::address::Addr;
use rumormill::proto::base::identity::Identity;
use rumormill::proto::base::sorted::SortedMap;
use rumormill::proto::base::time::Time;
use rumormill::proto::base::version_vector::Seen;
use rumormill::proto::kv::request::seen_of;
use rumormill::proto::machine::commands::{ToHost, ToPeerMachine};
use rumormill::proto::machine::interface::StateMachine;
use rumormill::proto::machine::{Conn, OpenError};
use rumormill::proto::membership::seed_list::SeedList;
use rumormill::proto::message::{Envelope, Greeting, Response};
use rumormill::proto::peer::{PeerMachine, SharedMembers};
use rumormill::proto::seed::SeedMachine;

use super::bandwidth::Bandwidth;
use super::check::Checks;
use super::conditions::{Conditions, Delay, has_node};
use super::disk::{Disk, SeedState};
use super::dns::Dns;
use super::keys::{ConfigFile, SeedFiles};
use super::node::{Body, Change, Effect, Input, Kind, Node, NodeId, Script, State};
use super::processors::Processors;
use super::programs::Programs;
use super::queue::Queue;
use super::stores::ReplicaDisk;
use super::tally::Tally;
use super::trace::{Trace, shortened};
use super::versions::{old_nodes, old_version};
use super::volume::Volume;
use super::watch::Watch;
use super::wire::{Link, Side};
use rumormill::proto::base::planted::{ClaimFlaw, OrderFlaw};

/// The start time of every simulation, a day in 2026.
pub const START: Time = Time::from_millis(1_795_206_851_000);

/// The number of ticks at the same time after which a machine counts as hanging.
const MAX_SPINS: u32 = 10_000;

/// Time after which a host reports a disk that has not synced a write.
const DISK_STALL: Duration = Duration::from_secs(5);

/// An event of the simulation.
pub enum Action {
    /// A machine's timer is due.
    Wake { node: NodeId, life: u32, due: Time },
    /// A hello reaches the called host.
    Knock { link: usize, hello: Greeting },
    /// An answer reaches the caller.
    Answered { link: usize, answer: Response },
    /// A reset reaches the caller, because no process listens there.
    Unreachable { link: usize },
    /// The caller learns that the name has no address.
    Unresolved { link: usize },
    /// The caller's timeout has passed.
    GiveUp { link: usize, is_for_near: bool },
    /// The caller's host checks a patient dial.
    CheckDial { link: usize },
    /// A message reaches an end of a link.
    Frame { to: Side, message: Envelope },
    /// A part of a message reaches an end of a link.
    Part { to: Side, bytes: usize },
    /// The flows over limited links have to be updated.
    Transmit,
    /// The messages that a partition has held back are sent again.
    Resend { to: Side },
    /// The other side's close or reset reaches an end of a link.
    Close { to: Side },
    /// A link that a partition has blocked for long breaks at both ends, unless the partition ends
    /// before.
    Break { link: usize },
    /// The disk has synced a batch.
    Persisted { node: NodeId, life: u32, batch: u64 },
    /// A write has waited too long for a disk that hangs.
    DiskStalls { node: NodeId, life: u32 },
    /// The queue of a congested connection is empty again.
    Relieve { node: NodeId, life: u32, conn: Conn },
    /// A process has to take a step of a handshake, which needs a core.
    HandshakeStep { node: NodeId, next: Box<Action> },
    /// A core is free, perhaps after the slice of a process.
    CoreIsFree { after: Option<NodeId> },
}

/// The whole simulated world.
pub struct World {
    pub now: Time,
    queue: Queue,
    pub nodes: Vec<Node>,
    /// The disks of seeds.
    pub disks: SortedMap<NodeId, Disk<SeedState>>,
    /// The disks of peers.
    pub replica_disks: SortedMap<NodeId, Disk<ReplicaDisk>>,
    /// The nodes whose disks sync nothing, as bits. A write that was made meanwhile is lost.
    pub hung_disks: u64,
    /// The nodes whose disks take longer for each write, and by how much.
    pub slow_disks: SortedMap<NodeId, Duration>,
    /// The sizes of those disks that have one.
    pub(super) volumes: SortedMap<NodeId, Volume>,
    /// The lineage and the neighbours that each peer had at its last end, unless it has lost its
    /// disk.
    peer_files: SortedMap<NodeId, (String, Vec<Addr>)>,
    /// True if a peer without seeds dials the neighbours of its last run.
    pub keeps_neighbours: bool,
    /// True if disks survive crashes.
    pub disks_survive: bool,
    /// True if links are encrypted, so that every process has an identity.
    pub keyed: bool,
    /// True if a seed that loses its disk gets its old identity back.
    pub keeps_identities: bool,
    /// The identities that the operator has written into the CONFIG of the seeds.
    pub(super) named: SortedMap<Addr, Identity>,
    /// True if the CONFIG of the peers has these identities too.
    pub tells_peers: bool,
    /// What each node knew about the seeds at its last end.
    pub(super) seed_files: SortedMap<NodeId, SeedFiles>,
    pub(super) places: HashMap<Addr, NodeId>,
    pub dns: Dns,
    pub(super) links: Vec<Link>,
    pub conditions: Conditions,
    /// The limits of the links, or `None` if messages take no time to send.
    pub(super) bandwidth: Option<Box<Bandwidth>>,
    /// The cores that all nodes share, or `None` if a turn takes no time.
    pub processors: Option<Box<Processors>>,
    /// The nodes that speak only an earlier protocol version, as bits, and that version.
    pub old_nodes: u64,
    pub old_version: ProtocolVersion,
    pub rng: SmallRng,
    /// The checker of every step, or `None` where only the shape of the network matters.
    pub checks: Option<Box<Checks>>,
    pub trace: Trace,
    /// Records for a spectator, if there is one.
    pub watch: Option<Box<Watch>>,
    /// The replies of all peers that a test has not taken yet, if it wants them.
    pub replies: Option<Vec<(Time, NodeId, ToHost)>>,
    pub tally: Tally,
    /// The version vectors that clients of the store were given, by the token of their last
    /// request.
    pub sessions: SortedMap<u64, Seen>,
    /// One member list that all peers share, if set. It saves the memory that many peers need.
    pub shared: Option<SharedMembers>,
    /// The programs that claim names, if there are any.
    pub programs: Option<Programs>,
    /// The programs that use several features together, if there are any.
    pub clients: Option<Box<Clients>>,
    claim_flaw: ClaimFlaw,
    order_flaw: OrderFlaw,
    effects: Vec<Effect>,
}

impl World {
    /// An empty world. Every random choice in it follows from `number`.
    pub fn new(number: u64) -> Self {
        Self {
            now: START,
            queue: Queue::default(),
            nodes: Vec::new(),
            disks: SortedMap::new(),
            replica_disks: SortedMap::new(),
            hung_disks: 0,
            slow_disks: SortedMap::new(),
            volumes: SortedMap::new(),
            peer_files: SortedMap::new(),
            keeps_neighbours: false,
            disks_survive: false,
            keyed: false,
            keeps_identities: false,
            named: SortedMap::new(),
            tells_peers: true,
            seed_files: SortedMap::new(),
            places: HashMap::new(),
            dns: Dns::default(),
            links: Vec::new(),
            conditions: Conditions::default(),
            bandwidth: None,
            processors: None,
            old_nodes: old_nodes(number),
            old_version: old_version(number),
            rng: SmallRng::seed_from_u64(number),
            checks: None,
            trace: Trace::new(START),
            watch: None,
            replies: None,
            tally: Tally::default(),
            sessions: SortedMap::new(),
            shared: None,
            programs: None,
            clients: None,
            claim_flaw: ClaimFlaw::None,
            order_flaw: OrderFlaw::None,
            effects: Vec::new(),
        }
    }

    /// Adds a node, which does not run yet. It takes the address from any earlier node.
    pub fn add(&mut self, addr: Addr, kind: Kind) -> NodeId {
        self.places.insert(addr, self.nodes.len());
        self.nodes.push(Node::new(addr, kind));
        self.nodes.len() - 1
    }

    /// Adds and starts a process that a test has written.
    pub fn add_script(&mut self, addr: Addr, machine: Box<Script>) -> NodeId {
        let node = self.add(addr, Kind::Script);
        self.launch(node, Body::Script(machine));
        node
    }

    pub fn schedule(&mut self, at: Time, action: Action) {
        self.queue.push(at.max(self.now), action);
    }

    /// Runs all events up to and including `until`.
    pub fn run_until(&mut self, until: Time) {
        while let Some((at, action)) = self.queue.pop_until(until) {
            self.now = at;
            self.act(action);
            self.run_clients();
        }
        self.now = until.max(self.now);
    }

    /// How often any node has logged these words since the watch began.
    pub fn logged(&self, words: &str) -> u64 {
        self.watch.as_ref().and_then(|watch| watch.lines.get(words).copied()).unwrap_or(0)
    }

    pub fn run_for(&mut self, time: Duration) {
        self.run_until(self.now + time);
    }

    fn act(&mut self, action: Action) {
        match action {
            Action::Wake { node, life, due } => self.wake(node, life, due),
            Action::Persisted { node, life, batch } => {
                if self.nodes[node].life == life {
                    if self.nodes[node].is_seed() {
                        self.disks.entry(node).or_default().sync(batch);
                        self.check_disks();
                    } else {
                        self.replica_disks.entry(node).or_default().sync(batch);
                        self.report_room(node);
                    }
                    if let Some(took) = self.slow_disks.get(&node) {
                        self.give(node, Input::DiskSynced(*took));
                    }
                    self.give(node, Input::Persisted { batch });
                }
            }
            Action::DiskStalls { node, life } => {
                if self.nodes[node].life == life
                    && !std::mem::replace(&mut self.nodes[node].has_stalled, true)
                {
                    self.give(node, Input::DiskStalled(true));
                }
            }
            Action::Relieve { node, life, conn } => {
                if self.nodes[node].life == life && self.nodes[node].conns.contains_key(&conn) {
                    self.give(node, Input::Relieved { conn });
                }
            }
            Action::Knock { link, hello } => self.knock(link, hello),
            Action::Answered { link, answer } => self.answered(link, answer),
            Action::Unreachable { link } => self.fail_if_calling(link, OpenError::Unreachable),
            Action::Unresolved { link } => self.fail_if_calling(link, OpenError::Unresolved),
            Action::GiveUp { link, is_for_near } => self.give_up(link, is_for_near),
            Action::CheckDial { link } => self.check_dial(link),
            Action::Frame { to, message } => self.arrive(to, message),
            Action::Part { to, bytes } => self.part_arrives(to, bytes),
            Action::Transmit => self.transmit(),
            Action::Resend { to } => self.resend(to),
            Action::Close { to } => self.close_arrives(to),
            Action::Break { link } => self.break_if_cut(link),
            Action::HandshakeStep { node, next } => self.queue_handshake_step(node, next),
            Action::CoreIsFree { after } => self.core_is_free(after),
        }
    }

    /// Starts a process on a node that is down.
    pub fn start(&mut self, id: NodeId) {
        let rng_seed = self.rng.random();
        let signer = self.signer(id);
        let Some(ConfigFile { network, .. }) = self.read_config(id) else { return };
        let SeedFiles { notes, pins } = self.seed_files.get(&id).cloned().unwrap_or_default();
        let body = match self.nodes[id].kind.clone() {
            Kind::Seed(mut config) => {
                config.network = network;
                let disk = self.disks.entry(id).or_default();
                let kept = disk.kept.registry.iter().map(|(peer, record)| (*peer, record.clone()));
                let mut seed = SeedMachine::new(config, rng_seed).with_claim_flaw(self.claim_flaw);
                if let Some(signer) = signer {
                    seed = seed.signing(signer, []);
                }
                let seed = seed.recalling(notes, pins);
                let founders = disk.kept.founders.iter().copied();
                let seed = seed.recovered(disk.kept.standing, founders, kept);
                let seed = seed.with_claims(disk.kept.claims.values().cloned());
                let seed = seed
                    .with_last_holders(disk.kept.last_holders.clone(), disk.kept.missed_holders);
                Body::Seed(Box::new(seed.with_lists(disk.kept.lists.clone())))
            }
            Kind::Peer(mut config) => {
                let has_seeds = network.has_seeds();
                config.network = network;
                let store = self.replica_disks.entry(id).or_default().kept.store();
                let mut peer = PeerMachine::new(config, rng_seed)
                    .with_claim_flaw(self.claim_flaw)
                    .with_order_flaw(self.order_flaw);
                if let Some(shared) = &self.shared {
                    peer = peer.sharing(shared);
                }
                if let Some(signer) = signer {
                    peer = peer.signing(signer);
                }
                if has_seeds {
                    peer = peer.recalling(notes, pins);
                }
                let (lineage, neighbours) = self.peer_files.get(&id).cloned().unwrap_or_default();
                peer = peer.with_lineage(&lineage);
                if self.keeps_neighbours {
                    peer = peer.linked_before(neighbours);
                }
                Body::Peer(Box::new(peer.recovered(store)))
            }
            Kind::Script => return,
        };
        self.launch(id, body);
    }

    /// Plants a defect in all processes, also in those that run.
    pub fn plant(&mut self, flaw: ClaimFlaw) {
        self.plant_both(flaw, OrderFlaw::None);
    }

    pub fn plant_both(&mut self, flaw: ClaimFlaw, of_order: OrderFlaw) {
        (self.claim_flaw, self.order_flaw) = (flaw, of_order);
        for node in &mut self.nodes {
            node.body = node.body.take().map(|body| match body {
                Body::Seed(seed) => Body::Seed(Box::new(seed.with_claim_flaw(flaw))),
                Body::Peer(peer) => {
                    Body::Peer(Box::new(peer.with_claim_flaw(flaw).with_order_flaw(of_order)))
                }
                script @ Body::Script(_) => script,
            });
        }
    }

    fn launch(&mut self, id: NodeId, body: Body) {
        let node = &mut self.nodes[id];
        if node.state != State::Down {
            return;
        }
        let (life, ahead) = (node.life + 1, node.ahead);
        let (disks_lost, disk_lost_at) = (node.disks_lost, node.disk_lost_at);
        let fresh = Node::new(node.addr, node.kind.clone());
        *node = Node {
            life,
            ahead,
            disks_lost,
            disk_lost_at,
            state: State::Up,
            body: Some(body),
            ..fresh
        };
        let life = node.life;
        if let Some(checks) = &mut self.checks {
            checks.stores.has_earlier_releases |=
                self.old_nodes != 0 && self.old_version < VERSION_13;
        }
        self.note(id, || format!("== starts, life {life}"));
        self.mount_volume(id);
        self.give(id, Input::Start);
        // A host sends this once a program follows the members. Large networks have no programs,
        // and save the memory.
        if !self.nodes[id].is_seed() && (self.checks.is_some() || self.replies.is_some()) {
            self.command(id, ToPeerMachine::FollowMembers);
        }
    }

    /// Kills the process like `kill -9`. The kernel closes its connections.
    pub fn crash(&mut self, id: NodeId) {
        if self.nodes[id].state == State::Down {
            return;
        }
        self.note(id, || "== crashes".to_owned());
        self.end(id);
    }

    /// Confirmed registrations must be on enough disks.
    fn check_disks(&mut self) {
        if let Some(checks) = &mut self.checks {
            checks.disks(&self.disks);
        }
    }

    /// Replaces a seed's disk by an empty one. The seed must be down.
    pub fn lose_disk(&mut self, id: NodeId) {
        assert!(self.nodes[id].state == State::Down, "nobody takes the disk out of a running seed");
        self.note(id, || "== loses its disk".to_owned());
        self.tally.one("disks lost");
        self.disks.entry(id).or_default().lose();
        self.another_disk(id);
        self.check_disks();
    }

    /// Replaces a peer's disk by an empty one. The peer must be down.
    pub fn lose_replica_disk(&mut self, id: NodeId) {
        assert!(self.nodes[id].state == State::Down, "nobody takes the disk out of a running peer");
        self.note(id, || "== loses its disk".to_owned());
        self.tally.one("replicas lost");
        self.replica_disks.entry(id).or_default().lose();
        self.peer_files.remove(&id);
        self.another_disk(id);
    }

    /// A backup of a peer's disk.
    pub fn copy_replica_disk(&mut self, id: NodeId) -> ReplicaDisk {
        self.replica_disks.entry(id).or_default().kept.clone()
    }

    /// Replaces a peer's store by a backup. The peer must be down.
    pub fn restore_replica_disk(&mut self, id: NodeId, copy: ReplicaDisk) {
        assert!(self.nodes[id].state == State::Down, "nobody takes the disk out of a running peer");
        self.note(id, || "== gets an old copy of its disk".to_owned());
        self.tally.one("old copies restored");
        self.replica_disks.entry(id).or_default().kept = copy;
    }

    fn end(&mut self, id: NodeId) {
        self.tally_counters(id);
        if let Some(network) = self.nodes[id].network() {
            self.seed_files.entry(id).or_default().keep(network);
        }
        if let Some(peer) = self.nodes[id].peer() {
            self.peer_files.insert(id, (peer.lineage(), peer.neighbours()));
        }
        if self.nodes[id].is_seed() {
            self.disks.entry(id).or_default().crash(&mut self.rng);
        } else if self.nodes[id].is_peer() {
            let replica_disk = self.replica_disks.entry(id).or_default();
            replica_disk.crash(&mut self.rng);
            if let (Some(checks), Some(peer)) = (&mut self.checks, self.nodes[id].peer()) {
                checks.stores.ends(peer.replica().store().name(), &replica_disk.kept.context());
            }
        }
        if let Some(checks) = &mut self.checks {
            checks.ended(&self.nodes[id].addr);
        }
        if let Some(programs) = &mut self.programs {
            programs.peer_ended(id, self.now);
        }
        self.drop_queues(id);
        if let Some(processors) = &mut self.processors {
            processors.drop_work(id);
        }
        let node = &mut self.nodes[id];
        node.state = State::Down;
        node.body = None;
        node.backlog.clear();
        node.wake = None;
        for side in std::mem::take(&mut node.conns).into_values() {
            self.hang_up(side);
        }
        if self.nodes[id].is_seed() && !self.disks_survive {
            self.lose_disk(id);
        }
    }

    /// Stops the process like SIGSTOP.
    pub fn hang(&mut self, id: NodeId) {
        if self.nodes[id].is_up() {
            self.note(id, || "== hangs".to_owned());
            self.nodes[id].state = State::Hung;
            self.transmit_at(self.now);
        }
    }

    /// Continues the process like SIGCONT. All inputs that arrived meanwhile and all late timers
    /// are due at once, in random order.
    pub fn resume(&mut self, id: NodeId) {
        if self.nodes[id].state != State::Hung {
            return;
        }
        self.note(id, || "== goes on".to_owned());
        self.nodes[id].state = State::Up;
        self.transmit_at(self.now);
        if self.rng.random() {
            self.tick_if_due(id);
        }
        while self.nodes[id].is_up()
            && let Some(input) = self.nodes[id].backlog.pop_front()
        {
            self.feed(id, input);
        }
        self.rearm(id);
    }

    pub fn command(&mut self, id: NodeId, command: impl Into<ToPeerMachine>) {
        self.give(id, Input::Command(command.into()));
    }

    /// Fills the queue of a connection for `relieved_after`.
    pub fn congest(&mut self, id: NodeId, conn: Conn, relieved_after: Duration) {
        let life = self.nodes[id].life;
        self.give(id, Input::Congested { conn });
        self.schedule(self.now + relieved_after, Action::Relieve { node: id, life, conn });
    }

    /// Hands an input to a node: now if it runs, later if it is stopped, never if it is down.
    pub(super) fn give(&mut self, id: NodeId, input: Input) {
        match self.nodes[id].state {
            State::Up if self.processors.is_some() => self.queue_input(id, input),
            State::Up => self.feed(id, input),
            State::Hung => self.nodes[id].backlog.push_back(input),
            State::Down => {}
        }
    }

    pub(super) fn feed(&mut self, id: NodeId, input: Input) {
        let now = self.now;
        let node = &mut self.nodes[id];
        self.trace.feed((now, id, &input));
        self.trace.line(now, &node.addr, || shortened(format_args!("<- {input:?}")));
        if let Some(checks) = &mut self.checks {
            checks.before(now, id, node, &input);
        }
        if let Some(programs) = &mut self.programs {
            programs.before_input(now, &input);
        }
        if let Some(watch) = &mut self.watch {
            watch.turns += 1;
        }
        if let Some(processors) = &mut self.processors {
            processors.charge_input(&input);
        }
        let clock = node.clock(now);
        let Some(body) = &mut node.body else { return };
        let mut effects = std::mem::take(&mut self.effects);
        body.handle(clock, input, &mut effects);
        if let Some(processors) = &mut self.processors {
            processors.charge_visits();
        }
        if let Some(checks) = &mut self.checks {
            let disk = self.replica_disks.get(&id).map(|replica_disk| replica_disk.kept.context());
            checks.after(now, id, node, &effects, disk.as_ref(), &mut self.tally);
        }
        self.trace_violations();
        if let Some(programs) = &mut self.programs {
            programs.observe(self.now, id, &self.nodes[id], &effects);
        }
        for effect in effects.drain(..) {
            if self.nodes[id].state != State::Down {
                self.apply(id, effect);
            }
        }
        self.effects = effects;
        self.rearm(id);
    }

    fn apply(&mut self, id: NodeId, effect: Effect) {
        let addr = self.nodes[id].addr;
        self.trace.feed(&effect);
        self.trace.line(self.now, &addr, || match &effect {
            Effect::Log(event) => format!("   {event}"),
            Effect::Reply(reply) => shortened(format_args!("-> {reply:?}")),
            effect => shortened(format_args!("-> {effect:?}")),
        });
        if let Some(processors) = &mut self.processors {
            processors.charge_effect(&effect);
        }
        if let Some(watch) = &mut self.watch {
            match &effect {
                Effect::Log(event) => watch.log(event),
                Effect::Persist { .. } => watch.disk_writes += 1,
                Effect::Reply(ToHost::Delivered(delivered)) => {
                    if let Some(message) = delivered.in_turn() {
                        watch.deliver(self.now, message.id);
                    }
                }
                _ => {}
            }
        }
        if let (Some(clients), Effect::Reply(reply)) = (&mut self.clients, &effect)
            && clients.hear(&self.nodes[id], (id, self.nodes[id].life), reply)
        {
            return;
        }
        if let (Some(replies), Effect::Reply(reply)) = (&mut self.replies, &effect) {
            replies.push((self.now, id, reply.clone()));
        }
        match effect {
            Effect::Open { conn, to, hello, within, patience } => {
                self.dial(id, conn, to, hello, within, patience)
            }
            Effect::Answer { conn, answer } => self.answer(id, conn, answer),
            Effect::Send { conn, message } => self.send(id, conn, message),
            Effect::SendMany { conns, message } => {
                for conn in conns {
                    self.send(id, conn, message.clone());
                }
            }
            Effect::Close { conn } => {
                if let Some(side) = self.nodes[id].conns.remove(&conn) {
                    self.hang_up(side);
                }
            }
            Effect::Persist { .. } if has_node(self.hung_disks, id) => {
                let life = self.nodes[id].life;
                self.schedule(self.now + DISK_STALL, Action::DiskStalls { node: id, life });
            }
            Effect::Persist { batch, changes } => {
                let life = self.nodes[id].life;
                let slowness = self.slow_disks.get(&id).copied().unwrap_or_default();
                let done = self.now + self.draw(self.conditions.disk) + slowness;
                let is_seed = self.nodes[id].is_seed();
                let (mut records, mut writes) = (Vec::new(), Vec::new());
                for change in changes {
                    match change {
                        Change::Registry(change) => records.push(change),
                        Change::Store(change) => writes.push(change),
                    }
                }
                if let Some(volume) = self.volumes.get_mut(&id) {
                    writes = volume.admit(writes);
                }
                let busy_until = if is_seed {
                    let disk = self.disks.entry(id).or_default();
                    disk.write(batch, records);
                    &mut disk.busy_until
                } else {
                    let replica_disk = self.replica_disks.entry(id).or_default();
                    replica_disk.write(batch, writes);
                    &mut replica_disk.busy_until
                };
                let done = done.max(*busy_until);
                *busy_until = done;
                self.schedule(done, Action::Persisted { node: id, life, batch });
            }
            Effect::Reply(ToHost::Stored { token, reply }) => {
                self.tally.one("store answers");
                if let Some(seen) = seen_of(&reply) {
                    self.sessions.insert(token, seen.clone());
                }
            }
            Effect::Stopped => {
                self.note(id, || "== has left".to_owned());
                self.end(id);
                self.nodes[id].left = true;
            }
            Effect::Log(_) | Effect::Reply(_) => {}
        }
    }

    fn wake(&mut self, id: NodeId, life: u32, due: Time) {
        let node = &mut self.nodes[id];
        if node.life != life || node.wake != Some(due) {
            return;
        }
        node.wake = None;
        if node.is_up() && self.processors.is_some() {
            self.line_up(id);
        } else if node.is_up() {
            self.tick_if_due(id);
            self.rearm(id);
        }
    }

    pub(super) fn tick_if_due(&mut self, id: NodeId) {
        let wanted = self.nodes[id].wake_at();
        if wanted.is_some_and(|at| at <= self.now) {
            let node = &mut self.nodes[id];
            let again = node.ticked == Some(self.now);
            node.ticked = Some(self.now);
            node.spins = if again { node.spins + 1 } else { 0 };
            assert!(node.spins < MAX_SPINS, "{} wants a tick at {} for ever", node.addr, self.now);
            self.feed(id, Input::Tick);
        }
    }

    /// Queues the machine's next tick if it is earlier than the queued one.
    pub(super) fn rearm(&mut self, id: NodeId) {
        let now = self.now;
        let node = &mut self.nodes[id];
        let Some(at) = node.wake_at() else { return };
        let at = at.max(now);
        if node.wake.is_none_or(|set| at < set) {
            node.wake = Some(at);
            let life = node.life;
            self.schedule(at, Action::Wake { node: id, life, due: at });
        }
    }

    /// Draws a delay. A fixed one takes no random number.
    pub fn draw(&mut self, delay: Delay) -> Duration {
        if delay.min >= delay.max {
            delay.min
        } else {
            self.rng.random_range(delay.min..=delay.max)
        }
    }

    /// Adds the new violations to the trace.
    fn trace_violations(&mut self) {
        let Some(checks) = &mut self.checks else { return };
        for violation in checks.unseen() {
            self.trace.line(self.now, &violation.whose, || format!("!! {violation}"));
        }
    }

    /// Adds a line to the trace that is neither an input nor an effect.
    pub fn note(&mut self, id: NodeId, words: impl FnOnce() -> String) {
        let addr = self.nodes[id].addr;
        self.trace.line(self.now, &addr, words);
    }

    /// Adds the counters of a peer's process to the tally.
    pub fn tally_counters(&mut self, id: NodeId) {
        let Some(counters) = self.nodes[id].peer().map(|peer| peer.counters().clone()) else {
            return;
        };
        self.tally.add("duplicates", counters.duplicates);
        self.tally.add("prunes", counters.prunes);
        self.tally.add("grafts", counters.grafts);
        self.tally.add("wants", counters.wants);
        self.tally.add("resent", counters.resent);
        self.tally.add("sync rounds", counters.sync.rounds);
        let repairs = counters.sync.rounds.saturating_sub(counters.sync.matched);
        self.tally.add("sync repairs", repairs);
        if let Some(store) = self.nodes[id].peer().map(|peer| peer.replica().counters().clone()) {
            self.tally.add("writes", store.written);
            self.tally.add("writes repaired", store.repaired);
            self.tally.add("snapshots", store.snapshots);
            self.tally.add("requests behind", store.behind);
        }
    }

    /// The running peers among these nodes, each with its neighbours.
    pub fn neighbours_of(&self, ids: &[NodeId]) -> Vec<(Addr, Vec<Addr>)> {
        let named = ids.iter().filter_map(|id| {
            let node = &self.nodes[*id];
            Some((node.addr, node.peer()?.neighbours()))
        });
        named.collect()
    }

    /// The latest seed list in force at any running seed.
    pub fn seed_list_in_force(&self) -> Option<&SeedList> {
        let seeds = self.nodes.iter().filter_map(|node| node.seed());
        let known = seeds.filter(|seed| !seed.is_list_assumed()).map(SeedMachine::seed_list);
        known.max_by_key(|list| list.number)
    }

    /// Nodes that run peers.
    pub fn peers_up(&self) -> Vec<NodeId> {
        (0..self.nodes.len())
            .filter(|id| self.nodes[*id].is_up() && self.nodes[*id].is_peer())
            .collect()
    }
}
