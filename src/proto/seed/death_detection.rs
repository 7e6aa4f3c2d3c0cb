//! Finds members that may be dead, and proposes their deaths.
//!
//! There are three signs of a death:
//! - Enough other members report it.
//! - A member that was on disk when this seed started does not answer three probes. It may have
//!   died while no seed ran.
//! - A member has long been silent, or has closed its connection, and does not answer a probe.
//!   Neighbours usually detect a death sooner, but a mass failure can take them down as well.
//!
//! In the last two cases members are asked first (`inquiries`). Each seed still votes by its own
//! probe, so no member that answers is removed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::ballot::{ChangeKey, key};
use super::context::SeedContext;
use super::event::SeedEvent;
use super::inquiries::{Inquiries, PRESENT, death};
use super::status::{ReportedLinks, is_undecided};
use crate::proto::base::address::{Addr, Incarnation, MemberId};
use crate::proto::base::ignored_in_eq::IgnoredInEq;
use crate::proto::base::limits::Limit;
use crate::proto::base::time::Time;
use crate::proto::base::timers::Timers;
use crate::proto::machine::event::{Event, Severity};
use crate::proto::machine::{Conn, OpenError, OpenResult};
use crate::proto::membership::change::{Change, Decision};
use crate::proto::membership::registry::{Record, Registry, Status};
use crate::proto::message::inquiry::Sighting;
use crate::proto::message::{Role, ToPeer};

/// Maximum number of open death reports per reporter, so that one member cannot fill the table.
const MAX_REPORTS: usize = 256;
/// Maximum number of open cases (reported deaths that await a decision). Reports that would open
/// another one are dropped; the reporters send them again.
const MAX_CASES: usize = 8_192;
/// Time after its last report at which a case is closed without a decision.
pub(super) const CASE_LIFETIME: Duration = Duration::from_secs(60);

/// Maximum number of simultaneous probes. With many more, a process would run out of connections.
/// With fewer, ten thousand members whose hosts are gone would take minutes, because each of their
/// probes takes its whole timeout.
const MAX_MEMBER_PROBES: usize = 512;
/// Retry delay for unanswered probes. It is long enough for a process to start.
const PROBE_AGAIN: Duration = Duration::from_secs(1);
/// Time after a start with a registry in which joins put this seed's own probes of members off. It
/// is limited, because joins may never pause.
const RETURN_TIME: Duration = Duration::from_secs(300);
/// Time for each member by which a join puts those probes off. A small network returns at once, and
/// its deaths should not wait.
const RETURN_PAUSE_A_MEMBER: Duration = Duration::from_millis(20);
/// Maximum time by which one join puts those probes off.
const MAX_RETURN_PAUSE: Duration = Duration::from_secs(20);
/// Number of unanswered probes after which other members are asked.
const MAX_FAILURES: u32 = 3;

/// Interval between two searches for silent members. It is long, because each search goes through
/// all members.
const SEARCH_INTERVAL: Duration = Duration::from_secs(4);
/// Delay between one seed's probe of a silent member and that of the next seed. The seeds take a
/// different order for each member. So usually one seed probes a member, and the work is shared.
const STAGGER: Duration = Duration::from_secs(10);
/// Delay between the end of a member's connection and the first seed's probe. The second seed waits
/// twice as long, and so on. By then the neighbours have usually had a dead member voted out.
const AFTER_CLOSE: Duration = Duration::from_secs(1);
/// Minimum interval between checks of disconnected members. Each check scans all connections.
const GATHER: Duration = Duration::from_millis(250);

/// Number of members that have reported a death, and the number needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Evidence {
    pub reporters: usize,
    pub needed: usize,
}

/// A member's report that an incarnation of another member is dead.
#[derive(Clone, Copy, Debug)]
pub(super) struct DeathReport {
    pub conn: Conn,
    pub reporter: Addr,
    pub dead: Addr,
    pub incarnation: Incarnation,
}

/// The reports of members. The reports of one death form a *case*, which the first of them opens.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Reports {
    /// For each open case, the members that have reported the death.
    reporters: BTreeMap<MemberId, BTreeSet<Addr>>,
    /// For each member, the number of undecided deaths that it has reported.
    counts: BTreeMap<Addr, usize>,
    deadlines: Timers<MemberId>,
}

impl Reports {
    /// Drops the case of a member. Its reports no longer count towards the limits of their senders.
    fn close(&mut self, member: MemberId) {
        self.deadlines.cancel(&member);
        for reporter in self.reporters.remove(&member).unwrap_or_default() {
            if let Some(count) = self.counts.get_mut(&reporter) {
                *count -= 1;
                if *count == 0 {
                    self.counts.remove(&reporter);
                }
            }
        }
    }

