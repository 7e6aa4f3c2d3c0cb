//! A name that a program holds: leader election and locks (docs/design/claims.md).

use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

#[cfg(feature = "http")]
use super::handle::Stopped;
use super::handle::also_on_node;
use super::peer::{Peer, PeerHandle};
use super::store::Store;
use crate::clock::sleep_apart;
use crate::node::callers::claim_waiters::{Claimant, Grant, Inherited, Lookup, Validity};
use crate::node::callers::latest;
use crate::node::callers::waiters::PeerWaiters;
use crate::proto::base::mutex::lock;
use crate::proto::kv::request::StoreError;
use crate::proto::machine::RequestId;
use crate::proto::machine::claims::{
    ClaimCommand, ClaimError, ClaimRequest, ClaimTerm, DEFAULT_LEASE, DataWait, HeldName,
    LastHolder, MissingWrites, WaitingLines, Work,
};
use crate::proto::message::claims::{FencingToken, NamedClaim};

/// The wait of [`Peer::claim`]: longer than any process runs.
const FOR_EVER: Duration = Duration::from_secs(u32::MAX as u64);
/// Interval at which [`Claim::lost`] reads the clock. A timer may stand still while the machine
/// sleeps.
const CLOCK_CHECK: Duration = Duration::from_secs(1);

/// A guard for a named lock that this peer holds. No other member holds the lock until it is
/// released or lost.
///
/// Dropping the guard releases the lock. The peer loses the lock if it leaves the network, or if it
/// gets no response from a quorum of seeds for most of the lease.
///
/// A lock is granted once this peer's store has the previous holders' writes, unless the grant
/// [is incomplete](Self::is_incomplete). On every request, [`Claim::store`] checks that the writes
/// are there and that the lock is still held.
///
/// ```
#[doc = include_str!("../../example_setup.txt")]
/// let claim = peer.claim("leader").await?;
/// let holder = peer.holder_of("leader").await?.ok_or("the name is free")?;
/// assert_eq!((holder.holder, holder.token), (Some(peer.address()), claim.token()));
/// tokio::select! {
///     () = claim.lost() => println!("no longer the leader"),
///     () = async { /* the leader's work */ } => {}
/// }
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[doc(alias("lock", "mutex", "lease"))]
pub struct Claim {
    name: Arc<str>,
    token: FencingToken,
    /// Its sender is dropped when the peer reports the loss.
    validity: latest::Receiver<Validity>,
    inherited: Inherited,
    /// The time of the grant, by the system's clock or tokio's, whichever is behind.
    granted: Instant,
    guard: CancelOnDrop,
}

/// Ends a claim or a watch when the program drops it, or stops waiting for it.
#[derive(Debug)]
struct CancelOnDrop {
    peer: PeerHandle,
    /// The number that the host has given to the command. None once it is cancelled, or is to be
    /// kept.
    command: Mutex<Option<Arc<OnceLock<RequestId>>>>,
    /// Whether the program has got its grant.
    is_granted: bool,
}

impl CancelOnDrop {
    /// Returns the guard, and the cell for the number of its command.
    fn new(peer: &PeerHandle) -> (Self, Arc<OnceLock<RequestId>>) {
        let number = Arc::new(OnceLock::new());
        let command = Mutex::new(Some(Arc::clone(&number)));
        (Self { peer: peer.clone(), command, is_granted: false }, number)
    }

    /// Keeps the guard from cancelling. Returns the cell of the command's number, unless it was
    /// disarmed before.
    fn disarm(&self) -> Option<Arc<OnceLock<RequestId>>> {
        lock(&self.command).take()
    }

    fn is_armed(&self) -> bool {
        lock(&self.command).is_some()
    }

