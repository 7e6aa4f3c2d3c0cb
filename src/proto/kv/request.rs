//! The requests of clients with their answers, and what a replica persists and counts.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

pub use super::condition::Condition;
#[cfg(feature = "planted")]
pub use super::condition::ETag;
use super::store::{Entry, Listing, RESERVED_KEY};
use super::value::{Value, ValueError};
pub use super::write::{Edit, Edited};
use super::write::{Version, Write, size_of};
use crate::proto::base::replica_name::Replica;
use crate::proto::base::version_vector::{Dot, Seen, VersionVector};
use crate::proto::machine::claims::Fence;

/// Maximum number of writes in one batch. A batch runs in a single turn, which blocks all other
/// work.
pub(crate) const MAX_EDITS: usize = 1_000;

/// A request of a client to the store.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Request {
    /// Read a key.
    Get(Arc<str>),
    /// Write a value or delete a key, if the condition holds for this replica's versions of the
    /// key.
    Edit(Edit, Condition),
    /// Make all of these writes, each to a different key, or none of them.
    All(Vec<Edit>),
    /// Like `All`, but only if all conditions hold for this replica's versions of the keys.
    AllIf(Vec<(Edit, Condition)>),
    /// List keys.
    List(Listing),
    /// Delete the first `MAX_EDITS` keys with this prefix that follow the key `after`, as a batch.
    /// No write comes between finding and deleting them. The answer lists them, and the next key if
    /// there is one.
    DeletePage { prefix: String, after: Option<String> },
    /// A write or delete relayed by a replica of another implementation, with its version vector.
    Relayed(Arc<str>, Option<Value>, VersionVector),
    /// Write these values of a backup, all or none. With `adds` they become siblings, and may have
    /// the same key. Otherwise each replaces the values of its key.
    Restore { values: Vec<(Arc<str>, Value)>, adds: bool },
}

impl Request {
    /// Whether it may change a key.
    pub fn writes(&self) -> bool {
        !matches!(self, Self::Get(_) | Self::List(_))
    }

    /// Bytes of the keys and values that it writes.
    pub(crate) fn bytes(&self) -> usize {
        let size = |key: &str, value: Option<&Value>| {
            key.len() + value.map_or(0, |value| value.text().len())
        };
        let of_edit = |edit: &Edit| size(&edit.key, edit.value.as_ref());
        match self {
            Self::Get(_) | Self::List(_) => 0,
            Self::DeletePage { prefix, .. } => prefix.len(),
            Self::Edit(edit, _) => of_edit(edit),
            Self::All(edits) => edits.iter().map(of_edit).sum(),
            Self::AllIf(edits) => edits.iter().map(|(edit, _)| of_edit(edit)).sum(),
            Self::Relayed(key, value, _) => size(key, value.as_ref()),
            Self::Restore { values, .. } => {
                values.iter().map(|(key, value)| size(key, Some(value))).sum()
            }
        }
    }

    /// Whether its outcome would take a key for absent, at a replica that `has` only some keys.
    /// That includes lists, conditions, and deletes, which do nothing to an absent key.
    pub(crate) fn relies_on_absence(&self, has: impl Fn(&str) -> bool) -> bool {
        let relies = |edit: &Edit, condition: &Condition| {
            let reads = edit.value.is_none() || *condition != Condition::default();
            reads && !has(&edit.key)
        };
        match self {
            Self::DeletePage { .. } => true,
            Self::Get(key) => !has(key),
            Self::List(listing) => listing.limit != Some(0),
            Self::Edit(edit, condition) => relies(edit, condition),
            Self::All(edits) => edits.iter().any(|edit| relies(edit, &Condition::default())),
            Self::AllIf(edits) => edits.iter().any(|(edit, condition)| relies(edit, condition)),
            Self::Relayed(..) | Self::Restore { .. } => false,
        }
    }
}

/// The number of replicas that need a write on their disks before it is confirmed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Copies {
    /// Two, or one while no neighbour takes the write. A fenced write then still needs a second
    /// peer, if the network has a second member.
    #[default]
    Default,
    /// Only this replica.
    One,
    /// Only this replica, but the answer is held for up to this time (`peer::copy_waits`).
    Throttled(Duration),
    /// This many, this replica included. The write fails if they take longer than `within`.
    Exactly { count: usize, within: Duration },
}

/// A request, with all that decides when it is served and answered.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ClientRequest {
    /// Its answer carries this number.
    pub token: u64,
    pub request: Request,
    /// The writes that the client has seen. `None` means every write that this replica has.
    pub seen: Option<Seen>,
    pub copies: Copies,
    /// The grants that have to last. There are several if one lock was taken inside another.
    pub fences: Vec<Fence>,
}

