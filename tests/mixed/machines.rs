//! Simulates networks whose machines come from two trees: `new` is this one, and `old` a release. Only
//! bytes pass between the machines. `.ci/mixed` builds it, and passes the number of runs.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

const SEEDS: usize = 3;
const NODES: usize = SEEDS + 8;
/// Times are in microseconds.
const SECOND: u64 = 1_000_000;
const START: u64 = 1_800_000_000 * SECOND;
const LOAD: std::ops::Range<u64> = START + 5 * SECOND..START + 15 * SECOND;
const END: u64 = START + 25 * SECOND;
const LARGE: usize = 200_000;

type Conn = u64;

enum In {
    Start,
    Tick,
    Hello(Conn, Vec<u8>),
    /// A frame. The first one of a caller is the answer to its hello.
    Frame(Conn, Vec<u8>),
    Closed(Conn),
    Persisted(u64),
    Publish(Vec<u8>),
    Put(String),
    Claim,
    Release(u64),
    Follow,
    Serve,
    Call(usize, u64),
}

enum Out {
    Open(Conn, usize, Vec<u8>),
    Frame(Conn, Vec<u8>),
    Close(Conn),
    Persist(u64),
    Delivered(Vec<u8>),
    Granted(u64),
    Ended(u64),
    Replied(u64),
}

trait Node {
    fn give(&mut self, now: u64, input: In) -> Vec<Out>;
    fn wake_at(&self) -> Option<u64>;
    fn keys(&self) -> usize;
}

fn address(node: usize) -> SocketAddr {
    ([10, 0, 0, 1], 5000 + node as u16).into()
}

