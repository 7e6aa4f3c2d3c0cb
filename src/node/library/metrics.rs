//! The metrics of a node. No label has an address, because each peer that ever ran would add a
//! series.
//!
//! All values of the machine are copied between two of its inputs, so they are consistent.

use std::sync::atomic::Ordering;

use super::handle::{Handle, Stopped, also_on_node};
use super::peer::{Peer, PeerHandle};
use super::seed::{Seed, SeedHandle};
use crate::node::host::inbox::Hosted;
use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;
use crate::proto::machine::readiness::{Obstacle, ObstacleKind};
use crate::proto::membership::registry::Status;
use crate::proto::peer::PeerMachine;
use crate::proto::seed::SeedMachine;

/// One value of a node, for the registry of an application.
///
/// The programs serve the same values at `GET /metrics` (docs/reference/metrics.md).
///
/// ```
#[doc = include_str!("../../example_setup.txt")]
/// for metric in peer.metrics().await? {
///     let label = metric.label.map(|(name, value)| format!("{{{name}={value:?}}}"));
///     println!("rumormill_{}{} {}", metric.name, label.unwrap_or_default(), metric.value);
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Metric {
    /// The name, without the prefix `rumormill_` and without the `_total` of a counter.
    pub name: &'static str,
    /// A short description of the metric.
    pub help: &'static str,
    /// Whether it only rises.
    pub kind: MetricKind,
    /// The name and the value of its label. All values of one label follow each other, and are
    /// present from the start.
    pub label: Option<(&'static str, &'static str)>,
    /// The present value.
    pub value: u64,
}

/// How the value of a [`Metric`] changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MetricKind {
    /// It counts from the start of the node.
    Counter,
    /// It rises and falls.
    Gauge,
}

/// Name, help text and value.
type Plain = (&'static str, &'static str, u64);

impl MetricKind {
    pub(crate) fn metric(self, (name, help, value): Plain) -> Metric {
        Metric { name, help, kind: self, label: None, value }
    }

