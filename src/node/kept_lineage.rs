//! Keeps the lineage of a peer without seeds on disk, so that it can tell its own network from others
//! after a restart.

use std::time::Duration;

use super::handle::{Handle, Stopped};
use crate::proto::peer::PeerMachine;
use crate::storage::LineageFile;

/// Time after which a failed write is repeated. A quiet network has no event that would repeat it.
const RETRY_TIME: Duration = Duration::from_secs(1);

/// The pause after a write of a small file, for each pair of members. Each member writes at each join, and the lineage
/// lists all members, so a fleet that starts would spend its time on that. Ten members pause for 2 ms, and 100 for 0.2 s.
const PAUSE_PER_PAIR: Duration = Duration::from_micros(20);
/// The longest of those pauses. A restart may then lack the joins of this time, but it has older members to ask.
const MAX_PAUSE: Duration = Duration::from_secs(10);

pub async fn pause_after_write(peer: &Handle<PeerMachine>) -> Result<(), Stopped> {
    let members = peer.look(|peer| peer.members().size()).await?;
    let pairs = u32::try_from(members.saturating_mul(members)).unwrap_or(u32::MAX);
    tokio::time::sleep((PAUSE_PER_PAIR * pairs).min(MAX_PAUSE)).await;
    Ok(())
}

/// Writes each change of the lineage to disk until the peer has stopped. It changes when the peer
/// catches up and when members join, and both are member events.
pub async fn keep_lineage(peer: Handle<PeerMachine>, mut file: LineageFile) -> Result<(), Stopped> {
    let mut events = peer.member_events().await?;
    loop {
        // The next look covers these events.
        events.skip_unread();
        let (text, was_ready) = peer.look(|peer| (peer.lineage(), peer.is_ready())).await?;
        if file.has(&text) {
            events.next().await.ok_or(Stopped)?;
            continue;
        }
        let old = file.clone();
        match peer.unblock(move || old.replaced(text)).await {
            Ok(Ok(new)) => file = new,
            // A failing disk is reported elsewhere.
            _ => tokio::time::sleep(RETRY_TIME).await,
        }
        // The text of a peer that is not ready may lack its founding, which has to reach the disk at once.
        if was_ready {
            pause_after_write(&peer).await?;
        }
    }
}
