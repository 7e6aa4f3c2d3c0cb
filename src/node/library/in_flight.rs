//! A future that a stream keeps between two polls.

use std::fmt;
use std::pin::Pin;
use std::sync::{Mutex, PoisonError};
use std::task::{Context, Poll, ready};

type BoxedFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// At most one future that has not completed. The mutex is never locked: it only makes the owner
/// `Sync`.
#[derive(Default)]
pub(crate) struct InFlight<T>(Mutex<Option<BoxedFuture<T>>>);

impl<T> InFlight<T> {
    /// Polls the future. If there is none, `start` makes it.
    pub(crate) fn poll<F>(&mut self, cx: &mut Context<'_>, start: impl FnOnce() -> F) -> Poll<T>
    where
        F: Future<Output = T> + Send + 'static,
    {
        let future = self.0.get_mut().unwrap_or_else(PoisonError::into_inner);
        let output = ready!(future.get_or_insert_with(|| Box::pin(start())).as_mut().poll(cx));
        *future = None;
        Poll::Ready(output)
    }

    /// Drops the future, if there is one.
    pub(crate) fn cancel(&mut self) {
        self.0 = Mutex::new(None);
    }
}

impl<T> fmt::Debug for InFlight<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("InFlight").finish_non_exhaustive()
    }
}
