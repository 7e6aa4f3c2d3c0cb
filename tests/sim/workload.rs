//! Clients that publish and write over limited links, and the record of what each peer delivered.

use std::collections::{BTreeMap, VecDeque};
use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use rumormill::internals::proto::base::address::Addr;
use rumormill::internals::proto::base::time::Time;
use rumormill::internals::proto::gossip::MAX_PAYLOAD;
use rumormill::internals::proto::kv::request::{ClientRequest, Copies, Request, StoreError};
use rumormill::internals::proto::kv::value::Value;
use rumormill::internals::proto::machine::commands::{PeerCommand, PublishError, ToHost};
use rumormill::internals::proto::machine::config::{Membership, PeerConfig, SeedConfig};
use rumormill::internals::proto::machine::network::Network;
use rumormill::internals::proto::message::id::MessageId;
use rumormill::internals::proto::peer::PeerMachine;

use super::bandwidth::Rates;
use super::chaos::peer_addr;
use super::check::Checks;
use super::distance::Regions;
use super::node::{Kind, NodeId, seed_addr};
use super::world::LEAVE;
use super::world::{Replied, World};

/// Time after which a client repeats a refused request.
const RETRY: Duration = Duration::from_millis(10);

/// The memory of all payloads. Messages still differ, because each has its own number.
static ZEROS: LazyLock<Bytes> = LazyLock::new(|| vec![0; MAX_PAYLOAD].into());

/// The number of messages that a peer reports as missed.
pub fn missed(peer: &PeerMachine) -> u64 {
    peer.rumors().missed()
}

/// A JSON string with `bytes` characters.
pub fn value(bytes: usize) -> Value {
    Value::new(&"x".repeat(bytes).into()).unwrap()
}

/// The copies of the writes in a drawn run: one in a third of the runs, and otherwise the default.
pub fn drawn_copies(number: u64) -> Copies {
    if number % 3 == 1 { Copies::One } else { Copies::Default }
}

/// A request of a client.
#[derive(Clone)]
pub enum Job {
    /// Publish a payload of this size in bytes.
    Publish(usize),
    /// Write a value to a new key.
    Write(Value),
    /// The same with one copy, whatever the other writes have.
    Import(Value),
}

/// A request that is not accepted yet.
struct Offered {
    /// The earliest time of its first attempt.
    due: Time,
    job: Job,
}

/// A message that its peer has accepted.
pub struct Accepted {
    pub publisher: NodeId,
    /// The earliest time at which its client could have published it.
    pub due: Time,
}

/// The client of one peer. It sends its next request when the last one was accepted.
#[derive(Default)]
struct Client {
    jobs: VecDeque<Offered>,
    /// The token of the request that waits for its answer.
    waiting: Option<u64>,
    retry_at: Time,
}

impl Client {
    /// When it sends its next request. `None` if it has none, or waits for an answer.
    fn next_attempt(&self) -> Option<Time> {
        if self.waiting.is_some() {
            return None;
        }
        Some(self.retry_at.max(self.jobs.front()?.due))
    }
}

/// A network with default timeouts and orderly connections, and its clients.
pub struct Workload {
    pub world: World,
    pub peers: Vec<NodeId>,
    pub accepted: BTreeMap<MessageId, Accepted>,
    /// When each peer delivered each message.
    pub delivered: BTreeMap<NodeId, BTreeMap<MessageId, Time>>,
    /// The keys of the confirmed writes.
    pub written: Vec<String>,
    /// The replies that are for none of these clients, if a test wants them.
    pub other_replies: Option<Vec<(NodeId, ToHost)>>,
    /// Changes the configuration of each further peer, which it gets with the peer's place.
    pub configure: Box<dyn Fn(usize, PeerConfig) -> PeerConfig>,
    /// The copies of the clients' writes. With one copy they are bulk writers, which can outrun a link.
    pub copies: Copies,
    /// Whether further peers run in pairs on a machine, and not each on its own.
    pub shares_machines: bool,
    network: Network,
    clients: BTreeMap<NodeId, Client>,
    /// The token of the last request. A greater one belongs to another client.
    tokens: u64,
}

impl Workload {
    /// A settled network whose links have no limit yet. The first peer is the oldest.
    pub fn new(number: u64, seeds: u8, peers: usize) -> Self {
        Self::apart(number, seeds, peers, None)
    }

