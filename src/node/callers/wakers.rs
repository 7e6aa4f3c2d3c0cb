//! Wakes only the streams that a change of the store is for, so that a busy key costs the followers
//! of quiet ones nothing.
//!
//! The changes, here called items, are numbered. A stream that was not woken can move its position
//! past them without reading any.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::latest;
use crate::proto::base::prefixes::at_prefixes_of;

/// Number of items after which all streams are woken, so that each sends its position. It is a
/// sixteenth of the items that are kept, so a client that resumes at once has missed nothing.
pub(crate) const MAX_PASSED_ITEMS: u64 = 1_024;
/// Bytes of items after which all streams are woken: a sixteenth of the bytes that are kept.
pub(crate) const MAX_PASSED_BYTES: usize = 1 << 20;

/// The streams of one list of items.
#[derive(Debug, Default)]
pub struct Wakers {
    /// For each prefix of keys, the number after that of the last item which it has matched. The
    /// empty one matches all items.
    prefixes: BTreeMap<Arc<str>, latest::Sender<u64>>,
    /// The number after that of the last item.
    end: Arc<AtomicU64>,
    /// Number of items since all streams were last woken.
    passed_items: u64,
    /// Bytes of those items.
    passed_bytes: usize,
}

impl Wakers {
    /// Adds a stream of the items with a prefix. `end` is the number of the next item.
    pub(crate) fn add_stream(&mut self, prefix: Arc<str>, end: u64) -> Wakeup {
        self.remove_unused();
        self.end.fetch_max(end, Ordering::SeqCst);

        // A new prefix begins at `end`, as if each earlier item had matched.
        let matched = self.prefixes.entry(prefix).or_insert_with(|| latest::Sender::new(end));
        Wakeup { matched: matched.subscribe(), end: Arc::clone(&self.end) }
    }

    /// Wakes the streams of each prefix of a changed key.
    pub(crate) fn add_change(&mut self, key: &str, end: u64, bytes: usize) {
        for streams in at_prefixes_of(&self.prefixes, key) {
            streams.set(end);
        }
        self.pass(end, bytes);
    }

    /// Wakes all streams, because unknown items before `end` are missing.
    pub(crate) fn add_gap(&mut self, end: u64) {
        for streams in self.prefixes.values() {
            streams.set(end);
        }
        self.pass(end, 0);
    }

    fn remove_unused(&mut self) {
        self.prefixes.retain(|_, streams| streams.has_receivers());
    }

    /// Counts an item that each stream may move past. After many items all streams are woken, so
    /// that each sends its position to its client.
    fn pass(&mut self, end: u64, bytes: usize) {
        // A stream reads this first, so the item has to be noted at its prefixes by now.
        self.end.store(end, Ordering::SeqCst);

        self.passed_items += 1;
        self.passed_bytes += bytes;
        if self.passed_items >= MAX_PASSED_ITEMS || self.passed_bytes >= MAX_PASSED_BYTES {
            self.passed_items = 0;
            self.passed_bytes = 0;
            self.remove_unused();
            for streams in self.prefixes.values() {
                streams.update(|_| true);
            }
        }
    }
}

/// One stream's end of [`Wakers`].
#[derive(Debug)]
pub(crate) struct Wakeup {
    /// The number after that of the last item with its prefix.
    matched: latest::Receiver<u64>,
    end: Arc<AtomicU64>,
}

impl Wakeup {
    /// Waits for a matching item or a gap, or for many other items. False once the node has
    /// stopped. Cancel safe.
    pub(crate) async fn wait(&mut self) -> bool {
        self.matched.next().await.is_some()
    }

    /// The position to which a stream can move without reading. None if a matching item may come
    /// before it.
    pub(crate) fn skip_from(&self, position: u64) -> Option<u64> {
        let end = self.end.load(Ordering::SeqCst);
        let has_read_all_matches = self.matched.get() <= position;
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
        wakers.add_change("c", 8, MAX_PASSED_BYTES);
        assert!(streams.iter_mut().all(is_woken));
        assert_eq!(streams[4].skip_from(6), Some(8));
        wakers.add_gap(10);
        assert!(streams.iter_mut().all(|stream| is_woken(stream) && stream.skip_from(8).is_none()));
    }
}
