//! Lazy push: announces messages over links on which they are not pushed, and requests announced
//! messages that never arrived.
//!
//! An announcement names messages by their origin and runs of numbers. Many announcements share one
//! frame, so they stay far smaller than the messages. A message is never sent twice over a link.

use std::time::Duration;

use super::link::Link;
use super::list::MAX_MESSAGES_OF_PEER;
use super::owed::{Debt, MAX_OFFERED};
use super::plumtree::{Plumtree, PlumtreeTimer};
use super::runs::{count_of, gather, is_sane, lowest, without};
use super::uplink::{GOSSIP_BYTES, LARGE, MAX_DELAY, Mode};
use crate::proto::base::bound::Bound;
use crate::proto::base::limits::Limit;
use crate::proto::base::sorted::SortedMap;
use crate::proto::base::time::Time;
use crate::proto::machine::Conn;
use crate::proto::machine::turn::PeerTurn;
use crate::proto::message::signal::Signal;
use crate::proto::message::{Breach, Broadcast, Runs, Tag};

/// Number of round trips for which a peer waits for an announced message before it requests it. The
/// push may still be on its way.
const GRAFT_ROUND_TRIPS: u32 = 3;
/// Shortest wait for an announced message: a time slice of the scheduler.
const MIN_GRAFT_DELAY: Duration = Duration::from_millis(5);
/// Longest wait for an announced message.
const MAX_GRAFT_DELAY: Duration = Duration::from_secs(1);
/// Round trip that is assumed until one is measured.
const FIRST_ROUND_TRIP: Duration = Duration::from_millis(50);
/// Payload bytes after which one answer ends.
const MAX_ANSWER_BYTES: usize = 2 << 20;
/// Maximum number of messages that are looked up for one announcement or request. This bounds the work for a frame,
/// since twenty bytes can name thousands.
const MAX_SCANNED: usize = 4_096;
/// Maximum number of message numbers that one frame may announce or request.
const MAX_NUMBERS: u64 = 1 << 16;
/// Time without a push after which the parent counts as silent. Requesting a missing message then
/// also makes the announcer's link eager for a while. This is a few times `ANNOUNCE_INTERVAL`.
const PARENT_SILENCE: Duration = Duration::from_millis(400);
/// How long a link stays eager when it stands in for a silent parent.
const GRAFTED_FOR: Duration = Duration::from_secs(10);

impl Plumtree {
    /// Handles announcements from the other side. Returns a breach if they are malformed.
    pub(crate) fn on_have(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        have: Vec<(Tag, Runs)>,
    ) -> Result<(), Breach> {
        if !within_bounds(&have) {
            return Err(Breach);
        }
        // Other links bring no push, and may seem long only because they have limped since they began.
        let delay = self
            .graft_delay(|other, link| other == conn || link.edge.wants_push || link.edge.eager);
        let mut unscanned = MAX_SCANNED;
        for (tag, runs) in have {
            let Some(link) = self.links.get_mut(&conn) else { return Ok(()) };
            let index = self.list.by_tag(&tag).unwrap_or(usize::MAX);
            let held =
                runs.iter().flat_map(|(first, many)| self.list.positions_in(index, *first, *many));
            for position in held.take(unscanned) {
                link.known.set(position);
                unscanned -= 1;
            }
            if !self.add_source(
                turn,
                conn,
                tag,
                self.list.seen(&tag).lacking(&runs).collect(),
                delay,
            ) {
                break;
            }
        }
        Ok(())
    }

    /// Notes missing messages that are requested over a link unless they arrive within `delay`. Returns false if there is
    /// no room.
    pub(super) fn add_source(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        tag: Tag,
        runs: Runs,
        delay: Duration,
    ) -> bool {
        if runs.is_empty() {
            return true;
        }
        let fits = self.missing.add(conn, tag, runs, turn.now + delay);
        if !fits {
            turn.over_limit(Limit::Announced, self.links.get(&conn).map(|link| link.peer));
        }
        if self.missing.named(&tag).next().is_some() {
            self.timers.set_earlier(PlumtreeTimer::Request(tag), turn.now + delay);
        }
        fits
    }

    /// Requests the messages for which a delivery waits in vain, from one neighbour after another.
    pub(crate) fn request_gap(
        &mut self,
        turn: &mut PeerTurn<'_>,
        tag: Tag,
        numbers: std::ops::Range<u64>,
    ) {
        let first =
            numbers.start.max(numbers.end.saturating_sub(MAX_MESSAGES_OF_PEER as u64)).max(1);
        let first = first.max(self.missed.dropped_below(&tag));
        let gap = self
            .list
            .seen(&tag)
            .lacking(&[(first, numbers.end.saturating_sub(first))])
            .collect::<Runs>();
        let unnamed = self.missing.named(&tag).fold(gap, |gap, named| without(&gap, named));
        for conn in self.paths(turn.now).all {
            self.add_source(turn, conn, tag, unnamed.clone(), Duration::ZERO);
        }
    }

