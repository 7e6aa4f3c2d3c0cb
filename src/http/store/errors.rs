//! The errors of the store as HTTP answers: the code, the text and the further fields of each.

use super::metadata::METADATA;
use crate::http::answer::ApiError;
use crate::http::code::Code;
use crate::node::PeerHandle;
use crate::proto::kv::request::{KeyError, StoreError};

impl From<StoreError> for ApiError {
    /// Gives an error of the store its code and its text. Some errors get further fields,
    /// such as the client's new causal metadata or the present values of the key.
    fn from(error: StoreError) -> Self {
        let code = match &error {
            StoreError::NotFound(_) => Code::KeyNotFound,
            StoreError::Unseen { .. } => Code::UnseenValues,
            StoreError::TooManySiblings => Code::TooManySiblings,
            StoreError::Changed { .. } => Code::ConditionFailed,
            StoreError::ClaimLost => Code::LockLost,
            StoreError::TooManyReplicas => Code::TooManyReplicas,
            StoreError::Full => Code::StoreFull,
            StoreError::DiskFull => Code::DiskFull,
            StoreError::Key(KeyError::TooLong) => Code::KeyTooLong,
            StoreError::Key(KeyError::Reserved) | StoreError::NoKey | StoreError::Step => {
                Code::InvalidKey
            }
            StoreError::Value(_)
            | StoreError::Type { .. }
            | StoreError::TooManyEdits
            | StoreError::SameKey => Code::InvalidRequest,
            StoreError::Behind => Code::ReplicaBehind,
            StoreError::Joining => Code::ReplicaJoining,
            StoreError::Stopped => Code::Stopping,
            StoreError::NoReplica => Code::NoReplica,
            StoreError::DiskStalled => Code::DiskStalled,
            StoreError::FewCopies { .. } => Code::TooFewCopies,
            StoreError::CopiedLate => Code::LockLostAfterWrite,
            // These two wrap another error: that of a write which may have taken effect, and that
            // of one key in a batch.
            StoreError::Unconfirmed(error) => {
                return Self::from(StoreError::clone(error)).uncertain();
            }
            StoreError::OneOf { key, error } => {
                return Self::from(StoreError::clone(error)).with("key", &**key);
            }
        };

        let failure = match error {
            // The limit is a setting of the peer, which the function `explained` adds afterwards.
            StoreError::Key(KeyError::TooLong) => ApiError::new(code, "Key is too long"),
            _ => ApiError::new(code, error.to_string()),
        };

        match error {
            StoreError::NotFound(seen) => failure.with(METADATA, seen.to_metadata()),
            StoreError::FewCopies { copies, seen, .. } => {
                failure.with("copies", copies).with(METADATA, seen.to_metadata())
            }
            StoreError::Unseen { versions, seen } | StoreError::Changed { versions, seen } => {
                failure.with(METADATA, seen.to_metadata()).showing(versions)
            }
            StoreError::ClaimLost => failure
                .with("claim", "lost")
                .with("reason", "the grant is over, or another peer has made it; nothing was done"),
            StoreError::Joining => failure.with("reason", "GET /ready names what it waits for"),
            StoreError::Behind => failure.with(
                "reason",
                "this replica lacks writes that the client has seen; if they are lost for good, \
                 as after all peers were restored from a backup, send the request without \
                 causal-metadata",
            ),
            _ => failure,
        }
    }
}

/// Converts an error of the store. For a key that is too long it adds the length, the limit and the
/// fix. The field `error` keeps its text, because programs compare it.
pub(crate) async fn explained(peer: &PeerHandle, error: StoreError, key: &str) -> ApiError {
    let excessive_length = match &error {
        StoreError::Key(KeyError::TooLong) => Some(key.chars().count()),
        StoreError::OneOf { key, error } if **error == KeyError::TooLong.into() => {
            Some(key.chars().count())
        }
        _ => None,
    };
    let failure = ApiError::from(error);
    let Some(length) = excessive_length else { return failure };

    match peer.look(|machine| machine.replica().config().max_key).await {
        Ok(most) => {
            failure.with("reason", format!("{length} characters, at most {most} (--max-key-bytes)"))
        }
        Err(_) => failure,
    }
}

#[cfg(test)]
mod tests {
    use axum::response::IntoResponse;

    use super::*;
    use crate::proto::base::version_vector::Seen;

    #[tokio::test]
    async fn each_store_error_has_the_text_and_status_of_the_contract() {
        let contract = include_str!("../../../docs/reference/http.md");
        let seen = Seen::default;
        let errors = [
            (StoreError::NotFound(seen()), 404),
            (StoreError::Unseen { versions: Vec::new(), seen: seen() }, 409),
            (StoreError::Changed { versions: Vec::new(), seen: seen() }, 412),
            (StoreError::TooManyEdits, 400),
            (StoreError::SameKey, 400),
            (StoreError::TooManySiblings, 409),
            (StoreError::TooManyReplicas, 507),
            (StoreError::Full, 507),
            (StoreError::DiskFull, 507),
            (StoreError::Behind, 503),
            (StoreError::Joining, 503),
            (KeyError::TooLong.into(), 400),
            (KeyError::Reserved.into(), 400),
            (StoreError::NoKey, 400),
            (StoreError::Step, 400),
            (StoreError::Stopped, 503),
            (StoreError::CopiedLate, 504),
        ];
        for (error, status) in errors {
            // The library adds its own setting to this one.
            let text = if error == KeyError::TooLong.into() {
                "Key is too long".into()
            } else {
                error.to_string()
            };
            let row = format!("| {status} | `{text}` |");
            assert!(contract.contains(&row), "docs/reference/http.md has no row {row}");
            let response = ApiError::from(error).into_response();
            assert_eq!(response.status().as_u16(), status, "{row}");
        }
    }
}
