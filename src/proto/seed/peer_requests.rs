//! The requests of peers, and the registry updates that are sent to all connected peers.
//!
//! A peer gets the whole member list when it joins. After that it gets *updates*: numbered batches
//! of changed records. A peer that has missed updates requests only those. The list plus all later
//! updates equals the registry, except for changes not sent yet.

use std::collections::VecDeque;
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
use crate::proto::base::sorted::SortedSet;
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
/// the full list (`may_send_list`).
const FEW_RECORDS: usize = 256;

/// A numbered batch of registry changes, sent to the connected peers.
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

/// The updates that were sent.
#[derive(Clone, Debug, Default)]
struct SentUpdates {
    last: u64,
    at: Time,
    /// The latest updates, each with the digest of the registry after it. If an update has several
    /// frames, only the last one has a digest.
    kept: VecDeque<(Update, Option<[u8; 32]>)>,
}

impl SentUpdates {
    fn add(&mut self, records: Records, dropped: Arc<[Addr]>, digest: Option<[u8; 32]>) -> Update {
        self.last += 1;
        let update = Update { number: self.last, records, dropped };
        self.kept.push_back((update.clone(), digest));
        let mut all: usize = self.kept.iter().map(|(update, _)| update.len()).sum();
        while all > MAX_KEPT_RECORDS
            && let Some((oldest, _)) = self.kept.pop_front()
        {
            all -= oldest.len();
        }
        update
    }

    /// Returns the updates after the one with this number. `None` if some are no longer kept, or if
    /// the number was never reached.
    fn after(&self, number: u64) -> Option<Vec<Update>> {
        let missed = usize::try_from(self.last.checked_sub(number)?).ok()?;
        let known = self.kept.len().checked_sub(missed)?;
        Some(self.kept.range(known..).map(|(update, _)| update.clone()).collect())
    }
}

/// The part of the registry that a peer has.
#[derive(Clone, Copy, Debug)]
enum Known {
    /// Records with this digest.
    Digest([u8; 32]),
    /// All updates up to this number, and records with this checksum.
    Updates(u64, u64),
}

/// Batches registry changes for the connected peers. Their requests are handled at once, and leave
/// no state here.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct PeerRequests {
    /// Peers whose records have changed since the last update.
    changed: SortedSet<Addr>,
    update_at: Option<Time>,
    sent: IgnoredInEq<SentUpdates>,
}

impl PeerRequests {
    // Updates.

    /// Time of the next update.
    pub fn wake_at(&self) -> Option<Time> {
        self.update_at
    }

    /// Whether the record of `peer` has changed and still waits to be sent to the peers.
    pub fn has_change(&self, peer: &Addr) -> bool {
        self.changed.contains(peer)
    }

