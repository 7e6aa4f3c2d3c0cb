//! The data that all parts of a peer share: the present turn, settings, this peer's own incarnation,
//! members, neighbours, connections, timers, and the events that parts report to each other.
//!
//! Each part owns the rest of its state. Another part can read it only if it gets that part as an
//! argument. `mod.rs` passes on the events.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, index};

use super::connections::{Connections, Dial, MAX_SHORT_SESSION, Neighbour, Session};
use super::membership::seed_reports::SeedReport;
use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::identity::Identity;
use crate::proto::base::signature::Signing;
use crate::proto::base::time::Time;
use crate::proto::base::timers::Timers;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::gossip::MAX_AGE;
use crate::proto::gossip::authenticity::KnownMembers;
use crate::proto::kv::request::StoreChange;
use crate::proto::machine::clock_skew::Clocks;
use crate::proto::machine::commands::PeerReply;
use crate::proto::machine::config::{Membership, Overlay, PeerConfig};
use crate::proto::machine::event::Severity;
use crate::proto::machine::log_dedup::{LogDedup, RateLimit};
use crate::proto::machine::turn::PeerTurn;
use crate::proto::machine::{Conn, Effect, OpenError};
use crate::proto::membership::registry::{
    MAX_AHEAD_MILLIS, MAX_RISE_MILLIS, Record, Registry, Status,
};
use crate::proto::message::claims::Claims;
use crate::proto::message::{Hello, Purpose, Role};

/// Fraction of its interval by which a periodic timer may fire early, to coalesce with a ping
/// round. An idle peer spends most of its processor time on waking up.
const EARLY_SHARE: f64 = 0.05;
/// Number of members above which only a few peers report a death. Otherwise hundreds of peers in a
/// large network would report the same one.
const SMALL_NETWORK: usize = 16;
/// Number of random picks that `draw_member` tries before it falls back to a full scan.
const MEMBER_DRAWS: usize = 8;
/// Maximum number of log lines in one minute about peers that are not members. Newcomers cause far
/// fewer.
const UNKNOWN_PEER_LINES_A_MINUTE: u32 = 600;
/// Maximum number of previous identities kept. Each stands for a member that lost its disk in the
/// last hour, so a normal network stays below this.
const MAX_PREVIOUS_IDENTITIES: usize = 1_024;

/// The timers of a peer. Timers that are due at the same time fire in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Timer {
    /// Start another attempt to register.
    Register,
    /// The seed is slow to answer: send the same request to another one.
    NextSeed,
    /// The deadline of a request to a seed.
    SeedRequest(u64),
    /// Request membership updates from each seed.
    Refresh,
    /// Report the links to a seed.
    ReportLinks,
    /// Announce a changed distance to the root of the tree.
    Distance,
    /// Open missing links.
    FillLinks,
    /// Publish one of this peer's own messages.
    Publish,
    /// Ping neighbours, and probe members and suspects.
    Ping,
    /// Check whether anything still arrives from seeds and neighbours.
    Contact,
    /// End of a silent neighbour's suspect timeout.
    Silence(Addr),
    /// Follow up a suspicion that is neither confirmed nor refuted.
    Suspicion(Addr),
    /// Retry an unanswered probe.
    ProbeAgain(Addr),
    /// Probe a member whose link was lost.
    ProbeLost(Addr),
    /// Close the link to a neighbour that has left.
    Farewell(Addr),
    /// Start a round of anti-entropy.
    Sync,
    /// The deadline of a question to another peer.
    Question(u64),
    /// Time direct requests out, and send those that were held back.
    Calls,
    /// The deadline for the seeds to grant this peer's leave.
    Leave,
    /// Retry pending claims and expire leases.
    Claims,
    /// A peer with no links and no data stops waiting for an existing network, and may found one.
    First,
    /// Close one-off sessions that have exceeded `MAX_SHORT_SESSION`.
    CloseOverdue,
    /// Look for peers that were given by host name.
    FindNames,
    /// Check whether the replica of a starting peer has all data that others had.
    InitialSync,
    /// Probe lost peers in a network without seeds.
    Search,
    /// Check whether a starting peer has the tags of the other members.
    Tags,
}

/// How membership is decided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Authority {
    /// The seeds, by vote.
    Seeds,
    /// The peers, by exchanging records.
    Peers,
    /// Nothing: the list of members is fixed.
    Nobody,
}

