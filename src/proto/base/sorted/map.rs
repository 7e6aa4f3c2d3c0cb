//! A sorted map. Its methods do what those of `BTreeMap` do.

use std::borrow::Borrow;
use std::hash::{Hash, Hasher};
use std::ops::{Bound, Index, RangeBounds};
use std::{fmt, mem};

use super::column::{Column, IntoIter, Iter, IterMut, Position};
use super::set::SortedSet;

/// A map as two columns. Each value has the same position in its column as its key.
#[derive(Clone)]
pub struct SortedMap<K, V> {
    keys: SortedSet<K>,
    values: Column<V>,
}

impl<V> SortedMap<std::sync::Arc<str>, V> {
    /// The values of the keys with which a text begins, the longest key first.
    ///
    /// A prefix never sorts after its text. So the search goes backwards from the text, and skips
    /// the keys that cannot be prefixes. For `jobs/eu` and the keys `j`, `jobs/` and `jobs/asia`,
    /// it finds `jobs/asia`, continues at `jobs/`, and yields the values of `jobs/` and `j`.
    pub(crate) fn at_prefixes_of<'a>(&'a self, text: &'a str) -> impl Iterator<Item = &'a V> {
        let mut upper_bound = Bound::Included(text);
        std::iter::from_fn(move || {
            loop {
                let (key, value) =
                    self.range::<str>((Bound::Unbounded, upper_bound)).next_back()?;
                if text.starts_with(&**key) {
                    upper_bound = Bound::Excluded(key);
                    return Some(value);
                }

                // No key between this one and the part that it shares with the text is a prefix.
                upper_bound = Bound::Included(common_prefix(text, key));
            }
        })
    }
}

/// The longest beginning of `text` with which `other` begins too.
fn common_prefix<'a>(text: &'a str, other: &str) -> &'a str {
    let shared = text.chars().zip(other.chars()).take_while(|(one, other)| one == other);
    let bytes: usize = shared.map(|(character, _)| character.len_utf8()).sum();
    &text[..bytes]
}

impl<K, V> SortedMap<K, V> {
    pub const fn new() -> Self {
        Self { keys: SortedSet::new(), values: Column::new() }
    }

    pub fn len(&self) -> usize {
        self.keys.len()
    }

    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub fn clear(&mut self) {
        *self = Self::new();
    }

    pub fn keys(&self) -> Iter<'_, K> {
        self.keys.iter()
    }

    pub fn values(&self) -> Iter<'_, V> {
        self.values.iter()
    }

    pub fn values_mut(&mut self) -> IterMut<'_, V> {
        self.values.iter_mut()
    }

    pub fn into_keys(self) -> IntoIter<K> {
        self.keys.into_iter()
    }

    pub fn into_values(self) -> IntoIter<V> {
        self.values.into_iter()
    }

    pub fn iter(&self) -> Pairs<Iter<'_, K>, Iter<'_, V>> {
        Pairs { keys: self.keys(), values: self.values() }
    }

    pub fn iter_mut(&mut self) -> Pairs<Iter<'_, K>, IterMut<'_, V>> {
        Pairs { keys: self.keys.iter(), values: self.values.iter_mut() }
    }

    pub fn first_key_value(&self) -> Option<(&K, &V)> {
        Some(self.entry_at(self.keys.items.first()?))
    }

    pub(crate) fn last_key_value(&self) -> Option<(&K, &V)> {
        Some(self.entry_at(self.keys.items.last()?))
    }

    pub fn pop_first(&mut self) -> Option<(K, V)> {
        Some(self.remove_at(self.keys.items.first()?))
    }

    pub(crate) fn pop_last(&mut self) -> Option<(K, V)> {
        Some(self.remove_at(self.keys.items.last()?))
    }

    pub fn retain(&mut self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        self.retain_where(&mut keep);
    }

    /// Takes `keep` as a trait object, so that the loop is not compiled anew for each caller.
    fn retain_where(&mut self, keep: &mut dyn FnMut(&K, &mut V) -> bool) {
        let mut next = Position::default();
        while let Some(at) = self.keys.items.occupied(next) {
            if keep(&self.keys.items[at], &mut self.values[at]) {
                next = at.next();
            } else {
                // The following entry moves up to this position.
                self.remove_at(at);
                next = at;
            }
        }
    }

    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.keys.contains(key)
    }

    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        Some(&self.values[self.keys.items.search(key).ok()?])
    }

    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        Some(&mut self.values[self.keys.items.search(key).ok()?])
    }

    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let at = self.keys.items.search(key).ok()?;
        self.keys.remove_at(at);
        Some(self.values.remove(at))
    }

    /// A range that ends before its start is empty.
    pub fn range<Q: Ord + ?Sized>(
        &self,
        range: impl RangeBounds<Q>,
    ) -> Pairs<Iter<'_, K>, Iter<'_, V>>
    where
        K: Borrow<Q>,
    {
        let span = self.keys.items.span(range.start_bound(), range.end_bound());
        Pairs { keys: self.keys.items.between(span), values: self.values.between(span) }
    }

    fn entry_at(&self, at: Position) -> (&K, &V) {
        (&self.keys.items[at], &self.values[at])
    }

    fn insert_at(&mut self, at: Position, key: K, value: V) -> Position {
        self.keys.insert_at(at, key);
        self.values.insert(at, value)
    }

    fn remove_at(&mut self, at: Position) -> (K, V) {
        (self.keys.remove_at(at), self.values.remove(at))
    }
}

