//! Keeps the lineage of a peer without seeds on disk, so that it can tell its own network from others
//! after a restart.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use super::handle::{Handle, Stopped};
use crate::proto::peer::PeerMachine;

/// Maximum bytes read from the file, enough for the longest lineage.
const MAX_FILE_BYTES: u64 = 512 << 10;

/// The file with the lineage of one peer.
#[derive(Clone, Debug)]
pub struct LineageFile(PathBuf);

impl LineageFile {
    /// The file in this data directory.
    pub fn of(dir: &Path) -> Self {
        Self(dir.join("lineage"))
    }

    /// The stored text. Without one, the peer joins the first network that it reaches.
    pub fn read(&self) -> String {
        let file = File::open(&self.0);
        file.and_then(|file| io::read_to_string(file.take(MAX_FILE_BYTES))).unwrap_or_default()
    }

    fn write(&self, text: &str) -> io::Result<()> {
        let unfinished = self.0.with_extension("new");
        let mut file = File::create(&unfinished)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        drop(file);
        fs::rename(&unfinished, &self.0)
    }
}

/// Writes each change of the lineage to disk until the peer has stopped. It changes when the peer
/// catches up and when members join, and both are member events.
pub async fn keep_lineage(peer: Handle<PeerMachine>, file: LineageFile) -> Result<(), Stopped> {
    let (mut events, mut stored) = (peer.member_events().await?, String::new());
    loop {
        let text = peer.look(PeerMachine::lineage).await?;
        if text != stored {
            let file = file.clone();
            let write = tokio::task::spawn_blocking(move || file.write(&text).map(|()| text));
            // A failed write is repeated after the next event. A failing disk is reported elsewhere.
            if let Ok(Ok(text)) = write.await {
                stored = text;
            }
        }
        events.next().await.ok_or(Stopped)?;
    }
}