impl ClientRequest {
    /// A request with the default copies, and without a lock.
    pub fn plain(token: u64, request: Request, seen: Option<Seen>) -> Self {
        Self { token, request, seen, copies: Copies::Default, fences: Vec::new() }
    }
}

/// The answer to a client.
pub type Reply = Result<Done, StoreError>;

/// The result of a request that succeeded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Done {
    /// The result of each write, in the order of the request.
    pub edited: Vec<Edited>,
    /// Keys that were written or deleted, and that still have siblings of other clients.
    pub beside: Vec<Arc<str>>,
    /// The versions of a key that was read. The default version to display comes first.
    pub versions: Vec<Version>,
    /// The listed keys, in order.
    pub entries: Vec<Entry>,
    /// The new metadata of the client. Empty after a relayed write, which has no client at this
    /// replica.
    pub seen: Seen,
    /// Number of replicas that are known to have a write on disk, this one included. 0 after a
    /// read.
    pub copies: usize,
}

/// Why a request failed. The HTTP API and the console show the same error messages.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// The key does not exist. Contains the client's updated metadata, which records that the key
    /// is gone.
    #[error("Key does not exist")]
    NotFound(Seen),
    /// The key has versions, but the client has seen none of them, so there is nothing to delete.
    #[error("Key has values that this client has not seen")]
    Unseen {
        /// The versions of the key, at least one.
        versions: Vec<Version>,
        /// The client's updated metadata.
        seen: Seen,
    },
    /// The condition does not hold for this replica's versions of the key.
    #[error("Key has other values than the condition names")]
    Changed {
        /// The versions of the key. Empty if the key does not exist.
        versions: Vec<Version>,
        /// The client's updated metadata.
        seen: Seen,
    },
    /// One write in a batch failed, so none was applied.
    #[error("{error} ({key:?}); nothing was written")]
    OneOf {
        /// The key of that write.
        key: Arc<str>,
        /// Why that write failed.
        error: Box<StoreError>,
    },
    /// The request was made under a lock that has been lost.
    #[error(
        "the claim is lost, so another member may hold the name; stop the work, and claim it again"
    )]
    ClaimLost,
    /// The batch has more than `MAX_EDITS` writes.
    #[error("at most {MAX_EDITS} writes are done together")]
    TooManyEdits,
    /// Two of the writes are to the same key.
    #[error("each write has to be of another key")]
    SameKey,
    /// The key would have too many siblings.
    #[error(
        "too many values stand beside each other; read the key, and write with what that gives you"
    )]
    TooManySiblings,
    /// The version vector has no room for another replica, so other replicas would reject the
    /// write.
    #[error("too many replicas have written to this store; send the write to one that already has")]
    TooManyReplicas,
    /// The store would exceed its maximum size.
    #[error(
        "Store is full; delete keys or write shorter values, or start the peer with a greater --max-store-bytes"
    )]
    Full,
    /// Writes that the client has seen did not arrive at this replica in time.
    #[error("Causal dependencies not satisfied; try again later")]
    Behind,
    /// This peer has just started, and is still fetching data from other replicas.
    #[error("This replica still fetches what the others hold; try again later")]
    Joining,
    /// The key cannot be written.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// Other replicas would reject the value.
    #[error(transparent)]
    Value(#[from] ValueError),
    /// The key is empty. Other replicas would treat the write as a seal.
    #[error("Key is empty")]
    NoKey,
    /// The key is `.` or `..`, which HTTP clients normalise out of a URL path.
    #[error(
        "Key cannot be . or ..: no URL reaches it, since clients take both for steps within a path; \
         choose another name"
    )]
    Step,
    /// The peer has stopped.
    #[error("the peer has stopped")]
    Stopped,
    /// This peer's data volume has no room for the write.
    #[error("Disk is full; delete keys, or free some space on the volume of --data-dir")]
    DiskFull,
    /// The peer was started with `replicates(false)`.
    #[error(
        "this peer holds no replica; use the store of another peer, or start it with replicates(true)"
    )]
    NoReplica,
    /// This peer's disk has stopped responding. A write that was waiting for it may still take
    /// effect.
    #[error("The disk of this replica does not answer; try another replica")]
    DiskStalled,
    /// A key's value does not have the requested type.
    #[error("the value of {key:?} has another type: {reason}")]
    Type {
        /// The key.
        key: Arc<str>,
        /// How the value differs from the type.
        reason: String,
    },
    /// The write was applied, but fewer replicas than requested acknowledged it in time. It
    /// continues to replicate.
    #[error("{}", few_copies(*copies, *waited))]
    FewCopies {
        /// The number of replicas that have the write on disk, including this one.
        copies: usize,
        /// How long the write waited.
        waited: Duration,
        /// The client's updated metadata.
        seen: Seen,
    },
    /// A lock holder's write was applied, but the grant had ended by the time its copies were
    /// acknowledged. The write continues to replicate.
    #[error(
        "Written, but the claim was lost before the copies were confirmed; the next holder may not see the write, and it is not taken back"
    )]
    CopiedLate,
    /// The write was applied, but this error occurred before it was acknowledged. Only the HTTP API
    /// sees this variant. A program gets the inner error; see
    /// [`StoreError::may_have_taken_effect`].
    #[error(transparent)]
    Unconfirmed(Box<StoreError>),
}

