//! The neighbours of a peer in a network without seeds, stored in a text file in its data
//! directory.
//!
//! A restarted peer dials them, because they may have newer writes than its disk. Otherwise it
//! would serve old data until they dial it, which takes seconds.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use super::UNFINISHED;
use crate::proto::base::address::Addr;

/// Name of the file.
const FILE: &str = "neighbours";
/// Maximum number of neighbours stored. A restarted peer needs only one of them to answer.
const MAX_NEIGHBOURS: usize = 16;
/// Maximum bytes read from the file, enough for `MAX_NEIGHBOURS` addresses.
const MAX_FILE_BYTES: u64 = 4 << 10;

/// The file with the neighbours of one peer.
#[derive(Clone, Debug)]
pub(crate) struct NeighboursFile(PathBuf);

impl NeighboursFile {
    /// The file in this data directory.
    pub fn of(dir: &Path) -> Self {
        Self(dir.join(FILE))
    }

    /// The neighbours that were stored last. A missing or damaged file counts as empty. The peer
    /// then just waits a few seconds for others to dial it.
    pub fn read(&self) -> Vec<Addr> {
        let mut text = String::new();
        let read = File::open(&self.0)
            .and_then(|file| file.take(MAX_FILE_BYTES).read_to_string(&mut text));
        let lines = text.lines().filter(|_| read.is_ok());
        lines.filter_map(|line| line.parse().ok()).take(MAX_NEIGHBOURS).collect()
    }

    /// Stores these neighbours in place of the earlier ones.
    ///
    /// # Errors
    ///
    /// If the file cannot be written.
    pub fn write(&self, neighbours: &[Addr]) -> io::Result<()> {
        let unfinished = self.0.with_extension(UNFINISHED.trim_start_matches('.'));
        let lines: String = neighbours
            .iter()
            .take(MAX_NEIGHBOURS)
            .map(|neighbour| format!("{neighbour}\n"))
            .collect();
        File::create(&unfinished)?.write_all(lines.as_bytes())?;
        fs::rename(&unfinished, &self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_saved_neighbours_are_read_and_damage_is_harmless() {
        let dir = tempfile::tempdir().unwrap();
        let neighbours = NeighboursFile::of(dir.path());
        assert_eq!(neighbours.read(), []);
        let all: Vec<Addr> = (1..40).map(|port| ([127, 0, 0, 1], port).into()).collect();
        neighbours.write(&all[..2]).unwrap();
        neighbours.write(&all[5..]).unwrap();
        assert_eq!(neighbours.read(), all[5..5 + MAX_NEIGHBOURS]);
        fs::write(dir.path().join(FILE), b"\xff127.0.0.1:1\n").unwrap();
        assert_eq!(neighbours.read(), []);
    }
}
