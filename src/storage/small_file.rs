//! The small text files beside the database: how they are read, replaced, and reported as damaged.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::memory::MemoryDisk;
use super::{StorageError, UNFINISHED};
use crate::encoding::decoded;
use crate::os;

/// Maximum bytes of a file: room for ten thousand addresses with their identities.
pub(super) const MAX_BYTES: usize = 1 << 20;

/// A data directory.
#[derive(Clone, Debug)]
pub(crate) enum Directory {
    Path(PathBuf),
    Memory(MemoryDisk),
}

impl From<&Path> for Directory {
    fn from(path: &Path) -> Self {
        Self::Path(path.to_owned())
    }
}

impl From<&Self> for Directory {
    fn from(dir: &Self) -> Self {
        dir.clone()
    }
}

/// A text file in a data directory that is always written whole.
#[derive(Clone, Debug)]
pub(crate) struct SmallFile {
    dir: Directory,
    name: &'static str,
    /// See [`SmallFile::is_in_doubt`]. Clones share it.
    is_in_doubt: Arc<AtomicBool>,
}

impl SmallFile {
    pub(crate) fn new(dir: impl Into<Directory>, name: &'static str) -> Self {
        Self { dir: dir.into(), name, is_in_doubt: Arc::default() }
    }

    /// The path for messages.
    pub(crate) fn path(&self) -> PathBuf {
        match &self.dir {
            Directory::Path(dir) => dir.join(self.name),
            Directory::Memory(_) => self.name.into(),
        }
    }

    /// Reads up to one byte more than `limit`, so that the caller can recognise a file that is too
    /// long.
    pub(crate) fn read_bytes(&self, limit: usize) -> io::Result<Vec<u8>> {
        if let Directory::Memory(disk) = &self.dir {
            return Ok(disk.read(self.name).ok_or(io::ErrorKind::NotFound)?.into_bytes());
        }

        let mut bytes = Vec::new();
        let file = decoded(File::open(self.path())?);
        file.take((limit as u64).saturating_add(1)).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// Whether a replacement has failed so late that the file may have its content. Until the next
    /// one succeeds, no write may be skipped because the content seems unchanged.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.is_in_doubt.load(Ordering::Relaxed)
    }

    /// Reads the file with `parse`, whose error describes the damage. None if there is no file.
    pub(crate) fn read<T>(
        &self,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> Result<Option<T>, StorageError> {
        let file = self.path();
        let bytes = match self.read_bytes(MAX_BYTES) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(source) => return Err(StorageError::Disk { file, source }),
        };

        match text_of(&bytes).and_then(parse) {
            Ok(parsed) => Ok(Some(parsed)),
            Err(what) => Err(StorageError::Damaged { file, what }),
        }
    }

    /// Reads one item from each line with `parse`. A missing file has no items. An incomplete last
    /// line that does not parse is left out: earlier releases did not write these files atomically.
    /// Any other bad line is an error, which says what was `expected`.
    pub(crate) fn read_lines<T>(
        &self,
        expected: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Result<Vec<T>, StorageError> {
        let items = self.read(|text| {
            let mut items = Vec::new();
            for (number, line) in (1..).zip(text.split_inclusive('\n')) {
                let is_blank = line.trim().is_empty();
                let is_incomplete = !line.ends_with('\n');
                match parse(line.trim()) {
                    Some(item) => items.push(item),
                    None if is_blank || is_incomplete => {}
                    None => return Err(format!("line {number} is not {expected}")),
                }
            }
            Ok(items)
        })?;

        Ok(items.unwrap_or_default())
    }

    /// Replaces the content. After a crash or a power cut the file has the old or the new content,
    /// and the new one once this has returned.
    pub(crate) fn replace(&self, text: &str) -> io::Result<()> {
        self.write(text, true)
    }

    /// Replaces the content without waiting for the disk. A power cut may leave any part of it.
    pub(crate) fn replace_unsynced(&self, text: &str) -> io::Result<()> {
        self.write(text, false)
    }

    /// Replaces the content of the file atomically. If it `syncs`, the new content is on disk when
    /// this returns.
    fn write(&self, text: &str, syncs: bool) -> io::Result<()> {
        let dir = match &self.dir {
            Directory::Path(dir) => dir,
            Directory::Memory(disk) => {
                disk.write(self.name, text);
                return Ok(());
            }
        };

        // The text goes to a temporary file first, so that a crash cannot leave a part of it under
        // the real name.
        let unfinished = dir.join(format!("{}{UNFINISHED}", self.name));
        let mut file = File::create(&unfinished)?;
        file.write_all(text.as_bytes())?;
        if syncs {
            file.sync_all()?;
        }
        drop(file);

        // After an error from here on, the file may have the new content although the caller gets
        // that error. The flag then stays set, so that the caller's next write is not skipped.
        self.is_in_doubt.store(true, Ordering::Relaxed);
        fs::rename(&unfinished, self.path())?;
        if syncs {
            os::sync_dir(dir)?;
        }
        self.is_in_doubt.store(false, Ordering::Relaxed);
        Ok(())
    }
}

/// The text in the bytes of a small file. The error describes the damage.
fn text_of(bytes: &[u8]) -> Result<&str, String> {
    if bytes.len() > MAX_BYTES {
        return Err("it is too long".to_owned());
    }

    str::from_utf8(bytes).map_err(|_| "it is no text".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_torn_last_line_is_left_out_and_other_damage_is_an_error_that_names_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = SmallFile::new(dir.path(), "numbers");
        let read = || file.read_lines("a number", |line| line.parse::<i8>().ok());
        assert!(read().unwrap().is_empty());
        file.replace("1\n\n2\r\n-").unwrap();
        assert_eq!(read().unwrap(), [1, 2]);
        let long = vec![b'\n'; MAX_BYTES + 1];
        for (bytes, what) in
            [(&b"1\n-\n2\n"[..], "line 2"), (b"\xff\n", "no text"), (&long, "too long")]
        {
            fs::write(dir.path().join("numbers"), bytes).unwrap();
            let error = read().unwrap_err().to_string();
            assert!(error.contains("numbers is damaged") && error.contains(what), "{error}");
        }
    }
}
