//! A simulated process: a machine, its connections, and whether it runs.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use rumormill::internals::proto::base::address::{Addr, Incarnation};
use rumormill::internals::proto::base::time::Time;
use rumormill::internals::proto::kv::request::StoreChange;
use rumormill::internals::proto::machine::Conn;
use rumormill::internals::proto::machine::commands::{
    PeerCommand, SeedChange, SeedCommand, ToHost,
};
use rumormill::internals::proto::machine::config::{PeerConfig, SeedConfig};
use rumormill::internals::proto::machine::interface::{self, StateMachine};
use rumormill::internals::proto::machine::network::Network;
use rumormill::internals::proto::peer::PeerMachine;
use rumormill::internals::proto::seed::SeedMachine;

use super::wire::Side;
use super::world::START;

/// A node's index in the world's list.
pub type NodeId = usize;

/// The address of a seed by its number.
pub fn seed_addr(place: u8) -> Addr {
    ([10, 0, 0, place + 1], 5000).into()
}

/// An input of any node. Seeds accept only the command to stop.
pub type Input = interface::Input<PeerCommand>;

/// An effect of any node. Seeds send no replies to commands.
pub type Effect = interface::Effect<ToHost, Change>;

/// A change on the disk of any node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Change {
    Registry(SeedChange),
    Store(StoreChange),
}

/// A process written for one test, such as a malicious peer.
pub type Script = dyn StateMachine<Command = PeerCommand, Reply = ToHost, Change = Change>;

/// The machine that runs on a node.
pub enum Body {
    Seed(Box<SeedMachine>),
    Peer(Box<PeerMachine>),
    Script(Box<Script>),
}

/// Converts an input of any node into one of a seed. The commands to leave, to read CONFIG and
/// about the seeds become the seed's own commands. Returns `None` for all other commands, which
/// only peers have.
fn to_seed(input: Input) -> Option<interface::Input<SeedCommand>> {
    use interface::Input as ToSeed;
    Some(match input {
        Input::Command(PeerCommand::Leave { .. }) => ToSeed::Command(SeedCommand::Stop),
        Input::Command(PeerCommand::Seeds(news)) => ToSeed::Command(news.into()),
        Input::Command(_) => return None,
        Input::Start => ToSeed::Start,
        Input::Incoming { conn, hello, version } => ToSeed::Incoming { conn, hello, version },
        Input::Opened { conn, welcome, version } => ToSeed::Opened { conn, welcome, version },
        Input::OpenFailed { conn, error } => ToSeed::OpenFailed { conn, error },
        Input::Received { conn, message } => ToSeed::Received { conn, message },
        Input::Closed { conn } => ToSeed::Closed { conn },
        Input::Dropped { conns } => ToSeed::Dropped { conns },
        Input::Congested { conn } => ToSeed::Congested { conn },
        Input::Relieved { conn } => ToSeed::Relieved { conn },
        Input::Arriving { conn, bytes } => ToSeed::Arriving { conn, bytes },
        Input::DiskSynced(took) => ToSeed::DiskSynced(took),
        Input::DiskRoom(room) => ToSeed::DiskRoom(room),
        Input::DiskStalled(is_stalled) => ToSeed::DiskStalled(is_stalled),
        Input::ClockSet { ahead } => ToSeed::ClockSet { ahead },
        Input::Tick => ToSeed::Tick,
        Input::Persisted { batch } => ToSeed::Persisted { batch },
    })
}

/// Converts an effect of a seed or peer into one of any node. Only the types of their replies and
/// of their changes on disk differ, and `convert_reply` and `convert_change` convert those.
fn of_any<R, K>(
    effect: interface::Effect<R, K>,
    convert_reply: impl Fn(R) -> ToHost,
    convert_change: impl Fn(K) -> Change,
) -> Effect {
    use interface::Effect as Of;
    match effect {
        Of::Open { conn, to, hello, limits } => Effect::Open { conn, to, hello, limits },
        Of::Answer { conn, answer } => Effect::Answer { conn, answer },
        Of::Send { conn, message } => Effect::Send { conn, message },
        Of::SendMany { conns, message } => Effect::SendMany { conns, message },
        Of::Close { conn } => Effect::Close { conn },
        Of::Persist { batch, changes } => {
            Effect::Persist { batch, changes: changes.into_iter().map(convert_change).collect() }
        }
        Of::Reply(reply) => Effect::Reply(convert_reply(reply)),
        Of::Log(event) => Effect::Log(event),
        Of::Stopped => Effect::Stopped,
    }
}

fn of_seed(effect: interface::EffectOf<SeedMachine>) -> Effect {
    of_any(effect, |never| match never {}, Change::Registry)
}

fn of_peer(effect: interface::EffectOf<PeerMachine>) -> Effect {
    of_any(effect, |reply| reply, Change::Store)
}

impl StateMachine for Body {
    type Command = PeerCommand;
    type Reply = ToHost;
    type Change = Change;

    fn handle(&mut self, now: Time, input: Input, effects: &mut Vec<Effect>) {
        match self {
            Body::Seed(machine) => {
                let Some(input) = to_seed(input) else { return };
                let mut own = Vec::new();
                machine.handle(now, input, &mut own);
                effects.extend(own.into_iter().map(of_seed));
            }
            Body::Peer(machine) => {
                let mut own = Vec::new();
                machine.handle(now, input, &mut own);
                effects.extend(own.into_iter().map(of_peer));
            }
            Body::Script(machine) => machine.handle(now, input, effects),
        }
    }

    fn wake_at(&self) -> Option<Time> {
        match self {
            Body::Seed(machine) => machine.wake_at(),
            Body::Peer(machine) => machine.wake_at(),
            Body::Script(machine) => machine.wake_at(),
        }
    }
}

