//! A program's subscriptions to the messages, members and tags of its peer.
//!
//! A slow subscriber never blocks the peer. It misses items instead, and receives a count of them.

use std::future::poll_fn;
use std::iter::from_fn;
use std::pin::Pin;
#[cfg(feature = "http")]
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_core::Stream;

use super::filter::Filter;
use super::handle::{Stopped, also_on_node};
use super::peer::{Peer, PeerHandle};
use crate::node::callers::message_reader::{MessageReader, Received};
use crate::node::callers::subscription::Subscription;
use crate::node::callers::waiters::PeerWaiters;
use crate::proto::base::address::Addr;
use crate::proto::machine::commands::{MemberEvent, PeerCommand};
#[cfg(feature = "http")]
use crate::proto::machine::members::MemberDiff;
use crate::proto::membership::tags::TagMap;

/// A [`Stream`] of the messages that a peer delivers.
///
/// Each member's messages arrive in the order it published them, and after its earlier writes. So
/// you can read those writes from the store, unless the message
/// [is incomplete](crate::Delivery::incomplete).
///
/// The peer keeps each message until its subscriptions have read it, so a program can fall at least
/// 64 MiB behind. All subscriptions share that buffer. When it is full, the subscription that is
/// furthest behind gets [`Received::Missed`] instead of its oldest messages. This never happens to
/// a subscription with at most 65,536 unread messages that total at most 32 MiB.
///
/// ```
#[doc = include_str!("../../example_setup.txt")]
/// use rumormill::Received;
///
/// let mut alerts = peer.subscribe("alerts").await?;
/// peer.publish("alerts", "disk full").await?;
/// match alerts.next().await.ok_or("the peer has stopped")? {
///     Received::Message(message) => assert_eq!(message.payload, "disk full"),
///     Received::Missed(count) => println!("{count} messages were missed"),
/// }
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct Messages(MessageReader);

impl Messages {
    /// Waits for the next message. Returns `None` once the peer has stopped.
    pub async fn next(&mut self) -> Option<Received> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }

    /// Waits for a message, and then takes all that have arrived, up to `limit`. Returns how many
    /// it took. Zero means that the peer has stopped.
    pub async fn next_many(&mut self, into: &mut Vec<Received>, limit: usize) -> usize {
        let before = into.len();
        if limit > 0 {
            into.extend(self.next().await);
            into.extend(from_fn(|| self.0.try_next()).take(limit - 1));
        }
        into.len() - before
    }
}

impl Stream for Messages {
    type Item = Received;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next(cx)
    }
}

/// A [`Stream`] of a peer's membership events.
///
/// The events track changes to the members in [`Peer::status`]. The peer's own first join is
/// [`MemberEvent::Registered`]. If it is later listed as gone and then returns, it gets the same
/// events for itself as for any other member.
///
/// Once 4,096 events are unread, a new event replaces the previous one of the same kind for the
/// same member, so the latest events still reflect the current state. Beyond 32 MiB, the oldest
/// events are dropped.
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
    /// Waits for the next event. Returns `None` once the peer has stopped.
    pub async fn next(&mut self) -> Option<MemberEvent> {
        self.0.next().await
    }

    /// Returns how many events have been replaced or dropped so far. Use [`Peer::status`] to get
    /// the current members.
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

/// A [`Stream`] of changes to members' tags. Unread changes have the same limits as
/// [`MemberEvents`].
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
    /// Waits for a member's tags to change, and returns the member with its current tags. The
    /// member may be this peer. A member that has left or died has no tags. Returns `None` once the
    /// peer has stopped.
    pub async fn next(&mut self) -> Option<(Addr, TagMap)> {
        self.0.next().await
    }

    /// Returns how many changes have been replaced or dropped so far. Use [`PeerHandle::tags_of`]
    /// to get the current tags.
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
        /// Subscribes to a topic, or to the messages that match a [`Filter`].
        ///
        /// The subscription yields the messages published from now on, unless the filter
        /// [includes history](Filter::with_history). This does not need synchronised clocks. In
        /// exchange, a message that was published slightly earlier may count as new. The margin is
        /// less than the time that its publisher's fastest recent message took to reach this peer.
        ///
        /// ```
        #[doc = include_str!("../../example_setup.txt")]
        /// use rumormill::{Filter, Received};
        ///
        /// let mut chat = peer.subscribe(Filter::topic("news").or_prefix("room/")).await?;
        /// for topic in ["newsletter", "room/7", "news"] {
        ///     peer.publish(topic, "hello").await?;
        /// }
        /// for expected in ["room/7", "news"] {
        ///     let received = chat.next().await.ok_or("the peer has stopped")?;
        ///     assert!(matches!(received, Received::Message(message) if message.topic == expected));
        /// }
        /// # Ok(()) }
        /// ```
        ///
        /// # Errors
        ///
        /// Fails if the peer has stopped.
        pub async fn subscribe(&self, filter: impl Into<Filter>) -> Result<Messages, Stopped> {
            self.subscribe_to(filter.into()).await
        }

        /// Subscribes to future membership events, including suspicions and link changes. To just
        /// track the members, use [`Peer::members`].
        ///
        /// # Errors
        ///
        /// Fails if the peer has stopped.
        pub async fn member_events(&self) -> Result<MemberEvents, Stopped> {
            self.follow_members(|waiting| MemberEvents(waiting.watchers.subscribe())).await
        }

        /// Subscribes to future changes to members' tags. To just track the current tags, use
        /// [`Peer::members`].
        ///
        /// # Errors
        ///
        /// Fails if the peer has stopped.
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

    async fn subscribe_to(&self, filter: Filter) -> Result<Messages, Stopped> {
        let has_history = filter.has_history;
        let selectors = filter.into_selectors();
        self.with_machine(move |machine, waiting, now| {
            if !has_history {
                return Messages(MessageReader::of_new(waiting, selectors, now));
            }

            let earlier = waiting.history.take(machine, &selectors, waiting.ready_since, now);
            Messages(MessageReader::of_all(waiting, selectors, earlier))
        })
        .await
    }
}
