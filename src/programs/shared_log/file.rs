//! The log in a file, to which any number of processes append.
//!
//! Each line is written in a single `write`, but a full disk or `kill -9` can cut that short. The
//! partial line is then removed, blanked or terminated, so that the next line stays whole.

use std::fs::{File, Metadata, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};

use super::{FILE_LINE_LIMIT, LogError, line_format};
use crate::os;

/// Size of the smallest memory page in bytes. Linux stops the `write` of a killed process only at a
/// file offset that is a multiple of it.
pub(super) const PAGE: u16 = 4_096;
/// The form of the time with which each line begins. Every digit stands for any digit.
const LINE_START: &[u8] = b"2000-01-01T00:00:00.000000Z ";

/// The open file. [`LogFile::reopen`] replaces it.
#[derive(Debug)]
pub(super) struct LogFile<W = File> {
    path: PathBuf,
    open: Mutex<OpenFile<W>>,
}

#[derive(Debug)]
struct OpenFile<W> {
    to: W,
    /// Whether a write has failed or been short since the file was opened. Only the first failure
    /// is reported.
    failed: bool,
    /// Whether the file ends with a partial line. Then the next record starts with a newline.
    ends_in_partial_line: bool,
}

impl LogFile {
    pub(super) fn open(path: PathBuf) -> Result<Self, LogError> {
        let to = append(&path)?;
        Ok(Self {
            path,
            open: Mutex::new(OpenFile { to, failed: false, ends_in_partial_line: false }),
        })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Whether it is a device such as `/dev/null`, or a pipe.
    pub(super) fn is_special(&self) -> bool {
        self.lock().to.metadata().is_ok_and(|metadata| !metadata.is_file())
    }

    pub(super) fn reopen(&self) -> Result<(), LogError> {
        let to = append(&self.path)?;
        *self.lock() = OpenFile { to, failed: false, ends_in_partial_line: false };
        Ok(())
    }
}

/// A writer that can undo a partially written line.
pub(super) trait LineWriter: Write {
    /// Undoes the partial line in the last `bytes` bytes written. Returns false on failure.
    fn undo_partial_line(&mut self, path: &Path, bytes: usize) -> bool;

    /// Blanks a line that a killed process has left unfinished before the last `bytes` bytes
    /// written.
    fn blank_partial_line_before(&mut self, _path: &Path, _bytes: usize) {}

    /// Creates the file anew if it was deleted.
    fn recreate_if_deleted(&mut self, _path: &Path) {}

    /// Reports a failed write, which cannot be logged.
    fn report(&mut self, failure: &str);
}

impl LineWriter for File {
    /// Truncates the partial line if it is still at the end of the file. In append mode, the file
    /// position marks the end of this process's last write. Another process could append between
    /// the check and the truncation, but the disk is full for it too.
    ///
    /// If another process has already appended, the partial line is blanked.
    fn undo_partial_line(&mut self, path: &Path, bytes: usize) -> bool {
        let written = last_written(self, bytes);
        let metadata = self.metadata();
        let Some(written) = written else { return false };
        let Ok(metadata) = metadata else { return false };

        let again = open_again(self, path);
        let is_at_end = metadata.len() == written.end;
        if is_at_end {
            // Windows does not shorten a file through a handle for appending.
            return again.as_ref().unwrap_or(self).set_len(written.start).is_ok();
        }
        again.is_some_and(|again| blank(&again, written.end, bytes).is_ok())
    }

    fn report(&mut self, failure: &str) {
        let _ = writeln!(io::stderr(), "{failure}");
    }

    fn recreate_if_deleted(&mut self, path: &Path) {
        if self.metadata().is_ok_and(|metadata| os::is_deleted(&metadata))
            && let Ok(new) = append(path)
        {
            *self = new;
        }
    }

