//! Fetches and serves snapshots (`snapshot`), part by part.
//!
//! A replica fetches a snapshot over one link at a time. Parts of two moments or of two requests
//! are never put together, and no part may be missing. A snapshot that is larger than it claims, or
//! larger than any store, is refused.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::message::FRAME;
use super::seal::ENDED_BYTES;
use super::snapshot::Snapshot;
use super::store::StoreState;
use super::table::{Garbage, MAX_STEP, SharedEntry, Table};
use crate::proto::base::bound::Bound;
use crate::proto::base::cow_map::Cursor;
use crate::proto::base::replica_name::Replica;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::flow::downlink::{Challenge, Downlink};
use crate::proto::flow::transfer::{Terms, Transfer};
use crate::proto::machine::Conn;
use crate::proto::machine::turn::PeerTurn;
use crate::proto::message::StoreSync;

/// Approximate bytes of a run of numbers in a frame.
const RUN_BYTES: usize = 8;
/// Idle timeout of a snapshot transfer, on both sides.
pub(super) const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum time between the beginnings of two snapshots over one link, because making one visits
/// all keys.
const MIN_SERVE_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of snapshots served at the same time. Slow transfers may double it. Each one
/// keeps a point-in-time copy of the store in memory.
const MAX_SERVED: usize = 2;
/// Maximum bytes of one snapshot. A replica holds its whole store in memory, so no store is larger.
const MAX_FETCHED: u64 = 8 << 30;
/// Number of parts that a snapshot may have whatever their size. Without a limit, tiny or empty
/// parts could keep a replica fetching forever.
const FREE_PARTS: u64 = 16;
/// Number of further parts for each `FRAME` bytes received. An honest sender needs fewer, because
/// any two consecutive parts exceed `FRAME` bytes.
const PARTS_PER_FRAME: u64 = 4;

/// The snapshot that this replica is fetching.
#[derive(Debug)]
struct SnapshotFetch {
    from: Conn,
    /// This replica's number for the snapshot, which each of its parts carries.
    round: u64,
    /// Number of parts received.
    parts: u64,
    /// The parts so far. Their keys are in `entries`, in the form in which the store keeps them.
    snapshot: Snapshot,
    entries: VecDeque<SharedEntry>,
    transfer: Transfer,
    /// The context of this replica when the transfer began.
    seen: VersionVector,
    /// Number of versions in the parts so far.
    versions: u64,
    /// Number of writes beyond `seen` that the sender claims to have seen.
    writes: u64,
    /// Number of fetches in a row that have given way to another.
    restarts: u32,
}

/// A part that is being made. That takes several steps if the receiver lacks few of many keys.
#[derive(Debug, Default)]
struct PartDraft {
    content: Snapshot,
    bytes: usize,
}

/// A snapshot that this replica is sending to a neighbour.
#[derive(Debug)]
struct SnapshotServe {
    round: u64,
    /// The versions, the context and the Lamport time of the moment at which it began.
    table: Arc<Table>,
    context: VersionVector,
    lamport: u64,
    /// Number of writes that the receiver has seen of each replica with current versions.
    known: BTreeMap<Replica, u64>,
    /// Number of parts made.
    parts: u64,
    /// Seals that are still to be sent, by number.
    seals: VecDeque<u32>,
    /// The replicas whose live dots are still to be sent, each with the position of its next one.
    standing: VecDeque<(Replica, Cursor)>,
    /// Position of the next key.
    next_key: Cursor,
    /// Index of the next version of that key.
    next_version: usize,
    /// The part that was requested, as far as it is made.
    requested: Option<PartDraft>,
    /// The parts that have arrived, as the requests for further ones show.
    transfer: Transfer,
}

