//! Rumormill: three seeds, and peers with a network key and their stores in memory.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use harness::spaces::Space;
use rumormill::internals::logging::Sink;
use rumormill::internals::net::secure::KnownSeeds;
use rumormill::internals::net::secure::Secret;
use rumormill::internals::net::secure::Security;
use rumormill::internals::proto::base::time::Time;
use rumormill::internals::proto::machine::claims::{ClaimRequest, DEFAULT_LEASE};
use rumormill::internals::proto::message::Role;
use rumormill::internals::proto::peer::PeerMachine;
use rumormill::{
    Addr, Event, Filter, Network, NetworkKey, NetworkKeys, Peer, PeerConfig, PeerHandle, Port,
    Received, Seed, SeedConfig, Severity, Value, bind,
};

use super::ledger::{DIGITS, Inbox};
use super::load::{self, Figures, Library, Node, POLL};
use super::rounds::{Contestant, block_on};
use super::scenarios::{CLOCK_WARNINGS, Load, QUEUE_FULL, SUSPICIONS};

pub const CONTESTANT: Contestant = Contestant {
    name: "rumormill",
    settings: || {
        "defaults; links encrypted, messages signed; 3 seeds on unlimited links".to_owned()
    },
    run: |scenario, publisher| {
        let uses_store = matches!(scenario.load, Load::Writes | Load::Join);
        block_on(async { load::run(Rumormill::found(uses_store).await, scenario, publisher).await })
    },
};

const PORT: u16 = 5000;
/// The last bytes of the seeds' addresses. Those of the peers begin at 1.
const SEEDS: [u8; 3] = [201, 202, 203];

const LINKS_CLOSED: &str = "links closed, counted at each end";
const DEATHS: &str = "deaths committed, counted at each seed";

