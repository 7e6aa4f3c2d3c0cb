//! Decides when a starting peer has the tags of the other members.
//!
//! A neighbour with any tags sends their sum as soon as a link is up, before it answers the first
//! ping. So a pong without a sum shows that there are none. Otherwise the neighbour sends its table
//! and marks its end. This peer waits for all its first links, because one
//! neighbour may have just started, too.

use std::time::Duration;

use super::context::Context;
use crate::proto::base::protocol_version::Ability;
use crate::proto::base::sorted::SortedMap;
use crate::proto::base::time::Time;
use crate::proto::base::timers::Alarm;
use crate::proto::machine::Conn;

/// Time after which a responsive neighbour has sent its tags, even without an end mark. Earlier
/// releases send none. Once one neighbour has answered, it also bounds the wait for the others.
const TAGS_TIMEOUT: Duration = Duration::from_secs(1);
/// Number of those timeouts after which a neighbour that marks the end is asked again.
const PATIENCE: u32 = 5;

/// A link over which tags may still arrive.
#[derive(Debug)]
struct AwaitedLink {
    since: Time,
    /// The sum of the neighbour's table, if it has sent one.
    sum: Option<u64>,
    /// Whether this peer has sent its own sum, which requests the neighbour's table.
    is_requested: bool,
    /// Whether a full message had new entries. The table may then be too long to be sent at once.
    may_have_more: bool,
}

/// The progress of a starting peer towards the tags of all members.
#[derive(Debug, Default)]
pub(super) struct TagFetch {
    awaited: SortedMap<Conn, AwaitedLink>,
    first_answer: Option<Time>,
    is_complete: bool,
    next_check: Alarm,
}

impl TagFetch {
    pub fn wake_at(&self) -> Option<Time> {
        self.next_check.next()
    }

    /// Ends the timer. Each turn ends with [`check`](Self::check).
    pub fn wake(&mut self) {
        self.next_check.cancel();
    }

    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Ends the wait.
    pub fn complete(&mut self) {
        *self = Self { is_complete: true, ..Self::default() };
    }

    pub fn link_up(&mut self, since: Time, conn: Conn) {
        if !self.is_complete {
            let link = AwaitedLink { since, sum: None, is_requested: false, may_have_more: false };
            self.awaited.insert(conn, link);
        }
    }

    /// Notes that this peer has sent its sum over a link.
    pub fn sum_sent(&mut self, conn: Conn) {
        if let Some(link) = self.awaited.get_mut(&conn) {
            link.is_requested = true;
        }
    }

    /// Notes a neighbour's sum. Returns whether its table is awaited and not requested yet.
    pub fn sum_received(&mut self, conn: Conn, sum: u64) -> bool {
        self.awaited.get_mut(&conn).is_some_and(|link| {
            link.sum = Some(sum);
            !link.is_requested
        })
    }

    /// Notes a message of the greatest size that had new entries.
    pub fn part_received(&mut self, now: Time, conn: Conn) {
        if let Some(link) = self.awaited.get_mut(&conn) {
            (link.since, link.may_have_more) = (now, true);
        }
    }

    pub fn pong_received(&mut self, now: Time, conn: Conn) {
        if self.awaited.get(&conn).is_some_and(|link| link.sum.is_none_or(|sum| sum == 0)) {
            self.table_received(now, conn);
        }
    }

    /// Notes that this peer has all tags of a neighbour.
    pub fn table_received(&mut self, now: Time, conn: Conn) {
        if self.awaited.remove(&conn).is_some() {
            self.first_answer.get_or_insert(now);
        }
    }

    /// Checks whether the tags have arrived. Call it once the members are known. Returns the links
    /// over which the next part of a long table has to be requested.
    pub fn check(&mut self, cx: &Context, own_sum: u64) -> Vec<Conn> {
        let (now, me, timeout) = (cx.now(), cx.me(), TAGS_TIMEOUT + cx.limits.least_allowance());
        self.awaited.retain(|conn, _| cx.connections.is_link(*conn));
        let mut unfinished = Vec::new();
        for neighbour in cx.neighbours.values() {
            let Some(link) = self.awaited.get_mut(&neighbour.conn) else { continue };
            let is_over = now >= link.since + timeout;
            let has_answered = link.sum.is_some() || neighbour.heard > link.since;
            let marks_end =
                link.sum.is_some() && cx.connections.has(neighbour.conn, Ability::SyncsTags);
            let is_lost = marks_end && now >= link.since + timeout * PATIENCE;
            if is_over && std::mem::take(&mut link.may_have_more) || is_lost {
                link.since = now;
                unfinished.push(neighbour.conn);
            } else if link.sum == Some(own_sum) || is_over && has_answered && !marks_end {
                self.table_received(now, neighbour.conn);
            }
        }
        // Incarnation 0 marks a contact that has never been seen.
        let is_alone =
            cx.members.members().all(|(peer, record)| *peer == me || record.incarnation == 0);
        let is_waiting = !self.awaited.is_empty() || cx.connections.dialled_links() > 0;
        let end = self.first_answer.map(|first| first + timeout);
        if is_alone || end.is_some_and(|end| !is_waiting || now >= end) {
            self.complete();
            return Vec::new();
        }
        let deadlines = self
            .awaited
            .values()
            .flat_map(|link| [1, PATIENCE].map(|times| link.since + timeout * times));
        let deadlines = deadlines.chain(end);
        if let Some(next) = deadlines.filter(|at| *at > now).min() {
            self.next_check.set(next);
        }
        unfinished
    }
}
