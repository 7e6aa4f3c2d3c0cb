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
//! A crash can tear only the last record, which was not confirmed. A mark, which is a header with
//! the next number and no content, follows each record once it is synced. So an intact record or
//! mark behind a bad record proves damage.
//!
//! The journal begins with an [epoch](Journal::epoch), which ties it to its database.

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

/// An intact record or mark at the start of some bytes.
struct Parsed<'a> {
    number: u64,
    /// None for a mark.
    content: Option<&'a [u8]>,
    /// The bytes behind it.
    rest: &'a [u8],
}

/// An open journal.
#[derive(Debug)]
pub(super) struct Journal {
    file: File,
    path: PathBuf,
    /// The *epoch*: a random number that the database has too. Each start takes a new one, so no
    /// other database and no backup of this one matches. Format 4 has no epoch.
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
    pub(crate) fn within(self, file: &[u8]) -> &[u8] {
        let rest = usize::try_from(self.offset).ok().and_then(|offset| file.get(offset..));
        rest.and_then(|rest| rest.get(..self.length)).unwrap_or_default()
    }
}

/// The content of a journal.
#[derive(Debug, Default)]
pub(super) struct Replay {
    /// The whole file.
    pub content: Vec<u8>,
    /// The records in it that the database lacks.
    pub records: Vec<Span>,
    /// Whether the journal has an epoch, but ends neither with its header nor with a mark.
    pub is_cut: bool,
}

impl Journal {
    /// Opens the write-ahead journal of a database, creating it if needed. `epoch` is a random
    /// number that both files store, to show that they belong together. `known` is the number of
    /// the last record that the database contains. Also returns the later records, which have to be
    /// replayed.
    ///
    /// # Errors
    ///
    /// `InvalidData` if the journal is damaged or belongs to another database. It is not changed.
    pub(crate) fn open(path: &Path, epoch: Option<u64>, known: u64) -> io::Result<(Self, Replay)> {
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

        // The file has to begin with the epoch of the database. A database has none after a clean
        // stop and in older formats. Then `header` is empty, so `has_header` is true of any file,
        // and only a real header makes the file foreign. A journal of an older format begins with
        // its first record, and is replayed too.
        let header = header_of(epoch);
        let has_header = content.starts_with(&header);
        let has_unexpected_header = epoch.is_none() && content.starts_with(&MAGIC);
        let is_foreign = !has_header || has_unexpected_header;

        // A foreign journal that ends with its header has no records, so it counts as empty.
        if is_foreign && content.len() > FILE_HEADER {
            return Err(invalid("it belongs to another database, or to a newer copy of this one"));
        }
        let body = if is_foreign { &[] } else { content.get(header.len()..).unwrap_or_default() };

        let mut journal =
            Self { file, path: path.to_owned(), epoch, has_header, length: 0, last: known };
        let mut replay = journal.read(body)?;

        // `is_cut` warns that the file may have lost its end. That shows only in a journal with an
        // epoch, which has to end with its header or with the mark that follows a synced record.
        let ends_within_header = content.len() < FILE_HEADER;
        replay.is_cut = epoch.is_some() && (replay.is_cut || ends_within_header);
        replay.content = content;
        Ok((journal, replay))
    }

    /// Finds the records in `body`, the file behind its header, that the database lacks. The next
    /// append continues after the last of them. The caller fills in the `content` of the result.
    ///
    /// Fails if records are missing between the database and the journal, or if a confirmed record
    /// is damaged.
    fn read(&mut self, body: &[u8]) -> io::Result<Replay> {
        let mut records = Vec::new();
        let mut unread = body;
        let mut previous = None;

        while let Some(Parsed { number, content: Some(record), rest }) = self.parse(unread) {
            // The file is overwritten from its start after each checkpoint. So a break in the
            // numbering is where the stale records begin.
            if previous.is_some_and(|previous| number.checked_sub(1) != Some(previous)) {
                break;
            }
            let leaves_gap = number.saturating_sub(1) > self.last;
            if leaves_gap {
                return Err(invalid("it begins after the end of the database, an older copy"));
            }
            previous = Some(number);
            unread = rest;

            // `last` starts at the last record that the database has.
            if number > self.last {
                self.last = number;
                self.length = (body.len() - unread.len()) as u64;
                records.push(self.last_place(record.len()));
            }
        }

        // No intact record `next` follows. That is normal, since a crash can tear the last record
        // before it is confirmed. But intact later data shows that `next` was confirmed, and
        // damaged afterwards. Its length cannot be trusted, so each offset is searched.
        let next = self.last.saturating_add(1);
        let is_damaged = (0..unread.len())
            .any(|at| unread.get(at..).is_some_and(|bytes| self.proves_confirmed(bytes, next)));
        if is_damaged {
            let at = header_of(self.epoch).len() + body.len() - unread.len();
            return Err(invalid(&format!(
                "the record at byte {at} is bad, and intact ones behind it show that it was confirmed"
            )));
        }

        // A mark is written behind each record once that is synced. Without it, the file may have
        // lost its end.
        let ends_with_mark = matches!(self.parse(unread), Some(Parsed { content: None, .. }));
        let is_cut = !body.is_empty() && !ends_with_mark;
        Ok(Replay { content: Vec::new(), records, is_cut })
    }

