//! How replicas keep each other up to date, and serve their clients (docs/design/store.md).
//!
//! `Replication` holds the store and the parts below. A part owns its state, and gets anything else
//! that it reads or changes as an argument:
//!
//! - `blocking` has the requests that wait for writes. `client_view` reads and checks for a client.
//! - `backlog` keeps received writes for a later turn. `shortage` pauses all fetches while the disk
//!   is full.
//! - `feeds` pushes and offers writes. `progress` has the announcements of new ones.
//! - `merging` merges a snapshot, and `key_lists` sends all keys to another peer.
//! - `expiry` deletes expired values, and `upkeep` decides when an anchor or a seal is due.
//! - `continuity` knows whether the disk has served every run at this address.
//!
//! The methods of `Replication` are the steps that span several parts. This file passes messages
//! and timers to their handlers, and gives changes to the disk. The other steps are in these files:
//!
//! - Clients: `clients` serves them, and `pasts` names the writes that they may depend on.
//! - Incoming writes: `sources` chooses a neighbour, and `receiving` applies its writes.
//! - Outgoing writes: `contexts` shows the neighbours what is here, and `repairs` sends what they
//!   lack. `parts` passes a batch on while it arrives.
//! - Snapshots: `fetching` has their messages, and `steps` drives their merge and the other long
//!   jobs.
//! - Writes without a client: `unasked`.
//! - The name of this replica: `renaming`, and `reverts` if it has used a dot twice.
//! - Versions that differ between replicas with one context: `audits`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::durability::{DeferredAction, DurableQueue, Origin};
use super::message::{FRAME, ReplicaMessage};
use super::neighbour_limits::NeighbourLimits;
pub(crate) use super::request::StoreCounters;
pub(crate) use super::request::{KeyChange, Request, StoreChange, StoreError};
use super::snapshot::Snapshot;
use super::store::{StoreState, WriteError};
use super::transfers::{FETCH_TIMEOUT, SnapshotTransfers};
use super::value::Value;
use super::view::View;
pub(crate) use super::write::Edit;
use super::write::{Version, Write};
use crate::proto::base::limits::Limit;
use crate::proto::base::replica_name::{Replica, run_of};
use crate::proto::base::time::Time;
use crate::proto::base::timers::Timers;
use crate::proto::base::version_vector::{Dot, Seen, VersionVector};
use crate::proto::flow::downlink::Downlink;
use crate::proto::flow::uplink::Uplink;
use crate::proto::flow::{Flow, OpenPaths};
use crate::proto::machine::Conn;
use crate::proto::machine::config::StoreConfig;
use crate::proto::machine::event::Severity;
use crate::proto::machine::log_dedup::RateLimit;
use crate::proto::machine::turn::PeerTurn;
use crate::proto::message::progress::Progress;
use crate::proto::message::signal::Exchange;
use crate::proto::message::{Breach, Inspection, StoreSync};

mod audits;
mod backlog;
mod blocking;
mod client_view;
mod clients;
mod contexts;
mod continuity;
mod downtime;
mod expiry;
mod feeds;
mod fetching;
mod key_lists;
mod merging;
mod parts;
mod pasts;
mod progress;
mod receiving;
mod renaming;
mod repairs;
mod reverts;
mod shortage;
mod sources;
mod steps;
mod unasked;
pub(crate) mod upkeep;

/// Delay between a write and its announcement to all neighbours. The announcement lets a neighbour
/// request a write whose push was lost in a tree change.
const ANNOUNCE_DELAY: Duration = Duration::from_millis(100);
/// Pause between two steps of a long job. Any pause ends the turn, so other inputs come first.
const STEP_PAUSE: Duration = Duration::from_millis(1);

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
    /// Drop the parts of batches whose links bring no more of them.
    Orphans,
}

/// The timers of all parts. They are one set, so that those of one time fire in a fixed order.
type ReplicaTimers = Timers<ReplicaTimer>;

impl ReplicaTimers {
    /// Announces the context soon, so that neighbours repeat the offers that were declined.
    fn invite_offers(&mut self, now: Time) {
        self.set_if_unset(ReplicaTimer::Announce, now + ANNOUNCE_DELAY);
    }
}

