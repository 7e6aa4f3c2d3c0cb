//! Starts every task of this crate. tokio compiles some thousand lines for each type of future that
//! it spawns, so here all tasks have one type: a boxed future with a boxed result.

use std::any::Any;
use std::fmt;
use std::future::{pending, poll_fn};
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::LazyLock;
use std::task::{Context, Poll, ready};
use std::thread;
use std::time::Duration;

use tokio::runtime::{Builder, Handle};
use tokio::task::{AbortHandle, JoinHandle, JoinSet};
use tokio::time::Sleep;
use tokio_util::task::AbortOnDropHandle;

type Boxed<T> = Pin<Box<dyn Future<Output = T> + Send>>;
type AnyResult = Box<dyn Any + Send>;

/// A task that is aborted when this is dropped.
pub(crate) type AbortOnDrop = AbortOnDropHandle<AnyResult>;

/// Hides the type of a future's result. [`restored`] gives the result its type back.
fn erased<T: Send + 'static>(mut future: Boxed<T>) -> Boxed<AnyResult> {
    Box::pin(poll_fn(move |cx| {
        let result = ready!(future.as_mut().poll(cx));
        Poll::Ready(Box::new(result) as AnyResult)
    }))
}

/// A task has panicked or was aborted.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("its task has ended early")]
pub(crate) struct Aborted;

/// Converts the boxed result of a task back to its type.
fn restored<T: 'static>(result: Result<AnyResult, tokio::task::JoinError>) -> Result<T, Aborted> {
    let Ok(any) = result else { return Err(Aborted) };
    match any.downcast() {
        Ok(boxed) => Ok(*boxed),
        Err(_) => Err(Aborted),
    }
}

/// A running task, and the future of its result. The task goes on if this is dropped.
pub(crate) struct Task<T> {
    handle: JoinHandle<AnyResult>,
    result_type: PhantomData<fn() -> T>,
}

/// Runs a future on the current runtime.
pub(crate) fn spawn<T: Send + 'static>(
    future: impl Future<Output = T> + Send + 'static,
) -> Task<T> {
    Task { handle: tokio::spawn(erased(Box::pin(future))), result_type: PhantomData }
}

/// Like [`spawn`], for callers that may be outside the runtime.
pub(crate) fn spawn_on<T: Send + 'static>(
    runtime: &Handle,
    future: impl Future<Output = T> + Send + 'static,
) -> Task<T> {
    let _within = runtime.enter();
    spawn(future)
}

/// Runs work that blocks on a thread of the current runtime that runs no task.
pub(crate) fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Task<T> {
    let work: Box<dyn FnOnce() -> AnyResult + Send> = Box::new(|| Box::new(work()));
    Task { handle: tokio::task::spawn_blocking(work), result_type: PhantomData }
}

/// Sleeps on a timer with a thread of its own, which no blocked runtime holds up. The thread starts
/// with the first call. If the system refuses it, the current runtime's timer is used.
pub(crate) fn sleep_apart(duration: Duration) -> Sleep {
    static TIMER: LazyLock<Option<Handle>> = LazyLock::new(|| {
        let runtime = Builder::new_current_thread().enable_time().build().ok()?;
        let handle = runtime.handle().clone();

        // The thread runs no task. It only drives the timers of that runtime.
        let builder = thread::Builder::new().name("lease timer".to_owned());
        builder.spawn(move || runtime.block_on(pending::<()>())).ok()?;
        Some(handle)
    });

    // A sleep belongs to the runtime within which it is created.
    let _within = TIMER.as_ref().map(Handle::enter);
    tokio::time::sleep(duration)
}

impl<T> Task<T> {
    pub(crate) fn abort(&self) {
        self.handle.abort();
    }

    pub(crate) fn abort_handle(&self) -> AbortHandle {
        self.handle.abort_handle()
    }

    pub(crate) fn abort_on_drop(self) -> AbortOnDrop {
        AbortOnDrop::new(self.handle)
    }
}

impl<T: 'static> Future for Task<T> {
    type Output = Result<T, Aborted>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.handle).poll(cx).map(restored)
    }
}

/// Tasks that are aborted when this is dropped. Their results are taken in the order of their ends.
pub(crate) struct Tasks<T> {
    set: JoinSet<AnyResult>,
    result_type: PhantomData<fn() -> T>,
}

impl<T: Send + 'static> Tasks<T> {
    pub(crate) fn new() -> Self {
        Self { set: JoinSet::new(), result_type: PhantomData }
    }

    /// Number of tasks whose result has not been taken.
    #[cfg(any(feature = "http", feature = "client"))]
    pub(crate) fn len(&self) -> usize {
        self.set.len()
    }

    pub(crate) fn spawn(&mut self, future: impl Future<Output = T> + Send + 'static) {
        self.set.spawn(erased(Box::pin(future)));
    }

    /// Polls for the result of the next task that ends. `None` if no task is left.
    pub(crate) fn poll_join_next(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<T, Aborted>>> {
        Poll::Ready(ready!(self.set.poll_join_next(cx)).map(restored))
    }

    /// Waits for the result of the next task that ends. `None` if no task is left. Cancel safe.
    pub(crate) async fn join_next(&mut self) -> Option<Result<T, Aborted>> {
        poll_fn(|cx| self.poll_join_next(cx)).await
    }

    /// Drops the results of the tasks that have ended.
    pub(crate) fn forget_ended(&mut self) {
        while self.set.try_join_next().is_some() {}
    }
}

impl<T> fmt::Debug for Tasks<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.set.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn a_task_returns_its_result_unless_it_ends_early() {
        assert_eq!(spawn(async { "text" }).await.unwrap(), "text");
        assert_eq!(spawn_blocking(|| 7).await.unwrap(), 7);
        assert!(spawn_blocking::<()>(|| panic!("on purpose")).await.is_err());
        let endless = spawn(pending::<()>());
        endless.abort();
        assert!(endless.await.is_err());
    }

    #[tokio::test]
    async fn tasks_end_with_their_set() {
        let (mut tasks, (held, released)) = (Tasks::new(), oneshot::channel::<()>());
        tasks.spawn(async move {
            let _held = held;
            pending().await
        });
        tasks.spawn(async { 7 });
        assert_eq!(tasks.join_next().await.unwrap().unwrap(), 7);
        drop(tasks);
        assert!(released.await.is_err());
    }
}
