//! Snapshots: state transfer to a replica that is too far behind for the write log.
//!
//! The two states are merged as optimised OR-sets. If only one side has a version, there are two
//! cases. Either the other side has never seen it, and the version stays. Or the other side has
//! seen it, so it was overwritten or deleted there, and is removed. So a replica that requests a
//! snapshot sends its context. It gets the versions beyond that context. For versions that it has
//! already seen, it gets only the dots that are still live, as runs of numbers.
//!
//! A snapshot is the state of one moment, and is merged as a whole, so nothing is ever shown
//! without its causal past. It is sent part by part, over one link at a time. Parts of two moments
//! or of two requests are never put together, and no part may be missing. A snapshot that is larger
//! than it claims, or larger than any store, is refused.

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::clock::{Dot, MAX_COUNT, Replica, VersionVector};
use super::message::FRAME;
use super::seal::{ClockView, ENDED_BYTES};
use super::store::{MAX_KEY, StoreState, Version, Write, WriteError};
use super::write::{size_of, sort_versions};
use crate::proto::gossip::runs;
use crate::proto::machine::Conn;
use crate::proto::message::{Runs, StoreSync};
use crate::proto::time::Time;

/// The state of a replica at one moment, without the versions that the receiver holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Snapshot {
    /// The writes that the sender had seen.
    pub context: VersionVector,
    /// The sender's Lamport time.
    pub lamport: u64,
    /// Seals (clock compaction writes) that the receiver has not seen, in dependency order.
    pub seals: Vec<Arc<Write>>,
    /// Dots of the versions that the receiver has seen and the sender still holds, by replica.
    pub standing: Vec<(Replica, Runs)>,
    /// Keys in order, each with the versions that the receiver has not seen.
    pub versions: Vec<(Arc<str>, Vec<Version>)>,
}

/// The changes that merging a snapshot made.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Merged {
    /// Keys whose versions have changed.
    pub changed: Vec<Arc<str>>,
    /// Seals that this replica did not have before.
    pub seals: Vec<Arc<Write>>,
}

impl Snapshot {
    /// The version at position `(key index, version index)`.
    pub(super) fn version(&self, (key, place): (usize, usize)) -> Option<(&Arc<str>, &Version)> {
        let (key, of) = self.versions.get(key)?;
        Some((key, of.get(place)?))
    }

    /// The position that follows this one.
    pub(super) fn after(&self, (key, place): (usize, usize)) -> (usize, usize) {
        let is_last = self.versions.get(key).is_none_or(|(_, of)| place + 1 >= of.len());
        if is_last { (key + 1, 0) } else { (key, place + 1) }
    }

    /// Whether the sender's context `seen` includes every version and its causal past. It must also
    /// include `seals`, the seals new to the receiver, and the writes that they cover.
    fn is_whole(&self, seen: &ClockView<'_>, seals: &[Arc<Write>]) -> bool {
        let is_whole =
            |version: &Version| seen.contains(&version.dot) && seen.includes(&version.past);
        let ends = seals.iter().flat_map(|seal| &seal.replaces);
        self.versions.iter().flat_map(|(_, of)| of).all(is_whole)
            && ends.chain(seals.iter().map(|seal| &seal.dot)).all(|dot| seen.contains(dot))
    }

    /// Whether the snapshot is well-formed and within limits. Check every received snapshot.
    pub fn is_sane(&self) -> bool {
        let Self { context, lamport, seals, standing, versions } = self;
        let is_sane = |version: &Version| {
            version.dot.is_sane()
                && version.past.is_sane()
                && version.lamport <= MAX_COUNT
                && version.value.check().is_ok()
        };
        context.is_sane()
            && *lamport <= MAX_COUNT
            && seals.iter().all(|seal| seal.is_seal() && seal.is_sane())
            && standing.iter().all(|(_, of)| runs::is_sane(of))
            && versions
                .iter()
                .all(|(key, of)| key.chars().count() <= MAX_KEY && of.iter().all(is_sane))
    }
}

fn is_current(standing: &BTreeMap<&str, &Runs>, dot: &Dot) -> bool {
    standing.get(&*dot.replica).is_some_and(|of| {
        let after = of.partition_point(|(first, _)| *first <= dot.count);
        let before = after.checked_sub(1).and_then(|place| of.get(place));
        before.is_some_and(|(first, many)| dot.count - first < *many)
    })
}

