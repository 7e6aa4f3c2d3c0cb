//! The failure detector: which members this peer suspects, and when a suspicion becomes a death.
//!
//! It follows SWIM (Das, Gupta, Motivala, DSN 2002) with its suspicions, indirect probes, and
//! refutation by a higher incarnation. Two things differ. Before a suspicion is reported it needs a
//! witness: a second peer that has probed the member without an answer. And a report decides
//! nothing: the seeds probe the member themselves, and vote.
//!
//! From suspicion to death:
//!
//! 1. A neighbour is silent for the suspect timeout, or a probe of a member fails (`probes`): the
//!    member becomes a suspect.
//! 2. This peer sends a suspect notice to neighbours, to the suspect, and to a few random members.
//! 3. Each of them probes the suspect itself. It answers with a witness message or a refutation.
//! 4. With one witness this peer reports the death to the seeds. Without seeds the peers decide.
//! 5. The suspicion ends when a record shows the member dead, or when the member answers.
//!
//! A peer never suspects a member only because another peer does. And only the suspect itself can
//! end a suspicion, over a connection that was opened to its own address.

pub(super) mod inquiries;
mod probes;

use std::net::IpAddr;
use std::time::Duration;

use rand::RngExt;

use self::probes::{Finding, Outcome, Probe, Probes, Reason};
use super::connections::{Dial, Session};
use super::context::{Context, sample};
use super::event::PeerEvent;
use super::membership::own_state::SeedQuorum;
use crate::proto::base::address::{Addr, Incarnation, MemberId};
use crate::proto::base::limits::Limit;
use crate::proto::base::sorted::{SortedMap, SortedSet};
use crate::proto::base::time::{Backoff, Time};
use crate::proto::base::timers::{Timers, earliest};
use crate::proto::machine::event::{Event, Severity};
use crate::proto::machine::log_dedup::RateLimit;
use crate::proto::machine::{Conn, OpenResult, Remote};
use crate::proto::membership::registry::{Record, Registry, Status};
use crate::proto::message::{Detection, Purpose};

/// Maximum number of open suspicions. A peer could not keep probing more suspects anyway.
const MAX_SUSPICIONS: usize = 4_096;
/// Initial and maximum backoff between follow-ups of an unresolved suspicion.
const FOLLOW_UP: Backoff =
    Backoff { first: Duration::from_secs(2), longest: Duration::from_secs(30) };
/// Delay before the first follow-up of a suspicion that began with another peer's notice. The
/// follow-up is a fallback in case that peer has died. The delay is long, to avoid adding load
/// while the seeds are busy.
const FOLLOW_UP_FOR_OTHERS: Duration = Duration::from_secs(30);
/// Longest time for which a member is not suspected again after other peers have reached it. The first
/// rest is two suspect timeouts, and each further one twice as long.
const MAX_REST: Duration = Duration::from_secs(3_600);
/// Number of neighbours that get a suspect notice in a large network. One witness is enough, and a
/// hub has up to 64 neighbours.
const NOTICED_NEIGHBOURS: usize = 3;
/// Number of random members that get a suspect notice in a small network. Neighbours of a suspect are rarely
/// neighbours of each other. So without random members most deaths there would have no witness.
const NOTICED_MEMBERS_IF_SMALL: usize = 3;
/// Number of random members that get a suspect notice in a large network.
const NOTICED_MEMBERS_IF_LARGE: usize = 1;
/// Size of the member sample from which the random recipients of a notice are picked.
const DRAWN_MEMBERS: usize = 64;
/// Maximum number of non-member witnesses per suspicion. A few may have registered so recently that
/// their records have not arrived. More than this must be fake.
const MAX_UNREGISTERED_WITNESSES: usize = 64;
/// Time for which a member that announced its leave is not suspected. With a quorum of seeds the
/// leave is committed by then.
const DEPARTURE: Duration = Duration::from_secs(5);
/// Time for which a member that announced its leave gets no requests.
const DEPARTURE_KEPT: Duration = Duration::from_secs(60);
/// Grace period after a seed quorum is reachable again. It gives the seeds time to find members
/// that left during the outage.
const SEEDS_SEARCH: Duration = Duration::from_secs(10);
/// Maximum number of remembered leaves of peers that are not members. A malicious peer could
/// announce any number under fake addresses.
const MAX_DEPARTURES: usize = 4_096;
/// In a large network with seeds a peer probes a random member once in this many rounds of pings.
/// The seeds probe as well, and a probe costs as much as ten pings.
const ROUNDS_PER_PROBE: u32 = 24;
/// Maximum number of members that the seeds have forgotten and that one round probes. After a wipe of the
/// seeds these are all members, at every peer.
const FORGOTTEN_A_ROUND: usize = 32;
/// Maximum number of log lines in one minute for suspect notices. Even a mass failure in a small
/// network causes far fewer.
const NOTICE_LINES_A_MINUTE: u32 = 1_000;

