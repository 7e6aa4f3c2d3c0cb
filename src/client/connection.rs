//! One HTTP connection to a server, with its time limits.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};
use std::{fmt, io};

use bytes::Bytes;
use hyper::body::{Body, Incoming};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
#[cfg(feature = "programs")]
use tokio::io::DuplexStream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::net::stream::prepare_to_last;

/// Connect timeout. Even an intercontinental connection opens in well under a second.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for each piece of a request, for the response headers, and for each chunk of the body.
/// It exceeds the time that a replica waits for missing writes (`--causal-wait`).
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);
/// Time after which an idle connection is not used again. The server closes idle ones after a
/// minute, perhaps just when the next request is on its way.
const IDLE: Duration = Duration::from_secs(30);

/// Maximum size of an answer in bytes. A larger store is read page by page.
const MAX_ANSWER: usize = 256 << 20;

/// The server to connect to.
#[derive(Clone)]
pub(super) enum Server {
    /// A host and port.
    Tcp(String),
    /// A node in this process.
    #[cfg(feature = "programs")]
    Within(Arc<dyn Fn() -> DuplexStream + Send + Sync>),
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Server::Tcp(address) => f.write_str(address),
            #[cfg(feature = "programs")]
            Server::Within(_) => f.write_str("localhost"),
        }
    }
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Why a request got no answer. It shows whether the server may have carried out the request,
/// because a write must not be sent twice.
#[derive(Debug)]
pub(super) enum ExchangeError {
    /// No connection could be opened.
    Unreachable(io::Error),
    /// The connection was lost before the request was sent.
    Unsent(hyper::Error),
    /// The connection was lost after the request was sent. The server may have carried it out.
    Unanswered(String),
    /// The request was sent, and its time is over. The server may have carried it out.
    TimedOut,
}

/// A socket or a pipe. It is boxed, so that hyper's connection is compiled once for both.
pub(super) trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for S {}

/// A stream that reports each write, so that a slow upload can be distinguished from a silent
/// server.
struct ReportingStream {
    stream: Box<dyn ByteStream>,
    written: Arc<Notify>,
}

impl AsyncRead for ReportingStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for ReportingStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let result = ready!(Pin::new(&mut self.stream).poll_write(cx, bytes));
        self.written.notify_one();
        Poll::Ready(result)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// An HTTP/1.1 connection, which carries one request at a time.
pub(super) struct HttpConnection {
    sender: SendRequest<String>,
    /// Notified whenever a piece of a request is written to the stream.
    written: Arc<Notify>,
    /// When the connection was opened, or its last `send` ended.
    used: Instant,
}

impl HttpConnection {
    /// Connects to a server within `CONNECT_TIMEOUT`.
    pub(crate) async fn open(server: &Server) -> Result<Self, ExchangeError> {
        let open = async {
            match server {
                Server::Tcp(address) => {
                    let stream =
                        TcpStream::connect(address).await.map_err(ExchangeError::Unreachable)?;
                    let _ = prepare_to_last(&stream);
                    Self::over(Box::new(stream)).await
                }
                #[cfg(feature = "programs")]
                Server::Within(connect) => Self::over(Box::new(connect())).await,
            }
        };

        match timeout(CONNECT_TIMEOUT, open).await {
            Ok(opened) => opened,
            Err(_) => Err(ExchangeError::Unreachable(io::ErrorKind::TimedOut.into())),
        }
    }

    /// Starts HTTP on an open stream.
    pub(crate) async fn over(stream: Box<dyn ByteStream>) -> Result<Self, ExchangeError> {
        let written = Arc::new(Notify::new());
        let stream = ReportingStream { stream, written: Arc::clone(&written) };
        let (sender, connection) =
            handshake(TokioIo::new(stream)).await.map_err(ExchangeError::Unsent)?;

        // The task ends when `sender` is dropped. Connection errors surface as failed requests.
        tokio::spawn(async { _ = connection.await });
        Ok(Self { sender, written, used: Instant::now() })
    }

