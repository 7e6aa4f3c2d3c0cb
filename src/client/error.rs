//! The error of the client.

/// Why a request failed.
///
/// Needs the feature `client`.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// No replica could be reached. The fields describe the last attempt.
    #[error("no answer from {address}: {reason}")]
    Unreachable {
        /// The address of that replica.
        address: String,
        /// The error.
        reason: String,
    },
    /// A write was sent and not confirmed: the connection was lost, or the replica's disk has
    /// stalled. It may have been carried out, or not.
    #[error("{address} did not answer: {reason}; it may have been done all the same")]
    Unanswered {
        /// The address of the replica.
        address: String,
        /// The error.
        reason: String,
    },
    /// The server refuses the request.
    #[error("{reason}")]
    Refused {
        /// The status of the answer.
        status: u16,
        /// The reason that the server gives.
        reason: String,
    },
    /// The server is not a peer or a seed, or the request is malformed.
    #[error("{0}")]
    Nonsense(String),
}

impl ClientError {
    /// Returns the status of the answer if the server refuses the request.
    pub fn status(&self) -> Option<u16> {
        match self {
            Self::Refused { status, .. } => Some(*status),
            _ => None,
        }
    }
}
