//! Subscriptions to changes of members or tags: queues from the host to the program, which never
//! block the host.
//!
//! A [`ChangeBacklog`] bounds what one subscriber has not read. A dropped subscription is removed
//! at once, so it costs neither memory nor time.

use std::collections::BTreeMap;
use std::fmt;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, Waker, ready};

use super::backlog::{Change, ChangeBacklog};
use crate::proto::base::mutex::lock;

/// The state that the host shares with one subscriber.
struct Shared<C: Change> {
    backlog: ChangeBacklog<C>,
    waker: Option<Waker>,
    is_closed: bool,
}

/// Changes the state of a subscription, and wakes its subscriber.
fn update<C: Change>(shared: &Mutex<Shared<C>>, change: impl FnOnce(&mut Shared<C>)) {
    let mut shared = lock(shared);
    change(&mut shared);
    let waker = shared.waker.take();
    drop(shared);
    if let Some(waker) = waker {
        waker.wake();
    }
}

/// The subscriptions, by their number.
type All<C> = Mutex<BTreeMap<u64, Arc<Mutex<Shared<C>>>>>;

/// The host's side of all subscriptions of one kind. Dropping it ends them.
pub struct Subscribers<C: Change> {
    all: Arc<All<C>>,
    numbers_used: u64,
}

impl<C: Change> Default for Subscribers<C> {
    fn default() -> Self {
        Self { all: Arc::default(), numbers_used: 0 }
    }
}

impl<C: Change> Subscribers<C> {
    pub fn subscribe(&mut self) -> Subscription<C> {
        self.numbers_used += 1;
        let number = self.numbers_used;
        let shared = Shared { backlog: ChangeBacklog::default(), waker: None, is_closed: false };
        let shared = Arc::new(Mutex::new(shared));
        lock(&self.all).insert(number, Arc::clone(&shared));
        Subscription { shared, all: Arc::downgrade(&self.all), number }
    }

    pub fn is_empty(&self) -> bool {
        lock(&self.all).is_empty()
    }

    /// Gives a change to each subscriber.
    pub fn send(&self, change: &C) {
        for shared in lock(&self.all).values() {
            update(shared, |shared| shared.backlog.push(change.clone()));
        }
    }
}

impl<C: Change> Drop for Subscribers<C> {
    fn drop(&mut self) {
        let all = std::mem::take(&mut *lock(&self.all));
        for shared in all.values() {
            update(shared, |shared| shared.is_closed = true);
        }
    }
}

/// The program's side of a subscription.
pub struct Subscription<C: Change> {
    shared: Arc<Mutex<Shared<C>>>,
    all: Weak<All<C>>,
    number: u64,
}

impl<C: Change> Subscription<C> {
    /// The next change. None once the node has stopped and all changes are read. Cancel safe.
    pub async fn next(&mut self) -> Option<C> {
        poll_fn(|cx| self.poll_next(cx)).await
    }

    /// Polls for the next change.
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<C>> {
        // Without this, a subscriber with a long backlog would keep other tasks from running.
        let budget = ready!(tokio::task::coop::poll_proceed(cx));

        let mut shared = lock(&self.shared);
        let change = shared.backlog.pop();
        if change.is_some() || shared.is_closed {
            budget.made_progress();
            return Poll::Ready(change);
        }

        shared.waker = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Gives access to the changes that have arrived.
    pub(crate) fn with_backlog<T>(&self, access: impl FnOnce(&mut ChangeBacklog<C>) -> T) -> T {
        access(&mut lock(&self.shared).backlog)
    }
}

impl<C: Change> Drop for Subscription<C> {
    fn drop(&mut self) {
        if let Some(all) = self.all.upgrade() {
            lock(&all).remove(&self.number);
        }
    }
}

impl<C: Change> fmt::Debug for Subscription<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscription").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::machine::commands::MemberEvent;

    #[tokio::test]
    async fn a_dropped_subscription_is_removed_without_a_change() {
        let mut subscribers = Subscribers::<MemberEvent>::default();
        let mut kept = subscribers.subscribe();
        let dropped: Vec<_> = (0..40_000).map(|_| subscribers.subscribe()).collect();
        let shared = Arc::downgrade(&dropped[0].shared);
        drop(dropped);
        assert!(shared.upgrade().is_none() && lock(&subscribers.all).len() == 1);
        subscribers.send(&MemberEvent::Registered);
        drop(subscribers);
        assert_eq!((kept.next().await, kept.next().await), (Some(MemberEvent::Registered), None));
    }
}