    /// Ends the claim or watch at the machine, at most once.
    fn cancel(&self) {
        let Some(command) = self.disarm() else { return };
        let is_granted = self.is_granted;
        self.peer.post(move |waiting| {
            // Without a number, the host has never got the command.
            let request = *command.get()?;
            waiting.claims.lookups.remove(&request);

            // A grant that the program has not got counts as work that was not begun.
            let command = if is_granted {
                ClaimCommand::Cancel { request }
            } else {
                ClaimCommand::Abandon { request }
            };
            Some(command.into())
        });
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        // A task that panics has not finished its work.
        if std::thread::panicking() {
            let held = HeldName { name: Arc::clone(&self.name), token: self.token };
            let finish = ClaimCommand::Finish { held, work: Work::Unfinished };
            self.guard.peer.post(|_| Some(finish.into()));
        }
    }
}

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.cancel();
    }
}

impl Claim {
    /// Returns the name of the lock.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the fencing token, which is greater than that of any earlier holder. Include it in
    /// every write to another system, and have that system reject a token lower than the last one
    /// it saw. A former holder that was paused can then do no harm.
    pub fn token(&self) -> u64 {
        self.token.0
    }

    /// Returns whether the previous holder released the lock, or lost it and may have left its work
    /// half done.
    pub fn last_holder(&self) -> LastHolder {
        self.inherited.last_holder
    }

    /// Returns whether the lock was granted even though this peer's store may be missing writes of
    /// previous holders. The peer waited for those writes until they stopped arriving
    /// ([`PeerConfig::delivery_wait`](crate::PeerConfig::delivery_wait)). The next holder needs
    /// them too, unless this holder [abandons them](Self::give_up_lost_writes).
    pub fn is_incomplete(&self) -> bool {
        self.inherited.is_incomplete
    }

    /// Releases the lock without having done any work. The next holder gets the same
    /// [`last_holder`](Self::last_holder) as this one, whereas after a drop it would get
    /// [`LastHolder::Released`].
    pub fn decline(mut self) {
        self.guard.is_granted = false;
    }

    /// Returns the fenced store for this lock. Its requests fail with [`StoreError::Behind`] while
    /// writes of previous holders may be missing, and with [`StoreError::ClaimLost`] once the lock
    /// is lost or the guard is dropped. So a read sees every write of previous holders that some
    /// member still has, and no acknowledged write takes effect after a request from the next
    /// holder.
    ///
    /// A write needs two copies whenever the network has a second member, and fails with
    /// [`StoreError::FewCopies`] if no other peer accepts it. Use [`Store::copies`] to change that.
    ///
    /// ```
    #[doc = include_str!("../../example_setup.txt")]
    /// let claim = peer.claim("counter").await?;
    /// let store = claim.store();
    /// let count = store.find("counter", None).await?
    ///     .map_or(0, |found| found.versions[0].value.json().as_u64().unwrap_or(0));
    /// store.put("counter", rumormill::Value::new(&(count + 1).into())?, None).await?;
    /// # Ok(()) }
    /// ```
    pub fn store(&self) -> Store {
        let held = HeldName { name: Arc::clone(&self.name), token: self.token };
        self.guard.peer.store().for_holder(held)
    }

    /// Returns the missing writes that made [`Claim::store`] reject its last request with
    /// [`StoreError::Behind`]. Returns `None` if they have arrived, or the lock is lost. If the
    /// writes [are lost](MissingWrites::are_lost), the store keeps rejecting requests until a
    /// holder [abandons them](Self::give_up_lost_writes).
    pub async fn missing_writes(&self) -> Option<MissingWrites> {
        self.store().missing_for_holder().await.map(|(_, missing)| missing)
    }

