//! Clock compaction keeps version vectors short. Every incarnation of a replica that writes adds an
//! entry. This module finds ended incarnations and replaces their entries with one seal
//! ([`super::seal`]). A seal is a keyless write that stands for all writes of those incarnations.
//!
//! Normally the oldest replica makes the seal. The others wait longer, as a fallback. Seals also
//! shorten client metadata. Shortening may forget a version that the client has seen, but never
//! marks an unseen version as seen.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::durability::DeferredAction;
use super::replica::{ANNOUNCE_DELAY, ReplicaTimer, Replication};
use super::request::StoreChange;
use super::seal;
use super::store::StoreState;
use super::write::{MAX_ENDED, Write};
use crate::proto::base::replica_name;
use crate::proto::base::replica_name::Replica;
use crate::proto::base::sorted::{SortedMap, sort_by_key};
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::{Dot, MAX_EXTRA, MAX_SHOWN, Seen, VersionVector};
use crate::proto::machine::turn::PeerTurn;

/// Approximate maximum size in bytes of the metadata that a client is given. The client sends it
/// with each request, and its writes carry it.
pub(super) const MAX_SEEN: usize = 64 << 10;
/// Number of ended incarnations in a client's metadata above which they are sealed, and above which
/// sealed ones are replaced by their seals.
const MAX_ENDED_SEEN: usize = 16;
/// Maximum number of sealed incarnations that stay in a client's metadata because it has seen current
/// versions of them. Their entries fit a header beside those of the running replicas.
const MAX_SEALED_SEEN: usize = 40;

impl StoreState {
    /// Shortens a client's metadata. Above `MAX_SEEN`, it forgets which versions of ended
    /// incarnations the client has seen. The client's next write then becomes a sibling of these
    /// versions instead of replacing them. Reads stay causal: `seen.floor` still requires these
    /// writes of any replica that serves the client.
    pub(super) fn compact_seen(&self, seen: &mut Seen) {
        self.seals.compact_seen(seen);
        if seen.size() <= MAX_SEEN || self.seals.is_empty() {
            return;
        }
        seen.raise_floor(&self.all_seals());
        seen.clock.retain(|replica, count| {
            replica_name::is_seal_name(replica) || self.seals.count(replica) < count
        });
        self.seals.compact_seen(seen);
    }

    /// The entries of the context that stand for all seals.
    fn all_seals(&self) -> VersionVector {
        let sealers = self.context.iter().filter(|(name, _)| replica_name::is_seal_name(name));
        sealers.map(|(name, count)| (name.clone(), count)).collect()
    }

    fn is_sealed(&self, replica: &str, count: u64) -> bool {
        !replica_name::is_seal_name(replica) && self.seals.count(replica) >= count
    }

    /// Whether one of a replica's writes after the first `after`, up to `last`, is a current version.
    fn has_live(&self, replica: &Replica, after: u64, last: u64) -> bool {
        self.table.is_any_live_between(after, &Dot { replica: replica.clone(), count: last + 1 })
    }

    /// Replaces the sealed incarnations in a client's metadata by the seals. These count as seen only if
    /// the client has seen each current version that they cover. Otherwise they go into the floor, and the
    /// latest entries with current versions stay, as do all for which `is_needed` holds.
    fn replace_sealed(&self, seen: &mut Seen, is_needed: impl Fn(&str, u64) -> bool) {
        let bound = seen.bound();
        let sealed = bound.iter().filter(|(replica, count)| self.is_sealed(replica, *count));
        let mut sealed: Vec<(&Replica, u64)> = sealed.collect();
        if sealed.len() <= MAX_ENDED_SEEN {
            return;
        }
        let mut whole = seen.clone();
        whole.absorb(|clock, it| !self.table.is_any_live_between(clock.get(&it.replica), it));
        let view = self.seals.view(&whole.clock);
        let is_unseen = |it: &Replica| self.has_live(it, view.count(it), self.seals.count(it));
        if self.context.len() <= MAX_SEALED_SEEN && !self.table.live_writers().any(is_unseen) {
            // Only a replica with all of the context is sure to have none of the overwritten versions.
            whole.clock.merge(&self.all_seals());
            whole.raise_floor(&self.context);
            *seen = whole;
        } else {
            sealed.retain(|(replica, count)| self.has_live(replica, 0, *count));
            let newest = |name: &str| Reverse(replica_name::parse(name).map(|(_, life)| life));
            sort_by_key(&mut sealed, |(replica, count)| {
                (!is_needed(replica, *count), newest(replica))
            });
            let needed = sealed.partition_point(|(replica, count)| is_needed(replica, *count));
            sealed.truncate(needed.max(MAX_SEALED_SEEN));
            let kept: VersionVector =
                sealed.into_iter().map(|(it, count)| (it.clone(), count)).collect();
            let stays = |it: &str| kept.get(it) > 0 || !self.is_sealed(it, bound.get(it));
            seen.clock.retain(|replica, _| stays(replica));
            seen.extra.retain(|single| stays(&single.replica));
            seen.raise_floor(&self.all_seals());
        }
        self.seals.compact_seen(seen);
    }

