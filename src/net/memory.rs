//! Connections in memory, for the network of an application's tests ([`crate::testing`]).
//!
//! They behave as TCP does. A cut loses no bytes and closes nothing: the bytes wait until it heals, and a
//! dial gets no answer. A dial to a port without a listener is refused. Hosts are known by their IP.

use std::io::{self, IoSlice};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::io::ReadBuf;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, sleep_until};

use crate::proto::base::mutex::lock;
use crate::proto::base::sorted::{SortedMap, SortedSet};
use crate::task;

/// Time from one host to another, unless a test sets it. It is not zero, so that the clock moves on while
/// nodes exchange messages.
const DEFAULT_DELAY: Duration = Duration::from_millis(1);
/// Greatest usual delay in milliseconds of a route in a strict network. Routes that differ let one message overtake another.
const MAX_DRAWN_DELAY: u64 = 20;
/// Greatest time in milliseconds that a single write adds to that, so that the same race can end in both ways.
const MAX_JITTER: u64 = 5;
/// Maximum bytes in one direction of a connection that are sent and not read yet.
const WINDOW: usize = 256 << 10;

/// All hosts and the ways between them. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Switch(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    /// Wakes the bytes that wait at a cut. Unlike a `watch`, it wakes them in the same order in each run.
    routes_changed: Notify,
}

#[derive(Debug, Default)]
struct State {
    routes: Routes,
    listeners: SortedMap<SocketAddr, mpsc::UnboundedSender<Accepted>>,
    names: SortedMap<String, IpAddr>,
    /// Number of crashes of each host.
    crashes: SortedMap<IpAddr, u64>,
    /// Set if delays are drawn. It has the usual delay of each route that was used.
    drawn: Option<(SmallRng, SortedMap<Route, u64>)>,
}

impl State {
    fn delay(&mut self, route: Route) -> Duration {
        match (self.routes.delays.get(&route), &mut self.drawn) {
            (Some(delay), _) => *delay,
            (None, None) => DEFAULT_DELAY,
            (None, Some((rng, usual))) => {
                let usual =
                    *usual.entry(route).or_insert_with(|| rng.random_range(1..=MAX_DRAWN_DELAY));
                Duration::from_millis(usual + rng.random_range(0..=MAX_JITTER))
            }
        }
    }
}

/// The faults of the network. Each pair is a sender and a receiver.
#[derive(Debug, Default)]
pub(crate) struct Routes {
    pub isolated: SortedSet<IpAddr>,
    pub cuts: SortedSet<Route>,
    pub delays: SortedMap<Route, Duration>,
}

type Route = (IpAddr, IpAddr);

impl Routes {
    fn is_cut(&self, (from, to): Route) -> bool {
        let is_isolated = self.isolated.contains(&from) || self.isolated.contains(&to);
        from != to && (is_isolated || self.cuts.contains(&(from, to)))
    }
}

/// An incoming connection, with the address of its caller.
pub(crate) type Accepted = (Reader, Writer, SocketAddr);

