//! The library's view of a cluster of processes.

use harness::Cluster;
use rumormill::internals::proto::machine::network::{DEFAULT_NETWORK, Network};

/// The network that the seeds of a cluster form.
pub fn network_of(cluster: &Cluster) -> Network {
    Network::new(DEFAULT_NETWORK, cluster.seed_addresses().iter().copied().map(Into::into))
}
