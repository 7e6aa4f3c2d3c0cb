//! Writes what a node has learned about its seeds to disk, without delaying the node.

use std::io;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use super::platform::Platform;
use crate::net::secure::Security;
use crate::proto::machine::network::Network;
use crate::proto::machine::network::notes::SeedNotes;
use crate::task::{self, Task};

/// Time after which a failed write is repeated.
const RETRY_TIME: Duration = Duration::from_secs(1);

/// Stores notes, and returns once they are on disk.
pub(super) type KeepNotes = Box<dyn FnMut(&SeedNotes) -> io::Result<()> + Send>;

/// Passes each change of the notes to the task that writes them.
pub(super) struct NotesKeeper {
    revision: u64,
    latest: watch::Sender<SeedNotes>,
    task: Task<bool>,
}

impl NotesKeeper {
    /// `security` keeps the identities of the seeds, and `file` the rest.
    pub fn start(
        platform: Platform,
        security: Option<Security>,
        mut file: Option<KeepNotes>,
    ) -> Option<Self> {
        if security.is_none() && file.is_none() {
            return None;
        }
        let keep = move |notes: &SeedNotes| {
            // After a crash between the two, CONFIG counts as edited again, and sets the same pins.
            if let Some(security) = &security {
                security.keep_seeds(&notes.identities)?;
            }
            file.iter_mut().try_for_each(|keep| keep(notes))
        };
        let (latest, changes) = watch::channel(SeedNotes::default());
        Some(Self {
            revision: 0,
            latest,
            task: task::spawn(write(platform, Box::new(keep), changes)),
        })
    }

    pub fn follow(&mut self, network: &Network) {
        if std::mem::replace(&mut self.revision, network.revision()) != self.revision {
            self.latest.send_replace(network.notes());
        }
    }

    /// Waits for the last write, but no longer than `limit`. Returns whether the notes are on disk.
    pub async fn finish(self, limit: Duration) -> bool {
        drop(self.latest);
        matches!(timeout(limit, self.task).await, Ok(Ok(true)))
    }
}

/// Returns whether the last write has succeeded.
async fn write(
    platform: Platform,
    mut keep: KeepNotes,
    mut changes: watch::Receiver<SeedNotes>,
) -> bool {
    let mut has_failed = false;
    loop {
        // A failing disk is reported elsewhere.
        let changed = match has_failed {
            true => timeout(RETRY_TIME, changes.changed()).await.unwrap_or(Ok(())),
            false => changes.changed().await,
        };
        if changed.is_err() {
            return !has_failed;
        }
        let notes = changes.borrow_and_update().clone();
        let written = platform.unblock(move || (keep(&notes).is_err(), keep));
        let Ok(written) = written.await else { return false };
        (has_failed, keep) = written;
    }
}
