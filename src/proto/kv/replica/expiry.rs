//! Values that expire.
//!
//! Each replica counts the time to live from when it received the value, so clocks need not agree.
//! The replica that wrote a value deletes it on expiry, and that delete replicates like any other.
//! If the writer has crashed or is cut off, another replica deletes the value a little later.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use super::{Dot, Edit, Paths, PeerTurn, ReplicaTimer, Replication, Seen, Time, Version};

/// How long other replicas wait for the writer of an expired value to delete it.
const GRACE: Duration = Duration::from_millis(500);
/// Maximum jitter added to `GRACE`, so that usually only one replica makes the delete.
const SPREAD: Duration = Duration::from_secs(2);
/// Maximum number of expired keys deleted in one turn, because a turn blocks all other work.
const MAX_TOGETHER: usize = 1_000;
/// Retry interval for expiry while this replica cannot write.
const TRY_AGAIN: Duration = Duration::from_secs(1);

/// The values that will expire.
#[derive(Debug, Default)]
pub(super) struct Expiries {
    /// By key: its writes that expire, each with the time at which this replica deletes it.
    keys: BTreeMap<Arc<str>, Vec<(Dot, Time)>>,
    /// Keys ordered by their earliest deadline.
    queue: BTreeSet<(Time, Arc<str>)>,
}

impl Expiries {
    /// Updates a key's deadlines to match its current versions.
    fn key_changed(&mut self, now: Time, me: &str, key: &Arc<str>, versions: &[Version]) {
        let before = self.keys.remove(key).unwrap_or_default();
        if let Some(first) = first_of(&before) {
            self.queue.remove(&(first, Arc::clone(key)));
        }
        let due = |version: &Version| {
            let ttl = version.value.ttl()?;
            let known = before.iter().find(|(dot, _)| *dot == version.dot);
            let due =
                known.map_or_else(|| now + ttl + head_start(me, &version.dot), |known| known.1);
            Some((version.dot.clone(), due))
        };
        let expiring: Vec<(Dot, Time)> = versions.iter().filter_map(due).collect();
        if let Some(first) = first_of(&expiring) {
            self.queue.insert((first, Arc::clone(key)));
            self.keys.insert(Arc::clone(key), expiring);
        }
    }

    /// Time at which the next value is to be deleted.
    fn next(&self) -> Option<Time> {
        self.queue.first().map(|(at, _)| *at)
    }

    /// Removes the next key that is due, and returns its writes that have expired.
    fn take_due(&mut self, now: Time) -> Option<(Arc<str>, Vec<Dot>)> {
        let (_, key) = self.queue.first().filter(|(at, _)| *at <= now)?.clone();
        self.queue.pop_first();
        // Siblings that are not due keep their deadlines. `key_changed` queues the key again.
        let due = self.keys.get_mut(&key)?.extract_if(.., |(_, at)| *at <= now).map(|(dot, _)| dot);
        Some((key, due.collect()))
    }
}

/// Whether any of these versions expires.
pub(super) fn expires(versions: &[Version]) -> bool {
    versions.iter().any(|version| version.value.ttl().is_some())
}

fn first_of(expiring: &[(Dot, Time)]) -> Option<Time> {
    expiring.iter().map(|(_, at)| *at).min()
}

/// Delay between a value's expiry and its deletion here: zero at the writer, else `GRACE` plus
/// jitter.
fn head_start(me: &str, dot: &Dot) -> Duration {
    if *dot.replica == *me {
        return Duration::ZERO;
    }
    let mut hasher = DefaultHasher::new();
    (me, dot).hash(&mut hasher);
    GRACE + SPREAD.mul_f64(f64::from(hasher.finish() as u32) / f64::from(u32::MAX))
}

impl Replication {
    /// Notes which values of these keys expire.
    pub(super) fn track_expiries<'a>(
        &mut self,
        turn: &PeerTurn<'_>,
        keys: impl IntoIterator<Item = &'a Arc<str>>,
    ) {
        for key in keys {
            let versions = self.store.get(key);
            if expires(versions) || self.expiries.keys.contains_key(key) {
                self.expiries.key_changed(turn.now, self.store.name(), key, versions);
            }
        }
        match self.expiries.next() {
            Some(next) => self.timers.set(ReplicaTimer::Expire, next),
            None => self.timers.cancel(&ReplicaTimer::Expire),
        }
    }

    /// Deletes expired values.
    pub(super) fn delete_expired(&mut self, turn: &mut PeerTurn<'_>, paths: &Paths) {
        if self.is_on_hold() || !self.store.has_room_to_write() {
            self.timers.set(ReplicaTimer::Expire, turn.now + TRY_AGAIN);
            return;
        }
        let (mut writes, mut touched) = (Vec::new(), Vec::new());
        while touched.len() < MAX_TOGETHER
            && let Some((key, expired)) = self.expiries.take_due(turn.now)
        {
            // Act as a client that has seen only the expired versions, so their siblings survive.
            let mut seen = Seen::default();
            let versions = self.store.get(&key).iter();
            versions
                .filter(|it| expired.contains(&it.dot))
                .for_each(|it| it.add_to_seen(&mut seen));
            self.store.compact_seen(&mut seen);
            let edit = Edit { key: Arc::clone(&key), value: None };
            let edited = self.store.edit_within(usize::MAX, turn.wall(), vec![edit], Some(&seen));
            writes.extend(edited.into_iter().flat_map(|edited| edited.writes));
            touched.push(key);
        }
        self.push_own(turn, writes, paths);
        self.track_expiries(turn, &touched);
    }
}
