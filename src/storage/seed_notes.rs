//! What a node keeps about its seeds, in a JSON file in its data directory.

use std::io;
use std::path::Path;

use super::StorageError;
use super::small_file::{MAX_BYTES, SmallFile};
use crate::proto::machine::network::notes::SeedNotes;

/// The file with the notes of one node.
#[derive(Debug)]
pub(crate) struct SeedNotesFile {
    file: SmallFile,
    /// The text that was read or stored last.
    text: String,
}

impl SeedNotesFile {
    /// Reads the file in this data directory, if there is one.
    pub fn open(dir: &Path) -> Result<(Self, Option<SeedNotes>), StorageError> {
        let file = SmallFile::new(dir, "seeds.json");
        let parse = |text: &str| {
            let notes = serde_json::from_str(text).map_err(|error| error.to_string())?;
            Ok((text.to_owned(), notes))
        };
        let (text, notes) = file.read(parse)?.unzip();
        Ok((Self { file, text: text.unwrap_or_default() }, notes))
    }

    /// Stores these notes, and returns once they are on disk. Those of thousands of seeds are not stored,
    /// because they could not be read again.
    pub fn keep(&mut self, notes: &SeedNotes) -> io::Result<()> {
        let text = serde_json::to_string(notes)? + "\n";
        if (text != self.text || self.file.is_in_doubt()) && text.len() <= MAX_BYTES {
            self.file.replace(&text)?;
            self.text = text;
        }
        Ok(())
    }
}
