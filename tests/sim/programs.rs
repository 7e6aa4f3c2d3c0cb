//! The programs and HTTP clients that claim names, and the promises that they rely on.
//!
//! A program knows only the replies of its peer, and the time that it was told is left. A client in
//! another process keeps working for that time, also if its peer has crashed.

use std::sync::Arc;
use std::time::Duration;

use rumormill::proto::base::sorted::SortedMap;
use rumormill::proto::base::time::Time;
use rumormill::proto::machine::RequestId;
use rumormill::proto::machine::claims::{
    ClaimCommand, ClaimReply, ClaimRequest, ClaimTerm, DataWait,
};
use rumormill::proto::machine::commands::ToHost;
use rumormill::proto::message::Envelope;
use rumormill::proto::message::claims::{FencingToken, ToVoter, VoteRequest};

use super::node::{Effect, Input, Node, NodeId};
use super::world::World;

/// Time by which a waiter has to begin earlier than another one to be served first. It needs two
/// round trips for its place in line.
const HEAD_START: Duration = Duration::from_millis(150);
/// Time after which a peer has to have connected and registered, once the network lets it.
const RECONNECTED: Duration = Duration::from_secs(6);
/// Time beyond a lease within which a waiter has to get a name.
const GRACE: Duration = Duration::from_secs(1);

/// A program's index, which is also the number of its command.
pub type ProgramId = usize;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    Waits,
    /// It works until this time of the world, unless it is told more.
    Holds {
        token: u64,
        until: Time,
    },
    Done,
}

#[derive(Clone, Debug)]
pub struct Program {
    pub node: NodeId,
    life: u32,
    pub name: Arc<str>,
    lease: Duration,
    pub term: ClaimTerm,
    began: Time,
    pub stage: Stage,
    pub granted: Option<Time>,
}

#[derive(Debug, Default)]
struct Name {
    last_token: u64,
    /// The longest time for which a vote was requested.
    lease: Duration,
    /// Time up to which a program held the name, or a candidate that then failed may have held it.
    taken_until: Time,
    /// The last request for a vote of each peer that did not hold the name.
    candidates: SortedMap<NodeId, Time>,
}

/// Since when the network lets a peer reach a working seed, and since when it does.
type Reach = (Time, Option<Time>);

/// All programs, and the checker of their promises.
#[derive(Debug, Default)]
pub struct Programs {
    pub all: Vec<Program>,
    /// The programs that are not done.
    open: Vec<ProgramId>,
    names: SortedMap<Arc<str>, Name>,
    /// By peer and seed. Only [`World::check_waits`] fills it.
    reaches: SortedMap<(NodeId, NodeId), Reach>,
    seeds: usize,
    pub grants: u64,
    pub violations: Vec<String>,
}

impl Programs {
    pub fn open(&self) -> Vec<ProgramId> {
        self.open.clone()
    }

    /// The token of a program that works under this name now.
    pub fn token_of(&self, name: &str, now: Time) -> Option<u64> {
        self.open.iter().find_map(|id| match self.all[*id].stage {
            Stage::Holds { token, until } if *self.all[*id].name == *name && now < until => {
                Some(token)
            }
            _ => None,
        })
    }

    fn finish(&mut self, id: ProgramId, now: Time) {
        let program = &mut self.all[id];
        if let Stage::Holds { until, .. } = std::mem::replace(&mut program.stage, Stage::Done) {
            let name = self.names.entry(Arc::clone(&program.name)).or_default();
            name.taken_until = name.taken_until.max(until.min(now));
        }
        self.open.retain(|open| *open != id);
    }

    /// Ends the programs that run in a peer's process, and those that still wait there.
    pub fn peer_ended(&mut self, node: NodeId, now: Time) {
        for id in self.open() {
            let program = &self.all[id];
            if program.node == node
                && (program.term == ClaimTerm::Program || program.stage == Stage::Waits)
            {
                self.finish(id, now);
            }
        }
    }

    /// Passes the effects of one input of a peer to its programs.
    pub fn observe(&mut self, now: Time, id: NodeId, node: &Node, effects: &[Effect]) {
        let mut renewals = Vec::new();
        for effect in effects {
            match effect {
                Effect::Send {
                    message: Envelope::ToVoter { message: ToVoter::Request(request), .. },
                    ..
                } => self.sent(now, id, request),
                Effect::Reply(ToHost::Claim(ClaimReply::Claimed { request, result })) => {
                    let program = usize::try_from(request.0).unwrap_or(usize::MAX);
                    match result {
                        _ if self.all.get(program).is_none_or(|it| it.stage != Stage::Waits) => {}
                        Ok(token) => self.grant(now, program, token.0),
                        Err(_) => self.finish(program, now),
                    }
                }
                Effect::Reply(ToHost::Claim(ClaimReply::Lost { name, token })) => {
                    let lost = self.holder(id, node.life, name, token.0);
                    if let Some(lost) = lost.filter(|it| self.all[*it].term == ClaimTerm::Program) {
                        self.finish(lost, now);
                    }
                }
                // It may precede the grant.
                Effect::Reply(ToHost::Claim(ClaimReply::Valid { name, token, until })) => {
                    renewals.push((name, token.0, *until));
                }
                _ => {}
            }
        }
        for (name, token, until) in renewals {
            if let Some(program) = self.holder(id, node.life, name, token) {
                self.renew(now, program, token, node.world_time(until));
            }
        }
    }

