//! A sorted map that is cheap to copy (copy-on-write), for long lists of which copies are kept.
//!
//! The entries are in chunks. A copy shares all chunks with its original, and a change copies only
//! one chunk. Keys ascend within each chunk and from one chunk to the next, and no chunk is empty.
//! Two maps are equal if their entries are, even if their chunks differ.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// Maximum number of entries in a chunk. An insert or removal shifts half of them on average.
const CHUNK: usize = 64;
/// Number of entries by which a chunk grows. It is small, because spare capacity in thousands of
/// chunks would waste memory.
const GROWTH: usize = 8;

/// Consecutive entries, which the copies of a map share until one of them changes these entries.
type Chunk<K, V> = Arc<Vec<(K, V)>>;

#[derive(Clone, Debug)]
pub(crate) struct CowMap<K, V> {
    /// The first key of each chunk.
    firsts: Vec<K>,
    chunks: Vec<Chunk<K, V>>,
    len: usize,
}

/// A position in one map. It is valid until that map changes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Cursor {
    chunk: usize,
    index: usize,
}

impl<K, V> Default for CowMap<K, V> {
    fn default() -> Self {
        Self { firsts: Vec::new(), chunks: Vec::new(), len: 0 }
    }
}

impl<K: Clone + Ord, V: Clone> CowMap<K, V> {
    /// Index of the chunk that contains `key`, or where `key` would be inserted.
    fn chunk_of<Q: Ord + ?Sized>(&self, key: &Q) -> usize
    where
        K: Borrow<Q>,
    {
        // Fast path: whole lists are inserted in sorted order, so check the last chunk first.
        match self.firsts.last() {
            Some(last) if last.borrow() <= key => self.firsts.len() - 1,
            _ => self.firsts.partition_point(|first| first.borrow() <= key).saturating_sub(1),
        }
    }

