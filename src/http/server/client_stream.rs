//! The bytes of one client's connection: their time limits, and a JSON body for hyper's own errors.

use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes};
use serde_json::json;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

use super::lanes::{Lane, WantedLane};
use crate::http::code::Code;
use crate::http::guards::budget::{BUDGET, Charge, Overload};
use crate::proto::base::mutex::lock;

/// Maximum bytes of one read. After a read of 8 KiB, hyper would enlarge the buffer of the
/// connection for good.
const MAX_READ: usize = (8 << 10) - 1;
/// Bytes of memory for each byte of a head that is longer than one read: in hyper's buffer, and in
/// copies of its parts.
const HEAD_COPIES: usize = 3;
/// The answer to a long head for which the budget has had no room in time. It ends with the
/// connection.
const NO_ROOM_FOR_HEAD: &str = "HTTP/1.1 503 Service Unavailable\r\nconnection: close\r\nretry-after: 1\r\n\
    content-type: application/json\r\n\r\n\
    {\"code\":\"overloaded\",\"error\":\"other clients leave no memory for such long headers; try again\"}\n";
/// Time for which a client may read nothing of its answer while other clients wait for memory.
const UNREAD_WHEN_SHORT: Duration = Duration::from_secs(2);

/// The progress of a connection's present request. [`ClientStream`] sees its first byte, and the
/// server records when hyper has read its head and when it is answered.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    phase: Phase,
    /// Bytes that were read since the last answer.
    head_bytes: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    /// Nothing has arrived since the last answer, or only some empty lines.
    Idle,
    /// The head is incomplete. A new connection begins here.
    #[default]
    Head,
    AnswerDue,
}

impl Progress {
    pub(crate) fn record_whole_head(&mut self) {
        self.phase = Phase::AnswerDue;
    }

    pub(crate) fn record_answer(&mut self) {
        *self = Self { phase: Phase::Idle, head_bytes: 0 };
    }

    pub(crate) fn is_answer_due(&self) -> bool {
        self.phase == Phase::AnswerDue
    }
}

/// The memory for long heads. hyper keeps its buffer until the connection ends.
#[derive(Default)]
struct LongHead {
    charged: Option<Charge>,
    /// The wait for a greater charge.
    awaited: Option<Pin<Box<dyn Future<Output = Charge> + Send>>>,
}

/// A connection to a client, with three things that hyper lacks.
///
/// - hyper answers an unreadable request itself, without a body. This type adds the JSON that every
///   error of the API has.
/// - hyper has one time limit for idle connections and for incomplete requests. This type has two.
///   Idle connections may last, because clients reuse them. Incomplete requests may not, because a
///   client could block all connections with them.
/// - hyper waits for ever for a client that does not read its answer, and keeps the answer, which
///   may contain the whole store. This type closes such a connection while other clients wait for
///   memory.
pub(crate) struct ClientStream<S> {
    stream: S,
    progress: Arc<Mutex<Progress>>,
    head_timeout: Duration,
    deadline: Pin<Box<Sleep>>,
    long_head: LongHead,
    lane: Arc<WantedLane>,
    /// The timer of the next check, while the client reads nothing.
    unread: Option<Pin<Box<Sleep>>>,
    /// The rest of an answer that replaces one of hyper's.
    answer: Bytes,
}

impl<S: AsyncRead + AsyncWrite + Unpin> ClientStream<S> {
    /// Wraps a connection. Each request has to arrive within `head_timeout` of its first byte, and
    /// the first one within `head_timeout` of the connection.
    pub(crate) fn new(stream: S, progress: Arc<Mutex<Progress>>, head_timeout: Duration) -> Self {
        Self {
            stream,
            progress,
            head_timeout,
            deadline: Box::pin(sleep(head_timeout)),
            long_head: LongHead::default(),
            lane: Arc::default(),
            unread: None,
            answer: Bytes::new(),
        }
    }

    /// Lets a long head move the connection to the bulk lane.
    pub(crate) fn in_lane(self, lane: Arc<WantedLane>) -> Self {
        Self { lane, ..self }
    }

