//! The [`Context`] with which every part of a peer works: the present turn, the queue of events,
//! the log, and the state that many parts read.
//!
//! Each piece of that state has one owner, and only the owner's folder can change it. `membership`
//! owns the settings, this peer's own state, its lineage and the members. `overlay` owns the
//! neighbours.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, index};

use super::connections::{Connections, Dial};
use super::event::PeerEvent;
use super::membership::lineage::Lineage;
use super::membership::member_list::{MemberList, MemberLookup};
use super::membership::own_state::{OwnState, Settings};
use super::overlay::neighbours::Neighbours;
use super::own_delay::OwnDelay;
use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::base::bound::Bound;
use crate::proto::base::time::Time;
use crate::proto::kv::request::StoreChange;
use crate::proto::machine::clock_skew::Clocks;
use crate::proto::machine::commands::ToHost;
use crate::proto::machine::config::{Membership, Overlay, PeerConfig};
use crate::proto::machine::event::Severity;
use crate::proto::machine::interface::{DialLimits, Effect};
use crate::proto::machine::log_dedup::{LogDedup, RateLimit};
use crate::proto::machine::slow_members::SlowMembers;
use crate::proto::machine::time_limits::TimeLimits;
use crate::proto::machine::turn::PeerTurn;
use crate::proto::machine::{Conn, OpenError, Remote};
use crate::proto::membership::registry::{
    MAX_AHEAD_MILLIS, MAX_RISE_MILLIS, Record, Registry, Seniority, Status,
};
use crate::proto::message::{Envelope, Hello, Purpose, Refusal, Refused, Role};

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

/// The data with which every part works.
#[derive(Debug)]
pub(super) struct Context {
    pub config: Settings,
    pub own: OwnState,
    pub members: MemberList,
    pub lineage: Lineage,
    pub neighbours: Neighbours,
    pub connections: Connections,
    pub limits: TimeLimits,
    pub own_delay: OwnDelay,
    pub slow_members: SlowMembers,
    /// True until the replica is synced for the first time.
    pub is_starting: bool,
    /// Whether this peer's own disk takes no writes, as it has last reported to its neighbours.
    pub is_blocked: bool,
    /// Without seeds: the incarnations that have certainly ended, because their addresses have
    /// refused a connection.
    ended: BTreeMap<Addr, Incarnation>,
    pub rng: SmallRng,
    /// The time of the present turn.
    now: Time,
    /// Microseconds by which the wall clock is ahead of the machine's own time, which never goes
    /// back.
    ahead: i64,
    /// The effects that the present turn has requested so far.
    effects: Vec<Effect<ToHost, StoreChange>>,
    /// The events that wait for delivery, as a stack.
    events: Vec<PeerEvent>,
    /// Number of events at the bottom of the stack that are in the order of delivery already.
    ordered: usize,
    clocks: Clocks,
    repeats: LogDedup,
    unknown_peer_lines: RateLimit,
}

impl Context {
    /// The context of a peer that has not started: it has no members, neighbours or connections.
    pub(crate) fn new(config: PeerConfig, rng: SmallRng) -> Self {
        Self {
            limits: TimeLimits::new(config.detection.probe_timeout),
            own_delay: OwnDelay::default(),
            slow_members: SlowMembers::default(),
            is_starting: true,
            is_blocked: false,
            ended: BTreeMap::new(),
            config: Settings::new(config),
            own: OwnState::default(),
            members: MemberList::default(),
            lineage: Lineage::default(),
            neighbours: Neighbours::default(),
            connections: Connections::default(),
            rng,
            now: Time::default(),
            ahead: 0,
            effects: Vec::new(),
            events: Vec::new(),
            ordered: 0,
            clocks: Clocks::default(),
            repeats: LogDedup::default(),
            unknown_peer_lines: RateLimit::default(),
        }
    }

    /// Begins a turn, and borrows the host's list of effects until [`end_turn`](Self::end_turn).
    pub(crate) fn begin_turn(&mut self, now: Time, effects: &mut Vec<Effect<ToHost, StoreChange>>) {
        self.now = now;
        std::mem::swap(&mut self.effects, effects);
    }

    pub(crate) fn end_turn(&mut self, effects: &mut Vec<Effect<ToHost, StoreChange>>) {
        std::mem::swap(&mut self.effects, effects);
    }

    #[cfg(test)]
    pub(crate) fn set_now(&mut self, now: Time) {
        self.now = now;
    }

