//! What replicas report to their neighbours instead of a whole context (docs/design/store.md).

use serde::{Deserialize, Serialize};

use crate::proto::base::replica_name::{self, Replica};
use crate::proto::base::version_vector::VersionVector;

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Progress {
    /// The entries of the sender's context that writes have raised since its last report. They are
    /// on its disk.
    Raised(VersionVector),
    /// A replica that has the writes `heads` has all of `context`.
    Heads { context: VersionVector, heads: VersionVector },
    /// The anchors that the sender remembers, for a replica that has not applied them one by one.
    Anchors(Vec<AnchorChain>),
    /// The bytes of the sender's store, which has these writes. It precedes the offer of a
    /// snapshot.
    Size { bytes: u64, writes: VersionVector },
    /// Requests `Size`, because the sender's disk has no room for the writes that it lacks.
    AskSize,
}

/// The anchors of one replica (`kv::anchors`).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AnchorChain {
    /// The name under which it has made them.
    #[serde(with = "replica_name")]
    pub maker: Replica,
    /// Each anchor's number in ascending order, with the entries of the context that differ from
    /// the anchor before.
    pub anchors: Vec<(u64, VersionVector)>,
}

impl AnchorChain {
    fn is_sane(&self) -> bool {
        replica_name::is_anchor_name(&self.maker)
            && self.anchors.is_sorted_by(|(one, _), (next, _)| one < next)
            && self.anchors.iter().all(|(_, writes)| writes.is_sane())
    }
}

impl Progress {
    pub(crate) fn is_sane(&self) -> bool {
        match self {
            Self::Raised(entries) | Self::Size { writes: entries, .. } => entries.is_sane(),
            Self::Heads { context, heads } => context.is_sane() && heads.is_sane(),
            Self::AskSize => true,
            Self::Anchors(chains) => chains.iter().all(AnchorChain::is_sane),
        }
    }
}
