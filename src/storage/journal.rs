//! A write-ahead journal for a database.
//!
//! A database commit writes many pages and syncs several times. The journal appends one record and
//! syncs once. Later, a checkpoint applies many records to the database, and stores the last
//! record's number. After a crash, the records beyond that number are replayed.
//!
//! After a checkpoint, the journal is overwritten from the start. The file keeps its length, which
//! makes syncing faster. Records are numbered consecutively, so a break in the sequence marks the
//! end of the new ones.
//!
//! A crash can tear only the last record, which was not confirmed. A mark with the next number
//! follows each record once it is synced. So an intact record or mark behind a bad record proves
//! damage.
//!
//! The journal begins with an *epoch*, a random number that the database has too. Each start takes a
//! new one, so no other database and no backup of this one matches. Format 4 has no epoch.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};

use crate::os::{sync_dir, write_all_at};

/// The first bytes of a journal with an epoch. As the length of a record, they would exceed any
/// file of format 4.
const MAGIC: [u8; 8] = *b"\xffrm\xffjrnl";
/// Size in bytes of `MAGIC` and the epoch.
const FILE_HEADER: usize = 16;
/// Size in bytes of a record header: the length, the record number, and a checksum over the epoch,
/// the number and the content.
const HEADER: usize = 4 + 8 + CHECKSUM;
const CHECKSUM: usize = 8;
/// The length in the header of a mark, which has no content.
const MARK: u32 = u32::MAX;
/// Largest gap in record numbers that the search behind a bad record considers. It spares the
/// checksum at nearly all offsets.
const MAX_GAP: u64 = 1 << 32;

/// The number of a record, its content, and the bytes behind it. A mark has no content.
type Taken<'a> = (u64, Option<&'a [u8]>, &'a [u8]);

/// An open journal.
#[derive(Debug)]
pub(super) struct Journal {
    file: File,
    path: PathBuf,
    epoch: Option<u64>,
    /// Whether the file begins with the header of `epoch`.
    has_header: bool,
    /// Bytes of the records.
    length: u64,
    /// Number of the last record.
    last: u64,
}

/// The place of a record's content in the file.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Span {
    offset: u64,
    length: usize,
}

impl Span {
    /// The record's content within that of the whole file.
    pub fn within(self, file: &[u8]) -> &[u8] {
        let rest = usize::try_from(self.offset).ok().and_then(|offset| file.get(offset..));
        rest.and_then(|rest| rest.get(..self.length)).unwrap_or_default()
    }
}

/// The content of a journal.
#[derive(Debug, Default)]
pub(super) struct Replay {
    /// The whole file, and the records in it that the database lacks.
    pub content: Vec<u8>,
    pub records: Vec<Span>,
    /// Whether the journal has an epoch, but ends neither with its header nor with a mark.
    pub is_cut: bool,
}

impl Journal {
    /// Opens the journal of a database with this epoch, creating it if needed. `known` is the number
    /// of the last record that the database contains.
    ///
    /// # Errors
    ///
    /// `InvalidData` if the journal is damaged or belongs to another database. It is not changed.
    pub fn open(path: &Path, epoch: Option<u64>, known: u64) -> io::Result<(Self, Replay)> {
        let is_new = !path.try_exists()?;
        let mut options = OpenOptions::new();
        let mut file = options.read(true).write(true).create(true).truncate(false).open(path)?;
        if let Some(dir) = path.parent()
            && is_new
        {
            // The name of a new file is durable only once its directory is synced.
            sync_dir(dir)?;
        }
        let mut content = Vec::new();
        file.read_to_end(&mut content)?;
        let header = header_of(epoch);
        let has_header = content.starts_with(&header);
        let is_foreign = !has_header || epoch.is_none() && content.starts_with(&MAGIC);
        if is_foreign && content.len() > FILE_HEADER {
            return Err(invalid("it belongs to another database, or to a newer copy of this one"));
        }
        let body = if is_foreign { &[] } else { content.get(header.len()..).unwrap_or_default() };
        let mut journal =
            Self { file, path: path.to_owned(), epoch, has_header, length: 0, last: known };
        let mut replay = journal.read(body)?;
        replay.is_cut = epoch.is_some() && (replay.is_cut || content.len() < FILE_HEADER);
        replay.content = content;
        Ok((journal, replay))
    }

