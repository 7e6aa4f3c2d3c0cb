//! Whether a node is ready. Each machine has one function that lists its conditions, and `/ready`,
//! systemd, the metrics and the library all report its result.

use crate::proto::base::address::Addr;
use crate::proto::base::advice;

/// Whether a node is ready, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Readiness {
    pub ready: bool,
    /// The reason, in human-readable form.
    pub reason: String,
    /// Number of connected seeds. A seed counts itself.
    pub seeds_reachable: usize,
    /// Number of seeds in the active seed list.
    pub of: usize,
}

/// The first condition for being ready that a node does not meet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Obstacle {
    pub kind: ObstacleKind,
    pub words: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ObstacleKind {
    Stopping,
    Disk,
    Refused,
    Membership,
    CutOff,
    Quorum,
    Members,
    Data,
}

impl ObstacleKind {
    /// Each kind with its label in the metrics.
    pub(crate) const LABELS: [(Self, &str); 8] = [
        (Self::Stopping, "stopping"),
        (Self::Disk, "disk"),
        (Self::Refused, "refused"),
        (Self::Membership, "membership"),
        (Self::CutOff, "cut_off"),
        (Self::Quorum, "quorum"),
        (Self::Members, "members"),
        (Self::Data, "data"),
    ];
}

impl Obstacle {
    pub(crate) fn new(kind: ObstacleKind, words: impl Into<String>) -> Self {
        Self { kind, words: words.into() }
    }

    pub(crate) fn stalled_disk() -> Self {
        Self::new(ObstacleKind::Disk, format!("the disk does not answer; {}", advice::CHECK_VOLUME))
    }
}

/// A reason, followed by the nodes that this one waits for.
pub(crate) fn waiting_for(reason: &str, nodes: &[Addr]) -> String {
    match nodes {
        [] => reason.to_owned(),
        nodes => format!("{reason}; waiting for {}", Addr::name_some(nodes)),
    }
}

impl Readiness {
    /// `state` is the reason of a node without an obstacle.
    pub(crate) fn new(
        obstacle: Option<Obstacle>,
        state: &str,
        seeds_reachable: usize,
        of: usize,
    ) -> Self {
        let ready = obstacle.is_none();
        Self {
            ready,
            reason: obstacle.map_or_else(|| state.to_owned(), |obstacle| obstacle.words),
            seeds_reachable,
            of,
        }
    }
}
