//! Peers take turns in holding a name, while the real seeds are killed, stopped and cut off. At no
//! moment may two of them hold it.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rumormill::internals::proto::machine::network::{DEFAULT_NETWORK, Network as Net};
use rumormill::{ClaimRequest, Peer, PeerConfig, bind};
use tokio::time::sleep;

use super::cluster;
use crate::support::depth::from_env;

/// Seconds with faults, unless RUMORMILL_CLAIMS is set. A quick run needs as many: on a busy
/// machine too little happens in fewer.
const SECONDS: u64 = 8;
const PEERS: u16 = 4;

/// A time in which a peer held the name for certain.
#[derive(Clone, Debug)]
struct Hold {
    token: u64,
    from: Instant,
    to: Instant,
}

/// Claims the name again and again, each time for a moment.
async fn claims(peer: Peer, number: u16, end: Instant) -> Vec<Hold> {
    let mut rng = SmallRng::seed_from_u64(number.into());
    let mut holds = Vec::new();
    while Instant::now() < end {
        let (lease, wait) = (Duration::from_secs(2), Duration::from_secs(5));
        let request = ClaimRequest { name: "leader".into(), lease, wait };
        let Ok(claim) = peer.handle().claim_with(request).await else { continue };
        let from = Instant::now();
        let (mut to, until) = (from, from + Duration::from_millis(rng.random_range(0..200)));
        while to < until && !claim.is_lost() {
            to = Instant::now();
            sleep(Duration::from_millis(2)).await;
        }
        holds.push(Hold { token: claim.token(), from, to });
    }
    holds
}

#[test]
fn a_name_has_one_holder_at_a_time_while_real_seeds_fail() {
    let mut network = cluster::start();
    let seconds = from_env("RUMORMILL_CLAIMS").unwrap_or(SECONDS);
    let end = Instant::now() + Duration::from_secs(seconds);
    let net = Net::new(DEFAULT_NETWORK, network.seeds().into_iter().map(Into::into));
    let clients = cluster::clients(&network, move |host| async move {
        let mut all = Vec::new();
        for number in 0..PEERS {
            let port = if host.ip().is_loopback() { 0 } else { 20_000 + number };
            let listener = bind(SocketAddr::new(host.ip(), port)).await.unwrap();
            let config = PeerConfig::new(listener.local_addr().unwrap().into(), net.clone());
            let peer = Peer::start(listener, config.gossip_count(0)).unwrap();
            all.push(tokio::spawn(claims(peer, number, end)));
        }
        let mut holds = Vec::new();
        for one in all {
            holds.extend(one.await.unwrap());
        }
        holds
    });
    let done = cluster::inject_faults(&mut network, end);
    let mut holds = clients.join().unwrap();
    holds.sort_by_key(|hold| hold.from);
    let mut gaps = Vec::new();
    for pair in holds.windows(2) {
        let [one, next] = pair else { unreachable!() };
        assert!(one.to <= next.from && one.token < next.token, "{one:?} and {next:?}");
        gaps.push(next.from - one.to);
    }
    gaps.sort();
    println!(
        "killed, stopped, cut: {done:?}; {} holds; gaps {:?}",
        holds.len(),
        gaps.get(gaps.len() / 2)
    );
    assert!(holds.len() > 10, "{holds:?}");
}
