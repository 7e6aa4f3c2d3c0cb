//! The shared log (docs/reference/log.md): the same lines in a file, to which any number of
//! processes append, and on the console. It accepts only records under [`TARGET`], so no other
//! crate can write into the shared file.
//!
//! Each record is one line, written in one `write`, however many processes write. Neither a full
//! or frozen disk nor a stuck reader of the console stops the node.

mod console;
mod file;
mod file_queue;
mod line_format;

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use std::{fmt, io};

use chrono::{DateTime, Utc};

use self::console::ConsoleOutput;
use self::file::LogFile;
use self::file_queue::FileQueue;
use crate::logging::{self, AT, Node, Sink, TARGET};
use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;
use crate::proto::machine::event::{Event, Severity};
use crate::proto::message::Role;

/// Maximum length in bytes of a line in the file, newline included. Local file systems append far
/// more than this atomically.
pub(crate) const FILE_LINE_LIMIT: usize = 8_000;

/// Maximum length in bytes of a line on the console, newline included. Pipe writes are atomic up to
/// 4,096 bytes.
pub(crate) const CONSOLE_LINE_LIMIT: usize = 1_000;

/// Where people read the log, in addition to the file.
#[derive(Default)]
pub(crate) enum Screen {
    #[default]
    Stdout,
    /// Stderr, for a program whose stdout is for answers.
    Stderr,
    /// A writer that shows lines above a prompt.
    Prompt(Box<dyn io::Write + Send>),
}

/// The settings of [`init`].
pub(crate) struct LogOptions {
    /// The file to append to. It is created if necessary.
    pub file: PathBuf,
    pub level: log::LevelFilter,
    pub screen: Screen,
}

/// Why the log cannot start.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LogError {
    /// The file cannot be opened.
    #[error("cannot open the log {}: {source}; name a file that can be written with --log-file", path.display())]
    Open { path: PathBuf, source: io::Error },
    /// The thread that writes the file or the console cannot start, or the console's descriptor
    /// cannot be used.
    #[error("cannot start the log: {0}; free some memory, processes or file descriptors")]
    Console(io::Error),
    /// The process has a logger already.
    #[error("the log is set up already; call shared_log::init once in a process")]
    Twice,
}

/// The log of this process. Nodes write to it, and the program can reopen and flush it.
#[derive(Clone)]
pub(crate) struct LogHandle {
    sinks: Arc<Sinks>,
    /// Formats records, and passes them to `sinks`.
    logger: Arc<dyn log::Log>,
}

impl fmt::Debug for LogHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogHandle").field("sinks", &self.sinks).finish_non_exhaustive()
    }
}

impl LogHandle {
    /// Opens the file again under its name, after logrotate has moved the old one.
    ///
    /// # Errors
    ///
    /// [`LogError::Open`]. The log then stays in the old file.
    pub(crate) fn reopen(&self) -> Result<(), LogError> {
        self.sinks.file.file.reopen()
    }

    /// Waits up to `timeout` for the console, and as long for the file. Returns false on timeout.
    /// Lines wait for the file only while its volume is slow.
    pub(crate) fn flush(&self, timeout: Duration) -> bool {
        let has_written = self.sinks.file.flush(timeout);
        self.sinks.console.flush(timeout) && has_written
    }

    /// Warns of the lines that were dropped since the last such warning, if that is older than
    /// `pause`. Returns whether it has warned.
    fn warn_of_drops(&self, node: Node, at: Time, pause: Duration) -> bool {
        self.sinks.waiting().last_write = Some(LastWrite { node, at });
        let Some(warning) = self.sinks.warning_of_drops(pause) else { return false };
        logging::record(&*self.logger, node, at, warning.severity(), &warning);
        true
    }

    /// Warns of the dropped lines that no warning has counted yet, because the node has ended.
    /// Returns whether there are any.
    pub(crate) fn report_last_drops(&self) -> bool {
        let Some(LastWrite { node, at }) = self.sinks.waiting().last_write else { return false };
        let has_warned = self.warn_of_drops(node, at, Duration::ZERO);
        self.sinks.write();
        has_warned
    }

