//! A list in short chunks, so that an insert or a removal in its middle moves few items.

use std::borrow::Borrow;
use std::ops::{Bound, Index, IndexMut};
use std::{mem, slice, vec};

/// Maximum number of items in a chunk. A change shifts half a chunk on average, and a split shifts
/// the list of chunks.
pub(super) const CHUNK: usize = 64;

/// The place of an item, or the end of its chunk. It is valid until the column changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    chunk: usize,
    index: usize,
}

/// A list of items in chunks.
///
/// No chunk is empty. The lengths of the chunks follow from the positions of the changes alone, so
/// two columns that get the same changes have their items at the same positions.
#[derive(Clone)]
pub(super) struct Column<T> {
    chunks: Vec<Vec<T>>,
}

/// The positions of consecutive items, from `start` up to `end`, without the item at `end`.
#[derive(Clone, Copy)]
pub(super) struct Span {
    start: Position,
    end: Position,
}

impl<T> Column<T> {
    pub(crate) const fn new() -> Self {
        Self { chunks: Vec::new() }
    }

    pub(crate) fn first(&self) -> Option<Position> {
        if self.chunks.is_empty() { None } else { Some(Position::default()) }
    }

    pub(crate) fn last(&self) -> Option<Position> {
        let chunk = self.chunks.len().checked_sub(1)?;
        Some(Position { chunk, index: self.chunks[chunk].len() - 1 })
    }

    /// The position behind the last item.
    fn end(&self) -> Position {
        match self.last() {
            Some(Position { chunk, index }) => Position { chunk, index: index + 1 },
            None => Position::default(),
        }
    }

    /// The position of the first item at or behind `at`. Unlike all other methods it takes a
    /// position at which an item was just removed, and [`Position::next`].
    pub(crate) fn occupied(&self, mut at: Position) -> Option<Position> {
        while at.index >= self.chunks.get(at.chunk)?.len() {
            at = Position { chunk: at.chunk + 1, index: 0 };
        }
        Some(at)
    }

    /// Inserts an item before the one at `at`, and returns its position.
    pub(crate) fn insert(&mut self, mut at: Position, item: T) -> Position {
        if self.chunks.is_empty() {
            // Most columns never get a second chunk.
            self.chunks.reserve_exact(1);
            self.chunks.insert(0, Vec::new());
        } else if self.chunks[at.chunk].len() == CHUNK {
            // A full chunk is halved. But at the end of the column a new chunk begins, so that
            // items that arrive in order fill their chunks.
            let middle = if at == self.end() { CHUNK } else { CHUNK / 2 };
            let upper = self.chunks[at.chunk].split_off(middle);
            self.chunks.insert(at.chunk + 1, upper);

            if at.index >= middle {
                at = Position { chunk: at.chunk + 1, index: at.index - middle };
            }
        }

        self.chunks[at.chunk].insert(at.index, item);
        at
    }

    pub(crate) fn remove(&mut self, at: Position) -> T {
        let chunk = &mut self.chunks[at.chunk];
        let item = chunk.remove(at.index);

        if chunk.is_empty() {
            self.chunks.remove(at.chunk);
        } else if chunk.len() < chunk.capacity() / 8 {
            // A few survivors in each chunk must not keep the memory of a large table.
            chunk.shrink_to_fit();
        }
        item
    }

