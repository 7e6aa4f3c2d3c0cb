//! The programs and HTTP clients that claim names, and the promises that they rely on.
//!
//! A program knows only the replies of its peer, with the time that is left of its grant. A client
//! in another process keeps working for that time, also if its peer has crashed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rumormill::internals::proto::base::time::Time;
use rumormill::internals::proto::machine::RequestId;
use rumormill::internals::proto::machine::claims::{
    ClaimCommand, ClaimReply, ClaimRequest, ClaimTerm, DataWait,
};
use rumormill::internals::proto::machine::commands::ToHost;
use rumormill::internals::proto::message::Envelope;
use rumormill::internals::proto::message::claims::{FencingToken, ToVoter, VoteRequest};

use super::node::{Effect, Input, Node, NodeId};
use super::world::World;

/// Time by which a waiter has to begin earlier than another one to be served first. It needs two
/// round trips for its place in line.
const HEAD_START: Duration = Duration::from_millis(150);
/// Time after which a peer has to have connected and registered, once the network lets it.
const RECONNECTED: Duration = Duration::from_secs(6);
/// Time beyond a lease within which a waiter has to get a name.
const GRACE: Duration = Duration::from_secs(1);
/// Further time for a waiter whose peer hears another peer, but cannot send to it. The poll for a
/// lost holder's writes waits that long for a neighbour that keeps sending.
const LONG_POLL: Duration = Duration::from_secs(2);

/// A program's index, which is also the number of its command.
pub type ProgramId = usize;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    Waits,
    /// It works until this time of the world, unless its peer reports a renewal.
    Holds {
        token: u64,
        until: Time,
    },
    Done,
}

/// One claim of a program, from its request to its end.
#[derive(Clone, Debug)]
pub struct Program {
    pub node: NodeId,
    /// The life of that node in which it has made the claim.
    life: u32,
    pub name: Arc<str>,
    lease: Duration,
    pub term: ClaimTerm,
    began: Time,
    pub stage: Stage,
    pub granted: Option<Time>,
}

/// The checker's record of a name.
#[derive(Debug, Default)]
struct Name {
    last_token: u64,
    /// The longest time for which a vote was requested.
    lease: Duration,
    /// Time up to which a program held the name, or a candidate that then failed may have held it.
    taken_until: Time,
    /// The last request for a vote of each peer that did not hold the name.
    candidates: BTreeMap<NodeId, Time>,
}

/// The contact between a peer and a working seed, while the network allows it.
#[derive(Debug)]
struct Reach {
    possible_since: Time,
    /// Since when the peer reaches the seed, or has had enough time to do so.
    reached_since: Option<Time>,
}

/// All programs, and the checker of their promises.
#[derive(Debug, Default)]
pub struct Programs {
    pub all: Vec<Program>,
    /// The programs that are not done.
    open: Vec<ProgramId>,
    names: BTreeMap<Arc<str>, Name>,
    /// By peer and seed. Only [`World::check_waits`] fills it.
    reaches: BTreeMap<(NodeId, NodeId), Reach>,
    /// The number of seeds at the last [`World::check_waits`].
    seeds: usize,
    /// By peer: the last [`World::check_waits`] at which it heard a peer that did not hear it.
    last_unheard: BTreeMap<NodeId, Time>,
    pub grants: u64,
    pub violations: Vec<String>,
}

impl Programs {
    /// The programs that are not done.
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

    fn record_of(&mut self, name: &Arc<str>) -> &mut Name {
        self.names.entry(Arc::clone(name)).or_default()
    }

    /// Ends a program. If it was a holder, its name is free from now on, or since its time ran out.
    fn finish(&mut self, id: ProgramId, now: Time) {
        let program = &mut self.all[id];
        if let Stage::Holds { until, .. } = program.stage {
            let name = self.names.entry(Arc::clone(&program.name)).or_default();
            name.taken_until = name.taken_until.max(until.min(now));
        }

        program.stage = Stage::Done;
        self.open.retain(|open| *open != id);
    }

