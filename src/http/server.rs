//! Accepts HTTP connections, and serves each one until it ends, times out, or the node stops.

pub(super) mod checked_routes;
pub(super) mod client_socket;
pub(super) mod client_stream;
pub(super) mod lanes;
pub(super) mod lasting_streams;
pub(super) mod sent_body;
pub(super) mod stages;

use std::convert::Infallible;
use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::{Duration, Instant};

use axum::Router;
use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::http::{HeaderValue, header};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::checked_routes::{CheckedRoutes, TooManyRequests};
use self::client_socket::ClientSocket;
use self::client_stream::{ClientStream, Progress};
use self::lanes::{Connection, Lane, LaneChoice, Lanes, WantedLane};
use self::lasting_streams::MAX_WAITING_STREAMS;
use self::sent_body::SentBody;
use self::stages::CurrentRoutes;
use super::answer::OverLimit;
use super::guards::auth::Gate;
use super::guards::connection_limits::{ConnectionLimits, ConnectionSlot};
use super::route::{REQUEST_TIMES, Route};
use crate::proto::base::limits::Limit;
use crate::proto::base::mutex::lock;

/// Time that a client has to send the head of a request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size in bytes of a request's head. A token and the headers of proxies take a few
/// thousand. A longer head gets 431, and its connection is closed.
const MAX_HEAD: usize = 64 << 10;
/// Maximum number of headers in a request. A browser behind proxies sends about thirty. More get
/// 431.
const MAX_HEADERS: usize = 100;
/// Time after which an idle connection is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for requests under way when the node stops.
const LAST_REQUESTS: Duration = Duration::from_millis(300);
/// Part of that time in which an idle connection still takes one request. If it were closed at
/// once, a busy client's next request would often be on its way, and the client could not know
/// whether that took effect.
const LAST_CALL: Duration = Duration::from_millis(100);
/// Pause before the next attempt to accept when the process is out of descriptors.
const ACCEPT_AGAIN: Duration = Duration::from_millis(50);

/// Where connections come from.
#[derive(Debug)]
pub enum Source {
    /// A dedicated HTTP port.
    Own(TcpListener),
    /// A port shared with a node, which forwards the connections that are not links.
    Shared(mpsc::Receiver<TcpStream>),
}

impl Source {
    /// Returns the next connection, or `None` if no more will come. If descriptors run out, closes
    /// the connection that has been idle for longest.
    async fn next(&mut self, limits: &ConnectionLimits) -> Option<TcpStream> {
        match self {
            Source::Shared(streams) => streams.recv().await,
            Source::Own(listener) => loop {
                match listener.accept().await {
                    Ok((stream, _)) => return Some(stream),
                    Err(_) => {
                        limits.make_room();
                        // The system does not report when a descriptor becomes free.
                        tokio::time::sleep(ACCEPT_AGAIN).await;
                    }
                }
            },
        }
    }
}

/// Serves allowed requests until `stop` completes, and then gives in-flight requests a moment to
/// finish. `over_limit` counts whatever is rejected because of a limit.
///
/// Clients are served on the current runtime. If there may be many, call this on a different
/// runtime from the node's, so that they cannot delay lease renewals.
pub async fn serve(
    source: Source,
    routes: Router,
    gate: Gate,
    over_limit: OverLimit,
    stop: impl Future<Output = ()>,
) {
    let routes = CheckedRoutes::new(routes, Some(gate), over_limit);
    serve_stages(source, CurrentRoutes::fixed(routes), Lanes::current(), stop).await;
}

