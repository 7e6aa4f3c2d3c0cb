//! Values that expire.
//!
//! Each replica keeps a deadline by its own clock, and sends others the time that is left. So
//! clocks need not agree. The replica that wrote a value deletes it on expiry, and that delete
//! replicates like any other. If the writer has crashed or is cut off, another replica deletes the
//! value a little later.
//!
//! For the values of each writer, the replicas have a fixed order. A replica waits as long as it
//! receives such deletes from one that comes before it. So one replica makes nearly all deletes,
//! however many values expire at once.
//!
//! Writers cannot outrun the deletes: a request that writes values with a time to live first
//! deletes several times as many that are due. And a read first deletes the values of its key that
//! are due.

use std::sync::Arc;
use std::time::Duration;

use super::{
    BTreeMap, Dot, DurableQueue, PeerTurn, Replica, ReplicaTimer, ReplicaTimers, Request,
    STEP_PAUSE, Seen, StoreState, Time, Value, Write,
};
use crate::proto::base::cow_map::Cursor;
use crate::proto::kv::clock_compaction::spread_of;
use crate::proto::kv::write::Edit;

/// How long other replicas wait for the writer of an expired value to delete it.
const GRACE: Duration = Duration::from_millis(500);
/// Maximum jitter added to `GRACE`, so that usually only one replica makes the delete.
const SPREAD: Duration = Duration::from_secs(2);
/// Maximum number of expired keys deleted in one turn, because a turn blocks all other work.
pub(super) const MAX_TOGETHER: usize = 500;
/// Maximum bytes that may wait for the disk when a further step of deletes begins. Clients' writes
/// wait behind them.
const MAX_UNWRITTEN_DELETES: usize = 1 << 20;
/// Time by which the deletes may be late before writers have to help.
const LAG: Duration = Duration::from_millis(100);
/// Number of due values that a writer deletes for each value with a time to live that it writes.
const DELETES_PER_WRITE: usize = 4;
/// Retry interval for expiry while this replica cannot write.
const TRY_AGAIN: Duration = Duration::from_secs(1);
/// Age from which a write is sent with the time that its value has left. A younger one is sent with
/// its time to live alone, which is shorter on the wire.
const FRESH: Duration = Duration::from_millis(50);

/// Decides when this replica deletes an expired value, and makes the delete in the store. The
/// caller persists and pushes it.
#[derive(Debug, Default)]
pub(super) struct Expiries {
    /// By writer: the last time at which an earlier replica in the order deleted an expired value.
    deleted_elsewhere: BTreeMap<Replica, Time>,
    /// Time at which this replica began to serve. Others may have begun at the same time.
    serving_since: Time,
    /// Time at which a transfer last made progress: bytes of a fetch arrived, or a snapshot's merge
    /// took a step. The transfer may bring the deletes, so this replica's own ones wait.
    pub transfer_progress_at: Time,
    /// Further time for which the values of other runs stay, because this peer's downtime may not
    /// count against them (`downtime`).
    pub doubt: Duration,
    /// Earliest time of the next deletes.
    next_step: Time,
    /// The batch with the last deletes. While the disk is busy, the next ones wait for it.
    batch: u64,
}

impl Expiries {
    /// Records that this replica serves from now on.
    pub(crate) fn resume(&mut self, now: Time) {
        self.serving_since = now;
        self.next_step = now;
    }

    /// Looks in received writes, before they are applied, for signs that another replica is
    /// deleting expired values, so that this one does not repeat that work.
    ///
    /// Each replica deletes a writer's expired values after a `delay` of its own. While one with a
    /// shorter delay is doing so, this replica puts its deletes off (`deleted_elsewhere`).
    pub(crate) fn note_deletes(&mut self, now: Time, store: &StoreState, writes: &[Arc<Write>]) {
        let me = store.name();
        for delete in writes.iter().filter(|write| write.value.is_none() && !write.is_seal()) {
            let Some(deleted) = delete.replaces.first() else { continue };
            let writer = &deleted.replica;
            let has_expiring_values = store.table.deadlines().contains_key(writer);
            // One record for each writer is enough in this turn.
            if !has_expiring_values || self.deleted_elsewhere.get(writer) == Some(&now) {
                continue;
            }

            // A client's delete of a live value does not count. A missing version may have expired
            // here too. Deadlines differ a little between replicas, so a near one counts as passed.
            let version = store.get(&delete.key).iter().find(|version| version.dot == *deleted);
            let is_expired = version
                .is_none_or(|version| version.value.deadline().is_some_and(|at| at <= now + GRACE));

            // Names break a tie, so that two replicas never wait for each other.
            let deleter = &delete.dot.replica;
            if is_expired && (delay(deleter, writer), deleter) < (delay(me, writer), me) {
                self.deleted_elsewhere.insert(writer.clone(), now);
            }
        }
    }

