//! Publishes a program's messages through its peer.

use std::time::Duration;

use bytes::Bytes;
use tokio::sync::TryAcquireError;
use tokio::sync::mpsc::error::TrySendError;

use super::handle::{MAX_POSTED, also_on_node};
use super::peer::{Peer, PeerHandle};
use crate::node::callers::publish_line::{Accepted, WaitLimit, Waiting};
use crate::node::callers::waiters::PeerWaiters;
use crate::node::host::inbox::Inbound;
use crate::proto::gossip::MAX_PAYLOAD;
use crate::proto::machine::commands::{PeerCommand, PublishError};
use crate::proto::message::batch::{MAX_BATCH, count_within};
use crate::proto::message::id::MessageId;
use crate::proto::message::topic::with_topic;

/// Bytes that a waiting caller counts in addition to its payloads. So at most 16,384 wait.
const CALLER_BYTES: u32 = MAX_POSTED >> 14;
/// Number of unordered messages that join the line together. Each may need a signature.
const MAX_UNORDERED_PART: usize = 64;

/// The error returned by [`Peer::publish_many`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{} messages were published, and the next one was not: {cause}", accepted.len())]
#[non_exhaustive]
pub struct PublishManyError {
    /// The ids of the messages that were published before the error.
    pub accepted: Vec<MessageId>,
    /// Why the remaining messages were not published.
    pub cause: PublishError,
}

/// Puts a topic in front of a payload. An empty topic means none.
pub(crate) fn whole_payload(topic: &str, payload: &[u8]) -> Result<Bytes, PublishError> {
    let whole = with_topic(topic, payload).ok_or(PublishError::TopicLength)?;
    if whole.len() > MAX_PAYLOAD { Err(PublishError::TooLong(whole.len())) } else { Ok(whole) }
}

also_on_node!(
    #[node(Peer)]
    impl PeerHandle {
        /// Publishes a payload of up to 1 MiB to a topic, and returns the message's id. Subscribers
        /// receive it through [`Peer::subscribe`].
        ///
        /// While the network is slower than its publishers, calls wait and are served in order. An
        /// [unordered](Peer::unordered) message overtakes the others.
        ///
        /// Pass `""` for a message without a topic. Every peer logs such a message.
        ///
        /// ```
        #[doc = include_str!("../../example_setup.txt")]
        /// for number in 0..100 {
        ///     peer.publish("numbers", format!("message {number}")).await?;
        /// }
        /// # Ok(()) }
        /// ```
        ///
        /// # Errors
        ///
        /// Fails if the topic or the payload is too long, or the peer is leaving or has stopped.
        pub async fn publish(
            &self,
            topic: &str,
            payload: impl AsRef<[u8]>,
        ) -> Result<MessageId, PublishError> {
            let payloads = vec![whole_payload(topic, payload.as_ref())?];
            self.publish_list(payloads, None).await.into_only_id()
        }

        /// Publishes topic-payload pairs in order, and returns their ids. This waits like
        /// [`Peer::publish`], but is much faster than one call per message.
        ///
        /// ```
        #[doc = include_str!("../../example_setup.txt")]
        /// let readings = (0..1_000).map(|number| ("readings", number.to_string()));
        /// assert_eq!(peer.publish_many(readings).await?.len(), 1_000);
        /// # Ok(()) }
        /// ```
        ///
        /// # Errors
        ///
        /// Fails if any topic or payload is too long, in which case nothing is published. Also
        /// fails if the peer is leaving or has stopped, in which case the first messages may have
        /// been published.
        pub async fn publish_many(
            &self,
            messages: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<[u8]>)>,
        ) -> Result<Vec<MessageId>, PublishManyError> {
            let whole = messages
                .into_iter()
                .map(|(topic, payload)| whole_payload(topic.as_ref(), payload.as_ref()));
            let payloads = whole.collect::<Result<_, _>>();
            let payloads =
                payloads.map_err(|cause| PublishManyError { accepted: Vec::new(), cause })?;

            match self.publish_list(payloads, None).await {
                Accepted { ids, rest: Ok(()) } => Ok(ids),
                Accepted { ids, rest: Err(cause) } => {
                    Err(PublishManyError { accepted: ids, cause })
                }
            }
        }
    }
);

