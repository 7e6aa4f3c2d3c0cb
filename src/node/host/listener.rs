//! Accepts connections, and reads the hello of each.
//!
//! The number of connections without a hello is limited. When the limit is reached, the connection
//! that has been silent for longest is closed. Otherwise idle connections could lock out all other
//! callers. Then a probe would fail, and a living peer would be voted dead.
//!
//! One port may serve links and another protocol, such as HTTP. A link begins with the length of
//! its hello, whose first byte is 0. No text protocol begins with that byte.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;
use tokio::time::Instant;

use super::connection_limits::{Caller, ConnectionCounter, ConnectionSlots};
use super::inbox::{Hosted, Inbound};
use super::log::{Log, NodeLog};
use super::place::Place;
use super::platform::Platform;
use crate::logging::Sink;
use crate::net::handshake::{self, AcceptError, Established};
use crate::net::secure::Security;
use crate::net::stream::Stream;
use crate::net::transport::Listener;
use crate::proto::base::address::Addr;
use crate::proto::base::limits::Limit;
use crate::proto::base::mutex::lock;
use crate::proto::machine::event::Severity;
use crate::proto::machine::log_dedup::LogDedup;
use crate::proto::machine::network::Network;
use crate::proto::message::{Hello, Purpose, Role};
#[cfg(feature = "durable")]
use crate::storage::GivenSeedsFile;

/// Maximum number of connections whose hello has not arrived. It is low, because such a connection
/// costs an attacker nothing. An honest caller sends its hello within a round trip.
const MAX_HALF_OPEN: usize = 512;
/// Number of connections after which the listener lets their tasks run. In a burst they would
/// otherwise fill `MAX_HALF_OPEN` unread, and callers that have sent their hello would be closed as
/// silent.
const ACCEPTED_AT_ONCE: u64 = 16;
/// Maximum number of open connections from one address, excluding probes. A test may run a thousand
/// peers on one machine, and they have to fit.
const MAX_CONNECTIONS_PER_ADDRESS: usize = 4_096;
/// Maximum number of open connections per identity, excluding probes. A remote process normally
/// needs one link or session. It opens some short extra sessions while checking many suspected
/// deaths.
const MAX_CONNECTIONS_PER_IDENTITY: usize = 64;
/// Maximum number of open connections in total. Further ones are closed, except probes. It equals
/// `MAX_MEMBERS_PER_SOURCE`, because each member has one connection to each seed.
const MAX_CONNECTIONS: usize = 16_384;
/// Minimum interval between log lines about running out of file descriptors. The shortage usually
/// persists, so more lines would add nothing.
const ACCEPT_ERROR_INTERVAL: Duration = Duration::from_secs(60);
/// Pause before the next attempt to accept when the system has no more file descriptors.
const ACCEPT_RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Maximum log lines per second about failed connections. Further lines are only counted.
const LINES_A_SECOND: u32 = 500;

/// Maximum number of connections of HTTP clients. Each takes a descriptor and some memory, and
/// clients keep them open for later requests. A shared port queues as many, so that a burst loses
/// none that the server would take.
pub(crate) const MAX_CLIENTS: usize = 8_192;

/// The maximum numbers of connections that a node accepts. A probe is always accepted. It only
/// checks whether this process runs, and ends with the answer.
#[derive(Clone, Copy, Debug)]
pub(in crate::node) struct MaxConnections {
    pub of_address: usize,
    pub of_identity: usize,
    pub in_all: usize,
}

const LIMITS: MaxConnections = MaxConnections {
    of_address: MAX_CONNECTIONS_PER_ADDRESS,
    of_identity: MAX_CONNECTIONS_PER_IDENTITY,
    in_all: MAX_CONNECTIONS,
};

/// The port that a node listens on, for [`Setup::on`](crate::Setup::on).
#[derive(Debug)]
pub struct Port {
    listener: Listener,
    pub(crate) platform: Platform,
    /// On a shared port, the queue for the connections that are not links.
    other: Option<mpsc::Sender<TcpStream>>,
    pub(crate) security: Option<Security>,
    pub(crate) log: Log,
    pub(in crate::node) most: MaxConnections,
    /// Keeps the list of `set_seeds`, if the node was started by a `Setup` with a data directory.
    #[cfg(feature = "durable")]
    pub(crate) given_seeds: Option<Arc<GivenSeedsFile>>,
    /// The lock that a `Setup` takes before it starts a node in this place.
    pub(crate) place: Option<Place>,
}

impl From<TcpListener> for Port {
    /// A port for links alone. Its node logs to the logger of the process.
    fn from(listener: TcpListener) -> Self {
        Self::on(Platform::default(), Listener::Tcp(listener))
    }
}

