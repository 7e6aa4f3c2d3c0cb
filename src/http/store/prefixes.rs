//! `DELETE /kvs`: deletes all keys with a prefix.

use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use serde_json::json;

use super::copies::{Writer, note_one_copy};
use super::metadata::{METADATA, RequestMetadata, answer};
use super::store_routes::StoreRoutes;
use crate::http::answer::{ApiError, Served, bad, flag_of, parameters_of, reserve};
use crate::node::Store;
use crate::proto::kv::request::{MAX_EDITS, Request, StoreError};
use crate::proto::kv::store::Listing;
use crate::proto::kv::write::{Edit, Edited};

/// Bytes that a write of a batch takes beyond its key and value, until it is on disk: the request,
/// the write, its version, and its result.
pub(super) const EDIT_BYTES: usize = 1 << 10;

/// The keys with a prefix, in pages of one batch each. Each page shows its own moment.
pub(super) struct KeyPages {
    /// The request for the next page. None after the last one.
    next: Option<Listing>,
}

impl KeyPages {
    pub(super) fn new(prefix: String) -> Self {
        Self { next: Some(Listing { prefix, limit: Some(MAX_EDITS), ..Listing::default() }) }
    }

    /// Reads the next page. None if no key is left.
    pub(super) async fn next(
        &mut self,
        routes: &StoreRoutes,
        writer: &Writer,
    ) -> Result<Option<Vec<Arc<str>>>, ApiError> {
        let Some(listing) = self.next.take() else { return Ok(None) };
        let page = writer.read(routes, Request::List(listing.clone())).await?;
        let keys: Vec<Arc<str>> = page.entries.into_iter().map(|(key, _)| key).collect();

        if keys.len() == MAX_EDITS {
            self.next = Some(Listing { after: keys.last().map(ToString::to_string), ..listing });
        }
        Ok((!keys.is_empty()).then_some(keys))
    }
}

/// The progress of a request that writes several batches.
#[derive(Default)]
pub(super) struct Progress {
    /// Number of deleted keys.
    pub deleted: usize,
    /// The copies of the last batch. A replica that has it has all earlier ones too.
    pub copies: usize,
    pub has_written: bool,
}

impl Progress {
    /// Deletes all values that this replica has of these keys, as one batch.
    pub(super) async fn delete(
        &mut self,
        routes: &StoreRoutes,
        writer: &Writer,
        keys: &[Arc<str>],
    ) -> Result<(), ApiError> {
        let _charge = reserve(keys.len() * EDIT_BYTES).await?;
        let edits = keys.iter().map(|key| Edit { key: key.clone(), value: None }).collect();
        let delete = |store: Store| async move { store.ask(Request::All(edits), None).await };
        let result = writer.write(routes, delete).await?;

        if result.as_ref().is_err_and(is_made) {
            self.deleted += keys.len();
            self.has_written = true;
        }
        let done = result?;

        // Another client may have deleted a key since it was listed.
        self.deleted += done.edited.iter().filter(|edited| **edited != Edited::Absent).count();
        self.copies = done.copies;
        self.has_written = true;
        Ok(())
    }

    /// Marks the error that has ended the request. A plain 503 would mean that nothing has changed.
    pub(super) fn mark(&self, failure: ApiError) -> ApiError {
        let is_partial = self.has_written && failure.status() == StatusCode::SERVICE_UNAVAILABLE;
        if is_partial { failure.uncertain() } else { failure }
    }
}

/// Whether the writes were made in spite of this error. A lack of copies takes nothing back.
pub(super) fn is_made(error: &StoreError) -> bool {
    matches!(error, StoreError::FewCopies { .. } | StoreError::CopiedLate)
}

/// Answers `DELETE /kvs`: deletes all values that this replica has of the keys with a prefix. The
/// replica first waits for the writes that the client has seen.
///
/// Each [`MAX_EDITS`] keys are a batch, so that other clients get their turns in between. An error
/// has the number of keys that were deleted before it.
pub(crate) async fn delete(
    State(routes): State<Arc<StoreRoutes>>,
    uri: Uri,
    writer: Writer,
    sent_metadata: RequestMetadata,
    body: Bytes,
) -> Served {
    let mut parameters = parameters_of(&uri)?;
    let prefix = parameters.remove("prefix").unwrap_or_default();
    let may_delete_all = flag_of(&mut parameters, "all")?;

    // An empty prefix is most likely a script's unset variable.
    if prefix.is_empty() && !may_delete_all {
        return Err(bad("the prefix is empty; name one, or add all=true to delete every key"));
    }

    let seen = sent_metadata.seen(&routes.peer, &body).await?;
    routes.peer.store().settle(seen.clone()).await?;

    let mut progress = Progress::default();
    let deleted = async {
        let mut pages = KeyPages::new(prefix);
        while let Some(keys) = pages.next(&routes, &writer).await? {
            progress.delete(&routes, &writer, &keys).await?;
        }
        if !progress.has_written {
            progress.copies = writer.confirm_present_state(&routes).await?;
        }

        // The client has read no value. Its new metadata only requires the deletes.
        Ok(routes.peer.store().settle(seen).await?)
    };
    let deleted: Result<_, ApiError> = deleted.await;
    let seen =
        deleted.map_err(|failure| progress.mark(failure).with("deleted", progress.deleted))?;

    let mut outcome = json!({ "deleted": progress.deleted, METADATA: seen.to_metadata() });
    note_one_copy(&mut outcome, progress.copies);
    Ok(answer(StatusCode::OK, &outcome))
}
