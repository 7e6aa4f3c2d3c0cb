//! The error of the client.

use serde_json::Value;

/// Why a request failed.
///
/// Needs the feature `client`.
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
        /// Whether a time limit has run out.
        is_timeout: bool,
    },
    /// A write was sent and not confirmed: the connection was lost, or the replica's disk has
    /// stalled. It may have been carried out, or not.
    #[error("{address} did not answer: {reason}; it may have been done all the same")]
    #[non_exhaustive]
    Unanswered {
        /// The address of the replica.
        address: String,
        /// The error.
        reason: String,
        /// Whether a time limit has run out.
        is_timeout: bool,
        /// See [`ClientError::code`].
        code: Option<String>,
    },
    /// The server refuses the request.
    #[error("{reason}")]
    #[non_exhaustive]
    Refused {
        /// The status of the answer.
        status: u16,
        /// The reason that the server gives.
        reason: String,
        /// See [`ClientError::code`].
        code: Option<String>,
        /// The whole answer, which may have details such as the `holder` of a lock.
        body: Value,
    },
    /// The server is not a peer or a seed, or the request is malformed.
    #[error("{0}")]
    Nonsense(String),
}

impl ClientError {
    /// Returns the code of the server's error, such as `store_full` (docs/reference/http.md). Decide
    /// by the code, because the text may change.
    ///
    /// `None` if no server has answered, or if the answer is from a proxy or a peer of 0.2.0.
    pub fn code(&self) -> Option<&str> {
        match self {
            Self::Refused { code, .. } | Self::Unanswered { code, .. } => code.as_deref(),
            _ => None,
        }
    }

    /// Returns a field of the answer if the server refuses the request.
    pub fn field(&self, name: &str) -> Option<&Value> {
        match self {
            Self::Refused { body, .. } => body.get(name),
            _ => None,
        }
    }

    /// Returns the status of the answer if the server refuses the request.
    pub fn status(&self) -> Option<u16> {
        match self {
            Self::Refused { status, .. } => Some(*status),
            _ => None,
        }
    }
}
