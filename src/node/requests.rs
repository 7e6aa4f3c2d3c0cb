//! Direct requests in a program: send one to another member, or serve those of others.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::runtime;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;
use tokio::time::Instant;

use super::handle::{Stopped, also_on_node};
use super::inbox::Inbound;
use super::peer::{Peer, PeerHandle};
use super::request_queue::{QueuedRequest, RequestQueue};
use super::waiters::PeerWaiters;
use crate::proto::base::address::Addr;
use crate::proto::gossip::MAX_PAYLOAD;
use crate::proto::machine::commands::{PeerCommand, ReplyTo};
use crate::proto::peer::PeerMachine;
use crate::proto::peer::calls::{CallCommand, NOT_DELIVERED, NOT_SERVED, REPLY_TIMEOUT};

/// Time in the queue after which the host is asked whether a request's caller still waits. A program
/// that keeps up does not pay for that question.
const RECHECK_AFTER: Duration = Duration::from_millis(10);

/// The last token of a request. The caller needs it before the host has the request, to cancel it.
static TOKENS_USED: AtomicU64 = AtomicU64::new(0);

/// Why a request has no reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// The request is longer than a message may be.
    #[error("a request has at most {MAX_PAYLOAD} bytes, and this one has {0}")]
    TooLong(usize),
    /// The member has not replied, for this reason.
    #[error("no reply: {0}")]
    NoReply(String),
    /// This peer has stopped.
    #[error("the peer has stopped")]
    Stopped,
}

impl RequestError {
    /// Whether the request has certainly not reached the other program: it was never sent, or it was
    /// refused. Then it is safe to send it again. Otherwise that program may have acted on it.
    pub fn is_undelivered(&self) -> bool {
        match self {
            RequestError::TooLong(_) => true,
            RequestError::NoReply(why) => why.ends_with(NOT_DELIVERED),
            RequestError::Stopped => false,
        }
    }
}

/// Sends commands from places that cannot wait, such as `drop`.
#[derive(Clone, Debug)]
struct CommandSender {
    peer: PeerHandle,
    /// None if the program polls its futures outside of tokio.
    runtime: Option<runtime::Handle>,
}

impl CommandSender {
    fn new(peer: &PeerHandle) -> Self {
        Self { peer: peer.clone(), runtime: runtime::Handle::try_current().ok() }
    }

    fn send(&self, command: CallCommand) {
        if let Err(TrySendError::Full(input)) = self.peer.inbox.try_send(input_of(command))
            && let Some(runtime) = &self.runtime
        {
            let inbox = self.peer.inbox.clone();
            runtime.spawn(async move { inbox.send(input).await.is_ok() });
        }
    }
}

fn input_of(command: CallCommand) -> Inbound<PeerMachine> {
    Inbound::Act(Box::new(|machine, _, now, effects| machine.handle_call(now, command, effects)))
}

/// Cancels a request if its caller stops waiting.
struct CancelOnDrop(Option<(CommandSender, u64)>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        if let Some((commands, token)) = self.0.take() {
            commands.send(CallCommand::Cancel { token });
        }
    }
}

/// A request sent by the program at another member, or by this program to itself.
#[derive(Debug)]
pub struct Request {
    /// The member that sent it.
    pub from: Addr,
    /// Its content.
    pub payload: Bytes,
    reply_to: ReplyTo,
    deadline: Instant,
    peer: PeerHandle,
}

impl Request {
    /// The time until the caller's time limit ends. A later reply is discarded.
    pub fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// Sends the reply. Without one, the other program waits until its time limit ends.
    ///
    /// # Errors
    ///
    /// If the reply is longer than a message may be, or this peer has stopped.
    pub async fn reply(self, payload: impl Into<Bytes>) -> Result<(), RequestError> {
        let (payload, to) = (payload.into(), self.reply_to);
        if payload.len() > MAX_PAYLOAD {
            return Err(RequestError::TooLong(payload.len()));
        }
        let reply = move |_: &mut PeerWaiters| Some(PeerCommand::Reply { to, payload });
        self.peer.tell(reply).await.map_err(|_| RequestError::Stopped)
    }
}

/// A stream of incoming requests. Once it is dropped, unread and further requests are refused.
#[derive(Debug)]
pub struct Requests {
    queue: mpsc::Receiver<QueuedRequest>,
    /// The request whose caller is being checked. It is kept here in case `next` is cancelled.
    first: Option<QueuedRequest>,
    commands: CommandSender,
}

