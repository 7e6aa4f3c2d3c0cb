//! Range-based set reconciliation: finds the difference between two sets of identities, step by
//! step (Meyer, "Range-Based Set Reconciliation", SRDS 2023).
//!
//! One side sends fingerprints of ID ranges. The other splits each differing range and answers with
//! fingerprints of the subranges. This repeats until a range is small enough to list. So the cost
//! depends on the difference and not on the size of the sets. No frame exceeds the limits below.
//!
//! A step only reads the index, and at most twice, because its ranges do not overlap. It finds all
//! missing messages of those ranges at once. IDs are hashes, so a part of them would be scattered
//! over each publisher's numbers.
//!
//! The `negentropy` crate does the same, but cannot cache range fingerprints: its storage trait
//! needs a fingerprint type that it does not export.

use std::time::Duration;

use super::index::{IdIndex, PLACEHOLDER, ShortId, print, short_id};
use crate::proto::base::runs::BitWindow;
use crate::proto::base::time::Time;
use crate::proto::message::id::MessageId;
use crate::proto::message::{Parts, Prefix, Print, Salt};

/// Largest range, in IDs, that is listed instead of split. A split also takes sixteen fingerprints.
const MAX_SHORT_LIST: usize = 16;
/// Maximum number of identities listed from a range that cannot be split any further. Only
/// deliberately crafted IDs could exceed this.
const MAX_DEEPEST_LIST: usize = 1_024;
/// Maximum number of ranges split in one frame: 200 kB of fingerprints.
const MAX_SPLITS: usize = 2_048;
/// Maximum number of ranges in each of `lists` and `wants` of one frame.
const MAX_LISTS: usize = 4_096;
/// Maximum number of identities listed, or requested, in one frame: 200 kB.
const MAX_LISTED: usize = 32_768;

/// The result of one step.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// Messages that the other side lacks, as the numbers stored with their IDs in the index.
    pub lacking: Vec<u64>,
    /// Messages that this step found on both sides, numbered like `lacking`.
    pub common: Vec<u64>,
    /// Number of identities that the other side listed or requested.
    pub compared: usize,
    /// The next step. Empty if the comparison is over.
    pub reply: Parts,
    /// Whether something was left out because of a limit.
    pub cut: bool,
}

/// The first step, taken when the digests differ.
pub fn open(index: &mut IdIndex, salt: Salt) -> Parts {
    let mut findings = Findings::default();
    findings.expand(index, salt, Prefix::ALL);
    findings.reply
}

/// Answers a step of the other side.
#[cfg(feature = "planted")]
pub fn answer(index: &mut IdIndex, salt: Salt, parts: &Parts) -> Findings {
    answer_noting_placeholders(index, salt, parts, &mut Vec::new())
}

/// Answers a step of the other side in the comparison of two sets of message IDs: finds the
/// messages that it lacks, and builds the next step.
///
/// A placeholder is an ID whose message this peer does not hold, and so cannot send. The
/// placeholders that the other side lacks are added to `unshared`, so that later digests can leave
/// them out. It ends up sorted.
pub(super) fn answer_noting_placeholders(
    index: &mut IdIndex,
    salt: Salt,
    parts: &Parts,
    unshared: &mut Vec<ShortId>,
) -> Findings {
    let mut findings = Findings::default();

    // The other side has split these ranges into sixteen parts each. Only parts whose fingerprints
    // differ matter.
    for (prefix, theirs) in &parts.splits {
        let ours = index.prints(*prefix, salt);
        for (nibble, (ours, theirs)) in ours.iter().zip(theirs).enumerate() {
            if ours == theirs {
                continue;
            }
            let Some(below) = prefix.below(nibble) else { continue };
            if *theirs == Print::default() {
                // The other side holds nothing in this range, so it lacks everything that this peer
                // holds there. No further step is needed.
                findings.compare(index, salt, below, &[], unshared);
            } else {
                // The reply narrows this range down: it splits it, or lists its IDs.
                findings.expand(index, salt, below);
            }
        }
    }

    // The other side has listed all its IDs in these ranges.
    for (prefix, theirs) in &parts.lists {
        findings.compared += theirs.len();
        findings.compare(index, salt, *prefix, theirs, unshared);
    }

    // The other side requests these messages from lists that this peer has sent.
    for (prefix, wanted) in &parts.wants {
        findings.compared += wanted.len();

        // Cap the scan, so that a request for a huge range stays cheap. An honest peer only
        // requests from ranges that this peer listed, and those hold few IDs.
        let mut left =
            if prefix.depth() < Prefix::DEEPEST { MAX_SHORT_LIST * 8 } else { MAX_DEEPEST_LIST };
        index.visit(*prefix, |id, number| {
            if wanted.contains(&print(salt, &id.0)) {
                findings.add_lacking(id, number, unshared);
            }
            left -= 1;
            left > 0
        });
    }

    findings.limit_lists();
    unshared.sort();
    unshared.dedup();
    findings
}

