//! Keeps the work of clients away from the node, from locks, and from probes of health.
//!
//! A runtime runs its tasks in turn. Behind a thousand clients that each get a megabyte, the
//! renewal of a lease would wait for a second. So the programs serve HTTP on threads of their own,
//! in three [lanes](Lane). The system then shares the processors between the node and the lanes,
//! however many clients there are.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::Poll;

use axum::body::HttpBody;
use axum::http::Request;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, SemaphorePermit};

pub(crate) use crate::http::route::Lane;
use crate::http::route::Route;

/// Maximum bytes of a body in the front lane, such as `{}`.
const MAX_FRONT_BODY: u64 = 64;
/// Maximum bytes of a body in the lane of claims: the longest metadata, with room for white space.
/// The charge of its connection covers such a body, so it never waits for the budget.
const MAX_CLAIM_BODY: u64 = 4 << 10;
/// Maximum number of lookups of a holder or of the metrics in the front lane. The command `lock`
/// looks up its lock before it runs its command, but so may a thousand clients that want the
/// leader. Further lookups are bulk work.
const MAX_URGENT_LOOKUPS: usize = 64;
static URGENT_LOOKUPS: Semaphore = Semaphore::const_new(MAX_URGENT_LOOKUPS);

/// The lane that serves a request.
pub(crate) struct LaneChoice {
    pub lane: Lane,
    /// The place of a lookup in the front lane. It has to be kept until the answer.
    pub lookup_permit: Option<SemaphorePermit<'static>>,
}

impl Lane {
    const ALL: [Self; 3] = [Self::Front, Self::Claims, Self::Bulk];

    /// Chooses the lane of a request. That is the lane of its route, unless its body is too long
    /// for that lane, or too many lookups are under way. Then the request is bulk work.
    pub(crate) fn of(request: &Request<impl HttpBody>) -> LaneChoice {
        let route = Route::of(request.method(), request.uri());
        if !route.lane.takes_body(request.body().size_hint().lower()) {
            return LaneChoice { lane: Self::Bulk, lookup_permit: None };
        }
        if !route.is_lookup {
            return LaneChoice { lane: route.lane, lookup_permit: None };
        }

        let lookup_permit = URGENT_LOOKUPS.try_acquire().ok();
        let lane = if lookup_permit.is_some() { route.lane } else { Self::Bulk };
        LaneChoice { lane, lookup_permit }
    }

    /// Whether this lane takes a body of this size. A body without a length moves to the bulk lane
    /// once it exceeds the limit.
    pub(crate) fn takes_body(self, bytes: u64) -> bool {
        match self {
            Self::Front => bytes <= MAX_FRONT_BODY,
            Self::Claims => bytes <= MAX_CLAIM_BODY,
            Self::Bulk => true,
        }
    }
}

/// The lane of a connection's last request, or the front lane before its first one.
#[derive(Debug, Default)]
pub(crate) struct WantedLane(AtomicU8);

impl WantedLane {
    pub(crate) fn get(&self) -> Lane {
        Lane::ALL[usize::from(self.0.load(Ordering::Relaxed))]
    }

    /// Sets the lane, to which the connection moves as soon as its task has to wait. Returns
    /// whether the lane has changed.
    pub(crate) fn set(&self, lane: Lane) -> bool {
        self.0.swap(lane as u8, Ordering::Relaxed) != lane as u8
    }

    /// Returns once the connection, whose task calls this, runs in that lane. Outside the bulk lane
    /// it always gives way once, so that a client with many requests in a row gets no more turns
    /// than others.
    pub(crate) async fn enter(&self, lane: Lane) {
        let has_changed = self.set(lane);
        if has_changed || lane != Lane::Bulk {
            tokio::task::yield_now().await;
        }
    }
}

/// The runtime of each lane, in their order.
#[derive(Clone, Debug)]
pub(crate) struct Lanes(pub [Handle; 3]);

/// A connection that is being served.
pub(crate) struct Connection {
    pub future: Pin<Box<dyn Future<Output = ()> + Send>>,
    pub wanted: Arc<WantedLane>,
    /// Called whenever the connection begins to run in a lane.
    pub arrive: Box<dyn Fn() + Send>,
}

impl Lanes {
    /// All lanes on the current runtime.
    pub(crate) fn current() -> Self {
        Self(Lane::ALL.map(|_| Handle::current()))
    }

    /// Runs a connection to its end, always in the lane that it wants. A task cannot change its
    /// runtime. So to move, the task ends and passes the connection on to a new one.
    pub(crate) fn run(self, mut connection: Connection) {
        let lane = connection.wanted.get();
        self.0[lane as usize].clone().spawn(async move {
            (connection.arrive)();

            let has_to_move = poll_fn(|cx| match connection.future.as_mut().poll(cx) {
                Poll::Ready(()) => Poll::Ready(false),
                Poll::Pending if connection.wanted.get() != lane => Poll::Ready(true),
                Poll::Pending => Poll::Pending,
            });
            if has_to_move.await {
                self.run(connection);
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
        let runtime = |lane| {
            Builder::new_multi_thread().worker_threads(1).thread_name(format!("{lane:?}")).build()
        };
        let runtimes = Lane::ALL.map(|lane| runtime(lane).unwrap());
        let lanes = Lanes(runtimes.each_ref().map(|runtime| runtime.handle().clone()));
        let (wanted, (threads, seen)) =
            (Arc::new(WantedLane::default()), std::sync::mpsc::channel());
        let own = Arc::clone(&wanted);
        let future = Box::pin(async move {
            for lane in [Lane::Front, Lane::Bulk, Lane::Bulk, Lane::Claims] {
                own.enter(lane).await;
                threads.send(std::thread::current().name().unwrap().to_owned()).unwrap();
            }
        });
        lanes.run(Connection { future, wanted, arrive: Box::new(|| {}) });
        assert_eq!(seen.iter().collect::<Vec<_>>(), ["Front", "Bulk", "Bulk", "Claims"]);
    }
}
