//! `/gossip`: publishes a message, lists those that the peer holds, and streams new ones.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::middleware::from_fn;
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::event_stream::{last_id_of, missed_event_of};
use super::routing::{get, post};
use crate::http::answer::sse::{Event, Form, KEEP_ALIVE};
use crate::http::answer::text::Text;
use crate::http::answer::{
    ApiError, Served, TOPIC, TOPIC_PREFIX, bad, flag_of, json_of, ordered_as_asked, out_of_memory,
    pairs_of, parameters_of, reserve,
};
use crate::http::guards::budget::{BUDGET, Charge};
use crate::http::guards::long_requests::LongRequests;
use crate::http::guards::request_body::{as_documented, body_of};
use crate::http::store::dump::{in_pieces, joined, plain};
use crate::json;
use crate::node::callers::message_feed::{Batch, Cursor, MessageFeed, Start};
use crate::node::{Accepted, PeerHandle, Stopped};
use crate::proto::base::time::Time;
use crate::proto::gossip::MAX_PAYLOAD;
use crate::proto::gossip::list::HeldMessage;
use crate::proto::machine::commands::{PublishError, TopicError};
use crate::proto::machine::delivery::Incomplete;
use crate::proto::message::id::MessageId;
use crate::proto::message::topic::{MAX_TOPIC, TopicFilter, with_topic};
use crate::proto::peer::PeerMachine;
use crate::views::{self, MarkedMessage, MessageView};

/// Maximum number of payloads in one request.
const MAX_PAYLOADS: usize = 10_000;
/// Bytes that each payload of a list takes beside its text and its topic, mostly for its id.
const PAYLOAD_BYTES: usize = 256;
/// Time for which a list waits for room for its next payload.
const ROOM_WAIT: Duration = Duration::from_secs(5);
/// Maximum number of topics and prefixes in one request. A stream checks each of them whenever it
/// wakes.
const MAX_FILTERS: usize = 256;
/// Bytes that a stream keeps for each topic or prefix, beside its text.
const FILTER_BYTES: usize = 256;

/// The streams that may read messages at a time. Their text is charged only once it is made.
static READING: Semaphore = Semaphore::const_new(32);

pub fn routes(long_requests: LongRequests) -> Router<PeerHandle> {
    let messages = move |peer, uri, headers| messages(peer, long_requests, uri, headers);
    Router::new()
        .route("/gossip", get(messages).merge(post(publish)))
        .route_layer(from_fn(as_documented))
}

/// Answers `GET /gossip` with the messages that the peer holds, or with `watch=true` with a stream
/// of messages. Both can be limited to some topics.
async fn messages(
    State(peer): State<PeerHandle>,
    long_requests: LongRequests,
    uri: Uri,
    headers: HeaderMap,
) -> Served {
    let mut parameters = parameters_of(&uri)?;
    let is_watch = flag_of(&mut parameters, "watch")?;
    let has_old = flag_of(&mut parameters, "old")?;
    let may_repeat = flag_of(&mut parameters, "repeats")?;
    // With `clock`, each event of a stream also has its time of publication by this peer's clock.
    let has_clock = flag_of(&mut parameters, "clock")?;
    let topics = Topics::of(&uri)?;
    let most = match parameters.remove("last") {
        None => usize::MAX,
        Some(_) if is_watch => return Err(bad("last does not go with watch=true; old=true does")),
        Some(last) => last.parse().map_err(|_| bad("last is a number of messages"))?,
    };
    if !is_watch {
        return list(&peer, topics.filter, most).await;
    }

    // A client that resumes sends the id of its last event. With `repeats` it prefers getting a
    // message twice to missing one after a restart of this peer. A new client begins with the next
    // message, or with `old` with the oldest one that the peer holds.
    let start = match last_id_of(&headers) {
        Some(id) => {
            // An invalid id is a lost position: the client is notified, and gets only new messages.
            let cursor = id.parse::<Cursor>().ok();
            Start::After(if may_repeat { cursor.map(Cursor::with_repeats) } else { cursor })
        }
        None if has_old => Start::Oldest,
        None => Start::Now,
    };

    // A stream keeps its topics in memory, so all but the first count against the clients' budget.
    let charge = match topics.extra_bytes {
        0 => None,
        bytes => Some(reserve(bytes).await?),
    };
    let feed = MessageFeed::open(peer, start, topics.filter).await?;
    watch(&long_requests, Form::of(&headers), feed, has_clock, charge)
}

