//! Wakes only the streams that an item is for, so that a busy topic or key costs the followers of
//! quiet ones nothing.
//!
//! Items are numbered. A stream that was not woken can move its position past them without reading
//! any.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;

use super::latest;
use crate::proto::base::sorted::SortedMap;
use crate::proto::message::topic::TopicFilter;

/// Number of items after which all streams are woken, so that each sends its position. It is a
/// sixteenth of the items that are kept, so a client that resumes at once has missed nothing.
pub const MAX_PASSED_ITEMS: u64 = 1_024;
/// Bytes of items after which all streams are woken: a sixteenth of the bytes that are kept.
pub const MAX_PASSED_BYTES: usize = 1 << 20;

/// For each filter, the number after that of the last item which it has matched.
type Filters = SortedMap<Arc<str>, latest::Sender<u64>>;

/// Subscribes to the matches of a filter. A new filter begins at `end`, as if each earlier item had
/// matched.
fn follow(filters: &mut Filters, filter: &Arc<str>, end: u64) -> latest::Receiver<u64> {
    filters.entry(Arc::clone(filter)).or_insert_with(|| latest::Sender::new(end)).subscribe()
}

/// The streams of one list of items.
#[derive(Debug, Default)]
pub struct Wakers {
    /// Prefixes of keys or topics. The empty one matches all items.
    prefixes: Filters,
    /// Whole topics.
    names: Filters,
    /// The number after that of the last item.
    end: Arc<AtomicU64>,
    /// Number of items since all streams were last woken.
    passed_items: u64,
    /// Bytes of those items.
    passed_bytes: usize,
}

impl Wakers {
    /// Adds a stream of the items with a prefix. `end` is the number of the next item.
    pub fn add_stream(&mut self, prefix: Arc<str>, end: u64) -> Wakeup {
        self.add_filtered_stream(&TopicFilter::new(&[], &[&prefix]), end)
    }

    /// Adds a stream of the messages that match a filter, which must not be empty.
    pub(crate) fn add_filtered_stream(&mut self, filter: &TopicFilter, end: u64) -> Wakeup {
        self.remove_unused();
        let names = filter.names.iter().map(|name| follow(&mut self.names, name, end));
        let prefixes = filter.prefixes.keys().map(|prefix| follow(&mut self.prefixes, prefix, end));
        self.end.fetch_max(end, Ordering::SeqCst);
        Wakeup { matched: names.chain(prefixes).collect(), end: Arc::clone(&self.end) }
    }

    /// Wakes the streams of a message's topic. `end` is the number after that of the message.
    pub fn add_message(&mut self, topic: Option<&str>, end: u64, bytes: usize) {
        let topic = topic.unwrap_or_default();
        if let Some(streams) = self.names.get(topic) {
            streams.set(end);
        }
        self.add_change(topic, end, bytes);
    }

    /// Wakes the streams of each prefix of a changed key.
    pub fn add_change(&mut self, key: &str, end: u64, bytes: usize) {
        for streams in self.prefixes.at_prefixes_of(key) {
            streams.set(end);
        }
        self.pass(end, bytes);
    }

    /// Wakes all streams, because unknown items before `end` are missing.
    pub fn add_gap(&mut self, end: u64) {
        for streams in self.all() {
            streams.set(end);
        }
        self.pass(end, 0);
    }

    fn all(&self) -> impl Iterator<Item = &latest::Sender<u64>> {
        self.prefixes.values().chain(self.names.values())
    }

    fn remove_unused(&mut self) {
        for filters in [&mut self.prefixes, &mut self.names] {
            filters.retain(|_, streams| streams.has_receivers());
        }
    }

    /// Counts an item that each stream may move past. After many items all streams are woken, so
    /// that each sends its position to its client.
    fn pass(&mut self, end: u64, bytes: usize) {
        // A stream reads this first, so the item has to be noted at its filters by now.
        self.end.store(end, Ordering::SeqCst);

        self.passed_items += 1;
        self.passed_bytes += bytes;
        if self.passed_items >= MAX_PASSED_ITEMS || self.passed_bytes >= MAX_PASSED_BYTES {
            self.passed_items = 0;
            self.passed_bytes = 0;
            self.remove_unused();
            for streams in self.all() {
                streams.update(|_| true);
            }
        }
    }
}

/// One stream's end of [`Wakers`].
#[derive(Debug)]
pub struct Wakeup {
    /// For each filter of the stream, the number after that of its last match.
    matched: Vec<latest::Receiver<u64>>,
    end: Arc<AtomicU64>,
}

impl Wakeup {
    /// Waits for a matching item or a gap, or for many other items. False once the node has
    /// stopped. Cancel safe.
    pub async fn wait(&mut self) -> bool {
        poll_fn(|cx| {
            // All filters are polled, so that one gap wakes the stream only once.
            let mut result = Poll::Pending;
            for filter in &mut self.matched {
                if let Poll::Ready(matched) = filter.poll_next(cx) {
                    result = Poll::Ready(matched.is_some());
                }
            }
            result
        })
        .await
    }

    /// The position to which a stream can move without reading. None if a matching item may come
    /// before it.
    pub fn skip_from(&self, position: u64) -> Option<u64> {
        let end = self.end.load(Ordering::SeqCst);
        let has_read_all_matches = self.matched.iter().all(|filter| filter.get() <= position);
        has_read_all_matches.then_some(end.max(position))
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    fn is_woken(stream: &mut Wakeup) -> bool {
        pin!(stream.wait()).poll(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    #[test]
    fn an_item_wakes_only_the_streams_that_it_is_for() {
        let mut wakers = Wakers::default();
        let mut streams =
            ["", "a", "a/", "a/b", "b"].map(|filter| wakers.add_stream(filter.into(), 5));
        wakers.add_change("a/a", 6, 0);
        assert_eq!(streams.each_mut().map(is_woken), [true, true, true, false, false]);
        assert_eq!(
            streams.each_ref().map(|stream| stream.skip_from(5)),
            [None, None, None, Some(6), Some(6)]
        );
        assert_eq!(streams[4].skip_from(4), None, "a stream that resumes has to read");
        let mut of_topics = [["a", "b"], ["a", "a/b"]]
            .map(|names| wakers.add_filtered_stream(&TopicFilter::new(&names, &["c"]), 6));
        wakers.add_message(Some("a/b"), 7, 0);
        assert_eq!(of_topics.each_mut().map(is_woken), [false, true]);
        assert_eq!(of_topics.each_ref().map(|stream| stream.skip_from(6)), [Some(7), None]);
        assert_eq!(streams.each_mut().map(is_woken), [true, true, true, true, false]);
        wakers.add_message(None, 8, MAX_PASSED_BYTES);
        assert!(streams.iter_mut().all(is_woken));
        assert_eq!(streams[4].skip_from(6), Some(8));
        wakers.add_gap(10);
        assert!(streams.iter_mut().all(|stream| is_woken(stream) && stream.skip_from(8).is_none()));
    }
}
