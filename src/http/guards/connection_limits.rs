//! Bounds the numbers of HTTP connections and of requests under way.
//!
//! Each limit on requests is lower than the next wider one, and all are lower than the limit on
//! connections. So some connections are always idle, and a new client can replace one. Only its
//! request shows whether it is a lock or a probe of health, which are always served.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use tokio_util::sync::CancellationToken;

use super::budget::{BUDGET, Charge};
use crate::http::server::lanes::Lane;
use crate::node::MAX_CLIENTS;
use crate::os;
use crate::proto::base::mutex::lock;

/// Maximum number of requests under way in the bulk lane, including streams.
const MAX_REQUESTS: usize = 6_656;
/// Maximum number of those from one address, so that other addresses have room too.
const MAX_PER_ADDRESS: usize = 6_144;
/// Requests reserved for this machine, beyond all others. An operator needs a browser and a few
/// scripts.
const RESERVED: usize = 64;
/// Bytes that a connection takes without its request and answer: the used parts of its buffers, and
/// its tasks.
const CONNECTION_BYTES: usize = 16 << 10;

/// Lowers a limit of the HTTP API if this process may open too few files. A quarter of the
/// descriptors stays free for the node, which would otherwise be voted dead.
pub(crate) fn within_file_limit(limit: usize) -> usize {
    let connections = (os::file_limit() / 4 * 3).min(MAX_CLIENTS);
    limit * connections / MAX_CLIENTS
}

/// The end of the error at such a limit. Empty unless the limit was lowered.
pub(crate) fn about_file_limit(limit: usize) -> String {
    let lowered = within_file_limit(limit);
    if lowered >= limit {
        return String::new();
    }

    format!(
        "; the limit is {lowered} instead of {limit}, because this process may open only {} files: raise its ulimit -n or LimitNOFILE to {}",
        os::file_limit(),
        MAX_CLIENTS.div_ceil(3) * 4
    )
}

/// Why a request was refused because of the others under way.
pub(crate) fn too_many_requests() -> String {
    "too many requests are under way; try again, or ask another peer".to_owned()
        + &about_file_limit(MAX_REQUESTS)
}

/// The open connections of clients. When none is left, a new client replaces the one that has been
/// idle for longest.
#[derive(Debug)]
pub(crate) struct ConnectionLimits {
    most_connections: usize,
    most_requests: usize,
    most_per_address: usize,
    most_from_loopback: usize,
    open: Mutex<OpenConnections>,
    requests: AtomicUsize,
    /// Number of events so far. It serves as the clock of `idle_since`.
    now: AtomicU64,
}

#[derive(Debug, Default)]
struct OpenConnections {
    by_number: HashMap<u64, Arc<ClientConnection>>,
    by_address: HashMap<IpAddr, AddressLoad>,
}

/// The numbers of open connections and of requests under way from one address.
#[derive(Debug, Default)]
struct AddressLoad {
    connections: usize,
    requests: Arc<AtomicUsize>,
}

#[derive(Debug)]
struct ClientConnection {
    ip: IpAddr,
    requests_of_address: Arc<AtomicUsize>,
    /// The time since which no request is under way, or `BUSY`.
    idle_since: AtomicU64,
    /// Cancelled when the connection has to close.
    leave: CancellationToken,
}

/// The `idle_since` of a connection with a request under way. It is later than each real time.
const BUSY: u64 = u64::MAX;

impl OpenConnections {
    /// Closes the connection that has been idle for longest, of those that `is_candidate` selects.
    /// Returns false if all have requests under way.
    fn evict(&mut self, is_candidate: impl Fn(&ClientConnection) -> bool) -> bool {
        let candidates = self.by_number.iter().filter(|(_, client)| is_candidate(client));
        let longest = candidates
            .map(|(number, client)| (client.idle_since.load(Ordering::Relaxed), *number))
            .min();
        let Some((idle_since, number)) = longest else { return false };
        if idle_since == BUSY {
            return false;
        }

        self.remove(number);
        true
    }

