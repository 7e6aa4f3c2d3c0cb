//! Publishes a program's messages through its peer.

use bytes::Bytes;
use tokio::sync::TryAcquireError;
use tokio::sync::mpsc::error::TrySendError;

use super::handle::{MAX_POSTED, also_on_node};
use super::peer::{Peer, PeerHandle};
use crate::node::callers::waiters::{PeerWaiters, Posted};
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
    /// served in order. With a topic, use [`Publisher::publish_to_waiting`].
    ///
    /// # Errors
    ///
    /// If the payload is too long, or the peer is leaving or has stopped.
    pub async fn publish_waiting(
        &self,
        payload: impl Into<Bytes>,
    ) -> Result<MessageId, PublishError> {
        let payload = payload.into();
        let is_ordered = self.0.is_ordered;

        // The bytes of all waiting messages are bounded, so wait until this one fits.
        let room = self.0.post_room().acquire_many_owned(room_for(&payload)?).await;
        let _room = room.map_err(|_| PublishError::Leaving)?;

        // The host takes the message from `posted` once the peer is not busy. At a stop it drops
        // `answer` instead, and the caller gets `Leaving`.
        let publish = move |waiting: &mut PeerWaiters, answer| {
            if !waiting.is_stopping {
                waiting.posted.push_back(Posted {
                    payload,
                    is_ordered,
                    answer: Some(answer),
                    _room,
                });
            }
            None
        };
        self.0.ask(publish).await.unwrap_or(Err(PublishError::Leaving))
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
        let _room = room.map_err(|error| match error {
            TryAcquireError::Closed => PublishError::Leaving,
            TryAcquireError::NoPermits => PublishError::Busy,
        })?;

        let publish = Box::new(move |waiting: &mut PeerWaiters| {
            waiting.posted.push_back(Posted { payload, is_ordered, answer: None, _room });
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
    /// was not. The peer gets at most `MAX_BURST` at once, so that a long list holds up no other
    /// work.
    pub(crate) async fn publish_all(
        &self,
        payloads: &[Bytes],
        patience: std::time::Duration,
    ) -> crate::node::callers::waiters::Accepted {
        use tokio::time::{Instant, sleep};

        use crate::node::callers::waiters::{Accepted, POSTED_RETRY};
        use crate::proto::message::burst::MAX_BURST;

        let mut ids = Vec::new();
        let mut last_progress = Instant::now();
        while let Some(burst) = payloads[ids.len()..].chunks(MAX_BURST).next() {
            let payloads = burst.to_vec();
            let is_ordered = self.0.is_ordered;
            let publish = move |waiting: &mut PeerWaiters, answer| {
                if waiting.is_stopping {
                    return None;
                }
                let request = waiting.next_request();
                waiting.accepted.insert(request, answer);
                Some(PeerCommand::PublishAll { request, payloads, is_ordered })
            };

            // The peer may accept only the start of a burst. The next round begins with the rest.
            let answer = self.0.ask(publish).await;
            let accepted =
                answer.unwrap_or(Accepted { ids: Vec::new(), rest: Err(PublishError::Leaving) });
            if !accepted.ids.is_empty() {
                last_progress = Instant::now();
            }
            ids.extend(accepted.ids);

            match accepted.rest {
                Ok(()) => {}
                Err(PublishError::Busy) if last_progress.elapsed() < patience => {
                    sleep(POSTED_RETRY).await
                }
                Err(error) => return Accepted { ids, rest: Err(error) },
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
        /// if it can keep it until it has been passed on. The usual way,
        /// [`Publisher::publish_to_waiting`], waits for that.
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
                Some(waiting.publish(payload, is_ordered, Some(answer)))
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
