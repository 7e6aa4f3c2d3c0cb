//! The format and the transport of server-sent events.

use std::convert::Infallible;
use std::fmt::Display;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::{HeaderMap, HeaderName, HeaderValue, header};
use axum::response::{IntoResponse, Response};
use serde_json::Value;
use tokio::sync::mpsc;
use tokio::time::{Instant, Sleep, sleep};
use tokio_stream::Stream;

use super::accept;
use super::text::{Parts, Text};
use crate::http::guards::budget::BUDGET;

pub(crate) const EVENTS: &str = "text/event-stream";
/// The content type of a stream. Without a charset, Python's `requests` reads any `text/` type as
/// Latin-1.
pub(crate) const EVENTS_IN_UTF8: &str = "text/event-stream; charset=utf-8";
/// Maximum number of writes that wait for one client. Older items wait in a buffer that all clients
/// share.
const WAITING: usize = 2;
/// Bytes after which a write ends, if it has several events. A client that pauses keeps a few
/// writes in memory.
pub(crate) const WRITE_BYTES: usize = 32 << 10;
/// Interval of keep-alives, which stop proxies from closing an idle stream. They also show that a
/// client has vanished. Some clients, such as Python's httpx, give up after 5 s of silence.
pub(crate) const KEEP_ALIVE: Duration = Duration::from_secs(3);
/// A comment, which clients ignore.
pub(crate) const STILL_HERE: Bytes = Bytes::from_static(b": still here\n\n");
/// The same comment without an empty line, which httpx-sse would take for an event once the stream
/// has had an id.
pub(crate) const STILL_HERE_LINE: Bytes = Bytes::from_static(b": still here\n");
/// The headers of a stream. nginx buffers an answer unless it has the last one.
pub(crate) const HEADERS: [(HeaderName, HeaderValue); 3] = [
    (header::CONTENT_TYPE, HeaderValue::from_static(EVENTS_IN_UTF8)),
    (header::CACHE_CONTROL, HeaderValue::from_static("no-cache")),
    (HeaderName::from_static("x-accel-buffering"), HeaderValue::from_static("no")),
];

/// How a stream sends a *position*: an id with which its client can resume, without an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// As an event that has only the id. Released clients take each event with data for an item.
    BareIds,
    /// As the event `position` with empty JSON. Some libraries for events skip an event without
    /// data, or fail on it.
    Positions,
}

impl Form {
    /// The form for the client of a request. A library for events is recognised because it accepts
    /// nothing but events. It passes each kind of event to a listener of its own, so a further kind
    /// does no harm.
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        let is_library =
            accept::names(headers, EVENTS) && !accept::admits(headers, "application/json");
        if is_library { Self::Positions } else { Self::BareIds }
    }
}

/// An event, or several that are written together. No field has a line break.
#[derive(Debug, Default)]
pub(crate) struct Event(Text);

impl Event {
    pub(crate) fn id(mut self, id: impl Display) -> Self {
        self.0.push("id: ").display(id).push("\n");
        self
    }

    /// Sets the type.
    pub(crate) fn event(mut self, kind: &'static str) -> Self {
        self.0.push("event: ").push(kind).push("\n");
        self
    }

    pub(crate) fn data(mut self, data: &Value) -> Self {
        self.0.push("data: ").json(data).push("\n");
        self
    }

    /// Sets data that is JSON text already.
    pub(crate) fn text(mut self, data: Text) -> Self {
        self.0.push("data: ").append(data).push("\n");
        self
    }

    /// Adds a further event of this type, whose JSON is written in place.
    pub(crate) fn add_with(
        &mut self,
        kind: Option<&str>,
        id: impl Display,
        write: impl FnOnce(&mut Text),
    ) {
        if !self.0.is_empty() {
            self.0.push("\n");
        }

        self.0.push("id: ").display(id).push("\n");
        if let Some(kind) = kind {
            self.0.push("event: ").push(kind).push("\n");
        }
        write(self.0.push("data: "));
        self.0.push("\n");
    }

    /// Makes room for this many further bytes.
    pub(crate) fn reserve(&mut self, bytes: usize) {
        self.0.reserve(bytes);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds a further event.
    pub(crate) fn then(mut self, next: Self) -> Self {
        if self.0.is_empty() {
            return next;
        }
        self.0.push("\n").append(next.0);
        self
    }
}

/// Why a stream cannot go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StreamEnd {
    /// The client has gone.
    Gone,
    /// The client reads so slowly that its view of the store keeps too many replaced values.
    Slow,
}

