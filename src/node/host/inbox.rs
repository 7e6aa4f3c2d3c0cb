//! The inbox of a host: the inputs from its connections, from its disk, and from the handles in
//! this process. [`Hosted`] is the trait of a machine that takes them.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};

use super::connection_limits::ConnectionSlots;
use super::log::HostLog;
use crate::clock::Clock;
use crate::net::handshake::Established;
use crate::proto::base::time::Time;
use crate::proto::machine::Conn;
use crate::proto::machine::commands::AboutSeeds;
use crate::proto::machine::interface::{OpenFailure, StateMachine};
use crate::proto::machine::network::Network;
use crate::proto::message::{Envelope, Hello, Role, Welcome};

/// The sending ends of a host's two inboxes.
pub(crate) struct Inboxes<M: Hosted> {
    /// For the network, the disk, claims, and the program that has the node in its process.
    pub urgent: mpsc::Sender<Inbound<M>>,
    /// For the requests of HTTP clients, which may be thousands. They get only a moment of each
    /// turn.
    #[cfg_attr(not(feature = "http"), allow(dead_code))]
    pub bulk: mpsc::Sender<Inbound<M>>,
}

/// An input for the host of a machine.
pub(crate) enum Inbound<M: Hosted> {
    /// Another process has connected, and has sent its hello.
    Incoming { opened: Established, hello: Hello, slots: ConnectionSlots },
    /// An attempt to open a connection is over.
    Dialled { conn: Conn, result: Result<(Established, Welcome), OpenFailure> },
    /// Messages have arrived over a connection. Its reader may deliver one more batch once `permit`
    /// is dropped.
    Messages { conn: Conn, messages: Vec<Envelope>, permit: OwnedSemaphorePermit },
    /// Bytes of a message have arrived over a connection, but not the whole message.
    Arriving { conn: Conn, bytes: usize },
    /// A connection has ended.
    Closed { conn: Conn, reason: Option<String> },
    /// A connection that was blocked accepts bytes again.
    Writable { conn: Conn },
    /// The network keys have changed.
    KeysChanged,
    /// The time is over in which the other sides of these connections had to prove a network key.
    ProofsDue(Vec<Conn>),
    /// A request from this process.
    Ask(AskFn<M>),
    /// A function that reads the machine between two inputs.
    Look(LookFn<M>),
    /// A function that reads the machine and changes `Waiters`, with no input between the two.
    Visit(VisitFn<M>),
    /// A function that reads the machine after each turn, until it returns true.
    Until(UntilFn<M>),
    /// A function that reads the machine after its last input.
    #[cfg_attr(not(feature = "programs"), allow(dead_code))]
    LastLook(LookFn<M>),
    /// Ends the node without notice to others.
    #[cfg_attr(not(feature = "programs"), allow(dead_code))]
    Halt,
    /// A request for the size in bytes of each connection's send queue.
    #[cfg_attr(not(feature = "http"), allow(dead_code))] // only the HTTP API sends this
    Waiting(oneshot::Sender<BTreeMap<Conn, usize>>),
    /// All batches up to this one are on disk.
    #[cfg_attr(not(feature = "durable"), allow(dead_code))] // only the disk writer sends this
    Durable(u64),
    /// The write of one of the keeper's files has ended.
    FileWritten { index: usize, is_written: bool },
    /// The disk failed.
    #[cfg_attr(not(feature = "durable"), allow(dead_code))]
    DiskFailed(String),
}

/// A closure that registers its caller in `Waiters` and returns the command for the machine. It
/// cannot touch the machine, and returns None if it only updates `Waiters`, as when subscribing.
pub(crate) type AskFn<M> =
    Box<dyn FnOnce(&mut <M as Hosted>::Waiters) -> Option<<M as StateMachine>::Command> + Send>;

/// A function that reads a machine at the given time.
pub(crate) type LookFn<M> = Box<dyn FnOnce(&M, Time) + Send>;

/// A function that reads a machine at the given time, and may change its `Waiters`.
pub(crate) type VisitFn<M> = Box<dyn FnOnce(&M, &mut <M as Hosted>::Waiters, Time) + Send>;

/// A function that checks a caller's condition. It returns true once the condition holds or the
/// caller has given up.
pub(crate) type UntilFn<M> = Box<dyn FnMut(&M) -> bool + Send>;

/// A machine that a host can run, with everything that the host needs in addition to
/// [`StateMachine`]. Only the two machines of this crate implement it. Its module is private, so
/// that no other crate can.
pub trait Hosted:
    StateMachine<Command: Send + From<AboutSeeds>, Reply: Send, Change: Send> + Send + 'static
{
    /// The role of the process.
    const ROLE: Role;

    /// In-process callers waiting for replies, and event subscribers.
    type Waiters: Default + Send + 'static;

    /// The command that ends the machine.
    fn stop(waiting: &mut Self::Waiters) -> Self::Command;

    fn network(&self) -> &Network;

    /// The silence after which a member is suspected.
    fn suspect_timeout(&self) -> Duration;

    /// The time at which the callers need a turn, if the machine has none earlier.
    fn wake_for_callers(_waiting: &Self::Waiters, _now: Time) -> Option<Time> {
        None
    }

    /// Takes the first command that has waited for room, if the machine has that now.
    fn take_deferred(&self, _waiting: &mut Self::Waiters, _now: Time) -> Option<Self::Command> {
        None
    }

    /// The command that the machine needs before a caller reads it, so that it shows all that the
    /// callers have done.
    fn before_look(&self) -> Option<Self::Command> {
        None
    }

    /// Called after each turn.
    fn end_turn(&self, _waiting: &mut Self::Waiters, _log: &mut HostLog, _now: Time) {}

    /// Passes a reply to the caller that waits for it. Log lines about the same event are written
    /// first.
    fn on_reply(waiting: &mut Self::Waiters, log: &mut HostLog, clock: Clock, reply: Self::Reply);
}
