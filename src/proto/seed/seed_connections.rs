//! A seed's connections, and the state that each other seed last reported.
//!
//! Each seed dials every other one. So two seeds have two connections between them, and a message
//! travels over the one that its receiver has opened. A seed accepts the messages of another seed
//! only over a connection that it has opened itself, to an address in its seed list. If a process
//! connects and claims to be a seed, this seed sends messages to it, but ignores what it sends. So
//! a stranger cannot vote, although seeds have no keys over plain links.
//!
//! Candidates are processes that may become seeds soon. They are sent the same messages as seeds,
//! but have no vote.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::electorate::Electorate;
use crate::proto::base::address::Addr;
use crate::proto::base::identity::Identity;
use crate::proto::base::ignored_in_eq::IgnoredInEq;
use crate::proto::base::time::{Backoff, Time};
use crate::proto::base::timers::Timers;
use crate::proto::machine::event::Severity;
use crate::proto::machine::interface::DialLimits;
use crate::proto::machine::network::Network;
use crate::proto::machine::time_limits::TimeLimits;
use crate::proto::machine::turn::SeedTurn;
use crate::proto::machine::{Conn, OpenError, OpenResult, Remote};
use crate::proto::membership::change::BootstrapStage;
use crate::proto::membership::registry::Registry;
use crate::proto::message::{Envelope, Message, Purpose, Role};

/// Interval between two comparisons of the registries, which also serve as the seeds' heartbeat.
const COMPARE_INTERVAL: Duration = Duration::from_secs(2);
/// Silence after which a connection with a seed is replaced: the time of three comparisons.
const SEED_SILENCE: Duration = Duration::from_secs(6);
/// Idle timeout for a peer's connection. A peer polls each seed about every ten seconds, so this
/// allows for many missed polls.
const PEER_SILENCE: Duration = Duration::from_secs(180);
/// Initial and maximum backoff for redialling a seed.
const REDIAL: Backoff =
    Backoff { first: Duration::from_millis(100), longest: Duration::from_secs(2) };
/// Maximum number of connections that claim to come from one seed: the real one, an old one that
/// has not ended yet, and a few spare. A further one replaces the newest, so impostors cannot crowd
/// out an established connection.
const MAX_CALLS: usize = 8;
/// Timeout of a walk over another seed's hash tree, after which a new walk may start.
const WALK_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for which an unchanged member list is not sent again over the same connection. The peer has
/// that list already.
const LIST_PAUSE: Duration = Duration::from_millis(300);

/// The purpose of a connection. It decides which messages either end may send.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum SeedSession {
    /// This seed has dialled that seed, and accepts its messages.
    ToSeed(Addr),
    /// A process that claims to be that seed has dialled this one. This seed only sends over the
    /// connection.
    FromSeed(Addr),
    /// A peer has dialled this seed.
    FromPeer(PeerSession),
}

impl SeedSession {
    /// The address that the process at the other end claims.
    pub(crate) fn with(self) -> Addr {
        match self {
            SeedSession::ToSeed(addr) | SeedSession::FromSeed(addr) => addr,
            SeedSession::FromPeer(session) => session.peer,
        }
    }

    /// The time of the last message, if the process at the other end is a member.
    fn last_message_of_member(&self, registry: &Registry) -> Option<Time> {
        match self {
            SeedSession::FromPeer(session) if session.is_member(registry) => {
                Some(session.last_message)
            }
            _ => None,
        }
    }
}

/// A peer that dialled this seed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct PeerSession {
    /// The address that the peer claims.
    pub peer: Addr,
    /// The identity that it has proven, over an encrypted link.
    pub identity: Option<Identity>,
    /// Time of its last message other than a ping.
    pub last_message: Time,
}

impl PeerSession {
    /// Whether the peer is the member at its address, and not another process that claims it.
    pub(crate) fn is_member(&self, registry: &Registry) -> bool {
        registry.alive(&self.peer).is_some_and(|record| record.can_be(self.identity))
    }
}

/// Timers of the connections with other seeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum ConnectionTimer {
    /// Dial the given seed again.
    Redial(Addr),
    /// Compare the registry with those of the other seeds.
    Compare,
}

/// A dial that waits patiently, and so keeps its place in the queue of a busy seed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct QueuedDial {
    conn: Conn,
    /// Time from which a further dial may be made beside this one.
    overdue: Time,
}

/// The connections to open and to close after a change of the other seeds.
struct SeedsReplaced {
    to_dial: Vec<Addr>,
    to_close: Vec<Conn>,
}

