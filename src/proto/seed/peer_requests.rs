//! The requests of peers, and the registry updates that are sent to all connected peers.
//!
//! A peer gets the whole member list when it joins. After that it gets [updates](Update). A peer
//! that has missed updates requests only those. The list plus all later updates equals the
//! registry, except for changes not sent yet.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::ballot::RequestId;
use super::context::SeedContext;
use super::event::SeedEvent;
use super::proposals::Proposals;
use super::seed_connections::PeerSession;
use super::seed_registry::MEMBERS_A_FRAME;
use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::bound::Bound;
use crate::proto::base::frames::{frames, with_more};
use crate::proto::base::identity::Identity;
use crate::proto::base::ignored_in_eq::IgnoredInEq;
use crate::proto::base::limits::Limit;
use crate::proto::base::time::Time;
use crate::proto::machine::Conn;
use crate::proto::membership::change::{BootstrapStage, Change, ChangeKind};
use crate::proto::membership::registry::{Registry, Status};
use crate::proto::message::{Breach, Envelope, Message, Records, Refused, ToPeer, ToSeed};

/// Batching delay for updates to peers. For a death it counts from the previous update, so an
/// isolated death is sent immediately. Without batching, a thousand peers that join or die at once
/// would cost a million frames.
const UPDATE_PAUSE: Duration = Duration::from_millis(20);
/// Addition to [`UPDATE_PAUSE`] for each open connection. An update for a thousand peers takes some
/// milliseconds, which has to stay a small part of the seed's time.
const UPDATE_PAUSE_A_PEER: Duration = Duration::from_micros(300);
/// Cap on the batching delay for updates. However many peers there are, a dead one must not stay a
/// member for long.
const MAX_UPDATE_PAUSE: Duration = Duration::from_secs(5);
/// Maximum total number of records in the updates kept for resending. A peer that has missed more
/// gets the full member list instead.
const MAX_KEPT_RECORDS: usize = 16_384;
/// Up to this many missed records are sent without a rate limit. Longer answers are limited like
/// the full list (`SeedConnections::allow_list`).
const FEW_RECORDS: usize = 256;

/// An *update*: a numbered batch of registry changes, sent to the connected peers.
#[derive(Clone, Debug)]
struct Update {
    number: u64,
    records: Records,
    /// Members whose records were dropped.
    dropped: Arc<[Addr]>,
}

impl From<Update> for ToPeer {
    fn from(Update { number, records, dropped }: Update) -> Self {
        ToPeer::News { number, records, dropped }
    }
}

impl Update {
    fn len(&self) -> usize {
        self.records.len() + self.dropped.len()
    }
}

/// An update that is kept for peers that have missed it.
#[derive(Clone, Debug)]
struct KeptUpdate {
    update: Update,
    /// The digest of the registry after the update. If a batch of changes needs several frames,
    /// only the last one has a digest.
    digest: Option<[u8; 32]>,
}

/// The updates that were sent.
#[derive(Clone, Debug, Default)]
struct SentUpdates {
    /// Number of the last update.
    last: u64,
    /// Time of the last update.
    at: Time,
    /// The latest updates, oldest first.
    kept: VecDeque<KeptUpdate>,
}

impl SentUpdates {
    /// Gives an update the next number and keeps it. Drops the oldest updates beyond
    /// [`MAX_KEPT_RECORDS`].
    fn add(&mut self, records: Records, dropped: Arc<[Addr]>, digest: Option<[u8; 32]>) -> Update {
        self.last += 1;
        let update = Update { number: self.last, records, dropped };
        self.kept.push_back(KeptUpdate { update: update.clone(), digest });

        let mut kept_records: usize = self.kept.iter().map(|kept| kept.update.len()).sum();
        while kept_records > MAX_KEPT_RECORDS
            && let Some(oldest) = self.kept.pop_front()
        {
            kept_records -= oldest.update.len();
        }

        update
    }

