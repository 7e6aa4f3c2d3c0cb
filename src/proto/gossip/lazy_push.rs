//! Lazy push: announces messages over links on which they are not pushed, and requests announced
//! messages that never arrived.
//!
//! An announcement names messages by their origin and runs of numbers. Many announcements share one
//! frame, so they stay far smaller than the messages. A message is never sent twice over a link.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use super::link::Link;
use super::link::owed::{Debt, MAX_OFFERED};
use super::list::{MAX_NUMBERS_OF_PEER, MessageList};
use super::plumtree::Plumtree;
use super::timers::PlumtreeTimer;
use crate::proto::base::bound::Bound;
use crate::proto::base::limits::Limit;
use crate::proto::base::runs::{count_of, is_sane, lowest, without};
use crate::proto::base::time::Time;
use crate::proto::flow::downlink::Downlink;
use crate::proto::flow::uplink::Uplink;
use crate::proto::flow::{Flow, GOSSIP_BYTES, LARGE};
use crate::proto::machine::Conn;
use crate::proto::machine::turn::PeerTurn;
use crate::proto::message::signal::Signal;
use crate::proto::message::{Breach, Broadcast, Runs, Tag};

/// Number of round trips for which a peer waits for an announced message before it requests it. The
/// push may still be on its way.
const GRAFT_ROUND_TRIPS: u32 = 3;
/// Shortest wait for an announced message: a time slice of the scheduler.
const MIN_GRAFT_DELAY: Duration = Duration::from_millis(3);
/// Longest wait for an announced message.
const MAX_GRAFT_DELAY: Duration = Duration::from_secs(1);
/// Round trip that is assumed until one is measured.
const FIRST_ROUND_TRIP: Duration = Duration::from_millis(50);
/// Payload bytes after which one answer ends.
const MAX_ANSWER_BYTES: usize = 2 << 20;
/// Maximum number of messages that are looked up for one announcement or request. This bounds the
/// work for a frame, since twenty bytes can name thousands.
const MAX_SCANNED: usize = 4_096;
/// Maximum number of message numbers that one frame may announce or request.
const MAX_NUMBERS: u64 = 1 << 16;

impl Plumtree {
    /// Handles a neighbour's announcements of messages that it has. Those that this peer lacks are
    /// requested from it, unless a push brings them soon. Returns a breach if the announcements are
    /// malformed.
    pub(crate) fn on_have(
        &mut self,
        turn: &mut PeerTurn<'_>,
        flow: &Flow,
        conn: Conn,
        have: Vec<(Tag, Runs)>,
    ) -> Result<(), Breach> {
        if !within_bounds(&have, MAX_NUMBERS) {
            return Err(Breach);
        }

        // The wait for a push allows for the round trips of the announcer, and of the links over
        // which messages are pushed. Other links do not count: they bring no push, and one that has
        // always been overloaded would look far away.
        let is_source = |link: &&Link| link.conn == conn || link.edge.wants_push || link.edge.eager;
        let wait_for_push = graft_delay(&flow.downlink, self.links.iter().filter(is_source));

        // A few bytes can name thousands of messages, so the lookups for one frame are limited.
        let mut unscanned = MAX_SCANNED;
        for (tag, runs) in have {
            // The announced messages that this peer holds need not be sent to the announcer.
            let Some(link) = self.links.get_mut(conn) else { return Ok(()) };
            for position in self.list.positions_of(&tag, &runs).take(unscanned) {
                link.known.set(position);
                unscanned -= 1;
            }

            let lacking = self.list.seen(&tag).lacking(&runs).collect();
            let has_room = self.add_source(turn, conn, tag, lacking, wait_for_push);
            if !has_room {
                break;
            }
        }
        Ok(())
    }

