//! Serves the requests of clients, and reports changes to the program that follows the store.
//!
//! A condition is checked in the turn in which its write is made. So no other write can come
//! between them, and writes that belong together are all made or none. A change is reported only
//! once it is on disk, like any answer.

use std::sync::Arc;

use super::blocking::has_past;
use super::client_view::ClientView;
use super::expiry;
use super::{
    BTreeSet, DeferredAction, DurableQueue, KeyChange, Limit, OpenPaths, PeerTurn, ReplicaTimer,
    Replication, Request, Seen, Severity, StoreConfig, StoreError, Time, Value, VersionVector,
    Write,
};
use crate::proto::kv::durability::{Origin, Uncopied};
use crate::proto::kv::request::{ClientRequest, Copies, Done, MAX_EDITS, Reply, seen_in};
use crate::proto::kv::session::WriterKnowledge;
use crate::proto::kv::shown::last_write_of;
use crate::proto::kv::store::EditResult;
use crate::proto::kv::store::Listing;
use crate::proto::kv::write::{Edit, Edited, exported};

/// Approximate bytes that the disk gets for a write in addition to its key and value, which it gets
/// twice: in the write and in the key's versions.
const WRITE_OVERHEAD: usize = 256;

impl Replication {
    /// The settings, with the limits for the clients of this peer.
    pub fn config(&self) -> &StoreConfig {
        &self.config
    }

    /// Handles the request of a client. It is served at once if this replica has all writes that
    /// the client has seen, and otherwise waits for them. The caller has checked its fences.
    pub(crate) fn on_request(
        &mut self,
        turn: &mut PeerTurn<'_>,
        mut client: ClientRequest,
        paths: &OpenPaths,
    ) {
        let token = client.token;
        if let Some(seen) = &mut client.seen {
            self.renumber_metadata(seen);
        }

        // An invalid request is refused in its turn, after the answers that wait for the disk.
        if let Err(error) = client.request.check(self.config.max_key) {
            let refused = DeferredAction::Answer(token, Err(error));
            return self.disk.when_durable(turn, refused);
        }
        if self.disk.is_stalled() {
            return turn.stored(token, Err(StoreError::DiskStalled));
        }
        if self.check_ready(turn.now, &client.request, client.seen.as_ref()).is_err() {
            return self.block(turn, client, paths);
        }

        // A relayed write comes from a replica of another implementation. Like any write of another
        // replica, it may be the one for which blocked requests wait.
        let is_relayed = matches!(client.request, Request::Relayed(..));
        self.serve(turn, client);
        if is_relayed {
            self.serve_blocked(turn);
        }
    }

    /// Makes a request wait for up to `causal_wait`, because this replica lacks writes that the
    /// client has seen, or serves no clients yet. Refuses it if waiting is turned off, or too many
    /// requests wait.
    fn block(&mut self, turn: &mut PeerTurn<'_>, request: ClientRequest, paths: &OpenPaths) {
        let token = request.token;
        let is_full = self.blocked.is_full();
        if is_full {
            turn.over_limit(Limit::Waiting, None);
        }
        if is_full || self.config.causal_wait.is_zero() {
            return self.refuse_not_ready(turn, token);
        }

        self.blocked.insert(request);
        self.timers.set(ReplicaTimer::RequestTimeout(token), turn.now + self.config.causal_wait);

        // Each neighbour finds from this replica's context (its version vector) which writes are
        // missing here, and sends those that it has.
        for &conn in &paths.all {
            self.exchange_contexts(turn, conn);
        }
    }

    /// Serves the blocked requests whose writes have arrived. It is called whenever this replica
    /// gets writes of others, or begins to serve.
    pub(super) fn serve_blocked(&mut self, turn: &mut PeerTurn<'_>) {
        if self.is_on_hold {
            return;
        }
        for token in self.blocked.in_order() {
            let is_ready = self.blocked.get(token).is_some_and(|client| {
                self.check_ready(turn.now, &client.request, client.seen.as_ref()).is_ok()
            });
            if is_ready && let Some(ready) = self.blocked.remove(token) {
                self.timers.cancel(&ReplicaTimer::RequestTimeout(token));
                self.serve(turn, ready);
            }
        }
    }

