//! Answers the offers of writes (`feeds`), so that no write is on its way to this replica twice.
//!
//! A replica accepts one offer at a time, and that neighbour is its *source*. A neighbour that
//! stops cannot wait for its turn, so its offer is accepted beside others if it has further writes.
//! Nor does a neighbour wait for a source that is much slower than itself. The cause may be this
//! replica's own link, over which a second fetch would only bring the same writes again. So that
//! neighbour first has to answer a ping promptly (docs/design/slow-links.md). `flow::sources` has
//! the measurements behind that.

use std::time::Duration;

use super::{
    Conn, Dot, Exchange, FETCH_TIMEOUT, PeerTurn, ReplicaTimer, Replication, Sources, StoreState,
    Time, VersionVector,
};
use crate::proto::message::Message;

/// The declined offers of one neighbour.
#[derive(Debug, Default)]
pub(super) struct Declined {
    /// The context of its last offer, if that was declined because pushes were arriving.
    expected: Option<VersionVector>,
    /// The writes that are left to the tree.
    awaited: Option<Awaited>,
}

impl Declined {
    /// Whether an offer with the context `theirs` is declined, because the tree should bring its
    /// writes. That holds until none of the awaited writes has arrived for the time `patience`.
    /// Begins the wait if there is none.
    fn is_left_to_tree(
        &mut self,
        now: Time,
        patience: Option<Duration>,
        store: &StoreState,
        theirs: &VersionVector,
    ) -> bool {
        let Some(patience) = patience else { return false };
        let awaited = self.awaited.get_or_insert_with(|| Awaited {
            context: theirs.clone(),
            missing: MissingCount { count: u64::MAX, since: now },
        });

        // The counts are compared first, so the time moves on only when the count falls.
        let present = MissingCount { count: store.count_missing(&awaited.context), since: now };
        awaited.missing = awaited.missing.min(present);
        now.since(awaited.missing.since) < patience
    }
}

/// The writes of an offer that was declined in favour of the tree.
#[derive(Debug)]
struct Awaited {
    context: VersionVector,
    missing: MissingCount,
}

/// The number of awaited writes that are missing, and when it last became smaller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct MissingCount {
    count: u64,
    since: Time,
}

impl Replication {
    /// Answers a neighbour's offer of the writes in its context `theirs`. Either answer carries
    /// this replica's context.
    pub(super) fn answer_offer(
        &mut self,
        turn: &mut PeerTurn<'_>,
        sources: &mut Sources,
        conn: Conn,
        theirs: &VersionVector,
    ) {
        self.feeds.link_up(conn);
        if !self.accepts(turn, sources, conn, theirs) {
            return turn.send(conn, Exchange::Decline(self.store.context_for(theirs)));
        }

        let end = sources.begin_source(turn.now, conn, theirs);
        self.timers.set_earlier(ReplicaTimer::SourceSilent, end);

        // A neighbour whose log lacks the writes offers a snapshot instead, which is accepted only
        // in reply to a context.
        self.neighbours.record_context_sent(turn.now, conn);
        turn.send(conn, Exchange::Accept(self.store.context_for(theirs)));
    }

    /// Handles the end of the writes of an accepted offer.
    pub(super) fn end_offer(&mut self, now: Time, sources: &mut Sources, conn: Conn) {
        let was_source = sources.end_source(now, conn);
        if !was_source {
            return;
        }

        if sources.active().is_empty() {
            self.timers.cancel(&ReplicaTimer::SourceSilent);
            self.timers.cancel(&ReplicaTimer::SourceOutrun);
        }
        self.timers.invite_offers(now);
    }

    /// Sends the context to a neighbour that has missing writes, so that it offers them.
    pub(super) fn ask_for_writes(
        &mut self,
        turn: &mut PeerTurn<'_>,
        sources: &mut Sources,
        conn: Conn,
    ) {
        self.neighbours.record_asked(turn.now, conn);
        if sources.awaits_offer(turn.now, conn) {
            return;
        }

        // While there is a backlog, `send_context` sends nothing, so no offer is awaited.
        if self.backlog.is_empty() {
            sources.set_asked(conn, Some(turn.now));
        }
        self.send_context(turn, conn, false);
    }

    /// Decides whether this replica fetches the writes that a neighbour offers with its context
    /// `theirs`. It declines if it does not need them, cannot take them, or expects them in another
    /// way. So no write is on its way here twice.
    fn accepts(
        &mut self,
        turn: &mut PeerTurn<'_>,
        sources: &mut Sources,
        conn: Conn,
        theirs: &VersionVector,
    ) -> bool {
        let now = turn.now;
        // `outrun_at` is the time from which this neighbour counts as much faster than the fetches
        // under way. If its speed is unknown and it has several missing writes, that time may come
        // earlier, so that a fetch measures the speed.
        let has_several = self.store.count_missing(theirs) > 1;
        let outrun_at = sources.outrun_at(conn, has_several);

        // This offer answers any request for writes. `expected` and `awaited` are earlier offers
        // that were declined below, in the hope that their writes would arrive in another way.
        sources.set_asked(conn, None);
        let declined = self.declined.entry(conn).or_default();
        let expected = declined.expected.take();
        declined.awaited.take_if(|awaited| self.store.covers(&awaited.context));

        // A peer that holds no replica has no name. Room is awaited while the disk is full.
        let takes_no_writes = self.store.name().is_empty()
            || self.is_stopping
            || self.room.is_awaited(now, &self.disk);
        if takes_no_writes || self.store.covers(theirs) {
            return false;
        }

        // A replica fetches from one neighbour at a time. A much faster neighbour may get its turn
        // earlier.
        if self.has_to_wait_for_source(now, sources, conn, theirs, outrun_at) {
            if let Some(at) = outrun_at {
                self.prepare_second_source(turn, sources, conn, at);
            }
            return false;
        }
        // A snapshot that arrives fast enough, or is being merged, is finished first.
        if self.transfers.is_fetching_well(now, conn) || self.merging.is_some() {
            return false;
        }

        // Neighbours also push writes unasked, along the broadcast tree. While pushes are arriving,
        // any neighbour's offer is declined, unless they have failed to bring all of its last offer
        // (`expected`). A blocked client does not wait for pushes.
        let is_left_to_pushes = sources.is_pushed(now)
            && self.blocked.is_empty()
            && expected.is_none_or(|expected| self.store.covers(&expected));
        let declined = self.declined.entry(conn).or_default();
        if is_left_to_pushes {
            declined.expected = Some(theirs.clone());
        }

        // A poor source, such as a distant neighbour, has a `patience`. Its offers are declined
        // even without recent pushes, until none of the offered writes has arrived from elsewhere
        // for that long. `is_left_to_tree` records those writes in `awaited`.
        let is_left_to_tree =
            declined.is_left_to_tree(now, sources.patience(conn), &self.store, theirs);

        // These reasons, and a long queue for the disk, pass. So the neighbours are invited to
        // repeat their offers after a short delay.
        if is_left_to_pushes || is_left_to_tree || self.disk.is_far_behind() {
            self.timers.invite_offers(now);
            return false;
        }
        true
    }

