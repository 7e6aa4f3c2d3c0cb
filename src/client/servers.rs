//! The client's transport: failover between replicas, HTTP connections, and server-sent events. A
//! client stays with one replica until that replica fails.
//!
//! A write that may have been applied is never retried. A hung replica still times out, even if the
//! caller cancels every request before the timeout.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
#[cfg(feature = "programs")]
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fmt, io};

use bytes::Bytes;
use hyper::body::{Body, Incoming};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
#[cfg(feature = "programs")]
use tokio::io::DuplexStream;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{self, sleep, timeout, timeout_at};

/// How long a client retries a request by default.
const PATIENCE: Duration = Duration::from_secs(10);
/// Initial backoff after all replicas have failed. It doubles up to `LONGEST_PAUSE`, which matches
/// the servers' `Retry-After`.
const FIRST_PAUSE: Duration = Duration::from_millis(20);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// A request for any of the replicas.
#[derive(Clone, Copy)]
pub(super) struct ApiRequest<'a> {
    pub method: &'a Method,
    pub path: &'a str,
    /// JSON, or empty.
    pub body: &'a str,
    pub header: Option<(&'a HeaderName, &'a str)>,
}

pub(super) struct Servers {
    all: Vec<Server>,
    /// The index of the current replica.
    pub place: usize,
    connection: Option<HttpConnection>,
    /// Time of the first request that the current replica has not answered. Dropping a request does
    /// not reset it.
    unanswered: Option<Instant>,
    token: Option<HeaderValue>,
    /// How long a request is retried.
    pub patience: Duration,
}

impl Clone for Servers {
    fn clone(&self) -> Self {
        let (all, token) = (self.all.clone(), self.token.clone());
        let (place, patience) = (self.place, self.patience);
        Self { all, place, connection: None, unanswered: None, token, patience }
    }
}

impl fmt::Debug for Servers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(&self.all).finish()
    }
}

impl Servers {
    pub fn new(all: Vec<Server>) -> Self {
        let (connection, unanswered, token) = (None, None, None);
        Self { all, place: 0, connection, unanswered, token, patience: PATIENCE }
    }

    pub fn show(&mut self, token: &str) -> Result<(), ClientError> {
        let mut header = HeaderValue::try_from(format!("Bearer {token}"))
            .map_err(|_| ClientError::Nonsense("a token is visible ASCII characters".to_owned()))?;
        header.set_sensitive(true);
        self.token = Some(header);
        Ok(())
    }

    /// Returns the address of the current replica.
    pub fn address(&self) -> String {
        self.all.get(self.place).map(ToString::to_string).unwrap_or_default()
    }

    /// Stops reusing the connection, because its response is being streamed or was only partly
    /// read.
    pub fn let_go(&mut self) {
        self.connection = None;
    }

    /// Switches to the next replica.
    fn turn(&mut self) {
        self.unanswered = None;
        if self.all.len() > 1 {
            self.place = (self.place + 1) % self.all.len();
            self.connection = None;
        }
    }

    /// Tries the replicas in turn until one can serve the request or `patience` runs out.
    pub async fn ask(&mut self, asked: ApiRequest<'_>) -> Result<Response<Incoming>, ClientError> {
        let begun = Instant::now();
        let mut pause = FIRST_PAUSE;
        if self.unanswered.is_some_and(|since| since.elapsed() >= ANSWER_PATIENCE) {
            self.turn();
        }
        loop {
            let mut last = Err(ClientError::Nonsense("no address is given".to_owned()));
            for _ in 0..self.all.len() {
                self.unanswered.get_or_insert_with(Instant::now);
                last = self.exchange(asked).await;
                self.unanswered = None;
                match &last {
                    // The replica lags behind or is stopping. Another one may be ahead.
                    Ok(answer) if answer.status() == StatusCode::SERVICE_UNAVAILABLE => {}
                    Err(ClientError::Unreachable { .. }) => {}
                    _ => return last,
                }
                self.turn();
            }
            if begun.elapsed() + pause > self.patience {
                return last;
            }
            sleep(pause).await;
            pause = LONGEST_PAUSE.min(pause * 2);
        }
    }

    /// Sends the request to the current replica, without failover.
    async fn exchange(&mut self, asked: ApiRequest<'_>) -> Result<Response<Incoming>, ClientError> {
        let Some(server) = self.all.get(self.place).cloned() else {
            return Err(ClientError::Nonsense("no address is given".to_owned()));
        };
        let error = |trouble| error_of(&server, asked.method, trouble);
        if let Some(mut kept) = self.connection.take().filter(HttpConnection::is_fresh) {
            match kept.send(self.request(&server, asked)?).await {
                // The server had closed the idle connection.
                Err(ExchangeError::Unsent(_)) => {}
                answer => {
                    self.connection = Some(kept);
                    return answer.map_err(error);
                }
            }
        }
        let mut fresh = HttpConnection::open(&server).await.map_err(error)?;
        let answer = fresh.send(self.request(&server, asked)?).await.map_err(error)?;
        self.connection = Some(fresh);
        Ok(answer)
    }

