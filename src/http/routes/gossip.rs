//! `/gossip`: publishes a message, lists those that the peer holds, and streams new ones.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Bytes;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::middleware::from_fn;
use axum::routing::get;
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::event_stream::{last_id_of, missed_event_of};
use crate::http::answer::sse::{Event, EventSender, Form, KEEP_ALIVE};
use crate::http::answer::text::Text;
use crate::http::answer::{
    ApiError, Served, TOPIC, TOPIC_PREFIX, bad, flag_of, json_of, number_of, ok, ordered_as_asked,
    out_of_memory, pairs_of, parameters_of, path_of, reserve,
};
use crate::http::code::Code;
use crate::http::guards::budget::{BUDGET, Charge, MAX_CLIENT_BYTES};
use crate::http::guards::long_requests::LongRequests;
use crate::http::guards::request_body::{as_documented, body_of};
use crate::http::json;
use crate::http::store::dump::{in_pieces, joined, plain};
use crate::http::views::{self, MarkedMessage, MessageSelection, MessageView, Search};
use crate::node::callers::mailbox::{Portion, SELECTOR_BYTES};
use crate::node::callers::message_feed::{Cursor, FedMessage, MessageFeed, Start};
use crate::node::{Accepted, PeerHandle, Stopped};
use crate::proto::base::address::Addr;
use crate::proto::base::hex;
use crate::proto::base::time::Time;
use crate::proto::gossip::MAX_PAYLOAD;
use crate::proto::machine::commands::{PublishError, TopicError};
use crate::proto::machine::delivery::Incomplete;
use crate::proto::message::id::MessageId;
use crate::proto::message::topic::{MAX_TOPIC, TopicFilter, split_topic, with_topic};

/// Maximum number of payloads in one request.
const MAX_PAYLOADS: usize = 10_000;
/// Bytes that each payload of a list takes beside its text and its topic, mostly for its id.
const PAYLOAD_BYTES: usize = 256;
/// Time for which a publisher waits in line for its next payload. Clients commonly wait longer, so
/// they learn that the payload was not published.
const ROOM_WAIT: Duration = Duration::from_secs(5);
/// Maximum number of topics and prefixes in one request. Each has a queue in the mailbox.
const MAX_FILTERS: usize = 256;
/// The messages of one write to a stream. The text of short ones takes about 64 KiB.
const LONG_WRITE: Portion = Portion { messages: 128, bytes: 56 << 10 };
/// The messages of one write while clients hold much memory. A client that does not read keeps a
/// few writes, and a thousand such clients must not make the budget short.
const SHORT_WRITE: Portion = Portion { messages: 16, bytes: 6 << 10 };
/// Bytes of the clients' budget from which the writes are short.
const SHORT_WRITES_FROM: usize = MAX_CLIENT_BYTES / 8;

pub(crate) fn routes(long_requests: LongRequests) -> Router<PeerHandle> {
    let messages = move |peer, uri, headers| messages(peer, long_requests, uri, headers);
    Router::new()
        .route("/gossip", get(messages).post(publish))
        .route("/gossip/{id}", get(message))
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
    if !is_watch {
        let ignores_case = flag_of(&mut parameters, "ignore-case")?;
        let selection = MessageSelection {
            topics: topics.filter,
            before: parameters.remove("before").as_deref().map(id_of).transpose()?,
            contains: parameters.remove("contains").map(|text| Search::new(text, ignores_case)),
            most: number_of(&mut parameters, "last", "a number of messages")?.unwrap_or(usize::MAX),
        };
        let cut = number_of(&mut parameters, "cut", "a number of characters")?;
        return list(&peer, selection, cut).await;
    }

    // Each parameter that is left, other than the topics, belongs to a list.
    match parameters.keys().map(String::as_str).find(|name| ![TOPIC, TOPIC_PREFIX].contains(name)) {
        Some("last") => return Err(bad("last does not go with watch=true; old=true does")),
        Some(name) => return Err(bad(format!("{name} does not go with watch=true"))),
        None => {}
    }

    // A client that resumes sends the id of its last event. With `repeats` it prefers getting a
    // message twice to missing one after a restart of this peer. A new client begins with the next
    // message, or with `old` with the oldest one that the peer holds.
    let start = match last_id_of(&headers) {
        Some(id) => {
            // An invalid id is a lost position: the client is notified, and gets only new messages.
            let last = id.parse::<Cursor>().ok();

            // A client with `clock` follows the topics that it adds only from `synced` on.
            Start::After { last, wants_added_past: !has_clock }
        }
        None if has_old => Start::Oldest,
        None => Start::Now,
    };

    // A stream keeps its topics in memory, so all but the first count against the clients' budget.
    let charge = match topics.extra_bytes {
        0 => None,
        bytes => Some(reserve(bytes).await?),
    };
    let filter = topics.filter.as_deref();
    let mut feed = MessageFeed::open(&peer, start, filter, || BUDGET.left()).await?;
    feed.may_repeat = may_repeat;
    watch(&long_requests, Form::of(&headers), feed, has_clock, charge)
}

