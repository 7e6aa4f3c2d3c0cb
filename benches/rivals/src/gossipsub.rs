//! libp2p gossipsub over TCP, Noise and Yamux.
//!
//! It is set up as in its example `chat`, but with the default heartbeat, which the example slows
//! down to keep the log short. All nodes are connected with each other, as after discovery by mDNS,
//! and gossipsub chooses its mesh among them.
//!
//! By default messages are signed, and every copy is checked. Without signatures messages have no
//! origin, and are identified by their content.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::StreamExt;
use libp2p::gossipsub::{
    Behaviour, Config, ConfigBuilder, Event, IdentTopic, MessageAuthenticity, MessageId,
    PublishError, ValidationMode,
};
use libp2p::identity::Keypair;
use libp2p::swarm::SwarmEvent;
use libp2p::{Multiaddr, Swarm, SwarmBuilder, noise, tcp, yamux};
use tokio::sync::{mpsc, oneshot};

use crate::contest::{Inbox, Library, MAX_MESSAGE, Node};
use crate::links;

/// Time for which a large message may wait for a link. By default it would be dropped after 1 to 5 s.
const QUEUE_TIME: Duration = Duration::from_secs(60);

/// The settings that differ over limited and long links.
pub fn settings_over_links() -> String {
    format!(
        "max_transmit_size {MAX_MESSAGE}, idontwant_on_publish, both queue durations {QUEUE_TIME:?}"
    )
}

pub struct Gossipsub {
    signed: bool,
    /// Whether a publisher sends to all nodes, which is the default.
    floods: bool,
    started: Mutex<Vec<Multiaddr>>,
}

impl Gossipsub {
    pub fn new(signed: bool) -> Self {
        Self { signed, floods: true, started: Mutex::default() }
    }

    pub fn mesh() -> Self {
        Self { floods: false, ..Self::new(true) }
    }

    fn behaviour(&self, key: &Keypair, max_message: usize) -> Result<Behaviour, &'static str> {
        let mut config = ConfigBuilder::default();
        config.max_transmit_size(max_message).flood_publish(self.floods);
        if max_message > Config::default_max_transmit_size() {
            config.idontwant_on_publish(true);
            config.publish_queue_duration(QUEUE_TIME).forward_queue_duration(QUEUE_TIME);
        }
        if self.signed {
            return Behaviour::new(
                MessageAuthenticity::Signed(key.clone()),
                config.build().unwrap(),
            );
        }
        let config = config
            .validation_mode(ValidationMode::Anonymous)
            .message_id_fn(|message| MessageId::new(&message.data))
            .build()
            .unwrap();
        Behaviour::new(MessageAuthenticity::Anonymous, config)
    }

    fn swarm(&self, max_message: usize) -> Swarm<Behaviour> {
        SwarmBuilder::with_new_identity()
            .with_tokio()
            .with_tcp(tcp::Config::default(), noise::Config::new, yamux::Config::default)
            .unwrap()
            .with_behaviour(|key| Ok(self.behaviour(key, max_message)?))
            .unwrap()
            // Connections outside of the mesh count as idle, and would by default be closed after
            // 10 s. Gossipsub needs them to announce messages and to repair its mesh.
            .with_swarm_config(|config| {
                config.with_idle_connection_timeout(Duration::from_secs(3600))
            })
            .build()
    }

    async fn start_at(
        &self,
        ip: IpAddr,
        max_message: usize,
        deliver: impl Fn(&[u8]) + Send + 'static,
    ) -> GossipsubNode {
        let mut swarm = self.swarm(max_message);
        let topic = IdentTopic::new("bench");
        swarm.behaviour_mut().subscribe(&topic).unwrap();
        swarm.listen_on(format!("/ip4/{ip}/tcp/0").parse().unwrap()).unwrap();
        let me = loop {
            if let SwarmEvent::NewListenAddr { address, .. } = swarm.select_next_some().await {
                break address;
            }
        };
        let earlier = {
            let mut started = self.started.lock().unwrap();
            started.push(me);
            started[..started.len() - 1].to_vec()
        };
        for address in earlier {
            swarm.dial(address).unwrap();
        }
        let (asks, asked) = mpsc::unbounded_channel();
        tokio::spawn(drive(swarm, topic, asked, deliver));
        GossipsubNode(asks)
    }
}

