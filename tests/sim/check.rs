//! Checks the invariants of docs/design/invariants.md at every step. Invariant 8 is not checked
//! here, since breaking it panics. A write that a client sees too late (9) is reported as 7.
//!
//! The checker does not rely on what one machine reports about another. It records from the wire
//! which node probed which and with what result, which process had which incarnation, and which
//! message was lost on which link.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fmt;
use std::time::Duration;

use rumormill::internals::proto::base::address::{Addr, Incarnation};
use rumormill::internals::proto::base::limits::Limit;
use rumormill::internals::proto::base::time::Time;
use rumormill::internals::proto::base::version_vector::VersionVector;
use rumormill::internals::proto::kv::request::{Reply, StoreChange, StoreError};
use rumormill::internals::proto::machine::commands::ToHost;
use rumormill::internals::proto::machine::delivery::DeliveredGossip;
use rumormill::internals::proto::machine::event::Event;
use rumormill::internals::proto::machine::interface::OpenFailure;
use rumormill::internals::proto::machine::{Conn, OpenError};
use rumormill::internals::proto::membership::change::{BootstrapStage, ChangeKind};
use rumormill::internals::proto::membership::registry::Status;
use rumormill::internals::proto::membership::seed_list::SeedList;
use rumormill::internals::proto::message::id::{MessageId, message_id};
use rumormill::internals::proto::message::{Envelope, Gossip};

use super::disk::{Disk, SeedState};
use super::node::{Change, Effect, Input, Node, NodeId, seed_addr};
use super::stores::Stores;
use super::tally::Tally;
use super::wire::Side;

/// The changes of the store that the effects of a turn write to the disk.
fn store_changes(effects: &[Effect]) -> Vec<StoreChange> {
    let mut all = Vec::new();
    for effect in effects {
        let Effect::Persist { changes, .. } = effect else { continue };
        for change in changes {
            if let Change::Store(change) = change {
                all.push(change.clone());
            }
        }
    }
    all
}

/// A broken invariant.
#[derive(Clone, Debug)]
pub struct Violation {
    /// Number of the invariant in docs/design/invariants.md.
    pub invariant: u8,
    /// The node that broke it, or that it is about.
    pub whose: Addr,
    pub what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "invariant {}: {}: {}", self.invariant, self.whose, self.what)
    }
}

/// A change of one record, as seeds log it.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Transition {
    kind: ChangeKind,
    peer: Addr,
    incarnation: Incarnation,
}

impl fmt::Display for Transition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the {} of {} in incarnation {}", self.kind.words(), self.peer, self.incarnation)
    }
}

/// One run of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProcessId {
    pub node: NodeId,
    /// How often the node was started, including this time.
    pub life: u32,
}

/// The turn of a machine that is checked.
#[derive(Clone, Copy)]
pub struct Turn<'a> {
    pub now: Time,
    pub id: NodeId,
    pub node: &'a Node,
}

impl Turn<'_> {
    fn process(self) -> ProcessId {
        ProcessId { node: self.id, life: self.node.life }
    }
}

/// The peer that runs at an address.
#[derive(Clone, Copy, PartialEq, Eq)]
struct RunningPeer {
    life: u32,
    incarnation: Incarnation,
}

/// A connection of a seed to a peer that has opened or failed.
struct Probe {
    at: Time,
    result: ProbeResult,
}

/// The result of a seed's own connection to a peer.
#[derive(Clone, Copy, Debug)]
enum ProbeResult {
    Answered { incarnation: Incarnation, leaving: bool },
    Refused,
    Nothing,
}

/// How long a probe's result may justify a vote. Usually a vote follows its probe at once. The
/// margin is for a seed that also has to wait for something else.
const FRESH: Duration = Duration::from_secs(2);

/// How long after the last fault a commit may still rest on older probes.
const AFTERMATH: Duration = Duration::from_secs(3);

/// Violations of one invariant that are kept of each run. The first ones show the cause.
const KEPT: usize = 5;

/// Payload bytes above which the identity of a message is remembered instead of hashed again.
const LARGE: usize = 4_096;

/// A published message and the time when it was first seen.
#[derive(Clone, Copy, Debug)]
pub struct Publication {
    pub at: Time,
    pub by: ProcessId,
    pub origin: Addr,
    pub number: u64,
}

