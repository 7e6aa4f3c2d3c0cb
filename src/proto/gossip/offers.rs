//! Offers: the messages that this peer owes to its neighbours, and the backpressure that follows.
//!
//! A large message is owed to every neighbour that is not known to have it. A small one is owed if its
//! push had to be left out. Owed messages are offered by origin and in order of their numbers, until the
//! neighbour requests or declines them.
//!
//! A peer takes no message for which it would have to drop an owed one. So a publisher is `Busy` while
//! any peer behind it has no room. A peer waits only for lower numbers of the same origin, so waiting
//! peers form no cycle. No peer waits for a slow neighbour (docs/design/slow-links.md).

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::time::Duration;

use super::MAX_PAYLOAD;
use super::list::{MAX_BYTES, MAX_BYTES_OF_PEER, MAX_MESSAGES, MAX_MESSAGES_OF_PEER, MessageList};
use super::plumtree::{Link, Plumtree, PlumtreeTimer};
use super::runs::{BitWindow, gather, is_sane};
use super::uplink::NextOffer;
use crate::proto::limits::Limit;
use crate::proto::machine::Conn;
use crate::proto::message::signal::{Answer, Offer, Signal};
use crate::proto::message::{Breach, Broadcast, Runs, Tag};
use crate::proto::time::{Time, backoff};
use crate::proto::turn::PeerTurn;

/// Maximum number of messages in one offer. It is below the burst that a peer accepts of one origin.
pub(super) const MAX_OFFERED: usize = 256;
/// Bytes after which an offer ends, in addition to those that a distant link needs.
const OFFER_BYTES: usize = 32 << 10;
/// Number of offers of one origin in a row that a neighbour declines before it counts as served by others.
const DECLINES_UNTIL_LAZY: u32 = 3;
/// Interval and bytes of the offers to such a neighbour. Offering each message of a stream over each link
/// would add a tenth to the traffic.
const LAZY_OFFERS: (Duration, usize) = (Duration::from_millis(200), 128 << 10);
/// Initial and maximum pause after a neighbour has put off an offer.
const PAUSE: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(500));
/// Time after which this peer no longer waits for a neighbour that puts off every offer, in addition to
/// the time for `STALL_BYTES`. The neighbour may itself wait for that many.
const MAX_STALL: Duration = Duration::from_secs(10);
const STALL_BYTES: usize = 8 * MAX_PAYLOAD;
/// Maximum number of messages that are remembered as fetched elsewhere by one neighbour.
const MAX_FETCHED_ELSEWHERE: usize = 64;
/// Maximum bytes of own messages that a leaving peer sends over one link. They fit its queue.
const MAX_HANDED_OVER: usize = 8 << 20;

/// The owed messages of one origin.
#[derive(Clone, Copy, Debug)]
struct OwedRange {
    /// No lower number is owed.
    next: u64,
    /// Whether one of them arrived while the link was up. Earlier ones hold nobody up, and the neighbour
    /// has not missed them if they are dropped.
    is_due: bool,
}

/// The messages that are owed to one neighbour.
#[derive(Debug)]
pub(super) struct Owed {
    places: BitWindow,
    origins: BTreeMap<Tag, OwedRange>,
    /// The origin of the last offer. Origins take turns.
    last_origin: Tag,
    /// The first log position after the link came up.
    first_due: u64,
    /// Number of offers in a row that were put off, and the time of the first.
    put_off: (u32, Time),
    paused_until: Time,
    /// The origin of the last declined offers, their number in a row, and the time of the last.
    declined: (Tag, u32, Time),
    /// Messages that the neighbour has requested elsewhere, and that this peer does not have yet.
    fetched_elsewhere: VecDeque<(Tag, u64)>,
    /// Whether a comparison goes on once nothing is owed.
    resumes_sync: bool,
}

impl Owed {
    pub fn new(list: &MessageList) -> Self {
        Self {
            places: BitWindow::starting(list.first_place()),
            origins: BTreeMap::new(),
            last_origin: Tag::default(),
            first_due: list.next_place(),
            put_off: (0, Time::default()),
            paused_until: Time::default(),
            declined: Default::default(),
            fetched_elsewhere: VecDeque::new(),
            resumes_sync: false,
        }
    }