/// The snapshots being fetched and served.
#[derive(Debug, Default)]
pub(super) struct SnapshotTransfers {
    fetching: Option<SnapshotFetch>,
    /// Maximum bytes of one snapshot, in place of `MAX_FETCHED`. Only tests set it.
    pub limit: Option<u64>,
    /// Number of fetches begun, which is the round of the latest one.
    rounds: u64,
    serving: BTreeMap<Conn, SnapshotServe>,
    /// Time at which the last snapshot was begun over each link.
    begun: BTreeMap<Conn, Time>,
    /// The round of the last snapshot that was sent whole over each link. Requests for its parts
    /// may follow.
    finished: BTreeMap<Conn, u64>,
    /// The data of ended transfers and merges.
    pub garbage: Garbage,
}

impl SnapshotTransfers {
    /// Stops serving over a link. The caller ends a fetch over it.
    pub(crate) fn link_down(&mut self, conn: Conn) {
        self.end_serving(|link, _| link == conn);
        self.begun.remove(&conn);
        self.finished.remove(&conn);
    }

    /// Gives up the snapshot being fetched.
    pub(crate) fn give_up(&mut self) {
        if let Some(fetching) = self.fetching.take() {
            self.garbage.add_entries(fetching.entries);
        }
    }

    pub(crate) fn is_fetching_any(&self) -> bool {
        self.fetching.is_some()
    }

    /// The snapshot that is being fetched over this link.
    pub(crate) fn fetch_from(&mut self, conn: Conn) -> Option<&mut Transfer> {
        let fetch = self.fetching.as_mut().filter(|fetch| fetch.from == conn)?;
        Some(&mut fetch.transfer)
    }

    /// Whether no snapshot is being fetched, or the neighbour at `rival` outruns it.
    pub(crate) fn gives_way(
        &self,
        turn: &mut PeerTurn<'_>,
        downlink: &mut Downlink,
        rival: Conn,
    ) -> bool {
        self.fetching.as_ref().is_none_or(|fetch| {
            let terms = Terms::restart(fetch.restarts);
            downlink.challenge(turn, rival, fetch.from, &fetch.transfer, terms) == Challenge::Won
        })
    }

    /// Stops serving the snapshots for which `ends` holds. Their copies of the store are freed in
    /// steps.
    fn end_serving(&mut self, ends: impl Fn(Conn, &SnapshotServe) -> bool) {
        let ended = self.serving.iter().filter(|(conn, serving)| ends(**conn, serving));
        for conn in ended.map(|(conn, _)| *conn).collect::<Vec<_>>() {
            if let Some(serving) = self.serving.remove(&conn) {
                self.garbage.add_table(serving.table);
            }
        }
    }

    /// Whether `step` has work to do.
    pub(crate) fn is_busy(&self) -> bool {
        !self.garbage.is_empty() || self.serving.values().any(|served| served.requested.is_some())
    }

    /// Continues the requested parts, and frees some garbage. Returns the parts that are complete.
    pub(crate) fn step(&mut self, store: &StoreState, now: Time) -> Vec<(Conn, StoreSync)> {
        self.garbage.step();

        let conns: Vec<Conn> = self.serving.keys().copied().collect();
        let mut complete = Vec::new();
        for conn in conns {
            if let Some(part) = self.continue_part(store, now, conn) {
                complete.push((conn, part));
            }
        }
        complete
    }

    /// Does one step on the requested part. Returns the part if it is complete.
    pub(crate) fn continue_part(
        &mut self,
        store: &StoreState,
        now: Time,
        conn: Conn,
    ) -> Option<StoreSync> {
        let part = self.serving.get_mut(&conn)?.continue_part(store, now)?;

        // The last part ends the transfer. Its round is remembered, because requests for its parts
        // may still follow.
        if let Some(serving) = self.serving.get(&conn)
            && serving.is_over()
        {
            self.finished.insert(conn, serving.round);
            self.end_serving(|link, _| link == conn);
        }
        Some(part)
    }