    /// Returns the updates after the one with this number. `None` if some are no longer kept, or if
    /// the number was never reached.
    fn after(&self, number: u64) -> Option<Vec<Update>> {
        let missed = usize::try_from(self.last.checked_sub(number)?).ok()?;
        let known = self.kept.len().checked_sub(missed)?;
        Some(self.kept.range(known..).map(|kept| kept.update.clone()).collect())
    }
}

/// The part of the registry that a peer has.
#[derive(Clone, Copy, Debug)]
enum Known {
    /// Records with this digest.
    Digest([u8; 32]),
    /// All updates up to the number `last`, and records with this checksum.
    Updates { last: u64, checksum: u64 },
}

/// Batches registry changes for the connected peers. Their requests are handled at once, and leave
/// no state here.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct PeerRequests {
    /// Peers whose records have changed since the last update.
    changed: BTreeSet<Addr>,
    update_at: Option<Time>,
    sent: IgnoredInEq<SentUpdates>,
}

impl PeerRequests {
    // Updates.

    /// Time of the next update.
    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.update_at
    }

    /// Whether the record of `peer` has changed and still waits to be sent to the peers.
    pub(crate) fn has_change(&self, peer: &Addr) -> bool {
        self.changed.contains(peer)
    }

    /// Adds a change to the next update. `status` is the new one; `None` if the record was dropped.
    ///
    /// A leave is sent immediately, so that no peer probes the departed member. A death is also
    /// sent immediately, unless an update was just sent. Until they receive the death, the dead
    /// peer's neighbours keep probing and reporting it. Other changes are batched.
    pub(crate) fn record_changed(
        &mut self,
        now: Time,
        peer: Addr,
        status: Option<Status>,
        connections: usize,
    ) {
        self.changed.insert(peer);

        let pause = update_pause(connections);
        let at = match status {
            Some(Status::Left) => now,
            Some(Status::Dead) => now.max(self.sent.at + pause),
            Some(Status::Alive) | None => now + pause,
        };
        self.update_at = Some(self.update_at.map_or(at, |before| before.min(at)));
    }

    /// Sends the records that have changed since the last update to the connected peers.
    ///
    /// `waiting` has the connections of the peers that wait to be registered. They are left out,
    /// because they get the full list later. In a mass join, updates to them would be most of the
    /// traffic.
    pub(crate) fn send_update(&mut self, cx: &mut SeedContext<'_>, waiting: &BTreeSet<Conn>) {
        cx.registry.update_sent();
        let digest = cx.registry.status_digest();
        self.update_at = None;
        self.sent.at = cx.turn.now;

        // Peers do not need the signatures of a record.
        let mut records = Vec::new();
        let mut dropped = Vec::new();
        for peer in std::mem::take(&mut self.changed) {
            match cx.registry.get(&peer) {
                Some(record) => records.push((peer, record.unsigned())),
                None => dropped.push(peer),
            }
        }

        let receivers: Vec<Conn> =
            cx.connections.peers().filter(|conn| !waiting.contains(conn)).collect();
        let records_a_frame = Bound::RecordsOfFrame.of(MEMBERS_A_FRAME);
        for (records, more) in with_more(frames(records, records_a_frame, |_| 1)) {
            // The digest is stored with the update, so that a peer's later poll shows which updates
            // it has. A peer has that digest only after the last frame, which also names the
            // dropped records.
            let dropped = if more { Vec::new() } else { std::mem::take(&mut dropped) };
            let digest = if more { None } else { Some(digest) };
            let update = self.sent.add(records, dropped.into(), digest);
            cx.turn.send_many(receivers.clone(), ToPeer::from(update));
        }
    }

    /// Returns the updates missed by a peer whose registry has this digest. `None` if no kept
    /// update led to that digest. Also `None` if records were dropped since, which some protocol
    /// versions cannot express in this answer.
    fn after_digest(&self, digest: [u8; 32], registry: &Registry) -> Option<Vec<Update>> {
        // Skip the digest while changes are pending. Each change invalidates its cache, and
        // recomputing it for a thousand joining peers would dominate the seed's time.
        if self.changed.is_empty() && digest == registry.status_digest() {
            return Some(Vec::new());
        }

        let mut newest_first = self.sent.kept.iter().rev();
        let missed_count = newest_first.position(|kept| kept.digest == Some(digest))?;
        let missed = self.sent.after(self.sent.last - missed_count as u64)?;
        missed.iter().all(|update| update.dropped.is_empty()).then_some(missed)
    }

    /// Returns the updates that a peer has missed. `None` if it needs the whole member list.
    fn missed_updates(&self, known: Known, registry: &Registry) -> Option<Vec<Update>> {
        match known {
            Known::Updates { last, checksum } => {
                // A peer that has every change must have the checksum of the registry.
                let has_every_change = last == self.sent.last && self.changed.is_empty();
                if has_every_change && checksum != registry.sum() {
                    return None;
                }
                self.sent.after(last)
            }
            Known::Digest(digest) => self.after_digest(digest, registry),
        }
    }

    // Requests.

    /// Handles a peer's request to register or to leave, which needs a vote of the seeds, or its
    /// poll for changed records, which is answered at once.
    ///
    /// `is_owner` is false if the peer's address belongs to a member with another identity.
    ///
    /// # Errors
    ///
    /// If the peer requests the leave of another member.
    pub(crate) fn request(
        &mut self,
        cx: &mut SeedContext<'_>,
        proposals: &Proposals,
        conn: Conn,
        session: &PeerSession,
        is_owner: bool,
        message: ToSeed,
    ) -> Result<(), Breach> {
        let (request, is_change) = match message {
            ToSeed::Register { request, .. } | ToSeed::Leave { request, .. } => (request, true),
            ToSeed::Refresh { request, .. } | ToSeed::Since { request, .. } => (request, false),
            ToSeed::Links { .. } | ToSeed::DeadNode { .. } => return Ok(()),
        };
        let request = RequestId { conn, request };

        if !cx.electorate.is_listed() {
            deny(cx, request, "this process is no seed yet; ask another", 0);
            return Ok(());
        }
        if !is_owner && !is_change {
            // Not a protocol violation: the address may have a new owner whose record is missing
            // here.
            deny(cx, request, Refused::WrongIdentity.words(), 0);
            return Ok(());
        }
        if is_change && proposals.has_too_many_requests(conn) {
            cx.turn.over_limit(Limit::Requests, Some(session.peer));
            deny(cx, request, "too many requests of this connection are open", 0);
            return Ok(());
        }

        // A peer with a long measured round trip gets more time for each probe, so its death is
        // found later. But it may only have been busy at that measurement. So each poll is used to
        // measure again.
        if !is_change && !cx.connections.limits.measured_allowance(&session.peer).is_zero() {
            cx.turn.send(conn, Message::Ping(cx.turn.wall().micros()));
        }

        match message {
            // Any process may request to register, because the seeds verify its address with a
            // probe.
            ToSeed::Register { incarnation, .. } => register(cx, request, session, incarnation),
            _ if !is_owner => return Err(Breach),
            ToSeed::Leave { incarnation, .. } => leave(cx, request, session, incarnation),
            ToSeed::Refresh { digest, list, .. } => {
                send_seed_lists(cx, conn, list);
                self.refresh(cx, request, Known::Digest(digest));
            }
            ToSeed::Since { news, sum, list, .. } => {
                send_seed_lists(cx, conn, list);
                self.refresh(cx, request, Known::Updates { last: news, checksum: sum });
            }
            ToSeed::Links { .. } | ToSeed::DeadNode { .. } => {}
        }
        Ok(())
    }

    /// Grants a request whose change is committed. After a registration the member list follows.
    pub(crate) fn grant(
        &self,
        cx: &mut SeedContext<'_>,
        granted: RequestId,
        kind: ChangeKind,
        votes: usize,
    ) {
        let RequestId { conn, request } = granted;
        let votes = u32::try_from(votes).unwrap_or(u32::MAX);
        cx.turn.send(conn, ToPeer::Granted { request, votes });
        if kind == ChangeKind::Join {
            self.send_list(cx, granted);
        }
    }

    /// Sends the member list, unless the same list was sent a moment ago. Otherwise a peer could
    /// cause megabytes of traffic with a few bytes. Returns whether it was sent.
    fn send_list(&self, cx: &mut SeedContext<'_>, RequestId { conn, request }: RequestId) -> bool {
        if !cx.connections.allow_list(cx.turn.now, conn) {
            return false;
        }

        for (records, more) in cx.registry.list() {
            cx.turn.send(conn, ToPeer::List { request, records, more });
        }
        // With the number of the last update, the peer can later request only newer ones.
        cx.turn.send(conn, ToPeer::Told { request, news: self.sent.last });
        true
    }

    /// Answers a peer's poll with the records that it lacks: the updates that it has missed if they
    /// are still kept, else the whole member list. `known` describes the records that the peer has.
    fn refresh(&self, cx: &mut SeedContext<'_>, asked: RequestId, known: Known) {
        let RequestId { conn, request } = asked;
        if cx.voting.stage != BootstrapStage::Voting {
            // This registry may lack granted changes.
            return deny(cx, asked, "this seed has no registry yet; ask another", 0);
        }

        // Long answers have a rate limit, because a request costs the peer only a few bytes.
        let too_soon = "the list was sent a moment ago";
        let Some(missed) = self.missed_updates(known, cx.registry) else {
            let was_sent = self.send_list(cx, asked);
            if !was_sent {
                deny(cx, asked, too_soon, 0);
            }
            return;
        };
        let is_long = missed.iter().map(Update::len).sum::<usize>() > FEW_RECORDS;
        if is_long && !cx.connections.allow_list(cx.turn.now, conn) {
            return deny(cx, asked, too_soon, 0);
        }

        match known {
            Known::Updates { .. } => {
                // `Unchanged` ends the answer: the peer now has all updates.
                for update in missed {
                    cx.turn.send(conn, ToPeer::from(update));
                }
                cx.turn.send(conn, ToPeer::Unchanged { request });
            }
            // This peer has named its records by their digest. `Unchanged` comes first, and
            // confirms that the updates apply to those records. `Told` then gives it the number of
            // the last update.
            Known::Digest(_) => {
                cx.turn.send(conn, ToPeer::Unchanged { request });
                for update in missed {
                    cx.turn.send(conn, ToPeer::from(update));
                }
                cx.turn.send(conn, ToPeer::Told { request, news: self.sent.last });
            }
        }
    }
}

