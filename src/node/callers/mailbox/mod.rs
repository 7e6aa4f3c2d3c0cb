//! The [mailbox](Mailbox), from which HTTP streams and the library's subscriptions both read
//! (docs/design/subscribers.md).
//!
//! A subscriber's filter consists of [selectors](selector::Selector). Each selector that has a
//! subscriber has one queue, and a delivery is appended to the queues that match it. So a message
//! that nobody wants is not kept, and a thousand subscribers of one topic share one entry. A
//! subscriber reads on its own thread, under a lock, and not through the inbox of the machine.
//!
//! An HTTP client can resume. Its subscriber therefore stays for a while after its stream has
//! ended. The messages that it has read stay too, because they may have been lost in its
//! connection.
//!
//! After each turn the host brings the mailbox back within its limit. Only that limit lets one
//! topic displace the messages of another. Read messages give way first. Then the subscriber that
//! is furthest behind skips its oldest messages, and gets their number instead. A subscriber that
//! is only a little behind is [spared](reader::Reader::is_spared), and its messages do not count
//! against the limit. So no number of stalled or absent subscribers costs it a message.

// | module | job |
// | --- | --- |
// | `kept` | the packed form of messages |
// | `selector` | the parts of a filter, and the search for those that match |
// | `queue`, `queues` | the messages of one selector; all queues, and their memory |
// | `gaps` | the places at which messages have not reached the peer |
// | `newest` | the position at which the newest deliveries begin |
// | `reader` | what one subscriber has not read |
// | `resuming` | subscribers that begin in the past |
// | `list_index` | the search for their messages in the message list |

mod gaps;
mod kept;
#[cfg(feature = "http")]
mod list_index;
mod newest;
mod queue;
mod queues;
mod reader;
#[cfg(feature = "http")]
mod resuming;
mod selector;
#[cfg(test)]
#[cfg(feature = "http")]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use self::gaps::Gaps;
#[cfg(feature = "http")]
pub(crate) use self::kept::KeptRun;
pub(crate) use self::kept::Packer;
#[cfg(feature = "http")]
use self::list_index::ListIndex;
#[cfg(feature = "http")]
pub(crate) use self::list_index::{Listed, Outline};
use self::newest::Newest;
use self::queues::Queues;
use self::reader::Reader;
pub(crate) use self::reader::{Mail, Piece, Portion};
#[cfg(feature = "http")]
pub(crate) use self::resuming::{Resumed, Resumption};
use self::selector::QueueId;
pub(crate) use self::selector::{Selector, SelectorIndex};
use crate::proto::base::mutex::lock;
use crate::proto::base::time::Time;
use crate::proto::machine::delivery::Delivered;
use crate::proto::machine::log_dedup::RateLimit;

/// Maximum bytes of the mailbox, without the messages of spared subscribers. It is half of the
/// clients' budget.
const MAX_MAILBOX_BYTES: usize = 128 << 20;
/// Bytes that the mailbox may take even while other clients leave none of their budget. Otherwise
/// they would cause gaps for the absent subscriber of a quiet topic.
const MIN_MAILBOX_BYTES: usize = 16 << 20;
/// Divisor of the mailbox's limit: messages that were read keep that part when the mailbox is full.
/// Until then they may take all that the unread ones leave.
const READ_PART: u64 = 4;
/// Divisor of a backlog or a limit: that part is freed at a time, because the search for what has
/// to give way visits all subscribers.
const CUT_PART: u64 = 16;
/// Time for which a subscriber stays after its stream has ended.
const MAX_ABSENCE: Duration = Duration::from_secs(60);
/// Maximum bytes of the absent subscribers themselves, without their messages.
const MAX_ABSENT_BYTES: usize = 16 << 20;
/// Approximate bytes that each selector of a subscriber takes beside its text.
pub(crate) const SELECTOR_BYTES: usize = 512;
/// Least time for which a message stays after it was read, if there is room. It covers an absence,
/// and as much time in the client's connection before that.
const READ_TIME: Duration = MAX_ABSENCE.saturating_mul(2);
/// Interval of the checks for the end of those times.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);

/// The number of a subscriber in this run of the peer. The first one has 1.
pub(crate) type SubscriberId = u64;

/// The peer's own clock and the wall clock at one moment.
#[derive(Clone, Copy, Default)]
pub struct Clocks {
    pub now: Time,
    #[cfg_attr(not(feature = "http"), allow(dead_code))]
    pub wall: Time,
}

#[cfg(feature = "http")]
impl Clocks {
    /// Converts a time of the peer's own clock.
    pub(crate) fn by_wall(self, time: Time) -> Time {
        time.shifted(self.wall.micros().wrapping_sub(self.now.micros()).cast_signed())
    }
}

