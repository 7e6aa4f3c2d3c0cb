//! The released interface of a machine. Its messages are those of protocol version 10.
//!
//! `hosted` implements it for the two machines.

use std::time::Duration;

use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;
use crate::proto::machine::event::Event;
use crate::proto::machine::{Conn, DiskRoom, OpenError};
use crate::proto::message::{Answer, Hello, Message, Welcome};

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
