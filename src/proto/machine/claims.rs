//! The commands about claims, their errors, and the votes that a seed persists. A claim is a name
//! that has at most one holder at any time (docs/design/claims.md).

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::RequestId;
use super::config::MAX_WAIT;
use crate::proto::base::address::Addr;
use crate::proto::base::time::Time;
use crate::proto::base::version_vector::VersionVector;
use crate::proto::message::claims::{FencingToken, MAX_NAME, MAX_NAMES, NamedClaim};

/// The lease of a claim that names none.
pub const DEFAULT_LEASE: Duration = Duration::from_secs(5);

/// A program's request for a lock, which the API calls a *claim*. A lock is identified by its name.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ClaimRequest {
    pub name: Arc<str>,
    pub lease: Duration,
    /// How long to wait for the lock while someone else holds it.
    pub wait: Duration,
}

/// How the previous holder of a lock ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum LastHolder {
    /// The seeds remember no previous holder.
    #[default]
    Unknown,
    /// The holder released the lock.
    Released,
    /// The holder crashed, was cut off, or ran out of time, so it may have left its work half done.
    Lost,
}

/// How a lock request waits for the previous holders' writes
/// ([`Peer::claim_with_data`](crate::Peer::claim_with_data)).
///
/// By default it waits as long as those writes keep arriving. If they stop, the lock is granted
/// anyway, and the grant [is incomplete](crate::Claim::is_incomplete).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct DataWait {
    pub(crate) is_required: bool,
    pub(crate) limit: Option<Duration>,
}

impl DataWait {
    /// Never accepts an incomplete grant. The request keeps trying until its timeout, and then
    /// fails with [`ClaimError::Behind`].
    #[must_use]
    pub fn required(self) -> Self {
        Self { is_required: true, ..self }
    }

    /// Makes the request fail with [`ClaimError::Behind`] if the writes take longer than `limit`.
    #[must_use]
    pub fn at_most(self, limit: Duration) -> Self {
        Self { limit: Some(limit.min(MAX_WAIT)), ..self }
    }
}

/// The writes of a lock's previous holders that a peer is, or may be, missing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct MissingWrites {
    /// Number of writes that are known to be missing. Writes that these depend on may be missing
    /// too.
    pub count: u64,
    /// The addresses of the peers that accepted those writes.
    pub writers: Vec<Addr>,
    /// The members that may have more writes, and have not responded.
    pub silent: Vec<Addr>,
    /// Whether all members have responded, and one of those writes is on none of them. Waiting then
    /// helps only if a peer returns with its data.
    /// [`Claim::give_up_lost_writes`](crate::Claim::give_up_lost_writes) abandons the lost writes.
    pub are_lost: bool,
    /// Whether they are lost although a member runs at each writer's address. Starting a writer
    /// does not help then.
    pub(crate) are_writers_back: bool,
}

impl fmt::Display for MissingWrites {
    /// Explains to a user which writes are missing and why, by the facts that apply. For example:
    /// "2 writes of 10.0.0.1:6000 have not arrived; no member has them all".
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = Vec::new();

        let of = if self.writers.is_empty() {
            String::new()
        } else {
            format!(" of {}", Addr::name_some(&self.writers))
        };
        match self.count {
            0 => {}
            1 => parts.push(format!("1 write{of} has not arrived")),
            count => parts.push(format!("{count} writes{of} have not arrived")),
        }

        if !self.silent.is_empty() {
            parts.push(format!("no answer from {}", Addr::name_some(&self.silent)));
        }

        if self.are_lost {
            let writes = if self.count == 1 { "it" } else { "them all" };
            let back = if self.are_writers_back { ", although the writer runs again" } else { "" };
            parts.push(format!("no member has {writes}{back}"));
        }

        if parts.is_empty() {
            return f.write_str("the members are not known yet");
        }
        f.write_str(&parts.join("; "))
    }
}

/// The state of a holder's work at the end of its claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Work {
    Finished,
    /// The next holder's grant reports the last holder as lost.
    Unfinished,
    /// The next holder inherits all that this one has inherited.
    NotBegun,
}

/// One grant of a name.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct HeldName {
    pub name: Arc<str>,
    pub token: FencingToken,
}

/// A grant on which a request to the store depends.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Fence {
    pub held: HeldName,
    /// Whether the client may go on after the release of the grant, as a server does that the
    /// holder has started. Its requests are plain then, and are refused only if the grant was lost.
    pub outlives_release: bool,
}

impl From<HeldName> for Fence {
    fn from(held: HeldName) -> Self {
        Self { held, outlives_release: false }
    }
}

/// The end of a claim, besides a release and the loss of the seeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ClaimTerm {
    /// It ends at once when the peer leaves.
    Program,
    /// A client in another process receives each time that is left. The name stays taken for that
    /// time, unless the claim is cancelled.
    Client,
    /// It ends after this time, unless it is renewed. The name stays taken for that time.
    Ttl(Duration),
}

