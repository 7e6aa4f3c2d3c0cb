//! Publishes a list of payloads, and reports which of them may be sent again.

use base64::prelude::{BASE64_STANDARD, Engine};
use hyper::{Method, StatusCode};
use serde_json::json;

use super::connection::read_body;
use super::error::ClientError;
use super::servers::{ApiRequest, is_refused_for_now};
use super::store::Client;

/// The payloads of one request, already in JSON. So a thread can prepare them while another one
/// sends the previous request.
#[derive(Default)]
pub(crate) struct Payloads {
    /// The items of a JSON list, each with a comma behind it.
    items: Vec<u8>,
    /// The length of each item in bytes, with its comma.
    lengths: Vec<usize>,
    is_base64: bool,
}

impl Payloads {
    pub(crate) fn of_texts<'a>(texts: impl Iterator<Item = &'a str>) -> Self {
        let mut payloads = Self::default();
        texts.for_each(|text| payloads.push(text));
        payloads
    }

    pub(crate) fn of_bytes<'a>(all: impl Iterator<Item = &'a [u8]>) -> Self {
        let mut payloads = Self { is_base64: true, ..Self::default() };
        all.for_each(|bytes| payloads.push(&BASE64_STANDARD.encode(bytes)));
        payloads
    }

    fn push(&mut self, item: &str) {
        let start = self.items.len();
        // Writing a string to memory cannot fail.
        let _ = serde_json::to_writer(&mut self.items, item);
        self.items.push(b',');
        self.lengths.push(self.items.len() - start);
    }

    pub(crate) fn count(&self) -> usize {
        self.lengths.len()
    }

    /// The bytes that they take in a request.
    pub(crate) fn bytes(&self) -> usize {
        self.items.len()
    }

    /// Appends `later`, unless that has another encoding. Returns whether it did.
    pub(crate) fn try_extend(&mut self, later: &Self) -> bool {
        if self.is_base64 != later.is_base64 {
            return false;
        }
        self.items.extend_from_slice(&later.items);
        self.lengths.extend_from_slice(&later.lengths);
        true
    }

    pub(crate) fn remove_first(&mut self, count: usize) {
        let bytes: usize = self.lengths.drain(..count).sum();
        self.items.drain(..bytes);
    }

    /// The body of their `POST /gossip`.
    fn body(&self, topic: Option<&str>) -> String {
        let items = str::from_utf8(&self.items).unwrap_or_default().trim_end_matches(',');
        let encoding = if self.is_base64 { r#""encoding":"base64","# } else { "" };
        let topic = json!(topic).to_string();
        ["{", encoding, r#""topic":"#, &topic, r#","payloads":["#, items, "]}"].concat()
    }
}

/// Why not all payloads of a list were published.
pub(crate) enum Unpublished {
    /// The first `accepted` ones were published. The others were not, and a later request may
    /// succeed.
    Rest { accepted: usize, error: ClientError },
    /// The request was refused for good, or it is unknown what it has published.
    Failed(ClientError),
}

impl Client {
    /// Sends one `POST /gossip` with these payloads. After a failure, `Unpublished::Rest` means
    /// that only the first `accepted` ones were published, so the caller may send the others again
    /// without duplicates. After `Unpublished::Failed` it must not: the refusal is final, or the
    /// outcome unknown.
    pub(crate) async fn publish_all(
        &mut self,
        path: &str,
        topic: Option<&str>,
        payloads: &Payloads,
    ) -> Result<(), Unpublished> {
        let method = &Method::POST;
        let body = payloads.body(topic);
        let request = ApiRequest { method, path, body: &body, header: None };
        let answer = self.servers.ask(request).await.map_err(|error| match error {
            // No server has carried out the request.
            ClientError::Unreachable { .. } => Unpublished::Rest { accepted: 0, error },
            error => Unpublished::Failed(error),
        })?;

        // The ids are not parsed. They are read only so that the connection can be used again.
        let status = answer.status();
        if status.is_success() {
            if read_body(answer.into_body()).await.is_err() {
                self.servers.drop_connection();
            }
            return Ok(());
        }

        // A temporary refusal (503) has published nothing.
        let may_be_repeated = is_refused_for_now(method, &answer);
        let answer = self.read(answer).await.map_err(Unpublished::Failed)?;
        if may_be_repeated {
            return Err(Unpublished::Rest { accepted: 0, error: answer.refused() });
        }

        // A peer that has published only the first payloads answers 504, with their number.
        let accepted = answer.body["accepted"].as_u64().and_then(|count| count.try_into().ok());
        if status == StatusCode::GATEWAY_TIMEOUT
            && let Some(accepted) = accepted
            && accepted < payloads.count()
        {
            return Err(Unpublished::Rest { accepted, error: answer.refused() });
        }

        // A proxy's 502 or 504 does not show whether the peer had the request.
        if status.is_server_error() {
            let reason = answer.refused().to_string();
            return Err(Unpublished::Failed(self.unanswered(reason, answer.code())));
        }
        Err(Unpublished::Failed(answer.refused()))
    }
}