impl Requests {
    /// The next request. Requests whose callers have given up are left out. None once the peer has
    /// stopped, or a later call to `requests` has replaced this stream. Cancel safe.
    pub async fn next(&mut self) -> Option<Request> {
        let peer = &self.commands.peer;
        loop {
            let first = match &self.first {
                Some(first) => first,
                None => self.first.insert(self.queue.recv().await?),
            };
            let (reply_to, waited) = (first.reply_to, first.arrived.elapsed());
            let is_open = move |machine: &PeerMachine| machine.is_reply_awaited(reply_to);
            let is_awaited = waited < reply_to.time_limit()
                && (waited < RECHECK_AFTER || peer.look(is_open).await == Ok(true));
            let QueuedRequest { from, payload, arrived, .. } = self.first.take()?;
            if is_awaited {
                let deadline = arrived + reply_to.time_limit();
                return Some(Request { from, payload, reply_to, deadline, peer: peer.clone() });
            }
        }
    }
}

impl Drop for Requests {
    fn drop(&mut self) {
        self.queue.close();
        let unread = std::iter::from_fn(|| self.queue.try_recv().ok());
        let requests = self.first.take().into_iter().chain(unread).map(|it| it.reply_to).collect();
        self.commands.send(CallCommand::Refuse { requests, why: NOT_SERVED });
    }
}

also_on_node!(
    #[node(Peer)]
    impl PeerHandle {
        /// Sends a request to the program at another member, and returns its reply. Each may be up to 1
        /// MiB. The log and `GET /events` do not mention them.
        ///
        /// Requests to one member share a connection, so a small one may wait behind large ones. They may
        /// arrive in any order, and none is sent twice. Dropping the future cancels the request.
        ///
        /// # Errors
        ///
        /// If there is no reply within 5 s, or 1,024 other requests wait for replies from that member.
        /// The other program may still have received the request, unless
        /// [`RequestError::is_undelivered`].
        pub async fn request(
            &self,
            to: Addr,
            payload: impl Into<Bytes>,
        ) -> Result<Bytes, RequestError> {
            self.request_within(to, payload, REPLY_TIMEOUT).await
        }

        /// As [`Peer::request`], with another time limit. It is at most one hour.
        ///
        /// # Errors
        ///
        /// If there is no reply within `limit`, and otherwise as [`Peer::request`].
        pub async fn request_within(
            &self,
            to: Addr,
            payload: impl Into<Bytes>,
            limit: Duration,
        ) -> Result<Bytes, RequestError> {
            let payload = payload.into();
            if payload.len() > MAX_PAYLOAD {
                return Err(RequestError::TooLong(payload.len()));
            }
            let token = TOKENS_USED.fetch_add(1, Ordering::Relaxed) + 1;
            let mut guard = CancelOnDrop(Some((CommandSender::new(self), token)));
            let reply = self.call(|answer| {
                Inbound::Act(Box::new(
                    move |machine: &mut PeerMachine, waiting: &mut PeerWaiters, now, effects| {
                        waiting.replied.insert(token, answer);
                        machine.handle_call(
                            now,
                            CallCommand::Call { token, to, payload, limit },
                            effects,
                        );
                    },
                ))
            });
            let reply = reply.await;
            guard.0 = None;
            reply.map_err(|_| RequestError::Stopped)?.map_err(RequestError::NoReply)
        }

        /// Subscribes to requests from other members. Each call replaces the previous subscription.
        ///
        /// # Errors
        ///
        /// If the peer has stopped.
        pub async fn requests(&self) -> Result<Requests, Stopped> {
            let (commands, inbox) = (CommandSender::new(self), self.inbox.clone());
            let (sender, queue) = RequestQueue::new(move |to, why| {
                // If the host is too busy for a refusal, the caller times out.
                let _ = inbox.try_send(input_of(CallCommand::Refuse { requests: vec![to], why }));
            });
            let take = |waiting: &mut PeerWaiters| {
                waiting.calls = Some(sender);
                Some(PeerCommand::TakeCalls)
            };
            self.tell(take).await?;
            Ok(Requests { queue, first: None, commands })
        }
    }
);