    /// Number of reporters needed: two, or fewer if there are not that many other members. Members
    /// that are reported dead themselves do not count as possible reporters.
    fn needed(&self, registry: &Registry, peer: &Addr) -> usize {
        let others = registry.members().filter(|(member, _)| *member != peer);
        let possible_reporters = others.filter(|(member, record)| {
            let member = MemberId { peer: **member, incarnation: record.incarnation };
            !self.reporters.contains_key(&member)
        });
        possible_reporters.take(2).count().max(1)
    }

    /// Reported deaths that may need fewer reporters after the latest report. `needed` drops only
    /// when nearly all members are reported dead.
    fn affected(&self, registry: &Registry) -> impl Iterator<Item = MemberId> {
        let are_nearly_all_reported = registry.size() <= self.reporters.len() + 2;
        let cases = if are_nearly_all_reported { Some(self.reporters.keys()) } else { None };
        cases.into_iter().flatten().copied()
    }
}

/// A member that this seed probes for its own evidence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Suspect {
    peer: Addr,
    incarnation: Incarnation,
    /// Number of unanswered probes that count towards [`MAX_FAILURES`].
    failures: u32,
    /// Whether the member has closed its connection. Then its host is up, and a refused connection
    /// shows that the process has ended.
    has_closed: bool,
}

impl Suspect {
    /// A suspect for which a single unanswered probe is enough.
    fn with_one_probe_left(peer: Addr, incarnation: Incarnation) -> Self {
        Self { peer, incarnation, failures: MAX_FAILURES - 1, has_closed: false }
    }

    /// Its record, unless the member has restarted or is gone.
    fn record(self, registry: &Registry) -> Option<&Record> {
        registry.alive(&self.peer).filter(|record| record.incarnation == self.incarnation)
    }
}

/// This seed's own probes of members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct MemberProbes {
    /// Members to probe as soon as there is room.
    waiting: Vec<Suspect>,
    /// Silent members. They are probed after all others, and only once.
    silent: BTreeMap<Addr, Incarnation>,
    under_way: BTreeMap<Conn, Suspect>,
    /// Members whose last probe got no answer.
    unanswered: Vec<Suspect>,
    /// Time at which the members without an answer are probed again.
    again: Option<Time>,
}

impl MemberProbes {
    /// Takes the next member to probe. `None` if none waits, or too many probes are under way.
    fn next(&mut self) -> Option<Suspect> {
        if self.under_way.len() >= MAX_MEMBER_PROBES {
            return None;
        }
        self.waiting.pop().or_else(|| {
            let (peer, incarnation) = self.silent.pop_first()?;
            Some(Suspect::with_one_probe_left(peer, incarnation))
        })
    }

    fn retry(&mut self, now: Time, suspect: Suspect) {
        self.unanswered.push(suspect);
        self.again.get_or_insert(now + PROBE_AGAIN);
    }

    /// Counts a probe without an answer. Returns true if it was the last one, and otherwise
    /// schedules the next.
    fn failed(&mut self, now: Time, mut suspect: Suspect, was_refused: bool) -> bool {
        let has_process_ended = suspect.has_closed && was_refused;
        suspect.failures += if has_process_ended { MAX_FAILURES } else { 1 };

        let is_dead = suspect.failures >= MAX_FAILURES;
        if !is_dead {
            self.retry(now, suspect);
        }
        is_dead
    }
}

/// The members that are silent or have closed their connections.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Absences {
    /// For each silent member, the time from which its silence counts.
    silent_since: BTreeMap<Addr, Time>,
    /// Members that fell silent over an open connection. A process that ends closes it, so a
    /// refused probe of these may come from a firewall.
    cut_off: BTreeSet<Addr>,
    /// Time of the last search for silent members.
    searched: Time,
    /// Members whose connection has ended, and the time to probe them.
    closed: BTreeSet<(Time, Addr)>,
    /// Time of the last check whether such members have come back.
    closed_searched: Time,
}

/// The connected members. One is *present* if it has sent a message within [`PRESENT`].
struct Present {
    last_messages: BTreeMap<Addr, Time>,
}

impl Present {
    /// `messages` has an entry for each connection. The latest one of a member counts.
    fn new(messages: impl Iterator<Item = (Addr, Time)>) -> Self {
        let mut latest: BTreeMap<Addr, Time> = BTreeMap::new();
        for (peer, at) in messages {
            let known = latest.entry(peer).or_insert(at);
            *known = at.max(*known);
        }
        Self { last_messages: latest }
    }

    fn contains(&self, now: Time, peer: &Addr) -> bool {
        self.last_messages.get(peer).is_some_and(|at| now.since(*at) < PRESENT)
    }
}

/// A seed's index in the list, and the length of that list.
#[derive(Clone, Copy)]
struct SeedRank {
    index: u16,
    seeds: usize,
}