impl Port {
    pub(crate) fn on(platform: Platform, listener: Listener) -> Self {
        let log = Log { clock: platform.clock(), ..Log::default() };
        Self {
            listener,
            platform,
            other: None,
            security: None,
            log,
            most: LIMITS,
            #[cfg(feature = "durable")]
            given_seeds: None,
            place: None,
        }
    }

    pub(crate) fn local_addr(&self) -> std::io::Result<std::net::SocketAddr> {
        match &self.listener {
            Listener::Tcp(listener) => listener.local_addr(),
            Listener::Memory(_) => Err(std::io::ErrorKind::Unsupported.into()),
        }
    }

    /// Writes the node's log to this sink instead of the global logger. The sink also receives the
    /// events that contain message payloads.
    #[must_use]
    pub fn with_sink(mut self, sink: Arc<dyn Sink>) -> Self {
        self.log.sink = sink;
        self
    }

    /// Creates a port that links share with another protocol. Connections are told apart by their
    /// first bytes, and the receiver yields those that are not links.
    pub fn shared(listener: TcpListener) -> (Self, mpsc::Receiver<TcpStream>) {
        let (other, streams) = mpsc::channel(MAX_CLIENTS);
        (Self { other: Some(other), ..Self::from(listener) }, streams)
    }

    /// The same port once more. It stays bound until both are dropped.
    #[cfg(feature = "programs")]
    pub(crate) fn try_clone(&self) -> std::io::Result<Self> {
        let copy = Self::on(self.platform.clone(), Listener::Tcp(self.copy_of_socket()?));
        Ok(Self {
            other: self.other.clone(),
            security: self.security.clone(),
            log: self.log.clone(),
            most: self.most,
            ..copy
        })
    }

    #[cfg(feature = "programs")]
    fn copy_of_socket(&self) -> std::io::Result<TcpListener> {
        let Listener::Tcp(listener) = &self.listener else {
            return Err(std::io::ErrorKind::Unsupported.into());
        };
        let copy = socket2::SockRef::from(listener).try_clone()?;
        copy.set_nonblocking(true)?;
        TcpListener::from_std(copy.into())
    }

    /// Lets the other protocol of a shared port, such as HTTP, be served while the node is still
    /// starting. The future accepts connections, and passes those of that protocol to its server.
    /// Connections from other nodes are closed, and their callers dial again. Drop the future once
    /// the node has started.
    #[cfg(feature = "programs")]
    pub(crate) fn pass_on_others(&self) -> std::io::Result<impl Future<Output = ()> + use<>> {
        let listener = self.copy_of_socket()?;
        let other = self.other.clone();
        // Limits the connections whose first byte has not arrived.
        let slots = Arc::new(tokio::sync::Semaphore::new(MAX_HALF_OPEN));

        Ok(async move {
            while let Ok(slot) = Arc::clone(&slots).acquire_owned().await {
                let Ok((stream, _)) = listener.accept().await else {
                    tokio::time::sleep(ACCEPT_RETRY_PAUSE).await;
                    continue;
                };
                // `other` is None if the port is not shared. Then each connection is a link. The
                // pause limits the rate at which those are accepted only to be closed.
                let Some(other) = other.clone() else {
                    drop(stream);
                    tokio::time::sleep(ACCEPT_RETRY_PAUSE).await;
                    continue;
                };

                tokio::spawn(async move {
                    if !handshake::is_link(&stream).await {
                        let _ = other.send(stream).await;
                    }
                    drop(slot);
                });
            }
        })
    }
}

/// Failed attempts to accept.
#[derive(Debug, Default)]
struct AcceptFailures {
    logged_at: Option<Instant>,
    /// Number of failures since then.
    unlogged: u64,
}

impl AcceptFailures {
    /// Counts one more failure. Returns the line to log, if it is time for one.
    fn count(&mut self, now: Instant, error: &std::io::Error) -> Option<String> {
        self.unlogged += 1;
        if self.logged_at.is_some_and(|at| now.duration_since(at) < ACCEPT_ERROR_INTERVAL) {
            return None;
        }

        self.logged_at = Some(now);
        let times = std::mem::take(&mut self.unlogged);
        Some(format!("{error}; attempts={times} since this was last said; raise ulimit -n"))
    }
}

/// Counts log lines against `LINES_A_SECOND`.
#[derive(Debug)]
struct LineBudget {
    second_began: Instant,
    /// Number of lines in the present second.
    lines: u32,
    /// Number of lines that were left out since the last logged one.
    left_out: u64,
}

/// Logs connections that have failed, with a limited number of lines a second.
#[derive(Debug)]
struct RefusalLog {
    log: NodeLog,
    budget: Mutex<LineBudget>,
    recently_logged: Mutex<LogDedup>,
}

