//! Publishes a list of payloads, and reports which of them may be sent again.

use hyper::{Method, StatusCode};
use serde_json::json;

use super::error::ClientError;
use super::servers::{ApiRequest, is_refused_for_now};
use super::store::Client;

/// Why not all payloads of a list were published.
pub(crate) enum Unpublished {
    /// The first `accepted` ones were published. The others were not, and a later request may succeed.
    Rest { accepted: usize, error: ClientError },
    /// The request was refused for good, or it is unknown what it has published.
    Failed(ClientError),
}

impl Client {
    /// Sends one `POST /gossip` with these payloads.
    pub(crate) async fn publish_all(
        &mut self,
        path: &str,
        topic: Option<&str>,
        payloads: &[String],
    ) -> Result<(), Unpublished> {
        let (method, body) = (&Method::POST, json!({ "topic": topic, "payloads": payloads }));
        let asked = ApiRequest { method, path, body: &body.to_string(), header: None };
        let answer = self.servers.ask(asked).await.map_err(|error| match error {
            ClientError::Unreachable { .. } => Unpublished::Rest { accepted: 0, error },
            error => Unpublished::Failed(error),
        })?;
        let (status, is_refused) = (answer.status(), is_refused_for_now(method, &answer));
        let answer = self.read(answer).await.map_err(Unpublished::Failed)?;
        let accepted = answer.body["accepted"].as_u64().and_then(|count| count.try_into().ok());
        match (status, accepted) {
            _ if status.is_success() => Ok(()),
            _ if is_refused => Err(Unpublished::Rest { accepted: 0, error: answer.refused() }),
            (StatusCode::GATEWAY_TIMEOUT, Some(accepted)) if accepted < payloads.len() => {
                Err(Unpublished::Rest { accepted, error: answer.refused() })
            }
            // A proxy's 502 or 504 does not show whether the peer had the request.
            _ if status.is_server_error() => {
                let (address, reason) = (self.address(), answer.refused().to_string());
                Err(Unpublished::Failed(ClientError::Unanswered { address, reason }))
            }
            _ => Err(Unpublished::Failed(answer.refused())),
        }
    }
}