impl Peer {
    /// Same as [`PeerHandle::try_publish`].
    ///
    /// # Errors
    ///
    /// Same as [`PeerHandle::try_publish`].
    pub fn try_publish(&self, topic: &str, payload: impl AsRef<[u8]>) -> Result<(), PublishError> {
        self.handle.try_publish(topic, payload)
    }
}

impl PeerHandle {
    /// Like [`Peer::publish`], for code that cannot wait. This only queues the message, so it
    /// returns no id. The queue holds up to 16,384 messages or 32 MiB, but only about a thousand
    /// until the peer's task has run. If the peer stops before it has sent them, they are lost and
    /// it logs a warning.
    ///
    /// # Errors
    ///
    /// Fails with [`PublishError::Busy`] if the queue is full, and otherwise like
    /// [`Peer::publish`]. After an error, nothing has been published.
    pub fn try_publish(&self, topic: &str, payload: impl AsRef<[u8]>) -> Result<(), PublishError> {
        let payloads = vec![whole_payload(topic, payload.as_ref())?];

        // The bytes of all waiting messages are bounded. The peer closes the semaphore when it
        // leaves.
        let share = self.post_room().try_acquire_many_owned(share_of(&payloads));
        let share = share.map_err(|error| match error {
            TryAcquireError::Closed => PublishError::Leaving,
            TryAcquireError::NoPermits => PublishError::Busy,
        })?;

        let limit = WaitLimit::Bytes { _share: Some(share) };
        let posted = Waiting::new(payloads, self.is_ordered, limit, None);
        let publish = Box::new(move |waiting: &mut PeerWaiters| {
            waiting.publishers.join(posted);
            // The command to stop gives the machine the number of posted messages that it still has
            // to publish. If that command has overtaken this message, a second one adds it.
            waiting.is_stopping.then_some(PeerCommand::Leave { posted: 1 })
        });
        self.inbox.try_send(Inbound::Ask(publish)).map_err(|error| match error {
            TrySendError::Full(_) => PublishError::Busy,
            TrySendError::Closed(_) => PublishError::Leaving,
        })
    }

    /// Publishes payloads in their order. With a `patience`, it gives up once the peer has been too
    /// busy to accept any for that time. Returns the ids of those that were accepted, and why the
    /// rest was not.
    ///
    /// A long list joins the line in parts, so that it holds up no other work.
    pub(crate) async fn publish_list(
        &self,
        payloads: Vec<Bytes>,
        patience: Option<Duration>,
    ) -> Accepted {
        let most = if self.is_ordered { MAX_BATCH } else { MAX_UNORDERED_PART };
        let mut ids = Vec::new();
        let mut left = payloads.into_iter();
        while !left.as_slice().is_empty() {
            let count = count_within(left.as_slice(), most, MAX_PAYLOAD).max(1);
            let accepted = self.wait_in_line(left.by_ref().take(count).collect(), patience).await;
            ids.extend(accepted.ids);
            if accepted.rest.is_err() {
                return Accepted { ids, rest: accepted.rest };
            }
        }
        Accepted { ids, rest: Ok(()) }
    }

    /// Joins the line of the peer's publishers, and returns the result.
    async fn wait_in_line(&self, payloads: Vec<Bytes>, patience: Option<Duration>) -> Accepted {
        let leaving = || Accepted { ids: Vec::new(), rest: Err(PublishError::Leaving) };
        let is_ordered = self.is_ordered;
        let limit = match patience {
            Some(patience) => WaitLimit::Patience(patience),
            // An unordered message also passes the callers that wait for their place in the line.
            None if !is_ordered => WaitLimit::Bytes { _share: None },
            None => match self.post_room().acquire_many_owned(share_of(&payloads)).await {
                Ok(share) => WaitLimit::Bytes { _share: Some(share) },
                Err(_) => return leaving(),
            },
        };

        let join = move |waiting: &mut PeerWaiters, answer| {
            if !waiting.is_stopping {
                waiting.publishers.join(Waiting::new(payloads, is_ordered, limit, Some(answer)));
            }
            None
        };
        self.ask(join).await.unwrap_or_else(|_| leaving())
    }
}

/// The bytes that a caller with these payloads takes of `MAX_POSTED`.
fn share_of(payloads: &[Bytes]) -> u32 {
    CALLER_BYTES + payloads.iter().map(|payload| payload.len() as u32).sum::<u32>()
}
