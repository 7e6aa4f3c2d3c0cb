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

/// Answers `DELETE /kvs`: deletes all values that this replica has of the keys with a prefix. The
/// replica first waits for the writes that the client has seen.
///
/// Each 1,000 keys are a batch, so that other clients get their turns in between. The request ends
/// there if its client has gone. An error has the number of keys that were deleted before it.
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
        let mut after = None;
        while let Some(last) = progress.delete_page(&routes, &writer, &prefix, after).await? {
            writer.check_connected().await?;
            after = Some(last);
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
