//! A counter under a lock loses no step. Each client uses only its own peer, and passes no metadata along.

use std::net::SocketAddr;
use std::thread;

use tokio::task::JoinSet;

use super::cluster::{Cluster, claim, get, in_time, put, release, run, wait_for_value};
use crate::support::cpu::heavy_load;
use crate::support::depth::quick_or_deep;

/// Bytes of the report that a holder writes before the counter. The counter's write is sent behind the report.
const REPORT: usize = 200_000;

/// Lets a client at each peer make `steps` steps. A step returns the count that it has read, and each count has to be
/// read once.
fn count(peers: &[SocketAddr], steps: usize, step: impl Fn(SocketAddr) -> u64 + Sync) {
    let client = |peer| (0..steps).map(|_| step(peer)).collect::<Vec<u64>>();
    let read = thread::scope(|scope| {
        let clients: Vec<_> = peers.iter().map(|&peer| scope.spawn(move || client(peer))).collect();
        clients.into_iter().flat_map(|client| client.join().unwrap()).collect()
    });
    assert_each_count_is_read_once(read);
}

fn assert_each_count_is_read_once(mut read: Vec<u64>) {
    read.sort_unstable();
    let (steps, count) = (read.len() as u64, read.last().unwrap() + 1);
    assert!(read.iter().copied().eq(0..steps), "{count} after {steps} steps; read: {read:?}");
}

#[test]
fn a_counter_under_a_lock_loses_no_step_over_http() {
    let _load = heavy_load();
    let (size, steps) = quick_or_deep((3, 4), (9, 10));
    Cluster::on_loopback_and_hosts(size, |mut cluster| {
        let peers = cluster.start_processes(0..size);
        count(&peers, steps, |peer| {
            let grant = claim(peer, "");
            let count = get(peer, "counter").as_u64().unwrap_or(0);
            put(peer, "report", format!("{count}{}", "x".repeat(REPORT)));
            put(peer, "counter", count + 1);
            release(peer, &grant);
            count
        });
        wait_for_value(&peers, "counter", size * steps);
    });
}

#[test]
fn a_counter_under_a_lock_loses_no_step_at_the_shell() {
    const STEP: &str = "
        count=$($ATTACH get --raw counter)
        { echo $count; cat report; } | $ATTACH put --text report - > /dev/null
        $ATTACH put --text counter $((count + 1)) > /dev/null
        echo $count";
    let _load = heavy_load();
    let (size, steps) = quick_or_deep((3, 3), (9, 10));
    Cluster::on_loopback_and_hosts(size, |mut cluster| {
        let peers = cluster.start_processes(0..size);
        cluster.network.sandbox.write("report", &"x".repeat(REPORT));
        put(peers[0], "counter", "0");
        wait_for_value(&peers, "counter", "0");
        count(&peers, steps, |peer| {
            let (code, count, errors) = cluster.lock(peer, &[], STEP);
            assert_eq!(code, 0, "{errors}");
            count.trim_end().parse().unwrap()
        });
        wait_for_value(&peers, "counter", (size * steps).to_string());
    });
}

#[test]
fn a_counter_under_a_lock_loses_no_step_in_the_library() {
    let _load = heavy_load();
    let (size, steps) = quick_or_deep((5, 4), (10, 30));
    Cluster::on_loopback_and_hosts(size, |mut cluster| {
        let members = cluster.start_embedded(0..size);
        let clients = members.iter().map(|member| member.peer.handle()).map(|peer| async move {
            let (store, mut read) = (peer.store(), Vec::new());
            for _ in 0..steps {
                let _claim = in_time("a grant", peer.claim("job")).await.unwrap();
                let count: u64 = store.get_as("counter").await.unwrap().unwrap_or(0);
                // Without a report, the counter often arrives before the seeds have stored the release.
                if count.is_multiple_of(5) {
                    let report = format!("{count}{}", "x".repeat(REPORT));
                    store.put_as("report", &report).await.unwrap();
                }
                store.put_as("counter", &(count + 1)).await.unwrap();
                read.push(count);
            }
            read
        });
        let read = run(async { clients.collect::<JoinSet<_>>().join_all().await });
        assert_each_count_is_read_once(read.concat());
    });
}