impl Switch {
    /// Draws the delay of each route and write from this number, unless a test sets it.
    pub fn draw_delays(&self, number: u64) {
        self.state().drawn = Some((SmallRng::seed_from_u64(number), SortedMap::new()));
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.0.state)
    }

    pub fn change_routes(&self, change: impl FnOnce(&mut Routes)) {
        change(&mut self.state().routes);
        self.0.routes_changed.notify_waiters();
    }

    pub fn set_name(&self, name: &str, host: IpAddr) {
        self.state().names.insert(name.to_ascii_lowercase(), host);
    }

    pub fn look_up(&self, name: &str) -> Option<IpAddr> {
        self.state().names.get(&name.to_ascii_lowercase()).copied()
    }

    /// Takes a port, until the receiver is dropped.
    pub fn listen(&self, at: SocketAddr) -> io::Result<mpsc::UnboundedReceiver<Accepted>> {
        let mut state = self.state();
        if state.listeners.get(&at).is_some_and(|listener| !listener.is_closed()) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        let (listener, incoming) = mpsc::unbounded_channel();
        state.listeners.insert(at, listener);
        Ok(incoming)
    }

    /// Loses the bytes that are on their way from a node, and frees its port. Its tasks are dropped only later.
    pub fn crash(&self, node: SocketAddr) {
        let mut state = self.state();
        state.listeners.remove(&node);
        *state.crashes.entry(node.ip()).or_default() += 1;
    }

    fn crashes_of(&self, host: IpAddr) -> u64 {
        self.state().crashes.get(&host).copied().unwrap_or(0)
    }

    /// Opens a connection, which takes one round trip.
    pub async fn connect(&self, from: IpAddr, to: SocketAddr) -> io::Result<(Reader, Writer)> {
        let (there, back) = ((from, to.ip()), (to.ip(), from));
        self.travel(there, Instant::now()).await;
        let (own_writer, their_reader) = self.pipe(there);
        let (their_writer, own_reader) = self.pipe(back);
        let accepted = (their_reader, their_writer, SocketAddr::new(from, 0));
        let listener = self.state().listeners.get(&to).cloned();
        let is_accepted = listener.is_some_and(|listener| listener.send(accepted).is_ok());
        self.travel(back, Instant::now()).await;
        if !is_accepted {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        Ok((own_reader, own_writer))
    }

    /// Waits until something that was sent at this time has arrived.
    async fn travel(&self, route: Route, sent: Instant) {
        let delay = self.state().delay(route);
        sleep_until(sent + delay).await;
        loop {
            let changed = self.0.routes_changed.notified();
            if !self.state().routes.is_cut(route) {
                return;
            }
            changed.await;
        }
    }

    /// One direction of a connection. A task carries its bytes, and at last its end.
    fn pipe(&self, route: Route) -> (Writer, Reader) {
        let (segments, mut on_the_way) = mpsc::unbounded_channel::<Segment>();
        let (arrivals, arrived) = mpsc::unbounded_channel();
        let (switch, crashes) = (self.clone(), self.crashes_of(route.0));
        task::spawn(async move {
            while let Some(segment) = on_the_way.recv().await {
                switch.travel(route, segment.sent).await;
                if switch.crashes_of(route.0) != crashes || arrivals.send(segment).is_err() {
                    return;
                }
            }
            switch.travel(route, Instant::now()).await;
        });
        let window = Arc::new(Semaphore::new(WINDOW));
        (Writer { segments, window }, Reader { arrived, unread: None })
    }
}

/// The bytes of one write.
#[derive(Debug)]
struct Segment {
    bytes: Bytes,
    sent: Instant,
    /// Its part of the window.
    _room: OwnedSemaphorePermit,
}

/// The sending end of a pipe. The reader gets the end of the connection when this is dropped.
#[derive(Debug)]
pub(crate) struct Writer {
    segments: mpsc::UnboundedSender<Segment>,
    window: Arc<Semaphore>,
}

impl Writer {
    /// Sends as many bytes as the window has room for, and returns their number.
    pub fn try_write(&self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        let room = self.window.available_permits();
        if room == 0 {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let mut bytes = Vec::new();
        for piece in pieces {
            bytes.extend_from_slice(piece.get(..room - bytes.len()).unwrap_or(piece));
        }
        let length = bytes.len();
        let taken = Arc::clone(&self.window).try_acquire_many_owned(length as u32);
        let _room = taken.map_err(|_| io::ErrorKind::WouldBlock)?;
        let segment = Segment { bytes: bytes.into(), sent: Instant::now(), _room };
        self.segments.send(segment).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(length)
    }

    /// Waits until the window has room.
    pub async fn writable(&self) {
        let _ = self.window.acquire().await;
    }
}

/// The receiving end of a pipe.
#[derive(Debug)]
pub(crate) struct Reader {
    arrived: mpsc::UnboundedReceiver<Segment>,
    /// The rest of a segment that was read in part.
    unread: Option<Segment>,
}

impl Reader {
    /// Reads some bytes, or none at the end of the connection.
    pub fn poll_read(&mut self, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<()> {
        while self.unread.as_ref().is_none_or(|segment| segment.bytes.is_empty()) {
            self.unread = ready!(self.arrived.poll_recv(cx));
            if self.unread.is_none() {
                return Poll::Ready(());
            }
        }
        if let Some(Segment { bytes, .. }) = &mut self.unread {
            into.put_slice(&bytes.split_to(bytes.len().min(into.remaining())));
        }
        // An empty segment would keep its part of the window.
        self.unread.take_if(|segment| segment.bytes.is_empty());
        Poll::Ready(())
    }
}
