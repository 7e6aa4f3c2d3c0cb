//! The failure detector: which members this peer suspects, and when a suspicion becomes a death.
//!
//! It follows SWIM (Das, Gupta, Motivala, DSN 2002) with its suspicions, indirect probes, and
//! refutation by a higher incarnation. Two things differ. Before a suspicion is reported it needs a
//! witness: a second peer that has probed the member without an answer. And a report decides
//! nothing: the seeds probe the member themselves, and vote.
//!
//! From suspicion to death:
//!
//! 1. A probe of a member is refused, or the member answers neither on its link nor to a probe for
//!    the suspect timeout (`probes`): the member becomes a suspect.
//! 2. This peer sends a suspect notice to neighbours, to the suspect, and to a few random members.
//! 3. Each of them probes the suspect itself. It answers with a witness message or a refutation.
//! 4. With one witness this peer reports the death to the seeds. Without seeds the peers decide.
//! 5. The suspicion ends when a record shows the member dead, or when the member answers.
//!
//! A peer never suspects a member only because another peer does. And only the suspect itself can
//! end a suspicion, over a connection that was opened to its own address.
//!
//! `watch` has the first step, `notices` the next two, and this file the last two. `departures`
//! keeps members that leave from being suspected, and `inquiries` probes a member for a seed.

mod departures;
pub(super) mod inquiries;
mod notices;
mod probes;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use self::departures::Departure;
use self::probes::{Finding, Probes, Reason};
use super::connections::Session;
use super::context::Context;
use super::event::PeerEvent;
use crate::proto::base::address::{Addr, Incarnation, MemberId};
use crate::proto::base::limits::Limit;
use crate::proto::base::time::{Backoff, Time};
use crate::proto::base::timers::{Timers, earliest};
use crate::proto::machine::event::{Event, Severity};
use crate::proto::machine::log_dedup::RateLimit;
use crate::proto::machine::operator::OperatorReply;
use crate::proto::membership::registry::{Record, Registry, Status};

/// Maximum number of open suspicions. A peer could not keep probing more suspects anyway.
const MAX_SUSPICIONS: usize = 4_096;
/// Time in which the seeds retire the old address of a member that has moved: a probe and a vote.
const MOVE_TIME: Duration = Duration::from_secs(5);
/// Initial and maximum backoff between follow-ups of an unresolved suspicion.
const FOLLOW_UP: Backoff =
    Backoff { first: Duration::from_secs(2), longest: Duration::from_secs(30) };
/// Delay before the first follow-up of a suspicion that began with another peer's notice. The
/// follow-up is a fallback in case that peer has died. The delay is long, to avoid adding load
/// while the seeds are busy.
const FOLLOW_UP_FOR_OTHERS: Duration = Duration::from_secs(30);
/// Longest time for which a member is not suspected again after other peers have reached it. The
/// first rest is two suspect timeouts, and each further one twice as long.
const MAX_REST: Duration = Duration::from_secs(3_600);
/// Maximum number of non-member witnesses per suspicion. A few may have registered so recently that
/// their records have not arrived. More than this must be fake.
const MAX_UNREGISTERED_WITNESSES: usize = 64;

/// This peer's finding that a member does not answer. A *witness* of it is another peer whose probe
/// of that member has failed too.
#[derive(Clone, Debug)]
struct Suspicion {
    incarnation: Incarnation,
    /// Whether the probe failed outright, as with a refused connection, rather than timing out.
    failed_outright: bool,
    /// Whether more than silence speaks for the death: a refusal, or the end of the link with the
    /// only other member. Its address may vanish with it, as that of a container does.
    has_ended: bool,
    /// Whether this peer probed only because of a notice.
    is_from_notice: bool,
    /// The other peers that have probed the member without an answer.
    witnesses: BTreeSet<Addr>,
    /// The `Dead Node:` text of the report, once this peer has reported the death.
    reported: Option<String>,
    /// Number of follow-ups so far. Each probes the suspect again.
    follow_ups: u32,
    /// When another peer reported a later incarnation, and the suspicion was moved to that one.
    renewed: Option<Time>,
    /// Whether another peer has *contested* the suspicion, by reporting that the member answers
    /// there.
    is_contested: bool,
}

