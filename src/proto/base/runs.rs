//! Compact sets: `RunSet` holds message numbers, and `BitWindow` holds positions in the message
//! log.
//!
//! A `RunSet` stores runs of consecutive numbers, and each run takes only the space of its two
//! ends. The number of runs is bounded, and a number that continues a run always fits.

use std::collections::VecDeque;
use std::ops::Range;

/// Runs of consecutive message numbers of one origin: `(first, how many)`, ascending.
pub type Runs = Vec<(u64, u64)>;

/// Maximum number of runs, so that gaps between numbers cannot grow the set without bound. It
/// allows for every second message that a peer keeps of one publisher, because a comparison may
/// find them in any order.
pub(crate) const MAX_RUNS: usize = 8_192;

/// Consecutive numbers. Both ends are inclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Run {
    first: u64,
    last: u64,
}

/// A set of message numbers, stored as runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RunSet {
    /// The runs ascend, and are never adjacent.
    runs: Vec<Run>,
}

impl RunSet {
    pub(crate) const EMPTY: &Self = &Self { runs: Vec::new() };

    pub fn contains(&self, number: u64) -> bool {
        // A number in the last run or beyond it needs no search.
        let Some(highest) = self.runs.last() else { return false };
        if highest.first <= number {
            return number <= highest.last;
        }

        let after = self.runs.partition_point(|run| run.first <= number);
        after > 0 && number <= self.runs[after - 1].last
    }

    /// The lowest number.
    pub(crate) fn first(&self) -> Option<u64> {
        self.runs.first().map(|run| run.first)
    }

    /// The highest number.
    pub(crate) fn last(&self) -> Option<u64> {
        self.runs.last().map(|run| run.last)
    }

    /// Whether a number may be inserted. Starting a run is subject to `MAX_RUNS`, but extending one
    /// is always allowed. So a forger that causes gaps cannot keep an honest origin's next numbers
    /// out.
    pub fn has_room_for(&self, number: u64) -> bool {
        let touches = |other: Option<u64>| other.is_some_and(|other| self.contains(other));
        self.runs.len() < MAX_RUNS
            || self.contains(number)
            || touches(number.checked_sub(1))
            || touches(number.checked_add(1))
    }

    /// The numbers in `first..first + many` that are not in the set, as ascending runs
    /// `(first, last)`.
    ///
    /// For example, if the set has 3, 4 and 7, the gaps in `1..10` are `(1, 2)`, `(5, 6)` and
    /// `(8, 9)`.
    pub(crate) fn gaps(&self, first: u64, many: u64) -> impl Iterator<Item = (u64, u64)> + '_ {
        let end = first.saturating_add(many);
        let start = self.runs.partition_point(|run| run.last < first);
        let later = self.runs.get(start..).unwrap_or(&[]);
        let mut overlapping = later.iter().take_while(move |run| run.first < end);

        // The lowest number that is not examined yet. None once the last gap is returned.
        let mut next = Some(first);
        std::iter::from_fn(move || {
            loop {
                let from = next.take()?;
                let Some(run) = overlapping.next() else {
                    // The numbers after the last overlapping run are the last gap.
                    return (from < end).then(|| (from, end - 1));
                };

                next = Some(run.last.saturating_add(1));
                if from < run.first {
                    return Some((from, run.first - 1));
                }
            }
        })
    }

    /// The numbers of received runs that are not in the set. Both are runs `(first, how many)`.
    pub(crate) fn lacking(&self, runs: &[(u64, u64)]) -> impl Iterator<Item = (u64, u64)> {
        let gaps = runs.iter().flat_map(|(first, many)| self.gaps(*first, *many));
        gaps.map(|(first, last)| (first, last - first + 1))
    }

    /// Inserts consecutive numbers, at least one. Check [`Self::has_room_for`] with the first one
    /// before.
    pub fn insert(&mut self, numbers: Range<u64>) {
        // The new run replaces all that it overlaps or touches.
        let start = self.runs.partition_point(|run| run.last.saturating_add(1) < numbers.start);
        let end = self.runs.partition_point(|run| run.first <= numbers.end);
        let mut new = Run { first: numbers.start, last: numbers.end - 1 };
        for run in &self.runs[start..end] {
            new = Run { first: new.first.min(run.first), last: new.last.max(run.last) };
        }

        if start == end {
            self.runs.insert(start, new);
        } else {
            self.runs[start] = new;
            self.runs.drain(start + 1..end);
        }
    }

    /// The runs as they are sent: `(first, how many)`.
    pub(crate) fn to_wire(&self) -> Runs {
        self.runs.iter().map(|run| (run.first, (run.last - run.first).saturating_add(1))).collect()
    }
}

