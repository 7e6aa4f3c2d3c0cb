//! Charges the views of the store that long answers read.
//!
//! A list or an export shows one moment. Its view shares the store's memory, but keeps each value
//! that is replaced or deleted meanwhile. All open views together keep at most the values replaced
//! since the oldest one was taken.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::{Duration, SystemTime};

use super::budget::{BUDGET, Charge, MAX_CLIENT_BYTES, Overload};
use crate::http::answer::{ApiError, reserve};
use crate::node::PeerHandle;
use crate::proto::base::mutex::lock;
use crate::proto::base::version_vector::Seen;
use crate::proto::kv::view::View;
use crate::proto::peer::PeerMachine;

/// Interval at which the replaced values are charged.
const MEASURE_EVERY: Duration = Duration::from_millis(100);
/// Bytes of replaced values from which the oldest view is ended, if the budget is short.
const TOO_OLD: usize = MAX_CLIENT_BYTES / 4;
/// Bytes that a view takes apart from the values, for the copy of the version vector.
const VIEW_BYTES: usize = 16 << 10;

/// The views of one peer that answers are reading. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct OpenViews(Arc<Mutex<VecDeque<Weak<OpenView>>>>);

/// A view that is charged while it exists.
pub(crate) struct OpenView {
    pub view: View,
    /// The time by the wall clock from which the values of the view have their time left.
    pub taken: SystemTime,
    has_to_end: AtomicBool,
    _charges: [Charge; 2],
}

impl OpenView {
    /// Whether the answer that reads this view has to be aborted. That frees the replaced values
    /// that the view keeps, once they take [`TOO_OLD`] bytes and the budget is short.
    pub(crate) fn has_to_end(&self) -> bool {
        self.has_to_end.load(Ordering::Relaxed)
    }
}

impl OpenViews {
    fn lock(&self) -> MutexGuard<'_, VecDeque<Weak<OpenView>>> {
        lock(&self.0)
    }

    /// Takes a [view](crate::proto::kv::view::View) of the store, from which a long answer is read.
    /// It first waits for room in the clients' budget of memory, and for the writes that the client
    /// has `seen`. The view's memory counts against that budget until it is dropped.
    pub(crate) async fn open(
        &self,
        peer: &PeerHandle,
        seen: Option<Seen>,
    ) -> Result<Arc<OpenView>, ApiError> {
        peer.store().wait_for_data().await?;
        self.open_partial(peer, seen).await
    }

    /// As [`open`](Self::open), also at a replica that has never had the data.
    pub(crate) async fn open_partial(
        &self,
        peer: &PeerHandle,
        seen: Option<Seen>,
    ) -> Result<Arc<OpenView>, ApiError> {
        // The view shares the store's index of keys, so the next write has to copy that index. The
        // copy takes about a byte for each key.
        let keys = peer.look(|machine| machine.replica().store().keys().len()).await?;
        let index = reserve(VIEW_BYTES + keys).await?;

        let taken = SystemTime::now();
        let view = peer.store().view(seen).await?;
        let _charges = [index, BUDGET.charge(view.context().size())];
        let view = Arc::new(OpenView { view, taken, has_to_end: AtomicBool::new(false), _charges });

        // A view also keeps the values that later writes replace. One task charges those for all
        // views, and ends with the last view.
        let mut views = self.lock();
        if views.is_empty() {
            tokio::spawn(self.clone().charge_replaced(peer.clone()));
        }
        views.push_back(Arc::downgrade(&view));
        Ok(view)
    }

    /// The oldest view that is still read. If it returns None, the list is empty, so that the next
    /// view starts a new task.
    fn oldest(&self) -> Option<Arc<OpenView>> {
        let mut views = self.lock();
        views.retain(|view| view.strong_count() > 0);
        while let Some(first) = views.front() {
            match first.upgrade() {
                Some(view) => return Some(view),
                None => views.pop_front(),
            };
        }
        None
    }

    /// Counts the memory that open views keep against the clients' budget, until no view is left.
    ///
    /// A [view](crate::proto::kv::view::View) does not change, so it keeps the values that later
    /// writes replace. If those take too much memory while the budget is nearly used up, the answer
    /// of the oldest view is made to end.
    async fn charge_replaced(self, peer: PeerHandle) {
        let mut _charge = None;
        loop {
            tokio::time::sleep(MEASURE_EVERY).await;

            // All views together keep at most the values that were replaced since the oldest one
            // was taken. The store counts such bytes in a running total.
            let replaced =
                |machine: &PeerMachine| machine.replica().store().replaced_while_shared();
            let Ok(replaced) = peer.for_urgent_work().look(replaced).await else { return };
            let Some(oldest) = self.oldest() else { return };
            let bytes = replaced.saturating_sub(oldest.view.replaced_before());
            let bytes = usize::try_from(bytes).unwrap_or(MAX_CLIENT_BYTES);
            _charge = Some(BUDGET.charge(bytes));

            if bytes >= TOO_OLD && BUDGET.is_short() {
                let was_ending = oldest.has_to_end.swap(true, Ordering::Relaxed);
                if !was_ending {
                    BUDGET.count_refusal(Overload::Memory);
                }
            }
        }
    }
}