/// Defines `start` for the machines of one tree. Any failure or suspicion panics. The last argument
/// takes a delivery apart into its messages.
macro_rules! host {
    ($module:ident, $tree:ident, |$delivery:ident| $messages:expr) => {
        mod $module {
            use std::time::Duration;

            use $tree::internals::net::codec::{
                self, EncodeError, HEADER, ProtocolVersion, VersionRange,
            };
            use $tree::internals::proto::base::time::Time;
            use $tree::internals::proto::kv::{request::Request, value::Value};
            use $tree::internals::proto::machine::calls::{CallCommand, CallReply};
            use $tree::internals::proto::machine::claims::{
                ClaimCommand, ClaimReply, ClaimRequest, ClaimTerm, DataWait,
            };
            use $tree::internals::proto::machine::commands::{MemberEvent, PeerCommand, ToHost};
            use $tree::internals::proto::machine::interface::{
                Effect, Input, OpenFailure, StateMachine,
            };
            use $tree::internals::proto::machine::{OpenError, RequestId};
            use $tree::internals::proto::message::call::CallKind;
            use $tree::internals::proto::message::{Envelope, claims::FencingToken};
            use $tree::internals::proto::{peer::PeerMachine, seed::SeedMachine};
            use $tree::{Network, PeerConfig, SeedConfig};

            use super::*;

            /// A machine, and the version of each connection. That of a call is unknown at first.
            struct Host<M>(M, BTreeMap<Conn, Option<ProtocolVersion>>);

            pub fn start(node: usize, random: u64) -> Box<dyn Node> {
                let network = Network::new("mixed", (0..SEEDS).map(|seed| address(seed).into()));
                let (me, conns) = (address(node).into(), BTreeMap::new());
                if node < SEEDS {
                    return Box::new(Host(
                        SeedMachine::new(SeedConfig::new(me, network), random),
                        conns,
                    ));
                }
                let config = PeerConfig::new(me, network).gossip_count(0);
                Box::new(Host(PeerMachine::new(config, random), conns))
            }

            impl<M: StateMachine> Host<M> {
                fn decode(&mut self, input: In) -> Option<Input<M::Command>> {
                    Some(match input {
                        In::Start => Input::Start,
                        In::Tick => Input::Tick,
                        In::Persisted(batch) => Input::Persisted { batch },
                        In::Hello(conn, bytes) => {
                            let opening = codec::decode_opening(&bytes[HEADER..]).unwrap();
                            let version = opening.speaks.common(VersionRange::ours()).unwrap();
                            self.1.insert(conn, Some(version));
                            Input::Incoming { conn, hello: opening.greeting().unwrap(), version }
                        }
                        In::Closed(conn) => match self.1.remove(&conn)? {
                            Some(_) => Input::Closed { conn },
                            None => {
                                Input::OpenFailed { conn, error: OpenError::Unreachable.into() }
                            }
                        },
                        In::Frame(conn, bytes) => {
                            let frame = &bytes[HEADER..];
                            if let Some(version) = *self.1.get(&conn)? {
                                let message = codec::decode_envelope(frame, version).unwrap();
                                return Some(Input::Received { conn, message });
                            }
                            let (version, response) =
                                codec::decode_response(frame, VersionRange::ours()).unwrap();
                            match OpenFailure::check(response) {
                                Ok(welcome) => {
                                    self.1.insert(conn, Some(version));
                                    Input::Opened { conn, welcome, version }
                                }
                                Err(error) => {
                                    self.1.remove(&conn);
                                    Input::OpenFailed { conn, error }
                                }
                            }
                        }
                        _ => unreachable!("a command"),
                    })
                }

                fn turn(
                    &mut self,
                    now: u64,
                    input: Input<M::Command>,
                    out: &mut Vec<Out>,
                ) -> Vec<M::Reply> {
                    let (mut effects, mut replies) = (Vec::new(), Vec::new());
                    self.0.handle(Time::from_micros(now), input, &mut effects);
                    for effect in effects {
                        let mut bytes = Vec::new();
                        match effect {
                            Effect::Open { conn, to, hello, .. } => {
                                self.1.insert(conn, None);
                                codec::encode_greeting(&hello, VersionRange::ours(), &mut bytes)
                                    .unwrap();
                                out.push(Out::Open(conn, usize::from(to.port() - 5000), bytes));
                            }
                            Effect::Answer { conn, answer } => {
                                let Some(Some(version)) = self.1.get(&conn) else { continue };
                                codec::encode_response(&answer, *version, &mut bytes).unwrap();
                                out.push(Out::Frame(conn, bytes));
                            }
                            Effect::Send { conn, message } => {
                                out.extend(self.encode(conn, &message))
                            }
                            Effect::SendMany { conns, message } => {
                                out.extend(
                                    conns.iter().filter_map(|conn| self.encode(*conn, &message)),
                                );
                            }
                            Effect::Close { conn } => {
                                self.1.remove(&conn);
                                out.push(Out::Close(conn));
                            }
                            Effect::Persist { batch, .. } => out.push(Out::Persist(batch)),
                            Effect::Reply(reply) => replies.push(reply),
                            Effect::Log(event) => {
                                assert!(!event.to_string().contains("not allowed"), "{event}")
                            }
                            Effect::Stopped => panic!("a machine has stopped"),
                        }
                    }
                    replies
                }

                /// None if the connection has ended, or its version lacks the message.
                fn encode(&self, conn: Conn, message: &Envelope) -> Option<Out> {
                    let mut bytes = Vec::new();
                    match codec::encode_envelope(message, (*self.1.get(&conn)?)?, &mut bytes) {
                        Err(EncodeError::Version(_)) => return None,
                        result => result.unwrap(),
                    }
                    Some(Out::Frame(conn, bytes))
                }
            }

            impl Node for Host<SeedMachine> {
                fn give(&mut self, now: u64, input: In) -> Vec<Out> {
                    let mut out = Vec::new();
                    if let Some(input) = self.decode(input) {
                        self.turn(now, input, &mut out);
                    }
                    out
                }

                fn wake_at(&self) -> Option<u64> {
                    self.0.wake_at().map(Time::micros)
                }

                fn keys(&self) -> usize {
                    0
                }
            }

            fn command(input: In) -> Result<PeerCommand, In> {
                let (token, name) = (0, "job".into());
                Ok(match input {
                    In::Publish(payload) => {
                        PeerCommand::Publish { token, payload: payload.into() }.into()
                    }
                    In::Put(key) => {
                        let value = Value::new(&"v".repeat(key.len().pow(4)).into()).unwrap();
                        let request = Request::put(&*key, value);
                        PeerCommand::store(token, request, None)
                    }
                    In::Claim => {
                        let (lease, wait) = (Duration::from_secs(5), Duration::from_secs(60));
                        let claim = ClaimRequest { name, lease, wait };
                        let (term, data) = (ClaimTerm::Program, Some(DataWait::default()));
                        ClaimCommand::Claim { request: RequestId(token), claim, term, data }.into()
                    }
                    In::Release(token) => {
                        ClaimCommand::Release { name, token: FencingToken(token) }.into()
                    }
                    In::Follow => PeerCommand::FollowMembers,
                    In::Serve => CallCommand::Serve.into(),
                    In::Call(to, number) => PeerCommand::from(CallCommand::Call {
                        request: RequestId(number),
                        to: address(to).into(),
                        kind: [CallKind::Query, CallKind::Program][number as usize % 2],
                        payload: number.to_be_bytes().to_vec().into(),
                        limit: std::time::Duration::from_secs(5),
                        is_ordered: true,
                    }),
                    other => return Err(other),
                })
            }

            impl Node for Host<PeerMachine> {
                fn give(&mut self, now: u64, input: In) -> Vec<Out> {
                    let input = command(input)
                        .map_or_else(|other| self.decode(other), |it| Some(Input::Command(it)));
                    let (mut inputs, mut out) = (Vec::from_iter(input), Vec::new());
                    while let Some(input) = inputs.pop() {
                        for reply in self.turn(now, input, &mut out) {
                            match reply {
                                ToHost::Published { result, .. } => _ = result.unwrap(),
                                ToHost::Stored { reply, .. } => _ = reply.unwrap(),
                                ToHost::Claim(ClaimReply::Claimed { result, .. }) => {
                                    out.push(Out::Granted(result.unwrap().0))
                                }
                                ToHost::Claim(ClaimReply::Lost { token, .. }) => {
                                    out.push(Out::Ended(token.0))
                                }
                                ToHost::Delivered(delivered) => {
                                    let Some($delivery) = delivered.in_turn() else { continue };
                                    for message in $messages {
                                        let id = &message.gossip.payload[..8];
                                        out.push(Out::Delivered(id.into()));
                                    }
                                }
                                ToHost::Call(CallReply::Called { reply_to, payload, .. }) => {
                                    let reply = CallCommand::Reply { to: reply_to, payload };
                                    inputs.push(Input::Command(reply.into()));
                                }
                                ToHost::Call(CallReply::Ended { request, result, .. }) => {
                                    assert_eq!(result.unwrap()[..], request.0.to_be_bytes());
                                    out.push(Out::Replied(request.0));
                                }
                                ToHost::Member(diff) => {
                                    for event in diff.events() {
                                        use MemberEvent::{Dead, Suspected};
                                        assert!(
                                            !matches!(event, Suspected(_) | Dead(_)),
                                            "{event:?}"
                                        );
                                    }
                                }
                                _ => {}
                            }
                        }
                    }
                    out
                }

                fn wake_at(&self) -> Option<u64> {
                    self.0.wake_at().map(Time::micros)
                }

                fn keys(&self) -> usize {
                    self.0.replica().store().keys().len()
                }
            }
        }
    };
}