impl Suspicion {
    fn new(incarnation: Incarnation, failed_outright: bool, is_from_notice: bool) -> Self {
        Self {
            incarnation,
            failed_outright,
            has_ended: failed_outright,
            is_from_notice,
            witnesses: BTreeSet::new(),
            reported: None,
            follow_ups: 0,
            renewed: None,
            is_contested: false,
        }
    }

    /// Adds a witness. Only the number of witnesses that are no members is limited.
    fn add_witness(&mut self, witness: Addr, members: &Registry) {
        let is_member = members.alive(&witness).is_some();
        let unregistered = self.witnesses.iter().filter(|peer| members.alive(peer).is_none());
        if is_member || unregistered.count() < MAX_UNREGISTERED_WITNESSES {
            self.witnesses.insert(witness);
        }
    }

    /// Counts a follow-up of this suspicion. Returns the backoff until the next follow-up.
    fn follow_up(&mut self) -> Duration {
        self.follow_ups += 1;
        FOLLOW_UP.after(self.follow_ups)
    }
}

/// A *rest*: a time in which this peer begins no suspicion of a member on its own, because only
/// this peer does not reach that member.
#[derive(Clone, Copy, Debug, Default)]
struct Rest {
    /// Number of rests so far. Each is twice as long as the one before.
    count: u32,
    /// The end of the last rest.
    until: Time,
}

/// The timers of this part. Timers that are due at the same time fire in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    /// Check a silent neighbour.
    Silence(Addr),
    /// Follow up a suspicion that is neither confirmed nor refuted.
    Suspicion(Addr),
}

/// The failure detector of a peer.
#[derive(Debug, Default)]
pub(super) struct FailureDetector {
    probes: Probes,
    suspicions: BTreeMap<Addr, Suspicion>,
    /// Members that only this peer does not reach.
    rests: BTreeMap<Addr, Rest>,
    /// Members that announced their leave.
    departing: BTreeMap<Addr, Departure>,
    /// When the last two records of leaves have arrived, the earlier one first.
    last_leaves: [Option<Time>; 2],
    /// Members for whose leave no verdict waits, until they answer again.
    without_leave: BTreeSet<Addr>,
    /// Peers that were found dead before a record of their registration arrived.
    unregistered_dead: BTreeSet<Addr>,
    /// Configured peers that have never been seen, and when the wait for each began. They get one
    /// suspect timeout to start up.
    expected: BTreeMap<Addr, Time>,
    notice_lines: RateLimit,
    timers: Timers<Timer>,
}

impl FailureDetector {
    pub(crate) fn wake_at(&self) -> Option<Time> {
        earliest([self.timers.next(), self.probes.wake_at()])
    }

    /// Handles the timer that is due first.
    pub(crate) fn wake(&mut self, cx: &mut Context) {
        match self.timers.due(cx.now()) {
            Some((_, Timer::Silence(peer))) => self.check_silence(cx, peer),
            Some((_, Timer::Suspicion(peer))) => self.follow_up(cx, peer),
            None => self.probes.wake(cx),
        }
    }

    /// Notes that this process has started or woken up. Earlier timeouts prove nothing.
    pub(crate) fn mark_awake(&mut self, now: Time) {
        self.probes.mark_awake(now);
    }

    pub(crate) fn is_suspected(&self, peer: &Addr) -> bool {
        self.suspicions.contains_key(peer)
    }

    /// Whether a member is suspected in this incarnation.
    pub(crate) fn is_suspected_in(&self, MemberId { peer, incarnation }: MemberId) -> bool {
        self.suspicions.get(&peer).is_some_and(|suspicion| suspicion.incarnation == incarnation)
    }

    /// The suspected members, by address.
    pub(crate) fn suspects(&self) -> impl Iterator<Item = &Addr> {
        self.suspicions.keys()
    }

    pub(crate) fn has_suspects(&self) -> bool {
        !self.suspicions.is_empty()
    }