    /// Sets the offset of the wall clock. Returns by how many microseconds it has moved.
    pub(crate) fn set_clock(&mut self, ahead: i64) -> i64 {
        let by = ahead.saturating_sub(self.ahead);
        self.ahead = ahead;
        self.clocks.own_clock_set(by / 1_000);
        by
    }

    pub(crate) fn now(&self) -> Time {
        self.now
    }

    /// Microseconds by which the wall clock is ahead of [`now`](Self::now).
    pub(crate) fn ahead(&self) -> i64 {
        self.ahead
    }

    /// The wall clock. It goes back when it is set back, so no timer uses it.
    pub(crate) fn wall(&self) -> Time {
        self.now.shifted(self.ahead)
    }

    /// The present turn, to send messages, log events and request other effects.
    pub(crate) fn turn(&mut self) -> PeerTurn<'_> {
        PeerTurn { now: self.now, ahead: self.ahead, effects: &mut self.effects }
    }

    /// The present turn, and the source of random numbers.
    pub(crate) fn turn_with_rng(&mut self) -> (PeerTurn<'_>, &mut SmallRng) {
        let turn = PeerTurn { now: self.now, ahead: self.ahead, effects: &mut self.effects };
        (turn, &mut self.rng)
    }

    /// The present turn, and the clocks that differ from this peer's.
    pub(crate) fn turn_with_clocks(&mut self) -> (PeerTurn<'_>, &mut Clocks) {
        let turn = PeerTurn { now: self.now, ahead: self.ahead, effects: &mut self.effects };
        (turn, &mut self.clocks)
    }

    pub(crate) fn clocks(&self) -> &Clocks {
        &self.clocks
    }

    /// Reports a fact to the other parts. They get it once the caller has returned.
    pub(crate) fn report(&mut self, event: PeerEvent) {
        self.events.push(event);
    }

    /// Takes the next event, depth-first: the events that a handler reports come before all that
    /// waited already, in the order of their reports.
    pub(crate) fn next_event(&mut self) -> Option<PeerEvent> {
        // The new events lie on top of the stack, and the first of them has to be taken first.
        self.events.get_mut(self.ordered..)?.reverse();

        let event = self.events.pop();
        self.ordered = self.events.len();
        event
    }

    pub(crate) fn me(&self) -> Addr {
        self.config.me
    }

    /// Whether seeds decide about membership.
    pub(crate) fn seeds_decide(&self) -> bool {
        matches!(self.config.membership, Membership::Voted)
    }

    /// Whether the peers decide about membership. With a fixed list of members, neither do.
    pub(crate) fn peers_decide(&self) -> bool {
        matches!(self.config.membership, Membership::Open(_))
    }

    /// Whether links are chosen at random, as they are by default. The other overlays are for
    /// benchmarks that minimise the number of messages.
    pub(crate) fn is_scale_free(&self) -> bool {
        self.config.topology.overlay == Overlay::ScaleFree
    }

    /// Whether the network is so large that only a few peers report a death.
    pub(crate) fn is_large(&self) -> bool {
        Bound::SmallNetwork.is_exceeded(self.members.size(), SMALL_NETWORK)
    }

    /// Number of seeds that make a quorum.
    pub(crate) fn quorum(&self) -> usize {
        self.config.network.quorum()
    }

    /// The extra time that a request to a quorum of seeds gets for their distance. It is the
    /// allowance of the farthest seed in the nearest quorum.
    pub(crate) fn quorum_allowance(&self) -> Duration {
        let seeds = self.config.network.seeds().iter();
        let mut allowances: Vec<Duration> = seeds.map(|seed| self.limits.allowance(seed)).collect();
        allowances.sort();
        allowances.get(self.quorum().saturating_sub(1)).copied().unwrap_or_default()
    }

    /// The time in which a process that runs answers a probe.
    pub(crate) fn probe_time(&self, to: &Addr) -> Duration {
        self.config.detection.probe_timeout + self.limits.allowance(to)
    }

    /// Opens a connection, with a time limit that follows the link. Returns its number.
    pub(crate) fn dial(&mut self, to: Addr, purpose: Purpose, dial: Dial) -> Conn {
        // A probe of a name only finds an address, so any network may answer it. But once a member
        // has answered at an alias, only this network may, because the alias may pass to another.
        let joins = matches!(dial, Dial::Name(_)) && !self.lineage.has_met(&to);
        let hello = self.hello(to, purpose, joins);
        self.open_measured(to, hello, dial)
    }

    /// Opens a connection whose handshake also measures the distance to `to`.
    fn open_measured(&mut self, to: Addr, hello: Hello, dial: Dial) -> Conn {
        let conn = self.open(to, hello, dial, self.limits.of_dial(self.now, &to));
        self.limits.begin_dial(self.now, conn, to);
        conn
    }

    /// Opens a connection, which has to be answered within the given time.
    pub(crate) fn dial_within(
        &mut self,
        to: Addr,
        purpose: Purpose,
        dial: Dial,
        within: Duration,
    ) -> Conn {
        let hello = self.hello(to, purpose, false);
        self.open(to, hello, dial, within)
    }

    fn open(&mut self, to: Addr, hello: Hello, dial: Dial, within: Duration) -> Conn {
        let conn = self.connections.dial(dial);
        let patience = self.patience(dial);
        let redials = self.expects_process_at(&to);
        self.turn().open(conn, to, hello, DialLimits { within, patience, redials });
        conn
    }

    /// Whether a process of this network should run at an address. A connection that is closed
    /// there without an answer is worth a further attempt, because that process may be overloaded
    /// or dying.
    ///
    /// Without seeds, a peer also keeps dialling former members and absent contacts. Any program
    /// may have their ports by now, and it must get no more connections than a closed port would.
    fn expects_process_at(&self, to: &Addr) -> bool {
        !self.peers_decide() || self.members.alive(to).is_some_and(|record| record.incarnation > 0)
    }

    /// How long a dial waits for a process that is only busy. The dials of a start wait, because a
    /// fleet that starts makes its machines busy. The others have to find out soon whether a
    /// process hangs.
    fn patience(&self, dial: Dial) -> Duration {
        let is_patient = match dial {
            Dial::Seed(_) if self.is_starting => return self.limits.queue_patience(),
            Dial::Seed(_) => true,
            // Other overlays dial one member after the other. Without seeds, the dials show which
            // peers may have the data.
            Dial::Link(_) => self.is_starting && self.seeds_decide() && self.is_scale_free(),
            Dial::Question { .. } => self.is_starting,
            _ => false,
        };
        if is_patient { self.limits.patience() } else { Duration::ZERO }
    }

    /// The hello for `to`. With `joins`, a peer of another network without seeds accepts it too.
    fn hello(&self, to: Addr, purpose: Purpose, joins: bool) -> Hello {
        let hello =
            self.config.network.hello(Role::Peer, self.config.me, self.own.incarnation(), purpose);
        let introduction = self.peers_decide().then(|| self.lineage.introduction(to, joins));
        Hello { introduction, ..hello }
    }

    /// Opens a link to a particular peer, unless there is one or it is being opened.
    pub(crate) fn link_to(&mut self, peer: Addr) {
        self.open_link(peer, false);
    }

    /// As [`link_to`](Self::link_to), but the peer accepts the link even if it belongs to another
    /// network.
    pub(crate) fn link_to_join(&mut self, peer: Addr) {
        self.open_link(peer, true);
    }

    fn open_link(&mut self, peer: Addr, joins: bool) {
        let dial = Dial::Link(peer);
        if !self.neighbours.contains_key(&peer) && !self.connections.is_dialling(dial) {
            let hello = self.hello(peer, Purpose::Link, joins);
            self.open_measured(peer, hello, dial);
        }
    }

    /// The connections with all neighbours.
    pub(crate) fn links(&self) -> Vec<Conn> {
        self.neighbours.values().map(|neighbour| neighbour.conn).collect()
    }

    /// Whether a member has lately reported that it lags, or has a slow disk.
    pub(crate) fn is_slow(&self, peer: &Addr) -> bool {
        self.slow_members.of(self.now, peer).is_slow()
    }

    /// Whether this peer cannot even keep up with the data of its neighbours. A further sender
    /// would only bring it all again.
    pub(crate) fn is_behind_neighbours(&self) -> bool {
        self.lags_alone() && !self.neighbours.is_empty()
    }

    /// Whether this peer lags, and most others do not. Otherwise the cause is the load, or a member
    /// that holds data up.
    pub(crate) fn lags_alone(&self) -> bool {
        self.lags(&self.me()) && !self.slow_members.do_most_lag(self.now, self.members.size())
    }

    /// Notes that no process listens at the address of a member.
    pub(crate) fn mark_ended(&mut self, peer: Addr) {
        let Some(record) = self.members.get(&peer) else { return };
        if self.ended.insert(peer, record.incarnation).is_none() {
            self.ended.retain(|peer, _| self.members.get(peer).is_some());
        }
    }

    /// Whether a peer with this record may still run, for example beyond a partition. With seeds,
    /// their vote decides. Without seeds, two peers that are cut off together declare all others
    /// dead, so only a refused connection proves a death.
    pub(crate) fn may_run(&self, peer: &Addr, record: &Record) -> bool {
        match record.status {
            Status::Alive => true,
            Status::Left => false,
            Status::Dead => {
                self.peers_decide() && self.ended.get(peer) != Some(&record.incarnation)
            }
        }
    }

    /// Whether a member has reported that it is behind the others.
    pub(crate) fn lags(&self, peer: &Addr) -> bool {
        !self.slow_members.of(self.now, peer).lag.is_zero()
    }

    /// Passes a message to all neighbours that understand it, except the one `from` which it has
    /// come.
    pub(crate) fn flood(&mut self, from: Option<Conn>, message: Envelope) {
        let mut links = self.links();
        links.retain(|conn| Some(*conn) != from);
        self.send_if_understood(links, message);
    }

    /// Sends a message over those connections whose protocol version has it.
    pub(crate) fn send_if_understood(&mut self, mut conns: Vec<Conn>, message: Envelope) {
        conns.retain(|conn| self.connections.version(*conn) >= message.since());
        self.turn().send_many(conns, message);
    }

    /// Whether `peer` is a member or a neighbour. A neighbour counts because its member record may
    /// not have arrived yet.
    pub(crate) fn has_peer(&self, peer: &Addr) -> bool {
        self.members.alive(peer).is_some() || self.neighbours.contains_key(peer)
    }

    /// The incarnation in which a member or neighbour runs.
    pub(crate) fn incarnation_of(&self, peer: &Addr) -> Option<Incarnation> {
        let listed = self.members.alive(peer).map(|record| record.incarnation);
        listed.max(self.neighbours.get(peer).map(|neighbour| neighbour.incarnation))
    }

    /// Whether a member has been seen to run. Without seeds, an operator may name one before that.
    pub(crate) fn has_seen(&self, peer: &Addr) -> bool {
        let incarnation = self.members.get(peer).map_or(0, |record| record.incarnation);
        incarnation > 0 && !self.lineage.is_invited(peer)
    }

    /// Whether a failed dial is no evidence that a member has died.
    pub(crate) fn proves_nothing(&self, peer: &Addr, error: &OpenError) -> bool {
        if error.proves_nothing() {
            return true;
        }
        let OpenError::Refused(Refusal { reason, .. }) = error else { return false };

        // A member that has run with this peer's settings is gone if its address has other settings
        // now. But the fault may be this peer's, if it has never seen that member.
        let do_settings_differ = reason.is_of_a_stranger() || reason.needs_operator();
        if do_settings_differ && !self.has_seen(peer) {
            return true;
        }

        // This peer's list of seeds may also be the wrong one, if no seed has confirmed its CONFIG.
        let network = &self.config.network;
        let is_unconfirmed = network.has_seeds() && network.is_assumed();
        *reason == Refused::SeedList && is_unconfirmed
    }

    /// The oldest neighbour, if it is older than this peer.
    pub(crate) fn oldest_neighbour(&self) -> Option<Remote> {
        let (peer, link) =
            self.neighbours.iter().min_by_key(|(peer, _)| seniority(&self.members, peer))?;
        let is_older = seniority(&self.members, peer) < seniority(&self.members, &self.me());
        is_older.then_some(Remote { conn: link.conn, addr: *peer })
    }

    /// Number of older neighbours that hang.
    pub(crate) fn older_hanging(&self) -> usize {
        let hanging = self.neighbours.iter().filter(|(_, neighbour)| neighbour.is_hanging);
        let mine = seniority(&self.members, &self.me());
        hanging.filter(|(peer, _)| seniority(&self.members, peer) < mine).count()
    }

    /// Adds ±25% jitter, so that peers that started together do not act in lockstep.
    pub(crate) fn jitter(&mut self, around: Duration) -> Duration {
        around.mul_f64(self.rng.random_range(0.75..1.25))
    }

    /// The delay until periodic work runs next. Adds up to `EARLY_SHARE` of jitter, which
    /// `early_deadline` may take off again. Hub and full overlays do not coalesce timers, and use
    /// plain `jitter`.
    pub(crate) fn pause(&mut self, interval: Duration) -> Duration {
        if !self.is_scale_free() {
            return self.jitter(interval);
        }
        interval.mul_f64(self.rng.random_range(1.0..1.0 + EARLY_SHARE))
    }

    /// The latest deadline at which periodic work runs with the present round of pings.
    pub(crate) fn early_deadline(&self, interval: Duration) -> Time {
        self.now + interval.mul_f64(EARLY_SHARE)
    }

    /// Picks another member uniformly at random, among those for which `fits` holds.
    pub(crate) fn draw_member(&mut self, fits: impl Fn(&Self, &Addr) -> bool) -> Option<Addr> {
        let me = self.me();
        let fits = |cx: &Self, peer: &Addr| *peer != me && fits(cx, peer);

        // In a large network nearly every member fits, so a few draws find one without a search.
        for _ in 0..MEMBER_DRAWS {
            let index = self.rng.random_range(0..self.members.len().max(1));
            let (drawn, record) = self.members.nth(index)?;
            if record.status == Status::Alive && fits(self, drawn) {
                return Some(*drawn);
            }
        }

        // Few members fit, so choose among all of them.
        let members = self.members.members().map(|(peer, _)| *peer);
        let fitting: Vec<Addr> = members.filter(|peer| fits(self, peer)).collect();
        fitting.choose(&mut self.rng).copied()
    }

    /// Counts a line about `peer`. Returns whether it may be logged above debug level. Lines about
    /// non-members are rate-limited, because those peers can connect any number of times.
    pub(crate) fn allow_line_about(&mut self, peer: &Addr) -> bool {
        self.members.get(peer).is_some()
            || self.unknown_peer_lines.allows(self.now, UNKNOWN_PEER_LINES_A_MINUTE)
    }

    /// Whether a line about `peer` differs from the last one of this event, or that one is a minute
    /// old.
    pub(crate) fn is_new_line(&mut self, what: &'static str, peer: Addr, words: &str) -> bool {
        self.repeats.should_log(self.now, what, peer, words)
    }

    /// Logs a warning about this peer itself, at most once a minute.
    pub(crate) fn warn_once(&mut self, what: &'static str, keys: Vec<(&'static str, String)>) {
        if self.is_new_line(what, self.config.me, "") {
            self.turn().note(Severity::Warn, what, keys);
        }
    }

    /// Logs the reason for a failure, with the peer concerned under `key`. A line that would only
    /// repeat the last one is logged at debug level.
    pub(crate) fn log_reason(
        &mut self,
        severity: Severity,
        what: &'static str,
        key: &'static str,
        peer: Addr,
        reason: String,
    ) {
        let is_new = self.is_new_line(what, peer, &reason);
        let severity = if is_new { severity } else { Severity::Debug };
        self.turn().note(severity, what, vec![(key, peer.to_string()), ("reason", reason)]);
    }

    /// The present turn, and the data about members that gossip needs.
    pub(crate) fn turn_with_members(&mut self) -> (PeerTurn<'_>, MemberLookup<'_>) {
        let turn = PeerTurn { now: self.now, ahead: self.ahead, effects: &mut self.effects };
        let members = self.members.lookup(!self.config.network.has_seeds());
        (turn, members)
    }
}

/// The place of `peer` in the join order: a smaller value means an older peer. A peer that is not a
/// member counts as the youngest.
pub(super) fn seniority(members: &Registry, peer: &Addr) -> Seniority {
    let joined = members.alive(peer).map_or(u64::MAX, |record| record.at);
    Seniority { joined, peer: *peer }
}

/// Counts the members that joined before `me`, up to `most`, without sorting the list.
pub(super) fn older(members: &Registry, me: &Addr, most: usize) -> usize {
    let mine = seniority(members, me);
    let all = members.members().map(|(peer, record)| Seniority { joined: record.at, peer: *peer });
    all.filter(|other| *other < mine).take(most).count()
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

/// Returns up to `count` distinct indices below `len`, in random order.
pub(super) fn sample(rng: &mut SmallRng, len: usize, count: usize) -> Vec<usize> {
    index::sample(rng, len, count.min(len)).into_vec()
}
