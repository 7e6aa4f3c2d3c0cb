//! One state of the model, and the consequences of an input: three processes, the connections
//! between them, and the peers.
//!
//! A connection between two seeds opens in one step, and delivers messages in order. A message of a
//! peer reaches its seed at once, because a line of the script may happen at any time. The answer
//! of the seed arrives at once, too.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use rumormill::internals::proto::base::address::Incarnation;
use rumormill::internals::proto::base::protocol_version::HIGHEST;
use rumormill::internals::proto::base::time::Time;
use rumormill::internals::proto::machine::commands::SeedChange;
use rumormill::internals::proto::machine::event::Event;
use rumormill::internals::proto::machine::interface::{EffectOf, StateMachine};
use rumormill::internals::proto::machine::{Conn, OpenError};
use rumormill::internals::proto::membership::seed_list::SeedList;
use rumormill::internals::proto::message::ToPeer;
use rumormill::internals::proto::message::{
    Answer, Envelope, Hello, Message, Response, Role, ToSeed, Welcome,
};
use rumormill::internals::proto::seed::SeedMachine;

use super::disk::Batch;
use super::ledger::{Accept, Ledger, ProbeResult};
use super::lines::Lines;
use super::peers::READER;
use super::scenario::{FAULTS, InitialPeer, LISTS, PEERS, SEEDS, Scenario};
use super::seed_process::{Input, SeedProcess, peer_addr, peer_at, seed_at};
use crate::support::history::Entry;

type Effect = EffectOf<SeedMachine>;

/// A connection between two seeds, as `(opener, acceptor)`: the seed that has opened it, and the
/// other one. A seed sends only over connections that others have opened. So messages go from the
/// acceptor to the opener.
pub type LinkName = (usize, usize);

/// An open connection between two seeds.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Link {
    /// Its number at the seed that has opened it.
    opener_conn: Conn,
    /// Its number at the other seed.
    acceptor_conn: Conn,
    /// The messages on their way to the opener.
    pub queue: VecDeque<Envelope>,
}

impl Link {
    /// The input by which the other end learns that `seed` has closed this connection.
    fn closed_by(&self, (opener, acceptor): LinkName, seed: usize) -> SeedInput {
        if seed == opener {
            SeedInput { seed: acceptor, input: Input::Closed { conn: self.acceptor_conn } }
        } else {
            SeedInput { seed: opener, input: Input::Closed { conn: self.opener_conn } }
        }
    }
}

/// The process of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct PeerProcess {
    pub incarnation: Incarnation,
    pub leaving: bool,
}

/// The seeds that have granted a peer the lock, as bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Claimed {
    pub granted: u8,
    /// The seeds that have granted it again, after a quorum had.
    pub confirmed: u8,
}

/// One read of the first peer's state. The *reader* is a client that requests the member list from
/// one seed after another, until a quorum of the answers is equal.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Reading {
    /// Number of reads before this one.
    pub number: u8,
    /// Seeds to which the reader has sent its request, as bits.
    pub asked: u8,
    pub answers: Vec<Entry>,
    /// Whether a quorum of the answers is equal.
    pub agreed: bool,
}

/// One state of the model. Seeds and peers are identified by their index.
///
/// The checker copies it for each step. The large parts are shared between the copies until one
/// changes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct World {
    pub processes: [Arc<SeedProcess>; SEEDS],
    pub links: BTreeMap<LinkName, Link>,
    /// The process of each peer, if one runs.
    pub peers: [Option<PeerProcess>; PEERS],
    /// Lines of the script that have happened, as bits.
    pub performed: u32,
    pub reading: Reading,
    /// The votes for the lock, by peer and by seed list.
    pub claimed: [[Claimed; LISTS]; PEERS],
    pub lines: Lines,
    pub ledger: Arc<Ledger>,
    /// Number of faults of each kind that have happened.
    pub spent: [u8; FAULTS],
}

