//! Lazy push: announces messages over links on which they are not pushed, and requests announced
//! messages that never arrived.
//!
//! An announcement names messages by their origin and runs of numbers. Many announcements share one
//! frame, so they stay far smaller than the messages. A message is never sent twice over a link.

use std::time::Duration;

use super::MAX_PAYLOAD;
use super::link::Link;
use super::plumtree::{MissingMessage, Plumtree, PlumtreeTimer};
use super::runs::{gather, is_sane};
use super::uplink::Mode;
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
/// Maximum number of missing messages that are remembered. Anti-entropy finds the rest.
const MAX_MISSING: usize = 16_384;
/// Maximum number of missing messages charged to one link, their first announcer. A neighbour that
/// announces fake messages therefore cannot fill the whole table.
const MAX_MISSING_OF_LINK: usize = MAX_MISSING / 4;
/// Maximum number of messages in one request, so that it fits a frame. The rest are requested a
/// moment later.
const REQUEST_BATCH: usize = 4_096;
/// Maximum number of messages that one frame may mark as known to its sender, and of gaps examined
/// per run. This bounds the work per frame, since twenty bytes can name a thousand messages.
const MAX_MARKED: usize = 256;
/// Maximum number of announcers remembered for one missing message. If none of them sends it,
/// anti-entropy does.
const MAX_ANNOUNCERS: usize = 8;
/// Maximum number of messages in one answer. The other side has to request the rest again.
const MAX_ANSWER_MESSAGES: usize = 2_048;
/// Payload bytes after which one answer ends.
const MAX_ANSWER_BYTES: usize = 2 << 20;
/// Maximum number of messages that are looked up for one request, sent or not.
pub(super) const MAX_SCANNED: usize = 4_096;
/// Maximum number of message numbers that one frame may announce or request.
const MAX_NUMBERS: u64 = 1 << 16;
/// Time without a push after which the parent counts as silent. Requesting a missing message then
/// also makes the announcer's link eager for a while. This is a few times `ANNOUNCE_INTERVAL`.
const PARENT_SILENCE: Duration = Duration::from_millis(400);
/// How long a link stays eager when it stands in for a silent parent.
const GRAFTED_FOR: Duration = Duration::from_secs(10);

