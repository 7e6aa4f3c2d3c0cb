//! Gossip among three real peers. A message crosses a link at most once in each direction
//! (invariant 6), whatever the order of messages and timers.
//!
//! A peer's machine cannot be copied. So a state consists of the inputs that each peer has had,
//! from which the machines follow. Two orders of independent events then lead to the same state.
//! The model plays the seed. Connections keep their order, as TCP does.

use std::collections::VecDeque;

use bytes::Bytes;
use rumormill::proto::base::address::Addr;
use rumormill::proto::base::planted::Flaw;
use rumormill::proto::base::protocol_version::HIGHEST;
use rumormill::proto::base::sorted::{SortedMap, SortedSet};
use rumormill::proto::base::time::Time;
use rumormill::proto::machine::commands::{PeerCommand, ToPeerMachine};
use rumormill::proto::machine::config::PeerConfig;
use rumormill::proto::machine::interface::{EffectOf, OpenFailure, StateMachine};
use rumormill::proto::machine::network::Network;
use rumormill::proto::machine::{self, Conn};
use rumormill::proto::membership::registry::{Record, Status};
use rumormill::proto::message::id::{MessageId, message_id};
use rumormill::proto::message::{Broadcast, Envelope, Message, Role, ToPeer, ToSeed, Welcome};
use rumormill::proto::peer::PeerMachine;
use stateright::{Checker, HasDiscoveries, Model, Property};

use super::scenario::{depth, is_exhaustive};

type Input = machine::interface::Input<ToPeerMachine>;
type Effect = EffectOf<PeerMachine>;

const NOW: Time = Time::from_millis(1_795_206_851_000);
const PEERS: usize = 3;

fn seed() -> Addr {
    ([127, 0, 0, 1], 5000).into()
}

fn addr(peer: usize) -> Addr {
    ([127, 0, 0, 1], 6000 + peer as u16).into()
}

fn records() -> Vec<(Addr, Record)> {
    let record = |peer: usize| {
        Record::plain(NOW.millis(), Status::Alive, NOW.millis() + peer as u64, vec![0])
    };
    (0..PEERS).map(|peer| (addr(peer), record(peer))).collect()
}

/// One end of a connection: the peer, and its number for the connection.
type End = (usize, Conn);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct GossipState {
    inputs: [Vec<(Time, Input)>; PEERS],
    now: [Time; PEERS],
    incoming: [Conn; PEERS],
    to_seed: SortedSet<End>,
    ends: SortedMap<End, End>,
    queues: SortedMap<End, VecDeque<Envelope>>,
    /// Messages that were sent from each end.
    sent: SortedSet<(End, MessageId)>,
    twice: bool,
    published: u8,
    ticks: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Publish { peer: usize },
    Deliver { to: End },
    Tick { peer: usize },
}

struct Gossip {
    flaw: Flaw,
    publishers: &'static [usize],
    ticks: u8,
}

impl Gossip {
    fn machine(&self, state: &GossipState, peer: usize) -> PeerMachine {
        let network = Network::new("model", [seed()]);
        let config = PeerConfig::new(addr(peer), network).gossip_count(0);
        let mut machine = PeerMachine::new(config.with_flaw(self.flaw), 1);
        for (now, input) in &state.inputs[peer] {
            machine.handle(*now, input.clone(), &mut Vec::new());
        }
        machine
    }

    /// Hands a peer an input. Its messages to other peers wait for their delivery.
    fn give(&self, state: &mut GossipState, peer: usize, input: Input) {
        let mut todo = VecDeque::from([(peer, input)]);
        while let Some((peer, input)) = todo.pop_front() {
            let mut machine = self.machine(state, peer);
            let mut effects = Vec::new();
            let now = state.now[peer];
            machine.handle(now, input.clone(), &mut effects);
            state.inputs[peer].push((now, input));
            for effect in effects {
                state.apply(peer, effect, &mut todo);
            }
        }
    }

    /// Three peers that are registered and linked, with nothing under way.
    fn linked(&self) -> GossipState {
        let mut state = GossipState {
            inputs: Default::default(),
            now: [NOW; PEERS],
            incoming: [1; PEERS],
            to_seed: SortedSet::new(),
            ends: SortedMap::new(),
            queues: SortedMap::new(),
            sent: SortedSet::new(),
            twice: false,
            published: 0,
            ticks: 0,
        };
        (0..PEERS).for_each(|peer| self.give(&mut state, peer, Input::Start));
        while let Some(to) = state.waiting().first().copied() {
            self.deliver(&mut state, to);
        }
        let links = |peer| self.machine(&state, peer).neighbours().len();
        assert!((0..PEERS).all(|peer| links(peer) == PEERS - 1), "all are linked with all");
        state
    }

    fn deliver(&self, state: &mut GossipState, to: End) {
        if let Some(message) = state.queues.get_mut(&to).and_then(VecDeque::pop_front) {
            self.give(state, to.0, Input::Received { conn: to.1, message });
        }
    }
}

impl GossipState {
    /// Ends of connections with messages under way.
    fn waiting(&self) -> Vec<End> {
        let waiting = self.queues.iter().filter(|(_, queue)| !queue.is_empty());
        waiting.map(|(end, _)| *end).collect()
    }

