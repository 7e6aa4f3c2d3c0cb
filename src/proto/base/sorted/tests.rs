use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::ops::Bound::{Excluded, Included, Unbounded};

use proptest::prelude::*;

use super::column::CHUNK;
use super::{SortedMap, SortedSet, sort_by_key};

/// Number of different keys: enough for several chunks.
const KEYS: u16 = 8 * CHUNK as u16;

fn hash_of(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

/// Takes items from both ends in turns.
fn from_both_ends<I: DoubleEndedIterator>(mut items: I) -> Vec<I::Item> {
    let mut taken = Vec::new();
    while let Some(item) = if taken.len() % 3 == 0 { items.next_back() } else { items.next() } {
        taken.push(item);
    }
    taken
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_sorted_map_behaves_like_a_btree_map(
        steps in proptest::collection::vec((0..KEYS, 0u16..200), 0..1_500),
        (low, high) in (0..KEYS).prop_flat_map(|low| (Just(low), low + 1..=KEYS)),
    ) {
        let (mut ours, mut model) = (SortedMap::new(), BTreeMap::new());
        for (key, step) in steps {
            match step {
                0 => {
                    let keep = |other: &u16, value: &mut u16| {
                        *value += 1;
                        !(key..key + 150).contains(other) || other.is_multiple_of(100)
                    };
                    ours.retain(keep);
                    model.retain(keep);
                }
                1..5 => prop_assert_eq!(ours.pop_first(), model.pop_first()),
                5..10 => prop_assert_eq!(ours.pop_last(), model.pop_last()),
                10..40 => prop_assert_eq!(ours.remove(&key), model.remove(&key)),
                40..100 => prop_assert_eq!(
                    ours.entry(key).and_modify(|value| *value += 1).or_insert(step),
                    model.entry(key).and_modify(|value| *value += 1).or_insert(step)
                ),
                _ => prop_assert_eq!(ours.insert(key, step), model.insert(key, step)),
            }
            prop_assert_eq!(ours.len(), model.len());
            prop_assert_eq!(ours.get(&(key / 2)), model.get(&(key / 2)));
        }
        prop_assert_eq!(ours.first_key_value(), model.first_key_value());
        prop_assert_eq!(ours.last_key_value(), model.last_key_value());
        for start in [Included(low), Excluded(low), Unbounded] {
            for end in [Included(high), Excluded(high), Unbounded] {
                let (some, expected) = (ours.range((start, end)), model.range((start, end)));
                prop_assert!(some.clone().eq(expected.clone()));
                prop_assert!(some.clone().rev().eq(expected.clone().rev()));
                prop_assert_eq!(from_both_ends(some), from_both_ends(expected));
            }
        }
        prop_assert_eq!(ours.range(high..low).next(), None);
        prop_assert!(ours.iter_mut().eq(model.iter_mut()));
        prop_assert_eq!(format!("{ours:?}"), format!("{model:?}"));
        prop_assert_eq!(hash_of(&ours), hash_of(&model));
        // The same entries in other chunks.
        prop_assert_eq!(&ours, &model.clone().into_iter().rev().collect());
        prop_assert!(ours.into_iter().eq(model));
    }

    #[test]
    fn a_sort_keeps_the_order_of_equal_items(keys in proptest::collection::vec(0..20u8, 0..100)) {
        let mut ours: Vec<(usize, u8)> = keys.into_iter().enumerate().collect();
        let mut model = ours.clone();
        sort_by_key(&mut ours, |(_, key)| *key);
        model.sort_by_key(|(_, key)| *key);
        prop_assert_eq!(ours, model);
    }

    #[test]
    fn a_sorted_set_behaves_like_a_btree_set(
        one in proptest::collection::vec(0..KEYS, 0..600),
        other in proptest::collection::vec(0..KEYS, 0..600),
    ) {
        let (mut ours, mut model) = (SortedSet::new(), BTreeSet::new());
        for item in one {
            prop_assert_eq!(ours.insert(item), model.insert(item));
        }
        let (theirs, their_model) = (SortedSet::from_iter(other.clone()), BTreeSet::from_iter(other));
        prop_assert!(ours.difference(&theirs).eq(model.difference(&their_model)));
        prop_assert_eq!(ours.cmp(&theirs), model.cmp(&their_model));
        prop_assert_eq!(ours == theirs, model == their_model);
        for item in &theirs {
            prop_assert_eq!(ours.remove(item), model.remove(item));
        }
        ours.retain(|item| item % 200 < 90);
        model.retain(|item| item % 200 < 90);
        prop_assert_eq!((ours.pop_first(), ours.pop_last()), (model.pop_first(), model.pop_last()));
        prop_assert_eq!((ours.first(), ours.last()), (model.first(), model.last()));
        prop_assert_eq!(hash_of(&ours), hash_of(&model));
        prop_assert_eq!(ours.clone().into_iter().skip(1).len(), model.iter().skip(1).len());
        prop_assert!(ours.into_iter().eq(model));
    }
}

#[test]
fn a_large_set_moves_few_items_at_each_change() {
    const ITEMS: u64 = 100_000;
    let mut set: SortedSet<u64> = (0..ITEMS).rev().map(|item| 2 * item + 1).collect();
    let addresses = |set: &SortedSet<u64>| -> BTreeSet<(u64, usize)> {
        set.iter().map(|item| (*item, std::ptr::from_ref(item).addr())).collect()
    };
    for item in [0, ITEMS, 2 * ITEMS] {
        let before = addresses(&set);
        set.insert(item);
        set.pop_first();
        assert!(addresses(&set).difference(&before).count() <= 2 * CHUNK);
    }
}