/// Answers with the newest gossip messages that match the `filter`, up to `most` of them. The
/// answer is streamed from a copy of those, which counts against the clients' budget of memory.
async fn list(peer: &PeerHandle, filter: Option<Arc<TopicFilter>>, most: usize) -> Served {
    // The size of the copy is known only once it is made, so room for the largest one is reserved.
    let held = peer.look(|machine| machine.rumors().list().len()).await?;
    let reserved = reserve(held.min(most) * size_of::<MessageView>()).await?;
    let mut newest =
        peer.look(move |machine| views::marked_messages(machine, filter.as_deref(), most)).await?;
    drop(reserved);

    // The copy keeps its payloads even if the peer drops their messages, so they are charged too. A
    // payload that was copied for this answer counts here. One whose bytes are shared with the peer
    // is charged separately, once for all answers that refer to it.
    let mut copied = newest.len() * size_of::<MessageView>();
    for marked in &mut newest {
        let payload = &mut marked.message.payload;
        if payload.is_unique() {
            copied += payload.len();
        } else {
            *payload = BUDGET.share_source(payload);
        }
    }
    let charge = BUDGET.try_charge(copied).ok_or_else(out_of_memory)?;

    let newest = joined(newest.into_iter(), |text, MarkedMessage { message, incomplete }| {
        write_message(text, message, *incomplete, None);
    });
    let parts = plain("{\"messages\":[").chain(newest).chain(plain("]}\n"));
    Ok(in_pieces("application/json", parts, charge))
}

/// The topics that a request selects.
struct Topics {
    /// None selects all messages.
    filter: Option<Arc<TopicFilter>>,
    /// Bytes that the filter takes beyond a filter for one topic, which is not charged.
    extra_bytes: usize,
}

impl Topics {
    /// Reads the filter on messages from each `topic` and `topic-prefix` of a query. Without any,
    /// all messages are selected. Fails with 400 if one has an invalid length, or if they are too
    /// many.
    fn of(uri: &Uri) -> Result<Self, ApiError> {
        let pairs = pairs_of(uri)?;
        let names = values_of(&pairs, TOPIC);
        let prefixes = values_of(&pairs, TOPIC_PREFIX);
        let all = names.iter().chain(&prefixes);

        // A prefix may be empty, but a topic may not.
        if names.contains(&"") || all.clone().any(|text| text.len() > MAX_TOPIC) {
            return Err(bad(TopicError::Length.to_string()));
        }
        let count = names.len() + prefixes.len();
        if count > MAX_FILTERS {
            return Err(bad(format!(
                "too many topics and prefixes: {count}, at most {MAX_FILTERS}; use a {TOPIC_PREFIX} that they share"
            )));
        }

        // A stream is charged for the memory of each topic or prefix after the first.
        let extra_bytes = all.skip(1).map(|text| FILTER_BYTES + text.len()).sum();
        let filter = (count > 0).then(|| Arc::new(TopicFilter::new(&names, &prefixes)));
        Ok(Self { filter, extra_bytes })
    }
}

/// The values of a query parameter that may be repeated.
fn values_of<'a>(pairs: &'a [(String, String)], wanted: &str) -> Vec<&'a str> {
    pairs.iter().filter(|(name, _)| name == wanted).map(|(_, value)| value.as_str()).collect()
}

/// What a stream copies out of the peer for one message.
struct StreamedMessage {
    view: MessageView,
    /// The time of its publication by the origin's clock.
    by_origin: Time,
    /// The same time by this peer's clock.
    by_age: Time,
    incomplete: Option<Incomplete>,
}

impl StreamedMessage {
    fn copy(
        machine: &PeerMachine,
        message: HeldMessage<'_>,
        incomplete: Option<Incomplete>,
    ) -> Self {
        Self {
            view: MessageView::of(machine, message),
            by_origin: message.published(),
            by_age: message.published_by_age(),
            incomplete,
        }
    }

    fn write(&self, text: &mut Text, has_clock: bool) {
        let published =
            Published { by_origin: self.by_origin, by_age: has_clock.then_some(self.by_age) };
        write_message(text, &self.view, self.incomplete, Some(published));
    }
}