    /// Whether to decline the offer of the neighbour at `conn`, with its context `theirs`, because
    /// a fetch from another neighbour is under way and may bring the same writes. The writes are
    /// compared only for a neighbour that is stopping. From `outrun_at` on, all such fetches count
    /// as much slower than this neighbour.
    fn has_to_wait_for_source(
        &self,
        now: Time,
        sources: &Sources,
        conn: Conn,
        theirs: &VersionVector,
        outrun_at: Option<Time>,
    ) -> bool {
        let mut others = sources.active().iter().filter(|(other, _)| **other != conn).peekable();
        if others.peek().is_none() {
            return false;
        }

        // A much faster neighbour does not wait, if it has answered a ping promptly during those
        // fetches. A late answer would mean that this replica's own link is what slows them.
        let is_outrun = outrun_at.is_some_and(|at| at <= now);
        if is_outrun && sources.is_prompt(conn) {
            return false;
        }

        // A neighbour that is shutting down cannot wait for its turn. It is declined only if the
        // other fetches bring all of its writes.
        if !sources.is_stopping(conn) {
            return true;
        }
        let mut expected = self.store.context().clone();
        for (_, source) in others {
            expected.merge(&source.offered);
        }
        self.store.is_as_far(&expected, theirs)
    }

    /// Takes the next step towards fetching from the neighbour at `conn` beside the present
    /// sources, which are much slower from `outrun_at` on. Until then a timer waits to invite its
    /// offer. From then on the neighbour is pinged, since it first has to answer promptly.
    fn prepare_second_source(
        &mut self,
        turn: &mut PeerTurn<'_>,
        sources: &mut Sources,
        conn: Conn,
        outrun_at: Time,
    ) {
        if turn.now < outrun_at {
            return self.timers.set_earlier(ReplicaTimer::SourceOutrun, outrun_at);
        }

        let is_due = sources.begin_ping(turn.now, conn);
        if is_due {
            turn.send(conn, Message::Ping(turn.wall().micros()));
        }
    }

    /// Gives up the sources that have fallen silent, invites other offers in their place, and sets
    /// the timer for the next check.
    pub(super) fn check_sources(&mut self, turn: &mut PeerTurn<'_>, sources: &mut Sources) {
        let now = turn.now;
        let silent = sources.end_silent(now);
        for _ in 0..silent {
            turn.timed_out("offered writes");
        }

        if silent > 0 || sources.active().is_empty() {
            self.timers.invite_offers(now);
        }
        if let Some(end) = sources.next_end() {
            self.timers.set(ReplicaTimer::SourceSilent, end);
        }
    }

    /// Whether a transfer under way may bring one of these writes. An accepted offer counts once
    /// bytes have arrived, because a replica with a stalled disk also offers writes that only a
    /// snapshot could carry.
    pub(crate) fn is_fetching(&self, sources: &Sources, writes: &VersionVector) -> bool {
        let mut sending = sources.active().values().filter(|source| source.since < source.progress);
        self.transfers.is_fetching_any()
            || self.merging.is_some()
            || sending.any(|source| self.store.lacks_common(writes, &source.offered))
    }

    /// The next missing writes of the transfers that have lasted for `time`, and have made progress
    /// within that time.
    pub(crate) fn slow_fetches(&self, now: Time, sources: &Sources, time: Duration) -> Vec<Dot> {
        let mut dots = Vec::new();
        for source in sources.active().values() {
            let has_lasted = now.since(source.since) >= time;
            let makes_progress = now.since(source.progress) < time;
            if !has_lasted || !makes_progress {
                continue;
            }

            for (replica, offered) in source.offered.iter() {
                let count = self.store.count(replica) + 1;
                if count <= offered {
                    dots.push(Dot { replica: replica.clone(), count });
                }
            }
        }
        dots
    }

    /// Notes that the first `bytes` of a message have arrived over a link. A transfer over that
    /// link is then not silent.
    pub(crate) fn arriving(&mut self, now: Time, sources: &mut Sources, conn: Conn, bytes: usize) {
        sources.part_arrived(now, conn, bytes);
        if sources.is_source(conn) {
            self.transfer_progress_at = now;
        }
        if self.transfers.is_fetching_from(conn) {
            self.transfer_progress_at = now;
            self.timers.set(ReplicaTimer::FetchTimeout, now + FETCH_TIMEOUT);
        }
    }
}
