//! Connections in memory, for the network of an application's tests ([`crate::testing`]).
//!
//! They behave as TCP does. A cut loses no bytes and closes nothing: the bytes wait until it heals,
//! and a dial gets no answer. A dial to a port without a listener is refused. Hosts are known by
//! their IP.

use std::collections::{BTreeMap, BTreeSet};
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

/// Time from one host to another, unless a test sets it. It is not zero, so that the clock moves on
/// while nodes exchange messages.
const DEFAULT_DELAY: Duration = Duration::from_millis(1);
/// Greatest usual delay in milliseconds of a route, if delays are drawn, as in a strict test
/// network. Routes that differ let one message overtake another.
const MAX_DRAWN_DELAY: u64 = 20;
/// Greatest time in milliseconds that a single write adds to the usual delay, so that the same race
/// can end in both ways.
const MAX_JITTER: u64 = 5;
/// Maximum bytes in one direction of a connection that are sent and not read yet.
const WINDOW: usize = 256 << 10;

/// All hosts and the routes between them. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Switch(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    /// Wakes the bytes that wait at a cut. Unlike a `watch`, it wakes them in the same order in
    /// each run.
    routes_changed: Notify,
}

#[derive(Debug, Default)]
struct State {
    routes: Routes,
    listeners: BTreeMap<SocketAddr, mpsc::UnboundedSender<Endpoint>>,
    names: BTreeMap<String, IpAddr>,
    /// Number of crashes of each host.
    crashes: BTreeMap<IpAddr, u64>,
    /// Set if delays are drawn.
    drawn: Option<DrawnDelays>,
}

impl State {
    /// The time that the next bytes take on a route.
    fn delay(&mut self, route: Route) -> Duration {
        if let Some(set_by_test) = self.routes.delays.get(&route) {
            return *set_by_test;
        }

        match &mut self.drawn {
            Some(drawn) => drawn.draw(route),
            None => DEFAULT_DELAY,
        }
    }
}

/// The source of random delays.
#[derive(Debug)]
struct DrawnDelays {
    rng: SmallRng,
    /// The usual delay in milliseconds of each route that was used.
    usual: BTreeMap<Route, u64>,
}

impl DrawnDelays {
    /// The usual delay of a route, which is drawn at its first use, plus a new jitter.
    fn draw(&mut self, route: Route) -> Duration {
        let Self { rng, usual } = self;
        let usual = *usual.entry(route).or_insert_with(|| rng.random_range(1..=MAX_DRAWN_DELAY));
        let jitter = rng.random_range(0..=MAX_JITTER);
        Duration::from_millis(usual + jitter)
    }
}

/// The faults of the network.
#[derive(Debug, Default)]
pub(crate) struct Routes {
    pub isolated: BTreeSet<IpAddr>,
    pub cuts: BTreeSet<Route>,
    pub delays: BTreeMap<Route, Duration>,
}

/// One direction between two hosts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Route {
    pub from: IpAddr,
    pub to: IpAddr,
}

impl Route {
    /// The two directions between two hosts.
    pub(crate) fn both_ways(one: IpAddr, other: IpAddr) -> [Self; 2] {
        [Self { from: one, to: other }, Self { from: other, to: one }]
    }
}

impl Routes {
    fn is_cut(&self, route: Route) -> bool {
        let Route { from, to } = route;
        let is_isolated = self.isolated.contains(&from) || self.isolated.contains(&to);
        from != to && (is_isolated || self.cuts.contains(&route))
    }
}

/// One end of a connection.
#[derive(Debug)]
pub(crate) struct Endpoint {
    pub reader: Reader,
    pub writer: Writer,
    /// The address of the other end.
    pub remote: SocketAddr,
}