    /// All peers about which the failure detector keeps data.
    pub(crate) fn known_peers(&self) -> impl Iterator<Item = &Addr> {
        let named = self.suspicions.keys().chain(self.departing.keys()).chain(self.rests.keys());
        named
            .chain(&self.unregistered_dead)
            .chain(&self.without_leave)
            .chain(self.probes.unanswered())
    }

    // Suspicions.

    /// Starts a suspicion based on this peer's own finding that a member does not answer.
    ///
    /// Returns whether a new suspicion has begun. None begins if `peer` is suspected already, or if
    /// the finding has another explanation than the death of a member.
    fn suspect(
        &mut self,
        cx: &mut Context,
        MemberId { peer, incarnation }: MemberId,
        finding: Finding,
    ) -> bool {
        // A further finding only strengthens an open suspicion.
        if let Some(suspicion) = self.suspicions.get_mut(&peer) {
            suspicion.has_ended |= finding.failed_outright;
            if suspicion.is_from_notice && finding.has_own_reason {
                // This peer now has its own reason for the suspicion, so follow up sooner.
                suspicion.is_from_notice = false;
                self.timers.set_earlier(Timer::Suspicion(peer), cx.now() + FOLLOW_UP.first);
            }
            return false;
        }

        if self.suspicions.len() >= MAX_SUSPICIONS {
            cx.turn().over_limit(Limit::Suspicions, Some(peer));
            return false;
        }

        if has_just_moved(cx, &peer) {
            // The member has come back at another address, and the seeds are about to retire the
            // old one.
            cx.report(PeerEvent::Unreachable(peer));
            return false;
        }
        let Some(record) = cx.members.alive(&peer) else {
            // There is no record to vote on. One may still arrive, if the peer has only just
            // registered.
            self.add_unregistered_dead(peer);
            cx.report(PeerEvent::Unreachable(peer));
            return false;
        };

        if self.is_excused(cx, &peer, finding) {
            return false;
        }
        if let Some(until) = self.may_start_until(cx, &peer, record) {
            // The peer was only named in the settings, and may not listen yet.
            self.probes.repeat_at(peer, until);
            return false;
        }

        let present = MemberId { peer, incarnation: record.incarnation };
        if present.incarnation > incarnation && finding.failed_outright {
            // An earlier incarnation was found dead. The present one gets its own probe.
            self.probes.start(cx, present, Reason::Drawn);
            return false;
        }

        self.begin_suspicion(cx, present, finding);
        true
    }

    /// Whether a member that does not answer is still no suspect: it leaves, its link shows that it
    /// runs, its suspicions rest, or this peer is in no state to judge.
    fn is_excused(&self, cx: &Context, peer: &Addr, finding: Finding) -> bool {
        // A peer that stops may be one of a group, whose leaves need not reach it. No seed would
        // keep it from turning such a leave into a death.
        if cx.peers_decide() && cx.own.is_stopping() {
            return true;
        }

        // A member may be out of descriptors, or behind a firewall that passes only open
        // connections. A probe fails then, although its messages still arrive.
        let recently = cx.config.detection.suspect_timeout / 2;
        let is_link_active = cx
            .neighbours
            .get(peer)
            .is_some_and(|link| cx.now().since(link.last_received) < recently);

        // A rest assumes that only this peer fails to reach the member. A notice shows otherwise.
        let is_resting = self.rests.get(peer).is_some_and(|rest| cx.now() < rest.until);

        self.is_departing(cx, peer) || is_link_active || (is_resting && !finding.is_from_notice)
    }