    /// Abandons the writes of previous holders that no member has. This holder and later ones then
    /// need only what the members have, so [`Claim::store`] may return older values. Does nothing
    /// if no write is missing.
    ///
    /// ```
    #[doc = include_str!("../../example_setup.txt")]
    /// let claim = peer.claim("counter").await?;
    /// let mut count = claim.store().get_as::<u64>("counter").await;
    /// if let Some(missing) = claim.missing_writes().await.filter(|missing| missing.are_lost) {
    ///     eprintln!("the counter may go back: {missing}");
    ///     claim.give_up_lost_writes().await?;
    ///     count = claim.store().get_as("counter").await;
    /// }
    /// assert_eq!(count?, None);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Fails if the lock is lost, or the peer has stopped.
    pub async fn give_up_lost_writes(&self) -> Result<(), StoreError> {
        self.store().give_up_lost_writes().await
    }

    /// Waits until the peer no longer holds the lock. The future completes when the lease expires
    /// even if the peer's runtime is blocked, as long as another thread polls it.
    pub async fn lost(&self) {
        let mut validity = self.validity.clone();
        while !self.is_lost() {
            // The timer has a thread of its own, which no blocked runtime holds up. A test's
            // virtual clock needs tokio's timer.
            let pause = self.time_left().min(CLOCK_CHECK);
            let is_virtual = validity.get().clock().is_virtual();
            let paused = if is_virtual { tokio::time::sleep(pause) } else { sleep_apart(pause) };

            tokio::select! {
                biased;
                _ = validity.next() => {}
                () = paused => {}
            }
        }
    }

    /// Returns whether the peer no longer holds the lock. This reads the clock, so it is correct
    /// even if the program has blocked the peer's runtime or was suspended. Once it is true, it
    /// stays true.
    pub fn is_lost(&self) -> bool {
        self.time_left().is_zero()
    }

    /// Returns how long no other member can get the lock, even if all seeds stop responding. Each
    /// renewal extends this time, and [`Peer::leave`] ends it. Returns zero once the lock is lost.
    pub fn time_left(&self) -> Duration {
        let is_loss_reported = self.validity.is_closed();
        let left = self.validity.get().left();
        if is_loss_reported || left.is_zero() || !self.guard.is_armed() {
            // A renewal that the peer was just counting must not bring the claim back.
            self.guard.cancel();
            return Duration::ZERO;
        }
        left
    }

    /// Returns the instant at which [`Claim::time_left`] runs out, unless a renewal extends it. An
    /// `Instant` may not advance while the machine is suspended, so call this again before each
    /// piece of work. Once the lock is lost, the result is in the past, even in a test that has
    /// paused tokio's clock.
    pub fn valid_until(&self) -> Instant {
        let now = tokio::time::Instant::now().into_std();
        match self.time_left() {
            Duration::ZERO => self.granted,
            left => now + left,
        }
    }

    /// The writes of the last holders that this peer has.
    #[cfg(feature = "http")]
    pub(crate) fn past(&self) -> &crate::proto::base::version_vector::VersionVector {
        &self.inherited.past
    }

    /// Keeps the name until it is released or its time to live is over.
    #[cfg(feature = "http")]
    pub(crate) fn keep(self) {
        self.guard.disarm();
    }

    /// The validity, for a client in another process. It closes with the loss, and keeps its last
    /// value.
    #[cfg(feature = "http")]
    pub(crate) fn validity(&self) -> latest::Receiver<Validity> {
        self.validity.clone()
    }
}

/// The holder of a name, each time that it changes.
#[cfg(feature = "http")]
pub(crate) struct HolderWatch {
    pub found: tokio::sync::mpsc::Receiver<Result<Vec<NamedClaim>, ClaimError>>,
    _guard: CancelOnDrop,
}