    /// Waits up to `timeout` for the file alone.
    pub(crate) fn flush_file(&self, timeout: Duration) {
        self.sinks.file.flush(timeout);
    }

    /// Drops lines before the log takes the last room of the data in this directory.
    pub(crate) fn give_way_to(&self, data_dir: PathBuf) {
        self.sinks.file.give_way_to(data_dir);
    }
}

impl Sink for LogHandle {
    /// Writes all lines in one `write`, unless they need more than a page.
    fn write(&self, role: Role, me: Addr, at: Time, events: &[Event]) {
        let node = Node { role, address: me };
        for event in events {
            logging::record(&*self.logger, node, at, event.severity(), event);
        }
        self.warn_of_drops(node, at, WARN_EVERY);
        self.sinks.write();
    }

    fn write_timed(&self, role: Role, me: Addr, lines: &[(Time, Event)]) {
        let node = Node { role, address: me };
        for (at, event) in lines {
            logging::record(&*self.logger, node, *at, event.severity(), event);
        }

        // A `write` without events writes out the buffered lines, and warns of dropped ones.
        let last_at = lines.last().map(|(at, _)| *at).unwrap_or_default();
        self.write(role, me, last_at, &[]);
    }

    fn dropped_lines(&self) -> u64 {
        self.sinks.dropped()
    }
}

/// The logger for users of the `log` crate. It writes each record at once.
struct DirectLogger {
    handle: LogHandle,
}

impl log::Log for DirectLogger {
    fn enabled(&self, metadata: &log::Metadata<'_>) -> bool {
        self.handle.logger.enabled(metadata)
    }

    fn log(&self, record: &log::Record<'_>) {
        self.handle.logger.log(record);
        self.handle.sinks.write();
    }

    fn flush(&self) {}
}

/// Starts the log of this process.
///
/// # Errors
///
/// If the file cannot be opened, a thread cannot start, the console cannot be used, or the process
/// has a logger already.
pub(crate) fn init(options: LogOptions) -> Result<LogHandle, LogError> {
    let file = FileQueue::start(LogFile::open(options.file)?).map_err(LogError::Console)?;

    // If the file is a device or a pipe, the console is the log. Then its queue is as large as the
    // file's.
    let capacity = if file.file.is_special() { file_queue::MAX_QUEUED } else { console::QUEUE };
    let console = ConsoleOutput::on(options.screen, capacity).map_err(LogError::Console)?;

    let sinks = Arc::new(Sinks::new(file, console));
    let logger_sinks = Arc::clone(&sinks);
    let (level, logger) = dispatch(options.level, move |line| logger_sinks.take(line)).into_log();
    let handle = LogHandle { sinks, logger: logger.into() };

    // Records that are made through the `log` crate reach the same outputs.
    let direct = DirectLogger { handle: handle.clone() };
    log::set_boxed_logger(Box::new(direct)).map_err(|_| LogError::Twice)?;
    log::set_max_level(level);
    Ok(handle)
}

/// Creates a logger for records under [`TARGET`] at `level` or above. It adds time and level, and
/// passes the text to `record`.
fn dispatch(
    level: log::LevelFilter,
    record: impl Fn(&str) + Send + Sync + 'static,
) -> fern::Dispatch {
    fern::Dispatch::new()
        .level(log::LevelFilter::Off)
        .level_for(TARGET, level)
        .filter(|metadata| metadata.target() == TARGET)
        .format(|out, message, record| {
            // Use the event's own timestamp, so that the log and `GET /events` show the same time.
            let at = record.key_values().get(AT.into()).and_then(|at| at.to_i64());
            let at = at.and_then(DateTime::from_timestamp_micros).unwrap_or_else(Utc::now);
            let time = at.to_rfc3339_opts(chrono::SecondsFormat::Micros, true);
            out.finish(format_args!("{time} {} {message}", record.level()));
        })
        // The text is formatted once, for both file and console.
        .chain(fern::Output::call(move |line| record(&line.args().to_string())))
}

/// Maximum number of bytes in one write to the file, unless a single line is longer. This is one
/// page. `kill -9` or a full disk cut a `write` only between pages, so lines in one page are no
/// more likely to be torn than single ones.
const MAX_WRITE: usize = 4_096;

