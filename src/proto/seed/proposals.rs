//! The changes that this seed has proposed, from the request of a peer to the answer.
//!
//! The seed sends a proposal to all seeds at once and counts their votes. With a quorum of accepts
//! it writes the record to its disk and sends it to the others. It grants the request when a quorum
//! has the record on disk (docs/design/membership.md).
//!
//! A change needs accepts from a quorum of all seeds of the list in force, reachable or not. If
//! unreachable seeds lowered the quorum, both halves of a partitioned network could decide on their
//! own.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::ballot::{Accept, BallotId, ChangeKey, RequestId, Vote, key};
use super::context::SeedContext;
use super::event::SeedEvent;
use super::judge::WAVE_PAUSE;
use super::pending_writes::PendingWrite;
use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::limits::Limit;
use crate::proto::base::time::Time;
use crate::proto::base::timers::Timers;
use crate::proto::machine::Conn;
use crate::proto::machine::event::Event;
use crate::proto::membership::change::{CastVote, Change, ChangeKind, Decision};
use crate::proto::membership::registry::{Facts, Record};
use crate::proto::membership::seed_list::SeedList;
use crate::proto::message::{Council, Message, ToPeer};

/// Maximum number of open ballots; further requests are denied. The limit is doubled for deaths, so
/// that a flood of join requests cannot block them.
const MAX_BALLOTS: usize = 8_192;
/// Maximum number of pending requests per connection. An honest peer needs few: a registration,
/// perhaps another in a later incarnation, and a leave.
const MAX_REQUESTS: usize = 4;
/// Time for which a ballot stays open after the timeout of the voters' probes. A peer waits longer
/// than that for its seed, so it receives the reason for a failure.
const VOTE_MARGIN: Duration = Duration::from_millis(400);
/// Ballot timeout while no quorum of seeds is reachable. Seeds that start together find each other
/// in that time, and the peer is still answered within a second.
const NO_QUORUM_TIMEOUT: Duration = Duration::from_millis(600);

/// The open ballots by number, at most one for each change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Proposals {
    ballots: BTreeMap<u64, Ballot>,
    by_change: BTreeMap<ChangeKey, u64>,
    last_ballot: u64,
    /// Number of waiting requests of each connection.
    requests: BTreeMap<Conn, usize>,
    deadlines: Timers<u64>,
}

impl Proposals {
    /// Starts the ballot numbers at the current time, so they are not reused after a restart. A
    /// late vote from before the restart then matches no ballot.
    pub(crate) fn start(&mut self, now: Time) {
        self.last_ballot = now.micros();
    }

