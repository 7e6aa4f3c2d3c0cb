//! Writes the log file in a thread of its own, so that its volume cannot stop the node.
//!
//! A node waits until its lines are in the file, because other processes may see their events right
//! afterwards. But it waits only briefly. If the volume is frozen or slow, the lines wait in a
//! queue, and further ones are dropped and counted. Lines are also dropped to leave the last part
//! of a volume to the node's data.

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
/// Longest time for which a node waits for the file. It is well below the shortest lease. Each wait
/// uses some of this budget up, and it comes back in four times that time. So a slow volume costs
/// the node at most a quarter of its time.
const MAX_WAIT_BUDGET: Duration = Duration::from_millis(200);
/// Time that a usual write takes. A wait of this length uses no budget, and is always allowed.
const USUAL_WRITE_TIME: Duration = Duration::from_millis(2);
/// Maximum free bytes that the log leaves to the data, a quarter of a small volume. Warnings and
/// errors may use half of them. Both are more than the store needs to accept writes.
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
    /// The batches that wait for the thread. Each has whole lines for one `write`.
    queued: VecDeque<String>,
    /// The bytes of those batches, and of the one that is being written.
    bytes: usize,
    /// Number of batches that were added. It is also the number of the last one.
    added: u64,
    /// Number of batches that the thread has finished.
    written: u64,
    wait_budget: WaitBudget,
    /// The number of the batch that a caller has waited for in vain. Until it is written, no caller
    /// waits.
    overdue_batch: u64,
    /// Number of lines dropped.
    dropped: u64,
    /// The directory for whose data the log leaves room.
    data_dir: Option<PathBuf>,
}

/// The time that callers may still spend waiting for the file. See [`MAX_WAIT_BUDGET`].
#[derive(Clone, Copy, Debug)]
struct WaitBudget {
    left: Duration,
    /// The moment at which that much was left.
    at: Instant,
}

impl WaitBudget {
    /// The budget that is left now. A quarter of the time that has passed has come back.
    fn left_at(self, now: Instant) -> Duration {
        (self.left + now.duration_since(self.at) / 4).min(MAX_WAIT_BUDGET)
    }
}

