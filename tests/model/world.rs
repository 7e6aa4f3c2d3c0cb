//! One state of the model, and the consequences of an input: three processes, the connections between
//! them, and the peers.
//!
//! A connection between two seeds opens in one step, and delivers messages in order. A message of a
//! peer reaches its seed at once, because a line of the script may happen at any time. The answer
//! of the seed arrives at once, too.

use std::collections::VecDeque;
use std::sync::Arc;

use rumormill::proto::base::address::Incarnation;
use rumormill::proto::base::protocol_version::HIGHEST;
use rumormill::proto::base::sorted::SortedMap;
use rumormill::proto::base::time::Time;
use rumormill::proto::machine::commands::SeedWrite;
use rumormill::proto::machine::event::Event;
use rumormill::proto::machine::interface::{EffectOf, StateMachine};
use rumormill::proto::machine::{Conn, OpenError};
use rumormill::proto::membership::seed_list::SeedList;
use rumormill::proto::message::ToPeer;
use rumormill::proto::message::{
    Answer, Envelope, Greeting, Message, Response, Role, ToSeed, Welcome,
};
use rumormill::proto::seed::SeedMachine;

use super::ledger::{Ledger, ProbeResult};
use super::lines::Lines;
use super::peers::READER;
use super::scenario::{FAULTS, LISTS, PEERS, SEEDS, Scenario};
use super::seed_process::{Input, SeedProcess, peer_addr, peer_at, seed_at};
use crate::support::history::Entry;

type Effect = EffectOf<SeedMachine>;

/// A connection between two seeds: the one that opened it, and the other one. A seed sends only
/// over connections that others have opened. So messages go to the first of the two.
pub type LinkName = (usize, usize);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Link {
    /// Its number at the seed that opened it, and at the other one.
    pub conns: (Conn, Conn),
    pub queue: VecDeque<Envelope>,
}

/// The process of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct PeerProcess {
    pub incarnation: Incarnation,
    pub leaving: bool,
}

/// The seeds that have granted a peer the name, as bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Claimed {
    pub granted: u8,
    /// Those that have granted it again, after a quorum had.
    pub confirmed: u8,
}

/// The lists that a reader requests from one seed after another.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Reading {
    pub number: u8,
    /// Seeds to which the reader has sent its request, as bits.
    pub asked: u8,
    pub answers: Vec<Entry>,
    pub agreed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct World {
    pub processes: [Arc<SeedProcess>; SEEDS],
    pub links: SortedMap<LinkName, Link>,
    pub peers: [Option<PeerProcess>; PEERS],
    /// Lines of the script that have happened, as bits.
    pub said: u32,
    pub reading: Reading,
    /// By peer and by seed list.
    pub claimed: [[Claimed; LISTS]; PEERS],
    pub lines: Lines,
    pub ledger: Arc<Ledger>,
    pub spent: [u8; FAULTS],
}

/// Whether an input had an effect outside the seed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HadEffect(pub bool);

/// Maximum number of timers in one tick. It ends with the first one that has an effect.
const IDLE_TIMERS: usize = 12;

/// Drops the ping before each denial. It only measures a round trip, and the model has no distances.
fn drop_pings_of_denials(effects: &mut Vec<Effect>) {
    let mut is_before_denial = false;
    effects.reverse();
    effects.retain(|effect| {
        let Effect::Send { message: Envelope::Base(message), .. } = effect else { return true };
        let is_dropped = is_before_denial && matches!(message, Message::Ping(_));
        is_before_denial = matches!(message, Message::ToPeer(ToPeer::Denied { .. }));
        !is_dropped
    });
    effects.reverse();
}

impl World {
    /// Three seeds that have founded the network, with the members of the scenario.
    pub fn new(scenario: &Scenario) -> Self {
        let life = |(incarnation, _)| PeerProcess { incarnation, leaving: false };
        let mut world = Self {
            processes: [0, 1, 2].map(|place| {
                Arc::new(SeedProcess::new(
                    place,
                    scenario.configs[place],
                    (scenario.flaw, scenario.claim_flaw),
                ))
            }),
            links: SortedMap::new(),
            peers: scenario.peers.map(|peer| peer.map(life)),
            said: 0,
            reading: Reading::default(),
            claimed: [[Claimed::default(); LISTS]; PEERS],
            lines: Lines::default(),
            ledger: Arc::new(Ledger::new([None; PEERS])),
            spent: [0; FAULTS],
        };
        for place in (0..SEEDS).filter(|place| scenario.configs[*place] == scenario.configs[0]) {
            world.start(scenario, place);
        }
        world.settle(scenario);
        let mut granted = [None; PEERS];
        for (peer, member) in scenario.peers.iter().enumerate() {
            if let Some((incarnation, true)) = *member {
                let request = 0;
                world.say(
                    scenario,
                    0,
                    peer,
                    Message::ToSeed(ToSeed::Register { request, incarnation }),
                );
                world.settle(scenario);
                granted[peer] = world.listed(0, peer);
                assert!(granted[peer].is_some(), "peer {peer} is registered at the beginning");
            }
        }
        Arc::make_mut(&mut world.ledger).begin(granted);
        (scenario.before)(&mut world, scenario);
        world.seal();
        world
    }

