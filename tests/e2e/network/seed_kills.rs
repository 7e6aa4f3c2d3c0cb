//! Seeds are killed again and again, and no confirmed change is lost.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rumormill::Peer;
use rumormill::internals::proto::base::address::Addr;
use rumormill::internals::proto::machine::config::PeerConfig;
use rumormill::internals::proto::machine::network::{DEFAULT_NETWORK, Network as Net};
use rumormill::internals::proto::membership::registry::{Record, Status};
use tokio::runtime::Runtime;
use tokio::sync::mpsc;

use crate::harness::Network;
use crate::support::cpu::heavy_load;
use crate::support::depth::{from_env, quick_or_deep};
use crate::support::stub::Stub;
use crate::support::wait::{TIMEOUT, poll};

/// Rounds of the first test at the quick size and in the deep suite, unless RUMORMILL_ROUNDS is set.
const QUICK_ROUNDS: u64 = 4;
const DEEP_ROUNDS: u64 = 25;
/// Peers that register in each round.
const A_ROUND: usize = 20;
/// Seconds of the second test at the quick size and in the deep suite, unless RUMORMILL_STORM is set.
const QUICK_STORM: u64 = 4;
const DEEP_STORM: u64 = 12;
/// Peers that join and leave meanwhile.
const STORM_PEERS: usize = 50;
/// Kills of seeds in the second test, also if a busy machine needs more time for them.
const MIN_KILLS: u32 = 4;

fn net(network: &Network) -> Net {
    Net::new(DEFAULT_NETWORK, network.seeds().into_iter().map(Into::into))
}

/// The registry of each seed, or `None` if one of them does not answer.
async fn lists(stub: &Stub, seeds: &[SocketAddr]) -> Option<Vec<BTreeMap<Addr, Record>>> {
    let mut all = Vec::new();
    for seed in seeds {
        all.push(stub.call(*seed).await.ok()?.list().await.ok()?.into_iter().collect());
    }
    Some(all)
}

#[test]
fn no_answered_registration_is_lost_when_all_seeds_are_killed_under_load() {
    let _load = heavy_load();
    let mut network = Network::with_three_seeds();
    let (seeds, net) = (network.seeds(), net(&network));
    let runtime = Runtime::new().unwrap();
    let mut rng = SmallRng::seed_from_u64(1);
    let mut stubs: Vec<Stub> = Vec::new();
    let mut answered: BTreeSet<Addr> = BTreeSet::new();
    let rounds = from_env("RUMORMILL_ROUNDS").unwrap_or(quick_or_deep(QUICK_ROUNDS, DEEP_ROUNDS));
    for round in 0..rounds {
        let (sender, mut granted) = mpsc::unbounded_channel();
        for _ in 0..A_ROUND {
            let stub = runtime.block_on(Stub::start(&net));
            let seed = *seeds.choose(&mut rng).unwrap();
            let sender = sender.clone();
            runtime.block_on(async {
                let (addr, line) = (stub.addr, stub.call(seed).await);
                let incarnation = stub.incarnation;
                tokio::spawn(async move {
                    if let Ok(mut line) = line
                        && line.register(incarnation).await.is_ok()
                    {
                        let _ = sender.send(addr);
                    }
                });
            });
            stubs.push(stub);
        }
        drop(sender);
        // By then some registrations are confirmed and some are in progress. Each round stops at
        // another point.
        let enough = rng.random_range(0..A_ROUND);
        runtime.block_on(async {
            for _ in 0..enough {
                answered.extend(granted.recv().await);
            }
        });
        for seed in &seeds {
            network.kill(*seed);
        }
        // Registrations that were confirmed just before.
        runtime.block_on(async {
            while let Some(addr) = granted.recv().await {
                answered.insert(addr);
            }
        });
        for seed in &seeds {
            network.start_seed(*seed);
        }
        let mut seen = Vec::new();
        let held = poll(|| {
            let known = runtime.block_on(lists(&stubs[0], &seeds))?;
            seen = known;
            let alive = |list: &BTreeMap<Addr, Record>, peer: &Addr| {
                list.get(peer).is_some_and(|record| record.status == Status::Alive)
            };
            let all = seen.iter().all(|list| answered.iter().all(|peer| alive(list, peer)));
            (all && seen.windows(2).all(|pair| pair[0] == pair[1])).then_some(())
        });
        let lost: Vec<&Addr> = answered
            .iter()
            .filter(|peer| !seen.iter().all(|list| list.contains_key(peer)))
            .collect();
        assert!(held.is_some(), "round {round}: answered for, and not at all seeds: {lost:?}");
    }
    println!("{rounds} rounds, {} of {} registrations answered", answered.len(), stubs.len());
    assert!(answered.len() > stubs.len() / 10, "the seeds were killed before they did anything");
}

