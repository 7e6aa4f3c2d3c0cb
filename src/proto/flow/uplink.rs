//! This peer's outgoing links: the payloads under way on each, its rate and round trip, and the
//! neighbour that gets the next offer.
//!
//! A socket accepts megabytes before its link has carried them. So payloads are followed by a
//! `Signal::Mark`, and count as under way until its receipt arrives. Gossip and the store make an
//! offer only while little is under way. A large payload thus goes to one neighbour after another
//! at the full rate, and each passes it on meanwhile (docs/design/slow-links.md).
//!
//! That needs a neighbour which understands signals. Of other links, only their congestion is known
//! here.
//!
//! Offers belong to one of two *lanes*: messages and writes ([`Traffic`]). A link *crawls* if it
//! takes seconds for a few kilobytes. This peer is *choked* if most of its links crawl, because its
//! own connection is then the cause.

use std::collections::VecDeque;
use std::time::Duration;

use super::window::{FrameSize, MAX_CWND, MeasuredRate, Window};
use super::{
    GOSSIP_BYTES, LARGE, LONG_TRANSFER, MAX_DELAY, MAX_UNCONFIRMED, SILENCE, SLOW_FACTOR, WINDOW,
    duration_of, rate_of,
};
use crate::proto::base::bound::Bound;
use crate::proto::base::round_trip::LOCAL;
use crate::proto::base::sorted::SortedMap;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::machine::Conn;
use crate::proto::machine::turn::PeerTurn;
use crate::proto::message::order::Ordered;
use crate::proto::message::signal::{Exchange, Intake, Signal};
use crate::proto::message::{Envelope, Gossip};

/// Bytes of offered payloads under way on all links below which another offer is made. So one large
/// payload is enough, and its receiver passes it on before a second copy can fill the uplink.
const SHARED_WINDOW: usize = LARGE;
/// Bytes under way on one link above which nothing more is pushed over it. A link gets that many
/// only once it has carried them in a moment (`FrameSize`), because no unordered message can pass
/// what is in a socket.
const PUSH_WINDOW: usize = 256 << 10;
/// Number of round trips that are added to each wait.
const ROUND_TRIPS: u32 = 4;
/// Pushed bytes after which a mark follows, if `MAX_DELAY` has passed since the last mark. Each
/// receipt costs a packet.
const MARK_BYTES: u64 = 16 << 10;
/// Pushed bytes after which a mark follows before `MAX_DELAY` has passed.
const EARLY_MARK_BYTES: u64 = 64 << 10;
/// Time for which an unanswered offer keeps its share of the window.
const OFFER_HOLD: Duration = Duration::from_millis(50);
/// Time without an offer after which a link counts as *passed over*. It then comes before those
/// that accept every offer.
const MAX_PASSED_OVER: Duration = Duration::from_millis(500);
/// Number of offers that are served in their order between two of such a link. On a slow uplink one
/// transfer takes as long as `MAX_PASSED_OVER`, so all links would take turns otherwise.
const SERVED_IN_ORDER: u32 = 3;
/// Time without an offer after which a link comes first during a stop, for one link at a time.
const TRIAL_INTERVAL: Duration = Duration::from_secs(4);
/// Time after which an unanswered offer is repeated.
const OFFER_TIMEOUT: Duration = Duration::from_secs(2);
/// Bytes a second that are assumed until a rate is measured: 10 Mbit/s.
const ASSUMED_RATE: u64 = 1_250_000;
/// Time for which a measured rate or delay of a link counts.
const RATE_LIFETIME: Duration = Duration::from_secs(10);

/// How a new payload goes over a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// The other side has sent no signal, so it takes no offers. All payloads are pushed.
    Unpaced,
    /// Small payloads are pushed. Large ones are offered, or streamed if the neighbour has
    /// requested that.
    Open,
    /// A pushed payload would wait, or the neighbour wants no pushes. All payloads are offered.
    BackedUp,
}

/// The two parts that share the uplink.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Traffic {
    #[default]
    Messages,
    Writes,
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
    /// The lane of the offer in which the neighbour has accepted them, if it has.
    offered_in: Option<Traffic>,
}

/// An offer that waits for its answer.
#[derive(Clone, Copy, Debug)]
struct OpenOffer {
    bytes: u64,
    /// The time at which it was first made. A repetition does not change that.
    since: Time,
}

/// The bytes that a link takes of the window that all links share.
#[derive(Clone, Copy, Debug)]
struct Load {
    bytes: u64,
    /// The time at which some of them stop counting.
    until: Time,
}

/// The place of a link in the order of offers. The least comes first: by variant, and then by the
/// earlier time.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    /// It has had no offer for long, since this time.
    PassedOver(Time),
    /// Its neighbour has accepted every offer since this time.
    Accepting(Time),
    /// Any other link, with the time of its last offer.
    Other(Time),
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
pub(crate) struct Transfer {
    pub ended: Time,
    /// Its duration without the round trip.
    pub took: Duration,
}