impl StoreError {
    /// Returns whether a write that failed with this error may still have taken effect. Read the
    /// key before you retry such a write at another peer. Otherwise both writes would be kept, and
    /// deleting one would leave the other.
    pub fn may_have_taken_effect(&self) -> bool {
        matches!(
            self,
            Self::DiskStalled
                | Self::Stopped
                | Self::FewCopies { .. }
                | Self::CopiedLate
                | Self::Unconfirmed(_)
        )
    }

    /// This error in place of `reply`, whose write may have been applied.
    pub(crate) fn instead_of(self, reply: &Reply) -> Self {
        if reply.is_ok() { Self::Unconfirmed(Box::new(self)) } else { self }
    }
}

/// The text of [`StoreError::FewCopies`].
fn few_copies(copies: usize, waited: Duration) -> String {
    let place = if copies == 1 { "this replica".to_owned() } else { format!("{copies} replicas") };
    let further = if copies == 1 { "other" } else { "further" };
    let rule = if copies == 1 {
        " (in a network of several machines, copies=2 needs two of them)"
    } else {
        ""
    };
    format!(
        "Written at {place} only: no {further} peer has it after {waited:?}{rule}; it is not taken back, and still spreads"
    )
}

/// Why a key cannot be written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum KeyError {
    /// The key has more characters than this peer allows.
    #[error(
        "Key is too long: it has more characters than `PeerConfig::max_key` of this peer allows"
    )]
    TooLong,
    /// The HTTP API uses this name for something else.
    #[error("Key is reserved")]
    Reserved,
}

/// Checks whether a key can be written, with at most `most` characters.
///
/// # Errors
///
/// If the key is reserved or too long.
pub(crate) fn check_key(key: &str, most: usize) -> Result<(), KeyError> {
    if key == RESERVED_KEY {
        Err(KeyError::Reserved)
    } else if key.chars().count() > most {
        Err(KeyError::TooLong)
    } else {
        Ok(())
    }
}

/// Checks whether a client can create a key, with at most `most` characters. A key that fails this
/// check may still exist, and is accepted from other replicas.
///
/// # Errors
///
/// If the key is empty, `.`, `..`, reserved or too long.
pub(crate) fn check_new_key(key: &str, most: usize) -> Result<(), StoreError> {
    match key {
        "" => Err(StoreError::NoKey),
        "." | ".." => Err(StoreError::Step),
        _ => Ok(check_key(key, most)?),
    }
}

impl Request {
    pub fn put(key: impl Into<Arc<str>>, value: Value) -> Self {
        Self::Edit(Edit { key: key.into(), value: Some(value) }, Condition::default())
    }

    pub fn delete(key: impl Into<Arc<str>>) -> Self {
        Self::Edit(Edit { key: key.into(), value: None }, Condition::default())
    }

    /// A list without keys. Its answer shows that the replica serves clients and has the client's
    /// writes. Its metadata requires all writes of the replica.
    pub(crate) fn no_key() -> Self {
        Self::List(Listing { limit: Some(0), ..Listing::default() })
    }

    /// A list of one key. Its answer shows that the replica serves reads.
    #[cfg(feature = "http")]
    pub(crate) fn first_key() -> Self {
        Self::List(Listing { limit: Some(1), ..Listing::default() })
    }

    /// Validates the request without reading the store. Keys may have up to `max_key` characters.
    ///
    /// # Errors
    ///
    /// If a key or value is invalid, or a batch is too large or repeats a key.
    pub fn check(&self, max_key: usize) -> Result<(), StoreError> {
        match self {
            Request::Edit(Edit { key, value: Some(value) }, _) => check_write(key, value, max_key),
            Request::Relayed(key, value, _) => {
                check_key(key, max_key)?;
                if let Some(value) = value {
                    value.check()?;
                }
                Ok(())
            }
            Request::All(edits) => check_edits(edits.iter(), max_key),
            Request::AllIf(edits) => check_edits(edits.iter().map(|(edit, _)| edit), max_key),
            Request::Restore { values, .. } => {
                values.iter().try_for_each(|(key, value)| check_write(key, value, max_key))
            }
            Request::Get(_) | Request::Edit(..) | Request::List(_) | Request::DeletePage { .. } => {
                Ok(())
            }
        }
    }
}

