//! `/gossip`: publishes a message, lists those that the peer holds, and streams new ones.

use std::sync::Arc;

use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::middleware::from_fn;
use axum::response::sse::Event;
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use super::answer::{
    ApiError, Served, as_documented, bad, body_of, flag_of, json_of, ok, parameters_of,
};
use super::event_stream::{Followers, SLOW, last_id_of, missed_event_of};
use super::routing::{get, post};
use crate::json;
use crate::node::PeerHandle;
use crate::node::message_feed::{Batch, Cursor, MessageFeed, Start};
use crate::proto::base::time::Time;
use crate::proto::gossip::list::HeldMessage;
use crate::proto::machine::commands::TopicError;
use crate::proto::message::topic::MAX_TOPIC;
use crate::proto::peer::PeerMachine;
use crate::views::{self, MessageView};

pub fn routes(followers: Followers) -> Router<PeerHandle> {
    let messages = move |peer, uri, headers| messages(peer, followers, uri, headers);
    Router::new()
        .route("/gossip", get(messages).merge(post(publish)))
        .route_layer(from_fn(as_documented))
}

async fn messages(
    State(peer): State<PeerHandle>,
    followers: Followers,
    uri: Uri,
    headers: HeaderMap,
) -> Served {
    let mut parameters = parameters_of(&uri)?;
    let (is_watch, has_old) =
        (flag_of(&mut parameters, "watch")?, flag_of(&mut parameters, "old")?);
    let may_repeat = flag_of(&mut parameters, "repeats")?;
    let topic = parameters.remove("topic");
    if topic.as_ref().is_some_and(|topic| !(1..=MAX_TOPIC).contains(&topic.len())) {
        return Err(bad(TopicError::Length.to_string()));
    }
    let most = match parameters.remove("last") {
        None => usize::MAX,
        Some(_) if is_watch => return Err(bad("last does not go with watch=true; old=true does")),
        Some(last) => last.parse().map_err(|_| bad("last is a number of messages"))?,
    };
    if is_watch {
        let start = match last_id_of(&headers) {
            Some(id) => {
                let cursor = id.parse::<Cursor>().ok();
                Start::After(if may_repeat { cursor.map(Cursor::with_repeats) } else { cursor })
            }
            None if has_old => Start::Oldest,
            None => Start::Now,
        };
        return watch(&followers, MessageFeed::open(peer, start, topic.map(Arc::from)).await?);
    }
    let copied = if topic.is_some() { usize::MAX } else { most };
    let mut messages = peer.look(move |machine| views::marked_messages(machine, copied)).await?;
    messages.retain(|(message, _)| topic.is_none() || message.topic == topic);
    let newest = messages.iter().skip(messages.len().saturating_sub(most));
    let newest =
        newest.map(|(message, is_incomplete)| json::marked(json::message(message), *is_incomplete));
    Ok(ok(&json!({ "messages": newest.collect::<Value>() })))
}

fn watch(followers: &Followers, mut feed: MessageFeed) -> Served {
    let copy = |machine: &PeerMachine, message: HeldMessage<'_>, is_incomplete| {
        (MessageView::of(machine, message), message.published(), is_incomplete)
    };
    followers.stream(|client| async move {
        let position = |cursor: &Cursor| Event::default().id(cursor.to_string());
        // With this id a client can resume even if it disconnects before the first message.
        if let Some(event) = feed.cursor().map(position) {
            client.send_timeout(Ok(event), SLOW).await?;
        }
        while let Ok(Batch { missed, messages }) = feed.next(copy).await {
            let missed = missed_event_of(missed);
            let after_gap = feed.cursor().filter(|_| missed.is_some() && messages.is_empty());
            let after_gap = after_gap.map(position);
            let messages =
                messages.into_iter().map(|(cursor, (message, published, is_incomplete))| {
                    position(&cursor)
                        .data(json::marked(whole(&message, published), is_incomplete).to_string())
                });
            for event in missed.into_iter().chain(after_gap).chain(messages) {
                client.send_timeout(Ok(event), SLOW).await?;
            }
        }
        Ok(())
    })
}

/// Formats a message for the stream. A payload that is no text is also given in Base64.
fn whole(message: &MessageView, published: Time) -> Value {
    let mut shown = json::message(message);
    shown["published"] = json::rfc3339(published.micros()).into();
    if str::from_utf8(&message.payload).is_err() {
        shown["base64"] = BASE64_STANDARD.encode(&message.payload).into();
    }
    shown
}

async fn publish(State(peer): State<PeerHandle>, body: Bytes) -> Served {
    let body = body_of(&body, &["payload", "topic"])?;
    let Some(payload) = body.get("payload").and_then(Value::as_str) else {
        return Err(bad("payload has to be a text"));
    };
    let published = match body.get("topic") {
        None | Some(Value::Null) => {
            peer.publisher().publish(payload.to_owned()).await.map_err(TopicError::from)
        }
        Some(topic) => {
            let topic = topic.as_str().ok_or_else(|| bad("topic has to be a text"))?;
            peer.publisher().publish_to(topic, payload).await
        }
    };
    match published {
        Ok(id) => Ok(json_of(StatusCode::ACCEPTED, &json!({ "id": id.to_string() }))),
        Err(error @ TopicError::Length) => Err(bad(error.to_string())),
        Err(error) => Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, error.to_string())),
    }
}
