//! A running node, and the handles for it. Both are the same for seeds and peers.
//!
//! A handle sends requests to the host's inbox, and waits for the answers. It never touches the
//! machine, so any task of the process may have one.

use std::any::Any;
#[cfg(feature = "http")]
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::runtime;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::JoinHandle;

use crate::net::secure::Security;
use crate::node::host::Host;
use crate::node::host::disk::Heir;
#[cfg(feature = "durable")]
use crate::node::host::disk::{DiskReports, DiskWriter};
use crate::node::host::inbox::{Hosted, Inbound, Inboxes};
use crate::node::host::keeper::KeptFile;
use crate::node::host::kept_files::{self, KeepNotes};
use crate::node::host::listener::Port;
use crate::node::host::log::NodeLog;
use crate::node::host::place::Place;
use crate::node::host::platform::Platform;
use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;
#[cfg(feature = "http")]
use crate::proto::machine::Conn;
use crate::proto::machine::RequestId;
use crate::proto::machine::config::InvalidConfig;
use crate::proto::machine::network::Network;
#[cfg(feature = "durable")]
use crate::storage::{GivenSeedsFile, SeedNotesFile, StorageError};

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

/// Why a node failed to start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The settings are invalid.
    #[error(transparent)]
    Config(#[from] InvalidConfig),
    /// The node's disk cannot be used. Requires the `durable` feature.
    #[cfg(feature = "durable")]
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// An address, the port or the keys of a `Setup` cannot be used. Contains the reason.
    #[error("{0}")]
    Setup(String),
}

/// A node that has all its state. It starts on the port that it is given.
pub(crate) type Loaded<M> = Box<dyn FnOnce(Port) -> Result<Node<M>, StartError> + Send>;

/// The type behind [`PeerHandle`](crate::PeerHandle) and [`SeedHandle`](crate::SeedHandle).
pub struct Handle<M: Hosted> {
    address: Addr,
    /// The one of `inboxes` that this handle uses.
    pub(in crate::node) inbox: mpsc::Sender<Inbound<M>>,
    shared: Arc<Shared<M>>,
    /// Whether its claims, messages, requests and changes of tags wait for earlier writes.
    pub(in crate::node) is_ordered: bool,
}

/// The parts that all handles of a node have in common.
struct Shared<M: Hosted> {
    #[cfg_attr(not(feature = "http"), allow(dead_code))]
    inboxes: Inboxes<M>,
    /// The bytes that are left of `MAX_POSTED`.
    post_room: Arc<Semaphore>,
    /// The number of the last direct request.
    calls_made: AtomicU64,
    log: NodeLog,
    security: Option<Security>,
    #[cfg(feature = "durable")]
    given_seeds: Option<Arc<GivenSeedsFile>>,
    place: Option<Place>,
    platform: Platform,
    /// The runtime of the node. A caller may be on any thread.
    runtime: runtime::Handle,
}

impl<M: Hosted> Clone for Handle<M> {
    fn clone(&self) -> Self {
        Self {
            address: self.address,
            inbox: self.inbox.clone(),
            shared: Arc::clone(&self.shared),
            is_ordered: self.is_ordered,
        }
    }
}

impl<M: Hosted> fmt::Debug for Handle<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Handle").field("address", &self.address).finish_non_exhaustive()
    }
}

impl<M: Hosted> Handle<M> {
    /// Returns the node's advertised address, which other nodes connect to.
    pub fn address(&self) -> Addr {
        self.address
    }

    /// Returns the fingerprints of the node's network keys, starting with the key for outgoing
    /// connections. Empty if its links are not encrypted.
    pub fn key_fingerprints(&self) -> Vec<String> {
        self.security().map(Security::fingerprints).unwrap_or_default()
    }

    /// The node's log, for events outside of the node's own task.
    pub(crate) fn log(&self) -> &NodeLog {
        &self.shared.log
    }

    pub(in crate::node) fn security(&self) -> Option<&Security> {
        self.shared.security.as_ref()
    }

    #[cfg(feature = "durable")]
    pub(in crate::node) fn given_seeds(&self) -> Option<Arc<GivenSeedsFile>> {
        self.shared.given_seeds.clone()
    }

    pub(crate) fn platform(&self) -> &Platform {
        &self.shared.platform
    }

    /// The bytes that are left of `MAX_POSTED`.
    pub(super) fn post_room(&self) -> Arc<Semaphore> {
        Arc::clone(&self.shared.post_room)
    }

