//! One subscription to several topics.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_core::Stream;

use super::handle::{Stopped, also_on_node};
use super::peer::{Peer, PeerHandle};
use crate::node::callers::mailbox::Selector;
use crate::node::callers::message_reader::{MessageReader, Received};
use crate::proto::message::topic::{TopicFilter, topic_of};

/// A [`Stream`] of the messages of several topics, each with its topic. It has the order and the
/// limits of [`Messages`](crate::Messages).
///
/// ```
#[doc = include_str!("../../example_setup.txt")]
/// use rumormill::Received;
///
/// let mut chat = peer.new_messages_matching(&["news"], &["room/"]).await?;
/// for topic in ["newsletter", "room/7", "news"] {
///     peer.publish_to(topic, "hello").await?;
/// }
/// for expected in ["room/7", "news"] {
///     let (topic, received) = chat.next().await.ok_or("the peer has stopped")?;
///     assert_eq!(topic, expected);
///     assert!(
///         matches!(received, Received::Message(message) if message.gossip.payload == "hello")
///     );
/// }
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct TopicMessages(MessageReader);

impl TopicMessages {
    /// The next topic and message. The topic of [`Received::Missed`] is empty. None once the peer
    /// has stopped.
    pub async fn next(&mut self) -> Option<(String, Received)> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }
}

impl Stream for TopicMessages {
    type Item = (String, Received);

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Some(mut received) = ready!(self.0.poll_next(cx)) else { return Poll::Ready(None) };
        let mut topic = String::new();
        if let Received::Message(message) = &mut received
            && let Some((name, payload)) = topic_of(&message.gossip.payload)
        {
            topic.push_str(name);
            message.gossip.payload = payload;
        }
        Poll::Ready(Some((topic, received)))
    }
}

also_on_node!(
    #[node(Peer)]
    impl PeerHandle {
        /// As [`Peer::new_messages`], for the messages whose topic is one of `topics` or begins
        /// with one of `prefixes`.
        ///
        /// # Errors
        ///
        /// If the peer has stopped.
        pub async fn new_messages_matching(
            &self,
            topics: &[&str],
            prefixes: &[&str],
        ) -> Result<TopicMessages, Stopped> {
            let selectors = Selector::all_of(&TopicFilter::new(topics, prefixes));
            self.with_machine(move |_, waiting, now| {
                TopicMessages(MessageReader::of_new(waiting, selectors, now))
            })
            .await
        }
    }
);
