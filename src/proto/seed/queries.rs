//! The state of a seed as its host and operators read it.

use std::time::Duration;

use super::death_detection::CASE_LIFETIME;
use super::{Accusation, Held, Outcome, SeedMachine};
use crate::proto::base::address::{Addr, MemberId};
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
    /// Returns the number of names for which this seed has voted, and of the peers that wait for
    /// one.
    pub fn claim_counts(&self) -> (usize, usize) {
        self.parts.claims.counts()
    }

    /// Returns the registry.
    pub fn registry(&self) -> &Registry {
        &self.registry
    }

    /// Returns the decisions about a member since this seed started, oldest first.
    pub(crate) fn history(&self, peer: &Addr) -> impl Iterator<Item = Outcome> {
        self.parts.history.of(peer).map(|outcome| self.with_all_votes(outcome))
    }

    /// Returns the latest decisions about any member since this seed started, newest first.
    pub(crate) fn decisions(&self) -> impl Iterator<Item = Outcome> {
        self.parts.history.latest().map(|outcome| self.with_all_votes(outcome))
    }

    fn with_all_votes(&self, outcome: &Outcome) -> Outcome {
        let mut outcome = outcome.clone();
        self.parts.accusations.complete(&mut outcome);
        outcome
    }

    /// Returns the reports of the death of the incarnation that the registry has at an address.
    pub(crate) fn accusation(&self, peer: &Addr) -> Option<&Accusation> {
        let incarnation = self.registry.get(peer)?.incarnation;
        self.parts.accusations.of(MemberId { peer: *peer, incarnation })
    }

    /// Returns the number of members that have to report a member's death before the seeds vote.
    pub(crate) fn reports_needed(&self, peer: &Addr) -> usize {
        self.parts.deaths.reports_needed(&self.registry, peer)
    }

    /// Whether a member was lately reported dead, and has sent this seed nothing since.
    pub(crate) fn suspects(&self, now: Time, peer: &Addr) -> bool {
        let last_report = self.accusation(peer).and_then(|accusation| accusation.last_report);
        let Some(reported) = last_report else { return false };

        let conns = self.connections.of_member(&self.registry, *peer);
        let has_sent = conns.iter().any(|(_, last_message)| reported < *last_message);
        self.registry.alive(peer).is_some() && now < reported + CASE_LIFETIME && !has_sent
    }

    /// Returns the changes that this seed has proposed and that are not decided yet, with the votes
    /// so far.
    pub(crate) fn proposals(&self) -> impl Iterator<Item = Decision> {
        let me = self.electorate.me();
        self.parts
            .proposals
            .ballots()
            .map(move |ballot| ballot.decision(Time::default(), me, false))
    }

    /// Returns the time since which the history of a member is complete.
    pub(crate) fn remembers_since(&self, peer: &Addr) -> Time {
        self.parts.history.complete_since(peer)
    }

    /// Returns the number and the digest of the records that a seed reported last.
    pub(crate) fn held_by(&self, seed: &Addr) -> Option<Held> {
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
    pub(crate) fn identity_of(&self, seed: &Addr) -> Option<Identity> {
        self.electorate.network().identity(seed)
    }

    /// Returns the seeds that accepted a record, each with its signature if the record is signed.
    pub(crate) fn votes_for(&self, record: &Record) -> Vec<(Addr, Option<Signature>)> {
        let voters = self.electorate.voters(record).enumerate();
        voters.map(|(index, voter)| (voter, record.signatures.get(index).copied())).collect()
    }

    /// The members that lag, or have a slow disk.
    pub fn slow_members(&self, now: Time) -> Vec<(Addr, Slowness)> {
        self.parts
            .slow_members
            .all(now)
            .filter(|(peer, _)| self.registry().alive(peer).is_some())
            .collect()
    }

    /// Returns the clocks of other processes that disagree with this one's.
    pub(crate) fn clocks(&self) -> &Clocks {
        &self.log.clocks
    }

    pub(crate) fn suspect_timeout(&self) -> Duration {
        self.electorate.suspect_timeout()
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
    pub(crate) fn has_quorum(&self) -> bool {
        self.connections.working() >= self.electorate.network().quorum()
    }

    /// Whether the seed is ready for use, and why.
    pub fn readiness(&self) -> Readiness {
        let reachable = self.seeds_reachable();
        let of = self.seeds_configured();
        Readiness::new(self.obstacle(), "connected to a quorum of seeds", reachable, of)
    }

    /// The first condition for being ready that this seed does not meet. `None` if it is ready.
    pub(crate) fn obstacle(&self) -> Option<Obstacle> {
        if self.connections.is_disk_stalled() {
            return Some(Obstacle::stalled_disk());
        }

        // A new seed is of no use until the others have added it to their list.
        let network = self.electorate.network();
        if !self.electorate.is_listed() || self.parts.bootstrap.awaits_listing(network) {
            return Some(Obstacle::new(
                ObstacleKind::Quorum,
                advice::NOT_LISTED.words(self.electorate.reader()),
            ));
        }

        // A change needs a quorum of seeds that are connected, and whose disks answer.
        if self.seeds_reachable() < network.quorum() {
            let reason = self.with_unconnected_seeds("not connected to a quorum of seeds");
            return Some(Obstacle::new(ObstacleKind::Quorum, reason));
        }
        if !self.has_quorum() {
            let reason = "no quorum of seeds has a disk that answers; see their logs";
            return Some(Obstacle::new(ObstacleKind::Quorum, reason));
        }

        if !self.is_voting() {
            let reason =
                self.with_unconnected_seeds("connected to a quorum of seeds; fetching the members");
            return Some(Obstacle::new(ObstacleKind::Members, reason));
        }
        None
    }

    /// Adds the seeds that are not connected to the reason for an obstacle.
    fn with_unconnected_seeds(&self, reason: &str) -> String {
        let unconnected = self.connections.unconnected().map(|(seed, _)| seed);
        waiting_for(reason, &unconnected.collect::<Vec<_>>())
    }

    /// Returns the number of connected seeds, this one included.
    pub fn seeds_reachable(&self) -> usize {
        self.connections.connected()
    }

    /// Returns the number of seeds in force.
    pub(crate) fn seeds_configured(&self) -> usize {
        self.electorate.count()
    }
}
