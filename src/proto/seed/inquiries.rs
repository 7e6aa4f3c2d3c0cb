//! Asks members about a member that this seed does not reach. The fault may be between the seeds
//! and that member, so this seed's failed probes alone remove nobody
//! (docs/design/failure-detection.md).
//!
//! Each such member has a [case](Case), which is examined in rounds.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::context::SeedContext;
use super::event::SeedEvent;
use crate::proto::base::address::{Addr, Incarnation, MemberId};
use crate::proto::base::time::Time;
use crate::proto::base::timers::Timers;
use crate::proto::machine::Conn;
use crate::proto::membership::change::{Change, ChangeKind};
use crate::proto::message::inquiry::{Inquiry, Sighting};

/// Time for which a member counts as present after its last message. A member polls for updates
/// about every ten seconds, and one request may be lost. After that time the member is probed.
pub(super) const PRESENT: Duration = Duration::from_secs(20);
/// Number of members that are asked about one member.
const WITNESSES: usize = 2;
/// Maximum number of open rounds of questions for each member that can be asked.
const MAX_ROUNDS_PER_MEMBER: usize = 64;
/// Maximum number of open rounds of questions in all.
const MAX_ROUNDS: usize = 512;
/// Time for the answers of a round, in probe timeouts.
const ROUND_PROBES: u32 = 3;
/// Time for which the list of members that can be asked is reused. Making it scans all connections.
const LIST_LASTS: Duration = Duration::from_millis(250);

/// The *case* of a member that this seed does not reach. In a *round* of that case, up to two
/// members probe it and report the result.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Case {
    incarnation: Incarnation,
    /// Whether this seed has seen the process end, rather than fall silent.
    has_ended: bool,
    /// Whether an earlier round has found it silent.
    was_silent: bool,
    /// The connections whose answers are missing.
    asked: Vec<Conn>,
    /// The result of this round so far.
    sighting: Sighting,
    /// The members whose probes in this round had a result.
    witnesses: Vec<Addr>,
}

/// The open cases, and the members that can be asked about them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Inquiries {
    cases: BTreeMap<Addr, Case>,
    /// The cases whose round waits for room.
    waiting: VecDeque<Addr>,
    /// Number of open rounds.
    rounds: usize,
    /// For each other case the end of its round, or the beginning of its next one.
    timers: Timers<Addr>,
    /// The connections of present members, which are asked in turn.
    present: VecDeque<Conn>,
    /// Time at which `present` was made.
    listed: Time,
}