/// The data that the checker keeps of a run.
pub struct Checks {
    /// The quorum of the seeds, until a disk has a seed list.
    quorum: usize,
    /// True in a network without seeds, where peers remove each other.
    pub open: bool,
    pub violations: Vec<Violation>,
    /// The number of violations that [`Checks::unseen`] has returned.
    seen: usize,
    /// The time of the last fault, once the run is calm.
    pub calm_since: Option<Time>,
    /// The address of each connection that a seed is opening.
    dials: BTreeMap<(NodeId, Conn), Addr>,
    /// The recent probes, by seed and peer.
    probes: HashMap<(NodeId, Addr), Vec<Probe>>,
    /// Seeds that voted for each change after a probe of their own.
    votes: HashMap<Transition, BTreeSet<NodeId>>,
    /// The commits that each process has logged.
    logged: HashSet<(ProcessId, Transition)>,
    /// The commits that any process has logged.
    committed: HashSet<Transition>,
    /// The last incarnation of each peer that a quorum of seeds confirmed.
    confirmed: BTreeMap<Addr, Incarnation>,
    /// Which life of the node at an address had which incarnation.
    lives: HashMap<(Addr, Incarnation), u32>,
    running: HashMap<Addr, RunningPeer>,
    /// Messages sent over each link and direction, and whether the last copy was lost.
    sent: HashMap<(Side, MessageId), bool>,
    /// Whether a peer has had no room for a message that arrived, and so needs it again.
    has_lacked_room: bool,
    /// The identities of large messages, by origin, incarnation and number.
    identities: HashMap<(Addr, Incarnation, u64), (Gossip, MessageId)>,
    pub published: BTreeMap<MessageId, Publication>,
    /// The messages that have travelled in a batch.
    pub batched: HashSet<MessageId>,
    /// When each process first had a link with each incarnation of a member.
    pub linked: BTreeMap<(ProcessId, (Addr, Incarnation)), Time>,
    pub delivered: HashMap<ProcessId, BTreeSet<MessageId>>,
    /// When each process was first registered.
    pub registered: HashMap<ProcessId, Time>,
    /// Writes to the store.
    pub stores: Stores,
}

impl Checks {
    /// A checker that has seen nothing, for a network whose seeds have this quorum.
    pub fn new(quorum: usize) -> Self {
        Self {
            quorum,
            open: false,
            violations: Vec::new(),
            seen: 0,
            calm_since: None,
            dials: BTreeMap::new(),
            probes: HashMap::new(),
            votes: HashMap::new(),
            logged: HashSet::new(),
            committed: HashSet::new(),
            confirmed: BTreeMap::new(),
            lives: HashMap::new(),
            running: HashMap::new(),
            sent: HashMap::new(),
            has_lacked_room: false,
            identities: HashMap::new(),
            published: BTreeMap::new(),
            batched: HashSet::new(),
            linked: BTreeMap::new(),
            delivered: HashMap::new(),
            registered: HashMap::new(),
            stores: Stores::default(),
        }
    }

    /// The violations since the last call.
    pub fn unseen(&mut self) -> Vec<Violation> {
        let new = self.violations.get(self.seen..).unwrap_or_default().to_vec();
        self.seen = self.violations.len();
        new
    }

    /// Records a violation, unless its invariant has [`KEPT`] of them already.
    pub fn violate(&mut self, invariant: u8, whose: Addr, what: String) {
        let same = self.violations.iter().filter(|violation| violation.invariant == invariant);
        if same.count() < KEPT {
            self.violations.push(Violation { invariant, whose, what });
        }
    }

    /// True if that change was ever logged as committed.
    pub fn was_committed(&self, kind: ChangeKind, peer: &Addr) -> bool {
        self.committed.iter().any(|change| change.kind == kind && change.peer == *peer)
    }

    /// Whether the last fault is so long ago that no running peer may be declared dead.
    fn is_calm(&self, now: Time) -> bool {
        self.calm_since.is_some_and(|since| now > since + AFTERMATH)
    }

