//! Handles the signals of neighbours, and answers their offers so that each message is fetched once.
//!
//! An offered message is requested unless it is here or on its way (`downlink`). A peer defers an offer if it has no room
//! for the messages (`room`), or if its downlink is busy (docs/design/slow-links.md).

use super::MAX_PAYLOAD;
use super::downlink::Fetch;
use super::link::Link;
use super::list::{cost_of, share_of};
use super::missing::RECHECK;
use super::owed::{MAX_OFFERED, fits_offer};
use super::plumtree::{Plumtree, PlumtreeTimer};
use super::runs::{count_of, without};
use super::uplink::{GOSSIP_BYTES, LARGE, MAX_DELAY};
use crate::proto::base::time::Time;
use crate::proto::machine::Conn;
use crate::proto::machine::turn::PeerTurn;
use crate::proto::message::id::tag;
use crate::proto::message::signal::{Answer, Intake, Offer, Signal};
use crate::proto::message::{Breach, Runs, Tag};

/// Number of links with long fetches at which offers are deferred. Many transfers over a slow downlink
/// would lose most of their packets. One alone may be limited by its sender.
const MAX_LONG_FETCHES: usize = 2;
/// Maximum number of fetches under way over one link.
const MAX_FETCHES_OF_LINK: usize = 16;

impl Plumtree {
    /// Handles a signal. Returns a breach if it is malformed.
    pub(crate) fn on_signal(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        signal: Signal,
    ) -> Result<(), Breach> {
        if !self.links.contains_key(&conn) {
            return Ok(());
        }
        self.uplink.add(conn);
        match signal {
            // Only earlier releases send `Fetching`.
            Signal::Hello | Signal::Busy | Signal::RoundTrip(_) | Signal::Fetching(..) => {}
            Signal::Stream(is_wanted) => self.uplink.set_stream(conn, is_wanted),
            Signal::Mark { serial, served } => {
                self.end_fetches(turn.now, conn, served);
                turn.send(conn, Signal::Receipt(serial, self.intake(turn.now, conn)));
            }
            Signal::Receipt(serial, intake) => {
                self.uplink.confirm(turn.now, conn, serial);
                self.uplink.set_intake(turn.now, conn, intake);
            }
            Signal::Offer(offer) => return self.on_offer(turn, conn, &offer),
            Signal::Answer(answer) => return self.on_answer(turn, conn, &answer),
            Signal::Evicted(evicted) => {
                let tag = tag(&evicted.origin, evicted.life);
                self.remove_announcer(turn.now, conn, tag, evicted.held_from);
                if let Some(at) = self.missed.note_evicted(turn.now, &self.list, tag, evicted)? {
                    self.timers.set_if_unset(PlumtreeTimer::Missed(tag), at);
                }
            }
        }
        Ok(())
    }

    /// Notes that a part of a message has arrived over a link.
    pub(crate) fn arriving(&mut self, now: Time, conn: Conn, carries_writes: bool) {
        if let Some(link) = self.links.get_mut(&conn) {
            (link.inflow.arriving, link.inflow.carries_writes) = (now, carries_writes);
        }
    }

    /// Whether offered or streamed payloads are on their way.
    pub(crate) fn is_receiving(&self, now: Time) -> bool {
        self.links.values().any(|link| link.is_receiving(now))
    }

    /// The last time at which messages have shown that a link is fast.
    pub(crate) fn last_fast(&self, conn: Conn) -> Time {
        self.links.get(&conn).map_or(Time::default(), |link| link.inflow.last_fast)
    }

    /// A peer that lags asks for offers, because pushes may bring a payload over each of its links. It says so at once:
    /// the next mark may wait behind many seconds of them.
    pub(crate) fn set_lagging(&mut self, turn: &mut PeerTurn<'_>, is_lagging: bool) {
        if !std::mem::replace(&mut self.is_lagging, is_lagging) && is_lagging {
            for (conn, _) in self.links.iter().filter(|(_, link)| link.takes_long_offers) {
                turn.send(*conn, Signal::Receipt(0, self.intake(turn.now, *conn)));
            }
        }
    }

    fn intake(&self, now: Time, conn: Conn) -> Intake {
        // Short offers would carry less over a long link than pushes, so the lag would never end.
        let lags =
            self.is_lagging && self.links.get(&conn).is_some_and(|link| link.takes_long_offers);
        let is_backlogged = lags || self.is_backlogged(now, conn);
        Intake { rate: self.downlink.get().unwrap_or(0), is_backlogged }
    }

