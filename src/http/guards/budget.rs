//! The memory that all HTTP clients of this process share.
//!
//! Each buffer that a client causes is [charged](Charge) while it exists: its connection, the body
//! of its request, and the parts of its answer, also those in the system. Nothing is charged for
//! what a client may still send. A stored value is charged once, however many answers show it.
//!
//! From three quarters of the budget on, it is [short](Budget::is_short). Then new work waits, and
//! clients that do not read their answers are disconnected. The last quarter is for work that has
//! begun, so that this work can end and free its share. Beyond the budget that work waits too, but
//! only for unsent answers: they are freed without its help.
//!
//! The messages that wait for subscribers are not charged, so that no client waits for them. They
//! use what the charges leave, and give way as those grow (`node/callers/mailbox`).

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, OnceLock, Weak};
use std::thread::Thread;

use bytes::Bytes;
use tokio::sync::Notify;

use crate::proto::base::mutex::lock;

/// Maximum bytes that the clients of one process take together. Connections can take up to half of
/// it.
pub(crate) const MAX_CLIENT_BYTES: usize = 256 << 20;

/// The budget of this process. Several nodes in one process share it, as they share the memory.
pub(crate) static BUDGET: LazyLock<Budget> = LazyLock::new(|| Budget::new(MAX_CLIENT_BYTES));

static WOKEN_UNDER_LOAD: OnceLock<Thread> = OnceLock::new();

/// Unparks this thread whenever bytes are freed while more than a quarter of the budget is used.
#[cfg(feature = "programs")]
pub(crate) fn wake_under_load(thread: Thread) {
    let _ = WOKEN_UNDER_LOAD.set(thread);
}

/// Why a client was refused or disconnected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Overload {
    /// The budget had no room for its request or its answer.
    Memory,
    /// Too many requests were under way.
    Requests,
    /// It did not read its answer while the budget was short.
    Stalled,
}

impl Overload {
    /// Each kind with its label in the metrics.
    pub(crate) const LABELS: [(Self, &str); 3] =
        [(Self::Memory, "memory"), (Self::Requests, "requests"), (Self::Stalled, "stalled")];
}

/// The place of a text in memory, by which answers find out that they show the same text.
#[derive(Debug, PartialEq, Eq, Hash)]
struct TextId {
    address: usize,
    length: usize,
}

/// A number of bytes that clients share, and the queues in which they wait for room.
#[derive(Debug)]
pub(crate) struct Budget {
    most: usize,
    used: AtomicUsize,
    /// The part of `used` that is text of answers. It is freed when the clients read it, or are
    /// disconnected.
    unsent: AtomicUsize,
    /// Wakes the first of each queue when bytes are freed.
    freed: Notify,
    /// The queues in which new work, begun answers and begun bodies wait for room.
    new_work: tokio::sync::Mutex<()>,
    begun_work: tokio::sync::Mutex<()>,
    begun_bodies: tokio::sync::Mutex<()>,
    /// The texts that answers share.
    shared: Mutex<HashMap<TextId, Weak<SharedText>>>,
    refused: [AtomicU64; Overload::LABELS.len()],
}

impl Budget {
    pub(super) fn new(most: usize) -> Self {
        Self {
            most,
            used: AtomicUsize::new(0),
            unsent: AtomicUsize::new(0),
            freed: Notify::new(),
            new_work: Default::default(),
            begun_work: Default::default(),
            begun_bodies: Default::default(),
            shared: Mutex::default(),
            refused: Default::default(),
        }
    }

    pub(crate) fn used(&self) -> usize {
        self.used.load(Ordering::SeqCst)
    }

    /// Bytes that are not charged. The mailbox of a peer takes its share from these.
    pub(crate) fn left(&self) -> usize {
        self.most.saturating_sub(self.used())
    }

    fn short_from(&self) -> usize {
        self.most / 4 * 3
    }

    /// Whether the budget is *short*: three quarters of it are used, so that new work has to wait.
    pub(crate) fn is_short(&self) -> bool {
        self.used() >= self.short_from()
    }

    /// Whether begun work has to wait. That work may itself hold the whole budget, and would then
    /// wait for ever. So it waits only while unsent answers take a sixteenth of the budget as well.
    fn is_blocked(&self) -> bool {
        self.used() >= self.most && self.unsent.load(Ordering::SeqCst) >= self.most / 16
    }

    /// Charges bytes that are in use already, or about to be.
    pub(crate) fn charge(&'static self, bytes: usize) -> Charge {
        self.used.fetch_add(bytes, Ordering::SeqCst);
        Charge { budget: self, bytes }
    }