impl<K: Ord, V> SortedMap<K, V> {
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.keys.items.search(&key) {
            Ok(at) => Some(mem::replace(&mut self.values[at], value)),
            Err(at) => {
                self.insert_at(at, key, value);
                None
            }
        }
    }

    pub fn entry(&mut self, key: K) -> Entry<'_, K, V> {
        Entry { found: self.keys.items.search(&key), map: self, key }
    }
}

/// The place of one key in a map, with or without a value.
pub struct Entry<'a, K, V> {
    map: &'a mut SortedMap<K, V>,
    key: K,
    /// The position of the key, or else the position at which to insert it.
    found: Result<Position, Position>,
}

impl<'a, K, V> Entry<'a, K, V> {
    pub fn or_insert_with(self, value: impl FnOnce() -> V) -> &'a mut V {
        let at = match self.found {
            Ok(at) => at,
            Err(at) => self.map.insert_at(at, self.key, value()),
        };
        &mut self.map.values[at]
    }

    pub fn or_insert(self, value: V) -> &'a mut V {
        self.or_insert_with(|| value)
    }

    pub fn or_default(self) -> &'a mut V
    where
        V: Default,
    {
        self.or_insert_with(V::default)
    }

    pub fn and_modify(self, change: impl FnOnce(&mut V)) -> Self {
        if let Ok(at) = self.found {
            change(&mut self.map.values[at]);
        }
        self
    }
}

/// The keys of a map, each with its value.
#[derive(Clone, Debug)]
pub struct Pairs<K, V> {
    keys: K,
    values: V,
}

impl<K: Iterator, V: Iterator> Iterator for Pairs<K, V> {
    type Item = (K::Item, V::Item);

    fn next(&mut self) -> Option<Self::Item> {
        match (self.keys.next(), self.values.next()) {
            (Some(key), Some(value)) => Some((key, value)),
            _ => None,
        }
    }
}

impl<K: DoubleEndedIterator, V: DoubleEndedIterator> DoubleEndedIterator for Pairs<K, V> {
    fn next_back(&mut self) -> Option<Self::Item> {
        let key = self.keys.next_back();
        let value = self.values.next_back();
        Some((key?, value?))
    }
}

impl<K, V> Default for SortedMap<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for SortedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for SortedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.keys == other.keys && self.values().eq(other.values())
    }
}

impl<K: Eq, V: Eq> Eq for SortedMap<K, V> {}

impl<K: Hash, V: Hash> Hash for SortedMap<K, V> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_usize(self.len());
        for entry in self {
            entry.hash(state);
        }
    }
}

/// For tests: it panics if the key is missing.
impl<K: Borrow<Q>, Q: Ord + ?Sized, V> Index<&Q> for SortedMap<K, V> {
    type Output = V;

    #[allow(clippy::expect_used)]
    fn index(&self, key: &Q) -> &V {
        self.get(key).expect("the map has the key")
    }
}

impl<K: Ord, V> Extend<(K, V)> for SortedMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

impl<K: Ord, V> FromIterator<(K, V)> for SortedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::new();
        map.extend(entries);
        map
    }
}

impl<K: Ord, V, const N: usize> From<[(K, V); N]> for SortedMap<K, V> {
    fn from(entries: [(K, V); N]) -> Self {
        Self::from_iter(entries)
    }
}

impl<K, V> IntoIterator for SortedMap<K, V> {
    type Item = (K, V);
    type IntoIter = Pairs<IntoIter<K>, IntoIter<V>>;

    fn into_iter(self) -> Self::IntoIter {
        Pairs { keys: self.keys.into_iter(), values: self.values.into_iter() }
    }
}

impl<'a, K, V> IntoIterator for &'a SortedMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Pairs<Iter<'a, K>, Iter<'a, V>>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<'a, K, V> IntoIterator for &'a mut SortedMap<K, V> {
    type Item = (&'a K, &'a mut V);
    type IntoIter = Pairs<Iter<'a, K>, IterMut<'a, V>>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter_mut()
    }
}