    /// Adds a change to the next update. `status` is the new one; `None` if the record was dropped.
    ///
    /// A leave is sent immediately, so that no peer probes the departed member. A death is also
    /// sent immediately, unless an update was just sent. Until they receive the death, the dead
    /// peer's neighbours keep probing and reporting it. Other changes are batched.
    pub fn record_changed(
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

    /// Sends an update to all connected peers, except those that wait to be registered. Joining
    /// peers get the full list later. In a mass join, updates to them would be most of the traffic.
    /// `waiting` has their connections.
    pub fn send_update(&mut self, cx: &mut SeedContext<'_>, waiting: &SortedSet<Conn>) {
        cx.registry.update_sent();
        let digest = cx.registry.status_digest();
        (self.update_at, self.sent.at) = (None, cx.turn.now);
        let (mut records, mut dropped) = (Vec::new(), Vec::new());
        for peer in std::mem::take(&mut self.changed) {
            match cx.registry.get(&peer) {
                Some(record) => records.push((peer, record.unsigned())),
                None => dropped.push(peer),
            }
        }
        let peers: Vec<Conn> =
            cx.connections.peers().filter(|conn| !waiting.contains(conn)).collect();
        let mut dropped = Some(dropped).filter(|dropped| !dropped.is_empty());
        for (records, more) in
            with_more(frames(records, Bound::RecordsOfFrame.of(MEMBERS_A_FRAME), |_| 1))
        {
            let dropped = if more { None } else { dropped.take() };
            let digest = (!more).then_some(digest);
            let update = self.sent.add(records, dropped.unwrap_or_default().into(), digest);
            cx.turn.send_many(peers.clone(), ToPeer::from(update));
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
        let mut latest = self.sent.kept.iter().rev();
        let missed = latest.position(|(_, led_to)| *led_to == Some(digest))?;
        let missed = self.sent.after(self.sent.last - missed as u64)?;
        missed.iter().all(|update| update.dropped.is_empty()).then_some(missed)
    }

    // Requests.

    /// Handles a request. `is_owner` is whether the peer's address is free or belongs to the peer.
    ///
    /// # Errors
    ///
    /// If the peer requests the leave of another member.
    pub fn request(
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
        if !is_change && !cx.connections.limits.measured_allowance(&session.peer).is_zero() {
            // The peer may only have been busy when it was measured. Its death would then be found late.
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
                self.refresh(cx, request, Known::Updates(news, sum));
            }
            ToSeed::Links { .. } | ToSeed::DeadNode { .. } => {}
        }
        Ok(())
    }

    /// Grants a request whose change is committed. After a registration the member list follows.
    pub fn grant(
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
        cx.turn.send(conn, ToPeer::Told { request, news: self.sent.last });
        true
    }

    /// Sends the records that a peer lacks: missed updates if they are kept, else the member list.
    fn refresh(&self, cx: &mut SeedContext<'_>, asked: RequestId, known: Known) {
        let RequestId { conn, request } = asked;
        if cx.voting.stage != BootstrapStage::Voting {
            // This registry may lack granted changes.
            return deny(cx, asked, "this seed has no registry yet; ask another", 0);
        }
        let missed = match known {
            Known::Updates(number, sum) => {
                let is_wrong =
                    number == self.sent.last && self.changed.is_empty() && sum != cx.registry.sum();
                if is_wrong { None } else { self.sent.after(number) }
            }
            Known::Digest(digest) => self.after_digest(digest, cx.registry),
        };
        let is_long =
            |missed: &Vec<Update>| missed.iter().map(Update::len).sum::<usize>() > FEW_RECORDS;
        let may_send = match &missed {
            Some(missed) => !is_long(missed) || cx.connections.allow_list(cx.turn.now, conn),
            None => self.send_list(cx, asked),
        };
        if !may_send {
            return deny(cx, asked, "the list was sent a moment ago", 0);
        }
        let Some(missed) = missed else { return };
        let updates = missed.into_iter().map(ToPeer::from);
        match known {
            Known::Updates(..) => {
                updates.for_each(|update| cx.turn.send(conn, update));
                cx.turn.send(conn, ToPeer::Unchanged { request });
            }
            // Send `Unchanged` first. It confirms the peer's records as the base for the updates
            // that follow.
            Known::Digest(_) => {
                cx.turn.send(conn, ToPeer::Unchanged { request });
                updates.for_each(|update| cx.turn.send(conn, update));
                cx.turn.send(conn, ToPeer::Told { request, news: self.sent.last });
            }
        }
    }
}

fn update_pause(connections: usize) -> Duration {
    let peers = u32::try_from(connections).unwrap_or(u32::MAX);
    (UPDATE_PAUSE + UPDATE_PAUSE_A_PEER.saturating_mul(peers)).min(MAX_UPDATE_PAUSE)
}

fn deny(cx: &mut SeedContext<'_>, denied: RequestId, reason: &str, known: Incarnation) {
    let (RequestId { conn, request }, reason) = (denied, reason.to_owned());
    cx.turn.send(conn, ToPeer::Denied { request, votes: 0, reason, known });
}

/// Sends a peer the seed lists after the one with this number.
fn send_seed_lists(cx: &mut SeedContext<'_>, conn: Conn, list: u64) {
    let network = cx.electorate.network();
    if list < network.told_number() {
        cx.turn.send(conn, ToPeer::SeedLists(network.lists_after(list)));
    }
}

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

fn register(
    cx: &mut SeedContext<'_>,
    request: RequestId,
    &PeerSession { peer, identity, .. }: &PeerSession,
    incarnation: Incarnation,
) {
    let known = cx.registry.get(&peer);
    if known.is_some_and(|known| {
        known.incarnation == incarnation
            && known.status == Status::Alive
            && known.identity == identity
            && cx.voting.stage == BootstrapStage::Voting
    }) {
        cx.events.push(SeedEvent::AlreadyCommitted { request, kind: ChangeKind::Join, peer });
        return;
    }
    if let Some(known) = known
        && (known.incarnation, known.status) > (incarnation, Status::Alive)
    {
        let known = known.incarnation;
        return deny(cx, request, &format!("known in incarnation {known}"), known);
    }
    // A member that moves needs a later incarnation. Otherwise the seeds could not decide which of
    // its two records is outdated.
    let runs = identity.into_iter().flat_map(|identity| cx.registry.lives_of(identity));
    let elsewhere = runs.filter(|(home, _)| *home != peer).map(|(_, known)| known).max();
    if let Some(known) = elsewhere.filter(|known| *known >= incarnation) {
        let reason = format!("known at another address in incarnation {known}");
        return deny(cx, request, &reason, known);
    }
    // If a member restarts and its death was never recorded, it keeps its time of joining. Peers
    // choose their neighbours by that time.
    let joined = known.filter(|known| known.status == Status::Alive).map(|known| known.at);
    let at = joined.unwrap_or(cx.turn.wall().millis());
    if let Some(known) = known {
        let ended = known.ended_before(cx.turn.wall(), cx.electorate.suspect_timeout());
        cx.turn.send(request.conn, Envelope::EarlierRun { ended });
        cx.turn.send(request.conn, Envelope::EarlierIncarnation(known.incarnation));
    }
    propose(cx, request, ChangeKind::Join, at, peer, identity, incarnation);
}

fn leave(
    cx: &mut SeedContext<'_>,
    request: RequestId,
    &PeerSession { peer, identity, .. }: &PeerSession,
    incarnation: Incarnation,
) {
    let known = cx.registry.get(&peer);
    if known
        .is_some_and(|record| record.incarnation >= incarnation && record.status != Status::Alive)
    {
        cx.events.push(SeedEvent::AlreadyCommitted { request, kind: ChangeKind::Leave, peer });
        return;
    }
    // The record has no identity if the member joined over a plain link.
    let same = known.filter(|known| known.incarnation == incarnation);
    let identity = same.map_or(identity, |known| known.identity);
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