/// The batching delay for updates at a seed with this many open connections.
fn update_pause(connections: usize) -> Duration {
    let peers = u32::try_from(connections).unwrap_or(u32::MAX);
    (UPDATE_PAUSE + UPDATE_PAUSE_A_PEER.saturating_mul(peers)).min(MAX_UPDATE_PAUSE)
}

/// Denies a request without a vote. `known` is an incarnation that the peer has to exceed in its
/// next request, or 0.
fn deny(cx: &mut SeedContext<'_>, denied: RequestId, reason: &str, known: Incarnation) {
    let RequestId { conn, request } = denied;
    cx.turn.send(conn, ToPeer::Denied { request, votes: 0, reason: reason.to_owned(), known });
}

/// Sends a peer the seed lists after the one with this number.
fn send_seed_lists(cx: &mut SeedContext<'_>, conn: Conn, list: u64) {
    let network = cx.electorate.network();
    if list < network.told_number() {
        cx.turn.send(conn, ToPeer::SeedLists(network.lists_after(list)));
    }
}

/// Has the seeds vote on a peer's own join or leave. `at` is the time for its record.
fn propose(
    cx: &mut SeedContext<'_>,
    request: RequestId,
    kind: ChangeKind,
    at: u64,
    peer: Addr,
    identity: Option<Identity>,
    incarnation: Incarnation,
) {
    let change = Change { kind, peer, incarnation, at, reporters: Vec::new(), identity };
    cx.events.push(SeedEvent::Propose { change, request: Some(request) });
}

