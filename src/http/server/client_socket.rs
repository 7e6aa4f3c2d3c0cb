//! The socket of a client. It lets a handler notice that its client has closed the connection, or
//! has vanished.

use std::future::poll_fn;
use std::io::{self, ErrorKind, IoSlice, Read};
use std::net::Shutdown;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use crate::http::guards::budget::{BUDGET, Charge};
use crate::net::stream::prepare_to_last;
use crate::os;
use crate::proto::base::mutex::lock;

/// Time after which the connection of a stream ends if its client acknowledges nothing.
pub(crate) const VANISHED_AFTER: Duration = Duration::from_secs(10);
/// Interval at which a write renews that limit. A stream writes more often than the limit, if only
/// a keep-alive.
const RENEW_LIMIT: Duration = Duration::from_secs(2);
/// Bytes of an answer from which the system takes no more. The rest waits in this process, where it
/// is shared.
const MAX_UNSENT: u32 = 32 << 10;
/// Bytes that the system usually holds for a client that does not read: `MAX_UNSENT`, with the
/// system's own records. A large packet can add up to 64 KiB. To ask for the exact figure would
/// slow each long answer down.
const BLOCKED_BYTES: usize = 40 << 10;

/// A client's connection. Handlers share it with hyper, which lets them run on after the client has
/// closed its side.
#[derive(Clone, Debug)]
pub(crate) struct ClientSocket(Arc<Mutex<Socket>>);

#[derive(Debug)]
struct Socket {
    /// None after an error in a move to another runtime.
    stream: Option<TcpStream>,
    /// Whether the client has *vanished*: its connection has failed without a close, as after a cut
    /// cable. Such a client may still be at work under a lock.
    ///
    /// The system reports an error only once, to the reader or the writer. So it is noted for both.
    has_vanished: bool,
    /// Time after which the system gives up data that the client does not acknowledge. Zero for its
    /// default.
    patience: Duration,
    /// When `patience` was last passed to the system.
    limited: Option<Instant>,
    /// The charge for the unsent bytes that the system holds, while it takes no more.
    blocked: Option<Charge>,
    /// See [`ClientSocket::stop_waiting`].
    waits: bool,
}

impl Socket {
    /// Passes `patience` to the system, if it is set, and unless that was done recently. Called
    /// before each write.
    fn renew_limit(&mut self) {
        if !self.patience.is_zero()
            && self.limited.is_none_or(|at| at.elapsed() >= RENEW_LIMIT)
            && let Some(stream) = &self.stream
        {
            os::limit_retransmission(stream, self.patience);
            self.limited = Some(Instant::now());
        }
    }
}

impl ClientSocket {
    pub(crate) fn new(stream: TcpStream) -> Self {
        let _ = prepare_to_last(&stream);
        os::limit_unsent(&stream, MAX_UNSENT);
        Self(Arc::new(Mutex::new(Socket {
            stream: Some(stream),
            has_vanished: false,
            patience: Duration::ZERO,
            limited: None,
            blocked: None,
            waits: true,
        })))
    }

    fn lock(&self) -> MutexGuard<'_, Socket> {
        lock(&self.0)
    }

    /// Lets the current runtime watch the socket, because the runtime that has done so until now
    /// may be too busy. No other task may be waiting for the socket.
    pub(crate) fn move_here(&self) {
        let mut socket = self.lock();
        socket.stream = socket
            .stream
            .take()
            .and_then(|stream| TcpStream::from_std(stream.into_std().ok()?).ok());
    }

    /// Runs an operation on the socket, and records whether the client has
    /// [vanished](Socket::has_vanished).
    fn poll<T>(
        &self,
        operation: impl FnOnce(Pin<&mut TcpStream>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let mut socket = self.lock();
        let result = match &mut socket.stream {
            Some(stream) => operation(Pin::new(stream)),
            None => Poll::Ready(Err(ErrorKind::NotConnected.into())),
        };

        // A client that closes its connection causes one of these errors. Any other one means that
        // the client has vanished.
        if let Poll::Ready(Err(error)) = &result {
            let is_closed = matches!(
                error.kind(),
                ErrorKind::ConnectionReset | ErrorKind::ConnectionAborted | ErrorKind::BrokenPipe
            );
            socket.has_vanished |= !is_closed;
        }
        result
    }

    /// Waits until the client has closed its side or has vanished. It never ends if another request
    /// follows.
    pub(crate) async fn closed(&self) {
        let next =
            poll_fn(|cx| self.poll(|stream| stream.poll_peek(cx, &mut ReadBuf::new(&mut [0]))));
        if let Ok(1..) = next.await {
            std::future::pending().await
        }
    }

    /// Whether [`closed`](Self::closed) would return at once.
    pub(crate) async fn is_closed(&self) -> bool {
        tokio::select! {
            biased;
            () = self.closed() => true,
            () = std::future::ready(()) => false,
        }
    }

    /// Whether the connection has ended although the client has not closed it. The client may then
    /// still be at work.
    pub(crate) fn has_vanished(&self) -> bool {
        self.lock().has_vanished
    }

    /// Runs a write. While that is blocked, the bytes that the system holds for the client are
    /// charged to the budget.
    fn poll_send(
        &self,
        write: impl FnOnce(Pin<&mut TcpStream>) -> Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        self.lock().renew_limit();
        let written = self.poll(write);

        let mut socket = self.lock();
        if written.is_ready() {
            socket.blocked = None;
        } else if socket.blocked.is_none() {
            socket.blocked = Some(BUDGET.charge(BLOCKED_BYTES));
        }
        written
    }

    /// Ends the connection once the client has acknowledged nothing for this time, from the next
    /// write on. Of several times, the longest counts. A client that only reads nothing keeps its
    /// connection, because each write checks that. So this is only for answers that keep writing.
    pub(crate) fn give_up_after(&self, time: Duration) {
        let mut socket = self.lock();
        socket.patience = time.max(socket.patience);
        socket.limited = None;
    }

    /// Lets each later read or write ask the system at once, and fail where it would wait. The
    /// runtime may not have noticed yet what has arrived.
    pub(crate) fn stop_waiting(&self) {
        self.lock().waits = false;
    }

    /// Runs a read or write after [`ClientSocket::stop_waiting`].
    fn at_once<T>(&self, operation: impl FnOnce(SockRef) -> io::Result<T>) -> Poll<io::Result<T>> {
        match &self.lock().stream {
            Some(stream) => Poll::Ready(operation(SockRef::from(stream))),
            None => Poll::Ready(Err(ErrorKind::NotConnected.into())),
        }
    }

    /// Shows the client that nothing follows. A handler may keep the socket open for longer.
    pub(crate) fn end_sending(&self) {
        if let Some(stream) = &self.lock().stream {
            let _ = SockRef::from(stream).shutdown(Shutdown::Write);
        }
    }
}

impl AsyncRead for ClientSocket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.lock().waits {
            let read = self.at_once(|socket| (&*socket).read(buffer.initialize_unfilled()));
            return read.map_ok(|length| buffer.advance(length));
        }
        self.poll(|stream| stream.poll_read(cx, buffer))
    }
}

impl AsyncWrite for ClientSocket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if !self.lock().waits {
            return self.at_once(|socket| socket.send_vectored(pieces));
        }
        self.poll_send(|stream| stream.poll_write_vectored(cx, pieces))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll(|stream| stream.poll_shutdown(cx))
    }
}

/// Waits until the client has closed its connection. A client in this process has none.
pub(crate) async fn closed(client: Option<&ClientSocket>) {
    match client {
        Some(client) => client.closed().await,
        None => std::future::pending().await,
    }
}