impl SeedRank {
    fn of(cx: &SeedContext<'_>) -> Self {
        Self { index: cx.electorate.own_index(), seeds: cx.electorate.count() }
    }
}

/// The position of a seed among those that probe a member; 0 is the first.
fn turn_of(peer: &Addr, SeedRank { index, seeds }: SeedRank) -> u32 {
    let turn = (usize::from(peer.port()) + usize::from(index)) % seeds.max(1);
    u32::try_from(turn).unwrap_or(u32::MAX)
}

impl Absences {
    /// Schedules the probe of a member whose connection has ended. The seeds take turns.
    fn closed(&mut self, now: Time, peer: Addr, rank: SeedRank) {
        self.cut_off.remove(&peer);
        let turn = turn_of(&peer, rank).saturating_add(1);
        self.closed.insert((now + AFTER_CLOSE.saturating_mul(turn), peer));
    }

    fn wake_at(&self) -> Option<Time> {
        self.closed.first().map(|(at, _)| (self.closed_searched + GATHER).max(*at))
    }

    /// Searches for members that have long been silent, and returns those that this seed should
    /// probe now. `messages` has the time of each connected member's last message. `rank` is this
    /// seed's position in the seed list.
    ///
    /// A member is skipped if one of its neighbours has recently sent this seed a message. The
    /// member may only be cut off from the seeds. If it is dead, that neighbour will report the
    /// death.
    fn silent(
        &mut self,
        now: Time,
        registry: &Registry,
        messages: impl Iterator<Item = (Addr, Time)>,
        neighbours: impl Fn(&Addr) -> Vec<Addr>,
        rank: SeedRank,
    ) -> Vec<MemberId> {
        if now.since(self.searched) < SEARCH_INTERVAL {
            return Vec::new();
        }
        self.searched = now;

        // A member is present if it has sent a message lately. `cut_off` has those that are silent
        // although their connection is open. Forget the entries that no longer apply.
        let present = Present::new(messages);
        let is_present = |peer: &Addr| present.contains(now, peer);
        self.silent_since.retain(|peer, _| registry.alive(peer).is_some());
        self.cut_off.retain(|peer| registry.alive(peer).is_some() && !is_present(peer));

        let mut due = Vec::new();
        for (peer, record) in registry.members() {
            if is_present(peer) {
                self.silent_since.remove(peer);
                continue;
            }

            // Only a member with an open connection has a last message.
            let last_message = present.last_messages.get(peer).copied();
            if last_message.is_some() {
                self.cut_off.insert(*peer);
            }

            // Each seed waits for a different time, so usually only one probes the member.
            let since = self.silent_since.entry(*peer).or_insert(last_message.unwrap_or(now));
            if now.since(*since) < PRESENT + STAGGER.saturating_mul(turn_of(peer, rank)) {
                continue;
            }

            // Restart the silence timer, so the member is not probed again in every search.
            *since = now;
            if !neighbours(peer).iter().any(is_present) {
                due.push(MemberId { peer: *peer, incarnation: record.incarnation });
            }
        }
        due
    }

    /// Returns the members to probe now because they have closed their connections and not come
    /// back. `messages` has the time of each connected member's last message.
    fn disconnected(
        &mut self,
        now: Time,
        registry: &Registry,
        messages: impl Iterator<Item = (Addr, Time)>,
        neighbours: impl Fn(&Addr) -> Vec<Addr>,
    ) -> Vec<MemberId> {
        let mut due = Vec::new();
        while let Some((at, peer)) = self.closed.first().copied()
            && at <= now
        {
            self.closed.pop_first();
            if let Some(record) = registry.alive(&peer) {
                due.push(MemberId { peer, incarnation: record.incarnation });
            }
        }
        if due.is_empty() {
            // No member is left to probe, so skip the scan of all connections.
            return due;
        }

        // Skip a member that has sent a message lately, because it is back. Also skip it if one of
        // its neighbours has: that neighbour runs, and will report the death if there is one.
        self.closed_searched = now;
        let present = Present::new(messages);
        let is_present = |peer: &Addr| present.contains(now, peer);
        due.retain(|MemberId { peer, .. }| {
            !is_present(peer) && !neighbours(peer).iter().any(is_present)
        });
        due
    }
}

/// This seed's evidence of deaths: member reports, its own probes, and absences.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct DeathDetector {
    reports: Reports,
    probes: MemberProbes,
    absences: Absences,
    inquiries: Inquiries,
    /// The end of [`RETURN_TIME`].
    returns_until: IgnoredInEq<Time>,
    /// Before this time no probe is repeated, and no silent member is searched for.
    put_off_until: IgnoredInEq<Time>,
}

