//! Anti-entropy over a link: two peers compare the messages that they hold, and so find those that
//! gossip lost.
//!
//! A round starts with a digest, and equal digests end it. Otherwise the peers take turns narrowing
//! down the difference (`reconcile`), and each sends the messages that the other lacks. They
//! compare stored messages, so no message can count as seen without being held.
//!
//! A *question* is a digest or step that expects an answer. A link delivers in order. So when a
//! question is answered, everything that was sent before the question has arrived or was lost. If
//! the answer shows that such a message is missing, it is sent again. Messages sent after the
//! question are left alone. A step that answers no open question is ignored.
//!
//! A message that this peer has refused, or cannot check yet, is compared as a *placeholder*, so that no neighbour sends
//! it again. A neighbour that has never received it would differ in each round, and no round could mend that. So the
//! digests over a link leave out the placeholders that its last round has found missing at the other side.
//!
//! Full lists rarely match: a peer that lags lacks the newest messages, and still holds those that its neighbours have
//! dropped. So comparisons have a budget of processor time, and a peer declines to search the same difference again and
//! again. While the messages of an origin turn over, a comparison mends only those that were lost on the link.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::SmallRng;

use super::MAX_AGE;
use super::authenticity::MAX_PLACEHOLDERS;
use super::index::IdIndex;
use super::list::{HeldMessage, MAX_MESSAGES, MessageList};
use super::owed::{Debt, MAX_OFFERED_EARLIER};
use super::plumtree::{EXPIRE_INTERVAL, Plumtree, PlumtreeTimer};
use super::reconcile::{self, Findings, PendingQuestion};
use super::room::lowest_of;
use super::uplink::LARGE;
use crate::proto::base::sorted::sort;
use crate::proto::base::time::Time;
use crate::proto::machine::Conn;
use crate::proto::machine::event::Severity;
use crate::proto::machine::turn::PeerTurn;
use crate::proto::message::{AntiEntropy, Breach, Parts, Print, Ranges};

/// Anti-entropy does not send messages younger than this, because gossip is probably still
/// delivering them. It exceeds `FRESH_AGE`, below which messages are not even compared.
const SETTLE_TIME: Duration = Duration::from_secs(3);
/// Delay before a follow-up digest, after an unanswered question or after sending messages.
/// Follow-ups continue until the digests match or a retry would not help. The delay allows for a
/// few round trips and a busy peer.
const CONFIRM_AFTER: Duration = Duration::from_secs(1);
/// Maximum number of follow-up digests per round. Without it, a peer that keeps rejecting the
/// messages it lacks would be retried forever.
const MAX_CONFIRMATIONS: u8 = 6;
/// Maximum number of back-to-back rounds, enough to transfer a full message list. More would be
/// useless if the other side refuses the messages.
const MAX_CONSECUTIVE_ROUNDS: u8 = 64;
/// Time without a regular round for each identity that was compared. That is about a hundred times what it takes.
const PAUSE_OF_ID: Duration = Duration::from_micros(100);
/// Bytes of a digest on the wire, and of the answer if it matches.
const DIGEST_BYTES: u64 = 40;
/// Bytes of a `Ranges` message without its parts: round numbers, salt, age limit and three lengths.
const STEP_BYTES: u64 = 16;
/// Bytes per message ID. Used to compute the saving over sending a list of all IDs.
const ID_BYTES: u64 = 32;

impl Plumtree {
    /// Whether an answer from the other side is still missing.
    pub(crate) fn is_sync_pending(&self, conn: Conn) -> bool {
        self.links.get(&conn).is_some_and(|link| link.comparison.has_pending())
    }

    /// Begins a round with the peer at the other end. With `all`, it also compares messages that
    /// gossip is still spreading.
    pub(crate) fn begin_sync(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, all: bool) {
        if let Some(link) = self.links.get_mut(&conn) {
            link.comparison.consecutive_rounds = 0;
        }
        if !all && self.postpone_sync(turn.now, PlumtreeTimer::Compare(conn)) {
            return;
        }
        self.next_round(turn, conn, all);
    }

    pub(super) fn next_round(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, all: bool) {
        if let Some(link) = self.links.get_mut(&conn) {
            link.comparison.confirmations = 0;
        }
        self.counters.sync.rounds += 1;
        self.send_digest(turn, conn, all);
    }

    /// Postpones a round if comparisons have used up their budget. Returns whether they have.
    fn postpone_sync(&mut self, now: Time, timer: PlumtreeTimer) -> bool {
        let is_used_up = self.compared_until > now + CONFIRM_AFTER;
        if is_used_up {
            self.timers.set_if_unset(timer, self.compared_until);
        }
        is_used_up
    }