/// An input, with the seed that gets it.
struct SeedInput {
    seed: usize,
    input: Input,
}

/// Inputs that follow at once from an earlier one, within the same step of the model.
type Pending = VecDeque<SeedInput>;

/// Maximum number of timers in one tick. It ends with the first one that has an effect.
const IDLE_TIMERS: usize = 12;

/// Drops the ping before each denial. It only measures a round trip, and the model has no
/// distances.
fn drop_pings_of_denials(effects: &mut Vec<Effect>) {
    // The list is walked backwards, so each denial comes before its ping.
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
    /// The first state of a scenario: its seeds have founded the network, and its members are
    /// registered.
    pub fn new(scenario: &Scenario) -> Self {
        let mut world = Self::before_start(scenario);

        // The seeds with the CONFIG of the first one found the network. The others start within the
        // run.
        for seed in (0..SEEDS).filter(|seed| scenario.configs[*seed] == scenario.configs[0]) {
            world.start(scenario, seed);
        }
        world.settle(scenario);

        // The ledger judges only what happens after these registrations.
        let granted = world.register_members(scenario);
        Arc::make_mut(&mut world.ledger).begin(granted);

        (scenario.before)(&mut world, scenario);
        world.seal();
        world
    }

    /// A state in which the peers of the scenario run, and no seed has started.
    fn before_start(scenario: &Scenario) -> Self {
        let new_seed = |seed: usize| {
            Arc::new(SeedProcess::new(
                seed,
                scenario.configs[seed],
                scenario.flaw,
                scenario.claim_flaw,
            ))
        };
        let new_peer =
            |peer: InitialPeer| PeerProcess { incarnation: peer.incarnation, leaving: false };
        Self {
            processes: [0, 1, 2].map(new_seed),
            links: BTreeMap::new(),
            peers: scenario.peers.map(|peer| peer.map(new_peer)),
            performed: 0,
            reading: Reading::default(),
            claimed: [[Claimed::default(); LISTS]; PEERS],
            lines: Lines::default(),
            ledger: Arc::new(Ledger::new([None; PEERS])),
            spent: [0; FAULTS],
        }
    }

    /// Registers the peers that are members from the beginning, at the first seed. Returns the
    /// state of each peer in that seed's registry.
    fn register_members(&mut self, scenario: &Scenario) -> [Entry; PEERS] {
        let mut granted = [None; PEERS];
        for (peer, initial) in scenario.peers.iter().enumerate() {
            let Some(InitialPeer { incarnation, is_registered: true }) = *initial else { continue };

            // No line of the script has the request number 0, so the ledger ignores the answer.
            let register = ToSeed::Register { request: 0, incarnation };
            self.send_to_seed(scenario, 0, peer, Message::ToSeed(register));
            self.settle(scenario);

            granted[peer] = self.listed(0, peer);
            assert!(granted[peer].is_some(), "peer {peer} is registered at the beginning");
        }
        granted
    }

    /// Gives access to a seed for a change. [`Self::seal`] has to follow before states are
    /// compared.
    pub fn process(&mut self, seed: usize) -> &mut SeedProcess {
        Arc::make_mut(&mut self.processes[seed]).open()
    }

    /// Takes the fingerprints of the processes that have changed.
    pub fn seal(&mut self) {
        for process in self.processes.iter_mut().filter(|process| !process.is_sealed()) {
            Arc::make_mut(process).seal();
        }
    }

    pub fn is_running(&self, seed: usize) -> bool {
        self.processes[seed].machine.is_some()
    }

    /// The state of a peer in a seed's registry; none if the seed is down.
    pub fn listed(&self, seed: usize, peer: usize) -> Entry {
        let record = self.processes[seed].registry()?.get(&peer_addr(peer))?;
        Some((record.incarnation, record.status))
    }

    /// Hands a seed an input, and carries out all that follows from it at once. Messages to other
    /// seeds are only queued. Returns whether the input had an effect outside the seed.
    pub fn give(&mut self, scenario: &Scenario, seed: usize, input: Input) -> bool {
        let mut had_effect = false;
        let mut pending = Pending::from([SeedInput { seed, input }]);
        while let Some(SeedInput { seed, input }) = pending.pop_front() {
            // If the input ends a probe, the ledger compares the votes that follow with its result.
            let process = self.process(seed);
            let probe_result = end_probe(process, &input);

            // A seed that is down loses the input.
            let Some(machine) = &mut process.machine else { continue };
            let mut effects = Vec::new();
            machine.handle(process.now, input, &mut effects);
            drop_pings_of_denials(&mut effects);

            for effect in effects {
                had_effect |=
                    self.apply(scenario, seed, effect, probe_result.as_ref(), &mut pending);
            }

            // With slow disks, the checker chooses when a write becomes durable.
            if !scenario.slow_disks {
                self.sync_at_once(seed, &mut pending);
            }
        }
        had_effect
    }

    /// Carries out an effect of a seed, and adds the inputs that it causes to `pending`. Returns
    /// false if it stays without consequences.
    fn apply(
        &mut self,
        scenario: &Scenario,
        seed: usize,
        effect: Effect,
        probe_result: Option<&ProbeResult>,
        pending: &mut Pending,
    ) -> bool {
        match effect {
            Effect::Open { conn, to, hello, .. } => {
                if let Some(acceptor) = seed_at(to) {
                    return self.connect((seed, acceptor), conn, hello, pending);
                }
                let Some(peer) = peer_at(to) else {
                    panic!("seed {seed} dials {to}, which is nobody")
                };
                self.begin_probe(scenario, seed, conn, peer, pending);
            }
            Effect::Answer { conn, answer } => {
                self.answer_hello(seed, conn, answer, pending);
                return false;
            }
            // Only a peer that is reported dead is pinged. Its connection has ended, or loses
            // packets as the probe did. So the model closes it.
            Effect::Send { conn, message: Envelope::Base(Message::Ping(_)) } => {
                self.close(seed, conn, pending);
                pending.push_front(SeedInput { seed, input: Input::Closed { conn } });
            }
            Effect::Send { conn, message } => return self.send(scenario, seed, conn, message),
            Effect::SendMany { conns, message } => {
                let mut had_effect = false;
                for conn in conns {
                    had_effect |= self.send(scenario, seed, conn, message.clone());
                }
                return had_effect;
            }
            Effect::Close { conn } => self.close(seed, conn, pending),
            Effect::Persist { batch, changes } => self.persist(seed, batch, changes, pending),
            Effect::Log(event) => self.note_event(seed, &event, probe_result),
            Effect::Reply(never) => match never {},
            // The seed stops by itself only when it is no seed any more.
            Effect::Stopped => {
                self.process(seed).halt();
                self.process(seed).is_retired = true;
                pending.extend(self.remove_links_of(seed));
            }
        }
        true
    }

    /// Adds a batch to the pending writes of a seed's disk.
    fn persist(&mut self, seed: usize, batch: u64, writes: Vec<SeedChange>, pending: &mut Pending) {
        let unsynced = &mut self.process(seed).disk.unsynced;
        let has_nothing_to_write = writes.is_empty() && unsynced.is_empty();

        // The model has no store, so the pasts of holders do not matter.
        let changes = writes.into_iter().filter(|write| {
            !matches!(write, SeedChange::LastHolders(..) | SeedChange::HoldersMissed(_))
        });
        unsynced.push_back(Batch { number: batch, changes: changes.collect() });

        // An empty batch only waits for earlier ones. Without any, it is done at once even on a
        // slow disk.
        if has_nothing_to_write {
            self.sync_at_once(seed, pending);
        }
    }

    /// Makes the oldest pending write of a seed durable, if there is one.
    fn sync_at_once(&mut self, seed: usize, pending: &mut Pending) {
        if let Some(input) = self.process(seed).sync() {
            pending.push_back(SeedInput { seed, input });
        }
    }

    /// Enters a log event of a seed into the ledger, if it is an accepting vote or the proposal of
    /// a death.
    fn note_event(&mut self, seed: usize, event: &Event, probe_result: Option<&ProbeResult>) {
        // `Aside` only lowers the log level of the event inside it.
        let event = if let Event::Aside(event) = event { &**event } else { event };
        match *event {
            Event::Vote { on, peer, accept: true, incarnation, .. } => {
                let Some(peer) = peer_at(peer) else { return };
                let machine = self.processes[seed].machine.as_ref();
                let list = machine.map_or(0, |machine| machine.seed_list().number);
                let accept = Accept { kind: on, peer, incarnation, list, seed };
                Arc::make_mut(&mut self.ledger).note_accept(accept, probe_result);
            }
            Event::DeadNodeProposed { peer, incarnation, .. } => {
                let Some(peer) = peer_at(peer) else { return };
                Arc::make_mut(&mut self.ledger).note_proposed_death(peer, incarnation);
            }
            _ => {}
        }
    }

    /// Begins a seed's probe of a peer. With slow probes, the checker chooses when it ends.
    fn begin_probe(
        &mut self,
        scenario: &Scenario,
        seed: usize,
        conn: Conn,
        peer: usize,
        pending: &mut Pending,
    ) {
        self.process(seed).probes.insert(conn, peer);
        if !scenario.slow_probes {
            pending.push_back(SeedInput { seed, input: self.probe_answer(conn, peer) });
        }
    }

    /// The answer to a probe: that of the peer's process, or of the kernel if there is no process.
    pub fn probe_answer(&self, conn: Conn, peer: usize) -> Input {
        let Some(PeerProcess { incarnation, leaving }) = self.peers[peer] else {
            return Input::OpenFailed { conn, error: OpenError::Unreachable.into() };
        };

        let from = peer_addr(peer);
        let welcome =
            Welcome { role: Role::Peer, from, incarnation, leaving, clock: 0, identity: None };
        Input::Opened { conn, welcome, version: HIGHEST }
    }

    /// Opens a connection between two seeds, and passes the hello on. Returns false if the acceptor
    /// is down.
    fn connect(
        &mut self,
        (opener, acceptor): LinkName,
        opener_conn: Conn,
        hello: Hello,
        pending: &mut Pending,
    ) -> bool {
        if !self.is_running(acceptor) {
            let input =
                Input::OpenFailed { conn: opener_conn, error: OpenError::Unreachable.into() };
            pending.push_back(SeedInput { seed: opener, input });
            return false;
        }

        let acceptor_conn = self.process(acceptor).next_incoming(opener);
        let link = Link { opener_conn, acceptor_conn, queue: VecDeque::new() };
        self.links.insert((opener, acceptor), link);

        let input = Input::Incoming { conn: acceptor_conn, hello, version: HIGHEST };
        pending.push_back(SeedInput { seed: acceptor, input });
        true
    }

    /// Passes a seed's answer to a hello on to the seed that has opened the connection. Peers must
    /// always be admitted.
    fn answer_hello(&mut self, seed: usize, conn: Conn, answer: Response, pending: &mut Pending) {
        let answer = match answer {
            Response::Base(answer) => answer,
            Response::Stranger(_) => panic!("seed {seed} answers as a peer without seeds"),
        };

        // A connection without a link is that of a peer. The model's peers do not wait for the
        // answer.
        let Some(name) = self.accepted_link(seed, conn) else {
            if let Answer::Refused(refusal) = answer {
                panic!("seed {seed} refuses a peer: {refusal:?}");
            }
            return;
        };

        let (opener, _) = name;
        let conn = self.links[&name].opener_conn;
        let input = match answer {
            Answer::Welcome(welcome) => Input::Opened { conn, welcome, version: HIGHEST },
            Answer::Refused(refusal) => {
                self.links.remove(&name);
                Input::OpenFailed { conn, error: OpenError::Refused(refusal).into() }
            }
        };
        pending.push_back(SeedInput { seed: opener, input });
    }

    /// The link that another seed has opened to this one, and that has this number here.
    fn accepted_link(&self, seed: usize, conn: Conn) -> Option<LinkName> {
        let mut links = self.links.iter();
        let (name, _) =
            links.find(|((_, acceptor), link)| *acceptor == seed && link.acceptor_conn == conn)?;
        Some(*name)
    }

    /// The link that has this number at this seed, whichever end has opened it.
    fn link_at(&self, seed: usize, conn: Conn) -> Option<LinkName> {
        let (name, _) = self.links.iter().find(|((opener, acceptor), link)| {
            let is_opener = *opener == seed && link.opener_conn == conn;
            let is_acceptor = *acceptor == seed && link.acceptor_conn == conn;
            is_opener || is_acceptor
        })?;
        Some(*name)
    }

    /// Sends a message of a seed. Returns false if it has no consequences: the connection is gone,
    /// or it only updates a peer's member list.
    fn send(&mut self, scenario: &Scenario, seed: usize, conn: Conn, message: Envelope) -> bool {
        // Only operators see these messages. Their places among the others would multiply the states.
        if matches!(message, Envelope::DeathVote(_) | Envelope::Rejection(_)) {
            return false;
        }

        // A message to another seed waits until the checker delivers it.
        if let Some(name) = self.accepted_link(seed, conn)
            && let Some(link) = self.links.get_mut(&name)
        {
            link.queue.push_back(message);
            return true;
        }

        // A peer or the reader receives its message at once.
        let peer = self.processes[seed].clients.iter().position(|client| *client == Some(conn));
        if peer.is_none() && conn != READER {
            return false;
        }
        if let Some(peer) = peer
            && let Envelope::ToClaimant(answer) = &message
        {
            self.lines.note_answer(peer, seed, answer);
        }
        self.receive_from_seed(scenario, message)
    }

    /// Closes a connection at a seed. If it leads to another seed, that seed receives its end.
    fn close(&mut self, seed: usize, conn: Conn, pending: &mut Pending) {
        if let Some(name) = self.link_at(seed, conn)
            && let Some(link) = self.links.remove(&name)
        {
            pending.push_back(link.closed_by(name, seed));
        }

        // The connection may also be a probe, or that of a peer.
        let process = self.process(seed);
        process.probes.remove(&conn);
        for client in &mut process.clients {
            if *client == Some(conn) {
                *client = None;
            }
        }
    }

    /// Breaks a connection. Both ends receive its end.
    pub fn break_link(&mut self, scenario: &Scenario, (opener, acceptor): LinkName) {
        if let Some(link) = self.links.remove(&(opener, acceptor)) {
            self.give(scenario, opener, Input::Closed { conn: link.opener_conn });
            self.give(scenario, acceptor, Input::Closed { conn: link.acceptor_conn });
        }
    }

    /// Lets the next timers of a seed fire, up to the first one with an effect.
    pub fn tick(&mut self, scenario: &Scenario, seed: usize) {
        for _ in 0..IDLE_TIMERS {
            let Some(due) = self.due(seed) else { return };
            self.wait_until(seed, due);
            let had_effect = self.give(scenario, seed, Input::Tick);
            if had_effect {
                return;
            }
        }
    }

    /// Moves the clock of a seed forward to this time. No timer fires.
    pub fn wait_until(&mut self, seed: usize, due: Time) {
        let process = self.process(seed);
        process.now = process.now.max(due);
    }

    /// The time of a seed's next timer.
    pub fn due(&self, seed: usize) -> Option<Time> {
        self.processes[seed].machine.as_ref().and_then(StateMachine::wake_at)
    }

    /// Lets timers of the opener fire until it has opened this connection again.
    pub fn redial(&mut self, scenario: &Scenario, (opener, acceptor): LinkName) {
        for _ in 0..IDLE_TIMERS {
            if self.links.contains_key(&(opener, acceptor)) {
                return;
            }
            let Some(due) = self.due(opener) else { return };
            self.wait_until(opener, due);
            self.give(scenario, opener, Input::Tick);
        }
    }

    /// Ends the connections of a seed whose process has ended. The seeds at their other ends
    /// receive that.
    pub fn end(&mut self, scenario: &Scenario, seed: usize) {
        for closed in self.remove_links_of(seed) {
            self.give(scenario, closed.seed, closed.input);
        }
    }

    /// Removes the connections of a process that has ended. Returns the inputs of the other ends.
    fn remove_links_of(&mut self, seed: usize) -> Vec<SeedInput> {
        let names = self.links.keys().copied();
        let names: Vec<LinkName> =
            names.filter(|(opener, acceptor)| *opener == seed || *acceptor == seed).collect();

        let mut inputs = Vec::new();
        for name in names {
            if let Some(link) = self.links.remove(&name) {
                inputs.push(link.closed_by(name, seed));
            }
        }
        inputs
    }

    /// The seed list with this number, if it is or was in force anywhere.
    pub fn list(&self, number: u64) -> Option<&SeedList> {
        // The disks come first. A retired seed has no list on its disk, and after a restart it
        // assumes the seeds of its CONFIG, which may be those of a later list.
        let stored = self.processes.iter().flat_map(|process| &process.disk.lists.lists);
        let machines = self.processes.iter().filter_map(|process| process.machine.as_ref());
        stored.chain(machines.map(SeedMachine::seed_list)).find(|list| list.number == number)
    }

    /// The latest seed list in force anywhere. None before the first seed of a new network has
    /// started.
    pub fn latest_list(&self) -> Option<&SeedList> {
        // An assumed list is only that of a seed's CONFIG. It counts only if no seed has any other.
        let machines = self.processes.iter().filter_map(|process| process.machine.as_ref());
        let in_force = machines
            .clone()
            .filter(|machine| !machine.is_list_assumed())
            .map(SeedMachine::seed_list);
        let on_disk = self.processes.iter().filter_map(|process| process.disk.lists.lists.last());
        let latest = in_force.chain(on_disk).max_by_key(|list| list.number);
        latest.or_else(|| machines.map(SeedMachine::seed_list).next())
    }

    /// Starts a seed's process with the data on its disk.
    pub fn start(&mut self, scenario: &Scenario, seed: usize) {
        self.process(seed).boot();
        self.give(scenario, seed, Input::Start);
    }

    /// Delivers the message with this index in the queue of a connection. 0 is the oldest one.
    pub fn deliver(&mut self, scenario: &Scenario, (opener, acceptor): LinkName, index: usize) {
        let Some(link) = self.links.get_mut(&(opener, acceptor)) else { return };
        let conn = link.opener_conn;
        if let Some(message) = link.queue.remove(index) {
            self.give(scenario, opener, Input::Received { conn, message });
        }
    }
}

/// If this input ends a probe of the process, removes that probe and returns its result.
fn end_probe(process: &mut SeedProcess, input: &Input) -> Option<ProbeResult> {
    let (conn, answer) = match input {
        Input::Opened { conn, welcome, .. } => (conn, Ok(welcome.clone())),
        Input::OpenFailed { conn, error } => (conn, Err(error.clone().into_error())),
        _ => return None,
    };
    let peer = process.probes.remove(conn)?;
    Some(ProbeResult { peer, answer })
}

/// The size of a quorum of all three seeds. A reader needs this many equal lists.
pub fn quorum() -> usize {
    SEEDS / 2 + 1
}
