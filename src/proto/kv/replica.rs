//! How replicas keep each other up to date, and serve their clients (docs/design/store.md).

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::durability::{DeferredAction, DurableQueue};
use super::message::{FRAME, ReplicaMessage};
use super::metadata::Form;
use super::neighbour_limits::{DeferredRepair, Limits, NeighbourLimits};
pub use super::request::{KeyChange, Request, StoreChange, StoreCounters, StoreError};
use super::snapshot::{FETCH_TIMEOUT, Snapshot, SnapshotTransfers};
use super::store::{ReceiveResult, StoreState, WriteError};
use super::value::Value;
use super::view::View;
pub use super::write::Edit;
use super::write::{Version, Write};
pub use crate::compat::proto::kv_replica::*;
use crate::proto::base::frames::{frames, with_more};
use crate::proto::base::limits::Limit;
use crate::proto::base::replica_name::{self, Replica};
use crate::proto::base::sorted::sort_by_key;
use crate::proto::base::sorted::{SortedMap, SortedSet, sort};
use crate::proto::base::time::Time;
use crate::proto::base::timers::Timers;
use crate::proto::base::version_vector::{Dot, Seen, VersionVector};
use crate::proto::gossip::OpenPaths;
use crate::proto::gossip::uplink::Payloads;
use crate::proto::machine::config::StoreConfig;
use crate::proto::machine::event::Severity;
use crate::proto::machine::operator::{Arrival, Holding, OperatorReply};
use crate::proto::machine::turn::PeerTurn;
use crate::proto::machine::{Conn, DiskRoom};
use crate::proto::message::order::MAX_OWN_PAST;
use crate::proto::message::progress::Progress;
use crate::proto::message::{Breach, Envelope, Inspection, StoreSync};

mod backlog;
mod clients;
mod continuity;
mod expiry;
mod feeds;
mod fetching;
mod progress;
mod renaming;
mod repairs;
mod shortage;
mod sources;
mod steps;
pub(crate) mod upkeep;

/// Delay between a write and its announcement to all neighbours. The announcement lets a
/// neighbour request a write whose push was lost in a tree change.
pub(super) const ANNOUNCE_DELAY: Duration = Duration::from_millis(100);
/// Pause between two steps of a long job. Any pause ends the turn, so other inputs come first.
const STEP_PAUSE: Duration = Duration::from_millis(1);
/// Maximum characters of a key that the log shows for a refused write.
const MAX_KEY_SHOWN: usize = 50;
/// Maximum number of requests that wait for writes at the same time: as many as there may be HTTP
/// connections.
const MAX_BLOCKED: usize = 1_024;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ReplicaTimer {
    /// A blocked request has timed out.
    RequestTimeout(u64),
    /// The snapshot being fetched makes no progress.
    FetchTimeout,
    /// Send the context to all neighbours.
    Announce,
    /// Announce the writes that were applied.
    Progress,
    /// Check whether the writes that a neighbour has announced have arrived.
    Missing(Conn),
    /// Send a neighbour the writes that its last context lacks.
    Repair(Conn),
    /// Check for ended incarnations of replicas.
    CompactClocks,
    /// Make an anchor.
    Anchor,
    /// Delete expired values.
    Expire,
    /// Continue the long jobs.
    Step,
    /// Check whether the requested writes still arrive.
    SourceSilent,
    /// Invite the offers of neighbours that are much faster than the source.
    SourceOutrun,
    /// Check whether a full disk has room again.
    Room,
}

/// A client's request that waits until this replica has the writes that it needs, or has begun to
/// serve.
#[derive(Debug)]
struct BlockedRequest {
    request: Request,
    seen: Option<Seen>,
}

