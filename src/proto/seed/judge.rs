//! This seed's own vote on a proposed change (docs/design/membership.md). [`Objection`] has every
//! reason for a rejection.
//!
//! An accept always rests on a probe that this seed has made itself:
//! - A peer that joins has to answer at its address, in the incarnation that it claims.
//! - A dead member must not answer, nor over an open connection. In addition members or a seed have to
//!   report it. So forged reports, however many, remove no member that answers.
//! - A peer that leaves has to answer that it is leaving. A member that has moved to another
//!   address must no longer answer at the old one.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::net::IpAddr;
use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

use super::context::{Accept, BallotId, ChangeKey, SeedContext, SeedEvent, Vote, key};
use super::death_detection::{DeathDetector, Evidence};
use super::electorate::Electorate;
use super::seed_registry::SeedRegistry;
use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::limits::Limit;
use crate::proto::base::planted::Flaw;
use crate::proto::base::time::{Time, offset_words};
use crate::proto::base::timers::Timers;
use crate::proto::machine::event::Event;
use crate::proto::machine::{Conn, OpenError, OpenResult};
use crate::proto::membership::change::{Change, ChangeKind};
use crate::proto::membership::registry::{MAX_AHEAD_MILLIS, Record, Registry, Status};
use crate::proto::message::{Message, Refused, Role, Welcome};

/// Maximum number of reported deaths awaiting a probe. Further ones are rejected immediately. Joins
/// have a separate limit, or join requests from strangers could crowd out the deaths.
const MAX_DEATHS: usize = 4_096;
/// Maximum number of proposals that wait until this seed may vote; further ones are rejected at
/// once.
const MAX_HELD: usize = 8_192;
/// Time for which a proposal waits until this seed may vote. It is short enough to answer the peer
/// within a second.
const HOLD: Duration = Duration::from_millis(500);

/// Minimum size of a *wave*: many members reported dead within one suspect timeout. In a wave, each
/// death needs two failed probes. A wave must also cover more than a third of all members.
/// Otherwise two crashes in a small network would count as a wave.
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

/// Maximum number of simultaneous probes for joins and leaves: each takes a descriptor.
const MAX_PROBES: usize = 1_024;
/// Maximum number of joins and leaves that wait for a probe; further ones are rejected at once.
const MAX_WAITING: usize = 8_192;
/// Age at which a probe may be aborted to make room for a waiting one. A running peer answers
/// within a few milliseconds, or a few hundred across the world.
const PROBE_GIVES_WAY: Duration = Duration::from_millis(250);
/// Maximum time for which a change waits for its probe. After that it is rejected, because its
/// ballot is over.
const MAX_PROBE_DELAY: Duration = Duration::from_secs(1);

/// A fair scheduler for the probes of joins and leaves.
///
/// Any process may request to be registered at any address. If no process answers there, the probe
/// takes its whole timeout. Peers that answer quickly must still get a probe in time. So changes
/// wait in one queue for each IP, and the queues are served round-robin. When all slots are busy,
/// the oldest probe is aborted to make room.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct ProbePlaces {
    /// Start of each probe. Connection numbers rise, so the first one is the oldest.
    under_way: BTreeMap<Conn, Time>,
    /// The waiting changes of each IP, with the time at which each began to wait.
    waiting: BTreeMap<IpAddr, VecDeque<(Time, ChangeKey)>>,
    waiting_count: usize,
    /// The IP whose queue was served last.
    last: Option<IpAddr>,
}

/// The next step for the waiting changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NextProbe {
    /// Probe for this change now.
    Begin(ChangeKey),
    /// Reject this change, because it has waited too long.
    TooLate(ChangeKey),
    /// End this probe to make room.
    End(Conn),
}

impl ProbePlaces {
    /// Whether a new change may be probed at once: there is room, and no other change waits.
    fn is_free(&self) -> bool {
        self.under_way.len() < MAX_PROBES && self.waiting_count == 0
    }

    fn has_room(&self) -> bool {
        self.is_free() || self.waiting_count < MAX_WAITING
    }

    fn wait(&mut self, now: Time, key: ChangeKey) {
        self.waiting.entry(key.1.ip()).or_default().push_back((now, key));
        self.waiting_count += 1;
    }

    /// Time of the next step, unless a probe ends earlier.
    fn wake_at(&self) -> Option<Time> {
        if self.waiting_count == 0 {
            return None;
        }
        let oldest = self.under_way.first_key_value().map(|(_, began)| *began + PROBE_GIVES_WAY);
        Some(oldest.filter(|_| self.under_way.len() >= MAX_PROBES).unwrap_or_default())
    }