    /// Refuses a request that has waited for `causal_wait`, unless it was served meanwhile.
    pub(super) fn time_out_request(&mut self, turn: &mut PeerTurn<'_>, token: u64) {
        if self.blocked.remove(token).is_some() {
            turn.timed_out("writes that a client needs");
            self.refuse_not_ready(turn, token);
        }
    }

    /// Answers a request that this replica cannot serve yet, and that does not wait any longer.
    fn refuse_not_ready(&mut self, turn: &mut PeerTurn<'_>, token: u64) {
        self.counters.behind += 1;
        let refusal = DeferredAction::Answer(token, Err(self.not_ready_error()));
        self.disk.when_durable(turn, refusal);
    }

    /// Fails if a request would have to wait.
    pub(crate) fn check_ready(
        &self,
        now: Time,
        request: &Request,
        seen: Option<&Seen>,
    ) -> Result<(), StoreError> {
        let has = |key: &str| self.store.has_value(key, now);
        let is_held =
            self.is_on_hold || (self.are_absences_on_hold && request.relies_on_absence(has));
        let is_ready = !is_held && has_past(&self.store, request, seen);
        if is_ready { Ok(()) } else { Err(self.not_ready_error()) }
    }

    /// Why a request cannot be served now.
    fn not_ready_error(&self) -> StoreError {
        if self.is_on_hold || self.are_absences_on_hold {
            StoreError::Joining
        } else {
            StoreError::Behind
        }
    }

    /// Whether requests fail neither with [`StoreError::Joining`] nor with
    /// [`StoreError::DiskStalled`].
    pub(crate) fn serves(&self) -> bool {
        !self.is_on_hold && !self.are_absences_on_hold && !self.disk.is_stalled()
    }

    /// Whether client requests are blocked because other replicas may have newer writes.
    pub fn is_on_hold(&self) -> bool {
        self.is_on_hold
    }

    /// Puts this replica *on hold*: all requests wait from now on, because it has just started, and
    /// other replicas may have newer writes.
    pub(crate) fn hold_requests(&mut self) {
        self.is_on_hold = true;
    }

    /// Sets whether the requests wait whose answers would report a key as absent.
    pub(crate) fn hold_absences(&mut self, turn: &mut PeerTurn<'_>, holds: bool) {
        let has_held = std::mem::replace(&mut self.are_absences_on_hold, holds);
        if has_held && !holds {
            self.serve_blocked(turn);
        }
    }

    /// Serves requests from now on.
    pub(crate) fn release_requests(&mut self, turn: &mut PeerTurn<'_>) {
        if !self.is_on_hold {
            return;
        }
        self.is_on_hold = false;

        // A replica on hold makes no writes of its own, so deletes and anchors may be due.
        self.expiries.resume(turn.now);
        self.expiries.schedule(&mut self.timers, &self.store);
        self.upkeep.schedule_anchor(turn.now, &mut self.timers, &self.store);

        self.serve_blocked(turn);
    }

    /// Refuses all writes that still wait, and declines the offers of other replicas from now on.
    /// Their links are better used for replicas that stay.
    pub(crate) fn begin_stop(&mut self, turn: &mut PeerTurn<'_>) {
        self.is_stopping = true;
        self.blocked.refuse_writes(turn, &mut self.timers);
    }