    /// Ends the programs that run in a peer's process, and those that still wait there.
    pub fn peer_ended(&mut self, node: NodeId, now: Time) {
        for id in self.open() {
            let program = &self.all[id];
            let ends_with_peer =
                program.term == ClaimTerm::Program || program.stage == Stage::Waits;
            if program.node == node && ends_with_peer {
                self.finish(id, now);
            }
        }
    }

    /// Passes the effects of one turn of a peer to its programs, which checks each grant and
    /// renewal. It also notes the peer's requests for votes.
    pub fn observe(&mut self, now: Time, id: NodeId, node: &Node, effects: &[Effect]) {
        for effect in effects {
            match effect {
                Effect::Send {
                    message: Envelope::ToVoter { message: ToVoter::Request(request), .. },
                    ..
                } => self.note_vote_request(now, id, request),
                Effect::Reply(ToHost::Claim(ClaimReply::Claimed { request, result })) => {
                    // The request may be that of another client, or of a program that has stopped
                    // waiting.
                    let program = usize::try_from(request.0).unwrap_or(usize::MAX);
                    if self.all.get(program).is_none_or(|program| program.stage != Stage::Waits) {
                        continue;
                    }
                    match result {
                        Ok(token) => self.grant(now, program, token.0),
                        Err(_) => self.finish(program, now),
                    }
                }
                // Only a program in the peer's process learns of a loss. A client works until its
                // time is over.
                Effect::Reply(ToHost::Claim(ClaimReply::Lost { name, token })) => {
                    if let Some(holder) = self.holder(id, node.life, name, token.0)
                        && self.all[holder].term == ClaimTerm::Program
                    {
                        self.finish(holder, now);
                    }
                }
                _ => {}
            }
        }

        // The time of a grant may precede the grant itself, so the times are handled last.
        for effect in effects {
            if let Effect::Reply(ToHost::Claim(ClaimReply::Valid { name, token, until })) = effect
                && let Some(holder) = self.holder(id, node.life, name, token.0)
            {
                self.renew(now, holder, token.0, node.world_time(*until));
            }
        }
    }

    /// Notes an input of a seed. A seed counts a lease from the arrival of its renewal, and a cut
    /// link may deliver one long after the holder has crashed.
    pub fn before_input(&mut self, now: Time, input: &Input) {
        if let Input::Received { message: Envelope::ToVoter { message, .. }, .. } = input
            && let ToVoter::Request(VoteRequest { name, holds: true, .. }) = message
        {
            let name = self.record_of(name);
            name.taken_until = name.taken_until.max(now);
        }
    }

    fn note_vote_request(&mut self, now: Time, node: NodeId, request: &VoteRequest) {
        let name = self.record_of(&request.name);
        name.lease = name.lease.max(request.lease);
        if !request.holds {
            name.candidates.insert(node, now);
        }
    }

    /// The program that holds a name with this token, in this life of a node.
    fn holder(&self, node: NodeId, life: u32, name: &str, token: u64) -> Option<ProgramId> {
        self.open.iter().copied().find(|id| {
            let program = &self.all[*id];
            let is_in_process = program.node == node && program.life == life;
            let has_token =
                matches!(program.stage, Stage::Holds { token: own, .. } if own == token);
            is_in_process && *program.name == *name && has_token
        })
    }

    /// Makes a waiting program the holder of its name, and checks the token and the order of the
    /// grant (invariant 10). The program gets its time to work from [`Self::renew`].
    fn grant(&mut self, now: Time, id: ProgramId, token: u64) {
        let Program { name, began, .. } = self.all[id].clone();

        let last = std::mem::replace(&mut self.record_of(&name).last_token, token);
        if token <= last {
            self.violations.push(format!("{now} {name}: token {token} does not rise above {last}"));
        }

        // The grant may not pass an earlier waiter that has reached all seeds during its whole
        // wait.
        for other in self.open.iter().map(|other| &self.all[*other]) {
            let is_earlier = other.name == name
                && other.stage == Stage::Waits
                && other.began + HEAD_START < began;
            if is_earlier
                && self
                    .reaching_since(other.node, self.seeds)
                    .is_some_and(|since| since <= other.began)
            {
                let what =
                    format!("{now} {name}: out of order, {:?} before {other:?}", self.all[id]);
                self.violations.push(what);
            }
        }

        self.all[id].stage = Stage::Holds { token, until: now };
        self.grants += 1;
    }