    /// Records and logs a new suspicion, and schedules its first follow-up.
    fn begin_suspicion(
        &mut self,
        cx: &mut Context,
        MemberId { peer, incarnation }: MemberId,
        finding: Finding,
    ) {
        let Finding { failed_outright, is_link_lost, is_from_notice, reason, .. } = finding;
        let has_lost_last_member = is_link_lost && cx.members.size() <= 2;
        let has_ended = failed_outright || has_lost_last_member;
        let suspicion =
            Suspicion { has_ended, ..Suspicion::new(incarnation, failed_outright, is_from_notice) };

        // If the sender of a notice pursues the suspicion, this peer is only the fallback.
        let pause = if is_followed_by_others(cx, &suspicion) {
            cx.jitter(FOLLOW_UP_FOR_OTHERS)
        } else {
            FOLLOW_UP.first
        };
        self.suspicions.insert(peer, suspicion);

        // In a large network, a peer that is only a witness logs at debug level.
        let is_involved = !is_from_notice || !cx.is_large();
        cx.turn().log(Event::Suspected { peer, reason }.aside_unless(is_involved));
        self.timers.set(Timer::Suspicion(peer), cx.now() + pause);

        // Suspects cannot be witnesses. If the new suspect was the last possible witness, other
        // suspicions can now be reported without one, so recheck them. Skip that while witnesses
        // certainly remain, or a mass failure would take quadratic time.
        let cannot_witness = 1 + self.suspicions.len() + self.departing.len();
        if cx.members.size() <= cannot_witness {
            self.check_all(cx);
        }
    }

    /// Remembers a peer that has no record yet, so that it is probed when its record arrives.
    fn add_unregistered_dead(&mut self, peer: Addr) {
        if self.unregistered_dead.len() < MAX_SUSPICIONS {
            self.unregistered_dead.insert(peer);
        }
    }

    /// Notes a peer that the settings name and that has never been seen.
    pub(crate) fn expect_start(&mut self, now: Time, peer: Addr) {
        self.expected.entry(peer).or_insert(now);
    }

    /// Forgets expected peers that have started or are no longer members. A peer that has never
    /// been seen has incarnation 0.
    pub(crate) fn forget_started(&mut self, members: &Registry) {
        self.expected
            .retain(|peer, _| members.alive(peer).is_some_and(|record| record.incarnation == 0));
    }

    /// End of the startup grace period of a peer that has never been seen. None if there is no such
    /// period, or it is over.
    fn may_start_until(&self, cx: &Context, peer: &Addr, record: &Record) -> Option<Time> {
        let until = *self.expected.get(peer)? + cx.config.detection.suspect_timeout;
        (record.incarnation == 0 && cx.now() < until).then_some(until)
    }

    /// Ends a suspicion, because the member is alive. `by` is the peer that has shown that.
    pub(crate) fn refuted(
        &mut self,
        cx: &mut Context,
        MemberId { peer, incarnation }: MemberId,
        by: Addr,
    ) {
        let is_from_notice =
            self.suspicions.get(&peer).is_some_and(|suspicion| suspicion.is_from_notice);
        if self.forget(&peer) {
            // The line has the same level as that of the suspicion.
            let is_involved = !is_from_notice || !cx.is_large();
            cx.turn().log(Event::SuspicionRefuted { peer, by }.aside_unless(is_involved));
            cx.report(PeerEvent::Refuted(MemberId { peer, incarnation }));
        }
    }

    /// Forgets a suspicion. Returns false if there was none. Connections over which notices were
    /// sent stay open until they are answered or closed.
    fn forget(&mut self, peer: &Addr) -> bool {
        self.timers.cancel(&Timer::Suspicion(*peer));
        self.suspicions.remove(peer).is_some()
    }

    /// Forgets all suspicions.
    pub(crate) fn forget_all(&mut self) {
        for peer in self.suspicions.keys().copied().collect::<Vec<_>>() {
            self.forget(&peer);
        }
    }

    /// Checks all suspicions for enough witnesses, because members have changed.
    pub(crate) fn check_all(&mut self, cx: &mut Context) {
        for suspect in self.suspicions.keys().copied().collect::<Vec<_>>() {
            self.report_if_witnessed(cx, suspect);
        }
    }

