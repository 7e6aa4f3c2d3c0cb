//! Measures the cost of the seeds' registry with real seed processes and fsync.
//!
//! [`measure`] covers one registration at a time, a thousand peers at once, a killed seed, a lost
//! quorum, and a registry of 100,000 members.
//!
//! The ratio between the thousand peers and single registrations depends on the disk: a single
//! registration waits for two commits, a thousand wait for the processors. To measure a disk of
//! 3,000 writes a second, run the benchmark in a cgroup with `blkio.throttle.write_iops_device`.

mod claims;
mod large;

use std::time::{Duration, Instant};

use harness::figures::{millis, show, show_head};
use harness::usage::processor_time;
use harness::{Cluster, Launch, this_build};
use rumormill::internals::net::secure::{KnownSeeds, NetworkKey, NetworkKeys, Secret, Security};
use tokio::runtime::Runtime;

use crate::common::network_of;
use crate::stub::{Failure, Stub};

/// Peers that register at the same time.
const CROWD: usize = 1_000;

pub fn measure(rounds: usize) {
    let runtime = Runtime::new().unwrap();
    show_head();
    let alone = runtime.block_on(one_by_one(rounds));
    let crowds: Vec<f64> = (0..5).map(|_| runtime.block_on(crowd(None)).rate).collect();
    let best = crowds.iter().copied().fold(0.0, f64::max);
    show("registrations a second, 1,000 peers at once, 3 seeds", "/s", crowds);
    println!("{:<62}{:>10.1}  times one by one", "the best of these", best / alone);
    runtime.block_on(one_killed());
    runtime.block_on(no_quorum());
    runtime.block_on(large::figures());
}

/// Measures how soon a name is held, beside registrations.
pub fn measure_claims(rounds: usize) {
    let runtime = Runtime::new().unwrap();
    claims::figures(&runtime, rounds, runtime.block_on(one_by_one(rounds)));
}

/// Registers one peer after another, each over an open connection. Returns registrations a second.
async fn one_by_one(rounds: usize) -> f64 {
    let cluster = Cluster::of_seeds(&this_build!());
    let mut times = Vec::new();
    let mut stubs = Vec::new();
    let mut asked = Duration::ZERO;
    for round in 0..rounds {
        let stub = Stub::start(&network_of(&cluster)).await;
        let mut line = stub.call(cluster.seed_address(round % 3)).await.unwrap();
        let start = Instant::now();
        line.register(stub.incarnation).await.unwrap();
        asked += start.elapsed();
        times.push(millis(start.elapsed()));
        stubs.push(stub);
    }
    show("one registration, 3 seeds", "ms", times);
    rounds as f64 / asked.as_secs_f64()
}

/// The cost of a thousand registrations.
struct Crowd {
    /// Registrations a second.
    rate: f64,
    /// Processor time of one registration in microseconds: of the process with all peers, and of
    /// all seeds.
    client: f64,
    seeds: f64,
}

/// Measures only the thousand peers and their processor time.
pub fn measure_crowds(rounds: usize) {
    let runtime = Runtime::new().unwrap();
    let crowds: Vec<Crowd> = (0..rounds).map(|_| runtime.block_on(crowd(None))).collect();
    let of = |figure: fn(&Crowd) -> f64| crowds.iter().map(figure).collect();
    show("registrations a second, 1,000 peers at once, 3 seeds", "/s", of(|crowd| crowd.rate));
    show("processor time of a registration, the client", "us", of(|crowd| crowd.client));
    show("processor time of a registration, the seeds", "us", of(|crowd| crowd.seeds));
}

/// Compares a thousand peers over encrypted links with plain ones, in turns.
pub fn measure_encryption(rounds: usize) {
    let runtime = Runtime::new().unwrap();
    let key = NetworkKey::fresh().unwrap();
    let (mut sealed, mut plain) = (Vec::new(), Vec::new());
    for _ in 0..rounds {
        sealed.push(runtime.block_on(crowd(Some(&key))));
        plain.push(runtime.block_on(crowd(None)));
    }
    for (links, crowds) in [("encrypted", &sealed), ("plain", &plain)] {
        let of = |figure: fn(&Crowd) -> f64| crowds.iter().map(figure).collect();
        show(&format!("registrations a second, {links} links"), "/s", of(|crowd| crowd.rate));
        show(&format!("processor time, the client, {links}"), "us", of(|crowd| crowd.client));
        show(&format!("processor time, the seeds, {links}"), "us", of(|crowd| crowd.seeds));
    }
    let ratios = sealed.iter().zip(&plain).map(|(a, b)| a.rate / b.rate).collect();
    show("registrations a second, encrypted against plain", "times", ratios);
}

