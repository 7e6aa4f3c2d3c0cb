//! Passes each event that a part of a seed reports to the parts that act on it.
//!
//! A write that has reached the disk is such an event. A committed record enters the registry only
//! then.

use super::SeedParts;
use super::ballot::ChangeKey;
use super::context::SeedContext;
use super::event::SeedEvent;
use super::pending_writes::PendingWrite;
use super::status::Outcome;
use crate::proto::base::address::{Addr, MemberId};
use crate::proto::base::planted::Flaw;
use crate::proto::machine::event::Event;
use crate::proto::membership::change::{BootstrapStage, ChangeKind, Decision};
use crate::proto::membership::registry::{Merge, Record, Status};
use crate::proto::message::seed::Rejection;
use crate::proto::message::{Council, Envelope};

impl SeedParts {
    /// Passes an event that one part has reported to the parts that act on it. Parts do not call
    /// each other, so this is where one step leads to the next.
    pub(super) fn event(&mut self, cx: &mut SeedContext<'_>, event: SeedEvent) {
        match event {
            // A change of a record, from its proposal to the answer for the peer.
            SeedEvent::Propose { change, request } => self.proposals.propose(cx, change, request),
            SeedEvent::Judge { change, ballot } => {
                self.judge.judge(cx, &self.deaths, change, ballot);
            }
            SeedEvent::Voted { ballot, vote, known } => {
                self.proposals.cast(cx, ballot, vote, known);
            }
            SeedEvent::VotedOnDeath(vote) => {
                cx.broadcast(Envelope::DeathVote(Box::new(vote.clone())));
                self.accusations.add_vote(cx.turn.wall(), cx.electorate.me(), vote);
            }
            SeedEvent::VoteProbeEnded => {
                self.judge.probe_next(cx);
                // One vote fewer may be open now, which makes room for the probes below.
                cx.events.push(SeedEvent::ProbesWaiting);
            }
            SeedEvent::Rejected { decision, reason } => {
                if decision.change.kind == ChangeKind::Dead {
                    self.deaths.rejected(cx, &decision);
                }

                // The other seeds have voted, but only the proposer knows the outcome.
                let rejection = Rejection { decision: *decision, reason };
                cx.broadcast(Envelope::Rejection(Box::new(rejection.clone())));
                self.history.add(Outcome::new(cx, rejection.decision, Some(rejection.reason)));
            }
            SeedEvent::NeedsNoVote(key) => self.proposals.committed_elsewhere(cx, &key),
            SeedEvent::AlreadyCommitted { request, kind, peer } => {
                self.proposals.answer_committed(cx, request, kind, &peer);
            }
            SeedEvent::Granted { request, kind, votes } => {
                self.requests.grant(cx, request, kind, votes);
            }
            SeedEvent::Persisted(write) => self.persisted(cx, write),
            SeedEvent::RecordStored { peer, record, ballot, decision } => {
                self.proposals.record_stored(cx, peer, record, ballot, decision);
            }

            // Members that may be dead.
            SeedEvent::DeathReported { peer, incarnation } => {
                let is_under_way =
                    |key: &ChangeKey| self.proposals.is_open(key) || self.judge.is_open(key);
                self.deaths.review(cx, MemberId { peer, incarnation }, is_under_way);
            }
            SeedEvent::ProbesWaiting => {
                // Each probe of a member may lead to a vote on its death. So the probes wait while
                // too many such votes are open.
                if self.judge.has_room_for_own() {
                    self.deaths.probe_next(cx);
                }
            }

            // The bootstrap, which decides when this seed may vote.
            SeedEvent::VotingBegins => self.judge.release_held(cx),
            SeedEvent::StageChanged => {
                // The other seeds learn the new stage from a comparison.
                self.compare_anew(cx);
                if cx.voting.stage == BootstrapStage::Voting {
                    self.bootstrap.begin_voting(cx);
                } else {
                    self.advance(cx);
                }
            }
            SeedEvent::SeedCompared | SeedEvent::WaitForSeedsEnded => self.advance(cx),

            SeedEvent::RemovalDue => self.sync.remove_expired(cx),

            // Changes of the seed list. `StaleVotes` is a defect that only tests plant.
            SeedEvent::ListChanged => {
                self.claims.list_changed(cx);
                self.bootstrap.follow_list(cx);
                if cx.electorate.flaw() != Flaw::StaleVotes {
                    self.proposals.reopen(cx);
                }
                cx.events.push(SeedEvent::VotesReopened);
            }
            // The seeds have lost data, perhaps with votes on locks. So no waiter gets a lock until
            // the holders have had time to renew theirs.
            SeedEvent::LossNoticed => self.claims.await_holders(cx.turn.now),
            // The rest of `ListChanged`, which runs after the reopened proposals were sent.
            SeedEvent::VotesReopened => {
                if cx.electorate.flaw() != Flaw::StaleVotes {
                    self.proposals.repeat_commits(cx);
                }
                self.compare_anew(cx);
                self.advance(cx);
                cx.events.push(SeedEvent::CheckConfig);
            }
            SeedEvent::CheckConfig => self.lists.check_config(cx),
            SeedEvent::ReturnRequested => self.apply_again(cx),
            SeedEvent::GiveUpNetwork { holder, lists } => self.give_up_network(cx, holder, lists),
        }
    }

