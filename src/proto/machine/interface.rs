//! The interface between a machine, which decides, and its host, which acts.
//!
//! A machine takes one [`Input`] and the time, and returns [`Effect`]s. Nothing else changes it. It
//! has no sockets, files, clocks, threads or global randomness. So the same code runs on tokio, in
//! the simulator and in a model checker (docs/architecture.md).

use std::time::Duration;

use super::event::Event;
use super::{Conn, DiskRoom, OpenError};
use crate::proto::base::address::Addr;
use crate::proto::base::protocol_version::ProtocolVersion;
use crate::proto::base::time::Time;
use crate::proto::message::lineage::Origin;
use crate::proto::message::{Answer, Envelope, Hello, Refusal, Refused, Response, Welcome};

/// An input of a machine. `C` is the type of its commands ([`StateMachine::Command`]).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Input<C> {
    /// The process listens. This is the first input after its start.
    Start,
    /// Another process has opened this connection and sent its hello. The host has already checked
    /// the name of the network. The machine has to respond with [`Effect::Answer`].
    Incoming { conn: Conn, hello: Hello, version: ProtocolVersion },
    /// A connection that this machine opened was accepted.
    Opened { conn: Conn, welcome: Welcome, version: ProtocolVersion },
    /// A connection that this machine wanted to open has failed. Its number is not used again.
    OpenFailed { conn: Conn, error: OpenFailure },
    /// A message has arrived over an open connection.
    Received { conn: Conn, message: Envelope },
    /// So many bytes of a message have arrived over a connection, but not the whole message. It is
    /// repeated every 100 ms or so for as long as that is true.
    Arriving { conn: Conn, bytes: usize },
    /// An open connection has ended without this machine requesting it.
    Closed { conn: Conn },
    /// The host has dropped these connections after a long sleep of this process. Unlike
    /// [`Input::Closed`], that is no sign that the other side has failed.
    Dropped { conns: Vec<Conn> },
    /// The queue of a connection has passed its high-water mark. Messages should not be pushed over
    /// it now.
    Congested { conn: Conn },
    /// The queue of a congested connection has fallen below its low-water mark.
    Relieved { conn: Conn },
    /// The time that [`StateMachine::wake_at`] returned has been reached.
    Tick,
    /// The changes of the [`Effect::Persist`] with this number are durable.
    Persisted { batch: u64 },
    /// The room that is left on the disk.
    DiskRoom(DiskRoom),
    /// The disk has taken this long for one commit. [`Input::Persisted`] follows.
    DiskSynced(Duration),
    /// Whether the disk has stopped confirming changes. It is given when that changes.
    DiskStalled(bool),
    /// The wall clock is now this many microseconds ahead of the time that the machine is given.
    ClockSet { ahead: i64 },
    /// A command from the embedding program or an operator.
    Command(C),
}

/// Why a connection could not be opened. Unlike [`OpenError`] it may gain variants.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum OpenFailure {
    Base(OpenError),
    /// A peer of another network without seeds has refused it.
    Stranger(Origin),
    /// The connection was closed without an answer, and [`DialLimits::redials`] forbids another.
    /// This proves no more than [`OpenError::TimedOut`].
    Closed,
}

impl OpenFailure {
    /// The welcome in a response, or the failure that it stands for.
    ///
    /// # Errors
    ///
    /// If the response is a refusal.
    pub fn check(response: Response) -> Result<Welcome, Self> {
        match response {
            Response::Base(Answer::Welcome(welcome)) => Ok(welcome),
            Response::Base(Answer::Refused(refusal)) => Err(OpenError::Refused(refusal).into()),
            Response::Stranger(origin) => Err(Self::Stranger(origin)),
        }
    }

    /// The failure without the details for which [`OpenError`] has no variant.
    pub fn into_error(self) -> OpenError {
        match self {
            Self::Base(error) => error,
            Self::Closed => OpenError::TimedOut,
            Self::Stranger(_) => {
                OpenError::Refused(Refusal { reason: Refused::Network, others: Vec::new() })
            }
        }
    }
}

impl From<OpenError> for OpenFailure {
    fn from(error: OpenError) -> Self {
        Self::Base(error)
    }
}

/// How long and how often one dial tries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct DialLimits {
    /// The timeout for connecting and the answer together.
    pub within: Duration,
    /// The further time for the answer, if the other machine has accepted the connection in time.
    /// A process runs there then.
    pub patience: Duration,
    /// Whether a connection that is closed without an answer is opened again.
    pub redials: bool,
}

impl DialLimits {
    /// The limits for a process that should run, and should answer in this time.
    pub fn within(within: Duration) -> Self {
        Self { within, patience: Duration::ZERO, redials: true }
    }
}

/// An effect that a machine requests. `R` is the type of its replies ([`StateMachine::Reply`]), and
/// `K` that of its durable changes ([`StateMachine::Change`]).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Effect<R, K> {
    /// Open a connection and send a hello. Answered with [`Input::Opened`] or
    /// [`Input::OpenFailed`].
    Open { conn: Conn, to: Addr, hello: Hello, limits: DialLimits },
    /// Answer an incoming connection. If the answer is a refusal, the host then closes the
    /// connection.
    Answer { conn: Conn, answer: Response },
    /// Send a message over an open connection.
    Send { conn: Conn, message: Envelope },
    /// Send one message over several connections. It is encoded once.
    SendMany { conns: Vec<Conn>, message: Envelope },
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
pub type EffectOf<M> = Effect<<M as StateMachine>::Reply, <M as StateMachine>::Change>;

/// The interface through which a host, such as tokio or the simulator, drives a peer or a seed.
pub trait StateMachine {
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

    /// Latest time at which the machine needs [`Input::Tick`]. The host reads it after every input.
    fn wake_at(&self) -> Option<Time>;
}