/// A subscriber whose stream has ended.
struct Absent {
    id: SubscriberId,
    until: Time,
    /// Its share of `MAX_ABSENT_BYTES`.
    bytes: usize,
}

/// The part of the mailbox that the host shares with the subscribers.
#[derive(Default)]
struct State {
    queues: Queues,
    gaps: Gaps,
    readers: BTreeMap<SubscriberId, Box<Reader>>,
    ids_used: u64,
    /// The readers whose streams have ended, in that order.
    absent: VecDeque<Absent>,
    absent_bytes: usize,
    /// The position of the next delivery.
    end: u64,
    /// The clocks at the host's last turn.
    clocks: Clocks,
    /// Bytes by which spared readers have kept the queues above their limit. The search for what
    /// has to give way is repeated only once that has changed.
    spared_excess: usize,
    /// Whether a reader with an open stream has had to skip messages in this turn.
    has_caused_gap: bool,
    is_closed: bool,
}

impl State {
    fn bytes(&self) -> usize {
        self.queues.bytes() + self.absent_bytes
    }

    /// The queues of these selectors, sorted.
    fn open_queues(&mut self, selectors: Vec<Selector>) -> Vec<QueueId> {
        let opened = selectors.into_iter().map(|selector| self.queues.open(selector, self.end));
        let mut ids: Vec<_> = opened.collect();
        ids.sort_unstable();
        ids
    }

    fn add_reader(&mut self, queues: Vec<QueueId>, from: u64, is_resumable: bool) -> SubscriberId {
        self.ids_used += 1;
        let reader =
            Reader::new(self.ids_used, queues, from, is_resumable, &mut self.queues, &self.gaps);
        self.readers.insert(self.ids_used, Box::new(reader));
        self.ids_used
    }

    fn remove_reader(&mut self, id: SubscriberId) {
        if let Some(reader) = self.readers.remove(&id) {
            reader.leave(&mut self.queues);
        }
    }

    /// Lets a reader stay for the return of its client.
    fn add_absent(&mut self, id: SubscriberId) {
        let Some(reader) = self.readers.get(&id) else { return };
        let queues = reader.queues.iter().filter_map(|queue| self.queues.get(*queue));
        let bytes = queues.map(|queue| SELECTOR_BYTES + queue.selector.text_bytes()).sum();

        // The host's last turn may be a whole interval ago.
        let until = self.clocks.now + SWEEP_INTERVAL + MAX_ABSENCE;
        self.absent.push_back(Absent { id, until, bytes });
        self.absent_bytes += bytes;
        if self.absent_bytes > MAX_ABSENT_BYTES {
            self.limit_absent();
        }
    }

    /// Makes room for further absent readers. Those whose clients have resumed give way first,
    /// because a client for Python resumes for each new subscription. Then the oldest follow.
    fn limit_absent(&mut self) {
        self.remove_resumed();
        while self.absent_bytes > MAX_ABSENT_BYTES - MAX_ABSENT_BYTES / CUT_PART as usize
            && let Some(oldest) = self.absent.pop_front()
        {
            self.remove_absent(&oldest);
        }
    }

    /// Removes the absent readers whose clients have resumed. Returns whether there were any.
    fn remove_resumed(&mut self) -> bool {
        let count_before = self.absent.len();
        for absent in std::mem::take(&mut self.absent) {
            if self.readers.get(&absent.id).is_some_and(|reader| reader.has_successor) {
                self.remove_absent(&absent);
            } else {
                self.absent.push_back(absent);
            }
        }
        self.absent.len() < count_before
    }

    /// Removes the absent readers whose time is over.
    fn expire_absent(&mut self) {
        while self.absent.front().is_some_and(|oldest| oldest.until <= self.clocks.now)
            && let Some(oldest) = self.absent.pop_front()
        {
            self.remove_absent(&oldest);
        }
    }

    fn remove_absent(&mut self, absent: &Absent) {
        self.absent_bytes -= absent.bytes;
        self.remove_reader(absent.id);
    }

    /// Frees messages until the mailbox fits into `room` bytes, within its own limits. The messages
    /// of spared subscribers may exceed that. The newest deliveries begin at the position `newest`.
    fn make_room(&mut self, room: usize, newest: u64) {
        let room = room.min(MAX_MAILBOX_BYTES).saturating_sub(self.absent_bytes);
        let limit = room.max(MIN_MAILBOX_BYTES);

        // Skipped messages count as read, so they are freed in the next round.
        loop {
            self.make_room_among_read(limit);
            let excess = self.queues.bytes().saturating_sub(limit);
            if excess.abs_diff(self.spared_excess) <= self.spared_excess / CUT_PART as usize {
                return;
            }
            self.spared_excess = 0;
            if excess == 0 {
                return;
            }

            // The earlier stream of a client that has resumed is only a precaution. It must not
            // cause a gap for a subscriber that still reads.
            let has_freed = self.remove_resumed() || self.skip_furthest_behind(limit, newest);
            if !has_freed {
                self.spared_excess = excess;
                return;
            }
        }
    }

