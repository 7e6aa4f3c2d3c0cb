//! The sending side of one link: the payloads under way on it, its measurements, and the verdicts
//! that follow from those alone.
//!
//! Each offer belongs to a [traffic class](Traffic).

use std::collections::VecDeque;
use std::time::Duration;

use super::average::Average;
use super::window::{FrameSize, MeasuredRate, Window};
use super::{
    ASSUMED_RATE, LARGE, LONG_TRANSFER, MAX_DELAY, MAX_UNCONFIRMED, ROUND_TRIPS, SILENCE,
    SLOW_FACTOR, WINDOW, duration_of, rate_of,
};
use crate::proto::base::bound::Bound;
use crate::proto::base::round_trip::LOCAL;
use crate::proto::base::time::Time;
use crate::proto::base::timers::earliest;
use crate::proto::message::signal::{Intake, RateLimit, Signal};

/// Bytes of offered payloads under way on all links below which another offer is made. So one large
/// payload is enough, and its receiver passes it on before a second copy can fill the uplink.
pub(super) const SHARED_WINDOW: usize = LARGE;
/// Bytes under way on one link above which nothing more is pushed over it. A link gets that many
/// only once it has carried them in a moment (`FrameSize`), because no unordered message can pass
/// what is in a socket.
const PUSH_WINDOW: usize = 256 << 10;
/// Pushed bytes after which a mark follows, if `MAX_DELAY` has passed since the last mark. Each
/// receipt costs a packet.
pub(super) const MARK_BYTES: u64 = 16 << 10;
/// Pushed bytes after which a mark follows before `MAX_DELAY` has passed.
const EARLY_MARK_BYTES: u64 = 64 << 10;
/// Time for which an unanswered offer keeps its share of the window.
const OFFER_HOLD: Duration = Duration::from_millis(50);
/// Time without an offer after which a link counts as [passed over](Rank::PassedOver). It then
/// comes before those that accept every offer.
const MAX_PASSED_OVER: Duration = Duration::from_millis(500);
/// Time after which an unanswered offer is repeated.
const OFFER_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for which a measured rate of a link counts.
pub(super) const RATE_LIFETIME: Duration = Duration::from_secs(10);

/// The *traffic class* of an offer: the messages of gossip, or the writes of the store. The two
/// classes share the uplink, and take turns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Traffic {
    #[default]
    Messages,
    Writes,
}

/// The bytes by which an offer over a link may be longer than `WINDOW`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct OfferRoom {
    /// For messages of any size.
    pub bytes: usize,
    /// Further bytes for small messages.
    pub extra_for_small: usize,
}

/// A finished transfer of offered payloads.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Served {
    pub ended: Time,
    /// Its duration without the round trip.
    pub took: Duration,
}

/// Payloads that wait for their receipt.
#[derive(Clone, Copy, Debug)]
struct Mark {
    serial: u64,
    /// Bytes sent over the link up to this mark.
    total: u64,
    /// Number of payloads since the mark before.
    count: usize,
    at: Time,
    /// The traffic class of the offer in which the neighbour has accepted them, if it has.
    offered_in: Option<Traffic>,
}

/// An offer that waits for its answer. Those of several origins that are made together count as
/// one.
#[derive(Clone, Copy, Debug)]
struct OpenOffer {
    bytes: u64,
    /// Number of the answers that are still missing.
    unanswered: usize,
    /// The time at which it was first made. A repetition does not change that.
    since: Time,
}

/// The bytes that a link takes of the window that all links share.
#[derive(Clone, Copy, Debug)]
pub(super) struct Load {
    pub bytes: u64,
    /// The time at which some of them stop counting.
    pub until: Time,
}

/// The place of a link in the order of offers. The least comes first: by variant, and then by the
/// earlier time.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank {
    /// The link is *passed over*: it has had no offer for long, since this time.
    PassedOver(Time),
    /// Its neighbour has accepted every offer since this time.
    Accepting(Time),
    /// Any other link, with the time of its last offer.
    Other(Time),
}

