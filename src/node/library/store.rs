//! The handle for the key-value store at one peer. It passes requests to the machine of the peer.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::oneshot;

use super::handle::Stopped;
use super::peer::{Peer, PeerHandle};
use crate::node::callers::recent::{Follower, Recent};
use crate::node::callers::waiters::PeerWaiters;
use crate::proto::base::version_vector::{Seen, VersionVector};
use crate::proto::kv::condition::{Condition, ETag};
use crate::proto::kv::request::{
    ClientRequest, Copies, Done, KeyChange, Reply, Request, StoreError,
};
use crate::proto::kv::store::{Entry, Listing};
use crate::proto::kv::value::Value;
use crate::proto::kv::view::View;
use crate::proto::kv::write::{Edit, Edited, Version};
use crate::proto::machine::RequestId;
use crate::proto::machine::claims::{Fence, HeldName, MissingWrites};
use crate::proto::machine::commands::PeerCommand;
use crate::proto::machine::config::MAX_WAIT;
use crate::proto::peer::PeerMachine;

/// Maximum number of changes of the store that are kept for followers that resume.
const MAX_CHANGES: usize = 16_384;
/// Maximum bytes of the changes that are kept for followers that resume.
const MAX_CHANGE_BYTES: usize = 16 << 20;

/// Maximum number of keys that the machine lists itself. A longer list is made from a view, so that
/// it does not hold up the peer.
const MAX_LISTED: usize = 1_000;

/// The key-value store at one peer. Cheap to clone.
///
/// Each operation takes a `Seen`, which records the writes that the client has observed, and
/// returns an updated one. A client that passes it to its next operation, at any peer, never reads
/// an older state than before (causal consistency). With `None`, the client is treated as having
/// seen all of this peer's writes.
///
/// A write is acknowledged once this peer and a second peer have it on disk. The second peer is on
/// another machine if the network has one, so the write survives the loss of this machine. If no
/// such peer is accepting it, the write is acknowledged with one copy; check [`Written::copies`].
/// Use [`Store::copies`] to choose a different rule.
///
/// If the client has seen a write that has not reached this peer, the operation waits for it for up
/// to [`PeerConfig::causal_wait`](crate::proto::machine::config::PeerConfig::causal_wait), and then
/// fails with [`StoreError::Behind`].
///
/// ```
#[doc = include_str!("../../example_setup.txt")]
/// use rumormill::Value;
///
/// let store = peer.store();
/// let written = store.put("colour", Value::new(&"blue".into())?, None).await?;
/// // With `seen`, another peer returns this value or a newer one.
/// let other = start_peer().await?;
/// let found = other.store().get("colour", Some(written.seen)).await?;
/// assert_eq!(found.versions[0].value.json(), "blue");
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Store {
    pub(crate) peer: PeerHandle,
    copies: Copies,
    /// The grants on which each request depends.
    fences: Vec<Fence>,
    /// Whether a write that was applied and not confirmed fails with [`StoreError::Unconfirmed`].
    reports_unconfirmed: bool,
}

/// Ends the machine's wait for the copies of a write whose caller has given up. The caller may have
/// chosen a wait of days.
struct CancelCopies<'a> {
    peer: &'a PeerHandle,
    /// The number that the host gives to the request. None once the request is answered.
    token: Option<Arc<OnceLock<u64>>>,
}

impl Drop for CancelCopies<'_> {
    fn drop(&mut self) {
        if let Some(token) = self.token.take() {
            self.peer.post(move |waiting| {
                let token = *token.get()?;
                waiting.stored.remove(&RequestId(token));
                Some(PeerCommand::StopAwaitingCopies(token))
            });
        }
    }
}

/// Ends the watch of a prefix when its follower is dropped.
#[derive(Debug)]
struct Watcher {
    peer: PeerHandle,
    prefix: Option<Arc<str>>,
}

impl Drop for Watcher {
    fn drop(&mut self) {
        if let Some(prefix) = self.prefix.take() {
            self.peer.post(|_| Some(PeerCommand::Unwatch(prefix)));
        }
    }
}

/// The result of a write.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Written {
    /// Whether the key is new.
    pub created: bool,
    /// Whether the key also has values from other clients, which this client had not seen.
    pub siblings: bool,
    /// Identifies the version that was written. Use it as the condition of a later write, which
    /// then fails if the key has changed.
    pub tag: ETag,
    /// The number of replicas that are known to have the write on disk, including this one. It is 1
    /// if they are all on this machine while the network has another machine.
    pub copies: usize,
    /// The client's updated metadata, to pass to its next operation.
    pub seen: Seen,
}

