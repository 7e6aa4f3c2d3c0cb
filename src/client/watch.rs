//! Follows the changes of keys, and resumes after a lost connection.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_core::Stream;
use serde_json::Value;
use tokio::task::JoinSet;

use super::error::ClientError;
use super::events::{Event, Events};
use super::store::{Client, METADATA, encoded, take_list};

/// A change to a key.
///
/// Requires the `client` feature.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    /// The key.
    pub key: String,
    /// The key's current values, in the order of `Found::siblings`. Empty if it was deleted.
    pub values: Vec<Value>,
    metadata: Value,
}

/// A [`Stream`] of changes to keys.
///
/// The stream reports missed changes, for example after a failover to another replica, even if you
/// cancel calls to `next`. If several keys must be consistent with each other, use
/// [`Watch::next_step`].
///
/// Requires the `client` feature.
#[derive(Debug)]
pub struct Watch {
    client: Client,
    path: String,
    /// `None` once the replica is lost.
    events: Option<Events>,
    last: Position,
    /// The changes of a step whose last change has not arrived.
    unfinished: Vec<Change>,
    /// The changes of a whole step that were not returned yet.
    rest: VecDeque<Change>,
    /// The reconnect in progress. It runs as a separate task, so that it survives a cancelled
    /// [`Watch::next`].
    resuming: JoinSet<Result<Resumed, ClientError>>,
}

/// The place from which a lost stream is resumed.
#[derive(Clone, Debug)]
struct Position {
    /// The index of the followed replica.
    replica: usize,
    /// The id at which its stream was lost.
    id: String,
}

/// A stream that continues a lost one.
#[derive(Debug)]
struct Resumed {
    client: Client,
    events: Events,
    /// Whether the new stream resumes after the last event received. If not, it starts from now.
    is_continuous: bool,
}

