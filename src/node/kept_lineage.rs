//! Keeps the lineage of a peer without seeds on disk, so that it can tell its own network from others
//! after a restart.

use std::time::Duration;

use super::handle::{Handle, Stopped};
use crate::proto::peer::PeerMachine;
use crate::storage::LineageFile;
use crate::task;

/// Time after which a failed write is repeated. A quiet network has no event that would repeat it.
const RETRY_TIME: Duration = Duration::from_secs(1);

/// Writes each change of the lineage to disk until the peer has stopped. It changes when the peer
/// catches up and when members join, and both are member events.
pub async fn keep_lineage(peer: Handle<PeerMachine>, mut file: LineageFile) -> Result<(), Stopped> {
    let mut events = peer.member_events().await?;
    loop {
        let text = peer.look(PeerMachine::lineage).await?;
        if file.has(&text) {
            events.next().await.ok_or(Stopped)?;
            // A list of many members brings many events at once.
            events.skip_unread();
            continue;
        }
        let old = file.clone();
        match task::spawn_blocking(move || old.replaced(text)).await {
            Ok(Ok(new)) => file = new,
            // A failing disk is reported elsewhere.
            _ => tokio::time::sleep(RETRY_TIME).await,
        }
    }
}