/// Another seed, or a candidate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct OtherSeed {
    /// Whether it is in the list in force. Otherwise it is a candidate.
    is_seed: bool,
    /// This seed's first dial to it, while that is under way.
    first_dial: Option<QueuedDial>,
    /// A further dial without patience, while the first one is overdue. A proxy may hold that one
    /// for a seed that is gone.
    further_dial: Option<Conn>,
    /// This seed's open connection to it, over which its messages count.
    conn: Option<Conn>,
    /// The identity that was proved over `conn`.
    identity: Option<Identity>,
    last_message: Time,
    /// Connections from it, or from impostors, each with its identity. Messages to it are sent over
    /// all.
    calls: BTreeMap<Conn, Option<Identity>>,
    /// Number of failed attempts since the last connection, and the last error.
    failures: u32,
    failure: IgnoredInEq<Option<OpenError>>,
    /// The marks that identify its network's founders, as last reported.
    founders: Vec<u64>,
    /// Its bootstrap stage, as last reported over the present connection.
    stage: Option<BootstrapStage>,
    /// The highest bootstrap stage that it reported in a comparison that brought all its records
    /// here.
    compared: Option<BootstrapStage>,
    /// Number of the seed list in force there, as last reported over the present connection.
    list: u64,
    /// When this seed began walking the other seed's hash tree; `None` if no walk is in progress.
    walking: Option<Time>,
    /// The value of `list` when the present comparison began.
    comparing_list: Option<u64>,
    /// The greatest `comparing_list` of all comparisons that have ended.
    compared_list: u64,
    /// The connection over which it has reported that its disk has stopped answering.
    stalled: Option<Conn>,
}

impl OtherSeed {
    /// This seed's dials to it that are under way.
    fn dials(&self) -> impl Iterator<Item = Conn> {
        self.first_dial.map(|dial| dial.conn).into_iter().chain(self.further_dial)
    }

    /// Begins to use a new connection to it. Forgets the failed dials, and the reports over the
    /// last connection.
    fn begin_connection(&mut self, now: Time, conn: Conn, identity: Option<Identity>) {
        self.conn = Some(conn);
        self.identity = identity;
        self.last_message = now;

        self.first_dial = None;
        self.further_dial = None;
        self.failures = 0;
        *self.failure = None;

        self.stage = None;
        self.list = 0;
        self.walking = None;
        self.comparing_list = None;
    }

    /// The other seed's bootstrap stage; `None` without a connection on which to receive its
    /// messages.
    fn reported(&self) -> Option<BootstrapStage> {
        self.conn.and(self.stage)
    }

    /// Whether this seed has a connection on which to send to the other seed.
    fn is_reachable(&self) -> bool {
        !self.calls.is_empty()
    }

    /// Whether messages can arrive in both directions.
    fn is_connected(&self) -> bool {
        self.conn.is_some() && self.is_reachable()
    }
}

/// The bootstrap stage of another seed: fresh, founding or voting.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SeedStage {
    /// The stage last reported; `None` without a connection on which to receive that seed's
    /// messages.
    pub reported: Option<BootstrapStage>,
    /// The highest stage reported in any completed comparison of registries.
    pub compared: Option<BootstrapStage>,
    /// The marks that identify the founders of that seed's network.
    pub founders: Vec<u64>,
}

/// Result of this seed's attempt to open a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum DialResult {
    /// A seed answered. `clock` is its wall clock in Unix milliseconds, or 0 if unknown.
    Seed { seed: Addr, clock: u64 },
    /// A seed could not be reached.
    Failed { seed: Addr, error: OpenError },
    /// The connection is no longer needed.
    Nothing,
}

/// All connections of a seed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct SeedConnections {
    open: BTreeMap<Conn, SeedSession>,
    /// The connections of peers, by the address that each claims.
    of_peers: BTreeSet<(Addr, Conn)>,
    last_conn: Conn,
    /// Time at which the present member list was last sent over each connection.
    list_sent: BTreeMap<Conn, Time>,
    seeds: BTreeMap<Addr, OtherSeed>,
    /// Whether this process is a seed itself, and so counts for a quorum.
    is_listed: bool,
    is_disk_stalled: bool,
    /// Source of jitter for the redial backoff.
    random: IgnoredInEq<SmallRng>,
    timers: Timers<ConnectionTimer>,
    /// The round trips to the other seeds, and to the peers that were pinged.
    pub limits: IgnoredInEq<TimeLimits>,
}

impl SeedConnections {
    /// Starts without a connection to any of the other seeds.
    pub(crate) fn new(
        seeds: impl Iterator<Item = Addr>,
        probe_timeout: Duration,
        rng_seed: u64,
    ) -> Self {
        let seed = |seed| (seed, OtherSeed { is_seed: true, ..OtherSeed::default() });
        Self {
            open: BTreeMap::new(),
            of_peers: BTreeSet::new(),
            last_conn: 0,
            limits: IgnoredInEq(TimeLimits::new(probe_timeout)),
            list_sent: BTreeMap::new(),
            seeds: seeds.map(seed).collect(),
            is_listed: true,
            is_disk_stalled: false,
            random: IgnoredInEq(SmallRng::seed_from_u64(rng_seed)),
            timers: Timers::default(),
        }
    }