    /// Serves a client's request, once this replica has everything that the client has seen. The
    /// answer leaves when the disk has all changes so far. That to a write then still waits for its
    /// copies.
    ///
    /// A `Relayed` request is no client's, but a write that a replica of another implementation
    /// passes on. It depends on its own version vector instead of `seen`, and the caller has
    /// checked that.
    fn serve(&mut self, turn: &mut PeerTurn<'_>, ready: ClientRequest) {
        let ClientRequest { token, request, seen, copies, fences } = ready;
        let seen = seen.as_ref();

        debug_assert!(!self.is_on_hold, "a request is served while requests are held");
        debug_assert!(
            matches!(request, Request::Relayed(..))
                || seen.is_none_or(|seen| self.store.is_as_far_as(seen)),
            "a client is served by a replica that lacks its past"
        );

        // A read first deletes the expired values of its key. A write with a time to live helps to
        // delete others if the timer lags.
        self.now = turn.now;
        if !self.store.table.deadlines().is_empty() && self.may_write_unasked() {
            let deletes = self.expiries.delete_before(turn, &mut self.store, &request);
            self.push_own(turn, deletes, Origin::Held);
        }

        let awaits_copies = request.writes() && copies != Copies::One;
        let reply = self.perform(turn, request, seen);
        if awaits_copies
            && self.disk.is_durable(self.disk.last_held_batch())
            && let Some(last) = last_write_of(&reply)
        {
            self.disk.sent_ahead = Some(last.clone());
        }
        let reply = self.prepare_answer(turn, reply);

        let answer = if awaits_copies {
            DeferredAction::AwaitCopies(Box::new(Uncopied { token, reply, copies, fences }))
        } else {
            DeferredAction::Answer(token, reply)
        };
        self.disk.when_durable(turn, answer);
    }

    /// Reads or writes as a client requests. The writes of a batch are all made, or none.
    fn perform(&mut self, turn: &mut PeerTurn<'_>, request: Request, seen: Option<&Seen>) -> Reply {
        let view = ClientView { store: &self.store, now: turn.now, seen };
        match request {
            Request::Get(key) => view.read(&key),
            Request::List(listing) => Ok(view.list(&listing)),
            Request::Edit(edit, condition) => {
                let knowledge = view.check_one(&edit, &condition)?;
                let done = self.write(turn, vec![edit], seen, knowledge)?;

                // Outside a batch, the delete of a missing key is an error.
                let is_absent = done.edited == [Edited::Absent];
                if is_absent { Err(StoreError::NotFound(done.seen)) } else { Ok(done) }
            }
            Request::All(edits) => {
                let knowledge = view.check_all(edits.iter(), &[])?;
                self.write(turn, edits, seen, knowledge)
            }
            Request::AllIf(edits) => {
                let knowledge = view.check_all_if(&edits)?;
                let edits = edits.into_iter().map(|(edit, _)| edit).collect();
                self.write(turn, edits, seen, knowledge)
            }
            Request::DeletePage { prefix, after } => {
                let limit = Some(MAX_EDITS + 1);
                let entries = self.store.list(&Listing { prefix, after, limit, values: false });
                let keys = entries.iter().take(MAX_EDITS);
                let edits = keys.map(|(key, _)| Edit { key: key.clone(), value: None }).collect();
                let done = self.perform(turn, Request::All(edits), seen)?;
                Ok(Done { entries, ..done })
            }
            Request::Relayed(key, value, clock) => self.relay(turn, key, value, &clock),
            Request::Restore { values, adds } => self.restore(turn, values, adds),
        }
    }

    /// Serves [`Request::Restore`].
    fn restore(
        &mut self,
        turn: &mut PeerTurn<'_>,
        values: Vec<(Arc<str>, Value)>,
        adds: bool,
    ) -> Reply {
        // A write replaces the versions that its client has seen. Empty metadata means none, and no
        // metadata means all. A value normally also stores which writes its writer had seen.
        // `is_restore` leaves that out, so the values take no more room than in the original store.
        let seen = adds.then(Seen::default);
        let knowledge = WriterKnowledge {
            is_restore: true,
            ..self.store.writer_knowledge(seen.as_ref(), [], [])
        };
        let edits = values.into_iter().map(|(key, value)| Edit { key, value: Some(value) });
        self.write(turn, edits.collect(), seen.as_ref(), knowledge)
    }