/// Checks whether other replicas would accept this write. They apply this replica's writes in
/// order, so one refused write would block all later ones.
fn check_write(key: &str, value: &Value, max_key: usize) -> Result<(), StoreError> {
    check_new_key(key, max_key)?;
    Ok(value.check()?)
}

/// Checks a batch: its length, each of its values with its key, and that no key occurs twice.
fn check_edits<'a>(
    edits: impl ExactSizeIterator<Item = &'a Edit>,
    max_key: usize,
) -> Result<(), StoreError> {
    if edits.len() > MAX_EDITS {
        return Err(StoreError::TooManyEdits);
    }

    let mut keys = BTreeSet::new();
    for Edit { key, value } in edits {
        if let Some(value) = value {
            check_write(key, value, max_key).map_err(|error| error.of(key))?;
        }
        if !keys.insert(key) {
            return Err(StoreError::SameKey.of(key));
        }
    }
    Ok(())
}

impl StoreError {
    /// Wraps this error with the key that made a batch fail.
    pub(super) fn of(self, key: &Arc<str>) -> Self {
        Self::OneOf { key: key.clone(), error: Box::new(self) }
    }

    fn seen_mut(&mut self) -> Option<&mut Seen> {
        match self {
            Self::NotFound(seen)
            | Self::Unseen { seen, .. }
            | Self::Changed { seen, .. }
            | Self::FewCopies { seen, .. } => Some(seen),
            Self::OneOf { error, .. } => error.seen_mut(),
            _ => None,
        }
    }

    /// Returns the client's updated metadata, if the error contains it.
    pub fn seen(&self) -> Option<&Seen> {
        match self {
            Self::NotFound(seen)
            | Self::Unseen { seen, .. }
            | Self::Changed { seen, .. }
            | Self::FewCopies { seen, .. } => Some(seen),
            Self::OneOf { error, .. } => error.seen(),
            _ => None,
        }
    }
}

/// The new metadata in a reply, to be changed.
pub(super) fn seen_in(reply: &mut Reply) -> Option<&mut Seen> {
    match reply {
        Ok(done) => Some(&mut done.seen),
        Err(error) => error.seen_mut(),
    }
}

/// The new metadata of the client, if the reply carries it.
pub fn seen_of(reply: &Reply) -> Option<&Seen> {
    match reply {
        Ok(done) => Some(&done.seen),
        Err(error) => error.seen(),
    }
}

/// A change to a key, as reported to an application that watches the store.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct KeyChange {
    pub key: Arc<str>,
    /// The key's current versions. Empty if it was deleted.
    pub versions: Vec<Version>,
    /// The metadata of a client that has seen these versions.
    pub seen: Seen,
}

impl KeyChange {
    /// An upper bound on the size of this change in bytes.
    pub fn size(&self) -> usize {
        self.seen.size() + self.versions.iter().map(Version::size).sum::<usize>()
    }
}

/// One change of a replica's durable state.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum StoreChange {
    /// The name of this replica for all further writes.
    Named(Replica),
    /// A write was applied. The new versions of its key are recorded as a separate change.
    Write(Arc<Write>),
    /// The versions that a key has now.
    Versions(Arc<str>, Vec<Version>),
    /// The replica has seen all writes of this version vector, at this Lamport time.
    Seen(VersionVector, u64),
    /// The replica has the writes of this dot's replica only up to that dot, whose count may be 0.
    /// Its later ones have got other dots.
    CutBack(Dot),
}

impl StoreChange {
    /// The first change of a batch with a piece of a snapshot. The piece takes effect with the next
    /// batch that has a real `Seen`. A batch with nothing but this mark discards the pieces so far.
    /// Only hosts of this crate get such batches.
    pub(crate) fn piece_mark() -> Self {
        Self::Seen(VersionVector::new(), u64::MAX)
    }

    /// Upper bound on its bytes.
    pub(crate) fn size(&self) -> usize {
        match self {
            StoreChange::Named(name) => name.len(),
            StoreChange::Write(write) => write.size(),
            StoreChange::Versions(key, versions) => size_of(key, versions),
            StoreChange::Seen(clock, _) => clock.size(),
            StoreChange::CutBack(last) => last.replica.len(),
        }
    }
}

/// Counters since the start of this process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreCounters {
    /// Writes made for clients of this replica.
    pub written: u64,
    /// Writes accepted from other replicas.
    pub received: u64,
    /// Writes received again.
    pub duplicates: u64,
    /// Writes sent because contexts differed.
    pub repaired: u64,
    /// Clock compaction writes (seals) made by this replica.
    pub seals: u64,
    /// Snapshots merged.
    pub snapshots: u64,
    /// Requests that were answered with [`StoreError::Behind`].
    pub behind: u64,
    /// Writes refused because they were invalid, their value did not match its `cid`, or there was
    /// no room for their replica.
    pub refused: u64,
}
