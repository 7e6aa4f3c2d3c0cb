//! Times of claims, beside registrations in the same run.

use std::time::{Duration, Instant};

use harness::figures::{millis, show};
use harness::{Cluster, this_build};
use rumormill::{ClaimRequest, Peer, PeerConfig, bind};
use tokio::runtime::Runtime;

use crate::common::network_of;

const LEASE: Duration = Duration::from_secs(1);

async fn start(cluster: &Cluster) -> Peer {
    let listener = bind(([127, 0, 0, 1], 0).into()).await.unwrap();
    let config = PeerConfig::new(listener.local_addr().unwrap().into(), network_of(cluster));
    let peer = Peer::start(listener, config.gossip_count(0)).unwrap();
    peer.ready().await.unwrap();
    peer
}

fn request(name: String) -> ClaimRequest {
    ClaimRequest { name: name.into(), lease: LEASE, wait: Duration::from_secs(30) }
}

/// The time from `free` until another peer, which waits already, holds the name.
async fn next_one(next: &Peer, name: &str, free: impl AsyncFnOnce() -> Instant) -> f64 {
    let handle = next.handle().clone();
    let request = request(name.to_owned());
    let waiting = tokio::spawn(async move {
        let claim = handle.claim_with(request).await.unwrap();
        (Instant::now(), claim)
    });
    tokio::time::sleep(Duration::from_millis(50)).await;
    let freed = free().await;
    let (held, _claim) = waiting.await.unwrap();
    millis(held.saturating_duration_since(freed))
}

/// `registration` is the number of single registrations a second.
pub fn figures(runtime: &Runtime, rounds: usize, registration: f64) {
    runtime.block_on(async {
        let cluster = Cluster::of_seeds(&this_build!());
        let (one, other) = (start(&cluster).await, start(&cluster).await);
        let (mut granted, mut released) = (Vec::new(), Vec::new());
        for round in 0..rounds {
            let asked = Instant::now();
            let claim = one.handle().claim_with(request(format!("job-{round}"))).await.unwrap();
            granted.push(millis(asked.elapsed()));
            if round % 10 == 0 {
                let name = claim.name().to_owned();
                let free = async || {
                    drop(claim);
                    Instant::now()
                };
                released.push(next_one(&other, &name, free).await);
            }
        }
        let mean = granted.iter().sum::<f64>() / rounds as f64;
        show("one claim, 3 seeds", "ms", granted);
        println!(
            "{:<62}{:>10.2}  registrations",
            "a claim takes as long as",
            mean * registration / 1e3
        );
        show("the next one holds the name after a release", "ms", released);
        let mut crashed = Vec::new();
        for round in 0..5 {
            // Its connections close without a word, as after `kill -9`.
            let process = Runtime::new().unwrap();
            let network = network_of(&cluster);
            let name = format!("crash-{round}");
            let claimed = request(name.clone());
            let held = process.spawn(async move {
                let listener = bind(([127, 0, 0, 1], 0).into()).await.unwrap();
                let me = listener.local_addr().unwrap().into();
                let peer = Peer::start(listener, PeerConfig::new(me, network)).unwrap();
                peer.ready().await.unwrap();
                let claim = peer.handle().claim_with(claimed).await.unwrap();
                (peer, claim, Instant::now())
            });
            let (peer, claim, since) = held.await.unwrap();
            let free = async || {
                process.shutdown_background();
                since + LEASE
            };
            crashed.push(next_one(&other, &name, free).await);
            drop((peer, claim));
        }
        show("the same after a crash, from the end of the lease", "ms", crashed);
    });
}
