//! A stream of a peer's events that outlasts lost connections and restarts of the peer.

use std::time::Duration;

use serde_json::Value;
use tokio::time::sleep;

use super::exit_reason::{ExitReason, warn};
use crate::client::{Client, ClientError, Events};
use crate::console::Failure;
use crate::console::fleet::failure_of;

/// Pause before a request to a peer that is not running or not ready is repeated.
pub(super) const RETRY: Duration = Duration::from_millis(100);

pub(super) fn text_of<'a>(event: &'a Value, field: &str) -> &'a str {
    event[field].as_str().unwrap_or_default()
}

/// Passes on an error that waiting will not end.
pub(super) fn fail_if_lasting(error: &ClientError) -> Result<(), ExitReason> {
    match error.status() {
        Some(400..500) => Err(ExitReason::of_failure(failure_of(error))),
        _ => Ok(()),
    }
}

pub(super) struct Feed {
    client: Client,
    path: String,
    /// The line on stderr each time that the stream is open.
    notice: String,
    events: Option<Events>,
    last_id: Option<String>,
}

impl Feed {
    pub fn new(client: Client, path: String, notice: String) -> Self {
        Self { client, path, notice, events: None, last_id: None }
    }

    /// Ends the stream. The next one does not resume it.
    pub fn begin_anew(&mut self) {
        (self.events, self.last_id) = (None, None);
    }

    /// Waits for the next event with data. Returns its type and its data.
    pub async fn next(&mut self) -> Result<(String, Value), ExitReason> {
        loop {
            let Some(events) = &mut self.events else {
                self.events = Some(self.connect().await?);
                continue;
            };
            let Ok(Some(event)) = events.next().await else {
                self.last_id = Some(events.resume_id());
                self.events = None;
                sleep(RETRY).await;
                continue;
            };
            if let Ok(data) = serde_json::from_str(&event.data) {
                return Ok((event.kind, data));
            }
        }
    }

    async fn connect(&mut self) -> Result<Events, ExitReason> {
        let mut has_warned = false;
        loop {
            let error = match self.client.follow(&self.path, self.last_id.as_deref()).await {
                Ok(events) => {
                    warn("peer", &self.notice);
                    return Ok(events);
                }
                Err(error) => error,
            };
            fail_if_lasting(&error)?;
            if !std::mem::replace(&mut has_warned, true) {
                warn("peer", &format!("waiting for the peer: {}", Failure::from(&error).text));
            }
            sleep(RETRY).await;
        }
    }
}
