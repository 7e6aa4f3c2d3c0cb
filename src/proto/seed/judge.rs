//! This seed's own vote on a proposed change (docs/design/membership.md). `objection` has every
//! reason for a rejection.
//!
//! An accept always rests on a probe that this seed has made itself:
//! - A peer that joins has to answer at its address, in the incarnation that it claims.
//! - A dead member must not answer, nor over an open connection. In addition members or a seed have
//!   to report it. So forged reports, however many, remove no member that answers.
//! - A peer that leaves has to answer that it is leaving. A member that has moved to another
//!   address must no longer answer at the old one.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::ballot::{Accept, BallotId, ChangeKey, Vote, key};
use super::context::SeedContext;
use super::death_detection::DeathDetector;
use super::event::SeedEvent;
use super::objection::{Objection, judge_answer};
use super::probe_queue::{NextProbe, ProbeQueue};
use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::limits::Limit;
use crate::proto::base::planted::Flaw;
use crate::proto::base::time::Time;
use crate::proto::base::timers::Timers;
use crate::proto::machine::event::Event;
use crate::proto::machine::{Conn, OpenError, OpenResult};
use crate::proto::membership::change::{Change, ChangeKind};
use crate::proto::membership::registry::Registry;
use crate::proto::message::Message;
use crate::proto::message::seed::DeathVote;

/// Maximum number of reported deaths awaiting a probe. Further ones are rejected immediately. Joins
/// have a separate limit, or join requests from strangers could crowd out the deaths.
const MAX_DEATHS: usize = 4_096;
/// Maximum number of proposals that wait until this seed may vote; further ones are rejected at
/// once.
const MAX_HELD: usize = 8_192;
/// Time for which a proposal waits until this seed may vote. It is short enough to answer the peer
/// within a second.
const HOLD: Duration = Duration::from_millis(500);

/// Minimum size of a [wave](Judge::is_in_wave), in members. In a wave, each death needs two failed
/// probes. A wave must also cover more than a third of all members. Otherwise two crashes in a
/// small network would count as a wave.
const WAVE: usize = 3;
/// How many times per suspect timeout expired reports are swept from the wave count.
const WAVE_SWEEPS: u32 = 32;
/// Pause between the two probes of a member in a wave, if the first got no answer at all. A short
/// fault of this seed's own network is over by then. A refused connection shows that the network
/// works, so then the second probe follows at once.
pub(super) const WAVE_PAUSE: Duration = Duration::from_secs(1);

/// How long a vote to accept is cached and reused without another probe. Several seeds may propose
/// the same change at the same time, and each of them needs this vote.
const ACCEPT_LASTS: Duration = Duration::from_secs(1);

/// A vote that waits for its probe.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct OpenVote {
    change: Change,
    ballots: BTreeSet<BallotId>,
    /// Whether this is the second, deciding probe. Two are needed when many members are reported
    /// dead at once.
    is_second_probe: bool,
    /// When the open connections of a member that is reported dead were pinged.
    pinged: Option<Time>,
}

/// An accept that this seed has given within the last [`ACCEPT_LASTS`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct RecentAccept {
    at: Time,
    reason: String,
    known: Incarnation,
}

/// The failed probe of a member that is reported dead, and has yet to answer a ping.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct FailedProbe {
    key: ChangeKey,
    error: OpenError,
}

/// The result of the pings to a member that is reported dead.
enum PingResult {
    /// The member has sent a message since the pings.
    Answered,
    /// The member may still answer until this time.
    AwaitedUntil(Time),
    Unanswered,
}

/// A proposal that waits until this seed may vote.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct HeldProposal {
    until: Time,
    change: Change,
    ballot: BallotId,
}