    /// Charges bytes of begun work, unless they exceed the budget.
    pub(crate) fn try_charge(&'static self, bytes: usize) -> Option<Charge> {
        let add = |used: usize| used.checked_add(bytes).filter(|sum| *sum <= self.most);
        self.used.try_update(Ordering::SeqCst, Ordering::SeqCst, add).ok()?;
        Some(Charge { budget: self, bytes })
    }

    /// Waits until new work may begin, and charges its bytes. Callers are served in order. Cancel
    /// safe.
    pub(crate) async fn reserve(&'static self, bytes: usize) -> Charge {
        let _turn = self.new_work.lock().await;
        self.wait_while(Self::is_short).await;
        self.charge(bytes)
    }

    /// Waits until begun work may go on. The caller has to charge its next bytes before it awaits
    /// anything else.
    pub(crate) async fn wait_for_room(&self) {
        if self.is_blocked() {
            let _turn = self.begun_work.lock().await;
            self.wait_while(Self::is_blocked).await;
        }
    }

    /// Raises the charge of a body that is arriving to `bytes`. While the budget is short, it waits
    /// until its `whole` size fits. So some bodies always come to their end, however many have
    /// begun. Cancel safe.
    pub(crate) async fn raise(&'static self, charge: &mut Charge, bytes: usize, whole: usize) {
        let mut more = bytes.saturating_sub(charge.bytes);
        if more > 0 && self.is_short() {
            more = whole.max(bytes) - charge.bytes;
            let _turn = self.begun_bodies.lock().await;
            self.wait_while(|budget| budget.used() + more > budget.most).await;
        }

        self.used.fetch_add(more, Ordering::SeqCst);
        charge.bytes += more;
    }

    async fn wait_while(&self, lacks_room: impl Fn(&Self) -> bool) {
        while lacks_room(self) {
            // The future is made before the second check, so that no notification between the two
            // is lost.
            let freed = self.freed.notified();
            if lacks_room(self) {
                freed.await;
            }
        }
    }

    fn charge_text(&'static self, bytes: usize, is_unsent: bool) -> TextCharge {
        let unsent = if is_unsent { bytes } else { 0 };
        self.unsent.fetch_add(unsent, Ordering::SeqCst);
        TextCharge { all: self.charge(bytes), unsent }
    }

    /// Charges a part of an answer until it has been sent.
    pub(crate) fn own(&'static self, text: Vec<u8>) -> Bytes {
        Bytes::from_owner(OwnText { _charge: self.charge_text(text.capacity(), true), text })
    }

    /// Charges a text that other answers may show too, until all of them have sent it. The store
    /// may have dropped the text by then.
    pub(crate) fn share(&'static self, text: &Bytes) -> Bytes {
        self.share_as(text, true)
    }

    /// Like [`Budget::share`], for bytes from which answers are still to be made. They do not count
    /// as unsent.
    pub(crate) fn share_source(&'static self, bytes: &Bytes) -> Bytes {
        self.share_as(bytes, false)
    }

    /// Returns a reference to a text. Only the first reference is charged, and that charge lasts
    /// until the last one is dropped.
    fn share_as(&'static self, text: &Bytes, is_unsent: bool) -> Bytes {
        let mut texts = self.shared();
        let entry = texts.entry(place_of(text)).or_default();
        let shared = entry.upgrade().unwrap_or_else(|| {
            let shared = Arc::new(SharedText {
                text: text.clone(),
                charge: self.charge_text(text.len(), is_unsent),
            });
            *entry = Arc::downgrade(&shared);
            shared
        });
        Bytes::from_owner(Share(shared))
    }

    fn shared(&self) -> MutexGuard<'_, HashMap<TextId, Weak<SharedText>>> {
        // No update under this lock can panic halfway.
        lock(&self.shared)
    }

    pub(crate) fn count_refusal(&self, why: Overload) {
        self.refused[why as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Number of clients that were refused for this reason.
    pub(crate) fn refusals(&self, why: Overload) -> u64 {
        self.refused[why as usize].load(Ordering::Relaxed)
    }
}

fn place_of(text: &[u8]) -> TextId {
    TextId { address: text.as_ptr().addr(), length: text.len() }
}

/// A *charge*: bytes of the budget that a buffer takes. They are free again when this is dropped.
#[derive(Debug)]
pub(crate) struct Charge {
    budget: &'static Budget,
    bytes: usize,
}

impl Charge {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        let before = self.budget.used.fetch_sub(self.bytes, Ordering::SeqCst);
        debug_assert!(before >= self.bytes, "more bytes are freed than were charged");

        // Work waits only while the budget is short.
        if before >= self.budget.short_from() {
            self.budget.freed.notify_waiters();
        }
        if before > self.budget.most / 4
            && let Some(thread) = WOKEN_UNDER_LOAD.get()
        {
            thread.unpark();
        }
    }
}

