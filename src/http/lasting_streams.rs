//! A stream of events waits out a 503 of its route. It ends soon after its client has gone.
//!
//! A browser's `EventSource` connects again after a lost stream, but gives up for good at a 503. So a
//! request that accepts only events gets an open stream at once, and its route is tried until it serves.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody};
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::Response;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::sleep;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;

use super::accept;
use super::client_reader::{ClientReader, closed};
use super::event_stream::{UNBUFFERED, is_over_limit};
use super::stages::CurrentRoutes;
use crate::task;

const EVENTS: &str = "text/event-stream";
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
    let again = (body.is_end_stream() && accepts_only_events(&parts)).then(|| parts.clone());
    // The other streams watch their clients themselves, and only one task can do that.
    let is_watched = parts.method != Method::GET || parts.uri.path().starts_with("/queries/");
    let reader = parts.extensions.get::<ClientReader>().filter(|_| !is_watched).cloned();
    let mut response = route(&api, Request::from_parts(parts, body)).await;
    if let Some(request) = again.filter(|_| is_passing(&response))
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
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(EVENTS));
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
        headers.extend(UNBUFFERED);
    }
    let is_stream = response.headers().get(header::CONTENT_TYPE).is_some_and(|kind| kind == EVENTS);
    if is_stream { response.map(|body| probed(body, reader)) } else { response }
}

async fn route(api: &CurrentRoutes, request: Request) -> Response {
    api.clone().for_path(request.uri().path()).await.answer(request).await
}

fn accepts_only_events(Parts { method, uri, headers, .. }: &Parts) -> bool {
    let is_watch = uri.query().is_some_and(|query| query.split('&').any(|it| it == "watch=true"));
    *method == Method::GET
        && (is_watch || uri.path() == "/events" || uri.path().starts_with("/queries/"))
        && accept::names(headers, EVENTS)
        && !accept::admits(headers, "application/json")
}

/// A wait for room would take the connections that the limit protects.
fn is_passing(response: &Response) -> bool {
    response.status() == StatusCode::SERVICE_UNAVAILABLE && !is_over_limit(response)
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
fn probed(events: Body, reader: Option<ClientReader>) -> Body {
    let probes = tokio_stream::iter(PROBES).then(move |pause| {
        let reader = reader.clone();
        async move {
            closed(reader.as_ref()).await;
            sleep(pause).await;
            Some(Ok(Bytes::from_static(b": still here\n\n")))
        }
    });
    let events = events.into_data_stream().map(Some).chain(tokio_stream::once(None));
    Body::from_stream(events.merge(probes).map_while(|chunk: Option<Chunk>| chunk))
}
