//! Server-sent events for clients that follow the log, the store or members. Events are numbered, so that a
//! client can resume after it lost its connection.
//!
//! A connection may break after any event. So an id is sent only once the client has all before it, or
//! was told of the gap.
//!
//! A slow client delays neither the node nor other clients.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri};
use axum::middleware::from_fn;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};
use tokio::sync::mpsc::error::SendTimeoutError;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;

use super::answer::{ApiError, OverLimit, Served, as_documented, bad, parameters_of};
use super::routing::get;
use crate::json::rfc3339;
use crate::node::{EventLog, Follower, Logged, Missed, News};
use crate::proto::base::limits::Limit;
use crate::proto::message::Role;
use crate::task;

/// Maximum number of events that wait for one client. Each can be as large as a value. Older ones
/// wait in a buffer that all clients share.
const WAITING: usize = 16;
/// How long a client's queue may stay full before it is disconnected. The client can then resume.
pub const SLOW: Duration = Duration::from_secs(10);
/// Maximum number of long requests: streams, queries, and claims that wait. Behind a proxy all clients have
/// one address, so this stays well below the connections of one address.
const MAX_LONG_REQUESTS: usize = 384;
const OVER_LIMIT: &str = "too many follow the log or the store already; streams, queries and waiting claims share one limit, so end one of them";
/// Interval of keep-alive comments, which stop proxies from closing an idle stream. They also show
/// that a client has vanished.
const COMMENT: Duration = Duration::from_secs(5);
/// The id with which a client of the log requests all lines that are kept. It reports no gap.
const FROM_START: u64 = 1;
/// nginx buffers an answer unless it has this header.
pub const UNBUFFERED: [(HeaderName, HeaderValue); 1] =
    [(HeaderName::from_static("x-accel-buffering"), HeaderValue::from_static("no"))];

/// The sending end of a stream.
pub type EventSender = mpsc::Sender<Result<Event, Infallible>>;
/// The end of a stream: an error if its client is gone or too slow.
type Ended = Result<(), SendTimeoutError<Result<Event, Infallible>>>;

/// Returns the sender of a new stream, and the answer that carries its events.
pub fn open_stream() -> (EventSender, Response) {
    let (sender, receiver) = mpsc::channel(WAITING);
    let comments = KeepAlive::new().interval(COMMENT).text("still here");
    let stream = Sse::new(ReceiverStream::new(receiver)).keep_alive(comments);
    (sender, (UNBUFFERED, stream).into_response())
}

/// Limits the number of long requests at one node.
#[derive(Clone)]
pub struct Followers {
    slots: Arc<Semaphore>,
    over_limit: OverLimit,
}

/// Whether a request was refused for the limit of long requests.
pub fn is_over_limit(response: &Response) -> bool {
    response
        .extensions()
        .get::<ApiError>()
        .and_then(|it| it.field("error"))
        .is_some_and(|it| it == OVER_LIMIT)
}

/// Parses the `Last-Event-ID` of a resuming client. A malformed id becomes `u64::MAX`, which
/// matches no event, like an id from another run.
pub fn last_of(headers: &HeaderMap) -> Option<u64> {
    Some(last_id_of(headers)?.parse().unwrap_or(u64::MAX))
}

/// The `Last-Event-ID` of a resuming client. Empty if it is no text.
pub fn last_id_of(headers: &HeaderMap) -> Option<&str> {
    let id = headers.get("last-event-id").filter(|id| !id.is_empty())?;
    Some(id.to_str().unwrap_or_default())
}

/// The `missed` event for a gap, if there is one. Its count is null if that is unknown.
pub fn missed_event_of(missed: Missed) -> Option<Event> {
    let count = match missed {
        Missed::Nothing => return None,
        Missed::Some(count) => Some(count),
        Missed::Unknown => None,
    };
    Some(Event::default().event("missed").data(json!({ "missed": count }).to_string()))
}

/// An event that has only the id with which a client resumes at the item `next`.
pub fn position(next: u64) -> Event {
    Event::default().id((next - 1).to_string())
}

/// The first event of a stream, with which a client can resume before the first item. None if the
/// client has to be told of a gap first.
pub fn opening<T>(follower: &Follower<T>) -> Option<Event> {
    (!follower.is_lost()).then(|| position(follower.number()))
}

pub fn numbered(number: u64, data: &Value) -> Event {
    Event::default().id(number.to_string()).data(data.to_string())
}

impl Followers {
    pub fn new(over_limit: OverLimit) -> Self {
        Self { slots: Arc::new(Semaphore::new(MAX_LONG_REQUESTS)), over_limit }
    }

    /// Counts a long request until the result is dropped.
    pub fn enter(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        Arc::clone(&self.slots).try_acquire_owned().map_err(|_| {
            (self.over_limit)(Limit::Followers);
            ApiError::new(StatusCode::SERVICE_UNAVAILABLE, OVER_LIMIT)
        })
    }

