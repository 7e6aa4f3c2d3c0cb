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
use crate::node::timings::Timings;
use crate::node::{Metric, MetricKind};

/// The metrics with one name.
#[derive(Debug)]
struct Family(MetricKind, Vec<Metric>);

impl EncodeMetric for Family {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> std::fmt::Result {
        let encode = |value: u64, encoder: MetricEncoder<'_>| match self.0 {
            MetricKind::Counter => ConstCounter::new(value).encode(encoder),
            MetricKind::Gauge => ConstGauge::new(value).encode(encoder),
        };
        for Metric { label, value, .. } in &self.1 {
            let Some(label) = label else { return encode(*value, encoder) };
            encode(*value, encoder.encode_family(&[*label])?)?;
        }
        Ok(())
    }

    fn metric_type(&self) -> MetricType {
        match self.0 {
            MetricKind::Counter => MetricType::Counter,
            MetricKind::Gauge => MetricType::Gauge,
        }
    }
}

/// The sum and the buckets of a histogram.
#[derive(Debug)]
struct Histogram((f64, Vec<(f64, u64)>));

impl EncodeMetric for Histogram {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> std::fmt::Result {
        let (sum, buckets) = &self.0;
        encoder.encode_histogram::<NoLabelSet>(
            *sum,
            buckets.iter().map(|(_, count)| count).sum(),
            buckets,
            None,
        )
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}

fn of_clients() -> impl Iterator<Item = Metric> {
    let memory = [
        (
            "client_memory_bytes",
            "Bytes that HTTP clients take of their budget",
            BUDGET.used() as u64,
        ),
        (
            "client_memory_limit_bytes",
            "Bytes of that budget; from three quarters on, new work waits",
            MAX_CLIENT_BYTES as u64,
        ),
    ];
    let help = "HTTP clients that were refused or disconnected because of the load, by reason";
    let refused = Overload::LABELS.map(|(why, label)| (label, BUDGET.refusals(why)));
    let refused = MetricKind::Counter.family(("clients_refused", help, "reason"), refused);
    memory.into_iter().map(|row| MetricKind::Gauge.metric(row)).chain(refused)
}

/// Answers a scrape.
pub fn answer(mut metrics: Vec<Metric>, syncs: &Timings) -> Response {
    metrics.extend(of_clients());
    let mut registry = Registry::with_prefix("rumormill");
    for family in metrics.chunk_by(|one, other| one.name == other.name) {
        if let Some(Metric { name, help, kind, .. }) = family.first() {
            registry.register(*name, *help, Family(*kind, family.to_vec()));
        }
    }
    registry.register(
        "disk_sync_seconds",
        "Time of each commit to the disk, with its sync",
        Histogram(syncs.read()),
    );
    let help = "Time until the answer to an HTTP request begins, without claims and watches, which wait on purpose";
    registry.register("request_seconds", help, Histogram(REQUEST_TIMES.read()));
    let mut text = String::new();
    // Writing into a string cannot fail.
    let _ = encode(&mut text, &registry);
    let kind = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    ([(header::CONTENT_TYPE, kind)], text).into_response()
}
