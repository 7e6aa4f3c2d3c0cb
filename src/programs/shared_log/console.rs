//! The log on the console: a terminal, or a pipe that may have no active reader.
//!
//! A separate thread writes from a bounded queue, because a write to a pipe with a stuck reader
//! never returns. Each write has whole lines. If the reader is too
//! slow, lines are dropped from the console, and counted. The thread ends when the
//! reader has closed the pipe.

use std::io::{self, IsTerminal, Write};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};

use super::{CONSOLE_LINE_LIMIT, Screen, line_format};
use crate::os;

/// Capacity of the console queue in bytes, roughly a thousand lines. The writer thread may hold the
/// same amount in its own buffer.
pub(super) const QUEUE: usize = 128 * 1_024;

/// Maximum number of bytes in one write. Beyond `PIPE_BUF` (4,096), another process could write to
/// the same pipe in between.
const MAX_WRITE: usize = 4_096;

/// Size in bytes of the thread's stack. It needs little.
const STACK: usize = 64 * 1024;

/// Retry delay when a non-blocking console returns `WouldBlock`.
const RETRY: Duration = Duration::from_millis(10);

/// The queue in front of the console.
#[derive(Debug)]
pub(super) struct ConsoleOutput {
    state: Mutex<ConsoleQueue>,
    /// Wakes the idle thread when lines are added, and the callers of `flush` when lines are
    /// written.
    changed: Condvar,
    /// Whether the level of each line is coloured.
    colour: bool,
    /// Capacity of the queue in bytes.
    capacity: usize,
}

#[derive(Debug, Default)]
struct ConsoleQueue {
    lines: String,
    /// Whether the thread has taken lines out of the queue and not written them yet.
    writing: bool,
    /// Whether the thread waits for lines.
    idle: bool,
    /// Number of threads that wait until all is written.
    flushing: usize,
    /// Whether the reader has closed the pipe.
    closed: bool,
    /// Number of lines that had no room.
    dropped: u64,
}

impl ConsoleOutput {
    /// Opens the console. It is coloured if it is a terminal and NO_COLOR is not set.
    pub(super) fn on(screen: Screen, capacity: usize) -> io::Result<Arc<Self>> {
        let may_colour = std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
            && os::enable_colours();

        // The descriptor is copied, because std's stdout stays locked while a write is stuck.
        match screen {
            Screen::Stdout => {
                let stdout = io::stdout();
                Self::start(os::file_of(&stdout)?, stdout.is_terminal() && may_colour, capacity)
            }
            Screen::Stderr => {
                let stderr = io::stderr();
                Self::start(os::file_of(&stderr)?, stderr.is_terminal() && may_colour, capacity)
            }
            Screen::Prompt(prompt) => Self::start(prompt, may_colour, capacity),
        }
    }

    /// Creates a queue of `capacity` bytes, and starts the thread that writes its lines to `to`.
    pub(super) fn start(
        to: impl Write + Send + 'static,
        colour: bool,
        capacity: usize,
    ) -> io::Result<Arc<Self>> {
        let state = Mutex::new(ConsoleQueue::default());
        let console = Arc::new(Self { state, changed: Condvar::new(), colour, capacity });

        let shared = Arc::clone(&console);
        thread::Builder::new()
            .name("console".into())
            .stack_size(STACK)
            .spawn(move || shared.write_all_lines(to))?;
        Ok(console)
    }

