//! The metrics of a node. No label has an address, because each peer that ever ran would add a
//! series.
//!
//! All values of the machine are copied between two of its inputs, so they are consistent.

use std::sync::atomic::Ordering;

use self::MetricKind::{Counter, Gauge};
use super::handle::{Handle, Stopped, also_on_node};
use super::peer::{Peer, PeerHandle};
use super::seed::{Seed, SeedHandle};
use crate::node::callers::mailbox::Mailbox;
use crate::node::host::inbox::Hosted;
use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;
use crate::proto::machine::readiness::{Obstacle, ObstacleKind};
use crate::proto::membership::registry::Status;
use crate::proto::peer::PeerMachine;
use crate::proto::seed::SeedMachine;

/// One of a node's metrics, for your application's registry.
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
    /// The name, without the `rumormill_` prefix or a counter's `_total` suffix.
    pub name: &'static str,
    /// A short description of the metric.
    pub help: &'static str,
    /// Whether this is a counter or a gauge.
    pub kind: MetricKind,
    /// The name and value of the metric's label. All values of a label are listed consecutively,
    /// and exist from startup.
    pub label: Option<(&'static str, &'static str)>,
    /// The current value.
    pub value: u64,
}

/// How the value of a [`Metric`] changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MetricKind {
    /// A count since the node started.
    Counter,
    /// A value that can go up and down.
    Gauge,
}

impl MetricKind {
    /// A metric of this kind without a label.
    pub(crate) fn metric(self, name: &'static str, help: &'static str, value: u64) -> Metric {
        Metric { name, help, kind: self, label: None, value }
    }