    /// Drops read messages if the queues exceed `limit`, but not those within their share of it.
    fn make_room_among_read(&mut self, limit: usize) {
        let read_share = limit as u64 / READ_PART;

        // The earlier stream of a client that has resumed may be all that has filled the mailbox.
        if self.queues.exceed(limit, read_share) {
            self.remove_resumed();
            self.queues.limit_read(limit, read_share);
        }
    }

    /// Lets the reader that is furthest behind skip some messages, and also those that are nearly
    /// as far behind. Spared readers skip none. Returns false if the others fit into `limit`.
    fn skip_furthest_behind(&mut self, limit: usize, newest: u64) -> bool {
        let mut readers: Vec<_> = self.readers.iter_mut().collect();
        readers.retain(|(_, reader)| !reader.is_spared(&self.queues, newest));

        // The readers of one queue share its messages, so only the longest backlog there counts.
        let mut longest = BTreeMap::<QueueId, u64>::new();
        for (queue, bytes) in readers.iter().flat_map(|(_, reader)| reader.backlogs(&self.queues)) {
            let known = longest.entry(queue).or_default();
            *known = bytes.max(*known);
        }
        if longest.values().sum::<u64>() + self.queues.read_bytes() <= limit as u64 {
            return false;
        }

        let lags: Vec<u64> = readers.iter().map(|(_, reader)| reader.lag(&self.queues)).collect();
        let furthest = lags.iter().copied().max().unwrap_or(0);
        let level = furthest - furthest.div_ceil(CUT_PART);

        // Most absent readers never return, so their gaps are no loss yet.
        let absent: BTreeSet<SubscriberId> = self.absent.iter().map(|absent| absent.id).collect();
        for ((id, reader), lag) in readers.into_iter().zip(lags) {
            if lag > level {
                reader.skip_oldest(&mut self.queues);
                self.has_caused_gap |= !absent.contains(id);
            }
        }
        true
    }
}

/// The host's side of the *mailbox*, which keeps each delivered message until its subscribers have
/// read it. Dropping it ends all subscriptions, once they are read.
#[derive(Default)]
pub struct Mailbox {
    state: Arc<Mutex<State>>,
    /// Number of the messages delivered so far, which is the position of the next one.
    deliveries: u64,
    newest: Newest,
    /// The subscribers that have got mail in this turn. They are woken at its end, so that each
    /// reads many messages at once.
    to_wake: Vec<Waker>,
    /// Returns the bytes that the HTTP clients leave of their budget. None before the first stream.
    room: Option<fn() -> usize>,
    /// The time of the next check for expiry. None while no subscriber can resume.
    next_sweep: Option<Time>,
    /// The time at which read messages expire next.
    next_read_expiry: Time,
    gap_warnings: RateLimit,
    /// Serves the streams that begin in the past. It is dropped at each check for expiry.
    #[cfg(feature = "http")]
    list_index: ListIndex,
}

impl Mailbox {
    /// Whether there may be a subscriber. Without one, a delivery does not even take the lock.
    pub(crate) fn is_used(&self) -> bool {
        Arc::strong_count(&self.state) > 1 || self.next_sweep.is_some()
    }

    /// Number of deliveries so far.
    pub fn deliveries(&self) -> u64 {
        self.deliveries
    }

    /// Bytes that it takes.
    pub fn bytes(&self) -> usize {
        lock(&self.state).bytes()
    }

    /// Adds a subscriber that begins with the next delivery, and ends when it is dropped. No
    /// message may match two of its selectors.
    pub fn subscribe(&mut self, selectors: Vec<Selector>) -> Subscriber {
        let mut state = lock(&self.state);
        state.end = self.deliveries;
        let queues = state.open_queues(selectors);
        let id = state.add_reader(queues, self.deliveries, false);
        Subscriber { state: Arc::clone(&self.state), id }
    }

    /// Keeps a delivery for the subscribers that want it.
    pub fn add(&mut self, delivered: &Delivered) {
        let position = self.deliveries;
        self.deliveries += delivered.message.gossip.count();
        let entries = if self.is_used() { self.keep(position, delivered) } else { 0 };
        self.newest.add(position, &delivered.message.gossip, entries);
    }