/// Answers with a stream that has an event for each message of the `feed`, until the client or the
/// peer is gone. The id of an event is the feed's cursor, with which the client can resume. A
/// *position* is an event with only such an id.
///
/// With `has_clock`, each message has its time of publication by this peer's clock, and the event
/// `synced` shows the client where the messages from before its request end. `charge` accounts for
/// the memory of the stream's topics.
fn watch(
    long_requests: &LongRequests,
    form: Form,
    mut feed: MessageFeed,
    has_clock: bool,
    charge: Option<Charge>,
) -> Served {
    long_requests.stream(form, move |client| async move {
        let _charge = charge;
        let position = |cursor: &Cursor| client.position(cursor);
        // With this id a client can resume even if it disconnects before the first message.
        client.send_all(feed.cursor().map(position)).await?;

        loop {
            match timeout(KEEP_ALIVE, feed.wait()).await {
                Ok(Ok(())) => {}
                Ok(Err(Stopped)) => break,
                // No wanted message has come. The client's position still moves past the messages
                // of other topics, or the peer would drop them and report them as missed at a
                // resume.
                Err(_) => {
                    if feed.skip() {
                        client.send_all(feed.cursor().map(position)).await?;
                    }
                    continue;
                }
            }

            // Messages are read only when the client's queue and the budget of memory have room. A
            // batch counts against the budget only once it is text. So `READING` limits the streams
            // that hold an uncounted batch.
            let room = client.room().await?;
            let _turn = READING.acquire().await;
            BUDGET.wait_for_room().await;
            let before = feed.cursor().cloned();
            let Ok(Batch { missed, messages }) = feed.take(StreamedMessage::copy).await else {
                break;
            };

            // Messages that the peer has dropped unread are reported first. If the cursor has moved
            // without a message, the client gets the new position.
            let mut events = missed_event_of(missed).unwrap_or_default();
            if messages.is_empty()
                && let Some(cursor) = feed.cursor()
                && Some(cursor) != before.as_ref()
            {
                events = events.then(position(cursor));
            }

            for (cursor, message) in messages {
                events = events.then_with(cursor, |text| message.write(text, has_clock));
            }
            if has_clock && let Some(opened) = feed.take_synced() {
                let data = json!({ "clock": opened.micros() });
                events = events.then(Event::default().event("synced").data(&data));
            }
            room.send(events);
        }
        Ok(())
    })
}

/// The times of a message's publication, which only a stream shows.
#[derive(Clone, Copy)]
struct Published {
    by_origin: Time,
    /// By this peer's clock: its arrival minus its age. Set if the client has requested it.
    by_age: Option<Time>,
}

/// Appends a gossip message as JSON, with its fields in alphabetical order. `incomplete` is set if
/// the message was delivered although earlier writes or messages of its publisher may be missing.
///
/// `published` is set only for a stream. It has the time of publication by the publisher's clock,
/// and on request by this peer's: the arrival minus the message's age (`by_age`). In a stream a
/// payload that is no UTF-8 is also given in Base64, because the field `message` replaces the
/// invalid bytes.
fn write_message(
    text: &mut Text,
    message: &MessageView,
    incomplete: Option<Incomplete>,
    published: Option<Published>,
) {
    let payload = str::from_utf8(&message.payload);
    text.push("{");
    if published.is_some() && payload.is_err() {
        text.name("base64").json(&BASE64_STANDARD.encode(&message.payload));
    }
    if let Some(time) = published.and_then(|published| published.by_age) {
        text.name("clock").json(&time.micros());
    }
    text.name("id").push("\"").display(message.id).push("\"");
    if incomplete.is_some() {
        text.name("incomplete").push("true");
    }

    let payload = payload.map_or_else(|_| String::from_utf8_lossy(&message.payload), Into::into);
    text.name("message").json(&*payload).name("origin").json(&message.origin);
    if let Some(published) = published {
        text.name("published").json(&json::rfc3339(published.by_origin.micros()));
    }

    // "turn" means that an earlier message is missing, or that a later one was delivered first.
    // "old" means the same for a message that was published before this peer's start.
    if let Some(reason) = incomplete {
        text.name("reason").json(match reason {
            Incomplete::Writes => "writes",
            Incomplete::OutOfTurn => "turn",
            Incomplete::Old => "old",
        });
    }
    text.name("received").json(&json::rfc3339(message.received.micros()));
    if let Some(topic) = &message.topic {
        text.name("topic").json(topic);
    }
    text.push("}");
}