    /// Whether these bytes begin with something that was written after record `missing` was whole:
    /// an intact record with at least that number, or a mark with a higher one.
    fn proves_confirmed(&self, bytes: &[u8], missing: u64) -> bool {
        // The number follows the four bytes of the length. Checking it first spares the checksum at
        // nearly all offsets.
        let number = bytes.get(4..).and_then(<[u8]>::first_chunk).copied().map(u64::from_le_bytes);
        let gap = number.and_then(|number| number.checked_sub(missing));
        let is_plausible = gap.is_some_and(|gap| gap < MAX_GAP);
        if !is_plausible {
            return false;
        }

        // A mark with the number `missing` only shows that the record before it was whole.
        self.parse(bytes).is_some_and(|parsed| parsed.content.is_some() || parsed.number > missing)
    }

    /// Parses the first record or mark. None if it is not intact, as after a crash in mid-write.
    fn parse<'a>(&self, bytes: &'a [u8]) -> Option<Parsed<'a>> {
        let (length, rest) = bytes.split_first_chunk()?;
        let (number, rest) = rest.split_first_chunk()?;
        let (checksum, rest) = rest.split_first_chunk::<CHECKSUM>()?;
        let number = u64::from_le_bytes(*number);

        let (content, rest) = match u32::from_le_bytes(*length) {
            MARK => (None, rest),
            length => {
                let (content, rest) = rest.split_at_checked(usize::try_from(length).ok()?)?;
                (Some(content), rest)
            }
        };

        let is_intact = *checksum == self.checksum(number, content);
        is_intact.then_some(Parsed { number, content, rest })
    }

    /// The header of a record. Without a `record`, it is a mark.
    fn header(&self, number: u64, record: Option<&[u8]>) -> io::Result<Vec<u8>> {
        let length = match record {
            Some(record) => u32::try_from(record.len()).map_err(io::Error::other)?,
            None => MARK,
        };
        let checksum = self.checksum(number, record);
        Ok([&length.to_le_bytes()[..], &number.to_le_bytes(), &checksum].concat())
    }

    /// The start of a SHA-256 over the epoch, the number and the content. For a mark, `MAGIC` takes
    /// the place of the content.
    fn checksum(&self, number: u64, record: Option<&[u8]>) -> [u8; CHECKSUM] {
        // Clients do not know the epoch, so no key or value can look like a record.
        let hash: [u8; 32] = Sha256::new()
            .chain_update(header_of(self.epoch))
            .chain_update(number.to_le_bytes())
            .chain_update(record.unwrap_or(&MAGIC))
            .finalize()
            .into();
        hash.first_chunk().copied().unwrap_or_default()
    }

    /// Number of the last record.
    pub(crate) fn last(&self) -> u64 {
        self.last
    }

    /// Bytes that the records take.
    pub(crate) fn length(&self) -> u64 {
        self.length
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// The offset of the first record in the file.
    fn start(&self) -> u64 {
        if self.epoch.is_some() { FILE_HEADER as u64 } else { 0 }
    }

    /// The place of the last record, whose content has this length.
    pub(crate) fn last_place(&self, length: usize) -> Span {
        Span { offset: (self.start() + self.length).saturating_sub(length as u64), length }
    }

    /// Reads a record again. The journal must not have been rewound since.
    pub(crate) fn read_at(&mut self, place: Span) -> io::Result<Vec<u8>> {
        let mut record = vec![0; place.length];
        self.file.seek(SeekFrom::Start(place.offset))?;
        self.file.read_exact(&mut record)?;
        Ok(record)
    }

    /// Appends a record, and waits until it is on disk.
    pub(crate) fn append(&mut self, record: &[u8]) -> io::Result<()> {
        self.write_header()?;

        let number = self.last + 1;
        let offset = self.start() + self.length;
        write_all_at(&self.file, &self.header(number, Some(record))?, offset)?;
        write_all_at(&self.file, record, offset + HEADER as u64)?;
        self.file.sync_data()?;
        self.last = number;
        self.length += (HEADER + record.len()) as u64;

        // The mark is not synced, and the next record overwrites it. Without it nothing is lost,
        // but damage of this record looks like a crash.
        let mark = self.header(number + 1, None)?;
        let _ = write_all_at(&self.file, &mark, self.start() + self.length);
        Ok(())
    }

    /// Makes the header with the epoch durable, unless the file has it.
    fn write_header(&mut self) -> io::Result<()> {
        if !self.has_header {
            write_all_at(&self.file, &header_of(self.epoch), 0)?;
            self.file.sync_data()?;
            self.has_header = true;
        }
        Ok(())
    }

    /// Makes the next append overwrite the old records. They must already be in the database.
    pub(crate) fn rewind(&mut self) {
        self.length = 0;
    }

    /// Removes all records. They must already be in the database.
    pub(crate) fn clear(&mut self) -> io::Result<()> {
        self.rewind();

        // Setting the same length would still make the system write the file's times.
        let length = if self.has_header { self.start() } else { 0 };
        if self.file.metadata()?.len() == length { Ok(()) } else { self.file.set_len(length) }
    }

    /// Removes all records durably, so that the database may take another epoch.
    pub(crate) fn end_epoch(&mut self) -> io::Result<()> {
        self.clear()?;
        self.file.sync_data()
    }

    /// Continues with the epoch that the database has taken after `end_epoch`.
    pub(crate) fn begin_epoch(&mut self, epoch: Option<u64>) -> io::Result<()> {
        self.epoch = epoch;
        // Without an epoch the header is empty, so the file has it already.
        self.has_header = epoch.is_none();

        self.write_header()?;
        self.clear()
    }
}

/// The first bytes of a journal with this epoch. A journal without an epoch has no header.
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
