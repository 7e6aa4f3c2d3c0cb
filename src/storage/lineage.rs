//! The lineage of a peer without seeds, in a text file in its data directory.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use super::replace_durably;

/// Name of the file.
const FILE: &str = "lineage";
/// Maximum bytes read from the file, enough for the longest lineage.
const MAX_FILE_BYTES: u64 = 512 << 10;

/// The file with the lineage of one peer.
#[derive(Clone, Debug)]
pub(crate) struct LineageFile {
    dir: PathBuf,
    text: String,
}

impl LineageFile {
    /// Reads the file in this data directory. A missing or unreadable file counts as empty, and the
    /// peer then joins the first network that it reaches.
    pub fn open(dir: &Path) -> Self {
        let file = File::open(dir.join(FILE));
        let text = file.and_then(|file| io::read_to_string(file.take(MAX_FILE_BYTES)));
        Self { dir: dir.to_owned(), text: text.unwrap_or_default() }
    }

    /// The text that is on disk.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Stores this text, and returns once it is on disk.
    pub fn replaced(self, text: String) -> io::Result<Self> {
        replace_durably(&self.dir, FILE, text.as_bytes())?;
        Ok(Self { text, ..self })
    }
}
