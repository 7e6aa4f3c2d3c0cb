//! Publishes a list of payloads, and reports which of them may be sent again.

use hyper::{Method, StatusCode};
use serde_json::json;

use super::error::ClientError;
use super::servers::{ApiRequest, is_refused_for_now};
use super::store::Client;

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
        payloads: &[String],
    ) -> Result<(), Unpublished> {
        let method = &Method::POST;
        let body = json!({ "topic": topic, "payloads": payloads }).to_string();
        let request = ApiRequest { method, path, body: &body, header: None };
        let answer = self.servers.ask(request).await.map_err(|error| match error {
            // No server has carried out the request.
            ClientError::Unreachable { .. } => Unpublished::Rest { accepted: 0, error },
            error => Unpublished::Failed(error),
        })?;

        // A temporary refusal (503) has published nothing.
        let status = answer.status();
        let may_be_repeated = is_refused_for_now(method, &answer);
        let answer = self.read(answer).await.map_err(Unpublished::Failed)?;
        if status.is_success() {
            return Ok(());
        }
        if may_be_repeated {
            return Err(Unpublished::Rest { accepted: 0, error: answer.refused() });
        }

        // A peer that has published only the first payloads answers 504, with their number.
        let accepted = answer.body["accepted"].as_u64().and_then(|count| count.try_into().ok());
        if status == StatusCode::GATEWAY_TIMEOUT
            && let Some(accepted) = accepted
            && accepted < payloads.len()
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
