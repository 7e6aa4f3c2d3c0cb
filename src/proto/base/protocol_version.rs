//! The versions of the protocol. Each connection has one, which its host gives to the machine when
//! it opens.
//!
//! A release speaks its own version and that of the release before it. A new version only adds
//! messages, which a neighbour with the earlier one does not get (`message::transport`).

use std::fmt;

/// The version of release 0.2.0.
const VERSION_17: ProtocolVersion = ProtocolVersion(17);
/// The version of release 0.3.0.
pub(crate) const VERSION_18: ProtocolVersion = ProtocolVersion(18);

/// Lowest version that this build speaks.
pub const LOWEST: ProtocolVersion = VERSION_17;
/// Highest version that this build speaks. Code that means one version names that version instead.
pub const HIGHEST: ProtocolVersion = VERSION_18;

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
