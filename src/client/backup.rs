//! Exports and imports, which are streamed because a store may be larger than the client's memory.

use std::future::poll_fn;
use std::io::{self, Read, Write};
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::{Body, Frame};
use hyper::client::conn::http1::handshake;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Method, StatusCode};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::connection::{ANSWER_TIMEOUT, CONNECT_TIMEOUT, ExchangeError, Server, poll_bytes};
use super::error::ClientError;
use super::servers::{ApiRequest, error_of};
use super::store::Client;
use crate::net::stream::prepare_to_last;
use crate::task;

/// Bytes of an import that are read at a time.
const CHUNK: usize = 64 << 10;
/// Bytes at the end of an export that have its last line.
const TAIL: usize = 64;

/// Whether these bytes end as a whole export does. A proxy that speaks HTTP/1.0 ends a cut answer like a whole one.
fn is_end(tail: &[u8]) -> bool {
    let last = tail.trim_ascii_end().rsplit(|byte| *byte == b'\n').next().unwrap_or_default();
    serde_json::from_slice::<Value>(last).is_ok_and(|line| line["end"]["keys"].is_u64())
}

/// The body of an import. A thread reads it from a file.
struct Upload(mpsc::Receiver<io::Result<Bytes>>);

impl Upload {
    fn of(mut input: impl Read + Send + 'static) -> Self {
        let (chunks, received) = mpsc::channel(1);
        std::thread::spawn(move || {
            let mut buffer = vec![0; CHUNK];
            loop {
                let chunk =
                    input.read(&mut buffer).map(|length| Bytes::copy_from_slice(&buffer[..length]));
                if chunk.as_ref().is_ok_and(Bytes::is_empty) || chunks.blocking_send(chunk).is_err()
                {
                    return;
                }
            }
        });
        Self(received)
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        self.0.poll_recv(cx).map(|chunk| Some(chunk?.map(Frame::data)))
    }
}

impl Client {
    /// Writes a framed export. After an error it lacks its last line, so an import reports it as cut.
    pub(crate) async fn export(&mut self, output: &mut impl Write) -> Result<(), ClientError> {
        let asked = ApiRequest {
            method: &Method::GET,
            path: "/kvs/export?framed=true",
            body: "",
            header: None,
        };
        let answer = self.servers.ask(asked).await?;
        if answer.status() != StatusCode::OK {
            return Err(self.read(answer).await?.refused());
        }
        let cut = |why: String| ClientError::Nonsense(format!("the export is incomplete: {why}"));
        let (mut body, mut tail) = (answer.into_body(), Vec::new());
        loop {
            let next = timeout(ANSWER_TIMEOUT, poll_fn(|cx| poll_bytes(&mut body, cx))).await;
            match next.map_err(|_| cut("the peer sends nothing".to_owned()))?.map_err(cut)? {
                Some(bytes) => {
                    output.write_all(&bytes).map_err(|error| cut(error.to_string()))?;
                    tail.extend_from_slice(&bytes[bytes.len().saturating_sub(TAIL)..]);
                    tail.drain(..tail.len().saturating_sub(TAIL));
                }
                None if is_end(&tail) => {
                    return output.flush().map_err(|error| cut(error.to_string()));
                }
                None => return Err(cut("its last line is missing".to_owned())),
            }
        }
    }

    /// Imports an export. Returns the answer, which has `error` and `refused` if lines were left out.
    pub(crate) async fn import(
        &mut self,
        input: impl Read + Send + 'static,
    ) -> Result<Value, ClientError> {
        if self.fence.is_some() {
            let reason =
                "an import cannot depend on a claim; run it under lock without --fenced".to_owned();
            return Err(ClientError::Refused { status: 400, reason });
        }
        let (address, method) = (self.servers.address(), &Method::POST);
        let server = Server::Tcp(address.clone());
        let mut request = self
            .servers
            .request(&server, ApiRequest { method, path: "/kvs/import", body: "", header: None })?;
        request
            .headers_mut()
            .insert(CONTENT_TYPE, HeaderValue::from_static("application/x-ndjson"));
        let connect = async {
            let stream = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await??;
            prepare_to_last(&stream).map(|()| stream)
        };
        let exchange = async {
            let stream = connect.await.map_err(ExchangeError::Unreachable)?;
            let (mut sender, connection) =
                handshake(TokioIo::new(stream)).await.map_err(ExchangeError::Unsent)?;
            task::spawn(async { _ = connection.await });
            let answer = sender.send_request(request.map(|_| Upload::of(input))).await;
            answer.map_err(|error| ExchangeError::Unanswered(error.to_string()))
        };
        let answer = exchange.await.map_err(|error| error_of(&server, method, error))?;
        match self.read(answer).await? {
            answer if answer.body.get("written").is_some() => Ok(answer.body),
            answer => Err(answer.refused()),
        }
    }
}
