//! A running peer in a program: start it, publish, receive messages, query it, and leave.
//!
//! [`Peer`] is the running node, and a [`PeerHandle`] queries it from any task. Both only pass
//! requests to the machine. A slow subscriber never blocks the peer. It misses messages instead,
//! and receives a count of them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;
use tokio::time::timeout;

#[cfg(feature = "durable")]
use super::handle::StartError;
use super::handle::{Handle, Node, Stopped};
use super::inbox::Inbound;
use super::listener::Port;
use super::store::Store;
use super::waiters::{PeerWaiters, Received, Subscriber};
use crate::proto::commands::{MemberEvent, PeerCommand, PublishError, ReplyTo, TopicError};
use crate::proto::config::{InvalidConfig, PeerConfig, check_tags};
use crate::proto::gossip::topic::with_topic;
use crate::proto::gossip::{Counters, MAX_PAYLOAD, MessageId};
use crate::proto::message::{Addr, Incarnation};
use crate::proto::operator::{OperatorCommand, OperatorReply};
use crate::proto::peer::PeerMachine;
use crate::proto::tags::TagMap;
#[cfg(feature = "durable")]
use crate::storage::{NeighboursFile, OpenReplica};

/// Maximum number of messages queued for a subscriber. Further messages are dropped and counted.
const MAX_UNTAKEN: usize = 65_536;

/// Initial and maximum interval for polling a peer's readiness.
const READY_PAUSES: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(250));

/// Maximum time that leaving takes (docs/CONTRACT.md).
const LEAVE_LIMIT: Duration = Duration::from_secs(2);

/// A running peer.
pub type Peer = Node<PeerMachine>;

/// Queries a peer from any task. Cheap to clone.
pub type PeerHandle = Handle<PeerMachine>;

/// The state of a peer at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// Whether a quorum of seeds has accepted it.
    pub registered: bool,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// The members in the peer's list, including itself, by address.
    pub members: Vec<Addr>,
    /// Its neighbours, by address.
    pub neighbours: Vec<Addr>,
    /// Number of gossip messages that it holds.
    pub messages: usize,
    /// Its gossip counters.
    pub counters: Counters,
}

impl PeerStatus {
    fn of(machine: &PeerMachine) -> Self {
        Self {
            registered: machine.is_registered(),
            incarnation: machine.incarnation(),
            members: machine.members().members().map(|(addr, _)| *addr).collect(),
            neighbours: machine.neighbours(),
            messages: machine.rumors().list().len(),
            counters: machine.counters().clone(),
        }
    }
}

/// The messages that a peer delivers.
#[derive(Debug)]
pub struct Messages(mpsc::Receiver<Received>);

impl Messages {
    /// The next message. None once the peer has stopped.
    pub async fn next(&mut self) -> Option<Received> {
        self.0.recv().await
    }

    /// Waits for one message, and takes all that have arrived by then, up to `limit`. Returns their
    /// number. Zero means that the peer has stopped.
    pub async fn next_many(&mut self, into: &mut Vec<Received>, limit: usize) -> usize {
        self.0.recv_many(into, limit).await
    }
}

/// The membership events of a peer.
#[derive(Debug)]
pub struct MemberEvents(mpsc::UnboundedReceiver<MemberEvent>);

impl MemberEvents {
    /// The next event. None once the peer has stopped.
    pub async fn next(&mut self) -> Option<MemberEvent> {
        self.0.recv().await
    }
}

/// The changes of members' tags.
#[derive(Debug)]
pub struct TagChanges(mpsc::UnboundedReceiver<(Addr, TagMap)>);

impl TagChanges {
    /// The next member whose tags have changed, with its present tags. It may be this peer. None once
    /// the peer has stopped.
    pub async fn next(&mut self) -> Option<(Addr, TagMap)> {
        self.0.recv().await
    }
}

/// Publishes messages through a peer from any task. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Publisher(PeerHandle);