    /// Reports the death of a suspect once another peer has witnessed it, or if no other peer is
    /// left that could. It does so once for each suspicion, and `follow_up` repeats the report.
    fn report_if_witnessed(&mut self, cx: &mut Context, peer: Addr) {
        let Some(suspicion) = self.suspicions.get(&peer) else { return };

        // If this peer was only asked to be a witness, it may leave the report to the peer that has
        // asked. It reports as well if the seeds have not decided by the first follow-up. The
        // record of a leave gets the same time to arrive.
        let may_wait =
            is_followed_by_others(cx, suspicion) || self.may_leave_be_under_way(cx, &peer);
        if suspicion.reported.is_some() || (may_wait && suspicion.follow_ups == 0) {
            return;
        }

        let Some(witnesses) = self.enough_witnesses(cx, &peer, suspicion) else { return };
        let witness_count = witnesses.len();
        let incarnation = suspicion.incarnation;
        if cx.members.alive(&peer).is_none_or(|record| record.incarnation > incarnation) {
            // The death is already decided, or the suspicion was about another incarnation.
            return;
        }

        if witnesses.is_empty() {
            let reason = "no other peer is left that could witness it".to_owned();
            let keys = vec![("peer", peer.to_string()), ("reason", reason)];
            cx.turn().note(Severity::Info, "sole witness", keys);
        } else {
            cx.turn().log(Event::PeerLevelConsensus { peer, witnesses });
        }

        // The suspicion keeps the text, so that a follow-up can send the same report again.
        let text = dead_node_text(cx.now(), &peer, &cx.me());
        cx.turn().log(Event::DeadNodeMessage { text: text.clone() });
        if let Some(suspicion) = self.suspicions.get_mut(&peer) {
            suspicion.reported = Some(text.clone());
        }

        // Seeds probe the member themselves and vote. Without seeds the death is decided now.
        let member = MemberId { peer, incarnation };
        if cx.seeds_decide() {
            cx.report(PeerEvent::DeathWitnessed { member, text });
        } else if cx.peers_decide() {
            cx.report(PeerEvent::DeathAgreed { member, witnesses: witness_count });
        }
    }

    /// Returns the witnesses of a suspicion, or None if one is still needed. One witness is enough.
    /// The list may be empty if no other peer could act as a witness, unless this peer may be cut
    /// off.
    fn enough_witnesses(
        &self,
        cx: &Context,
        peer: &Addr,
        suspicion: &Suspicion,
    ) -> Option<Vec<Addr>> {
        // A witness counts while it is a member or a neighbour. Without seeds it also counts after
        // its leave, because the verdict may have waited for that, and no other witness may be left.
        let has_left = |other: &Addr| {
            cx.peers_decide()
                && cx.members.get(other).is_some_and(|record| record.status == Status::Left)
        };
        let counts = |other: &Addr| cx.has_peer(other) || has_left(other);
        let witnesses: Vec<Addr> = suspicion.witnesses.iter().copied().filter(counts).collect();
        if !witnesses.is_empty() {
            return Some(witnesses);
        }

        let members = cx.members.members().map(|(other, _)| other);
        let has_candidate =
            members.chain(cx.neighbours.keys()).any(|other| self.could_witness(cx, other, peer));
        let is_sole_witness = !has_candidate && may_be_sole_witness(cx, peer, suspicion);
        is_sole_witness.then_some(witnesses)
    }

    /// Runs at growing intervals while a suspicion is neither confirmed nor refuted. Probes the
    /// suspect again. Then repeats the report of the death to the seeds, or else the
    /// [notices](crate::proto::message::Detection::SuspectNotice), to find witnesses.
    fn follow_up(&mut self, cx: &mut Context, peer: Addr) {
        // Close the connections of earlier notices that have brought no answer.
        let is_notice =
            |session| matches!(session, Session::NoticeSent { suspect, .. } if suspect == peer);
        for conn in cx.connections.matching(is_notice) {
            cx.connections.remove(conn);
            cx.turn().close(conn);
        }

        let Some(suspicion) = self.suspicions.get_mut(&peer) else { return };
        let pause = suspicion.follow_up();
        let member = MemberId { peer, incarnation: suspicion.incarnation };
        let reported = suspicion.reported.clone();

        // In a large network with seeds, other peers follow up a suspicion that a notice has
        // caused, so its first follow-up here sends no notices. Otherwise, in a partition, every
        // peer would soon probe every peer on the other side. That notice's sender is already a
        // witness, so the death can be reported if the next probe fails.
        let sends_notices = suspicion.follow_ups > 1 || !is_followed_by_others(cx, suspicion);

        self.timers.set(Timer::Suspicion(peer), cx.now() + pause);
        self.probes.start(cx, member, Reason::Suspected);

        // A reported death waits for the vote of the seeds. Without seeds there is no vote, so the
        // report is not repeated. Any other suspicion waits for a witness.
        if let Some(text) = reported {
            if cx.seeds_decide() {
                cx.report(PeerEvent::DeathWitnessed { member, text });
            }
        } else if sends_notices {
            self.send_notices(cx, peer);
        }
    }