    /// Called before a node handles an input. If the input ends a dial of a seed, it records the
    /// result as a probe, by which the seed's next votes are judged.
    pub fn before(&mut self, turn: Turn<'_>, input: &Input) {
        let Turn { now, id, node } = turn;
        if !node.is_seed() {
            return;
        }

        let (conn, result) = match input {
            // The dials of the seed's last process have ended with it.
            Input::Start => {
                self.dials.retain(|(seed, _), _| *seed != id);
                return;
            }
            Input::Opened { conn, welcome, .. } => (
                conn,
                ProbeResult::Answered {
                    incarnation: welcome.incarnation,
                    leaving: welcome.leaving,
                },
            ),
            Input::OpenFailed {
                conn,
                error: OpenFailure::Base(OpenError::Refused(_)) | OpenFailure::Stranger(_),
            } => (conn, ProbeResult::Refused),
            Input::OpenFailed { conn, .. } => (conn, ProbeResult::Nothing),
            _ => return,
        };

        if let Some(peer) = self.dials.remove(&(id, *conn)) {
            let probes = self.probes.entry((id, peer)).or_default();
            probes.retain(|probe| now.since(probe.at) <= FRESH);
            probes.push(Probe { at: now, result });
        }
    }

    /// Checks the effects of a turn, after the node has handled its input. `disk` is the version
    /// vector on the disk of a peer's replica.
    pub fn after(
        &mut self,
        turn: Turn<'_>,
        effects: &[Effect],
        disk: Option<&VersionVector>,
        tally: &mut Tally,
    ) {
        let node = turn.node;
        let before_turn = self.running.get(&node.addr).copied();
        self.check_incarnation(node);

        let begins_store = effects.iter().any(|effect| {
            matches!(effect, Effect::Log(Event::Note { what: "store begins empty", .. }))
        });

        // One turn may answer several clients. Each answer is judged by all writes of the turn.
        if let Some(peer) = node.peer()
            && let Some(what) = self.stores.check_changes(
                peer.replica().store(),
                &store_changes(effects),
                begins_store,
            )
        {
            self.violate(7, node.addr, what);
        }

        if let Some(disk) = disk {
            self.stores.note_disk(node.addr, disk);
        }

        let in_memory = node.peer().map(|peer| peer.replica().store().context());
        let mut contexts = in_memory.into_iter().chain(disk);
        if let Some(what) = contexts.find_map(|context| self.stores.check_batches(context)) {
            self.violate(7, node.addr, what);
        }

        for effect in effects {
            match effect {
                Effect::Open { conn, to, .. } if node.is_seed() => {
                    self.dials.insert((turn.id, *conn), *to);
                }
                Effect::Log(event) => self.check_event(turn, event, tally),
                Effect::Reply(ToHost::Delivered(delivered)) => {
                    if let Some(message) = delivered.in_turn() {
                        self.check_delivery(turn, message, tally);
                    }
                }
                Effect::Reply(ToHost::Registered) => {
                    self.registered.entry(turn.process()).or_insert(turn.now);

                    // In the same turn the peer may receive the record of its own death and raise
                    // its incarnation. The seeds confirmed the earlier one.
                    let incarnation = before_turn.map_or(0, |peer| peer.incarnation);
                    self.confirmed.insert(node.addr, incarnation);
                }
                Effect::Reply(ToHost::Member(diff)) => {
                    let is_dead = diff
                        .after
                        .record
                        .as_ref()
                        .is_some_and(|record| record.status == Status::Dead);
                    if is_dead && diff.before.alive().is_some() {
                        self.check_death_at_peer(turn, &diff.address);
                    }
                }
                Effect::Reply(ToHost::Stored { token, reply }) => {
                    if let Some(disk) = disk {
                        self.check_store_answer(node, *token, reply, disk);
                    }
                    if let Some(what) = self.stores.check_copies(reply) {
                        self.violate(11, node.addr, what);
                    }
                }
                _ => {}
            }
        }
    }

    /// Records the present incarnation of a peer. No earlier process at its address may have had it
    /// (invariant 3).
    fn check_incarnation(&mut self, node: &Node) {
        let Some(incarnation) = node.incarnation() else { return };
        let running = RunningPeer { life: node.life, incarnation };
        if self.running.get(&node.addr) == Some(&running) {
            return;
        }

        self.running.insert(node.addr, running);
        if let Some(life) = self.lives.insert((node.addr, incarnation), node.life)
            && life != node.life
        {
            let what = format!("takes incarnation {incarnation}, which life {life} had");
            self.violate(3, node.addr, what);
        }
    }

