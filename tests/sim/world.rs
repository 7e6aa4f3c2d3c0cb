//! Time, the nodes, and the queue of events.
//!
//! The world is the host of every machine. It takes the next [`Action`] from its queue, sets the
//! time to that of the action, and turns it into an input of a machine. The effects of that turn
//! become further actions: a message arrives after a latency, and a write is synced after the time
//! that the disk takes.
//!
//! A test adds and starts nodes, and lets time pass with [`World::run_for`]. In between it sends
//! commands and injects faults.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rumormill::internals::proto::base::address::Addr;
use rumormill::internals::proto::base::identity::Identity;
use rumormill::internals::proto::base::planted::{ClaimFlaw, OrderFlaw};
use rumormill::internals::proto::base::time::Time;
use rumormill::internals::proto::base::version_vector::Seen;
use rumormill::internals::proto::kv::request::seen_of;
use rumormill::internals::proto::machine::RequestId;
use rumormill::internals::proto::machine::commands::{PeerCommand, ToHost};
use rumormill::internals::proto::machine::config::{PeerConfig, SeedConfig};
use rumormill::internals::proto::machine::delivery::Delivered;
use rumormill::internals::proto::machine::interface::{OpenFailure, StateMachine};
use rumormill::internals::proto::machine::{Conn, OpenError};
use rumormill::internals::proto::membership::seed_list::SeedList;
use rumormill::internals::proto::message::{Envelope, Hello, Response};
use rumormill::internals::proto::peer::{PeerMachine, SharedMembers};
use rumormill::internals::proto::seed::SeedMachine;

use super::bandwidth::Bandwidth;
use super::check::{Checks, ProcessId, Turn};
use super::clients::Clients;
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
use super::versions::old_nodes;
use super::volume::Volume;
use super::watch::Watch;
use super::wire::{Link, Side};

/// The command for an orderly stop of a peer.
pub const LEAVE: PeerCommand = PeerCommand::Leave { posted: 0 };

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
    Knock { link: usize, hello: Hello },
    /// An answer reaches the caller.
    Answered { link: usize, answer: Response },
    /// A reset reaches the caller, because no process listens there.
    Unreachable { link: usize },
    /// A foreign program at the called address has made the dial fail.
    Rebuffed { link: usize, error: OpenError },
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

/// A reply of a peer to its programs.
pub struct Replied {
    pub at: Time,
    pub peer: NodeId,
    pub reply: ToHost,
}

/// The small files in which a peer remembers other peers.
#[derive(Clone, Default)]
struct PeerFiles {
    lineage: String,
    neighbours: Vec<Addr>,
}

