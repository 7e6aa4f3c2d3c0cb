//! The socket of a client. It lets a handler notice that its client has closed the connection, or has vanished.

use std::future::poll_fn;
use std::io::{self, ErrorKind, IoSlice};
use std::net::Shutdown;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll};
use std::time::Duration;

use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use crate::os;
use crate::proto::base::mutex::lock;

/// Time after which a connection is closed whose client reads nothing of its answer. The answer may
/// contain the whole store.
pub const UNREAD_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum bytes of an answer that wait in the system. The rest waits in this process, where it is shared and charged.
const MAX_UNSENT: u32 = 128 << 10;

/// A client's connection. Handlers share it with hyper, which lets them run on after the client has closed its side.
#[derive(Clone, Debug)]
pub struct ClientSocket(Arc<Mutex<Socket>>);

#[derive(Debug)]
struct Socket {
    /// None after an error in a move to another runtime.
    stream: Option<TcpStream>,
    /// The system reports an error only once, to the reader or the writer. So it is noted for both.
    has_vanished: bool,
    /// Time after which the system gives up data that the client does not acknowledge. Zero for its default.
    patience: Duration,
}

impl ClientSocket {
    pub fn new(stream: TcpStream) -> Self {
        let _ = stream.set_nodelay(true);
        os::limit_unsent(&stream, MAX_UNSENT);
        Self(Arc::new(Mutex::new(Socket {
            stream: Some(stream),
            has_vanished: false,
            patience: Duration::ZERO,
        })))
    }

    fn lock(&self) -> MutexGuard<'_, Socket> {
        lock(&self.0)
    }

    /// Lets the current runtime watch the socket. The one that has done so until now may be too busy. No other task may
    /// be waiting for the socket.
    pub fn move_here(&self) {
        let mut socket = self.lock();
        socket.stream = socket
            .stream
            .take()
            .and_then(|stream| TcpStream::from_std(stream.into_std().ok()?).ok());
    }

    fn poll<T>(
        &self,
        operation: impl FnOnce(Pin<&mut TcpStream>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let mut socket = self.lock();
        let result = match &mut socket.stream {
            Some(stream) => operation(Pin::new(stream)),
            None => Poll::Ready(Err(ErrorKind::NotConnected.into())),
        };
        if let Poll::Ready(Err(error)) = &result {
            let is_closed = matches!(
                error.kind(),
                ErrorKind::ConnectionReset | ErrorKind::ConnectionAborted | ErrorKind::BrokenPipe
            );
            socket.has_vanished |= !is_closed;
        }
        result
    }

    /// Waits until the client has closed its side or has vanished. It never ends if another request follows.
    pub async fn closed(&self) {
        let next =
            poll_fn(|cx| self.poll(|stream| stream.poll_peek(cx, &mut ReadBuf::new(&mut [0]))));
        if let Ok(1..) = next.await {
            std::future::pending().await
        }
    }

    /// Whether the connection has ended without a word of the client, which may still be at work.
    pub fn has_vanished(&self) -> bool {
        self.lock().has_vanished
    }

    fn poll_send(
        &self,
        write: impl FnOnce(Pin<&mut TcpStream>) -> Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        let written = self.poll(write);
        // The system's limit would also end the stream of a client that is there but pauses, in the middle of an event.
        if written.is_pending() && !self.lock().patience.is_zero() {
            self.give_up_after(UNREAD_TIMEOUT);
        }
        written
    }

    /// Ends the connection once the client has acknowledged nothing for this time. Of several times, the
    /// longest counts.
    pub fn give_up_after(&self, time: Duration) {
        let mut socket = self.lock();
        if time > socket.patience
            && let Some(stream) = &socket.stream
        {
            os::limit_retransmission(stream, time);
            socket.patience = time;
        }
    }

    /// Shows the client that nothing follows. A handler may keep the socket open for longer.
    pub fn end_sending(&self) {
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
        self.poll(|stream| stream.poll_read(cx, buffer))
    }
}

impl AsyncWrite for ClientSocket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_send(|stream| stream.poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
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
pub async fn closed(client: Option<&ClientSocket>) {
    match client {
        Some(client) => client.closed().await,
        None => std::future::pending().await,
    }
}