/// Whether a quorum of seeds is connected. Without one no leave can be committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SeedQuorum {
    Missing,
    /// Connected since this time.
    Since(Time),
}

/// The events that a part reports to the others. `events.rs` handles each of them.
#[derive(Clone, Debug)]
pub(super) enum PeerEvent {
    // Links.
    /// A link has been opened, by this peer or by the other side.
    LinkUp { peer: Addr, conn: Conn, opened_here: bool },
    /// A new link to `peer` has replaced the old connection `conn`.
    LinkReplaced { peer: Addr, conn: Conn },
    /// A link has closed. `unexpected` is set if it broke without a `Parting` message. `since` is
    /// when the link came up, or when the neighbour ceased to be a member.
    LinkDown { peer: Addr, conn: Conn, incarnation: Incarnation, since: Time, unexpected: bool },
    /// A link could not be opened.
    LinkFailed { peer: Addr, error: OpenError },
    /// This peer's parent in the gossip tree, or its distance to the root, may have changed.
    PlaceChanged,
    /// A link is no longer wanted.
    Unlink(Addr),
    /// Links may be missing.
    FillLinks,

    // Failure detection.
    /// A peer gave no answer to an attempt to link.
    NotLinked(Addr),
    /// A member has answered a probe.
    Answered { peer: Addr, incarnation: Incarnation },
    /// A member that may be a suspect has answered.
    SuspectAnswered { peer: Addr, incarnation: Incarnation },
    /// A suspicion has ended, because the suspect has answered.
    Refuted { peer: Addr, incarnation: Incarnation },
    /// A member should be probed.
    Probe { peer: Addr, incarnation: Incarnation },
    /// This peer and a witness have found a member dead. The seeds decide.
    ReportDeath { peer: Addr, incarnation: Incarnation, text: String },
    /// This peer and its witnesses have found a member dead, and there are no seeds.
    DeathAgreed { peer: Addr, incarnation: Incarnation, witnesses: usize },
    /// Another peer lists a member as dead, while this peer lists it as alive.
    DeathReported { conn: Conn, from: Addr, peer: Addr, incarnation: Incarnation },
    /// This peer got a suspect notice about itself. `by` is the sender, if that is a member.
    Accused { conn: Conn, by: Option<Addr>, incarnation: Incarnation },
    /// `by` refused a connection, because it lists this peer as dead or removed.
    TakenForDead { by: Addr },
    /// A peer has answered that it is leaving.
    Departing(Addr),
    /// The settings name a peer that has never been seen.
    Expected(Addr),

    // Members.
    /// A record shows this member alive in this incarnation.
    MemberRenewed { peer: Addr, incarnation: Incarnation },
    /// A record shows that this member has left or is dead.
    MemberGone { peer: Addr, record: Record },
    /// The list of members has changed.
    MembersChanged,
    /// A record of this peer itself.
    OwnRecord(Record),
    /// This peer must raise its incarnation above the given value.
    Exceed(Incarnation),
    /// An operator has removed this peer.
    Removed,
    /// The records that a neighbour sent are merged. The neighbour may wait for a reply.
    RecordsLearned { conn: Conn, from: Addr, reply: AwaitedReply },

    // Seeds.
    /// A seed has sent records, or compared its list with that of this peer.
    SeedReported { seed: Addr, report: SeedReport },
    /// Follows the `SeedReported` for a seed's full list. `is_missing` is set if the list lacks
    /// this peer.
    ListReceived { seed: Addr, is_missing: bool },
    /// The set of seeds has changed.
    SeedsReplaced,
    /// A message about a claim has to go to this seed.
    ClaimMessage { seed: Addr, message: Claims },
    /// A quorum of seeds has accepted this peer.
    Registered,

    // The store.
    /// The initial sync may have progressed.
    CheckInitialSync,
    /// The replica of a peer without seeds may have caught up.
    CheckCaughtUp,
    /// Request the context of the replica at `peer`.
    AskReplica { peer: Addr, number: u64 },
    /// A replica has sent its context, or has failed to answer (`None`).
    ReplicaAnswered { peer: Addr, context: Option<VersionVector> },
    /// A neighbour has data that this replica lacks.
    SyncStore(Conn),
    /// Requests to the store need not wait any longer.
    ServeStore,

