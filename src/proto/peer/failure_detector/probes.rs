//! Probes: handshakes that show whether a member's process runs.
//!
//! A probe is a whole handshake. A TCP connection or an ICMP ping would not be enough: the kernel
//! accepts connections for a process that hangs, and the host answers pings after the process has
//! died.
//!
//! A timeout counts only if this process was not suspended during the probe. Without other
//! evidence, a member becomes a suspect only after timeouts that span the suspect timeout.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::RngExt;

use crate::proto::base::address::{Addr, Incarnation, MemberId};
use crate::proto::base::limits::Limit;
use crate::proto::base::time::Time;
use crate::proto::base::timers::Timers;
use crate::proto::machine::{Conn, OpenError, OpenResult};
use crate::proto::membership::registry::{Registry, Status};
use crate::proto::message::{Purpose, Welcome};
use crate::proto::peer::connections::Dial;
use crate::proto::peer::context::Context;

/// Maximum number of probes in flight. At the limit, suspect notices start no new probes.
const MAX_PROBES: usize = 256;
/// Maximum number of members that have not answered a probe and are not suspected yet. A peer
/// rarely probes a member, so it only reaches this number when very many have died. Other peers
/// will detect the rest.
const MAX_UNANSWERED: usize = 4_096;
/// Maximum number of peers without a record that are probed because their link was lost.
const MAX_UNKNOWN: usize = 16;
/// Jitter before probing a lost neighbour in a large network: up to this much times the member
/// count. It staggers a dead peer's neighbours, so most receive the death record before they probe.
const TURN_PER_MEMBER: Duration = Duration::from_micros(200);
/// Maximum jitter before probing a lost neighbour, for each lost link that is pending.
const MAX_JITTER_PER_LINK: Duration = Duration::from_millis(40);
/// Maximum jitter before probing a lost neighbour, in total.
const MAX_JITTER: Duration = Duration::from_secs(1);

/// Why a member is probed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reason {
    /// Its link broke without a `Parting` message.
    LinkLost,
    /// Its link is silent.
    Silent,
    /// A link to it could not be opened.
    NotLinked,
    /// It was drawn at random, because members that are not neighbours are watched too.
    Drawn,
    /// This peer already suspects it, and it may have come back.
    Suspected,
    /// Another peer suspects it and sent a notice.
    Notice { conn: Conn, from: Addr, incarnation: Incarnation },
}

/// The result of a probe without an answer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Finding {
    /// Whether the probe failed outright, as with a refused connection, rather than timing out.
    pub failed_outright: bool,
    /// Whether the probe followed the loss of a link.
    pub is_link_lost: bool,
    /// Whether this peer probed only because another peer sent a notice.
    pub is_from_notice: bool,
    /// Whether this peer had its own reason to probe, other than a notice or an existing suspicion.
    pub has_own_reason: bool,
    /// The words for the log.
    pub reason: &'static str,
}

impl Finding {
    /// The finding that a neighbour has sent nothing for the suspect timeout.
    pub(crate) const SILENCE: Self = Self {
        failed_outright: false,
        is_link_lost: false,
        is_from_notice: false,
        has_own_reason: true,
        reason: "silent for the suspect timeout",
    };
}

/// A probe that is under way.
#[derive(Clone, Debug)]
pub(super) struct Probe {
    pub peer: Addr,
    pub incarnation: Incarnation,
    pub reasons: BTreeSet<Reason>,
    started: Time,
    /// Whether this is the second attempt, after a first one that proved nothing.
    is_second_attempt: bool,
}

