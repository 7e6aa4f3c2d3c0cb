//! Keeps the neighbours of a peer without seeds on disk, so that it finds them after a restart.

use super::handle::{Handle, Stopped};
use super::kept_lineage::pause_after_write;
use crate::proto::machine::commands::MemberEvent;
use crate::proto::peer::PeerMachine;
use crate::storage::NeighboursFile;

/// Writes the neighbours to disk until the peer has stopped. If all links are lost, the last
/// neighbours stay in the file, because the peer dials them after a restart.
pub async fn keep_neighbours(
    peer: Handle<PeerMachine>,
    file: NeighboursFile,
) -> Result<(), Stopped> {
    let mut events = peer.member_events().await?;
    loop {
        events.skip_unread();
        let neighbours = peer.look(PeerMachine::neighbours).await?;
        if !neighbours.is_empty() {
            let file = file.clone();
            // A failed write only costs some seconds at the next start. A failing disk is reported
            // elsewhere.
            let _ = peer.unblock(move || file.write(&neighbours)).await;
            pause_after_write(&peer).await?;
        }
        while !matches!(
            events.next().await.ok_or(Stopped)?,
            MemberEvent::NeighbourUp(_) | MemberEvent::NeighbourDown(_)
        ) {}
    }
}