    /// Counts bytes that were just read. The first ones of a request start its time limit.
    fn record_read(&mut self, bytes: &[u8]) {
        let mut progress = lock(&self.progress);
        if progress.is_answer_due() {
            return;
        }
        progress.head_bytes += bytes.len();

        // A client may send an empty line after a body, so that begins no request. But hyper keeps
        // such lines in its buffer, so many of them count as a long head.
        let is_head = progress.head_bytes >= MAX_READ || !bytes.trim_ascii().is_empty();
        if progress.phase == Phase::Idle && is_head {
            progress.phase = Phase::Head;
            self.deadline.as_mut().reset(Instant::now() + self.head_timeout);
        }
    }

    /// The bytes that have arrived of an incomplete head. None if no head is awaited.
    fn partial_head(&self) -> Option<usize> {
        let progress = lock(&self.progress);
        (progress.phase == Phase::Head).then_some(progress.head_bytes)
    }

    /// Waits until more of a request's head (its first line and headers) may be read. A short head
    /// never waits. A long one needs room in the clients' budget of memory.
    ///
    /// If the budget has no room before the head's time limit, the client gets 503, and the result
    /// is an error that ends the connection.
    fn poll_long_head(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let head_bytes = self.partial_head().unwrap_or(0);
        if head_bytes < MAX_READ {
            return Poll::Ready(Ok(()));
        }

        // Long heads must not delay health checks and locks, so the connection moves to the threads
        // for bulk work. It moves only when its task returns `Pending`, so the task wakes itself.
        let has_to_move = self.lane.set(Lane::Bulk);
        if has_to_move {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }

        // The charge grows with the head.
        let LongHead { charged, awaited } = &mut self.long_head;
        let bytes = HEAD_COPIES * head_bytes;
        if charged.as_ref().is_none_or(|charge| charge.bytes() < bytes) {
            let room = awaited.get_or_insert_with(|| Box::pin(BUDGET.reserve(bytes)));
            let Poll::Ready(charge) = room.as_mut().poll(cx) else {
                ready!(self.deadline.as_mut().poll(cx));
                BUDGET.count_refusal(Overload::Memory);
                // The answer is written here, because hyper answers no request that it has not
                // read.
                let _ = Pin::new(&mut self.stream).poll_write(cx, NO_ROOM_FOR_HEAD.as_bytes());
                return Poll::Ready(Err(io::ErrorKind::OutOfMemory.into()));
            };
            *charged = Some(charge);
            *awaited = None;
        }
        Poll::Ready(Ok(()))
    }

    /// Passes on `done`, the result of a write. While writes are blocked, the client is not
    /// reading, and its answer stays in memory. If that lasts while the budget that all clients
    /// share is nearly used up, this returns an error, which ends the connection.
    ///
    /// The connection of a lock's holder (`Lane::Claims`) is spared. Its answers are short, so
    /// ending it would free little.
    fn limit_unread<T>(
        &mut self,
        cx: &mut Context<'_>,
        done: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if done.is_ready() {
            self.unread = None;
            return done;
        }

        // The check repeats for as long as the write is blocked, because the budget may run low
        // later.
        let check = self.unread.get_or_insert_with(|| Box::pin(sleep(UNREAD_WHEN_SHORT)));
        loop {
            ready!(check.as_mut().poll(cx));
            if BUDGET.is_short() && self.lane.get() != Lane::Claims {
                BUDGET.count_refusal(Overload::Stalled);
                return Poll::Ready(Err(io::ErrorKind::OutOfMemory.into()));
            }
            check.as_mut().reset(Instant::now() + UNREAD_WHEN_SHORT / 2);
        }
    }

    /// Writes the rest of an answer that replaces one of hyper's.
    fn poll_answer(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.answer.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.answer))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.answer.advance(written),
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Inspects the `bytes` that hyper is about to write. If they are an error of hyper's own,
    /// queues that error with a JSON body in their place, and returns true.
    fn replace_own_answer(&mut self, bytes: &[u8]) -> bool {
        self.answer = with_body(bytes).unwrap_or_default();
        !self.answer.is_empty()
    }
}

