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
    Dot, PeerTurn, Replica, ReplicaTimer, Replication, Request, STEP_PAUSE, Seen, Time, Value,
    Write,
};
use crate::proto::base::cow_map::Cursor;
use crate::proto::base::sorted::SortedMap;
use crate::proto::kv::clock_compaction::spread_of;
use crate::proto::kv::write::Edit;

/// How long other replicas wait for the writer of an expired value to delete it.
const GRACE: Duration = Duration::from_millis(500);
/// Maximum jitter added to `GRACE`, so that usually only one replica makes the delete.
const SPREAD: Duration = Duration::from_secs(2);
/// Maximum number of expired keys deleted in one turn, because a turn blocks all other work.
const MAX_TOGETHER: usize = 500;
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

/// The state that delays the deletes of this replica.
#[derive(Debug, Default)]
pub(super) struct Expiries {
    /// By writer: the last time at which an earlier replica in the order deleted an expired value.
    deleted_elsewhere: SortedMap<Replica, Time>,
    /// Time at which this replica began to serve. Others may have begun at the same time.
    serving_since: Time,
    /// Earliest time of the next deletes.
    next_step: Time,
    /// The batch with the last deletes. While the disk is busy, the next ones wait for it.
    batch: u64,
}

impl Expiries {
    /// Records that this replica serves from now on.
    pub fn resume(&mut self, now: Time) {
        self.serving_since = now;
        self.next_step = now;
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

impl Replication {
    /// At the start, gives a deadline to each recovered value that has a time to live but no
    /// deadline. This crate's own storage keeps deadlines, but that of an embedding program may
    /// not.
    pub(super) fn date_recovered(&mut self, turn: &mut PeerTurn<'_>) {
        if !self.store.table.has_undated() {
            return;
        }

        // The loop reads a copy of the table, because it changes the store's.
        let recovered = self.store.table.clone();
        let mut changed_keys = Vec::new();
        for (key, versions) in recovered.iter() {
            let mut versions = versions.to_vec();
            let mut has_changed = false;
            for version in &mut versions {
                if version.value.ttl().is_some() && version.value.deadline().is_none() {
                    version.value.import(turn.now);
                    has_changed = true;
                }
            }
            if has_changed {
                Arc::make_mut(&mut self.store.table).set(key, versions);
                changed_keys.push(key.clone());
            }
        }

        // The deadlines go to the disk. Otherwise each start would begin the times to live anew.
        let changes = self.versions_of(changed_keys).collect();
        self.disk.persist(turn, changes);
    }

    /// Looks in received writes, before they are applied, for signs that another replica is
    /// deleting expired values, so that this one does not repeat that work.
    ///
    /// Each replica deletes a writer's expired values after a `delay` of its own. While one with a
    /// shorter delay is doing so, this replica puts its deletes off (`deleted_elsewhere`).
    pub(super) fn note_deletes(&mut self, now: Time, writes: &[Arc<Write>]) {
        let me = self.store.name();
        for delete in writes.iter().filter(|write| write.value.is_none() && !write.is_seal()) {
            let Some(deleted) = delete.replaces.first() else { continue };
            let writer = &deleted.replica;
            let has_expiring_values = self.store.table.deadlines().contains_key(writer);
            // One record for each writer is enough in this turn.
            if !has_expiring_values || self.expiries.deleted_elsewhere.get(writer) == Some(&now) {
                continue;
            }

            // A client's delete of a live value does not count. A missing version may have expired
            // here too. Deadlines differ a little between replicas, so a near one counts as passed.
            let version =
                self.store.get(&delete.key).iter().find(|version| version.dot == *deleted);
            let is_expired = version
                .is_none_or(|version| version.value.deadline().is_some_and(|at| at <= now + GRACE));

            // Names break a tie, so that two replicas never wait for each other.
            let deleter = &delete.dot.replica;
            if is_expired && (delay(deleter, writer), deleter) < (delay(me, writer), me) {
                self.expiries.deleted_elsewhere.insert(writer.clone(), now);
            }
        }
    }

    /// The time of this replica's next delete of a writer's value.
    fn next_expiry_of(&self, writer: &Replica) -> Option<Time> {
        let (&(deadline, _), _) = self.store.table.deadlines().get(writer)?.at(Cursor::default())?;

        // The wait begins anew with each delete of an earlier replica. A snapshot under way may
        // bring the deletes too.
        let elsewhere = self.expiries.deleted_elsewhere.get(writer).copied().unwrap_or_default();
        Some(self.due_at(deadline.max(elsewhere).max(self.transfer_progress_at), writer))
    }

    /// The time at which this replica may delete a writer's value with this deadline.
    fn due_at(&self, deadline: Time, writer: &str) -> Time {
        deadline.max(self.expiries.serving_since) + delay(self.store.name(), writer)
    }

    /// The time of this replica's next delete, and the writer of that value.
    fn next_expiry(&self) -> Option<(Time, &Replica)> {
        let writers = self.store.table.deadlines().keys();
        writers.filter_map(|writer| Some((self.next_expiry_of(writer)?, writer))).min()
    }

    /// Brings the timer forward for the values of new writes. If they have replaced the next value
    /// to expire, the timer fires in vain once.
    pub(super) fn schedule_expiry_of(&mut self, writes: &[Arc<Write>]) {
        let expiring = writes.iter().filter(|write| expires(&write.value));
        let next = expiring.filter_map(|write| self.next_expiry_of(&write.dot.replica));
        if let Some(at) = next.min() {
            self.timers.set_earlier(ReplicaTimer::Expire, at.max(self.expiries.next_step));
        }
    }

    /// Sets the timer for the next value that expires.
    pub(super) fn schedule_expiry(&mut self) {
        let deadlines = self.store.table.deadlines();
        self.expiries.deleted_elsewhere.retain(|writer, _| deadlines.contains_key(writer));
        match self.next_expiry() {
            Some((at, _)) => self.timers.set(ReplicaTimer::Expire, at.max(self.expiries.next_step)),
            None => self.timers.cancel(&ReplicaTimer::Expire),
        }
    }

    /// Deletes a bounded number of expired values when the timer is due, and sets it for the next
    /// ones.
    pub(super) fn delete_expired(&mut self, turn: &mut PeerTurn<'_>) {
        let can_write = self.may_write_unasked();
        self.expiries.next_step = turn.now + if can_write { STEP_PAUSE } else { TRY_AGAIN };

        // The writes of clients wait behind these deletes. So a busy disk first has to confirm the
        // last ones.
        let disk_keeps_up = self.disk.unwritten_bytes() < MAX_UNWRITTEN_DELETES
            || self.disk.is_durable(self.expiries.batch);
        if can_write && disk_keeps_up && !self.disk.is_stalled() {
            self.delete_due(turn, MAX_TOGETHER);
            self.expiries.batch = self.disk.last_batch();
        }

        self.schedule_expiry();
    }

    /// Deletes expired values before a request is served. A read first deletes the values of its
    /// key that are due. A request that writes values with a time to live helps with the deletes if
    /// those lag, so that writers cannot outrun them.
    pub(super) fn expire_before(&mut self, turn: &mut PeerTurn<'_>, request: &Request) {
        if self.store.table.deadlines().is_empty() || !self.may_write_unasked() {
            return;
        }

        let expiring = match request {
            Request::Get(key) => return self.delete_due_of(turn, key),
            Request::Edit(edit, _) => usize::from(expires(&edit.value)),
            Request::All(edits) => edits.iter().filter(|edit| expires(&edit.value)).count(),
            Request::AllIf(edits) => edits.iter().filter(|(edit, _)| expires(&edit.value)).count(),
            Request::List(_) | Request::Relayed(..) => 0,
        };

        // Deletes in small batches would cost more, so the timer does them while it keeps up.
        if expiring > 0 && self.next_expiry().is_some_and(|(at, _)| at + LAG < turn.now) {
            self.delete_due(turn, DELETES_PER_WRITE * expiring);
        }
    }

    /// Deletes up to `most` values that are due, in the order of their deadlines.
    fn delete_due(&mut self, turn: &mut PeerTurn<'_>, most: usize) {
        let mut writes = Vec::new();
        while self.add_deletes(turn, &mut writes, most) {}
        self.push_own(turn, writes);
    }

    /// Deletes the values of one key that are due, even if their deletes may be on the way from
    /// another replica.
    fn delete_due_of(&mut self, turn: &mut PeerTurn<'_>, key: &Arc<str>) {
        let mut due = Vec::new();
        for version in self.store.get(key) {
            if let Some(deadline) = version.value.deadline()
                && self.due_at(deadline, &version.dot.replica) <= turn.now
            {
                due.push(version.dot.clone());
            }
        }

        let mut writes = Vec::new();
        for dot in &due {
            writes.extend(self.delete_version(turn, key.clone(), dot));
        }
        self.push_own(turn, writes);
    }

    /// Deletes one version as a client would that has seen only this one, so its siblings survive.
    fn delete_version(&mut self, turn: &PeerTurn<'_>, key: Arc<str>, dot: &Dot) -> Vec<Arc<Write>> {
        let Some(expired) = self.store.get(&key).iter().find(|version| version.dot == *dot) else {
            return Vec::new();
        };
        let mut seen = Seen::default();
        expired.add_to_seen(&mut seen);

        let edit = Edit { key, value: None };
        let edited = self.store.edit_within(usize::MAX, turn.wall(), vec![edit], Some(&seen));
        edited.map(|edited| edited.writes).unwrap_or_default()
    }

    /// The time since the deadline of the oldest expired value that this replica still has.
    pub(crate) fn expiry_lag(&self, now: Time) -> Duration {
        let of_writers = self.store.table.deadlines().values();
        let first = of_writers.filter_map(|deadlines| deadlines.at(Cursor::default()));
        first.map(|((deadline, _), _)| now.since(*deadline)).max().unwrap_or_default()
    }

    /// Deletes the expired values of the writer whose values are due first, and adds the deletes to
    /// `writes` until it has `most`. Returns whether it has added any.
    ///
    /// A value is due a `delay` after its deadline. That is zero at the writer's address and
    /// differs between the other replicas, so that normally only one of them deletes.
    fn add_deletes(
        &mut self,
        turn: &PeerTurn<'_>,
        writes: &mut Vec<Arc<Write>>,
        most: usize,
    ) -> bool {
        let Some((_, writer)) = self.next_expiry().filter(|(at, _)| *at <= turn.now) else {
            return false;
        };
        let writer = writer.clone();
        let Some(deadlines) = self.store.table.deadlines().get(&writer) else { return false };

        // A writer's values are in the order of their deadlines. The due ones are collected first,
        // because each delete changes that index.
        let delay = delay(self.store.name(), &writer);
        let due = deadlines.iter().take_while(|((deadline, _), _)| *deadline + delay <= turn.now);
        let due = due.take(most.saturating_sub(writes.len()));
        let due: Vec<(u64, Arc<str>)> =
            due.map(|((_, count), key)| (*count, key.clone())).collect();

        let before = writes.len();
        for (count, key) in due {
            writes.extend(self.delete_version(turn, key, &Dot { replica: writer.clone(), count }));
        }
        writes.len() > before
    }
}