/// Answers `POST /gossip`: publishes the text in the field `payload`, or each text of the list
/// `payloads`, with an optional `topic`. The 202 has the id of each message.
async fn publish(State(peer): State<PeerHandle>, uri: Uri, body: Bytes) -> Served {
    let peer = ordered_as_asked(&peer, &mut parameters_of(&uri)?)?;
    let body = body_of(&body, &["payload", "payloads", "topic"])?;
    let topic = match json::optional(&body, "topic") {
        None => None,
        Some(topic) => Some(topic.as_str().ok_or_else(|| bad("topic has to be a text"))?),
    };

    // Generated clients send an empty text or list for a field that is unset. But an empty text is
    // also a message, and an empty list publishes none. So each counts as unset only beside the
    // other field.
    let payload = match (&body["payload"], &body["payloads"]) {
        (Value::String(payload), payloads) if json::is_unset(payloads) => payload,
        (payload, payloads) if json::is_unset(payload) && !payloads.is_null() => {
            return publish_all(&peer, topic, payloads).await;
        }
        (_, payloads) if !json::is_unset(payloads) => {
            return Err(bad("give either payload or payloads"));
        }
        _ => return Err(bad("payload has to be a text")),
    };

    let published = match topic {
        None => peer.publisher().publish(payload.to_owned()).await.map_err(TopicError::from),
        Some(topic) => peer.publisher().publish_to(topic, payload).await,
    };
    match published {
        Ok(id) => Ok(json_of(StatusCode::ACCEPTED, &json!({ "id": id.to_string() }))),
        Err(error @ (TopicError::Length | TopicError::Publish(PublishError::TooLong(_)))) => {
            Err(bad(error.to_string()))
        }
        Err(error) => Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, error.to_string())),
    }
}

/// Publishes a list of payloads in their order. A mistake in any of them publishes none.
///
/// The list waits while the peer has no room for messages. If that takes too long, the error has
/// the number and the ids of the payloads that were accepted, so that the client sends only the
/// others again.
async fn publish_all(peer: &PeerHandle, topic: Option<&str>, payloads: &Value) -> Served {
    let texts = payloads.as_array().ok_or_else(|| bad("payloads has to be a list of texts"))?;
    if texts.len() > MAX_PAYLOADS {
        return Err(bad(format!(
            "too many payloads: {}, at most {MAX_PAYLOADS} in one request",
            texts.len()
        )));
    }

    // Each payload gets a copy of the topic and an id, which the charge of the body does not cover.
    let _copies = reserve(texts.len() * (topic.map_or(0, str::len) + PAYLOAD_BYTES)).await?;
    let payloads = texts.iter().enumerate().map(|(index, text)| payload_of(index, text, topic));
    let payloads = payloads.collect::<Result<Vec<_>, _>>()?;

    let Accepted { ids, rest } = peer.publisher().publish_all(&payloads, ROOM_WAIT).await;
    let accepted = ids.len();
    let ids = ids.iter().map(MessageId::to_string).collect::<Value>();
    let Err(error) = rest else {
        return Ok(json_of(StatusCode::ACCEPTED, &json!({ "accepted": accepted, "ids": ids })));
    };

    // A 503 means that nothing has changed, so it fits only if no payload was accepted.
    let failure = if accepted == 0 {
        ApiError::new(StatusCode::SERVICE_UNAVAILABLE, error.to_string())
    } else {
        let what = format!(
            "only the first {accepted} of {} payloads were accepted: {error}",
            payloads.len()
        );
        ApiError::new(StatusCode::GATEWAY_TIMEOUT, what)
    };
    Err(failure.with("accepted", accepted).with("ids", ids))
}

/// Makes the payload of a message of the item of `payloads` with this index.
fn payload_of(index: usize, item: &Value, topic: Option<&str>) -> Result<Bytes, ApiError> {
    let text = item.as_str().ok_or_else(|| bad(format!("payloads[{index}] has to be a text")))?;
    let payload = match topic {
        None => Bytes::copy_from_slice(text.as_bytes()),
        Some(topic) => {
            with_topic(topic, text.as_bytes()).ok_or_else(|| bad(TopicError::Length.to_string()))?
        }
    };

    if payload.len() > MAX_PAYLOAD {
        return Err(bad(format!("payloads[{index}]: {}", PublishError::TooLong(payload.len()))));
    }
    Ok(payload)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_has_the_bytes_of_its_json_value() {
        let message = MessageView {
            id: MessageId([7; 32]),
            topic: Some("a\"{".into()),
            payload: Bytes::from_static(b"line\n\xff"),
            origin: ([127, 0, 0, 1], 6000).into(),
            received: Time::from_micros(2),
        };
        let written = |mark, published| {
            let mut text = Text::default();
            write_message(&mut text, &message, mark, published);
            String::from_utf8(text.finish().flatten().collect()).unwrap()
        };
        let mut value = json::message(&message);
        assert_eq!(written(None, None), value.to_string());
        value["incomplete"] = true.into();
        value["reason"] = "turn".into();
        value["base64"] = "bGluZQr/".into();
        value["published"] = "1970-01-01T00:00:00.000001Z".into();
        let published = Published { by_origin: Time::from_micros(1), by_age: None };
        assert_eq!(written(Some(Incomplete::OutOfTurn), Some(published)), value.to_string());
    }
}
