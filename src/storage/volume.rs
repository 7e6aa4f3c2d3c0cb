//! The free space on the volume of a replica, and a reserve for when it is used up.
//!
//! The reserve is a file without content that matters, so other programs cannot take its space. The
//! writer frees a part of it while it works on a full volume, and fills it again afterwards. So a
//! peer can start and delete keys whatever has filled the volume.

use std::fs::{File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

use crate::os::{allocate, space_of};
use crate::proto::machine::DiskRoom;

/// Name of the reserve in the data directory.
const FILE: &str = "store.reserve";
/// Maximum bytes of the reserve, which is an eighth of a small volume. It holds the journal of some
/// thousand deletes, and the pages that one commit of them copies.
const MAX_RESERVE: u64 = 4 << 20;
/// Maximum free bytes that clients may not use, a sixteenth of a small volume. They are for the
/// writes that other replicas have accepted meanwhile.
const MAX_MARGIN: u64 = 64 << 20;
/// Free bytes above the margin below which a volume counts as nearly full: what one checkpoint of
/// large values may take.
const NEARLY_FULL: u64 = 8 << 20;
/// Free bytes that a commit of few keys needs for the pages that it copies.
const COMMIT_BYTES: u64 = 512 << 10;
/// Bytes on disk for each byte of a change: its record in the journal, and half-empty pages.
const EXPANSION: u64 = 3;

/// The volume with a replica's data directory.
#[derive(Debug)]
pub(super) struct Volume {
    dir: PathBuf,
    /// The file of the reserve. None while the volume has no room even for its name.
    reserve: Option<File>,
    /// Bytes that the reserve has now.
    reserved: u64,
    /// Bytes of the volume.
    total: u64,
    /// Bytes that were free at the last measurement.
    free: u64,
}

impl Volume {
    pub(crate) fn of(dir: &Path) -> Self {
        let mut volume =
            Self { dir: dir.to_owned(), reserve: None, reserved: 0, total: 0, free: 0 };
        volume.open_reserve();
        volume.measure();
        volume
    }

    /// Opens or creates the reserve unless it is open, and reads its length.
    fn open_reserve(&mut self) {
        if self.reserve.is_none() {
            let mut options = OpenOptions::new();
            let file = options.write(true).create(true).truncate(false).open(self.dir.join(FILE));
            self.reserve = file.ok();
        }

        let metadata = self.reserve.as_ref().and_then(|file| file.metadata().ok());
        self.reserved = metadata.map_or(0, |metadata| metadata.len());
    }

    /// Measures the free space. A volume that does not report its size counts as endless.
    pub(crate) fn measure(&mut self) {
        let (total, free) = space_of(&self.dir).unwrap_or((u64::MAX, u64::MAX));
        self.total = total;
        self.free = free;
    }

    fn whole_reserve(&self) -> u64 {
        (self.total / 8).min(MAX_RESERVE)
    }

    fn margin(&self) -> u64 {
        (self.total / 16).min(MAX_MARGIN)
    }

    /// Free bytes, including those of the reserve.
    pub(crate) fn usable(&self) -> u64 {
        self.free.saturating_add(self.reserved)
    }

    /// Free bytes if the reserve were whole.
    fn spare(&self) -> u64 {
        self.usable().saturating_sub(self.whole_reserve())
    }

    pub(crate) fn is_nearly_full(&self) -> bool {
        self.spare() < self.margin() + NEARLY_FULL
    }

    /// Whether the database can take `bytes` of changes only by reusing the pages of the values
    /// that they replace, and has the room for the commits that free those pages.
    pub(crate) fn needs_reuse(&self, bytes: u64) -> bool {
        (NEARLY_FULL..bytes).contains(&self.spare())
    }

    /// The room for further changes, if those in the journal still need `promised` bytes. The
    /// database and the journal take `used` bytes.
    pub(crate) fn room(&self, promised: u64, used: u64) -> DiskRoom {
        let spare = self.spare().saturating_sub(promised);
        DiskRoom {
            for_clients: spare.saturating_sub(self.margin()) / EXPANSION,
            for_replicas: spare / EXPANSION,
            free: self.spare(),
            used: used + self.reserved,
        }
    }

    pub(crate) fn has_reserve(&self) -> bool {
        self.reserved > 0
    }

    /// Frees enough of the reserve for a commit that adds `bytes`, but at most half of it. Another
    /// program may take what is freed.
    pub(crate) fn release_for(&mut self, bytes: u64) {
        self.measure();

        let lacking = bytes.saturating_add(COMMIT_BYTES).saturating_sub(self.free);
        let released = lacking.min(self.reserved / 2);
        self.shrink(self.reserved - released);
    }

    /// Frees the whole reserve.
    pub(crate) fn release(&mut self) {
        self.shrink(0);
    }

    /// Cuts the reserve to this length, if it is longer.
    fn shrink(&mut self, length: u64) {
        if length >= self.reserved {
            return;
        }

        let Some(file) = &self.reserve else { return };
        if file.set_len(length).is_ok() {
            self.reserved = length;
            self.measure();
        }
    }

    /// Fills the reserve as far as there is space.
    pub(crate) fn refill(&mut self) {
        let wanted = self.whole_reserve().min(self.usable());
        if self.reserved >= wanted {
            return;
        }

        self.open_reserve();
        if let Some(file) = &self.reserve {
            let _ = allocate(file, wanted);
        }

        // The allocation may have failed. The length of the file shows how far it got.
        self.open_reserve();
        self.measure();
    }
}

/// Whether an error means that the volume, or this user's share of it, is full.
pub(super) fn is_full(error: &redb::Error) -> bool {
    use io::ErrorKind::{QuotaExceeded, StorageFull};
    matches!(error, redb::Error::Io(cause) if matches!(cause.kind(), StorageFull | QuotaExceeded))
}