/// The end of a stream: an error if its client is gone or too slow.
pub(crate) type Ended = Result<(), StreamEnd>;

/// The sending end of a stream.
#[derive(Clone, Debug)]
pub(crate) struct EventSender {
    queue: mpsc::Sender<Parts>,
    form: Form,
}

/// Room for one write to a stream.
pub(crate) struct Room<'a>(mpsc::Permit<'a, Parts>);

impl Room<'_> {
    pub(crate) fn send(self, Event(mut text): Event) {
        if !text.is_empty() {
            text.push("\n");
            self.0.send(text.finish());
        }
    }
}

impl EventSender {
    /// The event that only gives the client an id with which to resume.
    pub(crate) fn position(&self, id: impl Display) -> Event {
        match self.form {
            Form::BareIds => Event::default().id(id),
            Form::Positions => {
                Event::default().id(id).event("position").data(&serde_json::json!({}))
            }
        }
    }

    /// Waits until the client's queue and the budget have room. A long event is made only then,
    /// because many streams may wait at once.
    pub(crate) async fn room(&self) -> Result<Room<'_>, StreamEnd> {
        let permit = self.queue.reserve().await.map_err(|_| StreamEnd::Gone)?;
        BUDGET.wait_for_room().await;
        Ok(Room(permit))
    }

    /// Sends a short event.
    pub(crate) async fn send(&self, event: Event) -> Ended {
        self.room().await.map(|room| room.send(event))
    }

    /// Sends events, several in each write. Each is made only when there is room for it.
    pub(crate) async fn send_all(&self, events: impl IntoIterator<Item = Event>) -> Ended {
        let mut events = events.into_iter();
        loop {
            let room = self.room().await?;
            let Some(mut write) = events.next() else { return Ok(()) };
            while write.0.len() < WRITE_BYTES
                && let Some(next) = events.next()
            {
                write = write.then(next);
            }
            room.send(write);
        }
    }

    /// Sends a short event of a claim, whatever other clients have done to the budget. Waits while
    /// the queue is full.
    pub(crate) async fn send_urgent(&self, event: Event) {
        if let Ok(permit) = self.queue.reserve().await {
            Room(permit).send(event);
        }
    }

    /// Waits until the client is gone.
    pub(crate) async fn closed(&self) {
        self.queue.closed().await;
    }
}

/// Returns the sender of a new stream, and the answer that carries its events.
pub(crate) fn open_stream(form: Form) -> (EventSender, Response) {
    let (sender, queue) = mpsc::channel(WAITING);
    let keep_alive = if form == Form::Positions { STILL_HERE_LINE } else { STILL_HERE };
    let events =
        Events { queue, keep_alive, parts: Parts::default(), silence: Box::pin(sleep(KEEP_ALIVE)) };

    let answer = (HEADERS, Body::from_stream(events)).into_response();
    (EventSender { queue: sender, form }, answer)
}

/// The body of a stream.
struct Events {
    queue: mpsc::Receiver<Parts>,
    /// The rest of the present write.
    parts: Parts,
    keep_alive: Bytes,
    /// Ends when a keep-alive is due.
    silence: Pin<Box<Sleep>>,
}

impl Stream for Events {
    type Item = Result<Bytes, Infallible>;

    /// Returns the next bytes for the client: the rest of the present write, or the start of the
    /// next one. After `KEEP_ALIVE` without a write it returns a comment, so that proxies and
    /// clients keep the stream open.
    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let Some(part) = self.parts.next() {
            return Poll::Ready(Some(Ok(part)));
        }

        let part = match self.queue.poll_recv(cx) {
            Poll::Ready(None) => return Poll::Ready(None),
            Poll::Ready(Some(parts)) => {
                self.parts = parts;
                self.parts.next()
            }
            Poll::Pending => {
                ready!(self.silence.as_mut().poll(cx));
                Some(self.keep_alive.clone())
            }
        };
        self.silence.as_mut().reset(Instant::now() + KEEP_ALIVE);
        Poll::Ready(part.map(Ok))
    }
}