    /// A peer has marked a member as dead. In a calm network that member may not run (invariant 4).
    fn check_death_at_peer(&mut self, turn: Turn<'_>, member: &Addr) {
        // A contact that answers for another network counts as dead, until an operator joins the two.
        if turn.node.peer().is_some_and(|peer| peer.contacts_apart() > 0) {
            return;
        }

        // Without seeds each peer decides by itself. With seeds `check_commit` judges the deaths.
        if self.open && self.is_calm(turn.now) && self.running.contains_key(member) {
            let what = format!("drops {member}, which runs and can be reached");
            self.violate(4, turn.node.addr, what);
        }
    }

    /// Checks a peer's answer to a client of the store, and then all values of its replica
    /// (invariant 7).
    fn check_store_answer(&mut self, node: &Node, token: u64, reply: &Reply, disk: &VersionVector) {
        let Some(peer) = node.peer() else { return };
        let is_absent = matches!(reply, Err(StoreError::NotFound(_)));
        if is_absent && peer.has_seeds() && !peer.was_ever_synced() {
            self.violate(11, node.addr, "a key is absent at a replica without the data".to_owned());
        }

        let store = peer.replica().store();
        let wrong_answer = self.stores.check_answer(token, reply, store, disk);
        if let Some(what) = wrong_answer.or_else(|| self.stores.judge(store)) {
            self.violate(7, node.addr, what);
        }
    }

    /// Checks the disks of the seeds after one of them has changed. A confirmed registration must
    /// be known to every quorum of seeds that may vote, even after a minority of the disks is lost
    /// (invariant 2).
    pub fn disks(&mut self, disks: &BTreeMap<NodeId, Disk<SeedState>>) {
        // The list in force is the latest one on any disk. Without one, all seeds count.
        let lists = disks.values().filter_map(|disk| disk.kept.lists.lists.last());
        let in_force = lists.max_by_key(|list| list.number);
        let quorum = in_force.map_or(self.quorum, SeedList::quorum);

        let mut voters = Vec::new();
        for (id, disk) in disks {
            let addr = || seed_addr(u8::try_from(*id).unwrap_or(u8::MAX));
            let is_listed = in_force.is_none_or(|list| list.contains(&addr()));
            if is_listed && disk.kept.standing == BootstrapStage::Voting {
                voters.push(&disk.kept);
            }
        }

        // A registration is forgotten if the voters without it are a quorum, or if no disk has it.
        let mut forgotten = Vec::new();
        for (&peer, &incarnation) in &self.confirmed {
            let ignorant = voters.iter().filter(|kept| !kept.knows(&peer, incarnation)).count();
            let is_on_a_disk = disks.values().any(|disk| disk.kept.knows(&peer, incarnation));
            if ignorant >= quorum || !is_on_a_disk {
                let what = format!(
                    "was answered for in incarnation {incarnation}, and {ignorant} seeds that vote know \
                     nothing of it"
                );
                forgotten.push((peer, what));
            }
        }

        // Each one is reported only once.
        for (peer, what) in forgotten {
            self.violate(2, peer, what);
            self.confirmed.remove(&peer);
        }
    }

    /// Called when a process has ended.
    pub fn ended(&mut self, addr: &Addr) {
        self.running.remove(addr);
    }

