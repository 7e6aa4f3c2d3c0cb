//! A running node, and the handles for it. Both are the same for seeds and peers.
//!
//! A handle sends requests to the host's inbox, and waits for the answers. It never touches the
//! machine, so any task of the process may have one.

use std::any::Any;
use std::fmt;
use std::sync::Arc;

use tokio::sync::{Semaphore, mpsc, oneshot};

#[cfg(feature = "durable")]
use super::host::DiskWriter;
use super::host::Host;
use super::inbox::{Hosted, Inbound, Inboxes};
use super::kept_notes::KeepNotes;
use super::listener::Port;
use super::log::NodeLog;
use crate::net::secure::Security;
use crate::proto::base::address::Addr;
#[cfg(feature = "http")]
use crate::proto::base::sorted::SortedMap;
use crate::proto::base::time::Time;
#[cfg(feature = "http")]
use crate::proto::machine::Conn;
use crate::proto::machine::commands::{AboutSeeds, ConfiguredSeeds};
#[cfg(feature = "durable")]
use crate::proto::machine::config::InvalidConfig;
use crate::proto::machine::network::Network;
#[cfg(feature = "durable")]
use crate::storage::{SeedNotesFile, StorageError};
use crate::task::{self, Task};

/// Fallback error message for when the node's task panicked or was aborted.
const ENDED: &str = "the node has stopped by itself; the end of the log says why";

/// Maximum bytes of posted messages that wait to be published.
pub(super) const MAX_POSTED: u32 = 32 << 20;