    /// A settled network as from [`Workload::new`], perhaps in several regions. The seeds are the
    /// first nodes. An odd number has a key, if there are seeds.
    pub fn apart(number: u64, seeds: u8, peers: usize, regions: Option<Regions>) -> Self {
        let settling = Duration::from_secs(if regions.is_some() { 15 } else { 5 });
        let mut world = World::new(number);
        world.conditions.regions = regions;
        world.conditions.is_orderly = true;
        world.keyed = seeds > 0 && number % 2 == 1;

        let network = Network::new("simulated", (0..seeds).map(seed_addr));
        let mut checks = Checks::new(network.quorum());
        checks.open = seeds == 0;
        world.checks = Some(Box::new(checks));

        for me in (0..seeds).map(seed_addr) {
            let id = world.add(me, Kind::Seed(SeedConfig::new(me, network.clone())));
            world.start(id);
        }
        world.run_for(Duration::from_secs(1));

        let mut load = Self {
            world,
            peers: Vec::new(),
            accepted: BTreeMap::new(),
            delivered: BTreeMap::new(),
            written: Vec::new(),
            other_replies: None,
            configure: Box::new(|_, config| config),
            copies: Copies::Default,
            shares_machines: true,
            network,
            clients: BTreeMap::new(),
            tokens: 0,
        };
        for _ in 0..peers {
            load.add_peer();
            load.world.run_for(Duration::from_millis(20));
        }
        load.world.run_for(settling);

        // The records begin only now, so that they leave out the start of the network.
        load.world.replies = Some(Vec::new());
        load.world.watch = Some(Box::default());
        load.world.trace.in_words_if_replayed();
        load
    }

    /// Writes the trace into a file, if one number is replayed.
    pub fn write_trace(&self, name: &str) {
        self.world.trace.write_file(name);
    }

    /// Adds and starts a peer.
    pub fn add_peer(&mut self) -> NodeId {
        self.add_peer_with(vec![self.address(0), self.address(1)])
    }

    fn address(&self, place: usize) -> Addr {
        let step = if self.shares_machines { 1 } else { 2 };
        peer_addr(u8::try_from(step * place).unwrap())
    }

    /// Adds and starts a peer, which has these contacts if there are no seeds.
    pub fn add_peer_with(&mut self, contacts: Vec<Addr>) -> NodeId {
        self.add_peer_at(self.address(self.peers.len()), contacts)
    }

    /// As [`Workload::add_peer_with`], at this address.
    pub fn add_peer_at(&mut self, me: Addr, contacts: Vec<Addr>) -> NodeId {
        let mut config = PeerConfig::new(me, self.network.clone()).gossip_count(0);
        if self.network.seeds().is_empty() {
            config = config.membership(Membership::Open(contacts));
        }

        let id = self.world.add(me, Kind::Peer((self.configure)(self.peers.len(), config)));
        self.world.start(id);
        self.peers.push(id);
        self.delivered.insert(id, BTreeMap::new());
        id
    }

    /// Gives all nodes the same rates.
    pub fn set_all_rates(&mut self, rates: Rates) {
        for id in 0..self.world.nodes.len() {
            self.world.set_rates(id, rates);
        }
    }

    /// Adds requests to a peer's client. The first is due now, the others at this interval.
    pub fn offer(&mut self, id: NodeId, job: &Job, count: u32, interval: Duration) {
        let now = self.world.now;
        let jobs =
            (0..count).map(|place| Offered { due: now + interval * place, job: job.clone() });
        self.clients.entry(id).or_default().jobs.extend(jobs);
    }

    /// Adds writes with one copy to a peer's client, all due now. They make a backlog on a slow link.
    pub fn import(&mut self, id: NodeId, bytes: usize, count: u32) {
        self.offer(id, &Job::Import(value(bytes)), count, Duration::ZERO);
    }

    /// The number of requests that are not accepted yet.
    pub fn unaccepted(&self) -> usize {
        self.clients.values().map(|client| client.jobs.len()).sum()
    }

    /// Crashes a peer together with its client.
    pub fn crash(&mut self, id: NodeId) {
        self.world.crash(id);
        self.clients.remove(&id);
    }

    /// Lets a peer leave. Its client makes no further request, but still waits for an answer that
    /// is open.
    pub fn stop(&mut self, id: NodeId) {
        if let Some(client) = self.clients.get_mut(&id) {
            client.jobs.truncate(usize::from(client.waiting.is_some()));
        }
        self.world.command(id, LEAVE);
    }