/// This peer's replica of the store: it serves clients, and exchanges writes with the neighbours.
///
/// `StoreState` has the data and the rules for merging it. This type decides *when* a request is
/// served, and what goes to the disk and to each link. There is no leader, so any replica accepts
/// writes. A write is identified by a *dot*: the name of its replica and a counter, such as `A:5`.
/// A replica's *context* is the version vector of all writes that it has applied.
///
/// # Driving it
///
/// `PeerMachine` calls `start` once. It then calls `on_request` for each request of a client,
/// `on_message` for each message of a neighbour, `persisted` when the disk has confirmed a batch,
/// and `tick` at the time of `wake_at`. None of these blocks. Answers, messages and disk writes
/// become effects of the `PeerTurn`.
///
/// # Example
///
/// A client writes at replica A, and then reads at replica B, which the write has not reached yet:
///
/// ```text
/// A  on_request(put)             applies the write as A:5, and sends it to the disk
/// A  persisted                   answers with metadata that names A:5, and pushes the write
/// B  on_request(get, seen A:5)   has only A:4, so it blocks the request and sends its context
/// B  on_message(write A:5)       applies the write, sends it to the disk, and serves the request
/// B  persisted                   answers the client
/// ```
///
/// The example ends the same way if the push is lost. A neighbour that has `A:5` finds it missing
/// from B's context, and sends it. A replica that is too far behind for single writes gets a
/// snapshot. If the write does not arrive within `causal_wait`, the read fails with
/// `StoreError::Behind`, so the client never gets the older value. A write that arrives before its
/// dependencies waits for them too.
///
/// # Why a dot is never used twice
///
/// Two different writes with one dot would make replicas differ for ever, since their contexts
/// would still be equal. So neither an own write nor the answer to a read leaves this replica
/// before the data is on its disk (`DurableQueue`). A crash then loses no write that this replica
/// has shown to anyone.
///
/// The disk itself may have been restored from an old backup, and the counter with it. So a replica
/// takes a new name at each start. It also does so when other replicas have more of its writes than
/// it has itself.
///
/// A conditional write is checked and applied in one turn, so no other write at this replica can
/// come in between. A concurrent write at another replica can, and the two values then become
/// siblings.
#[derive(Debug)]
pub struct Replication {
    store: StoreState,
    config: StoreConfig,
    durability: DurableQueue,
    /// The requests that wait, by their token.
    blocked: SortedMap<u64, BlockedRequest>,
    neighbours: NeighbourLimits,
    /// Incarnations that had ended at the last check, with their last writes.
    ended_lives: VersionVector,
    transfers: SnapshotTransfers,
    counters: StoreCounters,
    expiries: expiry::Expiries,
    jobs: steps::Jobs,
    backlog: backlog::Backlog,
    feeds: feeds::Feeds,
    sources: sources::Sources,
    /// Set while the disk has no room for the writes of other replicas.
    shortage: Option<shortage::Shortage>,
    /// The bytes of the neighbour's store, as last reported before the fetch of a snapshot began.
    offered_size: u64,
    announcements: progress::Announcements,
    /// Whether the disk has a name of this replica. That shows a later run that it was synced.
    is_name_kept: bool,
    runs: continuity::Runs,
    /// A number that changes whenever the store gets writes.
    revision: u64,
    /// The last writes of this peer under its earlier names.
    earlier_runs: VersionVector,
    /// Time of the last request or message.
    now: Time,
    limits: Limits,
    /// Whether client requests are blocked because other replicas may have newer writes.
    is_on_hold: bool,
    is_stopping: bool,
    /// Number of older members, as far as it matters for anchors and seals.
    rank: usize,
    /// Time at which a snapshot last made progress: a part arrived, or was merged.
    last_part: Time,
    /// Whether the application has subscribed to the changes of the store.
    is_followed: bool,
    timers: Timers<ReplicaTimer>,
}

/// The result of receiving the writes of one message.
struct ReceivedWrites {
    applied: Vec<Arc<Write>>,
    /// Bytes that the disk has to take for them.
    disk_bytes: usize,
    /// Whether a write waits for others that have not arrived.
    has_gap: bool,
    /// Whether all writes were valid.
    is_valid: bool,
}

impl Replication {
    pub fn new(store: StoreState, config: StoreConfig) -> Self {
        Self {
            is_name_kept: !store.name().is_empty(),
            runs: continuity::Runs::default(),
            revision: 0,
            earlier_runs: VersionVector::new(),
            store,
            config,
            durability: DurableQueue::default(),
            blocked: SortedMap::new(),
            neighbours: NeighbourLimits::default(),
            ended_lives: VersionVector::new(),
            transfers: SnapshotTransfers::default(),
            counters: StoreCounters::default(),
            expiries: expiry::Expiries::default(),
            jobs: steps::Jobs::default(),
            backlog: backlog::Backlog::default(),
            feeds: feeds::Feeds::default(),
            sources: sources::Sources::default(),
            shortage: None,
            offered_size: 0,
            announcements: progress::Announcements::default(),
            now: Time::default(),
            limits: Limits::default(),
            is_on_hold: false,
            is_stopping: false,
            rank: 0,
            last_part: Time::default(),
            is_followed: false,
            timers: Timers::default(),
        }
    }

    pub fn store(&self) -> &StoreState {
        &self.store
    }

    pub fn counters(&self) -> &StoreCounters {
        &self.counters
    }

    /// Time at which the next timer is due.
    pub fn wake_at(&self) -> Option<Time> {
        self.timers.next()
    }

    /// Whether client requests are blocked because other replicas may have newer writes.
    pub fn is_on_hold(&self) -> bool {
        self.is_on_hold
    }

    /// Time at which a snapshot last made progress: a part arrived, or was merged. Parts that
    /// arrive while the disk lacks room do not count.
    pub(crate) fn last_part(&self) -> Time {
        self.shortage.as_ref().map_or(self.last_part, |shortage| shortage.since.min(self.last_part))
    }

    /// The store as it is now. It may have writes that are not on disk yet.
    pub(crate) fn view(&self) -> View {
        View::of(&self.store, self.now)
    }