    pub fn process(&mut self, place: usize) -> &mut SeedProcess {
        Arc::make_mut(&mut self.processes[place]).open()
    }

    /// Takes the fingerprints of the processes that have changed.
    pub fn seal(&mut self) {
        for process in self.processes.iter_mut().filter(|process| !process.is_sealed()) {
            Arc::make_mut(process).seal();
        }
    }

    /// The state of a peer in a seed's registry; none if the seed is down.
    pub fn listed(&self, seed: usize, peer: usize) -> Entry {
        let record = self.processes[seed].registry()?.get(&peer_addr(peer))?;
        Some((record.incarnation, record.status))
    }

    /// Hands a seed an input, and carries out all that follows from it at once.
    pub fn give(&mut self, scenario: &Scenario, seed: usize, input: Input) -> HadEffect {
        let mut noticed = HadEffect(false);
        let mut todo = VecDeque::from([(seed, input)]);
        while let Some((place, input)) = todo.pop_front() {
            let process = self.process(place);
            let probe_result = match &input {
                Input::Opened { conn, welcome, .. } => {
                    let answer = Ok(welcome.clone());
                    process.probes.remove(conn).map(|peer| ProbeResult { peer, answer })
                }
                Input::OpenFailed { conn, error } => {
                    let answer = Err(error.clone().into_error());
                    process.probes.remove(conn).map(|peer| ProbeResult { peer, answer })
                }
                _ => None,
            };
            let now = process.now;
            let Some(machine) = &mut process.machine else { continue };
            let mut effects = Vec::new();
            machine.handle(now, input, &mut effects);
            drop_pings_of_denials(&mut effects);
            for effect in effects {
                noticed.0 |= self.apply(scenario, place, effect, probe_result.as_ref(), &mut todo);
            }
            if !scenario.slow_disks
                && let Some(input) = self.process(place).sync()
            {
                todo.push_back((place, input));
            }
        }
        noticed
    }

    /// Carries out an effect of a seed. Returns false if it stays without consequences.
    fn apply(
        &mut self,
        scenario: &Scenario,
        place: usize,
        effect: Effect,
        probe_result: Option<&ProbeResult>,
        todo: &mut VecDeque<(usize, Input)>,
    ) -> bool {
        match effect {
            Effect::Open { conn, to, hello, .. } => match (seed_at(to), peer_at(to)) {
                (Some(other), _) => return self.connect(place, other, conn, hello, todo),
                (None, Some(peer)) => {
                    self.process(place).probes.insert(conn, peer);
                    if !scenario.slow_probes {
                        todo.push_back((place, self.dial_back(conn, peer)));
                    }
                }
                (None, None) => panic!("seed {place} dials {to}, which is nobody"),
            },
            Effect::Answer { conn, answer } => {
                self.answered(place, conn, answer, todo);
                return false;
            }
            // Only a peer that is reported dead is pinged. Its connection has ended, or is as blind as the probe.
            Effect::Send { conn, message: Envelope::Base(Message::Ping(_)) } => {
                self.hang_up(place, conn, todo);
                todo.push_front((place, Input::Closed { conn }));
            }
            Effect::Send { conn, message } => return self.send(scenario, place, conn, message),
            Effect::SendMany { conns, message } => {
                let sent: Vec<bool> = conns
                    .into_iter()
                    .map(|conn| self.send(scenario, place, conn, message.clone()))
                    .collect();
                return sent.contains(&true);
            }
            Effect::Close { conn } => self.hang_up(place, conn, todo),
            Effect::Persist { batch, changes } => {
                let unsynced = &mut self.process(place).disk.unsynced;
                let nothing = changes.is_empty() && unsynced.is_empty();
                // The model has no store, so the pasts of holders do not matter.
                let base = changes.into_iter().filter_map(|write| match write {
                    SeedWrite::Base(change) => Some(change),
                    SeedWrite::LastHolders(..) | SeedWrite::HoldersMissed(_) => None,
                });
                unsynced.push_back((batch, base.collect()));
                if nothing {
                    todo.extend(self.process(place).sync().map(|input| (place, input)));
                }
            }
            Effect::Log(event) => self.hear_log(place, &event, probe_result),
            Effect::Reply(never) => match never {},
            Effect::Stopped => {
                self.process(place).halt();
                self.process(place).is_retired = true;
                todo.extend(self.hung_up_by(place));
            }
        }
        true
    }

