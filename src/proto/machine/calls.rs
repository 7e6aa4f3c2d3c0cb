//! The commands about direct requests, and their replies.

use std::time::Duration;

use bytes::Bytes;

use super::{Conn, RequestId};
use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;
use crate::proto::message::call::{Call, CallKind, Undelivered};

/// A command of a peer's program about direct requests.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum CallCommand {
    /// Send a request, and wait for its reply until `limit` has passed. Answered with
    /// [`CallReply::Ended`]. Unless `is_ordered`, neither the request nor its reply waits for
    /// writes.
    Call {
        request: RequestId,
        to: Addr,
        kind: CallKind,
        payload: Bytes,
        limit: Duration,
        is_ordered: bool,
    },
    /// The caller no longer waits for this request.
    Cancel { request: RequestId },
    /// Pass on the requests of other members from now on, as [`CallReply::Called`].
    Serve,
    /// Reply to a request.
    Reply { to: ReplyTo, payload: Bytes },
    /// The program has dropped a request without a reply.
    Dropped { to: ReplyTo },
    /// The program will not get these requests.
    Refuse { requests: Vec<ReplyTo>, why: Undelivered },
}

/// A peer's reply to a [`CallCommand`], or a request for its program.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum CallReply {
    /// A request of this peer's program has its reply, or will get none.
    /// `is_incomplete` is set if earlier writes of the other member have not arrived.
    Ended { request: RequestId, result: Result<Bytes, CallError>, is_incomplete: bool },
    /// A request of another member. Answer it with [`CallCommand::Reply`].
    Called { reply_to: ReplyTo, from: Addr, kind: CallKind, payload: Bytes, is_incomplete: bool },
}

/// Why a direct request has no reply.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum CallError {
    /// It was never sent, or it was refused. It is safe to send it again.
    Undelivered(Undelivered),
    /// It was sent, so the other program may have acted on it.
    Unanswered(String),
}

/// Identifies a received direct request, so that the application can reply to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ReplyTo {
    /// None if the application at this peer is the caller.
    pub(crate) conn: Option<Conn>,
    pub(crate) number: u64,
    /// Time for which the caller was still going to wait when it sent the request.
    pub(crate) limit: Duration,
}

/// A request or a reply that has arrived, and that the program has not got yet.
#[derive(Clone, Debug)]
pub(crate) struct ReceivedCall {
    pub from: Addr,
    pub conn: Conn,
    pub call: Call,
    /// Its arrival, and the time for which the caller still waited then.
    pub at: Time,
    pub time_left: Duration,
    /// False for the reply to a request that does without the order.
    pub is_ordered: bool,
}
