//! `DELETE /kvs`: deletes all keys with a prefix.

use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use serde_json::json;

use super::copies::{Writer, note_one_copy};
use super::metadata::{METADATA, RequestMetadata, answer};
use super::progress::Progress;
use super::store_routes::StoreRoutes;
use crate::http::answer::{ApiError, Served, bad, flag_of, parameters_of};
use crate::proto::kv::request::{MAX_EDITS, Request};
use crate::proto::kv::store::Listing;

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
        progress.confirm(&routes, &writer, !progress.has_written).await?;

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
