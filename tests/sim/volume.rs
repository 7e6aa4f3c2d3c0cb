//! The volume of a replica: a disk with a size, whose room follows its data.
//!
//! A stored byte takes one byte. A byte of a snapshot takes two until its merge has ended or is
//! abandoned: one in the journal, and one that is promised to the database
//! (`src/storage/volume.rs`). A peer without a volume has endless room.

use rumormill::internals::proto::base::version_vector::VersionVector;
use rumormill::internals::proto::kv::request::StoreChange;
use rumormill::internals::proto::kv::write::Version;
use rumormill::internals::proto::machine::DiskRoom;

use super::node::{Input, NodeId};
use super::world::World;

/// Free bytes that the writer asks for each byte of a change.
const EXPANSION: u64 = 3;
/// Clients may not use the last part of a volume, which is its size divided by this.
const MARGIN: u64 = 16;

#[derive(Debug, Default)]
pub struct Volume {
    size: u64,
    /// The changes of the snapshot that is being merged.
    pieces: Vec<StoreChange>,
}

impl Volume {
    /// Keeps a piece of a snapshot back until its merge ends. Returns the changes that take effect
    /// with this batch.
    pub fn admit(&mut self, batch: Vec<StoreChange>) -> Vec<StoreChange> {
        // A batch with a piece begins with this mark. The mark alone discards the pieces so far.
        let piece_mark = StoreChange::Seen(VersionVector::new(), u64::MAX);
        if let Some((first, piece)) = batch.split_first()
            && *first == piece_mark
        {
            if piece.is_empty() {
                self.pieces.clear();
            } else {
                self.pieces.extend_from_slice(piece);
            }
            return Vec::new();
        }

        let ends_merge = batch.iter().any(|change| matches!(change, StoreChange::Seen(..)));
        if ends_merge { self.pieces.drain(..).chain(batch).collect() } else { batch }
    }

    /// The room that is left if the keys and values take `stored` bytes.
    fn room(&self, stored: u64) -> DiskRoom {
        let bytes = |change: &StoreChange| match change {
            StoreChange::Versions(key, versions) => bytes_of(key, versions),
            _ => 0,
        };
        let pieces: u64 = self.pieces.iter().map(bytes).sum();

        let spare = self.size.saturating_sub(stored + 2 * pieces);
        let for_clients = spare.saturating_sub(self.size / MARGIN) / EXPANSION;
        DiskRoom::new(for_clients, spare / EXPANSION, stored + pieces)
    }
}

/// The bytes that a key takes on a disk.
pub fn bytes_of(key: &str, versions: &[Version]) -> u64 {
    versions.iter().map(|version| (key.len() + version.value.text().len()) as u64).sum()
}

impl World {
    /// Gives the disk of a peer a size in bytes, or changes that size.
    #[cfg(test)]
    pub fn resize_volume(&mut self, id: NodeId, size: u64) {
        self.volumes.entry(id).or_default().size = size;
        self.report_room(id);
    }

    /// Reports the room of a peer's volume to its machine.
    pub(super) fn report_room(&mut self, id: NodeId) {
        let Some(volume) = self.volumes.get(&id) else { return };
        let stored = self.replica_disks.get(&id).map_or(0, |disk| disk.kept.bytes());
        self.give(id, Input::DiskRoom(volume.room(stored)));
    }

    /// Discards the snapshot that the last process of a peer was merging, as the writer does at its
    /// start.
    pub(super) fn mount_volume(&mut self, id: NodeId) {
        self.volumes.entry(id).and_modify(|volume| volume.pieces.clear());
        self.report_room(id);
    }
}
