//! Writes the log file in a thread of its own, so that its volume cannot stop the node.
//!
//! A node waits until its lines are in the file, because other processes may see their events right afterwards. But it
//! waits only briefly. If the volume is frozen or slow, the lines wait in a queue, and further ones are dropped and
//! counted. Lines are also dropped to leave the last part of a volume to the node's data.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use std::{io, thread};

use super::file::LogFile;
use crate::os;
use crate::proto::base::mutex::lock;

/// Maximum bytes of the lines that wait for the file.
pub(super) const MAX_QUEUED: usize = 4 << 20;
/// Longest time for which a node waits for the file. It is well below the shortest lease. Each wait uses some of it
/// up, and it comes back in four times that time. So a slow volume costs the node at most a quarter of its time.
const PATIENCE: Duration = Duration::from_millis(200);
/// Time of a write that uses no patience.
const USUAL: Duration = Duration::from_millis(2);
/// Maximum free bytes that the log leaves to the data, a quarter of a small volume. Warnings and errors may use half
/// of them. Both are more than the store needs to accept writes.
const MAX_LEFT_TO_DATA: u64 = 256 << 20;
/// Time after which the free space is measured again.
const MEASURE_AFTER: Duration = Duration::from_secs(1);
/// Bytes of lines after which the free space is measured again.
const MEASURE_AFTER_BYTES: usize = 64 << 10;
/// Size in bytes of the thread's stack. It needs little.
const STACK: usize = 128 << 10;

/// The queue in front of the file.
#[derive(Debug)]
pub(super) struct FileQueue {
    pub file: LogFile,
    state: Mutex<State>,
    /// Wakes the thread.
    added: Condvar,
    /// Wakes the callers that wait for the thread.
    written: Condvar,
}

#[derive(Debug)]
struct State {
    /// Whole lines, each item for one `write`.
    queued: VecDeque<String>,
    bytes: usize,
    /// Number of items that were added, and of those that were written.
    added: u64,
    written: u64,
    /// The patience that was left at some time.
    patience: (Duration, Instant),
    /// The item that a caller has waited for in vain. Until it is written, no caller waits.
    overdue: u64,
    /// Number of lines dropped.
    dropped: u64,
    data_dir: Option<PathBuf>,
}