/// Adds the JSON body that every error of the API has to an error that hyper has written itself.
/// None if `bytes` are any other answer.
fn with_body(bytes: &[u8]) -> Option<Bytes> {
    const EMPTY: &str = "content-length: 0\r\n";

    // An error of hyper's own is a whole head with a status of 4xx, no body and no content type.
    if !bytes.starts_with(b"HTTP/1.1 4") || !bytes.ends_with(b"\r\n\r\n") {
        return None;
    }
    let head = std::str::from_utf8(bytes).ok()?;
    if !head.contains(EMPTY) || head.contains("content-type:") {
        return None;
    }

    let (code, what) = match head.get(9..12)? {
        "431" => {
            (Code::HeadersTooLarge, "the path or the headers are too long, or the headers too many")
        }
        _ => (Code::InvalidRequest, "that is no request of HTTP/1.1"),
    };

    let body = json!({ "code": code.name(), "error": what }).to_string();
    let headers = format!("content-type: application/json\r\ncontent-length: {}\r\n", body.len());
    Some((head.replacen(EMPTY, &headers, 1) + &body).into())
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for ClientStream<S> {
    /// Reads at most `MAX_READ` bytes from the client. Fails if the head of a request does not
    /// arrive in time.
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // A long head first waits for memory.
        ready!(self.poll_long_head(cx))?;

        // The read goes through a buffer on the stack. A limited read straight into hyper's buffer
        // would have to zero that first, which would make all its pages take real memory.
        let mut bytes = [MaybeUninit::uninit(); MAX_READ];
        let mut part = ReadBuf::uninit(&mut bytes[..buffer.remaining().min(MAX_READ)]);
        let read = Pin::new(&mut self.stream).poll_read(cx, &mut part);

        match read {
            Poll::Ready(Ok(())) => {
                self.record_read(part.filled());
                buffer.put_slice(part.filled());
            }
            // Only an incomplete head has this time limit. An idle connection may last longer.
            Poll::Pending if self.partial_head().is_some() => {
                ready!(self.deadline.as_mut().poll(cx));
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
            _ => {}
        }
        read
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for ClientStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_answer(cx))?;
        if self.replace_own_answer(bytes) {
            return Poll::Ready(Ok(bytes.len()));
        }

        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.limit_unread(cx, written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_answer(cx))?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_answer(cx))?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_answer(cx))?;

        // An answer of hyper's own is one piece, because it has only a head.
        if let Some(first) = pieces.first()
            && self.replace_own_answer(first)
        {
            return Poll::Ready(Ok(first.len()));
        }

        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, pieces);
        self.limit_unread(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(20);

    #[tokio::test(start_paused = true)]
    async fn a_client_may_pause_for_any_time_while_nobody_needs_its_memory() {
        let (mut near, far) = duplex(1_024);
        let mut client = ClientStream::new(far, Arc::default(), TIMEOUT);
        let read = async {
            sleep(Duration::from_secs(3_600)).await;
            near.read_exact(&mut [0; 4_096]).await
        };
        tokio::try_join!(client.write_all(&[1; 4_096]), read).unwrap();
    }

    #[tokio::test]
    async fn only_protocol_errors_get_a_json_body_added() {
        let (mut near, far) = duplex(1_024);
        let mut client = ClientStream::new(far, Arc::default(), TIMEOUT);
        let fine =
            "HTTP/1.1 404 Not Found\r\ncontent-type: text/plain\r\ncontent-length: 0\r\n\r\n";
        client.write_all(fine.as_bytes()).await.unwrap();
        let own = "HTTP/1.1 431 X\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
        client.write_all(own.as_bytes()).await.unwrap();
        client.shutdown().await.unwrap();
        let mut all = String::new();
        near.read_to_string(&mut all).await.unwrap();
        let own = all.strip_prefix(fine).unwrap();
        let (head, body) = own.split_once("\r\n\r\n").unwrap();
        assert_eq!(
            body,
            r#"{"code":"headers_too_large","error":"the path or the headers are too long, or the headers too many"}"#
        );
        assert!(head.contains(&format!("content-length: {}", body.len())), "{head}");
    }
}