    /// Shortens a client's metadata until it `fits`, and keeps what it has gained since `before` longest.
    /// Reads stay causal, and writes may leave more siblings. None if not even the floor fits.
    #[cfg(feature = "http")]
    pub(crate) fn shortened(
        &self,
        seen: &Seen,
        before: &Seen,
        fits: impl Fn(&Seen) -> bool,
    ) -> Option<Seen> {
        let mut floor = seen.bound();
        floor.merge(&self.all_seals());
        self.seals.compact(&mut floor);
        let runs = seen
            .clock
            .iter()
            .map(|(replica, count)| (true, Dot { replica: replica.clone(), count }));
        let mut parts: Vec<_> =
            runs.chain(seen.extra.iter().map(|dot| (false, dot.clone()))).collect();
        sort_by_key(&mut parts, |(is_run, dot)| (before.contains(dot), !is_run));
        loop {
            let runs = parts.iter().filter(|(is_run, _)| *is_run);
            let mut short =
                Seen::of(runs.map(|(_, dot)| (dot.replica.clone(), dot.count)).collect());
            short.add(parts.iter().filter(|(is_run, _)| !is_run).map(|(_, dot)| dot.clone()));
            short.raise_floor(&floor);
            if fits(&short) {
                return Some(short);
            }
            parts.truncate(parts.len().checked_sub(1)? * 3 / 4);
        }
    }

    /// Reduces the single writes in the metadata of a client to at most [`MAX_SHOWN`].
    ///
    /// First, `seen.floor` is raised, so only replicas with all of this replica's writes may serve
    /// the client. They cannot return overwritten or deleted versions, so the dots of those
    /// versions are dropped. If too many dots remain, dots of current versions are dropped too. The
    /// client's next write then leaves those versions as siblings. No unseen current version is
    /// ever marked as seen, since a write replaces what its client has seen.
    pub(super) fn limit_extra(&self, seen: &mut Seen, was_just_shown: impl Fn(&Dot) -> bool) {
        if seen.extra.len() <= MAX_EXTRA {
            return;
        }
        self.seals.compact_seen(seen);
        seen.raise_floor(&self.context);
        seen.absorb(|clock, single| {
            !self.table.is_any_live_between(clock.get(&single.replica), single)
        });
        seen.extra.retain(|single| self.table.is_live(single));
        truncate_extra(MAX_SHOWN, seen, was_just_shown);
    }

