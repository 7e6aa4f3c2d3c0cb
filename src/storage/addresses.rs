//! The text files in a data directory that list the addresses of peers.

use std::io;

use super::StorageError;
use super::small_file::{Directory, SmallFile};
use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;
use crate::proto::message::data_disks::{ListedDisk, MAX_DISKS};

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

/// A seed's list of the members that have keys on their disks. A line has an address, and if all
/// its keys expire, that time in Unix milliseconds.
#[derive(Debug)]
pub(crate) struct DataDisksFile(SmallFile);

impl DataDisksFile {
    pub(crate) fn new(dir: impl Into<Directory>) -> Self {
        Self(SmallFile::new(dir, "data-disks"))
    }

    pub(crate) fn read(&self) -> Result<Vec<ListedDisk>, StorageError> {
        let mut disks = self.0.read_lines("an address", |line| {
            let mut words = line.split(' ');
            let member = words.next()?.parse().ok()?;
            let until = words.next().map(str::parse).transpose().ok()?;
            Some(ListedDisk { member, until: until.map(Time::from_millis) })
        })?;
        disks.truncate(MAX_DISKS);
        Ok(disks)
    }

    pub(crate) fn write(&self, disks: &[ListedDisk]) -> io::Result<()> {
        let lines = disks.iter().map(|ListedDisk { member, until }| match until {
            Some(until) => format!("{member} {}\n", until.millis()),
            None => format!("{member}\n"),
        });
        self.0.replace(&lines.collect::<String>())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_disks_are_read_with_and_without_a_deadline() {
        let dir = tempfile::tempdir().unwrap();
        let text = "10.0.0.7:6000\n[::1]:6000 1795206851000\n";
        std::fs::write(dir.path().join("data-disks"), text).unwrap();

        let file = DataDisksFile::new(dir.path());
        let disks = file.read().unwrap();
        let deadlines: Vec<_> = disks.iter().map(|disk| disk.until).collect();
        assert_eq!(deadlines, [None, Some(Time::from_millis(1_795_206_851_000))]);

        file.write(&disks).unwrap();
        assert_eq!(std::fs::read_to_string(dir.path().join("data-disks")).unwrap(), text);
    }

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
