//! The small files that follow the state of a node. `keeper` writes them.
//!
//! The files of tags and of given seeds are not among them, because a caller waits for each of
//! their writes.

use std::io;

use super::inbox::Hosted;
use super::keeper::KeptFile;
use crate::net::secure::Security;
use crate::proto::machine::network::notes::SeedNotes;
#[cfg(feature = "durable")]
use crate::{proto::seed::SeedMachine, storage::DataDisksFile};
#[cfg(feature = "durable")]
pub(in crate::node) use of_peer::{last_keys, lineage, logged, neighbours};

/// Stores notes, and returns once they are on disk.
pub(in crate::node) type KeepNotes = Box<dyn FnMut(&SeedNotes) -> io::Result<()> + Send>;

/// The notes of a node about its seeds. `security` stores their identities, and `file` the rest.
/// None if the node has neither.
pub(in crate::node) fn seed_notes<M: Hosted>(
    security: Option<Security>,
    mut file: Option<KeepNotes>,
) -> Option<KeptFile<M>> {
    if security.is_none() && file.is_none() {
        return None;
    }

    let write = move |notes: &SeedNotes| {
        // After a crash between the two writes, CONFIG counts as edited again, and pins the same
        // identities.
        if let Some(security) = &security {
            security.keep_seeds(&notes.identities)?;
        }
        match &mut file {
            Some(keep) => keep(notes),
            None => Ok(()),
        }
    };

    // Revision 0 means that the notes have not changed since the start. The stored notes also show
    // which network the data is of, so they stay while that is in doubt.
    let notes = |node: &M| {
        let network = node.network();
        (network.revision() > 0 && !network.needs_descent()).then(|| network.notes())
    };
    let mut kept = KeptFile::new(|node: &M, _| node.network().revision(), None, notes, write);
    kept.if_unwritten =
        Some("the list of seeds could not be stored, so the next start uses an older one");
    Some(kept)
}

/// A seed's list of the members that have the data on their disks.
#[cfg(feature = "durable")]
pub(in crate::node) fn data_disks(file: DataDisksFile) -> KeptFile<SeedMachine> {
    KeptFile::<SeedMachine>::new(
        |seed, ()| seed.data_disks_revision(),
        None,
        |seed| Some(seed.data_disks().to_vec()),
        move |disks| file.write(disks),
    )
}

#[cfg(feature = "durable")]
mod of_peer {
    use std::time::Duration;

    use super::{KeptFile, Security};
    use crate::proto::peer::PeerMachine;
    use crate::storage::{AddressesFile, Directory, LastKeys, LineageFile, LoggedFile};

    /// Time between a delivery and the write of the logged messages. After a crash, the messages of
    /// this time may be logged again.
    const LOGGED_DELAY: Duration = Duration::from_millis(500);
    /// The pause after a write, for each pair of members. Each member writes at each join, and the
    /// lineage lists all members, so a fleet that starts would spend its time on that. Ten members
    /// pause for 2 ms, and 100 for 0.2 s.
    const PAUSE_PER_PAIR: Duration = Duration::from_micros(20);
    /// The longest of those pauses. A restart may then lack the joins of this time, but it has
    /// older members to ask.
    const MAX_PAUSE: Duration = Duration::from_secs(10);

    fn pause_for_members(peer: &PeerMachine) -> Duration {
        let members = peer.members().size();
        let pairs = u32::try_from(members.saturating_mul(members)).unwrap_or(u32::MAX);
        (PAUSE_PER_PAIR * pairs).min(MAX_PAUSE)
    }

    /// The numbers of the messages that a peer has logged, so that its next run does not log them
    /// again.
    pub(crate) fn logged(file: LoggedFile) -> KeptFile<PeerMachine> {
        let text = |peer: &PeerMachine| Some(peer.logged_text());
        let write = move |text: &String| file.write(text);
        let mut kept = KeptFile::<PeerMachine>::new(
            |_, waiters| waiters.mailbox.deliveries(),
            None,
            text,
            write,
        );
        kept.delay = LOGGED_DELAY;
        kept
    }

    /// The lineage of a peer without seeds, so that it can tell its own network from others after a
    /// restart. It changes when members join, and when the peer catches up.
    pub(crate) fn lineage(file: LineageFile, stored: String) -> KeptFile<PeerMachine> {
        let mut kept = KeptFile::<PeerMachine>::new(
            |peer, waiters| peer.lineage_revision() + waiters.own_events,
            Some(stored),
            |peer| Some(peer.lineage()),
            move |text| file.write(text),
        );
        // The text of a peer that is not ready may lack its founding, which has to reach the disk
        // at once.
        kept.pause = |peer| if peer.is_ready() { pause_for_members(peer) } else { Duration::ZERO };
        kept
    }

    /// The network keys of a peer without seeds, which a reload may change. The rest of `settings`
    /// stays. `stored` is the content of the file.
    pub(crate) fn last_keys(
        dir: Directory,
        stored: LastKeys,
        settings: LastKeys,
        security: Option<Security>,
    ) -> KeptFile<PeerMachine> {
        // Without keys there is nothing to record.
        let content = move |_: &PeerMachine| match &security {
            Some(security) => {
                Some(LastKeys { fingerprints: security.fingerprints(), ..settings.clone() })
            }
            None => Some(LastKeys::default()),
        };
        KeptFile::<PeerMachine>::new(|_, _| 1, Some(stored), content, move |keys| keys.write(&dir))
    }

    /// The neighbours of a peer without seeds. If all links are lost, the last ones stay in the
    /// file, because the peer dials them after a restart. So do those from before its leave, which
    /// ends the links to the members that stay first.
    pub(crate) fn neighbours(file: AddressesFile) -> KeptFile<PeerMachine> {
        let mut kept = KeptFile::<PeerMachine>::new(
            |_, waiters| waiters.own_events,
            None,
            |peer| {
                let neighbours = peer.neighbours();
                (!neighbours.is_empty() && !peer.is_leaving()).then_some(neighbours)
            },
            move |neighbours| file.write(neighbours),
        );
        kept.pause = pause_for_members;
        kept
    }
}