/// Whether received runs are ascending, not empty, and within the valid numbers.
pub(crate) fn is_sane(runs: &Runs) -> bool {
    let mut next = 1;
    for (first, many) in runs {
        let Some(end) = first.checked_add(*many) else { return false };
        if *first < next || *many == 0 {
            return false;
        }
        next = end;
    }
    true
}

/// Gathers ascending numbers into runs. A number that occurs twice counts once.
pub(crate) fn gather(numbers: impl IntoIterator<Item = u64>) -> Runs {
    let mut runs: Runs = Vec::new();
    for number in numbers {
        match runs.last_mut() {
            Some((first, many)) if first.checked_add(*many) == Some(number) => *many += 1,
            Some((first, many)) if number - *first < *many => {}
            _ => runs.push((number, 1)),
        }
    }
    runs
}

pub(crate) fn count_of(runs: &Runs) -> u64 {
    runs.iter().map(|(_, many)| many).sum()
}

/// The numbers of `runs` that are in none of `removed`. All runs are `(first, how many)`. Both
/// lists ascend by their first numbers, and the runs of `removed` may overlap.
pub(crate) fn without(runs: &[(u64, u64)], removed: &[(u64, u64)]) -> Runs {
    let mut left = Vec::new();
    let mut removed = removed.iter().peekable();
    // The end of the removed runs so far. One of them may reach into the next of `runs`.
    let mut removed_below = 0;

    for (first, many) in runs {
        let end = first + many;
        loop {
            // Keep the numbers up to the next removed run, or up to the end of this run.
            let start = removed_below.max(*first);
            let cut = removed.next_if(|(cut_first, _)| *cut_first < end);
            let stop = cut.map_or(end, |(cut_first, _)| *cut_first);
            if start < stop {
                left.push((start, stop - start));
            }

            let Some((cut_first, cut_many)) = cut else { break };
            removed_below = removed_below.max(cut_first.saturating_add(*cut_many));
        }
    }
    left
}

/// The lowest `count` numbers of some runs.
pub(crate) fn lowest(runs: &[(u64, u64)], mut count: u64) -> Runs {
    let mut lowest = Runs::new();
    for (first, many) in runs {
        let taken = count.min(*many);
        if taken == 0 {
            break;
        }
        lowest.push((*first, taken));
        count -= taken;
    }
    lowest
}

/// A sliding bitmap indexed by position in the message log. Bits before the window read as unset.
#[derive(Clone, Debug, Default)]
pub(crate) struct BitWindow {
    /// Log position of the first bit of the first word, a multiple of 64.
    base: u64,
    words: VecDeque<u64>,
}

impl BitWindow {
    /// An empty window for log positions from `start` on.
    pub(crate) fn starting(start: u64) -> Self {
        Self { base: start & !63, words: VecDeque::new() }
    }

    /// The index in `words` for a position. None if the position is before the window.
    fn word(&self, position: u64) -> Option<usize> {
        usize::try_from(position.checked_sub(self.base)? / 64).ok()
    }

    pub(crate) fn get(&self, position: u64) -> bool {
        let word = self.word(position).and_then(|word| self.words.get(word));
        word.is_some_and(|word| word & (1 << (position % 64)) != 0)
    }

    pub(crate) fn set(&mut self, position: u64) {
        let Some(word) = self.word(position) else { return };
        if word >= self.words.len() {
            self.words.resize(word + 1, 0);
        }
        self.words[word] |= 1 << (position % 64);
    }

