//! Helpers that several measurements share.

use std::net::SocketAddr;
use std::time::{SystemTime, UNIX_EPOCH};

use harness::client::try_get;
use harness::{Cluster, Launch, this_build};
use rumormill::internals::proto::machine::network::{DEFAULT_NETWORK, Network};
use tokio::runtime::Builder;

/// The programs in each of these folders. Without a folder, those of this tree.
pub fn builds(folders: &[&str]) -> Vec<Launch> {
    if folders.is_empty() {
        return vec![this_build!()];
    }
    folders.iter().map(|folder| Launch::new(folder, env!("CARGO_TARGET_TMPDIR"))).collect()
}

/// Runs a task on this thread alone, which leaves the other cores to the measured processes.
pub fn on_one_thread<T>(task: impl Future<Output = T>) -> T {
    Builder::new_current_thread().enable_all().build().unwrap().block_on(task)
}

/// Seconds since the Unix epoch. All processes on one machine share this clock.
pub fn now() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs_f64()
}

/// The network that the seeds of a cluster form.
pub fn network_of(cluster: &Cluster) -> Network {
    Network::new(DEFAULT_NETWORK, cluster.seed_addresses().iter().copied().map(Into::into))
}

/// The value of a metric in the answer to `GET /metrics`, by its name with its labels.
pub fn metric_in(metrics: &str, name: &str) -> Option<f64> {
    metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
}

/// Requests one metric from a process.
pub async fn metric(http: SocketAddr, name: &str) -> f64 {
    let metrics = try_get(http, "/metrics").await.unwrap();
    metric_in(&metrics, name).unwrap_or_else(|| panic!("{http} has no metric {name}"))
}
