//! The error of the client.

use serde_json::Value;

/// Why a request failed.
///
/// Requires the `client` feature.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// No replica could be reached. The fields describe the last attempt.
    #[error("no answer from {address}: {reason}")]
    #[non_exhaustive]
    Unreachable {
        /// The address of that replica.
        address: String,
        /// The error.
        reason: String,
        /// Whether the attempt timed out.
        is_timeout: bool,
    },
    /// A write was sent but not acknowledged, because the connection was lost or the replica's disk
    /// stalled. It may or may not have taken effect.
    #[error("{address} did not answer: {reason}; it may have been done all the same")]
    #[non_exhaustive]
    Unanswered {
        /// The address of the replica.
        address: String,
        /// The error.
        reason: String,
        /// Whether the request timed out.
        is_timeout: bool,
        /// See [`ClientError::code`].
        code: Option<String>,
    },
    /// The server rejected the request.
    #[error("{reason}")]
    #[non_exhaustive]
    Refused {
        /// The HTTP status of the response.
        status: u16,
        /// The reason that the server gave.
        reason: String,
        /// See [`ClientError::code`].
        code: Option<String>,
        /// The full response body, which may include details such as the `holder` of a lock.
        body: Value,
    },
    /// The server is not a peer or a seed, or the request is malformed.
    #[error("{0}")]
    Nonsense(String),
}

impl ClientError {
    /// Returns the server's error code, such as `store_full` (docs/reference/http.md). Match on the
    /// code, because the error message may change.
    ///
    /// Returns `None` if no server responded, or if the response came from a proxy or a 0.2.0 peer.
    pub fn code(&self) -> Option<&str> {
        match self {
            Self::Refused { code, .. } | Self::Unanswered { code, .. } => code.as_deref(),
            _ => None,
        }
    }

    /// Returns a field of the response, if the server rejected the request.
    pub fn field(&self, name: &str) -> Option<&Value> {
        match self {
            Self::Refused { body, .. } => body.get(name),
            _ => None,
        }
    }

    /// Returns the HTTP status, if the server rejected the request.
    pub fn status(&self) -> Option<u16> {
        match self {
            Self::Refused { status, .. } => Some(*status),
            _ => None,
        }
    }
}