    fn end_fetches(&mut self, now: Time, conn: Conn, served: u64) {
        let firsts = self.links.values().filter(|link| link.is_fetching(now));
        let since = firsts.filter_map(|link| Some(link.inflow.fetches.front()?.since)).min();
        while let Some(fetch) = self
            .links
            .get_mut(&conn)
            .and_then(|link| link.inflow.end_fetch(now, served, link.edge.last_push))
        {
            if fetch.is_bulk {
                // The batch is whole, and can be passed on.
                let onward = self.links.values_mut().filter(|link| link.takes_long_offers);
                onward.for_each(|link| link.owed.pause(&fetch.tag, now));
            }
            // The time of a fetch from another region shows the distance, and not the downlink.
            if fetch.bytes > 0 && !self.uplink.is_far(conn) {
                self.downlink.add(now, since.unwrap_or(now).min(fetch.since), fetch.bytes);
            }
        }
        if let Some(rate) = self.downlink.get() {
            self.uplink.set_own_rate(rate);
        }
    }

    fn on_offer(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        offer: &Offer,
    ) -> Result<(), Breach> {
        let Offer { tag, runs, .. } = offer;
        if !fits_offer(runs) {
            return Err(Breach);
        }
        let (now, positions) = (turn.now, self.positions_of(tag, runs));
        self.remove_announcer(now, conn, *tag, offer.held_from);
        let Some(link) = self.links.get_mut(&conn) else { return Ok(()) };
        positions.into_iter().for_each(|position| link.known.set(position));
        if !link.is_fetching(now) {
            link.inflow.fetches.clear();
        }
        link.inflow.answers += 1;
        let serial = link.inflow.answers;
        let lacking = if *tag == self.author.tag() {
            Runs::new()
        } else {
            self.list.seen(tag).lacking(runs).collect()
        };
        let needed = without(&lacking, &self.under_way(now, tag, Some(conn)));
        let first = needed.first().map(|(first, _)| *first);
        if let Some(at) = self.missed.note_offer(now, &self.list, offer, first) {
            self.timers.set_if_unset(PlumtreeTimer::Missed(*tag), at);
        }
        let cost = (offer.bytes / count_of(runs).max(1)).min(cost_of(MAX_PAYLOAD) as u64) as usize;
        let is_left_to_tree = self.leaves_to_tree(now, conn, *tag, &needed);
        let mut wanted = Runs::new();
        if let Some(first) = first {
            self.list.note_offered(now, tag, first);
            if !is_left_to_tree && !self.is_downlink_busy(now, conn) {
                wanted = self.fetchable(now, tag, &needed, cost);
            }
        }
        // This neighbour is the next source of the messages that are on their way from others.
        self.add_source(turn, conn, *tag, without(&lacking, &needed), RECHECK);
        let count = count_of(&wanted) as usize;
        debug_assert!(
            count == 0
                || first.is_some_and(|first| (count - 1) * cost < self.room_for(now, tag, first)),
            "a peer requests more messages than it has room for"
        );
        if let Some(link) = self.links.get_mut(&conn)
            && count > 0
        {
            let length = GOSSIP_BYTES + cost.saturating_sub(cost_of(0));
            let (bytes, is_bulk) = (count * cost, count > 1 && count * length >= LARGE);
            link.inflow.fetches.push_back(Fetch {
                serial,
                since: now,
                tag: *tag,
                runs: wanted.clone(),
                bytes,
                is_bulk,
            });
            self.counters.wants += count as u64;
        }
        let declined = self.seen_beyond(conn, offer).unwrap_or_else(|| without(runs, &needed));
        let intake = self.intake(now, conn);
        turn.send(conn, Signal::Answer(Answer { tag: *tag, serial, intake, wanted, declined }));
        Ok(())
    }

    /// The run of seen numbers that has all offered ones and goes on beyond them, as far as an answer can name it.
    ///
    /// The neighbour is likely to owe the later ones too. A link that carries nothing has a small window, so its offers
    /// alone would clear that debt more slowly than it grows. The neighbour would then have no room for new messages.
    fn seen_beyond(&self, conn: Conn, Offer { tag, runs, .. }: &Offer) -> Option<Runs> {
        let ((first, _), (last, many)) = (*runs.first()?, *runs.last()?);
        let most = (MAX_OFFERED as u64).min(u64::MAX - first);
        let gap = self.list.seen(tag).gaps(first, most).next();
        let seen = gap.map_or(most, |(gap, _)| gap - first);
        (self.links.get(&conn)?.takes_long_offers && last + many - first < seen)
            .then(|| vec![(first, seen)])
    }

