//! Identities and signatures in a world with encrypted links. The identity of a process belongs to
//! its disk.

use std::sync::Arc;

use rumormill::proto::base::address::Addr;
use rumormill::proto::base::identity::Identity;
use rumormill::proto::base::signature::{SIGNATURE, Signature, Signer, Statement};
use rumormill::proto::base::time::Time;
use rumormill::proto::message::{Role, Welcome};
use sha2::{Digest, Sha256};

use super::node::{Node, NodeId};
use super::world::World;

/// Signs for one identity. A signature only has to differ between identities here, since simulated
/// nodes forge none. Real keys would be slower.
#[derive(Debug)]
struct FakeSigner(Identity);

fn signature(who: &Identity, statement: &Statement) -> Signature {
    let mut bytes = [0; SIGNATURE];
    for (half, mark) in bytes.chunks_mut(SIGNATURE / 2).zip([b"1", b"2"]) {
        half.copy_from_slice(
            &Sha256::new()
                .chain_update(mark)
                .chain_update(who.0)
                .chain_update(statement.0)
                .finalize(),
        );
    }
    Signature::from_bytes(&bytes)
}

impl Signer for FakeSigner {
    fn identity(&self) -> Identity {
        self.0
    }

    fn sign(&self, statement: &Statement) -> Signature {
        signature(&self.0, statement)
    }

    fn has_signed(&self, who: &Identity, statement: &Statement, signed: &Signature) -> bool {
        signature(who, statement) == *signed
    }
}

fn identity_of(node: &Node) -> Identity {
    let words = format!("{} {}", node.addr, node.disks_lost);
    Identity(Sha256::digest(words).into())
}

impl World {
    /// The identity of a node, or `None` if links are not encrypted.
    pub fn identity(&self, id: NodeId) -> Option<Identity> {
        self.keyed.then(|| identity_of(&self.nodes[id]))
    }

    /// Gives a node a new disk and with it a new identity.
    pub(super) fn another_disk(&mut self, id: NodeId) {
        let now = self.now;
        let node = &mut self.nodes[id];
        // Where seeds are replaced, the operator keeps copies of their identities. Without them old
        // signatures could no longer be checked.
        if !(self.keeps_identities && node.is_seed()) {
            node.disks_lost += 1;
        }
        node.disk_lost_at = Some(now);
    }

    /// True if the node has lost the identity that it had at that time.
    pub fn is_somebody_else_since(&self, addr: &Addr, then: Time) -> bool {
        let node = self.places.get(addr).map(|id| &self.nodes[*id]);
        self.keyed && node.and_then(|node| node.disk_lost_at).is_some_and(|at| at >= then)
    }

    /// Stores the identity of a seed that another seed has reached.
    pub(super) fn meet(&mut self, id: NodeId, welcome: &Welcome) {
        if let (Role::Seed, Some(identity), true) =
            (welcome.role, welcome.identity, self.nodes[id].is_seed())
        {
            let met = self.met.entry(id).or_default();
            if !met.contains(&(welcome.from, identity)) {
                met.push((welcome.from, identity));
            }
        }
    }

    /// The signer of a node, or `None` if links are not encrypted.
    pub fn signer(&self, id: NodeId) -> Option<Arc<dyn Signer>> {
        let pen = FakeSigner(self.identity(id)?);
        Some(Arc::new(pen))
    }
}