/// The sending side of one link.
#[derive(Debug, Default)]
pub(super) struct Outflow {
    /// Bytes of payloads: sent, followed by a mark, and confirmed.
    sent: u64,
    marked: u64,
    confirmed: u64,
    /// Number of payloads that are followed by no mark, and by a mark without a receipt.
    unmarked_count: usize,
    marked_count: usize,
    /// Bytes of unordered messages that have been pushed since the last receipt.
    passed: usize,
    marks: VecDeque<Mark>,
    last_mark: Time,
    last_receipt: Time,
    /// Whether that receipt was late. None before the first one.
    was_late: Option<bool>,
    /// Whether a receipt or an answer was overdue, and no receipt has shown a recovery since.
    was_overdue: bool,
    frame: FrameSize,
    /// The serial of the last mark.
    serial: u64,
    /// Whether a receipt was requested in this turn.
    wants_receipt: bool,
    /// The serial of the last answer that was served.
    served: u64,
    /// The traffic class of an offer that was served in this turn.
    served_in: Option<Traffic>,
    offer: Option<OpenOffer>,
    last_offer: Time,
    /// Whether the link had been passed over before its last offer.
    was_passed_over: bool,
    /// Whether the last offer had small messages.
    is_small: bool,
    /// The time since which the neighbour has accepted every offer.
    accepts_since: Option<Time>,
    window: Window,
    /// Whether the neighbour is in another region than this peer's nearest one.
    is_far: bool,
    /// Whether the neighbour wants large payloads without offers (`gossip::crossing`).
    is_stream: bool,
    /// The neighbour's last report of how fast it takes payloads, and the time of that report.
    intake: Intake,
    intake_at: Time,
    /// The rate of the last long transfer that the neighbour has accepted.
    served_rate: MeasuredRate,
    /// The rate that the receipts show, also those of pushes.
    carried: Average,
    /// The limit that the neighbour reports (`own_limit`), and the time of that report.
    limit: Option<RateLimit>,
    limit_at: Time,
}

/// The facts that the peer and the neighbour give about the link.
impl Outflow {
    pub(crate) fn set_round_trip(&mut self, least: Duration) {
        self.window.set_round_trip(least);
    }

    pub(crate) fn round_trip(&self) -> Duration {
        self.window.round_trip()
    }

    pub(crate) fn set_return_delay(&mut self, delay: Duration) {
        self.frame.return_delay = delay;
    }

    pub(crate) fn set_far(&mut self, is_far: bool) {
        self.is_far = is_far;
    }

    pub(crate) fn is_far(&self) -> bool {
        self.is_far
    }

    pub(crate) fn set_stream(&mut self, is_stream: bool) {
        self.is_stream = is_stream;
    }

    pub(crate) fn is_stream(&self) -> bool {
        self.is_stream
    }

    pub(crate) fn set_intake(&mut self, now: Time, intake: Intake) {
        self.intake = intake;
        self.intake_at = now;
    }

    pub(crate) fn set_limit(&mut self, now: Time, limit: Option<RateLimit>) {
        self.limit = limit;
        self.limit_at = now;
    }

    pub(crate) fn has_limit(&self) -> bool {
        self.limit.is_some()
    }

    pub(crate) fn has_unproven_limit(&self) -> bool {
        self.limit.is_some_and(|limit| !limit.is_proven)
    }
}

/// The room on the link, and the verdicts about it.
impl Outflow {
    /// The time that every wait for this neighbour has to allow for its distance.
    fn round_trips(&self) -> Duration {
        self.window.round_trip().saturating_mul(ROUND_TRIPS)
    }

    /// The bytes that are *under way*: a mark has followed them, and its receipt has not arrived.
    pub(crate) fn under_way(&self) -> u64 {
        self.marked - self.confirmed
    }

    /// Whether a receipt for this mark is *late* if it arrives now: its delay exceeds the round
    /// trips by more than `MAX_DELAY`.
    fn is_late(&self, now: Time, mark: &Mark) -> bool {
        now.since(mark.at) > MAX_DELAY + self.round_trips()
    }

    /// The time for which a receipt or an answer has been awaited. Zero if none is.
    fn waited(&self, now: Time) -> Duration {
        let receipt = self.marks.front().map(|mark| mark.at.max(self.last_receipt));
        let answer = self.offer.map(|offer| offer.since);
        now.since(earliest([receipt, answer]).unwrap_or(now))
    }

    /// Whether a receipt or an answer is awaited for seconds, although few bytes are under way.
    fn is_overdue(&self, now: Time) -> bool {
        self.under_way() < LONG_TRANSFER && self.waited(now) > SILENCE + self.round_trips()
    }

    /// Whether the link *crawls*: it takes seconds for a few kilobytes, or has done so and not
    /// recovered. It then gets only offers: it would take a minute for its window, and most of that
    /// would be copies of what the neighbour has by then.
    pub(crate) fn crawls(&self, now: Time) -> bool {
        self.was_overdue || self.is_overdue(now)
    }

