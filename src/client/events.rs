//! Reads server-sent events from the body of an answer.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_core::Stream;
use hyper::body::Incoming;
use tokio::time::{Sleep, sleep};

use super::connection::poll_bytes;

/// Maximum size of an event in bytes: a key with several of the largest values.
const MAX_EVENT: usize = 64 << 20;

/// Read timeout of an event stream. Servers send a keep-alive comment every 3 s.
const SILENCE: Duration = Duration::from_secs(45);

/// A server-sent event.
///
/// Requires the `client` feature.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Event {
    /// The id to resume from. It also identifies the replica's current run. Empty if the event has
    /// no id.
    pub id: String,
    /// The event type. Empty for the default type.
    pub kind: String,
    /// The event data. Empty if the event only has an id.
    pub data: String,
}

/// A [`Stream`] of server-sent events.
///
/// Requires the `client` feature.
#[derive(Debug)]
pub struct Events {
    body: Incoming,
    reader: Reader,
    /// The timeout of the stream. The first `next` that has to wait sets it, and only incoming data
    /// clears it. So cancelling `next` repeatedly does not postpone the timeout.
    silence: Option<Pin<Box<Sleep>>>,
    /// Whether the `Stream` has yielded an error.
    has_failed: bool,
    /// The id after which a new stream continues this one.
    last_id: Option<String>,
}

impl Events {
    pub(super) fn new(body: Incoming) -> Self {
        Self { body, reader: Reader::default(), silence: None, has_failed: false, last_id: None }
    }

    /// Marks the stream as resumed after this id.
    pub(super) fn after(self, last: Option<&str>) -> Self {
        Self { last_id: last.map(str::to_owned), ..self }
    }

    /// The id with which to resume after the events that were taken. Before the first id it is one
    /// that no server knows, so the next stream begins with the event `missed`.
    pub(crate) fn resume_id(&self) -> String {
        self.last_id.as_deref().unwrap_or("0").to_owned()
    }

    /// Waits for the next event. Returns `None` if the server has ended the stream. Cancel safe:
    /// dropping the future loses no event.
    ///
    /// # Errors
    ///
    /// Returns the reason if the connection was lost.
    pub async fn next(&mut self) -> Result<Option<Event>, String> {
        poll_fn(|cx| self.poll_event(cx)).await
    }

    /// The polled form of [`Events::next`]: reads from the body until an event is complete.
    pub(super) fn poll_event(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<Event>, String>> {
        loop {
            if let Some(event) = self.reader.events.pop_front() {
                if !event.id.is_empty() {
                    self.last_id = Some(event.id.clone());
                }
                return Poll::Ready(Ok(Some(event)));
            }

            // Servers send keep-alive comments, so a long silence means that the connection is
            // lost.
            let Poll::Ready(bytes) = poll_bytes(&mut self.body, cx)? else {
                let silence = self.silence.get_or_insert_with(|| Box::pin(sleep(SILENCE)));
                ready!(silence.as_mut().poll(cx));
                return Poll::Ready(Err("nothing comes any more".to_owned()));
            };
            self.silence = None;

            match bytes {
                Some(bytes) => self.reader.take(&bytes)?,
                None => return Poll::Ready(Ok(None)),
            }
        }
    }
}

/// The stream ends after its first error.
impl Stream for Events {
    type Item = Result<Event, String>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.has_failed {
            return Poll::Ready(None);
        }
        let event = ready!(self.poll_event(cx));
        self.has_failed = event.is_err();
        Poll::Ready(event.transpose())
    }
}

/// Assembles events from lines.
#[derive(Debug, Default)]
struct Reader {
    /// The start of a line that is not complete.
    line: Vec<u8>,
    /// The event whose lines are being read.
    event: Event,
    /// The complete events that the caller has not taken yet.
    events: VecDeque<Event>,
}