    /// Gives up the lost writes of all locks at an operator's request (`write_off`), and replies
    /// under `token`. Returns whether it has.
    pub(crate) fn write_off(&mut self, turn: &mut PeerTurn<'_>, token: u64) -> bool {
        let result = self.push_write_off(turn);
        let is_made = result.is_ok();
        if is_made {
            turn.note(Severity::Warn, "lost writes of all locks given up", Vec::new());
        }

        let reply = self.prepare_answer(turn, result.map(|()| Done::default()));
        self.disk.when_durable(turn, DeferredAction::Answer(token, reply));
        is_made
    }

    /// Lets all locks go on without the writes of an earlier store, which no disk has.
    pub(crate) fn write_off_ended_store(&mut self, turn: &mut PeerTurn<'_>) {
        if self.push_write_off(turn).is_ok() {
            turn.note(Severity::Info, "store begins empty", Vec::new());
        }
    }

    /// Makes a write-off. It needs none of the other writes, so a replica on hold makes it too.
    fn push_write_off(&mut self, turn: &mut PeerTurn<'_>) -> Result<(), StoreError> {
        if self.disk.is_stalled() {
            return Err(StoreError::DiskStalled);
        }
        if self.is_stopping {
            return Err(StoreError::Stopped);
        }

        let write = self.store.make_write_off(turn.wall()).ok_or(StoreError::TooManyReplicas)?;
        self.push_keyless(turn, write);
        Ok(())
    }

    /// Completes the answer to a client, which then has to wait until all changes so far are on
    /// disk.
    fn prepare_answer(&mut self, turn: &mut PeerTurn<'_>, mut reply: Reply) -> Reply {
        // The new metadata has to fit a header. That may take a barrier, which a peer that stops no
        // longer makes.
        if let Some(seen) = seen_in(&mut reply)
            && !self.fit(turn, seen)
        {
            reply = Err(StoreError::Stopped.instead_of(&reply));
        }

        // A lock may be released while the answer waits, and the release has to name the writes in
        // that answer.
        let waits_for_disk = !self.disk.is_durable(self.disk.last_batch());
        if waits_for_disk {
            self.disk.shown.add_waiting_answer(&reply, self.store.name());
        }
        reply
    }

    /// Makes a client's new metadata fit a header. Returns false if that needs a barrier, and this
    /// peer stops.
    fn fit(&mut self, turn: &mut PeerTurn<'_>, seen: &mut Seen) -> bool {
        if self.is_stopping {
            return self.store.bounds.fits(seen);
        }
        if let Some(barrier) = self.store.barrier_for(turn.wall(), seen) {
            self.push_keyless(turn, barrier);
        }
        true
    }

    /// Makes a client's edits, which the caller has checked, if the version vector, the disk and
    /// the store have room for all of them. `seen` is the client's metadata, and `knowledge`
    /// decides which versions are replaced.
    fn write(
        &mut self,
        turn: &mut PeerTurn<'_>,
        mut edits: Vec<Edit>,
        seen: Option<&Seen>,
        knowledge: WriterKnowledge,
    ) -> Reply {
        if !self.store.has_room_to_write() {
            return Err(StoreError::TooManyReplicas);
        }
        let values = edits.iter_mut().filter_map(|edit| Some((&*edit.key, edit.value.as_mut()?)));
        begin_ttls_and_check_disk(turn, &mut self.disk, values)?;

        // The number of versions that each key should have afterwards: 1, or 0 after a delete.
        let own_versions =
            edits.iter().map(|edit| (edit.key.clone(), usize::from(edit.value.is_some())));
        let own_versions: Vec<(Arc<str>, usize)> = own_versions.collect();

        let most = self.config.max_bytes;
        let Some(EditResult { writes, edited, seen }) =
            self.store.edit_with_knowledge(most, turn.wall(), edits, seen, knowledge)
        else {
            turn.over_limit(Limit::StoreBytes, None);
            return Err(StoreError::Full);
        };
        let origin = if self.holds_writes { Origin::Held } else { Origin::Own };
        self.push_own(turn, writes, origin);

        // Any further version is a sibling that the client has not seen. The answer names such keys
        // in `beside`, so that the client learns of the conflict.
        let beside = own_versions.into_iter().filter(|(key, own)| self.store.get(key).len() > *own);
        let beside = beside.map(|(key, _)| key).collect();
        Ok(Done { edited, beside, seen, copies: 1, ..Done::default() })
    }

