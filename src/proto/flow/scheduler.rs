//! Chooses the link that gets the next offer, and follows each offer until its answer.
//!
//! Gossip and the store make an offer only while little is under way. A large payload thus goes to
//! one neighbour after another at the full rate, and each passes it on meanwhile
//! (docs/design/slow-links.md).

use std::time::Duration;

use super::outflow::{Outflow, SHARED_WINDOW, Traffic};
use super::pace::Pace;
use super::uplink::Uplink;
use super::{ASSUMED_RATE, Flow, SILENCE, SLOW_FACTOR};
use crate::proto::base::bound::Bound;
use crate::proto::base::time::Time;
use crate::proto::base::timers::Alarm;
use crate::proto::machine::Conn;
use crate::proto::machine::turn::PeerTurn;

/// Number of offers that are served in their order between two of a passed-over link. On a slow
/// uplink one transfer takes as long as `MAX_PASSED_OVER`, so all links would take turns otherwise.
const SERVED_IN_ORDER: u32 = 3;
/// Time without an offer after which a link comes first during a stop, for one link at a time.
const TRIAL_INTERVAL: Duration = Duration::from_secs(4);

/// A link for which payloads of one traffic class are queued.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Candidate {
    pub class: Traffic,
    pub conn: Conn,
    /// The time before which it gets no offer.
    pub not_before: Time,
}

/// The result of [`Flow::next_offer`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NextOffer {
    /// Over the link `conn`.
    Now { class: Traffic, conn: Conn },
    /// Not before this time. None if only a receipt or an answer can make room.
    Wait(Option<Time>),
}

/// A link that could take an offer of this traffic class now, if the shared window has room.
struct ReadyLink<'a> {
    class: Traffic,
    conn: Conn,
    link: &'a Outflow,
}

impl Flow {
    /// Chooses the link for the next offer, or finds the time at which there may be room for one.
    /// The candidates are the links for which payloads are queued.
    pub(crate) fn next_offer(
        &self,
        now: Time,
        candidates: impl Iterator<Item = Candidate>,
    ) -> NextOffer {
        // Find the candidates whose own link is ready. `later` is the first time at which the
        // choice may change.
        let mut ready = Vec::new();
        let mut later = Alarm::default();
        for Candidate { class, conn, not_before } in
            candidates.filter(|candidate| self.uplink.is_open(candidate.conn))
        {
            let Some(link) = self.uplink.links.get(&conn) else { continue };
            let Some(ready_at) = link.ready_at().map(|at| at.max(not_before)) else { continue };
            if class == Traffic::Messages && self.uplink.awaits_proving_turn(now, conn) {
                later.set_earlier(now + SILENCE);
            } else if self.uplink.awaits_turn(now, class, conn) {
                // This happens if this link and most others are very slow. The cause is then at
                // this peer, so they are served one at a time, or each would carry the same
                // payloads. A transfer is under way, so check again later.
                later.set_earlier(now + SILENCE);
            } else if ready_at <= now {
                ready.push(ReadyLink { class, conn, link });
            } else {
                later.set_earlier(ready_at);
            }
        }
        if ready.is_empty() {
            return NextOffer::Wait(later.next());
        }

        // All links share the uplink, so the bytes that are offered or under way on them have a
        // common limit. While that is reached, only slow neighbours stay ready.
        self.retain_within_shared_window(now, &mut ready, &mut later);

        // Messages and writes alternate. Within a traffic class, neighbours that have accepted
        // their latest offers come first. So that no link starves, one that has had no offer for
        // long may jump that order after every few served offers. A stopping peer needs to send
        // only one copy of each payload, so it stays with one neighbour. It tries another only from
        // the time `next_trial` on, in case that one is faster.
        let keeps_order = match self.uplink.next_trial {
            Some(trial) => now < trial,
            None => self.uplink.served_in_order < SERVED_IN_ORDER,
        };
        let first = ready.into_iter().min_by_key(|ready| {
            // A neighbour that is limited would keep all others waiting for its transfer.
            let repeats_class = ready.class == self.uplink.last_class;
            (repeats_class, ready.link.has_limit(), ready.link.rank(now, keeps_order))
        });
        match first {
            Some(ReadyLink { class, conn, .. }) => NextOffer::Now { class, conn },
            None => NextOffer::Wait(later.next()),
        }
    }