impl Publisher {
    /// As [`Peer::publish`].
    ///
    /// # Errors
    ///
    /// If the payload is too long, or the peer is leaving or has stopped.
    pub async fn publish(&self, payload: impl Into<Bytes>) -> Result<MessageId, PublishError> {
        let payload = payload.into();
        let publish = |waiting: &mut PeerWaiters, answer| {
            let token = waiting.next_token();
            waiting.published.insert(token, answer);
            Some(PeerCommand::Publish { token, payload })
        };
        self.0.ask(publish).await.unwrap_or(Err(PublishError::Leaving))
    }

    /// As [`Peer::publish_to`].
    ///
    /// # Errors
    ///
    /// As [`Publisher::publish`], and if the topic is empty or has more than 255 bytes.
    pub async fn publish_to(
        &self,
        topic: &str,
        payload: impl AsRef<[u8]>,
    ) -> Result<MessageId, TopicError> {
        let payload = with_topic(topic, payload.as_ref()).ok_or(TopicError::Length)?;
        Ok(self.publish(payload).await?)
    }

    /// Publishes without waiting for the message's id.
    ///
    /// # Errors
    ///
    /// If the payload is too long, the peer has stopped, or its inbox is full. Then nothing was
    /// published, and the caller may try again. Above the rate that [`PublishError::Busy`]
    /// describes, a message is dropped and counted (`rumormill_dropped_total`), without an error
    /// here.
    pub fn post(&self, payload: impl Into<Bytes>) -> Result<(), PublishError> {
        let payload = payload.into();
        if payload.len() > MAX_PAYLOAD {
            return Err(PublishError::TooLong(payload.len()));
        }
        let publish = Box::new(|waiting: &mut PeerWaiters| {
            Some(PeerCommand::Publish { token: waiting.next_token(), payload })
        });
        self.0.inbox.try_send(Inbound::Ask(publish)).map_err(|error| match error {
            TrySendError::Full(_) => PublishError::Busy,
            TrySendError::Closed(_) => PublishError::Leaving,
        })
    }
}

impl PeerHandle {
    /// A handle that publishes through this peer.
    pub fn publisher(&self) -> Publisher {
        Publisher(self.clone())
    }

    /// The key-value store at this peer.
    pub fn store(&self) -> Store {
        Store::new(self.clone())
    }

    /// Subscribes to future membership events.
    ///
    /// # Errors
    ///
    /// If the peer has stopped.
    pub async fn member_events(&self) -> Result<MemberEvents, Stopped> {
        let (sender, receiver) = mpsc::unbounded_channel();
        self.tell(|waiting| {
            waiting.watchers.push(sender);
            None
        })
        .await?;
        Ok(MemberEvents(receiver))
    }

    /// Subscribes to future changes of members' tags.
    ///
    /// # Errors
    ///
    /// If the peer has stopped.
    pub async fn tag_changes(&self) -> Result<TagChanges, Stopped> {
        let (sender, receiver) = mpsc::unbounded_channel();
        self.tell(|waiting| {
            waiting.tag_watchers.push(sender);
            None
        })
        .await?;
        Ok(TagChanges(receiver))
    }

    /// Waits until the peer is ready: [`PeerMachine::is_ready`].
    ///
    /// # Errors
    ///
    /// If the peer has stopped.
    pub async fn ready(&self) -> Result<(), Stopped> {
        let (mut pause, longest) = READY_PAUSES;
        while !self.look(PeerMachine::is_ready).await? {
            // The machine reports no event when its replica has caught up, so this checks again
            // after a pause.
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(longest);
        }
        Ok(())
    }

    /// Executes a command of an operator.
    ///
    /// # Errors
    ///
    /// If the peer has stopped.
    pub async fn operate(&self, order: OperatorCommand) -> Result<OperatorReply, Stopped> {
        self.ask(|waiting, answer| {
            let token = waiting.next_token();
            waiting.operated.insert(token, answer);
            Some(PeerCommand::Operate { token, order })
        })
        .await
    }