    /// One metric for each value of a label. With all present, an alert can tell zero from a
    /// misspelt name.
    pub(crate) fn family(
        self,
        (name, help, label): (&'static str, &'static str, &'static str),
        values: impl IntoIterator<Item = (&'static str, u64)>,
    ) -> impl Iterator<Item = Metric> {
        values.into_iter().map(move |(label_value, value)| Metric {
            name,
            help,
            kind: self,
            label: Some((label, label_value)),
            value,
        })
    }
}

/// The values of a machine at one moment.
struct Sample {
    gauges: Vec<Plain>,
    counters: Vec<Plain>,
    /// Why the node is not ready. None if it is.
    obstacle: Option<Obstacle>,
    /// Number of incomplete deliveries of each kind. A seed has none.
    incomplete: Vec<(&'static str, u64)>,
}

fn number(count: usize) -> u64 {
    u64::try_from(count).unwrap_or(u64::MAX)
}

/// Reads the values of a peer's metrics. Each row has a name, a help text and the value.
fn of_peer(peer: &PeerMachine, now: Time) -> Sample {
    let gossip = peer.counters();
    let store = peer.replica().counters();
    Sample {
        gauges: gauges_of_peer(peer, now),
        obstacle: peer.obstacle(),
        incomplete: peer.incomplete_deliveries().collect(),
        counters: vec![
            (
                "gossip_published",
                "Messages that this peer has published",
                peer.rumors().published(),
            ),
            ("gossip_received", "Messages accepted from others", gossip.received),
            ("gossip_duplicates", "Payloads that came again", gossip.duplicates),
            ("gossip_payloads_sent", "Payloads pushed or sent on request", gossip.payloads_sent),
            ("gossip_wanted", "Messages asked for", gossip.wants),
            ("gossip_missed", "Messages dropped before they were fetched", peer.rumors().missed()),
            ("gossip_refused", "Messages refused", gossip.refused),
            ("gossip_forged", "Messages that their origin has not signed", gossip.forged),
            ("sync_rounds", "Anti-entropy rounds begun", gossip.sync.rounds),
            ("sync_digests_matched", "Digests that matched", gossip.sync.matched),
            ("sync_messages_sent", "Messages sent because of anti-entropy", gossip.sync.sent),
            ("store_writes", "Writes of clients of this replica", store.written),
            ("store_writes_received", "Writes taken from others", store.received),
            ("store_writes_repaired", "Writes sent because contexts differed", store.repaired),
            ("store_writes_refused", "Writes refused", store.refused),
            ("store_snapshots", "Snapshots of the store taken over", store.snapshots),
            ("store_requests_behind", "Requests for which this replica was behind", store.behind),
        ],
    }
}

/// The values of a peer that rise and fall. Each row has a name, a help text and the value.
fn gauges_of_peer(peer: &PeerMachine, now: Time) -> Vec<Plain> {
    // The clock of another process counts while that is a member or a seed. Only neighbours report
    // a corrected clock.
    let neighbours = peer.neighbours();
    let is_member = |process: &Addr| {
        peer.members().alive(process).is_some() || peer.network().seeds().contains(process)
    };
    let skew = peer.clocks().present(now, is_member, |process| neighbours.contains(process));

    let store = peer.replica().store();
    let (held, waiting) = peer.claim_counts();
    vec![
        ("registered", "Whether a quorum of seeds has accepted it", peer.is_registered().into()),
        ("members", "Members as this peer knows them", number(peer.members().size())),
        ("neighbours", "Links of the overlay", number(neighbours.len())),
        (
            "contacts_apart",
            "Named peers that belong to another network",
            number(peer.contacts_apart()),
        ),
        (
            "lag_seconds",
            "Time by which this peer is behind the writes or messages of its neighbours",
            peer.lag().as_secs(),
        ),
        ("messages", "Gossip messages held", number(peer.rumors().list().len())),
        (
            "clock_skew_seconds",
            "How far the clock that differs most is from this one's",
            skew.as_secs(),
        ),
        ("claims_held", "Locks that this peer holds", number(held)),
        ("claims_waiting", "Claims of this peer that wait for their lock", number(waiting)),
        (
            "store_writes_only_here",
            "Writes of this peer that no other replica is known to have",
            peer.writes_only_here(),
        ),
        (
            "deliveries_waiting_bytes",
            "Bytes of the deliveries that wait for earlier writes or messages",
            number(peer.waiting_deliveries()),
        ),
        ("store_keys", "Keys of the store", number(store.keys().len())),
        (
            "store_bytes",
            "Bytes of keys, values and metadata, to which clients may add up to --max-store-bytes",
            number(store.bytes()),
        ),
        ("store_siblings", "Values beyond the first of their key", number(store.siblings())),
        (
            "store_disk_bytes",
            "Bytes of the database, its journal and its reserve",
            peer.replica().disk_bytes(),
        ),
        (
            "store_expiry_lag_seconds",
            "Time since the deadline of the oldest expired value that is not deleted yet",
            peer.replica().expiry_lag(now).as_secs(),
        ),
        (
            "store_context_replicas",
            "Lives of replicas that have written, which every comparison and many a write name",
            number(store.context().len()),
        ),
        (
            "store_context_bytes",
            "Bytes that naming them takes, of 524288 at most",
            number(store.context().size()),
        ),
        (
            "store_ended_lives",
            "Lives of replicas that are over, and named no more",
            number(store.seals().lives()),
        ),
    ]
}

/// Reads the values of a seed's metrics. Each row has a name, a help text and the value.
fn of_seed(seed: &SeedMachine, now: Time) -> Sample {
    // The clock of another process counts while that is a member or a seed.
    let is_member = |process: &Addr| {
        seed.registry().alive(process).is_some() || seed.network().seeds().contains(process)
    };
    // Each member has a connection to each seed, over which it reports a corrected clock.
    let skew = seed.clocks().present(now, is_member, |_| true);

    let count_of =
        |status| seed.registry().iter().filter(|(_, record)| record.status == status).count();
    let (held, waiting) = seed.claim_counts();
    Sample {
        gauges: vec![
            ("voting", "Whether this seed votes", seed.is_voting().into()),
            (
                "quorum",
                "Whether a quorum of seeds with working disks is connected",
                seed.has_quorum().into(),
            ),
            ("members", "Members", number(seed.registry().size())),
            (
                "clock_skew_seconds",
                "How far the clock that differs most is from this one's",
                skew.as_secs(),
            ),
            ("claims_held", "Locks for which this seed has voted", number(held)),
            ("claims_waiting", "Peers that wait for a lock at this seed", number(waiting)),
            ("members_dead", "Records of members voted dead", number(count_of(Status::Dead))),
            ("members_left", "Records of members that left", number(count_of(Status::Left))),
        ],
        counters: Vec::new(),
        obstacle: seed.obstacle(),
        incomplete: Vec::new(),
    }
}

/// Turns a machine's sample into metrics, and adds those that both kinds of node have: readiness,
/// traffic and drops.
fn complete<M: Hosted>(
    node: &Handle<M>,
    Sample { mut gauges, mut counters, obstacle, incomplete }: Sample,
) -> Vec<Metric> {
    use MetricKind::{Counter, Gauge};

    let obstacle = obstacle.map(|obstacle| obstacle.kind);
    let traffic = &node.platform().transport.traffic;
    gauges.push(("ready", "Whether the node is ready", obstacle.is_none().into()));
    counters.extend([
        (
            "log_lines_dropped",
            "Lines that have not reached the log file",
            node.log().dropped_lines(),
        ),
        (
            "sent_bytes",
            "Bytes sent to other nodes, without the headers of TCP",
            traffic.sent.load(Ordering::Relaxed),
        ),
        (
            "received_bytes",
            "Bytes received from other nodes, without the headers of TCP",
            traffic.received.load(Ordering::Relaxed),
        ),
    ]);

    let mut all: Vec<Metric> = gauges.into_iter().map(|row| Gauge.metric(row)).collect();
    all.extend(counters.into_iter().map(|row| Counter.metric(row)));

    // These have a label, and one metric for each of its values.
    all.extend(Gauge.family(
        ("not_ready", "1 for the reason for which the node is not ready", "reason"),
        ObstacleKind::LABELS.map(|(kind, label)| (label, u64::from(obstacle == Some(kind)))),
    ));
    all.extend(Counter.family(
        ("dropped", "What was dropped because of a limit, by limit", "limit"),
        node.log().dropped().into_iter().map(|(limit, times)| (limit.label(), times)),
    ));
    let help =
        "Deliveries that were made although earlier writes or messages were missing, by kind";
    all.extend(Counter.family(("deliveries_incomplete", help, "kind"), incomplete));
    all
}

also_on_node!(
    #[node(Peer)]
    impl PeerHandle {
        /// The present values of the peer's metrics.
        ///
        /// # Errors
        ///
        /// If the peer has stopped.
        pub async fn metrics(&self) -> Result<Vec<Metric>, Stopped> {
            Ok(complete(self, self.look_now(of_peer).await?))
        }
    }
);

also_on_node!(
    #[node(Seed)]
    impl SeedHandle {
        /// The present values of the seed's metrics.
        ///
        /// # Errors
        ///
        /// If the seed has stopped.
        pub async fn metrics(&self) -> Result<Vec<Metric>, Stopped> {
            Ok(complete(self, self.look_now(of_seed).await?))
        }
    }
);
