//! The JSON of gossip messages in lists and streams. Its fields are in alphabetical order.

use base64::prelude::{BASE64_STANDARD, Engine};

use crate::http::answer::sse::Event;
use crate::http::answer::text::Text;
use crate::http::json;
use crate::http::views::SelectedMessages;
use crate::node::callers::message_feed::FedMessages;
use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;
use crate::proto::machine::delivery::Incomplete;
use crate::proto::message::id::MessageId;
use crate::proto::message::topic::split_topic;

/// Approximate bytes that a message takes beside its payload and topic: in the event of a batch, and
/// as an event of its own.
const ITEM_BYTES: usize = 96;
const EVENT_BYTES: usize = 320;

/// The choices of a stream's client.
#[derive(Clone, Copy)]
pub(super) struct StreamOptions {
    /// Whether each event has its time of publication by this peer's clock.
    pub has_clock: bool,
    /// Whether consecutive messages of a batch share one event.
    pub has_batches: bool,
}

/// The fields that the messages of a batch have in common. They are formatted only once.
struct CommonFields {
    /// The time of publication by this peer's clock, if the client has requested it.
    clock: Option<Time>,
    is_incomplete: bool,
    /// Those that follow the payload, each with a comma in front.
    later: String,
}

impl CommonFields {
    /// `published` is by the origin's clock. Only a stream shows it.
    fn new(
        origin: Addr,
        published: Option<Time>,
        received: Time,
        incomplete: Option<Incomplete>,
    ) -> Self {
        let time = |time: Time| serde_json::Value::from(json::rfc3339(time.micros()));
        let mut later = format!(",\"origin\":{}", serde_json::json!(origin));
        if let Some(published) = published {
            later += &format!(",\"published\":{}", time(published));
        }

        // "turn" means that an earlier message is missing, or that a later one was delivered first.
        // "old" means the same for a message that was published before this peer's start.
        later += match incomplete {
            None => "",
            Some(Incomplete::Writes) => ",\"reason\":\"writes\"",
            Some(Incomplete::OutOfTurn) => ",\"reason\":\"turn\"",
            Some(Incomplete::Old) => ",\"reason\":\"old\"",
        };
        later += &format!(",\"received\":{}", time(received));
        Self { clock: None, is_incomplete: incomplete.is_some(), later }
    }

    fn write_clock(&self, text: &mut Text) {
        if let Some(time) = self.clock {
            text.name("clock").json(&time.micros());
        }
    }

    fn write_flag(&self, text: &mut Text) {
        if self.is_incomplete {
            text.name("incomplete").push("true");
        }
    }
}

/// The fields that each message has of its own.
struct ShownMessage<'a> {
    id: MessageId,
    topic: Option<&'a str>,
    payload: &'a [u8],
    is_cut: bool,
}

impl<'a> ShownMessage<'a> {
    /// `whole_payload` has the topic in front.
    fn new(id: MessageId, whole_payload: &'a [u8]) -> Self {
        let (topic, payload) = split_topic(whole_payload);
        Self { id, topic, payload, is_cut: false }
    }

    /// Appends it as an object, with the `common` fields unless its event has those. A payload that
    /// is not UTF-8 is also given in Base64, because the field `message` replaces the invalid bytes.
    fn write(&self, text: &mut Text, common: Option<&CommonFields>) {
        let payload = str::from_utf8(self.payload);
        text.push("{");
        if payload.is_err() {
            text.name("base64").string(&BASE64_STANDARD.encode(self.payload));
        }
        if let Some(common) = common {
            common.write_clock(text);
        }
        if self.is_cut {
            text.name("cut").push("true");
        }

        text.name("id").hex(&self.id.0);
        if let Some(common) = common {
            common.write_flag(text);
        }

        let payload = payload.map_or_else(|_| String::from_utf8_lossy(self.payload), Into::into);
        text.push(",\"message\":").string(&payload);
        if let Some(common) = common {
            text.push(&common.later);
        }
        if let Some(topic) = self.topic {
            text.push(",\"topic\":").string(topic);
        }
        text.push("}");
    }
}