    /// Whether the neighbour has to choose the messages that it takes, or may be about to request
    /// some.
    pub(crate) fn needs_offers(&self, now: Time) -> bool {
        self.intake.is_backlogged || self.has_open_offer() || self.crawls(now)
    }

    /// Whether the link is *backed up*: a pushed payload would wait, or the neighbour wants no
    /// pushes.
    pub(crate) fn is_backed_up(&self, now: Time, is_congested: bool) -> bool {
        let push_window = self.frame.bytes().clamp(WINDOW, PUSH_WINDOW);
        let is_full = is_congested
            || self.has_too_many()
            || Bound::PushWindow.is_exceeded(self.beyond_cwnd(), push_window);

        is_full || self.crawls(now) || self.intake.is_backlogged
    }

    /// Whether so little is under way that the link can take another offer, or the next part of a
    /// stream.
    pub(crate) fn has_room(&self) -> bool {
        !self.has_too_many() && !Bound::OfferWindow.is_reached(self.beyond_cwnd(), WINDOW)
    }

    /// Whether the window has room for this many further bytes. The caller may know of more
    /// `unconfirmed` bytes than the receipts show.
    pub(crate) fn has_room_for(&self, unconfirmed: u64, bytes: usize) -> bool {
        unconfirmed.max(self.sent - self.confirmed) + bytes as u64 <= self.window.cwnd()
    }

    pub(crate) fn offer_room(&self) -> OfferRoom {
        OfferRoom {
            bytes: self.window.cwnd() as usize,
            extra_for_small: self.room_for_small() as usize,
        }
    }

    pub(crate) fn frame_bytes(&self) -> usize {
        self.frame.bytes()
    }

    /// Takes some of the room for unordered messages. Returns false if that is used up.
    pub(crate) fn reserve_passing(&mut self, bytes: usize) -> bool {
        let has_room = self.passed < WINDOW;
        if has_room {
            self.passed += bytes;
        }
        has_room
    }

    /// Whether as many messages are under way as the neighbour has room for after it has asked for
    /// offers (`gossip::room`).
    fn has_too_many(&self) -> bool {
        self.marked_count >= MAX_UNCONFIRMED
    }

    /// The bytes by which an offer of small messages may be longer. On a fast link their receiver is
    /// the limit, and it needs work for as long as its answer may wait for a processor.
    fn room_for_small(&self) -> u64 {
        let rate = self.served_rate.rate.saturating_sub(ASSUMED_RATE);
        ((rate as f64 * OFFER_HOLD.as_secs_f64()) as u64).min(PUSH_WINDOW as u64)
    }

    /// Bytes under way beyond those that the length of the link holds.
    fn beyond_cwnd(&self) -> usize {
        usize::try_from(self.under_way().saturating_sub(self.window.cwnd())).unwrap_or(usize::MAX)
    }

    /// The time from which an offer may be made. An open offer is repeated only after its timeout.
    /// None while the link has no room.
    pub(crate) fn ready_at(&self) -> Option<Time> {
        if !self.has_room() {
            return None;
        }
        match self.offer {
            Some(_) => Some(self.last_offer + OFFER_TIMEOUT + self.round_trips()),
            None => Some(Time::default()),
        }
    }

    /// The bytes with which this link keeps the uplink busy, and until when. The sum over all links
    /// decides whether another offer is made. `rate` is the expected rate in bytes a second. None
    /// if the link has no offer or transfer that still counts.
    pub(crate) fn load(&self, now: Time, rate: u64) -> Option<Load> {
        // An unanswered offer counts for a moment, because its transfer may begin soon. One to
        // another region does not count. Its receiver usually requests nothing yet, because it
        // expects the payloads over the broadcast tree.
        let offer = match self.offer {
            Some(offer) if !self.is_far => {
                Some(Load { bytes: offer.bytes, until: offer.since + OFFER_HOLD })
            }
            _ => None,
        };

        // Offered payloads are under way while the mark that was sent behind them awaits its
        // receipt. They count for one and a half times as long as they should take at `rate`. A
        // longer transfer is limited by its receiver, and leaves the uplink to others.
        let transfer = self.marks.iter().find(|mark| mark.offered_in.is_some()).map(|mark| {
            let began = mark.at.max(self.last_receipt);
            let expected = duration_of(self.under_way(), rate).mul_f64(1.5);
            Load { bytes: self.under_way(), until: began + expected + OFFER_HOLD }
        });

        // Add up those that still count, allowing for the distance. The sum changes when the first
        // one ends.
        let total = [offer, transfer]
            .into_iter()
            .flatten()
            .map(|load| Load { until: load.until + self.round_trips(), ..load })
            .filter(|load| now < load.until)
            .reduce(|one, other| Load {
                bytes: one.bytes + other.bytes,
                until: one.until.min(other.until),
            })?;

        // Only a part of them counts against the limit for all links. Above all, the bytes that a
        // link needs under way merely for its round trip are left out.
        Some(Load { bytes: self.shared_part_of(total.bytes, rate), ..total })
    }