/// The sending side of one link.
#[derive(Debug, Default)]
struct Outflow {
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
    /// The time until which an overdue receipt or answer counts.
    crawls_until: Time,
    frame: FrameSize,
    /// The serial of the last mark.
    serial: u64,
    /// Whether a receipt was requested in this turn.
    wants_receipt: bool,
    /// The serial of the last answer that was served.
    served: u64,
    /// The lane of an offer that was served in this turn.
    served_in: Option<Traffic>,
    offer: Option<OpenOffer>,
    last_offer: Time,
    /// Whether the link had been passed over before its last offer.
    was_passed_over: bool,
    /// Whether the last offer was a batch of small messages.
    is_batch: bool,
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
}

impl Outflow {
    /// The time that every wait for this neighbour has to allow for its distance.
    fn round_trips(&self) -> Duration {
        self.window.round_trip().saturating_mul(ROUND_TRIPS)
    }

    fn cwnd(&self) -> u64 {
        self.window.cwnd()
    }

    /// The bytes by which an offer may be longer. One that the tree makes needless has to keep up
    /// with the tree, although its own link carries nothing.
    fn offer_room(&self) -> u64 {
        if self.is_far && !self.is_stream { MAX_CWND } else { self.cwnd() }
    }

    fn under_way(&self) -> u64 {
        self.marked - self.confirmed
    }

    /// The time since which a receipt or an answer is awaited.
    fn waits_since(&self) -> Option<Time> {
        let receipt = self.marks.front().map(|mark| mark.at.max(self.last_receipt));
        let answer = self.offer.map(|offer| offer.since);
        receipt.into_iter().chain(answer).min()
    }

    /// Whether the oldest mark, or else the open offer, has waited for longer than the distance
    /// explains.
    fn is_late(&self, now: Time) -> bool {
        let since = self.marks.front().map(|mark| mark.at).or(self.waits_since());
        since.is_some_and(|since| now.since(since) > MAX_DELAY + self.round_trips())
    }

    /// Whether a receipt or an answer is awaited for seconds, although few bytes are under way.
    fn is_overdue(&self, now: Time) -> bool {
        let limit = SILENCE + self.round_trips();
        self.under_way() < LONG_TRANSFER
            && self.waits_since().is_some_and(|since| now.since(since) > limit)
    }

    /// Whether the link takes seconds for a few kilobytes, or did so lately. It then gets only
    /// offers: it would take a minute for its window, and most of that would be copies of what the
    /// neighbour has by then.
    fn crawls(&self, now: Time) -> bool {
        now < self.crawls_until || self.is_overdue(now)
    }

    /// Closes the open offer. If its answer was overdue, the link counts as crawling. But the
    /// neighbour may only have paused, so a receipt is requested: a prompt one ends the crawling.
    fn end_offer(&mut self, now: Time) {
        if self.is_overdue(now) {
            self.crawls_until = now + RATE_LIFETIME;
            self.wants_receipt = true;
        }
        self.offer = None;
    }

    fn mode(&self, now: Time, is_congested: bool) -> Mode {
        let push_window = self.frame.bytes().clamp(WINDOW, PUSH_WINDOW);
        let is_full = is_congested
            || self.has_too_many()
            || Bound::PushWindow.is_exceeded(self.beyond_cwnd(), push_window);

        if is_full || self.is_late(now) || self.crawls(now) || self.intake.is_backlogged {
            Mode::BackedUp
        } else {
            Mode::Open
        }
    }

    /// Whether so little is under way that the link can take another offer, or the next part of a
    /// stream.
    fn has_room(&self) -> bool {
        !self.has_too_many() && !Bound::OfferWindow.is_reached(self.beyond_cwnd(), WINDOW)
    }

    /// Whether as many messages are under way as the neighbour has room for after it has asked for
    /// offers (`gossip::room`).
    fn has_too_many(&self) -> bool {
        self.marked_count >= MAX_UNCONFIRMED
    }

    /// The bytes by which a batch of small messages may be longer. On a fast link their receiver is
    /// the limit, and it needs work for as long as its answer may wait for a processor.
    fn batch_room(&self) -> u64 {
        let rate = self.served_rate.rate.saturating_sub(ASSUMED_RATE);
        ((rate as f64 * OFFER_HOLD.as_secs_f64()) as u64).min(PUSH_WINDOW as u64)
    }

    /// Bytes under way beyond those that the length of the link holds.
    fn beyond_cwnd(&self) -> usize {
        usize::try_from(self.under_way().saturating_sub(self.cwnd())).unwrap_or(usize::MAX)
    }

