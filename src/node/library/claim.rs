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

/// A lock that this peer holds, identified by its name. No other member holds it, until the claim
/// is released or lost.
///
/// The name is released when this value is dropped. The peer loses it if no quorum of seeds has
/// answered for most of the lease, or if it leaves.
///
/// A name is granted once this peer's store has what the last holders wrote, unless the claim [is
/// incomplete](Self::is_incomplete). [`Claim::store`] checks that, and the claim itself, at each
/// request.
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
    /// The name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The fencing token. It is greater than that of any earlier holder. Pass it on with each write
    /// to another system, and let that system refuse a token lower than the last one. Then a former
    /// holder that was asleep can do no harm.
    pub fn token(&self) -> u64 {
        self.token.0
    }

    /// Whether the last holder has released the name, or has lost it and may have left its work
    /// half done.
    pub fn last_holder(&self) -> LastHolder {
        self.inherited.last_holder
    }

    /// Whether the name was granted although this peer's store may lack writes of the last holders.
    /// The grant has waited for those until they stopped arriving
    /// ([`PeerConfig::delivery_wait`](crate::PeerConfig::delivery_wait)). The next holder needs
    /// them too, unless this one [gives them up](Self::give_up_lost_writes).
    pub fn is_incomplete(&self) -> bool {
        self.inherited.is_incomplete
    }

    /// Gives the name up without having done any work. The next holder gets the same
    /// [`last_holder`](Self::last_holder) as this one. After a drop it would get
    /// [`LastHolder::Released`].
    pub fn decline(mut self) {
        self.guard.is_granted = false;
    }

    /// The store, for the holder of this name. Its requests fail with [`StoreError::Behind`] while
    /// writes of the last holders may be missing, and with [`StoreError::ClaimLost`] once the claim
    /// is lost or dropped. So a read finds each write of the last holders that a member still has,
    /// and no write follows the next holder's grant.
    ///
    /// A write needs two copies whenever the network has a second member, and fails with
    /// [`StoreError::FewCopies`] if no other peer takes it. [`Store::copies`] changes that.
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

    /// The writes for lack of which [`Claim::store`] has refused its last request with
    /// [`StoreError::Behind`]. None if they have arrived, or the claim is lost. If they
    /// [are lost](MissingWrites::are_lost), the store keeps refusing until a holder
    /// [gives them up](Self::give_up_lost_writes).
    pub async fn missing_writes(&self) -> Option<MissingWrites> {
        self.store().missing_for_holder().await.map(|(_, missing)| missing)
    }

    /// Goes on without the writes of the last holders that no member has. This holder and the later
    /// ones need only what the members have, so [`Claim::store`] may show older values. It does
    /// nothing if no write is missing.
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
    /// If the claim is lost, or the peer has stopped.
    pub async fn give_up_lost_writes(&self) -> Result<(), StoreError> {
        self.store().give_up_lost_writes().await
    }

    /// Waits until the peer no longer holds the name. It ends with the lease also if the peer's
    /// runtime is blocked, provided that another thread polls it.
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

    /// Whether the peer no longer holds the name. It reads the clock, so it is right also in a
    /// program that has blocked the peer's runtime, or was suspended. Once it is true, it stays
    /// true.
    pub fn is_lost(&self) -> bool {
        self.time_left().is_zero()
    }

    /// The time for which no other member gets the name, even if no seed answers any more. Each
    /// renewal extends it, and [`Peer::leave`] ends it. Zero once the claim is lost.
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

    /// The moment at which [`Claim::time_left`] runs out, unless a renewal extends it. An `Instant`
    /// may stand still while the machine sleeps, so read it again before each piece of work. Once
    /// the claim is lost, it is in the past, also for a test that has paused tokio's clock.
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
        /// Waits until this peer holds the lock with this name. At most one member holds it at any
        /// time, so this also elects a leader. Claims are granted in the order in which they began
        /// to wait, also those at one peer.
        ///
        /// # Errors
        ///
        /// If the network has no seeds, the name is too long, too many names are held, or the peer
        /// leaves.
        #[doc(alias("lock", "leader"))]
        pub async fn claim(&self, name: impl Into<Arc<str>>) -> Result<Claim, ClaimError> {
            let request = ClaimRequest { name: name.into(), lease: DEFAULT_LEASE, wait: FOR_EVER };
            self.claim_with(request).await
        }

        /// As [`Peer::claim`], with a lease and a limited wait.
        ///
        /// # Errors
        ///
        /// If somebody else holds the name for the whole wait, or no quorum of seeds answers.
        pub async fn claim_with(&self, request: ClaimRequest) -> Result<Claim, ClaimError> {
            self.claim_with_data(request, DataWait::default()).await
        }

        /// As [`Peer::claim_with`], with a rule for the wait for the writes of the last holders.
        /// Other claims may get the name during that wait.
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
        /// As [`Peer::claim_with`], and [`ClaimError::Behind`] with the writes that are missing.
        pub async fn claim_with_data(
            &self,
            request: ClaimRequest,
            data: DataWait,
        ) -> Result<Claim, ClaimError> {
            self.claim_for(request, ClaimTerm::Program, data).await
        }

        /// As [`Claim::give_up_lost_writes`], for all names and all their holders so far. Call it
        /// once after a restore of the store. It reaches the other peers like a write. A write that
        /// is lost later is still reported.
        ///
        /// # Errors
        ///
        /// If this peer takes no writes now, or has stopped.
        pub async fn give_up_all_lost_writes(&self) -> Result<(), StoreError> {
            self.store().give_up_all_lost_writes().await
        }

        /// The names that are held in the network, in order.
        ///
        /// # Errors
        ///
        /// If no quorum of seeds answers, or the peer has stopped.
        pub async fn claims(&self) -> Result<Vec<NamedClaim>, ClaimError> {
            self.look_up(None).await.map(|(claims, _)| claims)
        }

        /// The claim that holds a name. None if the name is free.
        ///
        /// # Errors
        ///
        /// If no quorum of seeds answers, the name is too long, or the peer has stopped.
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
