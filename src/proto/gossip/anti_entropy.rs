//! Anti-entropy over a link: two peers compare the messages that they hold, and so find those that
//! gossip lost.
//!
//! A round starts with a digest, and equal digests end it. Otherwise the peers take turns narrowing
//! down the difference (`reconcile`), and each sends the messages that the other lacks. They
//! compare stored messages, so no message can count as seen without being held.
//!
//! A link delivers in order. So when a [question](super::reconcile::PendingQuestion) is answered,
//! everything that was sent before the question has arrived or was lost. If the answer shows that
//! such a message is missing, it is sent again. Messages sent after the question are left alone. A
//! step that answers no open question is ignored.
//!
//! A message that this peer has refused, or cannot check yet, is compared as a
//! [placeholder](crate::proto::gossip::index::PLACEHOLDER), so that no neighbour sends it again. A
//! neighbour that has never received it would differ in each round, and no round could mend that.
//! So the digests over a link leave out the placeholders that its last round has found missing at
//! the other side.
//!
//! Full lists rarely match: a peer that lags lacks the newest messages, and still holds those that
//! its neighbours have dropped. So comparisons have a budget of processor time, and a peer declines
//! to search the same difference again and again. While the messages of an origin turn over, a
//! comparison mends only those that were lost on the link.
//!
//! A peer also compares with [guests](crate::proto::flow::LinkKind::Guest).

use std::collections::BTreeMap;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::SmallRng;

use super::authenticity::MAX_PLACEHOLDERS;
use super::link::Link;
use super::link::owed::Debt;
use super::list::{HeldMessage, MAX_MESSAGES, MessageList};
use super::origins::lowest_of;
use super::plumtree::{EXPIRE_INTERVAL, Plumtree};
use super::reconcile::{self, Findings, PendingQuestion};
use super::timers::PlumtreeTimer;
use super::{MAX_AGE, SyncCounters};
use crate::proto::base::time::Time;
use crate::proto::flow::LARGE;
use crate::proto::flow::uplink::Uplink;
use crate::proto::machine::Conn;
use crate::proto::machine::event::Severity;
use crate::proto::machine::turn::PeerTurn;
use crate::proto::message::{AntiEntropy, Breach, Parts, Print, Ranges, Tag};

/// Maximum number of messages that a comparison sends without an offer.
const MAX_UNOFFERED: usize = 256;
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
/// Time without a regular round for each identity that was compared. That is about a hundred times
/// as long as comparing the identity takes.
const PAUSE_OF_ID: Duration = Duration::from_micros(100);
/// Bytes of a digest on the wire, and of the answer if it matches.
const DIGEST_BYTES: u64 = 40;
/// Bytes of a `Ranges` message without its parts: round numbers, salt, age limit and three lengths.
const STEP_BYTES: u64 = 16;
/// Bytes per message ID. Used to compute the saving over sending a list of all IDs.
const ID_BYTES: u64 = 32;

/// The digest with which the other side begins a round.
pub(crate) struct ReceivedDigest {
    pub round: u64,
    /// The number of its messages, and their hash.
    pub count: u64,
    pub digest: [u8; 32],
    /// Whether those include the messages that gossip is still spreading.
    pub fresh: bool,
}

impl Plumtree {
    /// Begins a round with the peer at the other end. With `all`, it also compares messages that
    /// gossip is still spreading.
    pub(crate) fn begin_sync(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, all: bool) {
        if let Some(link) = self.links.get_mut(conn) {
            link.comparison.consecutive_rounds = 0;
        }

        if !all && self.postpone_sync(turn.now, PlumtreeTimer::Compare(conn)) {
            return;
        }
        self.next_round(turn, conn, all);
    }

