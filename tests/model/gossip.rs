//! Gossip among three real peers. A message crosses a link at most once in each direction
//! (invariant 6), whatever the order of messages and timers.
//!
//! A peer's machine cannot be copied. So a state consists of the inputs that each peer has had,
//! from which the machines follow. Two orders of independent events then lead to the same state.
//! The model plays the seed. Connections keep their order, as TCP does.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use rumormill::internals::proto::base::address::Addr;
use rumormill::internals::proto::base::planted::Flaw;
use rumormill::internals::proto::base::protocol_version::HIGHEST;
use rumormill::internals::proto::base::time::Time;
use rumormill::internals::proto::machine::commands::PeerCommand;
use rumormill::internals::proto::machine::config::PeerConfig;
use rumormill::internals::proto::machine::interface::{EffectOf, OpenFailure, StateMachine};
use rumormill::internals::proto::machine::network::Network;
use rumormill::internals::proto::machine::{self, Conn};
use rumormill::internals::proto::membership::registry::{Record, Status};
use rumormill::internals::proto::message::id::{MessageId, message_id};
use rumormill::internals::proto::message::{
    Broadcast, Envelope, Hello, Message, Response, Role, ToPeer, ToSeed, Welcome,
};
use rumormill::internals::proto::peer::PeerMachine;
use stateright::{Checker, HasDiscoveries, Model, Property};

use super::scenario::{depth, is_exhaustive};

type Input = machine::interface::Input<PeerCommand>;
type Effect = EffectOf<PeerMachine>;

const NOW: Time = Time::from_millis(1_795_206_851_000);
const PEERS: usize = 3;

fn seed() -> Addr {
    ([127, 0, 0, 1], 5000).into()
}

fn addr(peer: usize) -> Addr {
    ([127, 0, 0, 1], 6000 + peer as u16).into()
}

/// The member list that the seed sends: all peers are alive.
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
    /// All inputs that each peer has had, with their times.
    inputs: [Vec<(Time, Input)>; PEERS],
    /// The clock of each peer.
    now: [Time; PEERS],
    /// The number of each peer's last incoming connection. These numbers are odd.
    incoming: [Conn; PEERS],
    /// The peers' connections to the seed.
    to_seed: BTreeSet<End>,
    /// For each end of a connection between two peers, its other end.
    ends: BTreeMap<End, End>,
    /// The messages on their way to each end.
    queues: BTreeMap<End, VecDeque<Envelope>>,
    /// Messages that were sent from each end.
    sent: BTreeSet<(End, MessageId)>,
    /// Whether some end has sent a message twice.
    twice: bool,
    /// Number of messages that have been published.
    published: u8,
    /// Number of timers that have fired.
    ticks: u8,
}

/// An input, with the peer that gets it.
struct PeerInput {
    peer: usize,
    input: Input,
}

/// Inputs that follow at once from an earlier one, within the same step of the model.
type Pending = VecDeque<PeerInput>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Publish { peer: usize },
    Deliver { to: End },
    Tick { peer: usize },
}

/// The settings of the model.
struct Gossip {
    flaw: Flaw,
    /// The peers that publish one message each, in this order.
    publishers: &'static [usize],
    /// Maximum number of timers that fire in a run.
    ticks: u8,
}

impl Gossip {
    /// Rebuilds the machine of a peer by replaying its inputs. Their effects have been carried out
    /// before.
    fn machine(&self, state: &GossipState, peer: usize) -> PeerMachine {
        let network = Network::new("model", [seed()]);
        let config = PeerConfig::new(addr(peer), network).gossip_count(0);
        let mut machine = PeerMachine::new(config.with_flaw(self.flaw), 1);

        for (now, input) in &state.inputs[peer] {
            machine.handle(*now, input.clone(), &mut Vec::new());
        }
        machine
    }

    /// Hands a peer an input, and carries out all that follows from it at once. Its messages to
    /// other peers wait for their delivery.
    fn give(&self, state: &mut GossipState, peer: usize, input: Input) {
        let mut pending = Pending::from([PeerInput { peer, input }]);
        while let Some(PeerInput { peer, input }) = pending.pop_front() {
            let mut machine = self.machine(state, peer);
            let mut effects = Vec::new();
            let now = state.now[peer];
            machine.handle(now, input.clone(), &mut effects);
            state.inputs[peer].push((now, input));

            for effect in effects {
                state.apply(peer, effect, &mut pending);
            }
        }
    }

    /// The first state of the model: three peers that are registered and linked, with nothing under
    /// way.
    fn linked(&self) -> GossipState {
        let mut state = GossipState {
            inputs: Default::default(),
            now: [NOW; PEERS],
            incoming: [1; PEERS],
            to_seed: BTreeSet::new(),
            ends: BTreeMap::new(),
            queues: BTreeMap::new(),
            sent: BTreeSet::new(),
            twice: false,
            published: 0,
            ticks: 0,
        };

        // The peers register and link by themselves once they have started.
        for peer in 0..PEERS {
            self.give(&mut state, peer, Input::Start);
        }
        while let Some(to) = state.waiting().first().copied() {
            self.deliver(&mut state, to);
        }

        let links = |peer| self.machine(&state, peer).neighbours().len();
        assert!((0..PEERS).all(|peer| links(peer) == PEERS - 1), "all are linked with all");
        state
    }

    /// Delivers the oldest message that is on its way to this end.
    fn deliver(&self, state: &mut GossipState, (peer, conn): End) {
        if let Some(message) = state.queues.get_mut(&(peer, conn)).and_then(VecDeque::pop_front) {
            self.give(state, peer, Input::Received { conn, message });
        }
    }
}

