//! Direct requests in a program: send one to another member, or serve those of others.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_core::Stream;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::handle::{Stopped, also_on_node};
use super::in_flight::InFlight;
use super::peer::{Peer, PeerHandle};
use crate::node::callers::request_queue::{QueuedRequest, Reply, RequestQueue};
use crate::node::callers::waiters::PeerWaiters;
use crate::node::host::inbox::Inbound;
use crate::proto::base::address::Addr;
use crate::proto::gossip::MAX_PAYLOAD;
use crate::proto::machine::calls::{CallCommand, CallError};
use crate::proto::machine::commands::ReplyTo;
use crate::proto::message::call::{CallKind, REPLY_TIMEOUT, Undelivered};
use crate::proto::peer::PeerMachine;

/// Time in the queue after which the host is asked whether a request's caller still waits. A
/// program that keeps up does not pay for that question.
const RECHECK_AFTER: Duration = Duration::from_millis(10);

/// Why a request got no reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// The request exceeds the maximum message size.
    #[error("a request has at most {MAX_PAYLOAD} bytes, and this one has {0}")]
    TooLong(usize),
    /// The request was never sent, or was rejected. Contains the reason.
    #[error("no reply: {0}; the request was not delivered")]
    Undelivered(String),
    /// The member did not reply, but its program may have acted on the request. Contains the
    /// reason.
    #[error("no reply: {0}")]
    NoReply(String),
    /// This peer has stopped.
    #[error("the peer has stopped")]
    Stopped,
}

impl RequestError {
    /// Returns whether the request definitely did not reach the other program, because it was never
    /// sent or was rejected. If so, it is safe to send it again. Otherwise that program may have
    /// acted on it.
    pub fn is_undelivered(&self) -> bool {
        matches!(self, Self::TooLong(_) | Self::Undelivered(_))
    }
}

#[doc(hidden)]
impl From<CallError> for RequestError {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Undelivered(why) => Self::Undelivered(why.to_string()),
            CallError::Unanswered(why) => Self::NoReply(why),
        }
    }
}

fn input_of(command: CallCommand) -> Inbound<PeerMachine> {
    Inbound::Ask(Box::new(|_| Some(command.into())))
}

/// Sends a command if a caller or a program gives a request up.
#[derive(Debug)]
struct SendOnDrop(Option<(PeerHandle, CallCommand)>);

impl SendOnDrop {
    fn new(peer: &PeerHandle, command: CallCommand) -> Self {
        Self(Some((peer.clone(), command)))
    }

    /// Discards the command, because the request has had its reply.
    fn disarm(&mut self) {
        self.0 = None;
    }
}

impl Drop for SendOnDrop {
    fn drop(&mut self) {
        if let Some((peer, command)) = self.0.take() {
            peer.post(|_| Some(command.into()));
        }
    }
}

/// A request sent by the program at another member, or by this program to itself.
#[derive(Debug)]
pub struct Request {
    /// The member that sent it.
    pub from: Addr,
    /// The contents of the request.
    pub payload: Bytes,
    is_incomplete: bool,
    reply_to: ReplyTo,
    deadline: Instant,
    peer: PeerHandle,
    /// Notifies the caller if the program drops the request without a reply.
    unanswered: SendOnDrop,
}

impl Request {
    fn new(queued: QueuedRequest, peer: &PeerHandle, kind: CallKind) -> Self {
        let QueuedRequest { reply_to, from, payload, is_incomplete, arrived, .. } = queued;
        let unanswered = match kind {
            CallKind::Program => SendOnDrop::new(peer, CallCommand::Dropped { to: reply_to }),
            // A query without an answer ends at its own time limit.
            CallKind::Query => SendOnDrop(None),
        };
        let deadline = arrived + reply_to.limit;
        Self { from, payload, is_incomplete, reply_to, deadline, peer: peer.clone(), unanswered }
    }

    /// Returns whether this peer's store may be missing the sender's earlier writes. A request
    /// waits for those writes, unless they stop arriving
    /// ([`PeerConfig::delivery_wait`](crate::PeerConfig::delivery_wait)).
    pub fn is_incomplete(&self) -> bool {
        self.is_incomplete
    }

