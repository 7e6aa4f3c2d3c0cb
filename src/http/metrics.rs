//! The metrics of a node as OpenMetrics text. No label has an address, because each peer that ever
//! ran would add a series.
//!
//! All values are copied between two inputs of the machine, so they are consistent.

use axum::http::header;
use axum::response::{IntoResponse, Response};
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;

use super::budget::{BUDGET, MAX_CLIENT_BYTES, Overload};
use crate::node::NodeLog;
use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;
use crate::proto::machine::readiness::{Obstacle, ObstacleKind};
use crate::proto::membership::registry::Status;
use crate::proto::peer::PeerMachine;
use crate::proto::seed::SeedMachine;

/// Name, help text and value.
type Metric = (&'static str, &'static str, u64);

/// The values of a node at one moment.
#[derive(Debug, Default)]
pub struct Sample {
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

pub fn of_peer(peer: &PeerMachine, now: Time) -> Sample {
    let (gossip, store) = (peer.counters(), peer.replica().counters());
    Sample {
        gauges: gauges_of_peer(peer, now),
        obstacle: peer.obstacle(),
        incomplete: peer.incomplete_deliveries().collect(),
        counters: vec![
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
            ("store_requests_behind", "Requests whose past did not come in time", store.behind),
        ],
    }
}

fn gauges_of_peer(peer: &PeerMachine, now: Time) -> Vec<Metric> {
    let neighbours = peer.neighbours();
    let is_member = |process: &Addr| {
        peer.members().alive(process).is_some() || peer.network().seeds().contains(process)
    };
    let skew = peer.clocks().present(now, is_member, |process| neighbours.contains(process));
    let (store, (held, waiting)) = (peer.replica().store(), peer.claim_counts());
    vec![
        ("registered", "Whether a quorum of seeds has accepted it", peer.is_registered().into()),
        ("members", "Members as this peer knows them", number(peer.members().size())),
        ("neighbours", "Links of the overlay", number(neighbours.len())),
        (
            "contacts_apart",
            "Named peers that belong to another network",
            number(peer.contacts_apart()),
        ),
        ("messages", "Gossip messages held", number(peer.rumors().list().len())),
        (
            "clock_skew_seconds",
            "How far the clock that differs most is from this one's",
            skew.as_secs(),
        ),
        ("claims_held", "Names that this peer holds", number(held)),
        ("claims_waiting", "Claims of this peer that wait for their name", number(waiting)),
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

pub fn of_seed(seed: &SeedMachine, now: Time) -> Sample {
    let is_member = |process: &Addr| {
        seed.registry().alive(process).is_some() || seed.network().seeds().contains(process)
    };
    // Each member has a connection to each seed.
    let skew = seed.clocks().present(now, is_member, |_| true);
    let of = |status| seed.registry().iter().filter(|(_, record)| record.status == status).count();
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
            ("claims_held", "Names for which this seed has voted", number(held)),
            ("claims_waiting", "Peers in this seed's lines for names", number(waiting)),
            ("members_dead", "Records of members voted dead", number(of(Status::Dead))),
            ("members_left", "Records of members that left", number(of(Status::Left))),
        ],
        counters: Vec::new(),
        obstacle: seed.obstacle(),
        incomplete: Vec::new(),
    }
}

/// Counts what was dropped because of a limit, with the limit as the label. All limits are present
/// from the start. So an alert can distinguish a count of zero from a misspelt name.
fn counters(
    label: &'static str,
    all: impl Iterator<Item = (&'static str, u64)>,
) -> Family<[(&'static str, &'static str); 1], Counter> {
    let family = Family::<_, Counter>::default();
    for (value, times) in all {
        family.get_or_create(&[(label, value)]).inc_by(times);
    }
    family
}

/// One gauge for each reason, so that all are present from the start.
fn not_ready(obstacle: Option<ObstacleKind>) -> Family<[(&'static str, &'static str); 1], Gauge> {
    let family = Family::<_, Gauge>::default();
    for (kind, label) in ObstacleKind::LABELS {
        family.get_or_create(&[("reason", label)]).set(i64::from(obstacle == Some(kind)));
    }
    family
}

/// Answers a scrape.
pub fn answer(sample: &Sample, log: &NodeLog) -> Response {
    let drops = log.dropped();
    let mut registry = Registry::with_prefix("rumormill");
    for (name, help, value) in &sample.gauges {
        registry.register(*name, *help, ConstGauge::new(*value));
    }
    for (name, help, value) in &sample.counters {
        registry.register(*name, *help, ConstCounter::new(*value));
    }
    let obstacle = sample.obstacle.as_ref().map(|it| it.kind);
    registry.register(
        "ready",
        "Whether the node is ready",
        ConstGauge::new(u64::from(obstacle.is_none())),
    );
    registry.register(
        "not_ready",
        "1 for the reason for which the node is not ready",
        not_ready(obstacle),
    );
    let drops = counters("limit", drops.iter().map(|(limit, times)| (limit.label(), *times)));
    registry.register("dropped", "What was dropped because of a limit, by limit", drops);
    let help = "Lines that have not reached the log file";
    registry.register("log_lines_dropped", help, ConstCounter::new(log.dropped_lines()));
    let help = "Bytes that HTTP clients take of their budget";
    registry.register("client_memory_bytes", help, ConstGauge::new(number(BUDGET.used())));
    let help = "Bytes of that budget; from three quarters on, new work waits";
    registry.register("client_memory_limit_bytes", help, ConstGauge::new(number(MAX_CLIENT_BYTES)));
    let refused = Overload::LABELS.into_iter().map(|(why, label)| (label, BUDGET.refusals(why)));
    let help = "HTTP clients that were refused or disconnected because of the load, by reason";
    registry.register("clients_refused", help, counters("reason", refused));
    if !sample.incomplete.is_empty() {
        let help =
            "Deliveries that were made although earlier writes or messages were missing, by kind";
        registry.register(
            "deliveries_incomplete",
            help,
            counters("kind", sample.incomplete.iter().copied()),
        );
    }
    let mut text = String::new();
    // Writing into a string cannot fail.
    let _ = encode(&mut text, &registry);
    let kind = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    ([(header::CONTENT_TYPE, kind)], text).into_response()
}
