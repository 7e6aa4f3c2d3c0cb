//! A value whose changes any number of tasks follow, like tokio's `watch`.
//!
//! tokio's wakes its receivers in a random order, so a test would not repeat itself. It also cannot
//! be polled, as a `Stream` has to.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};

use crate::proto::base::mutex::lock;

#[derive(Debug)]
struct State<T> {
    value: T,
    /// Number of changes.
    version: u64,
    is_closed: bool,
    receivers_made: u64,
    /// The receivers that wait, by their number.
    waiting: BTreeMap<u64, Waker>,
}

type Shared<T> = Arc<Mutex<State<T>>>;

/// Releases the lock, and then wakes the receivers that wait.
fn wake_all<T>(mut state: MutexGuard<'_, State<T>>) {
    let waiting = std::mem::take(&mut state.waiting);
    drop(state);
    for waker in waiting.into_values() {
        waker.wake();
    }
}

/// Changes the value. The receivers are notified when this is dropped.
#[derive(Debug)]
pub(crate) struct Sender<T>(Shared<T>);

impl<T: Clone> Sender<T> {
    pub(crate) fn new(value: T) -> Self {
        let waiting = BTreeMap::new();
        let state = State { value, version: 0, is_closed: false, receivers_made: 0, waiting };
        Self(Arc::new(Mutex::new(state)))
    }

    pub(crate) fn get(&self) -> T {
        lock(&self.0).value.clone()
    }

    pub(crate) fn set(&self, value: T) {
        self.update(|old| {
            *old = value;
            true
        });
    }

    /// Changes the value. The receivers are notified only if `change` returns true.
    pub(crate) fn update(&self, change: impl FnOnce(&mut T) -> bool) {
        let mut state = lock(&self.0);
        if change(&mut state.value) {
            state.version += 1;
            wake_all(state);
        }
    }

    /// A receiver that has seen the present value.
    pub(crate) fn subscribe(&self) -> Receiver<T> {
        let seen = lock(&self.0).version;
        Receiver::new(&self.0, seen)
    }

    pub(crate) fn has_receivers(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let mut state = lock(&self.0);
        state.is_closed = true;
        wake_all(state);
    }
}

#[derive(Debug)]
pub struct Receiver<T> {
    shared: Shared<T>,
    number: u64,
    /// The version that it has seen last.
    seen: u64,
}

impl<T: Clone> Receiver<T> {
    fn new(shared: &Shared<T>, seen: u64) -> Self {
        let mut state = lock(shared);
        state.receivers_made += 1;
        Self { shared: Arc::clone(shared), number: state.receivers_made, seen }
    }

    /// The present value. It does not count as seen.
    pub fn get(&self) -> T {
        lock(&self.shared).value.clone()
    }

    /// Whether the sender was dropped.
    pub(crate) fn is_closed(&self) -> bool {
        lock(&self.shared).is_closed
    }

    /// Waits for a value that it has not seen. None once the sender is dropped. Cancel safe.
    pub async fn next(&mut self) -> Option<T> {
        poll_fn(|cx| self.poll_next(cx)).await
    }

    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<T>> {
        let mut state = lock(&self.shared);
        if state.version != self.seen {
            self.seen = state.version;
            return Poll::Ready(Some(state.value.clone()));
        }
        if state.is_closed {
            return Poll::Ready(None);
        }
        state.waiting.insert(self.number, cx.waker().clone());
        Poll::Pending
    }
}

impl<T: Clone> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self::new(&self.shared, self.seen)
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        let waker = lock(&self.shared).waiting.remove(&self.number);
        // This may drop a task, and with it other receivers, so the lock has to be free.
        drop(waker);
    }
}
