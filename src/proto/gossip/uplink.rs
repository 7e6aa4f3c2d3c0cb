//! This peer's outgoing links: the payloads under way on each, its rate and round trip, and the neighbour that gets the
//! next offer.
//!
//! A socket accepts megabytes before its link has carried them. So payloads are followed by a
//! `Signal::Mark`, and count as under way until its receipt arrives. Gossip and the store make an offer
//! only while little is under way. A large payload thus goes to one neighbour after another at the full
//! rate, and each passes it on meanwhile (docs/design/slow-links.md).
//!
//! That needs a neighbour which understands signals. Of other links, only their congestion is known here.

use std::collections::VecDeque;
use std::time::Duration;

use super::list::MAX_MESSAGES_OF_PEER;
use super::window::{FrameSize, MAX_CWND, Window, rate_of};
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

/// Approximate bytes of a gossip message without its payload and its signature.
pub(super) const GOSSIP_BYTES: usize = 40;
/// Bytes from which a payload is offered and not pushed. An offer costs a round trip and some hundred
/// bytes.
pub(crate) const LARGE: usize = 8 << 10;
/// Bytes under way on one link below which it gets another offer. They fill a local link.
pub(super) const WINDOW: usize = 32 << 10;
/// Bytes of offered payloads under way on all links below which another offer is made. So one large payload is enough,
/// and its receiver passes it on before a second copy can fill the uplink.
const SHARED_WINDOW: usize = LARGE;
/// Bytes from which a transfer shows the rate of its link. A rate limiter may let fewer through at once.
pub(super) const LONG_TRANSFER: u64 = 24 << 10;
/// Bytes under way on one link above which nothing more is pushed over it. A link gets that many only once it has
/// carried them in a moment (`FrameSize`), because no unordered message can pass what is in a socket.
const PUSH_WINDOW: usize = 256 << 10;
/// Delay of a receipt or an answer, beyond the round trips, after which nothing more is pushed.
pub(crate) const MAX_DELAY: Duration = Duration::from_millis(100);
/// Number of round trips that are added to each wait.
const ROUND_TRIPS: u32 = 4;
/// Pushed bytes after which a mark follows, if `MAX_DELAY` has passed since the last mark. Each receipt costs a packet.
const MARK_BYTES: u64 = 16 << 10;
/// Pushed bytes after which a mark follows before `MAX_DELAY` has passed.
const EARLY_MARK_BYTES: u64 = 64 << 10;
/// Time for which an unanswered offer keeps its share of the window.
const OFFER_HOLD: Duration = Duration::from_millis(50);
/// Time without an offer after which a link comes before those that accept every offer.
const MAX_PASSED_OVER: Duration = Duration::from_millis(500);
/// Number of offers that are served in their order between two of such a link. On a slow uplink one transfer takes as
/// long as `MAX_PASSED_OVER`, so all links would take turns otherwise.
const SERVED_IN_ORDER: u32 = 3;
/// Time without an offer after which a link comes first during a stop, for one link at a time.
const TRIAL_INTERVAL: Duration = Duration::from_secs(4);
/// Time after which an unanswered offer is repeated.
const OFFER_TIMEOUT: Duration = Duration::from_secs(2);
/// Bytes a second that are assumed until a rate is measured: 10 Mbit/s.
const ASSUMED_RATE: u64 = 1_250_000;
/// Time for which a measured rate or delay of a link counts.
const RATE_LIFETIME: Duration = Duration::from_secs(10);
/// A neighbour is slow if the median rate is more than this many times its own.
pub(crate) const SLOW_FACTOR: u32 = 4;
/// Time without a receipt or an answer after which a neighbour is slow, in addition to `SLOW_FACTOR`
/// times the duration of its transfer.
pub(super) const SILENCE: Duration = Duration::from_secs(1);

/// How a new payload goes over a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// The other side has sent no signal, so it takes no offers. All payloads are pushed.
    Unpaced,
    /// Small payloads are pushed. Large ones are offered, or streamed if the neighbour has requested that.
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
    /// Bytes of the offer that waits for its answer, and the time at which it was first made.
    offer: Option<(u64, Time)>,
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
    /// Whether the neighbour wants large payloads without offers (`crossing`).
    is_stream: bool,
    /// The last report of the neighbour, and its time.
    intake: (Intake, Time),
    /// Bytes a second of the last long transfer that the neighbour has accepted, and its end.
    served_rate: (u64, Time),
}