    /// Whether this connection can be used for another request.
    pub(crate) fn is_fresh(&self) -> bool {
        !self.sender.is_closed() && self.used.elapsed() < IDLE
    }

    /// Sends a request, and waits for the response headers. `limit` begins anew whenever a piece of
    /// the request is sent.
    pub(crate) async fn send(
        &mut self,
        request: Request<String>,
        limit: Duration,
    ) -> Result<Response<Incoming>, ExchangeError> {
        // This future ends once nothing has been written for `limit`.
        let written = Arc::clone(&self.written);
        let silence = async { while timeout(limit, written.notified()).await.is_ok() {} };

        let answer = tokio::select! {
            biased;
            answer = self.send_without_timeout(request) => answer,
            () = silence => Err(ExchangeError::TimedOut),
        };
        self.used = Instant::now();
        answer
    }

    /// As `send`, without a time limit.
    pub(crate) async fn send_without_timeout(
        &mut self,
        request: Request<String>,
    ) -> Result<Response<Incoming>, ExchangeError> {
        self.sender.ready().await.map_err(ExchangeError::Unsent)?;

        // hyper returns the request with the error only if it has sent none of it.
        self.sender.try_send_request(request).await.map_err(|error| match error.message() {
            Some(_) => ExchangeError::Unsent(error.into_error()),
            None => ExchangeError::Unanswered(error.into_error().to_string()),
        })
    }
}

/// Opens a TCP connection for a request that may last long, within `CONNECT_TIMEOUT`.
#[cfg(feature = "programs")]
pub(super) async fn connect_to_last(address: String) -> io::Result<TcpStream> {
    let stream = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await??;
    prepare_to_last(&stream)?;
    Ok(stream)
}

/// Polls for the next chunk of a response body, or `None` at the end. There is no timeout.
pub(super) fn poll_bytes(
    body: &mut Incoming,
    cx: &mut Context<'_>,
) -> Poll<Result<Option<Bytes>, String>> {
    while let Some(frame) = ready!(Pin::new(&mut *body).poll_frame(cx)) {
        // A frame without data, such as trailers, is skipped.
        let frame = frame.map_err(|error| error.to_string())?;
        if let Ok(bytes) = frame.into_data() {
            return Poll::Ready(Ok(Some(bytes)));
        }
    }
    Poll::Ready(Ok(None))
}

/// Reads the whole body of an answer. Each chunk has to arrive within `ANSWER_TIMEOUT`.
pub(super) async fn read_body(mut body: Incoming) -> Result<Vec<u8>, String> {
    let mut all = Vec::new();
    loop {
        let next = timeout(ANSWER_TIMEOUT, poll_fn(|cx| poll_bytes(&mut body, cx))).await;
        let next = next.map_err(|_| "the answer does not go on".to_owned())?;
        let Some(bytes) = next? else { return Ok(all) };

        if all.len() + bytes.len() > MAX_ANSWER {
            return Err(format!("the answer is longer than {MAX_ANSWER} bytes"));
        }
        all.extend_from_slice(&bytes);
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_request_times_out_only_if_its_upload_stops() {
        const PIECE: usize = 1_024;
        for (pieces_read, is_answered) in [(10, true), (5, false)] {
            let (near, mut far) = duplex(PIECE);
            let mut connection = HttpConnection::over(Box::new(near)).await.unwrap();
            let serve = async {
                for _ in 0..pieces_read {
                    sleep(ANSWER_TIMEOUT / 2).await;
                    far.read_exact(&mut [0; PIECE]).await.unwrap();
                }
                if is_answered {
                    far.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
                }
            };
            let request = Request::post("/").body("x".repeat(10 * PIECE)).unwrap();
            let (answer, ()) = tokio::join!(connection.send(request, ANSWER_TIMEOUT), serve);
            assert_eq!(answer.is_ok(), is_answered, "{answer:?}");
        }
    }
}
