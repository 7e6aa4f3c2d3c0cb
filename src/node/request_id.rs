//! The number that matches a machine's answer to its caller.

/// Identifies one request of a program to its peer. The machine's commands and replies carry the bare
/// number, in their field `token` or `command`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RequestId(pub u64);