    /// The time from which an offer may be made. An open offer is repeated only after its timeout.
    /// None while the link has no room.
    fn ready_at(&self) -> Option<Time> {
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
    fn load(&self, now: Time, rate: u64) -> Option<Load> {
        // An unanswered offer counts for a moment, because its transfer may begin soon. One to
        // another region does not count: most of those are deferred, so no transfer follows.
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
        Some(Load { bytes: self.shared_part_of(total.bytes, rate), ..total })
    }

    /// How many of the `bytes` that are offered or under way on this link count against
    /// `SHARED_WINDOW`.
    fn shared_part_of(&self, bytes: u64, rate: u64) -> u64 {
        // On a fast link, a batch of small messages is limited by its receiver and not by the
        // uplink.
        if self.is_batch && self.batch_room() > 0 {
            return 0;
        }

        // On a short and thin link, the cwnd shows only the burst that a rate limiter has once let
        // through.
        let is_fast = duration_of(WINDOW as u64, self.served_rate.rate) <= LOCAL;
        if self.is_short() && !is_fast && !self.is_batch {
            return bytes.saturating_sub(self.window.needed_for(rate));
        }

        // Long links share a whole `WINDOW`, because their cwnds grow by the bytes beyond them. So
        // do fast ones, which would otherwise stand idle while one receiver answers. And so do
        // batches.
        bytes.saturating_sub(self.cwnd()) / (WINDOW / SHARED_WINDOW) as u64
    }

    fn is_short(&self) -> bool {
        self.window.round_trip() < LOCAL
    }

    /// The place of this link in the order of offers. If all links took turns, a full uplink would
    /// delay all of them alike. This way it delays the last ones, and they find other sources.
    ///
    /// With `keeps_order`, a link does not come first for having had no offer for long.
    fn rank(&self, now: Time, keeps_order: bool) -> Rank {
        if !keeps_order && self.is_passed_over(now) {
            return Rank::PassedOver(self.last_offer);
        }
        match self.accepts_since {
            Some(since) => Rank::Accepting(since),
            None => Rank::Other(self.last_offer),
        }
    }

    fn is_passed_over(&self, now: Time) -> bool {
        now.since(self.last_offer) > MAX_PASSED_OVER
    }

    /// Bytes a second at which the neighbour takes payloads. None without a recent measurement. The
    /// neighbour reports its rate only once it has fetched messages, so this peer's own measurement
    /// stands in until then.
    fn rate(&self, now: Time) -> Option<u64> {
        let MeasuredRate { rate, at } = if self.is_stream {
            self.window.full_rate?
        } else if self.intake.rate == 0 {
            self.served_rate
        } else {
            MeasuredRate { rate: self.intake.rate, at: self.intake_at }
        };
        (rate > 0 && now.since(at) < RATE_LIFETIME).then_some(rate)
    }

    /// Whether the neighbour's rate is far below the `median` of all neighbours, or a receipt or an
    /// answer takes much longer than that median allows.
    fn is_slow(&self, now: Time, median: u64) -> bool {
        // No link to another region is as fast as a local one.
        let expected = if self.is_far { median.min(ASSUMED_RATE) } else { median };
        let has_low_rate =
            self.rate(now).is_some_and(|rate| rate < expected / u64::from(SLOW_FACTOR));

        let transfer = duration_of(self.under_way(), expected).saturating_mul(SLOW_FACTOR);
        let limit = SILENCE + self.round_trips() + transfer;
        has_low_rate || self.waits_since().is_some_and(|since| now.since(since) > limit)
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

/// The links whose neighbours are much slower than the others, and the rate of those others.
#[derive(Debug)]
pub(crate) struct Pace {
    rate: u64,
    slow: Vec<Conn>,
}

impl Pace {
    pub fn is_slow(&self, conn: Conn) -> bool {
        self.slow.contains(&conn)
    }

    /// The time that this many bytes take to a neighbour that is not slow.
    pub fn duration_of(&self, bytes: usize) -> Duration {
        duration_of(bytes as u64, self.rate)
    }
}

#[derive(Debug)]
enum Sent {
    Bytes(Conn, usize),
    EndOfOffer(Conn),
}

/// Sends the payloads of gossip or of the store, and notes them for [`Uplink::count`]. They are
/// counted when the turn ends, because no receipt could have arrived before.
#[derive(Debug, Default)]
pub(crate) struct Payloads {
    sent: Vec<Sent>,
}

impl Payloads {
    /// Sends a message that has this many bytes of payload.
    pub fn send(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conns: Vec<Conn>,
        message: impl Into<Envelope>,
        bytes: usize,
    ) {
        self.sent.extend(conns.iter().map(|conn| Sent::Bytes(*conn, bytes)));
        turn.send_many(conns, message);
    }

    /// Sends a message of gossip with the writes that its delivery waits for. Without a `past` it
    /// is unordered.
    pub fn send_gossip(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conns: Vec<Conn>,
        gossip: Gossip,
        past: Option<VersionVector>,
    ) {
        let bytes = GOSSIP_BYTES + gossip.payload.len();
        let message = match past {
            Some(past) => Ordered::Gossip(gossip, past),
            None => Ordered::Unordered(gossip),
        };
        self.send(turn, conns, message, bytes);
    }

    /// Ends an offer of writes, whose payloads have been sent.
    pub fn send_end(&mut self, turn: &mut PeerTurn<'_>, conn: Conn) {
        self.sent.push(Sent::EndOfOffer(conn));
        turn.send(conn, Exchange::End);
    }
}

/// The result of [`Uplink::next_offer`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NextOffer {
    /// Over this link, which has room for this many bytes because of its length.
    Now(Traffic, Conn, usize),
    /// Not before this time. None if only a receipt or an answer can make room.
    Wait(Option<Time>),
}

/// A link that could take an offer of this lane now, if the shared window has room.
struct ReadyLink<'a> {
    lane: Traffic,
    conn: Conn,
    link: &'a Outflow,
}

/// The sending sides of all links, which gossip and the store share.
#[derive(Debug, Default)]
pub(crate) struct Uplink {
    links: SortedMap<Conn, Outflow>,
    /// The links whose queues in the host are full, also those without signals.
    congested: Vec<Conn>,
    /// The links that get no offer and no owed payload, so that their round trips can be measured.
    held_back: Vec<Conn>,
    /// Links that need a mark at the end of this turn.
    unmarked: Vec<Conn>,
    /// Bytes a second at which this peer has lately fetched messages.
    own_rate: Option<u64>,
    /// When a neighbour that has had no offer for long next gets one, to show whether it is faster
    /// (a *trial*). None unless this peer is stopping.
    next_trial: Option<Time>,
    /// The lane of the last offer. The two take turns.
    last_lane: Traffic,
    /// Number of offers that have been served since that of a link which was passed over.
    served_in_order: u32,
    last_transfer: Transfer,
}

impl Uplink {
    /// Adds a link over which a signal has arrived.
    pub fn add(&mut self, conn: Conn) {
        self.links.entry(conn).or_default();
    }