impl Outflow {
    fn round_trips(&self) -> Duration {
        self.window.round_trip().saturating_mul(ROUND_TRIPS)
    }

    fn cwnd(&self) -> u64 {
        self.window.cwnd()
    }

    /// The bytes by which an offer may be longer. One that the tree makes needless has to keep up with
    /// the tree, although its own link carries nothing.
    fn offer_room(&self) -> u64 {
        if self.is_far && !self.is_stream { MAX_CWND } else { self.cwnd() }
    }

    fn under_way(&self) -> u64 {
        self.marked - self.confirmed
    }

    /// The time since which a receipt or an answer is awaited.
    fn waits_since(&self) -> Option<Time> {
        let receipt = self.marks.front().map(|mark| mark.at.max(self.last_receipt));
        receipt.into_iter().chain(self.offer.map(|(_, at)| at)).min()
    }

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

    /// Whether the link takes seconds for a few kilobytes, or did so lately. It then gets only offers: it would take a
    /// minute for its window, and most of that would be copies of what the neighbour has by then.
    fn crawls(&self, now: Time) -> bool {
        now < self.crawls_until || self.is_overdue(now)
    }

    /// An overdue answer may come from a neighbour that has only paused, which a prompt receipt then shows.
    fn end_offer(&mut self, now: Time) {
        if self.is_overdue(now) {
            (self.crawls_until, self.wants_receipt) = (now + RATE_LIFETIME, true);
        }
        self.offer = None;
    }

    fn mode(&self, now: Time, is_congested: bool) -> Mode {
        let is_full = is_congested
            || self.has_too_many()
            || Bound::PushWindow
                .is_exceeded(self.beyond_cwnd(), self.frame.bytes().clamp(WINDOW, PUSH_WINDOW));
        match is_full || self.is_late(now) || self.crawls(now) || self.intake.0.is_backlogged {
            true => Mode::BackedUp,
            false => Mode::Open,
        }
    }

    fn has_room(&self) -> bool {
        !self.has_too_many() && !Bound::OfferWindow.is_reached(self.beyond_cwnd(), WINDOW)
    }

    /// Whether as many messages are under way as the neighbour has room for after it has asked for offers (`room`).
    fn has_too_many(&self) -> bool {
        self.marked_count >= MAX_MESSAGES_OF_PEER / 4
    }

    /// The bytes by which a batch of small messages may be longer. On a fast link their receiver is the limit, and it needs
    /// work for as long as its answer may wait for a processor.
    fn batch_room(&self) -> u64 {
        let rate = self.served_rate.0.saturating_sub(ASSUMED_RATE);
        ((rate as f64 * OFFER_HOLD.as_secs_f64()) as u64).min(PUSH_WINDOW as u64)
    }

    /// Bytes under way beyond those that the length of the link holds.
    fn beyond_cwnd(&self) -> usize {
        usize::try_from(self.under_way().saturating_sub(self.cwnd())).unwrap_or(usize::MAX)
    }

    /// The time from which an offer may be made. None while the link is in use.
    fn ready_at(&self) -> Option<Time> {
        let timeout = self.offer.map(|_| self.last_offer + OFFER_TIMEOUT + self.round_trips());
        self.has_room().then(|| timeout.unwrap_or_default())
    }