    /// Begins the next part without a request over each link that `has_room` for it. Returns
    /// whether there is such a link.
    ///
    /// `has_room` is given the bytes of the parts that no request has confirmed. So a snapshot that
    /// its receiver has given up stops after one window.
    pub(crate) fn request_ahead(&mut self, has_room: impl Fn(Conn, u64) -> bool) -> bool {
        let mut has_work = false;
        for (conn, serving) in self.serving.iter_mut() {
            let unconfirmed = (serving.parts * FRAME as u64).saturating_sub(serving.transfer.bytes);
            if has_room(*conn, unconfirmed) {
                serving.requested.get_or_insert_default();
                has_work = true;
            }
        }
        has_work
    }

    /// Whether a new snapshot may be served over this link. Timed-out transfers do not count
    /// towards `MAX_SERVED`. Each link may start one snapshot per `MIN_SERVE_INTERVAL`.
    fn allow_snapshot(&mut self, now: Time, conn: Conn) -> bool {
        self.end_serving(|_, serving| now.since(serving.transfer.progress) >= FETCH_TIMEOUT);
        self.begun.retain(|_, at| now.since(*at) < MIN_SERVE_INTERVAL);

        if self.begun.contains_key(&conn) {
            return false;
        }
        if self.serving.contains_key(&conn) {
            return true;
        }

        // A transfer that any neighbour would outrun may take long, and keeps no other waiting.
        let slow = self.serving.iter().map(|(link, serving)| (*link, &serving.transfer));
        let slow = slow.filter(|(_, transfer)| transfer.slow_at(Terms::restart(0), None) <= now);
        if self.serving.len() - slow.clone().count() >= MAX_SERVED {
            return false;
        }

        // Of too many slow ones, that with the least progress ends. So the others reach their end.
        let last = slow.min_by_key(|(_, transfer)| transfer.bytes).map(|(link, _)| link);
        if self.serving.len() >= 2 * MAX_SERVED {
            self.end_serving(|link, _| Some(link) == last);
        }
        true
    }
}

/// The result of receiving a part.
#[derive(Debug)]
pub(super) enum PartOutcome {
    /// The caller has to end the fetch. Either this replica already has everything in the snapshot,
    /// or an earlier part is missing. After a missing part, the snapshot will be offered again.
    Ended,
    /// The part is invalid, for this reason.
    Invalid(&'static str),
    /// The next part has to be requested with this message.
    More(StoreSync),
    /// It was the last part, and this is the whole snapshot, with its keys apart.
    Complete(Snapshot, VecDeque<SharedEntry>),
}

impl SnapshotTransfers {
    /// Begins to fetch a snapshot that the replica at `conn` has offered, in place of any other
    /// one. Returns the request, with this replica's context `seen`.
    pub(crate) fn begin_fetch(&mut self, now: Time, conn: Conn, seen: &VersionVector) -> StoreSync {
        let restarts = self.fetching.as_ref().map_or(0, |outrun| outrun.restarts + 1);
        self.give_up();

        self.rounds += 1;
        let round = self.rounds;
        self.fetching = Some(SnapshotFetch {
            from: conn,
            round,
            parts: 0,
            snapshot: Snapshot::default(),
            entries: VecDeque::new(),
            transfer: Transfer::new(now),
            seen: seen.clone(),
            versions: 0,
            writes: 0,
            restarts,
        });
        StoreSync::SnapshotAsk { round, seen: Some(seen.clone()) }
    }

