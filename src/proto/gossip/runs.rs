//! Compact sets: `RunSet` holds message numbers, and `BitWindow` holds positions in the message
//! log.
//!
//! A `RunSet` stores runs of consecutive numbers, and each run takes only the space of its two
//! ends. The number of runs is bounded, and a number that continues a run always fits.

use std::collections::VecDeque;

use crate::proto::message::Runs;

/// Maximum number of runs, so that gaps between numbers cannot grow the set without bound. It allows for every
/// second message that a peer keeps of one publisher, because a comparison may find them in any order.
pub(super) const MAX_RUNS: usize = 8_192;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RunSet {
    /// `(first, last)`, both inclusive, ascending, and never adjacent.
    runs: Vec<(u64, u64)>,
}

impl RunSet {
    pub(super) const EMPTY: &Self = &Self { runs: Vec::new() };

    pub fn contains(&self, number: u64) -> bool {
        match self.runs.last() {
            Some((first, last)) if *first <= number => return number <= *last,
            None => return false,
            _ => {}
        }
        let after = self.runs.partition_point(|(first, _)| *first <= number);
        after > 0 && number <= self.runs[after - 1].1
    }

    /// The lowest number.
    pub(super) fn first(&self) -> Option<u64> {
        self.runs.first().map(|(first, _)| *first)
    }

    /// The highest number.
    pub(super) fn last(&self) -> Option<u64> {
        self.runs.last().map(|(_, last)| *last)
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

    /// The numbers of a received run that are not in the set, as runs `(first, last)`.
    pub fn gaps(&self, first: u64, many: u64) -> impl Iterator<Item = (u64, u64)> + '_ {
        let end = first.saturating_add(many);
        let start = self.runs.partition_point(|(_, last)| *last < first);
        let mut next = first;
        let inside = self.runs.get(start..).unwrap_or(&[]).iter().map_while(move |(low, high)| {
            if *low >= end {
                return None;
            }
            let gap = (next < *low).then(|| (next, low - 1));
            next = high.saturating_add(1);
            Some((gap, next))
        });
        let mut tail = Some(first);
        let mut inside = inside.fuse();
        std::iter::from_fn(move || {
            loop {
                match inside.next() {
                    Some((gap, after)) => {
                        tail = Some(after);
                        if gap.is_some() {
                            return gap;
                        }
                    }
                    None => {
                        let after = tail.take()?;
                        return (after < end).then(|| (after, end - 1));
                    }
                }
            }
        })
    }

    /// The numbers of received runs that are not in the set.
    pub(super) fn lacking(&self, runs: &[(u64, u64)]) -> impl Iterator<Item = (u64, u64)> {
        let gaps = runs.iter().flat_map(|(first, many)| self.gaps(*first, *many));
        gaps.map(|(first, last)| (first, last - first + 1))
    }

    /// Inserts a number. Check [`Self::has_room_for`] first.
    pub fn insert(&mut self, number: u64) {
        let after = self.runs.partition_point(|(first, _)| *first <= number);
        if after > 0 && number <= self.runs[after - 1].1 {
            return;
        }
        let joins_before = after > 0 && self.runs[after - 1].1.checked_add(1) == Some(number);
        let joins_after =
            self.runs.get(after).is_some_and(|(first, _)| first.checked_sub(1) == Some(number));
        match (joins_before, joins_after) {
            (true, true) => {
                self.runs[after - 1].1 = self.runs[after].1;
                self.runs.remove(after);
            }
            (true, false) => self.runs[after - 1].1 = number,
            (false, true) => self.runs[after].0 = number,
            (false, false) => self.runs.insert(after, (number, number)),
        }
    }

    /// The runs as they are sent: `(first, how many)`.
    pub fn to_wire(&self) -> Runs {
        self.runs.iter().map(|(first, last)| (*first, (last - first).saturating_add(1))).collect()
    }
}

