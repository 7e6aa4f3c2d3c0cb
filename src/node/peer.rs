//! A running peer in a program: start it, publish, receive messages, query it, and leave.
//!
//! [`Peer`] is the running node, and a [`PeerHandle`] queries it from any task. Both only pass
//! requests to the machine. A slow subscriber never blocks the peer. It misses messages instead,
//! and receives a count of them.

use std::iter::from_fn;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc::error::TrySendError;

use super::backlog::{Backlog, ChangeBacklog, MessageBacklog, Received};
#[cfg(feature = "durable")]
use super::handle::StartError;
use super::handle::{Handle, MAX_POSTED, Node, Stopped};
use super::inbox::Inbound;
use super::listener::Port;
use super::store::Store;
use super::subscription::Subscription;
use super::waiters::PeerWaiters;
use crate::proto::base::address::{Addr, Incarnation};
use crate::proto::gossip::{Counters, MAX_PAYLOAD};
use crate::proto::machine::commands::{MemberEvent, PeerCommand, PublishError, TopicError};
use crate::proto::machine::config::{InvalidConfig, PeerConfig, check_tags};
use crate::proto::machine::operator::{OperatorCommand, OperatorReply};
use crate::proto::membership::tags::TagMap;
use crate::proto::message::id::MessageId;
use crate::proto::message::topic::with_topic;
use crate::proto::peer::PeerMachine;
#[cfg(feature = "durable")]
use crate::storage::{NeighboursFile, OpenReplica};

/// Initial and maximum interval for polling a peer's readiness.
const READY_PAUSES: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(250));

/// Initial and maximum pause before a busy peer is asked again to publish.
const BUSY_PAUSES: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(50));
/// Bytes that a posted message counts in addition to its payload. So at most 16,384 wait.
const POSTED_BYTES: u32 = MAX_POSTED >> 14;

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
///
/// Up to 65,536 unread messages with 32 MiB in all are kept. Further ones are reported as
/// [`Received::Missed`].
#[derive(Debug)]
pub struct Messages(Subscription<MessageBacklog>);

impl Messages {
    /// The next message. None once the peer has stopped.
    pub async fn next(&mut self) -> Option<Received> {
        self.0.next().await
    }

    /// Waits for one message, and takes all that have arrived by then, up to `limit`. Returns their
    /// number. Zero means that the peer has stopped.
    pub async fn next_many(&mut self, into: &mut Vec<Received>, limit: usize) -> usize {
        let before = into.len();
        if limit > 0 {
            into.extend(self.0.next().await);
            self.0.with_backlog(|rest| into.extend(from_fn(|| rest.pop()).take(limit - 1)));
        }
        into.len() - before
    }
}

/// The membership events of a peer.
///
/// Once 4,096 events are unread, a new one replaces the previous one of its kind about the same
/// member. So the last events still show the present state. Beyond 32 MiB the oldest are dropped.
#[derive(Debug)]
pub struct MemberEvents(Subscription<ChangeBacklog<MemberEvent>>);

impl MemberEvents {
    /// The next event. None once the peer has stopped.
    pub async fn next(&mut self) -> Option<MemberEvent> {
        self.0.next().await
    }

    /// Number of events that were replaced or dropped so far. [`Peer::status`] has the present
    /// members.
    pub fn missed(&self) -> u64 {
        self.0.with_backlog(|backlog| backlog.missed)
    }
}

/// The changes of members' tags. Unread ones are bounded like [`MemberEvents`].
#[derive(Debug)]
pub struct TagChanges(Subscription<ChangeBacklog<(Addr, TagMap)>>);

impl TagChanges {
    /// The next member whose tags have changed, with its present tags. It may be this peer. None once
    /// the peer has stopped.
    pub async fn next(&mut self) -> Option<(Addr, TagMap)> {
        self.0.next().await
    }

