//! Finds the keys that an import with `prune=true` deletes: those that its file lacks.
//!
//! A wrong file would delete a whole tree. So only a file that can be complete prunes anything.

use std::sync::Arc;

use super::copies::Writer;
use super::prefixes::KeyPages;
use super::store_routes::StoreRoutes;
use crate::http::answer::{ApiError, BodyCharge, bad};

/// A key that the store had when the import began.
struct PresentKey {
    /// It shares its memory with the store.
    key: Arc<str>,
    is_in_file: bool,
}

/// The keys that an import may delete. They are listed at its start, so a key that another client
/// creates meanwhile stays.
pub(super) struct Pruning {
    prefix: String,
    /// In order.
    present: Vec<PresentKey>,
    /// Whether the file has a key with the prefix, or is an export that covers the prefix.
    has_content: bool,
    _charge: BodyCharge,
}

impl Pruning {
    pub(super) async fn begin(
        routes: &StoreRoutes,
        writer: &Writer,
        prefix: &str,
    ) -> Result<Self, ApiError> {
        let mut present = Vec::new();
        let mut charge = BodyCharge::default();
        let mut pages = KeyPages::new(prefix.to_owned());
        while let Some(keys) = pages.next(routes, writer).await? {
            present.extend(keys.into_iter().map(|key| PresentKey { key, is_in_file: false }));
            charge.raise_to(present.capacity() * size_of::<PresentKey>(), 0).await?;
        }
        Ok(Self { prefix: prefix.to_owned(), present, has_content: false, _charge: charge })
    }

    /// Takes the first line of an export of the keys with the prefix `exported`. Fails if that
    /// export has left out keys that would be pruned.
    pub(super) fn check_export(&mut self, exported: &str) -> Result<(), String> {
        if !self.prefix.starts_with(exported) {
            return Err(format!(
                "this export has only the keys with the prefix {exported:?}; to prune, give the \
                 import that prefix too"
            ));
        }
        self.has_content = true;
        Ok(())
    }

    /// Takes a key of the file that has the prefix. If all its values there have expired, it counts
    /// as lacking. Otherwise a rollback would keep a later value of that key.
    pub(super) fn note_key(&mut self, key: &str, has_values: bool) {
        self.has_content = true;
        if has_values
            && let Ok(index) = self.present.binary_search_by(|present| (*present.key).cmp(key))
        {
            self.present[index].is_in_file = true;
        }
    }

    /// The keys that the file lacks, once it has been read whole. Fails if it had no content, like
    /// the output of a program that has failed.
    pub(super) fn lacking(&self) -> Result<impl Iterator<Item = &Arc<str>>, ApiError> {
        if !self.has_content {
            let which = match &*self.prefix {
                "" => String::new(),
                prefix => format!(" with the prefix {prefix:?}"),
            };
            return Err(bad(format!(
                "the file has no key{which}, so nothing is pruned; use a whole copy, or delete by prefix"
            )));
        }
        Ok(self.present.iter().filter(|present| !present.is_in_file).map(|present| &present.key))
    }
}