    /// How many of the `bytes` that are offered or under way on this link count against
    /// `SHARED_WINDOW`.
    fn shared_part_of(&self, bytes: u64, rate: u64) -> u64 {
        // On a fast link, an offer of small messages is limited by its receiver and not by the
        // uplink.
        if self.is_small && self.room_for_small() > 0 {
            return 0;
        }

        // On a short and thin link, the cwnd shows only the burst that a rate limiter has once let
        // through.
        let is_fast = duration_of(WINDOW as u64, self.served_rate.rate) <= LOCAL;
        if self.window.round_trip() < LOCAL && !is_fast {
            return bytes.saturating_sub(self.window.needed_for(rate));
        }

        // Long links share a whole `WINDOW`, because their cwnds grow by the bytes beyond them. So
        // do fast ones, which would otherwise stand idle while one receiver answers.
        bytes.saturating_sub(self.window.cwnd()) / (WINDOW / SHARED_WINDOW) as u64
    }

    /// The place of this link in the order of offers. If all links took turns, a full uplink would
    /// delay all of them alike. This way it delays the last ones, and they find other sources.
    ///
    /// With `keeps_order`, a link does not come first for having had no offer for long.
    pub(crate) fn rank(&self, now: Time, keeps_order: bool) -> Rank {
        if !keeps_order && self.is_passed_over(now) {
            return Rank::PassedOver(self.last_offer);
        }
        match self.accepts_since {
            Some(since) => Rank::Accepting(since),
            None => Rank::Other(self.last_offer),
        }
    }

    pub(crate) fn is_passed_over(&self, now: Time) -> bool {
        now.since(self.last_offer) > MAX_PASSED_OVER
    }

    /// Bytes a second at which the neighbour takes payloads. None without a recent measurement. The
    /// neighbour reports its rate only once it has fetched messages, so this peer's own measurement
    /// stands in until then.
    pub(crate) fn rate(&self, now: Time) -> Option<u64> {
        let MeasuredRate { rate, at } = if self.is_stream {
            self.window.full_rate?
        } else if self.intake.rate == 0 {
            self.served_rate
        } else {
            MeasuredRate { rate: self.intake.rate, at: self.intake_at }
        };
        (rate > 0 && now.since(at) < RATE_LIFETIME).then_some(rate)
    }

    /// Bytes a second that the neighbour has lately shown that it can take.
    pub(crate) fn shown_rate(&self, now: Time) -> Option<u64> {
        let is_recent = now.since(self.last_receipt) < RATE_LIFETIME;
        let limit = self.limit.map(|limit| limit.rate);
        limit.or(self.carried.rate().filter(|_| is_recent).max(self.rate(now)))
    }

    /// The rate that is expected of this neighbour if others reach `rate`. No link to another
    /// region is as fast as a local one.
    fn expected(&self, rate: u64) -> u64 {
        if self.is_far { rate.min(ASSUMED_RATE) } else { rate }
    }

    /// Whether the neighbour reports a proven limit that is far below the `best` rate of any member
    /// here.
    pub(crate) fn is_limited(&self, best: u64) -> bool {
        let low = self.expected(best) / u64::from(SLOW_FACTOR);
        self.limit.is_some_and(|limit| limit.is_proven && limit.rate < low)
    }

    /// Whether the neighbour is *silent*: it owes a receipt or an answer, and has long given no
    /// sign that it receives anything. While a long frame arrives there, it repeats its limit. Its
    /// signs may wait behind a long frame of its own, whose `last_part` has arrived here then.
    pub(crate) fn is_silent(&self, now: Time, last_part: Time) -> bool {
        let last_sign = self.intake_at.max(self.limit_at).max(last_part);
        self.waited(now).min(now.since(last_sign)) > SILENCE + self.round_trips()
    }

