//! Streams responses with many keys in chunks. Building the JSON of a large store at once would
//! take many times the store's memory. The chunks form one JSON object, taken from a single view.

use std::io;
use std::iter::once;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use tokio_stream::Stream;

use super::metadata::METADATA;
use crate::http::answer::BodyCharge;
use crate::http::answer::text::{Parts, Text};
use crate::http::guards::budget::{BUDGET, Charge};
use crate::http::guards::open_views::OpenView;
use crate::http::json;
use crate::proto::base::version_vector::Seen;
use crate::proto::kv::store::{Entry, Listing};

/// Approximate size of a chunk in bytes.
const PIECE: usize = 64 << 10;
/// Maximum number of keys visited for one chunk. Many keys may add nothing to it.
const MAX_VISITED: usize = 4_096;

/// Answers `GET /kvs/sync` with a copy of the store.
pub(crate) fn answer_all(open: Arc<OpenView>) -> Response {
    let clock = json::clock(open.view.context());
    let all = || open.view.entries(&Listing { values: true, ..Listing::default() });
    let parts = plain("{\"store\":{")
        .chain(joined(all(), value))
        .chain(plain(format!("}},\"vector_clock\":{clock},\"versions\":{{")))
        .chain(joined(all(), |text, (key, versions)| {
            text.json(key).push(":").versions(versions);
        }))
        .chain(plain("}}"));
    in_pieces("application/json", parts, open)
}

/// The way in which a list treats the keys that have siblings.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct SiblingOptions {
    /// Whether it has no other keys (`siblings=true`).
    pub are_alone: bool,
    /// Whether it names them once more (`conflicts=true`).
    pub are_named: bool,
}

/// Answers `GET /kvs` with keys, with their values if they are requested, and with the client's
/// metadata if it is given.
pub(crate) fn answer_list(
    open: Arc<OpenView>,
    listing: &Listing,
    siblings: SiblingOptions,
    seen: Option<&Seen>,
) -> Response {
    let view = open.view.clone();
    let entries = move |listing: &Listing| -> Box<dyn Iterator<Item = Entry> + Send> {
        if siblings.are_alone {
            Box::new(view.entries_with_siblings(listing))
        } else {
            Box::new(view.entries(listing))
        }
    };

    let conflicts = siblings.are_named.then(|| {
        let entries = entries(&Listing { values: true, ..listing.clone() });
        plain(",\"conflicts\":[").chain(joined(entries, conflict)).chain(plain("]"))
    });

    let listing = listing.clone();
    let values = listing.values;
    let parts =
        list(move || entries(&listing), values, seen).chain(conflicts.into_iter().flatten());
    in_pieces("application/json", parts.chain(plain("}")), open)
}

/// Like [`answer_list`], for few entries.
pub(crate) fn answer_short_list(entries: &[Entry], values: bool, seen: Option<&Seen>) -> Response {
    let mut text = Text::default();
    for part in list(|| entries.iter().cloned(), values, seen).chain(plain("}")) {
        text.append(part);
    }
    ([(header::CONTENT_TYPE, "application/json")], Body::from(text)).into_response()
}

/// The parts of the JSON object of a list, without its last brace: the `keys`, then `values` and
/// `siblings` if `values` is set, then the client's metadata if `seen` is given.
///
/// Each of those fields needs a pass over the entries, so each call of `entries` has to begin the
/// same sequence. The parts are made only when they are read.
fn list<I: Iterator<Item = Entry>, F: Fn() -> I>(
    entries: F,
    values: bool,
    seen: Option<&Seen>,
) -> impl Iterator<Item = Text> + use<I, F> {
    let with_values = values.then(|| {
        plain(",\"values\":{")
            .chain(joined(entries(), value))
            .chain(plain("},\"siblings\":{"))
            .chain(joined(entries(), siblings))
            .chain(plain("}"))
    });
    let seen = seen.map(|seen| format!(",\"{METADATA}\":{}", seen.to_metadata()).into());

    plain("{\"keys\":[")
        .chain(joined(entries(), |text, (key, _)| _ = text.json(key)))
        .chain(plain("]"))
        .chain(with_values.into_iter().flatten())
        .chain(seen)
}

