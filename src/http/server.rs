//! Accepts connections and serves them.
//!
//! Limits bound the number of connections, the time for the head of a request, idle connections,
//! unread answers, and the time to stop.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::{Future, poll_fn};
use std::io::{self, IoSlice};
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::Router;
use axum::body::{Body, Bytes, HttpBody};
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use bytes::Buf;
use hyper::body::{Frame, Incoming, SizeHint};
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use serde_json::json;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};
use tokio::net::tcp::OwnedReadHalf;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::{Instant, Sleep, sleep};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::answer::{OverLimit, no_such_path, with_whole_body, wrong_method};
use super::auth::{Gate, guarded};
use crate::proto::base::limits::Limit;

/// Time that a client has to send the head of a request.
const HEADER_PATIENCE: Duration = Duration::from_secs(10);
/// Maximum size in bytes of a request's head. A token and the headers of proxies take a few
/// thousand. A longer head gets 431, and its connection is closed. The last read may exceed the
/// limit.
const MAX_HEAD: usize = 64 << 10;
/// Maximum number of headers in a request. A browser behind proxies sends about thirty. More get
/// 431.
const MAX_HEADERS: usize = 100;
/// Time after which an idle connection is closed.
const IDLE_PATIENCE: Duration = Duration::from_secs(60);
/// Time after which a connection is closed whose client reads nothing of its answer. The answer may
/// contain the whole store.
const UNREAD_PATIENCE: Duration = Duration::from_secs(60);
/// Time for requests under way when the node stops.
const LAST_REQUESTS: Duration = Duration::from_millis(300);
/// Size in bytes of the buffer for connections within this process.
const PIPE: usize = 64 << 10;
/// Pause before the next attempt to accept when the process is out of descriptors.
const ACCEPT_AGAIN: Duration = Duration::from_millis(50);

/// Where connections come from.
#[derive(Debug)]
pub enum Source {
    /// A port only for HTTP.
    Own(TcpListener),
    /// The port of a node, which passes on connections that are not links.
    Shared(mpsc::Receiver<TcpStream>),
}

impl Source {
    /// Returns the next connection, or `None` if no more will come. If descriptors run out, closes
    /// the connection that has been idle for longest.
    async fn next(&mut self, crowd: &ConnectionLimits) -> Option<TcpStream> {
        match self {
            Source::Shared(streams) => streams.recv().await,
            Source::Own(listener) => loop {
                match listener.accept().await {
                    Ok((stream, _)) => return Some(stream),
                    Err(_) => {
                        crowd.make_room();
                        // The system does not report when a descriptor becomes free.
                        tokio::time::sleep(ACCEPT_AGAIN).await;
                    }
                }
            },
        }
    }
}

/// The routes, and the checks that every request passes first. These are calls and not layers of axum,
/// because each layer copies all inner ones for each request.
struct CheckedRoutes {
    routes: TowerToHyperService<Router>,
    /// None for requests from this process.
    gate: Option<Gate>,
    over_limit: OverLimit,
}

impl CheckedRoutes {
    fn new(routes: Router, gate: Option<Gate>, over_limit: OverLimit) -> Arc<Self> {
        let routes = routes.fallback(no_such_path).method_not_allowed_fallback(wrong_method);
        Arc::new(Self { routes: TowerToHyperService::new(routes), gate, over_limit })
    }

    async fn answer(self: Arc<Self>, request: Request<Incoming>) -> Result<Response, Infallible> {
        let request = request.map(Body::new);
        Ok(match &self.gate {
            Some(gate) => guarded(gate, request, |request| self.route(request)).await,
            None => self.route(request).await,
        })
    }

    async fn route(&self, request: Request) -> Response {
        match with_whole_body(&self.over_limit, request).await {
            Ok(request) => self.routes.call(request).await.into_response(),
            Err(failure) => failure.into_response(),
        }
    }
}

/// Returns a function that opens a new in-memory HTTP connection to `routes` on each call. The
/// requests come from this process itself, so they skip the access checks of `Gate`.
pub fn within(
    routes: Router,
    over_limit: OverLimit,
) -> impl Fn() -> DuplexStream + Send + Sync + 'static {
    let (api, runtime) = (CheckedRoutes::new(routes, None, over_limit), Handle::current());
    move || {
        let (client, server) = tokio::io::duplex(PIPE);
        let api = Arc::clone(&api);
        let routes = service_fn(move |request| Arc::clone(&api).answer(request));
        let connection = http1::Builder::new().serve_connection(TokioIo::new(server), routes);
        // The task ends when the client drops its side.
        runtime.spawn(async { _ = connection.await });
        client
    }
}

