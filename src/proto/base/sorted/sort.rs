//! Stable sorts that share their code. The methods of a slice compile a whole sort for each type of
//! item and each comparison. These sort the indices of the items, and then move the items.
//!
//! They cost an allocation, and a call for each comparison. So the methods of a slice remain for
//! hot paths, and for lists of numbers or addresses, whose `sort_unstable` is compiled anyway.

use std::cmp::Ordering;

pub(crate) fn sort<T: Ord>(items: &mut [T]) {
    sort_by(items, T::cmp);
}

pub(crate) fn sort_by_key<T, K: Ord>(items: &mut [T], key: impl Fn(&T) -> K) {
    sort_by(items, |one, other| key(one).cmp(&key(other)));
}

pub(crate) fn sort_by<T>(items: &mut [T], compare: impl Fn(&T, &T) -> Ordering) {
    let sources = sorted_indices(items.len(), &|one, other| compare(&items[one], &items[other]));
    permute(sources, &mut |one, other| items.swap(one, other));
}

/// For each place, the index of the item that belongs there. Empty if the items are in order.
fn sorted_indices(len: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<usize> {
    if (1..len).all(|index| compare(index - 1, index).is_le()) {
        return Vec::new();
    }

    let mut indices: Vec<usize> = (0..len).collect();
    indices.sort_by(|one, other| compare(*one, *other));
    indices
}

/// Moves each item to its place, one cycle of the permutation after another. `sources` has, for
/// each place, the index of the item that belongs there.
fn permute(mut sources: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..sources.len() {
        let mut place = start;
        loop {
            // A place that names itself is finished, so no cycle is followed twice.
            let source = sources[place];
            sources[place] = place;

            // Each swap carries the item from `start` along, so the last place of the cycle has it
            // already.
            if source == start || source == place {
                break;
            }

            swap(place, source);
            place = source;
        }
    }
}
