//! Subscriptions: queues from the host to the program, which never block the host.
//!
//! A [`Backlog`] bounds what one subscriber has not read. A dropped subscription is removed at
//! once, so it costs neither memory nor time.

use std::fmt;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, Waker, ready};

use super::backlog::Backlog;
use crate::proto::base::mutex::lock;
use crate::proto::base::sorted::SortedMap;

/// The state that the host shares with one subscriber.
#[derive(Default)]
struct Shared<B> {
    backlog: B,
    waker: Option<Waker>,
    is_closed: bool,
}

/// Changes the state of a subscription, and wakes its subscriber.
fn update<B>(shared: &Mutex<Shared<B>>, change: impl FnOnce(&mut Shared<B>)) {
    let mut shared = lock(shared);
    change(&mut shared);
    let waker = shared.waker.take();
    drop(shared);
    if let Some(waker) = waker {
        waker.wake();
    }
}

/// The subscriptions, by topic and number.
type Topics<B> = SortedMap<Option<Arc<str>>, SortedMap<u64, Arc<Mutex<Shared<B>>>>>;

/// The host's side of all subscriptions of one kind. Dropping it ends them.
#[derive(Default)]
pub struct Subscribers<B> {
    topics: Arc<Mutex<Topics<B>>>,
    numbers_used: u64,
}

impl<B: Backlog> Subscribers<B> {
    /// Adds a subscription to a topic, or to the items without one.
    pub fn subscribe(&mut self, topic: Option<Arc<str>>) -> Subscription<B> {
        self.numbers_used += 1;
        let number = self.numbers_used;
        let shared = Arc::default();
        lock(&self.topics).entry(topic.clone()).or_default().insert(number, Arc::clone(&shared));
        Subscription { shared, topics: Arc::downgrade(&self.topics), topic, number }
    }

    pub fn is_empty(&self) -> bool {
        lock(&self.topics).is_empty()
    }

    /// Gives an item to each subscriber of its topic.
    pub fn send(&self, topic: Option<&str>, item: &B::In) {
        let topics = lock(&self.topics);
        if topics.is_empty() {
            return;
        }
        let Some(of_topic) = topics.get(&topic.map(Arc::from)) else { return };
        for shared in of_topic.values() {
            update(shared, |shared| shared.backlog.push(item.clone()));
        }
    }

    /// Changes the backlog of each subscriber, whatever its topic.
    pub fn update_all(&self, change: impl Fn(&mut B)) {
        for shared in lock(&self.topics).values().flat_map(SortedMap::values) {
            update(shared, |shared| change(&mut shared.backlog));
        }
    }
}

impl<B> Drop for Subscribers<B> {
    fn drop(&mut self) {
        let topics = std::mem::take(&mut *lock(&self.topics));
        for shared in topics.values().flat_map(SortedMap::values) {
            update(shared, |shared| shared.is_closed = true);
        }
    }
}

/// The program's side of a subscription.
pub struct Subscription<B> {
    shared: Arc<Mutex<Shared<B>>>,
    topics: Weak<Mutex<Topics<B>>>,
    topic: Option<Arc<str>>,
    number: u64,
}

impl<B: Backlog> Subscription<B> {
    /// The next item. None once the node has stopped and all items are read. Cancel safe.
    pub async fn next(&mut self) -> Option<B::Out> {
        poll_fn(|cx| self.poll_next(cx)).await
    }

    /// Polls for the next item.
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<B::Out>> {
        // Without this, a subscriber with a long backlog would keep other tasks from running.
        let budget = ready!(tokio::task::coop::poll_proceed(cx));

        let mut shared = lock(&self.shared);
        let item = shared.backlog.pop();
        if item.is_some() || shared.is_closed {
            budget.made_progress();
            return Poll::Ready(item);
        }

        shared.waker = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Gives access to the items that have arrived.
    pub fn with_backlog<T>(&self, access: impl FnOnce(&mut B) -> T) -> T {
        access(&mut lock(&self.shared).backlog)
    }
}

impl<B> Drop for Subscription<B> {
    fn drop(&mut self) {
        let Some(topics) = self.topics.upgrade() else { return };
        let mut topics = lock(&topics);
        let Some(of_topic) = topics.get_mut(&self.topic) else { return };
        of_topic.remove(&self.number);
        if of_topic.is_empty() {
            topics.remove(&self.topic);
        }
    }
}

impl<B> fmt::Debug for Subscription<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscription").field("topic", &self.topic).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::callers::backlog::ChangeBacklog;
    use crate::proto::machine::commands::MemberEvent;

    #[tokio::test]
    async fn a_dropped_subscription_is_removed_without_a_message() {
        let mut all = Subscribers::<ChangeBacklog<MemberEvent>>::default();
        let mut kept = all.subscribe(Some("0".into()));
        let dropped: Vec<_> =
            (0..40_000).map(|n| all.subscribe(Some(n.to_string().into()))).collect();
        let shared = Arc::downgrade(&dropped[0].shared);
        drop(dropped);
        assert!(shared.upgrade().is_none() && lock(&all.topics).len() == 1);
        all.send(Some("0"), &MemberEvent::Registered);
        drop(all);
        assert_eq!((kept.next().await, kept.next().await), (Some(MemberEvent::Registered), None));
    }
}