/// Defines async methods of a handle. Its node gets the same methods, which call the handle's.
macro_rules! also_on_node {
    (
        #[node($node:ident)]
        impl $handle:ident {$(
            $(#[$doc:meta])*
            pub async fn $name:ident(&$this:ident $(, $argument:ident: $kind:ty)* $(,)?) -> $result:ty
            $body:block
        )*}
    ) => {
        impl $handle {$(
            $(#[$doc])*
            pub async fn $name(&$this $(, $argument: $kind)*) -> $result $body
        )*}

        impl $node {$(
            $(#[$doc])*
            pub async fn $name(&self $(, $argument: $kind)*) -> $result {
                self.handle.$name($($argument),*).await
            }
        )*}
    };
}
pub(super) use also_on_node;

type BoxedLook<M> = Box<dyn FnOnce(&M, Time) -> Box<dyn Any + Send> + Send>;

/// The node has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the node has stopped")]
pub struct Stopped;

/// Why a node cannot be started.
///
/// Needs the feature `durable`.
#[cfg(feature = "durable")]
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// Its settings cannot be used.
    #[error(transparent)]
    Config(#[from] InvalidConfig),
    /// Its disk cannot be used.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// An address, the port or the keys of a `Setup` cannot be used, for this reason.
    #[error("{0}")]
    Setup(String),
}

/// The type behind [`PeerHandle`](crate::PeerHandle) and [`SeedHandle`](crate::SeedHandle).
pub struct Handle<M: Hosted> {
    address: Addr,
    /// The one of `inboxes` that this handle uses.
    pub(super) inbox: mpsc::Sender<Inbound<M>>,
    inboxes: Arc<Inboxes<M>>,
    /// The bytes that are left of `MAX_POSTED`.
    pub(super) post_room: Arc<Semaphore>,
    log: NodeLog,
    security: Option<Security>,
}

impl<M: Hosted> Clone for Handle<M> {
    fn clone(&self) -> Self {
        let (inbox, post_room) = (self.inbox.clone(), Arc::clone(&self.post_room));
        Self {
            address: self.address,
            inbox,
            inboxes: Arc::clone(&self.inboxes),
            post_room,
            log: self.log.clone(),
            security: self.security.clone(),
        }
    }
}

impl<M: Hosted> fmt::Debug for Handle<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Handle").field("address", &self.address).finish_non_exhaustive()
    }
}

impl<M: Hosted> Handle<M> {
    /// The address at which the node listens.
    pub fn address(&self) -> Addr {
        self.address
    }

    /// The fingerprints of the node's network keys, that of outgoing connections first. Empty if its
    /// links are not encrypted.
    pub fn key_fingerprints(&self) -> Vec<String> {
        self.security.as_ref().map(Security::fingerprints).unwrap_or_default()
    }

    /// The node's log, for events outside of the node's own task.
    #[cfg(feature = "http")]
    pub(crate) fn log(&self) -> &NodeLog {
        &self.log
    }

    /// A handle whose requests wait for the network's work, and for those of other handles.
    #[cfg(feature = "http")]
    pub(crate) fn for_bulk_work(&self) -> Self {
        Self { inbox: self.inboxes.bulk.clone(), ..self.clone() }
    }

    /// A handle whose requests do not wait for bulk work, as those of a new node's handle.
    #[cfg(feature = "http")]
    pub(crate) fn for_urgent_work(&self) -> Self {
        Self { inbox: self.inboxes.urgent.clone(), ..self.clone() }
    }

    /// Runs a read-only closure on the state machine, between two of its inputs.
    ///
    /// # Errors
    ///
    /// If the node has stopped.
    #[doc(hidden)]
    pub async fn look<T: Send + 'static>(
        &self,
        look: impl FnOnce(&M) -> T + Send + 'static,
    ) -> Result<T, Stopped> {
        self.look_now(|machine, _| look(machine)).await
    }

    /// Like [`Handle::look`]. The closure also gets the machine's time.
    pub(crate) fn look_now<T: Send + 'static>(
        &self,
        look: impl FnOnce(&M, Time) -> T + Send + 'static,
    ) -> impl Future<Output = Result<T, Stopped>> {
        self.look_boxed(Box::new(|machine, now| Box::new(look(machine, now))))
    }

    /// The part of [`Handle::look`] that is compiled once for all closures.
    async fn look_boxed<T: 'static>(&self, look: BoxedLook<M>) -> Result<T, Stopped> {
        let seen =
            self.call(|answer| Inbound::Look(Box::new(|it, now| _ = answer.send(look(it, now)))));
        seen.await?.downcast().map(|seen| *seen).map_err(|_| Stopped)
    }

    /// Sends the host an input that carries a reply channel, and waits for the reply.
    pub(super) fn call<T>(
        &self,
        input: impl FnOnce(oneshot::Sender<T>) -> Inbound<M>,
    ) -> impl Future<Output = Result<T, Stopped>> {
        let (answer, answered) = oneshot::channel();
        self.exchange(input(answer), answered)
    }

    /// The part of [`Handle::call`] that is compiled once for all closures.
    async fn exchange<T>(
        &self,
        input: Inbound<M>,
        answered: oneshot::Receiver<T>,
    ) -> Result<T, Stopped> {
        self.inbox.send(input).await.map_err(|_| Stopped)?;
        answered.await.map_err(|_| Stopped)
    }

    /// Number of bytes in each open connection's send queue.
    ///
    /// # Errors
    ///
    /// If the node has stopped.
    #[cfg(feature = "http")]
    pub(crate) async fn waiting(&self) -> Result<SortedMap<Conn, usize>, Stopped> {
        self.call(Inbound::Waiting).await
    }

    /// Passes a reloaded CONFIG to the node. If its seeds differ from those of the last one, a seed
    /// proposes them.
    ///
    /// # Errors
    ///
    /// If the node has stopped.
    pub async fn configure(&self, read: ConfiguredSeeds) -> Result<(), Stopped> {
        self.tell_of_seeds(AboutSeeds::Config { read, identities: None }).await
    }

    pub(crate) async fn tell_of_seeds(&self, news: AboutSeeds) -> Result<(), Stopped> {
        let tell = Box::new(|_: &mut M::Waiters| Some(news.into()));
        self.inbox.send(Inbound::Ask(tell)).await.map_err(|_| Stopped)
    }

    /// Sends a request, and waits for the answer. `ask` registers the reply channel in `Waiters`,
    /// and returns the command for the machine, if there is one.
    pub(super) async fn ask<T: Send + 'static>(
        &self,
        ask: impl FnOnce(&mut M::Waiters, oneshot::Sender<T>) -> Option<M::Command> + Send + 'static,
    ) -> Result<T, Stopped> {
        self.call(|answer| Inbound::Ask(Box::new(|waiting| ask(waiting, answer)))).await
    }

    /// Runs a closure on the host's `Waiters`, and returns its result.
    pub(super) async fn with_waiters<T: Send + 'static>(
        &self,
        access: impl FnOnce(&mut M::Waiters) -> T + Send + 'static,
    ) -> Result<T, Stopped> {
        self.ask(|waiting, answer| {
            let _ = answer.send(access(waiting));
            None
        })
        .await
    }

    /// Sends a request that has no answer, and waits until the host has taken it.
    pub(super) async fn tell(
        &self,
        tell: impl FnOnce(&mut M::Waiters) -> Option<M::Command> + Send + 'static,
    ) -> Result<(), Stopped> {
        self.ask(|waiting, done| {
            let command = tell(waiting);
            let _ = done.send(());
            command
        })
        .await
    }
}