    /// Removes the links from `ready` that get no offer now, because other offers and transfers
    /// fill the window that all links share. A transfer counts only for as long as it should take.
    /// So the higher the rate that is assumed for it, the sooner a waiting link gets its offer.
    /// `later` is lowered to the time at which one of them stops counting.
    fn retain_within_shared_window(
        &self,
        now: Time,
        ready: &mut Vec<ReadyLink<'_>>,
        later: &mut Alarm,
    ) {
        let pace = self.pace(now);
        let mut has_room_at = |rate| self.uplink.has_shared_room(now, &pace, rate, later);
        let slow = |rate| rate / u64::from(SLOW_FACTOR);

        let [for_late, for_unmeasured, for_prompt] = if self.uplink.is_stopping() {
            // A stopping peer needs only one copy of each payload, so it serves one neighbour for
            // as long as that keeps up. All links wait for as long as a slow neighbour would take.
            [has_room_at(slow(pace.rate)); 3]
        } else {
            // `pace.rate` is the median of the measured rates. Only long transfers show a rate, so
            // it may be that of a single, very slow neighbour. That must not hold up faster links.
            // So a link whose last receipt was prompt assumes at least `ASSUMED_RATE`, and a link
            // that has had no receipt yet assumes at least a part of it.
            [
                has_room_at(pace.rate),
                has_room_at(pace.rate.max(slow(ASSUMED_RATE))),
                has_room_at(pace.rate.max(ASSUMED_RATE)),
            ]
        };

        // A limited neighbour is slow only beside a faster one, so a link without a measurement
        // does not wait for its transfers.
        let has_limited = self.uplink.links.values().any(Outflow::has_limit);

        // Slow neighbours need no share of the window, because they leave most of the uplink
        // unused.
        ready.retain(|ready| {
            let has_room = match ready.link.was_late() {
                Some(true) => for_late,
                None => for_unmeasured || has_limited,
                Some(false) => for_prompt,
            };
            has_room || pace.is_slow(ready.conn)
        });
    }
}

impl Uplink {
    /// Serves one neighbour for as long as it keeps up. At a stop, a second copy of anything would
    /// only take time.
    pub(crate) fn prefer_one_neighbour(&mut self, now: Time) {
        self.next_trial = Some(now + TRIAL_INTERVAL);
    }

    /// Whether a link waits for the transfer to another neighbour, because both have unproven
    /// limits. Members behind one bottleneck may be fetching the same messages in step. If they take
    /// turns, they have quick copies for each other again, and withdraw their limits.
    fn awaits_proving_turn(&self, now: Time, conn: Conn) -> bool {
        let unproven = || self.links.iter().filter(|(_, link)| link.has_unproven_limit());
        let mut others = unproven().filter(|(other, _)| **other != conn);
        unproven().any(|(own, _)| *own == conn)
            && others.any(|(_, link)| link.is_transferring(now, Traffic::Messages))
    }

    /// Whether the window that all links share has room for an offer, if transfers are expected to
    /// reach this rate. Slow neighbours take no share of it. `later` is lowered to the time at
    /// which some load ends.
    fn has_shared_room(&self, now: Time, pace: &Pace, rate: u64, later: &mut Alarm) -> bool {
        let counted = self.links.iter().filter(|(conn, _)| !pace.is_slow(**conn));
        let mut bytes = 0;
        for load in counted.filter_map(|(_, link)| link.load(now, rate)) {
            bytes += load.bytes;
            later.set_earlier(load.until);
        }
        !Bound::OfferWindow.is_reached(bytes as usize, SHARED_WINDOW)
    }

    /// Records an offer of this many bytes, which the caller sends. It stays open until the
    /// neighbour answers. `class` is whether it offers messages or writes, which alternate.
    /// `is_small` if the bytes are those of small messages.
    pub(crate) fn begin_offer(
        &mut self,
        turn: &mut PeerTurn<'_>,
        class: Traffic,
        conn: Conn,
        bytes: usize,
        is_small: bool,
    ) {
        let now = turn.now;
        self.last_class = class;
        let Some(link) = self.links.get_mut(&conn) else { return };

        // An offer that is still open has timed out, and this one repeats it.
        if link.has_open_offer() {
            turn.timed_out("answer to an offer");
        }
        link.begin_offer(now, bytes, is_small);

        // A stopping peer serves one neighbour. But at intervals a link that has had no offer for
        // long comes first, to show whether it is faster (`next_trial`). If a trial was due, such
        // links have had their chance, whichever link was chosen. So the next interval begins.
        if self.next_trial.is_some_and(|at| at <= now) {
            self.next_trial = Some(now + TRIAL_INTERVAL);
        }
    }

    /// Records a further offer of this many bytes, which the caller sends together with the one
    /// that it has just begun.
    pub(crate) fn extend_offer(&mut self, conn: Conn, bytes: usize) {
        if let Some(link) = self.links.get_mut(&conn) {
            link.extend_offer(bytes);
        }
    }

    /// Ends an offer that was not accepted.
    pub(crate) fn end_offer(&mut self, now: Time, conn: Conn) {
        if let Some(link) = self.links.get_mut(&conn) {
            link.end_declined_offer(now);
            if link.wants_receipt() {
                self.unmarked.push(conn);
            }
        }
    }

    /// Ends an offer whose payloads are sent in this turn. `serial` is that of the answer, if it
    /// has one.
    pub(crate) fn serve_offer(
        &mut self,
        now: Time,
        class: Traffic,
        conn: Conn,
        serial: Option<u64>,
    ) {
        let Some(link) = self.links.get_mut(&conn) else { return };
        link.serve_offer(now, class, serial);

        // `next_offer` lets a link that has had no offer for long come first, but only after
        // several offers were served in the usual order. Such a link restarts that count.
        self.served_in_order =
            if link.was_passed_over() { 0 } else { self.served_in_order.saturating_add(1) };

        // The mark at the end of this turn shows the neighbour that its answer is served.
        self.unmarked.push(conn);
    }
}
