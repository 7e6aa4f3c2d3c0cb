//! Keeps the last holders of the names that have lost their place among a seed's votes
//! (docs/design/order.md).

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::proto::base::bound::Bound;
use crate::proto::message::last_holders::LastHolders;

/// Maximum bytes of all records. That is room for about 100,000 names with one writer each.
const MAX_BYTES: usize = 32 << 20;
/// Approximate bytes of a record without its name and its dots.
const RECORD_BYTES: usize = 256;

/// The last holders by name, within a budget of bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct FormerNames {
    records: BTreeMap<Arc<str>, LastHolders>,
    bytes: usize,
}

impl FormerNames {
    pub(crate) fn insert(&mut self, name: Arc<str>, holders: LastHolders) {
        debug_assert!(!self.records.contains_key(&name), "a name is forgotten twice");
        self.bytes += bytes_of(&name, &holders);
        self.records.insert(name, holders);
    }

    pub(crate) fn take(&mut self, name: &str) -> Option<LastHolders> {
        let holders = self.records.remove(name)?;
        self.bytes -= bytes_of(name, &holders);
        Some(holders)
    }

    /// Drops the oldest quarter of the records if there are too many. Returns their names, each
    /// with its last token.
    ///
    /// Each peer then asks all members for their writes once, so the records are not dropped one by
    /// one.
    pub(crate) fn drop_oldest(&mut self) -> Vec<(u64, Arc<str>)> {
        if !Bound::FormerNames.is_exceeded(self.bytes, MAX_BYTES) {
            return Vec::new();
        }

        // Tokens rise with time, so the least ones belong to the oldest records.
        let by_age = self.records.iter().map(|(name, last)| (last.last_token(), Arc::clone(name)));
        let mut oldest: Vec<_> = by_age.collect();
        oldest.sort();
        oldest.truncate(oldest.len().div_ceil(4));

        for (_, name) in &oldest {
            self.take(name);
        }
        oldest
    }
}

fn bytes_of(name: &str, holders: &LastHolders) -> usize {
    let needed = holders.release.as_ref().map(|release| &release.needed);
    RECORD_BYTES
        + name.len()
        + needed.map_or(0, |needed| needed.past.size() + needed.given_up.size())
}