/// Groups of timers, in the order in which they fire if they are due at the same time.
#[derive(Clone, Copy, Debug)]
enum Wake {
    Reports,
    Probes,
    Absences,
    Inquiries,
}

impl DeathDetector {
    fn next_timer(&self) -> Option<(Time, Wake)> {
        let timers = [
            (self.reports.deadlines.next(), Wake::Reports),
            (self.probes.again.map(|at| at.max(*self.put_off_until)), Wake::Probes),
            (self.absences.wake_at(), Wake::Absences),
            (self.inquiries.wake_at(), Wake::Inquiries),
        ];
        let set = timers.into_iter().filter_map(|(at, wake)| Some((at?, wake)));
        set.min_by_key(|(at, _)| *at)
    }

    /// Time of the next timer.
    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.next_timer().map(|(at, _)| at)
    }

    /// Handles the first timer that is due. `links` has the neighbours of each member.
    pub(crate) fn wake(&mut self, cx: &mut SeedContext<'_>, links: &ReportedLinks) {
        match self.next_timer() {
            Some((_, Wake::Reports)) => {
                // No report of that death has arrived for a long time.
                if let Some((_, member)) = self.reports.deadlines.due(cx.turn.now) {
                    self.reports.close(member);
                }
            }
            Some((_, Wake::Probes)) => {
                // The members that have not answered are probed again.
                self.probes.again = None;
                self.probes.waiting.append(&mut self.probes.unanswered);
                cx.events.push(SeedEvent::ProbesWaiting);
            }
            Some((_, Wake::Absences)) => self.probe_disconnected(cx, links),
            Some((_, Wake::Inquiries)) => self.inquiries.wake(cx),
            None => {}
        }
    }

    /// Queues probes of the members that have closed their connections and not come back. A seed
    /// that may not vote yet drops them instead.
    fn probe_disconnected(&mut self, cx: &mut SeedContext<'_>, links: &ReportedLinks) {
        let neighbours = |peer: &Addr| links.neighbours(peer);
        let due =
            self.absences.disconnected(cx.turn.now, cx.registry, last_messages(cx), neighbours);

        if cx.voting.may_vote {
            for MemberId { peer, incarnation } in due {
                self.probes.waiting.push(Suspect {
                    peer,
                    incarnation,
                    failures: 0,
                    has_closed: true,
                });
            }
        }
        cx.events.push(SeedEvent::ProbesWaiting);
    }

    // Reports of members.

    /// Records a member's report that another member is dead. [`Self::review`] then proposes the
    /// death if its [case](Reports) has enough reporters.
    pub(crate) fn report(&mut self, cx: &mut SeedContext<'_>, report: &DeathReport) {
        let DeathReport { conn, reporter, dead, incarnation } = *report;

        // The report has to name a member in its present incarnation. If this seed does not know
        // that incarnation, the reporter is sent what the registry has instead.
        match cx.registry.get(&dead) {
            Some(record) if record.incarnation == incarnation && record.status == Status::Alive => {
            }
            // The member is gone, or runs in a later incarnation. Send no answer: the next registry
            // update brings that record to all peers. Answering each report would be costly when
            // many members die at once.
            Some(record) if record.incarnation >= incarnation => return,
            Some(record) => {
                let record = record.clone();
                cx.turn.send(conn, ToPeer::Update([(dead, record)].into()));
                return refuse(cx, report, "that incarnation is not known here");
            }
            None => {
                cx.turn.send(conn, ToPeer::NoMember { peer: dead });
                return refuse(cx, report, "it is no member");
            }
        }

        if reporter == dead {
            return refuse(cx, report, "it reports itself");
        }
        if cx.registry.alive(&reporter).is_none() {
            return refuse(cx, report, "the reporter is not a member");
        }

        // The cases are limited in all, and for each reporter, so that one member cannot fill the
        // table.
        let member = MemberId { peer: dead, incarnation };
        let case = self.reports.reporters.get(&member);
        if case.is_none() && self.reports.reporters.len() >= MAX_CASES {
            cx.turn.over_limit(Limit::Cases, Some(reporter));
            return refuse(cx, report, "too many reports are being checked");
        }
        let is_repeated = case.is_some_and(|reporters| reporters.contains(&reporter));
        if !is_repeated {
            let count = self.reports.counts.entry(reporter).or_default();
            if *count >= MAX_REPORTS {
                cx.turn.over_limit(Limit::Reports, Some(reporter));
                return;
            }
            *count += 1;
        }

        self.reports.reporters.entry(member).or_default().insert(reporter);
        self.reports.deadlines.set(member, cx.turn.now + CASE_LIFETIME);
        cx.events.push(SeedEvent::DeathReported { peer: dead, incarnation });

        // The reported member no longer counts as a possible reporter, so other cases may now need
        // fewer.
        for MemberId { peer, incarnation } in self.reports.affected(cx.registry) {
            cx.events.push(SeedEvent::DeathReported { peer, incarnation });
        }
    }

    /// Proposes a death if enough members have reported it, unless a vote on it `is_under_way`.
    pub(crate) fn review(
        &self,
        cx: &mut SeedContext<'_>,
        member: MemberId,
        is_under_way: impl Fn(&ChangeKey) -> bool,
    ) {
        let mut change = death(cx, member, Vec::new());
        if is_under_way(&key(&change)) {
            return;
        }
        let Some(reporters) = self.reports.reporters.get(&member) else { return };

        // A reporter counts only while it is a member itself.
        let living = reporters.iter().filter(|reporter| cx.registry.alive(reporter).is_some());
        change.reporters = living.copied().collect();
        let needed = self.reports.needed(cx.registry, &member.peer);
        if change.reporters.len() >= needed {
            cx.events.push(SeedEvent::Propose { change, request: None });
        } else {
            log_waiting(cx, &change, needed);
        }
    }

    /// The number of members that have to report the death of `peer` before it is proposed.
    pub(crate) fn reports_needed(&self, registry: &Registry, peer: &Addr) -> usize {
        self.reports.needed(registry, peer)
    }

    /// Counts the members that have reported a death to this seed or to the proposer.
    pub(crate) fn evidence(&self, registry: &Registry, change: &Change) -> Evidence {
        let mut reporters: BTreeSet<Addr> = change.reporters.iter().copied().collect();
        let member = MemberId { peer: change.peer, incarnation: change.incarnation };
        if let Some(here) = self.reports.reporters.get(&member) {
            reporters.extend(here.iter());
        }

        let others = reporters.iter().filter(|reporter| **reporter != change.peer);
        let reporters = others.filter(|reporter| registry.alive(reporter).is_some()).count();
        Evidence { reporters, needed: self.reports.needed(registry, &change.peer) }
    }

    /// Discards the reports of a death that was voted down, so another proposal needs new reports.
    /// If this seed detected the death itself and too few seeds voted, it probes the member again.
    pub(crate) fn rejected(&mut self, cx: &SeedContext<'_>, decision: &Decision) {
        let Change { peer, incarnation, .. } = decision.change;
        self.reports.close(MemberId { peer, incarnation });

        // A seed that has found a death itself is its first reporter.
        let is_own = decision.change.reporters.first() == Some(&cx.electorate.me());
        let has_quorum = cx.connections.connected() >= cx.electorate.network().quorum();
        if is_own && is_undecided(cx, decision) && has_quorum {
            self.probes.retry(cx.turn.now, Suspect::with_one_probe_left(peer, incarnation));
        }
    }

    /// Discards the death reports that a new record of `peer` makes obsolete: those about earlier
    /// incarnations, and those about this one if it has left or died.
    pub(crate) fn settle(&mut self, peer: Addr, incarnation: Incarnation, status: Status) {
        let range = MemberId { peer, incarnation: 0 }..=MemberId { peer, incarnation };
        let cases = self.reports.reporters.range(range).map(|(member, _)| *member);
        let settled =
            cases.filter(|case| case.incarnation < incarnation || status != Status::Alive);
        for member in settled.collect::<Vec<_>>() {
            self.reports.close(member);
        }
    }

    // This seed's own evidence.

    /// Begins to probe all members, because some may have died while no seed ran.
    pub(crate) fn start(&mut self, cx: &mut SeedContext<'_>) {
        let registry = &*cx.registry;
        let suspect = |(peer, record): (&Addr, &Record)| Suspect {
            peer: *peer,
            incarnation: record.incarnation,
            failures: 0,
            has_closed: false,
        };
        self.probes.waiting = registry.members().map(suspect).collect();

        // All members may be restarting too, as after a power cut. So until `returns_until`, each
        // join delays the repetition of failed probes, which gives the missing members time to
        // start.
        if !registry.is_empty() {
            *self.returns_until = cx.turn.now + RETURN_TIME;
            let keys = vec![
                ("records", registry.len().to_string()),
                ("members", registry.size().to_string()),
            ];
            cx.turn.note(Severity::Info, "registry recovered", keys);
        }

        cx.events.push(SeedEvent::ProbesWaiting);
    }

    /// Notes a request to join. While the members return after a power cut, the missing ones are
    /// probably still starting. Probes and votes on their deaths would only delay them. Members can
    /// report a death as always.
    pub(crate) fn join_requested(&mut self, cx: &SeedContext<'_>) {
        if cx.turn.now < *self.returns_until {
            let members = u32::try_from(cx.registry.size()).unwrap_or(u32::MAX);
            *self.put_off_until =
                cx.turn.now + (RETURN_PAUSE_A_MEMBER * members).min(MAX_RETURN_PAUSE);
        }
    }

    /// Searches for members that have been silent for too long, and queues their probes.
    pub(crate) fn find_silent(&mut self, cx: &mut SeedContext<'_>, links: &ReportedLinks) {
        if cx.turn.now < *self.put_off_until {
            return;
        }

        let neighbours = |peer: &Addr| links.neighbours(peer);
        let rank = SeedRank::of(cx);
        let silent =
            self.absences.silent(cx.turn.now, cx.registry, last_messages(cx), neighbours, rank);

        self.probes
            .silent
            .extend(silent.into_iter().map(|member| (member.peer, member.incarnation)));
        cx.events.push(SeedEvent::ProbesWaiting);
    }

    /// Notes that the connection of a member has ended.
    pub(crate) fn connection_closed(&mut self, cx: &SeedContext<'_>, peer: Addr) {
        self.absences.closed(cx.turn.now, peer, SeedRank::of(cx));
    }

    /// Whether a connection is a probe of a member.
    pub(crate) fn is_probe(&self, conn: Conn) -> bool {
        self.probes.under_way.contains_key(&conn)
    }

    /// Begins as many probes as the limit allows.
    pub(crate) fn probe_next(&mut self, cx: &mut SeedContext<'_>) {
        while let Some(suspect) = self.probes.next() {
            if suspect.record(cx.registry).is_none() {
                continue;
            }

            // After a power cut the members start together with this seed.
            let is_after_start = suspect.failures == 0 && !suspect.has_closed;
            let conn = if is_after_start {
                cx.probe_patiently(suspect.peer)
            } else {
                cx.probe(suspect.peer)
            };
            self.probes.under_way.insert(conn, suspect);
        }
    }

    /// Handles the result of a probe that this seed has made to find out whether a member still
    /// runs.
    ///
    /// A member that does not answer is probed again. After its last probe, other members are asked
    /// about it, because the fault may be between this seed and that member.
    pub(crate) fn probe_ended(
        &mut self,
        cx: &mut SeedContext<'_>,
        conn: Conn,
        result: &OpenResult,
    ) {
        let Some(suspect) = self.probes.under_way.remove(&conn) else { return };
        if *result == Err(OpenError::Local) {
            // This seed failed to open a connection, which proves nothing about the member.
            self.probes.retry(cx.turn.now, suspect);
            return;
        }

        // The probe no longer matters if the member has restarted or is gone meanwhile.
        let record = suspect.record(cx.registry);
        let has_failed = record.is_some_and(|record| !may_be_running(suspect.peer, record, result));
        if has_failed {
            let was_refused = *result == Err(OpenError::Unreachable);
            let was_last_probe = self.probes.failed(cx.turn.now, suspect, was_refused);
            if was_last_probe {
                // `has_ended` lets the death be proposed even if no other member can confirm it.
                // Any failure but a timeout shows that the process has ended. The exception is a
                // member that fell silent over an open connection: an ended process would have
                // closed that, so a firewall may have refused the probe.
                let is_cut_off = self.absences.cut_off.contains(&suspect.peer);
                let has_ended = *result != Err(OpenError::TimedOut) && !is_cut_off;
                let member = MemberId { peer: suspect.peer, incarnation: suspect.incarnation };
                self.inquiries.open(cx, member, has_ended);
            }
        }

        cx.events.push(SeedEvent::ProbesWaiting);
    }

    /// Handles the answer of the member `from` to a question about `peer`.
    pub(crate) fn answered(
        &mut self,
        cx: &mut SeedContext<'_>,
        conn: Conn,
        from: Addr,
        peer: Addr,
        sighting: Sighting,
    ) {
        self.inquiries.answered(cx, conn, from, peer, sighting);
    }

    /// Number of open cases, and number of members that have reported.
    #[cfg(test)]
    pub(crate) fn counts(&self) -> (usize, usize) {
        (self.reports.reporters.len(), self.reports.counts.len())
    }
}

