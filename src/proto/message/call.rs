//! Direct requests between the programs at two members, and their replies.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::gossip::MAX_PAYLOAD;

/// Time that a caller waits for a reply by default. A connection is kept this long after its last
/// request.
pub(crate) const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum time limit of a direct request. A longer one is shortened. Every protocol version can
/// carry this much.
pub(crate) const MAX_REPLY_TIMEOUT: Duration = Duration::from_secs(3_600);
/// Number of different numbers that a caller gives its requests. Every protocol version can carry
/// them.
pub(crate) const CALL_NUMBERS: u64 = 1 << 44;
/// Maximum bytes of a query. Every protocol version can carry this much.
#[cfg_attr(not(feature = "http"), allow(dead_code))] // only the HTTP API sends queries
pub(crate) const MAX_QUERY: usize = MAX_PAYLOAD - 8;

/// A message over a connection for direct requests.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Call {
    Request {
        /// A number that the caller chooses. The reply repeats it.
        number: u64,
        /// Time for which the caller still waits.
        limit: Duration,
        kind: CallKind,
        payload: Bytes,
    },
    Reply {
        number: u64,
        result: Result<Bytes, Undelivered>,
    },
    /// The program has received the request, and will not reply.
    Dropped {
        number: u64,
    },
}

/// The receiver of a request at the called peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum CallKind {
    /// The program that embeds the peer.
    Program,
    /// The HTTP client that answers queries of the name in the payload.
    Query,
}

/// Why a request has certainly not reached its receiver.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Undelivered {
    /// The called peer has no receiver for this kind of request.
    NotServed,
    /// Any other reason, in words.
    Other(String),
}

impl fmt::Display for Undelivered {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotServed => "no program takes requests at that peer",
            Self::Other(why) => why,
        })
    }
}

impl Call {
    /// Bytes of the payload, or of the reason in its place.
    pub(crate) fn payload_size(&self) -> usize {
        match self {
            Self::Request { payload, .. } | Self::Reply { result: Ok(payload), .. } => {
                payload.len()
            }
            Self::Reply { result: Err(Undelivered::Other(why)), .. } => why.len(),
            Self::Reply { result: Err(Undelivered::NotServed), .. } | Self::Dropped { .. } => 0,
        }
    }
}