impl StoreState {
    /// The present state, without the versions that a replica with context `seen` already has.
    /// Values are shared, not copied.
    pub fn snapshot(&self, seen: &VersionVector) -> Snapshot {
        let seals = self.seals.writes(&self.seals.unseen_by(seen));
        Snapshot { seals, ..self.snapshot_without_seals(seen) }
    }

    /// The present state without the seals, which may be many.
    pub fn snapshot_without_seals(&self, seen: &VersionVector) -> Snapshot {
        let mut standing: BTreeMap<&Replica, Vec<u64>> = BTreeMap::new();
        let mut versions = Vec::new();
        let theirs = self.seals.view(seen);
        for (key, of) in &self.versions {
            let (known, news): (Vec<_>, Vec<_>) = of.iter().partition(|v| theirs.contains(&v.dot));
            for Version { dot, .. } in known {
                standing.entry(&dot.replica).or_default().push(dot.count);
            }
            if !news.is_empty() {
                versions.push((key.clone(), news.into_iter().cloned().collect()));
            }
        }
        let gathered = standing.into_iter().map(|(replica, mut counts)| {
            counts.sort_unstable();
            (replica.clone(), runs::gather(counts))
        });
        Snapshot {
            context: self.context.clone(),
            lamport: self.lamport(),
            seals: Vec::new(),
            standing: gathered.collect(),
            versions,
        }
    }

    /// Merges the state of another replica.
    ///
    /// # Errors
    ///
    /// If the snapshot is inconsistent, or the merged version vector would be too large. The store
    /// is then unchanged.
    pub fn merge(&mut self, snapshot: Snapshot) -> Result<Merged, WriteError> {
        let mut merged = Merged::default();
        if self.covers(&snapshot.context) {
            return Ok(merged);
        }
        let mut seals = Cow::Borrowed(&self.seals);
        merged.seals = snapshot.seals.iter().filter(|seal| !self.has(&seal.dot)).cloned().collect();
        let lamport = merged.seals.iter().map(|seal| seal.lamport).fold(snapshot.lamport, u64::max);
        if !merged.seals.iter().all(|seal| seals.to_mut().insert(seal))
            || !seals.has_all_of(&snapshot.context)
        {
            return Err(WriteError::Metadata);
        }
        let mut both = self.context.clone();
        both.merge(&snapshot.context);
        seals.compact(&mut both);
        if !both.is_sane() {
            return Err(WriteError::Replica);
        }
        let (ours, theirs) = (seals.view(&self.context), seals.view(&snapshot.context));
        if !snapshot.is_whole(&theirs, &merged.seals)
            || self.would_lose(&snapshot, &theirs) > self.unseen(&snapshot)
        {
            return Err(WriteError::Metadata);
        }
        merged.changed = merge_versions(
            &mut self.versions,
            snapshot.versions,
            &snapshot.standing,
            &snapshot.context,
            (&ours, &theirs),
        );
        // Recompute `live` and `bytes` from scratch. The merge has visited every key anyway.
        self.live = self.versions.values().flatten().map(|version| &version.dot).collect();
        self.bytes = size_of(&self.versions);
        self.context = both;
        if let Cow::Owned(seals) = seals {
            self.seals = seals;
        }
        self.raise_deletes();
        self.raise_lamport(lamport);
        self.clear_log();
        self.release_into(&mut merged);
        Ok(merged)
    }

    /// Applies the buffered writes whose causal past arrived with the snapshot. Adds their changes
    /// to `merged`, so that the caller persists them too.
    fn release_into(&mut self, merged: &mut Merged) {
        let (released, keys): (Vec<_>, Vec<_>) =
            self.apply_all_ready().into_iter().partition(|write| write.is_seal());
        merged.seals.extend(released);
        merged.changed.extend(keys.iter().map(|write| write.key.clone()));
        merged.changed.sort();
        merged.changed.dedup();
    }
}

impl StoreState {
    /// Number of writes that the snapshot's sender has seen and this replica has not. Writes of
    /// ended incarnations count too.
    fn unseen(&self, snapshot: &Snapshot) -> u64 {
        let named = snapshot.context.iter();
        let ended = snapshot.seals.iter().flat_map(|seal| &seal.replaces);
        let all = named.chain(ended.map(|last| (&last.replica, last.count)));
        let unseen = all.map(|(replica, count)| count.saturating_sub(self.count(replica)));
        unseen.fold(0, u64::saturating_add)
    }