    /// Whether the neighbour *trails*: its rate is far below the `median` of all neighbours, or a
    /// receipt or an answer takes much longer than that median allows.
    pub(crate) fn trails(&self, now: Time, median: u64) -> bool {
        let expected = self.expected(median);
        let has_low_rate =
            self.rate(now).is_some_and(|rate| rate < expected / u64::from(SLOW_FACTOR));

        let transfer = duration_of(self.under_way(), expected).saturating_mul(SLOW_FACTOR);
        let limit = SILENCE + self.round_trips() + transfer;
        has_low_rate || self.waited(now) > limit
    }
}

/// Offers, from their beginning to their answer.
impl Outflow {
    /// Records an offer of this many bytes. If it repeats an open one, the wait counts from that.
    pub(crate) fn begin_offer(&mut self, now: Time, bytes: usize, is_small: bool) {
        let since = self.offer.map_or(now, |offer| offer.since);
        self.offer = Some(OpenOffer { bytes: bytes as u64, unanswered: 1, since });
        self.is_small = is_small;
        self.was_passed_over = self.is_passed_over(now);
        self.last_offer = now;
    }

    /// Records a further offer of this many bytes, which is made together with the open one.
    pub(crate) fn extend_offer(&mut self, bytes: usize) {
        if let Some(offer) = &mut self.offer {
            offer.bytes += bytes as u64;
            offer.unanswered += 1;
        }
    }

    pub(crate) fn has_open_offer(&self) -> bool {
        self.offer.is_some()
    }

    pub(crate) fn was_passed_over(&self) -> bool {
        self.was_passed_over
    }

    pub(crate) fn end_declined_offer(&mut self, now: Time) {
        self.end_offer(now);
        self.accepts_since = None;
    }

    /// Ends an offer whose payloads are sent in this turn. `serial` is that of the answer, if it
    /// has one.
    pub(crate) fn serve_offer(&mut self, now: Time, class: Traffic, serial: Option<u64>) {
        self.end_offer(now);
        self.accepts_since.get_or_insert(self.last_offer);
        self.served_in = Some(class);
        self.served = serial.unwrap_or(self.served);
    }

    /// Counts an answer to the open offer, and closes that with the last one. If the answer was
    /// overdue, the link counts as crawling. But the neighbour may only have paused, so a receipt is
    /// requested: a prompt one ends the crawling.
    fn end_offer(&mut self, now: Time) {
        if self.is_overdue(now) {
            self.was_overdue = true;
            self.wants_receipt = true;
        }

        let offer = self.offer.filter(|offer| offer.unanswered > 1);
        self.offer = offer.map(|offer| OpenOffer { unanswered: offer.unanswered - 1, ..offer });
    }

    /// Whether offered payloads of this class wait for their receipt. That has a time limit,
    /// because the link may be dead.
    pub(crate) fn is_transferring(&self, now: Time, class: Traffic) -> bool {
        self.marks.iter().any(|mark| {
            mark.offered_in == Some(class) && mark.count > 0 && now < mark.at + RATE_LIFETIME
        })
    }
}

/// Payloads, from their sending to their receipt.
impl Outflow {
    /// Counts a payload. Returns whether a mark has to follow it.
    pub(crate) fn count_sent(&mut self, now: Time, bytes: usize) -> bool {
        self.sent += bytes as u64;
        self.unmarked_count += 1;

        // Each receipt costs a packet, so a mark follows the last one closely only after many
        // bytes.
        let least =
            if now.since(self.last_mark) < MAX_DELAY { EARLY_MARK_BYTES } else { MARK_BYTES };
        self.sent - self.marked >= least
    }

    /// Returns the mark that has to be sent at the end of this turn.
    pub(crate) fn end_turn(&mut self, now: Time) -> Option<Signal> {
        let offered_in = self.served_in.take();
        let wants_receipt = std::mem::take(&mut self.wants_receipt);

        // A served offer is followed by a mark even if no payload was sent, because that ends the
        // neighbour's wait. Such a mark repeats the last serial.
        if wants_receipt || self.sent > self.marked {
            self.add_mark(now, offered_in);
        } else if offered_in.is_none() {
            return None;
        }

        self.marked = self.sent;
        self.last_mark = now;
        Some(self.latest_mark())
    }

