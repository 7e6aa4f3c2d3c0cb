//! Replicas without seeds, each in a process, with links and HTTP at one port.

use std::net::SocketAddr;

use harness::client::{wait_for_answer, wait_for_body};
use harness::{Cluster, Launch, free_addresses, this_build};

pub async fn start(count: usize, is_durable: bool) -> Cluster {
    let options: &[&str] = if is_durable { &[] } else { &["--ephemeral"] };
    let mut cluster = Cluster::prepare(&Launch { options, ..this_build!() }, &[]);
    let addresses = free_addresses(count);
    let all = addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    for addr in &addresses {
        cluster.add_http_peer(*addr, &["--peers", &all]);
    }
    for addr in addresses {
        wait_until_ready(addr, count).await;
    }
    cluster
}

/// Waits until a replica is ready and sees `view` replicas.
pub async fn wait_until_ready(addr: SocketAddr, view: usize) {
    wait_for_answer(addr, "/ready").await;
    wait_for_body(addr, "/view", |seen| seen.matches(':').count() == view + 1).await;
}
