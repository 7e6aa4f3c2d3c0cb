//! The changes that wait for this seed's disk, and which records a quorum has on disk.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::ballot::BallotId;
use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::machine::Conn;
use crate::proto::machine::claims::{MissedHolders, StoredClaim};
use crate::proto::machine::commands::SeedChange;
use crate::proto::machine::turn::SeedTurn;
use crate::proto::membership::change::{BootstrapStage, Decision};
use crate::proto::membership::registry::Record;
use crate::proto::membership::seed_list::SeedList;
use crate::proto::message::Reconfiguration;
use crate::proto::message::claims::ToClaimant;
use crate::proto::message::last_holders::LastHolders;
use crate::proto::message::seed::AcceptorState;

/// A pending disk write, with the data needed to continue once it is durable.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum PendingWrite {
    /// A committed record. `ballot` waits for its acknowledgement.
    Record { peer: Addr, record: Record, ballot: Option<BallotId>, decision: Option<Box<Decision>> },
    /// This seed's bootstrap stage.
    Stage(BootstrapStage),
    /// Founder marks: unique numbers from the seeds that founded this network.
    Founders(Vec<u64>),
    /// A numbered copy of all data on disk.
    Backup(u64),
    /// Seed lists that are or were in force.
    Lists(Vec<SeedList>),
    /// This seed's promise or accept of the next seed list, and the answer to send afterwards.
    Acceptor { state: Box<AcceptorState>, to: Addr, answer: Box<Reconfiguration> },
    /// The modification time of the CONFIG that was read last.
    Config(u64),
    /// Deletes all data, because this process is no longer a seed. With `stop` it then exits.
    ClearDisk { stop: bool },
    /// A barrier that writes nothing. Once it completes, every record received from `seed` is
    /// durable. `seed` has reported `stage`.
    Compared { seed: Addr, stage: BootstrapStage },
    /// A barrier that writes nothing. Once it completes, `seed`'s `Expire` round can be
    /// acknowledged.
    Expired { seed: Addr, round: u64 },
    /// This seed's vote on which member holds a claim, and the answers to send afterwards.
    Claim { claim: StoredClaim, answers: Vec<(Conn, ToClaimant)> },
    /// The last holders of a name, or their deletion.
    LastHolders(Arc<str>, Option<LastHolders>),
    /// The holders of names that this seed may have missed or forgotten.
    HoldersMissed(MissedHolders),
    /// Deletes an unheld claim. `token_bound` is the highest fencing token of all deleted claims.
    ForgetClaim { name: Arc<str>, token_bound: u64 },
    /// The removal of the record of a member that left or died long ago.
    Forget { peer: Addr, incarnation: Incarnation },
}

impl PendingWrite {
    /// A record for which no ballot waits.
    pub(crate) fn record(peer: Addr, record: Record) -> Self {
        PendingWrite::Record { peer, record, ballot: None, decision: None }
    }

    /// The change that the host makes on disk for this write, without the data that only the next
    /// step needs. `None` for an entry that writes nothing, and only waits until the earlier writes
    /// are durable.
    fn disk_change(&self) -> Option<SeedChange> {
        let change = match self {
            PendingWrite::Compared { .. } | PendingWrite::Expired { .. } => return None,
            PendingWrite::LastHolders(name, holders) => {
                SeedChange::LastHolders(Arc::clone(name), holders.clone())
            }
            PendingWrite::HoldersMissed(missed) => SeedChange::HoldersMissed(*missed),
            PendingWrite::Record { peer, record, .. } => SeedChange::Record(*peer, record.clone()),
            PendingWrite::Stage(stage) => SeedChange::Standing(*stage),
            PendingWrite::Founders(marks) => SeedChange::Founders(marks.clone()),
            PendingWrite::Backup(number) => SeedChange::SetAside(*number),
            PendingWrite::Lists(lists) => SeedChange::Lists(lists.clone()),
            PendingWrite::Acceptor { state, .. } => SeedChange::Vow(AcceptorState::clone(state)),
            PendingWrite::Config(written) => SeedChange::Config(*written),
            PendingWrite::ClearDisk { .. } => SeedChange::Retire,
            PendingWrite::Forget { peer, incarnation } => SeedChange::Forget(*peer, *incarnation),
            PendingWrite::Claim { claim, .. } => SeedChange::Claim(claim.clone()),
            PendingWrite::ForgetClaim { name, token_bound } => {
                SeedChange::ForgetClaim { name: Arc::clone(name), floor: *token_bound }
            }
        };
        Some(change)
    }
}

/// The batches that wait for the disk, and which records a quorum has on disk.
///
/// A record is *settled* once a quorum is known to have it on disk. One that this seed proposed, or
/// was among the first to receive, may not be. A request for an unsettled record is granted only
/// after the commit is repeated and acknowledged by a quorum. So the loss of a minority of disks
/// undoes nothing that was ever granted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct PendingWrites {
    batches: BTreeMap<u64, Vec<PendingWrite>>,
    last_batch: u64,
    /// Whether the records loaded at startup have yet to be confirmed by a quorum.
    has_recovered: bool,
    /// Peers whose records arrived since the start and are not settled.
    unsettled: BTreeSet<Addr>,
    /// Seeds whose registry has matched the local registry since its last change.
    equal_seeds: BTreeSet<Addr>,
    /// Whether the disk still has data from an earlier time as a seed, which has to be removed.
    is_outdated: bool,
    /// Whether this process is no longer a seed, and stops once that is on disk.
    has_retired: bool,
}

