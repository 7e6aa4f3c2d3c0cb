//! The neighbours of a peer in a network without seeds, stored in a text file in its data
//! directory.
//!
//! A restarted peer dials them, because they may have newer writes than its disk. Otherwise it
//! would serve old data until they dial it, which takes seconds.

use std::io;

use super::StorageError;
use super::small_file::{Directory, SmallFile};
use crate::proto::base::address::Addr;

/// Name of the file.
const FILE: &str = "neighbours";
/// Maximum number of neighbours stored. A restarted peer needs only one of them to answer.
const MAX_NEIGHBOURS: usize = 16;

/// The file with the neighbours of one peer.
#[derive(Clone, Debug)]
pub(crate) struct NeighboursFile(SmallFile);

impl NeighboursFile {
    /// The file in this data directory.
    pub fn of(dir: impl Into<Directory>) -> Self {
        Self(SmallFile::new(dir, FILE))
    }

    /// The neighbours that were stored last.
    pub fn read(&self) -> Result<Vec<Addr>, StorageError> {
        let mut neighbours = self.0.read_lines("an address", |line| line.parse().ok())?;
        neighbours.truncate(MAX_NEIGHBOURS);
        Ok(neighbours)
    }

    /// Stores these neighbours in place of the earlier ones.
    ///
    /// # Errors
    ///
    /// If the file cannot be written.
    pub fn write(&self, neighbours: &[Addr]) -> io::Result<()> {
        let lines: String = neighbours
            .iter()
            .take(MAX_NEIGHBOURS)
            .map(|neighbour| format!("{neighbour}\n"))
            .collect();
        self.0.replace(&lines)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_saved_neighbours_are_read() {
        let dir = tempfile::tempdir().unwrap();
        let neighbours = NeighboursFile::of(dir.path());
        assert_eq!(neighbours.read().unwrap(), []);
        let all: Vec<Addr> = (1..40).map(|port| ([127, 0, 0, 1], port).into()).collect();
        neighbours.write(&all[..2]).unwrap();
        neighbours.write(&all[5..]).unwrap();
        assert_eq!(neighbours.read().unwrap(), all[5..5 + MAX_NEIGHBOURS]);
    }
}