impl Probe {
    /// Describes a probe that no process has answered, for the suspicion that may follow.
    /// `failed_outright` is set for an `error` such as a refused connection, and not for a
    /// time-out.
    pub(crate) fn finding(&self, error: &OpenError, failed_outright: bool) -> Finding {
        let is_link_lost = self.reasons.contains(&Reason::LinkLost);
        let has_notice = self.reasons.iter().any(|reason| matches!(reason, Reason::Notice { .. }));
        let is_silent = self.reasons.contains(&Reason::Silent);
        let reason = match (is_link_lost, has_notice, failed_outright) {
            (_, _, true) if *error != OpenError::Unreachable => {
                "another process answers at its address"
            }
            (false, _, false) if is_silent => Finding::SILENCE.reason,
            (true, _, true) => "link lost and connection refused",
            (true, _, false) => "link lost and no answer to a handshake",
            (false, true, true) => "noticed by another peer and connection refused",
            (false, true, false) => "noticed by another peer and no answer to a handshake",
            (false, false, true) => "connection refused",
            (false, false, false) => "no answer to handshakes for the suspect timeout",
        };

        // A peer that probed only because of another peer's `SuspectNotice` sends no notices
        // itself, or every death would wake the whole network. So a new suspicion records
        // `is_from_notice`.
        let is_from_notice =
            self.reasons.iter().all(|reason| matches!(reason, Reason::Notice { .. }));

        // A later probe clears that flag if this peer has a reason of its own, such as a lost link.
        // `Suspected` is none: it only repeats the probe of a suspicion that exists already.
        let has_own_reason = self
            .reasons
            .iter()
            .any(|reason| !matches!(reason, Reason::Notice { .. } | Reason::Suspected));
        Finding { failed_outright, is_link_lost, is_from_notice, has_own_reason, reason }
    }

    /// Whether a lost link, a suspicion or a suspect notice already suggested that this probe would
    /// fail.
    fn is_failure_expected(&self) -> bool {
        self.reasons.iter().any(|reason| {
            matches!(reason, Reason::LinkLost | Reason::Suspected | Reason::Notice { .. })
        })
    }
}

/// The result of a failed attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProbeFailure {
    /// Inconclusive: retry immediately.
    Repeat,
    /// Inconclusive so far: retry at this time.
    Later(Time),
    /// Inconclusive, and not retried because `MAX_UNANSWERED` is reached.
    NoRoom,
    /// The member is unreachable (`failed_outright`), or has been silent for long enough.
    NotFound { failed_outright: bool },
}

/// How a probe has ended.
#[derive(Debug)]
pub(super) enum Outcome {
    Alive(Probe, Welcome),
    NotFound(Probe, Finding),
}

/// The timers of this part. Timers that are due at the same time fire in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    /// Retry an unanswered probe.
    Again(Addr),
    /// Probe a member whose link was lost.
    Lost(Addr),
}

/// The probes of a peer.
#[derive(Debug, Default)]
pub(super) struct Probes {
    under_way: BTreeMap<Conn, Probe>,
    /// Members whose link was lost and that this peer will probe after a delay, with the
    /// incarnation that was linked.
    lost: BTreeMap<Addr, Incarnation>,
    /// Members whose probes timed out, each with the start time of its first unanswered probe.
    unanswered: BTreeMap<Addr, Time>,
    /// Silence and failures that began before this time prove nothing, because this process slept.
    awake_since: Time,
    timers: Timers<Timer>,
}

