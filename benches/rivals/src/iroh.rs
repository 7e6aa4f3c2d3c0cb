//! iroh-gossip: HyParView and Plumtree over QUIC.
//!
//! It is set up as in its example `chat`: all nodes join with the ticket of the first. The parts
//! that need the Internet are replaced. There are no relays and no port mapping. Addresses come
//! from a list in memory instead of iroh's public DNS servers.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::StreamExt;
use iroh::address_lookup::memory::MemoryLookup;
use iroh::endpoint::{PortmapperConfig, presets};
use iroh::protocol::Router;
use iroh::{Endpoint, EndpointId, RelayMode};
use iroh_gossip::api::{Event, GossipReceiver, GossipSender};
use iroh_gossip::proto::{DEFAULT_MAX_MESSAGE_SIZE, HyparviewConfig, PlumtreeConfig};
use iroh_gossip::{ALPN, Gossip, TopicId};

use crate::contest::{Inbox, Library, MAX_MESSAGE, Node};
use crate::links;
use crate::links::scenarios::{Load, Scenario};

const TOPIC: TopicId = TopicId::from_bytes([7; 32]);
/// Number of hops that a message may need in a tree of about 20 nodes.
const DIAMETER: u32 = 5;
/// Bytes that QUIC sends in the first round trip. They double in each further one (RFC 9002, section 7).
const FIRST_WINDOW: usize = 12_000;

#[derive(Default)]
pub struct Iroh {
    tree: PlumtreeConfig,
    addresses: MemoryLookup,
    first: Mutex<Option<EndpointId>>,
}

pub struct IrohNode {
    sender: GossipSender,
    neighbours: Arc<AtomicUsize>,
    _router: Router,
}

impl Iroh {
    /// Sets the graft timeouts as the documentation of `PlumtreeConfig` advises: the first by the diameter of the overlay,
    /// and the second by one hop. With the defaults, nodes would request a payload again while it is still arriving.
    pub fn tuned_for(scenario: &Scenario) -> Self {
        let queued = if scenario.load == Load::Burst { scenario.count } else { 1 };
        let bytes = queued * scenario.bytes;
        let hop = if scenario.distance.is_some() {
            scenario.round_trip() * (1 + bytes.div_ceil(FIRST_WINDOW).ilog2())
        } else {
            let copies = HyparviewConfig::default().active_view_capacity;
            Duration::from_secs_f64((8 * copies * bytes) as f64 / (scenario.mbit * 1e6))
        };
        let tree = PlumtreeConfig {
            graft_timeout_1: hop * DIAMETER,
            graft_timeout_2: hop,
            ..PlumtreeConfig::default()
        };
        Self { tree, ..Self::default() }
    }

    async fn start_at(
        &self,
        ip: IpAddr,
        max_message: usize,
        deliver: impl Fn(&[u8]) + Send + 'static,
    ) -> IrohNode {
        let endpoint = Endpoint::builder(presets::Minimal)
            .relay_mode(RelayMode::Disabled)
            .portmapper_config(PortmapperConfig::Disabled)
            .address_lookup(self.addresses.clone())
            .clear_ip_transports()
            .bind_addr(SocketAddr::new(ip, 0))
            .unwrap()
            .bind()
            .await
            .unwrap();
        self.addresses.add_endpoint_info(endpoint.addr());
        let gossip = Gossip::builder()
            .max_message_size(max_message)
            .broadcast_config(self.tree.clone())
            .spawn(endpoint.clone());
        let router = Router::builder(endpoint.clone()).accept(ALPN, gossip.clone()).spawn();
        let first = *self.first.lock().unwrap().get_or_insert(endpoint.id());
        let ticket = if first == endpoint.id() { Vec::new() } else { vec![first] };
        let (sender, receiver) = gossip.subscribe(TOPIC, ticket).await.unwrap().split();
        let neighbours = Arc::new(AtomicUsize::new(0));
        tokio::spawn(receive(receiver, neighbours.clone(), deliver));
        IrohNode { sender, neighbours, _router: router }
    }
}

impl Library for Iroh {
    type Node = IrohNode;

    async fn start(self: Arc<Self>, inbox: Inbox) -> IrohNode {
        let deliver = move |payload: &[u8]| inbox.received(payload);
        self.start_at(Ipv4Addr::LOCALHOST.into(), DEFAULT_MAX_MESSAGE_SIZE, deliver).await
    }
}

impl links::load::Library for Iroh {
    type Node = IrohNode;

    async fn start(self: Arc<Self>, ip: IpAddr, inbox: links::ledger::Inbox) -> IrohNode {
        self.start_at(ip, MAX_MESSAGE, move |payload| inbox.received(payload)).await
    }
}

async fn receive(
    mut receiver: GossipReceiver,
    neighbours: Arc<AtomicUsize>,
    deliver: impl Fn(&[u8]),
) {
    while let Some(Ok(event)) = receiver.next().await {
        match event {
            Event::Received(message) => deliver(&message.content),
            Event::NeighborUp(_) | Event::NeighborDown(_) => {
                neighbours.store(receiver.neighbors().count(), Ordering::Relaxed);
            }
            Event::Lagged => eprintln!("a subscriber of iroh-gossip lagged behind"),
        }
    }
}

impl Node for IrohNode {
    async fn is_linked(&self) -> bool {
        self.links().await > 0
    }

    async fn publish(&self, payload: Vec<u8>) {
        self.sender.broadcast(payload.into()).await.unwrap();
    }

    async fn links(&self) -> usize {
        self.neighbours.load(Ordering::Relaxed)
    }
}

impl links::load::Node for IrohNode {
    async fn is_linked(&self) -> bool {
        Node::is_linked(self).await
    }

    /// A busy node of iroh-gossip makes the caller wait.
    async fn publish(&self, payload: Vec<u8>) -> bool {
        Node::publish(self, payload).await;
        true
    }
}

pub fn settings() -> String {
    let (view, tree) = (HyparviewConfig::default(), PlumtreeConfig::default());
    format!(
        "defaults: {} neighbours, grafts after {:?}; no relays, addresses from memory, all join at the first",
        view.active_view_capacity, tree.graft_timeout_1
    )
}

/// The settings that differ over limited and long links.
pub fn settings_over_links() -> String {
    format!(
        "max_message_size {MAX_MESSAGE} instead of {DEFAULT_MAX_MESSAGE_SIZE}; grafts after the time of {DIAMETER} hops"
    )
}