    /// Number of keys that would lose a version in the merge. Each such key needs its own overwrite
    /// or delete that this replica has not seen, so the result must not exceed `unseen`. Without
    /// that check, a malicious peer could wipe the store by claiming to have seen everything and
    /// hold nothing.
    fn would_lose(&self, snapshot: &Snapshot, theirs: &ClockView<'_>) -> u64 {
        let standing = by_replica(&snapshot.standing);
        let news: BTreeMap<&str, &[Version]> =
            snapshot.versions.iter().map(|(key, of)| (&**key, of.as_slice())).collect();
        let loses = |(key, of): &(&Arc<str>, &[Version])| {
            let news = news.get(&***key).copied().unwrap_or_default();
            of.iter().any(|version| !survives_merge(theirs, &standing, news, &version.dot))
        };
        self.iter().filter(loses).count() as u64
    }
}

fn by_replica(standing: &[(Replica, Runs)]) -> BTreeMap<&str, &Runs> {
    standing.iter().map(|(replica, runs)| (&**replica, runs)).collect()
}

/// Whether a version of this replica stays when a snapshot is merged. `news` are the versions of
/// its key in the snapshot.
fn survives_merge(
    theirs: &ClockView<'_>,
    standing: &BTreeMap<&str, &Runs>,
    news: &[Version],
    dot: &Dot,
) -> bool {
    !theirs.contains(dot)
        || is_current(standing, dot)
        || news.iter().any(|version| version.dot == *dot)
}

/// Adds the versions that this replica has not seen, and drops those that the other replica has
/// seen and no longer holds. Returns the keys that have changed.
fn merge_versions(
    held: &mut BTreeMap<Arc<str>, Vec<Version>>,
    news: Vec<(Arc<str>, Vec<Version>)>,
    standing: &[(Replica, Runs)],
    context: &VersionVector,
    (ours, theirs): (&ClockView<'_>, &ClockView<'_>),
) -> Vec<Arc<str>> {
    let mut changed = Vec::new();
    let standing = by_replica(standing);
    let mut news: BTreeMap<Arc<str>, Vec<Version>> = news.into_iter().collect();
    for (key, versions) in &mut *held {
        let news = news.remove(key).unwrap_or_default();
        let before: Vec<Dot> = versions.iter().map(|version| version.dot.clone()).collect();
        versions.retain(|version| survives_merge(theirs, &standing, &news, &version.dot));
        versions.extend(news.into_iter().filter(|version| !ours.contains(&version.dot)));
        sort_versions(versions);
        if !versions.iter().map(|version| &version.dot).eq(before.iter()) {
            changed.push(key.clone());
        }
    }
    held.retain(|_, versions| !versions.is_empty());
    for (key, mut versions) in news {
        versions.retain(|version| !ours.contains(&version.dot));
        if !versions.is_empty() {
            versions.iter_mut().for_each(|version| version.intern(context));
            sort_versions(&mut versions);
            versions.shrink_to_fit();
            changed.push(key.clone());
            held.insert(key, versions);
        }
    }
    changed
}

/// Approximate bytes of a run of numbers in a frame.
const RUN_BYTES: usize = 8;
/// Idle timeout of a snapshot transfer, on both sides.
pub(super) const FETCH_PATIENCE: Duration = Duration::from_secs(10);
/// Minimum time between the beginnings of two snapshots over one link, because making one visits
/// all keys.
const MIN_SERVE_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of snapshots served at the same time. Each one keeps a point-in-time copy of the
/// store in memory.
const MAX_SERVED: usize = 2;
/// Maximum bytes of one snapshot. A replica holds its whole store in memory, so no store is larger.
const MAX_FETCHED: u64 = 8 << 30;
/// Limit on the parts of a snapshot: 16, plus 4 per `FRAME` bytes received. An honest sender needs
/// fewer, because any two consecutive parts exceed `FRAME` bytes. Without the limit, tiny or empty
/// parts could keep a replica fetching forever.
const PART_ALLOWANCE: (u64, u64) = (16, 4);
/// Grace period and minimum bytes per second of a snapshot transfer. A slower transfer may be
/// dropped in favour of another neighbour, so a deliberately slow peer cannot block the others.
const MIN_PACE: (Duration, u64) = (Duration::from_secs(30), 64 << 10);

