//! The query parameters with which a write waits for further replicas.

use std::time::Duration;

use axum::http::Uri;

use super::answer::{ApiError, bad, parameters_of, time_of};
use crate::node::{PeerHandle, Store};

/// Maximum number of copies that a write may request. Only neighbours confirm one, and a peer has at least
/// two of them by default.
const MAX_COPIES: usize = 3;
/// Time for which a write waits for its copies by default.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The store for a write with `?copies=` and `&timeout=`.
pub fn store_for(peer: &PeerHandle, uri: &Uri) -> Result<Store, ApiError> {
    let mut parameters = parameters_of(uri)?;
    let timeout = time_of(&mut parameters, "timeout")?;
    let copies = parameters.remove("copies").map(|text| text.parse());
    match (copies, timeout) {
        (None, None) => Ok(peer.store()),
        (None, Some(_)) => Err(bad("timeout is the time to wait for copies; add copies=2")),
        (Some(Ok(copies @ 1..=MAX_COPIES)), _) => {
            Ok(peer.store().copies(copies, timeout.unwrap_or(TIMEOUT)))
        }
        (Some(_), _) => Err(bad(format!("copies is a number from 1 to {MAX_COPIES}"))),
    }
}