    /// The context without the own writes that wait for the disk. No neighbour can get those yet.
    pub(crate) fn confirmed_context(&self) -> VersionVector {
        let mut context = self.store.context().clone();
        let first_unconfirmed = self.first_unconfirmed().iter();
        let last_confirmed =
            first_unconfirmed.map(|(name, first)| Dot { replica: name.clone(), count: first - 1 });
        context.set_all(last_confirmed.collect());
        context
    }

    /// The writes that a neighbour can get. An own write that waits for the disk counts, because it
    /// may still be confirmed. It no longer counts once the disk has stalled, because its client
    /// has got an error then.
    pub(crate) fn deliverable(&self) -> VersionVector {
        if self.is_disk_stalled() { self.confirmed_context() } else { self.store.context().clone() }
    }

    /// Sets the form of metadata that all members read.
    pub(crate) fn set_form(&mut self, form: Form) {
        self.store.form = form;
    }

    pub(crate) fn set_disk_room(&mut self, room: DiskRoom) {
        self.durability.set_room(room);
    }

    /// The bytes that this replica takes on its disk.
    pub(crate) fn disk_bytes(&self) -> u64 {
        self.durability.room().map_or(0, |room| room.used)
    }

    pub(crate) fn is_disk_full(&self) -> bool {
        self.durability.is_full()
    }

    pub(crate) fn is_disk_stalled(&self) -> bool {
        self.durability.is_stalled()
    }

    /// Notes whether the disk has stopped answering. Callers that wait for a stalled disk get an
    /// error.
    pub(crate) fn set_disk_stalled(&mut self, turn: &mut PeerTurn<'_>, is_stalled: bool) {
        self.durability.set_stalled(turn, is_stalled);
        if is_stalled {
            self.feeds.drop_queues();
        }
        self.invite_offers(turn.now);
    }

    /// Makes requests wait from now on, because other replicas may hold newer writes.
    pub(crate) fn hold_requests(&mut self) {
        self.is_on_hold = true;
    }

    /// Serves requests from now on.
    pub(crate) fn release_requests(&mut self, turn: &mut PeerTurn<'_>) {
        if !self.is_on_hold {
            return;
        }
        self.is_on_hold = false;

        // A replica on hold makes no writes of its own, so deletes and anchors may be due.
        self.expiries.resume(turn.now);
        self.schedule_expiry();
        self.schedule_anchor(turn.now);

        self.serve_blocked(turn);
    }

    /// Starts under a new name. If the disk was restored from a backup, continuing under the old
    /// name would reuse dots.
    pub(crate) fn start(&mut self, turn: &mut PeerTurn<'_>, fresh_name: Replica) {
        self.runs = continuity::Runs::new(self.store.name(), &fresh_name);
        self.rename(turn, fresh_name);

        // The clients of the last run may have read any of the recovered writes.
        self.mark_all_shown();

        self.schedule_compaction(turn);
        self.date_recovered(turn);
        self.schedule_expiry();
    }

    /// Continues under another name. The last writes under the earlier names stay in this peer's
    /// own past.
    fn rename(&mut self, turn: &mut PeerTurn<'_>, name: Replica) {
        if name != *self.store.name() {
            self.earlier_runs = self.last_own_runs(&name);
        }
        self.update_name(turn, |replica| replica.store.rename(name));
    }

    /// The last writes of this peer's latest runs. Those runs have the present name, or a name with
    /// its address or with that of the `next` name.
    fn last_own_runs(&self, next: &str) -> VersionVector {
        let present = self.store.name();
        let own_addresses = [address_of(present), address_of(next)];

        // The name under which a run makes anchors has its address too, but no client writes under
        // it.
        let mut runs = Vec::new();
        for (name, count) in self.store.context().iter() {
            let is_at_own_address = !replica_name::is_anchor_name(name)
                && address_of(name).is_some_and(|address| own_addresses.contains(&Some(address)));
            if name == present || is_at_own_address {
                runs.push((name, count));
            }
        }

        // `own_past` adds one entry, for the run under the next name.
        sort_by_key(&mut runs, |(name, _)| replica_name::run_of(name).map(|(_, started)| started));
        let latest = runs.into_iter().rev().take(MAX_OWN_PAST - 1);
        latest.map(|(name, count)| (name.clone(), count)).collect()
    }

    /// Dots that stand for all writes of this peer that it has confirmed.
    pub(crate) fn own_past(&self) -> VersionVector {
        let mut past = self.earlier_runs.clone();
        if let Some(last) = self.durability.shown.confirmed()
            && last.replica == *self.store.name()
        {
            past.add(last);
        }
        past
    }

    /// Dots that stand for all writes that this replica has confirmed or shown.
    pub(crate) fn shown(&mut self) -> &VersionVector {
        self.durability.shown.writes(&self.store)
    }

    /// The last write that this replica has accepted from a client. It may still wait for the disk.
    pub(crate) fn last_accepted(&self) -> Option<&Dot> {
        self.durability.shown.accepted()
    }

