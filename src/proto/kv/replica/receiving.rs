//! Receives the writes of other replicas: gives them to the store, persists them and forwards them.
//!
//! One turn applies a bounded number of writes, rounded up to the end of a batch. The others wait
//! in `backlog`. A write for which there is no room is dropped, and anti-entropy brings it again.

use std::sync::Arc;

use super::{
    Breach, Conn, Dot, Flow, Limit, OpenPaths, Origin, PeerTurn, Replication, Severity, Write,
    WriteError, backlog, expiry,
};
use crate::proto::kv::store::ReceiveResult;

/// Maximum characters of a key that the log shows for a refused write.
const MAX_KEY_SHOWN: usize = 50;

/// The result of receiving the writes of one message.
#[derive(Default)]
struct ReceivedWrites {
    applied: Vec<Arc<Write>>,
    /// Bytes that the disk has to take for them.
    disk_bytes: usize,
    /// Buffered writes whose causal past has now arrived, but for which the allowance or the disk's
    /// room did not suffice. They go to the backlog after the last write of the message. An invalid
    /// write or a full disk drops them, and anti-entropy has to bring them again.
    released: Vec<Arc<Write>>,
    /// Whether the last write waits for the end of its batch.
    ends_within_batch: bool,
    /// Whether a write waits for others that have not arrived.
    has_gap: bool,
    /// Whether a write was invalid.
    has_invalid: bool,
}

impl Replication {
    /// Handles writes from a neighbour: applies those whose causal past is here, persists them and
    /// forwards them. Returns a breach if one is invalid. `conn` is `NO_LINK` for writes that have
    /// waited here for their past.
    pub(super) fn on_writes(
        &mut self,
        turn: &mut PeerTurn<'_>,
        flow: &mut Flow,
        conn: Conn,
        writes: Vec<Arc<Write>>,
        paths: &OpenPaths,
    ) -> Result<(), Breach> {
        // Even if the writes are dropped below, they show that another replica is deleting expired
        // values, and that a fetch makes progress.
        self.expiries.note_deletes(turn.now, &self.store, &writes);
        self.sources.count_received(turn.now, conn, writes.iter().map(|write| write.size()).sum());

        // Too much waits for the disk. The writes are dropped, and anti-entropy brings them again.
        if self.disk.is_far_behind() {
            turn.over_limit(Limit::Unwritten, None);
            return Ok(());
        }

        // The applied writes are persisted and passed on, even if a later write of the message was
        // invalid.
        let received = self.receive_all(turn, conn, writes);
        if !received.applied.is_empty() {
            self.counters.received += received.applied.len() as u64;
            let keys = self.persist_applied(turn, &received.applied, Origin::Received);
            self.notify_follower(turn, keys, 0);
            self.sources.mark_applied(turn.now, conn);

            // Repaired writes are forwarded as well, because neighbours further down the tree may
            // lack them. A neighbour that has them drops them.
            let onward = expiry::exported(received.applied, turn.now);
            self.feeds.push(turn, &mut self.disk, &flow.uplink, Some(conn), onward, paths);

            self.serve_blocked(turn);
        }
        if received.has_invalid {
            return Err(Breach);
        }
        if received.ends_within_batch {
            self.part_grew(turn.now, &flow.uplink, conn);
        }

        // A write waits for its causal past. From this replica's context (its version vector) the
        // sender finds the writes that are missing here.
        if received.has_gap && conn != backlog::NO_LINK {
            self.exchange_contexts(turn, conn);
        }
        Ok(())
    }

    /// Gives writes from another replica to the store, up to the first one that is invalid or has
    /// no room on the disk. One turn handles only its [allowance](backlog::Backlog::allowance), and
    /// the rest goes to the backlog for later turns. The caller persists the applied ones.
    fn receive_all(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        writes: Vec<Arc<Write>>,
    ) -> ReceivedWrites {
        let mut received = ReceivedWrites::default();
        let mut writes = writes.into_iter();

        while self.backlog.allowance(turn.now) > 0
            && let Some(mut write) = writes.next()
        {
            // A new value needs room on the disk. Without room, anti-entropy resends this write and
            // the later ones when there is some.
            let added = self.store.bytes_added_by(&write);
            received.disk_bytes += disk_bytes_of(added);
            if added > 0 && !self.disk.has_room_for_replica(received.disk_bytes) {
                let wanted = [(write.dot.replica.clone(), write.dot.count)].into_iter().collect();
                let wasted = (added + writes.map(|later| later.size()).sum::<usize>()) as u64;
                self.room.note_shortage(turn, &mut self.timers, wanted, 2 * wasted, wasted);
                return received;
            }

            // A value that expires gets a deadline by this replica's clock. `NO_LINK` marks a write
            // that has waited here for its causal past, and has one already.
            if conn != backlog::NO_LINK && !self.store.has(&write.dot) {
                expiry::import(&mut write, turn.now);
            }

            self.receive_one(turn, conn, write, &mut received);
            if received.has_invalid {
                return received;
            }
        }

        self.backlog.put_back(conn, writes.collect());
        self.backlog.put_back(backlog::NO_LINK, std::mem::take(&mut received.released));
        received
    }

