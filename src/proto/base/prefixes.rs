//! The search for the prefixes of a text among the keys of a map.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

/// The values of the keys with which a text begins, the longest key first.
///
/// A prefix never sorts after its text. So the search goes backwards from the text, and skips the
/// keys that cannot be prefixes. For `jobs/eu` and the keys `j`, `jobs/` and `jobs/asia`, it finds
/// `jobs/asia`, continues at `jobs/`, and yields the values of `jobs/` and `j`.
pub(crate) fn at_prefixes_of<'a, V>(
    map: &'a BTreeMap<Arc<str>, V>,
    text: &'a str,
) -> impl Iterator<Item = &'a V> {
    let mut upper_bound = Bound::Included(text);
    std::iter::from_fn(move || {
        loop {
            let (key, value) = map.range::<str, _>((Bound::Unbounded, upper_bound)).next_back()?;
            if text.starts_with(&**key) {
                upper_bound = Bound::Excluded(key);
                return Some(value);
            }

            // No key between this one and the part that it shares with the text is a prefix.
            upper_bound = Bound::Included(common_prefix(text, key));
        }
    })
}

/// The longest beginning of `text` with which `other` begins too.
fn common_prefix<'a>(text: &'a str, other: &str) -> &'a str {
    let shared = text.chars().zip(other.chars()).take_while(|(one, other)| one == other);
    let bytes: usize = shared.map(|(character, _)| character.len_utf8()).sum();
    &text[..bytes]
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_search_finds_each_prefix_and_the_longest_first(
            keys in proptest::collection::vec("[abé]{0,4}", 0..30),
            text in "[abé]{0,5}",
        ) {
            let map: BTreeMap<Arc<str>, &str> =
                keys.iter().map(|key| (key.as_str().into(), key.as_str())).collect();
            let expected = map.values().rev().filter(|key| text.starts_with(**key));
            prop_assert!(at_prefixes_of(&map, &text).eq(expected));
        }
    }
}
