//! The versions of the protocol. Each connection has one, which its host gives to the machine when
//! it opens.
//!
//! A release speaks its own version and that of the release before it. A new version only adds
//! messages, which a neighbour with the earlier one does not get (`message::transport`).

use std::fmt;

/// The version of releases 0.1.7 and 0.1.8.
pub const VERSION_16: ProtocolVersion = ProtocolVersion(16);
/// The version of release 0.2.0. It adds the members that have the data on their disks, and the
/// question for the time that values have left.
pub(crate) const VERSION_17: ProtocolVersion = ProtocolVersion(17);

/// Lowest version that this build speaks.
pub const LOWEST: ProtocolVersion = VERSION_16;
/// Highest version that this build speaks. Code that means one version names that version instead.
pub const HIGHEST: ProtocolVersion = VERSION_17;

/// A protocol version that this process speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProtocolVersion(pub(crate) u8);

impl ProtocolVersion {
    /// The version number, as sent in the answer to a hello.
    pub const fn number(self) -> u8 {
        self.0
    }
}

impl fmt::Display for ProtocolVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