    /// The first own write that waits for the disk, for each of this replica's names. Anchors and
    /// seals have names of their own, and as heads of the store they may stand for the writes of a
    /// release.
    pub(crate) fn first_unconfirmed(&self) -> &VersionVector {
        self.durability.first_unpushed()
    }

    /// Counts all writes of this replica as shown, because a client may have got any of them.
    pub(crate) fn mark_all_shown(&mut self) {
        self.durability.shown.add(self.store.cover());
    }

    /// A number that changes whenever the store gets writes.
    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    /// Writes the name to the disk, now that this replica has the data of the network.
    pub(crate) fn keep_name(&mut self, turn: &mut PeerTurn<'_>) {
        self.update_name(turn, |replica| replica.is_name_kept = !replica.store.name().is_empty());
    }

    /// Records that all batches up to this one are on disk. Sends the answers and messages that
    /// have waited for them, and pushes the own writes in them.
    pub(crate) fn persisted(&mut self, turn: &mut PeerTurn<'_>, batch: u64, paths: &OpenPaths) {
        while let Some(writes) = self.durability.persisted(turn, batch) {
            self.push(turn, None, writes, paths);
        }
    }

    /// Handles a request from a client that has seen `seen`. The request is served at once if this
    /// replica has all those writes, and otherwise waits for them. Its answer carries the `token`.
    pub(crate) fn on_request(
        &mut self,
        turn: &mut PeerTurn<'_>,
        token: u64,
        request: Request,
        seen: Option<Seen>,
        paths: &OpenPaths,
    ) {
        if let Err(error) = request.check(self.config.max_key) {
            let refused = DeferredAction::Answer(token, Err(error));
            return self.durability.when_durable(turn, refused);
        }
        if self.is_disk_stalled() {
            return turn.stored(token, Err(StoreError::DiskStalled));
        }
        if !self.is_ready_for(&request, seen.as_ref()) {
            return self.block(turn, token, BlockedRequest { request, seen }, paths);
        }

        // A relayed write is a write of another replica, for which blocked requests may be waiting.
        let is_relayed = matches!(request, Request::Relayed(..));
        self.serve(turn, token, request, seen.as_ref());
        if is_relayed {
            self.serve_blocked(turn);
        }
    }

    /// Makes a request wait for up to `causal_wait`. Refuses it if waiting is turned off, or too
    /// many requests wait.
    fn block(
        &mut self,
        turn: &mut PeerTurn<'_>,
        token: u64,
        request: BlockedRequest,
        paths: &OpenPaths,
    ) {
        let is_full = self.blocked.len() >= MAX_BLOCKED;
        if is_full {
            turn.over_limit(Limit::Waiting, None);
        }
        if is_full || self.config.causal_wait.is_zero() {
            return self.refuse_not_ready(turn, token);
        }

        self.blocked.insert(token, request);
        self.timers.set(ReplicaTimer::RequestTimeout(token), turn.now + self.config.causal_wait);

        // A neighbour that has the missing writes finds them missing from this replica's context,
        // and sends them.
        for &conn in &paths.all {
            self.request_context(turn, conn);
        }
    }

    /// Refuses a request that has waited for `causal_wait`, unless it was served meanwhile.
    fn time_out_request(&mut self, turn: &mut PeerTurn<'_>, token: u64) {
        if self.blocked.remove(&token).is_some() {
            turn.timed_out("writes that a client needs");
            self.refuse_not_ready(turn, token);
        }
    }

    /// Answers a request that this replica cannot serve yet, and that does not wait any longer.
    fn refuse_not_ready(&mut self, turn: &mut PeerTurn<'_>, token: u64) {
        self.counters.behind += 1;
        let refusal = DeferredAction::Answer(token, Err(self.not_ready_error()));
        self.durability.when_durable(turn, refusal);
    }

    /// Whether this replica has a request's causal dependencies: everything that the client has
    /// seen. For a relayed write, they are its version vector minus the write itself.
    fn is_ready_for(&self, request: &Request, seen: Option<&Seen>) -> bool {
        if self.is_on_hold {
            return false;
        }
        match request {
            Request::Relayed(_, _, clock) => {
                let past = self.store.relayed_past(clock);
                past.is_some_and(|past| self.store.is_as_far_as(&Seen::of(past)))
            }
            _ => seen.is_none_or(|seen| self.store.is_as_far_as(seen)),
        }
    }

    /// Fails if a request would have to wait.
    pub(crate) fn check_ready(
        &self,
        request: &Request,
        seen: Option<&Seen>,
    ) -> Result<(), StoreError> {
        if self.is_ready_for(request, seen) { Ok(()) } else { Err(self.not_ready_error()) }
    }

    /// Whether requests fail neither with [`StoreError::Joining`] nor with
    /// [`StoreError::DiskStalled`].
    pub(crate) fn serves(&self) -> bool {
        !self.is_on_hold && !self.is_disk_stalled()
    }

    /// Why a request cannot be served now.
    fn not_ready_error(&self) -> StoreError {
        if self.is_on_hold { StoreError::Joining } else { StoreError::Behind }
    }