    /// The latest mark, if its receipt is long overdue, or the neighbour may take pushes again.
    pub(crate) fn repeated_mark(&self, now: Time) -> Option<Signal> {
        let waits = self.awaits_receipt() || self.intake.is_backlogged;
        (waits && now.since(self.last_mark) > SILENCE).then(|| self.latest_mark())
    }

    fn latest_mark(&self) -> Signal {
        Signal::Mark { serial: self.serial, served: self.served }
    }

    #[cfg(test)]
    pub(crate) fn request_receipt(&mut self) {
        self.wants_receipt = true;
    }

    pub(crate) fn wants_receipt(&self) -> bool {
        self.wants_receipt
    }

    pub(crate) fn awaits_receipt(&self) -> bool {
        !self.marks.is_empty()
    }

    /// Whether the oldest mark has waited so long that its receipt will be late.
    pub(crate) fn is_receipt_late(&self, now: Time) -> bool {
        self.marks.front().is_some_and(|mark| self.is_late(now, mark))
    }

    pub(crate) fn was_late(&self) -> Option<bool> {
        self.was_late
    }

    /// Handles the receipt for the marks up to this serial. Returns the last transfer of offered
    /// payloads that it ends.
    pub(crate) fn confirm(&mut self, now: Time, serial: u64, is_choked: bool) -> Option<Served> {
        let mut transfer = None;
        while let Some(mark) = self.marks.front().copied()
            && mark.serial <= serial
        {
            // The link was busy with earlier payloads until their receipt.
            let began = mark.at.max(self.last_receipt);
            let bytes = mark.total - self.confirmed;
            let rate = rate_of(bytes, now.since(began));
            let was_late = self.is_late(now, &mark);
            self.frame.confirm(bytes, now.since(began), was_late);
            self.carried.fade();
            self.carried.add(now, began, bytes);

            // The payloads were either pushed unasked, or requested in answer to an offer
            // (`was_offered`). Transfers of the second kind are timed, to pace later offers. Only a
            // long one shows the rate, because a rate limiter may let a short one through at once.
            let was_offered = mark.offered_in.is_some();
            if was_offered {
                let took = now.since(began + self.window.round_trip());
                transfer = Some(Served { ended: now, took });
                if bytes >= LONG_TRANSFER {
                    self.served_rate = MeasuredRate { rate, at: now };
                }
            }

            // A link that crawls gets no pushes. Only a receipt in time or at a
            // fair rate ends that. If most links crawl (`is_choked`), they also take turns, with
            // one transfer at a time.
            if !was_late || rate >= LARGE as u64 {
                self.was_overdue = false;
            } else if now.since(mark.at) > SILENCE + self.round_trips() {
                self.was_overdue = true;
                // The neighbour may only have paused during these pushes. A prompt receipt would
                // show that. But while links take turns, this one may wait long for its next
                // transfer, and so for a receipt. A further mark requests one now.
                if is_choked && bytes > 0 && !was_offered {
                    self.wants_receipt = true;
                }
            }

            self.marks.pop_front();
            self.confirmed = mark.total;
            self.marked_count -= mark.count;
            self.last_receipt = now;
            self.was_late = Some(was_late);
            self.window.confirm(now, self.confirmed, was_late);

            // While a link is backed up, small unordered messages are still pushed ahead of its
            // queue, up to a budget of bytes. Each receipt renews that budget.
            self.passed = 0;
        }
        transfer
    }

    /// Records a new mark behind all payloads that were sent. It waits for its receipt from now on.
    fn add_mark(&mut self, now: Time, offered_in: Option<Traffic>) {
        // The link was idle, so the measurement of its rate begins here.
        if self.marks.is_empty() {
            self.window.begin(now, self.confirmed);
        }

        self.serial += 1;
        let count = std::mem::take(&mut self.unmarked_count);
        self.marked_count += count;
        self.marks.push_back(Mark {
            serial: self.serial,
            total: self.sent,
            count,
            at: now,
            offered_in,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_large_payload_fills_the_shared_window_only_on_a_thin_link() {
        let now = Time::from_millis(1_000);
        for (rate, fills) in [(0, true), (ASSUMED_RATE, true), (10 * ASSUMED_RATE, false)] {
            let link = Outflow {
                offer: Some(OpenOffer { bytes: 16_000, unanswered: 1, since: now }),
                served_rate: MeasuredRate { rate, at: now },
                ..Outflow::default()
            };
            let load = link.load(now, rate).unwrap().bytes;
            assert_eq!(load >= SHARED_WINDOW as u64, fills, "{rate} bytes a second");
        }
    }
}
