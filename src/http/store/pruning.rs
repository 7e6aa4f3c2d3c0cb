//! Finds the keys that an import with `prune=true` deletes: those that its file lacks.
//!
//! A wrong file would delete a whole tree. So only a file that ends with the closing line of an
//! export prunes anything.

use std::sync::Arc;

use super::copies::Writer;
use super::store_routes::StoreRoutes;
use crate::http::answer::{ApiError, BodyCharge};
use crate::http::code::Code;
use crate::proto::kv::request::{MAX_EDITS, Request};
use crate::proto::kv::store::Listing;
use crate::proto::kv::write;
use crate::proto::peer::PeerMachine;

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
        let mut listing =
            Listing { prefix: prefix.to_owned(), limit: Some(MAX_EDITS), ..Listing::default() };
        loop {
            let page = writer.read(routes, Request::List(listing.clone())).await?.entries;
            let is_last = page.len() < MAX_EDITS;
            listing.after = page.last().map(|(key, _)| key.to_string());

            present.extend(page.into_iter().map(|(key, _)| PresentKey { key, is_in_file: false }));
            charge.raise_to(present.capacity() * size_of::<PresentKey>(), 0).await?;
            if is_last {
                return Ok(Self {
                    present,
                    has_content: false,
                    _charge: charge,
                    prefix: listing.prefix,
                });
            }
        }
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

    /// Fails if the file had no content, like the output of a program that has failed.
    pub(super) fn check_content(&self) -> Result<(), ApiError> {
        if self.has_content {
            return Ok(());
        }
        let what =
            "the file has no key, so nothing is pruned; use a whole copy, or delete by prefix";
        Err(ApiError::new(Code::IncompleteImport, what))
    }

    /// The keys that the file lacks, once it has been read whole.
    pub(super) fn lacking(&self) -> impl Iterator<Item = Arc<str>> {
        let lacking = self.present.iter().filter(|present| !present.is_in_file);
        lacking.map(|present| Arc::clone(&present.key))
    }

    /// The [lacking](Self::lacking) keys in batches.
    pub(super) fn batches(&self) -> impl Iterator<Item = Vec<Arc<str>>> {
        let mut lacking = self.lacking();
        let batches =
            std::iter::repeat_with(move || Vec::from_iter(lacking.by_ref().take(MAX_EDITS)));
        batches.take_while(|batch| !batch.is_empty())
    }

    /// The bytes of the store that pruning would free.
    pub(super) async fn freed_bytes(&self, routes: &StoreRoutes) -> Result<usize, ApiError> {
        let mut freed = 0;
        for batch in self.batches() {
            let bytes = move |machine: &PeerMachine| -> usize {
                let store = machine.replica().store();
                let present = batch.iter().filter(|key| !store.get(key).is_empty());
                present.map(|key| write::size_of(key, store.get(key))).sum()
            };
            freed += routes.peer.look(bytes).await?;
        }
        Ok(freed)
    }
}