    fn hear_log(&mut self, place: usize, event: &Event, probe_result: Option<&ProbeResult>) {
        let event = if let Event::Aside(event) = event { &**event } else { event };
        match event {
            Event::Vote { on, peer, accept: true, incarnation, .. } => {
                let machine = self.processes[place].machine.as_ref();
                let list = machine.map_or(0, |machine| machine.seed_list().number);
                if let Some(peer) = peer_at(*peer) {
                    let ledger = Arc::make_mut(&mut self.ledger);
                    ledger.accepts((place, list), *on, peer, *incarnation, probe_result);
                }
            }
            Event::DeadNodeProposed { peer, incarnation, .. } => {
                if let Some(peer) = peer_at(*peer) {
                    Arc::make_mut(&mut self.ledger).proposes_death(peer, *incarnation);
                }
            }
            _ => {}
        }
    }

    /// The answer to a probe: that of the peer's process, or of the kernel if there is no process.
    pub fn dial_back(&self, conn: Conn, peer: usize) -> Input {
        match self.peers[peer] {
            Some(PeerProcess { incarnation, leaving }) => {
                let (role, from) = (Role::Peer, peer_addr(peer));
                Input::Opened {
                    conn,
                    welcome: Welcome { role, from, incarnation, leaving, clock: 0, identity: None },
                    version: HIGHEST,
                }
            }
            None => Input::OpenFailed { conn, error: OpenError::Unreachable.into() },
        }
    }

    fn connect(
        &mut self,
        place: usize,
        other: usize,
        conn: Conn,
        hello: Greeting,
        todo: &mut VecDeque<(usize, Input)>,
    ) -> bool {
        if self.processes[other].machine.is_none() {
            todo.push_back((
                place,
                Input::OpenFailed { conn, error: OpenError::Unreachable.into() },
            ));
            return false;
        }
        let theirs = self.process(other).next_incoming(place);
        let link = Link { conns: (conn, theirs), queue: VecDeque::new() };
        self.links.insert((place, other), link);
        todo.push_back((other, Input::Incoming { conn: theirs, hello, version: HIGHEST }));
        true
    }

    /// Handles a seed's answer to a hello. Peers are always admitted.
    fn answered(
        &mut self,
        place: usize,
        conn: Conn,
        answer: Response,
        todo: &mut VecDeque<(usize, Input)>,
    ) {
        let is_it = |(name, link): &(&LinkName, &Link)| name.1 == place && link.conns.1 == conn;
        let found = self.links.iter().find(is_it).map(|(name, link)| (*name, link.conns.0));
        match (found, answer) {
            (Some(((dialled, _), conn)), Response::Base(Answer::Welcome(welcome))) => {
                todo.push_back((dialled, Input::Opened { conn, welcome, version: HIGHEST }));
            }
            (Some((name, conn)), Response::Base(Answer::Refused(refusal))) => {
                self.links.remove(&name);
                let error = OpenError::Refused(refusal);
                todo.push_back((name.0, Input::OpenFailed { conn, error: error.into() }));
            }
            (None, Response::Base(Answer::Welcome(_))) => {}
            (_, Response::Stranger(_)) => panic!("seed {place} answers as a peer without seeds"),
            (None, Response::Base(Answer::Refused(refusal))) => {
                panic!("seed {place} refuses a peer: {refusal:?}")
            }
        }
    }

    fn send(&mut self, scenario: &Scenario, place: usize, conn: Conn, message: Envelope) -> bool {
        let to_seed =
            |((_, called), link): &(&LinkName, &mut Link)| *called == place && link.conns.1 == conn;
        if let Some((_, link)) = self.links.iter_mut().find(to_seed) {
            link.queue.push_back(message);
            return true;
        }
        let peer = self.processes[place].clients.iter().position(|client| *client == Some(conn));
        if let (Some(peer), Envelope::ToClaimant(answer)) = (peer, &message) {
            self.lines.answered((peer, place), answer);
        }
        if conn == READER || self.processes[place].clients.contains(&Some(conn)) {
            return self.hear_answer(scenario, message);
        }
        false
    }

