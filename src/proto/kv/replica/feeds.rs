//! Sends writes to the neighbours, so that each one gets a write about once.
//!
//! Small writes are pushed along the tree, to neighbours that have all earlier ones. Everything else is
//! offered when the uplink has room. A replica accepts one offer at a time, and gets a frame of the writes
//! beyond its context. So no write is on its way to it twice (docs/design/slow-links.md).
//!
//! A neighbour of an earlier release knows no offers. It gets all pushes, and a repair for its context.

use std::sync::Arc;
use std::time::Duration;

use super::{
    ANNOUNCE_DELAY, Conn, FETCH_TIMEOUT, FRAME, Paths, PeerTurn, ReplicaTimer, Replication,
    StoreSync, Time, VersionVector, Write,
};
use crate::proto::base::sorted::{SortedMap, SortedSet};
use crate::proto::gossip::uplink::{LARGE, NextOffer, Uplink};
use crate::proto::kv::durability::DeferredAction;
use crate::proto::message::Breach;
use crate::proto::message::signal::Exchange;

/// Pause before the next offer to a neighbour that has declined one.
const DECLINED_PAUSE: Duration = Duration::from_millis(20);
/// Pause before the next offer to a neighbour that has kept nothing of the last one. Its disk may be full.
const FRUITLESS_PAUSE: Duration = Duration::from_secs(1);
/// Silence of the source after which another offer is accepted, in addition to half the time for which it
/// has made progress.
const SOURCE_SILENCE: Duration = Duration::from_secs(1);
/// Maximum time for which one source excludes the others. It allows for the largest write at 70 kbit/s.
const MAX_SOURCE_TIME: Duration = Duration::from_secs(120);

/// A neighbour that understands offers.
#[derive(Debug, Default)]
struct Feed {
    /// Whether a write was left out, so that later pushes could not be applied.
    is_behind: bool,
    /// Bytes that the neighbour gets if it accepts the open offer.
    offered: Option<usize>,
    next_offer: Time,
    /// Number of writes that the neighbour had when it last accepted an offer.
    accepted_with: Option<u64>,
    /// The context of its last offer, if that was declined because pushes were arriving.
    expected: Option<VersionVector>,
}

/// The neighbour from which this replica fetches writes.
#[derive(Clone, Copy, Debug)]
struct Source {
    conn: Conn,
    since: Time,
    progress: Time,
}

impl Source {
    fn end(self) -> Time {
        let end = self.progress + SOURCE_SILENCE + self.progress.since(self.since) / 2;
        end.min(self.since + MAX_SOURCE_TIME)
    }
}

#[derive(Debug, Default)]
pub(super) struct Feeds {
    links: SortedMap<Conn, Feed>,
    /// The links that need an offer.
    creditors: SortedSet<Conn>,
    source: Option<Source>,
    /// Time at which a pushed write was last applied.
    last_push: Time,
}

impl Feeds {
    /// Has writes offered over a link. Returns false if the neighbour knows no offers.
    pub fn owe(&mut self, conn: Conn) -> bool {
        let is_known = self.links.contains_key(&conn);
        self.creditors.extend(is_known.then_some(conn));
        is_known
    }

    /// Returns true if writes were being fetched over the link.
    pub fn link_down(&mut self, conn: Conn) -> bool {
        self.links.remove(&conn);
        self.creditors.remove(&conn);
        self.source.take_if(|source| source.conn == conn).is_some()
    }
}

impl Replication {
    /// Notes that a neighbour understands offers. It gets this replica's context, unless it has it.
    pub(crate) fn offer_to(&mut self, turn: &mut PeerTurn<'_>, conn: Conn) {
        self.feeds.links.entry(conn).or_default();
        if !self.neighbours.was_ever_asked(conn) {
            self.begin_sync(turn, conn);
        }
    }

    /// Passes on durable writes. `from` is the link over which they have arrived.
    pub(super) fn push(
        &mut self,
        turn: &mut PeerTurn<'_>,
        from: Option<Conn>,
        writes: Vec<Arc<Write>>,
        paths: &Paths,
    ) {
        let Feeds { links, creditors, source, last_push } = &mut self.feeds;
        match source.as_mut().filter(|source| Some(source.conn) == from) {
            Some(source) => source.progress = turn.now,
            None if from.is_some() => *last_push = turn.now,
            None => {}
        }
        let is_large = writes.iter().map(|write| write.size()).sum::<usize>() >= LARGE;
        for (conn, feed) in links.iter_mut().filter(|(conn, _)| Some(**conn) != from) {
            let is_eager = paths.eager.contains(conn);
            feed.is_behind |= is_large || !is_eager;
            if is_large || is_eager && feed.is_behind {
                creditors.insert(*conn);
            }
        }
        let takes_push = |conn: &Conn| links.get(conn).is_none_or(|feed| !feed.is_behind);
        let eager = paths.eager.iter().copied().filter(|conn| Some(*conn) != from);
        let onward: Vec<Conn> = eager.filter(takes_push).collect();
        if !onward.is_empty() {
            for message in StoreSync::of(writes) {
                self.durability.send(turn, onward.clone(), message);
            }
        }
    }