    /// Continues with the step that waited until a write was on disk. A change takes effect and is
    /// answered only now, because a crash could have undone it before.
    fn persisted(&mut self, cx: &mut SeedContext<'_>, write: PendingWrite) {
        match write {
            PendingWrite::Record { peer, record, ballot, decision } => {
                if let Some(decision) = &decision {
                    self.history.add(Outcome::new(cx, Decision::clone(decision), None));
                }

                // Unless this seed has proposed the record, the seed that has sent it has it on
                // disk, too.
                let is_own = ballot.is_some_and(|ballot| ballot.proposer == cx.electorate.me());
                let at_seeds = if is_own { 1 } else { 2 };
                self.add_record(cx, peer, record.clone(), at_seeds);

                if let Some(ballot) = ballot {
                    cx.events.push(SeedEvent::RecordStored { peer, record, ballot, decision });
                }
            }
            PendingWrite::Stage(stage) => self.bootstrap.stage_persisted(cx, stage),
            // No step waits for these.
            PendingWrite::Founders(_)
            | PendingWrite::Backup(_)
            | PendingWrite::Config(_)
            | PendingWrite::LastHolders(..)
            | PendingWrite::HoldersMissed(_)
            | PendingWrite::ForgetClaim { .. } => {}
            PendingWrite::Lists(lists) => self.lists.lists_persisted(cx, lists),
            PendingWrite::Acceptor { to, answer, .. } => self.lists.answer(cx, to, *answer),
            PendingWrite::ClearDisk { stop: true } => cx.turn.stopped(),
            PendingWrite::ClearDisk { stop: false } => {}
            // These two write nothing. They show that the records which `seed` has sent before are
            // on disk.
            PendingWrite::Compared { seed, stage } => {
                cx.connections.compared(&seed, stage);
                cx.events.push(SeedEvent::SeedCompared);
            }
            PendingWrite::Expired { seed, round } => cx.send(&seed, Council::Expired { round }),
            PendingWrite::Claim { claim, answers } => {
                self.claims.written(cx, &claim);
                for (conn, answer) in answers {
                    cx.turn.send(conn, answer);
                }
            }
            PendingWrite::Forget { peer, incarnation } => {
                if cx.registry.drop_record(cx.turn.now, peer, incarnation) {
                    self.record_changed(cx, &peer, None);
                    self.history.remove(&peer);
                }
            }
        }
    }

    /// Enters a committed record into the registry, now that it is on this seed's disk. `at_seeds`
    /// is the number of seeds that are known to have it on disk.
    ///
    /// A [transition](crate::proto::membership::registry::Merge::Transition) is also logged and
    /// sent to the peers.
    fn add_record(
        &mut self,
        cx: &mut SeedContext<'_>,
        peer: Addr,
        record: Record,
        at_seeds: usize,
    ) {
        let of = cx.electorate.seeds_at_vote(&record);
        let votes = record.voters.len();
        let incarnation = record.incarnation;
        let status = record.status;
        let identity = record.identity;

        // Changed records go to the peers in batches, called updates, which also clear the cached
        // member list. If this peer is in the next update, `add` need not clear that cache. A flaw
        // is a defect that only tests plant.
        let is_in_update = self.requests.has_change(&peer);
        let flaw = cx.electorate.flaw();
        let added = cx.registry.add(cx.turn.wall(), peer, record, is_in_update, flaw);
        if added.merge == Merge::Nothing {
            return;
        }
        cx.writes.record_changed(peer, at_seeds, cx.quorum());

        // Nothing is logged or sent to the peers if only the voters or the time differ, or if an
        // expired record has come back. Only the hash tree for comparisons is updated, and peers
        // may fetch the changed member list again.
        if added.merge != Merge::Transition || added.is_stale {
            self.sync.record_changed(cx.registry, &peer);
            cx.connections.list_changed();
            return;
        }

        cx.turn.log(match status {
            Status::Alive => Event::RegistrationCommitted { peer, incarnation, votes, of },
            Status::Left => Event::LeaveCommitted { peer, votes, of, incarnation },
            Status::Dead => Event::DeadNodeCommitted { peer, votes, of, incarnation },
        });
        cx.turn.log(Event::PeerList { size: cx.registry.size() });
        self.record_changed(cx, &peer, Some(status));

        // Reports of this member's death may be obsolete now. So is this seed's own ballot on the
        // same change, if another seed has committed it first.
        self.deaths.settle(peer, incarnation, status);
        if status != Status::Alive {
            self.links.remove(&peer);
        }
        let key = ChangeKey { kind: ChangeKind::to(status), peer, incarnation, identity };
        self.proposals.committed_elsewhere(cx, &key);
    }

    /// Updates the parts that depend on the registry after a change of a record. `status` is the
    /// new one; `None` if the record was dropped.
    fn record_changed(&mut self, cx: &mut SeedContext<'_>, peer: &Addr, status: Option<Status>) {
        self.sync.record_changed(cx.registry, peer);
        cx.connections.list_changed();
        self.requests.record_changed(cx.turn.now, *peer, status, cx.connections.len());
    }
}