/// A thousand peers register at the same time. Returns registrations a second until the last
/// answer.
async fn crowd(key: Option<&NetworkKey>) -> Crowd {
    let cluster = Cluster::of_seeds(&Launch { key: key.map(NetworkKey::line), ..this_build!() });
    let mut lines = Vec::new();
    for place in 0..CROWD {
        let security = key.map(|key| {
            let (keys, secret) = (NetworkKeys::of(key.clone()), Secret::fresh().unwrap());
            Security::new(keys, secret, KnownSeeds::of(&network_of(&cluster)))
        });
        let any = ([127, 0, 0, 1], 0).into();
        let stub = Stub::start_as(&network_of(&cluster), any, security).await;
        let line = stub.call(cluster.seed_address(place % 3)).await.unwrap();
        lines.push((stub, line));
    }
    let used = || {
        let seeds: f64 = (0..3).map(|place| processor_time(cluster.pids()[place])).sum();
        (processor_time(std::process::id()), seeds)
    };
    let before = used();
    let start = Instant::now();
    let asking: Vec<_> = lines
        .into_iter()
        .map(|(stub, mut line)| {
            tokio::spawn(async move {
                // A denied peer tries again, as real peers do. So many probes over encrypted links
                // may take longer than a probe's timeout.
                while let Err(failure) = line.register(stub.incarnation).await {
                    assert!(matches!(failure, Failure::Denied(_)), "{failure:?}");
                }
                (stub, line)
            })
        })
        .collect();
    let mut answered = Vec::new();
    for asking in asking {
        answered.push(asking.await.unwrap());
    }
    let rate = CROWD as f64 / start.elapsed().as_secs_f64();
    let after = used();
    let each = |time: f64| time * 1e6 / CROWD as f64;
    Crowd { rate, client: each(after.0 - before.0), seeds: each(after.1 - before.1) }
}

/// One seed is killed while peers register. Each peer then tries the next seed, as real peers do,
/// so that no registration fails.
async fn one_killed() {
    let mut cluster = Cluster::of_seeds(&this_build!());
    let mut times = Vec::new();
    let mut failed = 0;
    let mut stubs = Vec::new();
    for round in 0..400 {
        if round == 100 {
            cluster.seeds[0].process.kill();
        }
        let stub = Stub::start(&network_of(&cluster)).await;
        let start = Instant::now();
        let mut done = false;
        for next in 0..3 {
            let Ok(mut line) = stub.call(cluster.seed_address(round + next)).await else {
                continue;
            };
            match line.register(stub.incarnation).await {
                Ok(()) => done = true,
                Err(Failure::Gone) => continue,
                Err(Failure::Denied(reason)) => println!("denied: {reason}"),
            }
            break;
        }
        failed += usize::from(!done);
        times.push(millis(start.elapsed()));
        stubs.push(stub);
    }
    show("registration while one of three seeds is killed", "ms", times);
    println!("{:<62}{failed:>10}  of 400", "of these failed");
}

/// Measures how long a peer waits for the answer that one of three seeds is no quorum.
async fn no_quorum() {
    let mut cluster = Cluster::of_seeds(&this_build!());
    let stub = Stub::start(&network_of(&cluster)).await;
    stub.call(cluster.seed_address(0)).await.unwrap().register(stub.incarnation).await.unwrap();
    cluster.seeds[1].process.kill();
    cluster.seeds[2].process.kill();
    let mut times = Vec::new();
    for _ in 0..5 {
        let stub = Stub::start(&network_of(&cluster)).await;
        let mut line = stub.call(cluster.seed_address(0)).await.unwrap();
        let start = Instant::now();
        let told = line.register(stub.incarnation).await;
        times.push(millis(start.elapsed()));
        assert!(
            matches!(&told, Err(Failure::Denied(reason)) if reason.contains("1 of 3")),
            "{told:?}"
        );
    }
    show("refusal without a quorum", "ms", times);
}
