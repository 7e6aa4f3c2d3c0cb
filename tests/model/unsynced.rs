//! Two real peers, of which one sends its writes while its disk syncs (docs/design/store.md).
//!
//! The checker orders the requests, the messages, the syncs of both disks, and a disk that stalls
//! or fills up. A crash keeps only what a disk has synced. So each state is also judged as the
//! moment of a power cut: no answer so far may depend on a write that the disks lack.
//!
//! A machine cannot be copied, so a state has the inputs from which the machines follow. No time
//! passes once the peers are ready.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use rumormill::internals::proto::base::address::Addr;
use rumormill::internals::proto::base::planted::Flaw;
use rumormill::internals::proto::base::protocol_version::HIGHEST;
use rumormill::internals::proto::base::time::Time;
use rumormill::internals::proto::kv::request::{Reply, Request, StoreChange, StoreError};
use rumormill::internals::proto::kv::value::Value;
use rumormill::internals::proto::machine::commands::{PeerCommand, ToHost};
use rumormill::internals::proto::machine::config::{Membership, PeerConfig};
use rumormill::internals::proto::machine::interface::{self, EffectOf, OpenFailure, StateMachine};
use rumormill::internals::proto::machine::network::Network;
use rumormill::internals::proto::machine::{Conn, DiskRoom};
use rumormill::internals::proto::peer::PeerMachine;
use stateright::{Checker, HasDiscoveries, Model, Property};

type Input = interface::Input<PeerCommand>;
type Effect = EffectOf<PeerMachine>;
type Keys = BTreeSet<Arc<str>>;

const START: Time = Time::from_millis(1_795_206_851_000);
const WRITER: usize = 0;
const READER: usize = 1;
/// The keys that the writer's client writes, in this order. A write's token is its index.
const KEYS: [&str; 2] = ["a", "b"];
/// The token of the reader's request for the first key.
const READ: u64 = 9;

const CONFIRMED: &str = "11: a confirmed write is on as many disks as its answer says";
const SHOWN: &str = "7: no reader sees a write that its peer's disk lacks";
const REFUSED: &str = "a refused write reaches no replica";
const OVERTAKES: &str = "a write is on the second disk before the first";
const COPIED: &str = "a write is confirmed with two copies";
const REFUSES: &str = "a write is refused";

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Peer {
    /// All inputs so far, with their times.
    inputs: Vec<(Time, Input)>,
    /// The inputs that are on their way from the other peer.
    arriving: VecDeque<Input>,
    /// The other peer's number for each connection.
    conns: BTreeMap<Conn, Conn>,
    /// The batches that wait for the disk, with the keys that they write.
    unsynced: VecDeque<(u64, Keys)>,
    on_disk: Keys,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    now: Time,
    peers: [Peer; 2],
    writes: usize,
    has_read: bool,
    has_disk_failed: bool,
    /// The copies that the answers have reported.
    confirmed: BTreeMap<&'static str, usize>,
    refused: BTreeSet<&'static str>,
    is_shown: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Write,
    Read,
    Receive(usize),
    Sync(usize),
    StallDisk,
    FillDisk,
}

fn addr(peer: usize) -> Addr {
    ([127, 0, 0, 1], 6000 + peer as u16).into()
}

impl State {
    fn has_on_disk(&self, peer: usize, key: &str) -> bool {
        self.peers[peer].on_disk.contains(key)
    }

    /// Carries out an effect of a peer. Both ends of a connection get its inputs in their order.
    fn apply(&mut self, peer: usize, effect: Effect) {
        match effect {
            Effect::Open { conn, hello, .. } => {
                // Incoming connections have odd numbers.
                let theirs = conn + 1;
                self.peers[peer].conns.insert(conn, theirs);
                self.peers[1 - peer].conns.insert(theirs, conn);
                self.send(peer, conn, |conn| Input::Incoming { conn, hello, version: HIGHEST });
            }
            Effect::Answer { conn, answer } => {
                self.send(peer, conn, |conn| match OpenFailure::check(answer) {
                    Ok(welcome) => Input::Opened { conn, welcome, version: HIGHEST },
                    Err(error) => Input::OpenFailed { conn, error },
                });
            }
            Effect::Send { conn, message } => {
                self.send(peer, conn, |conn| Input::Received { conn, message });
            }
            Effect::SendMany { conns, message } => {
                for conn in conns {
                    self.apply(peer, Effect::Send { conn, message: message.clone() });
                }
            }
            Effect::Close { conn } => self.send(peer, conn, |conn| Input::Closed { conn }),
            Effect::Persist { batch, changes } => {
                let keys = changes.into_iter().filter_map(|change| match change {
                    StoreChange::Versions(key, _) => Some(key),
                    _ => None,
                });
                self.peers[peer].unsynced.push_back((batch, keys.collect()));
            }
            Effect::Reply(ToHost::Stored { token, reply }) => self.note_answer(token, &reply),
            Effect::Reply(_) | Effect::Log(_) | Effect::Stopped => {}
        }
    }

    fn send(&mut self, from: usize, conn: Conn, input: impl FnOnce(Conn) -> Input) {
        let theirs = self.peers[from].conns[&conn];
        self.peers[1 - from].arriving.push_back(input(theirs));
    }

    fn note_answer(&mut self, token: u64, reply: &Reply) {
        match (KEYS.get(token as usize), reply) {
            (None, _) => self.is_shown = reply.is_ok(),
            (Some(key), Ok(done)) => _ = self.confirmed.insert(key, done.copies),
            (Some(_), Err(StoreError::Unconfirmed(_))) => {}
            (Some(key), Err(_)) => _ = self.refused.insert(key),
        }
    }
}

