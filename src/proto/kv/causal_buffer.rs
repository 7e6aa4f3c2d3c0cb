//! Writes that arrived before their causal past.
//!
//! Each buffered write waits for one missing dependency, and is rechecked when that arrives. A
//! forged dependency may never arrive, so the buffer is bounded. The oldest entry is evicted first,
//! because an honest write waits only while its dependency is in transit.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::write::Write;
use crate::proto::base::bound::Bound;
use crate::proto::base::replica_name::Replica;
use crate::proto::base::version_vector::Dot;

/// Maximum number of writes that wait for their causal past.
pub(super) const MAX_BUFFERED_WRITES: usize = 4_096;
/// Maximum bytes of the writes that wait for their causal past.
const MAX_BUFFERED_BYTES: usize = 16 << 20;

#[derive(Clone, Debug)]
struct BufferedWrite {
    write: Arc<Write>,
    /// A missing write that it depends on.
    cause: Dot,
    /// Number of this write in the order of arrival.
    arrival: u64,
}

/// The waiting writes, with indexes by the write that they wait for and by age.
#[derive(Clone, Debug, Default)]
pub(super) struct CausalBuffer {
    writes: BTreeMap<Dot, BufferedWrite>,
    /// Pairs of a missing write and a write that waits for it.
    by_cause: BTreeSet<(Dot, Dot)>,
    by_arrival: BTreeMap<u64, Dot>,
    arrivals: u64,
    bytes: usize,
}

impl CausalBuffer {
    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn contains(&self, dot: &Dot) -> bool {
        self.writes.contains_key(dot)
    }

    /// Stores a write that depends on the missing write `cause`. Returns the number of older writes
    /// evicted to make room. Anti-entropy resends the evicted writes.
    pub(crate) fn insert(&mut self, write: Arc<Write>, cause: Dot) -> usize {
        let dot = write.dot.clone();
        let arrival = self.arrivals;
        self.arrivals += 1;
        self.bytes += write.size();
        self.by_cause.insert((cause.clone(), dot.clone()));
        self.by_arrival.insert(arrival, dot.clone());
        self.writes.insert(dot, BufferedWrite { write, cause, arrival });

        let mut dropped = 0;
        while (Bound::CausalBuffer.is_exceeded(self.writes.len(), MAX_BUFFERED_WRITES)
            || self.bytes > MAX_BUFFERED_BYTES)
            && let Some((_, oldest)) = self.by_arrival.pop_first()
        {
            self.remove(&oldest);
            dropped += 1;
        }
        dropped
    }

    /// Removes and returns the writes that wait for `after`, or for an earlier dot of that replica.
    pub(crate) fn take_ready(&mut self, after: &Dot) -> Vec<Arc<Write>> {
        // No write has the count 0, so this pair sorts before all pairs whose cause is of that
        // replica.
        let before_first = |replica: Replica| Dot { replica, count: 0 };
        let start = (before_first(after.replica.clone()), before_first("".into()));
        let ready = self.by_cause.range(start..).take_while(|(cause, _)| cause <= after);
        let ready: Vec<Dot> = ready.map(|(_, dot)| dot.clone()).collect();
        ready.iter().filter_map(|dot| self.remove(dot)).collect()
    }

    /// Removes and returns all writes.
    pub(crate) fn take_all(&mut self) -> Vec<Arc<Write>> {
        let all = std::mem::take(self);
        self.arrivals = all.arrivals;
        all.writes.into_values().map(|waiting| waiting.write).collect()
    }

    fn remove(&mut self, dot: &Dot) -> Option<Arc<Write>> {
        let BufferedWrite { write, cause, arrival } = self.writes.remove(dot)?;
        self.bytes -= write.size();
        self.by_arrival.remove(&arrival);
        self.by_cause.remove(&(cause, dot.clone()));
        Some(write)
    }
}