/// This peer's replica of the store: it serves clients, and exchanges writes with the neighbours.
///
/// `StoreState` has the data and the rules for merging it. This type decides when a request is
/// served, and what goes to the disk and to each link. There is no leader, so any replica accepts
/// writes. A write is identified by a [dot](Dot), such as `A:5` for the fifth write of replica A.
/// Replicas compare their [contexts](StoreState::context) to find missing writes.
///
/// # Driving it
///
/// `PeerMachine` calls `start` once. It then calls `on_request` for each request of a client,
/// `on_message` for each message of a neighbour, `persisted` when the disk has confirmed a batch,
/// and `tick` at the time of `wake_at`. `push_due` follows in the same turn. None of these blocks.
/// Answers, messages and disk writes become effects of the `PeerTurn`.
///
/// # Example
///
/// A client writes at replica A, and then reads at replica B, which the write has not reached yet:
///
/// ```text
/// A  on_request(put)             applies the write as A:5, and sends it to the disk
/// A  push_due                    pushes the write
/// A  persisted                   answers with metadata that names A:5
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
/// would still be equal. A crash may lose a write that a neighbour has already (`DurableQueue`), and
/// the disk may have been restored from an old backup. Both put the counter back. So a replica
/// takes a new name at each start. A running process may be put back too, with its memory. So it
/// also takes one after a sleep, and `reverts` repairs the writes that it has made unawares.
///
/// A conditional write is checked and applied in one turn, so no other write at this replica can
/// come in between. A concurrent write at another replica can, and the two values then become
/// siblings.
#[derive(Debug)]
pub struct Replication {
    store: StoreState,
    config: StoreConfig,
    /// The batches on their way to the disk, and the answers and messages that wait for them.
    pub(crate) disk: DurableQueue,
    blocked: blocking::Blocked,
    neighbours: NeighbourLimits,
    transfers: SnapshotTransfers,
    counters: StoreCounters,
    expiries: expiry::Expiries,
    /// The snapshot that is being merged.
    merging: Option<merging::Merging>,
    key_lists: key_lists::KeyLists,
    backlog: backlog::Backlog,
    pub(crate) feeds: feeds::Feeds,
    pub(crate) sources: sources::Sources,
    pub(crate) room: shortage::Room,
    announcements: progress::Announcements,
    /// Changes go through `update_runs`.
    pub(crate) runs: continuity::Runs,
    /// Rises whenever the store gets writes, so that a waiting caller knows when to check again.
    revision: u64,
    /// The time at which a part of a snapshot was last received or merged.
    pub(crate) snapshot_progress_at: Time,
    /// The last writes of this peer under its earlier names.
    earlier_runs: VersionVector,
    /// Time of the last request or message.
    now: Time,
    /// Limits how often this replica takes a new name.
    renames: RateLimit,
    reverts: reverts::Reverts,
    audits: audits::Audits,
    /// Whether client requests are blocked because other replicas may have newer writes.
    is_on_hold: bool,
    downtime: downtime::Downtime,
    /// Whether the requests wait whose answers would report a key as absent.
    are_absences_on_hold: bool,
    is_stopping: bool,
    /// Whether the writes of clients are sent only once they are on disk, as they are while this
    /// peer holds a lock (`continuity`).
    pub(crate) holds_writes: bool,
    upkeep: upkeep::Upkeep,
    /// Whether the application has subscribed to the changes of the store.
    is_followed: bool,
    /// Whether each applied write of a key is logged.
    pub(crate) logs_writes: bool,
    timers: ReplicaTimers,
}