    /// Numbers a direct request. The caller needs the number before the host has the request, to
    /// cancel it.
    pub(super) fn next_call(&self) -> RequestId {
        RequestId(self.shared.calls_made.fetch_add(1, Ordering::Relaxed) + 1)
    }

    /// Runs a task on the node's runtime.
    pub(in crate::node) fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.shared.runtime.spawn(task)
    }

    /// Does work that may block or take long, on a thread that runs no task.
    pub(in crate::node) async fn unblock<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Stopped> {
        let platform = self.platform().clone();
        let done = self.spawn(async move { platform.unblock(work).await });
        done.await.and_then(|result| result).map_err(|_| Stopped)
    }

    /// A handle whose requests wait for the network's work, and for those of other handles.
    #[cfg(feature = "http")]
    pub(crate) fn for_bulk_work(&self) -> Self {
        Self { inbox: self.shared.inboxes.bulk.clone(), ..self.clone() }
    }

    /// A handle whose requests do not wait for bulk work, as those of a new node's handle.
    #[cfg(feature = "http")]
    pub(crate) fn for_urgent_work(&self) -> Self {
        Self { inbox: self.shared.inboxes.urgent.clone(), ..self.clone() }
    }

    /// Waits until the node has ended.
    #[cfg(feature = "http")]
    pub(crate) async fn stopped(self) {
        self.inbox.closed().await;
    }

    /// Runs a read-only closure on the state machine, between two of its inputs.
    ///
    /// # Errors
    ///
    /// If the node has stopped.
    pub(crate) async fn look<T: Send + 'static>(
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
        let seen = self.call(|answer| {
            Inbound::Look(Box::new(|machine, now| _ = answer.send(look(machine, now))))
        });
        seen.await?.downcast().map(|seen| *seen).map_err(|_| Stopped)
    }

    /// Sends the host an input that carries a reply channel, and waits for the reply.
    pub(in crate::node) fn call<T>(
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
    pub(crate) async fn waiting(&self) -> Result<BTreeMap<Conn, usize>, Stopped> {
        self.call(Inbound::Waiting).await
    }

    /// Runs a closure on the machine and the host's `Waiters`, and returns its result.
    pub(in crate::node) async fn with_machine<T: Send + 'static>(
        &self,
        visit: impl FnOnce(&M, &mut M::Waiters, Time) -> T + Send + 'static,
    ) -> Result<T, Stopped> {
        self.call(|answer| {
            Inbound::Visit(Box::new(|machine, waiting, now| {
                _ = answer.send(visit(machine, waiting, now))
            }))
        })
        .await
    }

    /// Waits until a condition holds between two turns of the machine.
    pub(crate) async fn until(&self, holds: fn(&M) -> bool) -> Result<(), Stopped> {
        self.call(|answer| {
            let mut answer = Some(answer);
            Inbound::Until(Box::new(move |machine| {
                // A caller that has given up ends the wait too.
                if let Some(answer) = answer.take_if(|caller| caller.is_closed() || holds(machine))
                {
                    let _ = answer.send(());
                }
                answer.is_none()
            }))
        })
        .await
    }

    /// Sends a request from a place that cannot wait, such as `drop`. It is sent at once if the
    /// inbox has room, so that the caller's next request does not overtake it.
    pub(in crate::node) fn post(
        &self,
        ask: impl FnOnce(&mut M::Waiters) -> Option<M::Command> + Send + 'static,
    ) {
        if let Err(TrySendError::Full(input)) = self.inbox.try_send(Inbound::Ask(Box::new(ask))) {
            let inbox = self.inbox.clone();
            self.spawn(async move { inbox.send(input).await.is_ok() });
        }
    }

    /// Sends a request, and waits for the answer. `ask` registers the reply channel in `Waiters`,
    /// and returns the command for the machine, if there is one.
    pub(in crate::node) async fn ask<T: Send + 'static>(
        &self,
        ask: impl FnOnce(&mut M::Waiters, oneshot::Sender<T>) -> Option<M::Command> + Send + 'static,
    ) -> Result<T, Stopped> {
        self.call(|answer| Inbound::Ask(Box::new(|waiting| ask(waiting, answer)))).await
    }

    /// Runs a closure on the host's `Waiters`, and returns its result.
    pub(in crate::node) async fn with_waiters<T: Send + 'static>(
        &self,
        access: impl FnOnce(&mut M::Waiters) -> T + Send + 'static,
    ) -> Result<T, Stopped> {
        self.ask(|waiting, answer| {
            let _ = answer.send(access(waiting));
            None
        })
        .await
    }

    /// Sends a request that has no answer, and waits until the host has taken it. The host runs
    /// `prepare` on its `Waiters`, and passes the resulting command, if any, to the machine.
    pub(in crate::node) async fn command(
        &self,
        prepare: impl FnOnce(&mut M::Waiters) -> Option<M::Command> + Send + 'static,
    ) -> Result<(), Stopped> {
        self.ask(|waiting, done| {
            let command = prepare(waiting);
            let _ = done.send(());
            command
        })
        .await
    }
}