/// This peer's finding that a member does not answer.
#[derive(Clone, Debug)]
struct Suspicion {
    incarnation: Incarnation,
    /// Whether the probe failed outright, as with a refused connection, rather than timing out.
    hard: bool,
    /// Whether more than silence speaks for the death: a refusal, or the end of the link with the only
    /// other member. Its address may vanish with it, as that of a container does.
    has_ended: bool,
    /// Whether this peer probed only because of a notice.
    asked: bool,
    witnesses: SortedSet<Addr>,
    /// The `Dead Node:` text of the report, once this peer has reported the death.
    reported: Option<String>,
    follow_ups: u32,
    /// When another peer reported a later incarnation, and the suspicion was moved to that one.
    renewed: Option<Time>,
    /// Whether another peer has reported that the member answers there.
    is_contested: bool,
}

impl Suspicion {
    fn new(incarnation: Incarnation, hard: bool, asked: bool) -> Self {
        let witnesses = SortedSet::new();
        Self {
            incarnation,
            hard,
            has_ended: hard,
            asked,
            witnesses,
            reported: None,
            follow_ups: 0,
            renewed: None,
            is_contested: false,
        }
    }

    fn add_witness(&mut self, witness: Addr, members: &Registry) {
        let is_member = |peer: &Addr| members.alive(peer).is_some();
        let unregistered = || self.witnesses.iter().filter(|peer| !is_member(peer)).count();
        if is_member(&witness) || unregistered() < MAX_UNREGISTERED_WITNESSES {
            self.witnesses.insert(witness);
        }
    }

    /// Counts a follow-up of this suspicion. Returns the backoff until the next follow-up.
    fn follow_up(&mut self) -> Duration {
        self.follow_ups += 1;
        FOLLOW_UP.after(self.follow_ups)
    }
}

/// The timers of this part. Timers that are due at the same time fire in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    /// End of a silent neighbour's suspect timeout.
    Silence(Addr),
    /// Follow up a suspicion that is neither confirmed nor refuted.
    Suspicion(Addr),
}

/// The failure detector of a peer.
#[derive(Debug, Default)]
pub(super) struct FailureDetector {
    probes: Probes,
    suspicions: SortedMap<Addr, Suspicion>,
    /// Members that only this peer does not reach: the number of rests so far, and the end of the last.
    rests: SortedMap<Addr, (u32, Time)>,
    /// Members that announced their leave: in which incarnation, and when.
    departing: SortedMap<Addr, (Incarnation, Time)>,
    /// Peers that were found dead before a record of their registration arrived.
    unregistered_dead: SortedSet<Addr>,
    /// Configured peers that have never been seen, and when the wait for each began. They get one
    /// suspect timeout to start up.
    expected: SortedMap<Addr, Time>,
    notice_lines: RateLimit,
    timers: Timers<Timer>,
}

impl FailureDetector {
    pub fn wake_at(&self) -> Option<Time> {
        earliest([self.timers.next(), self.probes.wake_at()])
    }

    /// Handles the timer that is due first.
    pub fn wake(&mut self, cx: &mut Context) {
        match self.timers.due(cx.now()) {
            Some((_, Timer::Silence(peer))) => self.check_silence(cx, peer),
            Some((_, Timer::Suspicion(peer))) => self.follow_up(cx, peer),
            None => self.probes.wake(cx),
        }
    }

    /// Notes that this process has started or woken up. Earlier timeouts prove nothing.
    pub fn mark_awake(&mut self, now: Time) {
        self.probes.mark_awake(now);
    }

    pub fn is_suspected(&self, peer: &Addr) -> bool {
        self.suspicions.contains_key(peer)
    }

    /// Whether a member is suspected in this incarnation.
    pub fn is_suspected_in(&self, MemberId { peer, incarnation }: MemberId) -> bool {
        self.suspicions.get(&peer).is_some_and(|suspicion| suspicion.incarnation == incarnation)
    }

    /// The suspected members, by address.
    pub fn suspects(&self) -> impl Iterator<Item = &Addr> {
        self.suspicions.keys()
    }

    pub fn has_suspects(&self) -> bool {
        !self.suspicions.is_empty()
    }

    /// All peers about which the failure detector keeps data.
    pub fn known_peers(&self) -> impl Iterator<Item = &Addr> {
        let named = self.suspicions.keys().chain(self.departing.keys()).chain(self.rests.keys());
        named.chain(&self.unregistered_dead).chain(self.probes.unanswered())
    }

    // Silence.

    /// Sets a timer for each neighbour whose suspect timeout may end before the next round of
    /// pings. Usually there is none. Timers for all neighbours would be the most frequent reason
    /// for an idle peer to wake up.
    pub fn watch_silent_neighbours(&mut self, cx: &Context) {
        let detection = &cx.config.detection;
        let next_round = cx.now() + detection.ping_interval;
        for (peer, neighbour) in cx.neighbours.iter() {
            let deadline = neighbour.heard + detection.suspect_timeout;
            if deadline <= next_round {
                self.timers.set(Timer::Silence(*peer), deadline);
            }
        }
    }

    pub fn link_down(&mut self, peer: Addr) {
        self.timers.cancel(&Timer::Silence(peer));
    }