    /// Lets a holder work until this time of the world, after its grant or a renewal. It checks
    /// that a grant is fresh, and that no other program works under the name.
    fn renew(&mut self, now: Time, id: ProgramId, token: u64, until: Time) {
        // A grant comes with its whole time to live, or with half of its lease. The peer's clock
        // may be 1 % faster than the world's.
        let program = &mut self.all[id];
        let is_grant = *program.granted.get_or_insert(now) == now;
        let promised = if let ClaimTerm::Ttl(ttl) = program.term { ttl } else { program.lease / 2 };
        let left = until.since(now);
        if is_grant && left < promised.mul_f64(0.98) {
            self.violations.push(format!("{now}: granted with only {left:?} left: {program:?}"));
        }

        // The program counts as done for a moment, so that the search finds only other holders.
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
        let mut times: Vec<Time> = reaches.filter_map(|(_, reach)| reach.reached_since).collect();
        times.sort_unstable();
        times.get(count.checked_sub(1)?).copied()
    }

    /// Records whether the network lets a peer reach a seed now, and whether the peer does so.
    fn update_reach(
        &mut self,
        now: Time,
        node: NodeId,
        seed: NodeId,
        is_possible: bool,
        is_reached: bool,
    ) {
        let fresh = Reach { possible_since: now, reached_since: None };
        let mut reach = self.reaches.remove(&(node, seed)).unwrap_or(fresh);

        // A peer that has had enough time to connect counts as connected, so a slow one excuses no
        // wait.
        let counts_as_reached =
            is_possible && (is_reached || reach.possible_since + RECONNECTED < now);
        if counts_as_reached {
            reach.reached_since.get_or_insert(now);
        } else if reach.reached_since.is_some() {
            reach.reached_since = None;
            self.contact_lost(node, now);
        }

        if is_possible {
            self.reaches.insert((node, seed), reach);
        }
    }

    /// Called when a peer no longer reaches a seed. A candidate that fails between its turn and its
    /// grant counts as a holder that has crashed.
    fn contact_lost(&mut self, node: NodeId, now: Time) {
        for name in self.names.values_mut() {
            if name.candidates.get(&node).is_some_and(|at| now < *at + GRACE) {
                name.taken_until = name.taken_until.max(now);
            }
        }
    }

    /// Checks that a program has not waited for longer than a lease and [`GRACE`], while its name
    /// is free and its peer reaches a quorum of the seeds.
    fn check_wait(&mut self, now: Time, id: ProgramId) {
        let program = self.all[id].clone();
        if program.stage != Stage::Waits || self.token_of(&program.name, now).is_some() {
            return;
        }
        let Some(reaching) = self.reaching_since(program.node, self.seeds / 2 + 1) else { return };

        let last_unheard = self.last_unheard.get(&program.node).copied();
        let name = self.record_of(&program.name);
        let waits_since = reaching.max(program.began).max(name.taken_until);
        let mut allowed = name.lease + GRACE;
        if last_unheard.is_some_and(|at| waits_since <= at) {
            allowed += LONG_POLL;
        }

        let waited = now.since(waits_since);
        if waited > allowed {
            // The wait counts anew from here, so that each call does not report it again.
            name.taken_until = now;
            self.violations.push(format!("{now}: no grant after {waited:?} for {program:?}"));
        }
    }
}

impl World {
    pub fn programs(&mut self) -> &mut Programs {
        self.programs.get_or_insert_default()
    }

    /// Starts a program that claims a name at a running peer.
    pub fn claim(&mut self, node: NodeId, request: ClaimRequest, term: ClaimTerm) -> ProgramId {
        let program = Program {
            node,
            life: self.nodes[node].life,
            name: Arc::clone(&request.name),
            lease: request.lease,
            term,
            began: self.now,
            stage: Stage::Waits,
            granted: None,
        };
        let programs = self.programs();
        let id = programs.all.len();
        programs.all.push(program);
        programs.open.push(id);

        let data = Some(DataWait::default());
        self.command(
            node,
            ClaimCommand::Claim { request: RequestId(id as u64), claim: request, term, data },
        );
        id
    }