    /// Accepts a neighbour's request for a part of the snapshot that it has numbered `round`. With
    /// its context `seen` the request begins a new snapshot, and otherwise asks for the next part.
    /// Returns false if no new one may begin now, or if this one is not being served.
    pub(crate) fn request_part(
        &mut self,
        store: &StoreState,
        now: Time,
        conn: Conn,
        round: u64,
        seen: Option<VersionVector>,
    ) -> bool {
        // A request for a further part shows that one has arrived.
        let arrived = if seen.is_some() { 0 } else { FRAME as u64 };

        // A new snapshot replaces the one that is being served over this link.
        if let Some(seen) = seen {
            if !self.allow_snapshot(now, conn) {
                return false;
            }
            self.end_serving(|link, _| link == conn);
            self.serving.insert(conn, SnapshotServe::new(store, now, round, &seen));
            self.begun.insert(conn, now);
        }

        // Parts may be sent ahead of their requests, so a request may arrive after the last part
        // has left. That is no reason to decline it.
        let serving = self.serving.get_mut(&conn).filter(|serving| serving.round == round);
        let Some(serving) = serving else { return self.finished.get(&conn) == Some(&round) };

        serving.transfer.frame_arrived(now, arrived);

        // An empty draft marks the part as requested, and `continue_part` fills it in steps.
        serving.requested.get_or_insert_default();
        true
    }

    /// Ends a transfer whose receiver has got the writes in another way, as its context `theirs`
    /// shows, and has requested no further part.
    pub(crate) fn end_needless(&mut self, store: &StoreState, conn: Conn, theirs: &VersionVector) {
        self.end_serving(|link, serving| {
            link == conn && serving.requested.is_none() && store.is_as_far(theirs, &serving.context)
        });
    }

    /// Whether a part with this `round` and from this link belongs to the snapshot being fetched.
    pub(crate) fn is_fetching(&self, conn: Conn, round: u64) -> bool {
        let fetching = self.fetching.as_ref();
        fetching.is_some_and(|fetching| fetching.from == conn && fetching.round == round)
    }

    /// Receives a part of the snapshot being fetched: its number, its content, and whether more
    /// follow. The parts are only collected here. The caller merges the whole snapshot after the
    /// last one.
    pub(crate) fn receive_part(
        &mut self,
        now: Time,
        store: &StoreState,
        number: u64,
        part: Snapshot,
        more: bool,
    ) -> PartOutcome {
        let Some(fetching) = self.fetching.as_mut() else { return PartOutcome::Ended };

        // Stop if a part was skipped, or if the snapshot has nothing new. The latter happens if the
        // writes arrived meanwhile. It also happens if this replica has dropped the entries of
        // stopped replicas from its version vector, and the sender has not learnt that yet. The
        // sender then takes their writes to be missing here.
        if store.covers(&part.context) || number != fetching.parts {
            return PartOutcome::Ended;
        }
        if let Some(reason) = fetching.check_part(now, &part, self.limit.unwrap_or(MAX_FETCHED)) {
            return PartOutcome::Invalid(reason);
        }

        fetching.add_part(store, number, part);
        if more {
            return PartOutcome::More(StoreSync::SnapshotAsk { round: fetching.round, seen: None });
        }

        let Some(whole) = self.fetching.take() else { return PartOutcome::Ended };
        PartOutcome::Complete(whole.snapshot, whole.entries)
    }
}

impl SnapshotFetch {
    /// Adds a received part to the totals of this fetch. Returns the reason if the part is invalid.
    fn check_part(&mut self, now: Time, part: &Snapshot, limit: u64) -> Option<&'static str> {
        // All parts carry the same context. It shows how many writes the sender has beyond those of
        // this replica.
        if self.parts == 0 {
            let unseen = |(name, count): (&Replica, u64)| count.saturating_sub(self.seen.get(name));
            self.writes = part.context.iter().map(unseen).fold(0, u64::saturating_add);
        } else if part.context != self.snapshot.context {
            return Some("its parts belong to different snapshots");
        }

        // The writes of incarnations that a seal ends have no entry in that context, and count too.
        let ended = part.seals.iter().flat_map(|seal| &seal.replaces).map(|last| last.count);
        self.writes = ended.fold(self.writes, u64::saturating_add);

        let versions = part.versions.iter().map(|(_, versions)| versions.len() as u64);
        self.versions = versions.fold(self.versions, u64::saturating_add);
        self.transfer.frame_arrived(now, size(part));
        self.parts += 1;