    /// Suspects a neighbour if it has been silent for the whole suspect timeout.
    fn check_silence(&mut self, cx: &mut Context, peer: Addr) {
        let Some(neighbour) = cx.neighbours.get(&peer) else { return };
        let silence = cx.now().since(neighbour.heard);
        if silence < cx.config.detection.suspect_timeout || cx.own.is_leaving() {
            return;
        }
        let reason = "silent for the suspect timeout";
        let finding = Finding { hard: false, is_link_lost: false, asked: false, own: true, reason };
        if self.suspect(cx, MemberId { peer, incarnation: neighbour.incarnation }, finding) {
            self.send_notices(cx, peer);
        }
        if !cx.is_scale_free() {
            // Hub and full overlays have no vote that removes the neighbour. Close the link, so
            // that messages take another path.
            cx.report(PeerEvent::Unreachable(peer));
        }
    }

    // Probes.

    /// Probes one random member that is not a neighbour. This finds a peer that died before it had
    /// links, or together with all its neighbours.
    pub fn probe_random_member(&mut self, cx: &mut Context) {
        let seeds_probe = cx.seeds_decide() && cx.is_large();
        let skips = seeds_probe && !cx.rng.random_ratio(1, ROUNDS_PER_PROBE);
        if cx.own.is_leaving() || skips {
            return;
        }
        let fits = |cx: &Context, peer: &Addr| {
            !cx.neighbours.contains_key(peer) && !self.is_suspected(peer)
        };
        let Some(peer) = cx.draw_member(fits) else { return };
        if let Some(incarnation) = cx.members.alive(&peer).map(|record| record.incarnation) {
            self.probes.start(cx, MemberId { peer, incarnation }, Reason::Drawn);
        }
    }

    /// Probes one random suspect. Each suspicion also has its own follow-ups, but those back off.
    /// After a long network partition, the first suspect that answers reconnects the two sides.
    pub fn probe_random_suspect(&mut self, cx: &mut Context) {
        if cx.own.is_leaving() || self.suspicions.is_empty() {
            return;
        }
        let index = cx.rng.random_range(0..self.suspicions.len());
        if let Some((&peer, suspicion)) = self.suspicions.iter().nth(index) {
            self.probes.start(
                cx,
                MemberId { peer, incarnation: suspicion.incarnation },
                Reason::Suspected,
            );
        }
    }

    /// Probes some of the members that the seeds have forgotten, because no vote may ever end them.
    pub fn probe_forgotten(&mut self, cx: &mut Context, forgotten: impl Iterator<Item = Addr>) {
        let all: Vec<Addr> = forgotten.filter(|peer| *peer != cx.me()).collect();
        if all.is_empty() || cx.own.is_leaving() {
            return;
        }
        let drawn = sample(&mut cx.rng, all.len(), FORGOTTEN_A_ROUND);
        for &peer in drawn.into_iter().filter_map(|index| all.get(index)) {
            let incarnation = cx.members.get(&peer).map_or(0, |record| record.incarnation);
            self.probes.start(cx, MemberId { peer, incarnation }, Reason::Drawn);
        }
    }

    /// Probes all suspects.
    pub fn probe_suspects(&mut self, cx: &mut Context) {
        for (&peer, suspicion) in &self.suspicions {
            self.probes.start(
                cx,
                MemberId { peer, incarnation: suspicion.incarnation },
                Reason::Suspected,
            );
        }
    }

    /// Probes a member whose link broke without a `Parting` message.
    pub fn link_lost(&mut self, cx: &mut Context, MemberId { peer, incarnation }: MemberId) {
        if cx.members.get(&peer).is_some() || self.probes.has_room_for_unknown(&cx.members) {
            self.probes.link_lost(cx, MemberId { peer, incarnation });
        } else {
            self.add_unregistered_dead(peer);
        }
    }

    /// Probes a member that had left, because it may be back.
    pub fn probe_past_member(&mut self, cx: &mut Context, member: MemberId) {
        self.probes.start(cx, member, Reason::Drawn);
    }

    /// Handles the end of a probe.
    pub fn probe_ended(&mut self, cx: &mut Context, conn: Conn, result: OpenResult) {
        match self.probes.ended(cx, conn, result) {
            Some(Outcome::Alive(probe, welcome)) => {
                let peer = probe.peer;
                self.end_rest(&peer);
                if welcome.leaving {
                    self.departs(cx, peer, None);
                }
                cx.report(PeerEvent::Answered(MemberId { peer, incarnation: welcome.incarnation }));
                if self.is_suspected(&peer) {
                    self.refuted(cx, MemberId { peer, incarnation: welcome.incarnation }, peer);
                }
                self.answer_notices_alive(cx, &probe, welcome.incarnation);
            }
            Some(Outcome::NotFound(probe, finding)) => {
                let suspect = MemberId { peer: probe.peer, incarnation: probe.incarnation };
                if self.suspect(cx, suspect, finding) && !finding.asked {
                    self.send_notices(cx, probe.peer);
                }
                self.answer_notices_dead(cx, &probe);
                self.check_consensus(cx, probe.peer);
                if self.is_suspected(&probe.peer) || !cx.neighbours.contains_key(&probe.peer) {
                    cx.report(PeerEvent::NotFound(probe.peer));
                }
            }
            None => {}
        }
    }