/// The time in which seeds are killed, and peers come and go.
struct Storm {
    end: Instant,
    registered: Mutex<BTreeSet<Addr>>,
}

impl Storm {
    /// On a busy machine the storm outlasts its time, until some peers have replaced others.
    fn is_over(&self) -> bool {
        let has_turnover = self.registered.lock().unwrap().len() > STORM_PEERS;
        Instant::now() > if has_turnover { self.end } else { self.end + TIMEOUT }
    }
}

/// A peer that joins and leaves until the storm is over. Returns it if it is a member then.
async fn join_and_leave(net: Net, number: u64, storm: Arc<Storm>) -> Option<Peer> {
    let mut rng = SmallRng::seed_from_u64(number);
    loop {
        let listener = rumormill::bind(([127, 0, 0, 1], 0).into()).await.unwrap();
        let mut config = PeerConfig::new(listener.local_addr().unwrap().into(), net.clone());
        config.broadcast.gossip_count = 0;
        let peer = Peer::start(listener, config).unwrap();
        let stay = Duration::from_millis(rng.random_range(200..3_000));
        tokio::time::sleep(stay).await;
        if peer.status().await.unwrap().registered {
            storm.registered.lock().unwrap().insert(peer.address());
        }
        if storm.is_over() {
            return Some(peer);
        }
        if rng.random_bool(0.2) {
            peer.kill();
        } else {
            peer.leave().await;
        }
        if storm.is_over() {
            return None;
        }
    }
}

#[test]
fn seeds_killed_at_random_converge_to_the_correct_registry() {
    let _load = heavy_load();
    let mut network = Network::with_three_seeds();
    let (seeds, net) = (network.seeds(), net(&network));
    let runtime = Runtime::new().unwrap();
    let mut rng = SmallRng::seed_from_u64(2);
    let seconds = from_env("RUMORMILL_STORM").unwrap_or(quick_or_deep(QUICK_STORM, DEEP_STORM));
    let end = Instant::now() + Duration::from_secs(seconds);
    let storm = Arc::new(Storm { end, registered: Mutex::default() });
    let peers: Vec<_> = (0..STORM_PEERS as u64)
        .map(|number| runtime.spawn(join_and_leave(net.clone(), number, Arc::clone(&storm))))
        .collect();
    let mut kills = 0;
    while !storm.is_over() || kills < MIN_KILLS {
        let seed = *seeds.choose(&mut rng).unwrap();
        network.kill(seed);
        kills += 1;
        std::thread::sleep(Duration::from_millis(rng.random_range(0..600)));
        network.start_seed(seed);
        std::thread::sleep(Duration::from_millis(rng.random_range(0..600)));
    }
    let peers: Vec<Peer> =
        peers.into_iter().filter_map(|peer| runtime.block_on(peer).unwrap()).collect();
    let right: BTreeSet<Addr> = peers.iter().map(Peer::address).collect();
    let stub = runtime.block_on(Stub::start(&net));
    let mut seen = Vec::new();
    // The killed peers are reported dead by their neighbours or by a restarted seed.
    let settled = poll(|| {
        seen = runtime.block_on(lists(&stub, &seeds))?;
        let equal = seen.windows(2).all(|pair| pair[0] == pair[1]);
        (equal && members(&seen[0]) == right).then_some(())
    });
    let differ = |peer: &&Addr| seen.iter().any(|list| list.get(*peer) != seen[0].get(*peer));
    let told = |peer: &Addr| (*peer, seen.iter().map(|l| l.get(peer).cloned()).collect::<Vec<_>>());
    assert!(
        settled.is_some(),
        "after {kills} kills members are {:?}, and should be {right:?}; the seeds differ in {:?}",
        seen.iter().map(members).collect::<Vec<_>>(),
        seen.iter().flat_map(BTreeMap::keys).filter(differ).map(told).collect::<Vec<_>>()
    );
    println!("{kills} seeds killed, {} records, {} members", seen[0].len(), right.len());
    assert!(seen[0].len() > STORM_PEERS);
    runtime.block_on(async {
        for peer in peers {
            peer.leave().await;
        }
    });
}

fn members(list: &BTreeMap<Addr, Record>) -> BTreeSet<Addr> {
    let alive = list.iter().filter(|(_, record)| record.status == Status::Alive);
    alive.map(|(addr, _)| *addr).collect()
}