    /// Time of the next deadline.
    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.deadlines.next()
    }

    /// Handles a ballot whose deadline has passed, which normally rejects it.
    ///
    /// A join gets more time while its peer is connected, and a quorum of working seeds may still
    /// accept it. After a denial the peer would request again, and all seeds would probe again.
    pub(crate) fn wake(&mut self, cx: &mut SeedContext<'_>) {
        let Some((_, number)) = self.deadlines.due(cx.turn.now) else { return };
        let Some(ballot) = self.ballots.get(&number) else { return };

        let conns = ballot.requests.iter().map(|request| request.conn);
        let waiting: Vec<Conn> =
            conns.filter(|conn| cx.connections.session(*conn).is_some()).collect();
        let is_awaited_join = ballot.change.kind == ChangeKind::Join && !waiting.is_empty();
        let possible_accepts = cx.connections.working().saturating_sub(ballot.rejects.len());

        if is_awaited_join && possible_accepts >= cx.quorum() {
            self.deadlines.set(number, cx.turn.now + cx.electorate.probe_timeout());
            // The empty update is a sign of life, which makes the peer wait longer for this seed.
            cx.turn.send_many(waiting, ToPeer::Update([].into()));
        } else {
            cx.turn.timed_out("votes");
            self.reject(cx, number);
        }
    }

    pub(crate) fn ballots(&self) -> impl Iterator<Item = &Ballot> {
        self.ballots.values()
    }

    /// Whether there is an open ballot on a change.
    pub(crate) fn is_open(&self, key: &ChangeKey) -> bool {
        self.by_change.contains_key(key)
    }

    /// Whether `conn` has reached `MAX_REQUESTS`.
    pub(crate) fn has_too_many_requests(&self, conn: Conn) -> bool {
        self.requests.get(&conn).is_some_and(|requests| *requests >= MAX_REQUESTS)
    }

    /// Returns the connections of peers that wait to be registered. These peers are not sent
    /// registry changes. A grant brings the whole list, and after a denial the next poll brings
    /// them.
    pub(crate) fn waiting_to_join(&self) -> BTreeSet<Conn> {
        let joins = self.ballots.values().filter(|ballot| ballot.change.kind == ChangeKind::Join);
        joins.flat_map(|ballot| &ballot.requests).map(|request| request.conn).collect()
    }

    /// The messages that propose all open changes to a seed.
    pub(crate) fn messages(&self, list: u64) -> impl Iterator<Item = Council> {
        self.ballots.iter().map(move |(number, ballot)| Council::Propose {
            ballot: *number,
            change: ballot.change.clone(),
            list,
        })
    }

    // The table of ballots.

    fn has_room(&self, kind: ChangeKind) -> bool {
        let room = if kind == ChangeKind::Dead { 2 * MAX_BALLOTS } else { MAX_BALLOTS };
        self.ballots.len() < room
    }

    /// Lets a request wait for the ballot on a change. Returns false if there is none.
    fn share_ballot(&mut self, key: &ChangeKey, request: Option<RequestId>) -> bool {
        let ballot = self.by_change.get(key);
        let Some(ballot) = ballot.and_then(|ballot| self.ballots.get_mut(ballot)) else {
            return false;
        };

        if let Some(request) = request
            && ballot.requests.insert(request)
        {
            *self.requests.entry(request.conn).or_default() += 1;
        }
        true
    }

    /// Opens a ballot; returns its number.
    fn open(&mut self, deadline: Time, ballot: Ballot) -> u64 {
        self.last_ballot += 1;
        self.deadlines.set(self.last_ballot, deadline);
        self.by_change.insert(key(&ballot.change), self.last_ballot);
        for request in &ballot.requests {
            *self.requests.entry(request.conn).or_default() += 1;
        }
        self.ballots.insert(self.last_ballot, ballot);
        self.last_ballot
    }

    /// Removes a ballot with its deadline. Its requests no longer count for their connections.
    fn close(&mut self, number: u64) -> Option<Ballot> {
        let closed = self.ballots.remove(&number)?;
        self.by_change.remove(&key(&closed.change));
        self.deadlines.cancel(&number);

        for request in &closed.requests {
            if let Some(requests) = self.requests.get_mut(&request.conn) {
                *requests = requests.saturating_sub(1);
                if *requests == 0 {
                    self.requests.remove(&request.conn);
                }
            }
        }
        Some(closed)
    }

    /// The deadline of a ballot that opens now. It leaves the voters time for their probes.
    fn deadline(cx: &SeedContext<'_>, &Change { kind, peer, .. }: &Change) -> Time {
        let probe = cx.probe_time(&peer);
        let timeout = if cx.connections.reachable() < cx.quorum() {
            NO_QUORUM_TIMEOUT
        } else if kind == ChangeKind::Dead {
            // If many members are reported dead at once, the voters probe twice.
            VOTE_MARGIN + probe * 2 + WAVE_PAUSE
        } else {
            VOTE_MARGIN + probe
        };
        cx.turn.now + timeout + cx.seeds_allowance()
    }

    // From the request to the votes.

    /// Proposes a change to all seeds. `request` waits for the outcome. If the change is proposed
    /// already, the request waits for that ballot.
    pub(crate) fn propose(
        &mut self,
        cx: &mut SeedContext<'_>,
        change: Change,
        request: Option<RequestId>,
    ) {
        // A member that is back at another address has not died. Its old address gets a leave.
        let change = cx.registry.death_or_move(change);
        let has_ballot = self.share_ballot(&key(&change), request);
        if has_ballot {
            return;
        }

        if !self.has_room(change.kind) {
            cx.turn.over_limit(Limit::Ballots, Some(change.peer));
            if let Some(RequestId { conn, request }) = request {
                let reason = "too many open proposals; try again".to_owned();
                cx.turn.send(conn, ToPeer::Denied { request, votes: 0, reason, known: 0 });
            }
            return;
        }

        log_proposal(cx, &change);
        let mut ballot = Ballot::new(change.clone());
        ballot.requests.extend(request);
        let number = self.open(Self::deadline(cx, &change), ballot);

        // All seeds get the proposal at once. One after another would take too long: a single dead
        // seed could outlast the peer's timeout.
        let list = cx.electorate.network().told_number();
        cx.broadcast(Council::Propose { ballot: number, change: change.clone(), list });

        // This seed votes like any other.
        let ballot = BallotId { proposer: cx.electorate.me(), ballot: number };
        cx.events.push(SeedEvent::Judge { change, ballot });
    }

    /// Delivers this seed's vote to the proposer, which may be this seed.
    pub(crate) fn cast(
        &mut self,
        cx: &mut SeedContext<'_>,
        to: BallotId,
        vote: Vote,
        known: Incarnation,
    ) {
        let BallotId { proposer, ballot } = to;
        if proposer == cx.electorate.me() {
            self.count(cx, ballot, proposer, vote, known);
            return;
        }

        let accept = vote.is_ok();
        let (reason, signature) = match vote {
            Ok(Accept { reason, signature }) => (reason, signature),
            Err(reason) => (reason, None),
        };
        let list = cx.electorate.network().told_number();
        cx.send(&proposer, Council::Vote { ballot, accept, reason, known, signature, list });
    }

    /// Counts the vote of another seed. An accept without that seed's signature counts as a
    /// rejection, because no other seed could check it.
    pub(crate) fn vote_received(
        &mut self,
        cx: &mut SeedContext<'_>,
        ballot: u64,
        voter: Addr,
        vote: Vote,
        known: Incarnation,
    ) {
        let Some(open) = self.ballots.get(&ballot) else { return };
        let vote = vote.and_then(|accept| {
            let signature = accept.signature.as_ref();
            let is_signed = cx.electorate.has_signed_accept(&open.change, &voter, signature);
            if is_signed { Ok(accept) } else { Err("accepts, but has not signed it".to_owned()) }
        });
        self.count(cx, ballot, voter, vote, known);
    }

    /// Counts a vote for this seed's ballot `number`, and acts if the vote decides it. `known` is
    /// the greatest incarnation of the peer in the voter's records.
    ///
    /// An accepted record goes to this seed's disk first. [`Self::record_stored`] then sends it to
    /// the other seeds.
    fn count(
        &mut self,
        cx: &mut SeedContext<'_>,
        number: u64,
        voter: Addr,
        vote: Vote,
        known: Incarnation,
    ) {
        let quorum = cx.quorum();
        let Some(ballot) = self.ballots.get_mut(&number) else { return };

        match ballot.count(voter, vote, known, cx.electorate.list(), quorum) {
            VoteEffect::Undecided => {}
            VoteEffect::Rejected => self.reject(cx, number),
            VoteEffect::Accepted(record) => {
                debug_assert!(
                    record.voters.len() >= quorum,
                    "a commit without a quorum of the seeds in force"
                );

                // The ballot stays open until a quorum has the record on disk.
                let deadline = cx.turn.now
                    + cx.electorate.probe_timeout()
                    + VOTE_MARGIN
                    + cx.seeds_allowance();
                self.deadlines.set(number, deadline);

                let me = cx.electorate.me();
                let decision = ballot.decision(cx.turn.wall(), me, true);
                cx.persist(vec![PendingWrite::Record {
                    peer: ballot.change.peer,
                    record,
                    ballot: Some(BallotId { proposer: me, ballot: number }),
                    decision: Some(Box::new(decision)),
                }]);
            }
        }
    }

    /// Closes a ballot that has failed: too few seeds have accepted the change, or have stored it
    /// in time. Logs the reason, and denies the waiting requests with it.
    fn reject(&mut self, cx: &mut SeedContext<'_>, number: u64) {
        let Some(ballot) = self.close(number) else { return };
        let decision = ballot.decision(cx.turn.wall(), cx.electorate.me(), false);

        let seeds = cx.electorate.seeds();
        let reason = match &ballot.stage {
            Stage::Voting => ballot.reason(seeds, cx.quorum()),
            Stage::Committing { durable, .. } => {
                let slow = seeds.iter().filter(|seed| !durable.contains(seed)).copied();
                format!(
                    "accepted, but only {} of {} seeds have it on disk; look at the disk of {}",
                    durable.len(),
                    seeds.len(),
                    Addr::join(&slow.collect::<Vec<_>>())
                )
            }
        };
        log_rejection(cx, &ballot, &reason);

        let votes = u32::try_from(ballot.accepts.len()).unwrap_or(u32::MAX);
        let known = ballot.known;
        for &RequestId { conn, request } in &ballot.requests {
            // A seed accepts a join only if the peer answers its probe in time, which a distant
            // peer may fail to do. The answer to this ping measures the round trip, so that this
            // seed's next probe allows for it. The ping is sent whatever the reason of the
            // rejection.
            cx.turn.send(conn, Message::Ping(cx.turn.wall().micros()));
            cx.turn.send(conn, ToPeer::Denied { request, votes, reason: reason.clone(), known });
        }

        cx.events.push(SeedEvent::Rejected { decision: Box::new(decision), reason });
    }

    // From the commit to the answer.

    /// Continues a commit once its record is on this seed's disk. The proposer sends the commit to
    /// the other seeds, and counts its own disk. Any other seed acknowledges the commit to the
    /// proposer.
    pub(crate) fn record_stored(
        &mut self,
        cx: &mut SeedContext<'_>,
        peer: Addr,
        record: Record,
        BallotId { proposer, ballot }: BallotId,
        decision: Option<Box<Decision>>,
    ) {
        match decision {
            Some(decision) if proposer == cx.electorate.me() => {
                cx.broadcast(Council::Commit { ballot, peer, record, decision });
                self.acknowledged(cx, ballot, proposer);
            }
            _ => {
                let list = cx.electorate.network().told_number();
                cx.send(&proposer, Council::Committed { ballot, list });
            }
        }
    }

    /// Notes that a seed has the record of a ballot on disk. With a quorum of such seeds the
    /// waiting requests are granted.
    pub(crate) fn acknowledged(&mut self, cx: &mut SeedContext<'_>, ballot: u64, seed: Addr) {
        let Some(open) = self.ballots.get_mut(&ballot) else { return };
        let Stage::Committing { durable, .. } = &mut open.stage else { return };
        durable.insert(seed);
        let disks = durable.iter().filter(|seed| cx.electorate.is_seed(seed)).count();
        if disks < cx.quorum() {
            return;
        }

        let Some(ballot) = self.close(ballot) else { return };
        let Change { kind, peer, .. } = ballot.change;
        let votes = ballot.accepts.len();
        cx.writes.settled(&peer);
        for request in ballot.requests {
            cx.events.push(SeedEvent::Granted { request, kind, votes });
        }

        // A member that has moved is still listed at its former addresses, so propose leaves for
        // those.
        if kind == ChangeKind::Join {
            for change in cx.registry.leaves_of_former_addresses(cx.turn.wall(), &peer) {
                cx.events.push(SeedEvent::Propose { change, request: None });
            }
        }
    }

    /// Ends the ballot on a change that another proposer has committed first. The waiting requests
    /// are answered with its record.
    pub(crate) fn committed_elsewhere(&mut self, cx: &mut SeedContext<'_>, key: &ChangeKey) {
        let Some(ballot) = self.by_change.get(key).copied() else { return };
        if self.ballots.get(&ballot).is_none_or(|ballot| ballot.stage != Stage::Voting) {
            return;
        }

        let Some(ballot) = self.close(ballot) else { return };
        for request in ballot.requests {
            self.answer_committed(cx, request, key.kind, &key.peer);
        }
    }

    /// Grants a request for a change that this seed's registry has already.
    ///
    /// A grant promises that a quorum has the record on disk. If that is not known, this seed
    /// repeats the commit, and the request waits for the acknowledgements.
    pub(crate) fn answer_committed(
        &mut self,
        cx: &mut SeedContext<'_>,
        request: RequestId,
        kind: ChangeKind,
        peer: &Addr,
    ) {
        let Some(record) = cx.registry.get(peer) else { return };
        if cx.writes.is_settled(peer, cx.quorum()) {
            let votes = record.voters.len();
            cx.events.push(SeedEvent::Granted { request, kind, votes });
            return;
        }

        // A ballot repeats the commit. If one is open for this change, the request waits for it.
        let change = Change {
            kind: ChangeKind::to(record.status),
            peer: *peer,
            incarnation: record.incarnation,
            at: record.at,
            reporters: Vec::new(),
            identity: record.identity,
        };
        let has_ballot = self.share_ballot(&key(&change), Some(request));
        if has_ballot {
            return;
        }

        // The new ballot needs no votes. It takes them from the record, which is on this disk.
        let record = record.clone();
        let me = cx.electorate.me();
        let mut ballot = Ballot::new(change);
        ballot.requests.insert(request);
        let voted = |voter| (voter, Accept { reason: "voted before".into(), signature: None });
        ballot.accepts = cx.electorate.voters(&record).map(voted).collect();
        ballot.stage = Stage::Committing { record: record.clone(), durable: BTreeSet::from([me]) };

        // `true` marks the decision as committed, for the history that the other seeds keep.
        let decision = Box::new(ballot.decision(cx.turn.wall(), me, true));
        let number = self.open(Self::deadline(cx, &ballot.change), ballot);
        cx.broadcast(Council::Commit { ballot: number, peer: *peer, record, decision });
    }

    // Seed list changes.

    /// Restarts every ballot that is still collecting votes. Votes under the former seed list do
    /// not count any more.
    pub(crate) fn reopen(&mut self, cx: &mut SeedContext<'_>) {
        let voting = self.ballots.iter().filter(|(_, ballot)| ballot.stage == Stage::Voting);
        let numbers: Vec<u64> = voting.map(|(number, _)| *number).collect();

        for number in numbers {
            let Some(Ballot { change, requests, .. }) = self.close(number) else { continue };
            if requests.is_empty() {
                cx.events.push(SeedEvent::Propose { change: change.clone(), request: None });
            }
            // The first of these opens the new ballot, and the other requests share it.
            for request in requests {
                cx.events
                    .push(SeedEvent::Propose { change: change.clone(), request: Some(request) });
            }
        }
    }

    /// Sends all open commits again, because a new seed may have missed them.
    pub(crate) fn repeat_commits(&self, cx: &mut SeedContext<'_>) {
        let wall = cx.turn.wall();
        let me = cx.electorate.me();
        for (number, ballot) in &self.ballots {
            if let Some(commit) = ballot.commit(*number, wall, me) {
                cx.broadcast(commit);
            }
        }
    }

    /// The number of the last ballot, and how many are open.
    #[cfg(test)]
    pub(crate) fn counts(&self) -> (u64, usize) {
        (self.last_ballot, self.ballots.len())
    }
}