    fn next(&mut self, now: Time) -> Option<NextProbe> {
        if self.waiting_count == 0 {
            return None;
        }
        if self.under_way.len() >= MAX_PROBES {
            let (conn, began) = self.under_way.first_key_value()?;
            let conn = *conn;
            if now.since(*began) < PROBE_GIVES_WAY {
                return None;
            }
            self.under_way.remove(&conn);
            return Some(NextProbe::End(conn));
        }
        let (since, key) = self.take_waiting()?;
        let is_late = now.since(since) > MAX_PROBE_DELAY;
        Some(if is_late { NextProbe::TooLate(key) } else { NextProbe::Begin(key) })
    }

    /// Takes the oldest change of the next IP in round-robin order.
    fn take_waiting(&mut self) -> Option<(Time, ChangeKey)> {
        let after = self.last.map_or(Unbounded, Excluded);
        let next = self.waiting.range((after, Unbounded)).next();
        let ip = *next.or_else(|| self.waiting.first_key_value())?.0;
        let queue = self.waiting.get_mut(&ip)?;
        let first = queue.pop_front();
        if queue.is_empty() {
            self.waiting.remove(&ip);
        }
        self.waiting_count -= usize::from(first.is_some());
        self.last = Some(ip);
        first
    }
}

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
    open: BTreeMap<ChangeKey, OpenVote>,
    /// Number of deaths in `open`.
    open_deaths: usize,
    probes: BTreeMap<Conn, ChangeKey>,
    places: ProbePlaces,
    accepts: BTreeMap<ChangeKey, RecentAccept>,
    accepts_by_age: VecDeque<(Time, ChangeKey)>,
    /// Members that were recently reported dead, with the time of the latest report.
    accused: BTreeMap<Addr, Time>,
    accused_swept: Time,
    /// Timers for the second probes that are needed when many members are reported dead at once.
    second_probes: Timers<ChangeKey>,
    /// Deaths whose probe has failed and whose ping is still open, with the error and the deadline.
    failed_probes: BTreeMap<Addr, (ChangeKey, OpenError)>,
    ping_deadlines: Timers<Addr>,
}

impl Judge {
    /// Time at which [`Judge::wake`] has something to do.
    pub fn wake_at(&self) -> Option<Time> {
        let held = self.held.front().map(|held| held.until);
        let timers = [self.second_probes.next(), self.ping_deadlines.next(), self.places.wake_at()];
        timers.into_iter().flatten().chain(held).min()
    }

    /// Handles all timers that are due.
    pub fn wake(&mut self, cx: &mut SeedContext<'_>, deaths: &DeathDetector) {
        while let Some((_, peer)) = self.ping_deadlines.due(cx.turn.now) {
            self.connection_changed(cx, deaths, peer);
        }
        while self.held.front().is_some_and(|held| held.until <= cx.turn.now)
            && let Some(held) = self.held.pop_front()
        {
            Self::reject_unready(cx, held.ballot);
        }
        if let Some((_, key)) = self.second_probes.due(cx.turn.now)
            && self.open.contains_key(&key)
        {
            self.probe(cx, key);
        }
        self.probe_next(cx);
    }

    /// Whether a vote on this change waits for its probe.
    pub fn is_open(&self, key: &ChangeKey) -> bool {
        self.open.contains_key(key)
    }

    /// Whether there is room to judge a death that a seed has found itself. Such deaths get half of
    /// `MAX_DEATHS`. The other half is kept for deaths that members report.
    pub fn has_room_for_own(&self) -> bool {
        self.open_deaths < MAX_DEATHS / 2
    }

    /// Votes on a change for a ballot: at once if no probe is needed, else after the probe. Ballots
    /// on the same change share one probe.
    pub fn judge(
        &mut self,
        cx: &mut SeedContext<'_>,
        deaths: &DeathDetector,
        change: Change,
        ballot: BallotId,
    ) {
        if !cx.electorate.is_listed() || self.join(&change, ballot) {
            return;
        }
        if let Some(record) = cx.registry.committed(&change)
            && ballot.proposer != cx.electorate.me()
        {
            // Another proposer has already committed this change. This proposer only needs the
            // record.
            let record = record.clone();
            cx.send_record(&ballot.proposer, change.peer, record);
            return;
        }
        if !cx.voting.may_vote {
            if self.held.len() < MAX_HELD {
                self.held.push_back(HeldProposal { until: cx.turn.now + HOLD, change, ballot });
            } else {
                Self::reject_unready(cx, ballot);
            }
            return;
        }
        let no_room = Objection::for_want_of_room(cx.electorate, cx.registry, &change);
        if let Some(limit) = no_room.as_ref().and_then(Objection::limit) {
            cx.turn.over_limit(limit, Some(change.peer));
        }
        let objection = Self::objection(cx, deaths, &change).or(no_room);
        if objection.is_none()
            && let Some(accept) = self.accepts.get(&key(&change))
            && cx.turn.now.since(accept.at) < ACCEPT_LASTS
        {
            let (reason, known) = (accept.reason.clone(), accept.known);
            let signature = cx.electorate.sign_accept(&change);
            let vote = Ok(Accept { reason, signature });
            cx.events.push(SeedEvent::Voted { ballot, vote, known });
            return;
        }
        let decided = if cx.electorate.flaw() == Flaw::AlwaysYes {
            Some(Ok("planted flaw".to_owned()))
        } else if !self.has_room(change.kind) {
            cx.turn.over_limit(Limit::Judgements, Some(change.peer));
            Some(Err(Objection::TooManyProposals))
        } else {
            objection.map(Err)
        };
        if let Some(decided) = decided {
            self.vote(cx, &change, BTreeSet::from([ballot]), decided);
            return;
        }
        if change.kind == ChangeKind::Dead {
            self.accused.insert(change.peer, cx.turn.now);
        }
        let (key, ballots) = (key(&change), BTreeSet::from([ballot]));
        self.insert(key, OpenVote { change, ballots, is_second_probe: false, pinged: None });
        if key.0 == ChangeKind::Dead || self.places.is_free() {
            self.probe(cx, key);
        } else {
            self.places.wait(cx.turn.now, key);
        }
    }