    /// Handles a line of a node's log. It checks the votes and the commits of seeds, and counts
    /// other events in the tally.
    fn check_event(&mut self, turn: Turn<'_>, event: &Event, tally: &mut Tally) {
        // The log level does not matter: the checker also reads debug events.
        let event = if let Event::Aside(event) = event { event } else { event };
        match *event {
            Event::Vote { on: kind, peer, accept: true, incarnation, .. } => {
                self.check_accept(turn, Transition { kind, peer, incarnation });
            }
            Event::Vote { .. } => tally.one("votes against"),
            Event::NeighbourUp { peer, .. } if let Some(running) = self.running.get(&peer) => {
                let pair = (turn.process(), (peer, running.incarnation));
                self.linked.entry(pair).or_insert(turn.now);
            }
            Event::OverLimit { limit: Limit::Early, .. } => self.has_lacked_room = true,
            Event::RegistrationCommitted { peer, incarnation, votes, of } => {
                let join = Transition { kind: ChangeKind::Join, peer, incarnation };
                self.check_commit(turn, join, votes, of, tally);
            }
            Event::DeadNodeCommitted { peer, incarnation, votes, of } => {
                let death = Transition { kind: ChangeKind::Dead, peer, incarnation };
                self.check_commit(turn, death, votes, of, tally);
            }
            Event::LeaveCommitted { peer, incarnation, votes, of } => {
                let leave = Transition { kind: ChangeKind::Leave, peer, incarnation };
                self.check_commit(turn, leave, votes, of, tally);
            }
            Event::Note { what: "seed list in force", .. } => tally.one("seed lists"),
            Event::Note { what: "no seed any more", .. } => tally.one("seeds taken out"),
            // The seed has emptied its registry, and logs the records that it fetches as a new
            // process does.
            Event::Note { what: "removed seed applies again", .. } => {
                self.logged.retain(|(process, _)| *process != turn.process());
            }
            // No checked run has a revert.
            Event::Note {
                what: what @ ("replica renamed" | "values reissued" | "own messages forgotten"),
                ..
            } => self.violate(7, turn.node.addr, format!("logs \"{what}\" without a revert")),
            Event::RegistrationRejected { .. } => tally.one("rejected registrations"),
            Event::DeadNodeRejected { .. } => tally.one("rejected deaths"),
            Event::LeaveRejected { .. } => tally.one("rejected leaves"),
            Event::Suspected { .. } => tally.one("suspicions"),
            Event::SuspicionRefuted { .. } => tally.one("refutations"),
            Event::PeerLevelConsensus { .. } => tally.one("peer-level consensus"),
            Event::DeadNodeConfirmed { .. } => tally.one("confirmed deaths"),
            _ => {}
        }
    }

    /// Checks a seed's vote for a change. It must rest on a recent probe by the same seed
    /// (invariants 1 and 4). Only such a vote counts for the commit.
    fn check_accept(&mut self, turn: Turn<'_>, change: Transition) {
        // A change that this seed has committed has been judged by a quorum already.
        if self.logged.contains(&(turn.process(), change)) {
            return;
        }

        let probes = self.probes.get(&(turn.id, change.peer)).into_iter().flatten();
        let fresh = probes.filter(|probe| turn.now.since(probe.at) <= FRESH);
        let results: Vec<ProbeResult> = fresh.map(|probe| probe.result).collect();
        if results.iter().any(|result| self.justifies(*result, change)) {
            self.votes.entry(change).or_default().insert(turn.id);
            return;
        }

        // If the peer answered and the seed still voted for its death, that is reported first, as
        // the more serious violation.
        let invariant = if change.kind == ChangeKind::Dead && !results.is_empty() { 4 } else { 1 };
        self.violate(
            invariant,
            turn.node.addr,
            format!("votes for {change}, having seen {results:?}"),
        );
    }

    /// Whether a probe with this result justifies a vote for the change.
    fn justifies(&self, result: ProbeResult, change: Transition) -> bool {
        match (change.kind, result) {
            (ChangeKind::Join, ProbeResult::Answered { incarnation, leaving }) => {
                incarnation == change.incarnation && !leaving
            }
            (ChangeKind::Leave, ProbeResult::Answered { incarnation, leaving }) => {
                incarnation == change.incarnation && leaving
            }
            // If another process answered at the peer's address, the reported one has ended.
            (ChangeKind::Dead, ProbeResult::Answered { incarnation, .. }) => {
                let answering_life = self.lives.get(&(change.peer, incarnation));
                let reported_life = self.lives.get(&(change.peer, change.incarnation));
                incarnation != change.incarnation && answering_life != reported_life
            }
            (ChangeKind::Dead, ProbeResult::Nothing) => true,
            (_, ProbeResult::Nothing | ProbeResult::Refused) => false,
        }
    }