/// Handles a peer's request to become a member in this incarnation. The join is put to the vote,
/// unless the registry has it already, or has a record that outranks it.
///
/// A denial names the known incarnation, so that the peer can try again with a higher one.
fn register(
    cx: &mut SeedContext<'_>,
    request: RequestId,
    &PeerSession { peer, identity, .. }: &PeerSession,
    incarnation: Incarnation,
) {
    let known = cx.registry.get(&peer);

    // A peer registers at several seeds, so its join may be committed already.
    let is_registered = known.is_some_and(|known| {
        known.incarnation == incarnation
            && known.status == Status::Alive
            && known.identity == identity
    });
    if is_registered && cx.voting.stage == BootstrapStage::Voting {
        cx.events.push(SeedEvent::AlreadyCommitted { request, kind: ChangeKind::Join, peer });
        return;
    }

    // A later incarnation outranks the join, and so does the leave or death of this incarnation.
    if let Some(known) = known
        && (known.incarnation, known.status) > (incarnation, Status::Alive)
    {
        let known = known.incarnation;
        return deny(cx, request, &format!("known in incarnation {known}"), known);
    }

    // A member that moves needs a later incarnation. Otherwise the seeds could not decide which of
    // its two records is outdated.
    if let Some(identity) = identity
        && let Some(known) = incarnation_elsewhere(cx.registry, identity, peer)
        && known >= incarnation
    {
        let reason = format!("known at another address in incarnation {known}");
        return deny(cx, request, &reason, known);
    }

    // If a member restarts and its death was never recorded, it keeps its time of joining. Peers
    // choose their neighbours by that time.
    let at = match known {
        Some(known) if known.status == Status::Alive => known.at,
        _ => cx.turn.wall().millis(),
    };

    // A peer that was a member before learns when that run may have ended, and its incarnation. By
    // the incarnation it recognises a disk that was restored from an earlier run.
    if let Some(known) = known {
        let ended = known.ended_before(cx.turn.wall(), cx.electorate.suspect_timeout());
        cx.turn.send(request.conn, Envelope::EarlierRun { ended });
        cx.turn.send(request.conn, Envelope::EarlierIncarnation(known.incarnation));
    }

    propose(cx, request, ChangeKind::Join, at, peer, identity, incarnation);
}

