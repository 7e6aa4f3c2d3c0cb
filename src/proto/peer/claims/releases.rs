//! The releases of this peer that some seed has not acknowledged. Each is sent again over a new
//! connection with that seed. Until a quorum has it, the peer also keeps dialling the seeds.

use std::sync::Arc;
use std::time::Duration;

use super::lease::Lease;
use super::to_seeds::send;
use crate::proto::base::address::Addr;
use crate::proto::base::sorted::{SortedMap, SortedSet};
use crate::proto::base::time::Time;
use crate::proto::base::timers::Timers;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::message::claims::{FencingToken, LEASES, MAX_NAMES, REPEAT, ToVoter};
use crate::proto::message::last_holders::Release;
use crate::proto::peer::context::Context;

/// Maximum number of releases that are kept: two for each name that the seeds have room for. Beyond
/// it, the release that would be dropped next is dropped at once.
const MAX_RELEASES: usize = 2 * MAX_NAMES;

/// A name and a token.
type Key = (Arc<str>, FencingToken);

#[derive(Debug)]
struct OpenRelease {
    /// None if a mere request is withdrawn.
    held: Option<Release>,
    lease: Duration,
    acknowledged: SortedSet<Addr>,
}

#[derive(Debug, Default)]
pub(super) struct Releases {
    open: SortedMap<Key, OpenRelease>,
    /// The releases that no quorum has acknowledged.
    unconfirmed: SortedSet<Key>,
    /// The time at which each release is dropped.
    expiries: Timers<Key>,
    /// For each name the last release, if it has named writes of this peer that wait for the disk.
    early: SortedMap<Arc<str>, (Release, Duration)>,
    /// Time of the next repetition.
    next: Time,
}

impl Releases {
    /// Ends the votes for a token at all seeds.
    pub fn release(
        &mut self,
        cx: &mut Context,
        name: &Arc<str>,
        lease: &Lease,
        held: Option<Release>,
    ) {
        match &held {
            Some(release)
                if !release.needed.unconfirmed.is_empty() && self.early.len() < MAX_RELEASES =>
            {
                self.early.insert(Arc::clone(name), (release.clone(), lease.longest));
            }
            Some(_) => drop(self.early.remove(name)),
            None => {}
        }
        self.open(cx, (Arc::clone(name), lease.token), lease.longest, held);
    }

    /// Repeats each release of which further writes of this peer are on disk now. Their clients rely on them from now
    /// on, so the next holder must not go on without them.
    ///
    /// `before` and `now` are the first own writes that wait for the disk.
    pub fn amend(&mut self, cx: &mut Context, before: &VersionVector, now: &VersionVector) {
        for (name, (mut release, lease)) in std::mem::take(&mut self.early) {
            let named = release.needed.unconfirmed.clone();
            release.needed.unconfirmed.retain(|replica, _| before.get(replica) == 0);
            if release.needed.note_unconfirmed(now) {
                self.early.insert(Arc::clone(&name), (release.clone(), lease));
            }
            if release.needed.unconfirmed != named {
                self.open(cx, (name, release.token), lease, Some(release));
            }
        }
    }

    fn open(&mut self, cx: &mut Context, key: Key, lease: Duration, held: Option<Release>) {
        // The release of a held name also ends this peer's earlier claims of it.
        if held.is_some() {
            let earlier = self.open.range((Arc::clone(&key.0), FencingToken(0))..key.clone());
            for key in earlier.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
                self.remove(&key);
            }
        }
        if self.open.len() >= MAX_RELEASES
            && let Some((_, first)) = self.expiries.due(Time::from_micros(u64::MAX))
        {
            self.remove(&first);
        }
        if self.unconfirmed.is_empty() {
            self.next = cx.now() + REPEAT;
        }
        // Seeds that are down count the lease anew when they start.
        self.expiries.set(key.clone(), cx.now() + lease + LEASES.1);
        self.unconfirmed.insert(key.clone());
        let release = OpenRelease { held, lease, acknowledged: SortedSet::new() };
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
        let (name, token) = key;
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

    pub fn acknowledged(&mut self, cx: &Context, seed: Addr, key: Key) {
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
    pub fn seed_connected(&self, cx: &mut Context, seed: Addr) {
        self.open.keys().for_each(|key| self.send(cx, key, Some(seed)));
    }

    pub fn wake_at(&self) -> Option<Time> {
        let repetition = (!self.unconfirmed.is_empty()).then_some(self.next);
        self.expiries.next().into_iter().chain(repetition).min()
    }

    pub fn wake(&mut self, cx: &mut Context) {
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
