//! Rumormill: three seeds, and the nodes as peers. All settings are the defaults, except that the
//! peers publish no messages of their own.

use std::sync::Arc;

use rumormill::internals::net::secure::{KnownSeeds, NetworkKey, NetworkKeys, Secret, Security};
use rumormill::{Filter, Network, Peer, PeerConfig, Port, Received, Seed, SeedConfig, bind};
use tokio::net::TcpListener;

use crate::contest::{Inbox, Library, Members, Node};

/// How links and messages are protected.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Protection {
    /// Plain links, as without a key file.
    None,
    /// Encrypted links, as with `--key-file` and `--unsigned-gossip`.
    Links,
    /// Encrypted links and signed messages, as with `--key-file`.
    LinksAndMessages,
}

pub struct Rumormill {
    network: Network,
    key: Option<NetworkKey>,
    signed: bool,
    _seeds: Vec<Seed>,
}

impl Rumormill {
    /// Starts the seeds.
    pub async fn found(protection: Protection) -> Self {
        let key = (protection != Protection::None).then(|| NetworkKey::fresh().unwrap());
        let mut listeners = Vec::new();
        for _ in 0..3 {
            listeners.push(bind("127.0.0.1:0".parse().unwrap()).await.unwrap());
        }
        let addresses = listeners.iter().map(|l| l.local_addr().unwrap().into());
        let network = Network::new("bench", addresses.collect::<Vec<_>>());
        let start = |listener: TcpListener| {
            let config = SeedConfig::new(listener.local_addr().unwrap().into(), network.clone());
            Seed::start(port(listener, &network, key.as_ref()), config).unwrap()
        };
        let seeds = listeners.into_iter().map(start).collect();
        Self { network, key, signed: protection == Protection::LinksAndMessages, _seeds: seeds }
    }
}

/// A port whose links are encrypted if there is a key.
fn port(listener: TcpListener, network: &Network, key: Option<&NetworkKey>) -> Port {
    let port = Port::from(listener);
    let Some(key) = key else { return port };
    let (keys, secret) = (NetworkKeys::of(key.clone()), Secret::fresh().unwrap());
    port.with_security(Security::new(keys, secret, KnownSeeds::of(network)))
}

impl Library for Rumormill {
    type Node = Peer;

    async fn start(self: Arc<Self>, inbox: Inbox) -> Peer {
        let listener = bind("127.0.0.1:0".parse().unwrap()).await.unwrap();
        let me = listener.local_addr().unwrap().into();
        let config = PeerConfig::new(me, self.network.clone()).gossip_count(0).signed(self.signed);
        let peer = Peer::start(port(listener, &self.network, self.key.as_ref()), config).unwrap();
        let mut messages = peer.subscribe(Filter::topic("").with_history()).await.unwrap();
        tokio::spawn(async move {
            let mut batch = Vec::new();
            while messages.next_many(&mut batch, 256).await > 0 {
                for received in batch.drain(..) {
                    match received {
                        Received::Message(message) if message.from.is_some() => {
                            inbox.received(&message.payload);
                        }
                        Received::Message(_) => {}
                        Received::Missed(missed) => eprintln!("missed {missed}"),
                    }
                }
            }
        });
        peer.handle().ready().await.unwrap();
        peer
    }
}

impl Node for Peer {
    async fn is_linked(&self) -> bool {
        self.links().await >= 3
    }

    async fn publish(&self, payload: Vec<u8>) {
        self.try_publish("", payload).unwrap();
    }

    async fn links(&self) -> usize {
        self.status().await.unwrap().neighbours.len()
    }

    async fn members(&self) -> Option<Members> {
        let members = self.status().await.unwrap().members;
        let alive = members.iter().filter_map(|addr| addr.socket()).collect();
        Some(Members { me: self.address().socket()?, alive })
    }
}
