//! Checks the invariants of docs/design/invariants.md at every step. Invariant 8 is not checked
//! here, since breaking it panics. A write that a client sees too late (9) is reported as 7.
//!
//! The checker does not rely on what one machine reports about another. It records from the wire
//! which node probed which and with what result, which process had which incarnation, and which
//! message was lost on which link.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::time::Duration;

use rumormill::proto::base::address::{Addr, Incarnation};
use rumormill::proto::base::limits::Limit;
use rumormill::proto::base::sorted::{SortedMap, SortedSet};
use rumormill::proto::base::time::Time;
use rumormill::proto::base::version_vector::VersionVector;
use rumormill::proto::kv::request::StoreChange;
use rumormill::proto::machine::commands::{Delivery, ToHost};
use rumormill::proto::machine::event::Event;
use rumormill::proto::machine::interface::OpenFailure;
use rumormill::proto::machine::{Conn, OpenError};
use rumormill::proto::membership::change::{BootstrapStage, ChangeKind};
use rumormill::proto::membership::registry::Status;
use rumormill::proto::membership::seed_list::SeedList;
use rumormill::proto::message::id::{MessageId, message_id};
use rumormill::proto::message::{Envelope, Gossip};

use super::disk::{Disk, SeedState};
use super::node::{Change, Effect, Input, Node, NodeId, seed_addr};
use super::stores::Stores;
use super::tally::Tally;
use super::wire::Side;

/// The change of the store that a change on disk contains, if any.
fn write_of(change: &Change) -> Option<StoreChange> {
    match change {
        Change::Store(change) => Some(change.clone()),
        Change::Registry(_) => None,
    }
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
pub type Transition = (ChangeKind, Addr, Incarnation);

/// One run of a process: the node, and how often it was started before.
pub type ProcessId = (NodeId, u32);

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
    pub origin: Addr,
    pub number: u64,
}

/// The data that the checker keeps of a run.
pub struct Checks {
    quorum: usize,
    /// True in a network without seeds, where peers remove each other.
    pub open: bool,
    pub violations: Vec<Violation>,
    seen: usize,
    /// The time of the last fault, once the run is calm.
    pub calm_since: Option<Time>,
    dials: SortedMap<(NodeId, Conn), Addr>,
    probe_results: HashMap<(NodeId, Addr), Vec<(Time, ProbeResult)>>,
    /// Seeds that voted for each change after a probe of their own.
    votes: HashMap<Transition, SortedSet<NodeId>>,
    logged: HashSet<(ProcessId, Transition)>,
    committed: HashSet<Transition>,
    /// The last incarnation of each peer that a quorum of seeds confirmed.
    answered: SortedMap<Addr, Incarnation>,
    /// Which process at an address had which incarnation, and which one runs there now.
    lives: HashMap<(Addr, Incarnation), u32>,
    running: HashMap<Addr, (u32, Incarnation)>,
    /// Messages sent over each link and direction, and whether the last copy was lost.
    sent: HashMap<(Side, MessageId), bool>,
    /// Whether a peer has had no room for a message that arrived, and so needs it again.
    has_lacked_room: bool,
    /// The identities of large messages, by origin, incarnation and number.
    identities: HashMap<(Addr, Incarnation, u64), (Gossip, MessageId)>,
    pub published: SortedMap<MessageId, Publication>,
    pub delivered: HashMap<ProcessId, SortedSet<MessageId>>,
    /// When each process was first registered.
    pub registered: HashMap<ProcessId, Time>,
    /// Writes to the store.
    pub stores: Stores,
}

