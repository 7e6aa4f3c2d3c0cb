//! The log in a file, to which any number of processes append.
//!
//! The system puts each `write` at the present end of the file, which keeps the lines of several
//! processes apart. A full disk or `kill -9` can cut a line short (docs/reference/log.md).

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use super::LogError;
use crate::os;
use crate::proto::base::mutex::lock;

/// The open file. [`LogFile::reopen`] replaces it.
#[derive(Debug)]
pub(super) struct LogFile {
    path: PathBuf,
    open: Mutex<OpenFile>,
}

#[derive(Debug)]
struct OpenFile {
    file: File,
    /// Whether a write has failed since the file was opened.
    has_failed: bool,
}

impl OpenFile {
    /// Opens or creates a file in append mode.
    fn at(path: &Path) -> Result<Self, LogError> {
        let file = os::open_log(path);
        let file = file.map_err(|source| LogError::Open { path: path.to_owned(), source })?;
        Ok(Self { file, has_failed: false })
    }
}

impl LogFile {
    pub(super) fn open(path: PathBuf) -> Result<Self, LogError> {
        let open = Mutex::new(OpenFile::at(&path)?);
        Ok(Self { path, open })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Whether it is a device such as `/dev/null`, or a pipe.
    pub(super) fn is_special(&self) -> bool {
        lock(&self.open).file.metadata().is_ok_and(|metadata| !metadata.is_file())
    }

    pub(super) fn reopen(&self) -> Result<(), LogError> {
        *lock(&self.open) = OpenFile::at(&self.path)?;
        Ok(())
    }

    /// Appends whole lines, normally in one `write`. Returns the number of lines that count as
    /// lost, which after a failure is all of them.
    ///
    /// A failure does not stop the node, which continues without its log. The first failure is
    /// reported on stderr; further ones only after the file is reopened.
    pub(super) fn write(&self, lines: &str) -> usize {
        let mut open = lock(&self.open);

        // Nobody could read the lines in a file that was deleted.
        if open.file.metadata().is_ok_and(|metadata| os::is_deleted(&metadata))
            && let Ok(new) = os::open_log(&self.path)
        {
            open.file = new;
        }

        let Err(error) = open.file.write_all(lines.as_bytes()) else { return 0 };
        if !open.has_failed {
            open.has_failed = true;
            let path = self.path.display();
            let advice = "the node goes on, free space and send SIGUSR1";
            let _ = writeln!(io::stderr(), "cannot write the log {path}: {error}; {advice}");
        }
        lines.lines().count()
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

    fn record(file: &LogFile, record: &str) {
        assert_eq!(file.write(&format!("{record}\n")), 0);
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
