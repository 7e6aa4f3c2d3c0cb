//! Keeps the numbers of the messages that a peer has logged on disk, so that its next run does not log them again.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, Notify};
use tokio::time::{sleep, timeout};

use super::handle::{Handle, Stopped};
use crate::proto::peer::PeerMachine;
use crate::task;

/// Time between a delivery and the next write. A crash repeats the lines of this time.
const DELAY: Duration = Duration::from_millis(500);

/// The file is never synced, because its loss only repeats lines.
#[derive(Debug)]
pub struct LoggedFile {
    path: Mutex<PathBuf>,
    /// Notified at each delivery.
    pub changed: Notify,
}

impl LoggedFile {
    /// The file in this data directory, and its text if it has one.
    #[cfg_attr(not(feature = "durable"), allow(dead_code))]
    pub fn open(dir: &Path) -> (Arc<Self>, Option<String>) {
        let path = dir.join("logged");
        let text = std::fs::read_to_string(&path).ok();
        (Arc::new(Self { path: path.into(), changed: Notify::new() }), text)
    }

    async fn write(&self, peer: &Handle<PeerMachine>) -> Result<(), Stopped> {
        let path = self.path.lock().await;
        let (text, path) = (peer.look(PeerMachine::logged_text).await?, path.clone());
        let new = path.with_extension("new");
        let _ = task::spawn_blocking(move || {
            std::fs::write(&new, text).and_then(|()| std::fs::rename(new, path))
        })
        .await;
        Ok(())
    }

    /// Writes the file after deliveries, until the peer has stopped.
    #[cfg_attr(not(feature = "durable"), allow(dead_code))]
    pub async fn keep(self: Arc<Self>, peer: Handle<PeerMachine>) -> Result<(), Stopped> {
        loop {
            tokio::select! {
                () = self.changed.notified() => sleep(DELAY).await,
                () = peer.inbox.closed() => {}
            }
            self.write(&peer).await?;
        }
    }

    /// Writes the file before a stop, which a slow disk must not hold up.
    pub async fn write_last(&self, peer: &Handle<PeerMachine>) {
        let _ = timeout(DELAY / 5, self.write(peer)).await;
    }
}
