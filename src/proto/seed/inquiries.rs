//! Asks members about a member that this seed does not reach. The fault may be between the seeds and
//! that member, so this seed's own silence removes nobody (docs/design/failure-detection.md).

use std::collections::VecDeque;
use std::time::Duration;

use super::context::SeedContext;
use super::event::SeedEvent;
use crate::proto::base::address::{Addr, Incarnation, MemberId};
use crate::proto::base::sorted::SortedMap;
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

/// A member that this seed does not reach.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Case {
    incarnation: Incarnation,
    /// Whether this seed has seen the process end, rather than fall silent.
    has_ended: bool,
    /// Whether an earlier round has found it silent.
    was_silent: bool,
    /// The connections whose answers are missing.
    asked: Vec<Conn>,
    /// The result of this round so far, and the members that have not reached it.
    sighting: Sighting,
    witnesses: Vec<Addr>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Inquiries {
    cases: SortedMap<Addr, Case>,
    /// The cases whose round waits for room.
    waiting: VecDeque<Addr>,
    /// Number of open rounds.
    rounds: usize,
    /// For each other case the end of its round, or the beginning of its next one.
    timers: Timers<Addr>,
    /// The connections of present members, which are asked in turn.
    present: VecDeque<Conn>,
    listed: Time,
}

impl Inquiries {
    pub fn wake_at(&self) -> Option<Time> {
        self.timers.next()
    }

    /// Handles the timer that is due first.
    pub fn wake(&mut self, cx: &mut SeedContext<'_>) {
        let Some((_, peer)) = self.timers.due(cx.turn.now) else { return };
        if self.cases.get(&peer).is_some_and(|case| case.asked.is_empty()) {
            self.waiting.push_back(peer);
        } else {
            self.rounds -= 1;
            self.conclude(cx, peer);
        }
        self.ask_next(cx);
    }

    /// Opens a case, unless the member has one.
    pub fn open(&mut self, cx: &mut SeedContext<'_>, member: MemberId, has_ended: bool) {
        let MemberId { peer, incarnation } = member;
        if !self.cases.contains_key(&peer) {
            self.cases.insert(peer, Case { incarnation, has_ended, ..Case::default() });
            self.waiting.push_back(peer);
            self.ask_next(cx);
        }
    }

    /// Handles an answer that `from` has sent over `conn`.
    pub fn answered(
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
        case.sighting = case.sighting.max(sighting);
        case.witnesses.extend((sighting != Sighting::Unknown).then_some(from));
        if case.asked.is_empty() {
            self.rounds -= 1;
            self.timers.cancel(&peer);
            self.conclude(cx, peer);
            self.ask_next(cx);
        }
    }

    /// Begins as many rounds as the limit allows.
    fn ask_next(&mut self, cx: &mut SeedContext<'_>) {
        let (now, within) = (cx.turn.now, cx.electorate.probe_timeout());
        if !self.waiting.is_empty() && now.since(self.listed) >= LIST_LASTS {
            let is_present = |(_, last): &(Conn, Time)| now.since(*last) < PRESENT;
            let present = cx.connections.of_members(cx.registry).filter(is_present);
            (self.present, self.listed) = (present.map(|(conn, _)| conn).collect(), now);
            // Otherwise the same two members would be asked in every search.
            let turn = usize::try_from(now.millis()).unwrap_or(0) % self.present.len().max(1);
            self.present.rotate_left(turn);
        }
        let most = (MAX_ROUNDS_PER_MEMBER * self.present.len().max(1)).min(MAX_ROUNDS);
        while self.rounds < most
            && let Some(peer) = self.waiting.pop_front()
        {
            let Some(case) = self.cases.get_mut(&peer) else { continue };
            let own = cx.connections.of_member(cx.registry, peer);
            let is_back = own.iter().any(|(_, last)| now.since(*last) < PRESENT);
            let record = cx.registry.alive(&peer);
            if is_back || record.is_none_or(|record| record.incarnation != case.incarnation) {
                self.cases.remove(&peer);
                continue;
            }
            case.asked = self.present.iter().copied().take(WITNESSES).collect();
            self.present.rotate_left(case.asked.len());
            if case.asked.is_empty() {
                self.conclude(cx, peer);
                continue;
            }
            cx.turn.send_many(case.asked.clone(), Inquiry::Question { peer, within });
            self.timers.set(peer, now + cx.probe_time(&peer) * ROUND_PROBES + cx.seeds_allowance());
            self.rounds += 1;
        }
    }

    /// Ends a round.
    fn conclude(&mut self, cx: &mut SeedContext<'_>, peer: Addr) {
        let Some(case) = self.cases.remove(&peer) else { return };
        let Case { incarnation, has_ended, was_silent, sighting, witnesses, .. } = case;
        match sighting {
            Sighting::Reached => warn(cx, peer, "other members reach it"),
            Sighting::Unknown if !has_ended => warn(cx, peer, "no member could be asked about it"),
            // A member may pause for as long as its neighbours would allow.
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
    let (kind, at) = (ChangeKind::Dead, cx.turn.wall().millis());
    Change { kind, peer, incarnation, at, reporters, identity }
}

/// Warns once a minute that members stay which this seed does not reach.
fn warn(cx: &mut SeedContext<'_>, peer: Addr, reason: &str) {
    cx.warn_once("silent member kept", cx.electorate.me(), reason, |_| {
        let advice = "check the routes and firewalls between the seeds and the members";
        let reason = ("reason", reason.to_owned());
        vec![("peer", peer.to_string()), reason, ("advice", advice.to_owned())]
    });
}
