//! The store as it was at one moment, for answers with many keys.
//!
//! A view shares its memory with the store, so taking one is quick. The caller reads it outside the
//! machine, which goes on meanwhile.

use std::sync::Arc;

use super::store::{Entry, ListCursor, Listing, StoreState};
use super::write::exported;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::{Seen, VersionVector};

/// A *view*: the state of a replica at one moment, which later writes do not change. Cheap to
/// clone.
#[derive(Clone, Debug)]
pub(crate) struct View {
    store: Arc<StoreState>,
    now: Time,
}

impl View {
    pub(super) fn of(store: &StoreState, now: Time) -> Self {
        Self { store: Arc::new(store.fork()), now }
    }

    /// The writes that the replica had seen.
    #[cfg_attr(not(feature = "http"), allow(dead_code))]
    pub(crate) fn context(&self) -> &VersionVector {
        self.store.context()
    }

    /// Number of keys with this prefix.
    #[cfg(feature = "http")]
    pub(crate) fn count_keys(&self, prefix: &str) -> usize {
        let keys = self.store.table.versions();
        let first = keys.seek(|key| **key < *prefix);
        let end = keys.seek(|key| **key < *prefix || key.starts_with(prefix));
        keys.count_between(first, end)
    }

    /// The value of [`StoreState::replaced_while_shared`] when this view was taken.
    #[cfg(feature = "http")]
    pub(crate) fn replaced_before(&self) -> u64 {
        self.store.replaced_while_shared()
    }

    /// Lists keys in order, one at a time.
    pub(crate) fn entries(&self, listing: &Listing) -> impl Iterator<Item = Entry> + use<> {
        let table = self.store.table.clone();
        let now = self.now;
        let with_values = listing.values;
        let mut cursor = ListCursor::new(&table, listing);
        std::iter::from_fn(move || {
            let (key, versions) = cursor.next(&table)?;
            Some((key.clone(), if with_values { exported(versions, now) } else { Vec::new() }))
        })
    }

    /// As [`View::entries`], but only the keys that have siblings. The limit counts those.
    #[cfg(feature = "http")]
    pub(crate) fn entries_with_siblings(
        &self,
        listing: &Listing,
    ) -> impl Iterator<Item = Entry> + use<> {
        // A store seldom has siblings, and then no key has to be visited.
        let most = if self.store.siblings() == 0 { 0 } else { listing.limit.unwrap_or(usize::MAX) };

        let table = self.store.table.clone();
        let now = self.now;
        let mut cursor = ListCursor::new(&table, &Listing { limit: None, ..listing.clone() });
        let entries = std::iter::from_fn(move || {
            loop {
                let (key, versions) = cursor.next(&table)?;
                if versions.len() > 1 {
                    return Some((key.clone(), exported(versions, now)));
                }
            }
        });
        entries.take(most)
    }

    /// The metadata of a client after it was shown this list. With values, this may visit every
    /// listed key.
    pub(crate) fn seen_with(&self, listing: &Listing, before: Option<&Seen>) -> Seen {
        let Listing { prefix, after, limit, values } = listing;
        let is_whole_store = prefix.is_empty() && after.is_none() && limit.is_none();
        if *values && is_whole_store {
            return self.seen_with_all(before);
        }

        // A list without values shows the client no version.
        let mut shown = Vec::new();
        if *values {
            let mut cursor = ListCursor::new(&self.store.table, listing);
            while let Some((_, versions)) = cursor.next(&self.store.table) {
                shown.push(versions);
            }
        }

        let prefix = listing.whole_prefix(shown.len());
        self.store.seen_with_listed(prefix, shown.into_iter().flatten(), before)
    }

    /// The metadata of a client that was shown only this key.
    #[cfg(feature = "http")]
    pub(crate) fn seen_with_key(&self, key: &str) -> Seen {
        self.store.seen_with(key, None)
    }

    /// The metadata of a client after it was shown all values.
    pub(crate) fn seen_with_all(&self, before: Option<&Seen>) -> Seen {
        self.store.seen_with_all(before)
    }

    /// Lets a few later writes stand for all writes of this view, in place of its heads. `later` is
    /// the metadata of a client that has listed keys since the view was taken.
    pub(crate) fn covered_by(mut self, later: &Seen) -> Self {
        Arc::make_mut(&mut self.store).heads = later.bound();
        self
    }
}

impl StoreState {
    /// Bytes of all values so far that were replaced or deleted while a view had them.
    #[cfg(feature = "http")]
    pub(crate) fn replaced_while_shared(&self) -> u64 {
        self.table.replaced_while_shared()
    }

    /// Number of values beyond the first of each key.
    pub(crate) fn siblings(&self) -> usize {
        self.table.siblings()
    }
}