    /// Lets a program stop its work or its wait. It releases its name or cancels its claim, unless
    /// its peer has restarted.
    pub fn finish_program(&mut self, id: ProgramId) {
        let now = self.now;
        let Program { node, life, name, stage, .. } = self.programs().all[id].clone();
        self.programs().finish(id, now);
        if self.nodes[node].life != life {
            return;
        }

        let command = match stage {
            Stage::Holds { token, .. } => {
                ClaimCommand::Release { name, token: FencingToken(token) }
            }
            Stage::Waits | Stage::Done => ClaimCommand::Cancel { request: RequestId(id as u64) },
        };
        self.command(node, command);
    }

    /// Lets a client renew its time to live, if its peer still runs.
    pub fn renew(&mut self, id: ProgramId) {
        let Program { node, life, name, stage, term, .. } = self.programs().all[id].clone();
        if let (Stage::Holds { token, .. }, ClaimTerm::Ttl(ttl)) = (stage, term)
            && self.nodes[node].life == life
            && self.nodes[node].is_up()
        {
            // No program has this number.
            let request = RequestId(u64::from(u32::MAX));
            self.command(
                node,
                ClaimCommand::Renew { request, name, token: FencingToken(token), ttl },
            );
        }
    }

    /// Whether a seed works, and the network lets a running peer reach it. A working seed votes,
    /// reaches a quorum of seeds that have its list in force, and its disk answers.
    fn can_reach(&self, node: NodeId, seed: NodeId) -> bool {
        let Some(machine) = self.nodes[seed].seed() else { return false };
        let are_up = self.nodes[node].is_up() && self.nodes[seed].is_up();

        let list = machine.seed_list();
        let with_same_list =
            list.seeds.iter().filter(|other| machine.list_at(other) == Some(list.number));
        let has_quorum = with_same_list.count() >= list.quorum();
        let is_stalled = self
            .disks
            .get(&seed)
            .is_some_and(|disk| disk.busy_until.since(self.now) > self.conditions.disk.max * 20);
        let is_working = machine.is_voting() && has_quorum && !is_stalled;

        are_up && is_working && !self.conditions.is_cut(node, seed)
    }

    /// Whether a peer is a member at a seed, and has a connection to it that carries bytes.
    fn reaches(&self, node: NodeId, seed: NodeId) -> bool {
        let (Some(peer), Some(machine)) = (self.nodes[node].peer(), self.nodes[seed].seed()) else {
            return false;
        };

        let record = machine.registry().alive(&self.nodes[node].addr);
        let is_member = record.is_some_and(|record| record.can_be(self.identity(node)));
        let is_connected = peer.list_at(&self.nodes[seed].addr).is_some();

        // After a cut, a connection stays silent until TCP's next attempt.
        is_member && is_connected && !self.has_lost_bytes(node, seed)
    }

    /// Whether a node gets the packets of a running peer that does not get its own.
    fn is_unheard(&self, node: NodeId) -> bool {
        self.peers_up().into_iter().any(|peer| {
            self.conditions.is_blocked(node, peer) && !self.conditions.is_blocked(peer, node)
        })
    }

    /// Checks that no waiter that reaches a quorum of these seeds has waited too long for a name
    /// without a holder. It has to be called after each fault, and often in between.
    pub fn check_waits(&mut self, seeds: &[NodeId]) {
        let now = self.now;
        let mut programs = self.programs.take().unwrap_or_default();
        programs.seeds = seeds.len();

        for node in (0..self.nodes.len()).filter(|node| self.nodes[*node].is_peer()) {
            if self.is_unheard(node) {
                programs.last_unheard.insert(node, now);
            }
            for &seed in seeds {
                programs.update_reach(
                    now,
                    node,
                    seed,
                    self.can_reach(node, seed),
                    self.reaches(node, seed),
                );
            }
        }

        // A holder whose time has run out has stopped its work.
        for id in programs.open() {
            if matches!(programs.all[id].stage, Stage::Holds { until, .. } if until <= now) {
                programs.finish(id, now);
            }
        }

        for id in programs.open() {
            programs.check_wait(now, id);
        }
        self.programs = Some(programs);
    }
}