    /// One metric for each value of a label. With all present, an alert can tell zero from a
    /// misspelt name.
    pub(crate) fn family(
        self,
        name: &'static str,
        help: &'static str,
        label: &'static str,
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
    gauges: Vec<Metric>,
    counters: Vec<Metric>,
    /// Why the node is not ready. None if it is.
    obstacle: Option<Obstacle>,
    /// Number of incomplete deliveries of each kind. A seed has none.
    incomplete: Vec<(&'static str, u64)>,
}

fn number(count: usize) -> u64 {
    u64::try_from(count).unwrap_or(u64::MAX)
}

/// Reads the values of a peer's metrics. Each row has a name, a help text and the value.
fn of_peer(peer: &PeerMachine, mailbox: &Mailbox, now: Time) -> Sample {
    let gossip = peer.counters();
    let store = peer.replica().counters();
    Sample {
        gauges: gauges_of_peer(peer, mailbox, now),
        obstacle: peer.obstacle(),
        incomplete: peer.incomplete_deliveries().collect(),
        counters: vec![
            Counter.metric(
                "gossip_published",
                "Messages published by this peer",
                peer.rumors().author.last_number(),
            ),
            Counter.metric(
                "gossip_received",
                "Messages accepted from other peers",
                gossip.received,
            ),
            Counter.metric("gossip_duplicates", "Duplicate messages received", gossip.duplicates),
            Counter.metric(
                "gossip_payloads_sent",
                "Payloads pushed or sent on request",
                gossip.payloads_sent,
            ),
            Counter.metric(
                "gossip_wanted",
                "Messages or message batches requested from other peers",
                gossip.wants,
            ),
            Counter.metric(
                "gossip_missed",
                "Messages missed because other peers dropped them before this peer fetched them",
                peer.rumors().missed(),
            ),
            Counter.metric(
                "gossip_refused",
                "Received messages that were too old, too large or over a limit",
                gossip.refused,
            ),
            Counter.metric(
                "gossip_forged",
                "Messages without a valid signature from their origin",
                gossip.forged,
            ),
            Counter.metric("sync_rounds", "Anti-entropy rounds started", gossip.sync.rounds),
            Counter.metric(
                "sync_digests_matched",
                "Anti-entropy digests from other peers that matched this peer's messages",
                gossip.sync.matched,
            ),
            Counter.metric("sync_messages_sent", "Messages sent by anti-entropy", gossip.sync.sent),
            Counter.metric("store_writes", "Client writes on this replica", store.written),
            Counter.metric(
                "store_writes_received",
                "Writes received from other peers",
                store.received,
            ),
            Counter.metric(
                "store_writes_repaired",
                "Writes sent to repair replicas that were missing them",
                store.repaired,
            ),
            Counter.metric(
                "store_writes_refused",
                "Writes from other replicas that were invalid or over a limit",
                store.refused,
            ),
            Counter.metric(
                "store_snapshots",
                "Store snapshots merged from other replicas",
                store.snapshots,
            ),
            Counter.metric(
                "store_requests_behind",
                "Requests rejected because this replica was missing writes that they needed",
                store.behind,
            ),
        ],
    }
}

/// The values of a peer that rise and fall. Each row has a name, a help text and the value.
fn gauges_of_peer(peer: &PeerMachine, mailbox: &Mailbox, now: Time) -> Vec<Metric> {
    // The skew is the largest measured offset of a member's or seed's clock. Only a neighbour would
    // report that its clock was corrected, so the offsets of the others expire.
    let neighbours = peer.neighbours();
    let is_member = |process: &Addr| {
        peer.members().alive(process).is_some() || peer.network().seeds().contains(process)
    };
    let skew = peer.clocks().present(now, is_member, |process| neighbours.contains(process));

    let store = peer.replica().store();
    let (held, waiting) = peer.claim_counts();
    vec![
        Gauge.metric(
            "registered",
            "Whether a quorum of seeds has accepted this peer",
            peer.is_registered().into(),
        ),
        Gauge.metric("members", "Members known to this peer", number(peer.members().size())),
        Gauge.metric("neighbours", "Links to neighbours", number(neighbours.len())),
        // These are the contacts of a peer without seeds (`Membership::Open`).
        Gauge.metric(
            "contacts_apart",
            "Contacts of this peer that belong to another network",
            number(peer.contacts_apart()),
        ),
        Gauge.metric(
            "lag_seconds",
            "How far this peer lags behind its neighbours' writes or messages",
            peer.lag().as_secs(),
        ),
        Gauge.metric(
            "messages",
            "Messages in the message list",
            number(peer.rumors().list().message_count()),
        ),
        Gauge.metric(
            "clock_skew_seconds",
            "Largest offset between this node's clock and another node's",
            skew.as_secs(),
        ),
        Gauge.metric("claims_held", "Locks that this peer holds", number(held)),
        Gauge.metric("claims_waiting", "Lock requests waiting on this peer", number(waiting)),
        Gauge.metric(
            "store_writes_only_here",
            "Writes on this peer that no other replica is known to have",
            peer.writes_only_here(),
        ),
        Gauge.metric(
            "deliveries_waiting_bytes",
            "Bytes of deliveries waiting for earlier writes or messages",
            number(peer.waiting_deliveries()),
        ),
        Gauge.metric(
            "subscriber_memory_bytes",
            "Bytes of messages buffered for subscribers",
            number(mailbox.bytes()),
        ),
        Gauge.metric("store_keys", "Keys in the store", number(store.keys().len())),
        Gauge.metric(
            "store_bytes",
            "Bytes of keys, values and metadata; at --max-store-bytes, clients cannot add more",
            number(store.bytes()),
        ),
        Gauge.metric(
            "store_siblings",
            "Sibling values, not counting the first value of each key",
            number(store.siblings()),
        ),
        Gauge.metric(
            "store_disk_bytes",
            "Bytes of the database, its journal and the space reserved for a full disk",
            peer.replica().disk.room().map_or(0, |room| room.used),
        ),
        Gauge.metric(
            "store_expiry_lag_seconds",
            "How long the oldest expired value has been waiting for deletion",
            peer.replica().expiry_lag(now).as_secs(),
        ),
        // The last three are about the store's version vector. It has an entry for each run of a
        // replica that has written, until that entry is dropped after the run's end. Two replicas
        // exchange the vector whenever they compare their stores.
        Gauge.metric(
            "store_context_replicas",
            "Entries in the store's version vector, one per run of a replica that has written",
            number(store.context().len()),
        ),
        Gauge.metric(
            "store_context_bytes",
            "Size of the store's version vector in bytes, at most 524288",
            number(store.context().size()),
        ),
        Gauge.metric(
            "store_ended_lives",
            "Past runs of replicas whose entries were removed from the version vector",
            number(store.seals().lives()),
        ),
    ]
}

/// Reads the values of a seed's metrics. Each row has a name, a help text and the value.
fn of_seed(seed: &SeedMachine, now: Time) -> Sample {
    // The skew is the largest measured offset of a member's or seed's clock.
    let is_member = |process: &Addr| {
        seed.registry().alive(process).is_some() || seed.network().seeds().contains(process)
    };
    // Each member is connected to each seed, and would report that its clock was corrected. So no
    // offset has to expire.
    let skew = seed.clocks().present(now, is_member, |_| true);

    let count_of =
        |status| seed.registry().iter().filter(|(_, record)| record.status == status).count();
    let (held, waiting) = seed.claim_counts();
    Sample {
        gauges: vec![
            Gauge.metric(
                "voting",
                "Whether this seed votes; an empty seed first reads the registries of the others",
                seed.is_voting().into(),
            ),
            Gauge.metric(
                "quorum",
                "Whether a quorum of seeds with working disks is connected",
                seed.has_quorum().into(),
            ),
            Gauge.metric("members", "Members", number(seed.registry().size())),
            Gauge.metric(
                "clock_skew_seconds",
                "Largest offset between this node's clock and another node's",
                skew.as_secs(),
            ),
            Gauge.metric(
                "claims_held",
                "Locks for which this seed has an active vote",
                number(held),
            ),
            Gauge.metric(
                "claims_waiting",
                "Peers waiting for a lock on this seed",
                number(waiting),
            ),
            Gauge.metric(
                "members_dead",
                "Records of members voted dead",
                number(count_of(Status::Dead)),
            ),
            Gauge.metric(
                "members_left",
                "Records of members that left",
                number(count_of(Status::Left)),
            ),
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
    let obstacle = obstacle.map(|obstacle| obstacle.kind);
    let traffic = &node.platform().transport.traffic;
    gauges.push(Gauge.metric("ready", "Whether the node is ready", obstacle.is_none().into()));
    counters.extend([
        Counter.metric(
            "log_lines_dropped",
            "Log lines dropped before reaching the log file",
            node.log().dropped_lines(),
        ),
        Counter.metric(
            "sent_bytes",
            "Bytes sent to other nodes, excluding TCP headers",
            traffic.sent.load(Ordering::Relaxed),
        ),
        Counter.metric(
            "received_bytes",
            "Bytes received from other nodes, excluding TCP headers",
            traffic.received.load(Ordering::Relaxed),
        ),
    ]);

    let mut all = gauges;
    all.extend(counters);

    // These have a label, and one metric for each of its values.
    all.extend(Gauge.family(
        "not_ready",
        "1 for the reason why the node is not ready",
        "reason",
        ObstacleKind::LABELS.map(|(kind, label)| (label, u64::from(obstacle == Some(kind)))),
    ));
    all.extend(Counter.family(
        "dropped",
        "Items dropped because of a limit, by limit",
        "limit",
        node.log().dropped().into_iter().map(|(limit, times)| (limit.label(), times)),
    ));
    let help = "Deliveries made while earlier writes or messages were still missing, by kind";
    all.extend(Counter.family("deliveries_incomplete", help, "kind", incomplete));
    all
}

also_on_node!(
    #[node(Peer)]
    impl PeerHandle {
        /// Returns the current values of the peer's metrics.
        ///
        /// # Errors
        ///
        /// Fails if the peer has stopped.
        pub async fn metrics(&self) -> Result<Vec<Metric>, Stopped> {
            Ok(complete(
                self,
                self.with_machine(|peer, waiting, now| of_peer(peer, &waiting.mailbox, now))
                    .await?,
            ))
        }
    }
);

also_on_node!(
    #[node(Seed)]
    impl SeedHandle {
        /// Returns the current values of the seed's metrics.
        ///
        /// # Errors
        ///
        /// Fails if the seed has stopped.
        pub async fn metrics(&self) -> Result<Vec<Metric>, Stopped> {
            Ok(complete(self, self.look_now(of_seed).await?))
        }
    }
);