    pub(crate) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let chunk = self.chunks.get(self.chunk_of(key))?;
        let index = chunk.binary_search_by(|(other, _)| other.borrow().cmp(key)).ok()?;
        chunk.get(index).map(|(_, value)| value)
    }

    /// The position of the first key for which `is_before` is false. `is_before` has to be true for
    /// all keys up to some point, and false from there on.
    pub(crate) fn seek(&self, is_before: impl Fn(&K) -> bool) -> Cursor {
        let chunk = self.firsts.partition_point(&is_before).saturating_sub(1);
        let entries = self.chunks.get(chunk).map_or(&[][..], |entries| entries);
        let index = entries.partition_point(|(key, _)| is_before(key));

        // If all keys of this chunk are before the position, it is the start of the next chunk.
        if index < entries.len() {
            Cursor { chunk, index }
        } else {
            Cursor { chunk: chunk + 1, index: 0 }
        }
    }

    /// Number of entries from the position `first` up to the position `end`, which is not earlier.
    #[cfg(any(test, feature = "http"))]
    pub(crate) fn count_between(&self, first: Cursor, end: Cursor) -> usize {
        let chunks = self.chunks.iter().take(end.chunk).skip(first.chunk);
        chunks.map(|chunk| chunk.len()).sum::<usize>() + end.index - first.index
    }

    /// The entry at a position. None at the end.
    pub(crate) fn at(&self, cursor: Cursor) -> Option<(&K, &V)> {
        self.chunks.get(cursor.chunk)?.get(cursor.index).map(|(key, value)| (key, value))
    }

    /// Returns the entry at a position, and moves the position to the next one.
    pub(crate) fn advance(&self, cursor: &mut Cursor) -> Option<(&K, &V)> {
        let entries = self.chunks.get(cursor.chunk)?;
        let (key, value) = entries.get(cursor.index)?;

        cursor.index += 1;
        if cursor.index == entries.len() {
            *cursor = Cursor { chunk: cursor.chunk + 1, index: 0 };
        }

        Some((key, value))
    }

    /// Removes the last chunk. Returns the number of entries that this has freed, which is zero if
    /// a copy shares the chunk. None if the map is empty.
    pub(crate) fn drop_chunk(&mut self) -> Option<usize> {
        self.firsts.pop();
        let chunk = self.chunks.pop()?;
        self.len -= chunk.len();
        Some(Arc::into_inner(chunk).map_or(0, |entries| entries.len()))
    }

    pub(crate) fn contains_key(&self, key: &K) -> bool {
        self.get(key).is_some()
    }

    /// Inserts a value. Returns the one that it replaces. Only the chunk that changes is copied,
    /// and only if another map shares it.
    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        let at = self.chunk_of(&key);
        let is_last_chunk = at + 1 >= self.chunks.len();
        let Some(shared) = self.chunks.get_mut(at) else {
            // The map is empty, so this entry begins its first chunk.
            self.firsts.push(key.clone());
            self.chunks.push(Arc::new(vec![(key, value)]));
            self.len = 1;
            return None;
        };

        let index = match index_in(shared, &key) {
            Ok(index) => {
                let (_, stored) = Arc::make_mut(shared).get_mut(index)?;
                return Some(std::mem::replace(stored, value));
            }
            Err(index) => index,
        };

        // The key is new. If its chunk is full, that chunk is split in two.
        self.len += 1;
        let chunk = Arc::make_mut(shared);
        if chunk.len() >= CHUNK {
            // When appending, start a new chunk instead of halving, so sorted inserts fill chunks.
            let is_append = is_last_chunk && index == CHUNK;
            let middle = if is_append { CHUNK } else { CHUNK / 2 };
            let mut upper = chunk.split_off(middle);
            chunk.shrink_to_fit();

            if index < middle {
                put(chunk, index, (key, value));
            } else {
                put(&mut upper, index - middle, (key, value));
            }
            self.insert_chunk(at + 1, upper);
        } else {
            put(chunk, index, (key, value));
        }

        if index == 0 {
            self.update_first_key(at);
        }
        None
    }

    /// Inserts a chunk that is not empty, so that it has the index `at`.
    fn insert_chunk(&mut self, at: usize, entries: Vec<(K, V)>) {
        self.firsts.extend(entries.first().map(|(first, _)| first.clone()));
        self.chunks.push(Arc::new(entries));

        // The rotation moves the chunk and its first key from the end to `at`.
        if let Some(firsts) = self.firsts.get_mut(at..)
            && let Some(chunks) = self.chunks.get_mut(at..)
        {
            firsts.rotate_right(1);
            chunks.rotate_right(1);
        }
    }

    /// Removes a key, and returns its value. No chunk is copied if the key is missing.
    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        let at = self.chunk_of(key);
        let shared = self.chunks.get_mut(at)?;
        let index = index_in(shared, key).ok()?;

        let chunk = Arc::make_mut(shared);
        let (_, value) = chunk.remove(index);
        self.len -= 1;

        // No chunk may be empty, because each one is found by its first key.
        if chunk.is_empty() {
            self.chunks.remove(at);
            self.firsts.remove(at);
            return Some(value);
        }

        // Spare capacity in thousands of chunks would waste memory.
        if chunk.capacity() > 2 * chunk.len() + GROWTH {
            chunk.shrink_to_fit();
        }
        if index == 0 {
            self.update_first_key(at);
        }
        Some(value)
    }

    /// Copies the first key of the chunk `at` into `firsts`, after that key has changed.
    fn update_first_key(&mut self, at: usize) {
        let Some((first, _)) = self.chunks.get(at).and_then(|chunk| chunk.first()) else { return };
        if let Some(copy) = self.firsts.get_mut(at) {
            *copy = first.clone();
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.chunks.iter().flat_map(|chunk| chunk.iter()).map(|(key, value)| (key, value))
    }

    /// The entries that differ from those of an `earlier` copy, in ascending order: each key with
    /// its earlier and its present value. A value is None if that map lacks the key.
    ///
    /// Two cursors walk through the maps side by side. The chunks that both maps still share are
    /// skipped without reading their entries.
    pub(crate) fn changes_since<'a>(
        &'a self,
        earlier: &'a Self,
    ) -> Vec<(K, Option<&'a V>, Option<&'a V>)>
    where
        V: Eq,
    {
        let mut old = Cursor::default();
        let mut new = Cursor::default();
        let mut changes = Vec::new();

        loop {
            if old.index == 0
                && new.index == 0
                && let Some(old_chunk) = earlier.chunks.get(old.chunk)
                && let Some(new_chunk) = self.chunks.get(new.chunk)
                && Arc::ptr_eq(old_chunk, new_chunk)
            {
                old.chunk += 1;
                new.chunk += 1;
                continue;
            }

            // The lower of the two keys is next. `Less` means that only the earlier map has it,
            // `Greater` that only this map has it, and `Equal` that both have it.
            let (key, order) = match (earlier.at(old), self.at(new)) {
                (None, None) => return changes,
                (Some((old_key, _)), None) => (old_key, Ordering::Less),
                (None, Some((new_key, _))) => (new_key, Ordering::Greater),
                (Some((old_key, _)), Some((new_key, _))) => match old_key.cmp(new_key) {
                    Ordering::Less => (old_key, Ordering::Less),
                    order => (new_key, order),
                },
            };

            // Only a map that has this key moves its cursor.
            let old_entry = if order.is_le() { earlier.advance(&mut old) } else { None };
            let new_entry = if order.is_ge() { self.advance(&mut new) } else { None };

            let before = old_entry.map(|(_, value)| value);
            let after = new_entry.map(|(_, value)| value);
            if before != after {
                changes.push((key.clone(), before, after));
            }
        }
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = K> {
        self.iter().map(|(key, _)| key.clone())
    }

    /// Cumulative chunk lengths: chunks of 64, 64 and 10 entries give `[64, 128, 138]`.
    pub(crate) fn ends(&self) -> Box<[usize]> {
        let end = |so_far: &mut usize, chunk: &Chunk<K, V>| {
            *so_far += chunk.len();
            Some(*so_far)
        };
        self.chunks.iter().scan(0, end).collect()
    }

    /// The entry at `index` in key order. `ends` must come from `self.ends()`.
    pub(crate) fn nth(&self, ends: &[usize], index: usize) -> Option<(&K, &V)> {
        let at = ends.partition_point(|end| *end <= index);
        let previous_end = at.checked_sub(1).and_then(|previous| ends.get(previous));
        let start = previous_end.copied().unwrap_or(0);
        self.chunks.get(at)?.get(index - start).map(|(key, value)| (key, value))
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }
}

