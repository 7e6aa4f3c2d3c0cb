//! Identities and signatures in a world with encrypted links. The identity of a process belongs to
//! its disk.

use std::sync::Arc;

use rumormill::internals::proto::base::address::Addr;
use rumormill::internals::proto::base::identity::Identity;
use rumormill::internals::proto::base::signature::{SIGNATURE, Signature, Signer, Statement};
use rumormill::internals::proto::base::time::Time;
use rumormill::internals::proto::machine::commands::{AboutSeeds, ConfiguredSeeds};
use rumormill::internals::proto::machine::network::Network;
use rumormill::internals::proto::machine::network::notes::SeedNotes;
use rumormill::internals::proto::message::data_disks::ListedDisk;
use sha2::{Digest, Sha256};

use super::node::{Kind, Node, NodeId};
use super::world::World;

/// Signs for one identity. A signature only has to differ between identities here, since simulated
/// nodes forge none. Real keys would be slower.
#[derive(Debug)]
struct FakeSigner(Identity);

/// A fake signature. Each half of it is a hash of the identity and the statement.
fn signature(signer: &Identity, statement: &Statement) -> Signature {
    let mut bytes = [0; SIGNATURE];
    for (half, mark) in bytes.chunks_mut(SIGNATURE / 2).zip([b"1", b"2"]) {
        let hash =
            Sha256::new().chain_update(mark).chain_update(signer.0).chain_update(statement.0);
        half.copy_from_slice(&hash.finalize());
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

    fn has_signed(&self, signer: &Identity, statement: &Statement, signed: &Signature) -> bool {
        signature(signer, statement) == *signed
    }
}

/// An identity that changes whenever the node loses its disk.
fn identity_of(node: &Node) -> Identity {
    let words = format!("{} {}", node.addr, node.disks_lost);
    Identity(Sha256::digest(words).into())
}

/// The files `seeds.json`, `known-seeds` and `data-disks` of a node.
#[derive(Clone, Debug, Default)]
pub struct SeedFiles {
    pub notes: Option<SeedNotes>,
    pub pins: Vec<(Addr, Identity)>,
    pub data_disks: Vec<ListedDisk>,
}

impl SeedFiles {
    /// Writes both files. A seed's identity is appended to the pins, unless it is the last pin of
    /// that seed.
    pub fn keep(&mut self, network: &Network) {
        let notes = self.notes.insert(network.notes());
        for &(seed, identity) in &notes.identities {
            let last_pin = self.pins.iter().rfind(|(pinned, _)| *pinned == seed);
            if last_pin != Some(&(seed, identity)) {
                self.pins.push((seed, identity));
            }
        }
    }
}

/// The content of a node's CONFIG.
pub(super) struct ConfigFile {
    /// It includes `identities`.
    pub network: Network,
    /// The identities that the operator has written beside the seeds.
    identities: Vec<(Addr, Identity)>,
}

impl World {
    /// The identity of a node, or `None` if links are not encrypted.
    pub fn identity(&self, id: NodeId) -> Option<Identity> {
        let is_copy = self.share_one_identity && self.nodes[id].is_peer();
        let owner = if is_copy { self.nodes.iter().position(Node::is_peer)? } else { id };
        self.keyed.then(|| identity_of(&self.nodes[owner]))
    }

    /// Gives a node a new disk and with it a new identity.
    pub(super) fn another_disk(&mut self, id: NodeId) {
        // Where seeds are replaced, the operator keeps copies of their identities. Without them old
        // signatures could no longer be checked.
        let node = &mut self.nodes[id];
        let keeps_identity = self.keeps_identities && node.is_seed();
        if !keeps_identity {
            node.disks_lost += 1;
        }
        node.disk_lost_at = Some(self.now);
        self.seed_files.remove(&id);

        // The operator writes the new identity of a seed into each CONFIG.
        if self.keyed && node.is_seed() && !keeps_identity {
            self.named.insert(node.addr, identity_of(node));
            for reader in 0..self.nodes.len() {
                if self.has_identities_in_config(reader) {
                    self.hangup(reader);
                }
            }
        }
    }

    /// Whether the operator writes the identities of seeds into the CONFIG of this node.
    fn has_identities_in_config(&self, id: NodeId) -> bool {
        self.nodes[id].is_seed() || self.tells_peers
    }

    /// The present CONFIG of a node. A script has none.
    pub(super) fn read_config(&self, id: NodeId) -> Option<ConfigFile> {
        let mut network = self.nodes[id].config()?.clone();

        let mut identities = Vec::new();
        if self.has_identities_in_config(id) {
            let seeds = network.seeds().iter();
            identities.extend(seeds.filter_map(|seed| Some((*seed, *self.named.get(seed)?))));
        }
        for (seed, identity) in &identities {
            network = network.with_identity(*seed, *identity);
        }

        Some(ConfigFile { network, identities })
    }

    /// Sends SIGHUP to a node, which reads its CONFIG again.
    pub fn hangup(&mut self, id: NodeId) {
        let Some(ConfigFile { network, identities }) = self.read_config(id) else { return };
        let written =
            if let Kind::Seed(config) = &self.nodes[id].kind { config.written } else { 0 };

        // The file `known-seeds` has each pin, also those that this CONFIG replaces.
        if let Some(network) = self.nodes[id].network() {
            self.seed_files.entry(id).or_default().keep(network);
        }

        let read = ConfiguredSeeds { seeds: network.seeds().to_vec(), written };
        self.command(id, AboutSeeds::Config { read, identities: Some(identities) });
    }

    /// True if the node has lost the identity that it had at that time.
    pub fn is_somebody_else_since(&self, addr: &Addr, then: Time) -> bool {
        let node = self.places.get(addr).map(|id| &self.nodes[*id]);
        self.keyed && node.and_then(|node| node.disk_lost_at).is_some_and(|at| at >= then)
    }

    /// The signer of a node, or `None` if links are not encrypted.
    pub fn signer(&self, id: NodeId) -> Option<Arc<dyn Signer>> {
        Some(Arc::new(FakeSigner(self.identity(id)?)))
    }
}