    /// Refuses all writes that still wait, and declines the offers of other replicas from now on.
    /// Their links are better used for replicas that stay.
    pub(crate) fn begin_stop(&mut self, turn: &mut PeerTurn<'_>) {
        self.is_stopping = true;
        self.blocked.retain(|token, blocked| {
            let is_write = blocked.request.writes();
            if is_write {
                self.timers.cancel(&ReplicaTimer::RequestTimeout(*token));
                turn.stored(*token, Err(StoreError::Stopped));
            }
            !is_write
        });
    }

    /// Persists writes that were just applied, as one batch, and schedules the work that follows
    /// from them. Returns the keys that they change.
    fn persist_applied(
        &mut self,
        turn: &mut PeerTurn<'_>,
        applied: &[Arc<Write>],
    ) -> SortedSet<Arc<str>> {
        self.revision += 1;
        self.announce_soon(turn.now, applied);

        // The disk gets each write, and the versions that each changed key has now.
        let keys = applied.iter().filter(|write| write.has_key()).map(|write| write.key.clone());
        let keys: SortedSet<Arc<str>> = keys.collect();
        let writes = applied.iter().cloned().map(StoreChange::Write);
        let changes = writes.chain(self.versions_of(keys.iter().cloned())).collect();
        self.durability.persist(turn, changes);

        self.note_for_merge(applied);
        self.schedule_expiry_of(applied);
        self.schedule_anchor(turn.now);
        self.schedule_compaction(turn);
        keys
    }

    /// Whether this replica may make writes that no client has requested.
    pub(super) fn may_write_unasked(&self) -> bool {
        !self.is_on_hold
            && !self.is_stopping
            && !self.store.name().is_empty()
            && self.store.has_room_to_write()
    }

    /// Persists a seal, a barrier or an anchor of this replica, and pushes it once it is durable.
    pub(super) fn push_keyless(&mut self, turn: &mut PeerTurn<'_>, write: Arc<Write>) {
        self.persist_applied(turn, std::slice::from_ref(&write));
        self.durability.when_durable(turn, DeferredAction::PushWrites(vec![write]));
    }

    /// The changes that store the present versions of these keys.
    pub(super) fn versions_of(
        &self,
        keys: impl IntoIterator<Item = Arc<str>>,
    ) -> impl Iterator<Item = StoreChange> {
        keys.into_iter().map(|key| {
            let versions = self.store.get(&key).to_vec();
            StoreChange::Versions(key, versions)
        })
    }

    /// Sends a neighbour this replica's context and requests the neighbour's, unless that was done
    /// just now.
    fn request_context(&mut self, turn: &mut PeerTurn<'_>, conn: Conn) {
        if self.neighbours.was_just_asked(turn.now, conn) {
            return;
        }
        self.neighbours.record_asked(turn.now, conn);
        self.send_context(turn, conn, true);
    }

    /// Sends this replica's context to a neighbour, once all writes in that context are on disk.
    /// With `answer`, a neighbour that lacks writes has to reply with its own context.
    fn send_context(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, answer: bool) {
        // A peer that holds no replica has no name.
        if self.store.name().is_empty() {
            return;
        }

        // The context lacks the writes in the backlog, so the neighbour would send them again. It
        // is sent later instead.
        if !self.backlog.is_empty() {
            return self.timers.set_if_unset(ReplicaTimer::Announce, turn.now + ANNOUNCE_DELAY);
        }

        self.neighbours.record_context_sent(turn.now, conn);
        let context = self.store.context_with_own();
        let message = StoreSync::Context { context, answer };
        self.durability.send_when_durable(turn, conn, message);
    }

    /// Answers a peer that inspects this one, and closes the connection. `holding` is the requested
    /// data. A long list is split into frames.
    pub(crate) fn send_holding(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, holding: Holding) {
        let messages: Vec<Inspection> = match holding {
            Holding::Versions(versions) => with_more(frames(versions, FRAME, Version::size))
                .map(|(versions, more)| Inspection::Versions { versions, more })
                .collect(),
            Holding::Keys(keys) => with_more(frames(keys, FRAME, |key: &Arc<str>| key.len()))
                .map(|(keys, more)| Inspection::Keys { keys, more })
                .collect(),
            Holding::Writes(context) => return self.report_writes(turn, conn, context),
            Holding::Arrival(Arrival { received, now }) => {
                let received = received.map(Time::micros);
                vec![Inspection::Arrival { received, now: now.micros() }]
            }
        };

        // The answer may show writes that a crash could still undo, so it waits for the disk.
        for message in messages {
            self.send_when_durable(turn, conn, message.into());
        }
        self.durability.when_durable(turn, DeferredAction::Close(conn));
    }

    /// Reports to a peer which writes this replica has, and closes the connection. The answer does
    /// not wait for the disk: a silent member would make each grant after a lost holder incomplete.
    fn report_writes(&self, turn: &mut PeerTurn<'_>, conn: Conn, context: VersionVector) {
        let writes = if self.is_disk_stalled() { self.confirmed_context() } else { context };
        turn.send(conn, Inspection::Writes(writes));
        turn.close(conn);
    }

