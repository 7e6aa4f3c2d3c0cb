//! A flood of valid registrations from one host, which answers at each registered address.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rumormill::internals::net::secure::Security;
use rumormill::internals::proto::machine::network::{DEFAULT_NETWORK, Network as Name};

use crate::harness::{Network, fresh_key};
use crate::support::cpu::heavy_load;
use crate::support::stub::{Behaviour, Failure, Stub, fresh_security};
use crate::support::wait::{NEVER, TIMEOUT};

/// The host of the flood, which no other member shares.
const SOURCE: [u8; 4] = [127, 0, 0, 2];
/// The members that one host may have here, and the number that it tries to get.
const ALLOWED: usize = 120;
const WANTED: usize = 300;
/// Registrations at the same time.
const AT_ONCE: usize = 20;
/// The greatest growth of a seed in bytes.
const GROWTH: u64 = 10 << 20;

/// Registers until enough attempts have been refused and `may_end` is set. Returns the accepted
/// members and the refusals.
async fn flood(
    name: Name,
    security: Security,
    seed: SocketAddr,
    may_end: Arc<AtomicBool>,
) -> (Vec<Stub>, Vec<String>) {
    let (mut members, mut refused) = (Vec::new(), Vec::new());
    while members.len() + refused.len() < WANTED / AT_ONCE || !may_end.load(Ordering::Relaxed) {
        // These members refuse links. A new peer with links only to them would get its messages
        // late.
        let (any, security, behaviour) =
            ((SOURCE, 0).into(), Some(security.clone()), Behaviour::without_links());
        let stub = Stub::start_with(&name, any, security, behaviour).await;
        let mut line = stub.call(seed).await.unwrap();
        match line.register(stub.incarnation).await {
            Ok(()) => members.push(stub),
            Err(Failure::Denied(reason)) => refused.push(reason),
            Err(Failure::Gone) => panic!("the seed hung up"),
        }
    }
    (members, refused)
}

#[test]
fn a_flood_of_registrations_is_rate_limited_and_delays_no_other_peer() {
    let _load = heavy_load();
    let mut network = Network::of_seeds(3);
    let key = fresh_key();
    // On a busy machine a flooded process may need more than the usual second for a handshake.
    network.env.push(("RUMORMILL_PROBE_TIMEOUT", NEVER.to_owned()));
    network.give_keys("key", &[&key]);
    network.env.push(("RUMORMILL_MAX_MEMBERS_PER_SOURCE", ALLOWED.to_string()));
    network.start_three_seeds();
    network.env.pop();
    let options = ["--gossip-count", "20", "--gossip-interval", "50ms"];
    let mut peers = network.start_peers(3, &options);
    network.wait_for_members(&peers);
    let seeds = network.seeds();
    let before: Vec<u64> = seeds.iter().map(|seed| network.resident(*seed)).collect();
    let name = Name::new(DEFAULT_NETWORK, seeds.iter().copied().map(Into::into));
    let security = fresh_security(&name, &key);
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let may_end = Arc::new(AtomicBool::new(false));
    let floods: Vec<_> = (0..AT_ONCE)
        .map(|place| {
            runtime.spawn(flood(name.clone(), security.clone(), seeds[place % 3], may_end.clone()))
        })
        .collect();
    network.wait_for("the flood", |log| {
        (log.events("registration committed").count() > 100).then_some(())
    });
    let newcomer = network.start_peer(&options);
    peers.push(newcomer);
    // The flood lasts until the newcomer is registered, so the newcomer cannot wait for its end.
    network.wait_for("the newcomer", |log| log.is_registered(newcomer).then_some(()));
    may_end.store(true, Ordering::Relaxed);
    assert_eq!(network.log.of_node(newcomer, "registration denied").count(), 0);
    let (mut members, mut refused) = (Vec::new(), Vec::new());
    for flood in floods {
        let ended = async { tokio::time::timeout(TIMEOUT, flood).await };
        let (let_in, sent_away) = runtime.block_on(ended).expect("it ends").unwrap();
        members.extend(let_in);
        refused.extend(sent_away);
    }
    // Seeds count a registration only once it is decided. So the limit may be exceeded by those
    // that were in progress.
    println!("{} let in, {} refused", members.len(), refused.len());
    assert!((ALLOWED..ALLOWED + 3 * AT_ONCE).contains(&members.len()), "{}", members.len());
    let reason = format!("127.0.0.2 has {ALLOWED} members already");
    assert!(refused.iter().any(|why| why.contains(&reason)), "{refused:?}");
    network.wait_for_messages(&peers, 20 * peers.len());
    for (seed, before) in seeds.iter().zip(before) {
        let grown = network.resident(*seed).saturating_sub(before);
        println!("{seed} grew by {} KiB", grown >> 10);
        assert!(grown < GROWTH, "{seed} grew by {grown} bytes");
    }
    for event in ["suspected", "dead-node proposed"] {
        let ours = network.log.events(event).filter(|line| peers.contains(&line.peer()));
        assert_eq!(ours.count(), 0, "{event}");
    }
}