/// Accepts and serves HTTP connections until `stop`. Unlike in [`serve`], the routes in `api` are
/// replaced as the process starts and stops. And each [lane](Lane) has its own runtime, so that
/// load in one does not delay the others.
///
/// Returns the source if it is a port that is shared with the node, which stays open.
pub(crate) async fn serve_stages(
    mut source: Source,
    api: CurrentRoutes,
    lanes: Lanes,
    stop: impl Future<Output = ()>,
) -> Option<Source> {
    let limits = ConnectionLimits::new();
    let stream_slots = Arc::new(Semaphore::new(MAX_WAITING_STREAMS));
    let stopping = CancellationToken::new();
    let connections = TaskTracker::new();

    let accept = async {
        loop {
            let Some(stream) = source.next(&limits).await else { return };
            // A client that has hung up has no address.
            let Ok(from) = stream.peer_addr() else { continue };
            let Some(slot) = limits.enter(from.ip()) else {
                (api.now().over_limit)(Limit::HttpConnections);
                continue;
            };

            // Each connection runs as a task of its own, which moves to the lane of its request.
            let socket = ClientSocket::new(stream);
            let wanted = Arc::new(WantedLane::default());
            let serving = serve_one(
                socket.clone(),
                slot,
                Arc::clone(&wanted),
                api.clone(),
                Arc::clone(&stream_slots),
                stopping.clone(),
            );
            let future = Box::pin(connections.track_future(serving));
            // After each move, the new runtime has to watch the socket.
            let arrive = Box::new(move || socket.move_here());
            lanes.clone().run(Connection { future, wanted, arrive });
        }
    };
    tokio::select! {
        () = accept => {}
        () = stop => {}
    }

    // A port that is only for HTTP is closed at once. Otherwise clients would still send requests,
    // and not learn whether those took effect.
    let shared = match source {
        Source::Own(listener) => {
            drop(listener);
            None
        }
        Source::Shared(_) => Some(source),
    };

    // The requests under way get a moment to end.
    stopping.cancel();
    connections.close();
    let _ = tokio::time::timeout(LAST_REQUESTS, connections.wait()).await;
    shared
}

/// Serves the requests of one connection, until the connection ends, a new client takes its `slot`,
/// or the server stops.
///
/// Each request sets `wanted` to its [lane](Lane). The task of the connection then moves there.
/// `stream_slots` has a permit for each stream of events that may stay open while the node cannot
/// serve it yet.
async fn serve_one(
    socket: ClientSocket,
    slot: Arc<ConnectionSlot>,
    wanted: Arc<WantedLane>,
    api: CurrentRoutes,
    stream_slots: Arc<Semaphore>,
    stopping: CancellationToken,
) {
    let progress = &Arc::new(Mutex::new(Progress::default()));
    let service = service_fn(|mut request: Request<Incoming>| {
        let LaneChoice { lane, lookup_permit } = Lane::of(&request);
        let began = Route::of(request.method(), request.uri()).is_timed.then(Instant::now);
        let active = slot.request(lane);
        lock(progress).record_whole_head();

        // With the socket, a handler notices that its client has gone.
        request.extensions_mut().insert(socket.clone());
        // With `wanted`, the reader of a body that turns out to be long moves it to the bulk lane.
        if lane != Lane::Bulk && !request.body().is_end_stream() {
            request.extensions_mut().insert(Arc::clone(&wanted));
        }
        // Only a few lookups, such as of a lock's holder, have a permit at a time. The lane shows
        // their handler that it may go ahead of the node's bulk work.
        if lookup_permit.is_some() {
            request.extensions_mut().insert(lane);
        }
        // The limit on requests under way is reached, so the routes will refuse this one.
        if active.is_none() {
            request.extensions_mut().insert(TooManyRequests);
        }

        let slot = &slot;
        let wanted = &wanted;
        let api = &api;
        let stream_slots = &stream_slots;
        let stopping = &stopping;
        // The box frees the memory of the request while the connection is idle or streams.
        Box::pin(async move {
            wanted.enter(lane).await;
            let request = request.map(Body::new);
            let mut answer = if active.is_some() {
                lasting_streams::answer(api.clone(), Arc::clone(stream_slots), request).await
            } else {
                // A refusal does not wait for the node.
                api.now().answer(request).await
            };
            drop(lookup_permit);
            lock(progress).record_answer();

            if let Some(began) = began {
                REQUEST_TIMES.add(began.elapsed());
            }
            if stopping.is_cancelled() || slot.is_evicted() {
                answer.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
            }
            Ok::<_, Infallible>(SentBody::of(answer, active))
        })
    });

    let stream = ClientStream::new(socket.clone(), Arc::clone(progress), HEAD_TIMEOUT)
        .in_lane(Arc::clone(&wanted));
    let connection = hyper_server().serve_connection(TokioIo::new(stream), service);
    tokio::pin!(connection);
    tokio::select! {
        biased;
        // This comes first, so that no request begins on a connection that has lost its slot.
        () = slot.evicted() => {
            if slot.is_busy() {
                // A request has begun just as the connection was chosen.
                connection.as_mut().graceful_shutdown();
                let _ = connection.await;
            } else {
                // A request that has arrived is refused. Without an answer, the client could not
                // know whether it took effect. The connection waits for nothing else.
                socket.stop_waiting();
                poll_fn(|cx| match connection.as_mut().poll(cx) {
                    Poll::Pending if lock(progress).is_answer_due() => Poll::Pending,
                    _ => Poll::Ready(()),
                })
                .await;
            }
        }
        // The connection has ended. Errors matter only to its client.
        _ = connection.as_mut() => {}
        () = stopping.cancelled() => {
            // A busy client's next request may be on its way, so it is still answered.
            if tokio::time::timeout(LAST_CALL, connection.as_mut()).await.is_err() {
                connection.as_mut().graceful_shutdown();
                let _ = connection.await;
            }
        }
    }
    socket.end_sending();
}