    /// Makes the offers for which the uplink has room.
    pub(crate) fn make_offers(&mut self, turn: &mut PeerTurn<'_>, uplink: &mut Uplink) {
        while !self.feeds.creditors.is_empty() {
            let Feeds { links, creditors, .. } = &mut self.feeds;
            let pause = |conn: &Conn| Some((*conn, links.get(conn)?.next_offer));
            let (conn, pipe) = match uplink.next_offer(turn.now, creditors.iter().filter_map(pause))
            {
                NextOffer::Now(conn, pipe) => (conn, pipe),
                NextOffer::Wait(None) => return,
                NextOffer::Wait(Some(at)) => {
                    return self.timers.set_earlier(ReplicaTimer::Offer, at);
                }
            };
            creditors.remove(&conn);
            links.entry(conn).or_default().offered = Some(FRAME + pipe);
            uplink.begin_offer(turn, conn, FRAME);
            uplink.was_last_offer_of_store = true;
            turn.send(conn, Exchange::Offer(self.store.context().clone()));
        }
    }

    /// Handles a step of an offer. Returns a breach if its context is invalid.
    pub(super) fn on_exchange(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        step: &Exchange,
    ) -> Result<(), Breach> {
        if !step.context().is_none_or(VersionVector::is_sane) {
            return Err(Breach);
        }
        match step {
            Exchange::Offer(theirs) => {
                let accepts = self.accepts(turn.now, conn, theirs);
                if accepts {
                    let source = Source { conn, since: turn.now, progress: turn.now };
                    self.feeds.source = Some(source);
                    self.timers.set(ReplicaTimer::SourceSilent, source.end());
                    self.neighbours.record_context_sent(turn.now, conn);
                }
                let answer = if accepts { Exchange::Accept } else { Exchange::Decline };
                turn.send(conn, answer(self.store.context().clone()));
            }
            Exchange::Accept(theirs) => self.serve_offer(turn, conn, theirs),
            Exchange::Decline(theirs) => {
                let Some(feed) = self.feeds.links.get_mut(&conn) else { return Ok(()) };
                feed.is_behind &= !self.store.is_covered_by(theirs);
                (feed.offered, feed.next_offer) = (None, turn.now + DECLINED_PAUSE);
            }
            Exchange::End => {
                if self.feeds.source.take_if(|source| source.conn == conn).is_some() {
                    self.timers.cancel(&ReplicaTimer::SourceSilent);
                    self.invite_offers(turn.now);
                }
            }
            Exchange::NoSnapshot(round) => {
                if self.transfers.is_fetching(conn, *round) {
                    self.end_fetch(turn.now);
                }
            }
        }
        Ok(())
    }

    /// Announces the context soon, so that neighbours repeat the offers that were declined.
    pub(super) fn invite_offers(&mut self, now: Time) {
        self.timers.set_if_unset(ReplicaTimer::Announce, now + ANNOUNCE_DELAY);
    }

    /// Declines a snapshot. The neighbour asks again after the next offer, which is not delayed as fruitless.
    pub(super) fn decline_snapshot(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, round: u64) {
        turn.send(conn, Exchange::NoSnapshot(round));
        if let Some(feed) = self.feeds.links.get_mut(&conn) {
            (feed.accepted_with, feed.next_offer) = (None, turn.now + ANNOUNCE_DELAY);
        }
        self.invite_offers(turn.now);
    }

    fn accepts(&mut self, now: Time, conn: Conn, theirs: &VersionVector) -> bool {
        let feed = self.feeds.links.entry(conn).or_default();
        let expected = feed.expected.take();
        if self.store.covers(theirs) || self.store.name().is_empty() {
            return false;
        }
        let has_source = self.feeds.source.is_some_and(|source| source.conn != conn);
        if has_source || self.transfers.is_fetching_well(now) || self.jobs.is_merging() {
            return false;
        }
        // While pushes bring what the last offer had, they will bring these writes too.
        let is_pushed = now.since(self.feeds.last_push) < ANNOUNCE_DELAY
            && self.blocked.is_empty()
            && expected.is_none_or(|expected| self.store.covers(&expected));
        if is_pushed {
            feed.expected = Some(theirs.clone());
        }
        if is_pushed || self.durability.is_far_behind() {
            self.invite_offers(now);
            return false;
        }
        true
    }

    fn serve_offer(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, theirs: &VersionVector) {
        let feed = self.feeds.links.get_mut(&conn);
        if let Some(bytes) = feed.and_then(|feed| feed.offered.take()) {
            let has_more = self.send_lacking(turn, conn, theirs, None, bytes);
            let feed = self.feeds.links.entry(conn).or_default();
            feed.is_behind = has_more != Some(false);
            if feed.accepted_with.replace(theirs.total()) == Some(theirs.total()) {
                feed.next_offer = turn.now + FRUITLESS_PAUSE;
            }
            self.feeds.creditors.extend((has_more == Some(true)).then_some(conn));
            self.durability.when_durable(turn, DeferredAction::EndOffer(conn));
        }
    }

    /// Gives up a source that has fallen silent.
    pub(super) fn check_source(&mut self, turn: &mut PeerTurn<'_>) {
        let now = turn.now;
        match self.feeds.source.map(Source::end) {
            Some(end) if now < end => self.timers.set(ReplicaTimer::SourceSilent, end),
            _ => {
                if self.feeds.source.take().is_some() {
                    turn.timed_out("offered writes");
                }
                self.invite_offers(now);
            }
        }
    }

    /// Notes that a part of a message has arrived over a link.
    pub(crate) fn arriving(&mut self, now: Time, conn: Conn) {
        if let Some(source) = self.feeds.source.as_mut().filter(|source| source.conn == conn) {
            (source.progress, self.last_part) = (now, now);
        }
        if self.transfers.is_fetching_from(conn) {
            self.last_part = now;
            self.timers.set(ReplicaTimer::FetchTimeout, now + FETCH_TIMEOUT);
        }
    }
}