impl Inquiries {
    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.timers.next()
    }

    /// Handles the timer that is due first.
    pub(crate) fn wake(&mut self, cx: &mut SeedContext<'_>) {
        let Some((_, peer)) = self.timers.due(cx.turn.now) else { return };

        let is_between_rounds = self.cases.get(&peer).is_some_and(|case| case.asked.is_empty());
        if is_between_rounds {
            self.waiting.push_back(peer);
        } else {
            // The round ends without the missing answers.
            self.rounds -= 1;
            self.conclude(cx, peer);
        }

        self.ask_next(cx);
    }

    /// Opens a case, unless the member has one.
    pub(crate) fn open(&mut self, cx: &mut SeedContext<'_>, member: MemberId, has_ended: bool) {
        let MemberId { peer, incarnation } = member;
        if let Entry::Vacant(place) = self.cases.entry(peer) {
            place.insert(Case { incarnation, has_ended, ..Case::default() });
            self.waiting.push_back(peer);
            self.ask_next(cx);
        }
    }

    /// Handles the answer of the member `from`, which this seed has asked to probe `peer` because
    /// it does not reach `peer` itself. The answer counts only if that question was sent over
    /// `conn`. Once all asked members have answered, this seed decides whether to propose the
    /// death.
    pub(crate) fn answered(
        &mut self,
        cx: &mut SeedContext<'_>,
        conn: Conn,
        from: Addr,
        peer: Addr,
        sighting: Sighting,
    ) {
        let case = self.cases.get_mut(&peer).filter(|case| case.asked.contains(&conn));
        let Some(case) = case else { return };

        case.asked.retain(|other| *other != conn);
        // The most telling result counts: `Reached` outranks `Gone`, `Silent` and `Unknown`.
        case.sighting = case.sighting.max(sighting);
        if sighting != Sighting::Unknown {
            case.witnesses.push(from);
        }

        if case.asked.is_empty() {
            self.rounds -= 1;
            self.timers.cancel(&peer);
            self.conclude(cx, peer);
            self.ask_next(cx);
        }
    }

    /// Asks other members to probe the members that this seed does not reach, as far as the limit
    /// on open questions allows. Each unreached member has a [case](Case), and is asked about in
    /// rounds.
    fn ask_next(&mut self, cx: &mut SeedContext<'_>) {
        let now = cx.turn.now;
        // `present` caches the connections of the members that have sent a message lately.
        if !self.waiting.is_empty() && now.since(self.listed) >= LIST_LASTS {
            self.list_present(cx);
        }

        let max_rounds = (MAX_ROUNDS_PER_MEMBER * self.present.len().max(1)).min(MAX_ROUNDS);
        while self.rounds < max_rounds
            && let Some(peer) = self.waiting.pop_front()
        {
            let Some(case) = self.cases.get_mut(&peer) else { continue };

            // The case is over if the member has sent a message lately, has restarted or is gone.
            let conns = cx.connections.of_member(cx.registry, peer);
            let is_back = conns.iter().any(|(_, last_message)| now.since(*last_message) < PRESENT);
            let record = cx.registry.alive(&peer);
            if is_back || record.is_none_or(|record| record.incarnation != case.incarnation) {
                self.cases.remove(&peer);
                continue;
            }

            // The members are asked in turn, which spreads the work. Without any, the round ends at
            // once.
            case.asked = self.present.iter().copied().take(WITNESSES).collect();
            self.present.rotate_left(case.asked.len());
            if case.asked.is_empty() {
                self.conclude(cx, peer);
                continue;
            }

            let within = cx.electorate.probe_timeout();
            cx.turn.send_many(case.asked.clone(), Inquiry::Question { peer, within });
            self.timers.set(peer, now + cx.probe_time(&peer) * ROUND_PROBES + cx.seeds_allowance());
            self.rounds += 1;
        }
    }

    /// Lists the members that can be asked: those that have sent a message within [`PRESENT`].
    fn list_present(&mut self, cx: &SeedContext<'_>) {
        let now = cx.turn.now;
        let members = cx.connections.of_members(cx.registry);
        let present = members.filter(|(_, last_message)| now.since(*last_message) < PRESENT);
        self.present = present.map(|(conn, _)| conn).collect();
        self.listed = now;

        // The time chooses the first member. Otherwise the same two would be asked in every search.
        let first = usize::try_from(now.millis()).unwrap_or(0) % self.present.len().max(1);
        self.present.rotate_left(first);
    }

    /// Ends a round: keeps the member with a warning, schedules a second round, or proposes its
    /// death.
    fn conclude(&mut self, cx: &mut SeedContext<'_>, peer: Addr) {
        let Some(case) = self.cases.remove(&peer) else { return };
        let Case { incarnation, has_ended, was_silent, sighting, witnesses, .. } = case;

        match sighting {
            Sighting::Reached => warn(cx, peer, "other members reach it"),
            Sighting::Unknown if !has_ended => warn(cx, peer, "no member could be asked about it"),
            // A member may pause for as long as its neighbours would allow. So silence counts only
            // if a second round finds it again after that time.
            Sighting::Silent if !was_silent && !has_ended => {
                let case = Case { incarnation, was_silent: true, ..Case::default() };
                self.cases.insert(peer, case);
                self.timers.set(peer, cx.turn.now + cx.electorate.suspect_timeout());
            }
            _ => propose(cx, MemberId { peer, incarnation }, witnesses),
        }
    }
}

/// Proposes a death that this seed has found. The change names this seed as the first reporter.
fn propose(cx: &mut SeedContext<'_>, member: MemberId, witnesses: Vec<Addr>) {
    let change = death(cx, member, [vec![cx.electorate.me()], witnesses].concat());
    cx.events.push(SeedEvent::Propose { change, request: None });
}

/// The change that removes a dead member.
pub(super) fn death(
    cx: &SeedContext<'_>,
    MemberId { peer, incarnation }: MemberId,
    reporters: Vec<Addr>,
) -> Change {
    let identity = cx.registry.alive(&peer).and_then(|record| record.identity);
    let at = cx.turn.wall().millis();
    Change { kind: ChangeKind::Dead, peer, incarnation, at, reporters, identity }
}

/// Warns once a minute that members stay which this seed does not reach.
fn warn(cx: &mut SeedContext<'_>, peer: Addr, reason: &str) {
    cx.warn_once("silent member kept", cx.electorate.me(), reason, |_| {
        let advice = "check the routes and firewalls between the seeds and the members";
        let reason = ("reason", reason.to_owned());
        vec![("peer", peer.to_string()), reason, ("advice", advice.to_owned())]
    });
}