    fn lock(&self) -> MutexGuard<'_, ConsoleQueue> {
        self.state.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    fn wait<'a>(
        &self,
        state: MutexGuard<'a, ConsoleQueue>,
        at_most: Duration,
    ) -> MutexGuard<'a, ConsoleQueue> {
        let waited = self.changed.wait_timeout(state, at_most);
        let (state, _) = waited.unwrap_or_else(|poisoned| poisoned.into_inner());
        state
    }

    /// Main loop of the writer thread: takes all queued lines, and writes them to the console. Runs
    /// until a write fails, as it does when the reader has closed the pipe.
    fn write_all_lines(&self, mut to: impl Write) {
        const FOREVER: Duration = Duration::from_secs(3_600);
        let mut lines = String::new();
        let mut state = self.lock();
        loop {
            if state.lines.is_empty() {
                state.idle = true;
                state = self.wait(state, FOREVER);
                state.idle = false;
                continue;
            }

            // The write may never return, so it must not hold the lock. Meanwhile the queue fills
            // this thread's empty buffer. The buffer is reused, but does not keep the memory of a
            // burst.
            std::mem::swap(&mut state.lines, &mut lines);
            state.writing = true;
            drop(state);
            let written = write_lines(&mut to, lines.as_bytes());
            lines.clear();
            lines.shrink_to(QUEUE);

            state = self.lock();
            state.writing = false;
            if written.is_err() {
                state.closed = true;
                state.lines = String::new();
            }

            // The callers of `flush` are woken after a failure too, because nothing is left to wait
            // for.
            if state.flushing > 0 {
                self.changed.notify_all();
            }
            if state.closed {
                return;
            }
        }
    }

    /// Appends a record to `lines` in the console's format.
    pub(super) fn line(&self, record: &str, lines: &mut String) {
        if self.colour {
            let mut line = String::new();
            line_format::line(record, CONSOLE_LINE_LIMIT - COLOUR_BYTES, &mut line);
            lines.push_str(&coloured(&line));
        } else {
            line_format::line(record, CONSOLE_LINE_LIMIT, lines);
        }
    }

    /// Queues lines for the writer thread, and never waits for the console. Lines that do not fit
    /// are dropped and counted.
    pub(super) fn write(&self, lines: &str) {
        let mut state = self.lock();
        if state.closed || lines.is_empty() {
            return;
        }

        for line in lines.split_inclusive('\n') {
            if state.lines.len() + line.len() <= self.capacity {
                state.lines.push_str(line);
            } else {
                state.dropped += 1;
            }
        }

        // Notify the thread only if it is idle, because each notification costs a system call.
        let is_idle = state.idle;
        drop(state);
        if is_idle {
            self.changed.notify_all();
        }
    }

    /// Number of lines that had no room.
    pub(super) fn dropped(&self) -> u64 {
        self.lock().dropped
    }

    /// Whether the queue is at most half full.
    pub(super) fn has_room(&self) -> bool {
        self.lock().lines.len() <= self.capacity / 2
    }

    /// Waits until all lines are written, at most for `timeout`. Returns false on timeout.
    pub(super) fn flush(&self, timeout: Duration) -> bool {
        let deadline = Instant::now() + timeout;
        let mut state = self.lock();

        // The writer thread notifies only while this count is above zero.
        state.flushing += 1;
        while state.writing || !state.lines.is_empty() {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                break;
            }
            state = self.wait(state, left);
        }
        state.flushing -= 1;

        !state.writing && state.lines.is_empty()
    }
}

/// Writes batches of whole lines, each small enough for an atomic pipe write.
fn write_lines(to: &mut impl Write, mut lines: &[u8]) -> io::Result<()> {
    while !lines.is_empty() {
        // A batch ends at the last newline that fits.
        let fitting = lines.get(..MAX_WRITE).unwrap_or(lines);
        let last_newline = fitting.iter().rposition(|byte| *byte == b'\n');
        let end = last_newline.map_or(fitting.len(), |newline| newline + 1);

        let (batch, rest) = lines.split_at_checked(end).unwrap_or((lines, &[]));
        write_all(to, batch)?;
        lines = rest;
    }
    Ok(())
}

