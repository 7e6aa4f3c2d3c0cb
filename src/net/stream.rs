//! The bytes of one connection, over TCP or in memory. All of them are counted.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

use super::memory;
use crate::os;

/// The bytes of all connections of a node, with their handshakes and encryption.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    pub sent: AtomicU64,
    pub received: AtomicU64,
}

/// An open connection.
#[derive(Debug)]
pub(crate) struct Stream {
    pub(crate) read: ReadHalf,
    pub(crate) write: WriteHalf,
    /// The address of the other side.
    pub(crate) remote: SocketAddr,
}

/// The receiving half of a connection.
#[derive(Debug)]
pub(crate) struct ReadHalf {
    source: Source,
    traffic: Arc<Traffic>,
}

#[derive(Debug)]
enum Source {
    Tcp(OwnedReadHalf),
    Memory(memory::Reader),
}

/// The sending half of a connection. The other side reads the end of the connection when this is
/// dropped.
#[derive(Debug)]
pub(crate) struct WriteHalf {
    sink: Sink,
    traffic: Arc<Traffic>,
}

#[derive(Debug)]
enum Sink {
    Tcp(OwnedWriteHalf),
    Memory(memory::Writer),
}

impl Stream {
    pub(crate) fn tcp(stream: TcpStream, remote: SocketAddr, traffic: &Arc<Traffic>) -> Self {
        let (read, write) = stream.into_split();
        Self::new(Source::Tcp(read), Sink::Tcp(write), remote, traffic)
    }

    pub(crate) fn in_memory(end: memory::Endpoint, traffic: &Arc<Traffic>) -> Self {
        Self::new(Source::Memory(end.reader), Sink::Memory(end.writer), end.remote, traffic)
    }

    fn new(source: Source, sink: Sink, remote: SocketAddr, traffic: &Arc<Traffic>) -> Self {
        let read = ReadHalf { source, traffic: Arc::clone(traffic) };
        let write = WriteHalf { sink, traffic: Arc::clone(traffic) };
        Self { read, write, remote }
    }

    /// The socket, unless the connection is in memory.
    pub(crate) fn socket(&self) -> Option<&TcpStream> {
        self.read.socket()
    }

    pub(crate) fn into_socket(self) -> Option<TcpStream> {
        match (self.read.source, self.write.sink) {
            (Source::Tcp(read), Sink::Tcp(write)) => read.reunite(write).ok(),
            _ => None,
        }
    }

    /// Sets the options of [`prepare_to_last`].
    pub(crate) fn prepare_to_last(&self) -> io::Result<()> {
        self.socket().map_or(Ok(()), prepare_to_last)
    }

    /// Lets the kernel check each second that the other machine still has this connection, and end
    /// it once that machine has acknowledged nothing for `limit`. A busy process passes that check,
    /// because its kernel answers.
    pub(crate) fn prepare_to_wait(&self, limit: Duration) {
        const INTERVAL: Duration = Duration::from_secs(1);
        /// The most probes that Linux takes.
        const MAX_PROBES: u32 = 127;

        let Some(socket) = self.socket() else { return };

        // One keep-alive probe is sent each second, so `limit` gives their number.
        let count = u32::try_from(limit.as_secs()).unwrap_or(u32::MAX).min(MAX_PROBES);
        let probes =
            TcpKeepalive::new().with_time(INTERVAL).with_interval(INTERVAL).with_retries(count);
        let _ = SockRef::from(socket).set_tcp_keepalive(&probes);

        self.read.limit_unacknowledged(Some(limit));
    }

    pub(crate) async fn write_all(&self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            match self.write.try_write(&[IoSlice::new(bytes)]) {
                Ok(written) => bytes = bytes.get(written..).unwrap_or_default(),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.write.writable().await?;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// Sets the options of a connection that may last. Small writes are sent at once (`TCP_NODELAY`).
/// An idle connection is probed, so that firewalls keep it, and it ends if the other side has
/// vanished.
pub(crate) fn prepare_to_last(socket: &TcpStream) -> io::Result<()> {
    /// Silence before the first probe, and the interval of further ones. Some firewalls forget a
    /// connection after 30 s.
    const IDLE: Duration = Duration::from_secs(10);
    const INTERVAL: Duration = Duration::from_secs(5);
    const PROBES: u32 = 4;

    // An old system may lack one of the options, so an error is ignored.
    let probes = TcpKeepalive::new().with_time(IDLE).with_interval(INTERVAL).with_retries(PROBES);
    let _ = SockRef::from(socket).set_tcp_keepalive(&probes);

    socket.set_nodelay(true)
}

/// For a caller outside of a node, whose bytes nobody counts.
impl TryFrom<TcpStream> for Stream {
    type Error = io::Error;

    fn try_from(stream: TcpStream) -> io::Result<Self> {
        let remote = stream.peer_addr()?;
        Ok(Self::tcp(stream, remote, &Arc::default()))
    }
}

impl ReadHalf {
    /// The socket, unless the connection is in memory.
    pub(crate) fn socket(&self) -> Option<&TcpStream> {
        match &self.source {
            Source::Tcp(read) => Some(read.as_ref()),
            Source::Memory(_) => None,
        }
    }

    /// As [`os::limit_unacknowledged`].
    pub(crate) fn limit_unacknowledged(&self, time: Option<Duration>) {
        if let Some(socket) = self.socket() {
            os::limit_unacknowledged(socket, time);
        }
    }
}

impl AsyncRead for ReadHalf {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        match &mut self.source {
            Source::Tcp(read) => ready!(Pin::new(read).poll_read(cx, into))?,
            Source::Memory(read) => ready!(read.poll_read(cx, into)),
        }

        let received = into.filled().len() - before;
        self.traffic.received.fetch_add(received as u64, Ordering::Relaxed);
        Poll::Ready(Ok(()))
    }
}

impl WriteHalf {
    /// Writes the bytes that the connection accepts now, and returns their number.
    pub(crate) fn try_write(&self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        let written = match (&self.sink, pieces) {
            (Sink::Tcp(write), [only]) => write.try_write(only),
            (Sink::Tcp(write), _) => write.try_write_vectored(pieces),
            (Sink::Memory(write), _) => write.try_write(pieces),
        }?;

        self.traffic.sent.fetch_add(written as u64, Ordering::Relaxed);
        Ok(written)
    }

    pub(crate) async fn writable(&self) -> io::Result<()> {
        match &self.sink {
            Sink::Tcp(write) => write.writable().await?,
            Sink::Memory(write) => write.writable().await,
        }
        Ok(())
    }

    /// Drops this half without shutting the socket down. The socket closes when its other half is
    /// dropped. That saves a system call.
    pub(crate) fn forget(self) {
        if let Sink::Tcp(write) = self.sink {
            write.forget();
        }
    }
}