    /// Trims a client's metadata to [`MAX_EXTRA`] single writes, for a write to `key`. Dots of that
    /// key's versions are dropped last. Dropped dots remain dependencies through `seen.floor`, so
    /// other replicas still wait for them before applying the write.
    pub(super) fn seen_for_write<'a>(&self, key: &str, seen: &'a Seen) -> Cow<'a, Seen> {
        let mut seen = Cow::Borrowed(seen);
        if seen.extra.len() > MAX_EXTRA {
            let seen = seen.to_mut();
            seen.raise_floor(&self.context);
            let is_here = |dot: &Dot| self.get(key).iter().any(|version| version.dot == *dot);
            truncate_extra(MAX_EXTRA, seen, is_here);
        }
        seen
    }

    /// A shortened copy of what a client has seen.
    pub(super) fn compacted(&self, seen: &Seen) -> Seen {
        let mut seen = seen.clone();
        self.compact_seen(&mut seen);
        seen
    }

    /// This replica's context, including its own entries even if clock compaction has removed them.
    /// A neighbour replies with its count for a removed entry only if the received context lists
    /// that entry. A higher count in the reply shows that this replica runs on an old copy of its
    /// disk.
    pub(super) fn context_with_own(&self) -> VersionVector {
        let own = [self.me.clone(), seal::seal_name(&self.me)].into_iter();
        let own = own.filter(|name| self.context.get(name) == 0);
        let own = own.map(|name| (name.clone(), self.seals.count(&name)));
        self.context.with_entries(own.filter(|(_, count)| *count > 0))
    }

    /// Incarnations of replicas that seem to have ended, each with its write count. An incarnation
    /// qualifies if its address has a later incarnation, or no longer belongs to a member.
    pub(super) fn ended_lives(&self, is_member: impl Fn(SocketAddr) -> bool) -> VersionVector {
        let usual = self.context.iter().filter_map(|(replica, count)| {
            replica_name::parse(replica)
                .map(|(addr, incarnation)| (addr, incarnation, replica, count))
        });
        let usual: Vec<(SocketAddr, u64, &Replica, u64)> = usual.collect();
        let mut newest: SortedMap<SocketAddr, u64> = SortedMap::new();
        for &(addr, incarnation, ..) in &usual {
            newest.entry(addr).and_modify(|of| *of = incarnation.max(*of)).or_insert(incarnation);
        }
        let is_over = |addr: SocketAddr, incarnation: u64, replica: &Replica| {
            *replica != self.me && (newest.get(&addr) != Some(&incarnation) || !is_member(addr))
        };
        let over = usual
            .iter()
            .filter(|(addr, incarnation, replica, _)| is_over(*addr, *incarnation, replica));
        over.map(|(_, _, replica, count)| ((*replica).clone(), *count)).collect()
    }

    /// Replicas in the context that have existed longer than this one, each once.
    pub(super) fn older_replicas(&self) -> impl Iterator<Item = &str> {
        let age =
            |name: &str| replica_name::parse(name).map(|(addr, incarnation)| (incarnation, addr));
        let mine = age(&self.me);
        // A replica may have two entries, `NAME` for writes and `NAME!` for seals. Count it once.
        let names = self.context.iter().filter_map(|(name, _)| {
            match name.strip_suffix(replica_name::SEAL_SIGN) {
                Some(writer) => (self.context.get(writer) == 0).then_some(writer),
                None => Some(&**name),
            }
        });
        names.filter(move |name| age(name).is_some_and(|theirs| mine.is_none_or(|m| theirs < m)))
    }

    /// Makes a seal, the write that replaces the entries `last` in version vectors. None if the
    /// context has no room for the seal, or no entry of `last` is current.
    pub fn seal(&mut self, now: Time, last: &VersionVector) -> Option<Arc<Write>> {
        let replica = seal::seal_name(&self.me);
        let room = self.context.has_room_for(&replica);
        let last = last.iter().filter(|(replica, count)| self.context.get(replica) == *count);
        let replaces: Vec<Dot> = last
            .map(|(replica, count)| Dot { replica: replica.clone(), count })
            .take(MAX_ENDED)
            .collect();
        if !room || replaces.is_empty() {
            return None;
        }
        let mut past = self.context.without(&replica);
        past.retain(|name, _| replica_name::is_seal_name(name));
        let own = self.count(&replica);
        self.step_lamport();
        let write = Arc::new(Write {
            dot: Dot { replica, count: own + 1 },
            past: Seen::of(past),
            own,
            lamport: self.lamport,
            at: now,
            key: "".into(),
            replaces,
            value: None,
        });
        self.apply(&write);
        Some(write)
    }

    pub(super) fn apply_seal(&mut self, write: &Write) {
        self.seals.insert(write);
        self.seals.compact(&mut self.context);
        // If a sealed incarnation made deletes, the seal takes over its entry in `deletes`.
        if write.replaces.iter().any(|last| self.deletes.get(&last.replica) > 0) {
            self.deletes.add(&write.dot);
            self.seals.compact(&mut self.deletes);
        }
    }
}

/// Drops single writes until at most `most` are left. The earliest are dropped first, and those for
/// which `matters` holds are dropped last.
fn truncate_extra(most: usize, seen: &mut Seen, matters: impl Fn(&Dot) -> bool) {
    let mut too_many = seen.extra.len().saturating_sub(most);
    seen.extra.retain(|single| {
        let stays = too_many == 0 || matters(single);
        too_many -= usize::from(!stays);
        stays
    });
    seen.extra.truncate(most);
}