impl Reader {
    /// Takes the next chunk of the body, which may end in the middle of a line.
    fn take(&mut self, bytes: &[u8]) -> Result<(), String> {
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.line.extend_from_slice(part);
            if self.line.len() + self.event.data.len() > MAX_EVENT {
                return Err(format!("an event is longer than {MAX_EVENT} bytes"));
            }

            if part.ends_with(b"\n") {
                let line = std::mem::take(&mut self.line);
                self.take_line(String::from_utf8_lossy(&line).trim_end_matches(['\r', '\n']));
            }
        }
        Ok(())
    }

    /// Takes one line of the server-sent events format: a field `NAME: VALUE` of the current event,
    /// or the empty line that ends the event.
    fn take_line(&mut self, line: &str) {
        if line.is_empty() {
            let event = std::mem::take(&mut self.event);
            if event != Event::default() {
                self.events.push_back(event);
            }
            return;
        }

        let (name, value) = line.split_once(':').unwrap_or((line, ""));
        let value = value.strip_prefix(' ').unwrap_or(value);
        match name {
            "id" => self.event.id = value.to_owned(),
            "event" => self.event.kind = value.to_owned(),
            // An event may have several lines of data.
            "data" => {
                if !self.event.data.is_empty() {
                    self.event.data.push('\n');
                }
                self.event.data.push_str(value);
            }
            // Comments only keep the connection open, and other fields are not used.
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use hyper::Request;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio::time::timeout;

    use super::*;
    use crate::client::connection::{ANSWER_TIMEOUT, HttpConnection, Server};

    /// Simulates a caller whose own timeout is shorter than the client's.
    #[tokio::test]
    async fn a_hung_server_is_abandoned_even_if_each_call_is_cancelled() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = Server::Tcp(listener.local_addr().unwrap().to_string());
        let answer = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            assert!(stream.read(&mut [0; 1_024]).await.unwrap() > 0);
            stream.write_all(b"HTTP/1.1 200 OK\r\n\r\nid: 1\n\n").await.unwrap();
            stream
        };
        let ask = async {
            let mut connection = HttpConnection::open(&server).await.unwrap();
            let answer =
                connection.send(Request::new(String::new()), ANSWER_TIMEOUT).await.unwrap();
            (connection, Events::new(answer.into_body()))
        };
        let (mut stream, (_connection, mut events)) = tokio::join!(answer, ask);
        assert_eq!(events.next().await.unwrap().unwrap().id, "1");
        let drop_a_call = async |events: &mut Events| {
            assert!(timeout(Duration::from_millis(5), events.next()).await.is_err());
            events.silence.as_ref().unwrap().deadline()
        };
        let deadline = drop_a_call(&mut events).await;
        assert_eq!(drop_a_call(&mut events).await, deadline);
        stream.write_all(b": still here\n\nid: 2\n\n").await.unwrap();
        assert_eq!(events.next().await.unwrap().unwrap().id, "2");
        assert!(drop_a_call(&mut events).await > deadline);
        events.silence = Some(Box::pin(sleep(Duration::ZERO)));
        assert!(events.next().await.is_err());
        let mut poll = async || poll_fn(|cx| Pin::new(&mut events).poll_next(cx)).await;
        assert!(
            matches!((poll().await, poll().await), (Some(Err(_)), None)),
            "an error ends the stream"
        );
    }

    #[test]
    fn events_are_parsed_across_any_chunk_boundaries() {
        let event = |id: &str, kind: &str, data: &str| Event {
            id: id.to_owned(),
            kind: kind.to_owned(),
            data: data.to_owned(),
        };
        let text = "id: 1\n\n: still here\n\nid: 2\r\ndata: {\"ü\": 1}\r\n\r\nevent: missed\ndata:a\ndata: b\n\nid: 3\n";
        let whole = [event("1", "", ""), event("2", "", "{\"ü\": 1}"), event("", "missed", "a\nb")];
        for length in 1..text.len() {
            let mut reader = Reader::default();
            text.as_bytes().chunks(length).for_each(|part| reader.take(part).unwrap());
            assert_eq!(reader.events, whole, "{length} bytes at a time");
        }
        let mut reader = Reader::default();
        let endless = vec![b'x'; 1 << 20];
        assert!((0..100).any(|_| reader.take(&endless).is_err()));
    }
}