    /// This peer has left, and may stop.
    Stop,
}

/// The reply to a neighbour that has sent its records.
#[derive(Clone, Debug)]
pub(super) enum AwaitedReply {
    /// No reply is needed.
    Nothing,
    /// Reply with the full member list.
    SendList,
    /// The neighbour sent the context of its store, which may have data to fetch.
    Fetch { context: VersionVector, caught_up: bool },
}

/// The data that all parts share.
#[derive(Debug)]
pub(super) struct Context {
    pub config: PeerConfig,
    pub rng: SmallRng,
    pub incarnation: Incarnation,
    pub leaving: bool,
    /// Whether a quorum of seeds has accepted this incarnation. Without seeds: whether this peer
    /// belongs to its network.
    pub registered: bool,
    pub seed_quorum: SeedQuorum,
    /// The time of the present turn.
    pub now: Time,
    /// Microseconds by which the wall clock is ahead of the machine's own time, which never goes
    /// back.
    pub ahead: i64,
    /// The effects that the present turn has requested so far.
    pub effects: Vec<Effect<PeerReply, StoreChange>>,
    /// When `ahead` last changed.
    pub clock_set: Time,
    pub signing: Signing,
    /// The list of members. Only `quorum_view` and `seedless` change it.
    pub members: Registry,
    pub previous_identities: PreviousIdentities,
    pub connections: Connections,
    /// The links of the overlay that are up. Only `overlay` opens and closes them.
    pub neighbours: BTreeMap<Addr, Neighbour>,
    pub timers: Timers<Timer>,
    /// Peers whose wall clocks differ from this one's.
    pub clocks: Clocks,
    /// Suppresses log lines that would only repeat an earlier one.
    pub repeats: LogDedup,
    unknown_peer_lines: RateLimit,
    events: Vec<PeerEvent>,
}

impl Context {
    pub fn new(config: PeerConfig, rng: SmallRng) -> Self {
        Self {
            config,
            rng,
            incarnation: 0,
            leaving: false,
            registered: false,
            seed_quorum: SeedQuorum::Since(Time::default()),
            now: Time::default(),
            ahead: 0,
            effects: Vec::new(),
            clock_set: Time::default(),
            signing: None,
            members: Registry::new(),
            previous_identities: PreviousIdentities::default(),
            connections: Connections::default(),
            neighbours: BTreeMap::new(),
            timers: Timers::default(),
            clocks: Clocks::default(),
            repeats: LogDedup::default(),
            unknown_peer_lines: RateLimit::default(),
            events: Vec::new(),
        }
    }