    /// Judges the proposals that waited until this seed may vote.
    pub fn release_held(&mut self, cx: &mut SeedContext<'_>) {
        let held = std::mem::take(&mut self.held).into_iter();
        cx.events.extend(
            held.map(|HeldProposal { change, ballot, .. }| SeedEvent::Judge { change, ballot }),
        );
    }

    /// Votes against a change because this seed has no reliable registry.
    fn reject_unready(cx: &mut SeedContext<'_>, ballot: BallotId) {
        let standings = cx.connections.standings();
        let reachable = standings.iter().filter(|seed| seed.reported.is_some()).count();
        let others = cx.electorate.count().saturating_sub(1);
        let vote = Err(Objection::NoRegistry { reachable, others }.to_string());
        cx.events.push(SeedEvent::Voted { ballot, vote, known: 0 });
    }

    /// Adds a ballot to the open vote on the same change. Returns false if there is no such vote.
    fn join(&mut self, change: &Change, ballot: BallotId) -> bool {
        let Some(open) = self.open.get_mut(&key(change)) else { return false };
        for reporter in &change.reporters {
            if !open.change.reporters.contains(reporter) {
                open.change.reporters.push(*reporter);
            }
        }
        open.ballots.insert(ballot);
        true
    }

    fn objection(
        cx: &SeedContext<'_>,
        deaths: &DeathDetector,
        change: &Change,
    ) -> Option<Objection> {
        // A death that a seed has found itself needs no reports of members.
        let is_own = change.reporters.iter().any(|reporter| cx.electorate.is_seed(reporter));
        let needs_reports = change.kind == ChangeKind::Dead && !is_own;
        let evidence = needs_reports.then(|| deaths.evidence(cx.registry, change));
        let times = (cx.turn.now, cx.turn.wall());
        Objection::before_probe((cx.electorate, cx.registry), times, change, evidence)
    }

    fn has_room(&self, kind: ChangeKind) -> bool {
        match kind {
            ChangeKind::Dead => self.open_deaths < MAX_DEATHS,
            ChangeKind::Join | ChangeKind::Leave => self.places.has_room(),
        }
    }

    fn insert(&mut self, key: ChangeKey, vote: OpenVote) {
        let is_new = self.open.insert(key, vote).is_none();
        self.open_deaths += usize::from(is_new && key.0 == ChangeKind::Dead);
    }

    fn remove(&mut self, key: &ChangeKey) -> Option<OpenVote> {
        let vote = self.open.remove(key)?;
        self.open_deaths -= usize::from(key.0 == ChangeKind::Dead);
        Some(vote)
    }

    /// Whether a connection is a probe for a vote.
    pub fn is_probe(&self, conn: Conn) -> bool {
        self.probes.contains_key(&conn)
    }

    fn probe(&mut self, cx: &mut SeedContext<'_>, key: ChangeKey) {
        let conn = cx.probe(key.1);
        self.probes.insert(conn, key);
        if key.0 != ChangeKind::Dead {
            self.places.under_way.insert(conn, cx.turn.now);
        } else if let Some(vote) = self.open.get_mut(&key) {
            // A member may accept no new connections, and work all the same.
            let conns = cx.connections.of_member(cx.registry, key.1);
            vote.pinged = (!conns.is_empty()).then_some(cx.turn.now);
            let ping = Message::Ping(cx.turn.wall().micros());
            cx.turn.send_many(conns.into_iter().map(|(conn, _)| conn).collect(), ping);
        }
    }

    /// Continues a vote that waits for a ping, because the member has answered or closed a connection.
    pub fn connection_changed(
        &mut self,
        cx: &mut SeedContext<'_>,
        deaths: &DeathDetector,
        peer: Addr,
    ) {
        if let Some((key, error)) = self.failed_probes.remove(&peer) {
            self.ping_deadlines.cancel(&peer);
            self.conclude(cx, deaths, key, &Err(error));
            cx.events.push(SeedEvent::VoteProbeEnded);
        }
    }

