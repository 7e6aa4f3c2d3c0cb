//! `POST /gossip`: publishes a message, or a list of them.

use std::time::Duration;

use axum::body::Bytes;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use crate::http::answer::text::Text;
use crate::http::answer::{
    ApiError, Served, bad, json_of, ordered_as_asked, parameters_of, reserve, text_of,
};
use crate::http::code::Code;
use crate::http::guards::request_body::body_of;
use crate::http::json;
use crate::node::{Accepted, PeerHandle, whole_payload};
use crate::proto::machine::commands::PublishError;

/// Maximum number of payloads in one request.
const MAX_PAYLOADS: usize = 10_000;
/// Bytes that each payload of a list takes beside its text and its topic, mostly for its id.
const PAYLOAD_BYTES: usize = 256;
/// Time for which a publisher waits in line for its next payload. Clients commonly wait longer, so
/// they learn that the payload was not published.
const ROOM_WAIT: Duration = Duration::from_secs(5);

/// The fields of a request that hold for all its payloads.
#[derive(Clone, Copy)]
struct Form<'a> {
    /// Empty if the messages have no topic.
    topic: &'a str,
    is_base64: bool,
}

impl<'a> Form<'a> {
    fn of(body: &'a Value) -> Result<Self, ApiError> {
        let topic = match json::optional(body, "topic") {
            None => "",
            Some(topic) => topic.as_str().ok_or_else(|| bad("topic must be a string"))?,
        };
        let is_base64 = match json::optional(body, "encoding").map(Value::as_str) {
            None | Some(Some("text")) => false,
            Some(Some("base64")) => true,
            Some(_) => return Err(bad("encoding is \"text\" or \"base64\"")),
        };

        // An error of the topic is none of a single payload.
        whole_payload(topic, &[])?;
        Ok(Self { topic, is_base64 })
    }

    /// Decodes a payload, and puts the topic in front of it.
    fn whole_payload_of(self, text: &str) -> Result<Bytes, String> {
        let whole = if self.is_base64 {
            let decoded = BASE64_STANDARD.decode(text);
            whole_payload(self.topic, &decoded.map_err(|error| format!("not Base64: {error}"))?)
        } else {
            whole_payload(self.topic, text.as_bytes())
        };
        whole.map_err(|error| error.to_string())
    }
}

/// Answers `POST /gossip`: publishes the string in the field `payload`, or each one of the list
/// `payloads`, with an optional `topic` and `encoding`. The 202 has the id of each message.
pub(super) async fn publish(State(peer): State<PeerHandle>, uri: Uri, body: Bytes) -> Served {
    let peer = ordered_as_asked(&peer, &mut parameters_of(&uri)?)?;
    let body = body_of(&body, &["encoding", "payload", "payloads", "topic"])?;
    let form = Form::of(&body)?;

    // Generated clients send an empty text or list for a field that is unset. But an empty text is
    // also a message, and an empty list publishes none. So each counts as unset only beside the
    // other field.
    let payload = match (&body["payload"], &body["payloads"]) {
        (Value::String(payload), payloads) if json::is_unset(payloads) => payload,
        (payload, payloads) if json::is_unset(payload) && !payloads.is_null() => {
            return publish_all(&peer, form, payloads).await;
        }
        (_, payloads) if !json::is_unset(payloads) => {
            return Err(bad("give either payload or payloads"));
        }
        _ => return Err(bad("payload must be a string")),
    };

    let payload = form.whole_payload_of(payload).map_err(bad)?;
    let id = peer.publish_list(vec![payload], Some(ROOM_WAIT)).await.into_only_id()?;
    Ok(json_of(StatusCode::ACCEPTED, &json!({ "id": id.to_string() })))
}

impl From<PublishError> for ApiError {
    fn from(error: PublishError) -> Self {
        let code = match error {
            PublishError::TopicLength | PublishError::TooLong(_) => Code::InvalidRequest,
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
async fn publish_all(peer: &PeerHandle, form: Form<'_>, payloads: &Value) -> Served {
    let texts = payloads.as_array().ok_or_else(|| bad("payloads must be a list of strings"))?;
    if texts.len() > MAX_PAYLOADS {
        return Err(bad(format!(
            "too many payloads: {}, at most {MAX_PAYLOADS} in one request",
            texts.len()
        )));
    }

    // Each payload gets a copy of the topic and an id, which the charge of the body does not cover.
    let _copies = reserve(texts.len() * (form.topic.len() + PAYLOAD_BYTES)).await?;
    let payloads = texts.iter().enumerate().map(|(index, item)| {
        let text =
            item.as_str().ok_or_else(|| bad(format!("payloads[{index}] must be a string")))?;
        form.whole_payload_of(text).map_err(|error| bad(format!("payloads[{index}]: {error}")))
    });
    let payloads = payloads.collect::<Result<Vec<_>, _>>()?;

    let Accepted { ids, rest } = peer.publish_list(payloads, Some(ROOM_WAIT)).await;
    let accepted = ids.len();
    let Err(error) = rest else {
        let mut answer = Text::default();
        answer.push("{").name("accepted").json(&accepted).name("ids").push("[");
        for id in &ids {
            answer.item().hex(&id.0);
        }
        answer.push("]}");
        return Ok(text_of(StatusCode::ACCEPTED, answer));
    };

    // A 503 means that nothing has changed, so it fits only if no payload was accepted.
    let failure = if accepted == 0 {
        ApiError::from(error)
    } else {
        let what =
            format!("only the first {accepted} of {} payloads were accepted: {error}", texts.len());
        ApiError::new(Code::PartlyPublished, what)
    };
    let ids: Value = ids.iter().map(ToString::to_string).collect();
    Err(failure.with("accepted", accepted).with("ids", ids))
}
