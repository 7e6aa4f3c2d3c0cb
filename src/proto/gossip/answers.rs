//! Handles the signals of neighbours, and answers their offers so that each message is fetched once.
//!
//! An offered message is requested unless it is here or on its way (`downlink`). A peer puts an offer off
//! if it could not pass the messages on (`offers`), or if its downlink is busy (docs/design/slow-links.md).
//!
//! A pushed message can arrive before earlier ones that are offered. The peer then holds it back (`peer::order`), and has
//! limited room for that. So a peer with many waiting messages asks for offers instead of pushes. It also requests the
//! missing messages from each neighbour that offers later ones.

use std::time::Duration;

use super::MAX_PAYLOAD;
use super::downlink::Fetch;
use super::lazy_push::MAX_SCANNED;
use super::owed::fits_offer;
use super::plumtree::{Plumtree, PlumtreeTimer};
use super::runs::gather;
use crate::proto::base::sorted::SortedMap;
use crate::proto::base::time::Time;
use crate::proto::machine::Conn;
use crate::proto::machine::turn::PeerTurn;
use crate::proto::message::id::tag;
use crate::proto::message::signal::{Answer, Intake, Offer, Signal};
use crate::proto::message::{Breach, Broadcast, Tag};

/// Time after which a fetch counts as long, beyond the round trips.
const LONG_FETCH: Duration = Duration::from_millis(100);
/// Number of links with long fetches at which offers are put off. Many transfers over a slow downlink
/// would lose most of their packets. One alone may be limited by its sender.
const MAX_LONG_FETCHES: usize = 2;
/// Maximum number of fetches under way over one link.
const MAX_FETCHES_OF_LINK: usize = 16;

/// The origins of which many messages wait for an earlier one, each with the number of that one.
pub(crate) type Overtaken = SortedMap<Tag, u64>;

impl Plumtree {
    /// Handles a signal. Returns a breach if it is malformed.
    pub(crate) fn on_signal(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        signal: Signal,
        overtaken: &Overtaken,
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
                turn.send(conn, Signal::Receipt(serial, self.intake(turn.now, overtaken)));
            }
            Signal::Receipt(serial, intake) => {
                self.uplink.confirm(turn.now, conn, serial);
                self.uplink.set_intake(turn.now, conn, intake);
            }
            Signal::Offer(offer) => return self.on_offer(turn, conn, &offer, overtaken),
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
    pub(crate) fn arriving(&mut self, now: Time, conn: Conn) {
        if let Some(link) = self.links.get_mut(&conn) {
            link.inflow.arriving = now;
        }
    }

    /// Whether offered or streamed payloads are on their way.
    pub(crate) fn is_receiving(&self, now: Time) -> bool {
        self.links.values().any(|link| link.is_receiving(now))
    }

    fn intake(&self, now: Time, overtaken: &Overtaken) -> Intake {
        let is_backlogged = !overtaken.is_empty() || self.is_backlogged(now);
        Intake { rate: self.downlink.get().unwrap_or(0), is_backlogged }
    }

