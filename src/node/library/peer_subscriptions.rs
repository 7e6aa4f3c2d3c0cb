//! A program's subscriptions to the messages, members and tags of its peer.
//!
//! A slow subscriber never blocks the peer. It misses items instead, and receives a count of them.

use std::future::poll_fn;
use std::iter::from_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_core::Stream;

use super::handle::{Stopped, also_on_node};
use super::peer::{Peer, PeerHandle};
use crate::node::callers::mailbox::Selector;
use crate::node::callers::message_reader::{MessageReader, Received};
use crate::node::callers::subscription::Subscription;
use crate::node::callers::waiters::PeerWaiters;
use crate::proto::base::address::Addr;
use crate::proto::machine::commands::{MemberEvent, PeerCommand};
#[cfg(feature = "http")]
use crate::proto::machine::members::MemberDiff;
use crate::proto::membership::tags::TagMap;
use crate::proto::message::topic::topic_of;

/// A [`Stream`] of the messages that a peer delivers.
///
/// The messages of one member come in the order in which it has published them, and after its
/// earlier writes. So a read of the store finds those writes, unless the message [is
/// incomplete](crate::Delivery::incomplete).
///
/// The peer keeps each message until its subscriptions have read it, so a program may be at least
/// 64 MiB behind. All subscriptions share that memory. When it runs out, the one that is furthest
/// behind gets [`Received::Missed`] in place of its oldest messages. That never happens to one with
/// at most 65,536 unread messages of 32 MiB in all.
///
/// ```
#[doc = include_str!("../../example_setup.txt")]
/// use rumormill::Received;
///
/// let mut alerts = peer.messages_of("alerts").await?;
/// peer.publish_to("alerts", "disk full").await?;
/// match alerts.next().await.ok_or("the peer has stopped")? {
///     Received::Message(message) => assert_eq!(message.gossip.payload, "disk full"),
///     Received::Missed(count) => println!("{count} messages were missed"),
/// }
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct Messages(MessageReader);

impl Messages {
    /// The next message. None once the peer has stopped.
    pub async fn next(&mut self) -> Option<Received> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }

    /// Waits for one message, and takes all that have arrived by then, up to `limit`. Returns their
    /// number. Zero means that the peer has stopped.
    pub async fn next_many(&mut self, into: &mut Vec<Received>, limit: usize) -> usize {
        let before = into.len();
        if limit > 0 {
            into.extend(self.next().await);
            into.extend(from_fn(|| self.0.try_next()).take(limit - 1).map(without_topic));
        }
        into.len() - before
    }
}

impl Stream for Messages {
    type Item = Received;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next(cx).map(|next| next.map(without_topic))
    }
}

/// Removes the topic from the front of a message's payload.
fn without_topic(mut received: Received) -> Received {
    if let Received::Message(message) = &mut received
        && let Some((_, payload)) = topic_of(&message.gossip.payload)
    {
        message.gossip.payload = payload;
    }
    received
}

/// A [`Stream`] of the membership events of a peer.
///
/// They follow the changes of the members in [`Peer::status`]. The peer's own first join is
/// [`MemberEvent::Registered`]. If it is later listed as gone and returns, it gets the same events
/// as for another member.
///
/// Once 4,096 events are unread, a new one replaces the previous one of its kind about the same
/// member. So the last events still show the present state. Beyond 32 MiB the oldest are dropped.
///
/// ```
#[doc = include_str!("../../example_setup.txt")]
/// use rumormill::MemberEvent;
///
/// let mut events = peer.member_events().await?;
/// let other = start_peer().await?;
/// while let Some(event) = events.next().await {
///     if matches!(event, MemberEvent::Joined(member, _) if member == other.address()) {
///         break;
///     }
/// }
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct MemberEvents(Subscription<MemberEvent>);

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

impl Stream for MemberEvents {
    type Item = MemberEvent;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next(cx)
    }
}

/// A [`Stream`] of the changes of members' tags. Unread ones are bounded like [`MemberEvents`].
///
/// ```
#[doc = include_str!("../../example_setup.txt")]
/// let mut changes = peer.tag_changes().await?;
/// peer.set_tags([("role".into(), "web".into())].into()).await?;
/// let (member, tags) = changes.next().await.ok_or("the peer has stopped")?;
/// assert_eq!((member, &*tags["role"]), (peer.address(), "web"));
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct TagChanges(Subscription<(Addr, TagMap)>);

impl TagChanges {
    /// The next member whose tags have changed, with its present tags. It may be this peer. A
    /// member that has left or died has no tags. None once the peer has stopped.
    pub async fn next(&mut self) -> Option<(Addr, TagMap)> {
        self.0.next().await
    }

    /// Number of changes that were replaced or dropped so far. [`PeerHandle::tags_of`] has the
    /// present tags.
    pub fn missed(&self) -> u64 {
        self.0.with_backlog(|backlog| backlog.missed)
    }
}