    /// Records that a neighbour can supply these missing messages. They are requested from it
    /// unless they arrive within `delay`. Returns false if too many are recorded for its link, so
    /// that some were left out.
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
            turn.over_limit(Limit::Announced, self.links.get(conn).map(|link| link.peer));
        }

        // One timer serves all missing messages of an origin.
        if self.missing.named(&tag).next().is_some() {
            self.timers.set_earlier(PlumtreeTimer::Request(tag), turn.now + delay);
        }
        fits
    }

    /// Requests the messages with these numbers from one neighbour after another. They have not
    /// arrived, and the delivery of a later one waits for them.
    pub(crate) fn request_gap(&mut self, turn: &mut PeerTurn<'_>, tag: Tag, numbers: Range<u64>) {
        // A request is of no use for messages that are gone. A neighbour holds at most the latest
        // `MAX_NUMBERS_OF_PEER` of a publisher, and may have reported that it has dropped more.
        let within_quota = numbers.end.saturating_sub(MAX_NUMBERS_OF_PEER);
        let first = numbers.start.max(within_quota).max(1).max(self.missed.dropped_below(&tag));
        let many = numbers.end.saturating_sub(first);
        let gap: Runs = self.list.seen(&tag).lacking(&[(first, many)]).collect();

        // Announced messages will be requested from their announcers. Any neighbour may have the
        // others, so each is recorded as a source of them.
        let unannounced = self.missing.named(&tag).fold(gap, |gap, named| without(&gap, named));
        for conn in self.links.neighbours().map(|link| link.conn).collect::<Vec<_>>() {
            self.add_source(turn, conn, tag, unannounced.clone(), Duration::ZERO);
        }
    }

    /// Records that a neighbour has dropped the messages of an origin below `held_from`. Those that
    /// were requested from it are requested from their next announcers at once.
    pub(super) fn remove_announcer(&mut self, now: Time, conn: Conn, tag: Tag, held_from: u64) {
        if self.missing.remove_below(conn, tag, held_from) {
            self.timers.set(PlumtreeTimer::Request(tag), now);
        }
    }

    /// Requests the announced messages of these origins that have not arrived in time. If the
    /// parent in the tree is silent, it is pinged. After a longer silence, one announcer is also
    /// asked to push in its place for a while.
    pub(super) fn request_missing(
        &mut self,
        turn: &mut PeerTurn<'_>,
        flow: &mut Flow,
        tags: Vec<Tag>,
    ) {
        let now = turn.now;
        let delay = graft_delay(&flow.downlink, self.links.iter());

        // A missing message may be on its way from a neighbour that is much slower than the others.
        flow.downlink.challenge_fetches(turn);

        // The requests of all origins are grouped by link, so that they share frames.
        let mut wants: BTreeMap<Conn, Vec<(Tag, Runs)>> = BTreeMap::new();
        for tag in tags {
            for (conn, runs) in self.take_due_requests(now, flow, tag, delay) {
                self.counters.wants += count_of(&runs);
                wants.entry(conn).or_default().push((tag, runs));
            }
            if let Some(at) = self.missing.next_check(now, &tag) {
                self.timers.set(PlumtreeTimer::Request(tag), at);
            }
        }

        if !wants.is_empty() {
            self.tree.ping_silent_parent(turn, &flow.downlink, &mut self.timers);
        }
        for (conn, wanted) in wants {
            send_wants(turn, conn, wanted);
            self.tree.choose_stand_in(now, &flow.downlink, &mut self.links, conn);
        }
        self.update_edges(turn, flow);
    }

    /// Chooses the missing messages of an origin that are requested now, and the link for each.
    /// `delay` is a few round trips. The timeout of these requests is a multiple of it.
    fn take_due_requests(
        &mut self,
        now: Time,
        flow: &Flow,
        tag: Tag,
        delay: Duration,
    ) -> Vec<(Conn, Runs)> {
        self.missing.update(now, tag, self.list.seen(&tag), |conn| self.links.get(conn).is_some());

        // `lowest` is the first missing message that is announced or on its way. Without one there
        // is nothing to request. Nor is anything requested while there is no room for it, because
        // too many of the origin's messages wait here to be passed on or delivered.
        let lowest = self.missing.lowest_expected(now, flow, &tag, self.list.seen(&tag));
        if lowest.is_none_or(|first| self.room(now).room_for(&tag, first) == 0) {
            return Vec::new();
        }

        let under_way = flow.downlink.under_way(now, &tag, None);
        self.missing.take_requests(now, tag, under_way, delay)
    }

    /// Handles a neighbour's request for messages. Those that this peer holds are sent at once, or
    /// queued for an offer. Returns a breach if the request is malformed.
    pub(crate) fn on_want(
        &mut self,
        turn: &mut PeerTurn<'_>,
        uplink: &Uplink,
        conn: Conn,
        want: &[(Tag, Runs)],
    ) -> Result<(), Breach> {
        if !within_bounds(want, MAX_NUMBERS) {
            return Err(Breach);
        }

        let Some(link) = self.links.get(conn) else { return Ok(()) };
        let takes_offers = uplink.has(conn);
        let mut positions = Vec::new();
        let mut has_to_wait = false;
        for (tag, runs) in want {
            // If this peer has dropped an own message that is requested, the neighbour may have no
            // other source for it. That is counted for operators.
            if *tag == self.author.tag() {
                let dropped = self.author.count_dropped(&self.list, runs);
                turn.over_limit_times(Limit::Gone, Some(link.peer), dropped);
            }
            let Some(index) = self.list.by_tag(tag) else { continue };

            // A request below the held messages gets a notice of evictions. Without an answer the
            // neighbour would go on waiting for them.
            let wants_dropped =
                runs.first().is_some_and(|(first, _)| *first < self.list.lowest_held(index));
            if wants_dropped
                && takes_offers
                && let Some(evicted) = self.list.evicted_of(turn.now, index, &|_| false)
            {
                turn.send(conn, Signal::Evicted(evicted));
            }

            // The messages have to be queued if others of their origin are queued for this link, to
            // keep their order.
            has_to_wait |= link.owed.origins().contains_key(tag);

            let room = MAX_SCANNED - positions.len();
            positions.extend(self.list.positions_of(tag, runs).take(room));
        }

        // A message is never sent twice over a link.
        positions.retain(|position| {
            !link.sent.get(*position)
                && self.list.entry(*position).is_some_and(|entry| link.can_get(&entry))
        });

        // A long answer is offered when the uplink has room. The neighbour then knows that the
        // messages are on their way.
        let is_bulk = takes_offers && length_on_link(&self.list, &positions) >= LARGE;
        if has_to_wait || is_bulk || uplink.is_backed_up(turn.now, conn) {
            self.owe_lacking(turn.now, conn, &positions, Debt::Offer);
        } else {
            self.send_messages(turn, uplink, conn, &positions, false);
        }
        Ok(())
    }

    /// Sends messages that the other side lacks, within the limits of one answer. Returns the
    /// number sent. Messages that were sent over this link before are skipped, unless `may_repeat`
    /// is set because a comparison has shown that they did not arrive.
    pub(super) fn send_messages(
        &mut self,
        turn: &mut PeerTurn<'_>,
        uplink: &Uplink,
        conn: Conn,
        positions: &[u64],
        may_repeat: bool,
    ) -> usize {
        let mut sent = 0;
        let mut bytes = 0;
        for position in positions {
            let has_room =
                !Bound::Answered.is_reached(sent, MAX_OFFERED) && bytes < MAX_ANSWER_BYTES;
            if !has_room || uplink.is_congested(conn) {
                break;
            }

            let Some(link) = self.links.get_mut(conn) else { break };
            let Some(entry) = self.list.entry(*position) else { continue };
            let is_unfit = entry.is_batch() && !link.takes_batches;
            if is_unfit || (link.sent.get(*position) && !may_repeat) {
                continue;
            }

            link.mark_sent(*position);
            sent += 1;
            bytes += entry.bytes();
            self.send(turn, vec![conn], *position, entry.outgoing(turn.now));
        }
        sent
    }

    /// Whether a neighbour has a missing message for this peer, and transfers are moving.
    pub(crate) fn is_coming(&self, now: Time, flow: &Flow, tag: Tag, number: u64) -> bool {
        if !flow.downlink.is_receiving(now) {
            return false;
        }
        if self.list.origin_of(&tag).is_some_and(|origin| origin.is_offered(now, number)) {
            return true;
        }

        let under_way = flow.downlink.under_way(now, &tag, None);
        under_way.iter().any(|(first, many)| (*first..first + many).contains(&number))
    }

    /// Whether a neighbour has dropped a missing message, and no other one is sending it.
    pub(crate) fn is_gone(&self, now: Time, flow: &Flow, tag: Tag, number: u64) -> bool {
        number < self.missed.dropped_below(&tag) && !self.is_coming(now, flow, tag, number)
    }
}

