//! Publishes a program's messages through its peer.

use bytes::Bytes;
use tokio::sync::TryAcquireError;
use tokio::sync::mpsc::error::TrySendError;

use super::handle::{MAX_POSTED, also_on_node};
use super::peer::{Peer, PeerHandle};
use crate::node::callers::publish_line::{Accepted, WaitLimit, Waiting};
use crate::node::callers::waiters::PeerWaiters;
use crate::node::host::inbox::Inbound;
use crate::proto::gossip::MAX_PAYLOAD;
use crate::proto::machine::commands::{PeerCommand, PublishError, TopicError};
use crate::proto::message::id::MessageId;
use crate::proto::message::topic::with_topic;

/// Bytes that a posted message counts in addition to its payload. So at most 16,384 wait.
const POSTED_BYTES: u32 = MAX_POSTED >> 14;

/// Publishes messages through a peer from any task. Cheap to clone.
///
/// ```
#[doc = include_str!("../../example_setup.txt")]
/// let publisher = peer.publisher();
/// for number in 0..100 {
///     // This waits while the network is slower than the loop.
///     publisher.publish_to_waiting("numbers", format!("message {number}")).await?;
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Publisher(PeerHandle);

impl Publisher {
    /// As [`Peer::publish`], but waits for as long as the peer is [`PublishError::Busy`]. A
    /// loop of these calls publishes as fast as the network passes the messages on. Callers are
    /// served in order, but an [unordered](Peer::unordered) message passes the others. With a
    /// topic, use [`Publisher::publish_to_waiting`].
    ///
    /// # Errors
    ///
    /// If the payload is too long, or the peer is leaving or has stopped.
    pub async fn publish_waiting(
        &self,
        payload: impl Into<Bytes>,
    ) -> Result<MessageId, PublishError> {
        let payload = payload.into();
        let bytes = room_for(&payload)?;

        // An unordered message also passes the callers that wait for their place in the line.
        let post_room = self.0.post_room();
        if !self.0.is_ordered && post_room.available_permits() < bytes as usize {
            let published = self.0.publish(payload.clone()).await;
            if published != Err(PublishError::Busy) {
                return published;
            }
        }

        // The bytes of all waiting messages are bounded, so wait until this one fits.
        let share = post_room.acquire_many_owned(bytes).await.map_err(|_| PublishError::Leaving)?;
        self.wait_in_line(vec![payload], WaitLimit::Bytes { _share: share }).await.into_only_id()
    }

    /// Joins the line of the peer's publishers, and returns the result.
    async fn wait_in_line(&self, payloads: Vec<Bytes>, limit: WaitLimit) -> Accepted {
        let is_ordered = self.0.is_ordered;
        let join = move |waiting: &mut PeerWaiters, answer| {
            if !waiting.is_stopping {
                waiting.publishers.join(Waiting::new(payloads, is_ordered, limit, Some(answer)));
            }
            None
        };

        let accepted = self.0.ask(join).await;
        accepted.unwrap_or(Accepted { ids: Vec::new(), rest: Err(PublishError::Leaving) })
    }

    /// Publishes a payload of up to 1 MiB under a topic, and returns the message's id. Subscribers
    /// get it with [`Peer::messages_of`]. This is the usual way to publish: it waits while the
    /// network is slower than its callers, and serves them in order.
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