    /// Answers an operator once everything that the answer depends on is durable.
    pub(crate) fn operated(&mut self, turn: &mut PeerTurn<'_>, token: u64, outcome: OperatorReply) {
        self.durability.when_durable(turn, DeferredAction::Operated(token, outcome));
    }

    /// Begins a round of comparison with a neighbour.
    pub(crate) fn begin_sync(&mut self, turn: &mut PeerTurn<'_>, conn: Conn) {
        self.neighbours.record_asked(turn.now, conn);
        self.send_context(turn, conn, true);
    }

    /// Sends a message once the present state is on disk.
    pub(crate) fn send_when_durable(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        message: Envelope,
    ) {
        self.durability.when_durable(turn, DeferredAction::Show(conn, message));
    }

    /// Sends a neighbour this replica's context.
    pub(crate) fn announce_to(&mut self, turn: &mut PeerTurn<'_>, conn: Conn) {
        self.send_context(turn, conn, false);
    }

    /// Forgets the neighbour of a link that has ended. If this replica was fetching writes or a
    /// snapshot from it, the other neighbours are invited to offer theirs.
    pub(crate) fn link_down(&mut self, conn: Conn) {
        self.feeds.link_down(conn);
        let was_source = self.sources.link_down(conn);
        if was_source {
            self.invite_offers(self.now);
        }

        self.neighbours.link_down(conn);
        self.backlog.link_down(conn);
        self.announcements.link_down(conn);
        self.timers.cancel(&ReplicaTimer::Repair(conn));

        let was_fetching_snapshot = self.transfers.link_down(conn);
        if was_fetching_snapshot {
            self.end_fetch(self.now);
        }

        // Ended transfers leave data that has to be freed in steps.
        self.schedule_step(self.now);
    }

    /// The payloads of the present turn.
    pub(crate) fn sent(&mut self) -> &mut Payloads {
        &mut self.durability.sent
    }

    /// Handles a message of a neighbour's replica, now or after the backlog. Returns a breach if it
    /// is invalid.
    pub(crate) fn on_message(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        message: ReplicaMessage,
        paths: &OpenPaths,
    ) -> Result<(), Breach> {
        self.now = turn.now;
        let result = match self.defer(turn, conn, message)? {
            Some(message) => self.dispatch(turn, conn, message, paths),
            None => Ok(()),
        };
        self.schedule_step(turn.now);
        result
    }

    /// Passes a message of a neighbour's replica to its handler. Returns a breach if the message is
    /// invalid.
    fn dispatch(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        message: ReplicaMessage,
        paths: &OpenPaths,
    ) -> Result<(), Breach> {
        let message = match message {
            ReplicaMessage::Sync(message) => message,
            ReplicaMessage::Exchange(step) => return self.on_exchange(turn, conn, &step),
            ReplicaMessage::Progress(message) if !message.is_sane() => return Err(Breach),
            ReplicaMessage::Progress(message) => {
                self.on_progress(turn, conn, message);
                return Ok(());
            }
        };

        match message {
            StoreSync::Write(write) => self.on_writes(turn, conn, vec![write], paths),
            StoreSync::Writes(writes) => self.on_writes(turn, conn, writes, paths),
            StoreSync::Context { context, answer } => {
                if !context.is_sane() {
                    return Err(Breach);
                }
                self.on_context(turn, conn, &context, answer, paths);
                Ok(())
            }
            StoreSync::SnapshotOffer => {
                self.on_snapshot_offer(turn, conn);
                Ok(())
            }
            StoreSync::SnapshotAsk { round, seen } => self.on_snapshot_ask(turn, conn, round, seen),
            StoreSync::SnapshotPart {
                round,
                part,
                context,
                lamport,
                seals,
                standing,
                entries,
                more,
            } => {
                // The part may belong to a fetch that was given up.
                if !self.transfers.is_fetching(conn, round) {
                    return Ok(());
                }
                let snapshot = Snapshot { context, lamport, seals, standing, versions: entries };
                self.on_snapshot_part(turn, conn, part, snapshot, more, paths)
            }
        }
    }

    /// Handles writes from a neighbour: applies those whose causal past is here, persists them and
    /// forwards them. Returns a breach if one is invalid. `conn` is `NO_LINK` for writes that have
    /// waited here for their past.
    fn on_writes(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        writes: Vec<Arc<Write>>,
        paths: &OpenPaths,
    ) -> Result<(), Breach> {
        self.note_deletes(turn.now, &writes);
        self.sources.count_received(conn, &writes);

        // Too much waits for the disk. The writes are dropped, and anti-entropy brings them again.
        if self.durability.is_far_behind() {
            turn.over_limit(Limit::Unwritten, None);
            return Ok(());
        }

        // The writes before an invalid one were applied, and have to be persisted all the same.
        let ReceivedWrites { applied, has_gap, is_valid, .. } =
            self.receive_all(turn, conn, writes);
        if !applied.is_empty() {
            self.forward(turn, conn, applied, paths);
            self.serve_blocked(turn);
        }
        if !is_valid {
            return Err(Breach);
        }

        // A write waits for its causal past. This replica's context shows the sender which writes
        // are missing.
        if has_gap && conn != backlog::NO_LINK {
            self.request_context(turn, conn);
        }
        Ok(())
    }

