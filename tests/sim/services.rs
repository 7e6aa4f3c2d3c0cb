//! Ordinary programs at the peers, and what they are waiting for. None of them takes an operator's
//! step.
//!
//! A *poster* writes a key and publishes a message at intervals, watches all keys, and uses no
//! lock. A *worker* takes the lock of a job, reads and writes through its fenced store, and
//! releases it. A *leader* does so without a release.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use rumormill::internals::proto::base::address::Addr;
use rumormill::internals::proto::base::replica_name::run_of;
use rumormill::internals::proto::base::time::Time;
use rumormill::internals::proto::base::version_vector::VersionVector;
use rumormill::internals::proto::kv::request::{
    ClientRequest, Copies, Reply, Request, StoreError, seen_of,
};
use rumormill::internals::proto::machine::RequestId;
use rumormill::internals::proto::machine::claims::{
    ClaimCommand, ClaimReply, ClaimRequest, ClaimTerm, DEFAULT_LEASE, DataWait, HeldName,
};
use rumormill::internals::proto::machine::commands::{PeerCommand, ToHost};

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

/// The request for whose answer a worker or a leader waits, with its token.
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
    /// The time of its next step, if it does nothing.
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
    /// The peers that still lack it.
    awaited: BTreeSet<NodeId>,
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

/// All programs of a deployment.
#[derive(Default)]
pub struct Services {
    pub posting: Posting,
    /// The copies of the posters' writes.
    pub copies: Copies,
    /// The peers with a poster, each with the run of that peer which it watches.
    posters: BTreeMap<NodeId, u32>,
    next_posts: Time,
    /// The peers among which the posts have to arrive.
    pub audience: Vec<NodeId>,
    /// By token: an even one for a write, and an odd one for a message.
    posts: BTreeMap<u64, Post>,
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
            let is_late = locker.served + lag < world.now;
            let is_deposed = locker.is_leader && locker.held.is_none();
            is_late || is_deposed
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

    /// Lets all programs handle the replies of their peers, and do the work that is due.
    pub fn step(&mut self, world: &mut World) {
        for disk in world.replica_disks.values() {
            self.durable.merge(&disk.kept.context());
        }
        for Replied { peer, reply, .. } in world.take_replies() {
            self.handle_reply(world, peer, reply);
        }

        // A poster watches the keys anew after each start of its peer.
        for (peer, watched_life) in &mut self.posters {
            let node = &world.nodes[*peer];
            if node.is_up() && *watched_life != node.life {
                *watched_life = node.life;
                world.command(*peer, PeerCommand::follow());
            }
        }

        if self.next_posts <= world.now {
            self.next_posts = world.now + self.posting.interval;
            let posters: Vec<NodeId> = self.posters.keys().copied().collect();
            for peer in posters {
                self.post(world, peer);
            }
        }

        for index in 0..self.lockers.len() {
            let token = self.token();
            self.lockers[index].act(world, token);
        }
    }

    /// A new even number for a request. The odd one after it is free for a second request.
    fn token(&mut self) -> u64 {
        self.tokens += 2;
        FIRST_TOKEN + self.tokens
    }

    /// Lets the poster at a running peer write a key and publish a message. Each has its own token
    /// as its text.
    fn post(&mut self, world: &mut World, origin: NodeId) {
        if !world.nodes[origin].is_up() {
            return;
        }
        let write_token = self.token();
        let message_token = write_token + 1;

        // A post is awaited only among the peers of the audience that are ready. The origin has its
        // own message already.
        let is_ready = |id: &NodeId| world.nodes[*id].peer().is_some_and(|peer| peer.is_ready());
        if self.audience.contains(&origin) && is_ready(&origin) {
            for token in [write_token, message_token] {
                let awaited = self.audience.iter().copied().filter(is_ready).collect();
                self.posts.insert(token, Post { origin, at: world.now, awaited });
            }
            self.arrived(origin, message_token.to_string().as_bytes());
        }

        let request = Request::put(write_token.to_string(), value(self.posting.value_bytes));
        let write = ClientRequest::plain(write_token, request, None);
        world.command(origin, ClientRequest { copies: self.copies, ..write });

        let payload = Bytes::from(message_token.to_string() + &" ".repeat(self.posting.padding));
        world.command(origin, PeerCommand::Publish { token: message_token, payload });
    }

    /// Notes that a peer has shown a key or a payload.
    fn arrived(&mut self, peer: NodeId, text: &[u8]) {
        let number = text.split(|byte| *byte == b' ').next().unwrap();
        let Ok(token) = String::from_utf8_lossy(number).parse() else { return };
        let Some(post) = self.posts.get_mut(&token) else { return };

        post.awaited.remove(&peer);
        if post.awaited.is_empty() {
            self.posts.remove(&token);
        }
    }

