//! What replicas report to their neighbours instead of a whole context (docs/design/store.md). Since protocol
//! version 12.

use serde::{Deserialize, Serialize};

use crate::proto::base::version_vector::VersionVector;

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Progress {
    /// The entries of the sender's context that writes have raised since its last report. They are on its disk.
    Raised(VersionVector),
    /// A replica that has the writes `heads` has all of `context`.
    Heads { context: VersionVector, heads: VersionVector },
}

impl Progress {
    pub(crate) fn is_sane(&self) -> bool {
        match self {
            Self::Raised(entries) => entries.is_sane(),
            Self::Heads { context, heads } => context.is_sane() && heads.is_sane(),
        }
    }
}