    /// Number of changes that were replaced or dropped so far. [`PeerHandle::tags_of`] has the
    /// present tags.
    pub fn missed(&self) -> u64 {
        self.0.with_backlog(|backlog| backlog.missed)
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
    /// If the payload is too long, or the peer is busy, is leaving or has stopped.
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

    /// As [`Publisher::publish`], but waits for as long as the peer is [`PublishError::Busy`]. A loop of
    /// these calls publishes as fast as the network passes the messages on.
    ///
    /// # Errors
    ///
    /// If the payload is too long, or the peer is leaving or has stopped.
    pub async fn publish_waiting(
        &self,
        payload: impl Into<Bytes>,
    ) -> Result<MessageId, PublishError> {
        let (payload, (mut pause, longest)) = (payload.into(), BUSY_PAUSES);
        loop {
            match self.publish(payload.clone()).await {
                Err(PublishError::Busy) => tokio::time::sleep(pause).await,
                result => return result,
            }
            pause = (pause * 2).min(longest);
        }
    }

    /// As [`Publisher::publish_to`], but waits like [`Publisher::publish_waiting`].
    ///
    /// # Errors
    ///
    /// As [`Publisher::publish_waiting`], and if the topic is empty or has more than 255 bytes.
    pub async fn publish_to_waiting(
        &self,
        topic: &str,
        payload: impl AsRef<[u8]>,
    ) -> Result<MessageId, TopicError> {
        let payload = with_topic(topic, payload.as_ref()).ok_or(TopicError::Length)?;
        Ok(self.publish_waiting(payload).await?)
    }

    /// Publishes without waiting for the message's id. While the peer is [`PublishError::Busy`], up to
    /// 32 MiB of posted messages wait in their order. They are lost if the peer stops before that ends.
    ///
    /// # Errors
    ///
    /// If the payload is too long, the peer has stopped, or too many messages wait. Then nothing was
    /// published, and the caller may try again.
    pub fn post(&self, payload: impl Into<Bytes>) -> Result<(), PublishError> {
        let payload = payload.into();
        let bytes = u32::try_from(payload.len()).ok().filter(|_| payload.len() <= MAX_PAYLOAD);
        let bytes = bytes.ok_or(PublishError::TooLong(payload.len()))?;
        let room = Arc::clone(&self.0.post_room).try_acquire_many_owned(POSTED_BYTES + bytes);
        let room = room.map_err(|_| PublishError::Busy)?;
        let publish = Box::new(|waiting: &mut PeerWaiters| {
            waiting.posted.push_back((payload, room));
            None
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
        self.with_waiters(|waiting| MemberEvents(waiting.watchers.subscribe(None))).await
    }

    /// Subscribes to future changes of members' tags.
    ///
    /// # Errors
    ///
    /// If the peer has stopped.
    pub async fn tag_changes(&self) -> Result<TagChanges, Stopped> {
        self.with_waiters(|waiting| TagChanges(waiting.tag_watchers.subscribe(None))).await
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
    /// If the tags are too long, or the peer is leaving or has stopped.
    pub async fn set_tags(&self, tags: TagMap) -> Result<(), InvalidConfig> {
        check_tags(&tags)?;
        if self.look(PeerMachine::is_leaving).await != Ok(false) {
            return Err(InvalidConfig::Stopped);
        }
        self.tell(|_| Some(PeerCommand::Tag(tags))).await.map_err(|Stopped| InvalidConfig::Stopped)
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

    /// Publishes a payload to all peers, and returns the message's id. The peer accepts it only if it can
    /// keep it until it has been passed on. [`Publisher::publish_waiting`] waits for that.
    ///
    /// # Errors
    ///
    /// If the payload is too long, or the peer is busy, is leaving or has stopped.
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
        self.handle().with_waiters(|waiting| Messages(waiting.subscribers.subscribe(topic))).await
    }

    /// Subscribes to future membership events.
    ///
    /// # Errors
    ///
    /// If the peer has stopped.
    pub async fn events(&self) -> Result<MemberEvents, Stopped> {
        self.handle().member_events().await
    }

    /// Waits until the peer is ready: a quorum of seeds has registered it, it knows the members and
    /// their tags, and its store has the data that other peers had. Without seeds there is no
    /// registration.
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
    /// If the tags are too long, or the peer is leaving or has stopped.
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
    /// reached all neighbours. Afterwards the port is free.
    pub async fn leave(self) {
        self.end_within(LEAVE_LIMIT).await;
    }
}