    // All connections.

    /// Returns a number for a connection that this seed is about to open. Such numbers are even.
    pub(crate) fn next_conn(&mut self) -> Conn {
        self.last_conn += 2;
        self.last_conn
    }

    pub(crate) fn session(&self, conn: Conn) -> Option<SeedSession> {
        self.open.get(&conn).copied()
    }

    /// Number of open connections.
    pub(crate) fn len(&self) -> usize {
        self.open.len()
    }

    /// The connections that other processes have opened.
    pub(crate) fn incoming(&self) -> Vec<Conn> {
        let incoming =
            self.open.iter().filter(|(_, session)| !matches!(session, SeedSession::ToSeed(_)));
        incoming.map(|(conn, _)| *conn).collect()
    }

    fn remove(&mut self, conn: Conn) -> Option<SeedSession> {
        self.list_sent.remove(&conn);
        let session = self.open.remove(&conn)?;
        self.of_peers.remove(&(session.with(), conn));
        Some(session)
    }

    /// Removes a closed connection. Schedules a redial if it was the outgoing connection to a seed.
    pub(crate) fn closed(&mut self, turn: &mut SeedTurn<'_>, conn: Conn) -> Option<SeedSession> {
        let session = self.remove(conn);
        if let Some(SeedSession::ToSeed(seed) | SeedSession::FromSeed(seed)) = session {
            self.lost(turn, conn, seed);
        }
        session
    }

    /// Closes connections with peers and seeds that have been silent for too long. A peer opens a
    /// new one when it needs it, and seeds are dialled again.
    pub(crate) fn close_silent(&mut self, turn: &mut SeedTurn<'_>) {
        let mut silent_peers = Vec::new();
        for (conn, session) in &self.open {
            if let SeedSession::FromPeer(session) = session
                && turn.now.since(session.last_message) > PEER_SILENCE
            {
                silent_peers.push(*conn);
            }
        }
        for conn in silent_peers {
            self.remove(conn);
            turn.close(conn);
        }

        // A seed sends only over the connection that this seed has opened, so only that one can
        // fall silent.
        let mut silent_seeds = Vec::new();
        for (addr, seed) in &self.seeds {
            if let Some(conn) = seed.conn
                && turn.now.since(seed.last_message) > SEED_SILENCE
            {
                silent_seeds.push(Remote { conn, addr: *addr });
            }
        }
        for Remote { conn, addr: seed } in silent_seeds {
            turn.close(conn);
            self.remove(conn);
            self.lost(turn, conn, seed);
        }
    }

    /// Restarts the silence of the other seeds, because this process has not run. Their messages
    /// may wait unread.
    pub(crate) fn mark_awake(&mut self, now: Time) {
        for seed in self.seeds.values_mut() {
            seed.last_message = now;
        }
    }

    /// Closes all connections, and drops the reports of the other seeds.
    pub(crate) fn restart(&mut self, turn: &mut SeedTurn<'_>) {
        // Removing the other seeds and adding them again resets their state.
        let others: BTreeSet<Addr> = self.seeds().collect();
        let none = BTreeSet::new();
        let outgoing = self.replace_seeds(&none, &none, true).to_close;
        self.replace_seeds(&others, &none, true);

        self.list_sent.clear();
        self.of_peers.clear();
        let open = std::mem::take(&mut self.open).into_keys();
        for conn in outgoing.into_iter().chain(open) {
            turn.close(conn);
        }
    }

    // Peers.

    /// Adds the connection of a peer, or replaces its session.
    pub(crate) fn set_peer(&mut self, conn: Conn, session: PeerSession) {
        if self.open.insert(conn, SeedSession::FromPeer(session)).is_none() {
            self.of_peers.insert((session.peer, conn));
        }
    }

    /// The open connections of a member, each with the time of its last message.
    pub(crate) fn of_member(&self, registry: &Registry, member: Addr) -> Vec<(Conn, Time)> {
        let conns = self.of_peers.range((member, 0)..=(member, Conn::MAX));
        conns
            .filter_map(|&(_, conn)| {
                Some((conn, self.session(conn)?.last_message_of_member(registry)?))
            })
            .collect()
    }

    /// The open connections of all members, each with the time of its last message.
    pub(crate) fn of_members(&self, registry: &Registry) -> impl Iterator<Item = (Conn, Time)> {
        self.open
            .iter()
            .filter_map(|(conn, session)| Some((*conn, session.last_message_of_member(registry)?)))
    }