    /// Serves one neighbour for as long as it keeps up. At a stop, a second copy of anything would
    /// only take time.
    pub fn prefer_one_neighbour(&mut self, now: Time) {
        self.next_trial = Some(now + TRIAL_INTERVAL);
    }

    fn is_stopping(&self) -> bool {
        self.next_trial.is_some()
    }

    pub fn remove(&mut self, conn: Conn) {
        self.links.remove(&conn);
        self.set_congested(conn, false);
    }

    /// Whether the other side of a link understands signals.
    pub fn has(&self, conn: Conn) -> bool {
        self.links.contains_key(&conn)
    }

    pub fn mode(&self, now: Time, conn: Conn) -> Mode {
        self.links.get(&conn).map_or(Mode::Unpaced, |link| link.mode(now, self.is_congested(conn)))
    }

    pub fn set_round_trip(&mut self, conn: Conn, least: Duration) {
        if let Some(link) = self.links.get_mut(&conn) {
            link.window.set_round_trip(least);
        }
    }

    pub fn set_return_delay(&mut self, conn: Conn, delay: Duration) {
        if let Some(link) = self.links.get_mut(&conn) {
            link.frame.return_delay = delay;
        }
    }

    /// Whether payloads are offered or under way, so that a ping may wait behind them.
    pub fn is_busy(&self) -> bool {
        self.links.keys().any(|conn| self.is_link_busy(*conn))
    }

    /// Bytes that wait for their receipt.
    pub fn under_way(&self, conn: Conn) -> u64 {
        self.links.get(&conn).map_or(0, Outflow::under_way)
    }

    /// Bytes of the next frame of writes. None if another link has taken this one's turn since its
    /// offer.
    pub fn frame_bytes(&self, now: Time, conn: Conn) -> Option<usize> {
        let bytes = self.links.get(&conn).map_or(0, |link| link.frame.bytes()).max(LARGE);
        (!self.awaits_turn(now, Traffic::Writes, conn)).then_some(bytes)
    }

    /// Whether a link has had no offer lately.
    pub fn is_passed_over(&self, now: Time, conn: Conn) -> bool {
        self.links.get(&conn).is_some_and(|link| link.is_passed_over(now))
    }

    pub fn is_link_busy(&self, conn: Conn) -> bool {
        self.links.get(&conn).is_some_and(|link| link.under_way() > 0 || link.offer.is_some())
    }

    /// Sets the links that get no offer and no owed payload, so that their round trips can be
    /// measured.
    pub fn hold_back(&mut self, conns: Vec<Conn>) {
        self.held_back = conns;
    }

    fn is_open(&self, conn: Conn) -> bool {
        !self.is_congested(conn) && !self.held_back.contains(&conn)
    }

    /// The time that every wait for this neighbour has to allow for its distance.
    pub fn round_trips(&self, conn: Conn) -> Duration {
        self.links.get(&conn).map_or(Duration::ZERO, Outflow::round_trips)
    }

    pub fn set_congested(&mut self, conn: Conn, is_congested: bool) {
        self.congested.retain(|other| *other != conn);
        if is_congested {
            self.congested.push(conn);
        }
    }