    /// Reads the records, and continues after the last one that the database lacks.
    fn read(&mut self, body: &[u8]) -> io::Result<Replay> {
        let (mut records, mut rest, mut previous) = (Vec::new(), body, None);
        while let Some((number, Some(record), next)) = self.take(rest) {
            // A break in the numbering marks a stale record from before the last rewind.
            if previous.is_some_and(|previous| number.checked_sub(1) != Some(previous)) {
                break;
            }
            if number.saturating_sub(1) > self.last {
                return Err(invalid("it begins after the end of the database, an older copy"));
            }
            (previous, rest) = (Some(number), next);
            if number > self.last {
                (self.last, self.length) = (number, (body.len() - rest.len()) as u64);
                records.push(self.last_place(record.len()));
            }
        }
        let missing = self.last.saturating_add(1);
        if (0..rest.len()).any(|at| rest.get(at..).is_some_and(|later| self.proves(later, missing)))
        {
            let at = header_of(self.epoch).len() + body.len() - rest.len();
            return Err(invalid(&format!(
                "the record at byte {at} is bad, and intact ones behind it show that it was confirmed"
            )));
        }
        let is_cut = !body.is_empty() && !matches!(self.take(rest), Some((_, None, _)));
        Ok(Replay { content: Vec::new(), records, is_cut })
    }

    /// Whether these bytes begin with something that was written after record `missing` was whole.
    fn proves(&self, bytes: &[u8], missing: u64) -> bool {
        let number = bytes.get(4..).and_then(<[u8]>::first_chunk).copied().map(u64::from_le_bytes);
        number.and_then(|number| number.checked_sub(missing)).is_some_and(|gap| gap < MAX_GAP)
            && self
                .take(bytes)
                .is_some_and(|(number, entry, _)| entry.is_some() || number > missing)
    }

    /// Parses the first record or mark. None if it is not intact, as after a crash in mid-write.
    fn take<'a>(&self, bytes: &'a [u8]) -> Option<Taken<'a>> {
        let (length, rest) = bytes.split_first_chunk()?;
        let (number, rest) = rest.split_first_chunk()?;
        let (sum, rest) = rest.split_first_chunk::<CHECKSUM>()?;
        let number = u64::from_le_bytes(*number);
        let (record, rest) = match u32::from_le_bytes(*length) {
            MARK => (None, rest),
            length => {
                let (record, rest) = rest.split_at_checked(usize::try_from(length).ok()?)?;
                (Some(record), rest)
            }
        };
        (*sum == self.checksum(number, record)).then_some((number, record, rest))
    }

    fn encode(&self, number: u64, record: Option<&[u8]>) -> io::Result<Vec<u8>> {
        let length = record.map_or(Ok(MARK), |record| u32::try_from(record.len()));
        let mut bytes = Vec::with_capacity(HEADER + record.map_or(0, <[u8]>::len));
        bytes.extend(length.map_err(io::Error::other)?.to_le_bytes());
        bytes.extend(number.to_le_bytes());
        bytes.extend(self.checksum(number, record));
        bytes.extend(record.unwrap_or_default());
        Ok(bytes)
    }

    fn checksum(&self, number: u64, record: Option<&[u8]>) -> [u8; CHECKSUM] {
        // Clients do not know the epoch, so no key or value can look like a record.
        let hash = Sha256::new().chain_update(header_of(self.epoch));
        let hash = hash.chain_update(number.to_le_bytes()).chain_update(record.unwrap_or(&MAGIC));
        let mut sum = [0; CHECKSUM];
        sum.iter_mut().zip(hash.finalize()).for_each(|(byte, of)| *byte = of);
        sum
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

    fn start(&self) -> u64 {
        if self.epoch.is_some() { FILE_HEADER as u64 } else { 0 }
    }

    /// The place of the last record, whose content has this length.
    pub fn last_place(&self, length: usize) -> Span {
        Span { offset: (self.start() + self.length).saturating_sub(length as u64), length }
    }

    /// Reads a record again. The journal must not have been rewound since.
    pub fn read_at(&mut self, place: Span) -> io::Result<Vec<u8>> {
        let mut record = vec![0; place.length];
        self.file.seek(SeekFrom::Start(place.offset))?;
        self.file.read_exact(&mut record)?;
        Ok(record)
    }

    /// Appends a record, and waits until it is on disk.
    pub fn append(&mut self, record: &[u8]) -> io::Result<()> {
        self.write_header()?;
        let number = self.last + 1;
        let bytes = self.encode(number, Some(record))?;
        write_all_at(&self.file, &bytes, self.start() + self.length)?;
        self.file.sync_data()?;
        (self.last, self.length) = (number, self.length + bytes.len() as u64);
        // The mark is not synced, and the next record overwrites it. Without it nothing is lost, but
        // damage of this record looks like a crash.
        let _ =
            write_all_at(&self.file, &self.encode(number + 1, None)?, self.start() + self.length);
        Ok(())
    }

    fn write_header(&mut self) -> io::Result<()> {
        if !self.has_header {
            write_all_at(&self.file, &header_of(self.epoch), 0)?;
            self.file.sync_data()?;
            self.has_header = true;
        }
        Ok(())
    }

    /// Makes the next append overwrite the old records. They must already be in the database.
    pub fn rewind(&mut self) {
        self.length = 0;
    }

    /// Removes all records. They must already be in the database.
    pub fn clear(&mut self) -> io::Result<()> {
        self.rewind();
        let length = if self.has_header { self.start() } else { 0 };
        // Setting the same length would still make the system write the file's times.
        if self.file.metadata()?.len() == length { Ok(()) } else { self.file.set_len(length) }
    }

    /// Removes all records durably, so that the database may take another epoch.
    pub fn end_epoch(&mut self) -> io::Result<()> {
        self.clear()?;
        self.file.sync_data()
    }

    /// Continues with the epoch that the database has taken after `end_epoch`.
    pub fn begin_epoch(&mut self, epoch: Option<u64>) -> io::Result<()> {
        (self.epoch, self.has_header) = (epoch, epoch.is_none());
        self.write_header()?;
        self.clear()
    }
}

