//! The metrics of a node and of its HTTP server, as OpenMetrics text.

use axum::http::header;
use axum::response::{IntoResponse, Response};
use prometheus_client::encoding::text::encode;
use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;

use crate::http::guards::budget::{BUDGET, MAX_CLIENT_BYTES, Overload};
use crate::http::route::REQUEST_TIMES;
use crate::node::timings::{Histogram, Timings};
use crate::node::{Metric, MetricKind};

/// The metrics with one name.
#[derive(Debug)]
struct Family {
    kind: MetricKind,
    metrics: Vec<Metric>,
}

impl Family {
    fn encode_value(&self, value: u64, encoder: MetricEncoder<'_>) -> std::fmt::Result {
        match self.kind {
            MetricKind::Counter => ConstCounter::new(value).encode(encoder),
            MetricKind::Gauge => ConstGauge::new(value).encode(encoder),
        }
    }
}

impl EncodeMetric for Family {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> std::fmt::Result {
        for Metric { label, value, .. } in &self.metrics {
            // A metric without a label is the only one of its name.
            let Some(label) = label else { return self.encode_value(*value, encoder) };
            self.encode_value(*value, encoder.encode_family(&[*label])?)?;
        }
        Ok(())
    }

    fn metric_type(&self) -> MetricType {
        match self.kind {
            MetricKind::Counter => MetricType::Counter,
            MetricKind::Gauge => MetricType::Gauge,
        }
    }
}

impl EncodeMetric for Histogram {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> std::fmt::Result {
        let count = self.buckets.iter().map(|(_, count)| count).sum();
        encoder.encode_histogram::<NoLabelSet>(self.sum, count, &self.buckets, None)
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}

/// The metrics of the HTTP clients: their budget of memory, and the refusals because of the load.
fn of_clients() -> impl Iterator<Item = Metric> {
    let help = "Bytes of memory used by HTTP clients";
    let used = MetricKind::Gauge.metric("client_memory_bytes", help, BUDGET.used() as u64);

    let help = "Memory budget for HTTP clients in bytes; new work waits once 75% is used";
    let limit =
        MetricKind::Gauge.metric("client_memory_limit_bytes", help, MAX_CLIENT_BYTES as u64);

    let help = "HTTP clients rejected or disconnected because of load, by reason";
    let counts = Overload::LABELS.map(|(why, label)| (label, BUDGET.refusals(why)));
    let refused = MetricKind::Counter.family("clients_refused", help, "reason", counts);

    [used, limit].into_iter().chain(refused)
}

/// Answers a scrape with the `metrics` of a node, the times of its disk's `syncs`, and the metrics
/// of the HTTP server.
pub(crate) fn answer(mut metrics: Vec<Metric>, syncs: &Timings) -> Response {
    metrics.extend(of_clients());

    // Consecutive metrics with one name differ in their label, and are registered together.
    let mut registry = Registry::with_prefix("rumormill");
    for family in metrics.chunk_by(|one, other| one.name == other.name) {
        if let Some(Metric { name, help, kind, .. }) = family.first() {
            registry.register(*name, *help, Family { kind: *kind, metrics: family.to_vec() });
        }
    }

    let help = "Duration of disk commits, including the sync";
    registry.register("disk_sync_seconds", help, syncs.read());
    let help = "Time until an HTTP response starts, excluding requests that wait by design: locks, watches, queries, imports and writes with copies";
    registry.register("request_seconds", help, REQUEST_TIMES.read());

    let mut text = String::new();
    // Writing into a string cannot fail.
    let _ = encode(&mut text, &registry);
    let kind = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    ([(header::CONTENT_TYPE, kind)], text).into_response()
}
