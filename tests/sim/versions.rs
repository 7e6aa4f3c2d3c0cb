//! Networks in the middle of an upgrade. In three of eight checked runs, some nodes speak only the
//! protocol version of the release before. They get no message that it lacks.
//!
//! `.ci/mixed` runs the machines and the programs of that release.

use rumormill::internals::net::codec::{self, EncodeError, HIGHEST, LOWEST, ProtocolVersion};
use rumormill::internals::proto::message::Envelope;

use super::conditions::has_node;
use super::node::NodeId;
use super::wire::Side;
use super::world::World;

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
    /// Whether a node speaks only the old version. Only a world with checks draws such nodes.
    pub(super) fn is_old(&self, node: NodeId) -> bool {
        self.is_all_old || (self.checks.is_some() && has_node(self.old_nodes, node))
    }

    fn has_old_end(&self, side: Side) -> bool {
        let (from, to) = self.nodes_of(side);
        self.is_old(from) || self.is_old(to)
    }

    /// The protocol version of a link.
    pub(super) fn version_of(&self, side: Side) -> ProtocolVersion {
        if self.has_old_end(side) { LOWEST } else { HIGHEST }
    }

    /// A message as its receiver gets it. Returns `None` if the version of the link has no form for
    /// it.
    pub(super) fn message_on_wire(&mut self, side: Side, message: Envelope) -> Option<Envelope> {
        if !self.has_old_end(side) {
            return Some(message);
        }

        self.tally.one("frames of an earlier version");

        match codec::encode_envelope(&message, LOWEST, &mut Vec::new()) {
            Err(EncodeError::Version(_)) => None,
            result => result.map(|()| Some(message)).unwrap(),
        }
    }
}