    /// The present turn, to send messages, log events and request other effects.
    pub fn turn(&mut self) -> PeerTurn<'_> {
        PeerTurn { now: self.now, ahead: self.ahead, effects: &mut self.effects }
    }

    /// The present turn, and the clocks that differ from this peer's.
    pub fn clocks(&mut self) -> (PeerTurn<'_>, &mut Clocks) {
        let turn = PeerTurn { now: self.now, ahead: self.ahead, effects: &mut self.effects };
        (turn, &mut self.clocks)
    }

    /// The wall clock. It goes back when it is set back, so no timer uses it.
    pub fn wall(&self) -> Time {
        self.now.shifted(self.ahead)
    }

    /// Reports an event to the other parts. They handle it once the caller has returned.
    pub fn report(&mut self, event: PeerEvent) {
        self.events.push(event);
    }

    /// Takes the events that have been reported since the last call.
    pub fn take_events(&mut self) -> Vec<PeerEvent> {
        std::mem::take(&mut self.events)
    }

    pub fn me(&self) -> Addr {
        self.config.me
    }

    pub fn authority(&self) -> Authority {
        match self.config.membership {
            Membership::Voted => Authority::Seeds,
            Membership::Open(_) => Authority::Peers,
            Membership::Fixed(_) => Authority::Nobody,
        }
    }

    /// Whether links are chosen at random, as they are by default. The other overlays are for
    /// benchmarks that minimise the number of messages.
    pub fn is_scale_free(&self) -> bool {
        self.config.topology.overlay == Overlay::ScaleFree
    }

    /// Whether the network is so large that only a few peers report a death.
    pub fn is_large(&self) -> bool {
        self.members.size() > SMALL_NETWORK
    }

    /// Number of seeds that make a quorum.
    pub fn quorum(&self) -> usize {
        self.config.network.quorum()
    }

    /// Raises this peer's incarnation above `known`.
    pub fn exceed(&mut self, known: Incarnation) {
        self.incarnation = self.incarnation.max(known.saturating_add(1));
    }

    /// Opens a connection. Returns its number.
    pub fn dial(&mut self, to: Addr, purpose: Purpose, dial: Dial) -> Conn {
        self.dial_within(to, purpose, dial, self.config.detection.probe_timeout)
    }

    /// Opens a connection, which has to be answered within the given time.
    pub fn dial_within(
        &mut self,
        to: Addr,
        purpose: Purpose,
        dial: Dial,
        within: Duration,
    ) -> Conn {
        let conn = self.connections.dial(dial);
        let hello = self.hello(purpose);
        self.turn().open(conn, to, hello, within);
        conn
    }

    fn hello(&self, purpose: Purpose) -> Hello {
        self.config.network.hello(Role::Peer, self.config.me, self.incarnation, purpose)
    }

    /// Opens a link to a particular peer, unless there is one or it is being opened.
    pub fn call(&mut self, peer: Addr) {
        let dial = Dial::Link(peer);
        if !self.neighbours.contains_key(&peer) && !self.connections.is_dialling(dial) {
            self.dial(peer, Purpose::Link, dial);
        }
    }

    /// Notes that a message arrived from a neighbour.
    pub fn heard(&mut self, peer: &Addr) {
        if let Some(neighbour) = self.neighbours.get_mut(peer) {
            neighbour.heard = self.now;
            if neighbour.avoided_until <= self.now && std::mem::take(&mut neighbour.is_hanging) {
                self.report(PeerEvent::PlaceChanged);
            }
        }
    }

    /// Notes that a neighbour has stalled. It is not chosen as the gossip parent until it sends a
    /// message after the time `avoided`.
    pub fn hangs(&mut self, conn: Conn, avoided: Duration) {
        let of_link = self.neighbours.iter_mut().find(|(_, neighbour)| neighbour.conn == conn);
        if let Some((_, neighbour)) = of_link {
            (neighbour.is_hanging, neighbour.avoided_until) = (true, self.now + avoided);
            self.report(PeerEvent::PlaceChanged);
            self.report(PeerEvent::FillLinks);
        }
    }

    /// The connections with all neighbours.
    pub fn links(&self) -> Vec<Conn> {
        self.neighbours.values().map(|neighbour| neighbour.conn).collect()
    }

    /// Whether `peer` is a member or a neighbour. A neighbour counts because its member record may
    /// not have arrived yet.
    pub fn has_peer(&self, peer: &Addr) -> bool {
        self.members.alive(peer).is_some() || self.neighbours.contains_key(peer)
    }

    /// The oldest neighbour, if it is older than this peer.
    pub fn oldest_neighbour(&self) -> Option<(Addr, Conn)> {
        let all = self.neighbours.iter();
        let oldest = all.map(|(peer, n)| (seniority(&self.members, peer), n.conn)).min()?;
        (oldest.0 < seniority(&self.members, &self.me())).then_some((oldest.0.1, oldest.1))
    }

    /// Number of older neighbours that hang.
    pub fn older_hanging(&self) -> usize {
        let hanging = self.neighbours.iter().filter(|(_, neighbour)| neighbour.is_hanging);
        let mine = seniority(&self.members, &self.me());
        hanging.filter(|(peer, _)| seniority(&self.members, peer) < mine).count()
    }

    /// Adds a session with a single purpose. Its connection is closed after [`MAX_SHORT_SESSION`]
    /// at the latest.
    pub fn insert_short(&mut self, conn: Conn, session: Session) {
        self.connections.insert(conn, session);
        self.timers.set_if_unset(Timer::CloseOverdue, self.now + MAX_SHORT_SESSION);
    }

    /// Adds ±25% jitter, so that peers that started together do not act in lockstep.
    pub fn jitter(&mut self, around: Duration) -> Duration {
        around.mul_f64(self.rng.random_range(0.75..1.25))
    }

    /// The delay until periodic work runs next. Adds up to `EARLY_SHARE` of jitter, which
    /// `fire_with_pings` may take off again. Hub and full overlays do not coalesce timers, and use
    /// plain `jitter`.
    pub fn pause(&mut self, interval: Duration) -> Duration {
        if !self.is_scale_free() {
            return self.jitter(interval);
        }
        interval.mul_f64(self.rng.random_range(1.0..1.0 + EARLY_SHARE))
    }

    /// Fires a timer with the present round of pings, if it is due soon.
    pub fn fire_with_pings(&mut self, timer: &Timer, interval: Duration) {
        self.timers.hurry(timer, self.now, self.now + interval.mul_f64(EARLY_SHARE));
    }

    /// Sets the start of the ping rounds to a random time in the first interval. So the work of
    /// each round is spread over the interval even if thousands of peers have started together.
    pub fn start_pings(&mut self) {
        let interval = self.config.detection.ping_interval;
        let first = if self.is_scale_free() {
            interval.mul_f64(self.rng.random())
        } else {
            self.jitter(interval)
        };
        self.timers.set(Timer::Ping, self.now + first);
    }

    /// Picks another member uniformly at random, among those for which `fits` holds.
    pub fn draw_member(&mut self, fits: impl Fn(&Self, &Addr) -> bool) -> Option<Addr> {
        let me = self.me();
        let fits = |cx: &Self, peer: &Addr| *peer != me && fits(cx, peer);
        // In a large network nearly every member fits, so a few draws find one without a search.
        for _ in 0..MEMBER_DRAWS {
            let place = self.rng.random_range(0..self.members.len().max(1));
            let (drawn, record) = self.members.nth(place)?;
            if record.status == Status::Alive && fits(self, drawn) {
                return Some(*drawn);
            }
        }
        let members = self.members.members().map(|(peer, _)| *peer);
        let fitting: Vec<Addr> = members.filter(|peer| fits(self, peer)).collect();
        fitting.choose(&mut self.rng).copied()
    }

    /// Whether a line about `peer` may be logged above debug level. Lines about non-members are
    /// rate-limited, because those peers can connect any number of times.
    pub fn is_logged(&mut self, peer: &Addr) -> bool {
        self.members.get(peer).is_some()
            || self.unknown_peer_lines.allows(self.now, UNKNOWN_PEER_LINES_A_MINUTE)
    }

    /// Logs the reason for a failure, with the peer concerned under `key`. A line that would only
    /// repeat the last one is logged at debug level.
    pub fn log_reason(
        &mut self,
        severity: Severity,
        (what, key, peer): (&'static str, &'static str, Addr),
        reason: String,
    ) {
        let is_new = self.repeats.should_log(self.now, what, peer, &reason);
        let severity = if is_new { severity } else { Severity::Debug };
        self.turn().note(severity, what, vec![(key, peer.to_string()), ("reason", reason)]);
    }

    /// The present turn, and the data about members that gossip needs.
    pub fn census(&mut self) -> (PeerTurn<'_>, MemberCensus<'_>) {
        let turn = PeerTurn { now: self.now, ahead: self.ahead, effects: &mut self.effects };
        let census = MemberCensus {
            members: &self.members,
            previous: &self.previous_identities,
            any_incarnation: !self.config.network.has_seeds(),
        };
        (turn, census)
    }
}