    /// The fetches of an origin's messages that are under way, each with its link. Those from a neighbour that limps do
    /// not count, so the messages are also requested from the next one that has them.
    fn fetches_of(&self, now: Time, tag: &Tag) -> impl Iterator<Item = (Conn, &Fetch)> {
        let links = self
            .links
            .iter()
            .filter(move |(conn, link)| link.is_fetching(now) && !self.limps(now, **conn, link));
        let fetches =
            links.flat_map(|(conn, link)| link.inflow.fetches.iter().map(|fetch| (*conn, fetch)));
        fetches.filter(move |(_, fetch)| fetch.tag == *tag)
    }

    /// Whether the fetches over a link are slow by any measure, and the other links show that the cause is not here.
    fn limps(&self, now: Time, conn: Conn, link: &Link) -> bool {
        let inflow = &link.inflow;
        if inflow.is_overdue(now) && self.is_small_and_outrun(conn, link) {
            return true;
        }
        let now = now.saturating_sub(self.uplink.round_trips(conn));
        if !inflow.is_overdue(now) {
            return false;
        }
        let is_request_queued = !inflow.is_arriving(now)
            && link.round_trip > Some(self.healthy_round_trip(self.uplink.distance(conn)));
        let mut others = self.links.iter().filter(|(other, _)| **other != conn);
        is_request_queued || others.any(|(_, other)| inflow.is_behind(now, &other.inflow))
    }

    /// Whether the fetches over a link are small, and another link has answered a later ping promptly. A second copy
    /// of them costs little. So that ping is proof enough, however far this link seems.
    fn is_small_and_outrun(&self, conn: Conn, link: &Link) -> bool {
        let fetches = &link.inflow.fetches;
        let Some(oldest) = fetches.front() else { return false };
        let is_prompt = |other: &Link| {
            oldest.since < other.answered_ping
                && other.answered.since(other.answered_ping) <= MAX_DELAY
        };
        fetches.iter().map(|fetch| fetch.bytes).sum::<usize>() < LARGE
            && self.links.iter().any(|(other, link)| *other != conn && is_prompt(link))
    }

    /// The numbers of an origin that are on their way, over any link but `except`. The runs ascend, and may overlap.
    pub(super) fn under_way(&self, now: Time, tag: &Tag, except: Option<Conn>) -> Runs {
        let requested = self.missing.requested(tag).filter(|(conn, _)| {
            self.links.get(conn).is_some_and(|link| link.inflow.is_answering(now))
        });
        let all =
            self.fetches_of(now, tag).map(|(conn, fetch)| (conn, &fetch.runs)).chain(requested);
        let mut runs: Runs = all
            .filter(|(conn, _)| Some(*conn) != except)
            .flat_map(|(_, runs)| runs)
            .copied()
            .collect();
        runs.sort_unstable();
        runs
    }

    /// Whether a further fetch over this link would only slow down those that are under way.
    fn is_downlink_busy(&self, now: Time, conn: Conn) -> bool {
        let Some(offering) = self.links.get(&conn) else { return true };
        let long = self.links.iter().filter(|(other, link)| {
            let limit = MAX_DELAY + self.uplink.round_trips(**other);
            link.is_fetching(now)
                && link.inflow.fetches.front().is_some_and(|fetch| now.since(fetch.since) > limit)
                && !link.inflow.is_much_slower_than(now, &offering.inflow)
        });
        offering.inflow.fetches.len() >= MAX_FETCHES_OF_LINK || long.count() >= MAX_LONG_FETCHES
    }

    /// The lowest of the `needed` messages that fit the room and the rate of their origin. Each has this cost in bytes.
    /// The held ones between two runs take room too.
    fn fetchable(&self, now: Time, tag: &Tag, needed: &Runs, cost: usize) -> Runs {
        let (mut reserved, mut within_rate) = (0, self.list.within_rate(now, tag));
        for (_, fetch) in self.fetches_of(now, tag) {
            let count = count_of(&fetch.runs);
            reserved += fetch.bytes.max(count as usize * share_of(0));
            within_rate = within_rate.saturating_sub(count);
        }
        let (mut wanted, mut count) = (Runs::new(), 0);
        for (first, many) in needed {
            let room = self.room_for(now, tag, *first).saturating_sub(reserved);
            let most = within_rate.min(room.div_ceil(cost.max(share_of(0))) as u64);
            let fit = most.saturating_sub(count).min(*many);
            wanted.extend((fit > 0).then_some((*first, fit)));
            count += fit;
            if fit < *many {
                break;
            }
        }
        wanted
    }
}