    fn end_fetches(&mut self, now: Time, conn: Conn, served: u64) {
        let firsts = self.links.values().filter(|link| link.is_fetching(now));
        let since = firsts.filter_map(|link| Some(link.inflow.fetches.front()?.since)).min();
        let Some(link) = self.links.get_mut(&conn) else { return };
        while let Some(fetch) = link.inflow.end_fetch(now, served) {
            // The time of a fetch from another region shows the distance, and not the downlink.
            if !self.uplink.is_far(conn) {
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
        overtaken: &Overtaken,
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
        let numbers = runs.iter().flat_map(|(first, many)| *first..first + many);
        let (mut wanted, declined): (Vec<u64>, Vec<u64>) =
            numbers.partition(|number| self.needs(now, conn, *tag, *number));
        if let Some(at) = self.missed.note_offer(now, &self.list, offer, wanted.first().copied()) {
            self.timers.set_if_unset(PlumtreeTimer::Missed(*tag), at);
        }
        if let Some(first) = wanted.first() {
            self.list.note_offered(now, tag, *first);
        }
        let all = usize::try_from(offer.bytes).unwrap_or(usize::MAX).min(2 * MAX_PAYLOAD);
        let (count, offered) = (wanted.len(), wanted.len() + declined.len());
        let fetch = Fetch { serial, since: now, count, bytes: all * count / offered.max(1) };
        if self.leaves_to_tree(now, conn, *tag, &wanted)
            || wanted.first().is_some_and(|first| !self.can_fetch(conn, (*tag, *first), fetch))
        {
            wanted.clear();
        }
        wanted.retain(|number| self.record_fetch(turn, conn, (*tag, *number), serial));
        declined.iter().for_each(|number| self.add_announcer(conn, (*tag, *number)));
        if let Some(link) = self.links.get_mut(&conn)
            && !wanted.is_empty()
        {
            link.inflow.fetches.push_back(fetch);
        }
        let (wanted, declined, intake) =
            (gather(wanted), gather(declined), self.intake(now, overtaken));
        turn.send(conn, Signal::Answer(Answer { tag: *tag, serial, intake, wanted, declined }));
        if let Some(next) = overtaken.get(tag) {
            self.request_gap(turn, conn, offer, *next);
        }
        Ok(())
    }

    /// Requests the missing messages from `next` up to those of an offer. The answer before has asked for offers, so the
    /// neighbour offers them too, and none is fetched twice.
    fn request_gap(&self, turn: &mut PeerTurn<'_>, conn: Conn, offer: &Offer, next: u64) {
        let origin = self.list.by_tag(&offer.tag).and_then(|index| self.list.origin(index));
        let Some((origin, (offered, _))) = origin.zip(offer.runs.first()) else { return };
        let first = next.max(offer.held_from);
        let gaps = origin.seen.gaps(first, offered.saturating_sub(first));
        let missing = gaps.flat_map(|(low, high)| low..=high).take(MAX_SCANNED);
        let runs = gather(
            missing.filter(|number| self.source_of(turn.now, (offer.tag, *number)).is_none()),
        );
        if !runs.is_empty() {
            turn.send(conn, Broadcast::Want(vec![(offer.tag, runs)]));
        }
    }

    /// Whether a message that is offered over a link is neither here nor on its way over another one.
    fn needs(&self, now: Time, conn: Conn, tag: Tag, number: u64) -> bool {
        let origin = self.list.by_tag(&tag).and_then(|index| self.list.origin(index));
        let is_here = origin.is_some_and(|origin| origin.seen.contains(number));
        let source = self.source_of(now, (tag, number));
        !is_here && tag != self.author.tag() && source.is_none_or(|source| source == conn)
    }

    fn can_fetch(&self, conn: Conn, first: (Tag, u64), fetch: Fetch) -> bool {
        let Some(offering) = self.links.get(&conn) else { return false };
        let (now, mut long, mut size) = (fetch.since, 0, (fetch.count, fetch.bytes));
        for (other, link) in self.links.iter().filter(|(_, link)| link.is_fetching(now)) {
            let fetches = &link.inflow.fetches;
            let limit = LONG_FETCH + self.uplink.round_trips(*other);
            let is_long = fetches.front().is_some_and(|fetch| now.since(fetch.since) > limit);
            long += usize::from(is_long && !link.inflow.is_much_slower_than(&offering.inflow));
            size = fetches
                .iter()
                .fold(size, |(count, bytes), fetch| (count + fetch.count, bytes + fetch.bytes));
            if *other == conn && fetches.len() >= MAX_FETCHES_OF_LINK {
                return false;
            }
        }
        // The messages would be refused if their origin went over its rate here.
        let origin = self.list.by_tag(&first.0).and_then(|index| self.list.origin(index));
        let is_over_rate = origin
            .is_some_and(|origin| self.list.is_over_publish_rate(now, &(origin.addr, origin.life)));
        long < MAX_LONG_FETCHES && !is_over_rate && self.has_room(now, first, size)
    }
}