/// The type behind [`Peer`](crate::Peer) and [`Seed`](crate::Seed).
///
/// Dropping this value does not stop the node, which runs until its runtime shuts down.
pub struct Node<M: Hosted> {
    pub(in crate::node) handle: Handle<M>,
    task: JoinHandle<Result<(), String>>,
    /// The result of `task`, once it has been awaited.
    outcome: Option<Result<(), String>>,
    /// The task that owns the port, until it has been awaited. The host aborts it when it ends.
    listener: Option<JoinHandle<()>>,
    heir: Heir,
}

impl<M: Hosted> fmt::Debug for Node<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("address", &self.handle.address).finish_non_exhaustive()
    }
}

impl<M: Hosted> Node<M> {
    /// Starts a machine on the current tokio runtime.
    pub(in crate::node) fn run(machine: M, port: Port, me: Addr, network: Network) -> Self {
        let (host, handle) = Self::prepare(machine, port, me, network, None, Vec::new());
        Self::spawn(host, handle)
    }

    /// Runs a prepared host in a task.
    fn spawn(mut host: Host<M>, handle: Handle<M>) -> Self {
        let listener = host.listener_task.take();
        let heir = host.heir.clone();
        let task = tokio::spawn(host.run());
        handle.platform().set_running(task.abort_handle());
        Self { handle, task, outcome: None, listener, heir }
    }

    /// Makes the host of a machine, and the first handle for it. The host listens at once, but runs
    /// the machine only when the caller awaits its `run`. `notes` writes the file with the seed
    /// lists that the node knows, and the seeds' last addresses. `files` are the other small files
    /// that follow the machine's state.
    fn prepare(
        machine: M,
        mut port: Port,
        address: Addr,
        network: Network,
        notes: Option<KeepNotes>,
        files: Vec<KeptFile<M>>,
    ) -> (Host<M>, Handle<M>) {
        // The machine checks the identities of seeds itself, so the handshake does not.
        port.security = port.security.take().map(Security::for_machine);

        // The host takes the port, so first get the parts that the handles need. `place` is the
        // lock by which a later start with the same data directory or port waits for this node's
        // stop.
        let log = NodeLog::new(port.log.clone(), M::ROLE, address);
        let security = port.security.clone();
        let platform = port.platform.clone();
        #[cfg(feature = "durable")]
        let given_seeds = port.given_seeds.take();
        let place = port.place.take();

        // The notes come first, because a stop writes the files in this order and may run out of
        // time.
        let files =
            kept_files::seed_notes(security.clone(), notes).into_iter().chain(files).collect();
        let (host, inboxes) = Host::start(machine, port, address, log.clone(), network, files);

        let inbox = inboxes.urgent.clone();
        let shared = Shared {
            inboxes,
            post_room: Arc::new(Semaphore::new(MAX_POSTED as usize)),
            calls_made: AtomicU64::new(0),
            log,
            security,
            #[cfg(feature = "durable")]
            given_seeds,
            place,
            platform,
            runtime: runtime::Handle::current(),
        };

        // By default, the claims, messages and requests of a handle wait for earlier writes.
        (host, Handle { address, inbox, shared: Arc::new(shared), is_ordered: true })
    }

    /// Like [`Node::run`], but each change is written to disk before the machine is notified that
    /// it is durable.
    ///
    /// # Errors
    ///
    /// If the disk writer cannot be started.
    #[cfg(feature = "durable")]
    pub(in crate::node) fn run_durable(
        machine: M,
        port: Port,
        me: Addr,
        network: Network,
        notes: Option<SeedNotesFile>,
        files: Vec<KeptFile<M>>,
        start: impl FnOnce(DiskReports) -> Result<Box<dyn DiskWriter<M::Change>>, StorageError>,
    ) -> Result<Self, StorageError> {
        let notes = notes.map(|mut file| -> KeepNotes { Box::new(move |notes| file.keep(notes)) });
        let (mut host, handle) = Self::prepare(machine, port, me, network, notes, files);

        // The writer has a thread of its own, which may block while the inbox is full.
        let durable_inbox = handle.inbox.clone();
        let failed_inbox = handle.inbox.clone();
        let writer = start(DiskReports {
            durable: Box::new(move |batch| {
                let _ = durable_inbox.blocking_send(Inbound::Durable(batch));
            }),
            failed: Box::new(move |error| {
                let _ = failed_inbox.blocking_send(Inbound::DiskFailed(error));
            }),
        })?;

        host.writer = Some(writer);
        Ok(Self::spawn(host, handle))
    }