    /// Begins the waiting probes for which there is room. Stops at the first change that has waited
    /// too long.
    pub fn probe_next(&mut self, cx: &mut SeedContext<'_>) {
        while let Some(next) = self.places.next(cx.turn.now) {
            let (key, objection, conn) = match next {
                NextProbe::Begin(key) => {
                    self.probe(cx, key);
                    continue;
                }
                NextProbe::TooLate(key) => (Some(key), Objection::TooManyProposals, None),
                NextProbe::End(conn) => {
                    (self.probes.remove(&conn), Objection::SlowAnswer, Some(conn))
                }
            };
            if let Some(OpenVote { change, ballots, .. }) = key.and_then(|key| self.remove(&key)) {
                cx.turn.over_limit(Limit::Judgements, Some(change.peer));
                conn.into_iter().for_each(|conn| cx.turn.close(conn));
                self.vote(cx, &change, ballots, Err(objection));
                cx.events.push(SeedEvent::VoteProbeEnded);
                return;
            }
        }
    }

    /// Votes according to the result of a probe.
    pub fn probe_ended(
        &mut self,
        cx: &mut SeedContext<'_>,
        deaths: &DeathDetector,
        conn: Conn,
        result: &OpenResult,
    ) {
        self.places.under_way.remove(&conn);
        if let Some(key) = self.probes.remove(&conn) {
            self.conclude(cx, deaths, key, result);
        }
    }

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
        if let Ok(welcome) = result {
            cx.log.clocks.observe(&mut cx.turn, change.peer, welcome.clock);
        }
        // The registry may have changed during the probe.
        let objection = Self::objection(cx, deaths, change)
            .or_else(|| Objection::for_want_of_room(cx.electorate, cx.registry, change));
        let mut outcome = objection.map_or_else(|| judge_answer(cx.registry, change, result), Err);
        if let (Ok(_), Some(pinged), Err(error)) = (&outcome, vote.pinged, result) {
            let conns = cx.connections.of_member(cx.registry, key.1);
            let deadline = pinged + cx.electorate.probe_timeout();
            if conns.iter().any(|(_, last_message)| pinged < *last_message) {
                outcome = Err(Objection::AnswersPings);
            } else if !conns.is_empty()
                && cx.turn.now < deadline
                && !self.failed_probes.contains_key(&key.1)
            {
                self.failed_probes.insert(key.1, (key, error.clone()));
                self.ping_deadlines.set(key.1, deadline);
                return self.insert(key, vote);
            }
        }
        if key.0 != ChangeKind::Dead
            || outcome.is_err()
            || vote.is_second_probe
            || !self.is_wave(cx.turn.now, cx.electorate.suspect_timeout(), cx.registry)
        {
            self.vote(cx, &vote.change, vote.ballots, outcome);
            return;
        }
        self.insert(key, OpenVote { is_second_probe: true, ..vote });
        if *result == Err(OpenError::Unreachable) {
            self.probe(cx, key);
        } else {
            self.second_probes.set(key, cx.turn.now + WAVE_PAUSE);
        }
    }

    /// Whether many members were reported dead within one suspect timeout. Then this seed's own
    /// network may be at fault, and one failed probe is not enough.
    fn is_wave(&mut self, now: Time, window: Duration, registry: &Registry) -> bool {
        // Expire old reports only at intervals. With thousands of deaths, a scan per death would
        // take most of the seed's time.
        if now.since(self.accused_swept) >= window / WAVE_SWEEPS {
            self.accused_swept = now;
            self.accused.retain(|_, at| now.since(*at) < window);
        }
        let (accused, members) = (self.accused.len(), registry.size());
        if accused < WAVE || accused * 3 <= members {
            return false;
        }
        // The one-third threshold includes members that the wave already removed. Counting them is
        // slow, so it is done only if they could change the result.
        let gone = || self.accused.keys().filter(|peer| registry.alive(peer).is_none()).count();
        accused * 2 > members || accused * 3 > members + gone()
    }

    /// Logs a vote, and sends it to all ballots that wait for it.
    fn vote(
        &mut self,
        cx: &mut SeedContext<'_>,
        change: &Change,
        ballots: BTreeSet<BallotId>,
        outcome: Result<String, Objection>,
    ) {
        let known = cx.registry.last_life(cx.turn.now, &change.peer);
        let accept = outcome.is_ok();
        let reason = outcome.unwrap_or_else(|objection| objection.to_string());
        let (on, peer, incarnation) = (change.kind, change.peer, change.incarnation);
        let outcome = format!("{incarnation} {accept} {reason}");
        let event = Event::Vote { on, peer, accept, reason: reason.clone(), incarnation };
        self.drop_old_accepts(cx.turn.now);
        let vote: Vote = if accept {
            cx.log_accept(event, on.words(), peer, &outcome);
            cx.electorate.vouch(change);
            let (key, at) = (key(change), cx.turn.now);
            self.accepts.insert(key, RecentAccept { at, reason: reason.clone(), known });
            self.accepts_by_age.push_back((at, key));
            Ok(Accept { reason, signature: cx.electorate.sign_accept(change) })
        } else {
            cx.log_step(event, on.words(), peer, &outcome);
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

/// Judges a change by the answer to a probe. Returns the reason to accept it, or the objection.
fn judge_answer(
    registry: &Registry,
    change: &Change,
    result: &OpenResult,
) -> Result<String, Objection> {
    match result {
        Err(OpenError::Refused(refusal)) if refusal.reason.is_of_a_stranger() => {
            return Err(Objection::RefusedProbe(refusal.reason));
        }
        Err(error) if error.proves_nothing() => return Err(Objection::CannotProbe),
        _ => {}
    }
    // Another process may have taken over the address of a member. Then the answer does not show
    // that the member runs.
    let owner = registry.alive(&change.peer).filter(|_| change.kind != ChangeKind::Join);
    let answer = result.as_ref().ok().filter(|welcome| {
        welcome.is_of(Role::Peer, change.peer)
            && owner.is_none_or(|record| record.can_be(welcome.identity))
    });
    match change.kind {
        ChangeKind::Join => judge_join(change, answer),
        ChangeKind::Leave if change.is_move() => judge_death(answer, result)
            .map(|seen| format!("it has come back at another address; {seen}")),
        ChangeKind::Leave => judge_leave(change, answer),
        ChangeKind::Dead => judge_death(answer, result).map(str::to_owned),
    }
}

fn judge_join(change: &Change, answer: Option<&Welcome>) -> Result<String, Objection> {
    let answer = answer.ok_or(Objection::Unreachable)?;
    if answer.leaving {
        Err(Objection::IsLeaving)
    } else if answer.incarnation != change.incarnation {
        Err(Objection::AnsweredInIncarnation(answer.incarnation))
    } else if answer.identity != change.identity {
        Err(Objection::AnsweredByAnother)
    } else {
        Ok("answered the dial-back".to_owned())
    }
}

fn judge_leave(change: &Change, answer: Option<&Welcome>) -> Result<String, Objection> {
    let answer = answer.ok_or(Objection::NoAnswer)?;
    if answer.incarnation != change.incarnation {
        Err(Objection::AnsweredInIncarnation(answer.incarnation))
    } else if !answer.leaving {
        Err(Objection::IsStaying)
    } else {
        Ok("it says so itself".to_owned())
    }
}

fn judge_death(answer: Option<&Welcome>, result: &OpenResult) -> Result<&'static str, Objection> {
    if answer.is_some() {
        return Err(Objection::IsAlive);
    }
    Ok(match result {
        Err(OpenError::Unreachable) => "probe: connection refused",
        Err(OpenError::TimedOut) => "probe: no answer in time",
        Ok(_) | Err(_) => "probe: something else listens there",
    })
}

/// A reason to vote against a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Objection {
    // The state of this seed.
    /// This seed may not vote yet, because its registry may be incomplete. Of the `others` other
    /// seeds, only `reachable` have reported whether they have a registry.
    NoRegistry { reachable: usize, others: usize },
    /// Too many votes wait for a probe.
    TooManyProposals,

    // The address of the peer.
    /// A seed listens at that address.
    SeedAddress,
    /// The address is a host name.
    HostName,
    /// The change is a move, but the member has no newer address.
    NotMoved,
    /// The change is a death, and the member has come back at another address.
    Moved,

    // The registry.
    /// The record has this later incarnation.
    LaterIncarnation(Incarnation),
    /// The record of this incarnation was dropped.
    Dropped,
    /// The incarnation is a time that lies `ahead` milliseconds in the future.
    FromFuture { ahead: u64, seed: Addr, peer: Addr },
    /// The record has this incarnation as dead.
    AlreadyDead,
    /// The record has this incarnation as left.
    AlreadyLeft,
    /// The incarnation belongs to a process with another identity.
    AnotherProcess,
    /// There is no member in that incarnation.
    NoMember,
    /// Too few members have reported the death.
    TooFewReporters(Evidence),
    /// The registry has this many members, the maximum.
    RegistryFull(usize),
    /// This source has this many members, the maximum.
    SourceFull(IpAddr, usize),

    // The answer to the probe.
    /// The probe was refused for a version, network or seed list mismatch, which proves nothing.
    RefusedProbe(Refused),
    /// This seed could not open a connection.
    CannotProbe,
    /// A peer that joins did not answer.
    Unreachable,
    /// A peer that leaves did not answer.
    NoAnswer,
    /// The probe was ended early to make room for others, and the peer had not answered by then.
    SlowAnswer,
    /// The peer answered in another incarnation.
    AnsweredInIncarnation(Incarnation),
    /// A process with another identity answered.
    AnsweredByAnother,
    /// A peer that joins answered that it is leaving.
    IsLeaving,
    /// A peer that leaves answered that it is not leaving.
    IsStaying,
    /// A peer that was reported dead answered.
    IsAlive,
    /// A peer that was reported dead accepts no connection, but answers over an open one.
    AnswersPings,
}