/// The votes of this seed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Judge {
    /// Proposals that wait until this seed may vote, oldest first.
    held: VecDeque<HeldProposal>,
    /// The votes that wait for a probe or a ping.
    open: BTreeMap<ChangeKey, OpenVote>,
    /// Number of deaths in `open`.
    open_deaths: usize,
    /// The probes that are under way, by their connections.
    probes: BTreeMap<Conn, ChangeKey>,
    queue: ProbeQueue,
    accepts: BTreeMap<ChangeKey, RecentAccept>,
    /// The keys of `accepts` with their times, oldest first.
    accepts_by_age: VecDeque<(Time, ChangeKey)>,
    /// Members that were recently reported dead, with the time of the latest report.
    accused: BTreeMap<Addr, Time>,
    /// Time at which old reports were last dropped from `accused`.
    accused_swept: Time,
    /// Timers for the second probes that are needed when many members are reported dead at once.
    second_probes: Timers<ChangeKey>,
    /// The members whose probe has failed and whose ping is still open.
    failed_probes: BTreeMap<Addr, FailedProbe>,
    /// For each of these members, the end of the wait for its answer.
    ping_deadlines: Timers<Addr>,
}

impl Judge {
    /// Time at which [`Judge::wake`] has something to do.
    pub(crate) fn wake_at(&self) -> Option<Time> {
        let held = self.held.front().map(|held| held.until);
        let timers = [self.second_probes.next(), self.ping_deadlines.next(), self.queue.wake_at()];
        timers.into_iter().flatten().chain(held).min()
    }

    /// Continues the votes whose wait is over: for the answer to a ping, for this seed to begin
    /// voting, for the second probe of a member that is reported dead, or for a free probe slot.
    pub(crate) fn wake(&mut self, cx: &mut SeedContext<'_>, deaths: &DeathDetector) {
        // These members are reported dead, have failed their probe, and have not answered a ping in
        // time. Their votes go on in the same function as after an answer or a closed connection.
        while let Some((_, peer)) = self.ping_deadlines.due(cx.turn.now) {
            self.connection_changed(cx, deaths, peer);
        }

        // These proposals have waited in vain for this seed to begin voting.
        while self.held.front().is_some_and(|held| held.until <= cx.turn.now)
            && let Some(held) = self.held.pop_front()
        {
            Self::reject_unready(cx, held.ballot);
        }

        // One is enough here: the seed calls this function again at once while any timer is due.
        if let Some((_, key)) = self.second_probes.due(cx.turn.now)
            && self.open.contains_key(&key)
        {
            self.probe(cx, key);
        }

        self.probe_next(cx);
    }

    /// Whether a vote on this change waits for its probe.
    pub(crate) fn is_open(&self, key: &ChangeKey) -> bool {
        self.open.contains_key(key)
    }

    /// Whether there is room to judge a death that a seed has found itself. Such deaths get half of
    /// `MAX_DEATHS`. The other half is kept for deaths that members report.
    pub(crate) fn has_room_for_own(&self) -> bool {
        self.open_deaths < MAX_DEATHS / 2
    }

    /// Gives this seed's vote on a proposed change, or begins the probe of the peer that the vote
    /// needs. The vote is reported as [`SeedEvent::Voted`] for `ballot`.
    ///
    /// A rejection may follow from the registry alone. An accept always rests on a probe, and
    /// ballots on the same change share one.
    pub(crate) fn judge(
        &mut self,
        cx: &mut SeedContext<'_>,
        deaths: &DeathDetector,
        change: Change,
        ballot: BallotId,
    ) {
        // A process that is not in the seed list yet has no vote.
        if !cx.electorate.is_listed() {
            return;
        }
        let shares_probe = self.share_open_vote(&change, ballot);
        if shares_probe {
            return;
        }

        // A committed change gets no votes. Another proposer is sent the record instead. This
        // seed's own ballot is closed, but only once it may vote and so relies on its registry.
        if let Some(record) = cx.registry.committed(&change).cloned() {
            if ballot.proposer != cx.electorate.me() {
                return cx.send_record(&ballot.proposer, change.peer, record);
            }
            if cx.voting.may_vote {
                return cx.events.push(SeedEvent::NeedsNoVote(key(&change)));
            }
        }

        // A seed that has just started may lack records, so the proposal waits for a moment.
        if !cx.voting.may_vote {
            return self.hold(cx, change, ballot);
        }

        let no_room = Objection::for_want_of_room(cx.electorate, cx.registry, &change);
        if let Some(limit) = no_room.as_ref().and_then(Objection::limit) {
            cx.turn.over_limit(limit, Some(change.peer));
        }
        let objection = Self::objection(cx, deaths, &change).or(no_room);

        // Several seeds may propose the same change at the same time. One probe serves them all.
        if objection.is_none()
            && let Some(accept) = self.accepts.get(&key(&change))
            && cx.turn.now.since(accept.at) < ACCEPT_LASTS
        {
            let signature = cx.electorate.sign_accept(&change);
            let vote = Ok(Accept { reason: accept.reason.clone(), signature });
            cx.events.push(SeedEvent::Voted { ballot, vote, known: accept.known });
            return;
        }

        let outcome = if cx.electorate.flaw() == Flaw::AlwaysYes {
            // A defect that only tests plant.
            Ok("planted flaw".to_owned())
        } else if !self.has_room(change.kind) {
            cx.turn.over_limit(Limit::Judgements, Some(change.peer));
            Err(Objection::TooManyProposals)
        } else if let Some(objection) = objection {
            Err(objection)
        } else {
            return self.open_vote(cx, change, ballot);
        };
        self.vote(cx, &change, BTreeSet::from([ballot]), outcome);
    }