/// Serves allowed requests until `stop` is done, and then gives those under way a moment to end.
/// `over_limit` counts what a limit keeps out.
pub async fn serve(
    mut source: Source,
    routes: Router,
    gate: Gate,
    over_limit: OverLimit,
    stop: impl Future<Output = ()>,
) {
    let api = CheckedRoutes::new(routes, Some(gate), Arc::clone(&over_limit));
    let crowd = ConnectionLimits::default();
    let stopping = CancellationToken::new();
    let connections = TaskTracker::new();
    let accept = async {
        loop {
            let Some(stream) = source.next(&crowd).await else { return };
            // A client that has hung up has no address.
            let Ok(from) = stream.peer_addr() else { continue };
            let Some(place) = crowd.enter(from.ip()) else {
                over_limit(Limit::HttpConnections);
                continue;
            };
            connections.spawn(serve_one(stream, place, Arc::clone(&api), stopping.clone()));
        }
    };
    tokio::select! {
        () = accept => {}
        () = stop => {}
    }
    stopping.cancel();
    connections.close();
    let _ = tokio::time::timeout(LAST_REQUESTS, connections.wait()).await;
}

async fn serve_one(
    stream: TcpStream,
    place: ConnectionSlot,
    api: Arc<CheckedRoutes>,
    stopping: CancellationToken,
) {
    let _ = stream.set_nodelay(true);
    let (read, write) = stream.into_split();
    let reader = ClientReader(Arc::new(Mutex::new(read)));
    let stream = tokio::io::join(reader.clone(), write);
    let asked = place.clone();
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(reader.clone());
        let (asking, answer) = (asked.request(), Arc::clone(&api).answer(request));
        async move {
            answer.await.map(|answer| answer.map(|body| CountedBody { body, _asking: asking }))
        }
    });
    let mut server = http1::Builder::new();
    server
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE_PATIENCE)
        // A client may close its sending side after its request, as `nc -N` does, and wait for the
        // answer.
        .half_close(true)
        .max_buf_size(MAX_HEAD)
        .max_headers(MAX_HEADERS);
    let connection = server.serve_connection(
        TokioIo::new(ClientStream::new(stream, HEADER_PATIENCE, UNREAD_PATIENCE)),
        service,
    );
    tokio::pin!(connection);
    tokio::select! {
        // The connection has ended. Errors matter only to its client.
        _ = connection.as_mut() => {}
        () = place.sent_away() => {}
        () = stopping.cancelled() => {
            connection.as_mut().graceful_shutdown();
            let _ = connection.await;
        }
    }
}

/// The reading side of a client's connection. Handlers share it with hyper, which lets them run on
/// after the client has closed its side.
#[derive(Clone, Debug)]
pub struct ClientReader(Arc<Mutex<OwnedReadHalf>>);

impl ClientReader {
    fn lock(&self) -> MutexGuard<'_, OwnedReadHalf> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until the client has closed its side. It never ends if another request follows.
    pub async fn closed(&self) {
        let next = poll_fn(|cx| self.lock().poll_peek(cx, &mut ReadBuf::new(&mut [0])));
        if let Ok(1..) = next.await {
            std::future::pending().await
        }
    }
}

impl AsyncRead for ClientReader {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.lock()).poll_read(cx, buffer)
    }
}

/// Maximum number of connections. Each takes a descriptor and some memory, and clients keep them
/// open for later requests.
const MAX_CONNECTIONS: usize = 1_024;
/// Maximum number of connections from one address: half of all.
const MAX_PER_ADDRESS: usize = MAX_CONNECTIONS / 2;
/// Connections reserved for this machine, beyond all others. An operator needs a browser and a few
/// scripts.
const RESERVED: usize = 64;

/// The open connections of clients, and their limits.
///
/// One address cannot take all connections. When none is left, a new client replaces the one that
/// has been idle for longest. Some connections are reserved for this machine, so the operator
/// always gets one.
#[derive(Clone, Debug, Default)]
pub struct ConnectionLimits(Arc<Mutex<OpenConnections>>);

#[derive(Debug, Default)]
struct OpenConnections {
    /// By number, in the order in which they were opened.
    open: BTreeMap<u64, ClientConnection>,
    /// Number of events so far. It serves as the clock of `idle`.
    now: u64,
}