/// A command about claims. The reply repeats its `request`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ClaimCommand {
    /// Claim a name. Without `data` the claim does without the order. Answered with
    /// [`ClaimReply::Claimed`].
    Claim { request: RequestId, claim: ClaimRequest, term: ClaimTerm, data: Option<DataWait> },
    /// Let the claim with this token end after `ttl` from now. Answered with
    /// [`ClaimReply::Claimed`].
    Renew { request: RequestId, name: Arc<str>, token: FencingToken, ttl: Duration },
    /// Give up the name if it was granted with this token.
    Release { name: Arc<str>, token: FencingToken },
    /// As `Release`. Without a token, take the name from any claim at this peer.
    /// Answered with [`ClaimReply::Ended`].
    End { request: RequestId, name: Arc<str>, token: Option<FencingToken> },
    /// Set the state of the work that the next holder sees, however this claim ends.
    Finish { held: HeldName, work: Work },
    /// End the claim or the watch of this request, whether it is still pending or was granted.
    Cancel { request: RequestId },
    /// As `Cancel`, for a caller that has not got its answer. So a grant counts as
    /// [`Work::NotBegun`].
    Abandon { request: RequestId },
    /// Look up the holder of a name, or of all names. Answered with [`ClaimReply::Found`], and with
    /// `watches` again after each change.
    Look { request: RequestId, name: Option<Arc<str>>, watches: bool },
}

/// A peer's reply to a [`ClaimCommand`], or a notification about a claim that it holds.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ClaimReply {
    /// The fencing token of the *grant*, which is the success of a claim, or why the name was not
    /// granted.
    Claimed { request: RequestId, result: Result<FencingToken, ClaimError> },
    /// A claim is valid up to this time now. The first one of a claim comes just before its grant.
    Valid { name: Arc<str>, token: FencingToken, until: Time },
    /// The last holder of a name. The peer reports it just before the grant. With `is_incomplete`,
    /// this replica may lack writes of the last holders. `past` stands for those that it has, and
    /// is empty for an unordered claim.
    Inherited { held: HeldName, last_holder: LastHolder, is_incomplete: bool, past: VersionVector },
    /// This peer no longer holds the claim with this token.
    Lost { name: Arc<str>, token: FencingToken },
    /// Whether this peer held the claim that was to be ended.
    Ended { request: RequestId, was_held: bool },
    /// The claims that members hold, in order of name, or why they are unknown. A lookup of all
    /// names also has `lines`.
    Found { request: RequestId, claims: Result<Vec<NamedClaim>, ClaimError>, lines: WaitingLines },
}

/// The peers that wait for a name. A peer stands in line once, however many of its clients wait.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct WaitingLine {
    /// The first ones, in order.
    pub first: Vec<Addr>,
    /// Number of all.
    pub length: u64,
}

/// The line of each name that has waiters.
pub type WaitingLines = BTreeMap<Arc<str>, WaitingLine>;

/// Why a lock was not granted.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
#[non_exhaustive]
pub enum ClaimError {
    /// Someone else holds the lock.
    #[error("{by} holds it")]
    Held {
        /// The member that holds the lock. It may be this peer.
        by: Addr,
    },
    /// No quorum of seeds responded in time.
    #[error("no quorum of seeds has answered; are enough of them running, and upgraded?")]
    NoQuorum,
    /// The network has no seeds, which locks require.
    #[error("this network has no seeds, and only seeds can grant a name")]
    NoSeeds,
    /// The name is empty or too long.
    #[error("a name has 1 to {MAX_NAME} bytes")]
    Name,
    /// The lease is too short or too long.
    #[error("a lease lasts half a second to ten minutes")]
    Lease,
    /// The peer is leaving, or has stopped.
    #[error("the peer is leaving the network")]
    Leaving,
    /// The seeds have no room for another lock.
    #[error("{MAX_NAMES} names are held, and the seeds keep no more; release some")]
    Full,
    /// The grant to renew or release has ended, or belongs to another peer.
    #[error(
        "this peer holds no grant of the name with that token; stop the work, and claim it again"
    )]
    Over,
    /// The previous holders' writes did not arrive within the request's [`DataWait`].
    #[error("this peer may lack writes of the last holders: {0}")]
    Behind(MissingWrites),
}

/// The votes for one name, as a seed keeps them on disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StoredClaim {
    pub name: Arc<str>,
    /// The token of this seed's vote. Without a vote it is the greatest known token. In the entry
    /// without a name it is the greatest token of the forgotten names.
    pub token: u64,
    /// The peer that has this seed's vote.
    pub holder: Option<Addr>,
    /// The lease of this seed's vote in milliseconds. Without a vote it is the token up to which
    /// all claims are over. In the entry without a name it is the number of the seed list under
    /// which the seed has adopted the votes of a quorum.
    pub lease: u64,
    /// The adopted votes of other seeds: holder, token and milliseconds. Those seeds may be removed
    /// before the lease ends.
    #[serde(default)]
    pub others: Vec<(Addr, u64, u64)>,
}

/// The holders that a seed may have missed or forgotten.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct MissedHolders {
    /// Their greatest token. 0 if there are none.
    pub token: u64,
    /// The time by the wall clock since which the seed has missed none.
    pub until: Time,
}

/// The greatest token of all names that a seed has forgotten, as an entry without a name.
pub fn forgotten_claims(floor: u64) -> StoredClaim {
    StoredClaim { token: floor, ..StoredClaim::default() }
}
