//! How two processes agree on a protocol version.

use std::fmt;

use crate::proto::base::protocol_version::{HIGHEST, LOWEST, ProtocolVersion};

/// First version whose handshake names a range. Earlier handshakes name one version in one byte.
const FIRST_OF_RANGES: u8 = 8;

impl ProtocolVersion {
    /// A prefix byte for each message, used only by test versions above `HIGHEST`. It makes their
    /// messages unreadable in other versions.
    pub(super) fn test_prefix(self) -> Option<u8> {
        (self > HIGHEST).then_some(self.0)
    }
}

/// The versions that a process speaks: all from the lowest to the highest. Two processes use the
/// highest version that both speak. Both sides compute the same one, whichever of them dials. A
/// process that predates version ranges is refused with bytes that it understands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VersionRange {
    lowest: u8,
    highest: u8,
}

impl VersionRange {
    /// The versions that this process speaks.
    pub fn ours() -> Self {
        #[cfg(feature = "planted")]
        if let Some(planted) = *PLANTED {
            return planted;
        }
        Self::new(LOWEST.0, HIGHEST.0)
    }

    pub const fn new(lowest: u8, highest: u8) -> Self {
        Self { lowest, highest }
    }

    /// Parses the two version bytes after the magic. Builds that predate version ranges send only
    /// one version byte, so their second byte is ignored.
    pub(super) const fn named(lowest: u8, highest: u8) -> Self {
        if lowest < FIRST_OF_RANGES {
            Self::new(lowest, lowest)
        } else {
            Self::new(lowest, highest)
        }
    }

    /// The two version bytes that follow the magic.
    pub(super) const fn bytes(self) -> [u8; 2] {
        [self.lowest, self.highest]
    }

    /// The version that two processes with these ranges use. None if they have none in common.
    pub fn common(self, other: Self) -> Option<ProtocolVersion> {
        let lowest = self.lowest.max(other.lowest);
        let highest = self.highest.min(other.highest);
        (lowest <= highest).then_some(ProtocolVersion(highest))
    }

    /// All versions, from the lowest to the highest.
    pub fn each(self) -> impl Iterator<Item = ProtocolVersion> {
        (self.lowest..=self.highest).map(ProtocolVersion)
    }
}

impl fmt::Display for VersionRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self { lowest, highest } if lowest == highest => lowest.fmt(f),
            Self { lowest, highest } => write!(f, "{lowest} to {highest}"),
        }
    }
}

/// The range that a test has set for this process, such as `16-17`. Only test builds read it, to
/// simulate a mix of releases.
#[cfg(feature = "planted")]
static PLANTED: std::sync::LazyLock<Option<VersionRange>> = std::sync::LazyLock::new(|| {
    let range = std::env::var("RUMORMILL_PLANTED_VERSIONS").ok()?;
    let (lowest, highest) = range.split_once('-')?;
    Some(VersionRange::new(lowest.parse().ok()?, highest.parse().ok()?))
});

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_highest_common_version_is_chosen_in_both_directions() {
        for (one, other, expected) in [
            ((8, 8), (8, 8), Some(8)),
            ((8, 8), (8, 9), Some(8)),
            ((8, 9), (8, 9), Some(9)),
            ((8, 10), (9, 12), Some(10)),
            ((8, 12), (9, 10), Some(10)),
            ((8, 8), (9, 10), None),
            ((9, 8), (8, 9), None), // nonsense
            ((9, 8), (9, 8), None),
        ] {
            let [one, other] = [one, other].map(|(low, high)| VersionRange::new(low, high));
            assert_eq!(
                one.common(other).map(ProtocolVersion::number),
                expected,
                "{one} and {other}"
            );
            assert_eq!(other.common(one), one.common(other));
        }
    }

    #[test]
    fn a_legacy_opening_names_one_version() {
        // The second byte is the length of the network's name.
        assert_eq!(VersionRange::named(7, 9), VersionRange::new(7, 7));
        assert_eq!(VersionRange::named(8, 9), VersionRange::new(8, 9));
        assert_eq!(VersionRange::named(7, 9).common(VersionRange::ours()), None);
        assert!(LOWEST.number() >= FIRST_OF_RANGES && LOWEST <= HIGHEST);
    }
}