    pub(crate) fn clear(&mut self, position: u64) {
        if let Some(word) = self.word(position).and_then(|word| self.words.get_mut(word)) {
            *word &= !(1 << (position % 64));
        }
    }

    /// Forgets the bits before `start`.
    pub(crate) fn forget_before(&mut self, start: u64) {
        while self.base + 64 <= start {
            self.base += 64;
            // Once no word is left, the window can jump to `start`.
            if self.words.pop_front().is_none() {
                self.base = start & !63;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn runs_behave_like_a_set(added in proptest::collection::vec((1u64..200, 1u64..6), 0..100)) {
            let mut runs = RunSet::default();
            let mut set = BTreeSet::new();
            for (first, many) in added {
                runs.insert(first..first + many);
                set.extend(first..first + many);
            }
            let wire = runs.to_wire();
            prop_assert!(is_sane(&wire));
            prop_assert_eq!(&wire, &gather(set.iter().copied()));
            for number in 0..210 {
                prop_assert_eq!(runs.contains(number), set.contains(&number));
            }
        }
    }

    #[test]
    fn holes_neither_grow_the_set_nor_exclude_honest_numbers() {
        let mut runs = RunSet::default();
        runs.insert(1..2);
        for number in (1..10_000)
            .map(|number| number * 100)
            .filter(|n| runs.has_room_for(*n))
            .collect::<Vec<_>>()
        {
            if runs.has_room_for(number) {
                runs.insert(number..number + 1);
            }
        }
        assert_eq!(runs.to_wire().len(), MAX_RUNS);
        for honest in 2..500 {
            assert!(runs.has_room_for(honest), "{honest}");
            runs.insert(honest..honest + 1);
        }
    }

    proptest! {
        #[test]
        fn gaps_are_the_missing_numbers(
            numbers in proptest::collection::btree_set(1u64..60, 0..40),
            first in 1u64..60,
            many in 1u64..30,
        ) {
            let mut runs = RunSet::default();
            numbers.iter().for_each(|number| runs.insert(*number..*number + 1));
            let found: Vec<u64> = runs.gaps(first, many).flat_map(|(a, b)| a..=b).collect();
            let expected: Vec<u64> =
                (first..first + many).filter(|number| !numbers.contains(number)).collect();
            prop_assert_eq!(found, expected);
        }
    }

    proptest! {
        #[test]
        fn runs_are_cut_like_sets(
            numbers in proptest::collection::btree_set(1u64..60, 0..40),
            mut removed in proptest::collection::vec((0u64..60, 1u64..9), 0..8),
            count in 0usize..50,
        ) {
            removed.sort_unstable();
            let is_left = |number: &u64| !removed.iter().any(|(first, many)| (*first..first + many).contains(number));
            let runs = gather(numbers.iter().copied());
            prop_assert_eq!(without(&runs, &removed), gather(numbers.iter().copied().filter(is_left)));
            prop_assert_eq!(lowest(&runs, count as u64), gather(numbers.into_iter().take(count)));
        }
    }

    #[test]
    fn the_largest_number_does_not_overflow() {
        let mut runs = RunSet::default();
        runs.insert(u64::MAX - 1..u64::MAX);
        runs.insert(u64::MAX - 2..u64::MAX - 1);
        assert_eq!(runs.to_wire(), [(u64::MAX - 2, 2)]);
        assert!(!is_sane(&vec![(u64::MAX, 2)]));
        assert!(!is_sane(&vec![(3, 2), (4, 1)]));
        assert!(!is_sane(&vec![(0, 1)]));
    }

    #[test]
    fn bits_stay_until_they_are_forgotten() {
        let mut window = BitWindow::starting(70);
        for position in [70, 128, 1_000] {
            window.set(position);
        }
        assert!(window.get(70) && window.get(128) && window.get(1_000));
        assert!(!window.get(71) && !window.get(5) && !window.get(100_000));
        window.forget_before(129);
        assert!(!window.get(70) && window.get(128), "whole words are forgotten");
        window.forget_before(5_000);
        assert!(!window.get(1_000));
        window.set(5_001);
        assert!(window.get(5_001));
        window.set(3);
        assert!(!window.get(3), "before the window nothing is kept");
    }
}