/// The type behind [`Peer`](crate::Peer) and [`Seed`](crate::Seed).
///
/// If this value is dropped, the node continues until its runtime ends.
pub struct Node<M: Hosted> {
    pub(super) handle: Handle<M>,
    task: Task<Result<(), String>>,
    /// The result of `task`, once it has been awaited.
    outcome: Option<Result<(), String>>,
    /// The task that owns the port, until it has been awaited. The host aborts it when it ends.
    listener: Option<Task<()>>,
}

impl<M: Hosted> fmt::Debug for Node<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("address", &self.handle.address).finish_non_exhaustive()
    }
}

/// The disk writer's two callbacks: one for a durable batch, and one for a disk failure.
#[cfg(feature = "durable")]
pub(super) type DiskReports = (Box<dyn FnMut(u64) + Send>, Box<dyn FnOnce(String) + Send>);

impl<M: Hosted> Node<M> {
    /// Starts a machine on the current tokio runtime.
    pub(super) fn run(machine: M, port: Port, me: Addr, network: Network) -> Self {
        let (host, handle) = Self::prepare(machine, port, me, network, None);
        Self::spawn(host, handle)
    }

    fn spawn(mut host: Host<M>, handle: Handle<M>) -> Self {
        let listener = host.listener_task.take();
        Self { handle, task: task::spawn(host.run()), outcome: None, listener }
    }

    fn prepare(
        machine: M,
        mut port: Port,
        address: Addr,
        network: Network,
        notes: Option<KeepNotes>,
    ) -> (Host<M>, Handle<M>) {
        port.security = port.security.take().map(Security::for_machine);
        let log = NodeLog::new(port.log.clone(), M::ROLE, address);
        let security = port.security.clone();
        let (host, inboxes) = Host::start(machine, port, address, log.clone(), network, notes);
        let post_room = Arc::new(Semaphore::new(MAX_POSTED as usize));
        let (inbox, inboxes) = (inboxes.urgent.clone(), Arc::new(inboxes));
        (host, Handle { address, inbox, inboxes, post_room, log, security })
    }

