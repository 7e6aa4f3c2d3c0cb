//! Runs the [polls](Poll) for the next holders of locks.
//!
//! One poll runs at a time. So a holder of many names that crashes costs each member only a few
//! questions. A member that does not answer soon is also asked over the links (`poll_relay`).

use std::collections::BTreeMap;
use std::time::Duration;

use super::grants::{DataWaiter, Findings};
use crate::proto::base::address::Addr;
use crate::proto::base::bound::Bound;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::{Dot, VersionVector};
use crate::proto::message::Envelope;
use crate::proto::message::poll::{MAX_POLLED, PollStep, RelayedPoll};
use crate::proto::peer::context::Context;
use crate::proto::peer::event::PeerEvent;

/// Time in which a member has to answer. The next holder has to have the name within a second after
/// the lease.
pub(crate) const ANSWER_TIME: Duration = Duration::from_millis(500);
/// The same time for a neighbour that keeps sending. Its answer may wait behind a transfer on a
/// slow link.
const BUSY_ANSWER_TIME: Duration = Duration::from_secs(2);
/// Age up to which a poll serves a further grant. A holder that has lost a name has been silent for
/// longer.
const FRESH: Duration = Duration::from_millis(250);

/// The outcome of a poll, with the waiters that it serves.
pub(super) struct EndedPoll {
    pub waiters: Vec<DataWaiter>,
    pub findings: Findings,
}

/// A poll, and the grants that wait for it. A *poll* asks all members for their writes, because
/// some writes that a lock's next holder needs are unknown, or may be lost.
#[derive(Debug, Default)]
pub(in crate::proto::peer) struct Poll {
    began: Time,
    unasked: Vec<Addr>,
    /// The members that were asked, each with the time by which it has to answer.
    open: BTreeMap<Addr, Time>,
    /// When the members that have not answered by then are asked over the links.
    relay_at: Option<Time>,
    findings: Findings,
    /// The waiters of the poll that runs.
    waiters: Vec<DataWaiter>,
    /// The waiters that need a later poll.
    next_waiters: Vec<DataWaiter>,
    /// The time up to which that later poll waits for the list of members.
    list_awaited: Option<Time>,
}