    pub fn add(&mut self, (tag, number): (Tag, u64), place: u64) {
        let range = self.origins.entry(tag).or_insert(OwedRange { next: number, is_due: false });
        range.next = range.next.min(number);
        range.is_due |= place >= self.first_due;
        self.places.set(place);
    }

    pub fn is_fetched_elsewhere(&self, name: (Tag, u64)) -> bool {
        self.fetched_elsewhere.contains(&name)
    }

    pub fn forget_before(&mut self, place: u64) {
        self.places.forget_before(place);
    }

    /// Whether all owed messages are of a stream that the neighbour gets from others.
    fn is_lazy(&self) -> bool {
        let (tag, times, _) = self.declined;
        times >= DECLINES_UNTIL_LAZY && self.origins.keys().all(|owed| *owed == tag)
    }

    fn next_offer_at(&self) -> Time {
        let lazy = self.is_lazy().then(|| self.declined.2 + LAZY_OFFERS.0);
        self.paused_until.max(lazy.unwrap_or_default())
    }

    fn next_origin(&self) -> Option<(Tag, OwedRange)> {
        let after = self.origins.range((Bound::Excluded(self.last_origin), Bound::Unbounded));
        after.chain(&self.origins).next().map(|(tag, range)| (*tag, *range))
    }
}

impl Link {
    fn owes(&self, place: u64) -> bool {
        self.owed.places.get(place) && !self.known.get(place)
    }

    /// Whether a message is owed that arrived while the link was up.
    pub(super) fn owes_due(&self, place: u64) -> bool {
        place >= self.owed.first_due && self.owes(place)
    }

    /// The next offer, which has `bytes` or one message. None if nothing is owed.
    fn next_offer(&mut self, list: &MessageList, bytes: usize) -> Option<Offer> {
        loop {
            let (tag, range) = self.owed.next_origin()?;
            self.owed.last_origin = tag;
            let index = list.by_tag(&tag).unwrap_or(usize::MAX);
            let (mut numbers, mut size) = (Vec::new(), 0);
            let held = list.places_in(index, range.next, u64::MAX);
            for entry in held.filter(|place| self.owes(*place)).filter_map(|at| list.entry(at)) {
                if size > 0 && size + entry.cost() > bytes || numbers.len() >= MAX_OFFERED {
                    break;
                }
                size += entry.cost();
                numbers.push(entry.number());
            }
            let floor = list.floor_of(index);
            let dropped_from = if range.is_due { range.next.min(floor) } else { floor };
            match numbers.first() {
                Some(next) => self.owed.origins.insert(tag, OwedRange { next: *next, ..range }),
                None => self.owed.origins.remove(&tag),
            };
            if size > 0 || dropped_from < floor {
                let runs = gather(numbers);
                return Some(Offer { tag, floor, dropped_from, bytes: size as u64, runs });
            }
        }
    }
}

impl Plumtree {
    /// Makes the offers for which the uplink has room.
    pub(crate) fn make_offers(&mut self, turn: &mut PeerTurn<'_>) {
        while !self.creditors.is_empty() {
            let pause = |conn: &Conn| Some((*conn, self.links.get(conn)?.owed.next_offer_at()));
            let next = self.uplink.next_offer(turn.now, self.creditors.iter().filter_map(pause));
            let (conn, pipe) = match next {
                NextOffer::Now(conn, pipe) => (conn, pipe),
                NextOffer::Wait(None) => return,
                NextOffer::Wait(Some(at)) => {
                    return self.timers.set_earlier(PlumtreeTimer::Offer, at);
                }
            };
            let Some(link) = self.links.get_mut(&conn) else { return };
            let is_lazy = link.owed.is_lazy();
            let most = if is_lazy { LAZY_OFFERS.1 } else { OFFER_BYTES } + pipe;
            if let Some(offer) = link.next_offer(&self.list, most) {
                let bytes = usize::try_from(offer.bytes).unwrap_or(MAX_PAYLOAD);
                // An offer that is nearly full may leave messages behind, so the next one does not wait.
                if bytes > LAZY_OFFERS.1 * 3 / 4 {
                    link.owed.declined.1 = link.owed.declined.1.min(DECLINES_UNTIL_LAZY - 2);
                }
                self.uplink.begin_offer(
                    turn.now,
                    conn,
                    if is_lazy && bytes <= most { 0 } else { bytes },
                );
                self.uplink.was_last_offer_of_store = false;
                self.counters.announced += offer.runs.iter().map(|(_, many)| many).sum::<u64>();
                turn.send(conn, Signal::Offer(offer));
                continue;
            }
            self.creditors.remove(&conn);
            link.owed.put_off.0 = 0;
            if std::mem::take(&mut link.owed.resumes_sync) {
                self.next_round(turn, conn, false);
            }
        }
    }

