//! Identities and signatures in a world with encrypted links. The identity of a process belongs to
//! its disk.

use std::sync::Arc;

use rumormill::proto::base::address::Addr;
use rumormill::proto::base::identity::Identity;
use rumormill::proto::base::signature::{SIGNATURE, Signature, Signer, Statement};
use rumormill::proto::base::time::Time;
use rumormill::proto::machine::commands::{AboutSeeds, ConfiguredSeeds};
use rumormill::proto::machine::network::Network;
use rumormill::proto::machine::network::notes::SeedNotes;
use sha2::{Digest, Sha256};

use super::node::{Kind, Node, NodeId};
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

/// The files `seeds.json` and `known-seeds` of a node.
#[derive(Clone, Debug, Default)]
pub struct SeedFiles {
    pub notes: Option<SeedNotes>,
    pub pins: Vec<(Addr, Identity)>,
}

impl SeedFiles {
    pub fn keep(&mut self, network: &Network) {
        let notes = self.notes.insert(network.notes());
        for pin in &notes.identities {
            if self.pins.iter().rfind(|(seed, _)| *seed == pin.0) != Some(pin) {
                self.pins.push(*pin);
            }
        }
    }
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
        self.seed_files.remove(&id);
        if self.keyed && self.nodes[id].is_seed() && !self.keeps_identities {
            // The operator writes the new identity into each CONFIG.
            self.named.insert(self.nodes[id].addr, identity_of(&self.nodes[id]));
            let is_told = |node: &Node| node.is_seed() || self.tells_peers;
            for id in
                (0..self.nodes.len()).filter(|id| is_told(&self.nodes[*id])).collect::<Vec<_>>()
            {
                self.hangup(id);
            }
        }
    }

    /// The network of a node's CONFIG, with the identities in it.
    pub(super) fn read_config(&self, id: NodeId) -> Option<(Network, Vec<(Addr, Identity)>)> {
        let node = &self.nodes[id];
        let network = node.config()?.clone();
        let seeds = network.seeds().iter().filter(|_| node.is_seed() || self.tells_peers);
        let named: Vec<_> =
            seeds.filter_map(|seed| Some((*seed, *self.named.get(seed)?))).collect();
        Some((named.iter().fold(network, |it, (seed, id)| it.with_identity(*seed, *id)), named))
    }

    /// Sends SIGHUP to a node, which reads its CONFIG again.
    pub fn hangup(&mut self, id: NodeId) {
        let Some((network, identities)) = self.read_config(id) else { return };
        let written =
            if let Kind::Seed(config) = &self.nodes[id].kind { config.written } else { 0 };
        // The file `known-seeds` has each pin, also those that this CONFIG replaces.
        if let Some(network) = self.nodes[id].network() {
            self.seed_files.entry(id).or_default().keep(network);
        }
        let read = ConfiguredSeeds { seeds: network.seeds().to_vec(), written };
        let identities = Some(identities);
        self.command(id, AboutSeeds::Config { read, identities });
    }

    /// True if the node has lost the identity that it had at that time.
    pub fn is_somebody_else_since(&self, addr: &Addr, then: Time) -> bool {
        let node = self.places.get(addr).map(|id| &self.nodes[*id]);
        self.keyed && node.and_then(|node| node.disk_lost_at).is_some_and(|at| at >= then)
    }

    /// The signer of a node, or `None` if links are not encrypted.
    pub fn signer(&self, id: NodeId) -> Option<Arc<dyn Signer>> {
        let pen = FakeSigner(self.identity(id)?);
        Some(Arc::new(pen))
    }
}