    pub fn request(
        &self,
        server: &Server,
        asked: ApiRequest<'_>,
    ) -> Result<Request<String>, ClientError> {
        let mut request = Request::builder().method(asked.method).uri(asked.path);
        request = request.header(header::HOST, server.to_string());
        request = request.header(header::ACCEPT, "application/json, text/event-stream");
        if !asked.body.is_empty() {
            request = request.header(header::CONTENT_TYPE, "application/json");
        }
        if let Some(token) = &self.token {
            request = request.header(header::AUTHORIZATION, token);
        }
        if let Some((name, value)) = asked.header {
            request = request.header(name, value);
        }
        let request = request.body(asked.body.to_owned());
        request.map_err(|error| ClientError::Nonsense(format!("invalid request: {error}")))
    }
}

pub(super) fn error_of(server: &Server, method: &Method, trouble: ExchangeError) -> ClientError {
    let address = server.to_string();
    let reason = match trouble {
        // Only a GET is safe to retry. Any other request may already have taken effect.
        ExchangeError::Unanswered(reason) if *method != Method::GET => {
            return ClientError::Unanswered { address, reason };
        }
        ExchangeError::Unanswered(reason) => reason,
        ExchangeError::Unsent(error) => error.to_string(),
        ExchangeError::Unreachable(error) => match error.kind() {
            io::ErrorKind::ConnectionRefused => "connection refused".to_owned(),
            io::ErrorKind::TimedOut => "no answer in time".to_owned(),
            _ => error.to_string(),
        },
    };
    ClientError::Unreachable { address, reason }
}

/// Connect timeout. Even an intercontinental connection opens in well under a second.
pub(super) const CONNECT_PATIENCE: Duration = Duration::from_secs(3);
/// Timeout for the response headers and for each chunk of the body. It exceeds the time that a
/// replica waits for missing writes (`--causal-wait`).
pub(super) const ANSWER_PATIENCE: Duration = Duration::from_secs(15);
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

/// Why a request got no answer. It shows whether the server may have carried out the request, because
/// a write must not be sent twice.
#[derive(Debug)]
pub(super) enum ExchangeError {
    /// No connection could be opened.
    Unreachable(io::Error),
    /// The connection was lost before the request was sent.
    Unsent(hyper::Error),
    /// The connection was lost, or timed out, after the request was sent. The server may have
    /// carried it out.
    Unanswered(String),
}

/// A connection.
pub(super) struct HttpConnection {
    sender: SendRequest<String>,
    used: Instant,
}

impl HttpConnection {
    pub async fn open(to: &Server) -> Result<Self, ExchangeError> {
        let open = async {
            match to {
                Server::Tcp(address) => {
                    let stream =
                        TcpStream::connect(address).await.map_err(ExchangeError::Unreachable)?;
                    let _ = stream.set_nodelay(true);
                    Self::over(stream).await
                }
                #[cfg(feature = "programs")]
                Server::Within(connect) => Self::over(connect()).await,
            }
        };
        let late = |_| ExchangeError::Unreachable(io::ErrorKind::TimedOut.into());
        timeout(CONNECT_PATIENCE, open).await.map_err(late)?
    }

    pub async fn over<S>(stream: S) -> Result<Self, ExchangeError>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let (sender, connection) =
            handshake(TokioIo::new(stream)).await.map_err(ExchangeError::Unsent)?;
        // The task ends when `sender` is dropped. Connection errors surface as failed requests.
        tokio::spawn(async { _ = connection.await });
        Ok(Self { sender, used: Instant::now() })
    }

    /// Whether it can be used for another request.
    pub fn is_fresh(&self) -> bool {
        !self.sender.is_closed() && self.used.elapsed() < IDLE
    }

    /// Sends a request, and waits for the response headers.
    pub async fn send(
        &mut self,
        request: Request<String>,
    ) -> Result<Response<Incoming>, ExchangeError> {
        let answer = timeout(ANSWER_PATIENCE, self.send_patiently(request)).await;
        self.used = Instant::now();
        answer.unwrap_or_else(|_| Err(ExchangeError::Unanswered("no answer in time".to_owned())))
    }

    /// As `send`, without a time limit.
    pub async fn send_patiently(
        &mut self,
        request: Request<String>,
    ) -> Result<Response<Incoming>, ExchangeError> {
        self.sender.ready().await.map_err(ExchangeError::Unsent)?;
        self.sender.try_send_request(request).await.map_err(|error| match error.message() {
            Some(_) => ExchangeError::Unsent(error.into_error()),
            None => ExchangeError::Unanswered(error.into_error().to_string()),
        })
    }
}

