//! Per-neighbour rate limits on the work and traffic that a neighbour can cause at this replica.

use std::time::Duration;

use crate::proto::base::sorted::SortedMap;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::machine::Conn;
use crate::proto::machine::log_dedup::RateLimit;

/// Minimum interval between requests to one neighbour for missing writes. It also spaces repairs,
/// which send the neighbour the writes that it lacks.
pub(super) const MIN_ASK_INTERVAL: Duration = Duration::from_millis(50);
/// Rate limit for repairs to one neighbour, in bytes per millisecond. Without it, a neighbour could
/// repeatedly send an empty context and get the whole log each time.
const REPAIR_BYTES_PER_MILLI: u64 = 16 << 10;
/// Minimum interval at which one neighbour is sent the version vector entries that clock compaction
/// removed here.
const MIN_ENDED_INTERVAL: Duration = Duration::from_secs(1);

/// How long a snapshot offer is accepted after this replica sent its context. This is ample for any
/// link.
const OFFER_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of seals (clock compaction writes) accepted from one neighbour within a minute.
/// Honest replicas need few, since one seal covers dozens of incarnations. Each stored seal makes
/// later ones slower to apply, so thousands would stall a replica for minutes.
const MAX_SEALS_PER_MINUTE: u32 = 64;

/// A repair that the rate limit has delayed.
#[derive(Debug)]
pub(super) struct DeferredRepair {
    /// The neighbour's context.
    pub theirs: VersionVector,
    /// This replica's context at that time.
    pub ours: VersionVector,
}

/// The times of the last exchanges with one neighbour.
#[derive(Debug, Default)]
struct NeighbourState {
    /// Time at which the neighbour's context was last requested.
    last_asked: Option<Time>,
    /// Earliest time for the next repair of the neighbour, which sends it missing writes.
    next_repair: Option<Time>,
    deferred_repair: Option<DeferredRepair>,
    /// When the neighbour was last sent the final counts of sealed incarnations.
    ended_counts_sent: Option<Time>,
    /// Time at which the neighbour was last sent this replica's context. Cleared when the neighbour
    /// offers a snapshot.
    context_sent: Option<Time>,
    /// Rate limit for seals that arrive outside a snapshot.
    seals: RateLimit,
}

/// The state of each neighbour.
#[derive(Debug, Default)]
pub(super) struct NeighbourLimits(SortedMap<Conn, NeighbourState>);

impl NeighbourLimits {
    fn of(&mut self, conn: Conn) -> &mut NeighbourState {
        self.0.entry(conn).or_default()
    }

    pub fn link_down(&mut self, conn: Conn) {
        self.0.remove(&conn);
    }

    /// Whether this neighbour is within `MAX_SEALS_PER_MINUTE`. If so, counts the received seal.
    pub fn allows_seal(&mut self, now: Time, conn: Conn) -> bool {
        self.of(conn).seals.allows(now, MAX_SEALS_PER_MINUTE)
    }

    pub fn was_ever_asked(&self, conn: Conn) -> bool {
        self.0.get(&conn).is_some_and(|neighbour| neighbour.last_asked.is_some())
    }

    pub fn record_asked(&mut self, now: Time, conn: Conn) {
        self.of(conn).last_asked = Some(now);
    }

    /// Records that a neighbour is sent the context. If the neighbour has seen more, it may offer a
    /// snapshot.
    pub fn record_context_sent(&mut self, now: Time, conn: Conn) {
        self.of(conn).context_sent = Some(now);
    }

    /// Whether a neighbour that offers a snapshot was sent the context recently. Each context
    /// allows one offer.
    pub fn accepts_offer(&mut self, now: Time, conn: Conn) -> bool {
        let sent = self.0.get_mut(&conn).and_then(|neighbour| neighbour.context_sent.take());
        sent.is_some_and(|at| now.since(at) < OFFER_TIMEOUT)
    }

    /// Whether a neighbour's context was requested within `MIN_ASK_INTERVAL`.
    pub fn was_just_asked(&self, now: Time, conn: Conn) -> bool {
        let asked = self.0.get(&conn).and_then(|neighbour| neighbour.last_asked);
        asked.is_some_and(|at| now.since(at) < MIN_ASK_INTERVAL)
    }

    /// Rate-limits repairs, which send a neighbour the writes that it lacks. Returns None if a
    /// repair may run now. Otherwise stores both contexts and returns the time at which it may run.
    pub fn defer_repair(
        &mut self,
        now: Time,
        conn: Conn,
        theirs: &VersionVector,
        ours: &VersionVector,
    ) -> Option<Time> {
        let neighbour = self.of(conn);
        let next = neighbour.next_repair.filter(|at| now < *at)?;
        neighbour.deferred_repair =
            Some(DeferredRepair { theirs: theirs.clone(), ours: ours.clone() });
        Some(next)
    }

    /// Records that a neighbour is sent this many bytes that it lacked.
    pub fn record_repair(&mut self, now: Time, conn: Conn, bytes: usize) {
        let pause = Duration::from_millis(bytes as u64 / REPAIR_BYTES_PER_MILLI);
        self.of(conn).next_repair = Some(now + MIN_ASK_INTERVAL + pause);
    }

    /// Removes and returns the deferred repair of a neighbour.
    pub fn take_deferred_repair(&mut self, conn: Conn) -> Option<DeferredRepair> {
        self.0.get_mut(&conn)?.deferred_repair.take()
    }

    /// Whether the rate limit allows sending the counts of sealed incarnations. If so, records the
    /// send.
    pub fn allows_ended_context(&mut self, now: Time, conn: Conn) -> bool {
        let neighbour = self.of(conn);
        if neighbour.ended_counts_sent.is_some_and(|at| now.since(at) < MIN_ENDED_INTERVAL) {
            return false;
        }
        neighbour.ended_counts_sent = Some(now);
        true
    }
}