#[derive(Debug)]
struct SnapshotFetch {
    from: Conn,
    round: u64,
    parts: u64,
    snapshot: Snapshot,
    began: Time,
    /// The context of this replica when the transfer began.
    seen: VersionVector,
    bytes: u64,
    versions: u64,
    /// Number of writes beyond `seen` that the sender claims to have seen.
    writes: u64,
}

#[derive(Debug)]
struct SnapshotServe {
    round: u64,
    snapshot: Arc<Snapshot>,
    parts: u64,
    /// Seals that are still to be sent, by number.
    seals: VecDeque<u32>,
    /// The unsent part of `Snapshot::standing`: dots that the receiver has seen and that are still
    /// current.
    standing: VecDeque<(Replica, Runs)>,
    /// Position of the next version: `(key index, version index)`.
    next: (usize, usize),
    began: Time,
    /// Time of the last request for a part.
    asked: Time,
}

/// The snapshots being fetched and served.
#[derive(Debug)]
pub(super) struct SnapshotTransfers {
    fetching: Option<SnapshotFetch>,
    /// Maximum bytes of one snapshot.
    pub limit: u64,
    rounds: u64,
    serving: BTreeMap<Conn, SnapshotServe>,
    /// Time at which the last snapshot was begun over each link.
    begun: BTreeMap<Conn, Time>,
}

impl Default for SnapshotTransfers {
    fn default() -> Self {
        let (serving, begun) = (BTreeMap::new(), BTreeMap::new());
        Self { fetching: None, limit: MAX_FETCHED, rounds: 0, serving, begun }
    }
}

impl SnapshotTransfers {
    /// Ends the transfers over a link. Returns true if a snapshot was being fetched over it.
    pub fn link_down(&mut self, conn: Conn) -> bool {
        self.serving.remove(&conn);
        self.begun.remove(&conn);
        let fetched = self.fetching.as_ref().is_some_and(|fetching| fetching.from == conn);
        if fetched {
            self.fetching = None;
        }
        fetched
    }

    /// Gives up the snapshot being fetched.
    pub fn give_up(&mut self) {
        self.fetching = None;
    }

    /// Whether a new snapshot may be served over this link. Timed-out transfers do not count
    /// towards `MAX_SERVED`. Each link may start one snapshot per `MIN_SERVE_INTERVAL`.
    fn may_serve(&mut self, now: Time, conn: Conn) -> bool {
        self.serving.retain(|_, serving| now.since(serving.asked) < FETCH_PATIENCE);
        self.begun.retain(|_, at| now.since(*at) < MIN_SERVE_INTERVAL);
        if self.serving.len() >= MAX_SERVED {
            self.serving.retain(|_, serving| !serving.is_slow(now));
        }
        let has_room = self.serving.len() < MAX_SERVED || self.serving.contains_key(&conn);
        has_room && !self.begun.contains_key(&conn)
    }
}

/// The result of receiving a part.
#[derive(Debug)]
pub(super) enum PartOutcome {
    /// Nothing is being fetched.
    Ignored,
    /// The fetch has ended. Either this replica already has everything in the snapshot, or an
    /// earlier part is missing. After a missing part, the snapshot will be offered again.
    Ended,
    /// The part is invalid, for this reason.
    Invalid(&'static str),
    /// The next part has to be requested with this message.
    More(StoreSync),
    /// It was the last part, and this is the whole snapshot.
    Complete(Snapshot),
}

impl SnapshotTransfers {
    /// Begins to fetch a snapshot that another replica has offered. Returns the request, with this
    /// replica's context `seen`. None if another snapshot is being fetched.
    pub fn begin_fetch(
        &mut self,
        now: Time,
        conn: Conn,
        seen: &VersionVector,
    ) -> Option<StoreSync> {
        let gives_way = |fetching: &SnapshotFetch| fetching.from != conn && fetching.is_slow(now);
        if !self.fetching.as_ref().is_none_or(gives_way) {
            return None;
        }
        self.rounds += 1;
        let (round, snapshot) = (self.rounds, Snapshot::default());
        self.fetching = Some(SnapshotFetch {
            from: conn,
            round,
            parts: 0,
            snapshot,
            began: now,
            seen: seen.clone(),
            bytes: 0,
            versions: 0,
            writes: 0,
        });
        Some(StoreSync::SnapshotAsk { round, seen: Some(seen.clone()) })
    }