impl FileQueue {
    pub fn start(file: LogFile) -> io::Result<Arc<Self>> {
        let (queued, bytes, added, written, overdue, dropped, data_dir) = Default::default();
        let patience = (PATIENCE, Instant::now());
        let state = Mutex::new(State {
            queued,
            bytes,
            added,
            written,
            patience,
            overdue,
            dropped,
            data_dir,
        });
        let queue = Arc::new(Self { file, state, added: Condvar::new(), written: Condvar::new() });
        let shared = Arc::clone(&queue);
        thread::Builder::new()
            .name("log".into())
            .stack_size(STACK)
            .spawn(move || shared.write_all())?;
        Ok(queue)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Leaves room to the data in this directory, if it is on the volume of the log.
    pub fn give_way_to(&self, data_dir: PathBuf) {
        self.lock().data_dir = Some(data_dir);
    }

    /// Number of lines that have not reached the file.
    pub fn dropped(&self) -> u64 {
        self.lock().dropped
    }

    /// Whether the queue is at most half full. A busy node's queue may never be empty.
    pub fn has_room(&self) -> bool {
        self.lock().bytes <= MAX_QUEUED / 2
    }

    /// Adds lines for one `write`.
    pub fn add(&self, lines: String) {
        let mut state = self.lock();
        if state.bytes + lines.len() > MAX_QUEUED {
            state = self.wait_briefly(state);
        }
        if state.bytes + lines.len() > MAX_QUEUED {
            state.dropped += lines.lines().count() as u64;
            return;
        }
        state.bytes += lines.len();
        state.added += 1;
        state.queued.push_back(lines);
        drop(state);
        self.added.notify_one();
    }

    /// Waits until all lines so far are in the file, unless that takes long.
    pub fn wait(&self) {
        drop(self.wait_briefly(self.lock()));
    }

    fn wait_briefly<'a>(&self, state: MutexGuard<'a, State>) -> MutexGuard<'a, State> {
        if state.written == state.added || state.written < state.overdue {
            return state;
        }
        let (began, last) = (Instant::now(), state.added);
        let (left, since) = state.patience;
        let left = (left + began.duration_since(since) / 4).min(PATIENCE);
        let mut state = self.wait_for_all(state, left.max(USUAL));
        if state.written < last {
            state.overdue = last;
        }
        state.patience = (left.saturating_sub(began.elapsed().saturating_sub(USUAL)), began);
        state
    }

    fn wait_for_all<'a>(
        &self,
        state: MutexGuard<'a, State>,
        at_most: Duration,
    ) -> MutexGuard<'a, State> {
        let last = state.added;
        let waited = self.written.wait_timeout_while(state, at_most, |state| state.written < last);
        waited.unwrap_or_else(PoisonError::into_inner).0
    }

    /// Waits until all lines are in the file, at most for `timeout`. Returns false on timeout.
    pub fn flush(&self, timeout: Duration) -> bool {
        let state = self.wait_for_all(self.lock(), timeout);
        state.written == state.added
    }

    /// The main loop of the thread.
    fn write_all(&self) {
        let mut space = Space::default();
        loop {
            let state = self.added.wait_while(self.lock(), |state| state.queued.is_empty());
            let mut state = state.unwrap_or_else(PoisonError::into_inner);
            let Some(lines) = state.queued.pop_front() else { continue };
            if space.data_dir.is_none() {
                space.data_dir.clone_from(&state.data_dir);
            }
            drop(state);
            let dropped = match space.admits(&self.file, lines.len()) {
                Admits::All => self.file.write(&lines),
                Admits::Warnings => {
                    let (warnings, others): (Vec<&str>, Vec<&str>) =
                        lines.split_inclusive('\n').partition(|line| is_warning(line));
                    others.len() + self.file.write(&warnings.concat())
                }
                Admits::Nothing => lines.lines().count(),
            };
            let mut state = self.lock();
            state.bytes -= lines.len();
            state.written += 1;
            state.dropped += dropped as u64;
            drop(state);
            self.written.notify_all();
        }
    }
}

fn is_warning(line: &str) -> bool {
    matches!(line.split(' ').nth(1), Some("WARN" | "ERROR"))
}

/// The lines for which the volume has room.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Admits {
    #[default]
    All,
    Warnings,
    Nothing,
}

impl Admits {
    fn of((total, free): (u64, u64)) -> Self {
        let left_to_data = (total / 4).min(MAX_LEFT_TO_DATA);
        if free >= left_to_data {
            Self::All
        } else if free >= left_to_data / 2 {
            Self::Warnings
        } else {
            Self::Nothing
        }
    }
}

/// The last measurement of the volume.
#[derive(Debug, Default)]
struct Space {
    data_dir: Option<PathBuf>,
    admits: Admits,
    measured: Option<Instant>,
    bytes_since: usize,
}

impl Space {
    fn admits(&mut self, file: &LogFile, bytes: usize) -> Admits {
        let Some(data_dir) = &self.data_dir else { return Admits::All };
        self.bytes_since += bytes;
        if self.bytes_since >= MEASURE_AFTER_BYTES
            || self.measured.is_none_or(|at| at.elapsed() >= MEASURE_AFTER)
        {
            (self.measured, self.bytes_since) = (Some(Instant::now()), 0);
            let space = if os::is_on_volume_of(file.path(), data_dir) {
                os::space_of(data_dir)
            } else {
                None
            };
            self.admits = space.map_or(Admits::All, Admits::of);
        }
        self.admits
    }
}
