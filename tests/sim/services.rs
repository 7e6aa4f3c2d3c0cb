//! Ordinary programs at the peers, and what they are waiting for. None of them takes an operator's
//! step.
//!
//! A *poster* writes a key and publishes a message at intervals, watches all keys, and uses no
//! lock. A *worker* takes the lock of a job, reads and writes through its fenced store, and
//! releases it. A *leader* does so without a release.

use std::time::Duration;

use bytes::Bytes;
use rumormill::proto::base::address::Addr;
use rumormill::proto::base::replica_name::run_of;
use rumormill::proto::base::sorted::{SortedMap, SortedSet};
use rumormill::proto::base::time::Time;
use rumormill::proto::base::version_vector::VersionVector;
use rumormill::proto::kv::request::{Reply, Request, StoreError, seen_of};
use rumormill::proto::machine::RequestId;
use rumormill::proto::machine::claims::{
    ClaimCommand, ClaimReply, ClaimRequest, ClaimTerm, DEFAULT_LEASE, DataWait, HeldName,
};
use rumormill::proto::machine::commands::{PeerCommand, ToHost, ToPeerMachine};

use super::node::NodeId;
use super::workload::value;
use super::world::{Replied, World};

/// Interval of each program's work.
const PAUSE: Duration = Duration::from_secs(1);
/// Time for which a program waits for a lock before it asks again.
const WAIT: Duration = Duration::from_secs(10);
/// Further time for the next turn after a rightful refusal, because each worker then waits for the
/// writes in vain.
const EXCUSED: Duration = Duration::from_secs(20);
/// First number of these programs' requests. Those of the fault injector are lower.
const FIRST_TOKEN: u64 = 1 << 40;

#[derive(Clone, Debug, Default)]
enum Doing {
    #[default]
    Nothing,
    Claim(u64),
    Read(u64),
    Write(u64),
}

/// A worker or a leader.
#[derive(Default)]
pub struct Locker {
    pub peer: NodeId,
    /// The run of the peer in which it has begun.
    life: u32,
    name: &'static str,
    is_leader: bool,
    doing: Doing,
    due: Time,
    pub held: Option<HeldName>,
    /// Number of locks that it has lost.
    pub losses: u32,
    /// The time of its last write, or the end of the time that a lost write excuses.
    pub served: Time,
    /// Why its last attempt has failed.
    pub failure: String,
}

/// A key or a message that has not reached all peers yet.
struct Post {
    origin: NodeId,
    at: Time,
    awaited: SortedSet<NodeId>,
}

/// The work of each poster.
#[derive(Clone, Copy, Debug)]
pub struct Posting {
    pub interval: Duration,
    pub value_bytes: usize,
    /// Bytes by which a message is longer than its number.
    pub padding: usize,
}

impl Default for Posting {
    fn default() -> Self {
        Self { interval: 2 * PAUSE, value_bytes: 10, padding: 0 }
    }
}

#[derive(Default)]
pub struct Services {
    pub posting: Posting,
    /// The peers with a poster, each with the run of that peer which it watches.
    posters: SortedMap<NodeId, u32>,
    next_posts: Time,
    /// The peers among which the posts have to arrive.
    pub audience: Vec<NodeId>,
    posts: SortedMap<u64, Post>,
    pub lockers: Vec<Locker>,
    /// The writes that have been on any disk, and so may have been confirmed.
    durable: VersionVector,
    tokens: u64,
}

impl Services {
    pub fn add_poster(&mut self, peer: NodeId) {
        self.posters.insert(peer, 0);
    }

    pub fn add_worker(&mut self, peer: NodeId) {
        self.add_locker(peer, "job", false);
    }

    pub fn add_leader(&mut self, peer: NodeId) {
        self.add_locker(peer, "leader", true);
    }

    fn add_locker(&mut self, peer: NodeId, name: &'static str, is_leader: bool) {
        self.lockers.push(Locker { peer, name, is_leader, ..Locker::default() });
    }

    /// Ends the workers and leaders at a peer. They release their locks.
    pub fn end_lockers(&mut self, world: &mut World, peer: NodeId) {
        for locker in self.lockers.extract_if(.., |locker| locker.peer == peer) {
            if let Doing::Claim(request) = locker.doing {
                world.command(peer, ClaimCommand::Abandon { request: RequestId(request) });
            }
            if let Some(HeldName { name, token }) = locker.held {
                world.command(peer, ClaimCommand::Release { name, token });
            }
        }
    }