/// The settings from which a node's machine is made at each start.
#[derive(Clone)]
#[allow(clippy::large_enum_variant, reason = "nearly all nodes are peers")]
pub enum Kind {
    Seed(SeedConfig),
    Peer(PeerConfig),
    Script,
}

/// The state of a node's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// Not started yet, crashed or ended.
    Down,
    Up,
    /// Stopped by SIGSTOP: the kernel still accepts data, but the process doesn't read it.
    Hung,
}

/// A place where a process runs. The node outlasts its processes: each start begins a new *life*.
pub struct Node {
    pub addr: Addr,
    pub kind: Kind,
    /// How far its clock is ahead of the world's, in microseconds.
    pub ahead: i64,
    /// By how many thousandths its clock runs too fast.
    pub fast: i64,
    pub state: State,
    /// The number of starts. It identifies the present process, so that the events of an earlier
    /// one can be ignored.
    pub life: u32,
    /// How often its disk was replaced by an empty one. Its identity was lost with it.
    pub disks_lost: u32,
    /// The time at which its disk was last replaced.
    pub disk_lost_at: Option<Time>,
    /// Whether it has lost a disk with keys since it last registered. No other node can know that.
    pub has_lost_keys: bool,
    /// The machine, or `None` while the node is down.
    pub body: Option<Body>,
    /// Further machines that get the same inputs, until a snapshot takes them.
    pub twins: Vec<Body>,
    /// Open and half-open connections: the link of each, and which of its ends this node has.
    pub conns: BTreeMap<Conn, Side>,
    /// The number of the next incoming connection. These numbers are odd, and the machine uses the
    /// even ones.
    pub incoming: Conn,
    /// The greatest connection number that the machine has used since the last start.
    pub opened: Conn,
    /// The time of the queued timer event, if any.
    pub wake: Option<Time>,
    /// The time of the last tick.
    pub ticked: Option<Time>,
    /// Number of ticks in a row at the same time. It detects a machine that hangs, because it
    /// requests another tick each time.
    pub spins: u32,
    /// Inputs that arrived while the process was stopped.
    pub backlog: VecDeque<Input>,
    /// True if the last process ended itself.
    pub left: bool,
    /// True if its machine has got the input that the disk has stalled.
    pub has_stalled: bool,
}

impl Node {
    /// A node that has never run.
    pub fn new(addr: Addr, kind: Kind) -> Self {
        Self {
            addr,
            kind,
            ahead: 0,
            fast: 0,
            state: State::Down,
            life: 0,
            disks_lost: 0,
            has_lost_keys: false,
            disk_lost_at: None,
            body: None,
            twins: Vec::new(),
            conns: BTreeMap::new(),
            incoming: 1,
            opened: 0,
            wake: None,
            ticked: None,
            spins: 0,
            backlog: VecDeque::new(),
            left: false,
            has_stalled: false,
        }
    }

    /// The time that its clock shows.
    pub fn clock(&self, world: Time) -> Time {
        let passed = i64::try_from(world.since(START).as_micros()).unwrap_or_default();
        let ahead = self.ahead + passed * self.fast / 1_000;
        Time::from_micros(world.micros().saturating_add_signed(ahead))
    }

    /// The time of the machine's next tick, by the world's clock.
    pub fn wake_at(&self) -> Option<Time> {
        self.body.as_ref().and_then(StateMachine::wake_at).map(|due| self.world_time(due))
    }

    /// The time of the world at which its clock shows `due`.
    pub fn world_time(&self, due: Time) -> Time {
        let at = Time::from_micros(due.micros().saturating_add_signed(-self.ahead));
        if self.fast == 0 {
            return at;
        }

        // The division rounds down, so the result can be a little too early.
        let passed = at.since(START).as_micros() as u64 * 1_000 / (1_000 + self.fast) as u64;
        let mut at = START + Duration::from_micros(passed);
        while self.clock(at) < due {
            at = at + Duration::from_micros(1);
        }
        at
    }

    pub fn is_up(&self) -> bool {
        self.state == State::Up
    }

    pub fn is_seed(&self) -> bool {
        matches!(self.kind, Kind::Seed(_))
    }

    pub fn is_peer(&self) -> bool {
        matches!(self.kind, Kind::Peer(_))
    }

    /// True if the node may run: a seed starts only if its CONFIG lists it.
    pub fn is_listed(&self) -> bool {
        match &self.kind {
            Kind::Seed(config) => config.network.seeds().contains(&self.addr),
            Kind::Peer(_) | Kind::Script => true,
        }
    }

    /// The network as the running process knows it.
    pub fn network(&self) -> Option<&Network> {
        self.peer().map(PeerMachine::network).or(self.seed().map(SeedMachine::network))
    }

    /// The network of its CONFIG.
    pub fn config(&self) -> Option<&Network> {
        match &self.kind {
            Kind::Seed(config) => Some(&config.network),
            Kind::Peer(config) => Some(&config.network),
            Kind::Script => None,
        }
    }

    /// The running peer, if this node is one.
    pub fn peer(&self) -> Option<&PeerMachine> {
        match &self.body {
            Some(Body::Peer(machine)) => Some(machine),
            _ => None,
        }
    }

    /// The running seed, if this node is one.
    pub fn seed(&self) -> Option<&SeedMachine> {
        match &self.body {
            Some(Body::Seed(machine)) => Some(machine),
            _ => None,
        }
    }

    /// The incarnation of the running peer.
    pub fn incarnation(&self) -> Option<Incarnation> {
        self.peer().map(PeerMachine::incarnation)
    }
}