    fn remove(&mut self, number: u64) {
        let Some(client) = self.by_number.remove(&number) else { return };
        client.leave.cancel();

        if let Some(load) = self.by_address.get_mut(&client.ip) {
            load.connections -= 1;
            if load.connections == 0 {
                self.by_address.remove(&client.ip);
            }
        }
    }
}

impl ConnectionLimits {
    pub(crate) fn new() -> Arc<Self> {
        Self::scaled(within_file_limit)
    }

    fn scaled(scale: fn(usize) -> usize) -> Arc<Self> {
        Arc::new(Self {
            most_connections: scale(MAX_CLIENTS),
            most_requests: scale(MAX_REQUESTS),
            most_per_address: scale(MAX_PER_ADDRESS),
            most_from_loopback: scale(MAX_REQUESTS + RESERVED),
            open: Mutex::default(),
            requests: AtomicUsize::new(0),
            now: AtomicU64::new(0),
        })
    }

    fn lock(&self) -> MutexGuard<'_, OpenConnections> {
        // No thread can panic in the middle of a change while it has the lock.
        lock(&self.open)
    }

    fn tick(&self) -> u64 {
        self.now.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns a slot for a new connection from an address. If no slot is free, the connection that
    /// has been idle for longest is closed. `None` if all slots belong to active clients.
    pub(crate) fn enter(self: &Arc<Self>, ip: IpAddr) -> Option<Arc<ConnectionSlot>> {
        let ip = ip.to_canonical();
        let mut open = self.lock();

        if open.by_number.len() >= self.most_connections {
            // An address with more than half of the slots replaces one of its own connections
            // first, so that it does not push out the idle connections of others.
            let own = open.by_address.get(&ip).map_or(0, |load| load.connections);
            let has_most = own > self.most_connections / 2;
            let has_replaced_own = has_most && open.evict(|client| client.ip == ip);
            let has_room = has_replaced_own || open.evict(|_| true);
            if !has_room {
                return None;
            }
        }

        // The new connection counts as idle until its first request. One counter gives it its
        // number, and serves as the clock of `idle_since`.
        let load = open.by_address.entry(ip).or_default();
        load.connections += 1;
        let number = self.tick();
        let client = Arc::new(ClientConnection {
            ip,
            requests_of_address: Arc::clone(&load.requests),
            idle_since: AtomicU64::new(number),
            leave: CancellationToken::new(),
        });
        open.by_number.insert(number, Arc::clone(&client));
        debug_assert!(open.by_number.len() <= self.most_connections, "too many connections");

        let _memory = BUDGET.charge(CONNECTION_BYTES);
        Some(Arc::new(ConnectionSlot { limits: Arc::clone(self), number, client, _memory }))
    }

    /// Closes the connection that has been idle for longest, when the system is out of descriptors.
    pub(crate) fn make_room(&self) {
        self.lock().evict(|_| true);
    }
}

/// The slot of a connection. It becomes free when this is dropped.
#[derive(Debug)]
pub(crate) struct ConnectionSlot {
    limits: Arc<ConnectionLimits>,
    number: u64,
    client: Arc<ClientConnection>,
    _memory: Charge,
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.limits.lock().remove(self.number);
    }
}

impl ConnectionSlot {
    /// Waits until the connection has to close.
    pub(crate) async fn evicted(&self) {
        self.client.leave.cancelled().await;
    }

    /// Whether the connection has to close.
    pub(crate) fn is_evicted(&self) -> bool {
        self.client.leave.is_cancelled()
    }

    /// Whether a request is under way.
    pub(crate) fn is_busy(&self) -> bool {
        self.client.idle_since.load(Ordering::Relaxed) == BUSY
    }

