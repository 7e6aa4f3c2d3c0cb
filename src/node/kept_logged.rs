//! Keeps the numbers of the messages that a peer has logged on disk, so that its next run does not log them again.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::sleep;

use super::handle::{Handle, Stopped};
use crate::proto::base::mutex::lock;
use crate::proto::peer::PeerMachine;
use crate::storage::{Directory, SmallFile};

/// Time between a delivery and the next write. A crash repeats the lines of this time.
const DELAY: Duration = Duration::from_millis(500);

/// The file is never synced, because its loss only repeats lines.
#[derive(Debug)]
pub struct LoggedFile {
    /// None after the last write, which no earlier text may overtake.
    file: Mutex<Option<SmallFile>>,
    /// Notified at each delivery.
    pub changed: Notify,
}

impl LoggedFile {
    /// The file in this data directory, and its text if it has one.
    pub(super) fn open(dir: &Directory) -> (Arc<Self>, Option<String>) {
        let file = SmallFile::new(dir, "logged");
        let text = file.read_bytes(usize::MAX).ok().and_then(|bytes| String::from_utf8(bytes).ok());
        (Arc::new(Self { file: Mutex::new(Some(file)), changed: Notify::new() }), text)
    }

    /// Replaces the file. A failure only repeats lines, and a failing disk is reported elsewhere.
    pub fn write(&self, text: &str, is_last: bool) {
        let mut kept = lock(&self.file);
        let Some(file) = &*kept else { return };
        let _ = file.replace_unsynced(text);
        if is_last {
            *kept = None;
        }
    }

    /// Writes the file after deliveries, until the peer has stopped.
    pub async fn keep(self: Arc<Self>, peer: Handle<PeerMachine>) -> Result<(), Stopped> {
        loop {
            tokio::select! {
                biased;
                () = self.changed.notified() => sleep(DELAY).await,
                () = peer.inbox.closed() => {}
            }
            let (file, text) = (Arc::clone(&self), peer.look(PeerMachine::logged_text).await?);
            let _ = peer.unblock(move || file.write(&text, false)).await;
        }
    }
}