impl RefusalLog {
    fn new(log: NodeLog) -> Self {
        let budget = LineBudget { second_began: Instant::now(), lines: 0, left_out: 0 };
        Self { log, budget: Mutex::new(budget), recently_logged: Mutex::default() }
    }

    /// The severity of this text about `from`: a warning, or a debug line if it was logged in the
    /// last minute.
    fn warn_unless_repeated(&self, what: &'static str, from: Addr, words: &str) -> Severity {
        let is_new =
            lock(&self.recently_logged).should_log(self.log.clock().now(), what, from, words);
        if is_new { Severity::Warn } else { Severity::Debug }
    }

    /// Logs why a connection from this address was closed during its handshake. A refusal is a
    /// warning once a minute for each caller, and otherwise a debug line. A caller that has not
    /// sent its listen address is tracked by IP, because its source port changes.
    fn log_refusal(&self, from: Addr, error: &AcceptError) {
        let host = Addr::from(SocketAddr::new(from.ip(), 0));
        match error {
            AcceptError::Refused(refused, caller) => {
                // Only the last text of each subject is remembered, so the reason itself is the
                // subject here. Otherwise callers on one host with alternating reasons would cause
                // a warning every time.
                let reason = refused.words();
                let severity = self.warn_unless_repeated(reason, caller.unwrap_or(host), "");
                self.note(
                    severity,
                    "link refused",
                    Some(caller.unwrap_or(from)),
                    reason.to_owned(),
                );
            }
            AcceptError::NoVersion { by: caller, .. } => {
                let what = "link refused";
                let reason = error.to_string();
                let severity = self.warn_unless_repeated(what, caller.unwrap_or(host), &reason);
                self.note(severity, what, Some(caller.unwrap_or(from)), reason);
            }
            error => {
                // A caller that goes away before its hello is usually a port scan or a health
                // check.
                let severity = if error.is_silent() { Severity::Info } else { Severity::Warn };
                self.note(severity, "link closed", Some(from), error.to_string());
            }
        }
    }

    /// Logs a line, unless this second has had `LINES_A_SECOND`. The next logged line gives the
    /// number of those that were left out.
    fn note(&self, severity: Severity, what: &'static str, from: Option<Addr>, reason: String) {
        let mut budget = lock(&self.budget);
        if budget.second_began.elapsed() >= Duration::from_secs(1) {
            budget.second_began = Instant::now();
            budget.lines = 0;
        }
        budget.lines += 1;
        if budget.lines > LINES_A_SECOND {
            budget.left_out += 1;
            return;
        }

        let mut keys = vec![("reason", reason)];
        if let Some(from) = from {
            keys.insert(0, ("from", from.to_string()));
        }
        let left_out = std::mem::take(&mut budget.left_out);
        if left_out > 0 {
            keys.push(("left-out", left_out.to_string()));
        }

        drop(budget);
        self.log.note(severity, what, keys);
    }
}

/// Accepts connections until the host has ended or the task is aborted. Each connection gets a task
/// for its handshake, which then passes it to the host's inbox.
pub(in crate::node) async fn run<M: Hosted>(
    Port { mut listener, platform, other, security, log, most, .. }: Port,
    me: Addr,
    network: Network,
    inbox: mpsc::Sender<Inbound<M>>,
) {
    let acceptor = Arc::new(Acceptor {
        half_open: Mutex::default(),
        network,
        security,
        inbox,
        callers: ConnectionCounter::default(),
        most,
        other,
        notes: RefusalLog::new(NodeLog::new(log, M::ROLE, me)),
    });
    let mut failures = AcceptFailures::default();

    for number in 1.. {
        // In a burst, let the handshakes run. A seed also lets its host catch up, so that the votes
        // of other seeds do not wait behind a crowd of callers.
        if number % ACCEPTED_AT_ONCE == 0 {
            tokio::task::yield_now().await;
            if M::ROLE == Role::Seed {
                acceptor.wait_for_host().await;
            }
        }

        let stream = match platform.transport.accept(&mut listener).await {
            Ok(accepted) => accepted,
            Err(error) => {
                if let Some(reason) = failures.count(Instant::now(), &error) {
                    acceptor.notes.note(Severity::Warn, "accept failed", None, reason);
                }
                // Nothing signals that a file descriptor is free again, so retry after a pause.
                tokio::time::sleep(ACCEPT_RETRY_PAUSE).await;
                continue;
            }
        };
        if acceptor.inbox.is_closed() {
            return;
        }

        acceptor.make_room();
        // Hold the lock until the task is in `half_open`. Otherwise the task could finish before
        // the insert and leave a stale entry.
        let mut half_open = lock(&acceptor.half_open);
        let opening = Arc::clone(&acceptor).open(number, stream);
        half_open.insert(number, tokio::spawn(opening).abort_handle());
    }
}

