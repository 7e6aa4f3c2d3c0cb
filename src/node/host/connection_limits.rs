//! Counts the connections of each address and of each identity, so that none of them takes more
//! than its share. A connection counts until its slots are dropped.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard};

use crate::proto::base::identity::Identity;
use crate::proto::base::mutex::lock;

/// What a connection is counted against: an IP address or an identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Caller {
    Address(IpAddr),
    Identity(Identity),
}

/// Counts connections by their callers.
#[derive(Clone, Debug, Default)]
pub(super) struct ConnectionCounter(Arc<Mutex<HashMap<Caller, usize>>>);

/// One counted connection. Dropping it lowers the count.
#[derive(Debug)]
pub(in crate::node) struct CountedConnection {
    counter: ConnectionCounter,
    of: Caller,
}

/// A connection's slots: one for its IP address, and one for its identity if it is authenticated.
pub(super) type ConnectionSlots = Vec<CountedConnection>;

impl ConnectionCounter {
    /// Counts one more connection. None if there are `most` already.
    pub fn acquire(&self, of: Caller, most: usize) -> Option<CountedConnection> {
        let mut count = self.count();
        let entry = count.entry(of).or_default();
        if *entry >= most {
            return None;
        }
        *entry += 1;
        Some(CountedConnection { counter: self.clone(), of })
    }

    fn count(&self) -> MutexGuard<'_, HashMap<Caller, usize>> {
        lock(&self.0)
    }
}

impl Drop for CountedConnection {
    fn drop(&mut self) {
        let mut count = self.counter.count();
        if let Some(entry) = count.get_mut(&self.of) {
            *entry -= 1;
            if *entry == 0 {
                count.remove(&self.of);
            }
        }
    }
}