    /// Answers with a stream of the follower's gaps and items. `show` formats an item, or leaves it
    /// out. `first` is sent before them.
    pub fn answer<T: Send + Sync + 'static>(
        &self,
        follower: Follower<T>,
        first: impl IntoIterator<Item = Event, IntoIter: Send + 'static>,
        show: impl Fn(&T) -> Option<Value> + Send + 'static,
    ) -> Served {
        let first = first.into_iter();
        self.stream(|client| pass_on(follower, first, show, client))
    }

    /// Answers with a stream of the events that `send` produces, until the client is gone.
    pub fn stream<F>(&self, send: impl FnOnce(EventSender) -> F) -> Served
    where
        F: Future<Output = Ended> + Send + 'static,
    {
        let (slot, over_limit) = (self.enter()?, Arc::clone(&self.over_limit));
        let (client, answer) = open_stream();
        let sending = send(client.clone());
        task::spawn(async move {
            tokio::select! {
                ended = sending => if let Err(SendTimeoutError::Timeout(_)) = ended {
                    over_limit(Limit::SlowFollower);
                },
                () = client.closed() => {}
            }
            drop(slot);
        });
        Ok(answer)
    }
}

/// Sends events to a client until it is gone or too slow.
async fn pass_on<T>(
    mut follower: Follower<T>,
    first: impl Iterator<Item = Event>,
    show: impl Fn(&T) -> Option<Value>,
    client: EventSender,
) -> Ended {
    for event in first {
        client.send_timeout(Ok(event), SLOW).await?;
    }
    while let Some(News { missed, items }) = follower.next().await {
        let next = items.first().map_or(follower.number(), |(number, _)| *number);
        let gap = missed_event_of(missed).into_iter().flat_map(|missed| [missed, position(next)]);
        let items = items.iter().filter_map(|(number, item)| Some(numbered(*number, &show(item)?)));
        for event in gap.chain(items).collect::<Vec<_>>() {
            client.send_timeout(Ok(event), SLOW).await?;
        }
    }
    Ok(())
}

/// Returns the route of the log.
pub fn routes(log: EventLog, followers: Followers) -> Router {
    let events = move |uri, headers| events(log, followers, uri, headers);
    Router::new().route("/events", get(events)).route_layer(from_fn(as_documented))
}

/// Follows the log.
async fn events(log: EventLog, followers: Followers, uri: Uri, headers: HeaderMap) -> Served {
    let earlier = parameters_of(&uri)?.remove("last").map(|many| many.parse::<u64>());
    let earlier = earlier.transpose().map_err(|_| bad("last is a number of lines"))?;
    // Subscribe before responding, so that the client gets every line logged after the response.
    let follower = match (last_of(&headers), earlier) {
        (None, Some(many)) => log.follow_newest(many),
        (Some(FROM_START), _) => log.follow_newest(u64::MAX),
        (last, _) => log.follow(last),
    };
    let first = opening(&follower);
    followers.answer(follower, first, |line| Some(to_json(line)))
}

/// Formats a line of the log as JSON: the event and each of its fields.
fn to_json(logged: &Logged) -> Value {
    let Logged { at, role, me, event } = logged;
    let mut line = json!({
        "time": rfc3339(at.micros()),
        "level": format!("{:?}", event.severity()).to_uppercase(),
        "who": if *role == Role::Seed { "seed" } else { "peer" },
        "address": me.to_string(),
        "event": event.words(),
    });
    for (key, value) in event.fields() {
        line[key] = value.text().into();
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::base::time::Time;
    use crate::proto::machine::event::{Event, Severity};

    fn logged(role: Role, event: Event) -> Logged {
        Logged { at: Time::from_micros(1), role, me: ([127, 0, 0, 1], 5000).into(), event }
    }

    #[test]
    fn a_log_line_becomes_an_event_with_fields() {
        let event = Event::Note {
            severity: Severity::Warn,
            what: "link refused",
            keys: vec![
                ("from", "127.0.0.1:1".to_owned()),
                ("reason", "it says \"a=b\" twice".to_owned()),
                ("n", "1".to_owned()),
            ],
        };
        let json = to_json(&logged(Role::Seed, event));
        assert_eq!(json["event"], "link refused");
        assert_eq!(json["reason"], "it says \"a=b\" twice");
        assert_eq!((json["n"].as_str(), json["who"].as_str()), (Some("1"), Some("seed")));
        assert_eq!(json["level"], "WARN");
    }

    proptest::proptest! {
        #[test]
        fn a_field_value_arrives_unchanged(value in "[\\PC\u{0}-\u{1f}\u{7f}-\u{9f}\"\\\\ =\u{200b}\u{202e}]{0,20}") {
            let keys = vec![("key", value.clone()), ("next", "1".to_owned())];
            let event = Event::Note { severity: Severity::Info, what: "two words", keys };
            let json = to_json(&logged(Role::Peer, event));
            proptest::prop_assert_eq!(json["key"].as_str(), Some(value.as_str()));
            proptest::prop_assert_eq!(&json["next"], "1");
            proptest::prop_assert_eq!(&json["event"], "two words");
        }
    }
}