/// Parses the id of a message.
pub(super) fn id_of(text: &str) -> Result<MessageId, ApiError> {
    hex::parse(text).map(MessageId).ok_or_else(|| bad("an id is 64 hexadecimal digits"))
}

pub(super) fn no_such_message() -> ApiError {
    ApiError::new(Code::MessageNotFound, "no such message")
}

/// Answers `GET /gossip/ID` with one whole message.
async fn message(
    State(peer): State<PeerHandle>,
    id: Result<Path<String>, PathRejection>,
) -> Served {
    let id = id_of(&path_of(id)?)?;
    let message = peer.look(move |machine| views::message(machine, id)).await?;
    Ok(ok(&json::message(&message.ok_or_else(no_such_message)?)))
}

/// Answers with the selected gossip messages, whose payloads are `cut` to so many characters. The
/// answer is streamed from a copy of those, which counts against the clients' budget of memory.
async fn list(peer: &PeerHandle, selection: MessageSelection, cut: Option<usize>) -> Served {
    // The size of the copy is known only once it is made, so room for the largest one is reserved.
    let held = peer.look(|machine| machine.rumors().list().len()).await?;
    let reserved = reserve(held.min(selection.most) * size_of::<MessageView>()).await?;
    let mut newest = peer.look(move |machine| views::marked_messages(machine, &selection)).await?;
    drop(reserved);

    // The copy keeps its payloads even if the peer drops their messages, so they are charged too. A
    // payload that was copied for this answer counts here. One whose bytes are shared with the peer
    // is charged separately, once for all answers that refer to it.
    let mut copied = newest.len() * size_of::<MessageView>();
    for marked in &mut newest {
        if let Some(characters) = cut {
            marked.cut(characters);
        }

        let payload = &mut marked.message.payload;
        if payload.is_unique() {
            copied += payload.len();
        } else {
            *payload = BUDGET.share_source(payload);
        }
    }
    let charge = BUDGET.try_charge(copied).ok_or_else(out_of_memory)?;

    let newest =
        joined(newest.into_iter(), |text, marked| ShownMessage::in_list(marked).write(text));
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
        let extra_bytes = all.skip(1).map(|text| SELECTOR_BYTES + text.len()).sum();
        let filter = (count > 0).then(|| Arc::new(TopicFilter::new(&names, &prefixes)));
        Ok(Self { filter, extra_bytes })
    }
}

/// The values of a query parameter that may be repeated.
fn values_of<'a>(pairs: &'a [(String, String)], wanted: &str) -> Vec<&'a str> {
    pairs.iter().filter(|(name, _)| name == wanted).map(|(_, value)| value.as_str()).collect()
}

/// Answers with a stream that has an event for each message of the `feed`, until the client or the
/// peer is gone. The id of an event is the feed's cursor, with which the client can resume. A
/// [position](crate::http::answer::sse::Form) has only such an id.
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

        // With this id a client can resume even if it disconnects before the first message.
        client.send_all(feed.cursor().map(|cursor| client.position(cursor))).await?;

        loop {
            // Messages stay in the mailbox until the client's queue and the budget have room.
            let room = client.room().await?;
            room.send(next_events(&mut feed, &client, has_clock));

            // A stream that gets no message still sends its position from time to time. A client
            // that stays away for long then has to go back less far.
            if timeout(KEEP_ALIVE, feed.wait()).await == Ok(Err(Stopped)) {
                return Ok(());
            }
        }
    })
}

/// Takes the next gap or the next messages of a feed, and makes their events. There may be none.
fn next_events(feed: &mut MessageFeed, client: &EventSender, has_clock: bool) -> Event {
    let before = feed.cursor().cloned();
    let mut events = Event::default();
    let portion = if BUDGET.used() < SHORT_WRITES_FROM { LONG_WRITE } else { SHORT_WRITE };
    let missed = feed.take(portion, &mut |fed| {
        events.add_with(fed.cursor, |text| ShownMessage::in_stream(&fed, has_clock).write(text));
    });

    // If the cursor has moved without a message, the client gets the new position. That comes after
    // the report of a gap.
    if events.is_empty() {
        events = missed_event_of(missed).unwrap_or_default();
        if let Some(cursor) = feed.cursor()
            && Some(cursor) != before.as_ref()
        {
            events = events.then(client.position(cursor));
        }
    }

    if has_clock && let Some(opened) = feed.take_synced() {
        let data = json!({ "clock": opened.micros() });
        events = events.then(Event::default().event("synced").data(&data));
    }
    events
}

/// The fields of a message in a list or a stream.
struct ShownMessage<'a> {
    id: MessageId,
    topic: Option<&'a str>,
    payload: &'a [u8],
    is_cut: bool,
    origin: Addr,
    received: Time,
    /// Set if it was delivered although earlier writes or messages of its publisher may be missing.
    incomplete: Option<Incomplete>,
    /// Set only in a stream.
    published: Option<Published>,
}

/// The times of a message's publication.
#[derive(Clone, Copy)]
struct Published {
    by_origin: Time,
    /// By this peer's clock: its arrival minus its age. Set if the client has requested it.
    by_age: Option<Time>,
}