#[derive(Debug)]
struct ClientConnection {
    ip: IpAddr,
    /// Number of requests under way on this connection.
    requests: usize,
    /// The time since which no request is under way.
    idle: u64,
    leave: CancellationToken,
}

impl OpenConnections {
    fn tick(&mut self) -> u64 {
        self.now += 1;
        self.now
    }

    /// Closes the connection that has been idle for longest, of those that `of` selects. Returns
    /// false if all have requests under way.
    fn send_away(&mut self, of: impl Fn(&ClientConnection) -> bool) -> bool {
        let idle = self.open.iter().filter(|(_, guest)| guest.requests == 0 && of(guest));
        let Some((_, number)) = idle.map(|(number, guest)| (guest.idle, *number)).min() else {
            return false;
        };
        if let Some(guest) = self.open.remove(&number) {
            guest.leave.cancel();
        }
        true
    }
}

impl ConnectionLimits {
    fn lock(&self) -> MutexGuard<'_, OpenConnections> {
        // No thread can panic in the middle of a change while it has the lock.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a slot for a connection from an address. `None` if all slots belong to active
    /// clients.
    pub fn enter(&self, ip: IpAddr) -> Option<ConnectionSlot> {
        let ip = ip.to_canonical();
        let mut state = self.lock();
        let same = |guest: &ClientConnection| guest.ip == ip;
        if state.open.values().filter(|guest| same(guest)).count() >= MAX_PER_ADDRESS
            && !state.send_away(same)
        {
            return None;
        }
        let most = MAX_CONNECTIONS + if ip.is_loopback() { RESERVED } else { 0 };
        if state.open.len() >= MAX_CONNECTIONS
            && !state.send_away(|_| true)
            && state.open.len() >= most
        {
            return None;
        }
        let (number, leave) = (state.tick(), CancellationToken::new());
        let guest = ClientConnection { ip, requests: 0, idle: number, leave: leave.clone() };
        state.open.insert(number, guest);
        drop(state);
        Some(ConnectionSlot(Arc::new(SlotGuard { crowd: self.clone(), number, leave })))
    }

    /// Closes the connection that has been idle for longest, when the system is out of descriptors.
    pub fn make_room(&self) {
        self.lock().send_away(|_| true);
    }
}

/// The slot of a connection. It becomes free when its last clone is dropped.
#[derive(Clone, Debug)]
pub struct ConnectionSlot(Arc<SlotGuard>);

#[derive(Debug)]
struct SlotGuard {
    crowd: ConnectionLimits,
    number: u64,
    leave: CancellationToken,
}

impl Drop for SlotGuard {
    fn drop(&mut self) {
        self.crowd.lock().open.remove(&self.number);
    }
}

impl ConnectionSlot {
    /// Waits until the connection has to close.
    pub async fn sent_away(&self) {
        self.0.leave.cancelled().await;
    }

    /// Counts a request as under way until the result is dropped.
    pub fn request(&self) -> ActiveRequest {
        if let Some(guest) = self.0.crowd.lock().open.get_mut(&self.0.number) {
            guest.requests += 1;
        }
        ActiveRequest(self.clone())
    }
}

/// A request that is under way.
#[derive(Debug)]
pub struct ActiveRequest(ConnectionSlot);

impl Drop for ActiveRequest {
    fn drop(&mut self) {
        let held = &self.0.0;
        let mut state = held.crowd.lock();
        let now = state.tick();
        if let Some(guest) = state.open.get_mut(&held.number) {
            guest.requests = guest.requests.saturating_sub(1);
            guest.idle = now;
        }
    }
}

/// The body of an answer. The request counts as under way until the body ends, because a stream of
/// events lasts.
#[derive(Debug)]
pub struct CountedBody {
    body: Body,
    _asking: ActiveRequest,
}

impl HttpBody for CountedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// How much of a request's head has arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RequestHead {
    /// Nothing since the last answer.
    Idle,
    /// A part. The number is the length of its last line so far.
    Coming(usize),
    /// All of it. The request is being answered.
    Read,
}