    pub fn congested(&self) -> &[Conn] {
        &self.congested
    }

    pub fn is_congested(&self, conn: Conn) -> bool {
        self.congested.contains(&conn)
    }

    /// Sets the links that lead to other regions.
    pub fn set_far(&mut self, far: &[Conn]) {
        for (conn, link) in &mut self.links {
            link.is_far = far.contains(conn);
        }
    }

    pub fn is_far(&self, conn: Conn) -> bool {
        self.links.get(&conn).is_some_and(|link| link.is_far)
    }

    pub(crate) fn offer_room(&self, conn: Conn) -> OfferRoom {
        let Some(link) = self.links.get(&conn) else { return OfferRoom::default() };
        OfferRoom { bytes: link.offer_room() as usize, extra_for_small: link.batch_room() as usize }
    }

    /// Takes some of the room that a link reserves for unordered messages, however full its window
    /// is. Returns false if that room is used up.
    pub fn reserve_passing(&mut self, conn: Conn, bytes: usize) -> bool {
        let Some(link) = self.links.get_mut(&conn) else { return false };
        let has_room = link.passed < WINDOW;
        if has_room {
            link.passed += bytes;
        }
        has_room
    }

    /// The round trip of a link without its queues.
    pub fn distance(&self, conn: Conn) -> Duration {
        self.links.get(&conn).map_or(Duration::ZERO, |link| link.window.round_trip())
    }

    pub fn longest_round_trip(&self) -> Duration {
        self.links.values().map(|link| link.window.round_trip()).max().unwrap_or_default()
    }

    pub fn set_stream(&mut self, conn: Conn, is_stream: bool) {
        if let Some(link) = self.links.get_mut(&conn) {
            link.is_stream = is_stream;
        }
    }

    pub fn is_stream(&self, conn: Conn) -> bool {
        self.links.get(&conn).is_some_and(|link| link.is_stream)
    }

    /// Whether a link has room for the next part of a stream.
    pub fn can_stream(&self, conn: Conn) -> bool {
        self.is_open(conn) && self.links.get(&conn).is_some_and(Outflow::has_room)
    }

    /// Whether the window of a link has room for this many further bytes.
    pub fn has_room_for(&self, conn: Conn, bytes: usize) -> bool {
        let Some(link) = self.links.get(&conn) else { return false };
        let unconfirmed = link.sent - link.confirmed;
        self.is_open(conn) && unconfirmed + bytes as u64 <= link.cwnd()
    }

    /// Whether the neighbour has to choose the messages that it takes, or may be about to request
    /// some.
    pub fn needs_offers(&self, now: Time, conn: Conn) -> bool {
        self.links.get(&conn).is_some_and(|link| {
            link.intake.is_backlogged || link.offer.is_some() || link.crawls(now)
        })
    }

    /// Counts a part of a stream, and sends its mark.
    pub fn end_part(&mut self, turn: &mut PeerTurn<'_>, payloads: &mut Payloads) {
        self.count(turn.now, payloads);
        self.send_marks(turn);
    }

    pub fn set_own_rate(&mut self, rate: u64) {
        self.own_rate = Some(rate);
    }

    pub fn set_intake(&mut self, now: Time, conn: Conn, intake: Intake) {
        if let Some(link) = self.links.get_mut(&conn) {
            link.intake = intake;
            link.intake_at = now;
        }
    }

    /// Counts the payloads that gossip or the store has sent in this turn.
    pub fn count(&mut self, now: Time, payloads: &mut Payloads) {
        for sent in payloads.sent.drain(..) {
            match sent {
                Sent::Bytes(conn, bytes) => self.count_sent(now, conn, bytes),
                Sent::EndOfOffer(conn) => self.serve_offer(now, Traffic::Writes, conn, None),
            }
        }
    }

    fn count_sent(&mut self, now: Time, conn: Conn, bytes: usize) {
        let Some(link) = self.links.get_mut(&conn) else { return };
        link.sent += bytes as u64;
        link.unmarked_count += 1;

        // Each receipt costs a packet, so a mark follows the last one closely only after many
        // bytes.
        let least =
            if now.since(link.last_mark) < MAX_DELAY { EARLY_MARK_BYTES } else { MARK_BYTES };
        if link.sent - link.marked >= least {
            self.unmarked.push(conn);
        }
    }

    /// Ends a turn with the marks that are due. A mark follows payloads, and requests a receipt for
    /// them.
    pub fn send_marks(&mut self, turn: &mut PeerTurn<'_>) {
        for conn in self.unmarked.drain(..) {
            let Some(link) = self.links.get_mut(&conn) else { continue };
            let offered_in = link.served_in.take();
            let wants_receipt = std::mem::take(&mut link.wants_receipt);

            // A served offer is followed by a mark even if no payload was sent, because that ends
            // the neighbour's wait. Such a mark repeats the last serial.
            if wants_receipt || link.sent > link.marked {
                link.add_mark(turn.now, offered_in);
            } else if offered_in.is_none() {
                continue;
            }

            link.marked = link.sent;
            link.last_mark = turn.now;
            turn.send(conn, mark_of(link));
        }
    }