/// Whether received runs are ascending, not empty, and within the valid numbers.
pub fn is_sane(runs: &Runs) -> bool {
    let mut next = 1;
    runs.iter().all(|(first, many)| {
        let end = first.checked_add(*many);
        let sane = *first >= next && *many > 0 && end.is_some();
        next = end.unwrap_or(u64::MAX);
        sane
    })
}

/// Gathers ascending numbers into runs. A number that occurs twice counts once.
pub fn gather(numbers: impl IntoIterator<Item = u64>) -> Runs {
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

pub(super) fn count_of(runs: &Runs) -> u64 {
    runs.iter().map(|(_, many)| many).sum()
}

/// The numbers of `runs` that are in none of `removed`. Both ascend by their first numbers, and `removed` may overlap.
pub(super) fn without(runs: &[(u64, u64)], removed: &[(u64, u64)]) -> Runs {
    let (mut left, mut removed, mut removed_below) = (Vec::new(), removed.iter().peekable(), 0);
    for (first, many) in runs {
        let end = first + many;
        loop {
            let start = removed_below.max(*first);
            let cut = removed.next_if(|(first, _)| *first < end);
            let stop = cut.map_or(end, |(first, _)| *first);
            if start < stop {
                left.push((start, stop - start));
            }
            let Some((first, many)) = cut else { break };
            removed_below = removed_below.max(first.saturating_add(*many));
        }
    }
    left
}

/// The lowest `count` numbers of some runs.
pub(super) fn lowest(runs: &[(u64, u64)], mut count: u64) -> Runs {
    let shortened = |(first, many): &(u64, u64)| {
        let taken = count.min(*many);
        count -= taken;
        (taken > 0).then_some((*first, taken))
    };
    runs.iter().map_while(shortened).collect()
}

/// A sliding bitmap indexed by position in the message log. Bits before the window read as unset.
#[derive(Clone, Debug, Default)]
pub(super) struct BitWindow {
    /// Log position of the first bit of the first word, a multiple of 64.
    base: u64,
    words: VecDeque<u64>,
}

impl BitWindow {
    /// An empty window for log positions from `start` on.
    pub fn starting(start: u64) -> Self {
        Self { base: start & !63, words: VecDeque::new() }
    }

    fn word(&self, position: u64) -> Option<usize> {
        usize::try_from(position.checked_sub(self.base)? / 64).ok()
    }

    pub fn get(&self, position: u64) -> bool {
        let word = self.word(position).and_then(|word| self.words.get(word));
        word.is_some_and(|word| word & (1 << (position % 64)) != 0)
    }

    pub fn set(&mut self, position: u64) {
        let Some(word) = self.word(position) else { return };
        if word >= self.words.len() {
            self.words.resize(word + 1, 0);
        }
        self.words[word] |= 1 << (position % 64);
    }

    pub fn clear(&mut self, position: u64) {
        if let Some(word) = self.word(position).and_then(|word| self.words.get_mut(word)) {
            *word &= !(1 << (position % 64));
        }
    }

    /// Forgets the bits before `start`.
    pub fn forget_before(&mut self, start: u64) {
        while self.base + 64 <= start {
            self.base += 64;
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
        fn runs_behave_like_a_set(numbers in proptest::collection::vec(1u64..200, 0..300)) {
            let mut runs = RunSet::default();
            let mut set = BTreeSet::new();
            for number in numbers {
                runs.insert(number);
                set.insert(number);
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
        runs.insert(1);
        for number in (1..10_000)
            .map(|number| number * 100)
            .filter(|n| runs.has_room_for(*n))
            .collect::<Vec<_>>()
        {
            if runs.has_room_for(number) {
                runs.insert(number);
            }
        }
        assert_eq!(runs.to_wire().len(), MAX_RUNS);
        for honest in 2..500 {
            assert!(runs.has_room_for(honest), "{honest}");
            runs.insert(honest);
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
            numbers.iter().for_each(|number| runs.insert(*number));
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
        runs.insert(u64::MAX);
        runs.insert(u64::MAX - 1);
        assert!(runs.contains(u64::MAX));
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
