//! Conditions on the versions of a key, by their entity tag (RFC 9110, sections 8.8.3 and 13.1).
//! A set of versions has the same tag at every replica, and different sets have different tags.

use std::fmt;
use std::str::FromStr;

use sha2::{Digest, Sha256};

use super::write::Version;
use crate::proto::base::hex;
use crate::proto::base::version_vector::Dot;

/// Identifies the versions that a key has at one point in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ETag([u8; 16]);

impl ETag {
    /// Returns the ETag of these versions, given in the store's order.
    pub fn of(versions: &[Version]) -> Self {
        Self::of_dots(versions.iter().map(|version| &version.dot))
    }

    /// Returns the ETag of the versions that these writes created.
    pub fn of_dots<'a>(dots: impl IntoIterator<Item = &'a Dot>) -> Self {
        let mut hash = Sha256::new();
        for Dot { replica, count } in dots {
            // The length goes before the name, so that no two lists of names give the same bytes.
            hash.update((replica.len() as u64).to_be_bytes());
            hash.update(replica.as_bytes());
            hash.update(count.to_be_bytes());
        }

        let mut tag = [0; 16];
        for (byte, hashed) in tag.iter_mut().zip(hash.finalize()) {
            *byte = hashed;
        }
        Self(tag)
    }
}

impl fmt::Display for ETag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", const_hex::display(self.0))
    }
}

/// The string is not an ETag from this store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not an ETag of this store")]
pub struct NoTag;

impl FromStr for ETag {
    type Err = NoTag;

    fn from_str(text: &str) -> Result<Self, NoTag> {
        hex::parse(text).map(Self).ok_or(NoTag)
    }
}

/// The value of an `If-Match` or `If-None-Match` condition.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Tags {
    /// Matches any existing key, like `*` in HTTP.
    Any,
    /// Matches if the key's ETag is in this list.
    Of(Vec<ETag>),
}

impl Tags {
    /// Whether a key with these versions matches.
    pub fn name(&self, versions: &[Version]) -> bool {
        match self {
            _ if versions.is_empty() => false,
            Tags::Any => true,
            Tags::Of(tags) => tags.contains(&ETag::of(versions)),
        }
    }
}

/// A condition on the versions of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Condition {
    /// The key must match these tags (`If-Match`).
    pub is: Option<Tags>,
    /// The key must not match these tags (`If-None-Match`).
    pub is_not: Option<Tags>,
}

impl Condition {
    /// Whether the condition holds for a key with these versions.
    pub fn holds(&self, versions: &[Version]) -> bool {
        self.is.as_ref().is_none_or(|tags| tags.name(versions))
            && !self.is_not.as_ref().is_some_and(|tags| tags.name(versions))
    }

    /// Whether the condition requires specific ETags, which implies that the client saw those
    /// versions.
    pub(super) fn names_versions(&self) -> bool {
        matches!(self.is, Some(Tags::Of(_)))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::proto::base::time::Time;
    use crate::proto::base::version_vector::Seen;
    use crate::proto::kv::store::StoreState;
    use crate::proto::kv::value::Value;

    const NOW: Time = Time::from_millis(1_800_000_000_000);

    #[test]
    fn an_etag_identifies_the_same_versions_at_every_replica() {
        let value = |n| Value::new(&json!(n)).unwrap();
        let mut one = StoreState::new("127.0.0.1:1@7".into());
        let mut other = StoreState::new("127.0.0.1:2@7".into());
        let (first, _) = one.put(NOW, "k", value(1), None);
        other.receive(first).unwrap();
        let before = ETag::of(one.get("k"));
        assert_eq!(before, ETag::of(other.get("k")));
        let (beside, _) = other.put(NOW, "k", value(1), Some(&Seen::default()));
        let both = ETag::of(other.get("k"));
        assert_ne!(before, both, "the same value written again beside it is another version");
        one.receive(beside).unwrap();
        assert_eq!(ETag::of(one.get("k")), both);
        let after = [value(1), value(1)].map(|again| {
            one.put(NOW, "k", again, None);
            ETag::of(one.get("k"))
        });
        assert!(after[0] != after[1] && !after.contains(&before), "each write has its own");
        assert_eq!(both.to_string().parse(), Ok(both));
        assert_eq!("x".parse::<ETag>(), Err(NoTag));
    }

    #[test]
    fn a_condition_holds_only_for_the_named_versions() {
        let mut store = StoreState::new("127.0.0.1:1@7".into());
        store.put(NOW, "k", Value::new(&json!(1)).unwrap(), None);
        let (here, none) = (store.get("k"), &[][..]);
        let right = || Some(Tags::Of(vec![ETag([0; 16]), ETag::of(here)]));
        let wrong = || Some(Tags::Of(vec![ETag([0; 16])]));
        let empty = || Some(Tags::Of(vec![ETag::of(none)]));
        for (is, is_not, holds_here, holds_for_none) in [
            (None, None, true, true),
            (right(), None, true, false),
            (wrong(), None, false, false),
            (empty(), None, false, false),
            (Some(Tags::Any), None, true, false),
            (None, Some(Tags::Any), false, true),
            (None, right(), false, true),
            (None, wrong(), true, true),
            (right(), right(), false, false),
        ] {
            let condition = Condition { is, is_not };
            let holds = (condition.holds(here), condition.holds(none));
            assert_eq!(holds, (holds_here, holds_for_none), "{condition:?}");
        }
    }
}