/// Shortest time between two warnings about dropped lines.
const WARN_EVERY: Duration = Duration::from_secs(60);

/// The file and console outputs, with the buffered lines of the current turn. Lines are written in
/// batches, and no line is split across writes. One `write` per line took a tenth of the seeds'
/// time per registration.
#[derive(Debug)]
struct Sinks {
    pub file: Arc<FileQueue>,
    pub console: Arc<ConsoleOutput>,
    /// Whether no file keeps the lines, so that a line that the console drops is lost.
    relies_on_console: bool,
    waiting: Mutex<PendingLines>,
}

#[derive(Debug, Default)]
struct PendingLines {
    /// The buffered lines in the file's format.
    file: String,
    /// The buffered lines in the console's format.
    console: String,
    last_warning: Option<DropWarning>,
    last_write: Option<LastWrite>,
}

/// A warning about dropped lines.
#[derive(Clone, Copy, Debug)]
struct DropWarning {
    /// The number of all lines that were dropped until then.
    dropped: u64,
    at: Instant,
}

/// The node and the time of the last line. A warning after the node's end is logged with these.
#[derive(Clone, Copy, Debug)]
struct LastWrite {
    node: Node,
    at: Time,
}

impl Sinks {
    pub(crate) fn new(file: Arc<FileQueue>, console: Arc<ConsoleOutput>) -> Self {
        let relies_on_console = file.file.is_special();
        Self { file, console, relies_on_console, waiting: Mutex::default() }
    }

    /// Number of lines that are lost.
    fn dropped(&self) -> u64 {
        self.file.dropped() + if self.relies_on_console { self.console.dropped() } else { 0 }
    }

    fn waiting(&self) -> MutexGuard<'_, PendingLines> {
        self.waiting.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    /// Adds a record to the buffered lines. The next [`Sinks::write`] writes it.
    pub(crate) fn take(&self, record: &str) {
        let mut waiting = self.waiting();
        let earlier_bytes = waiting.file.len();
        line_format::line(record, FILE_LINE_LIMIT, &mut waiting.file);

        // If the new line does not fit into one write with the earlier ones, those are queued now.
        if waiting.file.len() > MAX_WRITE && earlier_bytes > 0 {
            let new_line = waiting.file.split_off(earlier_bytes);
            let earlier_lines = std::mem::replace(&mut waiting.file, new_line);
            self.file.add(earlier_lines);
        }

        self.console.line(record, &mut waiting.console);
    }

    /// Returns a warning that counts the log lines dropped since the last such warning. The caller
    /// must log it, because those lines now count as reported. None if no line was dropped, if the
    /// last warning is more recent than `pause`, or if the log has no room for it yet.
    fn warning_of_drops(&self, pause: Duration) -> Option<Event> {
        let dropped = self.dropped();
        let mut waiting = self.waiting();
        let already_reported = match waiting.last_warning {
            Some(last) if last.at.elapsed() < pause => return None,
            Some(last) => last.dropped,
            None => 0,
        };
        if dropped == already_reported {
            return None;
        }

        // A full queue would drop the warning too.
        if !self.has_room() {
            return None;
        }
        waiting.last_warning = Some(DropWarning { dropped, at: Instant::now() });

        // Lines that the console drops count only if the log file is a device or a pipe. So if the
        // file has dropped nothing, that is the case here.
        let reason = match self.file.dropped() {
            0 => "the reader of this output is too slow, and --log-file names no file",
            _ => "the volume of --log-file is frozen, slow or nearly full",
        };
        let count = dropped - already_reported;
        let keys = vec![("count", count.to_string()), ("reason", reason.to_owned())];
        Some(Event::Note { severity: Severity::Warn, what: "log lines dropped", keys })
    }

    /// Whether the queue of the file has room, and that of the console too if the log relies on it.
    fn has_room(&self) -> bool {
        self.file.has_room() && (!self.relies_on_console || self.console.has_room())
    }