    /// Begins a round whatever the budget of comparisons is.
    pub(super) fn next_round(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, all: bool) {
        if let Some(link) = self.links.get_mut(conn) {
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

    /// Sends a follow-up digest, because one round may not have sent all missing messages. None is
    /// sent while earlier messages still wait for this link.
    pub(super) fn confirm_sync(&mut self, turn: &mut PeerTurn<'_>, uplink: &Uplink, conn: Conn) {
        if self.postpone_sync(turn.now, PlumtreeTimer::Confirm(conn)) {
            return;
        }

        let is_busy = uplink.is_congested(conn) || self.links.is_owing(conn);
        let Some(link) = self.links.get_mut(conn) else { return };
        if is_busy || link.comparison.confirmations >= MAX_CONFIRMATIONS {
            return;
        }

        link.comparison.confirmations += 1;
        if link.comparison.awaits_answer_to_digest() {
            turn.timed_out("comparison");
        }
        self.send_digest(turn, conn, false);
    }

    /// Sends the [digest](crate::proto::message::gossip::AntiEntropy::Digest) with which a
    /// comparison of two lists begins. With `all`, it includes the messages that gossip is still
    /// spreading. A timer sends a further digest if this one gets no answer.
    fn send_digest(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, all: bool) {
        // Bring the index up to date. It also has the IDs of refused messages, which must not raise
        // its count above what the other side accepts.
        self.list.settle(turn.now, all);
        self.unverified.forget_surplus_refused(&mut self.list);

        // The digest is an open question until its answer names `round`. A match will show that the
        // other side has the messages before `digested_before`.
        let start = self.list.first_position();
        let Some(link) = self.links.get_mut(conn) else { return };
        let round = link.comparison.ask(turn.now, start);
        link.comparison.last_digest = round;
        link.comparison.digested_before = self.list.settled_before();
        link.comparison.bytes += DIGEST_BYTES;
        self.counters.sync.bytes += DIGEST_BYTES;

        // `unshared` has the IDs whose messages neither side holds, and that only this peer counts.
        // No round could mend that difference, so they are left out.
        let own = self.list.with_index(turn.now, link.history, |index| {
            index.digest_without(&link.comparison.unshared)
        });
        let count = own.count as u64;
        turn.send(conn, AntiEntropy::Digest { round, count, digest: own.hash, fresh: all });
        self.timers.set(PlumtreeTimer::Confirm(conn), turn.now + CONFIRM_AFTER);
    }

    /// Ends a round: the other side holds the same messages.
    pub(crate) fn on_sync_matched(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, to: u64) {
        let Some(link) = self.links.get_mut(conn) else { return };
        if link.comparison.take_answered(to).is_none() {
            return;
        }
        self.timers.cancel(&PlumtreeTimer::Confirm(conn));

        // The answer shows nothing about the messages that came after the digest.
        if to >= link.comparison.last_digest {
            link.mark_synced(link.comparison.digested_before);
        }
        link.log_comparison(turn, &mut self.list, &mut self.counters.sync);
    }

    /// Answers the digest with which the other side begins a round of anti-entropy. If this peer
    /// has the same digest, the answer ends the round. Otherwise it is the first step of the search
    /// for the difference.
    ///
    /// Returns a breach if the count of messages is more than a peer can hold.
    pub(crate) fn on_sync_digest(
        &mut self,
        turn: &mut PeerTurn<'_>,
        conn: Conn,
        rng: &mut SmallRng,
        theirs: ReceivedDigest,
    ) -> Result<(), Breach> {
        let ReceivedDigest { round, count, digest, fresh } = theirs;
        if count > (MAX_MESSAGES + MAX_PLACEHOLDERS) as u64 {
            return Err(Breach);
        }

        // Bring the index of compared messages up to date. It has to cover the same ones as the
        // other side's digest, which includes the very newest messages only if `fresh` is set.
        self.list.settle(turn.now, fresh);
        let Some(link) = self.links.get_mut(conn) else { return Ok(()) };
        link.comparison.bytes += DIGEST_BYTES;
        self.counters.sync.bytes += DIGEST_BYTES;

        // `opening` is the salt and the content of the first step, or None if the digests match.
        let has_overflowed = self.list.cutoff_with_quotas().is_some();
        let opening = self.list.with_index(turn.now, link.history, |index| {
            let own = index.digest_without(&link.comparison.unshared);
            if count == own.count as u64 && digest == own.hash {
                return None;
            }
            let salt = rng.random();

            // Lists that overflow drop different messages, and may never match. So the same
            // difference is searched ever more rarely. A step without ranges ends the round.
            let is_known =
                has_overflowed && link.comparison.is_known_difference([own.hash, digest]);
            let parts = if is_known { Parts::default() } else { reconcile::open(index, salt) };
            Some((salt, parts))
        });

        let Some((salt, parts)) = opening else {
            self.counters.sync.matched += 1;
            turn.send(conn, AntiEntropy::Matched(round));
            link.mark_synced(self.list.settled_before());
            link.log_comparison(turn, &mut self.list, &mut self.counters.sync);
            return Ok(());
        };

        // The index also has the IDs of messages that this peer has refused or cannot check yet, so
        // that they are not sent again. `unshared` has those that the other side lacked in the last
        // round. Digests leave them out, and this round finds them anew.
        link.comparison.unshared = Vec::new();

        // `send_step` fills in `round` and `floor`.
        self.send_step(turn, conn, Ranges { to: round, round: 0, salt, floor: 0, parts });
        Ok(())
    }

    /// Sends a step of the search for the difference between two lists. Fills in its `round`, the
    /// number that an answer has to name, and its `floor`, the age from which this peer wants no
    /// messages. If the step needs an answer, a timer sends a new digest in case none comes.
    fn send_step(&mut self, turn: &mut PeerTurn<'_>, conn: Conn, mut ranges: Ranges) {
        let start = self.list.first_position();
        let Some(link) = self.links.get_mut(conn) else { return };
        if ranges.parts.is_question() {
            ranges.round = link.comparison.ask(turn.now, start);
            self.timers.set(PlumtreeTimer::Confirm(conn), turn.now + CONFIRM_AFTER);
        }

        // The other side must not send back what this peer has dropped for lack of room, or what is
        // older than the link's history. Messages that were dropped for their publisher's quota can
        // be declined when a neighbour offers them. But a guest (a link for one comparison) sends
        // without offers, so its cutoff covers those too.
        let mut cutoff =
            if link.guest { self.list.cutoff_with_quotas() } else { self.list.floor() };
        if link.history < MAX_AGE {
            cutoff = cutoff.max(Some(turn.now.saturating_sub(link.history)));
        }

        // The cutoff is sent as an age in milliseconds, where 0 means none.
        let age = |at| u64::try_from(turn.now.since(at).as_millis()).unwrap_or(u64::MAX);
        ranges.floor = cutoff.map_or(0, |at| age(at).max(1));

        let bytes = wire_bytes(&ranges.parts);
        link.comparison.bytes += bytes;
        self.counters.sync.bytes += bytes;
        turn.send(conn, AntiEntropy::Ranges(Box::new(ranges)));
    }

    /// Answers a step of the other side in a comparison of two lists, which narrows down the ranges
    /// of IDs in which they differ. Sends the next step if ranges still differ, and the messages
    /// that the other side has turned out to lack. Returns a breach if the step is invalid.
    pub(crate) fn on_sync_ranges(
        &mut self,
        turn: &mut PeerTurn<'_>,
        uplink: &Uplink,
        conn: Conn,
        ranges: &Ranges,
    ) -> Result<(), Breach> {
        if !reconcile::is_sane(&ranges.parts) {
            return Err(Breach);
        }

        // A step that answers no open question is ignored.
        let Some(link) = self.links.get_mut(conn) else { return Ok(()) };
        let Some(question) = link.comparison.take_answered(ranges.to) else { return Ok(()) };
        self.timers.cancel(&PlumtreeTimer::Confirm(conn));

        // `cut` means that the reply had no room for all differing ranges. `floor` is the age in
        // milliseconds from which the other side wants no messages, or 0 if it has no such limit.
        let Findings { lacking, reply, cut, .. } = self.compare_step(turn.now, conn, ranges);
        let max_age = (ranges.floor > 0).then(|| Duration::from_millis(ranges.floor));
        let Some(link) = self.links.get(conn) else { return Ok(()) };
        let repair = Repair {
            now: turn.now,
            list: &self.list,
            link,
            takes_offers: uplink.has(conn),
            owes_any: self.links.owes_any(),
        };
        let mut lacking = repair.sendable(lacking, &question, max_age);
        let resent = lacking.iter().copied().filter(|position| link.sent.get(*position));
        self.counters.resent += self.list.count_at(resent);
        lacking.sort();
        lacking.dedup();
        let is_offered = repair.must_offer_lacking(&lacking, self.links.is_owing(conn));

        let is_over = !reply.is_question();
        if !reply.is_empty() {
            // `send_step` fills in `round` and `floor`.
            let step =
                Ranges { to: ranges.round, round: 0, salt: ranges.salt, floor: 0, parts: reply };
            self.send_step(turn, conn, step);
        }

        // Many messages, or those that were sent before, are offered, so that the other side can
        // decline them.
        let sent = if is_offered {
            self.owe_lacking(turn.now, conn, &lacking, Debt::Repair);
            lacking.len()
        } else {
            self.send_messages(turn, uplink, conn, &lacking, true)
        };
        let messages = self.list.count_at(lacking.iter().copied().take(sent));
        self.counters.sync.sent += messages;
        let Some(link) = self.links.get_mut(conn) else { return Ok(()) };
        link.comparison.sent += messages;
        // The ranges that were left out are compared once the offers are served.
        link.owed.resumes_sync |= is_offered && cut;

        if is_over {
            link.log_comparison(turn, &mut self.list, &mut self.counters.sync);
        }

        // If one answer could not carry everything, another round begins at once, up to a limit of
        // rounds in a row. Otherwise a later digest confirms that the messages have arrived.
        let has_more = !is_offered && sent > 0 && (cut || sent < lacking.len());
        if has_more && link.comparison.count_consecutive_round() <= MAX_CONSECUTIVE_ROUNDS {
            self.next_round(turn, conn, true);
        } else if sent > 0 {
            self.timers.set(PlumtreeTimer::Confirm(conn), turn.now + CONFIRM_AFTER);
        }
        Ok(())
    }

    /// Compares the ranges of IDs that the other side has sent in a step with this peer's index.
    /// Returns the messages that the other side lacks, and the reply. The messages that are found
    /// on both sides are recorded, so that they are not sent or announced to it.
    fn compare_step(&mut self, now: Time, conn: Conn, ranges: &Ranges) -> Findings {
        let Some(link) = self.links.get_mut(conn) else { return Findings::default() };
        let bytes = wire_bytes(&ranges.parts);
        link.comparison.bytes += bytes;
        self.counters.sync.bytes += bytes;

        // Index the messages that arrived since the last step. Otherwise they would seem to be
        // missing, and be requested.
        self.list.settle(now, false);

        // `unshared` collects the placeholders that the other side lacks, so that later digests can
        // leave them out. The answer to a digest is the first step of a round, and begins that list
        // anew.
        if ranges.to == link.comparison.last_digest {
            link.comparison.unshared = Vec::new();
        }
        let unshared = &mut link.comparison.unshared;
        let findings = self.list.with_index(now, link.history, |index| {
            reconcile::answer_noting_placeholders(index, ranges.salt, &ranges.parts, unshared)
        });
        link.comparison.compared += findings.compared as u64;
        self.counters.sync.compared += findings.compared as u64;

        // Comparisons have a budget of processor time: each ID postpones the next regular round a
        // little.
        let listed: usize = findings.reply.lists.iter().map(|(_, names)| names.len()).sum();
        let pause = PAUSE_OF_ID * (findings.compared + listed) as u32;
        self.compared_until = (self.compared_until.max(now) + pause).min(now + EXPIRE_INTERVAL);

        // A placeholder has no log position, and is skipped.
        for position in &findings.common {
            if self.list.entry(*position).is_some() {
                link.known.set(*position);
            }
        }
        findings
    }
}

impl Link {
    /// Logs what a comparison has cost when it is over, and resets the link's counts for the next
    /// one.
    fn log_comparison(
        &mut self,
        turn: &mut PeerTurn<'_>,
        list: &mut MessageList,
        counters: &mut SyncCounters,
    ) {
        let bytes_of_all_ids = list.index().len() as u64 * ID_BYTES;
        let comparison = &mut self.comparison;
        let bytes = std::mem::take(&mut comparison.bytes);
        let saved = bytes_of_all_ids.saturating_sub(bytes);
        counters.saved += saved;

        let keys = vec![
            ("with", self.peer.to_string()),
            ("compared", std::mem::take(&mut comparison.compared).to_string()),
            ("sent", std::mem::take(&mut comparison.sent).to_string()),
            ("bytes", bytes.to_string()),
            ("saved", saved.to_string()),
            ("rounds", counters.rounds.to_string()),
            ("matched", counters.matched.to_string()),
        ];
        turn.note(Severity::Debug, "anti-entropy", keys);
    }
}

/// The facts that decide which of the messages that a comparison has found lacking cross its link.
pub(super) struct Repair<'a> {
    pub now: Time,
    pub list: &'a MessageList,
    pub link: &'a Link,
    pub takes_offers: bool,
    /// Whether messages are owed to any link.
    pub owes_any: bool,
}

impl Repair<'_> {
    /// Chooses the messages that may be sent now, among those that a comparison has found `lacking`
    /// at the other side. Takes and returns log positions.
    ///
    /// `question` is this peer's request whose answer has shown the difference: the digest that
    /// begins a comparison, or a later step that narrows it down. The other side accepts only
    /// messages younger than `max_age`.
    pub(crate) fn sendable(
        &self,
        mut lacking: Vec<u64>,
        question: &PendingQuestion,
        max_age: Option<Duration>,
    ) -> Vec<u64> {
        // Leave out the messages that the other side would refuse for their age, or has just
        // declined. Those near the age limit of comparisons may only seem to be lacking. A full list
        // spares the messages of quiet publishers, so it takes those at any age.
        lacking.retain(|position| {
            self.list.entry(*position).is_some_and(|entry| {
                let age = self.now.since(entry.published_here());
                let is_spared = self.takes_offers && self.list.is_spared(entry.origin);
                (is_spared || max_age.is_none_or(|max_age| age < max_age))
                    && self.link.can_get(&entry)
                    && !MessageList::is_near_age_limit(self.now, &entry)
                    && !self.link.declined.get(*position)
            })
        });

        // Also leave out those that gossip will bring, and those that have to wait for a later
        // round. A guest (a link for one comparison) gets large messages only after the neighbours,
        // and an origin's later messages wait behind the first such one (`first_withheld`).
        let first_withheld = self.first_withheld(&lacking);
        lacking.retain(|position| {
            let Some(entry) = self.list.entry(*position) else { return false };
            if self.has_to_wait(&entry, &first_withheld) {
                return false;
            }
            if !self.link.sent.get(*position) {
                return !self.is_left_to_gossip(&entry);
            }

            // The message was sent before. It is lost only if it was sent before the question, and
            // was by then old enough to have arrived. The time of the question counts, since the
            // answer may have been queued for long. A guest gets no large message twice: it may
            // have dropped the first copy, and cannot decline a second one.
            is_settled(question.asked, &entry)
                && question.accounts_for(*position)
                && !is_large_for_guest(self.link, &entry)
        });

        lacking
    }