    /// The time of this replica's next delete of a writer's value.
    fn next_of(&self, store: &StoreState, writer: &Replica) -> Option<Time> {
        let (&(deadline, _), _) = store.table.deadlines().get(writer)?.at(Cursor::default())?;

        // The wait begins anew with each delete of an earlier replica. A snapshot under way may
        // bring the deletes too.
        let elsewhere = self.deleted_elsewhere.get(writer).copied().unwrap_or_default();
        Some(self.due_at(store, deadline.max(elsewhere).max(self.transfer_progress_at), writer))
    }

    /// The time at which this replica may delete a writer's value with this deadline.
    fn due_at(&self, store: &StoreState, deadline: Time, writer: &str) -> Time {
        (deadline + self.doubt_of(store, writer)).max(self.serving_since)
            + delay(store.name(), writer)
    }

    fn doubt_of(&self, store: &StoreState, writer: &str) -> Duration {
        if writer == &**store.name() { Duration::ZERO } else { self.doubt }
    }

    /// The time of this replica's next delete, and the writer of that value.
    fn next<'a>(&self, store: &'a StoreState) -> Option<(Time, &'a Replica)> {
        let writers = store.table.deadlines().keys();
        writers.filter_map(|writer| Some((self.next_of(store, writer)?, writer))).min()
    }

    /// Brings the timer forward for the values of new writes. If they have replaced the next value
    /// to expire, the timer fires in vain once.
    pub(crate) fn schedule_for(
        &self,
        timers: &mut ReplicaTimers,
        store: &StoreState,
        writes: &[Arc<Write>],
    ) {
        let expiring = writes.iter().filter(|write| expires(&write.value));
        let next = expiring.filter_map(|write| self.next_of(store, &write.dot.replica));
        if let Some(at) = next.min() {
            timers.set_earlier(ReplicaTimer::Expire, at.max(self.next_step));
        }
    }

    /// Sets the timer for the next value that expires.
    pub(crate) fn schedule(&mut self, timers: &mut ReplicaTimers, store: &StoreState) {
        let deadlines = store.table.deadlines();
        self.deleted_elsewhere.retain(|writer, _| deadlines.contains_key(writer));
        match self.next(store) {
            Some((at, _)) => timers.set(ReplicaTimer::Expire, at.max(self.next_step)),
            None => timers.cancel(&ReplicaTimer::Expire),
        }
    }

    /// Notes that the timer has fired. Returns whether deletes may be made now.
    pub(crate) fn begin_step(&mut self, now: Time, disk: &DurableQueue, can_write: bool) -> bool {
        self.next_step = now + if can_write { STEP_PAUSE } else { TRY_AGAIN };

        // The writes of clients wait behind these deletes. So a busy disk first has to confirm the
        // last ones.
        let disk_keeps_up =
            disk.unwritten_bytes() < MAX_UNWRITTEN_DELETES || disk.is_durable(self.batch);
        can_write && disk_keeps_up && !disk.is_stalled()
    }

    /// Notes that the deletes of a step have gone to the disk, with this batch at the latest.
    pub(crate) fn end_step(&mut self, batch: u64) {
        self.batch = batch;
    }

    /// Deletes expired values before a request is served. A read first deletes the values of its
    /// key that are due. A request that writes values with a time to live helps with the deletes if
    /// those lag, so that writers cannot outrun them. Returns the deletes.
    pub(crate) fn delete_before(
        &self,
        turn: &PeerTurn<'_>,
        store: &mut StoreState,
        request: &Request,
    ) -> Vec<Arc<Write>> {
        let expiring = match request {
            Request::Get(key) => return self.delete_due_of(turn, store, key),
            Request::Edit(edit, _) => usize::from(expires(&edit.value)),
            Request::All(edits) => edits.iter().filter(|edit| expires(&edit.value)).count(),
            Request::AllIf(edits) => edits.iter().filter(|(edit, _)| expires(&edit.value)).count(),
            Request::List(_)
            | Request::DeletePage { .. }
            | Request::Relayed(..)
            | Request::Restore { .. } => 0,
        };

        // Deletes in small batches would cost more, so the timer does them while it keeps up.
        if expiring > 0 && self.next(store).is_some_and(|(at, _)| at + LAG < turn.now) {
            return self.delete_due(turn, store, DELETES_PER_WRITE * expiring);
        }
        Vec::new()
    }

    /// Deletes up to `most` values that are due, and returns the deletes. It begins with the writer
    /// whose values are due first.
    ///
    /// A value is due a `delay` after its deadline. That is zero at the writer's address and
    /// differs between the other replicas, so that normally only one of them deletes.
    pub(crate) fn delete_due(
        &self,
        turn: &PeerTurn<'_>,
        store: &mut StoreState,
        most: usize,
    ) -> Vec<Arc<Write>> {
        let mut writes = Vec::new();
        while let Some((at, writer)) = self.next(store)
            && at <= turn.now
            && let Some(deadlines) = store.table.deadlines().get(writer)
        {
            // A writer's values are in the order of their deadlines. The due ones are collected
            // first, because each delete changes that index.
            let writer = writer.clone();
            let delay = delay(store.name(), &writer) + self.doubt_of(store, &writer);
            let due =
                deadlines.iter().take_while(|((deadline, _), _)| *deadline + delay <= turn.now);
            let due = due.take(most.saturating_sub(writes.len()));
            let due: Vec<(u64, Arc<str>)> =
                due.map(|((_, count), key)| (*count, key.clone())).collect();

            let before = writes.len();
            for (count, key) in due {
                let dot = Dot { replica: writer.clone(), count };
                writes.extend(delete_version(store, turn.wall(), key, &dot));
            }
            if writes.len() == before {
                break;
            }
        }
        writes
    }

    /// Deletes the values of one key that are due, even if their deletes may be on the way from
    /// another replica.
    fn delete_due_of(
        &self,
        turn: &PeerTurn<'_>,
        store: &mut StoreState,
        key: &Arc<str>,
    ) -> Vec<Arc<Write>> {
        let mut due = Vec::new();
        for version in store.get(key) {
            if let Some(deadline) = version.value.deadline()
                && self.due_at(store, deadline, &version.dot.replica) <= turn.now
            {
                due.push(version.dot.clone());
            }
        }

        due.iter().flat_map(|dot| delete_version(store, turn.wall(), key.clone(), dot)).collect()
    }
}

