//! A stream of a peer's events that outlasts lost connections and restarts of the peer.

use std::time::Duration;

use serde_json::Value;
use tokio::time::sleep;

use super::failure::{Failure, failure_of};
use crate::client::{Client, ClientError, Event, Events};
use crate::os::has_stdout_lost_reader;
use crate::programs::warning::warn;

/// Pause before a request to a peer that is not running or not ready is repeated.
pub(crate) const RETRY: Duration = Duration::from_millis(100);
/// Interval at which a quiet stream checks that its output still has a reader.
const READER_CHECK: Duration = Duration::from_millis(200);

/// Runs a command that prints a stream, and ends it once stdout has lost its reader.
pub(super) async fn while_stdout_is_read(
    printing: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    // A quiet stream prints nothing, so no failed write would show that its reader has gone.
    let reader_gone = async {
        while !has_stdout_lost_reader() {
            sleep(READER_CHECK).await;
        }
    };
    tokio::select! {
        printed = printing => printed,
        () = reader_gone => Ok(()),
    }
}

/// The text in a field of an event. Empty if there is none.
pub(crate) fn text_of<'a>(event: &'a Value, field: &str) -> &'a str {
    event[field].as_str().unwrap_or_default()
}

/// Fails with an error that waiting will not end, which is one with a status 4xx.
pub(crate) fn fail_if_lasting(error: &ClientError) -> Result<(), Failure> {
    match error.status() {
        Some(400..500) => Err(failure_of(error)),
        _ => Ok(()),
    }
}

/// One event of a [`Feed`].
pub(crate) struct FeedEvent {
    /// Its type, such as `missed`. Empty for an ordinary event.
    pub kind: String,
    pub data: Value,
}

/// The events at one path of the HTTP API, over as many connections as that takes.
pub(crate) struct Feed {
    client: Client,
    path: String,
    /// The line on stderr each time that the stream is open.
    opened_text: String,
    /// The open stream, if there is one.
    events: Option<Events>,
    /// The position at which the next stream resumes.
    last_id: Option<String>,
}

impl Feed {
    pub(crate) fn new(client: Client, path: String, opened_text: String) -> Self {
        Self { client, path, opened_text, events: None, last_id: None }
    }

    /// Opens the first stream without a line on stderr, and without a wait for the peer.
    pub(crate) async fn open_now(&mut self) -> Result<(), ClientError> {
        self.events = Some(self.client.follow(&self.path, None).await?);
        Ok(())
    }

    /// Reports on stderr that the stream is open.
    pub(crate) fn report_open(&self) {
        warn("peer", &self.opened_text);
    }

    /// Ends the stream. The next one does not resume it.
    pub(crate) fn begin_anew(&mut self) {
        self.events = None;
        self.last_id = None;
    }

    /// Waits for the next event with JSON data. If the stream ends, a new one resumes it.
    pub(crate) async fn next(&mut self) -> Result<FeedEvent, Failure> {
        loop {
            let event = self.next_unparsed().await?;
            if let Ok(data) = serde_json::from_str(&event.data) {
                return Ok(FeedEvent { kind: event.kind, data });
            }
        }
    }

    /// As [`Feed::next`], but returns each event as it has arrived.
    pub(crate) async fn next_unparsed(&mut self) -> Result<Event, Failure> {
        loop {
            let Some(events) = &mut self.events else {
                self.events = Some(self.connect().await?);
                continue;
            };

            if let Ok(Some(event)) = events.next().await {
                return Ok(event);
            }

            self.last_id = Some(events.resume_id());
            self.events = None;
            sleep(RETRY).await;
        }
    }

    /// Opens the stream. It waits for a peer that is not running or not ready, and warns of that
    /// once.
    async fn connect(&mut self) -> Result<Events, Failure> {
        let mut has_warned = false;
        loop {
            let error = match self.client.follow(&self.path, self.last_id.as_deref()).await {
                Ok(events) => {
                    self.report_open();
                    return Ok(events);
                }
                Err(error) => error,
            };
            fail_if_lasting(&error)?;

            if !has_warned {
                has_warned = true;
                warn("peer", &format!("waiting for the peer: {}", failure_of(&error).text));
            }
            sleep(RETRY).await;
        }
    }
}