    /// Sends another digest, because one round may not have sent all missing messages.
    pub(super) fn confirm_sync(&mut self, turn: &mut PeerTurn<'_>, conn: Conn) {
        if self.postpone_sync(turn.now, PlumtreeTimer::Confirm(conn)) {
            return;
        }
        let Some(link) = self.links.get_mut(&conn) else { return };
        let is_busy = self.uplink.is_congested(conn) || self.owing.contains(&conn);
        if link.comparison.confirmations < MAX_CONFIRMATIONS && !is_busy {
            link.comparison.confirmations += 1;
            if link.comparison.awaits_answer_to_digest() {
                turn.timed_out("comparison");
            }
            self.send_digest(turn, conn, false);
        }
    }

    fn send_digest(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, all: bool) {
        self.list.settle(turn.now, all);
        self.forget_surplus_refused();
        let start = self.list.first_position();
        let Some(link) = self.links.get_mut(&conn) else { return };
        let round = link.comparison.ask(turn.now, start);
        link.comparison.last_digest = round;
        link.comparison.digested_before = self.list.settled_before();
        link.comparison.bytes += DIGEST_BYTES;
        self.counters.sync.bytes += DIGEST_BYTES;
        let digest = |index: &mut IdIndex| index.digest_without(&link.comparison.unshared);
        let (count, digest) = self.list.with_index(turn.now, link.history, digest);
        turn.send(conn, AntiEntropy::Digest { round, count: count as u64, digest, fresh: all });
        self.timers.set(PlumtreeTimer::Confirm(conn), turn.now + CONFIRM_AFTER);
    }

    /// Ends a round: the other side holds the same messages.
    pub(crate) fn on_sync_matched(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, to: u64) {
        let Some(link) = self.links.get_mut(&conn) else { return };
        if link.comparison.take_answered(to).is_some() {
            self.timers.cancel(&PlumtreeTimer::Confirm(conn));
            // The answer says nothing about the messages that came after the digest.
            if to >= link.comparison.last_digest {
                link.mark_synced(link.comparison.digested_before);
            }
            self.log_comparison(turn, conn);
        }
    }

    /// Answers the digest with which the other side begins a round. Returns a breach if the digest
    /// is invalid.
    pub(crate) fn on_sync_digest(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        rng: &mut SmallRng,
        theirs: (u64, u64, [u8; 32]),
        fresh: bool,
    ) -> Result<(), Breach> {
        let (round, count, digest) = theirs;
        if count > (MAX_MESSAGES + MAX_PLACEHOLDERS) as u64 {
            return Err(Breach);
        }
        self.list.settle(turn.now, fresh);
        let Some(link) = self.links.get_mut(&conn) else { return Ok(()) };
        link.comparison.bytes += DIGEST_BYTES;
        self.counters.sync.bytes += DIGEST_BYTES;
        let is_full = self.list.cutoff_with_quotas().is_some();
        let opening = self.list.with_index(turn.now, link.history, |index| {
            let (own_count, own_digest) = index.digest_without(&link.comparison.unshared);
            let salt = (count != own_count as u64 || digest != own_digest).then(|| rng.random())?;
            let is_known = is_full && link.comparison.is_known_difference([own_digest, digest]);
            // A step without ranges ends the round.
            Some((salt, if is_known { Parts::default() } else { reconcile::open(index, salt) }))
        });
        let Some((salt, parts)) = opening else {
            self.counters.sync.matched += 1;
            turn.send(conn, AntiEntropy::Matched(round));
            link.mark_synced(self.list.settled_before());
            self.log_comparison(turn, conn);
            return Ok(());
        };
        link.comparison.unshared = Vec::new();
        self.send_step(turn, conn, Ranges { to: round, round: 0, salt, floor: 0, parts });
        Ok(())
    }

    /// Sends a reconciliation step. If the step needs an answer, tracks it and sets the follow-up
    /// timer.
    fn send_step(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, mut ranges: Ranges) {
        let start = self.list.first_position();
        let Some(link) = self.links.get_mut(&conn) else { return };
        if ranges.parts.is_question() {
            ranges.round = link.comparison.ask(turn.now, start);
            self.timers.set(PlumtreeTimer::Confirm(conn), turn.now + CONFIRM_AFTER);
        }
        let age = |at| u64::try_from(turn.now.since(at).as_millis()).unwrap_or(u64::MAX);
        // A guest makes no offers, so this peer could not decline the messages that it has dropped.
        let cutoff = if link.guest { self.list.cutoff_with_quotas() } else { self.list.floor() };
        let cutoff =
            cutoff.max((link.history < MAX_AGE).then(|| turn.now.saturating_sub(link.history)));
        ranges.floor = cutoff.map_or(0, |at| age(at).max(1));
        let bytes = bytes(&ranges.parts);
        link.comparison.bytes += bytes;
        self.counters.sync.bytes += bytes;
        turn.send(conn, AntiEntropy::Ranges(Box::new(ranges)));
    }