/// Returns the next chunk of a response body, or `None` at the end. There is no timeout.
pub(super) async fn next_bytes(body: &mut Incoming) -> Result<Option<Bytes>, String> {
    loop {
        let frame = poll_fn(|context| Pin::new(&mut *body).poll_frame(context)).await;
        match frame {
            None => return Ok(None),
            Some(Err(error)) => return Err(error.to_string()),
            Some(Ok(frame)) => {
                if let Ok(bytes) = frame.into_data() {
                    return Ok(Some(bytes));
                }
            }
        }
    }
}

/// Reads the whole body of an answer.
pub(super) async fn whole(mut body: Incoming) -> Result<Vec<u8>, String> {
    let mut all = Vec::new();
    loop {
        match timeout(ANSWER_PATIENCE, next_bytes(&mut body)).await {
            Ok(Ok(Some(bytes))) if all.len() + bytes.len() <= MAX_ANSWER => {
                all.extend_from_slice(&bytes);
            }
            Ok(Ok(Some(_))) => return Err(format!("the answer is longer than {MAX_ANSWER} bytes")),
            Ok(Ok(None)) => return Ok(all),
            Ok(Err(error)) => return Err(error),
            Err(_) => return Err("the answer does not go on".to_owned()),
        }
    }
}

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// No replica could be reached. The fields describe the last attempt.
    #[error("no answer from {address}: {reason}")]
    Unreachable {
        /// The address of that replica.
        address: String,
        /// The error.
        reason: String,
    },
    /// The connection was lost after a write was sent. It may have been carried out, or not.
    #[error("{address} did not answer: {reason}; it may have been done all the same")]
    Unanswered {
        /// The address of the replica.
        address: String,
        /// The error.
        reason: String,
    },
    /// The server refuses the request.
    #[error("{reason}")]
    Refused {
        /// The status of the answer.
        status: u16,
        /// The reason that the server gives.
        reason: String,
    },
    /// The server is not a peer or a seed, or the request is malformed.
    #[error("{0}")]
    Nonsense(String),
}

impl ClientError {
    /// Returns the status of the answer if the server refuses the request.
    pub fn status(&self) -> Option<u16> {
        match self {
            Self::Refused { status, .. } => Some(*status),
            _ => None,
        }
    }
}

/// Maximum size of an event in bytes: a key with several of the largest values.
const MAX_EVENT: usize = 64 << 20;

/// Read timeout of an event stream. Servers send a keep-alive comment every 5 s, or every 15 s in
/// older versions.
const SILENCE: Duration = Duration::from_secs(45);

/// A server-sent event.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Event {
    /// The id with which to resume. It also identifies the run of the replica. Empty if there is
    /// none.
    pub id: String,
    /// The type. Empty for the default one.
    pub kind: String,
    /// The content. Empty if the event only has an id.
    pub data: String,
}

/// A stream of events.
#[derive(Debug)]
pub struct Events {
    body: Incoming,
    reader: Reader,
    /// When the stream times out. The first `next` that has to wait sets it, and only incoming data
    /// clears it. So cancelling `next` repeatedly does not postpone the timeout.
    deadline: Option<time::Instant>,
}

impl Events {
    pub(super) fn new(body: Incoming) -> Self {
        Self { body, reader: Reader::default(), deadline: None }
    }

    /// Waits for the next event. `None` if the server has ended the stream. No event is lost if the
    /// future is dropped.
    ///
    /// # Errors
    ///
    /// The reason, if the connection was lost.
    pub async fn next(&mut self) -> Result<Option<Event>, String> {
        loop {
            if let Some(event) = self.reader.events.pop_front() {
                return Ok(Some(event));
            }
            let deadline = *self.deadline.get_or_insert_with(|| time::Instant::now() + SILENCE);
            let bytes = timeout_at(deadline, next_bytes(&mut self.body)).await;
            let bytes = bytes.map_err(|_| "nothing comes any more".to_owned())??;
            self.deadline = None;
            match bytes {
                Some(bytes) => self.reader.take(&bytes)?,
                None => return Ok(None),
            }
        }
    }
}

/// Assembles events from lines.
#[derive(Debug, Default)]
struct Reader {
    /// The start of a line that is not complete.
    line: Vec<u8>,
    event: Event,
    events: VecDeque<Event>,
}