    /// Connections of peers.
    pub(crate) fn peers(&self) -> impl Iterator<Item = Conn> {
        let peers =
            self.open.iter().filter(|(_, session)| matches!(session, SeedSession::FromPeer(_)));
        peers.map(|(conn, _)| *conn)
    }

    pub(crate) fn peer_sessions(&self) -> impl Iterator<Item = &PeerSession> {
        self.open.values().filter_map(|session| match session {
            SeedSession::FromPeer(session) => Some(session),
            SeedSession::ToSeed(_) | SeedSession::FromSeed(_) => None,
        })
    }

    /// Whether the member list may be sent over a connection now. If so, it is recorded as sent.
    pub(crate) fn allow_list(&mut self, now: Time, conn: Conn) -> bool {
        let was_sent = self.list_sent.get(&conn).is_some_and(|at| now.since(*at) < LIST_PAUSE);
        if !was_sent && self.open.contains_key(&conn) {
            self.list_sent.insert(conn, now);
        }
        !was_sent
    }

    /// Resets the rate limit for sending the member list, because the list has changed.
    pub(crate) fn list_changed(&mut self) {
        self.list_sent.clear();
    }

    // Connections with other seeds.

    /// The other seeds and the candidates.
    pub(crate) fn seeds_and_candidates(&self) -> impl Iterator<Item = Addr> {
        self.seeds.keys().copied()
    }

    /// The other seeds.
    pub(crate) fn seeds(&self) -> impl Iterator<Item = Addr> {
        self.seeds.iter().filter(|(_, seed)| seed.is_seed).map(|(addr, _)| *addr)
    }

    pub(crate) fn contains(&self, seed: &Addr) -> bool {
        self.seeds.contains_key(seed)
    }

    /// Replaces the other seeds and the candidates, which may become seeds soon. Those that stay
    /// keep their state. `is_listed` is whether this process is a seed itself.
    ///
    /// Returns the new ones, which have to be dialled, and this seed's connections to the removed
    /// ones.
    fn replace_seeds(
        &mut self,
        seeds: &BTreeSet<Addr>,
        candidates: &BTreeSet<Addr>,
        is_listed: bool,
    ) -> SeedsReplaced {
        self.is_listed = is_listed;

        let stays = |seed: &Addr| seeds.contains(seed) || candidates.contains(seed);
        let removed: Vec<Addr> = self.seeds.keys().filter(|seed| !stays(seed)).copied().collect();
        let mut to_close = Vec::new();
        for addr in removed {
            self.timers.cancel(&ConnectionTimer::Redial(addr));
            if let Some(seed) = self.seeds.remove(&addr) {
                to_close.extend(seed.conn.into_iter().chain(seed.dials()));
            }
        }

        let mut new = seeds.clone();
        new.extend(candidates);
        new.retain(|seed| !self.seeds.contains_key(seed));
        for addr in &new {
            self.seeds.insert(*addr, OtherSeed::default());
        }

        // A candidate may have become a seed, or the reverse.
        for (addr, seed) in &mut self.seeds {
            seed.is_seed = seeds.contains(addr);
        }

        SeedsReplaced { to_dial: new.into_iter().collect(), to_close }
    }

    /// Sets the other seeds from the list in force, before this seed has any connection.
    pub(crate) fn set_seeds(&mut self, electorate: &Electorate) {
        let me = electorate.me();
        let others = electorate.seeds().iter().copied().filter(|seed| *seed != me).collect();
        self.replace_seeds(&others, &BTreeSet::new(), electorate.is_listed());
    }

    /// Sets the other seeds from the list in force. Dials new seeds and `candidates`, and closes
    /// the connections with those that are neither any more. Candidates are processes outside the
    /// list that may become seeds, such as those in CONFIG or in a proposed list.
    pub(crate) fn follow_list(
        &mut self,
        turn: &mut SeedTurn<'_>,
        electorate: &Electorate,
        mut candidates: BTreeSet<Addr>,
    ) {
        let me = electorate.me();
        let mut seeds: BTreeSet<Addr> = electorate.seeds().iter().copied().collect();
        candidates.retain(|candidate| !seeds.contains(candidate) && *candidate != me);
        // `is_listed` only decides whether this process counts itself towards a quorum.
        let is_listed = seeds.remove(&me);

        let SeedsReplaced { to_dial, to_close } =
            self.replace_seeds(&seeds, &candidates, is_listed);
        for conn in to_close {
            self.remove(conn);
            turn.close(conn);
        }
        for seed in to_dial {
            self.dial(turn, electorate, seed);
        }
    }