    /// Repeats the marks whose receipts are long overdue, or whose neighbours may take pushes
    /// again.
    pub fn repeat_marks(&mut self, turn: &mut PeerTurn<'_>) {
        for (conn, link) in &self.links {
            let waits = !link.marks.is_empty() || link.intake.is_backlogged;
            if waits && turn.now.since(link.last_mark) > SILENCE {
                turn.send(*conn, mark_of(link));
            }
        }
    }

    /// Requests a receipt for all that was sent over a link.
    pub fn request_receipt(&mut self, turn: &mut PeerTurn<'_>, conn: Conn) {
        if let Some(link) = self.links.get_mut(&conn) {
            link.wants_receipt = true;
            self.unmarked.push(conn);
            self.send_marks(turn);
        }
    }

    /// Whether a mark waits for its receipt.
    pub fn awaits_receipt(&self, conn: Conn) -> bool {
        self.links.get(&conn).is_some_and(|link| !link.marks.is_empty())
    }

    /// Handles a neighbour's receipt for a *mark*, the signal that this peer sends behind payloads.
    /// The payloads up to the mark with this serial have arrived, and no longer count as under way.
    /// The time that they took updates the link's rate, its window and the size of its frames.
    pub fn confirm(&mut self, now: Time, conn: Conn, serial: u64) {
        let is_choked = self.is_choked(now);
        let Some(link) = self.links.get_mut(&conn) else { return };

        while let Some(mark) = link.marks.front().copied()
            && mark.serial <= serial
        {
            // The link was busy with earlier payloads until their receipt.
            let began = mark.at.max(link.last_receipt);
            let bytes = mark.total - link.confirmed;
            let rate = rate_of(bytes, now.since(began));
            let was_late = now.since(mark.at) > MAX_DELAY + link.round_trips();
            link.frame.confirm(bytes, now.since(began), was_late);

            // Only a long transfer shows the rate. A rate limiter may let a short one through at
            // once.
            let was_offered = mark.offered_in.is_some();
            if was_offered {
                self.last_transfer =
                    Transfer { ended: now, took: now.since(began + link.window.round_trip()) };
                if bytes >= LONG_TRANSFER {
                    link.served_rate = MeasuredRate { rate, at: now };
                }
            }

            // A link *crawls* if it takes seconds for a few kilobytes, and then gets no pushes. A
            // prompt receipt or a fair rate ends that. If most links crawl (`is_choked`), they also
            // take turns, with one transfer at a time.
            if !was_late || rate >= LARGE as u64 {
                link.crawls_until = now;
            } else if now.since(mark.at) > SILENCE + link.round_trips() {
                link.crawls_until = now + RATE_LIFETIME;
                // The neighbour may only have paused during these pushes. So a further mark is
                // sent: a prompt receipt for it ends the crawling, and the wait for a turn.
                if is_choked && bytes > 0 && !was_offered {
                    link.wants_receipt = true;
                    self.unmarked.push(conn);
                }
            }

            link.marks.pop_front();
            link.confirmed = mark.total;
            link.marked_count -= mark.count;
            link.last_receipt = now;
            link.was_late = Some(was_late);
            link.window.confirm(now, link.confirmed, was_late);

            // Each receipt renews the bytes with which unordered messages may pass the link's
            // queue.
            link.passed = 0;
        }
    }

    pub(crate) fn last_transfer(&self) -> Transfer {
        self.last_transfer
    }

    /// Records an offer of this many bytes, which the caller sends. It stays open until the
    /// neighbour answers. `lane` is whether it offers messages or writes, which alternate.
    /// `is_batch` if the bytes are those of small messages.
    pub fn begin_offer(
        &mut self,
        turn: &mut PeerTurn<'_>,
        lane: Traffic,
        conn: Conn,
        bytes: usize,
        is_batch: bool,
    ) {
        let now = turn.now;
        self.last_lane = lane;
        let Some(link) = self.links.get_mut(&conn) else { return };

        // An offer that is still open has timed out, and this one repeats it. The wait counts from
        // the first one.
        if link.offer.is_some() {
            turn.timed_out("answer to an offer");
        }
        let since = link.offer.map_or(now, |offer| offer.since);
        link.offer = Some(OpenOffer { bytes: bytes as u64, since });
        link.is_batch = is_batch;

        // A link that has had no offer for long may jump the order of offers only now and then. So
        // it is noted whether this is such a link.
        link.was_passed_over = link.is_passed_over(now);
        link.last_offer = now;

        // A stopping peer serves one neighbour. But at intervals another one gets an offer, to show
        // whether it is faster (a *trial*). If a trial was due, this offer counts as it.
        if self.next_trial.is_some_and(|at| at <= now) {
            self.next_trial = Some(now + TRIAL_INTERVAL);
        }
    }