impl Findings {
    /// Notes an ID that the other side lacks. `number` is stored with it in the index.
    fn add_lacking(&mut self, id: &MessageId, number: u64, unshared: &mut Vec<ShortId>) {
        match number {
            PLACEHOLDER => unshared.push(short_id(id)),
            position => self.lacking.push(position),
        }
    }

    /// Adds a range that differs to the reply. A large one is split, and a small one is listed.
    fn expand(&mut self, index: &mut IdIndex, salt: Salt, prefix: Prefix) {
        let is_large = index.count(prefix) > MAX_SHORT_LIST;
        if is_large && prefix.depth() < Prefix::DEEPEST {
            if self.reply.splits.len() >= MAX_SPLITS {
                self.cut = true;
                return;
            }
            self.reply.splits.push((prefix, index.prints(prefix, salt)));
            return;
        }

        let mut list = Vec::new();
        index.visit(prefix, |id, _| {
            list.push(print(salt, &id.0));
            list.len() < MAX_DEEPEST_LIST
        });
        self.reply.lists.push((prefix, list));
    }

    /// Compares the message IDs that the other side lists in a range, by their fingerprints, with
    /// this peer's. Each ID here is either common, or lacking there. A lacking one goes to
    /// `unshared` if this peer has only the ID, and so cannot send the message. The listed ones
    /// that are not here are requested in the reply.
    fn compare(
        &mut self,
        index: &IdIndex,
        salt: Salt,
        prefix: Prefix,
        theirs: &[Print],
        unshared: &mut Vec<ShortId>,
    ) {
        // `number` is the log position of the message, or `PLACEHOLDER`.
        let mut unknown = theirs.to_vec();
        index.visit(prefix, |id, number| {
            // An empty list matches nothing, so it needs no fingerprints.
            let fingerprint = (!theirs.is_empty()).then(|| print(salt, &id.0));
            if let Some(fingerprint) = fingerprint
                && theirs.contains(&fingerprint)
            {
                unknown.retain(|other| *other != fingerprint);
                self.common.push(number);
            } else {
                self.add_lacking(id, number, unshared);
            }
            true
        });

        if !unknown.is_empty() {
            self.reply.wants.push((prefix, unknown));
        }
    }

    /// Cuts the lists of the reply to what fits a frame.
    fn limit_lists(&mut self) {
        for lists in [&mut self.reply.lists, &mut self.reply.wants] {
            let mut listed = 0;
            let fitting = lists.iter().take(MAX_LISTS).take_while(|(_, names)| {
                listed += names.len();
                listed <= MAX_LISTED
            });
            let count = fitting.count();

            self.cut |= count < lists.len();
            lists.truncate(count);
        }
    }
}

/// Whether an honest peer could have sent these parts. The ranges have to be in order without
/// overlaps, and within the limits that this peer observes itself.
pub(crate) fn is_sane(parts: &Parts) -> bool {
    parts.splits.len() <= MAX_SPLITS
        && parts.splits.iter().all(|(prefix, _)| prefix.depth() < Prefix::DEEPEST)
        && is_ascending(parts.splits.iter().map(|(prefix, _)| *prefix))
        && is_sane_list(&parts.lists)
        && is_sane_list(&parts.wants)
}

/// Whether the `lists` or the `wants` of a step are in order, and within the limits of a frame.
fn is_sane_list(lists: &[(Prefix, Vec<Print>)]) -> bool {
    lists.len() <= MAX_LISTS
        && lists.iter().all(|(prefix, names)| names.len() <= longest_list(*prefix))
        && lists.iter().map(|(_, names)| names.len()).sum::<usize>() <= MAX_LISTED
        && is_ascending(lists.iter().map(|(prefix, _)| *prefix))
}

/// Maximum number of IDs that are listed for one range. A larger range is split, unless it has the
/// greatest depth.
fn longest_list(prefix: Prefix) -> usize {
    if prefix.depth() < Prefix::DEEPEST { MAX_SHORT_LIST } else { MAX_DEEPEST_LIST }
}