    /// As [`Peer::set_tags`].
    ///
    /// # Errors
    ///
    /// If the tags are too long.
    pub async fn set_tags(&self, tags: TagMap) -> Result<(), InvalidConfig> {
        check_tags(&tags)?;
        // Ignore `Stopped`: the tags of a stopped peer no longer matter.
        let _ = self.tell(|_| Some(PeerCommand::Tag(tags))).await;
        Ok(())
    }

    /// The tags of a member. Empty if it has none.
    ///
    /// # Errors
    ///
    /// If the peer has stopped.
    pub async fn tags_of(&self, member: Addr) -> Result<TagMap, Stopped> {
        self.look(move |machine| machine.tags_of(&member).cloned().unwrap_or_default()).await
    }

    /// The present state of the peer.
    ///
    /// # Errors
    ///
    /// If the peer has stopped.
    pub async fn status(&self) -> Result<PeerStatus, Stopped> {
        self.look(PeerStatus::of).await
    }
}

/// Makes a peer sign its messages if the links of this port are encrypted.
fn signing(machine: PeerMachine, port: &Port) -> PeerMachine {
    match &port.security {
        Some(security) => machine.signing(Arc::new(security.clone())),
        None => machine,
    }
}

/// Writes the neighbours to disk until the peer has stopped. If all links are lost, the last
/// neighbours stay in the file, because the peer dials them after a restart.
#[cfg(feature = "durable")]
async fn keep_neighbours(peer: PeerHandle, file: NeighboursFile) -> Result<(), Stopped> {
    let mut events = peer.member_events().await?;
    loop {
        let neighbours = peer.look(PeerMachine::neighbours).await?;
        if !neighbours.is_empty() {
            let file = file.clone();
            // A failed write only costs some seconds at the next start. A failing disk is reported
            // elsewhere.
            let _ = tokio::task::spawn_blocking(move || file.write(&neighbours)).await;
        }
        while !matches!(
            events.next().await.ok_or(Stopped)?,
            MemberEvent::NeighbourUp(_) | MemberEvent::NeighbourDown(_)
        ) {}
    }
}

impl Peer {
    /// Starts a peer on the current tokio runtime. `config.me` is the address that other processes
    /// dial. It equals the listen address, unless that is a wildcard such as `0.0.0.0`.
    ///
    /// # Errors
    ///
    /// If a peer cannot run with these settings.
    ///
    /// # Panics
    ///
    /// Outside of a tokio runtime.
    pub fn start(port: impl Into<Port>, config: PeerConfig) -> Result<Self, InvalidConfig> {
        config.check()?;
        let (me, network, port) = (config.me, config.network.clone(), port.into());
        let machine = signing(PeerMachine::new(config, super::random_seed()), &port);
        Ok(Self::run(machine, port, me, network))
    }

    /// Starts a peer that keeps its replica of the store on disk, and resumes from the stored
    /// state.
    ///
    /// # Errors
    ///
    /// If a peer cannot run with these settings, or the disk writer cannot be started.
    ///
    /// # Panics
    ///
    /// Outside of a tokio runtime.
    #[cfg(feature = "durable")]
    pub fn start_durable(
        port: impl Into<Port>,
        config: PeerConfig,
        mut replica: OpenReplica,
    ) -> Result<Self, StartError> {
        config.check()?;
        let (me, network, port) = (config.me, config.network.clone(), port.into());
        let neighbours = (!network.has_seeds()).then(|| NeighboursFile::of(replica.directory()));
        let machine = signing(PeerMachine::new(config, super::random_seed()), &port);
        let machine = machine
            .recovered(replica.take_store())
            .linked_before(neighbours.as_ref().map(NeighboursFile::read).unwrap_or_default());
        let peer = Self::run_durable(machine, port, me, network, |(durable, failed)| {
            replica.start(durable, failed)
        })?;
        if let Some(neighbours) = neighbours {
            tokio::spawn(keep_neighbours(peer.handle().clone(), neighbours));
        }
        Ok(peer)
    }

