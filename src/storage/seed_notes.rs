//! What a node keeps about its seeds, in a JSON file in its data directory.

use std::io;

use super::small_file::{Directory, MAX_BYTES, SmallFile};
use super::{StorageError, addresses, lineage};
use crate::os;
use crate::proto::machine::network::notes::SeedNotes;

/// Name of the file.
const FILE: &str = "seeds.json";

/// The file with the notes of one node.
#[derive(Debug)]
pub(crate) struct SeedNotesFile {
    file: SmallFile,
    /// The text that was read or stored last. The notes also hold identities, which this file
    /// lacks. So a caller cannot tell from the notes whether the text has changed.
    text: String,
}

impl SeedNotesFile {
    /// Reads the file in this data directory, if there is one.
    pub(crate) fn open(
        dir: impl Into<Directory>,
    ) -> Result<(Self, Option<SeedNotes>), StorageError> {
        let file = SmallFile::new(dir, FILE);
        let stored = file.read(|text| Ok((text.to_owned(), parse(text)?)))?;
        let (text, notes) = stored.unwrap_or_default();
        Ok((Self { file, text }, notes))
    }

    /// Stores these notes, and returns once they are on disk. The notes about thousands of seeds
    /// are not stored, because the file would be too long to be read again.
    pub(crate) fn keep(&mut self, notes: &SeedNotes) -> io::Result<()> {
        let text = serde_json::to_string(notes)? + "\n";

        let may_differ = text != self.text || self.file.is_in_doubt();
        if may_differ && text.len() <= MAX_BYTES {
            self.file.replace(&text)?;
            self.text = text;
        }
        Ok(())
    }
}

/// The error for a data directory whose store is of another network. `difference` describes that
/// network. The files that name it are the only obstacle, so deleting them adopts the data.
pub(crate) fn foreign_data(dir: &Directory, difference: &str) -> String {
    let paths =
        [FILE, lineage::FILE, addresses::NEIGHBOURS].map(|name| SmallFile::new(dir, name).path());
    let files: Vec<_> =
        paths.into_iter().filter(|file| file.ends_with(FILE) || file.exists()).collect();
    format!(
        "the data directory has the store of another network, {difference}; start with an empty directory, \
         or adopt its keys into this network: {}",
        os::remove_command(&files)
    )
}

/// The notes in the text of the file. An empty file counts as a missing one.
fn parse(text: &str) -> Result<Option<SeedNotes>, String> {
    if text.trim().is_empty() {
        return Ok(None);
    }
    serde_json::from_str(text).map(Some).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::proto::base::address::Addr;
    use crate::proto::machine::network::Network;

    #[test]
    fn notes_outlast_a_restart_and_an_empty_file_counts_as_missing() {
        let dir = tempfile::tempdir().unwrap();
        let read = || SeedNotesFile::open(dir.path()).map(|(_, notes)| notes);
        let seeds = ["one.test:5000", "[::1]:5000"].map(|seed| Addr::listed(seed).unwrap());
        let mut network = Network::new("test", seeds);
        network.follow(vec![network.list().clone()]);
        network.add_reached(seeds[0], ([10, 0, 0, 1], 5000).into());
        SeedNotesFile::open(dir.path()).unwrap().0.keep(&network.notes()).unwrap();
        assert_eq!(read().unwrap(), Some(network.notes()));
        fs::write(dir.path().join("seeds.json"), "").unwrap();
        assert_eq!(read().unwrap(), None);
        fs::write(dir.path().join("seeds.json"), "{").unwrap();
        assert!(read().unwrap_err().to_string().contains("seeds.json is damaged"));
    }
}
