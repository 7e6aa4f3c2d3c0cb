//! The [`SeedContext`], with which every part of a seed sends, persists and logs.

use std::time::Duration;

use super::electorate::Electorate;
use super::event::SeedEvent;
use super::pending_writes::{PendingWrite, PendingWrites};
use super::seed_connections::SeedConnections;
use super::seed_registry::SeedRegistry;
use crate::proto::base::address::Addr;
use crate::proto::base::advice;
use crate::proto::base::time::Time;
use crate::proto::machine::clock_skew::Clocks;
use crate::proto::machine::event::{Event, Severity};
use crate::proto::machine::interface::DialLimits;
use crate::proto::machine::log_dedup::{LogDedup, RateLimit};
use crate::proto::machine::network::MAX_NAMED;
use crate::proto::machine::turn::SeedTurn;
use crate::proto::machine::{Conn, OpenError};
use crate::proto::membership::change::BootstrapStage;
use crate::proto::membership::registry::Record;
use crate::proto::message::{Council, Envelope, Hello, Purpose, Refused, Role};

/// Maximum number of log lines in one minute about peers that are not members. It is enough for a
/// thousand peers that register together.
const MAX_STRANGER_LINES: u32 = 3_000;

/// Maximum number of log lines in one minute about refused reports of deaths. Any peer may send any
/// number of reports.
const MAX_REPORT_LINES: u32 = 600;

/// State that keeps repeated lines out of the log, and the clocks that differ from this seed's.
#[derive(Clone, Debug, Default)]
pub(super) struct SeedLog {
    repeats: LogDedup,
    strangers: RateLimit,
    refused_reports: RateLimit,
    pub clocks: Clocks,
}

/// Whether this seed votes. Only `Bootstrap` changes this.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Voting {
    /// The persisted bootstrap stage. `Voting` means that the registry holds all granted changes.
    pub stage: BootstrapStage,
    pub may_vote: bool,
}

/// The key-value pairs of a log line.
type Keys = Vec<(&'static str, String)>;

/// The data that each part of the seed works with: the time, the queues of effects and events, and
/// the shared state.
pub(super) struct SeedContext<'a> {
    pub turn: SeedTurn<'a>,
    pub events: &'a mut Vec<SeedEvent>,
    pub electorate: &'a mut Electorate,
    pub connections: &'a mut SeedConnections,
    pub registry: &'a mut SeedRegistry,
    pub writes: &'a mut PendingWrites,
    pub log: &'a mut SeedLog,
    pub voting: &'a mut Voting,
}

