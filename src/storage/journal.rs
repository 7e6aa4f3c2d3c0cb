//! A write-ahead journal for a database.
//!
//! A database commit writes many pages and syncs several times. The journal appends one record and
//! syncs once. Later, a checkpoint applies many records to the database in one commit, and stores
//! the last record's number. After a crash, the records beyond that number are replayed.
//!
//! After a checkpoint, the journal is overwritten from the start. The file keeps its length, which
//! makes syncing faster. Records are numbered consecutively, so a break in the sequence marks the
//! end of the new ones.

use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};

/// Size in bytes of a record header: the length, the record number, and a checksum over the number
/// and content.
const HEADER: usize = 4 + 8 + CHECKSUM;
const CHECKSUM: usize = 8;

/// An open journal.
#[derive(Debug)]
pub(super) struct Journal {
    file: File,
    path: PathBuf,
    /// Bytes up to the end of the last record.
    length: u64,
    /// Number of the last record.
    last: u64,
}

impl Journal {
    /// Opens the journal, creating it if needed. Returns the records after number `known`, the last
    /// one that the database contains.
    pub fn open(path: &Path, known: u64) -> io::Result<(Self, Vec<Vec<u8>>)> {
        let is_new = !path.try_exists()?;
        let mut options = OpenOptions::new();
        let mut file = options.read(true).write(true).create(true).truncate(false).open(path)?;
        if let Some(dir) = path.parent().filter(|_| is_new) {
            // The name of a new file is durable only once its directory is synced.
            File::open(dir)?.sync_all()?;
        }
        let mut content = Vec::new();
        file.read_to_end(&mut content)?;
        let (mut records, mut first, mut last) = (Vec::new(), None, None);
        let mut rest = &content[..];
        while let Some((number, record, next)) = take(rest) {
            // A break in the numbering marks a stale record from before the last rewind.
            if last.is_some_and(|last| number != last + 1) {
                break;
            }
            first.get_or_insert(number);
            last = Some(number);
            if number > known {
                records.push(record.to_vec());
            }
            rest = next;
        }
        if first.is_some_and(|first| first > known + 1) {
            let what = "it begins after the end of the database, which seems to be an older copy";
            return Err(io::Error::new(io::ErrorKind::InvalidData, what));
        }
        let last = last.unwrap_or_default().max(known);
        Ok((Self { file, path: path.to_owned(), length: 0, last }, records))
    }

    /// Number of the last record.
    pub fn last(&self) -> u64 {
        self.last
    }

    /// Bytes that the records take.
    pub fn length(&self) -> u64 {
        self.length
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Appends a record, and waits until it is on disk.
    pub fn append(&mut self, record: &[u8]) -> io::Result<()> {
        let number = self.last + 1;
        let length = u32::try_from(record.len()).map_err(io::Error::other)?;
        let mut bytes = Vec::with_capacity(HEADER + record.len());
        bytes.extend(length.to_le_bytes());
        bytes.extend(number.to_le_bytes());
        bytes.extend(checksum(number, record));
        bytes.extend(record);
        self.file.write_all_at(&bytes, self.length)?;
        self.file.sync_data()?;
        (self.last, self.length) = (number, self.length + bytes.len() as u64);
        Ok(())
    }

    /// Makes the next append overwrite the old records. They must already be in the database.
    pub fn rewind(&mut self) {
        self.length = 0;
    }

    /// Removes all records. They must already be in the database.
    pub fn clear(&mut self) -> io::Result<()> {
        self.rewind();
        self.file.set_len(0)
    }
}

/// Parses the first record into its number, its content and the remaining bytes. None if there is
/// no intact record, as after a crash in mid-write.
fn take(bytes: &[u8]) -> Option<(u64, &[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    let (number, rest) = rest.split_first_chunk()?;
    let (sum, rest) = rest.split_first_chunk::<CHECKSUM>()?;
    let number = u64::from_le_bytes(*number);
    let (record, rest) =
        rest.split_at_checked(usize::try_from(u32::from_le_bytes(*length)).ok()?)?;
    (*sum == checksum(number, record)).then_some((number, record, rest))
}

fn checksum(number: u64, record: &[u8]) -> [u8; CHECKSUM] {
    let hash = Sha256::new().chain_update(number.to_le_bytes()).chain_update(record).finalize();
    let mut sum = [0; CHECKSUM];
    sum.iter_mut().zip(hash).for_each(|(byte, of)| *byte = of);
    sum
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn read(path: &Path, known: u64) -> Vec<String> {
        let (_, records) = Journal::open(path, known).unwrap();
        records.into_iter().map(|record| String::from_utf8(record).unwrap()).collect()
    }

    #[test]
    fn records_come_back_up_to_the_last_whole_one() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("journal");
        let (mut journal, records) = Journal::open(&path, 0).unwrap();
        assert!(records.is_empty());
        for record in ["one", "", "three"] {
            journal.append(record.as_bytes()).unwrap();
        }
        assert_eq!(read(&path, 0), ["one", "", "three"]);
        assert_eq!(read(&path, 2), ["three"], "the database has the others");
        let whole = fs::read(&path).unwrap();
        for length in 0..whole.len() {
            fs::write(&path, &whole[..length]).unwrap();
            let found = read(&path, 0);
            assert!(
                found.len() < 3
                    && ["one", "", "three"]
                        .starts_with(&found.iter().map(|it| &**it).collect::<Vec<_>>()),
                "{found:?}"
            );
        }
    }

    #[test]
    fn a_journal_that_begins_anew_keeps_no_record_of_the_last_round() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("journal");
        let (mut journal, _) = Journal::open(&path, 0).unwrap();
        ["a", "b", "c"].iter().for_each(|it| journal.append(it.as_bytes()).unwrap());
        journal.rewind();
        assert_eq!(read(&path, 3), [""; 0]);
        journal.append(b"d").unwrap();
        assert_eq!(read(&path, 3), ["d"]);
        let error = Journal::open(&path, 1).unwrap_err();
        assert!(error.to_string().contains("older copy"), "{error}");
        journal.rewind();
        journal.clear().unwrap();
        assert_eq!(read(&path, 1), [""; 0]);
    }
}