    fn hang_up(&mut self, place: usize, conn: Conn, todo: &mut VecDeque<(usize, Input)>) {
        let at = |(dialled, called): &LinkName, link: &Link| {
            (*dialled == place && link.conns.0 == conn)
                || (*called == place && link.conns.1 == conn)
        };
        let found = self.links.iter().find(|(name, link)| at(name, link)).map(|(name, _)| *name);
        if let Some(name) = found
            && let Some(link) = self.links.remove(&name)
        {
            let (other, theirs) =
                if name.0 == place { (name.1, link.conns.1) } else { (name.0, link.conns.0) };
            todo.push_back((other, Input::Closed { conn: theirs }));
        }
        let process = self.process(place);
        process.probes.remove(&conn);
        process.clients.iter_mut().filter(|it| **it == Some(conn)).for_each(|it| *it = None);
    }

    /// Breaks a connection. Both ends receive its end.
    pub fn break_link(&mut self, scenario: &Scenario, name: LinkName) {
        if let Some(link) = self.links.remove(&name) {
            self.give(scenario, name.0, Input::Closed { conn: link.conns.0 });
            self.give(scenario, name.1, Input::Closed { conn: link.conns.1 });
        }
    }

    /// Lets the next timers of a seed fire, up to the first one with an effect.
    pub fn tick(&mut self, scenario: &Scenario, place: usize) {
        for _ in 0..IDLE_TIMERS {
            let Some(due) = self.due(place) else { return };
            self.wait_until(place, due);
            let noticed = self.give(scenario, place, Input::Tick);
            if noticed.0 {
                return;
            }
        }
    }

    pub fn wait_until(&mut self, place: usize, due: Time) {
        let process = self.process(place);
        process.now = process.now.max(due);
    }

    pub fn due(&self, place: usize) -> Option<Time> {
        self.processes[place].machine.as_ref().and_then(StateMachine::wake_at)
    }

    /// Lets timers of a seed fire until it dials another one again.
    pub fn redial(&mut self, scenario: &Scenario, name: LinkName) {
        for _ in 0..IDLE_TIMERS {
            if self.links.contains_key(&name) {
                return;
            }
            let Some(due) = self.due(name.0) else { return };
            self.wait_until(name.0, due);
            self.give(scenario, name.0, Input::Tick);
        }
    }

    /// Ends the process of a seed. The connected seeds receive the end of their connections.
    pub fn end(&mut self, scenario: &Scenario, place: usize) {
        for (other, input) in self.hung_up_by(place) {
            self.give(scenario, other, input);
        }
    }

    /// Removes the connections of a process that has ended. Returns the inputs of the other ends.
    fn hung_up_by(&mut self, place: usize) -> Vec<(usize, Input)> {
        let names: Vec<LinkName> = self
            .links
            .keys()
            .copied()
            .filter(|(dialled, called)| *dialled == place || *called == place)
            .collect();
        let hears = |name: LinkName| {
            let link = self.links.remove(&name)?;
            let (other, conn) =
                if name.0 == place { (name.1, link.conns.1) } else { (name.0, link.conns.0) };
            Some((other, Input::Closed { conn }))
        };
        names.into_iter().filter_map(hears).collect()
    }

    /// The seed list with this number, if it is or was in force anywhere.
    pub fn list(&self, number: u64) -> Option<&SeedList> {
        let known = self.processes.iter().flat_map(|process| {
            let machine = process.machine.as_ref().map(SeedMachine::seed_list);
            process.disk.lists.lists.iter().chain(machine)
        });
        known.into_iter().find(|list| list.number == number)
    }

    /// The latest seed list in force anywhere. None before the first seed of a new network has started.
    pub fn latest_list(&self) -> Option<&SeedList> {
        let machines = self.processes.iter().filter_map(|process| process.machine.as_ref());
        let told = |machine: &&SeedMachine| !machine.is_list_assumed();
        let in_force = machines.clone().filter(told).map(SeedMachine::seed_list);
        let on_disk = self.processes.iter().filter_map(|process| process.disk.lists.lists.last());
        let latest = in_force.chain(on_disk).max_by_key(|list| list.number);
        latest.or_else(|| machines.map(SeedMachine::seed_list).next())
    }

    /// Starts a seed's process with the data on its disk.
    pub fn start(&mut self, scenario: &Scenario, place: usize) {
        self.process(place).boot();
        self.give(scenario, place, Input::Start);
    }

    /// Delivers the message at a place in the queue of a connection.
    pub fn deliver(&mut self, scenario: &Scenario, name: LinkName, at: usize) {
        let Some(link) = self.links.get_mut(&name) else { return };
        let conn = link.conns.0;
        if let Some(message) = link.queue.remove(at) {
            self.give(scenario, name.0, Input::Received { conn, message });
        }
    }
}

/// Number of equal lists that a reader needs.
pub fn quorum() -> usize {
    SEEDS / 2 + 1
}
