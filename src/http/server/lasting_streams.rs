//! A stream of events waits out a 503 of its route. It ends soon after its client has gone.
//!
//! A browser's `EventSource` connects again after a lost stream, but gives up for good at a 503. So a
//! request that accepts only events gets an open stream at once, and its route is tried until it serves.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body, BodyDataStream, Bytes, HttpBody};
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::Response;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::sleep;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};

use super::client_socket::{ClientSocket, VANISHED_AFTER};
use super::stages::CurrentRoutes;
use crate::http::answer::is_overloaded;
use crate::http::answer::sse::{EVENTS_IN_UTF8, Form, HEADERS, STILL_HERE, STILL_HERE_LINE};
use crate::http::route::Route;
use crate::task;

/// Maximum number of streams that wait for their route. Further ones get its 503.
pub const MAX_WAITING_STREAMS: usize = 64;
/// Pause between two attempts at a route.
const AGAIN: Duration = Duration::from_millis(250);
/// Pauses before the comments for a client that has closed its side. If it is gone, the first one is
/// answered with a reset, and the next one fails.
const PROBES: [Duration; 3] =
    [Duration::ZERO, Duration::from_millis(50), Duration::from_millis(500)];

type Chunk = Result<Bytes, axum::Error>;

/// Answers a request with the present routes. `room` has a permit for each stream that may wait.
pub async fn answer(api: CurrentRoutes, room: Arc<Semaphore>, request: Request) -> Response {
    let (parts, body) = request.into_parts();
    let kind = Route::of(&parts.method, &parts.uri);
    let may_wait = kind.waits_for_node && Form::of(&parts.headers) == Form::Positions;
    let again = (may_wait && body.is_end_stream()).then(|| parts.clone());
    let socket = parts.extensions.get::<ClientSocket>().cloned();
    let mut response = route(&api, Request::from_parts(parts, body)).await;
    if let Some(request) = again
        && is_passing(&response)
        && let Ok(slot) = room.try_acquire_owned()
    {
        let (client, chunks) = mpsc::channel(1);
        task::spawn(async move {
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
    let is_stream =
        response.headers().get(header::CONTENT_TYPE).is_some_and(|kind| kind == EVENTS_IN_UTF8);
    let (true, Some(socket)) = (is_stream, socket) else { return response };
    socket.give_up_after(VANISHED_AFTER);
    if kind.watches_client { response } else { response.map(|body| probed(body, socket)) }
}

async fn route(api: &CurrentRoutes, request: Request) -> Response {
    api.clone().for_route(Route::of(request.method(), request.uri())).await.answer(request).await
}

/// A wait for room would take the connections that the limit protects.
fn is_passing(response: &Response) -> bool {
    response.status() == StatusCode::SERVICE_UNAVAILABLE && !is_overloaded(response)
}

/// Sends comments until the route serves, and then its events. Any other answer ends the stream, and the
/// client gets that answer when it connects again.
async fn wait_and_serve(
    api: &CurrentRoutes,
    request: &Parts,
    client: &mpsc::Sender<Chunk>,
    slot: impl Send,
) -> Option<()> {
    let response = loop {
        client.send(Ok(Bytes::from_static(b": waiting\n\n"))).await.ok()?;
        sleep(AGAIN).await;
        let response = route(api, Request::from_parts(request.clone(), Body::empty())).await;
        if !is_passing(&response) {
            break response;
        }
    };
    drop(slot);
    let mut events =
        response.status().is_success().then(|| response.into_body().into_data_stream())?;
    loop {
        client.send(events.next().await?).await.ok()?;
    }
}

/// Adds comments once the client has closed its side. It may still read, as `nc -N` does.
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
        self.is_in_event = matches!(&chunk, Some(Ok(chunk)) if !chunk.ends_with(b"\n\n") && *chunk != STILL_HERE_LINE);
        Poll::Ready(chunk)
    }
}
