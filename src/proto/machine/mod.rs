//! The interface between a machine, which decides, and its host, which acts.
//!
//! A machine takes one [`Input`] and the time, and returns [`Effect`]s. It has no sockets, files,
//! clocks, threads or global randomness. So the same code runs on tokio, in the simulator and in a
//! model checker (docs/architecture.md). Connections are numbers. The machine uses even numbers for
//! the connections that it opens, and the host uses odd ones for incoming connections. No number is
//! used twice.
//!
//! The files beside this one have what both machines share: their settings, commands and log events.

pub mod claims;
pub mod clock_skew;
pub mod commands;
pub mod config;
pub mod event;
pub(crate) mod log_dedup;
pub mod network;
pub mod operator;
pub(super) mod turn;

use std::fmt;
use std::time::Duration;

use self::event::Event;
use super::message::{Answer, Hello, Message, Refusal, Welcome};
use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;

/// The number of a connection.
pub type Conn = u64;

/// A connection, and the node at its other end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Remote {
    pub conn: Conn,
    pub addr: Addr,
}

/// An input of a machine. `C` is the type of its commands ([`Machine::Command`]).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Input<C> {
    /// The process listens. This is the first input after its start.
    Start,
    /// Another process has opened this connection and sent its hello. The host has already checked
    /// the name of the network. The machine has to respond with [`Effect::Answer`].
    Incoming { conn: Conn, hello: Hello },
    /// A connection that this machine opened was accepted.
    Opened { conn: Conn, welcome: Welcome },
    /// A connection that this machine wanted to open has failed. Its number is not used again.
    OpenFailed { conn: Conn, error: OpenError },
    /// A message has arrived over an open connection.
    Received { conn: Conn, message: Message },
    /// An open connection has ended without this machine requesting it.
    Closed { conn: Conn },
    /// The queue of a connection has passed its high-water mark. Messages should not be pushed over
    /// it now.
    Congested { conn: Conn },
    /// The queue of a congested connection has fallen below its low-water mark.
    Relieved { conn: Conn },
    /// The time that [`Machine::wake_at`] returned has been reached.
    Tick,
    /// The changes of the [`Effect::Persist`] with this number are durable.
    Persisted { batch: u64 },
    /// A command from the embedding program or an operator.
    Command(C),
}

/// A batch number and the changes to persist.
pub type Batch<C> = (u64, Vec<C>);

/// Bytes of changes for which the disk has room. Only the hosts of this crate report it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskRoom {
    /// For the writes of this peer's clients.
    pub(crate) for_clients: u64,
    /// For writes that other replicas have accepted. It is larger, because those cannot be refused.
    pub(crate) for_replicas: u64,
}

impl DiskRoom {
    pub(crate) const UNLIMITED: Self = Self { for_clients: u64::MAX, for_replicas: u64::MAX };
}

/// Why a connection could not be opened.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum OpenError {
    /// No process listens there, which is strong evidence of a death.
    Unreachable,
    /// No answer came in time.
    TimedOut,
    /// The other side refused the connection.
    Refused(Refusal),
    /// The process that answered does not speak this protocol.
    Garbage,
    /// This process failed to dial, because it has no descriptors or no memory left. This proves
    /// nothing about the other side.
    Local,
    /// The host name has no address now. This proves nothing about the other side either: the name
    /// may not be registered yet, or the name server may be down.
    Unresolved,
}

/// The answer to an attempt to open a connection.
pub(crate) type OpenResult = Result<Welcome, OpenError>;

impl OpenError {
    /// Whether the failure proves nothing about the process at that address. Either no process was
    /// dialled, or the one that answered has another version, another network or another seed list.
    /// Counting that as a death would remove the first members to be upgraded or reconfigured.
    pub fn proves_nothing(&self) -> bool {
        match self {
            OpenError::Local | OpenError::Unresolved => true,
            OpenError::Refused(refusal) => refusal.reason.is_of_a_stranger(),
            OpenError::Unreachable | OpenError::TimedOut | OpenError::Garbage => false,
        }
    }
}

/// Why a connection could not be opened, for the log and for operators.
impl fmt::Display for OpenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            OpenError::Unreachable => "connection refused",
            OpenError::TimedOut => "no answer in time",
            OpenError::Refused(refusal) => refusal.reason.words(),
            OpenError::Garbage => "something else listens there",
            OpenError::Local => "this process has no network, or no descriptors or memory left",
            OpenError::Unresolved => "its name leads to no address yet",
        })
    }
}

/// An effect that a machine requests. `R` is the type of its replies ([`Machine::Reply`]), and `K`
/// that of its durable changes ([`Machine::Change`]).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Effect<R, K> {
    /// Open a connection and send a hello. `within` is the timeout for connecting and the answer
    /// together. Answered with [`Input::Opened`] or [`Input::OpenFailed`].
    Open { conn: Conn, to: Addr, hello: Hello, within: Duration },
    /// Answer an incoming connection. If the answer is a refusal, the host then closes the
    /// connection.
    Answer { conn: Conn, answer: Answer },
    /// Send a message over an open connection.
    Send { conn: Conn, message: Message },
    /// Send one message over several connections. It is encoded once.
    SendMany { conns: Vec<Conn>, message: Message },
    /// Close a connection after its queue was sent, or give up opening it. No [`Input::Closed`]
    /// follows.
    Close { conn: Conn },
    /// Make changes durable in this order, and confirm that with [`Input::Persisted`], which
    /// carries the same `batch`. Batch numbers increase.
    Persist { batch: u64, changes: Vec<K> },
    /// A reply or a message for the program that runs the machine.
    Reply(R),
    /// An event to log.
    Log(Event),
    /// The machine has nothing more to do, and the process may end.
    Stopped,
}

/// The effects of a machine of type `M`.
pub type EffectOf<M> = Effect<<M as Machine>::Reply, <M as Machine>::Change>;

/// The interface through which a host, such as tokio or the simulator, drives a peer or a seed.
pub trait Machine {
    /// The commands that the machine accepts.
    type Command;
    /// The replies of the machine, and its reports to the embedding program.
    type Reply;
    /// The changes that the machine keeps on disk.
    type Change;

    /// Handles one input, and adds the effects that it requests.
    fn handle(
        &mut self,
        now: Time,
        input: Input<Self::Command>,
        effects: &mut Vec<Effect<Self::Reply, Self::Change>>,
    );

    /// Sets the wall clock's offset from the `now` passed to the machine, in microseconds. Positive
    /// means that the wall clock is ahead.
    fn set_clock(
        &mut self,
        _now: Time,
        _ahead: i64,
        _effects: &mut Vec<Effect<Self::Reply, Self::Change>>,
    ) {
    }

    /// Sets the room that is left on the disk.
    fn set_disk_room(&mut self, _room: DiskRoom) {}

    /// Reports that bytes of a message have arrived over a connection, but not the whole message.
    /// The host calls it every 100 ms or so for as long as that is true.
    fn arriving(
        &mut self,
        _now: Time,
        _conn: Conn,
        _effects: &mut Vec<Effect<Self::Reply, Self::Change>>,
    ) {
    }

    /// Latest time at which the machine needs [`Input::Tick`]. The host reads it after every input.
    fn wake_at(&self) -> Option<Time>;
}