    /// Appends a delivery to the queues that want it, and returns the number of new entries.
    fn keep(&mut self, position: u64, delivered: &Delivered) -> usize {
        let State { queues, readers, end, .. } = &mut *lock(&self.state);
        *end = self.deliveries;
        queues.push(position, delivered, |subscriber, queue, position| {
            if let Some(reader) = readers.get_mut(&subscriber) {
                reader.note_unread(queue, position);
                self.to_wake.extend(reader.waker.take());
            }
        })
    }

    /// Notifies each subscriber that this many messages have not reached the peer. Their topics are
    /// unknown.
    pub(crate) fn add_unfetched(&mut self, count: u64) {
        let mut state = lock(&self.state);
        state.gaps.add(count, self.deliveries);
        self.to_wake.extend(state.readers.values_mut().filter_map(|reader| reader.waker.take()));
    }

    /// The time at which [`Mailbox::end_turn`] has to be called at the latest.
    pub fn wake_at(&self) -> Option<Time> {
        self.next_sweep
    }

    /// Keeps the limits, and wakes the subscribers that have got mail. Returns whether a warning is
    /// due, because the limits have cost a subscriber messages. That is at most once a minute.
    pub(crate) fn end_turn(&mut self, clocks: Clocks) -> bool {
        let mut is_warning_due = false;
        if self.is_used() {
            let now = clocks.now;
            let mut state = lock(&self.state);
            state.clocks = clocks;

            if self.next_sweep.is_some_and(|due| due <= now) {
                state.expire_absent();
                let can_resume = state.readers.values().any(|reader| reader.is_resumable);
                self.next_sweep = can_resume.then(|| now + SWEEP_INTERVAL);

                #[cfg(feature = "http")]
                drop(std::mem::take(&mut self.list_index));
            }
            if self.next_read_expiry <= now {
                state.queues.expire_read(self.deliveries);
                self.next_read_expiry = now + READ_TIME;
            }
            state.make_room(self.room.map_or(usize::MAX, |room| room()), self.newest.start());
            is_warning_due =
                std::mem::take(&mut state.has_caused_gap) && self.gap_warnings.allows(now, 1);
        }

        for waker in self.to_wake.drain(..) {
            waker.wake();
        }
        is_warning_due
    }
}

impl Drop for Mailbox {
    fn drop(&mut self) {
        let mut state = lock(&self.state);
        state.is_closed = true;
        self.to_wake.extend(state.readers.values_mut().filter_map(|reader| reader.waker.take()));
        drop(state);

        for waker in self.to_wake.drain(..) {
            waker.wake();
        }
    }
}

/// The result of one read.
#[cfg_attr(not(feature = "http"), allow(dead_code))]
pub struct Reading {
    pub mail: Mail,
    /// The position up to which the subscriber has now had all its messages, or their gaps.
    pub position: u64,
    pub clocks: Clocks,
}

/// A subscriber's side of the mailbox.
pub struct Subscriber {
    state: Arc<Mutex<State>>,
    id: SubscriberId,
}

impl Subscriber {
    /// Polls until there is something to [read](Self::read). False once the peer has stopped and
    /// all is read.
    pub(crate) fn poll_mail(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        // Without this, a subscriber with a long backlog would keep other tasks from running.
        let budget = ready!(tokio::task::coop::poll_proceed(cx));

        let mut state = lock(&self.state);
        let State { readers, gaps, is_closed, .. } = &mut *state;
        let Some(reader) = readers.get_mut(&self.id) else { return Poll::Ready(false) };
        if reader.has_mail(gaps) || *is_closed {
            budget.made_progress();
            return Poll::Ready(reader.has_mail(gaps));
        }

        // A waker may own a task with other subscribers, so it is dropped without the lock.
        let earlier = reader.waker.replace(cx.waker().clone());
        drop(state);
        drop(earlier);
        Poll::Pending
    }

    /// Takes the next messages or the next gap, without waiting.
    pub fn read(&mut self, portion: Portion) -> Reading {
        let State { queues, gaps, readers, end, clocks, .. } = &mut *lock(&self.state);
        let mut reading =
            Reading { mail: Mail::Messages(Vec::new()), position: *end, clocks: *clocks };

        if let Some(reader) = readers.get_mut(&self.id) {
            reading.mail = reader.read(portion, queues, gaps);
            reading.position = reader.position().unwrap_or(*end);
        }
        reading
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        let mut state = lock(&self.state);
        let Some(reader) = state.readers.get_mut(&self.id) else { return };
        let waker = reader.waker.take();

        if reader.is_resumable {
            state.add_absent(self.id);
        } else {
            state.remove_reader(self.id);
        }

        // As in `poll_mail`, the waker is dropped without the lock.
        drop(state);
        drop(waker);
    }
}

impl fmt::Debug for Subscriber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscriber").field("id", &self.id).finish_non_exhaustive()
    }
}