    /// The bytes that this link takes of the window, and until when. A transfer that lasts longer than
    /// at `rate` is limited by its receiver, and leaves the uplink to others.
    fn load(&self, now: Time, rate: u64) -> Option<(u64, Time)> {
        // Most offers to another region are deferred.
        let offer = match self.offer {
            Some((bytes, at)) if !self.is_far => Some((bytes, at + OFFER_HOLD)),
            _ => None,
        };
        let transfer = self.marks.iter().find(|mark| mark.offered_in.is_some()).map(|mark| {
            let expected = duration_of(self.under_way(), rate).mul_f64(1.5);
            (self.under_way(), mark.at.max(self.last_receipt) + expected + OFFER_HOLD)
        });
        let (bytes, until) = [offer, transfer]
            .into_iter()
            .flatten()
            .map(|(bytes, until)| (bytes, until + self.round_trips()))
            .filter(|(_, until)| now < *until)
            .reduce(|one, other| (one.0 + other.0, one.1.min(other.1)))?;
        let is_fast = duration_of(WINDOW as u64, self.served_rate.0) <= LOCAL;
        let load = if self.is_batch && self.batch_room() > 0 {
            0
        } else if self.is_short() && !is_fast && !self.is_batch {
            // On a short and thin link, the cwnd shows only the burst that a rate limiter has once let through.
            bytes.saturating_sub(self.window.needed_for(rate))
        } else {
            // Long links share a whole `WINDOW`, because their cwnds grow by the bytes beyond them. So do fast
            // ones, which would otherwise stand idle while one receiver answers. And so do batches.
            bytes.saturating_sub(self.cwnd()) / (WINDOW / SHARED_WINDOW) as u64
        };
        Some((load, until))
    }

    fn is_short(&self) -> bool {
        self.window.round_trip() < LOCAL
    }

    /// The place of this link in the order of offers. If all links took turns, a full uplink would delay
    /// all of them alike. This way it delays the last ones, and they find other sources.
    fn rank(&self, now: Time, prefers_one: bool) -> (u8, Time) {
        match self.accepts_since {
            _ if !prefers_one && self.is_passed_over(now) => (0, self.last_offer),
            Some(since) => (1, since),
            None => (2, self.last_offer),
        }
    }

    fn is_passed_over(&self, now: Time) -> bool {
        now.since(self.last_offer) > MAX_PASSED_OVER
    }

    /// Bytes a second at which the neighbour takes payloads. It reports that only once it has fetched messages.
    fn rate(&self, now: Time) -> Option<u64> {
        let (rate, at) = if self.is_stream {
            self.window.full_rate?
        } else if self.intake.0.rate == 0 {
            self.served_rate
        } else {
            (self.intake.0.rate, self.intake.1)
        };
        (rate > 0 && now.since(at) < RATE_LIFETIME).then_some(rate)
    }
}