    /// Whether a large message is withheld from a guest. A guest gets it only once the neighbours
    /// that wait for offers have had the uplink, and time to pass it on.
    fn is_withheld(&self, entry: &HeldMessage<'_>) -> bool {
        is_large_for_guest(self.link, entry)
            && (self.owes_any || self.now.since(entry.received()) <= SETTLE_TIME)
    }

    /// For each origin, the lowest number among the unsent, ordered messages of `lacking` that are
    /// withheld from a guest.
    fn first_withheld(&self, lacking: &[u64]) -> BTreeMap<Tag, u64> {
        let unsent =
            lacking.iter().filter(|position| self.link.guest && !self.link.sent.get(**position));
        let withheld = unsent
            .filter_map(|position| self.list.entry(*position))
            .filter(|entry| self.is_withheld(entry) && is_ordered(entry));
        lowest_of(withheld.map(|entry| (entry.origin.tag, entry.number())))
    }

    /// Whether a message that a comparison has found missing at the other side has to wait for a
    /// later round. `first_withheld` has each origin's lowest number among the ordered messages
    /// that are held back from this link.
    fn has_to_wait(&self, entry: &HeldMessage<'_>, first_withheld: &BTreeMap<Tag, u64>) -> bool {
        // A guest (a link for one comparison) gets a large message only after the neighbours.
        if self.is_withheld(entry) {
            return true;
        }

        // An ordered message must not pass a withheld ordered one of its origin.
        let first = first_withheld.get(&entry.origin.tag);
        if first.is_some_and(|first| *first < entry.number()) && is_ordered(entry) {
            return true;
        }

        // A guest cannot set the pace, because it gets no offers. So the message of a fast origin
        // waits while it is so recent that gossip may still deliver it.
        self.link.guest
            && entry.origin.is_too_fast_for_guests(self.now)
            && !is_settled(self.now, entry)
    }