    // News of members.

    /// Watches a member as usual again, because this peer has reached it or it is gone.
    pub(crate) fn end_rest(&mut self, peer: &Addr) {
        self.rests.remove(peer);
    }

    /// The members that have announced their leave, and whose records do not show it yet.
    pub(crate) fn departing(&self) -> impl Iterator<Item = Addr> {
        self.departing.keys().copied()
    }

    /// Handles news that a member is dead or has left.
    pub(crate) fn member_gone(&mut self, peer: &Addr, incarnation: Incarnation) {
        self.forget_departure(peer);
        self.end_rest(peer);
        self.probes.forget_timeouts(peer);
        self.unregistered_dead.remove(peer);

        // The suspicion of a later incarnation stays.
        if self.suspicions.get(peer).is_some_and(|suspicion| suspicion.incarnation <= incarnation) {
            self.forget(peer);
        }
    }

    /// Handles the removal of a member's record that the seeds lack.
    pub(crate) fn member_forgotten(&mut self, peer: &Addr) {
        self.forget(peer);
        self.probes.forget_timeouts(peer);
        self.end_rest(peer);
        self.forget_departure(peer);
    }

    /// Handles a record that shows a member alive in this incarnation. The record outdates what
    /// this peer knows of earlier incarnations: an announced leave, and a suspicion.
    pub(crate) fn member_renewed(&mut self, cx: &mut Context, member: MemberId) {
        let MemberId { peer, incarnation } = member;

        // A peer cannot be suspected before its record arrives. If a probe has found it dead during
        // that time, probe it again now.
        if self.unregistered_dead.remove(&peer) {
            self.probes.start(cx, member, Reason::LinkLost);
        }
        if self.departing.get(&peer).is_some_and(|departure| departure.incarnation < incarnation) {
            self.departing.remove(&peer);
        }

        let Some(suspicion) = self.suspicions.get_mut(&peer) else { return };
        if suspicion.incarnation >= incarnation {
            return;
        }

        // Other peers may reach the member while this one does not: one has contested the
        // suspicion, and none is a witness. Each new suspicion would then make the member refute
        // it, and register under a new incarnation. So this peer takes a `Rest`. Each rest is
        // longer than the last.
        let mut pause = FOLLOW_UP.first;
        let is_reached_by_others = suspicion.is_contested && suspicion.witnesses.is_empty();
        if is_reached_by_others {
            let rest = self.rests.entry(peer).or_default();
            let first = cx.config.detection.suspect_timeout * 2;
            pause = Backoff { first, longest: MAX_REST }.after(rest.count);
            rest.count = rest.count.saturating_add(1);
            rest.until = cx.now() + pause;
        }

        if !cx.peers_decide() {
            // A quorum of seeds has the member in a later incarnation than the suspected one.
            self.refuted(cx, member, peer);
            return;
        }

        // Without seeds, a single peer reports the later incarnation, and may be wrong. So the
        // suspicion stays until the suspect itself answers. Witnesses of the earlier incarnation no
        // longer count.
        *suspicion =
            Suspicion::new(incarnation, suspicion.failed_outright, suspicion.is_from_notice);
        suspicion.renewed = Some(cx.now());
        self.timers.set(Timer::Suspicion(peer), cx.now() + pause);
        self.probes.start(cx, member, Reason::Suspected);
    }

    /// Whether the suspicion of `peer` was moved to a later incarnation within the last suspect
    /// timeout. Each move discards the witnesses, so only one is allowed per timeout. Otherwise a
    /// liar could protect the suspect forever by reporting ever higher incarnations.
    pub(crate) fn was_renewed(&self, cx: &Context, peer: &Addr) -> bool {
        let renewed = self.suspicions.get(peer).and_then(|suspicion| suspicion.renewed);
        renewed.is_some_and(|at| cx.now().since(at) < cx.config.detection.suspect_timeout)
    }