impl Stream for TagChanges {
    type Item = (Addr, TagMap);

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next(cx)
    }
}

/// The changes of members.
#[cfg(feature = "http")]
pub(crate) struct MemberDiffs(Subscription<Arc<MemberDiff>>);

#[cfg(feature = "http")]
impl MemberDiffs {
    /// The next change, or the number of changes in a gap. The changes after a gap are all newer
    /// than it. None once the peer has stopped. Cancel safe.
    pub(crate) async fn next(&mut self) -> Option<Result<Arc<MemberDiff>, u64>> {
        let diff = self.0.next().await?;
        self.0.with_backlog(|backlog| {
            let missed = std::mem::take(&mut backlog.missed);
            if missed == 0 {
                return Some(Ok(diff));
            }

            // This change and the unread ones may be older than the gap, so they become part of it.
            let unread = from_fn(|| backlog.pop()).count() as u64;
            Some(Err(missed + 1 + unread))
        })
    }
}

also_on_node!(
    #[node(Peer)]
    impl PeerHandle {
        /// Subscribes to the messages without a topic that arrive from now on. A peer that joins
        /// fetches those of the last hour from its neighbours. The first subscription gets them,
        /// also if it is made after [`Peer::ready`]. Its earliest messages then name their
        /// publisher in [`Delivery::from`](crate::Delivery::from).
        ///
        /// # Errors
        ///
        /// If the peer has stopped.
        pub async fn messages(&self) -> Result<Messages, Stopped> {
            self.subscribe(None).await
        }

        /// Subscribes to the messages with this topic. Otherwise it is as [`Peer::messages`].
        ///
        /// # Errors
        ///
        /// If the peer has stopped.
        pub async fn messages_of(&self, topic: impl Into<Arc<str>>) -> Result<Messages, Stopped> {
            self.subscribe(Some(topic.into())).await
        }

        /// As [`Peer::messages`], but only for messages that are published from now on. No two
        /// clocks have to agree for that. So a message may count as new if it was published earlier
        /// by less than the time that its origin's quickest recent message has taken to this peer.
        ///
        /// # Errors
        ///
        /// If the peer has stopped.
        pub async fn new_messages(&self) -> Result<Messages, Stopped> {
            self.subscribe_to_new(None).await
        }

        /// As [`Peer::new_messages`], for the messages with this topic.
        ///
        /// # Errors
        ///
        /// If the peer has stopped.
        pub async fn new_messages_of(
            &self,
            topic: impl Into<Arc<str>>,
        ) -> Result<Messages, Stopped> {
            self.subscribe_to_new(Some(topic.into())).await
        }

        /// Subscribes to future membership events, with suspicions and links. The usual way to
        /// follow the members is [`Peer::members`].
        ///
        /// # Errors
        ///
        /// If the peer has stopped.
        pub async fn member_events(&self) -> Result<MemberEvents, Stopped> {
            self.follow_members(|waiting| MemberEvents(waiting.watchers.subscribe())).await
        }

        /// Subscribes to future changes of members' tags. The usual way to follow them is
        /// [`Peer::members`].
        ///
        /// # Errors
        ///
        /// If the peer has stopped.
        pub async fn tag_changes(&self) -> Result<TagChanges, Stopped> {
            self.follow_members(|waiting| TagChanges(waiting.tag_watchers.subscribe())).await
        }
    }
);

impl PeerHandle {
    #[cfg(feature = "http")]
    pub(crate) async fn member_diffs(&self) -> Result<MemberDiffs, Stopped> {
        self.follow_members(|waiting| MemberDiffs(waiting.diff_watchers.subscribe())).await
    }

    /// Subscribes, and makes the machine report the changes of members.
    async fn follow_members<T: Send + 'static>(
        &self,
        subscribe: fn(&mut PeerWaiters) -> T,
    ) -> Result<T, Stopped> {
        self.ask(move |waiting, answer| {
            let _ = answer.send(subscribe(waiting));
            Some(PeerCommand::FollowMembers)
        })
        .await
    }

    async fn subscribe_to_new(&self, topic: Option<Arc<str>>) -> Result<Messages, Stopped> {
        self.with_machine(move |_, waiting, now| {
            let selector = topic.map_or(Selector::WithoutTopic, Selector::Topic);
            Messages(MessageReader::of_new(waiting, vec![selector], now))
        })
        .await
    }

    /// Subscribes to a topic. Its first subscription begins with the messages that the peer has
    /// fetched when it joined.
    async fn subscribe(&self, topic: Option<Arc<str>>) -> Result<Messages, Stopped> {
        self.with_machine(move |machine, waiting, now| {
            let earlier = waiting.history.take(machine, &topic, waiting.ready_since, now);
            let selector = topic.map_or(Selector::WithoutTopic, Selector::Topic);
            Messages(MessageReader::of_all(waiting, selector, earlier))
        })
        .await
    }
}