    /// Answers a step of the other side. Returns a breach if the step is invalid.
    pub(crate) fn on_sync_ranges(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        ranges: &Ranges,
    ) -> Result<(), Breach> {
        if !reconcile::is_sane(&ranges.parts) {
            return Err(Breach);
        }
        let Some(link) = self.links.get_mut(&conn) else { return Ok(()) };
        let Some(question) = link.comparison.take_answered(ranges.to) else { return Ok(()) };
        self.timers.cancel(&PlumtreeTimer::Confirm(conn));
        let bytes = bytes(&ranges.parts);
        link.comparison.bytes += bytes;
        self.counters.sync.bytes += bytes;
        // Index the messages that arrived since the last step. Otherwise they would seem to be
        // missing, and be requested.
        self.list.settle(turn.now, false);
        if ranges.to == link.comparison.last_digest {
            link.comparison.unshared = Vec::new();
        }
        let unshared = &mut link.comparison.unshared;
        let Findings { lacking, common, compared, reply, cut } =
            self.list.with_index(turn.now, link.history, |index| {
                reconcile::answer_noting_placeholders(index, ranges.salt, &ranges.parts, unshared)
            });
        link.comparison.compared += compared as u64;
        self.counters.sync.compared += compared as u64;
        let listed: usize = reply.lists.iter().map(|(_, names)| names.len()).sum();
        let paid = self.compared_until.max(turn.now) + PAUSE_OF_ID * (compared + listed) as u32;
        self.compared_until = paid.min(turn.now + EXPIRE_INTERVAL);
        // Skip the IDs that are indexed without a stored message (placeholders).
        let held = common.into_iter().filter(|position| self.list.entry(*position).is_some());
        held.for_each(|position| link.known.set(position));
        let oldest = (ranges.floor > 0).then(|| Duration::from_millis(ranges.floor));
        let lacking = self.sendable(turn.now, conn, lacking, &question, oldest);
        let is_over = !reply.is_question();
        if !reply.is_empty() {
            let (to, salt) = (ranges.round, ranges.salt);
            self.send_step(turn, conn, Ranges { to, round: 0, salt, floor: 0, parts: reply });
        }
        let bytes = lacking
            .iter()
            .filter_map(|position| self.list.entry(*position))
            .map(|entry| entry.bytes());
        let was_sent =
            |position: &u64| self.links.get(&conn).is_some_and(|link| link.sent.get(*position));
        // Other neighbours may find the same messages missing, and the receiver may have dropped those
        // that it got before.
        let is_offered = self.uplink.has(conn)
            && (bytes.sum::<usize>() >= LARGE
                || lacking.len() > MAX_OFFERED_EARLIER
                || !lacking.is_empty() && self.owing.contains(&conn)
                || lacking.iter().any(was_sent));
        let sent = if is_offered {
            self.owe_lacking(turn.now, conn, &lacking, Debt::Repair);
            lacking.len()
        } else {
            self.send_messages(turn, conn, &lacking, true)
        };
        self.counters.sync.sent += sent as u64;
        if let Some(link) = self.links.get_mut(&conn) {
            link.comparison.sent += sent as u64;
            link.owed.resumes_sync |= is_offered && cut;
        }
        if is_over {
            self.log_comparison(turn, conn);
        }
        let is_more = !is_offered && sent > 0 && (cut || sent < lacking.len());
        let goes_on = is_more
            && self.links.get_mut(&conn).is_some_and(|link| {
                link.comparison.consecutive_rounds =
                    link.comparison.consecutive_rounds.saturating_add(1);
                link.comparison.consecutive_rounds <= MAX_CONSECUTIVE_ROUNDS
            });
        if goes_on {
            // One answer could not carry everything, so another round begins at once.
            self.next_round(turn, conn, true);
        } else if sent > 0 {
            self.timers.set(PlumtreeTimer::Confirm(conn), turn.now + CONFIRM_AFTER);
        }
        Ok(())
    }