impl Probes {
    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.timers.next()
    }

    /// Handles the timer that is due first.
    pub(crate) fn wake(&mut self, cx: &mut Context) {
        match self.timers.due(cx.now()) {
            Some((_, Timer::Again(peer))) => self.again(cx, peer),
            Some((_, Timer::Lost(peer))) => self.probe_lost(cx, peer),
            None => {}
        }
    }

    /// Probes a member again at this time, unless a repetition is scheduled.
    pub(crate) fn repeat_at(&mut self, peer: Addr, at: Time) {
        self.timers.set_if_unset(Timer::Again(peer), at);
    }

    /// Notes that this process has started or woken up.
    pub(crate) fn mark_awake(&mut self, now: Time) {
        self.awake_since = now;
    }

    /// Probes a member. If a probe of it is already under way, the reason is added to that one.
    pub(crate) fn start(
        &mut self,
        cx: &mut Context,
        MemberId { peer, incarnation }: MemberId,
        reason: Reason,
    ) {
        if self.join(&peer, reason) {
            return;
        }

        if matches!(reason, Reason::Notice { .. }) && self.under_way.len() >= MAX_PROBES {
            cx.turn().over_limit(Limit::Notices, Some(peer));
            return;
        }

        self.open(cx, MemberId { peer, incarnation }, BTreeSet::from([reason]), false);
    }

    /// Probes a neighbour whose link has been silent `since` this time. That silence counts towards
    /// the suspect timeout, as that of earlier probes would.
    pub(crate) fn start_for_silence(&mut self, cx: &mut Context, member: MemberId, since: Time) {
        self.unanswered.insert(member.peer, since);
        self.start(cx, member, Reason::Silent);
    }

    /// Adds a reason to a probe that is under way. Returns false if there is none.
    fn join(&mut self, peer: &Addr, reason: Reason) -> bool {
        let Some(probe) = self.under_way.values_mut().find(|probe| probe.peer == *peer) else {
            return false;
        };

        // Only the last notice over each connection counts, so that no neighbour can fill this set.
        if let Reason::Notice { conn, .. } = reason {
            probe.reasons.retain(
                |other| !matches!(other, Reason::Notice { conn: earlier, .. } if *earlier == conn),
            );
        }
        probe.reasons.insert(reason);
        true
    }

    /// Dials the member for one attempt of a probe.
    fn open(
        &mut self,
        cx: &mut Context,
        MemberId { peer, incarnation }: MemberId,
        reasons: BTreeSet<Reason>,
        is_second_attempt: bool,
    ) {
        let probe = Probe { peer, incarnation, reasons, started: cx.now(), is_second_attempt };

        // A probe that confirms a failure does not wait to find out whether the member is far away.
        let conn = if probe.reasons.contains(&Reason::Silent) {
            cx.dial_within(peer, Purpose::Probe, Dial::Probe(peer), time_for_silent(cx, &peer))
        } else if probe.is_failure_expected() {
            cx.dial_within(peer, Purpose::Probe, Dial::Probe(peer), cx.probe_time(&peer))
        } else {
            cx.dial(peer, Purpose::Probe, Dial::Probe(peer))
        };
        self.under_way.insert(conn, probe);
    }

    /// Handles the end of a probe's dial. Returns whether the member runs, or None if the attempt
    /// is inconclusive. An inconclusive attempt may be repeated, at once or by a timer.
    pub(crate) fn ended(
        &mut self,
        cx: &mut Context,
        conn: Conn,
        result: OpenResult,
    ) -> Option<Outcome> {
        let probe = self.under_way.remove(&conn)?;
        if cx.own.is_leaving() {
            return None;
        }

        let peer = probe.peer;
        let error = match result {
            Ok(welcome) => {
                self.forget_timeouts(&peer);
                return Some(Outcome::Alive(probe, welcome));
            }
            Err(error) => error,
        };

        // An error such as a refusal for the protocol version is no evidence of a death.
        if cx.proves_nothing(&peer, &error) {
            self.forget_timeouts(&peer);
            return None;
        }

        let interval = cx.config.detection.ping_interval;
        let timeout = cx.config.detection.suspect_timeout;
        match self.failed(cx.now(), &probe, &error, interval, timeout) {
            ProbeFailure::Repeat => {
                let member = MemberId { peer, incarnation: probe.incarnation };
                self.open(cx, member, probe.reasons, true);
            }
            ProbeFailure::Later(at) => self.timers.set(Timer::Again(peer), at),
            ProbeFailure::NoRoom => cx.turn().over_limit(Limit::Doubts, Some(peer)),
            ProbeFailure::NotFound { failed_outright } => {
                let finding = probe.finding(&error, failed_outright);
                return Some(Outcome::NotFound(probe, finding));
            }
        }
        None
    }

    /// Decides whether a failed attempt shows that the member is gone, or when to try again.
    fn failed(
        &mut self,
        now: Time,
        probe: &Probe,
        error: &OpenError,
        ping_interval: Duration,
        suspect_timeout: Duration,
    ) -> ProbeFailure {
        let failed_outright = *error != OpenError::TimedOut;
        let is_expected = probe.is_failure_expected();

        // A time-out proves nothing if this process slept meanwhile. A refusal is checked by a
        // second probe, unless it was expected: after a lost link, or because some peer suspects
        // the member.
        let has_slept = !failed_outright && probe.started < self.awake_since;
        let needs_second_attempt = failed_outright && !is_expected && !probe.is_second_attempt;
        if has_slept || needs_second_attempt {
            return ProbeFailure::Repeat;
        }

        // The failure confirms the first attempt, or the evidence that has led to the probe.
        if failed_outright || is_expected {
            return ProbeFailure::NotFound { failed_outright };
        }

        // As with a neighbour, silence leads to a suspicion only after the suspect timeout. Until
        // then the member is probed once in each ping interval.
        if self.unanswered.len() >= MAX_UNANSWERED && !self.unanswered.contains_key(&probe.peer) {
            return ProbeFailure::NoRoom;
        }
        let silent_since = *self.unanswered.entry(probe.peer).or_insert(probe.started);
        let deadline = silent_since + suspect_timeout;
        if now >= deadline {
            self.unanswered.remove(&probe.peer);
            return ProbeFailure::NotFound { failed_outright };
        }
        ProbeFailure::Later((now + ping_interval).min(deadline))
    }

    /// The members that have not answered a probe.
    pub(crate) fn unanswered(&self) -> impl Iterator<Item = &Addr> {
        self.unanswered.keys()
    }

    /// Forgets that a member's earlier probes have timed out.
    pub(crate) fn forget_timeouts(&mut self, peer: &Addr) {
        self.unanswered.remove(peer);
    }

    /// Repeats the probe of a member that did not answer, unless the member is gone by now.
    fn again(&mut self, cx: &mut Context, peer: Addr) {
        match cx.members.alive(&peer).map(|record| record.incarnation) {
            Some(incarnation) => self.start(cx, MemberId { peer, incarnation }, Reason::Drawn),
            None => self.forget_timeouts(&peer),
        }
    }

    /// Whether a peer without a record may be probed after its link was lost. A newcomer may die
    /// before its record arrives. But an attacker could open and drop links under fake addresses,
    /// to make this peer dial them all.
    pub(crate) fn has_room_for_unknown(&self, members: &Registry) -> bool {
        let probed =
            self.under_way.values().filter(|probe| probe.reasons.contains(&Reason::LinkLost));
        let lost = probed.map(|probe| &probe.peer).chain(self.lost.keys());
        lost.filter(|peer| members.get(peer).is_none()).count() < MAX_UNKNOWN
    }

    /// Probes a peer whose link was lost: at once, or after a random delay in a large network.
    pub(crate) fn link_lost(&mut self, cx: &mut Context, MemberId { peer, incarnation }: MemberId) {
        if cx.peers_decide() || !cx.is_large() {
            self.start(cx, MemberId { peer, incarnation }, Reason::LinkLost);
            return;
        }

        self.lost.insert(peer, incarnation);

        // The delay staggers the neighbours of a dead peer, so that most of them get the record of
        // its death before they probe. It grows with the network, and with the lost links that
        // wait.
        let members = u32::try_from(cx.members.size()).unwrap_or(u32::MAX);
        let lost_links = u32::try_from(self.lost.len()).unwrap_or(u32::MAX);
        let per_link = TURN_PER_MEMBER.saturating_mul(members).min(MAX_JITTER_PER_LINK);
        let longest = per_link.saturating_mul(lost_links).min(MAX_JITTER);
        let pause = cx.rng.random_range(Duration::ZERO..longest);
        self.timers.set(Timer::Lost(peer), cx.now() + pause);
    }

    /// Runs the delayed probe for a lost link, unless the member is gone or has linked again.
    fn probe_lost(&mut self, cx: &mut Context, peer: Addr) {
        let Some(incarnation) = self.lost.remove(&peer) else { return };
        let is_gone = cx.members.get(&peer).is_some_and(|record| {
            record.status != Status::Alive && record.incarnation >= incarnation
        });
        if !is_gone && !cx.neighbours.contains_key(&peer) && !cx.own.is_leaving() {
            self.start(cx, MemberId { peer, incarnation }, Reason::LinkLost);
        }
    }
}