    /// Logs a death that the seeds have committed. Uses debug level unless this peer was the dead
    /// peer's neighbour or helped to detect the death.
    pub(crate) fn log_death(&self, cx: &mut Context, seed: Addr, peer: Addr, record: &Record) {
        let has_detected = self.suspicions.get(&peer).is_some_and(|suspicion| {
            // In a large network it does not count if this peer was only a witness.
            let is_only_witness = suspicion.is_from_notice && suspicion.reported.is_none();
            suspicion.incarnation <= record.incarnation && !(is_only_witness && cx.is_large())
        });
        let is_neighbour = cx.neighbours.contains_key(&peer);

        let votes = record.voters.len();
        let seed_count = cx.config.network.seeds().len();
        let event = Event::DeadNodeConfirmed { peer, seed: Some(seed), votes, of: seed_count };
        cx.turn().log(event.aside_unless(has_detected || is_neighbour));
    }
}

/// Whether other peers pursue this suspicion, because this peer was only asked to be a witness.
/// In a small network, and without seeds, every peer pursues each suspicion.
fn is_followed_by_others(cx: &Context, suspicion: &Suspicion) -> bool {
    suspicion.is_from_notice && cx.is_large() && !cx.peers_decide()
}

/// Whether this peer may report a death by its own finding, when no possible witness is left.
fn may_be_sole_witness(cx: &Context, peer: &Addr, suspicion: &Suspicion) -> bool {
    // Seeds would check the report.
    if !cx.peers_decide() {
        return true;
    }

    // Without seeds, silence is no evidence, because it is what a peer observes that is cut off. An
    // open link is silent too.
    let has_evidence = suspicion.has_ended && cx.neighbours.is_empty();

    // A named peer that has never been seen is in nobody's list as a running member.
    has_evidence || !cx.has_seen(peer)
}

/// Reports a member as dead on an operator's command, without a suspicion or a witness. The seeds
/// treat the report like any other. Without seeds nothing would check it, so it is refused.
pub(super) fn accuse(cx: &mut Context, peer: Addr) -> OperatorReply {
    if !cx.seeds_decide() {
        return OperatorReply::NotOurs;
    }
    let Some(record) = cx.members.alive(&peer) else { return OperatorReply::NoMember };
    let member = MemberId { peer, incarnation: record.incarnation };

    let text = dead_node_text(cx.now(), &peer, &cx.me());
    cx.turn().note(Severity::Info, "accused on command", vec![("peer", peer.to_string())]);
    cx.turn().log(Event::DeadNodeMessage { text: text.clone() });
    cx.report(PeerEvent::DeathWitnessed { member, text });
    OperatorReply::Accused
}

/// The text of a death report: the dead peer, the time, and the reporter.
fn dead_node_text(now: Time, peer: &Addr, me: &Addr) -> String {
    let bracketed = |addr: &Addr| match addr.ip() {
        IpAddr::V4(ip) => ip.to_string(),
        IpAddr::V6(ip) => format!("[{ip}]"),
    };
    format!("Dead Node:{}:{}:{now}:{}", bracketed(peer), peer.port(), bracketed(me))
}

