//! The received writes of batches whose last write is not applied yet.
//!
//! A batch may take many messages, and its sender may crash between two of them. So each write that
//! has [`Write::more`] waits here, in memory only. The last write of the batch stands for all of
//! them: it waits for their causal past, and they are applied with it. If their link ends
//! or falls idle before that, they are dropped.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::write::Write;
use crate::proto::base::replica_name::Replica;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::Dot;
use crate::proto::machine::Conn;

/// Maximum number of writes that wait. It is twice the length of a replica's log, so each batch
/// that a repair can bring has room. A longer one arrives in a snapshot.
const MAX_WRITES: usize = 32_768;
/// Maximum bytes of the writes that wait: twice those of a replica's log, for the same reason.
const MAX_BYTES: usize = 32 << 20;

/// How the waiting writes of one writer have arrived.
#[derive(Clone, Copy, Debug)]
struct Arrival {
    /// The link that has brought the last one.
    conn: Conn,
    first: Time,
    last: Time,
}

#[derive(Clone, Debug, Default)]
pub(super) struct UnfinishedBatches {
    writes: BTreeMap<Dot, Arc<Write>>,
    bytes: usize,
    arrivals: BTreeMap<Replica, Arrival>,
}

impl UnfinishedBatches {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Keeps a write. If there is no room, all others are dropped, because some may belong to a
    /// batch that never ends. Anti-entropy resends each batch from its beginning.
    pub(crate) fn insert(&mut self, write: Arc<Write>) {
        // The writer was put back in time, and has given the dots to other writes.
        if self.writes.get(&write.dot).is_some_and(|earlier| earlier.at != write.at) {
            self.remove_all(|dot| dot.replica == write.dot.replica);
        }

        self.remove(&write.dot);
        if self.writes.len() >= MAX_WRITES || self.bytes + write.size() > MAX_BYTES {
            *self = Self::default();
        }

        self.bytes += write.size();
        self.writes.insert(write.dot.clone(), write);
    }

    /// The writes that precede `last` in its batch, in their order, back to the first one that is
    /// not here. All writes of a batch have the same time.
    pub(crate) fn before(&self, last: &Write) -> Vec<Arc<Write>> {
        let Dot { replica, count } = &last.dot;
        let dots = (1..*count).rev().map(|count| Dot { replica: replica.clone(), count });
        let found = dots.map_while(|dot| self.writes.get(&dot));

        let mut writes: Vec<_> = found.take_while(|write| write.at == last.at).cloned().collect();
        writes.reverse();
        writes
    }

    /// The writes of a writer that follow its first `count`, up to the first one that is not here.
    pub(crate) fn after(&self, writer: &Replica, count: u64) -> impl Iterator<Item = &Arc<Write>> {
        let later = self.writes.range(Dot { replica: writer.clone(), count: count + 1 }..);
        later.zip(count + 1..).map_while(move |((dot, write), next)| {
            (dot.replica == *writer && dot.count == next).then_some(write)
        })
    }

    pub(crate) fn remove(&mut self, dot: &Dot) {
        if let Some(write) = self.writes.remove(dot) {
            self.bytes -= write.size();
            if !has_writer(&self.writes, &dot.replica) {
                self.arrivals.remove(&dot.replica);
            }
        }
    }

    pub(crate) fn note_arrival(&mut self, writer: Replica, conn: Conn, now: Time) {
        let first = self.arrivals.get(&writer).map_or(now, |arrival| arrival.first);
        self.arrivals.insert(writer, Arrival { conn, first, last: now });
    }

    /// The writers of which a write has arrived within this time.
    pub(crate) fn writers_within(
        &self,
        now: Time,
        time: Duration,
    ) -> impl Iterator<Item = &Replica> {
        let recent =
            self.arrivals.iter().filter(move |(_, arrival)| now.since(arrival.last) < time);
        recent.map(|(writer, _)| writer)
    }

    /// Those of them whose writes have been arriving for at least this time.
    pub(crate) fn slow_writers(&self, now: Time, time: Duration) -> impl Iterator<Item = &Replica> {
        self.writers_within(now, time).filter(move |writer| {
            self.arrivals.get(*writer).is_some_and(|arrival| now.since(arrival.first) >= time)
        })
    }

    /// Drops the writes of each writer whose arrival `has_ended`, by its link and its last time. The
    /// writer may have crashed.
    pub(crate) fn remove_orphans(&mut self, has_ended: impl Fn(Conn, Time) -> bool) {
        let mut arrivals = std::mem::take(&mut self.arrivals);
        arrivals.retain(|_, arrival| !has_ended(arrival.conn, arrival.last));
        self.remove_all(|dot| !arrivals.contains_key(&dot.replica));
        self.arrivals = arrivals;
    }

    /// Drops the writes whose dots pass a test.
    pub(crate) fn remove_all(&mut self, is_dropped: impl Fn(&Dot) -> bool) {
        self.writes.retain(|dot, _| !is_dropped(dot));
        self.bytes = self.writes.values().map(|write| write.size()).sum();
        self.arrivals.retain(|writer, _| has_writer(&self.writes, writer));
    }
}

fn has_writer(writes: &BTreeMap<Dot, Arc<Write>>, writer: &Replica) -> bool {
    let mut later = writes.range(Dot { replica: writer.clone(), count: 0 }..);
    later.next().is_some_and(|(dot, _)| dot.replica == *writer)
}