    /// The number of accepted messages that these peers have not delivered, summed over the peers.
    pub fn undelivered(&self, peers: &[NodeId]) -> usize {
        peers.iter().map(|id| self.accepted.len().saturating_sub(self.delivered[id].len())).sum()
    }

    /// How often any node has logged this line since the network settled.
    pub fn logged(&self, line: &str) -> u64 {
        self.world.logged(line)
    }

    pub fn run_for(&mut self, time: Duration) {
        self.run_until(time, |_| false);
    }

    /// Runs until `is_done`, and returns how long that took. `None` if `limit` has passed before.
    pub fn run_until(
        &mut self,
        limit: Duration,
        is_done: impl Fn(&Self) -> bool,
    ) -> Option<Duration> {
        let start = self.world.now;
        let end = start + limit;
        while !is_done(self) {
            if self.world.now >= end {
                return None;
            }
            self.send_requests();

            // The world runs until the next attempt of a client, but for no longer than `RETRY`.
            let running = self.clients.iter().filter(|(id, _)| self.world.nodes[**id].is_up());
            let attempts = running.filter_map(|(_, client)| client.next_attempt());
            self.world.run_until(attempts.fold(end.min(self.world.now + RETRY), Time::min));
            self.read_replies();
        }
        Some(self.world.now.since(start))
    }

    /// Lets each client at a running peer send its next request, if that is due.
    fn send_requests(&mut self) {
        for (id, client) in &mut self.clients {
            let is_due = client.next_attempt().is_some_and(|at| at <= self.world.now);
            if !is_due || !self.world.nodes[*id].is_up() {
                continue;
            }

            self.tokens += 1;
            let token = self.tokens;
            client.waiting = Some(token);

            let command: PeerCommand = match &client.jobs[0].job {
                Job::Publish(bytes) => {
                    PeerCommand::Publish { token, payload: ZEROS.slice(..*bytes) }
                }
                job @ (Job::Write(value) | Job::Import(value)) => {
                    let is_import = matches!(job, Job::Import(_));
                    let copies = if is_import { Copies::One } else { self.copies };
                    let request = Request::put(format!("key {token}"), value.clone());
                    let plain = ClientRequest::plain(token, request, None);
                    ClientRequest { copies, ..plain }.into()
                }
            };
            self.world.command(*id, command);
        }

        // A peer may have answered in the same turn.
        self.read_replies();
    }

    /// Records the deliveries since the last call, and passes each answer to its client.
    fn read_replies(&mut self) {
        for Replied { at, peer, reply } in self.world.take_replies() {
            if let ToHost::Delivered(delivered) = &reply {
                self.delivered.entry(peer).or_default().entry(delivered.message.id).or_insert(at);
            }

            match reply {
                ToHost::Published { token, result } if token <= self.tokens => {
                    assert!(matches!(result, Ok(_) | Err(PublishError::Busy)), "{result:?}");
                    let finished = self.end_attempt(peer, token, at, result.is_ok());
                    if let (Some(Offered { due, .. }), Ok(message)) = (finished, result) {
                        self.accepted.insert(message, Accepted { publisher: peer, due });
                    }
                }
                ToHost::Stored { token, reply } if token <= self.tokens => {
                    if reply.is_ok() {
                        self.written.push(format!("key {token}"));
                    }
                    // A client ends with its peer.
                    if reply == Err(StoreError::Stopped) {
                        self.clients.remove(&peer);
                    }
                    self.end_attempt(peer, token, at, reply.is_ok());
                }
                reply => {
                    if let Some(other_replies) = &mut self.other_replies {
                        other_replies.push((peer, reply));
                    }
                }
            }
        }
    }

    /// Ends the wait of a peer's client for the answer that came `at` that time. Returns the
    /// request if it was accepted. A refused one is repeated after [`RETRY`].
    fn end_attempt(
        &mut self,
        peer: NodeId,
        token: u64,
        at: Time,
        is_accepted: bool,
    ) -> Option<Offered> {
        let client = self.clients.get_mut(&peer)?;
        assert_eq!(client.waiting.take(), Some(token), "an answer to no request");
        if is_accepted {
            return client.jobs.pop_front();
        }

        self.world.tally.one("refused requests");
        client.retry_at = at + RETRY;
        None
    }
}