/// Time between two checks for ended incarnations. An incarnation is sealed only if two consecutive
/// checks find it ended.
const COMPACTION_INTERVAL: Duration = Duration::from_secs(10);
/// Extra delay per older replica, which gives that replica time to make and announce its seal
/// first.
const RANK_DELAY: Duration = Duration::from_secs(1);
/// Maximum number of older replicas that each add a `RANK_DELAY`.
const MAX_RANK: u8 = 7;

impl Replication {
    /// Schedules the next check for ended incarnations, if the context has `seal_from` entries or
    /// more.
    pub(super) fn schedule_compaction(&mut self, turn: &mut PeerTurn<'_>) {
        if self.store.context().len() >= self.config.seal_from
            && !self.timers.is_set(&ReplicaTimer::CompactClocks)
        {
            // Replicas that have not written yet may share an `age_rank`. Jitter derived from the
            // replica's name keeps them from sealing at the same time.
            let spread = self
                .store
                .name()
                .bytes()
                .fold(0_u32, |all, byte| all.wrapping_mul(31).wrapping_add(byte.into()));
            let after = COMPACTION_INTERVAL
                + RANK_DELAY * u32::from(self.age_rank())
                + RANK_DELAY * (spread % 64) / 16;
            self.timers.set(ReplicaTimer::CompactClocks, turn.now + after);
        }
    }

    /// Number of replicas that write and have existed longer than this one, up to [`MAX_RANK`].
    fn age_rank(&self) -> u8 {
        let is_over = |name: &str| self.ended_lives.get(name) > 0;
        let older = self.store.older_replicas().filter(|name| !is_over(name)).take(MAX_RANK.into());
        older.map(|_| 1).sum()
    }

    /// Seals the incarnations that looked ended in two consecutive checks, if there are enough. The
    /// threshold grows with `age_rank`, so younger replicas act only if the oldest does not.
    pub(super) fn compact_clocks(
        &mut self,
        turn: &mut PeerTurn<'_>,
        is_member: &impl Fn(SocketAddr) -> bool,
    ) {
        let over = self.store.ended_lives(is_member);
        let before = std::mem::replace(&mut self.ended_lives, over);
        let last = self.ended_lives.iter().filter(|(name, count)| before.get(name) == *count);
        let last: VersionVector = last.map(|(name, count)| (name.clone(), count)).collect();
        let enough = self.config.seal_from.saturating_mul(1 + usize::from(self.age_rank()));
        if last.len() >= enough {
            self.seal(turn, &last);
        }
        self.schedule_compaction(turn);
    }

    /// Keeps the metadata of a client from growing with the incarnations that have ended. `before` is
    /// what the client has brought to its request for `key`.
    pub(super) fn bound_seen(
        &mut self,
        turn: &mut PeerTurn<'_>,
        key: Option<&str>,
        before: &Seen,
        seen: &mut Seen,
    ) {
        if seen.clock.len() + seen.floor.len() + seen.extra.len() <= MAX_ENDED_SEEN {
            return;
        }
        let mut ended = self.store.ended_lives(|_| true);
        ended.merge(&self.ended_lives);
        let is_unsealed = |name: &str| ended.get(name) > 0 && self.store.context().get(name) > 0;
        if seen.bound().iter().filter(|(name, _)| is_unsealed(name)).count() > MAX_ENDED_SEEN {
            self.seal(turn, &ended);
        }
        let (before, versions) =
            (before.bound(), key.map(|key| self.store.get(key)).unwrap_or_default());
        let is_of_key = |name: &str| versions.iter().any(|version| *version.dot.replica == *name);
        self.store.replace_sealed(seen, |name, count| before.get(name) < count || is_of_key(name));
    }

    fn seal(&mut self, turn: &mut PeerTurn<'_>, last: &VersionVector) {
        if let Some(write) = self.store.seal(turn.now, last) {
            self.counters.seals += 1;
            self.note_for_merge(std::slice::from_ref(&write));
            self.durability.persist(turn, vec![StoreChange::Write(write.clone())]);
            self.timers.set_if_unset(ReplicaTimer::Announce, turn.now + ANNOUNCE_DELAY);
            self.durability.when_durable(turn, DeferredAction::PushWrites(vec![write]));
        }
    }
}