impl Poll {
    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.open.values().copied().chain(self.list_awaited).chain(self.relay_at).min()
    }

    pub(crate) fn began(&self) -> Time {
        self.began
    }

    /// Adds a waiter to the running poll if that has just begun, and otherwise to the next one.
    /// `advance` has to follow.
    pub(crate) fn add(&mut self, now: Time, waiter: DataWaiter) {
        let is_running = !self.open.is_empty();
        if is_running && now.since(self.began) < FRESH {
            self.waiters.push(waiter);
        } else {
            self.next_waiters.push(waiter);
        }
    }

    /// The waiters, with the members whose answers are missing so far.
    pub(crate) fn waiters(&self) -> impl Iterator<Item = (&DataWaiter, Vec<Addr>)> {
        let unanswered = || self.findings.silent.iter().chain(self.open.keys()).copied().collect();
        let later = self.next_waiters.iter().map(|waiter| (waiter, Vec::new()));
        self.waiters.iter().map(move |waiter| (waiter, unanswered())).chain(later)
    }

    /// Removes the waiters that have gone. A poll that has begun goes on.
    pub(crate) fn retain(&mut self, is_kept: impl Fn(&DataWaiter) -> bool) {
        self.waiters.retain(&is_kept);
        self.next_waiters.retain(&is_kept);
        if self.next_waiters.is_empty() {
            self.list_awaited = None;
        }
    }

    /// Notes the first writes that wait for the disk of a member. Its answer follows.
    pub(crate) fn unconfirmed_reported(&mut self, peer: Addr, firsts: &VersionVector) {
        for (replica, count) in firsts.iter() {
            if self.open.contains_key(&peer) && self.findings.unconfirmed.has_room_for(replica) {
                self.findings.unconfirmed.raise(replica, count);
            }
        }
    }

    /// Notes the first write of any replica that waits for the disk of a member. Its answer follows.
    pub(crate) fn unwritten_reported(&mut self, peer: Addr, first: &Dot) {
        if self.open.contains_key(&peer) && self.findings.unwritten.has_room_for(&first.replica) {
            self.findings.unwritten.add(first);
        }
    }

    /// Notes that a member has started with its disk. Its answer follows.
    pub(crate) fn recovery_reported(&mut self, peer: Addr) {
        if self.open.contains_key(&peer) && self.findings.recovered.last() != Some(&peer) {
            self.findings.recovered.push(peer);
        }
    }

    /// Handles the answer of a member. `writes` is None if the member has failed to answer.
    pub(crate) fn answered(&mut self, peer: Addr, writes: Option<&VersionVector>) {
        if self.open.remove(&peer).is_none() {
            return;
        }

        // Once the findings have outgrown the limits of a version vector, further members count as
        // silent.
        match writes {
            Some(writes) if self.findings.writes.is_sane() => self.findings.writes.merge(writes),
            _ => self.findings.silent.push(peer),
        }
    }

    /// Advances the [poll](Poll) on behalf of the waiters: new holders of locks. Begins one if
    /// needed, gives up on late members, and asks further ones.
    ///
    /// Returns the poll once each member has answered or counts as silent. The caller then calls
    /// again, because further waiters may need the next poll.
    pub(super) fn advance(&mut self, cx: &mut Context, has_member_list: bool) -> Option<EndedPoll> {
        // A member that is late may take no new connection, so it is asked over the links too.
        self.relay_if_due(cx);

        let is_idle = self.waiters.is_empty() && self.open.is_empty();
        if is_idle && !self.begin_next(cx, has_member_list) {
            return None;
        }

        self.end_overdue(cx);
        self.ask_further(cx);
        if !self.open.is_empty() {
            return None;
        }

        let waiters = std::mem::take(&mut self.waiters);
        let findings = std::mem::take(&mut self.findings);
        Some(EndedPoll { waiters, findings })
    }

    /// Asks the members whose answers are late over the links too. Such a member may take no new
    /// connection, as behind a firewall.
    fn relay_if_due(&mut self, cx: &mut Context) {
        let now = cx.now();
        let is_due = self.relay_at.take_if(|at| *at <= now).is_some();
        if is_due && !self.open.is_empty() {
            let step = PollStep::Question(self.open.keys().copied().collect());
            let poll = RelayedPoll { asker: cx.me(), serial: (cx.own.incarnation(), now), step };
            cx.flood(None, Envelope::Poll(Box::new(poll)));
        }
    }

    /// Clears the state of the last poll. Then begins to ask all members for their writes again, if
    /// further new holders of locks wait for that. Returns whether a poll has begun.
    fn begin_next(&mut self, cx: &Context, has_member_list: bool) -> bool {
        let now = cx.now();
        self.unasked = Vec::new();
        self.findings = Findings::default();
        self.relay_at = None;
        if self.next_waiters.is_empty() {
            return false;
        }

        // A peer that has just started would ask nobody, and take that for a whole answer. So it
        // waits for the list of members. If none comes, it lists itself as not having answered, in
        // place of the unknown members. The result then counts as incomplete.
        if !has_member_list {
            let wait_ends = *self.list_awaited.get_or_insert(now + cx.config.delivery_wait);
            if now < wait_ends {
                return false;
            }
            self.findings.silent.push(cx.me());
        }
        self.list_awaited = None;

        let others = cx.members.members().map(|(peer, _)| *peer).filter(|peer| *peer != cx.me());
        self.unasked = others.collect();
        self.began = now;
        self.waiters = std::mem::take(&mut self.next_waiters);
        true
    }

    /// Counts the members whose time to answer is over as silent.
    fn end_overdue(&mut self, cx: &Context) {
        let now = cx.now();

        // A neighbour that keeps sending gets more time. Its answer may wait behind a transfer.
        let busy_until = self.began + BUSY_ANSWER_TIME;
        for (peer, until) in self.open.iter_mut().filter(|(_, until)| **until <= now) {
            let is_sending = cx
                .neighbours
                .get(peer)
                .is_some_and(|link| now.since(link.last_received) < ANSWER_TIME / 2);
            if is_sending {
                *until = busy_until.min(now + ANSWER_TIME);
            }
        }

        let overdue = self.open.iter().filter(|(_, until)| **until <= now);
        self.findings.silent.extend(overdue.map(|(peer, _)| *peer));
        self.open.retain(|_, until| now < *until);
    }

    /// Asks further members, so that at most `MAX_POLLED` questions are open.
    fn ask_further(&mut self, cx: &mut Context) {
        let now = cx.now();
        while !self.unasked.is_empty()
            && !Bound::Polled.is_reached(self.open.len(), MAX_POLLED)
            && let Some(peer) = self.unasked.pop()
        {
            self.open.insert(peer, now + ANSWER_TIME + 2 * cx.limits.allowance(&peer));
            self.relay_at.get_or_insert(now + ANSWER_TIME / 2);
            cx.report(PeerEvent::ReplicaChosen(peer));
        }
    }
}