    /// Notes an input of a seed. A seed counts a lease from the arrival of its renewal, and a cut
    /// link may deliver one long after the holder has crashed.
    pub fn before_input(&mut self, now: Time, input: &Input) {
        if let Input::Received { message: Envelope::ToVoter { message, .. }, .. } = input
            && let ToVoter::Request(VoteRequest { name, holds: true, .. }) = message
        {
            let name = self.names.entry(Arc::clone(name)).or_default();
            name.taken_until = name.taken_until.max(now);
        }
    }

    fn sent(&mut self, now: Time, node: NodeId, request: &VoteRequest) {
        let name = self.names.entry(Arc::clone(&request.name)).or_default();
        name.lease = name.lease.max(request.lease);
        name.candidates.extend((!request.holds).then_some((node, now)));
    }

    fn holder(&self, node: NodeId, life: u32, name: &str, token: u64) -> Option<ProgramId> {
        self.open.iter().copied().find(|id| {
            let program = &self.all[*id];
            (program.node, program.life, &*program.name) == (node, life, name)
                && matches!(program.stage, Stage::Holds { token: own, .. } if own == token)
        })
    }

    fn grant(&mut self, now: Time, id: ProgramId, token: u64) {
        let Program { name, began, .. } = self.all[id].clone();
        let last = std::mem::replace(
            &mut self.names.entry(Arc::clone(&name)).or_default().last_token,
            token,
        );
        if token <= last {
            self.violations.push(format!("{now} {name}: token {token} does not rise above {last}"));
        }
        for other in self.open.iter().map(|other| &self.all[*other]) {
            let is_earlier = other.name == name
                && other.stage == Stage::Waits
                && other.began + HEAD_START < began;
            if is_earlier
                && self.reaching_since(other.node, self.seeds).is_some_and(|it| it <= other.began)
            {
                self.violations.push(format!(
                    "{now} {name}: out of order, {:?} before {other:?}",
                    self.all[id]
                ));
            }
        }
        self.all[id].stage = Stage::Holds { token, until: now };
        self.grants += 1;
    }

    fn renew(&mut self, now: Time, id: ProgramId, token: u64, until: Time) {
        let program = &mut self.all[id];
        // The peer's clock may be 1 % faster than the world's.
        let promised = if let ClaimTerm::Ttl(ttl) = program.term { ttl } else { program.lease / 2 };
        if *program.granted.get_or_insert(now) == now && until.since(now) < promised.mul_f64(0.98) {
            self.violations
                .push(format!("{now}: granted with only {:?} left: {program:?}", until.since(now)));
        }
        let name = Arc::clone(&program.name);
        program.stage = Stage::Done;
        if let Some(other) = self.token_of(&name, now) {
            self.violations
                .push(format!("{now} {name}: two holders, with tokens {other} and {token}"));
        }
        self.all[id].stage = Stage::Holds { token, until };
    }

    /// Time since which a peer reaches the same `count` seeds.
    fn reaching_since(&self, node: NodeId, count: usize) -> Option<Time> {
        let reaches = self.reaches.range((node, 0)..(node + 1, 0));
        let mut times: Vec<Time> = reaches.filter_map(|(_, (_, since))| *since).collect();
        times.sort_unstable();
        times.get(count.checked_sub(1)?).copied()
    }

    /// A candidate that fails between its turn and its grant counts as a holder that has crashed.
    fn contact_lost(&mut self, node: NodeId, now: Time) {
        for name in self.names.values_mut() {
            if name.candidates.get(&node).is_some_and(|at| now < *at + GRACE) {
                name.taken_until = name.taken_until.max(now);
            }
        }
    }
}

impl World {
    pub fn programs(&mut self) -> &mut Programs {
        self.programs.get_or_insert_default()
    }

