//! A bounded buffer of a node's recent items, such as log lines. Subscribers, called followers,
//! read them by sequence number.
//!
//! Items are numbered consecutively. So a follower that resumes gets every item that is still kept,
//! gets none twice, and can compute how many it has missed. Each run of a node starts at a
//! different, random number. So if a follower resumes at another replica or after a restart, it is
//! notified that it may have missed items.
//!
//! Items that are added together are a *step*, such as the changes of a batch. They appear together
//! and are dropped together, so a gap never ends inside a step.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use futures_core::Stream;

use super::latest;
use crate::proto::base::mutex::lock;

#[derive(Debug)]
struct Entry<T> {
    /// The sequence number.
    number: u64,
    bytes: usize,
    item: Arc<T>,
    ends_step: bool,
}

#[derive(Debug)]
struct RecentItems<T> {
    items: VecDeque<Entry<T>>,
    bytes: usize,
    most: usize,
    most_bytes: usize,
}

/// Upper bound of the random sequence number at which each run starts. Two runs share a number only
/// if their first numbers differ by less than a few million. All numbers stay below 2^53, so
/// programs that read them as doubles read them exactly.
const FIRST_NUMBER_LIMIT: u64 = 1 << 52;

/// Maximum bytes of items that a follower gets at once, except for the rest of the last step.
/// Larger batches would only tie up memory while a slow follower reads them.
const MAX_BATCH_BYTES: usize = 256 << 10;

impl<T> RecentItems<T> {
    /// The items from number `first` on.
    fn from(&self, first: u64) -> impl Iterator<Item = &Entry<T>> {
        self.items.range(self.items.partition_point(|entry| entry.number < first)..)
    }

    /// The next batch for a follower. It ends before a gap, so that each gap is reported.
    fn batch(&self, first: u64, limit: BatchLimit) -> Vec<&Entry<T>> {
        let mut batch: Vec<&Entry<T>> = Vec::new();
        let mut bytes = 0;
        for entry in self.from(first) {
            // The first item is taken whatever its size.
            if let Some(last) = batch.last() {
                let follows_gap = last.number + 1 < entry.number;
                let may_end = last.ends_step || limit.cuts_steps;
                let is_full = bytes + entry.bytes > limit.bytes;
                if follows_gap || (may_end && is_full) {
                    break;
                }
            }
            bytes += entry.bytes;
            batch.push(entry);
        }
        batch
    }

    /// Drops the oldest steps while there are too many items or bytes. The `latest` items, which
    /// are one step, always stay.
    fn trim(&mut self, latest: usize) {
        let mut is_inside_step = false;
        while self.items.len() > latest
            && (is_inside_step || self.items.len() > self.most || self.bytes > self.most_bytes)
            && let Some(oldest) = self.items.pop_front()
        {
            self.bytes -= oldest.bytes;
            is_inside_step = !oldest.ends_step;
        }
    }
}

/// Where a follower's batch of items ends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchLimit {
    /// Approximate bytes of the items.
    pub bytes: usize,
    /// Whether the batch may end inside a step. Otherwise it grows to the end of that step.
    pub cuts_steps: bool,
}

/// The latest items. Cheap to clone.
#[derive(Debug)]
pub(crate) struct Recent<T> {
    kept: Arc<Mutex<RecentItems<T>>>,
    /// The number of the latest item, on which followers wait.
    newest: Arc<latest::Sender<u64>>,
    /// The number of the first item in this run of the node.
    first: u64,
}

impl<T> Clone for Recent<T> {
    fn clone(&self) -> Self {
        Self { kept: self.kept.clone(), newest: self.newest.clone(), first: self.first }
    }
}

impl<T> Recent<T> {
    /// Keeps at most `most` items with at most `most_bytes` bytes, but always the latest step.
    pub(crate) fn new(most: usize, most_bytes: usize) -> Self {
        Self::numbered_by(crate::node::random_seed(), most, most_bytes)
    }

    /// As [`Recent::new`], with the random number from which the first sequence number is drawn.
    pub(crate) fn numbered_by(random: u64, most: usize, most_bytes: usize) -> Self {
        let before = random % FIRST_NUMBER_LIMIT;
        let kept = RecentItems { items: VecDeque::new(), bytes: 0, most, most_bytes };
        let newest = Arc::new(latest::Sender::new(before));
        Self { kept: Arc::new(Mutex::new(kept)), newest, first: before + 1 }
    }

