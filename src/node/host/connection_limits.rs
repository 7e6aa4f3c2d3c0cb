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
    caller: Caller,
}

/// A connection's slots: one for its IP address, and one for its identity if it is authenticated.
pub(super) type ConnectionSlots = Vec<CountedConnection>;

impl ConnectionCounter {
    /// Counts one more connection of this caller. None if it has `most` already.
    pub(crate) fn acquire(&self, caller: Caller, most: usize) -> Option<CountedConnection> {
        let mut counts = self.counts();
        let count = counts.entry(caller).or_default();
        if *count >= most {
            return None;
        }
        *count += 1;
        Some(CountedConnection { counter: self.clone(), caller })
    }

    fn counts(&self) -> MutexGuard<'_, HashMap<Caller, usize>> {
        lock(&self.0)
    }
}

impl Drop for CountedConnection {
    fn drop(&mut self) {
        let mut counts = self.counter.counts();
        if let Some(count) = counts.get_mut(&self.caller) {
            *count -= 1;
            if *count == 0 {
                counts.remove(&self.caller);
            }
        }
    }
}