/// The whole simulated world.
pub struct World {
    pub now: Time,
    queue: Queue,
    pub nodes: Vec<Node>,
    /// The disks of seeds.
    pub disks: BTreeMap<NodeId, Disk<SeedState>>,
    /// The disks of peers.
    pub replica_disks: BTreeMap<NodeId, Disk<ReplicaDisk>>,
    /// The nodes whose disks sync nothing, as bits. A write that was made meanwhile is lost.
    pub hung_disks: u64,
    /// The peers that run with `--ephemeral`, as bits. Their disks are lost at each end.
    pub ephemeral: u64,
    /// The nodes whose disks take longer for each write, and by how much.
    pub slow_disks: BTreeMap<NodeId, Duration>,
    /// The sizes of those disks that have one.
    pub(super) volumes: BTreeMap<NodeId, Volume>,
    /// The lineage and the neighbours that each peer had at its last end, unless it has lost its
    /// disk.
    peer_files: BTreeMap<NodeId, PeerFiles>,
    /// True if a peer without seeds dials the neighbours of its last run.
    pub keeps_neighbours: bool,
    /// True if disks survive crashes.
    pub disks_survive: bool,
    /// True if links are encrypted, so that every process has an identity.
    pub keyed: bool,
    /// True if a seed that loses its disk gets its old identity back.
    pub keeps_identities: bool,
    /// True if all peers have one identity, as if they had started from one disk image.
    pub share_one_identity: bool,
    /// Number of twins that each further process gets, for its [snapshots](super::snapshots).
    pub twins_each: usize,
    /// The identities that the operator has written into the CONFIG of the seeds.
    pub(super) named: BTreeMap<Addr, Identity>,
    /// True if the CONFIG of the peers has these identities too.
    pub tells_peers: bool,
    /// What each node knew about the seeds at its last end.
    pub(super) seed_files: BTreeMap<NodeId, SeedFiles>,
    /// The node that a dial of each address reaches.
    pub(super) places: HashMap<Addr, NodeId>,
    pub dns: Dns,
    /// All links of the run, also those that have ended.
    pub(super) links: Vec<Link>,
    pub conditions: Conditions,
    /// The limits of the links, or `None` if messages take no time to send.
    pub(super) bandwidth: Option<Box<Bandwidth>>,
    /// The cores that all nodes share, or `None` if a turn takes no time.
    pub processors: Option<Box<Processors>>,
    /// The nodes that speak only an earlier protocol version, as bits, and that version.
    pub old_nodes: u64,
    /// Whether all nodes speak only the old version, so that each message travels alone.
    pub is_all_old: bool,
    pub rng: SmallRng,
    /// The checker of every step, or `None` where only the shape of the network matters.
    pub checks: Option<Box<Checks>>,
    pub trace: Trace,
    /// Records for a spectator, if there is one.
    pub watch: Option<Box<Watch>>,
    /// The replies of all peers that a test has not taken yet, if it wants them.
    pub replies: Option<Vec<Replied>>,
    pub tally: Tally,
    /// The version vectors that clients of the store were given, by the token of their last
    /// request.
    pub sessions: BTreeMap<u64, Seen>,
    /// One member list that all peers share, if set. It saves the memory that many peers need.
    pub shared: Option<SharedMembers>,
    /// The programs that claim names, if there are any.
    pub programs: Option<Programs>,
    /// The programs that use several features together, if there are any.
    pub clients: Option<Box<Clients>>,
    /// The defects that are planted in each machine.
    claim_flaw: ClaimFlaw,
    order_flaw: OrderFlaw,
    /// An empty list whose memory each turn uses for its effects.
    effects: Vec<Effect>,
}