        // Each version needs a write of its own. Without these limits, a sender could keep this
        // replica fetching for ever.
        if self.versions > self.writes {
            Some("it has more versions than it names writes")
        } else if self.parts > FREE_PARTS + PARTS_PER_FRAME * (self.transfer.bytes / FRAME as u64) {
            Some("it has too many small parts")
        } else if self.transfer.bytes > limit {
            Some("it is larger than any store may be")
        } else {
            None
        }
    }

    /// Adds the content of a valid part to that of the earlier ones.
    fn add_part(&mut self, store: &StoreState, number: u64, part: Snapshot) {
        // Names are interned, because a copy in each version would take more memory than the
        // values.
        if number == 0 {
            self.snapshot.context = part.context;
            store.context().intern_all(&mut self.snapshot.context);
        }
        self.snapshot.lamport = part.lamport;
        self.snapshot.seals.extend(part.seals);

        // The runs of one replica may arrive in several parts, in order.
        for (replica, runs) in part.standing {
            match self.snapshot.standing.last_mut() {
                Some((last, before)) if *last == replica => before.extend(runs),
                _ => self.snapshot.standing.push((replica, runs)),
            }
        }

        for (key, mut versions) in part.versions {
            for version in &mut versions {
                version.intern(&self.snapshot.context);
            }

            // The versions of one key may arrive in several parts.
            if self.entries.back().is_some_and(|(last, _)| *last == key)
                && let Some((_, earlier)) = self.entries.pop_back()
            {
                versions.splice(..0, earlier.iter().cloned());
            }
            self.entries.push_back((key, versions.into()));
        }
    }
}

/// Bytes of a part, as its sender counts them.
fn size(part: &Snapshot) -> u64 {
    let seals = part.seals.iter().map(|seal| seal.replaces.len() * ENDED_BYTES);
    let standing = part.standing.iter();
    let standing = standing.map(|(replica, runs)| RUN_BYTES * (runs.len() + replica.len()));
    let entries = part
        .versions
        .iter()
        .map(|(key, versions)| versions.iter().map(|version| key.len() + version.size()).sum());
    let all = seals.chain(standing).chain(entries);
    all.fold(0, |sum: u64, size: usize| sum.saturating_add(size as u64))
}

impl SnapshotServe {
    /// Begins a snapshot of the present state, for a receiver with the context `seen`.
    fn new(store: &StoreState, now: Time, round: u64, seen: &VersionVector) -> Self {
        let theirs = store.seals().view(seen);
        let writers = || store.table.live().keys().cloned();
        Self {
            round,
            table: store.table.clone(),
            context: store.context().clone(),
            lamport: store.lamport(),
            known: writers().map(|writer| (writer.clone(), theirs.count(&writer))).collect(),
            parts: 0,
            seals: store.seals().unseen_by(seen).into(),
            standing: writers().map(|writer| (writer, Cursor::default())).collect(),
            next_key: Cursor::default(),
            next_version: 0,
            requested: None,
            transfer: Transfer::new(now),
        }
    }

    /// Whether the receiver has seen this write.
    fn is_known(&self, replica: &str, count: u64) -> bool {
        self.known.get(replica).is_some_and(|known| count <= *known)
    }

    /// Whether all parts have been made.
    fn is_over(&self) -> bool {
        self.table.versions().at(self.next_key).is_none()
            && self.standing.is_empty()
            && self.seals.is_empty()
    }

    /// Does one step on the requested part. Returns the part if it is complete: full, or the last
    /// one.
    fn continue_part(&mut self, store: &StoreState, now: Time) -> Option<StoreSync> {
        let mut draft = self.requested.take()?;
        let is_full = self.fill(&mut draft, store, now);
        if !is_full && !self.is_over() {
            self.requested = Some(draft);
            return None;
        }

        let number = self.parts;
        self.parts += 1;
        let Snapshot { seals, standing, versions, .. } = draft.content;
        Some(StoreSync::SnapshotPart {
            round: self.round,
            part: number,
            context: self.context.clone(),
            lamport: self.lamport,
            seals,
            standing,
            entries: versions,
            more: !self.is_over(),
        })
    }