/// Whether the received runs of each origin are valid, and name at most `most` messages together.
pub(super) fn within_bounds(named: &[(Tag, Runs)], most: u64) -> bool {
    let counts = named.iter().map(|(_, runs)| count_of(runs));
    named.iter().all(|(_, runs)| is_sane(runs)) && counts.fold(0, u64::saturating_add) <= most
}

/// Approximate bytes that the messages at these log positions take on a link.
fn length_on_link(list: &MessageList, positions: &[u64]) -> usize {
    let entries = positions.iter().filter_map(|position| list.entry(*position));
    entries.map(|entry| GOSSIP_BYTES + entry.bytes()).sum()
}

/// The wait for a message that is expected over one of these links. It is a few round trips of the
/// slowest link of all. But a round trip counts only as far as the distance of these links explains
/// it, so that a neighbour that limps does not lengthen the wait.
fn graft_delay<'a>(downlink: &Downlink, links: impl Iterator<Item = &'a Link>) -> Duration {
    let inflows = links.filter_map(|link| downlink.link(link.conn));
    let distance = inflows.filter_map(|link| link.round_trip.least()).max().unwrap_or_default();

    let slowest = downlink.healthy_round_trip(distance).unwrap_or(FIRST_ROUND_TRIP);
    let delay = slowest.saturating_mul(GRAFT_ROUND_TRIPS);
    delay.clamp(MIN_GRAFT_DELAY, MAX_GRAFT_DELAY)
}

/// Sends requests for messages over a link. The receiver looks up only `MAX_SCANNED` messages
/// for each frame, so longer requests are split.
fn send_wants(turn: &mut PeerTurn<'_>, conn: Conn, wanted: Vec<(Tag, Runs)>) {
    let mut frame = Vec::new();
    let mut count = 0;
    for (tag, mut runs) in wanted {
        while !runs.is_empty() {
            // Move as many of the lowest numbers into the frame as fit.
            let room = Bound::Requested.of(MAX_SCANNED) - count;
            let part = lowest(&runs, room as u64);
            runs = without(&runs, &part);
            count += count_of(&part) as usize;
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