impl Client {
    /// Watches all keys with this prefix for changes.
    ///
    /// # Errors
    ///
    /// Fails if no replica responds in time, or a replica rejects the request.
    pub async fn watch(&self, prefix: &str) -> Result<Watch, ClientError> {
        let mut client = self.clone();
        let path = format!("/kvs?watch=true&prefix={}", encoded(prefix));
        let events = Some(client.follow(&path, None).await?);
        let last = Position { replica: client.servers.current, id: String::new() };
        Ok(Watch {
            client,
            path,
            events,
            last,
            unfinished: Vec::new(),
            rest: VecDeque::new(),
            resuming: JoinSet::new(),
        })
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
    /// Fails if no replica can be watched any more. A later call tries again.
    pub async fn next(&mut self) -> Result<Option<Change>, ClientError> {
        poll_fn(|cx| self.poll_change(cx)).await
    }

    /// Waits for the next step: a set of changes that includes either all keys of a batch or none.
    /// Apply them together. Returns `None` if changes were missed. Cancel safe, like
    /// [`Watch::next`].
    ///
    /// # Errors
    ///
    /// Same as [`Watch::next`].
    pub async fn next_step(&mut self) -> Result<Option<Vec<Change>>, ClientError> {
        let first = self.next().await?;
        Ok(first.map(|first| [first].into_iter().chain(self.rest.drain(..)).collect()))
    }

    /// The polled form of [`Watch::next`]. Returns the next change of a key, or `None` if changes
    /// may have been missed, so that the caller reads its keys again. A lost stream is reopened on
    /// the way.
    fn poll_change(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Change>, ClientError>> {
        loop {
            if let Some(change) = self.rest.pop_front() {
                return Poll::Ready(Ok(Some(change)));
            }

            // Without `events` the stream is lost. Only the same replica can continue it from its
            // last event.
            let Some(events) = &mut self.events else {
                let is_continuous = ready!(self.poll_resume(cx))?;
                if is_continuous {
                    continue;
                }
                self.unfinished.clear();
                return Poll::Ready(Ok(None));
            };

            // If the stream has failed or ended, the next pass of the loop resumes it.
            let Ok(Some(event)) = ready!(events.poll_event(cx)) else {
                self.last.id = events.resume_id();
                self.events = None;
                continue;
            };

            // The server sends `missed` in place of changes that it cannot deliver.
            let Event { kind, data, .. } = event;
            if kind == "missed" {
                self.unfinished.clear();
                return Poll::Ready(Ok(None));
            }

            // An event without JSON data, such as one that only has an id, is skipped.
            let Ok(data) = serde_json::from_str::<Value>(&data) else { continue };
            let ends_step = data["more"] != true;
            self.unfinished.push(change_of(data));
            if ends_step {
                self.rest.extend(self.unfinished.drain(..));
            }
        }
    }

    /// Connects again. Returns false if changes may have been missed.
    fn poll_resume(&mut self, cx: &mut Context<'_>) -> Poll<Result<bool, ClientError>> {
        if self.resuming.is_empty() {
            self.resuming.spawn(resume(self.client.clone(), self.path.clone(), self.last.clone()));
        }

        let Some(Ok(resumed)) = ready!(self.resuming.poll_join_next(cx)) else {
            return Poll::Ready(Err(ClientError::Nonsense("the runtime has stopped".to_owned())));
        };
        let Resumed { client, events, is_continuous } = resumed?;

        self.last.replica = client.servers.current;
        self.client = client;
        self.events = Some(events);
        Poll::Ready(Ok(is_continuous))
    }
}

/// Yields the results of [`Watch::next`], and never ends.
impl Stream for Watch {
    type Item = Result<Option<Change>, ClientError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll_change(cx).map(Some)
    }
}

/// Reopens the stream after event `last` if the same replica answers. Otherwise the new stream
/// starts from now.
async fn resume(mut client: Client, path: String, last: Position) -> Result<Resumed, ClientError> {
    let events = client.follow(&path, Some(&last.id)).await?;
    if client.servers.current == last.replica {
        return Ok(Resumed { client, events, is_continuous: true });
    }

    // The client has failed over. Follow again without the id, because a different replica does not
    // recognise it and would replay its whole buffer.
    drop(events);
    let events = client.follow(&path, None).await?;
    Ok(Resumed { client, events, is_continuous: false })
}

/// Converts the data of an event into a change.
fn change_of(mut data: Value) -> Change {
    let mut take = |name: &str| data.get_mut(name).map(Value::take).unwrap_or_default();
    let metadata = take(METADATA);
    let value = take("value");
    let key = take("key").as_str().unwrap_or_default().to_owned();

    // `siblings` lists all values if there are several. The value of a deleted key is null.
    let mut values = take_list(&mut data, "siblings");
    if values.is_empty() && !value.is_null() {
        values.push(value);
    }
    Change { key, values, metadata }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// Answers the next request with these events, and closes the connection. The request has to
    /// resume after the id `last`.
    async fn answer(listener: &TcpListener, last: Option<&str>, events: &str) {
        let ((mut stream, _), mut head) = (listener.accept().await.unwrap(), [0; 1_024]);
        assert!(stream.read(&mut head).await.unwrap() > 0);
        let head = String::from_utf8_lossy(&head);
        assert_eq!(head.lines().find_map(|it| it.strip_prefix("last-event-id: ")), last);
        stream.write_all(format!("HTTP/1.1 200 OK\r\n\r\n{events}").as_bytes()).await.unwrap();
    }

    #[tokio::test]
    async fn watch_stream_yields_changes_and_reports_missed_ones() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = Client::new([listener.local_addr().unwrap().to_string()]);
        let answer = |last, events| answer(&listener, last, events);
        // The server closes each connection, so the second change arrives after a resumption.
        let serve = async {
            answer(None, "").await;
            answer(Some("0"), "id: 1\ndata: {\"key\": \"a\"}\n\n").await;
            answer(Some("1"), "event: missed\n\nid: 2\ndata: {\"key\": \"b\"}\n\n").await;
        };
        let follow = async {
            let (mut changes, mut keys) = (client.watch("").await.unwrap(), Vec::new());
            while keys.len() < 3 {
                let change = poll_fn(|cx| Pin::new(&mut changes).poll_next(cx)).await;
                keys.push(change.unwrap().unwrap().map(|change| change.key));
            }
            keys
        };
        let ((), keys) = tokio::join!(serve, follow);
        assert_eq!(keys, [Some("a".to_owned()), None, Some("b".to_owned())]);
    }

    #[tokio::test]
    async fn a_step_is_continued_after_a_lost_connection_and_dropped_at_a_gap() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = Client::new([listener.local_addr().unwrap().to_string()]);
        let event = |id, key, more| format!("id: {id}\ndata: {{\"key\": \"{key}\"{more}}}\n\n");
        let more = ", \"more\": true";
        let serve = async {
            answer(&listener, None, &event(1, "a", more)).await;
            let gap = "event: missed\n\n".to_owned();
            let events = [event(2, "b", ""), event(3, "c", more), gap, event(9, "d", "")];
            answer(&listener, Some("1"), &events.concat()).await;
        };
        let follow = async {
            let mut watch = client.watch("").await.unwrap();
            let mut steps: Vec<String> = Vec::new();
            while steps.len() < 3 {
                let step = watch.next_step().await.unwrap().unwrap_or_default();
                steps.push(step.into_iter().map(|change| change.key).collect());
            }
            steps
        };
        let ((), steps) = tokio::join!(serve, follow);
        assert_eq!(steps, ["ab", "", "d"]);
    }
}
