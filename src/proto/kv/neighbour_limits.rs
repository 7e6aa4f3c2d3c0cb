//! Per-neighbour rate limits on the work and traffic that a neighbour can cause at this replica.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::proto::base::time::Time;
use crate::proto::machine::Conn;
use crate::proto::machine::log_dedup::RateLimit;

/// Minimum interval between requests to one neighbour for missing writes.
const MIN_ASK_INTERVAL: Duration = Duration::from_millis(50);
/// Minimum interval at which one neighbour is sent the version vector entries that clock compaction
/// removed here.
const MIN_ENDED_INTERVAL: Duration = Duration::from_secs(1);

/// How long a snapshot offer is accepted after this replica sent its context. This is ample for any
/// link.
const OFFER_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of [seals](super::seal::Seals) accepted from one neighbour within a minute.
/// Honest replicas need few, since one seal covers dozens of incarnations. Each stored seal makes
/// later ones slower to apply, so thousands would stall a replica for minutes.
const MAX_SEALS_PER_MINUTE: u32 = 64;

/// The times of the last exchanges with one neighbour.
#[derive(Debug, Default)]
struct NeighbourState {
    /// Time at which the neighbour's context was last requested.
    last_asked: Option<Time>,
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
pub(super) struct NeighbourLimits(BTreeMap<Conn, NeighbourState>);

impl NeighbourLimits {
    fn of(&mut self, conn: Conn) -> &mut NeighbourState {
        self.0.entry(conn).or_default()
    }

    pub(crate) fn link_down(&mut self, conn: Conn) {
        self.0.remove(&conn);
    }

    /// Whether this neighbour is within `MAX_SEALS_PER_MINUTE`. If so, counts the received seal.
    pub(crate) fn allows_seal(&mut self, now: Time, conn: Conn) -> bool {
        self.of(conn).seals.allows(now, MAX_SEALS_PER_MINUTE)
    }

    pub(crate) fn was_ever_asked(&self, conn: Conn) -> bool {
        self.0.get(&conn).is_some_and(|neighbour| neighbour.last_asked.is_some())
    }

    pub(crate) fn record_asked(&mut self, now: Time, conn: Conn) {
        self.of(conn).last_asked = Some(now);
    }

    /// Records that a neighbour is sent the context. If the neighbour has seen more, it may offer a
    /// snapshot.
    pub(crate) fn record_context_sent(&mut self, now: Time, conn: Conn) {
        self.of(conn).context_sent = Some(now);
    }

    /// Whether a neighbour that offers a snapshot was sent the context recently. Each context
    /// allows one offer.
    pub(crate) fn accepts_offer(&mut self, now: Time, conn: Conn) -> bool {
        let sent = self.0.get_mut(&conn).and_then(|neighbour| neighbour.context_sent.take());
        sent.is_some_and(|at| now.since(at) < OFFER_TIMEOUT)
    }

    /// Whether a neighbour's context was requested within `MIN_ASK_INTERVAL`.
    pub(crate) fn was_just_asked(&self, now: Time, conn: Conn) -> bool {
        let asked = self.0.get(&conn).and_then(|neighbour| neighbour.last_asked);
        asked.is_some_and(|at| now.since(at) < MIN_ASK_INTERVAL)
    }

    /// Whether the rate limit allows sending the counts of sealed incarnations. If so, records the
    /// send.
    pub(crate) fn allows_ended_context(&mut self, now: Time, conn: Conn) -> bool {
        let neighbour = self.of(conn);
        if neighbour.ended_counts_sent.is_some_and(|at| now.since(at) < MIN_ENDED_INTERVAL) {
            return false;
        }
        neighbour.ended_counts_sent = Some(now);
        true
    }
}