/// Sort key for join order: a smaller key means an older peer. A peer that is not a member counts
/// as the youngest.
pub(super) fn seniority(members: &Registry, peer: &Addr) -> (u64, Addr) {
    (members.alive(peer).map_or(u64::MAX, |record| record.at), *peer)
}

/// Counts the members that joined before `me`, up to `most`, without sorting the list.
pub(super) fn older(members: &Registry, me: &Addr, most: usize) -> usize {
    let mine = seniority(members, me);
    members.members().filter(|(peer, record)| (record.at, **peer) < mine).take(most).count()
}

/// Whether a reported incarnation is plausible. One far in the future is not.
pub(super) fn is_believable(incarnation: Incarnation, now: Time) -> bool {
    incarnation < now.millis().saturating_add(MAX_AHEAD_MILLIS)
}

/// Whether this peer may raise its incarnation above a reported one. Not if the reported one is far
/// in the future, since other peers would then refuse this peer.
pub(super) fn may_exceed(incarnation: Incarnation, now: Time) -> bool {
    incarnation < now.millis().saturating_add(MAX_RISE_MILLIS)
}

/// Returns up to `many` distinct indices below `len`, in random order.
pub(super) fn sample(rng: &mut SmallRng, len: usize, many: usize) -> Vec<usize> {
    index::sample(rng, len, many.min(len)).into_vec()
}