    /// Starts a program that claims a name at a running peer.
    pub fn claim(&mut self, node: NodeId, request: ClaimRequest, term: ClaimTerm) -> ProgramId {
        let (life, began, stage) = (self.nodes[node].life, self.now, Stage::Waits);
        let (name, lease) = (Arc::clone(&request.name), request.lease);
        let programs = self.programs();
        let id = programs.all.len();
        programs.all.push(Program { node, life, name, lease, term, began, stage, granted: None });
        programs.open.push(id);
        self.command(
            node,
            ClaimCommand::Claim {
                request: RequestId(id as u64),
                claim: request,
                term,
                data: Some(DataWait::default()),
            },
        );
        id
    }

    /// Lets a program stop its work or its wait, and tell its peer.
    pub fn finish_program(&mut self, id: ProgramId) {
        let (now, Program { node, life, name, stage, .. }) =
            (self.now, self.programs().all[id].clone());
        self.programs().finish(id, now);
        if self.nodes[node].life == life {
            let command = match stage {
                Stage::Holds { token, .. } => {
                    ClaimCommand::Release { name, token: FencingToken(token) }
                }
                Stage::Waits | Stage::Done => {
                    ClaimCommand::Cancel { request: RequestId(id as u64) }
                }
            };
            self.command(node, command);
        }
    }

    /// Lets a client renew its time to live, if its peer still runs.
    pub fn renew(&mut self, id: ProgramId) {
        let Program { node, life, name, stage, term, .. } = self.programs().all[id].clone();
        if let (Stage::Holds { token, .. }, ClaimTerm::Ttl(ttl)) = (stage, term)
            && self.nodes[node].life == life
            && self.nodes[node].is_up()
        {
            let (request, token) = (RequestId(u64::from(u32::MAX)), FencingToken(token));
            self.command(node, ClaimCommand::Renew { request, name, token, ttl });
        }
    }

    /// Whether a seed works and the network lets a peer reach it, and whether the peer does so.
    fn reach(&self, node: NodeId, seed: NodeId) -> (bool, bool) {
        let (Some(peer), Some(machine)) = (self.nodes[node].peer(), self.nodes[seed].seed()) else {
            return (false, false);
        };
        let list = machine.seed_list();
        let in_force = list.seeds.iter().filter(|it| machine.list_at(it) == Some(list.number));
        let is_stalled = self
            .disks
            .get(&seed)
            .is_some_and(|disk| disk.busy_until.since(self.now) > self.conditions.disk.max * 20);
        let is_possible = self.nodes[node].is_up()
            && self.nodes[seed].is_up()
            && !self.conditions.is_cut(node, seed)
            && machine.is_voting()
            && in_force.count() >= list.quorum()
            && !is_stalled;
        let record = machine.registry().alive(&self.nodes[node].addr);
        let is_member = record.is_some_and(|record| record.can_be(self.identity(node)));
        let is_connected = peer.list_at(&self.nodes[seed].addr).is_some();
        (is_possible, is_member && is_connected && !self.has_lost_bytes(node, seed))
    }

    /// Checks that no waiter that reaches a quorum of these seeds has waited too long for a name
    /// without a holder. It has to be called after each fault, and often in between.
    pub fn check_waits(&mut self, seeds: &[NodeId]) {
        let (now, mut programs) = (self.now, self.programs.take().unwrap_or_default());
        programs.seeds = seeds.len();
        for node in (0..self.nodes.len()).filter(|node| self.nodes[*node].is_peer()) {
            for &seed in seeds {
                let (is_possible, is_reached) = self.reach(node, seed);
                let (possible, since) =
                    programs.reaches.remove(&(node, seed)).unwrap_or((now, None));
                let counts = is_possible && (is_reached || possible + RECONNECTED < now);
                if since.is_some() && !counts {
                    programs.contact_lost(node, now);
                }
                let reach = (possible, since.or(Some(now)).filter(|_| counts));
                programs.reaches.extend(is_possible.then_some(((node, seed), reach)));
            }
        }
        for id in programs.open() {
            if matches!(programs.all[id].stage, Stage::Holds { until, .. } if until <= now) {
                programs.finish(id, now);
            }
        }
        for id in programs.open() {
            let program = programs.all[id].clone();
            let reaching = programs.reaching_since(program.node, seeds.len() / 2 + 1);
            let is_free = programs.token_of(&program.name, now).is_none();
            let name = programs.names.entry(Arc::clone(&program.name)).or_default();
            let Some(reaching) = reaching.filter(|_| program.stage == Stage::Waits && is_free)
            else {
                continue;
            };
            let waited = now.since(reaching.max(program.began).max(name.taken_until));
            if waited > name.lease + GRACE {
                name.taken_until = now;
                programs
                    .violations
                    .push(format!("{now}: no grant after {waited:?} for {program:?}"));
            }
        }
        self.programs = Some(programs);
    }
}