    /// Handles a successful probe that suspect notices triggered: sends `Refute` to each sender.
    /// Also notifies the suspect, because only the suspect can clear the suspicion at every peer.
    fn answer_notices_alive(&mut self, cx: &mut Context, probe: &Probe, incarnation: Incarnation) {
        let peer = probe.peer;
        for reason in &probe.reasons {
            if let Reason::Notice { conn, .. } = reason {
                if cx.connections.get(*conn).is_some() {
                    cx.turn().send(*conn, Detection::Refute { peer, incarnation });
                }
                notify_suspect(cx, MemberId { peer, incarnation });
            }
        }
    }

    /// Handles a failed probe that suspect notices triggered: sends `Witness` to each sender, and
    /// counts the senders as witnesses too.
    fn answer_notices_dead(&mut self, cx: &mut Context, probe: &Probe) {
        let peer = probe.peer;
        for reason in &probe.reasons {
            let Reason::Notice { conn, from, incarnation } = *reason else { continue };
            // A notice about another incarnation proves nothing about this one.
            if let Some(suspicion) = self.suspicions.get_mut(&peer)
                && suspicion.incarnation == incarnation
            {
                suspicion.add_witness(from, &cx.members);
                if cx.connections.get(conn).is_some() {
                    cx.turn().send(conn, Detection::Witness { peer, incarnation });
                }
            }
        }
    }

    // Suspicions.

