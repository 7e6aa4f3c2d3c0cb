//! Values that expire.
//!
//! Each replica keeps a deadline by its own clock, and sends others the time that is left. So clocks
//! need not agree. The replica that wrote a value deletes it on expiry, and that delete replicates
//! like any other. If the writer has crashed or is cut off, another replica deletes the value a
//! little later.
//!
//! For the values of each writer, the replicas have a fixed order. A replica waits as long as it
//! receives such deletes from one that comes before it. So one replica makes nearly all deletes,
//! however many values expire at once.
//!
//! Writers cannot outrun the deletes: a request that writes values with a time to live first deletes several times as
//! many that are due. And a read first deletes the values of its key that are due.

use std::sync::Arc;
use std::time::Duration;

use super::{
    Dot, PeerTurn, Replica, ReplicaTimer, Replication, Request, STEP_PAUSE, Seen, Time, Version,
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
/// Maximum bytes that may wait for the disk when a further step of deletes begins. Clients' writes wait behind them.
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
        (self.serving_since, self.next_step) = (now, now);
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

/// Gives the value of a received write its deadline. It has none, or one of the sender's clock.
pub(super) fn import(write: &mut Arc<Write>, now: Time) {
    if write.value.as_ref().is_some_and(|value| value.ttl().is_some())
        && let Some(value) = &mut Arc::make_mut(write).value
    {
        value.import(now);
    }
}

/// Prepares writes for another replica: each value has the time that it has left.
pub(super) fn exported(mut writes: Vec<Arc<Write>>, now: Time) -> Vec<Arc<Write>> {
    for write in &mut writes {
        let times = write.value.as_ref().and_then(|value| value.ttl().zip(value.deadline()));
        if times.is_some_and(|(ttl, deadline)| deadline.since(now) + FRESH < ttl)
            && let Some(value) = &mut Arc::make_mut(write).value
        {
            value.export(now);
        }
    }
    writes
}

impl Replication {
    /// Begins the time to live of values that were recovered without a deadline. The disk of this
    /// crate has none of them, but that of an embedding program may.
    pub(super) fn date_recovered(&mut self, turn: &mut PeerTurn<'_>) {
        if !self.store.table.has_undated() {
            return;
        }
        let (before, mut keys) = (self.store.table.clone(), Vec::new());
        for (key, versions) in before.iter() {
            let mut versions = versions.to_vec();
            let values = versions.iter_mut().map(|version| &mut version.value);
            let undated =
                values.filter(|value| value.ttl().is_some() && value.deadline().is_none());
            if undated.map(|value| value.import(turn.now)).count() > 0 {
                Arc::make_mut(&mut self.store.table).set(key, versions);
                keys.push(key.clone());
            }
        }
        let changes = self.versions_of(keys).collect();
        self.durability.persist(turn, changes);
    }

    /// Notes the deletes of expired values among writes that are not applied yet.
    pub(super) fn note_deletes(&mut self, now: Time, writes: &[Arc<Write>]) {
        let (me, deadlines) = (self.store.name(), self.store.table.deadlines());
        for write in writes.iter().filter(|write| write.value.is_none() && !write.is_seal()) {
            let Some(dot) = write.replaces.first() else { continue };
            let (writer, by) = (&dot.replica, &write.dot.replica);
            if !deadlines.contains_key(writer)
                || self.expiries.deleted_elsewhere.get(writer) == Some(&now)
            {
                continue;
            }
            // The version is missing if this replica has deleted it too.
            let version = self.store.get(&write.key).iter().find(|version| version.dot == *dot);
            let is_expired = version
                .is_none_or(|version| version.value.deadline().is_some_and(|at| at <= now + GRACE));
            if is_expired && (delay(by, writer), by) < (delay(me, writer), me) {
                self.expiries.deleted_elsewhere.insert(writer.clone(), now);
            }
        }
    }

    /// The time of this replica's next delete of a writer's value.
    fn next_expiry_of(&self, writer: &Replica) -> Option<Time> {
        let (&(deadline, _), _) = self.store.table.deadlines().get(writer)?.at(Cursor::default())?;
        let elsewhere = self.expiries.deleted_elsewhere.get(writer).copied().unwrap_or_default();
        // A snapshot under way may bring the deletes.
        Some(self.due_at(deadline.max(elsewhere).max(self.last_part), writer))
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

    /// Brings the timer forward for the values of new writes. If they have replaced the next value to expire,
    /// it fires in vain once.
    pub(super) fn schedule_expiry_of(&mut self, writes: &[Arc<Write>]) {
        let expires =
            |write: &&Arc<Write>| write.value.as_ref().is_some_and(|value| value.ttl().is_some());
        let next = writes
            .iter()
            .filter(expires)
            .filter_map(|write| self.next_expiry_of(&write.dot.replica));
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

    /// Deletes some expired values.
    pub(super) fn delete_expired(&mut self, turn: &mut PeerTurn<'_>) {
        let can_write = self.may_write_unasked();
        self.expiries.next_step = turn.now + if can_write { STEP_PAUSE } else { TRY_AGAIN };
        let has_room = self.durability.unwritten_bytes() < MAX_UNWRITTEN_DELETES
            || self.durability.is_durable(self.expiries.batch);
        if can_write && has_room && !self.is_disk_stalled() {
            self.delete_due(turn, MAX_TOGETHER);
            self.expiries.batch = self.durability.last_batch();
        }
        self.schedule_expiry();
    }

    /// Does the deletes that a request has to wait for.
    pub(super) fn expire_before(&mut self, turn: &mut PeerTurn<'_>, request: &Request) {
        if self.store.table.deadlines().is_empty() || !self.may_write_unasked() {
            return;
        }
        let expires = |edit: &Edit| edit.value.as_ref().is_some_and(|value| value.ttl().is_some());
        let expiring = match request {
            Request::Get(key) => return self.delete_due_of(turn, key),
            Request::Edit(edit, _) => usize::from(expires(edit)),
            Request::All(edits) => edits.iter().filter(|edit| expires(edit)).count(),
            Request::AllIf(edits) => edits.iter().filter(|(edit, _)| expires(edit)).count(),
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

    /// Deletes the values of one key that are due, even if their deletes may be on the way from another replica.
    fn delete_due_of(&mut self, turn: &mut PeerTurn<'_>, key: &Arc<str>) {
        let is_due = |version: &&Version| {
            let deadline = version.value.deadline();
            deadline.is_some_and(|deadline| self.due_at(deadline, &version.dot.replica) <= turn.now)
        };
        let due: Vec<Dot> =
            self.store.get(key).iter().filter(is_due).map(|version| version.dot.clone()).collect();
        let writes =
            due.iter().flat_map(|dot| self.delete_version(turn, key.clone(), dot)).collect();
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
        let first = self
            .store
            .table
            .deadlines()
            .values()
            .filter_map(|deadlines| deadlines.at(Cursor::default()));
        first.map(|((deadline, _), _)| now.since(*deadline)).max().unwrap_or_default()
    }

    /// Deletes the next expired values of one writer, if they are due here. Returns whether it has
    /// added to `writes`.
    fn add_deletes(
        &mut self,
        turn: &PeerTurn<'_>,
        writes: &mut Vec<Arc<Write>>,
        most: usize,
    ) -> bool {
        let Some((_, writer)) = self.next_expiry().filter(|(at, _)| *at <= turn.now) else {
            return false;
        };
        let delay = delay(self.store.name(), writer);
        let deadlines = self
            .store
            .table
            .deadlines()
            .get(writer)
            .into_iter()
            .flat_map(|deadlines| deadlines.iter());
        let due = deadlines.take_while(|((deadline, _), _)| *deadline + delay <= turn.now);
        let due = due
            .take(most.saturating_sub(writes.len()))
            .map(|((_, count), key)| (*count, key.clone()));
        let (due, writer): (Vec<_>, _) = (due.collect(), writer.clone());
        let before = writes.len();
        for (count, key) in due {
            writes.extend(self.delete_version(turn, key, &Dot { replica: writer.clone(), count }));
        }
        writes.len() > before
    }
}