/// Interval at which a message on its way is checked. Its link may have been lost.
const RECHECK: Duration = Duration::from_millis(200);
/// Time for which a requested message counts as on its way after a part of any message has arrived.
const ARRIVAL_GAP: Duration = Duration::from_secs(1);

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
        let delay = self.graft_delay();
        let mut noted = 0;
        for (tag, runs) in have {
            let index = self.list.by_tag(&tag);
            for (first, many) in runs {
                let Some(link) = self.links.get_mut(&conn) else { return Ok(()) };
                let origin = index.and_then(|index| self.list.origin(index));
                if let Some(index) = index {
                    for position in
                        self.list.positions_in(index, first, many).take(MAX_MARKED - noted)
                    {
                        link.known.set(position);
                        noted += 1;
                    }
                }
                let gaps: Vec<(u64, u64)> = match origin {
                    Some(origin) => origin.seen.gaps(first, many).take(MAX_MARKED).collect(),
                    None => vec![(first, first.saturating_add(many) - 1)],
                };
                for number in gaps.into_iter().flat_map(|(low, high)| low..=high) {
                    if !self.add_missing(turn, conn, (tag, number)) {
                        return Ok(());
                    }
                    self.timers.set_if_unset(PlumtreeTimer::Request(tag, number), turn.now + delay);
                }
            }
        }
        Ok(())
    }

    /// Records that a neighbour has a message that is missing here. Returns false if there is no room.
    fn add_missing(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, name: (Tag, u64)) -> bool {
        let Some(link) = self.links.get_mut(&conn) else { return false };
        let is_full = self.missing.len() >= MAX_MISSING || link.missing >= MAX_MISSING_OF_LINK;
        if !self.missing.contains_key(&name) {
            if is_full {
                turn.over_limit(Limit::Announced, Some(link.peer));
                return false;
            }
            link.missing += 1;
            let missing = MissingMessage { first_announcer: conn, ..MissingMessage::default() };
            self.missing.insert(name, missing);
        }
        self.add_announcer(conn, name);
        true
    }

    /// Records another source of a message, if that message is missing.
    pub(super) fn add_announcer(&mut self, conn: Conn, name: (Tag, u64)) {
        if let Some(MissingMessage { announcers, .. }) = self.missing.get_mut(&name)
            && announcers.len() < MAX_ANNOUNCERS
            && !announcers.contains(&conn)
        {
            announcers.push(conn);
        }
    }

    /// Records that a neighbour has dropped the messages of an origin below `held_from`. Those that were
    /// requested from it are requested from their next announcers at once.
    pub(super) fn remove_announcer(&mut self, now: Time, conn: Conn, tag: Tag, held_from: u64) {
        let dropped = self.missing.range((tag, 0)..(tag, held_from)).map(|(name, _)| *name);
        for name in dropped.collect::<Vec<_>>() {
            let Some(missing) = self.missing.get_mut(&name) else { continue };
            let Some(at) = missing.announcers.iter().position(|announcer| *announcer == conn)
            else {
                continue;
            };
            missing.announcers.remove(at);
            missing.requests -= usize::from(at < missing.requests);
            if missing.source.is_some_and(|(source, _)| source == conn) {
                self.timers.set(PlumtreeTimer::Request(name.0, name.1), now);
            }
        }
    }

    /// Records that an offered message is requested with the answer of this serial. Returns false if
    /// there is no room.
    pub(super) fn record_fetch(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        name: (Tag, u64),
        serial: u64,
    ) -> bool {
        let has_room = self.add_missing(turn, conn, name);
        let Some(missing) = self.missing.get_mut(&name) else { return has_room };
        // The announcers before `requests` have been tried.
        let untried = missing.announcers.get_mut(missing.requests..).unwrap_or_default();
        if let Some(at) = untried.iter().position(|other| *other == conn) {
            untried.swap(0, at);
            missing.requests += 1;
        }
        missing.source = Some((conn, Some(serial)));
        self.counters.wants += 1;
        self.timers.set(PlumtreeTimer::Request(name.0, name.1), turn.now + RECHECK);
        true
    }

    /// The link over which a requested message is on its way.
    pub(super) fn source_of(&self, now: Time, name: (Tag, u64)) -> Option<Conn> {
        let (conn, serial) = self.missing.get(&name)?.source?;
        let link = self.links.get(&conn)?;
        let is_under_way = match serial {
            Some(serial) => {
                link.is_fetching(now)
                    && link.inflow.fetches.iter().any(|fetch| fetch.serial == serial)
            }
            None => now < link.inflow.arriving + ARRIVAL_GAP,
        };
        is_under_way.then_some(conn)
    }

    fn graft_delay(&self) -> Duration {
        let slowest = self.links.values().filter_map(|link| link.round_trip).max();
        let delay = slowest.unwrap_or(FIRST_ROUND_TRIP).saturating_mul(GRAFT_ROUND_TRIPS);
        delay.clamp(MIN_GRAFT_DELAY, MAX_GRAFT_DELAY)
    }

    /// Requests announced messages that have not arrived. All requests that are due to the same
    /// announcer share one frame.
    pub(super) fn request_missing(&mut self, turn: &mut PeerTurn<'_>, first: (Tag, u64)) {
        let mut wants: SortedMap<Conn, SortedMap<Tag, Vec<u64>>> = SortedMap::new();
        let delay = self.graft_delay();
        let mut next = Some(first);
        let mut asked = 0;
        let is_backlogged = self.is_backlogged(turn.now);
        while let Some(name) = next {
            asked += 1;
            let is_full = || is_backlogged && !self.has_room(turn.now, name, (1, MAX_PAYLOAD));
            if self.source_of(turn.now, name).is_some() || is_full() {
                self.timers.set(PlumtreeTimer::Request(name.0, name.1), turn.now + RECHECK);
            } else if let Some(conn) = self.next_announcer(turn.now, name, delay) {
                wants.entry(conn).or_default().entry(name.0).or_default().push(name.1);
            }
            if Bound::Requested.is_reached(asked, REQUEST_BATCH) {
                break;
            }
            next = match self.timers.due(turn.now) {
                Some((_, PlumtreeTimer::Request(tag, number))) => Some((tag, number)),
                Some((at, other)) => {
                    self.timers.set(other, at);
                    None
                }
                None => None,
            };
        }
        let silent = self
            .tree
            .parent
            .and_then(|parent| self.links.get(&parent))
            .is_none_or(|parent| turn.now.since(parent.edge.last_push) > PARENT_SILENCE);
        for (conn, wanted) in wants {
            let mut want = Vec::new();
            for (tag, mut numbers) in wanted {
                numbers.sort_unstable();
                self.counters.wants += numbers.len() as u64;
                want.push((tag, gather(numbers)));
            }
            turn.send(conn, Broadcast::Want(want));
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

    /// Returns the next announcer to request a missing message from. None if the message has
    /// arrived or no announcer is left.
    fn next_announcer(&mut self, now: Time, name: (Tag, u64), delay: Duration) -> Option<Conn> {
        let missing = self.missing.get_mut(&name)?;
        let links = &self.links;
        let tried = missing.announcers.iter().take(missing.requests);
        missing.requests = tried.filter(|conn| links.contains_key(conn)).count();
        missing.announcers.retain(|conn| links.contains_key(conn));
        let conn = missing.announcers.get(missing.requests).copied();
        if conn.is_some() {
            missing.requests += 1;
            missing.source = conn.map(|conn| (conn, None));
            // Back off exponentially, because an announcer may be slow under load.
            let wait = delay.saturating_mul(1 << missing.requests.min(6));
            self.timers.set(PlumtreeTimer::Request(name.0, name.1), now + wait);
        } else {
            // No announcer is left. Another announcement or anti-entropy will bring the message.
            self.forget_missing(&name);
        }
        conn
    }

    /// Forgets a missing message that has arrived or is given up. Returns false if it was not
    /// missing.
    pub(super) fn forget_missing(&mut self, name: &(Tag, u64)) -> bool {
        let Some(missing) = self.missing.remove(name) else { return false };
        if let Some(link) = self.links.get_mut(&missing.first_announcer) {
            link.missing = link.missing.saturating_sub(1);
        }
        true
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
        let (mut positions, mut is_too_fast) = (Vec::new(), false);
        let mine = self.author.tag();
        let link = self.links.get(&conn);
        let peer = link.map(|link| link.peer);
        for (tag, runs) in want {
            if *tag == mine {
                turn.over_limit_times(Limit::Gone, peer, self.count_dropped_own(runs));
            }
            let Some(index) = self.list.by_tag(tag) else { continue };
            is_too_fast |= self.uplink.has(conn)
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
        if is_too_fast || self.uplink.mode(turn.now, conn) == Mode::BackedUp {
            // The other side may have declined them while another source seemed to send them.
            positions.retain(|at| self.links.get(&conn).is_some_and(|link| !link.sent.get(*at)));
            self.owe_lacking(conn, &positions, false);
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
                !Bound::Answered.is_reached(sent, MAX_ANSWER_MESSAGES) && bytes < MAX_ANSWER_BYTES;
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