    /// Filters `lacking` down to the messages that may be sent now, in arrival order. The other
    /// side accepts only messages younger than `oldest`.
    pub(super) fn sendable(
        &mut self,
        now: Time,
        conn: Conn,
        mut lacking: Vec<u64>,
        question: &PendingQuestion,
        oldest: Option<Duration>,
    ) -> Vec<u64> {
        let Some(link) = self.links.get(&conn) else { return Vec::new() };
        let (mut resent, lately) = (0, now.saturating_sub(EXPIRE_INTERVAL));
        lacking.retain(|position| {
            self.list.entry(*position).is_some_and(|entry| {
                oldest.is_none_or(|oldest| now.since(entry.published_here()) < oldest)
                    && !MessageList::is_near_age_limit(now, &entry)
                    && !link.declined.get(*position)
            })
        });
        let is_unoffered = |entry: &HeldMessage<'_>| link.guest && entry.bytes() >= LARGE;
        // A guest gets a large message only once the neighbours that wait for offers have had the uplink, and time to pass
        // it on. No later one of its origin may pass it, unless one of the two is unordered.
        let is_withheld = |entry: &HeldMessage<'_>| {
            is_unoffered(entry) && (self.owes_any() || now.since(entry.received()) <= SETTLE_TIME)
        };
        let is_ordered =
            |entry: &HeldMessage<'_>| !entry.origin.unordered.contains(&entry.number());
        let is_flowing = |index| {
            let newest = self.list.held_of(index).next_back();
            newest.is_some_and(|newest| now.since(newest.received()) <= SETTLE_TIME)
        };
        let unsent = lacking.iter().filter(|position| link.guest && !link.sent.get(**position));
        let firsts = lowest_of(
            unsent
                .filter_map(|position| self.list.entry(*position))
                .filter(|entry| is_withheld(entry) && is_ordered(entry))
                .map(|entry| (entry.origin.tag, entry.number())),
        );
        lacking.retain(|position| {
            let Some(entry) = self.list.entry(*position) else { return false };
            let (received, published) = (entry.received(), entry.published_here());
            let settled = |at: Time| at.since(received.max(published)) > SETTLE_TIME;
            if is_withheld(&entry)
                || firsts.get(&entry.origin.tag).is_some_and(|first| *first < entry.number())
                    && is_ordered(&entry)
                || !self.uplink.has(conn)
                    && link.is_too_fast(now, self.list.origin(entry.origin_index()), false)
                    && !settled(now)
            {
                false
            } else if link.sent.get(*position) {
                // The message was sent before, and may be lost. Use its age when this peer sent the
                // question, since the answer may have been queued for long.
                // A guest cannot decline a large message that it has dropped since.
                let lost = settled(question.asked)
                    && question.accounts_for(*position)
                    && !is_unoffered(&entry);
                resent += u64::from(lost);
                lost
            } else if self.uplink.has(conn)
                && received > link.since
                && self.list.has_turned_over(entry.origin_index(), lately)
                // An earlier release requests a gap only once, and leaves the rest to a comparison.
                && (link.takes_long_offers || is_flowing(entry.origin_index()))
            {
                // The other side has dropped it, or it is on its way. Otherwise the next message shows the gap.
                false
            } else {
                // A message that arrived while this link was up was pushed or announced over it.
                // Leave it to gossip at first.
                let settled = now.since(received) > SETTLE_TIME;
                settled || link.guest || received <= link.since
            }
        });
        sort(&mut lacking);
        lacking.dedup();
        self.counters.resent += resent;
        lacking
    }

    /// Logs what a comparison has cost, when it is over.
    fn log_comparison(&mut self, turn: &mut PeerTurn<'_>, conn: Conn) {
        let all = self.list.index().len() as u64 * ID_BYTES;
        let Some(link) = self.links.get_mut(&conn) else { return };
        let exchange = &mut link.comparison;
        let bytes = std::mem::take(&mut exchange.bytes);
        let saved = all.saturating_sub(bytes);
        self.counters.sync.saved += saved;
        let keys = vec![
            ("with", link.peer.to_string()),
            ("compared", std::mem::take(&mut exchange.compared).to_string()),
            ("sent", std::mem::take(&mut exchange.sent).to_string()),
            ("bytes", bytes.to_string()),
            ("saved", saved.to_string()),
            ("rounds", self.counters.sync.rounds.to_string()),
            ("matched", self.counters.sync.matched.to_string()),
        ];
        turn.note(Severity::Debug, "anti-entropy", keys);
    }
}

/// Bytes of a step on the wire.
fn bytes(parts: &Parts) -> u64 {
    let range = 3;
    let print = size_of::<Print>() as u64;
    let splits = parts.splits.len() as u64 * (range + 16 * print);
    let lists = parts.lists.iter().chain(&parts.wants);
    STEP_BYTES
        + splits
        + lists.map(|(_, names)| range + 1 + names.len() as u64 * print).sum::<u64>()
}
