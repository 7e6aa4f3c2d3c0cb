//! Bounds the number of HTTP connections, and chooses the idle one that has to close.

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use axum::body::{Body, Bytes, HttpBody};
use hyper::body::{Frame, SizeHint};
use tokio_util::sync::CancellationToken;

use crate::proto::base::sorted::SortedMap;

/// Maximum number of connections. Each takes a descriptor and some memory, and clients keep them
/// open for later requests.
const MAX_CONNECTIONS: usize = 1_024;
/// Maximum number of connections from one address: half of all.
const MAX_PER_ADDRESS: usize = MAX_CONNECTIONS / 2;
/// Connections reserved for this machine, beyond all others. An operator needs a browser and a few
/// scripts.
const RESERVED: usize = 64;

/// The open connections of clients, and their limits.
///
/// One address cannot take all connections. When none is left, a new client replaces the one that
/// has been idle for longest. Some connections are reserved for this machine, so the operator
/// always gets one.
#[derive(Clone, Debug, Default)]
pub struct ConnectionLimits(Arc<Mutex<OpenConnections>>);

#[derive(Debug, Default)]
struct OpenConnections {
    /// By number, in the order in which they were opened.
    open: SortedMap<u64, ClientConnection>,
    /// Number of events so far. It serves as the clock of `idle`.
    now: u64,
}

#[derive(Debug)]
struct ClientConnection {
    ip: IpAddr,
    /// Number of requests under way on this connection.
    requests: usize,
    /// The time since which no request is under way.
    idle: u64,
    leave: CancellationToken,
}

impl OpenConnections {
    fn tick(&mut self) -> u64 {
        self.now += 1;
        self.now
    }

    /// Closes the connection that has been idle for longest, of those that `of` selects. Returns
    /// false if all have requests under way.
    fn evict(&mut self, of: impl Fn(&ClientConnection) -> bool) -> bool {
        let idle = self.open.iter().filter(|(_, client)| client.requests == 0 && of(client));
        let Some((_, number)) = idle.map(|(number, client)| (client.idle, *number)).min() else {
            return false;
        };
        if let Some(client) = self.open.remove(&number) {
            client.leave.cancel();
        }
        true
    }
}

impl ConnectionLimits {
    fn lock(&self) -> MutexGuard<'_, OpenConnections> {
        // No thread can panic in the middle of a change while it has the lock.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a slot for a connection from an address. `None` if all slots belong to active
    /// clients.
    pub fn enter(&self, ip: IpAddr) -> Option<ConnectionSlot> {
        let ip = ip.to_canonical();
        let mut state = self.lock();
        let same = |client: &ClientConnection| client.ip == ip;
        if state.open.values().filter(|client| same(client)).count() >= MAX_PER_ADDRESS
            && !state.evict(same)
        {
            return None;
        }
        let most = MAX_CONNECTIONS + if ip.is_loopback() { RESERVED } else { 0 };
        if state.open.len() >= MAX_CONNECTIONS && !state.evict(|_| true) && state.open.len() >= most
        {
            return None;
        }
        let (number, leave) = (state.tick(), CancellationToken::new());
        let client = ClientConnection { ip, requests: 0, idle: number, leave: leave.clone() };
        state.open.insert(number, client);
        drop(state);
        Some(ConnectionSlot(Arc::new(SlotGuard { limits: self.clone(), number, leave })))
    }

    /// Closes the connection that has been idle for longest, when the system is out of descriptors.
    pub fn make_room(&self) {
        self.lock().evict(|_| true);
    }
}

/// The slot of a connection. It becomes free when its last clone is dropped.
#[derive(Clone, Debug)]
pub struct ConnectionSlot(Arc<SlotGuard>);

#[derive(Debug)]
struct SlotGuard {
    limits: ConnectionLimits,
    number: u64,
    leave: CancellationToken,
}

impl Drop for SlotGuard {
    fn drop(&mut self) {
        self.limits.lock().open.remove(&self.number);
    }
}

impl ConnectionSlot {
    /// Waits until the connection has to close.
    pub async fn evicted(&self) {
        self.0.leave.cancelled().await;
    }

    /// Counts a request as under way until the result is dropped.
    pub fn request(&self) -> ActiveRequest {
        if let Some(client) = self.0.limits.lock().open.get_mut(&self.0.number) {
            client.requests += 1;
        }
        ActiveRequest(self.clone())
    }
}

/// A request that is under way.
#[derive(Debug)]
pub struct ActiveRequest(ConnectionSlot);

impl Drop for ActiveRequest {
    fn drop(&mut self) {
        let held = &self.0.0;
        let mut state = held.limits.lock();
        let now = state.tick();
        if let Some(client) = state.open.get_mut(&held.number) {
            client.requests = client.requests.saturating_sub(1);
            client.idle = now;
        }
    }
}

/// The body of an answer. The request counts as under way until the body ends, because a stream of
/// events lasts.
#[derive(Debug)]
pub struct CountedBody {
    body: Body,
    _request: ActiveRequest,
}

impl CountedBody {
    pub fn new(body: Body, request: ActiveRequest) -> Self {
        Self { body, _request: request }
    }
}

impl HttpBody for CountedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(last: u8) -> IpAddr {
        [10, 0, 0, last].into()
    }

    const LOOPBACK: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    fn is_evicted(slot: &ConnectionSlot) -> bool {
        slot.0.leave.is_cancelled()
    }

    #[test]
    fn the_oldest_idle_connection_is_evicted_for_one_from_the_same_address() {
        let limits = ConnectionLimits::default();
        let other = limits.enter(ip(2)).unwrap();
        let slots: Vec<ConnectionSlot> =
            (0..MAX_PER_ADDRESS).map(|_| limits.enter(ip(1)).unwrap()).collect();
        let asking = slots[0].request();
        let _new = limits.enter(ip(1)).unwrap();
        assert!(is_evicted(&slots[1]) && !is_evicted(&slots[0]) && !is_evicted(&other));
        // This connection was active most recently, so it is not closed next.
        drop(asking);
        let _newer = limits.enter(ip(1)).unwrap();
        assert!(is_evicted(&slots[2]) && !is_evicted(&slots[0]));
    }

    #[test]
    fn an_address_with_only_busy_connections_gets_no_more() {
        let limits = ConnectionLimits::default();
        let slots: Vec<ConnectionSlot> =
            (0..MAX_PER_ADDRESS).map(|_| limits.enter(ip(1)).unwrap()).collect();
        let asking: Vec<ActiveRequest> = slots.iter().map(ConnectionSlot::request).collect();
        assert!(limits.enter(ip(1)).is_none());
        assert!(limits.enter(ip(2)).is_some());
        drop((slots, asking));
        assert!(limits.enter(ip(1)).is_some(), "slots are given back");
    }

    #[test]
    fn a_local_client_is_admitted_when_all_connections_are_busy() {
        let limits = ConnectionLimits::default();
        let slot = |number: usize| limits.enter(ip(number as u8 % 4)).unwrap();
        let slots: Vec<ConnectionSlot> = (0..MAX_CONNECTIONS).map(slot).collect();
        let asking: Vec<ActiveRequest> = slots.iter().map(ConnectionSlot::request).collect();
        assert!(limits.enter(ip(9)).is_none());
        let operator = limits.enter(LOOPBACK).unwrap();
        drop((operator, asking));
        assert!(limits.enter(ip(9)).is_some(), "and now somebody asks nothing");
        assert!(is_evicted(&slots[0]));
    }
}