    /// Dials a seed, unless this seed has a connection to it, or a dial that is not overdue.
    pub(crate) fn dial(&mut self, turn: &mut SeedTurn<'_>, electorate: &Electorate, addr: Addr) {
        let conn = self.next_conn();
        let Some(seed) = self.seeds.get_mut(&addr) else { return };
        let is_in_time = seed.first_dial.is_some_and(|dial| turn.now < dial.overdue);
        if seed.conn.is_some() || seed.further_dial.is_some() || is_in_time {
            return;
        }

        // `patience` is extra time for the answer, once the other host has accepted the connection.
        // The first dial gets much of it, because a new dial would lose its place in the queue of a
        // busy seed. But a proxy may have accepted it for a seed that is gone. So once it is
        // overdue, further dials without extra time are made beside it.
        let within = self.limits.of_dial(turn.now, &addr);
        let patience = if seed.first_dial.is_some() {
            seed.further_dial = Some(conn);
            Duration::ZERO
        } else {
            seed.first_dial = Some(QueuedDial { conn, overdue: turn.now + within });
            self.timers.set(ConnectionTimer::Redial(addr), turn.now + within);
            self.limits.queue_patience()
        };

        let limits = DialLimits { patience, ..DialLimits::within(within) };
        turn.open(conn, addr, electorate.hello(Purpose::Council), limits);
        self.limits.begin_dial(turn.now, conn, addr);
    }

    /// Dials all seeds and candidates, and sets the timer of the first comparison.
    pub(crate) fn dial_all(&mut self, turn: &mut SeedTurn<'_>, electorate: &Electorate) {
        for seed in self.seeds.keys().copied().collect::<Vec<_>>() {
            self.dial(turn, electorate, seed);
        }
        self.compare_later(turn.now);
    }

    /// Handles the result of a dial of another seed. If that seed has answered, its messages count
    /// over this connection from now on. Otherwise it is dialled again after a pause.
    pub(crate) fn opened(
        &mut self,
        turn: &mut SeedTurn<'_>,
        network: &mut Network,
        conn: Conn,
        result: OpenResult,
    ) -> DialResult {
        self.limits.end_dial(turn.now, conn, result.as_ref().err());

        // The dial may have been given up meanwhile.
        let found = self.seeds.iter_mut().find(|(_, seed)| seed.dials().any(|dial| dial == conn));
        let Some((addr, seed)) = found else {
            if result.is_ok() {
                turn.close(conn);
            }
            return DialResult::Nothing;
        };
        let addr = *addr;
        seed.further_dial.take_if(|dial| *dial == conn);
        seed.first_dial.take_if(|dial| dial.conn == conn);

        // `check_answer` turns an answer with the wrong identity into an error.
        let failed = match network.check_answer(addr, result, || turn.close(conn)) {
            Ok(welcome) if welcome.is_of(Role::Seed, addr) => {
                for other_dial in seed.dials() {
                    turn.close(other_dial);
                }
                self.timers.cancel(&ConnectionTimer::Redial(addr));
                seed.begin_connection(turn.now, conn, welcome.identity);
                self.open.insert(conn, SeedSession::ToSeed(addr));

                // A slow handshake may have waited in a queue. A ping measures the real round trip.
                if self.limits.was_slow(&addr) {
                    turn.send(conn, Message::Ping(turn.wall().micros()));
                }
                return DialResult::Seed { seed: addr, clock: welcome.clock };
            }
            // Another process listens at that address.
            Ok(welcome) => {
                turn.close(conn);
                let keys = vec![
                    ("from", addr.to_string()),
                    ("reason", format!("answered as {}", welcome.from)),
                ];
                turn.note(Severity::Warn, "link refused", keys);
                DialResult::Nothing
            }
            Err(error) => {
                *seed.failure = Some(error.clone());
                DialResult::Failed { seed: addr, error }
            }
        };

        self.redial_later(turn.now, addr);
        failed
    }

    /// Adds an incoming connection that claims to be from the seed `addr`. At `MAX_CALLS`, it
    /// replaces the newest existing connection.
    pub(crate) fn add_call(
        &mut self,
        turn: &mut SeedTurn<'_>,
        call: Remote,
        identity: Option<Identity>,
    ) {
        let Remote { conn, addr } = call;
        if let Some(seed) = self.seeds.get_mut(&addr) {
            let is_full = seed.calls.len() >= MAX_CALLS;
            let newest = if is_full { seed.calls.pop_last() } else { None };
            seed.calls.insert(conn, identity);
            if let Some((newest, _)) = newest {
                turn.close(newest);
                self.remove(newest);
            }
        }

        self.open.insert(conn, SeedSession::FromSeed(addr));
        if self.is_disk_stalled {
            turn.send(conn, Envelope::DiskStalled(true));
        }
    }

    /// Adds the call of a seed of another network. Nothing is sent over it.
    pub(crate) fn add_foreign_call(&mut self, conn: Conn, addr: Addr) {
        self.open.insert(conn, SeedSession::FromSeed(addr));
    }