impl Switch {
    /// Draws the delay of each route and write from this number, unless a test sets it.
    pub(crate) fn draw_delays(&self, number: u64) {
        let rng = SmallRng::seed_from_u64(number);
        self.state().drawn = Some(DrawnDelays { rng, usual: BTreeMap::new() });
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.0.state)
    }

    pub(crate) fn change_routes(&self, change: impl FnOnce(&mut Routes)) {
        change(&mut self.state().routes);
        self.0.routes_changed.notify_waiters();
    }

    pub(crate) fn set_name(&self, name: &str, host: IpAddr) {
        self.state().names.insert(name.to_ascii_lowercase(), host);
    }

    pub(crate) fn look_up(&self, name: &str) -> Option<IpAddr> {
        self.state().names.get(&name.to_ascii_lowercase()).copied()
    }

    /// Takes a port, until the receiver is dropped.
    pub(crate) fn listen(&self, at: SocketAddr) -> io::Result<mpsc::UnboundedReceiver<Endpoint>> {
        let mut state = self.state();
        if state.listeners.get(&at).is_some_and(|listener| !listener.is_closed()) {
            return Err(io::ErrorKind::AddrInUse.into());
        }

        let (listener, incoming) = mpsc::unbounded_channel();
        state.listeners.insert(at, listener);
        Ok(incoming)
    }

    /// Loses the bytes that are on their way from a node, and frees its port. Its tasks are dropped
    /// only later.
    pub(crate) fn crash(&self, node: SocketAddr) {
        let mut state = self.state();
        state.listeners.remove(&node);
        *state.crashes.entry(node.ip()).or_default() += 1;
    }

    fn crashes_of(&self, host: IpAddr) -> u64 {
        self.state().crashes.get(&host).copied().unwrap_or(0)
    }

    /// Opens a connection, which takes one round trip.
    pub(crate) async fn connect(&self, from: IpAddr, to: SocketAddr) -> io::Result<Endpoint> {
        let there = Route { from, to: to.ip() };
        let back = Route { from: to.ip(), to: from };
        self.travel(there, Instant::now()).await;

        // The request has arrived, and the listener gets its end of the connection.
        let (own_writer, their_reader) = self.pipe(there);
        let (their_writer, own_reader) = self.pipe(back);
        let caller = SocketAddr::new(from, 0);
        let their_end = Endpoint { reader: their_reader, writer: their_writer, remote: caller };
        let listener = self.state().listeners.get(&to).cloned();
        let is_accepted = listener.is_some_and(|listener| listener.send(their_end).is_ok());

        // A refusal has to travel back too.
        self.travel(back, Instant::now()).await;
        if !is_accepted {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        Ok(Endpoint { reader: own_reader, writer: own_writer, remote: to })
    }

    /// Waits until something that was sent at this time has arrived: for the delay of the route,
    /// and then for as long as the route is cut.
    async fn travel(&self, route: Route, sent: Instant) {
        let delay = self.state().delay(route);
        sleep_until(sent + delay).await;

        loop {
            // The wait is created before the check, so that no change is missed between the two.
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
        let sender = route.from;
        let switch = self.clone();
        let earlier_crashes = self.crashes_of(sender);

        tokio::spawn(async move {
            while let Some(segment) = on_the_way.recv().await {
                switch.travel(route, segment.sent).await;

                // A crash of the sender loses the bytes that are on their way.
                let has_crashed = switch.crashes_of(sender) != earlier_crashes;
                if has_crashed || arrivals.send(segment).is_err() {
                    return;
                }
            }

            // The writer was dropped. The reader gets the end of the connection when this task
            // drops `arrivals`.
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
    pub(crate) fn try_write(&self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        let room = self.window.available_permits();
        if room == 0 {
            return Err(io::ErrorKind::WouldBlock.into());
        }

        let mut bytes = Vec::new();
        for piece in pieces {
            let room_left = room - bytes.len();
            bytes.extend_from_slice(piece.get(..room_left).unwrap_or(piece));
        }
        let length = bytes.len();

        // The segment holds its part of the window until the reader drops it.
        let taken = Arc::clone(&self.window).try_acquire_many_owned(length as u32);
        let _room = taken.map_err(|_| io::ErrorKind::WouldBlock)?;
        let segment = Segment { bytes: bytes.into(), sent: Instant::now(), _room };
        self.segments.send(segment).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(length)
    }

    /// Waits until the window has room.
    pub(crate) async fn writable(&self) {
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
    pub(crate) fn poll_read(&mut self, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<()> {
        while self.unread.as_ref().is_none_or(|segment| segment.bytes.is_empty()) {
            self.unread = ready!(self.arrived.poll_recv(cx));
            if self.unread.is_none() {
                return Poll::Ready(());
            }
        }

        if let Some(Segment { bytes, .. }) = &mut self.unread {
            let length = bytes.len().min(into.remaining());
            into.put_slice(&bytes.split_to(length));
        }

        // A segment that was read to its end is dropped at once, because it would keep its part of
        // the window.
        self.unread.take_if(|segment| segment.bytes.is_empty());
        Poll::Ready(())
    }
}
