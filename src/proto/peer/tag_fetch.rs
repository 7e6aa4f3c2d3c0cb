//! Decides when a starting peer has the tags of the other members.
//!
//! A neighbour with any tags sends their sum as soon as a link is up, before it answers the first
//! ping. So a pong without a sum shows that there are none. Otherwise the neighbour sends its table
//! and marks its end. This peer waits for all its first links, because one
//! neighbour may have just started, too.

use std::collections::BTreeMap;
use std::time::Duration;

use super::context::Context;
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
    /// When the link came up, or its table last made progress or was requested again.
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
    awaited: BTreeMap<Conn, AwaitedLink>,
    first_answer: Option<Time>,
    is_complete: bool,
    next_check: Alarm,
}

impl TagFetch {
    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.next_check.next()
    }

    /// Ends the timer. Each turn ends with [`check`](Self::check).
    pub(crate) fn wake(&mut self) {
        self.next_check.cancel();
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Ends the wait.
    pub(crate) fn complete(&mut self) {
        *self = Self { is_complete: true, ..Self::default() };
    }

    pub(crate) fn link_up(&mut self, since: Time, conn: Conn) {
        if !self.is_complete {
            let link = AwaitedLink { since, sum: None, is_requested: false, may_have_more: false };
            self.awaited.insert(conn, link);
        }
    }

    /// Notes that this peer has sent its sum over a link.
    pub(crate) fn sum_sent(&mut self, conn: Conn) {
        if let Some(link) = self.awaited.get_mut(&conn) {
            link.is_requested = true;
        }
    }

    /// Notes a neighbour's sum. Returns whether its table is awaited and not requested yet.
    pub(crate) fn sum_received(&mut self, conn: Conn, sum: u64) -> bool {
        let Some(link) = self.awaited.get_mut(&conn) else { return false };
        link.sum = Some(sum);
        !link.is_requested
    }

    /// Notes a message of the greatest size that had new entries.
    pub(crate) fn part_received(&mut self, now: Time, conn: Conn) {
        if let Some(link) = self.awaited.get_mut(&conn) {
            link.since = now;
            link.may_have_more = true;
        }
    }

    /// Ends the wait for a neighbour that has no tags. Otherwise it would have sent their sum
    /// before its pong.
    pub(crate) fn pong_received(&mut self, now: Time, conn: Conn) {
        if self.awaited.get(&conn).is_some_and(|link| link.sum.is_none_or(|sum| sum == 0)) {
            self.table_received(now, conn);
        }
    }

    /// Notes that this peer has all tags of a neighbour.
    pub(crate) fn table_received(&mut self, now: Time, conn: Conn) {
        if self.awaited.remove(&conn).is_some() {
            self.first_answer.get_or_insert(now);
        }
    }

    /// Checks whether a starting peer has the tags of all members, and ends its wait if so. Call it
    /// once the members are known. `own_sum` is the checksum of its table. Returns the links over
    /// which the table, or its next part, has to be requested.
    pub(crate) fn check(&mut self, cx: &Context, own_sum: u64) -> Vec<Conn> {
        let now = cx.now();
        let timeout = TAGS_TIMEOUT + cx.limits.least_allowance();
        let unfinished = self.check_links(cx, own_sum, timeout);

        // A peer without other members has no tags to fetch. Incarnation 0 marks a contact that has
        // never been seen.
        let is_alone =
            cx.members.members().all(|(peer, record)| *peer == cx.me() || record.incarnation == 0);

        // One neighbour has to send its whole table. It may have just started too, so the other
        // links then get one timeout to follow.
        let awaits_others = !self.awaited.is_empty() || cx.connections.dialled_links() > 0;
        let end = self.first_answer.map(|first| first + timeout);
        let has_all_answers = end.is_some_and(|end| !awaits_others || now >= end);
        if is_alone || has_all_answers {
            self.complete();
            return Vec::new();
        }

        // The timer fires at the next time at which one of these checks can have another result.
        let link_deadlines = self
            .awaited
            .values()
            .flat_map(|link| [1, PATIENCE].map(|times| link.since + timeout * times));
        if let Some(next) = link_deadlines.chain(end).filter(|at| *at > now).min() {
            self.next_check.set(next);
        }
        unfinished
    }

    /// Ends a starting peer's wait for each neighbour whose table of tags has arrived. Returns the
    /// links over which the table has to be requested again. Tables are compared by their
    /// [sums](super::tag_table::TagTable).
    fn check_links(&mut self, cx: &Context, own_sum: u64, timeout: Duration) -> Vec<Conn> {
        let now = cx.now();
        self.awaited.retain(|conn, _| cx.connections.is_link(*conn));

        let mut unfinished = Vec::new();
        for neighbour in cx.neighbours.values() {
            let Some(link) = self.awaited.get_mut(&neighbour.conn) else { continue };
            let is_timed_out = now >= link.since + timeout;
            let marks_end = link.sum.is_some();

            // A neighbour sends only a part of a long table, so a pause after a full message calls
            // for the next request. So does a message that marks the table's end, if it is long
            // overdue.
            let needs_next_part = is_timed_out && link.may_have_more;
            let is_end_lost = marks_end && now >= link.since + timeout * PATIENCE;
            if needs_next_part || is_end_lost {
                link.may_have_more = false;
                link.since = now;
                unfinished.push(neighbour.conn);
                continue;
            }

            // Equal sums show equal tables. A neighbour without tags sends no sum, and marks no
            // end. If it has sent anything else, its table counts as empty after the timeout.
            let has_answered = neighbour.last_received > link.since;
            let has_had_time = is_timed_out && has_answered && !marks_end;
            if link.sum == Some(own_sum) || has_had_time {
                self.table_received(now, neighbour.conn);
            }
        }
        unfinished
    }
}