    /// Publishes a payload to all peers, and returns the message's id.
    ///
    /// # Errors
    ///
    /// If the payload is too long, or the peer is leaving or has stopped.
    pub async fn publish(&self, payload: impl Into<Bytes>) -> Result<MessageId, PublishError> {
        self.publisher().publish(payload).await
    }

    /// Publishes a payload under a topic. All peers relay it, but only subscribers to the topic
    /// receive it ([`Peer::messages_of`]).
    ///
    /// # Errors
    ///
    /// As [`Peer::publish`], and if the topic is empty or has more than 255 bytes.
    pub async fn publish_to(
        &self,
        topic: &str,
        payload: impl AsRef<[u8]>,
    ) -> Result<MessageId, TopicError> {
        self.publisher().publish_to(topic, payload).await
    }

    /// A handle that publishes through this peer.
    pub fn publisher(&self) -> Publisher {
        self.handle().publisher()
    }

    /// The key-value store at this peer.
    pub fn store(&self) -> Store {
        self.handle().store()
    }

    /// Subscribes to future messages that have no topic.
    ///
    /// # Errors
    ///
    /// If the peer has stopped.
    pub async fn messages(&self) -> Result<Messages, Stopped> {
        self.subscribe(None).await
    }

    /// Subscribes to future messages with this topic.
    ///
    /// # Errors
    ///
    /// If the peer has stopped.
    pub async fn messages_of(&self, topic: impl Into<Arc<str>>) -> Result<Messages, Stopped> {
        self.subscribe(Some(topic.into())).await
    }

    async fn subscribe(&self, topic: Option<Arc<str>>) -> Result<Messages, Stopped> {
        let (to, receiver) = mpsc::channel(MAX_UNTAKEN);
        let subscribe = |waiting: &mut PeerWaiters| {
            waiting.subscribers.push(Subscriber::new(topic, to));
            None
        };
        self.handle().tell(subscribe).await?;
        Ok(Messages(receiver))
    }

    /// Subscribes to future membership events.
    ///
    /// # Errors
    ///
    /// If the peer has stopped.
    pub async fn events(&self) -> Result<MemberEvents, Stopped> {
        self.handle().member_events().await
    }

    /// Waits until the peer is ready: a quorum of seeds has registered it, and its store has the data
    /// that other peers had. Without seeds, only the second part applies.
    ///
    /// # Errors
    ///
    /// If the peer has stopped.
    pub async fn ready(&self) -> Result<(), Stopped> {
        self.handle().ready().await
    }

    /// Replaces the tags of this peer: short name-value pairs such as `role=web`. All members get
    /// the change. Names and values together are limited to 512 bytes.
    ///
    /// # Errors
    ///
    /// If the tags are too long.
    pub async fn set_tags(&self, tags: TagMap) -> Result<(), InvalidConfig> {
        self.handle().set_tags(tags).await
    }

    /// The present state of the peer.
    ///
    /// # Errors
    ///
    /// If the peer has stopped.
    pub async fn status(&self) -> Result<PeerStatus, Stopped> {
        self.handle().status().await
    }

    /// Leaves the network and stops. This takes at most 2 s, even if the leave announcement has not
    /// reached all neighbours.
    pub async fn leave(self) {
        let abort = self.abort_handle();
        if timeout(LEAVE_LIMIT, self.end()).await.is_err() {
            abort.abort();
        }
    }
}

/// Maximum number of incoming requests queued for the program. Further requests get no reply.
const MAX_REQUESTS: usize = 1_024;

