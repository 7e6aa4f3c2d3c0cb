//! Follows the changes of keys, and resumes after a lost connection.

use serde_json::Value;
use tokio::task::JoinSet;

use super::error::ClientError;
use super::events::{Event, Events};
use super::store::{Client, METADATA, encoded, taken};

/// A change of a key.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    /// The key.
    pub key: String,
    /// The key's current values, in the order of `Found::siblings`. Empty if it was deleted.
    pub values: Vec<Value>,
    metadata: Value,
}

/// A stream of the changes of keys.
///
/// The stream reports missed changes, for example after a failover to another replica. This holds
/// even if the caller cancels calls to `next`.
#[derive(Debug)]
pub struct Watch {
    client: Client,
    path: String,
    /// `None` once the replica is lost.
    events: Option<Events>,
    /// The index of the followed replica, and the id of its last event.
    last: (usize, String),
    /// The reconnect in progress. It runs as a separate task, so that it survives a cancelled
    /// [`Watch::next`].
    resuming: JoinSet<Result<Resumed, ClientError>>,
}

/// A stream that continues a lost one.
#[derive(Debug)]
struct Resumed {
    client: Client,
    events: Events,
    /// Whether the new stream resumes right after the last event received.
    is_whole: bool,
}

impl Client {
    /// Follows the changes of all keys with this prefix.
    ///
    /// # Errors
    ///
    /// If no replica answers in time, or one refuses.
    pub async fn watch(&self, prefix: &str) -> Result<Watch, ClientError> {
        let mut client = self.clone();
        let path = format!("/kvs?watch=true&prefix={}", encoded(prefix));
        let events = Some(client.follow(&path, None).await?);
        let last = (client.servers.current, String::new());
        Ok(Watch { client, path, events, last, resuming: JoinSet::new() })
    }

    /// Marks a change as seen. Later reads by this client return that change or something newer,
    /// and its writes replace it.
    pub fn saw(&mut self, change: &Change) {
        self.learn(&change.metadata);
    }
}

impl Watch {
    /// Waits for the next change. Returns `None` if changes were missed, because this client was
    /// too slow or lost its replica. In that case, reread the keys you need and call `next` again.
    ///
    /// Cancel safe: dropping the future loses no change and does not reset the replica's timeout.
    ///
    /// # Errors
    ///
    /// If no replica can be followed any more. A later call tries again.
    pub async fn next(&mut self) -> Result<Option<Change>, ClientError> {
        loop {
            let Some(events) = &mut self.events else {
                if self.resume().await? {
                    continue;
                }
                return Ok(None);
            };
            let Ok(Some(event)) = events.next().await else {
                self.events = None;
                continue;
            };
            let Event { id, kind, data } = event;
            if !id.is_empty() {
                self.last.1 = id;
            }
            if kind == "missed" {
                return Ok(None);
            }
            if let Ok(data) = serde_json::from_str::<Value>(&data) {
                return Ok(Some(change_of(data)));
            }
        }
    }

    /// Connects again. Returns false if changes may have been missed.
    async fn resume(&mut self) -> Result<bool, ClientError> {
        if self.resuming.is_empty() {
            self.resuming.spawn(resumed(self.client.clone(), self.path.clone(), self.last.clone()));
        }
        let stopped = || ClientError::Nonsense("the runtime has stopped".to_owned());
        let resumed = self.resuming.join_next().await.and_then(Result::ok).ok_or_else(stopped)?;
        let Resumed { client, events, is_whole } = resumed?;
        if !is_whole {
            self.last = (client.servers.current, String::new());
        }
        (self.client, self.events) = (client, Some(events));
        Ok(is_whole)
    }
}

/// Reopens the stream after event `last` if the same replica answers. Otherwise the new stream
/// starts from now.
async fn resumed(
    mut client: Client,
    path: String,
    (replica, last): (usize, String),
) -> Result<Resumed, ClientError> {
    if !last.is_empty() {
        let events = client.follow(&path, Some(&last)).await?;
        if client.servers.current == replica {
            return Ok(Resumed { client, events, is_whole: true });
        }
    }
    // Omit the id. A different replica would not recognise it and would replay its whole buffer.
    let events = client.follow(&path, None).await?;
    Ok(Resumed { client, events, is_whole: false })
}

fn change_of(mut data: Value) -> Change {
    let mut take = |name: &str| data.get_mut(name).map(Value::take).unwrap_or_default();
    let (metadata, value) = (take(METADATA), take("value"));
    let key = take("key").as_str().unwrap_or_default().to_owned();
    let mut values = taken(&mut data, "siblings");
    if values.is_empty() && !value.is_null() {
        values.push(value);
    }
    Change { key, values, metadata }
}