    /// Adds an item of this size.
    pub(crate) fn add(&self, item: T, bytes: usize) {
        self.add_step([(item, bytes)].into_iter());
    }

    /// Adds the items of one step, each with its size.
    pub(crate) fn add_step(&self, items: impl ExactSizeIterator<Item = (T, usize)>) {
        let mut kept = lock(&self.kept);
        let count = items.len();
        let last = self.newest.get() + count as u64;
        for (number, (item, bytes)) in (self.next()..).zip(items) {
            kept.bytes = kept.bytes.saturating_add(bytes);
            let ends_step = number == last;
            kept.items.push_back(Entry { number, bytes, item: Arc::new(item), ends_step });
        }
        kept.trim(count);

        // The number is published under the lock. Otherwise the next item could get the same
        // number, and a follower would miss one of them.
        self.newest.set(last);
    }

    /// Skips `count` sequence numbers for items that were never stored. Followers see a gap.
    pub(crate) fn skip(&self, count: u64) {
        let _kept = lock(&self.kept);
        self.newest.set(self.newest.get() + count);
    }

    /// The number of the next item.
    pub(crate) fn next(&self) -> u64 {
        self.newest.get() + 1
    }

    /// The items that are still kept, from this number on.
    pub(crate) fn from(&self, first: u64) -> Vec<(u64, Arc<T>)> {
        lock(&self.kept).from(first).map(|entry| (entry.number, Arc::clone(&entry.item))).collect()
    }

    /// Follows the items from now on, or from after the one with the number `last`. If that number
    /// is from another run of the node, the follower gets everything that is still kept.
    pub(crate) fn follow(&self, last: Option<u64>) -> Follower<T> {
        let end = self.next();
        let next = last.map_or(end, |last| last.saturating_add(1));
        let is_lost = !(self.first..=end).contains(&next);
        self.follow_from(if is_lost { self.first } else { next }, is_lost)
    }

    /// Follows the items, starting with up to `many` of the most recent.
    pub(crate) fn follow_newest(&self, many: u64) -> Follower<T> {
        let kept = lock(&self.kept);
        let end = self.next();
        let oldest = kept.items.front().map_or(end, |entry| entry.number);
        drop(kept);
        self.follow_from(end.saturating_sub(many).max(oldest), false)
    }

    fn follow_from(&self, next: u64, is_lost: bool) -> Follower<T> {
        Follower {
            kept: self.kept.clone(),
            newest: self.newest.subscribe(),
            next,
            is_lost,
            _guard: None,
        }
    }
}

/// The number of items that a follower has missed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Missed {
    /// Nothing was missed.
    Nothing,
    /// This many items were missed, and are no longer kept.
    Some(u64),
    /// The count is unknown, because the follower resumed with a number from another run of the
    /// node.
    Unknown,
}

/// The items that a follower receives together.
#[derive(Debug)]
pub struct News<T> {
    /// The number of items missed just before these.
    pub missed: Missed,
    /// The items with their numbers, in order. Store changes include either all keys of a batch or
    /// none.
    pub items: Vec<(u64, Arc<T>)>,
}

/// The result of [`Follower::take`].
pub(crate) struct SizedNews<T> {
    pub news: News<T>,
    /// The bytes of the items in `news`.
    #[cfg_attr(not(feature = "http"), expect(dead_code))]
    pub bytes: usize,
    /// For each item, whether it is the last one of its step.
    #[cfg_attr(not(feature = "http"), expect(dead_code))]
    pub ends_step: Vec<bool>,
}

/// A [`Stream`] of a node's log lines or store changes, several at a time.
///
/// ```
#[doc = include_str!("../../example_setup.txt")]
/// let store = peer.store();
/// let mut changes = store.changes(None).await?;
/// store.put("colour", rumormill::Value::new(&"blue".into())?, None).await?;
/// let batch = changes.next().await.ok_or("the peer has stopped")?;
/// assert_eq!(batch.missed, rumormill::Missed::Nothing);
/// assert_eq!(&*batch.items[0].1.key, "colour");
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct Follower<T> {
    kept: Arc<Mutex<RecentItems<T>>>,
    newest: latest::Receiver<u64>,
    next: u64,
    /// Whether it has resumed with a number from another run, and has yet to report that.
    is_lost: bool,
    _guard: Option<Guard>,
}

