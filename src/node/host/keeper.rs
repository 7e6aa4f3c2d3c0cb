//! Writes the small files that follow the state of a node, without delaying the node. `kept_files`
//! lists them.
//!
//! Each file has at most one write under way, so no earlier content overtakes a later one. A failed
//! write is repeated, and a stop writes what is left. A failing disk is reported elsewhere.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

use super::inbox::{Hosted, Inbound};
use super::platform::Platform;
use crate::proto::base::mutex::lock;
use crate::proto::base::time::Time;

/// Time after which a failed write is repeated.
const RETRY_TIME: Duration = Duration::from_secs(1);

/// A write that blocks.
type Write = Box<dyn FnOnce() -> io::Result<()> + Send>;
/// Reads the content from the machine, and returns its write. The second argument is whether the
/// last write has failed. If it has not, content that the file already has needs no write.
type Prepare<M> = Box<dyn FnMut(&M, bool) -> Option<Write> + Send>;

/// A file, and when it is written.
pub(in crate::node) struct KeptFile<M: Hosted> {
    /// A number that changes whenever the content may have. It is read after each turn, and begins
    /// at 0.
    revision: fn(&M, &M::Waiters) -> u64,
    prepare: Prepare<M>,
    /// Time between a change and its write.
    pub delay: Duration,
    /// Minimum time between the start of a write and that of the next one.
    pub pause: fn(&M) -> Duration,
    /// The reason in the warning of a stop that could not write the file. None if the loss is
    /// harmless.
    pub if_unwritten: Option<&'static str>,
}

impl<M: Hosted> KeptFile<M> {
    /// Describes a file that the host keeps up to date with the machine's state. Whenever the
    /// number from `revision` changes, `content` reads that state, and `write` stores it. While
    /// `content` returns None, the file stays as it is. `stored` is the content on disk, if it is
    /// known.
    pub(crate) fn new<T: Clone + PartialEq + Send + 'static>(
        revision: fn(&M, &M::Waiters) -> u64,
        mut stored: Option<T>,
        content: impl Fn(&M) -> Option<T> + Send + 'static,
        write: impl FnMut(&T) -> io::Result<()> + Send + 'static,
    ) -> Self {
        let write = Arc::new(Mutex::new(write));
        let prepare = move |machine: &M, has_failed: bool| -> Option<Write> {
            let content = content(machine)?;
            // Unchanged content needs no write, unless the last attempt to write it has failed.
            if !has_failed && Some(&content) == stored.as_ref() {
                return None;
            }
            stored = Some(content.clone());
            let write = Arc::clone(&write);
            Some(Box::new(move || lock(&write)(&content)))
        };

        Self {
            revision,
            prepare: Box::new(prepare),
            delay: Duration::ZERO,
            pause: |_| Duration::ZERO,
            if_unwritten: None,
        }
    }
}

/// A file, and the state of its writes.
struct Progress<M: Hosted> {
    file: KeptFile<M>,
    /// The revision that was seen last.
    seen: u64,
    /// The time of the next write, if one is needed.
    due: Option<Time>,
    /// The end of the pause after the last write.
    not_before: Time,
    /// The write under way. Its result is whether it has succeeded.
    writing: Option<JoinHandle<bool>>,
    has_failed: bool,
}

impl<M: Hosted> Progress<M> {
    /// The time at which the next write begins. None if none is needed, or one is under way.
    fn next_write(&self) -> Option<Time> {
        if self.writing.is_some() {
            return None;
        }
        Some(self.due?.max(self.not_before))
    }
}

/// The small files of one host.
pub(super) struct Keeper<M: Hosted> {
    files: Vec<Progress<M>>,
    platform: Platform,
    inbox: mpsc::Sender<Inbound<M>>,
}

impl<M: Hosted> Keeper<M> {
    pub(crate) fn new(
        files: Vec<KeptFile<M>>,
        platform: Platform,
        inbox: mpsc::Sender<Inbound<M>>,
    ) -> Self {
        let begin = |file| Progress {
            file,
            seen: 0,
            due: None,
            not_before: Time::default(),
            writing: None,
            has_failed: false,
        };
        Self { files: files.into_iter().map(begin).collect(), platform, inbox }
    }