    /// Applies a write that a replica of another program relays. It is accepted even if the store
    /// is full, like any write from another replica, because all replicas have to hold the same
    /// data.
    fn relay(
        &mut self,
        turn: &mut PeerTurn<'_>,
        key: Arc<str>,
        mut value: Option<Value>,
        clock: &VersionVector,
    ) -> Reply {
        if !self.store.has_room_for(clock) {
            return Err(StoreError::TooManyReplicas);
        }
        let values = value.iter_mut().map(|value| (&*key, value));
        begin_ttls_and_check_disk(turn, &mut self.disk, values)?;

        // A write that was seen before changes nothing, and is confirmed again.
        if let Some(write) = self.store.apply_relayed(turn.wall(), &key, value, clock) {
            self.push_own(turn, vec![write], Origin::Held);
        }
        self.disk.shown.add(clock);
        Ok(Done::default())
    }

    /// Persists new writes of this replica as one batch, and queues their push.
    pub(super) fn push_own(
        &mut self,
        turn: &mut PeerTurn<'_>,
        writes: Vec<Arc<Write>>,
        origin: Origin,
    ) {
        if !writes.is_empty() {
            self.counters.written += writes.len() as u64;
            let keys = self.persist_applied(turn, &writes, origin);
            let writes = expiry::exported(writes, turn.now);
            self.disk.when_unheld(turn, DeferredAction::PushWrites(writes));
            self.notify_follower(turn, keys, 0);
        }
    }

    /// Reports each change from now on. Those of keys with this prefix count as shown, until
    /// `Shown::unwatch`.
    pub(crate) fn watch(&mut self, prefix: Option<Arc<str>>) {
        self.is_followed = true;
        if let Some(prefix) = prefix {
            self.disk.shown.watch(prefix);
        }
    }

    /// Reports to the program that has subscribed to the store that these keys have just changed,
    /// once the change is on disk. They are one *step*, which has all keys of each batch in it.
    /// `missed` counts changed keys that the caller cannot name, so the program has to read again.
    pub(super) fn notify_follower(
        &mut self,
        turn: &mut PeerTurn<'_>,
        keys: BTreeSet<Arc<str>>,
        missed: u64,
    ) {
        if !self.is_followed || (keys.is_empty() && missed == 0) {
            return;
        }

        let mut changes = Vec::with_capacity(keys.len());
        for key in keys {
            // Each change has the metadata of a client that has read just this key. `fit` shortens
            // it to the size of a header.
            let versions = exported(self.store.get(&key), turn.now);
            let mut seen = self.store.seen_with(&key, None);
            self.fit(turn, &mut seen);
            changes.push(KeyChange { versions, seen, key });
        }

        let report = DeferredAction::NotifyFollower(changes, missed);
        self.disk.when_durable(turn, report);
    }
}

/// Begins the times to live of values that are about to be written, and checks that the disk
/// has room for them. A delete needs none, so clients can always make room.
fn begin_ttls_and_check_disk<'a>(
    turn: &mut PeerTurn<'_>,
    disk: &mut DurableQueue,
    values: impl Iterator<Item = (&'a str, &'a mut Value)>,
) -> Result<(), StoreError> {
    let mut bytes = 0;
    for (key, value) in values {
        value.begin_ttl(turn.now);
        // The disk gets the key and the value twice: in the write, and in the versions of the
        // key.
        bytes += 2 * (WRITE_OVERHEAD + key.len() + value.text().len());
    }

    if bytes > 0 && !disk.admit_for_client(bytes) {
        turn.over_limit(Limit::Unwritten, None);
        return Err(StoreError::DiskFull);
    }
    Ok(())
}
