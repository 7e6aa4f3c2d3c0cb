//! The received writes of batches whose last write is not applied yet.
//!
//! A batch may take many messages, and its sender may crash between two of them. So each write that
//! has [`Write::more`] waits here, in memory only. The last write of the batch stands for all of
//! them: it waits for their causal past, and they are applied with it. If their link ends
//! before that, they are dropped.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::write::Write;
use crate::proto::base::replica_name::Replica;
use crate::proto::base::version_vector::Dot;
use crate::proto::machine::Conn;

/// Maximum number of writes that wait. It is twice the length of a replica's log, so each batch
/// that a repair can bring has room. A longer one arrives in a snapshot.
const MAX_WRITES: usize = 32_768;
/// Maximum bytes of the writes that wait: twice those of a replica's log, for the same reason.
const MAX_BYTES: usize = 32 << 20;

#[derive(Clone, Debug, Default)]
pub(super) struct UnfinishedBatches {
    writes: BTreeMap<Dot, Arc<Write>>,
    bytes: usize,
    /// For each writer, the link that has brought its last such write.
    links: BTreeMap<Replica, Conn>,
}

impl UnfinishedBatches {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Keeps a write. If there is no room, all others are dropped, because some may belong to a
    /// batch that never ends. Anti-entropy resends each batch from its beginning.
    pub(crate) fn insert(&mut self, write: Arc<Write>) {
        self.remove(&write.dot);
        if self.writes.len() >= MAX_WRITES || self.bytes + write.size() > MAX_BYTES {
            *self = Self::default();
        }

        self.bytes += write.size();
        self.writes.insert(write.dot.clone(), write);
    }

    /// The writes that precede `last` in its batch, in their order, back to the first one that is
    /// not here.
    pub(crate) fn before(&self, last: &Dot) -> Vec<Arc<Write>> {
        let dots = (1..last.count).rev().map(|count| Dot { replica: last.replica.clone(), count });
        let mut writes: Vec<_> = dots.map_while(|dot| self.writes.get(&dot).cloned()).collect();
        writes.reverse();
        writes
    }

    pub(crate) fn remove(&mut self, dot: &Dot) {
        if let Some(write) = self.writes.remove(dot) {
            self.bytes -= write.size();
        }
    }

    pub(crate) fn note_link(&mut self, writer: Replica, conn: Conn) {
        self.links.insert(writer, conn);
    }

    /// Drops the writes whose link is not among the `open` ones. Their writer may have crashed, or
    /// may be put back in time and give their dots to other writes.
    pub(crate) fn remove_orphans(&mut self, open: &[Conn]) {
        let mut links = std::mem::take(&mut self.links);
        links.retain(|_, conn| open.contains(conn));
        self.remove_all(|dot| !links.contains_key(&dot.replica));
        self.links = links;
    }

    /// Drops the writes whose dots pass a test.
    pub(crate) fn remove_all(&mut self, is_dropped: impl Fn(&Dot) -> bool) {
        self.writes.retain(|dot, _| !is_dropped(dot));
        self.bytes = self.writes.values().map(|write| write.size()).sum();
    }
}