/// Whether the member with this record has answered a probe, or the failure of the probe proves
/// nothing. The answer of another process at its address does not count.
fn may_be_running(peer: Addr, record: &Record, result: &OpenResult) -> bool {
    match result {
        Ok(welcome) => welcome.is_of(Role::Peer, peer) && record.can_be(welcome.identity),
        Err(error) => error.proves_nothing(),
    }
}

/// Logs that a death is not proposed, because fewer members than `needed` have reported it.
fn log_waiting(cx: &mut SeedContext<'_>, change: &Change, needed: usize) {
    const WHAT: &str = "dead-node report waits";
    let reporters = Addr::join(&change.reporters);
    let keys = vec![
        ("peer", change.peer.to_string()),
        ("reporters", reporters.clone()),
        ("reason", format!("a proposal needs the reports of {needed} members")),
    ];
    let event = Event::Note { severity: Severity::Info, what: WHAT, keys };
    cx.log_step(event, WHAT, change.peer, &format!("{} {reporters}", change.incarnation));
}

/// Logs why a report of a death does not count.
fn refuse(cx: &mut SeedContext<'_>, report: &DeathReport, reason: &str) {
    cx.note_refused_report(|| {
        vec![
            ("peer", report.dead.to_string()),
            ("from", report.reporter.to_string()),
            ("reason", reason.to_owned()),
        ]
    });
}