    /// Keeps a proposal until this seed may vote, for at most [`HOLD`]. Rejects it if too many
    /// wait.
    fn hold(&mut self, cx: &mut SeedContext<'_>, change: Change, ballot: BallotId) {
        if self.held.len() < MAX_HELD {
            self.held.push_back(HeldProposal { until: cx.turn.now + HOLD, change, ballot });
        } else {
            Self::reject_unready(cx, ballot);
        }
    }

    /// Opens a vote that needs a probe, and begins or queues that probe.
    fn open_vote(&mut self, cx: &mut SeedContext<'_>, change: Change, ballot: BallotId) {
        let key = key(&change);
        let is_death = key.kind == ChangeKind::Dead;
        if is_death {
            self.accused.insert(change.peer, cx.turn.now);
        }

        let ballots = BTreeSet::from([ballot]);
        self.insert(key, OpenVote { change, ballots, is_second_probe: false, pinged: None });

        // Deaths bypass the queue, which strangers can fill with requests to join.
        if is_death || self.queue.is_free() {
            self.probe(cx, key);
        } else {
            self.queue.wait(cx.turn.now, key);
        }
    }

    /// Judges the proposals that waited until this seed may vote.
    pub(crate) fn release_held(&mut self, cx: &mut SeedContext<'_>) {
        for HeldProposal { change, ballot, .. } in std::mem::take(&mut self.held) {
            cx.events.push(SeedEvent::Judge { change, ballot });
        }
    }

    /// Votes against a change because this seed has no reliable registry.
    fn reject_unready(cx: &mut SeedContext<'_>, ballot: BallotId) {
        let stages = cx.connections.stages();
        let reachable = stages.iter().filter(|seed| seed.reported.is_some()).count();
        let others = cx.electorate.count().saturating_sub(1);
        let vote = Err(Objection::NoRegistry { reachable, others }.to_string());
        cx.events.push(SeedEvent::Voted { ballot, vote, known: 0 });
    }

    /// Adds a ballot to the open vote on the same change. Returns false if there is no such vote.
    fn share_open_vote(&mut self, change: &Change, ballot: BallotId) -> bool {
        let Some(open) = self.open.get_mut(&key(change)) else { return false };
        for reporter in &change.reporters {
            if !open.change.reporters.contains(reporter) {
                open.change.reporters.push(*reporter);
            }
        }
        open.ballots.insert(ballot);
        true
    }

    /// Returns an objection to a change that needs no probe: from the registry, or for too few
    /// reports of a death.
    fn objection(
        cx: &SeedContext<'_>,
        deaths: &DeathDetector,
        change: &Change,
    ) -> Option<Objection> {
        // A death that a seed has found itself needs no reports of members.
        let is_own = change.reporters.iter().any(|reporter| cx.electorate.is_seed(reporter));
        let needs_reports = change.kind == ChangeKind::Dead && !is_own;
        let evidence = needs_reports.then(|| deaths.evidence(cx.registry, change));

        Objection::before_probe(
            cx.electorate,
            cx.registry,
            cx.turn.now,
            cx.turn.wall(),
            change,
            evidence,
        )
    }