    /// Handles one reply of a peer. A message or a changed key is a post that has arrived there. An
    /// answer about the store or a lock goes to the worker or leader that waits for it.
    fn handle_reply(&mut self, world: &mut World, peer: NodeId, reply: ToHost) {
        match reply {
            ToHost::Delivered(delivered) => self.arrived(peer, &delivered.message.gossip.payload),
            ToHost::Changed { changes, .. } => {
                for change in changes.iter() {
                    self.arrived(peer, change.key.as_bytes());
                }
            }
            ToHost::Stored { token, reply } => {
                // The metadata of an answer names only writes that are on a disk.
                if let Some(seen) = seen_of(&reply) {
                    self.durable.merge(&seen.bound());
                }
                if let Some(locker) =
                    self.lockers.iter_mut().find(|locker| locker.awaits_store(token))
                {
                    locker.handle_store_answer(world, &reply, &self.durable);
                }
            }
            ToHost::Claim(ClaimReply::Claimed { request, result }) => {
                let Some(locker) =
                    self.lockers.iter_mut().find(|locker| locker.awaits_grant(request))
                else {
                    return;
                };
                match result {
                    // The holder begins its work at its next step.
                    Ok(token) => {
                        locker.held = Some(HeldName { name: locker.name.into(), token });
                        locker.doing = Doing::Nothing;
                        locker.due = world.now;
                    }
                    Err(error) => locker.rest(world, error.to_string()),
                }
            }
            ToHost::Claim(ClaimReply::Lost { name, token }) => {
                let lost = Some(HeldName { name, token });
                if let Some(locker) = self.lockers.iter_mut().find(|locker| locker.held == lost) {
                    locker.held = None;
                    locker.losses += 1;
                    locker.rest(world, "it has lost its lock".to_owned());
                }
            }
            _ => {}
        }
    }
}

impl Locker {
    fn awaits_grant(&self, request: RequestId) -> bool {
        matches!(self.doing, Doing::Claim(token) if token == request.0)
    }

    fn awaits_store(&self, token: u64) -> bool {
        matches!(self.doing, Doing::Read(own) | Doing::Write(own) if own == token)
    }

    /// Takes the next step of its work under this token, if one is due: it claims its lock, or
    /// reads as the holder.
    fn act(&mut self, world: &mut World, token: u64) {
        // The program has ended with its peer, and starts afresh.
        let node = &world.nodes[self.peer];
        if self.life != node.life || node.peer().is_none() {
            self.life = node.life;
            self.held = None;
            self.doing = Doing::Nothing;
        }

        let is_idle = matches!(self.doing, Doing::Nothing);
        if !is_idle || self.due > world.now || !node.is_up() {
            return;
        }

        if self.held.is_some() {
            self.ask(world, Doing::Read(token));
        } else {
            self.doing = Doing::Claim(token);
            let claim = ClaimCommand::Claim {
                request: RequestId(token),
                claim: ClaimRequest { name: self.name.into(), lease: DEFAULT_LEASE, wait: WAIT },
                term: ClaimTerm::Program,
                data: Some(DataWait::default()),
            };
            world.command(self.peer, claim);
        }
    }

    /// Handles the answer to its read or write. A read is followed by a write. A write or an error
    /// ends this round of work. `durable` has the writes that have been on any disk.
    fn handle_store_answer(&mut self, world: &mut World, reply: &Reply, durable: &VersionVector) {
        match (reply, &self.doing) {
            (Ok(_) | Err(StoreError::NotFound(_)), Doing::Read(token)) => {
                self.ask(world, Doing::Write(token + 1));
            }
            (Ok(_), _) => {
                self.served = world.now;
                self.rest(world, "it waits for the lock".to_owned());
            }
            (Err(error), _) => self.handle_refusal(world, error, durable),
        }
    }

    /// Ends a round of work after an error of the store.
    ///
    /// The fenced store refuses a holder whose replica lacks writes of the last holders. That is
    /// rightful if such a write may have been confirmed, and then the program's next wait is
    /// excused.
    fn handle_refusal(&mut self, world: &mut World, error: &StoreError, durable: &VersionVector) {
        if let Some(peer) = world.nodes[self.peer].peer()
            && let Some(held) = &self.held
            && let Some(missing) = peer.missing_for_holder(held)
        {
            let may_be_confirmed = durable.iter().any(|(replica, count)| {
                let is_named =
                    run_of(replica).is_some_and(|(addr, _)| missing.writers.contains(&addr.into()));
                is_named && peer.replica().store().count(replica) < count
            });
            if may_be_confirmed {
                world.tally.one("refusals for a write that may be confirmed");
                self.served = world.now + EXCUSED;
            }
            self.rest(world, missing.to_string());
        } else {
            self.rest(world, error.to_string());
        }
    }

    /// Sends a read or a write of its key to the fenced store, if it holds its lock.
    fn ask(&mut self, world: &mut World, doing: Doing) {
        let (token, request) = match doing {
            Doing::Read(token) => (token, Request::Get(self.name.into())),
            Doing::Write(token) => (token, Request::put(self.name, value(10))),
            Doing::Nothing | Doing::Claim(_) => unreachable!(),
        };
        let Some(held) = self.held.clone() else { return };

        self.doing = doing;
        let plain = ClientRequest::plain(token, request, None);
        world.command(self.peer, ClientRequest { fences: vec![held.into()], ..plain });
    }

    /// Ends one round of work. A worker releases its lock. `failure` is reported if no further
    /// round succeeds in time.
    fn rest(&mut self, world: &mut World, failure: String) {
        self.doing = Doing::Nothing;
        self.due = world.now + PAUSE;
        self.failure = failure;

        if !self.is_leader
            && let Some(HeldName { name, token }) = self.held.take()
        {
            world.command(self.peer, ClaimCommand::Release { name, token });
        }
    }
}