fn log_proposal(cx: &mut SeedContext<'_>, change: &Change) {
    let Change { peer, incarnation, .. } = *change;
    let (kind, event) = match change.kind {
        ChangeKind::Join => {
            ("registration proposed", Event::RegistrationProposed { peer, incarnation })
        }
        ChangeKind::Dead => {
            let reporters = change.reporters.clone();
            ("dead-node proposed", Event::DeadNodeProposed { peer, reporters, incarnation })
        }
        ChangeKind::Leave => return,
    };
    cx.log_step(event, kind, peer, &incarnation.to_string());
}

/// Logs that a ballot has failed, with the number of its accepts and the reason.
fn log_rejection(cx: &mut SeedContext<'_>, ballot: &Ballot, outcome: &str) {
    let peer = ballot.change.peer;
    let votes = ballot.accepts.len();
    let of = cx.electorate.count();
    let reason = outcome.to_owned();

    let (kind, event) = match ballot.change.kind {
        ChangeKind::Join => {
            ("registration rejected", Event::RegistrationRejected { peer, votes, of, reason })
        }
        ChangeKind::Leave => ("leave rejected", Event::LeaveRejected { peer, votes, of, reason }),
        ChangeKind::Dead => {
            ("dead-node rejected", Event::DeadNodeRejected { peer, votes, of, reason })
        }
    };
    cx.log_step(event, kind, peer, outcome);
}

