//! Measures the processor time of each peer when all start at once. It compares a small fleet with a large one.
//!
//! The programs of each FOLDER take turns; by default those of this tree run alone. All links have a key. A first start
//! has `--ephemeral`. A restart follows `kill -9` of all processes, whose disks have the writes of ten peers.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::time::{Duration, Instant};

use harness::client::{Client, try_get};
use harness::usage::processor_time;
use harness::{Cluster, Launch, Node, SEEDS};
use serde_json::Value;
use tokio::time::{sleep, timeout};

const SIZES: [usize; 2] = [100, 800];
const WRITERS: usize = 10;
const GIVE_UP: Duration = Duration::from_secs(300);

/// The cost of one start of all processes.
struct Start {
    /// The time until each peer has been ready, unless the benchmark has given up.
    took: Option<Duration>,
    /// The processor time of all processes, divided by the number of peers.
    millis_each: f64,
    warnings: usize,
}

/// Starts seeds and peers, each at an address of its own on loopback.
fn spawn(launch: &Launch, peers: usize) -> Cluster {
    let first = Ipv4Addr::new(127, 1, 0, 1);
    // A port below those of outgoing connections is still free after a restart.
    let port = (20_000..30_000).find(|port| TcpListener::bind((first, *port)).is_ok()).unwrap();
    let addresses: Vec<SocketAddr> =
        (first..).take(SEEDS + peers).map(|ip| (ip, port).into()).collect();
    let mut cluster = Cluster::prepare(launch, &addresses[..SEEDS]);
    cluster.start_seeds();
    for addr in &addresses[SEEDS..] {
        cluster.add_http_peer(*addr, &[]);
    }
    cluster
}

/// Waits until each peer has been ready. One peer is asked at a time, so that the questions cost little.
async fn settle(cluster: &mut Cluster, began: Instant) -> Start {
    let all_ready = async {
        for peer in &mut cluster.peers {
            while try_get(peer.addr, "/ready").await.is_none() {
                assert!(peer.process.is_running(), "the peer at {} has ended", peer.addr);
                sleep(Duration::from_millis(50)).await;
            }
        }
        began.elapsed()
    };
    let took = timeout(GIVE_UP, all_ready).await.ok();
    let used: f64 = cluster.pids().into_iter().map(processor_time).sum();
    let warnings = cluster.log().matches(" WARN ").count();
    Start { took, millis_each: used * 1e3 / cluster.peers.len() as f64, warnings }
}

async fn first_start(launch: &Launch, peers: usize) -> Start {
    let (launch, began) = (Launch { options: &["--ephemeral"], ..launch.clone() }, Instant::now());
    settle(&mut spawn(&launch, peers), began).await
}

async fn restart_with_data(launch: &Launch, peers: usize) -> Start {
    let mut cluster = spawn(launch, peers);
    let first = settle(&mut cluster, Instant::now()).await;
    if first.took.is_none() {
        return first;
    }
    for (number, peer) in cluster.peers[..WRITERS].iter().enumerate() {
        Client::connect(peer.addr).await.put(&format!("key-{number}"), "1", &Value::Null).await;
    }
    sleep(Duration::from_secs(5)).await;
    cluster.kill_all();
    std::fs::remove_file(cluster.path("outputfile.txt")).unwrap();
    let began = Instant::now();
    cluster.nodes().for_each(Node::restart);
    settle(&mut cluster, began).await
}

pub async fn measure(builds: &[Launch]) {
    println!(
        "{:<10}{:>6}{:>14}{:>14}{:>8}{:>10}  programs",
        "start", "peers", "ready after", "ms for each", "ratio", "warnings"
    );
    for (kind, has_data) in [("first", false), ("with data", true)] {
        for build in builds {
            let (launch, mut smallest) = (build.clone().with_key(), None);
            for peers in SIZES {
                let Start { took, millis_each, warnings } = if has_data {
                    restart_with_data(&launch, peers).await
                } else {
                    first_start(&launch, peers).await
                };
                let ratio = millis_each / *smallest.get_or_insert(millis_each);
                let took = took.map_or("never".to_owned(), |took| format!("{took:.1?}"));
                println!(
                    "{kind:<10}{peers:>6}{took:>14}{millis_each:>14.1}{ratio:>8.2}{warnings:>10}  {}",
                    launch.programs.display()
                );
            }
        }
    }
}