/// Adds the events for consecutive messages of a stream: one for each, or one `batch` for all.
pub(super) fn add_events(events: &mut Event, fed: &mut FedMessages<'_>, options: StreamOptions) {
    let run = fed.run;
    let common = CommonFields {
        clock: options.has_clock.then(|| run.published_by_age()),
        ..CommonFields::new(run.origin(), Some(run.published()), fed.received, fed.incomplete)
    };
    let messages = run.messages();
    let shown = |index| ShownMessage::new(run.id(index), messages.get(index));

    let indices = fed.indices.clone();
    let payloads = messages.place_of(indices.start).start..messages.place_of(indices.end - 1).end;
    let fields = if options.has_batches { ITEM_BYTES } else { EVENT_BYTES };
    events.reserve(payloads.len() + indices.len() * fields + EVENT_BYTES);

    if !options.has_batches {
        for index in indices {
            let cursor = fed.cursor_after(index);
            events.add_with(None, cursor, |text| shown(index).write(text, Some(&common)));
        }
        return;
    }

    events.add_with(Some("batch"), fed.cursor_after(indices.end - 1), |text| {
        text.push("{");
        common.write_clock(text);
        common.write_flag(text);
        text.name("messages").push("[");
        for index in indices {
            shown(index).write(text.item(), None);
        }
        text.push("]").push(&common.later).push("}");
    });
}

/// Appends the selected messages of a batch as items of a list, each with at most `cut` characters.
pub(super) fn write_items(text: &mut Text, selected: &SelectedMessages, cut: Option<usize>) {
    let SelectedMessages { gossip, ids, indices, received, incomplete, is_cut } = selected;
    let common = CommonFields::new(gossip.origin, None, *received, *incomplete);

    for (nth, index) in indices.iter().enumerate() {
        let whole = gossip.messages().get(usize::from(*index));
        let message = ShownMessage::new(ids.id(gossip.number + u64::from(*index), whole), whole);
        let beginning = cut.and_then(|characters| beginning_of(message.payload, characters));
        let payload = beginning.as_ref().map_or(message.payload, String::as_bytes);

        let is_cut = *is_cut || beginning.is_some();
        let text = if nth == 0 { &mut *text } else { text.push(",") };
        ShownMessage { payload, is_cut, ..message }.write(text, Some(&common));
    }
}

/// The first characters of a payload. None if it has no more than those.
pub(super) fn beginning_of(payload: &[u8], characters: usize) -> Option<String> {
    let text = String::from_utf8_lossy(payload);
    let (end, _) = text.char_indices().nth(characters)?;
    Some(text[..end].to_owned())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::http::views::MessageView;

    #[test]
    fn a_message_has_the_bytes_of_its_json_value() {
        let long_line = format!("{}\n", "x".repeat(300));
        for payload in [&b"line\n\xff"[..], b"plain", "é\\".as_bytes(), long_line.as_bytes()] {
            let message = MessageView {
                id: MessageId([7; 32]),
                topic: Some("a\"{".into()),
                payload: Bytes::copy_from_slice(payload),
                origin: ([127, 0, 0, 1], 6000).into(),
                received: Time::from_micros(2),
            };
            let written = |incomplete, published| {
                let common =
                    CommonFields::new(message.origin, published, message.received, incomplete);
                let topic = message.topic.as_deref();
                let mut text = Text::default();
                ShownMessage { id: message.id, topic, payload, is_cut: false }
                    .write(&mut text, Some(&common));
                String::from_utf8(text.finish().flatten().collect()).unwrap()
            };

            let mut value = json::message(&message);
            assert_eq!(value["base64"].as_str(), payload.ends_with(b"\xff").then_some("bGluZQr/"));
            assert_eq!(written(None, None), value.to_string());
            value["incomplete"] = true.into();
            value["reason"] = "turn".into();
            value["published"] = "1970-01-01T00:00:00.000001Z".into();
            let published = Some(Time::from_micros(1));
            assert_eq!(written(Some(Incomplete::OutOfTurn), published), value.to_string());
        }
    }
}
