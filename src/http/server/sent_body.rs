//! The body of an answer on its way to hyper.

use std::collections::VecDeque;
use std::io::IoSlice;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::body::{Body, HttpBody};
use axum::http::header;
use axum::response::Response;
use bytes::{Buf, Bytes};
use hyper::body::{Frame, SizeHint};

use crate::http::answer::LINES_IN_UTF8;
use crate::http::answer::sse::EVENTS_IN_UTF8;
use crate::http::guards::connection_limits::ActiveRequest;

/// A body whose request counts as under way until it ends, because a stream of events lasts.
///
/// A line with a long value has several parts, since it shares the value. They are sent as one
/// chunk of HTTP, because simple clients read the lines of a stream without decoding its chunks.
#[derive(Debug)]
pub(crate) struct SentBody {
    body: Body,
    /// Whether the answer is a stream of events or of JSON lines.
    has_lines: bool,
    /// The parts of a line that is not complete.
    line: Chunk,
    has_ended: bool,
    _request: Option<ActiveRequest>,
}

impl SentBody {
    pub(crate) fn of(answer: Response, request: Option<ActiveRequest>) -> Response<Self> {
        let has_lines = answer
            .headers()
            .get(header::CONTENT_TYPE)
            .is_some_and(|kind| kind == EVENTS_IN_UTF8 || kind == LINES_IN_UTF8);
        answer.map(|body| Self {
            body,
            has_lines,
            line: Chunk::default(),
            has_ended: false,
            _request: request,
        })
    }
}

impl HttpBody for SentBody {
    type Data = Chunk;
    type Error = axum::Error;

    /// Returns the next HTTP chunk of the answer. A line of a stream may come in several parts,
    /// which are collected into one chunk. Some clients read the lines without decoding the chunks,
    /// and would find a chunk's header in the middle of a line. In other answers each part is a
    /// chunk.
    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Chunk>, axum::Error>>> {
        while !self.has_ended {
            let Some(frame) = ready!(Pin::new(&mut self.body).poll_frame(cx)).transpose()? else {
                self.has_ended = true;
                break;
            };
            let part = match frame.into_data() {
                Ok(part) => part,
                Err(trailers) => {
                    return Poll::Ready(Some(Ok(trailers.map_data(|_| Chunk::default()))));
                }
            };

            let is_complete = !self.has_lines || part.ends_with(b"\n") || self.body.is_end_stream();
            self.line.push(part);
            if is_complete && self.line.has_remaining() {
                break;
            }
        }

        // The chunk is empty only at the end of the body.
        let line = std::mem::take(&mut self.line);
        Poll::Ready(line.has_remaining().then(|| Ok(Frame::data(line))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Bytes in several parts. Most chunks have only the first part, which is empty only if the whole
/// chunk is.
#[derive(Debug, Default)]
pub(crate) struct Chunk {
    first: Bytes,
    others: VecDeque<Bytes>,
}

impl Chunk {
    fn push(&mut self, part: Bytes) {
        if self.first.is_empty() {
            self.first = part;
        } else if !part.is_empty() {
            self.others.push_back(part);
        }
    }

    fn parts(&self) -> impl Iterator<Item = &Bytes> {
        std::iter::once(&self.first).chain(&self.others)
    }
}

impl Buf for Chunk {
    fn remaining(&self) -> usize {
        self.parts().map(Bytes::len).sum()
    }

    fn chunk(&self) -> &[u8] {
        &self.first
    }

    fn advance(&mut self, mut count: usize) {
        while count >= self.first.len() && !self.first.is_empty() {
            count -= self.first.len();
            self.first = self.others.pop_front().unwrap_or_default();
        }
        self.first.advance(count);
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let mut filled = 0;
        for (slice, part) in slices.iter_mut().zip(self.parts().filter(|part| !part.is_empty())) {
            *slice = IoSlice::new(part);
            filled += 1;
        }
        filled
    }
}