/// The values of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// At least one version. There are several if clients wrote them concurrently. Use the first if
    /// you need a single value.
    pub versions: Vec<Version>,
    /// The client's updated metadata, to pass to its next operation.
    pub seen: Seen,
}

impl PeerHandle {
    /// Returns the key-value store at this peer.
    pub fn store(&self) -> Store {
        Store {
            peer: self.clone(),
            copies: Copies::Default,
            fences: Vec::new(),
            reports_unconfirmed: false,
        }
    }
}

impl Peer {
    /// Returns the key-value store at this peer.
    pub fn store(&self) -> Store {
        self.handle.store()
    }
}

impl Store {
    /// Returns the same store, but with writes and deletes that wait until `copies` replicas have
    /// them on disk, including this one. Use 1 for fast bulk writes. Only neighbours acknowledge a
    /// write, so ask for at most 3.
    ///
    /// After `within`, a write fails with [`StoreError::FewCopies`], but is not rolled back.
    ///
    /// ```
    #[doc = include_str!("../../example_setup.txt")]
    /// let other = start_peer().await?;
    /// let safe = peer.store().copies(2, std::time::Duration::from_secs(5));
    /// safe.put("colour", rumormill::Value::new(&"blue".into())?, None).await?;
    /// assert!(other.store().find("colour", None).await?.is_some());
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn copies(&self, copies: usize, within: Duration) -> Self {
        let copies = match copies {
            0 | 1 => Copies::One,
            count => Copies::Exactly { count, within: within.min(MAX_WAIT) },
        };
        Self { copies, ..self.clone() }
    }

    /// The same store, whose errors distinguish a refused write from one that may have taken
    /// effect.
    #[cfg(feature = "http")]
    pub(crate) fn reporting_unconfirmed(self) -> Self {
        Self { reports_unconfirmed: true, ..self }
    }

    /// The same store, whose requests also depend on this grant.
    pub(crate) fn for_holder(mut self, fence: impl Into<Fence>) -> Self {
        self.fences.push(fence.into());
        self
    }

    /// The first grant for which this store refuses, with the writes of its last holders that are
    /// missing.
    pub(crate) async fn missing_for_holder(&self) -> Option<(HeldName, MissingWrites)> {
        let mut grants = self.fences.clone().into_iter().map(|fence| fence.held);
        let first = move |peer: &PeerMachine| {
            grants.find_map(|held| peer.missing_for_holder(&held).map(|missing| (held, missing)))
        };
        self.peer.look(first).await.ok()?
    }

    /// Lets the holder of this store go on without the writes that no member has. An outer lock
    /// keeps refusing, because that is its own holder's decision.
    pub(crate) async fn give_up_lost_writes(&self) -> Result<(), StoreError> {
        if let Some(Fence { held, .. }) = self.fences.last().cloned() {
            self.exchange(false, |token| PeerCommand::GiveUpLostWrites { held, token }).await?;
        }
        Ok(())
    }

    pub(crate) async fn give_up_all_lost_writes(&self) -> Result<(), StoreError> {
        self.exchange(false, |token| PeerCommand::GiveUpAllLostWrites { token }).await.map(drop)
    }

    /// Executes a client request with the causal context `seen`.
    pub(crate) async fn ask(
        &self,
        request: Request,
        seen: Option<Seen>,
    ) -> Result<Done, StoreError> {
        if !self.fences.is_empty() && seen.is_some() {
            // The request of a holder cannot wait in the machine, because the claim may end
            // meanwhile. So an empty list without the grants waits for the writes in `seen` first.
            let nothing = Request::no_key();
            let seen = seen.clone();
            self.exchange(false, |token| ClientRequest::plain(token, nothing, seen).into()).await?;
        }

        let is_write = request.writes();
        let copies = self.copies;
        let fences = self.fences.clone();

        let may_wait_long = is_write && matches!(copies, Copies::Exactly { .. });
        let number = may_wait_long.then(Arc::<OnceLock<u64>>::default);
        let mut guard = CancelCopies { peer: &self.peer, token: number.clone() };
        let command = move |token| {
            if let Some(number) = number {
                let _ = number.set(token);
            }
            ClientRequest { token, request, seen, copies, fences }.into()
        };

        let reply = self.exchange(is_write, command).await;
        guard.token = None;
        reply
    }

