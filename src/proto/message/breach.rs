//! The error of a message that breaks the protocol.

/// A *breach* of the protocol: a malformed message, or one not allowed on this connection. The
/// receiver closes the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Breach;