impl fmt::Display for Objection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words = match self {
            Objection::NoRegistry { reachable, others } => {
                return write!(
                    f,
                    "has no registry on disk and has to hear other seeds before it votes; it hears \
                     {reachable} of {others}"
                );
            }
            Objection::TooManyProposals => "too many open proposals",
            Objection::SeedAddress => "that address is a seed's",
            Objection::HostName => "a peer is known by its IP, and not by a name",
            Objection::NotMoved => "its member is not known at another address",
            Objection::Moved => "it has come back at another address",
            Objection::LaterIncarnation(known) => {
                return write!(f, "known in the later incarnation {known}");
            }
            Objection::Dropped => "that incarnation was over long ago",
            Objection::FromFuture { ahead, seed, peer } => {
                let ahead = offset_words(i64::try_from(*ahead).unwrap_or(i64::MAX));
                return write!(
                    f,
                    "that incarnation lies {ahead} of the clock of seed {seed}: look at that clock \
                     and at that of {peer}"
                );
            }
            Objection::AlreadyDead => "that incarnation is dead",
            Objection::AlreadyLeft => "that incarnation has left",
            Objection::AnotherProcess => "that incarnation is another process",
            Objection::NoMember => "not a member in that incarnation",
            Objection::TooFewReporters(Evidence { reporters, needed }) => {
                return write!(f, "{reporters} registered reporters, {needed} needed");
            }
            Objection::RegistryFull(max) => {
                return write!(f, "the registry is full: {max} members (--max-members)");
            }
            Objection::SourceFull(ip, max) => {
                return write!(
                    f,
                    "{ip} has {max} members already, which is all that one source may have \
                     (--max-members-per-source)"
                );
            }
            Objection::RefusedProbe(refused) => refused.words(),
            Objection::CannotProbe => {
                "this seed has no network, or no descriptors or memory left, and could not look"
            }
            Objection::Unreachable => {
                "no answer at that address: its port has to be open to the seeds, and --advertise \
                 has to name an address that they reach"
            }
            Objection::NoAnswer => "no answer at that address",
            Objection::SlowAnswer => "no answer at that address while others waited",
            Objection::AnsweredInIncarnation(other) => {
                return write!(f, "answered in incarnation {other}");
            }
            Objection::AnsweredByAnother => "another process answered there",
            Objection::IsLeaving => "it is leaving",
            Objection::IsStaying => "it says that it is not leaving",
            Objection::AnswersPings => "it accepts no new connection, but answers over an open one",
            Objection::IsAlive => "answered the probe",
        };
        f.write_str(words)
    }
}