    /// The time at which [`Self::write_changed_files`] has a write to begin.
    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.files.iter().filter_map(Progress::next_write).min()
    }

    /// Keeps the files up to date, after the machine has handled inputs. A file whose revision
    /// number has changed becomes due after its delay. Each due write runs in a task, and its end
    /// arrives as [`Inbound::FileWritten`].
    pub(crate) fn write_changed_files(&mut self, machine: &M, waiters: &M::Waiters, now: Time) {
        for (index, kept) in self.files.iter_mut().enumerate() {
            let revision = (kept.file.revision)(machine, waiters);
            if revision != kept.seen {
                kept.seen = revision;
                kept.due.get_or_insert(now + kept.file.delay);
            }
            let is_due = kept.next_write().is_some_and(|at| at <= now);
            if !is_due {
                continue;
            }

            // `prepare` returns None if there is nothing to write, as when the file has this
            // content already.
            kept.due = None;
            let Some(write) = (kept.file.prepare)(machine, kept.has_failed) else { continue };
            kept.not_before = now + (kept.file.pause)(machine);

            let platform = self.platform.clone();
            let inbox = self.inbox.clone();
            kept.writing = Some(tokio::spawn(async move {
                let is_written = run(&platform, write).await;
                let _ = inbox.send(Inbound::FileWritten { index, is_written }).await;
                is_written
            }));
        }
    }

    /// Makes each file due, after a change outside the machine. Unchanged content is not written.
    pub(crate) fn check_all(&mut self, now: Time) {
        for kept in &mut self.files {
            kept.due.get_or_insert(now + kept.file.delay);
        }
    }

    /// Records the end of a write. A failed one is repeated after `RETRY_TIME`.
    pub(crate) fn write_ended(&mut self, now: Time, index: usize, is_written: bool) {
        let Some(kept) = self.files.get_mut(index) else { return };
        debug_assert!(kept.writing.is_some(), "a write has ended that was not begun");
        kept.writing = None;
        kept.has_failed = !is_written;
        if !is_written {
            kept.due = Some(now);
            kept.not_before = now + RETRY_TIME;
        }
    }

    /// Writes the last content of all files at a stop, once the inbox is closed. All together may
    /// take up to `limit`. Returns the warnings of the files that could not be written.
    pub(crate) async fn finish(&mut self, machine: &mut M, limit: Duration) -> Vec<&'static str> {
        let mut warnings = Vec::new();
        let deadline = Instant::now() + limit;
        for mut kept in std::mem::take(&mut self.files) {
            let machine = &mut *machine;
            let platform = self.platform.clone();
            let if_unwritten = kept.file.if_unwritten;

            let last_write = async move {
                // A write that is under way has to end first, or its content could overtake the
                // last one.
                if let Some(writing) = kept.writing {
                    kept.has_failed = !writing.await.unwrap_or(false);
                }
                match (kept.file.prepare)(machine, kept.has_failed) {
                    Some(write) => run(&platform, write).await,
                    None => true,
                }
            };
            if timeout_at(deadline, last_write).await != Ok(true) {
                warnings.extend(if_unwritten);
            }
        }
        warnings
    }
}

/// Returns whether the write has succeeded.
async fn run(platform: &Platform, write: Write) -> bool {
    matches!(platform.unblock(write).await, Ok(Ok(())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::callers::waiters::PeerWaiters;
    use crate::proto::machine::config::PeerConfig;
    use crate::proto::machine::network::Network;
    use crate::proto::peer::PeerMachine;

    #[tokio::test]
    async fn a_write_waits_for_its_delay_is_repeated_after_a_failure_and_is_skipped_if_nothing_has_changed()
     {
        let config = PeerConfig::new(([127, 0, 0, 1], 6000).into(), Network::without_seeds("test"));
        let (mut peer, mut waiters) = (PeerMachine::new(config, 1), PeerWaiters::default());
        let (attempts, attempted) = std::sync::mpsc::channel();
        let mut results = [Err(io::ErrorKind::StorageFull.into()), Ok(())].into_iter();
        let write = move |text: &&'static str| {
            attempts.send(*text).unwrap();
            results.next().unwrap()
        };
        let mut file = KeptFile::<PeerMachine>::new(
            |_, waiters| waiters.own_events,
            None,
            |_| Some("text"),
            write,
        );
        (file.delay, file.if_unwritten) = (Duration::from_secs(3), Some("lost"));
        let (inbox, mut ended) = mpsc::channel(1);
        let mut keeper = Keeper::new(vec![file], Platform::default(), inbox);
        let at = |seconds: u64| Time::from_millis(seconds * 1_000);
        waiters.own_events = 1;
        keeper.write_changed_files(&peer, &waiters, at(10));
        for second in [13, 14] {
            assert_eq!(keeper.wake_at(), Some(at(second)));
            keeper.write_changed_files(&peer, &waiters, at(second));
            let Some(Inbound::FileWritten { index, is_written }) = ended.recv().await else {
                panic!()
            };
            keeper.write_ended(at(second), index, is_written);
        }
        assert_eq!(keeper.wake_at(), None);
        assert_eq!(keeper.finish(&mut peer, Duration::from_secs(3_600)).await, [""; 0]);
        assert_eq!(attempted.try_iter().collect::<Vec<_>>(), ["text", "text"]);
    }
}
