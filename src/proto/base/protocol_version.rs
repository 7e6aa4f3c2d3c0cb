//! The versions of the protocol. Each connection has one, which its host gives to the machine when it opens.

use std::fmt;

pub const VERSION_9: ProtocolVersion = ProtocolVersion(9);
/// Adds claims, direct requests, tags and times to live.
pub const VERSION_10: ProtocolVersion = ProtocolVersion(10);
/// Sends an `Envelope`, a `Greeting` and a `Response` as they are. Earlier versions need a conversion.
pub const VERSION_11: ProtocolVersion = ProtocolVersion(11);
/// Adds the hand-over at a stop, copies of writes, and the state of a node.
pub const VERSION_12: ProtocolVersion = ProtocolVersion(12);
/// Adds the needs of members, and the anchors of a large store.
pub const VERSION_13: ProtocolVersion = ProtocolVersion(13);
/// Adds deliveries without an order, and names the writes that a lost holder may have left.
pub const VERSION_14: ProtocolVersion = ProtocolVersion(14);

/// Lowest version that this build speaks.
pub const LOWEST: ProtocolVersion = VERSION_9;
/// Highest version that this build speaks. Code that means one version names that version instead.
pub const HIGHEST: ProtocolVersion = VERSION_14;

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