    /// Gives one write from another replica to the store, and adds the result to `received`.
    /// Buffered writes that have waited for this one are applied with it, as far as the turn's
    /// limit and the disk allow. The others go to `released`, which the caller queues for later
    /// turns. Applied and buffered writes count against the turn's limit.
    fn receive_one(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        write: Arc<Write>,
        received: &mut ReceivedWrites,
    ) {
        // Many seals slow down comparisons, so each neighbour has a rate limit for them. One beyond
        // it is dropped, and anti-entropy resends it later.
        let is_new_seal = write.is_seal() && !self.store.has(&write.dot);
        if is_new_seal && !self.neighbours.allows_seal(turn.now, conn) {
            turn.over_limit(Limit::Seals, None);
            return;
        }

        // If the write names an unknown write of this very replica, the disk here is an old copy.
        // Only a new name then avoids reusing dots.
        if write.is_sane() {
            self.rename_if_ended(turn, &write);
        }

        // Buffered writes are applied now only if none is put off already, and the whole buffer
        // fits on the disk, which stores each write twice. This write takes 1 of the turn's limit.
        let bytes_with_waiting = received.disk_bytes + 2 * self.store.waiting_bytes();
        let all_fit =
            received.released.is_empty() && self.disk.has_room_for_replica(bytes_with_waiting);
        let most = if all_fit { self.backlog.allowance(turn.now) - 1 } else { 0 };

        let dot = write.dot.clone();
        let key = write.key.clone();
        let result = self.store.receive_some(write, most, &mut received.released);
        received.ends_within_batch = matches!(result, Ok(ReceiveResult::Unfinished));
        match result {
            Ok(ReceiveResult::Applied(writes)) => {
                self.backlog.count(turn.now, writes.len());
                // The caller has added the bytes of the received write and its batch. The later
                // ones were buffered until it arrived, and now go to the disk too.
                let released = writes.iter().skip_while(|write| write.dot != dot).skip(1);
                received.disk_bytes += disk_bytes_of(released.map(|write| write.size()).sum());
                received.applied.extend(writes);
            }
            // The write counts against the turn's limit when its batch is applied.
            Ok(ReceiveResult::Unfinished) => {
                self.store.unfinished.note_arrival(dot.replica, conn, turn.now)
            }
            Ok(ReceiveResult::Known) => self.counters.duplicates += 1,
            // The write is buffered, because a write that it depends on is missing.
            Ok(ReceiveResult::Held) => {
                self.backlog.count(turn.now, 1);
                received.has_gap = true;
            }
            // The write waits too, and has evicted an older one from the full buffer.
            Ok(ReceiveResult::Dropped) => {
                self.backlog.count(turn.now, 1);
                turn.over_limit(Limit::Held, None);
                received.has_gap = true;
            }
            // The local version vector is full, but an honest sender's may not be. So this is
            // not a protocol violation, and later writes in the message may still fit.
            Err(WriteError::Replica) => {
                self.counters.refused += 1;
                turn.over_limit(Limit::Replicas, None);
            }
            Err(error) => {
                self.counters.refused += 1;
                log_refused_write(turn, &dot, &key, &error);
                received.has_invalid = true;
            }
        }
    }
}

/// Bytes that the disk gets for writes of this size: the writes, and the versions that they create.
fn disk_bytes_of(size: usize) -> usize {
    2 * size
}

fn log_refused_write(turn: &mut PeerTurn<'_>, dot: &Dot, key: &str, error: &WriteError) {
    let keys = vec![
        ("replica", dot.replica.to_string()),
        ("number", dot.count.to_string()),
        ("key", key.chars().take(MAX_KEY_SHOWN).collect()),
        ("reason", error.to_string()),
    ];
    turn.note(Severity::Warn, "write refused", keys);
}