    /// Ends an offer that was not accepted.
    pub fn end_offer(&mut self, now: Time, conn: Conn) {
        if let Some(link) = self.links.get_mut(&conn) {
            link.end_offer(now);
            link.accepts_since = None;
            if link.wants_receipt {
                self.unmarked.push(conn);
            }
        }
    }

    /// Ends an offer whose payloads are sent in this turn. `serial` is that of the answer, if it
    /// has one.
    pub fn serve_offer(&mut self, now: Time, lane: Traffic, conn: Conn, serial: Option<u64>) {
        let Some(link) = self.links.get_mut(&conn) else { return };
        link.end_offer(now);

        // These decide the order of the next offers (`rank`).
        link.accepts_since.get_or_insert(link.last_offer);
        self.served_in_order =
            if link.was_passed_over { 0 } else { self.served_in_order.saturating_add(1) };

        // The mark at the end of this turn shows the neighbour that its answer is served.
        link.served_in = Some(lane);
        link.served = serial.unwrap_or(link.served);
        self.unmarked.push(conn);
    }

    /// Compares the neighbours: finds their median rate, and those that are much slower.
    pub fn pace(&self, now: Time) -> Pace {
        let reported = self.links.values().filter_map(|link| link.rate(now));
        let mut rates: Vec<u64> = reported.chain(self.own_rate).collect();
        rates.sort_unstable();
        let rate = rates.get(rates.len() / 2).copied().unwrap_or(ASSUMED_RATE);

        let slow = self.links.iter().filter(|(_, link)| link.is_slow(now, rate));
        let mut slow: Vec<Conn> = slow.map(|(conn, _)| *conn).collect();

        // If most neighbours seem slow, the cause is at this peer.
        if 2 * slow.len() > self.links.len() {
            slow.clear();
        }

        Pace { rate, slow }
    }

    /// Whether most links crawl, so that the cause is at this peer.
    fn is_choked(&self, now: Time) -> bool {
        2 * self.links.values().filter(|link| link.crawls(now)).count() > self.links.len()
    }

    /// Whether a link has to wait for the end of a transfer. The crawling links of a choked peer
    /// take turns. Otherwise each would carry the same payloads, and this peer's requests would
    /// wait behind them all. Each lane has its own turns, because the first answer takes the turn,
    /// and that could always be one of the other lane.
    ///
    /// A turn has a time limit, because its link may be dead. A stop has its own order
    /// (`prefer_one_neighbour`).
    pub fn awaits_turn(&self, now: Time, lane: Traffic, conn: Conn) -> bool {
        let crawls = self.links.get(&conn).is_some_and(|link| link.crawls(now));
        if !crawls || self.is_stopping() || !self.is_choked(now) {
            return false;
        }

        // The turn belongs to a crawling link whose offered payloads of this lane wait for their
        // receipt.
        let crawling = self.links.values().filter(|link| link.crawls(now));
        crawling.flat_map(|link| &link.marks).any(|mark| {
            mark.offered_in == Some(lane) && mark.count > 0 && now < mark.at + RATE_LIFETIME
        })
    }

