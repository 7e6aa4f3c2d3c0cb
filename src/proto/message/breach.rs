//! The error of a message that breaks the protocol.

/// A protocol violation: a malformed message, or one not allowed on this connection. The receiver
/// closes the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Breach;