/// The connected members, each with the time of its last message.
fn last_messages(cx: &SeedContext<'_>) -> impl Iterator<Item = (Addr, Time)> {
    let members = cx.connections.peer_sessions().filter(|session| session.is_member(cx.registry));
    members.map(|session| (session.peer, session.last_message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::membership::change::CastVote;
    use crate::proto::message::Welcome;
    use crate::proto::seed::tests::fixture::{Fixture, peer, seed};

    const NOW: Time = Time::from_millis(1_000_000);

    fn registry(members: impl IntoIterator<Item = u16>) -> Registry {
        let mut registry = Registry::new();
        for number in members {
            registry.merge(peer(number), Record::plain(1, Status::Alive, 1, vec![0]));
        }
        registry
    }

    fn fixture(members: u16) -> Fixture {
        let mut fixture = Fixture::new(3);
        let registry = registry(0..members);
        fixture.registry.recover(registry.iter().map(|(peer, record)| (*peer, record.clone())));
        fixture
    }

    fn is_proposed(fixture: &Fixture) -> bool {
        fixture.events.iter().any(|event| matches!(event, SeedEvent::Propose { .. }))
    }

    #[test]
    fn a_death_is_proposed_after_two_reports_or_all_possible_ones() {
        /// Number of members, reports as (reporter, dead), and whether the death of peer 0 is
        /// proposed.
        type Row<'a> = (u16, &'a [(u16, u16)], bool);
        let table: &[Row<'_>] = &[
            (4, &[(1, 0)], false),
            (4, &[(1, 0), (1, 0)], false),
            (4, &[(1, 0), (2, 0)], true),
            (4, &[(1, 0), (9, 0)], false),
            (4, &[(1, 0), (0, 0)], false),
            (2, &[(1, 0)], true),
            (3, &[(2, 0)], false),
            (3, &[(2, 1), (2, 0)], true),
        ];
        for (members, reports, expected) in table {
            let (mut fixture, mut deaths) = (fixture(*members), DeathDetector::default());
            let cx = &mut fixture.context(NOW);
            for (reporter, dead) in *reports {
                let (reporter, dead) = (peer(*reporter), peer(*dead));
                deaths.report(cx, &DeathReport { conn: 1, reporter, dead, incarnation: 1 });
            }
            deaths.review(cx, MemberId { peer: peer(0), incarnation: 1 }, |_| false);
            assert_eq!(is_proposed(&fixture), *expected, "{members} members, {reports:?}");
        }
    }

    #[test]
    fn a_case_that_ends_without_a_decision_frees_its_reporters() {
        let (mut fixture, mut deaths) = (fixture(3), DeathDetector::default());
        let report = DeathReport { conn: 1, reporter: peer(1), dead: peer(0), incarnation: 1 };
        deaths.report(&mut fixture.context(NOW), &report);
        assert_eq!(deaths.counts(), (1, 1));
        let end = deaths.wake_at().unwrap();
        deaths.wake(&mut fixture.context(end), &ReportedLinks::default());
        assert_eq!((deaths.counts(), deaths.wake_at()), ((0, 0), None));
    }

    #[test]
    fn a_recovered_member_that_never_answers_is_proposed_dead_after_three_probes() {
        for answers_at in [None, Some(2)] {
            let (mut fixture, mut deaths, mut now) = (fixture(1), DeathDetector::default(), NOW);
            deaths.start(&mut fixture.context(now));
            for probe in 1..=MAX_FAILURES {
                assert!(!is_proposed(&fixture));
                let cx = &mut fixture.context(now);
                deaths.probe_next(cx);
                let Some(conn) = deaths.probes.under_way.keys().next().copied() else { break };
                let (role, from, clock, identity) = (Role::Peer, peer(0), 0, None);
                let welcome =
                    Welcome { role, from, incarnation: 1, leaving: false, clock, identity };
                let is_answer = answers_at == Some(probe);
                let result = if is_answer { Ok(welcome) } else { Err(OpenError::Unreachable) };
                deaths.probe_ended(cx, conn, &result);
                now = deaths.wake_at().unwrap_or(now);
                deaths.wake(cx, &ReportedLinks::default());
            }
            assert_eq!(is_proposed(&fixture), answers_at.is_none(), "{answers_at:?}");
        }
    }

    #[test]
    fn one_probe_is_enough_if_the_member_has_disconnected_and_its_host_refuses() {
        for error in [OpenError::Unreachable, OpenError::TimedOut] {
            let (mut fixture, mut deaths) = (fixture(1), DeathDetector::default());
            deaths.connection_closed(&fixture.context(NOW), peer(0));
            let at = deaths.wake_at().unwrap();
            let cx = &mut fixture.context(at);
            deaths.wake(cx, &ReportedLinks::default());
            deaths.probe_next(cx);
            let conn = *deaths.probes.under_way.first_key_value().unwrap().0;
            deaths.probe_ended(cx, conn, &Err(error.clone()));
            assert_eq!(is_proposed(&fixture), error == OpenError::Unreachable, "{error:?}");
        }
    }

    #[test]
    fn a_death_rejected_for_lack_of_votes_is_examined_again() {
        for (reporter, rejects, expected) in
            [(seed(0), 0, true), (seed(0), 1, false), (peer(1), 0, false)]
        {
            // A single seed is a quorum by itself.
            let (mut fixture, mut deaths) = (Fixture::new(1), DeathDetector::default());
            let cx = &fixture.context(NOW);
            let (seed, accept, reason) = (seed(0), false, "answered the probe".to_owned());
            let decision = Decision {
                change: death(cx, MemberId { peer: peer(0), incarnation: 1 }, vec![reporter]),
                proposer: seed,
                decided: 1,
                votes: vec![CastVote { seed, accept, reason }; rejects],
                committed: false,
            };
            deaths.rejected(cx, &decision);
            let probes_again = deaths.wake_at() == Some(NOW + PROBE_AGAIN);
            assert_eq!(probes_again, expected, "{reporter}, {rejects} rejects");
        }
    }

    /// Probes by the seed with this `index`, as (second, peer). Peer 3 polls the seed every twelve
    /// seconds. Peer 6 is connected but silent, and peer 9 has no connection.
    fn probes(
        index: u16,
        seconds: u64,
        neighbours: impl Fn(&Addr) -> Vec<Addr>,
    ) -> Vec<(u64, u16)> {
        let registry = registry([3, 6, 9]);
        let mut absences = Absences::default();
        let search = |second: u64| {
            let last = NOW + Duration::from_secs(second / 12 * 12);
            let messages = [(peer(3), NOW), (peer(3), last), (peer(6), NOW)].into_iter();
            let due = absences.silent(
                NOW + Duration::from_secs(second),
                &registry,
                messages,
                &neighbours,
                SeedRank { index, seeds: 3 },
            );
            due.into_iter().map(move |MemberId { peer, .. }| (second, peer.port() - 6_000))
        };
        (0..seconds).flat_map(search).collect()
    }

    #[test]
    fn silent_members_are_probed_by_one_seed_after_another() {
        let none = |_: &Addr| Vec::new();
        assert_eq!(probes(0, 80, none), [(20, 6), (20, 9), (40, 6), (40, 9), (60, 6), (60, 9)]);
        assert_eq!(probes(1, 80, none), [(32, 6), (32, 9), (64, 6), (64, 9)]);
        assert_eq!(probes(2, 80, none), [(40, 6), (40, 9)]);
    }

    #[test]
    fn a_silent_member_with_a_present_neighbour_is_not_probed() {
        let neighbours = |of: &Addr| match of.port() {
            6006 => vec![peer(9), peer(3)],
            // Peers 6 and 9 are both silent, so a reported link between them does not protect
            // either.
            6009 => vec![peer(6)],
            _ => Vec::new(),
        };
        assert_eq!(probes(0, 80, neighbours), [(20, 9), (40, 9), (60, 9)]);
    }

    #[test]
    fn a_disconnected_member_without_a_present_neighbour_is_probed_soon() {
        let (registry, mut absences) = (registry([3, 6, 9, 12]), Absences::default());
        for number in [3, 4, 6, 9] {
            absences.closed(NOW, peer(number), SeedRank { index: 0, seeds: 3 });
        }
        let now = NOW + AFTER_CLOSE;
        assert_eq!(absences.wake_at(), Some(now));
        // Peer 3 has connected again, and a neighbour of peer 6 has just sent a message.
        let messages = [3, 12].map(|number| (peer(number), now)).into_iter();
        let neighbours = |of: &Addr| vec![peer(if *of == peer(6) { 12 } else { 6 })];
        let due = absences.disconnected(now, &registry, messages, neighbours);
        assert_eq!(due, [MemberId { peer: peer(9), incarnation: 1 }]);
        assert_eq!(absences.wake_at(), Some(NOW + AFTER_CLOSE * 2), "another seed is first");
    }
}
