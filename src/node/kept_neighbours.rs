//! Keeps the neighbours of a peer without seeds on disk, so that it finds them after a restart.

use super::handle::{Handle, Stopped};
use crate::proto::machine::commands::MemberEvent;
use crate::proto::peer::PeerMachine;
use crate::storage::NeighboursFile;
use crate::task;

/// Writes the neighbours to disk until the peer has stopped. If all links are lost, the last
/// neighbours stay in the file, because the peer dials them after a restart.
pub async fn keep_neighbours(
    peer: Handle<PeerMachine>,
    file: NeighboursFile,
) -> Result<(), Stopped> {
    let mut events = peer.member_events().await?;
    loop {
        let neighbours = peer.look(PeerMachine::neighbours).await?;
        if !neighbours.is_empty() {
            let file = file.clone();
            // A failed write only costs some seconds at the next start. A failing disk is reported
            // elsewhere.
            let _ = task::spawn_blocking(move || file.write(&neighbours)).await;
        }
        while !matches!(
            events.next().await.ok_or(Stopped)?,
            MemberEvent::NeighbourUp(_) | MemberEvent::NeighbourDown(_)
        ) {}
    }
}