/// The charge of a text.
#[derive(Debug)]
struct TextCharge {
    all: Charge,
    unsent: usize,
}

impl Drop for TextCharge {
    /// Runs before the drop of the inner charge, which wakes the work that waits for room.
    fn drop(&mut self) {
        self.all.budget.unsent.fetch_sub(self.unsent, Ordering::SeqCst);
    }
}

struct OwnText {
    text: Vec<u8>,
    _charge: TextCharge,
}

impl AsRef<[u8]> for OwnText {
    fn as_ref(&self) -> &[u8] {
        &self.text
    }
}

#[derive(Debug)]
struct SharedText {
    text: Bytes,
    charge: TextCharge,
}

impl Drop for SharedText {
    fn drop(&mut self) {
        let mut texts = self.charge.all.budget.shared();
        let place = place_of(&self.text);
        // Another answer may have begun to share the same text meanwhile.
        if texts.get(&place).is_some_and(|entry| entry.strong_count() == 0) {
            texts.remove(&place);
        }
    }
}

/// One answer's reference to a shared text.
struct Share(Arc<SharedText>);

impl AsRef<[u8]> for Share {
    fn as_ref(&self) -> &[u8] {
        &self.0.text
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    fn budget() -> &'static Budget {
        Box::leak(Box::new(Budget::new(100)))
    }

    #[test]
    fn a_text_is_charged_once_until_its_last_answer_ends() {
        let (budget, text) = (budget(), Bytes::from(vec![7; 30]));
        let (one, other) = (budget.share(&text), budget.share(&text));
        assert_eq!((budget.used(), &one), (30, &text));
        drop((text, one));
        assert_eq!(budget.used(), 30);
        drop(other);
        assert_eq!((budget.used(), budget.shared().len()), (0, 0));
    }

    #[test]
    fn new_work_waits_while_begun_work_goes_on() {
        let (budget, cx) = (budget(), &mut Context::from_waker(Waker::noop()));
        let first = budget.charge(80);
        let mut new = pin!(budget.reserve(10));
        assert!(new.as_mut().poll(cx).is_pending());
        assert!(pin!(budget.wait_for_room()).poll(cx).is_ready());
        assert!(budget.try_charge(21).is_none());
        let second = budget.own(vec![0; 20]);
        let mut begun = pin!(budget.wait_for_room());
        assert!(begun.as_mut().poll(cx).is_pending());
        drop(second);
        assert!(begun.poll(cx).is_ready() && new.as_mut().poll(cx).is_pending());
        drop(first);
        assert!(new.poll(cx).is_ready());
    }

    #[test]
    fn of_many_begun_bodies_one_comes_to_its_end() {
        let (budget, cx) = (budget(), &mut Context::from_waker(Waker::noop()));
        let [mut first, mut second] = [30, 30].map(|bytes| budget.charge(bytes));
        assert!(pin!(budget.raise(&mut first, 45, 60)).poll(cx).is_ready());
        assert_eq!(budget.used(), 75, "only the bytes that have arrived count");
        assert!(pin!(budget.raise(&mut first, 46, 60)).poll(cx).is_ready());
        let mut next = pin!(budget.raise(&mut second, 31, 60));
        assert!(next.as_mut().poll(cx).is_pending());
        assert!(pin!(budget.raise(&mut first, 60, 60)).poll(cx).is_ready());
        drop(first);
        assert!(next.poll(cx).is_ready());
    }

    #[test]
    fn work_that_holds_the_whole_budget_goes_on_as_its_answers_are_read() {
        let (budget, cx) = (budget(), &mut Context::from_waker(Waker::noop()));
        let _copies = budget.try_charge(100).unwrap();
        assert!(pin!(budget.wait_for_room()).poll(cx).is_ready());
        let piece = budget.own(vec![0; 10]);
        let mut next = pin!(budget.wait_for_room());
        assert!(next.as_mut().poll(cx).is_pending());
        drop(piece);
        assert!(next.poll(cx).is_ready());
    }
}
