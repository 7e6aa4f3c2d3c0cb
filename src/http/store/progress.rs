//! Writes the batches of one request, such as an import, one after another.
//!
//! A replica that has a write has all earlier ones of its writer too. So only some batches wait for
//! their copies, and the neighbours work on one batch while this peer writes the next. The last one
//! always waits.

use std::sync::Arc;

use axum::http::StatusCode;

use super::copies::Writer;
use super::store_routes::StoreRoutes;
use crate::http::answer::{ApiError, reserve};
use crate::node::Store;
use crate::proto::kv::request::{MAX_EDITS, Reply, Request, StoreError};
use crate::proto::kv::write::{Edit, Edited};

/// Bytes that a write of a batch takes beyond its key and value, until it is on disk: the request,
/// the write, its version, and its result.
pub(super) const EDIT_BYTES: usize = 1 << 10;
/// Approximate bytes of a write on a link, beyond its key and value.
pub(super) const WIRE_BYTES: usize = 256;
/// Bytes on a link at which a batch waits for its copies. The client's timeout has to cover them.
const WINDOW: usize = 1 << 20;

/// One batch of a request.
pub(super) struct Batch {
    pub request: Request,
    /// Its bytes on a link.
    pub bytes: usize,
    /// Whether it is known to be the last one.
    pub is_last: bool,
}

/// The progress of a request that writes several batches.
#[derive(Default)]
pub(super) struct Progress {
    /// Number of deleted keys.
    pub deleted: usize,
    /// The copies of the last batch that has waited for them.
    pub copies: usize,
    pub has_written: bool,
    /// Bytes of the batches since then.
    unconfirmed: usize,
}

impl Progress {
    /// Writes a batch. The inner error is that of the store.
    pub(super) async fn write(
        &mut self,
        routes: &StoreRoutes,
        writer: &Writer,
        Batch { request, bytes, is_last }: Batch,
    ) -> Result<Reply, ApiError> {
        let write = |store: Store| async move { store.ask(request, None).await };
        let waits = is_last || self.unconfirmed + bytes >= WINDOW;
        let reply = if waits {
            writer.write(routes, write).await?
        } else {
            writer.write_ahead(routes, write).await?
        };

        self.has_written |= is_made(&reply);
        match &reply {
            Ok(done) if waits => {
                self.copies = done.copies;
                self.unconfirmed = 0;
            }
            Ok(_) => self.unconfirmed += bytes,
            Err(_) => {}
        }
        Ok(reply)
    }

    /// Deletes all values that this replica has of these keys, as one batch. Fewer keys than a
    /// batch can have are the last ones.
    pub(super) async fn delete(
        &mut self,
        routes: &StoreRoutes,
        writer: &Writer,
        keys: &[Arc<str>],
    ) -> Result<(), ApiError> {
        let _charge = reserve(keys.len() * EDIT_BYTES).await?;
        let edits = keys.iter().map(|key| Edit { key: key.clone(), value: None });
        let batch = Batch {
            request: Request::All(edits.collect()),
            bytes: keys.iter().map(|key| key.len() + WIRE_BYTES).sum(),
            is_last: keys.len() < MAX_EDITS,
        };

        let reply = self.write(routes, writer, batch).await?;
        self.deleted += match &reply {
            // Another client may have deleted a key since it was listed.
            Ok(done) => done.edited.iter().filter(|edited| **edited != Edited::Absent).count(),
            Err(_) if is_made(&reply) => keys.len(),
            Err(_) => 0,
        };
        Ok(reply.map(drop)?)
    }

    /// Deletes the next batch of the keys with this prefix, which follow the key `after`. Returns
    /// the last key of the batch, if further keys follow it.
    pub(super) async fn delete_page(
        &mut self,
        routes: &StoreRoutes,
        writer: &Writer,
        prefix: &str,
        after: Option<String>,
    ) -> Result<Option<String>, ApiError> {
        // The size of this batch is known only afterwards, so it does not wait for its own copies.
        if self.unconfirmed >= WINDOW {
            self.confirm(routes, writer, false).await?;
        }

        let _charge = reserve(MAX_EDITS * EDIT_BYTES).await?;
        let request = Request::DeletePage { prefix: prefix.to_owned(), after };
        let delete = |store: Store| async move { store.ask(request, None).await };
        let listed = writer.write_ahead(routes, delete).await??.entries;

        let deleted = &listed[..listed.len().min(MAX_EDITS)];
        self.deleted += deleted.len();
        self.has_written |= !deleted.is_empty();
        self.unconfirmed += deleted.iter().map(|(key, _)| key.len() + WIRE_BYTES).sum::<usize>();

        let has_more = listed.len() > deleted.len();
        Ok(deleted.last().filter(|_| has_more).map(|(key, _)| key.to_string()))
    }

    /// Waits for the copies that no batch has waited for. With `found_work_done`, that includes
    /// earlier writes: the request may repeat one that has failed for its copies, and must not
    /// succeed with fewer.
    pub(super) async fn confirm(
        &mut self,
        routes: &StoreRoutes,
        writer: &Writer,
        found_work_done: bool,
    ) -> Result<(), ApiError> {
        if self.is_ahead() || found_work_done {
            self.copies = writer.confirm_present_state(routes).await?;
            self.unconfirmed = 0;
        }
        Ok(())
    }

    /// Whether the last batches have not waited for their copies.
    pub(super) fn is_ahead(&self) -> bool {
        self.unconfirmed > 0
    }

    /// Marks the error that has ended the request with the state of its batches.
    pub(super) fn mark(&self, mut failure: ApiError) -> ApiError {
        if self.is_ahead() {
            failure = failure.with("copies", 1);
        }

        // A plain 503 would mean that nothing has changed.
        let is_partial = self.has_written && failure.status() == StatusCode::SERVICE_UNAVAILABLE;
        if is_partial { failure.uncertain() } else { failure }
    }
}

/// Whether the writes of a batch were made. A lack of copies takes nothing back.
pub(super) fn is_made(reply: &Reply) -> bool {
    matches!(reply, Ok(_) | Err(StoreError::FewCopies { .. } | StoreError::CopiedLate))
}