/// The phase of a ballot.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Stage {
    /// Seeds are voting.
    Voting,
    /// A quorum has accepted. `durable` are the seeds that have the record on disk.
    Committing { record: Record, durable: BTreeSet<Addr> },
}

/// The votes on one change, and the requests that wait for the outcome.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Ballot {
    pub change: Change,
    pub accepts: BTreeMap<Addr, Accept>,
    pub rejects: BTreeMap<Addr, String>,
    /// Greatest incarnation of the peer that any counted voter has a record of.
    pub known: Incarnation,
    pub requests: BTreeSet<RequestId>,
    pub stage: Stage,
}

/// Effect of a vote on its ballot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum VoteEffect {
    /// The vote decides nothing. Either more votes are needed, or this one does not count: it came
    /// too late, was a duplicate, or did not come from a seed.
    Undecided,
    /// This vote made the quorum.
    Accepted(Record),
    /// A quorum of accepts can no longer be reached.
    Rejected,
}

impl Ballot {
    pub(crate) fn new(change: Change) -> Self {
        Self {
            change,
            accepts: BTreeMap::new(),
            rejects: BTreeMap::new(),
            known: 0,
            requests: BTreeSet::new(),
            stage: Stage::Voting,
        }
    }

    /// Counts a vote, and returns whether it decides the ballot. Only the first vote of each seed
    /// in `list` counts. `known` is the greatest incarnation of the peer in the voter's records.
    pub(crate) fn count(
        &mut self,
        voter: Addr,
        vote: Vote,
        known: Incarnation,
        list: &SeedList,
        quorum: usize,
    ) -> VoteEffect {
        if self.stage != Stage::Voting || self.has_voted(&voter) || !list.contains(&voter) {
            return VoteEffect::Undecided;
        }

        // Drop the votes of seeds that are no longer in `list`. That happens while the list is only
        // taken from CONFIG, and the file is edited during the ballot.
        self.accepts.retain(|voter, _| list.contains(voter));
        self.rejects.retain(|voter, _| list.contains(voter));

        self.known = self.known.max(known);
        match vote {
            Ok(accept) => {
                self.accepts.insert(voter, accept);
            }
            Err(reason) => {
                self.rejects.insert(voter, reason);
            }
        }

        if self.accepts.len() >= quorum {
            let record = self.record(list);
            self.stage = Stage::Committing { record: record.clone(), durable: BTreeSet::new() };
            return VoteEffect::Accepted(record);
        }
        let possible_accepts = list.seeds.len() - self.rejects.len();
        if possible_accepts < quorum {
            return VoteEffect::Rejected;
        }
        VoteEffect::Undecided
    }

