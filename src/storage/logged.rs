//! The numbers of the messages that a peer has logged, in a text file in its data directory.
//!
//! The file is never synced, and damage is no error, because its loss only repeats lines.

use std::io;

use super::small_file::{Directory, SmallFile};

#[derive(Debug)]
pub(crate) struct LoggedFile(SmallFile);

impl LoggedFile {
    /// The file in this data directory, and its text if it has one.
    pub(crate) fn open(dir: &Directory) -> (Self, Option<String>) {
        let file = SmallFile::new(dir, "logged");
        let text = file.read_bytes(usize::MAX).ok().and_then(|bytes| String::from_utf8(bytes).ok());
        (Self(file), text)
    }

    pub(crate) fn write(&self, text: &str) -> io::Result<()> {
        self.0.replace_unsynced(text)
    }
}