/// Whether a later member with the identity of this one has just joined. If both stay listed, they
/// are two processes from one disk image.
fn has_just_moved(cx: &Context, peer: &Addr) -> bool {
    let successor = cx.members.successor_of(peer).and_then(|home| cx.members.alive(&home));
    successor.is_some_and(|record| cx.wall().since(Time::from_millis(record.at)) < MOVE_TIME)
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::SmallRng;

    use super::departures::{DEPARTURE, DEPARTURE_KEPT, MAX_DEPARTURES, SEEDS_SEARCH};
    use super::*;
    use crate::proto::machine::config::PeerConfig;
    use crate::proto::machine::network::Network;
    use crate::proto::peer::membership::own_state::SeedQuorum;

    fn addr(port: u16) -> Addr {
        ([127, 0, 0, 1], port).into()
    }

    fn context() -> Context {
        let network = Network::new("test", [addr(5_000)]);
        let config = PeerConfig::new(addr(9), network);
        let mut cx = Context::new(config, SmallRng::seed_from_u64(1));
        cx.set_now(Time::from_millis(1));
        cx
    }

    fn add_member(cx: &mut Context, port: u16, incarnation: Incarnation) {
        cx.members.merge(addr(port), Record::plain(incarnation, Status::Alive, 1, vec![0]));
    }

    #[test]
    #[ignore = "deep suite"]
    fn leaves_in_invented_names_are_bounded_and_forgotten() {
        let (mut detector, mut cx) = (FailureDetector::default(), context());
        for port in 0..=u16::MAX {
            detector.departs(&cx, addr(port), Some(Incarnation::MAX));
        }
        assert_eq!(detector.departing.len(), MAX_DEPARTURES);
        add_member(&mut cx, 60_000, 1);
        detector.departs(&cx, addr(60_000), None);
        assert!(detector.is_departing(&cx, &addr(60_000)), "a member has room");
        assert!(detector.has_announced_leave(&cx, &addr(1)));
        cx.set_now(cx.now() + DEPARTURE_KEPT);
        assert!(!detector.has_announced_leave(&cx, &addr(1)));
        detector.departs(&cx, addr(u16::MAX), Some(7));
        assert_eq!(detector.departing.len(), 1, "old ones make room");
    }

    #[test]
    fn invented_witnesses_are_bounded_and_displace_no_member() {
        let mut cx = context();
        add_member(&mut cx, 1, 1);
        let mut suspicion = Suspicion::new(7, true, false);
        for port in 2..=1_000 {
            suspicion.add_witness(addr(port), &cx.members);
        }
        assert_eq!(suspicion.witnesses.len(), MAX_UNREGISTERED_WITNESSES);
        suspicion.add_witness(addr(1), &cx.members);
        assert!(suspicion.witnesses.contains(&addr(1)));
    }

    #[test]
    fn a_leave_counts_for_a_while_and_not_in_a_later_incarnation() {
        let (mut detector, mut cx, peer) = (FailureDetector::default(), context(), addr(1));
        let now = cx.now();
        detector.departs(&cx, peer, Some(7));
        assert!(detector.is_departing(&cx, &peer));
        cx.set_now(now + DEPARTURE);
        assert!(!detector.is_departing(&cx, &peer));
        cx.set_now(now);
        add_member(&mut cx, 1, 8);
        assert!(!detector.is_departing(&cx, &peer));
        detector.member_renewed(&mut cx, MemberId { peer, incarnation: 7 });
        assert!(detector.has_announced_leave(&cx, &peer));
        detector.member_renewed(&mut cx, MemberId { peer, incarnation: 8 });
        assert!(!detector.has_announced_leave(&cx, &peer));
    }

    #[test]
    fn a_leave_counts_until_a_quorum_of_seeds_has_had_time_for_it() {
        let (mut detector, mut cx, peer) = (FailureDetector::default(), context(), addr(1));
        let now = cx.now();
        detector.departs(&cx, peer, Some(7));
        let mut is_departing = |at, quorum| {
            cx.set_now(at);
            cx.own.set_seed_quorum(quorum);
            (detector.is_departing(&cx, &peer), detector.has_announced_leave(&cx, &peer))
        };
        let (hour, back) = (now + DEPARTURE_KEPT * 60, now + DEPARTURE_KEPT * 61);
        let since = SeedQuorum::Since;
        assert_eq!(is_departing(hour, since(Time::default())), (false, false));
        assert_eq!(is_departing(hour, SeedQuorum::Missing), (true, true));
        assert_eq!(is_departing(back + SEEDS_SEARCH / 2, since(back)), (true, true));
        assert_eq!(is_departing(back + SEEDS_SEARCH, since(back)), (false, false));
    }

    #[test]
    fn follow_ups_back_off() {
        let mut suspicion = Suspicion::new(1, true, false);
        let pauses: Vec<u64> = (0..6).map(|_| suspicion.follow_up().as_secs()).collect();
        assert_eq!(pauses, [4, 8, 16, 30, 30, 30]);
    }
}