/// hyper's server, with the limits on idle connections and on the heads of requests.
fn hyper_server() -> http1::Builder {
    let mut server = http1::Builder::new();
    server
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE_TIMEOUT)
        // A client may close its sending side after its request, as `nc -N` does, and wait for the
        // answer.
        .half_close(true)
        .max_buf_size(MAX_HEAD)
        .max_header_size(MAX_HEAD)
        .max_headers(MAX_HEADERS);
    server
}

#[cfg(test)]
mod tests {
    use axum::routing::get;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::http::Origins;
    use crate::http::answer::health;

    const HEALTH: &str = "GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n";
    /// The start of a request from a page of an allowed site.
    const PUT: &str = "PUT /key HTTP/1.1\r\nHost: localhost\r\nOrigin: https://one.example\r\n";

    /// Asserts that the answer is a 503 which that page can read.
    fn assert_refusal(answer: &str) {
        assert!(answer.starts_with("HTTP/1.1 503"), "{answer}");
        for header in [
            "retry-after: 1",
            "connection: close",
            "access-control-allow-origin: https://one.example",
        ] {
            assert!(answer.contains(header), "{header}: {answer}");
        }
    }

    /// The client's side of a connection, and the server's.
    async fn connected_pair() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (client, listener.accept().await.unwrap().0)
    }

    async fn serve_health(stream: TcpStream, slot: Arc<ConnectionSlot>) {
        let routes = Router::new().route("/health", get(health));
        let origins = Origins::new(["https://one.example".parse().unwrap()]);
        let gate = Gate::new(None, stream.local_addr().unwrap().ip()).open_to(origins);
        let api = CurrentRoutes::fixed(CheckedRoutes::new(routes, Some(gate), Arc::new(|_| {})));
        let socket = ClientSocket::new(stream);
        let streams = Arc::new(Semaphore::new(1));
        serve_one(socket, slot, Arc::default(), api, streams, CancellationToken::new()).await;
    }

    async fn rest_of(mut client: TcpStream) -> String {
        let mut answer = String::new();
        client.read_to_string(&mut answer).await.unwrap();
        answer
    }

    /// Sends these bytes on a connection that loses its slot before it is served. Returns all that
    /// the client gets.
    async fn answer_after_eviction(request: &[u8]) -> String {
        let (mut client, stream) = connected_pair().await;
        if !request.is_empty() {
            client.write_all(request).await.unwrap();
            stream.readable().await.unwrap();
        }
        // As after a move to another lane, the runtime has not noticed the request.
        let stream = TcpStream::from_std(stream.into_std().unwrap()).unwrap();

        let limits = ConnectionLimits::new();
        let slot = limits.enter(stream.peer_addr().unwrap().ip()).unwrap();
        limits.make_room();
        serve_health(stream, slot).await;
        rest_of(client).await
    }

    #[tokio::test]
    async fn a_connection_that_gives_way_refuses_its_unread_request() {
        for rest in ["\r\n", "Content-Length: 2\r\n\r\n{}", "Content-Length: 2\r\n\r\n{"] {
            assert_refusal(&answer_after_eviction(format!("{PUT}{rest}").as_bytes()).await);
        }
        assert_eq!(answer_after_eviction(b"").await, "");
        assert_eq!(answer_after_eviction(b"PUT /hea").await, "");
    }

    #[tokio::test]
    async fn a_connection_that_gives_way_during_a_refusal_still_gets_it() {
        let (mut client, stream) = connected_pair().await;
        let limits = ConnectionLimits::new();
        let ip = stream.peer_addr().unwrap().ip();
        let other = limits.enter(ip).unwrap();
        let _all_requests: Vec<_> = std::iter::from_fn(|| other.request(Lane::Bulk)).collect();

        // The refusal waits for the body, which the server has requested.
        let head = format!("{PUT}Expect: 100-continue\r\nContent-Length: 9\r\n\r\n");
        let asking = async {
            client.write_all(head.as_bytes()).await.unwrap();
            assert!(client.read(&mut [0; 100]).await.unwrap() > 0);
            // Both connections count as idle.
            limits.make_room();
            limits.make_room();
        };
        tokio::join!(serve_health(stream, limits.enter(ip).unwrap()), asking);
        assert_refusal(&rest_of(client).await);
    }

    /// The time after which the server ends a connection on which it gets these bytes. With
    /// `is_reused`, they follow an answer.
    async fn lifetime_after(bytes: &str, is_reused: bool) -> Duration {
        let (mut client, stream) = connected_pair().await;
        let slot = ConnectionLimits::new().enter(stream.peer_addr().unwrap().ip()).unwrap();
        let began = tokio::time::Instant::now();

        // The clock stands still while a blocking task runs.
        let (running, ended) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || ended.recv());
        let asking = async {
            if is_reused {
                client.write_all(HEALTH.as_bytes()).await.unwrap();
                assert!(client.read(&mut [0; 1]).await.unwrap() > 0);
            }
            client.write_all(bytes.as_bytes()).await.unwrap();
            drop(running);

            // The clock goes on in small steps, so that the server reads the bytes early.
            loop {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::select! {
            () = serve_health(stream, slot) => began.elapsed(),
            never = asking => never,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_connection_outlasts_a_partial_head() {
        let many_lines = "\n".repeat(10_000);
        for (bytes, is_reused, is_idle) in [
            ("", true, true),
            ("\r\n", true, true),
            (HEALTH, true, true),
            (&format!("\r\n{HEALTH}"), false, true),
            ("", false, false),
            ("\r\n", false, false),
            ("GET / HT", true, false),
            ("\r\n\r\nGET / HTTP/1.1\r\n", true, false),
            (&many_lines, true, false),
        ] {
            let lifetime = lifetime_after(bytes, is_reused).await;
            assert!(lifetime >= HEAD_TIMEOUT, "{bytes:.20?}: {lifetime:?}");
            assert_eq!(lifetime >= IDLE_TIMEOUT, is_idle, "{bytes:.20?}: {lifetime:?}");
        }
    }

    #[tokio::test]
    async fn a_request_that_crosses_the_stop_is_answered_and_ends_its_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let at = listener.local_addr().unwrap();
        let stop = CancellationToken::new();
        let routes = Router::new().route("/health", get(health));
        let gate = Gate::new(None, at.ip());
        let server = serve(Source::Own(listener), routes, gate, Arc::new(|_| {}), stop.cancelled());

        let client = async {
            // A first answer shows that the server has accepted the connection.
            let request = HEALTH.as_bytes();
            let mut stream = TcpStream::connect(at).await.unwrap();
            stream.write_all(request).await.unwrap();
            assert!(stream.read(&mut [0; 1]).await.unwrap() > 0);

            // The clock stands still while a blocking task runs, so no delay of this thread ends
            // the last call.
            tokio::time::pause();
            let (_running, ended) = std::sync::mpsc::channel::<()>();
            tokio::task::spawn_blocking(move || ended.recv());

            // The second request is sent once the listener has closed.
            stop.cancel();
            while TcpStream::connect(at).await.is_ok() {}
            stream.write_all(request).await.unwrap();

            let mut answers = String::new();
            stream.read_to_string(&mut answers).await.unwrap();
            answers
        };
        let ((), answers) = tokio::join!(server, client);

        assert_eq!(answers.matches(" 200 OK").count(), 2, "{answers}");
        assert!(answers.contains("connection: close"), "{answers}");
    }
}