    /// Returns the first part of a snapshot for a replica that has seen `seen`. Without `seen`,
    /// returns the next part. None if this snapshot is not being served, or if there are too many.
    /// The other replica then requests it again after the next comparison.
    pub fn serve(
        &mut self,
        store: &StoreState,
        now: Time,
        (conn, round): (Conn, u64),
        seen: Option<VersionVector>,
    ) -> Option<StoreSync> {
        if let Some(seen) = seen {
            if !self.may_serve(now, conn) {
                return None;
            }
            let mut snapshot = store.snapshot_without_seals(&seen);
            let seals = store.seals().unseen_by(&seen).into();
            let standing = split_runs(std::mem::take(&mut snapshot.standing));
            let snapshot = Arc::new(snapshot);
            let (parts, next, began, asked) = (0, (0, 0), now, now);
            let serving =
                SnapshotServe { round, snapshot, parts, seals, standing, next, began, asked };
            self.serving.insert(conn, serving);
            self.begun.insert(conn, now);
        }
        let serving = self.serving.get_mut(&conn).filter(|serving| serving.round == round)?;
        serving.asked = now;
        let message = serving.next_part(store);
        if serving.is_over() {
            self.serving.remove(&conn);
        }
        Some(message)
    }

    /// Whether a part with this `round` and from this link belongs to the snapshot being fetched.
    pub fn is_fetching(&self, conn: Conn, round: u64) -> bool {
        let fetching = self.fetching.as_ref();
        fetching.is_some_and(|fetching| (fetching.from, fetching.round) == (conn, round))
    }

    /// Receives a part: its number, its content, and whether more follow.
    pub fn receive_part(
        &mut self,
        store: &StoreState,
        number: u64,
        part: Snapshot,
        more: bool,
    ) -> PartOutcome {
        let Some(fetching) = self.fetching.as_mut() else { return PartOutcome::Ignored };
        // Stop if a part was skipped, or if the snapshot has nothing new. The latter happens if the
        // writes arrived meanwhile, or the sender lacked a seal needed to compare contexts.
        if store.covers(&part.context) || number != fetching.parts {
            self.fetching = None;
            return PartOutcome::Ended;
        }
        if let Some(reason) = fetching.check_part(&part, self.limit) {
            return PartOutcome::Invalid(reason);
        }
        fetching.snapshot.context = part.context;
        fetching.snapshot.lamport = part.lamport;
        fetching.snapshot.seals.extend(part.seals);
        for (replica, runs) in part.standing {
            // The runs of one replica may arrive in several parts, in order.
            match fetching.snapshot.standing.last_mut() {
                Some((last, before)) if *last == replica => before.extend(runs),
                _ => fetching.snapshot.standing.push((replica, runs)),
            }
        }
        for (key, versions) in part.versions {
            push(&mut fetching.snapshot.versions, key, versions);
        }
        if more {
            return PartOutcome::More(StoreSync::SnapshotAsk { round: fetching.round, seen: None });
        }
        let whole = self.fetching.take();
        whole.map_or(PartOutcome::Ignored, |fetching| PartOutcome::Complete(fetching.snapshot))
    }
}

impl SnapshotFetch {
    /// Whether the sender is so slow that this replica may fetch from another neighbour instead.
    fn is_slow(&self, now: Time) -> bool {
        is_slow(now.since(self.began), self.bytes)
    }

    /// Adds a received part to the totals of this fetch. Returns the reason if the part is invalid.
    fn check_part(&mut self, part: &Snapshot, limit: u64) -> Option<&'static str> {
        if self.parts == 0 {
            let unseen = |(name, count): (&Replica, u64)| count.saturating_sub(self.seen.get(name));
            self.writes = part.context.iter().map(unseen).fold(0, u64::saturating_add);
        } else if part.context != self.snapshot.context {
            return Some("its parts belong to different snapshots");
        }
        let ended = part.seals.iter().flat_map(|seal| &seal.replaces).map(|last| last.count);
        self.writes = ended.fold(self.writes, u64::saturating_add);
        let versions = part.versions.iter().map(|(_, of)| of.len() as u64);
        self.versions = versions.fold(self.versions, u64::saturating_add);
        self.bytes = self.bytes.saturating_add(size(part));
        self.parts += 1;
        let (few, a_frame) = PART_ALLOWANCE;
        if self.versions > self.writes {
            Some("it has more versions than it names writes")
        } else if self.parts > few + a_frame * (self.bytes / FRAME as u64) {
            Some("it has too many small parts")
        } else {
            (self.bytes > limit).then_some("it is larger than any store may be")
        }
    }
}