impl PendingWrites {
    /// The state for a disk with outdated data that has to be removed.
    pub(crate) fn outdated() -> Self {
        Self { is_outdated: true, ..Self::default() }
    }

    /// Drops all pending writes, because this seed begins again with an empty disk.
    pub(crate) fn restart(&mut self) {
        *self = Self { last_batch: self.last_batch, ..Self::default() };
    }

    pub(crate) fn is_outdated(&self) -> bool {
        self.is_outdated
    }

    pub(crate) fn has_retired(&self) -> bool {
        self.has_retired
    }

    /// Sets whether records were on disk at the start.
    pub(crate) fn set_recovered(&mut self, has_recovered: bool) {
        self.has_recovered = has_recovered;
    }

    /// Sends a batch to the disk. Nothing is written after the final `ClearDisk` has wiped the
    /// disk. The next start would mistake such a write for valid seed data.
    pub(crate) fn persist(&mut self, turn: &mut SeedTurn<'_>, writes: Vec<PendingWrite>) {
        if self.has_retired {
            return;
        }
        self.has_retired =
            writes.iter().any(|write| matches!(write, PendingWrite::ClearDisk { stop: true }));

        self.last_batch += 1;
        turn.persist(
            self.last_batch,
            writes.iter().filter_map(PendingWrite::disk_change).collect(),
        );
        self.batches.insert(self.last_batch, writes);
    }

    /// Removes and returns the writes of a batch that has become durable.
    pub(crate) fn persisted(&mut self, batch: u64) -> Vec<PendingWrite> {
        self.batches.remove(&batch).unwrap_or_default()
    }

    /// The seed lists that are being written. They come into force once they are durable.
    pub(crate) fn lists(&self) -> impl Iterator<Item = &SeedList> {
        self.batches.values().flatten().flat_map(|write| match write {
            PendingWrite::Lists(lists) => &lists[..],
            _ => &[],
        })
    }

    /// Whether a quorum has the record of a peer on disk.
    pub(crate) fn is_settled(&self, peer: &Addr, quorum: usize) -> bool {
        let is_own_disk_enough = quorum <= 1;
        is_own_disk_enough || (!self.has_recovered && !self.unsettled.contains(peer))
    }

    /// Notes a new record that `seeds` seeds have on disk, this one included.
    pub(crate) fn record_changed(&mut self, peer: Addr, seeds: usize, quorum: usize) {
        self.equal_seeds.clear();
        if seeds < quorum {
            self.unsettled.insert(peer);
        } else {
            self.unsettled.remove(&peer);
        }
    }

    /// Notes that a quorum has acknowledged the record of a peer.
    pub(crate) fn settled(&mut self, peer: &Addr) {
        self.unsettled.remove(peer);
    }

    /// Clears `equal_seeds`, because those seeds may not be in the new seed list.
    pub(crate) fn list_changed(&mut self) {
        self.equal_seeds.clear();
    }

    /// Notes that another seed has the same records as this one. Once a quorum matches, every
    /// record is known to be on a quorum of disks.
    pub(crate) fn mark_same_records(&mut self, seed: Addr, quorum: usize) {
        self.equal_seeds.insert(seed);
        if self.equal_seeds.len() + 1 >= quorum {
            self.has_recovered = false;
            self.unsettled.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::base::time::Time;

    fn addr(port: u16) -> Addr {
        ([127, 0, 0, 1], port).into()
    }

    #[test]
    fn nothing_is_written_after_a_retirement() {
        let (mut writes, mut effects) = (PendingWrites::default(), Vec::new());
        let turn = &mut SeedTurn { now: Time::from_millis(1), ahead: 0, effects: &mut effects };
        writes.persist(turn, vec![PendingWrite::Stage(BootstrapStage::Founding)]);
        writes.persist(turn, vec![PendingWrite::Backup(1), PendingWrite::ClearDisk { stop: true }]);
        writes.persist(turn, vec![PendingWrite::Stage(BootstrapStage::Voting)]);
        assert_eq!(effects.len(), 2);
        assert!(writes.persisted(3).is_empty());
    }

    #[test]
    fn a_record_is_settled_once_a_quorum_has_it_or_has_the_same_registry() {
        let mut writes = PendingWrites::default();
        let peer = addr(6000);
        assert!(writes.is_settled(&peer, 2), "there is no record");
        writes.record_changed(peer, 1, 2);
        assert!(!writes.is_settled(&peer, 2));
        assert!(writes.is_settled(&peer, 1), "alone, this disk is the quorum");
        writes.record_changed(peer, 2, 2);
        assert!(writes.is_settled(&peer, 2));

        writes.record_changed(peer, 1, 3);
        writes.mark_same_records(addr(5001), 3);
        assert!(!writes.is_settled(&peer, 3), "two of five");
        writes.record_changed(addr(6001), 3, 3);
        writes.mark_same_records(addr(5002), 3);
        assert!(!writes.is_settled(&peer, 3), "the first one had other records");
        writes.mark_same_records(addr(5001), 3);
        assert!(writes.is_settled(&peer, 3));

        writes.set_recovered(true);
        assert!(!writes.is_settled(&addr(6002), 3), "no other disk may have what was on this one");
    }
}