    /// Records that a neighbour has dropped the messages of an origin below `held_from`. Those that were
    /// requested from it are requested from their next announcers at once.
    pub(super) fn remove_announcer(&mut self, now: Time, conn: Conn, tag: Tag, held_from: u64) {
        if self.missing.remove_below(conn, tag, held_from) {
            self.timers.set(PlumtreeTimer::Request(tag), now);
        }
    }

    /// The lowest missing number of an origin that is announced or on its way.
    pub(super) fn lowest_expected(&self, now: Time, tag: &Tag) -> Option<u64> {
        let (under_way, seen) = (self.under_way(now, tag, None), self.list.seen(tag));
        let runs = self.missing.named(tag).flatten().chain(&under_way);
        runs.filter_map(|(first, many)| Some(seen.gaps(*first, *many).next()?.0)).min()
    }

    /// The longest round trip that a distance or a queue at this peer explains. A queue on all links is this peer's own. A
    /// long one on a single link shows a neighbour that limps.
    pub(super) fn healthy_round_trip(&self, distance: Duration) -> Duration {
        let quickest = self.links.values().filter_map(|link| link.round_trip).min();
        quickest.unwrap_or_default().max(distance) + MAX_DELAY
    }

    /// The wait for a message that is expected over one of the links that are `chosen`.
    fn graft_delay(&self, chosen: impl Fn(Conn, &Link) -> bool) -> Duration {
        let links = self.links.iter().filter(|(conn, link)| chosen(**conn, link));
        let distance = links.map(|(conn, _)| self.uplink.distance(*conn)).max().unwrap_or_default();
        let slowest = self.links.values().filter_map(|link| link.round_trip).max();
        let slowest = slowest.unwrap_or(FIRST_ROUND_TRIP).min(self.healthy_round_trip(distance));
        let delay = slowest.saturating_mul(GRAFT_ROUND_TRIPS);
        delay.clamp(MIN_GRAFT_DELAY, MAX_GRAFT_DELAY)
    }

    /// Requests the announced messages of these origins that have not arrived.
    pub(super) fn request_missing(&mut self, turn: &mut PeerTurn<'_>, tags: Vec<Tag>) {
        let mut wants: SortedMap<Conn, Vec<(Tag, Runs)>> = SortedMap::new();
        let (now, delay) = (turn.now, self.graft_delay(|_, _| true));
        for tag in tags {
            let is_answering =
                |conn| self.links.get(&conn).map(|link| link.inflow.is_answering(now));
            self.missing.update(now, tag, self.list.seen(&tag), is_answering);
            if self
                .lowest_expected(now, &tag)
                .is_some_and(|first| self.room_for(now, &tag, first) > 0)
            {
                // Small differences are noise, and leave the order of the announcements.
                let slowness = |conn| {
                    let round_trip = self.links.get(&conn).and_then(|link| link.round_trip);
                    round_trip.unwrap_or_default().as_millis() / MAX_DELAY.as_millis()
                };
                let under_way = self.under_way(now, &tag, None);
                for (conn, runs) in self.missing.take_requests(now, tag, under_way, delay, slowness)
                {
                    wants.entry(conn).or_default().push((tag, runs));
                }
            }
            if let Some(at) = self.missing.next_check(now, &tag) {
                self.timers.set(PlumtreeTimer::Request(tag), at);
            }
        }
        let silent = self
            .tree
            .parent
            .and_then(|parent| self.links.get(&parent))
            .is_none_or(|parent| turn.now.since(parent.edge.last_push) > PARENT_SILENCE);
        for (conn, wanted) in wants {
            self.send_wants(turn, conn, wanted);
            // Each further stand-in would push one more copy.
            let stands_in =
                |link: &Link| link.edge.grafted_until > Some(turn.now + GRAFTED_FOR / 2);
            let is_needed = silent && !self.links.values().any(stands_in);
            if is_needed && let Some(link) = self.links.get_mut(&conn) {
                link.edge.grafted_until = Some(turn.now + GRAFTED_FOR);
            }
        }
        self.update_edges(turn);
    }

    /// Sends requests in as few frames as their receiver looks up whole.
    fn send_wants(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, wanted: Vec<(Tag, Runs)>) {
        let (mut frame, mut count) = (Vec::new(), 0);
        for (tag, mut runs) in wanted {
            self.counters.wants += count_of(&runs);
            while !runs.is_empty() {
                let part = lowest(&runs, (Bound::Requested.of(MAX_SCANNED) - count) as u64);
                (runs, count) = (without(&runs, &part), count + count_of(&part) as usize);
                frame.push((tag, part));
                if Bound::Requested.is_reached(count, MAX_SCANNED) {
                    turn.send(conn, Broadcast::Want(std::mem::take(&mut frame)));
                    count = 0;
                }
            }
        }
        if !frame.is_empty() {
            turn.send(conn, Broadcast::Want(frame));
        }
    }