    /// Describes a post or a program of the audience that has waited for longer than `lag`.
    pub fn overdue(&self, world: &World, lag: Duration) -> Option<String> {
        let addr = |id: &NodeId| world.nodes[*id].addr;
        if let Some((token, post)) = self.posts.first_key_value()
            && post.at + lag < world.now
        {
            let kind = if token % 2 == 0 { "write" } else { "message" };
            let lacking: Vec<Addr> = post.awaited.iter().map(addr).collect();
            return Some(format!("{kind} {token} of {} is not at {lacking:?}", addr(&post.origin)));
        }
        let mut lockers = self.lockers.iter().filter(|locker| self.audience.contains(&locker.peer));
        let Locker { peer, name, failure, .. } = lockers.find(|locker| {
            locker.served + lag < world.now || locker.is_leader && locker.held.is_none()
        })?;
        Some(format!("the {name} at {} does not go on: {failure}", addr(peer)))
    }

    /// The time for which the oldest post or a worker has been waiting, without the worker's own
    /// pause.
    pub fn longest_wait(&self, now: Time) -> Duration {
        let post = self.posts.values().next().map(|post| post.at);
        let lockers = self.lockers.iter().map(|locker| locker.served + PAUSE);
        now.since(lockers.chain(post).min().unwrap_or(now))
    }

    pub fn step(&mut self, world: &mut World) {
        world.replica_disks.values().for_each(|disk| self.durable.merge(&disk.kept.context()));
        for Replied { peer, reply, .. } in world.take_replies() {
            self.hear(world, peer, reply);
        }
        for (peer, life) in &mut self.posters {
            let node = &world.nodes[*peer];
            if node.is_up() && std::mem::replace(life, node.life) != node.life {
                world.command(*peer, PeerCommand::Follow);
            }
        }
        if self.next_posts <= world.now {
            self.next_posts = world.now + self.posting.interval;
            let posters: Vec<NodeId> = self.posters.keys().copied().collect();
            posters.into_iter().for_each(|peer| self.post(world, peer));
        }
        for index in 0..self.lockers.len() {
            self.act(world, index);
        }
    }

    /// A number for one request, and the next one for another.
    fn token(&mut self) -> u64 {
        self.tokens += 2;
        FIRST_TOKEN + self.tokens
    }

    fn post(&mut self, world: &mut World, origin: NodeId) {
        let is_ready = |id: &NodeId| world.nodes[*id].peer().is_some_and(|peer| peer.is_ready());
        if !world.nodes[origin].is_up() {
            return;
        }
        let token = self.token();
        if self.audience.contains(&origin) && is_ready(&origin) {
            for token in [token, token + 1] {
                let awaited = self.audience.iter().copied().filter(is_ready).collect();
                self.posts.insert(token, Post { origin, at: world.now, awaited });
            }
            self.arrived(origin, (token + 1).to_string().as_bytes());
        }
        let request = Request::put(token.to_string(), value(self.posting.value_bytes));
        world.command(origin, PeerCommand::Store { token, request, seen: None });
        let (token, payload) =
            (token + 1, Bytes::from((token + 1).to_string() + &" ".repeat(self.posting.padding)));
        world.command(origin, PeerCommand::Publish { token, payload });
    }

    /// Notes that a peer has shown a key or a payload.
    fn arrived(&mut self, peer: NodeId, text: &[u8]) {
        let number = text.split(|byte| *byte == b' ').next().unwrap();
        let Ok(token) = String::from_utf8_lossy(number).parse() else { return };
        if let Some(post) = self.posts.get_mut(&token) {
            post.awaited.remove(&peer);
            if post.awaited.is_empty() {
                self.posts.remove(&token);
            }
        }
    }