/// A fixed text as a single part.
pub(crate) fn plain<T: Into<String>>(text: T) -> impl Iterator<Item = Text> + use<T> {
    once(Text::from(text.into()))
}

/// Writes `"key":value` with the key's first version.
fn value(text: &mut Text, (key, versions): &Entry) {
    if let Some(first) = versions.first() {
        text.json(key).push(":").value(&first.value);
    }
}

/// Writes `"key":[values]` if the key has more than one version.
fn siblings(text: &mut Text, (key, versions): &Entry) {
    if versions.len() > 1 {
        text.json(key).push(":").values(versions);
    }
}

/// Writes the key if it has more than one version.
fn conflict(text: &mut Text, (key, versions): &Entry) {
    if versions.len() > 1 {
        text.json(key);
    }
}

/// Formats the items with `write`, separated by commas. It may leave an item out.
pub(crate) fn joined<T, I: Iterator<Item = T>>(
    items: I,
    write: fn(&mut Text, &T),
) -> impl Iterator<Item = Text> + use<T, I> {
    let mut comma = "";
    items.map(move |item| {
        let mut text = Text::default();
        write(text.push(comma), &item);
        let is_left_out = text.len() == comma.len();
        if is_left_out {
            return Text::default();
        }
        comma = ",";
        text
    })
}

/// Answers with these parts as a body of this content type. They are read from `source`.
pub(crate) fn in_pieces(
    kind: &'static str,
    parts: impl Iterator<Item = Text> + Send + 'static,
    source: impl Source,
) -> Response {
    let pieces = Pieces {
        parts: Box::new(parts.fuse()),
        piece: Parts::default(),
        pause: None,
        source: Box::new(source),
    };
    ([(header::CONTENT_TYPE, kind)], Body::from_stream(pieces)).into_response()
}

/// The charged data from which a long answer is read.
pub(crate) trait Source: Send + 'static {
    /// Whether the answer has to be cut off, so that the data is freed.
    fn has_to_end(&self) -> bool;
}

impl Source for Arc<OpenView> {
    fn has_to_end(&self) -> bool {
        OpenView::has_to_end(self)
    }
}

/// The charge of a copy of the data. A copy never grows, so its answer is never cut off.
impl Source for Charge {
    fn has_to_end(&self) -> bool {
        false
    }
}

impl Source for BodyCharge {
    fn has_to_end(&self) -> bool {
        false
    }
}

/// The body of a long answer. A chunk is made only when the last one is sent, and the budget has
/// room.
struct Pieces {
    parts: Box<dyn Iterator<Item = Text> + Send>,
    piece: Parts,
    /// The wait before the next chunk, which also lets other tasks run.
    pause: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    source: Box<dyn Source>,
}

impl Pieces {
    /// Joins the next parts to a chunk of about `PIECE` bytes. None at the end of the answer.
    fn next_piece(&mut self) -> Option<Text> {
        let mut piece = self.parts.next()?;
        for _ in 1..MAX_VISITED {
            if piece.len() >= PIECE {
                break;
            }
            let Some(part) = self.parts.next() else { break };
            piece.append(part);
        }
        Some(piece)
    }
}

impl Stream for Pieces {
    type Item = io::Result<Bytes>;

    /// Returns the next bytes of a long answer, such as a list of all keys. The answer is made one
    /// chunk (`piece`) at a time, so that it is never in memory as a whole.
    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            if let Some(part) = self.piece.next() {
                return Poll::Ready(Some(Ok(part)));
            }

            // While a slow client reads, its source keeps values that the store has replaced. If
            // those take too much memory, the answer is cut off. The client notices the missing
            // last chunk.
            if self.source.has_to_end() {
                return Poll::Ready(Some(Err(io::ErrorKind::OutOfMemory.into())));
            }

            // Before each chunk other tasks get a turn, and the budget of memory has to have room.
            let pause = async {
                tokio::task::yield_now().await;
                BUDGET.wait_for_room().await;
            };
            ready!(self.pause.get_or_insert_with(|| Box::pin(pause)).as_mut().poll(cx));
            self.pause = None;

            let Some(piece) = self.next_piece() else { return Poll::Ready(None) };
            self.piece = piece.finish();
        }
    }
}
