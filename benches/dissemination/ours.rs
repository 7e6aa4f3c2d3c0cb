//! The load on peers of rumormill.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use harness::host::Host;
use rumormill::internals::net::secure::{KnownSeeds, NetworkKey, NetworkKeys, Secret, Security};
use rumormill::internals::proto::machine::config::{PeerConfig, SeedConfig};
use rumormill::internals::proto::machine::network::Network;
use rumormill::{Filter, Peer, Port, Received, Seed, bind};
use tokio::net::TcpListener;
use tokio::sync::RwLock;

use super::NODES;
use super::load::{Figures, Ledger, Mode, Numbers, WARM_UP, play};

/// A port whose links are encrypted if there is a key.
fn port(listener: TcpListener, network: &Network, key: Option<&NetworkKey>) -> Port {
    let port = Port::from(listener);
    let Some(key) = key else { return port };
    let (keys, secret) = (NetworkKeys::of(key.clone()), Secret::fresh().unwrap());
    port.with_security(Security::new(keys, secret, KnownSeeds::of(network)))
}

/// The trouble of the best-linked peer after two seconds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    None,
    Dies,
    Hangs,
}

impl Fault {
    pub fn parse(text: &str) -> Self {
        match text {
            "dies" => Fault::Dies,
            "hangs" => Fault::Hangs,
            _ => Fault::None,
        }
    }
}

pub async fn run(
    mode: Mode,
    fault: Fault,
    key: Option<&NetworkKey>,
    signed: bool,
) -> (Figures, Vec<(usize, usize)>) {
    let any = "127.0.0.1:0".parse().unwrap();
    let mut listeners = Vec::new();
    for _ in 0..3 {
        listeners.push(bind(any).await.unwrap());
    }
    let seeds = listeners.iter().map(|l| l.local_addr().unwrap().into()).collect::<Vec<_>>();
    let network = Network::new("bench", seeds);
    let _seeds: Vec<Seed> = listeners
        .into_iter()
        .map(|listener| {
            let me = listener.local_addr().unwrap();
            let port = port(listener, &network, key);
            Seed::start(port, SeedConfig::new(me.into(), network.clone())).unwrap()
        })
        .collect();

    let nodes = if mode == Mode::Publisher { 6 } else { NODES };
    let ledger = Arc::new(Ledger::new(nodes, WARM_UP * nodes + mode.messages()));
    let (mut peers, mut hosts) = (Vec::new(), Vec::new());
    let mut numbers = Numbers::new();
    for node in 0..nodes {
        let listener = bind(any).await.unwrap();
        let me = listener.local_addr().unwrap();
        numbers.insert(me, node);
        let config = PeerConfig::new(me.into(), network.clone()).gossip_count(0).signed(signed);
        // A peer that hangs must not block the others, so each gets a thread of its own.
        let host = if fault == Fault::Hangs { Host::alone() } else { Host::shared() };
        let port = port(listener, &network, key);
        let peer = host.run(async { Peer::start(port, config).unwrap() }).await;
        hosts.push(host);
        let mut messages = peer.subscribe(Filter::topic("").with_history()).await.unwrap();
        let ledger = ledger.clone();
        tokio::spawn(async move {
            let mut batch = Vec::new();
            while messages.next_many(&mut batch, 256).await > 0 {
                for received in batch.drain(..) {
                    match received {
                        Received::Message(delivery) if delivery.from.is_some() => {
                            ledger.received(node, &delivery.payload);
                        }
                        Received::Message(_) => {}
                        Received::Missed(missed) => eprintln!("missed {missed}"),
                    }
                }
            }
        });
        // The peers join one after another, as the model of the overlay assumes.
        while !peer.status().await.unwrap().registered {
            tokio::task::yield_now().await;
        }
        peers.push(Some(peer));
    }
    // Either end may list a link first, so both are read.
    let mut edges = BTreeSet::new();
    loop {
        edges.clear();
        let mut low = 0;
        for (node, peer) in peers.iter().flatten().enumerate() {
            let neighbours = peer.status().await.unwrap().neighbours;
            low += usize::from(neighbours.len() < 3);
            let others = neighbours.iter().filter_map(|addr| numbers.get(&addr.socket()?).copied());
            edges.extend(others.map(|other| (node.min(other), node.max(other))));
        }
        if low == 0 {
            break;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let mut degree = vec![0; nodes];
    for (a, b) in &edges {
        degree[*a] += 1;
        degree[*b] += 1;
    }
    let hub = (0..nodes).max_by_key(|node| degree[*node]).unwrap();

    if fault != Fault::None {
        ledger.doom(hub);
    }
    let peers = RwLock::new(peers);
    let figures = play(
        mode,
        &ledger,
        async |node, payload: Vec<u8>| {
            peers.read().await[node].as_ref().unwrap().try_publish("", payload).unwrap();
        },
        async || {
            // Copies are counted at their receivers, like deliveries. A hub that has failed cannot
            // report what it sent.
            let mut copies = 0;
            for (node, peer) in peers.read().await.iter().enumerate() {
                if let Some(peer) = peer.as_ref().filter(|_| fault == Fault::None || node != hub) {
                    let counters = peer.status().await.unwrap().counters;
                    copies += counters.received + counters.duplicates;
                }
            }
            copies
        },
        async |second| {
            if fault == Fault::None || second != 2 {
                return;
            }
            let peer = peers.write().await[hub].take().unwrap();
            if fault == Fault::Dies {
                peer.kill();
            } else {
                hosts[hub].hang();
                std::mem::forget(peer); // otherwise its sockets would close
            }
        },
    )
    .await;
    if std::env::var_os("RUMORMILL_BENCH_DEBUG").is_some() {
        eprintln!("degrees {degree:?}");
        let mut total = rumormill::internals::proto::gossip::Counters::default();
        for peer in peers.read().await.iter().flatten() {
            let c = peer.status().await.unwrap().counters;
            total.prunes += c.prunes;
            total.grafts += c.grafts;
            total.wants += c.wants;
            total.duplicates += c.duplicates;
            total.announced += c.announced;
            total.sync.sent += c.sync.sent;
        }
        eprintln!("{total:?}");
    }
    (figures, edges.into_iter().collect())
}