    /// Sends a request of the store to the machine, and waits for the reply. `command` builds it
    /// from the number by which the reply is matched.
    async fn exchange(
        &self,
        is_write: bool,
        command: impl FnOnce(u64) -> PeerCommand + Send + 'static,
    ) -> Reply {
        let was_running = !self.peer.inbox.is_closed();
        let ask = |waiting: &mut PeerWaiters, answer| {
            let id = waiting.next_request();
            waiting.stored.insert(id, answer);
            Some(command(id.0))
        };

        // Two errors leave open whether a write has taken effect: the machine has applied it
        // without confirming it, or the peer has stopped during the request. A peer that had
        // stopped before has certainly done nothing.
        let error = match self.peer.ask(ask).await {
            Ok(Err(StoreError::Unconfirmed(error))) => *error,
            Ok(reply) => return reply,
            Err(Stopped) if was_running => StoreError::Stopped,
            Err(Stopped) => return Err(StoreError::Stopped),
        };

        // The HTTP API distinguishes such a write from a refused one, so it gets the wrapper
        // `Unconfirmed`. A program gets the inner error.
        let is_reported = is_write && self.reports_unconfirmed;
        Err(if is_reported { StoreError::Unconfirmed(Box::new(error)) } else { error })
    }

    /// Writes a value. It replaces all values of the key that the client has seen.
    ///
    /// # Errors
    ///
    /// Fails if the key is invalid, the store is full, or there are too many values or replicas.
    /// Also fails if the peer is missing writes that the client has seen, or has stopped.
    pub async fn put(
        &self,
        key: impl Into<Arc<str>>,
        value: Value,
        seen: Option<Seen>,
    ) -> Result<Written, StoreError> {
        self.put_if(Condition::default(), key, value, seen).await
    }

    /// Like [`Store::put`], but writes only if the condition holds for the key's versions at this
    /// peer. If the condition names versions, the client is treated as having seen them.
    ///
    /// # Errors
    ///
    /// Same as [`Store::put`]. Also fails with [`StoreError::Changed`] if the condition does not
    /// hold.
    pub async fn put_if(
        &self,
        condition: Condition,
        key: impl Into<Arc<str>>,
        value: Value,
        seen: Option<Seen>,
    ) -> Result<Written, StoreError> {
        let edit = Edit { key: key.into(), value: Some(value) };
        let done = self.ask(Request::Edit(edit, condition), seen).await?;
        let created = matches!(done.edited.as_slice(), [Edited::Created(_)]);
        let tag = ETag::of_dots(done.edited.iter().filter_map(Edited::dot));
        Ok(Written {
            created,
            siblings: !done.beside.is_empty(),
            tag,
            copies: done.copies,
            seen: done.seen,
        })
    }

    /// Reads a key. Returns `None` if the key does not exist.
    ///
    /// # Errors
    ///
    /// Fails if the peer is missing writes that the client has seen, or has stopped.
    pub async fn find(
        &self,
        key: impl Into<Arc<str>>,
        seen: Option<Seen>,
    ) -> Result<Option<Found>, StoreError> {
        match self.get(key, seen).await {
            Err(StoreError::NotFound(_)) => Ok(None),
            found => found.map(Some),
        }
    }

    /// Reads a key like [`Store::find`], but a missing key is an error. That error contains the
    /// client's updated `Seen`, which covers any delete of the key.
    ///
    /// # Errors
    ///
    /// Fails if the key does not exist. Also fails if the peer is missing writes that the client
    /// has seen, or has stopped.
    pub async fn get(
        &self,
        key: impl Into<Arc<str>>,
        seen: Option<Seen>,
    ) -> Result<Found, StoreError> {
        let Done { versions, seen, .. } = self.ask(Request::Get(key.into()), seen).await?;
        Ok(Found { versions, seen })
    }

    /// Deletes the values of a key that the client has seen. Returns the updated `Seen`.
    ///
    /// # Errors
    ///
    /// Fails if the key does not exist, the client has seen none of its values, or there are too
    /// many replicas. Also fails if the peer is missing writes that the client has seen, or has
    /// stopped.
    pub async fn delete(
        &self,
        key: impl Into<Arc<str>>,
        seen: Option<Seen>,
    ) -> Result<Seen, StoreError> {
        self.delete_if(Condition::default(), key, seen).await
    }

    /// Like [`Store::delete`], but with a condition as in [`Store::put_if`].
    ///
    /// # Errors
    ///
    /// Same as [`Store::delete`]. Also fails with [`StoreError::Changed`] if the condition does not
    /// hold.
    pub async fn delete_if(
        &self,
        condition: Condition,
        key: impl Into<Arc<str>>,
        seen: Option<Seen>,
    ) -> Result<Seen, StoreError> {
        let edit = Edit { key: key.into(), value: None };
        Ok(self.ask(Request::Edit(edit, condition), seen).await?.seen)
    }