impl Checks {
    pub fn new(quorum: usize) -> Self {
        Self {
            quorum,
            open: false,
            violations: Vec::new(),
            seen: 0,
            calm_since: None,
            dials: SortedMap::new(),
            probe_results: HashMap::new(),
            votes: HashMap::new(),
            logged: HashSet::new(),
            committed: HashSet::new(),
            answered: SortedMap::new(),
            lives: HashMap::new(),
            running: HashMap::new(),
            sent: HashMap::new(),
            has_lacked_room: false,
            identities: HashMap::new(),
            published: SortedMap::new(),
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

    pub fn violate(&mut self, invariant: u8, whose: Addr, what: String) {
        let same = self.violations.iter().filter(|violation| violation.invariant == invariant);
        if same.count() < KEPT {
            self.violations.push(Violation { invariant, whose, what });
        }
    }

    /// True if that change was ever logged as committed.
    pub fn was_committed(&self, kind: ChangeKind, peer: &Addr) -> bool {
        self.committed.iter().any(|(committed, whose, _)| *committed == kind && whose == peer)
    }

    /// Called before a node handles an input.
    pub fn before(&mut self, now: Time, id: NodeId, node: &Node, input: &Input) {
        if !node.is_seed() {
            return;
        }
        let (conn, probe_result) = match input {
            Input::Start => {
                self.dials.retain(|(seed, _), _| *seed != id);
                return;
            }
            Input::Opened { conn, welcome, .. } => {
                let (incarnation, leaving) = (welcome.incarnation, welcome.leaving);
                (conn, ProbeResult::Answered { incarnation, leaving })
            }
            Input::OpenFailed {
                conn,
                error: OpenFailure::Base(OpenError::Refused(_)) | OpenFailure::Stranger(_),
            } => (conn, ProbeResult::Refused),
            Input::OpenFailed { conn, .. } => (conn, ProbeResult::Nothing),
            _ => return,
        };
        if let Some(peer) = self.dials.remove(&(id, *conn)) {
            let probe_results = self.probe_results.entry((id, peer)).or_default();
            probe_results.retain(|(at, _)| now.since(*at) <= FRESH);
            probe_results.push((now, probe_result));
        }
    }

    /// Called after a node has handled an input with these effects.
    pub fn after(
        &mut self,
        now: Time,
        id: NodeId,
        node: &Node,
        effects: &[Effect],
        disk: Option<&VersionVector>,
        tally: &mut Tally,
    ) {
        let before = self.running.get(&node.addr).copied();
        if let Some(incarnation) = node.incarnation()
            && before != Some((node.life, incarnation))
        {
            self.running.insert(node.addr, (node.life, incarnation));
            if let Some(life) = self.lives.insert((node.addr, incarnation), node.life)
                && life != node.life
            {
                let what = format!("takes incarnation {incarnation}, which life {life} had");
                self.violate(3, node.addr, what);
            }
        }
        // One turn may answer several clients. Each answer is judged by all writes of the turn.
        let mut writes: Vec<StoreChange> = Vec::new();
        for effect in effects {
            if let Effect::Persist { changes, .. } = effect {
                writes.extend(changes.iter().filter_map(write_of));
            }
        }
        let store = node.peer().map(|peer| peer.replica().store());
        if let Some(what) = store.and_then(|store| self.stores.keeps(store, &writes)) {
            self.violate(7, node.addr, what);
        }
        for effect in effects {
            match effect {
                Effect::Open { conn, to, .. } if node.is_seed() => {
                    self.dials.insert((id, *conn), *to);
                }
                Effect::Log(event) => self.logs(now, id, node, event, tally),
                Effect::Reply(ToHost::Delivered(delivered)) => {
                    if let Some(message) = delivered.in_turn() {
                        self.delivers(now, id, node, message, tally);
                    }
                }
                Effect::Reply(ToHost::Registered) => {
                    self.registered.entry((id, node.life)).or_insert(now);
                    // In the same turn the peer may receive the record of its own death and raise
                    // its incarnation. The seeds confirmed the earlier one.
                    let incarnation = before.map_or(0, |(_, incarnation)| incarnation);
                    self.answered.insert(node.addr, incarnation);
                }
                Effect::Reply(ToHost::Member(diff))
                    if diff.before.alive().is_some()
                        && diff
                            .after
                            .record
                            .as_ref()
                            .is_some_and(|record| record.status == Status::Dead) =>
                {
                    let peer = &diff.address;
                    // Peers without seeds decide one death at a time, so the log counts deaths
                    // there.
                    let is_calm = self.calm_since.is_some_and(|since| now > since + AFTERMATH);
                    if is_calm && self.open && self.running.contains_key(peer) {
                        let what = format!("drops {peer}, which runs and can be reached");
                        self.violate(4, node.addr, what);
                    }
                }
                Effect::Reply(ToHost::Stored { token, reply }) => {
                    if let (Some(peer), Some(disk)) = (node.peer(), disk) {
                        let store = peer.replica().store();
                        let wrong = self.stores.answers(*token, reply, store, disk);
                        if let Some(what) = wrong.or_else(|| self.stores.judge(store)) {
                            self.violate(7, node.addr, what);
                        }
                    }
                }
                _ => {}
            }
        }
    }

    /// A confirmed registration must be known to every quorum of seeds that may vote, even after a
    /// minority of the disks is lost (invariant 2).
    pub fn disks(&mut self, disks: &SortedMap<NodeId, Disk<SeedState>>) {
        let mut forgotten = Vec::new();
        let lists = disks.values().filter_map(|disk| disk.kept.lists.lists.last());
        let in_force = lists.max_by_key(|list| list.number);
        let quorum = in_force.map_or(self.quorum, SeedList::quorum);
        let is_seed = |id: &NodeId| {
            let place = u8::try_from(*id).unwrap_or(u8::MAX);
            in_force.is_none_or(|list| list.contains(&seed_addr(place)))
        };
        for (peer, incarnation) in &self.answered {
            let voting = disks
                .iter()
                .filter(|(id, _)| is_seed(id))
                .map(|(_, disk)| &disk.kept)
                .filter(|kept| kept.standing == BootstrapStage::Voting);
            let ignorant = voting.filter(|kept| !kept.knows(peer, *incarnation)).count();
            let known = disks.values().any(|disk| disk.kept.knows(peer, *incarnation));
            if ignorant >= quorum || !known {
                forgotten.push((*peer, *incarnation, ignorant));
            }
        }
        for (peer, incarnation, ignorant) in forgotten {
            let what = format!(
                "was answered for in incarnation {incarnation}, and {ignorant} seeds that vote know \
                 nothing of it"
            );
            self.violate(2, peer, what);
            self.answered.remove(&peer);
        }
    }

    /// Called when a process has ended.
    pub fn ended(&mut self, addr: &Addr) {
        self.running.remove(addr);
    }

    fn logs(&mut self, now: Time, id: NodeId, node: &Node, event: &Event, tally: &mut Tally) {
        // The log level does not matter: the checker also reads debug events.
        let event = if let Event::Aside(event) = event { event } else { event };
        match event {
            Event::Vote { on, peer, accept: true, incarnation, .. } => {
                self.votes_yes(now, id, node, (*on, *peer, *incarnation));
            }
            Event::Vote { .. } => tally.one("votes against"),
            Event::OverLimit { limit: Limit::Early, .. } => self.has_lacked_room = true,
            Event::RegistrationCommitted { peer, incarnation, votes, of } => {
                let join = (ChangeKind::Join, *peer, *incarnation);
                self.commits(now, id, node, join, (*votes, *of), tally);
            }
            Event::DeadNodeCommitted { peer, incarnation, votes, of } => {
                let death = (ChangeKind::Dead, *peer, *incarnation);
                self.commits(now, id, node, death, (*votes, *of), tally);
            }
            Event::LeaveCommitted { peer, incarnation, votes, of } => {
                let leave = (ChangeKind::Leave, *peer, *incarnation);
                self.commits(now, id, node, leave, (*votes, *of), tally);
            }
            Event::Note { what: "seed list in force", .. } => tally.one("seed lists"),
            Event::Note { what: "no seed any more", .. } => tally.one("seeds taken out"),
            // The seed has emptied its registry, and logs the records that it fetches as a new
            // process does.
            Event::Note { what: "removed seed applies again", .. } => {
                self.logged.retain(|(run, _)| *run != (id, node.life));
            }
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

    /// A vote for a change must rest on a recent probe by the same seed (invariants 1 and 4).
    fn votes_yes(&mut self, now: Time, id: NodeId, node: &Node, change: Transition) {
        let (kind, peer, incarnation) = change;
        if self.logged.contains(&((id, node.life), change)) {
            return; // it has been judged by a quorum already
        }
        let probe_results: Vec<ProbeResult> =
            self.probe_results.get(&(id, peer)).map_or_else(Vec::new, |probe_results| {
                let fresh = probe_results.iter().filter(|(at, _)| now.since(*at) <= FRESH);
                fresh.map(|(_, probe_result)| *probe_result).collect()
            });
        let life = self.lives.get(&(peer, incarnation));
        let supports = |probe_result: &ProbeResult| match (kind, *probe_result) {
            (ChangeKind::Join, ProbeResult::Answered { incarnation: said, leaving }) => {
                said == incarnation && !leaving
            }
            (ChangeKind::Leave, ProbeResult::Answered { incarnation: said, leaving }) => {
                said == incarnation && leaving
            }
            // If another process answered at the peer's address, the reported one has ended.
            (ChangeKind::Dead, ProbeResult::Answered { incarnation: said, .. }) => {
                said != incarnation && self.lives.get(&(peer, said)) != life
            }
            (ChangeKind::Dead, ProbeResult::Nothing) => true,
            (_, ProbeResult::Nothing | ProbeResult::Refused) => false,
        };
        if probe_results.iter().any(supports) {
            self.votes.entry(change).or_default().insert(id);
            return;
        }
        // If the peer answered and the seed still voted for its death, that is reported first, as
        // the more serious violation.
        let invariant = if kind == ChangeKind::Dead && !probe_results.is_empty() { 4 } else { 1 };
        let what = format!(
            "votes for the {} of {peer} in incarnation {incarnation}, having seen {probe_results:?}",
            kind.words()
        );
        self.violate(invariant, node.addr, what);
    }

    fn commits(
        &mut self,
        now: Time,
        id: NodeId,
        node: &Node,
        change: Transition,
        (said, of): (usize, usize),
        tally: &mut Tally,
    ) {
        let (kind, peer, incarnation) = change;
        let whose = format!("the {} of {peer} in incarnation {incarnation}", kind.words());
        if !self.logged.insert(((id, node.life), change)) {
            self.violate(1, node.addr, format!("logs {whose} twice"));
        }
        let votes = self.votes.get(&change).map_or(0, SortedSet::len).min(said);
        // The quorum of the seed list under which the seeds voted.
        let quorum = of / 2 + 1;
        if votes < quorum {
            self.violate(1, node.addr, format!("has {whose} with {votes} of {quorum} votes"));
        }
        if !self.committed.insert(change) {
            return;
        }
        tally.one(match kind {
            ChangeKind::Join => "registrations",
            ChangeKind::Leave => "leaves",
            ChangeKind::Dead => "deaths",
        });
        let runs = self.running.get(&peer).map(|(life, _)| life);
        let is_calm = self.calm_since.is_some_and(|since| now > since + AFTERMATH);
        if kind == ChangeKind::Dead
            && is_calm
            && runs.is_some()
            && runs == self.lives.get(&(peer, incarnation))
        {
            self.violate(4, node.addr, format!("has {whose}, which runs and can be reached"));
        }
    }

    /// A process delivers each message once, and only messages that were published (invariant 5).
    fn delivers(
        &mut self,
        now: Time,
        id: NodeId,
        node: &Node,
        delivery: &Delivery,
        tally: &mut Tally,
    ) {
        let gossip = &delivery.gossip;
        let what = || format!("message {} of {}", gossip.number, gossip.origin);
        if self.identity(gossip) != delivery.id {
            self.violate(5, node.addr, format!("delivers {} under a wrong identity", what()));
        }
        if delivery.from.is_none() {
            tally.one("published");
            let publication = Publication { at: now, origin: gossip.origin, number: gossip.number };
            if gossip.origin != node.addr
                || self.published.insert(delivery.id, publication).is_some()
            {
                self.violate(5, node.addr, format!("publishes {} again", what()));
            }
        } else if !self.published.contains_key(&delivery.id) {
            self.violate(5, node.addr, format!("delivers {}, which nobody published", what()));
        }
        tally.one("deliveries");
        if !self.delivered.entry((id, node.life)).or_default().insert(delivery.id) {
            self.violate(5, node.addr, format!("delivers {} twice", what()));
        }
    }

    /// Called when a message is sent over a link (invariant 6). A second copy is allowed if the
    /// first was lost, and on links that duplicate or reorder messages: the sender has to assume a
    /// loss there.
    pub fn sent(&mut self, node: &Node, from: Side, message: &Envelope, lost: bool, excused: bool) {
        let Some(gossip) = message.gossip() else { return };
        let id = self.identity(gossip);
        let before = self.sent.insert((from, id), lost);
        if before == Some(false) && !excused && !self.has_lacked_room {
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
        let is_same = known.offset == gossip.offset
            && std::ptr::eq::<[u8]>(&*known.payload, &*gossip.payload);
        if is_same { *id } else { message_id(gossip) }
    }
}
