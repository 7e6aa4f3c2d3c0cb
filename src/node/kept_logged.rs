//! Keeps the numbers of the messages that a peer has logged on disk, so that its next run does not log them again.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::sleep;

use super::handle::{Handle, Stopped};
use crate::proto::peer::PeerMachine;
use crate::task;

/// Time between a delivery and the next write. A crash repeats the lines of this time.
const DELAY: Duration = Duration::from_millis(500);

/// The file is never synced, because its loss only repeats lines.
#[derive(Debug)]
pub struct LoggedFile {
    /// None after the last write, which no earlier text may overtake.
    path: Mutex<Option<PathBuf>>,
    /// Notified at each delivery.
    pub changed: Notify,
}

impl LoggedFile {
    /// The file in this data directory, and its text if it has one.
    #[cfg_attr(not(feature = "durable"), allow(dead_code))]
    pub fn open(dir: &Path) -> (Arc<Self>, Option<String>) {
        let path = dir.join("logged");
        let text = std::fs::read_to_string(&path).ok();
        (Arc::new(Self { path: Mutex::new(Some(path)), changed: Notify::new() }), text)
    }

    /// Replaces the file. A failure only repeats lines, and a failing disk is reported elsewhere.
    pub fn write(&self, text: &str, is_last: bool) {
        let mut kept = self.path.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(path) = &*kept else { return };
        let new = path.with_extension("new");
        let _ = std::fs::write(&new, text).and_then(|()| std::fs::rename(new, path));
        if is_last {
            *kept = None;
        }
    }

    /// Writes the file after deliveries, until the peer has stopped.
    #[cfg_attr(not(feature = "durable"), allow(dead_code))]
    pub async fn keep(self: Arc<Self>, peer: Handle<PeerMachine>) -> Result<(), Stopped> {
        loop {
            tokio::select! {
                () = self.changed.notified() => sleep(DELAY).await,
                () = peer.inbox.closed() => {}
            }
            let (file, text) = (Arc::clone(&self), peer.look(PeerMachine::logged_text).await?);
            let _ = task::spawn_blocking(move || file.write(&text, false)).await;
        }
    }
}