    fn has_room(&self, kind: ChangeKind) -> bool {
        match kind {
            ChangeKind::Dead => self.open_deaths < MAX_DEATHS,
            ChangeKind::Join | ChangeKind::Leave => self.queue.has_room(),
        }
    }

    fn insert(&mut self, key: ChangeKey, vote: OpenVote) {
        let is_new = self.open.insert(key, vote).is_none();
        if is_new && key.kind == ChangeKind::Dead {
            self.open_deaths += 1;
        }
    }

    fn remove(&mut self, key: &ChangeKey) -> Option<OpenVote> {
        let vote = self.open.remove(key)?;
        if key.kind == ChangeKind::Dead {
            self.open_deaths -= 1;
        }
        Some(vote)
    }

    /// Whether a connection is a probe for a vote.
    pub(crate) fn is_probe(&self, conn: Conn) -> bool {
        self.probes.contains_key(&conn)
    }

    /// Begins the probe for the open vote on a change. A member that is reported dead is also
    /// pinged over its open connections.
    fn probe(&mut self, cx: &mut SeedContext<'_>, key: ChangeKey) {
        // A peer that joins may only be busy, because a whole fleet starts.
        let conn = if key.kind == ChangeKind::Join {
            cx.probe_patiently(key.peer)
        } else {
            cx.probe(key.peer)
        };
        self.probes.insert(conn, key);

        if key.kind != ChangeKind::Dead {
            self.queue.begin(cx.turn.now, conn);
        } else if let Some(vote) = self.open.get_mut(&key) {
            // A member may accept no new connections, and work all the same.
            let conns = cx.connections.of_member(cx.registry, key.peer);
            vote.pinged = (!conns.is_empty()).then_some(cx.turn.now);
            let ping = Message::Ping(cx.turn.wall().micros());
            cx.turn.send_many(conns.into_iter().map(|(conn, _)| conn).collect(), ping);
        }
    }

    /// Continues the vote on a member's death, if its probe has failed and it only waits for a
    /// ping. Called when the member has answered a ping or closed a connection, and when the wait
    /// is over.
    pub(crate) fn connection_changed(
        &mut self,
        cx: &mut SeedContext<'_>,
        deaths: &DeathDetector,
        peer: Addr,
    ) {
        let Some(FailedProbe { key, error }) = self.failed_probes.remove(&peer) else { return };
        self.ping_deadlines.cancel(&peer);

        // If the ping is this old, this seed has paused, and its probe proves nothing about the
        // present.
        let pinged = self.open.get(&key).and_then(|vote| vote.pinged);
        if pinged.is_some_and(|at| cx.turn.now.since(at) > 2 * cx.probe_time(&peer)) {
            return self.probe(cx, key);
        }

        self.conclude(cx, deaths, key, &Err(error));
        cx.events.push(SeedEvent::VoteProbeEnded);
    }

    /// Begins the queued probes of peers that join or leave, as far as probe slots are free.
    ///
    /// This seed votes against a change that has waited too long for a slot, or whose unanswered
    /// probe is ended to free one. The function returns after such a vote, so that the vote's
    /// events are handled first. [`SeedEvent::VoteProbeEnded`] then has it called again.
    pub(crate) fn probe_next(&mut self, cx: &mut SeedContext<'_>) {
        while let Some(next) = self.queue.next(cx.turn.now) {
            let (key, objection) = match next {
                NextProbe::Begin(key) => {
                    self.probe(cx, key);
                    continue;
                }
                NextProbe::TooLate(key) => (key, Objection::TooManyProposals),
                NextProbe::End(conn) => {
                    let Some(key) = self.probes.remove(&conn) else { continue };
                    (key, Objection::SlowAnswer)
                }
            };
            let Some(OpenVote { change, ballots, .. }) = self.remove(&key) else { continue };

            cx.turn.over_limit(Limit::Judgements, Some(change.peer));
            if let NextProbe::End(conn) = next {
                cx.turn.close(conn);
            }
            self.vote(cx, &change, ballots, Err(objection));
            cx.events.push(SeedEvent::VoteProbeEnded);
            return;
        }
    }