/// The time limit for the probe of a silent neighbour. Near by it fits into the suspect timeout,
/// after the wait for a ping. A distant neighbour gets its whole allowance.
pub(super) fn time_for_silent(cx: &Context, peer: &Addr) -> Duration {
    let detection = &cx.config.detection;
    detection.probe_timeout.min(detection.suspect_timeout / 2) + cx.limits.allowance(peer)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn probe(peer: Addr, reason: Reason, started: Time, is_second_attempt: bool) -> Probe {
        Probe {
            peer,
            incarnation: 1,
            reasons: BTreeSet::from([reason]),
            started,
            is_second_attempt,
        }
    }

    #[test]
    fn a_failed_probe_is_classified_by_its_error() {
        let peer = ([127, 0, 0, 1], 6000).into();
        let (interval, timeout) = (Duration::from_secs(5), Duration::from_secs(15));
        let start = Time::from_millis(60_000);
        let notice = Reason::Notice { conn: 1, from: peer, incarnation: 1 };
        let (unreachable, silent) = (OpenError::Unreachable, OpenError::TimedOut);
        let (hard, soft) = (
            ProbeFailure::NotFound { failed_outright: true },
            ProbeFailure::NotFound { failed_outright: false },
        );
        // The reason, whether it is the second attempt, whether this process slept, the error, and
        // what follows.
        type Row = (Reason, bool, bool, OpenError, ProbeFailure);
        let table: Vec<Row> = vec![
            (Reason::Drawn, false, false, unreachable.clone(), ProbeFailure::Repeat),
            (Reason::Drawn, true, false, unreachable.clone(), hard),
            (Reason::LinkLost, false, false, unreachable.clone(), hard),
            (notice, false, false, unreachable.clone(), hard),
            (Reason::NotLinked, true, false, unreachable, hard),
            (Reason::Drawn, false, false, silent.clone(), ProbeFailure::Later(start + interval)),
            (Reason::LinkLost, false, false, silent.clone(), soft),
            (Reason::Suspected, false, false, silent.clone(), soft),
            (notice, false, true, silent, ProbeFailure::Repeat),
        ];
        for (reason, second, slept, error, expected) in table {
            let mut probes = Probes::default();
            probes.mark_awake(if slept { start + interval } else { Time::default() });
            let probe = probe(peer, reason, start, second);
            assert_eq!(
                probes.failed(start, &probe, &error, interval, timeout),
                expected,
                "{probe:?}, {error:?}"
            );
        }
    }

    #[test]
    fn a_probe_keeps_one_notice_per_neighbour() {
        let (peer, mut probes) = (([127, 0, 0, 1], 6000).into(), Probes::default());
        let notice = |conn, incarnation| Reason::Notice { conn, from: peer, incarnation };
        probes.under_way.insert(9, probe(peer, Reason::Drawn, Time::default(), false));
        for incarnation in 2..1_000 {
            assert!(probes.join(&peer, notice(1, incarnation)) && probes.join(&peer, notice(3, 1)));
        }
        let expected = BTreeSet::from([Reason::Drawn, notice(1, 999), notice(3, 1)]);
        assert_eq!(probes.under_way[&9].reasons, expected);
    }

    #[test]
    fn a_silent_member_is_suspected_after_the_suspect_timeout() {
        let peer = ([127, 0, 0, 1], 6000).into();
        let (start, mut probes) = (Time::from_millis(60_000), Probes::default());
        let (mut now, mut count) = (start, 0);
        let end = loop {
            count += 1;
            let probe = probe(peer, Reason::Drawn, now, false);
            match probes.failed(
                now,
                &probe,
                &OpenError::TimedOut,
                Duration::from_secs(5),
                Duration::from_secs(12),
            ) {
                ProbeFailure::Later(next) => now = next,
                other => break other,
            }
        };
        assert_eq!(end, ProbeFailure::NotFound { failed_outright: false });
        assert_eq!((now, count), (start + Duration::from_secs(12), 4));
    }
}