/// Counts events in the logs of all nodes.
#[derive(Debug, Default)]
struct EventCounts(Mutex<BTreeMap<&'static str, u64>>);

impl Sink for EventCounts {
    fn write(&self, _: Role, me: Addr, at: Time, events: &[Event]) {
        for event in events {
            let event = if let Event::Aside(event) = event { event } else { event };
            let name = match event {
                Event::Suspected { .. } => Some(SUSPICIONS),
                Event::ClockSkew { .. } => Some(CLOCK_WARNINGS),
                Event::NeighbourDown { .. } => Some(LINKS_CLOSED),
                Event::DeadNodeCommitted { .. } => Some(DEATHS),
                Event::Note { keys, .. } => {
                    keys.iter().any(|(_, text)| text.contains("queue full")).then_some(QUEUE_FULL)
                }
                _ => None,
            };
            if let Some(name) = name {
                *self.0.lock().unwrap().entry(name).or_default() += 1;
            }
            if (name.is_some() || event.severity() <= Severity::Warn) && load::is_debugging() {
                eprintln!("{} {me} {event}", at.millis());
            }
        }
    }
}

/// The settings that all nodes share.
#[derive(Clone)]
struct Shared {
    network: Network,
    key: NetworkKey,
    events: Arc<EventCounts>,
}

impl Shared {
    /// Listens in the namespace of this thread.
    async fn listen(&self, ip: IpAddr) -> (Port, Addr) {
        let me = SocketAddr::new(ip, PORT);
        let (keys, secret) = (NetworkKeys::of(self.key.clone()), Secret::fresh().unwrap());
        let port = Port::from(bind(me).await.unwrap())
            .with_security(Security::new(keys, secret, KnownSeeds::of(&self.network)))
            .with_sink(self.events.clone());
        (port, me.into())
    }
}

struct Rumormill {
    shared: Shared,
    /// Whether the deliveries are keys of the store instead of messages.
    uses_store: bool,
    peers: Mutex<Vec<PeerHandle>>,
    /// The result of `payloads` before the load.
    payloads_before: Mutex<(u64, u64)>,
    _seeds: Vec<Space>,
}

impl Rumormill {
    /// Starts the seeds.
    async fn found(uses_store: bool) -> Self {
        let mut seeds = Vec::new();
        for number in SEEDS {
            seeds.push(Space::new(number).await);
        }
        let addresses = seeds.iter().map(|seed| SocketAddr::new(seed.ip, PORT).into());
        let network = Network::new("bench", addresses.collect::<Vec<_>>());
        let shared = Shared { network, key: NetworkKey::fresh().unwrap(), events: Arc::default() };
        for seed in &seeds {
            let (shared, ip) = (shared.clone(), seed.ip);
            let start = async move {
                let (port, me) = shared.listen(ip).await;
                Seed::start(port, SeedConfig::new(me, shared.network)).unwrap();
            };
            seed.host.run(start).await;
        }
        let (peers, payloads_before) = Default::default();
        Self { shared, uses_store, peers, payloads_before, _seeds: seeds }
    }

    /// The messages or writes that all peers have received for the first time, and again.
    async fn payloads(&self) -> (u64, u64) {
        let uses_store = self.uses_store;
        let count = move |peer: &PeerMachine| match uses_store {
            true => (peer.replica().counters().received, peer.replica().counters().duplicates),
            false => (peer.counters().received, peer.counters().duplicates),
        };
        let peers = self.peers.lock().unwrap().clone();
        let mut sum = (0, 0);
        for peer in peers {
            let (received, duplicates) = peer.look_inside(count).await.unwrap();
            sum = (sum.0 + received, sum.1 + duplicates);
        }
        sum
    }
}

impl Library for Rumormill {
    type Node = Peer;

    async fn start(self: Arc<Self>, ip: IpAddr, inbox: Inbox) -> Peer {
        let (port, me) = self.shared.listen(ip).await;
        let config = PeerConfig::new(me, self.shared.network.clone()).gossip_count(0);
        let peer = Peer::start(port, config).unwrap();
        self.peers.lock().unwrap().push(peer.handle());
        if self.uses_store {
            tokio::spawn(count_keys(peer.handle(), inbox));
        } else {
            let mut messages = peer.subscribe(Filter::topic("").with_history()).await.unwrap();
            tokio::spawn(async move {
                while let Some(received) = messages.next().await {
                    if let Received::Message(message) = received {
                        inbox.received(&message.payload);
                    }
                }
            });
        }
        peer
    }

    async fn reset_counts(&self) {
        self.shared.events.0.lock().unwrap().clear();
        let payloads = self.payloads().await;
        *self.payloads_before.lock().unwrap() = payloads;
    }

    async fn counts(&self) -> Figures {
        let (after, before) = (self.payloads().await, *self.payloads_before.lock().unwrap());
        let (received, duplicates) = ((after.0 - before.0) as f64, (after.1 - before.1) as f64);
        // The store's counters leave out the keys of snapshots.
        let mut figures = vec![
            ("counters: received", received),
            ("counters: duplicates", duplicates),
            ("counters: copies a delivery", (received + duplicates) / received),
        ];
        let events = self.shared.events.0.lock().unwrap();
        for name in [SUSPICIONS, DEATHS, CLOCK_WARNINGS, LINKS_CLOSED, QUEUE_FULL] {
            figures.push((name, events.get(name).copied().unwrap_or(0) as f64));
        }
        figures
    }
}

/// Records each new key of a replica as a delivery. It polls, because following the changes would
/// give the peer more work.
async fn count_keys(peer: PeerHandle, inbox: Inbox) {
    while let Ok(keys) = peer.look_inside(|peer| peer.replica().store().keys().len()).await {
        (inbox.count()..keys).for_each(|number| inbox.record(number));
        tokio::time::sleep(POLL).await;
    }
}

impl Node for Peer {
    async fn has_joined(&self) -> bool {
        self.handle().look_inside(PeerMachine::is_ready).await.unwrap()
    }

    async fn is_linked(&self) -> bool {
        let status = self.status().await.unwrap();
        status.neighbours.len() >= (status.members.len() - 1).min(3)
    }

    async fn publish(&self, payload: Vec<u8>) -> bool {
        self.publish("", payload).await.unwrap();
        true
    }

    async fn claim(&self, name: String) -> bool {
        let request =
            ClaimRequest { name: name.into(), lease: DEFAULT_LEASE, wait: Duration::ZERO };
        self.claim_with(request).await.inspect_err(|error| eprintln!("{error}")).is_ok()
    }

    async fn write(&self, payload: Vec<u8>) {
        let text = String::from_utf8(payload).unwrap();
        let key = text[..DIGITS].to_owned();
        self.store().put(key, Value::new(&text.into()).unwrap(), None).await.unwrap();
    }
}