enum Ask {
    Publish(Vec<u8>),
    /// Publishes, and reports whether the payload was accepted.
    TryPublish(Vec<u8>, oneshot::Sender<bool>),
    /// The number of neighbours in the mesh.
    Mesh(oneshot::Sender<usize>),
}

pub struct GossipsubNode(mpsc::UnboundedSender<Ask>);

impl Library for Gossipsub {
    type Node = GossipsubNode;

    async fn start(self: Arc<Self>, inbox: Inbox) -> GossipsubNode {
        let deliver = move |payload: &[u8]| inbox.received(payload);
        self.start_at(Ipv4Addr::LOCALHOST.into(), Config::default_max_transmit_size(), deliver)
            .await
    }
}

impl links::load::Library for Gossipsub {
    type Node = GossipsubNode;

    async fn start(self: Arc<Self>, ip: IpAddr, inbox: links::ledger::Inbox) -> GossipsubNode {
        self.start_at(ip, MAX_MESSAGE, move |payload| inbox.received(payload)).await
    }
}

async fn drive(
    mut swarm: Swarm<Behaviour>,
    topic: IdentTopic,
    mut asked: mpsc::UnboundedReceiver<Ask>,
    deliver: impl Fn(&[u8]),
) {
    loop {
        // Both branches are safe to cancel: neither consumes anything before it is ready.
        tokio::select! {
            event = swarm.select_next_some() => {
                if let SwarmEvent::Behaviour(Event::Message { message, .. }) = event {
                    deliver(&message.data);
                }
            }
            Some(ask) = asked.recv() => match ask {
                Ask::Publish(payload) => {
                    if let Err(error) = swarm.behaviour_mut().publish(topic.clone(), payload) {
                        eprintln!("gossipsub did not publish: {error}");
                    }
                }
                Ask::TryPublish(payload, answer) => {
                    let _ = answer.send(match swarm.behaviour_mut().publish(topic.clone(), payload) {
                        Ok(_) => true,
                        Err(PublishError::AllQueuesFull(_)) => false,
                        Err(error) => panic!("gossipsub did not publish: {error}"),
                    });
                }
                Ask::Mesh(answer) => {
                    let _ = answer.send(swarm.behaviour().mesh_peers(&topic.hash()).count());
                }
            }
        }
    }
}

impl Node for GossipsubNode {
    async fn is_linked(&self) -> bool {
        self.links().await >= Config::default().mesh_n_low()
    }

    async fn publish(&self, payload: Vec<u8>) {
        self.0.send(Ask::Publish(payload)).unwrap();
    }

    async fn links(&self) -> usize {
        let (answer, answered) = oneshot::channel();
        self.0.send(Ask::Mesh(answer)).unwrap();
        answered.await.unwrap()
    }
}

impl links::load::Node for GossipsubNode {
    async fn is_linked(&self) -> bool {
        Node::is_linked(self).await
    }

    async fn publish(&self, payload: Vec<u8>) -> bool {
        let (answer, answered) = oneshot::channel();
        self.0.send(Ask::TryPublish(payload, answer)).unwrap();
        answered.await.unwrap()
    }
}

pub fn settings() -> String {
    let config = Config::default();
    format!(
        "defaults: mesh of {} ({} to {}), heartbeat {:?}, flood publishing {}; all connected with all, never idle",
        config.mesh_n(),
        config.mesh_n_low(),
        config.mesh_n_high(),
        config.heartbeat_interval(),
        config.flood_publish()
    )
}