/// Finds the index of `key` in a chunk, or its insertion point. The end is checked first, as in
/// [`CowMap::chunk_of`].
fn index_in<K: Ord, V>(chunk: &[(K, V)], key: &K) -> Result<usize, usize> {
    match chunk.last().map(|(last, _)| last.cmp(key)) {
        None | Some(Ordering::Less) => Err(chunk.len()),
        Some(Ordering::Equal) => Ok(chunk.len() - 1),
        Some(Ordering::Greater) => chunk.binary_search_by(|(other, _)| other.cmp(key)),
    }
}

/// Inserts an entry into a chunk. Its capacity grows by [`GROWTH`], where `Vec` would double it.
fn put<T>(chunk: &mut Vec<T>, index: usize, entry: T) {
    if chunk.len() == chunk.capacity() {
        chunk.reserve_exact(GROWTH);
    }
    chunk.insert(index, entry);
}

impl<K: Clone + Ord, V: Clone + Eq> PartialEq for CowMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        if self.len != other.len {
            return false;
        }

        // Equal maps may be cut into different chunks. Then their entries are compared one by one.
        let has_equal_chunks = self.firsts == other.firsts
            && self.chunks.iter().zip(&other.chunks).all(|(own, theirs)| own == theirs);
        has_equal_chunks || self.iter().eq(other.iter())
    }
}

impl<K: Clone + Ord, V: Clone + Eq> Eq for CowMap<K, V> {}

impl<K: Clone + Ord + Hash, V: Clone + Hash> Hash for CowMap<K, V> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.len.hash(state);
        for entry in self.iter() {
            entry.hash(state);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    impl<K: Clone + Ord, V: Clone> CowMap<K, V> {
        fn is_sound(&self) -> bool {
            let firsts = self.chunks.iter().filter_map(|chunk| Some(chunk.first()?.0.clone()));
            firsts.eq(self.firsts.iter().cloned())
                && self.chunks.len() == self.firsts.len()
                && self.chunks.iter().all(|chunk| (1..=CHUNK).contains(&chunk.len()))
                && self.iter().zip(self.iter().skip(1)).all(|((one, _), (next, _))| one < next)
        }
    }

    proptest! {
        #[test]
        #[ignore = "deep suite"]
        fn cow_map_behaves_like_a_map_and_clones_are_independent(
            steps in proptest::collection::vec((0u16..400, 0u8..4, any::<bool>()), 0..1_500),
        ) {
            let (mut sorted, mut map) = (CowMap::default(), BTreeMap::new());
            let mut copies = Vec::new();
            for (number, (key, value, is_long)) in steps.into_iter().enumerate() {
                if value == 0 {
                    prop_assert_eq!(sorted.remove(&key), map.remove(&key));
                } else {
                    prop_assert_eq!(sorted.insert(key, value), map.insert(key, value));
                }
                if is_long && number % 100 == 0 {
                    copies.push((sorted.clone(), map.clone()));
                }
            }
            copies.push((sorted, map));
            for ((earlier, old), (later, new)) in copies.iter().zip(copies.iter().skip(1)) {
                let all = (0..400).map(|key| (key, old.get(&key), new.get(&key)));
                let changes: Vec<_> = all.filter(|(_, before, after)| before != after).collect();
                prop_assert_eq!(later.changes_since(earlier), changes);
            }
            for (sorted, map) in copies {
                prop_assert!(sorted.is_sound());
                prop_assert!(sorted.iter().eq(map.iter()));
                prop_assert_eq!(sorted.len(), map.len());
                let ends = sorted.ends();
                for (index, (key, value)) in map.iter().enumerate() {
                    prop_assert_eq!(sorted.get(key), Some(value));
                    prop_assert_eq!(sorted.nth(&ends, index), Some((key, value)));
                }
                prop_assert_eq!(sorted.nth(&ends, map.len()), None);
                for from in (0..400).step_by(37) {
                    let mut cursor = sorted.seek(|key| *key < from);
                    let end = sorted.seek(|key| *key < 2 * from);
                    prop_assert_eq!(sorted.count_between(cursor, end), map.range(from..2 * from).count());
                    prop_assert!(std::iter::from_fn(|| sorted.advance(&mut cursor)).eq(map.range(from..)));
                }
                let mut again = CowMap::default();
                map.iter().rev().for_each(|(key, value)| assert_eq!(again.insert(*key, *value), None));
                prop_assert_eq!(again, sorted);
            }
        }
    }

    #[test]
    fn sorted_inserts_leave_no_free_slots() {
        let mut sorted = CowMap::default();
        (0..CHUNK * 10).for_each(|key| assert_eq!(sorted.insert(key, ()), None));
        assert_eq!(sorted.chunks.len(), 10);
        assert!(sorted.chunks.iter().all(|chunk| chunk.capacity() <= CHUNK));
    }
}