fn header_of(epoch: Option<u64>) -> Vec<u8> {
    epoch.map(|epoch| [MAGIC, epoch.to_le_bytes()].concat()).unwrap_or_default()
}

fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const EPOCH: Option<u64> = Some(7);
    const RECORDS: [&str; 3] = ["one", "", "three"];

    fn read(path: &Path, epoch: Option<u64>, known: u64) -> io::Result<Vec<String>> {
        let (_, replay) = Journal::open(path, epoch, known)?;
        Ok(replay
            .records
            .iter()
            .map(|it| String::from_utf8_lossy(it.within(&replay.content)).into())
            .collect())
    }

    fn written(epoch: Option<u64>) -> (tempfile::TempDir, PathBuf, Journal) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("journal");
        let (mut journal, replay) = Journal::open(&path, epoch, 0).unwrap();
        assert!(replay.records.is_empty());
        RECORDS.iter().for_each(|record| journal.append(record.as_bytes()).unwrap());
        (dir, path, journal)
    }

    #[test]
    fn records_are_replayed_up_to_the_last_complete_one() {
        let (_dir, path, _) = written(EPOCH);
        assert_eq!(read(&path, EPOCH, 0).unwrap(), RECORDS);
        assert!(!Journal::open(&path, EPOCH, 0).unwrap().1.is_cut);
        assert_eq!(read(&path, EPOCH, 2).unwrap(), ["three"], "the database has the others");
        let whole = fs::read(&path).unwrap();
        for length in 0..whole.len() - HEADER {
            fs::write(&path, &whole[..length]).unwrap();
            let found = read(&path, EPOCH, 0).unwrap();
            assert!(found.len() < 3 && found == RECORDS[..found.len()], "{found:?}");
            let is_cut = Journal::open(&path, EPOCH, 0).unwrap().1.is_cut;
            assert_eq!(is_cut, length != FILE_HEADER, "{length} bytes");
        }
    }

    #[test]
    fn no_changed_bit_loses_a_record_unnoticed() {
        for epoch in [EPOCH, None] {
            let (_dir, path, _) = written(epoch);
            let whole = fs::read(&path).unwrap();
            for bit in 0..8 * whole.len() {
                let mut changed = whole.clone();
                changed[bit / 8] ^= 1 << (bit % 8);
                fs::write(&path, &changed).unwrap();
                match read(&path, epoch, 0) {
                    Ok(found) => assert_eq!(found, RECORDS, "bit {bit}"),
                    Err(error) => assert_eq!(error.kind(), io::ErrorKind::InvalidData),
                }
                assert_eq!(fs::read(&path).unwrap(), changed);
            }
        }
    }

    #[test]
    fn records_are_replayed_only_in_their_epoch() {
        for (own, other) in [(EPOCH, Some(8)), (EPOCH, None), (None, EPOCH)] {
            let (_dir, path, mut journal) = written(own);
            let error = read(&path, other, 0).unwrap_err();
            assert!(error.to_string().contains("another database"), "{error}");
            journal.end_epoch().unwrap();
            assert_eq!(read(&path, other, 0).unwrap(), [""; 0]);
        }
    }

    #[test]
    fn a_reopened_journal_continues_after_its_last_record() {
        let (_dir, path, _) = written(EPOCH);
        Journal::open(&path, EPOCH, 1).unwrap().0.append(b"four").unwrap();
        assert_eq!(read(&path, EPOCH, 1).unwrap(), ["", "three", "four"]);
    }

    #[test]
    fn a_reset_journal_keeps_no_earlier_record() {
        let (_dir, path, mut journal) = written(EPOCH);
        journal.rewind();
        assert_eq!(read(&path, EPOCH, 3).unwrap(), [""; 0]);
        journal.append(b"d").unwrap();
        assert_eq!(read(&path, EPOCH, 3).unwrap(), ["d"]);
        let error = read(&path, EPOCH, 1).unwrap_err();
        assert!(error.to_string().contains("older copy"), "{error}");
        journal.clear().unwrap();
        assert_eq!(read(&path, EPOCH, 1).unwrap(), [""; 0]);
    }
}