/// Bytes of a part, as its sender counts them.
fn size(part: &Snapshot) -> u64 {
    let seals = part.seals.iter().map(|seal| seal.replaces.len() * ENDED_BYTES);
    let standing = part.standing.iter();
    let standing = standing.map(|(replica, runs)| RUN_BYTES * (runs.len() + replica.len()));
    let versions = |(key, of): &(Arc<str>, Vec<Version>)| {
        of.iter().map(|version| key.len() + version.size()).sum()
    };
    let all = seals.chain(standing).chain(part.versions.iter().map(versions));
    all.fold(0, |sum: u64, size: usize| sum.saturating_add(size as u64))
}

/// Whether transferring `bytes` in the time `since` falls below `MIN_PACE`.
fn is_slow(since: Duration, bytes: u64) -> bool {
    let (from, pace) = MIN_PACE;
    since >= from && bytes < since.as_secs().saturating_mul(pace)
}

impl SnapshotServe {
    /// Whether the receiver requests parts so slowly that this transfer may be dropped to serve
    /// another replica.
    fn is_slow(&self, now: Time) -> bool {
        is_slow(now.since(self.began), self.parts.saturating_mul(FRAME as u64))
    }

    /// Whether all parts have been made.
    fn is_over(&self) -> bool {
        self.snapshot.version(self.next).is_none()
            && self.standing.is_empty()
            && self.seals.is_empty()
    }

    /// Builds the next part, and advances the position in the snapshot past it.
    fn next_part(&mut self, store: &StoreState) -> StoreSync {
        let snapshot = self.snapshot.clone();
        let (mut seals, mut standing, mut entries) = (Vec::new(), Vec::new(), Vec::new());
        let mut size = 0;
        while size < FRAME
            && let Some(seal) = self.seals.pop_front()
        {
            size += store.seals().size(seal);
            seals.push(seal);
        }
        let seals = store.seals().writes(&seals);
        while size < FRAME
            && let Some((replica, runs)) = self.standing.pop_front()
        {
            size += RUN_BYTES * (runs.len() + replica.len());
            standing.push((replica, runs));
        }
        // Add version by version, because the versions of one key may be more than a frame holds.
        while size < FRAME
            && let Some((key, version)) = snapshot.version(self.next)
        {
            let bytes = key.len() + version.size();
            // A frame holds one value of any length, or many small ones.
            if size > 0 && size + bytes > FRAME {
                break;
            }
            size += bytes;
            push(&mut entries, key.clone(), [version.clone()]);
            self.next = snapshot.after(self.next);
        }
        let (round, part, more) = (self.round, self.parts, !self.is_over());
        self.parts += 1;
        let (context, lamport) = (snapshot.context.clone(), snapshot.lamport);
        StoreSync::SnapshotPart { round, part, context, lamport, seals, standing, entries, more }
    }
}

/// Appends versions of a key, extending the last entry if it has the same key.
fn push(
    entries: &mut Vec<(Arc<str>, Vec<Version>)>,
    key: Arc<str>,
    versions: impl IntoIterator<Item = Version>,
) {
    match entries.last_mut() {
        Some((last, before)) if *last == key => before.extend(versions),
        _ => entries.push((key, versions.into_iter().collect())),
    }
}

/// Splits runs into pieces that fit a frame, in order.
fn split_runs(standing: Vec<(Replica, Runs)>) -> VecDeque<(Replica, Runs)> {
    let parts = standing.into_iter().flat_map(|(replica, runs)| {
        let parts = runs.chunks(FRAME / RUN_BYTES).map(<[_]>::to_vec).collect::<Vec<Runs>>();
        parts.into_iter().map(move |part| (replica.clone(), part))
    });
    parts.collect()
}