impl FileQueue {
    /// Creates an empty queue, and starts the thread that writes its lines to `file`. So a frozen
    /// volume blocks only that thread, and not the node.
    pub(crate) fn start(file: LogFile) -> io::Result<Arc<Self>> {
        let state = Mutex::new(State {
            queued: VecDeque::new(),
            bytes: 0,
            added: 0,
            written: 0,
            wait_budget: WaitBudget { left: MAX_WAIT_BUDGET, at: Instant::now() },
            overdue_batch: 0,
            dropped: 0,
            data_dir: None,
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
    pub(crate) fn give_way_to(&self, data_dir: PathBuf) {
        self.lock().data_dir = Some(data_dir);
    }

    /// Number of lines that have not reached the file.
    pub(crate) fn dropped(&self) -> u64 {
        self.lock().dropped
    }

    /// Whether the queue is at most half full. A busy node's queue may never be empty.
    pub(crate) fn has_room(&self) -> bool {
        self.lock().bytes <= MAX_QUEUED / 2
    }

    /// Adds a batch of lines for one `write`. If the queue is full, this waits briefly for the
    /// thread. If there is still no room, the lines are dropped and counted.
    pub(crate) fn add(&self, lines: String) {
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
    pub(crate) fn wait(&self) {
        drop(self.wait_briefly(self.lock()));
    }

    /// Waits until the batches of lines queued so far are in the log file, so that a reader finds
    /// them there as soon as their events have effects. A slow or frozen volume must not stop the
    /// node, so all waits share a budget of time, which refills slowly.
    fn wait_briefly<'a>(&self, state: MutexGuard<'a, State>) -> MutexGuard<'a, State> {
        let is_all_written = state.written == state.added;
        let has_overdue_batch = state.written < state.overdue_batch;
        if is_all_written || has_overdue_batch {
            return state;
        }

        let began = Instant::now();
        let last_batch = state.added;
        let budget = state.wait_budget.left_at(began);
        let mut state = self.wait_for_all(state, budget.max(USUAL_WRITE_TIME));

        // After a timeout the volume seems stuck, so no caller waits until that batch is written.
        if state.written < last_batch {
            state.overdue_batch = last_batch;
        }

        // Only the time beyond that of a usual write uses up the budget.
        let used = began.elapsed().saturating_sub(USUAL_WRITE_TIME);
        state.wait_budget = WaitBudget { left: budget.saturating_sub(used), at: began };
        state
    }

    /// Waits until the batches so far are written. Those that are added meanwhile do not prolong
    /// the wait.
    fn wait_for_all<'a>(
        &self,
        state: MutexGuard<'a, State>,
        at_most: Duration,
    ) -> MutexGuard<'a, State> {
        let last = state.added;
        let waited = self.written.wait_timeout_while(state, at_most, |state| state.written < last);
        let (state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        state
    }

    /// Waits until all lines are in the file, at most for `timeout`. Returns false on timeout.
    pub(crate) fn flush(&self, timeout: Duration) -> bool {
        let state = self.wait_for_all(self.lock(), timeout);
        state.written == state.added
    }

    /// The main loop of the thread: writes one batch of lines after another to the log file, and
    /// wakes the callers that wait for it. If the log shares a nearly full volume with the node's
    /// data, lines are dropped to leave the remaining space to the data.
    fn write_all(&self) {
        let mut space = Space::default();
        loop {
            let state = self.added.wait_while(self.lock(), |state| state.queued.is_empty());
            let mut state = state.unwrap_or_else(PoisonError::into_inner);
            let Some(lines) = state.queued.pop_front() else { continue };
            // The data directory is set only after this thread has started.
            if space.data_dir.is_none() {
                space.data_dir.clone_from(&state.data_dir);
            }
            drop(state);

            // The volume may be frozen, so it is measured and written without the lock.
            let admits = space.admits(&self.file, lines.len());
            let dropped = self.write_admitted(&lines, admits);

            let mut state = self.lock();
            state.bytes -= lines.len();
            state.written += 1;
            state.dropped += dropped as u64;
            drop(state);
            self.written.notify_all();
        }
    }

    /// Writes those lines for which the volume has room. Returns the number of lines that have not
    /// reached the file.
    fn write_admitted(&self, lines: &str, admits: Admits) -> usize {
        match admits {
            Admits::All => self.file.write(lines),
            Admits::Warnings => {
                let (warnings, others): (Vec<&str>, Vec<&str>) =
                    lines.split_inclusive('\n').partition(|line| is_warning(line));
                others.len() + self.file.write(&warnings.concat())
            }
            Admits::Nothing => lines.lines().count(),
        }
    }
}

/// Whether a line is a warning or an error. The level is its second word.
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
    /// Decides by the total and the free bytes of the volume that the log shares with the data.
    fn of(total: u64, free: u64) -> Self {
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
    /// The bytes of lines since that measurement.
    bytes_since: usize,
}

impl Space {
    /// Returns which lines of the next batch, of `bytes` bytes, may be written: all, only warnings,
    /// or none. The log must not take the last free space from the node's data. That space is
    /// measured only after some time or some bytes, and in between the last result holds.
    fn admits(&mut self, file: &LogFile, bytes: usize) -> Admits {
        // Without a data directory there is nothing to protect.
        let Some(data_dir) = &self.data_dir else { return Admits::All };

        self.bytes_since += bytes;
        let is_due = self.bytes_since >= MEASURE_AFTER_BYTES
            || self.measured.is_none_or(|at| at.elapsed() >= MEASURE_AFTER);
        if !is_due {
            return self.admits;
        }
        self.measured = Some(Instant::now());
        self.bytes_since = 0;

        // A log on another volume takes no room from the data.
        self.admits = if os::is_on_volume_of(file.path(), data_dir)
            && let Some((total, free)) = os::space_of(data_dir)
        {
            Admits::of(total, free)
        } else {
            Admits::All
        };
        self.admits
    }
}
