//! The direct requests that wait for this peer's program. A request that does not fit is refused at
//! once.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::Instant;

use crate::proto::base::address::Addr;
use crate::proto::machine::commands::ReplyTo;
use crate::proto::message::call::Undelivered;

/// Maximum number of incoming requests queued for the program. Further requests are refused.
const MAX_REQUESTS: usize = 1_024;
/// Maximum bytes of incoming requests queued for the program. Further requests are refused.
const MAX_REQUEST_BYTES: usize = 256 << 20;

/// The reason for refusing a request that does not fit.
const FULL: &str = "too many requests wait for the program at that peer; try again later";

/// A request that the program has not taken yet.
#[derive(Debug)]
pub(crate) struct QueuedRequest {
    pub reply_to: ReplyTo,
    pub from: Addr,
    pub payload: Bytes,
    pub is_incomplete: bool,
    pub arrived: Instant,
    /// Its share of `MAX_REQUEST_BYTES`.
    _room: OwnedSemaphorePermit,
}

/// The reply to a request.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Reply {
    /// The contents of the reply.
    pub payload: Bytes,
    /// Whether this peer's store may be missing writes that the other member made before it
    /// replied.
    pub is_incomplete: bool,
}

/// The host's end of the queue.
pub(crate) struct RequestQueue {
    requests: mpsc::Sender<QueuedRequest>,
    /// A permit for each byte that may still be queued.
    room: Arc<Semaphore>,
    refuse: Box<dyn Fn(ReplyTo, Undelivered) + Send>,
}

impl RequestQueue {
    /// Returns both ends of a queue. `refuse` gets each request that is not queued, with the
    /// reason.
    pub(crate) fn new(
        refuse: impl Fn(ReplyTo, Undelivered) + Send + 'static,
    ) -> (Self, mpsc::Receiver<QueuedRequest>) {
        let (requests, receiver) = mpsc::channel(MAX_REQUESTS);
        let room = Arc::new(Semaphore::new(MAX_REQUEST_BYTES));
        (Self { requests, room, refuse: Box::new(refuse) }, receiver)
    }

    /// Queues another member's request for this peer's program. It is refused if too many requests
    /// or bytes wait, or if the program has dropped its end. `is_incomplete` means that this peer
    /// may lack writes that the sender had made before.
    pub(crate) fn offer(&self, reply_to: ReplyTo, from: Addr, payload: Bytes, is_incomplete: bool) {
        let bytes = u32::try_from(payload.len()).unwrap_or(u32::MAX);
        let Ok(_room) = Arc::clone(&self.room).try_acquire_many_owned(bytes) else {
            return (self.refuse)(reply_to, Undelivered::Other(FULL.to_owned()));
        };

        let request = QueuedRequest {
            reply_to,
            from,
            payload,
            is_incomplete,
            arrived: Instant::now(),
            _room,
        };
        match self.requests.try_send(request) {
            Ok(()) => {}
            Err(TrySendError::Full(_)) => {
                (self.refuse)(reply_to, Undelivered::Other(FULL.to_owned()))
            }
            Err(TrySendError::Closed(_)) => (self.refuse)(reply_to, Undelivered::NotServed),
        }
    }
}
