//! Keeps the work of clients away from the node, and from locks and probes of health.
//!
//! A runtime runs its tasks in turn. Behind a thousand clients that each get a megabyte, the renewal of a lease would
//! wait for a second. So the programs serve HTTP on threads of their own, in two *lanes*. The system then shares the
//! processors between the node and the lanes, however many clients there are.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use axum::body::HttpBody;
use axum::http::{Method, Request};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::task;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// Requests that are short and must not wait. No limit on requests refuses them.
    Urgent,
    /// All others.
    Bulk,
}

/// Maximum bytes of an urgent request's body, such as `{}`.
const MAX_URGENT_BODY: u64 = 64;
/// Maximum number of urgent lookups of a holder. `lock` makes one before its command, but so may a thousand clients
/// that look for a leader. Further ones are bulk work.
const MAX_URGENT_LOOKUPS: usize = 64;
static URGENT_LOOKUPS: Semaphore = Semaphore::const_new(MAX_URGENT_LOOKUPS);

impl Lane {
    /// The lane of a request. The permit of a lookup has to be kept until its answer.
    pub fn of(request: &Request<impl HttpBody>) -> (Self, Option<SemaphorePermit<'static>>) {
        let (method, uri) = (request.method(), request.uri());
        if request.body().size_hint().upper().is_none_or(|bytes| bytes > MAX_URGENT_BODY) {
            return (Self::Bulk, None);
        }
        let is_of_claim = uri.path().starts_with("/claims/");
        if is_of_claim && method == Method::GET && uri.query().is_none() {
            let permit = URGENT_LOOKUPS.try_acquire().ok();
            return (if permit.is_some() { Self::Urgent } else { Self::Bulk }, permit);
        }
        let is_urgent = matches!(uri.path(), "/health" | "/ready" | "/metrics")
            || is_of_claim && matches!(*method, Method::PUT | Method::DELETE);
        (if is_urgent { Self::Urgent } else { Self::Bulk }, None)
    }
}

/// The runtime of each lane.
#[derive(Clone, Debug)]
pub struct Lanes {
    pub urgent: Handle,
    pub bulk: Handle,
}

/// The lane of a connection's last request. A connection begins in the urgent one, so that its first request is
/// read at once.
#[derive(Debug, Default)]
pub struct WantedLane {
    is_bulk: AtomicBool,
}

impl WantedLane {
    fn get(&self) -> Lane {
        if self.is_bulk.load(Ordering::Relaxed) { Lane::Bulk } else { Lane::Urgent }
    }

    /// Returns once the connection, whose task calls this, runs in that lane.
    pub async fn enter(&self, lane: Lane) {
        if self.is_bulk.swap(lane == Lane::Bulk, Ordering::Relaxed) != (lane == Lane::Bulk) {
            tokio::task::yield_now().await;
        }
    }
}

impl Lanes {
    /// Both lanes on the current runtime.
    pub fn current() -> Self {
        Self { urgent: Handle::current(), bulk: Handle::current() }
    }

    /// Runs a connection to its end, always in the lane that it wants.
    pub fn run(
        self,
        mut connection: Pin<Box<dyn Future<Output = ()> + Send>>,
        wanted: Arc<WantedLane>,
    ) {
        let lane = wanted.get();
        let runtime = if lane == Lane::Urgent { self.urgent.clone() } else { self.bulk.clone() };
        task::spawn_on(&runtime, async move {
            let has_to_move = poll_fn(|cx| match connection.as_mut().poll(cx) {
                Poll::Ready(()) => Poll::Ready(false),
                Poll::Pending if wanted.get() != lane => Poll::Ready(true),
                Poll::Pending => Poll::Pending,
            });
            if has_to_move.await {
                self.run(connection, wanted);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use tokio::runtime::Builder;

    use super::*;

    #[test]
    fn a_connection_follows_its_requests_from_lane_to_lane() {
        let [urgent, bulk] = ["urgent", "bulk"].map(|name| {
            Builder::new_multi_thread().worker_threads(1).thread_name(name).build().unwrap()
        });
        let lanes = Lanes { urgent: urgent.handle().clone(), bulk: bulk.handle().clone() };
        let (wanted, (threads, seen)) =
            (Arc::new(WantedLane::default()), std::sync::mpsc::channel());
        let own = Arc::clone(&wanted);
        let connection = async move {
            for lane in [Lane::Urgent, Lane::Bulk, Lane::Bulk, Lane::Urgent] {
                own.enter(lane).await;
                threads.send(std::thread::current().name().unwrap().to_owned()).unwrap();
            }
        };
        lanes.run(Box::pin(connection), wanted);
        assert_eq!(seen.iter().collect::<Vec<_>>(), ["urgent", "bulk", "bulk", "urgent"]);
    }
}
