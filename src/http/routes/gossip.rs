//! `/gossip`: lists the messages that the peer holds, and streams new ones.

use axum::Router;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, Uri};
use axum::middleware::from_fn;
use axum::routing::get;
use serde_json::json;
use tokio::time::timeout;

use super::event_stream::{last_id_of, missed_event_of};
use super::message_events::{StreamOptions, add_events, beginning_of, write_items};
use super::publishing::publish;
use crate::http::answer::sse::{Event, EventSender, Form, KEEP_ALIVE};
use crate::http::answer::{
    ApiError, Served, TOPIC, TOPIC_PREFIX, bad, flag_of, number_of, ok, out_of_memory, pairs_of,
    parameters_of, path_of, reserve,
};
use crate::http::code::Code;
use crate::http::guards::budget::{BUDGET, Charge, MAX_CLIENT_BYTES};
use crate::http::guards::long_requests::LongRequests;
use crate::http::guards::request_body::as_documented;
use crate::http::json;
use crate::http::store::dump::{in_pieces, joined, plain};
use crate::http::views::{self, MessageSelection, Search, SelectedMessages};
use crate::node::callers::mailbox::{Portion, SELECTOR_BYTES, Selector};
use crate::node::callers::message_feed::{Cursor, MessageFeed, Start};
use crate::node::{PeerHandle, Stopped};
use crate::proto::base::hex;
use crate::proto::machine::commands::PublishError;
use crate::proto::message::batch::MAX_BATCH;
use crate::proto::message::id::{MessageId, MessageIds};
use crate::proto::message::topic::{MAX_TOPIC, split_topic, with_topic};

/// Maximum number of topics and prefixes in one request. Each has a queue in the mailbox.
const MAX_FILTERS: usize = 256;
/// The messages of one write to a stream. The text of short ones takes about 64 KiB.
const LONG_WRITE: Portion = Portion { messages: 128, bytes: 48 << 10 };
/// The messages of one write to a stream of batches, which needs far less text for each.
const BATCH_WRITE: Portion = Portion { messages: MAX_BATCH, bytes: 128 << 10 };
/// The messages of one write while clients hold much memory. A client that does not read keeps a
/// few writes, and a thousand such clients must not make the budget short.
const SHORT_WRITE: Portion = Portion { messages: 16, bytes: 4 << 10 };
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
    let has_batches = flag_of(&mut parameters, "batches")?;
    let topics = Topics::of(&uri)?;
    if !is_watch {
        let ignores_case = flag_of(&mut parameters, "ignore-case")?;
        let selection = MessageSelection {
            topics: topics.selectors.iter().collect(),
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
    let mut feed = MessageFeed::open(&peer, start, topics.selectors, || BUDGET.left()).await?;
    feed.may_repeat = may_repeat;
    watch(
        &long_requests,
        Form::of(&headers),
        feed,
        StreamOptions { has_clock, has_batches },
        charge,
    )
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
    let reserved = reserve(held.min(selection.most) * size_of::<SelectedMessages>()).await?;
    let mut newest =
        peer.look(move |machine| views::selected_messages(machine, &selection)).await?;
    drop(reserved);

    // The copy keeps its payloads even if the peer drops their messages, so they are charged too. A
    // payload that was copied for this answer counts here. One whose bytes are shared with the peer
    // is charged separately, once for all answers that refer to it.
    let mut copied = 0;
    for selected in &mut newest {
        if let Some(characters) = cut {
            cut_early(selected, characters);
        }

        copied += size_of::<SelectedMessages>() + size_of_val(&selected.indices[..]);
        let payload = &mut selected.gossip.payload;
        if payload.is_unique() {
            copied += payload.len();
        } else {
            *payload = BUDGET.share_source(payload);
        }
    }
    let charge = BUDGET.try_charge(copied).ok_or_else(out_of_memory)?;

    let newest = newest.into_iter().map(move |selected| (selected, cut));
    let newest = joined(newest, |text, (selected, cut)| write_items(text, selected, *cut));
    let parts = plain("{\"messages\":[").chain(newest).chain(plain("]}\n"));
    Ok(in_pieces("application/json", parts, charge))
}

/// Keeps only the first characters of a message that has a payload of its own, which may be long.
/// The messages of a batch are cut as they are written.
fn cut_early(selected: &mut SelectedMessages, characters: usize) {
    let gossip = &mut selected.gossip;
    let (topic, payload) = split_topic(&gossip.payload);
    if gossip.count() == 1
        && let Some(beginning) = beginning_of(payload, characters)
        && let Some(shortened) = with_topic(topic.unwrap_or_default(), beginning.as_bytes())
    {
        selected.ids = MessageIds::Single(selected.ids.id(gossip.number, &gossip.payload));
        selected.is_cut = true;
        gossip.payload = shortened;
    }
}

/// The topics that a request selects.
struct Topics {
    selectors: Vec<Selector>,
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
            return Err(bad(PublishError::TopicLength.to_string()));
        }
        let count = names.len() + prefixes.len();
        if count > MAX_FILTERS {
            return Err(bad(format!(
                "too many topics and prefixes: {count}, at most {MAX_FILTERS}; use a {TOPIC_PREFIX} that they share"
            )));
        }

        // A stream is charged for the memory of each topic or prefix after the first.
        let extra_bytes = all.skip(1).map(|text| SELECTOR_BYTES + text.len()).sum();

        let names = names.into_iter().map(|name| Selector::Topic(name.into()));
        let prefixes = prefixes.into_iter().map(|prefix| Selector::Prefix(prefix.into()));
        let selectors = names.chain(prefixes).chain((count == 0).then_some(Selector::All));
        Ok(Self { selectors: Selector::without_overlaps(selectors.collect()), extra_bytes })
    }
}

/// The values of a query parameter that may be repeated.
fn values_of<'a>(pairs: &'a [(String, String)], wanted: &str) -> Vec<&'a str> {
    pairs.iter().filter(|(name, _)| name == wanted).map(|(_, value)| value.as_str()).collect()
}

/// Answers with a stream that has the messages of the `feed`, until the client or the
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
    options: StreamOptions,
    charge: Option<Charge>,
) -> Served {
    long_requests.stream(form, move |client| async move {
        let _charge = charge;

        // With this id a client can resume even if it disconnects before the first message.
        client.send_all(feed.cursor().map(|cursor| client.position(cursor))).await?;

        loop {
            // Messages stay in the mailbox until the client's queue and the budget have room.
            let room = client.room().await?;
            room.send(next_events(&mut feed, &client, options));

            // A stream that gets no message still sends its position from time to time. A client
            // that stays away for long then has to go back less far.
            if timeout(KEEP_ALIVE, feed.wait()).await == Ok(Err(Stopped)) {
                return Ok(());
            }
        }
    })
}

/// Takes the next gap or the next messages of a feed, and makes their events. There may be none.
fn next_events(feed: &mut MessageFeed, client: &EventSender, options: StreamOptions) -> Event {
    let before = feed.cursor().cloned();
    let mut events = Event::default();
    let long_write = if options.has_batches { BATCH_WRITE } else { LONG_WRITE };
    let portion = if BUDGET.used() < SHORT_WRITES_FROM { long_write } else { SHORT_WRITE };
    let missed = feed.take(portion, &mut |fed| add_events(&mut events, fed, options));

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

    if options.has_clock
        && let Some(opened) = feed.take_synced()
    {
        let data = json!({ "clock": opened.micros() });
        events = events.then(Event::default().event("synced").data(&data));
    }
    events
}