impl Replication {
    /// A replica of `store` without neighbours, requests or timers. The caller then calls `start`.
    pub fn new(store: StoreState, config: StoreConfig) -> Self {
        Self {
            runs: continuity::Runs::new(store.name()),
            upkeep: upkeep::Upkeep::new(config.seal_from),
            revision: 0,
            snapshot_progress_at: Time::default(),
            earlier_runs: VersionVector::new(),
            store,
            config,
            disk: DurableQueue::default(),
            blocked: blocking::Blocked::default(),
            neighbours: NeighbourLimits::default(),
            transfers: SnapshotTransfers::default(),
            counters: StoreCounters::default(),
            expiries: expiry::Expiries::default(),
            merging: None,
            key_lists: key_lists::KeyLists::default(),
            backlog: backlog::Backlog::default(),
            feeds: feeds::Feeds::default(),
            sources: sources::Sources::default(),
            room: shortage::Room::default(),
            announcements: progress::Announcements::default(),
            now: Time::default(),
            renames: RateLimit::default(),
            reverts: reverts::Reverts::default(),
            audits: audits::Audits::default(),
            is_on_hold: false,
            downtime: downtime::Downtime::default(),
            are_absences_on_hold: false,
            is_stopping: false,
            holds_writes: false,
            is_followed: false,
            logs_writes: false,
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

    /// Time at which a transfer last made progress: bytes of a fetch arrived, or a snapshot's merge
    /// took a step. Progress while the disk lacks room does not count.
    pub(crate) fn last_part(&self) -> Time {
        let last = self.expiries.transfer_progress_at;
        self.room.short_since().map_or(last, |since| since.min(last))
    }

    /// The store as it is now. It may have writes that are not on disk yet.
    pub(crate) fn view(&self) -> View {
        View::of(&self.store, self.now)
    }

    /// Notes whether the disk has stopped answering. Callers that wait for a stalled disk get an
    /// error.
    pub(crate) fn set_disk_stalled(&mut self, turn: &mut PeerTurn<'_>, is_stalled: bool) {
        self.disk.set_stalled(turn, is_stalled);
        if is_stalled {
            self.feeds.drop_queues();
        }
        self.timers.invite_offers(turn.now);
    }

    /// Starts under a new name. If the disk was restored from a backup, continuing under the old
    /// name would reuse dots.
    pub(crate) fn start(&mut self, turn: &mut PeerTurn<'_>, fresh_name: Replica) {
        self.runs.start(self.store.name(), &fresh_name);
        self.rename(turn, fresh_name);

        // The clients of the last run may have read any of the recovered writes.
        self.mark_all_shown();

        self.upkeep.schedule_compaction(turn.now, &mut self.timers, &self.store);
        self.date_recovered(turn);
        self.downtime = downtime::Downtime::of(&self.store);
        self.follow_downtime();
    }

    /// A number that changes whenever the store gets writes.
    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    /// Records that all batches up to this one are on disk. Sends the writes, answers and messages
    /// that have waited for them.
    pub(crate) fn persisted(
        &mut self,
        turn: &mut PeerTurn<'_>,
        uplink: &Uplink,
        batch: u64,
        paths: &OpenPaths,
    ) {
        self.disk.mark_durable(batch);
        self.push_due(turn, uplink, paths);
        self.disk.run_deferred(turn);
    }

    /// Pushes the own writes that do not wait for the disk.
    pub(crate) fn push_due(&mut self, turn: &mut PeerTurn<'_>, uplink: &Uplink, paths: &OpenPaths) {
        while let Some(writes) = self.disk.next_push(turn) {
            self.feeds.push(turn, &mut self.disk, uplink, None, writes, paths);
        }
    }

    /// Number of the writes under this name that are on this replica's disk.
    pub(crate) fn count_on_disk(&self, name: &str) -> u64 {
        match self.disk.first_unwritten().get(name) {
            0 => self.store.count(name),
            first => first - 1,
        }
    }

    /// Persists writes that were just applied to the store, as one batch, and schedules their
    /// announcement to the neighbours. Returns the keys that they change.
    fn persist_applied(
        &mut self,
        turn: &mut PeerTurn<'_>,
        applied: &[Arc<Write>],
        origin: Origin,
    ) -> BTreeSet<Arc<str>> {
        self.revision += 1;
        self.announcements.add(turn.now, &mut self.timers, applied);
        if self.logs_writes {
            for write in applied.iter().filter(|write| write.has_key()) {
                log_write(turn, write);
            }
        }

        // The disk gets each write, and the versions that each changed key has now.
        let keys = applied.iter().filter(|write| write.has_key()).map(|write| write.key.clone());
        let keys: BTreeSet<Arc<str>> = keys.collect();
        let writes = applied.iter().cloned().map(StoreChange::Write);
        let versions = keys.iter().map(|key| versions_of(&self.store, key));
        self.disk.persist_writes(turn, writes.chain(versions).collect(), origin);

        // A snapshot's merge works on a copy of the store, which needs these writes too. They may
        // also have values that expire.
        if let Some(merging) = &mut self.merging {
            merging.merge.note(applied);
        }
        self.expiries.schedule_for(&mut self.timers, &self.store, applied);

        // The version vector may have grown long. With an anchor (`Anchors`), clients' metadata
        // needs only one entry for it. Compaction removes the entries of stopped replicas from the
        // vector itself.
        self.upkeep.schedule_anchor(turn.now, &mut self.timers, &self.store);
        self.upkeep.schedule_compaction(turn.now, &mut self.timers, &self.store);
        keys
    }

    /// Persists a seal, a barrier or an anchor of this replica, and pushes it once it is durable.
    pub(super) fn push_keyless(&mut self, turn: &mut PeerTurn<'_>, write: Arc<Write>) {
        self.persist_applied(turn, std::slice::from_ref(&write), Origin::Held);
        self.disk.when_unheld(turn, DeferredAction::PushWrites(vec![write]));
    }

    /// Forgets the neighbour of a link that has ended. If this replica was fetching writes or a
    /// snapshot from it, the other neighbours are invited to offer theirs.
    pub(crate) fn link_down(&mut self, conn: Conn) {
        self.feeds.link_down(conn);
        let was_source = self.sources.link_down(conn);
        if was_source {
            self.timers.invite_offers(self.now);
        }

        self.neighbours.link_down(conn);
        self.backlog.link_down(conn);
        self.announcements.link_down(conn);
        self.audits.link_down(conn);
        if self.store.unfinished.bytes() > 0 {
            self.timers.set_earlier(ReplicaTimer::Orphans, self.now);
        }

        self.transfers.link_down(conn);
        if self.transfers.fetch_from(conn).is_some() {
            self.end_fetch(self.now);
        }

        // Ended transfers leave data that has to be freed in steps.
        self.schedule_step(self.now);
    }

    /// Handles a message of a neighbour's replica, now or after the backlog. Returns a breach if it
    /// is invalid.
    pub(crate) fn on_message(
        &mut self,
        turn: &mut PeerTurn<'_>,
        flow: &mut Flow,
        conn: Conn,
        message: ReplicaMessage,
        paths: &OpenPaths,
    ) -> Result<(), Breach> {
        self.now = turn.now;
        self.feeds.mark_checked(conn);

        let result = match self.backlog.defer(turn, conn, message)? {
            Some(message) => self.dispatch(turn, flow, conn, message, paths),
            None => Ok(()),
        };
        self.continue_audits(turn);
        self.schedule_step(turn.now);
        result
    }

    /// Passes a message of a neighbour's replica to its handler. Returns a breach if the message is
    /// invalid.
    fn dispatch(
        &mut self,
        turn: &mut PeerTurn<'_>,
        flow: &mut Flow,
        conn: Conn,
        message: ReplicaMessage,
        paths: &OpenPaths,
    ) -> Result<(), Breach> {
        if !has_sane_vectors(&message) {
            return Err(Breach);
        }

        let downlink = &mut flow.downlink;
        match message {
            // These messages carry writes, contexts and snapshots.
            ReplicaMessage::Sync(message) => match message {
                StoreSync::Write(write) => self.on_writes(turn, flow, conn, vec![write], paths)?,
                StoreSync::Writes(writes) => self.on_writes(turn, flow, conn, writes, paths)?,
                StoreSync::Context { context, answer } => {
                    self.on_context(turn, downlink, conn, &context, answer)
                }
                StoreSync::SnapshotOffer => self.on_snapshot_offer(turn, downlink, conn),
                StoreSync::SnapshotAsk { round, seen } => {
                    self.on_snapshot_ask(turn, conn, round, seen)
                }
                StoreSync::SnapshotPart {
                    round,
                    part,
                    context,
                    lamport,
                    seals,
                    standing,
                    entries,
                    more,
                } if self.transfers.is_fetching(conn, round) => {
                    let content = Snapshot { context, lamport, seals, standing, versions: entries };
                    self.on_snapshot_part(turn, conn, part, content, more)?;
                    // After the last part, the first step of the merge is done at once.
                    self.continue_merge(turn, flow, paths)?;
                }
                // The part belongs to a fetch that was given up.
                StoreSync::SnapshotPart { .. } => {}
            },

            // In the exchange by which replicas fetch writes, one side sends `Offer`. The other
            // answers `Accept` or `Decline`, each with its context. After `Accept` come the writes,
            // and `End`. This replica may be either side.
            ReplicaMessage::Exchange(step) => match step {
                Exchange::Offer(theirs) => self.answer_offer(turn, downlink, conn, &theirs),
                Exchange::Accept(theirs) => self.serve_offer(turn, &flow.uplink, conn, &theirs),
                Exchange::Decline(theirs) => {
                    self.feeds.on_declined(turn.now, conn, self.store.is_covered_by(&theirs))
                }
                Exchange::OfferedParts(parts) => self.sources.supplier(conn).parts = parts,
                Exchange::HeldParts(parts) => self.feeds.set_held(conn, parts),
                Exchange::End => self.end_source(turn.now, downlink, conn),
                // The neighbour has declined the snapshot that this replica has requested.
                Exchange::NoSnapshot(round) => {
                    if self.transfers.is_fetching(conn, round) {
                        self.end_fetch(turn.now);
                    }
                }
            },

            // The neighbour reports on its store, or requests the size of this one.
            ReplicaMessage::Progress(report) => match report {
                Progress::Heads { context, heads } => self.store.learn_heads(context, heads),
                Progress::Anchors(chains) => {
                    self.store.learn_anchors(chains);
                    self.upkeep.schedule_anchor(turn.now, &mut self.timers, &self.store);
                }
                Progress::Size { bytes, writes } => self.on_store_size(turn, conn, bytes, writes),
                Progress::AskSize => shortage::send_size(turn, &self.store, conn),
                Progress::Raised(raised) => self.on_announced(turn, downlink, conn, raised),
            },
        }
        Ok(())
    }

    /// Runs all timers that are due. `is_member` tests whether an address belongs to a member,
    /// which shows the incarnations that have ended.
    pub(crate) fn tick(
        &mut self,
        turn: &mut PeerTurn<'_>,
        flow: &mut Flow,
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
                ReplicaTimer::CompactClocks => {
                    self.compact_clocks(turn, self.store.ended_lives(&is_member))
                }
                ReplicaTimer::Anchor => self.make_anchor(turn),
                ReplicaTimer::Expire => self.delete_expired(turn),
                ReplicaTimer::Step => self.step(turn, flow, paths),
                ReplicaTimer::Room => {
                    self.room.check(turn, &mut self.timers, &self.store, &self.disk, paths)
                }
                ReplicaTimer::Orphans => self.drop_orphans(turn.now, &flow.downlink, paths),
                ReplicaTimer::SourceSilent => self.check_sources(turn, &mut flow.downlink),
                ReplicaTimer::Progress => self.announce_progress(turn, paths),
                ReplicaTimer::Missing(conn) => self.request_missing(turn, &flow.downlink, conn),
                ReplicaTimer::Announce | ReplicaTimer::SourceOutrun => {
                    self.announce_to_all(turn, paths)
                }
            }
        }

        // Any of these may have begun a long job, or left one unfinished.
        self.schedule_step(turn.now);
    }
}

