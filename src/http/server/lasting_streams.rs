//! A stream of events waits out a 503 of its route. It ends soon after its client has gone.
//!
//! A browser's `EventSource` connects again after a lost stream, but gives up for good at a 503. So
//! a request that accepts only events gets an open stream at once, and its route is tried until it
//! serves.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body, BodyDataStream, Bytes, HttpBody};
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::Response;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::sleep;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};

use super::client_socket::{ClientSocket, VANISHED_AFTER};
use super::stages::CurrentRoutes;
use crate::http::answer::is_overloaded;
use crate::http::answer::sse::{EVENTS_IN_UTF8, Form, HEADERS, STILL_HERE, STILL_HERE_LINE};
use crate::http::route::Route;

/// Maximum number of streams that wait for their route. Further ones get its 503.
pub(crate) const MAX_WAITING_STREAMS: usize = 64;
/// Pause between two attempts at a route.
const AGAIN: Duration = Duration::from_millis(250);
/// Pauses before the comments for a client that has closed its side. If it is gone, the first one
/// is answered with a reset, and the next one fails.
const PROBES: [Duration; 3] =
    [Duration::ZERO, Duration::from_millis(50), Duration::from_millis(500)];

type Chunk = Result<Bytes, axum::Error>;

/// Answers a request with the present routes, and treats streams of events specially in two ways.
///
/// If the node cannot serve a stream yet, the client gets an open stream in place of the 503, as
/// long as one of `stream_slots` is free. And each stream ends soon after its client has gone.
pub(crate) async fn answer(
    api: CurrentRoutes,
    stream_slots: Arc<Semaphore>,
    request: Request,
) -> Response {
    // A client that accepts only events may be a browser, which gives up for good at a 503. Its
    // request is kept, so that it can be repeated.
    let (parts, body) = request.into_parts();
    let kind = Route::of(&parts.method, &parts.uri);
    let accepts_only_events = || Form::of(&parts.headers) == Form::Positions;
    let may_wait = kind.waits_for_node && accepts_only_events();
    let repeatable = (may_wait && body.is_end_stream()).then(|| parts.clone());
    let socket = parts.extensions.get::<ClientSocket>().cloned();

    let mut response = route(&api, kind, Request::from_parts(parts, body)).await;

    // The 503 becomes an open stream, which a task feeds once the route serves.
    if let Some(request) = repeatable
        && is_worth_waiting(&response)
        && let Ok(slot) = stream_slots.try_acquire_owned()
    {
        let (client, chunks) = mpsc::channel(1);
        tokio::spawn(async move {
            tokio::select! {
                _ = wait_and_serve(&api, &request, &client, slot) => {}
                () = client.closed() => {}
            }
        });

        *response.status_mut() = StatusCode::OK;
        *response.body_mut() = Body::from_stream(ReceiverStream::new(chunks));
        let headers = response.headers_mut();
        headers.remove(header::RETRY_AFTER);
        headers.remove(header::CONTENT_LENGTH);
        headers.extend(HEADERS);
    }

    // A stream would outlive its client. So the operating system ends the connection if the client
    // acknowledges nothing. If the client closes its side, `probed` writes comments, which fail if
    // it is gone. Some handlers watch for that close themselves.
    let is_stream =
        response.headers().get(header::CONTENT_TYPE).is_some_and(|kind| kind == EVENTS_IN_UTF8);
    if is_stream && let Some(socket) = socket {
        socket.give_up_after(VANISHED_AFTER);
        if !kind.watches_client {
            return response.map(|body| probed(body, socket));
        }
    }
    response
}

async fn route(api: &CurrentRoutes, kind: Route, request: Request) -> Response {
    api.clone().for_route(kind).await.answer(request).await
}

/// Whether an answer is a 503 that a stream waits out. A refusal because of the load is not,
/// because the waiting streams would take the connections that the limit protects.
fn is_worth_waiting(response: &Response) -> bool {
    response.status() == StatusCode::SERVICE_UNAVAILABLE && !is_overloaded(response)
}

/// Feeds a stream of events that was opened although its route answered 503, because a browser
/// would give up for good at that status. It repeats the request, and keeps the stream alive with
/// comments meanwhile. Once the route serves, it passes the events on.
///
/// Any other answer ends the stream, and the client gets that answer when it connects again. The
/// result is always None.
async fn wait_and_serve(
    api: &CurrentRoutes,
    request: &Parts,
    client: &mpsc::Sender<Chunk>,
    slot: OwnedSemaphorePermit,
) -> Option<()> {
    let response = loop {
        client.send(Ok(Bytes::from_static(b": waiting\n\n"))).await.ok()?;
        sleep(AGAIN).await;
        let kind = Route::of(&request.method, &request.uri);
        let response = route(api, kind, Request::from_parts(request.clone(), Body::empty())).await;
        if !is_worth_waiting(&response) {
            break response;
        }
    };
    // The slot counts against the limit on waiting streams, and this one waits no longer.
    drop(slot);

    if !response.status().is_success() {
        return None;
    }
    let mut events = response.into_body().into_data_stream();
    loop {
        let chunk = events.next().await?;
        client.send(chunk).await.ok()?;
    }
}

/// Adds comments to a stream once its client has closed its side. Such a client may still read, as
/// `nc -N` does. If it is gone, writing the comments fails, which ends the stream.
fn probed(events: Body, socket: ClientSocket) -> Body {
    let probes = tokio_stream::iter(PROBES).then(move |pause| {
        let socket = socket.clone();
        async move {
            socket.closed().await;
            sleep(pause).await;
            STILL_HERE
        }
    });
    Body::from_stream(Probed {
        events: events.into_data_stream(),
        probes: Box::pin(probes.fuse()),
        is_in_event: false,
    })
}

/// Events with comments between them.
struct Probed {
    events: BodyDataStream,
    probes: Pin<Box<dyn Stream<Item = Bytes> + Send>>,
    /// Whether the last chunk has ended within an event, where a comment would damage it.
    is_in_event: bool,
}

impl Stream for Probed {
    type Item = Chunk;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Chunk>> {
        if !self.is_in_event
            && let Poll::Ready(Some(probe)) = self.probes.as_mut().poll_next(cx)
        {
            return Poll::Ready(Some(Ok(probe)));
        }

        let chunk = ready!(Pin::new(&mut self.events).poll_next(cx));
        self.is_in_event = match &chunk {
            Some(Ok(bytes)) => !bytes.ends_with(b"\n\n") && *bytes != STILL_HERE_LINE,
            _ => false,
        };
        Poll::Ready(chunk)
    }
}
