//! Member tags: short key-value labels, such as `role=web`.

use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum total bytes of one member's tags. Tags are meant for a role, zone or version, and every
/// member stores every other member's tags.
pub(crate) const MAX_TAGS: usize = 512;
/// The tags of one member, by name.
pub type TagMap = BTreeMap<Arc<str>, Arc<str>>;

/// Bytes of all names and values.
pub(crate) fn size_of(tags: &TagMap) -> usize {
    tags.iter().map(|(name, value)| name.len() + value.len()).sum()
}

/// Refuses a name that no `NAME=VALUE` could select.
#[cfg(any(feature = "http", feature = "durable"))]
pub(crate) fn check_name(name: &str) -> Result<(), String> {
    if name.is_empty() || name.contains('=') {
        return Err(format!("the tag name {name:?} is empty or has a =; choose another one"));
    }
    Ok(())
}