    fn has_voted(&self, seed: &Addr) -> bool {
        self.accepts.contains_key(seed) || self.rejects.contains_key(seed)
    }

    /// The record of the accepted change. It names the voters by their indexes in `list`.
    fn record(&self, list: &SeedList) -> Record {
        let facts = Facts {
            list: list.number,
            incarnation: self.change.incarnation,
            status: self.change.kind.status(),
            at: self.change.at,
            voters: self.accepts.keys().filter_map(|voter| list.index_of(voter)).collect(),
            identity: self.change.identity,
            signatures: self.accepts.values().filter_map(|accept| accept.signature).collect(),
        };
        facts.into()
    }

    /// Returns the ballot's state as a `Decision`, for the history and for other seeds.
    pub(crate) fn decision(&self, now: Time, proposer: Addr, committed: bool) -> Decision {
        let vote = |seed: &Addr, accept, reason: &String| CastVote {
            seed: *seed,
            accept,
            reason: reason.clone(),
        };
        let accepts = self.accepts.iter().map(|(seed, accept)| vote(seed, true, &accept.reason));
        let rejects = self.rejects.iter().map(|(seed, reason)| vote(seed, false, reason));

        Decision {
            change: self.change.clone(),
            proposer,
            decided: now.millis(),
            votes: accepts.chain(rejects).collect(),
            committed,
        }
    }

