//! The lineage of a peer without seeds, in a text file in its data directory. That is the foundings
//! and the members that the peer remembers.

use std::io;

use super::StorageError;
use super::small_file::{Directory, SmallFile};
use crate::proto::base::address::Addr;
use crate::proto::peer::PeerMachine;

/// Name of the file.
pub(super) const FILE: &str = "lineage";

/// The file with the lineage of one peer.
#[derive(Debug)]
pub(crate) struct LineageFile(SmallFile);

impl LineageFile {
    /// Reads the file in this data directory, if there is one. A damaged file is an error, because
    /// the peer would otherwise join the first network that it reaches.
    pub(crate) fn open(dir: impl Into<Directory>) -> Result<(Self, String), StorageError> {
        let file = SmallFile::new(dir, FILE);
        let text =
            file.read(|text| PeerMachine::members_in_lineage(text).map(|_| text.to_owned()))?;
        Ok((Self(file), text.unwrap_or_default()))
    }

    /// The present and former members that the peer of this directory has known, and its own
    /// address.
    pub(crate) fn members(dir: impl Into<Directory>) -> Result<Vec<Addr>, StorageError> {
        Ok(SmallFile::new(dir, FILE).read(PeerMachine::members_in_lineage)?.unwrap_or_default())
    }

    /// Stores this text, and returns once it is on disk.
    pub(crate) fn write(&self, text: &str) -> io::Result<()> {
        self.0.replace(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_file_is_an_error_that_names_it() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(FILE), "founded 127.0.0.1:1 5\n\0\0\0").unwrap();
        let error = LineageFile::open(dir.path()).unwrap_err().to_string();
        assert!(error.contains("lineage is damaged") && error.contains("line 2"), "{error}");
    }
}