impl World {
    /// An empty world. Every random choice in it follows from `number`.
    pub fn new(number: u64) -> Self {
        Self {
            now: START,
            queue: Queue::default(),
            nodes: Vec::new(),
            disks: BTreeMap::new(),
            replica_disks: BTreeMap::new(),
            hung_disks: 0,
            ephemeral: 0,
            slow_disks: BTreeMap::new(),
            volumes: BTreeMap::new(),
            peer_files: BTreeMap::new(),
            keeps_neighbours: false,
            disks_survive: false,
            keyed: false,
            keeps_identities: false,
            share_one_identity: false,
            twins_each: 0,
            named: BTreeMap::new(),
            tells_peers: true,
            seed_files: BTreeMap::new(),
            places: HashMap::new(),
            dns: Dns::default(),
            links: Vec::new(),
            conditions: Conditions::default(),
            bandwidth: None,
            processors: None,
            old_nodes: old_nodes(number),
            is_all_old: false,
            rng: SmallRng::seed_from_u64(number),
            checks: None,
            trace: Trace::new(START),
            watch: None,
            replies: None,
            tally: Tally::default(),
            sessions: BTreeMap::new(),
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
        self.launch(node, Body::Script(machine), Vec::new());
        node
    }

    /// Queues an event. One for a time that has passed happens next, after those that are due now.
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

    /// Carries out one event. An event for a process names that process's life, and does nothing in
    /// a later one.
    fn act(&mut self, action: Action) {
        match action {
            Action::Wake { node, life, due } => self.wake(node, life, due),
            Action::Persisted { node, life, batch } => {
                if self.nodes[node].life == life {
                    self.finish_write(node, batch);
                }
            }
            Action::DiskStalls { node, life } => {
                if self.nodes[node].life == life && !self.nodes[node].has_stalled {
                    self.nodes[node].has_stalled = true;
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
            // A foreign program that gives no answer closes the connection.
            Action::Rebuffed { link, error: OpenError::TimedOut } => {
                self.fail_if_calling(link, OpenFailure::Closed)
            }
            Action::Rebuffed { link, error } => self.fail_if_calling(link, error),
            Action::Unresolved { link } => self.fail_lookup(link),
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

    /// Takes the replies of the peers since the last call. Later ones are recorded too.
    pub fn take_replies(&mut self) -> Vec<Replied> {
        self.replies.replace(Vec::new()).unwrap_or_default()
    }
}

/// The lives of processes.
impl World {
    /// Starts a process on a node that is down. It reads the node's present CONFIG and its disk.
    pub fn start(&mut self, id: NodeId) {
        let rng_seed = self.rng.random();
        let Some(ConfigFile { network, .. }) = self.read_config(id) else { return };

        let mut bodies = Vec::new();
        for _ in 0..=self.twins_each {
            bodies.push(match self.nodes[id].kind.clone() {
                Kind::Seed(mut config) => {
                    config.network = network.clone();
                    Body::Seed(Box::new(self.load_seed(id, config, rng_seed)))
                }
                Kind::Peer(mut config) => {
                    config.network = network.clone();
                    Body::Peer(Box::new(self.load_peer(id, config, rng_seed)))
                }
                Kind::Script => return,
            });
        }
        self.launch(id, bodies.remove(0), bodies);
    }

    /// Makes the machine of a seed from the node's files and its disk.
    fn load_seed(&mut self, id: NodeId, config: SeedConfig, rng_seed: u64) -> SeedMachine {
        let mut seed = SeedMachine::new(config, rng_seed).with_claim_flaw(self.claim_flaw);
        if let Some(signer) = self.signer(id) {
            seed = seed.signing(signer, []);
        }

        let SeedFiles { notes, pins, data_disks } =
            self.seed_files.get(&id).cloned().unwrap_or_default();
        let kept = &self.disks.entry(id).or_default().kept;
        let records = kept.registry.iter().map(|(peer, record)| (*peer, record.clone()));
        seed.recalling(notes, pins)
            .recovered(kept.standing, kept.founders.iter().copied(), records)
            .with_claims(kept.claims.values().cloned())
            .with_last_holders(kept.last_holders.clone(), kept.missed_holders)
            .with_lists(kept.lists.clone())
            .with_data_disks(data_disks)
    }

    /// Makes the machine of a peer from the node's files and the disk of its replica.
    fn load_peer(&mut self, id: NodeId, config: PeerConfig, rng_seed: u64) -> PeerMachine {
        let has_seeds = config.network.has_seeds();
        let store = self.replica_disks.entry(id).or_default().kept.store();

        let mut peer = PeerMachine::new(config, rng_seed)
            .with_claim_flaw(self.claim_flaw)
            .with_order_flaw(self.order_flaw);
        if let Some(shared) = &self.shared {
            peer = peer.sharing(shared);
        }
        if let Some(signer) = self.signer(id) {
            peer = peer.signing(signer);
        }

        // The small files have what the last process knew about the seeds and the other peers.
        if has_seeds {
            let SeedFiles { notes, pins, .. } =
                self.seed_files.get(&id).cloned().unwrap_or_default();
            peer = peer.recalling(notes, pins);
        }
        let PeerFiles { lineage, neighbours } =
            self.peer_files.get(&id).cloned().unwrap_or_default();
        peer = peer.with_lineage(&lineage);
        if self.keeps_neighbours {
            peer = peer.linked_before(neighbours);
        }

        if has_node(self.ephemeral, id) { peer.carrying(store) } else { peer.recovered(store) }
    }

    /// Plants a defect in all processes, also in those that run.
    pub fn plant(&mut self, flaw: ClaimFlaw) {
        self.plant_both(flaw, OrderFlaw::None);
    }

    /// Plants a defect of the claims and one of the order in all processes, also in those that run.
    pub fn plant_both(&mut self, flaw: ClaimFlaw, of_order: OrderFlaw) {
        self.claim_flaw = flaw;
        self.order_flaw = of_order;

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

    /// Begins a new life of a node with this machine, and gives the machine its first inputs. It
    /// does nothing unless the node is down.
    fn launch(&mut self, id: NodeId, body: Body, twins: Vec<Body>) {
        let node = &mut self.nodes[id];
        if node.state != State::Down {
            return;
        }

        // Only the offset of the clock and the history of the disk outlast a process.
        let life = node.life + 1;
        *node = Node {
            life,
            ahead: node.ahead,
            disks_lost: node.disks_lost,
            disk_lost_at: node.disk_lost_at,
            has_lost_keys: node.has_lost_keys,
            state: State::Up,
            body: Some(body),
            twins,
            ..Node::new(node.addr, node.kind.clone())
        };

        self.note(id, || format!("== starts, life {life}"));
        self.mount_volume(id);
        self.give(id, Input::Start);

        // A host sends this once a program follows the members. Large networks have no programs,
        // and save the memory.
        let has_programs = self.checks.is_some() || self.replies.is_some();
        if has_programs && !self.nodes[id].is_seed() {
            self.command(id, PeerCommand::FollowMembers);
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

    /// Checks that the confirmed registrations are on enough disks.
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

        let disk = self.replica_disks.entry(id).or_default();
        self.nodes[id].has_lost_keys |= disk.kept.bytes() > 0;
        disk.lose();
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

    /// Ends a node's process, after a crash or when its machine has stopped.
    fn end(&mut self, id: NodeId) {
        self.tally_counters(id);
        self.leave_data_on_disk(id);

        if let Some(checks) = &mut self.checks {
            checks.ended(&self.nodes[id].addr);
        }
        if let Some(programs) = &mut self.programs {
            programs.peer_ended(id, self.now);
        }

        // All that the process had in memory is lost.
        self.drop_queues(id);
        if let Some(processors) = &mut self.processors {
            processors.drop_work(id);
        }
        let node = &mut self.nodes[id];
        node.state = State::Down;
        node.body = None;
        node.backlog.clear();
        node.wake = None;

        // The kernel closes its connections.
        for side in std::mem::take(&mut node.conns).into_values() {
            self.hang_up(side);
        }

        if self.nodes[id].is_seed() && !self.disks_survive {
            self.lose_disk(id);
        }
        if has_node(self.ephemeral, id) {
            self.lose_replica_disk(id);
        }
    }

    /// Decides what the next process of a node finds, when the present one ends. The small files
    /// have the machine's last state. Of the unsynced writes only a random first part stays.
    fn leave_data_on_disk(&mut self, id: NodeId) {
        let node = &self.nodes[id];
        if let Some(network) = node.network() {
            self.seed_files.entry(id).or_default().keep(network);
        }
        if let Some(seed) = node.seed() {
            self.seed_files.entry(id).or_default().data_disks = seed.data_disks().to_vec();
        }
        if let Some(peer) = node.peer() {
            self.peer_files
                .insert(id, PeerFiles { lineage: peer.lineage(), neighbours: peer.neighbours() });
        }

        if node.is_seed() {
            self.disks.entry(id).or_default().crash(&mut self.rng);
        } else if node.is_peer() {
            let replica_disk = self.replica_disks.entry(id).or_default();
            replica_disk.crash(&mut self.rng);
            if let (Some(checks), Some(peer)) = (&mut self.checks, node.peer()) {
                checks
                    .stores
                    .process_ended(peer.replica().store().name(), &replica_disk.kept.context());
            }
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
    /// are due at once. A random draw decides whether the timers or the inputs come first.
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
}

/// The turns of the machines.
impl World {
    /// Gives a machine the command of a program or an operator.
    pub fn command(&mut self, id: NodeId, command: impl Into<PeerCommand>) {
        // A client may publish any number of messages in one instant, and each needs a tick.
        let command = command.into();
        if matches!(command, PeerCommand::Publish { .. } | PeerCommand::PublishAll { .. }) {
            self.nodes[id].spins = 0;
        }
        self.give(id, Input::Command(command));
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

    /// Runs one turn of a node's machine: it handles the input now, and the world carries out the
    /// effects.
    pub(super) fn feed(&mut self, id: NodeId, input: Input) {
        self.observe_input(id, &input);

        // The machine sees the time of its own clock.
        let node = &mut self.nodes[id];
        let clock = node.clock(self.now);
        let Some(body) = &mut node.body else { return };
        for twin in &mut node.twins {
            twin.handle(clock, input.clone(), &mut Vec::new());
        }
        let mut effects = std::mem::take(&mut self.effects);
        body.handle(clock, input, &mut effects);
        take_batches_apart(&mut effects, self.checks.as_deref_mut());
        self.observe_turn(id, &effects);

        // An effect may end the process. The later ones then do not happen.
        for effect in effects.drain(..) {
            if self.nodes[id].state != State::Down {
                self.apply(id, effect);
            }
        }
        self.effects = effects;

        self.rearm(id);
    }

    /// Shows an input to the trace, the checkers and the counters, before the machine gets it.
    fn observe_input(&mut self, id: NodeId, input: &Input) {
        let node = &self.nodes[id];
        self.trace.feed((self.now, id, input));
        self.trace.line(self.now, &node.addr, || shortened(format_args!("<- {input:?}")));

        if let Some(checks) = &mut self.checks {
            checks.before(Turn { now: self.now, id, node }, input);
        }
        if let Some(programs) = &mut self.programs {
            programs.before_input(self.now, input);
        }

        if let Some(watch) = &mut self.watch {
            watch.turns += 1;
        }
        if let Some(processors) = &mut self.processors {
            processors.charge_input(input);
        }
    }

    /// Charges for the work of a turn, and shows all its effects to the checkers before any of them
    /// happens.
    fn observe_turn(&mut self, id: NodeId, effects: &[Effect]) {
        if let Some(processors) = &mut self.processors {
            processors.charge_visits();
        }

        if let Some(checks) = &mut self.checks {
            let disk = self.replica_disks.get(&id).map(|replica_disk| replica_disk.kept.context());
            let turn = Turn { now: self.now, id, node: &self.nodes[id] };
            checks.after(turn, effects, disk.as_ref(), &mut self.tally);
        }
        self.trace_violations();

        if let Some(programs) = &mut self.programs {
            programs.observe(self.now, id, &self.nodes[id], effects);
        }
    }

    /// Shows one effect to the trace and the counters.
    fn observe_effect(&mut self, id: NodeId, effect: &Effect) {
        self.trace.feed(effect);
        self.trace.line(self.now, &self.nodes[id].addr, || match effect {
            Effect::Log(event) => format!("   {event}"),
            Effect::Reply(reply) => shortened(format_args!("-> {reply:?}")),
            effect => shortened(format_args!("-> {effect:?}")),
        });

        if let Some(processors) = &mut self.processors {
            processors.charge_effect(effect);
        }

        let Some(watch) = &mut self.watch else { return };
        match effect {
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

    /// Carries out one effect of a node's machine, as its host would.
    fn apply(&mut self, id: NodeId, effect: Effect) {
        self.observe_effect(id, &effect);

        match effect {
            Effect::Open { conn, to, hello, limits } => {
                self.dial(id, conn, to, hello, limits.within, limits.patience)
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
            Effect::Persist { batch, changes } => self.begin_write(id, batch, changes),
            Effect::Reply(reply) => self.pass_on_reply(id, &reply),
            Effect::Stopped => {
                self.note(id, || "== has left".to_owned());
                self.end(id);
                self.nodes[id].left = true;
            }
            Effect::Log(_) => {}
        }
    }

    /// Passes a peer's reply to the simulated programs and to the test.
    fn pass_on_reply(&mut self, id: NodeId, reply: &ToHost) {
        let process = self.process(id);
        if matches!(reply, ToHost::Registered) {
            self.nodes[id].has_lost_keys = false;
        }

        // The test does not get the answers to the requests of these clients.
        if let Some(clients) = &mut self.clients {
            let is_theirs = clients.receive(&self.nodes[id], process, reply);
            if is_theirs {
                return;
            }
        }

        if let Some(replies) = &mut self.replies {
            replies.push(Replied { at: self.now, peer: id, reply: reply.clone() });
        }

        // A client of the store sends the metadata of this answer with its next request.
        if let ToHost::Stored { token, reply } = reply {
            self.tally.one("store answers");
            if let Some(seen) = seen_of(reply) {
                self.sessions.insert(*token, seen.clone());
            }
        }
    }

    /// Writes a batch of changes to a node's disk, and schedules its sync. Until then a crash may
    /// lose it.
    fn begin_write(&mut self, id: NodeId, batch: u64, changes: Vec<Change>) {
        // A disk that hangs loses the batch, and the host reports the stall after a while.
        let life = self.nodes[id].life;
        if has_node(self.hung_disks, id) {
            return self.schedule(self.now + DISK_STALL, Action::DiskStalls { node: id, life });
        }

        let mut records = Vec::new();
        let mut writes = Vec::new();
        for change in changes {
            match change {
                Change::Registry(change) => records.push(change),
                Change::Store(change) => writes.push(change),
            }
        }
        if let Some(volume) = self.volumes.get_mut(&id) {
            writes = volume.admit(writes);
        }

        let slowness = self.slow_disks.get(&id).copied().unwrap_or_default();
        let earliest = self.now + self.draw(self.conditions.disk) + slowness;
        let synced = if self.nodes[id].is_seed() {
            self.disks.entry(id).or_default().write(batch, records, earliest)
        } else {
            self.replica_disks.entry(id).or_default().write(batch, writes, earliest)
        };
        self.schedule(synced, Action::Persisted { node: id, life, batch });
    }

    /// Makes a batch durable, and reports that to the node's machine.
    fn finish_write(&mut self, id: NodeId, batch: u64) {
        if self.nodes[id].is_seed() {
            self.disks.entry(id).or_default().sync(batch);
            self.check_disks();
        } else {
            self.replica_disks.entry(id).or_default().sync(batch);
            self.report_room(id);
        }

        // Only a slow disk reports the time of its sync.
        if let Some(took) = self.slow_disks.get(&id) {
            self.give(id, Input::DiskSynced(*took));
        }
        self.give(id, Input::Persisted { batch });
    }

    /// Handles the event of a machine's timer, unless an earlier one has replaced it.
    fn wake(&mut self, id: NodeId, life: u32, due: Time) {
        let node = &mut self.nodes[id];
        if node.life != life || node.wake != Some(due) {
            return;
        }
        node.wake = None;

        // A process that hangs gets its tick when it is resumed.
        if !node.is_up() {
            return;
        }
        if self.processors.is_some() {
            self.line_up(id);
        } else {
            self.tick_if_due(id);
            self.rearm(id);
        }
    }

    pub(super) fn tick_if_due(&mut self, id: NodeId) {
        let node = &mut self.nodes[id];
        if node.wake_at().is_none_or(|at| at > self.now) {
            return;
        }

        // A machine that always requests another tick at once would stop the time of the run.
        let is_same_instant = node.ticked == Some(self.now);
        node.ticked = Some(self.now);
        node.spins = if is_same_instant { node.spins + 1 } else { 0 };
        assert!(node.spins < MAX_SPINS, "{} wants a tick at {} for ever", node.addr, self.now);

        self.feed(id, Input::Tick);
    }

    /// Queues the machine's next tick if it is earlier than the queued one.
    pub(super) fn rearm(&mut self, id: NodeId) {
        let node = &mut self.nodes[id];
        let Some(at) = node.wake_at() else { return };
        let at = at.max(self.now);
        if node.wake.is_none_or(|queued| at < queued) {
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
}

/// The records of a run, and views of its nodes.
impl World {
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
        let Some(peer) = self.nodes[id].peer() else { return };

        let counters = peer.counters();
        self.tally.add("duplicates", counters.duplicates);
        self.tally.add("prunes", counters.prunes);
        self.tally.add("grafts", counters.grafts);
        self.tally.add("wants", counters.wants);
        self.tally.add("resent", counters.resent);
        self.tally.add("sync rounds", counters.sync.rounds);
        self.tally.add("sync repairs", counters.sync.rounds.saturating_sub(counters.sync.matched));

        let store = peer.replica().counters();
        self.tally.add("writes", store.written);
        self.tally.add("writes repaired", store.repaired);
        self.tally.add("snapshots", store.snapshots);
        self.tally.add("requests behind", store.behind);
    }

    /// The running peers among these nodes, each with its neighbours.
    pub fn neighbours_of(&self, ids: &[NodeId]) -> Vec<(Addr, Vec<Addr>)> {
        let nodes = ids.iter().map(|id| &self.nodes[*id]);
        nodes.filter_map(|node| Some((node.addr, node.peer()?.neighbours()))).collect()
    }

    /// The latest seed list in force at any running seed.
    pub fn seed_list_in_force(&self) -> Option<&SeedList> {
        let seeds = self.nodes.iter().filter_map(|node| node.seed());
        let known = seeds.filter(|seed| !seed.is_list_assumed()).map(SeedMachine::seed_list);
        known.max_by_key(|list| list.number)
    }

    /// The present or last process of a node.
    pub fn process(&self, id: NodeId) -> ProcessId {
        ProcessId { node: id, life: self.nodes[id].life }
    }

    /// Nodes that run peers.
    pub fn peers_up(&self) -> Vec<NodeId> {
        (0..self.nodes.len())
            .filter(|id| self.nodes[*id].is_up() && self.nodes[*id].is_peer())
            .collect()
    }
}

/// The command to publish an unordered message.
pub fn unordered(token: u64, payload: impl Into<bytes::Bytes>) -> PeerCommand {
    PeerCommand::PublishAll {
        request: RequestId(token),
        payloads: vec![payload.into()],
        is_ordered: false,
    }
}

/// Replaces the delivery of each batch by those of its messages, as subscribers get them.
fn take_batches_apart(effects: &mut Vec<Effect>, mut checks: Option<&mut Checks>) {
    let is_batch = |effect: &Effect| matches!(effect, Effect::Reply(ToHost::Delivered(it)) if it.message.gossip.batch.is_some());
    if !effects.iter().any(is_batch) {
        return;
    }

    for effect in std::mem::take(effects) {
        match &effect {
            Effect::Reply(ToHost::Delivered(batch)) if is_batch(&effect) => {
                for message in batch.message.messages() {
                    if let Some(checks) = &mut checks {
                        checks.batched.insert(message.id);
                    }
                    effects.push(Effect::Reply(ToHost::Delivered(Delivered { message, ..*batch })));
                }
            }
            _ => effects.push(effect),
        }
    }
}