/// Why a request has no reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// The request is longer than a message may be.
    #[error("a request has at most {MAX_PAYLOAD} bytes, and this one has {0}")]
    TooLong(usize),
    /// The member has not replied, for this reason.
    #[error("no reply: {0}")]
    NoReply(String),
    /// This peer has stopped.
    #[error("the peer has stopped")]
    Stopped,
}

/// A request sent by the program at another member, or by this program to itself.
#[derive(Debug)]
pub struct Request {
    /// The member that sent it.
    pub from: Addr,
    /// Its content.
    pub payload: Bytes,
    reply_to: ReplyTo,
    peer: PeerHandle,
}

impl Request {
    /// Sends the reply. Without one, the other program waits for 5 s.
    ///
    /// # Errors
    ///
    /// If the reply is longer than a message may be, or this peer has stopped.
    pub async fn reply(self, payload: impl Into<Bytes>) -> Result<(), RequestError> {
        let (payload, to) = (payload.into(), self.reply_to);
        if payload.len() > MAX_PAYLOAD {
            return Err(RequestError::TooLong(payload.len()));
        }
        let reply = move |_: &mut PeerWaiters| Some(PeerCommand::Reply { to, payload });
        self.peer.tell(reply).await.map_err(|_| RequestError::Stopped)
    }
}

/// A stream of incoming requests.
#[derive(Debug)]
pub struct Requests {
    requests: mpsc::Receiver<(ReplyTo, Addr, Bytes)>,
    peer: PeerHandle,
}

impl Requests {
    /// The next request. None once the peer has stopped, or a later call to `requests` has replaced
    /// this stream.
    pub async fn next(&mut self) -> Option<Request> {
        let (reply_to, from, payload) = self.requests.recv().await?;
        Some(Request { from, payload, reply_to, peer: self.peer.clone() })
    }
}

impl PeerHandle {
    /// As [`Peer::request`].
    ///
    /// # Errors
    ///
    /// If there is no reply within 5 s.
    pub async fn request(
        &self,
        to: Addr,
        payload: impl Into<Bytes>,
    ) -> Result<Bytes, RequestError> {
        let payload = payload.into();
        if payload.len() > MAX_PAYLOAD {
            return Err(RequestError::TooLong(payload.len()));
        }
        let reply = self.ask(move |waiting, answer| {
            let token = waiting.next_token();
            waiting.replied.insert(token, answer);
            Some(PeerCommand::Call { token, to, payload })
        });
        reply.await.map_err(|_| RequestError::Stopped)?.map_err(RequestError::NoReply)
    }

    /// As [`Peer::requests`].
    ///
    /// # Errors
    ///
    /// If the peer has stopped.
    pub async fn requests(&self) -> Result<Requests, Stopped> {
        let (sender, requests) = mpsc::channel(MAX_REQUESTS);
        let take = |waiting: &mut PeerWaiters| {
            waiting.calls = Some(sender);
            Some(PeerCommand::TakeCalls)
        };
        self.tell(take).await?;
        Ok(Requests { requests, peer: self.clone() })
    }
}

impl Peer {
    /// Sends a request to the program at another member, and returns its reply. Each may be up to 1
    /// MiB. The log and `GET /events` do not mention them.
    ///
    /// Requests to one member share a connection, so a small one may wait behind large ones. They may
    /// arrive in any order, and none is sent twice.
    ///
    /// # Errors
    ///
    /// If there is no reply within 5 s, or 1,024 other requests wait for replies. Without a reply,
    /// the other program may still have received the request.
    pub async fn request(
        &self,
        to: Addr,
        payload: impl Into<Bytes>,
    ) -> Result<Bytes, RequestError> {
        self.handle().request(to, payload).await
    }

    /// Subscribes to requests from other members. Each call replaces the previous subscription.
    ///
    /// # Errors
    ///
    /// If the peer has stopped.
    pub async fn requests(&self) -> Result<Requests, Stopped> {
        self.handle().requests().await
    }
}