    /// Publishes without waiting for the message's id. While the peer is [`PublishError::Busy`], up
    /// to 32 MiB of posted messages wait in their order. If the peer stops before that ends, they
    /// are lost and it warns. It is for code that cannot wait; the usual way is
    /// [`Publisher::publish_to_waiting`].
    ///
    /// # Errors
    ///
    /// If the payload is too long, the peer has stopped, or too many messages wait. Then nothing
    /// was published, and the caller may try again.
    pub fn post(&self, payload: impl Into<Bytes>) -> Result<(), PublishError> {
        let payload = payload.into();
        let is_ordered = self.0.is_ordered;

        // The bytes of all waiting messages are bounded. The peer closes the semaphore when it
        // leaves.
        let room = self.0.post_room().try_acquire_many_owned(room_for(&payload)?);
        let room = room.map_err(|error| match error {
            TryAcquireError::Closed => PublishError::Leaving,
            TryAcquireError::NoPermits => PublishError::Busy,
        })?;

        let posted =
            Waiting::new(vec![payload], is_ordered, WaitLimit::Bytes { _share: room }, None);
        let publish = Box::new(move |waiting: &mut PeerWaiters| {
            waiting.publishers.join(posted);
            // The command to stop gives the machine the number of posted messages that it still has
            // to publish. If that command has overtaken this message, a second one adds it.
            waiting.is_stopping.then_some(PeerCommand::Leave { posted: 1 })
        });
        self.0.inbox.try_send(Inbound::Ask(publish)).map_err(|error| match error {
            TrySendError::Full(_) => PublishError::Busy,
            TrySendError::Closed(_) => PublishError::Leaving,
        })
    }
}

#[cfg(feature = "http")]
impl Publisher {
    /// Publishes payloads in their order, and gives up once the peer has been too busy to accept
    /// any for the time `patience`. Returns the ids of those that were accepted, and why the rest
    /// was not.
    ///
    /// At most `MAX_BURST` payloads join the line at once, so that a long list holds up no other
    /// work.
    pub(crate) async fn publish_all(
        &self,
        payloads: &[Bytes],
        patience: std::time::Duration,
    ) -> Accepted {
        let mut ids = Vec::new();
        for burst in payloads.chunks(crate::proto::message::burst::MAX_BURST) {
            let accepted = self.wait_in_line(burst.to_vec(), WaitLimit::Patience(patience)).await;
            ids.extend(accepted.ids);
            if accepted.rest.is_err() {
                return Accepted { ids, rest: accepted.rest };
            }
        }
        Accepted { ids, rest: Ok(()) }
    }
}

/// The bytes that a payload takes of `MAX_POSTED`.
fn room_for(payload: &Bytes) -> Result<u32, PublishError> {
    match u32::try_from(payload.len()) {
        Ok(bytes) if payload.len() <= MAX_PAYLOAD => Ok(POSTED_BYTES + bytes),
        _ => Err(PublishError::TooLong(payload.len())),
    }
}

impl PeerHandle {
    /// A handle that publishes through this peer.
    pub fn publisher(&self) -> Publisher {
        Publisher(self.clone())
    }
}

impl Peer {
    /// A handle that publishes through this peer.
    pub fn publisher(&self) -> Publisher {
        self.handle.publisher()
    }
}

also_on_node!(
    #[node(Peer)]
    impl PeerHandle {
        /// Publishes a payload to all peers, and returns the message's id. The peer accepts it only
        /// if it can keep it until it has been passed on. Otherwise it is busy, and this returns at
        /// once. It is also busy while it gathers room for a publisher that waits in line. The
        /// usual way, [`Publisher::publish_to_waiting`], joins that line.
        ///
        /// # Errors
        ///
        /// If the payload is too long, or the peer is busy, is leaving or has stopped.
        pub async fn publish(&self, payload: impl Into<Bytes>) -> Result<MessageId, PublishError> {
            let payload = payload.into();
            let is_ordered = self.is_ordered;
            let publish = move |waiting: &mut PeerWaiters, answer| {
                // Dropping `answer` makes the caller get `Leaving`.
                if waiting.is_stopping {
                    return None;
                }
                waiting.publish(payload, is_ordered, answer)
            };
            self.ask(publish).await.unwrap_or(Err(PublishError::Leaving))
        }

        /// Publishes a payload under a topic. All peers relay it, but only subscribers to the topic
        /// receive it ([`Peer::messages_of`]). Unlike the usual way,
        /// [`Publisher::publish_to_waiting`], it fails while the peer is busy.
        ///
        /// # Errors
        ///
        /// As [`Peer::publish`], and if the topic is empty or has more than 255 bytes.
        pub async fn publish_to(
            &self,
            topic: &str,
            payload: impl AsRef<[u8]>,
        ) -> Result<MessageId, TopicError> {
            let payload = with_topic(topic, payload.as_ref()).ok_or(TopicError::Length)?;
            Ok(self.publish(payload).await?)
        }
    }
);