    /// Closes the connections with seeds whose identity differs from the one that is
    /// [pinned](crate::proto::machine::network::Network::pin_of) for their address. Called after
    /// the connections or the pins have changed.
    pub(crate) fn follow_pins(&mut self, turn: &mut SeedTurn<'_>, network: &mut Network) {
        let mut refused = Vec::new();
        for (addr, seed) in &self.seeds {
            if let Some(conn) = seed.conn
                && !network.answered(*addr, seed.identity)
            {
                refused.push(conn);
            }
            let calls = seed.calls.iter().filter(|(_, identity)| !network.can_be(addr, **identity));
            refused.extend(calls.map(|(conn, _)| *conn));
        }

        self.close(turn, refused);
    }

    /// Closes both connections with a seed.
    pub(crate) fn disconnect(&mut self, turn: &mut SeedTurn<'_>, seed: &Addr) {
        let Some(seed) = self.seeds.get(seed) else { return };
        self.close(turn, seed.calls.keys().copied().chain(seed.conn).collect());
    }

    fn close(&mut self, turn: &mut SeedTurn<'_>, conns: Vec<Conn>) {
        for conn in conns {
            turn.close(conn);
            self.closed(turn, conn);
        }
    }

    /// Schedules the next dial of a seed. The pause grows with each failure.
    fn redial_later(&mut self, now: Time, addr: Addr) {
        let jitter = self.random.random_range(0.5..1.0);
        let Some(seed) = self.seeds.get_mut(&addr) else { return };
        let pause = REDIAL.after(seed.failures);
        seed.failures += 1;
        self.timers.set(ConnectionTimer::Redial(addr), now + pause.mul_f64(jitter));
    }

    /// Handles the end of a connection with a seed. If this seed has opened it, it dials again.
    fn lost(&mut self, turn: &mut SeedTurn<'_>, conn: Conn, addr: Addr) {
        let Some(seed) = self.seeds.get_mut(&addr) else { return };
        seed.calls.remove(&conn);
        if seed.conn == Some(conn) {
            seed.conn = None;
            turn.note(Severity::Warn, "seed lost", vec![("seed", addr.to_string())]);
            self.redial_later(turn.now, addr);
        }
    }