    /// Gives writes from another replica to the store, up to the first one that is invalid or has
    /// no room on the disk. Those beyond the allowance of this turn go to the backlog. The caller
    /// persists the applied ones.
    fn receive_all(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        writes: Vec<Arc<Write>>,
    ) -> ReceivedWrites {
        let mut received =
            ReceivedWrites { applied: Vec::new(), disk_bytes: 0, has_gap: false, is_valid: true };
        let mut writes = writes.into_iter();
        // Writes that have waited for their causal past, and have left the buffer without being
        // applied.
        let mut released = Vec::new();

        while self.backlog.allowance(turn.now) > 0
            && let Some(mut write) = writes.next()
        {
            // A new value needs room on the disk. Without room, anti-entropy resends this write and
            // the later ones when there is some.
            if write.value.is_some() && !self.store.has(&write.dot) {
                received.disk_bytes += disk_bytes_of(&write);
                if !self.durability.has_room_for_replica(received.disk_bytes) {
                    self.note_no_room(turn, &write, writes.as_slice());
                    return received;
                }

                // The value gets a deadline by this replica's clock. A write that has waited here
                // has one already.
                if conn != backlog::NO_LINK {
                    expiry::import(&mut write, turn.now);
                }
            }

            self.receive_one(turn, conn, write, &mut received, &mut released);
            if !received.is_valid {
                return received;
            }
        }

        self.backlog.put_back(conn, writes.collect());
        self.backlog.put_back(backlog::NO_LINK, released);
        received
    }

    /// Gives one write from another replica to the store, and adds the result to `received`. Writes
    /// that have waited for this one are applied with it, as far as the turn and the disk allow.
    /// The others are added to `released`.
    fn receive_one(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        write: Arc<Write>,
        received: &mut ReceivedWrites,
        released: &mut Vec<Arc<Write>>,
    ) {
        // A seal beyond the neighbour's rate limit is dropped. Anti-entropy resends it later.
        let is_new_seal = write.is_seal() && !self.store.has(&write.dot);
        if is_new_seal && !self.neighbours.allows_seal(turn.now, conn) {
            turn.over_limit(Limit::Seals, None);
            return;
        }

        // The write may show that other replicas have more writes of this one than it has
        // itself.
        if write.is_sane() {
            self.rename_if_ended(turn, &write);
        }

        // The write may release others that have waited for it. Unless all of those fit on the
        // disk, they go to the backlog, which checks the room for each one.
        let bytes_with_waiting = received.disk_bytes + 2 * self.store.waiting_bytes();
        let all_fit =
            released.is_empty() && self.durability.has_room_for_replica(bytes_with_waiting);
        let most = if all_fit { self.backlog.allowance(turn.now) - 1 } else { 0 };

        let dot = write.dot.clone();
        let key = write.key.clone();
        match self.store.receive_some(write, most, released) {
            Ok(result) => self.count_received(turn, result, received),
            // The local version vector is full, but an honest sender's may not be. So this is
            // not a protocol violation, and later writes in the message may still fit.
            Err(WriteError::Replica) => {
                self.counters.refused += 1;
                turn.over_limit(Limit::Replicas, None);
            }
            Err(error) => {
                self.counters.refused += 1;
                log_refused_write(turn, &dot, &key, &error);
                received.is_valid = false;
            }
        }
    }

    /// Notes that the disk has no room for `write`, which is dropped with the `later` writes of its
    /// message.
    fn note_no_room(&mut self, turn: &mut PeerTurn<'_>, write: &Write, later: &[Arc<Write>]) {
        let wanted = [(write.dot.replica.clone(), write.dot.count)].into_iter().collect();
        let wasted = write.size() + later.iter().map(|write| write.size()).sum::<usize>();
        self.note_shortage(turn, wanted, 2 * wasted as u64, wasted as u64);
    }

    /// Adds the store's result for one valid write to `received`, and counts it against the
    /// allowance of this turn.
    fn count_received(
        &mut self,
        turn: &mut PeerTurn<'_>,
        result: ReceiveResult,
        received: &mut ReceivedWrites,
    ) {
        match result {
            ReceiveResult::Applied(writes) => {
                self.backlog.count(turn.now, writes.len());
                // The first one is the received write, whose room the caller has checked. The
                // others have waited for it.
                let released = writes.iter().skip(1);
                received.disk_bytes += released.map(|write| disk_bytes_of(write)).sum::<usize>();
                received.applied.extend(writes);
            }
            ReceiveResult::Known => self.counters.duplicates += 1,
            ReceiveResult::Held => {
                self.backlog.count(turn.now, 1);
                received.has_gap = true;
            }
            // The write waits too, and has evicted an older one from the full buffer.
            ReceiveResult::Dropped => {
                self.backlog.count(turn.now, 1);
                turn.over_limit(Limit::Held, None);
                received.has_gap = true;
            }
        }
    }

