//! The state of a seed as its host and operators read it.

use super::{Held, SeedMachine};
use crate::proto::base::address::Addr;
use crate::proto::base::advice;
use crate::proto::base::identity::Identity;
use crate::proto::base::signature::Signature;
use crate::proto::base::time::Time;
use crate::proto::machine::clock_skew::Clocks;
use crate::proto::machine::readiness::{Obstacle, ObstacleKind, Readiness, waiting_for};
use crate::proto::membership::change::{BootstrapStage, Decision};
use crate::proto::membership::registry::{Record, Registry};
use crate::proto::membership::seed_list::SeedList;
use crate::proto::membership::topology::Topology;
use crate::proto::message::slowness::Slowness;

impl SeedMachine {
    /// Returns the number of names for which this seed has voted, and of the peers that wait for one.
    pub fn claim_counts(&self) -> (usize, usize) {
        self.parts.claims.counts()
    }

    /// Returns the registry.
    pub fn registry(&self) -> &Registry {
        &self.registry
    }

    /// Returns the decisions about a member since this seed started, oldest first.
    pub fn history(&self, peer: &Addr) -> impl Iterator<Item = &Decision> {
        self.parts.history.of(peer)
    }

    /// Returns the latest decisions about any member since this seed started, newest first.
    pub fn decisions(&self) -> impl Iterator<Item = &Decision> {
        self.parts.history.latest()
    }

    /// Returns the changes that this seed has proposed and that are not decided yet, with the votes
    /// so far.
    pub fn proposals(&self) -> impl Iterator<Item = Decision> {
        let me = self.electorate.me();
        self.parts
            .proposals
            .ballots()
            .map(move |ballot| ballot.decision(Time::default(), me, false))
    }

    /// Returns the time since which the history of a member is complete.
    pub fn remembers_since(&self, peer: &Addr) -> Time {
        self.parts.history.complete_since(peer)
    }

    /// Returns the number and the digest of the records that a seed reported last.
    pub fn held_by(&self, seed: &Addr) -> Option<Held> {
        self.parts.sync.held_by(seed)
    }

    /// Returns the seed list in force.
    pub fn seed_list(&self) -> &SeedList {
        self.electorate.list()
    }

    /// Whether the seed list in force is only that of CONFIG, because no other seed has sent one
    /// yet.
    pub fn is_list_assumed(&self) -> bool {
        self.electorate.network().is_assumed()
    }

    /// Returns the number of the seed list in force at another seed; `None` if that seed is not
    /// connected.
    pub fn list_at(&self, seed: &Addr) -> Option<u64> {
        if *seed == self.electorate.me() {
            return Some(self.electorate.network().told_number());
        }
        self.connections.list_at(seed)
    }

    /// Returns the identity of a seed, if links are encrypted.
    pub fn identity_of(&self, seed: &Addr) -> Option<Identity> {
        self.electorate.network().identity(seed)
    }

    /// Returns the seeds that accepted a record, each with its signature if the record is signed.
    pub fn votes_for(&self, record: &Record) -> Vec<(Addr, Option<Signature>)> {
        let voters = self.electorate.voters(record).enumerate();
        voters.map(|(index, voter)| (voter, record.signatures.get(index).copied())).collect()
    }

    /// The members that lag, or have a slow disk.
    #[doc(hidden)]
    pub fn slow_members(&self, now: Time) -> Vec<(Addr, Slowness)> {
        self.parts
            .slow_members
            .all(now)
            .filter(|(peer, _)| self.registry().alive(peer).is_some())
            .collect()
    }

    /// Returns the clocks of other processes that disagree with this one's.
    pub fn clocks(&self) -> &Clocks {
        &self.log.clocks
    }

    /// Returns the overlay as its members report it.
    pub fn topology(&self) -> Topology {
        self.parts.links.topology(&self.registry)
    }

    /// Returns whether this seed is fresh, founding or voting.
    pub fn stage(&self) -> BootstrapStage {
        self.voting.stage
    }

    /// Whether this seed votes yet.
    pub fn is_voting(&self) -> bool {
        self.voting.may_vote
    }

    /// Whether this seed is connected with a quorum of seeds whose disks answer, itself included.
    pub fn has_quorum(&self) -> bool {
        self.connections.working() >= self.electorate.network().quorum()
    }

    /// Whether the seed is ready for use, and why.
    pub fn readiness(&self) -> Readiness {
        let (reachable, of) = (self.seeds_reachable(), self.seeds_configured());
        Readiness::new(self.obstacle(), "connected to a quorum of seeds", reachable, of)
    }

    /// The first condition for being ready that this seed does not meet.
    pub(crate) fn obstacle(&self) -> Option<Obstacle> {
        let without_others = |reason| {
            let others = self.connections.unconnected().map(|(seed, _)| seed);
            waiting_for(reason, &others.collect::<Vec<_>>())
        };
        Some(if self.connections.is_disk_stalled() {
            Obstacle::stalled_disk()
        } else if !self.electorate.is_listed()
            || self.parts.bootstrap.awaits_listing(self.electorate.network())
        {
            Obstacle::new(ObstacleKind::Quorum, advice::NOT_LISTED)
        } else if self.seeds_reachable() < self.electorate.network().quorum() {
            Obstacle::new(
                ObstacleKind::Quorum,
                without_others("not connected to a quorum of seeds"),
            )
        } else if !self.has_quorum() {
            Obstacle::new(
                ObstacleKind::Quorum,
                "no quorum of seeds has a disk that answers; see their logs",
            )
        } else if !self.is_voting() {
            Obstacle::new(
                ObstacleKind::Members,
                without_others("connected to a quorum of seeds; fetching the members"),
            )
        } else {
            return None;
        })
    }

    /// Returns the number of connected seeds, this one included.
    pub fn seeds_reachable(&self) -> usize {
        self.connections.connected()
    }

    /// Returns the number of seeds in force.
    pub fn seeds_configured(&self) -> usize {
        self.electorate.count()
    }
}