    /// Like [`Node::run`], but each change is written to disk before the machine is notified that
    /// it is durable.
    ///
    /// # Errors
    ///
    /// If the disk writer cannot be started.
    #[cfg(feature = "durable")]
    pub(super) fn run_durable<K, E>(
        machine: M,
        port: Port,
        me: Addr,
        network: Network,
        notes: Option<SeedNotesFile>,
        start: impl FnOnce(DiskReports) -> Result<K, E>,
    ) -> Result<Self, E>
    where
        K: DiskWriter<M::Change> + 'static,
    {
        let notes = notes.map(|mut file| -> KeepNotes { Box::new(move |it| file.keep(it)) });
        let (mut host, handle) = Self::prepare(machine, port, me, network, notes);
        let (durable, failed) = (handle.inbox.clone(), handle.inbox.clone());
        let writer = start((
            Box::new(move |batch| {
                let _ = durable.blocking_send(Inbound::Durable(batch));
            }),
            Box::new(move |error| {
                let _ = failed.blocking_send(Inbound::DiskFailed(error));
            }),
        ))?;
        host.writer = Some(Box::new(writer));
        Ok(Self::spawn(host, handle))
    }

    /// The address at which the node listens.
    pub fn address(&self) -> Addr {
        self.handle.address
    }

    /// The fingerprints of the node's network keys, that of outgoing connections first. Empty if its
    /// links are not encrypted.
    pub fn key_fingerprints(&self) -> Vec<String> {
        self.handle.key_fingerprints()
    }

    /// A handle, which queries the node from any task.
    pub fn handle(&self) -> Handle<M> {
        self.handle.clone()
    }

    /// As `Handle::look`.
    #[doc(hidden)]
    pub async fn look<T: Send + 'static>(
        &self,
        look: impl FnOnce(&M) -> T + Send + 'static,
    ) -> Result<T, Stopped> {
        self.handle.look(look).await
    }

    /// As [`Handle::configure`].
    ///
    /// # Errors
    ///
    /// If the node has stopped.
    pub async fn configure(&self, read: ConfiguredSeeds) -> Result<(), Stopped> {
        self.handle.configure(read).await
    }

    /// Sends the stop command, and waits until the node has ended. Returns the reason if it has failed.
    pub(crate) async fn end(mut self) -> Result<(), String> {
        let stop = Box::new(|waiting: &mut M::Waiters| Some(M::stop(waiting)));
        let _ = self.handle.inbox.send(Inbound::Ask(stop)).await;
        self.ended().await
    }

    /// Ends the node without notice to others, but with all its writes on disk. Returns what `look` reads
    /// from its last state, or None if it had ended by itself.
    #[cfg(feature = "programs")]
    pub(crate) async fn halt<T: Send + 'static>(
        mut self,
        look: impl FnOnce(&M) -> T + Send + 'static,
    ) -> Result<Option<T>, String> {
        let seen = |answer: oneshot::Sender<T>| {
            Inbound::Halt(Box::new(|machine, _| _ = answer.send(look(machine))))
        };
        let seen = self.handle.call(seen).await.ok();
        self.ended().await.map(|()| seen)
    }

    /// Ends the node at once, as a crash would. Other processes are not notified.
    pub fn kill(self) {
        self.task.abort();
    }

    /// As [`kill`](Self::kill), and waits until the port and the data directory are free.
    pub async fn kill_and_wait(mut self) {
        self.task.abort();
        let _ = self.ended().await;
    }

    /// As [`ended`](Self::ended), with an error that `?` converts to any common error type.
    ///
    /// # Errors
    ///
    /// The reason, if it has failed.
    pub async fn wait(&mut self) -> std::io::Result<()> {
        self.ended().await.map_err(std::io::Error::other)
    }

    /// Waits until the node has ended by itself. A seed does that when it is no longer in the seed
    /// list. Afterwards the port is free. Further calls return the same result. [`wait`](Self::wait) is the
    /// same with an error that implements `Error`, as anyhow needs.
    ///
    /// # Errors
    ///
    /// The reason, if it has failed.
    pub async fn ended(&mut self) -> Result<(), String> {
        let outcome = match &self.outcome {
            Some(outcome) => outcome.clone(),
            None => (&mut self.task).await.unwrap_or_else(|_| Err(ENDED.to_owned())),
        };
        self.outcome = Some(outcome.clone());
        if let Some(listener) = &mut self.listener {
            let _ = listener.await;
            self.listener = None;
        }
        outcome
    }
}