/// A connection to a client, with three things that hyper lacks.
///
/// - hyper answers an unreadable request itself, without a body. This type adds the JSON that every
///   error of the API has.
/// - hyper has one time limit for idle connections and for incomplete requests. This type has two.
///   Idle connections may last, because clients reuse them. Incomplete requests may not, because a
///   client could block all connections with them.
/// - hyper waits for ever for a client that does not read its answer, and keeps the answer, which
///   may contain the whole store. This type closes such a connection.
#[derive(Debug)]
pub struct ClientStream<S> {
    stream: S,
    head: RequestHead,
    patience: Duration,
    deadline: Pin<Box<Sleep>>,
    /// Time in which the client has to read some of its answer, and when that time ends.
    unread_patience: Duration,
    unread: Option<Pin<Box<Sleep>>>,
    /// The rest of an answer that replaces one of hyper's.
    answer: Bytes,
}

impl<S: AsyncRead + AsyncWrite + Unpin> ClientStream<S> {
    /// Wraps a connection. Each request has to arrive within `patience` of its first byte, and the
    /// first one within `patience` of the connection. A client that reads nothing of its answer for
    /// `unread_patience` is disconnected.
    pub fn new(stream: S, patience: Duration, unread_patience: Duration) -> Self {
        let deadline = Box::pin(sleep(patience));
        let (answer, head) = (Bytes::new(), RequestHead::Coming(0));
        Self { stream, head, patience, deadline, unread_patience, unread: None, answer }
    }

    fn has_read(&mut self, bytes: &[u8]) {
        if self.head == RequestHead::Idle && !bytes.is_empty() {
            let deadline = Instant::now() + self.patience;
            self.deadline.as_mut().reset(deadline);
            self.head = RequestHead::Coming(0);
        }
        let RequestHead::Coming(mut line) = self.head else { return };
        for byte in bytes {
            match byte {
                b'\r' => {}
                b'\n' if line == 0 => {
                    self.head = RequestHead::Read;
                    return;
                }
                b'\n' => line = 0,
                _ => line += 1,
            }
        }
        self.head = RequestHead::Coming(line);
    }

    /// Measures how long the client has read nothing, and disconnects it when the limit is reached.
    fn taken<T>(&mut self, cx: &mut Context<'_>, done: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if done.is_ready() {
            self.unread = None;
            return done;
        }
        let patience = self.unread_patience;
        let unread = self.unread.get_or_insert_with(|| Box::pin(sleep(patience)));
        ready!(unread.as_mut().poll(cx));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }

    fn poll_answer(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.answer.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.answer))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.answer.advance(written),
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Replaces `bytes` if they are an answer that hyper wrote itself. Returns whether they were.
    fn takes(&mut self, bytes: &[u8]) -> bool {
        if self.head == RequestHead::Read && !bytes.starts_with(b"HTTP/1.1 100") {
            self.head = RequestHead::Idle;
        }
        self.answer = with_body(bytes).unwrap_or_default();
        !self.answer.is_empty()
    }
}