    /// Handles a request from the other side for messages. Returns a breach if the request is
    /// malformed.
    pub(crate) fn on_want(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        want: &[(Tag, Runs)],
    ) -> Result<(), Breach> {
        if !within_bounds(want) {
            return Err(Breach);
        }
        let (mut positions, mut has_to_wait) = (Vec::new(), false);
        let mine = self.author.tag();
        let link = self.links.get(&conn);
        let peer = link.map(|link| link.peer);
        for (tag, runs) in want {
            if *tag == mine {
                turn.over_limit_times(Limit::Gone, peer, self.count_dropped_own(runs));
            }
            let Some(index) = self.list.by_tag(tag) else { continue };
            has_to_wait |= link.is_some_and(|link| link.owed.origins().contains_key(tag));
            has_to_wait |= self.uplink.has(conn)
                && link
                    .is_some_and(|link| link.is_too_fast(turn.now, self.list.origin(index), true));
            if runs.first().is_some_and(|(first, _)| *first < self.list.lowest_held(index))
                && self.uplink.has(conn)
                && let Some(evicted) = self.list.evicted_of(turn.now, index, None)
            {
                turn.send(conn, Signal::Evicted(evicted));
            }
            for (first, many) in runs {
                let room = MAX_SCANNED - positions.len();
                positions.extend(self.list.positions_in(index, *first, *many).take(room));
            }
        }
        let Some(link) = link else { return Ok(()) };
        positions.retain(|position| !link.sent.get(*position));
        let lengths = positions
            .iter()
            .filter_map(|position| Some(GOSSIP_BYTES + self.list.entry(*position)?.bytes()));
        let is_bulk =
            link.takes_long_offers && positions.len() > 1 && lengths.sum::<usize>() >= LARGE;
        if has_to_wait || is_bulk || self.uplink.mode(turn.now, conn) == Mode::BackedUp {
            self.owe_lacking(turn.now, conn, &positions, Debt::Offer);
        } else {
            self.send_messages(turn, conn, &positions, false);
        }
        Ok(())
    }

    /// Counts the messages in these runs that this peer published and has dropped since.
    fn count_dropped_own(&self, runs: &Runs) -> u64 {
        let index = self.list.by_tag(&self.author.tag());
        let gone = |(first, many): &(u64, u64)| {
            let end = first.saturating_add(*many).min(self.author.last_number().saturating_add(1));
            let many = end.saturating_sub(*first);
            let held = index.map_or(0, |index| self.list.positions_in(index, *first, many).count());
            many.saturating_sub(held as u64)
        };
        runs.iter().map(gone).sum()
    }

    /// Sends messages that the other side lacks, within the limits of one answer. Returns the
    /// number sent. Messages that were sent over this link before are skipped. With `lost` they are
    /// sent again, because a comparison has shown that they did not arrive.
    pub(super) fn send_messages(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        positions: &[u64],
        lost: bool,
    ) -> usize {
        let (mut sent, mut bytes) = (0, 0);
        for position in positions {
            let has_room =
                !Bound::Answered.is_reached(sent, MAX_OFFERED) && bytes < MAX_ANSWER_BYTES;
            if !has_room || self.uplink.is_congested(conn) {
                break;
            }
            let Some(link) = self.links.get_mut(&conn) else { break };
            let Some(entry) = self.list.entry(*position) else { continue };
            if link.sent.get(*position) && !lost {
                continue;
            }
            link.mark_sent(*position);
            sent += 1;
            bytes += entry.bytes();
            self.send(turn, vec![conn], *position, entry.outgoing(turn.now));
        }
        sent
    }

    /// Sends the announcements queued for each link.
    pub(super) fn send_announcements(&mut self, turn: &mut PeerTurn<'_>) {
        for (conn, link) in &mut self.links {
            let mut announce = std::mem::take(&mut link.announce);
            announce.retain(|announcement| !link.known.get(announcement.position));
            announce.sort_unstable();
            let mut have = Vec::new();
            for of_origin in announce.chunk_by(|one, other| one.origin == other.origin) {
                let origin = of_origin.first().and_then(|first| self.list.origin(first.origin));
                let Some(origin) = origin else { continue };
                self.counters.announced += of_origin.len() as u64;
                have.push((origin.tag, gather(of_origin.iter().map(|a| a.number))));
            }
            if have.is_empty() {
                continue;
            }
            turn.send(*conn, Broadcast::Have(have));
        }
    }
}

fn within_bounds(named: &[(Tag, Runs)]) -> bool {
    let mut total: u64 = 0;
    for (_, runs) in named {
        if !is_sane(runs) {
            return false;
        }
        for (_, many) in runs {
            total = total.saturating_add(*many);
        }
    }
    total <= MAX_NUMBERS
}