    /// Owes messages, unless the other side is known to have them.
    pub(super) fn owe(&mut self, conn: Conn, places: &[u64]) {
        let Some(link) = self.links.get_mut(&conn) else { return };
        for place in places {
            let Some(entry) = self.list.entry(*place) else { continue };
            link.owed.add((entry.origin.tag, entry.number()), *place);
            self.creditors.insert(conn);
        }
    }

    /// Owes messages that the other side lacks according to a comparison. `has_more` if the comparison
    /// was cut short.
    pub(super) fn owe_lacking(&mut self, conn: Conn, places: &[u64], has_more: bool) {
        let Some(link) = self.links.get_mut(&conn) else { return };
        for place in places {
            link.sent.clear(*place);
            link.known.clear(*place);
        }
        link.owed.resumes_sync |= has_more;
        self.owe(conn, places);
    }

    /// Handles the answer to an offer. Returns a breach if it is malformed.
    pub(super) fn on_answer(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        Answer { tag, serial, intake, wanted, declined }: Answer,
    ) -> Result<(), Breach> {
        if !fits_offer(&wanted) || !fits_offer(&declined) {
            return Err(Breach);
        }
        self.uplink.set_intake(turn.now, conn, intake);
        let (wanted_places, declined_places) =
            (self.places_of(&tag, &wanted), self.places_of(&tag, &declined));
        let Some(link) = self.links.get_mut(&conn) else { return Ok(()) };
        declined_places.into_iter().for_each(|place| link.known.set(place));
        let owed = &mut link.owed;
        if wanted.is_empty() && declined.is_empty() {
            let (times, first) = owed.put_off;
            owed.paused_until = turn.now + backoff(PAUSE, times);
            owed.put_off = (times.saturating_add(1), if times == 0 { turn.now } else { first });
        } else {
            owed.put_off.0 = 0;
        }
        let (last, times, at) = owed.declined;
        let goes_on = last == tag && turn.now.since(at) < 2 * LAZY_OFFERS.0;
        let is_declined = wanted.is_empty() && !declined.is_empty();
        let times = if goes_on { times.saturating_add(1) } else { 1 };
        owed.declined = (tag, if is_declined { times } else { 0 }, turn.now);
        if wanted.is_empty() {
            self.uplink.end_offer(conn);
        } else {
            self.send_messages(turn, conn, &wanted_places, false);
            self.uplink.serve_offer(conn, Some(serial));
        }
        Ok(())
    }

    /// Log positions of the held messages with these numbers.
    pub(super) fn places_of(&self, tag: &Tag, runs: &Runs) -> Vec<u64> {
        let Some(index) = self.list.by_tag(tag) else { return Vec::new() };
        let places =
            runs.iter().flat_map(|(first, many)| self.list.places_in(index, *first, *many));
        places.take(2 * MAX_OFFERED).collect()
    }

    /// Handles a neighbour's report that it has requested a message elsewhere. The message is then only
    /// announced to it, in case that source fails.
    pub(super) fn on_fetching(&mut self, now: Time, conn: Conn, (tag, number): (Tag, u64)) {
        let place = self.places_of(&tag, &vec![(number, 1)]).first().copied();
        let Some(link) = self.links.get_mut(&conn) else { return };
        let Some(place) = place else {
            link.owed.fetched_elsewhere.truncate(MAX_FETCHED_ELSEWHERE - 1);
            return link.owed.fetched_elsewhere.push_front((tag, number));
        };
        if link.owes(place) {
            link.owed.places.clear(place);
            self.announce_later(now, conn, place);
        }
    }