/// Accepts connections, or closes them and logs the reason.
struct Acceptor<M: Hosted> {
    /// Connections whose hello has not arrived, in the order in which they came.
    half_open: Mutex<BTreeMap<u64, AbortHandle>>,
    network: Network,
    security: Option<Security>,
    inbox: mpsc::Sender<Inbound<M>>,
    callers: ConnectionCounter,
    most: MaxConnections,
    other: Option<mpsc::Sender<TcpStream>>,
    notes: RefusalLog,
}

impl<M: Hosted> Acceptor<M> {
    /// Waits until the host has handled all inputs so far.
    ///
    /// After a power cut a whole fleet dials each seed at once. If a seed began all those
    /// handshakes, the votes and heartbeats of the other seeds would wait behind them, and time
    /// out. In the kernel's queue a caller costs nothing.
    async fn wait_for_host(&self) {
        let (done, is_done) = oneshot::channel();
        let _ = self.inbox.send(Inbound::Look(Box::new(|_, _| _ = done.send(())))).await;
        let _ = is_done.await;
    }

    /// Closes the oldest half-open connection if `MAX_HALF_OPEN` is reached.
    fn make_room(&self) {
        let mut half_open = lock(&self.half_open);
        let oldest = if half_open.len() >= MAX_HALF_OPEN { half_open.pop_first() } else { None };
        drop(half_open);
        if let Some((_, task)) = oldest {
            task.abort();
            self.notes.log.over_limit(Limit::HalfOpen, None);
        }
    }

    /// Runs the handshake on a new connection, and passes it to the host. If the port is shared
    /// with another protocol, such as HTTP, a connection of that protocol goes to its server
    /// instead. Until then the connection is in `half_open`, under its `number`.
    async fn open(self: Arc<Self>, number: u64, stream: Stream) {
        let from = Addr::from(stream.remote);
        let is_port_shared = self.other.is_some();
        if is_port_shared
            && let Some(socket) = stream.socket()
            && !handshake::is_link(socket).await
        {
            lock(&self.half_open).remove(&number);
            return self.pass_on(from, stream);
        }

        // If the answer to the hello is lost, the caller cannot tell that from a busy process, and
        // waits long. So this side gives up the connection once its bytes stay unacknowledged, and
        // the caller gets a reset. The caller's first message lifts the limit.
        stream.read.limit_unacknowledged(Some(handshake::HELLO_TIMEOUT));
        let greeting =
            handshake::read_greeting(stream, &self.network, self.security.as_ref()).await;
        if let Ok((opened, hello)) = &greeting
            && hello.purpose == Purpose::Council
        {
            // The caller is another seed. It sends no message over this connection, so lift the
            // limit now.
            opened.stream.read.limit_unacknowledged(None);
        }

        lock(&self.half_open).remove(&number);
        self.admit(from, greeting).await;
    }

    /// Counts a connection against the per-address and per-identity limits. Fails with the limit
    /// that it exceeds.
    fn acquire_slots(&self, from: Addr, hello: &Hello) -> Result<ConnectionSlots, Limit> {
        if hello.purpose == Purpose::Probe {
            return Ok(ConnectionSlots::default());
        }

        let address = Caller::Address(from.ip().to_canonical());
        let of_address = self.callers.acquire(address, self.most.of_address);
        let mut slots = vec![of_address.ok_or(Limit::OfAddress)?];
        if let Some(identity) = hello.identity.map(Caller::Identity) {
            let of_identity = self.callers.acquire(identity, self.most.of_identity);
            slots.push(of_identity.ok_or(Limit::OfIdentity)?);
        }
        Ok(slots)
    }

    /// Passes a link to the host, or closes it and logs the reason.
    async fn admit(&self, from: Addr, greeting: Result<(Established, Hello), AcceptError>) {
        match greeting {
            Ok((opened, hello)) => match self.acquire_slots(from, &hello) {
                Ok(slots) => {
                    let _ = self.inbox.send(Inbound::Incoming { opened, hello, slots }).await;
                }
                Err(limit) => self.notes.log.over_limit(limit, Some(from)),
            },
            Err(error) => self.notes.log_refusal(from, &error),
        }
    }

    /// Passes a connection that is not a link to the server of the other protocol.
    fn pass_on(&self, from: Addr, stream: Stream) {
        let Some(other) = &self.other else { return };
        let Some(socket) = stream.into_socket() else { return };
        // That server closes its queue at a stop, which is no overload.
        if matches!(other.try_send(socket), Err(TrySendError::Full(_))) {
            self.notes.log.over_limit(Limit::Unserved, Some(from));
        }
    }
}

#[cfg(test)]
mod tests;