/// Whether ranges are valid and in order, without overlaps.
fn is_ascending(prefixes: impl Iterator<Item = Prefix>) -> bool {
    let mut next = 0;
    for prefix in prefixes {
        match prefix.range() {
            Some((start, end)) if start >= next => next = end,
            _ => return false,
        }
    }
    true
}

/// Timeout for an unanswered question. It is checked only when the next question is opened.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of open questions. Each side may open one, and each answer may open another.
const MAX_OPEN: usize = 8;

/// A *question* that the other side has not answered yet: a digest or a step that expects an
/// answer.
#[derive(Debug)]
pub(super) struct PendingQuestion {
    round: u64,
    pub asked: Time,
    /// Messages sent since the question. The answer may not account for them.
    sent: BitWindow,
}

impl PendingQuestion {
    /// Whether the message was last sent before the question, so that the answer accounts for it.
    pub(crate) fn accounts_for(&self, position: u64) -> bool {
        !self.sent.get(position)
    }
}

/// The state of anti-entropy over one link: open questions, and the messages sent since each of
/// them.
#[derive(Debug, Default)]
pub(super) struct Comparison {
    /// Number of the last question that was a digest.
    pub last_digest: u64,
    /// That digest covered the messages before this log position.
    pub digested_before: u64,
    /// The placeholders that the other side lacked in the last round with a difference, in order.
    /// This peer cannot send their messages, so its digests over this link leave them out.
    pub unshared: Vec<ShortId>,
    /// Number of the last question.
    round: u64,
    /// Questions that are not answered yet.
    open: Vec<PendingQuestion>,
    /// Digests sent after the last round to confirm its result.
    pub confirmations: u8,
    /// The last two digests that differed: this peer's, and that of the other side.
    differing_digests: [[u8; 32]; 2],
    /// Number of rounds in a row that have begun with those digests.
    rounds_with_difference: u32,
    /// Number of back-to-back rounds so far.
    pub consecutive_rounds: u8,
    /// For the log line at the end of a comparison: the IDs compared, the messages sent, and the
    /// bytes exchanged.
    pub compared: u64,
    pub sent: u64,
    pub bytes: u64,
}

impl Comparison {
    /// Tracks a digest or step that awaits an answer, and returns its number. `start` is the log
    /// position of the oldest held message. Earlier questions stay open, because both sides may
    /// start a round at once, and answers may be lost.
    pub(crate) fn ask(&mut self, now: Time, start: u64) -> u64 {
        self.open.retain(|question| now.since(question.asked) <= QUESTION_TIMEOUT);
        if self.open.len() >= MAX_OPEN {
            self.open.remove(0);
        }

        self.round += 1;
        self.open.push(PendingQuestion {
            round: self.round,
            asked: now,
            sent: BitWindow::starting(start),
        });
        self.round
    }

    /// Records a message that is sent to the other side.
    pub(crate) fn record_sent(&mut self, position: u64) {
        for question in &mut self.open {
            question.sent.set(position);
        }
    }

    /// Forgets the log positions before `first`, whose messages are no longer held.
    pub(crate) fn forget_before(&mut self, first: u64) {
        for question in &mut self.open {
            question.sent.forget_before(first);
        }
    }

    /// Counts a round that begins with these differing digests. Returns whether it can be left out,
    /// because earlier rounds have changed neither digest. A step may have been lost, so the rounds
    /// only become rarer: the 1st, 2nd, 4th, 8th and so on take place.
    pub(crate) fn is_known_difference(&mut self, digests: [[u8; 32]; 2]) -> bool {
        if digests == self.differing_digests {
            self.rounds_with_difference = self.rounds_with_difference.saturating_add(1);
        } else {
            self.differing_digests = digests;
            self.rounds_with_difference = 1;
        }
        !self.rounds_with_difference.is_power_of_two()
    }

    pub(crate) fn has_pending(&self) -> bool {
        !self.open.is_empty()
    }

    /// Whether the last digest is open. Each digest is answered, but a step only if something is
    /// wanted.
    pub(crate) fn awaits_answer_to_digest(&self) -> bool {
        self.open.iter().any(|question| question.round == self.last_digest)
    }

    /// Closes question `to` and returns it. None if it was not open.
    pub(crate) fn take_answered(&mut self, to: u64) -> Option<PendingQuestion> {
        let position = self.open.iter().position(|question| question.round == to)?;
        Some(self.open.remove(position))
    }

    /// Counts a round that would follow the last one at once. Returns the number of those in a row.
    pub(crate) fn count_consecutive_round(&mut self) -> u8 {
        self.consecutive_rounds = self.consecutive_rounds.saturating_add(1);
        self.consecutive_rounds
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::message::FANOUT;
    use crate::proto::message::id::MessageId;
    use proptest::prelude::*;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};
    use sha2::{Digest, Sha256};
    use std::collections::BTreeSet;