/// Delay between the expiry of a writer's value and its deletion by `replica`: zero at the writer's
/// address, else `GRACE` plus jitter.
fn delay(replica: &str, writer: &str) -> Duration {
    if replica.split('@').next() == writer.split('@').next() {
        return Duration::ZERO;
    }
    GRACE + SPREAD.mul_f64(spread_of((replica, writer)))
}

/// Whether this is a value with a time to live.
fn expires(value: &Option<Value>) -> bool {
    value.as_ref().is_some_and(|value| value.ttl().is_some())
}

/// Whether a value expires, and more than `FRESH` of its time to live has passed.
fn has_aged(value: &Value, now: Time) -> bool {
    let Some(ttl) = value.ttl() else { return false };
    value.deadline().is_some_and(|deadline| deadline.since(now) + FRESH < ttl)
}

/// Gives the value of a received write its deadline. It has none, or one of the sender's clock.
pub(super) fn import(write: &mut Arc<Write>, now: Time) {
    if expires(&write.value)
        && let Some(value) = &mut Arc::make_mut(write).value
    {
        value.import(now);
    }
}

/// Prepares writes for another replica: each value has the time that it has left, unless it is
/// still fresh.
pub(super) fn exported(mut writes: Vec<Arc<Write>>, now: Time) -> Vec<Arc<Write>> {
    for write in &mut writes {
        if write.value.as_ref().is_some_and(|value| has_aged(value, now))
            && let Some(value) = &mut Arc::make_mut(write).value
        {
            value.export(now);
        }
    }
    writes
}

/// Deletes one version as a client would that has seen only this one, so its siblings survive.
fn delete_version(store: &mut StoreState, wall: Time, key: Arc<str>, dot: &Dot) -> Vec<Arc<Write>> {
    let Some(expired) = store.get(&key).iter().find(|version| version.dot == *dot) else {
        return Vec::new();
    };
    let mut seen = Seen::default();
    expired.add_to_seen(&mut seen);

    let edit = Edit { key, value: None };
    let edited = store.edit_within(usize::MAX, wall, vec![edit], Some(&seen));
    edited.map(|edited| edited.writes).unwrap_or_default()
}