impl GossipState {
    /// Ends of connections with messages under way.
    fn waiting(&self) -> Vec<End> {
        let waiting = self.queues.iter().filter(|(_, queue)| !queue.is_empty());
        waiting.map(|(end, _)| *end).collect()
    }

    /// Carries out an effect of a peer, and adds the inputs that it causes to `pending`.
    fn apply(&mut self, peer: usize, effect: Effect, pending: &mut Pending) {
        match effect {
            Effect::Open { conn, to, hello, .. } => self.open((peer, conn), to, hello, pending),
            Effect::Answer { conn, answer } => self.answer_hello((peer, conn), answer, pending),
            Effect::Send { conn, message } => self.send((peer, conn), message, pending),
            Effect::SendMany { conns, message } => {
                for conn in conns {
                    self.send((peer, conn), message.clone(), pending);
                }
            }
            Effect::Close { conn } => {
                self.to_seed.remove(&(peer, conn));
                if let Some((other, conn)) = self.cut((peer, conn)) {
                    pending.push_back(PeerInput { peer: other, input: Input::Closed { conn } });
                }
            }
            Effect::Persist { .. } | Effect::Log(_) | Effect::Reply(_) | Effect::Stopped => {}
        }
    }

    /// Opens a connection from a peer to the address `to`. Another peer gets the hello, and answers
    /// it itself.
    fn open(&mut self, (peer, conn): End, to: Addr, hello: Hello, pending: &mut Pending) {
        // Any other address is that of the seed. The model plays it, and welcomes the peer at once.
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
            let input = Input::Opened { conn, welcome, version: HIGHEST };
            pending.push_back(PeerInput { peer, input });
            return;
        };

        // Incoming connections have odd numbers.
        self.incoming[other] += 2;
        let other_conn = self.incoming[other];
        self.ends.insert((peer, conn), (other, other_conn));
        self.ends.insert((other, other_conn), (peer, conn));

        let input = Input::Incoming { conn: other_conn, hello, version: HIGHEST };
        pending.push_back(PeerInput { peer: other, input });
    }

    /// Passes the answer to a hello on to the peer that has opened the connection. A refusal ends
    /// the connection.
    fn answer_hello(&mut self, from: End, answer: Response, pending: &mut Pending) {
        let Some(&(opener, conn)) = self.ends.get(&from) else { return };
        let input = match OpenFailure::check(answer) {
            Ok(welcome) => Input::Opened { conn, welcome, version: HIGHEST },
            Err(error) => {
                self.cut(from);
                Input::OpenFailed { conn, error }
            }
        };
        pending.push_back(PeerInput { peer: opener, input });
    }

    /// Removes a connection between two peers, with the messages on it. Returns its other end.
    fn cut(&mut self, end: End) -> Option<End> {
        let other = self.ends.remove(&end)?;
        self.ends.remove(&other);
        self.queues.remove(&end);
        self.queues.remove(&other);
        Some(other)
    }

    /// Sends a message from one end of a connection. The seed answers at once, and a message to a
    /// peer is queued.
    fn send(&mut self, from: End, message: Envelope, pending: &mut Pending) {
        if self.to_seed.contains(&from) {
            let (peer, conn) = from;
            for answer in answers_of_seed(message) {
                let input = Input::Received { conn, message: Message::ToPeer(answer).into() };
                pending.push_back(PeerInput { peer, input });
            }
            return;
        }

        // This is what the model checks: no end sends the same gossip message twice.
        let Some(to) = self.ends.get(&from) else { return };
        if let Envelope::Base(Message::Broadcast(Broadcast::Gossip(gossip))) = &message {
            let is_new = self.sent.insert((from, message_id(gossip)));
            self.twice |= !is_new;
        }

        self.queues.entry(*to).or_default().push_back(message);
    }
}

/// The seed's answers to a message. It grants each registration, and its member list never changes.
fn answers_of_seed(message: Envelope) -> Vec<ToPeer> {
    let Envelope::Base(Message::ToSeed(message)) = message else { return Vec::new() };
    match message {
        ToSeed::Register { request, .. } => vec![
            ToPeer::Granted { request, votes: 1 },
            ToPeer::List { request, records: records().into(), more: false },
        ],
        ToSeed::Refresh { request, .. } | ToSeed::Since { request, .. } => {
            vec![ToPeer::Unchanged { request }]
        }
        _ => Vec::new(),
    }
}

impl Model for Gossip {
    type State = GossipState;
    type Action = Action;

    fn init_states(&self) -> Vec<GossipState> {
        vec![self.linked()]
    }

    fn actions(&self, state: &GossipState, actions: &mut Vec<Action>) {
        if let Some(&peer) = self.publishers.get(usize::from(state.published)) {
            actions.push(Action::Publish { peer });
        }
        actions.extend(state.waiting().into_iter().map(|to| Action::Deliver { to }));
        if state.ticks < self.ticks {
            actions.extend((0..PEERS).map(|peer| Action::Tick { peer }));
        }
    }

    /// The state after an event. Returns `None` for the tick of a peer that has no timer.
    fn next_state(&self, before: &GossipState, action: Action) -> Option<GossipState> {
        let mut state = before.clone();
        match action {
            Action::Publish { peer } => {
                state.published += 1;
                let payload = Bytes::from_static(b"rumor");
                let publish = PeerCommand::Publish { token: 0, payload };
                self.give(&mut state, peer, Input::Command(publish));
            }
            Action::Deliver { to } => self.deliver(&mut state, to),
            Action::Tick { peer } => {
                // The peer's clock jumps to its next timer.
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
                (0..PEERS)
                    .all(|peer| gossip.machine(state, peer).rumors().list().message_count() == all)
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