/// Earlier identities of members. A peer that loses its disk comes back at its address with a new
/// identity, while messages with the old signature are still on their way.
#[derive(Debug, Default)]
pub(super) struct PreviousIdentities(VecDeque<(Time, Addr, Incarnation, Identity)>);

impl PreviousIdentities {
    /// Adds the identity that a member had up to an incarnation. It is kept for as long as a
    /// message can be on its way.
    pub fn add(&mut self, now: Time, (peer, last, identity): (Addr, Incarnation, Identity)) {
        self.0.push_back((now, peer, last, identity));
        let is_over = |(at, ..): &(Time, Addr, Incarnation, Identity)| now.since(*at) > MAX_AGE;
        while self.0.len() > MAX_PREVIOUS_IDENTITIES || self.0.front().is_some_and(is_over) {
            self.0.pop_front();
        }
    }

    /// Returns the identities that a member may have had in that incarnation, latest first.
    pub fn of(&self, peer: &Addr, incarnation: Incarnation) -> impl Iterator<Item = Identity> {
        let had = move |(_, of, last, identity): &(Time, Addr, Incarnation, Identity)| {
            (of == peer && incarnation <= *last).then_some(*identity)
        };
        self.0.iter().rev().filter_map(had)
    }
}

/// The incarnations and identities of members, for the checks of gossip.
pub(super) struct MemberCensus<'a> {
    members: &'a Registry,
    previous: &'a PreviousIdentities,
    /// Without seeds there is no record of earlier incarnations, so any is accepted.
    any_incarnation: bool,
}

impl MemberCensus<'_> {
    fn record(&self, peer: &Addr) -> Option<&Record> {
        self.members.get(peer)
    }
}

impl KnownMembers for MemberCensus<'_> {
    fn is_member(&self, peer: &Addr, incarnation: Incarnation) -> bool {
        let is_known = |record: &Record| self.any_incarnation || incarnation <= record.incarnation;
        self.record(peer).is_some_and(is_known)
    }

    fn identities(&self, peer: &Addr, incarnation: Incarnation) -> Vec<Identity> {
        // Include the recorded identity for any incarnation, since the member may have restarted
        // after its record was made.
        let known = self.record(peer).and_then(|record| record.identity);
        known.into_iter().chain(self.previous.of(peer, incarnation)).collect()
    }

    fn may_be_new_life(&self, peer: &Addr, incarnation: Incarnation) -> bool {
        self.record(peer).is_none_or(|record| incarnation > record.incarnation)
    }

    fn is_former_life(&self, peer: &Addr, incarnation: Incarnation) -> bool {
        self.record(peer).is_some_and(|record| incarnation < record.incarnation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_previous_identity_is_known_for_earlier_incarnations_and_for_an_hour() {
        let addr = |port| Addr::from(([127, 0, 0, 1], port));
        let (start, id) = (Time::from_millis(1), |byte| Identity([byte; 32]));
        let mut previous = PreviousIdentities::default();
        previous.add(start, (addr(1), 5, id(1)));
        previous.add(start, (addr(1), 9, id(2)));
        previous.add(start, (addr(2), 7, id(3)));
        let of = |all: &PreviousIdentities, port, incarnation| {
            all.of(&addr(port), incarnation).collect::<Vec<_>>()
        };
        assert_eq!(of(&previous, 1, 5), [id(2), id(1)]);
        assert_eq!(of(&previous, 1, 6), [id(2)]);
        assert!(of(&previous, 1, 10).is_empty() && of(&previous, 3, 1).is_empty());
        previous.add(start + MAX_AGE * 2, (addr(3), 1, id(4)));
        assert!(of(&previous, 1, 5).is_empty());
        (0..2_000).for_each(|life| previous.add(start + MAX_AGE * 2, (addr(4), life, id(5))));
        assert_eq!(previous.0.len(), MAX_PREVIOUS_IDENTITIES);
    }
}