pub(crate) fn duration_of(bytes: u64, rate: u64) -> Duration {
    Duration::from_micros(bytes.saturating_mul(1_000_000) / rate.max(1))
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

/// Sends the payloads of gossip or of the store, and notes them for [`Uplink::count`]. They are counted
/// when the turn ends, because no receipt could have arrived before.
#[derive(Debug, Default)]
pub(crate) struct Payloads(Vec<Sent>);

impl Payloads {
    /// Sends a message that has this many bytes of payload.
    pub fn send(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conns: Vec<Conn>,
        message: impl Into<Envelope>,
        bytes: usize,
    ) {
        self.0.extend(conns.iter().map(|conn| Sent::Bytes(*conn, bytes)));
        turn.send_many(conns, message);
    }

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
        self.0.push(Sent::EndOfOffer(conn));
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

#[derive(Debug, Default)]
pub(crate) struct Uplink {
    links: SortedMap<Conn, Outflow>,
    /// The links whose queues in the host are full, also those without signals.
    congested: Vec<Conn>,
    held_back: Vec<Conn>,
    /// Links that need a mark at the end of this turn.
    unmarked: Vec<Conn>,
    /// Bytes a second at which this peer has lately fetched messages.
    own_rate: Option<u64>,
    /// During a stop: when a neighbour that was passed over may next show whether it is faster.
    next_trial: Option<Time>,
    /// The lane of the last offer. The two take turns.
    last_lane: Traffic,
    /// Number of offers that have been served since that of a link which was passed over.
    served_in_order: u32,
    /// The end of the last transfer of offered payloads, and its duration without the round trip.
    last_transfer: (Time, Duration),
}

impl Uplink {
    /// Adds a link over which a signal has arrived.
    pub fn add(&mut self, conn: Conn) {
        self.links.entry(conn).or_default();
    }

    /// Serves one neighbour for as long as it keeps up. At a stop, a second copy of anything would only take time.
    pub fn prefer_one_neighbour(&mut self, now: Time) {
        self.next_trial = Some(now + TRIAL_INTERVAL);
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

    /// Bytes of the next frame of writes. None if another link has taken this one's turn since its offer.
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

    /// Sets the links that get no offer and no owed payload, so that their round trips can be measured.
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
        self.links.iter_mut().for_each(|(conn, link)| link.is_far = far.contains(conn));
    }

    pub fn is_far(&self, conn: Conn) -> bool {
        self.links.get(&conn).is_some_and(|link| link.is_far)
    }

    /// The bytes by which an offer over a link may be longer, and the further bytes for small messages.
    pub fn offer_room(&self, conn: Conn) -> (usize, usize) {
        self.links
            .get(&conn)
            .map_or((0, 0), |link| (link.offer_room() as usize, link.batch_room() as usize))
    }

    /// Takes some of the room that a link reserves for unordered messages, however full its window is.
    pub fn reserve_passing(&mut self, conn: Conn, bytes: usize) -> bool {
        let link = self.links.get_mut(&conn).filter(|link| link.passed < WINDOW);
        link.map(|link| link.passed += bytes).is_some()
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
        let fits = |link: &Outflow| link.sent - link.confirmed + bytes as u64 <= link.cwnd();
        self.is_open(conn) && self.links.get(&conn).is_some_and(fits)
    }

    /// Whether the neighbour has to choose the messages that it takes, or may be about to request some.
    pub fn needs_offers(&self, now: Time, conn: Conn) -> bool {
        self.links.get(&conn).is_some_and(|link| {
            link.intake.0.is_backlogged || link.offer.is_some() || link.crawls(now)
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
            link.intake = (intake, now);
        }
    }

    /// Counts the payloads that a part has sent in this turn.
    pub fn count(&mut self, now: Time, payloads: &mut Payloads) {
        for sent in payloads.0.drain(..) {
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
        let least =
            if now.since(link.last_mark) < MAX_DELAY { EARLY_MARK_BYTES } else { MARK_BYTES };
        if link.sent - link.marked >= least {
            self.unmarked.push(conn);
        }
    }

    /// Ends a turn with the marks that are due.
    pub fn send_marks(&mut self, turn: &mut PeerTurn<'_>) {
        for conn in self.unmarked.drain(..) {
            let Some(link) = self.links.get_mut(&conn) else { continue };
            let offered_in = link.served_in.take();
            if std::mem::take(&mut link.wants_receipt) || link.sent > link.marked {
                if link.marks.is_empty() {
                    link.window.begin(turn.now, link.confirmed);
                }
                link.serial += 1;
                let (serial, total) = (link.serial, link.sent);
                let count = std::mem::take(&mut link.unmarked_count);
                link.marked_count += count;
                link.marks.push_back(Mark { serial, total, count, at: turn.now, offered_in });
            } else if offered_in.is_none() {
                continue;
            }
            (link.marked, link.last_mark) = (link.sent, turn.now);
            turn.send(conn, mark_of(link));
        }
    }

    /// Repeats the marks whose receipts are long overdue, or whose neighbours may take pushes again.
    pub fn repeat_marks(&mut self, turn: &mut PeerTurn<'_>) {
        for (conn, link) in &self.links {
            let waits = !link.marks.is_empty() || link.intake.0.is_backlogged;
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

    /// Handles a receipt.
    pub fn confirm(&mut self, now: Time, conn: Conn, serial: u64) {
        let is_choked = self.is_choked(now);
        let Some(link) = self.links.get_mut(&conn) else { return };
        while let Some(mark) = link.marks.front().filter(|mark| mark.serial <= serial) {
            let was_late = now.since(mark.at) > MAX_DELAY + link.round_trips();
            let (bytes, since) = (mark.total - link.confirmed, mark.at.max(link.last_receipt));
            if mark.offered_in.is_some() {
                self.last_transfer = (now, now.since(since + link.window.round_trip()));
            }
            link.frame.confirm(bytes, now.since(since), was_late);
            if !was_late || rate_of(bytes, now.since(since)) >= LARGE as u64 {
                link.crawls_until = now;
            } else if now.since(mark.at) > SILENCE + link.round_trips() {
                link.crawls_until = now + RATE_LIFETIME;
                // The neighbour may only have paused. A prompt receipt then spares it the wait for a turn.
                if is_choked && bytes > 0 && mark.offered_in.is_none() {
                    link.wants_receipt = true;
                    self.unmarked.push(conn);
                }
            }
            if mark.offered_in.is_some() && bytes >= LONG_TRANSFER {
                link.served_rate = (rate_of(bytes, now.since(since)), now);
            }
            (link.confirmed, link.last_receipt, link.was_late) = (mark.total, now, Some(was_late));
            (link.marked_count, link.passed) = (link.marked_count - mark.count, 0);
            link.marks.pop_front();
            link.window.confirm(now, link.confirmed, was_late);
        }
    }

    pub fn last_transfer(&self) -> (Time, Duration) {
        self.last_transfer
    }

    /// Records an offer of this many bytes. `is_batch` if they are those of small messages.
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
        if let Some(link) = self.links.get_mut(&conn) {
            if link.offer.is_some() {
                turn.timed_out("answer to an offer");
            }
            link.offer = Some((bytes as u64, link.offer.map_or(now, |(_, first)| first)));
            link.is_batch = is_batch;
            (link.was_passed_over, link.last_offer) = (link.is_passed_over(now), now);
            self.next_trial
                .iter_mut()
                .filter(|at| **at <= now)
                .for_each(|at| *at = now + TRIAL_INTERVAL);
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

    /// Ends an offer whose payloads are sent in this turn. `serial` is that of the answer, if it has one.
    pub fn serve_offer(&mut self, now: Time, lane: Traffic, conn: Conn, serial: Option<u64>) {
        if let Some(link) = self.links.get_mut(&conn) {
            link.end_offer(now);
            link.served_in = Some(lane);
            self.served_in_order =
                if link.was_passed_over { 0 } else { self.served_in_order.saturating_add(1) };
            link.accepts_since.get_or_insert(link.last_offer);
            link.served = serial.unwrap_or(link.served);
            self.unmarked.push(conn);
        }
    }

    /// Compares the neighbours. If most of them seem slow, the cause is at this peer, and none is slow.
    pub fn pace(&self, now: Time) -> Pace {
        let reported = self.links.values().filter_map(|link| link.rate(now));
        let mut rates: Vec<u64> = reported.chain(self.own_rate).collect();
        rates.sort_unstable();
        let rate = rates.get(rates.len() / 2).copied().unwrap_or(ASSUMED_RATE);
        let is_slow = |link: &Outflow| {
            // No link to another region is as fast as a local one.
            let rate = if link.is_far { rate.min(ASSUMED_RATE) } else { rate };
            let transfer = duration_of(link.under_way(), rate).saturating_mul(SLOW_FACTOR);
            let limit = SILENCE + link.round_trips() + transfer;
            link.rate(now).is_some_and(|own| own < rate / u64::from(SLOW_FACTOR))
                || link.waits_since().is_some_and(|since| now.since(since) > limit)
        };
        let slow = self.links.iter().filter(|(_, link)| is_slow(link)).map(|(conn, _)| *conn);
        let slow = Some(slow.collect::<Vec<_>>()).filter(|slow| 2 * slow.len() <= self.links.len());
        Pace { rate, slow: slow.unwrap_or_default() }
    }

    /// Whether most links crawl, so that the cause is at this peer.
    fn is_choked(&self, now: Time) -> bool {
        2 * self.links.values().filter(|link| link.crawls(now)).count() > self.links.len()
    }

    /// Whether a link has to wait for the end of a transfer. The crawling links of a choked peer take turns. Otherwise
    /// each would carry the same payloads, and this peer's requests would wait behind them all. Each lane has its own
    /// turns, because the first answer takes the turn, and that could always be one of the other lane.
    ///
    /// A turn has a time limit, because its link may be dead. A stop has its own order (`prefer_one_neighbour`).
    pub fn awaits_turn(&self, now: Time, lane: Traffic, conn: Conn) -> bool {
        let is_turn = |mark: &Mark| {
            mark.offered_in == Some(lane) && mark.count > 0 && now < mark.at + RATE_LIFETIME
        };
        self.links.get(&conn).is_some_and(|link| link.crawls(now))
            && self.next_trial.is_none()
            && self.is_choked(now)
            && self.links.values().any(|link| link.crawls(now) && link.marks.iter().any(is_turn))
    }

    /// Chooses the link for the next offer. Each candidate comes with the time before which it gets none.
    /// Slow neighbours take no share of the window, because they leave most of the uplink unused.
    pub fn next_offer(
        &self,
        now: Time,
        candidates: impl Iterator<Item = (Traffic, Conn, Time)>,
    ) -> NextOffer {
        let (mut ready, mut later) = (Vec::new(), None::<Time>);
        let mut wake = |at: Time| later = Some(later.map_or(at, |later| later.min(at)));
        for (lane, conn, not_before) in candidates.filter(|(_, conn, _)| self.is_open(*conn)) {
            let Some(link) = self.links.get(&conn) else { continue };
            match link.ready_at().map(|at| at.max(not_before)) {
                Some(_) if self.awaits_turn(now, lane, conn) => wake(now + SILENCE),
                Some(at) if at <= now => ready.push((lane, conn, link)),
                Some(at) => wake(at),
                None => {}
            }
        }
        if ready.is_empty() {
            return NextOffer::Wait(later);
        }
        let pace = self.pace(now);
        let mut has_room = |rate| {
            let counted = self.links.iter().filter(|(conn, _)| !pace.is_slow(**conn));
            let loads = counted.filter_map(|(_, link)| link.load(now, rate));
            let load: u64 = loads.inspect(|(_, until)| wake(*until)).map(|(bytes, _)| bytes).sum();
            !Bound::OfferWindow.is_reached(load as usize, SHARED_WINDOW)
        };
        // The median may be that of a limping neighbour, because only long transfers show a rate. So a link whose own
        // receipts were not late waits for the others no longer than they would take at the assumed rate.
        let slow = |rate| rate / u64::from(SLOW_FACTOR);
        let [for_late, for_unused, for_prompt] = match self.next_trial {
            Some(_) => [has_room(slow(pace.rate)); 3],
            None => {
                [0, slow(ASSUMED_RATE), ASSUMED_RATE].map(|least| has_room(pace.rate.max(least)))
            }
        };
        ready.retain(|(_, conn, link)| match link.was_late {
            _ if pace.is_slow(*conn) => true,
            Some(true) => for_late,
            None => for_unused,
            Some(false) => for_prompt,
        });
        let prefers_one =
            self.next_trial.map_or(self.served_in_order < SERVED_IN_ORDER, |at| now < at);
        let place = |(lane, _, link): &(Traffic, Conn, &Outflow)| {
            (*lane == self.last_lane, link.rank(now, prefers_one))
        };
        match ready.into_iter().min_by_key(place) {
            Some((lane, conn, link)) => {
                NextOffer::Now(lane, conn, usize::try_from(link.offer_room()).unwrap_or(0))
            }
            None => NextOffer::Wait(later),
        }
    }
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
        uplink
            .end_part(turn, &mut Payloads(vec![Sent::Bytes(dead, LARGE), Sent::EndOfOffer(dead)]));
        turn.now = turn.now + 2 * SILENCE;
        uplink.end_part(turn, &mut Payloads(vec![Sent::EndOfOffer(paused)]));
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
            uplink.end_part(turn, &mut Payloads(vec![Sent::Bytes(conn, MARK_BYTES as usize)]));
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
                offer: Some((16_000, now)),
                served_rate: (rate, now),
                ..Outflow::default()
            };
            let (load, _) = link.load(now, rate).unwrap();
            assert_eq!(load >= SHARED_WINDOW as u64, fills, "{rate} bytes a second");
            let (of_batch, _) = Outflow { is_batch: true, ..link }.load(now, rate).unwrap();
            assert!(of_batch < SHARED_WINDOW as u64);
        }
    }
}