impl<'a> ShownMessage<'a> {
    fn in_list(MarkedMessage { message, incomplete, is_cut }: &'a MarkedMessage) -> Self {
        Self {
            id: message.id,
            topic: message.topic.as_deref(),
            payload: &message.payload,
            is_cut: *is_cut,
            origin: message.origin,
            received: message.received,
            incomplete: *incomplete,
            published: None,
        }
    }

    fn in_stream(fed: &FedMessage<'a>, has_clock: bool) -> Self {
        let &FedMessage { message, received, incomplete, .. } = fed;
        let whole = message.whole_payload();
        let (topic, payload) = split_topic(whole).unzip();
        let by_age = has_clock.then(|| message.published_by_age());
        Self {
            id: message.id,
            topic,
            payload: payload.unwrap_or(whole),
            is_cut: false,
            origin: message.origin(),
            received,
            incomplete,
            published: Some(Published { by_origin: message.published(), by_age }),
        }
    }

    /// Appends it as JSON, with its fields in alphabetical order. In a stream a payload that is no
    /// UTF-8 is also given in Base64, because the field `message` replaces the invalid bytes.
    fn write(&self, text: &mut Text) {
        let payload = str::from_utf8(self.payload);
        text.push("{");
        if self.published.is_some() && payload.is_err() {
            text.name("base64").json(&BASE64_STANDARD.encode(self.payload));
        }
        if let Some(time) = self.published.and_then(|published| published.by_age) {
            text.name("clock").json(&time.micros());
        }
        if self.is_cut {
            text.name("cut").push("true");
        }
        text.name("id").push("\"").display(self.id).push("\"");
        if self.incomplete.is_some() {
            text.name("incomplete").push("true");
        }

        let payload = payload.map_or_else(|_| String::from_utf8_lossy(self.payload), Into::into);
        text.name("message").json(&*payload).name("origin").json(&self.origin);
        if let Some(published) = self.published {
            text.name("published").json(&json::rfc3339(published.by_origin.micros()));
        }

        // "turn" means that an earlier message is missing, or that a later one was delivered first.
        // "old" means the same for a message that was published before this peer's start.
        if let Some(reason) = self.incomplete {
            text.name("reason").json(match reason {
                Incomplete::Writes => "writes",
                Incomplete::OutOfTurn => "turn",
                Incomplete::Old => "old",
            });
        }
        text.name("received").json(&json::rfc3339(self.received.micros()));
        if let Some(topic) = self.topic {
            text.name("topic").json(topic);
        }
        text.push("}");
    }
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

    let payload = whole_payload_of(topic, payload)?;
    if payload.len() > MAX_PAYLOAD {
        return Err(PublishError::TooLong(payload.len()).into());
    }

    match peer.publisher().publish_all(&[payload], ROOM_WAIT).await.into_only_id() {
        Ok(id) => Ok(json_of(StatusCode::ACCEPTED, &json!({ "id": id.to_string() }))),
        Err(error) => Err(error.into()),
    }
}

impl From<PublishError> for ApiError {
    fn from(error: PublishError) -> Self {
        let code = match error {
            PublishError::TooLong(_) => Code::InvalidRequest,
            PublishError::Leaving => Code::Stopping,
            PublishError::Busy => Code::Overloaded,
        };
        Self::new(code, error.to_string())
    }
}

/// Publishes a list of payloads in their order. A mistake in any of them publishes none.
///
/// If the wait in line takes too long, the error has the number and the ids of the payloads that
/// were accepted, so that the client sends only the others again.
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
        ApiError::from(error)
    } else {
        let what = format!(
            "only the first {accepted} of {} payloads were accepted: {error}",
            payloads.len()
        );
        ApiError::new(Code::PartlyPublished, what)
    };
    Err(failure.with("accepted", accepted).with("ids", ids))
}

/// Makes the payload of a message of the item of `payloads` with this index.
fn payload_of(index: usize, item: &Value, topic: Option<&str>) -> Result<Bytes, ApiError> {
    let text = item.as_str().ok_or_else(|| bad(format!("payloads[{index}] has to be a text")))?;
    let payload = whole_payload_of(topic, text)?;
    if payload.len() > MAX_PAYLOAD {
        return Err(bad(format!("payloads[{index}]: {}", PublishError::TooLong(payload.len()))));
    }
    Ok(payload)
}

/// Puts the topic, if there is one, in front of a text.
fn whole_payload_of(topic: Option<&str>, text: &str) -> Result<Bytes, ApiError> {
    let Some(topic) = topic else { return Ok(Bytes::copy_from_slice(text.as_bytes())) };
    with_topic(topic, text.as_bytes()).ok_or_else(|| bad(TopicError::Length.to_string()))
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
        let written = |incomplete, published| {
            let marked = MarkedMessage { message: message.clone(), incomplete, is_cut: false };
            let mut text = Text::default();
            ShownMessage { published, ..ShownMessage::in_list(&marked) }.write(&mut text);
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