impl Objection {
    /// Returns an objection that needs no probe. `evidence` counts the reports of a death; `None`
    /// if a seed has found the death itself.
    pub fn before_probe(
        (electorate, registry): (&Electorate, &SeedRegistry),
        (now, wall): (Time, Time),
        change: &Change,
        evidence: Option<Evidence>,
    ) -> Option<Self> {
        let objection = Self::to_address(electorate, registry, change);
        if objection.is_some() {
            return objection;
        }
        let record = registry.get(&change.peer);
        if let Some(record) = record
            && record.incarnation > change.incarnation
        {
            return Some(Objection::LaterIncarnation(record.incarnation));
        }
        if change.kind == ChangeKind::Join
            && registry.has_dropped(now, &change.peer, change.incarnation)
        {
            return Some(Objection::Dropped);
        }
        if change.incarnation > wall.millis().saturating_add(MAX_AHEAD_MILLIS) {
            let ahead = change.incarnation.saturating_sub(wall.millis());
            let (seed, peer) = (electorate.me(), change.peer);
            return Some(Objection::FromFuture { ahead, seed, peer });
        }
        let too_few = |evidence: Option<Evidence>| {
            let few = evidence.filter(|evidence| evidence.reporters < evidence.needed);
            few.map(Objection::TooFewReporters)
        };
        let same = record.filter(|record| record.incarnation == change.incarnation);
        let is_another = |record: &&Record| match change.kind {
            // The peer may have registered over a plain link, and now register again over an
            // encrypted one.
            ChangeKind::Join => !record.can_be(change.identity),
            ChangeKind::Leave | ChangeKind::Dead => record.identity != change.identity,
        };
        match (change.kind, same.map(|record| record.status)) {
            (ChangeKind::Join | ChangeKind::Leave, Some(Status::Dead)) => {
                Some(Objection::AlreadyDead)
            }
            (ChangeKind::Join, Some(Status::Left)) => Some(Objection::AlreadyLeft),
            (_, Some(Status::Alive)) if same.as_ref().is_some_and(is_another) => {
                Some(Objection::AnotherProcess)
            }
            (ChangeKind::Join | ChangeKind::Leave, _) => None,
            (ChangeKind::Dead, Some(Status::Alive)) => too_few(evidence),
            // This seed could not verify the votes that admitted the member, so it has no record of
            // it. It still votes by its probe. Otherwise the other seeds might never reach a quorum
            // to remove the member.
            (ChangeKind::Dead, None) if electorate.has_unproven(change) => too_few(evidence),
            // Another seed may run on an old copy of its disk, in which the member is alive. That
            // seed can learn of the death only through a new vote.
            (ChangeKind::Dead, None)
                if registry.last_dropped(now, &change.peer) == change.incarnation =>
            {
                None
            }
            (ChangeKind::Dead, _) => Some(Objection::NoMember),
        }
    }