impl SeedContext<'_> {
    /// The quorum of all seeds in force, reachable or not.
    pub(crate) fn quorum(&self) -> usize {
        self.electorate.quorum(self.connections.reachable())
    }

    pub(crate) fn persist(&mut self, writes: Vec<PendingWrite>) {
        self.writes.persist(&mut self.turn, writes);
    }

    /// Sends a message to another seed.
    pub(crate) fn send(&mut self, seed: &Addr, message: impl Into<Envelope>) {
        self.connections.send(&mut self.turn, seed, message);
    }

    /// Sends a message to all other seeds, and to the candidates for the next seed list.
    pub(crate) fn broadcast(&mut self, message: impl Into<Envelope>) {
        self.connections.broadcast(&mut self.turn, message);
    }

    /// Sends a committed record to another seed.
    pub(crate) fn send_record(&mut self, seed: &Addr, peer: Addr, record: Record) {
        let records = vec![(peer, record)];
        self.send(seed, Council::Records { records, wanted: Vec::new(), done: None });
    }

    /// The time in which a peer that runs answers a probe.
    pub(crate) fn probe_time(&self, peer: &Addr) -> Duration {
        self.electorate.probe_timeout() + self.connections.limits.measured_allowance(peer)
    }

    /// The allowance for the round trips to the farthest seed.
    pub(crate) fn seeds_allowance(&self) -> Duration {
        let seeds = self.electorate.seeds().iter();
        seeds.map(|seed| self.connections.limits.measured_allowance(seed)).max().unwrap_or_default()
    }

    /// Learns the round trip to a process from its answer to a ping.
    pub(crate) fn pong_received(&mut self, from: Addr, number: u64) {
        // The number of a ping is the time at which it was sent, by this seed's wall clock.
        let sample = self.turn.wall().since(Time::from_micros(number));
        self.connections.limits.add_round_trip(self.turn.now, from, sample);
    }

    /// Opens a connection that only shows whether a peer answers.
    pub(crate) fn probe(&mut self, peer: Addr) -> Conn {
        self.open_probe(peer, Duration::ZERO)
    }

    /// As [`probe`](Self::probe), for a peer that may be only busy, because a whole fleet starts.
    pub(crate) fn probe_patiently(&mut self, peer: Addr) -> Conn {
        self.open_probe(peer, self.connections.limits.patience())
    }

    fn open_probe(&mut self, peer: Addr, patience: Duration) -> Conn {
        let conn = self.connections.next_conn();
        let hello = self.electorate.hello(Purpose::Probe);
        let limits = DialLimits { patience, ..DialLimits::within(self.probe_time(&peer)) };
        self.turn.open(conn, peer, hello, limits);
        conn
    }

    // Logging. A line repeated within a minute is dropped or demoted to debug level.

    /// Whether a line about a peer may be logged. Lines about peers that are not members are
    /// limited, because such peers may send any number of requests.
    fn allow_line_about(&mut self, peer: &Addr) -> bool {
        self.registry.get(peer).is_some()
            || self.log.strangers.allows(self.turn.now, MAX_STRANGER_LINES)
    }

    /// Logs a step of the vote on a change. Lines with the same `outcome` count as repetitions.
    pub(crate) fn log_step(&mut self, event: Event, kind: &'static str, peer: Addr, outcome: &str) {
        let is_news = self.log.repeats.should_log(self.turn.now, kind, peer, outcome);
        let is_news = is_news && self.allow_line_about(&peer);
        self.turn.log(event.aside_unless(is_news));
    }

    /// Logs this seed's vote to accept. No rate limit is needed, because a non-member must answer a
    /// probe to get such a vote.
    pub(crate) fn log_accept(
        &mut self,
        event: Event,
        kind: &'static str,
        peer: Addr,
        outcome: &str,
    ) {
        let is_news = self.log.repeats.should_log(self.turn.now, kind, peer, outcome);
        self.turn.log(event.aside_unless(is_news));
    }

    /// Refuses a caller, and logs that. If the caller has another seed list, the answer includes
    /// the seeds in force.
    pub(crate) fn refuse(&mut self, conn: Conn, hello: &Hello, reason: Refused) {
        let in_force = if reason == Refused::SeedList { self.electorate.seeds() } else { &[] };
        let calls_as_seed = hello.role == Role::Seed && hello.purpose == Purpose::Council;

        let mut keys =
            vec![("from", hello.from.to_string()), ("reason", reason.words().to_owned())];
        if !in_force.is_empty() {
            keys.push(("in-force", Addr::join(in_force)));
        }
        if reason == Refused::WrongRole && calls_as_seed {
            keys.push((
                "advice",
                advice::CALLER_NOT_LISTED.words(self.electorate.reader()).to_owned(),
            ));
        }

        // A caller that is sent these seeds concludes that a network exists, and founds none. So
        // they are sent only if they are an agreed list, and not just this seed's CONFIG.
        let max_named = if self.electorate.network().is_assumed() { 0 } else { MAX_NAMED };
        let named = in_force.iter().take(max_named).copied().collect();

        // Any process may call any number of times. So a repeated refusal is logged at debug level,
        // and so are those beyond a rate limit.
        let is_news = self.log.repeats.should_log(self.turn.now, reason.words(), hello.from, "");
        let is_warning = is_news && self.allow_line_about(&hello.from);
        let severity = if is_warning { Severity::Warn } else { Severity::Debug };
        self.turn.note(severity, "link refused", keys);

        self.turn.refuse(conn, reason, named);
    }

    /// Logs that a seed could not be reached, if an operator can fix the cause. A seed that is
    /// merely stopped has logged its own stop.
    pub(crate) fn note_unreachable(&mut self, seed: Addr, error: &OpenError) {
        let (what, key, reason) = match error {
            // This ends by itself, once that seed has reached this one.
            OpenError::Refused(refusal) if refusal.reason == Refused::UnknownIdentity => return,
            OpenError::Refused(refusal) => ("link refused", "from", refusal.reason.words()),
            OpenError::Unresolved => {
                ("seed not reached", "seed", "its name leads to no address yet")
            }
            _ => return,
        };

        let mut keys = vec![(key, seed.to_string()), ("reason", reason.to_owned())];
        if matches!(error, OpenError::Refused(refusal) if refusal.reason == Refused::WrongRole) {
            keys.push((
                "advice",
                advice::CALLED_LACKS_SEED.words(self.electorate.reader()).to_owned(),
            ));
        }
        self.note_change(Severity::Warn, what, seed, reason, keys);
    }

    /// Logs a refused report of a death.
    pub(crate) fn note_refused_report(&mut self, keys: impl FnOnce() -> Keys) {
        if self.log.refused_reports.allows(self.turn.now, MAX_REPORT_LINES) {
            self.turn.note(Severity::Info, "dead-node report refused", keys());
        }
    }

    /// Logs a change in the state of a seed. If the last line had the same `outcome`, this one is
    /// logged at debug level.
    pub(crate) fn note_change(
        &mut self,
        severity: Severity,
        what: &'static str,
        seed: Addr,
        outcome: &str,
        keys: Keys,
    ) {
        let is_news = self.log.repeats.should_log(self.turn.now, what, seed, outcome);
        self.turn.note(if is_news { severity } else { Severity::Debug }, what, keys);
    }

    /// Notes a sign of life from the member at `peer`. Warns if a later member has its identity.
    pub(crate) fn member_runs(&mut self, peer: Addr) {
        let Some(twin) = self.registry.note_running(&peer) else { return };
        let keys = vec![
            ("peer", peer.to_string()),
            ("with", twin.to_string()),
            ("advice", advice::SHARED_IDENTITY.to_owned()),
        ];
        self.turn.note(Severity::Warn, "identity shared", keys);
    }

    /// Warns about a seed, unless a recent line about it had the same `outcome`.
    pub(crate) fn warn_once(
        &mut self,
        what: &'static str,
        seed: Addr,
        outcome: &str,
        keys: impl FnOnce(&Self) -> Keys,
    ) {
        if self.log.repeats.should_log(self.turn.now, what, seed, outcome) {
            let keys = keys(self);
            self.turn.note(Severity::Warn, what, keys);
        }
    }
}