/// A value that is dropped with a follower. The lock keeps the follower `Sync` and safe to unwind.
type Guard = Mutex<Box<dyn std::fmt::Debug + Send>>;

impl<T> Follower<T> {
    /// The same follower, whose end drops `guard`.
    pub(in crate::node) fn owning(self, guard: impl std::fmt::Debug + Send + 'static) -> Self {
        Self { _guard: Some(Mutex::new(Box::new(guard))), ..self }
    }

    /// Returns the number of the next item.
    pub fn number(&self) -> u64 {
        self.next
    }

    /// The number after that of the latest item.
    pub(crate) fn end(&self) -> u64 {
        self.newest.get() + 1
    }

    /// Whether the follower has resumed with a number from another run, and no batch has reported
    /// that yet.
    #[cfg(feature = "http")]
    pub(crate) fn is_lost(&self) -> bool {
        self.is_lost
    }

    /// Waits for new items. Returns `None` once the node has stopped. Cancel safe: dropping the
    /// future loses nothing.
    pub async fn next(&mut self) -> Option<News<T>> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }

    /// Waits until there is something to [take](Self::take). False once the node has stopped.
    /// Cancel safe.
    pub(crate) async fn wait(&mut self) -> bool {
        poll_fn(|cx| self.poll_news(cx)).await
    }

    /// Polls until there is an item or a gap to report. False once the node has stopped.
    fn poll_news(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        // A follower that always finds items would keep other tasks from running.
        let budget = ready!(tokio::task::coop::poll_proceed(cx));
        while !self.is_lost && self.newest.get() < self.next {
            if ready!(self.newest.poll_next(cx)).is_none() {
                return Poll::Ready(false);
            }
        }
        budget.made_progress();
        Poll::Ready(true)
    }

    /// Leaves out the items before this number.
    #[cfg(feature = "http")]
    pub(crate) fn skip_to(&mut self, next: u64) {
        self.next = next;
    }

    /// Takes this subscriber's next batch of numbered items, without waiting. It may be empty. The
    /// result also counts the items before it that the subscriber has missed.
    pub(crate) fn take(&mut self, limit: BatchLimit) -> SizedNews<T> {
        // The batch and the newest number are read under one lock, so that no item is added between
        // them.
        let kept = lock(&self.kept);
        let batch = kept.batch(self.next, limit);
        let items: Vec<_> =
            batch.iter().map(|entry| (entry.number, Arc::clone(&entry.item))).collect();
        let bytes = batch.iter().map(|entry| entry.bytes).sum();
        let ends_step = batch.iter().map(|entry| entry.ends_step).collect();
        let end = self.end();
        drop(kept);

        // Numbers are consecutive, so a jump shows items that the buffer does not have. A
        // subscriber that `is_lost` has resumed with a number from another run of the node, which
        // allows no count.
        let gap = items.first().map_or(end, |(first, _)| *first) - self.next;
        let missed = if self.is_lost {
            Missed::Unknown
        } else if gap == 0 {
            Missed::Nothing
        } else {
            Missed::Some(gap)
        };

        self.is_lost = false;
        self.next = items.last().map_or(end, |(last, _)| last + 1);
        SizedNews { news: News { missed, items }, bytes, ends_step }
    }
}

impl<T> Stream for Follower<T> {
    type Item = News<T>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if !ready!(self.poll_news(cx)) {
            return Poll::Ready(None);
        }
        let news = self.take(BatchLimit { bytes: MAX_BATCH_BYTES, cuts_steps: false }).news;
        Poll::Ready(Some(news))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn told(follower: &mut Follower<u64>) -> (Missed, Vec<u64>) {
        let News { missed, items } = follower.next().await.unwrap();
        (missed, items.iter().map(|(_, item)| **item).collect())
    }