    /// Whether a comparison does not send a message that the other side lacks, because ordinary
    /// gossip is likely to bring it. Called only for a message whose payload was never sent over
    /// this link.
    fn is_left_to_gossip(&self, entry: &HeldMessage<'_>) -> bool {
        // Gossip over this link covers only the messages that arrived while it was up.
        if entry.received() <= self.link.since {
            return false;
        }

        // In a flood, new messages have lately replaced all held ones of the origin. A repair is
        // then of no use: the other side has dropped this message, or it is on its way. If it is
        // really missing, the next message shows the gap, and the other side requests it. This rule
        // is only for a neighbour that takes offers, from which it requests what it lacks. Guests
        // take none.
        let origin = entry.origin_index();
        let is_flooded = self.takes_offers
            && self.list.has_turned_over(origin, self.now.saturating_sub(EXPIRE_INTERVAL));
        if is_flooded {
            return true;
        }

        // Gossip is probably still delivering a recent message. But a guest is linked only for this
        // comparison, and gets no gossip from this peer.
        !self.link.guest && self.now.since(entry.received()) <= SETTLE_TIME
    }

    /// Whether the messages that a comparison has found lacking are offered, and not sent at once.
    /// The receiver can decline an offer: other neighbours may find the same messages missing, and
    /// it may have dropped those that it got before. `is_owing` if messages are owed to this link.
    fn must_offer_lacking(&self, lacking: &[u64], is_owing: bool) -> bool {
        if !self.takes_offers {
            return false;
        }

        let entries = lacking.iter().filter_map(|position| self.list.entry(*position));
        let bytes: usize = entries.map(|entry| entry.bytes()).sum();
        let is_much = bytes >= LARGE || lacking.len() > MAX_UNOFFERED;
        let would_pass_owed = !lacking.is_empty() && is_owing;
        let was_sent = lacking.iter().any(|position| self.link.sent.get(*position));
        is_much || would_pass_owed || was_sent
    }
}

/// Whether a message would be offered to a neighbour for its size, but this link is a guest, which
/// takes no offers.
fn is_large_for_guest(link: &Link, entry: &HeldMessage<'_>) -> bool {
    link.guest && entry.bytes() >= LARGE
}

fn is_ordered(entry: &HeldMessage<'_>) -> bool {
    !entry.origin.unordered.contains(&entry.number())
}

/// Whether gossip has had enough time to deliver a message by the time `at`.
fn is_settled(at: Time, entry: &HeldMessage<'_>) -> bool {
    at.since(entry.received().max(entry.published_here())) > SETTLE_TIME
}

/// Bytes of a step on the wire.
fn wire_bytes(parts: &Parts) -> u64 {
    let range_bytes = 3;
    let print_bytes = size_of::<Print>() as u64;

    let splits = parts.splits.len() as u64 * (range_bytes + 16 * print_bytes);
    let lists = parts.lists.iter().chain(&parts.wants);
    let listed: u64 =
        lists.map(|(_, names)| range_bytes + 1 + names.len() as u64 * print_bytes).sum();
    STEP_BYTES + splits + listed
}