    /// Returns the time left until the caller's timeout. A later reply is discarded.
    pub fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// Sends the reply. If you drop the request without replying, its caller gets an error.
    ///
    /// # Errors
    ///
    /// Fails if the reply exceeds the maximum message size, or this peer has stopped.
    pub async fn reply(mut self, payload: impl Into<Bytes>) -> Result<(), RequestError> {
        let payload = payload.into();
        let to = self.reply_to;
        if payload.len() > MAX_PAYLOAD {
            return Err(RequestError::TooLong(payload.len()));
        }
        self.unanswered.disarm();

        // This method cannot be called again, so the reply is sent also if the caller gives up.
        let (done, is_done) = oneshot::channel();
        self.peer.post(move |_| {
            let _ = done.send(());
            Some(CallCommand::Reply { to, payload }.into())
        });
        is_done.await.map_err(|_| RequestError::Stopped)
    }
}

/// A [`Stream`] of incoming requests. Once it is dropped, unread and new requests are rejected.
///
/// ```
#[doc = include_str!("../../example_setup.txt")]
/// let mut requests = peer.requests().await?;
/// tokio::spawn(async move {
///     while let Some(request) = requests.next().await {
///         let reply = request.payload.to_ascii_uppercase();
///         let _ = request.reply(reply).await;
///     }
/// });
/// assert_eq!(peer.request(peer.address(), "hello").await?, "HELLO");
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct Requests {
    queue: mpsc::Receiver<QueuedRequest>,
    /// The request whose caller is being checked. It is kept here in case `next` is cancelled.
    first: Option<QueuedRequest>,
    /// The check whether the caller of `first` still waits.
    check: InFlight<bool>,
    peer: PeerHandle,
    kind: CallKind,
}

impl Requests {
    /// Waits for the next request, skipping those whose callers have stopped waiting. Returns
    /// `None` once the peer has stopped, or a later call to `requests` has replaced this stream.
    /// Cancel safe.
    pub async fn next(&mut self) -> Option<Request> {
        // The result of a check that a cancelled call has begun may be out of date.
        self.check.cancel();
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }
}

impl Stream for Requests {
    type Item = Request;

    /// Returns the next queued request whose caller still waits, and discards the others.
    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Self { queue, first, check, peer, kind } = &mut *self;
        loop {
            if first.is_none() {
                *first = ready!(queue.poll_recv(cx));
            }
            let Some(&QueuedRequest { reply_to, arrived, .. }) = first.as_ref() else {
                return Poll::Ready(None);
            };

            // A request beyond its time limit is discarded, and a fresh one is passed on unchecked.
            // For any other, the machine is asked whether the caller still waits. The request stays
            // in `first` meanwhile.
            let waited = arrived.elapsed();
            let is_awaited = if waited >= reply_to.limit {
                false
            } else if waited < RECHECK_AFTER {
                true
            } else {
                ready!(check.poll(cx, || is_reply_awaited(peer.clone(), reply_to)))
            };
            check.cancel();

            if let Some(queued) = first.take()
                && is_awaited
            {
                return Poll::Ready(Some(Request::new(queued, peer, *kind)));
            }
        }
    }
}

/// Whether the caller of a request still waits for the reply. False if this peer has stopped.
async fn is_reply_awaited(peer: PeerHandle, reply_to: ReplyTo) -> bool {
    peer.look(move |machine| machine.is_reply_awaited(reply_to)).await == Ok(true)
}

impl Drop for Requests {
    fn drop(&mut self) {
        self.queue.close();
        let unread = std::iter::from_fn(|| self.queue.try_recv().ok());
        let requests =
            self.first.take().into_iter().chain(unread).map(|request| request.reply_to).collect();
        let refuse = CallCommand::Refuse { requests, why: Undelivered::NotServed };
        self.peer.post(|_| Some(refuse.into()));
    }
}