    fn hear(&mut self, world: &mut World, peer: NodeId, reply: ToHost) {
        match reply {
            ToHost::Delivered(delivered) => self.arrived(peer, &delivered.message.gossip.payload),
            ToHost::Changed { changes, .. } => {
                changes.iter().for_each(|change| self.arrived(peer, change.key.as_bytes()));
            }
            ToHost::Stored { token, reply } => {
                if let Some(seen) = seen_of(&reply) {
                    self.durable.merge(&seen.bound());
                }
                self.stored(world, token, &reply);
            }
            ToHost::Claim(ClaimReply::Claimed { request, result }) => {
                let waits = |locker: &&mut Locker| matches!(locker.doing, Doing::Claim(of) if of == request.0);
                let Some(locker) = self.lockers.iter_mut().find(waits) else { return };
                match result {
                    Ok(token) => {
                        locker.held = Some(HeldName { name: locker.name.into(), token });
                        (locker.doing, locker.due) = (Doing::Nothing, world.now);
                    }
                    Err(error) => locker.rest(world, error.to_string()),
                }
            }
            ToHost::Claim(ClaimReply::Lost { name, token }) => {
                let lost = Some(HeldName { name, token });
                if let Some(locker) = self.lockers.iter_mut().find(|locker| locker.held == lost) {
                    (locker.held, locker.losses) = (None, locker.losses + 1);
                    locker.rest(world, "it has lost its lock".to_owned());
                }
            }
            _ => {}
        }
    }

    fn act(&mut self, world: &mut World, index: usize) {
        let token = self.token();
        let locker = &mut self.lockers[index];
        let node = &world.nodes[locker.peer];
        if std::mem::replace(&mut locker.life, node.life) != node.life || node.peer().is_none() {
            // The program has ended with its peer.
            (locker.held, locker.doing) = (None, Doing::Nothing);
        }
        if locker.due > world.now || !node.is_up() || !matches!(locker.doing, Doing::Nothing) {
            return;
        }
        if locker.held.is_some() {
            locker.ask(world, Doing::Read(token));
        } else {
            let claim = ClaimRequest { name: locker.name.into(), lease: DEFAULT_LEASE, wait: WAIT };
            let (request, term, data) =
                (RequestId(token), ClaimTerm::Program, Some(DataWait::default()));
            locker.doing = Doing::Claim(token);
            world.command(locker.peer, ClaimCommand::Claim { request, claim, term, data });
        }
    }

    fn stored(&mut self, world: &mut World, token: u64, reply: &Reply) {
        let waits = |locker: &&mut Locker| matches!(locker.doing, Doing::Read(of) | Doing::Write(of) if of == token);
        let Some(locker) = self.lockers.iter_mut().find(waits) else { return };
        match (reply, &locker.doing) {
            (Ok(_) | Err(StoreError::NotFound(_)), Doing::Read(_)) => {
                locker.ask(world, Doing::Write(token + 1));
            }
            (Ok(_), _) => {
                locker.served = world.now;
                locker.rest(world, "it waits for the lock".to_owned());
            }
            (Err(error), _) => {
                let peer = world.nodes[locker.peer].peer();
                let missing = peer
                    .zip(locker.held.as_ref())
                    .and_then(|(peer, held)| peer.missing_for_holder(held));
                let (Some(peer), Some(missing)) = (peer, missing) else {
                    return locker.rest(world, error.to_string());
                };
                let is_confirmed = self.durable.iter().any(|(replica, count)| {
                    run_of(replica).is_some_and(|(at, _)| missing.writers.contains(&at.into()))
                        && peer.replica().store().count(replica) < count
                });
                if is_confirmed {
                    world.tally.one("refusals for a write that may be confirmed");
                    locker.served = world.now + EXCUSED;
                }
                locker.rest(world, missing.to_string());
            }
        }
    }
}

impl Locker {
    fn ask(&mut self, world: &mut World, doing: Doing) {
        let (token, request) = match doing {
            Doing::Read(token) => (token, Request::Get(self.name.into())),
            Doing::Write(token) => (token, Request::put(self.name, value(10))),
            Doing::Nothing | Doing::Claim(_) => unreachable!(),
        };
        let Some(held) = self.held.clone() else { return };
        self.doing = doing;
        world.command(
            self.peer,
            ToPeerMachine::StoreAsHolder { held: vec![held], token, request, seen: None },
        );
    }

    /// Ends one round of work. A worker releases its lock.
    fn rest(&mut self, world: &mut World, failure: String) {
        (self.doing, self.due, self.failure) = (Doing::Nothing, world.now + PAUSE, failure);
        if let Some(HeldName { name, token }) = self.held.take_if(|_| !self.is_leader) {
            world.command(self.peer, ClaimCommand::Release { name, token });
        }
    }
}