    /// Persists writes that arrived over a link and were applied, and forwards them.
    fn forward(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        applied: Vec<Arc<Write>>,
        paths: &OpenPaths,
    ) {
        self.counters.received += applied.len() as u64;
        let keys = self.persist_applied(turn, &applied);
        self.notify_follower(turn, keys, 0);
        self.sources.mark_applied(turn.now, conn);

        // The replica that made the writes has them on disk, so they can be forwarded at once.
        // Repaired writes are forwarded as well, because neighbours further down the tree may lack
        // them. A neighbour that has them drops them.
        self.push(turn, Some(conn), expiry::exported(applied, turn.now), paths);
    }

    /// Serves the blocked requests whose writes have arrived. It is called whenever this replica
    /// gets writes of others, or begins to serve.
    pub(super) fn serve_blocked(&mut self, turn: &mut PeerTurn<'_>) {
        // Serve relayed writes first, in causal order, because other blocked requests may depend on
        // them. The sum of a version vector grows with causality.
        let mut in_order: Vec<(u64, u64)> = Vec::with_capacity(self.blocked.len());
        for (token, blocked) in self.blocked.iter() {
            let place = match &blocked.request {
                Request::Relayed(_, _, clock) => clock.total(),
                _ => u64::MAX,
            };
            in_order.push((place, *token));
        }
        sort(&mut in_order);

        for (_, token) in in_order {
            let blocked = self.blocked.get(&token);
            let is_ready = blocked
                .is_some_and(|blocked| self.is_ready_for(&blocked.request, blocked.seen.as_ref()));
            if is_ready && let Some(BlockedRequest { request, seen }) = self.blocked.remove(&token)
            {
                self.timers.cancel(&ReplicaTimer::RequestTimeout(token));
                self.serve(turn, token, request, seen.as_ref());
            }
        }
    }

    /// Sends a neighbour the repair that the rate limit has delayed.
    fn repair_deferred(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, paths: &OpenPaths) {
        // Skip writes that arrived after the repair was deferred. They were already forwarded.
        if let Some(DeferredRepair { theirs, ours }) = self.neighbours.take_deferred_repair(conn)
            && !self.store.is_as_far(&theirs, &ours)
        {
            self.repair_now(turn, conn, &theirs, Some(&ours), paths);
        }
    }

    /// Sends the context to all neighbours, so that they offer the writes that it lacks. Neighbours
    /// whose offer may be on its way are left out.
    fn announce_to_all(&mut self, turn: &mut PeerTurn<'_>, paths: &OpenPaths) {
        for &conn in &paths.all {
            if !self.sources.awaits_offer(turn.now, conn) {
                self.send_context(turn, conn, false);
            }
        }
    }

    /// Runs all timers that are due. `is_member` tests whether an address belongs to a member,
    /// which shows the incarnations that have ended.
    pub(crate) fn tick(
        &mut self,
        turn: &mut PeerTurn<'_>,
        paths: &OpenPaths,
        is_member: impl Fn(SocketAddr) -> bool,
    ) {
        while let Some((_, timer)) = self.timers.due(turn.now) {
            match timer {
                ReplicaTimer::RequestTimeout(token) => self.time_out_request(turn, token),
                ReplicaTimer::FetchTimeout => {
                    turn.timed_out("snapshot");
                    self.end_fetch(turn.now);
                }
                ReplicaTimer::Repair(conn) => self.repair_deferred(turn, conn, paths),
                ReplicaTimer::CompactClocks => self.compact_clocks(turn, &is_member),
                ReplicaTimer::Anchor => self.make_anchor(turn),
                ReplicaTimer::Expire => self.delete_expired(turn),
                ReplicaTimer::Step => self.step(turn, paths),
                ReplicaTimer::Room => self.check_room(turn, paths),
                ReplicaTimer::SourceSilent => self.check_sources(turn),
                ReplicaTimer::Progress => self.announce_progress(turn, paths),
                ReplicaTimer::Missing(conn) => self.request_missing(turn, conn),
                ReplicaTimer::Announce | ReplicaTimer::SourceOutrun => {
                    self.announce_to_all(turn, paths)
                }
            }
        }

        // Any of these may have begun a long job, or left one unfinished.
        self.schedule_step(turn.now);
    }
}

/// The address in the name of a replica.
fn address_of(name: &str) -> Option<SocketAddr> {
    replica_name::run_of(name).map(|(address, _)| address)
}

/// Bytes that the disk gets for a write: the write itself, and the version that it creates.
fn disk_bytes_of(write: &Write) -> usize {
    2 * write.size()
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

#[cfg(test)]
mod tests;