    /// Time of the next timer.
    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.timers.next()
    }

    /// Returns a timer that is due.
    pub(crate) fn due(&mut self, now: Time) -> Option<ConnectionTimer> {
        self.timers.due(now).map(|(_, timer)| timer)
    }

    /// Sets the timer of the next comparison.
    pub(crate) fn compare_later(&mut self, now: Time) {
        self.timers.set(ConnectionTimer::Compare, now + COMPARE_INTERVAL);
    }

    /// Sends a message to one seed.
    pub(crate) fn send(&self, turn: &mut SeedTurn<'_>, seed: &Addr, message: impl Into<Envelope>) {
        if let Some(seed) = self.seeds.get(seed) {
            turn.send_many(seed.calls.keys().copied().collect(), message);
        }
    }

    /// Sends a message to all other seeds and to the candidates.
    pub(crate) fn broadcast(&self, turn: &mut SeedTurn<'_>, message: impl Into<Envelope>) {
        let calls = self.seeds.values().flat_map(|seed| seed.calls.keys().copied());
        turn.send_many(calls.collect(), message);
    }

    /// Counts this process if it is a seed, and the other seeds that meet a condition.
    fn count(&self, condition: impl Fn(&OtherSeed) -> bool) -> usize {
        let others = self.seeds.values().filter(|seed| seed.is_seed && condition(seed));
        usize::from(self.is_listed) + others.count()
    }

    /// Whether any incoming connection claims to be from `seed`.
    pub(crate) fn is_calling(&self, seed: &Addr) -> bool {
        self.seeds.get(seed).is_some_and(OtherSeed::is_reachable)
    }

    /// Number of seeds to which messages can be sent, this one included.
    pub(crate) fn reachable(&self) -> usize {
        self.count(OtherSeed::is_reachable)
    }

    /// Number of connected seeds whose disks answer, this one included. Only these can commit a
    /// change.
    pub(crate) fn working(&self) -> usize {
        // A report of a stalled disk counts only while its connection lasts.
        let seeds = self.count(|seed| seed.is_connected() && seed.stalled != seed.conn);
        seeds - usize::from(self.is_listed && self.is_disk_stalled)
    }

    pub(crate) fn is_disk_stalled(&self) -> bool {
        self.is_disk_stalled
    }

    /// Notes whether this seed's disk has stopped answering, and reports that to the others.
    pub(crate) fn set_disk_stalled(&mut self, turn: &mut SeedTurn<'_>, is_stalled: bool) {
        self.is_disk_stalled = is_stalled;
        self.broadcast(turn, Envelope::DiskStalled(is_stalled));
    }

    /// Handles the report of another seed about its disk.
    pub(crate) fn disk_reported(&mut self, seed: &Addr, is_stalled: bool) {
        if let Some(seed) = self.seeds.get_mut(seed) {
            seed.stalled = if is_stalled { seed.conn } else { None };
        }
    }

    /// Number of seeds connected in both directions, this one included.
    pub(crate) fn connected(&self) -> usize {
        self.count(OtherSeed::is_connected)
    }

    /// As [`connected`](Self::connected), without the seeds that are past this seed list.
    pub(crate) fn connected_up_to(&self, list: u64) -> usize {
        self.count(|seed| seed.is_connected() && seed.list <= list)
    }

    /// The other seeds that are not connected in both directions, each with the reason.
    pub(crate) fn unconnected(&self) -> impl Iterator<Item = (Addr, String)> {
        let unconnected =
            self.seeds.iter().filter(|(_, seed)| seed.is_seed && !seed.is_connected());
        unconnected.map(|(addr, seed)| {
            let why = match &*seed.failure {
                _ if seed.conn.is_some() => "it does not reach this seed".to_owned(),
                Some(error) => error.to_string(),
                None => "no answer yet".to_owned(),
            };
            (*addr, why)
        })
    }

    // Reports of the other seeds.

    /// Records that a message from `seed` has arrived.
    pub(crate) fn received(&mut self, now: Time, seed: &Addr) {
        if let Some(seed) = self.seeds.get_mut(seed) {
            seed.last_message = now;
        }
    }

    /// Sets the founder marks that a seed reports. Seeds leave them out when they have not changed.
    pub(crate) fn set_founders(&mut self, seed: &Addr, founders: &[u64]) {
        if let Some(seed) = self.seeds.get_mut(seed)
            && !founders.is_empty()
        {
            seed.founders = founders.to_vec();
        }
    }

    pub(crate) fn set_stage(&mut self, seed: &Addr, stage: BootstrapStage) {
        if let Some(seed) = self.seeds.get_mut(seed) {
            seed.stage = Some(stage);
        }
    }

    /// The bootstrap stages of the other seeds.
    pub(crate) fn stages(&self) -> Vec<SeedStage> {
        let stage = |seed: &OtherSeed| SeedStage {
            reported: seed.reported(),
            compared: seed.compared,
            founders: seed.founders.clone(),
        };
        self.seeds.values().filter(|seed| seed.is_seed).map(stage).collect()
    }

    /// Whether some other seed has neither reported its state nor failed to answer.
    pub(crate) fn awaits_first_answer(&self) -> bool {
        self.seeds
            .values()
            .any(|other| other.is_seed && other.failures == 0 && other.stage.is_none())
    }

    /// Whether a seed has reported its state over the present connection.
    pub(crate) fn has_reported(&self, seed: &Addr) -> bool {
        self.seeds.get(seed).is_some_and(|seed| seed.reported().is_some())
    }

    /// Whether a seed can be sent messages, and has all granted changes.
    pub(crate) fn is_voting(&self, seed: &Addr) -> bool {
        self.seeds.get(seed).is_some_and(|seed| {
            seed.is_reachable() && seed.reported() == Some(BootstrapStage::Voting)
        })
    }

    /// Whether all other seeds can be sent messages, and have all granted changes.
    pub(crate) fn are_all_voting(&self) -> bool {
        self.seeds().all(|seed| self.is_voting(&seed))
    }

    /// Sets the number of the seed list in force at a seed. Returns the previous number.
    pub(crate) fn set_list(&mut self, seed: &Addr, list: u64) -> u64 {
        let Some(seed) = self.seeds.get_mut(seed) else { return list };
        std::mem::replace(&mut seed.list, list)
    }

    /// Number of the seed list in force at a seed; `None` if that seed cannot send messages to this
    /// one.
    pub(crate) fn list_at(&self, seed: &Addr) -> Option<u64> {
        self.seeds.get(seed).filter(|seed| seed.conn.is_some()).map(|seed| seed.list)
    }

    /// Whether any other seed reports a seed list in force. A seed that votes has one, even if the
    /// message with its number was lost.
    pub(crate) fn is_list_in_force_elsewhere(&self) -> bool {
        let voting = Some(BootstrapStage::Voting);
        let mut connected = self.seeds.values().filter(|seed| seed.conn.is_some());
        connected.any(|seed| seed.list > 0 || seed.stage == voting || seed.compared == voting)
    }

    // Comparisons with the other seeds.

    /// Begins to walk the hash tree of a seed. Returns false if a walk is under way.
    pub(crate) fn begin_walk(&mut self, now: Time, seed: &Addr) -> bool {
        let Some(seed) = self.seeds.get_mut(seed) else { return false };
        let begins = seed.walking.is_none_or(|since| now.since(since) > WALK_TIMEOUT);
        if begins {
            seed.walking = Some(now);
            seed.comparing_list.get_or_insert(seed.list);
        }
        begins
    }

    /// Notes that another seed walks this seed's hash tree.
    pub(crate) fn mark_walked_by(&mut self, seed: &Addr) {
        if let Some(seed) = self.seeds.get_mut(seed) {
            seed.comparing_list.get_or_insert(seed.list);
        }
    }

    /// Notes that a seed has the same records as this one.
    pub(crate) fn mark_same_records(&mut self, seed: &Addr) {
        if let Some(seed) = self.seeds.get_mut(seed) {
            seed.comparing_list = Some(seed.list);
        }
    }

    /// Records a completed comparison: all records of `seed` are stored here. `stage` is the
    /// bootstrap stage that `seed` reported.
    pub(crate) fn compared(&mut self, seed: &Addr, stage: BootstrapStage) {
        if let Some(seed) = self.seeds.get_mut(seed) {
            seed.compared = seed.compared.max(Some(stage));
            seed.walking = None;
            let list = seed.comparing_list.take().unwrap_or_default();
            seed.compared_list = seed.compared_list.max(list);
        }
    }

    /// Connects a seed in both directions, for a test.
    #[cfg(test)]
    pub(crate) fn connect(&mut self, conn: Conn, addr: Addr, stage: BootstrapStage) {
        if let Some(seed) = self.seeds.get_mut(&addr) {
            seed.conn = Some(conn);
            seed.stage = Some(stage);
            seed.calls.insert(conn, None);
        }
    }

    /// Whether this seed has compared its registry with a quorum, itself included. A comparison
    /// counts only if the other seed was on seed list `list` or later.
    pub(crate) fn has_compared_with_quorum(&self, list: u64, quorum: usize) -> bool {
        self.count(|seed| seed.compared_list >= list) >= quorum
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seed() -> Addr {
        ([127, 0, 0, 1], 5001).into()
    }

    fn connections() -> SeedConnections {
        SeedConnections::new([seed()].into_iter(), Duration::from_secs(1), 1)
    }

    #[test]
    fn a_seed_that_votes_has_a_list_in_force_even_if_its_number_was_lost() {
        for (list, compared, conn, expected) in [
            (0, None, Some(2), false),
            (1, None, Some(2), true),
            (0, Some(BootstrapStage::Fresh), Some(2), false),
            (0, Some(BootstrapStage::Voting), Some(2), true),
            (1, Some(BootstrapStage::Voting), None, false),
        ] {
            let mut connections = connections();
            let other = connections.seeds.get_mut(&seed()).unwrap();
            (other.list, other.compared, other.conn) = (list, compared, conn);
            let is = connections.is_list_in_force_elsewhere();
            assert_eq!(is, expected, "{list} {compared:?} {conn:?}");
        }
    }

    #[test]
    fn impostors_cannot_crowd_out_the_first_connection_of_a_seed() {
        let (mut connections, mut effects) = (connections(), Vec::new());
        let turn = &mut SeedTurn { now: Time::from_millis(1), ahead: 0, effects: &mut effects };
        for call in 0..=MAX_CALLS as u64 + 1 {
            connections.add_call(turn, Remote { conn: 1 + call * 2, addr: seed() }, None);
        }
        let calls: Vec<Conn> = connections.seeds[&seed()].calls.keys().copied().collect();
        assert_eq!(calls, [1, 3, 5, 7, 9, 11, 13, 19], "the newest gives way");
        assert_eq!((connections.len(), effects.len()), (MAX_CALLS, 2));
    }

    #[test]
    fn silent_peers_are_disconnected_but_silent_incoming_seeds_are_not() {
        let (start, peer) = (Time::from_millis(1), ([127, 0, 0, 1], 6000).into());
        let mut connections = connections();
        assert_eq!((connections.next_conn(), connections.next_conn()), (2, 4));
        let late = start + PEER_SILENCE + Duration::from_secs(1);
        for (conn, last_message) in [(1, start), (3, late)] {
            connections.set_peer(conn, PeerSession { peer, identity: None, last_message });
        }
        connections.open.extend([(5, SeedSession::FromSeed(peer)), (2, SeedSession::ToSeed(peer))]);
        let mut effects = Vec::new();
        connections.close_silent(&mut SeedTurn { now: late, ahead: 0, effects: &mut effects });
        assert_eq!(connections.session(1), None);
        assert_eq!(connections.peers().collect::<Vec<_>>(), [3]);
        assert_eq!((connections.len(), effects.len()), (3, 1));
    }
}