    /// Votes according to the result of a probe.
    pub(crate) fn probe_ended(
        &mut self,
        cx: &mut SeedContext<'_>,
        deaths: &DeathDetector,
        conn: Conn,
        result: &OpenResult,
    ) {
        let took = self.queue.end(conn).map(|began| cx.turn.now.since(began)).unwrap_or_default();
        let Some(key) = self.probes.remove(&conn) else { return };

        if result.is_ok() && took > cx.electorate.probe_timeout() {
            // The peer may be far away. A later probe has no patience, and needs an allowance.
            cx.connections.limits.add_handshake(cx.turn.now, key.peer, took);
        }

        self.conclude(cx, deaths, key, result);
    }

    /// Votes on the change `key` according to the `result` of the probe of its peer.
    ///
    /// The accept of a death may need more evidence. The vote then stays open for the answer to a
    /// ping or for a second probe, and this function is called again.
    fn conclude(
        &mut self,
        cx: &mut SeedContext<'_>,
        deaths: &DeathDetector,
        key: ChangeKey,
        result: &OpenResult,
    ) {
        let Some(vote) = self.remove(&key) else { return };
        let change = &vote.change;

        if let Some(record) = cx.registry.committed(change).cloned() {
            // The commit of another proposer arrived during the probe, so no vote is needed.
            for BallotId { proposer, .. } in vote.ballots {
                cx.send_record(&proposer, change.peer, record.clone());
            }
            return;
        }

        // Apart from the vote, the answer serves to warn the operator if the peer's clock is wrong.
        if let Ok(welcome) = result {
            cx.log.clocks.observe(&mut cx.turn, change.peer, welcome.clock);
        }

        // A member that answers at its old address has not moved.
        if change.is_move() && judge_answer(cx.registry, change, result) == Err(Objection::IsAlive)
        {
            cx.member_runs(change.peer);
        }

        // The registry may have changed during the probe.
        let objection = Self::objection(cx, deaths, change)
            .or_else(|| Objection::for_want_of_room(cx.electorate, cx.registry, change));
        let mut outcome = match objection {
            Some(objection) => Err(objection),
            None => judge_answer(cx.registry, change, result),
        };

        // A member that is reported dead was also pinged over its open connections, if it has any.
        // An answer shows that it is alive although the probe has failed, so the vote waits for it.
        //
        // Proposals that differ in the member's incarnation or identity have separate votes.
        // `failed_probes` holds only one for each address, so a second goes on by its probe alone.
        if outcome.is_ok()
            && let Some(pinged) = vote.pinged
            && let Err(error) = result
        {
            match ping_result(cx, key.peer, pinged) {
                PingResult::Answered => outcome = Err(Objection::AnswersPings),
                PingResult::AwaitedUntil(deadline)
                    if !self.failed_probes.contains_key(&key.peer) =>
                {
                    self.failed_probes.insert(key.peer, FailedProbe { key, error: error.clone() });
                    self.ping_deadlines.set(key.peer, deadline);
                    return self.insert(key, vote);
                }
                PingResult::AwaitedUntil(_) | PingResult::Unanswered => {}
            }
        }

        // If many members are reported dead at once, this seed's own network may be at fault. Then
        // a death needs a second failed probe.
        let accepts_death = key.kind == ChangeKind::Dead && outcome.is_ok();
        let needs_second_probe = accepts_death
            && !vote.is_second_probe
            && self.is_in_wave(cx.turn.now, cx.electorate.suspect_timeout(), cx.registry);
        if !needs_second_probe {
            return self.vote(cx, &vote.change, vote.ballots, outcome);
        }

        // `Unreachable` means that the member's host has refused the connection. So the network
        // works, and the second probe follows at once. Otherwise it waits, so that a short fault
        // can pass.
        self.insert(key, OpenVote { is_second_probe: true, ..vote });
        if *result == Err(OpenError::Unreachable) {
            self.probe(cx, key);
        } else {
            self.second_probes.set(key, cx.turn.now + WAVE_PAUSE);
        }
    }

