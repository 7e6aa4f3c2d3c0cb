//! Networks in the middle of an upgrade. In three of eight checked runs, some nodes speak only one
//! of the protocol versions 10 to 14. All that crosses their links is encoded in that version, and
//! decoded again.
//!
//! `.ci/mixed` runs the machines and the programs of earlier releases.

use rumormill::net::codec::{
    self, EncodeError, HEADER, HIGHEST, ProtocolVersion, VERSION_10, VERSION_11, VERSION_12,
    VERSION_13, VERSION_14, VersionRange,
};
use rumormill::proto::message::{Envelope, Greeting, Response};

use super::conditions::has_node;
use super::node::NodeId;
use super::wire::Side;
use super::world::World;

/// The version that the old nodes of a run speak.
pub fn old_version(number: u64) -> ProtocolVersion {
    [VERSION_10, VERSION_11, VERSION_12, VERSION_13, VERSION_14][(number / 8 % 5) as usize]
}

/// The old nodes of a run, as bits. It takes no random number from the run, so the faults of a run
/// do not depend on its versions.
pub fn old_nodes(number: u64) -> u64 {
    // Runs with an odd number have a key, and some of them have only new nodes.
    if number.is_multiple_of(2) || number % 8 == 7 {
        0
    } else {
        number.wrapping_mul(0x9e37_79b9_7f4a_7c15).swap_bytes()
    }
}

impl World {
    fn old_range(&self) -> VersionRange {
        VersionRange::new(self.old_version.number(), self.old_version.number())
    }

    /// Whether a node speaks only the old version. Only a world with checks has such nodes.
    fn is_old(&self, node: NodeId) -> bool {
        self.checks.is_some() && has_node(self.old_nodes, node)
    }

    pub(super) fn has_old_end(&self, side: Side) -> bool {
        let (from, to) = self.nodes_of(side);
        self.is_old(from) || self.is_old(to)
    }

    /// The protocol version of a link.
    pub(super) fn version_of(&self, side: Side) -> ProtocolVersion {
        if self.has_old_end(side) { self.old_version } else { HIGHEST }
    }

    /// A hello as its receiver gets it. That of an old node has only what its version can carry.
    pub(super) fn hello_on_wire(&self, from: NodeId, hello: Greeting) -> Greeting {
        if !self.is_old(from) {
            return hello;
        }

        let mut bytes = Vec::new();
        codec::encode_greeting(&hello, self.old_range(), &mut bytes).unwrap();
        let mut read = codec::decode_opening(&bytes[HEADER..]).unwrap().greeting().unwrap();

        // The identity is no part of these bytes: the encryption carries it.
        read.base.identity = hello.identity;
        read
    }

    /// An answer as the caller gets it. A welcome is the same in all versions.
    pub(super) fn answer_on_wire(&self, side: Side, answer: Response) -> Response {
        if answer.is_welcome() || !self.has_old_end(side) {
            return answer;
        }

        let mut bytes = Vec::new();
        codec::encode_response(&answer, self.old_version, &mut bytes).unwrap();
        let (_, read) = codec::decode_response(&bytes[HEADER..], self.old_range()).unwrap();
        read
    }

    /// A message as its receiver gets it. Returns `None` if the version of the link has no form for
    /// it.
    pub(super) fn message_on_wire(&mut self, side: Side, message: Envelope) -> Option<Envelope> {
        if !self.has_old_end(side) {
            return Some(message);
        }

        self.tally.one("frames of an earlier version");
        let mut bytes = Vec::new();
        match codec::encode_envelope(&message, self.old_version, &mut bytes) {
            Err(EncodeError::Version(_)) => return None,
            result => result.unwrap(),
        }

        let (sender, _) = self.nodes_of(side);
        let sender = self.nodes[sender].addr;
        Some(codec::decode_envelope(&bytes[HEADER..], self.old_version, Some(sender)).unwrap())
    }
}
