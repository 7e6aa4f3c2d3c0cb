//! The requests for many keys at once. Exports and imports are streamed, because a store may be
//! larger than the client's memory.

use std::fmt::Display;
use std::future::poll_fn;
use std::io::{self, Read, Write};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming};
use hyper::client::conn::http1::handshake;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::connection::{ANSWER_TIMEOUT, ExchangeError, Server, connect_to_last, poll_bytes};
use super::error::ClientError;
use super::servers::{ApiRequest, error_of};
use super::store::{Client, Copies, encoded, with_query};

/// Bytes of an import that are read at a time.
const CHUNK: usize = 64 << 10;
/// Bytes at the end of an export that have its last line.
const TAIL: usize = 64;
/// Longest wait for the answer to a delete by prefix. The largest store takes far less.
const LONGEST_DELETE: Duration = Duration::from_secs(24 * 3_600);

/// Whether these bytes end with the last line of a whole export, which counts its keys.
fn has_end_line(tail: &[u8]) -> bool {
    let last = tail.trim_ascii_end().rsplit(|byte| *byte == b'\n').next().unwrap_or_default();
    serde_json::from_slice::<Value>(last).is_ok_and(|line| line["end"]["keys"].is_u64())
}

/// The body of an import. A thread reads it from a file.
struct Upload {
    chunks: mpsc::Receiver<io::Result<Bytes>>,
}

impl Upload {
    /// Starts the thread. It ends with the input, or when the upload is dropped.
    fn start(mut input: impl Read + Send + 'static) -> Self {
        let (sender, chunks) = mpsc::channel(1);
        std::thread::spawn(move || {
            let mut buffer = vec![0; CHUNK];
            loop {
                let chunk = match input.read(&mut buffer) {
                    Ok(0) => return,
                    Ok(length) => Ok(Bytes::copy_from_slice(&buffer[..length])),
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                    Err(error) => Err(error),
                };
                if sender.blocking_send(chunk).is_err() {
                    return;
                }
            }
        });
        Self { chunks }
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        self.chunks.poll_recv(cx).map(|chunk| Some(chunk?.map(Frame::data)))
    }
}

impl Client {
    /// Streams an export of the keys with this prefix to `output`. The export is framed: its last
    /// line marks the end. After an error that line is missing, so an import reports the export as
    /// cut.
    pub(crate) async fn export(
        &mut self,
        prefix: &str,
        output: &mut impl Write,
    ) -> Result<(), ClientError> {
        let mut path = self.with_fence("/kvs/export?framed=true").into_owned();
        if !prefix.is_empty() {
            path = with_query(&path, &format!("prefix={}", encoded(prefix)));
        }
        let request = ApiRequest { method: &Method::GET, path: &path, body: "", header: None };
        let answer = self.servers.ask(request).await?;
        if answer.status() != StatusCode::OK {
            return Err(self.read(answer).await?.refused());
        }

        let mut body = answer.into_body();
        let mut tail = Vec::new();
        loop {
            let next = timeout(ANSWER_TIMEOUT, poll_fn(|cx| poll_bytes(&mut body, cx))).await;
            let next = next.map_err(|_| incomplete("the peer sends nothing"))?;
            let Some(bytes) = next.map_err(incomplete)? else { break };
            output.write_all(&bytes).map_err(incomplete)?;

            // Keep the last `TAIL` bytes, which may span several chunks.
            tail.extend_from_slice(&bytes[bytes.len().saturating_sub(TAIL)..]);
            tail.drain(..tail.len().saturating_sub(TAIL));
        }

        // A proxy that uses HTTP/1.0 ends a cut answer like a whole one. Only the last line shows
        // the difference.
        if !has_end_line(&tail) {
            return Err(incomplete("its last line is missing"));
        }
        output.flush().map_err(incomplete)
    }

    /// Deletes all keys with this prefix, even if it is empty. Returns the answer, whose field
    /// `deleted` counts them. A refusal names that number too.
    ///
    /// The answer may take long, so the caller has to notice a peer that has stopped answering.
    pub(crate) async fn delete_prefix(&self, prefix: &str) -> Result<Value, ClientError> {
        let mut path = format!("/kvs?all=true&prefix={}", encoded(prefix));
        if let Some(copies) = self.copies {
            path = with_query(&path, &copies.query());
        }
        self.waiting_for(LONGEST_DELETE).ask("DELETE", &path, &Value::Null).await
    }

    /// Streams an export from `input` into the store of the current server, without failover.
    /// Returns the answer, whose field `written` counts the keys. The server skips lines that are
    /// invalid or do not fit its store, and then the answer also has `error`, and lists those lines
    /// in `refused`. `query` has further parameters.
    pub(crate) async fn import(
        &mut self,
        query: &[String],
        input: impl Read + Send + 'static,
    ) -> Result<Value, ClientError> {
        let mut path = self.with_fence("/kvs/import").into_owned();
        for parameters in query.iter().cloned().chain(self.copies.map(Copies::query)) {
            path = with_query(&path, &parameters);
        }

        let address = self.servers.address();
        let server = Server::Tcp(address.clone());
        let method = &Method::POST;
        let head = ApiRequest { method, path: &path, body: "", header: None };
        let mut head = self.servers.http_request(&server, head)?;
        head.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/x-ndjson"));

        let answer = upload(address, head, input).await;
        let answer = answer.map_err(|error| error_of(&server, method, error))?;

        // An import with skipped lines has an error status, but has written the others. So
        // `written`, and not the status, shows whether it has run.
        let answer = self.read(answer).await?;
        let count = |name: &str| answer.body[name].as_u64().unwrap_or(0);
        let has_changed_keys = count("written") > count("unchanged") || count("deleted") > 0;

        // The refusal of a lock's holder has the way out in its own fields.
        let is_refused_whole = !has_changed_keys && answer.body.get("reason").is_some();
        if answer.body.get("written").is_none() || is_refused_whole {
            return Err(answer.refused());
        }
        Ok(answer.body)
    }
}

/// Sends a request with `input` as its body, over a connection of its own. Waits for the response
/// headers without a time limit.
async fn upload(
    address: String,
    head: Request<String>,
    input: impl Read + Send + 'static,
) -> Result<Response<Incoming>, ExchangeError> {
    let stream = connect_to_last(address).await.map_err(ExchangeError::Unreachable)?;
    let (mut sender, connection) =
        handshake(TokioIo::new(stream)).await.map_err(ExchangeError::Unsent)?;
    tokio::spawn(async { _ = connection.await });

    let answer = sender.send_request(head.map(|_| Upload::start(input))).await;
    answer.map_err(|error| ExchangeError::Unanswered(error.to_string()))
}

/// The error of an export that has ended early.
fn incomplete(reason: impl Display) -> ClientError {
    ClientError::Nonsense(format!("the export is incomplete: {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An empty input whose first read is interrupted.
    struct InterruptedOnce {
        was_read: bool,
    }

    impl Read for InterruptedOnce {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            if self.was_read {
                return Ok(0);
            }
            self.was_read = true;
            Err(io::ErrorKind::Interrupted.into())
        }
    }

    #[test]
    fn an_upload_repeats_an_interrupted_read() {
        let mut upload = Upload::start(InterruptedOnce { was_read: false }.chain(&b"line"[..]));
        assert_eq!(upload.chunks.blocking_recv().unwrap().unwrap(), "line");
        assert!(upload.chunks.blocking_recv().is_none());
    }
}