    #[tokio::test]
    async fn a_slow_follower_gets_the_number_of_missed_items() {
        let recent = Recent::new(3, 100);
        let mut follower = recent.follow(None);
        (0..3).for_each(|item| recent.add(item, 0));
        assert_eq!(told(&mut follower).await, (Missed::Nothing, vec![0, 1, 2]));
        (3..10).for_each(|item| recent.add(item, 0));
        assert_eq!(told(&mut follower).await, (Missed::Some(4), vec![7, 8, 9]));
        recent.add(10, 60);
        recent.add(11, 60);
        assert_eq!(told(&mut follower).await, (Missed::Some(1), vec![11]), "bytes count, too");
        recent.add(12, 1_000);
        assert_eq!(told(&mut follower).await, (Missed::Nothing, vec![12]), "the newest is kept");
        recent.skip(5);
        recent.add(13, 0);
        assert_eq!(told(&mut follower).await, (Missed::Some(5), vec![13]));
        let number = follower.number();
        drop(recent);
        assert!(follower.next().await.is_none() && follower.number() == number);
    }

    #[tokio::test]
    async fn a_step_is_delivered_and_dropped_as_a_whole() {
        let recent = Recent::new(5, usize::MAX);
        let add = |items: std::ops::Range<u32>| {
            recent.add_step(items.map(|item| (u64::from(item), MAX_BATCH_BYTES)));
        };
        let mut follower = recent.follow(None);
        add(0..3);
        add(3..5);
        assert_eq!(told(&mut follower).await, (Missed::Nothing, vec![0, 1, 2]));
        add(5..9);
        assert_eq!(told(&mut follower).await, (Missed::Some(2), vec![5, 6, 7, 8]));
        add(9..16);
        assert_eq!(told(&mut follower).await, (Missed::Nothing, (9..16).collect()));
    }

    #[tokio::test]
    async fn a_gap_between_unread_items_or_after_the_last_one_is_reported() {
        let recent = Recent::new(9, 100);
        let mut follower = recent.follow(None);
        for item in 0..2 {
            recent.add(item, 0);
            recent.skip(5);
        }
        assert_eq!(told(&mut follower).await, (Missed::Nothing, vec![0]));
        assert_eq!(told(&mut follower).await, (Missed::Some(5), vec![1]));
        assert_eq!(told(&mut follower).await, (Missed::Some(5), vec![]));
        assert_eq!(follower.number(), recent.next());
    }

    #[tokio::test]
    async fn a_follower_that_resumes_from_another_run_gets_an_unknown_gap() {
        let recent = Recent::new(3, 100);
        let last = recent.next();
        (0..3).for_each(|item| recent.add(item, 0));
        assert_eq!(told(&mut recent.follow(Some(last))).await, (Missed::Nothing, vec![1, 2]));
        for other in [0, 1_798_000_000_000_000, u64::MAX] {
            let mut follower = recent.follow(Some(other));
            assert_eq!(told(&mut follower).await, (Missed::Unknown, vec![0, 1, 2]), "{other}");
            recent.add(0, 0);
            assert_eq!(told(&mut follower).await, (Missed::Nothing, vec![0]));
            (0..3).for_each(|item| recent.add(item, 0));
        }
        let nothing = Recent::<u64>::new(3, 100);
        assert_eq!(told(&mut nothing.follow(Some(1))).await, (Missed::Unknown, vec![]));
    }

    #[tokio::test]
    async fn runs_that_start_at_the_same_time_share_no_number() {
        let runs: Vec<Recent<u64>> = (0..100).map(|_| Recent::new(3, 100)).collect();
        runs.iter().for_each(|run| (0..3_000).for_each(|item| run.add(item, 0)));
        for (one, other) in runs.iter().zip(&runs[1..]) {
            let mut follower = other.follow(Some(one.next() - 1_000));
            assert_eq!(told(&mut follower).await.0, Missed::Unknown);
        }
    }

    #[tokio::test]
    async fn a_follower_that_begins_with_the_newest_items_has_missed_nothing() {
        let recent = Recent::new(3, 100);
        assert!(recent.follow_newest(7).number() == recent.next());
        (0..10).for_each(|item| recent.add(item, 0));
        assert_eq!(told(&mut recent.follow_newest(2)).await, (Missed::Nothing, vec![8, 9]));
        assert_eq!(told(&mut recent.follow_newest(9)).await, (Missed::Nothing, vec![7, 8, 9]));
    }
}