    /// Chooses the link for the next offer, or finds the time at which there may be room for one.
    /// The candidates are the links for which payloads are queued. Each comes with its *lane*
    /// (messages or writes), and the time before which it gets no offer.
    pub fn next_offer(
        &self,
        now: Time,
        candidates: impl Iterator<Item = (Traffic, Conn, Time)>,
    ) -> NextOffer {
        // Find the candidates whose own link is ready. `later` is the first time at which the
        // choice may change.
        let mut ready = Vec::new();
        let mut later = None;
        for (lane, conn, not_before) in candidates.filter(|(_, conn, _)| self.is_open(*conn)) {
            let Some(link) = self.links.get(&conn) else { continue };
            let Some(ready_at) = link.ready_at().map(|at| at.max(not_before)) else { continue };
            if self.awaits_turn(now, lane, conn) {
                // Most links are very slow, so they take turns, and one is being served. Check
                // again later.
                keep_earlier(&mut later, now + SILENCE);
            } else if ready_at <= now {
                ready.push(ReadyLink { lane, conn, link });
            } else {
                keep_earlier(&mut later, ready_at);
            }
        }
        if ready.is_empty() {
            return NextOffer::Wait(later);
        }

        self.retain_within_shared_window(now, &mut ready, &mut later);

        // Messages and writes alternate. Within a lane, neighbours that accept offers come first.
        // So that no link starves, one that has had no offer for long may jump that order: after
        // every few served offers, or at the time of `next_trial` if this peer is stopping.
        let keeps_order = match self.next_trial {
            Some(trial) => now < trial,
            None => self.served_in_order < SERVED_IN_ORDER,
        };
        let first = ready
            .into_iter()
            .min_by_key(|ready| (ready.lane == self.last_lane, ready.link.rank(now, keeps_order)));
        match first {
            Some(ReadyLink { lane, conn, link }) => {
                NextOffer::Now(lane, conn, usize::try_from(link.offer_room()).unwrap_or(0))
            }
            None => NextOffer::Wait(later),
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
        later: &mut Option<Time>,
    ) {
        let pace = self.pace(now);
        let mut has_room_at = |rate| self.has_shared_room(now, &pace, rate, later);
        let slow = |rate| rate / u64::from(SLOW_FACTOR);

        let [for_late, for_unmeasured, for_prompt] = if self.is_stopping() {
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

        // Slow neighbours need no share of the window, because they leave most of the uplink
        // unused.
        ready.retain(|ready| {
            let has_room = match ready.link.was_late {
                Some(true) => for_late,
                None => for_unmeasured,
                Some(false) => for_prompt,
            };
            has_room || pace.is_slow(ready.conn)
        });
    }

    /// Whether the window that all links share has room for an offer, if transfers are expected to
    /// reach this rate. Slow neighbours take no share of it. `later` is lowered to the time at
    /// which some load ends.
    fn has_shared_room(&self, now: Time, pace: &Pace, rate: u64, later: &mut Option<Time>) -> bool {
        let counted = self.links.iter().filter(|(conn, _)| !pace.is_slow(**conn));
        let mut bytes = 0;
        for load in counted.filter_map(|(_, link)| link.load(now, rate)) {
            bytes += load.bytes;
            keep_earlier(later, load.until);
        }
        !Bound::OfferWindow.is_reached(bytes as usize, SHARED_WINDOW)
    }
}

fn keep_earlier(earliest: &mut Option<Time>, at: Time) {
    *earliest = Some(earliest.map_or(at, |earliest| earliest.min(at)));
}

fn mark_of(link: &Outflow) -> Signal {
    Signal::Mark { serial: link.serial, served: link.served }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_neighbour_that_has_paused_does_not_wait_for_the_turn_of_a_dead_link() {
        let (mut uplink, paused, dead) = (Uplink::default(), 1, 2);
        let turn =
            &mut PeerTurn { now: Time::from_millis(1_000), ahead: 0, effects: &mut Vec::new() };
        for conn in [paused, dead] {
            uplink.add(conn);
            uplink.begin_offer(turn, Traffic::Writes, conn, LARGE, false);
        }
        let sent = vec![Sent::Bytes(dead, LARGE), Sent::EndOfOffer(dead)];
        uplink.end_part(turn, &mut Payloads { sent });
        turn.now = turn.now + 2 * SILENCE;
        uplink.end_part(turn, &mut Payloads { sent: vec![Sent::EndOfOffer(paused)] });
        assert!(uplink.awaits_turn(turn.now, Traffic::Writes, paused));
        assert!(!uplink.awaits_turn(turn.now, Traffic::Messages, paused));
        assert!(!uplink.awaits_turn(turn.now + (RATE_LIFETIME - SILENCE), Traffic::Writes, paused));
        uplink.confirm(turn.now, paused, 1);
        assert!(!uplink.awaits_turn(turn.now, Traffic::Writes, paused));
        assert_eq!(uplink.mode(turn.now, paused), Mode::Open);
    }

    #[test]
    fn a_neighbour_that_has_paused_during_a_push_is_pushed_to_again_at_once() {
        let (mut uplink, paused, slow) = (Uplink::default(), 1, 2);
        let turn =
            &mut PeerTurn { now: Time::from_millis(1_000), ahead: 0, effects: &mut Vec::new() };
        for conn in [paused, slow] {
            uplink.add(conn);
            let sent = vec![Sent::Bytes(conn, MARK_BYTES as usize)];
            uplink.end_part(turn, &mut Payloads { sent });
        }
        turn.now = turn.now + 4 * SILENCE;
        for serial in [1, 2] {
            assert_eq!(uplink.mode(turn.now, paused), Mode::BackedUp);
            uplink.confirm(turn.now, paused, serial);
            uplink.send_marks(turn);
        }
        assert_eq!(uplink.mode(turn.now, paused), Mode::Open);
    }

    #[test]
    fn one_large_payload_fills_the_shared_window_only_on_a_thin_link() {
        let now = Time::from_millis(1_000);
        for (rate, fills) in [(0, true), (ASSUMED_RATE, true), (10 * ASSUMED_RATE, false)] {
            let link = Outflow {
                offer: Some(OpenOffer { bytes: 16_000, since: now }),
                served_rate: MeasuredRate { rate, at: now },
                ..Outflow::default()
            };
            let load = link.load(now, rate).unwrap().bytes;
            assert_eq!(load >= SHARED_WINDOW as u64, fills, "{rate} bytes a second");
            let of_batch = Outflow { is_batch: true, ..link }.load(now, rate).unwrap().bytes;
            assert!(of_batch < SHARED_WINDOW as u64);
        }
    }
}