/// The greatest incarnation of a member with this identity at another address than `peer`.
fn incarnation_elsewhere(
    registry: &Registry,
    identity: Identity,
    peer: Addr,
) -> Option<Incarnation> {
    let elsewhere = registry.lives_of(identity).filter(|(address, _)| *address != peer);
    elsewhere.map(|(_, incarnation)| incarnation).max()
}

/// Handles a peer's request to leave. The leave is put to the vote, unless the registry shows that
/// this incarnation or a later one has left or died already.
fn leave(
    cx: &mut SeedContext<'_>,
    request: RequestId,
    &PeerSession { peer, identity, .. }: &PeerSession,
    incarnation: Incarnation,
) {
    let known = cx.registry.get(&peer);
    let is_gone = known
        .is_some_and(|record| record.incarnation >= incarnation && record.status != Status::Alive);
    if is_gone {
        cx.events.push(SeedEvent::AlreadyCommitted { request, kind: ChangeKind::Leave, peer });
        return;
    }

    // The voters compare the identity of the change with that of the record. The record has none if
    // the member joined over a plain link.
    let identity = match known {
        Some(record) if record.incarnation == incarnation => record.identity,
        _ => identity,
    };
    let at = cx.turn.wall().millis();
    propose(cx, request, ChangeKind::Leave, at, peer, identity, incarnation);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::membership::registry::Record;

    const NOW: Time = Time::from_millis(100);

    fn addr(port: u16) -> Addr {
        ([127, 0, 0, 1], port).into()
    }

    /// Ends the pause. Returns the number of peers in the update.
    fn send(requests: &mut PeerRequests, now: Time) -> usize {
        (requests.update_at, requests.sent.at) = (None, now);
        std::mem::take(&mut requests.changed).len()
    }

    #[test]
    fn joins_are_batched_and_a_leave_is_sent_at_once() {
        let mut requests = PeerRequests::default();
        let (alive, left) = (Some(Status::Alive), Some(Status::Left));
        requests.record_changed(NOW, addr(1), alive, 0);
        requests.record_changed(NOW + UPDATE_PAUSE / 2, addr(2), None, 0);
        assert_eq!(requests.wake_at(), Some(NOW + UPDATE_PAUSE));
        requests.record_changed(NOW + UPDATE_PAUSE / 2, addr(3), left, 1_000);
        assert_eq!(requests.wake_at(), Some(NOW + UPDATE_PAUSE / 2));
        assert_eq!((send(&mut requests, NOW), requests.wake_at()), (3, None));
        requests.record_changed(NOW, addr(1), alive, 1_000);
        let pause = UPDATE_PAUSE + UPDATE_PAUSE_A_PEER * 1_000;
        assert_eq!(requests.wake_at(), Some(NOW + pause));
        send(&mut requests, NOW);
        requests.record_changed(NOW, addr(1), alive, 1_000_000);
        assert_eq!(requests.wake_at(), Some(NOW + MAX_UPDATE_PAUSE));
    }

    #[test]
    fn the_first_death_is_sent_at_once_and_the_next_ones_are_batched() {
        let mut requests = PeerRequests::default();
        let (soon, later) = (NOW + UPDATE_PAUSE / 2, NOW + UPDATE_PAUSE);
        let dead = Some(Status::Dead);
        requests.record_changed(NOW, addr(1), Some(Status::Alive), 0);
        requests.record_changed(NOW, addr(2), dead, 0);
        assert_eq!((requests.wake_at(), send(&mut requests, NOW)), (Some(NOW), 2));
        requests.record_changed(soon, addr(3), dead, 0);
        requests.record_changed(later, addr(4), dead, 0);
        assert_eq!(requests.wake_at(), Some(later));
    }

    #[test]
    fn missed_updates_are_available_while_they_are_retained() {
        let mut sent = SentUpdates::default();
        let record = Record::plain(1, Status::Alive, 1, vec![0]);
        let add = |sent: &mut SentUpdates, count: usize| {
            let records = vec![(addr(1), record.clone()); count].into();
            sent.add(records, Arc::default(), None).number
        };
        let missed = |sent: &SentUpdates, after| {
            let updates = sent.after(after)?;
            Some(updates.iter().map(|update| update.number).collect::<Vec<_>>())
        };
        assert_eq!((missed(&sent, 0), missed(&sent, 1)), (Some(vec![]), None));
        assert_eq!([1, 2, 3].map(|count| add(&mut sent, count)), [1, 2, 3]);
        assert_eq!(missed(&sent, 0), Some(vec![1, 2, 3]));
        assert_eq!(missed(&sent, 2), Some(vec![3]));
        add(&mut sent, MAX_KEPT_RECORDS - 3);
        assert_eq!((missed(&sent, 1), missed(&sent, 2)), (None, Some(vec![3, 4])));
        assert_eq!((missed(&sent, 4), missed(&sent, 5)), (Some(vec![]), None));
        add(&mut sent, MAX_KEPT_RECORDS + 1);
        assert_eq!((missed(&sent, 4), missed(&sent, 5)), (None, Some(vec![])));
    }
}
