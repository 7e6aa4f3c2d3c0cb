//! The locks around the one that a request to the store names: the value of `RUMORMILL_CLAIM_OUTER`
//! and of `&outer=`.

use std::sync::Arc;

use serde::Deserialize;

/// One entry of that JSON list, such as `["job",17]`.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct OuterLock {
    pub name: Arc<str>,
    pub token: u64,
    /// Whether the processes of the lock's command may go on after its release (`--keep-children`).
    /// Their requests are then refused only if the lock is lost.
    #[serde(default)]
    pub keeps_children: bool,
}
