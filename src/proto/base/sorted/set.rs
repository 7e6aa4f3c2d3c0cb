//! A sorted set. Its methods do what those of `BTreeSet` do.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::RangeBounds;

use super::column::{Column, IntoIter, Iter, Position};

#[derive(Clone)]
pub struct SortedSet<T> {
    pub(super) items: Column<T>,
    len: usize,
}

impl<T> SortedSet<T> {
    pub const fn new() -> Self {
        Self { items: Column::new(), len: 0 }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn clear(&mut self) {
        *self = Self::new();
    }

    pub fn iter(&self) -> Iter<'_, T> {
        self.items.iter()
    }

    pub fn first(&self) -> Option<&T> {
        Some(&self.items[self.items.first()?])
    }

    pub fn last(&self) -> Option<&T> {
        Some(&self.items[self.items.last()?])
    }

    pub fn pop_first(&mut self) -> Option<T> {
        Some(self.remove_at(self.items.first()?))
    }

    pub(crate) fn pop_last(&mut self) -> Option<T> {
        Some(self.remove_at(self.items.last()?))
    }

    pub fn retain(&mut self, mut keep: impl FnMut(&T) -> bool) {
        self.retain_where(&mut keep);
    }

    /// Takes `keep` as a trait object, so that the loop is not compiled anew for each caller.
    fn retain_where(&mut self, keep: &mut dyn FnMut(&T) -> bool) {
        let mut next = Position::default();
        while let Some(at) = self.items.occupied(next) {
            if keep(&self.items[at]) {
                next = at.next();
            } else {
                // The following item moves up to this position.
                self.remove_at(at);
                next = at;
            }
        }
    }

    pub fn contains<Q: Ord + ?Sized>(&self, item: &Q) -> bool
    where
        T: Borrow<Q>,
    {
        self.items.search(item).is_ok()
    }

    pub fn remove<Q: Ord + ?Sized>(&mut self, item: &Q) -> bool
    where
        T: Borrow<Q>,
    {
        let Ok(at) = self.items.search(item) else { return false };
        self.remove_at(at);
        true
    }

    /// A range that ends before its start is empty.
    pub fn range<Q: Ord + ?Sized>(&self, range: impl RangeBounds<Q>) -> Iter<'_, T>
    where
        T: Borrow<Q>,
    {
        let span = self.items.span(range.start_bound(), range.end_bound());
        self.items.between(span)
    }

    pub(super) fn insert_at(&mut self, at: Position, item: T) {
        self.len += 1;
        self.items.insert(at, item);
    }

    pub(super) fn remove_at(&mut self, at: Position) -> T {
        self.len -= 1;
        self.items.remove(at)
    }
}

impl<T: Ord> SortedSet<T> {
    pub fn insert(&mut self, item: T) -> bool {
        let Err(at) = self.items.search(&item) else { return false };
        self.insert_at(at, item);
        true
    }

    pub fn difference<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a T> {
        self.iter().filter(|item| !other.contains(*item))
    }
}

impl<T> Default for SortedSet<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T: fmt::Debug> fmt::Debug for SortedSet<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self).finish()
    }
}

impl<T: PartialEq> PartialEq for SortedSet<T> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other)
    }
}

impl<T: Eq> Eq for SortedSet<T> {}

impl<T: Ord> PartialOrd for SortedSet<T> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<T: Ord> Ord for SortedSet<T> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.iter().cmp(other)
    }
}

impl<T: Hash> Hash for SortedSet<T> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_usize(self.len);
        for item in self {
            item.hash(state);
        }
    }
}

impl<T: Ord> Extend<T> for SortedSet<T> {
    fn extend<I: IntoIterator<Item = T>>(&mut self, items: I) {
        for item in items {
            self.insert(item);
        }
    }
}

impl<'a, T: Ord + Copy> Extend<&'a T> for SortedSet<T> {
    fn extend<I: IntoIterator<Item = &'a T>>(&mut self, items: I) {
        self.extend(items.into_iter().copied());
    }
}

impl<T: Ord> FromIterator<T> for SortedSet<T> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        let mut set = Self::new();
        set.extend(items);
        set
    }
}

impl<T: Ord, const N: usize> From<[T; N]> for SortedSet<T> {
    fn from(items: [T; N]) -> Self {
        Self::from_iter(items)
    }
}

impl<T> IntoIterator for SortedSet<T> {
    type Item = T;
    type IntoIter = IntoIter<T>;

    fn into_iter(self) -> IntoIter<T> {
        self.items.into_iter()
    }
}

impl<'a, T> IntoIterator for &'a SortedSet<T> {
    type Item = &'a T;
    type IntoIter = Iter<'a, T>;

    fn into_iter(self) -> Iter<'a, T> {
        self.iter()
    }
}