    fn id(number: u32) -> MessageId {
        MessageId(Sha256::digest(number.to_le_bytes()).into())
    }

    /// One of the two sides: its index, and the numbers that it holds.
    struct Side {
        index: IdIndex,
        has: BTreeSet<u32>,
    }

    impl Side {
        fn of(numbers: impl IntoIterator<Item = u32>) -> Self {
            let mut side = Self { index: IdIndex::default(), has: BTreeSet::new() };
            numbers.into_iter().for_each(|number| side.take(number));
            side
        }

        fn take(&mut self, number: u32) {
            self.has.insert(number);
            self.index.insert(id(number), u64::from(number));
        }
    }

    /// Approximate bytes of parts on the wire.
    fn bytes(parts: &Parts) -> usize {
        let lists = parts.lists.iter().chain(&parts.wants);
        parts.splits.len() * 100 + lists.map(|(_, names)| 5 + names.len() * 6).sum::<usize>()
    }

    /// Runs one round. `lose` decides for each step and payload whether it is lost. Returns the
    /// number of bytes and steps.
    fn round(
        one: &mut Side,
        other: &mut Side,
        salt: Salt,
        mut lose: impl FnMut() -> bool,
    ) -> (usize, usize) {
        if one.index.digest() == other.index.digest() {
            return (0, 0);
        }
        let (mut asks, mut answers) = (other, one);
        let mut parts = open(&mut asks.index, salt);
        let (mut total, mut steps) = (0, 0);
        let mut under_way = Vec::new();
        while !parts.is_empty() {
            assert!(is_sane(&parts), "{parts:?}");
            total += bytes(&parts);
            steps += 1;
            if lose() {
                break;
            }
            let findings = answer(&mut answers.index, salt, &parts);
            // Messages arrive after the step that was sent before them.
            std::mem::take(&mut under_way).into_iter().for_each(|number| answers.take(number));
            for number in findings.lacking {
                let number = u32::try_from(number).unwrap();
                assert!(answers.has.contains(&number), "only what is held is sent");
                assert!(!asks.has.contains(&number), "only what is lacking is sent");
                if !lose() {
                    under_way.push(number);
                }
            }
            parts = findings.reply;
            (asks, answers) = (answers, asks);
        }
        under_way.into_iter().for_each(|number| answers.take(number));
        (total, steps)
    }

    fn side(most: u32) -> impl Strategy<Value = BTreeSet<u32>> {
        prop_oneof![
            proptest::collection::btree_set(0..most, 0..40),
            proptest::collection::btree_set(0..most, 0..most as usize),
            Just((0..most).collect()),
            Just(BTreeSet::new()),
        ]
    }

    proptest! {
        #[test]
        #[ignore = "deep suite"]
        fn any_two_sets_converge_within_the_cost_bound(
            one in side(2_000), other in side(2_000), salt in any::<Salt>(),
        ) {
            let differ = one.symmetric_difference(&other).count();
            let union: BTreeSet<u32> = one.union(&other).copied().collect();
            let (mut one, mut other) = (Side::of(one), Side::of(other));
            let (bytes, steps) = round(&mut one, &mut other, salt, || false);
            prop_assert_eq!(&one.has, &union);
            prop_assert_eq!(&other.has, &union);
            prop_assert_eq!(one.index.digest(), other.index.digest());
            // At most a path of three levels, a list and a request for each identity that differs.
            prop_assert!(bytes <= 250 + differ * 420, "{bytes} bytes for {differ}");
            prop_assert!(steps <= 6, "{steps} steps");
        }

        #[test]
        #[ignore = "deep suite"]
        fn any_two_sets_converge_despite_loss(
            one in side(300), other in side(300),
            fate in any::<u64>(),
        ) {
            let union: BTreeSet<u32> = one.union(&other).copied().collect();
            let (mut one, mut other) = (Side::of(one), Side::of(other));
            let mut fate = SmallRng::seed_from_u64(fate);
            for number in 0..200u64 {
                let lose = || fate.random_bool(0.2);
                let (a, b) = if number % 2 == 0 { (&mut one, &mut other) } else { (&mut other, &mut one) };
                round(a, b, number.to_le_bytes(), lose);
                if one.has == union && other.has == union {
                    return Ok(());
                }
            }
            prop_assert!(false, "{} and {} of {}", one.has.len(), other.has.len(), union.len());
        }

        #[test]
        fn the_answer_to_any_input_is_bounded_and_valid(
            held in 0u32..3_000,
            splits in proptest::collection::vec((0u8..15, any::<u64>(), any::<[Print; 16]>()), 0..40),
            lists in proptest::collection::vec(
                (0u8..16, any::<u64>(), proptest::collection::vec(any::<Print>(), 0..16)), 0..40),
            sort in any::<bool>(),
        ) {
            let prefix = |depth: u8, nibbles: u64| {
                let nibbles = nibbles.checked_shr(64 - 4 * u32::from(depth)).unwrap_or(0);
                Prefix::new(depth, nibbles).unwrap()
            };
            let mut parts = Parts {
                splits: splits.into_iter().map(|(d, n, prints)| (prefix(d, n), prints)).collect(),
                lists: lists.into_iter().map(|(d, n, names)| (prefix(d, n), names)).collect(),
                wants: Vec::new(),
            };
            if sort {
                parts.splits.sort();
                parts.splits.dedup_by_key(|(prefix, _)| prefix.depth());
                parts.lists.truncate(1);
            }
            if is_sane(&parts) {
                let mut side = Side::of(0..held);
                let findings = answer(&mut side.index, [1; 8], &parts);
                prop_assert!(is_sane(&findings.reply));
                prop_assert!(findings.reply.splits.len() <= parts.splits.len() * FANOUT);
                prop_assert!(findings.lacking.len() <= 2 * held as usize);
            }
        }
    }