    /// Writes the buffered lines: first to the file, then to the console.
    pub(crate) fn write(&self) {
        let mut waiting = self.waiting();
        if waiting.file.is_empty() {
            return;
        }

        // Wait for the file, so that a script that has seen a line on the console finds it in the
        // file.
        self.file.add(std::mem::take(&mut waiting.file));
        self.file.wait();

        self.console.write(&waiting.console);
        waiting.console.clear();
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::path::PathBuf;
    use std::sync::Mutex;

    use log::Log;

    use super::*;

    type Captured = Arc<Mutex<String>>;

    fn log_to(captured: &Captured, target: &str, level: log::Level, text: &str) {
        let to = Arc::clone(captured);
        let record = move |line: &str| to.lock().unwrap().push_str(line);
        let (_, logger) = dispatch(log::LevelFilter::Info, record).into_log();
        let metadata = log::Metadata::builder().target(target).level(level).build();
        if logger.enabled(&metadata) {
            let mut record = log::Record::builder();
            record.metadata(metadata);
            logger.log(&record.args(format_args!("{text}")).build());
        }
    }

    #[test]
    fn a_line_is_time_level_and_message() {
        let captured = Captured::default();
        log_to(&captured, TARGET, log::Level::Info, "seed 127.0.0.1:5000 peer list size=1");
        let line = captured.lock().unwrap().clone();
        let (time, rest) = line.split_once(' ').unwrap();
        assert_eq!(rest, "INFO seed 127.0.0.1:5000 peer list size=1");
        assert_eq!(time.len(), "2026-11-21T08:15:00.123456Z".len(), "{time}");
        assert!(time.ends_with('Z') && chrono::DateTime::parse_from_rfc3339(time).is_ok());
    }

    #[test]
    fn other_crates_and_lower_levels_stay_out() {
        let captured = Captured::default();
        log_to(&captured, "tokio::net", log::Level::Error, "not ours");
        log_to(&captured, "rumormill", log::Level::Error, "not in the format");
        log_to(&captured, TARGET, log::Level::Debug, "too small");
        assert_eq!(*captured.lock().unwrap(), "");
    }

    fn sinks_to(path: PathBuf) -> Sinks {
        let file = FileQueue::start(LogFile::open(path).unwrap()).unwrap();
        Sinks::new(file, ConsoleOutput::start(io::sink(), false, console::QUEUE).unwrap())
    }

    #[test]
    fn lines_are_written_on_flush_or_when_they_fill_a_page() {
        let dir = tempfile::tempdir().unwrap();
        let sinks = sinks_to(dir.path().join("log"));
        let read = || {
            assert!(sinks.file.flush(Duration::from_secs(60)));
            std::fs::read_to_string(dir.path().join("log")).unwrap()
        };
        sinks.take("one");
        sinks.take("two");
        assert_eq!(read(), "");
        sinks.write();
        assert_eq!(read(), "one\ntwo\n");
        sinks.write();
        assert_eq!(read(), "one\ntwo\n");

        let long = "x".repeat(MAX_WRITE - 1);
        sinks.take("short");
        sinks.take(&long);
        assert!(read().ends_with("two\nshort\n"), "what would not fit waits for the next write");
        sinks.write();
        assert!(read().ends_with(&format!("short\n{long}\n")));
    }

    /// Each thread stands for a process with its own open file. The kernel does not distinguish
    /// them.
    #[test]
    fn turns_of_several_writers_tear_no_line() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        std::thread::scope(|scope| {
            for writer in 0..4 {
                let sinks = sinks_to(path.clone());
                scope.spawn(move || {
                    for round in 0..200 {
                        for line in 0..60 {
                            // The lines have all lengths, so that writes end anywhere in a page.
                            let length = 1 + (round * 7 + line * 13) % 400;
                            sinks.take(&format!("{writer}").repeat(length));
                        }
                        sinks.write();
                    }
                    // A write waits only briefly for the file.
                    assert!(sinks.file.flush(Duration::from_secs(60)));
                });
            }
        });
        let text = std::fs::read_to_string(path).unwrap();
        assert_eq!(text.lines().count(), 4 * 200 * 60);
        for line in text.lines() {
            assert!(line.bytes().all(|b| b == line.as_bytes()[0]), "torn: {line}");
        }
    }
}
