//! Bounds the requests that make this peer question others. Each question opens a connection, so it
//! is work for the nodes at both ends, and its answer may be as long as a key with all its
//! siblings.

use std::time::Duration;

use axum::extract::Request;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::budget::Overload;
use crate::http::answer::ApiError;

/// Maximum number of such requests at a time in this process. They are for operators and the
/// dashboard.
const MAX_INQUIRIES: usize = 8;
/// Time for which a further request waits for a place. A request keeps its place for some seconds
/// if a member does not answer.
const INQUIRY_WAIT: Duration = Duration::from_secs(10);

static PLACES: Semaphore = Semaphore::const_new(MAX_INQUIRIES);

/// Serves a request once it has a place.
pub(crate) async fn few_at_a_time(request: Request, next: Next) -> Response {
    let Ok(Ok(_place)) = timeout(INQUIRY_WAIT, PLACES.acquire()).await else {
        let what = "too many requests question other members already; try again";
        return ApiError::overloaded(Overload::Requests, what).into_response();
    };
    next.run(request).await
}