also_on_node!(
    #[node(Peer)]
    impl PeerHandle {
        /// Waits until this peer holds the lock with this name. At most one member holds it at a
        /// time, so you can also use this to elect a leader. Lock requests are granted in the order
        /// in which they started waiting, even if they come from the same peer.
        ///
        /// # Errors
        ///
        /// Fails if the network has no seeds, the name is too long, too many locks are held, or the
        /// peer leaves.
        #[doc(alias("lock", "leader"))]
        pub async fn claim(&self, name: impl Into<Arc<str>>) -> Result<Claim, ClaimError> {
            let request = ClaimRequest { name: name.into(), lease: DEFAULT_LEASE, wait: FOR_EVER };
            self.claim_with(request).await
        }

        /// Like [`Peer::claim`], but with a custom lease and a timeout.
        ///
        /// # Errors
        ///
        /// Fails if someone else holds the lock until the timeout, or no quorum of seeds responds.
        pub async fn claim_with(&self, request: ClaimRequest) -> Result<Claim, ClaimError> {
            self.claim_with_data(request, DataWait::default()).await
        }

        /// Like [`Peer::claim_with`], but also sets how to wait for the previous holders' writes.
        /// Other lock requests may be granted during that wait.
        ///
        /// ```
        #[doc = include_str!("../../example_setup.txt")]
        /// use std::time::Duration;
        /// use rumormill::{ClaimRequest, DataWait};
        ///
        /// let request = ClaimRequest {
        ///     name: "ledger".into(),
        ///     lease: Duration::from_secs(5),
        ///     wait: Duration::from_secs(60),
        /// };
        /// let claim = peer.claim_with_data(request, DataWait::default().required()).await?;
        /// assert!(!claim.is_incomplete());
        /// # Ok(()) }
        /// ```
        ///
        /// # Errors
        ///
        /// Same as [`Peer::claim_with`]. Also fails with [`ClaimError::Behind`], which describes
        /// the missing writes.
        pub async fn claim_with_data(
            &self,
            request: ClaimRequest,
            data: DataWait,
        ) -> Result<Claim, ClaimError> {
            self.claim_for(request, ClaimTerm::Program, data).await
        }

        /// Like [`Claim::give_up_lost_writes`], but for all locks and all their holders so far.
        /// Call it once after restoring the store. It is replicated to the other peers like a
        /// write. A write that is lost later is still reported.
        ///
        /// # Errors
        ///
        /// Fails if this peer is not accepting writes, or has stopped.
        pub async fn give_up_all_lost_writes(&self) -> Result<(), StoreError> {
            self.store().give_up_all_lost_writes().await
        }

        /// Lists the locks that are held in the network, sorted by name.
        ///
        /// # Errors
        ///
        /// Fails if no quorum of seeds responds, or the peer has stopped.
        pub async fn claims(&self) -> Result<Vec<NamedClaim>, ClaimError> {
            self.look_up(None).await.map(|(claims, _)| claims)
        }

        /// Returns the current holder of a lock, or `None` if the lock is free.
        ///
        /// # Errors
        ///
        /// Fails if no quorum of seeds responds, the name is too long, or the peer has stopped.
        pub async fn holder_of(
            &self,
            name: impl Into<Arc<str>>,
        ) -> Result<Option<NamedClaim>, ClaimError> {
            let (mut claims, _) = self.look_up(Some(name.into())).await?;
            Ok(claims.pop())
        }
    }
);

impl PeerHandle {
    /// Requests a lock, and waits for the grant. `term` sets how the lock ends, and `data` how the
    /// grant waits for the writes of its last holders. Dropping the future withdraws the claim.
    pub(crate) async fn claim_for(
        &self,
        request: ClaimRequest,
        term: ClaimTerm,
        data: DataWait,
    ) -> Result<Claim, ClaimError> {
        // An unordered handle has opted out of all waits for earlier writes.
        let data = self.is_ordered.then_some(data);
        let name = Arc::clone(&request.name);

        // The guard exists before the command is sent, so that it also ends a claim whose caller
        // gives up.
        let (mut guard, number) = CancelOnDrop::new(self);
        let granted = self.command_claims(move |waiting, answer| {
            let id = *number.get_or_init(|| waiting.next_request());
            waiting.claims.granted.insert(id, Claimant { name: Arc::clone(&request.name), answer });
            ClaimCommand::Claim { request: id, claim: request, term, data }
        });
        let Grant { token, validity, inherited } = granted.await??;

        guard.is_granted = true;
        // Once the claim is lost, `valid_until` needs some instant in the past, and returns this
        // one. So it has to be in the past by both clocks, also in a test that has paused tokio's.
        let granted = Instant::now().min(tokio::time::Instant::now().into_std());
        Ok(Claim { name, token, validity, inherited, granted, guard })
    }