    /// Adds as much to a part as one step allows. Returns whether the part is full.
    ///
    /// A snapshot has first its seals: writes that replace the entries of stopped replicas in
    /// version vectors. Then it has the IDs, without values, of the versions that the receiver has
    /// seen and that are still current (`standing`). The receiver needs those, because it removes
    /// its other versions that this replica has seen. Last come the versions that the receiver
    /// lacks.
    fn fill(&mut self, draft: &mut PartDraft, store: &StoreState, now: Time) -> bool {
        let mut seals = Vec::new();
        while draft.bytes < FRAME
            && let Some(seal) = self.seals.pop_front()
        {
            draft.bytes += store.seals().size(seal);
            seals.push(seal);
        }
        draft.content.seals.extend(store.seals().writes(&seals));

        // Each round visits one dot or one version. It may add nothing, so the rounds are bounded
        // as well as the bytes.
        let mut is_full = draft.bytes >= FRAME;
        for _ in 0..Bound::Step.of(MAX_STEP) {
            if is_full || self.is_over() {
                break;
            }
            if self.standing.is_empty() {
                is_full = !self.add_version(draft, now);
            } else {
                self.add_standing(draft);
            }
            is_full |= draft.bytes >= FRAME;
        }
        is_full
    }

    /// Adds one dot to the snapshot's `standing` list: the versions that the receiver has seen and
    /// that are still current here. The receiver keeps those, and removes the others that this
    /// replica has seen. The list is made writer by writer.
    fn add_standing(&mut self, draft: &mut PartDraft) {
        // A writer is put back in the queue only at the end, so an early return finishes it. Its
        // dots ascend, so after one that the receiver has not seen, none is seen.
        let Some((replica, mut cursor)) = self.standing.pop_front() else { return };
        let next = self.table.live().get(&replica).and_then(|live| live.advance(&mut cursor));
        let Some((&count, ())) = next else { return };
        if !self.is_known(&replica, count) {
            return;
        }

        // The dot extends the last run of consecutive numbers, begins a new run, or begins the runs
        // of its replica.
        match draft.content.standing.last_mut() {
            Some((last, runs)) if *last == replica => match runs.last_mut() {
                Some((first, length)) if *first + *length == count => *length += 1,
                _ => {
                    draft.bytes += RUN_BYTES;
                    runs.push((count, 1));
                }
            },
            _ => {
                draft.bytes += RUN_BYTES * (1 + replica.len());
                draft.content.standing.push((replica.clone(), vec![(count, 1)]));
            }
        }

        self.standing.push_front((replica, cursor));
    }

    /// Adds the next version, unless the receiver has seen it. Returns false if it does not fit.
    /// The versions of one key may be more than a frame holds, so they are added one at a time.
    fn add_version(&mut self, draft: &mut PartDraft, now: Time) -> bool {
        let mut following_key = self.next_key;
        let Some((key, versions)) = self.table.versions().advance(&mut following_key) else {
            return true;
        };

        if let Some(version) = versions.get(self.next_version)
            && !self.is_known(&version.dot.replica, version.dot.count)
        {
            // A frame holds one value of any length, or many small ones.
            let bytes = key.len() + version.size();
            if draft.bytes > 0 && draft.bytes + bytes > FRAME {
                return false;
            }
            draft.bytes += bytes;

            // The receiver has another clock, so a deadline becomes the time that is left.
            let mut version = version.clone();
            version.value.export(now);
            match draft.content.versions.last_mut() {
                Some((last, before)) if last == key => before.push(version),
                _ => draft.content.versions.push((key.clone(), vec![version])),
            }
        }

        self.next_version += 1;
        if self.next_version >= versions.len() {
            self.next_key = following_key;
            self.next_version = 0;
        }
        true
    }
}