    fn apply(&mut self, peer: usize, effect: Effect, todo: &mut VecDeque<(usize, Input)>) {
        match effect {
            Effect::Open { conn, to, hello, .. } => {
                let Some(other) = (0..PEERS).find(|other| addr(*other) == to) else {
                    self.to_seed.insert((peer, conn));
                    let welcome = Welcome {
                        role: Role::Seed,
                        from: to,
                        incarnation: 0,
                        leaving: false,
                        clock: 0,
                        identity: None,
                    };
                    todo.push_back((peer, Input::Opened { conn, welcome, version: HIGHEST }));
                    return;
                };
                self.incoming[other] += 2;
                let theirs = self.incoming[other];
                self.ends.insert((peer, conn), (other, theirs));
                self.ends.insert((other, theirs), (peer, conn));
                todo.push_back((other, Input::Incoming { conn: theirs, hello, version: HIGHEST }));
            }
            Effect::Answer { conn, answer } => {
                let Some(&(other, theirs)) = self.ends.get(&(peer, conn)) else { return };
                match OpenFailure::check(answer) {
                    Ok(welcome) => {
                        todo.push_back((
                            other,
                            Input::Opened { conn: theirs, welcome, version: HIGHEST },
                        ));
                    }
                    Err(error) => {
                        self.cut((peer, conn));
                        todo.push_back((other, Input::OpenFailed { conn: theirs, error }));
                    }
                }
            }
            Effect::Send { conn, message } => self.send((peer, conn), message, todo),
            Effect::SendMany { conns, message } => {
                conns.into_iter().for_each(|conn| self.send((peer, conn), message.clone(), todo));
            }
            Effect::Close { conn } => {
                self.to_seed.remove(&(peer, conn));
                if let Some((other, conn)) = self.cut((peer, conn)) {
                    todo.push_back((other, Input::Closed { conn }));
                }
            }
            Effect::Persist { .. } | Effect::Log(_) | Effect::Reply(_) | Effect::Stopped => {}
        }
    }

    fn cut(&mut self, end: End) -> Option<End> {
        let other = self.ends.remove(&end)?;
        self.ends.remove(&other);
        self.queues.remove(&end);
        self.queues.remove(&other);
        Some(other)
    }

    fn send(&mut self, from: End, message: Envelope, todo: &mut VecDeque<(usize, Input)>) {
        if self.to_seed.contains(&from) {
            let Envelope::Base(message) = message else { return };
            let mut say = |message: Message| {
                todo.push_back((from.0, Input::Received { conn: from.1, message: message.into() }))
            };
            match message {
                Message::ToSeed(ToSeed::Register { request, .. }) => {
                    say(Message::ToPeer(ToPeer::Granted { request, votes: 1 }));
                    say(Message::ToPeer(ToPeer::List {
                        request,
                        records: records().into(),
                        more: false,
                    }));
                }
                Message::ToSeed(
                    ToSeed::Refresh { request, .. } | ToSeed::Since { request, .. },
                ) => say(Message::ToPeer(ToPeer::Unchanged { request })),
                _ => {}
            }
            return;
        }
        let Some(to) = self.ends.get(&from) else { return };
        if let Envelope::Base(Message::Broadcast(Broadcast::Gossip(gossip))) = &message {
            self.twice |= !self.sent.insert((from, message_id(gossip)));
        }
        self.queues.entry(*to).or_default().push_back(message);
    }
}

impl Model for Gossip {
    type State = GossipState;
    type Action = Action;

    fn init_states(&self) -> Vec<GossipState> {
        vec![self.linked()]
    }

    fn actions(&self, state: &GossipState, actions: &mut Vec<Action>) {
        let next = self.publishers.get(usize::from(state.published));
        actions.extend(next.map(|peer| Action::Publish { peer: *peer }));
        actions.extend(state.waiting().into_iter().map(|to| Action::Deliver { to }));
        if state.ticks < self.ticks {
            actions.extend((0..PEERS).map(|peer| Action::Tick { peer }));
        }
    }

    fn next_state(&self, before: &GossipState, action: Action) -> Option<GossipState> {
        let mut state = before.clone();
        match action {
            Action::Publish { peer } => {
                state.published += 1;
                let payload = Bytes::from_static(b"rumor");
                let publish = PeerCommand::Publish { token: 0, payload };
                self.give(&mut state, peer, Input::Command(publish.into()));
            }
            Action::Deliver { to } => self.deliver(&mut state, to),
            Action::Tick { peer } => {
                state.ticks += 1;
                let due = self.machine(&state, peer).wake_at()?;
                state.now[peer] = state.now[peer].max(due);
                self.give(&mut state, peer, Input::Tick);
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONCE, |_, state: &GossipState| !state.twice),
            Property::sometimes(HEARD, |gossip: &Gossip, state: &GossipState| {
                let all = gossip.publishers.len();
                (0..PEERS).all(|peer| gossip.machine(state, peer).rumors().list().len() == all)
            }),
        ]
    }
}

const ONCE: &str = "6: a message crosses a link at most once in each direction";
const HEARD: &str = "everybody has heard everything";

/// Two messages of two peers, and timers that fire at any time.
fn two_rumors(flaw: Flaw) -> Gossip {
    Gossip { flaw, publishers: &[0, 2], ticks: if is_exhaustive() { 1 + depth() } else { 1 } }
}

#[test]
fn a_message_crosses_a_link_once_in_each_direction() {
    let checker = two_rumors(Flaw::None).checker().threads(2).spawn_dfs().join();
    let states = checker.unique_state_count();
    println!("gossip: {states} states, up to {} steps deep", checker.max_depth());
    assert!(
        checker.discovery(ONCE).is_none(),
        "{:?}",
        checker.discovery(ONCE).map(|it| it.into_actions())
    );
    assert!(checker.discovery(HEARD).is_some(), "nobody hears anything");
    assert!(states >= if is_exhaustive() { 1_000 } else { 200 }, "only {states} states");
}

#[test]
fn checker_finds_double_forwarding() {
    let checker = two_rumors(Flaw::ForwardTwice)
        .checker()
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_bfs()
        .join();
    let found = checker.discovery(ONCE).expect("a counterexample");
    println!("ForwardTwice: {:?}", found.into_actions());
}