also_on_node!(
    #[node(Peer)]
    impl PeerHandle {
        /// Sends a request to the program at another member, and returns its reply. The request and
        /// the reply can each be up to 1 MiB. Neither appears in the log or in `GET /events`.
        ///
        /// Requests to one member share a connection, so a small one may wait behind large ones.
        /// They may arrive in any order, and none is sent twice. Dropping the future cancels the
        /// request.
        ///
        /// # Errors
        ///
        /// Fails if there is no reply within 5 s, or 1,024 other requests are waiting for replies
        /// from that member. The other program may still have received the request, unless
        /// [`RequestError::is_undelivered`] returns `true`.
        pub async fn request(
            &self,
            to: Addr,
            payload: impl Into<Bytes>,
        ) -> Result<Bytes, RequestError> {
            self.request_within(to, payload, REPLY_TIMEOUT).await
        }

        /// Like [`Peer::request`], but with a custom timeout of at most one hour.
        ///
        /// # Errors
        ///
        /// Fails if there is no reply within `limit`, and otherwise like [`Peer::request`].
        pub async fn request_within(
            &self,
            to: Addr,
            payload: impl Into<Bytes>,
            limit: Duration,
        ) -> Result<Bytes, RequestError> {
            Ok(self.request_reply(to, payload, limit).await?.payload)
        }

        /// Like [`Peer::request_within`], but also reports whether the other member's earlier
        /// writes have arrived.
        ///
        /// # Errors
        ///
        /// Same as [`Peer::request_within`].
        pub async fn request_reply(
            &self,
            to: Addr,
            payload: impl Into<Bytes>,
            limit: Duration,
        ) -> Result<Reply, RequestError> {
            let payload = payload.into();
            if payload.len() > MAX_PAYLOAD {
                return Err(RequestError::TooLong(payload.len()));
            }
            let reply = self.send_request(to, CallKind::Program, payload, limit).await;
            Ok(reply.map_err(|_| RequestError::Stopped)??)
        }

        /// Subscribes to requests from other members. Each call replaces the previous subscription.
        ///
        /// # Errors
        ///
        /// Fails if the peer has stopped.
        pub async fn requests(&self) -> Result<Requests, Stopped> {
            self.take_requests(CallKind::Program).await
        }
    }
);

impl PeerHandle {
    /// Sends a direct request, and waits for its reply. Dropping the future cancels the request.
    pub(crate) async fn send_request(
        &self,
        to: Addr,
        kind: CallKind,
        payload: Bytes,
        limit: Duration,
    ) -> Result<Result<Reply, CallError>, Stopped> {
        let request = self.next_call();
        let is_ordered = self.is_ordered;
        let mut guard = SendOnDrop::new(self, CallCommand::Cancel { request });

        let reply = self.ask(move |waiting, answer| {
            waiting.replied.insert(request, answer);
            Some(CallCommand::Call { request, to, kind, payload, limit, is_ordered }.into())
        });
        let reply = reply.await;
        guard.disarm();
        reply
    }

    /// Subscribes to the requests that are queries.
    #[cfg(feature = "http")]
    pub(crate) async fn queries(&self) -> Result<Requests, Stopped> {
        self.take_requests(CallKind::Query).await
    }

    /// The one value that the HTTP API keeps for this peer, however many routers it has.
    #[cfg(feature = "http")]
    pub(crate) async fn shared_by_routers<T: Clone + Default + Send + 'static>(
        &self,
    ) -> Result<T, Stopped> {
        self.with_waiters(|waiting| {
            let shared =
                waiting.of_routers.get_or_insert_with(|| Box::new(T::default())).downcast_ref();
            debug_assert!(shared.is_some(), "the routers share values of two types");
            shared.cloned().unwrap_or_default()
        })
        .await
    }

    /// Subscribes to the incoming requests of one kind, in place of an earlier subscription. The
    /// kinds are requests to the embedding program, and queries, which the HTTP API answers.
    async fn take_requests(&self, kind: CallKind) -> Result<Requests, Stopped> {
        let inbox = self.inbox.clone();
        let refuse = move |to, why| {
            // If the host is too busy for a refusal, the caller times out.
            let _ = inbox.try_send(input_of(CallCommand::Refuse { requests: vec![to], why }));
        };
        let (sender, queue) = RequestQueue::new(refuse.clone());

        let take = move |waiting: &mut PeerWaiters| {
            // After `Serve` the machine passes on both kinds. A kind without a subscriber gets a
            // queue without a receiver, which refuses each request.
            for kind in [CallKind::Program, CallKind::Query] {
                waiting.queue_of(kind).get_or_insert_with(|| {
                    let (refusing, _) = RequestQueue::new(refuse.clone());
                    refusing
                });
            }
            *waiting.queue_of(kind) = Some(sender);
            Some(CallCommand::Serve.into())
        };
        self.command(take).await?;

        Ok(Requests { queue, first: None, check: InFlight::default(), peer: self.clone(), kind })
    }
}