    /// Starts a suspicion based on this peer's own finding. Returns false if `peer` is already
    /// suspected or cannot be.
    fn suspect(
        &mut self,
        cx: &mut Context,
        MemberId { peer, incarnation }: MemberId,
        finding: Finding,
    ) -> bool {
        let Finding { hard, is_link_lost, asked, own, reason } = finding;
        if let Some(suspicion) = self.suspicions.get_mut(&peer) {
            suspicion.has_ended |= hard;
            if suspicion.asked && own {
                // This peer now has its own reason for the suspicion, so follow up sooner.
                suspicion.asked = false;
                self.timers.set_earlier(Timer::Suspicion(peer), cx.now() + FOLLOW_UP.first);
            }
            return false;
        }
        if self.suspicions.len() >= MAX_SUSPICIONS {
            cx.turn().over_limit(Limit::Suspicions, Some(peer));
            return false;
        }
        if cx.members.moved_to(&peer).is_some() {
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
        // A member may be out of descriptors, or behind a firewall that passes only open connections.
        let recently = cx.config.detection.suspect_timeout / 2;
        let is_heard =
            cx.neighbours.get(&peer).is_some_and(|link| cx.now().since(link.heard) < recently);
        let rests = self.rests.get(&peer).is_some_and(|(_, until)| cx.now() < *until);
        if self.is_departing(cx, &peer) || is_heard || rests && !asked {
            return false;
        }
        if let Some(until) = self.may_start_until(cx, &peer, record) {
            // It was only named in the settings, and may not listen yet.
            self.probes.repeat_at(peer, until);
            return false;
        }
        let present = record.incarnation;
        if present > incarnation && hard {
            // An earlier incarnation was found dead. The present one gets its own probe.
            self.probes.start(cx, MemberId { peer, incarnation: present }, Reason::Drawn);
            return false;
        }
        let has_ended = hard || is_link_lost && cx.members.size() <= 2;
        let suspicion = Suspicion { has_ended, ..Suspicion::new(present, hard, asked) };
        let pause = if is_followed_by_others(cx, &suspicion) {
            cx.jitter(FOLLOW_UP_FOR_OTHERS)
        } else {
            FOLLOW_UP.first
        };
        self.suspicions.insert(peer, suspicion);
        let is_near = !asked || !cx.is_large();
        cx.turn().log(Event::Suspected { peer, reason }.aside_unless(is_near));
        self.timers.set(Timer::Suspicion(peer), cx.now() + pause);
        // Suspects cannot be witnesses. If the new suspect was the last possible witness, other
        // suspicions can now be reported without one, so recheck them. Skip that while witnesses
        // certainly remain, or a mass failure would take quadratic time.
        let cannot_witness = 1 + self.suspicions.len() + self.departing.len();
        if cx.members.size() <= cannot_witness {
            self.check_all(cx);
        }
        true
    }

    fn add_unregistered_dead(&mut self, peer: Addr) {
        if self.unregistered_dead.len() < MAX_SUSPICIONS {
            self.unregistered_dead.insert(peer);
        }
    }

    /// Notes a peer that the settings name and that has never been seen.
    pub fn expect_start(&mut self, now: Time, peer: Addr) {
        self.expected.entry(peer).or_insert(now);
    }

    /// Forgets expected peers that have started or are no longer members.
    pub fn forget_started(&mut self, members: &Registry) {
        let is_expected = |peer: &Addr| members.alive(peer).is_some_and(|r| r.incarnation == 0);
        self.expected.retain(|peer, _| is_expected(peer));
    }

    /// End of the startup grace period of a peer that has never been seen. None if there is no such
    /// period, or it is over.
    fn may_start_until(&self, cx: &Context, peer: &Addr, record: &Record) -> Option<Time> {
        let until = *self.expected.get(peer)? + cx.config.detection.suspect_timeout;
        (record.incarnation == 0 && cx.now() < until).then_some(until)
    }

    /// Sends suspect notices to neighbours, to the suspect, and to a few random members.
    fn send_notices(&mut self, cx: &mut Context, peer: Addr) {
        let Some(suspicion) = self.suspicions.get(&peer) else { return };
        let is_decided = suspicion.reported.is_some() && cx.peers_decide();
        if !cx.is_scale_free() || is_decided {
            return;
        }
        let (incarnation, is_large) = (suspicion.incarnation, cx.is_large());
        let others = cx.neighbours.iter().filter(|(other, _)| **other != peer);
        let mut conns: Vec<Conn> = others.map(|(_, neighbour)| neighbour.conn).collect();
        if is_large {
            let some = sample(&mut cx.rng, conns.len(), NOTICED_NEIGHBOURS).into_iter();
            conns = some.filter_map(|index| conns.get(index).copied()).collect();
        }
        cx.turn().send_many(conns, Detection::SuspectNotice { peer, incarnation });
        if !suspicion.hard {
            notify_suspect(cx, MemberId { peer, incarnation });
        }
        let wanted = if is_large { NOTICED_MEMBERS_IF_LARGE } else { NOTICED_MEMBERS_IF_SMALL };
        let members = draw_members(cx).into_iter();
        let chosen = members.filter(|other| {
            self.could_witness(cx, other, &peer)
                && !cx.neighbours.contains_key(other)
                && !suspicion.witnesses.contains(other)
        });
        for other in chosen.take(wanted).collect::<Vec<_>>() {
            let dial = Dial::Notice { to: other, suspect: peer };
            cx.dial(other, Purpose::Errand, dial);
        }
    }

    fn could_witness(&self, cx: &Context, other: &Addr, suspect: &Addr) -> bool {
        other != suspect
            && *other != cx.me()
            && !self.is_suspected(other)
            && !self.has_announced_leave(cx, other)
    }

    /// Handles the result of dialling a peer to send a suspect notice.
    pub fn notice_dial_ended(
        &mut self,
        cx: &mut Context,
        conn: Conn,
        to: Addr,
        suspect: Addr,
        result: OpenResult,
    ) {
        match result {
            Ok(welcome) => {
                // A suspect that answers still gets the notice. Other peers suspect it too, and
                // only the suspect can refute that to all.
                let incarnation = match self.suspicions.get(&suspect) {
                    Some(suspicion) => suspicion.incarnation,
                    None if to == suspect => welcome.incarnation,
                    None => return cx.turn().close(conn),
                };
                let since = cx.now();
                cx.connections.insert_short(
                    since,
                    conn,
                    Session::NoticeSent { to, suspect, since },
                );
                cx.turn().send(conn, Detection::SuspectNotice { peer: suspect, incarnation });
                if to == suspect && self.is_suspected(&suspect) {
                    self.refuted(
                        cx,
                        MemberId { peer: suspect, incarnation: welcome.incarnation },
                        suspect,
                    );
                }
            }
            Err(error) if to == suspect || cx.proves_nothing(&to, &error) => {}
            Err(_) => self.not_linked(cx, to),
        }
    }

    /// Probes a member to which no connection could be opened.
    pub fn not_linked(&mut self, cx: &mut Context, peer: Addr) {
        if let Some(incarnation) = cx.members.alive(&peer).map(|record| record.incarnation) {
            self.probes.start(cx, MemberId { peer, incarnation }, Reason::NotLinked);
        }
    }

    /// Ends a suspicion, because the member is alive.
    pub fn refuted(
        &mut self,
        cx: &mut Context,
        MemberId { peer, incarnation }: MemberId,
        by: Addr,
    ) {
        let asked = self.suspicions.get(&peer).is_some_and(|suspicion| suspicion.asked);
        if self.forget(&peer) {
            let is_near = !asked || !cx.is_large();
            cx.turn().log(Event::SuspicionRefuted { peer, by }.aside_unless(is_near));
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
    pub fn forget_all(&mut self) {
        for peer in self.suspicions.keys().copied().collect::<Vec<_>>() {
            self.forget(&peer);
        }
    }

    /// Checks all suspicions for enough witnesses, because members have changed.
    pub fn check_all(&mut self, cx: &mut Context) {
        for suspect in self.suspicions.keys().copied().collect::<Vec<_>>() {
            self.check_consensus(cx, suspect);
        }
    }

    /// Reports a death once another peer has witnessed it, or if no other peer is left that could.
    fn check_consensus(&mut self, cx: &mut Context, peer: Addr) {
        let Some(suspicion) = self.suspicions.get(&peer) else { return };
        // The sender of a notice reports the death. This peer reports it as well if the seeds have
        // not decided by the first follow-up.
        let is_for_others = suspicion.follow_ups == 0 && is_followed_by_others(cx, suspicion);
        if suspicion.reported.is_some() || is_for_others {
            return;
        }
        let Some(witnesses) = self.enough_witnesses(cx, &peer, suspicion) else {
            return;
        };
        let (votes, incarnation) = (witnesses.len(), suspicion.incarnation);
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
        let text = dead_node_text(cx.now(), &peer, &cx.me());
        cx.turn().log(Event::DeadNodeMessage { text: text.clone() });
        if let Some(suspicion) = self.suspicions.get_mut(&peer) {
            suspicion.reported = Some(text.clone());
        }
        let member = MemberId { peer, incarnation };
        if cx.seeds_decide() {
            cx.report(PeerEvent::DeathWitnessed { member, text });
        } else if cx.peers_decide() {
            cx.report(PeerEvent::DeathAgreed { member, witnesses: votes });
        }
    }

    /// Returns the witnesses of a suspicion, or None if one is still needed. One witness is enough.
    /// The list may be empty if no other peer could act as a witness, unless this peer may be cut off.
    fn enough_witnesses(
        &self,
        cx: &Context,
        peer: &Addr,
        suspicion: &Suspicion,
    ) -> Option<Vec<Addr>> {
        let is_peer = |other: &Addr| cx.has_peer(other);
        let witnesses: Vec<Addr> = suspicion.witnesses.iter().copied().filter(is_peer).collect();
        let others = || {
            let members = cx.members.members().map(|(other, _)| other);
            members.chain(cx.neighbours.keys()).any(|other| self.could_witness(cx, other, peer))
        };
        (!witnesses.is_empty() || !others() && may_be_sole_witness(cx, peer, suspicion))
            .then_some(witnesses)
    }

    /// Follows up a suspicion that is neither confirmed nor refuted: probes the suspect again, and
    /// sends the notices or the report again.
    fn follow_up(&mut self, cx: &mut Context, peer: Addr) {
        let is_notice =
            |session| matches!(session, Session::NoticeSent { suspect, .. } if suspect == peer);
        for conn in cx.connections.matching(is_notice) {
            cx.connections.remove(conn);
            cx.turn().close(conn);
        }
        let Some(suspicion) = self.suspicions.get_mut(&peer) else { return };
        let pause = suspicion.follow_up();
        let (incarnation, reported) = (suspicion.incarnation, suspicion.reported.clone());
        // If another peer's notice caused this suspicion, send no notices in the first follow-up.
        // Otherwise, in a partition, every peer would soon probe every peer on the other side. That
        // notice's sender is already a witness, so the death can be reported if the next probe
        // fails.
        let sends_notices = suspicion.follow_ups > 1 || !is_followed_by_others(cx, suspicion);
        self.timers.set(Timer::Suspicion(peer), cx.now() + pause);
        self.probes.start(cx, MemberId { peer, incarnation }, Reason::Suspected);
        match reported {
            Some(text) if cx.seeds_decide() => {
                cx.report(PeerEvent::DeathWitnessed {
                    member: MemberId { peer, incarnation },
                    text,
                });
            }
            Some(_) => {}
            None if sends_notices => self.send_notices(cx, peer),
            None => {}
        }
    }

    // Messages of other peers.

    /// Handles a message about a suspect.
    pub fn received(
        &mut self,
        cx: &mut Context,
        Remote { conn, addr: from }: Remote,
        message: Detection,
    ) {
        match message {
            Detection::SuspectNotice { peer, incarnation } => {
                let is_valid = from != peer && cx.has_peer(&from);
                if is_valid && self.notice_lines.allows(cx.now(), NOTICE_LINES_A_MINUTE) {
                    cx.turn().log(Event::SuspectNotice { peer, from });
                }
                self.check_report(cx, Remote { conn, addr: from }, MemberId { peer, incarnation });
                return;
            }
            Detection::Witness { peer, incarnation } => {
                if cx.has_peer(&from)
                    && from != peer
                    && let Some(suspicion) = self.suspicions.get_mut(&peer)
                    && suspicion.incarnation == incarnation
                {
                    suspicion.add_witness(from, &cx.members);
                    self.check_consensus(cx, peer);
                }
            }
            Detection::Refute { peer, incarnation } => {
                // Only a connection that was opened to the suspect's own address is certain to lead
                // to the suspect.
                let is_suspect_itself = matches!(
                    cx.connections.get(conn),
                    Some(Session::NoticeSent { to, suspect, .. }) if to == peer && suspect == peer
                );
                if is_suspect_itself {
                    self.refuted(cx, MemberId { peer, incarnation }, from);
                } else if let Some(suspicion) = self.suspicions.get_mut(&peer) {
                    suspicion.is_contested = true;
                    // A third party's refutation only triggers a probe. So a lying peer can neither
                    // cause nor clear a suspicion.
                    let suspect = MemberId { peer, incarnation: suspicion.incarnation };
                    self.probes.start(cx, suspect, Reason::Suspected);
                }
            }
        }
        if matches!(cx.connections.get(conn), Some(Session::NoticeSent { .. })) {
            cx.connections.remove(conn);
            cx.turn().close(conn);
        }
    }

    /// Handles a suspect notice or the record of a death: probes the suspect, or answers at once if this
    /// peer has the result already.
    pub fn check_report(
        &mut self,
        cx: &mut Context,
        Remote { conn, addr: from }: Remote,
        MemberId { peer, incarnation }: MemberId,
    ) {
        let is_valid = from != peer && cx.has_peer(&from);
        if peer == cx.me() {
            let by = is_valid.then_some(from);
            cx.report(PeerEvent::Accused { conn, by, incarnation });
            return;
        }
        let known = cx.members.get(&peer);
        let is_dead =
            |record: &Record| record.status == Status::Dead && record.incarnation >= incarnation;
        if cx.peers_decide() && known.is_some_and(is_dead) {
            // This peer has probed the suspect before, and the death has since been recorded.
            cx.turn().send(conn, Detection::Witness { peer, incarnation });
            return;
        }
        if !is_valid || cx.members.alive(&peer).is_none() || cx.own.is_leaving() {
            return;
        }
        let present = known.map_or(0, |record| record.incarnation);
        if incarnation < present {
            // The notice is about an earlier incarnation.
            cx.turn().send(conn, Detection::Refute { peer, incarnation: present });
            return;
        }
        match self.suspicions.get_mut(&peer) {
            Some(suspicion) if suspicion.incarnation == incarnation => {
                suspicion.add_witness(from, &cx.members);
                cx.turn().send(conn, Detection::Witness { peer, incarnation });
                self.check_consensus(cx, peer);
            }
            // The suspect may run in a later incarnation than the one that this peer suspects.
            _ => {
                let reason = Reason::Notice { conn, from, incarnation };
                self.probes.start(cx, MemberId { peer, incarnation }, reason);
            }
        }
    }

    /// Answers a suspect notice about this peer. A new incarnation goes to all neighbours.
    pub fn refute(cx: &mut Context, conn: Conn, has_raised: bool) {
        let refute = Detection::Refute { peer: cx.me(), incarnation: cx.own.incarnation() };
        if has_raised {
            let links = cx.links();
            cx.turn().send_many(links, refute.clone());
        }
        cx.turn().send(conn, refute);
    }

    // News of members.

    /// Notes that a member announced its leave. `given` defaults to the incarnation in the member
    /// list.
    pub fn departs(&mut self, cx: &Context, peer: Addr, given: Option<Incarnation>) {
        let known = || cx.members.get(&peer).map_or(0, |record| record.incarnation);
        let incarnation = given.unwrap_or_else(known);
        if self.departing.len() >= MAX_DEPARTURES {
            self.departing.retain(|_, (_, since)| cx.now().since(*since) < DEPARTURE_KEPT);
        }
        let is_member = cx.members.alive(&peer).is_some();
        if is_member || self.departing.len() < MAX_DEPARTURES {
            self.departing.insert(peer, (incarnation, cx.now()));
        }
    }

    /// Watches a member as usual again, because this peer has reached it or it is gone.
    pub fn end_rest(&mut self, peer: &Addr) {
        self.rests.remove(peer);
    }

    /// Forgets that a peer announced its leave, because it is gone or back.
    pub fn forget_departure(&mut self, peer: &Addr) {
        self.departing.remove(peer);
    }

    /// Whether a member has announced its leave in its present incarnation, and the seeds may still
    /// commit it.
    pub fn is_departing(&self, cx: &Context, peer: &Addr) -> bool {
        let known = cx.members.get(peer).map_or(0, |record| record.incarnation);
        self.departing.get(peer).is_some_and(|(incarnation, since)| {
            let is_recent = cx.now().since(*since) < DEPARTURE;
            *incarnation >= known && (is_recent || waits_for_quorum(cx, *since))
        })
    }

    /// Whether a member has announced its leave within the last minute, or since a quorum of seeds
    /// was last connected.
    pub fn has_announced_leave(&self, cx: &Context, peer: &Addr) -> bool {
        self.departing.get(peer).is_some_and(|(_, since)| {
            cx.now().since(*since) < DEPARTURE_KEPT || waits_for_quorum(cx, *since)
        })
    }

    /// Handles news that a member is dead or has left.
    pub fn member_gone(&mut self, peer: &Addr, incarnation: Incarnation) {
        self.forget_departure(peer);
        self.end_rest(peer);
        self.probes.settle(peer);
        self.unregistered_dead.remove(peer);
        if self.suspicions.get(peer).is_some_and(|s| s.incarnation <= incarnation) {
            self.forget(peer);
        }
    }

    /// Handles the removal of a member's record that the seeds lack.
    pub fn member_forgotten(&mut self, peer: &Addr) {
        self.forget(peer);
        self.probes.settle(peer);
        self.end_rest(peer);
        self.forget_departure(peer);
    }

    /// Handles a record that shows a member alive in this incarnation.
    pub fn member_renewed(&mut self, cx: &mut Context, MemberId { peer, incarnation }: MemberId) {
        if self.unregistered_dead.remove(&peer) {
            self.probes.start(cx, MemberId { peer, incarnation }, Reason::LinkLost);
        }
        if self.departing.get(&peer).is_some_and(|(departed, _)| *departed < incarnation) {
            self.departing.remove(&peer);
        }
        let Some(suspicion) = self.suspicions.get_mut(&peer) else { return };
        if suspicion.incarnation >= incarnation {
            return;
        }
        // If only this peer fails to reach the member, each new suspicion would make it register again.
        let mut pause = FOLLOW_UP.first;
        if suspicion.is_contested && suspicion.witnesses.is_empty() {
            let (count, until) = self.rests.entry(peer).or_default();
            let first = cx.config.detection.suspect_timeout * 2;
            pause = Backoff { first, longest: MAX_REST }.after(*count);
            (*count, *until) = (count.saturating_add(1), cx.now() + pause);
        }
        if !cx.peers_decide() {
            // A quorum of seeds has the member in a later incarnation than the suspected one.
            self.refuted(cx, MemberId { peer, incarnation }, peer);
            return;
        }
        // A single peer reports the later incarnation, and may be wrong, so the suspicion stays
        // until the suspect itself answers. Witnesses of the earlier incarnation no longer count.
        let (hard, asked) = (suspicion.hard, suspicion.asked);
        *suspicion = Suspicion::new(incarnation, hard, asked);
        suspicion.renewed = Some(cx.now());
        self.timers.set(Timer::Suspicion(peer), cx.now() + pause);
        self.probes.start(cx, MemberId { peer, incarnation }, Reason::Suspected);
    }

    /// Whether the suspicion of `peer` was moved to a later incarnation within the last suspect
    /// timeout. Each move discards the witnesses, so only one is allowed per timeout. Otherwise a
    /// liar could protect the suspect forever by reporting ever higher incarnations.
    pub fn was_renewed(&self, cx: &Context, peer: &Addr) -> bool {
        let renewed = self.suspicions.get(peer).and_then(|suspicion| suspicion.renewed);
        renewed.is_some_and(|at| cx.now().since(at) < cx.config.detection.suspect_timeout)
    }

    /// Logs a death that the seeds have committed. Uses debug level unless this peer was the dead
    /// peer's neighbour or helped to detect the death.
    pub fn log_death(&self, cx: &mut Context, seed: Addr, peer: Addr, record: &Record) {
        let suspected = self.suspicions.get(&peer);
        let suspected = suspected.filter(|s| s.incarnation <= record.incarnation);
        let is_own = |s: &Suspicion| !s.asked || s.reported.is_some() || !cx.is_large();
        let is_near = suspected.is_some_and(is_own) || cx.neighbours.contains_key(&peer);
        let (votes, of) = (record.voters.len(), cx.config.network.seeds().len());
        cx.turn().log(
            Event::DeadNodeConfirmed { peer, seed: Some(seed), votes, of }.aside_unless(is_near),
        );
    }
}

/// Whether other peers pursue this suspicion, because this peer was only asked to be a witness.
/// In a small network, and without seeds, every peer pursues each suspicion.
fn is_followed_by_others(cx: &Context, suspicion: &Suspicion) -> bool {
    suspicion.asked && cx.is_large() && !cx.peers_decide()
}

/// Whether this peer's own finding is enough when it has lost everybody. Seeds would check it. Without
/// them silence is no evidence, because it is what a peer observes that is cut off. An open link is silent
/// too. A named peer that has never been seen is in nobody's list as a running member.
fn may_be_sole_witness(cx: &Context, peer: &Addr, suspicion: &Suspicion) -> bool {
    !cx.peers_decide() || suspicion.has_ended && cx.neighbours.is_empty() || !cx.has_seen(peer)
}

/// Whether a leave that was announced at this time may still wait for a quorum of seeds.
fn waits_for_quorum(cx: &Context, announced: Time) -> bool {
    match cx.own.seed_quorum() {
        SeedQuorum::Missing => true,
        SeedQuorum::Since(back) => announced < back && cx.now().since(back) < SEEDS_SEARCH,
    }
}

/// Sends a suspect notice to the suspect itself: over the link, and over a new connection, because
/// the link may be broken.
fn notify_suspect(cx: &mut Context, MemberId { peer, incarnation }: MemberId) {
    if let Some(conn) = cx.neighbours.get(&peer).map(|neighbour| neighbour.conn) {
        cx.turn().send(conn, Detection::SuspectNotice { peer, incarnation });
    }
    let dial = Dial::Notice { to: peer, suspect: peer };
    let is_sent = |session| matches!(session, Session::NoticeSent { to, suspect, .. } if to == peer && suspect == peer);
    // One connection to the suspect at a time is enough, however many peers accuse it.
    if !cx.connections.is_dialling(dial) && cx.connections.matching(is_sent).is_empty() {
        cx.dial(peer, Purpose::Errand, dial);
    }
}

/// Returns living members in random order: all in a small network, otherwise some. When thousands
/// of members vanish, each of them causes a notice. A search through all members for each notice
/// would take most of this peer's time.
fn draw_members(cx: &mut Context) -> Vec<Addr> {
    // The registry also holds past members, so sample all records to get every live member.
    let is_small = cx.members.size() <= DRAWN_MEMBERS;
    let many = if is_small { cx.members.len() } else { DRAWN_MEMBERS };
    let drawn = sample(&mut cx.rng, cx.members.len(), many).into_iter();
    let drawn = drawn.filter_map(|index| cx.members.nth(index));
    let alive = drawn.filter(|(_, record)| record.status == Status::Alive);
    alive.map(|(member, _)| *member).collect()
}

/// The text of a death report: the dead peer, the time, and the reporter.
fn dead_node_text(now: Time, peer: &Addr, me: &Addr) -> String {
    let bracketed = |addr: &Addr| match addr.ip() {
        IpAddr::V4(ip) => ip.to_string(),
        IpAddr::V6(ip) => format!("[{ip}]"),
    };
    format!("Dead Node:{}:{}:{now}:{}", bracketed(peer), peer.port(), bracketed(me))
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::SmallRng;

    use super::*;
    use crate::proto::machine::config::PeerConfig;
    use crate::proto::machine::network::Network;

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