    /// Gives the machine the command that `ask` returns, and waits for the answer.
    async fn command_claims<T: Send + 'static>(
        &self,
        ask: impl FnOnce(&mut PeerWaiters, oneshot::Sender<T>) -> ClaimCommand + Send + 'static,
    ) -> Result<T, ClaimError> {
        let answer = self.ask(|waiting, answer| Some(ask(waiting, answer).into()));
        answer.await.map_err(|_| ClaimError::Leaving)
    }

    /// Looks up the holder of a name, or the holders and the lines of all names.
    pub(crate) async fn look_up(
        &self,
        name: Option<Arc<str>>,
    ) -> Result<(Vec<NamedClaim>, WaitingLines), ClaimError> {
        let found = self.command_claims(|waiting, answer| {
            let request = waiting.next_request();
            waiting.claims.lookups.insert(request, Lookup::Once(answer));
            ClaimCommand::Look { request, name, watches: false }
        });
        let (claims, lines) = found.await?;
        Ok((claims?, lines))
    }

    /// Lets the claim with this token end after `ttl` from now.
    #[cfg(feature = "http")]
    pub(crate) async fn renew(
        &self,
        name: Arc<str>,
        token: u64,
        ttl: Duration,
    ) -> Result<(), ClaimError> {
        let renewed = self.command_claims(move |waiting, answer| {
            let id = waiting.next_request();
            waiting.claims.granted.insert(id, Claimant { name: Arc::clone(&name), answer });
            ClaimCommand::Renew { request: id, name, token: FencingToken(token), ttl }
        });
        renewed.await?.map(drop)
    }

    /// Sets the state of this grant's work, which the next holder of the name sees.
    #[cfg(feature = "http")]
    pub(crate) async fn finish(
        &self,
        name: Arc<str>,
        token: u64,
        work: Work,
    ) -> Result<(), Stopped> {
        let held = HeldName { name, token: FencingToken(token) };
        self.command(move |_| Some(ClaimCommand::Finish { held, work }.into())).await
    }

    /// Gives up the name that was granted with this token. Without a token, it takes the name from
    /// any claim at this peer. Returns false if there is no such claim.
    #[cfg(feature = "http")]
    pub(crate) async fn release(
        &self,
        name: Arc<str>,
        token: Option<u64>,
    ) -> Result<bool, Stopped> {
        let token = token.map(FencingToken);
        self.ask(move |waiting, answer| {
            let request = waiting.next_request();
            waiting.claims.ending.insert(request, answer);
            if let Some(token) = token {
                waiting.claims.end(&name, token);
            }
            Some(ClaimCommand::End { request, name, token }.into())
        })
        .await
    }

    /// Follows the holder of a name. The watch ends if more than `room` results wait.
    #[cfg(feature = "http")]
    pub(crate) async fn watch_holder(
        &self,
        name: Arc<str>,
        room: usize,
    ) -> Result<HolderWatch, ClaimError> {
        let (to, found) = tokio::sync::mpsc::channel(room);
        let (guard, number) = CancelOnDrop::new(self);

        let begun = self.command_claims(move |waiting, begun| {
            let id = *number.get_or_init(|| waiting.next_request());
            waiting.claims.lookups.insert(id, Lookup::Watch(to));
            let _ = begun.send(());
            ClaimCommand::Look { request: id, name: Some(name), watches: true }
        });

        begun.await?;
        Ok(HolderWatch { found, _guard: guard })
    }
}