    /// Whether so many members are reported dead within one suspect timeout that this seed's own
    /// network may be at fault. In such a *wave*, one failed probe does not prove a death.
    ///
    /// A wave needs at least [`WAVE`] members, and more than a third of all, reported within
    /// `window`. Older reports are dropped from `accused`.
    fn is_in_wave(&mut self, now: Time, window: Duration, registry: &Registry) -> bool {
        // Expire old reports only at intervals. With thousands of deaths, a scan per death would
        // take most of the seed's time.
        if now.since(self.accused_swept) >= window / WAVE_SWEEPS {
            self.accused_swept = now;
            self.accused.retain(|_, at| now.since(*at) < window);
        }

        let accused = self.accused.len();
        let members = registry.size();
        if accused < WAVE || accused * 3 <= members {
            return false;
        }

        // The third refers to the members before the wave, so those that it has removed are added
        // back. Counting them is slow, and is skipped if even the greatest count leaves a wave.
        if accused * 2 > members {
            return true;
        }
        let removed = self.accused.keys().filter(|peer| registry.alive(peer).is_none()).count();
        accused * 3 > members + removed
    }

    /// Logs this seed's vote on a change, and reports it for all ballots that wait for it.
    /// `outcome` is the reason to accept the change, or the objection.
    fn vote(
        &mut self,
        cx: &mut SeedContext<'_>,
        change: &Change,
        ballots: BTreeSet<BallotId>,
        outcome: Result<String, Objection>,
    ) {
        // The vote carries the peer's greatest known incarnation, so a denied peer can retry with a
        // greater one.
        let known = cx.registry.last_incarnation(cx.turn.now, &change.peer);
        let accept = outcome.is_ok();
        let reason = outcome.unwrap_or_else(|objection| objection.to_string());
        self.drop_old_accepts(cx.turn.now);

        // The log treats votes with the same summary as repetitions.
        let Change { kind, peer, incarnation, .. } = *change;
        let summary = format!("{incarnation} {accept} {reason}");
        let event = Event::Vote { on: kind, peer, accept, reason: reason.clone(), incarnation };

        if kind == ChangeKind::Dead {
            let vote = DeathVote { peer, incarnation, accept, reason: reason.clone() };
            cx.events.push(SeedEvent::VotedOnDeath(vote));
        }

        let vote: Vote = if accept {
            cx.log_accept(event, kind.words(), peer, &summary);
            // Another seed may have sent a record of this change whose signatures could not be
            // checked. This accept counts as one of the votes that prove it.
            cx.electorate.vouch(change);

            // Further proposals of the change get this accept without another probe.
            let at = cx.turn.now;
            self.accepts.insert(key(change), RecentAccept { at, reason: reason.clone(), known });
            self.accepts_by_age.push_back((at, key(change)));

            Ok(Accept { reason, signature: cx.electorate.sign_accept(change) })
        } else {
            cx.log_step(event, kind.words(), peer, &summary);
            Err(reason)
        };

        for ballot in ballots {
            cx.events.push(SeedEvent::Voted { ballot, vote: vote.clone(), known });
        }
    }

    fn drop_old_accepts(&mut self, now: Time) {
        while let Some((at, key)) = self.accepts_by_age.front().copied()
            && now.since(at) >= ACCEPT_LASTS
        {
            self.accepts_by_age.pop_front();
            // The entry may belong to a later accept of the same change by now.
            if self.accepts.get(&key).is_some_and(|accept| accept.at == at) {
                self.accepts.remove(&key);
            }
        }
    }
}

