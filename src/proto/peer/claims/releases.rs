//! The releases of this peer that some seed has not acknowledged. Each is sent again over a new
//! connection with that seed. Until a quorum has it, the peer also keeps dialling the seeds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::lease::Lease;
use super::to_seeds::send;
use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;
use crate::proto::base::timers::Timers;
use crate::proto::kv::replica::Replication;
use crate::proto::message::claims::{FencingToken, LONGEST_LEASE, MAX_NAMES, REPEAT, ToVoter};
use crate::proto::message::last_holders::Release;
use crate::proto::peer::context::Context;

/// Maximum number of releases that are kept: two for each name that the seeds have room for. Beyond
/// it, the release that would be dropped next is dropped at once.
const MAX_RELEASES: usize = 2 * MAX_NAMES;

/// The claim that a release ends.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    name: Arc<str>,
    token: FencingToken,
}

/// A release that has named writes which still wait for this peer's disk.
#[derive(Debug)]
struct EarlyRelease {
    release: Release,
    lease: Duration,
}

#[derive(Debug)]
struct OpenRelease {
    /// None if a mere request is withdrawn.
    held: Option<Release>,
    lease: Duration,
    acknowledged: BTreeSet<Addr>,
}

#[derive(Debug, Default)]
pub(super) struct Releases {
    open: BTreeMap<Key, OpenRelease>,
    /// The releases that no quorum has acknowledged.
    unconfirmed: BTreeSet<Key>,
    /// The time at which each release is dropped.
    expiries: Timers<Key>,
    /// For each name the last release, if it has to be repeated when writes reach the disk.
    early: BTreeMap<Arc<str>, EarlyRelease>,
    /// Time of the next repetition.
    next: Time,
}

impl Releases {
    /// Ends the votes for a token at all seeds. `held` is what a holder leaves to the next one, and
    /// None if a candidate withdraws.
    pub(crate) fn release(
        &mut self,
        cx: &mut Context,
        name: &Arc<str>,
        lease: &Lease,
        held: Option<Release>,
    ) {
        // A release may name writes that still wait for this peer's disk. It is then kept, so that
        // `amend` can send it again once they are there. Only the last one of a name is kept.
        if let Some(release) = &held {
            let has_unconfirmed = !release.needed.unconfirmed.is_empty();
            if has_unconfirmed && self.early.len() < MAX_RELEASES {
                let early = EarlyRelease { release: release.clone(), lease: lease.longest };
                self.early.insert(Arc::clone(name), early);
            } else {
                self.early.remove(name);
            }
        }

        let key = Key { name: Arc::clone(name), token: lease.token };
        self.open(cx, key, lease.longest, held);
    }

    /// Repeats each release of which further writes are on this peer's disk now. Clients rely on
    /// them from now on, so the next holder must not go on without them.
    pub(crate) fn amend(&mut self, cx: &mut Context, replica: &Replication) {
        for (name, EarlyRelease { mut release, lease }) in std::mem::take(&mut self.early) {
            let last_sent = release.needed.unconfirmed.clone();
            for (writer, _) in last_sent.iter() {
                release.needed.unconfirmed.raise(writer, replica.count_on_disk(writer) + 1);
            }
            release.needed.forget_needless_notes();

            let unwritten = replica.disk.first_unwritten();
            let still_waits =
                release.needed.unconfirmed.iter().any(|(writer, _)| unwritten.get(writer) > 0);
            if still_waits {
                self.early
                    .insert(Arc::clone(&name), EarlyRelease { release: release.clone(), lease });
            }

            if release.needed.unconfirmed != last_sent {
                self.open(cx, Key { name, token: release.token }, lease, Some(release));
            }
        }
    }

    /// Sends a release to all seeds, and keeps it for repetitions until they have acknowledged it
    /// or it expires. `held` is what a holder leaves to the next one, and None if a waiter only
    /// gives its votes back.
    fn open(&mut self, cx: &mut Context, key: Key, lease: Duration, held: Option<Release>) {
        // A holder's release also ends this peer's earlier claims of the name, so their releases
        // need no repetition.
        if held.is_some() {
            let lowest = Key { name: Arc::clone(&key.name), token: FencingToken(0) };
            let earlier = self.open.range(lowest..key.clone());
            for key in earlier.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
                self.remove(&key);
            }
        }

        // A full table drops the release that would expire next.
        if self.open.len() >= MAX_RELEASES
            && let Some((_, first)) = self.expiries.due(Time::from_micros(u64::MAX))
        {
            self.remove(&first);
        }

        // The releases that no quorum has acknowledged share one timer. The first one starts it.
        if self.unconfirmed.is_empty() {
            self.next = cx.now() + REPEAT;
        }
        self.unconfirmed.insert(key.clone());

        // The release is kept beyond its lease. A seed that is down counts the lease anew when it
        // starts, and would keep the name taken for that long.
        self.expiries.set(key.clone(), cx.now() + lease + LONGEST_LEASE);

        let release = OpenRelease { held, lease, acknowledged: BTreeSet::new() };
        self.open.insert(key.clone(), release);
        self.send(cx, &key, None);
    }

    fn remove(&mut self, key: &Key) {
        self.open.remove(key);
        self.unconfirmed.remove(key);
        self.expiries.cancel(key);
    }

    /// Sends a release to the seeds that have not acknowledged it, or to `only` one of them.
    fn send(&self, cx: &mut Context, key: &Key, only: Option<Addr>) {
        let Key { name, token } = key;
        let Some(OpenRelease { held, acknowledged, .. }) = self.open.get(key) else { return };
        for seed in cx.config.network.seeds().to_vec() {
            if !acknowledged.contains(&seed) && only.is_none_or(|only| only == seed) {
                let name = Arc::clone(name);
                let message = match held.clone() {
                    Some(release) => ToVoter::release(name, release),
                    None => ToVoter::Release { name, token: *token, held: false },
                };
                send(cx, seed, message);
            }
        }
    }

    /// Handles a seed that has a release on its disk. Once a quorum has it, the release is kept for
    /// the other seeds for only one more lease.
    pub(crate) fn acknowledged(
        &mut self,
        cx: &Context,
        seed: Addr,
        name: Arc<str>,
        token: FencingToken,
    ) {
        let key = Key { name, token };
        let Some(release) = self.open.get_mut(&key) else { return };
        release.acknowledged.insert(seed);

        let seeds = cx.config.network.seeds();
        let count = seeds.iter().filter(|seed| release.acknowledged.contains(seed)).count();
        if count == seeds.len() {
            self.remove(&key);
        } else if count >= cx.quorum() && self.unconfirmed.remove(&key) {
            self.expiries.set(key, cx.now() + release.lease);
        }
    }

    /// Repeats the releases that may have been lost with an earlier connection.
    pub(crate) fn seed_connected(&self, cx: &mut Context, seed: Addr) {
        for key in self.open.keys() {
            self.send(cx, key, Some(seed));
        }
    }

    pub(crate) fn wake_at(&self) -> Option<Time> {
        let repetition = (!self.unconfirmed.is_empty()).then_some(self.next);
        self.expiries.next().into_iter().chain(repetition).min()
    }

    /// Drops the releases that have expired, and repeats one that no quorum has acknowledged.
    pub(crate) fn wake(&mut self, cx: &mut Context) {
        while let Some((_, key)) = self.expiries.due(cx.now()) {
            self.remove(&key);
        }

        // One release is enough to open a connection, or to find that one is dead.
        if self.next <= cx.now()
            && let Some(key) = self.unconfirmed.first()
        {
            self.next = cx.now() + REPEAT;
            self.send(cx, key, None);
        }
    }
}
