//! A seed's list of [data disks](DataDisks).
//!
//! The seeds do not vote on it. Each peer reports to all seeds, and takes the union of their lists.

use super::context::SeedContext;
use super::seed_connections::PeerSession;
use crate::proto::base::address::Addr;
use crate::proto::machine::Conn;
use crate::proto::message::data_disks::{DataDisks, MAX_DISKS};
use crate::proto::message::{Breach, Envelope};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct DiskList {
    /// The members that have reported last, the latest first.
    pub members: Vec<Addr>,
    /// Rises with each change that the host has to write to disk.
    pub revision: u64,
}

impl DiskList {
    /// Sends the list, unless it has been empty all the time.
    pub(crate) fn peer_connected(&self, cx: &mut SeedContext<'_>, conn: Conn) {
        if !self.members.is_empty() || self.revision > 0 {
            cx.turn.send(conn, self.message());
        }
    }

    fn message(&self) -> Envelope {
        Envelope::DataDisks(DataDisks::Listed(self.members.clone()))
    }

    /// Handles the report of a peer.
    pub(crate) fn received(
        &mut self,
        cx: &mut SeedContext<'_>,
        session: &PeerSession,
        message: DataDisks,
    ) -> Result<(), Breach> {
        // A peer reports once it is registered, which this seed may not have recorded yet.
        let record = cx.registry.alive(&session.peer);
        if !record.is_none_or(|record| record.can_be(session.identity)) {
            return Ok(());
        }

        match message {
            DataDisks::Add if self.members.contains(&session.peer) => {}
            DataDisks::Add => {
                self.members.insert(0, session.peer);
                self.members.truncate(MAX_DISKS);
                self.revision += 1;
            }
            DataDisks::Remove(gone) if gone.len() <= MAX_DISKS => {
                if self.members.iter().any(|member| gone.contains(member)) {
                    self.members.retain(|member| !gone.contains(member));
                    self.revision += 1;

                    // Other peers may wait for these members.
                    let peers: Vec<Conn> = cx.connections.peers().collect();
                    cx.turn.send_many(peers, self.message());
                }
            }
            DataDisks::Remove(_) | DataDisks::Listed(_) => return Err(Breach),
        }
        Ok(())
    }
}