host!(of_new, new, |delivery| delivery.messages());
host!(of_old, old, |delivery| [delivery]);

#[derive(Default)]
struct World {
    now: u64,
    random: u64,
    /// Inputs by time and order of creation.
    queue: BTreeMap<(u64, u64), (usize, In)>,
    created: u64,
    /// The other end of each connection, and the time of the last arrival there.
    ends: BTreeMap<(usize, Conn), (usize, Conn, u64)>,
    /// The time of each node's next tick.
    ticks: BTreeMap<usize, u64>,
    published: Vec<(usize, u64)>,
    delivered: BTreeSet<(usize, Vec<u8>)>,
    open_calls: BTreeSet<u64>,
    /// The token of the last grant, and the end of its work.
    grant: (u64, u64),
    grants: u64,
    waiting: BTreeSet<usize>,
}

impl World {
    /// SplitMix64.
    fn draw(&mut self, below: u64) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let bits = (self.random ^ self.random >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let bits = (bits ^ bits >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        (bits ^ bits >> 31) % below
    }

    fn peer(&mut self) -> usize {
        SEEDS + self.draw((NODES - SEEDS) as u64) as usize
    }

    fn at(&mut self, time: u64, node: usize, input: In) {
        self.created += 1;
        self.queue.insert((time, self.created), (node, input));
    }

    /// Carries an input to the other end of a connection, in order.
    fn carry(&mut self, node: usize, conn: Conn, input: impl FnOnce(Conn) -> In) {
        let time = self.now + 200 + self.draw(10_000);
        let Some(end) = self.ends.get_mut(&(node, conn)) else { return };
        end.2 = end.2.max(time);
        let (other, theirs, time) = *end;
        self.at(time, other, input(theirs));
    }

    fn perform(&mut self, node: usize, out: Out) {
        match out {
            Out::Open(conn, to, hello) => {
                self.created += 1;
                let theirs = 2 * self.created + 1;
                self.ends
                    .extend([((node, conn), (to, theirs, 0)), ((to, theirs), (node, conn, 0))]);
                self.carry(node, conn, |conn| In::Hello(conn, hello));
            }
            Out::Frame(conn, bytes) => self.carry(node, conn, |conn| In::Frame(conn, bytes)),
            Out::Close(conn) => self.carry(node, conn, In::Closed),
            Out::Persist(batch) => self.at(self.now + 1_000, node, In::Persisted(batch)),
            Out::Delivered(id) => assert!(self.delivered.insert((node, id)), "delivered twice"),
            Out::Replied(number) => assert!(self.open_calls.remove(&number)),
            Out::Ended(token) => {
                assert!(token < self.grant.0 || self.now >= self.grant.1, "a claim is lost");
            }
            Out::Granted(token) => {
                assert!(token > self.grant.0 && self.now >= self.grant.1, "two holders");
                self.grant = (token, self.now + self.draw(100_000));
                self.grants += 1;
                self.waiting.remove(&node);
                self.at(self.grant.1, node, In::Release(token));
                if self.now < LOAD.end {
                    self.at(self.grant.1, node, In::Claim);
                }
            }
        }
    }

    /// Queues all starts, messages, writes and requests. Returns the number of keys.
    fn plan(&mut self) -> usize {
        for node in 0..NODES {
            self.at(START, node, In::Start);
        }
        for peer in SEEDS..NODES {
            self.at(START, peer, In::Follow);
            self.at(START, peer, In::Serve);
            self.at(LOAD.start, peer, In::Claim);
        }
        for (number, time) in (0_u64..).zip(LOAD.step_by(SECOND as usize / 4)) {
            let [publisher, writer, caller, called] = [(); 4].map(|()| self.peer());
            let is_large = number.is_multiple_of(8);
            let mut payload = number.to_be_bytes().to_vec();
            payload.resize(if is_large { LARGE } else { 100 }, 0);
            self.published.push((publisher, number));
            self.at(time, publisher, In::Publish(payload));
            // The length of a value grows with that of its key.
            self.at(
                time,
                writer,
                In::Put(format!("{number:0width$}", width = if is_large { 17 } else { 2 })),
            );
            self.open_calls.insert(number);
            self.at(time, caller, In::Call(called, number));
        }
        self.published.len()
    }
}

/// Returns the number of grants.
fn run(number: u64) -> u64 {
    let mut world = World { random: number, ..World::default() };
    // The first two seeds and the first two peers are of both trees.
    let is_old =
        [1, 0, world.draw(2), 1, 0].into_iter().chain([(); NODES - 5].map(|()| world.draw(2)));
    let start = |(node, is_old)| {
        if is_old == 1 {
            of_old::start(node, number << 8 | node as u64)
        } else {
            of_new::start(node, number << 8 | node as u64)
        }
    };
    let mut nodes: Vec<Box<dyn Node>> = is_old.enumerate().map(start).collect();
    let keys = world.plan();
    while let Some(((time, _), (node, input))) = world.queue.pop_first().filter(|it| it.0.0 < END) {
        world.now = time;
        match input {
            In::Tick if world.ticks.get(&node) != Some(&time) => continue,
            In::Tick => _ = world.ticks.remove(&node),
            In::Claim => _ = world.waiting.insert(node),
            _ => {}
        }
        nodes[node].give(time, input).into_iter().for_each(|out| world.perform(node, out));
        let due = nodes[node].wake_at().map(|due| due.max(time));
        if let Some(due) = due.filter(|due| world.ticks.get(&node).is_none_or(|set| due < set)) {
            world.ticks.insert(node, due);
            world.at(due, node, In::Tick);
        }
    }
    for (peer, node) in nodes.iter().enumerate().skip(SEEDS) {
        assert_eq!(node.keys(), keys, "keys at node {peer}");
        for (_, message) in world.published.iter().filter(|(origin, _)| *origin != peer) {
            assert!(
                world.delivered.contains(&(peer, message.to_be_bytes().into())),
                "{message} at {peer}"
            );
        }
    }
    assert_eq!((world.open_calls, world.waiting), Default::default(), "open calls and waiters");
    world.grants
}

fn main() {
    let runs: u64 =
        std::env::args().nth(1).and_then(|runs| runs.parse().ok()).expect("a number of runs");
    let numbered = |number| {
        std::panic::catch_unwind(|| run(number)).unwrap_or_else(|_| panic!("in run {number}"))
    };
    let grants: u64 = (0..runs).map(numbered).sum();
    println!("ok: {runs} simulated networks with {grants} grants");
}