    fn to_address(
        electorate: &Electorate,
        registry: &SeedRegistry,
        change: &Change,
    ) -> Option<Self> {
        if electorate.is_seed(&change.peer) {
            return Some(Objection::SeedAddress);
        }
        if change.peer.is_of_name() {
            return Some(Objection::HostName);
        }
        let has_moved = || registry.moved_to(&change.peer).is_some();
        match change.kind {
            ChangeKind::Leave if change.is_move() && !has_moved() => Some(Objection::NotMoved),
            ChangeKind::Dead if has_moved() => Some(Objection::Moved),
            _ => None,
        }
    }

    /// Returns an objection to a join if there is no room for another member.
    pub fn for_want_of_room(
        electorate: &Electorate,
        registry: &SeedRegistry,
        change: &Change,
    ) -> Option<Self> {
        let (max, max_of_source) = electorate.max_members();
        if change.kind != ChangeKind::Join || registry.alive(&change.peer).is_some() {
            None
        } else if registry.size() >= max {
            Some(Objection::RegistryFull(max))
        } else if registry.members_of_source(&change.peer) >= max_of_source {
            Some(Objection::SourceFull(change.peer.ip(), max_of_source))
        } else {
            None
        }
    }

    /// The limit that caused the objection, if any.
    pub fn limit(&self) -> Option<Limit> {
        match self {
            Objection::RegistryFull(_) => Some(Limit::Members),
            Objection::SourceFull(..) => Some(Limit::MembersOfSource),
            Objection::TooManyProposals | Objection::SlowAnswer => Some(Limit::Judgements),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::proto::base::signature::Signer;
    use crate::proto::base::signature::toy::Toy;
    use crate::proto::seed::electorate::Proof;
    use crate::proto::seed::tests::fixture::{Fixture, peer, seed};

    const NOW: Time = Time::from_millis(1_000);

    fn change(kind: ChangeKind, number: u16) -> Change {
        let (incarnation, reporters, identity) = (7, vec![seed(1)], None);
        let reporters = if kind == ChangeKind::Dead { reporters } else { Vec::new() };
        Change { kind, peer: peer(number), incarnation, at: 1, reporters, identity }
    }

    fn answer(role: Role, incarnation: Incarnation, leaving: bool) -> OpenResult {
        Ok(Welcome { role, from: peer(0), incarnation, leaving, clock: 0, identity: None })
    }

    #[test]
    fn a_probe_decides_on_each_kind_of_change() {
        use ChangeKind::{Dead, Join, Leave};
        let table = [
            (Join, answer(Role::Peer, 7, false), true),
            (Join, answer(Role::Peer, 8, false), false),
            (Join, answer(Role::Peer, 7, true), false),
            (Join, answer(Role::Seed, 7, false), false),
            (Join, Err(OpenError::TimedOut), false),
            (Leave, answer(Role::Peer, 7, true), true),
            (Leave, answer(Role::Peer, 7, false), false),
            (Leave, answer(Role::Peer, 8, true), false),
            (Leave, Err(OpenError::Unreachable), false),
            (Dead, Err(OpenError::Unreachable), true),
            (Dead, Err(OpenError::TimedOut), true),
            (Dead, answer(Role::Seed, 7, false), true),
            (Dead, answer(Role::Peer, 8, false), false),
            (Dead, Err(OpenError::Local), false),
        ];
        for (kind, result, accepts) in table {
            let outcome = judge_answer(&Registry::new(), &change(kind, 0), &result);
            assert_eq!(outcome.is_ok(), accepts, "{kind:?}, {result:?}: {outcome:?}");
        }
    }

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

    fn waiting(ip: u8, port: u16) -> ChangeKey {
        (ChangeKind::Join, ([10, 0, 0, ip], port).into(), 1, None)
    }

    #[test]
    fn the_ips_take_turns_and_the_oldest_probe_gives_way() {
        let (start, mut places) = (Time::from_millis(1), ProbePlaces::default());
        for conn in 0..MAX_PROBES as u64 {
            assert!(places.is_free());
            places.under_way.insert(conn, start);
        }
        assert!(!places.is_free() && places.has_room());
        for port in 1..=3 {
            places.wait(start, waiting(1, port));
        }
        places.wait(start, waiting(2, 1));
        assert_eq!((places.next(start), places.wake_at()), (None, Some(start + PROBE_GIVES_WAY)));
        places.under_way.remove(&7);
        assert_eq!(places.next(start), Some(NextProbe::Begin(waiting(1, 1))));
        places.under_way.insert(5_000, start);
        let later = start + PROBE_GIVES_WAY;
        assert_eq!(places.next(later), Some(NextProbe::End(0)));
        assert_eq!(places.next(later), Some(NextProbe::Begin(waiting(2, 1))), "the other IP");
        assert_eq!(places.next(later), Some(NextProbe::Begin(waiting(1, 2))));
        let late = start + MAX_PROBE_DELAY + PROBE_GIVES_WAY;
        assert_eq!(places.next(late), Some(NextProbe::TooLate(waiting(1, 3))));
        assert_eq!((places.next(late), places.wake_at()), (None, None));
    }

    #[test]
    fn the_number_of_waiting_changes_is_bounded() {
        let (start, mut places) = (Time::from_millis(1), ProbePlaces::default());
        places.wait(start, waiting(1, 1));
        assert!(!places.is_free(), "the waiting change comes first");
        for port in 1..MAX_WAITING {
            places.wait(start, waiting(1, u16::try_from(port).unwrap_or(0)));
        }
        assert!(!places.has_room());
    }

    fn record(incarnation: u64, status: Status) -> Record {
        Record::plain(incarnation, status, 1, vec![0])
    }

    /// This seed's record, the kind of change (of incarnation 5), the reports of a death, and the
    /// objection.
    type Row = (Option<Record>, ChangeKind, Option<Evidence>, Option<Objection>);

    #[test]
    fn the_registry_decides_on_many_changes_without_a_probe() {
        use ChangeKind::{Dead, Join, Leave};
        use Status::{Alive, Left};
        let enough = Some(Evidence { reporters: 2, needed: 2 });
        let few = Evidence { reporters: 1, needed: 2 };
        let table: Vec<Row> = vec![
            (None, Join, None, None),
            (Some(record(4, Status::Dead)), Join, None, None),
            (Some(record(5, Alive)), Join, None, None),
            (Some(record(5, Status::Dead)), Join, None, Some(Objection::AlreadyDead)),
            (Some(record(5, Left)), Join, None, Some(Objection::AlreadyLeft)),
            (Some(record(6, Alive)), Join, None, Some(Objection::LaterIncarnation(6))),
            (Some(record(5, Alive)), Leave, None, None),
            (Some(record(5, Left)), Leave, None, None),
            (Some(record(5, Status::Dead)), Leave, None, Some(Objection::AlreadyDead)),
            (Some(record(5, Alive)), Dead, enough, None),
            (Some(record(5, Alive)), Dead, None, None),
            (Some(record(5, Alive)), Dead, Some(few), Some(Objection::TooFewReporters(few))),
            (Some(record(4, Alive)), Dead, enough, Some(Objection::NoMember)),
            (None, Dead, enough, Some(Objection::NoMember)),
        ];
        for (known, kind, evidence, expected) in table {
            let mut fixture = Fixture::new(3);
            fixture.registry.recover(known.clone().map(|record| (peer(1), record)));
            let (reporters, identity) = (Vec::new(), None);
            let change = Change { kind, peer: peer(1), incarnation: 5, at: 1, reporters, identity };
            let (now, layers) = (Time::from_millis(9), (&fixture.electorate, &fixture.registry));
            let objection = Objection::before_probe(layers, (now, now), &change, evidence);
            assert_eq!(objection, expected, "{known:?}, {kind:?}");
        }
    }

    /// A seed that had voted for the member has lost its disk and its identity.
    #[test]
    fn a_member_whose_votes_cannot_be_checked_can_be_voted_dead() {
        let mut fixture = Fixture::new(3);
        fixture.electorate.sign_with(Arc::new(Toy(0)), [(seed(2), Toy(2).identity())]);
        let (kind, reporters, identity) = (ChangeKind::Dead, Vec::new(), None);
        let change = Change { kind, peer: peer(1), incarnation: 5, at: 1, reporters, identity };
        let few = Evidence { reporters: 1, needed: 2 };
        let objection = |fixture: &Fixture, evidence| {
            let (now, layers) = (Time::from_millis(9), (&fixture.electorate, &fixture.registry));
            Objection::before_probe(layers, (now, now), &change, evidence)
        };
        assert_eq!(objection(&fixture, None), Some(Objection::NoMember), "nobody has sent it");
        let member = Record::plain(5, Status::Alive, 1, vec![1, 2]);
        let proof = fixture.electorate.check_record(&seed(2), (&peer(1), &member), (2, 2));
        assert_eq!(proof, Proof::Unproven);
        assert_eq!(objection(&fixture, None), None);
        assert_eq!(objection(&fixture, Some(few)), Some(Objection::TooFewReporters(few)));
    }
}