/// Whether the version vectors in a message are within their limits. Writes and the parts of a
/// snapshot are checked by their handlers.
fn has_sane_vectors(message: &ReplicaMessage) -> bool {
    match message {
        ReplicaMessage::Sync(StoreSync::Context { context, .. }) => context.is_sane(),
        ReplicaMessage::Sync(StoreSync::SnapshotAsk { seen: Some(seen), .. }) => seen.is_sane(),
        ReplicaMessage::Sync(_) => true,
        ReplicaMessage::Exchange(step) => step.is_sane(),
        ReplicaMessage::Progress(report) => report.is_sane(),
    }
}

/// The change that stores the present versions of a key.
fn versions_of(store: &StoreState, key: &Arc<str>) -> StoreChange {
    StoreChange::Versions(key.clone(), store.get(key).to_vec())
}

/// Logs an applied write or delete, with the peer that has accepted it. The value may be a secret,
/// so it is left out.
fn log_write(turn: &mut PeerTurn<'_>, write: &Write) {
    let what = if write.value.is_some() { "key written" } else { "key deleted" };
    let replica = &write.dot.replica;
    let peer = run_of(replica).map_or_else(|| replica.to_string(), |(peer, _)| peer.to_string());
    turn.note(Severity::Debug, what, vec![("key", write.key.to_string()), ("peer", peer)]);
}

#[cfg(test)]
mod tests;