    /// Counts a request as under way until the result is dropped. None if there are too many, or
    /// the connection has to close.
    pub(crate) fn request(self: &Arc<Self>, lane: Lane) -> Option<ActiveRequest> {
        if self.is_evicted() {
            return None;
        }

        let Self { limits, client, .. } = &**self;
        client.idle_since.store(BUSY, Ordering::Relaxed);
        let request = ActiveRequest { slot: Arc::clone(self), lane };

        // Locks and probes of health are always served.
        if lane != Lane::Bulk {
            return Some(request);
        }

        // A refused request is counted too. Dropping `request` takes that back.
        let all = limits.requests.fetch_add(1, Ordering::Relaxed);
        let own = client.requests_of_address.fetch_add(1, Ordering::Relaxed);
        let most =
            if client.ip.is_loopback() { limits.most_from_loopback } else { limits.most_requests };
        let has_room = all < most && own < limits.most_per_address;
        if has_room { Some(request) } else { None }
    }
}

/// A request that is under way.
#[derive(Debug)]
pub(crate) struct ActiveRequest {
    slot: Arc<ConnectionSlot>,
    lane: Lane,
}

impl Drop for ActiveRequest {
    fn drop(&mut self) {
        let ConnectionSlot { limits, client, .. } = &*self.slot;
        client.idle_since.store(limits.tick(), Ordering::Relaxed);
        if self.lane == Lane::Bulk {
            let all = limits.requests.fetch_sub(1, Ordering::Relaxed);
            let own = client.requests_of_address.fetch_sub(1, Ordering::Relaxed);
            debug_assert!(all > 0 && own > 0, "a request ends that was not counted");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOOPBACK: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    fn ip(last: u8) -> IpAddr {
        [10, 0, 0, last].into()
    }

    /// Limits for 128 connections: 104 requests, 96 of one address, and one more from loopback.
    fn small_limits() -> Arc<ConnectionLimits> {
        ConnectionLimits::scaled(|limit| limit / 64)
    }

    /// Begins requests on new connections until one is refused.
    fn all_requests(limits: &Arc<ConnectionLimits>, ip: IpAddr) -> Vec<ActiveRequest> {
        std::iter::from_fn(|| limits.enter(ip)?.request(Lane::Bulk)).collect()
    }

    #[test]
    fn the_oldest_idle_connection_is_evicted_for_one_from_the_same_address() {
        let limits = small_limits();
        let other = limits.enter(ip(2)).unwrap();
        let slots: Vec<_> = (1..128).map(|_| limits.enter(ip(1)).unwrap()).collect();
        let asking = slots[0].request(Lane::Bulk);
        let _new = limits.enter(ip(1)).unwrap();
        assert!(slots[1].is_evicted() && !slots[0].is_evicted() && !other.is_evicted());
        // This connection was active most recently, so it is not closed next.
        drop(asking);
        let _newer = limits.enter(ip(1)).unwrap();
        assert!(slots[2].is_evicted() && !slots[0].is_evicted());
    }

    #[test]
    fn a_busy_address_leaves_room_for_others_and_for_this_machine() {
        let limits = small_limits();
        let requests = [ip(1), ip(2), ip(3), LOOPBACK].map(|ip| all_requests(&limits, ip));
        assert_eq!(requests.each_ref().map(Vec::len), [96, 8, 0, 1]);
        drop(requests);
        assert_eq!(all_requests(&limits, ip(1)).len(), 96, "the room is given back");
        assert!(limits.lock().by_address.is_empty());
    }

    #[test]
    fn an_urgent_request_is_served_when_no_other_one_is() {
        let limits = small_limits();
        let _requests = [ip(1), ip(2)].map(|ip| all_requests(&limits, ip));
        let _idle: Vec<_> = (0..200).map(|_| limits.enter(ip(1)).unwrap()).collect();
        assert!(limits.enter(ip(1)).unwrap().request(Lane::Claims).is_some());
    }
}