    /// Returns the message that brings the accepted record to the other seeds.
    pub(crate) fn commit(&self, ballot: u64, now: Time, proposer: Addr) -> Option<Council> {
        let Stage::Committing { record, .. } = &self.stage else { return None };
        let decision = Box::new(self.decision(now, proposer, true));
        Some(Council::Commit { ballot, peer: self.change.peer, record: record.clone(), decision })
    }

    /// Explains a rejection: the voters' reasons, and the seeds that did not answer if their votes
    /// could have made a quorum.
    pub(crate) fn reason(&self, seeds: &[Addr], quorum: usize) -> String {
        let mut words: Vec<String> = Vec::new();
        for (seed, reason) in &self.rejects {
            words.push(format!("{seed}: {reason}"));
        }

        let answered = self.accepts.len() + self.rejects.len();
        let silent: Vec<String> =
            seeds.iter().filter(|seed| !self.has_voted(seed)).map(Addr::to_string).collect();
        let was_quorum_possible = seeds.len() - self.rejects.len() >= quorum;
        if was_quorum_possible && !silent.is_empty() {
            words.push(format!(
                "no quorum: {answered} of {} seeds answered, {quorum} accepts needed, no answer from {}",
                seeds.len(),
                silent.join(",")
            ));
        }

        words.join("; ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::machine::commands::SeedChange;
    use crate::proto::machine::interface::Effect;
    use crate::proto::message::{Envelope, Message};
    use crate::proto::seed::tests::fixture::{Fixture, peer, seed};

    const NOW: Time = Time::from_millis(1);

    /// Proposals of seed 0 of three.
    struct Bench {
        proposals: Proposals,
        fixture: Fixture,
    }

    impl Bench {
        fn new() -> Self {
            let mut proposals = Proposals::default();
            proposals.start(NOW);
            Self { proposals, fixture: Fixture::new(3) }
        }

        /// A peer requests to join.
        fn join(&mut self, number: u16, request: u64) {
            let (kind, peer, reporters) = (ChangeKind::Join, peer(number), Vec::new());
            let change = Change { kind, peer, incarnation: 1, at: 0, reporters, identity: None };
            let request = Some(RequestId { conn: 1, request });
            self.proposals.propose(&mut self.fixture.context(NOW), change, request);
        }

        fn accept(&mut self, ballot: u64, voter: u16) {
            let vote = Ok(Accept { reason: "yes".to_owned(), signature: None });
            self.proposals.vote_received(
                &mut self.fixture.context(NOW),
                ballot,
                seed(voter),
                vote,
                0,
            );
        }

        fn acknowledge(&mut self, ballot: u64, by: u16) {
            self.proposals.acknowledged(&mut self.fixture.context(NOW), ballot, seed(by));
        }

        /// Number of records that were sent to the disk.
        fn written(&self) -> usize {
            let is_record = |effect: &&Effect<_, SeedChange>| match effect {
                Effect::Persist { changes, .. } => {
                    matches!(changes[..], [SeedChange::Record(..)])
                }
                _ => false,
            };
            self.fixture.effects.iter().filter(is_record).count()
        }

        fn granted(&self) -> usize {
            let is = |event: &&SeedEvent| matches!(event, SeedEvent::Granted { .. });
            self.fixture.events.iter().filter(is).count()
        }
    }

    #[test]
    fn requests_for_the_same_change_share_a_ballot_and_are_granted_together() {
        let mut bench = Bench::new();
        (0..2).for_each(|request| bench.join(0, request));
        let (ballot, open) = bench.proposals.counts();
        assert_eq!((ballot, open), (NOW.micros() + 1, 1));
        bench.accept(ballot, 1);
        assert_eq!(bench.written(), 0, "one of three accepts");
        bench.accept(ballot, 2);
        assert_eq!(bench.written(), 1);
        bench.acknowledge(ballot, 0);
        bench.acknowledge(ballot, 0);
        assert_eq!(bench.granted(), 0, "a seed counts once");
        bench.acknowledge(ballot, 2);
        assert_eq!((bench.granted(), bench.proposals.counts().1), (2, 0));
        bench.accept(ballot, 0);
        assert_eq!(bench.written(), 1, "the ballot is closed");
    }

    #[test]
    fn a_ballot_ends_with_its_deadline() {
        let mut bench = Bench::new();
        bench.join(0, 7);
        let deadline = bench.proposals.wake_at().unwrap();
        assert_eq!(deadline, NOW + NO_QUORUM_TIMEOUT, "no other seed is connected");
        bench.proposals.wake(&mut bench.fixture.context(deadline));
        let is_denied = |effect: &Effect<_, _>| match effect {
            Effect::Send {
                message: Envelope::Base(Message::ToPeer(ToPeer::Denied { request, .. })),
                ..
            } => *request == 7,
            _ => false,
        };
        assert!(bench.fixture.effects.iter().any(is_denied));
        assert_eq!((bench.proposals.counts().1, bench.proposals.wake_at()), (0, None));
        assert!(!bench.proposals.has_too_many_requests(1) && bench.proposals.requests.is_empty());
    }

    #[test]
    fn a_change_that_another_seed_has_committed_needs_no_votes() {
        let mut bench = Bench::new();
        bench.join(0, 7);
        let ballot = bench.proposals.counts().0;
        let join =
            ChangeKey { kind: ChangeKind::Join, peer: peer(0), incarnation: 1, identity: None };
        bench
            .fixture
            .registry
            .recover([(peer(0), Record::plain(1, ChangeKind::Join.status(), 0, [1, 2]))]);
        bench.proposals.committed_elsewhere(&mut bench.fixture.context(NOW), &join);
        assert_eq!((bench.granted(), bench.proposals.is_open(&join)), (1, false));
        bench.accept(ballot, 1);
        bench.accept(ballot, 2);
        assert_eq!(bench.written(), 0);
    }

    fn ballot() -> Ballot {
        Ballot::new(Change {
            kind: ChangeKind::Join,
            peer: ([127, 0, 0, 1], 6000).into(),
            incarnation: 7,
            at: 1,
            reporters: Vec::new(),
            identity: None,
        })
    }

    fn seeds(count: u16) -> SeedList {
        SeedList::first((0..count).map(seed))
    }

    fn yes() -> Vote {
        Ok(Accept { reason: "yes".to_owned(), signature: None })
    }

    #[test]
    fn a_quorum_of_all_configured_seeds_is_needed() {
        let mut ballot = ballot();
        let mut count = |index| ballot.count(seed(index), yes(), 0, &seeds(5), 3);
        assert_eq!(count(0), VoteEffect::Undecided);
        assert_eq!(count(0), VoteEffect::Undecided, "a seed counts once");
        assert_eq!(count(9), VoteEffect::Undecided, "a stranger counts not at all");
        assert_eq!(count(1), VoteEffect::Undecided);
        match count(4) {
            VoteEffect::Accepted(record) => assert_eq!(record.voters[..], [0, 1, 4]),
            other => panic!("three of five accept, but {other:?}"),
        }
    }

    #[test]
    fn a_vote_that_comes_after_the_decision_is_not_counted() {
        let mut ballot = ballot();
        assert_eq!(ballot.count(seed(0), yes(), 1, &seeds(3), 2), VoteEffect::Undecided);
        assert!(matches!(ballot.count(seed(1), yes(), 2, &seeds(3), 2), VoteEffect::Accepted(_)));
        let decided = ballot.clone();
        for late in [yes(), Err("no".to_owned())] {
            assert_eq!(ballot.count(seed(2), late, 9, &seeds(3), 2), VoteEffect::Undecided);
            assert_eq!(ballot, decided);
        }
    }

    #[test]
    fn a_ballot_is_lost_as_soon_as_no_quorum_can_be_reached() {
        let mut ballot = ballot();
        let no = || Err("no".to_owned());
        assert_eq!(ballot.count(seed(2), no(), 9, &seeds(3), 2), VoteEffect::Undecided);
        assert_eq!(ballot.count(seed(1), no(), 8, &seeds(3), 2), VoteEffect::Rejected);
        assert_eq!(ballot.known, 9);
    }

    #[test]
    fn a_rejection_names_the_seeds_that_did_not_answer() {
        let mut ballot = ballot();
        let seeds = seeds(3);
        ballot.count(seed(0), yes(), 0, &seeds, 2);
        let reason = ballot.reason(&seeds.seeds, 2);
        assert!(reason.contains("1 of 3 seeds answered"), "{reason}");
        assert!(reason.contains("127.0.0.1:5001,127.0.0.1:5002"), "{reason}");
    }
}