/// Adds a body to an error without one, which is an answer of hyper's own.
fn with_body(bytes: &[u8]) -> Option<Bytes> {
    const EMPTY: &str = "content-length: 0\r\n";
    if !bytes.starts_with(b"HTTP/1.1 4") || !bytes.ends_with(b"\r\n\r\n") {
        return None;
    }
    let head = std::str::from_utf8(bytes).ok()?;
    if !head.contains(EMPTY) || head.contains("content-type:") {
        return None;
    }
    let what = match head.get(9..12)? {
        "414" => "the path is too long",
        "431" => "the headers are too many or too long",
        _ => "that is no request of HTTP/1.1",
    };
    let body = json!({ "error": what }).to_string();
    let length = format!("content-type: application/json\r\ncontent-length: {}\r\n", body.len());
    Some((head.replacen(EMPTY, &length, 1) + &body).into())
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for ClientStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(cx, buffer);
        match read {
            Poll::Ready(Ok(())) => self.has_read(buffer.filled().get(before..).unwrap_or_default()),
            Poll::Pending if matches!(self.head, RequestHead::Coming(_)) => {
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
        if self.takes(bytes) {
            return Poll::Ready(Ok(bytes.len()));
        }
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.taken(cx, written)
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
        match pieces.first() {
            Some(first) if self.takes(first) => Poll::Ready(Ok(first.len())),
            _ => {
                let written = Pin::new(&mut self.stream).poll_write_vectored(cx, pieces);
                self.taken(cx, written)
            }
        }
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    fn ip(last: u8) -> IpAddr {
        [10, 0, 0, last].into()
    }

    const LOOPBACK: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    fn is_sent_away(place: &ConnectionSlot) -> bool {
        place.0.leave.is_cancelled()
    }

    #[test]
    fn the_oldest_that_asks_nothing_gives_way_to_one_of_its_own_address() {
        let crowd = ConnectionLimits::default();
        let other = crowd.enter(ip(2)).unwrap();
        let places: Vec<ConnectionSlot> =
            (0..MAX_PER_ADDRESS).map(|_| crowd.enter(ip(1)).unwrap()).collect();
        let asking = places[0].request();
        let _new = crowd.enter(ip(1)).unwrap();
        assert!(is_sent_away(&places[1]) && !is_sent_away(&places[0]) && !is_sent_away(&other));
        // This connection was active most recently, so it is not closed next.
        drop(asking);
        let _newer = crowd.enter(ip(1)).unwrap();
        assert!(is_sent_away(&places[2]) && !is_sent_away(&places[0]));
    }

    #[test]
    fn an_address_whose_places_are_all_served_gets_no_more() {
        let crowd = ConnectionLimits::default();
        let places: Vec<ConnectionSlot> =
            (0..MAX_PER_ADDRESS).map(|_| crowd.enter(ip(1)).unwrap()).collect();
        let asking: Vec<ActiveRequest> = places.iter().map(ConnectionSlot::request).collect();
        assert!(crowd.enter(ip(1)).is_none());
        assert!(crowd.enter(ip(2)).is_some());
        drop((places, asking));
        assert!(crowd.enter(ip(1)).is_some(), "places are given back");
    }

    #[test]
    fn this_machine_gets_in_when_all_places_are_served() {
        let crowd = ConnectionLimits::default();
        let place = |number: usize| crowd.enter(ip(number as u8 % 4)).unwrap();
        let places: Vec<ConnectionSlot> = (0..MAX_CONNECTIONS).map(place).collect();
        let asking: Vec<ActiveRequest> = places.iter().map(ConnectionSlot::request).collect();
        assert!(crowd.enter(ip(9)).is_none());
        let operator = crowd.enter(LOOPBACK).unwrap();
        drop((operator, asking));
        assert!(crowd.enter(ip(9)).is_some(), "and now somebody asks nothing");
        assert!(is_sent_away(&places[0]));
    }

    const PATIENCE: Duration = Duration::from_millis(20);

    #[tokio::test]
    async fn a_client_may_be_idle_for_long_and_half_a_request_may_not() {
        let (mut near, far) = duplex(1_024);
        let mut client = ClientStream::new(far, PATIENCE, PATIENCE);
        let mut bytes = [0; 64];
        near.write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
        assert_eq!(client.read(&mut bytes).await.unwrap(), 27);
        client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
        let idle = tokio::time::timeout(10 * PATIENCE, client.read(&mut bytes)).await;
        assert!(idle.is_err(), "it was hung up on: {idle:?}");
        near.write_all(b"GET / HT").await.unwrap();
        let begun = Instant::now();
        assert_eq!(client.read(&mut bytes).await.unwrap(), 8);
        assert_eq!(client.read(&mut bytes).await.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert!(begun.elapsed() >= PATIENCE);
        let (_near, far) = duplex(1_024);
        let never = ClientStream::new(far, PATIENCE, PATIENCE).read(&mut bytes).await;
        assert!(never.is_err(), "one that never begins");
    }

    #[tokio::test]
    async fn whoever_reads_its_answer_slowly_gets_it_and_whoever_never_does_is_hung_up_on() {
        let (mut near, far) = duplex(1_024);
        let unread = Duration::from_secs(2);
        let mut client = ClientStream::new(far, PATIENCE, unread);
        let answer = tokio::spawn(async move { client.write_all(&[1; 4_096]).await });
        let mut bytes = [0; 1_024];
        for _ in 0..3 {
            sleep(unread * 2 / 5).await;
            near.read_exact(&mut bytes).await.unwrap();
        }
        answer.await.unwrap().unwrap();
        let (_near, far) = duplex(1_024);
        let begun = Instant::now();
        let unread = ClientStream::new(far, PATIENCE, PATIENCE).write_all(&[1; 4_096]).await;
        assert_eq!(unread.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert!(begun.elapsed() >= PATIENCE);
    }

    #[tokio::test]
    async fn an_answer_about_nothing_gets_a_body_and_others_stay() {
        let (mut near, far) = duplex(1_024);
        let mut client = ClientStream::new(far, PATIENCE, PATIENCE);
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
        assert_eq!(body, r#"{"error":"the headers are too many or too long"}"#);
        assert!(head.contains(&format!("content-length: {}", body.len())), "{head}");
    }
}