    #[test]
    fn one_round_finds_thousands_of_missing_messages_and_no_others() {
        let (mut one, mut other) = (Side::of(0..6_000), Side::of(0..300));
        round(&mut one, &mut other, [1; 8], || false);
        assert_eq!(one.has, other.has);
    }

    #[test]
    fn malformed_comparison_parts_are_rejected() {
        let at = |depth, nibbles| Prefix::new(depth, nibbles).unwrap();
        let lists = |prefixes: &[Prefix], names: usize| {
            let list = |prefix: &Prefix| (*prefix, vec![[1; 6]; names]);
            Parts { lists: prefixes.iter().map(list).collect(), ..Parts::default() }
        };
        let splits = |prefixes: &[Prefix]| Parts {
            splits: prefixes.iter().map(|prefix| (*prefix, [[1; 6]; 16])).collect(),
            ..Parts::default()
        };
        assert!(is_sane(&lists(&[at(1, 3), at(2, 0x40), at(1, 5)], MAX_SHORT_LIST)));
        assert!(!is_sane(&lists(&[at(1, 5), at(1, 3)], 1)), "out of order");
        assert!(!is_sane(&splits(&[at(1, 3), at(1, 3)])), "twice");
        assert!(!is_sane(&splits(&[at(1, 3), at(2, 0x3f)])), "one within the other");
        assert!(!is_sane(&lists(&[at(1, 3)], MAX_SHORT_LIST + 1)), "a list that should be split");
        assert!(!is_sane(&splits(&[at(Prefix::DEEPEST, 0)])), "a split of the last nibble");
        assert!(!is_sane(&splits(&(0..=MAX_SPLITS as u64).map(|n| at(4, n)).collect::<Vec<_>>())));
        assert!(!is_sane(&lists(&(0..=MAX_LISTS as u64).map(|n| at(4, n)).collect::<Vec<_>>(), 0)));
        let long = (0..=(MAX_LISTED / MAX_SHORT_LIST) as u64).map(|n| at(4, n)).collect::<Vec<_>>();
        assert!(!is_sane(&lists(&long, MAX_SHORT_LIST)), "too many in all");
        assert_eq!(Prefix::new(2, 0x100), None, "more nibbles than it says");
        assert_eq!(Prefix::new(Prefix::DEEPEST + 1, 0), None, "deeper than an index is");
    }

    #[test]
    fn an_answer_counts_what_was_sent_before_its_own_question() {
        let (mut exchange, now) = (Comparison::default(), Time::from_millis(1_000));
        let (unanswered, again) = (exchange.ask(now, 0), exchange.ask(now, 0));
        exchange.record_sent(7);
        assert!(!exchange.take_answered(again).unwrap().accounts_for(7));
        let later = exchange.ask(now + QUESTION_TIMEOUT, 0);
        assert!(
            exchange.take_answered(later).unwrap().accounts_for(7),
            "whatever else is still open"
        );
        assert!(exchange.take_answered(later).is_none() && exchange.has_pending());
        exchange.ask(now + QUESTION_TIMEOUT * 2, 0);
        assert!(exchange.take_answered(unanswered).is_none(), "given up");
    }
}