struct Unsynced {
    flaw: Flaw,
}

impl Unsynced {
    fn machine(&self, state: &State, peer: usize) -> PeerMachine {
        let config = PeerConfig::new(addr(peer), Network::without_seeds("model"))
            .membership(Membership::Open(vec![addr(WRITER)]))
            .gossip_count(0)
            .with_flaw(self.flaw);
        let mut machine = PeerMachine::new(config, 1);
        for (now, input) in &state.peers[peer].inputs {
            machine.handle(*now, input.clone(), &mut Vec::new());
        }
        machine
    }

    fn give(&self, state: &mut State, peer: usize, input: Input) {
        let mut effects = Vec::new();
        self.machine(state, peer).handle(state.now, input.clone(), &mut effects);
        state.peers[peer].inputs.push((state.now, input));
        for effect in effects {
            state.apply(peer, effect);
        }
    }

    /// Returns None if the action is impossible in this state.
    fn act(&self, state: &mut State, action: Action) -> Option<()> {
        let command = |token, request| Input::Command(PeerCommand::store(token, request, None));
        let (peer, input) = match action {
            // A second write beside the first one would only multiply the orders.
            Action::Write if state.writes > 0 && !state.has_disk_failed => return None,
            Action::Write => {
                let put = Request::put(*KEYS.get(state.writes)?, Value::new(&1.into()).unwrap());
                state.writes += 1;
                (WRITER, command(state.writes as u64 - 1, put))
            }
            Action::Read if state.has_read => return None,
            Action::Read => {
                state.has_read = true;
                (READER, command(READ, Request::Get(KEYS[0].into())))
            }
            Action::Receive(peer) => (peer, state.peers[peer].arriving.pop_front()?),
            Action::Sync(peer) => {
                let (batch, keys) = state.peers[peer].unsynced.pop_front()?;
                state.peers[peer].on_disk.extend(keys);
                (peer, Input::Persisted { batch })
            }
            Action::StallDisk | Action::FillDisk if state.has_disk_failed => return None,
            Action::StallDisk => (WRITER, Input::DiskStalled(true)),
            Action::FillDisk => (WRITER, Input::DiskRoom(DiskRoom::new(0, 0, 0))),
        };

        state.has_disk_failed |= matches!(action, Action::StallDisk | Action::FillDisk);
        self.give(state, peer, input);
        Some(())
    }

    /// Delivers all messages, and syncs both disks.
    fn settle(&self, state: &mut State) {
        let actions = [WRITER, READER].map(|peer| [Action::Receive(peer), Action::Sync(peer)]);
        while actions.as_flattened().iter().any(|action| self.act(state, *action).is_some()) {}
    }
}

impl Model for Unsynced {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let mut state = State { now: START, ..State::default() };
        for peer in [WRITER, READER] {
            self.give(&mut state, peer, Input::Start);
        }

        loop {
            self.settle(&mut state);
            let machines = [WRITER, READER].map(|peer| self.machine(&state, peer));
            if machines.iter().all(|peer| peer.is_ready() && peer.neighbours().len() == 1) {
                return vec![state];
            }

            state.now = machines.iter().filter_map(PeerMachine::wake_at).min().unwrap();
            assert!(state.now.since(START).as_secs() < 10, "the peers do not become ready");
            for peer in [WRITER, READER] {
                self.give(&mut state, peer, Input::Tick);
            }
        }
    }

    fn actions(&self, _: &State, actions: &mut Vec<Action>) {
        actions.extend([Action::Write, Action::Read, Action::StallDisk, Action::FillDisk]);
        for peer in [WRITER, READER] {
            actions.extend([Action::Receive(peer), Action::Sync(peer)]);
        }
    }

    fn next_state(&self, before: &State, action: Action) -> Option<State> {
        let mut state = before.clone();
        self.act(&mut state, action)?;
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(CONFIRMED, |_, state: &State| {
                state.confirmed.iter().all(|(key, copies)| {
                    state.has_on_disk(WRITER, key)
                        && (*copies < 2 || state.has_on_disk(READER, key))
                })
            }),
            Property::always(SHOWN, |_, state: &State| {
                !state.is_shown || state.has_on_disk(READER, KEYS[0])
            }),
            Property::always(REFUSED, |_, state: &State| {
                let mut disks = state.peers.iter().map(|peer| &peer.on_disk);
                disks.all(|disk| state.refused.iter().all(|key| !disk.contains(*key)))
            }),
            Property::sometimes(OVERTAKES, |_, state: &State| {
                state.is_shown && !state.has_on_disk(WRITER, KEYS[0])
            }),
            Property::sometimes(COPIED, |_, state: &State| {
                state.confirmed.get(KEYS[0]) == Some(&2)
            }),
            Property::sometimes(REFUSES, |_, state: &State| !state.refused.is_empty()),
        ]
    }
}

#[test]
fn no_answer_depends_on_a_write_that_a_crash_would_erase() {
    let checker = Unsynced { flaw: Flaw::None }.checker().threads(2).spawn_dfs().join();
    println!("unsynced: {} states", checker.unique_state_count());
    checker.assert_properties();
}

#[test]
fn checker_finds_answers_that_do_not_wait_for_the_disk() {
    let until = HasDiscoveries::AllOf([CONFIRMED, SHOWN].into());
    let checker =
        Unsynced { flaw: Flaw::SkipsSync }.checker().finish_when(until).spawn_bfs().join();
    for property in [CONFIRMED, SHOWN] {
        let found = checker.discovery(property).expect("a counterexample");
        println!("{property}: {:?}", found.into_actions());
    }
}
