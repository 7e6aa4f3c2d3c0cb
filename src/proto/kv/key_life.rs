//! For how long a store has keys.

use super::store::StoreState;
use crate::proto::base::time::Time;

/// For how long a store has keys if no client writes. A longer life is greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum KeyLife {
    #[default]
    None,
    /// All values have expired by this time.
    Until(Time),
    Lasting,
}

impl KeyLife {
    /// The life that is left at `now`.
    pub(crate) fn at(self, now: Time) -> Self {
        if self <= Self::Until(now) { Self::None } else { self }
    }
}

impl StoreState {
    pub(crate) fn key_life(&self) -> KeyLife {
        if self.table.has_lasting() {
            return KeyLife::Lasting;
        }
        self.table.last_deadline().map_or(KeyLife::None, KeyLife::Until)
    }

    /// Whether a key has a value that has not expired.
    pub(super) fn has_value(&self, key: &str, now: Time) -> bool {
        let mut deadlines = self.get(key).iter().map(|version| version.value.deadline());
        deadlines.any(|deadline| deadline.is_none_or(|deadline| now < deadline))
    }
}