    /// The links for which this peer keeps its owed messages.
    fn awaited_links(&self, now: Time) -> Vec<&Link> {
        if self.creditors.is_empty() {
            return Vec::new();
        }
        let pace = self.uplink.pace(now);
        let has_stalled = |link: &Link| {
            let (times, first) = link.owed.put_off;
            times > 0 && now.since(first) > MAX_STALL + pace.duration_of(STALL_BYTES)
        };
        let links = self.creditors.iter().filter(|conn| !pace.is_slow(**conn));
        links.filter_map(|conn| self.links.get(conn)).filter(|link| !has_stalled(link)).collect()
    }

    /// For each origin with owed messages: the lowest number that is owed, and the approximate count and
    /// bytes of the messages from there on.
    fn backlogs(&self, links: &[&Link]) -> BTreeMap<Tag, (u64, (usize, usize))> {
        let mut lowest: BTreeMap<Tag, u64> = BTreeMap::new();
        for (tag, range) in links.iter().flat_map(|link| &link.owed.origins) {
            if range.is_due {
                lowest.entry(*tag).and_modify(|it| *it = range.next.min(*it)).or_insert(range.next);
            }
        }
        let sized = |(tag, next)| Some((tag, (next, self.list.held_from(&tag, next)?)));
        lowest.into_iter().filter_map(sized).collect()
    }

    /// Whether this peer can take `count` messages of an origin from `number` on, and still pass on all
    /// that it owes.
    pub(super) fn has_room(
        &self,
        now: Time,
        (tag, number): (Tag, u64),
        (count, bytes): (usize, usize),
    ) -> bool {
        let links = self.awaited_links(now);
        if links.is_empty() {
            return true;
        }
        let mut dropped = self.list.dropped_for(&tag, (count, bytes));
        let is_awaited = |place| links.iter().any(|link| link.owes_due(place));
        if dropped.any(|(place, lower)| lower < number && is_awaited(place)) {
            return false;
        }
        // Origins that are behind at the same time share half of the list.
        let backlogs = self.backlogs(&links);
        let shares = 2 * backlogs.len();
        backlogs.get(&tag).is_none_or(|(next, (count, bytes))| {
            number <= *next || *count <= MAX_MESSAGES / shares && *bytes <= MAX_BYTES / shares
        })
    }

    /// Whether so much is owed that this peer has to choose the messages that it takes.
    pub(super) fn is_backlogged(&self, now: Time) -> bool {
        let backlogs = self.backlogs(&self.awaited_links(now));
        let sizes = backlogs.into_values().map(|(_, size)| size);
        let (count, bytes) = sizes.fold((0, 0), |sum, size| (sum.0 + size.0, sum.1 + size.1));
        count > MAX_MESSAGES_OF_PEER / 4 || bytes > MAX_BYTES_OF_PEER / 4
    }

    /// Sends the own messages that no neighbour has yet, because this peer leaves and cannot wait for
    /// the answers to its offers.
    pub(crate) fn hand_over(&mut self, turn: &mut PeerTurn<'_>) {
        let pace = self.uplink.pace(turn.now);
        let links = self.creditors.iter().filter(|conn| !pace.is_slow(**conn));
        let mut loads: Vec<(usize, Conn)> = links.map(|conn| (0, *conn)).collect();
        for place in self.author.places.iter().copied() {
            let Some(entry) = self.list.entry(place) else { continue };
            let owes = |conn: &Conn| self.links.get(conn).is_some_and(|link| link.owes(place));
            let is_passed_on = self.links.values().any(|link| link.known.get(place));
            let least = loads.iter_mut().filter(|(_, conn)| owes(conn)).min();
            let Some((load, conn)) = least.filter(|_| !is_passed_on) else { continue };
            *load += entry.cost();
            if *load > MAX_HANDED_OVER {
                turn.over_limit(Limit::Unfetched, None);
            } else {
                self.counters.payloads_sent += 1;
                turn.send(*conn, Broadcast::Gossip(entry.outgoing(turn.now)));
            }
        }
    }
}

/// Whether received runs are valid, and name no more messages than an offer has.
pub(super) fn fits_offer(runs: &Runs) -> bool {
    is_sane(runs) && runs.iter().map(|(_, many)| *many).sum::<u64>() <= MAX_OFFERED as u64
}
