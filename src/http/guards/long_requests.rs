//! Counts the requests that last: streams, queries, writes that wait for copies, and claims. Each
//! ends with its client.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::sleep;

use super::budget::Overload;
use super::connection_limits::{about_file_limit, within_file_limit};
use crate::http::answer::sse::{Ended, EventSender, Form, StreamEnd, open_stream};
use crate::http::answer::{ApiError, OverLimit, Served, over_limits_of};
use crate::http::code::Code;
use crate::http::server::client_socket::{ClientSocket, closed};
use crate::node::{Handle, Hosted};
use crate::proto::base::limits::Limit;

/// Maximum number of long requests other than claims. Behind a proxy all clients have one address,
/// so this stays below the requests of one address.
const MAX_LONG_REQUESTS: usize = 5_632;
/// Maximum number of claims that wait, or that a connection holds. No other client can take their
/// room.
const MAX_LONG_CLAIMS: usize = 1_024;
/// Time for which a request goes on after its client has closed its side. A client such as `nc -N`
/// does that at once, and still reads the answer. It is a second longer than a request waits by
/// default.
const AFTER_CLOSE: Duration = Duration::from_secs(6);
/// Time in which a stream can send its last events once its node has ended.
const LAST_EVENTS: Duration = Duration::from_millis(100);

/// The room for long requests of one kind at one node.
#[derive(Clone)]
pub(crate) struct LongRequests {
    slots: Arc<Semaphore>,
    /// The error for a request that finds no room.
    refusal: Arc<str>,
    over_limit: OverLimit,
    /// Waits for the end of the node. None for the streams that outlast it.
    node_ended: Option<Arc<dyn Fn() -> NodeEnded + Send + Sync>>,
}

type NodeEnded = Pin<Box<dyn Future<Output = ()> + Send>>;

impl LongRequests {
    /// The room for streams, queries and writes that wait for copies.
    pub(crate) fn new<M: Hosted>(node: &Handle<M>) -> Self {
        let refusal = "too many follow the log or the store already; streams, queries and writes that wait for copies \
                       share one limit, so end one of them";
        Self::with_room(MAX_LONG_REQUESTS, refusal, node)
    }

    /// The room for claims, which other long requests cannot take.
    pub(crate) fn of_claims<M: Hosted>(node: &Handle<M>) -> Self {
        let refusal =
            "too many claims wait or are held by a connection at this peer; use another peer";
        Self::with_room(MAX_LONG_CLAIMS, refusal, node)
    }

    fn with_room<M: Hosted>(most: usize, refusal: &str, node: &Handle<M>) -> Self {
        let over_limit = over_limits_of(node);
        let node = node.clone();
        let node_ended = move || -> NodeEnded { Box::pin(node.clone().stopped()) };
        Self {
            slots: Arc::new(Semaphore::new(within_file_limit(most))),
            refusal: (refusal.to_owned() + &about_file_limit(most)).into(),
            over_limit,
            node_ended: Some(Arc::new(node_ended)),
        }
    }

    /// The same room, for streams that belong to the process. Its next node goes on with them.
    pub(crate) fn of_process(self) -> Self {
        Self { node_ended: None, ..self }
    }

    /// Counts a long request until the result is dropped.
    pub(crate) fn enter(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        Arc::clone(&self.slots).try_acquire_owned().map_err(|_| {
            (self.over_limit)(Limit::Followers);
            ApiError::overloaded(Overload::Requests, &self.refusal)
        })
    }

    /// Runs a request that waits, until it has its answer or its client is gone.
    pub(crate) async fn wait<T>(
        &self,
        client: Option<&ClientSocket>,
        request: impl Future<Output = T>,
    ) -> Result<T, ApiError> {
        let _slot = self.enter()?;

        // A client that has closed only its sending side still reads the answer, so the request
        // goes on for a while.
        let hung_up = async {
            closed(client).await;
            sleep(AFTER_CLOSE).await;
        };
        tokio::select! {
            answer = request => Ok(answer),
            () = hung_up => Err(ApiError::new(Code::Cancelled, "the wait was cancelled, but its request may have taken effect; keep both sides of the connection open until the answer")),
        }
    }

    /// Answers with a stream of the events that `send` produces in a task of its own. The stream
    /// counts as a long request until `send` ends, or the client or the node is gone. Fails with
    /// 503 if there are too many long requests.
    pub(crate) fn stream<F>(&self, form: Form, send: impl FnOnce(EventSender) -> F) -> Served
    where
        F: Future<Output = Ended> + Send + 'static,
    {
        let slot = self.enter()?;
        let over_limit = Arc::clone(&self.over_limit);

        let (client, answer) = open_stream(form);
        // The box keeps the task small: each `async` block would otherwise hold a copy of the
        // future.
        let sending = Box::pin(send(client.clone()));

        // Once the node has ended, the stream has a moment for its last events. The stream of the
        // log has no `node_ended`, because it goes on with the next node of this process.
        let node_ended = self.node_ended.as_ref().map(|ended| ended());
        let last_events_sent = async {
            match node_ended {
                Some(ended) => ended.await,
                None => std::future::pending().await,
            }
            sleep(LAST_EVENTS).await;
        };

        tokio::spawn(async move {
            tokio::select! {
                () = last_events_sent => {}
                ended = sending => if ended == Err(StreamEnd::Slow) {
                    over_limit(Limit::SlowFollower);
                },
                () = client.closed() => {}
            }
            drop(slot);
        });
        Ok(answer)
    }
}