/// Writes all bytes. Nearly always one `write` is enough. Unlike [`Write::write_all`], this waits
/// for a non-blocking console that is full.
fn write_all(to: &mut impl Write, mut lines: &[u8]) -> io::Result<()> {
    while !lines.is_empty() {
        match to.write(lines) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(n) => lines = lines.get(n..).unwrap_or_default(),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => thread::sleep(RETRY),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Number of bytes that colour adds to a line.
const COLOUR_BYTES: usize = "\x1b[31m\x1b[0m".len();

/// Colours the level, which is the second word of the line.
fn coloured(line: &str) -> String {
    let mut words = line.splitn(3, ' ');
    let (Some(time), Some(level), Some(rest)) = (words.next(), words.next(), words.next()) else {
        return line.to_owned();
    };

    // The ANSI codes of red, yellow, green, cyan and magenta.
    let colour = match level {
        "ERROR" => 31,
        "WARN" => 33,
        "INFO" => 32,
        "DEBUG" => 36,
        _ => 35,
    };
    format!("{time} \x1b[{colour}m{level}\x1b[0m {rest}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    /// Sends each write to the test. With a gate, each write waits for it.
    struct Gated {
        gate: Option<mpsc::Receiver<()>>,
        out: mpsc::Sender<String>,
    }

    impl Write for Gated {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            if let Some(gate) = &self.gate {
                let _ = gate.recv();
            }
            let text = String::from_utf8(bytes.to_vec()).unwrap();
            self.out.send(text).map_err(|_| io::ErrorKind::BrokenPipe)?;
            Ok(bytes.len())
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    const LONG: Duration = Duration::from_secs(60);

    fn record(console: &ConsoleOutput, record: &str) {
        let mut line = String::new();
        console.line(record, &mut line);
        console.write(&line);
    }

    #[test]
    fn lines_are_written_in_order_in_atomic_pipe_writes() {
        let (out, written) = mpsc::channel();
        let (open, gate) = mpsc::channel();
        let console = ConsoleOutput::start(Gated { gate: Some(gate), out }, false, QUEUE).unwrap();
        let lines: Vec<String> = (0..1_000).map(|i| format!("t INFO line {i}\n")).collect();
        let (some, others) = lines.split_at(500);
        console.write(&some.concat());
        others.iter().for_each(|line| console.write(line));
        record(&console, &"x".repeat(5_000));
        drop(open);
        assert!(console.flush(LONG));
        let writes: Vec<String> = written.try_iter().collect();
        assert!(writes.len() < 20, "{} writes", writes.len());
        assert!(writes.iter().all(|write| write.len() <= MAX_WRITE && write.ends_with('\n')));
        let whole = writes.concat();
        assert!(whole.starts_with(&lines.concat()));
        assert_eq!(whole.lines().last().unwrap().len() + 1, CONSOLE_LINE_LIMIT);
    }

    #[test]
    fn a_stuck_reader_blocks_no_writer_and_the_queue_is_bounded() {
        let (out, written) = mpsc::channel();
        let (open, gate) = mpsc::channel();
        let console = ConsoleOutput::start(Gated { gate: Some(gate), out }, false, QUEUE).unwrap();
        for i in 0..QUEUE / 8 {
            record(&console, &format!("line {i}"));
        }
        assert!(console.lock().lines.len() <= QUEUE);
        assert!(!console.flush(Duration::from_millis(20)), "flush gives up");
        drop(open);
        assert!(console.flush(LONG));
        let text: String = written.try_iter().collect();
        assert!((QUEUE - 100..=2 * QUEUE).contains(&text.len()), "{} bytes", text.len());
        assert!(text.lines().all(|line| line.starts_with("line ")), "a line is torn");
        assert_eq!(text.lines().count() + console.dropped() as usize, QUEUE / 8);
    }

    #[test]
    fn a_closed_pipe_does_not_stop_the_writer() {
        let (out, written) = mpsc::channel();
        drop(written);
        let console = ConsoleOutput::start(Gated { gate: None, out }, false, QUEUE).unwrap();
        record(&console, "into the void");
        assert!(console.flush(LONG), "nothing is waited for");
        record(&console, "still");
        assert!(console.lock().lines.is_empty());
    }

    #[test]
    fn only_the_level_is_coloured_and_colour_counts_towards_the_limit() {
        assert_eq!(coloured("t WARN seed a b=1\n"), "t \x1b[33mWARN\x1b[0m seed a b=1\n");
        let (out, written) = mpsc::channel();
        let console = ConsoleOutput::start(Gated { gate: None, out }, true, QUEUE).unwrap();
        record(&console, &format!("t INFO {}", "x".repeat(2_000)));
        assert!(console.flush(LONG));
        assert_eq!(written.recv().unwrap().len(), CONSOLE_LINE_LIMIT);
    }
}
