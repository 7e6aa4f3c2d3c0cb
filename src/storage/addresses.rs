//! The text files in a data directory that list the addresses of peers.

use std::io;

use super::StorageError;
use super::small_file::{Directory, SmallFile};
use crate::proto::base::address::Addr;
use crate::proto::message::data_disks::MAX_DISKS;

/// Name of the file of [`AddressesFile::neighbours`].
pub(super) const NEIGHBOURS: &str = "neighbours";
/// Maximum number of addresses in a file. Any one of them serves its purpose.
const MAX_ADDRESSES: usize = MAX_DISKS;

/// A file with one address a line.
#[derive(Clone, Debug)]
pub(crate) struct AddressesFile(SmallFile);

impl AddressesFile {
    /// The neighbours of a peer without seeds. It dials them after a restart, because they may have
    /// newer writes than its disk. Otherwise it would serve old data until they dial it.
    pub(crate) fn neighbours(dir: impl Into<Directory>) -> Self {
        Self(SmallFile::new(dir, NEIGHBOURS))
    }

    /// A seed's list of the members that have the data on their disks.
    pub(crate) fn data_disks(dir: impl Into<Directory>) -> Self {
        Self(SmallFile::new(dir, "data-disks"))
    }

    /// The addresses that were stored last.
    pub(crate) fn read(&self) -> Result<Vec<Addr>, StorageError> {
        let mut addresses = self.0.read_lines("an address", |line| line.parse().ok())?;
        addresses.truncate(MAX_ADDRESSES);
        Ok(addresses)
    }

    /// Stores these addresses in place of the earlier ones.
    pub(crate) fn write(&self, addresses: &[Addr]) -> io::Result<()> {
        let lines: String =
            addresses.iter().take(MAX_ADDRESSES).map(|address| format!("{address}\n")).collect();
        self.0.replace(&lines)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_saved_neighbours_are_read() {
        let dir = tempfile::tempdir().unwrap();
        let neighbours = AddressesFile::neighbours(dir.path());
        assert_eq!(neighbours.read().unwrap(), []);
        let all: Vec<Addr> = (1..40).map(|port| ([127, 0, 0, 1], port).into()).collect();
        neighbours.write(&all[..2]).unwrap();
        neighbours.write(&all[5..]).unwrap();
        assert_eq!(neighbours.read().unwrap(), all[5..5 + MAX_ADDRESSES]);
    }
}