impl Reader {
    fn take(&mut self, bytes: &[u8]) -> Result<(), String> {
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.line.extend_from_slice(part);
            if self.line.len() + self.event.data.len() > MAX_EVENT {
                return Err(format!("an event is longer than {MAX_EVENT} bytes"));
            }
            if part.ends_with(b"\n") {
                let line = std::mem::take(&mut self.line);
                self.take_line(String::from_utf8_lossy(&line).trim_end_matches(['\r', '\n']));
            }
        }
        Ok(())
    }

    fn take_line(&mut self, line: &str) {
        if line.is_empty() {
            let event = std::mem::take(&mut self.event);
            if event != Event::default() {
                self.events.push_back(event);
            }
            return;
        }
        let (name, value) = line.split_once(':').unwrap_or((line, ""));
        let value = value.strip_prefix(' ').unwrap_or(value);
        match name {
            "id" => self.event.id = value.to_owned(),
            "event" => self.event.kind = value.to_owned(),
            "data" => {
                if !self.event.data.is_empty() {
                    self.event.data.push('\n');
                }
                self.event.data.push_str(value);
            }
            // Comments only keep the connection open, and other fields are not used.
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use hyper::Request;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio::time::timeout;

    use super::*;
    use crate::client::servers::{HttpConnection, Server};

    #[tokio::test]
    async fn a_replica_that_hangs_is_given_up_also_if_each_request_is_dropped() {
        // The system accepts connections to both ports, but no process answers them.
        let one = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let other = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let servers = [&one, &other].map(|at| Server::Tcp(at.local_addr().unwrap().to_string()));
        let mut servers = Servers::new(servers.to_vec());
        let asked = ApiRequest { method: &Method::GET, path: "/", body: "", header: None };
        let drop_a_request = async |servers: &mut Servers| {
            assert!(timeout(Duration::from_millis(5), servers.ask(asked)).await.is_err());
            (servers.place, servers.unanswered.unwrap())
        };
        let first = drop_a_request(&mut servers).await;
        assert_eq!(drop_a_request(&mut servers).await, first);
        servers.unanswered = first.1.checked_sub(ANSWER_PATIENCE);
        let (place, since) = drop_a_request(&mut servers).await;
        assert!(place == 1 && since > first.1, "the next one has its own time");
    }

    /// Simulates a caller whose own timeout is shorter than the client's.
    #[tokio::test]
    async fn a_server_that_hangs_is_given_up_also_if_each_call_is_dropped() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = Server::Tcp(listener.local_addr().unwrap().to_string());
        let answer = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            assert!(stream.read(&mut [0; 1_024]).await.unwrap() > 0);
            stream.write_all(b"HTTP/1.1 200 OK\r\n\r\nid: 1\n\n").await.unwrap();
            stream
        };
        let ask = async {
            let mut connection = HttpConnection::open(&server).await.unwrap();
            let answer = connection.send(Request::new(String::new())).await.unwrap();
            (connection, Events::new(answer.into_body()))
        };
        let (mut stream, (_connection, mut events)) = tokio::join!(answer, ask);
        assert_eq!(events.next().await.unwrap().unwrap().id, "1");
        let drop_a_call = async |events: &mut Events| {
            assert!(timeout(Duration::from_millis(5), events.next()).await.is_err());
            events.deadline.unwrap()
        };
        let deadline = drop_a_call(&mut events).await;
        assert_eq!(drop_a_call(&mut events).await, deadline);
        stream.write_all(b": still here\n\nid: 2\n\n").await.unwrap();
        assert_eq!(events.next().await.unwrap().unwrap().id, "2");
        assert!(drop_a_call(&mut events).await > deadline);
        events.deadline = Some(time::Instant::now());
        assert!(events.next().await.is_err());
    }

    #[test]
    fn events_are_whole_however_their_bytes_come() {
        let event = |id: &str, kind: &str, data: &str| Event {
            id: id.to_owned(),
            kind: kind.to_owned(),
            data: data.to_owned(),
        };
        let text = "id: 1\n\n: still here\n\nid: 2\r\ndata: {\"ü\": 1}\r\n\r\nevent: missed\ndata:a\ndata: b\n\nid: 3\n";
        let whole = [event("1", "", ""), event("2", "", "{\"ü\": 1}"), event("", "missed", "a\nb")];
        for length in 1..text.len() {
            let mut reader = Reader::default();
            text.as_bytes().chunks(length).for_each(|part| reader.take(part).unwrap());
            assert_eq!(reader.events, whole, "{length} bytes at a time");
        }
        let mut reader = Reader::default();
        let endless = vec![b'x'; 1 << 20];
        assert!((0..100).any(|_| reader.take(&endless).is_err()));
    }
}