    /// Returns the node's advertised address, which other nodes connect to.
    pub fn address(&self) -> Addr {
        self.handle.address
    }

    /// Returns the fingerprints of the node's network keys, starting with the key for outgoing
    /// connections. Empty if its links are not encrypted.
    pub fn key_fingerprints(&self) -> Vec<String> {
        self.handle.key_fingerprints()
    }

    /// Returns a handle for using the node from any task.
    pub fn handle(&self) -> Handle<M> {
        self.handle.clone()
    }

    /// Sends the stop command, and waits until the node has ended. Returns the reason if it has
    /// failed.
    pub(crate) async fn end(self) -> Result<(), String> {
        self.handle.post(|waiting| Some(M::stop(waiting)));
        self.ending(async {}).await
    }

    /// Waits for the end of a node that has got the command to stop, and then for `closed`. A task
    /// does that, and holds the lock of the node's place. So a start in the same place waits too,
    /// even if this caller gives up.
    pub(in crate::node) fn ending<F: Future<Output = ()> + Send + 'static>(
        mut self,
        closed: F,
    ) -> impl Future<Output = Result<(), String>> + use<M, F> {
        let guard = self.handle.shared.place.as_ref().and_then(Place::try_lock);
        let task = self.handle().spawn(async move {
            let outcome = self.ended().await;
            drop(self);
            closed.await;
            drop(guard);
            outcome
        });
        async { task.await.unwrap_or_else(|_| Err(ENDED.to_owned())) }
    }

    /// Ends the node without notice to others, but with all its writes on disk.
    #[cfg(feature = "programs")]
    pub(crate) async fn halt(mut self) -> Result<(), String> {
        let _ = self.handle.inbox.send(Inbound::Halt).await;
        self.ended().await
    }

    /// Reads the machine after its last input. The receiver gets nothing if the node has ended
    /// already.
    #[cfg(feature = "programs")]
    pub(crate) async fn look_at_end<T: Send + 'static>(
        &self,
        look: impl FnOnce(&M) -> T + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (answer, seen) = oneshot::channel();
        let input = Inbound::LastLook(Box::new(|machine, _| _ = answer.send(look(machine))));
        let _ = self.handle.inbox.send(input).await;
        seen
    }

    /// Stops the node immediately, as if it had crashed. Other processes are not notified.
    pub fn kill(self) {
        self.task.abort();
    }

    /// Like [`kill`](Self::kill), but also waits until the port and the data directory are free.
    pub async fn kill_and_wait(self) {
        let writer = self.heir.ask_for_writer();
        let platform = self.handle.platform().clone();
        self.task.abort();

        // Dropping the disk writer waits for the disk, so that is done on a thread that may block.
        let closed = async move {
            // If the host has left no writer, this ends when the node is dropped.
            if let Ok(writer) = writer.await {
                let _ = platform.unblock(|| drop(writer)).await;
            }
        };
        let _ = self.ending(closed).await;
    }

    /// Like [`ended`](Self::ended), but with an error that `?` converts to any common error type.
    ///
    /// # Errors
    ///
    /// Returns the reason if the node failed.
    pub async fn wait(&mut self) -> std::io::Result<()> {
        self.ended().await.map_err(std::io::Error::other)
    }

    /// Waits until the node stops on its own, as a seed does when it is no longer in the seed list.
    /// The port is then free. Later calls return the same result. [`wait`](Self::wait) does the
    /// same, but its error implements `Error`, which anyhow requires.
    ///
    /// # Errors
    ///
    /// Returns the reason if the node failed.
    pub async fn ended(&mut self) -> Result<(), String> {
        let outcome = match &self.outcome {
            Some(outcome) => outcome.clone(),
            None => (&mut self.task).await.unwrap_or_else(|_| Err(ENDED.to_owned())),
        };
        self.outcome = Some(outcome.clone());

        // The port is free only once the listener's task has ended.
        if let Some(listener) = &mut self.listener {
            let _ = listener.await;
            self.listener = None;
        }
        outcome
    }
}