    /// Writes and deletes several distinct keys atomically. Returns the result for each key, and
    /// the updated `Seen`.
    ///
    /// The writes form a *batch*. Every read, list and watch, at any peer, sees all of them or
    /// none.
    ///
    /// # Errors
    ///
    /// Same as [`Store::put`] and [`Store::delete`], for any of the writes. Deleting a key that
    /// does not exist is not an error here.
    pub async fn edit_all(
        &self,
        edits: Vec<Edit>,
        seen: Option<Seen>,
    ) -> Result<(Vec<Edited>, Seen), StoreError> {
        let Done { edited, seen, .. } = self.ask(Request::All(edits), seen).await?;
        Ok((edited, seen))
    }

    /// Lists keys in order, with their versions if requested. Also returns the updated `Seen`.
    ///
    /// # Errors
    ///
    /// Fails if the peer is missing writes that the client has seen, or has stopped.
    pub async fn list(
        &self,
        listing: Listing,
        seen: Option<Seen>,
    ) -> Result<(Vec<Entry>, Seen), StoreError> {
        if let Some(short) = self.short_list(&listing, seen.clone()).await? {
            return Ok(short);
        }

        // A long list is made from a view, on another thread, so that it does not hold up the peer.
        let view = self.view(seen.clone()).await?;
        let list =
            move || (view.entries(&listing).collect(), view.seen_with(&listing, seen.as_ref()));
        self.peer.unblock(list).await.map_err(|Stopped| StoreError::Stopped)
    }

    /// Lists keys like [`Store::list`], unless they are more than `MAX_LISTED`.
    pub(crate) async fn short_list(
        &self,
        listing: &Listing,
        seen: Option<Seen>,
    ) -> Result<Option<(Vec<Entry>, Seen)>, StoreError> {
        let limit = Some(listing.limit.unwrap_or(usize::MAX).min(MAX_LISTED + 1));
        let request = Request::List(Listing { limit, ..listing.clone() });
        let Done { entries, seen, .. } = self.ask(request, seen).await?;
        Ok((entries.len() <= MAX_LISTED).then_some((entries, seen)))
    }

    /// Waits until this replica serves clients, has everything in `seen`, and has its present state
    /// on disk. Returns metadata that requires that state.
    pub(crate) async fn settle(&self, seen: Option<Seen>) -> Result<Seen, StoreError> {
        self.ask(Request::no_key(), seen).await.map(|done| done.seen)
    }

    /// Waits until this replica serves reads, which one that has never had the data does not.
    #[cfg(feature = "http")]
    pub(crate) async fn wait_for_data(&self) -> Result<(), StoreError> {
        self.ask(Request::first_key(), None).await.map(drop)
    }

    /// The whole store at one moment, with everything in `seen`. It is on disk, like any answer.
    pub(crate) async fn view(&self, seen: Option<Seen>) -> Result<View, StoreError> {
        self.settle(seen).await?;
        let view = self.peer.look(|peer| peer.replica().view()).await;
        let view = view.map_err(|Stopped| StoreError::Stopped)?;

        // The view may have newer writes, so wait for the disk again. That metadata stands for the
        // whole view.
        let on_disk = self.settle(None).await?;
        Ok(view.covered_by(&on_disk))
    }

    /// The metadata of a client after it was shown a list from a view.
    #[cfg(feature = "http")]
    pub(crate) async fn seen_with(
        view: &View,
        listing: &Listing,
        seen: Option<Seen>,
    ) -> Result<Seen, StoreError> {
        let view = view.clone();
        let listing = listing.clone();
        let seen = tokio::task::spawn_blocking(move || view.seen_with(&listing, seen.as_ref()));
        seen.await.map_err(|_| StoreError::Stopped)
    }

    /// Follows the changes to keys at this peer, including writes from other peers. The stream
    /// starts now, or after the change numbered `last`. The changes of a [batch](Store::edit_all)
    /// arrive in one [`News`](crate::node::News).
    ///
    /// # Errors
    ///
    /// Fails if the peer has stopped.
    pub async fn changes(&self, last: Option<u64>) -> Result<Follower<KeyChange>, Stopped> {
        self.changes_showing(Some("".into()), last).await
    }

    /// As [`Store::changes`], for a caller that shows its client only the keys with this prefix, or
    /// no change at all. The next holder of a name waits for no other change
    /// (docs/design/order.md).
    pub(crate) async fn changes_showing(
        &self,
        prefix: Option<Arc<str>>,
        last: Option<u64>,
    ) -> Result<Follower<KeyChange>, Stopped> {
        self.follow(prefix, last, |follower, _| follower).await
    }