    /// This runs after a write, when the earlier bytes are final. Before a write, the check would
    /// race with the writes of other processes.
    fn blank_partial_line_before(&mut self, path: &Path, bytes: usize) {
        let Some(Range { start, .. }) = last_written(self, bytes) else { return };

        // The write of a killed process can stop only at the end of a page.
        let may_follow_cut_line = start > 0 && start.is_multiple_of(PAGE.into());
        if may_follow_cut_line && let Some(again) = open_again(self, path) {
            // After a failure the two lines stay merged, and the node goes on.
            let _ = cut_line_before(&again, start).and_then(|bytes| blank(&again, start, bytes));
        }
    }
}

/// The offsets of the last `bytes` bytes written. None for a pipe or a device.
fn last_written(file: &mut File, bytes: usize) -> Option<Range<u64>> {
    let end = file.stream_position().ok()?;
    Some(end.checked_sub(u64::try_from(bytes).ok()?)?..end)
}

/// A descriptor that can read, and write at an offset, as one in append mode cannot. None if the
/// path leads to another file by now.
fn open_again(file: &File, path: &Path) -> Option<File> {
    let original = file.metadata().ok().filter(Metadata::is_file)?;
    let again = OpenOptions::new().read(true).write(true).open(path).ok()?;
    os::is_same_file(&again.metadata().ok()?, &original).then_some(again)
}

/// The length of the unfinished log line that ends at this offset, or 0. Text that does not begin
/// with a time, or is too long for a line, is not from a node, and does not count.
fn cut_line_before(mut file: &File, end: u64) -> io::Result<usize> {
    let start = file.seek(SeekFrom::Start(end.saturating_sub(FILE_LINE_LIMIT as u64)))?;
    let mut before = Vec::new();
    file.take(end - start).read_to_end(&mut before)?;

    let line = before.rsplit(|byte| *byte == b'\n').next().unwrap_or_default();
    let is_from_node = begins_like_log_line(line) && line.len() < FILE_LINE_LIMIT;
    Ok(if is_from_node { line.len() } else { 0 })
}

/// Whether a text matches `LINE_START`, as far as it goes. A line may have been cut within its
/// time.
fn begins_like_log_line(text: &[u8]) -> bool {
    text.iter().zip(LINE_START).all(|(byte, pattern)| {
        let are_digits = byte.is_ascii_digit() && pattern.is_ascii_digit();
        are_digits || byte == pattern
    })
}

/// Overwrites the `bytes` bytes before this offset with a line of spaces. A newline alone would
/// leave a cut value, such as port 60 for 6000.
fn blank(file: &File, end: u64, bytes: usize) -> io::Result<()> {
    let Some(spaces) = bytes.checked_sub(1) else { return Ok(()) };
    os::write_all_at(file, (" ".repeat(spaces) + "\n").as_bytes(), end - bytes as u64)
}

/// Opens or creates a file in append mode. That keeps the lines of several processes apart: the
/// system puts each write at the present end of the file.
fn append(path: &Path) -> Result<File, LogError> {
    os::open_log(path).map_err(|source| LogError::Open { path: path.to_owned(), source })
}

impl<W: LineWriter> LogFile<W> {
    fn lock(&self) -> MutexGuard<'_, OpenFile<W>> {
        self.open.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    /// Appends a record to `lines` in the file's format.
    pub(super) fn line(&self, record: &str, lines: &mut String) {
        // Reserve one byte, in case a newline must first terminate a partial line in the file.
        line_format::line(record, FILE_LINE_LIMIT - 1, lines);
    }

    /// Appends whole lines to the log file, which other processes share, normally in one `write`.
    /// Returns the number of lines that are lost.
    ///
    /// A failure does not stop the node, which continues without its log. The first failure is
    /// reported on stderr; further ones only after the file is reopened.
    pub(super) fn write(&self, lines: &str) -> usize {
        let mut open = self.lock();
        let mut lines = lines.as_bytes();
        if !lines.is_empty() {
            open.to.recreate_if_deleted(&self.path);
        }

        let mut lost = 0;
        while !lines.is_empty() {
            let length = match open.write_some(&self.path, lines) {
                Ok(length) => length,
                Err(error) => {
                    lost += lines.iter().filter(|byte| **byte == b'\n').count();
                    open.report_first_failure(&self.path, &error);
                    break;
                }
            };
            let (written, rest) = lines.split_at(length);
            if rest.is_empty() {
                break;
            }

            // The write was short, which counts as a full disk. The remaining lines are retried.
            open.report_first_failure(&self.path, &io::ErrorKind::StorageFull.into());
            lines = rest;

            // If the write has ended within a line, that line is lost: another process may have
            // appended since, so its end could not be joined to its start. If nothing was written,
            // the first line is skipped, so that this loop ends.
            if !written.ends_with(b"\n") {
                lines = after_a_line(rest);
                lost += 1;
            }
        }
        lost
    }
}

impl<W: LineWriter> OpenFile<W> {
    /// Makes one `write` to the shared log file. If a full disk cuts it short within a line, that
    /// partial line is undone, because the next line of any process would merge with it. Returns
    /// how many bytes of `lines` the write has taken, including those of that partial line.
    fn write_some(&mut self, path: &Path, lines: &[u8]) -> io::Result<usize> {
        // An earlier partial line that could not be undone gets its newline in the same write.
        let added_newlines = usize::from(self.ends_in_partial_line);
        let length = if self.ends_in_partial_line {
            write_once(&mut self.to, &[b"\n", lines].concat())?
        } else {
            write_once(&mut self.to, lines)?
        };
        if length == 0 {
            return Ok(0);
        }

        // A killed process may have left a partial line in front of these bytes.
        self.to.blank_partial_line_before(path, length);

        // Only the bytes after the last newline are undone. The added newline is not among them.
        let written = lines.get(..length - added_newlines).unwrap_or(lines);
        let partial = written.iter().rev().take_while(|byte| **byte != b'\n').count();
        if partial > 0 {
            let is_undone = self.to.undo_partial_line(path, partial);
            self.ends_in_partial_line = !is_undone;
        } else {
            self.ends_in_partial_line = false;
        }
        Ok(written.len())
    }