/// Checks for an answer of a member whose open connections were pinged at the time `pinged`. Any
/// message counts as one.
fn ping_result(cx: &SeedContext<'_>, member: Addr, pinged: Time) -> PingResult {
    let conns = cx.connections.of_member(cx.registry, member);
    let deadline = pinged + cx.probe_time(&member);

    if conns.iter().any(|(_, last_message)| pinged < *last_message) {
        PingResult::Answered
    } else if !conns.is_empty() && cx.turn.now < deadline {
        PingResult::AwaitedUntil(deadline)
    } else {
        PingResult::Unanswered
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::membership::registry::{Record, Status};
    use crate::proto::message::Role;
    use crate::proto::seed::tests::fixture::{Fixture, answer, change, peer, seed};

    const NOW: Time = Time::from_millis(1_000);

    /// A judge with the layers below it, for tests.
    struct Bench {
        judge: Judge,
        fixture: Fixture,
    }

    impl Bench {
        /// Nine members of a network of three seeds.
        fn new() -> Self {
            let mut fixture = Fixture::new(3);
            let record = Record::plain(7, Status::Alive, 1, vec![0]);
            fixture.registry.recover((10..19).map(|number| (peer(number), record.clone())));
            Self { judge: Judge::default(), fixture }
        }

        /// Makes the judge vote on a change. Returns whether that begins a probe.
        fn judge(&mut self, now: Time, change: &Change) -> bool {
            self.fixture.events.clear();
            let (deaths, ballot) =
                (DeathDetector::default(), BallotId { proposer: seed(1), ballot: 1 });
            let probes = self.judge.probes.len();
            self.judge.judge(&mut self.fixture.context(now), &deaths, change.clone(), ballot);
            self.judge.probes.len() > probes
        }

        /// Ends the probe that is under way. Returns whether this seed accepts the change, if it
        /// has voted.
        fn answer(&mut self, now: Time, result: &OpenResult) -> Option<bool> {
            let conn = *self.judge.probes.first_key_value().unwrap().0;
            let deaths = DeathDetector::default();
            self.judge.probe_ended(&mut self.fixture.context(now), &deaths, conn, result);
            self.vote()
        }

        fn vote(&self) -> Option<bool> {
            self.fixture.events.iter().find_map(|event| match event {
                SeedEvent::Voted { vote, .. } => Some(vote.is_ok()),
                _ => None,
            })
        }
    }

    #[test]
    fn an_accept_is_repeated_for_a_moment_unless_the_registry_objects() {
        let (mut bench, join) = (Bench::new(), change(ChangeKind::Join, 0));
        assert!(bench.judge(NOW, &join));
        assert_eq!(bench.answer(NOW, &answer(Role::Peer, 7, false)), Some(true));
        assert!(!bench.judge(NOW, &join));
        assert_eq!(bench.vote(), Some(true));
        assert!(bench.judge(NOW + ACCEPT_LASTS, &join), "it has to answer again");
        assert_eq!(bench.answer(NOW + ACCEPT_LASTS, &answer(Role::Peer, 7, false)), Some(true));
        let later = Record::plain(8, Status::Alive, 1, vec![0]);
        bench.fixture.registry.recover([(peer(0), later)]);
        assert!(!bench.judge(NOW + ACCEPT_LASTS, &join));
        assert_eq!(bench.vote(), Some(false));
    }

    #[test]
    fn in_a_wave_one_failed_probe_is_not_enough() {
        let mut bench = Bench::new();
        for number in 10..13 {
            assert!(bench.judge(NOW, &change(ChangeKind::Dead, number)));
            assert_eq!(bench.answer(NOW, &Err(OpenError::TimedOut)), Some(true));
        }
        assert!(bench.judge(NOW, &change(ChangeKind::Dead, 13)));
        assert_eq!(bench.answer(NOW, &Err(OpenError::TimedOut)), None);
        assert_eq!(bench.judge.wake_at(), Some(NOW + WAVE_PAUSE));
        assert!(bench.judge(NOW, &change(ChangeKind::Dead, 14)));
        assert_eq!(bench.answer(NOW, &Err(OpenError::Unreachable)), None);
        assert_eq!(bench.judge.probes.len(), 1, "the second probe follows at once");
        assert_eq!(bench.answer(NOW, &Err(OpenError::Unreachable)), Some(true));
    }
}