    /// As `changes_showing`, for an HTTP stream, which is woken only for the keys with this prefix.
    #[cfg(feature = "http")]
    pub(crate) async fn changes_of(
        &self,
        prefix: Arc<str>,
        last: Option<u64>,
    ) -> Result<(Follower<KeyChange>, crate::node::callers::wakers::Wakeup), Stopped> {
        self.follow(Some(Arc::clone(&prefix)), last, |follower, waiting| {
            let end = waiting.changes.as_ref().map_or(0, Recent::next);
            (follower, waiting.change_streams.add_stream(prefix, end))
        })
        .await
    }

    /// Subscribes to the store's changes, from now on or after the change with the number `last`.
    ///
    /// The subscription gets all changes. `prefix` names the keys whose changes the caller shows to
    /// its client, and None means that it shows none. The machine tracks which writes a client may
    /// have seen, because the next holder of a lock waits for those. A client that `resumes` also
    /// gets earlier changes, so then all writes so far count as seen.
    ///
    /// `finish` makes the result from the new subscription. It runs in the host's task, so no
    /// change happens between the two.
    async fn follow<T: Send + 'static>(
        &self,
        prefix: Option<Arc<str>>,
        last: Option<u64>,
        finish: impl FnOnce(Follower<KeyChange>, &mut PeerWaiters) -> T + Send + 'static,
    ) -> Result<T, Stopped> {
        let random = self.peer.platform().random();
        let peer = self.peer.clone();
        let follow = move |waiting: &mut PeerWaiters, answer: oneshot::Sender<_>| {
            // The buffer of recent changes exists only from the first subscription on. Its numbers
            // start at random, so that a `last` from another run is recognised.
            let changes = waiting
                .changes
                .get_or_insert_with(|| Recent::numbered_by(random, MAX_CHANGES, MAX_CHANGE_BYTES));

            // Dropping the follower drops the watcher, which ends the watch at the machine.
            let watcher = Watcher { peer, prefix: prefix.clone() };
            let follower = changes.follow(last).owning(watcher);
            let _ = answer.send(finish(follower, waiting));
            Some(PeerCommand::Watch { prefix, resumes: last.is_some() })
        };
        self.peer.ask(follow).await
    }

    /// Applies a write or delete relayed by a replica of another implementation. `clock` is the
    /// write's version vector at that replica.
    ///
    /// # Errors
    ///
    /// Fails if the key is invalid, there are too many replicas, a write that this one depends on
    /// is missing, or the peer has stopped.
    pub async fn relay(
        &self,
        key: impl Into<Arc<str>>,
        value: Option<Value>,
        clock: VersionVector,
    ) -> Result<(), StoreError> {
        self.ask(Request::Relayed(key.into(), value, clock), None).await.map(|_| ())
    }
}

#[cfg(feature = "durable")]
#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::bind;
    use crate::node::host::disk::{DiskWriter, Finished};
    use crate::node::library::handle::Node;
    use crate::proto::kv::request::StoreChange;
    use crate::proto::machine::Batch;
    use crate::proto::machine::config::PeerConfig;
    use crate::proto::machine::network::Network;
    use crate::proto::peer::PeerMachine;

    /// A disk that completes its writes only when the node stops.
    #[derive(Debug)]
    struct Slow;

    impl DiskWriter<StoreChange> for Slow {
        fn write(&self, _: Vec<Batch<StoreChange>>) {}

        fn finish(self: Box<Self>) -> Finished {
            Finished { is_written: true, left_undone: None }
        }
    }

    #[tokio::test]
    async fn a_write_that_becomes_durable_at_shutdown_is_still_answered() {
        let port = bind(([127, 0, 0, 1], 0).into()).await.unwrap();
        let me = port.local_addr().unwrap().into();
        let network = Network::without_seeds("test");
        let machine = PeerMachine::new(PeerConfig::new(me, network.clone()), 7);
        let start = |_| Ok(Box::new(Slow) as _);
        let node =
            Node::run_durable(machine, port.into(), me, network, None, Vec::new(), start).unwrap();
        let (peer, store) = (node.handle(), node.store());
        let write = tokio::spawn(async move {
            store.put("colour", Value::new(&"blue".into()).unwrap(), None).await
        });
        while peer.look(|peer| peer.replica().store().get("colour").is_empty()).await.unwrap() {
            tokio::task::yield_now().await;
        }
        assert!(!write.is_finished(), "it is not on disk yet");
        let _ = node.end().await;
        assert!(write.await.unwrap().unwrap().created);
    }
}