    pub(crate) fn iter(&self) -> Iter<'_, T> {
        Iter { front: [].iter(), middle: self.chunks.iter(), back: [].iter() }
    }

    /// The items of a span. There are none if it ends before its start.
    pub(crate) fn between(&self, Span { start, end }: Span) -> Iter<'_, T> {
        let mut items = Iter { front: [].iter(), middle: [].iter(), back: [].iter() };
        if start >= end {
            return items;
        }

        if start.chunk == end.chunk {
            items.front = self.chunks[start.chunk][start.index..end.index].iter();
        } else {
            items.front = self.chunks[start.chunk][start.index..].iter();
            items.middle = self.chunks[start.chunk + 1..end.chunk].iter();
            items.back = self.chunks[end.chunk][..end.index].iter();
        }
        items
    }

    pub(crate) fn iter_mut(&mut self) -> IterMut<'_, T> {
        IterMut { front: [].iter_mut(), rest: self.chunks.iter_mut() }
    }

    pub(crate) fn into_iter(self) -> IntoIter<T> {
        let left = self.chunks.iter().map(Vec::len).sum();
        IntoIter { left, front: Vec::new().into_iter(), rest: self.chunks.into_iter() }
    }

    /// In a sorted column, the position of `key`, or else the position at which to insert it.
    pub(crate) fn search<Q: Ord + ?Sized>(&self, key: &Q) -> Result<Position, Position>
    where
        T: Borrow<Q>,
    {
        // A binary search over the first items finds the last chunk that does not begin after the
        // key, or else the first chunk. All chunks from `too_far` on begin after the key.
        let mut chunk = 0;
        let mut too_far = self.chunks.len();
        while too_far - chunk > 1 {
            let middle = chunk + (too_far - chunk) / 2;
            let first_item = &self.chunks[middle][0];
            if first_item.borrow().cmp(key).is_le() {
                chunk = middle;
            } else {
                too_far = middle;
            }
        }

        // A second one finds the place in that chunk. Only an empty column has no chunk.
        let Some(items) = self.chunks.get(chunk) else { return Err(Position::default()) };
        match items.binary_search_by(|item| item.borrow().cmp(key)) {
            Ok(index) => Ok(Position { chunk, index }),
            Err(index) => Err(Position { chunk, index }),
        }
    }

    /// In a sorted column, the positions of the items in a range of keys, for [`Column::between`].
    pub(crate) fn span<Q: Ord + ?Sized>(&self, start: Bound<&Q>, end: Bound<&Q>) -> Span
    where
        T: Borrow<Q>,
    {
        let start = match start {
            Bound::Included(key) => self.position_before(key),
            Bound::Excluded(key) => self.position_after(key),
            Bound::Unbounded => Position::default(),
        };
        let end = match end {
            Bound::Included(key) => self.position_after(key),
            Bound::Excluded(key) => self.position_before(key),
            Bound::Unbounded => self.end(),
        };
        Span { start, end }
    }

    /// In a sorted column, the position at which the items below `key` end.
    fn position_before<Q: Ord + ?Sized>(&self, key: &Q) -> Position
    where
        T: Borrow<Q>,
    {
        match self.search(key) {
            Ok(at) | Err(at) => at,
        }
    }

    /// In a sorted column, the position at which the items above `key` begin.
    fn position_after<Q: Ord + ?Sized>(&self, key: &Q) -> Position
    where
        T: Borrow<Q>,
    {
        match self.search(key) {
            Ok(at) => at.next(),
            Err(at) => at,
        }
    }
}

impl Position {
    /// The position behind an item.
    pub(crate) fn next(self) -> Self {
        Self { index: self.index + 1, ..self }
    }
}

impl<T> Index<Position> for Column<T> {
    type Output = T;

    fn index(&self, at: Position) -> &T {
        &self.chunks[at.chunk][at.index]
    }
}

impl<T> IndexMut<Position> for Column<T> {
    fn index_mut(&mut self, at: Position) -> &mut T {
        &mut self.chunks[at.chunk][at.index]
    }
}

// `Iterator::flatten` would do for the three iterators, but it is compiled anew for each loop.

/// Iterates over the rest of the chunk `front`, the whole chunks `middle`, and the rest of `back`.
#[derive(Debug)]
pub struct Iter<'a, T> {
    front: slice::Iter<'a, T>,
    middle: slice::Iter<'a, Vec<T>>,
    back: slice::Iter<'a, T>,
}

impl<T> Clone for Iter<'_, T> {
    fn clone(&self) -> Self {
        Self { front: self.front.clone(), middle: self.middle.clone(), back: self.back.clone() }
    }
}

impl<'a, T> Iterator for Iter<'a, T> {
    type Item = &'a T;

    fn next(&mut self) -> Option<&'a T> {
        if self.front.len() == 0 {
            self.front = match self.middle.next() {
                Some(chunk) => chunk.iter(),
                None => mem::take(&mut self.back),
            };
        }
        self.front.next()
    }
}

impl<T> DoubleEndedIterator for Iter<'_, T> {
    fn next_back(&mut self) -> Option<Self::Item> {
        if self.back.len() == 0 {
            self.back = match self.middle.next_back() {
                Some(chunk) => chunk.iter(),
                None => mem::take(&mut self.front),
            };
        }
        self.back.next_back()
    }
}

#[derive(Debug)]
pub struct IterMut<'a, T> {
    front: slice::IterMut<'a, T>,
    rest: slice::IterMut<'a, Vec<T>>,
}

impl<'a, T> Iterator for IterMut<'a, T> {
    type Item = &'a mut T;

    fn next(&mut self) -> Option<&'a mut T> {
        if self.front.len() == 0 {
            self.front = self.rest.next()?.iter_mut();
        }
        self.front.next()
    }
}

#[derive(Debug)]
pub struct IntoIter<T> {
    /// Number of items that are still to come.
    left: usize,
    front: vec::IntoIter<T>,
    rest: vec::IntoIter<Vec<T>>,
}

impl<T> Iterator for IntoIter<T> {
    type Item = T;

    fn next(&mut self) -> Option<T> {
        if self.front.len() == 0 {
            self.front = self.rest.next()?.into_iter();
        }
        self.left -= 1;
        self.front.next()
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl<T> ExactSizeIterator for IntoIter<T> {}
