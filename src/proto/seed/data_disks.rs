//! A seed's list of [data disks](DataDisks).
//!
//! The seeds do not vote on it. Each peer reports to all seeds, and takes the union of their lists.

use super::context::SeedContext;
use super::seed_connections::PeerSession;
use crate::proto::base::time::Time;
use crate::proto::machine::Conn;
use crate::proto::message::data_disks::{DataDisks, ListedDisk, MAX_DISKS};
use crate::proto::message::{Breach, Envelope};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct DiskList {
    /// The members that have reported last, the latest first.
    pub disks: Vec<ListedDisk>,
    /// Rises with each change that the host has to write to disk.
    pub revision: u64,
}

impl DiskList {
    /// Sends the list, unless it has been empty all the time, and whether locks have been used.
    pub(crate) fn peer_connected(&self, cx: &mut SeedContext<'_>, conn: Conn, has_locks: bool) {
        if !self.disks.is_empty() || self.revision > 0 {
            cx.turn.send(conn, self.message());
        }
        if has_locks {
            cx.turn.send(conn, Envelope::DataDisks(DataDisks::LocksUsed));
        }
    }

    fn message(&self) -> Envelope {
        Envelope::DataDisks(DataDisks::Listed(self.disks.iter().map(|disk| disk.member).collect()))
    }

    /// The time at which the keys of the next disk have expired.
    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.disks.iter().filter_map(|disk| disk.until).min()
    }

    /// Removes the disks whose keys have expired.
    pub(crate) fn wake(&mut self, cx: &mut SeedContext<'_>) {
        let now = cx.turn.now;
        self.remove(cx, |disk| disk.until.is_some_and(|until| until <= now));
    }

    /// Handles the report of a peer.
    pub(crate) fn received(
        &mut self,
        cx: &mut SeedContext<'_>,
        session: &PeerSession,
        message: DataDisks,
    ) -> Result<(), Breach> {
        // A peer reports once it is registered, which this seed may not have recorded yet.
        let member = session.peer;
        let record = cx.registry.alive(&member);
        if !record.is_none_or(|record| record.can_be(session.identity)) {
            return Ok(());
        }

        match message {
            DataDisks::Add => self.add(ListedDisk { member, until: None }, true),
            DataDisks::Holds { time_left, has_had_data } => {
                let until = time_left.map(|left| cx.turn.now + left);
                self.add(ListedDisk { member, until }, has_had_data);
            }
            DataDisks::Remove(gone) if gone.len() <= MAX_DISKS => {
                self.remove(cx, |disk| gone.contains(&disk.member));
            }
            DataDisks::Remove(_) | DataDisks::Listed(_) | DataDisks::LocksUsed => {
                return Err(Breach);
            }
        }
        Ok(())
    }

    /// Lists a disk, or updates its entry. Only a disk that `has_had_data` evicts another one.
    fn add(&mut self, disk: ListedDisk, has_had_data: bool) {
        let before = self.disks.clone();
        match self.disks.iter().position(|listed| listed.member == disk.member) {
            Some(index) => self.disks[index] = disk,
            None if has_had_data => self.disks.insert(0, disk),
            None => self.disks.push(disk),
        }
        self.disks.truncate(MAX_DISKS);
        self.revision += u64::from(self.disks != before);
    }

    /// Removes some disks. All peers get the new list, because they may wait for those.
    fn remove(&mut self, cx: &mut SeedContext<'_>, is_gone: impl Fn(&ListedDisk) -> bool) {
        if self.disks.iter().any(&is_gone) {
            self.disks.retain(|disk| !is_gone(disk));
            self.revision += 1;

            let peers: Vec<Conn> = cx.connections.peers().collect();
            cx.turn.send_many(peers, self.message());
        }
    }
}