    /// Checks a commit that a seed has logged, with `logged_votes` votes of `seeds` seeds.
    fn check_commit(
        &mut self,
        turn: Turn<'_>,
        change: Transition,
        logged_votes: usize,
        seeds: usize,
        tally: &mut Tally,
    ) {
        let seed = turn.node.addr;
        let is_new_here = self.logged.insert((turn.process(), change));
        if !is_new_here {
            self.violate(1, seed, format!("logs {change} twice"));
        }

        // The commit needs the quorum of the seed list under which the seeds voted (invariant 1).
        // Only the votes count that a probe has justified.
        let votes = self.votes.get(&change).map_or(0, BTreeSet::len).min(logged_votes);
        let quorum = seeds / 2 + 1;
        if votes < quorum {
            self.violate(1, seed, format!("has {change} with {votes} of {quorum} votes"));
        }

        // The rest applies once for each change, at the first seed that logs it.
        let is_first = self.committed.insert(change);
        if !is_first {
            return;
        }
        tally.one(match change.kind {
            ChangeKind::Join => "registrations",
            ChangeKind::Leave => "leaves",
            ChangeKind::Dead => "deaths",
        });

        // A calm network declares no process dead that still runs (invariant 4).
        let life = self.lives.get(&(change.peer, change.incarnation));
        let still_runs =
            self.running.get(&change.peer).is_some_and(|peer| Some(&peer.life) == life);
        if change.kind == ChangeKind::Dead && still_runs && self.is_calm(turn.now) {
            self.violate(4, seed, format!("has {change}, which runs and can be reached"));
        }
    }

    /// Checks and records the delivery of a message. A process delivers each message once, and only
    /// messages that were published (invariant 5).
    fn check_delivery(&mut self, turn: Turn<'_>, delivery: &DeliveredGossip, tally: &mut Tally) {
        let addr = turn.node.addr;
        let gossip = &delivery.gossip;
        let message = || format!("message {} of {}", gossip.number, gossip.origin);
        if self.identity(gossip) != delivery.id {
            self.violate(5, addr, format!("delivers {} under a wrong identity", message()));
        }

        // A delivery that has come from no neighbour is the publication itself.
        if delivery.from.is_none() {
            tally.one("published");
            let publication = Publication {
                at: turn.now,
                by: turn.process(),
                origin: gossip.origin,
                number: gossip.number,
            };
            if gossip.origin != addr || self.published.insert(delivery.id, publication).is_some() {
                self.violate(5, addr, format!("publishes {} again", message()));
            }
        } else if !self.published.contains_key(&delivery.id) {
            self.violate(5, addr, format!("delivers {}, which nobody published", message()));
        }

        tally.one("deliveries");
        let is_first = self.delivered.entry(turn.process()).or_default().insert(delivery.id);
        if !is_first {
            self.violate(5, addr, format!("delivers {} twice", message()));
        }
    }

    /// Checks that a published message crosses a link only once in each direction (invariant 6). It
    /// is called for each message that a node sends.
    pub fn sent(
        &mut self,
        node: &Node,
        from: Side,
        message: &Envelope,
        is_lost: bool,
        is_disorderly: bool,
    ) {
        let Some(gossip) = message.gossip() else { return };
        let id = self.identity(gossip);
        let was_lost = self.sent.insert((from, id), is_lost);

        // A second copy is allowed if the first was lost. On a link that duplicates or reorders
        // messages, the sender has to assume a loss. And a receiver without room needs the message
        // again.
        let is_excused = is_disorderly || self.has_lacked_room;
        if was_lost == Some(false) && !is_excused {
            let what = format!(
                "sends message {} of {} over one link twice, and the first was not lost",
                gossip.number, gossip.origin
            );
            self.violate(6, node.addr, what);
        }
    }

    /// Called when a message that was sent over a link is lost.
    pub fn lost(&mut self, from: Side, message: &Envelope) {
        if let Some(gossip) = message.gossip() {
            let id = self.identity(gossip);
            self.sent.insert((from, id), true);
        }
    }

    /// The identity of a message. A large payload is hashed once, as long as its memory is shared.
    fn identity(&mut self, gossip: &Gossip) -> MessageId {
        if gossip.payload.len() <= LARGE {
            return message_id(gossip);
        }

        let entry = self.identities.entry((gossip.origin, gossip.life, gossip.number));
        let (known, id) = entry.or_insert_with(|| (gossip.clone(), message_id(gossip)));

        // The remembered identity applies only to the very same bytes.
        let is_same = known.offset == gossip.offset
            && std::ptr::eq::<[u8]>(&*known.payload, &*gossip.payload);
        if is_same { *id } else { message_id(gossip) }
    }
}