    /// Reports a failed write, unless one was reported since the file was opened.
    fn report_first_failure(&mut self, path: &Path, error: &io::Error) {
        if self.failed {
            return;
        }
        self.failed = true;

        let path = path.display();
        self.to.report(&format!(
            "cannot write the log {path}: {error}; the node goes on, free space and send SIGUSR1"
        ));
    }
}

/// Returns the part after the first newline.
fn after_a_line(lines: &[u8]) -> &[u8] {
    let end = lines.iter().position(|byte| *byte == b'\n');
    end.and_then(|end| lines.get(end + 1..)).unwrap_or_default()
}

/// Makes one `write`, which is repeated only if a signal has interrupted it.
fn write_once(to: &mut impl Write, bytes: &[u8]) -> io::Result<usize> {
    loop {
        match to.write(bytes) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            done => return done,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deleted_log_comes_back() {
        let dir = tempfile::tempdir().unwrap();
        let log = LogFile::open(dir.path().join("log")).unwrap();
        std::fs::remove_file(&log.path).unwrap();
        log.write("line\n");
        assert_eq!(std::fs::read_to_string(&log.path).unwrap(), "line\n");
    }

    /// Records each write. If a number is given, the first write takes only that many bytes.
    #[derive(Default)]
    struct Writes(Vec<String>, Option<usize>);

    impl Write for Writes {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let taken = self.1.take().unwrap_or(bytes.len());
            self.0.push(String::from_utf8(bytes[..taken].to_vec()).unwrap());
            Ok(taken)
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn file(to: Writes) -> LogFile<Writes> {
        LogFile {
            path: "test".into(),
            open: Mutex::new(OpenFile { to, failed: false, ends_in_partial_line: false }),
        }
    }

    impl LineWriter for Writes {
        fn report(&mut self, _: &str) {}

        fn undo_partial_line(&mut self, _: &Path, _: usize) -> bool {
            false
        }
    }

    /// A file on a disk with room for a number of further bytes.
    struct Full(File, usize);

    impl Write for Full {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let taken = bytes.len().min(self.1);
            if taken == 0 {
                return Err(io::ErrorKind::StorageFull.into());
            }
            self.1 -= taken;
            self.0.write(&bytes[..taken])
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    impl LineWriter for Full {
        fn report(&mut self, _: &str) {}

        fn undo_partial_line(&mut self, path: &Path, bytes: usize) -> bool {
            self.0.undo_partial_line(path, bytes)
        }
    }

    #[test]
    fn on_a_full_disk_the_file_ends_with_a_whole_line() {
        let dir = tempfile::tempdir().unwrap();
        for room in 0..=17 {
            let path = dir.path().join(room.to_string());
            let to = Full(append(&path).unwrap(), room);
            let open = Mutex::new(OpenFile { to, failed: false, ends_in_partial_line: false });
            let file = LogFile { path: path.clone(), open };
            file.write("first\nsecond\n");
            file.write("third\n");
            let left = std::fs::read_to_string(&path).unwrap();
            assert!(left.is_empty() || left.ends_with('\n'), "room for {room}: {left:?}");
            let whole = |line: &str| ["first", "second", "third"].contains(&line);
            assert!(left.lines().all(whole), "room for {room}: {left:?}");
            file.lock().to.1 = 100;
            file.write("later\n");
            assert_eq!(std::fs::read_to_string(&path).unwrap(), format!("{left}later\n"));
        }
    }

    #[test]
    fn a_partial_line_is_blanked_if_another_process_appended_to_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let mut mine = append(&path).unwrap();
        mine.write_all(b"whole\nhalf").unwrap();
        append(&path).unwrap().write_all(b"another\n").unwrap();
        assert!(mine.undo_partial_line(&path, 4));
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "whole\n   \nanother\n");
    }

    #[test]
    fn a_line_that_was_cut_at_a_page_is_blanked_by_the_next_writer() {
        let dir = tempfile::tempdir().unwrap();
        let size = 2 * usize::from(PAGE);
        let long = format!("2026-12-26T08:55:19.855968Z {}", "ä".repeat(3_000));
        let too_long = long.clone() + &"x".repeat(2_000);
        for (case, (last, is_cut)) in [
            ("2", true),
            ("2026-12-26T08:55:19.855968Z WARN seed ", true),
            (&long, true),
            ("2026-12-26T08:55:19.855968Z WARN seed whole\n", false),
            ("a note without a newline", false),
            ("2026-12-26T09:30:38Z deploy started", false),
            (&too_long, false),
        ]
        .into_iter()
        .enumerate()
        {
            let path = dir.path().join(case.to_string());
            let file = LogFile::open(path.clone()).unwrap();
            let earlier = "x".repeat(size - last.len() - 1) + "\n";
            append(&path).unwrap().write_all([&earlier, last].concat().as_bytes()).unwrap();
            file.write("next\n");
            let left = if is_cut { " ".repeat(last.len() - 1) + "\n" } else { last.to_owned() };
            let text = std::fs::read_to_string(&path).unwrap();
            assert!(text == format!("{earlier}{left}next\n"), "case {case}");
        }
    }

    fn record<W: LineWriter>(file: &LogFile<W>, record: &str) {
        let mut line = String::new();
        file.line(record, &mut line);
        file.write(&line);
    }

    #[test]
    fn a_record_is_one_write_of_at_most_8000_bytes() {
        let file = file(Writes::default());
        record(&file, "short");
        record(&file, &"x".repeat(20_000));
        let written = &file.lock().to.0;
        assert_eq!(written.len(), 2, "one write each");
        assert_eq!(written[0], "short\n");
        assert_eq!(written[1].len(), FILE_LINE_LIMIT - 1);
        assert!(written[1].ends_with(" more)\n"));
    }

    #[test]
    fn a_short_write_does_not_swallow_the_next_line() {
        for (lines, expected) in [
            (&["first\n", "second\n", "third\n"][..], &["fir", "\nsecond\n", "third\n"][..]),
            (&["first\nsecond\nthird\n", "fourth\n"], &["fir", "\nsecond\nthird\n", "fourth\n"]),
            (&["1\n2\n3\n", "4\n"], &["1\n2", "\n3\n", "4\n"]),
            (&["12\n34\n", "5\n"], &["12\n", "34\n", "5\n"]),
        ] {
            let file = file(Writes(Vec::new(), Some(3)));
            for text in lines {
                _ = file.write(text);
            }
            assert_eq!(file.lock().to.0, expected);
        }
    }

    #[test]
    fn a_write_of_zero_bytes_is_not_retried_forever() {
        let file = file(Writes(Vec::new(), Some(0)));
        file.write("first\nsecond\n");
        assert_eq!(file.lock().to.0, ["", "second\n"]);
    }

    #[test]
    fn reopening_follows_the_name() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let file = LogFile::open(path.clone()).unwrap();
        record(&file, "one");
        std::fs::rename(&path, dir.path().join("log.1")).unwrap();
        record(&file, "two");
        file.reopen().unwrap();
        record(&file, "three");
        assert_eq!(std::fs::read_to_string(dir.path().join("log.1")).unwrap(), "one\ntwo\n");
        assert_eq!(std::fs::read_to_string(path).unwrap(), "three\n");
    }

    #[test]
    fn threads_and_handles_that_share_a_file_tear_no_line() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        std::thread::scope(|scope| {
            for writer in 0..4 {
                let path = path.clone();
                scope.spawn(move || {
                    let file = LogFile::open(path).unwrap();
                    let text = format!("{writer}").repeat(3_000);
                    (0..50).for_each(|_| record(&file, &text));
                });
            }
        });
        let text = std::fs::read_to_string(path).unwrap();
        assert_eq!(text.lines().count(), 200);
        for line in text.lines() {
            assert_eq!(line.len(), 3_000);
            assert!(line.bytes().all(|b| b == line.as_bytes()[0]), "torn: {line}");
        }
    }
}
